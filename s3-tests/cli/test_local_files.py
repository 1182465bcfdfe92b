"""`cp` and `sync` never guess about pipes, links, times or the order of a listing."""

import contextlib
import json
import os
import pathlib
import random
import stat
import subprocess
import threading
import time

import pytest

from harness import server as servers
from harness.clients import body_of, fresh_name, keys_of, pattern
from harness.proxy import by_folder, proxy, reordering

PART = 16 << 20


def write(root, files):
    for name, content in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_bytes(content)
    return root


def files_in(root):
    found = [path for path in root.rglob("*") if path.is_file() and not path.is_symlink()]
    return {str(path.relative_to(root)): path.read_bytes() for path in found}


def store(s3, bucket, objects):
    for key, body in objects.items():
        s3.put_object(Bucket=bucket, Key=key, Body=body)


def objects_in(s3, bucket):
    return {key: body_of(s3, bucket, key) for key in keys_of(s3, bucket)}


@pytest.mark.parametrize("size", [1000, PART + 1000])
def test_a_pipe_is_uploaded_to_its_end(run, s3, bucket, tmp_path, size):
    os.mkfifo(pipe := tmp_path / "pipe")
    threading.Thread(target=pipe.write_bytes, args=(pattern(size),), daemon=True).start()
    run("cp", pipe, f"s3://{bucket}/dump")
    is_whole = body_of(s3, bucket, "dump") == pattern(size)
    assert is_whole
    assert "not a regular file" in run("mv", pipe, f"s3://{bucket}/dump", code=1)


def test_a_file_without_a_length_is_uploaded_to_its_end(run, s3, bucket):
    run("cp", "/proc/version", f"s3://{bucket}/k")
    assert body_of(s3, bucket, "k") == pathlib.Path("/proc/version").read_bytes()


def test_a_file_that_keeps_changing_replaces_nothing(client_environment, s3, bucket, tmp_path):
    file, size = tmp_path / "busy", 8 << 20
    file.write_bytes(b"a" * size)
    store(s3, bucket, {"k": b"backup"})
    command = [servers.binary(), "cp", file, f"s3://{bucket}/k"]
    with subprocess.Popen(command, env=client_environment) as process, file.open("r+b", 0) as out:
        number = 0
        while process.poll() is None:
            # Between these writes, the end is ahead of the start by one at most.
            number += 1
            for offset in (size - 8, 0):
                os.pwrite(out.fileno(), number.to_bytes(8), offset)

    body = body_of(s3, bucket, "k")
    if body != b"backup":
        assert int.from_bytes(body[-8:]) - int.from_bytes(body[:8]) in (0, 1)
    assert body != b"backup" or process.returncode == 1


def test_another_release_of_the_same_size_and_time_is_copied(run, s3, bucket, tmp_path):
    releases = [write(tmp_path / f"v{number}", {"app": b"v%d" % number}) for number in (1, 2)]
    for release in releases:
        os.utime(release / "app", (1, 1))
    # Objects have times in whole seconds.
    time.sleep(1.1)
    for release in releases:
        run("sync", release, f"s3://{bucket}")
        assert objects_in(s3, bucket) == files_in(release)


def test_a_download_that_was_edited_under_its_old_time_is_replaced(run, s3, bucket, tmp_path):
    store(s3, bucket, {"k": b"right"})
    run("sync", f"s3://{bucket}", tmp_path / "out")
    before = (file := tmp_path / "out/k").stat()
    time.sleep(0.05)
    file.write_bytes(b"wrong")
    os.utime(file, ns=(before.st_atime_ns, before.st_mtime_ns))
    run("sync", f"s3://{bucket}", tmp_path / "out")
    assert file.read_bytes() == b"right"


def test_an_unchanged_tree_costs_only_a_listing(run, server, bucket, tmp_path):
    tree, paths = write(tmp_path / "tree", {f"f{number}": b"x" for number in range(5)}), []
    with proxy(server, lambda path, body: paths.append(path) or body) as url:
        for words, requests in [([], 6), ([], 1), (["--checksum"], 6)]:
            paths.clear()
            run("sync", tree, f"s3://{bucket}", "--endpoint", url, *words)
            assert len(paths) == requests, paths


