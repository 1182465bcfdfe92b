#!/usr/bin/env python3
"""Measures how throughput follows the number of disks and of clients, on disks so slow that they
are the limit and not the processors. Prints a Markdown table.

    dev/bench/disks.py                                     all cells, about twenty minutes
    dev/bench/disks.py --minio PATH --plot disks.svg
    dev/bench/disks.py cluster:6:16:0:32 server:6:150:8:128

A cell is KIND:DISKS:MIB_PER_SECOND:SEEK_MS:CLIENTS. Each gets fresh disks from slow-disks/disks.

    cluster   one datanode process for each disk, three replicas, two gateways; the first one
              also has all metadata, on the machine's own disk
    server    `ferrozone server` on all disks: three replicas, and the metadata on three of them
    minio     one process on all disks, with its default erasure code

Ferrozone's erasure coding is turned off here; coding.py measures it.

Objects have 8 MiB. The limit of PUTs is disks x rate / replicas, that of GETs is disks x rate.
Written and read bytes are counted at the devices. During GETs the objects are evicted from the page
cache again and again.

The disks' images lie in memory, up to 16 GiB of it. On a real disk, its pauses would stop them all.

Needs Linux, root, and what slow-disks/disks needs. It stops only processes that it started.
"""

import argparse
import contextlib
import dataclasses
import json
import math
import os
import pathlib
import subprocess
import sys
import tempfile
import threading
import urllib.request

from compare import ACCESS_KEY, MIB, ROOT, SECRET_KEY, Server, answers, free_port, say

OBJECT_MIB = 8
DISKS = ROOT / "dev/bench/slow-disks/disks"
JOIN_SECRET = os.urandom(32).hex()
SECTOR_BYTES = 512
# GETs are measured up to this many clients. More of them would read the same objects.
GET_CLIENTS_MAX = 32
REPLICAS = {"cluster": 3, "server": 3}
ENVIRONMENT = {
    "FERROZONE_ROOT_USER": ACCESS_KEY,
    "FERROZONE_ROOT_PASSWORD": SECRET_KEY,
    "FERROZONE_LOG": "warn",
    "MINIO_ROOT_USER": ACCESS_KEY,
    "MINIO_ROOT_PASSWORD": SECRET_KEY,
    "MINIO_CI_CD": "on",
}


@dataclasses.dataclass(frozen=True)
class Cell:
    kind: str
    disks: int
    rate: int
    seek_ms: int
    clients: int

    @staticmethod
    def parse(text):
        kind, *numbers = text.split(":")
        if kind not in STARTERS or len(numbers) != 4:
            raise argparse.ArgumentTypeError(f"{text!r} is no cell; write cluster:6:16:0:32")
        return Cell(kind, *map(int, numbers))


def default_cells(kinds):
    by_disks = [Cell(kind, disks, 16, 0, 32) for kind in kinds for disks in (3, 6, 9)]
    loads = [(16, 0, 4), (16, 0, 320), (150, 8, 8), (150, 8, 128), (150, 8, 1280)]
    return by_disks + [Cell(kind, 3, *load) for kind in kinds for load in loads]


# --- Disks and servers ----------------------------------------------------------------------------


@contextlib.contextmanager
def slow_disks(directory, cell):
    words = [directory, cell.disks, cell.rate, cell.seek_ms]
    subprocess.run([DISKS, "up", *map(str, words)], check=True)
    try:
        yield [directory / f"d{number + 1}" for number in range(cell.disks)]
    finally:
        subprocess.run([DISKS, "down", directory], check=True)


def device_mib(disks):
    """Returns the MiB that were read from these disks and written to them."""
    read = written = 0
    for disk in disks:
        device = disk.stat().st_dev
        path = pathlib.Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat")
        fields = path.read_text().split()
        read, written = read + int(fields[2]), written + int(fields[6])
    return read * SECTOR_BYTES / MIB, written * SECTOR_BYTES / MIB


@contextlib.contextmanager
def evicting(disks):
    """Keeps the files on these disks out of the page cache."""
    ended = threading.Event()

    def evict():
        while not ended.wait(0.5):
            for path in (path for disk in disks for path in disk.rglob("*")):
                with contextlib.suppress(OSError), open(path, "rb") as file:
                    if os.fstat(file.fileno()).st_size >= MIB and path.suffix != ".redb":
                        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

    thread = threading.Thread(target=evict)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()


