"""A snapshot never changes, gives nobody more rights, and is out of an application's reach."""

import datetime
import re
import time

import pytest

from harness import server as servers
from harness.admin import admin
from harness.clients import (
    WAYS_TO_PUT,
    body_of,
    error_of,
    fresh_name,
    keys_of,
    pattern,
    put,
    refusal,
    set_versioning,
)
from harness.disk_set import ferrozone
from harness.forms import form, post
from harness.iam import DENIED, OK, Caller, allow, deny, document, outcome, s3_arn
from harness.minio import DropIn, Mc
from harness.replicas import listing, replicate
from harness.snapshots import Snapshots, bodies_of, set_quota
from harness.waiting import wait_until

pytestmark = pytest.mark.cluster

KEPT = {"k": b"kept"}
DAILY = {"every": 86400, "keep": 7}
INVALID = (400, "InvalidArgument")
TOO_MANY = (400, "TooManySnapshots")
EXCEEDED = (403, "QuotaExceeded")
NO_BUCKET = (404, "NoSuchBucket")
NO_SNAPSHOT = (404, "NoSuchSnapshot")
NOT_EMPTY = (409, "BucketNotEmpty")
FAILED = (412, "PreconditionFailed")
CUSTOMER_KEY = {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": "k" * 32}


@pytest.fixture
def bucket(root):
    """A bucket with the object `k`."""
    return root.new_bucket()


@pytest.fixture
def snapshots(root, bucket):
    return Snapshots(root, bucket)


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    """The root of a server with a schedule for new buckets, where a lifecycle day is a second."""
    config = {"om": {"lifecycle_day": "1s", "new_bucket_snapshots": "1d:7"}}
    server = servers.make(tmp_path_factory.mktemp("site"), config).start()
    yield Caller(server)
    try:
        server.stop()
        server.check_log([r"lifecycle_day is shorter than 24h"])
    finally:
        server.end()


def delete(s3, bucket, key="k", **more):
    return s3.delete_object(Bucket=bucket, Key=key, **more)


def tags_of(s3, bucket, key="k"):
    return {
        it["Key"]: it["Value"] for it in s3.get_object_tagging(Bucket=bucket, Key=key)["TagSet"]
    }


def bucket_policy(s3, bucket, effect, action, principal="*"):
    statement = effect(action, [s3_arn(bucket), s3_arn(f"{bucket}/*")], Principal=principal)
    s3.put_bucket_policy(Bucket=bucket, Policy=document(statement))


# Reading


@pytest.mark.coded
@pytest.mark.parametrize("versioning", [None, "Enabled", "Suspended"])
def test_no_change_shows_in_a_snapshot_and_a_rollback_undoes_all(s3, bucket, snapshots, versioning):
    if versioning:
        set_versioning(s3, bucket, versioning)
    overwritten = [write.__name__ for write in WAYS_TO_PUT]
    for seed, key in enumerate([*overwritten, "a b/ü+%", "renamed", "tagged"]):
        put(s3, bucket, key, pattern(70_000, seed), Tagging="t=1")
    before, entries = bodies_of(s3, bucket), s3.list_objects_v2(Bucket=bucket)["Contents"]
    link = snapshots.take("a")

    for write in WAYS_TO_PUT:
        write(s3, bucket, write.__name__, b"new")
    s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": "a b/ü+%"}]})
    s3.rename_object(Bucket=bucket, Key="moved", RenameSource="renamed")
    s3.delete_object_tagging(Bucket=bucket, Key="tagged")
    put(s3, bucket, "short-lived", b"x")
    delete(s3, bucket, "short-lived")
    after = bodies_of(s3, bucket)

    assert (bodies_of(s3, link), tags_of(s3, link, "tagged")) == (before, {"t": "1"})
    for list_objects in (s3.list_objects, s3.list_objects_v2):
        listed = list_objects(Bucket=link)["Contents"]
        assert [it | {"Owner": None} for it in listed] == [it | {"Owner": None} for it in entries]
    assert snapshots.diff("a", prefix="", **{"max-keys": 2}) == {
        **dict.fromkeys([*overwritten, "tagged"], "modified"),
        **dict.fromkeys(["a b/ü+%", "renamed"], "deleted"),
        **dict.fromkeys(["moved", "source"], "added"),
    }
    assert snapshots.diff("a", prefix="a b/") == {"a b/ü+%": "deleted"}

    undo = snapshots.roll_back("a")
    assert (bodies_of(s3, bucket), tags_of(s3, bucket, "tagged")) == (before, {"t": "1"})
    assert (snapshots.diff("a"), snapshots.names("rollback")) == ({}, [undo])
    snapshots.roll_back(undo)
    assert (bodies_of(s3, bucket), bodies_of(s3, link)) == (after, before)


def test_a_link_reads_like_a_bucket(s3, bucket, snapshots):
    etag = put(s3, bucket, "k", b"kept", Metadata={"a": "b"})["ETag"]
    link = snapshots.take("a")
    put(s3, bucket, "k", b"changed")

    assert s3.head_object(Bucket=link, Key="k", IfMatch=etag)["Metadata"] == {"a": "b"}
    assert body_of(s3, link, "k", Range="bytes=1-2") == b"ep"
    size = s3.get_object_attributes(Bucket=link, Key="k", ObjectAttributes=["ObjectSize"])
    assert size["ObjectSize"] == 4
    headers = s3.head_bucket(Bucket=link)["ResponseMetadata"]["HTTPHeaders"]
    assert headers["x-ferrozone-snapshot-of"] == bucket

    s3.copy_object(Bucket=bucket, Key="k", CopySource=f"{link}/k")
    assert bodies_of(s3, bucket) == KEPT


def test_a_snapshot_is_read_without_a_link(s3, bucket, snapshots):
    put(s3, bucket, "k", b"kept", Tagging="colour=red")
    snapshots.call("create", "a")
    delete(s3, bucket)

    assert snapshots.request("GET", "k", snapshotName="a").body == b"kept"
    assert snapshots.request("HEAD", "k", snapshotName="a").header("content-length") == "4"
    assert b"colour" in snapshots.request("GET", "k", snapshotName="a", tagging="").body
    for query in ({}, {"list-type": 2}):
        assert b"<Key>k</Key>" in snapshots.request("GET", snapshotName="a", **query).body

    # A write that names a snapshot must not change the present instead.
    put(s3, bucket, "k", b"new")
    for method in ("PUT", "DELETE"):
        assert snapshots.request(method, "k", snapshotName="a").status >= 400
    assert bodies_of(s3, bucket) == {"k": b"new"}


@pytest.mark.parametrize("operation", ["list_objects", "list_objects_v2"])
def test_a_listing_has_the_folders_of_its_time(s3, bucket, snapshots, operation):
    for key in ("b/1", "b/2", "d/2"):
        put(s3, bucket, key, b"")
    link = snapshots.take("a")
    for key in ("a/1", "c/1", "c/2", "d/1", "z/1"):
        put(s3, bucket, key, b"")
    for key in ("b/1", "b/2"):
        delete(s3, bucket, key)

    pages = s3.get_paginator(operation).paginate(Bucket=link, Delimiter="/", MaxKeys=1)
    names = pages.search("[CommonPrefixes[].Prefix, Contents[].Key][]")
    assert list(names) == ["b/", "d/", "k"]
    assert keys_of(s3, link, Prefix="b/", StartAfter="b/1") == ["b/2"]


def test_a_link_shows_no_other_versions_and_no_uploads(s3, bucket, snapshots):
    set_versioning(s3, bucket, "Enabled")
    older = put(s3, bucket, "k", b"older")["VersionId"]
    put(s3, bucket, "k", b"then")
    s3.create_multipart_upload(Bucket=bucket, Key="upload")
    link = snapshots.take("a")
    newer = put(s3, bucket, "k", b"newer")["VersionId"]

    assert "Status" not in s3.get_bucket_versioning(Bucket=link)
    assert [(it["VersionId"], it["Size"]) for it in listing(s3, link)[0]] == [("null", 4)]
    assert body_of(s3, link, "k", VersionId="null") == b"then"
    for version in (older, newer):
        assert refusal(body_of, s3, link, "k", VersionId=version)[0] in (400, 404)
    assert "Uploads" not in s3.list_multipart_uploads(Bucket=link)


def test_removing_a_version_or_a_delete_marker_is_a_change(s3, bucket, snapshots):
    set_versioning(s3, bucket, "Enabled")
    version = put(s3, bucket, "purged", b"1")["VersionId"]
    marker = delete(s3, bucket)["VersionId"]
    link = snapshots.take("a")
    delete(s3, bucket, VersionId=marker)
    delete(s3, bucket, "purged", VersionId=version)
    assert bodies_of(s3, link) == {"purged": b"1"}
    assert snapshots.diff("a") == {"k": "added", "purged": "deleted"}


def test_deleting_a_snapshot_leaves_what_an_older_one_reads(s3, bucket, snapshots):
    link = snapshots.take("3")
    put(s3, bucket, "only-in-5", bytes(100))
    snapshots.call("create", "5")
    put(s3, bucket, "k", b"second")
    delete(s3, bucket, "only-in-5")
    assert snapshots.held_bytes() == 104

    snapshots.call("delete", "5")
    wait_until("the sweep", lambda: snapshots.held_bytes() == 4)
    put(s3, bucket, "k", b"third")
    assert (bodies_of(s3, link), snapshots.held_bytes()) == (KEPT, 4)


def test_lifecycle_rules_delete_nothing_from_a_snapshot(site):
    s3, bucket = site.s3, site.new_bucket()
    link = Snapshots(site, bucket).take("a")
    rules = [{"Status": "Enabled", "Filter": {}, "Expiration": {"Days": 1}}]
    s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration={"Rules": rules})
    wait_until("the expiry", lambda: not keys_of(s3, bucket))
    assert bodies_of(s3, link) == KEPT


