"""AssumeRoleWithWebIdentity: good and bad tokens, issuers that fail, and internal addresses."""

import concurrent.futures
import json
import sys
import threading
import time
import types
import urllib.parse

import pytest

from harness import server as servers
from harness.authority import Authority
from harness.clients import error_of
from harness.iam import DENIED, OK, Caller, allow, deny, document, outcome, s3_arn, trust
from harness.issuer import (
    CLIENT_ID,
    DISCOVERY,
    SUBJECT,
    Issuer,
    Key,
    Site,
    assume,
    register,
    trust_web,
)
from harness.ports import free_ports
from harness.raw import Raw
from harness.running import run
from harness.waiting import wait_until

INVALID, UNAVAILABLE = "InvalidIdentityToken", "IDPCommunicationError"
# The server caches what it learns of an issuer, so each test takes one that is still unused.
ISSUERS = 40


@pytest.fixture(scope="module")
def listed(tmp_path_factory):
    """The issuers in the server's configuration."""
    directory = tmp_path_factory.mktemp("issuers")
    authority = Authority(directory)
    with Site() as site, Site(authority) as secure_site:
        listed = types.SimpleNamespace(
            unused=[site.new_issuer() for _ in range(ISSUERS)],
            shared=site.new_issuer(),
            in_file=site.new_issuer(),
            with_ca=secure_site.new_issuer(),
            without_ca=secure_site.new_issuer(),
            of_first_account=secure_site.new_issuer(),
            away=Issuer(f"http://127.0.0.1:{free_ports(1)[0]}"),
            secure_site=secure_site,
        )
        (directory / "keys.json").write_text(json.dumps(listed.in_file.documents["keys"]))
        listed.entries = [
            *({"url": issuer.url} for issuer in [*listed.unused, listed.without_ca, listed.away]),
            {"url": listed.shared.url, "all_accounts": True},
            {"url": listed.in_file.url, "keys_file": str(directory / "keys.json")},
            {"url": listed.with_ca.url, "ca": str(authority.ca)},
            {"url": listed.of_first_account.url, "ca": str(authority.ca)},
        ]
        yield listed


@pytest.fixture(scope="module")
def root(listed, tmp_path_factory):
    server = servers.make(tmp_path_factory.mktemp("server"), {"oidc_issuers": listed.entries})
    try:
        yield Caller(server.start())
        assert "panicked" not in server.log()
    finally:
        server.end()


@pytest.fixture
def issuer(listed):
    return listed.unused.pop()


@pytest.fixture
def bystander():
    """An internal address that the server must not call."""
    with Site() as site:
        yield site
        assert site.connections == 0


def role_for(root, issuer, *statements):
    return root.new_role(trust_web(register(root, issuer.url)), *statements)


def refusal(root, role, token):
    """Returns the code and the message with which a token is refused."""
    error = error_of(assume, root, role, token)["Error"]
    return f"{error['Code']}: {error['Message']}"


def test_a_token_gets_what_its_role_allows(root, issuer):
    bucket, provider = root.new_bucket(), register(root, issuer.url)
    role = root.new_role(trust_web(provider), allow("s3:GetObject", s3_arn(f"{bucket}/*")))
    job = assume(root, role, issuer.token())
    assert (job.reads(bucket), job.writes(bucket)) == (OK, DENIED)

    for other in issuer.token(sub="other"), issuer.token(sub="other", SUB=SUBJECT):
        assert outcome(assume, root, role, other) == DENIED

    of_group = root.new_role(trust_web(provider, "groups", "ops"))
    assert outcome(assume, root, of_group, issuer.token(groups=["dev", "ops"])) == OK
    assert outcome(assume, root, of_group, issuer.token(groups=["dev"])) == DENIED
    for claims in {"Groups": ["ops"], "groups": ["dev"]}, {"Groups": ["ops"]}:
        assert outcome(assume, root, of_group, issuer.token(**claims)) == DENIED
    assert outcome(assume, root, of_group, issuer.token(Groups=["dev"], groups=["ops"])) == OK

    # A denial holds in any case, as it did before claims had one.
    but_guests = {**trust_web(provider, "Groups", "guests"), "Effect": "Deny"}
    policy = document(trust_web(provider), but_guests)
    root.iam.update_assume_role_policy(RoleName=role["RoleName"], PolicyDocument=policy)
    assert outcome(assume, root, role, issuer.token(groups=["dev"])) == OK
    assert outcome(assume, root, role, issuer.token(groups=["guests"])) == DENIED
    assert issuer.requests == [DISCOVERY, "keys"]


