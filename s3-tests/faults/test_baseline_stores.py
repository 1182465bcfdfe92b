"""Stores that versions 0.3.0 and 0.4.0 wrote open, and all that they hold reads back.

The stores are in `directories/`. CONTRIBUTING.md says how they were made. They cannot change, so
neither can `fill` and `fill_more`.
"""

import datetime
import json
import os
import pathlib
import subprocess
import types

import pytest

from harness import server as servers
from harness.admin import admin, problems
from harness.clients import body_of, pattern, put_by_upload, refusal
from harness.disk_set import DEADLINE_S, DiskServer
from harness.iam import DENIED, OK, Caller, allow, document, outcome
from harness.server import ALT_ACCESS_KEY, ALT_ID, ALT_SECRET_KEY, SMALL_SIZES, Server, merged
from harness.snapshots import Snapshots
from harness.targets import Target, key_of, notify
from harness.waiting import wait_until

pytestmark = pytest.mark.one_directory

DIRECTORIES = pathlib.Path(__file__).with_name("directories")
CONFIG = merged(SMALL_SIZES, {"scm": {"coding_delay": "0s"}})
USER_KEY = ("KEPTUSERKEY000000001", "the secret of the kept user")
CUSTOMER_KEY = {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": "k" * 32}
OWNED_KEY = {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": "owned"}
RETAINED_UNTIL = datetime.datetime(2099, 1, 1, tzinfo=datetime.UTC)
# It compresses well, and is long enough for erasure coding.
LONG = pattern(997) * 2200
OLD_USERS = f"""
[[users]]
id = "{ALT_ID}"
display_name = "A. Lt"
email = "alt@example.com"
access_key = "{ALT_ACCESS_KEY}"
secret_key = "{ALT_SECRET_KEY}"
"""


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


class ThreeNodes:
    """Nodes with all roles. Their files name their addresses, so each store has its own port."""

    def __init__(self, directory, port):
        self.directory, self.port = directory, port
        self.hosts = [f"127.0.49.{number}" for number in (1, 2, 3)]
        self.endpoint, self.admin = (f"http://{self.hosts[0]}:{port + at}" for at in (0, 1))
        self.address, self.processes = (self.hosts[0], port), []
        self.environment = {
            "FERROZONE_ROOT_USER": servers.ROOT_ACCESS_KEY,
            "FERROZONE_ROOT_PASSWORD": servers.ROOT_SECRET_KEY,
            **{
                f"FERROZONE_{section}__{key}".upper(): value
                for section, keys in CONFIG.items()
                for key, value in keys.items()
            },
        }

    def init(self):
        hosts = ",".join(f"{host}:{self.port + 2}" for host in self.hosts)
        words = ["cluster", "init", "--hosts", hosts, "--out", self.directory / "data"]
        subprocess.run([servers.binary(), *words], check=True, capture_output=True)

    def files(self):
        return sorted(self.directory.glob("data/*/node.toml"))

    def operated_by(self):
        return ["--config", str(self.files()[0])]

    def commands(self):
        return [[servers.binary(), "server", "--config", file] for file in self.files()]

    def start(self):
        environment = self.environment | {"FERROZONE_S3__CUSTOMER_KEYS_WITHOUT_TLS": "true"}
        with open(self.directory / "server.log", "ab") as log:
            self.processes = [
                subprocess.Popen(one, stdout=log, stderr=log, env=environment)
                for one in self.commands()
            ]

        def is_ready():
            assert all(process.poll() is None for process in self.processes), self.log()[-3000:]
            return all(servers.is_ready(f"http://{host}:{self.port + 1}") for host in self.hosts)

        wait_until("all nodes", is_ready, DEADLINE_S)

    def log(self):
        return (self.directory / "server.log").read_text(errors="replace")

    def stop(self):
        for process in self.processes:
            process.terminate()
        assert [process.wait(60) for process in self.processes] == [0, 0, 0]

    def kill(self):
        for process in self.processes:
            process.kill()
        for process in self.processes:
            process.wait()

    end = kill


class JoinedNodes(ThreeNodes):
    """Nodes that have joined one another."""

    def operated_by(self):
        return ["--data-dir", str(self.directory / "data" / self.hosts[0])]

    def commands(self):
        peers = [f"{host}:{self.port + 2}" for host in self.hosts]
        joining = ["--peers", ",".join(peers), "--join", "s" * 32]
        return [
            [
                servers.binary(),
                "server",
                self.directory / "data" / host,
                "--advertise",
                peer,
                *joining,
            ]
            for host, peer in zip(self.hosts, peers)
        ]


@pytest.fixture
def make_store(tmp_path):
    made = types.SimpleNamespace(store=None)

    def make(shape, end):
        config = merged(CONFIG, {"s3": {"customer_keys_without_tls": True}})
        if shape == "nodes":
            made.store = ThreeNodes(tmp_path, 7900 if end == "stopped" else 7910)
        elif shape == "joined":
            made.store = JoinedNodes(tmp_path, 7920 if end == "stopped" else 7930)
        elif shape == "disks":
            made.store = DiskServer(tmp_path, [tmp_path / f"data/d{n}" for n in range(6)], config)
        else:
            made.store = Server(tmp_path, config)
        return made.store

    yield make
    made.store.end()


def keep(store, end, archive):
    """Writes a store with the program under test, which must be 0.3.0."""
    if isinstance(store, ThreeNodes):
        store.init()
    for file in store.files() if isinstance(store, ThreeNodes) else [store.config_path]:
        file.write_text(file.read_text() + OLD_USERS)
    store.start()
    fill(store)
    pack(store, end, archive)


def pack(store, end, archive):
    check(store)
    store.stop() if end == "stopped" else store.kill()
    subprocess.run(["tar", "-cSJf", archive, "-C", store.directory, "data"], check=True)


def replace_users(store):
    """Does what the refusal of `[[users]]` says."""
    if isinstance(store, ThreeNodes):
        for file in store.files():
            file.write_text(file.read_text().replace(OLD_USERS, ""))

    old = store.directory / "old.toml"
    old.write_text(OLD_USERS)
    done = subprocess.run([servers.binary(), "server", "--config", old], capture_output=True)
    said = done.stderr.decode()
    assert done.returncode == 78 and ALT_SECRET_KEY not in said

    (store.directory / "secret-1").write_text(ALT_SECRET_KEY)
    (store.directory / "store.toml").write_text(said[said.index("[accounts.") :])
    store.environment["FERROZONE_PROVISION"] = str(store.directory / "store.toml")


@pytest.mark.parametrize("end", ["stopped", "killed"])
@pytest.mark.parametrize(
    "shape", ["directory", *(pytest.param(it, marks=pytest.mark.slow) for it in ("disks", "nodes"))]
)
def test_a_store_of_the_baseline_opens(make_store, make_webhook, shape, end):
    store, archive = make_store(shape, end), DIRECTORIES / f"0.3.0-{shape}-{end}.tar.xz"
    if os.environ.get("FERROZONE_KEEP_STORES"):
        return keep(store, end, archive)
    subprocess.run(["tar", "-xf", archive, "--no-same-owner", "-C", store.directory], check=True)
    replace_users(store)

    store.start()
    check(store)
    assert json.loads(admin(store, "upgrade", "status", "--json"))["om_level"] == 6
    check_that_work_goes_on(store, make_webhook())


@pytest.mark.parametrize("end", ["stopped", "killed"])
@pytest.mark.parametrize(
    "shape",
    ["directory", *(pytest.param(it, marks=pytest.mark.slow) for it in ("disks", "joined"))],
)
def test_a_store_of_version_0_4_opens(make_store, make_webhook, shape, end):
    store, archive = make_store(shape, end), DIRECTORIES / f"0.4.0-{shape}-{end}.tar.xz"
    if os.environ.get("FERROZONE_KEEP_STORES"):
        store.start()
        fill_more(store)
        return pack(store, end, archive)
    subprocess.run(["tar", "-xf", archive, "--no-same-owner", "-C", store.directory], check=True)

    store.start()
    check(store)
    s3 = Caller(store).s3
    assert body_of(s3, "snapped", "renamed") == body_of(s3, "linked", "k") == b"old"
    assert body_of(s3, "snapped", "owned") == b"owned"
    alt = Caller(store, ALT_ACCESS_KEY, ALT_SECRET_KEY)
    assert alt.writes("of-alt", "new", **OWNED_KEY) == (400, "KMS.NotFoundException")
    check_that_work_goes_on(store, make_webhook())


def fill_more(store):
    """Writes what `fill` does, and what is new in 0.4.0."""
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


def check_that_work_goes_on(store, webhook):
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


def test_the_key_of_a_former_user_works_only_once_it_is_declared(make_store):
    store, archive = make_store("directory", "stopped"), "0.3.0-directory-stopped.tar.xz"
    words = ["tar", "-xf", DIRECTORIES / archive, "--no-same-owner", "-C", store.directory]
    subprocess.run(words, check=True)
    reads = lambda: Caller(store, ALT_ACCESS_KEY, ALT_SECRET_KEY).reads("of-alt", "k")

    store.start()
    assert reads() == (403, "InvalidAccessKeyId")
    store.stop()

    replace_users(store)
    store.start()
    assert reads() == OK
    store.stop()

    # From now on, a start without the file revokes nothing.
    del store.environment["FERROZONE_PROVISION"]
    store.start()
    assert reads() == OK
