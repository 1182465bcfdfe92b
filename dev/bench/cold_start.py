#!/usr/bin/env python3
"""Measures a large store on one modelled hard disk, soon after a start with an empty page cache.

    dev/bench/cold_start.py
    dev/bench/cold_start.py --objects 2000000 --binary OLD --binary target/release/ferrozone

The first binary fills the store with objects of 2 KiB under random keys. Then each binary in turn
starts on the remounted disk, and 16 clients put new keys. After another such start they get keys.

Needs Linux, root, and what slow-disks/disks needs. It stops only processes that it started.
"""

import argparse
import asyncio
import hashlib
import itertools
import json
import pathlib
import random
import statistics
import subprocess
import tempfile
import time

from compare import ROOT, Server, answers, free_port
from disks import DISKS, ENVIRONMENT
from events import read_message
from users import run

BODY = bytes(2048)
HARD_DISK = ["150", "8"]


def start(binary, directory):
    port, admin_port = free_port(), free_port()
    command = [binary, "server", directory, "--s3-addr", f"127.0.0.1:{port}"]
    command += ["--admin-addr", f"127.0.0.1:{admin_port}"]
    ready = lambda: answers(f"http://127.0.0.1:{admin_port}/healthz/ready")
    return Server("ferrozone", directory, command, port, ready, ENVIRONMENT)


def open_bucket(binary, directory):
    """Makes a public bucket. Unsigned requests let one Python process keep the server busy."""
    to_all = {"Effect": "Allow", "Principal": "*", "Action": ["s3:PutObject", "s3:GetObject"]}
    policy = directory.parent / "policy.json"
    policy.write_text(json.dumps({"Statement": [to_all | {"Resource": "arn:aws:s3:::box/*"}]}))
    data = ["--data-dir", directory]
    run(binary, "mb", "s3://box", *data)
    run(binary, "bucket", "public-access-block", "s3://box", "--clear", *data)
    run(binary, "bucket", "policy", "s3://box", "--file", policy, *data)


async def send(port, method, numbers, clients):
    """Sends a request for each number. Returns a line with the rate, the p99 and the errors."""
    body, times, errors = BODY if method == "PUT" else b"", [], []

    async def client():
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        for number in numbers:
            key, began = hashlib.sha256(b"%d" % number).hexdigest(), time.monotonic()
            head = f"{method} /box/{key} HTTP/1.1\r\nhost: 127.0.0.1\r\ncontent-length: {len(body)}"
            writer.write(f"{head}\r\n\r\n".encode() + body)
            response, _ = await read_message(reader)
            if response.startswith(b"HTTP/1.1 200"):
                times.append(time.monotonic() - began)
            else:
                errors.append(response)
                writer.close()
                reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.close()

    began = time.monotonic()
    await asyncio.gather(*(client() for _ in range(clients)))
    rate, p99 = len(times) / (time.monotonic() - began), statistics.quantiles(times, n=100)[98]
    return f"{rate:.0f} {method}s a second, p99 {1000 * p99:.0f} ms, {len(errors)} errors"


def measure(arguments, disks):
    binaries = arguments.binary or [ROOT / "target/release/ferrozone"]
    directory = disks / "d1" / "data"
    server = start(binaries[0], directory)
    open_bucket(binaries[0], directory)
    filled = asyncio.run(send(server.port, "PUT", iter(range(arguments.objects)), 64))
    server.stop()
    print(f"filled with {arguments.objects} objects: {filled}", flush=True)

    numbers = {
        "PUT": itertools.count(arguments.objects),
        "GET": iter(lambda: random.randrange(arguments.objects), None),
    }
    for binary, method in itertools.product(binaries, numbers):
        subprocess.run([DISKS, "remount", disks, *HARD_DISK], check=True)
        began = time.monotonic()
        server = start(binary, directory)
        ready = time.monotonic() - began
        time.sleep(max(0, arguments.after - ready))

        end = time.monotonic() + arguments.seconds
        in_time = itertools.takewhile(lambda _, end=end: time.monotonic() < end, numbers[method])
        result = asyncio.run(send(server.port, method, in_time, 16))
        print(f"{binary}: ready after {ready:.1f} s, {result}", flush=True)
        server.stop()


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--binary", action="append", help="may be repeated, the oldest first")
    parser.add_argument("--objects", type=int, default=400_000)
    parser.add_argument("--after", type=float, default=30, help="seconds from a start to the load")
    parser.add_argument("--seconds", type=float, default=20, help="duration of the load")
    arguments = parser.parse_args()

    with tempfile.TemporaryDirectory(dir="/var/tmp") as disks:
        subprocess.run([DISKS, "up", disks, "1", "0", "0"], check=True)
        try:
            measure(arguments, pathlib.Path(disks))
        finally:
            subprocess.run([DISKS, "down", disks], check=True)


if __name__ == "__main__":
    main()
