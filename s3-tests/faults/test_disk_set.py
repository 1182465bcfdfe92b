"""One server on several disks survives the loss of one or two, repairs itself, and grows."""

import contextlib
import itertools
import json
import os
import pathlib
import random
import shutil
import signal
import subprocess

import botocore.exceptions
import pytest

from harness.admin import admin, problems
from harness.clients import client_of, pattern
from harness.disk_set import (
    DEADLINE_S,
    QUICK_REPAIR,
    SEEDS,
    DiskServer,
    Writers,
    check,
    ferrozone,
    lose,
    unmounted,
)
from harness.disks import cut_power, mount, mounted_disks, remount, signal_disk
from harness.iam import OK, outcome
from harness.server import is_benchmark, merged, repetitions
from harness.waiting import wait_until


def fill(server, count=6, **options):
    """Stores objects of several sizes in the bucket `box`, and returns their bodies by key."""
    s3 = client_of(server)
    s3.create_bucket(Bucket="box")
    seeds = itertools.islice(SEEDS, count)
    bodies = {
        f"key{seed}": pattern([100, 70_000, 1_500_000][seed % 3], seed=seed) for seed in seeds
    }
    for key, body in bodies.items():
        s3.put_object(Bucket="box", Key=key, Body=body, **options)
    return bodies


def names_in(directory):
    return sorted(path.name for path in directory.iterdir())


def test_the_server_starts_without_any_one_disk(make_disk_server):
    server = make_disk_server().start()
    assert "usable space is free" in server.out_path.read_text()
    assert any("on the same device" in problem["what"] for problem in problems(server))
    bodies = fill(server, ServerSideEncryption="AES256")
    server.stop()
    server.check_log()
    assert [(disk / "cluster.json").exists() for disk in server.disks] == [True] * 3 + [False]

    for disk in server.disks:
        server.start().wait_for_redundancy(server.disks)
        server.stop()

        # An empty directory is what a disk leaves that is not mounted.
        away = disk.rename(disk.with_name("away"))
        disk.mkdir()
        server.start()
        check(server, bodies)
        bodies |= fill(server, 2)
        assert any(f"Disk {disk} is offline" in problem["what"] for problem in problems(server))
        server.kill()
        disk.rmdir()
        away.rename(disk)


def wait_until_freed(server):
    """Waits until nothing is left of the replicas that ran before a disk of three returned."""

    def count_raft_threads():
        threads = pathlib.Path(f"/proc/{server.process.pid}/task").glob("*/comm")
        return sum(name.read_text().strip().endswith(("-raft", "-apply")) for name in threads)

    wait_until("the old caches to be freed", lambda: "freed the caches" in server.log(), DEADLINE_S)
    # OM and SCM have three voters each, and a voter has two threads.
    wait_until("the old threads to end", lambda: count_raft_threads() == 12)


def test_a_disk_that_was_away_returns_without_a_restart(make_disk_server):
    server = make_disk_server(3).start()
    bodies, (first, second, third) = fill(server), server.disks
    server.stop()
    with unmounted([first]):
        bodies |= fill(server.start(), 2)
    server.wait_for_redundancy(server.disks)

    with unmounted([second]):
        wait_until("the failure", lambda: server.status()["disk_set"]["unused"], DEADLINE_S)
        bodies |= fill(server, 2)
    server.wait_for_redundancy(server.disks)
    wait_until_freed(server)

    lose(server, [third])
    check(server, bodies | fill(server, 2))
    assert "the server restarts" not in server.log()


def test_a_wiped_disk_is_replaced_by_one_command(make_disk_server):
    server = make_disk_server(3).start()
    bodies = fill(server)

    for disk in server.disks:
        refused = ferrozone("disk", "replace", disk)
        assert refused.returncode == 1 and "is not empty" in refused.stderr

        shutil.rmtree(disk.rename(disk.with_name("wiped")))
        disk.mkdir()
        wait_until("the failure", lambda: server.status()["disk_set"]["unused"], DEADLINE_S)
        check(server, bodies)
        bodies |= fill(server, 2)
        assert names_in(disk) == [] and "Redundancy is reduced" in server.status()["summary"]

        assert ferrozone("disk", "replace", disk).returncode == 0
        wait_until("its format", lambda disk=disk: (disk / "disk1").exists(), DEADLINE_S)
        server.wait_for_redundancy(server.disks)
        wait_until("the end of the old datanode", lambda: len(server.status()["datanodes"]) == 3)

    # No disk of the first start is left.
    server.stop()
    check(server.start(), bodies)


