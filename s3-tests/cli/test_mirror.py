"""`ferrozone mirror` brings buckets over from another server, whatever interrupts it."""

import datetime
import json
import os
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import server as servers
from harness.clients import body_of, client_of, fresh_name, keys_of, pattern, set_versioning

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
    assert (report["different"], report["copied"], report["only_in_target"]) == (1, 0, 1)
    assert "not from the source" in report["differences"][0]["reason"]
    assert body_of(s3, bucket, "k") == b"new"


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
    assert "no profile" in run("mirror", "--source-profile", "none", "s3://", code=1)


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


def test_locks_that_were_left_are_named(mirror, source, s3):
    bucket = fresh_name()
    source.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=True)
    until = datetime.datetime.now(datetime.timezone.utc) + datetime.timedelta(days=2)
    source.put_object(
        Bucket=bucket,
        Key="kept",
        Body=b"x",
        ObjectLockMode="GOVERNANCE",
        ObjectLockRetainUntilDate=until,
    )
    source.put_object(Bucket=bucket, Key="held", Body=b"x", ObjectLockLegalHoldStatus="ON")
    source.put_object(Bucket=bucket, Key="free", Body=b"x")

    for words in (["--dry-run"], [], []):
        left = reasons(mirror(*words, f"s3://{bucket}", code=1))
        assert sorted(left) == ["", "held", "kept"]
        assert (
            "object lock" in left[""]
            and "legal hold" in left["held"]
            and "GOVERNANCE retention" in left["kept"]
        )
    mirror("--ignore", "locks", f"s3://{bucket}")

    s3.put_object_lock_configuration(
        Bucket=bucket, ObjectLockConfiguration={"ObjectLockEnabled": "Enabled"}
    )
    s3.put_object_legal_hold(Bucket=bucket, Key="held", LegalHold={"Status": "ON"})
    for end, code in [(until - datetime.timedelta(days=1), 1), (until, 0)]:
        s3.put_object_retention(
            Bucket=bucket, Key="kept", Retention={"Mode": "GOVERNANCE", "RetainUntilDate": end}
        )
        mirror(f"s3://{bucket}", code=code)


def test_changed_tags_are_named(mirror, command, source):
    bucket = fresh_name()
    source.create_bucket(Bucket=bucket)
    set_versioning(source, bucket, "Enabled")
    ids = [
        source.put_object(Bucket=bucket, Key=key, Body=b"x", Tagging="a=1")["VersionId"]
        for key in ("k", "k", "bare")
    ]
    mirror(f"s3://{bucket}")

    source.put_object_tagging(
        Bucket=bucket, Key="k", VersionId=ids[0], Tagging={"TagSet": [{"Key": "a", "Value": "2"}]}
    )
    source.delete_object_tagging(Bucket=bucket, Key="bare")
    assert reasons(mirror(f"s3://{bucket}", code=1)) == {
        "k": f"version {ids[0]}: the tags differ",
        "bare": "the tags differ",
    }
    text = subprocess.run(**command(f"s3://{bucket}"), capture_output=True, text=True).stdout
    assert text.count("DIFFERENT") == 2 and text.endswith("2 different\n")


def test_all_else_that_was_left_is_named(mirror, source, s3):
    bucket = fresh_name()
    source.create_bucket(Bucket=bucket, ObjectOwnership="ObjectWriter")
    source.delete_public_access_block(Bucket=bucket)
    source.put_object(Bucket=bucket, Key="described", Body=b"x", Metadata={"a": "1"})
    source.put_object(Bucket=bucket, Key="public", Body=b"x", ACL="public-read")
    source.put_object(Bucket=bucket, Key="cold", Body=b"x", StorageClass="STANDARD_IA")

    deny = {
        "Effect": "Deny",
        "Principal": "*",
        "Action": "s3:DeleteObject",
        "Resource": f"arn:aws:s3:::{bucket}/*",
    }
    policy = {"Version": "2012-10-17", "Statement": [deny]}
    source.put_bucket_policy(Bucket=bucket, Policy=json.dumps(policy))
    source.put_bucket_cors(
        Bucket=bucket,
        CORSConfiguration={"CORSRules": [{"AllowedMethods": ["GET"], "AllowedOrigins": ["*"]}]},
    )

    left = reasons(mirror(f"s3://{bucket}", code=1))
    assert sorted(left) == ["", "cold", "public"]
    assert (
        "policy" in left[""]
        and "CORS" in left[""]
        and "ACL" in left["public"]
        and "STANDARD_IA" in left["cold"]
    )

    s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps(policy, indent=2))
    source.put_object(Bucket=bucket, Key="described", Body=b"x", Metadata={"a": "2"})
    left = reasons(mirror(f"s3://{bucket}", code=1))
    assert "policy" not in left[""] and left["described"] == "the metadata differs"
    mirror("--ignore", "settings,acls,metadata,storage-class", f"s3://{bucket}")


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


def test_the_help_says_whose_buckets_are_meant(run):
    assert b"only the caller's own buckets" in run("mirror", "--help")
