"""Access logs that a bucket's owner has written into another bucket, in AWS's format."""

import base64
import concurrent.futures
import contextlib
import hashlib
import itertools
import re
import time

import pytest

from harness.bucket_logs import allow_log_delivery, enable_logging
from harness.clients import body_of, client_of, fresh_name, keys_of, open_to_all, refusal
from harness.iam import Caller, with_alt
from harness.raw import Connection, Raw, exchange, head_bytes
from harness.server import ALT_ACCESS_KEY, ALT_SECRET_KEY
from harness.sigv4 import Signer, sha256
from harness.snapshots import Snapshots
from harness.waiting import wait_until

pytestmark = pytest.mark.cluster

# The pattern that AWS recommends for Athena, for the fields that it has.
FIELD = r'("[^"]*"|\[[^\]]*\]|[^ ]+)'
LINE = re.compile(" ".join([FIELD] * 27))
NAMES = (
    "owner bucket time address requester id operation key uri status error sent size total turn "
    "referer agent version "
    "host_id signature cipher authentication host tls access_point acl region"
).split()


@pytest.fixture
def target(s3):
    name = fresh_name()
    s3.create_bucket(Bucket=name)
    allow_log_delivery(s3, name)
    return name


@pytest.fixture
def logged(s3, bucket, target):
    enable_logging(s3, bucket, target)
    return bucket


def lines(s3, target):
    text = "".join(body_of(s3, target, key).decode("ascii") for key in keys_of(s3, target))
    found = []
    for line in text.splitlines():
        match = LINE.fullmatch(line)
        assert match, line
        found.append(dict(zip(NAMES, match.groups())))
    return found


def logged_lines(s3, target, operation, count=1):
    def ask():
        found = [line for line in lines(s3, target) if line["operation"] == operation]
        return found if len(found) >= count else None

    return wait_until(f"{count} lines of {operation}", ask)


def test_requests_are_logged_in_the_format_of_aws(s3, alt, logged, target):
    s3.put_object(Bucket=logged, Key="a b", Body=b"12345")
    s3.get_object(Bucket=logged, Key="a b", Range="bytes=1-2")["Body"].read()
    assert refusal(alt.get_object, Bucket=logged, Key="a b") == (403, "AccessDenied")
    s3.copy_object(Bucket=logged, Key="copy", CopySource={"Bucket": logged, "Key": "a b"})
    s3.delete_objects(Bucket=logged, Delete={"Objects": [{"Key": "copy"}, {"Key": "none"}]})

    (put,) = logged_lines(s3, target, "REST.PUT.OBJECT")
    owner = s3.list_buckets()["Owner"]["ID"]
    told = (
        "owner",
        "bucket",
        "address",
        "requester",
        "key",
        "status",
        "error",
        "size",
        "signature",
        "authentication",
    )
    expected = [owner, logged, "127.0.0.1", owner, "a%20b", "200", "-", "5", "SigV4", "AuthHeader"]
    assert [put[name] for name in told] == expected
    assert put["uri"].startswith(f'"PUT /{logged}/a%20b') and put["uri"].endswith(' HTTP/1.1"')
    assert re.fullmatch(r"\[\d\d/[A-Z][a-z]{2}/\d{4}:\d\d:\d\d:\d\d \+0000\]", put["time"])

    got, denied = sorted(
        logged_lines(s3, target, "REST.GET.OBJECT", 2), key=lambda line: line["status"]
    )
    assert [got[name] for name in ("status", "sent", "size")] == ["206", "2", "5"]
    assert (denied["status"], denied["error"], denied["requester"] != owner) == (
        "403",
        "AccessDenied",
        True,
    )

    (copied,) = logged_lines(s3, target, "REST.COPY.OBJECT")
    (source,) = logged_lines(s3, target, "REST.COPY.OBJECT_GET")
    assert (copied["key"], source["key"], source["id"], source["uri"]) == (
        "copy",
        "a%20b",
        copied["id"],
        "-",
    )

    deleted = logged_lines(s3, target, "BATCH.DELETE.OBJECT", 2)
    assert sorted((line["key"], line["status"]) for line in deleted) == [
        ("copy", "204"),
        ("none", "204"),
    ]

    assert len(logged_lines(s3, target, "REST.POST.MULTI_OBJECT_DELETE")) == 1
    for key in keys_of(s3, target):
        assert re.fullmatch(r"log/\d{4}(-\d\d){5}-[0-9A-F]{16}", key)


