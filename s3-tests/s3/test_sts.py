"""STS on the address of S3: who a client is, and temporary credentials. A signature counts only for
the service that it names.

Expiry is tested in faults/test_clock.py, and several gateways in test_revocation.py.
"""

import datetime
import urllib.parse

import pytest

from harness.clients import error_of, keys_of, put_by_upload, refusal
from harness.forms import form, post
from harness.iam import (
    DENIED,
    OK,
    UNKNOWN_KEY,
    Caller,
    allow,
    built_in,
    deny,
    document,
    outcome,
    s3_arn,
    trust,
)
from harness.sigv4 import UNSIGNED, Signer, now, sha256

FORM = b"Action=GetCallerIdentity&Version=2011-06-15"
INVALID = (400, "ValidationError")
INVALID_TOKEN = (400, "InvalidToken")
UNKNOWN_TO_STS = (403, "InvalidClientTokenId")
NOT_BUILT = (501, "NotImplemented")


@pytest.fixture(scope="module")
def reader(root):
    """A role that reads all objects and trusts its whole account."""
    return root.new_role(trust(root.account), allow("s3:GetObject"), MaxSessionDuration=7200)


def follow(raw, link):
    """Sends the GET request of a presigned URL, and returns status and code."""
    url = urllib.parse.urlsplit(link)
    answer = raw.send("GET", f"{url.path}?{url.query}", [("Host", url.netloc)])
    return answer.status, answer.code


def test_clients_learn_who_they_are(root, alt_root, reader, bucket):
    identity = alt_root.sts.get_caller_identity()
    account = identity["Account"]
    assert len(account) == 12 and account.isdigit() and account != root.account
    assert (identity["UserId"], identity["Arn"]) == (account, f"arn:aws:iam::{account}:root")
    for name in (identity["Arn"], account):
        assert refusal(keys_of, alt_root.s3, bucket) == DENIED
        statement = allow("s3:ListBucket", s3_arn(bucket), Principal={"AWS": name})
        root.s3.put_bucket_policy(Bucket=bucket, Policy=document(statement))
        keys_of(alt_root.s3, bucket)
        root.s3.delete_bucket_policy(Bucket=bucket)

    # No policy can deny the question.
    user = root.new_user(deny("*"))
    assert user.arn == user.session().arn == f"arn:aws:iam::{root.account}:user/{user.name}"
    identity = root.assume(reader, RoleSessionName="job").sts.get_caller_identity()
    assert identity["Arn"] == f"arn:aws:sts::{root.account}:assumed-role/{reader['RoleName']}/job"
    assert identity["UserId"] == f"{reader['RoleId']}:job"


def test_wrong_signatures_are_refused_in_the_form_of_sts(server):
    wrong, unknown = Caller(server, secret_key="wrong"), Caller(server, "NOBODY")
    assert refusal(wrong.sts.get_caller_identity) == (403, "SignatureDoesNotMatch")
    assert refusal(unknown.sts.get_caller_identity) == UNKNOWN_TO_STS


def test_what_is_not_built_is_refused_by_name(root, reader):
    error = error_of(root.sts.get_federation_token, Name="somebody")["Error"]
    assert (error["Code"], "GetFederationToken" in error["Message"]) == ("NotImplemented", True)
    assert refusal(root.assume, reader, SourceIdentity="somebody") == NOT_BUILT
    assert refusal(root.session, SerialNumber="a-device-1", TokenCode="123456") == NOT_BUILT


@pytest.mark.cluster
def test_a_session_token_stands_for_its_user(root):
    bucket, user = root.new_bucket(), root.new_user(allow(["s3:PutObject", "iam:GetUser"]))
    session = user.session()
    put_by_upload(session.s3, bucket, "k", b"x")
    assert session.reads(bucket) == DENIED
    assert refusal(session.session) == DENIED
    # AWS allows this only with multi-factor authentication.
    assert (outcome(user.iam.get_user), outcome(session.iam.get_user)) == (OK, DENIED)

    root.set_policy(user, allow("s3:GetObject"))
    assert (session.reads(bucket), session.writes(bucket)) == (OK, DENIED)


@pytest.mark.parametrize("is_foreign", [False, True], ids=["same account", "another account"])
def test_who_may_assume_a_role(root, alt_root, is_foreign):
    home = alt_root if is_foreign else root
    user, other = home.new_user(), home.new_user()
    trusted = {"user": user.arn, "account": user.account, "all": "*", "other": other.arn}
    roles = {name: root.new_role(trust(principal)) for name, principal in trusted.items()}

    def assumed():
        answers = {name: outcome(user.assume, role) for name, role in roles.items()}
        assert set(answers.values()) <= {OK, DENIED}
        return [name for name, answer in answers.items() if answer == OK]

    assert assumed() == ([] if is_foreign else ["user", "all"])
    home.set_policy(user, allow("sts:AssumeRole"))
    assert assumed() == ["user", "account", "all"]
    home.set_policy(user, deny("sts:AssumeRole"))
    assert assumed() == []


