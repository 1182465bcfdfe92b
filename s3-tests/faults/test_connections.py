"""Idle connections end, and clients beyond the limit get SlowDown, not a broken connection."""

import collections
import contextlib
import pathlib
import resource
import select
import ssl

import pytest

from faults.test_flood import open_files
from harness.authority import Authority
from harness.clients import client_of, open_to_all, pattern
from harness.console import address_of
from harness.raw import Connection, head_bytes
from harness.sigv4 import EMPTY_SHA256, Signer
from harness.waiting import wait_until

HOST = [("Host", "localhost")]
# The timer of a socket in /proc/net/tcp that means keepalive.
KEEPALIVE = "02"
LONG = pattern(8 << 20)


def signed(method, target):
    return head_bytes(method, target, Signer().headers(method, target, HOST, EMPTY_SHA256))


def serve_one_request_on_each_port(server, stack):
    connections = []
    for address, request in [
        (server.address, signed("GET", "/")),
        (server.address, head_bytes("GET", "/", HOST)),
        (address_of(server, "admin"), head_bytes("GET", "/healthz/ready", HOST)),
        (address_of(server, "console"), head_bytes("GET", "/api/session", HOST)),
    ]:
        connections.append(stack.enter_context(Connection(address)))
        connections[-1].send(request)
        assert connections[-1].read_response().header("connection") != "close"
    return connections


def timer_of_server(connection):
    ports = [f"{it[1]:04X}" for it in (connection.getpeername(), connection.getsockname())]
    for line in pathlib.Path("/proc/net/tcp").read_text().splitlines()[1:]:
        _, local, remote, _, _, timer, *_ = line.split()
        if [local[-4:], remote[-4:]] == ports:
            return timer[:2]
    return None


def test_every_port_has_tcp_keepalive(make_server):
    server = make_server().start()
    with contextlib.ExitStack() as stack:
        sockets = [it.socket for it in serve_one_request_on_each_port(server, stack)]
        wait_until("keepalive", lambda: {timer_of_server(it) for it in sockets} == {KEEPALIVE}, 10)


@pytest.mark.slow
def test_every_port_closes_a_connection_that_is_idle_after_a_request(make_server):
    server = make_server().start()
    s3 = client_of(server)
    s3.create_bucket(Bucket="box")
    s3.put_object(Bucket="box", Key="long", Body=LONG)
    with contextlib.ExitStack() as stack:
        connections = serve_one_request_on_each_port(server, stack)
        for method, target in [("HEAD", "/box"), ("PUT", "/box/k"), ("GET", "/box/long")]:
            connections.append(stack.enter_context(Connection(server.address)))
            connections[-1].send(signed(method, target))
            assert connections[-1].read_response(method) is not None

        for connection in connections:
            connection.socket.settimeout(90)
            assert connection.is_closed_by_server()


def start(make_server, tmp_path, has_tls, **s3):
    """Returns a server, its S3 address, and a context for its TLS."""
    context = None
    if has_tls:
        files = Authority(tmp_path)
        s3 |= {"certificate": str(files.certificate), "key": str(files.key)}
        context = ssl.create_default_context(cafile=files.ca)
    server = make_server({"s3": s3}).start()
    return server, address_of(server, "s3"), context


def outcomes_of_a_burst(address, context, clients):
    """Connects all clients, then sends their requests in two writes, then reads the responses."""
    request, outcomes = signed("GET", "/"), collections.Counter()
    with contextlib.ExitStack() as stack:
        connections = [stack.enter_context(Connection(address)) for _ in range(clients)]
        for connection in connections:
            with contextlib.suppress(OSError):
                if context:
                    connection.socket = context.wrap_socket(
                        connection.socket, server_hostname="localhost"
                    )
                connection.send(request[:20])
                connection.send(request[20:])
        for connection in connections:
            response = None
            with contextlib.suppress(OSError):
                response = connection.read_response()
            outcomes[(response.code or response.status) if response else "broken"] += 1
    return outcomes


@pytest.mark.parametrize("has_tls", [False, True])
def test_a_burst_gets_service_or_slow_down(make_server, tmp_path, has_tls):
    _, address, context = start(make_server, tmp_path, has_tls, connections_max=32)
    assert outcomes_of_a_burst(address, context, 47).keys() == {200, "SlowDown"}


@pytest.mark.slow
def test_a_client_that_is_busy_with_a_burst_has_time_for_its_handshake(make_server, tmp_path):
    _, address, context = start(make_server, tmp_path, True)
    with Connection(address) as connection:
        closed, _, _ = select.select([connection.socket], [], [], 8)
        assert not closed
        connection.socket = context.wrap_socket(connection.socket, server_hostname="localhost")
        connection.send(signed("GET", "/"))
        assert connection.read_response().status == 200


@pytest.mark.slow
def test_six_thousand_clients_get_service_or_slow_down(make_server, tmp_path):
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    server, address, _ = start(make_server, tmp_path, False)
    with open_files(hard):
        outcomes = outcomes_of_a_burst(address, None, 6000)
    assert outcomes.keys() == {200, "SlowDown"} and outcomes[200] >= 2000, outcomes
    client_of(server).create_bucket(Bucket="afterwards")


def public_server(make_server):
    server = make_server({"s3": {"connections_max": 64}}).start()
    s3 = client_of(server)
    s3.create_bucket(Bucket="box")
    open_to_all(s3, "box")
    s3.put_object(Bucket="box", Key="long", Body=LONG)
    s3.put_object(Bucket="box", Key="medium", Body=LONG[:20_000])
    return server


def begin_download(server, stack, source):
    connection = stack.enter_context(Connection(server.address, source))
    connection.send(head_bytes("GET", "/box/long", HOST))
    return connection, connection.read_head()[0]


def finishes(connection):
    return connection._read_exactly(len(LONG)) == LONG


def test_a_flood_breaks_no_anonymous_download_and_holds_few_sockets(make_server):
    server = public_server(make_server)
    descriptors = pathlib.Path(f"/proc/{server.process.pid}/fd")
    count = lambda: len(list(descriptors.iterdir()))
    with contextlib.ExitStack() as stack:
        download, status = begin_download(server, stack, "127.0.0.1")
        before = count()
        for _ in range(500):
            stack.enter_context(Connection(server.address))

        client_of(server).create_bucket(Bucket="meanwhile")
        wait_until("the flood's sockets to close", lambda: count() < before + 2 * 64)
        assert status == 200 and finishes(download)


def test_anonymous_downloads_leave_room_for_other_clients(make_server):
    server = public_server(make_server)
    with contextlib.ExitStack() as stack:
        served = []
        for address in range(2, 6):
            while (begun := begin_download(server, stack, f"127.0.0.{address}"))[1] == 200:
                served.append(begun[0])
                assert len(served) < 64
            assert begun[1] == 503

        other, status = begin_download(server, stack, "127.0.0.9")
        client_of(server).create_bucket(Bucket="meanwhile")
        assert status == 200 and all(map(finishes, [other, served[0], served[-1]]))


def test_a_finished_anonymous_download_uses_no_share(make_server):
    server = public_server(make_server)
    with contextlib.ExitStack() as stack:
        for _ in range(100):
            connection = stack.enter_context(Connection(server.address))
            connection.send(head_bytes("GET", "/box/medium", HOST))
            assert connection.read_response().status == 200
