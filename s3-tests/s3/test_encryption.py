"""Server-side encryption: by the client's key (SSE-C), by the cluster (SSE-S3) and by named keys
(SSE-KMS), in all ways to write and read.
"""

import base64
import hashlib
import itertools
import os
import urllib.parse

import pytest

from harness.admin import admin
from harness.bucket_logs import allow_log_delivery, enable_logging
from harness.checksums import md5
from harness.clients import (
    WAYS_TO_PUT,
    body_of,
    client_of,
    error_of,
    keys_of,
    pattern,
    put,
    put_by_copy,
    put_by_upload,
    refusal,
)
from harness.iam import OK, allow, deny, document, outcome, s3_arn
from harness.raw import Raw

pytestmark = [pytest.mark.cluster, pytest.mark.coded]

# A stored segment has so many bytes of the object.
SEGMENT = 65_508
MIB = 1 << 20


def customer(letter, prefix=""):
    """Returns the arguments with a client's own key. boto3 would add the MD5 itself, but not to all
    operations.
    """
    key = letter.encode() * 32
    return {
        f"{prefix}SSECustomerAlgorithm": "AES256",
        f"{prefix}SSECustomerKey": base64.b64encode(key).decode(),
        f"{prefix}SSECustomerKeyMD5": md5(key),
    }


# What a write names, and what a read needs.
MODES = {
    "plain": ({}, {}),
    "customer": (customer("a"), customer("a")),
    "cluster": ({"ServerSideEncryption": "AES256"}, {}),
    "named": ({"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": "first"}, {}),
    "other-named": ({"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": "second"}, {}),
}
ENCRYPTED = [mode for mode in MODES if mode != "plain"]


@pytest.fixture(scope="session", autouse=True)
def keys(server):
    """Creates the named keys."""
    for key in ("first", "second"):
        admin(server, "encryption-key", "create", key)


def shown(answer):
    """Returns what an answer tells of the encryption."""
    names = ("ServerSideEncryption", "SSEKMSKeyId", "SSECustomerAlgorithm", "SSECustomerKeyMD5")
    return {name: answer[name] for name in names if name in answer}


def expected(mode):
    write, _ = MODES[mode]
    return {name: value for name, value in write.items() if name != "SSECustomerKey"}


@pytest.mark.parametrize("length", [0, 1, SEGMENT, SEGMENT + 1, 300_000, 5 * MIB + 3])
@pytest.mark.parametrize("mode", ENCRYPTED)
def test_an_encrypted_object_reads_like_any_other(s3, bucket, mode, length):
    write, read = MODES[mode]
    body = pattern(length)
    stored = s3.put_object(Bucket=bucket, Key="k", Body=body, **write)
    assert stored["ETag"] == f'"{hashlib.md5(body).hexdigest()}"'
    assert shown(stored) == expected(mode)
    head = s3.head_object(Bucket=bucket, Key="k", **read)
    assert (head["ContentLength"], head["ETag"], shown(head)) == (
        length,
        stored["ETag"],
        expected(mode),
    )
    got = s3.get_object(Bucket=bucket, Key="k", **read)
    assert (got["Body"].read() == body, shown(got)) == (True, expected(mode))
    assert s3.list_objects_v2(Bucket=bucket)["Contents"][0]["Size"] == length


@pytest.mark.parametrize("mode", ENCRYPTED)
def test_ranges(s3, bucket, mode):
    write, read = MODES[mode]
    body = pattern(10 * SEGMENT + 77)
    s3.put_object(Bucket=bucket, Key="k", Body=body, **write)
    places = [0, 1, SEGMENT - 1, SEGMENT, 5 * SEGMENT + 9, len(body) - 1]
    for first, last in itertools.combinations_with_replacement(places, 2):
        got = s3.get_object(Bucket=bucket, Key="k", Range=f"bytes={first}-{last}", **read)
        assert got["Body"].read() == body[first : last + 1], (first, last)
        assert got["ContentRange"] == f"bytes {first}-{last}/{len(body)}"
    assert body_of(s3, bucket, "k", Range="bytes=-5", **read) == body[-5:]
    assert (
        refusal(s3.get_object, Bucket=bucket, Key="k", Range=f"bytes={len(body)}-", **read)[0]
        == 416
    )


