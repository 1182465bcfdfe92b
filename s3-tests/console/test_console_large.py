"""Chromium: a bucket with many objects. `CONSOLE_KEYS=1000000` makes it as large as people's; `-s`
shows the times.
"""

import os
import subprocess

import pytest

from harness.console import WAIT_S
from harness.server import binary
from harness.waiting import wait_until

pytestmark = pytest.mark.clients

# What `ferrozone bench` puts its objects into.
FOLDERS = 2
KEYS = int(os.environ.get("CONSOLE_KEYS", "2500"))

# Scrolls as fast as a person can pull the bar, until all is shown. Returns the longest time between
# two frames, in ms.
SCROLL = """
const [keys, done] = arguments;
const box = document.querySelector(".rows"), table = box.querySelector("table");
let longest = 0, before = performance.now();
const step = (now) => {
  longest = Math.max(longest, now - before);
  before = now;
  box.scrollTop = box.scrollHeight;
  const isAll = Number(table.getAttribute("aria-rowcount")) > keys;
  if (isAll) done(longest); else requestAnimationFrame(step);
};
requestAnimationFrame(step);
"""

# From the first byte that was asked for until the form can be used, in ms.
FIRST_LOAD = "return performance.getEntriesByType('paint').at(-1)?.startTime"


def test_a_bucket_of_many_objects_scrolls_to_its_end(page, server, bucket, client_environment):
    words = ["bench", "put", "--keep", "--sizes", "1B", "--connections", "16", "--bucket", bucket]
    words += [
        "--requests",
        str(KEYS),
        "--objects",
        str(KEYS),
        "--space",
        str(KEYS),
        "--endpoint",
        server.endpoint,
    ]
    subprocess.run([binary(), *words], env=client_environment, check=True, capture_output=True)

    page.sign_in()
    first_load = page.wait("the first paint", lambda: page.browser.execute_script(FIRST_LOAD))
    page.open(f"objects?bucket={bucket}")
    first = lambda: page.browser.execute_script(
        "return document.querySelector('.rows td.key a')?.textContent"
    )
    for _ in range(FOLDERS):
        name = wait_until("the list", first, WAIT_S)
        page.click(name)
        wait_until("the folder", lambda: first() not in (None, name), WAIT_S)

    page.browser.set_script_timeout(600)
    longest = page.browser.execute_async_script(SCROLL, KEYS)
    print(
        f"{KEYS:,} objects: first load {first_load:.0f} ms, "
        f"longest pause between two frames {longest:.0f} ms"
    )
    last = page.browser.execute_script(
        "return [...document.querySelectorAll('.rows td.key a')].at(-1).textContent"
    )
    assert last
