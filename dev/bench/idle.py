#!/usr/bin/env python3
"""Measures what idle servers cost, and how quickly they react to a failure.

    dev/bench/idle.py FERROZONE [OTHER_FERROZONE...] [--only cost|failover|alert]

Prints a Markdown table with a column for each binary. The binaries alternate, so that they see the
same machine. A wake-up is a voluntary context switch of any thread.
"""

import argparse
import contextlib
import http.server
import json
import os
import pathlib
import queue
import random
import re
import shutil
import statistics
import subprocess
import tempfile
import threading
import time

LAYOUTS = {
    "one directory": (1, 1),
    "four disks": (1, 4),
    "the busiest of 3 nodes": (3, 1),
    "the busiest of 24 nodes": (24, 1),
}


class Store:
    """A single server, or a cluster on loopback addresses."""

    def __init__(self, binary, directory, nodes, disks):
        self.binary, self.directory = binary, directory
        self.hosts = [f"127.77.0.{number + 1}" for number in range(nodes)]
        self.disks = {
            host: [directory / f"{host}-{n}" for n in range(disks)] for host in self.hosts
        }
        self.environment = {**os.environ, "HOME": directory, "XDG_STATE_HOME": directory / "state"}
        self.processes = {}

    def start(self, host):
        if len(self.hosts) > 1:
            flags = ["--advertise", host, "--peers", ",".join(self.hosts), "--join", "s" * 32]
        else:
            flags = ["--one-device"] if len(self.disks[host]) > 1 else []
        ports = {"S3": 9000, "ADMIN": 9001, "CONSOLE": 9003}
        addresses = {f"FERROZONE_{name}__ADDRESS": f"{host}:{port}" for name, port in ports.items()}
        with open(self.directory / f"{host}.log", "ab") as log:
            self.processes[host] = subprocess.Popen(
                [self.binary, "server", *self.disks[host], *flags],
                env=self.environment | addresses,
                stdout=log,
                stderr=log,
            )

    def kill(self, host):
        self.processes[host].kill()
        self.processes[host].wait()

    def run(self, host, *words):
        """Repeats a command at a node until it succeeds, and returns its output."""
        command = [self.binary, *words, "--data-dir", self.disks[host][-1]]
        deadline = time.monotonic() + 120
        while (
            done := subprocess.run(command, env=self.environment, capture_output=True)
        ).returncode:
            if time.monotonic() > deadline:
                raise TimeoutError(done.stderr.decode())
            time.sleep(0.05)
        return done.stdout

    def write(self, host):
        self.run(host, "cp", __file__, "s3://bench/object")


@contextlib.contextmanager
def running(binary, nodes, disks):
    with tempfile.TemporaryDirectory(prefix="ferrozone-idle-") as directory:
        store = Store(binary, pathlib.Path(directory), nodes, disks)
        try:
            for host in store.hosts:
                store.start(host)
            store.run(store.hosts[0], "mb", "s3://bench")
            for host in store.hosts:
                store.write(host)
            yield store
        finally:
            for host in store.processes:
                store.kill(host)


def counters(process):
    """Returns the CPU time in nanoseconds and the wake-ups of each thread."""
    found = {}
    for thread in pathlib.Path(f"/proc/{process.pid}/task").iterdir():
        with contextlib.suppress(OSError):
            status = (thread / "status").read_text()
            switches = re.search(r"\nvoluntary_ctxt_switches:\t(\d+)", status)
            found[thread] = int((thread / "schedstat").read_text().split()[0]), int(switches[1])
    return found


def cost(binary, layout, options):
    """Returns the percentage of a core and the wake-ups per second of the busiest node."""
    with running(binary, *layout) as store:
        time.sleep(options.settle)
        before = [counters(process) for process in store.processes.values()]
        time.sleep(options.seconds)
        after = [counters(process) for process in store.processes.values()]

    def highest(field):
        growth = lambda old, new: sum(new[it][field] - old.get(it, (0, 0))[field] for it in new)
        return max(map(growth, before, after)) / options.seconds

    return highest(0) / 1e7, highest(1)


def failover(binary, options):
    """Returns the seconds from the death of OM's idle leader to the next write, for each round."""
    times = []
    with running(binary, 3, 1) as store:
        for _ in range(options.rounds):
            time.sleep(6 + random.random())
            members = json.loads(store.run(store.hosts[0], "admin", "om", "members", "--json"))
            (address,) = (it["member"]["address"] for it in members["members"] if it["is_leader"])
            leader = address.split(":")[0]
            time.sleep(2 + random.random())

            store.kill(leader)
            start = time.monotonic()
            store.write(next(host for host in store.hosts if host != leader))
            times.append(time.monotonic() - start)
            store.start(leader)
            store.write(leader)
    return times


def alert(binary):
    """Returns the seconds from the loss of an idle disk to the webhook's call."""
    messages = queue.Queue()

    class Webhook(http.server.BaseHTTPRequestHandler):
        def do_POST(self):
            messages.put(self.rfile.read(int(self.headers["content-length"])).decode())
            self.send_response(200)
            self.end_headers()

        def log_message(self, *_):
            pass

    with http.server.HTTPServer(("127.0.0.1", 0), Webhook) as hook, running(binary, 1, 4) as store:
        threading.Thread(target=hook.serve_forever, daemon=True).start()
        (host,), url = store.hosts, f"http://127.0.0.1:{hook.server_port}/alerts"
        store.run(host, "admin", "target", "set", "bench", url, "--format", "ntfy")
        time.sleep(5 + 5 * random.random())

        disk, start = store.disks[host][1], time.monotonic()
        shutil.rmtree(disk.rename(f"{disk}.gone"))
        disk.mkdir()
        while str(disk) not in messages.get(timeout=120):
            pass
        elapsed = time.monotonic() - start
        hook.shutdown()
    return elapsed


def print_row(title, cells):
    print("|", " | ".join([title, *cells]), "|", flush=True)


def summary(times):
    return f"{statistics.median(times):.1f} ({min(times):.1f} to {max(times):.1f})"


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("binaries", nargs="+", type=lambda path: pathlib.Path(path).resolve())
    parser.add_argument("--only", choices=["cost", "failover", "alert"])
    parser.add_argument("--settle", type=int, default=20, help="seconds before a measurement")
    parser.add_argument("--seconds", type=int, default=20, help="length of a measurement")
    parser.add_argument("--rounds", type=int, default=5, help="failures of each kind")
    options = parser.parse_args()
    binaries = options.binaries

    print_row("", map(str, binaries))
    print_row("---", ["---:"] * len(binaries))
    if options.only in (None, "cost"):
        for title, layout in LAYOUTS.items():
            costs = [cost(binary, layout, options) for binary in binaries]
            print_row(f"{title}: % of a core, wake-ups/s", (f"{a:.2f}, {b:.0f}" for a, b in costs))
    if options.only in (None, "failover"):
        print_row("failover, s", [summary(failover(binary, options)) for binary in binaries])
    if options.only in (None, "alert"):
        rounds = [[alert(binary) for binary in binaries] for _ in range(options.rounds)]
        print_row("alert for a dead disk, s", map(summary, zip(*rounds)))


if __name__ == "__main__":
    main()
