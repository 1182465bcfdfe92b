"""Chromium: the console shows the lag and the last error of a target."""

import json

import pytest

from harness.clients import put
from harness.console import Page
from harness.iam import Caller
from harness.targets import Target, notify

pytestmark = pytest.mark.clients


def test_a_target_that_fails_is_shown_with_its_error(browser, make_server, make_webhook):
    server = make_server({"console": {"address": "127.0.0.1:0"}}).start()
    root, webhook = Caller(server), make_webhook(lambda *_: 503)
    bucket, target = root.new_bucket(), Target(server, webhook.url)
    notify(root.s3, bucket, target.rule())
    put(root.s3, bucket, "k", b"")

    page = Page(browser, json.loads((server.data / "endpoints.json").read_text())["console"])
    page.sign_in()
    page.open("advanced")

    def shows(*texts):
        page.wait(
            texts[0], lambda: all(it in page.find("[aria-label=Targets]").text for it in texts)
        )

    shows("Failing", target.name, bucket, "the webhook returned 503")
    webhook.answer = lambda *_: 200
    shows("Up to date")
    assert page.errors() == []
