"""Repair takes each chunk from any replica. Repair and decommission never give up the last good
copy of a chunk.
"""

import concurrent.futures
import itertools
import json
import pathlib
import random
import re
import signal

import pytest

from harness.admin import admin, is_healthy, problems, run
from harness.clients import body_of, client_of, pattern
from harness.cluster import DATANODE, GATEWAY, SOLE_VOTER, Cluster
from harness.damage import flip, read_outcome
from harness.server import SMALL_SIZES, merged, repetitions
from harness.waiting import wait_until

BODIES = {key: pattern(100_000, seed=seed) for seed, key in enumerate(["x", "other", "third"])}
DEADLINE_S = 120
# See docs/formats/container.md.
CHUNK_BYTES = 65_536


@pytest.fixture
def make_cluster(tmp_path):
    """Starts a cluster whose keys share a sealed container. Returns it and the datanodes of that
    container, by id.
    """
    made = []

    def make(datanodes, bodies=BODIES, config=SMALL_SIZES):
        roles = [SOLE_VOTER, *[DATANODE] * datanodes, GATEWAY]
        cluster = Cluster(tmp_path / "cluster", config, roles=roles)
        made.append(cluster)
        cluster.start()
        admin(cluster, "coding", "set", "off")
        s3 = client_of(cluster)
        s3.create_bucket(Bucket="box")

        # The first container may have been opened before all datanodes had registered.
        def store_first():
            s3.put_object(Bucket="box", Key="x", Body=BODIES["x"])
            if len(valid_nodes(cluster)) < 3:
                admin(cluster, "container", "close", str(block_of(cluster)["container"]))
            return (
                len(valid_nodes(cluster)) == 3 and not block_of(cluster)["replicas"][0]["is_sealed"]
            )

        wait_until("a container on three datanodes", store_first, DEADLINE_S)
        for key, body in bodies.items():
            s3.put_object(Bucket="box", Key=key, Body=body)
        container = block_of(cluster)["container"]
        assert block_of(cluster, key)["container"] == container
        admin(cluster, "container", "close", str(container))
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
    replicas = sorted(block_of(cluster)["replicas"], key=lambda replica: replica["datanode"])
    return [cluster.named(replica["node"]) for replica in replicas if replica["state"] == "valid"]


def location_of(cluster, node, key):
    """Returns the file of the key's container on a node, and where the whole body is in it, or
    -1.
    """
    (path,) = node.data.rglob(f"{block_of(cluster, key)['container']:016x}.container")
    return path, path.read_bytes().rfind(BODIES[key])


def damage_until_noticed(cluster, nodes, key):
    """Damages `key` on one node and reads it. Returns that node.

    Each node is tried in turn, because a reader meets only the replica that it asks first.
    """
    turns = itertools.cycle(nodes)

    def try_next():
        node = next(turns)
        place = location_of(cluster, node, key)
        flip(*place)
        assert body_of(client_of(cluster), "box", key) == BODIES[key]
        if "stored block is damaged" in cluster.log():
            return node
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


def wait_repaired(cluster):
    wait_until(
        "the repair",
        lambda: is_healthy(cluster) and has_three_healthy_replicas(cluster),
        DEADLINE_S,
    )
    check_all_keys(cluster)


def scrub(cluster):
    """Lets a scrub find all damage. Its exit code says that it found some."""
    run(cluster, "scrub", "start", "--wait")


def generations(cluster):
    return [replica["generation"] for replica in block_of(cluster)["replicas"]]


def written_bytes(nodes):
    """Returns how many bytes the processes have sent to their disks."""
    counters = [pathlib.Path(f"/proc/{node.process.pid}/io").read_text() for node in nodes]
    return sum(int(re.search(r"^write_bytes: (\d+)", text, re.MULTILINE)[1]) for text in counters)


@pytest.mark.slow
def test_damage_that_a_client_meets_is_repaired_in_place(make_cluster):
    cluster, nodes = make_cluster(3)
    damage_until_noticed(cluster, nodes, "x")
    wait_repaired(cluster)
    assert generations(cluster) == [1, 1, 1]


