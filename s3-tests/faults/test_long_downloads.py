"""A download finishes although its object was overwritten or deleted long ago."""

import pytest

from harness.clients import client_of, fresh_name, pattern, put_by_upload
from harness.cluster import ALL_ROLES, Cluster
from harness.iam import Caller
from harness.om_groups import GroupedStore
from harness.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

CONFIG = {"om": {"delete_grace": "1s", "deletion_interval": "100ms"}}
# The sockets and the gateway's read-ahead hold less.
BODY = pattern(40 << 20)
DEADLINE_S = 120


def blocks(server, key=None):
    """Returns the blocks of a key, or all blocks that have not been passed on for deletion."""
    operate, found = Caller(server).operate, set()
    for container in [it["container"] for it in operate("GET", "containers")["items"]]:
        items = operate("GET", f"containers/{container}/keys", max=1000)["items"]
        found |= {(container, it["local"]) for it in items if key in (None, it["key"])}
    return found


def pass_grace_periods(server, bucket):
    """Deletes other objects, one after another, and waits until each is gone."""
    s3 = client_of(server)
    for _ in range(3):
        s3.put_object(Bucket=bucket, Key="other", Body=b"x")
        own = blocks(server, "other")
        assert own
        s3.delete_object(Bucket=bucket, Key="other")
        wait_until("a later deletion", lambda own=own: not own & blocks(server), DEADLINE_S)


class Download:
    """A download of the object `k`, of which the first bytes have been read."""

    def __init__(self, server, bucket):
        self.server, self.blocks = server, blocks(server, "k")
        self.body = client_of(server).get_object(Bucket=bucket, Key="k")["Body"]
        self.start = self.body.read(1 << 20)

    def finish(self):
        is_intact = self.start + self.body.read() == BODY
        assert is_intact
        self.wait_for_deletion()

    def wait_for_deletion(self, deadline_s=DEADLINE_S):
        wait_until("the deletion", lambda: not self.blocks & blocks(self.server), deadline_s)


def stored(server, write=None, **more):
    s3, bucket = client_of(server), fresh_name()
    s3.create_bucket(Bucket=bucket)
    if write:
        write(s3, bucket, "k", BODY, **more)
    else:
        s3.put_object(Bucket=bucket, Key="k", Body=BODY, **more)
    return s3, bucket


@pytest.mark.parametrize(
    "write, more",
    [(None, {}), (put_by_upload, {"ServerSideEncryption": "AES256"})],
    ids=["plain", "encrypted-upload"],
)
def test_a_download_outlasts_an_overwrite(make_server, write, more):
    server = make_server(CONFIG).start()
    s3, bucket = stored(server, write, **more)
    download = Download(server, bucket)

    s3.put_object(Bucket=bucket, Key="k", Body=b"new")
    pass_grace_periods(server, bucket)
    download.finish()


def test_a_download_of_a_copy_outlasts_its_bucket(make_server):
    server = make_server(CONFIG).start()
    s3, source = stored(server)
    s3.create_bucket(Bucket="copies")
    s3.copy_object(Bucket="copies", Key="k", CopySource=f"{source}/k")
    download = Download(server, "copies")

    for bucket in (source, "copies"):
        s3.delete_object(Bucket=bucket, Key="k")
    s3.delete_bucket(Bucket="copies")
    pass_grace_periods(server, source)
    download.finish()


def test_a_download_outlasts_the_leader(tmp_path):
    with Cluster(tmp_path, CONFIG, roles=[ALL_ROLES] * 3) as cluster:
        leader = cluster.om_leader()
        cluster.gateway = cluster.operated = next(it for it in cluster.nodes if it is not leader)
        s3, bucket = stored(cluster)
        download = Download(cluster, bucket)

        s3.delete_object(Bucket=bucket, Key="k")
        leader.kill()
        wait_until("another leader", lambda: cluster.om_leader() is not leader, DEADLINE_S)
        leader.start()
        pass_grace_periods(cluster, bucket)
        download.finish()


def test_a_download_from_another_om_group(tmp_path):
    with GroupedStore(tmp_path, sizes=(1, 1), config=CONFIG) as store:
        bucket = store.bucket_in(1)
        store.s3.put_object(Bucket=bucket, Key="k", Body=BODY)
        download = Download(store, bucket)

        store.s3.delete_object(Bucket=bucket, Key="k")
        pass_grace_periods(store, bucket)
        download.finish()


def test_a_client_that_stops_reading_holds_no_space(make_server):
    server = make_server(CONFIG).start()
    s3, bucket = stored(server)
    download = Download(server, bucket)

    s3.delete_object(Bucket=bucket, Key="k")
    pass_grace_periods(server, bucket)
    assert download.blocks <= blocks(server)
    download.wait_for_deletion(deadline_s=300)
