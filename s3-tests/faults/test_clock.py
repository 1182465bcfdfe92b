"""A server whose wall clock is wrong for a while. Debian's package libfaketime moves the clock."""

import datetime
import glob
import json
import os
import urllib.error
import urllib.request

import botocore.auth
import pytest

from faults.test_baseline_stores import JoinedNodes, unpack
from harness.admin import admin, problems
from harness.clients import WAYS_TO_PUT, body_of, client_of, keys_of, put, refusal, set_versioning
from harness.cluster import ALL_ROLES, GATEWAY, Cluster
from harness.iam import OK, UNKNOWN_KEY, Caller, allow, outcome, trust
from harness.waiting import wait_until

pytestmark = pytest.mark.slow

RIGHT = datetime.timedelta(0)
SECOND = datetime.timedelta(seconds=1)
HOUR = datetime.timedelta(hours=1)
DAY = datetime.timedelta(days=1)
YEAR = 365 * DAY
MIB = 1 << 20
SHORT_GRACE = {
    "om": {"delete_grace": "2s", "deletion_interval": "100ms"},
    "datanode": {"growth_step": "1MiB", "heartbeat_interval": "100ms"},
}


class Clock:
    """The wall clock of boto3 and of all processes that a test starts."""

    def __init__(self, path):
        self.path = path
        self.set(RIGHT)

    def set(self, offset):
        self.offset = offset
        new = self.path.with_suffix(".new")
        new.write_text(f"{int(offset.total_seconds()):+}\n")
        new.replace(self.path)

    def now(self):
        return datetime.datetime.now(datetime.timezone.utc) + self.offset

    def restart(self, server, offset):
        """Starts the server with the clock off by `offset`, and returns a client."""
        if server.process is not None and server.is_alive():
            server.stop()
        self.set(offset)
        return client_of(server.start())


@pytest.fixture
def clock(tmp_path, monkeypatch):
    libraries = glob.glob("/usr/lib*/faketime/libfaketimeMT.so.1") + glob.glob(
        "/usr/lib/*/faketime/libfaketimeMT.so.1"
    )
    assert libraries, "libfaketime is not installed"
    clock = Clock(tmp_path / "offset")
    monkeypatch.setenv("LD_PRELOAD", libraries[0])
    monkeypatch.setenv("FAKETIME_TIMESTAMP_FILE", str(clock.path))
    monkeypatch.setenv("FAKETIME_NO_CACHE", "1")
    monkeypatch.setenv("FAKETIME_DONT_FAKE_MONOTONIC", "1")
    monkeypatch.setattr(botocore.auth, "get_current_datetime", clock.now)
    return clock


def warnings(server):
    return " ".join(
        f"{it['what']} {it['impact']}" for it in problems(server) if "confirm-time" in it["action"]
    )


def make_locked(s3):
    """Makes the bucket `locked`, which keeps each version for a day."""
    s3.create_bucket(Bucket="locked", ObjectLockEnabledForBucket=True)
    rule = {"DefaultRetention": {"Mode": "COMPLIANCE", "Days": 1}}
    s3.put_object_lock_configuration(
        Bucket="locked", ObjectLockConfiguration={"ObjectLockEnabled": "Enabled", "Rule": rule}
    )


def write_locked(s3, key, write=put):
    write(s3, "locked", key, b"x")
    return s3.head_object(Bucket="locked", Key=key)


def check_new_dates(s3, clock):
    for write in WAYS_TO_PUT:
        before = clock.now() - SECOND
        head = write_locked(s3, "new", write)
        assert before <= head["LastModified"] <= clock.now()
        assert before <= head["ObjectLockRetainUntilDate"] - DAY <= clock.now()


def is_locked(s3, key, head):
    return refusal(s3.delete_object, Bucket="locked", Key=key, VersionId=head["VersionId"]) == (
        403,
        "AccessDenied",
    )


def expire_after_a_day(s3, bucket):
    rule = {"Status": "Enabled", "Filter": {}, "Expiration": {"Days": 1}}
    s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration={"Rules": [rule]})