def versions_of(server):
    listed = client_of(server).list_object_versions(Bucket="box")["Versions"]
    return [(version["Key"], version["VersionId"], version["ETag"]) for version in listed]


def versioned_plain_server(make_disk_server):
    server = make_disk_server(1).start()
    s3 = client_of(server)
    s3.create_bucket(Bucket="box")
    s3.put_bucket_versioning(Bucket="box", VersioningConfiguration={"Status": "Enabled"})
    bodies = fill(server, ServerSideEncryption="AES256")
    versions = versions_of(server)
    assert "No redundancy: objects" in server.status()["summary"]
    server.stop()
    return server, bodies, versions


def test_one_disk_grows_to_four_and_can_then_be_lost(make_disk_server):
    server, bodies, versions = versioned_plain_server(make_disk_server)
    (first,) = server.disks
    others = [first.with_name(name) for name in ("d2", "d3", "d4")]
    server.disks = [*others[:2], first, others[2]]
    server.start().wait_for_redundancy(server.disks)
    server.stop()

    server.disks = [first]
    assert "cannot be used alone" in server.refusal()

    shutil.rmtree(first)
    server.disks = [first, *others]
    check(server.start(), bodies)
    assert versions_of(server) == versions and not first.exists()


@pytest.mark.parametrize("disks", [1, 4, pytest.param(5, marks=pytest.mark.slow)])
def test_a_server_grows_to_a_cluster_and_can_then_be_lost(
    make_disk_server, make_three_nodes, disks
):
    server, bodies, versions = versioned_plain_server(make_disk_server)
    (first,) = server.disks
    if disks > 1:
        server.disks += [first.with_name(f"d{number + 1}") for number in range(1, disks)]
        server.start().wait_for_redundancy(server.disks, 5 if disks == 5 else 3)
        bodies |= fill(server)
        versions = versions_of(server)
        server.stop()

    # The new nodes have as many disks as the first, which gets those of the server.
    cluster = make_three_nodes(disks)
    a, b, c = cluster.nodes
    for node in cluster.nodes:
        del node.environment["FERROZONE_PEERS"], node.environment["FERROZONE_JOIN"]
    paths = [json.dumps(list(map(str, it.disks))) for it in (a, server)]
    a.config_path.write_text(a.config_path.read_text().replace(*paths))

    a.start()
    members = [cluster.ask(group, "members")["members"] for group in ("om", "scm")]
    assert max(map(len, members)) == {1: 1, 4: 3, 5: 5}[disks]
    for node in (b, c):
        node.start(cluster.token())
    cluster.wait_for_redundancy()

    a.kill()
    for disk in server.disks:
        shutil.rmtree(disk)
    check(b, bodies)
    assert versions_of(b) == versions
    check(b, fill(b))


def test_a_node_of_a_cluster_replaces_the_voter_of_a_lost_disk(make_three_nodes):
    cluster = make_three_nodes(disks=3).start()
    a, b, c = cluster.nodes
    cluster.wait_for_redundancy()
    # Shards would have no spare disk to be rebuilt on.
    admin(cluster, "coding", "set", "off")
    bodies = fill(cluster)

    def om_replicas(node):
        return {file.parent for file in node.directory.glob("d?/om*/state.redb")}

    def wait_for_new_voter(node, old):
        wait_until("a new voter", lambda: om_replicas(node) - {old}, DEADLINE_S)
        cluster.wait_for_redundancy()

    # One node loses the disk with its voters while it runs, and another while it is stopped.
    [old] = om_replicas(a)
    shutil.rmtree(old.parent.rename(a.directory / "gone"))
    wait_for_new_voter(a, old)
    [old] = om_replicas(b)
    b.kill()
    shutil.rmtree(old.parent)
    wait_for_new_voter(b.start(), old)

    # Every node knows the disks of the others.
    cluster.operated = c
    unused = lambda: {disk["path"].split(":")[0] for disk in cluster.status()["disk_set"]["unused"]}
    wait_until("the unused disks of both", lambda: unused() == {a.name, b.name}, DEADLINE_S)
    assert len(cluster.status()["disk_set"]["on_one_device"]) == 3
    cluster.operated = b

    # The two new voters are a majority.
    [old] = om_replicas(c)
    c.kill()
    check(a, bodies := bodies | fill(a))

    # A node that has lost all its disks gets a voter with a new raft id.
    for disk in c.disks:
        shutil.rmtree(disk)
    wait_for_new_voter(c.start(), old)
    assert not old.exists()
    a.kill()
    check(c, bodies | fill(c))