# Links, bad input and limits


def test_nothing_is_written_through_a_link(root, raw, s3, bucket, snapshots):
    link = snapshots.take("a")
    for call, more in [
        (s3.put_object, {"Key": "k"}),
        (s3.delete_object, {"Key": "k"}),
        (s3.delete_objects, {"Delete": {"Objects": [{"Key": "k"}]}}),
        (s3.copy_object, {"Key": "new", "CopySource": f"{bucket}/k"}),
        (s3.rename_object, {"Key": "new", "RenameSource": "k"}),
        (s3.create_multipart_upload, {"Key": "k"}),
        (s3.delete_object_tagging, {"Key": "k"}),
        (s3.delete_bucket_policy, {}),
        (s3.put_bucket_versioning, {"VersioningConfiguration": {"Status": "Enabled"}}),
    ]:
        error = error_of(call, Bucket=link, **more)["Error"]
        assert error["Code"] == "AccessDenied" and "read-only link" in error["Message"], call

    fields = s3.generate_presigned_post(link, "k")["fields"]
    assert post(raw, link, form(fields.items())).status == 403
    for action in ("create", "delete", "rollback"):
        assert Snapshots(root, link).outcome(action, "a") == DENIED
    assert bodies_of(s3, bucket) == bodies_of(s3, link) == KEPT


def test_a_link_goes_alone_or_with_its_snapshot(root, s3, bucket, snapshots):
    first, second = snapshots.take("a"), snapshots.link("a")
    snapshots.call("link", "a", bucket=second)
    assert root.reads(first) == root.reads(second) == OK
    s3.delete_bucket(Bucket=first)
    assert [it["links"] for it in snapshots.call()["snapshots"]] == [[second]]

    snapshots.call("delete", "a")
    snapshots.call("create", "a")
    assert root.reads(first) == root.reads(second) == NO_BUCKET
    s3.create_bucket(Bucket=second)
    assert (keys_of(s3, second), root.writes(second), bodies_of(s3, bucket)) == ([], OK, KEPT)


