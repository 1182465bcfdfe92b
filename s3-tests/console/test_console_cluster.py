"""Chromium: every page of the console on a cluster, as axe and a person see it, while a datanode
fails and returns.

`CONSOLE_FILES=2000 CONSOLE_MIB=1024` uploads as much as people do.
"""

import os
import pathlib
import shutil

import pytest

from harness.clients import body_of, client_of, fresh_name, keys_of
from harness.cluster import Cluster
from harness.console import WAIT_S, Page
from harness.waiting import wait_until

pytestmark = pytest.mark.clients

FILES = int(os.environ.get("CONSOLE_FILES", "100"))
MIB = int(os.environ.get("CONSOLE_MIB", "40"))
AXE = pathlib.Path(__file__).parents[2] / "admin/console/web/node_modules/axe-core/axe.min.js"
DARK = [{"name": "prefers-color-scheme", "value": "dark"}]
WIDTHS = [1440, 390]


@pytest.fixture
def cluster(tmp_path):
    with Cluster(tmp_path / "cluster") as cluster:
        yield cluster
    shutil.rmtree(cluster.data)


def findings_of(browser):
    """Returns what axe finds that keeps people from using the page."""
    browser.execute_script(AXE.read_text())
    found = browser.execute_async_script(
        "const done = arguments[arguments.length - 1];"
        "axe.run().then(({violations}) => done(violations.filter(({impact}) => ['serious', "
        "'critical'].includes(impact))"
        ".map(({id, nodes}) => [id, ...nodes.slice(0, 3).map(({html, "
        "failureSummary}) => html + failureSummary)])))"
    )
    return found


@pytest.mark.timeout(600)
def test_every_page_of_a_cluster_serves_everybody(browser, cluster, tmp_path):
    assert AXE.exists(), "axe is missing: run `npm ci` in admin/console/web"

    s3, bucket = client_of(cluster), fresh_name()
    s3.create_bucket(Bucket=bucket)
    s3.put_object(Bucket=bucket, Key="notes/a.md", Body=b"# A\n\n[link](https://example.com)\n")
    page = Page(browser, cluster.console())
    page.sign_in()

    where = f"bucket={bucket}&prefix=notes/&key=notes/a.md"
    tabs = ("objects", "snapshots", "space", "bucket", "access")
    bucket_pages = [f"{page}?bucket={bucket}" for page in tabs]
    addresses = [
        "overview",
        "objects",
        "objects?text=a.md",
        "space",
        *bucket_pages,
        f"objects?{where}",
        f"where?{where}",
        "access",
        "keys",
        "keys?setting=new",
        "users?setting=new",
        "groups",
        "policies?name=readonly",
        "nodes",
        "alerts",
        "logs",
        "configuration",
        "advanced",
        "activity",
    ]

    for width in WIDTHS:
        metrics = {"width": width, "height": 900, "deviceScaleFactor": 1, "mobile": width < 600}
        browser.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", metrics)
        for features in ([], DARK):
            browser.execute_cdp_cmd("Emulation.setEmulatedMedia", {"features": features})
            for address in addresses:
                page.open(address)
                page.find("h1")
                wait_until(
                    "the page",
                    lambda: "Loading" not in page.text() and "Asking" not in page.text(),
                    WAIT_S,
                )
                assert findings_of(browser) == [], (width, features, address)
                assert browser.execute_script("return document.body.scrollWidth") <= width, (
                    width,
                    address,
                )
    assert page.errors() == []


def test_a_folder_and_a_large_file_survive_the_end_of_a_datanode(browser, cluster, tmp_path):
    s3, bucket = client_of(cluster), fresh_name()
    s3.create_bucket(Bucket=bucket)
    folder, film = tmp_path / "folder", tmp_path / "film.bin"
    for number in range(FILES):
        file = folder / f"{number % 10}" / f"{number}.txt"
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(f"file {number}")
    film.write_bytes(os.urandom(1 << 20) * MIB)

    page = Page(browser, cluster.console())
    page.sign_in()
    page.open("advanced")
    page.sees("All datanodes are online.")

    page.open(f"objects?bucket={bucket}")
    page.find("[aria-label='Folder to upload']").send_keys(str(folder))
    page.sees(f"Uploaded {FILES:,} files")
    assert len(keys_of(s3, bucket)) == FILES
    assert body_of(s3, bucket, "folder/7/7.txt") == b"file 7"

    page.find("[aria-label='Files to upload']").send_keys(str(film))
    node = cluster.of_role("datanode")[0]
    node.kill()
    page.sees(f"Uploaded {FILES + 1:,} files")
    page.open("advanced")
    page.sees("1 of 3 datanodes is not responding.")
    assert body_of(s3, bucket, film.name) == film.read_bytes()

    node.launch()
    page.sees("All datanodes are online.")
    page.sees("All have their replicas.")


def test_a_worker_is_paused_and_resumed_in_the_table(browser, cluster):
    page = Page(browser, cluster.console())
    page.sign_in()
    page.open("advanced")

    def state_of(name):
        cell = f"//*[@aria-label='Workers']//tr[td[1]='{name}']/td[3]"
        return browser.find_element("xpath", cell).text

    page.press("[aria-label='Pause deletion']")
    page.wait("the pause", lambda: state_of("deletion").startswith("paused"))
    page.sees("job deletion is paused")

    page.press("[aria-label='Resume deletion']")
    page.wait("the end of the pause", lambda: state_of("deletion") in ("idle", "busy"))

    page.click("Show essential workers")
    page.wait("the heartbeats", lambda: state_of("heartbeat"))
    assert not browser.find_elements("css selector", "[aria-label='Pause heartbeat']")
