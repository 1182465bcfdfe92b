"""Quotas count unfinished uploads and their parts."""

import subprocess

from harness.clients import body_of, client_of, put, refusal
from harness.raw import Connection, head_bytes
from harness.server import binary

EXCEEDED = (403, "QuotaExceeded")
MIB = 1 << 20


def operate(server, *words):
    done = subprocess.run(
        [binary(), *server.operated_by(), *words], capture_output=True, text=True, timeout=90
    )
    assert done.returncode == 0, done.stderr


def begin(s3, bucket, key):
    return dict(
        Bucket=bucket,
        Key=key,
        UploadId=s3.create_multipart_upload(Bucket=bucket, Key=key)["UploadId"],
    )


def add_part(s3, upload, number, size):
    return {
        "PartNumber": number,
        "ETag": s3.upload_part(**upload, PartNumber=number, Body=b"x" * size)["ETag"],
    }


def test_parts_count_until_their_upload_ends(server, s3, bucket):
    operate(server, "bucket", "quota", f"/s3v/{bucket}", "--bytes", "1KiB")
    first, second = begin(s3, bucket, "a"), begin(s3, bucket, "b")
    add_part(s3, first, 1, 600)
    assert refusal(add_part, s3, first, 2, 425) == EXCEEDED
    assert refusal(add_part, s3, second, 1, 425) == EXCEEDED
    assert refusal(put, s3, bucket, "c", b"x" * 425) == EXCEEDED

    # A part that is sent again counts once, and one that Complete leaves out counts no longer.
    part = add_part(s3, first, 1, 1000)
    add_part(s3, first, 2, 24)
    s3.complete_multipart_upload(**first, MultipartUpload={"Parts": [part]})
    assert refusal(add_part, s3, second, 1, 25) == EXCEEDED
    add_part(s3, second, 1, 24)

    s3.abort_multipart_upload(**second)
    put(s3, bucket, "c", b"x" * 24)


def test_an_upload_counts_as_a_key(server, s3, bucket):
    operate(server, "bucket", "quota", f"/s3v/{bucket}", "--objects", "2")
    put(s3, bucket, "a", b"old")
    new = begin(s3, bucket, "b")
    for key in ("b", "c"):
        assert refusal(begin, s3, bucket, key) == EXCEEDED
    assert refusal(put, s3, bucket, "c", b"") == EXCEEDED

    # An object can still be overwritten, by one upload at a time.
    over = begin(s3, bucket, "a")
    assert refusal(begin, s3, bucket, "a") == EXCEEDED
    for upload in (new, over):
        s3.complete_multipart_upload(
            **upload, MultipartUpload={"Parts": [add_part(s3, upload, 1, 1)]}
        )
        assert body_of(s3, bucket, upload["Key"]) == b"x"


def test_a_long_part_is_refused_before_its_body(server, raw, s3, bucket):
    operate(server, "bucket", "quota", f"/s3v/{bucket}", "--bytes", "2MiB")
    put(s3, bucket, "source", b"x" * MIB)
    upload = begin(s3, bucket, "k")
    add_part(s3, upload, 1, MIB)

    target = f"/{bucket}/k?partNumber=2&uploadId={upload['UploadId']}"
    with Connection(server.address) as connection:
        headers = raw.signed("PUT", target, [], b"x" * MIB)
        connection.send(head_bytes("PUT", target, [*headers, ("Expect", "100-continue")]))
        assert connection.read_head()[0] == 403
    assert (
        refusal(s3.upload_part_copy, **upload, PartNumber=2, CopySource=f"{bucket}/source")
        == EXCEEDED
    )

    add_part(s3, upload, 1, MIB)
    s3.upload_part_copy(**upload, PartNumber=1, CopySource=f"{bucket}/source")


def test_a_volume_counts_parts_over_a_crash_and_until_their_bucket_is_deleted(make_server):
    server = make_server().start()
    s3 = client_of(server)
    for bucket in ("one", "two"):
        s3.create_bucket(Bucket=bucket)
    add_part(s3, begin(s3, "one", "k"), 1, 1000)
    operate(server, "volume", "quota", "/s3v", "--bytes", "1KiB")
    server.kill()

    s3 = client_of(server.start())
    assert refusal(put, s3, "two", "k", b"x" * 25) == EXCEEDED
    s3.delete_bucket(Bucket="one")
    put(s3, "two", "k", b"x" * 1024)