def upload(s3, bucket, key, bodies, mode):
    """Uploads an object in parts of different sizes. Returns the answers."""
    write, read = MODES[mode]
    created = s3.create_multipart_upload(Bucket=bucket, Key=key, **write)
    where = dict(Bucket=bucket, Key=key, UploadId=created["UploadId"])
    parts, answers = [], [created]
    for number, body in enumerate(bodies, 1):
        part = s3.upload_part(**where, PartNumber=3 * number, Body=body, **read)
        parts.append({"PartNumber": 3 * number, "ETag": part["ETag"]})
        answers.append(part)
    answers.append(s3.complete_multipart_upload(**where, MultipartUpload={"Parts": parts}, **read))
    return answers


@pytest.mark.parametrize("mode", ENCRYPTED)
def test_parts_of_different_sizes(s3, bucket, mode):
    _, read = MODES[mode]
    sizes = [5 * MIB + 1, 5 * MIB, 6 * MIB + 13, 7]
    bodies = [pattern(size, seed) for seed, size in enumerate(sizes)]
    *answers, completed = upload(s3, bucket, "k", bodies, mode)
    for answer in answers:
        assert shown(answer) == expected(mode)
    # boto3 does not show a client's key in the answer to the last request.
    assert shown(completed) == ({} if mode == "customer" else expected(mode))

    whole = b"".join(bodies)
    assert body_of(s3, bucket, "k", **read) == whole
    for number, body in enumerate(bodies, 1):
        assert body_of(s3, bucket, "k", PartNumber=number, **read) == body

    borders = list(itertools.accumulate(sizes))
    for border in borders[:-1]:
        for first, last in (
            (border - 1, border),
            (border, border + SEGMENT),
            (border - SEGMENT, border + 9),
        ):
            last = min(last, len(whole) - 1)
            got = body_of(s3, bucket, "k", Range=f"bytes={first}-{last}", **read)
            assert got == whole[first : last + 1], (first, last)


@pytest.mark.parametrize(("source", "target"), itertools.product(MODES, MODES))
def test_copies_between_all_modes(s3, bucket, source, target):
    bodies = [pattern(5 * MIB + 1, 1), pattern(SEGMENT + 5, 2)]
    upload(s3, bucket, "parts", bodies, source)
    s3.put_object(Bucket=bucket, Key="one", Body=bodies[1], **MODES[source][0])
    write, read = MODES[target]
    open_source = customer("a", "CopySource") if source == "customer" else {}
    # The copy of an encrypted object is never plain.
    copied_as = "cluster" if target == "plain" and source != "plain" else target

    for key, body in (("parts", b"".join(bodies)), ("one", bodies[1])):
        where = {"Bucket": bucket, "Key": key}
        copied = s3.copy_object(Bucket=bucket, Key="copy", CopySource=where, **write, **open_source)
        assert shown(copied) == expected(copied_as)
        s3.copy_object(Bucket=bucket, Key="second", CopySource=where, **write, **open_source)
        s3.delete_object(Bucket=bucket, Key="second")
        got = s3.get_object(Bucket=bucket, Key="copy", **read)
        assert (got["Body"].read() == body, shown(got)) == (True, expected(copied_as)), key
        assert body_of(s3, bucket, "copy", Range=f"bytes=-{SEGMENT}", **read) == body[-SEGMENT:]

    created = s3.create_multipart_upload(Bucket=bucket, Key="copied-part", **write)
    where = dict(Bucket=bucket, Key="copied-part", UploadId=created["UploadId"], PartNumber=1)
    span = dict(
        CopySource={"Bucket": bucket, "Key": "parts"}, CopySourceRange=f"bytes=9-{5 * MIB + 99}"
    )
    part = s3.upload_part_copy(**where, **span, **open_source, **read)
    assert shown(part) == expected(target)
    parts = {"Parts": [{"PartNumber": 1, "ETag": part["CopyPartResult"]["ETag"]}]}
    del where["PartNumber"]
    s3.complete_multipart_upload(**where, MultipartUpload=parts, **read)
    assert body_of(s3, bucket, "copied-part", **read) == b"".join(bodies)[9 : 5 * MIB + 100]


