"""Full disks and damaged data: a full disk refuses writes, and wrong data is never returned."""

import contextlib
import os
import re
import subprocess

import botocore.exceptions
import pytest

from harness.admin import problems
from harness.clients import body_of, client_of, keys_of, pattern, set_versioning
from harness.damage import find_on_disk, flip, read_outcome
from harness.disks import free_bytes, on_each_file_system, small_disk
from harness.iam import with_alt
from harness.raw import Connection, Raw, head_bytes
from harness.server import (
    ALT_ACCESS_KEY,
    ALT_SECRET_KEY,
    SMALL_SIZES,
    binary,
    merged,
    strip_colours,
)
from harness.waiting import wait_until

MIB = 1 << 20


@pytest.mark.slow
@on_each_file_system
def test_a_full_disk_refuses_writes_and_recovers(make_server, tmp_path, file_system):
    with small_disk(tmp_path / "disk", 512 * MIB, file_system) as disk:
        sizes = merged(
            SMALL_SIZES, {"datanode": {"reserve": "8MiB"}, "scm": {"container_size": "32MiB"}}
        )
        server = make_server(sizes, directory=disk / "server").start()
        s3 = client_of(server)
        s3.create_bucket(Bucket="box")

        stored, refused = {}, None
        for number in range(400):
            body = pattern(4 * MIB, seed=number)
            try:
                s3.put_object(Bucket="box", Key=f"{number}", Body=body)
            except botocore.exceptions.ClientError as error:
                refused = error.response
                break
            stored[f"{number}"] = body

        assert refused is not None, "the disk never filled"
        assert refused["ResponseMetadata"]["HTTPStatusCode"] == 503, refused
        assert refused["Error"]["Message"], "the message says why"
        assert server.is_alive() and len(stored) >= 10

        for key, body in stored.items():
            assert body_of(s3, "box", key) == body, "reads go on"
        victims = list(stored)[: len(stored) * 3 // 4]
        for key in victims:
            s3.delete_object(Bucket="box", Key=key)
            del stored[key]

        def is_writable():
            try:
                s3.put_object(Bucket="box", Key="again", Body=pattern(4 * MIB, seed=9999))
                return True
            except botocore.exceptions.ClientError as error:
                assert error.response["ResponseMetadata"]["HTTPStatusCode"] == 503
                return False

        wait_until("room again after deletes", is_writable, 60)
        stored["again"] = pattern(4 * MIB, seed=9999)
        server.kill()
        server.start()
        s3 = client_of(server)
        for key, body in stored.items():
            assert body_of(s3, "box", key) == body, "nothing is lost"
        server.stop()


@pytest.mark.parametrize("uploads", [1, pytest.param(24, marks=pytest.mark.slow)])
@on_each_file_system
def test_declared_bytes_take_no_space(make_server, tmp_path, uploads, file_system):
    with (
        small_disk(tmp_path / "disk", 1024 * MIB, file_system) as disk,
        contextlib.ExitStack() as connections,
    ):
        server = with_alt(make_server(directory=disk / "server").start())
        alt = client_of(server, ALT_ACCESS_KEY, ALT_SECRET_KEY)
        alt.create_bucket(Bucket="other")
        alt.put_object(Bucket="other", Key="small", Body=b"x")
        client_of(server).create_bucket(Bucket="box")
        containers = lambda: server.data.rglob("*.container")

        for number in range(uploads):
            declared = [("Content-Length", str(256 * MIB))]
            headers = Raw(server.address).signed(
                "PUT", f"/box/{number}", declared, payload_hash="UNSIGNED-PAYLOAD", length=False
            )
            # The first block is written, and the next one has begun.
            body = os.urandom(9_000_000)
            connections.enter_context(Connection(server.address)).send(
                head_bytes("PUT", f"/box/{number}", headers) + body
            )
            wait_until("the block", lambda: any(holds(it, body[:64]) for it in containers()))
            alt.put_object(Bucket="other", Key="small", Body=b"x")
            taken = sum(container.stat().st_blocks * 512 for container in containers())
            assert taken < (24 + 10 * number) * MIB

        body = os.urandom(22 * MIB)
        alt.put_object(Bucket="other", Key="long", Body=body)
        server.kill()
        assert (
            body_of(client_of(server.start(), ALT_ACCESS_KEY, ALT_SECRET_KEY), "other", "long")
            == body
        )
        server.kill()


def holds(path, data):
    """Returns whether a file contains these bytes, without reading its holes."""
    with open(path, "rb", buffering=0) as file, contextlib.suppress(OSError):
        end = 0
        while True:
            # This raises an error after the last data.
            start = file.seek(end, os.SEEK_DATA)
            end = file.seek(start, os.SEEK_HOLE)
            if data in os.pread(file.fileno(), end - start, start):
                return True
    return False


def fill_up(directory):
    """Fills the rest of the disk."""
    with open(directory / "filler", "ab", buffering=0) as file:
        for size in (MIB, 4096):
            # Btrfs has more space after a commit.
            free_bytes(directory)
            with contextlib.suppress(OSError):
                while True:
                    file.write(bytes(size))


def start_on_full_disk(server):
    """Starts a server on a full disk. Its addresses come from the log, since their file may not fit
    on the disk.
    """
    server.log_path.unlink(missing_ok=True)
    server.launch()

    def serving():
        assert server.is_alive(), f"the server ended at its start:\n{server.log()[-3000:]}"
        return re.search(r"serving s3=(\S+) admin=(\S+)", strip_colours(server.log()))

    server.endpoint, server.admin = wait_until("the server to serve", serving).groups()


@pytest.mark.parametrize("end", ["stop", "kill"])
@on_each_file_system
def test_a_server_starts_on_a_full_disk(make_server, tmp_path, end, file_system):
    with small_disk(tmp_path / "disk", 256 * MIB, file_system) as disk:
        sizes = merged(
            SMALL_SIZES, {"datanode": {"reserve": "8MiB"}, "scm": {"container_size": "32MiB"}}
        )
        server = make_server(sizes, directory=disk / "server")
        server.log_path, server.out_path = tmp_path / "server.log", tmp_path / "server.out"
        server.start()
        s3 = client_of(server)
        s3.create_bucket(Bucket="box")
        bodies = {f"{number:02}": pattern(MIB, seed=number) for number in range(24)}
        for key, body in bodies.items():
            s3.put_object(Bucket="box", Key=key, Body=body)

        getattr(server, end)()
        fill_up(disk)
        for _ in range(2):
            start_on_full_disk(server)
            s3 = client_of(server)
            assert keys_of(s3, "box") == sorted(bodies)
            for key, body in bodies.items():
                assert body_of(s3, "box", key) == body

            free = free_bytes(disk)
            for key in list(bodies)[:10]:
                s3.delete_object(Bucket="box", Key=key)
                del bodies[key]
            wait_until("the space of deleted keys", lambda: free_bytes(disk) > free + 5 * MIB)
            getattr(server, end)()


@on_each_file_system
def test_lifecycle_rules_free_space_on_a_full_disk(make_server, tmp_path, file_system):
    with small_disk(tmp_path / "disk", 256 * MIB, file_system) as disk:
        days = {"om": {"lifecycle_day": "1s"}}
        server = make_server(merged(SMALL_SIZES, days), directory=disk / "server")
        server.log_path, server.out_path = tmp_path / "server.log", tmp_path / "server.out"
        server.start()
        s3 = client_of(server)

        pause = [binary(), "admin", *server.operated_by(), "lifecycle"]
        subprocess.run([*pause, "pause"], check=True)
        deleted, moved = (
            {"Expiration": {"Days": 1}},
            {"Transitions": [{"Days": 1, "StorageClass": "GLACIER_IR"}]},
        )
        # To hide an object or to move it takes space, so the first two buckets must not hold up the
        # last one.
        for bucket, action in {"hidden": deleted, "moved": moved, "removed": deleted}.items():
            s3.create_bucket(Bucket=bucket)
            if bucket == "hidden":
                set_versioning(s3, bucket, "Enabled")
            s3.put_object(Bucket=bucket, Key="k", Body=bytes(MIB))
            rule = {"Status": "Enabled", "Filter": {}, **action}
            s3.put_bucket_lifecycle_configuration(
                Bucket=bucket, LifecycleConfiguration={"Rules": [rule]}
            )

        fill_up(disk)
        subprocess.run([*pause, "resume"], check=True)
        wait_until("the last object to expire", lambda: keys_of(s3, "removed") == [])
        server.kill()


@pytest.mark.slow
@on_each_file_system
def test_a_disk_full_of_objects_is_told_at_once_and_status_says_what_comes_free(
    make_server, tmp_path, file_system
):
    with small_disk(tmp_path / "disk", 500 * MIB, file_system) as disk:
        server = make_server(directory=disk / "server").start()
        # A refusal that takes longer would look like a server that hangs.
        s3 = client_of(server, read_timeout=10)
        s3.create_bucket(Bucket="box")

        body, stored, refusals = pattern(50 * MIB), [], []
        for number in range(20):
            try:
                s3.put_object(Bucket="box", Key=f"{number}", Body=body)
                stored.append(f"{number}")
            except botocore.exceptions.ClientError as error:
                refusals.append(error.response["Error"])
            if len(refusals) == 5:
                break

        assert len(stored) >= 3 and len(refusals) == 5
        for refusal in refusals:
            assert (
                refusal["Code"] == "ServiceUnavailable" and "disks are full" in refusal["Message"]
            ), refusal

        [full] = wait_until(
            "status says so", lambda: [p for p in problems(server) if p["code"] == "store_full"]
        )
        assert full["severity"] == "critical" and "delete objects" in full["action"], full

        for key in stored:
            s3.delete_object(Bucket="box", Key=key)
        # The blocks of long objects are released in the background.
        promise = f"{50 * len(stored)} MiB of deleted data is freed automatically within"
        wait_until(promise, lambda: any(promise in it["action"] for it in problems(server)))
        actions = [problem["action"] for problem in problems(server)]
        assert not any("delete objects" in action for action in actions), "none is left"
        server.stop()


@pytest.mark.parametrize("offset", [0, 65_535, 65_536, 199_999])
@pytest.mark.parametrize("restart", [False, True], ids=["running", "restarted"])
def test_a_flipped_byte_is_never_given(make_server, offset, restart):
    server = make_server(SMALL_SIZES).start()
    s3 = client_of(server)
    s3.create_bucket(Bucket="box")
    body, other = pattern(200_000, seed=77), pattern(200_000, seed=78)
    s3.put_object(Bucket="box", Key="hurt", Body=body)
    s3.put_object(Bucket="box", Key="well", Body=other)

    window = body[offset : offset + 64] if offset + 64 <= len(body) else body[-64:]
    places = list(find_on_disk(server, window))
    assert places, "the object's bytes stand nowhere on the disk"
    if restart:
        server.stop()
    for path, at in places:
        flip(path, at if offset + 64 <= len(body) else at + 63)
    if restart:
        server.start()
        s3 = client_of(server)

    assert read_outcome(s3, "hurt") is None
    assert read_outcome(s3, "well") == other
    # A range without damage may be served, but only with the right bytes.
    part = read_outcome(
        s3, "hurt", Range="bytes=131072-131100" if offset < 131_072 else "bytes=0-100"
    )
    assert part in (None, body[131_072:131_101] if offset < 131_072 else body[:101])
    assert server.is_alive()


def damage(path, offset, length):
    with open(path, "r+b") as file:
        file.seek(offset)
        file.write(b"\xa5" * length)


def stopped_with_data(make_server):
    server = make_server(SMALL_SIZES).start()
    s3 = client_of(server)
    s3.create_bucket(Bucket="box")
    for number in range(40):
        s3.put_object(Bucket="box", Key=f"{number}", Body=pattern(1000, seed=number))
    server.kill()
    return server


def refuses_to_start(server, what):
    assert not server.try_start(), f"started on a damaged {what}"
    assert server.process.returncode not in (0, -6, 101), "a refusal, not a panic"
    log = server.log()
    assert "panicked" not in log
    assert any(
        word in log.lower() for word in ("corrupt", "damaged", "restore", "bad record", "checksum")
    ), log[-2000:]


def test_a_damaged_state_with_a_damaged_backup_is_refused_at_start(make_server):
    server = stopped_with_data(make_server)
    for snapshot in server.data.glob("backup-om/snapshot.*"):
        damage(snapshot, 0, 64)
    damage(server.data / "om" / "state.redb", 0, 4096)
    refuses_to_start(server, "state")


def test_a_disk_of_another_cluster_is_not_adopted(make_server, tmp_path):
    """A datanode's directory is refused by the OM and SCM of another cluster."""
    first, second = make_server().start(), make_server().start()
    client_of(first).create_bucket(Bucket="one")
    first.stop()
    second.stop()
    datanode, other = first.data / "disk1", second.data / "disk1"
    other.rename(tmp_path / "aside")
    datanode.rename(other)
    assert not second.try_start(), "a datanode of another cluster was taken"
    assert "panicked" not in second.log()
