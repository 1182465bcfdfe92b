"""Named encryption keys in HashiCorp Vault: the real program if it is installed, else a stand-in
with the same calls.
"""

import contextlib
import http.server
import json
import shutil
import subprocess
import threading
import time
import urllib.error
import urllib.parse
import urllib.request

import pytest

from harness import admin
from harness.clients import body_of, client_of, refusal
from harness.ports import free_ports
from harness.waiting import wait_until

TOKEN = "root-of-this-test"
KMS = {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": "reports"}


class StandIn(http.server.BaseHTTPRequestHandler):
    """Vault's transit engine without cryptography: what it has sealed is turned around."""

    def do_POST(self):
        body = json.loads(self.rfile.read(int(self.headers["content-length"])))
        # As a proxy before it would read the path.
        *_, verb, key = urllib.parse.unquote(self.path).split("/")
        if self.headers["x-vault-token"] != TOKEN:
            return self.answer(403, {"errors": ["permission denied"]})
        if key == "capabilities-self":
            is_forbidden = body["paths"] == ["transit/encrypt/forbidden"]
            return self.answer(200, {"capabilities": ["deny" if is_forbidden else "update"]})
        # The second is missing, and the token may not create it.
        if key in ("forbidden", "mistyped"):
            return self.answer(403, {"errors": ["permission denied"]})
        if key != "reports":
            return self.answer(400, {"errors": ["encryption key not found"]})
        if verb == "encrypt":
            return self.answer(200, {"data": {"ciphertext": "vault:v1:" + body["plaintext"][::-1]}})
        return self.answer(
            200, {"data": {"plaintext": body["ciphertext"].removeprefix("vault:v1:")[::-1]}}
        )

    def answer(self, status, document):
        self.send_response(status)
        body = json.dumps(document).encode()
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


@contextlib.contextmanager
def vault(port):
    """Runs Vault with the key `reports`."""
    program = shutil.which("vault")
    if program is None:
        stand_in = http.server.ThreadingHTTPServer(("127.0.0.1", port), StandIn)
        stand_in.daemon_threads = True
        threading.Thread(target=stand_in.serve_forever).start()
        yield
        stand_in.shutdown()
        stand_in.server_close()
        return

    words = [
        "server",
        "-dev",
        f"-dev-root-token-id={TOKEN}",
        f"-dev-listen-address=127.0.0.1:{port}",
        "-dev-no-store-token",
    ]
    process = subprocess.Popen(
        [program, *words], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
    )

    def post(path, document):
        headers = {"x-vault-token": TOKEN}
        request = urllib.request.Request(
            f"http://127.0.0.1:{port}/v1/{path}",
            json.dumps(document).encode(),
            headers,
            method="POST",
        )
        try:
            return urllib.request.urlopen(request).status < 300
        except urllib.error.URLError:
            return False

    wait_until("vault", lambda: post("sys/mounts/transit", {"type": "transit"}), 30)
    assert post("transit/keys/reports", {})
    yield
    process.terminate()
    process.wait()


def test_named_keys_are_in_vault(make_server, tmp_path):
    [port], token_file = free_ports(1), tmp_path / "token"
    token_file.write_text(TOKEN + "\n")
    server = make_server(
        config={"vault": {"address": f"http://127.0.0.1:{port}", "token_file": str(token_file)}}
    )
    server.start()
    s3 = client_of(server)
    s3.create_bucket(Bucket="vault")

    with vault(port):
        assert (
            s3.put_object(Bucket="vault", Key="k", Body=b"secret", **KMS)["SSEKMSKeyId"]
            == "reports"
        )
        assert body_of(s3, "vault", "k") == b"secret"
        s3.copy_object(Bucket="vault", Key="copy", CopySource="vault/k", **KMS)
        s3.put_object(Bucket="vault", Key="own", Body=b"own", ServerSideEncryption="AES256")
        if shutil.which("vault") is None:
            # Vault itself creates a key whose name is new, if the token may.
            unknown = {**KMS, "SSEKMSKeyId": "other"}
            assert refusal(s3.put_object, Bucket="vault", Key="x", Body=b"", **unknown) == (
                400,
                "KMS.NotFoundException",
            )
            mistyped = {**KMS, "SSEKMSKeyId": "mistyped"}
            assert refusal(s3.put_object, Bucket="vault", Key="x", Body=b"", **mistyped)[0] == 400
            forbidden = {**KMS, "SSEKMSKeyId": "forbidden"}
            assert refusal(s3.put_object, Bucket="vault", Key="x", Body=b"", **forbidden) == (
                403,
                "AccessDenied",
            )
        unused = admin.run(server, "encryption-key", "create", "unused")
        assert unused.returncode != 0 and "named keys are stored in Vault" in unused.stderr
        detour = {**KMS, "SSEKMSKeyId": "../encrypt/reports"}
        assert refusal(s3.put_object, Bucket="vault", Key="x", Body=b"", **detour) == (
            400,
            "KMS.NotFoundException",
        )

        token_file.write_text("expired")
        assert refusal(s3.get_object, Bucket="vault", Key="k")[0] == 503
        token_file.write_text(TOKEN)

    # While Vault is away, nothing is lost and all else works.
    assert refusal(s3.get_object, Bucket="vault", Key="copy")[0] == 503
    assert refusal(s3.put_object, Bucket="vault", Key="k", Body=b"new", **KMS)[0] == 503
    assert body_of(s3, "vault", "own") == b"own"
    if shutil.which("vault") is None:
        with vault(port):
            assert body_of(s3, "vault", "copy") == b"secret"
    server.stop()


class Slow(StandIn):
    """Answers without end, a byte at a time."""

    def do_POST(self):
        self.send_response(200)
        self.end_headers()
        with contextlib.suppress(OSError):
            while True:
                self.wfile.write(b" ")
                time.sleep(0.1)


@pytest.mark.slow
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
