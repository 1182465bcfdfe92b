"""Neither strangers nor users can take all connections of the console's port or the operators'
port.
"""

import contextlib

import pytest

from harness.console import TOKEN_HEADER, address_of, send, session_of, sign_in
from harness.iam import Caller
from harness.raw import Connection, head_bytes
from harness.server import ALT_ACCESS_KEY, ALT_SECRET_KEY
from harness.sigv4 import EMPTY_SHA256, Signer

# More than each of these ports keeps open.
CONNECTIONS = 540
HOST = ("Host", "localhost")
# The answer `100 Continue` shows that the server waits for the body.
NO_BODY = [("Content-Length", "100"), ("Expect", "100-continue")]


@contextlib.contextmanager
def held(address, heads, addresses=1):
    """Sends each head on a connection of its own, and keeps all of them open."""
    with contextlib.ExitStack() as stack:
        for number, head in enumerate(heads):
            place = number % addresses
            connection = stack.enter_context(
                Connection(address, f"127.0.{place // 200}.{1 + place % 200}")
            )
            connection.send(head)
            if head.endswith(b"\r\n\r\n"):
                connection.read_head()
        yield


def check_that_root_is_served(server):
    console = address_of(server, "console")
    assert send(console, "GET", "/api/s3?to=/", session_of(sign_in(console))).status == 200
    assert send(address_of(server, "admin"), "GET", "/healthz/ready").status == 200


@pytest.mark.parametrize("addresses", [1, CONNECTIONS])
@pytest.mark.parametrize(
    ("method", "target"),
    [("POST", "/api/share"), ("POST", "/api/admin?to=/"), ("GET", "/api/s3?to=/")],
)
def test_a_user_cannot_keep_root_out(server, method, target, addresses):
    console = address_of(server, "console")
    headers = [
        HOST,
        *session_of(sign_in(console, ALT_ACCESS_KEY, ALT_SECRET_KEY)),
        *(NO_BODY if method == "POST" else []),
    ]
    of_root = head_bytes("GET", "/api/s3?to=/", [HOST, *session_of(sign_in(console))])
    with Connection(console) as earlier:
        earlier.send(of_root)
        assert earlier.read_response().status == 200

        with held(console, [head_bytes(method, target, headers)] * CONNECTIONS, addresses):
            check_that_root_is_served(server)
            earlier.send(of_root)
            assert earlier.read_response().status == 200


def test_a_tenant_with_many_keys_takes_no_connection_of_another_account(server):
    console, tenant = address_of(server, "console"), Caller(server).new_account()
    users = [tenant.new_user() for _ in range(8)]
    sessions = [session_of(sign_in(console, it.access_key, it.secret_key)) for it in users]
    of_root = head_bytes("GET", "/api/s3?to=/", [HOST, *session_of(sign_in(console))])

    # Root has more connections than any of these users, but fewer than their account.
    with contextlib.ExitStack() as stack:
        connections = [stack.enter_context(Connection(console)) for _ in range(60)]

        def use_all():
            for connection in connections:
                connection.send(of_root)
                assert connection.read_response().status == 200

        use_all()
        heads = [head_bytes("POST", "/api/share", [HOST, *it, *NO_BODY]) for it in sessions]
        with held(console, heads * 35):
            use_all()


@pytest.mark.parametrize("port", ["console", "admin"])
def test_strangers_cannot_keep_root_out(server, port):
    heads = [
        b"",
        b"GET / HTTP/1.1\r\nHo",
        head_bytes("POST", "/api/session", [HOST, (TOKEN_HEADER, "1"), *NO_BODY]),
    ]
    with held(address_of(server, port), heads * (CONNECTIONS // 3), addresses=20):
        check_that_root_is_served(server)


def test_readiness_answers_while_a_script_of_root_leaks_connections(server):
    admin = address_of(server, "admin")
    target = "/api/v1/volumes?challenge=" + send(admin, "GET", "/api/v1/challenge").body.decode()
    signed = [
        Signer().headers("POST", target, [HOST, ("x-nonce", str(n)), *NO_BODY], EMPTY_SHA256)
        for n in range(CONNECTIONS)
    ]
    with held(admin, [head_bytes("POST", target, headers) for headers in signed]):
        check_that_root_is_served(server)


@pytest.mark.slow
def test_padded_chunks_of_a_stranger_take_no_memory(make_server):
    server = make_server().start()
    before = server.resident_bytes()
    with Connection(address_of(server, "console")) as connection:
        connection.send(
            head_bytes(
                "POST",
                "/api/session",
                [HOST, (TOKEN_HEADER, "1"), ("Transfer-Encoding", "chunked")],
            )
        )
        # On a busy machine, the deadline for the body ends the request first.
        with contextlib.suppress(ConnectionError):
            for _ in range(1000):
                connection.send(b"1" + b" " * 60_000 + b"\r\nx\r\n")
        assert server.resident_bytes() - before < 30 << 20
