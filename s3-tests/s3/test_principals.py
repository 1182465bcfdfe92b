"""A bucket or trust policy stands for the users and roles that had its names when it was put."""

import json
import pathlib
import tarfile

import pytest

from harness.clients import fresh_name
from harness.iam import DENIED, OK, Caller, allow, deny, document, outcome, s3_arn, trust
from harness.server import ALT_ID, SMALL_SIZES, merged

KEPT = pathlib.Path(__file__).parents[1] / "faults/directories/0.4.0-upgraded-policies.tar.xz"
KEPT_CONFIG = merged(SMALL_SIZES, {"node": {"name": "kept"}})
NOTHING, READ = allow("s3:GetBucketTagging"), allow("s3:GetObject")


def share(root, bucket, *statements):
    resources = {"Resource": s3_arn(f"{bucket}/*")}
    text = document(*(statement | resources for statement in statements))
    return outcome(root.s3.put_bucket_policy, Bucket=bucket, Policy=text)


def to(principal, statement=READ):
    return statement | {"Principal": {"AWS": principal}}


def policy_of(root, bucket):
    return root.s3.get_bucket_policy(Bucket=bucket)["Policy"]


def named(policy):
    """Returns the principals of all statements."""
    statements = (json.loads(policy) if isinstance(policy, str) else policy)["Statement"]
    return [statement["Principal"]["AWS"] for statement in statements]


def id_of(caller):
    return caller.sts.get_caller_identity()["UserId"]


def replace(root, user, *statements):
    """Deletes a user, and returns a new one with its name."""
    root.remove_user(user)
    return root.new_user(*statements, name=user.name)


def test_a_new_user_does_not_inherit_a_grant(root):
    bucket, user = root.new_bucket(), root.new_user(NOTHING)
    old_id = id_of(user)
    by_name = {"Condition": {"ArnEquals": {"aws:PrincipalArn": user.arn}}}
    text = json.dumps({"Statement": [to(user.arn, allow("s3:*", s3_arn(f"{bucket}/*"))) | by_name]})
    root.s3.put_bucket_policy(Bucket=bucket, Policy=text)
    assert (user.reads(bucket), policy_of(root, bucket)) == (OK, text)

    heir = replace(root, user, NOTHING)
    shown = policy_of(root, bucket)
    assert (heir.reads(bucket), named(shown)) == (DENIED, [old_id])
    assert json.loads(shown)["Statement"][0]["Condition"] == by_name["Condition"]
    root.s3.put_bucket_policy(Bucket=bucket, Policy=shown)
    assert (heir.reads(bucket), policy_of(root, bucket)) == (DENIED, shown)
    assert share(root, root.new_bucket(), to(old_id)) == (400, "MalformedPolicy")

    root.s3.put_bucket_policy(Bucket=bucket, Policy=text)
    assert heir.reads(bucket) == OK


def test_a_grant_follows_a_renamed_user(root):
    bucket, user, name = root.new_bucket(), root.new_user(), fresh_name()
    assert share(root, bucket, to(user.arn)) == OK
    root.iam.update_user(UserName=user.name, NewUserName=name, NewPath="/moved/")
    assert (user.reads(bucket), root.new_user(name=user.name).reads(bucket)) == (OK, DENIED)
    assert named(policy_of(root, bucket)) == [f"arn:aws:iam::{root.account}:user/moved/{name}"]


def test_a_denial_holds_for_the_id_and_for_the_name(root):
    bucket, user, name = root.new_bucket(), root.new_user(READ), fresh_name()
    assert share(root, bucket, to(user.arn, deny("s3:GetObject"))) == OK
    root.iam.update_user(UserName=user.name, NewUserName=name)
    heir = root.new_user(READ, name=user.name.upper())
    assert (user.reads(bucket), heir.reads(bucket)) == (DENIED, DENIED)

    user.name = name
    root.remove_user(user)
    for _ in range(2):
        root.s3.put_bucket_policy(Bucket=bucket, Policy=policy_of(root, bucket))
        assert (heir.reads(bucket), root.new_user(READ).reads(bucket)) == (DENIED, OK)


def test_a_new_user_does_not_inherit_an_exemption(root):
    bucket, user = root.new_bucket(), root.new_user(READ)
    assert share(root, bucket, deny("s3:GetObject", NotPrincipal={"AWS": user.arn})) == OK
    assert user.reads(bucket) == OK
    assert replace(root, user, READ).reads(bucket) == DENIED


