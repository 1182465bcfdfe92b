"""The scrub finds damage without a client's read, and status says no more than is known."""

import collections
import json
import os
import pathlib
import random
import re
import tempfile
import threading
import time
import urllib.request

import pytest

from harness.admin import admin, is_healthy, problems, run
from harness.clients import body_of, client_of, pattern
from harness.cluster import DATANODE, GATEWAY, SOLE_VOTER, VOTER, Cluster
from harness.damage import find_on_disk, flip, read_outcome
from harness.raw import Raw
from harness.server import SMALL_SIZES, merged
from harness.waiting import wait_until

MIB = 1 << 20
BODIES = {key: pattern(100_000, seed=seed) for seed, key in enumerate(["well", "hurt", "torn"])}
DEADLINE_S = 120


def store(server):
    s3 = client_of(server)
    s3.create_bucket(Bucket="box")
    for key, body in BODIES.items():
        s3.put_object(Bucket="box", Key=key, Body=body)
    return s3


def damage(server, key):
    """Flips a bit in each replica of a key."""
    places = list(find_on_disk(server, BODIES[key][70_000:70_064]))
    assert places
    for place in places:
        flip(*place)


def scrub_of(server):
    """Returns the scrub's report about the only disk, or an empty one if SCM has none yet."""
    datanodes = json.loads(admin(server, "get", "/api/v1/scrub"))["datanodes"]
    disks = [disk for datanode in datanodes for disk in datanode["disks"]]
    return disks[0]["scrub"] if disks else {"running": None, "completed": None}


def start_scrub(server):
    return json.loads(admin(server, "scrub", "start", "--json"))


def has_completed(server, request):
    return (scrub_of(server)["completed"] or {}).get("request") == request


def metric(server, name):
    with urllib.request.urlopen(f"{server.admin}/metrics", timeout=10) as response:
        found = re.search(rf"^ferrozone_{name}\S* (\S+)$", response.read().decode(), re.MULTILINE)
    return float(found[1]) if found else 0


def named(server):
    """Returns the names of the lost keys, the unreachable ones and those at risk."""
    found = json.loads(admin(server, "damage", "--json"))
    lists = found["unreadable_keys"], found["unreachable"]["keys"], found["at_risk"]["keys"]
    return tuple([key["key"] for key in keys] for keys in lists)


def advice(server):
    return " ".join(
        problem["action"] for problem in problems(server) if "% full" not in problem["what"]
    )


def test_a_scrub_names_the_damaged_keys_of_a_single_server(make_server):
    server = make_server(SMALL_SIZES).start()
    store(server)
    assert "All disks are verified. No damage is left." in admin(server, "scrub", "start", "--wait")

    damage(server, "hurt")
    damage(server, "torn")
    assert is_healthy(server), "nothing has read the keys yet"
    request = start_scrub(server)
    wait_until("the end of the scrub", lambda: has_completed(server, request))

    # They are only at risk until repair has tried them.
    assert sorted(sum(named(server), [])) == ["hurt", "torn"]
    wait_until("the lost keys", lambda: named(server) == (["hurt", "torn"], [], []))
    shown = admin(server, "scrub", "status")
    assert "2 blocks" in shown and "hurt" in shown and "well" not in shown, shown
    assert run(server, "status", "--check").returncode == 11
    assert "repair" not in advice(server) and "delete" not in advice(server)
    assert metric(server, "datanode_blocks_read_total") == 0
    verified_s = scrub_of(server)["completed"]["started_ms"] // 1000
    wait_until("the metric", lambda: metric(server, "disk_scrub_timestamp_seconds") == verified_s)


def test_a_removed_file_of_a_single_server_is_reported_and_written_back(make_server):
    server = make_server(SMALL_SIZES).start()
    s3 = store(server)
    admin(server, "workers", "pause", "rewrite")
    wait_until("the pause", lambda: metric(server, 'worker_paused{worker="rewrite"}') == 1)
    files = list(server.data.rglob("*.container"))
    for path in files:
        path.unlink()

    request = start_scrub(server)
    wait_until("the end of the scrub", lambda: has_completed(server, request))
    wait_until("a problem", lambda: any("damaged replica" in str(it) for it in problems(server)))
    # The open file is the last copy, so it is kept.
    assert {key: body_of(s3, "box", key) for key in BODIES} == BODIES
    s3.put_object(Bucket="box", Key="later", Body=b"later")

    admin(server, "workers", "resume", "rewrite")
    wait_until("the files", lambda: all(path.exists() for path in files) and is_healthy(server))
    server.stop()
    s3, bodies = client_of(server.start()), BODIES | {"later": b"later"}
    assert {key: body_of(s3, "box", key) for key in bodies} == bodies


