"""Identity, bucket and session policies are judged together, as on AWS."""

import datetime

import pytest

from harness.admin import admin
from harness.clients import error_of, fresh_name, keys_of, put_by_upload, refusal
from harness.iam import DENIED, OK, allow, built_in, deny, document, outcome, s3_arn, trust
from harness.server import ALT_ID


def share(root, bucket, *statements):
    root.s3.put_bucket_policy(Bucket=bucket, Policy=document(*statements))


def to(principal):
    return {"Principal": {"AWS": principal}}


@pytest.mark.parametrize("is_foreign", [False, True], ids=["same account", "another account"])
def test_identity_and_bucket_policies_together(root, alt_root, is_foreign):
    bucket, home = root.new_bucket(), alt_root if is_foreign else root
    user, objects = home.new_user(), s3_arn(f"{bucket}/*")
    own = {None: allow("s3:ListBucket"), "allow": allow("s3:GetObject"), "deny": deny("s3:Get*")}
    shared = {
        None: allow("s3:PutObject", objects, **to(user.arn)),
        "user": allow("s3:GetObject", objects, **to(user.arn)),
        "account": allow("s3:GetObject", objects, **to(user.account)),
        "deny user": deny("s3:GetObject", objects, **to(user.arn)),
        "deny account": deny("s3:GetObject", objects, **to(user.account)),
    }

    allowed = set()
    for own_name, own_statement in own.items():
        home.set_policy(user, own_statement)
        for shared_name, shared_statement in shared.items():
            share(root, bucket, shared_statement)
            answer = user.reads(bucket)
            assert answer in (OK, DENIED)
            if answer == OK:
                allowed.add((own_name, shared_name))

    both = {("allow", "user"), ("allow", "account")}
    assert allowed == (both if is_foreign else both | {("allow", None), (None, "user")})


def test_a_denial_in_any_policy_decides(root):
    bucket, user = root.new_bucket(), root.new_user(allow("*"))
    group = root.new_group(deny("s3:PutObject", s3_arn(f"{bucket}/inline")))
    managed = root.new_policy(deny("s3:PutObject", s3_arn(f"{bucket}/managed")))
    root.iam.attach_group_policy(GroupName=group, PolicyArn=managed)
    root.iam.add_user_to_group(GroupName=group, UserName=user.name)
    assert [user.writes(bucket, key) for key in ("inline", "managed", "k")] == [DENIED, DENIED, OK]


def test_a_session_can_do_only_what_its_role_and_its_policies_allow(root):
    bucket, user = root.new_bucket(), root.new_user()
    role = root.new_role(trust(user.arn), allow("s3:PutObject", s3_arn(f"{bucket}/role*")))
    managed = root.new_policy(allow("s3:PutObject", s3_arn(f"{bucket}/*managed")))
    session = user.assume(
        role,
        allow("s3:PutObject", s3_arn(f"{bucket}/*inline")),
        deny("s3:PutObject", s3_arn(f"{bucket}/*denied*")),
        PolicyArns=[{"arn": managed}],
    )
    # A bucket policy that names the role does not lift the session's limits.
    share(root, bucket, allow("s3:PutObject", s3_arn(f"{bucket}/shared*"), **to(role["Arn"])))

    allowed = ["role-inline", "role-managed", "shared-inline"]
    for key in [*allowed, "role", "inline", "shared", "role-denied-managed"]:
        assert session.writes(bucket, key) == (OK if key in allowed else DENIED), key


def test_a_session_has_none_of_its_users_permissions(root):
    bucket, user = root.new_bucket(), root.new_user(allow("*"))
    share(root, bucket, allow("s3:GetObject", s3_arn(f"{bucket}/*"), **to(user.arn)))
    assert user.assume(root.new_role(trust(user.arn))).reads(bucket) == DENIED


def test_policy_variables_give_each_user_a_home(root):
    bucket = root.new_bucket()
    anna, bert = root.new_user(Tags=[{"Key": "team", "Value": "*"}]), root.new_user()
    statements = [
        allow("s3:PutObject", s3_arn(bucket + "/home/${aws:username}/*")),
        allow("s3:PutObject", s3_arn(bucket + "/team/${aws:PrincipalTag/team}/*")),
        allow(
            "s3:ListBucket",
            s3_arn(bucket),
            Condition={"StringLike": {"s3:prefix": "home/${aws:username}/*"}},
        ),
    ]
    for user, other in ((anna, bert), (bert, anna)):
        root.set_policy(user, *statements)
        assert user.writes(bucket, f"home/{user.name}/k") == OK
        assert user.writes(bucket, f"home/{other.name}/k") == DENIED
        assert keys_of(user.s3, bucket, Prefix=f"home/{user.name}/") == [f"home/{user.name}/k"]
        assert refusal(keys_of, user.s3, bucket, Prefix="home/") == DENIED

    # A value is no pattern, and a missing one matches nothing.
    assert (anna.writes(bucket, "team/*/k"), anna.writes(bucket, "team/web/k")) == (OK, DENIED)
    assert bert.writes(bucket, "team//k") == DENIED

    # A session has no user name, whatever it calls itself.
    session = anna.assume(root.new_role(trust(anna.arn), *statements), RoleSessionName=bert.name)
    for name in (anna.name, bert.name, ""):
        assert session.writes(bucket, f"home/{name}/k") == DENIED


