"""A cluster works for two hours with most features at once, while one fault follows another.

`FERROZONE_SOAK_MINUTES` changes the duration. Each fault happens at least once.
"""

import collections
import concurrent.futures
import contextlib
import itertools
import json
import os
import pathlib
import random
import re
import shutil
import signal
import statistics
import threading
import time

import pytest

from harness.clients import client_of, keys_of, put
from harness.damage import flip
from harness.iam import Caller
from harness.replicas import listing
from harness.server import REGION, ROOT_ACCESS_KEY, ROOT_SECRET_KEY
from harness.snapshots import Snapshots
from harness.waiting import wait_until
from soak.loads import CheckedLoad, Rclone, Restic, differences

SECONDS = 60 * float(os.environ.get("FERROZONE_SOAK_MINUTES", 120))
DEADLINE_S = 600
# What a killed gateway has written stays until its session ends, after at most 12 minutes.
SPACE_DEADLINE_S = 1000
MIB = 1 << 20
# Its header, its seal, and the file system's own pages.
EMPTY_CONTAINER_BYTES = 16 << 10
# These first rounds write objects that must outlast all later faults.
KEEPING_ROUNDS = 12
DISKS = ["data", "d2", "d3"]
# An eighth of this limit is the cache of container files. As with OM's cache, a larger one would
# still be filling at the end. This one also has to evict files while they are in use.
OPEN_FILES_MAX = 512
SETTINGS = {
    "FERROZONE_ROOT_USER": ROOT_ACCESS_KEY,
    "FERROZONE_ROOT_PASSWORD": ROOT_SECRET_KEY,
    # A larger cache would still be filling at the end, which looks like a leak.
    "FERROZONE_OM__CACHE": "4MiB",
    "FERROZONE_OM__DELETE_GRACE": "30s",
    "FERROZONE_OM__LIFECYCLE_DAY": "10s",
    "FERROZONE_SCM__CODING_DELAY": "5s",
    # A node that is killed or paused returns before this.
    "FERROZONE_SCM__DEAD_AFTER": "40s",
}

pytestmark = [pytest.mark.clients, pytest.mark.slow, pytest.mark.timeout(SECONDS + 3600)]


