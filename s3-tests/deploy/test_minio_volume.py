"""The drop-in mode on a volume that a real MinIO wrote: import, later starts, and cleanup."""

import contextlib
import json
import os
import re
import shutil
import signal
import subprocess
import time

import pytest

from harness import console
from harness import server as servers
from harness.clients import client_of, put, refusal
from harness.damage import find_on_disk, flip
from harness.disks import small_disk
from harness.minio import Mc
from harness.minio_stores import (
    KMS,
    MIB,
    MinioStore,
    checksum,
    differences,
    fill,
    minio_client,
    noise,
    rights,
    served,
)
from harness.minio_volumes import ACCEPT, OBJECTS, Successor, add_objects
from harness.waiting import wait_until

pytestmark = pytest.mark.slow

RECORD = ".ferrozone/minio-import.json"


def objects_of(server, bucket="box"):
    s3 = client_of(server)
    keys = [entry["Key"] for entry in s3.list_objects_v2(Bucket=bucket).get("Contents", [])]
    return {key: s3.get_object(Bucket=bucket, Key=key)["Body"].read() for key in keys}


def choice_in(log, kind):
    """Returns the variable with which a log says that its finding can be accepted."""
    return {ACCEPT: re.search(rf"{ACCEPT}=({kind}-\w+)", log)[1]}


def names_on(drive):
    return sorted(path.name for path in drive.iterdir())


def answers_of(ours):
    """Returns the statuses of liveness checks, and those of requests that need a ready server."""
    s3, admin, web = ours.ports
    signed = [("Authorization", "AWS4-HMAC-SHA256 Credential=alice")]
    live = [
        console.send(s3, "GET", "/minio/health/live"),
        console.send(admin, "GET", "/healthz/live"),
    ]
    others = [
        console.send(s3, "GET", "/minio/health/ready"),
        console.send(s3, "GET", "/minio/health/cluster"),
        console.send(admin, "GET", "/healthz/ready"),
        console.send(s3, "GET", "/shared/public/probe"),
        console.send(s3, "PUT", "/minio/admin/v3/add-user"),
        console.send(admin, "GET", "/api/v1/status", signed),
        console.sign_in(web),
    ]
    return [{answer.status for answer in answers} for answers in (live, others)]


@pytest.mark.timeout(600)
@pytest.mark.parametrize("drives", [1, 4])
def test_an_import_that_is_killed_three_times_ends_complete(volume, drives):
    expected = {}

    def write(minio):
        fill(minio)
        expected.update(rights=rights(minio), served=served(minio))

    minio, ours = volume(drives, write, **KMS)
    before = checksum(minio.drives)

    # The first kill is while the store is created. The others are around the commit of an object.
    ours.launch()
    wait_until("the store's first files", (ours.data / "cluster.json").exists, 60)
    ours.kill()
    for point in ("gateway_before_commit_key:12", "gateway_after_commit_key:25"):
        log = ours.failed_start({"FERROZONE_FAILPOINT": point}, code=-signal.SIGABRT)
        assert "finished the import" not in log
    assert "resuming the import" in log

    # An answer counts if the import had not finished after it.
    ours.launch()
    answers = []
    while "finished the import" not in ours.log():
        assert ours.is_alive(), ours.log()
        with contextlib.suppress(OSError, EOFError):
            answers.append(answers_of(ours))
        time.sleep(0.02)
    assert answers[:-1] and all(answer == [{200}, {503}] for answer in answers[:-1]), answers

    wait_until("the server's readiness", lambda: servers.is_ready(ours.admin))
    assert differences(expected["served"], served(ours)) == {}
    assert rights(ours) == expected["rights"]
    assert "loses all writes since the import" in ours.log()
    assert "MINIO_KMS_SECRET_KEY" not in ours.log()
    assert console.sign_in(ours.ports[2]).status == 204

    status = ours.status()
    assert {problem["code"] for problem in status["problems"]} <= {"shared_device"}
    files = [path for path in before if before[path]]
    assert 1 <= status["minio_bytes"] / sum(os.stat(path).st_blocks * 512 for path in files) < 1.5
    assert "Its files still take" in ours.run(f"status --data-dir {ours.drives[0]}")

    client_of(ours).delete_object(Bucket="plain", Key="described")
    ours.stop()
    assert checksum(minio.drives) == before

    # MinIO still serves everything. Its start and its scanner change no object.
    assert differences(expected["served"], served(minio.start())) == {}
    minio.stop()
    assert "reading its metadata for changes" in ours.start().log()
    assert refusal(client_of(ours).get_object, Bucket="plain", Key="described")[0] == 404
    ours.stop()
    assert "reading its metadata" not in ours.start().log()


