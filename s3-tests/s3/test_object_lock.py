"""Object lock: nothing deletes a locked version. The answers are those that LocalStack recorded of
Amazon.
"""

import datetime

import pytest

from harness.admin import admin, problems
from harness.checksums import md5
from harness.clients import WAYS_TO_PUT, body_of, client_of, keys_of, put, refusal, set_versioning
from harness.waiting import wait_until

pytestmark = pytest.mark.cluster

DENIED = (403, "AccessDenied")
MALFORMED = (400, "MalformedXML")


def after(**length):
    now = datetime.datetime.now(datetime.timezone.utc)
    return now.replace(microsecond=0) + datetime.timedelta(**length)


LATER = after(days=1000)
RETENTION = {"Mode": "GOVERNANCE", "RetainUntilDate": LATER}
HOLD = {"Status": "ON"}
# Arguments with which a new version is locked.
LOCKS = {
    "governance": {"ObjectLockMode": "GOVERNANCE", "ObjectLockRetainUntilDate": LATER},
    "compliance": {"ObjectLockMode": "COMPLIANCE", "ObjectLockRetainUntilDate": LATER},
    "legal hold": {"ObjectLockLegalHoldStatus": "ON"},
}


def by_default(**retention):
    """Returns a configuration with this default retention."""
    return {"ObjectLockEnabled": "Enabled", "Rule": {"DefaultRetention": retention}}


def configure(s3, bucket, configuration):
    s3.put_object_lock_configuration(Bucket=bucket, ObjectLockConfiguration=configuration)


def lock_of(s3, bucket, key="k", **version):
    """Returns mode, date and legal hold of a version."""
    head = s3.head_object(Bucket=bucket, Key=key, **version)
    names = ("ObjectLockMode", "ObjectLockRetainUntilDate", "ObjectLockLegalHoldStatus")
    return tuple(head.get(name) for name in names)


def test_a_retention_can_last_until_the_end_of_the_year_9999(s3, locked):
    forever = datetime.datetime(9999, 12, 31, 23, 59, 59, tzinfo=datetime.timezone.utc)
    version = put(
        s3, locked, "k", b"", ObjectLockMode="COMPLIANCE", ObjectLockRetainUntilDate=forever
    )["VersionId"]
    assert lock_of(s3, locked) == ("COMPLIANCE", forever, None)

    longer = {"Mode": "COMPLIANCE", "RetainUntilDate": forever.replace(microsecond=999_000)}
    s3.put_object_retention(Bucket=locked, Key="k", Retention=longer)
    assert s3.get_object_retention(Bucket=locked, Key="k")["Retention"] == longer
    assert refusal(s3.delete_object, Bucket=locked, Key="k", VersionId=version) == DENIED

    last_day = forever.replace(hour=0, minute=0, second=0)
    rules = [{"ID": "never", "Status": "Enabled", "Filter": {}, "Expiration": {"Date": last_day}}]
    s3.put_bucket_lifecycle_configuration(Bucket=locked, LifecycleConfiguration={"Rules": rules})
    assert s3.get_bucket_lifecycle_configuration(Bucket=locked)["Rules"] == rules


@pytest.mark.parametrize("name", LOCKS)
def test_nothing_deletes_a_locked_version(s3, locked, name):
    where = dict(Bucket=locked, Key="k")
    version = put(s3, locked, "k", b"kept", **LOCKS[name])["VersionId"]
    named = {"Key": "k", "VersionId": version}
    # These only add versions.
    s3.delete_object(**where)
    put(s3, locked, "k", b"new")
    assert "Errors" not in s3.delete_objects(Bucket=locked, Delete={"Objects": [{"Key": "k"}]})

    for bypass in ({}, {"BypassGovernanceRetention": True}):
        if bypass and name == "governance":
            continue
        assert refusal(s3.delete_object, Bucket=locked, **named, **bypass) == DENIED
        answer = s3.delete_objects(
            Bucket=locked, Delete={"Objects": [named, {"Key": "other"}]}, **bypass
        )
        message = "Access Denied because object protected by object lock."
        assert answer["Errors"] == [{**named, "Code": "AccessDenied", "Message": message}]
        assert [entry["Key"] for entry in answer["Deleted"]] == ["other"]

    assert refusal(set_versioning, s3, locked, "Suspended") == (409, "InvalidBucketState")
    assert refusal(s3.delete_bucket, Bucket=locked) == (409, "BucketNotEmpty")
    assert body_of(s3, locked, "k", VersionId=version) == b"kept"
    if name == "governance":
        assert (
            s3.delete_object(Bucket=locked, **named, BypassGovernanceRetention=True)["VersionId"]
            == version
        )
        assert refusal(s3.head_object, Bucket=locked, **named)[0] == 404


