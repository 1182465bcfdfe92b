"""Slow disks cause no elections, and an OM group whose disk hangs holds few connections."""

import contextlib
import json
import pathlib
import subprocess

import pytest

from harness.admin import admin
from harness.clients import fresh_name, put
from harness.iam import OK, Caller
from harness.om_groups import GroupedStore
from harness.raw import Raw
from harness.waiting import wait_until

pytestmark = pytest.mark.slow


@contextlib.contextmanager
def slow_syncs(nodes, group, delay):
    """Delays each sync of a group's Raft log on these nodes."""
    threads = [
        thread
        for node in nodes
        for thread in pathlib.Path(f"/proc/{node.process.pid}/task").iterdir()
        if (thread / "comm").exists() and (thread / "comm").read_text() == f"{group}-raft\n"
    ]
    assert len(threads) == len(nodes)

    command = ["strace", "-qq", "-o", "/dev/null", "-e", f"inject=fdatasync:delay_exit={delay}"]
    tracer = subprocess.Popen([*command, *(f"--attach={thread.name}" for thread in threads)])
    try:
        is_traced = lambda thread: f"TracerPid:\t{tracer.pid}\n" in (thread / "status").read_text()
        wait_until("the tracer", lambda: all(map(is_traced, threads)))
        yield
    finally:
        tracer.kill()
        tracer.wait()


def test_syncs_that_take_longer_than_an_election_timeout_cause_no_elections(tmp_path):
    with GroupedStore(tmp_path, (3,)) as store:
        term = lambda: json.loads(admin(store, "get", "/api/v1/groups/om"))["term"]
        with slow_syncs(store.nodes, "om", "2500ms"):
            before = term()
            for _ in range(4):
                store.s3.create_bucket(Bucket=fresh_name())
            assert term() == before


def test_writes_to_a_group_whose_disk_hangs_are_rejected_and_reads_go_on(tmp_path):
    with GroupedStore(tmp_path, (1, 1)) as store:
        root, bucket = Caller(store), store.bucket_in(1)
        put(root.s3, bucket, "k", b"kept")
        delete = lambda: Raw(store.address).request("DELETE", f"/{bucket}/other")

        with slow_syncs(store.groups[1], "om1", "300s"):
            assert delete().status == 503
            assert "an OM group stopped responding" in store.log()
            assert delete().status == 503
            assert root.reads(bucket) == OK
        wait_until("a write", lambda: delete().status == 204)
