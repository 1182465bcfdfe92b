"""This program under the name `mc`. In `ci --release`, the same scripts run with the real `mc`
against MinIO.
"""

import json
import os
import subprocess

import pytest

from harness.authority import Authority
from harness.clients import fresh_name, keys_of
from harness.iam import Caller, allow, deny, document, s3_arn
from harness.minio import DropIn, Mc
from harness.ports import free_ports
from harness.programs import program
from harness.raw import Raw
from harness.server import ROOT_ACCESS_KEY, ROOT_SECRET_KEY

ALIAS = "mc alias set m $URL $USER $PASSWORD >/dev/null"


class Shell:
    """Runs scripts as in the server's container. $B is the name of a bucket that does not exist."""

    def __init__(self, server, home):
        self.server, self.home, self.bucket = server, home, fresh_name()
        self.root = Caller(server)
        programs = program("mc").parent if server.is_minio else server.directory
        self.environment = {
            "PATH": f"{programs}:{os.environ['PATH']}",
            "HOME": str(home),
            "URL": server.endpoint,
            "USER": ROOT_ACCESS_KEY,
            "PASSWORD": ROOT_SECRET_KEY,
            "B": self.bucket,
        }

    def __call__(self, script, code=0):
        """Returns the output, or the errors if the script must fail. $B is shown as `B`."""
        done = subprocess.run(
            ["sh", "-ec", script],
            env=self.environment,
            cwd=self.home,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=60,
        )
        assert done.returncode == code, done
        return (done.stderr if code else done.stdout).replace(self.bucket, "B")

    def anybody_may(self, prefix=""):
        """Returns what a request without a signature may do below a prefix."""
        self.root.writes(self.bucket, f"{prefix}k")
        raw = Raw(self.server.address)
        requests = {
            "read": ("GET", f"/{prefix}k"),
            "list": ("GET", f"?prefix={prefix}"),
            "write": ("PUT", f"/{prefix}new"),
        }
        headers = [("Host", raw.host), ("Content-Length", "0")]
        return {
            name
            for name, (method, target) in requests.items()
            if raw.send(method, f"/{self.bucket}{target}", headers).status == 200
        }


@pytest.fixture
def sh(either, tmp_path):
    return Shell(either, tmp_path)


def test_an_init_script(sh):
    script = """
        mc alias set local $URL $USER $PASSWORD
        mc ready local
        mc mb --ignore-existing local/$B
        mc mb local/$B -p --quiet
        mc anonymous set download local/$B
        mc version enable local/$B
    """
    assert sh(script).splitlines() == [
        "Added `local` successfully.",
        "The cluster 'local' is ready",
        "Bucket created successfully `local/B`.",
        "Bucket created successfully `local/B`.",
        "Access permission for `local/B` is set to `download`",
        "local/B versioning is enabled",
    ]
    assert sh.anybody_may() == {"read", "list"}
    assert (sh.home / ".mc/config.json").stat().st_mode & 0o077 == 0


@pytest.mark.parametrize(
    "alias",
    [
        "mc alias set m $URL/ $USER $PASSWORD --api S3v4 --path auto",
        "mc --insecure --no-color alias set -- m $URL $USER $PASSWORD",
        "printf '%s\\n' $USER $PASSWORD | mc alias set m $URL",
        "export MC_HOST_m=http://$USER:$PASSWORD@${URL#http://}",
        "mc -C other alias set m $URL $USER $PASSWORD; export MC_CONFIG_DIR=other",
    ],
)
def test_ways_to_name_a_server(sh, alias):
    sh(f"{alias}; mc mb m/$B/")
    sh.root.s3.head_bucket(Bucket=sh.bucket)


def test_an_alias_needs_right_keys_but_no_rights(sh):
    assert "signature" in sh("mc alias set m $URL $USER wrong-password", code=1)
    sh("mc alias list m", code=1)
    sh("mc alias set m $URL '' ''; mc alias list m; mc alias remove m")
    sh("mc alias list m", code=1)
    assert "Access Denied" in sh("mc alias set m $URL '' ''; mc mb m/$B", code=1)


def test_making_buckets(sh):
    s3, name = sh.root.s3, sh.bucket
    sh(f"{ALIAS}; mc mb --with-lock m/$B-locked; mc mb --with-versioning m/$B m/$B/a/b")
    assert s3.get_object_lock_configuration(Bucket=f"{name}-locked")["ObjectLockConfiguration"]
    assert s3.get_bucket_versioning(Bucket=name)["Status"] == "Enabled"
    assert keys_of(s3, name) == ["a/b/"]

    assert "you already own it" in sh("mc mb m/$B m/$B-next", code=1)
    s3.head_bucket(Bucket=f"{name}-next")
    sh("mc mb m/Not_A_Bucket", code=1)
    sh("mc mb m", code=1)