def test_bad_names_and_numbers(root, snapshots):
    for name in (None, "-a", ".", "a/b", "a b", "ü", "a\0", "a" * 64):
        assert snapshots.outcome("create", name) == INVALID, name
    for every in (None, 0, -1, "1d", 366 * 86400 + 1, 2**64 - 1):
        assert snapshots.outcome("schedule", every=every, keep=1) == INVALID, every
    for keep in (None, 0, 201, 2**32 + 1):
        assert snapshots.outcome("schedule", every=1, keep=keep) == INVALID, keep
    assert snapshots.outcome("nonsense", "a")[0] in (400, 405, 501)
    assert Snapshots(root, fresh_name()).outcome("create", "a") == NO_BUCKET
    assert snapshots.call() == {"snapshots": [], "schedule": None, "held_bytes": 0}

    names = ["z" * 63, "0.A_b-c"]
    made = [snapshots.call("create", name) for name in names]
    assert abs(datetime.datetime.fromisoformat(made[0]["created"]).timestamp() - time.time()) < 120
    assert snapshots.outcome("create", names[0]) == (409, "SnapshotAlreadyExists")
    assert (snapshots.call()["snapshots"], snapshots.names("manual")) == (made, names)


def test_an_empty_name_is_refused(snapshots):
    assert snapshots.request("GET", "k", snapshotName="").code == "InvalidArgument"
    assert snapshots.outcome("create", "") == INVALID


def test_an_unknown_snapshot(s3, bucket, snapshots):
    snapshots.call("create", "a")
    for action in ("delete", "diff", "rollback"):
        assert snapshots.outcome(action, "b") == NO_SNAPSHOT, action
    assert snapshots.outcome("diff", "a", to="b") == NO_SNAPSHOT
    for action in ("restore", "remove"):
        assert snapshots.outcome(action, "b", key="k", undo="a") == NO_SNAPSHOT, action
    for key in (None, "k"):
        assert snapshots.request("GET", key, snapshotName="b").code == "NoSuchSnapshot"
    assert (snapshots.names(), bodies_of(s3, bucket)) == (["a"], KEPT)


@pytest.mark.parametrize("action", ["link", "clone"])
def test_a_link_or_clone_needs_a_free_name(root, alt_root, bucket, snapshots, action):
    free = fresh_name()
    assert snapshots.outcome(action, "a", bucket=free) == NO_SNAPSHOT
    assert root.reads(free) == NO_BUCKET

    snapshots.call("create", "a")
    for own in (bucket, root.new_bucket(), snapshots.take("b"), snapshots.clone("a", "k")):
        assert snapshots.outcome(action, "a", bucket=own) == (409, "BucketAlreadyOwnedByYou")
    foreign = alt_root.new_bucket()
    assert snapshots.outcome(action, "a", bucket=foreign) == (409, "BucketAlreadyExists")
    for name in (None, "a", "Not/Valid"):
        assert snapshots.outcome(action, "a", bucket=name)[0] == 400


def test_the_limits_leave_places_for_rollbacks_and_the_schedule(root):
    tenant = root.new_account()
    snapshots = Snapshots(tenant, tenant.new_bucket())
    for number in range(200):
        snapshots.call("create", number)
    assert snapshots.outcome("create", "more") == TOO_MANY
    assert [snapshots.outcome("rollback", 0) for _ in range(33)] == [OK] * 32 + [TOO_MANY]
    snapshots.call("schedule", **DAILY)
    assert len(snapshots.names("scheduled")) == 1

    links = [snapshots.outcome("link", 0, bucket=fresh_name()) for _ in range(33)]
    assert links == [OK] * 32 + [(400, "InvalidRequest")]
    snapshots.call("delete", 0)
    snapshots.call("create", "more")


# Rollbacks and clones


def test_a_rollback_overwrites_nothing_that_no_snapshot_holds(s3, bucket, snapshots):
    snapshots.call("create", "a")
    for key in ("k", "added"):
        put(s3, bucket, key, b"before")
    undo = snapshots.call("rollback", "a")["name"]
    assert re.fullmatch(r"undo-\d{8}-\d{6}", undo)

    steps = {"k": "restore", "added": "remove"}
    for key, action in steps.items():
        put(s3, bucket, key, b"meanwhile")
        assert snapshots.outcome(action, "a", key=key, undo=undo) == FAILED
    assert snapshots.outcome("restore", "a", key="k") == FAILED
    assert snapshots.outcome("remove", "a", key="added")[0] in (400, 412)
    assert bodies_of(s3, bucket) == dict.fromkeys(steps, b"meanwhile")

    undo = snapshots.call("rollback", "a")["name"]
    for key, action in steps.items():
        for changed in (True, False):
            assert snapshots.call(action, "a", key=key, undo=undo) == {"changed": changed}
    delete(s3, bucket)
    snapshots.call("restore", "a", key="k")
    assert bodies_of(s3, bucket) == KEPT


def test_locks_never_stop_a_rollback_and_are_not_cloned(root, s3, locked):
    snapshots, hold = Snapshots(root, locked), {"ObjectLockLegalHoldStatus": "ON"}
    put(s3, locked, "k", b"kept", **hold)
    snapshots.call("create", "a")
    rule = {"DefaultRetention": {"Mode": "COMPLIANCE", "Days": 1}}
    configuration = {"ObjectLockEnabled": "Enabled", "Rule": rule}
    s3.put_object_lock_configuration(Bucket=locked, ObjectLockConfiguration=configuration)
    held = {key: put(s3, locked, key, b"bad", **hold)["VersionId"] for key in ("k", "added")}

    snapshots.roll_back("a")
    assert (bodies_of(s3, locked), snapshots.diff("a")) == (KEPT, {})
    assert s3.head_object(Bucket=locked, Key="k")["ObjectLockMode"] == "COMPLIANCE"
    assert all(body_of(s3, locked, key, VersionId=it) == b"bad" for key, it in held.items())
    assert not hold.keys() & s3.head_object(Bucket=snapshots.clone("a", "k"), Key="k").keys()


