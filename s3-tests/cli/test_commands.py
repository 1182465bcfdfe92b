"""Commands have the names that people guess, and report only the effects that they had."""

import json
import os
import pty
import subprocess

import pytest

from harness import server as servers
from harness.clients import body_of, fresh_name, keys_of, pattern
from harness.iam import allow, s3_arn
from harness.snapshots import Snapshots


def put(s3, bucket, *keys):
    return [s3.put_object(Bucket=bucket, Key=key, Body=key.encode()) for key in keys]


@pytest.fixture
def versioned(s3, bucket):
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    return bucket


def test_the_top_level_has_the_nouns(run):
    nouns = "bucket snapshot volume key user group policy account access node disk cluster"
    assert all(f"\n  {noun} " in run("--help").decode() for noun in nouns.split())
    for gone in ("sh volume list", "admin key list", "admin bucket list"):
        run(*gone.split(), code=2)


def test_a_bucket_is_created_listed_shown_and_deleted(run):
    name = fresh_name()
    assert run("bucket", "create", name) == f"created bucket s3://{name}\n".encode()
    assert run("mb", f"s3://{name}") == f"bucket s3://{name} already exists\n".encode()
    assert json.loads(run("mb", f"s3://{name}", "--json"))["is_new"] is False
    assert f"s3://{name}\n" in run("bucket", "list").decode()
    assert "versioning" in run("bucket", "show", name).decode()
    run("bucket", "delete", name)
    run("bucket", "delete", name, code=4)


def test_connection_options_work_before_and_after_the_command(server, run):
    flags = [*server.operated_by(), "--json"]
    for words in (["user", "list"], ["disk", "list"], ["cluster", "token", "--revoke"]):
        for at in range(len(words) + 1):
            json.loads(run(*words[:at], *flags, *words[at:]))


def test_the_help_is_complete_and_in_order(run):
    own, _, of_minio = run("server", "--help").decode().partition("MinIO options")
    assert "--temporary" in own and "--console-address" in of_minio
    assert "replicate" in run("key", "create", "--help").decode()


def test_a_field_has_one_json_shape(run, bucket):
    for count, prefix in enumerate(["2026", "tmp/"], 1):
        words = ["bucket", "lifecycle", bucket, "--expire-days", "3", "--prefix", prefix, "--json"]
        rules = json.loads(run(*words))["lifecycle"]["Rule"]
        assert isinstance(rules, list) and len(rules) == count
    assert [rule["Filter"]["Prefix"] for rule in rules] == ["2026", "tmp/"]


@pytest.mark.parametrize("address", ["taxes", "taxes/"])
def test_rm_of_a_folder_fails_and_writes_no_delete_marker(run, s3, versioned, address):
    put(s3, versioned, "taxes/", "taxes/2025.pdf")
    assert "ferrozone rm -r s3://" in run("rm", f"s3://{versioned}/{address}", code=2)
    assert "does not exist" in run("rm", f"s3://{versioned}/absent", code=4)
    assert "DeleteMarkers" not in s3.list_object_versions(Bucket=versioned)


def test_rm_of_a_version_or_delete_marker_that_is_gone_fails(run, s3, versioned):
    ids = [put(s3, versioned, "k")[0], s3.delete_object(Bucket=versioned, Key="k")]
    for version in reversed(ids):
        words = ["rm", f"s3://{versioned}/k", f"--version-id={version['VersionId']}"]
        run(*words)
        run(*words, code=4)


def test_rm_works_without_permission_to_read(server, root, s3, bucket, client_environment, run):
    put(s3, bucket, "k")
    user = root.new_user(allow("s3:DeleteObject", s3_arn(f"{bucket}/*")))
    client_environment["AWS_ACCESS_KEY_ID"] = user.access_key
    client_environment["AWS_SECRET_ACCESS_KEY"] = user.secret_key
    assert run("rm", f"s3://{bucket}/k").endswith(b", if it existed\n")
    assert keys_of(s3, bucket) == []


def test_undelete_finds_a_folder_behind_a_stray_delete_marker(run, s3, versioned):
    put(s3, versioned, "taxes/2025.pdf")
    s3.delete_object(Bucket=versioned, Key="taxes")
    run("rm", "-r", f"s3://{versioned}/taxes")
    assert b"1 restored" in run("undelete", f"s3://{versioned}/taxes")
    assert keys_of(s3, versioned) == ["taxes/2025.pdf"]


