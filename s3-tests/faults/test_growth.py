"""Data that has one replica only by default gets three when the store grows, even later writes."""

import json
import socket

import pytest

from harness.clients import body_of, pattern
from harness.joining import SAFE
from harness.raw import head_bytes
from harness.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

PART_BYTES = 5 << 20


def begin_put(node, key, body):
    """Sends the first half of a PUT, and returns a function that sends the rest."""
    url = node.root().s3.generate_presigned_url("put_object", {"Bucket": "box", "Key": key})
    headers = [("host", f"{node.ip}:9000"), ("content-length", str(len(body)))]
    connection = socket.create_connection(node.address, timeout=120)
    connection.sendall(head_bytes("PUT", url.removeprefix(node.endpoint), headers))
    connection.sendall(body[: len(body) // 2])

    def finish():
        with connection:
            connection.sendall(body[len(body) // 2 :])
            assert connection.recv(12) == b"HTTP/1.1 200"

    return finish


def under_replicated(node):
    damage = json.loads(node("ferrozone admin damage --json"))
    return {it["key"] for it in damage.get("under_replicated", {"keys": []})["keys"]}


def replica_counts(node):
    """Returns the number of replicas of each key's least redundant container."""
    counts = {}
    for container in node.root().operate("GET", "containers")["items"]:
        blocks = node.root().operate("GET", f"containers/{container['container']}/keys")["items"]
        for key in {block["key"] for block in blocks} - {None}:
            counts[key] = min(counts.get(key, 3), len(container["replicas"]))
    return counts


def grow(first, others):
    token = first.token()
    for other in [other.launch(f"{other.line} --join {token}") for other in others]:
        other.banner()


def test_uploads_that_span_the_growth_survive_the_first_node(hosts):
    first, second, third, *_ = hosts
    s3 = first.start().root().s3
    s3.create_bucket(Bucket="box")
    bodies = {f"slow-{size}": pattern(size) for size in (1000, 1 << 20, 20 << 20)}
    bodies["parts"] = pattern(PART_BYTES + 1000)

    upload = {"Bucket": "box", "Key": "parts"}
    upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
    parts = [s3.upload_part(**upload, PartNumber=1, Body=bodies["parts"][:PART_BYTES])]
    pending = [begin_put(first, key, body) for key, body in bodies.items() if key != "parts"]

    grow(first, [second, third])
    for finish in pending:
        finish()
    first.sees("ferrozone status", *SAFE)
    parts.append(s3.upload_part(**upload, PartNumber=2, Body=bodies["parts"][PART_BYTES:]))
    listed = [{"PartNumber": at + 1, "ETag": it["ETag"]} for at, it in enumerate(parts)]
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": listed})

    first.sees("ferrozone status", *SAFE)
    assert replica_counts(first) == dict.fromkeys(bodies, 3)
    first.wipe()
    second.sees("ferrozone ls s3://box", "parts")
    assert {key: body_of(second.root().s3, "box", key) for key in bodies} == bodies


def test_one_replica_by_choice_stays_and_the_rest_is_listed_until_it_is_copied(hosts):
    first = hosts[0].start()
    s3 = first.root().s3
    for bucket in ("box", "scratch"):
        s3.create_bucket(Bucket=bucket)
    first("ferrozone admin om set-replication one --bucket scratch")
    s3.put_object(Bucket="box", Key="default", Body=b"1")
    s3.put_object(Bucket="box", Key="by-class", Body=b"2", StorageClass="REDUCED_REDUNDANCY")
    s3.put_object(Bucket="scratch", Key="by-bucket", Body=b"3")

    first("ferrozone admin workers pause repair")
    grow(first, hosts[1:3])
    wait_until("the list", lambda: under_replicated(first) == {"default", "by-class"})
    assert "with too few replicas" in first.run("ferrozone status -v").stdout

    first("ferrozone admin workers resume repair")
    first.sees("ferrozone status", "Healthy")
    assert under_replicated(first) == set()
    assert replica_counts(first) == {"default": 3, "by-class": 3, "by-bucket": 1}


def test_a_restore_from_before_the_growth_keeps_three_replicas(hosts):
    first = hosts[0].start()
    first("ferrozone mb s3://box; echo early | ferrozone cp - s3://box/early")
    first("ferrozone admin backup early.backup")
    grow(first, hosts[1:3])
    first.sees("ferrozone status", *SAFE)

    for node in hosts[:3]:
        node.kill()
    lost = f"--lost {hosts[1].ip} --lost {hosts[2].ip}"
    first(f"ferrozone recover data --only early.backup --yes {lost}")
    for node in [node.launch(node.line) for node in hosts[:3]]:
        node.banner()
    first("ferrozone recover data --open; ferrozone admin reconcile start --wait")
    first("ferrozone recover data --confirm")
    first.sees("ferrozone status", *SAFE)

    first("echo late | ferrozone cp - s3://box/late")
    assert replica_counts(first) == {"early": 3, "late": 3}
