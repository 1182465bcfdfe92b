"""Backups restore, a restore adopts what the datanodes hold, and reconciliation frees orphans."""

import concurrent.futures
import contextlib
import itertools
import json
import re
import shutil
import subprocess
import threading
import urllib.request

import pytest

from harness.admin import admin, is_healthy, problems, run
from harness.clients import body_of, client_of, keys_of, pattern, refusal
from harness.cluster import DATANODE, GATEWAY, SOLE_VOTER, Cluster
from harness.damage import flip
from harness.disk_set import CLIENT_ERRORS
from harness.server import SMALL_SIZES, binary, merged
from harness.waiting import wait_until

DEADLINE_S = 120
QUICK_DEATH = merged(SMALL_SIZES, {"scm": {"stale_after": "6s", "dead_after": "8s"}})
SEEDS = itertools.count(1)


def put(s3, names, size=50_000):
    """Stores a body of its own under each name, and returns the bodies."""
    bodies = {name: pattern(size, seed=next(SEEDS)) for name in names}
    for name, body in bodies.items():
        s3.put_object(Bucket="box", Key=name, Body=body)
    return bodies


def numbered(prefix, count):
    return [f"{prefix}{number:03}" for number in range(count)]


def with_bucket(server):
    s3 = client_of(server)
    s3.create_bucket(Bucket="box")
    return s3


def check_bodies(server, bodies):
    s3 = client_of(server)
    for name, body in bodies.items():
        assert body_of(s3, "box", name) == body, name


def stored(directory, bodies):
    """Returns the names of the bodies that are in a container file below the directory."""
    contents = []
    for path in directory.rglob("*.container"):
        with contextlib.suppress(FileNotFoundError):
            contents.append(path.read_bytes())
    return {name for name, body in bodies.items() if any(body[:64] in each for each in contents)}


def answer(server, *words):
    return json.loads(admin(server, *words, "--json"))


def reconcile(server):
    return answer(server, "reconcile", "start", "--wait")


def problem_about(server, text):
    return next((problem for problem in problems(server) if text in problem["what"]), None)


def ferrozone(*words):
    return subprocess.run([binary(), *map(str, words)], capture_output=True, text=True, timeout=90)


def restart_from(server, backup):
    """Returns what the command has printed."""
    server.stop()
    restored = server.recover("--only", backup, "--yes", "--open")
    assert restored.returncode == 0, restored.stderr
    server.start()
    return restored.stdout


def confirm(server):
    done = server.recover("--confirm")
    assert done.returncode == 0, done
    return done.stdout


@contextlib.contextmanager
def load(server, threads=3):
    """Writes, overwrites and deletes keys meanwhile. Yields the bodies that must remain."""
    bodies, has_ended = {}, threading.Event()

    def work(thread):
        s3 = client_of(server)
        for turn in itertools.count():
            if has_ended.is_set():
                return
            bodies.update(put(s3, [f"load{thread}-{turn}", f"again{thread}"], size=5000))
            if turn % 3 == 2:
                del bodies[f"load{thread}-{turn - 1}"]
                s3.delete_object(Bucket="box", Key=f"load{thread}-{turn - 1}")

    with concurrent.futures.ThreadPoolExecutor(threads) as pool:
        running = [pool.submit(work, thread) for thread in range(threads)]
        try:
            wait_until("the load's first keys", lambda: len(bodies) > 20)
            yield bodies
        finally:
            has_ended.set()
    for thread in running:
        thread.result()


