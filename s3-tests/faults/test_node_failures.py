"""Nodes of a real cluster are killed, paused, lost and replaced.

The simulator explores these faults in depth. These tests check that the same holds with real
threads, sockets and signals. To time a failover:

    cargo xtask test --python-only --release -- -n 0 -s -k test_writes_resume
"""

import contextlib
import json
import pathlib
import shutil
import signal
import statistics
import subprocess
import time

import pytest

from harness import server as servers
from harness.admin import admin
from harness.clients import body_of, client_of, pattern
from harness.cluster import DATANODE, GATEWAY, VOTER, Cluster
from harness.disk_set import CLIENT_ERRORS, QUICK_REPAIR
from harness.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

DEADLINE_S = 120
POLL_S = 0.25
FAILOVERS = 9
# Clients must not wait longer than this while one node is away. Only benchmarks assert it.
STALL_MAX_S = 3


def datanodes(cluster):
    return {it["datanode"]["id"]: it for it in cluster.ask("disk", "list")}


def wait_for_all_nodes(cluster):
    """Waits until the cluster can tolerate the next failure."""
    cluster.wait_for_voters(cluster.of_role("om"))
    for node in cluster.of_role("om"):
        node.wait_until_ready("caught-up")

    are_live = lambda: {it["liveness"] for it in datanodes(cluster).values()} == {"live"}
    wait_until("live datanodes", are_live, DEADLINE_S, POLL_S)


def wait_for_three_replicas(cluster, without):
    """Waits until every container with data has three good replicas, none on this datanode."""

    def is_good(replica):
        state = replica["state"], replica["liveness"], replica["is_unhealthy"]
        return state == ("valid", "live", False) and replica["datanode"] != without

    def is_repaired():
        items = cluster.ask("get", "/api/v1/containers?max=1000")["items"]
        used = [it for it in items if any(replica["used_bytes"] for replica in it["replicas"])]
        counts = [sum(map(is_good, it["replicas"])) for it in used]
        return counts and min(counts) >= 3

    wait_until("three replicas of every container", is_repaired, DEADLINE_S, POLL_S)


def wipe(cluster, node):
    """Kills a node and deletes its disk. Returns the id of its datanode."""
    [lost] = (id for id, it in datanodes(cluster).items() if it["node"] == node.name)
    node.kill()
    shutil.rmtree(node.data)
    return lost


def wait_until_dead(cluster, datanode):
    is_dead = lambda: datanodes(cluster)[datanode]["liveness"] == "dead"
    wait_until("the lost datanode to be declared dead", is_dead, DEADLINE_S, POLL_S)


@pytest.fixture
def start_cluster(tmp_path):
    """Starts three voters and these other nodes. Commands go to a gateway."""
    with contextlib.ExitStack() as stack:

        def start(config=None, others=(GATEWAY,)):
            cluster = Cluster(tmp_path, config, roles=[*[VOTER] * 3, *others])
            cluster.operated = cluster.gateway
            return stack.enter_context(cluster)

        yield start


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
        urls = [node.endpoint for node in cluster.of_role("gateway")]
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
    cluster = start_cluster({"s3": {"witness": True}}, [DATANODE] * 2 + [GATEWAY] * 2)
    *_, first, second = cluster.of_role("datanode")

    with contextlib.closing(CheckedLoad(cluster)) as load:
        assert load.wait_for_requests() == []

        # Clients must not notice the absence of one node.
        for choose in (cluster.om_leader, lambda: first):
            node = choose()
            node.kill()
            assert load.wait_for_requests() == [], f"{node.name} killed"
            node.start()
            wait_for_all_nodes(cluster)

        # A paused leader resumes in the belief that it still leads.
        for choose in (cluster.om_leader, lambda: second):
            node = choose()
            node.process.send_signal(signal.SIGSTOP)
            assert load.wait_for_requests() == [], f"{node.name} paused"
            node.process.send_signal(signal.SIGCONT)
            assert load.wait_for_requests() == [], f"{node.name} resumed"
            wait_for_all_nodes(cluster)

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
    cluster = start_cluster()
    s3 = client_of(cluster)
    s3.create_bucket(Bucket="box")
    store(s3, "key", 1, 8)

    def is_written():
        with contextlib.suppress(*CLIENT_ERRORS):
            return store(s3, "key", 1, 8)

    seconds = []
    for _ in range(FAILOVERS):
        leader = cluster.om_leader()
        leader.kill()
        killed = time.monotonic()
        wait_until("a write after the failover", is_written, DEADLINE_S)
        seconds.append(time.monotonic() - killed)
        leader.start()
        cluster.wait_for_voters(cluster.of_role("om"))

    median = statistics.median(seconds)
    print(f"\nwrites resumed after {median:.2f} s (median), and {max(seconds):.2f} s at worst")
    assert median < STALL_MAX_S or not servers.is_benchmark()


def test_a_wiped_node_rejoins_and_gets_all_data(start_cluster):
    cluster = start_cluster(QUICK_REPAIR)
    s3 = client_of(cluster)
    s3.create_bucket(Bucket="box")
    bodies = store(s3, "before", 12, 3 << 20)

    node, *others = voters = cluster.of_role("om")
    lost = wipe(cluster, node)
    bodies |= store(s3, "meanwhile", 3, 3 << 20)

    # The same machine returns with an empty disk, as a new datanode with new voters.
    node.start()
    wait_until_dead(cluster, lost)
    wait_for_three_replicas(cluster, without=lost)
    admin(cluster, "disk", "remove", lost)
    assert len(datanodes(cluster)) == 3 and lost not in datanodes(cluster)
    cluster.wait_for_voters(voters)

    # Only the new replicas can serve these reads. One of the others must stay for the quorum.
    others[0].kill()
    for file in others[1].data.rglob("*.container"):
        file.write_bytes(b"")
    check(s3, bodies)


def test_a_lost_voter_is_replaced_through_a_snapshot(start_cluster):
    cluster = start_cluster(QUICK_REPAIR)
    s3 = client_of(cluster)
    s3.create_bucket(Bucket="box")
    bodies = {}

    def is_log_truncated():
        bodies.update(store(s3, f"small{len(bodies)}-", 200, 10))
        return cluster.ask("om", "members")["log_first_index"] > 1

    wait_until("OM to truncate its log", is_log_truncated, DEADLINE_S)

    lost = cluster.om_leader()
    others = [node for node in cluster.of_role("om") if node is not lost]
    datanode = wipe(cluster, lost)
    bodies |= store(s3, "meanwhile", 3, 3 << 20)

    # These are the steps of the manual.
    wait_until_dead(cluster, datanode)
    admin(cluster, "node", "remove", lost.name)
    # The new leader may have kept its whole log for the lost voter until now.
    wait_until("the new leader to truncate its log", is_log_truncated, DEADLINE_S)
    [replacement] = cluster.join(1, VOTER)
    cluster.wait_for_voters([*others, replacement])
    assert "a snapshot is installed" in replacement.log()

    # With one of the old nodes down, there is no quorum without the new one.
    others[0].kill()
    bodies |= store(s3, "after", 3, 3 << 20)
    check(s3, bodies)
