"""`ferrozone snapshot`, and what the other commands do with snapshots, links and renames."""

import http.server
import json
import os
import pty
import re
import shlex
import signal
import subprocess
import threading
import time
from datetime import datetime

import pytest

from harness import server as servers
from harness.clients import body_of, client_of, fresh_name, keys_of, set_versioning
from harness.iam import allow, deny, document, s3_arn
from harness.waiting import wait_until

BEFORE = {"p/changed": "1", "p/deleted +ü": "1", "p/same": "1", "p2": "1"}
AFTER = {"p/added": "2", "p/changed": "2", "p/same": "1", "p2": "2"}


def contents(s3, bucket):
    return {key: body_of(s3, bucket, key).decode() for key in keys_of(s3, bucket)}


def fill(s3, bucket, objects):
    """Makes a bucket hold exactly these objects."""
    present = contents(s3, bucket)
    for key in present.keys() - objects.keys():
        s3.delete_object(Bucket=bucket, Key=key)
    for key, body in objects.items() - present.items():
        s3.put_object(Bucket=bucket, Key=key, Body=body)


@pytest.fixture
def snapshot(run, bucket):
    """Runs a verb of `ferrozone snapshot` on the bucket."""

    def snapshot(verb, *words, below="", code=0):
        said = run("snapshot", verb, f"s3://{bucket}{below}", *words, code=code)
        return said if code else said.decode()

    return snapshot


@pytest.fixture
def names(snapshot):
    return lambda: [it["name"] for it in json.loads(snapshot("list", "--json"))["snapshots"]]


@pytest.fixture
def taken(snapshot, s3, bucket):
    """The time of the snapshot "a", which holds BEFORE. The bucket holds AFTER."""
    fill(s3, bucket, BEFORE)
    created = json.loads(snapshot("create", "a", "--json"))["created"]
    fill(s3, bucket, AFTER)
    return created


def forbid(s3, bucket, action, *paths):
    resources = [s3_arn(bucket + path) for path in paths]
    policy = document(deny(action, resources, Principal="*", Sid="Planted"))
    s3.put_bucket_policy(Bucket=bucket, Policy=policy)


def test_a_snapshot_is_listed_compared_and_deleted(snapshot, names, taken):
    assert "SnapshotAlreadyExists" in snapshot("create", "a", code=3)
    snapshot("create", "b")
    assert re.search(r"^a .* manual\nb ", snapshot("list"), re.M)

    lines = "added     p/added\nmodified  p/changed\ndeleted   p/deleted +ü\n"
    assert snapshot("diff", "a", below="/p") == lines
    assert snapshot("diff", "a", "b") == lines + "modified  p2\n"
    assert json.loads(snapshot("diff", "a", "--json", below="/p2"))["change"] == "modified"
    assert snapshot("diff", "b") == ""

    snapshot("delete", "a")
    assert names() == ["b"]
    for verb in ("diff", "rollback", "delete"):
        snapshot(verb, "a", code=4)


def test_a_schedule_and_the_held_space_are_shown(run, snapshot, bucket, taken):
    assert snapshot("schedule") == "none\n"
    snapshot("schedule", "--every", "1500ms", "--keep", "7", code=2)
    snapshot("schedule", "--every", "1d", code=2)
    snapshot("schedule", "--every", "24h", "--keep", "7")
    assert "--yes" in snapshot("schedule", "--every", "1m", "--keep", "7", code=3)
    assert snapshot("schedule") == "every 1d, keep 7\n"

    assert b"3 B only in 2 snapshots; schedule: every 1d, keep 7)" in run("du", f"s3://{bucket}")
    assert json.loads(run("du", f"s3://{bucket}", "-d0", "--json"))["snapshot_size"] == 3
    found = json.loads(run("stat", f"s3://{bucket}", "--json"))
    assert (found["snapshot_bytes"], found["snapshots"]) == (3, {"every": "1d", "keep": 7})

    snapshot("schedule", "--off")
    assert snapshot("schedule") == "none\n"


