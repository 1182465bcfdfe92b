#!/usr/bin/env python3
"""Measures long objects with the code 4+2 where disks or links are the limit, and counts the
requests that fail when the network is bad. Prints one line for each result.

    dev/bench/data_path.py disks --minio PATH      six hard disks, read once after a cold start
    dev/bench/data_path.py network --minio PATH    six nodes in network namespaces
    dev/bench/data_path.py three-nodes             their round trips, and links of 100 Mbit/s
    dev/bench/data_path.py beside                  uploads beside long or slow ones

Needs Linux, root, and what slow-disks/disks and slow-network/network need. It stops only processes
that it started.
"""

import argparse
import concurrent.futures
import contextlib
import http.client
import json
import os
import pathlib
import random
import subprocess
import tempfile
import threading
import time

from compare import ACCESS_KEY, MIB, ROOT, SECRET_KEY, Server
from disks import DISKS, ENVIRONMENT, STARTERS, device_mib

NETWORK = ROOT / "dev/bench/slow-network/network"
KEYS = {"AWS_ACCESS_KEY_ID": ACCESS_KEY, "AWS_SECRET_ACCESS_KEY": SECRET_KEY}
HOSTS = range(1, 7)
ALL_HOSTS = ",".join(map(str, HOSTS))
# The number of clients, the size of their objects in MiB, and how many of those are stored.
COLD_LOADS = [(16, 8, 256), (1, 64, 32)]
PUBLIC = json.dumps(
    {
        "Version": "2012-10-17",
        "Statement": [
            {
                "Effect": "Allow",
                "Principal": "*",
                "Action": "s3:*",
                "Resource": "arn:aws:s3:::box/*",
            }
        ],
    }
)


def run(*words, check=True):
    environment = {**os.environ, **KEYS}
    command = list(map(str, words))
    return subprocess.run(command, env=environment, check=check, capture_output=True, text=True)


def bench(arguments, endpoint, operation, size, clients, *limit, runner=()):
    """Returns the figures of `ferrozone bench`."""
    command = [*runner, arguments.binary, "bench", operation, "--json", "--sizes", size]
    command += ["--connections", clients, "--payload", "unsigned", "--endpoint", endpoint, *limit]
    done = run(*command, check=False)
    if done.returncode not in (0, 1) or not done.stdout:
        raise RuntimeError(f"ferrozone bench: {done.stderr}")
    return json.loads(done.stdout)["cells"][0]


def rate_of(cell):
    return f"{cell['mib_per_s']:.0f} MiB/s, failures: {cell['failures_by_kind'] or 0}"


# --- Cold disks -----------------------------------------------------------------------------------


def make_public_bucket(port):
    signed = ["curl", "--fail", "--retry", "20", "--retry-delay", "1", "--request", "PUT"]
    signed += ["--aws-sigv4", "aws:amz:us-east-1:s3", "--user", f"{ACCESS_KEY}:{SECRET_KEY}"]
    signed += ["--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]
    bucket = f"http://127.0.0.1:{port}/box"
    run(*signed, bucket)
    # MinIO has no such block.
    unblock = ["--data", "<PublicAccessBlockConfiguration/>", f"{bucket}?publicAccessBlock="]
    run(*signed, *unblock, check=False)
    run(*signed, "--data", PUBLIC, f"{bucket}?policy=")


def transfer(port, method, keys, clients, body=None):
    """Sends one request for each key, and returns the seconds that all took."""

    def send(key):
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port)) as connection:
            connection.request(method, f"/box/{key}", body)
            response, buffer = connection.getresponse(), bytearray(MIB)
            if response.status != 200:
                raise RuntimeError(f"{method} {key}: {response.read()}")
            while response.readinto(buffer):
                pass

    began = time.monotonic()
    with concurrent.futures.ThreadPoolExecutor(clients) as pool:
        list(pool.map(send, keys))
    return time.monotonic() - began


