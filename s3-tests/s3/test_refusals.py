"""Operators can ask why a request was refused, and what a user may do. Clients learn only that they
were refused.
"""

import pytest

from harness.admin import admin, run
from harness.clients import error_of

pytestmark = pytest.mark.cluster


@pytest.mark.parametrize(
    "operation, arguments, reason",
    [
        ("get_object", {"Key": "k"}, "no rule allows s3:GetObject on {}/k to alt"),
        ("head_object", {"Key": "k"}, "no rule allows s3:GetObject on {}/k to alt"),
        ("delete_bucket", {}, "no rule allows s3:DeleteBucket on {} to alt"),
        ("list_objects_v2", {"ExpectedBucketOwner": "1" * 12}, "the request allows only 1111"),
    ],
)
def test_a_refusal_is_explained_by_its_request_id(
    server, s3, alt, bucket, operation, arguments, reason
):
    s3.put_object(Bucket=bucket, Key="k", Body=b"kept")
    client = s3 if "ExpectedBucketOwner" in arguments else alt
    refused = error_of(getattr(client, operation), Bucket=bucket, **arguments)
    assert refused["ResponseMetadata"]["HTTPStatusCode"] == 403
    assert refused["Error"]["Message"] in ("Access Denied", "Forbidden")
    explained = admin(server, "access", "explain", refused["ResponseMetadata"]["RequestId"])
    assert reason.format(bucket) in explained.splitlines()[0]


def test_a_request_that_was_not_refused_is_unknown(server, s3, bucket):
    answered = s3.head_bucket(Bucket=bucket)["ResponseMetadata"]["RequestId"]
    done = run(server, "access", "explain", answered)
    assert (done.returncode, "searched: " in done.stderr) == (4, True), done.stderr


def test_operators_ask_what_a_user_may_do(server, bucket):
    def check(user, action="s3:PutObject", resource=f"s3://{bucket}/x"):
        return run(
            server, "access", "check", "--user", user, "--action", action, "--resource", resource
        )

    assert check("alt").stdout == f"denied: no rule allows s3:PutObject on {bucket}/x to alt\n"
    assert (
        check("root").stdout
        == f"allowed: root owns the bucket and may do s3:PutObject on {bucket}/x\n"
    )
    assert "anonymous requests" in check("anonymous", "s3:ListBucket", f"s3://{bucket}").stdout
    for wrong, reason in [
        (check("nobody"), "nobody is unknown"),
        (check("alt", "s3:Put"), "is not a policy action"),
        (check("alt", resource=f"s3://{bucket}"), "a bucket and a key"),
        (check("alt", resource=f"s3://{bucket}-not/x"), "there is no such bucket"),
    ]:
        assert wrong.returncode != 0 and reason in wrong.stderr, wrong