@pytest.mark.coded
def test_an_object_with_a_customers_key_is_restored_and_cloned_without_it(s3, bucket, snapshots):
    body = pattern(1_200_000)
    put(s3, bucket, "k", body, StorageClass="STANDARD_IA", **CUSTOMER_KEY)
    link = snapshots.take("a")
    delete(s3, bucket)
    snapshots.roll_back("a")
    for name in (link, bucket, snapshots.clone("a", "k")):
        answer = s3.get_object(Bucket=name, Key="k", **CUSTOMER_KEY)
        assert (answer["Body"].read(), answer["StorageClass"]) == (body, "STANDARD_IA")
        assert refusal(body_of, s3, name, "k")[0] == 400


def test_a_clone_can_be_resumed_and_outlives_its_source(root, s3, bucket, snapshots):
    put(s3, bucket, "other", b"1")
    snapshots.call("create", "a")
    clone = Snapshots(root, fresh_name())
    for changed in (True, False):
        snapshots.call("clone", "a", bucket=clone.bucket)
        assert clone.call("clone", "a", key="k", source=bucket) == {"changed": changed}
    assert listing(s3, clone.bucket)[0] == listing(s3, bucket)[0][:1]
    put(s3, clone.bucket, "other", b"2")
    assert clone.outcome("clone", "a", key="other", source=bucket) == FAILED
    snapshots.call("finish-clone", "a", bucket=clone.bucket)

    snapshots.call("delete", "a")
    for key in ("k", "other"):
        delete(s3, bucket, key)
    s3.delete_bucket(Bucket=bucket)
    assert bodies_of(s3, clone.bucket) == KEPT | {"other": b"2"}


def test_held_bytes_count_for_a_quota_that_stops_no_rollback(server, root, s3, bucket, snapshots):
    set_quota(server, bucket, "--bytes", "1KiB", "--objects", "2")
    put(s3, bucket, "k", bytes(1000))
    snapshots.call("create", "a")
    assert refusal(put, s3, bucket, "k", bytes(25)) == EXCEEDED

    # A rename adds no bytes, because the bucket still has the data.
    s3.rename_object(Bucket=bucket, Key="moved", RenameSource="k")
    assert snapshots.held_bytes() == 0
    delete(s3, bucket, "moved")
    assert refusal(put, s3, bucket, "new", bytes(25)) == EXCEEDED
    put(s3, bucket, "new", bytes(24))
    usage = snapshots.request("HEAD", headers=[("x-ferrozone-usage", "1")]).headers
    assert (usage["x-ferrozone-bytes"], usage["x-ferrozone-snapshot-bytes"]) == ("24", "1000")

    undo = snapshots.roll_back("a")
    assert (bodies_of(s3, bucket), snapshots.held_bytes()) == ({"k": bytes(1000)}, 24)
    for name in ("a", undo):
        snapshots.call("delete", name)
    wait_until("the sweep", lambda: snapshots.held_bytes() == 0)
    put(s3, bucket, "k", bytes(1024))


def test_saved_objects_count_for_the_quota_of_keys(server, s3, bucket, snapshots):
    set_quota(server, bucket, "--objects", "3")
    for name in "ab":
        snapshots.call("create", name)
        put(s3, bucket, "k", b"")
    snapshots.call("create", "c")
    assert refusal(put, s3, bucket, "k", b"") == EXCEEDED

    # A deletion always passes, but only the deletion of a snapshot makes room.
    delete(s3, bucket)
    assert refusal(put, s3, bucket, "k", b"") == EXCEEDED
    snapshots.call("delete", "a")
    wait_until("room", lambda: outcome(put, s3, bucket, "k", b"") == OK)


def test_rollbacks_end_at_twice_the_quota(server, s3, bucket, snapshots):
    set_versioning(s3, bucket, "Enabled")
    put(s3, bucket, "k", bytes(1000))
    snapshots.call("create", "a")
    set_quota(server, bucket, "--bytes", "1KiB")

    for expected in (OK, EXCEEDED):
        delete(s3, bucket)
        undo = snapshots.call("rollback", "a")["name"]
        assert snapshots.outcome("restore", "a", key="k", undo=undo) == expected
    assert keys_of(s3, bucket) == []


def test_a_rollback_stays_within_the_quota_of_the_volume(make_server):
    root = Caller(make_server().start())
    plain, versioned = (Snapshots(root, root.new_bucket()) for _ in range(2))
    set_versioning(root.s3, versioned.bucket, "Enabled")
    words = ("volume", "quota", "/s3v", "--bytes", "1KiB")
    assert ferrozone(*root.server.operated_by(), *words).returncode == 0
    for each in (plain, versioned):
        put(root.s3, each.bucket, "k", bytes(500))
        each.call("create", "a")
        delete(root.s3, each.bucket)

    # Only a further version adds to the usage.
    for each, expected in ((plain, OK), (versioned, EXCEEDED)):
        undo = each.call("rollback", "a")["name"]
        assert each.outcome("restore", "a", key="k", undo=undo) == expected


def test_a_clone_counts_for_the_quota(server, root, bucket, snapshots):
    put(root.s3, bucket, "k", bytes(1025))
    snapshots.call("create", "a")
    clone = Snapshots(root, fresh_name())
    snapshots.call("clone", "a", bucket=clone.bucket)
    set_quota(server, clone.bucket, "--bytes", "1KiB")
    assert clone.outcome("clone", "a", key="k", source=bucket) == EXCEEDED


def test_a_rollback_is_replicated(site, server, s3):
    bucket = site.new_bucket()
    snapshots, target = Snapshots(site, bucket), replicate(site.server, bucket, server, bucket)
    put(site.s3, bucket, "deleted", b"1")
    snapshots.call("create", "a")
    delete(site.s3, bucket, "deleted")
    for key in ("k", "added"):
        put(site.s3, bucket, key, b"bad")
    target.wait_until_idle()
    assert bodies_of(s3, bucket) == {"k": b"bad", "added": b"bad"}

    snapshots.roll_back("a")
    target.wait_until_idle()
    assert bodies_of(s3, bucket) == KEPT | {"deleted": b"1"}


# Permissions. test_every_operation.py shows that each operation needs its own action.