@pytest.mark.parametrize("lost", [0, 1])
def test_two_disks_lose_nothing_with_one(make_disk_server, lost):
    server = make_disk_server(2).start()
    bodies = fill(server, ServerSideEncryption="AES256")
    server.kill()

    old = server.disks[lost].rename(server.disks[lost].with_name("old"))
    # The new disk may be mounted elsewhere.
    server.disks[lost] = server.disks[lost].with_name("d1" if lost == 0 else "spare")
    server.disks[lost].mkdir()
    assert "ferrozone disk replace" in server.refusal()
    assert ferrozone("disk", "replace", server.disks[lost]).returncode == 0
    check(server.start(), bodies)
    bodies |= fill(server)

    def is_mirrored():
        whole = all(len(voters) == 2 for voters in server.voters())
        return whole and server.status()["summary"].startswith(
            ("Mirrored", "No redundancy: several")
        )

    wait_until("two replicas of everything", is_mirrored, DEADLINE_S)
    assert len(json.loads((server.disks[0] / "disks.json").read_text())["paths"]) == 2

    # Two replicas are all that this server can have.
    def containers(health):
        return json.loads(admin(server, "container", "list", "--health", health, "--json"))["items"]

    wait_until("both replicas", lambda: not containers("under-replicated"), DEADLINE_S)
    assert containers("healthy")
    admin(server, "om", "set-replication", "three")
    server.stop()

    # The old disk comes back as a third, and its metadata does not count.
    server.disks.append(old)
    server.start().wait_for_redundancy(server.disks)
    assert list(old.glob("replaced-*"))
    check(server, bodies)


@pytest.mark.parametrize("count", [3, 5])
def test_metadata_moves_to_its_own_directories(make_disk_server, tmp_path, count):
    server = make_disk_server(3).start()
    bodies = fill(server, ServerSideEncryption="AES256")
    server.stop()

    def wait_for_voters_on(dirs):
        expected = [{str(directory) for directory in dirs}] * 2
        wait_until("the voters' move", lambda: server.voters() == expected, DEADLINE_S)

    fast = [tmp_path / f"ssd{number}" for number in range(1, count + 1)]
    setting = f'metadata_dirs = ["{tmp_path}/ssd{{1...{count}}}"]\n'
    server.config_path.write_text(setting + server.config_path.read_text())
    server.start()
    wait_for_voters_on(fast)
    assert len(server.status()["datanodes"]) == 3
    assert not list(tmp_path.glob("ssd*/disk1"))

    # A data disk stands in for one that fails.
    shutil.rmtree(fast[0].rename(tmp_path / "gone"))
    wait_for_voters_on([*fast[1:], server.disks[0]])
    check(server, bodies)


def test_mistakes_with_disks_change_nothing(make_disk_server, tmp_path):
    server, other = make_disk_server(3).start(), make_disk_server(3, "other").start()
    bodies = fill(server)
    d1, d2, d3 = disks = list(server.disks)
    second = make_disk_server(disks, "second")
    assert "in use by another server" in second.refusal()
    server.stop()
    other.stop()

    (link, new, copy) = (tmp_path / name for name in ("link", "new", "copy"))
    link.symlink_to(d2)
    shutil.copytree(d3, copy)
    before = [(disk / "disks.json").read_text() for disk in disks]
    for given, message in [
        ([d1, d2, d3, d2], "specified twice"),
        ([d1, d2, d3, link], "the same directory"),
        ([d1, d2, d3, d1 / "below"], "one is inside the other"),
        ([d1, d2, d3, copy], "one is a copy of the other"),
        ([new, d1, d2, d3, other.disks[0]], "different stores"),
    ]:
        server.disks = given
        assert message in server.refusal(), given
    assert [(disk / "disks.json").read_text() for disk in disks] == before and not new.exists()

    # Swapped disks are known by what they hold.
    d1.rename(new), d2.rename(d1), new.rename(d2)
    server.disks = [d3, d2, d1]
    check(server.start(), bodies)
    server.wait_for_redundancy(disks)


