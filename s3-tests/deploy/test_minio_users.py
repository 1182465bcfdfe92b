"""Users, sessions and service accounts as MinIO has them. Most tests also run against MinIO."""

import json
import xml.etree.ElementTree as xml

import pytest

from harness.clients import fresh_name
from harness.iam import DENIED, OK, Caller, allow, deny, document, outcome, s3_arn, trust
from harness.minio import DropIn, Mc, assume_own_rights, own_session
from harness.raw import Raw
from harness.server import ROOT_ACCESS_KEY

needs_mc = pytest.mark.slow


@pytest.fixture(scope="module")
def ours(tmp_path_factory):
    server = DropIn(tmp_path_factory.mktemp("ours"))
    try:
        yield server.start()
    finally:
        server.end()


def new_user(server, *statements, policy=None):
    """Creates a user with `mc`. The statements become a policy with the user's name."""
    mc, name = Mc(server), fresh_name()
    mc(f"admin user add m {name} a-password")
    if statements:
        mc(f"admin policy create m {name} policy.json", document(*statements))
    mc(f"admin policy attach m {policy or name} --user {name}")
    return Caller(server, name, "a-password")


def new_service_account(parent, *statements):
    words = f"admin user svcacct add m {parent.access_key}"
    words += " --policy policy.json" if statements else ""
    [keys] = Mc(parent.server).json(words, document(*statements))
    return Caller(parent.server, keys["accessKey"], keys["secretKey"])


def bucket_names(caller):
    return [bucket["Name"] for bucket in caller.s3.list_buckets()["Buckets"]]


def is_refused(result):
    return result[0] == 403


@needs_mc
def test_sessions_and_service_accounts_have_minios_principal_type(either):
    root, user = Caller(either), new_user(either, policy="readwrite")
    bucket = root.new_bucket()
    for parent, expected in ((user, "AssumedRole"), (root, "Account")):
        for kind in ("User", "AssumedRole", "Account"):
            condition = {"StringEquals": {"aws:principaltype": kind}}
            only = allow("s3:GetObject", s3_arn("*"), Condition=condition)
            session = own_session(parent, Policy=document(only))
            found = [it.reads(bucket) for it in (session, new_service_account(parent, only))]
            assert found == [OK if kind == expected else DENIED] * 2, (expected, kind)


@needs_mc
def test_a_session_survives_a_script_that_adds_its_user_again(either):
    bucket, user = Caller(either).new_bucket(), new_user(either, policy="readwrite")
    session = own_session(user)
    Mc(either)(f"admin user add m {user.access_key} a-password")
    assert session.reads(bucket) == OK

    Mc(either)(f"admin user add m {user.access_key} another-password")
    assert is_refused(user.reads(bucket))
    assert either.is_minio or is_refused(session.reads(bucket))


@needs_mc
@pytest.mark.parametrize(
    "role",
    [
        {},
        {"RoleArn": "arn:xxx:xxx:xxx:xxxx", "RoleSessionName": "anything at all"},
        {"RoleArn": "arn:aws:iam::123456789012:role/dummy", "DurationSeconds": "604800"},
        {"RoleArn": "arn:minio:iam:::role/dummy", "ExternalId": "x"},
    ],
    ids=["none", "xxx", "aws", "dummy"],
)
def test_a_session_without_a_role_has_the_callers_rights_cut_by_its_policy(either, role):
    root = Caller(either)
    own, other = root.new_bucket(), root.new_bucket()
    user = new_user(either, allow("s3:*", s3_arn(f"{own}/*")))
    whole = own_session(user, **role)
    assert (whole.reads(own), whole.writes(own), whole.reads(other)) == (OK, OK, DENIED)

    policy = document(allow("s3:GetObject", s3_arn("*")))
    cut = own_session(user, Policy=policy, **role)
    assert (cut.reads(own), cut.writes(own), cut.reads(other)) == (OK, DENIED, DENIED)
    of_root = own_session(root, Policy=policy, **role)
    assert (of_root.reads(other), of_root.writes(other)) == (OK, DENIED)
    assert outcome(of_root.s3.delete_bucket_policy, Bucket=own) == DENIED


@needs_mc
def test_sessions_and_service_accounts_begin_no_session(either):
    root, user = Caller(either), new_user(either, policy="readwrite")
    for parent in (root, user):
        for caller in (own_session(parent), new_service_account(parent)):
            assert assume_own_rights(caller).status == 403


