"""Each OM group is stamped, backed up and recovered, while the others keep all that they have."""

import json
import shutil
import subprocess
import time

import pytest

from harness.admin import admin, problems, run
from harness.clients import body_of, keys_of, pattern, put
from harness.cluster import ALL_ROLES, GATEWAY, start_together
from harness.disk_set import DEADLINE_S
from harness.iam import OK, Caller, outcome
from harness.om_groups import GroupedStore
from harness.server import SMALL_SIZES, merged
from harness.waiting import wait_until

pytestmark = pytest.mark.slow

CONFIG = merged(SMALL_SIZES, {"om": {"log_segment": "1MiB"}})
BODY = pattern(200_000)


def soon(what, ask):
    return wait_until(what, ask, DEADLINE_S, 0.3)


def succeeds(node, *words):
    done = node.recover(*words)
    assert done.returncode == 0, done
    return done.stdout


def fails(node, *words):
    done = node.recover(*words)
    assert done.returncode != 0, done
    return done.stderr


def warnings(store, code):
    return " ".join(it["what"] for it in problems(store) if it["code"] == code)


def encrypt_with_new_key(store, bucket):
    admin(store, "encryption-key", "create", "new-key")
    default = {"SSEAlgorithm": "aws:kms", "KMSMasterKeyID": "new-key"}
    rules = {"Rules": [{"ApplyServerSideEncryptionByDefault": default}]}
    store.s3.put_bucket_encryption(Bucket=bucket, ServerSideEncryptionConfiguration=rules)


def filled_in(store, group, name=None, s3=None):
    bucket = store.bucket_in(group, name, s3)
    put(s3 or store.s3, bucket, "k", BODY)
    return bucket


def wait_for_writes(store, *buckets):
    root = Caller(store)
    writes = lambda bucket: outcome(put, root.s3, bucket, "probe", BODY) == OK
    soon("writes", lambda: all(map(writes, buckets)))


def wait_for_backup(store, group):
    """Waits until the first node has stamped the group, and its backup has all entries."""
    shown = lambda: json.loads(admin(store, "get", f"/api/v1/groups/om{group}"))
    current = lambda: [it["disk"] for it in shown()["recovery"]["backups"] if it["is_current"]]
    soon("an automatic backup", lambda: store.first.name in current())
    # A backup asks for entries every second, and a stamp is written every two.
    time.sleep(3)


def copy_of(node):
    """Returns a copy of the directory of a node that is stopped."""
    subprocess.run(["cp", "-a", node.data, node.directory / "old"], check=True)
    return node.directory / "old"


def data_bytes(store):
    return sum(file.stat().st_blocks * 512 for file in store.data.rglob("*.container"))


def test_a_group_that_went_back_is_stopped_and_continues_from_its_automatic_backup(tmp_path):
    with GroupedStore(tmp_path, (1, 1), CONFIG) as store:
        root, [node] = Caller(store), store.groups[1]
        first, second = filled_in(store, 0), filled_in(store, 1)
        put(store.s3, first, "large", pattern(4 << 20))
        with store.killed(1):
            old = copy_of(node)
        wait_for_writes(store, second)
        later = filled_in(store, 1)
        wait_for_backup(store, 1)

        node.kill()
        shutil.rmtree(node.data)
        old.rename(node.data)
        node.start()
        assert root.reads(second)[0] == root.reads(later)[0] == 503
        assert "om1" in soon("the alarm", lambda: warnings(store, "metadata_rolled_back"))

        # Group 0 still frees its space, and its stamps advance.
        stamp = store.data / "disk1" / "stamp"
        stamped, used = stamp.read_bytes(), data_bytes(store)
        store.s3.delete_object(Bucket=first, Key="large")
        soon("the deletion", lambda: data_bytes(store) < used - (3 << 20))
        soon("a newer stamp", lambda: stamp.read_bytes() != stamped)

        node.kill()
        report = succeeds(node, "--yes")
        assert "OM group 1 can be recovered" in report and "the backup on node0" in report
        node.start()
        soon("reads of root", lambda: root.reads(later) == OK)
        assert (root.writes(first, "new"), root.writes(second, "new")[0]) == (OK, 503)

        assert "OM group 0 was open already" in succeeds(store, "--open", "--om-group", "0")
        assert "OM group 1 is open" in succeeds(store, "--open", "--om-group", "1")
        assert "Confirmed" in succeeds(store, "--confirm")
        wait_for_writes(store, second, later)
        assert all(body_of(store.s3, it, "k") == BODY for it in (first, second, later))
        assert not list(store.data.glob("replaced-*/om")), "group 0 has kept its voter"


