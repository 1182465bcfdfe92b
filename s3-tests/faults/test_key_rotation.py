"""`ferrozone cluster rotate-key`: what a thief has is refused afterwards, and nothing is lost."""

import concurrent.futures
import contextlib
import json
import os
import re
import shutil
import socket
import ssl
import threading

import pytest

from harness.admin import admin
from harness.clients import body_of
from harness.disk_set import ferrozone, unmounted
from harness.hosts import DEADLINE_S
from harness.iam import OK, Caller, allow, outcome
from harness.joining import SAFE, joined
from harness.targets import Stream, key_of
from harness.waiting import wait_until

pytestmark = pytest.mark.timeout(900)

ROTATE = "ferrozone cluster rotate-key"
INVALID_TOKEN = (400, "InvalidToken")


class Secrets:
    """Objects and a user whose secrets the cluster key of this moment seals."""

    def __init__(self, root):
        self.bucket, self.body = root.new_bucket(), os.urandom(70_000)
        root.operate("PUT", f"encryption-keys/{self.bucket}", {"change": "create"})
        for key in (self.bucket, "aws/s3"):
            by_key = {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": key}
            root.s3.put_object(Bucket=self.bucket, Key=key, Body=self.body, **by_key)
        self.user = root.new_user(allow("s3:*"))

    def check(self, *servers):
        for s3 in (self.user.at(server).s3 for server in servers):
            for key in (self.bucket, "aws/s3"):
                assert body_of(s3, self.bucket, key) == self.body


@contextlib.contextmanager
def load(root):
    """Writes and reads meanwhile. No request may fail, and none is repeated."""
    bucket, ended = root.new_bucket(), threading.Event()

    def run():
        while not ended.wait(0.01):
            body = os.urandom(200_000)
            root.s3.put_object(Bucket=bucket, Key="k", Body=body, ServerSideEncryption="AES256")
            assert body_of(root.s3, bucket, "k") == body

    with concurrent.futures.ThreadPoolExecutor() as pool:
        running = pool.submit(run)
        try:
            yield
        finally:
            ended.set()
        running.result()


def accepts_certificate(node, record, directory):
    """Returns whether the internal port answers HTTP to the certificate in a node's file."""
    (directory / "node.pem").write_text("".join(record["own"]))
    context = ssl._create_unverified_context(certfile=directory / "node.pem")
    with contextlib.suppress(OSError), socket.create_connection((node.ip, 9002), 30) as plain:
        stream = context.wrap_socket(plain)
        stream.sendall(b"GET / HTTP/1.1\r\nhost: a\r\n\r\n")
        return stream.recv(4) == b"HTTP"
    return False


def have_one_key(nodes, other_than):
    files = [node.file("cluster.json") for node in nodes]
    (key,) = {file["key"] for file in files}
    return key != other_than["key"] and not any("next" in it or "previous" in it for it in files)


@pytest.mark.one_directory
def test_a_server_refuses_its_old_key_and_sessions(make_server, tmp_path):
    server = make_server().start()
    root, stolen = Caller(server), shutil.copy(server.data / "cluster.json", tmp_path)
    before = Secrets(root)
    session = before.user.session()
    assert session.reads(before.bucket) == OK
    admin(server, "backup", tmp_path / "before.backup")

    with load(root):
        done = ferrozone("cluster", "rotate-key", *server.operated_by())
    assert done.returncode == 0, done.stderr
    assert all(it in done.stdout for it in ("Root", "access keys", "targets", "Encryption keys"))

    assert session.reads(before.bucket) == INVALID_TOKEN, "although the gateway has cached it"
    assert before.user.session().reads(before.bucket) == OK
    assert ferrozone("status", "--admin", server.admin, "--cluster-file", stolen).returncode == 5
    after = Secrets(root)
    admin(server, "backup", tmp_path / "after.backup")
    assert before.user.admin("POST", "cluster-key/rotate", {}).status == 403

    # The new key is in its file, and nowhere else.
    server.kill()
    key = json.loads((server.data / "cluster.json").read_text())["key"]
    for file in (it for it in tmp_path.rglob("*") if it.is_file()):
        content = file.read_bytes()
        has_key = key.encode() in content or bytes.fromhex(key) in content
        assert has_key == (file == server.data / "cluster.json") and key not in done.stdout

    server.start()
    for secrets in (before, after):
        secrets.check(server)
    server.stop()
    server.check_log()

    # A backup from before opens, and does not bring the old key or its sessions back.
    assert server.recover("--only", tmp_path / "before.backup", "--yes").returncode == 0
    assert server.start().recover("--open").returncode == 0
    before.check(server)
    assert session.at(server).reads(before.bucket) == INVALID_TOKEN
    assert ferrozone("status", "--admin", server.admin, "--cluster-file", stolen).returncode == 5


@pytest.mark.one_directory
def test_a_rotation_ends_the_event_streams_of_sessions(make_server):
    server = make_server().start()
    root = Caller(server)
    bucket, user = root.new_bucket(), root.new_user(allow("s3:*"))
    with Stream(user, bucket) as of_user, Stream(user.session(), bucket) as of_session:
        assert ferrozone("cluster", "rotate-key", *server.operated_by()).returncode == 0
        assert root.writes(bucket, "after") == OK
        assert list(map(key_of, of_user.take(1))) == ["after"]
        assert next(of_session.records(), None) is None


@pytest.mark.slow
@pytest.mark.parametrize("count", [1, 2, 4, 5, 7, 8])
def test_a_server_is_killed_between_two_of_its_disks(make_disk_server, count):
    server = make_disk_server(3).start()
    secrets, old = Secrets(Caller(server)), server.key_file.read_text()
    server.stop()
    server.start({"FERROZONE_FAILPOINT": f"key_step_on_disk:{count}"})
    assert ferrozone("cluster", "rotate-key", *server.operated_by()).returncode != 0
    assert server.process.wait(60) != 0

    server.start()
    secrets.check(server)
    assert len({(disk / "cluster.json").read_text() for disk in server.disks}) == 1
    if count < 7:
        wait_until("the warning", lambda: "key_rotation_unfinished" in str(server.status()))
    assert ferrozone("cluster", "rotate-key", *server.operated_by()).returncode == 0
    assert (
        json.loads(old)["key"]
        in json.loads((server.disks[2] / "cluster.json").read_text())["former_keys"]
    )
    secrets.check(server)


@pytest.mark.slow
def test_a_disk_that_was_away_does_not_bring_the_old_key_back(make_disk_server):
    server = make_disk_server(3).start()
    server.stop()
    with unmounted(server.disks[:1]):
        assert ferrozone("cluster", "rotate-key", *server.start().operated_by()).returncode == 0
        secrets, new = Secrets(Caller(server)), (server.disks[1] / "cluster.json").read_text()
        server.stop()

    # One disk has each key, so no majority decides.
    with unmounted(server.disks[2:]):
        secrets.check(server.start())
        assert (server.disks[0] / "cluster.json").read_text() == new
        server.stop()


@pytest.mark.slow
@pytest.mark.parametrize("count", [1, 2])
def test_disks_that_were_rotated_separately_keep_both_keys(make_disk_server, count):
    server = make_disk_server(4).start()
    server.stop()
    files = [disk / "cluster.json" for disk in server.disks]
    old = json.loads(next(file for file in files if file.exists()).read_text())

    # Each set of disks has what its own rotation has left.
    keys = ["a" * 64, "b" * 64]
    for number, file in enumerate(files):
        rotated = {"key": keys[number < count], "generation": 1, "former_keys": [old["key"]]}
        file.touch(0o600)
        file.write_text(json.dumps(old | rotated))

    root = Caller(server.start())
    assert root.reads(root.new_bucket()) == OK
    server.stop()
    for identity in (json.loads(file.read_text()) for file in files):
        assert {identity["key"], *identity["former_keys"]} == {old["key"], *keys}


@pytest.mark.slow
def test_a_disk_that_is_mounted_late_keeps_its_newer_key(hosts):
    node, peer, *_ = hosts
    node.line = node.line.replace("data", "data d2 d3")
    # A node without a peer would not start without a majority of its disks.
    peer.line = f"""FERROZONE_NODE__ROLES='["datanode"]' {peer.line}"""
    peer.launch(f"{peer.line} --join {node.start().token()}")
    knows_peer = lambda: len(node.file("cluster-node.json")["datanodes"]) == 2
    wait_until("the peer in the node's record", knows_peer, DEADLINE_S)
    # OM and SCM both need their third voter, or one of them has no quorum without the first disk.
    has_all_voters = lambda: node.run("ferrozone status --verbose").stdout.count("3 voters") == 2
    wait_until("three voters in both groups", has_all_voters, DEADLINE_S)
    node.kill()
    disks = [node.home / name for name in ("data", "d2", "d3")]
    with unmounted(disks[:1]):
        node.start()(ROTATE)
        secrets, new = Secrets(node.root("d2")), node.file("cluster.json", "d2")
        node.kill()

    with unmounted(disks[1:]):
        node.launch(node.line).sees("cat log", 'd3 why="it is empty')
    node.sees("cat log", "newer cluster key")
    assert node.file("cluster.json", "d2") == node.file("cluster.json", "d3") == new
    node.restart()
    secrets.check(node)


@pytest.mark.slow
def test_a_cluster_serves_on_and_refuses_all_that_a_disk_had(hosts, tmp_path):
    first, second, third, thief, laptop = hosts
    nodes, token = hosts[:3], joined(first, second, third)
    root = third.root()
    before, record = Secrets(root), second.file("cluster-node.json")
    session, old = before.user.session(), second.file("cluster.json")
    shutil.copy(second.home / "data/cluster.json", thief.home)
    assert all(session.at(node).reads(before.bucket) == OK for node in nodes)
    assert accepts_certificate(first, record, tmp_path)
    first("ferrozone admin backup before.backup")

    fingerprint = re.search(r"--fingerprint (\S+)", first.banner())[1]
    login = f"ferrozone login {first.endpoint} --admin https://{first.ip}:9001"
    laptop(f"{login} --fingerprint {fingerprint}", stdin=f"{root.access_key}\n{root.secret_key}\n")
    with load(root), load(first.root()):
        printed = laptop(ROTATE)
    assert all(node.ip in printed for node in nodes) and fingerprint not in printed
    assert have_one_key(nodes, old)
    laptop.sees("ferrozone status", *SAFE)

    for node in nodes:
        assert session.at(node).reads(before.bucket) == INVALID_TOKEN
        assert not accepts_certificate(node, record, tmp_path)
        thief(f"ferrozone status --admin {node.admin} --cluster-file cluster.json", 5)
    assert "could not join" in thief(f"{thief.line} --join {token}", 78)
    assert not (thief.home / "data").exists()

    # Root's old secret does not lead to the new key.
    for line in ("ferrozone cluster token", ROTATE):
        assert "older than the cluster key" in laptop(line, 5)
    after = Secrets(root)
    second.line += f" --join {token}"
    second.restart("FERROZONE_ROOT_USER=boss FERROZONE_ROOT_PASSWORD=new-password")
    answer = second.root().operate("POST", "join-tokens", {"valid_s": 600})
    thief.start(f"--join {answer['token']}")
    for secrets in (before, after):
        secrets.check(*hosts[:4])

    for host in hosts:
        host.kill()
    lost = " ".join(f"--lost {node.ip}" for node in (second, third, thief))
    first(f"ferrozone recover data --yes --only before.backup {lost}")
    first.restart()
    first("ferrozone recover data --open")
    before.check(first)


@pytest.mark.slow
@pytest.mark.parametrize("victim", ["the first", "the one that leads it"])
def test_a_node_is_killed_at_each_step(hosts, victim):
    nodes = sorted(hosts[:3], key=lambda node: f"{node.ip}:")
    joined(*nodes)
    caller, killed = nodes[1], nodes[0 if victim == "the first" else 1]
    secrets = [Secrets(caller.root())]

    for point in ("received", "durable"):
        for step in (1, 2, 3):
            old = caller.file("cluster.json")
            killed.restart(f"FERROZONE_FAILPOINT=key_step_{point}:{step}")
            caller.sees("ferrozone status", *SAFE)
            assert caller.run(ROTATE).returncode != 0
            assert killed.processes[-1].wait(60) != 0

            # The nodes work together in every mix of phases.
            killed.restart()
            caller.sees("ferrozone status --verbose", "3 of 3 live")
            secrets.append(Secrets(nodes[2].root()))
            secrets[-1].check(*nodes)
            caller(ROTATE)
            assert have_one_key(nodes, old)

    for node in nodes:
        node.restart()
    for one in secrets:
        one.check(*nodes)


@pytest.mark.slow
@pytest.mark.parametrize("way_back", ["token", "moved", "peers", "copy"])
def test_a_node_that_was_away_is_locked_out_and_returns_with_its_data(hosts, way_back):
    first, second, away = nodes = hosts[:3]
    if way_back != "peers":
        joined(*nodes)
    else:
        for node in nodes:
            node.line += f" --peers {','.join(it.ip for it in nodes)} --join {'s' * 32}"
            node.launch(node.line)
        for node in nodes:
            node.banner()
        first.sees("ferrozone status", *SAFE)
    before, old = Secrets(first.root()), first.file("cluster.json")

    assert "majority" in first.run(f"{ROTATE} --without {second.ip},{away.ip}").stderr
    assert "no node" in first.run(f"{ROTATE} --without nobody").stderr
    away.kill()
    first.sees("ferrozone status --verbose", "2 of 3 live")
    assert "--without NODE" in first.run(ROTATE).stderr
    assert first.file("cluster.json") == old

    for _ in range(2):
        assert f"Locked out: {away.ip}" in first(f"{ROTATE} --without {away.ip}")
    after = Secrets(first.root())
    if way_back == "token":
        away.launch(away.line).sees("cat log", "new join token")
        assert "Nodes:      2 of 3 online" in first("ferrozone status")
        away.line += f" --join {first.token()}"
    elif way_back == "moved":
        away.ip = hosts[3].ip
        away.line = f"ferrozone server data --advertise {away.ip} --join {first.token()}"
    elif way_back == "copy":
        second.kill()
        shutil.copy(first.home / "data/cluster.json", away.home / "data")
        away.restart()
        second.launch(second.line)
    away.restart()

    first.sees("ferrozone status --verbose", "3 of 3 live", *SAFE)
    assert have_one_key(nodes, old)
    first.kill()
    away.restart()
    for secrets in (before, after):
        wait_until("a leader", lambda: outcome(away.root().s3.list_buckets) == OK)
        secrets.check(away)


def start_gateway(host, name, token):
    roles = """FERROZONE_NODE__ROLES='["gateway", "admin"]'"""
    host.line = f"{roles} FERROZONE_NODE__NAME={name} ferrozone server data --advertise {host.ip}"
    host.start(f"--join {token}")


@pytest.mark.slow
def test_a_gateway_that_is_down_is_not_locked_out_unasked(hosts):
    first, gateway = hosts[:2]
    token = first.start().token()
    start_gateway(gateway, gateway.ip, token)
    gateway.processes[-1].terminate()
    gateway.processes[-1].wait(DEADLINE_S)

    # The gateway has ended its session, and a new leader has no reports. Only its record is left.
    first.restart()
    assert gateway.ip not in first("ferrozone admin upgrade status")
    old = first.file("cluster.json")
    assert gateway.ip in first.run(ROTATE).stderr
    assert first.file("cluster.json") == old

    assert f"Locked out: {gateway.ip}" in first(f"{ROTATE} --without {gateway.ip}")
    assert gateway.ip not in first(ROTATE)

    gateway.start(f"--join {first.token()}")
    assert gateway.ip in first(ROTATE)
    assert outcome(gateway.root().s3.list_buckets) == OK


@pytest.mark.slow
def test_gateways_with_the_same_name_or_address_are_told_apart(hosts):
    first, old, new = hosts[:3]
    token = first.start().token()
    start_gateway(old, "gw1", token)
    old.wipe()
    start_gateway(new, "gw1", token)
    start_gateway(old, "gw2", token)
    dead, key = f"gw1 at {old.ip}:9002", first.file("cluster.json")
    rotate = lambda word: first.run(f"{ROTATE} --without '{word}'")

    assert f"{dead}: gw2 is running" in first.run(ROTATE).stderr
    assert f"{dead}: gw2 is running" in rotate("gw2").stderr
    for word in ("gw1", f"{old.ip}:9002"):
        assert f"--without '{dead}'" in rotate(word).stderr
    assert first.file("cluster.json") == key

    assert f"Locked out: {dead}." in rotate(dead).stdout
    assert have_one_key([first, old, new], key)

    # The killed gateway still has a session at OM, but no longer a record.
    assert dead not in first.sees(ROTATE, "gw1 at", "gw2 at")


@pytest.mark.slow
def test_a_cloned_gateway_does_not_take_the_record_of_its_original(hosts):
    first, gateway, clone = hosts[:3]
    start_gateway(gateway, "gw", first.start().token())
    shutil.copytree(gateway.home / "data", clone.home / "data")
    clone.line = gateway.line.replace(gateway.ip, clone.ip)
    assert f"already running at {gateway.ip}" in clone(clone.line, 78)

    rotated = first(ROTATE)
    assert f"gw at {gateway.ip}:" in rotated and clone.ip not in rotated


@pytest.mark.slow
def test_two_rotations_at_once_leave_one_key(hosts):
    nodes = hosts[:3]
    joined(*nodes)
    secrets, old = Secrets(nodes[0].root()), nodes[0].file("cluster.json")
    with load(nodes[2].root()), concurrent.futures.ThreadPoolExecutor() as pool:
        for _ in range(3):
            list(pool.map(lambda node: node.run(ROTATE), nodes))
        nodes[0](ROTATE)
    assert have_one_key(nodes, old)
    secrets.check(*nodes)