@pytest.mark.parametrize("ahead", [DAY + HOUR, 10 * YEAR], ids=["day", "ten years"])
def test_dates_are_right_again_after_a_start_with_the_clock_ahead(make_server, clock, ahead):
    server = make_server()
    s3 = clock.restart(server, RIGHT)
    make_locked(s3)
    early = write_locked(s3, "early")

    s3 = clock.restart(server, ahead)
    wrong = write_locked(s3, "wrong")
    assert is_locked(s3, "early", early)
    assert "jumped forward" in warnings(server)
    server.kill()

    s3 = clock.restart(server, RIGHT)
    check_new_dates(s3, clock)
    assert any(
        f"reached {wrong['LastModified'] + late:%Y-%m-%d}" in warnings(server)
        for late in (RIGHT, HOUR)
    )

    admin(server, "om", "confirm-time")
    assert not warnings(server)
    kept = s3.head_object(Bucket="locked", Key="wrong")
    assert kept["ObjectLockRetainUntilDate"] == wrong["ObjectLockRetainUntilDate"]
    assert is_locked(s3, "early", early) and is_locked(s3, "wrong", wrong)
    server.check_log()


def test_versions_keep_their_order_and_ids(make_server, clock):
    server = make_server()
    s3 = clock.restart(server, RIGHT)
    s3.create_bucket(Bucket="box")
    set_versioning(s3, "box", "Enabled")

    ids = []
    for offset in (10 * YEAR, RIGHT):
        s3 = clock.restart(server, offset)
        ids.insert(0, s3.delete_object(Bucket="box", Key="k")["VersionId"])
        for write in WAYS_TO_PUT:
            ids.insert(0, write(s3, "box", "k", b"x")["VersionId"])
    assert s3.head_object(Bucket="box", Key="k")["LastModified"] <= clock.now()

    while ids:
        pages = s3.get_paginator("list_object_versions").paginate(
            Bucket="box", Prefix="k", MaxKeys=1
        )
        listed = [
            item
            for page in pages
            for item in page.get("Versions", []) + page.get("DeleteMarkers", [])
        ]
        assert [item["VersionId"] for item in listed] == ids
        assert listed[0]["IsLatest"]
        s3.delete_object(Bucket="box", Key="k", VersionId=ids.pop(0))


def test_space_is_freed_behind_blocks_that_were_freed_in_the_future(make_server, clock):
    def stored_bytes():
        total = 0
        for path in (server.data / "disk1").rglob("*"):
            try:
                total += path.stat().st_blocks * 512
            except FileNotFoundError:
                pass
        return total

    server = make_server(SHORT_GRACE)
    clock.restart(server, RIGHT).create_bucket(Bucket="box")
    server.stop()

    clock.set(10 * YEAR)
    s3 = client_of(server.start({"FERROZONE_OM__DELETE_GRACE": "1h"}))
    for key in ("a", "b"):
        put(s3, "box", key, b"x" * 4 * MIB)
    s3.delete_object(Bucket="box", Key="a")
    server.stop()
    full = stored_bytes()

    s3 = clock.restart(server, RIGHT)
    s3.delete_object(Bucket="box", Key="b")
    wait_until("the space of both objects", lambda: stored_bytes() < full - 6 * MIB)


def test_confirm_time_cures_a_store_that_believed_the_wrong_time(make_server, clock):
    server = make_server()
    s3 = clock.restart(server, 10 * YEAR)
    make_locked(s3)
    wrong = write_locked(s3, "new")

    s3 = clock.restart(server, RIGHT)
    assert "New objects get that date" in warnings(server)
    admin(server, "om", "confirm-time")
    check_new_dates(s3, clock)
    server.kill()

    s3 = clock.restart(server, RIGHT)
    check_new_dates(s3, clock)
    assert not warnings(server)
    assert is_locked(s3, "new", wrong)


@pytest.mark.parametrize("behind", [10 * HOUR, 50 * YEAR], ids=["hours", "fifty years"])
def test_a_clock_that_is_behind_shortens_no_lock(make_server, clock, behind):
    server = make_server()
    s3 = clock.restart(server, RIGHT)
    make_locked(s3)
    early = write_locked(s3, "early")

    for write in WAYS_TO_PUT:
        s3 = clock.restart(server, -behind)
        late = write_locked(s3, "late", write)
        assert late["LastModified"] >= early["LastModified"]
        assert late["ObjectLockRetainUntilDate"] >= early["ObjectLockRetainUntilDate"]
    assert "behind" in warnings(server)

    s3 = clock.restart(server, RIGHT)
    check_new_dates(s3, clock)
    admin(server, "om", "confirm-time")
    assert is_locked(s3, "late", late)


def test_a_clock_far_behind_shortens_no_lock_after_a_month_off(make_server, clock):
    server = make_server()
    s3 = clock.restart(server, -30 * DAY)
    make_locked(s3)
    write_locked(s3, "old")
    early = write_locked(clock.restart(server, RIGHT), "early")
    late = write_locked(clock.restart(server, -10 * YEAR), "late")
    assert late["ObjectLockRetainUntilDate"] >= early["ObjectLockRetainUntilDate"]


