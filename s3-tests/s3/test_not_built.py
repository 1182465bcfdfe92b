"""Features that are not configured give AWS's error code. Missing ones are refused by name and
store nothing.
"""

import pytest

from harness.checksums import md5
from harness.clients import keys_of, refusal

NOT_IMPLEMENTED = (501, "NotImplemented")
UNSET = {
    "policy": "NoSuchBucketPolicy",
    "cors": "NoSuchCORSConfiguration",
    "lifecycle": "NoSuchLifecycleConfiguration",
    "website": "NoSuchWebsiteConfiguration",
    "tagging": "NoSuchTagSet",
    "replication": "ReplicationConfigurationNotFoundError",
    "encryption": "ServerSideEncryptionConfigurationNotFoundError",
    "object-lock": "ObjectLockConfigurationNotFoundError",
}


@pytest.mark.parametrize("name", UNSET)
def test_unset_settings_have_their_code(raw, bucket, name):
    answer = raw.request("GET", f"/{bucket}?{name}=")
    assert (answer.status, answer.code) == (404, UNSET[name])


@pytest.mark.parametrize("name", ["accelerate", "logging", "versioning", "notification"])
def test_some_unset_settings_are_empty_documents(raw, bucket, name):
    answer = raw.request("GET", f"/{bucket}?{name}=")
    assert answer.status == 200, answer
    assert len(answer.xml()) == 0


def test_requester_pays_is_off(raw, bucket):
    answer = raw.request("GET", f"/{bucket}?requestPayment=")
    assert (answer.status, b"<Payer>BucketOwner</Payer>" in answer.body) == (200, True)


@pytest.mark.parametrize("name", ["accelerate", "requestPayment"])
def test_settings_cannot_be_put_yet(raw, s3, bucket, name):
    body = b"<x/>"
    answer = raw.request("PUT", f"/{bucket}?{name}=", [("Content-MD5", md5(body))], body)
    assert (answer.status, answer.code) == (501, "NotImplemented"), answer
    assert keys_of(s3, bucket) == []


@pytest.mark.parametrize(
    ("method", "query"),
    [
        ("GET", "no-such-thing-but-mutating"),
        ("PUT", "torrent"),
        ("POST", "select&select-type=2"),
        ("POST", "restore"),
        ("DELETE", "renameObject"),
        ("PUT", "snapshots"),
        ("DELETE", "snapshots"),
        ("PUT", "no-such-thing"),
        ("DELETE", "no-such-thing"),
        ("POST", "no-such-thing"),
    ],
)
def test_an_unbuilt_sub_resource_never_falls_through(raw, s3, bucket, method, query):
    s3.put_object(Bucket=bucket, Key="k", Body=b"kept")
    target = "&".join(part if "=" in part else f"{part}=" for part in query.split("&"))
    body = b"<x/>" if method in ("PUT", "POST") else b""
    answer = raw.request(method, f"/{bucket}/k?{target}", [], body)
    if method == "GET":
        # Unknown parameters of a read, such as x-id, are ignored.
        assert answer.status in (200, 501)
    else:
        assert (answer.status, answer.code) in (
            (501, "NotImplemented"),
            (405, "MethodNotAllowed"),
        ), answer
    assert s3.get_object(Bucket=bucket, Key="k")["Body"].read() == b"kept"


@pytest.mark.parametrize("query", ["x-id=PutObject", "x-id="])
def test_an_operation_id_is_ignored_for_routing(raw, s3, bucket, query):
    assert raw.request("PUT", f"/{bucket}/k?{query}", [], b"x").status == 200
    assert keys_of(s3, bucket) == ["k"]


@pytest.mark.parametrize(
    ("header", "value"),
    [
        ("x-amz-server-side-encryption", "aws:kms:dsse"),
        ("x-amz-server-side-encryption-context", "e30="),
        ("x-amz-server-side-encryption-new-option", "1"),
        ("x-amz-copy-source-server-side-encryption-new-option", "1"),
        ("x-amz-object-lock-new-option", "1"),
        ("x-amz-storage-class", "GLACIER"),
    ],
)
def test_a_header_that_asks_for_something_unbuilt_stores_nothing(raw, s3, bucket, header, value):
    answer = raw.request("PUT", f"/{bucket}/k", [(header, value)], b"x")
    assert (answer.status, answer.code) == (501, "NotImplemented"), answer
    create = raw.request("POST", f"/{bucket}/k?uploads=", [(header, value)])
    assert (create.status, create.code) == (501, "NotImplemented"), create
    assert keys_of(s3, bucket) == []
    assert "Uploads" not in s3.list_multipart_uploads(Bucket=bucket)