@pytest.mark.slow
def test_empty_directories_do_not_elect_an_empty_store(make_disk_server):
    server = make_disk_server().start()
    bodies = fill(server)
    server.stop()

    for count, message in (2, "too few of the disks"), (3, "has the store's metadata"):
        with unmounted(server.disks[:count]):
            assert message in server.refusal()
    check(server.start(), bodies)


def test_a_restore_retires_the_metadata_on_all_disks(make_disk_server, tmp_path):
    server = make_disk_server().start()
    bodies = fill(server)
    admin(server, "backup", str(tmp_path / "backup"))
    later = fill(server, 1)

    server.stop()
    assert server.recover("--only", tmp_path / "backup", "--yes").returncode == 0

    # The others must not go on with the old metadata.
    with unmounted([disk for disk in server.disks if list(disk.glob("om.*"))]):
        assert "has the store's metadata" in server.refusal()

    check(server.start(), bodies)
    listed = client_of(server).list_objects_v2(Bucket="box")["Contents"]
    assert not later.keys() & {entry["Key"] for entry in listed}
    assert all(len(voters) == 3 for voters in server.voters())


def test_a_changed_key_and_lost_files_are_taken_from_other_disks(make_disk_server):
    server = make_disk_server().start()
    bodies = fill(server, ServerSideEncryption="AES256")
    server.stop()
    file = server.disks[0] / "cluster.json"
    right = json.loads(file.read_text())
    file.write_text(json.dumps({**right, "key": right["key"][::-1]}))
    (server.disks[3] / "disks.json").unlink()

    check(server.start(), bodies)
    assert json.loads(file.read_text()) == right
    assert "no list of disks" in server.status()["disk_set"]["unused"][0]["why"]


def test_a_damaged_replica_is_replaced_on_its_own_disk(make_disk_server):
    server = make_disk_server(3).start()
    bodies = fill(server)
    server.stop()
    (server.disks[0] / "om/state.redb").unlink()
    (next(server.disks[1].glob("scm.*")) / "identity").unlink()

    server.start().wait_for_redundancy(server.disks)
    check(server, bodies)
    wait_until("the old directory's deletion", lambda: not (server.disks[0] / "om").exists())


# --- Five voters ----------------------------------------------------------------------------------


def has_committed_everything(server):
    """Status lists a new voter one log entry before the end of its promotion. Until that entry is
    committed, the group also needs a majority of its old voters.
    """
    status = server.status()
    return all(
        member["match_index"] == group["commit_index"] == group["log_last_index"]
        for group in (status["om_group"], status["scm_group"])
        for member in group["members"]
    )


def start_without_each(server, pairs):
    """Starts a new server without each of these pairs of disks, and reads and writes."""
    server.start()
    assert [len(voters) for voters in server.voters()] == [5, 5]
    assert all((disk / "cluster.json").exists() for disk in server.disks[:5])
    bodies = fill(server, ServerSideEncryption="AES256")
    server.check_log()

    for pair in pairs:
        server.wait_for_redundancy(server.disks, 5)
        wait_until("the last promotion", lambda: has_committed_everything(server), DEADLINE_S)
        server.kill()
        with unmounted([server.disks[number] for number in pair]):
            check(server.start(), bodies)
            bodies |= fill(server, 3, ServerSideEncryption="AES256")
            server.kill()
        server.start()
    check(server, bodies)


@pytest.mark.parametrize("count", [5, 6])
def test_the_server_starts_without_its_first_two_disks(make_disk_server, count):
    start_without_each(make_disk_server(count), [(0, 1)])


@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.parametrize("count", [5, 6])
def test_the_server_starts_without_any_two_disks(make_disk_server, count):
    start_without_each(make_disk_server(count), itertools.combinations(range(count), 2))


def test_generated_credentials_survive_two_disks(make_disk_server):
    server = make_disk_server(5)
    server.environment.clear()
    server.start().kill()
    credentials = (server.disks[0] / "credentials.json").read_text()

    with unmounted(server.disks[:2]):
        server.start()
        for disk in server.disks[2:]:
            assert (disk / "credentials.json").read_text() == credentials
        assert ferrozone("ls", "--data-dir", server.disks[4]).returncode == 0


def test_five_disks_lose_two_at_once_and_then_a_third(make_disk_server):
    server = make_disk_server(5).start()
    admin(server, "coding", "set", "off")
    bodies = fill(server, ServerSideEncryption="AES256")

    lose(server, server.disks[:2])
    check(server, bodies)
    bodies |= fill(server)
    server.wait_for_redundancy(server.disks[2:])
    lose(server, server.disks[2:3])
    check(server, bodies)

    for disk in server.disks[:3]:
        assert ferrozone("disk", "replace", disk).returncode == 0
    server.wait_for_redundancy(server.disks, 5)
    check(server, bodies)
    assert "the server restarts" not in server.log()