@pytest.mark.parametrize(
    "below, flags, expected",
    [
        ("", [], BEFORE),
        ("/p", [], BEFORE | {"p2": "2"}),
        ("/p", ["--prefix"], BEFORE),
        ("/p/deleted +ü", [], AFTER | {"p/deleted +ü": "1"}),
    ],
)
def test_a_rollback_can_be_undone(run, snapshot, names, s3, bucket, taken, below, flags, expected):
    assert "would restore" in snapshot("rollback", "a", "--dry-run", *flags, below=below)
    assert "add --yes" in snapshot("rollback", "a", *flags, below=below, code=3)
    assert (contents(s3, bucket), names()) == (AFTER, ["a"])

    said = snapshot("rollback", "a", "--yes", *flags, below=below)
    assert contents(s3, bucket) == expected
    assert "does not differ" in snapshot("rollback", "a", *flags, below=below)
    assert len(names()) == 2

    undo, free = map(shlex.split, re.findall(r": ferrozone (.*)", said))
    run(*undo, "--yes")
    run(*free)
    assert contents(s3, bucket) == AFTER


def test_a_rollback_asks_in_a_terminal(client_environment, s3, bucket, taken):
    words = [servers.binary(), "snapshot", "rollback", f"s3://{bucket}", "a"]
    keyboard, terminal = pty.openpty()
    for answer, expected in [(b"no\n", AFTER), (b"yes\n", BEFORE)]:
        os.write(keyboard, answer)
        done = subprocess.run(words, env=client_environment, stdin=terminal, capture_output=True)
        assert b"1 deleted object, replaces 2 modified objects and deletes 1 added" in done.stderr
        assert contents(s3, bucket) == expected
    os.close(keyboard)
    os.close(terminal)


def test_a_rollback_names_its_obstacles(snapshot, s3, bucket, taken):
    rules = [("near", "Enabled", "p/c"), ("elsewhere", "Enabled", "q"), ("idle", "Disabled", "")]
    rules = [
        {"ID": name, "Status": status, "Filter": {"Prefix": prefix}, "Expiration": {"Days": 9}}
        for name, status, prefix in rules
    ]
    s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration={"Rules": rules})
    set_versioning(s3, bucket, "Enabled")
    rule = {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 1}}
    lock = {"ObjectLockEnabled": "Enabled", "Rule": rule}
    s3.put_object_lock_configuration(Bucket=bucket, ObjectLockConfiguration=lock)
    said = snapshot("rollback", "a", below="/p/", code=3)
    assert re.findall(r'lifecycle rule "(\w+)"', said) == ["near"] and "GOVERNANCE" in said

    forbid(s3, bucket, "s3:*", "", "/*")
    said = snapshot("rollback", "a", "--yes", code=5)
    assert "Planted" in said and "could not read the bucket's lifecycle rules" in said
    assert "Planted" in snapshot("diff", "a", code=5)
    s3.delete_bucket_policy(Bucket=bucket)


def test_the_same_command_finishes_what_failed_in_part(snapshot, s3, bucket, taken):
    clone = fresh_name()
    commands = [("rollback", "a", "--yes"), ("clone", "a", f"s3://{clone}")]
    forbid(s3, bucket, "s3:GetObject", "/p2")
    for words in commands:
        assert "the same command finishes it: 1 object" in snapshot(*words, code=1)

    s3.delete_bucket_policy(Bucket=bucket)
    assert "1 restored, 0 deleted" in snapshot(*commands[0])
    assert snapshot(*commands[1]) == "1 cloned, 3 unchanged, 0 failed\n"
    assert contents(s3, bucket) == contents(s3, clone) == BEFORE
    assert "BucketAlreadyOwnedByYou" in snapshot(*commands[1], code=3)


def test_an_interrupted_rollback_says_how_far_it_came(run, make_server, tmp_path):
    server = make_server().start()
    # They fill more than a page, and their lines fill the pipe, so the command cannot end early.
    (tmp_path / "tree").mkdir()
    for number in range(1500):
        (tmp_path / "tree" / f"{number:0250}").touch()
    run("mb", "s3://many", *server.served_by())
    run("cp", "-r", str(tmp_path / "tree"), "s3://many", *server.served_by())
    run("snapshot", "create", "s3://many", "a", *server.served_by())
    run("rm", "-rf", "s3://many", *server.served_by())

    words = ["snapshot", "rollback", "s3://many", "a", "--yes"]
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
    for stop, code in [
        (lambda it: it.send_signal(signal.SIGINT), 130),
        (lambda _: server.kill(), 6),
    ]:
        with subprocess.Popen([servers.binary(), *words, *server.served_by()], **pipes) as process:
            next(line for line in process.stdout if line.startswith("restored"))
            stop(process)
            said = process.stdout.read()
        assert process.returncode == code
        assert re.search(r"\d+ restored, .*To undo: .*the same command finishes it", said, re.S)

    run(*words, *server.start().served_by())
    run("snapshot", "clone", "s3://many", "a", "s3://copy", *server.served_by())
    assert [len(keys_of(client_of(server), name)) for name in ("many", "copy")] == [1500, 1500]


