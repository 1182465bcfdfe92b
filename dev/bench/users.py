#!/usr/bin/env python3
"""Measures what small requests cost an IAM user and the root, in a store with many users.

    dev/bench/users.py
    dev/bench/users.py --binary target/release/ferrozone --users 1000 --rounds 3

Every user has a key, an inline policy, a managed policy and a group with another one. One of them
sends the requests, in turn with the root. Both are measured again while another user's policy is
changed several times a second. The table shows the server's CPU per request, as the median and the
range of the rounds.

Needs what compare.py needs, except nginx.
"""

import argparse
import collections
import contextlib
import itertools
import json
import os
import statistics
import subprocess
import threading

from compare import ACCESS_KEY, ROOT, SECRET_KEY, Volume, say, start_ferrozone

BUCKET = "shared"
KEYS = {"root": ACCESS_KEY, "user": "key-of-user-0"}
CHANGE_INTERVAL_S = 0.1


def declaration(users, policies):
    """Returns a provisioning file in which the group `staff` may do everything in the bucket."""

    def policy(name, action, *resources):
        arns = [f"arn:aws:s3:::{resource}" for resource in resources]
        statement = {"Effect": "Allow", "Action": action, "Resource": arns}
        document = json.dumps({"Version": "2012-10-17", "Statement": [statement]})
        return f"[policies.{name}]\ndocument = '{document}'"

    tables = [f"[buckets.{BUCKET}]", '[groups.staff]\npolicies = ["staff"]']
    tables.append(policy("staff", "s3:*", BUCKET, f"{BUCKET}/*"))
    tables += [policy(f"team-{team}", "s3:Get*", f"team-{team}/*") for team in range(policies)]
    tables += [
        f'[users.user-{user}]\ngroups = ["staff"]\npolicies = ["team-{user % policies}"]\n'
        f'grants = [{{ allow = ["read", "write"], bucket = "homes", prefix = "{user}/" }}]\n'
        f'keys = [{{ access_key = "key-of-user-{user}", secret_env = "SECRET" }}]'
        for user in range(users)
    ]
    return "\n".join(tables)


def run(*command, **environment):
    """Returns what a command prints. Raises an error if it fails."""
    environment = {**os.environ, **environment}
    return subprocess.run(command, env=environment, check=True, stdout=subprocess.PIPE).stdout


@contextlib.contextmanager
def changing_a_user(binary, data):
    """Grants and revokes a right of `user-1` until the block ends."""
    ended, failures = threading.Event(), []

    def change():
        for verb in itertools.cycle(["grant", "revoke"]):
            words = ["user", verb, "user-1", "--bucket", "other"]
            words += ["--allow", "read"] if verb == "grant" else []
            try:
                run(binary, *words, "--data-dir", data)
            except subprocess.CalledProcessError as error:
                return failures.append(error)
            if ended.wait(CHANGE_INTERVAL_S) and verb == "revoke":
                return

    thread = threading.Thread(target=change)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()
    if failures:
        raise failures[0]


def cpu_ms(arguments, server, operation, caller):
    """Returns the server's CPU per request of 4 KiB, in milliseconds."""
    words = [operation, "--json", "--sizes", "4KiB", "--connections", "64", "--objects", "1000"]
    words += ["--duration", arguments.duration, "--server-pid", str(server.process.pid)]
    words += ["--endpoint", f"http://127.0.0.1:{server.port}", "--bucket", BUCKET]
    keys = {"AWS_ACCESS_KEY_ID": KEYS[caller], "AWS_SECRET_ACCESS_KEY": SECRET_KEY}
    report = json.loads(run(arguments.binary, "bench", *words, **keys))
    return report["cells"][0]["server_cpu_ms_per_operation"]


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--binary", default=ROOT / "target/dist/ferrozone", help="the server")
    parser.add_argument("--users", type=int, default=10_000)
    parser.add_argument("--policies", type=int, default=1000)
    parser.add_argument("--rounds", type=int, default=6)
    parser.add_argument("--duration", default="3s", help="of each measurement")
    parser.add_argument("--dir", default="/var/tmp", help="where the volume's image lies")
    arguments = parser.parse_args()

    volume = Volume(arguments.dir)
    server = start_ferrozone(volume, arguments.binary)
    data, file = volume.path / "ferrozone", volume.path / "store.toml"
    file.write_text(declaration(arguments.users, arguments.policies))
    say(f"creating {arguments.users} users and {arguments.policies} policies")
    run(arguments.binary, "provision", "apply", file, "--data-dir", data, SECRET=SECRET_KEY)

    costs = collections.defaultdict(list)
    cases = list(itertools.product(["get", "put"], [False, True]))
    for number, (operation, with_changes) in itertools.product(range(arguments.rounds), cases):
        changes = changing_a_user(arguments.binary, data) if with_changes else None
        with changes or contextlib.nullcontext():
            for caller in sorted(KEYS, reverse=number % 2 == 1):
                cost = cpu_ms(arguments, server, operation, caller)
                costs[operation, with_changes, caller].append(cost)

    print("| request | another user changes | root, ms | user, ms | ratio |\n|" + " --- |" * 5)
    for operation, with_changes in cases:
        root, user = (costs[operation, with_changes, caller] for caller in KEYS)
        cells = [operation.upper(), "yes" if with_changes else "no"]
        cells += [
            f"{statistics.median(ms):.3f} ({min(ms):.3f} to {max(ms):.3f})" for ms in (root, user)
        ]
        cells.append(f"{statistics.median(user) / statistics.median(root):.2f}")
        print("| " + " | ".join(cells) + " |")


if __name__ == "__main__":
    main()
