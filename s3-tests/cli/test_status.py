"""`ferrozone status` and alerts report one problem for each cause, in the operator's terms.

Run with `-s` to see their output.
"""

import json
import re
import shutil
import subprocess

import pytest

from harness.hosts import machines
from harness.inbox import Inbox
from harness.joining import SAFE, joined
from harness.waiting import wait_until

pytestmark = pytest.mark.timeout(600)

INTERNALS = re.compile(r"\b(om|scm|voters?|containers?|datanodes?|term)\b", re.I)
SAFE_ON_MACHINES = ("Healthy", "Tolerates 1 node failure\n")
UNITS = {f"{prefix}iB": 1024**power for power, prefix in enumerate("KMGTP", 1)}


def status(host):
    """Returns the default output, which must not mention internals."""
    text = host("ferrozone status")
    assert not INTERNALS.search(text), text
    return text


def only_problem(host, words):
    """Waits until the status has exactly one problem, which contains these words."""
    seen = []

    def is_alone():
        seen.append(status(host))
        headings = re.findall(r"^(?:WARNING|CRITICAL): .*", seen[-1], re.M)
        return len(headings) == 1 and words in headings[0]

    try:
        wait_until(f"one problem with {words!r}", is_alone, 90, 0.5)
    finally:
        print(seen[-1])
    return seen[-1]


def only_alert(inbox, words):
    """Waits for an alert with these words, which must announce nothing else."""
    _, body = inbox.wait_for(words)
    print(f"{body}\n")
    assert len(re.findall(r"^(?:Warning|Critical):", body, re.M)) == 1, body
    assert not INTERNALS.search(body), body


def check_node_sizes(host):
    """Checks `node list` for one node whose four disks share a file system, which counts once."""
    header, row = host.sees("ferrozone node list --data-dir d1", " 4 ", "iB").splitlines()
    assert header.split()[-3:] == ["DISKS", "FREE", "SIZE"]
    disks, free, free_unit, size, size_unit = row.split()[-5:]
    free, size = float(free) * UNITS[free_unit], float(size) * UNITS[size_unit]

    # The size excludes blocks that are reserved for root, and is rounded to one decimal place.
    usage = shutil.disk_usage(host.home)
    assert size == pytest.approx(usage.used + usage.free, rel=0.06), row
    assert disks == "4" and 0 < free <= size, row


def test_a_healthy_cluster_fits_a_few_lines(hosts):
    first, second, third, *_ = hosts
    joined(first, second, third)
    text = first.sees("ferrozone status", *SAFE, "Nodes:      3 of 3 online")
    print(text)
    assert len(text.splitlines()) <= 8 and max(map(len, text.splitlines())) <= 80
    assert not INTERNALS.search(text) and "\x1b" not in text
    assert "\x1b[32m" in first("script --quiet --command 'TERM=xterm ferrozone status' /dev/null")
    assert "3 voters" in first("ferrozone status --verbose")


def test_a_healthy_start_or_join_logs_no_warning(hosts):
    first, second, third, single, *_ = hosts
    joined(first, second, third)
    first.sees("ferrozone status", *SAFE)
    for _ in range(2):
        single.launch("ferrozone server d1 d2 d3 d4 --one-device --s3-addr 127.0.0.1:0 "
                      "--admin-addr 127.0.0.1:0").banner()  # fmt: skip
        check_node_sizes(single)
        single.processes[-1].terminate()
        assert single.processes[-1].wait() == 0

    for host in (first, second, third, single):
        print(host.log())
        assert not re.findall(r".* (?:WARN|ERROR) .*", host.log())


