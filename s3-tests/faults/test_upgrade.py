"""Directories of earlier releases open, and a cluster gets a new program without a stop.

CONTRIBUTING.md says how to keep the directory of a release, and how to get the previous program.
"""

import itertools
import json
import os
import pathlib
import shutil
import subprocess
import tarfile
import threading

import pytest

from harness.admin import admin, problems, run
from harness.clients import body_of, client_of, pattern, put_by_upload, set_versioning
from harness.cluster import ALL_ROLES, GATEWAY
from harness.disk_set import ferrozone
from harness.iam import Caller
from harness.ports import free_ports
from harness.server import (
    SMALL_SIZES,
    binary,
    merged,
    next_binary,
)
from harness.waiting import wait_until

DIRECTORIES = pathlib.Path(__file__).with_name("directories")
NEWEST_LEVEL = 7
KEPT_CONFIG = merged(SMALL_SIZES, {"node": {"name": "kept"}})
PREVIOUS = os.environ.get("FERROZONE_PREVIOUS_BIN")
DEADLINE_S = 120
# The first index of a log at which voters compare the hashes of their rows.
HASHED_INDEX = 10_000


def fill(s3):
    """Writes what the kept directories hold. They cannot change, so neither can this."""
    s3.create_bucket(Bucket="kept")
    s3.put_object(Bucket="kept", Key="plain", Body=b"plain", Tagging="a=b", Metadata={"c": "d"})
    s3.put_object(Bucket="kept", Key="secret", Body=b"secret", ServerSideEncryption="AES256")
    s3.copy_object(Bucket="kept", Key="copy", CopySource="kept/plain")
    put_by_upload(s3, "kept", "parts", bytes(range(256)) * 800)

    set_versioning(s3, "kept", "Enabled")
    s3.delete_object(Bucket="kept", Key="plain")
    upload = s3.create_multipart_upload(Bucket="kept", Key="open")["UploadId"]
    s3.upload_part(Bucket="kept", Key="open", UploadId=upload, PartNumber=1, Body=b"open")


def check(s3):
    assert [body_of(s3, "kept", key) for key in ("copy", "secret")] == [b"plain", b"secret"]
    assert body_of(s3, "kept", "parts") == bytes(range(256)) * 800
    hidden = s3.get_object(Bucket="kept", Key="plain", VersionId="null")
    assert (hidden["Body"].read(), hidden["Metadata"]) == (b"plain", {"c": "d"})
    assert hidden["TagCount"] == 1

    (upload,) = s3.list_multipart_uploads(Bucket="kept")["Uploads"]
    parts = s3.list_parts(Bucket="kept", Key="open", UploadId=upload["UploadId"])["Parts"]
    assert [part["Size"] for part in parts] == [4]
    s3.put_object(Bucket="kept", Key="new", Body=b"new")
    assert body_of(s3, "kept", "new") == b"new"


def upgrade_status(server):
    return json.loads(admin(server, "upgrade", "status", "--json"))


def levels(server):
    status = upgrade_status(server)
    return {status["om_level"], status["scm_level"]}


def is_finalization_advised(server):
    return any("admin upgrade finalize" in problem["action"] for problem in problems(server))


def test_a_new_store_begins_at_the_newest_level(make_server):
    server = make_server(KEPT_CONFIG).start()
    fill(client_of(server))
    server.stop()

    check(client_of(server.start()))
    assert levels(server) == {NEWEST_LEVEL} and not is_finalization_advised(server)
    assert "which is the newest" in admin(server, "upgrade", "finalize")
    assert not list(server.data.glob("before-upgrade/*"))


def test_an_old_directory_is_backed_up_and_upgraded_at_the_start(make_server):
    server = old_server(make_server, "0.4.0").start()
    assert levels(server) == {NEWEST_LEVEL} and not is_finalization_advised(server)
    check(client_of(server))
    server.kill()
    check(client_of(server.start()))
    server.stop()

    om, scm = sorted(server.data.glob("before-upgrade/*"))
    assert server.recover("--only", om, "--only", scm, "--yes").returncode == 0
    keys = client_of(server.start()).list_objects_v2(Bucket="kept")["Contents"]
    assert [key["Key"] for key in keys] == ["copy", "parts", "secret"]


def test_a_store_of_level_6_is_backed_up_before_it_is_upgraded(make_server):
    server = old_server(make_server, "0.5.0-directory-killed").start()
    assert levels(server) == {NEWEST_LEVEL} and not is_finalization_advised(server)
    backups = sorted(server.data.glob("before-upgrade/*"))
    assert [path.name.rpartition("-")[2] for path in backups] == ["om.backup", "scm.backup"]


