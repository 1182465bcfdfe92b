"""A real MinIO is moved by the commands of docs/guides/minio.md while a client writes to it.

The comparison reads both servers itself and knows nothing of how `mirror` works. Whatever it finds
must be in the report, and each key must be able to do on one server what it can do on the other.
"""

import base64
import datetime
import hashlib
import itertools
import json
import os
import pathlib
import re
import subprocess
import threading
import types
import urllib.parse
import urllib.request
import xml.etree.ElementTree as xml

import botocore
import pytest
from botocore.exceptions import ClientError

from cli.test_mirror import proxy
from harness import server as servers
from harness.clients import client_of, fresh_name, pattern, set_versioning
from harness.iam import Caller
from harness.ports import free_ports
from harness.programs import program

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1200)]

PAGE = pathlib.Path(__file__).resolve().parents[2] / "docs" / "guides/minio.md"
ROOT = ("minio-root", "minio-password")
NOW = datetime.datetime.now(datetime.timezone.utc)
DAY = datetime.timedelta(days=1)
KMS = dict(ServerSideEncryption="aws:kms", SSEKMSKeyId="my-key")


def allow(actions, *paths, effect="Allow", **conditions):
    resources = [f"arn:aws:s3:::{path}" for path in paths]
    statement = {"Effect": effect, "Action": actions.split(), "Resource": resources}
    return statement | ({"Condition": conditions} if conditions else {})


def deny(*words, **conditions):
    return allow(*words, effect="Deny", **conditions)


def policy(*statements):
    return json.dumps({"Version": "2012-10-17", "Statement": statements})


POLICIES = {
    "home": policy(
        allow("s3:*", "work/home/${aws:username}/*"),
        allow("s3:ListBucket", "work", StringLike={"s3:prefix": "home/${aws:username}/*"}),
    ),
    # In MinIO the first statement covers the bucket, and the second one old versions.
    "team": policy(allow("s3:*", "work/*"), deny("s3:GetObject s3:DeleteObject", "work/secret/*")),
    "no-purge": policy(deny("s3:DeleteObjectVersion", "*")),
}
# The parent and the own policy of each service account.
SERVICE_ACCOUNTS = {
    "alice-app": ("alice", None),
    "alice-reader": ("alice", policy(allow("s3:GetObject s3:ListBucket", "*"))),
    "bob-wide": ("bob", policy(allow("s3:*", "*"))),
    "bob-narrow": (
        "bob",
        policy(
            allow("s3:GetObject s3:PutObject", "work/shared/*", "work/secret/*", "vault/*"),
            allow("s3:ListBucket", "work", StringLike={"s3:prefix": "shared/*"}),
            allow("s3:ListBucket", "work", StringEquals={"s3:prefix": "home/bob/"}),
            allow("s3:GetObject", "work/home/*", IpAddress={"aws:SourceIp": "192.0.2.0/24"}),
        ),
    ),
    "bob-off": ("bob", None),
    "dave-app": ("dave", None),
    "root-app": (ROOT[0], None),
    "root-reader": (ROOT[0], policy(allow("s3:GetObject", "vault/*"))),
}
# Dave is disabled, and Erin's group is.
USERS = ["alice", "bob", "carol", "dave", "erin"]
PROBED = [
    *[("work", f"{folder}/probe") for folder in ("home/alice", "home/bob", "shared", "secret")],
    ("work", "home/alice-reader/probe"),
    ("vault", "probe"),
    ("sealed", "kms"),
    ("gallery", "probe"),
    ("gallery", "private/probe"),
]


def secret_of(name):
    return f"{name}-secret"


