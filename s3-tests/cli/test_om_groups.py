"""`ferrozone admin om-group`, and what the other commands and the metrics say of several groups."""

import json
import time

import pytest

from harness.admin import admin, is_healthy, problems, run
from harness.cluster import GATEWAY
from harness.disk_set import DEADLINE_S, ferrozone
from harness.iam import Caller, allow
from harness.metrics import scrape, values
from harness.minio import Mc
from harness.om_groups import GroupedStore
from harness.server import Server
from harness.waiting import wait_until


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    """Two groups of one node. Each has a bucket with one object."""
    with GroupedStore(tmp_path_factory.mktemp("groups"), (1, 1)) as store:
        for group, name in enumerate(["near", "far"]):
            store.s3.put_object(Bucket=store.bucket_in(group, name), Key="a", Body=b"a")
        yield store


def refusal(store, command):
    done = run(store, *command.split())
    assert done.returncode != 0, done.stdout
    return done.stderr


def metrics_with_group_1(store, is_up):
    def fresh():
        text = scrape(store.admin)
        return values(text, "ferrozone_leader_up", group="om1") == [is_up] and text

    return wait_until("fresh metrics", fresh, DEADLINE_S, 0.5)


def test_a_single_server_says_nothing_of_groups(tmp_path):
    server = Server(tmp_path / "server").start()
    try:
        assert "a single server" in refusal(server, "om-group add --nodes a,b,c")
        assert "open" in refusal(server, "om-group close 0")
        assert "om_groups" not in admin(server, "status", "--json")
        assert "OM group" not in admin(server, "status", "--verbose")
        assert "om_group" not in scrape(server.admin)
    finally:
        server.end()


def test_bad_input_changes_nothing(store):
    for command, reason in {
        "om-group add --nodes node0": "node0 already holds OM group 0. No node is free",
        "om-group add --nodes node2": "node2 already holds OM group 1",
        "om-group add --nodes node9": "node9 is unknown",
        "om-group add --nodes a,b,a": "a is specified twice",
        "om-group add --nodes a,b,c,d,e,f": "1 to 5 nodes",
        "om-group move 1 --nodes node0": "node0 already holds OM group 0",
        "om-group move 7 --nodes node2": "no OM group 7",
        "om-group close 7": "no OM group 7",
        "om-group open 32": "from 0 to 31",
        "om-group volume s3v 7": "no OM group 7",
        "om-group volume absent 1": "no such volume",
        "om members --group 7": "no OM group 7",
        "om confirm-time --group 1": "applies to all OM groups",
    }.items():
        assert reason in refusal(store, command), command
    assert [group["members"] for group in store.listed()] == [["node0"], ["node2"]]


def test_the_last_open_group_stays_open(store):
    admin(store, "om-group", "close", "0")
    assert "open" in refusal(store, "om-group close 1")
    assert [group["is_open"] for group in store.listed()] == [False, True]
    admin(store, "om-group", "open", "0")


def test_reports_cover_every_group(store):
    with store.creating_in(1):
        _, group = store.listed()
    assert [group[it] for it in ("leader", "buckets", "keys")] == ["node2", 1, 1]
    assert group["volumes"] == ["s3v"] and group["commands_per_second"] is not None

    wait_until("a healthy store", lambda: is_healthy(store), DEADLINE_S, 0.5)
    status = admin(store, "status", "--verbose")
    assert "\nom1 " in status and "2 objects in 2 buckets" in status
    shown = json.loads(admin(store, "om", "show", "--group", "1", "--json"))
    assert (shown["group"]["group"], shown["overview"]["keys"]) == ("om1", 1)
    assert "om-group-report" in admin(store, "workers", "list")
    assert "the newest" in admin(store, "upgrade", "finalize")
    admin(store, "om", "confirm-time")
    for number, name in enumerate(["near", "far"]):
        info = ferrozone(*store.operated_by(), "bucket", "show", f"/s3v/{name}")
        assert info.stdout.split()[-3:] == ["om", "group", str(number)]

    metrics = metrics_with_group_1(store, 1)
    assert values(metrics, "ferrozone_om_group_objects") == [1, 1]
    assert values(metrics, "ferrozone_objects") == [2]


def test_the_right_to_read_backups_is_enough_to_save_all_groups(store, tmp_path, monkeypatch):
    user = Caller(store).new_user(allow("admin:GetBackup"))
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", user.access_key)
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", user.secret_key)
    backup = lambda name: ferrozone("admin", "--admin", store.admin, "backup", tmp_path / name)

    done = backup("whole")
    assert done.returncode == 0 and (tmp_path / "whole.om1").exists(), done
    assert "admin:GetGroup" in done.stdout and "no leader" not in done.stdout, done
    with store.killed(1):
        done = backup("part")
    assert done.returncode != 0 and "more metadata than was saved" in done.stderr, done


