"""One data disk with metadata elsewhere, the directories of nodes, and linked directories."""

import pathlib
import shutil
import tempfile

import pytest

from faults.test_disk_set import fill
from harness.admin import admin, problems
from harness.clients import client_of, pattern
from harness.disk_set import DEADLINE_S, QUICK_REPAIR, check, ferrozone, unmounted
from harness.metrics import scrape, values
from harness.server import SMALL_SIZES, merged
from harness.waiting import wait_until


def with_metadata_dir(make_disk_server, tmp_path):
    ssd, disk = tmp_path / "ssd", tmp_path / "disk"
    config = merged(QUICK_REPAIR, {"metadata_dirs": [str(ssd)]})
    return make_disk_server([disk], "fast", config), ssd, disk


def test_one_disk_keeps_its_metadata_on_another(make_disk_server, tmp_path):
    server, ssd, disk = with_metadata_dir(make_disk_server, tmp_path)
    bodies = fill(server.start(), ServerSideEncryption="AES256")
    assert server.voters() == [{str(ssd)}] * 2 and not (ssd / "disk1").exists()
    assert server.status()["summary"].startswith("No redundancy: objects")
    assert {problem["code"] for problem in problems(server)} <= {
        "shared_device",
        "disk_nearly_full",
    }
    assert ferrozone("ls", "s3://box", "--data-dir", disk).returncode == 0
    server.stop()

    # Nothing begins anew in place of a disk that is not mounted.
    for missing, message in [
        (disk, "no disk with objects"),
        (ssd, "has the store's metadata"),
        (disk / "disk1", "is missing or empty"),
    ]:
        with unmounted([missing]):
            assert message in server.refusal()
            assert not list(missing.iterdir())
    assert str(ssd) in make_disk_server([disk], "alone").refusal()
    check(server.start(), bodies)


@pytest.mark.slow
def test_the_metadata_of_one_disk_moves_is_recovered_restored_and_grows(make_disk_server, tmp_path):
    server, ssd, disk = with_metadata_dir(make_disk_server, tmp_path)
    plain = make_disk_server([disk]).start()
    bodies = fill(plain, ServerSideEncryption="AES256")
    plain.stop()

    def wait_for_the_move():
        has_moved = lambda: server.voters() == [{str(ssd)}] * 2 and not list(disk.glob("[os][mc]*"))
        wait_until("the voters' move", has_moved, DEADLINE_S)

    server.start()
    wait_for_the_move()
    bodies |= fill(server)

    # After a checkpoint, the only voter is recovered as that of any other server with one disk.
    server.stop()
    server.start()
    for key in ("hurt", "later"):
        client_of(server).put_object(Bucket="box", Key=key, Body=b"")
    server.kill()
    (log,) = [file for file in ssd.glob("om.*/log.*") if b"hurt" in file.read_bytes()]
    log.write_bytes(log.read_bytes().replace(b"hurt", b"HURT"))
    assert "ferrozone recover" in server.refusal()
    assert server.recover("--yes", "--open").returncode == 0
    check(server.start(), bodies)

    # The data disk and a backup are enough.
    admin(server, "backup", str(tmp_path / "backup"))
    server.stop()
    shutil.rmtree(ssd)
    ssd.mkdir()
    assert ferrozone("disk", "replace", ssd).returncode == 0
    assert "ferrozone recover" in server.refusal()
    restored = server.recover("--only", tmp_path / "backup", f"--lost={ssd}", "--yes", "--open")
    assert restored.returncode == 0, restored.stderr
    check(server.start(), bodies)
    wait_for_the_move()
    assert server.recover("--confirm").returncode == 0
    server.stop()

    server.disks += [tmp_path / "second", tmp_path / "third"]
    server.start()
    is_whole = lambda: server.status()["summary"].startswith(
        ("Tolerates", "No redundancy: several")
    )
    wait_until("three replicas of everything", is_whole, DEADLINE_S)
    server.stop()
    with unmounted([disk]):
        check(server.start(), bodies)
        server.stop()

    del server.disks[1:]
    assert "only one is specified" in server.refusal()


@pytest.mark.slow
def test_an_only_data_disk_that_was_replaced_can_come_back(make_disk_server, tmp_path):
    server, _, disk = with_metadata_dir(make_disk_server, tmp_path)
    bodies = fill(server.start())
    server.stop()

    old = disk.rename(tmp_path / "old")
    disk.mkdir()
    assert ferrozone("disk", "replace", disk).returncode == 0
    check(server.start(), new := fill(server))
    wait_until("the end of the replacement", lambda: not (disk / "replace").exists(), DEADLINE_S)
    assert len(server.status()["datanodes"]) == 2
    server.stop()

    server.disks.append(old)
    check(server.start(), bodies | new)


@pytest.mark.slow
def test_a_node_reads_its_own_replica(make_three_nodes):
    cluster = make_three_nodes().start()
    cluster.wait_for_redundancy()
    bodies = fill(cluster) | {"long": pattern(9 << 20)}
    client_of(cluster).put_object(Bucket="box", Key="long", Body=bodies["long"])

    def read_bytes():
        texts = [scrape(node.admin) for node in cluster.nodes]
        return [sum(values(text, "ferrozone_datanode_block_read_bytes_total")) for text in texts]

    expected = read_bytes()
    for at, node in enumerate(cluster.nodes):
        check(node, bodies)
        expected[at] += sum(map(len, bodies.values()))
        assert read_bytes() == expected


@pytest.mark.slow
def test_a_node_replaces_its_voters_in_another_metadata_directory(make_three_nodes):
    config = merged(QUICK_REPAIR, {"metadata_dirs": ["ssd1", "ssd2"]})
    cluster = make_three_nodes(config=config).start()
    home = cluster.nodes[1].directory
    replicas = lambda name: list(home.glob(f"{name}/[os][mc]*/state.redb"))
    lost, spare = sorted(["ssd1", "ssd2"], key=lambda name: not replicas(name))
    assert len(replicas(lost)) == 2 and not replicas("data") and not list(home.glob("ssd?/disk1"))

    shutil.rmtree((home / lost).rename(home / "gone"))
    wait_until("the new voters", lambda: len(replicas(spare)) == 2, DEADLINE_S)
    cluster.wait_for_voters(cluster.nodes)


def test_the_parts_of_a_store_can_be_links_to_another_disk(make_server):
    server = make_server(SMALL_SIZES).start()
    bodies = fill(server, ServerSideEncryption="AES256")
    server.stop()

    with tempfile.TemporaryDirectory(dir="/dev/shm") as disk:
        for part in ("om", "scm", "disk1"):
            (server.data / part).symlink_to(shutil.move(server.data / part, disk))
        check(server.start(), bodies)
        server.stop()

        with unmounted([pathlib.Path(disk, "disk1")]):
            assert not server.try_start() and server.process.returncode == 78
            assert "mount that disk" in server.log()
