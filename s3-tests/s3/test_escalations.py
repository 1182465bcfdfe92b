"""Attempts to gain permissions. Most are published faults of MinIO and RustFS in the terms of our
API: their service account with its own policy is our session with a session policy.

test_every_operation.py covers the faults in which a route checked a wrong action or none, such as
RustFS's CVE-2026-22042 and GHSA-mm2q-qcmx-gw4w, for every route.
"""

import pytest

from harness.clients import fresh_name, refusal
from harness.iam import DENIED, OK, Caller, allow, built_in, deny, document, outcome, s3_arn, trust
from harness.server import ALT_ACCESS_KEY, ROOT_ACCESS_KEY

MISSING = (404, "NoSuchEntity")
ADMIN = allow("admin:*")
EVERYTHING = document(allow("*"))


def administers(caller):
    status = caller.admin("GET", "om").status
    assert status in (200, 401, 403)
    return status == 200


def import_key(caller, user, access_key):
    key = {"user": user, "access_key": access_key, "secret_key": "chosen by the attacker"}
    return caller.admin("POST", "imported-access-keys", key).status


def test_a_limited_session_cannot_get_unlimited_credentials(root):
    """MinIO's CVE-2025-62506 and RustFS's CVE-2026-22043: for a call about the caller itself, they
    asked only whether the session policy denies it.
    """
    user = root.new_user(allow("*"))
    role = root.new_role(trust("*"), allow("*"), ADMIN)
    for parent in (root, user):
        session = parent.assume(role, allow("s3:GetObject", s3_arn("public/*")))
        assert refusal(session.assume, role) == DENIED
        assert refusal(session.assume, role, allow("*")) == DENIED
        assert refusal(session.session) == DENIED
        assert refusal(session.iam.create_access_key, UserName=user.name) == DENIED
        assert refusal(session.iam.create_access_key) == (400, "ValidationError")
        assert session.admin("POST", "access-keys", {"is_root": True}).status == 403


def test_a_limited_session_cannot_widen_its_own_policy(root):
    """MinIO's CVE-2024-24747: a limited key inherited the admin actions of its parent."""
    arn = root.new_policy(allow("s3:GetObject"))
    role = root.new_role(trust(root.arn), allow("*"), ADMIN)
    session = root.assume(role, PolicyArns=[{"arn": arn}])
    wider = {"PolicyArn": arn, "PolicyDocument": EVERYTHING, "SetAsDefault": True}
    assert refusal(session.iam.create_policy_version, **wider) == DENIED

    assert administers(root.assume(role)) and administers(root.assume(role, ADMIN))
    assert not administers(session)
    assert not administers(root.assume(role, allow("*")))
    assert not administers(root.assume(root.new_role(trust(root.arn), allow("*")), ADMIN))


def test_nobody_else_gets_a_key_of_the_root(root):
    """MinIO's CVE-2022-24842: any user could create a service account for the root."""
    tenant = root.new_account()
    user = tenant.new_user(allow("*"))
    for name in ("root", tenant.name, tenant.account, tenant.access_key):
        assert refusal(user.iam.create_access_key, UserName=name) == MISSING
    assert refusal(user.iam.create_access_key, UserName="") == (400, "ValidationError")
    assert user.iam.create_access_key()["AccessKey"]["UserName"] == user.name
    assert refusal(user.iam.delete_access_key, AccessKeyId=tenant.access_key) == MISSING

    assert refusal(tenant.session().iam.create_access_key) == DENIED
    assert len(tenant.iam.list_access_keys()["AccessKeyMetadata"]) == 1


def test_permission_for_ones_own_keys_reaches_nothing_else(root, raw):
    """MinIO's CVE-2021-43858: the call that changes one's own secret also took a policy. RustFS's
    GHSA-mm2q-qcmx-gw4w: a key was changed without a look at whose it is.
    """
    own = "arn:aws:iam::*:user/${aws:username}"
    user, victim = root.new_user(allow(["iam:*AccessKey*", "iam:UpdateUser"], own)), root.new_user()
    assert refusal(user.iam.create_access_key, UserName=victim.name) == DENIED
    key = {"AccessKeyId": victim.access_key}
    assert refusal(user.iam.get_access_key_last_used, **key) == DENIED
    assert refusal(user.iam.update_access_key, **key, Status="Inactive") == MISSING
    assert refusal(user.iam.delete_access_key, UserName=user.name, **key) == MISSING
    assert refusal(user.iam.update_user, UserName=user.name, NewUserName=fresh_name()) == DENIED

    extra = f"PolicyArn={built_in('AdministratorAccess')}&PolicyName=AdministratorAccess"
    for action in ("UpdateUser", "CreateAccessKey"):
        body = f"Action={action}&UserName={user.name}&{extra}".encode()
        assert raw.request("POST", "/", body=body, signer=user.signer("iam")).status == 200
    assert refusal(user.s3.list_buckets) == DENIED