@pytest.mark.parametrize("is_session", [False, True], ids=["role", "session"])
def test_a_new_role_does_not_inherit_a_grant(root, is_session):
    bucket, user = root.new_bucket(), root.new_user()
    role = root.new_role(trust(user.arn), NOTHING)
    session = user.assume(role)
    shown = id_of(session) if is_session else role["RoleId"]
    assert share(root, bucket, to(session.arn if is_session else role["Arn"])) == OK
    assert session.reads(bucket) == OK
    other = user.assume(role, RoleSessionName="other")
    assert other.reads(bucket) == (DENIED if is_session else OK)

    root.remove_role(role)
    heir = user.assume(root.new_role(trust(user.arn), name=role["RoleName"]))
    assert (heir.reads(bucket), named(policy_of(root, bucket))) == (DENIED, [shown])


def test_a_new_user_does_not_inherit_trust(root):
    user, path = root.new_user(NOTHING), f"/{fresh_name()}/"
    old_id, role = id_of(user), root.new_role(trust(user.arn), Path=path)
    name = {"RoleName": role["RoleName"]}
    assert outcome(user.assume, role) == OK

    heir = replace(root, user)
    for shown in [
        root.iam.get_role(**name)["Role"]["AssumeRolePolicyDocument"],
        root.iam.list_roles(PathPrefix=path)["Roles"][0]["AssumeRolePolicyDocument"],
        root.operate("GET", "iam/entity", kind="role", name=role["RoleName"])["trust_policy"][
            "text"
        ],
    ]:
        assert (outcome(heir.assume, role), named(shown)) == (DENIED, [old_id])
        text = shown if isinstance(shown, str) else json.dumps(shown)
        root.iam.update_assume_role_policy(**name, PolicyDocument=text)
    assert outcome(heir.assume, role) == DENIED

    root.iam.update_assume_role_policy(**name, PolicyDocument=document(trust(heir.arn)))
    assert outcome(heir.assume, role) == OK


def test_a_trust_policy_names_nobody_who_is_missing(root):
    prefix = f"arn:aws:iam::{root.account}"
    session = f"arn:aws:sts::{root.account}:assumed-role/missing/job"
    for missing in (f"{prefix}:user/missing", f"{prefix}:role/missing", session, "AIDA" + "A" * 17):
        assert outcome(root.new_role, trust(missing)) == (400, "MalformedPolicyDocument"), missing


def test_a_denial_of_an_account_by_a_wildcard_holds_for_its_users(root, alt_root):
    bucket, user = root.new_bucket(), alt_root.new_user(READ)
    for key in ("aws:userid", "aws:username"):
        for pattern, expected in ((ALT_ID[:5] + "*", DENIED), ("other-*", OK)):
            denial = deny("s3:GetObject", Condition={"StringLike": {key: pattern}})
            assert share(root, bucket, to(ALT_ID), to("*", denial)) == OK
            assert (alt_root.reads(bucket), user.reads(bucket)) == (expected, expected), key


def test_legacy_policies_stand_for_the_principals_at_the_upgrade(make_server):
    """The fixture's bucket policy and trust policy name the users `stays`, `leaves`, `moves` and
    `gone` by ARN only. The last one was deleted before the upgrade, and is also denied deletions.
    """
    server = make_server(KEPT_CONFIG)
    with tarfile.open(KEPT) as archive:
        archive.extractall(server.directory)
    root = Caller(server.start())

    # Nothing has read the policies before the names change hands.
    left_id = root.iam.get_user(UserName="leaves")["User"]["UserId"]
    root.iam.delete_user(UserName="leaves")
    root.iam.update_user(UserName="moves", NewUserName="moved")
    root.iam.create_user(UserName="sneaks")
    root.iam.update_user(UserName="sneaks", NewUserName="moves")
    heirs = [root.new_user(allow("s3:DeleteObject"), name=name) for name in ("leaves", "gone")]
    expected = {root.new_key(name): OK for name in ("stays", "moved")}
    expected |= {user: DENIED for user in [*heirs, root.new_key("moves")]}

    for _ in range(2):
        role = root.iam.get_role(RoleName="kept")["Role"]
        for user, result in expected.items():
            assert (user.reads("kept"), outcome(user.assume, role)) == (result, result), user.name
        deletes = [outcome(heir.s3.delete_object, Bucket="kept", Key="other") for heir in heirs]
        assert deletes == [OK, DENIED]

        shown, trusted = policy_of(root, "kept"), role["AssumeRolePolicyDocument"]
        stays, leaves, moves, gone, _ = named(shown)
        assert named(trusted) == [[stays, leaves, moves, gone]]
        assert (stays.split("/")[1], leaves, moves.split("/")[1]) == ("stays", left_id, "moved")
        assert gone.startswith("AIDA")
        root.s3.put_bucket_policy(Bucket="kept", Policy=shown)
        root.iam.update_assume_role_policy(RoleName="kept", PolicyDocument=json.dumps(trusted))
