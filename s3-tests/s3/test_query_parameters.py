"""Only the query parameters that are read must be single and valid."""

import pytest

from harness.clients import open_to_all
from harness.sigv4 import Signer

UNREAD = [
    "utm_source=a&utm_source=b",
    "x-id=GetObject&x-id=GetObject",
    "campaign=%ff&%fe=1",
    "id=1&id=2&marker=a&marker=b",
    "expires=1&expires=2",
    "session=abc&location=here",
]


@pytest.mark.parametrize("query", UNREAD)
def test_what_a_download_does_not_read_may_be_anything(raw, s3, bucket, query):
    s3.put_object(Bucket=bucket, Key="k", Body=b"x")
    assert raw.request("GET", f"/{bucket}/k?{query}").body == b"x"
    open_to_all(s3, bucket)
    assert raw.send("GET", f"/{bucket}/k?{query}", [("Host", raw.host)]).body == b"x"


@pytest.mark.parametrize(
    "method, target",
    [
        ("PUT", "/k?tag=a&tag=b"),
        ("GET", "?list-type=2&tag=a&tag=b&versionId=a&versionId=b"),
        ("POST", "/k?uploads&uploads="),
    ],
)
def test_other_operations_ignore_it_too(raw, bucket, method, target):
    assert raw.request(method, f"/{bucket}{target}").status == 200


@pytest.mark.parametrize(
    "method, target, names",
    [
        ("GET", "/k?", "versionId partNumber response-content-type range x-amz-meta-a"),
        ("PUT", "/k?", "expires cache-control x-amz-acl x-amz-checksum-crc32"),
        ("DELETE", "/k?", "versionId uploadId if-match"),
        ("GET", "/k?uploadId=u&", "max-parts part-number-marker encoding-type"),
        ("GET", "?", "prefix delimiter max-keys marker encoding-type list-type"),
        ("GET", "?list-type=2&", "prefix continuation-token start-after fetch-owner"),
        ("GET", "?versions&", "prefix key-marker version-id-marker encoding-type"),
        ("GET", "?uploads&", "prefix delimiter key-marker upload-id-marker max-uploads"),
        ("GET", "?changes&", "prefix cursor"),
        ("GET", "?metrics&", "id"),
        ("GET", None, "prefix max-buckets continuation-token bucket-region"),
    ],
)
def test_what_is_read_must_be_single_and_valid(raw, bucket, method, target, names):
    start = f"/{bucket}{target}" if target else "/?"
    for name in names.split():
        twice = raw.request(method, f"{start}{name}=1&{name}=1")
        assert (twice.status, twice.code) == (400, "InvalidArgument"), name
        assert "only once" in twice.message, name
        assert raw.request(method, f"{start}{name}=%ff").code == "InvalidURI", name


def test_the_signature_covers_every_value(raw, s3, bucket):
    s3.put_object(Bucket=bucket, Key="k", Body=b"x")
    url = Signer().presign("GET", f"/{bucket}/k", raw.host, query="a=1&a=2")
    assert raw.send("GET", url, [("Host", raw.host)]).status == 200
    for changed in (url + "&a=3", url.replace("a=2", "a=3"), url.replace("a=1&", "")):
        assert raw.send("GET", changed, [("Host", raw.host)]).code == "SignatureDoesNotMatch"
