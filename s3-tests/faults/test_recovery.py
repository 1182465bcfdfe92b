"""Accidents that years bring. The store heals, or it stops and `ferrozone recover` brings it back.

The simulator tries all subsets of the disks, and a crash at each write
(dev/sim/src/scenarios/accidents.rs).
"""

import contextlib
import hashlib
import json
import os
import re
import shutil
import signal
import subprocess

import pytest

from faults.test_disk_set import fill
from faults.test_erasure_coding import SIZES, code_all, put
from faults.test_restore import stored
from harness.admin import admin, problems
from harness.clients import client_of, keys_of, refusal
from harness.cluster import start_together
from harness.disk_set import CLIENT_ERRORS, DEADLINE_S, QUICK_REPAIR, Writers, check, ferrozone
from harness.disks import cut_power, mounted_disks, small_disk
from harness.iam import Caller
from harness.manual import Manual
from harness.server import merged
from harness.waiting import wait_until

ENCRYPTED = {"ServerSideEncryption": "AES256"}


def codes(server):
    return {problem["code"] for problem in problems(server)} - {"shared_device", "disk_nearly_full"}


def wait_until_well(server):
    try:
        wait_until("all is well", lambda: not codes(server), DEADLINE_S)
    except AssertionError as error:
        raise AssertionError(problems(server)) from error


def check_all(server, bodies):
    check(server, bodies)
    assert keys_of(client_of(server), "box") == sorted(bodies)


def replicas(server, key):
    blocks = json.loads(admin(server, "where", f"s3://box/{key}", "--json"))["blocks"]
    return [each for block in blocks[:1] for each in block["replicas"] if each["state"] == "valid"]


def holders(server, key):
    """Returns the working disks that have a replica or a shard of the key's first block."""
    return {each["node"] for each in replicas(server, key) if each["liveness"] == "live"}


def middle_sized(bodies):
    return next(key for key, body in bodies.items() if len(body) == 70_000)


def recovers(server, *words):
    done = server.recover(*words)
    assert done.returncode == 0, done
    return done.stdout


def copy(source, target):
    subprocess.run(["cp", "-a", source, target], check=True)
    return target


def snapshots(server, dirs):
    """Copies directories of a running server at one moment, as a file system's snapshot does."""
    server.process.send_signal(signal.SIGSTOP)
    os.waitpid(server.process.pid, os.WUNTRACED)
    copies = [copy(each, server.directory / f"{each.parent.name}-{each.name}") for each in dirs]
    server.process.send_signal(signal.SIGCONT)
    return copies


def swap(dirs, others):
    for one, other in zip(dirs, others):
        moved = one.rename(other.with_suffix(".swap"))
        other.rename(one)
        moved.rename(other)


def wipe(dirs):
    for each in dirs:
        shutil.rmtree(each)
        each.mkdir()


def contents(dirs):
    files = (file for each in dirs for file in each.rglob("*") if file.is_file())
    return {file: hashlib.md5(file.read_bytes()).digest() for file in files}


@pytest.fixture
def manual(tmp_path):
    """The page of the manual, whose /mnt is the test's directory."""
    environment = {"XDG_STATE_HOME": os.environ["XDG_STATE_HOME"]}
    page = Manual("guides/recovery.md", tmp_path, environment)
    page.text = page.text.replace("/mnt/", f"{tmp_path}/")
    yield page
    page.close()


def four_disks(make_disk_server, tmp_path):
    return make_disk_server([tmp_path / f"d{number}" for number in (1, 2, 3, 4)]).start()


