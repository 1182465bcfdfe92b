"""minio-py: asks for the bucket's location first, sends Content-MD5 with XML, uploads streams of
unknown length.
"""

import concurrent.futures
import datetime
import io
import urllib.request

import pytest

from harness import server as servers
from harness.clients import fresh_name, pattern
from harness.waiting import wait_until

pytestmark = pytest.mark.clients

minio = pytest.importorskip("minio")

MIB = 1 << 20


@pytest.fixture
def client(server):
    return connect(server)


def connect(server):
    return minio.Minio(
        endpoint=server.endpoint.removeprefix("http://"),
        access_key=servers.ROOT_ACCESS_KEY,
        secret_key=servers.ROOT_SECRET_KEY,
        secure=False,
    )


def body_of(client, bucket, key, **more):
    answer = client.get_object(bucket_name=bucket, object_name=key, **more)
    try:
        return answer.read()
    finally:
        answer.close()
        answer.release_conn()


def test_upload_list_download_delete(client):
    from minio.commonconfig import ComposeSource, CopySource
    from minio.deleteobjects import DeleteObject

    bucket, big = fresh_name(), pattern(12 * MIB)
    client.make_bucket(bucket_name=bucket)
    client.put_object(bucket_name=bucket, object_name="a b/ü", data=io.BytesIO(b"small"), length=5)
    client.put_object(
        bucket_name=bucket, object_name="big", data=io.BytesIO(big), length=-1, part_size=5 * MIB
    )

    listed = client.list_objects(bucket_name=bucket, recursive=True)
    assert [entry.object_name for entry in listed] == ["a b/ü", "big"]
    assert {entry.object_name for entry in client.list_objects(bucket_name=bucket)} == {
        "a b/",
        "big",
    }

    assert body_of(client, bucket, "a b/ü") == b"small"
    assert body_of(client, bucket, "big") == big
    assert (
        body_of(client, bucket, "big", offset=5 * MIB - 3, length=10)
        == big[5 * MIB - 3 : 5 * MIB + 7]
    )

    client.copy_object(
        bucket_name=bucket,
        object_name="copy",
        source=CopySource(bucket_name=bucket, object_name="big"),
    )
    sources = [ComposeSource(bucket_name=bucket, object_name=name) for name in ("big", "a b/ü")]
    client.compose_object(bucket_name=bucket, object_name="composed", sources=sources)
    assert body_of(client, bucket, "composed") == big + b"small"

    names = [entry.object_name for entry in client.list_objects(bucket_name=bucket, recursive=True)]
    errors = client.remove_objects(
        bucket_name=bucket, delete_object_list=[DeleteObject(name=name) for name in names]
    )
    assert list(errors) == []
    client.remove_bucket(bucket_name=bucket)


def test_presigned(client, bucket):
    client.put_object(bucket_name=bucket, object_name="k", data=io.BytesIO(b"x"), length=1)
    url = client.presigned_get_object(
        bucket_name=bucket, object_name="k", expires=datetime.timedelta(minutes=1)
    )
    with urllib.request.urlopen(url) as answer:
        assert answer.read() == b"x"


def test_versions_and_locks(client):
    from minio.commonconfig import COMPLIANCE, ENABLED, GOVERNANCE, Tags
    from minio.deleteobjects import DeleteObject
    from minio.objectlockconfig import DAYS, ObjectLockConfig
    from minio.retention import Retention

    bucket = fresh_name()
    client.make_bucket(bucket_name=bucket, object_lock=True)
    assert client.get_bucket_versioning(bucket_name=bucket).status == ENABLED
    default = ObjectLockConfig(mode=GOVERNANCE, duration=15, duration_unit=DAYS)
    client.set_object_lock_config(bucket_name=bucket, config=default)
    assert client.get_object_lock_config(bucket_name=bucket) == default
    client.delete_object_lock_config(bucket_name=bucket)
    assert client.get_object_lock_config(bucket_name=bucket).mode is None

    where = dict(bucket_name=bucket, object_name="k")
    until = datetime.datetime.now(datetime.timezone.utc).replace(
        microsecond=0
    ) + datetime.timedelta(days=1)
    retention, tags = Retention(mode=GOVERNANCE, retain_until_date=until), Tags.new_object_tags()
    tags["a"] = "b c"
    more = dict(retention=retention, legal_hold=True, tags=tags)
    locked = client.put_object(**where, data=io.BytesIO(b"x"), length=1, **more).version_id

    assert client.get_object_retention(**where) == retention
    assert client.is_object_legal_hold_enabled(**where)
    assert client.get_object_tags(**where) == tags
    client.disable_object_legal_hold(**where)
    assert not client.is_object_legal_hold_enabled(**where)

    longer = Retention(mode=GOVERNANCE, retain_until_date=until + datetime.timedelta(days=1))
    client.set_object_retention(**where, config=longer)
    assert client.get_object_retention(**where, version_id=locked) == longer
    with pytest.raises(minio.error.S3Error, match="AccessDenied"):
        client.set_object_retention(
            **where, config=Retention(mode=COMPLIANCE, retain_until_date=until)
        )
    with pytest.raises(minio.error.S3Error, match="AccessDenied"):
        client.remove_object(**where, version_id=locked)

    client.remove_object(**where)
    versions = list(client.list_objects(bucket_name=bucket, include_version=True))
    assert {entry.is_delete_marker: entry.is_latest for entry in versions} == {
        False: "false",
        True: "true",
    }
    assert locked in [entry.version_id for entry in versions]
    objects = [DeleteObject(name="k", version_id=entry.version_id) for entry in versions]
    errors = client.remove_objects(
        bucket_name=bucket, delete_object_list=objects, bypass_governance_mode=True
    )
    assert list(errors) == []
    client.remove_bucket(bucket_name=bucket)


def test_a_listener_gets_events(either):
    client, bucket = connect(either), fresh_name()
    client.make_bucket(bucket_name=bucket)
    with (
        concurrent.futures.ThreadPoolExecutor() as pool,
        client.listen_bucket_notification(bucket_name=bucket, suffix=".jpg") as events,
    ):
        event = pool.submit(next, events)

        # The listener connects at its first read.
        def upload():
            for key in ("a.png", "a b.jpg"):
                client.put_object(bucket_name=bucket, object_name=key, data=io.BytesIO(), length=0)
            return event.done()

        wait_until("an event", upload, pause_s=0.1)
    (record,) = event.result()["Records"]
    assert record["eventName"] == "s3:ObjectCreated:Put"
    assert record["s3"]["object"]["key"] == "a b.jpg"
