"""`ferrozone mirror --from-minio` imports the directories that real MinIO servers have written.

Each result is compared with what that MinIO served before it was stopped.
"""

import contextlib
import hashlib
import json
import os
import shutil
import signal
import subprocess
import time
import types
import uuid
from concurrent.futures import ThreadPoolExecutor

import pytest
import xxhash

from harness import server as servers
from harness.authority import Authority
from harness.clients import body_of, client_of, keys_of, set_versioning
from harness.minio import Mc
from harness.minio_stores import (
    KMS,
    MIB,
    RELEASES,
    MinioStore,
    checksum,
    differences,
    fill,
    listing,
    minio_client,
    noise,
    put_in_parts,
    rights,
    served,
)
from harness.proxy import proxy
from harness.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]


@contextlib.contextmanager
def running(minio):
    try:
        yield minio.start()
        minio.stop()
    finally:
        minio.end()


def filled(directory, *layout, **more):
    """Returns a stopped MinIO with all kinds of objects, and what it served and allowed."""
    with running(MinioStore(directory, *layout, **more)) as minio:
        fill(minio)
        minio.rights, minio.served = rights(minio), served(minio)
    return minio


def command(minio, target, *words):
    words = ["mirror", "--json", *target.served_by(), *words, "--from-minio", *minio.drives]
    return {"args": [servers.binary(), *words], "env": minio.secrets}


def imported(minio, target, *words, code=0):
    """Runs an import. Returns its report, with the reason of each difference in `left`."""
    done = subprocess.run(**command(minio, target, *words), capture_output=True, text=True)
    assert done.returncode == code and not done.stderr, (done.stdout[-5000:], done.stderr)
    report = json.loads(done.stdout)
    return report | {"left": {it["source"]: it["reason"] for it in report["differences"]}}


def rejected(minio, target, *words, code=1):
    """Runs an import that must fail before it changes anything. Returns its error."""
    done = subprocess.run(**command(minio, target, *words), capture_output=True, text=True)
    assert (done.returncode, done.stdout) == (code, ""), (done.stdout[-2000:], done.stderr)
    assert client_of(target).list_buckets()["Buckets"] == []
    return json.loads(done.stderr)["error"]["message"]


def from_running(minio, target):
    """Returns the command that mirrors the same MinIO over S3."""
    words = ["mirror", "--json", *target.served_by(), "--source-endpoint", minio.endpoint, "s3://"]
    keys = {
        "SOURCE_ACCESS_KEY_ID": servers.ROOT_ACCESS_KEY,
        "SOURCE_SECRET_ACCESS_KEY": servers.ROOT_SECRET_KEY,
    }
    return {"args": [servers.binary(), *words], "env": keys}


def check_equal(minio, target):
    found = served(target)
    if minio.release < "2025":
        # These releases store the checksum of a multipart object, but do not show it.
        assert found["s3://plain/one-part"][0]["ChecksumCRC32"].endswith("-1")
        found["s3://plain/one-part"][0]["ChecksumCRC32"] = None
    assert differences(minio.served, found) == {}

    # docs/guides/minio.md lists both exceptions. A public bucket is public for signed requests too,
    # and the members of a disabled group are disabled, although older releases admitted them.
    can = rights(target)
    assert {request[1:] for request in can - minio.rights} <= {("get_object", "public")}
    assert {request[0] for request in minio.rights - can} <= {"erin"}

    keys = {"alice", "bob", "carol", "alice-app", "bob-reader", "root-reader", None}
    assert {request[0] for request in minio.rights} - {"erin"} == keys
    assert not {request[0] for request in can} & {"dave", "erin", "bob-off"}


@pytest.fixture
def target(make_server):
    return make_server().start()


@pytest.fixture(scope="module")
def original(tmp_path_factory):
    """Six drives. MinIO gives each object three data and three parity shards there."""
    directory = tmp_path_factory.mktemp("minio")
    yield filled(directory, 6, **KMS)
    shutil.rmtree(directory)


@pytest.fixture
def six(original, tmp_path):
    """A copy of `original` that a test may damage."""
    drives = [shutil.copytree(drive, tmp_path / drive.name) for drive in original.drives]
    return types.SimpleNamespace(**vars(original) | {"drives": drives})


