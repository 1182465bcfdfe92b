"""Nobody can use up what all users share (docs/design/resource-limits.md). The limits have their
defaults.
"""

import contextlib
import hashlib
import json
import statistics
import time
import urllib.request

import pytest

from harness import attacks
from harness.attacks import Attacks
from harness.clients import client_of, pattern
from harness.iam import with_alt
from harness.metrics import scrape, values
from harness.raw import Connection, Raw, head_bytes
from harness.server import (
    ALT_ACCESS_KEY,
    ALT_SECRET_KEY,
    ROOT_ACCESS_KEY,
    ROOT_SECRET_KEY,
    peak_mib,
)
from harness.sigv4 import Signer, sha256
from harness.waiting import wait_until

MIB = 1 << 20
# Far more than a busy machine needs.
WAIT_S = 300
ALL_ATTACKS = {
    "readers_at_100_kb": 70,
    "readers_at_10_kb": 2000,
    "one_link": 4150,
    "unread_listings": 50,
    "unfinished_deletes": 500,
    "padded_chunks": 1,
    "wildcard_policy": 4,
    "console_without_bodies": 260,
    "declared_lengths": 20,
}

pytestmark = pytest.mark.timeout(2 * WAIT_S)


@pytest.fixture
def attacked(make_server):
    server = with_alt(make_server().start())
    attacks.prepare(server)
    client_of(server, ALT_ACCESS_KEY, ALT_SECRET_KEY).create_bucket(Bucket="other")
    yield server
    assert server.is_alive() and "panicked" not in server.log()


def use_as_another_user(server, connection=None):
    """Writes, reads and lists small objects without retries, by default on a new connection.
    Returns the times.
    """
    if connection is None:
        with Connection(server.address) as connection:
            return use_as_another_user(server, connection)

    connection.socket.settimeout(WAIT_S)
    raw, signer, times = Raw(server.address), Signer(ALT_ACCESS_KEY, ALT_SECRET_KEY), []
    for body in [pattern(4000), pattern(100_000)]:
        for method, target, sent in [
            ("PUT", "/other/key", body),
            ("GET", "/other", b""),
            ("GET", "/other/key", b""),
        ]:
            begun = time.monotonic()
            connection.send(
                head_bytes(method, target, raw.signed(method, target, body=sent, signer=signer))
                + sent
            )
            response = connection.read_response(method)
            assert response is not None and response.status == 200, response
            times.append(time.monotonic() - begun)
        assert response.body == body
    return times


def wait_for_events(running, attack, events, count):
    def has_enough():
        seen = running.events()
        return sum(seen[f"{attack}: {event}"] for event in events) >= count

    wait_until(f"{count} times {events} of {attack}", has_enough, WAIT_S)


@pytest.mark.slow
@pytest.mark.parametrize("readers, count", [("readers_at_100_kb", 300), ("readers_at_10_kb", 2000)])
def test_many_slow_readers_are_served(attacked, readers, count):
    with Attacks(attacked, **{readers: count}) as running:
        use_as_another_user(attacked)
        wait_for_events(running, readers, ["served", "disconnected"], count)
        use_as_another_user(attacked)
        events = running.events()

    # On a busy machine some must ask again, because all begin at once. In the end all read at the
    # same time.
    print(events.pop(f"{readers}: 503", 0), "had to ask again")
    assert events == {f"{readers}: 200": count, f"{readers}: served": count}
    print(f"{peak_mib(attacked)} MiB")
    assert peak_mib(attacked) < 384


@pytest.mark.slow
@pytest.mark.parametrize(
    "attack, connections, events, count, growth_max_mib",
    [
        ("unread_objects", 1000, [200], 1000, 200),
        ("unread_listings", 500, [200, 503], 500, 200),
        ("unfinished_deletes", 500, ["sent", "disconnected"], 500, 200),
        ("padded_chunks", 1, ["sent"], 1500, 32),
    ],
)
def test_strangers_hold_little_memory(attacked, attack, connections, events, count, growth_max_mib):
    before = peak_mib(attacked)
    with Attacks(attacked, **{attack: connections}) as running:
        use_as_another_user(attacked)
        wait_for_events(running, attack, events, count)
        use_as_another_user(attacked)
    print(f"{attack}: from {before} to {peak_mib(attacked)} MiB")
    assert peak_mib(attacked) < before + growth_max_mib


@pytest.mark.slow
@pytest.mark.parametrize("attack", ["one_link", "one_user"])
def test_nobody_gets_all_connections(attacked, attack):
    raw = Raw(attacked.address)
    with Attacks(attacked, **{attack: 4150}) as running:
        wait_for_events(running, attack, [503], 1)
        use_as_another_user(attacked)
        for target in ["/public/medium", Signer().presign("GET", "/public/medium", raw.host)]:
            assert raw.send("GET", target, [("Host", raw.host)]).status == 200
        if attack == "one_link":
            assert raw.request("GET", "/public/medium").status == 200


def sign_in_to_console(server):
    console = json.loads((server.data / "endpoints.json").read_text())["console"]
    keys = json.dumps({"access_key": ROOT_ACCESS_KEY, "secret_key": ROOT_SECRET_KEY}).encode()
    headers = {"x-ferrozone-console": "1", "Content-Type": "application/json"}
    urllib.request.urlopen(
        urllib.request.Request(f"{console}/api/session", keys, headers), timeout=WAIT_S
    ).close()