def test_the_authorized_party_counts_as_the_audience(root, issuer):
    """Keycloak's access tokens name their client only in `azp`."""
    provider, token = register(root, issuer.url), issuer.token(aud="account", azp=CLIENT_ID)
    role = root.new_role(trust_web(provider, "aud", CLIENT_ID))
    answer = root.sts.assume_role_with_web_identity(
        RoleArn=role["Arn"], RoleSessionName="job", WebIdentityToken=token
    )
    assert answer["Audience"] == CLIENT_ID

    assert (
        outcome(assume, root, root.new_role(trust_web(provider, "aud", "account")), token) == DENIED
    )
    of_account = root.new_role(trust_web(provider, "oaud", "account"))
    assert outcome(assume, root, of_account, token) == OK
    assert outcome(assume, root, of_account, issuer.token(oaud="account")) == DENIED

    # The token of another registered client does not pass for this one's.
    root.iam.add_client_id_to_open_id_connect_provider(
        OpenIDConnectProviderArn=provider, ClientID="other"
    )
    assert outcome(assume, root, role, issuer.token(azp="other")) == DENIED


def test_a_key_with_the_issuers_trailing_slash_matches(root, issuer):
    """The issuers of Entra ID end with a slash, and AWS keeps it in condition keys."""
    provider = register(root, f"{issuer.url}/")
    denial = {**trust_web(provider), "Effect": "Deny"}
    denial["Condition"] = {"StringEquals": {f"{issuer.name}/:team": "guests"}}
    role = root.new_role(trust_web(provider))
    policy = document(trust_web(provider), denial)
    root.iam.update_assume_role_policy(RoleName=role["RoleName"], PolicyDocument=policy)

    for team, expected in ("staff", OK), ("guests", DENIED):
        assert (
            outcome(assume, root, role, issuer.token(iss=f"{issuer.url}/", team=team)) == expected
        )


def test_a_condition_that_can_never_match_is_rejected(root, issuer):
    denial = {**trust_web(register(root, issuer.url)), "Effect": "Deny"}
    denial["Condition"] = {"StringEquals": {f"{issuer.name}-typo:sub": SUBJECT}}
    error = error_of(root.new_role, denial)["Error"]
    assert error["Code"] == "MalformedPolicyDocument" and "can never match" in error["Message"]


def test_googles_issuer_has_two_spellings(make_server, tmp_path):
    google, keys = Issuer("https://accounts.google.com"), tmp_path / "keys.json"
    keys.write_text(json.dumps(google.documents["keys"]))
    root = Caller(
        make_server({"oidc_issuers": [{"url": google.url, "keys_file": str(keys)}]}).start()
    )
    role = role_for(root, google)
    for spelling in google.url, google.name:
        assert outcome(assume, root, role, google.token(iss=spelling)) == OK


def claim_key(issuer, claim):
    return f"{issuer.url.split('://')[1]}:{claim}"