@pytest.mark.slow
@pytest.mark.parametrize("disks", [3, 4, 6])
def test_removed_files_of_a_disk_are_repaired(make_disk_server, disks):
    server = make_disk_server(disks).start()
    s3, bodies = store(server), BODIES | {"long": pattern(9 * MIB)}
    s3.put_object(Bucket="box", Key="long", Body=bodies["long"])
    files = lambda disk: list(disk.rglob("*.container"))
    names = lambda: sorted(path.name for disk in server.disks for path in files(disk))
    before = names()

    for path in files(max(server.disks, key=lambda disk: len(files(disk)))):
        path.unlink()
    assert "No damage is left." in admin(server, "scrub", "start", "--wait")
    assert not collections.Counter(before) - collections.Counter(names())

    server.stop()
    s3 = client_of(server.start())
    assert {key: body_of(s3, "box", key) for key in bodies} == bodies


@pytest.mark.slow
def test_wait_fails_while_the_scrub_is_paused_and_when_keys_are_lost(make_server):
    server = make_server(merged(SMALL_SIZES, {"datanode": {"scrub_period": "4s"}})).start()
    store(server)
    admin(server, "workers", "pause", "scrub")
    damage(server, "hurt")

    done = run(server, "scrub", "start", "--wait-seconds", "2")
    assert done.returncode == 6 and "paused" in done.stderr, done.stderr
    wait_until("the warning", lambda: any("last verified" in p["what"] for p in problems(server)))
    assert named(server) == ([], [], [])

    admin(server, "workers", "resume", "scrub")
    done = run(server, "scrub", "start", "--wait")
    assert done.returncode == 11 and "hurt" in done.stdout, done.stdout

    damage(server, "torn")
    wait_until("a pass that nobody asked for", lambda: named(server)[0] == ["hurt", "torn"])


@pytest.mark.slow
def test_the_position_of_a_scrub_survives_sigkill(make_server):
    server = make_server(SMALL_SIZES).start()
    s3 = store(server)
    for number in range(20):
        s3.put_object(Bucket="box", Key=f"{number}", Body=os.urandom(10 * MIB))
    damage(server, "hurt")
    request = start_scrub(server)

    # A client keeps the scrub slow, so that it is killed in the middle.
    def saved_position():
        assert body_of(s3, "box", "well") == BODIES["well"]
        report = scrub_of(server)
        assert report["completed"]["request"] != request, "the scrub did not yield to the client"
        return report["running"] if (report["running"] or {}).get("checked_bytes") else None

    before = wait_until("a saved position", saved_position, DEADLINE_S)
    server.kill()
    server.start()
    wait_until("the end of the scrub", lambda: has_completed(server, request), DEADLINE_S)

    total = before["total_bytes"]
    assert scrub_of(server)["completed"] == {**before, "checked_bytes": total}
    read = metric(server, "datanode_scrub_read_bytes_total")
    print(f"killed at {before['checked_bytes']} of {total} bytes; read afterwards: {read:.0f}")
    assert read < total - before["checked_bytes"] + MIB
    wait_until("the key that was found before", lambda: named(server)[0] == ["hurt"])


def test_a_single_server_repairs_a_header_and_says_so(make_server):
    server = make_server(SMALL_SIZES).start()
    s3 = store(server)
    for path, at in find_on_disk(server, BODIES["hurt"][:64]):
        flip(path, at - 1)

    assert "No damage is left." in admin(server, "scrub", "start", "--wait")
    assert scrub_of(server)["repairs"]["blocks"] == 1
    assert "1 block repaired" in admin(server, "status", "--verbose")
    assert metric(server, "disk_repaired_bytes_total") == len(BODIES["hurt"])
    assert body_of(s3, "box", "hurt") == BODIES["hurt"]