@needs_mc
@pytest.mark.parametrize("verb", ["disable", "remove"])
def test_sessions_and_service_accounts_end_with_their_user(either, verb):
    bucket, user = Caller(either).new_bucket(), new_user(either, policy="readwrite")
    derived = [own_session(user), new_service_account(user)]
    derived.append(new_service_account(user, allow("s3:*", s3_arn("*"))))
    assert [caller.reads(bucket) for caller in derived] == [OK] * 3

    Mc(either)(f"admin user {verb} m {user.access_key}")
    assert all(is_refused(caller.reads(bucket)) for caller in derived)
    if verb == "disable":
        Mc(either)(f"admin user enable m {user.access_key}")
        assert [caller.reads(bucket) for caller in derived[1:]] == [OK] * 2
    elif not either.is_minio:
        # On MinIO, a new user with the same name revives some of them.
        Mc(either)(f"admin user add m {user.access_key} a-password")
        Mc(either)(f"admin policy attach m readwrite --user {user.access_key}")
        assert all(is_refused(caller.reads(bucket)) for caller in derived)


@needs_mc
def test_a_service_account_needs_its_policy_and_its_parents_present_rights(either):
    root, mc = Caller(either), Mc(either)
    first, second = root.new_bucket(), root.new_bucket()
    user = new_user(either, allow("s3:*", s3_arn(f"{first}/*")))
    reader = new_service_account(user, allow("s3:GetObject", s3_arn("*")))
    assert (reader.reads(first), reader.writes(first), reader.reads(second)) == (OK, DENIED, DENIED)

    moved = document(allow("s3:*", s3_arn(f"{second}/*")))
    mc(f"admin policy create m {user.access_key} policy.json", moved)
    assert (reader.reads(first), reader.reads(second)) == (DENIED, OK)

    # A new secret keeps the status and the policy. MinIO drops the policy at each change that does
    # not give it again, even at `disable` and `enable`.
    edit = f"admin user svcacct edit m {reader.access_key}"
    mc(f"admin user svcacct disable m {reader.access_key}")
    mc(f"{edit} --secret-key another-secret")
    renewed = Caller(either, reader.access_key, "another-secret")
    assert is_refused(renewed.reads(second))
    mc(f"admin user svcacct enable m {reader.access_key}")
    assert renewed.reads(second) == OK
    assert renewed.writes(second) == (OK if either.is_minio else DENIED)
    assert is_refused(reader.reads(second))

    mc(f"{edit} --policy policy.json", document(allow("s3:PutObject", s3_arn("*"))))
    assert (renewed.reads(second), renewed.writes(second)) == (DENIED, OK)
    mc(f"admin user svcacct rm m {reader.access_key}")
    assert is_refused(renewed.writes(second))


@needs_mc
def test_the_policy_of_a_service_account_limits_the_root(either):
    root = Caller(either)
    own, other = root.new_bucket(), root.new_bucket()
    app = new_service_account(root, allow("s3:*", s3_arn(f"{own}/*")))
    assert (app.reads(own), app.reads(other), bucket_names(app)) == (OK, DENIED, [own])
    assert outcome(app.s3.get_bucket_policy, Bucket=other) == DENIED
    assert outcome(app.s3.create_bucket, Bucket=fresh_name()) == DENIED
    assert new_service_account(root).new_bucket() in bucket_names(root)


@needs_mc
def test_a_parent_has_many_service_accounts_and_a_listing_has_many_fragments(either):
    mc, user = Mc(either), new_user(either, policy="readonly")
    words = f"admin user svcacct add m {user.access_key} --description {'d' * 250}"
    made = {mc.json(words)[0]["accessKey"] for _ in range(45)}
    listed = mc.json(f"admin user svcacct ls m {user.access_key}")
    assert {account["accessKey"] for account in listed} == made
    mc(f"admin user rm m {user.access_key}")
    assert not mc.works(f"admin user svcacct info m {made.pop()}")


@needs_mc
def test_a_disabled_group_refuses_its_members(either):
    bucket, group, mc = Caller(either).new_bucket(), fresh_name(), Mc(either)
    user = new_user(either, policy="readwrite")
    mc(f"admin group add m {group} {user.access_key}")
    mc(f"admin group disable m {group}")
    assert user.reads(bucket) == DENIED
    mc(f"admin group enable m {group}")
    assert user.reads(bucket) == OK


