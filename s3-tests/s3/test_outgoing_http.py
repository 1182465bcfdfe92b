"""Calls to other servers: which certificates are trusted, and what goes through a proxy."""

import contextlib
import os
import socket
import ssl
import subprocess

import pytest

from harness import server as servers
from harness.authority import SERVER, Authority, write_certificate
from harness.iam import OK, Caller, outcome
from harness.issuer import Site, assume, register, trust_web
from harness.ports import free_ports
from harness.private_network import ip, private_network
from harness.targets import Target
from harness.waiting import wait_until

# An address that stands for another machine. Only the test's own network has it.
ELSEWHERE = "10.9.8.7"


def tls_of(certificate, key):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)
    return context


def test_the_systems_store_follows_ssl_cert_file(make_server, make_webhook, tmp_path):
    authority = Authority(tmp_path)
    webhook = make_webhook(tls=tls_of(authority.certificate, authority.key))
    server = make_server(environment={"SSL_CERT_FILE": str(authority.ca)}).start()
    assert "accepted" in Target(server, webhook.url).command("test")


def test_a_certificate_that_is_its_own_authority_is_trusted_exactly(server, make_webhook, tmp_path):
    extensions = ["basicConstraints=critical,CA:TRUE", *SERVER[:3]]
    own, other = (
        write_certificate(tmp_path / it, "certgen", extensions) for it in ("own", "other")
    )
    misnamed = write_certificate(tmp_path / "far", "far", [extensions[0], "subjectAltName=DNS:far"])

    def test(served, trusted):
        url = make_webhook(tls=tls_of(*served)).url
        return Target(server, url, "--target-ca", str(trusted[0])).command("test")

    assert "accepted" in test(own, own)
    for served, trusted in (other, own), (misnamed, misnamed):
        with pytest.raises(AssertionError, match="certificate"):
            test(served, trusted)


def test_a_webhook_learns_who_calls(server, make_webhook):
    agents = []
    webhook = make_webhook(lambda handler, _: agents.append(handler.headers["user-agent"]) or 200)
    Target(server, webhook.url).command("test")
    assert agents and all(agent.lower().startswith("ferrozone/") for agent in agents)


@pytest.mark.slow
def test_an_idle_connection_is_probed_and_then_closed(server, make_webhook):
    webhook = make_webhook()
    bucket, target = Caller(server).new_bucket(), Target(server, webhook.url)
    rules = {"QueueConfigurations": [target.rule()]}
    s3 = Caller(server).s3
    s3.put_bucket_notification_configuration(Bucket=bucket, NotificationConfiguration=rules)
    s3.put_object(Bucket=bucket, Key="k", Body=b"")
    webhook.wait_for(1)

    def connections():
        words = ["ss", "-Hnto", "state", "established", "dport", str(webhook.listener.server_port)]
        return subprocess.check_output(words, text=True)

    wait_until("a keepalive timer", lambda: "keepalive" in connections())
    wait_until("the end of the connection", lambda: not connections(), 60, pause_s=0.5)


@contextlib.contextmanager
def tinyproxy(directory):
    """Yields the variables for a proxy with a password, and a function that lists its requests."""
    [port], log = free_ports(1), directory / "proxy.log"
    config = directory / "proxy.conf"
    config.write_text(f"Port {port}\nListen 127.0.0.1\nBasicAuth store word\nLogLevel Connect\n")

    def listens():
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    with open(log, "wb") as out:
        process = subprocess.Popen(["stdbuf", "-oL", "tinyproxy", "-d", "-c", config], stdout=out)
    try:
        wait_until("the proxy", listens)
        url = f"http://store:word@127.0.0.1:{port}"
        requests = lambda: [it for it in log.read_text().splitlines() if "Request (file" in it]
        yield {"HTTP_PROXY": url, "https_proxy": url}, requests
    finally:
        process.kill()
        process.wait()


@pytest.fixture
def network():
    if os.geteuid() != 0:
        pytest.skip("a network namespace needs root")
    with private_network():
        ip(f"address add {ELSEWHERE}/32 dev lo")
        yield


@pytest.mark.slow
@pytest.mark.one_directory
def test_only_calls_to_other_machines_use_the_proxy(network, make_server, make_webhook, tmp_path):
    certificate = write_certificate(tmp_path / "hook", "hook", [f"subjectAltName=IP:{ELSEWHERE}"])
    near, plain = make_webhook(), make_webhook(host=ELSEWHERE)
    secure = make_webhook(tls=tls_of(*certificate), host=ELSEWHERE)

    with tinyproxy(tmp_path) as (variables, requests):
        server = make_server(environment=variables).start()
        Target(server, near.url).command("test")
        assert requests() == []
        Target(server, plain.url).command("test")
        Target(server, secure.url, "--target-ca", str(certificate[0])).command("test")
        assert plain.tests and secure.tests
        [first, second] = requests()
        assert f"POST {plain.url}" in first and f"CONNECT {ELSEWHERE}:" in second

        exempt = make_server(environment=variables | {"NO_PROXY": "10.9.0.0/16"}).start()
        Target(exempt, plain.url).command("test")
        assert len(requests()) == 2


@pytest.mark.slow
@pytest.mark.one_directory
def test_a_proxy_takes_no_tenant_to_an_internal_address(network, make_server, tmp_path):
    with tinyproxy(tmp_path) as (variables, requests), Site(host=ELSEWHERE) as site:
        listed, hidden = site.new_issuer(), site.new_issuer()
        config = {"oidc_issuers": [{"url": listed.url}]}
        root = Caller(make_server(config, variables).start())

        def signs_in(account, url, token):
            role = account.new_role(trust_web(register(account, url)))
            return outcome(assume, account, role, token) == OK

        url = hidden.url.replace("http:", "https:")
        assert not signs_in(root.new_account(), url, hidden.token(iss=url))
        assert (requests(), site.connections) == ([], 0)
        assert signs_in(root, listed.url, listed.token()) and requests()


@pytest.mark.slow
def test_nodes_call_each_other_directly(network, tmp_path):
    with tinyproxy(tmp_path) as (variables, requests):
        environment = {"PATH": os.environ["PATH"], "HOME": str(tmp_path), **variables}
        ip("address add 10.9.8.8/32 dev lo")
        ferrozone = lambda *words: dict(args=[servers.binary(), *words], env=environment)
        first, second = tmp_path / "first", tmp_path / "second"

        def start(directory, address, *words):
            listen = {"FERROZONE_NODE__LISTEN": address, "FERROZONE_NODE__NAME": directory.name}
            words = [servers.binary(), "server", directory, "--advertise", address, *words]
            process = subprocess.Popen(words, env=environment | listen)
            stack.callback(process.wait)
            stack.callback(process.kill)
            wait_until("the node", (directory / "endpoints.json").exists, 90)

        with contextlib.ExitStack() as stack:
            start(first, ELSEWHERE)
            token = subprocess.check_output(**ferrozone("cluster", "token", "--data-dir", first))
            start(second, "10.9.8.8", "--join", token.decode().partition("--join")[2].split()[0])
            nodes = subprocess.check_output(**ferrozone("node", "list", "--data-dir", second))
            assert b"first" in nodes and b"second" in nodes and requests() == []
