"""`ferrozone mirror` brings buckets over from another server, whatever interrupts it."""

import contextlib
import datetime
import json
import os
import re
import signal
import subprocess
import threading
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import pytest
from botocore.exceptions import ClientError

from harness import server as servers
from harness.clients import body_of, client_of, fresh_name, keys_of, pattern, set_versioning
from harness.iam import DENIED, OK, Caller, allow, document, s3_arn
from harness.proxy import proxy
from harness.raw import Raw
from harness.waiting import wait_until

# Objects in the interrupted run. The full measure is 20,000.
OBJECTS = int(os.environ.get("FERROZONE_MIRROR_OBJECTS", "300"))
PART = 5 << 20


@pytest.fixture
def old(make_server):
    """Another server, from which the session's server is filled."""
    return make_server().start()


@pytest.fixture
def source(old):
    return client_of(old)


@pytest.fixture
def command(old, client_environment):
    keys = {
        "SOURCE_ACCESS_KEY_ID": servers.ROOT_ACCESS_KEY,
        "SOURCE_SECRET_ACCESS_KEY": servers.ROOT_SECRET_KEY,
    }
    environment = client_environment | keys | {"SOURCE_ENDPOINT_URL": old.endpoint}

    def command(*words):
        return {"args": [servers.binary(), "mirror", *words], "env": environment}

    return command


@pytest.fixture
def mirror(command):
    def mirror(*words, code=0):
        done = subprocess.run(**command("--json", *words), capture_output=True, timeout=600)
        assert done.returncode == code, (done.stdout[-2000:], done.stderr[-2000:])
        return json.loads(done.stdout)

    return mirror


def history(s3, bucket):
    """Returns all that a bucket has: for each key its versions, the newest first, and what they
    are.
    """
    pages = s3.get_paginator("list_object_versions").paginate(Bucket=bucket)
    entries = [
        (entry["Key"], entry)
        for page in pages
        for entry in page.get("Versions", []) + page.get("DeleteMarkers", [])
    ]
    found = {}
    for key, entry in entries:
        found.setdefault(key, []).append(entry)
    return found


def described(s3, bucket):
    """Returns the content of each version of each key, with metadata and tags, but without what a
    copy cannot have.
    """

    def describe(key, entry):
        if "Size" not in entry:
            return "deleted"
        version = dict(Bucket=bucket, Key=key, VersionId=entry["VersionId"])
        found = s3.get_object(**version)
        metadata = {
            name: value
            for name, value in found["Metadata"].items()
            if not name.startswith("source-")
        }
        tags = s3.get_object_tagging(**version)["TagSet"]
        kept = [
            found.get(name)
            for name in ("ContentType", "CacheControl", "ContentDisposition", "ETag")
        ]
        return found["Body"].read(), metadata, tags, kept

    def in_order(entries):
        # boto3 lists delete markers apart from versions. The newest is marked, and the tests have
        # one marker for a key.
        return sorted(entries, key=lambda entry: (not entry["IsLatest"], "Size" not in entry))

    return {
        key: [describe(key, entry) for entry in in_order(entries)]
        for key, entries in history(s3, bucket).items()
    }


def test_everything_comes_over(mirror, source, s3):
    bucket = fresh_name()
    source.create_bucket(Bucket=bucket)
    source.put_object(Bucket=bucket, Key="before", Body=b"written before there were versions")
    set_versioning(source, bucket, "Enabled")

    more = dict(
        Metadata={"a": "b c"},
        Tagging="x%20y=1%2B2&z=",
        ContentType="text/x",
        CacheControl="no-store",
        ContentDisposition="inline",
    )

    source.put_object(Bucket=bucket, Key="ü +%/&", Body=b"1", **more)
    source.put_object(Bucket=bucket, Key="ü +%/&", Body=b"1", Metadata={"a": "c"})
    source.delete_object(Bucket=bucket, Key="ü +%/&")
    source.put_object(Bucket=bucket, Key="back", Body=pattern(3 << 20))
    source.delete_object(Bucket=bucket, Key="back")
    source.put_object(Bucket=bucket, Key="back", Body=b"")

    upload = source.create_multipart_upload(Bucket=bucket, Key="long", **more)["UploadId"]
    bodies = [pattern(PART, 1), pattern(PART + 7, 2), b"end"]
    tags = [
        source.upload_part(
            Bucket=bucket, Key="long", UploadId=upload, PartNumber=number, Body=body
        )["ETag"]
        for number, body in enumerate(bodies, 1)
    ]
    parts = [{"PartNumber": number, "ETag": tag} for number, tag in enumerate(tags, 1)]
    source.complete_multipart_upload(
        Bucket=bucket, Key="long", UploadId=upload, MultipartUpload={"Parts": parts}
    )

    planned = mirror("--dry-run", f"s3://{bucket}")
    assert (planned["copied"], planned["different"]) == (8, 0)
    assert bucket not in [found["Name"] for found in s3.list_buckets()["Buckets"]]
    assert mirror(f"s3://{bucket}")["copied"] == 8
    assert described(s3, bucket) == described(source, bucket)
    assert s3.get_bucket_versioning(Bucket=bucket)["Status"] == "Enabled"
    metadata = s3.head_object(Bucket=bucket, Key="before")["Metadata"]
    assert metadata["source-version-id"] == "null" and metadata["source-last-modified"].endswith(
        "Z"
    )
    again = mirror(f"s3://{bucket}")
    assert (again["copied"], again["unchanged"]) == (0, 4)