def test_what_a_dangling_link_hides_is_not_deleted(run, s3, bucket, tmp_path):
    tree = write(tmp_path / "tree", {"a": b"a"})
    (tree / "photos").symlink_to(tmp_path / "unmounted/photos")
    store(s3, bucket, {"photos": b"1", "photos/cat": b"2", "gone": b"3"})

    error = run("sync", tree, f"s3://{bucket}", "--delete", code=1)
    assert f"follow the link {tree / 'photos'}" in error and "nothing was deleted" in error
    assert "follow the link" in run("cp", "-r", tree, f"s3://{bucket}", code=1)
    assert len(keys_of(s3, bucket)) == 4

    run("sync", tree, f"s3://{bucket}", "--delete", "--exclude", "phot?s")
    assert keys_of(s3, bucket) == ["a", "photos", "photos/cat"]


def test_a_listing_by_folders_deletes_nothing(run, server, s3, bucket, tmp_path):
    files = {"docs/index.html": b"1", "docs.html": b"2", "e": b"3"}
    store(s3, bucket, files)
    tree = write(tmp_path / "tree", files)
    with proxy(server, reordering(by_folder)) as url:
        for places in [(f"s3://{bucket}", tree), (tree, f"s3://{bucket}")]:
            report = json.loads(run("sync", *places, "--delete", "--json", "--endpoint", url))
            assert (report["copied"], report["deleted"], report["unchanged"]) == (0, 0, 3)


def test_a_name_excludes_its_folders(run, s3, bucket, tmp_path):
    names = [".git/HEAD", "lib/.git/HEAD", ".gitignore", "drafts/a", "b/drafts/c", "b/drafts.txt"]
    tree = write(tmp_path / "tree", dict.fromkeys(names, b"x"))
    store(s3, bucket, {"drafts/kept": b"x"})
    run("sync", tree, f"s3://{bucket}", "--delete", "--exclude", ".git", "--exclude", "drafts/")
    assert keys_of(s3, bucket) == [".gitignore", "b/drafts.txt", "drafts/kept"]


def test_a_download_keeps_the_mode_the_owner_and_a_named_link(run, s3, bucket, tmp_path):
    store(s3, bucket, {"secret": b"new"})
    file = write(tmp_path / "out", {"secret": b"older"}) / "secret"
    with contextlib.suppress(PermissionError):
        os.chown(file, 1234, 5678)
    file.chmod(0o640)
    before = file.stat()
    (link := tmp_path / "link").symlink_to(file)

    for words in [("cp", f"s3://{bucket}/secret", link), ("sync", f"s3://{bucket}", file.parent)]:
        file.write_bytes(b"older")
        run(*words)
        now = file.stat()
        assert file.read_bytes() == b"new" and link.is_symlink()
        assert (now.st_mode, now.st_uid, now.st_gid) == (
            before.st_mode,
            before.st_uid,
            before.st_gid,
        )


def test_a_download_goes_into_a_named_pipe(run, s3, bucket, tmp_path):
    store(s3, bucket, {"k": b"content"})
    os.mkfifo(pipe := tmp_path / "pipe")
    reader = os.open(pipe, os.O_RDONLY | os.O_NONBLOCK)
    run("cp", f"s3://{bucket}/k", pipe)
    assert os.read(reader, 100) == b"content" and stat.S_ISFIFO(pipe.stat().st_mode)

    assert "keeps no copy" in run("mv", f"s3://{bucket}/k", pipe, code=1)
    assert keys_of(s3, bucket) == ["k"]
    os.close(reader)