class Cluster:
    """Nodes with three disks each. Only the rolling restart ends the first node's process."""

    def __init__(self, hosts):
        for node in hosts:
            node.where["env"] |= SETTINGS
            line = node.line.replace("data", " ".join(DISKS))
            node.line = f"prlimit --nofile={OPEN_FILES_MAX} {line}"
        self.nodes, self.first, self.spares = hosts[:3], hosts[0], hosts[3:]
        token = self.first.start().token()
        for node in self.nodes[1:]:
            node.start(f"--join {token}")
        self.first.wait_for_voters(3)
        self.wait_until_safe()
        self.clients = [client_of(node) for node in self.nodes]

    def wait_until_safe(self):
        is_safe = lambda: "Tolerates 1 stopped node" in self.first.run("ferrozone status").stdout
        try:
            wait_until("redundancy", is_safe, DEADLINE_S, 1)
        except AssertionError:
            pytest.fail(self.first.run("ferrozone status").stdout)

    def listed(self):
        """Returns all containers. After an hour, the first pages have only deleted ones."""
        items, after = [], "0"
        while after:
            page = json.loads(self.first(f"ferrozone admin container list --json --after {after}"))
            items, after = items + page["items"], page.get("next")
        return items

    def containers(self):
        return [file for node in self.nodes for file in node.home.rglob("*.container")]

    def kill(self):
        node = random.choice(self.nodes[1:])
        node.kill()
        time.sleep(random.uniform(0, 15))
        node.start()

    def pause(self):
        process = random.choice(self.nodes).processes[-1]
        process.send_signal(signal.SIGSTOP)
        time.sleep(random.uniform(1, 15))
        process.send_signal(signal.SIGCONT)

    def lose_a_disk(self):
        node = random.choice(self.nodes)
        disk = node.home / random.choice(DISKS[1:])
        shutil.rmtree(disk.rename(node.home / "lost"), ignore_errors=True)
        disk.mkdir()
        node.sees("ferrozone status", "is offline")
        node(f"ferrozone disk replace {disk.name}")
        wait_until("the replacement", lambda: not (disk / "replace").exists(), DEADLINE_S)

    def rot(self):
        """Flips some bits in the containers of one disk, and has the scrub repair them."""
        disk = random.choice(self.nodes).home / random.choice(DISKS)
        for file in list(disk.rglob("*.container"))[:8]:
            with contextlib.suppress(FileNotFoundError):
                content = file.read_bytes()
                tried = random.sample(range(len(content)), min(len(content), 1000))
                for offset in [it for it in tried if content[it]][:2]:
                    flip(file, offset)
        self.scrub()

    def scrub(self):
        def is_intact():
            done = self.first.run("ferrozone admin scrub start --wait --wait-seconds 100")
            assert done.returncode != 11, f"data cannot be read: {done.stdout}"
            return done.returncode == 0

        wait_until("a scrub that finds all intact", is_intact, DEADLINE_S)

    def join(self):
        self.nodes.append(self.spares.pop().start(f"--join {self.first.token()}"))

    def replace_a_node(self):
        """Replaces a working node that has data, metadata and clients."""
        old, new = self.nodes[2], self.spares.pop().start(f"--join {self.first.token()}")

        def is_replaced():
            done = self.first.run(f"ferrozone node replace {old.ip} {new.ip} --wait-seconds 100")
            assert done.returncode in (0, 6), (done.stdout, done.stderr)
            return done.returncode == 0

        wait_until("the replacement", is_replaced, DEADLINE_S)
        assert old.processes[-1].wait(DEADLINE_S) == 78
        self.nodes[2], self.clients[2] = new, client_of(new)

    def rotate_the_key(self):
        self.first("ferrozone cluster rotate-key")

    def restart_one_by_one(self):
        for node in self.nodes:
            node.processes[-1].terminate()
            assert node.processes[-1].wait(DEADLINE_S) == 0
            node.start()
            self.wait_until_safe()


def kind_of(descriptor):
    """Returns a word such as `socket` or `.container (deleted)`."""
    try:
        target = descriptor.readlink()
    except FileNotFoundError:
        return "closed"
    return target.suffix or re.sub(r"[-:\d].*", "", target.name)