@pytest.fixture
def minio(tmp_path):
    """A MinIO with a key for encryption, and `mc` for it."""
    endpoint = f"http://127.0.0.1:{free_ports(1)[0]}"
    environment = {
        "PATH": f"{program('mc').parent}:{os.environ['PATH']}",
        "HOME": str(tmp_path),
        "MINIO_ROOT_USER": ROOT[0],
        "MINIO_ROOT_PASSWORD": ROOT[1],
        "MINIO_KMS_SECRET_KEY": "my-key:" + base64.b64encode(bytes(32)).decode(),
        "MINIO_BROWSER": "off",
        "MINIO_UPDATE": "off",
        "MC_HOST_m": endpoint.replace("//", f"//{ROOT[0]}:{ROOT[1]}@"),
    }

    def mc(command, document=None):
        if document:
            (tmp_path / "policy.json").write_text(document)
        words = ["mc", *command.split()]
        subprocess.run(
            words, env=environment, cwd=tmp_path, check=True, timeout=300, stdout=subprocess.DEVNULL
        )

    words = [program("minio"), "server", "--quiet", "--address", endpoint[7:], tmp_path / "minio"]
    with (
        open(tmp_path / "minio.log", "wb") as log,
        subprocess.Popen(words, env=environment, stdout=log, stderr=log) as process,
    ):
        try:
            mc("ready m")
            yield types.SimpleNamespace(endpoint=endpoint, mc=mc, path=environment["PATH"])
        finally:
            process.kill()


def add_users(mc):
    for name, document in POLICIES.items():
        mc(f"admin policy create m {name} policy.json", document)
    for name in USERS:
        mc(f"admin user add m {name} {secret_of(name)}")
    mc("admin group add m staff bob dave")
    mc("admin group add m former erin")
    mc("admin policy attach m team --group staff")
    for user, names in dict(
        alice="home", bob="no-purge", carol="readonly diagnostics", erin="readwrite"
    ).items():
        mc(f"admin policy attach m {names} --user {user}")

    for key, (parent, document) in SERVICE_ACCOUNTS.items():
        keys = f"--access-key {key} --secret-key {secret_of(key)}"
        own = "--policy policy.json" if document else ""
        mc(f"admin user svcacct add m {parent} {keys} {own}", document)
    mc("admin user disable m dave")
    mc("admin group disable m former")


def put_in_parts(s3, bucket, key, numbers, **more):
    where = dict(Bucket=bucket, Key=key)
    where["UploadId"] = s3.create_multipart_upload(**where, **more)["UploadId"]
    bodies = zip(numbers, [pattern(5 << 20), b"end"])
    parts = [
        {
            "PartNumber": number,
            "ETag": s3.upload_part(**where, PartNumber=number, Body=body)["ETag"],
        }
        for number, body in bodies
    ]
    s3.complete_multipart_upload(**where, MultipartUpload={"Parts": parts})


