"""Damage that cannot be repaired is reported with the affected keys, and the operator can remove
it.
"""

import hashlib
import shutil

from harness.admin import admin, is_healthy, problems, run
from harness.clients import body_of, client_of, keys_of, pattern, refusal
from harness.damage import find_on_disk, flip, read_outcome
from harness.server import SMALL_SIZES
from harness.waiting import wait_until


def critical(server, *names):
    """Returns the critical problem whose text contains all `names`."""
    for problem in problems(server):
        if problem["severity"] == "critical" and all(name in problem["what"] for name in names):
            return problem
    return None


def with_keys(server, *names):
    s3 = client_of(server)
    s3.create_bucket(Bucket="box")
    for number, name in enumerate(names):
        s3.put_object(Bucket="box", Key=name, Body=pattern(100_000, seed=number))
    return s3


def test_a_damaged_block_without_another_copy_is_critical_and_names_its_key(make_server):
    server = make_server(SMALL_SIZES).start()
    s3 = with_keys(server, "well", "hurt")
    for path, at in find_on_disk(server, pattern(100_000, seed=1)[:64]):
        flip(path, at)

    assert read_outcome(s3, "hurt") is None
    problem = wait_until("the key's name in the status", lambda: critical(server, "box/hurt"))
    assert "box/well" not in problem["what"]
    assert not any("Repair restores" in str(problem) for problem in problems(server))

    # It is still reported after a restart, before the key is read again.
    server.stop()
    server.start()
    wait_until("the same after a restart", lambda: critical(server, "box/hurt"))
    assert "hurt" in admin(server, "damage")

    client_of(server).delete_object(Bucket="box", Key="hurt")
    wait_until("all is well once the key is deleted", lambda: is_healthy(server))
    server.stop()


def test_a_damaged_entry_of_a_key_is_critical_and_can_be_deleted(make_server):
    server = make_server(SMALL_SIZES).start()
    with_keys(server, "well", "hurt")
    server.stop()

    # With its backup, the server would rebuild the state file.
    shutil.rmtree(server.data / "backup-om")

    # The ETag is stored only in the key's row.
    etag = hashlib.md5(pattern(100_000, seed=1)).digest()
    state = (server.data / "om" / "state.redb").read_bytes()
    places = [at for at in range(len(state)) if state.startswith(etag, at)] if etag in state else []
    assert places, "the key's row is not found"
    for at in places:
        flip(server.data / "om" / "state.redb", at)

    server.start()
    s3 = client_of(server)
    # The damage is found without a request for the key.
    wait_until("the key's name in the status", lambda: critical(server, "box/hurt"))
    assert refusal(s3.list_objects_v2, Bucket="box") == (500, "InternalError"), (
        "a list without the key would be a lie"
    )
    assert refusal(s3.delete_object, Bucket="box", Key="hurt") == (500, "InternalError")
    assert run(server, "delete-damaged", "s3://box/well").returncode != 0, (
        "a key that is well is deleted as usual"
    )

    assert "Deleted" in admin(server, "delete-damaged", "s3://box/hurt")
    assert keys_of(s3, "box") == ["well"]
    assert body_of(s3, "box", "well") == pattern(100_000, seed=0)
    s3.put_object(Bucket="box", Key="hurt", Body=b"again")
    assert keys_of(s3, "box") == ["hurt", "well"] and body_of(s3, "box", "hurt") == b"again"

    wait_until("all is well", lambda: is_healthy(server))
    # The space of the lost key is freed, and the metadata can be backed up again.
    wait_until(
        "its block is deleted",
        lambda: not list(find_on_disk(server, pattern(100_000, seed=1)[:64])),
    )
    admin(server, "om", "backup", str(server.directory / "om.backup"))
    server.stop()


def test_keys_whose_data_is_gone_after_a_restore_are_critical(make_server):
    server = make_server(SMALL_SIZES).start()
    names = [f"key{number:02}" for number in range(15)]
    s3 = with_keys(server, *names)
    om, scm = server.directory / "om.backup", server.directory / "scm.backup"
    admin(server, "om", "backup", str(om))

    gone = names[:12]
    for name in gone:
        s3.delete_object(Bucket="box", Key=name)
    last = pattern(100_000, seed=11)[:64]
    wait_until(
        "the blocks of the deleted keys are gone", lambda: not list(find_on_disk(server, last))
    )
    admin(server, "scm", "backup", str(scm))

    server.stop()
    for service in ("om", "scm"):
        (server.data / service).rename(server.directory / f"old-{service}")
    restored = server.recover("--only", om, "--only", scm, "--yes", "--open")
    assert restored.returncode == 0, restored.stderr

    server.start()
    # The lost keys are found without being read.
    wait_until(
        "the number of lost objects",
        lambda: critical(server, "12 objects cannot be read", "box/key00"),
    )
    listed = admin(server, "damage")
    assert all(name in listed for name in gone) and "key12" not in listed

    s3 = client_of(server)
    assert keys_of(s3, "box") == names
    for name in gone:
        assert refusal(s3.get_object, Bucket="box", Key=name)[0] == 500
        s3.delete_object(Bucket="box", Key=name)
    assert all(
        body_of(s3, "box", name) == pattern(100_000, seed=12 + at)
        for at, name in enumerate(names[12:])
    )
    assert server.recover("--confirm").returncode == 0
    wait_until("all is well once they are deleted", lambda: is_healthy(server))
    server.stop()
