"""`ferrozone admin workers`: what it lists, and that a pause holds."""

import json
import re
import urllib.request

import pytest

from harness.admin import admin, problems, run
from harness.clients import client_of, fresh_name
from harness.cluster import DATANODE, GATEWAY, SOLE_VOTER, VOTER, Cluster
from harness.waiting import wait_until

QUICK_DELETION = {"om": {"delete_grace": "100ms", "deletion_interval": "100ms"}}
REFUSED, NOT_FOUND = 3, 4


def listed(server, name):
    """Returns the worker with this name on every node."""
    workers = json.loads(admin(server, "workers", "list", "--json"))["workers"]
    return [worker for worker in workers if worker["name"] == name]


def wait_for(server, name, *states):
    """Waits until the worker is in one of these states on some node, and returns it."""
    return wait_until(
        f"{name} to be {' or '.join(states)}",
        lambda: next((each for each in listed(server, name) if each["state"] in states), None),
    )


def let_workers_run(server):
    """Waits for two rounds of SCM. A worker that was not paused would have acted by then."""

    def rounds():
        return wait_for(server, "container-monitor", "idle", "busy")["done"]

    before = rounds()
    wait_until("more rounds", lambda: abs(rounds() - before) >= 2)


def status(server):
    return json.loads(admin(server, "status", "--json"))


def warns_of(server, name):
    return any(f"job {name} is paused" in problem["what"] for problem in problems(server))


def free_a_block(server):
    """Stores two objects and deletes one."""
    s3, bucket = client_of(server), fresh_name()
    s3.create_bucket(Bucket=bucket)
    for key in ("kept", "deleted"):
        s3.put_object(Bucket=bucket, Key=key, Body=bytes(1 << 20))
    s3.delete_object(Bucket=bucket, Key="deleted")


def assert_deletion_is_paused(server):
    wait_for(server, "deletion", "paused")
    let_workers_run(server)
    assert wait_for(server, "deletion", "paused")["last_turn_ms"] is None
    assert status(server)["om"]["deletion_backlog"] > 0
    assert warns_of(server, "deletion")


def resume_deletion(server):
    admin(server, "workers", "resume", "deletion")
    assert not warns_of(server, "deletion")
    wait_until("the deletion", lambda: status(server)["om"]["deletion_backlog"] == 0)


def test_every_role_has_workers_in_the_list_and_in_the_metrics(server):
    for name in ("lease-keeper", "repair", "heartbeat", "session-renewal", "worker-report"):
        wait_for(server, name, "idle", "busy")
    assert re.search(r"(?m)^heartbeat .* reports", admin(server, "workers", "list"))

    def has_metric():
        with urllib.request.urlopen(f"{server.admin}/metrics") as response:
            return b'ferrozone_worker_turns_total{worker="worker-report"}' in response.read()

    wait_until("the metric", has_metric)


def test_essential_and_unknown_workers_are_refused(server):
    wait_for(server, "heartbeat", "idle", "busy")
    essential = run(server, "workers", "pause", "heartbeat")
    assert essential.returncode == REFUSED
    assert "cannot be paused, because SCM would declare" in essential.stderr

    for verb in ("pause", "resume"):
        unknown = run(server, "workers", verb, "hartbeat")
        assert unknown.returncode == NOT_FOUND
        assert "heartbeat" in unknown.stderr


def test_a_pause_stops_deletion_and_survives_a_crash(make_server):
    server = make_server(QUICK_DELETION).start()
    wait_for(server, "deletion", "idle", "busy")
    admin(server, "workers", "pause", "deletion")
    assert [worker["state"] for worker in listed(server, "deletion")] == ["paused"]

    free_a_block(server)
    let_workers_run(server)
    assert status(server)["om"]["deletion_backlog"] > 0

    server.kill()
    server.start()
    assert_deletion_is_paused(server)

    def has_backlog(url):
        with urllib.request.urlopen(f"{url}/metrics") as response:
            return re.search(rb"ferrozone_meta_deletion_backlog_blocks [1-9]", response.read())

    # In a cluster, only OM's leader has this metric.
    urls = [node.admin for node in getattr(server, "nodes", [server])]
    wait_until("the backlog in the metrics", lambda: any(map(has_backlog, urls)), 90)
    resume_deletion(server)


def test_both_ways_to_pause_lifecycle_rules_agree(make_server):
    server = make_server().start()
    admin(server, "lifecycle", "pause")
    assert warns_of(server, "lifecycle")
    wait_for(server, "lifecycle", "paused")
    admin(server, "workers", "resume", "lifecycle")
    assert not json.loads(admin(server, "lifecycle", "status", "--json"))["is_paused"]

    admin(server, "workers", "pause", "lifecycle")
    assert json.loads(admin(server, "lifecycle", "status", "--json"))["is_paused"]
    admin(server, "lifecycle", "resume")
    assert all(worker["state"] != "paused" for worker in listed(server, "lifecycle"))


@pytest.fixture
def cluster(request, tmp_path):
    """Starts nodes with the roles of the parameter, and a gateway."""
    timeouts = {"scm": {"stale_after": "6s", "dead_after": "8s", "repair_delay": "1s"}}
    roles = [*request.param, GATEWAY]
    with Cluster(tmp_path, {**QUICK_DELETION, **timeouts}, roles=roles) as cluster:
        # The tests kill other nodes, so commands go to the gateway.
        cluster.operated = cluster.gateway
        yield cluster


@pytest.mark.slow
@pytest.mark.parametrize("cluster", [[VOTER] * 3], indirect=True)
def test_a_pause_survives_the_death_of_the_leader(cluster):
    admin(cluster, "workers", "pause", "deletion")
    free_a_block(cluster)
    leader = wait_for(cluster, "deletion", "paused")["node"]

    cluster.named(leader).kill()
    wait_until(
        "the dead leader's report to expire",
        lambda: all(
            worker["state"] == "unknown"
            for worker in listed(cluster, "deletion")
            if worker["node"] == leader
        ),
    )
    assert_deletion_is_paused(cluster)
    resume_deletion(cluster)


@pytest.mark.slow
@pytest.mark.parametrize("cluster", [[SOLE_VOTER, *[DATANODE] * 4]], indirect=True)
def test_paused_repair_copies_nothing_and_a_dead_node_is_unknown(cluster):
    # With shards on all four datanodes, none would be left to rebuild on.
    admin(cluster, "coding", "set", "off")
    admin(cluster, "workers", "pause", "repair")
    free_a_block(cluster)
    holder = next(each["node"] for each in status(cluster)["datanodes"] if each["containers"])

    cluster.named(holder).kill()
    assert wait_for(cluster, "heartbeat", "unknown")["node"] == holder
    wait_until("a lost replica", lambda: status(cluster)["repair"]["under_replicated"], 60)
    for _ in range(3):
        let_workers_run(cluster)
        repair = status(cluster)["repair"]
        assert repair["under_replicated"] and not repair["copies"]

    admin(cluster, "workers", "resume", "repair")
    wait_until("the repair", lambda: not status(cluster)["repair"]["under_replicated"], 60)