def test_a_copy_onto_itself_changes_the_encryption(s3, bucket):
    body = pattern(100_000)
    s3.put_object(Bucket=bucket, Key="k", Body=body)
    where = dict(Bucket=bucket, Key="k", CopySource={"Bucket": bucket, "Key": "k"})
    assert refusal(s3.copy_object, **where) == (400, "InvalidRequest")
    s3.copy_object(**where, **customer("a"))
    assert body_of(s3, bucket, "k", **customer("a")) == body
    s3.copy_object(**where, **customer("b"), **customer("a", "CopySource"))
    assert refusal(s3.get_object, Bucket=bucket, Key="k", **customer("a")) == (403, "AccessDenied")
    assert body_of(s3, bucket, "k", **customer("b")) == body
    # Without a wish, the copy gets the cluster's key.
    s3.copy_object(**where, **customer("b", "CopySource"))
    assert body_of(s3, bucket, "k") == body


@pytest.mark.parametrize("mode", ENCRYPTED)
def test_an_older_version_comes_back_without_its_key(s3, versioned, mode):
    write, read = MODES[mode]
    body = pattern(100_000)
    old = s3.put_object(Bucket=versioned, Key="k", Body=body, **write)["VersionId"]
    s3.put_object(Bucket=versioned, Key="k", Body=b"new")
    source = {"Bucket": versioned, "Key": "k", "VersionId": old}
    s3.copy_object(Bucket=versioned, Key="k", CopySource=source)
    got = s3.get_object(Bucket=versioned, Key="k", **read)
    assert (got["Body"].read() == body, shown(got)) == (True, expected(mode))


def test_a_wrong_key_never_yields_bytes(s3, bucket):
    s3.put_object(Bucket=bucket, Key="k", Body=b"secret", **customer("a"))
    s3.put_object(Bucket=bucket, Key="plain", Body=b"open")
    attributes = {"ObjectAttributes": ["ETag"]}

    for call, more in (
        (s3.get_object, {}),
        (s3.head_object, {}),
        (s3.get_object_attributes, attributes),
    ):
        where = dict(Bucket=bucket, Key="k", **more)
        assert refusal(call, **where)[0] == 400
        assert refusal(call, **where, **customer("b"))[0] == 403
        call(**where, **customer("a"))
        assert refusal(call, **{**where, "Key": "plain"}, **customer("a"))[0] == 400

    copy = dict(Bucket=bucket, Key="copy", CopySource={"Bucket": bucket, "Key": "k"})
    assert refusal(s3.copy_object, **copy) == (400, "InvalidRequest")
    assert refusal(s3.copy_object, **copy, **customer("b", "CopySource")) == (403, "AccessDenied")

    created = s3.create_multipart_upload(Bucket=bucket, Key="parts", **customer("a"))
    part = dict(Bucket=bucket, Key="parts", UploadId=created["UploadId"], PartNumber=1, Body=b"x")
    assert refusal(s3.upload_part, **part) == (400, "InvalidRequest")
    assert refusal(s3.upload_part, **part, **customer("b")) == (400, "InvalidRequest")