@pytest.mark.slow
def test_a_killed_run_is_continued_without_doubles(mirror, command, source, s3):
    bucket = fresh_name()
    source.create_bucket(Bucket=bucket)
    set_versioning(source, bucket, "Enabled")

    def write(number):
        key = f"{number % 7}/{number:05}"
        for version in range(1 + number % 3):
            source.put_object(Bucket=bucket, Key=key, Body=pattern(number % 5000, version))
        if number % 5 == 0:
            source.delete_object(Bucket=bucket, Key=key)

    with ThreadPoolExecutor(16) as pool:
        list(pool.map(write, range(OBJECTS)))
    for share in (4, 3):
        with subprocess.Popen(**command(f"s3://{bucket}"), stdout=subprocess.PIPE) as process:
            for _ in range(OBJECTS // share):
                assert process.stdout.readline()
            process.kill()
    report = mirror(f"s3://{bucket}")
    assert report["different"] == 0 and 0 < report["unchanged"] < OBJECTS

    def sizes(s3):
        return {
            key: [(entry.get("ETag"), entry["IsLatest"]) for entry in entries]
            for key, entries in history(s3, bucket).items()
        }

    assert sizes(s3) == sizes(source) and len(sizes(s3)) == OBJECTS


def test_buckets_without_versions(mirror, source, s3):
    bucket, other = fresh_name(), fresh_name()
    source.create_bucket(Bucket=bucket)
    for key in ("a/1", "a/2", "b"):
        source.put_object(Bucket=bucket, Key=key, Body=key.encode())
    assert mirror(f"s3://{bucket}/a", f"s3://{other}/c")["copied"] == 2
    assert keys_of(s3, other) == ["c/1", "c/2"] and body_of(s3, other, "c/1") == b"a/1"
    source.put_object(Bucket=bucket, Key="a/1", Body=b"new")
    assert mirror(f"s3://{bucket}/a", f"s3://{other}/c")["copied"] == 1
    assert body_of(s3, other, "c/1") == b"new"
    assert "Status" not in s3.get_bucket_versioning(Bucket=other)
    # The whole store.
    assert mirror("s3://")["buckets"] == 1 and keys_of(s3, bucket) == ["a/1", "a/2", "b"]


def test_what_others_wrote_is_not_covered(mirror, source, s3):
    bucket = fresh_name()
    for client in (source, s3):
        client.create_bucket(Bucket=bucket)
    source.put_object(Bucket=bucket, Key="k", Body=b"old")
    s3.put_object(Bucket=bucket, Key="k", Body=b"new")
    s3.put_object(Bucket=bucket, Key="own", Body=b"")
    report = mirror(f"s3://{bucket}", code=1)
    assert (report["different"], report["copied"], report["only_in_target"]) == (1, 0, 2)
    assert "not from the source" in report["differences"][0]["reason"]
    assert body_of(s3, bucket, "k") == b"new"


def test_copies_from_another_source_are_not_taken_for_its_own(mirror, source, s3, bucket):
    other = fresh_name()
    source.create_bucket(Bucket=other)
    for key in ("one/", "one/both", "one/first", "two/", "two/both"):
        source.put_object(Bucket=other, Key=key, Body=key.partition("/")[2] and key)
    assert mirror(f"s3://{other}/one", f"s3://{bucket}")["copied"] == 2

    report = mirror(f"s3://{other}/two", f"s3://{bucket}", "--delete", code=1)
    assert (report["copied"], report["deleted"]) == (0, 0)
    assert [body_of(s3, bucket, key) for key in keys_of(s3, bucket)] == [b"one/both", b"one/first"]


def test_another_clients_upload_is_left_alone(mirror, source, s3, bucket):
    name = fresh_name()
    source.create_bucket(Bucket=name)
    upload = source.create_multipart_upload(Bucket=name, Key="long", ContentType="image/png")[
        "UploadId"
    ]
    where = dict(Bucket=name, Key="long", UploadId=upload)
    bodies = [pattern(PART, 1), pattern(PART, 2), b"end"]
    tags = [
        source.upload_part(**where, PartNumber=number, Body=body)["ETag"]
        for number, body in enumerate(bodies, 1)
    ]
    parts = [{"PartNumber": number, "ETag": tag} for number, tag in enumerate(tags, 1)]
    source.complete_multipart_upload(**where, MultipartUpload={"Parts": parts})

    other = s3.create_multipart_upload(Bucket=bucket, Key="long", ContentType="text/html")[
        "UploadId"
    ]
    assert mirror(f"s3://{name}", f"s3://{bucket}")["copied"] == 1
    assert body_of(s3, bucket, "long") == b"".join(bodies)
    there, here = (
        source.head_object(Bucket=name, Key="long"),
        s3.head_object(Bucket=bucket, Key="long"),
    )
    assert (there["ETag"], there["ContentType"]) == (here["ETag"], here["ContentType"])
    assert [
        upload["UploadId"] for upload in s3.list_multipart_uploads(Bucket=bucket)["Uploads"]
    ] == [other]


def test_a_source_that_cannot_be_used(run, old):
    assert "keys for the source are missing" in run(
        "mirror", "--source-endpoint", old.endpoint, "s3://", code=1
    )
    assert "no profile" in run("mirror", "--source-profile", "none", "s3://", code=2)


def reasons(report):
    """Returns why each key differs. The bucket itself has the empty key."""
    assert report["different"] == len(report["differences"])
    return {
        found["source"].removeprefix("s3://").partition("/")[2]: found["reason"]
        for found in report["differences"]
    }


def test_encryption_is_kept(mirror, source, s3):
    bucket = fresh_name()
    source.create_bucket(Bucket=bucket)
    source.put_object(Bucket=bucket, Key="plain", Body=b"x")
    source.put_object(Bucket=bucket, Key="whole", Body=b"secret", ServerSideEncryption="AES256")
    where = dict(Bucket=bucket, Key="parts")
    where["UploadId"] = source.create_multipart_upload(**where, ServerSideEncryption="AES256")[
        "UploadId"
    ]
    part = {
        "PartNumber": 1,
        "ETag": source.upload_part(**where, PartNumber=1, Body=b"secret")["ETag"],
    }
    source.complete_multipart_upload(**where, MultipartUpload={"Parts": [part]})

    mirror(f"s3://{bucket}")
    found = {
        key: s3.head_object(Bucket=bucket, Key=key).get("ServerSideEncryption")
        for key in keys_of(s3, bucket)
    }
    assert found == {"plain": None, "whole": "AES256", "parts": "AES256"}
    assert body_of(s3, bucket, "whole") == body_of(s3, bucket, "parts") == b"secret"

    # A copy in plain text has the same entity tag.
    s3.put_object(Bucket=bucket, Key="whole", Body=b"secret")
    assert reasons(mirror(f"s3://{bucket}", code=1)) == {
        "whole": "the target lacks the encryption (AES256)"
    }

    rules = {"Rules": [{"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}]}
    source.put_bucket_encryption(Bucket=bucket, ServerSideEncryptionConfiguration=rules)
    other = fresh_name()
    mirror(f"s3://{bucket}", f"s3://{other}")
    assert s3.put_object(Bucket=other, Key="later", Body=b"x")["ServerSideEncryption"] == "AES256"


def test_nothing_is_copied_without_its_key(mirror, run, old, server, source, s3):
    bucket, key = fresh_name(), fresh_name()
    source.create_bucket(Bucket=bucket)
    run("admin", *old.operated_by(), "encryption-key", "create", key)
    source.put_object(
        Bucket=bucket, Key="kms", Body=b"x", ServerSideEncryption="aws:kms", SSEKMSKeyId=key
    )
    source.put_object(
        Bucket=bucket, Key="own", Body=b"x", SSECustomerAlgorithm="AES256", SSECustomerKey="k" * 32
    )
    left = reasons(mirror(f"s3://{bucket}", code=1))
    assert keys_of(s3, bucket) == [] and "missing" in left["kms"] and "SSE-C" in left["own"]

    run("admin", *server.operated_by(), "encryption-key", "create", key)
    assert list(reasons(mirror(f"s3://{bucket}", code=1))) == ["own"]
    assert s3.head_object(Bucket=bucket, Key="kms")["SSEKMSKeyId"] == key


def lock_of(s3, bucket, key):
    found = s3.head_object(Bucket=bucket, Key=key)
    hold = found.get("ObjectLockLegalHoldStatus") == "ON"
    return found.get("ObjectLockMode"), found.get("ObjectLockRetainUntilDate"), hold


def test_locks_come_over_and_get_weaker_only_with_delete(mirror, source, s3):
    bucket = fresh_name()
    source.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=True)
    day = datetime.timedelta(days=1)
    until = datetime.datetime.now(datetime.timezone.utc).replace(microsecond=0) + 2 * day
    keys = ["free", "held", "kept", "gone", "strict"]
    ids = {key: source.put_object(Bucket=bucket, Key=key)["VersionId"] for key in keys}

    def retain(key, mode, until):
        retention = {"Mode": mode, "RetainUntilDate": until}
        source.put_object_retention(
            Bucket=bucket, Key=key, Retention=retention, BypassGovernanceRetention=True
        )

    def locks(client):
        return [lock_of(client, bucket, key) for key in keys]

    for key in ("kept", "gone", "strict"):
        retain(key, "GOVERNANCE", until)
    source.put_object_legal_hold(Bucket=bucket, Key="held", LegalHold={"Status": "ON"})
    rule = {"DefaultRetention": {"Mode": "COMPLIANCE", "Days": 1}}
    configuration = {"ObjectLockEnabled": "Enabled", "Rule": rule}
    source.put_object_lock_configuration(Bucket=bucket, ObjectLockConfiguration=configuration)
    mirror(f"s3://{bucket}")
    assert locks(s3) == locks(source) and lock_of(s3, bucket, "free") == (None, None, False)
    found = s3.get_object_lock_configuration(Bucket=bucket)["ObjectLockConfiguration"]
    assert found == configuration

    retain("strict", "COMPLIANCE", until + day)
    retain("kept", "GOVERNANCE", until - day)
    source.put_object_legal_hold(Bucket=bucket, Key="held", LegalHold={"Status": "OFF"})
    source.delete_object(
        Bucket=bucket, Key="gone", VersionId=ids["gone"], BypassGovernanceRetention=True
    )
    before = locks(s3)
    assert mirror("--dry-run", "--delete", f"s3://{bucket}", code=1)["updated"] == 3
    assert locks(s3) == before
    assert sorted(reasons(mirror(f"s3://{bucket}", code=1))) == ["held", "kept"]
    assert locks(s3) == before[:-1] + [("COMPLIANCE", until + day, False)]

    left = reasons(mirror("--delete", f"s3://{bucket}", code=1))
    assert list(left) == ["gone"] and "object lock" in left["gone"]
    assert lock_of(s3, bucket, "gone") == ("GOVERNANCE", until, False)
    keys.remove("gone")
    assert locks(s3) == locks(source)


def test_later_changes_arrive(mirror, source, s3):
    bucket, plain = fresh_name(), fresh_name()
    for name in (bucket, plain):
        source.create_bucket(Bucket=name)
    set_versioning(source, bucket, "Enabled")
    ids = [
        source.put_object(Bucket=bucket, Key=key, Body=b"x", Tagging="a=1")["VersionId"]
        for key in ("k", "k", "bare")
    ]
    put_at(source, "2020-01-01", Bucket=plain, Key="k", Body=b"x", Metadata={"a": "1"})
    mirror("s3://")

    source.put_object_tagging(
        Bucket=bucket, Key="k", VersionId=ids[0], Tagging={"TagSet": [{"Key": "a", "Value": "2"}]}
    )
    source.delete_object_tagging(Bucket=bucket, Key="bare")
    source.put_object(Bucket=plain, Key="k", Body=b"x", Metadata={"a": "2"})
    report = mirror("s3://")
    assert (report["updated"], report["copied"]) == (2, 1)
    for name in (bucket, plain):
        assert described(s3, name) == described(source, name)


def put_at(client, day, **arguments):
    """Writes an object that is dated at an earlier day."""

    def add_time(request, **_):
        request.headers["x-amz-ferrozone-last-modified"] = f"{day}T00:00:00Z"

    client.meta.events.register("before-sign.s3", add_time)
    client.put_object(**arguments)
    client.meta.events.unregister("before-sign.s3", add_time)


def test_times_are_kept_for_an_admin_and_else_named(mirror, command, source, s3, alt):
    bucket, other = fresh_name(), fresh_name()
    source.create_bucket(Bucket=bucket)
    put_at(source, "2020-01-01", Bucket=bucket, Key="k", Body=b"x")
    mirror(f"s3://{bucket}")
    assert s3.head_object(Bucket=bucket, Key="k")["LastModified"].year == 2020

    def as_tenant(*words):
        given = command(*words, f"s3://{bucket}", f"s3://{other}")
        given["env"] = given["env"] | {
            "AWS_ACCESS_KEY_ID": servers.ALT_ACCESS_KEY,
            "AWS_SECRET_ACCESS_KEY": servers.ALT_SECRET_KEY,
        }
        return subprocess.run(**given, capture_output=True, text=True)

    done = as_tenant()
    assert done.returncode == 1 and "modification times: 1 version" in done.stdout
    assert f"s3://{bucket}: 1 different\n" in done.stdout
    assert alt.head_object(Bucket=other, Key="k")["LastModified"].year > 2020
    assert as_tenant("--ignore", "times").returncode == 0


def policy_of(bucket, effect, action, path="/*"):
    statement = {"Effect": effect, "Principal": "*", "Action": action}
    statement["Resource"] = f"arn:aws:s3:::{bucket}{path}"
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]})