def test_a_key_for_an_application_has_no_say(server, bucket, snapshots):
    words = ["--user", fresh_name(), "--allow", "read,write,delete", "--bucket", bucket]
    keys = dict(re.findall(r"(\w+)=(\S+)", admin(server, "key", "create", *words)))
    app = snapshots.by(Caller(server, keys["AWS_ACCESS_KEY_ID"], keys["AWS_SECRET_ACCESS_KEY"]))
    snapshots.call("create", "a")
    assert {app.outcome(action, "a") for action in ("create", "delete", "rollback")} == {DENIED}
    assert app.outcome("schedule", **DAILY) == app.outcome("unschedule") == DENIED


def test_a_bucket_policy_gives_no_action_and_binds_no_root(root, alt_root, s3, bucket, snapshots):
    user, keeper = root.new_user(), root.new_user(allow("*"))
    snapshots.call("create", "a")
    bucket_policy(s3, bucket, allow, "*", {"AWS": [user.arn, alt_root.arn]})
    for caller in (user, alt_root):
        assert caller.reads(bucket) == OK
        assert snapshots.by(caller).outcome("delete", "a") == DENIED
        assert snapshots.by(caller).outcome("clone", "a", bucket=fresh_name()) == DENIED
    foreign = Snapshots(alt_root, alt_root.new_bucket())
    assert foreign.outcome("clone", "a", key="k", source=bucket) == DENIED

    bucket_policy(s3, bucket, deny, "*")
    assert snapshots.by(keeper).outcome("delete", "a") == DENIED
    snapshots.call("create", "b")
    assert snapshots.names() == ["a", "b"]
    snapshots.call("delete", "b")


@pytest.mark.parametrize("place", ["identity", "bucket"])
@pytest.mark.parametrize(("action", "may_create"), [("s3:*", False), ("s3:Delete*", True)])
def test_a_denial_of_s3_covers_snapshots(root, s3, bucket, snapshots, place, action, may_create):
    link, other = snapshots.take("a"), Snapshots(root, root.new_bucket())
    on_bucket = [s3_arn(bucket), s3_arn(f"{bucket}/*")]
    user = root.new_user(allow("*"), *[deny(action, on_bucket)] * (place == "identity"))
    if place == "bucket":
        bucket_policy(s3, bucket, deny, action)

    assert snapshots.by(user).outcome("delete", "a") == DENIED
    assert snapshots.by(user).outcome("create", "b") == (OK if may_create else DENIED)
    assert other.by(user).outcome("create", "b") == other.by(user).outcome("delete", "b") == OK
    s3.delete_bucket_policy(Bucket=bucket)
    assert body_of(s3, link, "k") == KEPT["k"]


@pytest.mark.parametrize("grant", ["read", "list", "read,write,delete", "s3:*", "readonly"])
def test_an_ordinary_grant_reads_no_snapshot(server, root, s3, bucket, snapshots, grant):
    link = snapshots.take("a")
    delete(s3, bucket)
    if grant == "s3:*":
        caller = root.new_user(allow("s3:*"))
    elif grant == "readonly":
        name = fresh_name()
        caller, policy = root.new_user(name=name), "arn:aws:iam::aws:policy/AmazonS3ReadOnlyAccess"
        root.iam.attach_user_policy(UserName=name, PolicyArn=policy)
    else:
        words = ["--user", fresh_name(), "--allow", grant, "--bucket", bucket]
        keys = dict(re.findall(r"(\w+)=(\S+)", admin(server, "key", "create", *words)))
        caller = Caller(server, keys["AWS_ACCESS_KEY_ID"], keys["AWS_SECRET_ACCESS_KEY"])

    source = snapshots.by(caller)
    assert source.outcome() == source.outcome("diff", "a") == DENIED
    for method, key in (("GET", "k"), ("HEAD", "k"), ("GET", "missing"), ("GET", None)):
        assert source.request(method, key, snapshotName="a").status == 403
    assert source.request("GET", "k", snapshotName="a", tagging="").status == 403
    assert caller.reads(link) == (DENIED if grant == "list" else OK)


def test_links_clones_and_rollbacks_need_the_right_to_read(root, s3, bucket, snapshots):
    snapshots.call("create", "a")
    put(s3, bucket, "added", b"1")
    undo = snapshots.call("rollback", "a")["name"]
    rights = ["s3:*", "snapshot:Link", "snapshot:Clone", "snapshot:Rollback"]
    user = root.new_user(allow(rights))

    def outcomes():
        calls = [("link", {"bucket": fresh_name()}), ("clone", {"bucket": fresh_name()})]
        calls += [("rollback", {}), ("restore", {"key": "k", "undo": undo})]
        calls += [("remove", {"key": "added", "undo": undo})]
        return {snapshots.by(user).outcome(action, "a", **query) for action, query in calls}

    assert outcomes() == {DENIED}
    root.set_policy(user, allow([*rights, "snapshot:Read"]))
    assert outcomes() == {OK}


def ways_to_read(caller, bucket, link):
    """Returns the statuses of the reads of `k`, and those of the listings, in the snapshot `a`."""
    source, s3 = Snapshots(caller, bucket), caller.s3
    reads = {
        caller.reads(link)[0],
        outcome(s3.head_object, Bucket=link, Key="k")[0],
        outcome(s3.get_object, Bucket=link, Key="k", VersionId="null")[0],
        outcome(s3.copy_object, Bucket=bucket, Key="copy", CopySource=f"{link}/k")[0],
        source.request("GET", "k", snapshotName="a").status,
    }
    calls = (s3.list_objects, s3.list_objects_v2, s3.list_object_versions)
    listings = {outcome(call, Bucket=link)[0] for call in calls}
    listings |= {source.request("GET", snapshotName="a").status}
    return reads, listings | {source.send("diff", "a").status}


