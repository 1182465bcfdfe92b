"""The IAM API: users, groups, keys, roles and policies, with AWS's limits and error codes."""

import json

import pytest

from harness.clients import error_of, fresh_name, refusal
from harness.iam import DENIED, OK, UNKNOWN_KEY, allow, built_in, deny, document, outcome, trust

MISSING = (404, "NoSuchEntity")
EXISTS = (409, "EntityAlreadyExists")
IN_USE = (409, "DeleteConflict")
LIMIT = (409, "LimitExceeded")
INVALID = (400, "ValidationError")
MALFORMED = (400, "MalformedPolicyDocument")
READ = document(allow("s3:GetObject"))
KINDS = ["user", "group", "role"]


def create(root, kind, name, **more):
    """Creates a user, group, role or policy, and returns it as IAM describes it."""
    if kind == "role":
        more["AssumeRolePolicyDocument"] = document(trust(root.arn))
    if kind == "policy":
        more["PolicyDocument"] = READ
    return getattr(root.iam, f"create_{kind}")(**{f"{kind.title()}Name": name}, **more)[
        kind.title()
    ]


def naming(kind, entity):
    """Returns the argument by which calls name an entity."""
    if kind == "policy":
        return {"PolicyArn": entity["Arn"]}
    return {f"{kind.title()}Name": entity[f"{kind.title()}Name"]}


def all_pages(client, operation, field, **arguments):
    pages = client.get_paginator(operation).paginate(**arguments, PaginationConfig={"PageSize": 2})
    return [page[field] for page in pages]


@pytest.mark.cluster
@pytest.mark.parametrize("kind", [*KINDS, "policy"])
def test_entities_are_created_read_and_deleted(root, kind):
    name, title = f"Mixed+=,.@_-{fresh_name()}", kind.title()
    get, delete = getattr(root.iam, f"get_{kind}"), getattr(root.iam, f"delete_{kind}")
    made = create(root, kind, name, Path="/a/b/")
    assert made["Arn"] == f"arn:aws:iam::{root.account}:{kind}/a/b/{name}"

    # Names have no case, but keep their spelling.
    assert refusal(create, root, kind, name.upper()) == EXISTS
    lower = naming(kind, {**made, f"{title}Name": name.lower()})
    found = get(**lower)[title]
    assert (found[f"{title}Name"], found[f"{title}Id"]) == (name, made[f"{title}Id"])

    delete(**lower)
    assert refusal(get, **lower) == refusal(delete, **lower) == MISSING
    assert create(root, kind, name)[f"{title}Id"] != made[f"{title}Id"]


@pytest.mark.parametrize("kind", [*KINDS, "policy"])
def test_bad_names_and_paths_are_refused(root, kind):
    for name in ("", "a b", "a/b", "a*", "ü", "a\0b", "<a>", "x" * 129):
        assert refusal(create, root, kind, name) == INVALID, name
    for path in ("a/", "/a", "/a b/", "/" + "x" * 511 + "/"):
        assert refusal(create, root, kind, fresh_name(), Path=path) == INVALID, path


@pytest.mark.parametrize("kind", [*KINDS, "policy"])
def test_listings_come_in_pages_and_by_path(root, kind):
    path, prefix = f"/{fresh_name()}/", fresh_name()
    names = [f"{prefix}-{letter}" for letter in "aBcDe"]
    for name in reversed(names):
        create(root, kind, name, Path=f"{path}inner/")
    create(root, kind, f"{prefix}-b-elsewhere")

    plural = "policies" if kind == "policy" else f"{kind}s"
    pages = all_pages(root.iam, f"list_{plural}", plural.title(), PathPrefix=path)
    assert [entity[f"{kind.title()}Name"] for page in pages for entity in page] == names
    assert max(map(len, pages)) == 2
    for count in (0, -1, 1001, "many"):
        assert refusal(getattr(root.iam, f"list_{plural}"), MaxItems=count) == INVALID


