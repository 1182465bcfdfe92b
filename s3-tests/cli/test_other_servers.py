"""`cp`, `sync`, `mirror` and replication with real and with imitated servers of other makers."""

import datetime
import gzip
import json
import subprocess
import time

import pytest

from harness import server as servers
from harness.clients import body_of, client_of, fresh_name, keys_of, pattern, put, set_versioning
from harness.imitations import B2, R2, Aws, Ceph, Gcs, OldCeph, OnlyVirtualHosted, Refusal
from harness.minio_stores import MIB, put_in_parts
from harness.other_servers import Garage, Minio, SeaweedFs
from harness.replicas import contents, listing
from harness.running import read_tree, tree
from harness.targets import Target

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400)]

ALL = [Minio, Garage, SeaweedFs, Aws, Ceph, OldCeph, B2, R2, Gcs, OnlyVirtualHosted]
FILES = {
    "empty": b"",
    "docs.html": b"page",
    "docs/index.html": b"index",
    "a b+c/ü %41&=.txt": b"odd name",
    "streamed": pattern(MIB + 1),
}
PARTS = {1: pattern(5 * MIB), 2: pattern(5 * MIB, 1), 3: b"end"}
WHOLE = b"".join(PARTS.values())


def only(*kinds):
    return pytest.mark.parametrize("other", kinds, indirect=True, ids=lambda it: it.__name__)


@pytest.fixture
def other(request, tmp_path):
    (tmp_path / "other").mkdir()
    server = request.param(tmp_path / "other")
    try:
        server.start()
        yield server
    finally:
        server.end()


@pytest.fixture
def theirs(other):
    return other.client()


@pytest.fixture
def ours(make_server, other):
    return make_server(environment=other.variables).start()


@pytest.fixture
def ferrozone(ours, other, client_environment):
    """Runs a command for `server`, with the other of the two as the source of `mirror`. No region
    is given. Returns all output.
    """

    def ferrozone(server, *words, code=0):
        environment = client_environment | other.variables
        del environment["AWS_DEFAULT_REGION"]
        source = other if server is ours else ours
        for prefix, it in ("AWS", server), ("SOURCE", source), ("TARGET", other):
            environment |= {
                f"{prefix}_ENDPOINT_URL": it.endpoint,
                f"{prefix}_ACCESS_KEY_ID": getattr(it, "access_key", servers.ROOT_ACCESS_KEY),
                f"{prefix}_SECRET_ACCESS_KEY": getattr(it, "secret_key", servers.ROOT_SECRET_KEY),
            }
        words = [servers.binary(), *words]
        done = subprocess.run(words, env=environment, capture_output=True, text=True, timeout=300)
        assert done.returncode == code, f"{words}: {done.stdout}{done.stderr}"
        return done.stdout + done.stderr

    return ferrozone


def new_bucket(s3, is_versioned=False, **more):
    name = fresh_name()
    s3.create_bucket(Bucket=name, **more)
    if is_versioned:
        set_versioning(s3, name, "Enabled")
    return name


def fill(s3, bucket):
    """Returns the content by key."""
    for key, body in FILES.items():
        put(s3, bucket, key, body)
    put_in_parts(s3, bucket, "parts", PARTS)
    return FILES | {"parts": WHOLE}


def objects(s3, bucket):
    return {key: body_of(s3, bucket, key) for key in keys_of(s3, bucket)}


def replicate(ferrozone, ours, other, bucket, remote, code=0):
    words = ["bucket", "replication", f"s3://{bucket}", "--to", f"{other.endpoint}/{remote}"]
    output = ferrozone(ours, *words, *ours.served_by(), code=code)
    return output if code else Target.named(ours, bucket)


def check_cp_and_sync(ferrozone, other, theirs, directory):
    bucket, files = new_bucket(theirs), FILES | {"large": pattern(20 * MIB)}
    source = tree(directory / "source", files | {"old": b"1"})
    ferrozone(other, "cp", "--recursive", source, f"s3://{bucket}/")
    ferrozone(other, "cp", source / "docs.html", f"s3://{bucket}/docs.html")
    ferrozone(other, "cp", f"s3://{bucket}/large", f"s3://{bucket}/copy")
    assert body_of(theirs, bucket, "copy") == files["large"]

    (source / "old").unlink()
    files["docs.html"] = b"PAGE"
    ferrozone(other, "sync", "--delete", tree(source, files), f"s3://{bucket}")
    assert objects(theirs, bucket) == files
    ferrozone(other, "sync", f"s3://{bucket}", directory / "back")
    assert read_tree(directory / "back") == files


def check_mirror(ferrozone, source, reader, target, writer):
    bucket = new_bucket(reader)
    expected = fill(reader, bucket)
    for copied in len(expected), 0:
        output = ferrozone(target, "mirror", "--json", "--ignore", "times", f"s3://{bucket}")
        assert json.loads(output.splitlines()[0])["copied"] == copied, output
        assert objects(writer, bucket) == expected


