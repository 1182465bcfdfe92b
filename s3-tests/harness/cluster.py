"""A cluster of processes on loopback, used like a single server.

The nodes form it as those of Compose and Helm do, by a shared secret and `--peers`. So the same
command starts a node for the first time, restarts it, and lets it rejoin with empty disks. Nodes
that a test adds later use a token.

Not here: nodes that a test starts with an operator's own command lines (`harness.joining`).
"""

import contextlib
import itertools
import json
import pathlib
import secrets

from harness.admin import admin, run
from harness.disk_set import DEADLINE_S, ferrozone
from harness.ports import free_ports, worker_number
from harness.server import Server, is_ready, merged
from harness.waiting import wait_until

GATEWAY = ("gateway", "admin")
DATANODE = ("datanode", "admin")
VOTER = ("om", "scm", *DATANODE)
ALL_ROLES = ("om", "scm", "datanode", *GATEWAY)
# The only voter of a cluster, for tests that stop any number of datanodes and still need a leader.
# Every voter has a datanode, so this node's is decommissioned before the others join.
SOLE_VOTER = ("om", "scm", "admin")

# Warnings expected in addition to those of a single server, because nodes that start together wait
# for one another.
EXPECTED_WARNINGS = [
    (r"waiting for the ozone manager", "a node that starts before there is a leader says so"),
    (
        r"peers::sender: a member is not accepting messages",
        "voters start and stop one after another",
    ),
    (
        r"raft: cannot campaign at term \d+ since there are still \d+ pending configuration",
        "after a kill, a voter applies the joins in its log again",
    ),
    (
        r"raft: stepped down to follower since quorum is not active",
        "the last voter to stop stands alone",
    ),
]


class Node(Server):
    """One process of a cluster. It keeps its ports when it restarts.

    With `disks` above 1 it has the directories d1, d2 and so on in place of `data`.
    """

    start_deadline_s = DEADLINE_S

    def __init__(self, directory, roles, config=None, environment=None, disks=1):
        self.name, self.roles = directory.name, roles
        [self.s3_port] = free_ports(1)
        self.admin_port = self.s3_port + 1
        self.internal = f"127.0.0.1:{self.s3_port + 2}"

        names = ["data"] if disks == 1 else [f"d{number + 1}" for number in range(disks)]
        self.disks = [directory / name for name in names]
        own = {
            "disks": list(map(str, self.disks)),
            "node": {"name": self.name, "roles": VOTER if roles == SOLE_VOTER else roles},
            "s3": {"address": f"127.0.0.1:{self.s3_port}"},
            "admin": {"address": f"127.0.0.1:{self.admin_port}"},
        }
        super().__init__(directory, merged(config or {}, own), environment)
        self.environment["FERROZONE_ADVERTISE"] = self.internal
        self.endpoint, self.admin = (f"http://{own[it]['address']}" for it in ("s3", "admin"))

    def directories(self):
        """The configuration names them, so that commands find them there too."""
        return []

    def operated_by(self):
        return ["--config", str(self.config_path)]

    def is_alive(self):
        return self.process is not None and super().is_alive()

    def is_ready(self, check="ready"):
        return is_ready(self.admin, check)

    def _ready_or_dead(self):
        return not self.is_alive() or self.is_ready()

    def wait_until_ready(self, check="ready"):
        is_settled = lambda: not self.is_alive() or self.is_ready(check)
        wait_until(f"the readiness of {self.name}", is_settled, DEADLINE_S)
        assert self.is_alive(), f"{self.name} ended at its start:\n{self.log()[-3000:]}"


def start_together(nodes, environment=None):
    for node in [node.launch(environment) for node in nodes]:
        node.wait_until_ready()


def kill_together(nodes):
    """Kills the nodes that run at the same moment, like a power cut."""
    running = [node for node in nodes if node.is_alive()]
    for node in running:
        node.process.kill()
    for node in running:
        node.process.wait(30)


