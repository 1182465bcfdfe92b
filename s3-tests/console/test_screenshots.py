"""Takes the screenshots of the manual, on three named machines. Needs root.

To renew them, set `CONSOLE_SHOTS` to the absolute path of docs/images.
"""

import pathlib
import types

import pytest

from console.test_console_tasks import SHOTS, fill_store
from harness.browser import open_browser
from harness.clients import client_of, put
from harness.console import Page
from harness.hosts import machines

pytestmark = [pytest.mark.clients, pytest.mark.slow, pytest.mark.timeout(600)]

NAMES = ["storage1", "storage2", "storage3"]
USER, PASSWORD = "admin", "a-long-password"


def start_cluster(network):
    first, *others = network.values()
    server = f"FERROZONE_ROOT_USER={USER} FERROZONE_ROOT_PASSWORD={PASSWORD} "
    server += "ferrozone server /mnt/disk{1...2} --advertise"
    first.launch(f"{server} {NAMES[0]}").banner()
    token = first("ferrozone cluster token").split("--join ")[1].split()[0]
    for name, host in zip(NAMES[1:], others):
        host.launch(f"{server} {name} --join {token}").banner()
    first.sees("ferrozone status", "Healthy", "Tolerates 1 node failure")


def take_screenshots(network, page, folder):
    def save(name, height, scheme="light"):
        send = page.browser.execute_cdp_cmd
        features = [
            {"name": "prefers-color-scheme", "value": scheme},
            {"name": "prefers-reduced-motion", "value": "reduce"},
        ]
        send("Emulation.setEmulatedMedia", {"features": features})
        size = {"width": 1280, "height": height, "deviceScaleFactor": 1, "mobile": False}
        send("Emulation.setDeviceMetricsOverride", size)
        send("Emulation.setScrollbarsHidden", {"hidden": True})
        page.browser.execute_async_script("requestAnimationFrame(() => setTimeout(arguments[0]))")
        assert page.browser.save_screenshot(folder / f"{name}.png")

    page.sign_in(USER, PASSWORD)
    page.sees("Healthy")
    page.sees("backups")
    save("overview", 720)

    page.open("objects?bucket=photos&key=lake.png")
    page.press("[aria-label='Thumbnails']")
    are_loaded = "return [...document.images].filter(it => it.naturalWidth).length > 6"
    page.wait("the pictures", lambda: page.browser.execute_script(are_loaded))
    save("objects", 900, "dark")

    page.open("space?bucket=backups")
    page.sees("Scanned 24 objects")
    save("space", 740)

    network[NAMES[2]].kill()
    network[NAMES[0]].sees(f"ferrozone node show {NAMES[2]}", "DEAD")
    page.open("where?bucket=photos&key=wedding.mov")
    page.sees("Readable")
    save("where", 410)


def test_the_manuals_screenshots_are_taken(tmp_path):
    with machines(tmp_path, NAMES, disks=2) as network:
        start_cluster(network)

        def on_the_first_machine():
            s3 = client_of(types.SimpleNamespace(endpoint="http://127.0.0.1:9000"), USER, PASSWORD)
            fill_store(s3)
            put(s3, "photos", "wedding.mov", bytes(5 << 20))
            with open_browser() as browser:
                page = Page(browser, "http://127.0.0.1:9003")
                take_screenshots(network, page, pathlib.Path(SHOTS or tmp_path))

        network.inside(0, on_the_first_machine)
