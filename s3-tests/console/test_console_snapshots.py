"""Chromium: snapshots, their schedule and links, and renaming.

With FERROZONE_SCREENSHOTS=DIR, each view is saved there: light and dark, wide and narrow.
"""

import json
import urllib.parse

import pytest

from console.test_console_operating import fill, look
from harness.clients import body_of, client_of, keys_of, put, set_versioning
from harness.console import address_of, send, session_of, sign_in
from harness.iam import allow, document, s3_arn

pytestmark = pytest.mark.clients

OLD = dict.fromkeys(["other", "taxes/2025/a", "taxes/b +ü", "taxes/b +ü2", "taxes/same"], b"old")
NEW = {"other": b"new", "taxes/b +ü": b"new", "taxes/new": b"new", "taxes/same": b"old"}


@pytest.fixture
def server(make_server):
    """Each test has its own, because the tests look at all buckets and their sums."""
    return make_server().start()


@pytest.fixture
def s3(server):
    return client_of(server)


@pytest.fixture
def bucket(s3):
    s3.create_bucket(Bucket="documents")
    return "documents"


@pytest.fixture
def page(page):
    page.sign_in()
    return page


@pytest.fixture
def snapshots(server):
    """Returns a function that sends a request for snapshots through the console, as root."""
    address = address_of(server, "console")
    session = session_of(sign_in(address))

    def call(bucket, /, **query):
        to = urllib.parse.quote(f"/{bucket}?" + urllib.parse.urlencode({"snapshots": "", **query}))
        response = send(address, "POST" if query else "GET", f"/api/s3?to={to}", session)
        assert response.status in (200, 204), response
        return json.loads(response.body or "null")

    return call


@pytest.fixture
def changed(s3, bucket, snapshots):
    """A bucket that holds NEW, and whose snapshot `monday` holds OLD."""
    for key, body in OLD.items():
        put(s3, bucket, key, body)
    snapshots(bucket, action="create", snapshotName="monday")
    for key, body in NEW.items() - OLD.items():
        put(s3, bucket, key, body)
    for key in OLD.keys() - NEW.keys():
        s3.delete_object(Bucket=bucket, Key=key)
    return bucket


def contents(s3, bucket):
    return {key: body_of(s3, bucket, key) for key in keys_of(s3, bucket)}


def test_snapshots_are_taken_compared_read_and_deleted(page, s3, changed, snapshots, tmp_path):
    page.open(f"bucket?bucket={changed}")
    page.sees("Only snapshots hold another 12 B.")
    page.click("Snapshots")
    page.sees("1 snapshot of this bucket. Only snapshots hold 12 B.")
    for name, result in [("monday", "What to do"), ("tuesday", "2 snapshots"), ("", "3 snapshots")]:
        fill(page, name=name)
        page.click("Take snapshot")
        page.sees(result)
    look(page, "snapshots")

    put(s3, changed, "later", b"")
    page.click("monday")
    page.sees("Since then: 2 changed, 2 deleted, 2 added.")
    page.press("//option[.='tuesday']", "xpath")
    page.sees("Until tuesday: 2 changed, 2 deleted, 1 added.")
    page.click("taxes/")
    page.sees("same")
    page.press(".tools [type=checkbox]")
    page.wait("only changes", lambda: "same" not in page.text())

    downloads = {"behavior": "allow", "downloadPath": str(tmp_path)}
    page.browser.execute_cdp_cmd("Browser.setDownloadBehavior", downloads)
    page.click("2025/")
    page.click("a")
    page.wait("the file", lambda: [file.read_bytes() for file in tmp_path.glob("a")] == [b"old"])

    page.open("overview")
    page.sees("snapshots 12 B")
    look(page, "overview")
    page.open(f"snapshots?bucket={changed}")
    page.press("[aria-label='Delete monday']")
    page.click("Delete snapshot")
    page.sees("2 snapshots")
    assert snapshots(changed)["snapshots"][0]["name"] == "tuesday"
    assert page.errors() == []


def test_a_bucket_is_restored_and_that_is_undone(page, s3, changed):
    page.open(f"snapshots?bucket={changed}&snapshot=monday")
    page.click("Restore the bucket")
    page.press("dialog input")
    page.click("Restore objects")
    page.sees("The restore has changed 5 objects. To undo it")
    page.sees("Since then: no change.")
    assert contents(s3, changed) == OLD

    page.press(".note a")
    page.sees("Snapshot undo-")
    page.click("Restore the bucket")
    page.click("Restore objects")
    page.sees("The restore has changed 5 objects.")
    assert contents(s3, changed) == NEW


def test_the_history_restores_an_object_and_a_folder_from_a_snapshot(page, s3, changed, snapshots):
    page.open(f"past?bucket={changed}&prefix=taxes/")
    page.sees("No snapshot is that old. The oldest is monday")
    fill(page, at="2099-01-01T12:00:00")
    page.click("Show")
    page.press("[aria-label='Restore taxes/b +ü']")
    page.sees("not to the time you chose")
    page.sees("holds space until it is deleted")
    page.click("Restore objects")
    page.sees("Since then: 2 deleted, 1 added.")
    assert contents(s3, changed) == NEW | {"taxes/b +ü": b"old"}
    look(page, "history")

    s3.delete_object(Bucket=changed, Key="taxes/same")
    page.click("Restore this folder")
    page.sees("This restores 3 objects. Nothing is replaced")
    page.click("Restore objects")
    page.sees("The restore has changed 3 objects.")
    assert [one["kind"] for one in snapshots(changed)["snapshots"]] == ["manual", "rollback"]
    assert contents(s3, changed) == OLD | {"other": b"new", "taxes/new": b"new"}


