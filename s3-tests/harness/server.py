"""A server process on free ports with a new directory, and checks of its log.

With `FERROZONE_TRANSPORT=cluster` the same tests run against a cluster of processes instead: see
`harness.cluster`.
"""

import json
import os
import pathlib
import re
import signal
import subprocess
import urllib.error
import urllib.request

from harness.waiting import wait_until

ROOT_ACCESS_KEY = "ROOTACCESSKEY0000001"
ROOT_SECRET_KEY = "rootsecretkey000000000000000000000000001"
ALT_ACCESS_KEY = "ALTACCESSKEY00000002"
ALT_SECRET_KEY = "altsecretkey0000000000000000000000000002"
ALT_ID = "alt-user-id"
REGION = "us-east-1"
DOMAIN = "s3.test"
# The log files of the servers that the current test and its fixtures have made.
LOGS_OF_TEST = set()

# Small sizes, so that a few MiB of data already fill several containers and log segments and make
# files grow.
SMALL_SIZES = {
    "om": {
        "log_segment": "64KiB",
        "delete_grace": "0s",
        "deletion_interval": "100ms",
    },
    "scm": {"container_size": "16MiB"},
    "datanode": {"growth_step": "1MiB", "reserve": "0", "heartbeat_interval": "100ms"},
}


def is_cluster():
    """Returns whether the tests run against a cluster of processes."""
    return os.environ.get("FERROZONE_TRANSPORT") == "cluster" or has_om_groups()


def has_om_groups():
    return os.environ.get("FERROZONE_TRANSPORT") == "om-groups"


def is_coded():
    return os.environ.get("FERROZONE_TRANSPORT") == "coded"


def is_benchmark():
    """Returns whether assertions on speed count. They need a machine with no other work."""
    return "FERROZONE_BENCHMARK" in os.environ


def has_long_runs():
    """Returns whether this is `ci --release`, or another run that may take hours."""
    return "FERROZONE_LONG_RUNS" in os.environ


def repetitions(short, long):
    """Returns a test's repetitions, size or cases: `long` in `ci --release`, otherwise `short`."""
    return long if has_long_runs() else short


def make(directory, config=None, environment=None):
    """Makes the server under test: one process, or a cluster that is started, stopped and killed in
    the same way.
    """
    if has_om_groups():
        from harness.om_groups import GroupedStore

        return GroupedStore(directory, config=config, environment=environment)
    if is_cluster():
        from harness.cluster import Cluster

        return Cluster(directory, config, environment)
    if is_coded():
        from harness.disk_set import DiskServer

        disks = [pathlib.Path(directory, name) for name in ("data", "d2", "d3", "d4", "d5", "d6")]
        config = merged({"scm": {"coding_delay": "0s"}}, config or {})
        return DiskServer(directory, disks, config, environment)
    return Server(directory, config, environment)


def binary():
    path = os.environ.get("FERROZONE_BIN")
    assert path, "FERROZONE_BIN names no server binary: run `cargo xtask test`, or set it"
    return path


def next_binary():
    """Returns the build of the same sources with one more feature level (dev/variants)."""
    return str(pathlib.Path(binary()).with_name("ferrozone-next"))


def is_ready(admin_url, check="ready"):
    try:
        with urllib.request.urlopen(f"{admin_url}/healthz/{check}", timeout=5) as answer:
            return answer.status == 200
    except urllib.error.URLError, OSError:
        return False


def to_toml(config):
    """Writes TOML. Supports only what the configuration needs: tables of plain values and lists of
    tables.
    """
    lines = [f"{name} = {json.dumps(value)}" for name, value in config.items() if is_plain(value)]
    for name, value in config.items():
        if isinstance(value, dict):
            lines.append(f"[{name}]")
            lines += [f"{key} = {json.dumps(inner)}" for key, inner in value.items()]
        elif not is_plain(value):
            for table in value:
                lines.append(f"[[{name}]]")
                lines += [f"{key} = {json.dumps(inner)}" for key, inner in table.items()]
    return "\n".join(lines) + "\n"


def is_plain(value):
    return not isinstance(value, dict) and not (
        isinstance(value, list) and value and isinstance(value[0], dict)
    )


def default_config():
    return {
        "s3": {"domains": ["localhost", DOMAIN], "bucket_log_interval": "300ms"},
        "datanode": {"growth_step": "8MiB"},
        "om": {"log_segment": "8MiB"},
    }


def merged(config, over):
    result = {
        name: dict(value) if isinstance(value, dict) else value for name, value in config.items()
    }
    for name, value in over.items():
        result[name] = {**result.get(name, {}), **value} if isinstance(value, dict) else value
    return result