def test_an_unknown_storage_class_is_no_unbuilt_one(raw, s3, bucket):
    answer = raw.request("PUT", f"/{bucket}/k", [("x-amz-storage-class", "NONSENSE")], b"x")
    assert (answer.status, answer.code) in ((400, "InvalidStorageClass"), (501, "NotImplemented"))
    assert keys_of(s3, bucket) == []


def test_harmless_forms_are_accepted(raw, s3, bucket):
    for acl in ("private", "bucket-owner-read", "bucket-owner-full-control"):
        assert raw.request("PUT", f"/{bucket}/k", [("x-amz-acl", acl)], b"x").status == 200
    assert (
        raw.request("PUT", f"/{bucket}/k?acl=", [("x-amz-acl", "bucket-owner-full-control")]).status
        == 200
    )
    headers = [("x-amz-bucket-object-lock-enabled", "false"), ("x-amz-acl", "private")]
    headers += [("x-amz-object-ownership", "BucketOwnerEnforced")]
    assert raw.request("PUT", f"/{bucket}-second", headers).status == 200


@pytest.mark.parametrize(
    ("method", "path"),
    [("POST", "/"), ("DELETE", "/"), ("PUT", "/"), ("PATCH", "/b/k"), ("OPTIONS", "/b/k")],
)
def test_methods_without_an_operation(raw, method, path):
    answer = raw.request(method, path)
    assert answer.status in (400, 403, 405, 501), answer


def test_a_request_to_s3_control_is_not_taken_for_one_to_a_bucket(root):
    # No DNS knows its host ACCOUNT.ENDPOINT, so the server is also the proxy.
    control, bucket = root.client("s3control", proxies={"http": root.server.endpoint}), "v20180820"
    resource = {"AccountId": root.account, "ResourceArn": "arn:aws:s3:::photos"}
    key = f"tags/{resource['ResourceArn']}"
    root.s3.create_bucket(Bucket=bucket)
    root.s3.put_object(Bucket=bucket, Key=key, Body=b"kept")

    # Terraform's provider goes on with S3's own operations after this answer.
    not_allowed = (405, "MethodNotAllowed")
    assert refusal(control.list_tags_for_resource, **resource) == not_allowed
    assert refusal(control.untag_resource, **resource, TagKeys=["a"]) == not_allowed
    assert refusal(control.get_public_access_block, AccountId=root.account)[0] == 501

    assert root.s3.get_object(Bucket=bucket, Key=key)["Body"].read() == b"kept"
    root.s3.delete_object(Bucket=bucket, Key=key)
    root.s3.delete_bucket(Bucket=bucket)


def test_event_holds_are_rejected(s3, locked):
    where = dict(Bucket=locked, Key="k")
    hold = dict(ObjectLockEventHold="ON", ObjectLockEventHoldDurationYears=7)
    assert refusal(s3.put_object, **where, **hold) == NOT_IMPLEMENTED
    assert keys_of(s3, locked) == []

    s3.put_object(**where)
    retention = {"Mode": "COMPLIANCE", "EventHold": "ON", "EventHoldDuration": {"Years": 7}}
    for more in {}, {"RetainUntilDate": 2**32}:
        assert refusal(s3.put_object_retention, **where, Retention=retention | more) == (
            NOT_IMPLEMENTED
        )


def test_get_part_does_not_return_the_list_of_parts(s3, bucket):
    where = dict(Bucket=bucket, Key="k")
    where |= dict(UploadId=s3.create_multipart_upload(**where)["UploadId"], PartNumber=1)
    s3.upload_part(**where, Body=b"x")
    assert refusal(s3.get_part, **where) == NOT_IMPLEMENTED


def test_an_unknown_setting_of_a_bucket_is_not_answered_with_a_listing(raw, bucket):
    assert raw.request("GET", f"/{bucket}?new-setting=").status == 501
    for query in "1700000000=", "list-type=2&new-option=", "utm_source=a":
        assert raw.request("GET", f"/{bucket}?{query}").status == 200
