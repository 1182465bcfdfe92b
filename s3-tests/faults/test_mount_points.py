"""Neither a server nor `disk replace` takes a bare mount point for a disk, whoever runs them."""

import os
import pwd
import re
import subprocess
import tomllib

import pytest

from harness.hosts import ROOT, Host
from harness.server import binary
from harness.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.skipif(os.geteuid() != 0, reason="it needs root")]

PORTS = "--s3-addr 127.0.0.1:0 --admin-addr 127.0.0.1:0 --console-addr 127.0.0.1:0"
PUT = "ferrozone mb s3://box; echo hello | ferrozone cp - s3://box/a"
PACKAGE = ROOT / "dev/package"


@pytest.fixture
def machine(tmp_path):
    """Returns root and another user of a machine with its own /mnt, /var/lib and /etc/fstab. /mnt
    stands for the system disk.
    """
    script = f"""
        for dir in /mnt /var/lib; do mount -t tmpfs -o mode=755 none $dir; done
        mkdir /mnt/bin /mnt/root /mnt/user; chown nobody /mnt/user
        touch /mnt/bin/ferrozone; mount --bind {binary()} /mnt/bin/ferrozone
        mkdir /mnt/etc /mnt/work
        mount -t overlay -o lowerdir=/etc,upperdir=/mnt/etc,workdir=/mnt/work none /etc
        echo > /etc/fstab; echo ready; exec cat
    """
    words = ["unshare", "--mount", "--propagation=private", "sh", "-ec", script]
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        assert holder.stdout.readline() == b"ready\n"
        nobody = pwd.getpwnam("nobody")
        enter = ["nsenter", f"--target={holder.pid}", "--mount"]
        drop = [f"--setuid={nobody.pw_uid}", f"--setgid={nobody.pw_gid}"]
        root, user = Host(tmp_path / "root", enter), Host(tmp_path / "user", enter + drop)
        for host in (root, user):
            path = f"/mnt/bin:{os.environ['PATH']}"
            host.where["env"] |= {"PATH": path, "HOME": f"/mnt/{host.home.name}"}
        try:
            yield root, user
        finally:
            root.kill()
            user.kill()


def mount_disk(root, path, owner="nobody"):
    root(f"mkdir -p {path}; mount -t tmpfs -o mode=755 none {path}; chown {owner} {path}")


def refusal(host, line):
    """Returns the log of a start that must fail."""
    process = host.launch(line).processes[-1]
    has_ended = lambda: process.poll() is not None or (host.home / "out").read_text()
    wait_until("the end of the start", has_ended, 120)
    assert process.poll() == 78, host.log()
    return host.log()


def test_the_packages_service_does_not_start_without_its_disk(machine):
    root, service = machine
    data = tomllib.loads((PACKAGE / "node.toml").read_text())["data_dir"]
    unit = (PACKAGE / "ferrozone.service").read_text()
    service.where["env"]["HOME"] = (PACKAGE / "sysusers.conf").read_text().split()[-1]
    for name in re.search("^StateDirectory=(.*)", unit, re.M)[1].split():
        root(f"install -d -m 700 -o nobody /var/lib/{name}")
    line = f"ferrozone server {data} {PORTS}"

    mount_disk(root, "/mnt/disk")
    root(f"mount --bind /mnt/disk {data}")
    service.launch(line).banner()
    service(PUT)
    service.kill()

    root(f"umount {data}")
    assert f"nothing is mounted at {data}" in refusal(service, line)
    assert root(f"ls -A {data}") == ""

    root(f"mount --bind /mnt/disk {data}")
    service.launch(line).banner()
    assert service("ferrozone cat s3://box/a") == "hello\n"


def test_a_restarted_container_notices_that_the_host_lacks_the_disk(machine):
    root, user = machine
    line = f"ferrozone server /var/lib/data {PORTS}"
    bind = "install -d -o nobody /mnt/disk/data; mount --bind /mnt/disk/data /var/lib/data"
    mount_disk(root, "/mnt/disk")
    root(f"mkdir /var/lib/data; {bind}")
    user.launch(line).banner()
    user.kill()

    # A store that was deleted on purpose starts anew.
    root("find /var/lib/data -mindepth 1 -delete")
    user.launch(line).banner()
    user.kill()

    root(f"umount /var/lib/data /mnt/disk; {bind}")
    assert "nothing is mounted" in refusal(user, line)


def test_no_store_or_disk_is_created_where_fstab_expects_a_disk(machine):
    root, user = machine
    root("install -d -o nobody /mnt/d1 /mnt/d2")
    root("for n in 1 2; do echo LABEL=d$n /mnt/d$n xfs nofail 0 2; done > /etc/fstab")
    assert "/etc/fstab lists" in refusal(user, f"ferrozone server /mnt/d1/data {PORTS}")

    mount_disk(root, "/mnt/d1")
    user.launch(f"ferrozone server /mnt/d1/data {PORTS}").banner()
    user.kill()
    user.launch(f"ferrozone server /mnt/d1/data /mnt/d2/data {PORTS}").banner()
    user.sees("ferrozone status", "nothing is mounted at /mnt/d2")
    assert root("ls -A /mnt/d2") == ""


@pytest.mark.parametrize("below", ["", "/data"])
def test_root_replaces_a_disk_of_a_server_that_a_user_has_started(machine, below):
    root, user = machine
    for number in (1, 2, 3):
        mount_disk(root, f"/mnt/d{number}")
    user.launch(f"ferrozone server /mnt/d{{1...3}}{below} {PORTS}").banner()
    user(PUT)
    replace = f"mkdir -p /mnt/d2{below}; ferrozone disk replace /mnt/d2{below}"

    root("rm -r /mnt/d2/*; umount --lazy /mnt/d2")
    user.sees("ferrozone status", "is offline")
    mount_disk(root, "/mnt/d2", "root")
    assert "has formatted" in root(replace)
    user.sees("ferrozone status", "3 of 3 online")
    assert root(f"find /mnt/d2{below} -user root") == ""


def test_root_does_not_guess_the_user(machine):
    root, user = machine
    disks = ["/mnt/a/b/c", "/mnt/d/e/f", "/mnt/g/h/i"]
    for disk in disks:
        mount_disk(root, disk)
    user.launch(f"ferrozone server {' '.join(disks)} {PORTS}").banner()
    root(f"rm -r {disks[1]}/*; umount --lazy {disks[1]}")
    mount_disk(root, disks[1], "root")

    assert "--data-dir" in root(f"ferrozone disk replace {disks[1]}", 3)
    assert root(f"ls -A {disks[1]}") == ""
    assert "has formatted" in root(f"ferrozone disk replace {disks[1]} --data-dir {disks[0]}")


@pytest.mark.parametrize("has_record", [True, False])
def test_a_bare_mount_point_replaces_no_disk(machine, has_record):
    root, _ = machine
    for number in (1, 2, 3):
        mount_disk(root, f"/mnt/d{number}", "root")
    root.launch(f"ferrozone server /mnt/d{{1...3}} {PORTS}").banner()
    root.kill()
    root("umount /mnt/d2")
    if not has_record:
        root("rm -r /mnt/root/.local")

    assert "Mount the new disk" in root("ferrozone disk replace /mnt/d2", 3)
    assert root("ls -A /mnt/d2") == ""
    assert "Marked" in root("ferrozone disk replace /mnt/d2 --force")
