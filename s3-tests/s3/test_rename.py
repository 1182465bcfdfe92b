"""RenameObject is a copy and a deletion in one step, and keeps the object as it is stored."""

import concurrent.futures
import datetime
import email.utils
import time
import urllib.parse

import pytest

from harness.clients import body_of, keys_of, pattern, put, refusal, set_versioning
from harness.iam import DENIED, OK, Caller, allow, deny, document, outcome, s3_arn
from harness.raw import Raw
from harness.replicas import contents, listing, replicate
from harness.running import run
from harness.snapshots import bodies_of, set_quota
from harness.targets import Stream, key_of
from harness.waiting import wait_until

pytestmark = pytest.mark.cluster

FAILED = (412, "PreconditionFailed")
MISSING = (404, "NoSuchKey")
PAST = datetime.datetime(2001, 1, 1, tzinfo=datetime.timezone.utc)
CUSTOMER_KEY = {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": "k" * 32}


def rename(s3, bucket, old="a", new="b", **more):
    """Returns `OK`, or the (status, code) of the error."""
    source = urllib.parse.quote(f"/{bucket}/{old}")
    return outcome(s3.rename_object, Bucket=bucket, Key=new, RenameSource=source, **more)


def described(s3, bucket, key, **more):
    """Returns all that HeadObject tells."""
    head = s3.head_object(Bucket=bucket, Key=key, ChecksumMode="ENABLED", **more)
    return head | {"ResponseMetadata": None}


@pytest.mark.parametrize("size", [0, 10, 1_200_000])
def test_an_object_keeps_all_but_its_name(s3, bucket, size):
    old, new, body = "a b/ü+%?&", "c d/é+%#", pattern(size)
    headers = dict(ContentType="text/x-a", Metadata={"a": "b"}, StorageClass="STANDARD_IA")
    put(s3, bucket, old, body, Tagging="t=1", ChecksumAlgorithm="SHA256", **headers)
    put(s3, bucket, new, b"replaced", Tagging="other=2", CacheControl="no-cache")
    before = described(s3, bucket, old)

    assert rename(s3, bucket, old, new) == OK
    assert bodies_of(s3, bucket) == {new: body}
    assert described(s3, bucket, new) == before
    assert s3.get_object_tagging(Bucket=bucket, Key=new)["TagSet"] == [{"Key": "t", "Value": "1"}]
    assert rename(s3, bucket, old, new) == MISSING


def put_old(server, bucket, key, body):
    """Writes an object whose modification time is `PAST`."""
    header = ("x-amz-ferrozone-last-modified", PAST.isoformat())
    assert Raw(server.address).request("PUT", f"/{bucket}/{key}", [header], body).status == 200


@pytest.mark.parametrize("versioning", [None, "Enabled", "Suspended"])
def test_the_time_stays_but_lifecycle_rules_count_from_the_rename(server, s3, bucket, versioning):
    if versioning:
        set_versioning(s3, bucket, versioning)
    put_old(server, bucket, "a", b"old")
    put(s3, bucket, "trash/b", b"replaced")
    rule = {"Status": "Enabled", "Prefix": "trash/", "Expiration": {"Days": 30}}
    s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration={"Rules": [rule]})
    earliest = datetime.datetime.now(datetime.UTC) + datetime.timedelta(days=29)

    assert rename(s3, bucket, "a", "trash/b") == OK
    head = s3.head_object(Bucket=bucket, Key="trash/b")
    assert head["LastModified"] == PAST
    assert email.utils.parsedate_to_datetime(head["Expiration"].split('"')[1]) > earliest

    # It keeps its place among the versions when a newer one comes and goes.
    if versioning == "Enabled":
        newer = put(s3, bucket, "trash/b", b"newer")["VersionId"]
        s3.delete_object(Bucket=bucket, Key="trash/b", VersionId=newer)
    assert bodies_of(s3, bucket) == {"trash/b": b"old"}