def settings_of(s3, bucket):
    found = {}
    for name in ("policy", "cors", "tagging", "lifecycle_configuration"):
        with contextlib.suppress(ClientError):
            found[name] = getattr(s3, f"get_bucket_{name}")(Bucket=bucket)
            del found[name]["ResponseMetadata"]
    return found


def test_settings_come_after_the_objects(mirror, source, s3, bucket):
    name = fresh_name()
    source.create_bucket(Bucket=name)
    source.put_object(Bucket=name, Key="k", Body=b"x")
    source.delete_public_access_block(Bucket=name)
    cors = {"CORSRules": [{"AllowedMethods": ["GET"], "AllowedOrigins": ["*"]}]}
    source.put_bucket_cors(Bucket=name, CORSConfiguration=cors)
    source.put_bucket_tagging(Bucket=name, Tagging={"TagSet": [{"Key": "a", "Value": "b c"}]})
    rule = {"ID": "old", "Status": "Enabled", "Filter": {}, "Expiration": {"Days": 900}}
    source.put_bucket_lifecycle_configuration(Bucket=name, LifecycleConfiguration={"Rules": [rule]})
    source.put_bucket_policy(Bucket=name, Policy=policy_of(name, "Deny", "s3:PutObject"))
    assert mirror(f"s3://{name}")["updated"] == 4
    assert settings_of(s3, name) == settings_of(source, name) and keys_of(s3, name) == ["k"]

    source.put_bucket_policy(Bucket=name, Policy=policy_of(name, "Allow", "s3:GetObject"))
    assert "only --delete replaces" in reasons(mirror(f"s3://{name}", code=1))[""]
    assert "Deny" in s3.get_bucket_policy(Bucket=name)["Policy"]
    assert "public policy" in mirror("--delete", f"s3://{name}")["notes"][0]
    with urllib.request.urlopen(f"{s3.meta.endpoint_url}/{name}/k") as response:
        assert response.read() == b"x"

    source.delete_bucket_policy(Bucket=name)
    assert "only --delete" in reasons(mirror(f"s3://{name}", code=1))[""]
    mirror("--delete", f"s3://{name}")
    assert settings_of(s3, name) == settings_of(source, name)

    # The rule would delete what somebody else has stored.
    s3.put_object(Bucket=bucket, Key="theirs")
    assert "objects from others" in reasons(mirror(f"s3://{name}", f"s3://{bucket}", code=1))[""]
    assert settings_of(s3, bucket) == {}