def add_large_objects(minio):
    """MinIO's 31 MiB take 47 MiB on three drives, and our replicas 93 MiB."""
    add_objects(minio)
    for key in "abc":
        put(minio_client(minio), "box", key, noise(10 * MIB))


def resize(minio, size_mib):
    for drive in minio.drives:
        subprocess.run(["mount", "-o", f"remount,size={int(size_mib)}m", drive], check=True)


def test_a_second_copy_must_fit(volume):
    minio, ours = volume(3, add_large_objects, disk_size="204m")
    before = checksum(minio.drives)
    log = ours.failed_start()
    missing = float(re.search(r"need ([\d.]+) MiB more free space", log)[1])
    assert "ferrozone mirror --from-minio" in log and 20 < missing < 40
    assert checksum(minio.drives) == before and not ours.data.exists()

    # Just that much is enough.
    resize(minio, 205 + missing / 3)
    assert len(objects_of(ours.start())) == len(OBJECTS) + 3


def test_a_resumed_import_waits_until_its_leftovers_are_freed(volume):
    minio, ours = volume(3, add_large_objects, disk_size="260m")
    ours.failed_start({"FERROZONE_FAILPOINT": "gateway_after_commit_key:1"}, code=-signal.SIGABRT)

    # These files stand for the blocks of unfinished uploads, which are freed only after minutes.
    leftovers = [drive / ".ferrozone" / "leftover" for drive in minio.drives]
    for file in leftovers:
        file.write_bytes(bytes(shutil.disk_usage(file.parent).free - 40 * MIB))
    ours.launch()
    has_stopped = lambda: "waiting for free space" in ours.log() or not ours.is_alive()
    wait_until("the full drives", has_stopped, 120)
    assert ours.is_alive() and not servers.is_ready(ours.admin), ours.log()

    for file in leftovers:
        file.unlink()
    wait_until("the end of the import", lambda: servers.is_ready(ours.admin), 120)
    assert len(objects_of(ours)) == len(OBJECTS) + 3


def test_drives_on_one_file_system_share_its_space(tmp_path):
    with small_disk(tmp_path / "disk", "300m") as disk:
        minio = MinioStore(disk / "minio", 4).start()
        minio.stop()
        ours = Successor(minio)
        try:
            assert "more free space" in ours.failed_start()
        finally:
            ours.end()


def test_an_incomplete_import_must_be_accepted_and_prevents_the_cleanup(volume):
    minio, ours = volume()
    (part,) = (minio.drives[0] / "box/folder/large").glob("*/part.1")
    flip(part, 5000)

    (second,) = (minio.drives[0] / "box/third").glob("*/part.1")
    flip(second, 5000)
    log = ours.failed_start()
    assert "s3://box/folder/large" in log and "s3://box/third" in log

    # A choice is valid only for the loss that it was made for.
    flip(second, 5000)
    log = ours.failed_start(choice_in(log, "incomplete"))
    assert objects_of(ours.start(choice_in(log, "incomplete"))).keys() == {"small", "third"}
    ours.stop()

    # Even if the object can be read again, it is neither imported nor deleted.
    flip(part, 5000)
    assert objects_of(ours.start()).keys() == {"small", "third"}
    assert "1 object could not be imported" in ours.refused_cleanup()


def test_a_rejected_version_does_not_keep_newer_ones_or_settings_out(volume):
    lock = {
        "ObjectLockEnabled": "Enabled",
        "Rule": {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 1}},
    }

    def write(minio):
        s3 = minio_client(minio)
        s3.create_bucket(Bucket="box", ObjectLockEnabledForBucket=True)
        put(s3, "box", "key", b"old")
        # MinIO accepts this tag, which S3 reserves.
        put(s3, "box", "key", b"rejected", Tagging="aws%3Aowner=x")
        put(s3, "box", "key", b"new")
        s3.put_object_lock_configuration(Bucket="box", ObjectLockConfiguration=lock)

    _, ours = volume(1, write)
    log = ours.failed_start()
    assert "x-amz-tagging" in log and "object lock configuration: it waits" in log
    assert objects_of(ours.start(choice_in(log, "incomplete"))) == {"key": b"new"}
    found = client_of(ours).get_object_lock_configuration(Bucket="box")
    assert found["ObjectLockConfiguration"] == lock
    assert "1 object could not be imported" in ours.refused_cleanup()


