"""What browsers, caches and download managers rely on: `If-Range` and the headers of a 304."""

import pytest

from harness.clients import pattern

pytestmark = [pytest.mark.cluster, pytest.mark.coded]

MIB = 1 << 20
EXPIRES = "Thu, 01 Jan 2099 00:00:00 GMT"


def resume(raw, bucket, validator, first, method="GET"):
    return raw.request(
        method, f"/{bucket}/k", [("Range", f"bytes={first}-"), ("If-Range", validator)]
    )


@pytest.mark.parametrize("encryption", [{}, {"ServerSideEncryption": "AES256"}])
def test_a_download_resumes_only_if_the_object_is_the_same(s3, raw, bucket, encryption):
    # The range begins in the second block.
    first, old, new = 8 * MIB + 5, pattern(9 * MIB), pattern(9 * MIB, seed=1)
    etag = s3.put_object(Bucket=bucket, Key="k", Body=old, **encryption)["ETag"]
    rest = resume(raw, bucket, etag, first)
    assert (rest.status, rest.body == old[first:]) == (206, True)

    s3.put_object(Bucket=bucket, Key="k", Body=new, **encryption)
    whole = resume(raw, bucket, etag, first)
    assert (whole.status, whole.header("content-range"), whole.body == new) == (200, None, True)
    assert resume(raw, bucket, etag, first, "HEAD").header("content-length") == str(len(new))


def test_only_a_strong_etag_resumes(s3, raw, bucket):
    etag = s3.put_object(Bucket=bucket, Key="k", Body=b"0123456789")["ETag"]
    date = raw.request("HEAD", f"/{bucket}/k").header("last-modified")
    assert resume(raw, bucket, etag, 8).body == b"89"
    assert resume(raw, bucket, etag, 10).status == 416

    # An object that was overwritten within the same second has the same date.
    for other in (f"W/{etag}", "*", date, EXPIRES, "nonsense"):
        for first in (8, 10):
            answer = resume(raw, bucket, other, first)
            assert (answer.status, answer.body) == (200, b"0123456789"), other


@pytest.mark.parametrize("method", ["GET", "HEAD"])
def test_a_304_has_the_cache_headers_of_a_200(s3, raw, bucket, method):
    stored = s3.put_object(Bucket=bucket, Key="k", Expires=EXPIRES, CacheControl="max-age=5")

    def headers(query):
        answer = raw.request(method, f"/{bucket}/k{query}", [("If-None-Match", stored["ETag"])])
        return answer.status, answer.header("expires"), answer.header("cache-control")

    assert headers("") == (304, EXPIRES, "max-age=5")
    assert headers("?response-cache-control=private&response-expires=0") == (304, "0", "private")