def add_buckets(s3, mc):
    for name in ("work", "gallery", "site", "sealed", "odd", "live", "live-plain"):
        s3.create_bucket(Bucket=name)
    s3.create_bucket(Bucket="vault", ObjectLockEnabledForBucket=True)
    s3.put_object(Bucket="work", Key="ü +%/&", Body=b"before versions")
    for name in ("work", "live"):
        set_versioning(s3, name, "Enabled")

    more = dict(
        Metadata={"a": "b c"}, Tagging="x=1&y=", ContentType="text/x", CacheControl="private"
    )
    for body in (b"1", b"1", None, b"", None):
        where = dict(Bucket="work", Key="ü +%/&")
        s3.delete_object(**where) if body is None else s3.put_object(**where, Body=body, **more)
    s3.put_object(Bucket="work", Key="folder/", Body=b"")
    put_in_parts(s3, "work", "parts", [1, 2], **more)
    put_in_parts(s3, "work", "gaps", [1, 3])
    for bucket, key in PROBED:
        s3.put_object(Bucket=bucket, Key=key, Body=b"probe")
    mc("ilm rule add m/work --prefix tmp/ --expire-days 30 --noncurrent-expire-days 7")
    mc("ilm rule add m/work --expire-delete-marker")
    mc("ilm rule add m/gallery --expire-days 9 --tags a=b --size-gt 3")
    mc("tag set m/work team=storage&cost=7")

    for mode in ("GOVERNANCE", "COMPLIANCE"):
        lock = dict(ObjectLockMode=mode, ObjectLockRetainUntilDate=NOW + DAY)
        s3.put_object(Bucket="vault", Key=mode, Body=b"kept", **lock)
    s3.put_object(Bucket="vault", Key="held", Body=b"kept", ObjectLockLegalHoldStatus="ON")
    put_in_parts(s3, "vault", "parts", [1, 2], **lock)
    mc("retention set --default governance 3d m/vault")
    s3.put_object(Bucket="vault", Key="by-default", Body=b"kept")

    s3.put_object(Bucket="sealed", Key="plain", Body=b"open")
    for name, how in dict(s3=dict(ServerSideEncryption="AES256"), kms=KMS).items():
        s3.put_object(Bucket="sealed", Key=name, Body=b"secret", **how)
        put_in_parts(s3, "sealed", f"{name}-parts", [1, 2], **how)
    mc("encrypt set sse-kms my-key m/sealed")

    s3.put_object(Bucket="site", Key="index.html", Body=b"hello")
    mc("anonymous set download m/site")
    public = [allow("s3:GetObject", "gallery/*"), deny("s3:GetObject", "gallery/private/*")]
    s3.put_bucket_policy(Bucket="gallery", Policy=policy(*[{"Principal": "*"} | s for s in public]))

    # These stay behind, except for the quota.
    set_versioning(s3, "odd", "Enabled")
    s3.put_object(Bucket="odd", Key="cheap", Body=b"x", StorageClass="REDUCED_REDUNDANCY")
    mc("quota set m/odd --size 1gi")
    mc("ilm rule add m/odd --expire-days 5 --expire-all-object-versions")


def write_until(stop, s3, written):
    """Writes, overwrites, tags and deletes, with and without versions."""
    for number in itertools.count():
        for bucket in ("live", "live-plain"):
            where = dict(Bucket=bucket, Key=f"{number % 23}")
            s3.put_object(**where, Body=pattern(number % 3), Metadata={"n": str(number)})
            if number % 4 == 0:
                tags = [{"Key": "n", "Value": str(number)}]
                s3.put_object_tagging(**where, Tagging={"TagSet": tags})
            if number % 5 == 0:
                s3.delete_object(**where)
        written.append(number)
        # The pause keeps the number of versions small.
        if stop.wait(0.1):
            return


def versions(s3, bucket):
    """Returns the versions and delete markers of each key, in the order of the listing."""
    link = s3.generate_presigned_url("list_object_versions", {"Bucket": bucket})
    with urllib.request.urlopen(link) as response:
        root = xml.fromstring(response.read())
    assert root.findtext("{*}IsTruncated") == "false"

    found = {}
    for entry in root:
        if entry.tag.endswith(("}Version", "}DeleteMarker")):
            fields = {child.tag.split("}")[1]: child.text for child in entry}
            fields["is_marker"] = entry.tag.endswith("Marker")
            found.setdefault(urllib.parse.unquote_plus(fields["Key"]), []).append(fields)
    return found


def describe(s3, bucket, key, entry):
    described = {"time": entry["LastModified"][:19]}
    if entry["is_marker"]:
        return described

    version = dict(Bucket=bucket, Key=key, VersionId=entry["VersionId"])
    found = s3.get_object(**version)
    names = "ContentType CacheControl ServerSideEncryption ObjectLockMode StorageClass"
    until = found.get("ObjectLockRetainUntilDate")
    # docs/guides/mirror.md says which entity tags change.
    keeps_etag = key != "gaps" and "SSEKMSKeyId" not in found
    return described | {
        **{name: found.get(name) for name in names.split()},
        "body": hashlib.sha256(found["Body"].read()).hexdigest(),
        "etag": keeps_etag and found["ETag"],
        "metadata": {k: v for k, v in found["Metadata"].items() if not k.startswith("source-")},
        "tags": sorted(map(str, s3.get_object_tagging(**version)["TagSet"])),
        "key": found.get("SSEKMSKeyId", "").rpartition(":")[2],
        "until": until and until.replace(microsecond=0),
        "hold": found.get("ObjectLockLegalHoldStatus") == "ON",
    }