def test_a_policy_is_copied_without_its_grants_to_deleted_users(mirror, old, root):
    there = Caller(old)
    bucket, kept, gone = there.new_bucket(), there.new_user(), there.new_user(allow("s3:*"))
    there.s3.put_object(Bucket=bucket, Key="k", Body=b"x")
    grants = [
        allow("s3:GetObject", s3_arn(f"{bucket}/*"), Principal={"AWS": arns})
        for arns in ([kept.arn, gone.arn], gone.arn)
    ]
    there.s3.put_bucket_policy(Bucket=bucket, Policy=document(*grants))
    there.remove_user(gone)

    assert "Invalid principal" in reasons(mirror(f"s3://{bucket}", code=1))[""]
    here = [root.new_user(name=user.name) for user in (kept, gone)]
    assert mirror(f"s3://{bucket}")["updated"] == 1
    assert [user.reads(bucket) for user in here] == [OK, DENIED]
    assert mirror(f"s3://{bucket}")["updated"] == 0


def test_all_else_that_was_left_is_named(mirror, source, s3):
    bucket = fresh_name()
    source.create_bucket(Bucket=bucket, ObjectOwnership="ObjectWriter")
    source.delete_public_access_block(Bucket=bucket)
    source.put_bucket_acl(Bucket=bucket, ACL="public-read")
    source.put_object(Bucket=bucket, Key="public", Body=b"x", ACL="public-read")
    source.put_object(Bucket=bucket, Key="cold", Body=b"x", StorageClass="STANDARD_IA")

    for words in (["--dry-run"], []):
        report = mirror(*words, f"s3://{bucket}", code=1)
        left = reasons(report)
        assert sorted(left) == ["", "public"] and "ACL" in left[""] and "ACL" in left["public"]
        assert report["different_by_bucket"] == {bucket: 2}
    assert s3.head_object(Bucket=bucket, Key="cold")["StorageClass"] == "STANDARD_IA"
    mirror("--ignore", "acls", f"s3://{bucket}")

    # A class is given only when the copy is made.
    both = f"s3://{bucket}", f"s3://{fresh_name()}"
    mirror("--ignore", "acls,storage-class", *both)
    assert "STANDARD_IA" in reasons(mirror("--ignore", "acls", *both, code=1))["cold"]


