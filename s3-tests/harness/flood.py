"""Opens many connections at once, in a separate process so that the test itself is not slowed down.

`python -m harness.flood` prints `ready` when all are open. It stops when its standard input ends
and prints the result.
"""

import json
import selectors
import subprocess
import sys
import time

from harness.raw import Connection, head_bytes
from harness.sigv4 import UNSIGNED, Signer

PAUSE_S = 0.1


class Flood:
    """A flood process that the test controls."""

    MODULE = "harness.flood"

    def __init__(self, *words):
        command = [sys.executable, "-m", self.MODULE, *map(str, words)]
        self.process = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )

    def __enter__(self):
        assert self.process.stdout.readline() == "ready\n", "the flood did not begin"
        return self

    def end(self):
        """Ends the flood and returns its result."""
        return json.loads(self.process.communicate(timeout=60)[0])

    def __exit__(self, *_):
        self.process.kill()
        self.process.communicate()


def turns():
    """Yields the time every `PAUSE_S` until the standard input ends."""
    with selectors.DefaultSelector() as selector:
        selector.register(sys.stdin, selectors.EVENT_READ)
        while not selector.select(PAUSE_S):
            yield time.monotonic()


def strangers(address, source, count, head):
    """Opens connections that never finish a request's head, and reopens some of those that the
    server closes.
    """
    unfinished = b"GET / HTTP/1.1\r\nHost: s3\r\nx-filler: ".ljust(head, b"x")

    def opened():
        made = Connection(address, source)
        made.send(unfinished)
        made.socket.setblocking(False)
        return made

    def is_closed(connection):
        try:
            return connection.socket.recv(4096) == b""
        except BlockingIOError:
            return False
        except OSError:
            return True

    held = [opened() for _ in range(count)]
    print("ready", flush=True)
    at = 0
    for _ in turns():
        for _ in range(20):
            at = (at + 1) % count
            if is_closed(held[at]):
                held[at].socket.close()
                held[at] = opened()
    return sum(not is_closed(connection) for connection in held)


def uploads(address, source, count, length, rate, bucket):
    """Uploads objects at `rate` bytes per second each, sends the rest at the end, and returns the
    statuses.
    """
    made = []
    for number in range(count):
        target = f"/{bucket}/slow-{number}"
        headers = [("Host", f"{address[0]}:{address[1]}"), ("Content-Length", str(length))]
        made.append(Connection(address, source))
        made[-1].send(head_bytes("PUT", target, Signer().headers("PUT", target, headers, UNSIGNED)))
    print("ready", flush=True)

    sent, begun = 0, time.monotonic()
    for now in turns():
        due = min(int((now - begun) * rate), length - 1)
        for connection in made:
            connection.send(bytes(due - sent))
        sent = due

    statuses = []
    for connection in made:
        connection.send(bytes(length - sent))
    for connection in made:
        response = connection.read_response("PUT")
        statuses.append(response and response.status)
    return statuses


def main():
    what, host, port, source, *numbers = sys.argv[1:]
    what = {"strangers": strangers, "uploads": uploads}[what]
    numbers = [int(word) if word.isdigit() else word for word in numbers]
    print(json.dumps(what((host, int(port)), source, *numbers)))


if __name__ == "__main__":
    main()