@pytest.mark.parametrize("command", [["cp", "-r"], ["sync"]])
def test_a_recursive_download_stays_in_its_folder(run, s3, bucket, tmp_path, command):
    store(s3, bucket, dict.fromkeys(["folder/new", "file", "pipe", "plain"], b"object"))
    outside, out = write(tmp_path / "outside", {"file": b"mine"}), tmp_path / "out"
    out.mkdir()
    (out / "folder").symlink_to(outside)
    (out / "file").symlink_to(outside / "file")
    os.mkfifo(out / "pipe")

    error = run(*command, f"s3://{bucket}", out, code=1)
    assert all(name in error for name in ("folder/new", "file", "pipe"))
    assert files_in(outside) == {"file": b"mine"} and files_in(out) == {"plain": b"object"}


def test_a_copy_in_place_encrypts(run, s3, bucket):
    keys = ["one", "folder/a", "folder/b/c", "other"]
    for key in keys:
        s3.put_object(Bucket=bucket, Key=key, Body=b"x", Metadata={"a": "b"}, Tagging="c=d")
    one, folder = f"s3://{bucket}/one", f"s3://{bucket}/folder"
    assert "bucket encryption" in run("cp", one, one, code=2)

    run("bucket", "encryption", f"s3://{bucket}", "--sse-s3")
    run("cp", one, one)
    run("cp", "-r", folder, folder)
    heads = [s3.head_object(Bucket=bucket, Key=key) for key in keys]
    assert [head.get("ServerSideEncryption") for head in heads] == ["AES256"] * 3 + [None]
    assert all(head["Metadata"] == {"a": "b"} for head in heads)
    assert s3.get_object_tagging(Bucket=bucket, Key="one")["TagSet"] == [{"Key": "c", "Value": "d"}]


FOLDERS, FILES = ["d", "d-", ".git", "drafts"], ["d.html", "d0", "x.tmp", "ü", "f"]
# Each pattern with the names that it excludes.
PATTERNS = {
    ".git": lambda name: ".git" in name.split("/")[:-1],
    "drafts/": lambda name: "drafts" in name.split("/")[:-1],
    "*.tmp": lambda name: name.endswith(".tmp"),
    "d/*": lambda name: name.startswith("d/"),
}


def random_files(chance):
    def name():
        return "/".join([*chance.choices(FOLDERS, k=chance.randrange(3)), chance.choice(FILES)])

    return {name(): chance.choice([b"a", b"b", b"cc"]) for _ in range(12)} | {"always": b""}


@pytest.mark.parametrize("seed", range(12))
def test_the_target_equals_the_source_except_for_what_is_excluded_or_unknown(
    run, server, s3, tmp_path, seed
):
    chance, bucket = random.Random(seed), fresh_name()
    s3.create_bucket(Bucket=bucket)
    files, objects = random_files(chance), random_files(chance)
    is_upload = seed % 3 > 0
    source, target = (files, objects) if is_upload else (objects, files)
    tree = write(tmp_path / "tree", files)

    # A link leads to a folder, which is not followed, or to nothing.
    link = chance.choice([None, "folder", "nothing"]) if is_upload else None
    if link:
        (tree / "link").symlink_to(tmp_path if link == "folder" else tmp_path / "unmounted")
        objects["link/below"] = b"a"
    store(s3, bucket, objects)

    patterns = chance.sample(sorted(PATTERNS), chance.randrange(3))
    places = (tree, f"s3://{bucket}") if is_upload else (f"s3://{bucket}", tree)
    order = chance.choice([sorted, by_folder, lambda keys: chance.sample(keys, len(keys))])

    def is_excluded(name):
        return any(PATTERNS[text](name) for text in patterns)

    def is_kept(name):
        return is_excluded(name) or name.startswith("link/") or link == "nothing"

    expected = {name: content for name, content in target.items() if is_kept(name)}
    expected |= {name: content for name, content in source.items() if not is_excluded(name)}
    with proxy(server, reordering(order)) as url:
        words = ["sync", *places, "--delete", "--endpoint", url]
        words += [f"--exclude={text}" for text in patterns]
        for _ in range(2):
            run(*words, code=int(link == "nothing"))
            assert (objects_in(s3, bucket) if is_upload else files_in(tree)) == expected
