"""Reads a node's metrics, and runs a real Prometheus."""

import contextlib
import json
import re
import subprocess
import urllib.parse
import urllib.request

from harness.ports import free_ports
from harness.programs import program
from harness.waiting import wait_until


def scrape(admin_url, token=None):
    """Returns the text of `/metrics`."""
    headers = {"Authorization": f"Bearer {token}"} if token else {}
    request = urllib.request.Request(f"{admin_url}/metrics", headers=headers)
    with urllib.request.urlopen(request, timeout=30) as response:
        return response.read().decode()


def values(text, name, **labels):
    """Returns the values of the series that have this name and at least these labels."""
    series = re.findall(rf"^{name}(\{{.*\}})? (\S+)$", text, re.MULTILINE)
    wanted = [f'{key}="{value}"' for key, value in labels.items()]
    return [float(value) for found, value in series if all(pair in found for pair in wanted)]


class Prometheus:
    def __init__(self, address):
        self.url = f"http://{address}"

    def is_ready(self):
        with contextlib.suppress(OSError), urllib.request.urlopen(f"{self.url}/-/ready", timeout=5):
            return True
        return False

    def query(self, expression):
        """Returns the labels and the value of each series in the result."""
        url = f"{self.url}/api/v1/query?{urllib.parse.urlencode({'query': expression})}"
        with urllib.request.urlopen(url, timeout=30) as response:
            result = json.load(response)["data"]["result"]
        return [(series["metric"], float(series["value"][1])) for series in result]

    def firing(self, alert):
        """Returns the labels of each alert of this name that fires."""
        found = self.query(f'ALERTS{{alertname="{alert}", alertstate="firing"}}')
        return [labels for labels, _ in found]


@contextlib.contextmanager
def running_prometheus(directory):
    """Runs Prometheus with the `prometheus.yml` of a directory."""
    address = f"127.0.0.1:{free_ports(1)[0]}"
    command = [program("prometheus"), f"--web.listen-address={address}"]
    with open(directory / "prometheus.log", "wb") as log:
        process = subprocess.Popen(command, cwd=directory, stdout=log, stderr=log)
    try:
        prometheus = Prometheus(address)
        wait_until("Prometheus", lambda: prometheus.is_ready() or process.poll() is not None, 60)
        assert process.poll() is None, (directory / "prometheus.log").read_text()
        yield prometheus
    finally:
        process.kill()
        process.wait(30)