@pytest.mark.slow
def test_an_object_with_another_bad_chunk_on_each_node_is_read_and_repaired(make_cluster):
    body = pattern(1_000_000, seed=9)
    cluster, nodes = make_cluster(3, {**BODIES, "large": body})
    paths = [location_of(cluster, node, "x")[0] for node in nodes]
    admin(cluster, "workers", "pause", "repair")
    for chunk, path in enumerate(paths):
        flip(path, path.read_bytes().find(body) + chunk * CHUNK_BYTES)

    assert body_of(client_of(cluster), "box", "large") == body
    problem = wait_until("the warning", lambda: problem_with(cluster, "large"), DEADLINE_S)
    assert "at risk" in problem["what"] and "delete" not in problem["action"].lower()

    admin(cluster, "workers", "resume", "repair")
    wait_until("the repair", lambda: all(body in path.read_bytes() for path in paths), DEADLINE_S)
    wait_repaired(cluster)


@pytest.mark.slow
def test_a_lost_chunk_is_named_and_the_rest_of_its_block_survives_a_decommission(make_cluster):
    cluster, (a, b, c) = make_cluster(4)
    for node in (a, b, c):
        path, at = location_of(cluster, node, "x")
        flip(path, at)
        if node is not a:
            flip(path, at + CHUNK_BYTES)
    assert "is drained" in admin(cluster, "node", "drain", a.name, "--wait")
    a.process.kill()

    s3 = client_of(cluster)
    assert read_outcome(s3, "x") is None
    assert read_outcome(s3, "x", Range=f"bytes={CHUNK_BYTES}-") == BODIES["x"][CHUNK_BYTES:]

    def is_named_as_lost():
        problem = problem_with(cluster, "x")
        return problem and "at risk" not in problem["what"]

    wait_until("the name of the lost key", is_named_as_lost, DEADLINE_S)
    assert not problem_with(cluster, "other")