def test_a_spare_disk_takes_a_lost_voter(make_disk_server):
    server = make_disk_server(6).start()
    admin(server, "coding", "set", "off")
    bodies = fill(server)
    assert not list(server.disks[5].glob("om*"))

    lose(server, server.disks[:1])
    server.wait_for_redundancy(server.disks[1:], 5)

    # Without a spare, the lost voter stays until its disk is replaced.
    lose(server, server.disks[1:2])
    server.wait_for_redundancy(server.disks[2:], 4, members=5)
    assert ferrozone("disk", "replace", server.disks[0]).returncode == 0
    server.wait_for_redundancy([server.disks[0], *server.disks[2:]], 5)
    check(server, bodies)


def test_voters_rise_with_a_fifth_disk_and_fall_without_it(make_disk_server):
    server = make_disk_server(4).start()
    admin(server, "coding", "set", "off")
    bodies = fill(server)
    server.stop()
    first = server.disks[0]
    server.disks.append(first.with_name("d5"))
    server.start().wait_for_redundancy(server.disks, 5)

    admin(server, "disk", "drain", str(first), "--wait")
    server.stop()
    server.disks.remove(first)
    server.start().wait_for_redundancy(server.disks, 3)
    check(server, bodies)


# --- Real faults of file systems ------------------------------------------------------------------


def wipe(disk):
    for path in disk.iterdir():
        subprocess.run(["rm", "-rf", path], check=False)


def freeze(disk, verb, check=True):
    """On a frozen file system, writes hang while reads still work."""
    subprocess.run(["fsfreeze", verb, disk], check=check, capture_output=True)


FAULTS = {
    "fails": cut_power,
    "hangs": lambda disk: signal_disk(disk, signal.SIGSTOP),
    "wiped": wipe,
}


@pytest.fixture
def server_on_volumes(tmp_path, request):
    with mounted_disks(tmp_path / "disks", getattr(request, "param", 4), 200, "2G") as disks:
        server = DiskServer(tmp_path / "server", disks)
        try:
            client_of(server.start()).create_bucket(Bucket="box")
            # Shards would have no spare disk to be rebuilt on.
            admin(server, "coding", "set", "off")
            yield server
        finally:
            for disk in disks:
                signal_disk(disk, signal.SIGCONT)
                freeze(disk, "--unfreeze", check=False)
            server.end()


@pytest.mark.slow
@pytest.mark.parametrize("number", repetitions([0, 3], range(4)))
@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.benchmark
def test_any_disk_may_fail_under_load_and_a_second_after_repair(server_on_volumes, fault, number):
    server = server_on_volumes
    assert "Tolerates 1 disk failure" in server.out_path.read_text()
    assert "1 without downtime, 2 without data loss" in server.status()["summary"]
    left = server.disks[number + 1 :] + server.disks[:number]
    with Writers(server) as writers:
        writers.wait_for_more(60)
        FAULTS[fault](server.disks[number])
        writers.wait_for_more(60)
        server.wait_for_redundancy(left)
        FAULTS[fault](left[0])
        writers.wait_for_more(60)

    print(f"longest pause {writers.longest_pause():.1f} s, {len(writers.errors)} errors")
    check(server, writers.bodies)
    assert server.is_alive()
    assert writers.errors == []
    assert writers.longest_pause() < 5 or not is_benchmark(), writers.errors[:3]


@pytest.mark.slow
@pytest.mark.parametrize("server_on_volumes", [5], indirect=True)
@pytest.mark.parametrize("fault", FAULTS)
def test_two_of_five_disks_may_fail_at_once_under_load(server_on_volumes, fault):
    server = server_on_volumes
    assert server.status()["summary"].startswith("Tolerates 2 disk failures")
    with Writers(server) as writers:
        writers.wait_for_more(60)
        for disk in server.disks[:2]:
            FAULTS[fault](disk)
        writers.wait_for_more(60)
        server.wait_for_redundancy(server.disks[2:])

    print(f"longest pause {writers.longest_pause():.1f} s, {len(writers.errors)} errors")
    check(server, writers.bodies)
    assert writers.errors == []
    assert "1 without downtime, 2 without data loss" in server.status()["summary"]
    assert "the server restarts" not in server.log()


