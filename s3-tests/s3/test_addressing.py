"""Virtual-host style, the Host header, and the operators' port."""

import urllib.error
import urllib.request

import pytest

from harness.clients import body_of, fresh_name, keys_of, refusal
from harness.forms import BOUNDARY, form
from harness.iam import allow, document, s3_arn
from harness.raw import exchange, head_bytes
from harness.server import DOMAIN


@pytest.mark.parametrize(
    "domain", [DOMAIN, f"{DOMAIN}:9999", "localhost", "LOCALHOST", "s3.localhost"]
)
def test_the_host_names_the_bucket(raw, s3, bucket, domain):
    host = f"{bucket}.{domain}"
    put = raw.request("PUT", "/a/k", [], b"hello", host=host)
    assert put.status == 200, put
    assert body_of(s3, bucket, "a/k") == b"hello"
    assert raw.request("GET", "/a/k", host=host).body == b"hello"
    assert b"<Key>a/k</Key>" in raw.request("GET", "/?list-type=2", host=host).body


def test_a_bucket_with_dots(raw, s3, bucket):
    dotted = f"{bucket}.with.dots"
    assert raw.request("PUT", "/", host=f"{dotted}.{DOMAIN}").status == 200
    assert dotted in [entry["Name"] for entry in s3.list_buckets()["Buckets"]]


@pytest.mark.parametrize("host", ["unknown.example", "127.0.0.1", "[::1]:9000", DOMAIN])
def test_other_hosts_are_path_style(raw, bucket, host):
    answer = raw.request("GET", f"/{bucket}?list-type=2", host=host)
    assert answer.status == 200, answer


@pytest.mark.parametrize("host", ["s3.localhost:9000", "storage.localhost", "s3.my-app.localhost"])
def test_path_style_works_at_names_under_localhost(raw, s3, host):
    bucket = fresh_name()
    assert raw.request("PUT", f"/{bucket}", host=host).status == 200
    assert raw.request("PUT", f"/{bucket}/k", [], b"hello", host=host).status == 200
    assert body_of(s3, bucket, "k") == b"hello"
    assert b"<Key>k</Key>" in raw.request("GET", f"/{bucket}?list-type=2", host=host).body
    assert bucket.encode() in raw.request("GET", "/", host=host).body


def test_a_bucket_under_localhost_is_missing_then_created_and_then_wins(raw, s3, bucket):
    name = fresh_name()
    host = f"{name}.localhost"
    assert raw.request("HEAD", "/", host=host).status == 404
    for target in ("/?list-type=2", "/k", "/some.txt"):
        assert raw.request("GET", target, host=host).code == "NoSuchBucket"
    assert raw.request("PUT", "/some.txt", [], b"hello", host=host).code == "NoSuchBucket"

    assert raw.request("PUT", "/", host=host).status == 200
    assert raw.request("PUT", f"/{bucket}/k", [], b"hello", host=host).status == 200
    assert body_of(s3, name, f"{bucket}/k") == b"hello"


def test_a_virtual_host_under_localhost_never_reaches_another_bucket(raw, s3, bucket):
    other = f"{bucket}.s3"
    s3.create_bucket(Bucket=other)
    assert raw.request("PUT", "/k", [], b"hello", host=f"{bucket}.s3.localhost").status == 200
    assert body_of(s3, bucket, "k") == b"hello"
    assert (
        raw.request("DELETE", f"/{other}", host=f"{bucket}.storage.localhost").code
        == "NoSuchBucket"
    )


def open_bucket(caller, name):
    """Creates a bucket in which everybody may do everything, also from other origins."""
    caller.s3.create_bucket(Bucket=name)
    caller.s3.delete_public_access_block(Bucket=name)
    statement = allow("s3:*", [s3_arn(name), s3_arn(f"{name}/*")], Principal="*")
    caller.s3.put_bucket_policy(Bucket=name, Policy=document(statement))
    rule = {"AllowedMethods": ["GET"], "AllowedOrigins": ["*"]}
    caller.s3.put_bucket_cors(Bucket=name, CORSConfiguration={"CORSRules": [rule]})


