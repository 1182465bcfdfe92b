"""A cluster on disks with a set rate: busy disks are not taken for failed ones, sick ones are, and
repair and the balancer use all of them.
"""

import collections
import contextlib
import itertools
import json
import os
import pathlib
import shutil
import signal
import threading
import time
import urllib.request

import botocore.exceptions
import pytest

from harness.admin import admin, is_healthy
from harness.clients import body_of, client_of, pattern, set_versioning
from harness.cluster import DATANODE, GATEWAY, SOLE_VOTER, Cluster
from harness.disks import cut_power, mounted_disks, signal_disk
from harness.replicas import replicate, versioned_bucket
from harness.server import is_benchmark
from harness.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

MIB = 1 << 20
BODY = pattern(8 * MIB)
DEADLINE_S = 240
# Containers are small, so that a disk has many, and a lost datanode is replaced at once.
QUICK_REPAIR = {
    "scm": {
        "container_size": "32MiB",
        "stale_after": "5s",
        "dead_after": "6s",
        "repair_delay": "0s",
    }
}


class SlowCluster(Cluster):
    """A cluster whose datanodes have a slow disk each."""

    def __init__(self, directory, disks, config):
        super().__init__(directory, config, roles=[SOLE_VOTER, *[DATANODE] * len(disks), GATEWAY])
        self.datanodes = self.of_role("datanode")
        self.disks = disks
        for node, disk in zip(self.datanodes, self.disks):
            node.data.symlink_to(disk)

    def written_mib(self, number):
        device = self.disks[number].stat().st_dev
        path = pathlib.Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat")
        return int(path.read_text().split()[6]) * 512 / MIB

    def used_percent(self):
        return [100 * usage.used / usage.total for usage in map(shutil.disk_usage, self.disks)]

    def count(self, metric):
        with urllib.request.urlopen(f"{self.admin}/metrics") as response:
            lines = response.read().decode().splitlines()
        counted = (line for line in lines if metric in line and line[0] != "#")
        return sum(float(line.split()[-1]) for line in counted)


@pytest.fixture
def make_cluster(tmp_path):
    """Starts a cluster with the bucket `box`. The last `absent` datanodes are not started."""
    numbers = itertools.count()

    with contextlib.ExitStack() as stack:

        def make(count, rate, size="40G", config=None, absent=0):
            directory = tmp_path / str(next(numbers))
            disks = stack.enter_context(mounted_disks(directory / "disks", count, rate, size))
            cluster = SlowCluster(directory, disks, config)
            stack.callback(cluster.end)
            for disk in disks:
                stack.callback(signal_disk, disk, signal.SIGUSR2, signal.SIGCONT)
            for node in cluster.datanodes[count - absent :]:
                cluster.nodes.remove(node)

            cluster.start()
            admin(cluster, "coding", "set", "off")
            client_of(cluster).create_bucket(Bucket="box")
            wait_until("containers with three replicas", lambda: has_three_replicas(cluster), 60)
            return cluster

        yield make


def has_three_replicas(cluster):
    """The first container may have been opened before all datanodes had registered."""
    client_of(cluster).put_object(Bucket="box", Key="first", Body=b"first")
    block = json.loads(admin(cluster, "where", "s3://box/first", "--json"))["blocks"][0]
    return len(block["replicas"]) == 3 and is_healthy(cluster)


class Uploads:
    """Clients that put long objects, until there are `count` or the `with` block ends."""

    def __init__(self, cluster, clients, count=None):
        # This timeout also applies while the body is sent. 60 s is the default of boto3.
        self.s3, self.count = client_of(cluster, connect_timeout=60), count
        self.keys, self.errors = [], collections.Counter()
        self.numbers, self.ended = itertools.count(), threading.Event()
        self.threads = [threading.Thread(target=self.run) for _ in range(clients)]

    def __enter__(self):
        for thread in self.threads:
            thread.start()
        return self

    def __exit__(self, *_):
        if self.count is None:
            self.ended.set()
        for thread in self.threads:
            thread.join()

    def run(self):
        for number in self.numbers:
            if self.ended.is_set() or number >= (self.count or number + 1):
                return
            try:
                self.s3.put_object(Bucket="box", Key=str(number), Body=BODY)
                self.keys.append(str(number))
            except botocore.exceptions.ClientError as error:
                self.errors[error.response["Error"]["Code"]] += 1
            except botocore.exceptions.BotoCoreError as error:
                self.errors[type(error).__name__] += 1

    def wait_for_more(self, count):
        wanted = len(self.keys) + count
        wait_until(f"{count} more uploads", lambda: len(self.keys) >= wanted, DEADLINE_S)

    def rate(self, count):
        """Returns the MiB per second of the next uploads."""
        began, before = time.monotonic(), len(self.keys)
        self.wait_for_more(count)
        return (len(self.keys) - before) * 8 / (time.monotonic() - began)