@pytest.mark.parametrize("new_disks", [0, 2])
def test_a_directory_from_before_the_baseline_is_refused(make_server, new_disks):
    server = old_server(make_server, "too-old")
    disks = [server.data, *(server.directory / f"new{it}" for it in range(new_disks))]
    for disk in disks[1:]:
        disk.mkdir()
    # A node with several disks locks them while it looks at them.
    paths = lambda: (path for disk in disks for path in disk.rglob("*") if path.name != "lock")
    files = lambda: {path: path.is_file() and path.read_bytes() for path in paths()}
    before = files()

    done = subprocess.run([binary(), "server", *disks], capture_output=True, text=True, timeout=60)
    assert done.returncode == 78 and "Start version 0.4.0 (commit 58d8df6c)" in done.stderr
    assert files() == before


@pytest.mark.parametrize(
    "words", ["--config node.toml", "data", "data --advertise 127.0.0.1", "data new1 new2"]
)
def test_a_node_of_a_cluster_from_files_is_rejected(tmp_path, words):
    with tarfile.open(DIRECTORIES / "cluster-from-files.tar.xz") as archive:
        archive.extractall(tmp_path)
    shutil.copy(tmp_path / "cluster.json", tmp_path / "data")
    paths = lambda: (path for path in tmp_path.rglob("*") if path.is_file() and path.name != "lock")
    files = lambda: {path: path.read_bytes() for path in paths()}
    before = files()

    command = [binary(), "server", *words.split()]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=60)
    assert done.returncode == 78 and "`ferrozone mirror`" in done.stderr, done.stderr
    assert files() == before


@pytest.mark.parametrize("contacts", ["contacts.json", "data/contacts.json"])
def test_a_datanode_of_a_cluster_from_files_is_rejected(tmp_path, contacts):
    with tarfile.open(DIRECTORIES / "cluster-from-files.tar.xz") as archive:
        archive.extractall(tmp_path)
    for name in ("om", "scm"):
        shutil.rmtree(tmp_path / "data" / name)
    endpoints = tmp_path / "data/endpoints.json"
    moved = {"credentials_file": str(tmp_path / "credentials.json")}
    endpoints.write_text(json.dumps(json.loads(endpoints.read_text()) | moved))
    for name in ("node.key", contacts):
        (tmp_path / name).touch()

    command = [binary(), "server", "data"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=60)
    assert done.returncode == 78 and "`ferrozone mirror`" in done.stderr, done.stderr


@pytest.mark.parametrize("is_variable", [False, True])
def test_a_removed_setting_is_rejected(tmp_path, is_variable):
    (tmp_path / "node.toml").write_text("" if is_variable else '[om]\nreplication = "three"\n')
    variables = {"FERROZONE_OM__REPLICATION": "three"} if is_variable else {}

    command = [binary(), "server", "data", "--config", "node.toml"]
    where = dict(cwd=tmp_path, env=os.environ | variables, text=True)
    done = subprocess.run(command, **where, capture_output=True, timeout=60)
    assert done.returncode == 78 and "set-replication" in done.stderr, done.stderr
    assert not (tmp_path / "data").exists()


def test_a_backup_from_before_the_baseline_is_rejected(make_server):
    server = old_server(make_server, "0.4.0-upgraded-directory")
    states = lambda: [path.read_bytes() for path in sorted(server.data.glob("*/state.redb"))]
    before = states()

    om, scm = sorted(server.data.glob("before-upgrade/*"))
    done = server.recover("--only", om, "--only", scm, "--yes")
    assert done.returncode != 0 and "with version 0.4.0 (commit 58d8df6c)" in done.stderr
    assert len(before) == 2 and states() == before


def test_nothing_is_upgraded_or_served_without_a_backup(make_server):
    server = old_server(make_server, "0.4.0")
    obstacle = server.data / "before-upgrade"
    obstacle.touch()
    (server.admin_port,) = free_ports(1)
    server.launch()
    wait_until("the warning", lambda: "could not upgrade the metadata" in server.log())
    assert not server._ready_or_dead() and "upgrade was finalized" not in server.log()

    # The server publishes its addresses only when it is ready.
    server.admin = f"http://127.0.0.1:{server.admin_port}"
    found = Caller(server).operate("GET", "status")["problems"]
    assert "upgrade_required" in [problem["code"] for problem in found]
    assert "not backed up" in str(Caller(server).admin("POST", "upgrade/finalize", {}))

    obstacle.unlink()
    wait_until("the start", server._ready_or_dead)
    check(client_of(server))


def old_server(make_server, release):
    server = make_server(KEPT_CONFIG)
    with tarfile.open(DIRECTORIES / f"{release}.tar.xz") as archive:
        archive.extractall(server.directory)
    return server


def wait_until_whole(cluster):
    """Waits as the manual says, until status names nothing but the upgrade itself."""
    harmless = ("% full", "not finalized", "backup")

    def obstacles():
        found = (problem["what"] for problem in cluster.status()["problems"])
        return [what for what in found if not any(words in what for words in harmless)]

    try:
        wait_until("a whole cluster", lambda: not obstacles(), DEADLINE_S, pause_s=0.5)
    except AssertionError as error:
        raise AssertionError(obstacles()) from error


