"""A signature that is right apart from the method or the port is rejected, but is no guess."""

import itertools

import pytest

from faults.test_credentials import HOST, LIMIT, by_admin, by_header, link_v2
from harness.clients import client_of
from harness.console import address_of, send
from harness.iam import Caller
from harness.server import Server
from harness.sigv4 import EMPTY_SHA256, Signer

ADDRESSES = (f"127.5.0.{number}" for number in itertools.count(1))


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    server = Server(tmp_path_factory.mktemp("misdirected")).start()
    client_of(server).create_bucket(Bucket="box")
    yield server
    server.end()


def head_to_link(server, signer, **origin):
    return send(server.address, "HEAD", signer.presign("GET", "/box", "localhost"), **origin)


def head_to_link_v2(server, signer, **origin):
    return send(server.address, "HEAD", link_v2(signer), **origin)


def delete_to_link_v2(server, signer, **origin):
    return send(server.address, "DELETE", link_v2(signer), **origin)


def get_to_upload_link(server, signer, **origin):
    return send(server.address, "GET", signer.presign("PUT", "/box/k", "localhost"), **origin)


def head_that_a_cache_made_a_get(server, signer, **origin):
    headers = signer.headers("HEAD", "/box", HOST, EMPTY_SHA256)
    return send(server.address, "GET", "/box", headers, **origin)


def port_that_a_proxy_dropped(server, signer, **origin):
    link = signer.presign("GET", "/box", "localhost:8443")
    return send(server.address, "GET", link, [("X-Forwarded-Port", "8443")], **origin)


def port_that_a_proxy_added(server, signer, **origin):
    link = signer.presign("GET", "/box", "[::1]")
    return send(server.address, "GET", link, [("Host", "[::1]:9000")], **origin)


def method_on_the_admin_port(server, signer, **origin):
    headers = signer.headers("POST", "/api/v1/om", HOST, EMPTY_SHA256)
    return send(address_of(server, "admin"), "GET", "/api/v1/om", headers, **origin)


def check(server, way, signer, status):
    origin = {"source": next(ADDRESSES)}
    assert {way(server, signer, **origin).status for _ in range(LIMIT + 5)} == {status}
    assert by_header(server, signer, **origin).status == 200

    # A wrong secret still counts, and afterwards the right one cannot be told from it.
    wrong = Signer(signer.access_key, "wrong")
    assert {way(server, wrong, **origin).status for _ in range(LIMIT)} == {status}
    answers = [way(server, it, **origin) for it in (signer, wrong)]
    assert {(it.status, it.code, it.message, len(it.body)) for it in answers} == {
        (429, answers[0].code, answers[0].message, len(answers[0].body))
    }
    assert by_header(server, signer, **origin).status == 429


@pytest.mark.parametrize(
    "way",
    [
        head_to_link,
        head_to_link_v2,
        delete_to_link_v2,
        get_to_upload_link,
        head_that_a_cache_made_a_get,
        port_that_a_proxy_dropped,
        port_that_a_proxy_added,
        method_on_the_admin_port,
    ],
)
def test_another_method_or_port_is_no_guess(server, way):
    check(server, way, Signer(), 401 if way is method_on_the_admin_port else 403)


def test_a_tenants_key_on_the_admin_port_is_no_guess(server):
    tenant = Caller(server).new_account()
    check(server, by_admin, tenant.signer(), 401)

    right, wrong = (
        by_admin(server, Signer(tenant.access_key, secret)) for secret in (tenant.secret_key, "x")
    )
    assert (right.status, right.body) == (wrong.status, wrong.body)