def test_a_tenants_bucket_takes_no_host_from_others(raw, root, s3, bucket):
    tenant, name = root.new_account(), fresh_name()
    open_bucket(tenant, name)
    host = f"{name}.localhost"

    for other in host, f"{name}.app.localhost":
        assert raw.request("PUT", f"/{bucket}/k", [], other.encode(), host=other).status == 200
        assert body_of(s3, bucket, "k") == other.encode()
    assert bucket.encode() in raw.request("GET", "/", host=host).body
    assert raw.send("GET", f"/{bucket}/k", [("Host", host)]).code == "AccessDenied"

    # What makes no sense in path style is answered as if the bucket were missing.
    assert raw.request("PUT", "/k", [], b"x", host=host).code == "NoSuchBucket"
    listed = raw.send("GET", "/?list-type=2", [("Host", host), ("Origin", "https://a.example")])
    assert (listed.code, listed.header("access-control-allow-origin")) == ("NoSuchBucket", None)
    body = form([("key", "k")])
    kind = f"multipart/form-data; boundary={BOUNDARY}"
    head = [("Host", host), ("Content-Type", kind), ("Content-Length", str(len(body)))]
    assert raw.send("POST", "/", head, body).code == "NoSuchBucket"
    assert raw.request("PUT", "/", host=host).code == "BucketAlreadyExists"
    assert keys_of(tenant.s3, name) == []

    own = raw.request("PUT", f"/{bucket}/k", [], b"x", host=host, signer=tenant.signer())
    assert own.status == 200
    assert raw.request("PUT", "/k", [], b"x", host=f"{name}.s3.localhost").status == 200
    assert keys_of(tenant.s3, name) == sorted([f"{bucket}/k", "k"])


def test_a_bucket_of_the_first_account_has_its_host_for_everybody(raw, root, alt_root):
    name = fresh_name()
    open_bucket(root, name)
    host = f"{name}.localhost"
    assert raw.request("PUT", "/abc/k", [], b"x", host=host, signer=alt_root.signer()).status == 200
    assert raw.send("GET", "/abc/k", [("Host", host)]).body == b"x"


def test_a_missing_or_double_host_is_refused(raw, bucket):
    headers = raw.signed("GET", f"/{bucket}")
    without = [(name, value) for name, value in headers if name != "Host"]
    assert exchange(raw.address, head_bytes("GET", f"/{bucket}", without)).status == 400
    twice = [("Host", raw.host), *headers]
    assert exchange(raw.address, head_bytes("GET", f"/{bucket}", twice)).status == 400


def test_operators_port_answers_health_and_metrics(server):
    for path in ("/healthz/live", "/healthz/ready"):
        with urllib.request.urlopen(server.admin + path) as answer:
            assert answer.status == 200
    with urllib.request.urlopen(server.admin + "/metrics") as answer:
        assert b"# TYPE" in answer.read()


def test_metrics_are_not_on_the_s3_port(raw):
    for path in ("/metrics", "/healthz/ready"):
        answer = exchange(raw.address, head_bytes("GET", path, [("Host", raw.host)]))
        assert answer.status in (403, 404) and b"# TYPE" not in answer.body
    with pytest.raises(urllib.error.HTTPError):
        urllib.request.urlopen(f"http://{raw.host}/metrics")


@pytest.mark.parametrize("check", ["live", "ready", "cluster"])
def test_health_checks_of_minio_yield_only_to_the_first_account(server, s3, alt, check):
    def status(**headers):
        request = urllib.request.Request(f"{server.endpoint}/minio/health/{check}", headers=headers)
        try:
            with urllib.request.urlopen(request) as answer:
                return answer.status
        except urllib.error.HTTPError as error:
            return error.code

    assert status() == 200
    assert status(Host=f"missing.{DOMAIN}") == 404
    # An object that is not there must not look empty.
    assert refusal(s3.get_object, Bucket="minio", Key=f"health/{check}") == (404, "NoSuchBucket")
    s3.create_bucket(Bucket="minio")
    assert status() == 403
    s3.delete_bucket(Bucket="minio")
    alt.create_bucket(Bucket="minio")
    assert status() == 200
    alt.delete_bucket(Bucket="minio")


@pytest.mark.parametrize("buster", ["1700000000", "v2=", "a1b2&c3", "0.5"])
def test_reads_ignore_a_cache_buster(raw, s3, bucket, buster):
    s3.put_object(Bucket=bucket, Key="pic.jpg", Body=b"picture")
    target = f"/{bucket}/pic.jpg?{buster}"
    assert [raw.request(method, target).status for method in ("PUT", "DELETE", "HEAD")] == [
        501,
        501,
        200,
    ]
    assert raw.request("GET", target).body == b"picture"
    assert raw.request("GET", f"{target}&torrent").status == 501