def fill(cluster, count):
    with Uploads(cluster, 8, count) as uploads:
        pass
    assert not uploads.errors
    return uploads.keys


def check_all(cluster, keys):
    s3 = client_of(cluster)
    assert [key for key in keys if body_of(s3, "box", key) != BODY] == []


def test_busy_disks_are_not_excluded_and_overload_is_slow_down(make_cluster):
    cluster = make_cluster(3, 16)
    with Uploads(cluster, 120, count=120) as uploads:
        wait_until("the first uploads", lambda: uploads.keys, DEADLINE_S)
        # A short object does not queue behind the long ones.
        client_of(cluster).put_object(Bucket="box", Key="short", Body=pattern(200_000))
        assert not uploads.errors

    assert set(uploads.errors) == {"SlowDown"} and len(uploads.keys) > 16, uploads.errors
    assert cluster.count("_replica_failures_total") == 0


@pytest.mark.parametrize("datanodes", [3, 6])
@pytest.mark.parametrize("fault", [signal.SIGSTOP, signal.SIGUSR1], ids=["hangs", "slows"])
def test_a_sick_disk_is_avoided(make_cluster, datanodes, fault):
    disk_rate = 16
    cluster = make_cluster(datanodes, disk_rate)
    with Uploads(cluster, 16) as uploads:
        uploads.wait_for_more(16)
        # Uploads end in bursts, so a sample can exceed what the disks sustain with three replicas.
        healthy = min(uploads.rate(24), disk_rate * datanodes / 3)

        began = time.monotonic()
        signal_disk(cluster.disks[0], fault)
        uploads.wait_for_more(8)
        took = time.monotonic() - began
        share = uploads.rate(40) / healthy
    print(f"8 uploads took {took:.1f} s, then the rate was {share:.2f} of {healthy:.1f} MiB/s")
    print(cluster.count("_blocks_rewritten_total"), "blocks were written again")

    # Five of six disks can reach 0.83.
    assert not uploads.errors and share > (0.8 if datanodes == 3 else 0.6)
    check_all(cluster, uploads.keys[-8:])


@pytest.mark.parametrize("fault", ["dies", "hangs", "slows"])
def test_a_sick_disk_fails_no_coded_upload(make_cluster, fault):
    cluster = make_cluster(6, 16)
    admin(cluster, "coding", "set", "rs-4-2")

    def is_coded():
        client_of(cluster).put_object(Bucket="box", Key="probe", Body=BODY)
        where = admin(cluster, "where", "s3://box/probe", "--json")
        return json.loads(where)["blocks"][0].get("code") == "rs-4-2"

    # An upload that began before the gateway knew the code would not be coded.
    wait_until("a coded upload", is_coded, 60, pause_s=1)
    with Uploads(cluster, 16) as uploads:
        uploads.wait_for_more(16)

        began, before = time.monotonic(), len(uploads.keys)
        if fault == "dies":
            cut_power(cluster.disks[0])
        else:
            signal_disk(cluster.disks[0], signal.SIGSTOP if fault == "hangs" else signal.SIGUSR1)
        uploads.wait_for_more(48)
        print(f"{48 * 8 / (time.monotonic() - began):.1f} MiB/s after the fault")

    assert not uploads.errors
    check_all(cluster, uploads.keys[before - 4 : before + 20])


def test_no_block_is_acknowledged_by_one_node_alone(make_cluster):
    cluster = make_cluster(3, 100)
    s3 = client_of(cluster)
    cluster.datanodes[0].process.kill()
    s3.put_object(Bucket="box", Key="two", Body=BODY)

    # Nor can a block of two replicas go on with one.
    cluster.datanodes[1].process.kill()
    with pytest.raises(botocore.exceptions.ClientError) as refusal:
        s3.put_object(Bucket="box", Key="one", Body=b"one")
    assert refusal.value.response["ResponseMetadata"]["HTTPStatusCode"] == 503
    check_all(cluster, ["two"])

    cluster.datanodes[2].process.kill()
    cluster.datanodes[1].launch()
    wait_until("its start", cluster.datanodes[1].is_ready, DEADLINE_S)
    check_all(cluster, ["two"])


