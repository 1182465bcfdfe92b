"""`disk adopt` takes no quorum and no last copy away, and can be undone."""

import json
import shutil

import pytest

from harness.joining import SAFE, Node, joined

PUT = "ferrozone mb s3://box; echo hello | ferrozone cp - s3://box/a"


def files_in(disk):
    return sorted(str(path.relative_to(disk)) for path in disk.rglob("*") if path.name != "lock")


def has_hello(node):
    return node.sees("ferrozone cat s3://box/a", "hello")


@pytest.fixture
def apart(tmp_path):
    """Three machines that cannot see each other's disks."""
    made = []
    for name in "abc":
        (tmp_path / name).mkdir()
        made.append(Node(tmp_path / name))
    yield made
    for node in made:
        node.kill()


@pytest.mark.parametrize("disks", ["data", "data second"])
def test_a_cluster_of_one_node_keeps_its_quorum(hosts, disks):
    node = hosts[0]
    node.line = node.line.replace("data", disks)
    node.start()(PUT)
    node.wait_for_voters(len(disks.split()))
    node.kill()

    before = files_in(node.home / "data")
    for flags in ("", "--yes --force"):
        refusal = node(f"ferrozone disk adopt data {flags}", 3)
        assert "cannot leave its node" in refusal and "elete" not in refusal
    assert files_in(node.home / "data") == before
    assert has_hello(node.start())


@pytest.mark.slow
def test_a_second_voter_stays_and_the_first_returns(hosts):
    node = hosts[0]
    node.line = node.line.replace("data", "data d2 d3")
    node.start()(PUT)
    node.wait_for_voters(3)
    node.kill()
    before = files_in(node.home / "d2")

    plan = node("ferrozone disk adopt d2 --dry-run")
    assert "om." in plan and "cluster.json" in plan and files_in(node.home / "d2") == before
    assert "--undo d2" in node("ferrozone disk adopt d2")
    assert "no quorum" in node("ferrozone disk adopt d3 --force", 3)

    assert f"belongs to node {node.ip} again" in node("ferrozone disk adopt d2 --undo")
    assert files_in(node.home / "d2") == before
    assert "no adoption to undo" in node("ferrozone disk adopt d2 --undo", 1)

    # The command was killed before it had moved the last file.
    node("ferrozone disk adopt d2; mv d2/replaced-*/disks.json d2")
    node("ferrozone disk adopt d2; ferrozone disk adopt d2 --undo")
    assert files_in(node.home / "d2") == before

    # Without a third disk, the quorum needs the voter that has returned.
    shutil.rmtree(node.home / "d3")
    assert has_hello(node.start())


@pytest.mark.slow
def test_the_other_voters_must_be_seen(apart):
    first, second, third = apart
    joined(first, second, third)
    first(PUT)

    third.kill()
    assert "cannot start again" in third("ferrozone disk adopt data --dry-run")
    second.kill()
    refusal = third("ferrozone disk adopt data", 3)
    assert f"needs the replicas on {second.ip}" in refusal and "--force" in refusal

    third("ferrozone disk adopt data --force; ferrozone disk adopt data --undo")
    assert has_hello(third.start())


@pytest.mark.slow
def test_a_disk_returns_after_another_node_has_used_it(apart):
    first, giver, taker = apart
    joined(first, giver, taker)
    first(PUT)
    identity = giver.file("cluster-node.json")["id"]

    # As in the manual: both nodes stop, and the disk moves.
    for node in (giver, taker):
        node.kill()
    (giver.home / "data").rename(taker.home / "moved")
    taker("ferrozone disk adopt moved")
    taker.launch(taker.line.replace("data", "data moved")).banner()
    first.sees(f"ferrozone node show {taker.ip}", f"{taker.home}/moved")

    taker.kill()
    assert f"belongs to node {giver.ip} again" in taker("ferrozone disk adopt moved --undo")
    (taker.home / "moved").rename(giver.home / "data")
    assert giver.file("cluster-node.json")["id"] == identity
    for node in [node.launch(node.line) for node in (giver, taker)]:
        node.banner()
    first.sees("ferrozone status", SAFE[1])
    assert len(json.loads(first("ferrozone disk list --json"))) == 3
    first.kill()
    assert has_hello(giver)
