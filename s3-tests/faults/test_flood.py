"""One address floods the S3 port and another uploads slowly. A user at a third address must not
notice.
"""

import contextlib
import resource
import statistics
import time

import pytest

from harness.clients import client_of
from harness.flood import Flood
from harness.iam import with_alt
from harness.raw import Connection, head_bytes
from harness.server import ALT_ACCESS_KEY, ALT_SECRET_KEY, is_benchmark
from harness.sigv4 import Signer, sha256
from harness.waiting import wait_until

STRANGER, SLOW, USER = "127.0.0.2", "127.0.0.4", "127.0.0.3"
# More than the server accepts (`s3.connections_max`) and more than the usual soft limit of open
# files.
CONNECTIONS = 4200
# More uploads than the server had memory for when each used a full batch.
UPLOADS = 110
# Disks are probed every ten seconds, so the flood lasts long enough for one probe.
FLOOD_S, QUIET_S = 11, 4
# Maximum slowdown of a user's slowest requests. It was below 2 on a quiet machine.
# This limit only distinguishes slower requests from those that had to wait for the
# flood.
RATIO_MAX = 50
# What a server may keep of a flood. A worker has the allocator return its free pages.
KEPT_BYTES_MAX = 80 << 20


@contextlib.contextmanager
def open_files(soft):
    """Sets the soft limit of open files for processes started meanwhile."""
    before, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (before, hard))


def times_of_a_user(server, seconds):
    """Writes and reads objects, with a new connection after every 15 requests. Returns the time of
    each request.
    """
    signer = Signer(ALT_ACCESS_KEY, ALT_SECRET_KEY)
    body, times, end = b"b" * 10_000, [], time.monotonic() + seconds
    while time.monotonic() < end:
        begun = time.monotonic()
        with Connection(server.address, USER) as connection:
            for method in ["PUT", "GET", "HEAD"] * 5:
                target, sent = "/fast/key", body if method == "PUT" else b""
                headers = [
                    ("Host", server.endpoint.removeprefix("http://")),
                    ("Content-Length", str(len(sent))),
                ]
                headers = signer.headers(method, target, headers, sha256(sent))
                connection.send(head_bytes(method, target, headers) + sent)
                response = connection.read_response(method)
                assert response is not None and response.status == 200, response
                assert method != "GET" or response.body == body
                now = time.monotonic()
                times.append(now - begun)
                begun = now
    return times


def p99(times):
    return statistics.quantiles(times, n=100)[98]


@pytest.mark.slow
@pytest.mark.benchmark
def test_a_flood_from_one_address_is_not_noticed_at_others(make_server):
    with open_files(1024):
        server = with_alt(make_server().start())
    client_of(server).create_bucket(Bucket="slow")
    client_of(server, ALT_ACCESS_KEY, ALT_SECRET_KEY).create_bucket(Bucket="fast")
    quiet, before = times_of_a_user(server, QUIET_S), server.resident_bytes()

    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    with (
        open_files(hard),
        Flood("uploads", *server.address, SLOW, UPLOADS, 2 << 20, 60_000, "slow") as uploads,
        Flood("strangers", *server.address, STRANGER, CONNECTIONS, 30_000) as strangers,
    ):
        flooded, during = times_of_a_user(server, FLOOD_S), server.resident_bytes()
        kept = strangers.end()
        assert uploads.end() == [200] * UPLOADS

    ratio = p99(flooded) / p99(quiet)
    print(
        f"p99 {p99(quiet) * 1000:.1f} ms quiet, {p99(flooded) * 1000:.1f} ms flooded: {ratio:.2f}; "
        f"{len(quiet)} and {len(flooded)} requests; {kept} strangers; "
        f"{before >> 20}, {during >> 20}, {server.resident_bytes() >> 20} MiB"
    )
    assert ratio < RATIO_MAX or not is_benchmark()

    is_small = lambda: server.resident_bytes() < before + KEPT_BYTES_MAX
    wait_until("memory of the flood to be given back", is_small, deadline_s=90)
    server.stop()
    server.check_log()
