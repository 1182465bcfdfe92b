#!/usr/bin/env python3
"""Starts the compose file, syncs a real tree with the aws cli, and kills one container after
another meanwhile.

    python3 s3-tests/faults/compose.py --binary target/release/ferrozone

First it checks the Dockerfile and the compose file: all copied files must be in a checkout, and
ports must be published on loopback by default. The test's image contains a binary that was built
outside, because compiling takes too long.

`harness.docker` provides the engine and the image. Then:

1. After `docker-compose up`, all containers must become healthy, and both gateways (the nodes with
   published ports) must lead to their console.
2. `aws s3 sync TREE s3://compose/N` through the first gateway, repeatedly under new prefixes.
   Meanwhile each container except that gateway is killed and started again. The next one is killed
   once the cluster reports that it is whole. The same is done through the second gateway while the
   first is killed. No sync may fail.
3. Every prefix is downloaded through the gateway that did not write it, and compared byte by byte.
4. All containers are killed at once and started again. One prefix is read back.
5. The first node loses its volume. It must join again, and serve that prefix.
6. A new cluster is started with `docker-compose.om-groups.yml` too. Steps 2 to 4 are repeated with
   a bucket of its second OM group and that group's containers. Another `up` must add no group.

Prints `compose test: ok` at the end. It fails if it takes longer than `--deadline`.
"""

import argparse
import filecmp
import json
import os
import pathlib
import random
import re
import shutil
import signal
import ssl
import sys
import tempfile
import threading
import time
import urllib.error
import urllib.request

ROOT = pathlib.Path(__file__).resolve().parent.parent.parent
sys.path.insert(0, str(ROOT / "s3-tests"))

from harness import docker  # noqa: E402
from harness.docker import run  # noqa: E402

BUCKET = "compose"
# Not the usual address of loopback, where any other server may have taken port 9003.
BIND = "127.0.0.2"
GATEWAYS = {
    "node1": (f"http://{BIND}:9000", f"https://{BIND}:9001"),
    "node2": (f"http://{BIND}:9010", f"https://{BIND}:9011"),
}
# The containers that are killed while the tree is synced through a gateway.
KILLED = {"node1": ["node2", "node3", "node4"], "node2": ["node1"]}
OTHER = {"node1": "node2", "node2": "node1"}
SECOND_GROUP = ["node5", "node6", "node7"]
UP_DEADLINE_S = 120
HEALTHY_DEADLINE_S = 60
# How long a killed container stays down: longer than a request may take, but too short for a
# datanode to count as dead.
DOWNTIME_S = 2
# Maximum number of log entries that a Raft member may be behind its leader and still count as up to
# date.
LAG_MAX = 2000
# The admin port and the console have the cluster's own certificate.
BROWSER = urllib.request.build_opener(
    urllib.request.ProxyHandler({}),
    urllib.request.HTTPSHandler(context=ssl._create_unverified_context()),
)


def say(text):
    print(text, flush=True)


def wait_until(what, deadline_s, lacks, pause_s=0.25):
    """Waits until `lacks` returns nothing that is missing."""
    end = time.monotonic() + deadline_s
    while missing := lacks():
        if time.monotonic() > end:
            raise SystemExit(f"{what} did not come about within {deadline_s} s: {missing}")
        time.sleep(pause_s)


