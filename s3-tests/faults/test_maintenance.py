"""Ordinary maintenance of a cluster: replacing machines, and running short of disks or space."""

import contextlib
import json
import shutil
import signal
import socket
import ssl
import threading

import botocore.exceptions
import pytest

from harness.clients import body_of, error_of, pattern
from harness.disks import small_disk
from harness.joining import SAFE, joined
from harness.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

LONG = pattern(2 << 20)


def coding(node):
    return json.loads(node("ferrozone admin coding status --json"))


def code_of(node, key):
    return json.loads(node(f"ferrozone admin where s3://box/{key} --json"))["blocks"][0].get("code")


def nodes_of(host):
    """Returns the records of the nodes, by their ids."""
    listed = json.loads(host("ferrozone node list --json"))
    return {it["node"]["id"]: it["node"] for it in listed}


def members_of(host):
    status = json.loads(host("ferrozone status --json"))
    groups = (status[group]["members"] for group in ("om_group", "scm_group"))
    return [[(it["member"]["raft_id"], it["role"]) for it in group] for group in groups]


def is_listening(host, port):
    with socket.socket() as probe:
        return probe.connect_ex((host, port)) == 0


def store_long(host):
    s3 = host.root().s3
    s3.create_bucket(Bucket="box")
    s3.put_object(Bucket="box", Key="long", Body=LONG)


def start_peers(nodes):
    """Starts nodes with a shared secret, which becomes a part of their lines."""
    for node in nodes:
        node.line += f" --peers {','.join(it.ip for it in nodes)} --join {'s' * 32}"
    for node in [node.launch(node.line) for node in nodes]:
        node.banner()
    nodes[0].sees("ferrozone status", *SAFE)


def test_nodes_with_swapped_disks_do_not_start_and_change_nothing(hosts):
    first, *serviced = nodes = hosts[:3]
    for node in nodes:
        node.line = f"ferrozone server data second --one-device --advertise {node.ip}"
    token = first.start().token()
    for node in serviced:
        node.start(f"--join {token}")
    is_whole = ("6 of 6 live", "Tolerates 1 stopped node")
    first.sees("ferrozone status --verbose", *is_whole)
    first.wait_for_voters(3)
    first("ferrozone mb s3://box; echo early | ferrozone cp - s3://box/early")

    def swap():
        one, other = (node.home / "second" for node in serviced)
        parked = one.rename(one.with_suffix(".parked"))
        other.rename(one)
        parked.rename(other)

    def files():
        paths = (path for node in serviced for path in node.home.glob("[ds]*/**/*"))
        return {path: path.stat().st_mtime_ns for path in paths}

    for node in serviced:
        node.kill()
    swap()
    before = files()
    for node in serviced:
        start = node.run(f"timeout 30 {node.line}")
        assert "belong to different nodes" in start.stderr, start
        assert all(other.ip in start.stderr for other in serviced), start
    assert files() == before

    swap()
    for node in serviced:
        node.launch(node.line)
    first.sees("ferrozone status --verbose", *is_whole)
    first.kill()
    serviced[0].sees("ferrozone cat s3://box/early", "early")


def test_a_working_machine_of_three_is_replaced_without_erasure_coding(hosts):
    first, second, old, new, _ = hosts
    token = joined(first, second, old)
    s3 = first.root().s3
    s3.create_bucket(Bucket="box")
    s3.put_object(Bucket="box", Key="before", Body=LONG)

    assert "ferrozone node replace" in first(f"ferrozone node drain {old.ip}", 3)

    new.start(f"--join {token}")
    first.sees("ferrozone status --verbose", "4 of 4 live", "rs-2-2 would save space")
    s3.put_object(Bucket="box", Key="during", Body=LONG)
    assert "still holds data" in first(f"ferrozone node remove {old.ip}", 3)
    assert "not its successor" in first(f"ferrozone node replace {new.ip} {old.ip}", 3)

    # An interrupted replacement is repeated, here on the node that it removes.
    replace = f"ferrozone node replace {old.ip} {new.ip}"
    assert "Run this again" in first(f"{replace} --wait-seconds 0", 6)
    assert "has replaced" in old(replace)
    assert old.processes[-1].wait(60) == 78 and "was removed from its cluster" in old.log()
    assert "has replaced" in first(replace)

    assert "would save space" not in first.sees("ferrozone status --verbose", "3 of 3 live", *SAFE)
    assert coding(first)["code"] is None
    for key in ("before", "during"):
        assert (code_of(first, key), body_of(new.root().s3, "box", key)) == (None, LONG)


