#!/usr/bin/env python3
"""Measures large stores on modelled hard disks, soon after a start with an empty page cache.

    dev/bench/scale.py --minio PATH           all parts at their full sizes, about 90 minutes
    dev/bench/scale.py aged --objects 400000
    dev/bench/scale.py aged --binary NEW --earlier OLD

    aged    one disk with 2 million objects of 2 KiB under random keys: GETs, PUTs, a listing and a
            backup. Then the same with 512 MiB of memory, in which a quarter of the state is
            read ahead.
    pages   the pages that a start, a status, a listing and a PUT read with 2 million keys and with
            a tenth of them
    minio   400,000 such objects in Ferrozone and in MinIO: GETs, PUTs and a listing
    voter   four disks with 500,000 empty objects: a voter of OM is replaced under PUTs
    scm     `cargo xtask bench-scm`: 1,200 datanodes and a million containers

Stores are filled at full speed. Each load has 16 clients, and follows a remount and a start of its
own. Reads are counted at the device. The exit code is 1 if a figure misses its limit.

Needs Linux, root, and what slow-disks/disks needs. It stops only processes that it started.
"""

import argparse
import asyncio
import contextlib
import dataclasses
import hashlib
import itertools
import json
import os
import pathlib
import random
import re
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request

from compare import ACCESS_KEY, MIB, ROOT, SECRET_KEY, Server, answers, free_port
from disks import DISKS, ENVIRONMENT
from events import read_message
from users import run

HARD_DISK = ["150", "8"]
CLIENTS = 16
SMALL_MEMORY_BYTES = 512 * MIB
LISTED_KEYS = 1000

missed = []


def check(what, holds):
    if not holds:
        missed.append(what)
        print(f"MISSED: {what}", flush=True)


@dataclasses.dataclass
class Result:
    """What a load achieved. A listing counts as one request."""

    requests: int
    rate: float
    p99_s: float
    errors: int
    reads: float = 0

    def __str__(self):
        times = f"{self.rate:.4g} a second, p99 {1000 * self.p99_s:.0f} ms"
        return f"{times}, {self.reads:.1f} reads each, {self.errors} errors"


def key(number):
    """Returns a scattered name of 44 bytes."""
    return hashlib.sha256(b"%d" % number).hexdigest()[:44]


async def send(port, requests, clients, body_bytes):
    """Sends (method, path) pairs. They are unsigned, so that one process keeps a server busy."""
    times, errors = [], []

    async def client():
        reader, writer = await asyncio.open_connection("127.0.0.1", port, limit=MIB)
        for method, path in requests:
            body, began = bytes(body_bytes if method == "PUT" else 0), time.monotonic()
            head = f"{method} {path} HTTP/1.1\r\nhost: 127.0.0.1\r\ncontent-length: {len(body)}"
            writer.write(f"{head}\r\n\r\n".encode() + body)
            response, _ = await read_message(reader)
            if b"transfer-encoding: chunked" in response.lower():
                await reader.readuntil(b"\r\n0\r\n\r\n")
            if response.startswith(b"HTTP/1.1 200"):
                times.append(time.monotonic() - began)
            else:
                errors.append(response)
                writer.close()
                reader, writer = await asyncio.open_connection("127.0.0.1", port, limit=MIB)
        writer.close()

    began = time.monotonic()
    await asyncio.gather(*(client() for _ in range(clients)))
    p99 = statistics.quantiles(times, n=100, method="inclusive")[98] if len(times) > 1 else 0
    return Result(len(times), len(times) / (time.monotonic() - began), p99, len(errors))


@contextlib.contextmanager
def memory_limit(limit_bytes):
    """Yields the words that run a command in a control group with this much memory."""
    if not limit_bytes:
        yield []
        return
    root = pathlib.Path("/sys/fs/cgroup")
    is_v1 = (root / "memory/memory.limit_in_bytes").exists()
    group = (root / "memory" if is_v1 else root) / f"ferrozone-bench-{os.getpid()}"
    group.mkdir()
    try:
        (group / ("memory.limit_in_bytes" if is_v1 else "memory.max")).write_text(str(limit_bytes))
        yield ["sh", "-c", f'echo $$ > {group}/cgroup.procs && exec "$@"', "sh"]
    finally:
        group.rmdir()