def test_unreadable_users_can_be_accepted_and_the_cleanup_names_them(volume):
    def write(minio):
        add_objects(minio)
        Mc(minio)("admin user add m alice alice-secret")

    minio, ours = volume(1, write)
    (minio.drives[0] / ".minio.sys/config/iam/users/alice/identity.json/xl.meta").write_text("x")
    log = ours.failed_start()
    assert "all users, groups and policies" in log
    assert objects_of(ours.start(choice_in(log, "incomplete"))) == OBJECTS
    assert "only copy (1 item, including all users" in ours.run("purge-minio --dry-run")


def test_a_missing_drive_of_minio_must_be_accepted(volume):
    minio, ours = volume(4)
    shutil.rmtree(minio.drives[2])
    minio.drives[2].mkdir()
    log = ours.failed_start()
    assert "1 of MinIO's drives" in log and not list(minio.directory.rglob(".ferrozone"))
    assert objects_of(ours.start(choice_in(log, "missing"))) == OBJECTS


def test_changes_by_minio_need_a_choice(volume):
    minio, ours = volume()
    put(client_of(ours.start()), "box", "ours", b"")

    choice = {}
    for change in [
        lambda: put(minio_client(minio), "box", "theirs", b""),
        lambda: minio_client(minio).delete_object(Bucket="box", Key="small"),
        lambda: minio_client(minio).create_bucket(Bucket="second"),
        lambda: Mc(minio)("admin user add m alice alice-secret"),
    ]:
        ours.stop()
        minio.start()
        change()
        minio.stop()

        # The previous choice does not cover this change.
        log = ours.failed_start(choice)
        assert "MinIO has changed objects, buckets or users since the import" in log
        choice = choice_in(log, "changes")
        assert objects_of(ours.start(choice)).keys() == {*OBJECTS, "ours"}

    ours.stop()
    assert "data that was not imported" in ours.start().refused_cleanup()

    # The other choice is a new import.
    ours.stop()
    ours.data.rename(ours.directory / "first-import")
    assert objects_of(ours.start()).keys() == {"folder/large", "third", "theirs"}


def test_an_import_is_not_resumed_after_changes_by_minio(volume):
    minio, ours = volume()
    ours.failed_start({"FERROZONE_FAILPOINT": "gateway_after_commit_key"}, code=-signal.SIGABRT)

    # Nor is the half-filled store served in any other way.
    for directory, advice in [(ours.drives[0], "--compat minio"), (ours.data, "--compat minio")]:
        assert advice in ours.run(f"server {directory}", code=78)

    minio_client(minio.start()).delete_object(Bucket="box", Key="small")
    minio.stop()
    assert f"To import again, delete {ours.data}" in ours.failed_start()


def test_a_lost_drive_or_record_does_not_repeat_the_import(volume):
    minio, ours = volume(4)
    ours.failed_start({"FERROZONE_FAILPOINT": "gateway_after_commit_key"}, code=-signal.SIGABRT)
    stale = (ours.drives[1] / RECORD).read_bytes()
    client_of(ours.start()).delete_object(Bucket="box", Key="small")
    remaining = {key: body for key, body in OBJECTS.items() if key != "small"}
    ours.stop()

    # One drive is replaced, and the others have an old, a corrupt and a current record.
    shutil.rmtree(ours.drives[0])
    ours.drives[0].mkdir()
    (ours.drives[1] / RECORD).write_bytes(stale)
    (ours.drives[2] / RECORD).write_text("{")
    assert objects_of(ours.start()) == remaining and "reading its metadata" not in ours.log()
    assert "degraded" in ours.refused_cleanup()
    assert "has formatted" in ours.run(f"disk replace {ours.drives[0]}")
    ours.wait_healthy().stop()

    # A disk can also be replaced while the server is stopped.
    shutil.rmtree(ours.drives[3])
    ours.drives[3].mkdir()
    assert "Marked" in ours.run(f"disk replace {ours.drives[3]}")
    ours.start().stop()
    assert (ours.drives[3] / ".ferrozone/disks.json").exists()

    for drive in ours.drives:
        (drive / RECORD).unlink(missing_ok=True)
    log = ours.failed_start()
    assert "the record of the import is missing" in log
    choice = choice_in(log, "changes")
    assert objects_of(ours.start(choice)) == remaining


