"""With `cluster.key_file` and `cluster.credentials_file`, no data disk of a node has a secret."""

import os
import shutil

import pytest

from harness.clients import body_of
from harness.joining import SAFE, joined

pytestmark = pytest.mark.timeout(600)

KEY_FILES = (
    "FERROZONE_CLUSTER__KEY_FILE=keys/cluster.json "
    "FERROZONE_CLUSTER__CREDENTIALS_FILE=keys/credentials.json"
)


def use_key_files(node):
    (node.home / "keys").mkdir()
    node.line = f"{KEY_FILES} {node.line}"


def secrets_of(node):
    """Returns the cluster key in both encodings, a line of the CA key, and root's secret."""
    keys, root = node.file("cluster.json", "keys"), node.file("credentials.json", "keys")
    texts = [keys["key"], keys["authority"][1].splitlines()[1], root["secret_key"]]
    return [bytes.fromhex(keys["key"]), *(text.encode() for text in texts)]


def assert_no_disk_has(secrets, nodes):
    files = [file for node in nodes for file in node.home.glob("d*/**/*") if file.is_file()]
    assert sum(file.name == "cluster-node.json" for file in files) >= len(nodes)
    for file in files:
        content = file.read_bytes()
        assert not any(it in content for it in [b"PRIVATE KEY", *secrets]), file


def put_encrypted(node, keys="keys"):
    root = node.root(keys)
    bucket = root.new_bucket()
    root.s3.put_object(Bucket=bucket, Key="k", Body=b"secret", ServerSideEncryption="AES256")
    return bucket


def kill(nodes):
    for node in nodes:
        node.kill()


def start(nodes):
    for node in [node.launch(node.line) for node in nodes]:
        node.banner()


def test_joining_and_rotating_keep_secrets_off_the_disks(hosts):
    nodes = first, second, third = hosts[:3]
    second.line = second.line.replace("data", "data d2 d3")
    for node in nodes:
        use_key_files(node)
    token = first.start().token()
    second.start(f"--join {token}")
    bucket, before = put_encrypted(second), secrets_of(first)

    # A node that has restarted with only its key file can admit another one.
    second("ferrozone cluster rotate-key")
    second.restart()
    third.start(f"--join {second.token()}")
    first.sees("ferrozone status", "Tolerates 1 stopped node, but no")
    kill(nodes)
    after = secrets_of(third)
    assert after[:3] == secrets_of(first)[:3] and not set(after[:3]) & set(before)
    assert_no_disk_has(before + after, nodes)

    (third.home / "keys").rename(third.home / "away")
    assert "Set cluster.key_file" in third(third.line, 78)
    assert not (third.home / "keys").exists()
    (third.home / "away").rename(third.home / "keys")
    start(nodes)
    assert body_of(third.root("keys").s3, bucket, "k") == b"secret"


@pytest.mark.slow
def test_an_existing_node_moves_its_secrets(hosts):
    nodes = first, second, _ = hosts[:3]
    joined(*nodes)
    bucket = put_encrypted(first, "data")
    second.kill()
    use_key_files(second)
    assert "keys/cluster.json" in second(second.line, 78), "the files were not moved yet"

    for name in ("cluster.json", "credentials.json"):
        shutil.move(second.home / "data" / name, second.home / "keys")
    second.start().sees("ferrozone status", *SAFE)
    assert body_of(second.root("keys").s3, bucket, "k") == b"secret"
    second.kill()
    assert_no_disk_has(secrets_of(second), [second])


def test_a_lost_credentials_file_does_not_replace_the_root_password(hosts):
    node = hosts[0]
    use_key_files(node)
    bucket = put_encrypted(node.start())
    node.kill()

    file = node.home / "keys/credentials.json"
    file.rename(node.home / "away.json")
    assert "cluster.credentials_file is" in node(node.line, 78)
    assert not file.exists()

    (node.home / "away.json").rename(file)
    assert body_of(node.start().root("keys").s3, bucket, "k") == b"secret"


def test_a_read_only_key_directory_is_rejected(hosts):
    if os.geteuid() != 0:
        pytest.skip("mounting needs root")
    node = hosts[0]
    use_key_files(node)
    line = f"unshare --mount sh -ec 'mount -t tmpfs -o ro none keys; {node.line}'"
    assert "must be able to write to that directory" in node(line, 78)
    assert not (node.home / "data").exists()


@pytest.mark.slow
def test_a_key_file_that_outlives_the_disks_founds_no_second_store(hosts):
    nodes = first, second, _ = hosts[:3]
    for node in nodes:
        use_key_files(node)
    joined(*nodes)
    bucket = put_encrypted(first)

    first.wipe()
    assert "Rejoin it" in first(first.line, 78)
    second.sees("ferrozone disk list", "DEAD")
    second(f"ferrozone node remove {first.ip}")
    first.start(f"--join {second.token()}")
    assert body_of(first.root("keys").s3, bucket, "k") == b"secret"