@pytest.mark.slow
def test_a_frozen_file_system_fails_no_write(server_on_volumes):
    server = server_on_volumes
    with Writers(server) as writers:
        for disk in server.disks[:2]:
            writers.wait_for_more(60)
            freeze(disk, "--freeze")
            writers.wait_for_more(60)
            freeze(disk, "--unfreeze")
            server.wait_for_redundancy(server.disks)

    assert writers.errors == []
    check(server, writers.bodies)


@pytest.mark.slow
def test_the_start_does_not_wait_for_a_disk_that_hangs_or_is_read_only(server_on_volumes):
    server = server_on_volumes
    bodies = fill(server)
    server.stop()
    disk = server.disks[0]

    subprocess.run(["mount", "-o", "remount,ro", disk], check=True)
    check(server.start(), bodies)
    assert "Read-only file system" in server.status()["disk_set"]["unused"][0]["why"]
    server.stop()

    remount(disk)
    signal_disk(disk, signal.SIGSTOP)
    check(server.start(), bodies)
    assert "has not responded" in server.status()["disk_set"]["unused"][0]["why"]


@pytest.mark.slow
@pytest.mark.parametrize("server_on_volumes", [3], indirect=True)
def test_a_disk_that_has_hung_returns_with_its_voters(server_on_volumes):
    server, (disk, other, _) = server_on_volumes, server_on_volumes.disks
    with Writers(server) as writers:
        writers.wait_for_more(30)
        signal_disk(disk, signal.SIGSTOP)
        wait_until("its failure", lambda: server.status()["disk_set"]["unused"], DEADLINE_S)
        writers.wait_for_more(30)
        signal_disk(disk, signal.SIGCONT)
        server.wait_for_redundancy(server.disks)
        wait_until_freed(server)

        cut_power(other)
        writers.wait_for_more(30)
    check(server, writers.bodies)
    assert "the server restarts" not in server.log()


@pytest.mark.slow
def test_voters_leave_a_full_disk_for_one_with_room(server_on_volumes):
    server = server_on_volumes
    bodies = fill(server)
    server.wait_for_redundancy(server.disks)
    full = min(set.intersection(*server.voters()))

    with open(f"{full}/other-program", "wb") as file:
        os.posix_fallocate(file.fileno(), 0, shutil.disk_usage(full).free - (1 << 20))
    others = {str(disk) for disk in server.disks} - {full}
    wait_until("voters on the other disks", lambda: server.voters() == [others] * 2, DEADLINE_S, 1)
    check(server, bodies | fill(server, 2))


@pytest.mark.slow
def test_a_failed_disk_can_be_unmounted_while_the_server_runs(server_on_volumes):
    server, disk = server_on_volumes, server_on_volumes.disks[0]
    bodies = fill(server)
    cut_power(disk)
    is_unmounted = lambda: subprocess.run(["umount", disk], check=False).returncode == 0
    wait_until("its last file to be closed", is_unmounted, DEADLINE_S, pause_s=1)
    mount(disk)
    check(server, bodies)