@pytest.mark.slow
def test_all_attacks_at_once(attacked):
    times = []
    with Attacks(attacked, **ALL_ATTACKS) as running, Connection(attacked.address) as kept:
        end = time.monotonic() + 60
        while time.monotonic() < end:
            times += use_as_another_user(attacked, kept) + use_as_another_user(attacked)
            urllib.request.urlopen(f"{attacked.admin}/healthz/ready", timeout=WAIT_S).close()
        sign_in_to_console(attacked)
        events = running.events()

    print(
        f"{len(times)} requests: median {statistics.median(times):.3f} s, "
        f"slowest {max(times):.3f} s"
    )
    print(f"peak resident memory: {peak_mib(attacked)} MiB")
    print(json.dumps(events, indent=1, sort_keys=True))
    assert peak_mib(attacked) < 512
    assert not [event for event in events if event.endswith("wrong bytes")]


@pytest.mark.slow
@pytest.mark.parametrize(
    "encryption", [{}, {"ServerSideEncryption": "AES256"}], ids=["plain", "encrypted"]
)
def test_a_download_without_memory_gets_the_right_bytes(attacked, encryption):
    s3, names = client_of(attacked), {"Bucket": "public", "Key": "parts"}
    # More blocks than a download keeps in its list when memory is scarce.
    filler = pattern(5 * MIB)
    parts = [bytes([number]) * number + filler for number in range(10)]
    names["UploadId"] = s3.create_multipart_upload(**names, **encryption)["UploadId"]
    listed = [
        {
            "PartNumber": number,
            "ETag": s3.upload_part(**names, PartNumber=number, Body=part)["ETag"],
        }
        for number, part in enumerate(parts, 1)
    ]
    s3.complete_multipart_upload(**names, MultipartUpload={"Parts": listed})
    whole = b"".join(parts)

    def check(first, last, pause_s):
        request = urllib.request.Request(
            f"{attacked.endpoint}/public/parts", headers={"Range": f"bytes={first}-{last}"}
        )
        with urllib.request.urlopen(request, timeout=WAIT_S) as response:
            body = response.read(100_000)
            time.sleep(pause_s)
            while piece := response.read(MIB):
                body += piece
                time.sleep(0.02)
        assert sha256(body) == sha256(whole[first : last + 1])

    # The pause makes a fast download slow, and then it becomes fast again.
    check(70_001, 12 * MIB, 1.5)
    with Attacks(attacked, unread_objects=400) as running:
        wait_for_events(running, "unread_objects", [200], 400)
        for first, last in [(0, len(whole) - 1), (5 * MIB - 3, 5 * MIB + 3), (70_001, 300_000)]:
            check(first, last, 0)


def test_a_download_speeds_up_when_another_one_ends(make_server):
    # This is enough for one download to read 512 KiB at a time. Others read 128 KiB.
    server = make_server({"s3": {"body_memory": "12MiB"}}).start()
    s3, body = client_of(server), pattern(64 * MIB)
    s3.create_bucket(Bucket="box")
    s3.put_object(Bucket="box", Key="long", Body=body)

    def reads():
        return sum(values(scrape(server.admin), "ferrozone_datanode_blocks_read_total"))

    first, second = (s3.get_object(Bucket="box", Key="long")["Body"] for _ in range(2))
    first.close()
    before = reads()
    assert sha256(second.read()) == sha256(body)
    assert 0 < reads() - before < len(body) // (256 << 10)


def test_strangers_behind_a_proxy_leave_connections_to_users(make_server):
    server = with_alt(
        make_server({"s3": {"connections_max": 32, "trusted_proxies": ["127.0.0.2"]}}).start()
    )
    client_of(server, ALT_ACCESS_KEY, ALT_SECRET_KEY).create_bucket(Bucket="other")
    with contextlib.ExitStack() as stack:
        for number in range(40):
            connection = stack.enter_context(Connection(server.address, "127.0.0.2"))
            connection.send(
                head_bytes(
                    "GET", "/other", [("Host", "s3"), ("X-Forwarded-For", f"192.0.2.{number}")]
                )
            )
            response = connection.read_response()
            assert response.status == 403 or (
                response.code == "SlowDown" and connection.is_closed_by_server()
            )
        use_as_another_user(server, stack.enter_context(Connection(server.address, "127.0.0.2")))


def test_short_and_long_chunks_give_the_right_etag(raw, bucket):
    pieces = [pattern(length, length) for length in [4, 200_000, 1, 20_000, 20_000, 70_000, 3] * 3]
    body = (
        b"".join(b"%x%s\r\n%s\r\n" % (len(piece), b" " * 1000, piece) for piece in pieces)
        + b"0\r\n\r\n"
    )
    whole = b"".join(pieces)
    headers = raw.signed(
        "PUT", f"/{bucket}/key", [("Transfer-Encoding", "chunked")], whole, length=False
    )
    assert (
        raw.send("PUT", f"/{bucket}/key", headers, body).header("etag")
        == f'"{hashlib.md5(whole).hexdigest()}"'
    )
