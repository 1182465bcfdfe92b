"""A cluster of three meta nodes, three datanodes and two gateways on loopback, used like a single
server.

    OUT = ferrozone cluster init --hosts ... --datanodes ... --gateways ...   one directory per node
    every process:  ferrozone server DIRECTORY/data/NODE --config OUT/NODE/node.toml

`start` starts all processes, `kill` kills all of them at once, and `stop` stops gateways first and
meta nodes last. A test uses one gateway. Parallel workers use different ones. The tests themselves
are the same as for one process.
"""

import itertools
import json
import os
import pathlib
import signal
import subprocess

from harness import server as servers
from harness.ports import free_ports, worker_number
from harness.server import Server, binary, default_config, is_plain, merged, to_toml
from harness.waiting import wait_until

METAS, DATANODES, GATEWAYS = 3, 3, 2
START_DEADLINE_S = 60

# Tests that need a single server process: a part of their name, and the reason.
ONE_PROCESS_ONLY = [
    ("deploy/", "starts the servers and clusters that it needs"),
    ("test_console", "starts what it needs; the tests' clusters have no console.address"),
    ("test_clock.py", "gives the one server a wrong clock; several voters compare their clocks"),
    (
        "test_quotas.py",
        "sets quotas with `ferrozone sh`, which finds the one server by its data directory",
    ),
    (
        "test_credentials.py",
        "starts one server, because each process counts wrong signatures for itself",
    ),
    (
        "test_crash.py",
        "a failpoint aborts the process that comes to it; crashes in clusters are the simulator's",
    ),
    (
        "test_damage.py",
        "damages the one copy there is; a cluster repairs such damage from the others",
    ),
    (
        "test_repair.py",
        "starts the clusters that it needs, and single servers for what they must refuse",
    ),
    ("test_restore.py", "restores single servers in place, and starts the clusters that it needs"),
    ("test_scrub.py", "damages the one copy there is, or starts the clusters that it needs"),
    ("test_revocation.py", "starts the cluster that it needs"),
    ("test_temporary.py", "starts the servers that it needs"),
    ("test_erasure_coding.py", "starts the servers and clusters that it needs"),
    ("test_delivery.py", "starts the servers and clusters that it needs"),
    ("test_brokers.py", "a gateway talks to a broker in the same way in a cluster"),
    ("test_disk_set.py", "starts the servers that it needs"),
    ("test_upgrade.py", "opens the directories of single servers, or starts its own cluster"),
    ("test_slow_disks.py", "starts the clusters that it needs"),
    ("test_rewrite.py", "mounts a file system for the one disk there is"),
    ("test_rebuild.py", "only a sole voter rebuilds its state; starts the cluster that it needs"),
    ("test_damaged_pages.py", "damages the databases of the one server there is"),
    (
        "test_disk.py",
        "fills or damages the one disk there is; a cluster serves on, as `cargo xtask chaos` shows",
    ),
    (
        "test_damaged_log.py",
        "damages the log of a group with one voter; with more, the node is replaced",
    ),
    (
        "test_flood.py",
        "floods the one process whose connections, disks and logs share its open files",
    ),
    ("test_foreign_data.py", "prepares the data directory of the one server there is"),
    (
        "::test_all_attacks_at_once",
        "also attacks the console, which the tests' clusters do not have",
    ),
    (
        "::test_strangers_hold_little_memory",
        "takes minutes, and a gateway has the same budgets in a cluster",
    ),
    (
        "::test_nobody_gets_all_connections",
        "a gateway counts its connections in the same way in a cluster",
    ),
    ("test_https.py", "gives the one server certificates of its own and changes them"),
    (
        "::test_credentials_are_generated_told_once_and_kept",
        "`cluster init` draws a cluster's credentials",
    ),
    ("::test_other_users_read_nothing", "the harness makes the directory above those of the nodes"),
    (
        "::test_shutdown_finishes_what_runs",
        "sends SIGTERM to the process that serves and looks at its exit code",
    ),
    (
        "::test_another_cluster_key_loses_nothing",
        "takes the key file of the one server away; nodes of a cluster need the same",
    ),
    (
        "::test_a_log_that_cannot_be_written_stops_nothing",
        "takes the log away from the one server there is",
    ),
    ("::test_a_missing_directory_is_not_begun_anew", "takes the one server's directories away"),
    (
        "::test_a_data_directory_is_not_begun_anew_beside_its_metadata",
        "takes the one server's directories away",
    ),
    (
        "::test_an_unknown_key_names_the_nearest",
        "starts `ferrozone server` without a cluster's files",
    ),
    ("::test_a_wrong_value_is_refused", "starts `ferrozone server` without a cluster's files"),
    (
        "::test_a_lock_that_ended_in_a_jump_of_the_clock",
        "changes the clock file of the one OM; several voters compare their clocks",
    ),
    (
        "::test_a_bucket_link_is_judged",
        "makes links with `ferrozone sh`, which finds the one server by its data directory",
    ),
    (
        "::test_a_move_loses_nothing",
        "makes a link with `ferrozone sh`, which finds the one server by its data directory",
    ),
    (
        "::test_two_servers_on_one_directory_are_refused",
        "starts a second server on the data of the first",
    ),
    (
        "::test_a_directory_that_cannot_be_made_is_refused",
        "starts `ferrozone server` without a cluster's files",
    ),
]

