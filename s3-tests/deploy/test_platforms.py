"""A store moves between the builds for different systems.

The stages `arm` and `portable` test their build, and name this machine's own in
FERROZONE_OTHER_BIN. Other runs take the build with the code of macOS as the other one.
"""

import os
import pathlib

import pytest

from harness.admin import admin
from harness.clients import body_of, client_of, pattern
from harness.disk_set import QUICK_REPAIR, unmounted
from harness.server import binary, merged
from harness.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.other_systems, pytest.mark.timeout(600)]

CONFIG = merged(QUICK_REPAIR, {"scm": {"coding_delay": "0s", "repair_delay": "1h"}})
ENCRYPTIONS = {
    "plain": {},
    "cluster": {"ServerSideEncryption": "AES256"},
    "named": {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": "named"},
}
SIZES = [0, 3000, 1_234_567, 9_000_001]


@pytest.mark.parametrize("is_written_by_other", [False, True])
def test_a_coded_and_encrypted_store_reads_without_two_disks(
    make_disk_server, monkeypatch, is_written_by_other
):
    portable = pathlib.Path(binary()).with_name("ferrozone-portable")
    programs = [binary(), os.environ.get("FERROZONE_OTHER_BIN", str(portable))]
    writer, reader = reversed(programs) if is_written_by_other else programs

    monkeypatch.setenv("FERROZONE_BIN", writer)
    server = make_disk_server(6, config=CONFIG).start()
    admin(server, "encryption-key", "create", "named")
    s3, bodies = client_of(server), {}
    s3.create_bucket(Bucket="box")

    # A new store writes replicas until its gateway has learned the code.
    def is_upload_coded():
        s3.put_object(Bucket="box", Key="first", Body=pattern(SIZES[2]))
        return "rs-4-2" in admin(server, "where", "s3://box/first")

    wait_until("a coded upload", is_upload_coded)
    for name, encryption in ENCRYPTIONS.items():
        for size in SIZES:
            key = f"{name}-{size}"
            bodies[key] = pattern(size, seed=len(bodies))
            checksum = {"ChecksumAlgorithm": "SHA256" if size % 2 else "CRC32"}
            s3.put_object(Bucket="box", Key=key, Body=bodies[key], **encryption, **checksum)
    assert "rs-4-2" in admin(server, "where", "s3://box/named-9000001")
    # The reader also replays what the log and the containers have since their last checkpoint.
    server.kill()

    monkeypatch.setenv("FERROZONE_BIN", reader)
    for lost in (server.disks[:2], server.disks[2:4], server.disks[4:]):
        with unmounted(lost):
            s3 = client_of(server.start())
            assert [key for key, body in bodies.items() if body_of(s3, "box", key) != body] == []
            server.stop()
