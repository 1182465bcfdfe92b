"""Commands find a server or a profile without a flag, and never guess (docs/reference/cli.md)."""

import json
import os
import pathlib
import pty
import re
import select
import subprocess
import termios

import pytest

from harness import server as servers
from harness.iam import Caller, allow
from harness.ports import free_ports
from harness.server import ROOT_ACCESS_KEY, ROOT_SECRET_KEY
from harness.waiting import wait_until

pytestmark = pytest.mark.skipif(servers.is_cluster(), reason="it uses no cluster")

FREE_PORTS = "--s3-addr 0.0.0.0:0 --admin-addr 127.0.0.1:0 --console-addr 127.0.0.1:0"


class Terminal:
    """A command that runs in a terminal."""

    def __init__(self, line, **more):
        self.master, other = pty.openpty()
        streams = dict(stdin=other, stdout=other, stderr=other)
        self.process = subprocess.Popen(f"exec {line}", shell=True, **streams, **more)
        os.close(other)
        self.shown = ""

    def expect(self, pattern):
        while not (found := re.search(pattern, self.shown)):
            assert select.select([self.master], [], [], 120)[0], self.shown
            self.shown += os.read(self.master, 65536).decode().replace("\r", "")
        return found

    def kill(self):
        self.process.kill()
        self.process.wait()


class Machine:
    """A user with a home directory, and no variable that names a server."""

    def __init__(self, home):
        self.home, self.terminals = home, []
        path = f"{pathlib.Path(servers.binary()).parent}:{os.environ['PATH']}"
        self.where = dict(env={"HOME": str(home), "PATH": path}, cwd=home)
        (home / "small.toml").write_text(servers.to_toml(servers.default_config()))

    def __call__(self, line, code=0):
        streams = dict(stdin=subprocess.DEVNULL, capture_output=True, text=True)
        done = subprocess.run(["sh", "-ec", line], **self.where, **streams, timeout=120)
        assert done.returncode == code, done
        return done.stderr if code else done.stdout

    def open(self, line):
        self.terminals.append(Terminal(line, **self.where))
        return self.terminals[-1]

    def serve(self, words):
        """Starts a server, and runs the commands of its banner in another directory."""
        terminal = self.open(f"ferrozone server {words} --config small.toml {FREE_PORTS}")
        self("cd /; " + terminal.expect("Try: (.*)\n")[1])
        return terminal

    def log_in(self, caller, words="", code=0):
        words = f"{caller.server.endpoint} --access-key {caller.access_key} {words}"
        return self(f"echo '{caller.secret_key}' | ferrozone login {words}", code)


@pytest.fixture
def machine(tmp_path):
    machine = Machine(tmp_path)
    yield machine
    for terminal in machine.terminals:
        terminal.kill()
        os.close(terminal.master)


def test_a_new_server_shows_its_banner_first_and_needs_no_flag(machine):
    terminal = machine.serve("data")
    assert "INFO" not in terminal.shown.split("Try:")[0] and "--data-dir" not in terminal.shown
    assert machine("ferrozone cat s3://demo/hello.txt") == "hello\n"
    machine('ferrozone status; eval "$(ferrozone env)"; ferrozone ls; ferrozone status')

    for words in ("env", "share s3://demo/hello.txt", "key create --user app"):
        assert "http://127.0.0.1:" in machine(f"ferrozone {words}")

    # The shell of an app does not get the cluster key.
    machine('eval "$(ferrozone key create --user app)"; ferrozone status', code=2)
    terminal.process.terminate()
    terminal.expect("stopped")


def test_any_disk_names_the_server_even_a_lost_one(machine):
    machine.serve("'d{1...4}' --one-device")
    machine("mv d1 lost; touch d1")
    for flags in ("", "--data-dir d1", "--data-dir d2/", "--data-dir ./d3", "--data-dir ~/d4"):
        machine(f"ferrozone admin get /api/v1/status {flags}; ferrozone env {flags}")


