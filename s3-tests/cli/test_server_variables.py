"""A server obeys or rejects every variable that starts with FERROZONE_, with few exceptions."""

import json

import pytest

from harness.hosts import Host
from harness.waiting import wait_until

PORTS = "--s3-addr 127.0.0.1:0 --admin-addr 127.0.0.1:0 --console-addr 127.0.0.1:0"
SERVER = f"ferrozone server {PORTS}"


@pytest.fixture
def host(tmp_path):
    host = Host(tmp_path / "home")
    yield host
    host.kill()


def stores(host):
    """Returns the directories that a server has used."""
    found = [*host.home.glob("*/endpoints.json"), *host.home.glob("*/disks.json")]
    return sorted({path.parent.name for path in found})


def run_once(host, line):
    host.launch(line).banner()
    host.kill()


def refusal(host, line):
    """Returns the log of a start that must fail."""
    (host.home / "log").unlink(missing_ok=True)
    process = host.launch(line).processes[-1]
    has_ended = lambda: process.poll() is not None or (host.home / "out").read_text()
    wait_until("the end of the start", has_ended, 120)
    assert process.poll() == 78, host.log()
    return host.log()


@pytest.mark.parametrize(
    ("variables", "flags", "expected"),
    [
        ("FERROZONE_DATA_DIR=one", "", ["one"]),
        ("FERROZONE_DISKS=d{1...2}", "", ["d1", "d2"]),
        ("FERROZONE_METADATA_DIRS='[\"ssd\"]'", "one", ["one", "ssd"]),
        ("FERROZONE_CONFIG=node.toml", "", ["configured"]),
        ("FERROZONE_DATA_DIR=one", "--config node.toml", ["one"]),
    ],
)
def test_directories_are_obeyed(host, variables, flags, expected):
    (host.home / "node.toml").write_text('data_dir = "configured"')
    run_once(host, f"{variables} {SERVER} {flags}")
    assert stores(host) == expected
    assert "nothing to recover" in host(f"{variables} ferrozone recover {flags}")


def test_variables_win_over_the_default_of_an_image_unless_it_has_a_store(host):
    server = f"{SERVER} --default-dir data"
    run_once(host, f"FERROZONE_DISKS=d1,d2 {server}")
    assert stores(host) == ["d1", "d2"]

    (host.home / "node.toml").write_text('log = "info"')
    run_once(host, f"FERROZONE_CONFIG=node.toml {server}")
    assert stores(host) == ["d1", "d2", "data"]
    log = refusal(host, f"FERROZONE_DATA_DIR=other {server}")
    assert f"would abandon the existing store in {host.home / 'data'}" in log


def test_flags_win(host):
    variables = "FERROZONE_DATA_DIR=one FERROZONE_DISKS=a,b FERROZONE_TEMPORARY=1"
    variables += " FERROZONE_CONFIG=absent.toml FERROZONE_S3_ADDR=127.0.0.2:0"
    (host.home / "node.toml").touch()
    banner = host.launch(f"{variables} {SERVER} flag --config node.toml").banner()
    assert stores(host) == ["flag"] and "127.0.0.2" not in banner
    assert "ignored FERROZONE_DATA_DIR" in host.log() and "ignored FERROZONE_DISKS" in host.log()


def test_addresses_are_obeyed(host):
    names = ("S3", "ADMIN", "CONSOLE")
    variables = " ".join(f"FERROZONE_{name}_ADDR=127.0.0.2:0" for name in names)
    # The keys keep the ports free even if the variables are ignored.
    variables += "".join(f" FERROZONE_{name}__ADDRESS=127.0.0.1:0" for name in names)
    run_once(host, f"{variables} ferrozone server data")
    endpoints = json.loads((host.home / "data/endpoints.json").read_text())
    assert all("//127.0.0.2:" in endpoints[name.lower()] for name in names), endpoints


@pytest.mark.parametrize("flags", ["", "--config node.toml"])
def test_a_variable_never_abandons_a_store(host, flags):
    (host.home / "node.toml").write_text('disks = ["d1", "d2"]')
    (host.home / "other.toml").write_text('data_dir = "other"')
    run_once(host, f"{SERVER} {flags}")
    before = stores(host)

    variables = ["FERROZONE_DATA_DIR=other", "FERROZONE_DISKS=a,b"]
    variables += [] if flags else ["FERROZONE_CONFIG=other.toml", "FERROZONE_TEMPORARY=true"]
    for variable in variables:
        log = refusal(host, f"{variable} {SERVER} {flags}")
        assert f"would abandon the existing store in {host.home / before[0]}" in log
    assert stores(host) == before

    # To clients, one disk stands for the whole server.
    run_once(host, f"FERROZONE_DATA_DIR={host.home / before[-1]}/ {SERVER} {flags}")
    assert stores(host) == before


@pytest.mark.parametrize(
    ("variable", "nearest"),
    [
        ("FERROZONE_ADMIN_METRICS_TOKEN=hunter2", "FERROZONE_ADMIN__METRICS_TOKEN"),
        ("FERROZONE_ROOT_PASSWD=hunter2", "FERROZONE_ROOT_PASSWORD"),
        ("FERROZONE_DATADIR=data", "FERROZONE_DATA_DIR"),
        ("FERROZONE_PORT=9000", "FERROZONE_"),
    ],
)
def test_an_unknown_variable_is_rejected(host, variable, nearest):
    log = refusal(host, f"{variable} {SERVER}")
    assert f"{variable.partition('=')[0]} (did you mean {nearest}" in log and "hunter2" not in log
    assert stores(host) == []
    host(f"{variable} ferrozone version")


def test_the_variables_of_others_are_ignored(host):
    variables = {"PROFILE": "work", "ADMIN_URL": "http://127.0.0.1:1", "SECRET_KEY": "s" * 20}
    for service in ("", "PODS_", "_ODD_"):
        variables |= {
            f"{service}SERVICE_HOST": "127.0.0.1",
            f"{service}SERVICE_PORT": "9000",
            f"{service}SERVICE_PORT_S3": "9000",
            f"{service}PORT": "tcp://127.0.0.1:9000",
            f"{service}PORT_9000_TCP": "tcp://127.0.0.1:9000",
            f"{service}PORT_9000_TCP_ADDR": "127.0.0.1",
            f"{service}PORT_9000_TCP_PORT": "9000",
            f"{service}PORT_9000_TCP_PROTO": "tcp",
        }
    variables["APP_SECRET"] = "a" * 20
    keys = 'keys = [{ access_key = "app-1", secret_env = "FERROZONE_APP_SECRET" }]'
    (host.home / "store.toml").write_text(f"[users.app]\n{keys}\n")

    words = " ".join(f"FERROZONE_{name}={value}" for name, value in variables.items())
    run_once(host, f"{words} {SERVER} --provision store.toml")
    assert stores(host) == ["ferrozone-data"]