def test_an_import_gives_no_permissions(root):
    """MinIO's CVE-2024-55949 and RustFS's CVE-2026-22042: a user imported policies for itself."""
    user = root.new_user(allow("*"), allow(["admin:List*", "admin:Get*"]))
    attach = {"attach": {"name": "admin-full", "is_built_in": True}}
    changes = {"changes": [{"kind": "user", "name": user.name, "edits": [attach]}]}
    assert user.admin("POST", "iam/changes", changes).status == 403
    assert import_key(user, user.name, fresh_name()) == 403

    # The call that changes entities does not import keys.
    root.set_policy(user, allow("admin:ChangeEntities"))
    secret = {"Plain": "chosen by the attacker"}
    add = {"key": {"add": {"access_key": fresh_name(), "secret": secret, "expires_ms": None}}}
    changes["changes"][0]["edits"] = [add]
    assert user.admin("POST", "iam/changes", changes).status == 400


def test_an_import_replaces_no_key(root, alt_root):
    """MinIO's CVE-2023-27589: a user with the access key of the root locked the root out."""
    operator, victim = root.new_user(ADMIN), root.new_user(allow("s3:*"))
    for access_key in (ROOT_ACCESS_KEY, ALT_ACCESS_KEY, victim.access_key):
        assert import_key(operator, operator.name, access_key) == 409
    assert operator.admin("DELETE", f"access-keys/{ROOT_ACCESS_KEY}").status == 404
    assert [outcome(one.s3.list_buckets) for one in (root, alt_root, victim)] == [OK] * 3

    # An imported key does not take over a session with the same id either.
    session = victim.session()
    import_key(operator, operator.name, session.access_key)
    assert session.arn == victim.arn


def test_a_user_is_never_taken_for_the_root(root):
    """MinIO's CVE-2021-41137: every user with a long-term key counted as the owner."""
    tenant = root.new_account()
    bucket = tenant.new_bucket()
    for name in ("root", tenant.name, tenant.account, tenant.access_key):
        assert tenant.new_user(name=name).reads(bucket) == DENIED
    assert not administers(root.new_user(name=ROOT_ACCESS_KEY))
    assert not administers(root.session())


def test_a_forwarded_address_counts_only_from_a_trusted_proxy(root, raw):
    """RustFS's CVE-2026-21862."""
    user = root.new_user(allow("*", Condition={"IpAddress": {"aws:SourceIp": "192.0.2.1"}}))
    headers = [("X-Forwarded-For", "192.0.2.1"), ("X-Real-Ip", "192.0.2.1")]
    assert raw.request("GET", "/", headers, signer=user.signer()).status == 403


def test_another_spelling_does_not_get_around_a_denial(root):
    boss = root.new_user(Path="/bosses/").name
    strong = root.new_policy(allow("*"), Path="/strong/")
    forbidden = {"ArnEquals": {"iam:PolicyARN": [strong, built_in("AdministratorAccess")]}}
    user = root.new_user(
        allow("iam:*"),
        deny("iam:*", f"arn:aws:iam::*:user/bosses/{boss}"),
        deny("iam:AttachUserPolicy", Condition=forbidden),
    )
    for name in (boss, boss.upper()):
        assert refusal(user.iam.create_access_key, UserName=name) == DENIED
    assert refusal(user.iam.update_user, UserName=boss, NewPath="/") == DENIED

    front, name = strong.rsplit("/strong/", 1)
    spellings = [strong, f"{front}/{name}", f"{front}/strong/{name.upper()}"]
    spellings += [built_in(name) for name in ("administratoraccess", "x/AdministratorAccess")]
    for arn in spellings:
        answer = refusal(user.iam.attach_user_policy, UserName=user.name, PolicyArn=arn)
        assert answer in (DENIED, MISSING), arn