@pytest.mark.parametrize("kind", KINDS)
def test_inline_policies(root, kind):
    entity = naming(kind, create(root, kind, fresh_name()))
    put, get, delete = (
        getattr(root.iam, f"{verb}_{kind}_policy") for verb in ("put", "get", "delete")
    )
    # IAM returns documents percent-encoded, and boto3 decodes them.
    odd = document(allow("s3:GetObject", "arn:aws:s3:::b/100%25 a+b&<ü>"))
    for name in "abc":
        put(**entity, PolicyName=name, PolicyDocument=READ)
    put(**entity, PolicyName="b", PolicyDocument=odd)
    assert get(**entity, PolicyName="B")["PolicyDocument"] == json.loads(odd)
    pages = all_pages(root.iam, f"list_{kind}_policies", "PolicyNames", **entity)
    assert pages == [["a", "b"], ["c"]]

    assert refusal(getattr(root.iam, f"delete_{kind}"), **entity) == IN_USE
    delete(**entity, PolicyName="b")
    assert refusal(get, **entity, PolicyName="b") == MISSING
    assert refusal(delete, **entity, PolicyName="b") == MISSING


@pytest.mark.parametrize("kind", KINDS)
def test_attached_policies(root, kind):
    name = fresh_name()
    entity = naming(kind, create(root, kind, name))
    attach, detach = (getattr(root.iam, f"{verb}_{kind}_policy") for verb in ("attach", "detach"))
    own = root.new_policy(allow("s3:GetObject"), Path="/team/")
    for arn in (own, own, built_in("readonly")):
        attach(**entity, PolicyArn=arn)
    listed = getattr(root.iam, f"list_attached_{kind}_policies")(**entity)["AttachedPolicies"]
    assert sorted(policy["PolicyArn"] for policy in listed) == [own, built_in("readonly")]
    assert root.iam.get_policy(PolicyArn=own)["Policy"]["AttachmentCount"] == 1
    holders = root.iam.list_entities_for_policy(PolicyArn=own)[f"Policy{kind.title()}s"]
    assert [holder[f"{kind.title()}Name"] for holder in holders] == [name]

    assert refusal(attach, **entity, PolicyArn=f"{own}x") == MISSING
    assert refusal(attach, **entity, PolicyArn=built_in("NoSuchPolicy")) == MISSING
    assert refusal(root.iam.delete_policy, PolicyArn=own) == IN_USE
    assert refusal(getattr(root.iam, f"delete_{kind}"), **entity) == IN_USE
    detach(**entity, PolicyArn=own)
    assert refusal(detach, **entity, PolicyArn=own) == MISSING
    root.iam.delete_policy(PolicyArn=own)


def test_only_the_default_version_of_a_policy_counts(root):
    bucket, user, arn = root.new_bucket(), root.new_user(), root.new_policy(allow("s3:GetObject"))
    iam, policy, closed = root.iam, {"PolicyArn": arn}, document(deny("*"))
    iam.attach_user_policy(UserName=user.name, **policy)
    for _ in range(4):
        iam.create_policy_version(**policy, PolicyDocument=closed)
    assert refusal(iam.create_policy_version, **policy, PolicyDocument=closed) == LIMIT
    assert user.reads(bucket) == OK

    iam.set_default_policy_version(**policy, VersionId="v5")
    assert user.reads(bucket) == DENIED
    assert refusal(iam.delete_policy_version, **policy, VersionId="v5") == IN_USE
    assert refusal(iam.set_default_policy_version, **policy, VersionId="v6") == MISSING

    # The number of a deleted version is not used again.
    iam.delete_policy_version(**policy, VersionId="v4")
    iam.create_policy_version(**policy, PolicyDocument=READ, SetAsDefault=True)
    assert user.reads(bucket) == OK
    versions = iam.list_policy_versions(**policy)["Versions"]
    assert [one["VersionId"] for one in versions if one["IsDefaultVersion"]] == ["v6"]
    old = iam.get_policy_version(**policy, VersionId="v2")["PolicyVersion"]
    assert old["Document"] == json.loads(closed)


