"""An extension of MinIO has its effect or is refused. It never succeeds without its effect."""

import io
import tarfile
import zipfile

import pytest

from harness.clients import keys_of
from harness.iam import Caller
from harness.raw import Raw

SNOWBALL = [("X-Amz-Meta-Snowball-Auto-Extract", "true")]


def is_refused(server, response):
    """Checks that MinIO accepts a request, and that we refuse it and say why."""
    if server.is_minio:
        assert response.status < 300, response
    else:
        assert response.status == 501 and "an extension of MinIO" in response.message, response
    return not server.is_minio


def tar_of(name):
    with tarfile.open(fileobj=(file := io.BytesIO()), mode="w") as archive:
        archive.addfile(tarfile.TarInfo(name))
    return file.getvalue()


def test_a_snowball_upload(either):
    root = Caller(either)
    bucket = root.new_bucket()
    response = Raw(either.address).request("PUT", f"/{bucket}/a.tar", SNOWBALL, tar_of("inner"))
    assert keys_of(root.s3, bucket) == (["k"] if is_refused(either, response) else ["inner", "k"])


def test_outside_the_mode_its_header_is_metadata(raw, s3, bucket):
    assert raw.request("PUT", f"/{bucket}/a.tar", SNOWBALL, tar_of("inner")).status == 200
    assert s3.head_object(Bucket=bucket, Key="a.tar")["Metadata"] == {
        "snowball-auto-extract": "true"
    }


@pytest.mark.parametrize(
    "element",
    [
        "<ExcludeFolders>true</ExcludeFolders>",
        "<ExcludedPrefixes><Prefix>tmp/</Prefix></ExcludedPrefixes>",
    ],
)
def test_keys_excluded_from_versioning(either, element):
    root = Caller(either)
    bucket = root.new_bucket()
    body = f"<VersioningConfiguration><Status>Enabled</Status>{element}</VersioningConfiguration>"
    response = Raw(either.address).request("PUT", f"/{bucket}?versioning", body=body.encode())
    status = root.s3.get_bucket_versioning(Bucket=bucket).get("Status")
    assert status == (None if is_refused(either, response) else "Enabled")


def test_deleting_a_prefix(either):
    root = Caller(either)
    bucket = root.new_bucket()
    root.writes(bucket, "dir/k")
    force = [("X-Minio-Force-Delete", "true")]
    response = Raw(either.address).request("DELETE", f"/{bucket}/dir", force)
    assert ("dir/k" in keys_of(root.s3, bucket)) == is_refused(either, response)


def test_reading_inside_an_archive(either):
    root = Caller(either)
    bucket = root.new_bucket()
    with zipfile.ZipFile(file := io.BytesIO(), "w") as archive:
        archive.writestr("inner", "x")
    root.s3.put_object(Bucket=bucket, Key="a.zip", Body=file.getvalue())
    extract = [("X-Minio-Extract", "true")]
    response = Raw(either.address).request("GET", f"/{bucket}/a.zip/inner", extract)
    assert is_refused(either, response) or response.body == b"x"


@pytest.mark.parametrize(
    "method, target, headers",
    [
        ("PUT", "/k", [("X-Minio-Source-Mtime", "2020-01-01T00:00:00Z")]),
        ("PUT", "/k", [("X-Minio-Meta-A", "b")]),
        ("GET", "/k?lambdaArn=arn%3Aminio%3As3-object-lambda%3A%3Aredact%3Awebhook", []),
        ("GET", "?replication-metrics=2", []),
    ],
)
def test_the_others_are_refused_outside_the_mode_too(raw, bucket, method, target, headers):
    response = raw.request(method, f"/{bucket}{target}", headers)
    assert response.status == 501 and "an extension of MinIO" in response.message