def start_cluster(arguments, base, disks, stack):
    """Starts the processes, and returns the gateways with the ports of their metrics."""
    ports = [free_port() for _ in range(len(disks) + 2)]
    gateways, founder = ports[-2:], ports[0]
    roles = [["om", "scm", "datanode"], *[["datanode"]] * (len(disks) - 1), *[["gateway"]] * 2]
    directories = [*(disk / "data" for disk in disks), *(base / str(port) for port in gateways)]
    joining = {"FERROZONE_PEERS": f"127.0.0.1:{founder + 2}", "FERROZONE_JOIN": JOIN_SECRET}

    servers = {}
    for port, own_roles, data in zip(ports, roles, directories):
        environment = {**ENVIRONMENT, **joining}
        environment["FERROZONE_NODE__ROLES"] = json.dumps([*own_roles, "admin"])
        if port == founder:
            environment["FERROZONE_METADATA_DIRS"] = json.dumps([str(base / "metadata")])
        command = [arguments.binary, "server", data, "--advertise", f"127.0.0.1:{port + 2}"]
        ready = lambda port=port: answers(f"http://127.0.0.1:{port + 1}/healthz/ready")
        servers[port] = Server(f"node-{port}", base / "log", command, port, ready, environment)
        stack.callback(servers[port].stop)
    return [(servers[port], port + 1) for port in gateways]


def start_server(arguments, base, disks, stack):
    port = free_port()
    command = [arguments.binary, "server", *disks]
    command += ["--s3-addr", f"127.0.0.1:{port}", "--admin-addr", f"127.0.0.1:{port + 1}"]
    ready = lambda: answers(f"http://127.0.0.1:{port + 1}/healthz/ready")
    server = Server("server", base / "log", command, port, ready, ENVIRONMENT)
    stack.callback(server.stop)
    return [(server, port + 1)]


def start_minio(arguments, base, disks, stack):
    port = free_port()
    command = [arguments.minio, "server", *disks, "--address", f"127.0.0.1:{port}"]
    command += ["--console-address", f"127.0.0.1:{port + 1}"]
    ready = lambda: answers(f"http://127.0.0.1:{port}/minio/health/cluster")
    server = Server("minio", base / "log", command, port, ready, ENVIRONMENT)
    stack.callback(server.stop)
    return [(server, None)]


STARTERS = {"cluster": start_cluster, "server": start_server, "minio": start_minio}


# --- Measuring ------------------------------------------------------------------------------------


def load(arguments, gateways, operation, clients, objects):
    """Returns the row of `ferrozone bench --json`."""
    endpoints = ",".join(f"http://127.0.0.1:{server.port}" for server, _ in gateways)
    command = [arguments.bench_binary or arguments.binary, "bench", operation, "--json", "--keep"]
    command += ["--sizes", f"{OBJECT_MIB}MiB", "--connections", str(clients)]
    command += ["--objects", str(objects), "--duration", arguments.duration]
    command += ["--endpoint", endpoints, "--payload", "unsigned", "--bucket", operation]
    keys = {"AWS_ACCESS_KEY_ID": ACCESS_KEY, "AWS_SECRET_ACCESS_KEY": SECRET_KEY}
    done = subprocess.run(command, env={**os.environ, **keys}, capture_output=True, text=True)
    if done.returncode not in (0, 1):
        raise RuntimeError(f"ferrozone bench: {done.stderr}")
    return json.loads(done.stdout)["cells"][0]


def turn_coding_off(arguments, admin_port):
    command = [arguments.binary, "admin", "coding", "set", "off"]
    command += ["--admin", f"http://127.0.0.1:{admin_port}"]
    keys = {"AWS_ACCESS_KEY_ID": ACCESS_KEY, "AWS_SECRET_ACCESS_KEY": SECRET_KEY}
    subprocess.run(command, env={**os.environ, **keys}, check=True, capture_output=True)


def replica_failures(gateways):
    """Returns how often the gateways gave up a replica in a write or read."""
    total = 0
    for _, port in gateways:
        with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics") as response:
            lines = response.read().decode().splitlines()
        counted = (line for line in lines if "_replica_failures_total" in line and line[0] != "#")
        total += sum(int(float(line.split()[-1])) for line in counted)
    return total


