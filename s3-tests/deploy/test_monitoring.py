"""The alerts, dashboard and commands of docs/guides/prometheus.md work with real Prometheus."""

import contextlib
import errno
import json
import math
import os
import pathlib
import re
import shutil
import signal
import subprocess

import botocore.exceptions
import pytest

from harness.authority import Authority
from harness.clients import body_of, client_of, pattern
from harness.cluster import ALL_ROLES, Cluster
from harness.disks import small_disk
from harness.metrics import Prometheus, running_prometheus, scrape, values
from harness.ports import free_ports
from harness.programs import program
from harness.server import SMALL_SIZES, binary, merged
from harness.waiting import wait_until

pytestmark = pytest.mark.slow

ROOT = pathlib.Path(__file__).resolve().parents[2]
SHIPPED = ROOT / "deploy/monitoring"
TOKEN = "a-token-for-the-metrics"
MIB = 1 << 20

DISK = 'datanode="d", id="1", disk="/d"'
VOTER = 'group="om", voter="m", id="1"'
# For each alert: a series, a value at which it fires, one at which it does not, and other series.
# `+N` is a counter that grows by N per minute.
CASES = {
    "NodeDown": ("up{}", 0, 1),
    "NodeNotReady": ("ferrozone_ready{}", 0, 1),
    "StatusMissing": ("ferrozone_status{}", "_", 0),
    "NoLeader": ('ferrozone_leader_up{group="om"}', 0, 1),
    "NoGateway": ("ferrozone_gateway_connections{}", "_", 0, ("ferrozone_status{}", 0)),
    "StatusCritical": ("ferrozone_status{}", 2, 1),
    "StatusWarning": ("ferrozone_status{}", 1, 2),
    "DataUnreadable": (
        'ferrozone_problem_containers{health="missing"}',
        *(3, 0, ("ferrozone_data_unreadable{}", 0)),
    ),
    "DatanodeDown": (
        'ferrozone_datanode_expected_away{datanode="d", id="1"}',
        *(0, 1, ('ferrozone_datanode_up{datanode="d", id="1"}', 0)),
    ),
    "VoterDown": (f"ferrozone_voter_up{{{VOTER}}}", 0, 1),
    "RedundancyReduced": ("ferrozone_redundancy_reduced{}", 1, 0),
    "DiskFailed": (f"ferrozone_disk_failed{{{DISK}}}", 1, 0),
    "DiskUnused": ("ferrozone_unused_disks{}", 1, 0),
    "DiskFull": (f"ferrozone_disk_full{{{DISK}}}", 1, 0),
    "OutOfSpace": ("ferrozone_out_of_space{}", 1, 0),
    "MetadataDiskFull": (f"ferrozone_voter_disk_full{{{VOTER}}}", 1, 0),
    "ScrubOverdue": (f"ferrozone_disk_scrub_overdue{{{DISK}}}", 1, 0),
    "TargetFailing": ('ferrozone_target_failing{target="t"}', 1, 0),
    "TargetBehind": ('ferrozone_target_lag_seconds{target="t"}', 901, 899),
    "TargetIncomplete": (
        'ferrozone_target_failures{target="t"}',
        *(1, 0, ('ferrozone_target_dropped_events{target="t"}', 0)),
    ),
    "CertificateExpiring": (
        'ferrozone_certificate_expiry_timestamp_seconds{port="s3"}',
        *(13 * 86400, 15 * 86400),
    ),
    "ServerErrors": (
        'ferrozone_gateway_requests_total{status="5xx"}',
        *("+6", "+4", ('ferrozone_gateway_requests_total{status="2xx"}', "+100")),
    ),
    "BucketNearQuota": (
        'ferrozone_bucket_upload_bytes{bucket="b"}',
        *(11, 9, ('ferrozone_bucket_used_bytes{bucket="b"}', 70)),
        ('ferrozone_bucket_snapshot_bytes{bucket="b"}', 10),
        ('ferrozone_bucket_quota_bytes{bucket="b"}', 100),
    ),
}
# These fire for each node. The others fire once, however many nodes report the cause.
OF_EACH_NODE = {"NodeDown", "NodeNotReady", "DiskUnused", "CertificateExpiring"}