def test_a_copy_needs_permission_for_its_source(root):
    """RustFS did not check the source of a copied part (CVE-2026-39360)."""
    source, target = root.new_bucket(), root.new_bucket()
    user = root.new_user(allow("s3:*", s3_arn(f"{target}/*")))
    where = {"Bucket": target, "Key": "copy", "CopySource": f"{source}/k"}
    upload = user.s3.create_multipart_upload(Bucket=target, Key="copy")["UploadId"]

    def copies():
        part = outcome(user.s3.upload_part_copy, **where, UploadId=upload, PartNumber=1)
        return outcome(user.s3.copy_object, **where), part

    assert copies() == (DENIED, DENIED)
    root.set_policy(user, allow("s3:GetObject"))
    assert copies() == (DENIED, DENIED)
    root.set_policy(user, allow(["s3:GetObject", "s3:PutObject"]))
    assert copies() == (OK, OK)


def test_an_upload_is_not_open_to_other_users_of_the_account(root):
    bucket = root.new_bucket()
    writer, other = root.new_user(allow("s3:PutObject", s3_arn(f"{bucket}/a/*"))), root.new_user()
    put_by_upload(writer.s3, bucket, "a/whole", b"x")
    upload = {"Bucket": bucket, "Key": "a/k"}
    upload["UploadId"] = writer.s3.create_multipart_upload(**upload)["UploadId"]
    assert refusal(other.s3.upload_part, **upload, PartNumber=1, Body=b"x") == DENIED
    assert refusal(other.s3.list_parts, **upload) == DENIED
    assert refusal(other.s3.abort_multipart_upload, **upload) == DENIED

    # The upload's id does not count under a key that the other user may write.
    root.set_policy(other, allow("s3:*", s3_arn(f"{bucket}/b/*")))
    moved = {**upload, "Key": "b/k"}
    assert refusal(other.s3.upload_part, **moved, PartNumber=1, Body=b"x") == (404, "NoSuchUpload")

    etag = writer.s3.upload_part(**upload, PartNumber=1, Body=b"x")["ETag"]
    root.iam.delete_user_policy(UserName=writer.name, PolicyName="own")
    parts = {"Parts": [{"PartNumber": 1, "ETag": etag}]}
    assert refusal(writer.s3.complete_multipart_upload, **upload, MultipartUpload=parts) == DENIED


def test_each_key_of_a_deletion_is_judged(root, versioned):
    user = root.new_user(allow("s3:DeleteObject", s3_arn(f"{versioned}/a/*")))
    for key in ("a/1", "b/1", "a/2"):
        version = root.s3.put_object(Bucket=versioned, Key=key, Body=b"x")["VersionId"]
    objects = [{"Key": "a/1"}, {"Key": "b/1"}, {"Key": "a/2", "VersionId": version}]
    answer = user.s3.delete_objects(Bucket=versioned, Delete={"Objects": objects})
    errors = {error["Key"]: error["Code"] for error in answer["Errors"]}
    assert errors == {"b/1": "AccessDenied", "a/2": "AccessDenied"}
    assert keys_of(root.s3, versioned) == ["a/2", "b/1"]


def test_conditions_see_the_object_and_the_request(root):
    bucket = root.new_bucket()
    root.writes(bucket, "open", Tagging="class=open")
    is_open = {"StringEquals": {"s3:ExistingObjectTag/class": "open"}}
    user = root.new_user(allow("s3:GetObject", Condition=is_open))
    assert (user.reads(bucket, "open"), user.reads(bucket)) == (OK, DENIED)

    role = root.new_role(trust(user.arn), allow("*"))
    session = user.assume(role, allow("s3:GetObject", Condition=is_open))
    assert (session.reads(bucket, "open"), session.reads(bucket)) == (OK, DENIED)

    root.set_policy(user, allow("*"), deny("s3:GetObject", Condition=is_open))
    assert (user.reads(bucket, "open"), user.reads(bucket)) == (DENIED, OK)
    copy = {"Bucket": bucket, "Key": "copy", "CopySource": f"{bucket}/open"}
    assert refusal(user.s3.copy_object, **copy) == DENIED

    for network, expected in (("127.0.0.0/8", OK), ("192.0.2.0/24", DENIED)):
        root.set_policy(user, allow("*", Condition={"IpAddress": {"aws:SourceIp": network}}))
        assert (user.reads(bucket), outcome(user.iam.get_user)) == (expected, expected)