def test_a_session_belongs_to_the_account_of_its_role(root, alt_root):
    ours, theirs = root.new_bucket(), alt_root.new_bucket()
    session = alt_root.assume(root.new_role(trust(alt_root.arn), allow("*")))
    assert (session.reads(ours), session.reads(theirs)) == (OK, DENIED)


def test_a_trust_policy_can_ask_for_an_external_id(root):
    user, condition = root.new_user(), {"StringEquals": {"sts:ExternalId": "agreed"}}
    role = root.new_role(trust(user.arn, Condition=condition))
    assert refusal(user.assume, role) == refusal(user.assume, role, ExternalId="other") == DENIED
    user.assume(role, ExternalId="agreed")


def test_a_role_has_only_its_own_arn(root, reader):
    user = root.new_user(allow("sts:AssumeRole", f"arn:aws:iam::{root.account}:role/safe/*"))
    for arn in (reader["Arn"].replace("role/", "role/safe/"), f"{reader['Arn']}-missing"):
        assert refusal(user.assume, reader, RoleArn=arn) == DENIED


def test_the_arguments_of_a_session_are_checked(root, reader):
    for seconds in (900, 7200):
        before = now()
        answer = root.sts.assume_role(
            RoleArn=reader["Arn"], RoleSessionName="job", DurationSeconds=seconds
        )
        began = answer["Credentials"]["Expiration"] - datetime.timedelta(seconds=seconds)
        assert before - datetime.timedelta(seconds=1) <= began <= now()

    huge = document(allow("s3:GetObject", s3_arn("b/" + "x" * 2048)))
    for arguments in [
        *({"DurationSeconds": seconds} for seconds in (899, 7201, -1, 2**64)),
        *({"RoleSessionName": name} for name in ("a", "a/b", "a b", "a:b", "x" * 65)),
        *({"RoleArn": arn} for arn in ("", "reader", root.arn)),
        {"Policy": huge},
        {"PolicyArns": [{"arn": built_in("readonly")}] * 11},
    ]:
        assert refusal(root.assume, reader, **arguments) == INVALID, arguments


def test_a_session_policy_that_cannot_be_used_never_counts_as_none(root, alt_root, reader):
    for text in ("", " ", "{}", "null", document(), document(deny("s3:Nothing"))):
        assert refusal(root.assume, reader, Policy=text) == (400, "MalformedPolicyDocument"), text
    foreign = alt_root.new_policy(allow("*"))
    for arn in (built_in("Nothing"), foreign, foreign.replace(alt_root.account, root.account)):
        assert refusal(root.assume, reader, PolicyArns=[{"arn": arn}]) == (404, "NoSuchEntity")

    bucket, arn = root.new_bucket(), root.new_policy(allow("s3:ListBucket"))
    session = root.assume(reader, PolicyArns=[{"arn": arn}])
    assert session.reads(bucket) == DENIED
    root.iam.delete_policy(PolicyArn=arn)
    assert session.reads(bucket) == UNKNOWN_KEY


@pytest.mark.parametrize("version", ["s3v4", "s3"])
def test_links_and_forms_carry_the_token(root, raw, version):
    bucket, role = root.new_bucket(), root.new_role(trust(root.arn), allow("s3:*"))
    narrow, wide = root.assume(role, allow("s3:*", s3_arn(f"{bucket}/k"))), root.assume(role)
    client = narrow.client("s3", signature_version=version)

    def link(key):
        return client.generate_presigned_url("get_object", {"Bucket": bucket, "Key": key})

    def upload(key, **replaced):
        fields = {**client.generate_presigned_post(bucket, key)["fields"], **replaced}
        answer = post(raw, bucket, form(fields.items()))
        return answer.status, answer.code

    root.writes(bucket, "other")
    assert (follow(raw, link("k")), follow(raw, link("other"))) == (OK, DENIED)
    assert (upload("k"), upload("other")) == ((204, None), DENIED)

    own, swapped = (urllib.parse.quote(one.token, safe="") for one in (narrow, wide))
    assert own in link("other")
    assert follow(raw, link("other").replace(own, swapped)) == INVALID_TOKEN
    assert upload("other", **{"x-amz-security-token": wide.token}) == INVALID_TOKEN

    root.remove_role(role)
    assert follow(raw, link("k")) == upload("k") == UNKNOWN_KEY