def test_delete_removes_only_its_own_copies(mirror, source, s3):
    bucket = fresh_name()
    source.create_bucket(Bucket=bucket)
    set_versioning(source, bucket, "Enabled")
    keys = ["in/gone", "in/middle", "in/middle", "in/middle", "in/back", "in/used", "out"]
    ids = [
        source.put_object(Bucket=bucket, Key=key, Body=pattern(9, seed))["VersionId"]
        for seed, key in enumerate(keys)
    ]
    marker = source.delete_object(Bucket=bucket, Key="in/back")["VersionId"]
    mirror(f"s3://{bucket}")

    for key, version in [(keys[at], ids[at]) for at in (0, 2, 5, 6)] + [("in/back", marker)]:
        source.delete_object(Bucket=bucket, Key=key, VersionId=version)
    source.put_object(Bucket=bucket, Key="in/back", Body=b"again")
    s3.put_object(Bucket=bucket, Key="in/used", Body=b"theirs")
    before = described(s3, bucket)
    assert mirror(f"s3://{bucket}/in", code=1)["only_in_target"] == 4
    planned = mirror("--delete", "--dry-run", f"s3://{bucket}/in", code=1)
    assert described(s3, bucket) == before

    report = mirror("--delete", f"s3://{bucket}/in", code=1)
    assert report["deleted"] == planned["deleted"] == 3
    assert list(reasons(report)) == list(reasons(planned)) == ["in/used"]
    untouched = {key: before[key] for key in ("in/used", "out")}
    assert described(s3, bucket) == described(source, bucket) | untouched


def test_delete_spares_what_the_targets_clients_have_done(mirror, source, s3):
    bucket = fresh_name()
    source.create_bucket(Bucket=bucket)
    set_versioning(source, bucket, "Enabled")
    keys = ["deleted", "restored", "uploaded"]
    ids = {key: source.put_object(Bucket=bucket, Key=key, Body=b"x")["VersionId"] for key in keys}
    mirror(f"s3://{bucket}")

    # Both kinds of copies take the metadata of the mirrored object along.
    s3.delete_object(Bucket=bucket, Key="deleted")
    where = dict(Bucket=bucket, Key="restored")
    s3.copy_object(**where, CopySource=where | {"VersionId": s3.head_object(**where)["VersionId"]})
    where = dict(Bucket=bucket, Key="uploaded")
    s3.put_object(**where, Body=b"theirs", Metadata=s3.head_object(**where)["Metadata"])
    for key in keys[1:]:
        source.delete_object(Bucket=bucket, Key=key, VersionId=ids[key])

    before = history(s3, bucket)
    report = mirror("--delete", f"s3://{bucket}", code=1)
    assert history(s3, bucket) == before and sorted(reasons(report)) == keys


