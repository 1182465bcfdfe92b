"""One command replicates all buckets to a second site, and can be repeated."""

import re

from harness.hosts import Host

PORTS = "--s3-addr 127.0.0.1:0 --admin-addr 127.0.0.1:0 --console-addr 127.0.0.1:0"


def test_all_buckets_are_replicated_unless_that_would_do_harm(tmp_path, request):
    first, second = Host(tmp_path / "first"), Host(tmp_path / "second")
    for host in (first, second):
        request.addfinalizer(host.kill)
        banner = host.launch(f"ferrozone server data {PORTS}").banner()
    pattern = r"S3 +(\S+).*Health +(\S+)/healthz.*Access key (\S+) +Secret (\S+)"
    s3, admin, *keys = re.search(pattern, banner, re.S).groups()

    def fill(host, *buckets):
        for bucket in buckets:
            host(f"ferrozone mb s3://{bucket} --data-dir data")
            host(f"echo {bucket} | ferrozone cp - s3://{bucket}/k --data-dir data")

    fill(first, "one", "two")
    first(f"ferrozone login {s3} --admin {admin} --name far", stdin="\n".join(keys) + "\n")
    command = "ferrozone bucket replicate-all --to far"
    assert first(command) == "s3://one: set up\ns3://two: set up\n"
    second.sees("ferrozone cat s3://one/k; ferrozone cat s3://two/k", "one\ntwo")
    assert keys[0] not in first("ferrozone admin target list --json --data-dir data")

    fill(first, "expiring", "new", "public", "used")
    first("ferrozone bucket lifecycle s3://expiring --expire-days 1 --data-dir data")
    fill(second, "used")
    second("ferrozone mb s3://public; ferrozone bucket public s3://public on")
    done = first.run(command)
    states = [line.split(": ")[1] for line in done.stdout.splitlines()]
    assert states == ["failed", "set up", "unchanged", "failed", "unchanged", "failed"], done
    assert done.returncode == 1
    assert second("ferrozone key list").count("@first-site") == 3

    # S3 does not list the buckets of another account.
    for bucket in ("expiring", "public", "used"):
        first(f"ferrozone rb --force s3://{bucket} --data-dir data")
    first("ferrozone account create team --data-dir data; ferrozone mb s3://theirs --data-dir data")
    first(
        command.replace(
            "replicate-all --to far", "take-over s3://theirs --account team --data-dir data"
        )
    )
    done = first.run(command)
    assert done.returncode == 1 and "s3://theirs: skipped: it belongs to another" in done.stdout