@pytest.mark.parametrize(
    "statement",
    [
        allow("*"),
        allow(["s3:*", "iam:*", "sts:*"]),
        {"Effect": "Allow", "NotAction": "s3:GetObject", "Resource": "*"},
        {"Effect": "Allow", "NotAction": "admin:GetStatus", "Resource": "*"},
    ],
    ids=range(4),
)
def test_only_a_policy_that_names_admin_actions_allows_them(root, statement):
    user = root.new_user(statement)
    assert not administers(user)
    root.set_policy(user, statement, allow("admin:GetOmOverview"))
    assert administers(user)
    root.set_policy(user, ADMIN, {**statement, "Effect": "Deny"})
    assert administers(user) == ("s3:*" in statement.get("Action", []))


def test_admin_actions_count_only_in_the_first_account(root, alt_root):
    assert not administers(alt_root)
    assert not administers(alt_root.new_user(ADMIN))
    assert not administers(root.assume(alt_root.new_role(trust(root.arn), ADMIN)))


def test_the_iam_api_does_not_lead_to_admin_actions(root):
    user, operator = root.new_user(allow("*")), root.new_user(ADMIN)
    iam, me = user.iam, {"UserName": user.name}
    own = {"PolicyArn": user.new_policy(allow("s3:*"))}
    iam.attach_user_policy(**me, **own)
    group, role = user.new_group(), user.new_role(trust(user.arn))["RoleName"]

    # It cannot write such a policy, in any spelling.
    for action in ("admin:*", "ADMIN:get*", "Admin:?etOmOverview", "\\u0061dmin:*"):
        text = {"PolicyDocument": EVERYTHING.replace('"Action": "*"', f'"Action": "{action}"')}
        assert refusal(iam.put_user_policy, **me, PolicyName="p", **text) == DENIED
        assert refusal(iam.put_group_policy, GroupName=group, PolicyName="p", **text) == DENIED
        assert refusal(iam.put_role_policy, RoleName=role, PolicyName="p", **text) == DENIED
        assert refusal(iam.create_policy, PolicyName=fresh_name(), **text) == DENIED
        assert refusal(iam.create_policy_version, **own, **text) == DENIED
    for action in ("adm*:*", "*:*", "?dmin:*", "admin*"):
        assert refusal(user.set_policy, user, allow(action)) == (400, "MalformedPolicyDocument")

    # It cannot use one that exists, not even by an older version.
    dormant = root.new_policy(ADMIN)
    root.iam.create_policy_version(PolicyArn=dormant, PolicyDocument=EVERYTHING, SetAsDefault=True)
    for arn in (built_in("admin-full"), built_in("admin-monitoring"), dormant):
        assert refusal(iam.attach_user_policy, **me, PolicyArn=arn) == DENIED
        assert refusal(iam.attach_group_policy, GroupName=group, PolicyArn=arn) == DENIED
    assert refusal(iam.set_default_policy_version, PolicyArn=dormant, VersionId="v1") == DENIED

    # It cannot become somebody who has one.
    admins, member = root.new_group(ADMIN), root.new_user()
    root.iam.add_user_to_group(GroupName=admins, UserName=member.name)
    assert refusal(iam.add_user_to_group, GroupName=admins, **me) == DENIED
    for name in (operator.name, member.name):
        assert refusal(iam.create_access_key, UserName=name) == DENIED
    assert administers(member) and not administers(user)


def test_only_the_root_changes_the_groups_and_policies_of_an_admin(root):
    """They name no admin action, but may limit some."""
    limit = {"Effect": "Deny", "NotAction": ["s3:*", "admin:GetOmOverview"], "Resource": "*"}
    iam, operator = root.new_user(allow("*")).iam, {"UserName": root.new_user(ADMIN).name}
    role = {"RoleName": root.new_role(trust(root.account), ADMIN)["RoleName"]}
    group = {"GroupName": root.new_group(limit)}
    direct, of_group, of_role, other = ({"PolicyArn": root.new_policy(limit)} for _ in range(4))
    root.iam.add_user_to_group(**group, **operator)
    root.iam.attach_user_policy(**operator, **direct)
    root.iam.attach_group_policy(**group, **of_group)
    root.iam.attach_role_policy(**role, **of_role)

    text, tags = {"PolicyDocument": document(deny("*"))}, [{"Key": "k", "Value": "v"}]
    attempts = [
        (iam.put_group_policy, {**group, **text, "PolicyName": "more"}),
        (iam.delete_group_policy, {**group, "PolicyName": "own"}),
        (iam.attach_group_policy, {**group, **other}),
        (iam.detach_group_policy, {**group, **of_group}),
        (iam.update_group, {**group, "NewPath": "/other/"}),
        *((iam.create_policy_version, {**one, **text}) for one in (direct, of_group, of_role)),
        (iam.set_default_policy_version, {**direct, "VersionId": "v1"}),
        (iam.remove_user_from_group, {**group, **operator}),
        (iam.tag_user, {**operator, "Tags": tags}),
        (iam.tag_role, {**role, "Tags": tags}),
    ]
    assert [outcome(call, **words) for call, words in attempts] == [DENIED] * len(attempts)

    # Others may share them, and all is open again once no admin depends on it.
    colleague = {"UserName": root.new_user().name}
    iam.add_user_to_group(**group, **colleague)
    iam.attach_user_policy(**colleague, **direct)
    iam.create_policy_version(**other, **text)
    root.iam.delete_user_policy(**operator, PolicyName="own")
    root.iam.delete_role_policy(**role, PolicyName="own")
    assert [outcome(call, **words) for call, words in attempts] == [OK] * len(attempts)