@pytest.mark.parametrize(
    "action", ["GetObject", "GetObjectVersion", "ListBucket", "ListBucketVersions"]
)
def test_a_reader_needs_both_actions_under_the_present_policy(root, s3, bucket, snapshots, action):
    link, on_source = snapshots.take("a"), allow(["s3:*", "snapshot:Read"], s3_arn(f"{bucket}*"))
    delete(s3, bucket)
    expected = ({403}, {200}) if action.startswith("Get") else ({200}, {403})

    user = root.new_user(
        {"Effect": "Allow", "NotAction": [f"s3:{action}", "snapshot:*"], "Resource": "*"},
        allow("snapshot:Read"),
    )
    assert ways_to_read(user, bucket, link) == expected
    root.set_policy(user, on_source)
    assert ways_to_read(user, bucket, link) == ({200}, {200})
    bucket_policy(s3, bucket, deny, f"s3:{action}")
    assert ways_to_read(user, bucket, link) == expected


def test_the_denial_of_a_version_holds_in_a_snapshot(s3, bucket, snapshots):
    set_versioning(s3, bucket, "Enabled")
    condition = {"StringEquals": {"s3:VersionId": put(s3, bucket, "secret", b"1")["VersionId"]}}
    link = snapshots.take("a")
    rule = deny("s3:GetObjectVersion", s3_arn(f"{bucket}/secret"), Principal="*")
    s3.put_bucket_policy(Bucket=bucket, Policy=document(rule | {"Condition": condition}))
    assert [outcome(body_of, s3, link, key) for key in ("secret", "k")] == [DENIED, OK]


def test_who_may_link_may_unlink(root, bucket, snapshots):
    user = root.new_user(allow("snapshot:Link", s3_arn(bucket)))
    user.s3.delete_bucket(Bucket=snapshots.take("a"))


def test_a_take_over_keeps_snapshots_and_ends_links_and_the_schedule(server, root):
    tenant = root.new_account()
    snapshots = Snapshots(tenant, tenant.new_bucket())
    snapshots.call("schedule", **DAILY)
    snapshots.take("a")
    for _ in range(31):
        snapshots.link("a")
    admin(server, "bucket", "take-over", snapshots.bucket)
    assert tenant.s3.list_buckets()["Buckets"] == []
    found = snapshots.by(root).call()
    assert ([it["links"] for it in found["snapshots"]], found["schedule"]) == ([[], []], None)


def test_rights_on_the_name_of_a_link_give_nothing(root, bucket, snapshots):
    link = snapshots.take("a")
    user = root.new_user(allow("*", s3_arn(f"{link}*")), allow("s3:PutObject"))
    assert ways_to_read(user, bucket, link) == ({403}, {403})


def test_the_right_to_list_a_prefix_shows_only_its_changes(root, s3, bucket, snapshots):
    snapshots.call("create", "a")
    for key in ("k", "own/k", "secret"):
        put(s3, bucket, key, b"new")
    condition = {"StringLike": {"s3:prefix": "own/*"}}
    user = snapshots.by(
        root.new_user(allow("s3:ListBucket*", Condition=condition), allow("snapshot:Read"))
    )
    assert (user.outcome(prefix="own/"), user.outcome("diff", "a")) == (DENIED, DENIED)
    assert user.diff("a", prefix="own/", **{"start-after": "a"}) == {"own/k": "added"}


def set_tags(s3, bucket, key, tags, **version):
    tag_set = [{"Key": name, "Value": value} for name, value in tags.items()]
    s3.put_object_tagging(Bucket=bucket, Key=key, Tagging={"TagSet": tag_set}, **version)


@pytest.mark.parametrize("change", ["secret is added", "public is withdrawn"])
@pytest.mark.parametrize(
    "history",
    [
        "tag",
        "tag delete",
        "tag overwrite",
        "tag snapshot delete",
        "tag rename",
        "rename tag delete",
        "rename snapshot rename tag",
        "copy-onto-itself delete",
        "encrypt tag delete",
        "rename encrypt snapshot rename tag",
        "version overwrite tag-version delete-version",
        "tag copy-and-retag",
    ],
)
def test_a_read_must_also_pass_with_the_last_tags(root, s3, bucket, snapshots, change, history):
    if change == "secret is added":
        before, after = {}, {"class": "secret"}
        condition = {"StringEquals": {"s3:ExistingObjectTag/class": "secret"}}
        user = root.new_user(allow("*"), deny("s3:GetObject", Condition=condition))
    else:
        before, after = {"class": "public"}, {}
        condition = {"StringEquals": {"s3:ExistingObjectTag/class": "public"}}
        reads = allow(["s3:GetObject", "s3:GetObjectVersion"], Condition=condition)
        user = root.new_user(reads, allow(["snapshot:Read", "s3:PutObject*", "s3:Get*Tagging"]))
    set_tags(s3, bucket, "k", before)
    link, key = snapshots.take("a"), "k"
    assert ways_to_read(user, bucket, link)[0] == {200}

    def copy(target, tags):
        tagging = "&".join(f"{name}={value}" for name, value in tags.items())
        directives = {"MetadataDirective": "REPLACE", "TaggingDirective": "REPLACE"}
        source = f"{bucket}/{key}"
        s3.copy_object(Bucket=bucket, Key=target, CopySource=source, Tagging=tagging, **directives)

    for step in history.split():
        match step:
            case "tag":
                set_tags(s3, bucket, key, after)
            case "delete":
                delete(s3, bucket, key)
            case "overwrite":
                put(s3, bucket, key, b"another object")
                set_tags(s3, bucket, key, before)
            case "snapshot":
                snapshots.call("create", "b")
            case "rename":
                s3.rename_object(Bucket=bucket, Key=f"{key}2", RenameSource=key)
                key += "2"
            case "copy-onto-itself":
                copy(key, after)
            case "encrypt":
                source, encrypted = f"{bucket}/{key}", {"ServerSideEncryption": "AES256"}
                s3.copy_object(Bucket=bucket, Key=key, CopySource=source, **encrypted)
            case "copy-and-retag":
                copy("other", before)
            case "version":
                set_versioning(s3, bucket, "Enabled")
            case "tag-version":
                set_tags(s3, bucket, key, after, VersionId="null")
            case "delete-version":
                s3.delete_object(Bucket=bucket, Key=key, VersionId="null")

    assert ways_to_read(user, bucket, link)[0] == {403}
    assert body_of(s3, link, "k") == KEPT["k"]
    assert s3.get_object_tagging(Bucket=link, Key="k")["TagSet"] == [
        {"Key": name, "Value": value} for name, value in before.items()
    ]


