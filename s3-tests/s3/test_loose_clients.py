"""Older and less strict clients work: they spell some things differently from current SDKs."""

import urllib.parse

import pytest

from harness.checksums import md5
from harness.clients import body_of, keys_of, put
from harness.iam import allow, deny
from harness.raw import Connection, head_bytes
from harness.sigv4 import Signer

CRC32_OF_X = "jNwWgw=="


def link_with_header(raw, bucket, name, value, signer=None):
    """Presigns a PUT as the JavaScript SDK 2 does: the header is signed, and in the query too."""
    query = f"{name}={urllib.parse.quote(value, safe='')}"
    headers = [(name.lower(), value)]
    return (signer or Signer()).presign("PUT", f"/{bucket}/k", raw.host, 60, query, headers)


def upload(raw, link, *headers, body=b"x"):
    head = [("Host", raw.host), ("Content-Length", str(len(body))), *headers]
    return raw.send("PUT", link, head, body)


@pytest.mark.parametrize(
    ("name", "value", "field", "expected"),
    [
        ("x-amz-meta-who", "a  b+c", "Metadata", {"who": "a  b+c"}),
        ("X-Amz-Meta-Who", "me", "Metadata", {"who": "me"}),
        ("x-amz-server-side-encryption", "AES256", "ServerSideEncryption", "AES256"),
        ("x-amz-storage-class", "STANDARD_IA", "StorageClass", "STANDARD_IA"),
        ("x-amz-checksum-crc32", CRC32_OF_X, "ChecksumCRC32", CRC32_OF_X),
        ("x-amz-acl", "private", "ContentLength", 1),
    ],
)
def test_a_signed_header_may_be_only_in_the_query(raw, s3, bucket, name, value, field, expected):
    link = link_with_header(raw, bucket, name, value)
    assert upload(raw, link, (name, "other")).status == 403
    assert keys_of(s3, bucket) == []

    assert upload(raw, link).status == 200
    assert s3.head_object(Bucket=bucket, Key="k", ChecksumMode="ENABLED")[field] == expected
    assert upload(raw, link, (name, value)).status == 200


def test_omitting_a_signed_checksum_does_not_skip_the_check(raw, s3, bucket):
    link = link_with_header(raw, bucket, "x-amz-checksum-crc32", CRC32_OF_X)
    assert upload(raw, link, body=b"y").code == "BadDigest"
    assert keys_of(s3, bucket) == []


def test_other_signed_headers_must_be_sent(raw, bucket):
    link = link_with_header(raw, bucket, "content-type", "text/plain")
    assert upload(raw, link).code == "SignatureDoesNotMatch"


def test_policies_see_a_header_in_the_query(root, raw, bucket):
    is_cold = {"StringEquals": {"s3:x-amz-storage-class": "STANDARD_IA"}}
    user = root.new_user(allow("s3:*"), deny("s3:PutObject", Condition=is_cold))
    for value, status in ("STANDARD_IA", 403), ("STANDARD", 200):
        link = link_with_header(raw, bucket, "x-amz-storage-class", value, user.signer())
        assert upload(raw, link).status == status


def header_names(raw, method, target, headers=()):
    """Returns the names of a response's headers exactly as they were sent."""
    with Connection(raw.address) as connection:
        connection.send(head_bytes(method, target, raw.signed(method, target, headers)))
        head = b""
        while b"\r\n\r\n" not in head:
            head += connection.socket.recv(65536) or b"\r\n\r\n"
    lines = head.split(b"\r\n\r\n")[0].decode().split("\r\n")[1:]
    return {line.split(":")[0] for line in lines}


def test_response_headers_are_spelled_as_on_aws(raw, s3, bucket):
    rule = {"AllowedMethods": ["GET"], "AllowedOrigins": ["http://a.test"], "MaxAgeSeconds": 5}
    rule |= {"AllowedHeaders": ["*"], "ExposeHeaders": ["ETag"]}
    s3.put_bucket_cors(Bucket=bucket, CORSConfiguration={"CORSRules": [rule]})
    stored = dict(CacheControl="a", ContentDisposition="b", ContentEncoding="c")
    put(s3, bucket, "k", b"xy", ContentLanguage="d", Expires=0, Metadata={"a-b": "c"}, **stored)

    page = [("Origin", "http://a.test"), ("Connection", "close")]
    asking = [("Access-Control-Request-Method", "GET"), ("Access-Control-Request-Headers", "a")]
    names = header_names(raw, "GET", f"/{bucket}/k", [*page, ("Range", "bytes=0-0")])
    names |= header_names(raw, "OPTIONS", f"/{bucket}/k", page + asking)
    for method, target in ("PUT", f"/{bucket}-new"), ("PATCH", "/"), ("GET", f"/{bucket}/none"):
        names |= header_names(raw, method, target)

    assert {"ETag", "Content-Length", "Last-Modified", "Location", "x-amz-meta-a-b"} < names
    for name in names - {"ETag"}:
        assert name == (name.lower() if name.lower().startswith("x-") else name.title())
    assert {"ETag", "Content-Length"} < header_names(raw, "PUT", f"/{bucket}/k")


@pytest.mark.parametrize(
    ("root_name", "quotes"),
    [("CompletedMultipartUpload", ""), ("CompleteMultipartUpload", '"')]
    + [("CompleteMultipartUpload", "&quot;")],
)
def test_loose_forms_of_a_completion(raw, s3, bucket, root_name, quotes):
    where = dict(Bucket=bucket, Key="k")
    upload_id = s3.create_multipart_upload(**where)["UploadId"]
    etag = s3.upload_part(**where, UploadId=upload_id, PartNumber=1, Body=b"x")["ETag"]

    def complete(etag):
        part = f"<Part><PartNumber>1</PartNumber><ETag>{quotes}{etag}{quotes}</ETag></Part>"
        body = f"<{root_name}>{part}</{root_name}>".encode()
        return raw.request("POST", f"/{bucket}/k?uploadId={upload_id}", [], body)

    assert complete(f'"{"0" * 32}"').code == "InvalidPart"
    assert complete(etag).status == 200
    assert body_of(s3, bucket, "k") == b"x"


def test_an_empty_acl_is_absent(raw, bucket):
    empty = [("x-amz-acl", "")]
    assert raw.request("PUT", f"/{bucket}-new", empty).status == 200
    assert raw.request("PUT", f"/{bucket}/k", empty, b"x").status == 200
    assert raw.request("POST", f"/{bucket}/k?uploads=", empty).status == 200


def test_the_leniency_of_minio_needs_its_mode(raw, s3, bucket):
    put(s3, bucket, "/a", b"x")
    assert keys_of(s3, bucket) == ["/a"]
    assert raw.request("PUT", f"/{bucket}/k", [("x-amz-storage-class", "")]).status == 400
    assert raw.request("PUT", f"/{bucket}/k", length=False).status == 411
    assert raw.request("OPTIONS", "/").status in (400, 405)

    body = b"<Delete><Object><Key>/a</Key><VersionId/></Object></Delete>"
    raw.request("POST", f"/{bucket}?delete=", [("Content-MD5", md5(body))], body)
    assert keys_of(s3, bucket) == ["/a"]
    veeam = f"/{bucket}/.system-d26a9498-cb7c-4a87-a44a-8ae204f5ba6c/system.xml"
    assert raw.request("GET", veeam).code == "NoSuchKey"
