"""Runs `ferrozone admin`, `status`, `node` or `disk`, as an operator on the server would."""

import json
import subprocess

from harness.server import binary


def run(server, *words):
    command, *words = words if words[0] in ("status", "node", "disk") else ("admin", *words)
    return subprocess.run(
        [binary(), command, *server.operated_by(), *words],
        capture_output=True,
        text=True,
        timeout=90,
    )


def admin(server, *words):
    """Runs a command, which must succeed, and returns its output."""
    done = run(server, *words)
    assert done.returncode == 0, done.stderr
    return done.stdout


def problems(server):
    """Returns the problems that `status` reports, each with severity, what and action."""
    return json.loads(admin(server, "get", "/api/v1/status"))["problems"]


def is_healthy(server):
    """Returns whether all is well, except that the disk of the machine may be nearly full."""
    return all("% full" in problem["what"] for problem in problems(server))
