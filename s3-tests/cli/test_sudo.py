"""Commands that write into a store work as root, although the server runs as another user."""

import os
import pathlib
import pwd
import shutil
import tempfile

import pytest

from harness.hosts import Host
from harness.server import binary

pytestmark = [pytest.mark.slow, pytest.mark.skipif(os.geteuid() != 0, reason="it needs root")]

PORTS = "--s3-addr 127.0.0.1:0 --admin-addr 127.0.0.1:0 --console-addr 127.0.0.1:0"


@pytest.fixture
def users():
    """The service's user and root. Root finds the server as it finds the one of the package."""
    user = pwd.getpwnam("nobody")
    with tempfile.TemporaryDirectory() as directory:
        home = pathlib.Path(directory)
        os.chown(home, user.pw_uid, user.pw_gid)
        (home / "bin").mkdir()
        shutil.copy(binary(), home / "bin/ferrozone")

        # Each gets its own /run, in which the service's runtime directory is mounted.
        (home / "run/ferrozone").mkdir(0o700, parents=True)
        os.chown(home / "run/ferrozone", user.pw_uid, user.pw_gid)
        enter = [
            "unshare",
            "--mount",
            "sh",
            "-ec",
            f'mount --bind {home}/run /run; exec "$@"',
            "sh",
        ]
        drop = ["setpriv", f"--reuid={user.pw_uid}", f"--regid={user.pw_gid}", "--clear-groups"]
        service, root = Host(home, [*enter, *drop]), Host(home, enter)
        for host in (service, root):
            host.where["env"]["PATH"] = f"{home}/bin:{os.environ['PATH']}"
        service.where["env"]["FERROZONE_RUNTIME_DIR"] = "/run/ferrozone"
        root.where["env"] |= {"HOME": "/nonexistent", "SUDO_USER": "operator"}
        try:
            yield service, root
        finally:
            service.kill()
            root.kill()


def files_of_root(home, *disks):
    paths = [path for disk in disks for path in [home / disk, *(home / disk).rglob("*")]]
    return [path for path in paths if path.lstat().st_uid == 0]


def test_root_replaces_a_disk(users):
    service, root = users
    with tempfile.TemporaryDirectory() as mnt:
        root(f"chmod 755 {mnt}; cd {mnt}; mkdir d1 d2 d3; chown nobody d1 d2 d3")
        service.launch(f"ferrozone server {mnt}/d{{1,2,3}} --one-device {PORTS}").banner()
        root("ferrozone mb s3://box; echo hello | ferrozone cp - s3://box/a")

        # A new file system belongs to root.
        root(f"cd {mnt}; mv d2 broken; rm -r broken; mkdir d2")
        root.sees("ferrozone status", "d2 is offline")
        assert "has formatted" in root(f"ferrozone disk replace {mnt}/d2")
        root.sees("ferrozone status", "Disks:      3 of 3 online\n")
        assert files_of_root(pathlib.Path(mnt), "d1", "d2", "d3") == []

        # The service must not obtain one of root's directories by a link.
        root(f"mkdir {mnt}/sbin")
        service(f"ln -s {mnt}/sbin trap")
        assert "chown" in root(f"ferrozone disk replace trap --data-dir {mnt}/d1", code=1)
        root(f"mkdir -m 1770 {mnt}/shared; chgrp $(id -g nobody) {mnt}/shared")
        service(f"ln -s {mnt}/sbin {mnt}/shared/trap")
        line = f"ferrozone disk replace {mnt}/shared/trap/ --data-dir {mnt}/d1"
        assert "chown" in root(line, code=1)
        assert os.stat(f"{mnt}/sbin").st_uid == 0
        service.kill()


def test_root_recovers_and_starts_a_store(users):
    service, root = users
    line = f"ferrozone server data {PORTS}"
    service.launch(line).banner()
    service("ferrozone mb s3://box; echo hello | ferrozone cp - s3://box/a")
    service("ferrozone admin backup backup")
    service.kill()

    root("ferrozone recover data --only backup --yes --open")
    root.launch(line).banner()
    root.kill()
    assert files_of_root(root.home, "data") == []
    service.launch(line).banner()
    assert root("ferrozone cat s3://box/a") == "hello\n"


@pytest.mark.parametrize("attack", ["rm data/endpoints.json", "rm -r data"])
def test_the_service_cannot_keep_a_server_under_sudo_running_as_root(users, attack):
    service, root = users
    line = f"ferrozone server data {PORTS}"
    service.launch(line).banner()
    service.kill()
    service(attack)
    root("chgrp root . $(ls -d data 2>/dev/null)")

    root.launch(line).banner()
    root.kill()
    assert files_of_root(root.home, "data") == []
    assert (root.home / "data/endpoints.json").stat().st_gid != 0


def test_a_server_under_sudo_does_not_follow_the_services_link_as_root(users):
    service, root = users
    with tempfile.TemporaryDirectory() as directory_of_root:
        service(f"ln -s {directory_of_root} data")
        assert "running as user nobody" in root(f"ferrozone server data {PORTS}", code=78)
        assert os.listdir(directory_of_root) == []


def test_a_server_under_sudo_stays_root_in_the_callers_own_directory(users):
    service, root = users
    service("mkdir data")
    root.where["env"] |= {"SUDO_UID": str(pwd.getpwnam("nobody").pw_uid), "HOME": str(root.home)}
    root.launch(f"ferrozone server data {PORTS}").banner()
    assert root.home / "data/endpoints.json" in files_of_root(root.home, "data")