def test_ready_made_policies_can_be_read_but_not_changed(root):
    policy = {"PolicyArn": built_in("readonly")}
    version = root.iam.get_policy(**policy)["Policy"]["DefaultVersionId"]
    found = root.iam.get_policy_version(**policy, VersionId=version)["PolicyVersion"]
    assert "s3:ListBucket" in found["Document"]["Statement"][0]["Action"]

    assert refusal(root.iam.delete_policy, **policy) == DENIED
    assert refusal(root.iam.create_policy_version, **policy, PolicyDocument=READ) == DENIED
    assert refusal(create, root, "policy", "ReadOnly") == EXISTS


def test_members_have_the_policies_of_their_group(root):
    bucket, user, group = root.new_bucket(), root.new_user(), root.new_group(allow("s3:GetObject"))
    membership = {"GroupName": group, "UserName": user.name}
    assert user.reads(bucket) == DENIED
    root.iam.add_user_to_group(**membership)
    assert user.reads(bucket) == OK

    # Both keep their membership and the user keeps its key under a new name.
    membership = {"GroupName": fresh_name(), "UserName": fresh_name()}
    root.iam.update_group(GroupName=group, NewGroupName=membership["GroupName"])
    root.iam.update_user(UserName=user.name, NewUserName=membership["UserName"], NewPath="/new/")
    assert user.reads(bucket) == OK
    assert user.arn.endswith(f":user/new/{membership['UserName']}")
    members = root.iam.get_group(GroupName=membership["GroupName"])["Users"]
    assert [member["Arn"] for member in members] == [user.arn]
    groups = root.iam.list_groups_for_user(UserName=membership["UserName"])["Groups"]
    assert [one["GroupName"] for one in groups] == [membership["GroupName"]]

    root.iam.remove_user_from_group(**membership)
    assert user.reads(bucket) == DENIED


def denial_of(call, **arguments):
    """Makes a call that must be denied, and returns the message."""
    error = error_of(call, **arguments)["Error"]
    assert error["Code"] == "AccessDenied", error
    return error["Message"]


@pytest.mark.parametrize("kind", KINDS)
def test_a_denial_does_not_reveal_that_an_entity_exists(root, kind):
    get, name = getattr(root.new_user().iam, f"get_{kind}"), fresh_name()
    entity = {f"{kind.title()}Name": name}
    missing = denial_of(get, **entity)
    assert missing.endswith(f"on resource: {kind} {name}")

    create(root, kind, name.upper(), Path="/secret/")
    assert denial_of(get, **entity) == missing


def test_a_denial_does_not_reveal_the_owner_of_an_access_key(root):
    get, owner = root.new_user().iam.get_access_key_last_used, root.new_user()
    existing = denial_of(get, AccessKeyId=owner.access_key)
    assert existing.endswith(f"on resource: access key {owner.access_key}")

    root.iam.delete_access_key(UserName=owner.name, AccessKeyId=owner.access_key)
    assert denial_of(get, AccessKeyId=owner.access_key) == existing


def test_a_user_cannot_be_renamed_to_another(root):
    first, second = root.new_user(), root.new_user()
    taken = second.name.upper()
    assert refusal(root.iam.update_user, UserName=first.name, NewUserName=taken) == EXISTS
    assert first.arn.endswith(first.name) and second.arn.endswith(second.name)


@pytest.mark.cluster
def test_keys_are_disabled_and_deleted(root):
    bucket, user = root.new_bucket(), root.new_user(allow("s3:GetObject"))
    key = {"UserName": user.name, "AccessKeyId": user.access_key}
    assert user.reads(bucket) == OK
    root.iam.update_access_key(**key, Status="Inactive")
    assert user.reads(bucket) == UNKNOWN_KEY

    listed = root.iam.list_access_keys(UserName=user.name)["AccessKeyMetadata"]
    assert [(one["AccessKeyId"], one["Status"]) for one in listed] == [
        (user.access_key, "Inactive")
    ]
    assert refusal(root.iam.update_access_key, **key, Status="Sleeping") == INVALID
    root.iam.update_access_key(**key, Status="Active")
    assert user.reads(bucket) == OK

    root.iam.delete_access_key(**key)
    assert user.reads(bucket) == UNKNOWN_KEY
    assert refusal(root.iam.delete_access_key, **key) == MISSING


