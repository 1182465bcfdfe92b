"""Nodes whose own directory, with configuration and keys, is mounted read-only. Needs root."""

import shutil
import subprocess

import pytest

from harness.admin import is_healthy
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


def test_nodes_start_and_a_wiped_one_gets_a_new_replica(cluster, run):
    make_read_only(cluster)
    cluster.start()
    s3 = client_of(cluster)
    s3.create_bucket(Bucket="photos")
    s3.put_object(Bucket="photos", Key="key", Body=b"data")

    def follower():
        lines = run("admin", "om", "members", *cluster.operated_by()).decode().splitlines()
        names = [line.split()[1] for line in lines if line.split()[-2:] == ["follows", "-"]]
        return next((node for node in cluster.nodes if node.name in names), None)

    node = wait_until("a follower that has caught up", follower, DEADLINE_S)
    node.process.kill()
    node.process.wait()
    shutil.rmtree(cluster.data / node.name)
    cluster.launch_node(node)
    wait_until("its new replica", lambda: list(cluster.data.glob(f"{node.name}/om.*")), DEADLINE_S)
    wait_until("all is well", lambda: is_healthy(cluster), DEADLINE_S)
    assert not (cluster.data / node.name / "om/identity").exists()
    assert s3.get_object(Bucket="photos", Key="key")["Body"].read() == b"data"
