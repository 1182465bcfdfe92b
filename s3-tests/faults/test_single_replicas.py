"""An object has one replica only for as long as the operator's choice says so."""

import pytest

from harness.admin import admin
from harness.clients import body_of, client_of, pattern
from harness.disk_set import DEADLINE_S, lose
from harness.iam import Caller
from harness.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

REDUCED = {"StorageClass": "REDUCED_REDUNDANCY"}
# This was the default of version 0.5.0.
CHOSEN = {"FERROZONE_S3__SINGLE_REPLICA_CLASSES": '["REDUCED_REDUNDANCY"]'}
BODY = pattern(100_000)


def replica_counts(server):
    """Returns the number of valid replicas of each key's least redundant container."""
    operate, counts = Caller(server).operate, {}
    for container in operate("GET", "containers")["items"]:
        valid = sum(it["state"].lower() == "valid" for it in container["replicas"])
        for block in operate("GET", f"containers/{container['container']}/keys")["items"]:
            if block["key"]:
                counts[block["key"]] = min(counts.get(block["key"], 3), valid)
    return counts


def wait_for_counts(server, counts):
    wait_until(f"replicas of {counts}", lambda: replica_counts(server) == counts, DEADLINE_S)


def started(make_disk_server, environment=None):
    """Returns a server on three disks with the buckets `box` and `scratch`, and a client."""
    server = make_disk_server(3).start(environment)
    server.wait_for_redundancy(server.disks)
    s3 = client_of(server)
    for bucket in ("box", "scratch"):
        s3.create_bucket(Bucket=bucket)
    admin(server, "om", "set-replication", "one", "--bucket", "scratch")
    return server, s3


def restart(server, environment=None):
    server.stop()
    server.start(environment).wait_for_redundancy(server.disks)
    return client_of(server)


def close_containers(server):
    for container in Caller(server).operate("GET", "containers")["items"]:
        if container["state"].lower() == "open":
            admin(server, "container", "close", str(container["container"]))


def test_no_storage_class_gives_one_replica(make_disk_server):
    server, s3 = started(make_disk_server)
    s3.put_object(Bucket="scratch", Key="chosen", Body=BODY)
    s3.put_object(Bucket="box", Key="put", Body=BODY, **REDUCED)
    s3.put_object(Bucket="box", Key="one-zone", Body=BODY, StorageClass="ONEZONE_IA")
    s3.copy_object(Bucket="box", Key="copy", CopySource="scratch/chosen", **REDUCED)
    upload = {"Bucket": "box", "Key": "upload"}
    upload["UploadId"] = s3.create_multipart_upload(**upload, **REDUCED)["UploadId"]
    s3.upload_part(**upload, PartNumber=1, Body=BODY)

    assert replica_counts(server) == {"chosen": 1, "put": 3, "one-zone": 3, "copy": 3, "upload": 3}
    assert s3.head_object(Bucket="box", Key="put")["StorageClass"] == "REDUCED_REDUNDANCY"


def test_existing_objects_gain_replicas_unless_their_bucket_has_one(make_disk_server):
    server, s3 = started(make_disk_server, CHOSEN)
    s3.put_object(Bucket="scratch", Key="chosen", Body=BODY)
    close_containers(server)

    # Only a copy in another bucket refers to these blocks.
    s3 = restart(server, CHOSEN)
    s3.put_object(Bucket="scratch", Key="source", Body=BODY)
    s3.copy_object(Bucket="box", Key="copy", CopySource="scratch/source", **REDUCED)
    s3.delete_object(Bucket="scratch", Key="source")
    close_containers(server)

    s3 = restart(server, CHOSEN)
    s3.put_object(Bucket="box", Key="put", Body=BODY, **REDUCED)
    upload = {"Bucket": "box", "Key": "upload"}
    upload["UploadId"] = s3.create_multipart_upload(**upload, **REDUCED)["UploadId"]
    s3.upload_part(**upload, PartNumber=1, Body=BODY)
    assert replica_counts(server) == {"chosen": 1, "copy": 1, "put": 1, "upload": 1}

    s3 = restart(server)
    gained = {"chosen": 1, "copy": 3, "put": 3, "upload": 3}
    wait_for_counts(server, gained)
    s3.upload_part(**upload, PartNumber=2, Body=BODY)
    assert replica_counts(server) == gained

    admin(server, "om", "set-replication", "default", "--bucket", "scratch")
    wait_for_counts(server, gained | {"chosen": 3})
    lose(server, server.disks[-1:])
    assert [body_of(s3, "box", key) for key in ("put", "copy")] == [BODY, BODY]