def measure(arguments, cell):
    """Returns the results of a cell, by the names of the table's columns."""
    with contextlib.ExitStack() as stack:
        base = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory(dir=arguments.dir)))
        disks = stack.enter_context(slow_disks(base / "disks", cell))
        gateways = STARTERS[cell.kind](arguments, base, disks, stack)
        if cell.kind != "minio":
            turn_coding_off(arguments, gateways[0][1])

        _, before = device_mib(disks)
        put = load(arguments, gateways, "put", cell.clients, 100_000)
        written = device_mib(disks)[1] - before
        result = {
            "put": put["mib_per_s"],
            "p99": put["latency_ms"]["p99"] / 1000,
            "written": written / max(put["operations"] * OBJECT_MIB, 1),
            "failures": put["failures_by_kind"],
        }

        if cell.clients <= GET_CLIENTS_MAX and not arguments.no_get:
            with evicting(disks):
                before, _ = device_mib(disks)
                get = load(arguments, gateways, "get", cell.clients, 64)
                read = device_mib(disks)[0] - before
            # Bytes that two clients got from one read of the disk count once.
            from_disks = min(1, read / max(get["operations"] * OBJECT_MIB, 1))
            result["get"] = get["mib_per_s"] * from_disks
            result["failures"] |= {f"GET {kind}": n for kind, n in get["failures_by_kind"].items()}

        result["memory"] = max(server.resident_mib() for server, _ in gateways)
        if cell.kind != "minio":
            result["excluded"] = replica_failures(gateways)
        for log in base.glob("*.log"):
            for line in log.read_text().splitlines():
                if "a replica failed" in line or " ERROR " in line:
                    say(line)
        return result


# --- The report -----------------------------------------------------------------------------------

HEAD = [
    "store",
    "disks",
    "clients",
    "PUT MiB/s (of limit)",
    "GET MiB/s (of limit)",
    "PUT p99 s",
    "written per byte",
    "failed",
    "replicas given up",
    "gateway's peak MiB",
]


def table_row(cell, result):
    def rate(operation, replicas):
        if operation not in result:
            return ""
        if replicas is None:
            return f"{result[operation]:.1f}"
        share = result[operation] * replicas / (cell.disks * cell.rate)
        return f"{result[operation]:.1f} ({math.floor(share * 100) / 100:.2f})"

    failed = ", ".join(f"{count} {kind}" for kind, count in result["failures"].items())
    fields = [
        cell.kind,
        f"{cell.disks} x `{cell.rate} {cell.seek_ms}`",
        str(cell.clients),
        rate("put", REPLICAS.get(cell.kind)),
        rate("get", 1),
        f"{result['p99']:.1f}",
        f"{result['written']:.2f}",
        failed or "0",
        str(result.get("excluded", "")),
        f"{result['memory']:.0f}",
    ]
    return "| " + " | ".join(fields) + " |"


PANEL_WIDTH, PANEL_HEIGHT, MARGIN = 300, 220, 36
LABELS = {
    "cluster": "Ferrozone, cluster",
    "server": "Ferrozone, one server",
    "minio": "MinIO, erasure code",
    "limit": "limit for 3 replicas",
}


def panel(left, title, results, axis):
    """Returns the SVG of PUT throughput against one field of the cells."""
    lines = {kind: {} for kind in LABELS}
    for cell, result in results.items():
        lines[cell.kind][getattr(cell, axis)] = result["put"]
        lines["limit"][getattr(cell, axis)] = cell.disks * cell.rate / 3
    steps = sorted(lines["limit"])
    top = max(rate for line in lines.values() for rate in line.values())
    width, bottom = PANEL_WIDTH - 2 * MARGIN, PANEL_HEIGHT - MARGIN

    def x(step):
        return round(left + MARGIN + width * steps.index(step) / max(len(steps) - 1, 1))

    def y(rate):
        return round(bottom - (bottom - MARGIN) * rate / top)

    parts = [f'<text class="title" x="{left + PANEL_WIDTH // 2}" y="16">{title}</text>']
    parts.append(f'<path class="axis" d="M{left + MARGIN} {bottom}h{width}"/>')
    parts += [f'<text x="{x(step)}" y="{bottom + 16}">{step} {axis}</text>' for step in steps]
    for kind, line in lines.items():
        points = [(x(step), y(rate), rate) for step, rate in sorted(line.items())]
        path = " ".join(f"{px},{py}" for px, py, _ in points)
        parts.append(f'<polyline class="{kind}" points="{path}"/>')
        if kind in ("cluster", "minio"):
            shift = 18 if kind == "cluster" else -7
            parts += [
                f'<text x="{px}" y="{py + shift}">{rate:.0f}</text>' for px, py, rate in points
            ]
    return parts


