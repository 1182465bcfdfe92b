"""Directories of earlier releases open, and a cluster gets a new program without a stop.

CONTRIBUTING.md says how to keep the directory of a release, and how to get the previous program.
"""

import itertools
import json
import os
import pathlib
import subprocess
import sys
import tarfile
import threading
import types

import boto3
import botocore.config
import pytest

from harness import server as servers
from harness.admin import admin, problems, run
from harness.clients import body_of, client_of, pattern, put_by_upload, set_versioning
from harness.disk_set import ferrozone
from harness.iam import Caller
from harness.ports import free_ports
from harness.server import (
    ROOT_ACCESS_KEY,
    ROOT_SECRET_KEY,
    SMALL_SIZES,
    binary,
    merged,
    next_binary,
)
from harness.waiting import wait_until

DIRECTORIES = pathlib.Path(__file__).with_name("directories")
RELEASES = ["0.4.0"]
NEWEST_LEVEL = 6
KEPT_CONFIG = merged(SMALL_SIZES, {"node": {"name": "kept"}})
PREVIOUS = os.environ.get("FERROZONE_PREVIOUS_BIN")
CLUSTER_FILES = pathlib.Path(__file__).parents[2] / "dev/cluster_files.py"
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
    if path := os.environ.get("FERROZONE_KEEP_DIRECTORY"):
        with tarfile.open(path, "w:xz") as archive:
            archive.add(server.data, "data")

    check(client_of(server.start()))
    assert levels(server) == {NEWEST_LEVEL} and not is_finalization_advised(server)
    assert "which is the newest" in admin(server, "upgrade", "finalize")
    assert not list(server.data.glob("before-upgrade/*"))


@pytest.mark.parametrize("release", RELEASES)
def test_an_old_directory_is_backed_up_and_upgraded_at_the_start(make_server, release):
    server = old_server(make_server, release).start()
    assert levels(server) == {NEWEST_LEVEL} and not is_finalization_advised(server)
    check(client_of(server))
    server.kill()
    check(client_of(server.start()))
    server.stop()

    om, scm = sorted(server.data.glob("before-upgrade/*"))
    assert server.recover("--only", om, "--only", scm, "--yes").returncode == 0
    keys = client_of(server.start()).list_objects_v2(Bucket="kept")["Contents"]
    assert [key["Key"] for key in keys] == ["copy", "parts", "secret"]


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


class MixedCluster:
    """Nodes with all roles, each of which runs the program that it is told."""

    def __init__(self, directory):
        self.directory, self.out = directory, directory / "cluster"
        self.ports = dict(zip("abcde", free_ports(5)))
        self.running = {}
        self.environment = {
            "FERROZONE_ROOT_USER": ROOT_ACCESS_KEY,
            "FERROZONE_ROOT_PASSWORD": ROOT_SECRET_KEY,
            "FERROZONE_OM__LOG_SEGMENT": "64KiB",
            "FERROZONE_DATANODE__RESERVE": "0",
        }
        self.prepare("init", "--hosts", ",".join(map(self.host, "abc")), self.out)

    def prepare(self, *words):
        subprocess.run([sys.executable, CLUSTER_FILES, *words], check=True, capture_output=True)

    def host(self, node):
        return f"127.0.0.1:{self.ports[node] + 2}"

    def name(self, node):
        return self.host(node).replace(":", "-")

    def file(self, node):
        return self.out / self.name(node) / "node.toml"

    def operated_by(self):
        return ["--config", str(self.file("a"))]

    def add(self, node, roles):
        words = [self.out, "--host", self.host(node), "--name", self.name(node)]
        self.prepare("add", *words, "--roles", roles)

    def launch(self, node, program):
        with open(self.directory / f"{node}.log", "ab") as log:
            words = [program, "server", "--config", self.file(node)]
            self.running[node] = subprocess.Popen(
                words, stdout=log, stderr=log, env=self.environment
            )

    def wait_until_ready(self, node, check="ready"):
        def is_ready():
            assert self.running[node].poll() is None, self.log(node)[-2000:]
            return servers.is_ready(f"http://127.0.0.1:{self.ports[node] + 1}", check)

        wait_until(f"the node {node}", is_ready, DEADLINE_S)

    def stop(self, node):
        self.running[node].terminate()
        assert self.running.pop(node).wait(60) == 0

    def wait_until_whole(self):
        """Waits as the manual says, until status names nothing but the upgrade itself."""

        def is_whole():
            done = run(self, "status", "--json")
            found = json.loads(done.stdout)["problems"] if done.returncode == 0 else None
            harmless = ("% full", "not finalized", "backup")
            self.problems = found
            return found is not None and all(any(h in p["what"] for h in harmless) for p in found)

        try:
            wait_until("a whole cluster", is_whole, DEADLINE_S, pause_s=0.5)
        except AssertionError as error:
            raise AssertionError(self.problems) from error

    def log(self, node):
        return (self.directory / f"{node}.log").read_text(errors="replace")

    def client(self, node):
        return boto3.client(
            "s3",
            endpoint_url=f"http://127.0.0.1:{self.ports[node]}",
            region_name=servers.REGION,
            aws_access_key_id=ROOT_ACCESS_KEY,
            aws_secret_access_key=ROOT_SECRET_KEY,
            config=botocore.config.Config(retries={"mode": "standard"}),
        )