def test_nobody_can_forge_a_line_or_find_a_secret(s3, raw, logged, target):
    open_to_all(s3, logged)
    key = 'x" 200 - -\nforged line \\" ä'
    s3.put_object(Bucket=logged, Key=key, Body=b"1")
    url = s3.generate_presigned_url("get_object", Params={"Bucket": logged, "Key": key})
    path = "/" + url.split("/", 3)[3]

    hostile = (
        b'GET %s HTTP/1.1\r\nHost: %s\r\nUser-Agent: a" 200 "\\\xff\t- -\r\nReferer: %s\r\n\r\n'
    )
    exchange(raw.address, hostile % (path.encode(), raw.host.encode(), url.encode()), "GET")
    quoted = head_bytes("GET", f'/{logged}/"quoted"', [("Host", raw.host)])
    exchange(raw.address, quoted, "GET")

    found = logged_lines(s3, target, "REST.GET.OBJECT", 2)
    signed = next(line for line in found if line["authentication"] == "QueryString")
    assert signed["key"] == "x%22%20200%20-%20-%0Aforged%20line%20%5C%22%20%C3%A4"
    assert signed["agent"] == '"a%22 200 %22%5C%FF%09- -"'
    signature = re.search("X-Amz-Signature=([0-9a-f]+)|Signature=([^&]+)", url)
    text = "".join(str(line) for line in lines(s3, target))
    assert (signature[1] or signature[2]) not in text and "Signature=XXXXXXXX" in signed["uri"]
    assert "Signature=XXXXXXXX" in signed["referer"]


def test_only_a_copy_is_logged_at_its_source(s3, raw, bucket, logged, target):
    open_to_all(s3, bucket)
    headers = [("Host", raw.host), ("x-amz-copy-source", f"/{logged}/secret")]
    s3.put_object(Bucket=bucket, Key="k", Body=b"1")
    assert raw.send("GET", f"/{bucket}/k", headers).status == 200
    s3.head_bucket(Bucket=logged)
    logged_lines(s3, target, "REST.HEAD.BUCKET")
    assert [line for line in lines(s3, target) if line["key"] == "secret"] == []


def test_a_client_that_does_not_wait_for_the_answer_is_logged(s3, raw, logged, target):
    body = b"<Delete><Object><Key>second</Key></Object></Delete>"
    digest = [("Content-MD5", base64.b64encode(hashlib.md5(body).digest()).decode())]
    for key in ("first", "second"):
        s3.put_object(Bucket=logged, Key=key, Body=b"1")

    # A request that ends too early does nothing, so each time the client leaves a little later.
    delays_s = itertools.count(0, 0.003)

    def are_gone():
        for request in (
            ("DELETE", f"/{logged}/first"),
            ("POST", f"/{logged}?delete", digest, body),
        ):
            with Connection(raw.address) as connection:
                connection.send(
                    head_bytes(*request[:2], raw.signed(*request)) + b"".join(request[3:])
                )
                time.sleep(next(delays_s))
        return keys_of(s3, logged) == []

    wait_until("the objects are gone", are_gone)
    for key, operation in (("first", "REST.DELETE.OBJECT"), ("second", "BATCH.DELETE.OBJECT")):
        assert logged_lines(s3, target, operation)[0]["key"] == key


def delete_many(raw, bucket, key="", version="", host=None):
    """Sends a DeleteObjects with 1,000 keys."""
    version = version and f"<VersionId>{version}</VersionId>"
    objects = "".join(
        f"<Object><Key>{number:03}{key}</Key>{version}</Object>" for number in range(1000)
    )
    body = f"<Delete><Quiet>true</Quiet>{objects}</Delete>".encode()
    digest = [("Content-MD5", base64.b64encode(hashlib.md5(body).digest()).decode())]
    assert raw.request("POST", f"/{bucket}?delete", digest, body, host=host).status == 200


@pytest.mark.parametrize("field, text", [("host", "hhhhh"), ("key", "ä"), ("version", "ä")])
def test_a_long_field_hides_no_line(s3, raw, logged, target, field, text):
    delete_many(raw, logged, **{field: text * 1000})
    deleted = logged_lines(s3, target, "BATCH.DELETE.OBJECT", 1000)
    assert len({line["key"] for line in deleted}) == 1000
    assert logged_lines(s3, target, "REST.POST.MULTI_OBJECT_DELETE")