def test_a_server_is_found_while_its_configuration_is_edited(machine):
    machine("""sed -i '1i metadata_dirs = ["fast"]' small.toml""")
    machine.serve("slow --one-device")
    assert "arrive as they were sent" in machine("ferrozone doctor || true")
    machine("echo typo >> small.toml; ferrozone status; ferrozone ls --data-dir slow")


def test_a_node_of_a_cluster_is_found_and_prints_its_advertised_address(machine):
    machine.serve(f"data --advertise 127.0.0.2:{free_ports(1)[0] + 2}")
    assert "://127.0.0.2:" in machine("ferrozone key create --user app")
    machine("ferrozone ls; ferrozone status --data-dir data")


def test_several_candidates_are_listed_and_none_is_chosen(machine, server):
    first = machine.serve("'the first'")
    machine.serve("second")
    machine.log_in(Caller(server), "--name far")
    flags = machine("ferrozone mb s3://guessed", code=2).splitlines()[1:]
    assert len(flags) == 3
    assert not any("guessed" in machine(f"ferrozone ls {flag}") for flag in flags)

    first.kill()
    machine("ferrozone logout far; ferrozone ls s3://demo")
    assert "./ferrozone-data" in machine("mkdir ferrozone-data; ferrozone ls", code=2)


def test_neither_a_temporary_nor_a_planted_server_is_found(machine):
    machine.open("ferrozone server --temporary").expect("endpoint")
    assert "ferrozone login" in machine("ferrozone ls", code=2)
    machine.serve("data")
    machine("chmod 777 .local/state/ferrozone; ferrozone ls", code=2)


def test_a_login_serves_all_commands(machine, server, bucket):
    machine.log_in(Caller(server))
    assert bucket in machine("AWS_ACCESS_KEY_ID=a AWS_SECRET_ACCESS_KEY=b ferrozone ls")
    assert "--admin URL" in machine("ferrozone status", code=2)
    machine.log_in(Caller(server), f"--admin {server.admin}")
    machine.log_in(Caller(server))
    assert "problems" in json.loads(machine("ferrozone status --json"))

    [file] = machine.home.glob(".config/ferrozone/profiles/*")
    assert (file.stat().st_mode & 0o777, file.parent.stat().st_mode & 0o777) == (0o600, 0o700)
    assert "is for" in machine("ferrozone login http://127.0.0.1:1", code=3)
    both = "FERROZONE_PROFILE=127.0.0.1 AWS_ENDPOINT_URL=http://127.0.0.1:1"
    assert "two servers" in machine(f"{both} ferrozone ls", code=2)
    machine("ferrozone logout 127.0.0.1; ferrozone logout 127.0.0.1", code=4)
    assert not file.exists()


def test_profiles_are_listed_and_one_is_the_default(machine, server, bucket):
    machine.serve("local")
    machine.log_in(Caller(server), "--name far")
    machine.log_in(Caller(server), "--name other")
    assert "--default" in machine("ferrozone ls", code=2)
    machine("ferrozone login --name absent --default", code=4)

    machine("ferrozone login --name far --default")
    assert bucket in machine("ferrozone ls") and "demo" in machine("ferrozone --data-dir local ls")
    listed = machine("ferrozone login --list --json")
    assert [(it["name"], it["is_default"]) for it in json.loads(listed)] == [
        ("far", True),
        ("other", False),
    ]
    assert ROOT_SECRET_KEY not in listed

    machine("ferrozone logout far")
    machine.log_in(Caller(server), "--name far")
    machine("ferrozone ls", code=2)


def test_env_exports_a_login(machine, server, bucket):
    machine.log_in(Caller(server), f"--admin {server.admin}")
    assert f"AWS_ENDPOINT_URL={server.endpoint}\n" in machine("ferrozone env")
    assert bucket in machine('eval "$(ferrozone env)"; ferrozone ls; ferrozone status')


