"""Nobody learns credentials from an answer or a log, and nobody can guess a secret quickly on any
port.
"""

import base64
import collections
import concurrent.futures
import datetime
import hmac
import json
import urllib.parse

import pytest

from harness.clients import client_of
from harness.console import address_of, send, session_of, sign_in
from harness.iam import Caller, with_alt
from harness.raw import Raw
from harness.server import ALT_ACCESS_KEY, ALT_SECRET_KEY, ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Server
from harness.sigv4 import EMPTY_SHA256, Signer, amz_date, now, sha256
from harness.waiting import wait_until

SECRET = "NobodyMayReadThis"
SSE_KEY = "x-amz-server-side-encryption-customer-key"
# Wrong signatures that are answered in a minute, and wrong secrets in the console.
LIMIT, CONSOLE_LIMIT = 100, 10
PROXY = "127.0.0.9"
HOST = [("Host", "localhost")]


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    """A server that logs everything. Each test has addresses of its own, so none is throttled by
    another.
    """
    directory = tmp_path_factory.mktemp("credentials")
    config = {"s3": {"trusted_proxies": [PROXY], "access_log": str(directory / "access")}}
    server = Server(
        directory, config, {"RUST_LOG": "info,gateway=trace,admin=trace,web_console=trace"}
    ).start()
    client_of(with_alt(server)).create_bucket(Bucket="box")
    yield server
    server.end()


def sign_v2(signer, text):
    return base64.b64encode(hmac.digest(signer.secret_key.encode(), text.encode(), "sha1")).decode()


def link_v2(signer, expires=4_000_000_000):
    signature = sign_v2(signer, f"GET\n\n\n{expires}\n/box/")
    return "/box?" + urllib.parse.urlencode(
        {"AWSAccessKeyId": signer.access_key, "Expires": expires, "Signature": signature}
    )


def policy_of(fields):
    conditions = [{name: value} for name, value in [("bucket", "box"), *fields]]
    return base64.b64encode(
        json.dumps({"expiration": "2099-01-01T00:00:00Z", "conditions": conditions}).encode()
    ).decode()


def post(server, fields, **origin):
    parts = [
        f'--b\r\nContent-Disposition: form-data; name="{name}"\r\n\r\n{value}\r\n'
        for name, value in [*fields, ("file", "x")]
    ]
    headers = [("Content-Type", "multipart/form-data; boundary=b")]
    return send(
        server.address, "POST", "/box", headers, "".join([*parts, "--b--\r\n"]).encode(), **origin
    )


def by_header(server, signer, **origin):
    return send(
        server.address, "GET", "/", signer.headers("GET", "/", HOST, EMPTY_SHA256), **origin
    )


def by_link(server, signer, **origin):
    return send(server.address, "GET", signer.presign("GET", "/", "localhost"), **origin)


def by_link_v2(server, signer, **origin):
    return send(server.address, "GET", link_v2(signer), **origin)


def by_form(server, signer, **origin):
    fields = [
        ("key", "k"),
        ("x-amz-algorithm", "AWS4-HMAC-SHA256"),
        ("x-amz-date", amz_date(signer.when)),
    ]
    fields.append(("x-amz-credential", f"{signer.access_key}/{signer.scope}"))
    policy = policy_of(fields)
    return post(
        server,
        [*fields, ("policy", policy), ("x-amz-signature", signer.sign_text(policy))],
        **origin,
    )


def by_form_v2(server, signer, **origin):
    policy = policy_of([("key", "k")])
    fields = [
        ("key", "k"),
        ("AWSAccessKeyId", signer.access_key),
        ("policy", policy),
        ("signature", sign_v2(signer, policy)),
    ]
    return post(server, fields, **origin)


def by_sts(server, signer, **origin):
    body, headers = (
        b"Action=GetCallerIdentity",
        [*HOST, ("Content-Type", "application/x-www-form-urlencoded")],
    )
    headers = Signer(signer.access_key, signer.secret_key, service="sts").headers(
        "POST", "/", headers, sha256(body)
    )
    return send(server.address, "POST", "/", headers, body, **origin)


def by_admin(server, signer, **origin):
    admin = address_of(server, "admin")
    target = "/api/v1/om?challenge=" + send(admin, "GET", "/api/v1/challenge").body.decode()
    headers = signer.headers("GET", target, [*HOST, ("x-nonce", now().isoformat())], EMPTY_SHA256)
    return send(admin, "GET", target, headers, **origin)


def by_console(server, signer, **origin):
    return sign_in(address_of(server, "console"), signer.access_key, signer.secret_key, **origin)


WAYS = [by_header, by_link, by_link_v2, by_form, by_form_v2, by_sts, by_admin, by_console]