@pytest.mark.parametrize("claim", ["preferred_username", "cognito:username"])
def test_a_claim_gives_each_person_a_folder(root, issuer, claim):
    bucket, home = root.new_bucket(), f"home/${{{claim_key(issuer, claim)}}}/*"
    role = role_for(
        root,
        issuer,
        allow("s3:PutObject", s3_arn(f"{bucket}/{home}")),
        allow("s3:ListBucket", Condition={"StringLike": {"s3:prefix": [home, "public/*"]}}),
        {"Effect": "Allow", "Action": "s3:GetObject", "NotResource": s3_arn(f"{bucket}/{home}")},
    )

    def folders_of(claims):
        """Returns where the person may write, and whether the NotResource allows something."""
        person = assume(root, role, issuer.token(**claims))
        assert outcome(person.s3.list_objects_v2, Bucket=bucket, Prefix="public/") == OK
        names = ["anna", "bert", "anna/private", "", "*"]
        written = [name for name in names if person.writes(bucket, f"home/{name}/k") == OK]
        for name in names:
            listed = outcome(person.s3.list_objects_v2, Bucket=bucket, Prefix=f"home/{name}/")
            assert (listed == OK) == (name in written), (claims, name)
        return written, person.reads(bucket) == OK

    assert folders_of({claim: "anna"}) == (["anna", "anna/private"], True)
    assert folders_of({claim: "*"}) == (["*"], True)
    assert folders_of({claim: "b?rt"}) == ([], True)
    for value in None, "", "anna/private", ["anna", "bert"], {"name": "anna"}, "a" * 3000:
        assert folders_of({claim: value}) == ([], False), value
    assert folders_of({claim.upper(): "anna"}) == ([], False)


def test_conditions_of_a_role_see_the_claims(root, issuer):
    def of_group(name):
        return {"ForAnyValue:StringEquals": {claim_key(issuer, "groups"): name}}

    bucket = root.new_bucket()
    role = role_for(
        root,
        issuer,
        allow("s3:GetObject"),
        deny("s3:GetObject", Condition=of_group("guests")),
        allow("s3:PutObject", Condition=of_group("ops")),
        allow("s3:PutObject", s3_arn(f"{bucket}/${{{claim_key(issuer, 'name')}}}/*")),
    )
    many = [f"group number {number}" for number in range(400)]
    long_names = {f"https://example.org/{number:060}": "x" for number in range(100)}
    for claims, expected in [
        ({}, (OK, DENIED)),
        ({"groups": ["dev", "ops"]}, (OK, OK)),
        ({"groups": ["guests"]}, (DENIED, DENIED)),
        ({"Groups": ["guests", "ops"]}, (DENIED, DENIED)),
        # A claim that is too large for the session gets around no denial.
        ({"groups": [*many, "guests"]}, (DENIED, DENIED)),
        ({"groups": [*many[:20], "guests"], **long_names}, (DENIED, DENIED)),
        ({"groups": ["ops"], **long_names}, (OK, OK)),
        # The empty name means nothing in a token.
        ({"": "x" * 3000}, (OK, DENIED)),
    ]:
        person = assume(root, role, issuer.token(name="anna", **claims))
        assert (person.reads(bucket), person.writes(bucket)) == expected, claims
        assert person.writes(bucket, "anna/k") == OK


def test_a_token_can_have_session_tags(root, issuer):
    bucket, provider, claim = (
        root.new_bucket(),
        register(root, issuer.url),
        "https://aws.amazon.com/tags",
    )
    folder = allow("s3:PutObject", s3_arn(bucket + "/${aws:PrincipalTag/team}/*"))
    trusted = {**trust_web(provider), "Action": ["sts:AssumeRoleWithWebIdentity", "sts:TagSession"]}
    trusted["Condition"]["StringLike"] = {"aws:RequestTag/team": "w*"}
    role, untagged = root.new_role(trusted, folder), root.new_role(trust_web(provider))
    second = root.new_role(trust(role["Arn"], Action="sts:*"), folder)

    nested = {"principal_tags": {"team": ["web"]}, "transitive_tag_keys": ["team"]}
    flat = {f"{claim}/principal_tags/team": "web", f"{claim}/transitive_tag_keys": ["team"]}
    for claims in {claim: nested}, {claim: [nested]}, flat:
        first = assume(root, role, issuer.token(**claims))
        for session in first, first.assume(second):
            assert [session.writes(bucket, f"{team}/k") for team in ("web", "ops")] == [OK, DENIED]
        assert outcome(assume, root, untagged, issuer.token(**claims)) == DENIED

    for value, code in [
        ({"principal_tags": {"team": ["ops"]}}, "AccessDenied"),
        ({"principal_tags": {"team": ["web", "ops"]}}, INVALID),
        ({"principal_tags": "team"}, INVALID),
        ("team=web", INVALID),
        ({"principal_tags": {"team": ["w*"]}}, "ValidationError"),
    ]:
        assert refusal(root, role, issuer.token(**{claim: value})).startswith(code), value


