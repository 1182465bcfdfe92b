"""`ferrozone sync`: folders and buckets become equal, nothing is lost on the way, and interrupted
work is continued.
"""

import json
import os
import subprocess

import pytest

from harness import server as servers
from harness.clients import body_of, fresh_name, keys_of, pattern

PART = 16 << 20


@pytest.fixture
def sync(run):
    def sync(*words, code=0):
        """Returns the report, or the error if one is expected."""
        out = run("sync", "--json", *map(str, words), code=code)
        return json.loads(out) if code == 0 else out

    return sync


@pytest.fixture
def tree(tmp_path):
    """A folder whose files do not look changed since any upload."""
    root = tmp_path / "tree"
    for name in ("a", "b/c", "b/d/e", "b.c", "empty", "ü +%"):
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_bytes(b"" if name == "empty" else name.encode() * 100)
    return root


def content(root):
    return {
        str(path.relative_to(root)): path.read_bytes() for path in root.rglob("*") if path.is_file()
    }


def counts(report, *names):
    return tuple(report[name] for name in names)


def test_places_become_equal(sync, s3, bucket, tree, tmp_path):
    other = fresh_name()
    s3.create_bucket(Bucket=other)
    for source, target in [
        (tree, f"s3://{bucket}/t"),
        (f"s3://{bucket}/t/", f"s3://{other}"),
        (f"s3://{other}", tmp_path / "back"),
    ]:
        assert counts(sync(source, target, "--dry-run"), "copied", "unchanged") == (6, 0)
        assert counts(sync(source, target), "copied", "unchanged") == (6, 0)
        assert counts(sync(source, target), "copied", "unchanged") == (0, 6)
    assert content(tmp_path / "back") == content(tree)
    assert keys_of(s3, bucket) == sorted(f"t/{name}" for name in content(tree))
    # The folder itself is no prefix: s3://BUCKET/t is not s3://BUCKET/tt.
    s3.put_object(Bucket=bucket, Key="tt/x", Body=b"")
    assert sync(f"s3://{bucket}/t", tmp_path / "back", "--checksum")["unchanged"] == 6


def test_changes_are_seen_whatever_the_time_says(sync, s3, bucket, tree, tmp_path):
    sync(tree, f"s3://{bucket}")
    # Another file of the same length and with an old time takes its place.
    (tmp_path / "new").write_bytes(b"x" * 100)
    os.utime(tmp_path / "new", (1, 1))
    os.replace(tmp_path / "new", tree / "a")
    os.utime(tree / "b/c")
    assert counts(sync(tree, f"s3://{bucket}"), "copied", "unchanged") == (1, 5)
    assert body_of(s3, bucket, "a") == b"x" * 100
    back = tmp_path / "back"
    sync(f"s3://{bucket}", back)
    (back / "a").write_bytes(b"y" * 100)
    s3.put_object(Bucket=bucket, Key="b/c", Body=b"z" * 300)
    assert counts(sync(f"s3://{bucket}", back), "copied", "unchanged") == (2, 4)
    assert ((back / "a").read_bytes(), (back / "b/c").read_bytes()) == (b"x" * 100, b"z" * 300)


def test_only_what_the_source_lacks_is_deleted(run, sync, s3, bucket, tree, tmp_path):
    sync(tree, f"s3://{bucket}")
    back = tmp_path / "back"
    sync(f"s3://{bucket}", back)

    (tree / "a").unlink()
    (tree / "b/c").unlink()
    assert sync(tree, f"s3://{bucket}")["only_in_target"] == 2
    planned = run("sync", "--delete", "--dry-run", str(tree), f"s3://{bucket}").decode()
    assert (
        f"would delete s3://{bucket}/a\n" in planned
        and "Nothing was changed: 0 to copy (0 B), 2 to delete, 4 unchanged" in planned
    )
    assert len(keys_of(s3, bucket)) == 6

    excluded = ("--exclude", "b/*")
    assert counts(sync(tree, f"s3://{bucket}", "--delete", *excluded), "deleted", "unchanged") == (
        1,
        3,
    )
    assert sync(tree, f"s3://{bucket}", "--delete")["deleted"] == 1
    assert sync(f"s3://{bucket}", back, "--delete")["deleted"] == 2
    assert content(back) == content(tree)


def test_nothing_is_deleted_in_doubt(sync, s3, bucket, tree, tmp_path):
    sync(tree, f"s3://{bucket}/t")
    (tmp_path / "empty").mkdir()
    assert "the source is empty" in sync(tmp_path / "empty", f"s3://{bucket}/t", "--delete", code=3)
    # What is behind a link to a folder is neither sent nor missing.
    (tree / "b").rename(tmp_path / "elsewhere")
    (tree / "b").symlink_to(tmp_path / "elsewhere")
    assert sync(tree, f"s3://{bucket}/t", "--delete")["deleted"] == 0
    assert len(keys_of(s3, bucket)) == 6
    # A file that cannot be copied may be a renamed one.
    s3.put_object(Bucket=bucket, Key="t/../x", Body=b"x")
    (tree / "mine").write_bytes(b"mine")
    error = sync(f"s3://{bucket}/t", tree, "--delete", code=1)
    assert "cannot be saved as a file" in error and "not everything could be copied" in error
    assert (tree / "mine").exists() and not (tmp_path / "x").exists()