@pytest.mark.slow
def test_a_dead_node_and_then_a_lost_quorum(hosts):
    first, second, third, fourth, *_ = hosts
    token = joined(first, second, third)
    fourth.start(f"--join {token}")
    first("ferrozone mb s3://box; head -c 1M /dev/urandom | ferrozone cp - s3://box/a")
    first.sees("ferrozone status", *SAFE, "4 of 4 online")

    with Inbox() as inbox:
        first(f"ferrozone admin target set phone {inbox.url} --format ntfy")
        second.kill()
        text = only_problem(first, f"{second.ip} is down")
        assert "Nodes:      3 of 4 online" in text and "unaffected" in text
        assert f"ferrozone node replace {second.ip} NEW_NODE" in text
        assert "Effect: " in first("ferrozone status --verbose")
        only_alert(inbox, f"{second.ip} is down")

        third.kill()
        fourth.kill()
        text = only_problem(first, "Quorum is lost")
        assert third.ip in text and first.run("ferrozone status --check").returncode == 11
        only_alert(inbox, "Quorum is lost")
        assert "Resolved" not in inbox.text()


@pytest.fixture
def site(tmp_path):
    """Three machines with two disks each, some data, and a laptop that receives alerts."""
    with machines(tmp_path, ["laptop", "node1", "node2", "node3"], disks=2) as network:
        first, line = network["node1"], "ferrozone server /mnt/disk1 /mnt/disk2"
        first.launch(f"{line} --advertise node1").banner()
        token = json.loads(first("ferrozone cluster token --json"))["token"]
        for name in ("node2", "node3"):
            network[name].launch(f"{line} --advertise {name} --join {token}").banner()
        first.sees("ferrozone status", *SAFE_ON_MACHINES)
        first("ferrozone mb s3://box; head -c 8M /dev/urandom | ferrozone cp - s3://box/a")

        with network.inside(0, lambda: Inbox("10.77.0.100")) as inbox:
            first(f"ferrozone admin target set phone {inbox.url} --format ntfy")
            yield network, inbox


@pytest.mark.slow
def test_a_dead_disk(site):
    network, inbox = site
    network["node2"]("rm -r /mnt/disk1/*")
    text = only_problem(network["node1"], "Disk node2:/mnt/disk1")
    assert "Disks:      5 of 6 online" in text and "Nodes:      3 of 3 online" in text
    only_alert(inbox, "Disk node2:/mnt/disk1")

    command = re.search("run on node2: (.*)", text)[1]
    assert "has formatted" in network["node2"](command)
    network["node1"].sees("ferrozone status", *SAFE_ON_MACHINES, "6 of 6 online")


@pytest.mark.slow
def test_a_full_node(site):
    network, inbox = site
    for number in (1, 2):
        disk = network["node3"].home / f"mnt/disk{number}"
        size = shutil.disk_usage(disk).used + (1 << 20)
        subprocess.run(["mount", "-o", f"remount,size={size}", disk], check=True)

    first = network["node1"]
    fill = "head -c 16M /dev/zero | ferrozone cp - s3://box/$RANDOM"
    wait_until("a rejected upload", lambda: first.run(fill).returncode != 0, 90)
    assert "node3:/mnt/disk1" in only_problem(first, "Out of space")
    only_alert(inbox, "Out of space")


@pytest.mark.slow
@pytest.mark.parametrize("cut", ["between followers", "from the leaders"])
def test_a_cut_link(site, cut):
    network, inbox = site
    first = network["node1"]
    for service in ("om", "scm"):
        members = json.loads(first(f"ferrozone admin {service} members --json"))["members"]
        [own] = [it["member"] for it in members if it["member"]["node"].startswith("node1:")]
        first(f"ferrozone admin {service} transfer-leader --to {own['raft_id']}")

    ends = (2, 3) if cut == "between followers" else (1, 3)
    for source, target in (ends, ends[::-1]):
        network.tool("loss", source, target, 100)
    # In the first seconds, only the leaders notice that their replicas on node3 are silent.
    observer = first if cut == "between followers" else network["node2"]
    heading = (
        only_problem(observer, "cannot reach each other").split("WARNING: ")[1].splitlines()[0]
    )
    assert all(f"node{end}" in heading for end in ends), heading
    only_alert(inbox, "cannot reach each other")