def test_a_bucket_with_the_same_name_on_another_server_is_another(mirror, make_server, source, s3):
    bucket, other = fresh_name(), make_server().start()
    for client, key in ((source, "first"), (client_of(other), "second")):
        client.create_bucket(Bucket=bucket)
        client.put_object(Bucket=bucket, Key=key)
    mirror(f"s3://{bucket}")

    report = mirror("--delete", "--source-endpoint", other.endpoint, f"s3://{bucket}", code=1)
    assert list(reasons(report)) == ["first"] and keys_of(s3, bucket) == ["first", "second"]


@pytest.mark.parametrize("how", [signal.SIGINT, signal.SIGKILL])
def test_an_interrupted_run_leaves_nothing_behind(mirror, command, old, source, s3, how):
    bucket, may_go_on = fresh_name(), threading.Event()
    source.create_bucket(Bucket=bucket)
    set_versioning(source, bucket, "Suspended")
    where = dict(Bucket=bucket, Key="long")
    where["UploadId"] = source.create_multipart_upload(**where)["UploadId"]
    parts = [
        {"PartNumber": n, "ETag": source.upload_part(**where, PartNumber=n, Body=body)["ETag"]}
        for n, body in enumerate([pattern(PART), b"end"], 1)
    ]
    source.complete_multipart_upload(**where, MultipartUpload={"Parts": parts})

    waiting = []

    def hold_last_part(path, body):
        if "partNumber=2" in path:
            waiting.append(path)
            may_go_on.wait(60)
        return body

    with proxy(old, hold_last_part) as endpoint:
        with subprocess.Popen(
            **command("--source-endpoint", endpoint, f"s3://{bucket}")
        ) as process:
            wait_until("the copy", lambda: waiting)
            process.send_signal(how)
        may_go_on.set()

        if how == signal.SIGKILL:
            assert len(s3.list_multipart_uploads(Bucket=bucket)["Uploads"]) == 1
            mirror("--source-endpoint", endpoint, f"s3://{bucket}")
    assert "Uploads" not in s3.list_multipart_uploads(Bucket=bucket)
    assert s3.get_bucket_versioning(Bucket=bucket)["Status"] == "Suspended"


def test_delete_removes_nothing_when_in_doubt(mirror, old, source, s3):
    bucket = fresh_name()
    source.create_bucket(Bucket=bucket)
    for key in "abc":
        source.put_object(Bucket=bucket, Key=key, Body=b"x")
    mirror(f"s3://{bucket}")
    source.delete_object(Bucket=bucket, Key="a")

    def refused(*words, keys="abc"):
        left = reasons(mirror("--delete", *words, f"s3://{bucket}", code=1))
        assert keys_of(s3, bucket) == list(keys)
        return left

    def break_off(path, body):
        more = b"<IsTruncated>true</IsTruncated><NextContinuationToken>x</NextContinuationToken>"
        if "continuation-token" not in path:
            return body.replace(b"<IsTruncated>false</IsTruncated>", more)

    with proxy(old, break_off) as endpoint:
        assert "listing is incomplete" in refused("--source-endpoint", endpoint)[""]

    secret = dict(SSECustomerAlgorithm="AES256", SSECustomerKey="k" * 32)
    source.put_object(Bucket=bucket, Key="d", **secret)
    assert "could not be copied" in refused()[""]
    source.delete_object(Bucket=bucket, Key="d")

    def omit_b(_, body):
        return re.sub(rb"<Contents><Key>b</Key>.*?</Contents>", b"", body)

    with proxy(old, omit_b) as endpoint:
        assert "did not list" in refused("--source-endpoint", endpoint, keys="bc")["b"]

    source.delete_object(Bucket=bucket, Key="b")
    set_versioning(s3, bucket, "Enabled")
    assert "lose its history" in refused(keys="bc")[""]
    source.delete_object(Bucket=bucket, Key="c")
    assert "source is empty" in refused(keys="bc")[""]


def test_what_cannot_be_read_is_not_called_equal(mirror, source):
    bucket = fresh_name()
    assert "NoSuchBucket" in reasons(mirror(f"s3://{bucket}", code=1))[""]

    source.create_bucket(Bucket=bucket)
    source.put_object(Bucket=bucket, Key="p/k", Body=b"x")
    deny = {
        "Effect": "Deny",
        "Principal": "*",
        "Action": "s3:GetObjectTagging",
        "Resource": f"arn:aws:s3:::{bucket}/*",
    }
    source.put_bucket_policy(
        Bucket=bucket, Policy=json.dumps({"Version": "2012-10-17", "Statement": [deny]})
    )
    assert "could not be compared" in reasons(mirror(f"s3://{bucket}/p", code=1))["p/k"]


def test_a_server_is_not_mirrored_onto_itself(command, server, s3, bucket):
    s3.put_object(Bucket=bucket, Key="a/k")
    alias = server.endpoint.replace("127.0.0.1", "localhost")

    def onto_itself(*words):
        return subprocess.run(
            **command("--source-endpoint", alias, *words), capture_output=True, text=True
        )

    for scope in ("s3://", f"s3://{bucket}"):
        done = onto_itself(scope)
        assert done.returncode == 2 and alias in done.stderr and server.endpoint in done.stderr
    assert onto_itself(f"s3://{bucket}", f"s3://{bucket}/copy").returncode == 2
    assert onto_itself(f"s3://{bucket}/a", f"s3://{bucket}/b").returncode == 0
    assert keys_of(s3, bucket) == ["a/k", "b/k"]