@pytest.mark.slow
def test_a_retention_ends_at_its_time(s3, locked):
    until = after(seconds=4)
    for mode in ("GOVERNANCE", "COMPLIANCE"):
        put(s3, locked, mode, b"x", ObjectLockMode=mode, ObjectLockRetainUntilDate=until)
    versions = s3.list_object_versions(Bucket=locked)["Versions"]
    left = [{"Key": entry["Key"], "VersionId": entry["VersionId"]} for entry in versions]
    for version in left:
        assert refusal(s3.delete_object, Bucket=locked, **version) == DENIED
    wait_until(
        "the end",
        lambda: "Errors" not in s3.delete_objects(Bucket=locked, Delete={"Objects": left}),
    )
    assert datetime.datetime.now(datetime.timezone.utc) >= until
    assert "Versions" not in s3.list_object_versions(Bucket=locked)


@pytest.mark.parametrize(
    ("old", "new", "is_allowed"),
    [
        (("GOVERNANCE", 2), ("GOVERNANCE", 3), "always"),
        (("GOVERNANCE", 2), ("GOVERNANCE", 1), "by bypass"),
        (("GOVERNANCE", 2), ("COMPLIANCE", 2), "by bypass"),
        (("GOVERNANCE", 2), None, "by bypass"),
        (("COMPLIANCE", 2), ("COMPLIANCE", 3), "always"),
        (("COMPLIANCE", 2), ("COMPLIANCE", 1), "never"),
        (("COMPLIANCE", 2), ("GOVERNANCE", 3), "never"),
        (("COMPLIANCE", 2), None, "never"),
    ],
)
def test_who_may_change_a_retention(s3, locked, old, new, is_allowed):
    start = after(days=0)

    def retention(wanted):
        if wanted is None:
            return {}
        mode, days = wanted
        return {"Mode": mode, "RetainUntilDate": start + datetime.timedelta(days=days)}

    def change(wanted, **more):
        s3.put_object_retention(Bucket=locked, Key="k", Retention=retention(wanted), **more)

    put(s3, locked, "k", b"x")
    change(old)

    if is_allowed == "always":
        change(new)
    else:
        assert refusal(change, new) == DENIED
    if is_allowed == "by bypass":
        change(new, BypassGovernanceRetention=True)
    if is_allowed == "never":
        assert refusal(change, new, BypassGovernanceRetention=True) == DENIED
        new = old

    mode, until, _ = lock_of(s3, locked)
    assert {"Mode": mode, "RetainUntilDate": until} == (
        retention(new) or {"Mode": None, "RetainUntilDate": None}
    )
    if new is not None:
        assert s3.get_object_retention(Bucket=locked, Key="k")["Retention"] == retention(new)


def test_a_legal_hold_is_of_one_version(s3, locked):
    first, second = (put(s3, locked, "k", b"x")["VersionId"] for _ in range(2))
    where = dict(Bucket=locked, Key="k", VersionId=first)
    for status in ("ON", "OFF"):
        s3.put_object_legal_hold(**where, LegalHold={"Status": status})
        assert s3.get_object_legal_hold(**where)["LegalHold"] == {"Status": status}
        assert lock_of(s3, locked, VersionId=first) == (None, None, status)
        assert lock_of(s3, locked, VersionId=second) == (None, None, None)
    s3.delete_object(**where)


@pytest.mark.parametrize("write", WAYS_TO_PUT)
def test_each_write_is_locked_as_it_says_or_by_default(s3, locked, write):
    write(s3, locked, "k", b"x", **LOCKS["compliance"], **LOCKS["legal hold"])
    assert lock_of(s3, locked) == ("COMPLIANCE", LATER, "ON")
    configure(s3, locked, by_default(Mode="GOVERNANCE", Days=1))
    write(s3, locked, "k", b"x")
    mode, until, hold = lock_of(s3, locked)
    written = s3.head_object(Bucket=locked, Key="k")["LastModified"]
    assert (mode, hold) == ("GOVERNANCE", None)
    assert abs(until - written - datetime.timedelta(days=1)) < datetime.timedelta(seconds=60)
    write(s3, locked, "k", b"x", **LOCKS["compliance"])
    assert lock_of(s3, locked) == ("COMPLIANCE", LATER, None)


def test_a_copy_is_not_locked_like_its_source(s3, locked):
    put(s3, locked, "k", b"x", **LOCKS["governance"], **LOCKS["legal hold"])
    s3.copy_object(Bucket=locked, Key="copy", CopySource=f"{locked}/k")
    assert lock_of(s3, locked, "copy") == (None, None, None)