def test_restore_goes_back_to_before_a_rename(run, server, s3, versioned):
    put_old(server, versioned, "a", b"a")
    put_old(server, versioned, "c", b"c")
    put(s3, versioned, "b", b"b")
    # Versions have their time in whole seconds.
    then = datetime.datetime.now(datetime.UTC)
    wait_until("a second", lambda: time.time() > then.timestamp() + 1)
    assert rename(s3, versioned) == rename(s3, versioned, "c", "d") == OK

    run("restore", f"s3://{versioned}/", "--at", then.isoformat())
    assert bodies_of(s3, versioned) == {"a": b"a", "b": b"b", "c": b"c"}


def test_the_aws_cli(client_environment, s3, bucket):
    put(s3, bucket, "dir/a", b"1")
    words = f"--bucket {bucket} --key b --rename-source dir/a --destination-if-none-match *"
    run(client_environment, "aws", "s3api", "rename-object", *words.split())
    assert bodies_of(s3, bucket) == {"b": b"1"}


@pytest.mark.parametrize("source", ["/{}/d/a+b", "{}/d/a+b", "/d/a+b", "d/a+b", "d%2Fa%2Bb"])
def test_the_forms_of_the_source(s3, bucket, source):
    put(s3, bucket, "d/a+b", b"plus")
    put(s3, bucket, "d/a b", b"space")
    s3.rename_object(Bucket=bucket, Key="new", RenameSource=source.format(bucket))
    assert bodies_of(s3, bucket) == {"d/a b": b"space", "new": b"plus"}


def test_a_source_with_two_meanings_is_refused(s3, bucket):
    inner = f"{bucket}/a"
    put(s3, bucket, "a", b"outer")
    put(s3, bucket, inner, b"inner")
    assert refusal(s3.rename_object, Bucket=bucket, Key="b", RenameSource=inner)[0] == 400
    assert rename(s3, bucket, "a", "b") == rename(s3, bucket, inner, "c") == OK
    assert bodies_of(s3, bucket) == {"b": b"outer", "c": b"inner"}


def test_nothing_is_taken_from_another_bucket(root, s3):
    bucket, other = root.new_bucket(), root.new_bucket()
    assert refusal(s3.rename_object, Bucket=bucket, Key="b", RenameSource=f"/{other}/k") == MISSING
    assert keys_of(s3, bucket) == keys_of(s3, other) == ["k"]


def test_bad_requests_change_nothing(raw, s3, locked):
    put(s3, locked, "a", b"1")
    put(s3, locked, "b", b"2")
    sources = [[("x-amz-rename-source", it)] for it in ("", "/", "%ff", "x" * 1025)]
    changes = {
        "x-amz-server-side-encryption": "AES256",
        "x-amz-storage-class": "STANDARD_IA",
        "x-amz-tagging": "t=1",
        "x-amz-object-lock-legal-hold": "ON",
    }
    for headers in [[], *sources, *([("x-amz-rename-source", "a"), it] for it in changes.items())]:
        answer = raw.request("PUT", f"/{locked}/b?renameObject=", headers)
        assert answer.status == 400, (headers, answer)
    assert bodies_of(s3, locked) == {"a": b"1", "b": b"2"}


@pytest.mark.parametrize(("side", "key"), [("Source", "a"), ("Destination", "b")])
@pytest.mark.parametrize("name", ["IfMatch", "IfNoneMatch", "IfModifiedSince", "IfUnmodifiedSince"])
def test_conditions(s3, bucket, side, key, name):
    etags = {it: put(s3, bucket, it, it.encode())["ETag"] for it in "ab"}
    own, (other,) = etags.pop(key), etags.values()
    modified = s3.head_object(Bucket=bucket, Key=key)["LastModified"]
    fails, holds = {
        "IfMatch": (other, own),
        "IfNoneMatch": (own, other),
        "IfModifiedSince": (modified, PAST),
        "IfUnmodifiedSince": (PAST, modified),
    }[name]

    assert rename(s3, bucket, **{side + name: fails}) == FAILED
    assert bodies_of(s3, bucket) == {"a": b"a", "b": b"b"}
    assert rename(s3, bucket, **{side + name: holds}) == OK
    assert bodies_of(s3, bucket) == {"b": b"a"}