def corrupt(path, offset=None):
    content = bytearray(path.read_bytes())
    content[len(content) // 2 if offset is None else offset] ^= 0x55
    path.write_bytes(content)


def edit_versions(path, old, new):
    """Replaces bytes in the versions of an `xl.meta`, and corrects their checksum."""
    content = path.read_bytes()
    end = 13 + int.from_bytes(content[9:13])
    versions = content[13:end].replace(old, new)
    digest = xxhash.xxh64_digest(versions)[4:]
    assert versions != content[13:end]
    path.write_bytes(content[:13] + versions + b"\xce" + digest + content[end + 5 :])


LAYOUTS = [(release, drives) for release in RELEASES for drives in (1, 4, 6)]


@pytest.mark.parametrize(
    "release, drives", servers.repetitions([LAYOUTS[2], LAYOUTS[4], LAYOUTS[6]], LAYOUTS)
)
def test_everything_that_minio_served_is_imported(release, drives, target, tmp_path, run):
    minio = filled(tmp_path / "minio", drives, release, **KMS)
    files = checksum(minio.drives)

    planned = imported(minio, target, "--dry-run")
    assert client_of(target).list_buckets()["Buckets"] == []
    assert b"no encryption keys" in run("admin", "encryption-key", "list", *target.operated_by())

    done = imported(minio, target)
    versions = [it for it in minio.served.values() if isinstance(it, list)]
    assert done["copied"] == planned["copied"] == sum(map(len, versions))
    again = imported(minio, target, "--delete")
    assert (again["copied"], again["updated"], again["deleted"]) == (0, 0, 0)

    check_equal(minio, target)
    quota = run("bucket", "quota", "s3://empty", "--json", *target.operated_by())
    assert json.loads(quota)["quota"]["bytes"] == 1 << 30
    assert checksum(minio.drives) == files


def test_pools_and_sets_are_imported_in_any_order(target, tmp_path):
    minio = filled(tmp_path / "minio", 8, pools=2, MINIO_ERASURE_SET_DRIVE_COUNT="4")
    assert all(any((drive / "plain").rglob("xl.meta")) for drive in minio.drives)

    for drives, missing in [(minio.drives[:12], "set"), (minio.drives[8:], "pool")]:
        incomplete = types.SimpleNamespace(drives=drives, secrets=minio.secrets)
        assert missing in rejected(incomplete, target)

    minio.drives.reverse()
    imported(minio, target)
    check_equal(minio, target)


def test_the_plain_files_of_an_old_single_drive_are_imported(target, tmp_path):
    """conda-forge has no release that writes this layout, so the files are written by hand."""
    md5 = lambda body: hashlib.md5(body).hexdigest()
    parts = [noise(5 * MIB), b"end"]
    multipart_etag = md5(b"".join(bytes.fromhex(md5(part)) for part in parts)) + "-2"

    def described(etag, **more):
        metadata = {"etag": etag, "content-type": "text/x", "X-Amz-Meta-Colour": "red"}
        return json.dumps({"version": "1.0.2", "meta": metadata, **more}).encode()

    layout = {"version": "1", "format": "fs", "id": str(uuid.uuid4()), "fs": {"version": "2"}}
    sizes = [{"number": number, "size": len(part)} for number, part in enumerate(parts, 1)]
    objects = {"folder/put": b"content", "parts": b"".join(parts), "copied-in": noise(2 * MIB)}
    for name, content in {
        **{f"data/{key}": body for key, body in objects.items()},
        "data/rotten": b"c0ntent",
        ".minio.sys/format.json": json.dumps(layout).encode(),
        ".minio.sys/buckets/data/folder/put/fs.json": described(md5(b"content")),
        ".minio.sys/buckets/data/rotten/fs.json": described(md5(b"content")),
        ".minio.sys/buckets/data/parts/fs.json": described(multipart_etag, parts=sizes),
    }.items():
        path = tmp_path / "drive" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content)

    minio = types.SimpleNamespace(drives=[tmp_path / "drive"], secrets={})
    for copied in (3, 0):
        report = imported(minio, target, code=1)
        assert (report["copied"], [*report["left"]]) == (copied, ["s3://data/rotten"])

    s3 = client_of(target)
    assert {key: body_of(s3, "data", key) for key in keys_of(s3, "data")} == objects
    head = s3.head_object(Bucket="data", Key="parts")
    assert (head["ETag"], head["Metadata"]["colour"]) == (f'"{multipart_etag}"', "red")


