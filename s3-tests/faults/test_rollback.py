"""Metadata that was restored from old images stays stopped, unless one replica has every write.

The simulator has more cases (dev/sim/src/scenarios/rollbacks.rs).
"""

import hashlib
import re
import shutil

import pytest

from faults.test_recovery import copy, recovers, wipe
from harness.admin import run
from harness.clients import body_of, client_of, put
from harness.cluster import ALL_ROLES, DATANODE, Cluster, kill_together, start_together
from harness.disk_set import CLIENT_ERRORS, DEADLINE_S
from harness.om_groups import GroupedStore
from harness.server import SMALL_SIZES
from harness.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

# How long a stopped store is watched. A node forgets another's report after a few seconds.
WATCH_S = 30


def soon(what, ask):
    return wait_until(what, ask, DEADLINE_S, 0.5)


def attempt(server, call, *words):
    """Returns the result of a call that takes a client, or None if the store does not serve it."""
    try:
        return call(client_of(server, read_timeout=5), *words)
    except CLIENT_ERRORS:
        return None


def read(server, key="key", bucket="box"):
    return attempt(server, body_of, bucket, key)


def assert_describes(server, body, bucket="box"):
    """Checks the metadata alone, because the blocks of an overwritten version may be freed."""
    head = soon(
        "a reply", lambda: attempt(server, lambda s3: s3.head_object(Bucket=bucket, Key="key"))
    )
    assert head["ETag"].strip('"') == hashlib.md5(body).hexdigest()


def write(server, body, key="key", bucket="box"):
    soon("a write", lambda: attempt(server, put, bucket, key, body))


def positions(disk, group):
    """Returns the encoded positions of a group in a disk's watermark (docs/formats/recovery.md)."""
    stamp = disk / "disk1" / "stamp"
    pages = stamp.read_bytes() if stamp.exists() else b""
    return set(re.findall(group.encode() + b"\x94(.{25})", pages, re.DOTALL))


def write_until_recorded(server, body, disk, bucket="box", group="om"):
    """Writes the key until a disk's watermark has advanced twice, so that it covers a write."""
    for _ in range(2):
        before = positions(disk, group)
        has_advanced = lambda before=before: positions(disk, group) - before
        soon("a watermark", lambda: attempt(server, put, bucket, "key", body) and has_advanced())


def image_of(nodes):
    """Cuts the power of the nodes, and returns copies of their directories."""
    kill_together(nodes)
    return {node.data: copy(node.data, node.directory / "image") for node in nodes}


def restore(images):
    for directory, image in images.items():
        shutil.rmtree(directory)
        copy(image, directory)


def launch(nodes):
    for node in nodes:
        node.launch()


def reports_rollback(node):
    return "metadata_rolled_back" in run(node, "status", "--json").stdout


def assert_stays_stopped(server, bucket="box"):
    serves = lambda: read(server, bucket=bucket) or attempt(server, put, bucket, "new", b"new")
    with pytest.raises(AssertionError, match="not within"):
        wait_until("service", serves, WATCH_S, 0.5)
    soon("the alarm", lambda: reports_rollback(server))


def cluster_of(tmp_path, roles):
    cluster = Cluster(tmp_path, SMALL_SIZES, roles=roles)
    cluster.gateway = cluster.nodes[0]
    return cluster


@pytest.mark.parametrize("outcome", ["recovered", "newest disk returns"])
def test_the_stop_outlasts_the_node_that_proved_the_rollback(tmp_path, outcome):
    with cluster_of(tmp_path, [ALL_ROLES] * 3 + [DATANODE]) as cluster:
        *voters, witness = cluster.nodes
        first, last = voters[0], voters[2]
        client_of(first).create_bucket(Bucket="box")
        write_until_recorded(first, b"old", witness.data)
        images = image_of(voters)
        start_together(voters)
        write_until_recorded(first, b"new", witness.data)
        kill_together(voters)
        newest = {last.data: copy(last.data, last.directory / "newest")}

        restore(images)
        launch(voters)
        for node in voters:
            soon("the alarm", lambda node=node: reports_rollback(node))
        witness.kill()
        assert_stays_stopped(first)

        kill_together(voters)
        launch(voters)
        assert_stays_stopped(first)

        last.kill()
        if outcome == "recovered":
            report = recovers(last, "--yes", "--open")
            assert "log entries are lost" in report and "is absent or was wiped" in report
        else:
            restore(newest)
        last.launch()
        assert_describes(first, b"old" if outcome == "recovered" else b"new")

        # The evidence is gone, so the old replicas can lead again.
        cluster.wait_for_voters(voters)
        last.kill()
        write(first, b"newer")


