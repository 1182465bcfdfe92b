"""Chromium: gives apps their keys, manages users, groups and policies, and uses the console as an
IAM user.
"""

import json
import subprocess
import sys
import urllib.parse

import pytest

from harness.clients import body_of, client_of, fresh_name, keys_of, put, refusal
from harness.console import Page, address_of, send, session_of, sign_in

pytestmark = pytest.mark.clients

DENIED = (403, "AccessDenied")
UNKNOWN_KEY = (403, "InvalidAccessKeyId")
MANY_USERS = 10_000
USERS_PER_CALL = 80


def admin_of(server):
    """Returns a function that calls the admin API as root. With a body, the call is a POST."""
    console = address_of(server, "console")
    session = session_of(sign_in(console))

    def call(path, **body):
        target = "/api/admin?to=" + urllib.parse.quote(f"/api/v1/{path}", safe="")
        method, data = ("POST", json.dumps(body).encode()) if body else ("GET", b"")
        answer = send(console, method, target, session, data)
        assert answer.status == 200, answer
        return json.loads(answer.body)

    return call


@pytest.fixture
def admin(server):
    return admin_of(server)


def signed_in_to(browser, server):
    """Opens the console of a server that only one test uses."""
    page = Page(browser, "http://{}:{}".format(*address_of(server, "console")))
    page.sign_in()
    return page


def new_key(admin, **request):
    """Creates an access key, and returns it with its secret."""
    key = admin("access-keys", **{"user": fresh_name(), **request})
    return key["access_key"], key["secret_key"]


def policy(actions, *resources):
    statement = {"Effect": "Allow", "Action": actions, "Resource": resources}
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]})


def fill(page, **values):
    """Replaces the texts of the fields with these names."""
    for name, value in values.items():
        field = page.find(f"main [name={name}]")
        field.clear()
        field.send_keys(value)


def labelled(label):
    return f"[aria-label='{label}']"


def shown_key(page):
    """Returns the access key and the secret that the page shows."""
    labels = ("Access key", "Secret key")
    return [page.find(labelled(label)).get_property("value") for label in labels]


def waits_for_absence(page, selector):
    page.wait(f"no {selector}", lambda: not page.browser.find_elements("css selector", selector))


def pages_of(page):
    links = page.browser.find_elements("css selector", "nav a[href^='#']")
    return [link.text for link in links]


def alerts_of(page):
    return [alert.text for alert in page.browser.find_elements("css selector", "[role=alert]")]


def test_one_form_gives_an_app_one_prefix_and_nothing_else(browser, make_server, tmp_path):
    server = make_server().start()
    page = signed_in_to(browser, server)
    page.click("a key for one bucket")
    fill(page, user="ci", bucket="builds", prefix="nightly/")
    page.press("[name=allow][value=read]")
    page.press("[name=allow][value=write]")
    page.press("[name=expiry] [value='7776000']")
    page.click("Create key")
    page.sees("ci may write objects in builds/nightly/.")
    page.sees("The bucket was created. The key expires on")
    access_key, secret_key = shown_key(page)

    root, app = client_of(server), client_of(server, access_key, secret_key)
    put(app, "builds", "nightly/app.tar", b"built")
    assert body_of(root, "builds", "nightly/app.tar") == b"built"

    root.create_bucket(Bucket="other")
    assert [bucket["Name"] for bucket in app.list_buckets()["Buckets"]] == ["builds"]
    written = {"Bucket": "builds", "Key": "nightly/app.tar"}
    for call, arguments in [
        (app.put_object, {"Bucket": "builds", "Key": "release/app.tar"}),
        (app.put_object, {"Bucket": "builds", "Key": "nightly"}),
        (app.put_object, {"Bucket": "other", "Key": "nightly/app.tar"}),
        (app.get_object, written),
        (app.delete_object, written),
        (app.put_object_acl, {**written, "ACL": "bucket-owner-full-control"}),
        (app.list_objects_v2, {"Bucket": "builds", "Prefix": "nightly/"}),
        (app.create_bucket, {"Bucket": "mine"}),
        (app.delete_bucket, {"Bucket": "other"}),
        (app.delete_public_access_block, {"Bucket": "builds"}),
    ]:
        assert refusal(call, **arguments) == DENIED, (call.__name__, arguments)

    # The settings for a client work as they stand.
    page.press("//option[.='Python (boto3)']", "xpath")
    snippet = page.find(labelled("Text to copy")).get_property("value")
    (tmp_path / "README.md").write_bytes(b"read me")
    subprocess.run([sys.executable, "-c", snippet], cwd=tmp_path, env={}, check=True)
    assert keys_of(root, "builds") == ["nightly/README.md", "nightly/app.tar"]

    # Not even the browser's Back shows the secret again.
    page.click("Done")
    page.sees(access_key)
    browser.back()
    page.sees("Create key")
    values = "return [...document.querySelectorAll('input, textarea')].map(field => field.value)"
    assert secret_key not in str(browser.execute_script(values)) + browser.page_source
    assert page.errors() == []