def canonical(value):
    """Returns a setting without its order and its empty parts."""
    if isinstance(value, dict):
        ignored = ("ResponseMetadata", "TransitionDefaultMinimumObjectSize")
        parts = {name: canonical(part) for name, part in value.items() if name not in ignored}
        return {name: part for name, part in sorted(parts.items()) if part}
    return sorted(map(canonical, value), key=str) if isinstance(value, list) else value


def contents(s3):
    """Returns all that a server has, by address and property. Policies are tried, not read."""
    found = {}
    for bucket in [entry["Name"] for entry in s3.list_buckets()["Buckets"]]:
        for key, entries in versions(s3, bucket).items():
            described = [describe(s3, bucket, key, entry) for entry in entries]
            found[f"s3://{bucket}/{key}", "versions"] = described

        settings = "versioning tagging lifecycle_configuration encryption cors"
        for name in [f"bucket_{name}" for name in settings.split()] + ["object_lock_configuration"]:
            try:
                found[f"s3://{bucket}", name] = canonical(getattr(s3, f"get_{name}")(Bucket=bucket))
            except ClientError as error:
                assert error.response["ResponseMetadata"]["HTTPStatusCode"] == 404
    return found


def differences(old, new):
    return {
        place: (old.get(place), new.get(place))
        for place in old.keys() | new.keys()
        if old.get(place) != new.get(place)
    }


def rights(server, root):
    """Tries requests with each key and without one. Returns whether each was allowed."""
    found = {}
    ids = {
        place: root.head_object(Bucket=place[0], Key=place[1]).get("VersionId") for place in PROBED
    }
    for name in [*USERS, *SERVICE_ACCOUNTS, None]:
        unsigned = {} if name else {"signature_version": botocore.UNSIGNED}
        s3 = client_of(server, name or "", secret_of(name), **unsigned)
        # MinIO drops a connection on which it has refused a body.
        s3.meta.events.register(
            "before-send.s3", lambda request, **_: request.headers.update(Connection="close")
        )

        def attempt(label, operation, **arguments):
            try:
                response = getattr(s3, operation)(**arguments)
            except ClientError as error:
                response = error.response
            status = response["ResponseMetadata"]["HTTPStatusCode"]
            assert status in (200, 204, 403, 404), (name, operation, response)
            found[name, operation, label] = status != 403

        for (bucket, key), version in ids.items():
            label, where = f"{bucket}/{key}", dict(Bucket=bucket, Key=key)
            attempt(label, "get_object", **where)
            attempt(label, "get_object_tagging", **where)
            for operation in ("list_objects_v2", "list_object_versions"):
                attempt(label, operation, Bucket=bucket, Prefix=key.removesuffix("probe"))

            other = dict(Bucket=bucket, Key=key + "-new")
            attempt(label, "put_object", **other)
            attempt(label, "delete_object", **other)
            if bucket == "work":
                attempt(label + " version", "get_object", **where, VersionId=version)
                doomed = root.put_object(**other)["VersionId"]
                attempt(label + " version", "delete_object", **other, VersionId=doomed)

        attempt("", "list_buckets")
        attempt("site/index.html", "get_object", Bucket="site", Key="index.html")
        attempt("", "create_bucket", Bucket=f"new-{name}".lower())
        for operation in ("get_bucket_versioning", "get_bucket_tagging", "get_bucket_location"):
            attempt("work", operation, Bucket="work")
    return found