def test_only_those_who_may_list_learn_that_a_key_is_missing(root):
    bucket, user = root.new_bucket(), root.new_user(allow("s3:GetObject"))
    assert user.reads(bucket, "missing") == DENIED
    root.set_policy(user, allow(["s3:GetObject", "s3:ListBucket"]))
    assert user.reads(bucket, "missing") == (404, "NoSuchKey")


@pytest.mark.parametrize(
    "arguments, actions",
    [
        (
            {"ObjectLockEnabledForBucket": True},
            ["s3:PutBucketObjectLockConfiguration", "s3:PutBucketVersioning"],
        ),
        (
            {"ObjectOwnership": "ObjectWriter", "GrantRead": f"id={ALT_ID}"},
            ["s3:PutBucketOwnershipControls", "s3:PutBucketAcl"],
        ),
        (
            {"CreateBucketConfiguration": {"Tags": [{"Key": "a", "Value": "b"}]}},
            ["s3:TagResource"],
        ),
    ],
    ids=["lock", "acl", "tags"],
)
def test_the_settings_of_a_new_bucket_need_their_own_permissions(root, arguments, actions):
    name, user = fresh_name(), root.new_user()
    for action in actions:
        root.set_policy(user, allow("s3:*"), deny(action))
        assert refusal(user.s3.create_bucket, Bucket=name, **arguments) == DENIED, action
    root.set_policy(user, allow(["s3:CreateBucket", *actions]))
    user.s3.create_bucket(Bucket=name, **arguments)


def test_a_users_bucket_belongs_to_its_account(root):
    name = fresh_name()
    user = root.new_user(allow("s3:CreateBucket", s3_arn(name)))
    assert refusal(user.s3.create_bucket, Bucket=f"{name}-2") == DENIED
    user.s3.create_bucket(Bucket=name)
    assert user.writes(name) == DENIED
    assert root.writes(name, ExpectedBucketOwner=root.account) == OK
    assert [one["Name"] for one in root.s3.list_buckets(Prefix=name)["Buckets"]] == [name]


def test_an_acl_for_an_account_needs_a_policy_of_its_user(root, alt_root):
    bucket = root.new_bucket(ObjectOwnership="ObjectWriter", GrantRead=f"id={ALT_ID}")
    user = alt_root.new_user()
    assert refusal(keys_of, user.s3, bucket) == DENIED
    alt_root.set_policy(user, allow("s3:*"))
    assert (keys_of(user.s3, bucket), user.writes(bucket)) == (["k"], DENIED)


def test_only_the_root_can_remove_a_bucket_policy_that_denies_it(root):
    bucket, user = root.new_bucket(), root.new_user(allow("*"))
    share(root, bucket, deny("s3:*", [s3_arn(bucket), s3_arn(f"{bucket}/*")], Principal="*"))
    assert refusal(user.s3.delete_bucket_policy, Bucket=bucket) == DENIED
    root.s3.delete_bucket_policy(Bucket=bucket)


def test_governance_is_bypassed_only_with_permission(root, locked):
    """MinIO ignored a denial of this action (CVE-2023-25812)."""
    until = datetime.datetime.now(datetime.timezone.utc) + datetime.timedelta(days=1)
    lock = {"ObjectLockMode": "GOVERNANCE", "ObjectLockRetainUntilDate": until}
    version = {"Bucket": locked, "Key": "k"}
    version["VersionId"] = root.s3.put_object(**version, **lock)["VersionId"]
    user = root.new_user(allow("*"), deny("s3:BypassGovernanceRetention"))
    assert refusal(user.s3.delete_object, **version, BypassGovernanceRetention=True) == DENIED
    root.set_policy(user, allow("*"))
    user.s3.delete_object(**version, BypassGovernanceRetention=True)


def test_a_link_does_not_get_around_a_users_denial(root):
    bucket, link = root.new_bucket(), fresh_name()
    root.operate("POST", "volumes/s3v/buckets", {"name": link, "source": ["s3v", bucket]})
    user = root.new_user(allow("*"))
    assert user.reads(link) == OK
    root.set_policy(user, allow("*"), deny("s3:GetObject", s3_arn(f"{bucket}/*")))
    assert user.reads(link) == DENIED