def test_a_permanent_recursive_deletion_asks_first(run, s3, bucket, client_environment):
    put(s3, bucket, "a", "b/c")
    error = run("rm", "-r", f"s3://{bucket}", code=3)
    assert "2 objects (4 B)" in error and "b/c" in error and "--force" in error

    for answer, code, left in [(b"no\n", 3, ["a", "b/c"]), (b"yes\n", 0, [])]:
        keyboard, terminal = pty.openpty()
        os.write(keyboard, answer)
        words = [servers.binary(), "rm", "-r", f"s3://{bucket}"]
        done = subprocess.run(words, env=client_environment, stdin=terminal, capture_output=True)
        os.close(keyboard), os.close(terminal)
        assert (done.returncode, keys_of(s3, bucket)) == (code, left)
        assert b"2 objects" in done.stderr


def test_cp_reads_a_version(run, s3, versioned, tmp_path):
    old = "--version-id=" + s3.put_object(Bucket=versioned, Key="k", Body=b"old")["VersionId"]
    s3.put_object(Bucket=versioned, Key="k", Body=b"new")
    address = f"s3://{versioned}/k"
    run("cp", address, tmp_path / "k", old)
    run("cp", address, f"{address}2", old)
    assert (tmp_path / "k").read_bytes() == run("cat", address, old) == b"old"
    assert body_of(s3, versioned, "k2") == b"old"
    run("cp", "-r", f"s3://{versioned}", tmp_path, old, code=2)


def test_ls_and_cp_read_a_snapshot(run, root, s3, bucket, tmp_path):
    put(s3, bucket, "d/a", "d/b")
    Snapshots(root, bucket).call("create", "monday")
    run("rm", "-rf", f"s3://{bucket}")

    folder, monday = f"s3://{bucket}/d/", "--snapshot=monday"
    assert run("ls", folder, monday).count(b"d/") == 2
    assert run("cp", f"{folder}a", "-", monday) == b"d/a"
    run("cp", "-r", folder, tmp_path / "out", monday)
    assert (tmp_path / "out/b").read_bytes() == b"d/b"
    run("ls", folder, "--snapshot=tuesday", code=4)
    run("cp", f"{folder}a", f"s3://{bucket}/a", monday, code=2)


@pytest.mark.parametrize("length", [5, pytest.param(17 << 20, marks=pytest.mark.slow)])
def test_cp_sets_metadata_and_a_copy_keeps_the_rest(run, s3, bucket, tmp_path, length):
    def attributes():
        head = s3.head_object(Bucket=bucket, Key="k.txt")
        return head["ContentType"], head["Metadata"], head["StorageClass"]

    (tmp_path / "file").write_bytes(pattern(length))
    address = f"s3://{bucket}/k.txt"
    flags = "--content-type text/csv --metadata a=1 --metadata b=x=y --storage-class STANDARD_IA"
    run("cp", tmp_path / "file", address, *flags.split())
    assert attributes() == ("text/csv", {"a": "1", "b": "x=y"}, "STANDARD_IA")

    run("cp", address, address, "--metadata", "a=2")
    assert attributes() == ("text/csv", {"a": "2", "b": "x=y"}, "STANDARD_IA")
    run("cp", address, tmp_path / "back", "--metadata", "a=2", code=2)
    assert "InvalidStorageClass" in run("cp", address, address, "--storage-class", "X", code=1)


def test_changing_metadata_keeps_the_acl_and_the_lock(run, s3):
    bucket = fresh_name()
    s3.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=True, ObjectOwnership="ObjectWriter")
    s3.delete_public_access_block(Bucket=bucket)
    key = dict(Bucket=bucket, Key="k")
    s3.put_object(**key, Body=b"", ACL="public-read", ObjectLockLegalHoldStatus="ON")

    run("cp", f"s3://{bucket}/k", f"s3://{bucket}/k", "--content-type", "text/csv")
    head = s3.head_object(**key)
    assert (head["ContentType"], head["ObjectLockLegalHoldStatus"]) == ("text/csv", "ON")
    assert "AllUsers" in str(s3.get_object_acl(**key)["Grants"])


@pytest.mark.parametrize("command", ["rb", "bucket delete"])
def test_deleting_a_link_by_force_keeps_its_source(server, run, s3, bucket, command):
    put(s3, bucket, "k")
    link = f"s3://{fresh_name()}"
    run("bucket", "link", bucket, link, *server.operated_by())
    run(*command.split(), link, "--force")
    run("ls", link, code=4)
    assert keys_of(s3, bucket) == ["k"]