def test_a_restore_covers_all_pages_of_the_diff(page, s3, bucket, snapshots):
    snapshots(bucket, action="create", snapshotName="empty")
    for number in range(1100):
        put(s3, bucket, f"{number:04}", b"")
    page.open(f"snapshots?bucket={bucket}&snapshot=empty")
    page.click("Restore the bucket")
    page.click("Restore objects")
    page.sees("of 1,100 objects")
    page.sees("The restore has changed 1,100 objects.")
    assert keys_of(s3, bucket) == []


def test_a_restore_first_names_what_hinders_it(page, s3, changed):
    rule = allow("s3:PutObject", s3_arn(f"{changed}/taxes/2025/*"), Principal="*", Sid="ransom")
    s3.put_bucket_policy(Bucket=changed, Policy=document(rule | {"Effect": "Deny"}))
    rules = [
        dict(ID=name, Status="Enabled", Filter={"Prefix": prefix}, Expiration={"Days": 30})
        for name, prefix in [("wipe", ""), ("elsewhere", "logs/")]
    ]
    s3.put_bucket_lifecycle_configuration(Bucket=changed, LifecycleConfiguration={"Rules": rules})

    page.open(f"snapshots?bucket={changed}&snapshot=monday&prefix=taxes/")
    page.sees("1 changed, 2 deleted")
    look(page, "folder")
    page.click("Restore this folder")
    page.sees("Policy, statement 1 (ransom): Nobody may store objects under taxes/2025/.")
    page.sees("Lifecycle rule wipe: Objects are deleted after 30 days.")
    assert "elsewhere" not in page.text()
    look(page, "restore")
    page.click("Restore objects")
    page.sees("changed 2 objects, and failed for 1. It is incomplete.")
    page.sees("taxes/2025/a was not restored")


def test_a_schedule_is_offered_changed_and_removed(page, snapshots):
    for name, schedule in [("plain", None), ("daily", {"every_seconds": 86400, "keep": 7})]:
        page.open("objects")
        fill(page, name=name)
        if schedule:
            page.press("[name=snapshots]")
        page.click("Create bucket")
        page.sees("Nothing here yet")
        assert snapshots(name)["schedule"] == schedule

    page.click("Snapshots")
    page.click("Change the schedule")
    fill(page, every=6, unit=3600, keep=4)
    look(page, "schedule", "[aria-label=Versioning]")
    page.click("Save")
    page.sees("every 6 hours")
    assert snapshots("daily")["schedule"] == {"every_seconds": 6 * 3600, "keep": 4}
    page.press("#open-snapshots[aria-expanded=false]")
    page.press("form [type=checkbox]")
    page.click("Save")
    page.sees("No schedule takes snapshots.")


def test_a_link_is_shown_as_read_only(page, changed, snapshots):
    snapshots(changed, action="link", snapshotName="monday", bucket="yesterday")
    page.open("objects")
    page.sees("Read-only")
    look(page, "buckets")
    page.click("yesterday")
    page.sees(f"Read-only link to a snapshot of {changed}")
    page.press("[aria-label='Choose other']")
    look(page, "link")
    page.click("other")
    page.sees("ETag")
    for verb in ("Upload", "New folder", "Delete", "Rename", "Move", "Add tags"):
        assert verb not in page.text()

    page.click("Settings")
    page.click("Remove link")
    page.sees("1 bucket")
    assert snapshots(changed)["snapshots"][0]["links"] == []


@pytest.mark.parametrize("has_versions", [False, True])
def test_a_rename_replaces_only_when_asked_to(page, s3, bucket, has_versions):
    if has_versions:
        set_versioning(s3, bucket, "Enabled")
    for key in ("a +%ü?", "b", "old/deep/x", "older"):
        put(s3, bucket, key, key.encode())
    # A copy of this object would need its key.
    secret = dict(SSECustomerAlgorithm="AES256", SSECustomerKey="k" * 32)
    put(s3, bucket, "old/secret", b"secret", **secret)

    def rename(key, name, result, replaces=False):
        page.press(f"[aria-label='Choose {key}']")
        page.click("Rename")
        if replaces:
            page.press("dialog [type=checkbox]")
            look(page, "rename")
        page.find("dialog input").clear()
        page.find("dialog input").send_keys(name + "\n")
        page.sees(result)

    page.open(f"objects?bucket={bucket}")
    rename("old/", "new", f"Renamed 2 objects to {bucket}/new/.")
    rename("a +%ü?", "b", "Skipped 1")
    assert body_of(s3, bucket, "b") == b"b"
    rename("a +%ü?", "b", "Renamed 1 object", replaces=True)
    assert body_of(s3, bucket, "b") == "a +%ü?".encode()
    rename("b", "..", "A name cannot be")
    assert keys_of(s3, bucket) == ["b", "new/deep/x", "new/secret", "older"]


def test_moved_objects_never_replace_each_other(page, s3, bucket):
    for key in ("a/x", "a/a/x"):
        put(s3, bucket, key, key.encode())
    page.open(f"objects?bucket={bucket}")
    page.press("[aria-label='Choose a/']")
    page.click("Move")
    page.press("dialog [type=checkbox]")
    page.find("dialog input").send_keys("\ue010a/\n")
    page.sees("would replace each other")
    assert contents(s3, bucket) == {"a/x": b"a/x", "a/a/x": b"a/a/x"}