def test_the_code_follows_the_nodes_only_until_the_first_object(hosts):
    *initial, late = hosts
    first, token = initial[0], joined(*initial)
    assert (coding(first)["code"], coding(first)["is_forming"]) == ("rs-2-2", True)
    first("ferrozone mb s3://box; echo first | ferrozone cp - s3://box/first")

    late.start(f"--join {token}")
    first.sees("ferrozone status --verbose", "5 of 5 live", "rs-3-2 is recommended")
    assert coding(first)["code"] == "rs-2-2"
    first("ferrozone admin coding set auto")
    assert coding(first)["code"] == "rs-3-2"


def test_the_survivor_of_two_nodes_names_the_remedy_for_its_writes(hosts):
    first, lost, *_ = hosts
    lost.start(f"--join {first.start().token()}")
    first.wait_for_voters(2)
    s3 = first.root().s3
    s3.create_bucket(Bucket="box")
    s3.put_object(Bucket="box", Key="early", Body=b"early")

    for node in (lost, first):
        node.kill()
    first(f"ferrozone recover data --yes --lost {lost.ip}")
    first.restart()
    first("ferrozone recover data --open")
    forget = f"ferrozone node remove {lost.ip}"
    wait_until("the removal", lambda: first.run(forget).returncode == 0, 120, 0.5)

    # A write that times out gets SlowDown instead.
    error = error_of(s3.put_object, Bucket="box", Key="late", Body=b"late")["Error"]
    remedy = "ferrozone admin om set-replication one"
    assert error["Code"] == "ServiceUnavailable" and remedy in error["Message"], error
    first.sees("ferrozone status", "Writes are rejected", remedy)

    first(remedy)
    first.sees("echo late | ferrozone cp - s3://box/late; ferrozone cat s3://box/late", "late")
    assert body_of(s3, "box", "early") == b"early"


def test_a_write_names_the_dead_nodes_and_works_when_one_returns(hosts):
    first, *others = hosts[:3]
    first.start()
    for node in others:
        node.line = f"""FERROZONE_NODE__ROLES='["datanode", "admin"]' {node.line}"""
        node.start(f"--join {first.token()}")
    first.sees("ferrozone status --verbose", "3 of 3 live")
    s3 = first.root().s3
    s3.create_bucket(Bucket="box")
    s3.put_object(Bucket="box", Key="early", Body=b"early")

    for node in others:
        node.kill()
    first.sees("ferrozone status", "Writes are rejected")
    error = error_of(s3.put_object, Bucket="box", Key="late", Body=b"late")["Error"]
    assert error["Code"] == "ServiceUnavailable", error
    assert [node.ip in error["Message"] for node in hosts[:3]] == [False, True, True], error

    others[0].restart()
    first.sees("ferrozone status --verbose", "2 of 3 live")
    first.sees("echo late | ferrozone cp - s3://box/late; ferrozone cat s3://box/late", "late")


def test_a_write_names_the_node_that_is_full(hosts):
    first, second, full, *_ = hosts
    with contextlib.ExitStack() as stack:
        stack.enter_context(small_disk(full.home / "data", "256m"))
        stack.callback(full.kill)
        joined(first, second, full)
        s3 = first.root().s3
        s3.create_bucket(Bucket="box")

        with pytest.raises(botocore.exceptions.ClientError) as caught:
            for number in range(200):
                s3.put_object(Bucket="box", Key=str(number), Body=LONG)
        error = caught.value.response["Error"]
        assert error["Code"] == "ServiceUnavailable", error
        assert f"no space left on {full.ip}," in error["Message"], error
        assert str(full.home) not in error["Message"]


def test_a_machine_that_has_only_another_nodes_disk_does_not_start(hosts):
    first, second, third, *_ = hosts
    joined(first, second, third)
    for node in (second, third):
        node.sees("cat .local/state/ferrozone/*.has-peers", node.ip)
        node.kill()
    second.wipe()
    (third.home / "data").rename(second.home / "data")
    for line in (second.line, "ferrozone server data"):
        error = second(line, 78)
        assert f"this machine is node {second.ip}" in error and f"to node {third.ip}" in error


