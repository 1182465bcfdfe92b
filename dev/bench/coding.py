#!/usr/bin/env python3
"""Measures erasure coding beside MinIO's with the same parity, on six slow disks that also hold the
metadata. Prints a Markdown table.

    dev/bench/coding.py --minio PATH --plot coding.svg       about fifteen minutes

Each store gets fresh disks and the same objects from the same client, which is curl. It stores
each object once, and reads it once after the files were evicted from the page cache. Then one disk
fails, the objects of 8 MiB are read again, and the store restarts with a new disk in its place.
The rebuild counts from that start until the store has said that it is done.

    ferrozone   default settings, which code these disks with rs-4-2
    minio       with the parity EC:2
    replicas    Ferrozone after `admin coding set off`, only with objects of 8 MiB

Needs what disks.py needs, curl 7.86 or later, and 7 GiB in --dir.
"""

import argparse
import contextlib
import json
import os
import pathlib
import subprocess
import sys
import tempfile
import time

from compare import ACCESS_KEY, MIB, ROOT, SECRET_KEY, say
from disks import ENVIRONMENT, Cell, device_mib, slow_disks, start_minio, start_server

CLIENTS = 32
# The length and the number of the objects, by name.
OBJECTS = {
    "4 KiB": (4096, 4000),
    "1 MiB": (MIB, 512),
    "8 MiB": (8 * MIB, 128),
    "64 MiB": (64 * MIB, 32),
}
REBUILD_SECONDS_MAX = 1200
STORES = {"ferrozone": "Ferrozone", "minio": "MinIO", "replicas": "Ferrozone, 3 replicas"}


class Store:
    """A server on its disks."""

    def __init__(self, kind, arguments, base, disks, stack):
        self.kind, self.arguments, self.base = kind, arguments, base
        self.disks, self.stack = disks, stack
        self.start()
        if kind == "replicas":
            self.admin("coding", "set", "off")
        self.curl(["-X", "PUT"], "", 1)

    def start(self):
        starter = start_minio if self.kind == "minio" else start_server
        [(self.server, _)] = starter(self.arguments, self.base, self.disks, self.stack)

    def admin(self, *words):
        command = [self.arguments.binary, "admin", *words, "--json", "--data-dir", self.disks[0]]
        done = subprocess.run(command, capture_output=True, env=os.environ | ENVIRONMENT)
        return json.loads(done.stdout or "{}")

    def cpu_seconds(self):
        fields = pathlib.Path(f"/proc/{self.server.process.pid}/stat").read_text().split()
        return (int(fields[13]) + int(fields[14])) / os.sysconf("SC_CLK_TCK")

    def curl(self, words, keys, count):
        """Sends a request for each key. Returns the seconds and the bytes that came back."""
        command = ["curl", "--silent", "--parallel", "--parallel-immediate", "--parallel-max"]
        command += [str(CLIENTS), "--aws-sigv4", "aws:amz:us-east-1:s3", "--output", os.devnull]
        command += ["--user", f"{ACCESS_KEY}:{SECRET_KEY}", "--no-progress-meter"]
        command += ["--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]
        command += ["--write-out", "%{http_code} %{size_download}\n", *words]
        begun = time.monotonic()
        url = f"http://127.0.0.1:{self.server.port}/box/{keys}"
        done = subprocess.run([*command, url], capture_output=True, text=True)
        seconds = time.monotonic() - begun

        answers = [line.split() for line in done.stdout.splitlines()]
        if [status for status, _ in answers] != ["200"] * count:
            statuses = {status for status, _ in answers}
            raise RuntimeError(f"{self.kind}: {keys} got {statuses}:\n{self.server.tail()}")
        return seconds, sum(int(length) for _, length in answers)

    def put(self, length, count):
        body = self.base / "body"
        body.write_bytes(os.urandom(length))
        return self.curl(["--upload-file", body], f"{length}-[1-{count}]", count)[0]

    def get(self, length, count):
        """Returns the seconds, and the server's seconds of CPU."""
        for path in files(self.disks):
            with contextlib.suppress(OSError), open(path, "rb") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        cpu = self.cpu_seconds()
        seconds, received = self.curl([], f"{length}-[1-{count}]", count)
        if received != length * count:
            raise RuntimeError(f"{self.kind} sent {received} of {length * count} bytes")
        return seconds, self.cpu_seconds() - cpu

    def replace(self, disk):
        """Starts the server with a new file system in the place of a failed one."""
        self.server.stop()
        device = disk.parent / f"model/{disk.name[1:]}/disk"
        subprocess.run(["umount", disk], check=True)
        subprocess.run(["mkfs.xfs", "-q", "-f", f"{device.parent}.img"], check=True)
        subprocess.run(["mount", "-o", "loop", device, disk], check=True)
        self.start()
        if self.kind != "minio":
            command = [self.arguments.binary, "disk", "replace", disk]
            subprocess.run(command, check=True, capture_output=True)

    def is_rebuilt(self, disk):
        if self.kind != "minio":
            return (self.admin("get", "/api/v1/status").get("tolerance") or {}).get("disks") == 2
        marker = disk / ".minio.sys/buckets/.healing.bin"
        if marker.exists() and b"Finished\xc3" not in marker.read_bytes():
            return False
        return len(list(disk.glob("box/*"))) == sum(count for _, count in OBJECTS.values())


def files(disks):
    walked = (found for disk in disks for found in os.walk(disk))
    return [pathlib.Path(folder, name) for folder, _, names in walked for name in names]


def used_mib(disks):
    """Returns what files and folders take, without the file systems' own tables."""
    output = subprocess.run(["du", "-sck", *disks], capture_output=True, text=True).stdout
    return int(output.splitlines()[-1].split()[0]) / 1024


def measure(arguments, kind):
    """Returns the results of a store, by the names of the table's rows."""
    with contextlib.ExitStack() as stack:
        base = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory(dir=arguments.dir)))
        cell = Cell(kind, 6, arguments.rate, arguments.seek, CLIENTS)
        disks = stack.enter_context(slow_disks(base / "disks", cell))
        store = Store(kind, arguments, base, disks, stack)
        result, empty, stored = {}, used_mib(disks), 0

        for name, (length, count) in OBJECTS.items():
            if kind == "replicas" and name != "8 MiB":
                continue
            mib = length * count / MIB
            amount, unit = (count, "objects/s") if length < MIB else (mib, "MiB/s")
            stored, (_, written) = stored + mib, device_mib(disks)
            result[f"PUT {name}, {unit}"] = amount / store.put(length, count)
            os.sync()
            result[f"written per byte, {name}"] = (device_mib(disks)[1] - written) / mib
            seconds, cpu = store.get(length, count)
            result[f"GET {name}, {unit}"] = amount / seconds
            if name == "8 MiB":
                result["CPU of a GET of 8 MiB, ms"] = 1000 * cpu / count
            say(f"{kind}: {result}")
        result["space per byte, all objects"] = (used_mib(disks) - empty) / stored
        if kind == "replicas":
            return result

        subprocess.run(["xfs_io", "-x", "-c", "shutdown", disks[3]], check=True)
        length, count = OBJECTS["8 MiB"]
        seconds, cpu = store.get(length, count)
        result["GET 8 MiB with a disk lost, MiB/s"] = length * count / MIB / seconds
        result["CPU of a GET of 8 MiB with a disk lost, ms"] = 1000 * cpu / count
        say(f"{kind}: {result}")

        store.replace(disks[3])
        begun = time.monotonic()
        while not store.is_rebuilt(disks[3]):
            if time.monotonic() - begun > REBUILD_SECONDS_MAX:
                raise RuntimeError(f"{kind} did not rebuild its disk:\n{store.server.tail()}")
            time.sleep(1)
        result["rebuild of a disk, s"] = time.monotonic() - begun
        result["on the new disk, MiB"] = used_mib([disks[3]])
        return result