def test_incomplete_and_conflicting_headers_are_refused(s3, raw, bucket):
    prefix = "x-amz-server-side-encryption"
    key = "a" * 32
    complete = {
        "-customer-algorithm": "AES256",
        "-customer-key": base64.b64encode(key.encode()).decode(),
        "-customer-key-md5": md5(key.encode()),
    }

    for change, code in (
        ({"-customer-algorithm": "KMS"}, "InvalidEncryptionAlgorithmError"),
        ({"-customer-algorithm": None}, "InvalidArgument"),
        ({"-customer-key": None}, "InvalidArgument"),
        ({"-customer-key": "c2hvcnQ="}, "InvalidArgument"),
        ({"-customer-key-md5": None}, "InvalidArgument"),
        ({"-customer-key-md5": md5(b"other")}, "InvalidArgument"),
        ({"": "AES256"}, "InvalidArgument"),
        ({"": "aws:kms"}, "InvalidArgument"),
    ):
        headers = [
            (prefix + name, value)
            for name, value in {**complete, **change}.items()
            if value is not None
        ]
        answer = raw.request("PUT", f"/{bucket}/k", headers, b"x")
        assert (answer.status, answer.code) == (400, code), change
        assert complete["-customer-key"].encode() not in answer.body

    for headers in (
        {"": "AES192"},
        {"-aws-kms-key-id": "first"},
        {"": "AES256", "-aws-kms-key-id": "first"},
    ):
        headers = [(prefix + name, value) for name, value in headers.items()]
        answer = raw.request("PUT", f"/{bucket}/k", headers, b"x")
        assert (answer.status, answer.code) == (400, "InvalidArgument"), headers
    assert refusal(s3.head_object, Bucket=bucket, Key="k")[0] == 404

    s3.put_object(Bucket=bucket, Key="k", Body=b"x")
    answer = raw.request("GET", f"/{bucket}/k", [(prefix, "AES256")])
    assert (answer.status, answer.code) == (400, "InvalidArgument")


def rule(algorithm, key=None, bucket_key=False):
    default = {"SSEAlgorithm": algorithm, **({"KMSMasterKeyID": key} if key else {})}
    return {
        "Rules": [{"ApplyServerSideEncryptionByDefault": default, "BucketKeyEnabled": bucket_key}]
    }


def test_the_buckets_default(s3, bucket):
    unset = (404, "ServerSideEncryptionConfigurationNotFoundError")
    assert refusal(s3.get_bucket_encryption, Bucket=bucket) == unset

    body = pattern(100_000)
    for default, mode in ((rule("AES256"), "cluster"), (rule("aws:kms", "first", True), "named")):
        s3.put_bucket_encryption(Bucket=bucket, ServerSideEncryptionConfiguration=default)
        assert (
            s3.get_bucket_encryption(Bucket=bucket)["ServerSideEncryptionConfiguration"] == default
        )
        for write in (put, put_by_copy, put_by_upload):
            assert shown(write(s3, bucket, "k", body)) == expected(mode)
            got = s3.get_object(Bucket=bucket, Key="k")
            assert (got["Body"].read() == body, shown(got)) == (True, expected(mode))
        # The request outranks the bucket.
        s3.put_object(Bucket=bucket, Key="k", Body=body, **customer("a"))
        assert refusal(s3.get_object, Bucket=bucket, Key="k") == (400, "InvalidRequest")
    assert got["BucketKeyEnabled"] is True

    s3.delete_bucket_encryption(Bucket=bucket)
    assert refusal(s3.get_bucket_encryption, Bucket=bucket) == unset
    assert shown(s3.put_object(Bucket=bucket, Key="k", Body=body)) == {}


def test_a_new_default_applies_at_once(s3, bucket):
    s3.put_object(Bucket=bucket, Key="before", Body=b"x")
    s3.put_bucket_encryption(Bucket=bucket, ServerSideEncryptionConfiguration=rule("AES256"))
    assert shown(s3.put_object(Bucket=bucket, Key="after", Body=b"x")) == expected("cluster")


def test_a_key_that_is_missing_or_disabled(server, s3, bucket):
    def write(key):
        return dict(Bucket=bucket, Key=key, ServerSideEncryption="aws:kms", SSEKMSKeyId=key)

    assert refusal(s3.put_object, **write("absent"), Body=b"x") == (400, "KMS.NotFoundException")
    assert refusal(s3.create_multipart_upload, **write("absent")) == (400, "KMS.NotFoundException")
    admin(server, "encryption-key", "create", "third")
    s3.put_object(**write("third"), Body=b"before")
    admin(server, "encryption-key", "rotate", "third")
    s3.put_object(**{**write("third"), "Key": "after"}, Body=b"after")
    admin(server, "encryption-key", "disable", "third")
    assert refusal(s3.put_object, **write("third"), Body=b"x") == (400, "KMS.DisabledException")
    assert refusal(s3.get_object, Bucket=bucket, Key="third") == (400, "KMS.DisabledException")
    admin(server, "encryption-key", "enable", "third")
    assert (body_of(s3, bucket, "third"), body_of(s3, bucket, "after")) == (b"before", b"after")
    assert "third" in admin(server, "encryption-key", "list")


