"""The web console, as a person uses it in a browser, and as a program calls it."""

import json
import ssl
import urllib.parse

from harness.raw import Connection, head_bytes
from harness.server import ROOT_ACCESS_KEY, ROOT_SECRET_KEY
from harness.waiting import wait_until

# Far more than a busy machine needs.
WAIT_S = 100
TOKEN_HEADER = "x-ferrozone-console"
# Changes the address and returns when the page has drawn itself for the new one.
OPEN = """
const [url, done] = arguments;
if (new URL(url).href === location.href) return done();
addEventListener("hashchange", () => setTimeout(done), {once: true});
location.href = url;
"""


def address_of(server, port):
    """Returns host and number of the port `console` or `admin`."""
    url = urllib.parse.urlsplit(json.loads((server.data / "endpoints.json").read_text())[port])
    return url.hostname, url.port


def send(address, method, target, headers=(), body=b"", source="", forwarded=None, tls=False):
    """Sends a request from the address `source`, and returns the answer."""
    headers = {"Host": "localhost", "Content-Length": len(body), **dict(headers)}
    if forwarded:
        headers["X-Forwarded-For"] = forwarded
    with Connection(address, source) as connection:
        if tls:
            connection.socket = ssl._create_unverified_context().wrap_socket(connection.socket)
        connection.send(head_bytes(method, target, headers.items()) + body)
        return connection.read_response(method)


def sign_in(address, access_key=ROOT_ACCESS_KEY, secret_key=ROOT_SECRET_KEY, **origin):
    body = json.dumps({"access_key": access_key, "secret_key": secret_key}).encode()
    return send(address, "POST", "/api/session", [(TOKEN_HEADER, "1")], body, **origin)


def session_of(answer):
    """Returns the headers for requests in the session that this answer began."""
    assert answer.status == 204, answer
    return [
        ("Cookie", answer.header("set-cookie").split(";")[0]),
        (TOKEN_HEADER, answer.header(TOKEN_HEADER)),
    ]


class Page:
    """What a person does on the console."""

    def __init__(self, browser, url):
        self.browser, self.url = browser, url

    def sign_in(self, access_key=ROOT_ACCESS_KEY, secret_key=ROOT_SECRET_KEY):
        self.browser.get(f"{self.url}/")
        self.find("[name=access]").send_keys(access_key)
        self.find("[name=secret]").send_keys(secret_key)
        self.click("Sign in")
        self.find("nav")

    def open(self, address):
        self.browser.execute_async_script(OPEN, f"{self.url}/#/{address}")

    def wait(self, what, ask):
        """Asks until the answer is true. Meanwhile the page may replace, hide or cover the elements
        that `ask` uses.
        """
        from selenium.common import exceptions

        def attempt():
            try:
                return ask()
            except (
                exceptions.ElementClickInterceptedException,
                exceptions.ElementNotInteractableException,
                exceptions.NoSuchElementException,
                exceptions.StaleElementReferenceException,
            ):
                return None

        try:
            return wait_until(what, attempt, WAIT_S)
        except AssertionError as error:
            raise AssertionError(f"{error}. The page says: {self.text()}") from None

    def find(self, selector):
        return self.wait(selector, lambda: self.browser.find_element("css selector", selector))

    def text(self):
        """Returns the visible text, with a space between the cells of a table."""
        # Selenium's `text` computes this in JavaScript, which takes far longer.
        text = self.browser.execute_script("return document.body.innerText")
        return "\n".join(" ".join(line.split()) for line in text.splitlines() if line.strip())

    def sees(self, text):
        self.wait(f"{text!r} on the page", lambda: text in self.text())

    def click(self, text):
        self.press(f"//*[self::button or self::a][normalize-space()='{text}']", "xpath")

    def press(self, selector, by="css selector"):
        """Clicks an element as soon as it is there and enabled."""

        def is_clicked():
            element = self.browser.find_element(by, selector)
            if not element.is_enabled():
                return False
            element.click()
            return True

        self.wait(selector, is_clicked)

    def token(self):
        return self.browser.execute_script(
            "return localStorage.getItem(`ferrozone-token ${location.pathname}`)"
        )

    def errors(self):
        """Returns what the browser complained of, such as something that the page's policy
        forbids.
        """
        return [
            entry["message"]
            for entry in self.browser.get_log("browser")
            if "Content Security" in entry["message"]
        ]