def measure_disks(arguments, kind, base):
    disks = [base / f"disks/d{number}" for number in HOSTS]
    names = {mib: [f"{mib}-{number}" for number in range(count)] for _, mib, count in COLD_LOADS}
    with contextlib.ExitStack() as rig:
        run(DISKS, "up", base / "disks", len(disks), 0, 0, "64G")
        rig.callback(run, DISKS, "down", base / "disks")

        with contextlib.ExitStack() as stack:
            [(server, _)] = STARTERS[kind](arguments, base, disks, stack)
            make_public_bucket(server.port)
            time.sleep(arguments.settle)
            for mib, keys in names.items():
                transfer(server.port, "PUT", keys, 4, os.urandom(mib * MIB))

        run(DISKS, "remount", base / "disks", 100, 8)
        [(server, _)] = STARTERS[kind](arguments, base, disks, rig)
        time.sleep(arguments.settle)
        for clients, mib, count in COLD_LOADS:
            keys = random.Random(1).sample(names[mib], count // 4)
            before, _ = device_mib(disks)
            seconds = transfer(server.port, "GET", keys, clients)
            served, read = len(keys) * mib, device_mib(disks)[0] - before
            figures = f"{served / seconds:.0f} MiB/s, {read / served:.2f} bytes read for each"
            print(f"{kind}: cold GET, {clients} x {mib} MiB: {figures}", flush=True)
        seconds = transfer(server.port, "PUT", range(8), 1, os.urandom(64 * MIB))
        print(f"{kind}: PUT, 1 x 64 MiB: {8 * 64 / seconds:.0f} MiB/s")
        print(f"{kind}: peak memory: {server.resident_mib():.0f} MiB", flush=True)


# --- Uploads beside others ------------------------------------------------------------------------


@contextlib.contextmanager
def server_on_disks(arguments, kind, base, count, rate, seek_ms):
    """Yields the port of a server with a public bucket."""
    with contextlib.ExitStack() as stack:
        run(DISKS, "up", base / "disks", count, rate, seek_ms, "16G")
        stack.callback(run, DISKS, "down", base / "disks")
        disks = [base / f"disks/d{number + 1}" for number in range(count)]
        [(server, _)] = STARTERS[kind](arguments, base, disks, stack)
        make_public_bucket(server.port)
        time.sleep(arguments.settle)
        yield server.port


@contextlib.contextmanager
def uploading(port, clients, mib, pause_s=0):
    """Keeps clients uploading, which pause after every 64 KiB. They begin one after the other."""
    ended, piece = threading.Event(), os.urandom(MIB // 16)

    def upload(number):
        ended.wait(number / clients * pause_s * 16 * mib / 2)
        while not ended.is_set():
            pieces = (piece for _ in range(16 * mib) if not ended.wait(pause_s))
            with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port)) as connection:
                connection.request("PUT", f"/box/{number}", pieces, {"Content-Length": mib * MIB})
                if not ended.is_set() and (status := connection.getresponse().status) != 200:
                    raise RuntimeError(f"an upload got {status}")

    with concurrent.futures.ThreadPoolExecutor(clients) as pool:
        uploads = pool.map(upload, range(clients))
        try:
            yield
        finally:
            ended.set()
        list(uploads)


def measure_beside(arguments, kind, base):
    def put(port, size, seconds):
        limit = ["--duration", f"{seconds}s", "--objects", 4]
        return bench(arguments, f"http://127.0.0.1:{port}", "put", size, 1, *limit)

    with server_on_disks(arguments, kind, base, 4, 100, 8) as port, uploading(port, 8, 64):
        latency = put(port, "4KiB", 15)["latency_ms"]
        figures = f"p50 {latency['p50']:.0f} ms, p99 {latency['p99']:.0f} ms"
        print(f"{kind}: PUT of 4 KiB beside 8 long ones, four hard disks: {figures}", flush=True)

    with server_on_disks(arguments, kind, base, 1, 0, 0) as port:
        before = put(port, "64MiB", 5)["mib_per_s"]
        with uploading(port, 200, 8, pause_s=0.5):
            time.sleep(32)
            beside = put(port, "64MiB", 10)["mib_per_s"]
        figures = (
            f"{beside:.0f} MiB/s, alone {before:.0f} and {put(port, '64MiB', 5)['mib_per_s']:.0f}"
        )
        print(f"{kind}: PUT of 64 MiB beside 200 at 128 KiB/s: {figures}", flush=True)


# --- The network ----------------------------------------------------------------------------------


def address(host):
    return f"10.77.0.{100 + host}"


class Hosts:
    """Servers and their clients, each in a network namespace."""

    def __init__(self, arguments, kind, base, stack, hosts=HOSTS):
        self.arguments = arguments
        self.rig = base / base.name
        self.tell("up", len(hosts))
        stack.callback(self.tell, "down")

        if kind == "server":
            voters, nodes = (",".join(map(address, part)) for part in (hosts[:3], hosts[3:]))
            init = ["cluster", "init", "--out", base / "cluster", "--tls", "false"]
            run(
                arguments.binary,
                *init,
                "--hosts",
                voters,
                *(["--datanodes", nodes] if nodes else []),
            )
        for host in hosts:
            if kind == "server":
                node = base / "cluster" / address(host)
                config = node / "node.toml"
                if nodes:
                    config.write_text(config.read_text().replace('"scm", ', '"scm", "datanode", '))
                command = [arguments.binary, "server", node / "data", "--config", config]
            else:
                drives = [f"http://{address(number)}:9000{base}/d{number}" for number in hosts]
                command = [arguments.minio, "server", *drives, "--address", ":9000"]
            command = [NETWORK, "run", self.rig, str(host), *command]
            server = Server(f"node-{host}", base / "log", command, 9000, lambda: True, ENVIRONMENT)
            stack.callback(server.stop)
        self.last_server = server

        path = "9001/healthz/ready" if kind == "server" else "9000/minio/health/cluster"
        wait = ["curl", "--fail", "--retry", "30", "--retry-delay", "1", "--retry-all-errors"]
        self.tell("run", 1, *wait, f"http://127.0.0.1:{path}")
        time.sleep(arguments.settle)

    def tell(self, verb, *words, check=True):
        return run(NETWORK, verb, self.rig, *words, check=check)

    def load(self, hosts, *words):
        """Returns the figures of a load on these hosts. `words` are those of `bench`."""
        endpoints = ",".join(f"http://{address(host)}:9000" for host in hosts)
        return bench(self.arguments, endpoints, *words, runner=[NETWORK, "run", self.rig, 0])

    def bench(self, operation, mib, clients, *limit):
        """Returns the rate and the failures of a load on the first host."""
        return rate_of(self.load([1], operation, f"{mib}MiB", clients, *limit))

    def pause(self, after_s, seconds):
        time.sleep(after_s)
        self.tell("loss", ALL_HOSTS, ALL_HOSTS, 100)
        time.sleep(seconds)
        self.tell("loss", ALL_HOSTS, ALL_HOSTS, 0)

    def seconds_to_name_cut(self):
        """Cuts one link, and returns how long status takes to name it."""
        self.tell("loss", 2, 5, 100)
        began = time.monotonic()
        status = [self.arguments.binary, "admin", "status", "--admin", "http://127.0.0.1:9001"]
        while "cannot be reached" not in self.tell("run", 1, *status, check=False).stdout:
            if time.monotonic() - began > 30:
                break
            time.sleep(0.5)
        self.tell("loss", 2, 5, 0)
        return time.monotonic() - began


