"""Chromium: signs in to the console, uploads, shares, deletes and restores objects, and reads
the overview.
"""

import http.client
import http.server
import threading
import urllib.error
import urllib.request

import pytest

from harness.clients import body_of, fresh_name, keys_of
from harness.console import TOKEN_HEADER, WAIT_S, Page, address_of, send
from harness.server import ALT_ACCESS_KEY, ALT_SECRET_KEY, ROOT_ACCESS_KEY
from harness.sigv4 import Signer
from harness.waiting import wait_until

pytestmark = pytest.mark.clients

MARKUP = [
    "<img src=x onerror=document.title='run'>.txt",
    "<script>document.title='run'</script>",
    "a&amp;b'\"c.txt",
    "\u202egpj.exe",
    "line\nbreak\x01",
    "100%25 + 1#?.txt",
    "a//b/../c",
]
PICTURE = b"<svg xmlns='http://www.w3.org/2000/svg' width='7' height='7'/>"
# Lets only the first part of an upload through until `release()`, so that the upload cannot end
# before it is paused.
HOLD_LATER_PARTS = """
const send = XMLHttpRequest.prototype.send;
let count = 0;
XMLHttpRequest.prototype.send = function (body) {
  if (count++ === 0) send.call(this, body);
  else this.abort = () => this.onloadend();
};
window.release = () => (XMLHttpRequest.prototype.send = send);
"""


class Proxy(http.server.BaseHTTPRequestHandler):
    """Passes requests on to the console as they are, so that it is found under any path."""

    def forward(self):
        console = http.client.HTTPConnection(self.server.console)
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        console.request(self.command, self.path, body, dict(self.headers))
        answer = console.getresponse()
        self.send_response(answer.status)
        for name, value in answer.getheaders():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(answer.read())

    do_GET = do_HEAD = do_POST = do_PUT = do_DELETE = forward

    def log_message(self, *_):
        pass


def preview_of_picture(page):
    """Waits until the preview shows PICTURE, and returns its URL."""
    page.wait("the picture", lambda: page.find("img.preview").get_property("naturalWidth") == 7)
    return page.find("img.preview").get_property("src")


def test_a_picture_is_uploaded_previewed_and_downloaded(page, bucket, tmp_path):
    picture, download = tmp_path / "a picture.svg", tmp_path / "downloads/a picture.svg"
    picture.write_bytes(PICTURE)
    page.browser.execute_cdp_cmd(
        "Browser.setDownloadBehavior", {"behavior": "allow", "downloadPath": str(download.parent)}
    )
    page.sign_in()
    page.open(f"objects?bucket={bucket}")
    page.sees("Nothing here yet")

    page.find("[aria-label='Files to upload']").send_keys(str(picture))
    page.sees("Uploaded 1 file")
    page.click(picture.name)
    preview_of_picture(page)

    page.click("Download")
    page.wait("the download", lambda: download.exists() and download.read_bytes() == PICTURE)
    assert page.errors() == []


def cookie_of(page):
    [cookie] = page.browser.execute_cdp_cmd(
        "Network.getCookies", {"urls": [f"{page.url}/api/session"]}
    )["cookies"]
    return f"{cookie['name']}={cookie['value']}"


def test_an_html_object_cannot_steal_the_session(page, server, s3, bucket):
    # The browser adds the cookie to this request, because its path is that of the console's API.
    host = server.endpoint.removeprefix("http://")
    bait = Signer(ALT_ACCESS_KEY, "wrong").presign("GET", "/api/x", host, headers=[("cookie", "")])
    show = "document.body.textContent = text + document.cookie + JSON.stringify(localStorage)"
    thief = (
        f"<body><script>fetch('{bait}').then(answer => answer.text()).then(text => {show})</script>"
    )
    s3.put_object(Bucket=bucket, Key="thief.html", Body=thief.encode(), ContentType="text/html")
    page.sign_in()
    cookie, token = cookie_of(page), page.token()

    page.browser.get(
        s3.generate_presigned_url("get_object", {"Bucket": bucket, "Key": "thief.html"})
    )
    page.sees("SignatureDoesNotMatch")
    loot = page.text()
    assert cookie not in loot and cookie.encode().hex(" ") not in loot and token not in loot
    assert "cookie:XXXXXXXX" in loot, "the browser did send it"


