"""Named machines in network namespaces, each with its own /mnt and home. Needs root."""

import concurrent.futures
import contextlib
import ctypes
import os
import pathlib
import re
import subprocess
import uuid

import pytest

from harness.server import LOGS_OF_TEST, binary
from harness.waiting import wait_until

ROOT = pathlib.Path(__file__).resolve().parents[2]
TOOL = ROOT / "dev/bench/slow-network/network"
DEADLINE_S = 120
# Shorter deadlines and smaller files than in production.
SETTINGS = {
    "FERROZONE_SCM__STALE_AFTER": "6s",
    "FERROZONE_SCM__DEAD_AFTER": "8s",
    "FERROZONE_SCM__REPAIR_DELAY": "1s",
    "FERROZONE_SCM__CONTAINER_SIZE": "16MiB",
    "FERROZONE_OM__LOG_SEGMENT": "4MiB",
    "FERROZONE_DATANODE__RESERVE": "16MiB",
    "FERROZONE_DATANODE__GROWTH_STEP": "4MiB",
    "FERROZONE_ADMIN__DISK_FULL_PERCENT": "100",
}


class Host:
    """A user with a home directory. `enter` is what runs a command on its machine."""

    def __init__(self, home, enter=()):
        home.mkdir(exist_ok=True)
        self.home, self.enter, self.processes = home, enter, []
        LOGS_OF_TEST.add(home / "log")
        path = f"{pathlib.Path(binary()).parent}:{os.environ['PATH']}"
        self.where = dict(env={"HOME": str(home), "PATH": path, **SETTINGS}, cwd=home, text=True)

    def run(self, line, stdin=""):
        words = [*self.enter, "bash", "-ec", line]
        return subprocess.run(
            words, **self.where, input=stdin, capture_output=True, timeout=DEADLINE_S
        )

    def __call__(self, line, code=0, stdin=""):
        done = self.run(line, stdin)
        assert done.returncode == code, (line, done.stdout, done.stderr)
        return done.stderr if code else done.stdout

    def launch(self, line):
        with open(self.home / "out", "w") as out, open(self.home / "log", "a") as log:
            words = [*self.enter, "bash", "-c", f"exec env {line}"]
            self.processes.append(subprocess.Popen(words, **self.where, stdout=out, stderr=log))
        return self

    def banner(self):
        """Waits until the server that was launched last is ready."""

        def read():
            assert self.processes[-1].poll() is None, self.log()[-3000:]
            return "Health" in (text := (self.home / "out").read_text()) and text

        return wait_until(f"the start in {self.home}", read, DEADLINE_S)

    def log(self):
        return (self.home / "log").read_text()

    def sees(self, line, *texts):
        """Repeats a command until it prints all of these texts."""
        seen = []

        def prints():
            seen.append(self.run(line))
            return all(text in seen[-1].stdout for text in texts) and seen[-1].stdout

        try:
            return wait_until(f"{texts} from {line}", prints, DEADLINE_S, 0.5)
        except AssertionError as error:
            raise AssertionError(f"{error}\n{seen[-1].stdout}{seen[-1].stderr}") from None

    def kill(self):
        for process in self.processes:
            process.kill()
            process.wait()


class Network(dict):
    """The hosts by their names."""

    def __init__(self, directory):
        self.directory = directory / f"net{os.getpid()}"

    def tool(self, verb, *words):
        subprocess.run([TOOL, verb, self.directory, *map(str, words)], check=True)

    def inside(self, number, function):
        """Calls a function whose sockets must belong to the host with this number."""
        return in_network_namespace(f"/run/netns/{self.directory.name}-{number}", function)


def in_network_namespace(path, function):
    """Calls a function in a thread of its own that has entered a network namespace."""

    def call():
        with open(path) as namespace:
            assert ctypes.CDLL(None).setns(namespace.fileno(), 0) == 0
        return function()

    with concurrent.futures.ThreadPoolExecutor(1) as thread:
        return thread.submit(call).result()


@contextlib.contextmanager
def machines(directory, names, disks):
    """Yields a `Network`. Each host has `disks` file systems, from /mnt/disk1 on."""
    if os.geteuid() != 0:
        pytest.skip("network namespaces need root")
    network, names_file = Network(directory), directory / "hosts"
    lines = [f"10.77.0.{100 + number} {name}\n" for number, name in enumerate(names)]
    names_file.write_text("127.0.0.1 localhost\n" + "".join(lines))

    with contextlib.ExitStack() as stack:
        network.tool("up", max(1, len(names) - 1))
        stack.callback(network.tool, "down")
        for number, name in enumerate(names):
            mounts = directory / name / "mnt"
            for disk in (mounts / f"disk{it + 1}" for it in range(disks)):
                disk.mkdir(parents=True)
                subprocess.run(["mount", "-t", "tmpfs", "-o", "size=2g", "none", disk], check=True)
                stack.callback(subprocess.run, ["umount", "--lazy", disk])
            script = f'mount --rbind {mounts} /mnt; mount --bind {names_file} /etc/hosts; exec "$@"'
            # The server recognizes a machine by this id.
            boot_id = mounts.parent / "boot_id"
            boot_id.write_text(f"{uuid.uuid4()}\n")
            script = f"mount --bind {boot_id} /proc/sys/kernel/random/boot_id; {script}"
            enter = [TOOL, "run", network.directory, str(number), "unshare", "--mount"]
            network[name] = Host(mounts.parent, [*enter, "sh", "-ec", script, "sh"])
            stack.callback(network[name].kill)
        yield network


class Guide:
    """Follows a page of the manual whose blocks begin with `# on HOST`, as a person would."""

    def __init__(self, page, network):
        self.text, self.network, self.printed = (ROOT / "docs" / page).read_text(), network, ""

    def block(self, kind):
        return re.search(f"```{kind}\n(.*?)```", self.text, re.S)[1]

    def copied(self, pattern):
        return ["", *re.findall(pattern, self.printed)][-1]

    def follow(self, heading):
        """Runs the blocks of a section, and returns their number."""
        section = self.text.split(f"## {heading}\n")[1].split("\n## ")[0]
        blocks = re.findall(r"```sh\n# on (\w+)\n(.*?)```\n(?:\n```text\n(.*?)```)?", section, re.S)
        waiting = []
        for name, code, expected in blocks:
            code = code.replace("FINGERPRINT", self.copied(r"--fingerprint (\S+)"))
            code = code.replace("sudo ", "").replace("TOKEN", self.copied(r"--join (\S+)"))
            host = self.network[name]
            while waiting and not code.startswith("ferrozone server"):
                other, command = waiting.pop()
                assert command.wait(2 * DEADLINE_S) == 0, other.log()
                self.printed += other.log() + (other.home / "out").read_text()
            if code.startswith("ferrozone server"):
                self.printed += host.launch(code).banner()
            elif code.startswith("ferrozone node replace"):
                # It prints the command for the new machine, and waits for that.
                (host.home / "log").unlink(missing_ok=True)
                waiting.append((host, host.launch(code).processes[-1]))
                self.printed += host.sees("cat log", "--join")
            elif expected:
                self.printed += host.sees(code, *expected.splitlines())
            else:
                keys = "\n".join(self.copied(r"Access key (\S+) +Secret (\S+)"))
                self.printed += host(code, stdin=keys + "\n")
        return len(blocks)