def test_without_a_name_the_clusters_key_is_used(s3, bucket):
    stored = s3.put_object(Bucket=bucket, Key="k", Body=b"x", ServerSideEncryption="aws:kms")
    assert (stored["ServerSideEncryption"], stored["SSEKMSKeyId"]) == ("aws:kms", "aws/s3")
    assert body_of(s3, bucket, "k") == b"x"


def forms(*secrets):
    """Returns how secrets can stand in a file: as they are, in base64, in hex, and as Rust writes
    lists of bytes.
    """
    for secret in secrets:
        # What follows the secret changes the last characters of its base64.
        yield from (secret, base64.b64encode(secret[: len(secret) // 3 * 3]))
        yield from (secret.hex().encode(), str(list(secret)).strip("[]").encode())


def test_a_stolen_disk_shows_no_byte_of_an_encrypted_object(make_server):
    server = make_server().start()
    s3 = client_of(server)
    s3.create_bucket(Bucket="bucket")
    admin(server, "encryption-key", "create", "first")

    mark, key = b"the-plain-bytes-of-an-object!", b"k" * 32
    body = mark * 10_000
    s3.put_object(Bucket="bucket", Key="plain", Body=b"these bytes are found")
    modes = {**MODES, "customer": (customer("k"), customer("k"))}
    for mode in ("customer", "cluster", "named"):
        s3.put_object(Bucket="bucket", Key=mode, Body=body, **modes[mode][0])
        s3.put_object(Bucket="bucket", Key=f"small-{mode}", Body=mark, **modes[mode][0])

    server.stop()
    files = [path for path in server.directory.rglob("*") if path.is_file()]
    contents = b"".join(path.read_bytes() for path in files)
    assert b"these bytes are found" in contents
    assert [secret for secret in forms(mark, key) if secret in contents] == []

    server.start()
    s3 = client_of(server)
    for mode in ("customer", "cluster", "named"):
        assert body_of(s3, "bucket", mode, **modes[mode][1]) == body


def test_stolen_backups_and_logs_show_no_secret(make_server, tmp_path):
    requests, backups = tmp_path / "requests", tmp_path / "backups"
    backups.mkdir()
    server = make_server(config={"log": "trace", "s3": {"access_log": str(requests)}}).start()
    s3, raw = client_of(server), Raw(server.address)
    admin(server, "encryption-key", "create", "first")
    for bucket in ("shop", "logs"):
        s3.create_bucket(Bucket=bucket)
    allow_log_delivery(s3, "logs")
    enable_logging(s3, "shop", "logs")

    mark, key = b"the-plain-bytes-of-an-object!", b"k" * 32
    modes = {**MODES, "customer": (customer("k"), customer("k"))}
    for mode in ("customer", "cluster", "named"):
        write, read = modes[mode]
        for body in (mark, mark * 10_000):
            s3.put_object(Bucket="shop", Key=f"object-{mode}", Body=body, **write)
            assert body_of(s3, "shop", f"object-{mode}", **read) == body
        upload(s3, "shop", f"parts-{mode}", [mark], mode)

    in_url = urllib.parse.urlencode(
        {"x-amz-server-side-encryption-customer-key": base64.b64encode(key)}
    )
    refused = raw.request("GET", f"/shop/object-customer?{in_url}").header("x-amz-request-id")
    s3.copy_object(
        Bucket="shop", Key="copy", CopySource="shop/object-customer", **customer("k", "CopySource")
    )

    for service in ("om", "scm"):
        admin(server, service, "backup", str(backups / service))
    server.stop()
    log = server.log()
    s3 = client_of(server.start())
    # Each with a text that it must have, since a search in something else would find no secrets
    # either.
    places = {
        "OM's backup": ("object-customer", (backups / "om").read_bytes()),
        "SCM's backup": ("container", (backups / "scm").read_bytes()),
        "the server's log": (refused, log.encode()),
        "the operators' log": (
            "object-customer",
            b"".join(path.read_bytes() for path in requests.iterdir()),
        ),
        "the bucket's log": (
            "object-customer",
            b"".join(body_of(s3, "logs", key) for key in keys_of(s3, "logs")),
        ),
    }
    for place, (known, text) in places.items():
        assert known.encode() in text, place
        assert [secret for secret in forms(mark, key) if secret in text] == [], place


@pytest.mark.one_directory
def test_another_cluster_key_loses_nothing(make_server):
    server = make_server().start()
    s3 = client_of(server)
    s3.create_bucket(Bucket="bucket")
    write = dict(Bucket="bucket", Key="k", Body=b"kept", ServerSideEncryption="AES256")
    s3.put_object(**write)

    server.stop()
    kept = server.data / "cluster.json"
    os.rename(kept, server.directory / "kept.json")
    server.start()
    s3 = client_of(server)
    assert refusal(s3.get_object, Bucket="bucket", Key="k") == (503, "ServiceUnavailable")
    assert "encryption-key list" in error_of(s3.put_object, **write)["Error"]["Message"]
    assert "another cluster key" in admin(server, "encryption-key", "list")

    server.stop()
    os.rename(server.directory / "kept.json", kept)
    server.start()
    assert body_of(client_of(server), "bucket", "k") == b"kept"


@pytest.mark.parametrize("algorithm", ["AES256", "aws:kms"])
@pytest.mark.parametrize("write", WAYS_TO_PUT)
def test_a_default_does_not_count_as_named(s3, bucket, write, algorithm):
    rule = {"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": algorithm}}
    s3.put_bucket_encryption(Bucket=bucket, ServerSideEncryptionConfiguration={"Rules": [rule]})
    named = dict(Bucket=bucket, Key="named")
    named["UploadId"] = s3.create_multipart_upload(**named, ServerSideEncryption=algorithm)[
        "UploadId"
    ]
    condition = {"Null": {"s3:x-amz-server-side-encryption": "false"}}
    denial = deny("s3:PutObject", s3_arn(f"{bucket}/*"), Principal="*", Condition=condition)
    s3.put_bucket_policy(Bucket=bucket, Policy=document(denial))

    assert write(s3, bucket, "k", b"x")["ServerSideEncryption"] == algorithm
    assert refusal(write, s3, bucket, "k", b"x", ServerSideEncryption=algorithm)[0] == 403
    assert refusal(s3.upload_part, **named, PartNumber=1, Body=b"x")[0] == 403


KEY_IDS = [
    "arn:aws:kms:eu-west-1:123456789012:key/{}",
    "arn:aws-cn:kms:cn-north-1:123456789012:alias/{}",
    "arn:aws:kms:{}",
    "alias/{}",
]


@pytest.mark.parametrize("write", WAYS_TO_PUT)
@pytest.mark.parametrize("form", KEY_IDS)
def test_a_key_is_found_by_its_arn_or_alias(s3, bucket, write, form):
    def by(key):
        return {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": form.format(key)}

    for key in ("first", "aws/s3"):
        write(s3, bucket, "k", b"secret", **by(key))
        got = s3.get_object(Bucket=bucket, Key="k")
        assert (got["SSEKMSKeyId"], got["Body"].read()) == (key, b"secret")
    assert refusal(write, s3, bucket, "k", b"x", **by("absent")) == (400, "KMS.NotFoundException")


def test_a_default_key_keeps_the_spelling_of_its_arn(s3, bucket):
    default = {"SSEAlgorithm": "aws:kms", "KMSMasterKeyID": KEY_IDS[0].format("second")}
    rules = {"Rules": [{"ApplyServerSideEncryptionByDefault": default}]}
    s3.put_bucket_encryption(Bucket=bucket, ServerSideEncryptionConfiguration=rules)

    assert s3.put_object(Bucket=bucket, Key="k", Body=b"x")["SSEKMSKeyId"] == "second"
    (rule,) = s3.get_bucket_encryption(Bucket=bucket)["ServerSideEncryptionConfiguration"]["Rules"]
    assert rule["ApplyServerSideEncryptionByDefault"] == default


@pytest.mark.parametrize(
    "operator, form",
    [
        ("StringEquals", "{}"),
        ("StringEquals", KEY_IDS[0]),
        ("ArnEquals", KEY_IDS[0]),
        ("ArnLike", "arn:*:*:*:*:key/{}"),
        ("StringLike", "*:key/{}"),
        ("ArnLike", "arn:aws:kms:us-east-1:${{aws:PrincipalAccount}}:key/{}"),
    ],
)
def test_a_denial_of_a_key_holds_for_all_its_spellings(s3, bucket, operator, form):
    condition = {operator: {"s3:x-amz-server-side-encryption-aws-kms-key-id": form.format("first")}}
    denial = deny("s3:PutObject", s3_arn(f"{bucket}/*"), Principal="*", Condition=condition)
    s3.put_bucket_policy(Bucket=bucket, Policy=document(denial))

    put = dict(Bucket=bucket, Key="k", Body=b"x", ServerSideEncryption="aws:kms")
    for spelling in ["{}", *KEY_IDS]:
        assert refusal(s3.put_object, **put, SSEKMSKeyId=spelling.format("first"))[0] == 403
        assert outcome(s3.put_object, **put, SSEKMSKeyId=spelling.format("second")) == OK


@pytest.mark.parametrize("others", ["arn:aws:kms:*:999999999999:key/*", "a*"])
def test_a_pattern_for_other_keys_does_not_match(s3, bucket, others):
    condition = {"StringLike": {"s3:x-amz-server-side-encryption-aws-kms-key-id": others}}
    denial = deny("s3:PutObject", s3_arn(f"{bucket}/*"), Principal="*", Condition=condition)
    s3.put_bucket_policy(Bucket=bucket, Policy=document(denial))
    assert outcome(s3.put_object, Bucket=bucket, Key="k", **MODES["named"][0]) == OK


def test_a_named_key_encrypts_only_in_the_buckets_of_its_account(server, root):
    owner = root.new_account()
    key, own, foreign = owner.name, owner.new_bucket(), root.new_bucket()
    admin(server, "encryption-key", "create", key, "--account", owner.name)
    listed = root.operate("GET", "encryption-keys")
    assert [it["account"] for it in listed if it["key"] == key] == [owner.account]
    assert (
        root.admin("PUT", f"encryption-keys/{key}x", {"change": "create", "account": "x"}).status
        == 404
    )

    for caller, bucket in ((owner, own), (root, foreign)):
        other = root if caller is owner else owner
        shared = allow(
            "s3:*", [s3_arn(bucket), s3_arn(f"{bucket}/*")], Principal={"AWS": other.account}
        )
        caller.s3.put_bucket_policy(Bucket=bucket, Policy=document(shared))
    by_key = {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": key}

    # The bucket decides, and not who writes. To others the key does not exist, even if disabled.
    missing = (400, "KMS.NotFoundException")
    for caller in (owner, root):
        assert (caller.writes(own, **by_key), caller.reads(own)) == (OK, OK)
        assert caller.writes(foreign, **by_key) == missing
        target = {"Bucket": foreign, "Key": "copy", **by_key}
        assert outcome(caller.s3.create_multipart_upload, **target) == missing
        for source in (own, foreign):
            assert outcome(caller.s3.copy_object, CopySource=f"{source}/k", **target) == missing
    default = {"SSEAlgorithm": "aws:kms", "KMSMasterKeyID": key}
    rules = {"Rules": [{"ApplyServerSideEncryptionByDefault": default}]}
    root.s3.put_bucket_encryption(Bucket=foreign, ServerSideEncryptionConfiguration=rules)
    admin(server, "encryption-key", "disable", key)
    assert root.writes(foreign) == missing
    admin(server, "encryption-key", "enable", key)

    # All accounts share the cluster's key, and an object stays readable in another account's hands.
    assert owner.writes(own, "shared", ServerSideEncryption="aws:kms") == OK
    admin(server, "bucket", "take-over", own)
    assert (root.reads(own), root.writes(own, **by_key)) == (OK, missing)