def plot(results):
    """Returns an SVG picture of PUT throughput against disks and against clients."""
    panels = [
        ("PUT MiB/s, 32 clients, disks of 16 MiB/s", "disks", {"rate": 16, "clients": 32}),
        ("3 disks of 16 MiB/s", "clients", {"rate": 16, "disks": 3}),
        ("3 disks of 150 MiB/s and 8 ms", "clients", {"rate": 150, "disks": 3}),
    ]
    parts = []
    for number, (title, axis, fixed) in enumerate(panels):
        chosen = {
            cell: result
            for cell, result in results.items()
            if cell.kind in LABELS and fixed.items() <= dataclasses.asdict(cell).items()
        }
        parts += panel(number * PANEL_WIDTH, title, chosen, axis) if chosen else []
    for number, (kind, label) in enumerate(LABELS.items()):
        left = 70 + 200 * number
        parts.append(f'<path class="{kind}" d="M{left} {PANEL_HEIGHT + 4}h24"/>')
        parts.append(f'<text class="key" x="{left + 30}" y="{PANEL_HEIGHT + 8}">{label}</text>')

    style = (
        "text{font:12px system-ui,sans-serif;fill:#333;text-anchor:middle}.title{font-weight:600}"
        ".key{text-anchor:start}path,polyline{fill:none;stroke:#999;stroke-width:2}"
        ".axis{stroke-width:1}.limit{stroke-width:1;stroke-dasharray:4}"
        ".cluster,.server{stroke:#2f6f4f}.cluster{stroke-dasharray:2}"
        "@media(prefers-color-scheme:dark){text{fill:#ddd}.cluster,.server{stroke:#5fb58a}}"
    )
    size = f"{len(panels) * PANEL_WIDTH} {PANEL_HEIGHT + 20}"
    return (
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {size}" role="img" '
        'aria-label="Throughput against disks and clients">'
        f"<style>{style}</style>{''.join(parts)}</svg>\n"
    )


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("cells", nargs="*", type=Cell.parse, metavar="CELL")
    parser.add_argument("--binary", default=ROOT / "target/release/ferrozone", help="the server")
    parser.add_argument("--bench-binary", help="the load generator [default: the server]")
    parser.add_argument("--minio", help="MinIO's program")
    parser.add_argument("--duration", default="30s", help="of the PUTs, and of the GETs")
    parser.add_argument("--no-get", action="store_true", help="measure only PUTs")
    parser.add_argument("--dir", default="/dev/shm", help="where the disks' images lie")
    parser.add_argument("--plot", type=pathlib.Path, help="write an SVG picture to this file")
    arguments = parser.parse_args()

    cells = arguments.cells or default_cells([*REPLICAS, *["minio"] * bool(arguments.minio)])
    if not arguments.minio and any(cell.kind == "minio" for cell in cells):
        parser.error("cells of MinIO need --minio")

    print("| " + " | ".join(HEAD) + " |\n|" + " --- |" * len(HEAD), flush=True)
    results = {}
    for cell in cells:
        results[cell] = measure(arguments, cell)
        print(table_row(cell, results[cell]), flush=True)
    if arguments.plot:
        arguments.plot.write_text(plot(results))

    # Overload may be refused with SlowDown. Anything else is a fault.
    ours = [result for cell, result in results.items() if cell.kind != "minio"]
    is_faulty = lambda result: (
        result["excluded"] or any("SlowDown" not in kind for kind in result["failures"])
    )
    return 1 if any(map(is_faulty, ours)) else 0


if __name__ == "__main__":
    sys.exit(main())
