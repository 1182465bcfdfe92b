"""Signing in to the console with an IAM user's key, and through OpenID Connect."""

import base64
import contextlib
import hashlib
import json
import pathlib
import shutil
import subprocess
import types
import urllib.parse
import urllib.request

import pytest

from harness import server as servers
from harness.console import TOKEN_HEADER, Page, address_of, send, session_of, sign_in
from harness.iam import Caller, allow, built_in, s3_arn
from harness.issuer import CLIENT_ID, DISCOVERY, Site, encoded, register, trust_web
from harness.ports import free_ports

SECRET = "a secret: with+signs"
SINGLE_SIGN_ON = "Sign in with single sign-on"


@contextlib.contextmanager
def console_for(issuer_url, directory, port):
    """Starts a server whose console tries the roles `operators` and `readers`. The first is for
    `olga`. The second is for `rita`, and reads one bucket.
    """
    server = servers.Server(directory)
    try:
        # The roles' ARNs have the account's id, which the first start draws.
        root = Caller(server.start())
        bucket, hidden, provider = root.new_bucket(), root.new_bucket(), register(root, issuer_url)
        operators = root.new_role(trust_web(provider, value="olga"), name="operators")
        root.iam.attach_role_policy(RoleName="operators", PolicyArn=built_in("admin-full"))
        reading = allow(["s3:ListBucket", "s3:Get*"], [s3_arn(bucket), s3_arn(f"{bucket}/*")])
        readers = root.new_role(trust_web(provider, value="rita"), reading, name="readers")
        server.stop()

        (directory / "secret").write_text(SECRET + "\n")
        url = f"http://127.0.0.1:{port}"
        console = {
            "address": f"127.0.0.1:{port}",
            "oidc_issuer": issuer_url,
            "oidc_client_id": CLIENT_ID,
            "oidc_client_secret_file": "secret",
            "oidc_redirect_url": f"{url}/",
            "oidc_roles": [operators["Arn"], readers["Arn"]],
        }
        config = {"console": console, "oidc_issuers": [{"url": issuer_url}]}
        server = servers.Server(directory, config).start()
        address = address_of(server, "console")
        yield types.SimpleNamespace(
            root=Caller(server), url=url, address=address, bucket=bucket, hidden=hidden
        )
    finally:
        server.end()


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    """A console whose issuer is the tests' own."""
    with Site() as site:
        issuer = site.new_issuer()
        with console_for(issuer.url, tmp_path_factory.mktemp("server"), free_ports(1)[0]) as store:
            store.issuer = issuer
            yield store


def post(address, path, headers=((TOKEN_HEADER, "1"),), **body):
    return send(address, "POST", f"/api/{path}", headers, json.dumps(body).encode())


def visit_issuer(store, subject, **claims):
    """Begins a sign-in, and lets the issuer accept it. Returns what the page then sends."""
    begun = json.loads(post(store.address, "oidc-begin").body)
    query = dict(urllib.parse.parse_qsl(urllib.parse.urlsplit(begun["url"]).query))
    assert begun["flow"] not in begun["url"]
    client = f"{CLIENT_ID}:{urllib.parse.quote_plus(SECRET)}".encode()

    def exchange(request):
        challenge = encoded(hashlib.sha256(request.form["code_verifier"].encode()).digest())
        if request.headers["authorization"] != f"Basic {base64.b64encode(client).decode()}":
            return 401, {}, {"error": "invalid_client"}
        if (request.form["code"], challenge) != ("code", query["code_challenge"]):
            return 400, {}, {"error": "invalid_grant"}
        token = store.issuer.token(**{"sub": subject, "nonce": query["nonce"], **claims})
        return 200, {}, {"id_token": token}

    store.issuer.documents["token"] = exchange
    return {"flow": begun["flow"], "state": query["state"], "code": "code"}


def refusal(store, **proof):
    answer = post(store.address, "oidc-finish", **proof)
    assert answer.status == 403 and answer.header("set-cookie") is None, answer
    return json.loads(answer.body)["message"]


def test_an_iam_user_signs_in_with_its_key_and_sees_its_buckets(server, root):
    address, bucket, hidden = address_of(server, "console"), root.new_bucket(), root.new_bucket()
    user = root.new_user(allow("s3:ListBucket", s3_arn(bucket)))
    assert sign_in(address, user.access_key, "a wrong secret").status == 403

    session = session_of(sign_in(address, user.access_key, user.secret_key))
    listing = send(address, "GET", "/api/s3?to=/", session).body.decode()
    assert bucket in listing and hidden not in listing
    assert not json.loads(send(address, "GET", "/api/session", session).body)["is_operator"]

    # This server has no issuer.
    assert json.loads(send(address, "GET", "/api/oidc").body) == {"is_enabled": False}
    assert post(address, "oidc-begin").status == 404


