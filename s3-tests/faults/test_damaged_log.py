"""Damage to the metadata log of a server without peers. Either nothing is lost, or the losses are
named.
"""

import shutil

import pytest

from harness.admin import admin
from harness.clients import body_of, client_of, keys_of, pattern
from harness.damage import flip, last_written
from harness.server import SMALL_SIZES
from harness.waiting import wait_until

KEYS = 30


def name_of(number):
    return f"key-{number:02}"


def filled(make_server):
    # The start ends with a checkpoint, and the keys' container must be newer.
    server = make_server(SMALL_SIZES).start()
    wait_until("the first container", lambda: "lease granted lease=1" in server.log())
    admin(server, "container", "close", "1")
    wait_until("the next container", lambda: "lease granted lease=2" in server.log())
    s3 = client_of(server)
    s3.create_bucket(Bucket="box")
    for number in range(KEYS):
        s3.put_object(Bucket="box", Key=name_of(number), Body=pattern(2000, seed=number))
    return server


def newest_log(server, group):
    return max((server.data / group).glob("log.*"))


def check_keys(s3, numbers):
    for number in numbers:
        assert body_of(s3, "box", name_of(number)) == pattern(2000, seed=number)


@pytest.mark.parametrize("group", ["om", "scm"])
def test_a_flipped_byte_after_an_orderly_stop_costs_nothing(make_server, group):
    server = filled(make_server)
    # In the segment's header, in the first records, in the middle, in the second last record.
    for place in (
        lambda end: 9,
        lambda end: 104,
        lambda end: 4200,
        lambda end: (4096 + end) // 2,
        lambda end: end - 90,
    ):
        server.stop()
        log = newest_log(server, group)
        flip(log, place(last_written(log)))
        server.start()
        check_keys(client_of(server), range(KEYS))
    assert "the log was damaged and has been replaced" in server.log()
    client_of(server).put_object(Bucket="box", Key="more", Body=b"more")
    server.stop()


def without_backups(server):
    for backup in server.data.glob("backup-*"):
        shutil.rmtree(backup)


def is_refused(server):
    if server.try_start():
        return False
    assert server.process.returncode == 78, server.log()[-2000:]
    assert "ferrozone recover" in server.log(), "the refusal names the remedy"
    return True


def test_what_a_killed_server_loses_is_named_and_the_rest_comes_back(make_server):
    server = filled(make_server)
    server.kill()
    without_backups(server)
    hurt = 17
    log = newest_log(server, "om")
    flip(log, log.read_bytes().index(name_of(hurt).encode()))
    assert is_refused(server)

    asked = server.recover()
    assert asked.returncode != 0 and "--yes" in asked.stderr, asked
    for number in range(hurt + 1, KEYS):
        assert f"write of s3://box/{name_of(number)}\n" in asked.stdout, asked.stdout
    assert f"s3://box/{name_of(hurt - 1)}\n" not in asked.stdout
    assert is_refused(server), "nothing is changed without leave"

    done = server.recover("--yes", "--open")
    assert done.returncode == 0, done
    assert list((server.data / "om").glob("replaced-*/log.*")), "the damaged file is kept"
    server.start()
    s3 = client_of(server)
    assert keys_of(s3, "box") == [name_of(number) for number in range(hurt)]
    check_keys(s3, range(hurt))

    # The blocks of lost keys are still on the disk, so their ids must not be used again.
    for number in range(KEYS):
        s3.put_object(Bucket="box", Key=name_of(number), Body=pattern(2000, seed=number))
    server.kill()
    server.start()
    check_keys(client_of(server), range(KEYS))

    assert "is in use" in server.recover().stderr, "a server that runs is left alone"
    server.stop()
    assert "nothing to recover" in server.recover().stdout
    server.check_log([r"incomplete blocks: kept", r"the log was damaged"])


def test_the_backup_makes_up_for_a_damaged_log(make_server):
    server = filled(make_server)
    is_saved = lambda file: name_of(KEYS - 1).encode() in file.read_bytes()
    wait_until("the backup", lambda: any(map(is_saved, server.data.glob("backup-om/entries.*"))))
    server.kill()
    log = newest_log(server, "om")
    flip(log, log.read_bytes().index(name_of(17).encode()))

    if is_refused(server):
        assert server.recover("--yes").returncode == 0
        server.start()
    check_keys(client_of(server), range(KEYS))
    server.stop()


def test_keys_outlive_the_log_of_containers(make_server):
    """SCM loses the record of opening the container with all keys, but OM still knows the
    container.
    """
    server = filled(make_server)
    server.kill()
    without_backups(server)
    log = newest_log(server, "scm")
    flip(log, log.read_bytes().rindex(b"GrantLease"))
    assert is_refused(server)
    done = server.recover("--yes", "--open")
    assert done.returncode == 0, done
    server.start()
    s3 = client_of(server)
    check_keys(s3, range(KEYS))
    s3.put_object(Bucket="box", Key="more", Body=b"more")
    assert body_of(s3, "box", "more") == b"more"
    server.stop()


def test_keys_outlive_the_log_of_containers_that_were_closed(make_server, tmp_path):
    """OM has no lease of a closed container any more, but its blocks still exist."""
    server = filled(make_server)
    server.kill()
    # Keep SCM's state. Putting it back later looks as if SCM, unlike OM, had written nothing since.
    shutil.copytree(server.data / "scm", tmp_path / "scm")
    server.start()
    wait_until("the end of OM's lease", lambda: "ending the leases" in server.log())
    server.stop()

    # The lease's row is removed at the next comparison with SCM.
    server.start()
    client_of(server).put_object(Bucket="box", Key="more", Body=b"more")
    server.stop()

    shutil.rmtree(server.data / "scm")
    (tmp_path / "scm").rename(server.data / "scm")
    without_backups(server)
    log = newest_log(server, "scm")
    flip(log, log.read_bytes().rindex(b"GrantLease"))
    assert is_refused(server)

    done = server.recover("--yes", "--open")
    assert done.returncode == 0, done
    server.start()
    check_keys(client_of(server), range(KEYS))
    server.stop()