def test_a_server_stays_stopped_without_the_disk_that_proved_the_rollback(
    make_disk_server, tmp_path, monkeypatch
):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    server = make_disk_server().start()
    voters = set.union(*server.voters())
    [witness] = [disk for disk in server.disks if str(disk) not in voters]
    client_of(server).create_bucket(Bucket="box")
    write(server, b"old")
    server.stop()
    dirs = [tmp_path / "state", *(disk for disk in server.disks if disk != witness)]
    images = {each: copy(each, tmp_path / f"image-{each.name}") for each in dirs}
    write(server.start(), b"new")
    server.stop()

    restore(images)
    assert "lacks changes that" in server.refusal()
    wipe([witness])
    assert "lacks changes that" in server.refusal()

    assert "log entries are lost" in recovers(server, f"--lost={witness}", "--yes", "--open")
    assert_describes(server.start(), b"old")


def test_an_added_group_stays_stopped_after_the_witness_has_lost_its_record(tmp_path):
    with GroupedStore(tmp_path, (1, 1), SMALL_SIZES) as store:
        bucket, [node] = store.bucket_in(1), store.groups[1]
        write_until_recorded(store, b"old", store.data, bucket, "om1")
        images = image_of([node])
        node.start()
        write_until_recorded(store, b"new", store.data, bucket, "om1")

        node.kill()
        restore(images)
        node.start()
        soon("the alarm", lambda: reports_rollback(store))
        store.first.kill()
        (store.data / "disk1" / "stamp").unlink()
        shutil.rmtree(store.data / "backup-om1", ignore_errors=True)
        node.stop()
        start_together(store.nodes)
        assert_stays_stopped(store, bucket)

        node.kill()
        recovers(node, "--yes", "--open")
        node.start()
        assert_describes(store, b"old", bucket)


@pytest.fixture
def diverged(tmp_path):
    """Three nodes from images of three moments. The two older ones run, and have a leader."""
    with cluster_of(tmp_path, [ALL_ROLES] * 3) as cluster:
        a, b, c = cluster.nodes
        client_of(a).create_bucket(Bucket="box")
        images = {}
        for node in (a, b):
            write_until_recorded(c, node.name.encode(), node.data)
            images |= image_of([node])
            node.start()
        write_until_recorded(c, b"newest", c.data)
        cluster.kill()

        # A majority that has no evidence of a loss does not wait for the third node.
        restore(images)
        start_together([a, b])
        assert_describes(a, b.name.encode())
        yield cluster


def test_the_node_with_every_write_leads_after_the_older_ones_have_elected_a_leader(diverged):
    a, b, c = diverged.nodes
    c.launch()
    soon("the newest version", lambda: read(a) == b"newest")
    write(b, b"later")

    diverged.wait_for_voters(diverged.nodes)
    assert list(a.data.glob("replaced-*/om*")), "the discarded history is kept"
    assert not diverged.ask("reconcile", "status")["hold"]
    c.kill()
    assert soon("a read", lambda: read(a)) == b"later"


def test_writes_in_both_histories_are_left_to_the_operator(diverged):
    a, _, c = diverged.nodes
    write(a, b"other", key="other")
    c.launch()
    soon("the alarm", lambda: reports_rollback(a))
    assert_stays_stopped(a)

    # The higher term of the other two does not make their metadata the newer one.
    c.kill()
    refused = c.recover("--yes")
    assert refused.returncode != 0 and "has diverged" in refused.stderr, refused
    recovers(c, "--only", c.data, "--yes", "--open")
    c.launch()
    assert soon("a read", lambda: read(a)) == b"newest"
