"""`purge-minio` proves its safety again when it resumes, and needs no free space."""

import contextlib
import json
import os
import shutil

import pytest

from deploy.test_minio_volume import names_on, objects_of
from harness.clients import client_of
from harness.damage import find_on_disk, flip
from harness.minio_volumes import OBJECTS, add_objects
from harness.waiting import wait_until

pytestmark = pytest.mark.slow

PLAN = ".ferrozone/minio-cleanup.json"


def two_buckets(minio):
    add_objects(minio)
    add_objects(minio, "second")


def interrupt(ours, **plan):
    """Leaves the drive as a cleanup does that is killed in the middle of the first bucket."""
    drive = ours.drives[0]
    if plan:
        (drive / PLAN).write_text(json.dumps({"buckets": ["box", "second"], **plan}))
    else:
        os.link(ours.data / "minio-import.json", drive / PLAN)
    shutil.rmtree(drive / "box/small")
    next((drive / "box/folder/large").glob("*/part.1")).unlink()


@pytest.mark.parametrize("plan", [{"era_floor": 0}, {}])
def test_a_resumed_cleanup_reads_our_copies_again(volume, plan):
    _, ours = volume(1, two_buckets)
    interrupt(ours.start().wait_healthy(), **plan)
    assert "Read back 6 versions" in ours.run("purge-minio --dry-run")


def test_a_resumed_cleanup_keeps_the_originals_of_damaged_copies(volume):
    _, ours = volume(1, two_buckets)
    interrupt(ours.start().wait_healthy(), era_floor=0)

    for file, offset in find_on_disk(ours, OBJECTS["third"][1000:1100]):
        flip(file, offset)
    assert "/third: read back" in ours.refused_cleanup()


def test_a_resumed_cleanup_does_not_trust_a_recovery_that_lacks_objects(volume, tmp_path):
    _, ours = volume(1, two_buckets)
    interrupt(ours.start().wait_healthy(), era_floor=0)
    client_of(ours).delete_object(Bucket="second", Key="small")
    # The number of versions is the same again.
    client_of(ours).put_object(Bucket="second", Key="new", Body=b"new")
    ours.run(f"admin backup {tmp_path / 'backup'}")
    ours.stop()

    recover = f"recover {' '.join(ours.words)}"
    ours.run(f"{recover} --only {tmp_path / 'backup'} --yes --open")
    ours.start().run(f"{recover} --confirm")
    assert "may lack imported versions" in ours.wait_healthy().refused_cleanup()


def fill_up(drive):
    with contextlib.suppress(OSError), open(drive / "filler", "ab", buffering=0) as file:
        while True:
            file.write(bytes(1 << 20))
    assert shutil.disk_usage(drive).free == 0


@pytest.mark.parametrize("drives", [1, 4])
@pytest.mark.parametrize("is_noticed", [False, True])
def test_the_cleanup_works_on_full_drives(volume, drives, is_noticed):
    _, ours = volume(drives, disk_size="400m")
    ours.start().wait_healthy()
    for drive in ours.drives:
        fill_up(drive)
    if is_noticed:

        def is_reported():
            with ours.command("status") as status:
                return "full" in status.stdout.read()

        wait_until("the report of full drives", is_reported, 60)

    assert "Deleted MinIO's files" in ours.run("purge-minio --yes")
    assert all(names_on(drive) == [".ferrozone", "filler"] for drive in ours.drives)
    assert not any((drive / PLAN).exists() for drive in ours.drives)
    assert objects_of(ours) == OBJECTS