def test_the_lost_file_of_an_open_container_is_noticed(make_server):
    server = make_server(SMALL_SIZES).start()
    store(server)
    server.stop()
    for path in [*server.data.rglob("*.container"), *server.data.rglob("index.redb")]:
        path.unlink()

    server.start()
    wait_until("the names of the keys", lambda: named(server)[0] == sorted(BODIES))


@pytest.fixture
def cluster(request, tmp_path):
    """Starts nodes with the roles of the parameter. Three datanodes have a replica of all keys."""
    timeouts = {"scm": {"stale_after": "6s", "dead_after": "15s"}}
    with Cluster(tmp_path, merged(SMALL_SIZES, timeouts), roles=request.param) as cluster:
        s3 = store(cluster)

        # The first container may have been opened before all datanodes had registered.
        def is_on_three():
            for key, body in BODIES.items():
                s3.put_object(Bucket="box", Key=key, Body=body)
            blocks = [block_of(cluster, key) for key in BODIES]
            for container in {block["container"] for block in blocks}:
                admin(cluster, "container", "close", str(container))
            return all(len(block["replicas"]) == 3 for block in blocks)

        wait_until("keys on three datanodes", is_on_three, DEADLINE_S)
        wait_until("the seal", lambda: block_of(cluster, "torn")["state"] == "Closed", DEADLINE_S)
        wait_until("a healthy cluster", lambda: is_healthy(cluster), DEADLINE_S)
        yield cluster


def block_of(cluster, key):
    return json.loads(admin(cluster, "where", f"s3://box/{key}", "--json"))["blocks"][0]


@pytest.mark.slow
@pytest.mark.parametrize("cluster", [[VOTER] * 3 + [GATEWAY]], indirect=True)
def test_a_request_outlives_a_datanode_and_the_leader_of_scm(cluster):
    datanode = cluster.of_role("datanode")[-1]
    datanode.kill()
    request = start_scrub(cluster)
    members = cluster.ask("scm", "members")["members"]
    followers = [it["member"]["node"] for it in members if not it["is_leader"]]
    admin(cluster, "scm", "transfer-leader", "--to", min(followers))
    datanode.launch()

    def requests():
        datanodes = json.loads(admin(cluster, "get", "/api/v1/scrub"))["datanodes"]
        return [
            disk["scrub"]["completed"]["request"] for node in datanodes for disk in node["disks"]
        ]

    wait_until("a pass on all disks", lambda: requests() == [request] * 3, DEADLINE_S)


@pytest.mark.slow
@pytest.mark.parametrize("cluster", [[SOLE_VOTER, *[DATANODE] * 3, GATEWAY]], indirect=True)
def test_status_while_datanodes_are_away(cluster):
    away, *others = cluster.of_role("datanode")
    admin(cluster, "node", "maintenance", away.name, "--wait")
    away.kill()
    wait_until(
        "a warning although the absence is planned",
        lambda: any("does not report" in problem["what"] for problem in problems(cluster)),
    )
    done = run(cluster, "scrub", "start", "--wait-seconds", "10")
    assert done.returncode == 10 and re.search(f"Not verified: .*{away.name}", done.stdout), done

    # The only intact copy of a key is on the datanode that is away.
    for path, at in find_on_disk(cluster, BODIES["hurt"][:64]):
        if not path.is_relative_to(away.data):
            flip(path, at)
    start_scrub(cluster)

    def is_named_but_not_lost():
        lost, unreachable, at_risk = named(cluster)
        assert not lost and "delete-damaged" not in advice(cluster)
        return "hurt" in unreachable + at_risk

    wait_until("the name of the key", is_named_but_not_lost, DEADLINE_S)
    assert read_outcome(client_of(cluster), "hurt") is None

    for node in others:
        node.kill()
    wait_until("all keys", lambda: named(cluster) == ([], sorted(BODIES), []), DEADLINE_S)
    assert "Do not delete" in advice(cluster) and "delete-damaged" not in advice(cluster)

    for node in [away, *others]:
        node.launch()
    s3 = client_of(cluster)
    wait_until("the key", lambda: read_outcome(s3, "hurt") == BODIES["hurt"], DEADLINE_S)