@pytest.mark.parametrize(
    "name, expected",
    [("readonly", [OK, DENIED]), ("writeonly", [DENIED, OK]), ("readwrite", [OK, OK])],
)
def test_ready_made_policies_neither_create_nor_publish_buckets(root, name, expected):
    bucket, user = root.new_bucket(), root.new_user()
    root.iam.attach_user_policy(UserName=user.name, PolicyArn=built_in(name))
    assert [user.reads(bucket), user.writes(bucket)] == expected
    assert refusal(user.s3.create_bucket, Bucket=fresh_name()) == DENIED
    assert refusal(user.s3.delete_public_access_block, Bucket=bucket) == DENIED


def test_older_policies_that_name_users_of_the_configuration_keep_their_meaning(root, alt_root):
    bucket, namesake = root.new_bucket(), root.new_user(name=ALT_ID)
    objects, old_arn = s3_arn(f"{bucket}/*"), f"arn:aws:iam::{ALT_ID}:user/{ALT_ID}"
    principals = [{"CanonicalUser": ALT_ID}, {"AWS": ALT_ID}, {"AWS": old_arn}]
    principals += [{"AWS": f"arn:aws:iam::{ALT_ID}:root"}, {"AWS": f"arn:aws:iam:::user/{ALT_ID}"}]
    for principal in principals:
        share(root, bucket, allow("s3:GetObject", objects, Principal=principal))
        assert (alt_root.reads(bucket), namesake.reads(bucket)) == (OK, DENIED), principal

    shared = allow("s3:GetObject", objects, **to(ALT_ID))
    values = {"userid": ALT_ID, "username": ALT_ID, "PrincipalAccount": ALT_ID}
    for key, value in {**values, "PrincipalArn": old_arn, "PrincipalType": "User"}.items():
        for operator, expected in (("StringEquals", DENIED), ("StringNotEquals", OK)):
            condition = {operator: {f"aws:{key}": value}}
            share(root, bucket, shared, deny("s3:*", objects, Principal="*", Condition=condition))
            assert alt_root.reads(bucket) == expected, condition

    share(root, bucket, allow("s3:PutObject", s3_arn(bucket + "/${aws:username}"), **to(ALT_ID)))
    assert alt_root.writes(bucket, ALT_ID) == OK


def test_an_iam_user_cannot_take_the_name_that_an_older_policy_trusts(root):
    bucket, stranger = root.new_bucket(), root.new_account()
    is_itself = {"StringEquals": {"aws:username": ALT_ID}}
    user = stranger.new_user(allow("*", Condition=is_itself), name=ALT_ID)
    root.s3.delete_public_access_block(Bucket=bucket)
    for key in ("aws:username", "aws:userid", "aws:PrincipalAccount"):
        condition = {"StringEquals": {key: ALT_ID}}
        everybody = allow("s3:GetObject", s3_arn(f"{bucket}/*"), Principal="*", Condition=condition)
        share(root, bucket, everybody)
        assert user.reads(bucket) == DENIED, key

    homes = s3_arn(bucket + "/${aws:username}/*")
    share(root, bucket, allow("s3:PutObject", homes, **to([ALT_ID, stranger.account])))
    assert user.writes(bucket, f"{ALT_ID}/k") == DENIED
    assert user.writes(bucket, f"{stranger.account}:{ALT_ID}/k") == OK


def test_operators_learn_which_statement_decides(server, root):
    bucket, user = root.new_bucket(), root.new_user(allow("s3:GetObject", Sid="Reading"))
    group = root.new_group(allow("s3:ListBucket"), deny("s3:DeleteObject", Sid="KeepAll"))
    root.iam.add_user_to_group(GroupName=group, UserName=user.name)

    def check(action, who=user.name):
        words = ["--user", who, "--action", action, "--resource", f"s3://{bucket}/k"]
        return admin(server, "access", "check", *words)

    def explain(call):
        answer = error_of(call, Bucket=bucket, Key="k")
        assert answer["Error"]["Message"] == "Access Denied"
        return admin(server, "access", "explain", answer["ResponseMetadata"]["RequestId"])

    reading = f'allowed: statement 1 ("Reading") of the inline policy own of user {user.name} '
    assert check("s3:GetObject").startswith(reading)
    assert check("s3:GetObject", user.arn).startswith(reading)
    assert check("s3:PutObject").startswith("denied: no policy of ")
    denial = f'statement 2 ("KeepAll") of the inline policy own of group {group} denies'
    assert denial in check("s3:DeleteObject")
    assert denial in explain(user.s3.delete_object)

    role = root.new_role(trust(user.arn), allow("*"))
    session = user.assume(role, deny("s3:GetObject", Sid="Narrow"))
    assert '("Narrow") of the inline session policy denies' in explain(session.s3.get_object)
    assert "no session policy allows s3:PutObject" in explain(session.s3.put_object)