def test_volumes_that_cannot_be_imported_in_place(volume, tmp_path):
    minio, ours = volume(4)
    before, all_drives = checksum(minio.drives), ours.words

    def check(words, reason):
        ours.words = words
        log = ours.failed_start()
        assert reason in log and "mirror --from-minio" in log, log
        assert checksum(minio.drives) == before

    check(["http://minio{1...4}/data"], "several MinIO servers")
    check(minio.drives[:3], "MinIO had 4 drives")
    check([minio.directory], "holds data of MinIO")
    check([*all_drives, "--advertise", "127.0.0.1"], "a single server")
    assert not list(minio.directory.rglob(".ferrozone"))

    (tmp_path / "elsewhere").mkdir()
    ours.data.symlink_to(tmp_path / "elsewhere")
    check(all_drives, "symbolic link")
    assert not names_on(tmp_path / "elsewhere")


@pytest.mark.parametrize("drives, disk_size", [(1, None), (4, "400m")])
def test_the_cleanup_deletes_only_minios_objects(volume, tmp_path, drives, disk_size):
    def write(minio):
        add_objects(minio)
        add_objects(minio, "second")

    minio, ours = volume(drives, write, disk_size)
    first = minio.drives[0]
    s3 = client_of(ours.start())
    s3.delete_object(Bucket="box", Key="small")
    put(s3, "box", "third", b"replaced")
    expected = objects_of(ours)

    (first / "notes.txt").write_text("kept")
    (tmp_path / "outside").mkdir()
    (tmp_path / "outside/xl.meta").write_text("kept")
    (first / ".minio.sys/buckets/link").symlink_to(tmp_path / "outside")

    # A file in a bucket's directory would be lost.
    (first / "second/notes.txt").write_text("not an object")
    ours.wait_healthy().refused_cleanup()
    (first / "second/notes.txt").unlink()

    assert "--yes" in ours.refused_cleanup("")
    assert "omit --endpoint" in ours.run(f"purge-minio --yes --endpoint {ours.endpoint}", code=2)
    assert "can be deleted" in ours.run("purge-minio --dry-run") and (first / "box").exists()
    output = ours.run(f"purge-minio --yes --data-dir {first}")
    assert "Read back 4 versions" in output and "replaced or deleted 2" in output

    assert names_on(first) == [".ferrozone", "notes.txt"]
    assert all(names_on(drive) == [".ferrozone"] for drive in minio.drives[1:])
    assert names_on(tmp_path / "outside") == ["xl.meta"]
    assert "minio_bytes" not in ours.status()
    assert "already deleted" in ours.run("purge-minio --yes")

    ours.stop()
    assert "nothing to recover" in ours.run(f"recover {' '.join(ours.words)}")
    assert objects_of(ours.start()) == expected and objects_of(ours, "second") == OBJECTS


def test_an_unmounted_drive_does_not_become_an_empty_store(volume):
    _, ours = volume(disk_size="400m")
    ours.start().stop()

    drive, aside = ours.drives[0], ours.directory / "aside"
    aside.mkdir()
    subprocess.run(["mount", "--bind", drive, aside], check=True)
    subprocess.run(["umount", drive], check=True)
    try:
        assert "nothing is mounted" in ours.failed_start() and not names_on(drive)
    finally:
        subprocess.run(["mount", "--bind", aside, drive], check=True)
        subprocess.run(["umount", aside], check=True)


def test_the_cleanup_needs_minios_fault_tolerance(volume):
    _, ours = volume(6, disk_size="400m")
    output = ours.start().wait_healthy().refused_cleanup()
    assert "MinIO tolerated 3 disk failures" in output and "only 2" in output


def test_the_cleanup_needs_an_intact_copy_of_unchanged_files(volume):
    minio, ours = volume()
    ours.start()

    # No MinIO has run, so only the digest shows this.
    copy = shutil.copytree(minio.drives[0] / "box/small", minio.drives[0] / "box/added")
    assert "MinIO has changed" in ours.refused_cleanup()
    shutil.rmtree(copy)

    ((file, offset),) = find_on_disk(ours, OBJECTS["third"][1000:1100])
    flip(file, offset)
    assert "s3://box/third" in ours.refused_cleanup()