class Server:
    """A server process that can be started, stopped or killed, and started again on the same
    directory.
    """

    # With 0, each start takes another port.
    s3_port = admin_port = 0
    start_deadline_s = 30
    # The binary of the next start, if it is not the one under test.
    program = None

    def __init__(self, directory, config=None, environment=None):
        self.directory = pathlib.Path(directory)
        self.directory.mkdir(parents=True, exist_ok=True)
        self.data = self.directory / "data"
        self.log_path = self.directory / "server.log"
        LOGS_OF_TEST.add(self.log_path)
        self.out_path = self.directory / "server.out"
        self.config_path = self.directory / "config.toml"
        self.config_path.write_text(to_toml(merged(default_config(), config or {})))
        self.environment = {
            "FERROZONE_ROOT_USER": ROOT_ACCESS_KEY,
            "FERROZONE_ROOT_PASSWORD": ROOT_SECRET_KEY,
            "FERROZONE_RUNTIME_DIR": str(self.directory / "running"),
        }
        self.environment.update(environment or {})
        self.process = None
        self.endpoint = None
        self.admin = None

    def directories(self):
        """Returns the directories that the server is given."""
        return [str(self.data)]

    def wrapper(self):
        """Returns the command under which the server runs, if any."""
        return []

    def launch(self, environment=None):
        """Starts the process without waiting."""
        (self.data / "endpoints.json").unlink(missing_ok=True)
        inherited = {
            k: v
            for k, v in os.environ.items()
            if not k.startswith(("FERROZONE_", "MINIO_", "AWS_"))
        }
        with open(self.log_path, "ab") as log, open(self.out_path, "ab") as out:
            self.process = subprocess.Popen(
                [*self.wrapper(), self.program or binary(), "server", *self.directories()]
                + ["--config", str(self.config_path)]
                + ["--s3-addr", f"127.0.0.1:{self.s3_port}"]
                + ["--admin-addr", f"127.0.0.1:{self.admin_port}"],
                stdin=subprocess.DEVNULL,
                stdout=out,
                stderr=log,
                env={**inherited, **self.environment, **(environment or {})},
            )
        return self

    def start(self, environment=None):
        """Starts the process and waits until it is ready. If that fails, kills it."""
        self.launch(environment)
        try:
            wait_until("the server's readiness", self._ready_or_dead, self.start_deadline_s)
        except BaseException:
            self.end()
            raise
        assert self.process.poll() is None, f"the server ended at its start:\n{self.log()[-3000:]}"
        return self

    def try_start(self, environment=None):
        """Starts the process. Returns true once it is ready, and false if it ended before."""
        self.launch(environment)
        wait_until("the server to be ready or to end", self._ready_or_dead)
        return self.process.poll() is None

    def recover(self, *words):
        """Runs `ferrozone recover` with the server's directories and configuration."""
        command = [binary(), "recover", "--config", self.config_path, *self.directories(), *words]
        return subprocess.run(
            command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=120
        )

    def _ready_or_dead(self):
        if self.process.poll() is not None:
            return True
        try:
            endpoints = json.loads((self.data / "endpoints.json").read_text())
        except OSError, ValueError:
            return False
        self.endpoint, self.admin = endpoints["s3"], endpoints["admin"]
        return is_ready(self.admin)

    def operated_by(self):
        """Returns the arguments by which `ferrozone admin` finds the server."""
        return ["--data-dir", str(self.data)]

    def served_by(self):
        """Returns the arguments by which a command finds the S3 port too."""
        return self.operated_by()

    @property
    def address(self):
        host, port = self.endpoint.removeprefix("http://").rsplit(":", 1)
        return host, int(port)

    def kill(self):
        """Kills the process: nothing is flushed, and no signal handler runs."""
        self.process.send_signal(signal.SIGKILL)
        self.process.wait(30)

    def stop(self):
        """Stops the process like an operator. It must end by itself with exit code 0."""
        self.process.send_signal(signal.SIGTERM)
        assert self.process.wait(40) == 0, (
            f"ended with {self.process.returncode} after SIGTERM:\n{self.log()[-3000:]}"
        )

    def end(self):
        """Kills the process if it still runs."""
        if self.process is not None and self.process.poll() is None:
            self.kill()

    def is_alive(self):
        return self.process.poll() is None

    def log(self):
        return self.log_path.read_text(errors="replace") if self.log_path.exists() else ""

    def check_log(self, expected=()):
        """Checks for unexpected WARN and ERROR lines and panics, and for secrets in the log and on
        standard output.
        """
        log = strip_colours(self.log())
        for secret in (ROOT_SECRET_KEY, ALT_SECRET_KEY):
            assert secret not in log, "a secret key stands in the log"
            assert secret not in self.out_path.read_text(errors="replace"), (
                "a given secret is printed"
            )
        odd = [
            line
            for line in log.splitlines()
            if re.search(r"\b(WARN|ERROR)\b|panicked at", line)
            and not any(re.search(p, line) for p in expected)
        ]
        assert not odd, "unexpected lines in the log:\n" + "\n".join(odd[:20])

    def resident_bytes(self):
        status = pathlib.Path(f"/proc/{self.process.pid}/status").read_text()
        return int(re.search(r"VmRSS:\s+(\d+) kB", status)[1]) * 1024


def last_errors(count=5):
    """Returns the last errors and panics of each server of the current test, by its log file."""
    found = {}
    for path in sorted(LOGS_OF_TEST):
        if path.is_file():
            log = strip_colours(path.read_text(errors="replace"))
            if lines := re.findall(r"^.*(?:\bERROR\b|panicked at.*\n).*", log, re.MULTILINE):
                found[path] = lines[-count:]
    return found


def strip_colours(text):
    return re.sub(r"\x1b\[[0-9;]*m", "", text)


def peak_mib(server):
    """Returns the most resident memory that any process of the server has had."""
    processes = [node.process for node in server.nodes] if is_cluster() else [server.process]
    statuses = [pathlib.Path(f"/proc/{process.pid}/status").read_text() for process in processes]
    return max(int(re.search(r"VmHWM:\s+(\d+) kB", status)[1]) for status in statuses) >> 10
