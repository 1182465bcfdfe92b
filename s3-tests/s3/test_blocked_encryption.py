"""A bucket's encryption configuration can block uploads with SSE-C."""

import pytest

from harness.clients import WAYS_TO_PUT, body_of, keys_of, put, refusal
from harness.iam import DENIED

CUSTOMER_KEY = {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": "k" * 32}


def block(s3, bucket, kind):
    rule = {
        "ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"},
        "BucketKeyEnabled": False,
        "BlockedEncryptionTypes": {"EncryptionType": [kind]},
    }
    s3.put_bucket_encryption(Bucket=bucket, ServerSideEncryptionConfiguration={"Rules": [rule]})
    stored = s3.get_bucket_encryption(Bucket=bucket)["ServerSideEncryptionConfiguration"]
    assert stored["Rules"] == [rule]


@pytest.mark.parametrize("write", WAYS_TO_PUT)
def test_new_objects_with_a_customer_key_are_denied(s3, bucket, write):
    put(s3, bucket, "old", b"old", **CUSTOMER_KEY)
    block(s3, bucket, "SSE-C")
    assert refusal(write, s3, bucket, "new", b"x", **CUSTOMER_KEY) == DENIED
    assert "new" not in keys_of(s3, bucket)

    assert write(s3, bucket, "new", b"x")["ServerSideEncryption"] == "AES256"
    assert body_of(s3, bucket, "old", **CUSTOMER_KEY) == b"old"


@pytest.mark.cluster
def test_an_upload_in_progress_waits_until_the_block_is_lifted(s3, bucket):
    where = dict(Bucket=bucket, Key="k", **CUSTOMER_KEY)
    where["UploadId"] = s3.create_multipart_upload(**where)["UploadId"]
    etag = s3.upload_part(**where, PartNumber=1, Body=b"x")["ETag"]
    parts = {"Parts": [{"PartNumber": 1, "ETag": etag}]}

    block(s3, bucket, "SSE-C")
    assert refusal(s3.complete_multipart_upload, **where, MultipartUpload=parts) == DENIED
    assert refusal(s3.upload_part, **where, PartNumber=2, Body=b"y") == DENIED

    block(s3, bucket, "NONE")
    s3.complete_multipart_upload(**where, MultipartUpload=parts)
    assert body_of(s3, bucket, "k", **CUSTOMER_KEY) == b"x"