@pytest.mark.slow
def test_a_disk_that_hangs_does_not_keep_a_stopped_server_from_starting_again(server_on_volumes):
    server = server_on_volumes
    with Writers(server) as writers:
        writers.wait_for_more(30)
        signal_disk(server.disks[0], signal.SIGSTOP)
        writers.wait_for_more(30)

    # Linux keeps a process until its calls to a disk have ended. Its main thread is a zombie then.
    old = server.process
    old.terminate()
    stat = pathlib.Path(f"/proc/{old.pid}/stat")
    wait_until("the end of the old server", lambda: ") Z " in stat.read_text(), 60)
    server.s3_port, server.admin_port = server.address[1], int(server.admin.rpartition(":")[2])
    check(server.start(), writers.bodies)

    signal_disk(server.disks[0], signal.SIGCONT)
    assert old.wait(DEADLINE_S) == 0
    server.wait_for_redundancy(server.disks)


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_disks_of_different_sizes_fill_up_and_lose_nothing(tmp_path):
    # With so small a reserve, the voters on the small disks run out of space before the datanodes.
    config = merged(QUICK_REPAIR, {"datanode": {"reserve": "32MiB"}})
    with (
        mounted_disks(tmp_path / "small", 2, 200, "320M") as small,
        mounted_disks(tmp_path / "large", 2, 200, "4G") as large,
        contextlib.ExitStack() as stack,
    ):
        server = DiskServer(tmp_path / "server", small + large, config)
        stack.callback(server.end)
        s3, body, keys = client_of(server.start()), pattern(4 << 20), []
        s3.create_bucket(Bucket="box")
        # Each object needs one of the small disks.
        usable = sum(shutil.disk_usage(disk).free - (32 << 20) for disk in small)

        # SlowDown means that erasure coding is making room.
        rejections = "ServiceUnavailable|SlowDown"
        with pytest.raises(botocore.exceptions.ClientError, match=rejections) as refusal:
            for key in map(str, range(2 * usable // len(body))):
                s3.put_object(Bucket="box", Key=key, Body=body)
                keys.append(key)
        print(f"{len(keys) * len(body) / usable:.2f} of the space, then {refusal.value}")
        assert len(keys) * len(body) > 0.6 * usable

        # The first rejection may be temporary, so write until the disks stay full.
        def is_reported_as_full():
            key = str(len(keys))
            if (answer := outcome(s3.put_object, Bucket="box", Key=key, Body=body)) == OK:
                keys.append(key)
                return False
            if answer == (503, "SlowDown"):
                return False
            assert answer == (503, "ServiceUnavailable")
            return any("stores the metadata is full" in it["what"] for it in problems(server))

        wait_until("a problem", is_reported_as_full, DEADLINE_S)

        # Everything reads without a large disk, and deleting still works.
        server.stop()
        server.disks.remove(large[0])
        check(server.start(), dict.fromkeys(keys, body))
        client_of(server).delete_object(Bucket="box", Key=keys[0])


@pytest.mark.slow
def test_a_get_succeeds_while_the_leaders_disk_dies_under_rows_that_are_not_cached(
    server_on_volumes,
):
    server = server_on_volumes
    bodies = fill(server)
    server.stop()

    members = server.start().status()["om_group"]["members"]
    (leader,) = [found["member"]["node"] for found in members if found["is_leader"]]
    cut_power(next(disk for disk in server.disks if str(disk) == leader))
    check(server, bodies)


class MixedWriters(Writers):
    """Also writes objects of several blocks, multipart uploads and copies."""

    def write(self, seed):
        length = 10_000_000 if seed % 37 == 0 else [3000, 70_000, 300_000, 1_200_000][seed % 4]
        where, body = {"Bucket": "box", "Key": f"key{seed}"}, pattern(length, seed=seed)
        if seed % 7 == 0:
            where["UploadId"] = self.s3.create_multipart_upload(**where)["UploadId"]
            etag = self.s3.upload_part(**where, PartNumber=1, Body=body)["ETag"]
            parts = {"Parts": [{"PartNumber": 1, "ETag": etag}]}
            self.s3.complete_multipart_upload(**where, MultipartUpload=parts)
        elif seed % 5 == 0:
            self.s3.put_object(Bucket="box", Key=f"source{seed}", Body=body)
            self.s3.copy_object(**where, CopySource=f"box/source{seed}")
            self.s3.delete_object(Bucket="box", Key=f"source{seed}")
        else:
            self.s3.put_object(**where, Body=body)
        return body


@pytest.mark.slow
@pytest.mark.timeout(2400)
@pytest.mark.parametrize("count", [1, 6])
@pytest.mark.parametrize("fault", ["power cuts", "kills"])
def test_crashes_under_mixed_writes_lose_nothing(tmp_path, count, fault):
    rounds, chance, bodies = repetitions(4, 30), random.Random(1), {}
    with (
        mounted_disks(tmp_path / "disks", count, 0, "4G") as disks,
        contextlib.ExitStack() as stack,
    ):
        server = DiskServer(tmp_path / "server", disks)
        stack.callback(server.end)
        client_of(server.start()).create_bucket(Bucket="box")
        cut = disks if fault == "power cuts" else []

        for _ in range(rounds):
            with MixedWriters(server) as writers:
                writers.wait_for_more(chance.randrange(1, 20))
                server.process.send_signal(signal.SIGSTOP)
                for disk in cut:
                    cut_power(disk)
                server.kill()

            for disk in cut:
                remount(disk)
            check(server.start(), writers.bodies)
            bodies |= writers.bodies

        check(server, bodies)
    print(f"{rounds} {fault} on {count} disks, {len(bodies)} objects")
