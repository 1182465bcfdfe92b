#!/usr/bin/env python3
"""Times `ferrozone sync`, `aws s3 sync` and `rclone sync` on the same tree against one server, in
turn.

    dev/bench/sync.py FERROZONE --aws AWS --rclone RCLONE [--files 3000] [--large 4] [--rounds 5]

Prints a Markdown table: the median time of each, and the processor time that the
client took.
"""

import argparse
import json
import os
import pathlib
import random
import resource
import shutil
import statistics
import subprocess
import tempfile
import time

KEYS = {
    "AWS_ACCESS_KEY_ID": "bench-access",
    "AWS_SECRET_ACCESS_KEY": "bench-secret-key",
    "AWS_DEFAULT_REGION": "us-east-1",
}
REMOTE = {
    "RCLONE_CONFIG_F_TYPE": "s3",
    "RCLONE_CONFIG_F_PROVIDER": "Other",
    "RCLONE_CONFIG_F_ENV_AUTH": "true",
    "RCLONE_CONFIG": "/dev/null",
}
JOBS = ["upload", "nothing to do", "download"]


def arguments():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("ferrozone", type=pathlib.Path)
    parser.add_argument("--aws", default="aws")
    parser.add_argument("--rclone", default="rclone")
    parser.add_argument("--files", type=int, default=3000, help="files of 0 to 64 KiB")
    parser.add_argument("--large", type=int, default=4, help="files of 64 MiB")
    parser.add_argument("--rounds", type=int, default=5)
    return parser.parse_args()


def make_tree(tree, files, large):
    chance = random.Random(1)
    for number in range(files):
        file = tree / f"{number % 50:02}" / f"{number}.txt"
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(chance.randbytes(chance.randrange(64 << 10)))
    for number in range(large):
        (tree / f"{number}.bin").write_bytes(chance.randbytes(64 << 20))


def timed(command, environment):
    """Returns the seconds that a command took, and those of the processor."""
    before, began = resource.getrusage(resource.RUSAGE_CHILDREN), time.monotonic()
    subprocess.run(command, env=environment, check=True, stdout=subprocess.DEVNULL)
    took, after = time.monotonic() - began, resource.getrusage(resource.RUSAGE_CHILDREN)
    return took, after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def measure(args, directory, endpoint, environment):
    tree = directory / "tree"
    make_tree(tree, args.files, args.large)
    clients = {
        "ferrozone sync": lambda source, target: [args.ferrozone, "sync", source, target],
        "aws s3 sync": lambda source, target: [
            args.aws,
            "s3",
            "sync",
            source,
            target,
            "--only-show-errors",
        ],
        "rclone sync": lambda source, target: [
            args.rclone,
            "sync",
            *(name.replace("s3://", "F:") for name in (source, target)),
        ],
    }

    found = {(client, job): [] for client in clients for job in JOBS}
    for turn in range(args.rounds):
        order = list(clients)[turn % 3 :] + list(clients)[: turn % 3]
        for number, client in enumerate(order):
            bucket, back = f"s3://round{turn}-{number}", directory / "back"
            subprocess.run(
                [args.ferrozone, "mb", bucket],
                env=environment,
                check=True,
                stdout=subprocess.DEVNULL,
            )
            for job, (source, target) in zip(
                JOBS, [(tree, bucket), (tree, bucket), (bucket, back)]
            ):
                found[client, job].append(
                    timed(clients[client](str(source), str(target)), environment)
                )
            subprocess.run(["diff", "-r", tree, back], check=True)
            shutil.rmtree(back)

    print(
        f"{args.files} files of 0 to 64 KiB and {args.large} of 64 MiB, {args.rounds} rounds, "
        f"endpoint {endpoint}\n"
    )
    print("| client | " + " | ".join(f"{job}, s | CPU s" for job in JOBS) + " |")
    print("| --- |" + " ---: | ---: |" * len(JOBS))
    for client in clients:
        medians = [statistics.median(column) for job in JOBS for column in zip(*found[client, job])]
        print(f"| {client} | " + " | ".join(f"{value:.1f}" for value in medians) + " |")


def main():
    args = arguments()
    directory = pathlib.Path(tempfile.mkdtemp(prefix="sync-bench-"))
    keys = {
        "FERROZONE_ROOT_USER": KEYS["AWS_ACCESS_KEY_ID"],
        "FERROZONE_ROOT_PASSWORD": KEYS["AWS_SECRET_ACCESS_KEY"],
    }
    free = {f"FERROZONE_{name}__ADDRESS": "127.0.0.1:0" for name in ("S3", "ADMIN", "CONSOLE")}
    server = subprocess.Popen(
        [args.ferrozone, "server", directory / "data"],
        env=os.environ | keys | free,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
    )

    try:
        known = directory / "data/endpoints.json"
        while not known.exists():
            assert server.poll() is None, "the server has ended"
            time.sleep(0.1)
        endpoint = json.loads(known.read_text())["s3"]
        environment = (
            os.environ
            | KEYS
            | REMOTE
            | {"AWS_ENDPOINT_URL": endpoint, "RCLONE_CONFIG_F_ENDPOINT": endpoint}
        )
        measure(args, directory, endpoint, environment)
    finally:
        server.terminate()
        server.wait()
        shutil.rmtree(directory)


if __name__ == "__main__":
    main()
