"""The space of deleted objects comes back on exFAT, which cannot punch holes, and on Btrfs."""

import contextlib
import os
import shutil
import subprocess
import threading

import botocore.exceptions
import pytest

from harness.admin import admin, is_healthy, problems
from harness.clients import body_of, client_of, pattern
from harness.disks import small_disk
from harness.server import binary
from harness.waiting import wait_until

MIB = 1 << 20
DEADLINE_S = 120


@pytest.fixture
def disk_mib():
    return 256


@pytest.fixture
def umask():
    return "077"


@pytest.fixture
def file_system():
    return "exfat"


@pytest.fixture
def disk(tmp_path, disk_mib, umask, file_system):
    """Mounts a loop device. exFAT is the usual file system of USB disks."""
    if file_system != "exfat":
        with small_disk(tmp_path / file_system, disk_mib * MIB, file_system) as directory:
            yield directory
        return

    if not (shutil.which("mkfs.exfat") and shutil.which("mount.exfat-fuse")):
        assert "CI" not in os.environ, "install the system's packages exfatprogs and exfat-fuse"
        pytest.skip("exFAT comes from the system's packages exfatprogs and exfat-fuse")

    image, directory = tmp_path / "image", tmp_path / "exfat"
    directory.mkdir()
    with open(image, "wb") as file:
        file.truncate(disk_mib * MIB)
    subprocess.run(["mkfs.exfat", image], check=True, capture_output=True)
    mount = subprocess.run(
        ["mount", "-t", "exfat-fuse", "-o", f"loop,umask={umask}", image, directory],
        capture_output=True,
        text=True,
    )
    if mount.returncode != 0:
        pytest.skip(f"no right to mount a loop device: {mount.stderr.strip()}")
    yield directory
    subprocess.run(["umount", "--lazy", directory], check=True)
    image.unlink()


def server_on(make_disk_server, disk):
    config = {
        "disks": [str(disk / "blocks")],
        "metadata_dirs": [str(disk.with_name("metadata"))],
        "om": {"delete_grace": "1s", "deletion_interval": "100ms"},
    }
    return make_disk_server([disk / "blocks"], config=config)


def used_mib(disk):
    return shutil.disk_usage(disk).used // MIB


@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.parametrize("disk_mib", [1024])
@pytest.mark.parametrize("file_system", ["exfat", "btrfs"])
def test_overwrites_do_not_fill_the_disk(make_disk_server, disk, file_system):
    server = server_on(make_disk_server, disk).start()
    s3 = client_of(server)
    s3.create_bucket(Bucket="box")

    # Small keys stay between the overwrites, so that no container becomes empty. A client reads
    # them all the time.
    kept, failures, is_over = {}, [], threading.Event()

    def read():
        reader = client_of(server)
        try:
            while not is_over.wait(0.1):
                for key, body in list(kept.items())[-12:]:
                    assert body_of(reader, "box", key) == body
        except Exception as error:
            failures.append(error)

    reading = threading.Thread(target=read)
    reading.start()
    peak = 0
    try:
        for number in range(120):
            body, small = os.urandom(10 * MIB), pattern(1000, seed=number)
            s3.put_object(Bucket="box", Key="large", Body=body)
            s3.put_object(Bucket="box", Key=f"{number}", Body=small)
            kept[f"{number}"] = small
            peak = max(peak, used_mib(disk))
    finally:
        is_over.set()
        reading.join()
    assert not failures

    wait_until("the space", lambda: used_mib(disk) < 100, DEADLINE_S)
    print(f"120 overwrites of 10 MiB: at most {peak} MiB used, {used_mib(disk)} MiB in the end")
    is_reported = "cannot punch holes" in admin(server, "status", "--verbose")
    assert is_reported == (file_system == "exfat") and is_healthy(server)
    doctor = [binary(), "doctor", "--config", server.config_path]
    found = subprocess.run(doctor, capture_output=True, text=True, cwd=server.directory).stdout
    assert ("cannot punch holes" in found) == is_reported, found

    server.kill()
    s3 = client_of(server.start())
    for key, body in {**kept, "large": body}.items():
        assert body_of(s3, "box", key) == body
    admin(server, "scrub", "start", "--wait")
    server.stop()


@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.parametrize("file_system", ["exfat", "btrfs"])
def test_a_full_disk_names_the_cause_and_recovers(make_disk_server, disk, file_system):
    server = server_on(make_disk_server, disk).start()
    s3 = client_of(server)
    s3.create_bucket(Bucket="box")
    body, stored = os.urandom(MIB), []
    with pytest.raises(botocore.exceptions.ClientError, match="full"):
        for number in range(300):
            s3.put_object(Bucket="box", Key=f"{number}", Body=body)
            stored.append(f"{number}")
    cause = "punch holes" if file_system == "exfat" else "full"
    wait_until("the cause", lambda: any(cause in p["what"] for p in problems(server)))

    kept = stored[::4]
    for key in set(stored) - set(kept):
        s3.delete_object(Bucket="box", Key=key)
    wait_until("the space", lambda: used_mib(disk) < 128, DEADLINE_S)
    s3.put_object(Bucket="box", Key="again", Body=body)
    assert all(body_of(s3, "box", key) == body for key in kept)
    server.stop()


@pytest.mark.slow
@pytest.mark.parametrize("step", ["synced", "indexed", "named"])
def test_a_crash_during_a_rewrite_loses_nothing(make_disk_server, disk, step):
    server = server_on(make_disk_server, disk)
    s3 = client_of(server.start({"FERROZONE_FAILPOINT": f"datanode_rewrite_{step}"}))
    s3.create_bucket(Bucket="box")
    bodies = {"dead": pattern(10 * MIB), "live": pattern(MIB, seed=1)}
    for key in ("live", "dead"):
        s3.put_object(Bucket="box", Key=key, Body=bodies[key])
    with contextlib.suppress(botocore.exceptions.BotoCoreError):
        s3.delete_object(Bucket="box", Key="dead")
    wait_until("the crash", lambda: not server.is_alive(), DEADLINE_S)

    assert body_of(client_of(server.start()), "box", "live") == bodies["live"]
    wait_until("the space", lambda: used_mib(disk) < 12, DEADLINE_S)
    admin(server, "scrub", "start", "--wait")
    server.stop()


@pytest.mark.slow
@pytest.mark.parametrize("umask", ["000"])
def test_a_disk_that_everybody_can_read_gets_no_key_and_no_backup(make_disk_server, disk):
    server = server_on(make_disk_server, disk).start()
    s3 = client_of(server)
    s3.create_bucket(Bucket="box")
    s3.put_object(Bucket="box", Key="key", Body=b"body")

    wait_until("a warning", lambda: "backup could not be made" in admin(server, "status"))
    assert server.log().count("backup could not be created") == 1 and "umask=077" in server.log()
    assert not [
        *disk.rglob("cluster.json"),
        *disk.rglob("credentials.json"),
        *disk.rglob("backup-*"),
    ]
