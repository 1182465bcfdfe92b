"""Chromium: the pages Nodes, Alerts, Logs and Configuration.

With `FERROZONE_SCREENSHOTS=DIR`, each page is saved in both colour schemes and two widths.
"""

import json
import os

import pytest

from harness.cluster import Cluster
from harness.console import Page
from harness.inbox import Inbox

pytestmark = pytest.mark.clients

# Makes the status that the page receives describe 50 nodes with 12 disks each.
MANY_NODES = """
const real = fetch;
window.fetch = async (...request) => {
  const response = await real(...request);
  if (!String(request[0].url ?? request[0]).includes("status")) return response;
  const status = await response.json();
  const [[node], [datanode]] = [status.nodes, status.datanodes];
  [status.nodes, status.datanodes] = [[], []];
  for (let n = 1; n <= 50; n++) {
    const ids = Array.from({ length: 12 }, (_, d) => `node${n}:/mnt/disk${d + 1}`);
    status.nodes.push({ ...node, id: `${n}`, name: `node${n}`, datanodes: ids });
    ids.forEach((id, d) => {
      const free = (20 + ((n * 7 + d * 13) % 60)) * 16e10;
      const is_failed = n === 37 && d === 4;
      const space = { capacity_bytes: 16e12, available_bytes: free };
      const disk = { ...datanode.disks[0], ...space, is_failed };
      status.datanodes.push({ ...datanode, node: id, datanode: { id }, disks: [disk] });
    });
  }
  return Response.json(status);
};
"""


def check_layout(page, name):
    """Checks that the page fits a phone and a desktop, and saves screenshots if asked to."""
    send, folder = page.browser.execute_cdp_cmd, os.environ.get("FERROZONE_SCREENSHOTS")
    for width in (390, 1440):
        size = dict(width=width, height=900, deviceScaleFactor=1, mobile=False)
        send("Emulation.setDeviceMetricsOverride", size)
        main = page.find("main")
        assert main.get_property("scrollWidth") <= main.get_property("clientWidth"), (name, width)
        for scheme in ("dark", "light") if folder else ():
            features = [{"name": "prefers-color-scheme", "value": scheme}]
            send("Emulation.setEmulatedMedia", {"features": features})
            page.browser.save_screenshot(f"{folder}/{name}-{width}-{scheme}.png")


@pytest.mark.timeout(600)
def test_a_dead_node_is_one_problem_and_comes_first(browser, tmp_path):
    with Cluster(tmp_path / "cluster") as cluster:
        page = Page(browser, cluster.console())
        page.sign_in()
        page.sees("free of")
        check_layout(page, "overview-healthy")
        page.open("nodes")
        page.sees("and 3 of 3 disks online.")
        page.press(".bay")
        page.sees("Last scrub")
        check_layout(page, "nodes-healthy")

        node = cluster.of_role("datanode")[-1]
        node.kill()
        page.sees(f"{node.name} is down")
        page.sees("and 2 of 3 disks online.")
        assert page.find(".nodes li").text.startswith(f"{node.name}\nDown")
        check_layout(page, "nodes-degraded")
        page.open("overview")
        page.sees("Degraded.")
        assert page.find(".problems").text.count(node.name + " is down") == 1
        check_layout(page, "overview-degraded")
        page.open("logs")
        page.sees(f"No response from {node.name}")
        check_layout(page, "logs")


def test_fifty_nodes_of_twelve_disks(page):
    page.sign_in()
    page.browser.execute_script(MANY_NODES)
    page.click("Nodes")
    page.sees("50 of 50 nodes and 599 of 600 disks online.")
    assert page.find(".nodes li").text.startswith("node37")
    check_layout(page, "nodes-many")

    page.find("[aria-label='Filter nodes']").send_keys("node4")
    rows = lambda: page.browser.find_elements("css selector", ".nodes li")
    page.wait("the filter", lambda: len(rows()) == 11)


def test_an_alert_target_is_added_tested_and_deleted(page):
    page.sign_in()
    page.open("alerts")
    with Inbox() as inbox:
        page.find("[name=name]").send_keys("phone")
        page.find("[name=url]").send_keys(inbox.url)
        page.click("Add and test")
        page.sees("Delivered")
        assert inbox.messages and "secret-topic" not in page.text()
        check_layout(page, "alerts")

        inbox.status = 503
        page.click("Send test")
        page.sees("Failed: ")
        page.click("Delete")
        page.press("dialog .danger")
        page.sees("No one is notified of problems.")


def test_warnings_and_settings_are_shown_without_secrets(browser, make_server):
    token = "a-token-for-the-metrics"
    server = make_server({"admin": {"metrics_token": token}, "om": {"lifecycle_day": "1h"}})
    server.start()
    page = Page(browser, json.loads((server.data / "endpoints.json").read_text())["console"])
    page.sign_in()
    page.open("logs")
    page.sees("om.lifecycle_day is shorter than 24h")
    page.open("configuration")
    page.sees('admin.metrics_token "***"')
    assert "s3.address" in page.text() and token not in page.text()
    check_layout(page, "configuration")
    page.open("advanced")
    page.sees("All datanodes are online.")
    check_layout(page, "advanced")


def test_a_tenant_sees_its_name_and_none_of_these_pages(page, alt_root):
    user = alt_root.new_user()
    page.sign_in(user.access_key, user.secret_key)
    assert page.find("header .user").text == user.name
    assert page.find("nav").text.split("\n")[1:-1] == ["Buckets", "Space", "Access"]
