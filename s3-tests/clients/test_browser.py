"""Chromium: opens a website and its error page, uploads a file with a form, and reads it from
another origin.
"""

import pytest

from harness.clients import body_of, fresh_name, open_to_all
from harness.waiting import wait_until

pytestmark = pytest.mark.clients

# Far more than a busy machine needs.
WAIT_S = 100
START = "<title>Start</title><a href=docs>Documents</a>"
DOCUMENTS = "<title>Documents</title>"
LOST = "<title>Lost?</title>"
# The header makes the browser ask first whether it may send the request.
READ = """
const [url, done] = arguments;
fetch(url, {headers: {"x-own": "1"}})
    .then(answer => answer.text())
    .then(done, () => done("hidden"));
"""


@pytest.fixture
def site(server, s3, bucket):
    """The URL of a public website."""
    pages = {"index.html": START, "docs/index.html": DOCUMENTS, "error.html": LOST}
    for key, page in pages.items():
        s3.put_object(Bucket=bucket, Key=key, Body=page.encode(), ContentType="text/html")
    open_to_all(s3, bucket)
    website = {"IndexDocument": {"Suffix": "index.html"}, "ErrorDocument": {"Key": "error.html"}}
    s3.put_bucket_website(Bucket=bucket, WebsiteConfiguration=website)
    return f"http://{bucket}.s3-website.localhost:{server.address[1]}"


def test_a_website_has_pages_folders_and_an_error_page(browser, site):
    browser.get(site)
    assert browser.title == "Start"
    browser.find_element("css selector", "a").click()
    wait_until("the page of the folder", lambda: browser.title == "Documents", WAIT_S)
    assert browser.current_url == f"{site}/docs/"
    browser.get(f"{site}/absent")
    assert browser.title == "Lost?"


def test_a_form_uploads_a_file_that_a_page_reads(browser, site, s3, bucket, tmp_path):
    uploads = fresh_name()
    s3.create_bucket(Bucket=uploads)
    back = {"success_action_redirect": f"{site}/docs/"}
    form = s3.generate_presigned_post(uploads, "${filename}", Fields=back, Conditions=[back])
    fields = "".join(
        f"<input type=hidden name='{name}' value='{value}'>"
        for name, value in form["fields"].items()
    )
    page = (
        f"<form action='{form['url']}' method=post enctype=multipart/form-data>{fields}<input "
        "type=file name=file></form>"
    )
    s3.put_object(Bucket=bucket, Key="upload.html", Body=page.encode(), ContentType="text/html")
    file = tmp_path / "a file.txt"
    file.write_bytes(b"from a browser")

    browser.get(f"{site}/upload.html")
    browser.find_element("css selector", "[name=file]").send_keys(str(file))
    browser.find_element("css selector", "form").submit()
    wait_until("the page of the folder", lambda: browser.title == "Documents", WAIT_S)
    assert browser.current_url.startswith(f"{site}/docs/?bucket={uploads}&key=a")
    assert body_of(s3, uploads, file.name) == b"from a browser"

    url = s3.generate_presigned_url("get_object", {"Bucket": uploads, "Key": file.name})
    assert browser.execute_async_script(READ, url) == "hidden"
    rule = {"AllowedMethods": ["GET"], "AllowedOrigins": [site], "AllowedHeaders": ["x-own"]}
    s3.put_bucket_cors(Bucket=uploads, CORSConfiguration={"CORSRules": [rule]})
    assert browser.execute_async_script(READ, url) == "from a browser"
