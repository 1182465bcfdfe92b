"""Policies and the block of public access see an ACL in every form in which it can be set."""

import pytest

from harness.clients import refusal
from harness.iam import DENIED, OK, allow, deny, document, outcome, s3_arn
from harness.server import ALT_ID

EVERYBODY = "http://acs.amazonaws.com/groups/global/AllUsers"
BY_ID = {"Type": "CanonicalUser", "ID": ALT_ID}
BY_EMAIL = {"Type": "AmazonCustomerByEmail", "EmailAddress": "alt@example.com"}
PUBLIC = {"Type": "Group", "URI": EVERYBODY}
ACTIONS = ["s3:PutObjectAcl", "s3:PutBucketAcl"]


@pytest.fixture
def bucket(root):
    name = root.new_bucket(ObjectOwnership="ObjectWriter")
    root.s3.delete_public_access_block(Bucket=name)
    return name


def set_acl(caller, bucket, *readers, **headers):
    """Sets the ACL of the bucket and of its object, by a body unless there are headers. Returns the
    outcome, which must be the same for both.
    """
    if not headers:
        owner = {"ID": caller.s3.get_bucket_acl(Bucket=bucket)["Owner"]["ID"]}
        grants = [{"Grantee": reader, "Permission": "READ"} for reader in readers]
        grants.append({"Grantee": {"Type": "CanonicalUser", **owner}, "Permission": "FULL_CONTROL"})
        headers = {"AccessControlPolicy": {"Owner": owner, "Grants": grants}}
    of_bucket = outcome(caller.s3.put_bucket_acl, Bucket=bucket, **headers)
    assert outcome(caller.s3.put_object_acl, Bucket=bucket, Key="k", **headers) == of_bucket
    return of_bucket


def deny_if(root, bucket, condition, actions=ACTIONS):
    resources = [s3_arn(bucket), s3_arn(f"{bucket}/*")]
    statement = deny(actions, resources, Principal="*", Condition=condition)
    root.s3.put_bucket_policy(Bucket=bucket, Policy=document(statement))


def test_a_denial_of_a_canned_acl_holds_for_its_grants(root, bucket):
    deny_if(root, bucket, {"StringEquals": {"s3:x-amz-acl": "public-read"}})
    assert set_acl(root, bucket, ACL="public-read") == DENIED
    assert set_acl(root, bucket, PUBLIC) == set_acl(root, bucket, BY_ID, PUBLIC) == DENIED
    assert set_acl(root, bucket, GrantRead=f'uri="{EVERYBODY}"') == DENIED
    assert set_acl(root, bucket) == set_acl(root, bucket, BY_ID) == OK


def test_a_permission_for_a_canned_acl_holds_for_no_more(root, bucket):
    condition = {"StringEquals": {"s3:x-amz-acl": "public-read"}}
    user = root.new_user(allow("s3:GetBucketAcl"), allow(ACTIONS, Condition=condition))
    assert set_acl(user, bucket, PUBLIC) == OK
    assert set_acl(user, bucket, PUBLIC, BY_ID) == set_acl(user, bucket) == DENIED


@pytest.mark.parametrize("name", [f"id={ALT_ID}", "emailAddress=alt@example.com"])
def test_a_grantee_is_the_same_by_id_and_by_address(root, bucket, name):
    deny_if(root, bucket, {"StringEquals": {"s3:x-amz-grant-read": name}})
    assert set_acl(root, bucket, BY_ID) == set_acl(root, bucket, BY_EMAIL) == DENIED
    assert set_acl(root, bucket, PUBLIC) == OK

    headers = [f"id={ALT_ID}", 'emailAddress="alt@example.com"']
    assert [set_acl(root, bucket, GrantRead=header) for header in headers] == [DENIED] * 2
    deny_if(root, bucket, {"StringNotEquals": {"s3:x-amz-grant-read": name}}, "s3:PutObject")
    assert [root.writes(bucket, GrantRead=header) for header in headers] == [OK] * 2
    assert root.writes(bucket, GrantRead=f"uri={EVERYBODY}") == root.writes(bucket) == DENIED


def test_an_upload_with_a_public_acl_is_not_completed_once_those_are_blocked(root, bucket):
    s3, upload = root.s3, {"Bucket": bucket, "Key": "big"}
    upload["UploadId"] = s3.create_multipart_upload(**upload, ACL="public-read")["UploadId"]
    part = {"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=b"x")["ETag"]}
    upload["MultipartUpload"] = {"Parts": [part]}

    block = {"BlockPublicAcls": True}
    s3.put_public_access_block(Bucket=bucket, PublicAccessBlockConfiguration=block)
    assert refusal(s3.complete_multipart_upload, **upload) == DENIED
    s3.delete_public_access_block(Bucket=bucket)
    assert outcome(s3.complete_multipart_upload, **upload) == OK


def ranges(*firsts):
    return {"IpAddress": {"aws:SourceIp": [f"{first}.0.0.0/8" for first in firsts]}}


@pytest.mark.parametrize(
    ("conditions", "expected"),
    [
        ([{"StringEquals": {"s3:x-amz-server-side-encryption-aws-kms-key-id": "k"}}], DENIED),
        ([ranges(*range(256))], DENIED),
        ([ranges(first) for first in range(20)], DENIED),
        ([ranges(10, 127)] * 20, OK),
    ],
)
def test_a_policy_is_public_if_anybody_can_fulfil_its_conditions(root, conditions, expected):
    bucket = root.new_bucket()
    everybody = allow("s3:PutObject", s3_arn(f"{bucket}/*"), Principal="*")
    policy = document(*({**everybody, "Condition": condition} for condition in conditions))
    assert outcome(root.s3.put_bucket_policy, Bucket=bucket, Policy=policy) == expected