def test_two_of_six_drives_may_be_missing(six, target):
    shutil.rmtree(six.drives[1])
    del six.drives[4]
    assert any("4 of 6 drives" in note for note in imported(six, target)["notes"])
    check_equal(six, target)


def test_corrupt_shards_are_reconstructed(six, target):
    for path in six.drives[0].rglob("part.*"):
        corrupt(path)
    for path in six.drives[3].rglob("part.*"):
        os.truncate(path, path.stat().st_size - 1)
    # The content of small objects is at the end of their metadata.
    for path in six.drives[5].rglob("xl.meta"):
        corrupt(path, -1)

    imported(six, target)
    check_equal(six, target)


def test_with_too_few_shards_objects_are_reported_and_not_stored(six, target):
    lost = {
        "plain/size/600001": None,
        # Only the last block is lost, so the error comes when nearly all was sent.
        f"plain/size/{2 * MIB + 3}": -1,
        "plain/large.txt": -1,
        "plain/parts": -1,
        "encrypted/s3/large": -1,
        "encrypted/kms/parts": -1,
        "versions/restored": None,
    }
    for drive in six.drives[:4]:
        for key, offset in lost.items():
            corrupt(max((drive / key).rglob("part.*"), key=lambda it: it.stat().st_size), offset)
        (drive / "plain/described/xl.meta").write_bytes(b"XL2 \1\0\3\0")
    damaged = {f"s3://{key}" for key in [*lost, "plain/described"]}

    for _ in range(2):
        assert imported(six, target, code=1)["left"].keys() == damaged
        different = differences(six.served, served(target))
        assert different.keys() == damaged

        # The newer versions are imported without the lost one.
        old, new = different.pop("s3://versions/restored")
        assert new == old[:2] and all(new is None for _, new in different.values())
    for bucket in ("plain", "encrypted"):
        assert "Uploads" not in client_of(target).list_multipart_uploads(Bucket=bucket)


def test_a_wrong_etag_holds_back_nothing_else(target, tmp_path):
    def forge_etag(request, **_):
        request.headers["X-Minio-Source-Etag"] = "0" * 32

    rule = {"ID": "old", "Status": "Enabled", "Filter": {"Prefix": ""}, "Expiration": {"Days": 9}}
    minio = MinioStore(tmp_path, drives=1)
    # With this flag, uploads get random ETags.
    minio.flags = ["--no-compat"]
    with running(minio):
        s3 = minio_client(minio)
        s3.create_bucket(Bucket="shared")
        set_versioning(s3, "shared", "Enabled")
        rules = {"Rules": [rule]}
        s3.put_bucket_lifecycle_configuration(Bucket="shared", LifecycleConfiguration=rules)
        put_in_parts(s3, "shared", "parts", {1: noise(5 * MIB), 2: b"older"})

    minio.flags = []
    with running(minio):
        s3, forger = minio_client(minio), minio_client(minio)
        forger.meta.events.register("before-sign.s3.PutObject", forge_etag)
        forger.put_object(Bucket="shared", Key="forged", Body=b"older")
        for key in "forged", "parts":
            s3.put_object(Bucket="shared", Key=key, Body=b"newer")

    left = imported(minio, target, code=1)["left"]
    assert left.keys() == {"s3://shared/forged", "s3://shared/parts"}, left
    s3 = client_of(target)
    assert body_of(s3, "shared", "forged") == body_of(s3, "shared", "parts") == b"newer"
    assert s3.get_bucket_lifecycle_configuration(Bucket="shared")["Rules"][0]["ID"] == "old"


def test_corruption_in_transit_is_not_mistaken_for_a_wrong_etag(target, tmp_path):
    with running(MinioStore(tmp_path, drives=1)) as minio:
        s3 = minio_client(minio)
        s3.create_bucket(Bucket="data")
        s3.put_object(Bucket="data", Key="key", Body=b"intact")

    uploads = []

    def corrupt_first_upload(path, body):
        if path == "/data/key":
            uploads.append(body)
        return body.replace(b"intact", b"broken") if len(uploads) == 1 else body

    with proxy(target, lambda path, body: body, corrupt_first_upload) as url:
        assert imported(minio, target, "--endpoint", url)["copied"] == 1
    assert len(uploads) == 2 and body_of(client_of(target), "data", "key") == b"intact"


def test_with_too_few_drives_nothing_is_imported(six, target):
    six.drives = six.drives[:2]
    assert "drives" in rejected(six, target)