@pytest.mark.slow
@pytest.mark.parametrize("step", ["datanode_repair_synced", "datanode_repair_committed"])
def test_a_crash_during_a_repair_loses_nothing(make_cluster, step):
    cluster, (a, b, c) = make_cluster(3)
    a.process.terminate()
    a.process.wait(40)
    a.launch({"FERROZONE_FAILPOINT": step})
    wait_until("the datanode's start", a.is_ready, DEADLINE_S)

    # Only the datanode that crashes has the second chunk.
    for node, offset in [(a, 0), (b, CHUNK_BYTES), (c, CHUNK_BYTES)]:
        path, at = location_of(cluster, node, "x")
        flip(path, at + offset)
    admin(cluster, "scrub", "start")
    a.process.wait(DEADLINE_S)
    a.launch()
    wait_repaired(cluster)


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_one_scrub_repairs_a_thousand_flipped_bytes_across_twenty_kills(make_cluster):
    bodies = {f"key-{number}": pattern(140_000, seed=number + 10) for number in range(400)}
    config = merged(SMALL_SIZES, {"scm": {"container_size": "128MiB"}})
    cluster, nodes = make_cluster(3, {**BODIES, **bodies}, config)
    paths = [location_of(cluster, node, "x")[0] for node in nodes]
    starts = []
    for path in paths:
        content, at = path.read_bytes(), 0
        starts.append([at := content.find(body[:64], at) for body in bodies.values()])

    # Each block has three chunks, and each of these stays intact on one replica.
    draw = random.Random(26)
    places = set()
    while len(places) < 1000:
        replica, block, offset = draw.randrange(3), draw.randrange(400), draw.randrange(140_000)
        if (block + offset // CHUNK_BYTES) % 3 != replica:
            places.add((replica, starts[replica][block] + offset))
    for replica, at in places:
        flip(paths[replica], at)

    def whole_blocks():
        whole = 0
        for path in paths:
            content = path.read_bytes()
            heads = {content[at : at + 64]: at for at in range(64, len(content), 4096)}
            places = ((heads.get(body[:64], 0), body) for body in bodies.values())
            whole += sum(content.startswith(body, at) for at, body in places)
        return whole

    # Each datanode dies at its first repair, before or after the commit, and is started again.
    def arm(node, kills):
        step = ["datanode_repair_synced", "datanode_repair_committed"][kills // 3 % 2]
        node.launch({"FERROZONE_FAILPOINT": step})

    admin(cluster, "workers", "pause", "repair")
    admin(cluster, "scrub", "start")
    for kills in range(14):
        node = nodes[kills % 3]
        wait_until("the datanode's start", node.is_ready, DEADLINE_S)
        node.kill()
        arm(node, kills)
    admin(cluster, "workers", "resume", "repair")
    kills = 14
    while kills < 20:
        node = wait_until(
            "a death", lambda: next((n for n in nodes if not n.is_alive()), None), DEADLINE_S
        )
        kills += 1
        assert node.process.returncode == -signal.SIGABRT, "it did not die in a repair"
        # A replica takes two batches, so a datanode's second death can be in its last batch.
        assert kills > 17 or whole_blocks() < 1200, "the kills came too late to test anything"
        arm(node, kills) if kills < 18 else node.launch()

    wait_until("the repair", lambda: whole_blocks() == 1200 and is_healthy(cluster), 3 * DEADLINE_S)
    s3 = client_of(cluster)
    assert all(body_of(s3, "box", key) == body for key, body in bodies.items())


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_one_damaged_block_in_a_large_container_costs_few_writes(make_cluster):
    body, filler = pattern(1 << 20, seed=7), pattern(8 << 20, seed=8)
    # The blocks of a longer filler would be spread over several containers.
    fillers = {f"filler-{number}": filler for number in range(repetitions(16, 128))}
    bodies = {"damaged": body, **BODIES, **fillers}
    config = merged(SMALL_SIZES, {"scm": {"container_size": "2GiB"}})
    cluster, nodes = make_cluster(4, bodies, config)
    name = f"{block_of(cluster)['container']:016x}.container"
    (path,) = nodes[0].data.rglob(name)
    size = path.stat().st_size
    assert size > len(fillers) * len(filler)
    with open(path, "rb") as file:
        flip(path, file.read(4 << 20).find(body) + 500_000)

    def is_repaired():
        with open(path, "rb") as file:
            file.seek(size)
            return body in file.read() and is_healthy(cluster)

    datanodes = cluster.of_role("datanode")
    before = written_bytes(datanodes)
    admin(cluster, "scrub", "start")
    wait_until("the repair", is_repaired, 3 * DEADLINE_S)
    written = written_bytes(datanodes) - before
    print(f"the datanodes wrote {written} bytes")
    assert 1 << 20 <= written < 4 << 20 and generations(cluster) == [1, 1, 1]


@pytest.mark.slow
def test_a_decommission_that_must_wait_names_the_keys(make_cluster):
    cluster, (a, b, c) = make_cluster(4)
    admin(cluster, "workers", "pause", "repair")
    for node in (b, c):
        flip(*location_of(cluster, node, "x"))
    scrub(cluster)

    def names_the_keys():
        done = run(cluster, "node", "drain", a.name, "--wait-seconds", "3")
        assert done.returncode == 6, done.stdout
        return "box/x" in done.stderr

    wait_until("the names of the keys", names_the_keys, DEADLINE_S)
    assert names_the_keys() and problem_with(cluster, "x")
    check_all_keys(cluster)

    admin(cluster, "workers", "resume", "repair")
    assert "is drained" in admin(cluster, "node", "drain", a.name, "--wait")
    a.process.kill()
    check_all_keys(cluster)


@pytest.mark.slow
def test_a_decommission_is_awaited_across_changes_of_the_leader(make_disk_server):
    server = make_disk_server(6).start()
    server.wait_for_redundancy(server.disks, 5)
    admin(server, "coding", "set", "off")
    s3 = client_of(server)
    s3.create_bucket(Bucket="box")
    s3.put_object(Bucket="box", Key="x", Body=BODIES["x"])
    [leader] = [it for it in server.status()["scm_group"]["members"] if it["is_leader"]]

    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        transfers = [pool.submit(run, server, "scm", "transfer-leader") for _ in range(10)]
        output = admin(server, "disk", "drain", leader["member"]["node"], "--wait")
    assert "is drained" in output
    assert any(transfer.result().returncode == 0 for transfer in transfers)
    assert body_of(s3, "box", "x") == BODIES["x"]


def test_three_replicas_are_refused_on_one_datanode(make_server):
    server = make_server().start()
    s3 = client_of(server)
    s3.create_bucket(Bucket="box")
    for words in (
        "om set-replication three",
        "om set-replication three --bucket box",
    ):
        done = run(server, *words.split())
        assert done.returncode == 3 and "need three datanodes" in done.stderr, words
    s3.put_object(Bucket="box", Key="x", Body=b"still written")
    assert is_healthy(server)