@pytest.mark.parametrize("versioning", [None, "Enabled", "Suspended"])
def test_undelete_takes_the_newest_snapshot_of_each_key(run, snapshot, s3, bucket, versioning):
    for name, keys in [("1", "abcd"), ("2", "b"), ("3", "c")]:
        fill(s3, bucket, {f"p/{key}": name for key in keys})
        snapshot("create", name)
    fill(s3, bucket, {"p/d": "now"})
    if versioning:
        set_versioning(s3, bucket, versioning)
        s3.delete_object(Bucket=bucket, Key="p/b")

    assert b" 3 to restore" in run("undelete", f"s3://{bucket}/p", "--dry-run")
    assert b"p/a from snapshot 1\n1 restored" in run("undelete", f"s3://{bucket}/p/a")
    assert b"2 restored, 0 deleted, 2 unchanged" in run("undelete", f"s3://{bucket}/p")
    assert contents(s3, bucket) == {"p/a": "1", "p/b": "2", "p/c": "3", "p/d": "now"}
    run("undelete", f"s3://{bucket}/q", code=4)


def test_undelete_says_that_it_skipped_snapshots(
    run, client_environment, snapshot, root, s3, bucket
):
    fill(s3, bucket, {"k": "saved"})
    snapshot("create", "a")
    s3.delete_object(Bucket=bucket, Key="k")

    user = root.new_user(allow("s3:*"))
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(client_environment, "AWS_ACCESS_KEY_ID", user.access_key)
        patch.setitem(client_environment, "AWS_SECRET_ACCESS_KEY", user.secret_key)
        assert "snapshot:Read" in run("undelete", f"s3://{bucket}/k", code=3)
    assert contents(s3, bucket) == {}


def test_restore_without_versioning_is_a_rollback(run, snapshot, s3, bucket, taken):
    snapshot("create", "later")
    assert "no snapshot from" in run("restore", f"s3://{bucket}/", "--at", "1d", code=4)
    assert b"before that time is a," in run("restore", f"s3://{bucket}/", "--at", taken)
    assert contents(s3, bucket) == BEFORE


def test_restore_takes_purged_versions_from_a_snapshot(run, snapshot, names, s3, versioned):
    fill(s3, versioned, BEFORE)
    then = json.loads(snapshot("create", "a", "--json"))["created"]
    # Versions have their time in whole seconds.
    wait_until("a second", lambda: time.time() > datetime.fromisoformat(then).timestamp() + 1)
    for version in s3.list_object_versions(Bucket=versioned)["Versions"][:2]:
        s3.delete_object(Bucket=versioned, Key=version["Key"], VersionId=version["VersionId"])
    fill(s3, versioned, AFTER)

    for summary in (b"3 restored, 1 deleted", b"0 restored, 0 deleted"):
        assert summary in run("restore", f"s3://{versioned}/", "--at", then)
        assert (contents(s3, versioned), names()) == (BEFORE, ["a"])


def test_restore_keeps_what_was_written_until_its_time(run, snapshot, s3, bucket, taken):
    then = datetime.now().astimezone().isoformat()
    run("restore", f"s3://{bucket}/typo", "--at", then, code=4)
    snapshot("rollback", "a", "--yes", below="/typo", code=4)
    s3.put_object(Bucket=bucket, Key="later", Body=b"3")
    run("restore", f"s3://{bucket}/", "--at", then)
    assert contents(s3, bucket) == BEFORE | AFTER


def test_undelete_takes_the_newer_of_a_version_and_a_snapshot(run, snapshot, s3, versioned):
    place = {"Bucket": versioned, "Key": "k"}
    _, second = (s3.put_object(**place, Body=body)["VersionId"] for body in "12")
    snapshot("create", "a")
    s3.delete_object(**place)
    s3.delete_object(**place, VersionId=second)
    run("undelete", f"s3://{versioned}/k")
    assert contents(s3, versioned) == {"k": "2"}

    s3.put_object(**place, Body="3")
    set_versioning(s3, versioned, "Suspended")
    s3.delete_object(**place)
    assert "enable versioning" in run("undelete", f"s3://{versioned}/k", code=1)
    assert contents(s3, versioned) == {}