def test_a_server_is_recognized_behind_another_address(command, server, s3, bucket):
    s3.put_object(Bucket=bucket, Key="a/k")

    with proxy(server, lambda _, body: body) as alias:

        def onto_itself(*words):
            return subprocess.run(
                **command("--source-endpoint", alias, *words), capture_output=True, text=True
            )

        for target in (f"s3://{bucket}", f"s3://{bucket}/copy"):
            done = onto_itself(f"s3://{bucket}", target)
            assert done.returncode == 2 and "the same store" in done.stderr, done
        assert onto_itself(f"s3://{bucket}/a", f"s3://{bucket}/b").returncode == 0
    assert keys_of(s3, bucket) == ["a/k", "b/k"]


def test_versioning_is_not_suspended_for_others(mirror, source, s3, bucket):
    name = fresh_name()
    source.create_bucket(Bucket=name)
    set_versioning(source, name, "Suspended")
    source.put_object(Bucket=name, Key="x/k")
    set_versioning(s3, bucket, "Enabled")
    theirs = s3.put_object(Bucket=bucket, Key="theirs")["VersionId"]
    whole = f"s3://{name}", f"s3://{bucket}"

    def status():
        return s3.get_bucket_versioning(Bucket=bucket)["Status"]

    assert mirror(f"s3://{name}/x", f"s3://{bucket}/x")["copied"] == 1 and status() == "Enabled"
    assert "stays enabled" in reasons(mirror(*whole, code=1))[""] and status() == "Enabled"

    s3.delete_object(Bucket=bucket, Key="theirs", VersionId=theirs)
    assert "suspended" in mirror("--dry-run", *whole)["notes"][0] and status() == "Enabled"
    assert "suspended" in mirror(*whole)["notes"][0] and status() == "Suspended"
    assert mirror(*whole)["notes"] == [] and status() == "Suspended"


def test_changes_of_a_whole_bucket_are_announced(mirror, source, s3, bucket):
    name = fresh_name()
    source.create_bucket(Bucket=name, ObjectLockEnabledForBucket=True)
    for words in (["--dry-run"], []):
        assert "Status" not in s3.get_bucket_versioning(Bucket=bucket)
        notes = str(mirror(*words, f"s3://{name}/x", f"s3://{bucket}/x")["notes"])
        assert "gets versioning" in notes and "Object Lock is permanently enabled" in notes


def expire(client, bucket, prefix=""):
    rule = {"Status": "Enabled", "Filter": {"Prefix": prefix}, "Expiration": {"Days": 36000}}
    client.put_bucket_lifecycle_configuration(
        Bucket=bucket, LifecycleConfiguration={"Rules": [rule]}
    )


def test_no_backdated_copy_meets_the_targets_own_rules(mirror, source, s3, bucket):
    name = fresh_name()
    source.create_bucket(Bucket=name)
    put_at(source, "2020-01-01", Bucket=name, Key="x/k")
    expire(s3, bucket, "tmp/")

    def to(folder, *words, code=0):
        return mirror(*words, f"s3://{name}/x", f"s3://{bucket}/{folder}", code=code)

    for words in (["--dry-run"], []):
        assert "lifecycle rules that the source lacks" in str(reasons(to("tmp", *words, code=1)))
    assert keys_of(s3, bucket) == [] and to("kept")["copied"] == 1
    to("tmp", "--ignore", "times")
    assert s3.head_object(Bucket=bucket, Key="tmp/k")["LastModified"].year > 2020

    # An equal rule in the source counts only if it means the same objects.
    expire(source, name, "tmp/")
    to("tmp/other", code=1)
    for client, where in ((source, name), (s3, bucket)):
        expire(client, where)
    assert to("tmp/other")["copied"] == 1


def retain_by_default(client, bucket, days, mode="COMPLIANCE"):
    rule = {"Rule": {"DefaultRetention": {"Mode": mode, "Days": days}}} if days else {}
    client.put_object_lock_configuration(
        Bucket=bucket, ObjectLockConfiguration={"ObjectLockEnabled": "Enabled"} | rule
    )


def default_days(client, bucket):
    found = client.get_object_lock_configuration(Bucket=bucket)["ObjectLockConfiguration"]
    return found["Rule"]["DefaultRetention"]["Days"] if "Rule" in found else None


