#!/usr/bin/env python3
"""Measures one node under two ordinary workloads, and prints a Markdown table.

    dev/bench/workloads.py cp --minio PATH    one large `aws s3 cp` up and down, over HTTP and TLS
    dev/bench/workloads.py memory             the server's memory during an hour of mixed requests

The aws command is often the limit of a copy, so the server's CPU time is reported too.

Needs what compare.py needs, except nginx. `cp` also needs the commands aws and openssl.
"""

import argparse
import collections
import contextlib
import filecmp
import os
import pathlib
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
import time

from compare import (
    ACCESS_KEY,
    MIB,
    ROOT,
    SECRET_KEY,
    Volume,
    least_disturbed,
    say,
    start_ferrozone,
    start_minio,
)

KEYS = {"AWS_ACCESS_KEY_ID": ACCESS_KEY, "AWS_SECRET_ACCESS_KEY": SECRET_KEY}
# The sizes of the objects in the mixed load, each with its number of clients.
MIXED_LOADS = [("4KiB", 16), ("256KiB", 4), ("16MiB", 2)]
SAMPLE_SECONDS = 5


def cpu_seconds(server):
    fields = pathlib.Path(f"/proc/{server.process.pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def resident_mib(server):
    pages = int(pathlib.Path(f"/proc/{server.process.pid}/statm").read_text().split()[1])
    return pages * os.sysconf("SC_PAGE_SIZE") / MIB


def make_certificate(directory):
    """Writes a certificate for 127.0.0.1 and its key, with the names that MinIO expects."""
    command = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-noenc", "-subj", "/CN=bench"]
    command += ["-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=CA:FALSE"]
    command += ["-keyout", directory / "private.key", "-out", directory / "public.crt"]
    subprocess.run(command, check=True, capture_output=True)


def copy_up_and_down(arguments, server, scheme, files):
    """Returns the seconds and the server's CPU seconds of each direction."""

    def aws(*words):
        command = [arguments.aws, "--endpoint-url", f"{scheme}://127.0.0.1:{server.port}"]
        command += ["--ca-bundle", files / "public.crt", "--region", "us-east-1", "s3", *words]
        began, cpu_before = time.monotonic(), cpu_seconds(server)
        subprocess.run(command, env={**os.environ, **KEYS}, check=True, stdout=subprocess.DEVNULL)
        return time.monotonic() - began, cpu_seconds(server) - cpu_before

    aws("mb", "s3://copies")
    up = aws("cp", "--only-show-errors", files / "sent", "s3://copies/file")

    # The first write to a page of a virtual machine can be very slow. Without this step, the
    # client's cost of writing its file would depend on how much page cache the upload has used.
    shutil.copyfile(files / "sent", files / "received")
    (files / "received").unlink()
    down = aws("cp", "--only-show-errors", "s3://copies/file", files / "received")
    if not filecmp.cmp(files / "sent", files / "received", shallow=False):
        sys.exit(f"workloads.py: {server.name} returned other bytes than it was sent")
    (files / "received").unlink()
    return {"up": up, "down": down}


def measure_copies(arguments, volume, files):
    make_certificate(files)
    with open(files / "sent", "wb") as file:
        file.writelines(os.urandom(MIB) for _ in range(arguments.mib))

    def run_once(start, binary, scheme):
        server = start(volume, binary, files if scheme == "https" else None)
        say(f"{scheme} on {server.name}")
        try:
            return server.name, copy_up_and_down(arguments, server, scheme, files)
        finally:
            server.stop()
            volume.clear()

    stores = [(start_ferrozone, arguments.binary)]
    stores += [(start_minio, arguments.minio)] if arguments.minio else []
    results = collections.defaultdict(list)
    for number in range(arguments.rounds):
        for scheme in "http", "https":
            for start, binary in stores[:: -1 if number % 2 else 1]:
                name, figures = least_disturbed(run_once, start, binary, scheme)
                for direction, seconds in figures.items():
                    results[scheme, direction, name].append(seconds)

    print(f"| `aws s3 cp`, {arguments.mib} MiB | server | MiB/s | spread | server's CPU, s |")
    print("| --- | --- | ---: | ---: | ---: |")
    for (scheme, direction, name), rounds in sorted(results.items()):
        rates = [arguments.mib / seconds for seconds, _ in rounds]
        cpu = statistics.median(cpu for _, cpu in rounds)
        figures = f"{statistics.median(rates):.0f} | {min(rates):.0f} to {max(rates):.0f}"
        print(f"| {direction}, {scheme} | {name} | {figures} | {cpu:.2f} |")


def measure_memory(arguments, volume, _):
    server = start_ferrozone(volume, arguments.binary)
    seconds, samples = arguments.minutes * 60, []
    with contextlib.ExitStack() as stack:
        stack.callback(server.stop)
        loads = []
        for size, clients in MIXED_LOADS:
            command = [arguments.binary, "bench", "mixed", "--sizes", size, "--space", "256MiB"]
            command += ["--connections", str(clients), "--duration", f"{seconds}s"]
            command += ["--endpoint", *server.endpoints(), "--bucket", f"mixed-{size.lower()}"]
            loads.append(subprocess.Popen(command, env={**os.environ, **KEYS}, stdout=sys.stderr))
            stack.callback(loads[-1].kill)

        while all(load.poll() is None for load in loads):
            samples.append(resident_mib(server))
            time.sleep(SAMPLE_SECONDS)
        if any(load.wait() != 0 for load in loads):
            sys.exit("workloads.py: requests failed")
        peak = server.resident_mib()

    count = len(samples) // 4
    means = [statistics.mean(samples[count * number :][:count]) for number in range(4)]
    print(f"| {arguments.minutes} minutes | mean resident memory, MiB |\n| --- | ---: |")
    for number, mean in enumerate(means):
        print(f"| quarter {number + 1} | {mean:.1f} |")
    print(f"\nLast quarter to second: {means[3] / means[1] - 1:+.1%}. Peak: {peak:.0f} MiB.")


def main():
    workloads = {"cp": measure_copies, "memory": measure_memory}
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("workload", choices=workloads)
    parser.add_argument("--binary", default=ROOT / "target/release/ferrozone")
    parser.add_argument("--minio", help="MinIO's binary, which `cp` then measures too")
    parser.add_argument("--aws", default="aws", help="the aws command")
    parser.add_argument("--mib", type=int, default=1024, help="size of the file that is copied")
    parser.add_argument("--rounds", type=int, default=5, help="of `cp`; the median counts")
    parser.add_argument("--minutes", type=int, default=60, help="duration of `memory`")
    parser.add_argument("--dir", default="/var/tmp", help="where the volume's image goes")
    arguments = parser.parse_args()

    # Exit normally on SIGTERM, so that servers are stopped and the volume is unmounted.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    with tempfile.TemporaryDirectory(dir="/dev/shm") as files:
        workloads[arguments.workload](arguments, Volume(arguments.dir), pathlib.Path(files))


if __name__ == "__main__":
    main()