def test_rb_deletes_no_object_in_vain(run, client_environment, snapshot, root, s3, bucket, taken):
    link = fresh_name()
    snapshot("link", "a", f"s3://{link}")
    assert contents(s3, link) == BEFORE
    assert "read-only link" in run("rm", f"s3://{link}/p2", code=5)
    run("rb", "--force", f"s3://{link}")
    run("ls", f"s3://{link}", code=4)
    assert "these snapshots: a." in run("rb", "--force", f"s3://{bucket}", code=3)

    snapshot("delete", "a")
    snapshot("schedule", "--every", "1d", "--keep", "1")
    user = root.new_user(allow("s3:*"))
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(client_environment, "AWS_ACCESS_KEY_ID", user.access_key)
        patch.setitem(client_environment, "AWS_SECRET_ACCESS_KEY", user.secret_key)
        assert "snapshot:List" in run("rb", "--force", f"s3://{bucket}", code=3)
        root.set_policy(user, allow(["s3:*", "snapshot:List"]))
        assert "snapshot:Delete" in run("rb", "--force", f"s3://{bucket}", code=3)
    assert contents(s3, bucket) == AFTER
    run("rb", "--force", f"s3://{bucket}")


def test_commands_over_all_buckets_leave_links_out(run, client_environment, make_server):
    source, target = make_server().start(), make_server().start()
    client_environment["AWS_ENDPOINT_URL"] = source.endpoint
    run("mb", "s3://photos")
    run("cp", "-", "s3://photos/a", stdin=b"1")
    run("snapshot", "create", "s3://photos", "a")
    run("snapshot", "link", "s3://photos", "a", "s3://view")
    assert json.loads(run("du", "--json"))["bucket"] == "photos"
    assert json.loads(run("du", "s3://view", "--versions", "--json"))["size"] == 1
    assert json.loads(run("stat", "s3://view", "--json"))["snapshot_of"] == "photos"
    assert b"view" not in run("provision", "export", *source.operated_by())

    for name in ("ACCESS_KEY_ID", "SECRET_ACCESS_KEY"):
        client_environment[f"SOURCE_{name}"] = client_environment[f"AWS_{name}"]
    both = ["--source-endpoint", source.endpoint, *target.served_by()]
    run("mirror", "s3://", *both)
    assert [it["Name"] for it in client_of(target).list_buckets()["Buckets"]] == ["photos"]
    run("mirror", "s3://view", *both)
    assert contents(client_of(target), "view") == {"a": "1"}


def test_mv_renames_a_folder_with_what_a_copy_would_lose(run, s3, bucket):
    secret = {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": "k" * 32}
    fill(s3, bucket, {"a/": "", "a/b +%ü?": "1"})
    s3.put_object(Bucket=bucket, Key="a/secret", Body=b"2", **secret)
    run("mv", "-r", f"s3://{bucket}/a", f"s3://{bucket}/z")
    assert keys_of(s3, bucket) == ["z/", "z/b +%ü?", "z/secret"]
    assert body_of(s3, bucket, "z/secret", **secret) == b"2"


@pytest.mark.parametrize("name", ["ferrozone", "other"])
def test_mv_copies_where_it_cannot_rename(run, name):
    renames, others = [], []

    class Store(http.server.BaseHTTPRequestHandler):
        def answer(self):
            is_rename = "renameObject" in self.path
            if is_rename:
                has_token = "x-amz-client-token" in self.headers
                renames.append((self.headers["x-amz-rename-source-if-match"], has_token))
            elif self.command != "HEAD":
                others.append((self.command, self.path))
            self.send_response_only(501 if is_rename else 200)
            self.send_header("server", name)
            self.send_header("etag", '"e"')
            self.end_headers()
            if "x-amz-copy-source" in self.headers:
                self.wfile.write(b"<CopyObjectResult><ETag>e</ETag></CopyObjectResult>")

        do_HEAD = do_PUT = do_DELETE = answer

    with http.server.HTTPServer(("127.0.0.1", 0), Store) as store:
        threading.Thread(target=store.serve_forever, daemon=True).start()
        run("mv", "s3://b/x", "s3://b/y", "--endpoint", f"http://127.0.0.1:{store.server_port}")
        store.shutdown()
    assert renames == ([('"e"', True)] if name == "ferrozone" else [])
    assert others == [("PUT", "/b/y"), ("DELETE", "/b/x")]