def test_settings_wait_for_complete_copies(mirror, old, source, s3):
    bucket = fresh_name()
    source.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=True)
    source.put_object(Bucket=bucket, Key="free", Body=b"unlucky")
    source.put_object(
        Bucket=bucket, Key="own", SSECustomerAlgorithm="AES256", SSECustomerKey="k" * 32
    )
    retain_by_default(source, bucket, 1)
    expire(source, bucket)
    source.put_bucket_policy(Bucket=bucket, Policy=policy_of(bucket, "Deny", "s3:PutObjectAcl"))
    rules = {"Rules": [{"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "aws:kms"}}]}
    source.put_bucket_encryption(Bucket=bucket, ServerSideEncryptionConfiguration=rules)

    # First the copy fails, and then the comparison of its lock.
    for tamper in (
        lambda path, body: None if body == b"unlucky" else body,
        lambda path, body: None if "legal-hold" in path else body,
    ):
        with proxy(old, tamper) as endpoint:
            left = reasons(mirror("--source-endpoint", endpoint, f"s3://{bucket}", code=1))
        assert left[""].count("it waits") == 4
        assert settings_of(s3, bucket) == {} and default_days(s3, bucket) is None

    # No run can copy the object with SSE-C, so nothing waits for it.
    assert list(reasons(mirror(f"s3://{bucket}", code=1))) == ["own"]
    assert lock_of(s3, bucket, "free") == (None, None, False) and default_days(s3, bucket) == 1
    assert settings_of(s3, bucket).keys() == {"policy", "lifecycle_configuration"}
    assert "aws:kms" in str(s3.get_bucket_encryption(Bucket=bucket))
    assert "SSEKMSKeyId" not in s3.head_object(Bucket=bucket, Key="free")


def test_a_default_retention_locks_no_later_copy_and_is_not_replaced(mirror, source, s3):
    bucket = fresh_name()
    source.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=True)
    retain_by_default(source, bucket, 2)
    mirror(f"s3://{bucket}")

    retain_by_default(source, bucket, None)
    source.put_object(Bucket=bucket, Key="free")
    retain_by_default(source, bucket, 1)
    source.put_object(Bucket=bucket, Key="locked")
    for words in (["--dry-run"], []):
        left = reasons(mirror(*words, f"s3://{bucket}", code=1))
        assert sorted(left) == ["", "free"] and left["free"].count("would lock") == 1
        assert "only --delete replaces" in left[""]
    assert keys_of(s3, bucket) == ["locked"] and default_days(s3, bucket) == 2

    retain_by_default(s3, bucket, None)
    mirror(f"s3://{bucket}")
    assert lock_of(s3, bucket, "free") == (None, None, False) and default_days(s3, bucket) == 1
    retain_by_default(source, bucket, 3)
    mirror("--delete", f"s3://{bucket}")
    assert default_days(s3, bucket) == 3


def test_a_copied_default_in_governance_mode_locks_no_later_copy(mirror, source, s3):
    bucket = fresh_name()
    source.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=True)
    retain_by_default(source, bucket, 1, "GOVERNANCE")
    mirror(f"s3://{bucket}")

    for key in ("free", "locked"):
        source.put_object(Bucket=bucket, Key=key)
    source.put_object_retention(
        Bucket=bucket, Key="free", Retention={}, BypassGovernanceRetention=True
    )
    mirror(f"s3://{bucket}")
    assert [lock_of(s3, bucket, key)[0] for key in ("free", "locked")] == [None, "GOVERNANCE"]


def test_an_equal_object_of_others_is_not_changed(mirror, source, s3):
    bucket = fresh_name()
    for client, tags in ((source, "a=source"), (s3, "a=theirs")):
        client.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=True)
        client.put_object(Bucket=bucket, Key="k", Body=b"x", Tagging=tags)
    source.put_object_legal_hold(Bucket=bucket, Key="k", LegalHold={"Status": "ON"})

    left = reasons(mirror("--delete", f"s3://{bucket}", code=1))
    assert "tags differ" in left["k"] and "legal hold" in left["k"]
    assert s3.get_object_tagging(Bucket=bucket, Key="k")["TagSet"][0]["Value"] == "theirs"
    assert lock_of(s3, bucket, "k") == (None, None, False)


def test_unreadable_versioning_is_not_taken_for_none(mirror, old, source, s3):
    bucket = fresh_name()
    source.create_bucket(Bucket=bucket)
    source.put_object(Bucket=bucket, Key="k")

    def answering(document, code):
        with proxy(old, lambda path, body: document if "?versioning" in path else body) as endpoint:
            return mirror("--source-endpoint", endpoint, f"s3://{bucket}", code=code)

    for body in (b"", b"<html>Sign in</html>", b"<VersioningConfiguration><Status>En"):
        assert answering(body, 1)["copied"] == 0
    # Ferrozone behind a proxy is not taken for MinIO, which would add a note about CORS.
    report = answering(b"<ListBucketResult></ListBucketResult>", 0)
    assert (report["copied"], report["notes"]) == (1, [])


def test_the_help_says_whose_buckets_are_meant(run):
    assert b"only the caller's own buckets" in run("mirror", "--help")


def test_lifecycle_rules_of_a_copy_count_from_the_rename(old, source, mirror, s3):
    bucket, past = fresh_name(), "2001-01-01T00:00:00Z"
    source.create_bucket(Bucket=bucket)
    Raw(old.address).request("PUT", f"/{bucket}/a", [("x-amz-ferrozone-last-modified", past)], b"x")
    source.rename_object(Bucket=bucket, Key="trash/a", RenameSource="a")
    rules = {"Rules": [{"Status": "Enabled", "Prefix": "trash/", "Expiration": {"Days": 30}}]}
    source.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration=rules)

    mirror(f"s3://{bucket}")
    original, copy = (it.head_object(Bucket=bucket, Key="trash/a") for it in (source, s3))
    assert copy["LastModified"] == datetime.datetime.fromisoformat(past)
    assert copy["Expiration"].split('"')[1] == original["Expiration"].split('"')[1]


def test_a_block_of_customer_keys_is_copied_and_kept(source, mirror, run, s3):
    bucket, block = fresh_name(), {"EncryptionType": ["SSE-C"]}
    source.create_bucket(Bucket=bucket)
    rules = {"Rules": [{"BlockedEncryptionTypes": block}]}
    source.put_bucket_encryption(Bucket=bucket, ServerSideEncryptionConfiguration=rules)

    mirror(f"s3://{bucket}")
    run("bucket", "encryption", f"s3://{bucket}", "--sse-s3")
    [rule] = s3.get_bucket_encryption(Bucket=bucket)["ServerSideEncryptionConfiguration"]["Rules"]
    assert rule["BlockedEncryptionTypes"] == block
