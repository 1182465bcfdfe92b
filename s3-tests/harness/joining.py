"""Nodes on loopback addresses that found and join clusters, as an operator would start them."""

import itertools
import json
import os
import re
import shutil

from harness.hosts import Host
from harness.iam import Caller
from harness.waiting import wait_until

NUMBERS = itertools.count(1)
# These nodes share a machine and a disk.
SAFE = ("Healthy", "Tolerates 1 stopped node, but no")


class Node(Host):
    """A host with a loopback address of its own."""

    def __init__(self, directory):
        self.ip = f"127.{100 + os.getpid() % 100}.{os.getpid() // 100 % 250}.{next(NUMBERS)}"
        super().__init__(directory / self.ip)
        self.line = f"ferrozone server data --advertise {self.ip}"

    @property
    def endpoint(self):
        return f"http://{self.ip}:9000"

    @property
    def address(self):
        return self.ip, 9000

    @property
    def admin(self):
        return f"http://{self.ip}:9001"

    def file(self, name, disk="data"):
        return json.loads((self.home / disk / name).read_text())

    def root(self, disk="data"):
        """Returns the root user as a caller of this node."""
        keys = self.file("credentials.json", disk)
        return Caller(self, keys["access_key"], keys["secret_key"])

    def token(self, words=""):
        return json.loads(self(f"ferrozone cluster token --json {words}"))["token"]

    def start(self, words=""):
        self.launch(f"{self.line} {words}").banner()
        return self

    def restart(self, variables=""):
        self.kill()
        self.launch(f"{variables} {self.line}").banner()

    def admits(self, caller, password):
        """Returns whether S3 and the admin API take root's password."""
        keys = f"AWS_ACCESS_KEY_ID=boss AWS_SECRET_ACCESS_KEY={password} ferrozone"
        lines = (
            f"ls --endpoint http://{self.ip}:9000",
            f"admin om members --admin http://{self.ip}:9001",
        )
        return [{0: True, 5: False}.get(caller.run(f"{keys} {it}").returncode) for it in lines]

    def wipe(self):
        self.kill()
        shutil.rmtree(self.home / "data")

    def wait_for_voters(self, count):
        status = lambda: self.run("ferrozone status --verbose").stdout
        has = lambda: re.findall(r"(\d) voters?, \S+ leads", status())
        wait_until(f"{count} voters", lambda: has() == [str(count)] * 2, 120, 0.5)


def joined(first, *others):
    token = first.start().token()
    for other in [other.launch(f"{other.line} --join {token}") for other in others]:
        other.banner()
    first.sees("ferrozone status", *(SAFE if len(others) < 4 else ["Tolerates 2 stopped nodes"]))
    return token
