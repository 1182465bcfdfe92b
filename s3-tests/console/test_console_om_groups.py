"""Chromium: the console of a store with two OM groups, of which one stops."""

import json

import pytest

from harness.console import Page
from harness.om_groups import GroupedStore

pytestmark = pytest.mark.clients


def test_a_group_that_is_down_is_named(browser, tmp_path):
    with GroupedStore(tmp_path, (1, 1), {"console": {"address": "127.0.0.1:0"}}) as store:
        bucket = store.bucket_in(1)
        page = Page(browser, json.loads((store.data / "endpoints.json").read_text())["console"])
        page.sign_in()
        page.open(f"bucket?bucket={bucket}")
        page.sees("It belongs to OM group 1.")
        page.open("advanced?section=metadata")
        page.sees("Object metadata (om1)")

        with store.killed(1):
            page.sees("OM group 1 is not responding.")
            table = page.find("[aria-label='OM groups']").text
            assert "1 not responding node2 open unknown unknown" in " ".join(table.split())
            page.open("overview")
            page.sees("Some data cannot be read. OM group 1 is not responding.")