def test_asking_what_exists(sh):
    for question in ("mc ls m/$B", "mc stat m/$B", "mc ls m | grep -q $B/"):
        sh(f"{ALIAS}; {question}", code=1)
    sh("mc mb m/$B")
    sh.root.writes(sh.bucket, "a/k")
    sh("mc ls m | grep -q $B/; mc stat m/$B; mc stat m/$B/a; mc stat m/$B/a/k")
    sh("mc stat m/$B/b", code=1)
    for words, name in [("m/$B", "a/"), ("m/$B/a", "k"), ("-r m/$B", "a/k")]:
        assert json.loads(sh(f"mc ls --json {words}"))["key"] == name


@pytest.mark.parametrize("prefix", ["", "pub/"])
def test_anonymous_access(sh, prefix):
    sh(f"{ALIAS}; mc mb m/$B")
    for permission, rights in [
        ("public", {"read", "list", "write"}),
        ("download", {"read", "list"}),
        ("upload", {"write"}),
        ("private", set()),
    ]:
        sh(f"mc anonymous set {permission} m/$B/{prefix}")
        assert sh.anybody_may(prefix) == rights
        assert sh.anybody_may("other/") == (set() if prefix else rights)
        assert sh(f"mc anonymous get m/$B/{prefix}").endswith(f"is `{permission}`\n")
    assert sh("mc anonymous get-json m/$B") == "{}\n"


def test_other_prefixes_and_statements_stay(sh):
    denial = deny("s3:GetObject", s3_arn(f"{sh.bucket}/a/secret/*"), Principal="*")
    (sh.home / "policy.json").write_text(document(denial))
    sh(f"{ALIAS}; mc mb m/$B; mc anonymous set-json policy.json m/$B")
    sh("mc anonymous set download m/$B/a/; mc anonymous set public m/$B/b/")
    assert sh("mc anonymous set none m/$B/b/").endswith("is set to `custom`\n")
    rights = [sh.anybody_may(prefix) for prefix in ("a/", "a/secret/", "b/")]
    assert rights == [{"read", "list"}, set(), set()]


def test_the_former_command_makes_nothing_public(sh):
    sh(f"{ALIAS}; mc mb m/$B; mc policy set public m/$B")
    assert sh.anybody_may() == set()


@pytest.fixture
def ours(tmp_path):
    server = DropIn(tmp_path / "server")
    try:
        yield Shell(server.start(), tmp_path)
    finally:
        server.end()


def test_what_only_our_mc_does(ours):
    ours("mc config host add m $URL $USER $PASSWORD; mc mb m/$B")
    assert "has no `mc admin`" in ours("mc admin info m", code=1)
    # The real one would make a directory.
    assert "No such alias" in ours("mc mb typo/$B", code=1)

    # A condition that it does not know must not be lost.
    condition = {"IpAddress": {"aws:SourceIp": "10.0.0.0/8"}}
    office = allow("s3:GetObject", s3_arn(f"{ours.bucket}/*"), Principal="*", Condition=condition)
    ours.root.s3.put_bucket_policy(Bucket=ours.bucket, Policy=document(office))
    ours("mc anonymous set public m/$B; mc anonymous set none m/$B")
    policy = ours.root.s3.get_bucket_policy(Bucket=ours.bucket)["Policy"]
    assert json.loads(policy)["Statement"] == [office]


@pytest.mark.slow
def test_both_programs_understand_each_other(ours):
    real, bucket = Mc(ours.server), ours.bucket
    real(f"alias set n {ours.server.endpoint} {ROOT_ACCESS_KEY} {ROOT_SECRET_KEY}")
    ours.environment["HOME"] = str(real.directory)
    ours(f"mc mb n/$B; mc anonymous set download n/$B/a/; {ALIAS.replace(' m ', ' o ')}")
    assert "`download`" in real(f"anonymous get o/{bucket}/a/")

    real(f"anonymous set public o/{bucket}/b/")
    assert "`private`" in ours("mc anonymous set none n/$B/a/; mc anonymous set none n/$B/b/")


@pytest.mark.slow
def test_certificates_and_a_server_that_is_away(tmp_path):
    authority = Authority(tmp_path)
    (tmp_path / "certs").mkdir()
    (tmp_path / "certs/public.crt").symlink_to(authority.certificate)
    (tmp_path / "certs/private.key").symlink_to(authority.key)
    server = DropIn(tmp_path / "server", "--certs-dir", tmp_path / "certs")
    try:
        sh = Shell(server.start(), tmp_path)
        assert "certificate" in sh(ALIAS, code=1)
        sh(f"{ALIAS} --insecure; mc --insecure mb m/$B")
        sh(f"mkdir -p .mc/certs/CAs; cp {authority.ca} .mc/certs/CAs; mc stat m/$B")
    finally:
        server.end()

    sh.environment["URL"] = f"http://127.0.0.1:{free_ports(1)[0]}"
    assert "no connection" in sh(ALIAS, code=1)