def check_replication(ferrozone, ours, other, theirs):
    s3, remote = client_of(ours), new_bucket(theirs, other.has_versions)
    bucket = new_bucket(s3, is_versioned=True)
    if not other.has_versions:
        assert "version" in replicate(ferrozone, ours, other, bucket, remote, code=1).lower()
        return

    fill(s3, bucket)
    target = replicate(ferrozone, ours, other, bucket, remote)
    put(s3, bucket, "docs.html", b"second version")
    put(s3, bucket, "crowded", b"x", Metadata={"long": "m" * 2020})
    s3.delete_object(Bucket=bucket, Key="empty")
    for _ in range(2):
        assert target.wait_until_idle(120)["failures"] == 0, target.failures()
        assert contents(theirs, remote) == contents(s3, bucket)
        assert len(listing(theirs, remote)[0]) == len(listing(s3, bucket)[0])
        target.command("resync")


@only(*ALL)
def test_every_command_works(ferrozone, ours, other, theirs, tmp_path):
    check_cp_and_sync(ferrozone, other, theirs, tmp_path)
    check_mirror(ferrozone, other, theirs, ours, client_of(ours))
    check_mirror(ferrozone, ours, client_of(ours), other, theirs)
    check_replication(ferrozone, ours, other, theirs)
    assert ("lacks conditional writes" in ours.log()) == isinstance(other, B2)


@only(Minio, Aws)
def test_locks_replicate(ferrozone, ours, other, theirs):
    s3, locked = client_of(ours), dict(ObjectLockEnabledForBucket=True)
    bucket, remote = new_bucket(s3, **locked), new_bucket(theirs, **locked)
    now = datetime.datetime.now(datetime.UTC).replace(microsecond=0)
    soon, later = (now + datetime.timedelta(days=days) for days in (1, 9))
    lock = dict(ObjectLockMode="COMPLIANCE", ObjectLockRetainUntilDate=soon)
    target = replicate(ferrozone, ours, other, bucket, remote)
    put(s3, bucket, "whole", pattern(2 * MIB), ServerSideEncryption="AES256", **lock)
    put_in_parts(s3, bucket, "parts", PARTS, **lock)
    assert target.wait_until_idle()["failures"] == 0, target.failures()

    for key in "whole", "parts":
        retention = {"Mode": "COMPLIANCE", "RetainUntilDate": later}
        s3.put_object_retention(Bucket=bucket, Key=key, Retention=retention)
        s3.put_object_legal_hold(Bucket=bucket, Key=key, LegalHold={"Status": "ON"})
        assert target.wait_until_idle()["failures"] == 0, target.failures()
        copy = theirs.head_object(Bucket=remote, Key=key)
        assert (copy["ObjectLockRetainUntilDate"], copy["ObjectLockLegalHoldStatus"]) == (
            later,
            "ON",
        )


@only(Ceph)
def test_many_objects_in_parts_do_not_wait_for_each_other(ferrozone, ours, other, theirs):
    bucket = new_bucket(theirs)
    put_in_parts(theirs, bucket, "0", dict.fromkeys(range(1, 5), PARTS[1]))
    for key in "1234567":
        put_in_parts(theirs, bucket, key, dict.fromkeys(range(1, 5), PARTS[2]))
    ferrozone(ours, "mirror", f"s3://{bucket}")
    assert body_of(client_of(ours), bucket, "7") == PARTS[2] * 4


@only(Gcs)
def test_a_compressed_object_keeps_its_bytes(ferrozone, ours, other, theirs, tmp_path):
    bucket, body = new_bucket(theirs), gzip.compress(b"text" * 100)
    put(theirs, bucket, "k", body, ContentEncoding="gzip")
    ferrozone(other, "cp", f"s3://{bucket}/k", tmp_path / "k")
    ferrozone(ours, "mirror", f"s3://{bucket}")
    assert (tmp_path / "k").read_bytes() == body_of(client_of(ours), bucket, "k") == body


@only(Aws)
def test_an_error_after_the_status_200_is_retried(ferrozone, other, theirs, tmp_path):
    bucket, refusals = new_bucket(theirs), [Refusal(200, "SlowDown", "Reduce your request rate.")]

    def fail_once(request):
        if request.method == "POST" and "uploadId" in request.query and refusals:
            raise refusals.pop()

    other.habit = fail_once
    ferrozone(other, "cp", tree(tmp_path, {"k": WHOLE * 2}) / "k", f"s3://{bucket}/k")
    assert not refusals and body_of(theirs, bucket, "k") == WHOLE * 2


@only(Aws)
def test_a_damaged_object_of_minio_is_not_waited_for(ferrozone, ours, other, theirs):
    bucket = new_bucket(theirs)
    for key in "damaged", "intact":
        put(theirs, bucket, key, b"x")

    def is_damaged(request):
        if request.key == "damaged":
            message = "Resource requested is unreadable, please reduce your request rate"
            raise Refusal(503, "SlowDownRead", message)

    other.habit = is_damaged
    assert "unreadable" in ferrozone(ours, "mirror", f"s3://{bucket}", code=1)
    assert keys_of(client_of(ours), bucket) == ["intact"]