@pytest.mark.slow
def test_the_manual_leads_from_two_of_four_lost_disks_to_full_redundancy(
    make_disk_server, tmp_path, manual
):
    server = four_disks(make_disk_server, tmp_path)
    coded = put(server, SIZES, "coded", **ENCRYPTED)
    code_all(server, "rs-2-2")
    bodies = coded | fill(server)
    server.kill()

    wipe(server.disks[:2])
    assert "ferrozone recover" in server.refusal()
    manual.follow("Recover from multiple disk failures")
    check_all(server.start(), bodies)
    assert {"store_closed", "restore_unconfirmed"} <= codes(server)

    # Repair does not wait for the confirmation.
    manual.follow("Replace the lost disks")
    wait_until("all shards", lambda: len(holders(server, max(coded))) == 4, DEADLINE_S)
    wait_until("all replicas", lambda: len(holders(server, middle_sized(bodies))) >= 3, DEADLINE_S)
    assert "restore_unconfirmed" in codes(server)
    manual.follow("Open the store and confirm the recovery")
    wait_until_well(server)
    bodies |= fill(server)

    # The new disks are enough.
    server.stop()
    wipe(server.disks[2:])
    if not server.try_start():
        recovers(server, "--yes", "--open")
        server.start()
    check_all(server, bodies)


@pytest.mark.slow
@pytest.mark.parametrize(("count", "lost", "code"), [(3, 2, None), (4, 2, "2-2"), (10, 3, "7-3")])
def test_disks_that_die_under_load_cost_no_key(make_disk_server, tmp_path, count, lost, code):
    with contextlib.ExitStack() as stack:
        disks = stack.enter_context(mounted_disks(tmp_path / "mounts", count, 1000))
        server = make_disk_server(disks).start()
        stack.callback(server.end)
        bodies = put(server, SIZES, "coded", **ENCRYPTED)
        if code:
            code_all(server, f"rs-{code}")
        said = f"{1 if count < 5 else 2} without downtime, 2 without data loss"
        wait_until(said, lambda: said in server.status()["summary"])
        with Writers(server) as writers:
            writers.wait_for_more(20)
            for disk in disks[:lost]:
                cut_power(disk)
            wait_until("the refusal", lambda: not server.is_alive(), DEADLINE_S)
        assert "ferrozone recover" in server.log()

        assert "No disk that is here knows of a later change" in recovers(server, "--yes")
        s3 = client_of(server.start())
        assert set(keys_of(s3, "box")) >= set(bodies | writers.bodies)
        # Three replicas may lie on three lost disks.
        left = set(map(str, disks[lost:]))
        is_left = lambda key: lost < 3 or any(it["node"] in left for it in replicas(server, key))
        check(server, bodies | {key: body for key, body in writers.bodies.items() if is_left(key)})


@pytest.mark.parametrize("count", [1, pytest.param(3, marks=pytest.mark.slow)])
def test_the_data_disks_are_enough_if_all_metadata_dirs_die(make_disk_server, tmp_path, count):
    ssds = [tmp_path / f"ssd{number}" for number in range(count)]
    config = merged(QUICK_REPAIR, {"metadata_dirs": list(map(str, ssds))})
    server = make_disk_server(count, "fast", config).start()
    bodies = fill(server, **ENCRYPTED)
    # No test asserts a time, so this waits for the last key itself.
    is_saved = lambda file: max(bodies, key=lambda key: int(key[3:])).encode() in file.read_bytes()
    wait_until("the backup", lambda: any(map(is_saved, tmp_path.rglob("backup-om/entries.*"))))
    server.kill()

    wipe(ssds)
    assert "ferrozone recover" in server.refusal()
    assert "backup-om" in recovers(server, *(f"--lost={ssd}" for ssd in ssds), "--yes", "--open")
    check_all(server.start(), bodies)
    for ssd in ssds:
        assert ferrozone("disk", "replace", ssd, *server.served_by()).returncode == 0
    recovers(server, "--confirm")
    wait_until("the voters' move", lambda: server.voters() == [set(map(str, ssds))] * 2, DEADLINE_S)
    wait_until_well(server)