@pytest.mark.slow
def test_a_single_server_is_backed_up_and_restored_by_one_command_each(make_server):
    server = make_server(SMALL_SIZES).start()
    s3 = with_bucket(server)
    old = put(s3, numbered("old", 4))
    backup = server.directory / "first.backup"
    assert "verified" in admin(server, "backup", str(backup))
    assert "exists" in run(server, "backup", str(backup)).stderr

    # Each deletion raises the datanode's deletion number above that of the backup.
    for name in numbered("brief", 3):
        brief = put(s3, [name])
        s3.delete_object(Bucket="box", Key=name)
        wait_until("the deletion", lambda brief=brief: not stored(server.data, brief))
    late = put(s3, numbered("late", 3))

    # Neither a running server nor a damaged backup nor a missing --only changes anything.
    assert "Stop the server" in server.recover("--only", backup, "--yes").stderr
    server.stop()
    for offset in (backup.stat().st_size // 2, backup.stat().st_size - 20):
        flip(backup, offset)
        assert "nothing was changed" in server.recover("--only", backup, "--yes").stderr
        flip(backup, offset)
    assert "specify it with --only" in server.recover("--from", backup, "--yes").stdout
    assert not list(server.data.rglob("replaced-*"))

    restored = server.recover("--only", backup, "--yes", "--open")
    assert restored.returncode == 0 and "--confirm" in restored.stdout, restored.stderr
    assert len(list(server.data.glob("*/replaced-*/state.redb"))) == 2
    server.start()
    s3 = client_of(server)
    assert keys_of(s3, "box") == sorted(old)
    check_bodies(server, old)

    # Until the confirmation nothing is deleted, not even what a client deletes.
    new = put(s3, ["new"])
    s3.delete_object(Bucket="box", Key="old000")
    deleted = {"old000": old.pop("old000")}
    found = reconcile(server)
    assert (found["hold"], found["orphans_freed"]) == ("restore", 0)
    assert "--confirm" in problem_about(server, "that is not confirmed")["action"]
    assert stored(server.data, late | deleted) == set(late | deleted)

    assert "Confirmed" in confirm(server)
    wait_until("the space of these blocks", lambda: not stored(server.data, late | deleted))
    wait_until("all is well", lambda: is_healthy(server))
    check_bodies(server, old | new)
    assert "Nothing was waiting" in confirm(server)


@pytest.mark.slow
def test_a_wrong_restore_is_undone_by_restoring_a_newer_backup(make_server):
    server = make_server(SMALL_SIZES).start()
    s3 = with_bucket(server)
    bodies = put(s3, ["first"])
    admin(server, "backup", str(server.directory / "older"))
    bodies |= put(s3, numbered("large", 8), size=3 << 20)
    admin(server, "backup", str(server.directory / "newer"))

    restart_from(server, server.directory / "older")
    assert reconcile(server)["last_pass"]["held"] > 0
    mistaken = put(client_of(server), ["mistaken"])

    restart_from(server, server.directory / "newer")
    bodies |= put(client_of(server), ["last"])
    confirm(server)
    wait_until("the space of the other history", lambda: not stored(server.data, mistaken))
    check_bodies(server, bodies)


@pytest.mark.slow
def test_going_back_to_a_backup_is_undone_by_the_command_that_it_prints(make_server):
    server = make_server(SMALL_SIZES).start()
    s3 = with_bucket(server)
    admin(server, "backup", str(server.directory / "backup"))
    bodies = put(s3, numbered("key", 3))
    said = restart_from(server, server.directory / "backup")
    server.stop()

    (line,) = [line for line in said.splitlines() if line.startswith("To undo this: ferrozone")]
    assert ferrozone(*line.split()[4:], "--yes").returncode == 0
    check_bodies(server.start(), bodies)


@pytest.mark.slow
@pytest.mark.timeout(400)
def test_a_container_that_was_retired_after_the_backup_is_retired_again(make_server):
    server = make_server(QUICK_DEATH).start()
    s3 = with_bucket(server)
    put(s3, ["gone"])
    container = block_of(server, "gone")["container"]
    admin(server, "container", "close", str(container))
    admin(server, "backup", str(server.directory / "backup"))
    s3.delete_object(Bucket="box", Key="gone")

    # The gateway gives back its ids of the container when the datanode refuses a block there.
    def writes_elsewhere():
        put(s3, ["next"])
        return block_of(server, "next")["container"] != container

    wait_until("a write to another container", writes_elsewhere)
    name = f"{container:016x}.container"
    wait_until("the retirement", lambda: not list(server.data.rglob(name)), DEADLINE_S)

    restart_from(server, server.directory / "backup")
    wait_until("the lost key", lambda: problem_about(server, "box/gone"))
    confirm(server)
    last = reconcile(server)["last_pass"]

    # A start begins no pass, and does not forget what the last one found.
    server.stop()
    server.start()
    wait_until("the lost key", lambda: problem_about(server, "box/gone"))
    found = answer(server, "reconcile", "status")
    assert (found["is_running"], found["last_pass"]) == (False, last)

    client_of(server).delete_object(Bucket="box", Key="gone")
    wait_until("all is well", lambda: is_healthy(server), DEADLINE_S)


@pytest.mark.slow
def test_scheduled_backups_are_bounded_warn_when_they_fail_and_restore(make_server, tmp_path):
    directory = tmp_path / "backups"
    schedule = {"backup": {"dir": str(directory), "interval": "1s", "keep": 2}}
    server = make_server(merged(SMALL_SIZES, schedule)).start()
    bodies = put(with_bucket(server), numbered("key", 5))

    def backups():
        return sorted(directory.glob("ferrozone-*.backup"))

    first = wait_until("a backup", backups)[-1]
    foreign = directory / "other.backup"
    foreign.write_text("kept")
    wait_until("its deletion", lambda: not first.exists())
    assert is_healthy(server)

    # A directory in the place of the temporary file makes every attempt fail.
    obstacle = directory / f".{first.name.rsplit('-', 1)[0]}-part"

    def obstruct():
        with contextlib.suppress(FileExistsError):
            obstacle.mkdir()
        return obstacle.is_dir()

    wait_until("a moment between two backups", obstruct)
    failure = wait_until("the warning", lambda: problem_about(server, "Scheduled backups of node"))
    assert "the last good backup is from" in failure["what"]
    assert len(backups()) == 2 and foreign.exists()
    obstacle.rmdir()
    wait_until("the end of the warning", lambda: is_healthy(server))

    server.stop()
    kept = backups()
    for name in ("om", "scm", "backup-om", "backup-scm"):
        shutil.rmtree(server.data / name)
    restored = server.recover("--from", kept[-1], "--yes", "--open")
    assert restored.returncode == 0, restored.stderr
    server.start()
    check_bodies(server, bodies)

    # The old backups stay while the operator may still need them.
    wait_until("new backups", lambda: len(backups()) > len(kept) + 1)
    assert backups()[:2] == kept
    confirm(server)
    wait_until("the next backup", lambda: kept[0] not in backups() and is_healthy(server))


@pytest.mark.slow
def test_100_planted_orphans_are_freed_under_load_and_no_live_block(make_server):
    server = make_server(SMALL_SIZES).start()
    s3 = with_bucket(server)
    admin(server, "workers", "pause", "reconciliation")
    mixed = put(s3, numbered("key", 200))
    live = {name: mixed[name] for name in list(mixed)[::2]}
    orphans = {name: mixed[name] for name in list(mixed)[1::2]}

    # The disk returns with its old contents after half of the keys were deleted.
    disk, image = server.data / "disk1", server.directory / "image"
    server.stop()
    subprocess.run(["cp", "-a", disk, image], check=True)
    s3 = client_of(server.start())
    for name in orphans:
        s3.delete_object(Bucket="box", Key=name)

    def is_all_deleted():
        status = answer(server, "status")
        queues = ("deletion_backlog", "work_backlog")
        return not any(map(status["om"].get, queues)) and status["scm"]["deletions_pending"] == 0

    wait_until("the deletions", lambda: not stored(disk, orphans) and is_all_deleted())
    server.stop()
    shutil.rmtree(disk)
    image.rename(disk)
    server.start()
    assert stored(disk, orphans) == set(orphans)
    assert "workers resume" in run(server, "reconcile", "start", "--wait").stderr

    with load(server) as written:
        admin(server, "workers", "resume", "reconciliation")
        wait_until("the worker", lambda: not answer(server, "reconcile", "status")["is_paused"])
        for _ in range(10):
            reconcile(server)
        wait_until("the space of the orphans", lambda: not stored(disk, orphans))

    assert "100 blocks since" in admin(server, "reconcile", "status")
    wait_until("the deletions", is_all_deleted)
    check_bodies(server, live | written)


@pytest.mark.slow
def test_a_put_that_commits_after_the_list_was_made_keeps_its_block(make_server):
    # A list waits for the next heartbeat, so keys are committed between the list and the answer.
    server = make_server(merged(SMALL_SIZES, {"datanode": {"heartbeat_interval": "2s"}})).start()
    s3 = with_bucket(server)
    bodies, names = {}, (f"key{number}" for number in itertools.count())

    def put_until_the_pass_ends():
        bodies.update(put(s3, itertools.islice(names, 10), size=5000))
        status = answer(server, "reconcile", "status")
        return not status["is_running"] and status["last_pass"]

    def unlisted_blocks_in_a_pass():
        admin(server, "reconcile", "start")
        return wait_until("the end of the pass", put_until_the_pass_ends)["in_use"]

    # At most one of these blocks was still being written.
    wait_until("committed blocks that no list names", lambda: unlisted_blocks_in_a_pass() > 1, 60)
    assert reconcile(server)["orphans_freed"] == 0
    check_bodies(server, bodies)


@pytest.mark.slow
def test_an_om_never_begins_anew_beside_its_data(make_server):
    server = make_server(SMALL_SIZES).start()
    bodies = put(with_bucket(server), numbered("key", 3))
    server.stop()
    shutil.rmtree(server.data / "om")
    (server.data / "om").mkdir()
    subprocess.run([binary(), "disk", "replace", server.data / "om"], check=True)

    assert not server.try_start() and "ferrozone recover" in server.log()
    assert server.recover("--yes").returncode == 0
    check_bodies(server.start(), bodies)


@pytest.fixture
def make_cluster(tmp_path):
    made = []

    def make(datanodes, config, gateways=1):
        roles = [SOLE_VOTER] + [DATANODE] * datanodes + [GATEWAY] * gateways
        made.append(Cluster(tmp_path / "cluster", config, roles=roles))
        return made[-1].start()

    yield make
    for cluster in made:
        cluster.end()


def block_of(cluster, key):
    return answer(cluster, "where", f"s3://box/{key}")["blocks"][0]


def holders(cluster, key, state="valid"):
    """Returns the datanodes whose replica of the key's container is in this state."""
    replicas = block_of(cluster, key)["replicas"]
    names = {replica["node"] for replica in replicas if replica["state"] == state}
    return [node for node in cluster.of_role("datanode") if node.name in names]


def recover_meta(cluster, *words):
    done = cluster.nodes[0].recover(*words)
    assert done.returncode == 0, done


def restore_cluster(cluster, backup):
    """Replaces all metadata of the sole voter with a backup. The other nodes keep running."""
    meta = cluster.nodes[0]
    meta.kill()
    for names in ("om*", "scm*", "backup-*"):
        for directory in meta.data.glob(names):
            shutil.rmtree(directory)
    recover_meta(cluster, "--only", backup, "--yes", "--open")
    meta.start()


@pytest.mark.slow
def test_a_restore_adopts_containers_that_moved_since_the_backup(make_cluster):
    cluster = make_cluster(6, QUICK_DEATH)
    datanodes = cluster.of_role("datanode")
    leaving, staying = datanodes[:3], datanodes[3:]
    for node in staying:
        admin(cluster, "node", "maintenance", node.name, "--force")
    s3 = with_bucket(cluster)

    def is_written_to_the_first_three():
        put(s3, ["probe"])
        nodes, container = holders(cluster, "probe"), block_of(cluster, "probe")["container"]
        s3.delete_object(Bucket="box", Key="probe")
        if nodes != leaving:
            admin(cluster, "container", "close", str(container))
        return nodes == leaving

    # The backup has closed containers and an open one, all on the first three datanodes.
    wait_until("a container on three datanodes", is_written_to_the_first_three, DEADLINE_S)
    old = put(s3, numbered("old", 10), size=2 << 20)
    assert len({block_of(cluster, key)["container"] for key in old}) > 1
    for node in staying:
        admin(cluster, "node", "maintenance", node.name, "--end")

    # The restored SCM shall make no copies, so that each replica that it lists is an adopted one.
    backup = cluster.directory / "cluster.backup"
    admin(cluster, "workers", "pause", "repair")
    admin(cluster, "backup", str(backup))
    admin(cluster, "workers", "resume", "repair")

    # Afterwards blocks are deleted, all containers move, and new ones are opened.
    for name in numbered("brief", 3):
        brief = put(s3, [name])
        s3.delete_object(Bucket="box", Key=name)
        wait_until("the deletion", lambda brief=brief: not stored(cluster.data, brief))
    late = put(s3, ["beside the old"])
    for node in leaving:
        admin(cluster, "node", "drain", node.name, "--wait")
    late |= put(s3, numbered("late", 3))
    assert all(holders(cluster, key) == staying for key in old)

    # A new term shows whether datanodes that keep running obey the restored SCM.
    (meta,) = cluster.of_role("om")
    for _ in range(2):
        meta.kill()
        meta.start()
    wait_until("the datanodes", lambda: is_healthy(cluster), DEADLINE_S)
    reconcile(cluster)

    absent = staying[-1]
    absent.kill()
    restore_cluster(cluster, backup)

    def is_on(nodes):
        return all(holders(cluster, key) == nodes for key in old)

    wait_until("the adoption", lambda: is_on(staying[:-1]), DEADLINE_S)
    check_bodies(cluster, old)
    waited = run(cluster, "reconcile", "start", "--wait", "--json")
    found = json.loads(waited.stdout)
    assert waited.returncode == (6 if found["last_pass"]["unanswered"] else 0)
    assert found["orphans_freed"] == 0
    status = answer(cluster, "status")
    assert not status["repair"]["copies"] and not status["damage"]["unreadable_keys"]
    assert not status["damage"]["unreachable"]["keys"] and not status["damage"]["at_risk"]["keys"]
    # The empty containers of the probes may have been retired since the backup.
    assert status["repair"]["missing"] < block_of(cluster, "old000")["container"]
    assert not any("delete the" in problem["action"] for problem in status["problems"])
    assert is_on(staying[:-1]) and stored(cluster.data, late) == set(late)

    # The late datanode is adopted too, and each replica serves every key alone.
    absent.start()
    wait_until("the adoption of the late datanode", lambda: is_on(staying), DEADLINE_S)
    for alone in staying:
        others = [node for node in staying if node is not alone]
        for node in others:
            node.kill()
        check_bodies(cluster, old)
        for node in others:
            node.start()

    def has_equal_deletion_numbers(key):
        replicas = block_of(cluster, key)["replicas"]
        return len({each["deletion_done"] for each in replicas if each["state"] == "valid"}) == 1

    wait_until("equal numbers", lambda: all(map(has_equal_deletion_numbers, old)), DEADLINE_S)
    s3.delete_object(Bucket="box", Key="old000")
    deleted = {"old000": old.pop("old000")}
    new = put(s3, ["new"])
    assert stored(cluster.data, late | deleted) == set(late | deleted)

    admin(cluster, "workers", "resume", "repair")
    recover_meta(cluster, "--confirm")
    wait_until("the space", lambda: not stored(cluster.data, late | deleted), DEADLINE_S)
    wait_until("all is well", lambda: is_healthy(cluster), DEADLINE_S)
    check_bodies(cluster, old | new)


@pytest.mark.slow
def test_a_replica_that_the_backup_shows_as_copying_may_be_the_only_one(make_cluster):
    config = merged(QUICK_DEATH, {"scm": {"repair_bandwidth": "1MiB"}})
    cluster = make_cluster(1, config)
    # A second datanode would otherwise raise the default to three replicas.
    admin(cluster, "om", "set-replication", "one")
    cluster.join(1, DATANODE)
    bodies = put(with_bucket(cluster), ["key"], size=4 << 20)
    (source,) = holders(cluster, "key")

    admin(cluster, "node", "drain", source.name)
    (target,) = wait_until("the copy", lambda: holders(cluster, "key", "copying"), DEADLINE_S)
    backup = cluster.directory / "cluster.backup"
    admin(cluster, "backup", str(backup))
    assert holders(cluster, "key", "copying") == [target], "the backup came too late"
    wait_until("the move", lambda: not stored(source.data, bodies), DEADLINE_S)

    # The only replica stays away until SCM has given up its datanode, and the operator confirms.
    target.kill()
    restore_cluster(cluster, backup)
    dead = lambda: [it["subject"] for it in problems(cluster) if it["code"] == "datanode_dead"]
    wait_until("its death", lambda: target.name in dead(), DEADLINE_S)
    recover_meta(cluster, "--confirm")
    target.start()

    wait_until("the adoption", lambda: holders(cluster, "key") == [target], DEADLINE_S)
    wait_until("all is well", lambda: is_healthy(cluster), DEADLINE_S)
    check_bodies(cluster, bodies)


def wait_for_root_key_checks(cluster):
    """Waits until each gateway has compared its root key with OM's from beginning to end."""

    def turns(gateway):
        with urllib.request.urlopen(f"{gateway.admin}/metrics", timeout=10) as metrics:
            found = re.search(
                r'worker_turns_total\{.*"root-key".*\} (\d+)', metrics.read().decode()
            )
        return int(found[1]) if found else 0

    for gateway in cluster.of_role("gateway"):
        wanted = turns(gateway) + 2
        wait_until("two checks", lambda gateway=gateway, wanted=wanted: turns(gateway) >= wanted)


@pytest.mark.slow
def test_a_root_key_that_was_replaced_does_not_come_back_with_a_backup(make_cluster):
    cluster = make_cluster(1, SMALL_SIZES, gateways=2)
    old, backup = client_of(cluster), cluster.directory / "cluster.backup"
    admin(cluster, "backup", str(backup))

    # The other gateway keeps running with the old key.
    gateway, keys = cluster.of_role("gateway")[0], ("NEWROOTKEY", "new-root-secret-key")
    gateway.kill()
    gateway.environment |= dict(zip(("FERROZONE_ROOT_USER", "FERROZONE_ROOT_PASSWORD"), keys))
    gateway.start()
    wait_for_root_key_checks(cluster)
    restore_cluster(cluster, backup)

    def is_admitted():
        with contextlib.suppress(*CLIENT_ERRORS):
            return client_of(cluster, *keys).create_bucket(Bucket="box")

    wait_until("the present key", is_admitted, DEADLINE_S)
    wait_until("the old key's end", lambda: refusal(old.list_buckets)[0] == 403)
    wait_for_root_key_checks(cluster)
    assert is_admitted() and refusal(old.list_buckets)[0] == 403
