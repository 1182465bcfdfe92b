"""Clients that try to use up what all users share. They run in a separate process, like those of
`harness.flood`.

An attack is a coroutine that drives one connection. When the connection ends, the attack begins
again on a new one.
"""

import asyncio
import base64
import collections
import hashlib
import json
import resource
import socket
import sys

from harness.clients import client_of, pattern
from harness.flood import Flood
from harness.raw import head_bytes
from harness.sigv4 import UNSIGNED, Signer

OBJECT_BYTES = 30 << 20
# Strangers come from this many loopback addresses.
ADDRESSES = 20
RECONNECT_S = 3
# A reader counts as served when it has this many seconds of its object. By then the server has had
# to refill the socket.
SERVED_S = 40


def prepare(server):
    """Makes root's buckets that the attacks use."""
    s3 = client_of(server)
    wildcards = {"Condition": {"StringLike": {"aws:UserAgent": "*" + "?" * 250 + "b*"}}}
    for bucket, more in [("public", {}), ("wildcards", wildcards)]:
        s3.create_bucket(Bucket=bucket)
        s3.delete_public_access_block(Bucket=bucket)
        resources = [f"arn:aws:s3:::{bucket}", f"arn:aws:s3:::{bucket}/*"]
        statement = {
            "Effect": "Allow",
            "Principal": "*",
            "Action": "s3:*",
            "Resource": resources,
            **more,
        }
        s3.put_bucket_policy(
            Bucket=bucket, Policy=json.dumps({"Version": "2012-10-17", "Statement": [statement]})
        )

    s3.put_object(Bucket="public", Key="large", Body=pattern(OBJECT_BYTES))
    s3.put_object(Bucket="public", Key="medium", Body=bytes(512 << 10))
    # Their listing has 1.2 MB, because XML escapes each quotation mark.
    for number in range(200):
        s3.put_object(Bucket="public", Key=str(number).ljust(1000, '"'), Body=b"")


class Attacks(Flood):
    """Runs attacks, each on a number of connections. Entering waits until every connection has sent
    a request.
    """

    MODULE = "harness.attacks"

    def __init__(self, server, **connections):
        console = 0
        if "console_without_bodies" in connections:
            console = (
                json.loads((server.data / "endpoints.json").read_text())["console"]
                .rsplit(":", 1)[1]
                .strip("/")
            )
        super().__init__(server.address[1], console, json.dumps(connections))

    def events(self):
        """Returns how often each "ATTACK: EVENT" has happened."""
        print(file=self.process.stdin, flush=True)
        return collections.Counter(json.loads(self.process.stdout.readline()))


class Target:
    """What all attackers know."""

    def __init__(self, port, console_port):
        self.port, self.console_port = port, console_port
        self.large = pattern(OBJECT_BYTES)
        self.link = Signer().presign("GET", "/public/large", f"127.0.0.1:{port}", expires=3600)
        self.events = collections.Counter()