@only(B2)
def test_missing_conditions_are_checked_and_reported(ferrozone, ours, other, theirs):
    s3 = client_of(ours)
    bucket = new_bucket(s3)
    theirs.create_bucket(Bucket=bucket)
    put(s3, bucket, "a", b"ours")
    assert "lacks conditional writes" in ferrozone(
        other, "mirror", "--ignore=times", f"s3://{bucket}"
    )

    def write_meanwhile(request):
        if (request.method, request.key) == ("PUT", "b") and "b" not in keys_of(theirs, bucket):
            put(theirs, bucket, "b", b"theirs")

    put(s3, bucket, "b", b"ours")
    other.habit = write_meanwhile
    ferrozone(other, "mirror", "--ignore=times", f"s3://{bucket}", code=1)
    assert objects(theirs, bucket) == {"a": b"ours", "b": b"theirs"}


@only(Aws)
def test_an_archived_version_keeps_no_other_out(ferrozone, ours, other, theirs):
    bucket = new_bucket(theirs, is_versioned=True)
    archived = put(theirs, bucket, "k", b"archived")["VersionId"]
    put(theirs, bucket, "k", b"current")

    def is_archived(request):
        if request.method == "GET" and request.query.get("versionId") == archived:
            if not request.query.keys() & {"tagging", "acl"}:
                raise Refusal(403, "InvalidObjectState", "Not valid for the object's storage class")

    other.habit = is_archived
    assert "archived" in ferrozone(ours, "mirror", f"s3://{bucket}", code=1)
    assert body_of(client_of(ours), bucket, "k") == b"current"


@only(Aws)
def test_a_failed_copy_is_not_taken_for_sse_c(ferrozone, ours, other, theirs):
    bucket, s3 = new_bucket(theirs), client_of(ours)
    put(theirs, bucket, "k", b"x")
    rule = {"Status": "Enabled", "Filter": {}, "Expiration": {"Days": 1}}
    theirs.put_bucket_lifecycle_configuration(
        Bucket=bucket, LifecycleConfiguration={"Rules": [rule]}
    )

    def key_is_disabled(request):
        if request.key:
            raise Refusal(400, "KMS.DisabledException", "The key is disabled.")

    other.habit = key_is_disabled
    output = ferrozone(ours, "mirror", f"s3://{bucket}", code=1)
    assert "KMS.DisabledException" in output and "SSE-C" not in output
    with pytest.raises(s3.exceptions.ClientError, match="NoSuchLifecycleConfiguration"):
        s3.get_bucket_lifecycle_configuration(Bucket=bucket)


@only(Aws)
@pytest.mark.parametrize("status, code", [(503, "SlowDown"), (429, "TooManyRequests")])
@pytest.mark.parametrize("is_source", [True, False])
def test_a_migration_outlasts_throttling(ferrozone, ours, other, theirs, status, code, is_source):
    s3, began = client_of(ours), []
    reader, writer, target = (theirs, s3, ours) if is_source else (s3, theirs, other)
    bucket = new_bucket(reader)
    expected = fill(reader, bucket)

    def throttle(request):
        if request.key:
            began.append(time.monotonic())
            if began[-1] < began[0] + 8:
                raise Refusal(status, code, "Please reduce your request rate.")

    other.habit = throttle
    ferrozone(target, "mirror", "--ignore=times", f"s3://{bucket}")
    assert objects(writer, bucket) == expected


@only(OnlyVirtualHosted)
def test_a_profile_chooses_virtual_hosted_style(other, theirs, client_environment, tmp_path):
    bucket = new_bucket(theirs)
    (tmp_path / "no-config").write_text(
        f"[profile cloud]\nendpoint_url = {other.endpoint}\ns3 =\n  addressing_style = virtual\n"
        f"aws_access_key_id = {other.access_key}\naws_secret_access_key = {other.secret_key}\n"
    )
    words = [servers.binary(), "ls", "--profile", "cloud", f"s3://{bucket}"]
    subprocess.run(words, env=client_environment | other.variables, check=True, timeout=60)
    assert {request.is_virtual_hosted for request in other.requests} == {True}


@only(Minio)
@pytest.mark.skipif(not servers.has_long_runs(), reason="it writes 10 GiB")
@pytest.mark.timeout(1800)
def test_an_object_above_5_gib_without_parts_is_copied(ferrozone, ours, other, theirs, tmp_path):
    bucket, size = new_bucket(theirs), (5 << 30) + 1
    with open(tmp_path / "large", "w+b") as file:
        file.truncate(size)
        put(theirs, bucket, "k", file)
    ferrozone(ours, "mirror", f"s3://{bucket}")
    assert client_of(ours).head_object(Bucket=bucket, Key="k")["ContentLength"] == size