def wait_for(what, ask):
    """Waits for something that takes a few scrapes."""
    return wait_until(what, ask, deadline_s=150, pause_s=1)


def promtool(*words):
    done = subprocess.run(["promtool", *words], capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr


def rule_test(alert, reports, count):
    """Returns a test for promtool. `reports` has the series and their values for each node."""

    def series(node, name, value):
        labels = name.replace("{", f'{{job="ferrozone", instance="{node}", ').replace(", }", "}")
        points = f"0{value}x70" if str(value).startswith("+") else " ".join([str(value)] * 71)
        return {"series": labels, "values": points}

    firing = f'count(ALERTS{{alertname="Ferrozone{alert}", alertstate="firing"}}) or vector(0)'
    return {
        "interval": "1m",
        "input_series": [series(node, *one) for node, own in enumerate(reports) for one in own],
        "promql_expr_test": [
            {"expr": firing, "eval_time": time, "exp_samples": [{"labels": "{}", "value": value}]}
            for time, value in [("0m", 0), ("70m", count)]
        ],
    }


def test_each_alert_fires_once_and_only_for_its_cause(tmp_path):
    promtool("check", "rules", SHIPPED / "alerts.yml")

    tests = []
    for alert, (name, bad, good, *others) in CASES.items():
        count = 3 if alert in OF_EACH_NODE else 1
        tests.append(rule_test(alert, [[(name, bad), *others]] * 3, count))
        tests.append(rule_test(alert, [[(name, good), *others]] * 3, 0))

    # One meta node is cut off, and the others serve.
    status = [[("ferrozone_status{}", value)] for value in (2, 1, 1)]
    leader = [[('ferrozone_leader_up{group="om"}', value)] for value in (0, 1, 1)]
    tests += [rule_test("StatusCritical", status, 0), rule_test("StatusWarning", status, 1)]
    tests.append(rule_test("NoLeader", leader, 0))

    file = tmp_path / "tests.json"
    file.write_text(json.dumps({"rule_files": [str(SHIPPED / "alerts.yml")], "tests": tests}))
    promtool("test", "rules", file)


def test_each_alert_is_tested_and_explained():
    rules, page = (
        (SHIPPED / "alerts.yml").read_text(),
        (ROOT / "docs/guides/prometheus.md").read_text(),
    )
    in_manual = re.findall(r"^\| `Ferrozone(\w+)`", page, re.MULTILINE)
    assert re.findall(r"alert: Ferrozone(\w+)", rules) == in_manual == list(CASES)

    for rule in rules.split("- alert: ")[1:]:
        assert "summary: " in rule and "description: " in rule, rule
        file, _, anchor = re.search(r"runbook: (\S+)", rule)[1].partition("#")
        headings = re.findall(r"^#+ (.+)", (ROOT / file).read_text(), re.MULTILINE)
        assert anchor in ["", *(heading.lower().replace(" ", "-") for heading in headings)], rule


def test_the_commands_of_the_manual(tmp_path):
    """Runs the page's commands, with free ports in place of the usual ones."""
    first, web = free_ports(2)
    directory = tmp_path / "monitoring"
    shutil.copytree(SHIPPED, directory)
    config = directory / "prometheus.yml"
    config.write_text(config.read_text().replace(":9001", f":{first + 1}"))

    page = (ROOT / "docs/guides/prometheus.md").read_text()
    page = page.replace(":9001", f":{first + 1}").replace(":9090", f":{web}")
    start_server, look, start_prometheus = re.findall(r"```sh\n(.*?)```", page, re.DOTALL)
    folders = [pathlib.Path(binary()).parent, program("prometheus").parent, os.environ["PATH"]]
    environment = {"PATH": ":".join(map(str, folders)), "HOME": str(tmp_path)}
    for offset, section in enumerate(["S3", "ADMIN", "CONSOLE"]):
        environment[f"FERROZONE_{section}__ADDRESS"] = f"127.0.0.1:{first + offset}"

    with contextlib.ExitStack() as stack:

        def run(block):
            """Runs a block. What it starts in the background is killed at the end."""
            log = stack.enter_context(open(tmp_path / "log", "ab"))
            shell = subprocess.Popen(
                ["bash", "-ec", block],
                cwd=directory,
                env=environment,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
            assert shell.wait(60) == 0, (tmp_path / "log").read_text()
            if block.endswith("&\n"):
                stack.callback(os.killpg, shell.pid, signal.SIGKILL)

        run(start_server)
        wait_for("the server", (directory / "data/endpoints.json").exists)
        run(look)
        run(start_prometheus)

        prometheus = Prometheus(f"127.0.0.1:{web}")
        wait_for("Prometheus", prometheus.is_ready)
        free_space, requests = re.findall(r"```promql\n(.*?)```", page, re.DOTALL)
        wait_for("the first scrape", lambda: prometheus.query(free_space))
        prometheus.query(requests)


def instance_of(node):
    return node.admin.removeprefix("http://")


def configure_prometheus(directory, cluster):
    """Copies the shipped files. Only the targets and the durations change."""
    directory.mkdir()
    (directory / "metrics.token").write_text(TOKEN)
    rules = (SHIPPED / "alerts.yml").read_text()
    (directory / "alerts.yml").write_text(re.sub(r"for: \w+", "for: 2s", rules))

    config = (SHIPPED / "prometheus.yml").read_text()
    config = config.replace('["127.0.0.1:9001"]', json.dumps(list(map(instance_of, cluster.nodes))))
    config = config.replace("evaluation_interval: 15s", "evaluation_interval: 2s")
    (directory / "prometheus.yml").write_text(config.replace("15s", "10s"))
    return directory


def dashboard_queries():
    """Returns the queries by panel, with the variables replaced as Grafana does it."""
    text = (SHIPPED / "dashboard.json").read_text()
    for name, value in [("$job", "ferrozone"), ("$namespace", ".*"), ("$__rate_interval", "1m")]:
        text = text.replace(name, value)
    return {
        (panel["title"], target["refId"]): target["expr"]
        for panel in json.loads(text)["panels"]
        for target in panel.get("targets", [])
    }


def check_dashboard(prometheus, s3):
    queries = dashboard_queries()
    results, puts = {}, 0

    def has_data(key):
        results[key] = [value for _, value in prometheus.query(queries[key])]
        return any(math.isfinite(value) for value in results[key])

    def use_the_store():
        """Makes a few requests between two scrapes, because rates need that."""
        nonlocal puts
        scrapes = prometheus.query("sum(count_over_time(up[1h]))")
        if scrapes and scrapes[0][1] > puts:
            puts = scrapes[0][1]
            s3.put_object(Bucket="box", Key="small", Body=pattern(MIB))
            body_of(s3, "box", "small")
            with pytest.raises(botocore.exceptions.ClientError):
                body_of(s3, "box", "missing")
        return all(has_data(key) for key in reversed(queries))

    try:
        wait_for("data for every query", use_the_store)
    except AssertionError:
        pytest.fail(f"no data for {[key for key in queries if not has_data(key)]}")
    print(f"{len(queries)} queries of the dashboard return data")

    # Three voters report these, and the dashboard must count them once.
    for key, expected in [
        (("Objects", "A"), [1]),
        (("Stored", "A"), [MIB]),
        (("Largest buckets", "A"), [MIB]),
        # The nodes share a machine and a disk.
        (("Fault tolerance", "A"), [0]),
        (("Datanodes and voters that are up", "A"), [3]),
        (("Datanodes and voters that are up", "B"), [3, 3]),
    ]:
        wait_for(key, lambda k=key, e=expected: has_data(k) and results[k] == e)


def fill_with_objects(s3):
    """Writes objects until the store refuses one."""
    with pytest.raises(botocore.exceptions.ClientError) as refused:
        for number in range(100):
            s3.put_object(Bucket="box", Key=f"{number}", Body=pattern(4 * MIB, seed=number))
    assert refused.value.response["ResponseMetadata"]["HTTPStatusCode"] == 503


def fill_with_a_file(file):
    with pytest.raises(OSError) as refused, open(file, "wb", buffering=0) as filler:
        while True:
            filler.write(bytes(MIB))
    assert refused.value.errno == errno.ENOSPC


@pytest.fixture
def cluster(tmp_path):
    """A cluster whose nodes each have a small disk for objects, and one for metadata."""
    files = Authority(tmp_path)
    console = {"address": "127.0.0.1:0", "certificate": str(files.certificate)}
    config = {
        "metadata_dirs": ["meta"],
        "admin": {"metrics_token": TOKEN},
        "console": {**console, "key": str(files.key)},
        "datanode": {"reserve": "4MiB", "heartbeat_interval": "500ms"},
        # A store is out of space below a tenth of this, which must be more than an object.
        "scm": {"container_size": "64MiB"},
        "om": {"deletion_interval": "1s"},
    }
    cluster = Cluster(tmp_path / "nodes", merged(SMALL_SIZES, config), roles=[ALL_ROLES] * 3)
    with contextlib.ExitStack() as stack:
        for node in cluster.nodes:
            stack.enter_context(small_disk(node.data, 192 * MIB))
            stack.enter_context(small_disk(node.directory / "meta", 512 * MIB))
        stack.callback(cluster.end)
        yield cluster.start()


@pytest.mark.timeout(900)
def test_prometheus_fires_for_full_disks_and_lost_nodes(cluster, tmp_path):
    s3 = client_of(cluster)
    s3.create_bucket(Bucket="box")
    first, second, third = cluster.nodes

    with running_prometheus(configure_prometheus(tmp_path / "prometheus", cluster)) as prometheus:

        def expect(alert, label=None, *expected):
            """Waits until the alert fires once, or once for each expected value of the label."""

            def fires():
                found = [labels.get(label) for labels in prometheus.firing(f"Ferrozone{alert}")]
                # A disk of a node with several is called NODE:/PATH.
                found = [value and value.split(":/")[0] for value in found]
                return sorted(found) == (sorted(expected) or [None])

            wait_for(f"Ferrozone{alert} for {expected}", fires)
            print(f"Ferrozone{alert} fires", *expected)

        check_dashboard(prometheus, s3)
        wait_for("no alert", lambda: not prometheus.query("ALERTS"))
        print("no alert fires or is pending")

        fill_with_objects(s3)
        expect("DiskFull", "datanode", *(node.name for node in cluster.nodes))
        expect("OutOfSpace")
        expect("StatusCritical")

        for listed in s3.list_objects_v2(Bucket="box")["Contents"][1:]:
            s3.delete_object(Bucket="box", Key=listed["Key"])
        about_space = 'ALERTS{alertname!="FerrozoneServerErrors"}'
        wait_for("the end of the alerts", lambda: not prometheus.query(about_space))
        print("the alerts end when objects are deleted")

        fill_with_a_file(third.directory / "meta/filler")
        s3.put_object(Bucket="box", Key="small", Body=b"x")
        expect("MetadataDiskFull", "voter", third.name, third.name)
        (third.directory / "meta/filler").unlink()

        first.kill()
        expect("NodeDown", "instance", instance_of(first))
        expect("DatanodeDown", "datanode", first.name)
        expect("VoterDown", "voter", first.name, first.name)
        expect("RedundancyReduced")

        # The last voter still answers, and serves nothing that only a leader knows.
        second.kill()
        expect("NoLeader", "group", "om", "scm")
        expect("StatusCritical")
        text = scrape(third.admin, TOKEN)
        assert values(text, "ferrozone_bucket_metrics_complete") == [0]
        for name in ("datanode_up", "disk_full", "objects", "bucket_objects", "failure_tolerated"):
            assert values(text, f"ferrozone_{name}") == []