def test_the_cookie_alone_reads_and_changes_nothing(page, server, s3, bucket):
    for key in ("shown", "private"):
        s3.put_object(Bucket=bucket, Key=key, Body=PICTURE, ContentType="image/svg+xml")
    page.sign_in()
    page.open(f"objects?bucket={bucket}&key=shown")
    preview = preview_of_picture(page).removeprefix(page.url)

    console = address_of(server, "console")
    stolen = [
        ("Cookie", cookie_of(page)),
        (TOKEN_HEADER, "1"),
        ("Sec-Fetch-Site", "same-origin"),
        ("Origin", page.url),
    ]
    targets = [
        preview.split("&")[0],
        preview.replace("shown", "private"),
        "/api/ticket?to=/",
        "/api/admin?to=/api/v1/om",
        "/api/session",
    ]

    for method in ("GET", "PUT", "DELETE"):
        assert [send(console, method, target, stolen).status for target in targets] == [401] * len(
            targets
        )
    assert send(console, "DELETE", preview, stolen).status == 401
    assert send(console, "GET", preview).status == 401

    # The person is still signed in, also in another tab.
    url = page.browser.current_url
    page.browser.switch_to.new_window("tab")
    page.browser.get(url)
    preview_of_picture(page)


def test_an_object_is_uploaded_shared_deleted_and_brought_back(page, s3, bucket, tmp_path):
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    small, large = tmp_path / "a file.txt", tmp_path / "large.bin"
    small.write_bytes(b"from the console")
    large.write_bytes(bytes(range(256)) * (40 << 12))
    page.sign_in()
    page.open(f"objects?bucket={bucket}")
    page.sees("Nothing here yet")
    page.find("[type=file]").send_keys(f"{small}\n{large}")
    page.sees("Uploaded 2 files")
    assert body_of(s3, bucket, small.name) == small.read_bytes()
    assert body_of(s3, bucket, large.name) == large.read_bytes()

    page.click(small.name)
    page.sees("text/plain")
    page.click("Make link")
    link = page.find(".copy textarea").get_property("value")
    with urllib.request.urlopen(link, timeout=WAIT_S) as answer:
        assert answer.read() == small.read_bytes()
    page.press("aside [aria-label=Close]")

    page.press(f"[aria-label='Choose {small.name}']")
    page.click("Delete")
    page.sees("Deleted 1 object.")
    with pytest.raises(s3.exceptions.NoSuchKey):
        s3.get_object(Bucket=bucket, Key=small.name)
    page.click("Show deleted")
    page.click("Restore")
    page.sees("There are none.")
    assert body_of(s3, bucket, small.name) == small.read_bytes()
    assert page.errors() == []


def test_names_full_of_markup_are_shown_and_never_run(page, s3, bucket):
    metadata = {"note": "<img src=x onerror=document.title='run'>"}
    for key in MARKUP:
        s3.put_object(
            Bucket=bucket,
            Key=key,
            Body=b"<script>document.title='run'</script>",
            ContentType="text/html",
            Metadata=metadata,
        )

    page.sign_in()
    page.open(f"objects?bucket={bucket}")
    page.sees("<script>document.title='run'</")
    page.sees("\\u202egpj.exe")
    page.sees("line\\u000abreak\\u0001")
    page.click("100%25 + 1#?.txt")
    page.sees("<img src=x onerror=document.title='run'>")

    # The object itself, opened as a page, is a download.
    page.open(f"objects?bucket={bucket}&prefix=a/")
    page.click("/")
    page.click("b/")
    page.click("../")
    page.click("c")
    page.sees("text/html")
    assert page.browser.title != "run"
    assert page.errors() == []


def test_a_user_sees_what_s3_would_show(page, s3, bucket):
    s3.put_object(Bucket=bucket, Key="of-root", Body=b"")
    page.sign_in(ALT_ACCESS_KEY, ALT_SECRET_KEY)
    # Only the root user may read the overview, so this user begins with the buckets.
    page.sees("bucket")
    assert bucket not in page.text()
    page.open(f"objects?bucket={bucket}")
    page.sees("Access Denied")
    assert "of-root" not in page.text()


