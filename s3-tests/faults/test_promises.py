"""Status, `coding status` and `doctor` promise no more than the store can keep."""

import contextlib
import json
import re
import shutil
import subprocess

import pytest

from harness.admin import admin, problems, run
from harness.clients import client_of, pattern
from harness.disk_set import DEADLINE_S, DiskServer, check, ferrozone, lose, unmounted
from harness.disks import cut_power, mounted_disks, small_disk
from harness.waiting import wait_until

MIB = 1 << 20


@pytest.fixture
def on_devices(tmp_path):
    """Starts a server whose directories each lie on a file system of their own."""
    with contextlib.ExitStack() as stack:

        def start(count):
            mounts = [
                stack.enter_context(small_disk(tmp_path / f"m{n}", "2g")) for n in range(count)
            ]
            server = DiskServer(tmp_path / "server", [mount / "data" for mount in mounts])
            stack.callback(server.end)
            client_of(server.start()).create_bucket(Bucket="box")
            server.wait_for_redundancy(server.disks, active=5 if count >= 5 else 3)
            return server

        yield start


def stored(server):
    return json.loads(admin(server, "coding", "status", "--json"))["stored"]


def reason(server, *words):
    error = json.loads(run(server, *words, "--json").stderr)["error"]
    return error["code"], error.get("reason")


def test_refusals_and_problems_have_codes(make_server):
    server = make_server().start()
    key = json.loads(admin(server, "account", "create", "acme", "--json"))
    tenant = client_of(server, key["access_key"], key["secret_key"])
    tenant.create_bucket(Bucket="box")
    admin(server, "user", "create", "ann", "--account", "acme")

    assert reason(server, "account", "create", "acme") == ("conflict", "entity_exists")
    assert reason(server, "account", "delete", "absent") == ("not_found", "no_such_account")
    assert reason(server, "account", "delete", "acme") == ("conflict", "account_has_buckets")
    tenant.delete_bucket(Bucket="box")
    assert reason(server, "account", "delete", "acme") == ("conflict", "account_has_entities")
    admin(server, "account", "delete", "acme", "--force")

    admin(server, "workers", "pause", "scrub")
    assert "worker_paused" in [problem["code"] for problem in problems(server)]


@pytest.mark.parametrize(
    "count, losses",
    [
        pytest.param(3, 1, marks=pytest.mark.slow),
        (4, 1),
        pytest.param(10, 2, marks=pytest.mark.slow),
    ],
)
def test_the_server_survives_as_many_disks_as_it_says(on_devices, count, losses):
    server = on_devices(count)
    bodies = {"small": pattern(100), "large": pattern(2 * MIB)}
    for key, body in bodies.items():
        client_of(server).put_object(Bucket="box", Key=key, Body=body)

    def is_reported():
        rows = stored(server)
        return sum(row["data_bytes"] for row in rows) > 2 * MIB - 100 and min(
            row["disk_losses"] for row in rows
        )

    wait_until("the reports", is_reported, DEADLINE_S)
    assert max(row["disk_losses"] for row in stored(server)) == losses
    sentence = {1: "Tolerates 1 disk failure;", 2: "Tolerates 2 disk failures;"}[losses]
    wait_until("the same in status", lambda: server.status()["summary"].startswith(sentence))

    voters = server.voters()[0]
    server.stop()
    with unmounted([disk for disk in server.disks if str(disk) in voters][:losses]):
        check(server.start(), bodies)
        assert f"{losses} of {count} disks failed" in server.out_path.read_text()
        server.stop()


@pytest.mark.slow
def test_voters_that_cannot_take_entries_do_not_count(on_devices):
    server = on_devices(5)
    s3 = client_of(server)
    s3.put_object(Bucket="box", Key="first", Body=b"x")
    wait_until("the promise", lambda: server.status()["summary"].startswith("Tolerates 2 disk"))

    for disk in server.disks[3:]:
        size = shutil.disk_usage(disk).used + 4 * MIB
        subprocess.run(["mount", "-o", f"remount,size={size}", disk.parent], check=True)

    def is_noticed():
        s3.put_object(Bucket="box", Key="empty", Body=b"")
        return sum(member["is_full"] for member in server.status()["om_group"]["members"]) == 2

    wait_until("two full voters", is_noticed, DEADLINE_S)
    assert server.status()["summary"].startswith("Redundancy is reduced")
    assert {row["disk_losses"] for row in stored(server)} == {0}


def check_that_one_of_four_has_failed(server):
    wait_until("the report", lambda: "3 of 4 live" in admin(server, "status", "--verbose"))
    assert "3 of 4 live; 1 of 4 disks failed" in admin(server, "status", "--verbose")
    doctor = ferrozone("doctor", "--data-dir", server.disks[0])
    assert doctor.returncode == 11 and "1 of 4 disks failed" in doctor.stdout, doctor.stdout


def test_a_failed_disk_is_counted(make_disk_server):
    server = make_disk_server().start()
    assert "disks failed" not in admin(server, "status", "--verbose")
    assert ferrozone("doctor", "--data-dir", server.disks[0]).returncode == 0

    lose(server, server.disks[3:])
    check_that_one_of_four_has_failed(server)


@pytest.mark.slow
def test_an_idle_disk_that_is_shut_down_is_counted(tmp_path):
    with mounted_disks(tmp_path / "disks", 4, 200, "2G") as disks:
        server = DiskServer(tmp_path / "server", [disk / "data" for disk in disks])
        with contextlib.ExitStack() as stack:
            stack.callback(server.end)
            server.start()
            cut_power(disks[3])
            check_that_one_of_four_has_failed(server)

        # Without a server, doctor finds it among the disks of a configuration.
        config = tmp_path / "node.toml"
        config.write_text(f"disks = {json.dumps(server.directories())}\n")
        doctor = ferrozone("doctor", "--config", config)
        assert doctor.returncode == 11 and "Input/output error" in doctor.stdout, doctor


def test_a_file_system_counts_once(tmp_path):
    with small_disk(tmp_path / "disk", "3g") as disk, contextlib.ExitStack() as stack:
        server = DiskServer(tmp_path / "server", [disk / f"d{number}" for number in range(6)])
        stack.callback(server.end)
        server.start()
        wait_until("the code", lambda: "rs-4-2" in server.status()["summary"])

        raw_bytes = json.loads(admin(server, "coding", "status", "--json"))["raw_bytes"]
        assert raw_bytes == 3 << 30
        assert "of 2.0 GiB usable space is free" in server.status()["summary"]
        assert re.search(r"6 of 6 live; .* of 3.0 GiB free", admin(server, "status", "--verbose"))
