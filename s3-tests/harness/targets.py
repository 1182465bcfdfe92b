"""Targets for events and replicas: a webhook that records, a MinIO, and their state."""

import http.client
import http.server
import json
import os
import subprocess
import threading
import urllib.parse

from harness.admin import admin
from harness.clients import fresh_name
from harness.iam import Caller
from harness.ports import free_ports
from harness.programs import program
from harness.raw import TIMEOUT_S, Raw
from harness.server import ROOT_ACCESS_KEY, ROOT_SECRET_KEY
from harness.waiting import wait_until

CHANGES = ["s3:ObjectCreated:*", "s3:ObjectRemoved:*"]


def key_of(record):
    return urllib.parse.unquote_plus(record["s3"]["object"]["key"])


class Webhook:
    """A server that keeps the events that it accepts.

    `answer` is called with the handler and the record. It returns a status, or None if it has
    answered by itself.
    """

    def __init__(self, answer=lambda handler, record: 200, tls=None, host="127.0.0.1"):
        self.answer = answer
        self.records, self.requests, self.attempts = [], [], 0
        # The header Authorization and the body of each test event.
        self.tests = []
        self.closed = threading.Event()
        webhook = self

        class Handler(http.server.BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def do_POST(self):
                length = int(self.headers["content-length"])
                body = self.rfile.read(length)
                if len(body) == length:
                    webhook.receive(self, body)

            def log_message(self, *_):
                pass

        class Listener(http.server.ThreadingHTTPServer):
            request_queue_size = 256

            def handle_error(self, *_):
                """Senders are killed, and hang up on slow answers."""

        self.listener = Listener((host, 0), Handler)
        if tls:
            self.listener.socket = tls.wrap_socket(self.listener.socket, server_side=True)
        self.url = f"http{'s' if tls else ''}://{host}:{self.listener.server_port}/events?a=b"
        threading.Thread(target=self.listener.serve_forever, args=(0.02,), daemon=True).start()

    def receive(self, handler, body):
        message = json.loads(body)
        if not message.get("Records"):
            return self.receive_test(handler, message)
        (record,) = message["Records"]
        self.attempts += 1
        status = self.answer(handler, record)
        if status is None:
            handler.close_connection = True
            return
        if status == 200:
            self.requests.append((dict(handler.headers), body))
            self.records.append(record)
        handler.wfile.write(f"HTTP/1.1 {status} \r\ncontent-length: 0\r\n\r\n".encode())

    def receive_test(self, handler, message):
        self.tests.append((handler.headers["authorization"], message))
        status = self.answer(handler, None)
        handler.wfile.write(f"HTTP/1.1 {status} \r\ncontent-length: 0\r\n\r\n".encode())

    def first_deliveries(self):
        """Returns the records without repeats."""
        return list({it["s3"]["object"]["sequencer"]: it for it in list(self.records)}.values())

    def wait_for(self, count, deadline_s=30):
        """Returns the records once there are at least `count` different ones."""
        wait_until(f"{count} events", lambda: len(self.first_deliveries()) >= count, deadline_s)
        return self.first_deliveries()

    def close(self):
        self.closed.set()
        self.listener.shutdown()
        self.listener.server_close()


class Target:
    """A target of a server. `words` are flags of `admin target set`."""

    def __init__(self, server, url, *words, secret=None):
        self.server, self.name = server, fresh_name()
        if secret:
            (server.directory / "secret").write_text(secret)
            words = [*words, "--secret-file", str(server.directory / "secret")]
        answer = json.loads(self.command("set", url, "--json", *words))
        self.arn, self.secret = answer["arn"], answer["secret"]

    @classmethod
    def named(cls, server, name):
        """Returns a target that exists."""
        target = cls.__new__(cls)
        target.server, target.name = server, name
        return target

    def command(self, verb, *words):
        return admin(self.server, "target", verb, self.name, *words)

    def rule(self, events=CHANGES, **filters):
        """Returns a notification rule. The keywords are `prefix` and `suffix`."""
        rule = {"QueueArn": self.arn, "Events": events}
        rules = [{"Name": name, "Value": value} for name, value in filters.items()]
        return rule | ({"Filter": {"Key": {"FilterRules": rules}}} if rules else {})

    def subscriptions(self):
        targets = Caller(self.server).operate("GET", "targets")
        return next(it for it in targets if it["name"] == self.name)["subscriptions"]

    def wait_for(self, what, holds, deadline_s=30):
        """Returns the state of its only subscription once `holds` is true for it."""

        def ask():
            (state,) = self.subscriptions()
            return holds(state) and state

        try:
            return wait_until(what, ask, deadline_s, pause_s=0.1)
        except AssertionError as error:
            raise AssertionError(f"{error}: {self.subscriptions()}") from None

    def wait_until_idle(self, deadline_s=60):
        def is_idle(state):
            return not (state["pending"] or state["is_comparing"] or state["is_retrying"])

        return self.wait_for("all deliveries", is_idle, deadline_s)

    def failures(self):
        return json.loads(self.command("failures", "--json"))


def notify(s3, bucket, *rules):
    return s3.put_bucket_notification_configuration(
        Bucket=bucket, NotificationConfiguration={"QueueConfigurations": list(rules)}
    )


class Stream:
    """MinIO's stream of a bucket's events, or of all buckets if `bucket` is empty."""

    def __init__(self, caller, bucket, events=CHANGES, presigned_s=None, **more):
        # MinIO verifies a signature with the values of one name in the order of the request.
        pairs = [*(("events", name) for name in sorted(events)), *more.items()]
        query = urllib.parse.urlencode(pairs, quote_via=urllib.parse.quote)
        raw, signer = Raw(caller.server.address), caller.signer()
        target, headers = f"/{bucket}?{query}", []
        if presigned_s:
            target = signer.presign("GET", f"/{bucket}", raw.host, presigned_s, query)
        else:
            token = [("x-amz-security-token", caller.token)] if caller.token else []
            headers = raw.signed("GET", target, token, signer=signer)

        self.connection = http.client.HTTPConnection(*raw.address, timeout=TIMEOUT_S)
        self.connection.request("GET", target, headers=dict(headers))
        self.response = self.connection.getresponse()
        self.status = self.response.status

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.connection.close()

    def records(self):
        """Yields the records until the stream ends."""
        assert self.status == 200, self.response.read()
        for line in self.response:
            yield from (json.loads(line)["Records"] or []) if line.strip() else []

    def take(self, count):
        records = self.records()
        return [next(records) for _ in range(count)]


class Minio:
    """A MinIO with the credentials of the tests' root user. It keeps its port."""

    def __init__(self, directory):
        self.directory = directory
        self.endpoint = f"http://127.0.0.1:{free_ports(1)[0]}"
        self.process = None

    def start(self):
        environment = {
            "PATH": os.environ["PATH"],
            "HOME": str(self.directory),
            "MINIO_ROOT_USER": ROOT_ACCESS_KEY,
            "MINIO_ROOT_PASSWORD": ROOT_SECRET_KEY,
            "MINIO_KMS_SECRET_KEY": "key:" + "A" * 43 + "=",
            "MINIO_BROWSER": "off",
            "MINIO_UPDATE": "off",
        }
        words = ["server", "--quiet", "--address", self.endpoint[7:], self.directory / "data"]
        self.process = subprocess.Popen([program("minio"), *words], env=environment)

        def is_ready():
            try:
                return Caller(self).s3.list_buckets()
            except Exception:
                return False

        wait_until("MinIO", is_ready, 60, pause_s=0.2)
        return self

    def kill(self):
        self.process.kill()
        self.process.wait(30)