# Warnings expected in addition to those of a single server, because nodes that start together wait
# for one another.
EXPECTED_WARNINGS = [
    (r"waiting for the ozone manager", "a node that starts before there is a leader says so"),
    (r"peers::sender: a member takes no messages", "meta nodes start and stop one after another"),
    (
        r"raft: stepped down to follower since quorum is not active",
        "the last meta node to stop stands alone",
    ),
]


def reason_for_one_process(test):
    """Returns why a test needs a single server process, or None if it does not."""
    return next((reason for part, reason in ONE_PROCESS_ONLY if part in test), None)


class Node:
    """One process of the cluster."""

    def __init__(self, role, first_port):
        self.role = role
        self.s3, self.admin, self.internal = (
            f"127.0.0.1:{first_port + offset}" for offset in range(3)
        )
        self.name = f"127.0.0.1-{first_port + 2}"
        self.process = None

    def is_alive(self):
        return self.process is not None and self.process.poll() is None

    def is_ready(self):
        return servers.is_ready(f"http://{self.admin}")


class Cluster(Server):
    """A cluster that can be started, stopped or killed, and started again on the same
    directories.
    """

    def __init__(self, directory, config=None, environment=None, roles=None):
        self.directory = pathlib.Path(directory)
        self.directory.mkdir(parents=True, exist_ok=True)
        self.data = self.directory / "data"
        self.log_path = self.directory / "server.log"
        self.out_path = self.directory / "server.out"
        self.environment = {
            "FERROZONE_ROOT_USER": servers.ROOT_ACCESS_KEY,
            "FERROZONE_ROOT_PASSWORD": servers.ROOT_SECRET_KEY,
            **(environment or {}),
        }

        roles = roles or ["meta"] * METAS + ["datanode"] * DATANODES + ["gateway"] * GATEWAYS
        self.nodes = [Node(role, port) for role, port in zip(roles, free_ports(len(roles)))]
        self.init()
        self.configure(merged(default_config(), config or {}))

        gateways = self.of_role("gateway")
        gateway = gateways[worker_number() % len(gateways)]
        self.endpoint, self.admin = f"http://{gateway.s3}", f"http://{gateway.admin}"

    def of_role(self, role):
        return [node for node in self.nodes if node.role == role]

    def console(self):
        """Returns the URL of a gateway's web console. Needs a `console.address` in the
        configuration.
        """
        return json.loads(
            (self.data / self.of_role("gateway")[0].name / "endpoints.json").read_text()
        )["console"]

    def init(self):
        def listed(role):
            return ",".join(node.internal for node in self.of_role(role))

        words = [
            "--hosts",
            listed("meta"),
            "--datanodes",
            listed("datanode"),
            "--gateways",
            listed("gateway"),
        ]
        made = subprocess.run(
            [binary(), "cluster", "init", *words, "--out", str(self.directory / "cluster")],
            capture_output=True,
            text=True,
        )
        assert made.returncode == 0, f"cluster init: {made.stderr}"

    def config_file(self, node):
        return self.directory / "cluster" / node.name / "node.toml"

    def operated_by(self):
        """Names a meta node, which has no gateway of its own."""
        return ["--config", str(self.config_file(self.nodes[0]))]

    def served_by(self):
        gateway = self.of_role("gateway")[0]
        data = self.data / gateway.name
        return ["--config", str(self.config_file(gateway)), "--data-dir", str(data)]

    def configure(self, config):
        """Passes the keys of sections as environment variables and writes the rest into the nodes'
        files.
        """
        for section, keys in config.items():
            if isinstance(keys, dict):
                for key, value in keys.items():
                    self.environment[f"FERROZONE_{section}__{key}".upper()] = to_toml({"v": value})[
                        4:
                    ].strip()
        above = to_toml({name: value for name, value in config.items() if is_plain(value)})
        below = to_toml(
            {
                name: value
                for name, value in config.items()
                if isinstance(value, list) and not is_plain(value)
            }
        )
        for node in self.nodes:
            file = self.config_file(node)
            # The gateways create users and buckets.
            end = below if node.role == "gateway" else ""
            file.write_text(above + file.read_text() + end)

    def launch(self, environment=None):
        """Starts every process without waiting."""
        for node in self.nodes:
            self.launch_node(node, environment)
        return self

    def launch_node(self, node, environment=None):
        """Starts a node's process without waiting."""
        inherited = {
            k: v
            for k, v in os.environ.items()
            if not k.startswith(("FERROZONE_", "MINIO_", "AWS_"))
        }
        data = self.data / node.name
        data.mkdir(parents=True, exist_ok=True)
        with open(self.log_path, "ab") as log, open(self.out_path, "ab") as out:
            node.process = subprocess.Popen(
                [binary(), "server", str(data), "--config", str(self.config_file(node))],
                stdin=subprocess.DEVNULL,
                stdout=out,
                stderr=log,
                env={**inherited, **self.environment, **(environment or {})},
            )

    def start(self, environment=None):
        """Starts every process and waits until all are ready."""
        self.launch(environment)
        wait_until("the cluster's readiness", self._ready_or_dead, START_DEADLINE_S)
        ended = [node.name for node in self.nodes if not node.is_alive()]
        assert not ended, f"{ended} ended at their start:\n{self.log()[-3000:]}"
        return self

    def try_start(self, environment=None):
        self.launch(environment)
        wait_until("the cluster to be ready or to end", self._ready_or_dead, START_DEADLINE_S)
        return self.is_alive()

    def _ready_or_dead(self):
        return not self.is_alive() or all(node.is_ready() for node in self.nodes)

    def kill(self):
        """Kills all processes at once, like a power cut."""
        for node in self.nodes:
            node.process.send_signal(signal.SIGKILL)
        for node in self.nodes:
            node.process.wait(30)

    def stop(self):
        """Stops the nodes like an operator, gateways first. Each process must end by itself with
        exit code 0.
        """
        for _, nodes in itertools.groupby(reversed(self.nodes), key=lambda node: node.role):
            nodes = list(nodes)
            for node in nodes:
                node.process.send_signal(signal.SIGTERM)
            for node in nodes:
                code = node.process.wait(40)
                assert code == 0, (
                    f"{node.name} ({node.role}) ended with {code} after SIGTERM:\n"
                    f"{self.log()[-3000:]}"
                )

    def end(self):
        """Kills all processes that still run."""
        for node in self.nodes:
            if node.is_alive():
                node.process.kill()
                node.process.wait(30)

    def is_alive(self):
        """Returns whether every process runs."""
        return all(node.is_alive() for node in self.nodes)

    def expected_warnings(self):
        return [*super().expected_warnings(), *EXPECTED_WARNINGS]