def test_a_faulty_form_says_why_and_creates_nothing(page, admin, s3):
    user, bucket = fresh_name(), fresh_name()
    page.sign_in()
    page.open("keys?setting=new")
    fill(page, user=user, bucket="Not_A_Bucket")
    page.press("[name=allow][value=read]")
    page.click("Create key")
    page.sees("Choose at least one permission")

    page.press("[name=allow][value=read]")
    page.click("Create key")
    page.wait("a word about the bucket", lambda: "bucket" in "".join(alerts_of(page)))
    fill(page, user="two words", bucket=bucket)
    page.click("Create key")
    page.wait("a word about the user", lambda: "user" in "".join(alerts_of(page)).lower())

    assert user not in json.dumps(admin("iam/entities?kind=user&max=1000"))
    assert bucket not in [found["Name"] for found in s3.list_buckets()["Buckets"]]


def test_a_key_is_disabled_enabled_and_deleted(page, server, admin, bucket):
    access_key, secret_key = new_key(admin, grant={"allow": ["list"], "bucket": bucket})
    app = client_of(server, access_key, secret_key)
    page.sign_in()
    page.open("keys")
    page.find("[type=search]").send_keys(access_key)
    page.sees("active not yet")

    page.press(labelled(f"Disable {access_key}"))
    page.sees("disabled")
    assert refusal(keys_of, app, bucket) == UNKNOWN_KEY
    page.press(labelled(f"Enable {access_key}"))
    page.sees("active")
    assert keys_of(app, bucket) == []

    page.press(labelled(f"Delete {access_key}"))
    page.click("Delete key")
    page.sees("No user or access key has this in its name.")
    assert refusal(keys_of, app, bucket) == UNKNOWN_KEY


@pytest.mark.slow
def test_the_last_use_of_a_key_is_shown(page, server, admin, bucket):
    user = fresh_name()
    key = new_key(admin, user=user, grant={"allow": ["list"], "bucket": bucket})
    keys_of(client_of(server, *key), bucket)
    page.sign_in()
    page.wait("the use", lambda: admin(f"access-keys?user={user}")["items"][0]["last_used_ms"])

    page.open("keys")
    page.find("[type=search]").send_keys(user)
    page.wait("only this key", lambda: page.text().count("Disable") == 1)
    assert "not yet" not in page.text()