class Cluster:
    """The compose file's services."""

    FILES = "docker-compose.yml"
    NODES = 4

    def __init__(self, directory):
        self.directory = directory
        self.project = f"ferrozone-test-{os.getpid()}"
        self.command = docker.compose_command()

    def compose(self, *words, check=True):
        environment = {**os.environ, "FERROZONE_BIND": BIND, "COMPOSE_FILE": self.FILES}
        words = [*self.command, "-p", self.project, *words]
        return run(*words, check=check, cwd=ROOT, env=environment)

    def container(self, service):
        return self.compose("ps", "-q", service).stdout.strip()

    def is_ready(self, service):
        try:
            with BROWSER.open(f"{GATEWAYS[service][1]}/healthz/ready", timeout=2) as answer:
                return answer.status == 200
        except urllib.error.URLError, OSError:
            return False

    def wait_ready(self, service, deadline_s=UP_DEADLINE_S):
        wait_until(
            f"{service} ready", deadline_s, lambda: not self.is_ready(service) and "it is not"
        )

    def wait_healthy(self, is_new=False):
        """Waits until the cluster's own status shows every node in service."""
        gateway = self.container("node1")

        def lacks():
            words = ["status", "--data-dir", "/data", "--json"]
            told = run("docker", "exec", gateway, "ferrozone", *words, check=False)
            if told.returncode != 0:
                return told.stderr.strip() or "no answer"
            for service in GATEWAYS:
                if not self.is_ready(service):
                    return f"{service} is not ready"
            status = json.loads(told.stdout)
            if is_new and not (status.get("tolerance") or {}).get("stopped_nodes"):
                return f"no node may fail yet: {status.get('summary')}"
            return unhealthy_reason(status, self.NODES)

        wait_until("a whole cluster", HEALTHY_DEADLINE_S, lacks)

    def check_consoles_and_health_checks(self):
        for s3, _ in GATEWAYS.values():
            visit = urllib.request.Request(s3, headers={"Accept": "text/html"})
            with BROWSER.open(visit, timeout=30) as page:
                console = f"{s3[:-1]}3/".replace("http:", "https:")
                assert page.url == console and b"<html" in page.read(), page.url

        containers = [self.container(name) for names in KILLED.values() for name in names]
        words = ["docker", "inspect", "--format", "{{.State.Health.Status}}", *containers]
        wait_until(
            "the health checks of all containers",
            HEALTHY_DEADLINE_S,
            lambda: set(run(*words).stdout.split()) - {"healthy"},
        )

    def replace_volume(self, service):
        run("docker", "rm", "--force", self.container(service))
        run("docker", "volume", "rm", f"{self.project}_{service}")
        self.compose("up", "-d", "--no-build")
        self.wait_ready(service)

    def credentials(self):
        text = self.compose("exec", "-T", "node1", "cat", "/data/credentials.json").stdout
        return json.loads(text)

    def logs(self):
        return self.compose("logs", "--no-color", "--tail", "60", check=False).stdout


class TwoGroups(Cluster):
    """The services of both compose files."""

    FILES = "docker-compose.yml:docker-compose.om-groups.yml"
    NODES = 7

    def om_group(self, *words):
        return self.compose("exec", "-T", "node1", "ferrozone", "admin", "om-group", *words).stdout

    def up(self):
        """Starts what does not run, and returns the groups once all is well."""
        self.compose("up", "-d", "--no-build")
        adding = self.compose("ps", "-a", "-q", "add-group").stdout.strip()
        words = ["docker", "inspect", "--format", "{{.State.Status}} {{.State.ExitCode}}", adding]
        lacks = lambda: {run(*words).stdout.strip()} - {"exited 0"}
        wait_until("the end of add-group", UP_DEADLINE_S, lacks)
        self.wait_healthy(is_new=True)
        return json.loads(self.om_group("list", "--json"))


def unhealthy_reason(status, nodes):
    """Returns what is missing according to the cluster's status, or nothing if the cluster is
    whole.
    """
    groups = {name: status[name] for name in ("om_group", "scm_group")}
    groups |= {f"om{it['id']}": it["raft"] for it in status.get("om_groups", [])}
    for name, group in groups.items():
        if not group or not group["leader"]:
            return f"{name} has no leader"
        if len(group["members"]) != 3:
            return f"{name} has {len(group['members'])} members"
        for info in group["members"]:
            is_leader = info["member"]["raft_id"] == group["leader"]
            is_caught_up = (
                info["is_active"] and (info["match_index"] or 0) + LAG_MAX >= group["commit_index"]
            )
            if not (is_leader or is_caught_up):
                return f"{name}: {info['member']['node']} is away or behind"
    if len(status["datanodes"]) != nodes:
        return f"there are {len(status['datanodes'])} datanodes"
    silent = [one["node"] for one in status["datanodes"] if one["liveness"] != "live"]
    return silent and f"{silent} are not live"