def test_a_lock_needs_versions_and_keeps_them(s3, bucket):
    lock = {"ObjectLockEnabled": "Enabled"}
    put(s3, bucket, "k", b"before")
    assert refusal(s3.get_object_lock_configuration, Bucket=bucket) == (
        404,
        "ObjectLockConfigurationNotFoundError",
    )
    assert refusal(configure, s3, bucket, lock) == (409, "InvalidBucketState")
    set_versioning(s3, bucket, "Suspended")
    assert refusal(configure, s3, bucket, lock) == (409, "InvalidBucketState")

    set_versioning(s3, bucket, "Enabled")
    configure(s3, bucket, lock)
    assert refusal(set_versioning, s3, bucket, "Suspended") == (409, "InvalidBucketState")
    set_versioning(s3, bucket, "Enabled")

    # Versions from before the lock can be locked too.
    s3.put_object_legal_hold(Bucket=bucket, Key="k", VersionId="null", LegalHold=HOLD)
    put(s3, bucket, "k", b"after")
    assert refusal(s3.delete_object, Bucket=bucket, Key="k", VersionId="null") == DENIED


def test_a_new_lock_is_known_at_once(s3, versioned):
    put(s3, versioned, "k", b"x")
    configure(s3, versioned, {"ObjectLockEnabled": "Enabled"})
    s3.put_object_legal_hold(Bucket=versioned, Key="k", LegalHold=HOLD)
    assert lock_of(s3, versioned) == (None, None, "ON")


def test_the_configuration_is_that_of_the_last_valid_request(s3, locked):
    assert s3.get_bucket_versioning(Bucket=locked)["Status"] == "Enabled"
    enabled = {"ObjectLockEnabled": "Enabled"}
    for configuration in (
        enabled,
        by_default(Mode="GOVERNANCE", Days=36500),
        enabled,
        by_default(Mode="COMPLIANCE", Years=1),
    ):
        configure(s3, locked, configuration)
        assert (
            s3.get_object_lock_configuration(Bucket=locked)["ObjectLockConfiguration"]
            == configuration
        )

    for wrong in (
        {},
        {"ObjectLockEnabled": "Disabled"},
        {"Rule": by_default(Mode="GOVERNANCE", Days=1)["Rule"]},
        {**enabled, "Rule": {}},
        by_default(),
        by_default(Mode="GOVERNANCE"),
        by_default(Days=1),
        by_default(Mode="BAD-VALUE", Days=1),
        by_default(Mode="GOVERNANCE", Days=1, Years=1),
    ):
        assert refusal(configure, s3, locked, wrong) == MALFORMED, wrong
    for period in ({"Days": 0}, {"Years": -1}):
        wrong = by_default(Mode="GOVERNANCE", **period)
        assert refusal(configure, s3, locked, wrong) == (400, "InvalidRetentionPeriod"), wrong
    assert (
        s3.get_object_lock_configuration(Bucket=locked)["ObjectLockConfiguration"] == configuration
    )


@pytest.mark.parametrize(
    ("name", "more"),
    [
        ("get_object_retention", {}),
        ("get_object_legal_hold", {}),
        ("put_object_retention", {"Retention": RETENTION}),
        ("put_object_legal_hold", {"LegalHold": HOLD}),
    ],
)
def test_what_has_no_lock(s3, bucket, locked, name, more):
    def call(bucket, key="k", **version):
        return getattr(s3, name)(Bucket=bucket, Key=key, **more, **version)

    put(s3, bucket, "k", b"x")
    put(s3, locked, "k", b"x")
    assert refusal(call, "no-such-bucket-x") == (404, "NoSuchBucket")
    assert refusal(call, bucket) == (400, "InvalidRequest")
    assert refusal(call, locked, "absent") == (404, "NoSuchKey")
    if not more:
        assert refusal(call, locked) == (404, "NoSuchObjectLockConfiguration")
    marker = s3.delete_object(Bucket=locked, Key="k")["VersionId"]
    assert refusal(call, locked, VersionId=marker) == (405, "MethodNotAllowed")


def test_wrong_documents_change_nothing(s3, bucket, locked):
    past = datetime.datetime(2020, 1, 1)
    where = dict(Bucket=locked, Key="k")
    put(s3, locked, "k", b"x")
    for hold in ({}, {"LegalHold": {}}, {"LegalHold": {"Status": "on"}}):
        assert refusal(s3.put_object_legal_hold, **where, **hold) == MALFORMED
    for retention, answer in (
        ({"Mode": "GOVERNANCE"}, MALFORMED),
        ({"RetainUntilDate": LATER}, MALFORMED),
        ({"Mode": "BAD-VALUE", "RetainUntilDate": LATER}, MALFORMED),
        ({"Mode": "GOVERNANCE", "RetainUntilDate": past}, (400, "InvalidArgument")),
    ):
        assert refusal(s3.put_object_retention, **where, Retention=retention) == answer, retention
    assert lock_of(s3, locked) == (None, None, None)
    # The document is read before the bucket's lock is looked for.
    put(s3, bucket, "k", b"x")
    assert refusal(s3.put_object_legal_hold, Bucket=bucket, Key="k") == MALFORMED


