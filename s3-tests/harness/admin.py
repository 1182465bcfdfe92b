"""Runs the commands that use the admin API, as an operator on the server would."""

import json
import subprocess

from harness.server import binary

# All other commands are below `ferrozone admin`.
TOP_LEVEL = "status node disk bucket volume key user group policy account access".split()


def command_of(words):
    return words if words[0] in TOP_LEVEL else ("admin", *words)


def run(server, *words):
    command, *words = command_of(words)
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


def causes(server):
    """Returns the problems that `status` shows: one for each root cause."""
    return json.loads(admin(server, "get", "/api/v1/status"))["problems"]


def problems(server):
    """Returns the causes and their consequences, each with severity, what and action."""
    found = []
    for cause in causes(server):
        found += [it for it in [cause, *cause["consequences"]] if it not in found]
    return found


def is_healthy(server):
    """Returns whether there is no problem, except that the machine's disk may be nearly full."""
    return all(problem["code"] == "disk_nearly_full" for problem in problems(server))
