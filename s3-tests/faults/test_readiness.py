"""What a node does around its start and without the others."""

import ctypes
import mmap
import os
import pathlib

import pytest

from harness.admin import admin
from harness.clients import client_of
from harness.cluster import Cluster, kill_together
from harness.disk_set import QUICK_REPAIR, DiskServer, unmounted
from harness.disks import mounted_disks
from harness.iam import OK
from harness.joining import joined
from harness.server import is_ready
from harness.waiting import wait_until

pytestmark = pytest.mark.slow


def test_a_node_without_a_quorum_is_live_but_not_ready(tmp_path):
    with Cluster(tmp_path) as cluster:
        gone, left = cluster.nodes[:2], cluster.nodes[2:]
        kill_together(gone)

        wait_until("no ready node", lambda: not any(node.is_ready() for node in left))
        assert all(node.is_ready("live") for node in left)

        # The other one stays away, and may be the one that a node asks first.
        gone[0].launch()
        wait_until("ready nodes", lambda: all(node.is_ready() for node in left))


def test_the_health_check_of_a_container_says_whether_the_node_can_serve(hosts):
    first, second, third, *_ = hosts
    first.line = f"{first.line} --ready-socket ready"
    joined(first, second, third)
    check = lambda: first.run("ferrozone ready --socket ready")

    second.kill()
    first.sees("ferrozone status --verbose", "2 of 3 live")
    assert check().returncode == 0
    third.kill()
    wait_until("the failure", lambda: "waiting for a quorum" in check().stderr)
    second.restart()
    wait_until("the return", lambda: check().returncode == 0)


def test_a_server_without_its_data_disk_is_not_ready(tmp_path):
    disk, meta = tmp_path / "disk", tmp_path / "meta"
    server = DiskServer(tmp_path, [disk], {**QUICK_REPAIR, "metadata_dirs": [str(meta)]})
    try:
        assert is_ready(server.start().admin)
        with unmounted([disk]):
            wait_until("the failure", lambda: not is_ready(server.admin))
        wait_until("the return", lambda: is_ready(server.admin), 120)
    finally:
        server.end()


def test_a_node_has_caught_up_only_when_it_can_stand_in_for_another(hosts):
    first, second, third, *_ = hosts
    joined(first, second, third)
    third.wipe()
    root = first.root()
    first.sees("ferrozone status --verbose", "2 of 3 live")
    bucket = root.new_bucket()

    # It serves before it has a voter again.
    third.launch(f"{third.line} --join {first.token()}")
    wait_until("its voters", lambda: is_ready(third.admin, "caught-up"), 120, 0.01)
    first.kill()
    wait_until("a write", lambda: root.at(third).writes(bucket) == OK, 120)


def cached_bytes(path):
    """Returns how much of a file is in the page cache."""
    with open(path, "rb") as file, mmap.mmap(file.fileno(), 0, mmap.MAP_PRIVATE) as mapped:
        pages = (ctypes.c_ubyte * -(-len(mapped) // mmap.PAGESIZE))()
        address = ctypes.c_void_p(ctypes.addressof(ctypes.c_char.from_buffer(mapped)))
        assert ctypes.CDLL(None).mincore(address, ctypes.c_size_t(len(mapped)), pages) == 0
    return sum(page & 1 for page in pages) * mmap.PAGESIZE


def test_a_start_reads_the_metadata_into_the_page_cache(make_server):
    """Only an optimised server can fail this. With debug assertions, redb reads every page."""
    server = make_server().start()
    s3, metadata = client_of(server), {"text": "x" * 1900}
    s3.create_bucket(Bucket="box")
    for number in range(4000):
        s3.put_object(Bucket="box", Key=f"{number:01000}", Metadata=metadata)
    # It reads all rows after a start too, but one page at a time.
    admin(server, "workers", "pause", "inspection")
    server.stop()

    state = server.data / "om" / "state.redb"
    with open(state, "rb") as file:
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    if cached_bytes(state) > 1 << 20:
        pytest.skip("this file system keeps its files in memory")

    server.start()
    wait_until("the rows in memory", lambda: cached_bytes(state) >= 4000 * 2900)


def test_metadata_on_a_hard_disk_returns_to_the_page_cache(tmp_path):
    with mounted_disks(tmp_path / "disks", 1, 200, "2G") as [disk]:
        device = disk.stat().st_dev
        flag = pathlib.Path(
            f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/queue/rotational"
        )
        before, server = flag.read_text(), DiskServer(tmp_path / "server", [disk])
        try:
            flag.write_text("1")
            s3 = client_of(server.start())
            s3.create_bucket(Bucket="box")
            for number in range(1000):
                s3.put_object(Bucket="box", Key=f"{number:01000}", Metadata={"text": "x" * 1900})
            admin(server, "workers", "pause", "inspection")
            server.stop()
            server.start()

            state, rows_bytes = disk / "om" / "state.redb", 1000 * 2900
            wait_until("the first read", lambda: cached_bytes(state) >= rows_bytes)

            def is_evicted():
                with open(state, "rb") as file:
                    os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
                return cached_bytes(state) < rows_bytes // 2

            wait_until("the eviction", is_evicted)
            wait_until("the second read", lambda: cached_bytes(state) >= rows_bytes, 120, 1)
        finally:
            server.end()
            flag.write_text(before)
