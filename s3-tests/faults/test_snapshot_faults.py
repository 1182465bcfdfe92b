"""Data that only a snapshot or another name holds survives attacks, full disks and recovery."""

import concurrent.futures
import hashlib
import re
import shutil
import subprocess

import pytest

from cli.test_workers import wait_for
from faults.test_disk import fill_up
from faults.test_erasure_coding import ask, containers, stored_bytes
from faults.test_restore import confirm, reconcile, restart_from, stored
from harness.admin import admin, is_healthy
from harness.clients import body_of, error_of, keys_of, pattern, put, refusal, set_versioning
from harness.damage import find_on_disk, flip
from harness.disk_set import DEADLINE_S
from harness.disks import on_each_file_system, small_disk
from harness.iam import DENIED, OK, Caller, allow, deny, document, outcome, s3_arn
from harness.replicas import listing
from harness.server import SMALL_SIZES, binary, merged, repetitions
from harness.snapshots import Snapshots, bodies_of, set_quota
from harness.waiting import wait_until

pytestmark = pytest.mark.slow

MIB = 1 << 20


def with_box(server):
    """Starts a server, and returns root's client and the snapshots of the new bucket `box`."""
    root = Caller(server.start())
    root.s3.create_bucket(Bucket="box")
    return root.s3, Snapshots(root, "box")


def command(server, *words):
    words = [binary(), "snapshot", *words, *server.served_by()]
    done = subprocess.run(words, capture_output=True, text=True, timeout=300)
    assert done.returncode == 0, done.stderr
    return done.stdout + done.stderr


def failing(holds, keys):
    """Calls `holds` for many keys at a time, and returns those for which it is false."""
    with concurrent.futures.ThreadPoolExecutor(8) as pool:
        return [key for key, result in zip(keys, pool.map(holds, keys)) if not result]


def purge(s3, bucket):
    """Deletes all versions and delete markers."""
    versions, markers = listing(s3, bucket)
    named = [{"Key": it["Key"], "VersionId": it["VersionId"]} for it in versions + markers]
    for at in range(0, len(named), 1000):
        answer = s3.delete_objects(Bucket=bucket, Delete={"Objects": named[at : at + 1000]})
        assert "Errors" not in answer


def wait_for_deletions(server):
    backlog = lambda: ask(server, "status")["om"]["deletion_backlog"]
    wait_until("the deletion of blocks", lambda: backlog() == 0, DEADLINE_S, pause_s=0.2)


def put_apart(server, s3, bodies):
    """Stores objects and closes their containers, because those with many small objects are never
    coded. Returns the containers.
    """
    for key, body in bodies.items():
        put(s3, "box", key, body)
    blocks = [it for key in bodies for it in ask(server, "where", f"s3://box/{key}")["blocks"]]
    numbers = {block["container"] for block in blocks}
    for number in numbers:
        admin(server, "container", "close", str(number))

    # Until a container is sealed, it still accepts the next objects.
    closed = lambda: {it["container"] for it in containers(server) if it["state"] == "Closed"}
    wait_until("closed containers", lambda: numbers <= closed(), DEADLINE_S)
    return numbers


def convert(server, numbers):
    """Waits until only shards are left of these containers."""

    def is_coded():
        coded = {it["container"] for it in containers(server) if it["replication"] == "rs-2-2"}
        return numbers <= coded and not ask(server, "repair")["deleting"]

    admin(server, "coding", "set", "rs-2-2")
    wait_until("the shards", is_coded, DEADLINE_S, pause_s=0.5)


def attack_snapshots(app, name):
    """Tries every way to get rid of a snapshot of `box`, and leaves a policy and a rule behind."""
    s3, snapshots, arns = app.s3, Snapshots(app, "box"), [s3_arn("box"), s3_arn("box/*")]
    policy = allow("*", arns, Principal={"AWS": app.arn})
    s3.put_bucket_policy(Bucket="box", Policy=document(policy))
    for action in ("create", "delete", "rollback"):
        assert snapshots.outcome(action, name) == DENIED
    for action in ("link", "clone"):
        assert snapshots.outcome(action, name, bucket="loot") == DENIED
    assert snapshots.outcome("schedule", every=1, keep=1) == DENIED
    assert snapshots.outcome("unschedule") == DENIED

    set_versioning(s3, "box", "Enabled")
    purge(s3, "box")
    assert refusal(s3.delete_bucket, Bucket="box") == (409, "BucketNotEmpty")
    forced = snapshots.request("DELETE", headers=[("x-minio-force-delete", "true")])
    assert forced.status >= 400, forced

    answers = [outcome(put, s3, "box", f"junk{at}", bytes(MIB)) for at in range(32)]
    assert (answers[0], answers[-1]) == (OK, (403, "QuotaExceeded"))
    rules = [{"ID": "wipe", "Status": "Enabled", "Filter": {}, "Expiration": {"Days": 1}}]
    s3.put_bucket_lifecycle_configuration(Bucket="box", LifecycleConfiguration={"Rules": rules})
    s3.put_bucket_policy(Bucket="box", Policy=document(deny("*", arns, Principal="*")))