def test_a_token_in_the_query_reaches_no_log(make_server, tmp_path):
    with Site() as site:
        issuer, directory = site.new_issuer(), tmp_path / "log"
        config = {"oidc_issuers": [{"url": issuer.url}], "s3": {"access_log": str(directory)}}
        server = make_server(config=config).start()
        root, raw, token = Caller(server), Raw(server.address), issuer.token()
        query = urllib.parse.urlencode(
            {
                "Action": "AssumeRoleWithWebIdentity",
                "RoleArn": role_for(root, issuer)["Arn"],
                "RoleSessionName": "job",
                "WebIdentityToken": token,
            }
        )

        wrong = Caller(server, secret_key="wrong")
        answers = [
            raw.send("POST", f"/?{query}", [("Host", raw.host)]),
            raw.send("GET", f"/?{query}", [("Host", "store.localhost")]),
            raw.send("GET", f"/?{query}A", [("Host", raw.host)]),
            raw.send("GET", f"/?{query}&WebIdentityToken={token}", [("Host", raw.host)]),
            raw.request("GET", f"/?{query}", signer=wrong.signer("sts")),
        ]
    assert [answer.status for answer in answers] == [200, 200, 400, 400, 403], answers
    assert b"<SessionToken>" in answers[0].body

    server.stop()
    logs = [file.read_text() for file in directory.iterdir()]
    assert "AssumeRoleWithWebIdentity" in "".join(logs)
    for text in [server.log(), *logs, *(answer.body.decode() for answer in answers)]:
        assert not any(part[:30] in text for part in token.split("."))


def test_a_trust_policy_must_say_which_customer_of_a_shared_issuer(root):
    github = "token.actions.githubusercontent.com"

    def create(condition, issuer=github):
        statement = trust_web(f"arn:aws:iam::{root.account}:oidc-provider/{issuer}")
        return outcome(root.new_role, {**statement, "Condition": condition})

    def subject(pattern, operator="StringLike"):
        return {operator: {f"{github}:sub": pattern}}

    own = "repo:acme/shop:ref:refs/heads/main"
    for issuer in github, "gitlab.com", "app.terraform.io":
        register(root, f"https://{issuer}")
        assert create({}, issuer) == (400, "MalformedPolicyDocument")
    for condition in [
        {"StringEquals": {f"{github}:aud": "ferrozone"}},
        {"StringEquals": {"gitlab.com:sub": own}},
        subject("false", "Null"),
        subject(own, "StringNotEquals"),
        subject(f"${{{github}:sub}}", "StringEquals"),
        *map(subject, ["*", "?*", "repo:*", "repo:*/shop:*", "repo:acme*", [own, "*"]]),
    ]:
        assert create(condition) == (400, "MalformedPolicyDocument"), condition
    for condition in subject(own, "StringEquals"), subject(["repo:acme/*", own]):
        assert create(condition) == OK, condition


def test_an_issuer_in_another_case_is_not_trusted(root, issuer):
    prefix, path = register(root, issuer.url).rsplit("/", 1)
    assert path != path.upper()
    role = root.new_role(trust_web(f"{prefix}/{path.upper()}"))
    assert outcome(assume, root, role, issuer.token()) == DENIED


def test_a_condition_on_an_issuer_in_another_case_is_not_met(root, issuer):
    host, path = claim_key(issuer, "sub").removesuffix(":sub").rsplit("/", 1)
    same, other = (
        {"StringEquals": {f"{name}:sub": SUBJECT}}
        for name in (f"{host.upper()}/{path}", f"{host}/{path.upper()}")
    )
    bucket = root.new_bucket()
    statements = allow("s3:GetObject", Condition=same), allow("s3:PutObject", Condition=other)
    role = role_for(root, issuer, *statements)
    person = assume(root, role, issuer.token())
    assert (person.reads(bucket), person.writes(bucket)) == (OK, DENIED)

    (trusted,) = role["AssumeRolePolicyDocument"]["Statement"]
    error = error_of(root.new_role, trusted | {"Condition": other})["Error"]
    assert error["Code"] == "MalformedPolicyDocument" and "can never match" in error["Message"]


