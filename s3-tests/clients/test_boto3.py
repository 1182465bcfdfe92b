"""boto3's high-level transfers in parallel parts and ranges, and its resources, which delete
versions.
"""

import datetime
import io

import boto3
import boto3.s3.transfer
import pytest

from harness import server as servers
from harness.clients import keys_of, pattern

pytestmark = pytest.mark.clients

MIB = 1 << 20


def test_upload_list_download_copy_delete(s3, bucket):
    transfer = boto3.s3.transfer.TransferConfig(
        multipart_threshold=5 * MIB, multipart_chunksize=5 * MIB, max_concurrency=4
    )
    body = pattern(23 * MIB + 11)
    s3.upload_fileobj(
        io.BytesIO(body), bucket, "big", Config=transfer, ExtraArgs={"Metadata": {"a": "b"}}
    )
    assert keys_of(s3, bucket) == ["big"]

    s3.copy({"Bucket": bucket, "Key": "big"}, bucket, "copy", Config=transfer)
    for key in ("big", "copy"):
        out = io.BytesIO()
        s3.download_fileobj(bucket, key, out, Config=transfer)
        assert out.getvalue() == body
    assert s3.head_object(Bucket=bucket, Key="copy")["Metadata"] == {"a": "b"}

    s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": "big"}, {"Key": "copy"}]})
    assert keys_of(s3, bucket) == []
    s3.delete_bucket(Bucket=bucket)


def test_waiters_and_paginators(s3, bucket):
    for number in range(25):
        s3.put_object(Bucket=bucket, Key=f"{number:02}", Body=b"")
    s3.get_waiter("object_exists").wait(Bucket=bucket, Key="00", WaiterConfig={"MaxAttempts": 1})
    pages = list(
        s3.get_paginator("list_objects_v2").paginate(
            Bucket=bucket, PaginationConfig={"PageSize": 10}
        )
    )
    assert [page["KeyCount"] for page in pages] == [10, 10, 5]


def test_a_locked_bucket_is_emptied_by_bypass(server, s3, locked):
    until = datetime.datetime.now(datetime.timezone.utc).replace(
        microsecond=0
    ) + datetime.timedelta(days=1)
    lock = {"ObjectLockMode": "GOVERNANCE", "ObjectLockRetainUntilDate": until}
    transfer = boto3.s3.transfer.TransferConfig(
        multipart_threshold=5 * MIB, multipart_chunksize=5 * MIB
    )

    for key, size in (("small", 10), ("big", 6 * MIB)):
        s3.upload_fileobj(
            io.BytesIO(bytes(size)),
            locked,
            key,
            Config=transfer,
            ExtraArgs={**lock, "Tagging": "a=b"},
        )
        head = s3.head_object(Bucket=locked, Key=key)
        assert (head["ObjectLockMode"], head["ObjectLockRetainUntilDate"], head["TagCount"]) == (
            "GOVERNANCE",
            until,
            1,
        )

    resource = boto3.resource(
        "s3",
        endpoint_url=server.endpoint,
        region_name=servers.REGION,
        aws_access_key_id=servers.ROOT_ACCESS_KEY,
        aws_secret_access_key=servers.ROOT_SECRET_KEY,
    )
    bucket = resource.Bucket(locked)

    bucket.objects.all().delete()
    assert keys_of(s3, locked) == []
    (answer,) = bucket.object_versions.delete()
    assert [error["Code"] for error in answer["Errors"]] == ["AccessDenied"] * 2
    assert sorted(version.object_key for version in bucket.object_versions.all()) == [
        "big",
        "small",
    ]
    bucket.object_versions.delete(BypassGovernanceRetention=True)
    bucket.delete()