def test_a_group_goes_back_to_a_file_across_a_name_that_was_given_again(tmp_path):
    with GroupedStore(tmp_path, (1, 1), CONFIG) as store:
        root, [node] = Caller(store), store.groups[1]
        kept, name = filled_in(store, 1), store.bucket_in(1)
        admin(store, "backup", tmp_path / "saved")
        lost = filled_in(store, 1)
        store.s3.delete_bucket(Bucket=name)
        filled_in(store, 0, name)
        wait_for_backup(store, 1)

        node.kill()
        assert "holds OM group 1" in fails(node, "--only", tmp_path / "saved", "--yes")
        report = succeeds(node, "--only", tmp_path / "saved.om1", "--yes", "--open")
        assert "log entries are lost" in report
        used = data_bytes(store)
        node.start()
        soon("the new name", lambda: "s3v/recovered-" in warnings(store, "metadata_lost"))
        soon("the directory", lambda: root.reads(lost) == (404, "NoSuchBucket"))
        admin(store, "reconcile", "start", "--wait")
        assert data_bytes(store) >= used

        assert "was renamed" in succeeds(node, "--confirm")
        soon("the deletion of the lost write", lambda: data_bytes(store) < used - len(BODY) // 2)
        assert body_of(store.s3, name, "k") == body_of(store.s3, kept, "k") == BODY


def test_a_group_loses_most_of_its_voters_and_then_all(tmp_path):
    with GroupedStore(tmp_path, (1, 3), CONFIG) as store:
        bucket, (survivor, *others) = filled_in(store, 1), store.groups[1]
        members = lambda: [sorted(it["members"]) for it in store.listed()[1:]]
        wait_for_backup(store, 1)

        for node in store.groups[1]:
            node.kill()
        assert "--om-group 1 --lost node3 --lost node4" in fails(survivor, "--yes")
        succeeds(survivor, "--lost", "node3", "--lost", "node4", "--yes", "--open")
        survivor.start()
        wait_for_writes(store, bucket)

        # The old majority returns after all. It retires, and joins the new era.
        start_together(others)
        soon("the old voters' end", lambda: all(any(it.data.glob("replaced-*")) for it in others))
        soon("three voters", lambda: members() == [["node2", "node3", "node4"]])
        assert keys_of(store.s3, bucket) == ["k", "probe"]
        wait_for_backup(store, 1)

        for node in store.groups[1]:
            node.kill()
        [spare] = store.join()
        spare.stop()
        lost = [word for node in store.groups[1] for word in ("--lost", node.name)]
        assert "om-group move 1" in succeeds(spare, *lost, "--yes", "--open")
        spare.start()
        admin(store, "om-group", "move", "1", "--nodes", spare.name)
        store.wait_for_groups()
        succeeds(store, "--confirm")
        assert body_of(store.s3, bucket, "k") == body_of(store.s3, bucket, "probe") == BODY
        wait_for_writes(store, bucket)


def test_a_majority_that_was_only_paused_gives_way_to_the_recovered_group(tmp_path):
    with GroupedStore(tmp_path, (1, 3), CONFIG) as store:
        bucket, (survivor, *others) = filled_in(store, 1), store.groups[1]

        with store.frozen(1):
            survivor.kill()
            succeeds(survivor, "--lost", "node3", "--lost", "node4", "--yes", "--open")
            survivor.start()
            wait_for_writes(store, bucket)

        soon("the old voters' end", lambda: all(any(it.data.glob("replaced-*")) for it in others))
        soon("three voters", lambda: len(store.listed()[1]["members"]) == 3)
        succeeds(store, "--confirm")
        for node in store.nodes:
            assert body_of(Caller(node).s3, bucket, "probe") == BODY


def test_group_0_goes_back_and_is_opened_while_another_group_is_down(tmp_path):
    with GroupedStore(tmp_path, (1, 1, 1), CONFIG) as store:
        root = Caller(store)
        name, far = store.bucket_in(0), filled_in(store, 2)
        admin(store, "backup", tmp_path / "saved")

        # Group 0 forgets an account, and that a name has passed to group 1.
        store.s3.delete_bucket(Bucket=name)
        filled_in(store, 1, name)
        orphan, sealed = filled_in(store, 1, s3=root.new_account().s3), filled_in(store, 1)
        encrypt_with_new_key(store, sealed)
        wait_for_backup(store, 2)

        with store.killed(2):
            store.first.kill()
            succeeds(store.first, "--only", tmp_path / "saved", "--yes")
            store.first.start()
            expected = [f"{orphan} belongs", "was renamed"]
            soon(
                "the report", lambda: all(it in warnings(store, "metadata_lost") for it in expected)
            )
            assert sealed not in warnings(store, "metadata_lost"), "the recovery has kept its key"
            assert root.writes(name, "new")[0] == 503

            assert "OM group 2 did not respond" in fails(store, "--open")
            wait_for_writes(store, name)
            done = store.recover("--confirm")
            assert done.returncode != 0 and "OM group 2 did not respond" in done.stderr, done
            assert all(it in done.stdout for it in expected)
            assert not warnings(store, "restore_unconfirmed")

        succeeds(store, "--open")
        assert "no OM group 7" in fails(store, "--confirm", "--om-group", "7")
        assert "Nothing was waiting" in succeeds(store, "--confirm", "--om-group", "1")
        assert "group 2" in warnings(store, "restore_unconfirmed")
        assert "Confirmed" in succeeds(store, "--confirm", "--om-group", "2")
        wait_for_writes(store, far)
        admin(store, "reconcile", "start", "--wait")
        assert all(body_of(store.s3, it, "k") == BODY for it in (name, far, sealed))
        assert root.operate("GET", f"volumes/s3v/buckets/{orphan}")["keys"] == 1
        assert not any(store.groups[1][0].data.glob("replaced-*/om1*")), "it has kept its voter"


def test_group_0_goes_back_to_before_the_first_use_of_sse_s3(tmp_path):
    with GroupedStore(tmp_path, (1, 1), CONFIG) as store:
        root, bucket = Caller(store), filled_in(store, 1)
        admin(store, "backup", tmp_path / "saved")
        put(store.s3, bucket, "sealed", BODY, ServerSideEncryption="AES256")

        store.first.kill()
        succeeds(store.first, "--only", tmp_path / "saved", "--yes")
        store.first.start()
        soon("a read of the encrypted object", lambda: root.reads(bucket, "sealed") == OK)
        assert body_of(root.s3, bucket, "sealed") == BODY


@pytest.mark.parametrize("is_destroyed", [False, True])
def test_group_0_goes_back_to_before_a_rotation_of_an_encryption_key(tmp_path, is_destroyed):
    with GroupedStore(tmp_path, (1, 1), CONFIG) as store:
        root, bucket = Caller(store), filled_in(store, 1)
        encrypted = {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": "vault"}
        admin(store, "encryption-key", "create", "vault")
        put(store.s3, bucket, "early", BODY, **encrypted)
        admin(store, "backup", tmp_path / "saved")
        store.first.kill()
        before = copy_of(store.first)
        store.first.start()
        wait_for_writes(store, bucket)
        admin(store, "encryption-key", "rotate", "vault")
        put(store.s3, bucket, "late", BODY, **encrypted)
        sealed = filled_in(store, 1)
        encrypt_with_new_key(store, sealed)
        store.first.kill()

        if is_destroyed:
            # All metadata of the node goes back to a snapshot, but the objects' data stays.
            store.nodes[1].kill()
            store.first.data.rename(tmp_path / "with-key")
            before.rename(store.first.data)
            shutil.rmtree(store.first.data / "disk1")
            shutil.copytree(tmp_path / "with-key/disk1", store.first.data / "disk1")
        succeeds(store.first, "--only", tmp_path / "saved", "--yes")
        start_together(store.nodes if is_destroyed else [store.first])
        soon("a read", lambda: root.reads(bucket, "early") == OK)

        if is_destroyed:
            damage = lambda: " ".join(run(store, "damage").stdout.split())
            soon("the report", lambda: f"{bucket} late" in damage())
            assert "encryption key" in damage() and "early" not in damage()
            assert any(it["severity"] == "critical" for it in problems(store))
            has_lost_key = f"{sealed} has the default encryption"
            soon("the bucket's report", lambda: has_lost_key in warnings(store, "metadata_lost"))

            # The object stays in the report under its new name.
            succeeds(store, "--open")
            wait_for_writes(store, bucket)
            root.s3.rename_object(Bucket=bucket, Key="late2", RenameSource="late")
            soon("the new name", lambda: f"{bucket} late2" in damage())
            root.s3.rename_object(Bucket=bucket, Key="late", RenameSource="late2")

            store.first.kill()
            sources = ["--only", store.first.data, "--only", tmp_path / "with-key"]
            succeeds(store.first, *sources, "--yes")
            store.first.start()
            soon("an empty report", lambda: bucket not in damage())

        soon("a read", lambda: root.reads(bucket, "late") == OK)
        assert body_of(root.s3, bucket, "late") == BODY


def test_groups_that_were_recovered_separately_are_confirmed_separately(tmp_path):
    with GroupedStore(tmp_path, (1, 1, 1), CONFIG) as store:
        buckets = [filled_in(store, group) for group in (1, 2)]
        admin(store, "backup", tmp_path / "saved")
        for group, bucket in enumerate(buckets, 1):
            [node] = store.groups[group]
            put(store.s3, bucket, "lost", pattern(4 << 20))
            node.kill()
            succeeds(node, "--only", tmp_path / f"saved.om{group}", "--yes", "--open")
            node.start()
            wait_for_writes(store, bucket)
        used = data_bytes(store)

        refused = fails(store, "--confirm")
        assert "nothing was confirmed" in refused and "the recovery of group 2" in refused

        # While group 2 is silent, and when it is back, only group 1's lost write is deleted.
        with store.killed(2):
            assert "Confirmed" in succeeds(store, "--confirm", "--om-group", "1")
            soon("the deletion", lambda: data_bytes(store) < used - (3 << 20))
        admin(store, "reconcile", "start", "--wait")
        assert "group 2" in warnings(store, "restore_unconfirmed")
        assert data_bytes(store) > used - (5 << 20)

        assert "Confirmed" in succeeds(store, "--confirm")
        soon("the second deletion", lambda: data_bytes(store) < used - (7 << 20))
        assert all(body_of(store.s3, it, "k") == BODY for it in buckets)


@pytest.mark.parametrize("is_stamped", [True, False], ids=["stamped", "recalled_later"])
def test_group_0_goes_back_to_before_a_group_was_added(tmp_path, is_stamped):
    with GroupedStore(tmp_path, (1,), CONFIG) as store:
        root, first = Caller(store), store.first
        [node], [witness] = store.join(), store.join(roles=(*GATEWAY, "datanode"))
        admin(store, "backup", tmp_path / "saved")
        store.add_group([node])
        bucket = filled_in(store, 1)
        wait_for_backup(store, 1)

        store.end()
        if not is_stamped:
            (first.data / "disk1" / "stamp").unlink()
        succeeds(first, "--only", tmp_path / "saved", "--yes", "--open")
        first.start()
        ids = lambda: [it["id"] for it in store.listed()]
        assert ids() == ([0, 1] if is_stamped else [0])
        witness.start()
        soon("the recall", lambda: ids() == [0, 1])

        # Neither the group's number nor the names of its buckets are given again.
        assert outcome(store.s3.create_bucket, Bucket=bucket)[0] == 503
        assert run(store, "om-group", "add", "--nodes", witness.name).returncode != 0

        node.start()
        soon("the directory", lambda: root.reads(bucket) == OK)
        succeeds(store, "--confirm")
        admin(store, "reconcile", "start", "--wait")
        store.add_group([witness])
        assert ids() == [0, 1, 2]
        newer = filled_in(store, 1)
        assert body_of(store.s3, bucket, "k") == body_of(store.s3, newer, "k") == BODY


def test_group_0_is_recovered_on_a_node_without_a_voter_of_scm(tmp_path):
    with GroupedStore(tmp_path, (3,), CONFIG) as store:
        voters = lambda: json.loads(admin(store, "get", "/api/v1/groups/scm"))["members"]
        soon("three voters of SCM", lambda: [it["role"] for it in voters()] == ["voter"] * 3)
        bucket, [node] = filled_in(store, 0), store.join(roles=ALL_ROLES)
        admin(store, "om-group", "move", "0", "--nodes", "node3,node4")
        soon("the end of the old voters", lambda: not any(tmp_path.glob("node[02]/data/om*")))

        # SCM may still have a backup from the time when it had fewer voters.
        store.end()
        for backup in tmp_path.glob("node*/*/backup-scm"):
            shutil.rmtree(backup)
        for other in store.nodes[:2]:
            other.launch()
        assert "from its voter" in succeeds(node, "--lost", "node3", "--yes", "--open")
        node.start()
        wait_for_writes(store, bucket)
        assert body_of(store.s3, bucket, "k") == BODY


def test_scheduled_and_manual_backups_cover_every_group(tmp_path):
    saved = tmp_path / "backups"
    config = merged(CONFIG, {"backup": {"dir": str(saved), "interval": "2s", "keep": 1000}})
    with GroupedStore(tmp_path, (1, 1), config) as store:
        bucket, [node] = filled_in(store, 1), store.groups[1]
        files = lambda: sorted(saved.glob("*-node2-om1-*.backup"))
        count = len(files())
        soon("a newer backup", lambda: len(files()) > count + 1)
        assert any(saved.glob("*-node0-2*.backup")) and not warnings(store, "backup_failing")

        # This node has neither group 0 nor SCM.
        admin(node, "backup", tmp_path / "whole")
        assert (tmp_path / "whole").exists() and (tmp_path / "whole.om1").exists()

        node.kill()
        done = run(store, "backup", tmp_path / "part")
        assert done.returncode != 0 and "OM group 1 was not saved" in done.stderr
        assert (tmp_path / "part").exists() and not (tmp_path / "part.om1").exists()

        for directory in node.data.glob("*om1*"):
            shutil.rmtree(directory)
        succeeds(node, "--only", files()[-1], "--yes", "--open")
        node.start()
        wait_for_writes(store, bucket)
        assert body_of(store.s3, bucket, "k") == BODY