def test_the_cleanup_does_not_trust_a_recovered_store_that_lacks_objects(volume, tmp_path):
    _, ours = volume()
    ours.start().run(f"admin backup {tmp_path / 'backup'}")
    ours.stop()
    recover = f"recover {' '.join(ours.words)}"
    ours.run(f"{recover} --only {tmp_path / 'backup'} --yes")
    ours.start()
    wait_until("a pass", lambda: json.loads(ours.run("admin reconcile status --json"))["last_pass"])
    ours.run(f"{recover} --open")
    ours.run(f"{recover} --confirm")
    assert "can be deleted" in ours.wait_healthy().run("purge-minio --dry-run")

    # The command cannot tell this from a loss in the recovery.
    client_of(ours).delete_object(Bucket="box", Key="small")
    assert "lacks 1 imported version, and its metadata has been recovered" in ours.refused_cleanup()


def test_a_killed_cleanup_continues(volume, tmp_path):
    def write(minio):
        for bucket in ("box", "padding", "zulu"):
            add_objects(minio, bucket)

    minio, ours = volume(1, write)
    drive = minio.drives[0]
    # Deleting these takes long enough for the kill.
    for number in range(10_000):
        (drive / "padding" / f"{number % 100}/{number}").mkdir(parents=True)
    before = ours.start().status()["minio_bytes"]
    if os.geteuid() == 0:
        os.chown(ours.data, 10001, 10001)

    with ours.command("purge-minio --yes") as cleanup:
        while (drive / "box").exists():
            assert cleanup.poll() is None, cleanup.stdout.read()
            time.sleep(0.001)
        cleanup.kill()
    assert (drive / "zulu/small").exists()
    assert (ours.data / "minio-cleanup.json").stat().st_uid == ours.data.stat().st_uid

    ours.stop()
    assert objects_of(ours.start()) == OBJECTS
    assert "partly deleted" in ours.log() and "can still start" not in ours.log()
    wait_until("a new measurement", lambda: 0 < ours.status()["minio_bytes"] < before)

    # The earlier proof does not cover what MinIO may have written since.
    stamp = (drive / ".minio.sys/tmp").stat()
    os.utime(drive / ".minio.sys/tmp")
    assert "MinIO has run" in ours.refused_cleanup()
    ours.stop()
    log = ours.failed_start()
    assert "partly deleted" in log and "move these away" not in log
    os.utime(drive / ".minio.sys/tmp", ns=(stamp.st_atime_ns, stamp.st_mtime_ns))
    ours.start()

    # Nothing checks the buckets again, so the deletion itself must keep other files and links.
    (drive / "zulu/notes.txt").write_text("kept")
    (tmp_path / "outside").mkdir()
    (tmp_path / "outside/xl.meta").write_text("kept")
    (drive / "zulu/link").symlink_to(tmp_path / "outside")
    assert f"they hold other files: {drive / 'zulu'}" in ours.run("purge-minio --yes")
    assert names_on(drive) == [".ferrozone", "zulu"]
    assert names_on(drive / "zulu") == ["link", "notes.txt"]
    assert names_on(tmp_path / "outside") == ["xl.meta"]
    assert "minio_bytes" not in ours.status() and objects_of(ours, "zulu") == OBJECTS


def test_plain_files_are_imported_and_verified_but_not_deleted(tmp_path):
    """conda-forge has no release that writes this layout, so the files are written by hand."""
    ours = Successor(MinioStore(tmp_path / "minio", 1))
    drive = ours.drives[0]
    layout = b'{"version": "1", "format": "fs", "id": "1", "fs": {"version": "2"}}'
    files = {f"box/{key}": body for key, body in OBJECTS.items()}
    for name, content in (files | {".minio.sys/format.json": layout}).items():
        (drive / name).parent.mkdir(parents=True, exist_ok=True)
        (drive / name).write_bytes(content)

    try:
        assert objects_of(ours.start()) == OBJECTS
        assert "Read back 3 versions" in ours.run("purge-minio --dry-run")
        assert "plain-file layout" in ours.refused_cleanup()
    finally:
        ours.end()


def test_an_object_that_appears_during_the_question_prevents_the_cleanup(volume):
    _, ours = volume()
    box = ours.start().drives[0] / "box"
    keyboard, terminal = os.openpty()
    with open(keyboard, "w") as keys, open(terminal) as stdin:
        with ours.command("purge-minio", stdin=stdin) as cleanup:
            assert any("Read back 3 versions" in line for line in cleanup.stdout)
            shutil.copytree(box / "small", box / "added")
            print("yes", file=keys, flush=True)
            assert "MinIO has changed" in cleanup.stdout.read()
    assert names_on(box) == ["added", "folder", "small", "third"]
