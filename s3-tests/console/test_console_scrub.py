"""Chromium: the cluster page starts a scrub, and names what it found and repaired."""

import json

import pytest

from harness.clients import client_of, pattern
from harness.console import Page
from harness.damage import find_on_disk, flip
from harness.server import SMALL_SIZES, merged

pytestmark = pytest.mark.clients


@pytest.mark.slow
def test_the_cluster_page_shows_what_a_scrub_found(browser, make_server):
    server = make_server(merged(SMALL_SIZES, {"console": {"address": "127.0.0.1:0"}})).start()
    s3 = client_of(server)
    s3.create_bucket(Bucket="box")
    # One key is damaged in its data, and the other in its extent's header.
    for seed, (key, distance) in enumerate({"hurt": 0, "mended": -1}.items()):
        s3.put_object(Bucket="box", Key=key, Body=pattern(100_000, seed=seed))
        for path, at in find_on_disk(server, pattern(100_000, seed=seed)[:64]):
            flip(path, at + distance)

    page = Page(browser, json.loads((server.data / "endpoints.json").read_text())["console"])
    page.sign_in()
    page.open("advanced")
    page.click("Start a scrub")
    page.sees("1 block, 98 KiB")
    page.sees("lost: no replica has all of its data intact")
    page.sees("box/hurt")
