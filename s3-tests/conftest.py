"""Servers, clients and buckets for the tests.

All tests of a worker share the session's server. A test that kills, fills or damages a server makes
its own with `make_server`. Each test gets a new bucket, which is not deleted, since the whole
directory is removed at the end.
"""

import gc
import os
import shutil
import subprocess

import pytest

from harness import server as servers
from harness.clients import client_of, fresh_name, set_versioning
from harness.cluster import ALL_ROLES, Cluster
from harness.disk_set import QUICK_REPAIR, DiskServer
from harness.iam import Caller, with_alt
from harness.joining import Node
from harness.raw import Raw
from harness.targets import Webhook

pytest_plugins = ["harness.browser", "harness.minio", "harness.minio_volumes"]

# botocore's service models consist of many long-lived objects, which the garbage collector would
# otherwise scan very often.
gc.set_threshold(50_000)


def pytest_collection_modifyitems(config, items):
    """Deselects the tests that need another kind of server or of run."""
    unmet = []
    if servers.is_cluster() or servers.is_coded():
        unmet.append("one_directory")
    if "FERROZONE_HAS_BROKERS" not in os.environ:
        unmet.append("brokers")
    if not servers.has_long_runs():
        unmet.append("minio_itself")

    is_left_out = lambda item: any(map(item.get_closest_marker, unmet))
    config.hook.pytest_deselected(items=[item for item in items if is_left_out(item)])
    items[:] = [item for item in items if not is_left_out(item)]


def pytest_runtest_logstart():
    servers.LOGS_OF_TEST.clear()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport():
    """Adds the errors of a failed test's own servers to its report, because CI keeps no files."""
    report = yield
    if report.failed:
        for path, lines in servers.last_errors().items():
            report.sections.append((f"errors in {path}", "\n".join(lines)))
    return report


@pytest.fixture(scope="session", autouse=True)
def state_directory(tmp_path_factory):
    """Keeps the servers' notes of their disks out of the user's home, and away from later runs."""
    os.environ["XDG_STATE_HOME"] = str(tmp_path_factory.mktemp("state"))


@pytest.fixture(scope="session", autouse=True)
def uninherited_variables():
    """Keeps the tests' own variables, such as FERROZONE_BIN, from the processes that they start,
    because a server rejects variables that it does not know. `os.environ` still has them, so a test
    that passes a copy of it to a server must filter that copy.
    """
    for name in os.environ:
        if name.startswith("FERROZONE_"):
            os.unsetenv(name)


@pytest.fixture(scope="session")
def server(tmp_path_factory):
    server = with_alt(servers.make(tmp_path_factory.mktemp("server")).start())
    yield server
    try:
        assert server.is_alive(), f"the server died:\n{server.log()[-3000:]}"
        server.stop()
        server.check_log()
    finally:
        server.end()
    shutil.rmtree(server.data)


@pytest.fixture
def make_server(tmp_path):
    """Makes servers for one test and stops them after it."""
    made = []

    def make(config=None, environment=None, directory=None):
        server = servers.make(directory or tmp_path / f"server-{len(made)}", config, environment)
        made.append(server)
        return server

    yield make
    for server in made:
        server.end()


@pytest.fixture
def make_disk_server(tmp_path):
    """Makes servers on plain directories, or on the given disks."""
    made = []

    def make(disks=4, name="server", config=QUICK_REPAIR):
        if isinstance(disks, int):
            disks = [tmp_path / name / f"d{number + 1}" for number in range(disks)]
        made.append(DiskServer(tmp_path / name, disks, config))
        return made[-1]

    yield make
    for server in made:
        server.end()


@pytest.fixture
def make_three_nodes(tmp_path):
    """Makes a cluster of three nodes with all roles. Clients and commands use the first."""
    made = []

    def make(disks=1, config=QUICK_REPAIR):
        cluster = Cluster(tmp_path / "cluster", config, roles=[ALL_ROLES] * 3, disks=disks)
        cluster.gateway = cluster.nodes[0]
        made.append(cluster)
        return cluster

    yield make
    for cluster in made:
        cluster.end()


@pytest.fixture
def hosts(tmp_path):
    """Five machines that can join one another."""
    made = [Node(tmp_path) for _ in range(5)]
    yield made
    for host in made:
        host.kill()


@pytest.fixture
def make_webhook():
    """Makes webhooks for one test and closes them after it."""
    made = []

    def make(*arguments, **more):
        made.append(Webhook(*arguments, **more))
        return made[-1]

    yield make
    for webhook in made:
        webhook.close()


@pytest.fixture(scope="session")
def s3(server):
    return client_of(server)


@pytest.fixture(scope="session")
def alt(server):
    """A client of a second user with buckets of its own."""
    return client_of(server, servers.ALT_ACCESS_KEY, servers.ALT_SECRET_KEY)


@pytest.fixture(scope="session")
def root(server):
    """The root user, with clients for S3, IAM, STS and the admin API."""
    return Caller(server)


@pytest.fixture(scope="session")
def alt_root(server):
    """The root of a second account."""
    return Caller(server, servers.ALT_ACCESS_KEY, servers.ALT_SECRET_KEY)


@pytest.fixture
def raw(server):
    return Raw(server.address)


@pytest.fixture
def bucket(s3):
    name = fresh_name()
    s3.create_bucket(Bucket=name)
    return name


@pytest.fixture
def versioned(s3, bucket):
    """A bucket with versioning enabled."""
    set_versioning(s3, bucket, "Enabled")
    return bucket


@pytest.fixture
def locked(s3):
    """A bucket with object lock."""
    name = fresh_name()
    s3.create_bucket(Bucket=name, ObjectLockEnabledForBucket=True)
    return name


@pytest.fixture
def client_environment(server, tmp_path):
    """Environment variables with which programs use the test's server and none of the machine's own
    settings.
    """
    kept = {name: os.environ[name] for name in ("PATH", "LANG", "LC_ALL") if name in os.environ}
    return {
        **kept,
        "HOME": str(tmp_path),
        "XDG_CACHE_HOME": f"{tmp_path}-cache",
        "AWS_ACCESS_KEY_ID": servers.ROOT_ACCESS_KEY,
        "AWS_SECRET_ACCESS_KEY": servers.ROOT_SECRET_KEY,
        "AWS_DEFAULT_REGION": servers.REGION,
        "AWS_ENDPOINT_URL": server.endpoint,
        "AWS_CONFIG_FILE": str(tmp_path / "no-config"),
        "AWS_SHARED_CREDENTIALS_FILE": str(tmp_path / "no-credentials"),
        "AWS_MAX_ATTEMPTS": "1",
    }


@pytest.fixture
def run(client_environment):
    """Runs a `ferrozone` command. Returns its output, or its error if it must end with another
    code.
    """

    def run(*words, stdin=b"", code=0):
        done = subprocess.run(
            [servers.binary(), *words],
            env=client_environment,
            input=stdin,
            capture_output=True,
            timeout=120,
        )
        assert done.returncode == code, (words, done.stdout[-2000:], done.stderr[-2000:])
        return done.stdout if code == 0 else done.stderr.decode()

    return run
