"""Repair and decommission never give up the last good copy of a block, and say which keys they wait
for.
"""

import itertools
import json

import pytest

from harness.admin import admin, is_healthy, problems, run
from harness.clients import body_of, client_of, pattern
from harness.cluster import Cluster
from harness.damage import flip
from harness.server import SMALL_SIZES
from harness.waiting import wait_until

BODIES = {key: pattern(100_000, seed=seed) for seed, key in enumerate(["x", "other", "third"])}
DEADLINE_S = 120
# See docs/formats/container.md.
EXTENT_HEADER_BYTES, EXTENT_BYTES = 64, 102_400


@pytest.fixture
def make_cluster(tmp_path):
    """Starts a cluster whose keys share a sealed container. Returns it and the datanodes of that
    container, by id.
    """
    made = []

    def make(datanodes):
        roles = ["meta"] + ["datanode"] * datanodes + ["gateway"]
        cluster = Cluster(tmp_path / "cluster", SMALL_SIZES, roles=roles)
        made.append(cluster)
        cluster.start()
        s3 = client_of(cluster)
        s3.create_bucket(Bucket="box")

        # The first container may have been opened before all datanodes had registered.
        def store():
            for key, body in BODIES.items():
                s3.put_object(Bucket="box", Key=key, Body=body)
            containers = {block_of(cluster, key)["container"] for key in BODIES}
            is_on_three = len(containers) == 1 and len(valid_nodes(cluster)) == 3
            for container in containers:
                admin(cluster, "container", "close", str(container))
            return is_on_three

        wait_until("a container on three datanodes", store, DEADLINE_S)
        wait_until(
            "its seal",
            lambda: all(replica["is_sealed"] for replica in block_of(cluster)["replicas"]),
        )
        wait_until("a healthy cluster", lambda: is_healthy(cluster), DEADLINE_S)
        return cluster, valid_nodes(cluster)

    yield make
    for cluster in made:
        cluster.end()


def block_of(cluster, key="x"):
    return json.loads(admin(cluster, "where", f"s3://box/{key}", "--json"))["blocks"][0]


def valid_nodes(cluster):
    nodes = {node.name: node for node in cluster.nodes}
    replicas = sorted(block_of(cluster)["replicas"], key=lambda replica: replica["datanode"])
    return [nodes[replica["node"]] for replica in replicas if replica["state"] == "valid"]


def location_of(cluster, node, key):
    """Returns the file of the key's container on a node, and where the whole body is in it, or
    -1.
    """
    (path,) = (cluster.data / node.name).rglob(
        f"{block_of(cluster, key)['container']:016x}.container"
    )
    return path, path.read_bytes().rfind(BODIES[key])


def lose_block(cluster, node, key):
    """Removes a block so that its datanode does not know that it ever had it."""
    path, at = location_of(cluster, node, key)
    node.process.terminate()
    node.process.wait(40)
    with open(path, "r+b") as file:
        file.seek(at - EXTENT_HEADER_BYTES)
        file.write(bytes(EXTENT_BYTES))
    (path.parent / "index.redb").unlink()
    cluster.launch_node(node)
    wait_until("the datanode's start", node.is_ready, DEADLINE_S)


def damage_until_noticed(cluster, nodes, key, elsewhere=None, others=2):
    """Damages `key` on one node and the key `elsewhere` on `others` more, and reads `key`. Returns
    that node.

    Each node is tried in turn, because a reader meets only the replica that it asks first.
    """
    turns = itertools.cycle(nodes)

    def try_next():
        node = next(turns)
        places = [
            location_of(cluster, other, elsewhere)
            for other in nodes
            if elsewhere and other is not node
        ][:others]
        places.append(location_of(cluster, node, key))

        for place in places:
            flip(*place)
        assert body_of(client_of(cluster), "box", key) == BODIES[key]
        if "stored block is damaged" in cluster.log():
            return node
        for place in places:
            flip(*place)
        return None

    return wait_until("a read of the damaged replica", try_next, DEADLINE_S)


def has_three_healthy_replicas(cluster):
    nodes = valid_nodes(cluster)
    return len(nodes) == 3 and all(
        location_of(cluster, node, key)[1] >= 0 for node in nodes for key in BODIES
    )