class Store:
    """A store of Ferrozone or MinIO with the public bucket `box`."""

    def __init__(self, arguments, base, program, disk_count, body_bytes, objects):
        self.arguments, self.base, self.program = arguments, base, program
        self.directories = [base / f"d{number + 1}/data" for number in range(disk_count)]
        self.body_bytes, self.objects, self.server = body_bytes, objects, None
        # Keys that no earlier run has written.
        self.new_numbers = itertools.count(time.time_ns())

    @contextlib.contextmanager
    def running(self, prefix=()):
        port, admin_port = free_port(), free_port()
        command = [*prefix, self.program, "server", *self.directories]
        if self.program == self.arguments.minio:
            command += ["--address", f"127.0.0.1:{port}", "--console-address", f":{admin_port}"]
            health = f"http://127.0.0.1:{port}/minio/health/cluster"
        else:
            command += ["--s3-addr", f"127.0.0.1:{port}", "--admin-addr", f"127.0.0.1:{admin_port}"]
            health = f"http://127.0.0.1:{admin_port}/healthz/ready"
        log = self.base / "model/log"
        self.server = Server("store", log, command, port, lambda: answers(health), ENVIRONMENT)
        self.admin = f"http://127.0.0.1:{admin_port}"
        try:
            yield
        finally:
            self.server.stop()

    def command(self, *words):
        where = ["--endpoint", f"http://127.0.0.1:{self.server.port}", "--admin", self.admin]
        keys = {"AWS_ACCESS_KEY_ID": ACCESS_KEY, "AWS_SECRET_ACCESS_KEY": SECRET_KEY}
        return run(self.arguments.binary, *words, *where, **keys)

    def fill(self):
        actions = ["s3:PutObject", "s3:GetObject", "s3:ListBucket"]
        resources = ["arn:aws:s3:::box", "arn:aws:s3:::box/*"]
        to_all = {"Effect": "Allow", "Principal": "*", "Action": actions, "Resource": resources}
        policy = self.base / "model/policy.json"
        policy.write_text(json.dumps({"Version": "2012-10-17", "Statement": [to_all]}))

        with self.running():
            self.command("mb", "s3://box")
            if self.program != self.arguments.minio:
                self.command("bucket", "public-access-block", "s3://box", "--clear")
            self.command("bucket", "policy", "s3://box", "--file", policy)
            filled = self.load((("PUT", f"/box/{key(it)}") for it in range(self.objects)), 64)
        print(f"filled with {self.objects} objects: {filled}", flush=True)
        check("the store is filled", filled.errors == 0)

    def requests(self, kind):
        while True:
            if kind == "PUT":
                yield "PUT", f"/box/{key(next(self.new_numbers))}"
            elif kind == "GET":
                yield "GET", f"/box/{key(random.randrange(self.objects))}"
            else:
                after = key(random.randrange(self.objects))
                yield "GET", f"/box?list-type=2&max-keys={LISTED_KEYS}&start-after={after}"

    def device_reads(self):
        devices = (directory.stat().st_dev for directory in self.directories)
        paths = (f"/sys/dev/block/{os.major(it)}:{os.minor(it)}/stat" for it in devices)
        return sum(int(pathlib.Path(path).read_text().split()[0]) for path in paths)

    def load(self, requests, clients):
        before = self.device_reads()
        result = asyncio.run(send(self.server.port, requests, clients, self.body_bytes))
        result.reads = (self.device_reads() - before) / max(result.requests, 1)
        return result

    @contextlib.contextmanager
    def cold(self, after_s, memory_bytes=None):
        """Starts the store on remounted disks, and waits until it has run for `after_s`."""
        subprocess.run([DISKS, "remount", self.base, *HARD_DISK], check=True)
        began = time.monotonic()
        with memory_limit(memory_bytes) as prefix, self.running(prefix):
            self.ready_s = time.monotonic() - began
            time.sleep(max(0, after_s - self.ready_s))
            yield

    def measure(self, kind, memory_bytes=None):
        with self.cold(self.arguments.after, memory_bytes):
            end = time.monotonic() + self.arguments.seconds
            in_time = itertools.takewhile(lambda _: time.monotonic() < end, self.requests(kind))
            result = self.load(in_time, 1 if kind == "LIST" else CLIENTS)
        name = pathlib.Path(self.program).name + " in 512 MiB" * bool(memory_bytes)
        start = f"{self.objects} objects, ready after {self.ready_s:.1f} s"
        print(f"{name}, {start}, {kind}: {result}", flush=True)
        return result

    def under_puts(self, work, rate=None):
        """Calls `work` while PUTs go on. Returns its seconds, and what the PUTs achieved."""

        async def both():
            began, working = time.monotonic(), asyncio.create_task(asyncio.to_thread(work))
            puts, batches = self.requests("PUT"), []
            while not working.done():
                batch = itertools.islice(puts, rate or CLIENTS)
                batches.append(
                    asyncio.create_task(send(self.server.port, batch, CLIENTS, self.body_bytes))
                )
                await (asyncio.sleep(1) if rate else batches[-1])
            seconds, results = time.monotonic() - began, await asyncio.gather(*batches)
            working.result()
            done, errors = sum(it.requests for it in results), sum(it.errors for it in results)
            return seconds, Result(done, done / seconds, max(it.p99_s for it in results), errors)

        return asyncio.run(both())