def test_a_user_rotates_its_own_key(root):
    user = root.new_user(allow("iam:*AccessKey*", "arn:aws:iam::*:user/${aws:username}"))
    new = user.iam.create_access_key()["AccessKey"]
    assert new["UserName"] == user.name
    user.iam.delete_access_key(AccessKeyId=user.access_key)
    listed = root.iam.list_access_keys(UserName=user.name)["AccessKeyMetadata"]
    assert [key["AccessKeyId"] for key in listed] == [new["AccessKeyId"]]


@pytest.mark.parametrize("kind", ["user", "role", "policy"])
def test_tags(root, kind):
    tags = [{"Key": "team", "Value": "a & <b>"}, {"Key": "empty", "Value": ""}]
    entity = naming(kind, create(root, kind, fresh_name(), Tags=tags))
    tag, untag = getattr(root.iam, f"tag_{kind}"), getattr(root.iam, f"untag_{kind}")

    def listed():
        found = getattr(root.iam, f"list_{kind}_tags")(**entity)["Tags"]
        return {one["Key"]: one["Value"] for one in found}

    assert listed() == {"team": "a & <b>", "empty": ""}
    tag(**entity, Tags=[{"Key": "team", "Value": "web"}])
    untag(**entity, TagKeys=["empty", "unknown"])
    assert refusal(tag, **entity, Tags=[{"Key": str(n), "Value": ""} for n in range(50)]) == LIMIT
    assert refusal(tag, **entity, Tags=[{"Key": "k" * 129, "Value": ""}]) == INVALID
    assert listed() == {"team": "web"}


def test_a_tag_without_a_value_is_refused(root):
    assert refusal(root.iam.create_user, UserName=fresh_name(), Tags=[{"Key": "team"}]) == INVALID


def test_a_role_is_changed(root):
    name = root.new_role(trust(root.arn), Description="old")["RoleName"]
    trusted = document(trust(root.new_user().arn))
    root.iam.update_role(RoleName=name, Description="new", MaxSessionDuration=7200)
    root.iam.update_assume_role_policy(RoleName=name, PolicyDocument=trusted)
    for seconds in (3599, 43201):
        assert refusal(root.iam.update_role, RoleName=name, MaxSessionDuration=seconds) == INVALID
    assert refusal(root.iam.update_assume_role_policy, RoleName=name, PolicyDocument=READ) == (
        MALFORMED
    )

    role = root.iam.get_role(RoleName=name)["Role"]
    assert (role["Description"], role["MaxSessionDuration"]) == ("new", 7200)
    assert role["AssumeRolePolicyDocument"] == json.loads(trusted)


@pytest.mark.parametrize(
    "text, reason",
    [
        ("{", "Json"),
        ("[]", "first byte"),
        ('{"Statement":' + "[" * 5000, "Json"),
        (document(), "empty"),
        (document(deny("s3:GetObjekt")), "s3:GetObjekt"),
        (document(allow("s3:GetObject", "photos/*")), "photos/*"),
        (document(allow("s3:GetObject", Principal="*")), "Principal"),
        (document(deny("*", Condition={"StringEquals": {"aws:Nothing": "x"}})), "aws:Nothing"),
        (document({"Effect": "Allow", "Action": "s3:GetObject"}), "Resource"),
        (READ.replace('"Effect"', '"Effect": "Deny", "Effect"'), "Effect"),
        (READ.replace("2012-10-17", "2013-10-17"), "version"),
    ],
    ids=range(11),
)
def test_a_malformed_policy_is_refused_with_its_reason(root, text, reason):
    name = fresh_name()
    root.iam.create_user(UserName=name)
    for call, user in (
        (root.iam.put_user_policy, {"UserName": name}),
        (root.iam.create_policy, {}),
    ):
        error = error_of(call, **user, PolicyName=name, PolicyDocument=text)["Error"]
        assert (error["Code"], reason in error["Message"]) == (MALFORMED[1], True), error
    assert root.iam.list_user_policies(UserName=name)["PolicyNames"] == []


