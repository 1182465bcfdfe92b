"""Nodes of a real cluster are killed, paused, lost and replaced.

The simulator explores these faults in depth. These tests check that the same holds with real
threads, sockets and signals. To time a failover:

    cargo xtask test --python-only --release -- -n 0 -s -k test_writes_resume
"""

import contextlib
import functools
import json
import pathlib
import shutil
import signal
import statistics
import subprocess
import time

import pytest

from harness import server as servers
from harness.admin import admin, run
from harness.clients import body_of, client_of, pattern
from harness.cluster import Cluster, cluster_files
from harness.disk_set import CLIENT_ERRORS, QUICK_REPAIR
from harness.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

DEADLINE_S = 120
POLL_S = 0.25
FAILOVERS = 9
# Clients must not wait longer than this while one node is away. Only benchmarks assert it.
STALL_MAX_S = 3


class Operator:
    """Runs admin commands through the first gateway, which these tests leave running."""

    def __init__(self, cluster):
        self.cluster = cluster

    def operated_by(self):
        return ["--config", str(self.cluster.config_file(self.cluster.of_role("gateway")[0]))]

    def ask(self, *words):
        """Returns the JSON output of a command. Retries, because an election may be in progress."""

        def output():
            done = run(self, *words, "--json")
            return done.returncode == 0 and done.stdout

        return json.loads(wait_until(" ".join(words), output, DEADLINE_S, POLL_S))

    def node(self, name):
        return next(node for node in self.cluster.nodes if node.name == name)

    def om_leader(self):
        def leader():
            members = self.ask("om", "members")["members"]
            return next((it["member"]["node"] for it in members if it["is_leader"]), None)

        return self.node(wait_until("a leader of OM", leader, DEADLINE_S, POLL_S))

    def datanodes(self):
        return {it["datanode"]["id"]: it for it in self.ask("datanode", "list")}

    def containers(self):
        """Returns the containers that hold data."""
        items = self.ask("get", "/api/v1/containers?max=1000")["items"]
        return [it for it in items if any(replica["used_bytes"] for replica in it["replicas"])]

    def wait_for_voters(self):
        """Waits until both groups have exactly the cluster's meta nodes as active voters."""
        expected = sorted((node.name, "voter", True) for node in self.cluster.of_role("meta"))

        def members(group):
            return sorted(
                (it["member"]["node"], it["role"], it["is_leader"] or it["is_active"])
                for it in self.ask(group, "members")["members"]
            )

        is_complete = lambda: members("om") == members("scm") == expected
        wait_until("all voters", is_complete, DEADLINE_S, POLL_S)

    def wait_for_all_nodes(self):
        """Waits until the cluster can tolerate the next failure."""
        self.wait_for_voters()
        for node in self.cluster.of_role("meta"):
            has_caught_up = functools.partial(servers.is_ready, f"http://{node.admin}", "caught-up")
            wait_until(f"{node.name} to catch up", has_caught_up, DEADLINE_S)

        are_live = lambda: {it["liveness"] for it in self.datanodes().values()} == {"live"}
        wait_until("live datanodes", are_live, DEADLINE_S, POLL_S)

    def wait_for_three_replicas(self, without):
        """Waits until every container has three good replicas, none on the datanode `without`."""

        def is_good(replica):
            state = replica["state"], replica["liveness"], replica["is_unhealthy"]
            return state == ("valid", "live", False) and replica["datanode"] != without

        def is_repaired():
            counts = [sum(map(is_good, it["replicas"])) for it in self.containers()]
            return counts and min(counts) >= 3

        wait_until("three replicas of every container", is_repaired, DEADLINE_S, POLL_S)

    def restart(self, node):
        self.cluster.launch_node(node)
        wait_until(f"{node.name} to be ready", node.is_ready, DEADLINE_S)


@pytest.fixture
def start_cluster(tmp_path):
    """Starts a cluster with three meta nodes, and returns it with its operator."""
    started = []

    def start(config=None, datanodes=3, gateways=1):
        roles = ["meta"] * 3 + ["datanode"] * datanodes + ["gateway"] * gateways
        cluster = Cluster(tmp_path, config, roles=roles)
        started.append(cluster.start())
        return cluster, Operator(cluster)

    yield start
    for cluster in started:
        cluster.end()


def kill(*nodes):
    for node in nodes:
        node.process.kill()
        node.process.wait()


def store(s3, prefix, count, size):
    bodies = {f"{prefix}{number}": pattern(size, seed=number) for number in range(count)}
    for key, body in bodies.items():
        s3.put_object(Bucket="box", Key=key, Body=body)
    return bodies


def check(s3, bodies):
    assert [key for key, body in bodies.items() if body_of(s3, "box", key) != body] == []


class CheckedLoad:
    """The program `checked-load` of dev/checker."""

    def __init__(self, cluster):
        keys = {
            "AWS_ACCESS_KEY_ID": servers.ROOT_ACCESS_KEY,
            "AWS_SECRET_ACCESS_KEY": servers.ROOT_SECRET_KEY,
        }
        urls = [f"http://{node.s3}" for node in cluster.of_role("gateway")]
        self.slowest_s = 0
        self.process = subprocess.Popen(
            [pathlib.Path(servers.binary()).with_name("checked-load"), *urls],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            env=keys,
        )

    def report(self):
        print(file=self.process.stdin, flush=True)
        report = json.loads(self.process.stdout.readline())
        self.slowest_s = max(self.slowest_s, report["slowest_s"])
        return report

    def wait_for_requests(self, count=300):
        """Waits until this many more requests have succeeded. Returns the failures since the last
        call.
        """
        reports = [{**self.report(), "succeeded": 0}]

        def has_progressed():
            reports.append(self.report())
            return sum(report["succeeded"] for report in reports) >= count

        wait_until(f"{count} more requests", has_progressed, DEADLINE_S, POLL_S)
        return [failure for report in reports for failure in report["failures"]]

    def finish(self):
        return json.loads(self.process.communicate(timeout=DEADLINE_S)[0])

    def close(self):
        self.process.kill()
        self.process.wait()


