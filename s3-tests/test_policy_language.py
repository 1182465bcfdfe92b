"""What bucket policies may say, and what their evaluation may cost."""

import json

import pytest

from harness.clients import refusal


def set_policy(s3, bucket, **elements):
    resources = [f"arn:aws:s3:::{bucket}", f"arn:aws:s3:::{bucket}/*"]
    statement = {"Effect": "Deny", "Principal": "*", "Action": "s3:*", "Resource": resources, **elements}
    s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps({"Version": "2012-10-17", "Statement": [statement]}))


@pytest.mark.parametrize("action", ["TagResource", "GetObjectVersionTorrent", "ListAllMyBuckets", "*AccessPoint"])
def test_every_action_of_aws_is_accepted(s3, bucket, action):
    set_policy(s3, bucket, Action=[f"s3:{action}", "s3:GetObject"])
    s3.put_object(Bucket=bucket, Key="k")
    assert refusal(s3.get_object, Bucket=bucket, Key="k") == (403, "AccessDenied")
    assert refusal(set_policy, s3, bucket, Action=f"s3:{action}x") == (400, "MalformedPolicy")