def check_all_keys(cluster):
    s3 = client_of(cluster)
    for key, body in BODIES.items():
        assert body_of(s3, "box", key) == body, key


def problem_with(cluster, key):
    return next((problem for problem in problems(cluster) if f"box/{key}" in problem["what"]), None)


@pytest.mark.slow
def test_one_damaged_replica_is_repaired_on_three_nodes(make_cluster):
    cluster, nodes = make_cluster(3)
    damage_until_noticed(cluster, nodes, "x")
    wait_until(
        "the repair",
        lambda: is_healthy(cluster) and has_three_healthy_replicas(cluster),
        DEADLINE_S,
    )
    check_all_keys(cluster)


@pytest.mark.slow
def test_two_damaged_replicas_are_repaired_from_the_third(make_cluster):
    cluster, nodes = make_cluster(3)
    damage_until_noticed(cluster, nodes, "other", elsewhere="x", others=1)
    wait_until(
        "the repair",
        lambda: is_healthy(cluster) and has_three_healthy_replicas(cluster),
        DEADLINE_S,
    )
    check_all_keys(cluster)


@pytest.mark.slow
def test_repair_keeps_the_last_good_copy(make_cluster):
    cluster, nodes = make_cluster(3)
    a = damage_until_noticed(cluster, nodes, "other", elsewhere="x")

    def all_damage_is_known():
        return all(replica["is_unhealthy"] for replica in block_of(cluster)["replicas"])

    wait_until("the damage that no client has met", all_damage_is_known, DEADLINE_S)
    check_all_keys(cluster)
    assert valid_nodes(cluster) == nodes
    assert "at risk" in problem_with(cluster, "x")["what"] and not problem_with(cluster, "third")
    assert "other" in admin(cluster, "damage")

    # The advice works: once x is elsewhere, the damaged replica of the other key is replaced.
    client_of(cluster).put_object(Bucket="box", Key="x", Body=BODIES["x"])
    wait_until("the repair", lambda: is_healthy(cluster), DEADLINE_S)
    assert location_of(cluster, a, "other")[1] >= 0
    check_all_keys(cluster)


@pytest.mark.slow
def test_a_missing_block_does_not_spread(make_cluster):
    cluster, (a, b, c) = make_cluster(5)
    lose_block(cluster, a, "x")
    for node in (b, c):
        assert "switch it off" in admin(cluster, "datanode", "decommission", node.name, "--wait")
        node.process.kill()
    check_all_keys(cluster)
    assert has_three_healthy_replicas(cluster)
    wait_until("a healthy cluster", lambda: is_healthy(cluster), DEADLINE_S)


@pytest.mark.slow
def test_a_decommission_that_must_wait_names_the_keys(make_cluster):
    cluster, (a, b, c) = make_cluster(4)
    for node, key in [(b, "x"), (c, "x"), (a, "other")]:
        lose_block(cluster, node, key)

    def names_the_keys():
        done = run(cluster, "datanode", "decommission", a.name, "--wait-seconds", "3")
        assert done.returncode == 6, done.stdout
        return "box/other, box/x" in done.stderr

    wait_until("the names of the keys", names_the_keys, DEADLINE_S)
    assert names_the_keys() and problem_with(cluster, "x")
    check_all_keys(cluster)

    for key in ("x", "other"):
        client_of(cluster).put_object(Bucket="box", Key=key, Body=BODIES[key])
    assert "switch it off" in admin(cluster, "datanode", "decommission", a.name, "--wait")
    a.process.kill()
    check_all_keys(cluster)


def test_three_replicas_are_refused_on_one_datanode(make_server):
    server = make_server().start()
    s3 = client_of(server)
    s3.create_bucket(Bucket="box")
    for words in (
        "om set-replication three",
        "om set-replication three --bucket box",
        "container raise",
    ):
        done = run(server, *words.split())
        assert done.returncode == 3 and "need three datanodes" in done.stderr, words
    s3.put_object(Bucket="box", Key="x", Body=b"still written")
    assert is_healthy(server)


def test_a_single_server_does_not_start_with_three_replicas(make_server):
    server = make_server({"om": {"replication": "three"}})
    assert not server.try_start()
    assert "a single server has one datanode" in server.log()