@pytest.mark.benchmark
def test_responses_are_linearizable_while_nodes_fail(start_cluster):
    cluster, operator = start_cluster({"s3": {"witness": True}}, datanodes=4, gateways=2)
    first, second, *_ = cluster.of_role("datanode")

    with contextlib.closing(CheckedLoad(cluster)) as load:
        assert load.wait_for_requests() == []

        # Clients must not notice the absence of one node.
        for choose in (operator.om_leader, lambda: first):
            node = choose()
            kill(node)
            assert load.wait_for_requests() == [], f"{node.role} killed"
            operator.restart(node)
            operator.wait_for_all_nodes()

        # A paused leader resumes in the belief that it still leads.
        for choose in (operator.om_leader, lambda: second):
            node = choose()
            node.process.send_signal(signal.SIGSTOP)
            assert load.wait_for_requests() == [], f"{node.role} paused"
            node.process.send_signal(signal.SIGCONT)
            assert load.wait_for_requests() == [], f"{node.role} resumed"
            operator.wait_for_all_nodes()

        print(f"the slowest request took {load.slowest_s:.1f} s")
        assert load.slowest_s < STALL_MAX_S or not servers.is_benchmark()

        # Requests fail while everything is down, but no acknowledged write may be lost.
        cluster.kill()
        cluster.start()
        assert load.wait_for_requests() != []
        wait_until("requests without failures", lambda: load.wait_for_requests() == [], DEADLINE_S)

        report = load.finish()
    assert (report["failures"], report["violations"]) == ([], [])


@pytest.mark.benchmark
def test_writes_resume_after_the_leader_is_killed(start_cluster):
    cluster, operator = start_cluster()
    s3 = client_of(cluster)
    s3.create_bucket(Bucket="box")
    store(s3, "key", 1, 8)

    def is_written():
        with contextlib.suppress(*CLIENT_ERRORS):
            return store(s3, "key", 1, 8)

    seconds = []
    for _ in range(FAILOVERS):
        leader = operator.om_leader()
        kill(leader)
        killed = time.monotonic()
        wait_until("a write after the failover", is_written, DEADLINE_S)
        seconds.append(time.monotonic() - killed)
        operator.restart(leader)
        operator.wait_for_voters()

    median = statistics.median(seconds)
    print(f"\nwrites resumed after {median:.2f} s (median), and {max(seconds):.2f} s at worst")
    assert median < STALL_MAX_S or not servers.is_benchmark()


def test_a_lost_datanode_is_replaced_and_can_then_serve_everything_alone(start_cluster):
    cluster, operator = start_cluster(QUICK_REPAIR)
    s3 = client_of(cluster)
    s3.create_bucket(Bucket="box")
    bodies = store(s3, "before", 12, 3 << 20)

    lost_id, lost = next(iter(operator.datanodes().items()))
    node = operator.node(lost["node"])
    kill(node)
    shutil.rmtree(cluster.data / node.name)
    bodies |= store(s3, "meanwhile", 3, 3 << 20)

    # The same machine returns with empty disks, as a new datanode.
    operator.restart(node)
    is_dead = lambda: operator.datanodes()[lost_id]["liveness"] == "dead"
    wait_until("the lost datanode to be declared dead", is_dead, DEADLINE_S, POLL_S)
    operator.wait_for_three_replicas(without=lost_id)
    admin(operator, "datanode", "forget", lost_id)
    assert len(operator.datanodes()) == 3 and lost_id not in operator.datanodes()

    # Only the new replicas can serve these reads.
    kill(*(other for other in cluster.of_role("datanode") if other is not node))
    check(s3, bodies)


def test_a_lost_meta_node_is_replaced_through_a_snapshot(start_cluster):
    cluster, operator = start_cluster(QUICK_REPAIR)
    s3 = client_of(cluster)
    s3.create_bucket(Bucket="box")
    bodies = {}

    def is_log_truncated():
        bodies.update(store(s3, f"small{len(bodies)}-", 200, 10))
        return operator.ask("om", "members")["log_first_index"] > 1

    wait_until("OM to truncate its log", is_log_truncated, DEADLINE_S)

    node = operator.om_leader()
    kill(node)
    shutil.rmtree(cluster.data / node.name)
    lost, node.name = node.name, "replacement"
    words = ["--name", node.name, "--host", node.internal, "--roles", "om,scm,admin"]
    cluster_files("add", cluster.directory / "cluster", *words)
    bodies |= store(s3, "meanwhile", 3, 3 << 20)

    cluster.launch_node(node)
    for verb, peer in [("add-peer", str(cluster.config_file(node))), ("remove-peer", lost)]:
        for group in ("scm", "om"):
            admin(operator, group, verb, peer)
    operator.wait_for_voters()

    # With one of the old nodes down, there is no quorum without the new one.
    kill(next(other for other in cluster.of_role("meta") if other is not node))
    bodies |= store(s3, "after", 3, 3 << 20)
    check(s3, bodies)
