"""A joined cluster on loopback with several OM groups, used like a single server.

The nodes of group 0 have all roles. The others are only gateways unless a test says otherwise, so
stopping one of their groups takes no data away.
"""

import contextlib
import json
import signal

from harness.admin import admin, run
from harness.clients import client_of, fresh_name
from harness.cluster import ALL_ROLES, GATEWAY, Cluster, names_of, start_together
from harness.disk_set import DEADLINE_S
from harness.waiting import wait_until

# A group stops before the gateways of other nodes.
EXPECTED_WARNINGS = [
    r"an OM group stopped responding|could not end the session|OM to end the session"
]


class GroupedStore(Cluster):
    """A store whose group N has `sizes[N]` nodes.

    `groups[N]` lists the nodes on which group N was founded. Clients and commands use the first
    node, and all others join it with a token.
    """

    def __init__(self, directory, sizes=(1, 1, 1), config=None, environment=None, roles=GATEWAY):
        super().__init__(directory, config, environment, [ALL_ROLES])
        self.sizes, self.roles, self.groups = sizes, roles, []
        [self.first] = self.nodes
        self.data = self.first.data
        del self.first.environment["FERROZONE_PEERS"], self.first.environment["FERROZONE_JOIN"]

    def start(self, environment=None):
        """Starts all nodes and waits until all groups serve. The first start founds them."""
        with contextlib.ExitStack() as on_failure:
            on_failure.callback(self.end)
            super().start(environment).wait_for_groups()
            on_failure.pop_all()
        return self

    def form(self, environment):
        start_together(self.nodes, environment)
        self.s3 = client_of(self)
        self.groups.append([self.first, *self.join(self.sizes[0] - 1, ALL_ROLES)])
        has_voters = lambda: [len(it["members"]) for it in self.listed()] == [self.sizes[0]]
        wait_until("the voters of group 0", has_voters, DEADLINE_S, 0.2)
        if "om" in self.roles:
            admin(self, "om-group", "move", "0", "--nodes", names_of(self.groups[0]))
        for size in self.sizes[1:]:
            self.add_group(self.join(size))

    def join(self, count=1, roles=None):
        """Starts further nodes, which have no group yet, and returns them."""
        return super().join(count, roles or self.roles)

    def add_group(self, nodes):
        admin(self, "om-group", "add", "--nodes", names_of(nodes))
        self.groups.append(nodes)

    def listed(self):
        """Returns the rows of `om-group list`, or none while it fails."""
        done = run(self, "om-group", "list", "--json")
        return json.loads(done.stdout) if done.returncode == 0 else []

    def wait_for_groups(self):
        serve = lambda: {group["buckets"] is not None for group in self.listed()} == {True}
        wait_until("an answer of every group", serve, DEADLINE_S, 0.2)

    def leader_of(self, group):
        leaders = lambda: [it["leader"] for it in self.listed() if it["id"] == group]
        named = lambda: [node for name in leaders() for node in self.nodes if node.name == name]
        return wait_until(f"a leader of group {group}", named, DEADLINE_S, 0.2)[0]

    @contextlib.contextmanager
    def creating_in(self, group):
        """Gives the new buckets of S3 to this group."""
        admin(self, "om-group", "volume", "s3v", str(group))
        try:
            yield
        finally:
            admin(self, "om-group", "volume", "s3v", "any")

    def bucket_in(self, group, name=None, s3=None, **arguments):
        """Creates a bucket in this group, and returns its name."""
        name = name or fresh_name()
        with self.creating_in(group):
            (s3 or self.s3).create_bucket(Bucket=name, **arguments)
        assert self.group_of(name) == group
        return name

    def group_of(self, bucket, volume="s3v"):
        found = json.loads(admin(self, "get", f"/api/v1/volumes/{volume}/buckets/{bucket}"))
        return (found.get("om_group") or {"id": 0})["id"]

    @contextlib.contextmanager
    def killed(self, group):
        """Kills the nodes of a group, and starts them again after the block."""
        for node in self.groups[group]:
            node.kill()
        try:
            yield
        finally:
            start_together(self.groups[group])
            self.wait_for_groups()

    @contextlib.contextmanager
    def frozen(self, group):
        """Suspends the nodes of a group, so that calls to them neither fail nor end."""
        for node in self.groups[group]:
            node.process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            for node in self.groups[group]:
                node.process.send_signal(signal.SIGCONT)
            self.wait_for_groups()

    def stop(self):
        for node in reversed(self.nodes):
            node.stop()

    def check_log(self, expected=()):
        super().check_log([*EXPECTED_WARNINGS, *expected])