def test_a_minio_is_recognised_behind_a_proxy(minio, client_environment, s3):
    old, bucket = client_of(minio, *ROOT), fresh_name()
    old.create_bucket(Bucket=bucket)
    denial = {"Principal": "*"} | deny("s3:GetObject", f"{bucket}/private/*")
    old.put_bucket_policy(Bucket=bucket, Policy=policy(denial))

    keys = {"SOURCE_ACCESS_KEY_ID": ROOT[0], "SOURCE_SECRET_ACCESS_KEY": ROOT[1]}
    url = urllib.parse.urlsplit(minio.endpoint)
    with proxy(types.SimpleNamespace(address=(url.hostname, url.port)), lambda _, body: body) as at:
        words = [servers.binary(), "mirror", "--source-endpoint", at, f"s3://{bucket}"]
        subprocess.run(words, env=client_environment | keys, check=True, timeout=300)
    # Only the translation names the action for old versions.
    assert "s3:GetObjectVersion" in s3.get_bucket_policy(Bucket=bucket)["Policy"]


def manual(minio, server, folder):
    """Returns a function that runs a script in a new folder, and the scripts of the manual."""
    folder.mkdir()
    (folder / "ferrozone-data").symlink_to(server.data)
    environment = {"PATH": f"{pathlib.Path(servers.binary()).parent}:{minio.path}", "HOME": folder}
    text = PAGE.read_text().replace("http://minio.example.com:9000", minio.endpoint)
    text = text.replace("ROOT_USER", ROOT[0]).replace("ROOT_PASSWORD", ROOT[1])
    scripts = re.findall(r"```sh\n(.*?)```", text, re.DOTALL)
    variables = "".join(line for line in scripts[0].splitlines(True) if line.startswith("export"))

    def shell(script, code=0):
        words = ["bash", "-ec", variables + script]
        done = subprocess.run(
            words, env=environment, cwd=folder, capture_output=True, text=True, timeout=900
        )
        assert done.returncode == code and not done.stderr, (done.stdout[-3000:], done.stderr)
        return done.stdout

    return shell, scripts


def test_the_manuals_way_ends_with_0_and_has_admins_and_quotas(minio, make_server, tmp_path):
    old, server = client_of(minio, *ROOT), make_server().start()
    for name, policies in dict(boss="consoleAdmin", helper="readwrite").items():
        minio.mc(f"admin user add m {name} {secret_of(name)}")
        minio.mc(f"admin policy attach m {policies} --user {name}")
    old.create_bucket(Bucket="small")
    old.put_object(Bucket="small", Key="first", Body=pattern(700))
    minio.mc("quota set m/small --size 1KiB")

    shell, (export, dry_run, _, copy, switch, _) = manual(minio, server, tmp_path / "shell")
    shell(export + dry_run + copy)
    admin_full = "arn:aws:iam::aws:policy/admin-full"
    Caller(server).iam.attach_user_policy(UserName="helper", PolicyArn=admin_full)

    # Until the last run has deleted, the target needs room for both objects.
    old.delete_object(Bucket="small", Key="first")
    old.put_object(Bucket="small", Key="second", Body=pattern(700))
    shell(switch)
    assert list(versions(client_of(server), "small")) == ["second"]
    assert not re.search(r"(?m)^set ", shell(switch))

    for name in ("boss", "helper"):
        keys = f"AWS_ACCESS_KEY_ID={name} AWS_SECRET_ACCESS_KEY={secret_of(name)}"
        words = f"bucket quota s3://small --json --admin {server.admin}"
        found = shell(f"cd /; {keys} ferrozone {words}")
        assert json.loads(found)["quota"]["bytes"] == 1024

    minio.mc("quota set m/small --size 4KiB")
    old.put_object(Bucket="small", Key="third", Body=pattern(700))
    output = shell(switch)
    assert "is lifted" in output and "set the quota" in output
    minio.mc("quota clear m/small")
    assert "keeps its quota of 4" in shell(switch)


