"""Ways around a bucket's rules that must stay closed, and requests that the rules must let
through.
"""

import datetime
import json

import botocore
import pytest

from harness.clients import (
    body_of,
    client_of,
    fresh_name,
    keys_of,
    put,
    put_by_copy,
    put_by_upload,
    refusal,
)

DENIED = (403, "AccessDenied")
SSE = "s3:x-amz-server-side-encryption"
WRITE_ONCE = {"Null": {"s3:if-none-match": "true"}, "Bool": {"s3:ObjectCreationOperation": "true"}}


def policy(bucket, effect, action, condition=None):
    resources = [f"arn:aws:s3:::{bucket}", f"arn:aws:s3:::{bucket}/*"]
    statement = {
        "Effect": effect,
        "Principal": "*",
        "Action": action,
        "Resource": resources,
        "Condition": condition or {},
    }
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]})


def deny(s3, bucket, action, condition=None):
    s3.put_bucket_policy(Bucket=bucket, Policy=policy(bucket, "Deny", action, condition))


def allow(s3, bucket, action, condition=None):
    s3.delete_public_access_block(Bucket=bucket)
    s3.put_bucket_policy(Bucket=bucket, Policy=policy(bucket, "Allow", action, condition))


def upload_one_part(s3, bucket, **more):
    """Returns the target and the body of the request that completes the upload."""
    upload = s3.create_multipart_upload(Bucket=bucket, Key="k", **more)["UploadId"]
    etag = s3.upload_part(Bucket=bucket, Key="k", UploadId=upload, PartNumber=1, Body=b"new")[
        "ETag"
    ]
    body = (
        f"<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part>"
        "</CompleteMultipartUpload>"
    )
    return f"/{bucket}/k?uploadId={upload}", body.encode()


def test_a_blank_does_not_bypass_governance(s3, raw, locked):
    until = datetime.datetime.now(datetime.timezone.utc) + datetime.timedelta(days=1)
    version = put(
        s3, locked, "k", b"x", ObjectLockMode="GOVERNANCE", ObjectLockRetainUntilDate=until
    )["VersionId"]
    deny(s3, locked, "s3:BypassGovernanceRetention")
    answer = raw.request(
        "DELETE", f"/{locked}/k?versionId={version}&x-amz-bypass-governance-retention=true%20"
    )
    assert (answer.status, answer.code) == DENIED
    assert body_of(s3, locked, "k") == b"x"


def test_one_keys_etag_does_not_count_for_the_next_key(s3, bucket):
    etag = put(s3, bucket, "first", b"x")["ETag"]
    put(s3, bucket, "second", b"x")
    deny(s3, bucket, "s3:DeleteObject", {"Null": {"s3:if-match": "true"}})
    s3.delete_objects(
        Bucket=bucket, Delete={"Objects": [{"Key": "first", "ETag": etag}, {"Key": "second"}]}
    )
    assert keys_of(s3, bucket) == ["second"]


def test_a_part_number_does_not_pass_a_write_once_policy(s3, raw, bucket):
    deny(s3, bucket, "s3:PutObject", WRITE_ONCE)
    put_by_upload(s3, bucket, "k", b"old", IfNoneMatch="*")
    target, body = upload_one_part(s3, bucket)
    assert raw.request("POST", f"{target}&partNumber=1", [], body).code == "AccessDenied"
    assert body_of(s3, bucket, "k") == b"old"


@pytest.mark.parametrize("write", [put, put_by_upload])
def test_an_etag_does_not_pass_a_write_once_policy(s3, bucket, write):
    deny(s3, bucket, "s3:PutObject", WRITE_ONCE)
    write(s3, bucket, "k", b"old", IfNoneMatch="*")
    assert refusal(write, s3, bucket, "k", b"new", IfNoneMatch=f'"{"0" * 32}"') == DENIED


@pytest.mark.parametrize("write", [put, put_by_copy, put_by_upload])
def test_if_none_match_with_etags_on_a_write(s3, bucket, write):
    other = f'"{"0" * 32}"'
    write(s3, bucket, "k", b"1", IfNoneMatch=other)
    etag = s3.head_object(Bucket=bucket, Key="k")["ETag"]
    for listed in (etag, f"W/{etag}", f"{other}, {etag}"):
        assert refusal(write, s3, bucket, "k", b"2", IfNoneMatch=listed) == (
            412,
            "PreconditionFailed",
        )
    write(s3, bucket, "k", b"3", IfNoneMatch=f'{other}, "no etag"', IfMatch=etag)
    assert body_of(s3, bucket, "k") == b"3"


def test_if_none_match_on_a_delete(s3, raw, bucket):
    etag = put(s3, bucket, "k", b"x")["ETag"]
    for listed, status in ((etag, 412), ("*", 412), ('"other"', 204)):
        assert raw.request("DELETE", f"/{bucket}/k", [("If-None-Match", listed)]).status == status