def test_edited_and_swapped_tokens_are_refused(server, root, reader):
    bucket, session, other = root.new_bucket(), root.assume(reader), root.assume(reader)
    assert session.reads(bucket) == other.reads(bucket) == OK

    token = session.token
    edited = [
        token[:at] + ("B" if token[at] == "A" else "A") + token[at + 1 :]
        for at in (0, 5, len(token) // 2, len(token) - 5)
    ]
    for wrong in [*edited, token[:-8], token + "AAAA", "!", "A" * 9000, other.token]:
        forger = Caller(server, session.access_key, session.secret_key, wrong)
        assert forger.reads(bucket) == INVALID_TOKEN, wrong
    assert refusal(forger.sts.get_caller_identity) == UNKNOWN_TO_STS

    # All three parts must belong together.
    assert Caller(server, session.access_key, session.secret_key).reads(bucket) == UNKNOWN_KEY
    assert Caller(server, token=token).reads(bucket) == INVALID_TOKEN
    thief = Caller(server, session.access_key, other.secret_key, token)
    assert thief.reads(bucket) == (403, "SignatureDoesNotMatch")


def test_a_token_without_a_signature_gives_nothing(raw, root, reader):
    headers = [("Host", raw.host), ("x-amz-security-token", root.assume(reader).token)]
    answer = raw.send("GET", f"/{root.new_bucket()}/k", headers)
    assert (answer.status, answer.code) == DENIED


def test_roles_in_a_circle_cannot_renew_a_session_forever(root):
    statements = trust(root.account), allow("sts:AssumeRole")
    roles = [root.new_role(*statements, MaxSessionDuration=7200) for _ in range(2)]
    session = root.assume(roles[0])
    assert refusal(session.assume, roles[1], DurationSeconds=3601) == INVALID
    for step in range(1, 5):
        session = session.assume(roles[step % 2])
    error = error_of(session.assume, roles[1])["Error"]
    assert (error["Code"], "at most 5 roles" in error["Message"]) == ("AccessDenied", True)


@pytest.mark.parametrize("removed", ["key", "user", "first role", "second role"])
def test_a_token_ends_with_all_that_it_came_from(root, removed):
    bucket, user = root.new_bucket(), root.new_user(allow("*"))
    first, second = (root.new_role(trust(root.account), allow("*")) for _ in range(2))
    sessions = [user.session(), user.assume(first), user.assume(first).assume(second)]
    assert [session.reads(bucket) for session in sessions] == [OK] * 3

    # What is removed comes back under the same name. Even the key has the same id and secret.
    if removed in ("key", "user"):
        if removed == "user":
            root.remove_user(user)
            root.new_user(allow("*"), name=user.name)
        else:
            root.iam.delete_access_key(UserName=user.name, AccessKeyId=user.access_key)
        key = {"user": user.name, "access_key": user.access_key, "secret_key": user.secret_key}
        root.operate("POST", "imported-access-keys", key)
    else:
        role = first if removed == "first role" else second
        root.remove_role(role)
        root.new_role(trust(root.account), allow("*"), name=role["RoleName"])

    surviving = {"first role": 1, "second role": 2}.get(removed, 0)
    expected = [OK] * surviving + [UNKNOWN_KEY] * (3 - surviving)
    assert [session.reads(bucket) for session in sessions] == expected
    assert refusal(sessions[2].assume, first) == UNKNOWN_TO_STS
    assert user.assume(first).assume(second).reads(bucket) == OK


def test_a_token_costs_no_raft_entry_and_outlives_a_restart(make_server):
    server = make_server().start()
    root = Caller(server)
    role = root.new_role(trust(root.arn), allow("s3:ListAllMyBuckets"))

    def applied_index():
        return root.operate("GET", "groups/om")["applied_index"]

    # Background work can add a few entries.
    before = applied_index()
    sessions = [session for _ in range(15) for session in (root.assume(role), root.session())]
    assert applied_index() - before < 5

    server.stop()
    assert outcome(sessions[0].at(server.start()).s3.list_buckets) == OK
    assert not [one for one in sessions if one.token in server.log()]


def test_a_signature_counts_only_for_its_service(raw, bucket):
    for service, body in [("sts", b"Action=ListUsers"), ("iam", b"Action=GetSessionToken")]:
        assert raw.request("POST", "/", body=body, signer=Signer(service=service)).status == 501

    sts = Signer(service="sts")
    assert raw.request("POST", "/", body=FORM, signer=sts).status == 200
    answer = raw.request("POST", "/", body=FORM)
    assert (answer.status, b"belongs to &quot;sts&quot;" in answer.body) == (400, True), answer

    for method, target in [
        ("GET", "/"),
        ("PUT", f"/{bucket}/key"),
        ("POST", f"/{bucket}?delete"),
    ]:
        answer = raw.request(method, target, signer=sts)
        assert (answer.status, answer.code) == (400, "AuthorizationHeaderMalformed"), answer

    # Only the name of the service is changed, so the rest of the signature fits.
    for service, other, method, target in [("sts", "s3", "GET", "/"), ("s3", "sts", "POST", "/")]:
        headers = raw.signed(method, target, signer=Signer(service=service))
        renamed = [
            (name, value.replace(f"/{service}/aws4", f"/{other}/aws4")) for name, value in headers
        ]
        answer = raw.send(method, target, renamed)
        assert answer.status == 403 and b"SignatureDoesNotMatch" in answer.body, answer


def test_the_signature_covers_the_form(raw):
    sts = Signer(service="sts")
    headers = raw.signed("POST", "/", body=FORM, signer=sts)
    answer = raw.send("POST", "/", headers, FORM.replace(b"2011", b"2012"))
    assert (answer.status, b"SignatureDoesNotMatch" in answer.body) == (403, True), answer
    # This is how clients of S3 leave the body unsigned.
    answer = raw.request("POST", "/", body=FORM, signer=sts, payload_hash=UNSIGNED)
    assert (answer.status, b"SignatureDoesNotMatch" in answer.body) == (403, True), answer


@pytest.mark.parametrize("method", ["GET", "POST"])
def test_parameters_may_be_in_the_query(root, raw, reader, method):
    sts = Signer(service="sts")
    query = {"Action": "AssumeRole", "RoleArn": reader["Arn"], "RoleSessionName": "one", "Tags": ""}
    target = "/?" + urllib.parse.urlencode(query)
    # Java's own client accepts HTML, which must not lead it to the console.
    answer = raw.request(method, target, [("Accept", "text/html")], signer=sts)
    assert (answer.status, b"/one</Arn>" in answer.body) == (200, True), answer
    assert answer.headers["cache-control"] == "no-store"
    answer = raw.request(method, "/?Action=ListRoles", signer=Signer(service="iam"))
    assert (answer.status, b"<ListRolesResult>" in answer.body) == (200, True), answer

    # The signature is needed, covers the query, and must name the service.
    signed = raw.signed(method, target, signer=sts)
    for answer, code in [
        (raw.send(method, target, [("Host", raw.host)]), b"AccessDenied"),
        (raw.send(method, target.replace("=one", "=two"), signed), b"SignatureDoesNotMatch"),
        (raw.request(method, target), b"AuthorizationHeaderMalformed"),
        (raw.request(method, f"{target}&RoleSessionName=two", signer=sts), b"InvalidArgument"),
    ]:
        assert answer.status in (400, 403) and code in answer.body, answer


def test_the_query_and_the_form_must_agree(raw):
    sts = Signer(service="sts")
    for query, body, status in [
        ("Action=GetCallerIdentity", b"Version=2011-06-15", 200),
        ("Action=GetCallerIdentity", FORM, 200),
        ("Action=GetSessionToken", FORM, 400),
        ("DurationSeconds=1", b"Action=GetSessionToken", 400),
    ]:
        assert raw.request("POST", f"/?{query}", body=body, signer=sts).status == status, query


def test_a_call_can_be_presigned(root, raw):
    for client, operation in [(root.sts, "get_caller_identity"), (root.iam, "get_user")]:
        link = client.generate_presigned_url(operation, HttpMethod="GET")
        assert follow(raw, link)[0] == 200

    url = urllib.parse.urlsplit(root.sts.generate_presigned_url("get_session_token"))
    for body, status in [(b"", 200), (b"DurationSeconds=900", 403)]:
        headers = [("Host", url.netloc), ("Content-Length", str(len(body)))]
        assert raw.send("POST", f"/?{url.query}", headers, body).status == status


def test_strange_forms_are_refused(raw):
    sts = Signer(service="sts")
    for body, status in [
        (b"", 501),
        (b"Action=" + b"x" * 70_000, 400),
        (b"Action=\xff", 400),
        (b"Action=a&Action=b", 400),
    ]:
        answer = raw.request("POST", "/", body=body, signer=sts, payload_hash=sha256(body))
        assert (answer.status, b"<ErrorResponse" in answer.body) == (status, True), answer
    answer = raw.send("POST", "/", [("Host", raw.host), ("Content-Length", str(len(FORM)))], FORM)
    assert (answer.status, b"AccessDenied" in answer.body) == (403, True), answer