def test_wrong_headers_store_nothing(raw, s3, bucket, locked):
    date = "2100-01-01T00:00:00Z"
    for target, headers, answer in (
        (locked, {"mode": "GOVERNANCE"}, (400, "InvalidArgument")),
        (locked, {"retain-until-date": date}, (400, "InvalidArgument")),
        (locked, {"mode": "BAD-VALUE", "retain-until-date": date}, (400, "InvalidArgument")),
        (
            locked,
            {"mode": "GOVERNANCE", "retain-until-date": "2020-01-01T00:00:00Z"},
            (400, "InvalidArgument"),
        ),
        (locked, {"mode": "GOVERNANCE", "retain-until-date": "tomorrow"}, (400, "InvalidArgument")),
        (locked, {"legal-hold": "MAYBE"}, (400, "InvalidArgument")),
        (bucket, {"mode": "GOVERNANCE", "retain-until-date": date}, (400, "InvalidRequest")),
        (bucket, {"legal-hold": "ON"}, (400, "InvalidRequest")),
    ):
        put(s3, target, "source", b"x")
        lock = [(f"x-amz-object-lock-{name}", value) for name, value in headers.items()]
        for request in (
            ("PUT", f"/{target}/k", [*lock, ("Content-MD5", md5(b"x"))], b"x"),
            ("PUT", f"/{target}/k", [*lock, ("x-amz-copy-source", f"{target}/source")]),
            ("POST", f"/{target}/k?uploads=", lock),
        ):
            refused = raw.request(*request)
            assert (refused.status, refused.code) == answer, (request, refused)
        assert keys_of(s3, target) == ["source"]
        assert "Uploads" not in s3.list_multipart_uploads(Bucket=target)


def test_a_bypass_without_a_lock_changes_nothing(s3, bucket):
    """Amazon refuses it. But tools that empty any bucket send it always."""
    for key in ("a", "b"):
        put(s3, bucket, key, b"x")
    words = dict(Bucket=bucket, BypassGovernanceRetention=True)
    s3.delete_object(**words, Key="a")
    assert s3.delete_objects(**words, Delete={"Objects": [{"Key": "b"}]})["Deleted"] == [
        {"Key": "b"}
    ]
    assert keys_of(s3, bucket) == []


@pytest.mark.slow
@pytest.mark.one_directory
def test_a_lock_that_ended_in_a_jump_of_the_clock_holds_until_an_operator_confirms_the_time(
    make_server,
):
    def has_warned():
        return any("om confirm-time" in problem["action"] for problem in problems(server))

    server = make_server().start()
    s3 = client_of(server)
    s3.create_bucket(Bucket="box", ObjectLockEnabledForBucket=True)
    lock = {"ObjectLockMode": "COMPLIANCE", "ObjectLockRetainUntilDate": after(seconds=2)}
    version = put(s3, "box", "k", b"kept", **lock)["VersionId"]
    free = put(s3, "box", "k", b"free")["VersionId"]
    wait_until("the end of the lock", lambda: after() > lock["ObjectLockRetainUntilDate"])
    assert not has_warned()
    server.stop()

    # The server last ran a day ago, or so it seems: the clock was set forward while it was off.
    clock = server.data / "om" / "clock"
    good_ms, ahead_ms, reached_ms = map(int, clock.read_text().split())
    assert ahead_ms == 0
    clock.write_text(f"{good_ms - 24 * 3600 * 1000} 0 {reached_ms}\n")

    for end in (server.kill, server.stop):
        server.start()
        s3 = client_of(server)
        assert refusal(s3.delete_object, Bucket="box", Key="k", VersionId=version) == DENIED
        assert body_of(s3, "box", "k", VersionId=version) == b"kept"
        put(s3, "box", "new", b"new")
        assert has_warned()
        end()

    server.start()
    s3 = client_of(server)
    s3.delete_object(Bucket="box", Key="k", VersionId=free)
    assert str(after().year) in admin(server, "om", "confirm-time")
    assert not has_warned()
    s3.delete_object(Bucket="box", Key="k", VersionId=version)

    server.stop()
    server.start()
    assert not has_warned()
    server.stop()
    server.check_log()