def test_a_trust_policy_can_name_a_host_without_a_dot(root):
    for url in "http://dex:5556", "https://keycloak/realms/staff":
        assert outcome(role_for, root, Issuer(url)) == OK


def test_bad_tokens_are_refused_with_the_reason(root, issuer, listed, bystander):
    role, token, now = role_for(root, issuer), issuer.token, int(time.time())
    neighbour, forged = listed.unused.pop(), Key()
    register(root, neighbour.url)
    edited = token(sub="other").rsplit(".", 1)[1]
    own_key = {"jku": f"{bystander.url}/keys", "x5u": bystander.url, "jwk": forged.public()}

    for bad, code, reason in [
        (token(exp=now - 600), "ExpiredTokenException", "expired"),
        (token(exp=None), INVALID, "claim exp"),
        (token(exp=str(now + 600)), INVALID, "claim exp"),
        (token(nbf=now + 600), INVALID, "not valid yet"),
        (token(nbf=str(now + 600)), INVALID, "claim nbf"),
        (token().rsplit(".", 1)[0] + "." + edited, INVALID, "signature"),
        (token(forged, {"kid": issuer.key.id}), INVALID, "signature"),
        (token(forged, own_key), INVALID, "does not publish"),
        (neighbour.token(iss=issuer.url), INVALID, "does not publish"),
        (token(header={"alg": "none"}), INVALID, "RSA, ECDSA or Ed25519"),
        (token(header={"alg": "HS256"}), INVALID, "RSA, ECDSA or Ed25519"),
        (token(header={"crit": ["b64"]}), INVALID, "extension"),
        (token(aud="other"), INVALID, "audience"),
        (token(aud=None), INVALID, "claim aud"),
        (token(azp="other"), INVALID, "azp"),
        (token(sub=None), INVALID, "claim sub"),
        (token(sub="s" * 256), INVALID, "1 to 255 bytes"),
        (token(iss=bystander.url), INVALID, "No OpenIDConnect provider"),
        (token(iss=[issuer.url]), INVALID, "not a JWT"),
        (neighbour.token(), "AccessDenied", ""),
        (token(padding="x" * 20_000), "ValidationError", "20000"),
        ("no.token.at-all", INVALID, "not a JWT"),
    ]:
        answer = refusal(root, role, bad)
        assert answer.startswith(code) and reason in answer, (reason, answer)
    assert outcome(assume, root, role, token()) == OK


@pytest.mark.parametrize(
    "path, document, reason",
    [
        (DISCOVERY, {"issuer": "https://other.test", "jwks_uri": "/"}, "specifies another issuer"),
        (DISCOVERY, "<html>", "not JSON with issuer and jwks_uri"),
        (DISCOVERY, lambda _: (500, {}, ""), "status 500"),
        ("keys", {"keys": "none"}, "does not lead to a JSON Web Key Set"),
        ("keys", {"keys": [], "padding": "x" * 140_000}, "more than 131072 bytes"),
    ],
    ids=["other issuer", "no document", "status", "no keys", "too large"],
)
def test_an_issuer_that_lies(root, issuer, path, document, reason):
    issuer.documents[path] = document
    answer = refusal(root, role_for(root, issuer), issuer.token())
    assert answer.startswith(UNAVAILABLE) and reason in answer, answer


def test_an_issuer_that_is_away(root, listed):
    answer = refusal(root, role_for(root, listed.away), listed.away.token())
    assert answer.startswith(UNAVAILABLE) and "cannot be reached" in answer, answer
    assert "127.0.0.1" not in answer


def test_an_internal_issuer_needs_its_authority(root, listed):
    trusted, unknown = listed.with_ca, listed.without_ca
    assert outcome(assume, root, role_for(root, trusted), trusted.token()) == OK
    assert "not trusted" in refusal(root, role_for(root, unknown), unknown.token())
    assert unknown.requests == []