@contextlib.contextmanager
def filled(arguments, program, objects, disk_count=1, body_bytes=2048):
    """Yields a store with these objects. One that `--keep` has kept is not filled again."""
    name = f"{'minio' if program == arguments.minio else 'ferrozone'}-{disk_count}-{objects}"
    base = arguments.keep / name if arguments.keep else tempfile.mkdtemp(dir="/var/tmp")
    store = Store(arguments, pathlib.Path(base), program, disk_count, body_bytes, objects)
    try:
        if not (store.base / "model").exists():
            subprocess.run([DISKS, "up", base, str(disk_count), "0", "0"], check=True)
            store.fill()
        yield store
    finally:
        if not arguments.keep:
            subprocess.run([DISKS, "down", base], check=True)
            store.base.rmdir()


def aged(arguments):
    objects = arguments.objects or 2_000_000
    with filled(arguments, arguments.earlier or arguments.binary, objects) as store:
        if arguments.earlier:
            store.measure("GET")
            store.measure("PUT")
        store.program = arguments.binary
        state_bytes = (store.directories[0] / "om/state.redb").stat().st_blocks * 512
        print(f"OM's state: {state_bytes // MIB} MiB, {state_bytes // store.objects} bytes a key")

        for kind in "GET", "PUT":
            result = store.measure(kind)
            check(f"80 {kind}s a second", result.rate >= 80 and not result.errors)
            check(f"a p99 of {kind}s under 2 s", result.p99_s < 2)

        with filled(arguments, arguments.binary, 100) as fresh:
            share = result.rate / fresh.measure("PUT").rate
        print(f"the aged store makes {share:.2f} of a fresh one's PUTs; the aim is 0.5", flush=True)

        with store.cold(0), tempfile.TemporaryDirectory(dir="/var/tmp") as directory:
            backup = lambda: store.command("admin", "backup", f"{directory}/backup")
            seconds, puts = store.under_puts(backup, rate=20)
        print(f"a cold backup took {seconds:.0f} s; PUTs meanwhile: {puts}", flush=True)
        check("a backup in two minutes", seconds < 120 and not puts.errors)

        for kind, reads_max in ("GET", 5), ("PUT", 3):
            result = store.measure(kind, SMALL_MEMORY_BYTES)
            check(f"no failed {kind} in 512 MiB", not result.errors)
            check(f"at most {reads_max} reads for a {kind}", result.reads <= reads_max)