def test_a_policy_reaches_a_user_through_a_group(page, server, s3, bucket):
    user, group, name = fresh_name(), fresh_name(), fresh_name()
    put(s3, bucket, "a", b"seen")
    page.sign_in()

    def create(listing, kind, **fields):
        page.open(listing)
        page.click(f"New {kind}")
        fill(page, **fields)
        page.click(f"Create {kind}")
        page.sees(f"Delete {kind}")

    create("users", "user", name=user)
    page.click("Create access key")
    app = client_of(server, *shown_key(page))
    assert refusal(body_of, app, bucket, "a") == DENIED

    objects = f"arn:aws:s3:::{bucket}/*"
    create("policies", "policy", name=name, document=policy("s3:GetObject", objects))
    create("groups", "group", name=group)
    fill(page, policy=name)
    page.click("Attach")
    page.sees("It has 1 policy.")
    fill(page, user=user)
    page.click("Add")
    page.sees("Members (1)")
    assert body_of(app, bucket, "a") == b"seen"

    # The server's reason is shown, and the old document still counts.
    page.click(name)
    page.click("Edit JSON")
    fill(page, document=policy("s3:PutObject", objects).replace("Allow", "Permit"))
    page.click("Save")
    page.wait("the server's reason", lambda: "effect" in "".join(alerts_of(page)).lower())
    assert body_of(app, bucket, "a") == b"seen"

    fill(page, document=policy("s3:PutObject", objects))
    page.click("Save")
    page.sees("Document, version 2")
    put(app, bucket, "b", b"")
    assert refusal(body_of, app, bucket, "a") == DENIED

    page.click("Delete policy")
    page.click(f"Delete {name}")
    page.sees("Remove its attachments first.")
    page.press(labelled(f"Detach {group}"))
    page.sees("Attached to (0)")
    assert refusal(put, app, bucket, "b", b"") == DENIED

    page.open(f"users?name={user}")
    page.press(labelled(f"Leave {group}"))
    page.sees("It has no policy yet.")
    for listing, kind, doomed in [
        ("policies", "policy", name),
        ("groups", "group", group),
        ("users", "user", user),
    ]:
        page.open(f"{listing}?name={doomed}")
        page.click(f"Delete {kind}")
        page.click(f"Delete {doomed}")
        waits_for_absence(page, "aside")
        assert doomed not in page.text()
    assert refusal(put, app, bucket, "b", b"") == UNKNOWN_KEY
    assert page.errors() == []


def test_inline_and_ready_made_policies_of_a_user_are_changed(page, server, admin, bucket):
    user = fresh_name()
    app = client_of(server, *new_key(admin, user=user, grant={"allow": ["list"], "bucket": bucket}))
    page.sign_in()
    page.open(f"users?name={user}")
    page.click(bucket)
    fill(page, document=policy("s3:PutObject", f"arn:aws:s3:::{bucket}/*"))
    page.click("Save")
    waits_for_absence(page, ".editor")
    put(app, bucket, "a", b"mine")
    assert refusal(keys_of, app, bucket) == DENIED

    fill(page, policy="ReadOnly")
    page.click("Attach")
    page.sees("It has 2 policies.")
    page.press(labelled(f"Delete {bucket}"))
    page.click("Delete inline policy")
    page.sees("It has 1 policy.")
    assert body_of(app, bucket, "a") == b"mine"
    assert refusal(put, app, bucket, "a", b"") == DENIED

    page.click("readonly")
    page.sees("This policy is built in")
    page.sees("s3:GetObject*")


def test_an_action_that_does_not_exist_is_pointed_at(page):
    page.sign_in()
    page.open("policies")
    page.click("New policy")
    fill(page, name=fresh_name(), document=policy("s3:HeadObject", "*"))
    page.click("Create policy")
    page.sees("s3:HeadObject in statement 1 is not an action of S3")

    page.click("Edit JSON")
    fill(page, document=policy("s3:GetObject", "*"))
    page.click("Save")
    waits_for_absence(page, "[aria-label=Document] .warning")


def test_each_account_has_its_own_users(page, server, admin):
    account, user, bucket = fresh_name(), fresh_name(), fresh_name()
    owner = admin("accounts", name=account)
    page.sign_in()
    page.open("keys")
    page.press(f"//select[@name='account']/option[.='{account}']", "xpath")
    page.sees(owner["access_key"])

    page.click("New key for an app")
    fill(page, user=user, bucket=bucket)
    page.press("[name=allow][value=write]")
    page.click("Create key")
    put(client_of(server, *shown_key(page)), bucket, "a", b"")
    assert keys_of(client_of(server, owner["access_key"], owner["secret_key"]), bucket) == ["a"]

    page.click("Users")
    page.sees("1 user\n")
    page.sees(user)
    assert user not in json.dumps(admin("iam/entities?kind=user&max=1000"))