def number(value):
    return "" if value is None else f"{value:.{0 if value >= 100 else 1 if value >= 10 else 2}f}"


def plot(results):
    """Returns an SVG picture of how many times better Ferrozone is than MinIO in each row."""
    ours, theirs = results["ferrozone"], results["minio"]
    rows = sorted(row for row in ours if row.startswith(("PUT", "GET", "space", "rebuild")))
    left, level, bar_max, parts = 250, 120, 260, []
    for at, row in enumerate(rows):
        ratio = ours[row] / theirs[row] if row.endswith("/s") else theirs[row] / ours[row]
        width, y = round(min(ratio * level, bar_max)), 34 + 20 * at
        parts.append(f'<text class="row" x="{left - 8}" y="{y + 11}">{row}</text>')
        kind = "ahead" if ratio >= 1 else "behind"
        parts.append(f'<rect class="{kind}" x="{left}" y="{y}" width="{width}" height="14"/>')
        figures = f"{int(ratio * 100) / 100:.2f}: {number(ours[row])} to {number(theirs[row])}"
        parts.append(f'<text x="{left + max(width, level) + 6}" y="{y + 11}">{figures}</text>')

    height = 40 + 20 * len(rows)
    parts.append(f'<path d="M{left + level} 28V{height}"/>')
    title = "Ferrozone against MinIO on six slow disks. Beyond the line, Ferrozone is better."
    style = (
        "text{font:12px system-ui,sans-serif;fill:#333}.row{text-anchor:end}path{stroke:#999}"
        ".ahead{fill:#2f6f4f}.behind{fill:#999}"
        "@media(prefers-color-scheme:dark){text{fill:#ddd}.ahead{fill:#5fb58a}}"
    )
    return (
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 660 {height}" role="img" '
        f'aria-label="{title}"><style>{style}</style><text x="100" y="16">{title}</text>'
        f"{''.join(parts)}</svg>\n"
    )


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("stores", nargs="*", metavar="STORE", help="[default: all]")
    parser.add_argument("--binary", default=ROOT / "target/release/ferrozone", help="the server")
    parser.add_argument("--minio", help="MinIO's program")
    parser.add_argument("--rate", type=int, default=16, help="of a disk, in MiB/s")
    parser.add_argument("--seek", type=int, default=0, help="of a disk, in ms")
    parser.add_argument("--dir", default="/dev/shm", help="where the disks' images lie")
    parser.add_argument("--plot", type=pathlib.Path, help="write an SVG picture to this file")
    arguments = parser.parse_args()
    kinds = arguments.stores or list(STORES)
    if not set(kinds) <= set(STORES):
        parser.error(f"the stores are {', '.join(STORES)}")
    if "minio" in kinds and not arguments.minio:
        parser.error("the store minio needs --minio")
    if arguments.plot and not {"ferrozone", "minio"} <= set(kinds):
        parser.error("--plot needs the stores ferrozone and minio")

    os.environ["MINIO_STORAGE_CLASS_STANDARD"] = "EC:2"
    results = {kind: measure(arguments, kind) for kind in kinds}
    print("| | " + " | ".join(STORES[kind] for kind in kinds) + " |")
    print("| --- |" + " ---: |" * len(kinds))
    for row in sorted({row for result in results.values() for row in result}, key=str.lower):
        print(f"| {row} | " + " | ".join(number(results[kind].get(row)) for kind in kinds) + " |")
    if arguments.plot:
        arguments.plot.write_text(plot(results))


if __name__ == "__main__":
    sys.exit(main())