@pytest.mark.parametrize("old", [(0, 1), pytest.param((1, 2), marks=pytest.mark.slow)])
def test_two_of_four_disks_go_back_to_a_snapshot_and_are_healed(make_disk_server, old):
    server = make_disk_server().start()
    bodies, disks = fill(server, 15), [server.disks[at] for at in old]
    copies = snapshots(server, disks)
    bodies |= fill(server, 20)
    server.stop()

    swap(disks, copies)
    check_all(server.start(), bodies)
    server.wait_for_redundancy(server.disks)
    wait_until_well(server)


def test_old_metadata_never_runs_and_the_right_one_has_lost_nothing(make_disk_server):
    server = make_disk_server(1).start()
    dirs = [server.disks[0] / name for name in ("om", "scm", "backup-om", "backup-scm")]
    bodies = fill(server)
    copies = snapshots(server, dirs)
    bodies |= fill(server, 20)
    server.stop()

    swap(dirs, copies)
    said = server.refusal()
    assert "lacks changes that" in said and "ferrozone recover" in said
    assert re.search(r"At least \d+ later log entries are lost", recovers(server, "--dry-run"))

    swap(dirs, copies)
    assert "nothing to recover" in recovers(server, "--yes")
    check_all(server.start(), bodies)
    wait_until_well(server)


@pytest.mark.slow
def test_old_metadata_finds_the_shards_that_were_made_since(make_disk_server):
    server = make_disk_server().start()
    bodies = put(server, SIZES[:8], "coded")
    dirs = [each for disk in server.disks for each in disk.glob("[os][mc]*")]
    copies = snapshots(server, dirs)
    code_all(server, "rs-2-2")
    server.stop()

    swap(dirs, copies)
    assert "lacks changes that" in server.refusal()
    recovers(server, "--yes", "--open")
    server.start()

    def is_read():
        with contextlib.suppress(*CLIENT_ERRORS):
            return check_all(server, bodies) is None

    wait_until("the shards' adoption", is_read, DEADLINE_S)
    recovers(server, "--confirm")
    wait_until_well(server)
    check_all(server, bodies)


@pytest.mark.slow
def test_the_copy_of_a_running_server_names_every_key_that_it_cannot_read(
    make_disk_server, tmp_path
):
    server = make_disk_server(5).start()
    bodies, disks = fill(server), [tmp_path / f"copy{number}" for number in range(5)]
    with Writers(server) as writers:
        # The names are copied in order, so each voter knows keys whose data its disk lacks.
        for source, target in zip(server.disks, disks):
            target.mkdir()
            for each in sorted(source.iterdir()):
                writers.wait_for_more(30 if each.name.startswith("om") else 0)
                subprocess.run(["cp", "-a", each, target], stderr=subprocess.DEVNULL)
    server.stop()

    other = make_disk_server(disks, "other")
    if not other.try_start():
        recovers(other, "--yes", "--open")
        other.start()
    check(other, bodies)
    s3, unreadable = client_of(other), set()
    for key in set(keys_of(s3, "box")) - set(bodies):
        try:
            check(other, {key: writers.bodies[key]})
        except CLIENT_ERRORS:
            unreadable.add(key)
    assert unreadable

    named = lambda: set(re.findall(r"key\d+", admin(other, "damage")))
    wait_until("their names", lambda: unreadable <= named(), DEADLINE_S)

    def have_caught_up():
        groups = [other.status()[name] for name in ("om_group", "scm_group")]
        ends = [[member["match_index"] for member in group["members"]] for group in groups]
        return all(len(each) == 5 and len(set(each)) == 1 for each in ends)

    wait_until("all voters", have_caught_up, DEADLINE_S)