@pytest.mark.parametrize("any_etag", ["*", '"*"'])
def test_a_time_does_not_weaken_the_condition_that_a_policy_saw(s3, bucket, any_etag):
    for key in "ab":
        put(s3, bucket, key, key.encode())
    both = {"DestinationIfNoneMatch": any_etag, "DestinationIfModifiedSince": PAST}
    assert rename(s3, bucket, **both) == FAILED
    assert bodies_of(s3, bucket) == {"a": b"a", "b": b"b"}


def test_only_one_of_many_renames_wins(s3, bucket):
    keys = list("01234567")
    for key in keys:
        put(s3, bucket, key, key.encode())

    with concurrent.futures.ThreadPoolExecutor(len(keys)) as pool:
        to_one = pool.map(lambda key: rename(s3, bucket, key, DestinationIfNoneMatch="*"), keys)
        assert sorted(to_one) == [OK] + [FAILED] * 7
        from_one = pool.map(lambda key: rename(s3, bucket, "b", f"new{key}"), keys)
        assert sorted(from_one) == [OK] + [MISSING] * 7
    assert sorted(bodies_of(s3, bucket).values()) == [key.encode() for key in keys]


def test_a_listing_shows_exactly_one_of_the_names(s3, bucket):
    put(s3, bucket, "a", b"1")
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        renames = [pool.submit(rename, s3, bucket, *keys) for keys in ["ab", "ba"] * 20]
        while not renames[-1].done():
            assert keys_of(s3, bucket) in (["a"], ["b"])
    assert {it.result() for it in renames} == {OK}


def test_a_retry_does_not_take_a_new_source(s3, bucket):
    put(s3, bucket, "a", b"first")
    for _ in range(2):
        assert rename(s3, bucket, ClientToken="t", DestinationIfNoneMatch="*") == OK
    put(s3, bucket, "a", b"second")
    assert rename(s3, bucket, ClientToken="t", DestinationIfNoneMatch="*") == OK

    put(s3, bucket, "c", b"third")
    mismatch = (400, "IdempotencyParameterMismatch")
    assert rename(s3, bucket, "c", ClientToken="t", DestinationIfNoneMatch="*") == mismatch
    assert rename(s3, bucket, ClientToken="t") == mismatch
    assert bodies_of(s3, bucket) == {"a": b"second", "b": b"first", "c": b"third"}


def test_a_retry_succeeds_while_the_bucket_changes(s3, bucket):
    put(s3, bucket, "a", b"1")
    assert rename(s3, bucket, ClientToken="t") == OK
    with concurrent.futures.ThreadPoolExecutor(6) as pool:
        for status in ["Enabled", "Suspended"] * 50:
            change = pool.submit(set_versioning, s3, bucket, status)
            retries = [pool.submit(rename, s3, bucket, ClientToken="t") for _ in range(6)]
            assert {it.result() for it in retries} == {OK}
            change.result()


@pytest.mark.parametrize("versioning", [None, "Enabled", "Suspended"])
def test_a_rename_onto_itself_changes_nothing(s3, bucket, versioning):
    if versioning:
        set_versioning(s3, bucket, versioning)
    assert rename(s3, bucket, "a", "a") == MISSING
    put(s3, bucket, "a", b"1")
    before = listing(s3, bucket)
    assert rename(s3, bucket, "a", "a") == OK
    assert (listing(s3, bucket), body_of(s3, bucket, "a")) == (before, b"1")