def test_the_overview_says_how_the_store_is(page, s3, bucket):
    page.sign_in()
    page.sees("free of")
    assert page.find("header .user").text == "root"
    page.click("Sign out")
    page.find("[name=access]")


def test_wrong_secrets_are_refused_and_the_page_says_so(page):
    page.browser.get(page.url)
    page.find("[name=access]").send_keys(ROOT_ACCESS_KEY)
    page.find("[name=secret]").send_keys("not the secret")
    page.click("Sign in")
    page.sees("The access key or the secret is wrong.")


def test_another_program_cannot_use_the_api(console):
    with pytest.raises(urllib.error.HTTPError) as refusal:
        urllib.request.urlopen(f"{console}/api/s3?to=/", timeout=WAIT_S)
    assert refusal.value.code == 401


def test_an_object_is_previewed_and_found_on_its_disk(page, s3, bucket):
    text = "<script>document.title='run'</script>\n\tsecond line"
    s3.put_object(
        Bucket=bucket, Key="notes/read me.txt", Body=text.encode(), ContentType="text/html"
    )
    page.sign_in()
    page.open(f"objects?bucket={bucket}&prefix=notes/&key=notes/read%20me.txt")
    wait_until(
        "the preview", lambda: page.find("pre.preview").get_property("textContent") == text, WAIT_S
    )
    page.click("Where is it?")
    page.sees("with no redundancy: its only available replica is on node1.")
    page.sees("Container ")
    assert page.browser.title != "run"
    assert page.errors() == []


def test_a_paused_upload_goes_on_after_its_last_part(page, s3, bucket, tmp_path):
    film = tmp_path / "film.bin"
    film.write_bytes(b"".join(number.to_bytes(8, "big") for number in range(6 << 20)))

    def parts():
        uploads = s3.list_multipart_uploads(Bucket=bucket).get("Uploads", [])
        found = [
            s3.list_parts(Bucket=bucket, Key=film.name, UploadId=upload["UploadId"])
            for upload in uploads
        ]
        return [part["LastModified"] for upload in found for part in upload.get("Parts", [])]

    page.sign_in()
    page.open(f"objects?bucket={bucket}")
    page.browser.execute_script(HOLD_LATER_PARTS)
    page.find("[type=file]").send_keys(str(film))
    wait_until("the first part", parts, WAIT_S)
    page.click("Pause")
    page.browser.execute_script("release()")
    page.click("Resume")
    page.sees("Uploaded 1 file")
    assert body_of(s3, bucket, film.name) == film.read_bytes()
    assert parts() == []


def test_a_bucket_is_made_keeps_versions_and_is_deleted(page, s3):
    bucket = fresh_name()
    page.sign_in()
    page.open("objects")
    page.find("[name=name]").send_keys(bucket)
    page.click("Create bucket")
    page.click(bucket)
    page.click("Settings")
    page.click("Enable versioning")
    page.sees("can be restored")
    assert s3.get_bucket_versioning(Bucket=bucket)["Status"] == "Enabled"
    page.click("Delete bucket")
    page.press("dialog .danger")
    page.sees("Create bucket")
    assert bucket not in [found["Name"] for found in s3.list_buckets()["Buckets"]]


def test_it_works_behind_a_proxy_under_a_path(browser, console, s3, bucket):
    s3.put_object(Bucket=bucket, Key="seen through a proxy", Body=b"")
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Proxy) as proxy:
        proxy.console = console.removeprefix("http://")
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        page = Page(browser, f"http://127.0.0.1:{proxy.server_port}/tools/store")
        page.sign_in()
        page.open(f"objects?bucket={bucket}")
        page.click("seen through a proxy")
        page.sees("binary/octet-stream")
        assert page.errors() == []
        proxy.shutdown()


def test_an_operator_is_told_why_a_datanode_must_stay(page):
    page.sign_in()
    page.open("advanced")
    page.sees("All datanodes are online.")
    for action in ("Maintenance", "Drain"):
        page.click(action)
        page.sees("would stay below their redundancy")
    page.sees("live")


