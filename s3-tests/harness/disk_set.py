"""One server on several disks, and what tests do to it."""

import contextlib
import itertools
import json
import shutil
import subprocess
import threading
import time

import botocore.exceptions

from harness.admin import admin
from harness.clients import body_of, client_of, pattern
from harness.server import SMALL_SIZES, Server, binary, merged
from harness.waiting import wait_until

DEADLINE_S = 120
QUICK_REPAIR = merged(
    SMALL_SIZES,
    {
        "scm": {"stale_after": "6s", "dead_after": "8s", "repair_delay": "0s"},
        # Tests of disk failures mostly wait for the timeouts above, and every heartbeat of every
        # disk costs CPU time meanwhile.
        "datanode": {"heartbeat_interval": "250ms"},
    },
)
SEEDS = itertools.count(1)
CLIENT_ERRORS = (botocore.exceptions.ClientError, botocore.exceptions.BotoCoreError)


class DiskServer(Server):
    """A server on the directories in `disks`, which a test may change between starts."""

    def __init__(self, directory, disks, config=QUICK_REPAIR, environment=None):
        super().__init__(directory, config, environment)
        self.disks = list(disks)
        self.key_file = self.directory / "cluster.json"

    def directories(self):
        return [str(disk) for disk in self.disks]

    def launch(self, environment=None):
        self.out_path.unlink(missing_ok=True)
        return super().launch(environment)

    def _ready_or_dead(self):
        """Takes the addresses from the start-up text, because any disk may be gone."""
        lines = [line.split() for line in self.out_path.read_text().splitlines()]
        said = {words[0]: words[1:] for words in lines if words}
        if "Other" not in said:
            return not self.is_alive()
        self.endpoint, self.admin = said["S3"][0], said["Health"][0].removesuffix("/healthz/ready")
        self.home = said["ferrozone"][-1]
        shutil.copy(f"{self.home}/cluster.json", self.key_file)
        return True

    def operated_by(self):
        return ["--admin", self.admin, "--cluster-file", str(self.key_file)]

    def served_by(self):
        return ["--data-dir", self.home]

    def refusal(self):
        """Starts the server, which must refuse, and returns its message."""
        assert not self.try_start(), "it started"
        assert self.process.returncode == 78, self.log()[-2000:]
        # A replica may still log its end.
        return self.log().rpartition("ferrozone: ")[2].splitlines()[0]

    def status(self):
        return json.loads(admin(self, "status", "--json"))

    def voters(self, status=None):
        """Returns the disks whose voters answer, for each group."""
        status = status or self.status()
        groups = [status["om_group"], status["scm_group"]]
        return [
            {
                m["member"]["node"]
                for m in group["members"]
                if m["is_active"] and m["role"] == "voter"
            }
            for group in groups
            if group
        ]

    def wait_for_redundancy(self, disks, active=3, members=None):
        """Waits until all data is on three of these disks, and `active` of them have voters.

        Each group must have `members`, if that is more because it keeps a lost voter.
        """
        names = {str(disk) for disk in disks}

        def is_redundant():
            status = self.status()
            working = {
                node["node"]
                for node in status["datanodes"]
                if node["liveness"] == "live" and not node["disks"][0]["is_failed"]
            }
            groups = [status["om_group"], status["scm_group"]]
            return (
                working == names
                and all(group and len(group["members"]) == (members or active) for group in groups)
                and all(len(voters & names) == active for voters in self.voters(status))
                and status["summary"].startswith(
                    ("Tolerates 1 disk", "Tolerates 2 disk", "No redundancy: several")
                )
            )

        wait_until("three replicas of everything", is_redundant, DEADLINE_S)


def check(server, bodies):
    s3 = client_of(server)
    assert [key for key, body in bodies.items() if body_of(s3, "box", key) != body] == []


def ferrozone(*words):
    return subprocess.run([binary(), *map(str, words)], capture_output=True, text=True, timeout=90)


@contextlib.contextmanager
def unmounted(disks):
    """Leaves empty directories in the place of these disks."""
    away = [disk.rename(disk.with_suffix(".away")) for disk in disks]
    for disk in disks:
        disk.mkdir()
    yield
    for disk, moved in zip(disks, away):
        disk.rmdir()
        moved.rename(disk)


def lose(server, disks):
    """Leaves empty directories in the place of these disks, and waits until the server notices."""
    expected = len(server.status()["disk_set"]["unused"]) + len(disks)
    for gone in [disk.rename(disk.with_suffix(".gone")) for disk in disks]:
        shutil.rmtree(gone)
    for disk in disks:
        disk.mkdir()
    is_noticed = lambda: len(server.status()["disk_set"]["unused"]) == expected
    wait_until("the failure", is_noticed, DEADLINE_S)


class Writers:
    """Clients that store objects until the `with` block ends, and keep the acknowledged ones."""

    def __init__(self, server, clients=4, long_every=16):
        self.long_every = long_every
        self.s3 = client_of(server)
        self.bodies, self.times, self.errors = {}, [], []
        self.ended = threading.Event()
        self.threads = [threading.Thread(target=self.run) for _ in range(clients)]

    def __enter__(self):
        for thread in self.threads:
            thread.start()
        return self

    def __exit__(self, *_):
        self.ended.set()
        for thread in self.threads:
            thread.join()

    def run(self):
        while not self.ended.wait(0.02):
            seed = next(SEEDS)
            try:
                body = self.write(seed)
            except CLIENT_ERRORS as error:
                self.errors.append(error)
                continue
            self.bodies[f"key{seed}"] = body
            self.times.append(time.monotonic())

    def write(self, seed):
        """Stores the object with this number, and returns its body."""
        body = pattern(1_200_000 if seed % self.long_every == 0 else 3000, seed=seed)
        self.s3.put_object(Bucket="box", Key=f"key{seed}", Body=body)
        return body

    def wait_for_more(self, count):
        wanted = len(self.times) + count
        wait_until(f"{count} more writes", lambda: len(self.times) >= wanted, DEADLINE_S)

    def longest_pause(self):
        return max(after - before for before, after in itertools.pairwise(sorted(self.times)))