@pytest.mark.slow
def test_the_rules_for_snapshots_also_hold_for_policies_of_minio(tmp_path):
    server = DropIn(tmp_path)
    try:
        root = Caller(server.start())
        mc, bucket = Mc(server), root.new_bucket()
        snapshots = Snapshots(root, bucket)
        link = snapshots.take("a")

        def user_with(statement, *of_iam):
            """Returns a user with one statement that has MinIO's rules, and others of IAM."""
            user, name = root.new_user(*of_iam), fresh_name()
            mc(f"admin policy create m {name} policy.json", document(statement))
            mc(f"admin policy attach m {name} --user {user.name}")
            return user

        def reads(user):
            """Returns the statuses of a read of the object, of the snapshot and of the link."""
            direct = snapshots.by(user).request("GET", "k", snapshotName="a").status
            return user.reads(bucket)[0], direct, user.reads(link)[0]

        plain, of_snapshots = allow("s3:GetObject", s3_arn("*")), allow("snapshot:Read")
        only_current = plain | {"Condition": {"StringEquals": {"s3:versionid": ""}}}
        assert reads(user_with(plain)) == (200, 403, 200)
        assert reads(user_with(plain, of_snapshots)) == (200, 200, 200)
        assert reads(user_with(only_current, of_snapshots)) == (200, 403, 403)

        user = user_with(deny("s3:*", [s3_arn(bucket), s3_arn(f"{bucket}/*")]), allow("*"))
        root.s3.delete_bucket(Bucket=link)
        assert snapshots.by(user).outcome("delete", "a") == DENIED
    finally:
        server.end()


def test_last_tags_follow_each_of_many_renamed_copies(root, s3, bucket, snapshots):
    keys = [f"copy{number:02}" for number in range(20)]
    for key in keys:
        s3.copy_object(Bucket=bucket, Key=key, CopySource=f"{bucket}/k")
    link = snapshots.take("a")
    for key in keys:
        s3.rename_object(Bucket=bucket, Key=f"moved/{key}", RenameSource=key)
    set_tags(s3, bucket, f"moved/{keys[-1]}", {"class": "secret"})

    condition = {"StringEquals": {"s3:ExistingObjectTag/class": "secret"}}
    user = root.new_user(allow("*"), deny("s3:GetObject", Condition=condition))
    assert [user.reads(link, key) for key in keys] == [OK] * 19 + [DENIED]


def test_copies_that_are_renamed_onto_one_key_do_not_accumulate(s3, bucket, snapshots):
    keys = [f"copy{number}" for number in range(140)]
    for key in keys:
        s3.copy_object(Bucket=bucket, Key=key, CopySource=f"{bucket}/k")
    snapshots.call("create", "a")
    for key in keys:
        s3.rename_object(Bucket=bucket, Key="last", RenameSource=key)
    set_tags(s3, bucket, "last", {"class": "secret"})
    assert keys_of(s3, bucket) == ["k", "last"]


def test_a_condition_sees_the_tags_in_the_snapshot(root, s3, bucket, snapshots):
    put(s3, bucket, "k", b"secret", Tagging="secret=yes")
    link = snapshots.take("a")
    put(s3, bucket, "k", b"harmless")
    condition = {"StringEquals": {"s3:ExistingObjectTag/secret": "yes"}}
    user = root.new_user(allow("*"), deny("s3:GetObject", Condition=condition))
    assert (user.reads(bucket), ways_to_read(user, bucket, link)[0]) == (OK, {403})
    delete(s3, bucket)
    assert snapshots.by(user).outcome("restore", "a", key="k") == DENIED


@pytest.mark.parametrize("by", ["acl", "policy"])
def test_the_snapshots_and_clones_of_a_public_bucket_are_private(root, alt_root, raw, s3, by):
    bucket = root.new_bucket(ObjectOwnership="ObjectWriter")
    s3.delete_public_access_block(Bucket=bucket)
    if by == "acl":
        everybody = 'uri="http://acs.amazonaws.com/groups/global/AllUsers"'
        grants = {"GrantFullControl": f'id="{servers.ALT_ID}"', "GrantRead": everybody}
        s3.put_bucket_acl(Bucket=bucket, **grants)
        s3.put_object_acl(Bucket=bucket, Key="k", **grants)
    else:
        bucket_policy(s3, bucket, allow, "s3:*")
    snapshots = Snapshots(root, bucket)
    link, clone = snapshots.take("a"), snapshots.clone("a", "k")

    def anonymous(target):
        return raw.send("GET", f"/{target}", [("Host", raw.host)]).status

    for target in (link, f"{link}/k", f"{clone}/k", f"{bucket}/k?snapshotName=a"):
        assert anonymous(target) == 403, target
    assert anonymous(f"{bucket}?snapshots") == 403
    for caller in (alt_root, root.new_user()):
        assert ways_to_read(caller, bucket, link) == ({403}, {403})
        assert caller.reads(clone) == snapshots.by(caller).outcome("delete", "a") == DENIED

    # A rollback brings the ACL back.
    delete(s3, bucket)
    snapshots.roll_back("a")
    assert anonymous(f"{bucket}/k") == 200


def test_rollbacks_and_clones_need_the_rights_for_each_key(root, s3, bucket, snapshots):
    put(s3, bucket, "k", b"kept", Tagging="t=1")
    snapshots.call("create", "a")
    s3.rename_object(Bucket=bucket, Key="moved", RenameSource="k")
    user = root.new_user(allow("*"))
    source, clone = snapshots.by(user), Snapshots(user, fresh_name())
    undo = source.call("rollback", "a")["name"]
    source.call("clone", "a", bucket=clone.bucket)

    for action in ("GetObject", "GetObjectVersion", "PutObject", "PutObjectTagging"):
        root.set_policy(user, allow("*"), deny(f"s3:{action}", s3_arn("*/k")))
        assert source.outcome("restore", "a", key="k", undo=undo) == DENIED, action
        assert clone.outcome("clone", "a", key="k", source=bucket) == DENIED, action

    root.set_policy(user, allow("*"), deny(["s3:DeleteObject", "s3:CreateBucket"]))
    assert source.outcome("remove", "a", key="moved", undo=undo) == DENIED
    for action in ("link", "clone"):
        assert source.outcome(action, "a", bucket=fresh_name()) == DENIED
    assert (keys_of(s3, bucket), keys_of(s3, clone.bucket)) == (["moved"], [])


