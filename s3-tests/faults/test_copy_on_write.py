"""On Btrfs, the space of deleted objects returns, and a full disk serves reads and deletions."""

import os
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest

from faults.test_disk import fill_up, start_on_full_disk
from harness.admin import admin
from harness.clients import body_of, client_of, keys_of, pattern
from harness.disks import free_bytes, small_disk
from harness.server import strip_colours
from harness.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

MIB = 1 << 20
DEADLINE_S = 90
QUICK_DELETION = {"om": {"delete_grace": "0s", "deletion_interval": "100ms"}}
# The size and the number of objects.
SMALL, LARGE = (30_000, 800), (MIB, 96)


@pytest.fixture
def disk(tmp_path):
    with small_disk(tmp_path / "disk", 900 * MIB, "btrfs") as disk:
        yield disk


@pytest.fixture
def server(disk, make_server, tmp_path):
    server = make_server(QUICK_DELETION, directory=disk / "server")
    server.log_path, server.out_path = tmp_path / "server.log", tmp_path / "server.out"
    return server


def in_parallel(act, items):
    with ThreadPoolExecutor(8) as pool:
        return list(pool.map(act, items))


def upload(server, size, count):
    """Uploads concurrently, so that neighbouring blocks reach the disk together."""
    s3, bodies = client_of(server), {f"{at:04}": pattern(size, seed=at) for at in range(count)}
    s3.create_bucket(Bucket="box")
    in_parallel(lambda key: s3.put_object(Bucket="box", Key=key, Body=bodies[key]), bodies)
    return bodies


def delete_and_wait_for_space(server, disk, bodies, keys):
    before, size = free_bytes(disk), sum(len(bodies.pop(key)) for key in keys)
    objects = [{"Key": key} for key in keys]
    assert "Errors" not in client_of(server).delete_objects(
        Bucket="box", Delete={"Objects": objects}
    )
    try:
        wait_until("the space", lambda: free_bytes(disk) - before > 0.8 * size, DEADLINE_S, 0.5)
    finally:
        print(f"{(free_bytes(disk) - before) / size:.0%} of {size / MIB:.0f} MiB returned")


def three_in_four(bodies):
    return [key for at, key in enumerate(bodies) if at % 4]


def check(server, bodies):
    s3 = client_of(server)
    assert keys_of(s3, "box") == sorted(bodies)
    assert all(in_parallel(lambda key: body_of(s3, "box", key) == bodies[key], bodies))


def rewrites(server):
    return strip_colours(server.log()).count("container replica rewritten")


def merge_extents(server):
    """Gives each container one large extent, as preallocation in large steps does. The copy has
    the attributes of the original, as after a move to another disk.
    """
    for path in server.data.rglob("*.container"):
        copy = path.with_name("copy")
        subprocess.run(["cp", "-a", "--reflink=never", "--sparse=never", path, copy], check=True)
        copy.rename(path)


@pytest.mark.parametrize("objects", [SMALL, LARGE], ids=["small", "large"])
def test_space_returns_without_a_rewrite(server, disk, objects):
    bodies = upload(server.start(), *objects)
    delete_and_wait_for_space(server, disk, bodies, three_in_four(bodies))
    delete_and_wait_for_space(server, disk, bodies, list(bodies)[::2])
    assert not rewrites(server)

    server.kill()
    check(server.start(), bodies)


@pytest.mark.parametrize("objects", [SMALL, LARGE], ids=["small", "large"])
def test_space_returns_from_containers_with_shared_extents(server, disk, objects):
    previous = os.environ.get("FERROZONE_PREVIOUS_BIN")
    server.program = previous
    bodies = upload(server.start(), *objects)
    server.stop()
    if not previous:
        merge_extents(server)

    server.program = None
    delete_and_wait_for_space(server.start(), disk, bodies, three_in_four(bodies))
    assert rewrites(server)
    delete_and_wait_for_space(server, disk, bodies, list(bodies)[::2])

    server.kill()
    check(server.start(), bodies)
    admin(server, "scrub", "start", "--wait")


def test_space_returns_if_copy_on_write_is_disabled(server, disk):
    subprocess.run(["chattr", "+C", server.directory], check=True)
    bodies = upload(server.start(), MIB, 112)
    server.stop()
    merge_extents(server)

    # The containers are compacted, except the one that is still open.
    delete_and_wait_for_space(server.start(), disk, bodies, three_in_four(bodies))
    assert rewrites(server) and "rewritten in place" not in server.log()
    check(server, bodies)


def test_space_returns_from_shards(make_disk_server, tmp_path, disk):
    server = make_disk_server([disk / f"d{number}" for number in range(4)], config=QUICK_DELETION)
    admin(server.start(), "coding", "set", "auto")
    bodies = upload(server, 3 * MIB, 24)
    delete_and_wait_for_space(server, disk, bodies, three_in_four(bodies))
    assert not rewrites(server)
    check(server, bodies)


@pytest.mark.parametrize("has_shared_extents", [False, True])
def test_a_disk_that_is_filled_again_and_again_serves_reads_and_deletions(
    server, disk, has_shared_extents
):
    bodies = upload(server.start(), *LARGE)
    if has_shared_extents:
        server.stop()
        merge_extents(server)
        server.start()

    # Each fill takes a part of the reserves, and a relocation needs what is left of them.
    for end in ["kill"] if has_shared_extents else ["kill", "stop", "kill"]:
        for key in list(bodies)[:3]:
            fill_up(disk)
            client_of(server).delete_object(Bucket="box", Key=key)
            del bodies[key]
        getattr(server, end)()
        fill_up(disk)
        start_on_full_disk(server)
        check(server, bodies)

    # The first 60 MiB refill the reserves.
    keys = [key for at, key in enumerate(bodies) if at % 8]
    for key in keys:
        client_of(server).delete_object(Bucket="box", Key=key)
        del bodies[key]
    wait_until("the space", lambda: free_bytes(disk) > 30 * MIB, DEADLINE_S, 0.5)
    check(server, bodies)
