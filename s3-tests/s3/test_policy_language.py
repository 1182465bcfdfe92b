"""What bucket policies may say, and what their evaluation may cost."""

import json

import pytest

from harness.checksums import md5
from harness.clients import refusal


def set_policy(s3, bucket, **elements):
    resources = [f"arn:aws:s3:::{bucket}", f"arn:aws:s3:::{bucket}/*"]
    statement = {
        "Effect": "Deny",
        "Principal": "*",
        "Action": "s3:*",
        "Resource": resources,
        **elements,
    }
    s3.put_bucket_policy(
        Bucket=bucket, Policy=json.dumps({"Version": "2012-10-17", "Statement": [statement]})
    )


@pytest.mark.parametrize(
    "action", ["TagResource", "GetObjectVersionTorrent", "ListAllMyBuckets", "*AccessPoint"]
)
def test_every_action_of_aws_is_accepted(s3, bucket, action):
    set_policy(s3, bucket, Action=[f"s3:{action}", "s3:GetObject"])
    s3.put_object(Bucket=bucket, Key="k")
    assert refusal(s3.get_object, Bucket=bucket, Key="k") == (403, "AccessDenied")
    assert refusal(set_policy, s3, bucket, Action=f"s3:{action}x") == (400, "MalformedPolicy")


def delete_many(raw, bucket, agent):
    """Deletes 1,000 keys. Returns how many were deleted and how many were denied."""
    body = b"<Delete>%s</Delete>" % b"".join(
        b"<Object><Key>%d</Key></Object>" % n for n in range(1000)
    )
    answer = raw.request(
        "POST", f"/{bucket}?delete", [("User-Agent", agent), ("Content-MD5", md5(body))], body
    )
    return answer.body.count(b"<Deleted>"), answer.body.count(b"<Code>AccessDenied<")


def test_many_question_marks_and_keys_stay_within_the_limit_of_work(s3, raw, bucket):
    set_policy(s3, bucket, Condition={"StringLike": {"aws:UserAgent": f"*{'?' * 250}b*"}})
    assert delete_many(raw, bucket, "a" * 30_000) == (1000, 0)
    assert delete_many(raw, bucket, "a" * 30_000 + "b") == (0, 1000)


def test_a_request_beyond_the_limit_of_work_is_denied(s3, raw, bucket):
    set_policy(
        s3, bucket, Condition={"StringLike": {"aws:UserAgent": [f"*bot{n}*" for n in range(250)]}}
    )
    long = [("User-Agent", "a" * 30_000)]
    assert raw.request("PUT", f"/{bucket}/k", long).code == "AccessDenied"
    assert delete_many(raw, bucket, "a" * 30_000) == (0, 1000)
    assert delete_many(raw, bucket, "a" * 1000) == (1000, 0)
    assert raw.request("DELETE", f"/{bucket}?policy", long).status == 204
