"""restic, based on minio-go: signed chunks over plain HTTP; a backup is made, restored, checked and
forgotten.
"""

import concurrent.futures
import os
import shutil

import pytest

from harness.clients import fresh_name, keys_of, pattern, set_versioning
from harness.running import read_tree, run, tree
from harness.waiting import wait_until

pytestmark = pytest.mark.clients

FILES = {
    "a.txt": b"a",
    "deep/b.bin": pattern(3_000_000),
    "deep/er/c.bin": pattern(9_000_000, seed=5),
}


@pytest.fixture
def restic(client_environment, server, tmp_path):
    if shutil.which("restic") is None:
        assert "CI" not in os.environ, "restic is missing: install the system's package"
        pytest.skip("restic is not installed; it comes from the system's packages")
    bucket = fresh_name()
    environment = {
        **client_environment,
        "RESTIC_REPOSITORY": f"s3:{server.endpoint}/{bucket}/repository",
        "RESTIC_PASSWORD": "a password for a test",
        "RESTIC_CACHE_DIR": str(tmp_path / "cache"),
    }
    return bucket, lambda *words, **more: run(environment, "restic", *words, **more)


def test_backup_check_restore_forget(restic, s3, tmp_path):
    bucket, call = restic
    source, target = tree(tmp_path / "source", FILES), tmp_path / "target"
    call("init")
    call("backup", str(source))
    (source / "a.txt").write_bytes(b"changed")
    call("backup", str(source))
    call("check", "--read-data")
    call("restore", "latest", "--target", str(target))
    restored = read_tree(target / source.relative_to("/"))
    assert restored == {**FILES, "a.txt": b"changed"}
    before = len(keys_of(s3, bucket))
    call("forget", "--keep-last", "1", "--prune")
    call("check", "--read-data")
    assert len(keys_of(s3, bucket)) < before


def test_a_deleted_repository_comes_back_from_its_versions(restic, s3, tmp_path):
    bucket, call = restic
    s3.create_bucket(Bucket=bucket)
    set_versioning(s3, bucket, "Enabled")
    source, target = tree(tmp_path / "source", FILES), tmp_path / "target"
    call("init")
    call("backup", str(source))

    files = [{"Key": key} for key in keys_of(s3, bucket)]
    markers = s3.delete_objects(Bucket=bucket, Delete={"Objects": files})["Deleted"]
    assert keys_of(s3, bucket) == []

    markers = [
        {"Key": entry["Key"], "VersionId": entry["DeleteMarkerVersionId"]} for entry in markers
    ]
    s3.delete_objects(Bucket=bucket, Delete={"Objects": markers})

    call("check", "--read-data")
    call("restore", "latest", "--target", str(target))
    assert read_tree(target / source.relative_to("/")) == FILES


@pytest.mark.coded
def test_a_snapshot_taken_during_a_backup_is_a_sound_repository(restic, run, server, s3, tmp_path):
    (bucket, call), clone = restic, fresh_name()
    source, target = tree(tmp_path / "source", FILES), tmp_path / "target"
    call("init")
    call("backup", str(source))
    packs = lambda: keys_of(s3, bucket, Prefix="repository/data/")
    before = packs()

    # The second backup cannot end while its input is open.
    read_end, write_end = os.pipe()
    with concurrent.futures.ThreadPoolExecutor() as pool, open(write_end, "wb") as pipe:
        backup = pool.submit(call, "backup", "--stdin", stdin=read_end)
        backup.add_done_callback(lambda _: os.close(read_end))
        pipe.write(os.urandom(48 << 20))
        wait_until("a pack of the second backup", lambda: packs() != before)
        run("snapshot", "create", f"s3://{bucket}", "during")
    backup.result()
    s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": key} for key in packs()]})

    run("snapshot", "clone", f"s3://{bucket}", "during", f"s3://{clone}")
    assert keys_of(s3, clone, Prefix="repository/locks/"), "the backup was not running"
    on_clone = ["--repo", f"s3:{server.endpoint}/{clone}/repository", "--no-lock", "--no-cache"]
    call(*on_clone, "check", "--read-data")
    call(*on_clone, "restore", "latest", "--target", str(target))
    assert read_tree(target / source.relative_to("/")) == FILES