@needs_mc
@pytest.mark.parametrize("policy", ["readonly", "readwrite", "consoleAdmin"])
def test_a_detached_policy_allows_nothing(either, policy):
    bucket, user = Caller(either).new_bucket(), new_user(either, policy=policy)
    assert user.reads(bucket) == OK
    Mc(either)(f"admin policy detach m {policy} --user {user.access_key}")
    assert user.reads(bucket) == DENIED


@needs_mc
def test_the_old_call_replaces_all_policies(either):
    bucket, user = Caller(either).new_bucket(), new_user(either, policy="readwrite")
    query = f"isGroup=false&policyName=readonly&userOrGroup={user.access_key}"
    target = f"/minio/admin/v3/set-user-or-group-policy?{query}"
    assert Raw(either.address).request("PUT", target).status == 200
    assert (user.reads(bucket), user.writes(bucket)) == (OK, DENIED)


@needs_mc
def test_a_user_lists_the_buckets_that_it_may_list_or_locate(either):
    root = Caller(either)
    listed, located, read, _ = (root.new_bucket() for _ in range(4))
    reading = allow("s3:GetObject", s3_arn(f"{read}/*"))
    user = new_user(
        either,
        allow("s3:*", s3_arn(f"{listed}/*")),
        allow("s3:GetBucketLocation", s3_arn(located)),
        reading,
    )
    assert bucket_names(user) == sorted([listed, located])
    assert outcome(new_user(either, reading).s3.list_buckets) == DENIED


@needs_mc
def test_an_upload_with_tags_needs_only_put_object(either):
    root = Caller(either)
    bucket, user = root.new_bucket(), new_user(either, policy="writeonly")
    assert user.writes(bucket, Tagging="a=b") == OK
    assert root.s3.get_object_tagging(Bucket=bucket, Key="k")["TagSet"] == [
        {"Key": "a", "Value": "b"}
    ]
    assert outcome(user.s3.create_multipart_upload, Bucket=bucket, Key="k", Tagging="a=b") == OK
    tagging = {"TagSet": [{"Key": "a", "Value": "c"}]}
    assert outcome(user.s3.put_object_tagging, Bucket=bucket, Key="k", Tagging=tagging) == DENIED


@needs_mc
def test_a_reader_learns_that_a_key_is_missing(either):
    bucket = Caller(either).new_bucket()
    assert new_user(either, policy="readonly").reads(bucket, "missing") == (404, "NoSuchKey")
    user = new_user(either, allow("s3:GetObject", s3_arn(f"{bucket}/open/*")))
    assert user.reads(bucket, "open/missing") == (404, "NoSuchKey")
    assert user.reads(bucket, "missing") == DENIED


@needs_mc
def test_a_policy_may_have_minios_actions_and_a_principal(either):
    bucket = Caller(either).new_bucket()
    actions = ["s3:GetObject", "s3:ListenBucketNotification", "s3:ForceDeleteBucket"]
    user = new_user(
        either,
        allow(actions, s3_arn(f"{bucket}/*"), Principal={"AWS": ["*"]}),
        allow("s3:*", s3_arn("home/${jwt:preferred_username}/*")),
        {"Effect": "Allow", "Action": ["admin:Prometheus"]},
    )
    assert (user.reads(bucket), user.writes(bucket)) == (OK, DENIED)
    [info] = Mc(either).json(f"admin policy info m {user.access_key}")
    assert set(info["policyInfo"]["Policy"]["Statement"][0]["Action"]) == set(actions)


@needs_mc
def test_a_quota_refuses_a_larger_upload(either):
    root, mc = Caller(either), Mc(either)
    large = dict(Bucket=root.new_bucket(), Key="large", Body=bytes(2 << 20))
    mc(f"quota set m/{large['Bucket']} --size 1MiB")
    assert outcome(root.s3.put_object, **large) != OK
    mc(f"quota clear m/{large['Bucket']}")
    assert outcome(root.s3.put_object, **large) == OK


def assert_is_for_s3_only(caller, role):
    assert outcome(caller.iam.list_users) == DENIED
    assert outcome(caller.iam.create_access_key) == DENIED
    assert outcome(caller.sts.get_session_token) == DENIED
    assert outcome(caller.sts.assume_role, RoleArn=role["Arn"], RoleSessionName="name") == DENIED
    assert caller.admin("GET", "status").status == 403
    assert caller.arn