def test_a_minio_is_moved(minio, make_server, tmp_path):
    old = client_of(minio, *ROOT)
    add_users(minio.mc)
    add_buckets(old, minio.mc)
    server = make_server().start()
    new = client_of(server)

    folder = tmp_path / "shell"
    shell, (export, dry_run, add_key, copy, switch, clean) = manual(minio, server, folder)

    def left(output):
        return dict(re.findall(r"^DIFFERENT (.+?): (.*)$", output, re.MULTILINE))

    # A dry run changes nothing. Without their key, objects are named and not stored.
    shell(export)
    planned = shell(dry_run, code=1)
    assert "encryption-key create my-key" in planned and new.list_buckets()["Buckets"] == []
    assert "alice" not in shell("ferrozone user list")
    keyless = left(shell("ferrozone mirror s3://sealed", code=1))
    assert {"s3://sealed/kms", "s3://sealed/kms-parts"} <= keyless.keys()
    assert sorted(versions(new, "sealed")) == ["plain", "s3", "s3-parts"]
    shell(add_key)

    stop, written = threading.Event(), []
    writer = threading.Thread(target=write_until, args=(stop, client_of(minio, *ROOT), written))
    writer.start()
    try:
        shell(copy, code=1)
        during_first = len(written)
        shell(copy, code=1)
    finally:
        stop.set()
        writer.join()
    assert 0 < during_first < len(written)

    # What changes later must arrive too.
    old.delete_object(Bucket="work", Key="ü +%/&", VersionId="null")
    marker = versions(old, "work")["ü +%/&"][0]["VersionId"]
    old.delete_object(Bucket="work", Key="ü +%/&", VersionId=marker)
    old.put_object_tagging(
        Bucket="work", Key="parts", Tagging={"TagSet": [{"Key": "later", "Value": "yes"}]}
    )
    old.put_object_legal_hold(Bucket="vault", Key="held", LegalHold={"Status": "OFF"})
    old.put_object_legal_hold(Bucket="vault", Key="GOVERNANCE", LegalHold={"Status": "ON"})
    longer = {"Mode": "COMPLIANCE", "RetainUntilDate": NOW + 2 * DAY}
    old.put_object_retention(Bucket="vault", Key="COMPLIANCE", Retention=longer)
    minio.mc("ilm rule rm --all --force m/gallery")
    minio.mc("admin user svcacct disable m bob-off")

    output = shell(switch, code=1)
    print(
        f"{len(written)} rounds of writes\n", *re.findall(r"(?m)^(?:DIFF|NOTE|\d+ b).*\n", output)
    )
    reported = left(output)
    assert reported.keys() == {"s3://odd", "s3://odd/cheap", "user carol", "key dave"}
    assert reported.keys() == left(planned).keys()
    assert "lifecycle" in reported["s3://odd"] and "quota" not in reported["s3://odd"]
    assert not re.search(r"(?m)^(set |deleted |s3://.* -> )", shell(switch, code=1))
    shell(clean)
    assert not list(folder.glob("*.zip*"))

    before = contents(old)
    different = differences(before, contents(new))
    expected = {("s3://odd", "bucket_lifecycle_configuration"), ("s3://odd/cheap", "versions")}
    assert {place: pair for place, pair in different.items() if place not in expected} == {}
    assert different.keys() == expected

    # The report's notes name the only two ways in which rights differ.
    could, can = rights(minio, old), rights(server, new)
    changed = differences(could, can)
    unlisting = re.search(r"NOTE users without s3:ListAllMyBuckets .*: (.*)", output)[1].split(", ")
    assert "s3://site gets a public policy" in planned
    for (name, operation, label), (was_allowed, _) in changed.items():
        user = SERVICE_ACCOUNTS.get(name, [name])[0]
        if was_allowed:
            assert operation == "list_buckets" and user in unlisting, changed
        else:
            assert label == "site/index.html", changed
    for name in ["alice", "bob", "carol", "alice-reader", "bob-narrow", "root-reader", None]:
        assert {allowed for place, allowed in can.items() if place[0] == name} == {True, False}
    print(
        f"{len(before)} things compared, {len(could)} requests tried, {sum(can.values())} allowed"
    )
    print("other answers:", changed)
