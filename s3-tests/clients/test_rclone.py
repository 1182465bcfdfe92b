"""rclone: creates the bucket itself, copies objects onto themselves to set a time, purges by
versions.
"""

import pytest

from harness import server as servers
from harness.clients import fresh_name, pattern, put, refusal
from harness.running import read_tree, run, tree

pytestmark = pytest.mark.clients

FILES = {"a.txt": b"a", "empty": b"", "sub/ü b.bin": pattern(100_000), "big.bin": pattern(12 << 20)}


@pytest.fixture
def rclone(client_environment, server, tmp_path):
    config = tmp_path / "rclone.conf"
    config.write_text(
        f"[fz]\ntype = s3\nprovider = Other\nendpoint = {server.endpoint}\n"
        f"region = {servers.REGION}\n"
        f"access_key_id = {servers.ROOT_ACCESS_KEY}\n"
        f"secret_access_key = {servers.ROOT_SECRET_KEY}\n"
    )
    flags = [
        "--config",
        str(config),
        "--s3-chunk-size",
        "5Mi",
        "--s3-upload-cutoff",
        "5Mi",
        "--retries",
        "1",
    ]
    return lambda *words, **more: run(client_environment, "rclone", *flags, *words, **more)


def test_sync_check_purge(rclone, s3, tmp_path):
    bucket = fresh_name()
    source, target = tree(tmp_path / "source", FILES), tmp_path / "target"
    rclone("sync", str(source), f"fz:{bucket}/tree")
    rclone("check", "--download", str(source), f"fz:{bucket}/tree")
    assert sorted(rclone("lsf", "-R", "--files-only", f"fz:{bucket}/tree").splitlines()) == sorted(
        FILES
    )

    rclone("sync", f"fz:{bucket}/tree", str(target))
    assert read_tree(target) == FILES

    # If only the time has changed, rclone copies the object onto itself.
    (source / "a.txt").touch()
    rclone("sync", str(source), f"fz:{bucket}/tree")
    rclone("moveto", f"fz:{bucket}/tree/a.txt", f"fz:{bucket}/moved")
    assert s3.get_object(Bucket=bucket, Key="moved")["Body"].read() == b"a"

    rclone("purge", f"fz:{bucket}")
    assert refusal(s3.head_bucket, Bucket=bucket)[0] == 404


def test_a_stream_of_unknown_length(rclone, s3, bucket):
    rclone("rcat", f"fz:{bucket}/k", input="x" * 6_000_000)
    assert s3.head_object(Bucket=bucket, Key="k")["ContentLength"] == 6_000_000


def test_old_versions_are_files_with_their_time(rclone, s3, versioned):
    for body in (b"old", b"new"):
        put(s3, versioned, "dir/a.txt", body)
    put(s3, versioned, "gone.txt", b"gone")
    s3.delete_object(Bucket=versioned, Key="gone.txt")
    old = {}
    for entry in s3.list_object_versions(Bucket=versioned)["Versions"]:
        if not entry["IsLatest"]:
            name = entry["Key"].removesuffix(".txt")
            old[entry["Key"]] = f"{name}-v{entry['LastModified']:%Y-%m-%d-%H%M%S}-000.txt"

    def files(*flags):
        return rclone("lsf", "-R", "--files-only", *flags, f"fz:{versioned}").splitlines()

    assert files() == ["dir/a.txt"]
    assert sorted(files("--s3-versions")) == sorted(["dir/a.txt", *old.values()])
    assert rclone("cat", "--s3-versions", f"fz:{versioned}/{old['dir/a.txt']}") == "old"

    # A copy of an old version brings a deleted file back.
    rclone(
        "copyto", "--s3-versions", f"fz:{versioned}/{old['gone.txt']}", f"fz:{versioned}/gone.txt"
    )
    assert s3.get_object(Bucket=versioned, Key="gone.txt")["Body"].read() == b"gone"

    rclone("deletefile", "--s3-versions", f"fz:{versioned}/{old['dir/a.txt']}")
    rclone("backend", "cleanup-hidden", f"fz:{versioned}")
    page = s3.list_object_versions(Bucket=versioned)
    assert {entry["Key"]: entry["IsLatest"] for entry in page["Versions"]} == {
        "dir/a.txt": True,
        "gone.txt": True,
    }
    assert "DeleteMarkers" not in page

    rclone("purge", f"fz:{versioned}")
    assert refusal(s3.head_bucket, Bucket=versioned)[0] == 404