class Cluster:
    """A node for each entry of `roles`, voters first. It runs during a `with` block.

    Clients use `gateway`, which also answers for the attributes of a `Server` that are not defined
    here. Parallel workers use different gateways. Commands go to `operated`, which a test changes
    before it kills that node.
    """

    def __init__(self, directory, config=None, environment=None, roles=None, disks=1):
        self.directory = self.data = pathlib.Path(directory)
        self.settings = config, environment, disks
        self.nodes, self.is_formed = [], False
        for node_roles in roles or [VOTER] * 3 + [GATEWAY] * 2:
            self.new_node(node_roles)

        shared = {
            "FERROZONE_PEERS": ",".join(node.internal for node in self.of_role("om")),
            "FERROZONE_JOIN": secrets.token_hex(32),
        }
        for node in self.nodes:
            node.environment |= shared

        gateways = self.of_role("gateway")
        self.gateway, self.operated = gateways[worker_number() % len(gateways)], self.nodes[0]

    def __getattr__(self, name):
        return getattr(self.gateway, name)

    def __enter__(self):
        return self.start()

    def __exit__(self, *_):
        self.end()

    def new_node(self, roles):
        """Adds a node to `nodes` without starting it."""
        # node1 is the default name, which a joined node replaces with its address.
        directory = self.directory / f"node{len(self.nodes) + 1 if self.nodes else 0}"
        self.nodes.append(Node(directory, roles, *self.settings))
        return self.nodes[-1]

    def of_role(self, role):
        return [node for node in self.nodes if role in node.roles]

    def named(self, name):
        """Returns the node with this name, or the one that has this `NODE:DISK`."""
        return next(node for node in self.nodes if node.name == name.split(":")[0])

    def operated_by(self):
        return self.operated.operated_by()

    def console(self):
        """Returns the URL of the gateway's web console."""
        return json.loads((self.gateway.data / "endpoints.json").read_text())["console"]

    def start(self, environment=None):
        """Starts all nodes and waits until they are ready. The first start forms the cluster."""
        with contextlib.ExitStack() as on_failure:
            on_failure.callback(self.end)
            if self.is_formed:
                start_together(self.nodes, environment)
            else:
                self.form(environment)
                self.is_formed = True
            on_failure.pop_all()
        return self

    def form(self, environment):
        voters = self.of_role("om")
        start_together(voters, environment)
        is_sole = voters[0].roles == SOLE_VOTER
        decommission = [voters[0], "disk", "drain", voters[0].name, "--force"]
        if is_sole:
            admin(*decommission)
        start_together(self.nodes[len(voters) :], environment)
        # Its first, empty container needs another datanode to move to.
        if is_sole:
            admin(*decommission, "--wait")
        self.wait_for_voters(voters)

    def token(self):
        """Returns the environment with which a new node joins."""
        made = ferrozone("cluster", "token", "--json", *self.operated_by())
        assert made.returncode == 0, made.stderr
        return {"FERROZONE_JOIN": json.loads(made.stdout)["token"]}

    def join(self, count, roles, environment=None):
        """Starts further nodes with a token, and returns them."""
        joining = self.token() | (environment or {})
        nodes = [self.new_node(roles) for _ in range(count)]
        start_together(nodes, joining)
        return nodes

    def ask(self, *words):
        """Returns the JSON output of a command. Retries, because an election may be in progress."""

        def output():
            done = run(self, *words, "--json")
            return done.returncode == 0 and done.stdout

        return json.loads(wait_until(" ".join(words), output, DEADLINE_S, 0.25))

    def status(self):
        return self.ask("status")

    def om_leader(self):
        def leader():
            members = self.ask("om", "members")["members"]
            return next((it["member"]["node"] for it in members if it["is_leader"]), None)

        return self.named(wait_until("a leader of OM", leader, DEADLINE_S, 0.25))

    def wait_for_voters(self, nodes):
        """Waits until OM and SCM each have one active voter on these nodes, and no other member."""
        expected = sorted((node.name, "voter", True) for node in nodes)

        def members(group):
            return sorted(
                (it["member"]["node"].split(":")[0], it["role"], it["is_leader"] or it["is_active"])
                for it in self.ask(group, "members")["members"]
            )

        is_complete = lambda: members("om") == members("scm") == expected
        wait_until(f"voters on {names_of(nodes)}", is_complete, DEADLINE_S, 0.25)

    def wait_for_redundancy(self):
        """Waits until each of three nodes has a voter and a replica of all data."""

        def is_spread():
            repair = self.ask("repair")
            return (
                self.status()["summary"].startswith(
                    ("Tolerates 1 stopped node", "No redundancy: several")
                )
                and not repair["under_replicated"]
                and not repair["misplaced"]
            )

        self.wait_for_voters(self.of_role("om"))
        wait_until("a replica of everything on each node", is_spread, DEADLINE_S, 0.25)

    def stop(self):
        """Stops the nodes like an operator, voters last. Each must exit with code 0."""
        for _, nodes in itertools.groupby(reversed(self.nodes), key=lambda node: node.roles):
            nodes = list(nodes)
            for node in nodes:
                node.process.terminate()
            for node in nodes:
                code = node.process.wait(40)
                assert code == 0, f"{node.name} ended with {code}:\n{node.log()[-3000:]}"

    def end(self):
        kill_together(self.nodes)

    kill = end

    def is_alive(self):
        return all(node.is_alive() for node in self.nodes)

    def log(self):
        return "".join(node.log() for node in self.nodes)

    def check_log(self, expected=()):
        for node in self.nodes:
            node.check_log([*(pattern for pattern, _ in EXPECTED_WARNINGS), *expected])


def names_of(nodes):
    return ",".join(node.name for node in nodes)
