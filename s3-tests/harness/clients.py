"""Helpers for boto3: clients, bucket names, expected errors, bodies."""

import array
import itertools
import json
import sys
import uuid

import boto3
import botocore.client
import botocore.exceptions
import pytest

from harness import server as servers


def client_of(
    server,
    access_key=servers.ROOT_ACCESS_KEY,
    secret_key=servers.ROOT_SECRET_KEY,
    region=servers.REGION,
    **config,
):
    """Returns a boto3 client without retries, which would hide failures."""
    config.setdefault("s3", {"addressing_style": "path"})
    config.setdefault("signature_version", "s3v4")
    config.setdefault("connect_timeout", 10)
    config.setdefault("read_timeout", 60)
    config.setdefault("retries", {"total_max_attempts": 1, "mode": "standard"})
    return boto3.client(
        "s3",
        endpoint_url=server.endpoint,
        region_name=region,
        aws_access_key_id=access_key,
        aws_secret_access_key=secret_key,
        config=botocore.client.Config(max_pool_connections=32, **config),
    )


_numbers = itertools.count()


def fresh_name():
    return f"t{next(_numbers)}-{uuid.uuid4().hex[:12]}"


def error_of(call, *words, **arguments):
    """Makes a call that must fail, and returns the error as boto3 shows it."""
    with pytest.raises(botocore.exceptions.ClientError) as caught:
        call(*words, **arguments)
    return caught.value.response


def refusal(call, *words, **arguments):
    """Makes a call that must fail, and returns the (status, code) of its error."""
    response = error_of(call, *words, **arguments)
    return response["ResponseMetadata"]["HTTPStatusCode"], response["Error"]["Code"]


def put(s3, bucket, key, body, **more):
    """Writes an object. Returns the answer, as the next two functions do."""
    return s3.put_object(Bucket=bucket, Key=key, Body=body, **more)


def put_by_copy(s3, bucket, key, body, **more):
    """Writes an object as a copy of another one."""
    put(s3, bucket, "source", body)
    if "Tagging" in more:
        more["TaggingDirective"] = "REPLACE"
    return s3.copy_object(
        Bucket=bucket, Key=key, CopySource={"Bucket": bucket, "Key": "source"}, **more
    )


def put_by_upload(s3, bucket, key, body, **more):
    """Writes an object with a multipart upload of one part. Only conditions go to its last
    request.
    """
    conditions = {name: more.pop(name) for name in ("IfMatch", "IfNoneMatch") if name in more}
    upload = s3.create_multipart_upload(Bucket=bucket, Key=key, **more)["UploadId"]
    where = dict(Bucket=bucket, Key=key, UploadId=upload)
    part = s3.upload_part(**where, PartNumber=1, Body=body)
    parts = {"Parts": [{"PartNumber": 1, "ETag": part["ETag"]}]}
    return s3.complete_multipart_upload(**where, MultipartUpload=parts, **conditions)


WAYS_TO_PUT = [put, put_by_copy, put_by_upload]


def set_versioning(s3, bucket, status):
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": status})


def open_to_all(s3, bucket):
    """Lets everybody read the objects, but not list them."""
    s3.delete_public_access_block(Bucket=bucket)
    statement = {
        "Effect": "Allow",
        "Principal": "*",
        "Action": "s3:GetObject",
        "Resource": f"arn:aws:s3:::{bucket}/*",
    }
    s3.put_bucket_policy(
        Bucket=bucket, Policy=json.dumps({"Version": "2012-10-17", "Statement": [statement]})
    )


def keys_of(s3, bucket, **arguments):
    """Returns all keys of a bucket."""
    pages = s3.get_paginator("list_objects_v2").paginate(Bucket=bucket, **arguments)
    return [entry["Key"] for page in pages for entry in page.get("Contents", [])]


def body_of(s3, bucket, key, **arguments):
    return s3.get_object(Bucket=bucket, Key=key, **arguments)["Body"].read()


def pattern(length, seed=0):
    """Returns bytes that vary with the offset, so that shifted or repeated data is noticed."""
    first = seed * 1_000_003
    numbers = array.array("Q", range(first, first + length // 8 + 1))
    if sys.byteorder == "little":
        numbers.byteswap()
    return numbers.tobytes()[:length]
