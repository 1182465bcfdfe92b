"""Named encryption keys in a real HashiCorp Vault."""

import contextlib
import http.server
import json
import signal
import subprocess
import threading
import time
import urllib.error
import urllib.request

import pytest

from harness import admin
from harness.clients import body_of, client_of, put, refusal
from harness.ports import free_ports
from harness.programs import program
from harness.waiting import wait_until

pytestmark = pytest.mark.slow

TOKEN = "root-of-this-test"
KMS = {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": "reports"}
NOT_FOUND = (400, "KMS.NotFoundException")
POLICY = """
    path "transit/encrypt/*" { capabilities = ["update"] }
    path "transit/decrypt/*" { capabilities = ["update"] }
    path "transit/encrypt/forbidden" { capabilities = ["deny"] }
"""


class Vault:
    """A Vault with the keys `reports` and `forbidden`, and a file for the server's token."""

    def __init__(self, directory):
        [port], self.token_file = free_ports(1), directory / "token"
        self.url = f"http://127.0.0.1:{port}"
        self.config = {"vault": {"address": self.url, "token_file": str(self.token_file)}}
        words = [program("vault"), "server", "-dev", "-dev-no-store-token"]
        words += [f"-dev-root-token-id={TOKEN}", f"-dev-listen-address=127.0.0.1:{port}"]
        self.process = subprocess.Popen(words, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)

    def post(self, path, **document):
        url, body = f"{self.url}/v1/{path}", json.dumps(document).encode()
        with urllib.request.urlopen(
            urllib.request.Request(url, body, {"x-vault-token": TOKEN})
        ) as it:
            return json.loads(it.read() or "{}")

    def prepare(self):
        def is_mounted():
            with contextlib.suppress(urllib.error.URLError, ConnectionError):
                return self.post("sys/mounts/transit", type="transit") is not None

        wait_until("Vault", is_mounted, 60, pause_s=0.2)
        self.post("sys/policy/store", policy=POLICY)
        for key in "reports", "forbidden":
            self.post(f"transit/keys/{key}")
        self.issue(period="768h")

    def issue(self, **settings):
        """Gives the server a new token."""
        token = self.post("auth/token/create", policies=["store"], **settings)["auth"]
        self.token_file.write_text(token["client_token"] + "\n")


@pytest.fixture
def vault(tmp_path):
    vault = Vault(tmp_path)
    try:
        vault.prepare()
        yield vault
    finally:
        vault.process.kill()
        vault.process.wait()


def start(make_server, vault):
    """Returns a server and its client. The bucket `vault` has the encrypted object `k`."""
    server = make_server(config=vault.config).start()
    s3 = client_of(server)
    s3.create_bucket(Bucket="vault")
    assert put(s3, "vault", "k", b"secret", **KMS)["SSEKMSKeyId"] == "reports"
    return server, s3


def token_problems(server):
    return [it["what"] for it in admin.problems(server) if it["code"] == "vault_token_failing"]


def test_named_keys_are_in_vault(make_server, vault):
    server, s3 = start(make_server, vault)
    assert body_of(s3, "vault", "k") == b"secret"
    s3.copy_object(Bucket="vault", Key="copy", CopySource="vault/k", **KMS)
    put(s3, "vault", "own", b"own", ServerSideEncryption="AES256")

    write = lambda key: refusal(put, s3, "vault", "x", b"", **KMS | {"SSEKMSKeyId": key})
    assert write("mistyped") == write("../encrypt/reports") == NOT_FOUND
    assert write("forbidden") == (403, "AccessDenied")
    unused = admin.run(server, "encryption-key", "create", "unused")
    assert unused.returncode != 0 and "named keys are stored in Vault" in unused.stderr

    vault.token_file.write_text("expired")
    assert refusal(s3.get_object, Bucket="vault", Key="k")[0] == 503
    vault.issue()

    # While Vault is away, nothing is lost and all else works.
    vault.process.send_signal(signal.SIGSTOP)
    assert refusal(s3.get_object, Bucket="vault", Key="copy")[0] == 503
    assert refusal(put, s3, "vault", "k", b"new", **KMS)[0] == 503
    assert body_of(s3, "vault", "own") == b"own"
    vault.process.send_signal(signal.SIGCONT)
    assert body_of(s3, "vault", "copy") == body_of(s3, "vault", "k") == b"secret"
    server.stop()


def test_the_token_is_renewed(make_server, vault):
    vault.issue(period="15s")
    server, s3 = start(make_server, vault)
    time.sleep(20)
    assert body_of(s3, "vault", "k") == b"secret"
    assert token_problems(server) == []


def test_status_reports_a_token_that_has_ended(make_server, vault):
    vault.issue(ttl="15s", renewable=False)
    server, _ = start(make_server, vault)
    [problem] = wait_until("the problem", lambda: token_problems(server), 60, pause_s=0.5)
    assert "expired" in problem
    vault.issue()
    wait_until("its end", lambda: not token_problems(server), 90, pause_s=0.5)


def test_a_retired_key_version_is_no_reason_to_retry(make_server, vault):
    _, s3 = start(make_server, vault)
    vault.post("transit/keys/reports/rotate")
    vault.post("transit/keys/reports/config", min_decryption_version=2)
    assert refusal(s3.get_object, Bucket="vault", Key="k") == (400, "KMS.DisabledException")

    vault.post("transit/keys/reports/config", min_decryption_version=1)
    assert body_of(s3, "vault", "k") == b"secret"


class Slow(http.server.BaseHTTPRequestHandler):
    """Answers without end, a byte at a time."""

    def do_POST(self):
        self.send_response(200)
        self.end_headers()
        with contextlib.suppress(OSError):
            while True:
                self.wfile.write(b" ")
                time.sleep(0.1)


def test_clients_do_not_wait_for_a_slow_vault(make_server, tmp_path):
    token_file = tmp_path / "token"
    token_file.write_text(TOKEN)
    slow = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Slow)
    slow.daemon_threads = True
    threading.Thread(target=slow.serve_forever).start()
    config = {"address": f"http://127.0.0.1:{slow.server_port}", "token_file": str(token_file)}
    server = make_server(config={"vault": config}).start()
    s3 = client_of(server)
    s3.create_bucket(Bucket="vault")
    assert refusal(s3.put_object, Bucket="vault", Key="k", Body=b"", **KMS)[0] == 503
    server.stop()
    slow.shutdown()
    slow.server_close()