@pytest.mark.slow
@pytest.mark.parametrize("reason", ["its rows differ from those of most voters\n", ""])
def test_a_voter_that_differed_is_set_aside_and_no_block_is_freed(make_disk_server, reason):
    server = make_disk_server().start()
    bodies, disk = fill(server), server.disks[0]
    server.stop()

    # The tests of consensus show that such a voter leaves this note. A crash may leave it empty.
    (disk / "om" / "unsound").write_text(reason)
    check_all(server.start(), bodies)
    wait_until("its files", lambda: list(disk.glob("replaced-*/om/state.redb")), DEADLINE_S)
    assert any(
        f"om on {disk} differed from the majority" in each["what"] for each in problems(server)
    )

    key = middle_sized(bodies)
    gone = {key: bodies.pop(key)}
    client_of(server).delete_object(Bucket="box", Key=key)
    is_stored = lambda: any(stored(each, gone) for each in server.disks)
    with pytest.raises(AssertionError):
        wait_until("several delete graces", lambda: not is_stored(), 8)
    recovers(server, "--confirm")
    wait_until("the space", lambda: not is_stored(), DEADLINE_S)
    wait_until_well(server)
    check_all(server, bodies)


def test_after_going_back_to_a_backup_the_store_is_closed(make_disk_server, tmp_path, manual):
    server = four_disks(make_disk_server, tmp_path)
    bodies, iam = fill(server), Caller(server).client("iam")
    iam.create_user(UserName="gone")
    key = iam.create_access_key(UserName="gone")["AccessKey"]
    # Root can read a closed store's bucket even if the gateway must fetch its policy first.
    denial = {"Effect": "Deny", "Principal": "*", "Action": "s3:PutObjectAcl"}
    policy = {"Statement": [denial | {"Resource": "arn:aws:s3:::box/*"}]}
    client_of(server).put_bucket_policy(Bucket="box", Policy=json.dumps(policy))
    admin(server, "backup", str(tmp_path / "today.backup"))
    iam.delete_access_key(UserName="gone", AccessKeyId=key["AccessKeyId"])
    fill(server, 1)
    server.stop()

    manual.follow("Restore a metadata backup")
    check_all(server.start(), bodies)
    gone = client_of(server, key["AccessKeyId"], key["SecretAccessKey"])
    assert refusal(gone.list_buckets)[0] == 503
    assert refusal(client_of(server).put_object, Bucket="box", Key="new", Body=b"")[0] == 503

    # A restart does not open it.
    server.kill()
    assert "store_closed" in codes(server.start())
    iam = Caller(server).client("iam")
    iam.delete_access_key(UserName="gone", AccessKeyId=key["AccessKeyId"])
    manual.follow("Open the store and confirm the recovery")
    gone = client_of(server, key["AccessKeyId"], key["SecretAccessKey"])
    assert refusal(gone.list_buckets) == (403, "InvalidAccessKeyId")
    check_all(server, bodies | fill(server))


@pytest.mark.slow
def test_a_stopped_store_is_copied_and_restored_whole(make_disk_server, tmp_path, manual):
    server = four_disks(make_disk_server, tmp_path)
    bodies = fill(server, **ENCRYPTED)
    server.stop()
    manual.follow("Back up or move a whole server")
    fill(server.start())
    server.stop()

    swap(server.disks, [tmp_path / "copy" / disk.name for disk in server.disks])
    check_all(server.start(), bodies)
    assert "restored from a copy" in server.log()
    wait_until_well(server)


@pytest.mark.slow
def test_a_trial_on_a_copy_leaves_the_original_alone(make_disk_server, tmp_path):
    server = make_disk_server().start()
    bodies = fill(server)
    server.stop()
    before = contents(server.disks)

    copies = [copy(disk, tmp_path / f"trial-{disk.name}") for disk in server.disks[2:]]
    recovers(make_disk_server(copies, "trial"), "--yes")
    assert contents(server.disks) == before

    # One of its disks is put into the original by mistake.
    swap(server.disks[2:3], copies[:1])
    assert "remove the copy" in server.refusal()
    swap(server.disks[2:3], copies[:1])
    check_all(server.start(), bodies)
    wait_until_well(server)