@pytest.mark.parametrize("is_proxied", [False, True])
@pytest.mark.parametrize("way", WAYS)
def test_wrong_signatures_are_limited_by_address_and_key(server, way, is_proxied):
    def origin(address, claim=0):
        # What a client itself writes into the header changes nothing.
        if is_proxied:
            return {"source": PROXY, "forwarded": f"10.0.0.{claim}, {address}"}
        return {"source": address, "forwarded": f"10.0.0.{claim}"}

    def guess(number):
        return way(server, Signer(secret_key=f"guess {number}"), **origin(stranger, number)).status

    stranger = f"127.1.{int(is_proxied)}.{1 + WAYS.index(way)}"
    limit = CONSOLE_LIMIT if way is by_console else LIMIT
    with concurrent.futures.ThreadPoolExecutor(16) as pool:
        statuses = collections.Counter(pool.map(guess, range(limit + 20)))
    assert statuses == {401 if way is by_admin else 403: limit, 429: 20}

    assert [other(server, Signer(), **origin(stranger)).status for other in WAYS] == [429] * len(
        WAYS
    )
    assert way(server, Signer(), **origin("127.2.0.1")).status in (200, 204)
    assert (
        by_header(server, Signer(ALT_ACCESS_KEY, ALT_SECRET_KEY), **origin(stranger)).status == 200
    )


def test_expired_links_and_other_keys_do_not_count(server):
    source, old = "127.3.0.1", Signer(when=now() - datetime.timedelta(days=1))
    for number in range(LIMIT + 1):
        assert by_link(server, old, source=source).code == "AccessDenied"
        assert (
            send(server.address, "GET", link_v2(old, expires=1), source=source).code
            == "AccessDenied"
        )
        assert by_header(server, Signer(f"key{number}"), source=source).code == "InvalidAccessKeyId"
    assert by_header(server, Signer(), source=source).status == 200


def test_page_loads_of_the_console_do_not_count(server):
    tenant, console = Caller(server).new_account(), address_of(server, "console")
    origin = {"source": "127.4.0.1"}
    session = session_of(sign_in(console, tenant.access_key, tenant.secret_key, **origin))
    for _ in range(CONSOLE_LIMIT + 2):
        assert send(console, "GET", "/api/session", session, **origin).status == 200
    assert by_header(server, tenant.signer(), **origin).status == 200


def test_roots_secret_cannot_be_tried_under_another_access_key(server):
    right, wrong = (
        by_admin(server, Signer("another", secret)) for secret in (ROOT_SECRET_KEY, "wrong")
    )
    assert (right.status, right.body) == (wrong.status, wrong.body)


def test_no_answer_or_log_repeats_credentials(server):
    raw, wrong = Raw(server.address), Signer(secret_key="wrong")
    names = [
        "Cookie",
        "Proxy-Authorization",
        "X-Token-Of-A-Proxy",
        "Referer",
        "x-amz-security-token",
        SSE_KEY,
    ]
    names.append("x-amz-copy-source-server-side-encryption-customer-key")
    answers = {name: raw.request("GET", "/box/k", [(name, SECRET)], signer=wrong) for name in names}

    link = Signer().presign("GET", "/box/k", "localhost")
    requests = {
        "a password": ("/box/k", [("Authorization", f"Basic {SECRET}")]),
        "a password and a link": (link, [("Authorization", SECRET)]),
        "a name in capitals": (link.replace("=host", "=COOKIE%3Bhost"), [("Cookie", SECRET)]),
        "a signature": (f"{link}{SECRET}", []),
        "a key in the query": (f"{link}&%58{SSE_KEY[1:]}={SECRET}", []),
        "two keys": (f"/box/k?{SSE_KEY}={SECRET}", [(SSE_KEY, "other")]),
        "a signature of SigV2": (f"{link_v2(wrong)}{SECRET}", []),
        "a key with SigV2": (link_v2(wrong), [(SSE_KEY, SECRET)]),
        "a key in the query of SigV2": (f"{link_v2(wrong)}&{SSE_KEY}={SECRET}", []),
    }
    answers |= {what: send(server.address, "GET", *request) for what, request in requests.items()}

    answers["a bad key"] = raw.request(
        "PUT", "/box/k", [(SSE_KEY, SECRET), (SSE_KEY.replace("key", "algorithm"), "AES256")]
    )
    answers["a malformed source"] = raw.request(
        "PUT", "/box/k", [("x-amz-copy-source", f"box?X-Amz-Signature={SECRET}")]
    )
    answers["a field twice"] = post(server, [("key", "k"), (SSE_KEY, SECRET), (SSE_KEY, SECRET)])
    answers["a policy"] = post(
        server,
        [("key", "k"), ("AWSAccessKeyId", ROOT_ACCESS_KEY), ("policy", SECRET), ("signature", "x")],
    )

    def access_log():
        return "".join(file.read_text() for file in (server.directory / "access").iterdir())

    wait_until(
        "the last line", lambda: answers["a policy"].header("x-amz-request-id") in access_log()
    )
    texts = {what: f"{answer.headers} {answer.body}" for what, answer in answers.items()}
    texts |= {"the log": server.log(), "the access log": access_log()}
    assert [
        what for what, text in texts.items() if SECRET in text or SECRET.encode().hex(" ") in text
    ] == []

    # The rest still helps to find a mistake, and its digest says nothing about the cookie.
    shown = answers["Cookie"].xml()
    assert f"\ncookie:XXXXXXXX\nhost:{raw.host}\n" in shown.findtext("CanonicalRequest")
    assert shown.findtext("StringToSign").endswith(
        sha256(shown.findtext("CanonicalRequest").encode())
    )