def test_delete_keeps_the_copies_of_what_has_become_unreadable(six, target):
    imported(six, target, "s3://")

    for drive in six.drives:
        (drive / "plain/described/xl.meta").write_bytes(b"")
    # The oldest version has the id null. Without a quorum for it, it matches no copy.
    etag = hashlib.md5(b"before versioning").hexdigest().encode()
    for number, drive in enumerate(six.drives):
        edit_versions(drive / "versions/before/xl.meta", etag, b"%032d" % number)

    report = imported(six, target, "s3://", "--delete", code=1)
    assert {"s3://plain/described", "s3://versions/before"} <= report["left"].keys()
    assert differences(six.served, served(target)) == {}


def test_without_its_key_no_ciphertext_is_stored(six, target):
    other = KMS["MINIO_KMS_SECRET_KEY"].replace("AAEC", "BBEC")
    encrypted = {name for name in six.served if name.startswith("s3://encrypted/")}
    for secrets in ({}, {"MINIO_KMS_SECRET_KEY": other}):
        six.secrets = secrets
        left = imported(six, target, "s3://encrypted", code=1)["left"]
        assert left.keys() - {"s3://encrypted"} == encrypted - {"s3://encrypted/plain"}
        assert keys_of(client_of(target), "encrypted") == ["plain"]


def test_a_later_run_completes_a_history_after_an_io_error(six, target, tmp_path):
    # A link cannot be opened even by root. The first is a version's data, the second a whole key.
    for pattern in ("restored/*/part.1", "before/xl.meta"):
        paths = [path for drive in six.drives for path in (drive / "versions").glob(pattern)]
        for number, path in enumerate(paths):
            path.symlink_to(path.rename(tmp_path / str(number)))

        left = imported(six, target, "s3://versions", code=1)["left"]
        assert "it waits for a run" in left["s3://versions"]
        for path in paths:
            path.readlink().rename(path)

    imported(six, target)
    check_equal(six, target)


def test_an_unreadable_source_folder_is_reported(six, target):
    for drive in six.drives:
        (drive / "plain/size").symlink_to((drive / "plain/size").rename(drive / "plain/moved"))
    left = imported(six, target, "s3://plain/size/", "s3://other", code=1)["left"]
    assert "symbolic link" in left["s3://plain/size/"]


def test_the_key_may_be_in_a_file(six, target, tmp_path):
    six.secrets = {"MINIO_KMS_SECRET_KEY_FILE": tmp_path / "key"}
    assert "MINIO_KMS_SECRET_KEY_FILE" in rejected(six, target)

    (tmp_path / "key").write_text(KMS["MINIO_KMS_SECRET_KEY"] + "\n")
    imported(six, target, "s3://encrypted/kms", "s3://other/name")
    assert body_of(client_of(target), "other", "name/small") == b"secret"


def test_sse_c_and_remote_tiers_are_reported(target, tmp_path, monkeypatch):
    minio, tier = MinioStore(tmp_path / "minio", 1), MinioStore(tmp_path / "tier", 1)

    # MinIO accepts SSE-C only over TLS.
    authority, certificates = Authority(tmp_path), minio.directory / ".minio" / "certs"
    trusted = minio.directory / "mc-home" / ".mc" / "certs" / "CAs"
    for folder in (certificates, trusted):
        folder.mkdir(parents=True)
    shutil.copy(authority.certificate, certificates / "public.crt")
    shutil.copy(authority.key, certificates / "private.key")
    shutil.copy(authority.ca, trusted)
    monkeypatch.setenv("AWS_CA_BUNDLE", str(authority.ca))
    minio.endpoint = minio.endpoint.replace("http", "https")

    with running(tier), running(minio):
        s3, mc = minio_client(minio), Mc(minio)
        s3.create_bucket(Bucket="data")
        set_versioning(s3, "data", "Enabled")
        s3.put_bucket_tagging(Bucket="data", Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})
        customer = dict(SSECustomerAlgorithm="AES256", SSECustomerKey="k" * 32)
        s3.put_object(Bucket="data", Key="customer", Body=b"secret", **customer)
        for body, more in [(b"1", {}), (b"2", customer), (b"3", {})]:
            s3.put_object(Bucket="data", Key="mixed", Body=body, **more)

        client_of(tier).create_bucket(Bucket="cold")
        keys = f"--access-key {servers.ROOT_ACCESS_KEY} --secret-key {servers.ROOT_SECRET_KEY}"
        mc(f"ilm tier add minio m COLD --endpoint {tier.endpoint} --bucket cold {keys}")
        mc("ilm rule add m/data --prefix moved --transition-days 0 --transition-tier COLD")
        s3.put_object(Bucket="data", Key="moved", Body=noise(MIB))
        is_moved = lambda: s3.head_object(Bucket="data", Key="moved").get("StorageClass") == "COLD"
        wait_until("the transition", is_moved, 120)
        mc("ilm rule rm --all --force m/data")

    for words in (["--dry-run"], [], []):
        left = imported(minio, target, *words, code=1)["left"]
        assert left.keys() == {f"s3://data/{key}" for key in ("customer", "mixed", "moved")}
        assert "SSE-C" in left["s3://data/customer"] and "SSE-C" in left["s3://data/mixed"]
        assert "tier" in left["s3://data/moved"]

    s3 = client_of(target)
    [(key, versions)] = listing(s3, "data").items()
    assert [body_of(s3, "data", key, VersionId=it["VersionId"]) for it in versions] == [b"3", b"1"]