class Load(threading.Thread):
    """Writes, reads and deletes objects. Like a load balancer, it avoids a node that stops."""

    def __init__(self, cluster):
        super().__init__(daemon=True)
        self.clients = {node: cluster.client(node) for node in "abc"}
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


@pytest.fixture
def mixed(tmp_path):
    cluster = MixedCluster(tmp_path)
    yield cluster
    for process in cluster.running.values():
        process.kill()
        process.wait()


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_nodes_go_forward_back_and_forward_under_load(mixed):
    old, new = (PREVIOUS, binary()) if PREVIOUS else (binary(), next_binary())
    level = NEWEST_LEVEL if PREVIOUS else NEWEST_LEVEL + 1
    for node in "abc":
        mixed.launch(node, old)
    for node in "abc":
        mixed.wait_until_ready(node)
    mixed.client("a").create_bucket(Bucket="load")
    load = Load(mixed)
    load.start()

    def replace(nodes, program):
        for node in nodes:
            mixed.wait_until_whole()
            load.avoided = node
            load.go_on(2)
            mixed.stop(node)
            load.go_on()
            mixed.launch(node, program)
            mixed.wait_until_ready(node, "caught-up")
            load.avoided = None
            load.go_on()

    def refusal_to_finalize(obstacle):
        done = run(mixed, "upgrade", "finalize")
        assert done.returncode != 0
        return obstacle in done.stderr

    # Both programs make the same rows of one log. The voters compare them at regular indices.
    replace("a", new)
    applied = lambda: json.loads(admin(mixed, "om", "members", "--json"))["applied_index"]
    assert applied() < HASHED_INDEX
    while applied() <= HASHED_INDEX:
        bench = ["bench", "put", "--sizes", "0", "--connections", "16", "--duration", "5s"]
        assert ferrozone(*bench, "--config", mixed.file("b")).returncode == 0
    load.go_on()
    mixed.wait_until_whole()
    assert not [node for node in "abc" if "hold different rows" in mixed.log(node)]
    wait_until("a refusal", lambda: refusal_to_finalize("runs an older"))
    replace("bc", new)

    # A follower with the old program gets a snapshot from a leader with the new one.
    has_forgotten = lambda: (
        json.loads(admin(mixed, "om", "members", "--json"))["log_first_index"] > 1
    )
    wait_until("a log without its beginning", has_forgotten, DEADLINE_S, pause_s=0.5)
    mixed.add("d", "om,scm,admin")
    mixed.launch("d", old)
    for group in ("scm", "om"):
        admin(mixed, group, "add-peer", str(mixed.file("d")))
    assert "a snapshot is installed" in mixed.log("d")
    wait_until("a refusal", lambda: refusal_to_finalize(f"{mixed.name('d')} runs an older"))

    replace("cba", old)
    replace("abcd", new)
    assert levels(mixed) == {level - 1}
    wait_until("the advice to finalize", lambda: is_finalization_advised(mixed))
    print(admin(mixed, "upgrade", "status"), admin(mixed, "upgrade", "finalize"))
    assert levels(mixed) == {level}
    load.go_on()

    # The old program neither starts nor joins now.
    mixed.stop("d")
    mixed.launch("d", old)
    assert mixed.running["d"].wait(60) != 0 and f"has format {level}" in mixed.log("d")
    mixed.launch("d", new)
    mixed.add("e", "gateway,admin")
    mixed.launch("e", old)
    wait_until("a refusal", lambda: "was upgraded to feature level" in mixed.log("e"), DEADLINE_S)

    mixed.wait_until_whole()
    load.is_running = False
    load.join()
    assert not load.errors
    reader = client_of(types.SimpleNamespace(endpoint=f"http://127.0.0.1:{mixed.ports['c']}"))
    assert all(body_of(reader, "load", key) == body for key, body in load.bodies.items())
    print(f"{load.rounds} rounds, {len(load.errors)} errors, {len(load.bodies)} objects read back")
