"""Uploads take bounded memory, and slow ones still get long blocks
(docs/design/data-path.md#admission-control)."""

import contextlib
import hashlib
import json
import threading
import time

import pytest

from harness.admin import admin
from harness.clients import client_of, pattern
from harness.iam import with_alt
from harness.raw import Connection, Raw, head_bytes
from harness.server import ALT_ACCESS_KEY, ALT_SECRET_KEY, peak_mib, repetitions
from harness.sigv4 import Signer
from harness.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

MIB = 1 << 20
PIECE = pattern(MIB // 4)


@pytest.fixture
def server(make_server):
    server = with_alt(make_server().start())
    client_of(server).create_bucket(Bucket="box")
    client_of(server, ALT_ACCESS_KEY, ALT_SECRET_KEY).create_bucket(Bucket="other")
    return server


def begin(server, target, length, signer=None):
    """Returns a connection on which the head of a PUT was sent."""
    headers = Raw(server.address).signed(
        "PUT",
        target,
        [("Content-Length", str(length))],
        payload_hash="UNSIGNED-PAYLOAD",
        signer=signer,
        length=False,
    )
    connection = Connection(server.address)
    connection.socket.settimeout(120)
    connection.send(head_bytes("PUT", target, headers))
    return connection


def finish(connection):
    with connection:
        response = connection.read_response("PUT")
    assert response.status == 200, response


def blocks_of(server, target):
    return json.loads(admin(server, "where", f"s3:/{target}", "--json"))["blocks"]


def test_a_long_body_needs_little_memory(server):
    # 5 GiB is the most that one PUT may have.
    length = repetitions(1, 5) << 30
    connection, md5 = begin(server, "/box/long", length), hashlib.md5()
    for number in range(length // len(PIECE)):
        piece = number.to_bytes(4) + PIECE[4:]
        connection.send(piece)
        md5.update(piece)
    finish(connection)
    print(f"{peak_mib(server)} MiB")
    assert peak_mib(server) < 200

    s3 = client_of(server)
    s3.copy_object(Bucket="box", Key="copy", CopySource="box/long")
    s3.delete_object(Bucket="box", Key="long")
    body = s3.get_object(Bucket="box", Key="copy")["Body"]
    assert hashlib.file_digest(body, "md5").digest() == md5.digest()


def test_many_slow_uploads_get_long_blocks(server):
    length = 16 * MIB
    connections = [begin(server, f"/box/{number}", length) for number in range(200)]
    # Each one sends at most 512 KiB a second, and they take turns. If all sent at the same instant,
    # full blocks would queue for the disk in the budget for slow clients, and the length of the
    # others would depend on the machine's speed.
    for _ in range(length // len(PIECE)):
        for connection in connections:
            connection.send(PIECE)
            time.sleep(0.5 / len(connections))
    for connection in connections:
        finish(connection)

    counts = [len(blocks_of(server, f"/box/{number}")) for number in range(0, 200, 5)]
    average_mib = length * len(counts) / sum(counts) / MIB
    print(f"blocks of {average_mib:.1f} MiB, {peak_mib(server)} MiB of memory")
    assert average_mib >= 4


def test_stalled_uploads_do_not_shorten_the_blocks_of_another_account(server):
    signer, sent = Signer(ALT_ACCESS_KEY, ALT_SECRET_KEY), []

    def stall(number):
        connection = begin(server, f"/other/{number}", 16 * MIB, signer)
        # The server may stop reading, or refuse the upload.
        connection.socket.settimeout(10)
        with contextlib.suppress(OSError):
            connection.send(PIECE * 6)
        sent.append(connection)

    # A gateway that knows its disk to be fast admits more uploads.
    client_of(server).put_object(Bucket="box", Key="fast", Body=PIECE * 512)
    threads = [threading.Thread(target=stall, args=[number]) for number in range(1000)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    wait_until("the stalled uploads hold much memory", lambda: peak_mib(server) > 400, 60)

    connection = begin(server, "/box/slow", 16 * MIB)
    for _ in range(64):
        connection.send(PIECE)
        # The pauses make it a slow client.
        time.sleep(0.02)
    finish(connection)
    assert len(sent) == 1000 and len(blocks_of(server, "/box/slow")) == 2
    for stalled in sent:
        stalled.socket.close()
    assert "Contents" not in client_of(server, ALT_ACCESS_KEY, ALT_SECRET_KEY).list_objects_v2(
        Bucket="other"
    )


def test_blocks_may_be_longer(make_server):
    server = make_server({"s3": {"block_size": "32MiB", "body_memory": "128MiB"}}).start()
    s3, body = client_of(server), pattern(70 * MIB)
    s3.create_bucket(Bucket="box")
    s3.put_object(Bucket="box", Key="long", Body=body)
    assert len(blocks_of(server, "/box/long")) == 3
    assert s3.get_object(Bucket="box", Key="long")["Body"].read() == body


@pytest.mark.parametrize("change", ["put_object", "delete_object"])
def test_a_download_outlives_its_object(make_server, change):
    # With so short blocks, the download must ask OM for more of them after the change.
    server = make_server({"s3": {"block_size": "1MiB"}}).start()
    s3, body = client_of(server), pattern(300 * MIB)
    s3.create_bucket(Bucket="box")
    s3.put_object(Bucket="box", Key="long", Body=body)

    download = s3.get_object(Bucket="box", Key="long")["Body"]
    first = download.read(MIB)
    getattr(s3, change)(Bucket="box", Key="long")
    assert first + download.read() == body