class Aws:
    """The aws cli without retries, so that every failed request fails the test."""

    def __init__(self, directory, endpoint, credentials):
        kept = {
            name: value
            for name, value in os.environ.items()
            if not name.startswith(("AWS_", "FERROZONE_"))
        }
        self.directory = directory
        self.environment = {
            **kept,
            "LC_ALL": "C.UTF-8",
            "AWS_ACCESS_KEY_ID": credentials["access_key"],
            "AWS_SECRET_ACCESS_KEY": credentials["secret_key"],
            "AWS_DEFAULT_REGION": "us-east-1",
            "AWS_ENDPOINT_URL": endpoint,
            "AWS_CONFIG_FILE": str(directory / "no-config"),
            "AWS_SHARED_CREDENTIALS_FILE": str(directory / "no-credentials"),
            "AWS_MAX_ATTEMPTS": "1",
        }

    def do(self, *words, check=True):
        return run("aws", "s3", *words, check=check, env=self.environment, cwd=self.directory)

    def read_back(self, prefix, tree):
        got = self.directory / "got"
        self.do("sync", f"s3://{BUCKET}/{prefix}", got, "--only-show-errors")
        told = compare(tree, got)
        shutil.rmtree(got)
        return told


def gather(tree, files, total):
    """Fills the tree with this repository's sources and then with generated files until it is large
    enough.
    """
    count, held = 0, 0
    listed = run("git", "ls-files", "-z", cwd=ROOT).stdout.split("\0")
    for name in filter(None, listed):
        source, target = ROOT / name, tree / "sources" / name
        if source.is_file():
            target.parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(source, target)
            count, held = count + 1, held + source.stat().st_size

    rng = random.Random(1)
    while count < files or held < total:
        length = rng.choice([0, 10, 5000, 300_000, 9 << 20] if held < total else [0, 10, 5000])
        target = tree / f"made/{count % 13}/file {count}.bin"
        target.parent.mkdir(parents=True, exist_ok=True)
        target.write_bytes(rng.randbytes(length))
        count, held = count + 1, held + length
    return f"{count} files, {held >> 20} MiB"


def compare(tree, got):
    wanted = {path.relative_to(tree) for path in tree.rglob("*") if path.is_file()}
    found = {path.relative_to(got) for path in got.rglob("*") if path.is_file()}
    if wanted != found:
        raise SystemExit(
            f"missing {sorted(wanted - found)[:5]}, extra {sorted(found - wanted)[:5]}"
        )
    for path in wanted:
        if not filecmp.cmp(tree / path, got / path, shallow=False):
            raise SystemExit(f"{path} differs")
    return f"{len(wanted)} files equal"


class Syncs:
    """Syncs the tree under one new prefix after another until `finish` is called."""

    def __init__(self, aws, tree, name):
        self.aws = aws
        self.tree = tree
        self.name = name
        self.prefixes = []
        self.failure = None
        self.is_enough = threading.Event()
        self.thread = threading.Thread(target=self._work, daemon=True)
        self.thread.start()

    def _work(self):
        while not self.is_enough.is_set():
            prefix = f"{self.name}/{len(self.prefixes)}"
            outcome = self.aws.do(
                "sync", self.tree, f"s3://{BUCKET}/{prefix}", "--only-show-errors", check=False
            )
            if outcome.returncode != 0:
                errors = outcome.stderr.strip().splitlines()
                self.failure = (
                    f"the sync of prefix {prefix} met {len(errors)} errors, first: {errors[:1]}"
                )
                return
            self.prefixes.append(prefix)

    def check(self):
        if self.failure:
            raise SystemExit(f"while one container at a time was away, {self.failure}")

    def finish(self):
        """Waits for the running sync and returns all prefixes."""
        self.is_enough.set()
        self.thread.join()
        self.check()
        return self.prefixes


def kill_in_turn(cluster, services, syncs):
    """Kills one container after another while the tree is synced."""
    for service in services:
        container = cluster.container(service)
        killed = time.monotonic()
        run("docker", "kill", container)
        # This is the length of the outage. It does not wait for a condition.
        time.sleep(DOWNTIME_S)
        run("docker", "start", container)
        cluster.wait_healthy()
        syncs.check()
        say(
            f"killed {service}: whole again after {time.monotonic() - killed:.1f} s, "
            f"{len(syncs.prefixes)} syncs done"
        )


def check_files():
    """Checks that any builder can build the image from a checkout, and that by default only
    loopback is served.
    """
    for number, line in enumerate((ROOT / "Dockerfile").read_text().splitlines(), 1):
        words = line.split()
        if words[:1] not in (["COPY"], ["ADD"]) or any(
            word.startswith("--from=") for word in words
        ):
            continue
        for source in [word for word in words[1:-1] if not word.startswith("--")]:
            if not run("git", "ls-files", "--", source, cwd=ROOT).stdout:
                raise SystemExit(
                    f"Dockerfile:{number}: a checkout has no {source}, "
                    "and the older builder builds every stage"
                )

    for number, line in enumerate((ROOT / "docker-compose.yml").read_text().splitlines(), 1):
        for port in re.findall(r'"([^"]*\d+:\d+)"', line):
            if not port.startswith("${FERROZONE_BIND:-127.0.0.1}:"):
                raise SystemExit(
                    f"docker-compose.yml:{number}: {port} is open to the network without being told"
                )