@pytest.mark.parametrize("is_rotation", [False, True], ids=["new", "rotated"])
def test_all_machines_move_to_other_addresses(hosts, is_rotation):
    nodes, spare = hosts[:4], hosts[4]
    first, *_, gateway = nodes
    token = joined(*nodes[:3])
    roles = """FERROZONE_NODE__ROLES='["gateway", "admin"]'"""
    gateway.launch(f"{roles} {gateway.line} --join {token}").banner()
    store_long(first)
    before = nodes_of(first).keys(), members_of(first)

    for node in nodes:
        node.kill()
    ips = [node.ip for node in nodes[1:] + nodes[:1]]
    ips = (
        ips
        if is_rotation
        else [f"{spare.ip.rsplit('.', 2)[0]}.251.{it.split('.')[3]}" for it in ips]
    )
    for node, ip in zip(nodes, ips):
        node.ip, node.line = ip, f"ferrozone server data --advertise {ip}"
    gateway.line = f"{roles} {gateway.line}"

    # Each gets only the address of the node that starts last, and the token is as old as its line.
    for node in nodes:
        node.launch(f"{node.line} --join {token} --peers {gateway.ip}")
    for node in nodes:
        node.banner()
    assert body_of(gateway.root().s3, "box", "long") == LONG
    first.sees("ferrozone node list", *(f"{ip}:9002 " for ip in ips))
    first.sees("ferrozone status", *SAFE)
    assert (nodes_of(first).keys(), members_of(first)) == before

    # They remember the new addresses, also without the node that has introduced them.
    for node in nodes:
        node.kill()
    for node in [node.launch(node.line) for node in nodes[:2]]:
        node.banner()
    first.root().s3.put_object(Bucket="box", Key="moved", Body=LONG)
    assert body_of(nodes[1].root().s3, "box", "moved") == LONG


def test_a_reinstalled_founder_does_not_found_a_second_store(hosts):
    first, second, third, *_ = hosts
    joined(first, second, third)
    store_long(first)
    first.wipe()
    shutil.rmtree(first.home / ".local")

    start = first.run(f"timeout 30 {first.line}")
    assert start.returncode == 78 and "is calling it" in start.stderr, start
    assert not (first.home / "data").exists()

    # The new node has the name and the address of the dead one.
    before = nodes_of(second)
    first.start(f"--join {second.token()}")
    assert "has replaced" in second(f"ferrozone node replace {first.ip}")
    second.sees("ferrozone status --verbose", "3 of 3 live", *SAFE)
    after = nodes_of(second)
    assert len(after) == 3 and len(after.keys() & before.keys()) == 2
    third.kill()
    assert body_of(first.root().s3, "box", "long") == LONG


def test_an_unauthenticated_caller_cannot_prevent_a_first_start(hosts):
    node, stop = hosts[0], threading.Event()
    context = ssl._create_unverified_context()
    context.set_alpn_protocols(["ferrozone-node"])

    def pose_as_a_node():
        while not stop.wait(0.1):
            with (
                contextlib.suppress(OSError),
                socket.create_connection((node.ip, 9002), 5) as plain,
            ):
                context.wrap_socket(plain).close()

    with contextlib.ExitStack() as stack:
        thread = threading.Thread(target=pose_as_a_node)
        thread.start()
        stack.callback(thread.join)
        stack.callback(stop.set)

        assert "--new-cluster" in node(node.line, 78)
        store_long(node.start("--new-cluster"))
        node.restart()
        assert body_of(node.root().s3, "box", "long") == LONG


def test_a_clone_is_rejected_and_reported(hosts):
    first, second, third, clone, _ = hosts
    joined(first, second, third)
    store_long(first)
    third.kill()
    shutil.copytree(third.home / "data", clone.home / "data")
    third.start()

    assert f"is already running at {third.ip}" in clone(clone.line, 78)
    first.sees("ferrozone status", f"claimed to be node {third.ip}, from {clone.ip}")
    assert clone.ip not in first("ferrozone node list") + first("ferrozone disk list")

    # A clone that cannot reach the original at its start stops when SCM has told it where that is.
    third.processes[-1].send_signal(signal.SIGSTOP)
    clone.launch(clone.line)
    wait_until("the clone's datanode", lambda: "SCM" in clone.log(), 120)
    third.processes[-1].send_signal(signal.SIGCONT)
    processes = [node.processes[-1] for node in (third, clone)]
    ended = lambda: [process.poll() for process in processes].count(78) == 1
    wait_until("the end of one of the two", ended, 120)
    first.sees("ferrozone status --verbose", "3 of 3 live")
    assert body_of(first.root().s3, "box", "long") == LONG


def test_a_removed_node_does_not_rejoin_until_its_disk_is_adopted(hosts):
    first, second, lost = nodes = hosts[:3]
    start_peers(nodes)
    store_long(first)
    lost.kill()
    first.sees("ferrozone node list", "DEAD")
    remove = f"ferrozone node remove {lost.ip}"
    first.sees(remove, "is removed")
    assert "removed already" in first(remove)

    assert "was removed from its cluster" in lost(lost.line, 78)
    first("ferrozone cluster rotate-key")
    assert lost.run(f"timeout 10 {lost.line}").returncode != 0
    assert lost.ip not in first("ferrozone node list") + first("ferrozone disk list")
    assert "removed" in first("ferrozone node list --all")

    lost("ferrozone disk adopt data")
    assert "disk adopt" in lost("ferrozone server data", 78)
    lost.start()
    first.sees("ferrozone status --verbose", "3 of 3 live", *SAFE)
    second.kill()
    assert body_of(lost.root().s3, "box", "long") == LONG


