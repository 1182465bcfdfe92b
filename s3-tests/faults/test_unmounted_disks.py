"""A server founds no store on the mount points of missing disks, and raises no false alarm."""

import contextlib
import pathlib
import shutil
import socket
import subprocess

import pytest

from harness.clients import client_of
from harness.cluster import ALL_ROLES, Node
from harness.disk_set import check
from harness.disks import small_disk

BODIES = {"key": b"kept"}


@pytest.fixture(autouse=True)
def state(tmp_path, monkeypatch):
    """The directory of the servers' notes."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    return tmp_path / "state/ferrozone"


def found(server, **environment):
    s3 = client_of(server.start(environment))
    assert not s3.list_buckets()["Buckets"]
    s3.create_bucket(Bucket="box")
    s3.put_object(Bucket="box", Key="key", Body=BODIES["key"])
    server.stop()


def reopen(server):
    check(server.start(), BODIES)
    server.stop()


@contextlib.contextmanager
def mounted(volumes, mount_points):
    """Mounts file systems at other places, so that they keep their data when the block ends."""
    with contextlib.ExitStack() as stack:
        for volume, place in zip(volumes, mount_points):
            place.mkdir(exist_ok=True)
            subprocess.run(["mount", "--bind", volume, place], check=True)
            stack.callback(subprocess.run, ["umount", "--lazy", place], check=True)
        yield


@pytest.fixture
def volumes(tmp_path):
    with contextlib.ExitStack() as stack:
        yield [stack.enter_context(small_disk(tmp_path / f"volume{n}", "1g")) for n in range(3)]


@pytest.mark.parametrize(("count", "below"), [(1, ""), (1, "data"), (3, ""), (3, "data")])
def test_a_boot_without_the_disks_changes_nothing(
    make_disk_server, volumes, tmp_path, state, count, below
):
    places = [tmp_path / f"mnt{number}" for number in range(count)]
    server = make_disk_server([place / below for place in places])
    with mounted(volumes, places):
        found(server)

    # The flag does not overrule the note.
    (note,) = state.iterdir()
    server.environment["FERROZONE_ONE_DEVICE"] = "true"
    refusal = server.refusal()
    assert f"nothing is mounted at {places[0]}" in refusal and refusal.endswith(f"delete {note}")
    assert not [path for place in places for path in place.iterdir()]
    with mounted(volumes, places):
        reopen(server)

    note.unlink()
    found(server)


def test_a_start_without_one_disk_keeps_the_note_of_the_others(make_disk_server, volumes, tmp_path):
    places = [tmp_path / f"mnt{number}" for number in range(3)]
    server = make_disk_server([place / "data" for place in places])
    with mounted(volumes, places):
        found(server)
    with mounted(volumes[1:], places[1:]):
        reopen(server)

    # The operator has added a directory since.
    server.disks.append(tmp_path / "new")
    assert f"nothing is mounted at {places[1]}" in server.refusal()


def test_a_node_of_a_cluster_keeps_its_note_in_the_marker_directory(volumes, tmp_path, state):
    markers = tmp_path / "markers"
    node = Node(tmp_path / "node", ALL_ROLES, {"cluster": {"marker_dir": str(markers)}}, disks=3)
    places = node.disks
    with mounted(volumes, places):
        node.start().kill()

    try:
        assert not node.try_start() and node.process.returncode == 78
    finally:
        node.end()
    assert f"delete {markers}/disks-" in node.log() and not list(state.glob("disks-*"))
    assert not [path for place in places for path in place.iterdir()]


def test_disks_may_move_to_other_mount_points(make_disk_server, volumes, tmp_path):
    places = [tmp_path / f"mnt{number}" for number in range(3)]
    server = make_disk_server(places)
    with mounted(volumes, places):
        found(server)

    server.disks = volumes
    reopen(server)

    # The data may also be copied to the file system below the mount points.
    for volume, place in zip(volumes, places):
        shutil.copytree(volume, place, dirs_exist_ok=True)
    server.disks = places
    reopen(server)


def test_empty_directories_on_one_device_need_a_flag_once(make_disk_server, state):
    server = make_disk_server(2)
    for disk in server.disks:
        disk.mkdir()
    assert "start once with --one-device" in server.refusal()
    assert not [path for disk in server.disks for path in disk.iterdir()]

    found(server, FERROZONE_ONE_DEVICE="1")
    shutil.rmtree(state)
    reopen(server)


def test_a_new_store_after_rm_needs_no_flag(make_disk_server, state):
    server = make_disk_server(2)
    found(server)
    for leaves_directories in False, True:
        for disk in server.disks:
            shutil.rmtree(disk)
            if leaves_directories:
                disk.mkdir()
        found(server)
        assert len(list(state.iterdir())) == 1


def test_a_first_start_that_failed_needs_no_flag(make_disk_server, state):
    server = make_disk_server(2)
    with socket.create_server(("127.0.0.1", 0)) as taken:
        server.s3_port = taken.getsockname()[1]
        assert not server.try_start()
    assert all(disk.is_dir() for disk in server.disks)

    shutil.rmtree(state)
    server.s3_port = 0
    found(server)


def test_a_cold_copy_starts_beside_its_original(make_disk_server, tmp_path, state):
    server = make_disk_server(2)
    found(server)
    copies = [shutil.copytree(disk, tmp_path / f"copy-{disk.name}") for disk in server.disks]
    server.start()
    reopen(make_disk_server(copies, "copy"))
    assert len(list(state.iterdir())) == 2


@pytest.mark.parametrize("home", ["missing", "unwritable", "damaged", "inside"])
def test_a_note_that_cannot_be_kept_stops_nothing(make_disk_server, tmp_path, monkeypatch, home):
    server = make_disk_server(1)
    path = {"unwritable": "/proc", "inside": server.disks[0]}.get(home, tmp_path / "home")
    notes = pathlib.Path(path, ".local/state/ferrozone")
    monkeypatch.delenv("XDG_STATE_HOME")
    monkeypatch.setenv("HOME", str(path))
    if home == "damaged":
        notes.mkdir(parents=True)
        (notes / "disks-0.json").write_text("{")

    found(server)
    reopen(server)
    server.check_log()
    assert ("could not record" in server.log()) == (home != "damaged")
    assert len(list(notes.glob("*"))) == (2 if home == "damaged" else 0)
