"""Stores that earlier versions wrote or upgraded open, and all that they hold reads back.

The stores are in `directories/`. CONTRIBUTING.md says how they were made. They cannot change, so
neither can `fill` and `fill_more`.
"""

import datetime
import fcntl
import json
import os
import pathlib
import shutil
import subprocess
import tempfile
import types

import pytest

from harness import server as servers
from harness.admin import admin, problems, run
from harness.clients import body_of, pattern, put_by_upload, refusal
from harness.disk_set import DEADLINE_S, DiskServer
from harness.iam import DENIED, OK, Caller, allow, document, outcome
from harness.server import ALT_ACCESS_KEY, ALT_ID, ALT_SECRET_KEY, SMALL_SIZES, Server, merged
from harness.snapshots import Snapshots
from harness.targets import Target, key_of, notify
from harness.waiting import wait_until

pytestmark = pytest.mark.one_directory

DIRECTORIES = pathlib.Path(__file__).with_name("directories")
RELEASES = ["0.4.0", "0.5.0"]
CONFIG = merged(SMALL_SIZES, {"scm": {"coding_delay": "0s"}})
USER_KEY = ("KEPTUSERKEY000000001", "the secret of the kept user")
CUSTOMER_KEY = {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": "k" * 32}
OWNED_KEY = {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": "owned"}
RETAINED_UNTIL = datetime.datetime(2099, 1, 1, tzinfo=datetime.UTC)
# It compresses well, and is long enough for erasure coding.
LONG = pattern(997) * 2200


def fill(store):
    root = Caller(store)
    s3 = root.s3
    s3.create_bucket(Bucket="kept")
    s3.put_object(Bucket="kept", Key="plain", Body=b"plain", Tagging="a=b", Metadata={"c": "d"})
    s3.put_object(Bucket="kept", Key="long", Body=LONG)
    put_by_upload(s3, "kept", "parts", LONG[:200_000])
    s3.put_object(Bucket="kept", Key="sealed", Body=b"sealed", ServerSideEncryption="AES256")
    s3.put_object(Bucket="kept", Key="own-key", Body=b"own key", **CUSTOMER_KEY)
    for key in ("shared-1", "shared-2"):
        s3.copy_object(Bucket="kept", Key=key, CopySource="kept/long")
    s3.delete_object(Bucket="kept", Key="shared-1")
    upload = s3.create_multipart_upload(Bucket="kept", Key="open")["UploadId"]
    s3.upload_part(Bucket="kept", Key="open", UploadId=upload, PartNumber=1, Body=b"open")

    s3.create_bucket(Bucket="locked", ObjectLockEnabledForBucket=True)
    retention = {"ObjectLockMode": "COMPLIANCE", "ObjectLockRetainUntilDate": RETAINED_UNTIL}
    s3.put_object(Bucket="locked", Key="k", Body=b"first", **retention)
    s3.put_object(Bucket="locked", Key="k", Body=b"second", ObjectLockLegalHoldStatus="ON")
    s3.delete_object(Bucket="locked", Key="k")

    key = dict(zip(("access_key", "secret_key"), USER_KEY))
    root.operate("POST", "imported-access-keys", {"user": "reader", **key})
    reads = document(allow("s3:GetObject", "arn:aws:s3:::kept/*"))
    root.iam.put_user_policy(UserName="reader", PolicyName="own", PolicyDocument=reads)
    alt = Caller(store, ALT_ACCESS_KEY, ALT_SECRET_KEY).s3
    alt.create_bucket(Bucket="of-alt")
    alt.put_object(Bucket="of-alt", Key="k", Body=b"of alt")

    # Nobody listens there, so the events stay in the journal.
    target = Target.named(store, "kept")
    target.arn = json.loads(target.command("set", "http://127.0.0.1:9/events", "--json"))["arn"]
    s3.create_bucket(Bucket="noted")
    notify(s3, "noted", target.rule())
    for key in "abc":
        s3.put_object(Bucket="noted", Key=key, Body=key.encode())


def check(store):
    s3 = Caller(store).s3
    expected = {"long": LONG, "parts": LONG[:200_000], "sealed": b"sealed", "shared-2": LONG}
    assert [key for key, body in expected.items() if body_of(s3, "kept", key) != body] == []
    assert body_of(s3, "kept", "own-key", **CUSTOMER_KEY) == b"own key"
    plain = s3.get_object(Bucket="kept", Key="plain")
    assert (plain["Body"].read(), plain["Metadata"], plain["TagCount"]) == (b"plain", {"c": "d"}, 1)
    assert [body_of(s3, "noted", key) for key in "abc"] == [b"a", b"b", b"c"]

    listed = s3.list_object_versions(Bucket="locked")
    assert [marker["IsLatest"] for marker in listed["DeleteMarkers"]] == [True]
    for version, body in zip(listed["Versions"], [b"second", b"first"], strict=True):
        named = {"Bucket": "locked", "Key": "k", "VersionId": version["VersionId"]}
        assert s3.get_object(**named)["Body"].read() == body
        assert refusal(s3.delete_object, **named) == DENIED

    user = Caller(store, *USER_KEY)
    assert (user.reads("kept", "plain"), user.writes("kept")) == (OK, DENIED)
    alt = Caller(store, ALT_ACCESS_KEY, ALT_SECRET_KEY).s3
    assert body_of(alt, "of-alt", "k") == b"of alt"
    assert alt.list_buckets()["Owner"] == {"ID": ALT_ID, "DisplayName": "A. Lt"}


class JoinedNodes:
    """Nodes that have joined one another. Their records name their addresses, so each store has its
    own port, and tests of the same store take turns.
    """

    def __init__(self, directory, port, count):
        self.directory, self.port = directory, port
        self.lock = pathlib.Path(tempfile.gettempdir(), f"ferrozone-port-{port}.lock").open("w")
        fcntl.flock(self.lock, fcntl.LOCK_EX)
        self.hosts = [f"127.0.49.{number + 1}" for number in range(count)]
        self.endpoint, self.admin = (f"http://{self.hosts[0]}:{port + at}" for at in (0, 1))
        self.address, self.processes = (self.hosts[0], port), []
        self.programs = dict.fromkeys(self.hosts, servers.binary())
        self.environment = {
            "FERROZONE_ROOT_USER": servers.ROOT_ACCESS_KEY,
            "FERROZONE_ROOT_PASSWORD": servers.ROOT_SECRET_KEY,
            "FERROZONE_S3__CUSTOMER_KEYS_WITHOUT_TLS": "true",
            **{
                f"FERROZONE_{section}__{key}".upper(): value
                for section, keys in CONFIG.items()
                for key, value in keys.items()
            },
        }

    def operated_by(self):
        return ["--data-dir", str(self.directory / "data" / self.hosts[0])]

    def launch(self, host):
        peers = ",".join(f"{it}:{self.port + 2}" for it in self.hosts)
        words = ["server", self.directory / "data" / host, "--advertise", f"{host}:{self.port + 2}"]
        words += ["--peers", peers, "--join", "s" * 32]
        with open(self.directory / "server.log", "ab") as log:
            command = [self.programs[host], *words]
            return subprocess.Popen(command, stdout=log, stderr=log, env=self.environment)

    def start(self):
        self.processes = [self.launch(host) for host in self.hosts]
        self.wait_until_ready()

    def restart(self, number, program):
        self.processes[number].terminate()
        assert self.processes[number].wait(60) == 0
        self.programs[self.hosts[number]] = program
        self.processes[number] = self.launch(self.hosts[number])
        self.wait_until_ready("caught-up")

    def wait_until_ready(self, check="ready"):
        def is_ready():
            assert all(process.poll() is None for process in self.processes), self.log()[-3000:]
            urls = (f"http://{host}:{self.port + 1}" for host in self.hosts)
            return all(servers.is_ready(url, check) for url in urls)

        wait_until("all nodes", is_ready, DEADLINE_S)

    def add_om_group(self):
        """Gives three nodes to each of two OM groups."""
        names = [f"{host}-{self.port + 2}" for host in self.hosts]
        for words in (["move", "0", "--nodes", names[:3]], ["add", "--nodes", names[3:]]):
            words[-1] = ",".join(words[-1])
            is_done = lambda words=words: run(self, "om-group", *words).returncode == 0
            wait_until(f"om-group {words[0]}", is_done, DEADLINE_S, pause_s=1)

    def wait_for_om_groups(self):
        """Returns the rows of `om-group list` once each group answers."""

        def listed():
            done = run(self, "om-group", "list", "--json")
            groups = json.loads(done.stdout) if done.returncode == 0 else []
            return all(group["buckets"] is not None for group in groups) and groups

        return wait_until("an answer of every group", listed, DEADLINE_S, pause_s=0.2)

    def log(self):
        return (self.directory / "server.log").read_text(errors="replace")

    def stop(self):
        for process in self.processes:
            process.terminate()
        assert [process.wait(60) for process in self.processes] == [0] * len(self.hosts)

    def kill(self):
        for process in self.processes:
            process.kill()
        for process in self.processes:
            process.wait()

    def end(self):
        self.kill()
        self.lock.close()


@pytest.fixture
def make_store(tmp_path):
    made = types.SimpleNamespace(store=None)

    def make(shape, end="stopped"):
        config = merged(CONFIG, {"s3": {"customer_keys_without_tls": True}})
        if shape == "joined":
            made.store = JoinedNodes(tmp_path, 7920 if end == "stopped" else 7930, 3)
        elif shape == "om-groups":
            made.store = JoinedNodes(tmp_path, 7900 if end == "stopped" else 7910, 6)
        elif shape == "disks":
            made.store = DiskServer(tmp_path, [tmp_path / f"data/d{n}" for n in range(6)], config)
        else:
            made.store = Server(tmp_path, config)
        return made.store

    yield make
    made.store.end()


def unpack(store, name):
    archive = DIRECTORIES / f"{name}.tar.xz"
    subprocess.run(["tar", "-xf", archive, "--no-same-owner", "-C", store.directory], check=True)
    return store


def keep(store, release, shape, end):
    """Writes a store with the binary under test, which must be that release."""
    version = subprocess.check_output([servers.binary(), "--version"], text=True)
    assert release in version.split()
    store.start()
    if shape == "om-groups":
        store.add_om_group()
        store.wait_for_om_groups()
    fill_more(store)
    check(store)

    store.stop() if end == "stopped" else store.kill()
    archive = DIRECTORIES / f"{release}-{shape}-{end}.tar.xz"
    subprocess.run(["tar", "-cSJf", archive, "-C", store.directory, "data"], check=True)


def slow(*values):
    return [pytest.param(value, marks=pytest.mark.slow) for value in values]


@pytest.mark.parametrize("end", ["stopped", "killed"])
@pytest.mark.parametrize("shape", ["directory", *slow("disks", "joined", "om-groups")])
@pytest.mark.parametrize("release", RELEASES)
def test_a_store_of_a_release_opens(make_store, make_webhook, release, shape, end):
    store = make_store(shape, end)
    if os.environ.get("FERROZONE_KEEP_STORES"):
        return keep(store, release, shape, end)

    unpack(store, f"{release}-{shape}-{end}").start()
    if shape == "om-groups":
        assert [group["keys"] > 0 for group in store.wait_for_om_groups()] == [True, True]
    check(store)
    s3 = Caller(store).s3
    assert body_of(s3, "snapped", "renamed") == body_of(s3, "linked", "k") == b"old"
    assert body_of(s3, "snapped", "owned") == b"owned"
    alt = Caller(store, ALT_ACCESS_KEY, ALT_SECRET_KEY)
    assert alt.writes("of-alt", "new", **OWNED_KEY) == (400, "KMS.NotFoundException")
    check_that_work_goes_on(store, make_webhook())


@pytest.mark.slow
def test_a_cluster_of_the_last_release_is_upgraded_node_by_node(make_store, make_webhook):
    store = unpack(make_store("joined"), f"{RELEASES[-1]}-joined-stopped")
    store.start()
    level = lambda: json.loads(admin(store, "upgrade", "status", "--json"))["om_level"]
    before = level()

    for number in range(len(store.hosts)):
        store.restart(number, servers.next_binary())
        check(store)
    assert level() == before

    wait_until("the upgrade", lambda: run(store, "upgrade", "finalize").returncode == 0, DEADLINE_S)
    check(store)
    check_that_work_goes_on(store, make_webhook(), before + 1)


@pytest.mark.slow
def test_the_nodes_of_an_upgraded_cluster_get_records_and_no_data_is_copied(make_store):
    store = unpack(make_store("joined"), "0.4.0-joined-stopped")
    containers = lambda: {path: path.stat().st_ino for path in store.directory.rglob("*.container")}
    before = containers()

    def records():
        nodes = json.loads(admin(store, "node", "list", "--json"))
        return all(node["node"]["roles"] and node["disks"][0]["owner"] for node in nodes) and nodes

    store.start()
    nodes = wait_until("the records", records, DEADLINE_S)
    addresses = [f"{host}:{store.port + 2}" for host in store.hosts]
    assert sorted(node["node"]["address"] for node in nodes) == addresses
    assert len({node["node"]["id"] for node in nodes}) == 3
    for node in nodes:
        assert [disk["owner"] for disk in node["disks"]] == [node["node"]["id"]]
        assert sorted(node["groups"]) == ["om", "scm"]

    # Status is healthy only once SCM has judged every container.
    is_settled = lambda: not any("container" in it["code"] for it in problems(store))
    wait_until("containers that need nothing", is_settled, DEADLINE_S)
    check(store)
    assert len(before) >= 3 and containers() == before


@pytest.mark.slow
def test_a_node_that_was_lost_before_the_upgrade_is_replaced_at_its_address(make_store):
    store = unpack(make_store("joined"), "0.4.0-joined-stopped")
    store.environment |= {"FERROZONE_SCM__STALE_AFTER": "3s", "FERROZONE_SCM__DEAD_AFTER": "6s"}
    lost = store.hosts[2]
    shutil.rmtree(store.directory / "data" / lost)

    store.start()
    nodes = lambda: [it["node"] for it in json.loads(admin(store, "node", "list", "--json"))]
    has_both = lambda: sorted(it["liveness"] for it in nodes()) == ["dead", "live", "live", "live"]
    wait_until("the lost node beside its successor", has_both, DEADLINE_S)
    assert "has replaced" in admin(store, "node", "replace", f"{lost}-{store.port + 2}")
    assert [len(node["datanodes"]) for node in nodes()] == [1, 1, 1]
    check(store)


def fill_more(store):
    """Writes what `fill` does, and what the upgraded stores lack."""
    root = Caller(store)
    key = {"access_key": ALT_ACCESS_KEY, "secret_key": ALT_SECRET_KEY}
    root.operate(
        "POST", "imported-accounts", {"canonical_id": ALT_ID, "name": "A. Lt", "keys": [key]}
    )
    fill(store)
    root.operate("POST", "cluster-key/rotate", {})
    root.operate("PUT", "encryption-keys/owned", {"change": "create"})

    root.s3.create_bucket(Bucket="snapped")
    root.s3.put_object(Bucket="snapped", Key="k", Body=b"old")
    snapshots = Snapshots(root, "snapped")
    snapshots.call("create", "first")
    snapshots.call("link", "first", bucket="linked")
    root.s3.rename_object(Bucket="snapped", Key="renamed", RenameSource="k")
    root.s3.put_object(Bucket="snapped", Key="owned", Body=b"owned", **OWNED_KEY)


def check_that_work_goes_on(store, webhook, level=7):
    assert json.loads(admin(store, "upgrade", "status", "--json"))["om_level"] == level
    s3 = Caller(store).s3
    (upload,) = s3.list_multipart_uploads(Bucket="kept")["Uploads"]
    named = {"Bucket": "kept", "Key": "open", "UploadId": upload["UploadId"]}
    (part,) = s3.list_parts(**named)["Parts"]
    parts = {"Parts": [{"PartNumber": 1, "ETag": part["ETag"]}]}
    assert outcome(s3.complete_multipart_upload, **named, MultipartUpload=parts) == OK
    Target.named(store, "kept").command("set", webhook.url)
    assert sorted(map(key_of, webhook.wait_for(3, DEADLINE_S))) == ["a", "b", "c"]

    store.kill()
    store.start()
    check(store)
    assert body_of(Caller(store).s3, "kept", "open") == b"open"
    is_whole = lambda: all(problem["severity"] != "critical" for problem in problems(store))
    wait_until("a status without critical problems", is_whole, DEADLINE_S)


@pytest.mark.parametrize("shape", ["directory", *slow("disks")])
def test_a_store_that_version_0_4_has_upgraded_opens(make_store, make_webhook, shape):
    store = unpack(make_store(shape), f"0.4.0-upgraded-{shape}").start()
    check(store)
    check_that_work_goes_on(store, make_webhook())


@pytest.mark.parametrize("deleted, kept", [("long", "shared-2"), ("shared-2", "long")])
def test_a_legacy_copy_keeps_the_blocks_that_it_shares(make_store, deleted, kept):
    """The two keys share their blocks through the reference counts of `block_ref`."""
    store = unpack(make_store("directory"), "0.4.0-upgraded-directory").start()
    (container,) = store.data.glob("disk1/*.container")
    allocated = lambda: container.stat().st_blocks * 512 if container.exists() else 0
    before = allocated()

    # Blocks are reclaimed in order, so the later deletion shows when the first one is complete.
    for key in (deleted, "parts"):
        Caller(store).s3.delete_object(Bucket="kept", Key=key)
    wait_until("the space of `parts`", lambda: before - allocated() >= 190_000, DEADLINE_S)
    store.kill()
    s3 = Caller(store.start()).s3
    assert body_of(s3, "kept", kept) == LONG and before - allocated() < len(LONG)

    s3.delete_object(Bucket="kept", Key=kept)
    wait_until("the shared space", lambda: before - allocated() >= len(LONG), DEADLINE_S)


@pytest.mark.slow
def test_new_voters_of_an_upgraded_store_skip_the_obsolete_commands(make_store):
    """The log still starts with commands that this version cannot apply."""
    store = unpack(make_store("directory"), "0.4.0-upgraded-directory").start()
    store.stop()

    grown = make_store("disks")
    grown.disks = [store.data, *(store.directory / f"new{number}" for number in (1, 2))]
    grown.start().wait_for_redundancy(grown.disks)
    assert "a snapshot is installed" in grown.log() and "before 0.4.0" not in grown.log()
    check(grown)


def test_an_upgraded_store_rebuilds_its_state_from_the_automatic_backup(make_store):
    store = unpack(make_store("directory"), "0.4.0-upgraded-directory")
    for group in ("om", "scm"):
        (store.data / group / "state.redb").write_bytes(bytes(8192))

    check(store.start())
    assert store.log().count("was rebuilt from its backup") == 2


def test_an_automatic_backup_from_before_the_upgrade_is_replaced(make_store):
    store = unpack(make_store("directory"), "0.4.0-upgraded-directory")
    snapshots = lambda: list(store.data.glob("backup-om/snapshot.*.*"))
    (old,), (obsolete,) = snapshots(), store.data.glob("before-upgrade/*-om.backup")
    old.write_bytes(obsolete.read_bytes())

    store.start()
    wait_until("a new snapshot", lambda: snapshots() and old not in snapshots(), DEADLINE_S)
    store.stop()
    (store.data / "om/state.redb").write_bytes(bytes(8192))
    check(store.start())