@pytest.mark.timeout(900)
def test_one_command_undoes_all_that_a_stolen_key_can_do(make_disk_server):
    server = make_disk_server(config=SMALL_SIZES)
    s3, snapshots = with_box(server)
    admin(server, "coding", "set", "off")
    app = snapshots.caller.new_user(allow("s3:*"))
    large = {f"large/{number}": pattern(MIB, number) for number in range(20)}
    # Even the short version has more keys than one page of a listing or a rollback.
    numbers = range(20, repetitions(1_200, 10_000))
    small = {f"{number % 7}/{number}": pattern(3000, number) for number in numbers}
    bodies = large | small
    set_quota(server, "box", "--bytes", f"{sum(map(len, bodies.values())) // MIB + 16}MiB")
    to_code = put_apart(server, app.s3, large)
    # boto3 reuses its connections. One for each request would use up the machine's ports.
    client = app.s3
    assert failing(lambda key: put(client, "box", key, small[key]), small) == []
    command(server, "schedule", "s3://box", "--every", "1d", "--keep", "7")
    (name,) = snapshots.names()

    assert failing(lambda key: put(client, "box", key, b"ransom"), bodies) == []
    attack_snapshots(app, name)
    assert (snapshots.names(), snapshots.held_bytes()) == ([name], sum(map(len, bodies.values())))

    # All that frees or moves blocks runs before anybody notices.
    wait_for_deletions(server)
    reconcile(server)
    convert(server, to_code)
    reconcile(server)

    s3.delete_bucket_policy(Bucket="box")
    assert "wipe" in command(server, "rollback", "s3://box", name, "--dry-run")
    s3.delete_bucket_lifecycle(Bucket="box")
    command(server, "rollback", "s3://box", name, "--yes")
    assert keys_of(s3, "box") == sorted(bodies)
    assert failing(lambda key: body_of(client, "box", key) == bodies[key], bodies) == []

    # A clone of the coded objects takes no space, and is the last to hold their data.
    before = stored_bytes(server)
    clone = snapshots.clone(name, *large)
    assert stored_bytes(server) <= before
    purge(s3, "box")
    command(server, "delete", "s3://box", *snapshots.names("rollback"))
    s3.delete_bucket(Bucket="box")
    wait_for_deletions(server)
    assert bodies_of(s3, clone) == large

    # Reconciliation would hide a block that was not released.
    admin(server, "workers", "pause", "reconciliation")
    purge(s3, clone)
    # An open container keeps the room that it has reserved.
    for it in ask(server, "container", "list")["items"]:
        if it["state"] == "Open":
            admin(server, "container", "close", str(it["container"]))
    is_free = lambda: not containers(server) and stored_bytes(server) < MIB
    wait_until("all space", is_free, DEADLINE_S, pause_s=0.5)


def test_an_account_cannot_take_snapshots_without_end(root):
    tenant = root.new_account()
    *full, last = [Snapshots(tenant, tenant.new_bucket()) for _ in range(11)]
    assert failing(lambda at: full[at % 10].outcome("create", at) == OK, range(2000)) == []
    assert last.outcome("create", "a") == (400, "TooManySnapshots")

    Snapshots(root, root.new_bucket()).call("create", "a")
    last.call("schedule", every=86400, keep=7)
    full[0].call("rollback", 0)
    full[0].call("delete", 0)
    last.call("create", "a")


@on_each_file_system
def test_a_full_disk_costs_no_snapshot_and_deleting_one_makes_room(
    make_server, tmp_path, file_system
):
    with small_disk(tmp_path / "disk", 256 * MIB, file_system) as disk:
        config = merged(SMALL_SIZES, {"datanode": {"reserve": "8MiB"}})
        server = make_server(config, directory=disk / "server")
        server.log_path, server.out_path = tmp_path / "server.log", tmp_path / "server.out"
        s3, snapshots = with_box(server)
        put(s3, "box", "k", pattern(MIB))
        snapshots.call("schedule", every=86400, keep=1)
        (scheduled,) = snapshots.names()
        link, body = snapshots.link(scheduled), pattern(4 * MIB, seed=1)
        # Writes resume at 64 MiB of free space, after the reserves were refilled.
        for number in range(20):
            put(s3, "box", f"old{number}", body)
        snapshots.call("create", "hoard")

        error = error_of(lambda: [put(s3, "box", f"new{at}", body) for at in range(64)])
        assert error["ResponseMetadata"]["HTTPStatusCode"] == 503
        assert "hoard" in error["Error"]["Message"]

        # Deletions work without a free byte, although snapshots keep what they delete.
        fill_up(disk)
        for key in ["k", *keys_of(s3, "box", Prefix="old")]:
            s3.delete_object(Bucket="box", Key=key)
        assert (snapshots.names(), snapshots.held_bytes()) == ([scheduled, "hoard"], 81 * MIB)
        assert snapshots.request("GET", "old0", snapshotName="hoard").body == body
        assert refusal(put, s3, "box", "more", body)[0] == 503

        snapshots.call("delete", "hoard")
        wait_until("room", lambda: outcome(put, s3, "box", "more", body) == OK, 60, pause_s=0.2)
        server.kill()
        assert bodies_of(Caller(server.start()).s3, link) == {"k": pattern(MIB)}
        server.kill()


