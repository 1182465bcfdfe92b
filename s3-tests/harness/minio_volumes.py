"""The drop-in mode in the place of a real MinIO, on the volume that it wrote."""

import contextlib
import json
import subprocess

import pytest

from harness import server as servers
from harness.clients import put
from harness.disks import small_disk
from harness.minio_stores import MIB, MinioStore, checksum, minio_client, noise
from harness.ports import free_ports
from harness.waiting import wait_until

ACCEPT = "FERROZONE_NODE__MINIO_ACCEPT"
# With these, an empty store needs 166 MiB of a drive.
SMALL_STORE = {
    "FERROZONE_OM__LOG_SEGMENT": "1MiB",
    "FERROZONE_DATANODE__GROWTH_STEP": "1MiB",
    "FERROZONE_DATANODE__RESERVE": "1MiB",
    "FERROZONE_DATANODE__HEARTBEAT_INTERVAL": "100ms",
}
OBJECTS = {"small": b"content", "folder/large": noise(MIB + 1), "third": noise(200_000, 1)}


class Successor(servers.Server):
    """Our binary with the command line and the variables of a `MinioStore`."""

    start_deadline_s = 120

    def __init__(self, minio):
        super().__init__(minio.directory.with_name("ours"))
        self.drives, self.words = minio.drives, list(minio.pools)
        self.data = self.drives[0] / ".ferrozone"
        (self.directory / "minio").symlink_to(servers.binary())

        self.ports = [("127.0.0.1", port) for port in free_ports(3)]
        s3, admin, web = (f"{host}:{port}" for host, port in self.ports)
        self.endpoint, self.admin = f"http://{s3}", f"http://{admin}"
        self.environment = {
            **minio.secrets,
            **SMALL_STORE,
            "HOME": str(self.directory),
            "MINIO_ADDRESS": s3,
            "MINIO_CONSOLE_ADDRESS": web,
            "FERROZONE_ADMIN__ADDRESS": admin,
        }

    def launch(self, environment=None):
        """Starts the process with an empty log."""
        with open(self.log_path, "wb") as log, open(self.out_path, "wb") as out:
            self.process = subprocess.Popen(
                [self.directory / "minio", "server", *self.words],
                stdout=out,
                stderr=log,
                env=self.environment | (environment or {}),
            )
        return self

    def _ready_or_dead(self):
        return not self.is_alive() or servers.is_ready(self.admin)

    def failed_start(self, environment=None, code=78):
        """Runs a start that must end before it is ready. Returns its log."""
        self.launch(environment)
        wait_until("the end of the start", self._ready_or_dead, self.start_deadline_s)
        assert self.process.poll() == code, self.log()
        return self.log()

    def command(self, line, **options):
        """Starts a command, which finds the server by itself."""
        pipes = dict(stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        words = [servers.binary(), *line.split()]
        return subprocess.Popen(words, env=self.environment, text=True, **pipes | options)

    def run(self, line, code=0):
        with self.command(line) as process:
            output = process.communicate(timeout=120)[0]
        assert process.returncode == code, output
        return output

    def status(self):
        return json.loads(self.run("status --json"))

    def wait_healthy(self):
        def is_healthy():
            status = self.status()
            codes = {problem["code"] for problem in status["problems"]}
            return not status["tolerance"]["is_reduced"] and codes <= {"shared_device"}

        wait_until("a healthy store", is_healthy, 60)
        return self

    def refused_cleanup(self, flags="--yes"):
        before = checksum(self.drives)
        output = self.run(f"purge-minio {flags}", code=3)
        assert "nothing was deleted" in output and checksum(self.drives) == before
        return output


@pytest.fixture
def volume(tmp_path):
    """Returns a stopped MinIO whose drives `write` has filled, and the server in its place. With
    `disk_size`, each drive is a file system of its own.
    """
    with contextlib.ExitStack() as stack:

        def make(drives=1, write=add_objects, disk_size=None, **environment):
            minio = MinioStore(tmp_path / "minio", drives, **environment)
            for drive in minio.drives if disk_size else []:
                drive.rmdir()
                stack.enter_context(small_disk(drive, disk_size))
            ours = Successor(minio)
            stack.callback(minio.end)
            stack.callback(ours.end)

            write(minio.start())
            minio.stop()
            return minio, ours

        yield make


def add_objects(minio, bucket="box"):
    s3 = minio_client(minio)
    s3.create_bucket(Bucket=bucket)
    for key, body in OBJECTS.items():
        put(s3, bucket, key, body)