def test_a_policy_sees_the_acl_that_a_rollback_brings_back(root, s3):
    bucket = root.new_bucket(ObjectOwnership="ObjectWriter")
    s3.delete_public_access_block(Bucket=bucket)
    put(s3, bucket, "open", b"1", ACL="public-read")
    snapshots = Snapshots(root, bucket)
    snapshots.call("create", "a")
    for key in ("k", "open"):
        delete(s3, bucket, key)

    is_public = {"StringEquals": {"s3:x-amz-acl": "public-read"}}
    user = snapshots.by(root.new_user(allow("*"), deny("s3:Put*", Condition=is_public)))
    undo = user.call("rollback", "a")["name"]
    outcomes = [user.outcome("restore", "a", key=key, undo=undo) for key in ("k", "open")]
    assert outcomes == [OK, DENIED]


@pytest.mark.parametrize("demanded", ["bucket-owner-full-control", "public-read"])
def test_a_rollback_passes_a_policy_that_demands_its_acl(root, s3, demanded):
    bucket = root.new_bucket(ObjectOwnership="ObjectWriter")
    s3.delete_public_access_block(Bucket=bucket)
    acls, snapshots = ("bucket-owner-full-control", "public-read"), Snapshots(root, bucket)
    for acl in acls:
        put(s3, bucket, acl, b"1", ACL=acl)
    snapshots.call("create", "a")
    for acl in acls:
        delete(s3, bucket, acl)

    is_other = {"StringNotEquals": {"s3:x-amz-acl": demanded}}
    user = snapshots.by(root.new_user(allow("*"), deny("s3:PutObject", Condition=is_other)))
    undo = user.call("rollback", "a")["name"]
    for acl in acls:
        expected = OK if acl == demanded else DENIED
        assert user.outcome("restore", "a", key=acl, undo=undo) == expected


def test_a_deleted_bucket_takes_only_scheduled_snapshots_along(root, s3, bucket, snapshots):
    app = root.new_user(allow("s3:*"))
    snapshots.call("schedule", **DAILY)
    delete(s3, bucket)
    error = error_of(app.s3.delete_bucket, Bucket=bucket)["Error"]
    assert error["Code"] == "BucketNotEmpty" and "snapshots" in error["Message"]

    link = snapshots.link(*snapshots.names())
    assert refusal(s3.delete_bucket, Bucket=bucket) == NOT_EMPTY
    assert refusal(app.s3.delete_bucket, Bucket=link) == DENIED
    s3.delete_bucket(Bucket=link)
    snapshots.call("create", "a")
    assert refusal(s3.delete_bucket, Bucket=bucket) == NOT_EMPTY
    snapshots.call("delete", "a")

    s3.delete_bucket(Bucket=bucket)
    s3.create_bucket(Bucket=bucket)
    assert snapshots.call() == {"snapshots": [], "schedule": None, "held_bytes": 0}


# Schedules


def test_a_schedule_takes_the_first_at_once_and_leaves_it_behind(s3, snapshots):
    snapshots.call("schedule", **DAILY)
    assert snapshots.call()["schedule"] == {"every_seconds": 86400, "keep": 7}
    (name,) = snapshots.names("scheduled")
    assert re.fullmatch(r"auto-\d{8}-\d{6}", name)
    snapshots.call("unschedule")
    assert (snapshots.call()["schedule"], bodies_of(s3, snapshots.link(name))) == (None, KEPT)


def test_a_setting_gives_new_buckets_a_schedule(site):
    schedule = Snapshots(site, site.new_bucket()).call()["schedule"]
    assert schedule == {"every_seconds": 86400, "keep": 7}


@pytest.mark.slow
def test_a_change_after_a_quiet_time_can_be_undone_for_the_whole_period(root, snapshots):
    busy, stopped = (Snapshots(root, root.new_bucket()) for _ in range(2))
    snapshots.call("create", "manual")
    undo = snapshots.roll_back("manual")
    for each in (snapshots, stopped, busy):
        each.call("schedule", every=1, keep=3)
    (first,), (of_busy,) = snapshots.names("scheduled"), busy.names()
    for each in (stopped, busy):
        delete(root.s3, each.bucket)
    wait_until("a second snapshot", lambda: len(stopped.names()) == 2)
    stopped.call("unschedule")

    # A whole period passes, in which a bucket without changes neither gets nor loses any.
    wait_until("the expiry in another bucket", lambda: of_busy not in busy.names())
    assert snapshots.names("scheduled") == [first]

    changed = time.monotonic()
    delete(root.s3, snapshots.bucket)
    wait_until("the expiry", lambda: first not in snapshots.names())
    assert time.monotonic() - changed >= 3
    assert snapshots.names()[:-1] == ["manual", undo]
    assert (len(stopped.names()), stopped.held_bytes()) == (2, 4)
    wait_until("the space", lambda: busy.held_bytes() == 0)


@pytest.mark.parametrize("use", ["link", "clone", "rollback", "block"])
def test_a_snapshot_that_is_in_use_does_not_expire(server, s3, bucket, snapshots, use):
    snapshots.call("schedule", every=1, keep=1)
    (first,) = snapshots.names()
    if use == "block":
        for word in ("block", "unblock"):
            admin(server, "bucket", word, bucket)
    else:
        snapshots.call(use, first, bucket=fresh_name())

    seen = set()

    def has_a_later_one_expired():
        put(s3, bucket, "k", b"changed")
        seen.update(names := snapshots.names("scheduled"))
        return seen - {first, *names}

    wait_until("an expiry", has_a_later_one_expired, pause_s=0.3)
    assert first in snapshots.names()
