"""Nodes whose own directory, with configuration and keys, is mounted read-only. Needs root."""

import shutil
import subprocess

import pytest

from harness.clients import client_of
from harness.cluster import Cluster
from harness.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

DEADLINE_S = 120


@pytest.fixture
def cluster(tmp_path):
    cluster = Cluster(tmp_path, roles=["meta"] * 3 + ["datanode", "gateway"])
    yield cluster
    cluster.end()
    subprocess.run(["umount", tmp_path / "cluster"], check=False)


def make_read_only(cluster):
    nodes = cluster.directory / "cluster"
    subprocess.run(["mount", "--bind", "--read-only", nodes, nodes], check=True)


def refusal_after_wipe(cluster, node):
    """Starts a stopped node with an empty data directory. Returns its last words."""
    shutil.rmtree(cluster.data / node.name)
    before = len(cluster.log())
    cluster.launch_node(node)
    assert node.process.wait(DEADLINE_S) == 78
    return cluster.log()[before:]


def test_nodes_start_and_the_leader_tells_of_a_wiped_one(cluster, run):
    make_read_only(cluster)
    cluster.start()
    s3 = client_of(cluster)
    s3.create_bucket(Bucket="photos")
    s3.put_object(Bucket="photos", Key="key", Body=b"data")
    assert cluster.log().count("Set cluster.marker_dir") == 3

    # The leader must stay, and must have heard from the node that is wiped.
    def follower():
        lines = run("admin", "om", "members", *cluster.operated_by()).decode().splitlines()
        names = [line.split()[1] for line in lines if line.split()[-2:] == ["follows", "-"]]
        return next((node for node in cluster.nodes if node.name in names), None)

    node = wait_until("a follower that has caught up", follower, DEADLINE_S)
    node.process.kill()
    node.process.wait()
    assert "has forgotten its votes" in refusal_after_wipe(cluster, node)
    assert s3.get_object(Bucket="photos", Key="key")["Body"].read() == b"data"


def test_markers_from_before_still_count(cluster):
    node = cluster.nodes[0]
    cluster.launch_node(node)
    wait_until("the node's start", node.is_ready, DEADLINE_S)
    node.process.kill()
    node.process.wait()

    make_read_only(cluster)
    assert "says that replica 1 has lived" in refusal_after_wipe(cluster, node)