def test_oversized_policies_are_refused(root):
    def of_size(size):
        return document(allow("s3:GetObject", f"arn:aws:s3:::b/{'x' * size}"))

    put, user = root.iam.put_user_policy, {"UserName": root.new_user().name}
    for size in (17_000, 30_000):
        assert refusal(put, **user, PolicyName="a", PolicyDocument=of_size(size)) == LIMIT
        assert (
            refusal(root.iam.create_policy, PolicyName="a", PolicyDocument=of_size(size)) == LIMIT
        )

    # The limit is for all inline policies together.
    put(**user, PolicyName="a", PolicyDocument=of_size(9000))
    assert refusal(put, **user, PolicyName="b", PolicyDocument=of_size(9000)) == LIMIT
    assert root.iam.list_user_policies(**user)["PolicyNames"] == ["a"]


def test_a_user_has_ten_keys_groups_and_managed_policies(root):
    iam, user = root.iam, {"UserName": fresh_name()}
    iam.create_user(**user)
    for add in (
        lambda: iam.create_access_key(**user),
        lambda: iam.add_user_to_group(**user, GroupName=root.new_group()),
        lambda: iam.attach_user_policy(**user, PolicyArn=root.new_policy(allow("s3:GetObject"))),
    ):
        assert [outcome(add) for _ in range(11)] == [OK] * 10 + [LIMIT]


def test_what_no_user_has_here_is_empty_or_missing(root):
    """Terraform's `force_destroy` removes all of these before it deletes a user."""
    user, nobody = root.new_user(), {"UserName": fresh_name()}
    named = {"UserName": user.name}
    for operation, element in [
        ("list_ssh_public_keys", "SSHPublicKeys"),
        ("list_mfa_devices", "MFADevices"),
        ("list_signing_certificates", "Certificates"),
        ("list_service_specific_credentials", "ServiceSpecificCredentials"),
    ]:
        call = getattr(root.iam, operation)
        assert call(**named)[element] == call()[element] == []
        assert refusal(call, **nobody) == MISSING
        assert refusal(getattr(user.iam, operation)) == DENIED
    assert root.iam.list_virtual_mfa_devices()["VirtualMFADevices"] == []
    assert refusal(user.iam.list_virtual_mfa_devices) == DENIED

    for operation in [
        "get_login_profile",
        "delete_login_profile",
        "delete_ssh_public_key",
        "delete_signing_certificate",
        "delete_service_specific_credential",
        "deactivate_mfa_device",
        "delete_user_permissions_boundary",
    ]:
        call = getattr(root.iam, operation)
        assert refusal(call, **named) == refusal(call) == MISSING, operation
        assert refusal(getattr(user.iam, operation), **named) == DENIED, operation


def test_what_is_not_built_is_refused_and_not_ignored(root):
    name = fresh_name()
    error = error_of(root.iam.create_login_profile, UserName=name, Password="a password")["Error"]
    assert (error["Code"], "CreateLoginProfile" in error["Message"]) == ("NotImplemented", True)

    # Without its boundary, the entity could get more permissions than its creator wanted.
    for kind in ("user", "role"):
        assert refusal(create, root, kind, name, PermissionsBoundary=built_in("readonly")) == (
            501,
            "NotImplemented",
        )
        assert refusal(getattr(root.iam, f"get_{kind}"), **{f"{kind.title()}Name": name}) == MISSING
