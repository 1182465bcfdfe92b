"""Status and the target list report certificates that expire, and alerts that do not arrive."""

import datetime
import json
import subprocess

import pytest

from harness.admin import admin, problems, run
from harness.inbox import Inbox
from harness.waiting import wait_until

# Only `openssl ca` can choose both dates.
CA_CONFIG = """
[ca]
default_ca = own
[own]
database = index
serial = serial
new_certs_dir = .
unique_subject = no
default_md = sha256
policy = any
[any]
commonName = supplied
[server]
subjectAltName = IP:127.0.0.1
"""


def issue(directory, first_day, last_day):
    """Writes a certificate whose dates are in days from now, and returns a port's settings."""

    def openssl(line):
        subprocess.run(["openssl", *line.split()], cwd=directory, check=True, capture_output=True)

    def date(days):
        time = datetime.datetime.now(datetime.UTC) + datetime.timedelta(days=days)
        return time.strftime("%Y%m%d%H%M%SZ")

    if not (directory / "key").exists():
        (directory / "ca.conf").write_text(CA_CONFIG)
        (directory / "index").touch()
        curve = "-newkey ec -pkeyopt ec_paramgen_curve:P-256"
        openssl(f"req -new {curve} -noenc -subj /CN=server -keyout key -out request")
    dates = f"-startdate {date(first_day)} -enddate {date(last_day)}"
    options = "-config ca.conf -batch -notext -selfsign -rand_serial -extensions server"
    openssl(f"ca {options} -keyfile key -in request {dates} -out next")
    (directory / "next").rename(directory / "certificate")
    return {"certificate": str(directory / "certificate"), "key": str(directory / "key")}


def about(server, word):
    return [it for it in problems(server) if word in it["code"]]


@pytest.mark.parametrize(
    "port, severity, code", [("s3", "critical", 11), ("console", "warning", 10)]
)
def test_an_expired_certificate_is_a_problem(make_server, tmp_path, port, severity, code):
    server = make_server({port: issue(tmp_path, -90, -1)}).start()
    [problem] = wait_until("the problem", lambda: about(server, "certificate"))
    assert (problem["code"], problem["severity"]) == ("certificate_invalid", severity)
    assert f"{port} port" in problem["what"] and "expired on" in problem["what"]
    assert run(server, "status", "--check").returncode == code


@pytest.mark.slow
def test_an_expiring_certificate_is_announced_until_it_is_renewed(make_server, tmp_path):
    server = make_server({"console": issue(tmp_path, -85, 5)}).start()
    codes = lambda: {problem["code"] for problem in about(server, "certificate")}
    with Inbox() as inbox:
        admin(server, "target", "set", "phone", inbox.url, "--format", "ntfy")
        inbox.wait_for("Warning: The TLS certificate of the console port")

        (tmp_path / "certificate").write_text("not a certificate")
        wait_until("the failure", lambda: "certificate_reload_failed" in codes(), 60)

        issue(tmp_path, -1, 89)
        wait_until("the renewal", lambda: not codes(), 60)
        inbox.wait_for("Resolved: The TLS certificate of the console port")


def row_of(server, name):
    return next(it for it in admin(server, "target", "list").splitlines() if it.startswith(name))


def test_the_target_list_shows_the_last_test(make_server):
    server = make_server().start()
    with Inbox() as inbox:
        admin(server, "target", "set", "phone", inbox.url, "--format", "ntfy")
        assert "not tried yet" in row_of(server, "phone")

        inbox.status = 403
        assert run(server, "target", "test", "phone").returncode != 0
        assert "alert failed" in row_of(server, "phone") and "403" in row_of(server, "phone")
        assert "phone" in about(server, "alerts_failing")[0]["what"]

        inbox.status = 200
        admin(server, "target", "test", "phone")
        assert "alert delivered" in row_of(server, "phone")
        assert not about(server, "alerts_failing")

        # A success says nothing about another URL.
        admin(server, "target", "set", "phone", f"{inbox.url}-2", "--format", "ntfy")
        assert "not tried yet" in row_of(server, "phone")


@pytest.mark.slow
def test_every_node_lists_each_target_whose_alerts_fail(make_three_nodes):
    cluster = make_three_nodes().start()
    with Inbox() as broken, Inbox() as working:
        broken.status = 503
        for name, inbox in [("chat", broken), ("pager", broken), ("phone", working)]:
            admin(cluster, "target", "set", name, inbox.url, "--format", "slack")
        admin(cluster, "workers", "pause", "scrub")
        wait_until("the failure", lambda: about(cluster, "alerts_failing"), 120)

        for node in cluster.nodes:
            wait_until("the outcome", lambda it=node: "alert delivered" in row_of(it, "phone"))
            assert all("503" in row_of(node, name) for name in ("chat", "pager"))
            listed = json.loads(admin(node, "target", "list", "--json"))
            assert "secret-topic" not in str(listed)