def test_two_groups(cluster, tree):
    assert [sorted(group["members"]) for group in cluster.up()[1:]] == [SECOND_GROUP]
    writer, reader = (
        Aws(cluster.directory, s3, cluster.credentials()) for s3, _ in GATEWAYS.values()
    )
    cluster.om_group("close", "0")
    writer.do("mb", f"s3://{BUCKET}")

    syncs = Syncs(writer, tree, "groups")
    kill_in_turn(cluster, SECOND_GROUP, syncs)
    prefixes = syncs.finish()

    cluster.compose("kill")
    assert [group["buckets"] for group in cluster.up()] == [0, 1]
    for prefix in prefixes:
        told = reader.read_back(prefix, tree)
    say(f"from the second OM group: {told} in each of {len(prefixes)} prefixes")


def test(arguments, directory):
    check_files()
    assert shutil.which("aws"), "the aws command is needed"
    tree = directory / "tree"
    say(f"gather a tree: {gather(tree, arguments.files, arguments.megabytes << 20)}")

    with docker.engine():
        docker.build_images(arguments.binary)
        cluster = Cluster(directory)
        try:
            cluster.compose("up", "-d", "--no-build")
            for service in GATEWAYS:
                cluster.wait_ready(service)
            cluster.wait_healthy(is_new=True)
            cluster.check_consoles_and_health_checks()
            say("up")

            credentials = cluster.credentials()
            aws = {
                service: Aws(directory, s3, credentials) for service, (s3, _) in GATEWAYS.items()
            }
            aws["node1"].do("mb", f"s3://{BUCKET}")

            for through, services in KILLED.items():
                syncs = Syncs(aws[through], tree, through)
                kill_in_turn(cluster, services, syncs)
                prefixes = syncs.finish()
                say(
                    f"{len(prefixes)} syncs through {through} without an error while "
                    f"{len(services)} containers were killed in turn"
                )

                for prefix in prefixes:
                    told = aws[OTHER[through]].read_back(prefix, tree)
                say(
                    f"downloaded through {OTHER[through]}: "
                    f"{told} in each of {len(prefixes)} prefixes"
                )

            everything = [
                cluster.container(service) for services in KILLED.values() for service in services
            ]
            run("docker", "kill", *everything)
            run("docker", "start", *everything)
            for service in GATEWAYS:
                cluster.wait_ready(service)
            cluster.wait_healthy()
            say(f"after all were killed at once: {aws['node1'].read_back(prefixes[0], tree)}")

            cluster.replace_volume("node1")
            say(f"after node1 lost its volume: {aws['node1'].read_back(prefixes[0], tree)}")

            cluster.compose("down", "-v", "--timeout", "3")
            cluster = TwoGroups(directory)
            test_two_groups(cluster, tree)
        except BaseException:
            say(cluster.logs())
            raise
        finally:
            cluster.compose("down", "-v", "--timeout", "3", check=False)
    say("compose test: ok")


def stop_at(deadline_s):
    """Ends the test and everything it started after the deadline."""

    def stop(*_):
        raise SystemExit(f"not done within {deadline_s} s")

    signal.signal(signal.SIGALRM, stop)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("told to end"))
    signal.alarm(deadline_s)


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--binary", type=pathlib.Path, required=True)
    parser.add_argument("--files", type=int, default=1500)
    parser.add_argument("--megabytes", type=int, default=150)
    parser.add_argument(
        "--dir", type=pathlib.Path, help="a directory with room; a temporary one when absent"
    )
    parser.add_argument("--deadline", type=int, default=900, metavar="SECONDS")
    arguments = parser.parse_args()

    stop_at(arguments.deadline)
    directory = (arguments.dir or pathlib.Path(tempfile.mkdtemp(prefix="compose-test-"))).resolve()
    directory.mkdir(parents=True, exist_ok=True)
    try:
        test(arguments, directory)
    finally:
        if not arguments.dir:
            shutil.rmtree(directory, ignore_errors=True)


if __name__ == "__main__":
    sys.exit(main())
