"""Chromium: locks, a folder's past, notifications, replication, prefixes and top callers.

With FERROZONE_SCREENSHOTS=DIR, each view is saved there: light and dark, wide and narrow.
"""

import datetime
import os
import time

import pytest

from harness.clients import body_of, error_of, keys_of, put, set_versioning
from harness.console import Page
from harness.iam import Caller, allow, document, s3_arn
from harness.waiting import wait_until

pytestmark = pytest.mark.clients

HIDDEN_LINKS = """return [...document.querySelectorAll("nav a, .tabs a")]
    .filter((it) => it.getBoundingClientRect().right > innerWidth).map((it) => it.textContent)"""


@pytest.fixture
def page(page):
    page.sign_in()
    return page


def look(page, name, selector="h1"):
    """Checks that the menu and the tabs fit each screen."""
    send = page.browser.execute_cdp_cmd
    for width in (390, 1280):
        size = dict(width=width, height=800, deviceScaleFactor=1, mobile=False)
        send("Emulation.setDeviceMetricsOverride", size)
        assert page.browser.execute_script(HIDDEN_LINKS) == []
        page.browser.execute_script("arguments[0].scrollIntoView()", page.find(selector))
        for scheme in ("dark", "light") if (out := os.environ.get("FERROZONE_SCREENSHOTS")) else ():
            features = [{"name": "prefers-color-scheme", "value": scheme}]
            send("Emulation.setEmulatedMedia", {"features": features})
            time.sleep(0.3)
            page.browser.save_screenshot(f"{out}/{name}-{width}-{scheme}.png")


def fill(page, **values):
    for name, value in values.items():
        field = page.find(f"form [name={name}]")
        page.browser.execute_script("arguments[0].value = arguments[1]", field, value)


def test_an_object_gets_a_legal_hold_and_a_retention(page, s3, locked):
    version = dict(Bucket=locked, Key="k", VersionId=put(s3, locked, "k", b"1")["VersionId"])
    page.open(f"objects?bucket={locked}&key=k")
    page.click("Place legal hold")
    page.sees("while its legal hold is on")
    assert "AccessDenied" in str(error_of(s3.delete_object, **version))

    page.click("Set retention")
    fill(page, until="2099-06-01T12:00:00")
    look(page, "lock", "aside dl")
    page.click("Save retention")
    page.click("Change retention")
    assert s3.get_object_retention(**version)["Retention"]["RetainUntilDate"].year == 2099
    fill(page, mode="COMPLIANCE")
    page.click("Save retention")
    page.sees("not even root")
    page.press("dialog button.plain")

    page.click("Remove retention")
    page.click("Bypass governance")
    page.click("Remove legal hold")
    page.sees("Place legal hold")
    s3.delete_object(**version)


def test_a_folder_is_shown_as_it_was_and_restored(page, s3, versioned):
    old = ["other", "taxes/2025/a", "taxes/changed", "taxes/deleted", "taxes/same"]
    for key in old:
        put(s3, versioned, key, b"old")
    then = int(time.time()) + 1
    wait_until("a later second", lambda: time.time() > then + 1)
    for key in ("other", "taxes/changed", "taxes/new"):
        put(s3, versioned, key, b"newer")
    for key in ("taxes/deleted", "taxes/2025/a"):
        s3.delete_object(Bucket=versioned, Key=key)

    page.open(f"objects?bucket={versioned}&prefix=taxes/")
    page.click("History")
    page.sees("It held 0 objects")
    fill(page, at=datetime.datetime.fromtimestamp(then).isoformat())
    page.click("Show")
    page.sees("It held 4 objects, 12 B. Since then: 1 changed, 2 deleted, 1 added.")
    look(page, "past")
    page.click("Restore this folder")
    page.press("dialog input")
    page.click("Restore objects")
    page.sees("The restore has changed 4 objects")
    assert keys_of(s3, versioned) == old
    assert [body_of(s3, versioned, key) for key in old] == [b"newer"] + [b"old"] * 4


def test_a_notification_rule_is_added_tested_and_removed(page, s3, bucket, make_webhook):
    webhook = make_webhook()
    page.open(f"bucket?bucket={bucket}")
    page.click("Add a notification")
    fill(page, target=bucket, suffix=".jpg", url=webhook.url)
    page.click("Save")
    page.sees("is notified when *.jpg is created")
    page.click("Send a test event")
    page.sees("accepted it")
    put(s3, bucket, "cat.jpg", b"")
    webhook.wait_for(1)

    page.press("#open-notifications")
    look(page, "notifications", "[aria-label='Event notifications']")
    fill(page, target=bucket, suffix=".png")
    page.click("Save")
    page.sees("is notified when *.png is created")
    page.wait("the form's end", lambda: "Target of a new rule" not in page.text())
    page.press("#open-notifications")
    page.press("[name=remove0]")
    page.click("Save")
    rules = lambda: str(s3.get_bucket_notification_configuration(Bucket=bucket))
    wait_until("the removal", lambda: ".jpg" not in rules() and ".png" in rules())


def test_replication_is_set_up_and_watched(page, s3, versioned, make_server):
    far = Caller(make_server().start())
    there = far.new_bucket()
    set_versioning(far.s3, there, "Enabled")
    put(s3, versioned, "report", b"1")
    page.open(f"bucket?bucket={versioned}")
    page.click("Set up replication")
    url = f"{far.server.endpoint}/{there}"
    fill(page, target=versioned, url=url, user=far.access_key, secret=far.secret_key)
    page.click("Save")
    page.sees("Up to date")
    assert body_of(far.s3, there, "report") == b"1"

    page.press("#open-replication")
    look(page, "replication", "[aria-label='Bucket replication']")
    page.press("[name=remove0]")
    page.click("Save")
    page.sees("Nothing is copied")


def test_a_user_of_one_prefix_lands_in_it(browser, console, root, bucket):
    condition = {"StringLike": {"s3:prefix": "home/${aws:username}/*"}}
    user = root.new_user(allow("s3:ListBucket", s3_arn(bucket), Condition=condition))
    put(root.s3, bucket, f"home/{user.name}/mine.txt", b"")
    page = Page(browser, console)
    page.sign_in(user.access_key, user.secret_key)
    page.open(f"objects?bucket={bucket}")
    page.sees("mine.txt")


def test_top_callers_are_ranked(page, root, bucket):
    user = root.new_user()
    for _ in range(200):
        user.reads(bucket)
    page.open("activity")
    page.wait("the key", lambda: user.access_key in page.find(".callers").text)
    look(page, "callers", "[aria-label='Top callers']")
    page.open("nodes")
    look(page, "drives", ".nodes")


def test_a_prefix_from_a_bucket_policy_is_asked_for(browser, console, root, bucket):
    user, condition = root.new_user(), {"StringLike": {"s3:prefix": "reports/*"}}
    rule = allow("s3:ListBucket", s3_arn(bucket), Principal={"AWS": user.arn}, Condition=condition)
    root.s3.put_bucket_policy(Bucket=bucket, Policy=document(rule))
    put(root.s3, bucket, "reports/may.txt", b"")
    page = Page(browser, console)
    page.sign_in(user.access_key, user.secret_key)
    page.open(f"objects?bucket={bucket}")
    fill(page, prefix="reports/")
    page.click("Go to prefix")
    page.sees("may.txt")
    page.open(f"objects?bucket={bucket}")
    assert page.find("[name=prefix]").get_property("value") == "reports/"
