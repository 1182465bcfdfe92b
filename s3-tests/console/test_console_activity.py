"""Chromium: sees on the console which requests the server answered, and how many."""

import json
import urllib.error
import urllib.request

import pytest

from harness.console import TOKEN_HEADER, WAIT_S, Page
from harness.server import ROOT_ACCESS_KEY
from harness.waiting import wait_until

pytestmark = pytest.mark.clients


@pytest.fixture
def page(browser, server):
    page = Page(browser, json.loads((server.data / "endpoints.json").read_text())["console"])
    page.sign_in()
    return page


def rows(page):
    """Returns the texts of the listed requests."""
    return page.browser.execute_script(
        "return [...document.querySelectorAll('.requests tbody tr')].map(row => row.innerText)"
    )


def test_requests_are_listed_as_they_are_answered(page, s3, bucket):
    page.open(f"activity?text={bucket}+{ROOT_ACCESS_KEY}")
    page.sees("Latest requests")
    s3.put_object(Bucket=bucket, Key="<b>seen</b>.txt", Body=b"12345")
    wait_until(
        "the PutObject",
        lambda: any(
            "PutObject" in row and f"{bucket}/<b>seen</b>.txt" in row and "5 B" in row
            for row in rows(page)
        ),
        WAIT_S,
    )

    with pytest.raises(s3.exceptions.NoSuchKey) as refusal:
        s3.get_object(Bucket=bucket, Key="absent")
    page.press("select option[value='4xx']")
    wait_until(
        "only the error",
        lambda: ["404" in row and "NoSuchKey" in row for row in rows(page)] == [True],
        WAIT_S,
    )
    page.press(".requests tbody a")
    page.sees(refusal.value.response["ResponseMetadata"]["RequestId"])
    assert page.errors() == []


def test_a_refusal_says_why_and_shows_no_signature(page, s3, bucket):
    url = s3.generate_presigned_url("get_object", {"Bucket": bucket, "Key": "private"})
    signature = url.rsplit("Signature=", 1)[1].split("&")[0]
    # The signature is right for the first key alone.
    for key, status in [("private", 404), ("other", 403)]:
        with pytest.raises(urllib.error.HTTPError) as refusal:
            urllib.request.urlopen(url.replace("/private", f"/{key}"), timeout=WAIT_S)
        assert refusal.value.code == status

    page.open(f"activity?text={bucket}/other&status=403")
    page.press(".requests tbody a")
    page.sees("Refused because")

    everything = page.browser.execute_async_script(
        "fetch('api/admin?to=' + encodeURIComponent('/api/v1/requests?max=1000'), {headers: "
        "arguments[0]})"
        ".then(answer => answer.text()).then(arguments[1])",
        {TOKEN_HEADER: page.token()},
    )
    assert bucket in everything
    assert signature not in everything


def test_numbers_of_the_last_hour_have_charts_and_a_table(page, s3, bucket):
    s3.put_object(Bucket=bucket, Key="key", Body=b"")
    page.open("activity")
    page.press(".charts summary")
    page.sees("Latency (p99) write")
    page.click("Overview")
    page.sees("Recent activity")
    page.find(".charts svg path")