@pytest.mark.parametrize("offset", [10 * YEAR, -10 * YEAR], ids=["ahead", "behind"])
def test_a_running_server_follows_its_clock_there_and_back(make_server, clock, offset):
    def works():
        try:
            put(s3, "box", "k", b"x")
            return body_of(s3, "box", "k") == b"x"
        except s3.exceptions.ClientError:
            return False

    server = make_server(SHORT_GRACE)
    s3 = clock.restart(server, RIGHT)
    make_locked(s3)
    s3.create_bucket(Bucket="box")
    assert works()

    for step in (offset, RIGHT):
        is_back = step < clock.offset
        clock.set(step)
        if is_back:
            wait_until("SCM to follow the clock", lambda: "the clock was set back" in server.log())
        wait_until("a write and a read", works)
    check_new_dates(s3, clock)


@pytest.mark.parametrize("waiting", ["lock", "rule"])
def test_a_night_off_warns_only_if_something_waits(make_server, clock, waiting):
    server = make_server()
    s3 = clock.restart(server, RIGHT)
    make_locked(s3)
    s3.create_bucket(Bucket="box")
    expire_after_a_day(s3, "box")
    put(s3, "locked" if waiting == "lock" else "box", "k", b"x")

    s3 = clock.restart(server, 10 * HOUR)
    assert not warnings(server)
    assert json.loads(admin(server, "status", "--json"))["om"]["clock"]["judged_ms"]

    s3 = clock.restart(server, 3 * DAY)
    assert "jumped forward" in warnings(server)
    assert keys_of(s3, "locked") + keys_of(s3, "box") == ["k"]
    check_new_dates(s3, clock)
    server.check_log()


def test_tokens_and_keys_expire(make_server, clock):
    server = make_server().start()
    root, expired = Caller(server), (400, "ExpiredToken")
    bucket, role = root.new_bucket(), root.new_role(trust("*"), allow("s3:GetObject"))
    request = {"user": "app", "policies": ["readonly"], "expires_s": 3600}
    key = root.operate("POST", "access-keys", request)
    app = Caller(server, key["access_key"], key["secret_key"])

    # The last session would last twelve hours, but it ends with its key.
    callers = [root.assume(role, DurationSeconds=900), app, app.session()]
    assert [caller.reads(bucket) for caller in callers] == [OK] * 3
    where = {"Bucket": bucket, "Key": "k"}
    link = callers[0].s3.generate_presigned_url("get_object", where, ExpiresIn=24 * 3600)

    clock.set(HOUR / 2)
    assert [caller.reads(bucket) for caller in callers] == [expired, OK, OK]
    assert outcome(callers[0].assume, role) == (403, "ExpiredToken")
    with pytest.raises(urllib.error.HTTPError) as refused:
        urllib.request.urlopen(link)
    assert b"<Code>ExpiredToken</Code>" in refused.value.read()

    clock.set(2 * HOUR)
    assert [caller.reads(bucket) for caller in callers] == [expired, UNKNOWN_KEY, expired]
    assert outcome(app.session) == (403, "InvalidClientTokenId")
    assert root.reads(bucket) == OK


def test_a_cluster_outlives_its_first_ten_years(tmp_path, clock):
    with Cluster(tmp_path / "cluster", roles=[ALL_ROLES] * 3) as cluster:
        s3 = client_of(cluster)
        s3.create_bucket(Bucket="box")
        put(s3, "box", "early", b"early")
        cluster.stop()

        clock.set(11 * YEAR)
        s3 = client_of(cluster.start())
        put(s3, "box", "late", b"late")
        [new] = cluster.join(1, GATEWAY)
        assert [body_of(client_of(new), "box", it) for it in ("early", "late")] == [
            b"early",
            b"late",
        ]


def test_the_certificates_of_version_0_4_stop_no_cluster(tmp_path, clock):
    store = unpack(JoinedNodes(tmp_path, 7920, 3), "0.4.0-joined-stopped")
    store.environment |= {key: value for key, value in os.environ.items() if "FAKETIME" in key}
    store.environment["LD_PRELOAD"] = os.environ["LD_PRELOAD"]
    clock.set(20 * YEAR)
    try:
        store.start()
        s3 = Caller(store).s3
        put(s3, "kept", "late", b"late")
        assert [body_of(s3, "kept", it) for it in ("plain", "late")] == [b"plain", b"late"]
    finally:
        store.end()
