"""Events and replicas while senders, leaders and targets are killed."""

import contextlib
import http.client
import itertools
import random
import threading
import time

import pytest

from harness.clients import pattern, put
from harness.cluster import Cluster, kill_together, start_together
from harness.iam import Caller, allow, document, s3_arn
from harness.ports import free_ports
from harness.replicas import contents, listing, replicate, versioned_bucket
from harness.server import Server, repetitions
from harness.targets import Minio, Target, key_of, notify
from harness.waiting import wait_until

pytestmark = pytest.mark.slow

WRITES = repetitions(1600, 4000)
KILLS = 8


class Load:
    """Threads that call `write` with a new number again and again, and count what succeeds."""

    def __init__(self, write, threads):
        self.write, self.done = write, []
        self.numbers, self.stopped = itertools.count(), threading.Event()
        self.threads = [threading.Thread(target=self.run) for _ in range(threads)]

    def __enter__(self):
        for thread in self.threads:
            thread.start()
        return self

    def __exit__(self, *_):
        self.stopped.set()
        for thread in self.threads:
            thread.join()

    def run(self):
        while not self.stopped.is_set():
            try:
                self.done.append(self.write(next(self.numbers)))
            except Exception:
                self.stopped.wait(0.05)

    def wait_for_more(self, count):
        goal = len(self.done) + count
        wait_until(f"{count} more writes", lambda: len(self.done) >= goal, 120 + count / 20)


@pytest.mark.timeout(300 + WRITES // 20)
def test_no_event_is_missing_or_invented_while_gateways_and_leaders_die(tmp_path, make_webhook):
    with contextlib.ExitStack() as stack:
        cluster = Cluster(tmp_path)
        stack.callback(cluster.end)
        s3, gateways = Caller(cluster.start()).s3, cluster.of_role("gateway")
        bucket, webhook = versioned_bucket(cluster), make_webhook()
        target = Target(cluster, webhook.url)
        notify(s3, bucket, target.rule())

        # Unsigned requests let a Python client keep the cluster busy.
        s3.delete_public_access_block(Bucket=bucket)
        to_all = allow(["s3:PutObject", "s3:DeleteObject"], s3_arn(f"{bucket}/*"), Principal="*")
        s3.put_bucket_policy(Bucket=bucket, Policy=document(to_all))
        own = threading.local()

        def write(number):
            connection = getattr(own, "connection", None)
            connection = connection or http.client.HTTPConnection(
                *random.choice(gateways).address, timeout=60
            )
            own.connection, key = None, f"k{random.randrange(WRITES // 8)}"
            connection.request("PUT" if number % 5 else "DELETE", f"/{bucket}/{key}", b"")
            answer = connection.getresponse()
            assert answer.read() == b"" and answer.status in (200, 204)
            own.connection = connection
            return key, answer.headers["x-amz-version-id"]

        with Load(write, 16) as load:
            for kill in range(KILLS):
                load.wait_for_more(WRITES // KILLS)
                # One of the two gateways delivers.
                victims = [[gateways[0]], [cluster.om_leader()], [gateways[1]], gateways][kill % 4]
                kill_together(victims)
                start_together(victims)
        state = target.wait_until_idle(120 + WRITES // 100)
        stored = {(it["Key"], it["VersionId"]) for part in listing(s3, bucket) for it in part}

    records = webhook.first_deliveries()
    assert (state["failures"], state["dropped"]) == (0, 0)
    assert {(key_of(it), it["s3"]["object"]["versionId"]) for it in records} == stored
    assert len(records) == len(stored) and stored >= set(load.done)

    last = {}
    for record in records:
        sequencer = record["s3"]["object"]["sequencer"]
        assert last.get(key_of(record), "") < sequencer, "the events of a key are in order"
        last[key_of(record)] = sequencer
    repeats = len(webhook.records) - len(records)
    print(f"{len(load.done)} writes, {len(stored)} changes and events, {repeats} repeats")


@pytest.mark.timeout(600)
@pytest.mark.parametrize("kind", [Server, pytest.param(Minio, marks=pytest.mark.clients)])
def test_the_target_has_every_version_after_both_sides_were_killed(tmp_path, kind):
    (tmp_path / "second").mkdir()
    first, second = Server(tmp_path / "first"), kind(tmp_path / "second")
    first.s3_port, second.s3_port = free_ports(2)
    with contextlib.ExitStack() as stack:
        for site in (first, second):
            site.start()
            stack.callback(site.kill)
        s3, bucket = Caller(first).s3, versioned_bucket(first)
        put(s3, bucket, "large", pattern(20 << 20), Tagging="a=b", ServerSideEncryption="AES256")
        target = replicate(first, bucket, second, bucket)

        def write(number):
            key = f"k{random.randrange(60)}"
            if number % 6 == 0:
                return s3.delete_object(Bucket=bucket, Key=key)
            size = random.choice([8, 8, 5000, 300_000])
            time.sleep(0.02)
            return put(s3, bucket, key, number.to_bytes(8) * (size // 8))

        with Load(write, 3) as load:
            for site in (first, second) * repetitions(1, 3):
                load.wait_for_more(150)
                site.kill()
                site.start()
            load.wait_for_more(150)

        def is_complete(state):
            return not any(state[name] for name in ("pending", "is_comparing", "failures"))

        target.wait_for("all replicas", is_complete, 300)
        remote = Caller(second).s3
        versions, current = contents(s3, bucket)
        assert contents(remote, bucket) == (versions, current)
        assert remote.get_object_tagging(Bucket=bucket, Key="large")["TagSet"]
        copies = len(listing(remote, bucket)[0])
        print(f"{len(versions)} versions in {copies} copies, {len(current)} current objects")