def test_a_person_gets_the_first_role_that_trusts_them(store):
    def session_for(subject, **claims):
        proof = visit_issuer(store, subject, **claims)
        session = session_of(post(store.address, "oidc-finish", **proof))
        return session, json.loads(send(store.address, "GET", "/api/session", session).body)

    _, account = session_for("olga")
    assert (account["name"], account["is_operator"]) == ("olga", True)
    session, account = session_for("rita", preferred_username="Rita Müller")
    assert (account["name"], account["is_operator"]) == ("Rita Müller", False)
    assert "allow the subject mallory" in refusal(store, **visit_issuer(store, "mallory"))

    assert send(store.address, "GET", f"/api/s3?to=/{store.bucket}/k", session).body == b"kept"
    assert send(store.address, "GET", f"/api/s3?to=/{store.hidden}/k", session).status == 403
    shared = post(store.address, "share", session, to=f"/{store.bucket}/k", expires_s=60)
    assert urllib.request.urlopen(json.loads(shared.body)["url"]).read() == b"kept"


def test_a_code_works_only_in_the_sign_in_that_asked_for_it(store):
    other, own = visit_issuer(store, "olga"), visit_issuer(store, "olga")
    calls = len(store.issuer.requests)
    assert "another browser" in refusal(store, **{**own, "flow": other["flow"]})
    assert "another browser" in refusal(store, **{**own, "state": ""})
    foreign = [(TOKEN_HEADER, "1"), ("Sec-Fetch-Site", "cross-site")]
    for headers in foreign, []:
        assert "another site" in refusal(store, headers=headers, **own)
    assert len(store.issuer.requests) == calls

    # A stolen code fails for its PKCE verifier, and a stolen token for its nonce.
    assert "invalid_grant" in refusal(store, **other)
    for claims, reason in [
        ({"nonce": "other"}, "nonce"),
        ({"nonce": None}, "nonce"),
        ({"aud": "account", "azp": CLIENT_ID}, "audience"),
        ({"aud": "other"}, "audience"),
        ({"iss": "https://other.test"}, "issuer"),
    ]:
        assert reason in refusal(store, **visit_issuer(store, "olga", **claims))


@pytest.mark.slow
def test_a_discovery_document_runs_no_script_and_gets_no_secret_sent_elsewhere(tmp_path):
    with Site() as site, Site() as bystander:
        issuer = site.new_issuer()
        discovery = issuer.documents[DISCOVERY]
        discovery["token_endpoint"] = f"https://127.0.0.1:{bystander.server_port}/token"
        with console_for(issuer.url, tmp_path, free_ports(1)[0]) as store:
            store.issuer = issuer
            answer = post(store.address, "oidc-finish", **visit_issuer(store, "olga"))
            assert answer.status == 502 and b"no public address" in answer.body, answer
            assert bystander.connections == 0

            discovery["authorization_endpoint"] = "javascript://a/%0Aalert(1)"
            store.root.server.stop()
            store.root.server.start()
            answer = post(store.address, "oidc-begin")
            assert answer.status == 502 and b"not an HTTP URL" in answer.body, answer


@contextlib.contextmanager
def oidc_provider(directory, port, redirect_url):
    """Installs and starts npm's oidc-provider, and returns its URL."""
    shutil.copytree(pathlib.Path(__file__).parent / "oidc-provider", directory)
    subprocess.run(["npm", "ci", "--no-audit", "--no-fund"], cwd=directory, check=True)

    # Under this name it is another site than the console, as real issuers are.
    url = f"http://localhost:{port}"
    client = {"client_id": CLIENT_ID, "client_secret": SECRET, "redirect_uris": [redirect_url]}
    words = ["node", "provider.mjs", url, json.dumps(client)]
    with subprocess.Popen(words, cwd=directory, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert "listening\n" in process.stdout, "the provider ended at its start"
            yield url
        finally:
            process.kill()


@pytest.mark.slow
@pytest.mark.clients
@pytest.mark.timeout(400)
def test_sign_in_in_the_browser_with_oidc_provider(browser, tmp_path):
    console_port, issuer_port = free_ports(2)
    redirect_url = f"http://127.0.0.1:{console_port}/"
    with (
        oidc_provider(tmp_path / "provider", issuer_port, redirect_url) as issuer_url,
        console_for(issuer_url, tmp_path / "server", console_port) as store,
    ):
        page = Page(browser, store.url)
        browser.get(f"{store.url}/?code=planted&state=planted")
        page.sees("This sign-in was not started in this tab")
        page.click(SINGLE_SIGN_ON)
        page.click("[ Cancel ]")
        page.sees("The issuer rejected the sign-in with the error access_denied")

        # The person returns to the address that they had opened.
        address = f"{store.url}/#/objects?bucket={store.bucket}&key=k"
        browser.get(address)
        page.click(SINGLE_SIGN_ON)
        page.find("[name=login]").send_keys("rita")
        page.find("[name=password]").send_keys("any")
        page.click("Sign-in")
        page.click("Continue")
        page.sees("You have temporary keys")
        assert browser.current_url == address
        assert "rita" in page.find("header.top").text and "Nodes" not in page.find("nav").text

        store.root.remove_role({"RoleName": "readers"})
        page.open("objects")
        page.sees(SINGLE_SIGN_ON)
