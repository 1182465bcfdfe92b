"""Health checks, `admin damage` and the capacity claim no more than was checked."""

import json
import shutil
import urllib.error
import urllib.request

import pytest

from harness.admin import admin, run
from harness.clients import client_of, pattern
from harness.disk_set import DEADLINE_S, DiskServer
from harness.joining import Node
from harness.server import SMALL_SIZES
from harness.waiting import wait_until

pytestmark = pytest.mark.timeout(600)

MIB = 1 << 20
MAINTENANCE = "/minio/health/cluster?maintenance=true"


def status_of(url):
    try:
        return urllib.request.urlopen(url, timeout=60).status
    except urllib.error.HTTPError as error:
        return error.code


def answers(server, path=MAINTENANCE):
    """Returns the statuses from the S3 port and from the admin port."""
    return [status_of(port + path) for port in (server.endpoint, server.admin)]


def test_a_single_server_may_never_be_stopped(make_server):
    server = make_server().start()
    assert answers(server) == [412, 412]
    assert answers(server, "/minio/health/cluster/read?maintenance=true") == [412, 412]
    for path in ("cluster", "cluster?maintenance=false", "ready?maintenance=true", "live"):
        assert answers(server, f"/minio/health/{path}") == [200, 200]


@pytest.mark.slow
def test_no_node_may_be_stopped_while_another_is_down(make_three_nodes):
    cluster = make_three_nodes().start()
    first, second, third = cluster.nodes
    client_of(first).create_bucket(Bucket="box")
    client_of(first).put_object(Bucket="box", Key="key", Body=b"data")
    may_stop = lambda node: wait_until("200", lambda: answers(node) == [200, 200], DEADLINE_S)
    may_stop(first)

    # The first question comes before SCM has missed a heartbeat. There may be an election.
    third.kill()
    assert 200 not in answers(first)
    wait_until("412", lambda: answers(first) + answers(second) == [412] * 4, DEADLINE_S)
    wait_until("readiness", lambda: answers(first, "/minio/health/ready") == [200] * 2, DEADLINE_S)
    assert "only 1 of the 3 voters" in run(cluster, "node", "maintenance", second.name).stderr

    # A node in maintenance may be stopped, and then no other one, even while it still runs.
    third.start()
    may_stop(first)
    admin(cluster, "node", "maintenance", third.name, "--wait")
    may_stop(third)
    assert answers(first) == [412, 412]


@pytest.mark.slow
def test_a_restore_without_data_disks_does_not_look_intact(hosts, tmp_path):
    first, *others = nodes = hosts[:3]
    token = first.start().token()
    for node in others:
        node.start(f"--join {token}")
    first.wait_for_voters(3)
    first.sees("ferrozone status", "Healthy")
    first("ferrozone mb s3://box; echo data | ferrozone cp - s3://box/key")
    first("ferrozone admin backup today.backup")
    for node in nodes:
        node.kill()

    # With the default timeouts, the old disks count as lost only after minutes.
    new = Node(tmp_path)
    hosts.append(new)
    for name in ("STALE_AFTER", "DEAD_AFTER"):
        del new.where["env"][f"FERROZONE_SCM__{name}"]
    (new.home / "data").mkdir(mode=0o700)
    shutil.copy(first.home / "data/cluster.json", new.home / "data")
    new(f"ferrozone recover data --only {first.home}/today.backup --yes --open")
    ports = {"s3": 9000, "admin": 9001, "console": 9003}
    ports = " ".join(f"--{name}-addr {new.ip}:{port}" for name, port in ports.items())
    new.launch(f"ferrozone server data {ports}").banner()

    status = new.sees("ferrozone status --data-dir data", *(node.ip for node in others))
    damage = new("ferrozone admin damage --data-dir data")
    print(status, damage)
    assert "No object is known" not in damage and all(node.ip in damage for node in others)
    assert "is running" not in status and "unaffected" not in status
    assert all(f"{node.ip} is down" in status for node in others)
    assert "do not report" in new("ferrozone admin repair --data-dir data")


@pytest.mark.slow
def test_an_object_from_an_outage_does_not_change_the_capacity(tmp_path):
    disks = [tmp_path / f"d{number}" for number in range(6)]
    server = DiskServer(tmp_path / "server", disks, SMALL_SIZES)

    def status_with(live):
        status = server.status()
        return sum(it["liveness"] == "live" for it in status["datanodes"]) == live and status

    def usable_share():
        """Returns the usable part of the raw space, which other tests may change."""
        status = wait_until("all disks", lambda: status_with(6), DEADLINE_S)
        return status["tolerance"]["usable_bytes"] / status["disks"]["raw_bytes"]

    try:
        client_of(server.start()).create_bucket(Bucket="box")
        wait_until("the code", lambda: "rs-4-2" in server.status()["summary"], DEADLINE_S)
        admin(server, "workers", "pause", "erasure-coding")
        client_of(server).put_object(Bucket="box", Key="coded", Body=pattern(24 * MIB))
        before = usable_share()

        # Five disks cannot hold six shards, so this object gets three replicas.
        server.stop()
        away = disks[5].rename(tmp_path / "away")
        disks[5].mkdir()
        client_of(server.start()).put_object(Bucket="box", Key="late", Body=pattern(12 * MIB))
        server.stop()
        disks[5].rmdir()
        away.rename(disks[5])
        server.start()

        def is_measured():
            stored = json.loads(admin(server, "coding", "status", "--json"))["stored"]
            return sum(row["raw_bytes"] for row in stored) >= 72 * MIB

        wait_until("the reports", is_measured, DEADLINE_S)
        assert usable_share() == pytest.approx(before, rel=0.02)
    finally:
        server.end()
