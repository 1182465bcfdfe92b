"""A browser for the tests of websites and of the console."""

import contextlib
import json
import os
import shutil
import subprocess

import pytest

from harness.console import WAIT_S, Page
from harness.ports import free_ports


@contextlib.contextmanager
def open_browser(is_full=False):
    webdriver = pytest.importorskip("selenium.webdriver")
    driver, chromium = shutil.which("chromedriver"), shutil.which("chromium")
    # The headless shell needs about 40 % less CPU time, but has no PDF viewer.
    if not is_full:
        chromium = shutil.which("chromium-headless-shell") or chromium
    if driver is None or chromium is None:
        advice = "install the Debian packages chromium and chromium-driver"
        assert "CI" not in os.environ, advice
        pytest.skip(advice)

    options = webdriver.ChromeOptions()
    options.binary_location = chromium
    # Its sandbox does not work for root, nor in most containers. It sees only pages of this test.
    for word in (
        "headless",
        "no-sandbox",
        "disable-dev-shm-usage",
        "no-proxy-server",
        "disable-gpu",
        # The browser exits when the pipe closes, even if the test is killed.
        "remote-debugging-pipe",
        # The default is so narrow that the console hides columns.
        "window-size=1440,900",
    ):
        options.add_argument(f"--{word}")
    options.set_capability("goog:loggingPrefs", {"browser": "ALL"})

    # Selenium would choose a port that any connection may take meanwhile, or has taken for IPv6.
    [port] = free_ports(1)
    service = webdriver.ChromeService(driver, port=port, log_output=subprocess.STDOUT)
    browser = webdriver.Chrome(options, service)
    browser.set_page_load_timeout(WAIT_S)
    browser.set_script_timeout(WAIT_S)
    with browser:
        yield browser


@pytest.fixture
def browser(request):
    with open_browser(bool(request.node.get_closest_marker("full_browser"))) as browser:
        yield browser


@pytest.fixture
def console(server):
    return json.loads((server.data / "endpoints.json").read_text())["console"]


@pytest.fixture
def page(browser, console):
    return Page(browser, console)