def test_folders_are_copied_moved_and_deleted(page, s3, bucket):
    names = [f"{number:03}.txt" for number in range(30)]
    for name in names:
        s3.put_object(
            Bucket=bucket, Key=f"old/deep/{name}", Body=name.encode(), Metadata={"of": name}
        )

    def choose(verb, to=None):
        page.press("[aria-label='Choose old/']")
        page.click(verb)
        if to:
            field = page.find("dialog input")
            field.clear()
            field.send_keys(to)
            page.press("dialog .end button:last-child")

    page.sign_in()
    page.open(f"objects?bucket={bucket}")
    choose("Copy", f"{bucket}/copy")
    page.sees(f"Copied 30 objects to {bucket}/copy/.")
    choose("Move", f"{bucket}/moved")
    page.sees("Moved 30 objects")
    assert keys_of(s3, bucket) == [
        f"{to}/old/deep/{name}" for to in ("copy", "moved") for name in names
    ]
    assert s3.head_object(Bucket=bucket, Key="moved/old/deep/007.txt")["Metadata"] == {
        "of": "007.txt"
    }

    page.press("[aria-label='Choose all shown']")
    page.click("Delete")
    page.sees("Delete 60 objects, 420 B permanently")
    page.click("Delete 60 objects")
    page.sees("Nothing here yet")
    assert keys_of(s3, bucket) == []


@pytest.mark.full_browser
def test_tables_and_papers_are_previewed(page, s3, bucket):
    s3.put_object(Bucket=bucket, Key="a.csv", Body=b'name,note\r\n"x ""y""","<b>,\n2"\r\n')
    s3.put_object(
        Bucket=bucket,
        Key="b.md",
        Body=(
            b"# Title\n\n<script>document.title='run'</script>\n\n"
            b"[bad](javascript:alert(1)) **bold**"
        ),
    )
    s3.put_object(
        Bucket=bucket,
        Key="c.pdf",
        Body=b"<script>parent.document.title='run'</script>",
        ContentType="application/pdf",
    )

    page.sign_in()
    page.open(f"objects?bucket={bucket}&key=a.csv")
    page.sees('x "y"')
    assert [cell.text for cell in page.browser.find_elements("css selector", ".document td")] == [
        'x "y"',
        "<b>,\\u000a2",
    ]

    page.click("b.md")
    page.sees("<script>document.title='run'</script>")
    assert page.find(".document strong").text == "bold"
    assert not page.browser.find_elements("css selector", ".document a")

    page.click("c.pdf")
    page.find("iframe.preview")
    assert page.browser.title != "run"
    assert page.errors() == []


def test_a_few_letters_find_a_bucket_and_a_key(page, s3, bucket):
    s3.put_object(Bucket=bucket, Key="reports/2026.txt", Body=b"found")
    page.sign_in()
    page.browser.find_element("css selector", "body").send_keys("\ue009k")
    page.find(".palette input").send_keys(f"{bucket}/rep")
    page.sees(f"{bucket}/reports/")
    page.find(".palette input").send_keys("orts/2026")
    page.sees(f"{bucket}/reports/2026.txt")
    page.find(".palette input").send_keys("\n")
    page.sees("ETag")
    assert page.find("pre.preview").text == "found"


def test_an_object_gets_tags_and_says_why_it_stays(page, s3):
    bucket = fresh_name()
    s3.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=True)
    s3.put_object(Bucket=bucket, Key="a", Body=b"a", ObjectLockLegalHoldStatus="ON")
    page.sign_in()
    page.open(f"objects?bucket={bucket}&key=a")
    page.sees("This version cannot be deleted while its legal hold is on.")
    page.click("Add tags")
    page.find("[name=key]").send_keys("team")
    page.find("[name=value]").send_keys("a b")
    page.click("Save")
    page.sees("Change tags")
    assert s3.get_object_tagging(Bucket=bucket, Key="a")["TagSet"] == [
        {"Key": "team", "Value": "a b"}
    ]

    # The form does not erase a tag that was added while it was open.
    page.click("Change tags")
    secret = [{"Key": "class", "Value": "secret"}]
    s3.put_object_tagging(Bucket=bucket, Key="a", Tagging={"TagSet": secret})
    page.click("Save")
    page.sees("Nothing was saved")
    assert s3.get_object_tagging(Bucket=bucket, Key="a")["TagSet"] == secret
