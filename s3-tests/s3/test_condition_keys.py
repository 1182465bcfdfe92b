"""The condition keys of CreateBucket, and those of AWS features that do not exist here."""

import pytest

from harness.clients import fresh_name
from harness.iam import DENIED, OK, allow, deny, document, outcome, s3_arn

OWNERSHIP = "s3:x-amz-object-ownership"
ABSENT = """
    AccessGrantScope AccessGrantsLocationScope AccessPointTag/team ExistingJobOperation
    ExistingJobPriority JobSuspendedCause RequestJobOperation RequestJobPriority
    object-lock-event-hold object-lock-event-hold-duration-days x-amz-object-annotation-directive
""".split()


def creates(user, **more):
    return outcome(user.s3.create_bucket, Bucket=fresh_name(), **more)


def test_a_denial_can_require_that_new_buckets_have_no_acls(root):
    condition = {"StringNotEquals": {OWNERSHIP: "BucketOwnerEnforced"}}
    user = root.new_user(allow("s3:*"), deny("s3:CreateBucket", Condition=condition))
    assert creates(user, ObjectOwnership="BucketOwnerEnforced") == OK
    for other in ("ObjectWriter", "BucketOwnerPreferred", "bucketownerenforced"):
        assert creates(user, ObjectOwnership=other) == DENIED
    # As on AWS, a missing header has no default value in a policy.
    assert creates(user) == DENIED


def test_only_a_new_bucket_has_an_ownership(root, bucket):
    condition = {"StringEquals": {OWNERSHIP: "ObjectWriter"}}
    user = root.new_user(allow("s3:*", Condition=condition), allow("s3:PutBucketOwnershipControls"))
    assert creates(user, ObjectOwnership="ObjectWriter") == OK
    assert creates(user, ObjectOwnership="BucketOwnerPreferred") == DENIED

    def add(request, **_):
        request.headers["x-amz-object-ownership"] = "ObjectWriter"

    user.s3.meta.events.register("before-sign.s3", add)
    assert user.writes(bucket) == DENIED


def test_a_bucket_policy_may_have_the_key_if_it_covers_new_buckets(root, bucket):
    def stores(action):
        condition = {"StringEquals": {OWNERSHIP: "ObjectWriter"}}
        resources = [s3_arn(bucket), s3_arn(f"{bucket}/*")]
        policy = document(deny(action, resources, Principal="*", Condition=condition))
        return outcome(root.s3.put_bucket_policy, Bucket=bucket, Policy=policy)

    assert stores("s3:PutObject") == (400, "MalformedPolicy")
    assert stores("s3:*") == OK
    assert root.writes(bucket) == OK


def test_the_namespace_of_a_new_bucket(root):
    condition = {"StringNotEquals": {"s3:x-amz-bucket-namespace": "global"}}
    user = root.new_user(allow("s3:*"), deny("s3:CreateBucket", Condition=condition))
    assert (creates(user, BucketNamespace="global"), creates(user)) == (OK, DENIED)


@pytest.mark.parametrize("key", ABSENT)
def test_a_key_of_a_missing_feature_has_no_value(root, bucket, key):
    user = root.new_user(allow("s3:*"), deny("s3:*", Condition={"Null": {f"s3:{key}": "false"}}))
    assert user.writes(bucket) == OK