def test_hostile_files_are_reported_and_stop_nothing_else(six, target, tmp_path):
    (tmp_path / "outside").mkdir()
    for drive in six.drives:
        plain = drive / "plain"
        whole = (plain / "described/xl.meta").read_bytes()
        for name, content in {
            "truncated": whole[:100],
            "random": noise(5000),
            "future": whole[:4] + b"\x09\x00" + whole[6:],
            "huge-length": whole[:8] + b"\xc6\xff\xff\xff\xff" + whole[13:],
        }.items():
            (plain / name).mkdir()
            (plain / name / "xl.meta").write_bytes(content)

        # The links lead to valid files, so they would be imported if they were followed.
        outside = tmp_path / "outside" / drive.name
        shutil.copytree(plain / "size", outside)
        (plain / "linked-metadata").mkdir()
        (plain / "linked-metadata/xl.meta").symlink_to(outside / "1/xl.meta")
        (plain / "linked-directory").symlink_to(outside)
        [part] = (plain / "size/600001").rglob("part.1")
        part.unlink()
        part.symlink_to(outside / part.relative_to(plain / "size"))
        (plain / "pipe").mkdir()
        os.mkfifo(plain / "pipe/xl.meta")

    left = imported(six, target, code=1)["left"]
    names = "truncated random future huge-length linked-metadata linked-directory pipe size/600001"
    assert {name.rstrip("/") for name in left} == {f"s3://plain/{name}" for name in names.split()}
    assert differences(six.served, served(target)).keys() == {"s3://plain/size/600001"}


def test_wrong_directories_are_rejected(six, target, tmp_path):
    with running(MinioStore(tmp_path / "other", 6)) as other:
        pass
    drives = six.drives
    for six.drives, message in [
        ([*drives[:5], other.drives[5]], "deployment"),
        ([tmp_path / "none"], "none"),
        ([target.data], "MinIO"),
    ]:
        assert message in rejected(six, target)

    six.drives = [*drives, "s3://plain"]
    assert "before --from-minio" in rejected(six, target, code=2)

    six.drives = drives
    assert "no such bucket" in imported(six, target, "s3://absent", code=1)["left"]["s3://absent"]
    assert client_of(target).list_buckets()["Buckets"] == []


def test_files_that_change_during_the_import_are_reported(target, tmp_path):
    with running(MinioStore(tmp_path / "minio", 1)) as minio:
        s3 = minio_client(minio)
        s3.create_bucket(Bucket="data")
        put_in_parts(s3, "data", "long", {1: noise(5 * MIB), 2: noise(2 * MIB)})
    [last] = minio.drives[0].rglob("data/long/*/part.2")

    # MinIO removes the parts when it replaces an object.
    def remove_part(path, body):
        if path.startswith("/data/long?uploads"):
            last.unlink(missing_ok=True)
        return body

    with proxy(target, remove_part) as url:
        assert [*imported(minio, target, "--endpoint", url, code=1)["left"]] == ["s3://data/long"]
    assert keys_of(client_of(target), "data") == []