def test_a_key_can_be_a_file_or_a_folder(sync, s3, bucket, tmp_path):
    for key in ("a", "a/b", "c/", "d"):
        s3.put_object(Bucket=bucket, Key=key, Body=b"")
    target = tmp_path / "target"
    assert "/a/b" in sync(f"s3://{bucket}", target, code=1) or (target / "a").is_dir()
    assert (target / "a").exists() and (target / "d").is_file() and not (target / "c").exists()


def test_a_folder_key_with_content_is_copied_once_and_never_deleted(sync, s3, bucket):
    for key in ("from/", "from/a"):
        s3.put_object(Bucket=bucket, Key=key, Body=b"content")
    places = f"s3://{bucket}/from/", f"s3://{bucket}/to/"
    assert [sync(*places)["copied"] for _ in range(2)] == [2, 0]

    s3.delete_object(Bucket=bucket, Key="from/")
    assert sync("--delete", *places)["only_in_target"] == 0
    assert body_of(s3, bucket, "to/") == b"content"


def test_overlapping_places_are_refused(sync, bucket, tmp_path):
    for source, target in [("", "/a"), ("/a/b", "/a"), ("/a", "/a/")]:
        assert "overlap" in sync(f"s3://{bucket}{source}", f"s3://{bucket}{target}", code=2)
    assert "neither side" in sync(tmp_path, tmp_path, code=2)
    assert "No such file" in sync(tmp_path / "absent", f"s3://{bucket}", code=1)


def test_a_killed_run_is_continued(sync, s3, bucket, tmp_path, client_environment):
    (tmp_path / "tree").mkdir()
    for n in range(100):
        (tmp_path / "tree" / f"{n:03}").write_bytes(pattern(10_000, n))
    for source, target in [
        (tmp_path / "tree", f"s3://{bucket}"),
        (f"s3://{bucket}", tmp_path / "back"),
    ]:
        words = [servers.binary(), "sync", str(source), str(target)]
        with subprocess.Popen(words, env=client_environment, stdout=subprocess.PIPE) as process:
            assert process.stdout.readline()
            process.kill()
        copied, unchanged = counts(sync(source, target), "copied", "unchanged")
        assert copied + unchanged == 100 and unchanged > 0
    assert content(tmp_path / "back") == content(tmp_path / "tree")


@pytest.mark.slow
def test_a_long_upload_is_continued(sync, s3, bucket, tmp_path):
    data = pattern(2 * PART + 12345)
    (tmp_path / "tree").mkdir()
    (tmp_path / "tree/long").write_bytes(data)

    def begin(part):
        upload = s3.create_multipart_upload(Bucket=bucket, Key="long")["UploadId"]
        s3.upload_part(Bucket=bucket, Key="long", UploadId=upload, PartNumber=2, Body=part)
        return upload

    of_others = begin(bytes(PART))
    ours = begin(data[PART : 2 * PART])
    assert sync(tmp_path / "tree", f"s3://{bucket}")["copied"] == 1
    assert body_of(s3, bucket, "long") == data
    left = [upload["UploadId"] for upload in s3.list_multipart_uploads(Bucket=bucket)["Uploads"]]
    assert left == [of_others] and ours not in left


@pytest.mark.slow
def test_a_long_download_is_continued_and_verified(sync, s3, bucket, tmp_path):
    data = pattern(PART + 12345)
    etag = s3.put_object(Bucket=bucket, Key="long", Body=data)["ETag"].strip('"')
    part = tmp_path / f".long.{etag[:16]}.part"
    part.write_bytes(bytes(PART))
    assert "does not match the stored object" in sync(f"s3://{bucket}", tmp_path, code=1)
    assert not part.exists() and not (tmp_path / "long").exists()
    part.write_bytes(data[:PART])
    assert sync(f"s3://{bucket}", tmp_path)["copied"] == 1
    assert [path.name for path in tmp_path.iterdir()] == ["long"] and (
        tmp_path / "long"
    ).read_bytes() == data


@pytest.mark.parametrize("algorithm", ["SHA256", "CRC64NVME"])
def test_a_newer_target_is_not_taken_for_a_copy(sync, s3, bucket, tmp_path, algorithm):
    """An object in parts has no MD5, and with SHA-256 no checksum of its whole content either."""
    where = dict(Bucket=bucket, Key="from/k")
    # The server computes a CRC-64 unless it is asked for something else.
    checksum = {"ChecksumAlgorithm": algorithm} if algorithm == "SHA256" else {}
    where["UploadId"] = s3.create_multipart_upload(**where, **checksum)["UploadId"]
    sent = s3.upload_part(**where, **checksum, PartNumber=1, Body=b"right")
    part = {name: sent[name] for name in ("ETag", "ChecksumSHA256") if name in sent}
    s3.complete_multipart_upload(**where, MultipartUpload={"Parts": [{"PartNumber": 1, **part}]})

    for body, copied in [(b"wrong", 1), (b"right", 0)]:
        s3.put_object(Bucket=bucket, Key="to/k", Body=body)
        assert sync(f"s3://{bucket}/from", f"s3://{bucket}/to")["copied"] == copied
        assert body_of(s3, bucket, "to/k") == b"right"

    (tmp_path / "k").write_bytes(b"wrong")
    assert [sync(f"s3://{bucket}/from", tmp_path)["copied"] for _ in range(2)] == [1, 0]
    assert (tmp_path / "k").read_bytes() == b"right"