def test_an_issuer_with_a_file_of_keys_is_not_called(root, listed):
    issuer = listed.in_file
    role = role_for(root, issuer)
    assert outcome(assume, root, role, issuer.token()) == OK
    assert "does not publish" in refusal(root, role, issuer.token(Key()))
    assert issuer.requests == []


@pytest.mark.parametrize("path", [DISCOVERY, "keys"])
def test_no_redirect_is_followed(root, issuer, bystander, path):
    issuer.documents[path] = lambda _: (302, {"Location": bystander.url}, "")
    assert "redirect" in refusal(root, role_for(root, issuer), issuer.token())


@pytest.mark.parametrize(
    "scheme, reason", [("http", "does not use https"), ("https", "has no public address")]
)
def test_a_discovery_document_leads_to_no_other_internal_address(
    root, issuer, bystander, scheme, reason
):
    issuer.documents[DISCOVERY]["jwks_uri"] = f"{scheme}://127.0.0.1:{bystander.server_port}/keys"
    assert f"jwks_uri {reason}" in refusal(root, role_for(root, issuer), issuer.token())


def test_an_internal_issuer_that_is_not_listed_is_not_called(root, bystander):
    role = root.new_role(trust(root.arn))
    for host in "127.0.0.1", "localhost", "2130706433", "0x7f.1", "0.0.0.0", "[::ffff:127.0.0.1]":
        issuer = Issuer(f"https://{host}:{bystander.server_port}")
        register(root, issuer.url)
        assert "has no public address" in refusal(root, role, issuer.token())

    issuer = bystander.new_issuer()
    assert "does not use https" in refusal(root, role_for(root, issuer), issuer.token())


def test_another_account_gets_only_the_issuers_that_are_listed_for_all(root, listed):
    other, issuer = root.new_account(), listed.of_first_account
    role, foreign_role = role_for(root, issuer), role_for(other, issuer)

    # Neither account's result is cached for the other one.
    before = listed.secure_site.connections
    assert "has no public address" in refusal(other, foreign_role, issuer.token())
    assert listed.secure_site.connections == before
    assert outcome(assume, root, role, issuer.token()) == OK
    assert "has no public address" in refusal(other, foreign_role, issuer.token())
    assert listed.secure_site.connections == before + 2

    assert outcome(assume, other, role_for(other, listed.shared), listed.shared.token()) == OK


@pytest.mark.parametrize("removed", ["provider", "role"])
def test_a_session_ends_with_its_provider_or_role(root, issuer, removed):
    bucket, provider = root.new_bucket(), register(root, issuer.url)
    statements = trust_web(provider), allow("s3:GetObject")
    role = root.new_role(*statements)
    job = assume(root, role, issuer.token())
    assert job.reads(bucket) == OK

    if removed == "provider":
        root.iam.delete_open_id_connect_provider(OpenIDConnectProviderArn=provider)
        ended = job.reads(bucket)
        register(root, issuer.url)
    else:
        root.remove_role(role)
        ended = job.reads(bucket)
        root.new_role(*statements, name=role["RoleName"])

    # The same name does not bring the session back.
    assert ended != OK and job.reads(bucket) == ended
    assert assume(root, role, issuer.token()).reads(bucket) == OK


def test_only_the_root_changes_the_provider_of_an_admin_role(root, issuer, listed):
    iam, provider = root.new_user(allow("iam:*")).iam, register(root, issuer.url)
    role = root.new_role(trust_web(provider), allow("admin:*"))
    named = {"OpenIDConnectProviderArn": provider}
    attempts = [
        (iam.add_client_id_to_open_id_connect_provider, {"ClientID": "another-app"}),
        (iam.remove_client_id_from_open_id_connect_provider, {"ClientID": CLIENT_ID}),
        (iam.update_open_id_connect_provider_thumbprint, {"ThumbprintList": ["0" * 40]}),
        (iam.delete_open_id_connect_provider, {}),
    ]
    assert [outcome(call, **named, **words) for call, words in attempts] == [DENIED] * 4
    assert refusal(root, role, issuer.token(aud="another-app")).startswith(INVALID)
    assert assume(root, role, issuer.token()).admin("GET", "om").status == 200

    # Nor can a user create it while it is missing. Other providers stay open.
    root.iam.delete_open_id_connect_provider(**named)
    create = iam.create_open_id_connect_provider
    assert outcome(create, Url=issuer.url, ClientIDList=["another-app"]) == DENIED
    assert outcome(create, Url=listed.unused.pop().url, ClientIDList=["another-app"]) == OK