def test_a_user_with_one_prefix_finds_its_objects(page, admin, s3, bucket):
    hidden = fresh_name()
    s3.create_bucket(Bucket=hidden)
    for key in ("reports/may.txt", "wages/all.txt"):
        put(s3, bucket, key, b"the text")
    page.sign_in(*new_key(admin, grant={"allow": ["read"], "bucket": bucket, "prefix": "reports/"}))
    page.sees("1 bucket")
    assert pages_of(page) == ["Buckets", "Space", "Access"] and hidden not in page.text()

    page.click(bucket)
    page.click("may.txt")
    page.sees("Download")
    assert alerts_of(page) == []

    page.click("Settings")
    page.sees("Your policies do not let you see these settings")
    waits_for_absence(page, ".setting")
    page.open(f"access?bucket={bucket}")
    page.sees("Your policies do not let you see who may use this bucket.")
    assert alerts_of(page) == []

    page.click("use its objects")
    page.sees("may.txt")


def test_a_monitoring_user_sees_the_cluster_and_no_more(page, admin, bucket):
    page.sign_in(*new_key(admin, policies=["admin-monitoring"]))
    page.sees("free of")
    page.sees("Recent activity")
    assert pages_of(page) == "Overview Buckets Space Access Nodes Activity Advanced".split()
    assert alerts_of(page) == []

    page.click("Advanced")
    page.sees("All datanodes are online.")
    page.find("[aria-label=Workers] tbody tr")
    buttons = page.browser.find_elements("css selector", "main button:not(.command *)")
    assert [button.text for button in buttons] == ["Show essential workers"]
    assert alerts_of(page) == []

    page.click("Activity")
    page.sees("your policy must allow admin:ListRequests")
    assert alerts_of(page) == [] and bucket not in page.text()


def test_a_user_with_all_admin_actions_has_all_pages(page, admin):
    user = fresh_name()
    page.sign_in(*new_key(admin, user=user, policies=["admin-full"]))
    page.click("Advanced")
    page.sees("Drain")
    page.open(f"users?name={user}")
    page.sees("It has 1 policy.")


def test_a_bucket_is_shared_with_a_user_by_its_arn(page, server, admin, s3, bucket):
    user = fresh_name()
    app = client_of(server, *new_key(admin, user=user))
    put(s3, bucket, "a", b"shared")
    page.sign_in()
    page.open(f"users?name={user}")
    arn = page.find(labelled("ARN")).get_property("value")

    page.open(f"access?bucket={bucket}&setting=policy")
    page.press("//option[.='A user may read']", "xpath")
    fill(page, answer=arn)
    page.click("Add")
    page.click("Save")
    page.sees("Its statements are listed above.")
    page.sees(f"{user} may read objects")
    assert body_of(app, bucket, "a") == b"shared"


@pytest.mark.slow
def test_ten_thousand_users_are_paged_and_found(browser, make_server):
    server = make_server().start()
    admin = admin_of(server)
    names = [f"user-{number:05}" for number in range(MANY_USERS)]
    for start in range(0, MANY_USERS, USERS_PER_CALL):
        some = names[start : start + USERS_PER_CALL]
        changes = [{"kind": "user", "name": name, "edits": ["create_if_missing"]} for name in some]
        admin("iam/changes", changes=changes)
    access_key, _ = new_key(admin, user=names[-1])

    page = signed_in_to(browser, server)
    page.open("users")
    page.sees("10,000 users")
    page.sees(names[0])
    assert int(page.find(".rows table").get_attribute("aria-rowcount")) < MANY_USERS
    assert len(browser.find_elements("css selector", ".rows tr")) < 100

    page.find("[type=search]").send_keys("09999")
    page.click(names[-1])
    page.sees(access_key)

    # All pages of keys but the last are empty.
    page.click("Access keys")
    page.sees("1 access key")
    page.sees(access_key)
