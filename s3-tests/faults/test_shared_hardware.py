"""Status says what the hardware tolerates, also if nodes or directories share it."""

import contextlib
import json
import os
import shutil
import subprocess

import pytest

from harness.disks import small_disk
from harness.hosts import Host, machines
from harness.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

# What systemd's PrivateDevices leaves of /dev.
HIDE_DEVICES = 'mount -t tmpfs none /dev; mknod -m 666 /dev/null c 1 3; exec "$@"'


def run(*words):
    subprocess.run(words, check=True, capture_output=True)


def status_of(host, words=""):
    return json.loads(host(f"ferrozone status --json {words}"))


def settled(host):
    """Returns the status once the cluster is healthy and has its voters on three nodes."""

    def find():
        status = status_of(host)
        is_whole = status["summary"].startswith("Tolerates") and not status["problems"]
        is_spread = is_whole and len(status["om_group"]["members"]) == 3
        return is_spread and "no node failure" not in status["summary"] and status

    return wait_until("a healthy cluster", find, 120, 0.5)


@pytest.mark.parametrize(
    "own_disks, sentence, shared",
    [
        (False, "1 stopped node, but no disk or machine failure", "a machine and a disk"),
        (True, "1 stopped node or 1 disk failure, but no machine failure", "a machine"),
    ],
    ids=["one disk", "three disks"],
)
def test_nodes_on_one_machine_are_healthy_but_fail_together(hosts, own_disks, sentence, shared):
    first, *others = nodes = hosts[:3]
    with contextlib.ExitStack() as stack:
        for node in nodes if own_disks else []:
            stack.enter_context(small_disk(node.home / "data", "1g"))
        token = first.start().token()
        for node in others:
            node.start(f"--join {token}")

        tolerance = settled(first)["tolerance"]
        assert (tolerance["nodes"], tolerance["disks"]) == (0, own_disks), tolerance
        assert (tolerance["stopped_nodes"], tolerance["is_reduced"]) == (1, False)
        assert tolerance["shared_hardware"].endswith(f" share {shared}")
        assert all(node.ip in tolerance["shared_hardware"] for node in nodes)
        first.sees("ferrozone status --check", "Healthy", f"Tolerates {sentence}\n", "Hardware: ")


def test_nodes_on_their_own_machines_tolerate_a_node_failure(tmp_path):
    with machines(tmp_path, ["node1", "node2", "node3"], disks=1) as network:
        first, line = network["node1"], "ferrozone server /mnt/disk1 --advertise"
        first.launch(f"{line} node1").banner()
        token = json.loads(first("ferrozone cluster token --json"))["token"]
        for name in ("node2", "node3"):
            network[name].launch(f"{line} {name} --join {token}").banner()

        tolerance = settled(first)["tolerance"]
        assert (tolerance["sentence"], tolerance["nodes"]) == ("Tolerates 1 node failure", 1)
        assert "Hardware" not in first("ferrozone status")


@contextlib.contextmanager
def btrfs(directory):
    """Mounts Btrfs of 2 GiB on a loop device."""
    if os.geteuid() != 0 or not shutil.which("mkfs.btrfs"):
        pytest.skip("Btrfs needs root and the package btrfs-progs")
    image = directory.with_suffix(".img")
    directory.mkdir()
    run("truncate", "--size=2G", image)
    run("mkfs.btrfs", image)
    run("mount", "-o", "loop", image, directory)
    try:
        yield directory
    finally:
        run("umount", "--lazy", directory)
        image.unlink()


@pytest.mark.parametrize("drives", [1, 3])
def test_btrfs_subvolumes_belong_to_their_drive_without_dev(tmp_path, hosts, drives):
    with contextlib.ExitStack() as stack:
        mounts = [stack.enter_context(btrfs(tmp_path / f"drive{it}")) for it in range(drives)]
        disks = [mounts[number % drives] / f"d{number}" for number in range(3)]
        for disk in disks:
            run("btrfs", "subvolume", "create", disk)

        server = Host(tmp_path / "home", ["unshare", "--mount", "sh", "-ec", HIDE_DEVICES, "sh"])
        stack.callback(server.kill)
        ports = {"s3": 9000, "admin": 9001, "console": 9003}
        ports = " ".join(f"--{name}-addr {hosts[0].ip}:{port}" for name, port in ports.items())
        server.launch(f"ferrozone server {' '.join(map(str, disks))} --one-device {ports}").banner()

        def find():
            status = status_of(server, f"--data-dir {disks[0]}")
            is_known = status["summary"].startswith(("Tolerates", "No redundancy: several"))
            return is_known and status["drives"] and status

        status = wait_until("the redundancy", find, 120, 0.5)
        assert status["tolerance"]["disks"] == (drives == 3), status["summary"]
        assert ("shared_device" in str(status["problems"])) == (drives == 1)
        assert len({drive["device"] for drive in status["drives"].values()}) == drives
        assert all(drive["device"].startswith("/dev/loop") for drive in status["drives"].values())
        assert drives << 30 < status["disks"]["raw_bytes"] <= drives * 2 << 30