class Load(threading.Thread):
    """Writes, reads and deletes objects. Like a load balancer, it avoids a node that stops."""

    def __init__(self, cluster):
        super().__init__(daemon=True)
        self.clients = {
            node: client_of(node, retries={"mode": "standard"}) for node in cluster.nodes
        }
        self.avoided, self.is_running = None, True
        self.rounds, self.errors, self.bodies = 0, [], {}

    def run(self):
        for number in itertools.takewhile(lambda _: self.is_running, itertools.count()):
            nodes = [node for node in self.clients if node != self.avoided]
            writer, reader = (self.clients[nodes[(number + n) % len(nodes)]] for n in (0, 1))
            key, body = f"k{number}", pattern(300_000 if number % 10 == 0 else 2000, number)
            try:
                writer.put_object(Bucket="load", Key=key, Body=body)
                assert body_of(reader, "load", key) == body
                if number % 3:
                    self.bodies[key] = body
                else:
                    reader.delete_object(Bucket="load", Key=key)
            except Exception as error:
                self.errors.append(f"{key}: {error!r}")
            self.rounds += 1

    def go_on(self, rounds=10):
        wanted = self.rounds + rounds
        wait_until("requests", lambda: self.rounds >= wanted, DEADLINE_S)
        assert not self.errors


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_nodes_go_forward_back_and_forward_under_load(make_three_nodes):
    old, new = (PREVIOUS, binary()) if PREVIOUS else (binary(), next_binary())
    level = NEWEST_LEVEL if PREVIOUS else NEWEST_LEVEL + 1
    mixed = make_three_nodes(config={"om": {"log_segment": "64KiB"}, "datanode": {"reserve": "0"}})
    a, b, c = mixed.nodes
    for node in mixed.nodes:
        node.program = old
    client_of(mixed.start()).create_bucket(Bucket="load")
    admin(mixed, "coding", "set", "off")
    load = Load(mixed)
    load.start()

    def replace(nodes, program):
        for node in nodes:
            wait_until_whole(mixed)
            load.avoided = node
            load.go_on(2)
            node.stop()
            load.go_on()
            node.program = program
            node.launch().wait_until_ready("caught-up")
            load.avoided = None
            load.go_on()

    def refusal_to_finalize(obstacle):
        done = run(mixed, "upgrade", "finalize")
        assert done.returncode != 0
        return obstacle in done.stderr

    # Both programs make the same rows of one log. The voters compare them at regular indices.
    replace([a], new)
    applied = lambda: mixed.ask("om", "members")["applied_index"]
    assert applied() < HASHED_INDEX
    while applied() <= HASHED_INDEX:
        bench = ["bench", "put", "--sizes", "0", "--connections", "16", "--duration", "5s"]
        assert ferrozone(*bench, *b.served_by()).returncode == 0
    load.go_on()
    wait_until_whole(mixed)
    assert "have different rows" not in mixed.log()
    wait_until("a refusal", lambda: refusal_to_finalize("runs an older"))
    replace([b, c], new)

    # A follower with the old program gets a snapshot from a leader with the new one. A fourth node
    # becomes a voter when one of the others is decommissioned.
    has_forgotten = lambda: mixed.ask("om", "members")["log_first_index"] > 1
    wait_until("a log without its beginning", has_forgotten, DEADLINE_S, pause_s=0.5)
    d = mixed.new_node(ALL_ROLES)
    d.program = old
    d.start(mixed.token())
    admin(mixed, "node", "drain", c.name, "--wait")
    mixed.wait_for_voters([a, b, d])
    admin(mixed, "node", "drain", c.name, "--cancel")
    assert "a snapshot is installed" in d.log()
    wait_until("a refusal", lambda: refusal_to_finalize(f"{d.name} runs an older"))

    replace([c, b, a], old)
    replace([a, b, c, d], new)
    assert levels(mixed) == {level - 1}
    wait_until("the advice to finalize", lambda: is_finalization_advised(mixed))
    print(admin(mixed, "upgrade", "status"), admin(mixed, "upgrade", "finalize"))
    assert levels(mixed) == {level}
    load.go_on()

    # The old program neither starts nor joins now.
    d.stop()
    d.program = old
    assert d.launch().process.wait(60) != 0 and f"has format {level}" in d.log()
    d.program = new
    d.launch()
    e = mixed.new_node(GATEWAY)
    e.program = old
    assert not e.try_start(mixed.token()) and "is too old for this cluster" in e.log()

    wait_until_whole(mixed)
    load.is_running = False
    load.join()
    assert not load.errors
    reader = client_of(c)
    assert all(body_of(reader, "load", key) == body for key, body in load.bodies.items())
    print(f"{load.rounds} rounds, {len(load.errors)} errors, {len(load.bodies)} objects read back")