@pytest.mark.parametrize(
    ("action", "key"),
    [("GetObject", "a"), ("DeleteObject", "a"), ("PutObject", "b"), ("PutObjectTagging", "b")],
)
def test_it_needs_the_rights_of_a_copy_and_a_deletion(root, s3, bucket, action, key):
    put(s3, bucket, "a", b"1", Tagging="t=1")
    enough = [
        allow(["s3:GetObject", "s3:GetObjectTagging", "s3:DeleteObject"], s3_arn(f"{bucket}/a")),
        allow(["s3:PutObject", "s3:PutObjectTagging"], s3_arn(f"{bucket}/b")),
    ]
    user = root.new_user(*enough, deny(f"s3:{action}", s3_arn(f"{bucket}/{key}")))
    assert (rename(user.s3, bucket), keys_of(s3, bucket)) == (DENIED, ["a"])
    root.set_policy(user, *enough)
    assert rename(user.s3, bucket) == OK


def test_a_policy_sees_the_redirect_that_moves_along(root, s3, bucket):
    put(s3, bucket, "a", b"1", WebsiteRedirectLocation="/elsewhere")
    put(s3, bucket, "plain", b"2")
    has_redirect = {"Null": {"s3:x-amz-website-redirect-location": "false"}}
    user = root.new_user(allow("*"), deny("s3:PutObject", Condition=has_redirect))
    assert (rename(user.s3, bucket), rename(user.s3, bucket, "plain")) == (DENIED, OK)


def test_a_policy_can_demand_a_redirect(root, s3, bucket):
    put(s3, bucket, "a", b"1", WebsiteRedirectLocation="/elsewhere")
    put(s3, bucket, "plain", b"2")
    has_none = {"Null": {"s3:x-amz-website-redirect-location": "true"}}
    user = root.new_user(allow("*"), deny("s3:PutObject", Condition=has_none))
    for _ in range(2):
        assert rename(user.s3, bucket, ClientToken="t") == OK
    assert rename(user.s3, bucket, "plain") == DENIED


def test_a_policy_can_demand_full_control_for_the_bucket_owner(root, s3, alt_root):
    bucket = root.new_bucket(ObjectOwnership="ObjectWriter")
    objects = f"arn:aws:s3:::{bucket}/*"
    is_other = {"StringNotEquals": {"s3:x-amz-acl": "bucket-owner-full-control"}}
    policy = document(
        allow("s3:*", objects, Principal={"AWS": alt_root.arn}),
        deny("s3:PutObject", objects, Principal="*", Condition=is_other),
    )
    s3.put_bucket_policy(Bucket=bucket, Policy=policy)
    assert rename(alt_root.s3, bucket, "k") == DENIED, "the object would be the other account's"
    assert rename(s3, bucket, "k") == OK


def test_a_stranger_learns_nothing_about_the_source(s3, alt, bucket):
    put(s3, bucket, "a", b"1")
    assert rename(alt, bucket, "missing") == rename(alt, bucket, SourceIfMatch='"0"') == DENIED
    assert rename(s3, bucket, ClientToken="t") == OK
    assert rename(alt, bucket, ClientToken="t") == DENIED


def test_the_acl_is_that_of_a_copy(root, s3, alt_root):
    bucket = root.new_bucket(ObjectOwnership="ObjectWriter")
    s3.delete_public_access_block(Bucket=bucket)
    put(s3, bucket, "a", b"1", ACL="public-read")
    assert alt_root.reads(bucket, "a") == rename(s3, bucket) == OK
    assert alt_root.reads(bucket, "b") == DENIED


def test_with_versioning_it_removes_nothing_so_locks_hold(s3, locked):
    held = {
        key: put(s3, locked, key, key.encode(), ObjectLockLegalHoldStatus="ON")["VersionId"]
        for key in "ab"
    }
    assert rename(s3, locked) == OK
    assert bodies_of(s3, locked) == {"b": b"a"}
    assert [[it["Key"] for it in kind] for kind in listing(s3, locked)] == [["a", "b", "b"], ["a"]]
    for key, version in held.items():
        assert refusal(s3.delete_object, Bucket=locked, Key=key, VersionId=version) == DENIED
        assert body_of(s3, locked, key, VersionId=version) == key.encode()
    assert rename(s3, locked) == MISSING