class Usage:
    """Samples the resident bytes and the descriptors of a node's process."""

    def __init__(self, node):
        self.node, self.samples = node, {}

    def folder(self):
        return pathlib.Path(f"/proc/{self.node.processes[-1].pid}")

    def sample(self):
        pages = int((self.folder() / "statm").read_text().split()[1])
        kinds = collections.Counter(map(kind_of, (self.folder() / "fd").iterdir()))
        return pages * os.sysconf("SC_PAGE_SIZE"), kinds.total(), kinds

    def run(self, ended):
        while not ended.wait(2):
            with contextlib.suppress(OSError):
                self.samples.setdefault(self.folder(), []).append(self.sample())

    def check(self):
        """Checks that usage grows by at most 5 % in the second half of the last process's life."""
        *_, samples = self.samples.values()
        sixth = len(samples) // 6
        for resident, _, kinds in samples[:: max(1, sixth // 2)]:
            print(f"{resident // MIB} MiB, descriptors: {dict(kinds.most_common())}")

        growing = []
        for at, what in enumerate(["bytes", "descriptors"]):
            values = [sample[at] for sample in samples]
            medians = [statistics.median(values[n * sixth :][:sixth]) for n in range(6)]
            print(f"{what} in each sixth: {medians}")
            if max(medians[3:]) > 1.05 * medians[3]:
                growing.append(what)
        assert not growing, f"its {' and '.join(growing)} do not level off"

    def check_at_rest(self):
        """Waits until the emptied node has no more descriptors than in the first quarter."""
        *_, samples = self.samples.values()
        early = statistics.median(kinds.total() for *_, kinds in samples[: len(samples) // 4])

        def has_as_few():
            *_, kinds = self.sample()
            print(f"{kinds.total()} descriptors at rest, {early:.0f} in the first quarter")
            return kinds.total() <= early

        wait_until("as few descriptors as at first", has_as_few, SPACE_DEADLINE_S, 10)


def make_buckets(cluster, remote):
    first, s3 = cluster.first, Caller(cluster.first).s3
    for bucket in ("plain", "encrypted", "versioned", "expiring", "restic", "rclone"):
        s3.create_bucket(Bucket=bucket)
    Caller(remote).s3.create_bucket(Bucket="replica")

    first("ferrozone admin encryption-key create soak")
    by_key = {"SSEAlgorithm": "aws:kms", "KMSMasterKeyID": "soak"}
    rules = {"Rules": [{"ApplyServerSideEncryptionByDefault": by_key}]}
    s3.put_bucket_encryption(Bucket="encrypted", ServerSideEncryptionConfiguration=rules)

    keys = f"TARGET_ACCESS_KEY_ID={ROOT_ACCESS_KEY} TARGET_SECRET_ACCESS_KEY={ROOT_SECRET_KEY}"
    first(f"{keys} ferrozone bucket replication s3://versioned --to {remote.endpoint}/replica")
    for bucket, action in {
        "versioned": {"NoncurrentVersionExpiration": {"NoncurrentDays": 3}},
        "expiring": {"Expiration": {"Days": 1}},
    }.items():
        rules = {"Rules": [{"Status": "Enabled", "Filter": {}, **action}]}
        s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration=rules)


def make_programs(node, directory):
    remote = {"TYPE": "s3", "PROVIDER": "Other", "ENV_AUTH": "true", "ENDPOINT": node.endpoint}
    environment = {f"RCLONE_CONFIG_FZ_{name}": value for name, value in remote.items()} | {
        "RCLONE_S3_UPLOAD_CUTOFF": "5Mi",
        "RESTIC_REPOSITORY": f"s3:{node.endpoint}/restic",
        "RESTIC_PASSWORD": "a password for a test",
        "AWS_ACCESS_KEY_ID": ROOT_ACCESS_KEY,
        "AWS_SECRET_ACCESS_KEY": ROOT_SECRET_KEY,
        "AWS_DEFAULT_REGION": REGION,
        "HOME": str(directory),
        "PATH": os.environ["PATH"],
    }
    restic = Restic("restic", directory, environment)
    restic.succeeds("init")
    return [restic, Rclone("rclone", directory, environment)]


def patiently(action, *words, **more):
    """Repeats a step that is safe to repeat, because the effects of a fault may linger."""
    for _ in range(5):
        try:
            return action(*words, **more)
        except Exception as error:
            print(f"repeating after: {error!r}")
            time.sleep(2)
    return action(*words, **more)


@contextlib.contextmanager
def snapshot_of(root, load, name):
    """Takes a snapshot of a load's bucket. Afterwards it must still be as the bucket was."""
    snapshots = Snapshots(root, load.name)
    with load.lock:
        link, model = snapshots.take(name), dict(load.model)
    yield
    assert not patiently(differences, root.s3, link, model)
    snapshots.call("delete", name)


def empty(s3, bucket):
    for upload in s3.list_multipart_uploads(Bucket=bucket).get("Uploads", []):
        s3.abort_multipart_upload(Bucket=bucket, Key=upload["Key"], UploadId=upload["UploadId"])
    for version in itertools.chain(*listing(s3, bucket)):
        s3.delete_object(Bucket=bucket, Key=version["Key"], VersionId=version["VersionId"])


def check_that_space_returns(cluster, s3):
    for bucket in s3.list_buckets()["Buckets"]:
        empty(s3, bucket["Name"])

    def is_free():
        # An open container keeps space for its next blocks.
        for found in cluster.listed():
            if found["state"] == "Open":
                cluster.first.run(f"ferrozone admin container close {found['container']}")
        cluster.first.run("ferrozone admin reconcile start --wait")
        with contextlib.suppress(FileNotFoundError):
            used = [file.stat().st_blocks * 512 for file in cluster.containers()]
            print(f"{len(used)} container files take {sum(used)} bytes", flush=True)
            return all(it <= EMPTY_CONTAINER_BYTES for it in used)

    try:
        wait_until("containers without data", is_free, SPACE_DEADLINE_S, 10)
    except AssertionError:
        sizes = {str(file): file.stat().st_blocks * 512 for file in cluster.containers()}
        left = {file: size for file, size in sizes.items() if size > EMPTY_CONTAINER_BYTES}
        print(json.dumps(cluster.listed()), cluster.first.run("ferrozone status").stdout)
        pytest.fail(f"these files keep their space: {left}")


def test_nothing_is_lost_or_wrong_or_leaked(hosts, make_server, tmp_path):
    cluster, remote = Cluster(hosts), make_server().start()
    make_buckets(cluster, remote)
    root, clients = Caller(cluster.first), cluster.clients
    checked = [CheckedLoad(bucket, clients) for bucket in ("plain", "encrypted", "versioned")]
    programs, usage = make_programs(cluster.first, tmp_path), Usage(cluster.first)

    repeated = [cluster.kill, cluster.rot, cluster.pause, cluster.lose_a_disk]
    start, ended = time.monotonic(), threading.Event()

    def faults():
        yield from [cluster.restart_one_by_one, *repeated]
        yield from [cluster.join, cluster.replace_a_node, cluster.rotate_the_key]
        while time.monotonic() < start + SECONDS:
            yield random.choice(repeated)

    with concurrent.futures.ThreadPoolExecutor(8) as pool, contextlib.ExitStack() as stack:
        stack.callback(ended.set)
        running = [pool.submit(it.run, ended) for it in (*checked, *programs, usage)]
        for number, fault in enumerate(faults()):
            elapsed, files = time.monotonic() - start, len(cluster.containers())
            print(f"{elapsed:5.0f} s, {files} container files: {fault.__name__}", flush=True)
            patiently(put, root.s3, "expiring", f"key{number}", os.urandom(100_000))
            for load in checked if number < KEEPING_ROUNDS else []:
                patiently(load.keep, root.s3, f"kept{number}")
            with snapshot_of(root, checked[number % 2], f"round{number}"):
                fault()
                time.sleep(10)
                cluster.wait_until_safe()
            [it.result() for it in running if it.done()]
    [it.result() for it in running]

    for load in (*checked, *programs):
        print(f"{load.name}: {load.served} steps were served, and {load.refused} were not")
        assert load.served > load.refused
    for load in checked:
        assert not differences(root.s3, load.name, load.model)
    for program in programs:
        program.verify()
    is_replicated = lambda: not differences(Caller(remote).s3, "replica", checked[2].model)
    wait_until("the replication", is_replicated, DEADLINE_S, 2)
    wait_until("the expiry", lambda: not keys_of(root.s3, "expiring"), DEADLINE_S, 2)
    assert any(it["replication"].startswith("rs-") for it in cluster.listed()), "nothing is coded"
    damaged = sum(node.log().count("stored block is damaged") for node in hosts)
    print(f"{damaged} blocks were found damaged")
    assert damaged, "the rot has hit no live block"
    cluster.scrub()

    try:
        usage.check()
    finally:
        check_that_space_returns(cluster, root.s3)
    usage.check_at_rest()
    assert not [node.ip for node in hosts if "panicked" in node.log()]
