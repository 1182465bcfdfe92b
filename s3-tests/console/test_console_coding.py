"""Chromium: the console shows the erasure code and an object's shards, while disks are lost."""

import json
import pathlib

import pytest

from harness.admin import admin
from harness.clients import client_of, pattern
from harness.console import WAIT_S, Page
from harness.disk_set import QUICK_REPAIR, lose
from harness.server import merged
from harness.waiting import wait_until

pytestmark = pytest.mark.clients

CONFIG = merged(QUICK_REPAIR, {"console": {"address": "127.0.0.1:0"}})


def test_shards_are_drawn_and_lost_ones_are_marked(browser, make_disk_server):
    server = make_disk_server(6, config=CONFIG).start()
    server.wait_for_redundancy(server.disks, active=5)
    s3 = client_of(server)
    s3.create_bucket(Bucket="box")

    def coded_block():
        s3.put_object(Bucket="box", Key="film", Body=pattern(2 << 20))
        block = json.loads(admin(server, "where", "s3://box/film", "--json"))["blocks"][0]
        return block.get("code") == "rs-4-2" and block

    # A store that has just started may still write replicas.
    block = wait_until("a coded upload", coded_block, WAIT_S)

    page = Page(browser, json.loads((server.disks[0] / "endpoints.json").read_text())["console"])
    page.sign_in()
    page.open("overview")
    page.sees("4 data and 2 parity shards")
    page.open("advanced")
    page.sees("usable space is free. That assumes rs-4-2")
    page.sees("any 4 of 6 shards are enough to read")
    page.wait("the row", lambda: "rs-4-2" in page.find("[aria-label='Stored data']").text)

    def lines_to_shards():
        """Opens the page anew, and counts its lines of data, parity and lost pieces."""
        page.open("overview")
        page.open("where?bucket=box&key=film")
        page.sees("rs-4-2, 6 shards")
        data, parity, broken = (
            len(browser.find_elements("css selector", f".line.{kind}"))
            for kind in ("data", "parity", "broken")
        )
        # Two lines lead from the key to the container.
        return data - 2, parity, broken

    assert lines_to_shards() == (4, 2, 0)
    page.sees("Readable. Tolerates the failure of any two of")
    parity_shards = [(piece + block["local"]) % 6 for piece in (4, 5)]
    for shard in range(6):
        page.sees(f"{shard}: {'parity' if shard in parity_shards else 'data'}")

    # Lose the disks of both parity pieces.
    lost = [it["node"] for it in block["replicas"] if it["shard"] in parity_shards]
    lose(server, [pathlib.Path(disk) for disk in lost])
    page.wait("the lost shards", lambda: lines_to_shards() == (4, 0, 2))
    page.sees("with no redundancy: it needs all of")
    page.open("nodes")
    page.wait("the headline", lambda: "4 of 6 disks online." in page.find("h1").text)
    page.open("overview")
    page.wait("the headline", lambda: page.find("h1").text.startswith("Degraded."))
    link = page.find(".problems a[href='docs/guides/disks#replace-a-failed-disk']")
    assert link.text == "How to fix it"
    assert page.errors() == []