@pytest.mark.slow
def test_deletions_at_the_same_time_hide_no_line(make_server):
    server = make_server({"s3": {"bucket_log_interval": "1h"}}).start()
    s3 = client_of(server)
    for name in ("source", "target"):
        s3.create_bucket(Bucket=name)
    allow_log_delivery(s3, "target")
    enable_logging(s3, "source", "target")

    with concurrent.futures.ThreadPoolExecutor(5) as pool:
        list(
            pool.map(lambda _: delete_many(Raw(server.address), "source", key="ä" * 510), range(5))
        )
    assert len(logged_lines(s3, "target", "BATCH.DELETE.OBJECT", 5000)) == 5000


def test_only_a_target_that_takes_logs_is_accepted(s3, alt, bucket, target):
    def refused(name=target, client=s3, source=bucket, **more):
        return refusal(enable_logging, client, source, name, **more)

    unfit = (400, "InvalidTargetBucketForLogging")
    assert refused(name=fresh_name()) == unfit
    others = fresh_name()
    alt.create_bucket(Bucket=others)
    allow_log_delivery(alt, others)
    assert refused(name=others) == unfit

    user = s3.list_buckets()["Owner"]["ID"]
    grant = {"Grantee": {"Type": "CanonicalUser", "ID": user}, "Permission": "READ"}
    assert refused(TargetGrants=[grant]) == (400, "AccessControlListNotSupported")
    assert refused(TargetObjectKeyFormat={"PartitionedPrefix": {"PartitionDateSource": "x"}}) == (
        400,
        "MalformedXML",
    )

    rule = {"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "aws:kms"}}
    s3.put_bucket_encryption(Bucket=target, ServerSideEncryptionConfiguration={"Rules": [rule]})
    assert refused() == unfit
    s3.delete_bucket_encryption(Bucket=target)
    assert "LoggingEnabled" not in s3.get_bucket_logging(Bucket=bucket)

    by_day = {"PartitionedPrefix": {"PartitionDateSource": "EventTime"}}
    enable_logging(s3, bucket, target, TargetObjectKeyFormat=by_day)
    enabled = s3.get_bucket_logging(Bucket=bucket)["LoggingEnabled"]
    assert enabled == {
        "TargetBucket": target,
        "TargetPrefix": "log/",
        "TargetObjectKeyFormat": by_day,
    }

    s3.head_bucket(Bucket=bucket)
    logged_lines(s3, target, "REST.HEAD.BUCKET")
    folder = (
        rf"log/{user}/us-east-1/{bucket}/(\d{{4}})/(\d\d)/(\d\d)/\1-\2-\3-00-00-00-[0-9A-F]{{16}}"
    )
    assert all(re.fullmatch(folder, key) for key in keys_of(s3, target))


def test_only_buckets_that_the_policy_names_are_logged(s3, target):
    """LocalStack recorded that AWS accepts a target without any permission:
    test_put_bucket_logging.
    """
    user = s3.list_buckets()["Owner"]["ID"]
    named, unnamed = fresh_name(), fresh_name()
    for bucket in (unnamed, named):
        s3.create_bucket(Bucket=bucket)

    allow_log_delivery(s3, target, principal="cloudtrail.amazonaws.com")
    enable_logging(s3, unnamed, target)
    condition = {
        "ArnLike": {"aws:SourceArn": f"arn:aws:s3:::{named}"},
        "StringEquals": {"aws:SourceAccount": user},
    }
    allow_log_delivery(s3, target, condition=condition)
    enable_logging(s3, named, target)

    for _ in range(2):
        before = len(keys_of(s3, target))
        s3.head_bucket(Bucket=unnamed)
        s3.head_bucket(Bucket=named)
        wait_until("another log", lambda: len(keys_of(s3, target)) > before)
    assert {line["bucket"] for line in lines(s3, target)} == {named}


def test_a_target_with_acls_grants_delivery_and_reading(s3, alt, bucket):
    target, reader = fresh_name(), alt.list_buckets()["Owner"]["ID"]
    s3.create_bucket(Bucket=target, ObjectOwnership="ObjectWriter")
    grant = {"Grantee": {"Type": "CanonicalUser", "ID": reader}, "Permission": "READ"}
    s3.put_bucket_acl(Bucket=target, ACL="log-delivery-write")
    enable_logging(s3, bucket, target, TargetGrants=[grant])
    assert s3.get_bucket_logging(Bucket=bucket)["LoggingEnabled"]["TargetGrants"] == [grant]
    s3.head_bucket(Bucket=bucket)
    logged_lines(s3, target, "REST.HEAD.BUCKET")
    assert body_of(alt, target, keys_of(s3, target)[0])


def test_logs_end_when_the_owner_or_the_policy_says_so(s3, logged, target):
    s3.head_bucket(Bucket=logged)
    logged_lines(s3, target, "REST.HEAD.BUCKET")
    allow_log_delivery(s3, target, "other/*")
    s3.get_bucket_location(Bucket=logged)

    # Lines are refused in their order. A later one that arrives shows that the earlier one will
    # not.
    other = fresh_name()
    s3.create_bucket(Bucket=other)
    allow_log_delivery(s3, other)
    enable_logging(s3, target, other)
    s3.get_bucket_location(Bucket=target)
    logged_lines(s3, other, "REST.GET.LOCATION")
    s3.get_bucket_location(Bucket=target)
    logged_lines(s3, other, "REST.GET.LOCATION", 2)

    allow_log_delivery(s3, target)
    s3.put_bucket_logging(Bucket=logged, BucketLoggingStatus={})
    assert "LoggingEnabled" not in s3.get_bucket_logging(Bucket=logged)
    s3.get_bucket_versioning(Bucket=logged)
    s3.get_bucket_versioning(Bucket=target)
    logged_lines(s3, other, "REST.GET.VERSIONING")
    operations = {line["operation"] for line in lines(s3, target)}
    assert "REST.GET.LOCATION" not in operations and "REST.GET.VERSIONING" not in operations


@pytest.mark.parametrize("change", ["link removed", "logging off", "bucket deleted"])
def test_a_later_change_erases_no_pending_line(make_server, change):
    # Lines are then delivered only at the shutdown.
    server = make_server(config={"s3": {"bucket_log_interval": "1h"}}).start()
    root = Caller(server)
    s3, source, target = root.s3, root.new_bucket(), fresh_name()
    s3.create_bucket(Bucket=target)
    allow_log_delivery(s3, target)
    enable_logging(s3, source, target)
    name = Snapshots(root, source).take("monday") if change == "link removed" else source

    body_of(s3, name, "k")
    if change == "logging off":
        s3.put_bucket_logging(Bucket=source, BucketLoggingStatus={})
    else:
        s3.delete_object(Bucket=source, Key="k")
        s3.delete_bucket(Bucket=name)
    server.stop()

    operations = {line["operation"] for line in lines(Caller(server.start()).s3, target)}
    last = "REST.PUT.LOGGING_STATUS" if change == "logging off" else "REST.DELETE.BUCKET"
    assert {"REST.GET.OBJECT", last} <= operations


def test_a_bucket_can_log_into_itself_without_an_end(s3, target):
    enable_logging(s3, target, target)
    s3.head_bucket(Bucket=target)
    logged_lines(s3, target, "REST.HEAD.BUCKET")
    assert all(line["operation"] != "REST.PUT.OBJECT" for line in lines(s3, target))


@pytest.mark.slow
def test_slow_uploads_of_a_user_do_not_hold_up_the_logs_of_others(make_server):
    server = with_alt(make_server(config={"s3": {"body_memory": "8MiB"}}).start())
    s3, alt = client_of(server), client_of(server, ALT_ACCESS_KEY, ALT_SECRET_KEY)
    logged = [(alt, f"busy-{number}") for number in range(70)] + [(s3, "shop")]
    for client, target in ((alt, "busy-logs"), (s3, "logs")):
        client.create_bucket(Bucket=target)
        allow_log_delivery(client, target)
    for client, name in logged:
        client.create_bucket(Bucket=name)

    raw, path, length = Raw(server.address), "/busy-0/slow", 1 << 20
    headers = [("Host", raw.host), ("Content-Length", str(length))]
    head = head_bytes(
        "PUT",
        path,
        Signer(ALT_ACCESS_KEY, ALT_SECRET_KEY).headers("PUT", path, headers, sha256(b"")),
    )

    with contextlib.ExitStack() as uploads:
        for _ in range(60):
            uploads.enter_context(Connection(server.address)).send(head + b"1")
        for client, name in logged:
            enable_logging(client, name, "logs" if client is s3 else "busy-logs")
        logged_lines(s3, "logs", "REST.PUT.LOGGING_STATUS")


def test_the_last_lines_are_written_at_shutdown(make_server):
    server = make_server(config={"s3": {"bucket_log_interval": "1h"}}).start()
    s3 = client_of(server)
    for name in ("shop", "logs"):
        s3.create_bucket(Bucket=name)
    allow_log_delivery(s3, "logs")
    enable_logging(s3, "shop", "logs")
    s3.put_object(Bucket="shop", Key="last", Body=b"1")
    assert keys_of(s3, "logs") == []
    server.stop()
    s3 = client_of(server.start())
    assert [
        line["key"] for line in lines(s3, "logs") if line["operation"] == "REST.PUT.OBJECT"
    ] == ["last"]