def test_with_suspended_versioning_it_replaces_only_null_versions(s3, versioned):
    kept = put(s3, versioned, "a", b"old")["VersionId"]
    set_versioning(s3, versioned, "Suspended")
    for key in "ab":
        put(s3, versioned, key, key.encode())
    assert rename(s3, versioned) == OK
    ids = [[(it["Key"], it["VersionId"]) for it in kind] for kind in listing(s3, versioned)]
    assert ids == [[("a", kept), ("b", "null")], [("a", "null")]]
    assert bodies_of(s3, versioned) == {"b": b"a"}


@pytest.mark.coded
@pytest.mark.parametrize(
    ("write", "read"), [({}, {}), ({"ServerSideEncryption": "AES256"}, {}), (CUSTOMER_KEY,) * 2]
)
def test_parts_and_encryption_stay_whatever_the_buckets_default_is(s3, bucket, write, read):
    where, bodies = dict(Bucket=bucket, Key="a"), {1: pattern(5 << 20), 2: b"last"}
    where["UploadId"] = s3.create_multipart_upload(**where, **write)["UploadId"]
    parts = [
        {"PartNumber": at, "ETag": s3.upload_part(**where, PartNumber=at, Body=it, **read)["ETag"]}
        for at, it in bodies.items()
    ]
    s3.complete_multipart_upload(**where, MultipartUpload={"Parts": parts}, **read)
    rules = [{"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "aws:kms"}}]
    s3.put_bucket_encryption(Bucket=bucket, ServerSideEncryptionConfiguration={"Rules": rules})
    before = described(s3, bucket, "a", **read)

    assert rename(s3, bucket) == OK
    assert described(s3, bucket, "b", **read) == before
    assert {at: body_of(s3, bucket, "b", PartNumber=at, **read) for at in bodies} == bodies
    if read:
        assert refusal(body_of, s3, bucket, "b")[0] == 400


def test_it_works_at_a_full_quota(server, root, s3, bucket):
    set_quota(server, bucket, "--bytes", "1KiB", "--objects", "1")
    put(s3, bucket, "a", bytes(1024))
    assert rename(s3, bucket) == OK
    assert root.writes(bucket, "a") == (403, "QuotaExceeded")
    s3.delete_object(Bucket=bucket, Key="b")
    put(s3, bucket, "c", bytes(1024))


def test_its_events_are_a_copy_and_a_deletion(root, s3, bucket):
    put(s3, bucket, "a", b"1")
    with Stream(root, bucket) as stream:
        assert rename(s3, bucket) == OK
        events = [(it["eventName"], key_of(it)) for it in stream.take(2)]
    assert events == [("s3:ObjectCreated:Copy", "b"), ("s3:ObjectRemoved:Delete", "a")]


@pytest.mark.one_directory
def test_it_is_replicated(make_server, server, s3):
    first = Caller(make_server().start())
    bucket = first.new_bucket()
    target = replicate(first.server, bucket, server, bucket)
    target.wait_until_idle()
    assert rename(first.s3, bucket, "k") == OK
    target.wait_until_idle()
    assert bodies_of(s3, bucket) == {"b": b"kept"}
    assert contents(s3, bucket) == contents(first.s3, bucket)


@pytest.mark.one_directory
def test_an_old_object_replaces_a_newer_one_at_the_other_site_too(make_server, server, s3):
    first = Caller(make_server().start())
    bucket = first.new_bucket()
    target = replicate(first.server, bucket, server, bucket)
    put_old(first.server, bucket, "a", b"old")
    put(first.s3, bucket, "b", b"newer")
    target.wait_until_idle()

    assert rename(first.s3, bucket) == OK
    target.wait_until_idle()
    assert body_of(s3, bucket, "b") == b"old"
    assert s3.head_object(Bucket=bucket, Key="b")["LastModified"] == PAST