def measure_network(arguments, kind, base):
    def report(what, result):
        print(f"{kind}: {what}: {result}", flush=True)

    with contextlib.ExitStack() as stack:
        hosts = Hosts(arguments, kind, base, stack)
        if kind == "server":
            report("status names a cut link, at most 30 s", f"{hosts.seconds_to_name_cut():.0f} s")

        # These come first, because TCP remembers the losses of the others.
        hosts.tell("delay", ALL_HOSTS, ALL_HOSTS, 10)
        limit = ["--duration", "6s", "--objects", 2]
        report("PUT, round trip 20 ms", hosts.bench("put", 64, 1, *limit))
        report("GET, round trip 20 ms", hosts.bench("get", 64, 1, *limit))

        hosts.tell("delay", ALL_HOSTS, ALL_HOSTS, 0)
        hosts.tell("link", ALL_HOSTS, 200, 20)
        with concurrent.futures.ThreadPoolExecutor() as pool:
            pool.submit(hosts.pause, 2, 2)
            report("6 PUTs, a pause of 2 s", hosts.bench("put", 16, 6, "--requests", 6))
        report("16 PUTs, queues of 20 ms", hosts.bench("put", 4, 4, "--requests", 16))
        hosts.tell("link", ALL_HOSTS, 200, 300)
        report("64 PUTs, queues of 300 ms", hosts.bench("put", 4, 64, "--requests", 64))

        hosts.tell("link", ALL_HOSTS, 0, 20)
        hosts.tell("delay", ALL_HOSTS, ALL_HOSTS, 10)
        with concurrent.futures.ThreadPoolExecutor() as pool:
            # The load first writes its objects, which must be coded.
            got = pool.submit(hosts.bench, "get", 64, 1, "--duration", "12s", "--objects", 1)
            time.sleep(6)
            hosts.last_server.process.kill()
            report("GET, a node dies soon after its start", got.result())


def measure_three_nodes(arguments, kind, base):
    with contextlib.ExitStack() as stack:
        hosts = Hosts(arguments, kind, base, stack, HOSTS[:3])
        hosts.tell("delay", "1,2,3", "1,2,3", 25)
        for operation in "head", "get", "put":
            limit = ["--requests", 20, "--objects", 2]
            cells = (hosts.load([host], operation, "4KiB", 1, *limit) for host in HOSTS[:3])
            trips = ", ".join(f"{cell['latency_ms']['p50'] / 50:.1f}" for cell in cells)
            print(f"{kind}: round trips of a {operation.upper()} at each node: {trips}", flush=True)

        hosts.tell("delay", "1,2,3", "1,2,3", 0)
        hosts.tell("link", "1,2,3", 100, 20)
        cell = hosts.load(HOSTS[:3], "get", "8MiB", 12, "--duration", "8s", "--objects", 6)
        print(f"{kind}: GET from all nodes, 100 Mbit/s: {rate_of(cell)}", flush=True)


RIGS = {
    "disks": measure_disks,
    "beside": measure_beside,
    "network": measure_network,
    "three-nodes": measure_three_nodes,
}


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("rig", choices=RIGS)
    parser.add_argument("--binary", default=ROOT / "target/release/ferrozone")
    parser.add_argument("--minio", help="MinIO's program, which is then measured too")
    parser.add_argument("--dir", default="/dev/shm", help="where the data lies")
    parser.add_argument("--settle", type=float, default=8, help="seconds to wait after a start")
    arguments = parser.parse_args()

    ENVIRONMENT["MINIO_STORAGE_CLASS_STANDARD"] = "EC:2"
    for kind in ["server", "minio"] if arguments.minio else ["server"]:
        with tempfile.TemporaryDirectory(dir=arguments.dir) as base:
            RIGS[arguments.rig](arguments, kind, pathlib.Path(base))


if __name__ == "__main__":
    main()
