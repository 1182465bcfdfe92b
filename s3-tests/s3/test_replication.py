"""Bucket replication to a second server: rules, what is copied, and what is never removed."""

import datetime
import re
import subprocess
import time

import pytest

from harness import server as servers
from harness.admin import admin, problems
from harness.clients import (
    body_of,
    client_of,
    fresh_name,
    keys_of,
    pattern,
    put,
    refusal,
    set_versioning,
)
from harness.iam import DENIED, OK, Caller, allow, deny, document, outcome, s3_arn
from harness.raw import Raw
from harness.replicas import contents, listing, replicate, versioned_bucket
from harness.targets import Target
from harness.tenant_attacks import LATIN_1, upload_odd_objects
from harness.waiting import wait_until

pytestmark = pytest.mark.cluster

CHANGES_MAX = 1000
CONFIG = {"om": {"lifecycle_day": "1s", "journal_changes_max": CHANGES_MAX}}
INVALID = (400, "InvalidRequest")
NOT_BUILT = (501, "NotImplemented")
CUSTOMER_KEY = {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": "k" * 32}


def run_site(site):
    yield site.start()
    try:
        site.stop()
        site.check_log([r"lifecycle_day is shorter than 24h"])
    finally:
        site.end()


@pytest.fixture(scope="module")
def first(tmp_path_factory):
    yield from run_site(servers.make(tmp_path_factory.mktemp("first"), CONFIG))


@pytest.fixture(scope="module")
def second(tmp_path_factory):
    yield from run_site(servers.Server(tmp_path_factory.mktemp("second")))


@pytest.fixture(scope="module")
def s3(first):
    return Caller(first).s3


@pytest.fixture(scope="module")
def remote(second):
    return Caller(second).s3


@pytest.fixture
def make_target(first, second):
    """Defines a target from a bucket of the first site to one of the second."""

    def make(bucket, backup):
        words = ["--user", servers.ROOT_ACCESS_KEY] + ["--bucket", f"s3://{bucket}"] * bool(bucket)
        return Target(first, f"{second.endpoint}/{backup}", *words, secret=servers.ROOT_SECRET_KEY)

    return make


def rule(target, **fields):
    return {
        "ID": "r",
        "Priority": 1,
        "Status": "Enabled",
        "Filter": {},
        "DeleteMarkerReplication": {"Status": "Enabled"},
        "Destination": {"Bucket": target.arn},
        **fields,
    }


def set_rules(s3, bucket, *rules):
    configuration = {"Role": "arn:aws:iam::123456789012:role/r", "Rules": list(rules)}
    s3.put_bucket_replication(Bucket=bucket, ReplicationConfiguration=configuration)


def status_of(s3, bucket, key, **more):
    return s3.head_object(Bucket=bucket, Key=key, **more).get("ReplicationStatus")


def test_one_command_replicates_what_exists_and_what_comes(first, second, s3, remote, bucket):
    put(s3, bucket, "old", b"from before versioning")
    target = replicate(first, bucket, second, bucket)
    headers = dict(ContentType="text/x-a", CacheControl="no-cache", Metadata={"a": "b"})
    put(s3, bucket, "a b/ü", b"1", Tagging="t=1", ServerSideEncryption="AES256", **headers)
    for body in (b"1", b"2", b""):
        put(s3, bucket, "history", body)
    put(s3, bucket, "large", pattern(20 << 20))
    put(s3, bucket, "gone", b"x")
    s3.delete_object(Bucket=bucket, Key="gone")

    target.wait_until_idle()
    assert contents(remote, bucket) == contents(s3, bucket)
    assert len(listing(remote, bucket)[0]) == len(listing(s3, bucket)[0]) == 7
    copy = remote.head_object(Bucket=bucket, Key="a b/ü")
    assert (copy["ContentType"], copy["CacheControl"]) == ("text/x-a", "no-cache")
    assert (copy["Metadata"]["a"], copy["ServerSideEncryption"]) == ("b", "AES256")
    assert copy["LastModified"] == s3.head_object(Bucket=bucket, Key="a b/ü")["LastModified"]
    assert (status_of(s3, bucket, "old"), status_of(remote, bucket, "old")) == (
        "COMPLETED",
        "REPLICA",
    )

    def copied_tags():
        return remote.get_object_tagging(Bucket=bucket, Key="a b/ü")["TagSet"]

    assert copied_tags() == [{"Key": "t", "Value": "1"}]
    s3.delete_object_tagging(Bucket=bucket, Key="a b/ü")
    target.wait_until_idle()
    assert copied_tags() == []


def test_no_version_is_removed_at_the_target(first, second, s3, remote, versioned):
    bucket = versioned
    target = replicate(first, bucket, second, bucket)
    version = put(s3, bucket, "purged", b"1")["VersionId"]
    put(s3, bucket, "undeleted", b"2")
    marker = s3.delete_object(Bucket=bucket, Key="undeleted")["VersionId"]
    target.wait_until_idle()
    assert keys_of(remote, bucket) == ["purged"]

    s3.delete_object(Bucket=bucket, Key="purged", VersionId=version)
    s3.delete_object(Bucket=bucket, Key="undeleted", VersionId=marker)
    target.wait_until_idle()
    target.command("resync")
    target.wait_until_idle()
    assert [body_of(remote, bucket, key) for key in ("purged", "undeleted")] == [b"1", b"2"]


def test_what_the_target_has_removed_comes_again_only_by_resync(
    first, second, s3, remote, versioned
):
    bucket = versioned
    target = replicate(first, bucket, second, bucket)
    for body in (b"1", b"2"):
        put(s3, bucket, "k", body)
    target.wait_until_idle()
    remote.delete_object(
        Bucket=bucket, Key="k", VersionId=listing(remote, bucket)[0][1]["VersionId"]
    )

    put(s3, bucket, "k", b"3")
    target.wait_until_idle()
    assert len(listing(remote, bucket)[0]) == 2
    target.command("resync")
    target.wait_until_idle()
    assert contents(remote, bucket) == contents(s3, bucket)


def test_locks_are_copied_and_never_weakened(first, second, s3, remote, locked):
    target = replicate(first, locked, second, locked)
    where = dict(Bucket=locked, Key="k")
    until = datetime.datetime.now(datetime.UTC).replace(microsecond=0) + datetime.timedelta(days=1)
    put(s3, locked, "k", b"x", ObjectLockMode="GOVERNANCE", ObjectLockRetainUntilDate=until)
    target.wait_until_idle()
    assert remote.head_object(**where)["ObjectLockRetainUntilDate"] == until

    later = until + datetime.timedelta(days=1)
    s3.put_object_retention(**where, Retention={"Mode": "GOVERNANCE", "RetainUntilDate": later})
    s3.put_object_legal_hold(**where, LegalHold={"Status": "ON"})
    target.wait_until_idle()
    s3.put_object_retention(**where, Retention={}, BypassGovernanceRetention=True)
    target.wait_until_idle()
    copy = remote.head_object(**where)
    assert (copy["ObjectLockRetainUntilDate"], copy["ObjectLockLegalHoldStatus"]) == (later, "ON")


def test_the_right_to_replicate_sets_legal_holds_but_lifts_none(second):
    bucket = versioned_bucket(second, ObjectLockEnabledForBucket=True)
    words = ["--user", fresh_name(), "--allow", "replicate", "--bucket", bucket]
    key = dict(re.findall(r"(\w+)=['\"]?([^'\"\s]+)", admin(second, "key", "create", *words)))
    s3 = Caller(second, key["AWS_ACCESS_KEY_ID"], key["AWS_SECRET_ACCESS_KEY"]).s3
    put(s3, bucket, "k", b"x", ObjectLockLegalHoldStatus="ON")
    s3.create_multipart_upload(Bucket=bucket, Key="large", ObjectLockLegalHoldStatus="ON")
    for status, expected in ("ON", OK), ("OFF", DENIED):
        hold = dict(Bucket=bucket, Key="k", LegalHold={"Status": status})
        assert outcome(s3.put_object_legal_hold, **hold) == expected


def test_rules_filter_and_are_returned_and_removed(second, s3, remote, versioned, make_target):
    bucket, backup = versioned, versioned_bucket(second)
    target, missing = make_target(bucket, backup), (404, "ReplicationConfigurationNotFoundError")
    assert refusal(s3.get_bucket_replication, Bucket=bucket) == missing
    kept = {"DeleteMarkerReplication": {"Status": "Disabled"}}
    rules = [
        rule(target, Filter={"Prefix": "in/"}, **kept),
        rule(target, ID="tag", Priority=2, Filter={"Tag": {"Key": "a", "Value": "b"}}, **kept),
    ]
    set_rules(s3, bucket, *rules)
    assert s3.get_bucket_replication(Bucket=bucket)["ReplicationConfiguration"]["Rules"] == rules

    put(s3, bucket, "in/a", b"")
    put(s3, bucket, "tagged", b"", Tagging="a=b")
    put(s3, bucket, "other", b"", Tagging="a=c")
    s3.delete_object(Bucket=bucket, Key="in/a")
    target.wait_until_idle()
    assert keys_of(remote, backup) == ["in/a", "tagged"]
    assert status_of(s3, bucket, "other") is None
    assert refusal(set_versioning, s3, bucket, "Suspended") == (409, "InvalidBucketState")

    s3.delete_bucket_replication(Bucket=bucket)
    assert refusal(s3.get_bucket_replication, Bucket=bucket) == missing
    assert (target.subscriptions(), status_of(s3, bucket, "tagged")) == ([], None)


def test_disabled_rules_pause_replication(first, second, s3, remote, versioned, make_target):
    bucket, backup = versioned, versioned_bucket(second)
    target = make_target(bucket, backup)
    set_rules(s3, bucket, rule(target))
    set_rules(s3, bucket, rule(target, Status="Disabled"))
    version = put(s3, bucket, "k", b"x")["VersionId"]
    assert (body_of(s3, bucket, "k"), status_of(s3, bucket, "k")) == (b"x", None)
    assert (target.subscriptions(), keys_of(remote, backup)) == ([], [])

    set_rules(s3, bucket, rule(target))
    target.wait_until_idle()
    assert keys_of(remote, backup) == ["k"]

    set_rules(s3, bucket, rule(target, Status="Disabled"))
    s3.delete_object(Bucket=bucket, Key="k", VersionId=version)
    s3.delete_bucket(Bucket=bucket)


def test_a_rule_that_cannot_work_is_refused(second, s3, remote, bucket, make_target):
    target = make_target(bucket, versioned_bucket(second))
    assert refusal(set_rules, s3, bucket, rule(target)) == INVALID, "the source has no versioning"
    set_versioning(s3, bucket, "Enabled")
    plain = fresh_name()
    remote.create_bucket(Bucket=plain)

    timed = {
        "Bucket": target.arn,
        "ReplicationTime": {"Status": "Enabled", "Time": {"Minutes": 15}},
    }
    for wrong, expected in [
        (rule(make_target(bucket, plain)), INVALID),
        (rule(target, Destination={"Bucket": "arn:aws:s3:::unknown"}), INVALID),
        (rule(target, Destination={"Bucket": second.endpoint}), (400, "InvalidArgument")),
        (rule(target, Destination=timed), NOT_BUILT),
        (rule(target, ExistingObjectReplication={"Status": "Disabled"}), NOT_BUILT),
        (rule(target, Filter={"Tag": {"Key": "a", "Value": "b"}}), INVALID),
        (rule(target, Status="On"), (400, "MalformedXML")),
    ]:
        assert refusal(set_rules, s3, bucket, wrong) == expected, wrong
    assert refusal(s3.get_bucket_replication, Bucket=bucket)[0] == 404


def test_only_the_named_buckets_write_to_a_target(first, second, s3, versioned, make_target):
    backup = versioned_bucket(second)
    with pytest.raises(AssertionError, match="must list its source buckets"):
        make_target(None, backup)
    target = make_target(versioned, backup)
    assert refusal(set_rules, s3, versioned_bucket(first), rule(target)) == INVALID


def test_nobody_replicates_what_they_may_not_read(
    first, second, s3, remote, versioned, make_target
):
    root, bucket, backup = Caller(first), versioned, versioned_bucket(second)
    target = make_target(bucket, backup)
    user = root.new_user(allow("s3:PutReplicationConfiguration"))
    assert outcome(set_rules, user.s3, bucket, rule(target)) == DENIED

    root.set_policy(user, allow("s3:*"))
    assert outcome(set_rules, user.s3, bucket, rule(target)) == OK
    put(s3, bucket, "before", b"")
    target.wait_until_idle()
    root.set_policy(user, allow("s3:*"), deny("s3:GetObject*Tagging"))
    put(s3, bucket, "after", b"", Tagging="a=b")
    target.wait_for("the refusal", lambda state: state["last_error"] or state["failures"])
    assert keys_of(remote, backup) == ["before"]

    set_rules(s3, bucket, rule(target))
    target.wait_until_idle()
    assert keys_of(remote, backup) == ["after", "before"]


def test_an_object_with_a_customer_key_counts_as_failed(first, second, s3, remote, versioned):
    bucket = versioned
    target = replicate(first, bucket, second, bucket)
    put(s3, bucket, "secret", b"x", **CUSTOMER_KEY)
    put(s3, bucket, "plain", b"x")
    assert target.wait_until_idle()["failures"] == 1
    assert status_of(s3, bucket, "secret", **CUSTOMER_KEY) == "FAILED"
    assert "SSE-C" in target.failures()[0]["error"]
    assert keys_of(remote, bucket) == ["plain"]
    assert any(f"1 objects of {bucket}" in problem["what"] for problem in problems(first))


def test_a_header_that_is_not_utf_8_is_copied(first, second, s3, versioned):
    target = replicate(first, versioned, second, versioned)
    kinds = [LATIN_1, [("Cache-Control", "a \t b")]]
    keys = upload_odd_objects(Caller(first), versioned, 2, kinds)
    assert target.wait_until_idle(20)["failures"] == 0
    for key, [(name, _)] in zip(keys, kinds, strict=True):
        original, copy = (
            Raw(it.address).request("HEAD", f"/{versioned}/{key}") for it in (first, second)
        )
        assert copy.header(name.lower()) == original.header(name.lower()) is not None


@pytest.mark.parametrize("count", [130, pytest.param(600, marks=pytest.mark.slow)])
def test_a_write_only_key_cannot_stop_replication(first, second, s3, remote, versioned, count):
    bucket = versioned
    target = replicate(first, bucket, second, bucket)
    refuse = deny("s3:PutObject", s3_arn(f"{bucket}/refused/*"), Principal="*")
    remote.put_bucket_policy(Bucket=bucket, Policy=document(refuse))
    writer = Caller(first).new_user(allow("s3:PutObject", s3_arn(f"{bucket}/*")))
    upload_odd_objects(writer, bucket, 4)
    upload_odd_objects(writer, bucket, count, [[]], "refused/")

    # No good object is needed to tell that the target works.
    state = target.wait_for("the failures", lambda it: it["failures"] == count + 2, 60)
    assert state["last_error"] is None
    put(s3, bucket, "good", b"")
    wait_until("the good object", lambda: status_of(s3, bucket, "good") == "COMPLETED")
    assert len(keys_of(remote, bucket)) == 3
    s3.delete_bucket_replication(Bucket=bucket)


@pytest.mark.parametrize("count", [3, pytest.param(300, marks=pytest.mark.slow)])
def test_a_full_target_gets_everything_once_it_has_room(
    first, second, s3, remote, versioned, count
):
    bucket = versioned
    target = replicate(first, bucket, second, bucket)

    def set_quota(*words):
        words = ["bucket", "quota", f"s3://{bucket}", *words, *second.served_by()]
        subprocess.check_output([servers.binary(), *words], timeout=60)

    put(s3, bucket, "first", b"xx")
    target.wait_until_idle()
    set_quota("--bytes", "2")
    for number in range(count):
        put(s3, bucket, f"k{number}", b"x")
    s3.delete_object(Bucket=bucket, Key="k0")
    target.wait_for("the failures", lambda it: (it["failures"], it["pending"]) == (count, 0))

    set_quota("--clear")
    target.wait_for("the retries", lambda it: it["failures"] == 0, 120)
    assert contents(remote, bucket) == contents(s3, bucket)


@pytest.mark.parametrize("resyncs", [False, True])
def test_a_delete_marker_that_was_set_aside_arrives(first, second, s3, remote, versioned, resyncs):
    bucket = versioned
    target = replicate(first, bucket, second, bucket)
    version = s3.put_object(Bucket=bucket, Key="k", Body=b"x")["VersionId"]
    target.wait_until_idle()

    refuse = deny("s3:DeleteObject", s3_arn(f"{bucket}/*"), Principal="*")
    remote.put_bucket_policy(Bucket=bucket, Policy=document(refuse))
    s3.delete_object(Bucket=bucket, Key="k")
    target.wait_for("the failure", lambda it: it["failures"] == 1)
    s3.delete_object(Bucket=bucket, Key="k", VersionId=version)
    if resyncs:
        target.command("resync")
    assert target.wait_until_idle()["failures"] == 1

    remote.delete_bucket_policy(Bucket=bucket)
    target.wait_for("the retry", lambda it: it["failures"] == 0)
    assert keys_of(remote, bucket) == []


@pytest.mark.parametrize("cause", ["rule", "write", pytest.param("time", marks=pytest.mark.slow)])
def test_a_target_that_is_set_up_anew_gets_everything(first, second, s3, remote, versioned, cause):
    bucket = versioned
    target = replicate(first, bucket, second, bucket)
    for key in "abc":
        put(s3, bucket, key, b"x")
    target.wait_until_idle()

    for version in listing(remote, bucket)[0]:
        remote.delete_object(Bucket=bucket, Key=version["Key"], VersionId=version["VersionId"])
    if cause == "rule":
        replicate(first, bucket, second, bucket)
    else:
        remote.delete_bucket(Bucket=bucket)
        remote.create_bucket(Bucket=bucket)
        set_versioning(remote, bucket, "Enabled")
    if cause == "write":
        put(s3, bucket, "a", b"y")
    wait_until("all copies", lambda: keys_of(remote, bucket) == list("abc"))


@pytest.mark.slow
def test_after_an_outage_with_a_gap_both_are_equal_and_lifecycle_has_waited(
    first, second, s3, remote, versioned
):
    bucket = versioned
    target = replicate(first, bucket, second, bucket)
    target.wait_until_idle()
    set_versioning(remote, bucket, "Suspended")
    old = put(s3, bucket, "k", b"old")["VersionId"]
    put(s3, bucket, "k", b"new")
    assert "versioning" in target.wait_for("the error", lambda it: it["last_error"])["last_error"]
    assert status_of(s3, bucket, "k", VersionId=old) == "PENDING"

    # A bucket without replication shows when lifecycle has run.
    witness = versioned_bucket(first)
    expire = {
        "Status": "Enabled",
        "Filter": {},
        "NoncurrentVersionExpiration": {"NoncurrentDays": 1},
    }
    for name in (bucket, witness):
        s3.put_bucket_lifecycle_configuration(
            Bucket=name, LifecycleConfiguration={"Rules": [expire]}
        )
    for _ in range(CHANGES_MAX // 500 + 1):
        s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": f"m{n}"} for n in range(500)]})
    for _ in range(2):
        put(s3, witness, "k", b"")
        put(s3, witness, "k", b"")
        wait_until("lifecycle", lambda: len(listing(s3, witness)[0]) == 1)
    versions, current = contents(s3, bucket)
    assert len(versions) == 2

    set_versioning(remote, bucket, "Enabled")
    assert target.wait_until_idle(120)["failures"] == 0
    assert contents(remote, bucket) == (versions, current)
    wait_until("lifecycle", lambda: len(listing(s3, bucket)[0]) == 1)


def test_two_buckets_that_replicate_to_each_other_come_to_rest(
    first, second, s3, remote, versioned
):
    bucket = versioned
    targets = [replicate(first, bucket, second, bucket), replicate(second, bucket, first, bucket)]

    def wait_for_rest():
        def is_at_rest():
            before = [listing(client, bucket) for client in (s3, remote)]
            for target in targets * 2:
                target.wait_until_idle()
            return before == [listing(client, bucket) for client in (s3, remote)]

        wait_until("rest", is_at_rest, 60)

    for number in range(10):
        put(s3, bucket, f"k{number % 3}", f"first {number}")
        put(remote, bucket, f"k{number % 3}", f"second {number}")
    wait_for_rest()
    versions, current = contents(s3, bucket)
    assert contents(remote, bucket) == (versions, current) and len(versions) == 20
    put(remote, bucket, "k0", b"last")
    wait_for_rest()
    assert body_of(s3, bucket, "k0") == b"last"

    s3.delete_object(Bucket=bucket, Key="k0")
    remote.delete_object(Bucket=bucket, Key="k1")
    wait_for_rest()
    assert keys_of(s3, bucket) == keys_of(remote, bucket) == ["k2"]


def test_a_forged_origin_does_not_change_the_order(first, second, s3, remote, versioned):
    bucket, forged = versioned, {"ferrozone-replica-of": f"{2**63 - 1} z"}
    target = replicate(first, bucket, second, bucket)

    def claim(request, **_):
        request.headers["x-amz-ferrozone-replica"] = "true"

    forger = client_of(first)
    forger.meta.events.register("before-sign.s3.PutObject", claim)
    put(forger, bucket, "k", b"forged", Metadata=forged)
    forger.meta.events.unregister("before-sign.s3.PutObject", claim)
    assert status_of(s3, bucket, "k") == "REPLICA"
    for body in (b"%d" % number for number in range(8)):
        put(s3, bucket, "k", body)
        target.wait_until_idle()
        assert body_of(remote, bucket, "k") == body


def test_replication_is_provisioned(first, second, s3, remote, tmp_path):
    name = versioned_bucket(second)
    (tmp_path / "secret").write_text(servers.ROOT_SECRET_KEY)
    (tmp_path / "store.toml").write_text(f"""
        [targets.{name}]
        url = "{second.endpoint}/{name}"
        user = "{servers.ROOT_ACCESS_KEY}"
        secret_file = "secret"
        buckets = ["{name}"]

        [buckets.{name}]
        versioning = true
        replication.Rule = {{ Status = "Enabled", Destination.Bucket = "arn:aws:s3:::{name}" }}
    """)
    words = [servers.binary(), "provision", "apply", "store.toml", *first.served_by()]
    first_time, again = (subprocess.check_output(words, cwd=tmp_path, timeout=60) for _ in "12")
    assert name.encode() in first_time and again == b"Nothing to do.\n"
    put(s3, name, "k", b"")
    wait_until("the copy", lambda: keys_of(remote, name) == ["k"])


def test_the_bandwidth_is_limited(first, second, s3, remote, versioned):
    for number in range(3):
        put(s3, versioned, f"k{number}", pattern(1 << 20, number))
    began = time.monotonic()
    replicate(first, versioned, second, versioned, "--bandwidth", "1MiB").wait_until_idle()
    # A slow machine can only make it longer.
    assert time.monotonic() - began > 2
    assert contents(remote, versioned) == contents(s3, versioned)
