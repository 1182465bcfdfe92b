"""Websites: what a browser gets from a bucket under a host name of its own."""

import pytest

from harness.clients import error_of, open_to_all, refusal
from harness.raw import exchange, head_bytes

DOMAIN = "s3-website.localhost"
PAGES = {
    "index.html": "<h1>Start</h1>",
    "docs/index.html": "<h1>Documents</h1>",
    "docs/café & tea.html": "<h1>Tea</h1>",
    "error.html": "<h1>Lost?</h1>",
}
CONFIGURATION = {"IndexDocument": {"Suffix": "index.html"}, "ErrorDocument": {"Key": "error.html"}}


@pytest.fixture
def site(s3, bucket):
    """A bucket with a website that nobody may see yet."""
    s3.put_bucket_website(Bucket=bucket, WebsiteConfiguration=CONFIGURATION)
    for key, text in PAGES.items():
        s3.put_object(
            Bucket=bucket,
            Key=key,
            Body=text.encode(),
            ContentType="text/html",
            CacheControl="max-age=60",
        )
    return bucket


@pytest.fixture
def browse(raw):
    """Sends a browser's request to the website of a bucket."""

    def send(bucket, path, *headers, method="GET"):
        headers = [("Host", f"{bucket}.{DOMAIN}:{raw.address[1]}"), *headers]
        return exchange(raw.address, head_bytes(method, path, headers), method)

    return send


def test_pages_and_errors(s3, browse, site):
    open_to_all(s3, site)
    for path, status, key in [
        ("/", 200, "index.html"),
        ("/docs/", 200, "docs/index.html"),
        ("/docs/caf%C3%A9%20&%20tea.html?from=mail", 200, "docs/café & tea.html"),
        ("/absent", 403, "error.html"),
        ("/absent/", 403, "error.html"),
    ]:
        answer = browse(site, path)
        assert (answer.status, answer.body) == (status, PAGES[key].encode()), path
        assert (answer.header("content-type"), answer.header("cache-control")) == (
            "text/html",
            "max-age=60",
        )
        head = browse(site, path, method="HEAD")
        assert (head.status, head.header("content-length")) == (status, str(len(answer.body)))
    folder = browse(site, "/docs")
    assert (folder.status, folder.header("location")) == (302, "/docs/")


def test_ranges_and_conditions_are_those_of_get_object(s3, browse, site):
    open_to_all(s3, site)
    part = browse(site, "/", ("Range", "bytes=4-8"))
    assert (part.status, part.body, part.header("content-range")) == (206, b"Start", "bytes 4-8/14")
    assert browse(site, "/", ("If-None-Match", part.header("etag"))).status == 304
    # They are about the page that was asked for, not about the error page.
    lost = browse(site, "/absent", ("Range", "bytes=0-0"), ("If-None-Match", "*"))
    assert (lost.status, lost.body) == (403, PAGES["error.html"].encode())


def test_an_object_redirects(s3, browse, site):
    open_to_all(s3, site)
    s3.put_object(Bucket=site, Key="moved", WebsiteRedirectLocation="https://other.test/")
    answer = browse(site, "/moved")
    assert (answer.status, answer.header("location")) == (301, "https://other.test/")


def test_rules_redirect(s3, browse, site, raw):
    rules = [
        {
            "Condition": {"KeyPrefixEquals": "old/"},
            "Redirect": {"ReplaceKeyPrefixWith": "docs/", "HttpRedirectCode": "302"},
        },
        {
            "Condition": {"HttpErrorCodeReturnedEquals": "403"},
            "Redirect": {"HostName": "api.test", "Protocol": "https"},
        },
    ]
    s3.put_bucket_website(
        Bucket=site, WebsiteConfiguration={**CONFIGURATION, "RoutingRules": rules}
    )
    assert s3.get_bucket_website(Bucket=site)["RoutingRules"] == rules
    for path, expected in [
        ("/old/a?b=c", (302, f"http://{site}.{DOMAIN}:{raw.address[1]}/docs/a?b=c")),
        ("/absent", (301, "https://api.test/absent")),
    ]:
        answer = browse(site, path)
        assert (answer.status, answer.header("location")) == expected, path
    elsewhere = {"RedirectAllRequestsTo": {"HostName": "www.test"}}
    s3.put_bucket_website(Bucket=site, WebsiteConfiguration=elsewhere)
    assert browse(site, "/docs/").header("location") == "http://www.test/docs/"


def test_pages_of_other_origins_read_a_website_by_its_cors_rules(s3, browse, site):
    rules = [
        {"AllowedMethods": ["GET"], "AllowedOrigins": ["https://app.test"], "AllowedHeaders": ["*"]}
    ]
    s3.put_bucket_cors(Bucket=site, CORSConfiguration={"CORSRules": rules})
    asked = (("Access-Control-Request-Method", "GET"), ("Access-Control-Request-Headers", "x-own"))
    for origin, allowed in [("https://app.test", "https://app.test"), ("https://evil.test", None)]:
        for path in ("/", "/absent"):
            assert (
                browse(site, path, ("Origin", origin)).header("access-control-allow-origin")
                == allowed
            )
        preflight = browse(site, "/", ("Origin", origin), *asked, method="OPTIONS")
        assert (preflight.status, preflight.header("access-control-allow-origin")) == (
            200 if allowed else 403,
            allowed,
        )


def test_a_private_bucket_shows_nothing(browse, site):
    for path in ("/", "/index.html", "/docs", "/absent"):
        answer = browse(site, path)
        assert (answer.status, b"<li>Code: AccessDenied</li>" in answer.body) == (403, True), path


def test_a_website_takes_no_writes(raw, site):
    """An S3 client that calls a website by mistake changes nothing, and sees no more than other
    visitors.
    """
    host = f"{site}.{DOMAIN}"
    for method in ("PUT", "POST", "DELETE"):
        answer = raw.request(method, "/index.html", [], b"", host=host)
        assert (answer.status, answer.body[:6]) == (405, b"<html>")
    answer = raw.request("GET", "/?list-type=2", host=host)
    assert (answer.status, answer.body[:6]) == (403, b"<html>")


@pytest.mark.parametrize(
    ("configuration", "code", "name", "value"),
    [
        (
            {"IndexDocument": {"Suffix": "/index.html"}},
            "InvalidArgument",
            "IndexDocument",
            "/index.html",
        ),
        ({"ErrorDocument": {"Key": "error.html"}}, "InvalidArgument", "IndexDocument", "null"),
        (
            {"RedirectAllRequestsTo": {"HostName": "h"}, "IndexDocument": {"Suffix": "i"}},
            "InvalidArgument",
            "RedirectAllRequestsTo",
            "not null",
        ),
        ({"IndexDocument": {"Suffix": "i"}, "RoutingRules": []}, "MalformedXML", None, None),
    ],
)
def test_wrong_configurations_are_refused(s3, bucket, configuration, code, name, value):
    error = error_of(s3.put_bucket_website, Bucket=bucket, WebsiteConfiguration=configuration)[
        "Error"
    ]
    assert (error["Code"], error.get("ArgumentName"), error.get("ArgumentValue")) == (
        code,
        name,
        value,
    )
    assert refusal(s3.get_bucket_website, Bucket=bucket) == (404, "NoSuchWebsiteConfiguration")


def test_a_website_is_taken_down(s3, browse, site):
    s3.delete_bucket_website(Bucket=site)
    assert refusal(s3.get_bucket_website, Bucket=site) == (404, "NoSuchWebsiteConfiguration")
    assert browse(site, "/").status == 404