def test_replication_from_and_to_busy_disks_fails_nothing(make_cluster):
    cluster = make_cluster(6, 16)
    admin(cluster, "coding", "set", "rs-4-2")
    s3, other = client_of(cluster), versioned_bucket(cluster)
    set_versioning(s3, "box", "Enabled")
    target = replicate(cluster, "box", cluster, other)

    keys = fill(cluster, 48)
    assert target.wait_until_idle(DEADLINE_S)["failures"] == 0
    assert [key for key in keys if body_of(s3, other, key) != BODY] == []


def test_writes_use_all_disks_equally(make_cluster):
    cluster = make_cluster(4, 16)
    before = [cluster.written_mib(number) for number in range(4)]
    with Uploads(cluster, 16, count=48):
        pass
    written = [cluster.written_mib(number) - before[number] for number in range(4)]
    assert min(written) > 0.7 * max(written), written


def seconds_to_repair(cluster, count):
    """Gives each disk about `count` long objects, loses one, and returns the seconds from the first
    copy to the last, scaled to the bytes that it held.
    """
    keys = fill(cluster, count * len(cluster.disks) // 3)
    lost_mib = sum(path.stat().st_blocks for path in cluster.disks[0].rglob("*.container")) / 2048
    cluster.datanodes[0].process.kill()

    def repair():
        return json.loads(admin(cluster, "repair", "--json"))

    wait_until("the first copy", lambda: repair()["copies"], DEADLINE_S)
    began = time.monotonic()
    wait_until("the last copy", lambda: repair()["under_replicated"] == 0, DEADLINE_S)
    took = time.monotonic() - began

    # All that was on the lost disk has three replicas again, so two more may go.
    for node in cluster.datanodes[1:3]:
        node.process.kill()
    check_all(cluster, keys[:: len(keys) // 8])
    cluster.end()
    print(f"{len(cluster.disks)} disks: {lost_mib:.0f} MiB repaired in {took:.1f} s")
    return took / lost_mib


@pytest.mark.benchmark
@pytest.mark.skipif(not is_benchmark(), reason="it only compares speeds")
def test_more_disks_repair_faster(make_cluster):
    among_4, among_10 = (
        seconds_to_repair(make_cluster(count, 16, config=QUICK_REPAIR), 72) for count in (4, 10)
    )
    print(f"ten disks repair {among_4 / among_10:.2f} times as fast as four")
    assert among_10 < among_4


def test_a_new_disk_takes_its_share(make_cluster):
    cluster = make_cluster(5, 150, size="1G", config=QUICK_REPAIR, absent=1)
    with Uploads(cluster, 4) as uploads:
        wait_until("full disks", lambda: sum(cluster.used_percent()[:4]) / 4 >= 68, DEADLINE_S)
    assert not uploads.errors

    def is_at_rest():
        repair = json.loads(admin(cluster, "repair", "--json"))
        return not (repair["copies"] or repair["over_replicated"] or repair["deleting"])

    def written_mib():
        return sum(cluster.written_mib(number) for number in range(5))

    wait_until("the end of all copies", is_at_rest, DEADLINE_S)
    os.sync()
    before, written_before = cluster.used_percent(), written_mib()
    cluster.nodes.append(cluster.datanodes[4])
    cluster.datanodes[4].launch()

    def is_balanced():
        used = cluster.used_percent()
        return max(used) - min(used) <= 10 and is_at_rest()

    wait_until("disks within ten points", is_balanced, DEADLINE_S)
    check_all(cluster, uploads.keys)
    wait_until("the last move", is_balanced, DEADLINE_S)
    moved = written_mib() - written_before

    # The least is moved if the old disks end ten points above the new one.
    necessary = ((sum(before) - 4 * 10) / 5 - before[4]) / 100 * 1024
    print(f"{before} -> {cluster.used_percent()}: wrote {moved:.0f} MiB, {necessary:.0f} needed")
    assert moved <= 1.3 * necessary

    check_all(cluster, uploads.keys)
    assert written_mib() - written_before - moved < 16, "replicas still move"