@pytest.mark.slow
def test_a_disk_that_has_become_read_only_is_still_a_source(make_disk_server):
    server = make_disk_server().start()
    bodies, last = fill(server), server.disks[2]
    server.kill()
    wipe(server.disks[:2])
    if subprocess.run(["mount", "--bind", "--read-only", last, last]).returncode != 0:
        pytest.skip("no right to mount")
    try:
        assert f"{last} cannot be written" in recovers(server, "--yes")
    finally:
        subprocess.run(["umount", last], check=True)
    check_all(server.start(), bodies)


def test_bad_input_is_refused_before_anything_is_written(make_disk_server, tmp_path):
    server, other = make_disk_server(3).start(), make_disk_server(3, "other").start()
    bodies = fill(server)
    own, foreign, short = (tmp_path / name for name in ("own", "foreign", "short"))
    admin(server, "backup", str(own))
    admin(other, "backup", str(foreign))
    short.write_bytes(own.read_bytes()[:-30])
    assert "Stop the server" in server.recover("--only", own, "--yes").stderr
    server.stop()
    other.stop()

    wipe(server.disks[:2])
    before = contents(server.disks)
    for words, message in [
        (["--only", foreign], "from another store"),
        (["--from", short], "cannot be used"),
        (["--from", other.disks[0]], "cannot be used"),
        (["--from", tmp_path / "missing"], "not a file"),
        ([other.disks[0]], "different stores"),
        (["--lost", server.disks[2]], "is not absent"),
    ]:
        done = server.recover(*words, "--yes")
        assert done.returncode != 0 and message in done.stderr, done
    assert "--yes" in server.recover().stderr, "without a terminal nobody has agreed"
    assert "--yes" in recovers(server, "--dry-run")
    assert contents(server.disks) == before

    recovers(server, "--yes")
    check_all(server.start(), bodies)


@pytest.mark.slow
def test_a_recovery_without_room_changes_nothing(make_disk_server, tmp_path):
    with small_disk(tmp_path / "disk", 400 << 20) as disk:
        server = make_disk_server([disk / "data"]).start()
        bodies = fill(server)
        admin(server, "backup", str(tmp_path / "backup"))
        server.stop()
        stat, before = os.statvfs(disk), contents(server.disks)
        with open(disk / "filler", "wb") as filler:
            os.posix_fallocate(filler.fileno(), 0, stat.f_bavail * stat.f_frsize - (1 << 20))

        assert "Free space" in server.recover("--only", tmp_path / "backup", "--yes").stderr
        assert contents(server.disks) == before
        (disk / "filler").unlink()
        recovers(server, "--only", tmp_path / "backup", "--yes")
        check_all(server.start(), bodies)
        server.kill()


@pytest.mark.slow
def test_a_cluster_that_has_lost_two_of_three_nodes_is_recovered(make_three_nodes):
    cluster = make_three_nodes().start()
    cluster.wait_for_redundancy()
    a, b, c = cluster.nodes
    bodies = fill(cluster, **ENCRYPTED)

    a.kill()
    wait_until("a leader", lambda: "the store is running" in a.recover("--yes").stderr, DEADLINE_S)
    a.start()
    cluster.wait_for_redundancy()
    cluster.kill()

    # One node is wiped, and the other only seems lost.
    shutil.rmtree(b.data)
    lost = ["--lost", b.name, "--lost", c.name, "--yes"]
    assert " ".join(lost) in a.recover("--yes").stderr
    assert a.recover(*lost, "--open").returncode == 0
    check_all(a.start(), bodies)

    start_together([b, c])
    live = lambda: sum(it["liveness"] == "live" for it in cluster.status()["datanodes"])
    wait_until("all nodes", lambda: live() == 3, DEADLINE_S)
    assert a.recover("--confirm").returncode == 0
    cluster.wait_for_voters(cluster.nodes)
    assert list(c.data.glob("replaced-*/om*"))
    check_all(cluster, bodies | fill(cluster))
    assert not cluster.ask("reconcile", "status")["hold"]