@pytest.mark.slow
@pytest.mark.skipif("FERROZONE_SCRUB_DISK" not in os.environ, reason="a measurement: see its text")
def test_latency_during_a_scrub(make_disk_server, tmp_path):
    """Prints the p99 of reads from the medium and of writes, without and during a scrub.

        FERROZONE_SCRUB_DISK=DIR pytest faults/test_scrub.py -s -k latency

    DIR is a directory on the disk to measure. FERROZONE_SCRUB_MIB sets the amount of data. With a
    short FERROZONE_SCRUB_PERIOD, that data needs the minimum rate of a large disk.
    """
    count = int(os.environ.get("FERROZONE_SCRUB_MIB", "512")) // 4
    period = os.environ.get("FERROZONE_SCRUB_PERIOD", "14d")
    with tempfile.TemporaryDirectory(dir=os.environ["FERROZONE_SCRUB_DISK"]) as disk:
        config = {"metadata_dirs": [str(tmp_path / "meta")], "datanode": {"scrub_period": period}}
        server = make_disk_server([disk], config=config).start()
        admin(server, "workers", "pause", "scrub")
        s3 = store(server)
        for number in range(count):
            s3.put_object(Bucket="box", Key=f"{number}", Body=os.urandom(4 * MIB))

        load = Load(server, count, pathlib.Path(disk, "disk1"))
        times = {(phase, verb): [] for phase in ("quiet", "scrub") for verb in ("GET", "PUT")}
        try:
            # The phases alternate, so that other work on the machine affects both.
            for phase in ["quiet", "scrub"] * 4:
                admin(server, "workers", "pause" if phase == "quiet" else "resume", "scrub")
                if phase == "scrub":
                    start_scrub(server)
                    wait_until("a running pass", lambda: scrub_of(server)["running"])
                for verb, seconds in load.measure(10):
                    times[phase, verb].append(seconds)
        finally:
            load.stop()
        read = metric(server, "datanode_scrub_read_bytes_total")
        server.stop()

    print(f"\nthe scrub read {read / MIB:.0f} MiB in about 40 s")
    ratios = []
    for verb in ("GET", "PUT"):
        quiet, scrub = (sorted(times[phase, verb]) for phase in ("quiet", "scrub"))
        p99s = [1000 * found[len(found) * 99 // 100] for found in (quiet, scrub)]
        ratios.append(p99s[1] / p99s[0])
        print(
            f"{verb} p99: quiet {p99s[0]:.2f} ms, during a scrub {p99s[1]:.2f} ms, "
            f"ratio {ratios[-1]:.2f} ({len(quiet)} and {len(scrub)} requests)"
        )
    assert read > 0 and max(ratios) <= 1.5


class Load:
    """One client that reads random ranges of uncached objects, and sometimes writes a small one."""

    def __init__(self, server, count, disk):
        self.raw, self.count, self.disk = Raw(server.address), count, disk
        self.samples, self.is_stopped = [], False
        self.thread = threading.Thread(target=self.work)
        self.thread.start()

    def work(self):
        draw = random.Random(1)
        while not self.is_stopped:
            if len(self.samples) % 200 == 0:
                self.drop_cache()
            start = draw.randrange(63) * 65_536
            began = time.perf_counter()
            if draw.random() < 0.25:
                verb, response = "PUT", self.raw.request("PUT", "/box/small", body=bytes(4096))
            else:
                path, wanted = (
                    f"/box/{draw.randrange(self.count)}",
                    f"bytes={start}-{start + 65_535}",
                )
                verb, response = "GET", self.raw.request("GET", path, [("Range", wanted)])
            self.samples.append((verb, time.perf_counter() - began))
            assert response.status in (200, 206)

    def drop_cache(self):
        for path in self.disk.glob("*.container"):
            with open(path, "rb") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

    def measure(self, seconds):
        """Returns the verb and the duration of each request in the next seconds."""
        first = len(self.samples)
        self.thread.join(seconds)
        assert self.thread.is_alive(), "a request has failed"
        return self.samples[first:]

    def stop(self):
        self.is_stopped = True
        self.thread.join()