def test_damage_names_the_snapshot_that_alone_holds_the_block(make_server):
    server, body = make_server(SMALL_SIZES), pattern(100_000, seed=1)
    s3, snapshots = with_box(server)
    snapshots.call("create", "sunday")
    put(s3, "box", "hurt", body)
    link = snapshots.take("monday")
    put(s3, "box", "hurt", b"well")
    snapshots.call("create", "tuesday")
    for path, at in find_on_disk(server, body[:64]):
        flip(path, at)

    assert snapshots.caller.reads(link, "hurt")[0] == 500
    wait_until("the key's name", lambda: "hurt" in admin(server, "damage"))
    assert set(re.findall("sunday|monday|tuesday", admin(server, "damage"))) == {"monday"}
    assert not is_healthy(server)

    snapshots.call("delete", "monday")
    wait_until("all is well once the snapshot is deleted", lambda: is_healthy(server))
    assert bodies_of(s3, "box") == {"hurt": b"well"}


def test_deleting_a_damaged_key_spares_the_data_that_once_had_its_name(make_server):
    server = make_server(SMALL_SIZES)
    s3, snapshots = with_box(server)
    bodies = {name: pattern(100_000, at) for at, name in enumerate(["moved", "saved", "hurt"], 1)}
    put(s3, "box", "a", bodies["moved"])
    for _ in range(2):
        s3.copy_object(Bucket="box", Key="b", CopySource="box/a")
    s3.rename_object(Bucket="box", Key="b", RenameSource="a")
    put(s3, "box", "a", bodies["saved"])
    link = snapshots.take("monday")
    put(s3, "box", "a", bodies["hurt"])
    server.stop()

    # With its backup, the server would rebuild the state file. Only the key's row has the ETag.
    shutil.rmtree(server.data / "backup-om")
    state, etag = server.data / "om" / "state.redb", hashlib.md5(bodies["hurt"]).digest()
    for match in re.finditer(re.escape(etag), state.read_bytes()):
        flip(state, match.start())
    s3 = Caller(server.start()).s3
    admin(server, "delete-damaged", "s3://box/a")
    wait_until("the deletion of its block", lambda: "hurt" not in stored(server.data, bodies))
    wait_for_deletions(server)
    assert bodies_of(s3, link) == {"a": bodies["saved"], "b": bodies["moved"]}

    snapshots.call("delete", "monday")
    purge(s3, "box")
    wait_until("the deletion of all blocks", lambda: not stored(server.data, bodies))


def test_the_schedules_of_one_account_do_not_all_precede_anothers(make_server):
    server = make_server().start()
    root = Caller(server)
    tenant = root.new_account()
    wait_for(server, "snapshot-schedule", "idle", "busy")
    admin(server, "workers", "pause", "snapshot-schedule")
    wait_for(server, "snapshot-schedule", "paused")

    # The other account's bucket is the last in the table, and the first that is due.
    many = [Snapshots(tenant, tenant.new_bucket()) for _ in range(400)]
    other = Snapshots(root, root.new_bucket())
    for each in (other, *many):
        each.call("schedule", every=1, keep=200)
        assert each.caller.writes(each.bucket) == OK
    admin(server, "workers", "resume", "snapshot-schedule")

    def taken_at(each):
        wait_until("the second snapshot", lambda: len(each.names()) == 2)
        return max(it["created"] for it in each.call()["snapshots"])

    assert taken_at(other) < taken_at(many[300])


def test_no_snapshot_expires_before_a_recovery_is_confirmed(make_server, tmp_path):
    server = make_server(SMALL_SIZES)
    s3, snapshots = with_box(server)
    put(s3, "box", "k", b"kept")
    snapshots.call("schedule", every=1, keep=5)
    (first,) = snapshots.names()
    s3.delete_object(Bucket="box", Key="k")
    wait_until("its successor", lambda: len(snapshots.names()) == 2)
    admin(server, "workers", "pause", "snapshot-schedule")
    admin(server, "backup", str(tmp_path / "backup"))

    restart_from(server, tmp_path / "backup")
    admin(server, "workers", "resume", "snapshot-schedule")
    has_expired = lambda: first not in snapshots.names()
    with pytest.raises(AssertionError, match="two periods"):
        wait_until("two periods", has_expired, 10, pause_s=0.2)
    assert snapshots.request("GET", "k", snapshotName=first).body == b"kept"
    confirm(server)
    wait_until("the expiry", has_expired)