def count_pages(store):
    """Returns the pages that each step reads after a start, besides reading ahead."""

    def so_far():
        time.sleep(6)  # Scrapes are cached for a moment.
        with urllib.request.urlopen(f"{store.admin}/metrics") as response:
            pattern = r"^ferrozone_(\w+)_page_reads_total\S* (\S+)$"
            series = re.findall(pattern, response.read().decode(), re.MULTILINE)
        in_index = sum(int(count) for name, count in series if name == "datanode_index")
        return sum(int(count) for _, count in series), in_index

    def send_some(kind, count):
        assert not store.load(itertools.islice(store.requests(kind), count), 1).errors

    steps = {
        "status": (1, lambda: store.command("status")),
        "listing page": (10, lambda: send_some("LIST", 10)),
        "PUT": (100, lambda: send_some("PUT", 100)),
    }
    # The first start after a load has that load's unused block ids to free.
    with store.cold(0):
        so_far()
    with store.cold(0):
        before, in_index = so_far()
        counts = {"start": before, "start of the datanode": in_index}
        for name, (repeats, step) in steps.items():
            step()
            after, _ = so_far()
            counts[name], before = (after - before) / repeats, after
    print(f"pages with {store.objects} keys, ready after {store.ready_s:.1f} s: {counts}")
    return counts


def pages(arguments):
    objects = arguments.objects or 2_000_000
    with filled(arguments, arguments.binary, objects // 10) as store:
        few = count_pages(store)
    with filled(arguments, arguments.binary, objects) as store:
        many = count_pages(store)
    for step, count in many.items():
        check(f"at most twice the pages for a {step}", count <= 2 * few[step])
    check("at most 100 pages of the index for a start", many["start of the datanode"] <= 100)


def minio(arguments):
    rates = []
    for program in arguments.binary, arguments.minio:
        with filled(arguments, program, arguments.objects or 400_000) as store:
            rates.append({kind: store.measure(kind).rate for kind in ("GET", "PUT", "LIST")})
    for kind, ours in rates[0].items():
        check(f"more {kind}s than MinIO", ours > rates[1][kind])


def voter(arguments):
    objects = arguments.objects or 500_000
    with filled(arguments, arguments.binary, objects, disk_count=4, body_bytes=0) as store:
        lost = next(path for disk in store.directories for path in disk.glob("om*/state.redb"))
        lost.unlink()

        def has_three_voters():
            members = json.loads(store.command("admin", "om", "members", "--json"))["members"]
            voters = [it for it in members if it["role"] == "voter" and it["is_active"]]
            return len(members) == sum(not it["is_behind"] for it in voters) == 3

        def replaced():
            deadline = time.monotonic() + 1200
            while not has_three_voters():
                if time.monotonic() > deadline:
                    raise RuntimeError(f"the voter was not replaced:\n{store.server.tail()}")
                time.sleep(1)

        with store.cold(0):
            seconds, puts = store.under_puts(replaced)
        print(f"a voter was replaced in {seconds:.0f} s; PUTs meanwhile: {puts}", flush=True)
        check("no failed PUT while a voter is replaced", not puts.errors)


def scm(_):
    done = subprocess.run(["cargo", "xtask", "bench-scm"], cwd=ROOT)
    check("the limits of SCM", done.returncode == 0)


def main():
    parts = {part.__name__: part for part in (aged, pages, minio, voter, scm)}
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("parts", nargs="*", metavar="PART")
    parser.add_argument("--binary", default=ROOT / "target/release/ferrozone")
    parser.add_argument("--earlier", help="an earlier server, which fills the aged store")
    parser.add_argument("--minio", help="MinIO's program")
    parser.add_argument("--objects", type=int, help="in place of each part's number")
    parser.add_argument(
        "--keep",
        type=pathlib.Path,
        metavar="DIR",
        help="keep the stores mounted here for later runs; `slow-disks/disks down` removes one",
    )
    parser.add_argument("--after", type=float, default=60, help="seconds from a start to the load")
    parser.add_argument("--seconds", type=float, default=20, help="duration of each load")
    arguments = parser.parse_args()

    names = arguments.parts or list(parts)
    if not set(names) <= set(parts):
        parser.error(f"the parts are {', '.join(parts)}")
    if "minio" in names and not arguments.minio:
        parser.error("the part minio needs --minio")
    for name in names:
        parts[name](arguments)
    return 1 if missed else 0


if __name__ == "__main__":
    sys.exit(main())