def test_a_provider_that_a_user_has_changed_gives_no_admin_actions(root, issuer):
    provider = register(root, issuer.url)
    root.new_user(allow("iam:*")).iam.add_client_id_to_open_id_connect_provider(
        OpenIDConnectProviderArn=provider, ClientID="planted"
    )
    role = root.new_role(trust_web(provider), allow("admin:*"))
    answer = assume(root, role, issuer.token(aud="planted")).admin("GET", "om")
    assert answer.status == 403 and b"changed its provider" in answer.body


def test_a_useless_file_stops_the_start(tmp_path):
    (tmp_path / "keys.json").write_text('{"keys": [{"kty": "oct", "k": "c2VjcmV0"}]}')
    entry = {"url": "https://issuer.test", "keys_file": str(tmp_path / "keys.json")}
    server = servers.Server(tmp_path, {"oidc_issuers": [entry]})
    try:
        assert not server.try_start()
        assert "keys.json is not a JSON Web Key Set with a public key" in server.log()
    finally:
        server.end()


@pytest.mark.slow
def test_keys_rotate_and_unknown_ones_cause_no_flood(root, issuer):
    role, new_key = role_for(root, issuer), Key()
    tokens = [issuer.token(new_key, iss=issuer.url + "/" * (count % 8)) for count in range(40)]

    began = time.monotonic()
    with concurrent.futures.ThreadPoolExecutor(8) as pool:
        answers = set(pool.map(lambda token: outcome(assume, root, role, token), tokens))
    assert answers == {(400, INVALID)}
    assert issuer.requests.count("keys") <= 1 + (time.monotonic() - began) / 5

    issuer.documents["keys"] = {"keys": [new_key.public()]}
    wait_until("the new key", lambda: outcome(assume, root, role, tokens[0]) == OK)
    assert "does not publish" in refusal(root, role, issuer.token())


@pytest.mark.slow
def test_an_issuer_that_hangs_delays_no_token_with_a_known_key(root, issuer):
    role, unknown = role_for(root, issuer), issuer.token(Key())
    assume(root, role, issuer.token())
    asked, released = threading.Event(), threading.Event()

    def hang(_):
        asked.set()
        released.wait()
        return 500, {}, ""

    issuer.documents[DISCOVERY] = hang
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(
            wait_until, "a timeout", lambda: "in time" in refusal(root, role, unknown)
        )
        assert asked.wait(30)
        assert outcome(assume, root, role, issuer.token()) == OK
        assert not waiting.done()
        waiting.result()

    released.set()
    assert outcome(assume, root, role, issuer.token()) == OK


@pytest.mark.clients
def test_boto3_and_the_aws_command_with_a_web_identity_file(
    root, issuer, client_environment, tmp_path
):
    bucket = root.new_bucket()
    role = role_for(root, issuer, allow("s3:GetObject", s3_arn(f"{bucket}/*")))
    (tmp_path / "token").write_text(issuer.token() + "\n")
    environment = {
        **{name: value for name, value in client_environment.items() if "ACCESS_KEY" not in name},
        "AWS_ENDPOINT_URL": root.server.endpoint,
        "AWS_ROLE_ARN": role["Arn"],
        "AWS_WEB_IDENTITY_TOKEN_FILE": str(tmp_path / "token"),
    }

    read = f"boto3.client('s3').get_object(Bucket='{bucket}', Key='k')['Body'].read()"
    assert run(environment, sys.executable, "-c", f"import boto3; print({read})") == "b'kept'\n"
    assert run(environment, "aws", "s3", "cp", f"s3://{bucket}/k", "-") == "kept"
    run(environment, "aws", "s3", "rm", f"s3://{bucket}/k", expect=1)
