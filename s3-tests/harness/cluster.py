"""A cluster of three meta nodes, three datanodes and two gateways on loopback, used like a single
server.

    dev/cluster_files.py init OUT --hosts ... --datanodes ... --gateways ...  one directory per node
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
import sys

from harness import server as servers
from harness.ports import free_ports, worker_number
from harness.server import Server, binary, default_config, is_plain, merged, to_toml
from harness.waiting import wait_until

METAS, DATANODES, GATEWAYS = 3, 3, 2
START_DEADLINE_S = 60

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


def cluster_files(*words):
    """Runs dev/cluster_files.py, which writes the files of nodes with fixed voters and roles."""
    script = pathlib.Path(__file__).resolve().parents[2] / "dev/cluster_files.py"
    subprocess.run([sys.executable, script, *words], check=True)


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
        cluster_files("init", self.directory / "cluster", *words)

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
            # Only gateways use the lists of tables.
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
        """Starts every process and waits until all are ready. If that fails, kills them all."""
        try:
            self.launch(environment)
            wait_until("the cluster's readiness", self._ready_or_dead, START_DEADLINE_S)
            ended = [node.name for node in self.nodes if not node.is_alive()]
            assert not ended, f"{ended} ended at their start:\n{self.log()[-3000:]}"
        except BaseException:
            self.end()
            raise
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