@pytest.mark.slow
@pytest.mark.parametrize("outage", ["killed", "frozen"])
def test_a_group_that_is_down_is_named_and_no_total_is_shown(store, outage):
    with getattr(store, outage)(1):
        began = time.monotonic()
        critical = [it for it in problems(store) if it["severity"] == "critical"]
        assert [(it["code"], it["subject"]) for it in critical] == [("service_silent", "om1")]
        assert "node2" in critical[0]["action"] and time.monotonic() - began < 10

        assert [group["keys"] for group in store.listed()] == [1, None]
        assert "unknown until every OM group responds" in admin(store, "status", "--verbose")
        assert "OM group 1 is not responding" in admin(store, "damage")
        assert "OM group 1 is down" in admin(store, "bucket", "list", "--all")
        assert "OM group 1" in refusal(store, "get /api/v1/volumes/s3v/buckets/far")
        assert "no bucket early" in refusal(store, "get /api/v1/volumes/s3v/buckets/early")
        assert "om1 is not responding" in admin(store, "upgrade", "status")
        assert "om1 is not responding" in refusal(store, "upgrade finalize")
        for command in "om confirm-time", "om show", "target list":
            assert "OM group 1" in refusal(store, command)
        for command in "workers list", "account list", f"user create {outage}", "key list":
            admin(store, *command.split())

        metrics = metrics_with_group_1(store, 0)
        assert values(metrics, "ferrozone_leader_up", group="om") == [1]
        assert values(metrics, "ferrozone_status") == [2]
        assert values(metrics, "ferrozone_objects") == []
        assert values(metrics, "ferrozone_bucket_objects", bucket="far") == []


@pytest.mark.slow
def test_a_node_provisions_the_rest_when_a_group_is_back(store, tmp_path):
    file = tmp_path / "store.toml"
    file.write_text("[buckets.far]\nversioning = true\n[users.ann]\n")
    with store.killed(1):
        store.first.stop()
        store.first.start({"FERROZONE_PROVISION": str(file)})
        assert "OM group 1 is down, so the bucket far stays" in store.first.log()
        assert "ann" in admin(store, "user", "list")

    is_applied = lambda: store.s3.get_bucket_versioning(Bucket="far").get("Status") == "Enabled"
    wait_until("the bucket's settings", is_applied, DEADLINE_S, 0.5)


@pytest.mark.slow
def test_maintenance_is_refused_for_a_node_that_a_quorum_needs(tmp_path):
    with GroupedStore(tmp_path, (1,)) as store:
        store.join(3, ("datanode", *GATEWAY))
        admin(store, "om-group", "add", "--nodes", "node2")
        assert "0 of the 1 voters of om1" in refusal(store, "node maintenance node2")
        admin(store, "node", "maintenance", "node3")


@pytest.mark.slow
def test_a_decommissioned_node_must_run_until_its_group_has_left(tmp_path):
    with GroupedStore(tmp_path, (1,)) as store:
        store.join(1, ("datanode", *GATEWAY))
        added = run(store, "om-group", "add", "--nodes", "node2")
        assert "has only 1 node" in added.stderr and added.stdout == "OM group 1 runs on node2.\n"

        command = ["node", "drain", "node2", "--force", "--wait-seconds"]
        is_told = lambda: (
            "node2 still has a voter of om1" in refusal(store, " ".join([*command, "2"]))
        )
        wait_until("an empty datanode", is_told, DEADLINE_S)

        [spare] = store.join()
        spare.kill()
        assert "not running" in refusal(store, "om-group add --nodes node3 --timeout 1s")
        spare.start()
        assert "needs the role om" in refusal(store, "om-group move 0 --nodes node3")
        admin(store, "om-group", "move", "1", "--nodes", "node3")
        assert "is drained" in admin(store, *command, "10")
        assert "node2 is decommissioned" in refusal(store, "om-group add --nodes node2")


@pytest.mark.slow
def test_mc_admin_info_answers_while_a_group_is_down(tmp_path):
    with GroupedStore(tmp_path, (1, 1), {"node": {"compat": "minio"}}) as store, store.killed(1):
        [answer] = Mc(store.first).json("admin info m")
        assert answer["status"] == "success" and answer["info"]["servers"]
        assert answer["info"]["buckets"]["error"]
