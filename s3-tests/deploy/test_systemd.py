"""The Debian package under a real systemd, set up as docs/getting-started/home-server.md says."""

import re

import pytest

from deploy.test_packages import package
from harness.hosts import Guide, in_network_namespace
from harness.inbox import Inbox
from harness.systemd import booted

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1200)]

CONFIG = "/etc/ferrozone/node.toml"


def mount_new_disk(nas, number):
    """Stands in for mkfs and mount. Like any new file system, the disk belongs to root."""
    nas(f"mkdir -p /mnt/disk{number}; mount -t tmpfs -o size=2g,mode=755 none /mnt/disk{number}")


def test_a_home_server_from_its_installation_to_a_dead_disk(tmp_path):
    package("deb", "--out", tmp_path / "packages")
    with booted(tmp_path, tmp_path / "packages") as (nas, network):
        guide = Guide("getting-started/home-server.md", {"nas": nas})
        nas("cd /shared; sudo apt-get install --yes --no-install-recommends ./ferrozone_*.deb")
        for number in range(1, 5):
            mount_new_disk(nas, number)
            nas(f"sudo chown ferrozone: /mnt/disk{number}")

        # The guide's settings, and what `systemctl edit` would save.
        nas(f"cat > {CONFIG}", stdin=guide.block("toml"))
        drop_in = "/etc/systemd/system/ferrozone.service.d"
        nas(f"mkdir {drop_in}; cat > {drop_in}/override.conf", stdin=guide.block("ini"))
        nas("systemctl daemon-reload; sudo systemctl enable --now ferrozone")
        assert guide.follow("Start the server") == 1
        assert guide.follow("Create a bucket for an application") == 1
        nas("echo hello | sudo ferrozone cp - s3://photos/a")
        assert "with sudo" in nas("runuser -u nobody -- ferrozone status", code=2)

        # The journal has the log, but neither a warning nor the secret.
        journal = nas.sees("journalctl --unit ferrozone", "serving")
        secret = re.search("SECRET_ACCESS_KEY=(.*)", nas("sudo ferrozone env"))[1]
        assert secret not in journal and not re.search(" WARN | ERROR ", journal), journal

        # A wrong setting is named, and the service is not restarted in a loop.
        nas(f"cp {CONFIG} /root/good; echo 'kep = 3' >> {CONFIG}")
        nas("sudo systemctl restart ferrozone", code=1)
        nas.sees("journalctl --unit ferrozone", "did you mean `backup.keep`")
        state = nas("systemctl show ferrozone --property=ActiveState,ExecMainStatus")
        assert sorted(state.split()) == ["ActiveState=failed", "ExecMainStatus=78"]

        nas(f"cat /root/good > {CONFIG}; sudo systemctl restart ferrozone")
        assert nas("sudo ferrozone cat s3://photos/a") == "hello\n"

        with in_network_namespace(network, Inbox) as inbox:
            nas(f"sudo ferrozone admin target set phone {inbox.url} --format ntfy")
            nas("rm -r /mnt/disk2/*; umount --lazy /mnt/disk2")
            _, alert = inbox.wait_for("/mnt/disk2")
            print(alert)
            problems = nas("journalctl --unit ferrozone --grep 'WARN|ERROR'")
            assert "/mnt/disk2" in problems and " INFO " not in problems, problems

            mount_new_disk(nas, 2)
            command = re.search("run: (ferrozone disk replace .*)", alert)[1]
            assert "has formatted" in nas(f"sudo {command}")
            nas.sees("sudo ferrozone status", "Healthy", "Disks:      4 of 4 online")
            inbox.wait_for("Resolved: Disk /mnt/disk2")

        assert nas("find /mnt/disk* -user root") == ""
        assert nas("sudo ferrozone cat s3://photos/a") == "hello\n"