def test_a_session_has_no_rights_outside_s3(ours):
    root = Caller(ours)
    user = root.new_user(allow(["*", "admin:*"]))
    role = root.new_role(trust([user.arn, root.arn]), allow("*"))
    for parent in (root, user):
        assert parent.admin("GET", "status").status == 200
        assert_is_for_s3_only(own_session(parent), role)
        assert_is_for_s3_only(own_session(parent, Policy=document(allow(["*", "admin:*"]))), role)
        assert assume_own_rights(parent.session()).status == 403


@needs_mc
def test_a_service_account_has_no_rights_outside_s3(ours):
    root, user = Caller(ours), new_user(ours, policy="consoleAdmin")
    role = root.new_role(trust([user.arn, root.arn]), allow("*"))
    for parent in (root, user):
        assert_is_for_s3_only(new_service_account(parent), role)

    # The calls for service accounts touch no other key.
    for key in (user.access_key, ROOT_ACCESS_KEY):
        assert not Mc(ours).works(f"admin user svcacct rm m {key}")
        assert not Mc(ours).works(f"admin user svcacct edit m {key} --secret-key another-secret")


def test_a_role_of_this_store_is_judged_by_its_trust_policy(ours):
    root = Caller(ours)
    bucket, trusted, other = root.new_bucket(), *(root.new_user(allow("s3:*")) for _ in range(2))
    role = root.new_role(trust(trusted.arn), allow("s3:GetObject"))
    session = trusted.assume(role)
    assert (session.reads(bucket), session.writes(bucket)) == (OK, DENIED)

    real = role["Arn"]
    for arn in (real, f"{real}-deleted", real.upper(), f" {real}"):
        assert assume_own_rights(other, RoleArn=arn, RoleSessionName="name").status in (400, 403)
    assert assume_own_rights(session).status == 403


def test_a_session_ends_with_its_key(ours):
    root = Caller(ours)
    bucket, user = root.new_bucket(), root.new_user(allow("s3:*"))
    session = own_session(user)
    assert session.reads(bucket) == OK
    root.new_key(user.name)
    root.iam.delete_access_key(UserName=user.name, AccessKeyId=user.access_key)
    assert is_refused(session.reads(bucket))


@pytest.mark.parametrize(
    "parameters, code",
    [
        ({"Policy": ""}, "MalformedPolicyDocument"),
        ({"Policy": "{}"}, "MalformedPolicyDocument"),
        ({"Policy": document(deny("s3:GetObjekt"))}, "MalformedPolicyDocument"),
        ({"Policy": document(allow("s3:*", s3_arn("b" * 2048)))}, "ValidationError"),
        ({"DurationSeconds": "899"}, "ValidationError"),
        ({"PolicyArns.member.1.arn": "arn:aws:iam::aws:policy/readonly"}, "NotImplemented"),
    ],
)
def test_a_session_with_bad_parameters_is_refused(ours, parameters, code):
    response = assume_own_rights(Caller(ours), **parameters)
    assert xml.fromstring(response.body).findtext(".//{*}Code") == code


def test_a_caller_cannot_fake_what_a_condition_or_a_variable_reads(ours):
    root, raw = Caller(ours), Raw(ours.address)
    bucket = root.new_bucket()
    is_encrypted = {"StringEquals": {"s3:x-amz-server-side-encryption": "AES256"}}
    policy = document(
        allow("s3:PutObject", Condition=is_encrypted),
        allow("s3:GetObject", s3_arn(bucket + "/${aws:Referer}")),
    )
    session = own_session(root, Policy=policy)
    assert session.writes(bucket, ServerSideEncryption="AES256") == OK

    headers = [("x-amz-security-token", session.token), ("Referer", "*")]
    assert raw.request("GET", f"/{bucket}/k", headers, signer=session.signer()).status == 403
    target = f"/{bucket}/plain?x-amz-server-side-encryption=AES256"
    raw.request("PUT", target, headers, b"x", signer=session.signer())
    listed = root.s3.list_objects_v2(Bucket=bucket, Prefix="plain")["KeyCount"]
    assert not listed or "ServerSideEncryption" in root.s3.head_object(Bucket=bucket, Key="plain")


@pytest.mark.parametrize("order", [1, -1])
def test_each_condition_of_a_policy_counts_in_any_order(ours, order):
    root = Caller(ours)
    bucket = root.new_bucket()
    for network, expected in (("127.0.0.0/8", OK), ("10.0.0.0/8", DENIED)):
        conditions = [("IpAddress", {"aws:SourceIp": network})]
        conditions.append(("Bool", {"aws:SecureTransport": "false"}))
        policy = document(allow("s3:GetObject", Condition=dict(conditions[::order])))
        assert own_session(root, Policy=policy).reads(bucket) == expected