def test_a_session_policy_that_users_can_edit_leaves_no_admin_actions(root):
    role = root.new_role(trust(root.account), ADMIN)
    limit = {"Effect": "Deny", "NotAction": "admin:GetStatus", "Resource": "*"}
    granting, limiting = root.new_policy(ADMIN), root.new_policy(limit)
    session = root.assume(role, PolicyArns=[{"arn": granting}, {"arn": limiting}])

    wider = {"PolicyArn": limiting, "PolicyDocument": EVERYTHING, "SetAsDefault": True}
    root.new_user(allow("*")).iam.create_policy_version(**wider)
    assert not administers(session)
    assert administers(root.assume(role, PolicyArns=[{"arn": granting}]))


def test_one_call_cannot_give_admin_actions_to_a_planted_user(root):
    planted, group = root.new_user(allow("*")).new_user().name, fresh_name()
    attach = {"attach": {"name": "admin-full", "is_built_in": True}}
    for changes in [
        [
            ("group", group, ["create_if_missing", attach]),
            ("user", planted, [{"join_group": group}]),
        ],
        [("user", planted, [{"rename": group}]), ("user", group, [attach])],
    ]:
        changes = [{"kind": kind, "name": name, "edits": edits} for kind, name, edits in changes]
        assert root.admin("POST", "iam/changes", {"changes": changes}).status in (400, 409)


@pytest.mark.parametrize("is_negated", [False, True])
def test_a_name_in_another_case_does_not_get_around_a_restriction(root, is_negated):
    reserved, name = "arn:aws:iam::*:user/svc-*", fresh_name()
    if is_negated:
        user = root.new_user({"Effect": "Allow", "Action": "iam:*", "NotResource": reserved})
    else:
        user = root.new_user(allow("iam:*"), deny("iam:*", reserved))
    for prefix in ("svc-", "SVC-"):
        assert refusal(user.iam.create_user, UserName=prefix + name) == DENIED
    user.iam.create_user(UserName=name)
    assert refusal(user.iam.update_user, UserName=name, NewUserName=f"Svc-{name}") == DENIED


def test_another_account_cannot_take_a_name_that_a_role_trusts(root, alt_root):
    name = fresh_name()
    role = root.new_role(trust("*", Condition={"StringEquals": {"aws:username": name}}))
    own, other = (of.new_user(allow("sts:AssumeRole"), name=name) for of in (root, alt_root))
    assert (outcome(own.assume, role), outcome(other.assume, role)) == (OK, DENIED)


def test_a_role_does_not_lead_to_admin_actions(root):
    user, role = root.new_user(allow("*")), root.new_role(trust(root.account), ADMIN)
    trusting = {"RoleName": role["RoleName"], "PolicyDocument": document(trust("*"))}
    assert refusal(user.iam.update_assume_role_policy, **trusting) == DENIED
    assert administers(root.assume(role))
    assert not administers(user.assume(role))

    # Whoever may edit the trust policy of a role in between could assume that one.
    between = root.new_role(trust(root.account), allow("*"))
    assert not administers(root.assume(between).assume(role))
    assert refusal(root.assume(between).set_policy, user, ADMIN) == DENIED


def test_monitoring_sees_the_cluster_and_nothing_else(root):
    key = root.operate(
        "POST", "access-keys", {"user": fresh_name(), "policies": ["admin-monitoring"]}
    )
    monitor = Caller(root.server, key["access_key"], key["secret_key"])
    assert monitor.admin("GET", "status").status == 200
    for path in ("groups/om/backup", "access-keys", "requests", "volumes/s3v/buckets"):
        assert monitor.admin("GET", path).status == 403
    assert refusal(monitor.s3.list_buckets) == DENIED