def test_an_interrupted_import_continues(six, target):
    # The target has handled the request, but the command has not got the response.
    def interrupt(path, body):
        if path.startswith(request):
            process.send_signal(stop)
        return body

    with proxy(target, interrupt) as url:
        for request, stop in [
            ("/encrypted/kms/parts?partNumber", signal.SIGKILL),
            ("/locked/held", signal.SIGINT),
            ("/plain/size/1", signal.SIGKILL),
            ("/suspended/restored", signal.SIGKILL),
            ("/versions/deleted", signal.SIGKILL),
        ]:
            process = subprocess.Popen(**command(six, target, "--endpoint", url))
            assert process.wait() == (130 if stop == signal.SIGINT else -stop)

    assert imported(six, target)["unchanged"] > 0
    assert "Uploads" not in client_of(target).list_multipart_uploads(Bucket="encrypted")
    check_equal(six, target)


@pytest.mark.parametrize("release", servers.repetitions(RELEASES[-1:], RELEASES))
def test_copies_from_the_directories_and_from_the_server_know_each_other(
    release, make_server, tmp_path
):
    first, second = make_server().start(), make_server().start()
    minio = MinioStore(tmp_path / "minio", 4, release, **KMS)

    def mirrored(target, *words):
        started = from_running(minio, target)
        done = subprocess.run(started["args"] + [*words], env=started["env"], capture_output=True)
        assert done.returncode == 0, (done.stdout[-3000:], done.stderr)
        return json.loads(done.stdout)

    def write(s3, bucket, keys):
        for key in keys:
            s3.put_object(Bucket=bucket, Key=key, Body=os.urandom(9), ServerSideEncryption="AES256")

    with running(minio):
        s3 = minio_client(minio)
        for bucket in ("plain", "versions"):
            s3.create_bucket(Bucket=bucket)
            write(s3, bucket, "abc")
        set_versioning(s3, "versions", "Enabled")
        write(s3, "versions", "ab")
        assert mirrored(first)["copied"] == 8
    assert imported(minio, second)["copied"] == 8

    # Only a run that knows the copies as its own replaces and deletes them.
    with running(minio):
        write(s3, "plain", "a")
        s3.delete_object(Bucket="plain", Key="b")
        newest = listing(s3, "versions")["a"][0]["VersionId"]
        s3.delete_object(Bucket="versions", Key="a", VersionId=newest)
        expected = served(minio)
        reports = [mirrored(second, "--delete")]
    reports.append(imported(minio, first, "--delete"))

    assert [(report["copied"], report["deleted"]) for report in reports] == [(1, 2)] * 2
    assert served(first) == served(second) == expected


@pytest.mark.benchmark
@pytest.mark.timeout(7200)
def test_an_import_needs_little_memory_and_is_as_fast_as_a_mirror(make_server, tmp_path):
    """The benchmark has 100,000 small objects and one of 5 GiB, and needs 25 GiB of space."""
    objects, parts = (100_000, 80) if servers.is_benchmark() else (200, 1)
    objects = int(os.environ.get("FERROZONE_IMPORT_OBJECTS", objects))

    def measure(make_command):
        """Returns the seconds and the peak memory in MiB of a copy into a new server."""
        target = make_server().start()
        started = time.monotonic()
        with subprocess.Popen(**make_command(minio, target), stdout=subprocess.PIPE) as process:
            # The usage that wait4 reports would include this process's memory before the exec.
            peak_mib = 0
            while process.poll() is None:
                with contextlib.suppress(OSError, TypeError):
                    peak_mib = servers.peak_mib(types.SimpleNamespace(process=process))
                time.sleep(0.05)
            seconds = time.monotonic() - started
            report = json.load(process.stdout)
        assert (process.returncode, report["copied"]) == (0, objects + 1), report

        target.stop()
        shutil.rmtree(target.data)
        return seconds, peak_mib

    with running(MinioStore(tmp_path / "minio", 4)) as minio:
        s3 = minio_client(minio)
        s3.create_bucket(Bucket="data")
        put = lambda n: s3.put_object(Bucket="data", Key=f"{n % 100}/{n}", Body=noise(4096, n))
        with ThreadPoolExecutor(8) as pool:
            assert sum(1 for _ in pool.map(put, range(objects))) == objects
        put_in_parts(s3, "data", "long", dict.fromkeys(range(1, parts + 1), noise(64 * MIB)))
        mirror_s, mirror_mib = measure(from_running)
    import_s, import_mib = measure(command)

    print(f"\nfrom the server:      {mirror_s:.1f} s, {mirror_mib} MiB")
    print(f"from the directories: {import_s:.1f} s, {import_mib} MiB")
    assert 0 < import_mib < 256
    assert import_s <= mirror_s or not servers.is_benchmark()