def test_only_readers_may_compare_etags(s3, alt, bucket):
    etag = put(s3, bucket, "k", b"x")["ETag"]
    allow(s3, bucket, ["s3:PutObject", "s3:DeleteObject"])
    answer = alt.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": "k", "ETag": etag}]})
    assert [error["Code"] for error in answer.get("Errors", [])] == ["AccessDenied"]
    assert refusal(put, alt, bucket, "k", b"y", IfNoneMatch=etag) == DENIED


@pytest.mark.parametrize("method", ["AES256", "aws:kms"])
def test_parts_are_judged_by_the_encryption_of_their_upload(s3, alt, raw, bucket, method):
    plain, body = upload_one_part(s3, bucket)
    deny(s3, bucket, "s3:PutObject", {"Null": {SSE: "true"}})
    target, encrypted = upload_one_part(s3, bucket, ServerSideEncryption=method)
    # A client repeats the request if the answer is lost.
    for _ in range(2):
        assert raw.request("POST", target, [], encrypted).status == 200
    assert (
        raw.request("POST", plain, [("x-amz-server-side-encryption", method)], body).code
        == "AccessDenied"
    )

    allow(s3, bucket, "s3:PutObject", {"StringEquals": {SSE: method}})
    put_by_upload(alt, bucket, "other", b"x", ServerSideEncryption=method)


def test_anonymous_callers_cannot_do_all_that_a_policy_allows(server, s3, bucket):
    anonymous = client_of(server, signature_version=botocore.UNSIGNED)
    s3.delete_bucket_ownership_controls(Bucket=bucket)
    allow(s3, bucket, "s3:*")
    put(s3, bucket, "k", b"x")
    put(s3, bucket, "kms", b"x", ServerSideEncryption="aws:kms")

    for call, arguments in (
        (anonymous.put_bucket_acl, {"ACL": "public-read-write"}),
        (anonymous.put_object_acl, {"Key": "k", "ACL": "public-read"}),
        (anonymous.put_object_acl, {"Key": "k", "ACL": "public-read", "VersionId": "null"}),
        (
            anonymous.put_bucket_ownership_controls,
            {"OwnershipControls": {"Rules": [{"ObjectOwnership": "ObjectWriter"}]}},
        ),
        (anonymous.delete_bucket_ownership_controls, {}),
        (anonymous.copy_object, {"Key": "copy", "CopySource": f"{bucket}/k"}),
        (anonymous.put_object, {"Key": "new", "ServerSideEncryption": "aws:kms"}),
        (anonymous.get_object, {"Key": "kms"}),
    ):
        assert refusal(call, Bucket=bucket, **arguments) == DENIED, arguments

    put(
        anonymous,
        bucket,
        "new",
        b"y",
        ACL="bucket-owner-full-control",
        ServerSideEncryption="AES256",
    )
    assert body_of(s3, bucket, "new") == b"y"

    default = {"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "aws:kms"}}
    s3.put_bucket_encryption(Bucket=bucket, ServerSideEncryptionConfiguration={"Rules": [default]})
    assert refusal(put, anonymous, bucket, "later", b"", IfNoneMatch="*") == DENIED


def test_a_bucket_without_acls_takes_private_only_for_new_things(s3):
    bucket = fresh_name()
    s3.create_bucket(Bucket=bucket, ACL="private", ObjectOwnership="BucketOwnerEnforced")
    for write in (put, put_by_copy, put_by_upload):
        write(s3, bucket, "k", b"x", ACL="private")
    assert refusal(s3.put_bucket_acl, Bucket=bucket, ACL="private") == (
        400,
        "AccessControlListNotSupported",
    )
    assert refusal(s3.put_object_acl, Bucket=bucket, Key="k", ACL="private") == (
        400,
        "AccessControlListNotSupported",
    )


def test_a_bucket_link_is_judged_by_its_source(server, run, s3, alt, bucket):
    link, second = fresh_name(), fresh_name()
    for source, name in ((bucket, link), (link, second)):
        run("--data-dir", str(server.data), "bucket", "link", f"/s3v/{source}", f"/s3v/{name}")
    put(s3, link, "k", b"x")

    statement = {"Effect": "Deny", "Principal": "*", "Action": "s3:DeleteObject"}
    for resource in (f"{bucket}/*", f"{bucket}*", f"*{bucket[1:]}/k"):
        document = {"Statement": {**statement, "Resource": f"arn:aws:s3:::{resource}"}}
        s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps(document))
        for name in (link, second):
            assert refusal(s3.delete_object, Bucket=name, Key="k") == DENIED
            assert keys_of(s3, name) == ["k"]

    allow(s3, bucket, "s3:GetObject")
    assert body_of(alt, second, "k") == b"x"

    assert refusal(deny, s3, link, "s3:GetObject") == (400, "MalformedPolicy")
    no_copies = policy(
        bucket, "Deny", "s3:PutObject", {"StringLike": {"s3:x-amz-copy-source": f"{bucket}/*"}}
    )
    s3.put_bucket_policy(Bucket=link, Policy=no_copies)
    assert refusal(s3.copy_object, Bucket=bucket, Key="copy", CopySource=f"{link}/k") == DENIED