def test_a_replaced_node_that_returns_first_does_not_stop_its_successor(hosts):
    first, second, old, new, _ = hosts
    for node in (old, new):
        node.line = f"FERROZONE_NODE__NAME=third {node.line}"
    token = joined(first, second, old)
    store_long(first)
    old.kill()
    first.sees("ferrozone node list", "DEAD")
    new.start(f"--join {token}")
    assert "has replaced" in first("ferrozone node replace third")
    assert "Nothing was changed" in first("ferrozone node replace third")
    first.sees("ferrozone status --verbose", "3 of 3 live", *SAFE)

    # After a power cut, there is no leader yet that could reject the old node.
    for node in (first, second, new):
        node.kill()
    old.launch(old.line)
    wait_until("the old node's port", lambda: is_listening(old.ip, 9002), 120)
    new.launch(f"{new.line} --peers {old.ip}")
    wait_until("the successor's port", lambda: is_listening(new.ip, 9002), 120)
    for node in (first, second):
        node.launch(node.line)

    assert old.processes[-1].wait(120) == 78
    first.sees("ferrozone status --verbose", "3 of 3 live", *SAFE)
    assert new.processes[-1].poll() is None


def test_a_dead_node_is_not_removed_while_an_om_group_needs_its_voter(hosts):
    first, second, third, needed, _ = hosts
    # The node that joins last gets no voter of group 0.
    needed.start(f"--join {joined(first, second, third)}")
    first.sees(f"ferrozone admin om-group add --nodes {needed.ip}")
    first.sees(f"ferrozone node show {needed.ip}", "om1")
    needed.kill()
    first.sees("ferrozone node list", "DEAD")
    assert "om1 do not form a quorum" in first(f"ferrozone node remove {needed.ip}", 3)


def test_a_disk_moves_to_another_node_with_its_blocks(hosts):
    giver, taker, *_ = hosts
    giver.line = f"ferrozone server data second --one-device --advertise {giver.ip}"
    taker.start(f"--join {giver.start().token()}")
    giver.wait_for_voters(3)
    giver("ferrozone admin om set-replication one; ferrozone admin workers pause repair")
    s3 = giver.root().s3
    s3.create_bucket(Bucket="box")

    def disks(host):
        listed = json.loads(host("ferrozone disk list --json"))
        return {it["datanode"]["id"]: it["node"] for it in listed}

    # The only replica of an object lies on the disk that moves.
    def is_on_second():
        s3.put_object(Bucket="box", Key="long", Body=LONG)
        block = json.loads(giver("ferrozone admin where s3://box/long --json"))["blocks"][0]
        is_there = f"{giver.home}/second" in json.dumps(block)
        return is_there or not giver(f"ferrozone admin container close {block['container']}")

    wait_until("an object on the second disk", is_on_second, 120, 0.2)
    before = disks(giver)
    assert "is in use" in giver("ferrozone disk adopt second", 1)

    for node in (giver, taker):
        node.kill()
    (giver.home / "second").rename(taker.home / "second")
    giver.line = giver.line.replace(" second", "")
    taker.line = taker.line.replace("data", "data second")
    assert "ferrozone disk adopt" in taker(taker.line, 78)
    assert f"no longer belongs to node {giver.ip}" in taker("ferrozone disk adopt second")
    assert not [*taker.home.glob("second/om*"), *taker.home.glob("second/cluster*")]

    for node in [node.launch(node.line) for node in (giver, taker)]:
        node.banner()
    giver.sees("ferrozone node show " + taker.ip, f"{taker.home}/second")
    assert disks(giver).keys() == before.keys()
    assert body_of(giver.root().s3, "box", "long") == LONG
    taker.restart()


def test_a_node_without_disks_is_listed_until_it_is_removed(hosts):
    first, gateway, *_ = hosts
    roles = """FERROZONE_NODE__ROLES='["gateway", "admin"]'"""
    gateway.launch(f"{roles} {gateway.line} --join {first.start().token()}").banner()
    first.sees("ferrozone node list", "gateway,admin")
    gateway.kill()
    first.sees("ferrozone status", f"{gateway.ip} is down")
    first(f"ferrozone node remove {gateway.ip}")
    assert gateway.ip not in first("ferrozone status")
    first("ferrozone cluster rotate-key")