def test_env_unsets_the_ca_of_the_previous_profile(machine, server):
    machine.log_in(Caller(server), "--name private --ca ca.pem")
    machine.log_in(Caller(server), "--name public")
    private, public = (f'eval "$(ferrozone env --profile {it})"' for it in ("private", "public"))
    show = 'echo "${AWS_CA_BUNDLE-unset}"'

    assert machine(f"{private}; {private}; {show}").endswith("/ca.pem\n")
    assert machine(f"{private}; {public}; {show}") == "unset\n"
    assert machine(f"export AWS_CA_BUNDLE=own.pem; {public}; {public}; {show}") == "own.pem\n"


def test_a_login_that_fails_saves_nothing(machine, server):
    machine.log_in(Caller(server, "AKIAUNKNOWN", "secret"), code=5)
    machine.log_in(Caller(server), "--admin http://127.0.0.1:1", code=6)
    machine.log_in(Caller(server), "--name ../outside", code=2)
    assert "no access key" in machine(f"ferrozone login {server.endpoint}", code=2)
    assert not (machine.home / ".config").exists()


def test_a_login_asks_for_the_secret_without_showing_it(machine, server):
    terminal = machine.open(f"ferrozone login {server.endpoint}")
    terminal.expect("Access key: ")
    os.write(terminal.master, f"{ROOT_ACCESS_KEY}\n".encode())
    wait_until("no echo", lambda: not termios.tcgetattr(terminal.master)[3] & termios.ECHO)
    os.write(terminal.master, f"{ROOT_SECRET_KEY}\n".encode())
    machine(terminal.expect("Try: (.*)\n")[1])
    assert ROOT_SECRET_KEY not in terminal.shown


def test_an_error_escapes_the_control_characters_of_a_key(machine, server, s3, bucket):
    # The name is too long for a directory, so the download fails.
    s3.put_object(Bucket=bucket, Key=f"\x1b[2J{'a' * 300}/b", Body=b"x")
    machine.log_in(Caller(server))
    error = machine(f"ferrozone cp -r s3://{bucket}/ out", code=1)
    assert "make folder" in error and "\x1b" not in error


def test_a_denied_command_says_how_to_learn_why(machine, server, bucket):
    machine.log_in(Caller(server).new_user(allow("s3:GetObject")), f"--admin {server.admin}")
    advice = machine(f"ferrozone ls s3://{bucket}", code=5).split("see why: ")[1].strip()
    assert "s3:ListBucket" in machine(f"{advice} --data-dir {server.data}")


def test_a_profile_of_the_aws_cli_counts_if_it_is_named_and_has_an_endpoint(machine, server):
    keys = f"aws_access_key_id = {ROOT_ACCESS_KEY}\naws_secret_access_key = {ROOT_SECRET_KEY}\n"
    url = f"endpoint_url = {server.endpoint}\n"
    (machine.home / ".aws").mkdir()
    (machine.home / ".aws/credentials").write_text(f"[default]\n{keys}[amazon]\n{keys}")
    (machine.home / ".aws/config").write_text(
        f"[default]\n{url}[profile role]\n{url}{keys}role_arn = x\n"
        f"[profile nested]\n{keys}services = own\n[services own]\ns3 =\n  {url}"
    )

    machine("ferrozone ls", code=2)
    machine("AWS_PROFILE=default ferrozone ls; ferrozone ls --profile nested")
    assert "refers to AWS" in machine("AWS_PROFILE=amazon ferrozone ls", code=2)
    assert "no keys of its own" in machine("ferrozone ls --profile role", code=2)
    assert "another --name" in machine.log_in(Caller(server), "--name amazon", code=2)


def test_the_help_says_first_what_to_type(machine):
    assert (
        machine("ferrozone --help").split("\n\n")[1].startswith("Quick start:\n  ferrozone server")
    )
    assert "\n  ferrozone user create alice" in machine("ferrozone user create -h")
    assert machine("ferrozone version") == machine("ferrozone --version")
