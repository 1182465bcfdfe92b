"""A real MinIO, the server in its place, and `mc` for both.

A test that states MinIO's behaviour takes the fixture `either`, or `make_either` if it needs
variables. It runs against the drop-in mode, and in `ci --release` against MinIO itself too. After
writing or changing such a test, run it with `FERROZONE_LONG_RUNS=1`.
"""

import json
import os
import subprocess
import urllib.parse
import xml.etree.ElementTree as xml

import pytest
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from harness import server as servers
from harness.iam import Caller
from harness.ports import free_ports
from harness.programs import program
from harness.raw import Raw
from harness.server import ROOT_ACCESS_KEY, ROOT_SECRET_KEY
from harness.waiting import wait_until

CREDENTIALS = {"MINIO_ACCESS_KEY": ROOT_ACCESS_KEY, "MINIO_SECRET_KEY": ROOT_SECRET_KEY}


class DropIn(servers.Server):
    """The program under the name `minio`, with MinIO's flags and no settings of ours."""

    is_minio = False

    def __init__(self, directory, *flags, **environment):
        super().__init__(directory)
        self.flags = flags
        self.environment = {"HOME": str(directory), **CREDENTIALS, **environment}
        for name in ("minio", "mc"):
            (self.directory / name).symlink_to(servers.binary())

    def launch(self, environment=None):
        words = [self.directory / "minio", "--quiet", "server", self.data]
        address = [] if "--address" in self.flags else ["--address", "127.0.0.1:0"]
        words += [*address, *self.flags]
        with open(self.log_path, "ab") as log, open(self.out_path, "ab") as out:
            self.process = subprocess.Popen(words, stdout=out, stderr=log, env=self.environment)
        return self

    def endpoints(self):
        return json.loads((self.data / "endpoints.json").read_text())


class RealMinio(servers.Server):
    """MinIO itself, with the same root user."""

    is_minio = True
    # Its version, if it is not that of `PACKAGES`.
    release = None
    # The keys with which a start is checked, if they are not the root user's.
    checked_by = None

    def __init__(self, directory, *flags, **environment):
        super().__init__(directory)
        self.flags = flags
        self.endpoint = f"http://127.0.0.1:{free_ports(1)[0]}"
        self.environment = {
            "HOME": str(directory),
            "MINIO_BROWSER": "off",
            "MINIO_UPDATE": "off",
            **CREDENTIALS,
            **environment,
        }

    def start(self, environment=None):
        address = self.endpoint.partition("//")[2]
        words = [program("minio", self.release), "server", "--quiet", "--address", address]
        words += self.directories()
        with open(self.log_path, "ab") as log:
            self.process = subprocess.Popen(
                [*words, *self.flags], stdout=log, stderr=log, env=self.environment
            )

        # MinIO calls itself ready before it has loaded its users.
        mc = Mc(self, *(self.checked_by or [self.environment[name] for name in CREDENTIALS]))
        check = "ls m" if self.checked_by else "admin user ls m"
        wait_until("MinIO to serve", lambda: not self.is_alive() or mc.works(check))
        assert self.is_alive(), f"MinIO ended at its start:\n{self.log()[-3000:]}"
        return self


class Mc:
    """The real `mc`, which knows the server as `m`. A command is one string, or a list of words."""

    def __init__(self, server, access_key=ROOT_ACCESS_KEY, secret_key=ROOT_SECRET_KEY):
        self.directory = server.directory / "mc-home"
        self.directory.mkdir(exist_ok=True)
        self.environment = {
            "PATH": f"{program('mc').parent}:{os.environ['PATH']}",
            "HOME": str(self.directory),
            "MC_HOST_m": server.endpoint.replace("//", f"//{access_key}:{secret_key}@"),
        }

    def popen(self, command, **more):
        """Starts a command. Its output and its errors go to one pipe."""
        words = command.split() if isinstance(command, str) else command
        pipes = dict(stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        return subprocess.Popen(
            [program("mc"), *words], env=self.environment, cwd=self.directory, **pipes | more
        )

    def attempt(self, command, document=None):
        """Returns the exit code and the output. `document` becomes the file policy.json."""
        if document is not None:
            (self.directory / "policy.json").write_text(document)
        with self.popen(command, stdin=subprocess.DEVNULL) as process:
            try:
                output = process.communicate(timeout=120)[0]
            finally:
                process.kill()
        return process.returncode, output

    def works(self, command, document=None):
        return self.attempt(command, document)[0] == 0

    def __call__(self, command, document=None):
        """Runs a command that must succeed, and returns its output."""
        code, output = self.attempt(command, document)
        assert code == 0, f"mc {command}: {output}"
        return output

    def json(self, command, document=None):
        """Runs a command with `--json`, and returns the value of each line."""
        lines = self(f"--json {command}", document).splitlines()
        return [json.loads(line) for line in lines if line.startswith("{")]


def assume_own_rights(caller, **parameters):
    """Sends MinIO's AssumeRole, which SDKs refuse to send without a role. Returns the response."""
    body = urllib.parse.urlencode({"Action": "AssumeRole", "Version": "2011-06-15", **parameters})
    headers = {"Content-Type": "application/x-www-form-urlencoded"}
    request = AWSRequest("POST", caller.server.endpoint + "/", headers, body)
    keys = Credentials(caller.access_key, caller.secret_key, caller.token)
    SigV4Auth(keys, "sts", servers.REGION).add_auth(request)

    url = urllib.parse.urlsplit(caller.server.endpoint)
    raw = Raw((url.hostname, url.port))
    headers = [("Host", raw.host), ("Content-Length", str(len(body))), *request.headers.items()]
    return raw.send("POST", "/", headers, body.encode())


def own_session(caller, **parameters):
    """Returns the caller with the keys of MinIO's AssumeRole."""
    response = assume_own_rights(caller, **parameters)
    assert response.status == 200, response.body
    result = xml.fromstring(response.body)
    names = ("AccessKeyId", "SecretAccessKey", "SessionToken")
    return Caller(caller.server, *(result.findtext(f".//{{*}}{name}") for name in names))


BOTH = [
    pytest.param(DropIn, id="ours"),
    pytest.param(RealMinio, id="minio", marks=[pytest.mark.slow, pytest.mark.minio_itself]),
]


@pytest.fixture(scope="module", params=BOTH)
def either(request, tmp_path_factory):
    """A running server that the tests of a file share."""
    server = request.param(tmp_path_factory.mktemp("either"))
    try:
        yield server.start()
    finally:
        server.end()


@pytest.fixture(params=BOTH)
def make_either(request, tmp_path):
    """Makes servers with these flags and variables for one test, and stops them after it."""
    made = []

    def make(*flags, **environment):
        made.append(request.param(tmp_path / f"either-{len(made)}", *flags, **environment))
        return made[-1]

    yield make
    for server in made:
        server.end()