def test_a_variable_exempts_nobody_from_a_denial(ours):
    root = Caller(ours)
    bucket = root.new_bucket()
    denial = {"Effect": "Deny", "Action": "s3:*", "NotResource": s3_arn(bucket + "/${aws:Referer}")}
    session = own_session(root, Policy=document(allow("s3:*"), denial))
    headers = [("x-amz-security-token", session.token), ("Referer", "*")]
    response = Raw(ours.address).request("GET", f"/{bucket}/k", headers, signer=session.signer())
    assert response.status == 403


@needs_mc
@pytest.mark.parametrize("way", ["group", "policy"])
def test_a_disabled_group_or_a_denial_of_everything_stops_an_administrator(ours, way):
    root, mc, name = Caller(ours), Mc(ours), fresh_name()
    user = new_user(ours, policy="consoleAdmin")
    role = dict(RoleArn=root.new_role(trust(user.arn), allow("*"))["Arn"], RoleSessionName="name")

    def statuses():
        calls = [outcome(user.iam.list_users), outcome(user.sts.assume_role, **role)]
        return [user.admin("GET", "status").status, *(status for status, _ in calls)]

    assert statuses() == [200] * 3
    if way == "group":
        mc(f"admin group add m {name} {user.access_key}")
        mc(f"admin group disable m {name}")
    else:
        mc(f"admin policy create m {name} policy.json", document(deny("*")))
        mc(f"admin policy attach m {name} --user {user.access_key}")
    assert statuses() == [403] * 3


@needs_mc
def test_an_export_translates_policies_and_changes_nothing(tmp_path, run):
    server, file = DropIn(tmp_path / "server"), tmp_path / "export.toml"
    try:
        statements = [allow("s3:*", s3_arn("b/*"), Principal="*"), allow("admin:*")]
        user = new_user(server.start(), *statements, deny("s3:GetObject", s3_arn("b/secret/*")))
        account = new_service_account(user, allow("s3:GetObject"))
        file.write_bytes(run("provision", "export", *server.operated_by()))
        run("provision", "plan", "--check", "--prune", file, *server.operated_by())
    finally:
        server.end()

    text = file.read_text()
    assert "s3:GetObjectVersion" in text and "no equivalent of admin:*" in text
    assert account.access_key not in text


def test_a_denial_of_tags_holds_for_an_upload(ours):
    root = Caller(ours)
    bucket, user = root.new_bucket(), root.new_user(allow("s3:PutObject"))
    denied = root.new_user(allow("s3:PutObject"), deny("s3:PutObjectTagging"))
    assert (user.writes(bucket, Tagging="a=b"), denied.writes(bucket, Tagging="a=b")) == (
        OK,
        DENIED,
    )

    denial = deny("s3:PutObjectTagging", s3_arn(f"{bucket}/*"), Principal="*")
    root.s3.put_bucket_policy(Bucket=bucket, Policy=document(denial))
    for caller in (user, own_session(user, Policy=document(allow("s3:PutObject")))):
        assert (caller.writes(bucket), caller.writes(bucket, Tagging="a=b")) == (OK, DENIED)


def test_without_the_mode_the_answers_are_those_of_aws(root):
    bucket = root.new_bucket()
    user = root.new_user(
        allow(["s3:GetObject", "s3:PutObject"], s3_arn(f"{bucket}/*")),
        allow("s3:GetBucketLocation", s3_arn(bucket)),
    )
    assert assume_own_rights(user).status == 400
    assert outcome(user.s3.list_buckets) == DENIED
    assert (user.reads(bucket, "missing"), user.writes(bucket, Tagging="a=b")) == (DENIED, DENIED)


def test_without_the_mode_a_user_with_grants_lists_their_buckets(root, server, run):
    own, _, name = root.new_bucket(), root.new_bucket(), fresh_name()
    words = ["key", "create", "--user", name, "--bucket", own, "--allow", "read", "--json"]
    keys = json.loads(run(*words, *server.operated_by()))
    user = Caller(server, keys["access_key"], keys["secret_key"])
    assert bucket_names(user) == [own]

    user.name = name
    root.set_policy(user, deny("s3:ListAllMyBuckets"))
    assert outcome(user.s3.list_buckets) == DENIED