class Attacker:
    """One connection. Its socket has no buffer in this process, so what it does not read stays with
    the server.
    """

    def __init__(self, target, attack, number):
        self.target, self.attack, self.number = target, attack, number
        self.loop, self.has_asked, self.socket = asyncio.get_running_loop(), asyncio.Event(), None

    async def run(self):
        while True:
            with socket.socket() as self.socket:
                try:
                    await getattr(self, self.attack)()
                except OSError:
                    self.count("disconnected")
            self.has_asked.set()
            await asyncio.sleep(RECONNECT_S)

    def count(self, event):
        self.target.events[f"{self.attack}: {event}"] += 1

    async def ask(self, method, path, headers=(), port=None, is_signed=False):
        port = port or self.target.port
        self.socket.setblocking(False)
        # Here the attackers share the kernel's memory with the server.
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 128 << 10)
        self.socket.bind((f"127.0.1.{1 + self.number % ADDRESSES}", 0))
        await self.loop.sock_connect(self.socket, ("127.0.0.1", port))

        headers = [("Host", f"127.0.0.1:{port}"), *headers]
        if is_signed:
            headers = Signer().headers(method, path, headers, UNSIGNED)
        await self.send(head_bytes(method, path, headers))
        self.has_asked.set()

    async def send(self, data):
        await self.loop.sock_sendall(self.socket, data)
        await asyncio.sleep(0)

    async def receive(self, bytes_max):
        data = await self.loop.sock_recv(self.socket, bytes_max)
        if not data:
            raise ConnectionError
        return data

    async def answer(self):
        """Counts the answer's status. Returns the first bytes of its body, or None if it is a
        refusal.
        """
        data = b""
        while b"\r\n\r\n" not in data:
            data += await self.receive(1024)
        status = int(data.split()[1])
        self.count(status)
        return data.split(b"\r\n\r\n", 1)[1] if status == 200 else None

    async def read_slowly(self, path, rate, **more):
        await self.ask("GET", path, **more)
        data, position = await self.answer(), 0
        while data is not None and position < OBJECT_BYTES:
            if not self.target.large.startswith(data, position):
                self.count("wrong bytes")
            if position < SERVED_S * rate <= position + len(data):
                self.count("served")
            position += len(data)
            await asyncio.sleep(len(data) / rate)
            data = await self.receive(rate)

    async def never_read(self, path):
        await self.ask("GET", path)
        if await self.answer() is not None:
            await asyncio.Event().wait()

    async def readers_at_100_kb(self):
        await self.read_slowly("/public/large", 100_000)

    async def readers_at_10_kb(self):
        await self.read_slowly("/public/large", 10_000)

    async def one_link(self):
        await self.read_slowly(self.target.link, 10_000)

    async def one_user(self):
        await self.read_slowly("/public/large", 10_000, is_signed=True)

    async def unread_listings(self):
        await self.never_read("/public")

    async def unread_objects(self):
        await self.never_read("/public/medium")

    async def unfinished_deletes(self):
        await self.ask("POST", "/public?delete", [("Content-Length", 2 << 20), md5_header(b"")])
        await self.send(memoryview(self.target.large)[: (2 << 20) - 1])
        self.count("sent")
        await self.answer()

    async def padded_chunks(self):
        await self.ask("PUT", f"/public/padded-{self.number}", [("Transfer-Encoding", "chunked")])
        while True:
            await self.send(b"4" + b" " * 60_000 + b"\r\ndata\r\n")
            self.count("sent")

    async def wildcard_policy(self):
        body = b"<Delete>%s</Delete>" % b"".join(
            b"<Object><Key>%d</Key></Object>" % key for key in range(1000)
        )
        headers = [("User-Agent", "a" * 8000), ("Content-Length", len(body)), md5_header(body)]
        await self.ask("POST", "/wildcards?delete", headers)
        await self.send(body)
        await self.answer()

    async def console_without_bodies(self):
        headers = [
            ("x-ferrozone-console", 1),
            ("Content-Type", "application/json"),
            ("Content-Length", 100),
        ]
        await self.ask("POST", "/api/session", headers, port=self.target.console_port)
        await self.answer()

    async def declared_lengths(self):
        headers = [("Content-Length", str(256 << 20))]
        await self.ask("PUT", f"/public/declared-{self.number}", headers, is_signed=True)
        await self.send(bytes(1_000_000))
        self.count("sent")
        await self.answer()


def md5_header(body):
    return "Content-MD5", base64.b64encode(hashlib.md5(body).digest()).decode()


async def main(port, console_port, connections):
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    target = Target(int(port), int(console_port))

    # If an attack has a bug, the group ends the process.
    async with asyncio.TaskGroup() as group:
        counts = json.loads(connections).items()
        attackers = [
            Attacker(target, attack, number) for attack, count in counts for number in range(count)
        ]
        tasks = [group.create_task(attacker.run()) for attacker in attackers]
        for attacker in attackers:
            await attacker.has_asked.wait()
        print("ready", flush=True)

        while await asyncio.to_thread(sys.stdin.readline):
            print(json.dumps(target.events), flush=True)
        for task in tasks:
            task.cancel()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
