"""An HTTP proxy with which a test sees or changes each response."""

import contextlib
import http.client
import http.server
import re
import threading
import urllib.parse


@contextlib.contextmanager
def proxy(server, tamper, tamper_request=lambda path, body: body):
    """Forwards requests to a server, and yields its own URL. `tamper` gets the path and the body of
    each response, and returns another body, or None for an error. Like nginx, the proxy hides the
    name of the server. `tamper_request` does the same for each request that has a body.
    """

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            sent = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            sent = tamper_request(self.path, sent) if sent else None
            with contextlib.closing(http.client.HTTPConnection(*server.address)) as connection:
                connection.request(self.command, self.path, sent, dict(self.headers))
                response = connection.getresponse()
                body = tamper(self.path, response.read())
            self.send_response_only(403 if body is None else response.status)
            for name, value in response.getheaders():
                if name.lower() not in ("content-length", "transfer-encoding", "server"):
                    self.send_header(name, value)
            self.send_header("Content-Length", len(body or b""))
            self.end_headers()
            self.wfile.write(body or b"")

        do_HEAD = do_PUT = do_POST = do_DELETE = do_GET

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as listener:
        threading.Thread(target=listener.serve_forever, args=(0.01,)).start()
        try:
            yield f"http://127.0.0.1:{listener.server_port}"
        finally:
            listener.shutdown()


def reordering(reorder):
    """Returns a `tamper` function that passes the keys of each page of a listing to `reorder`,
    which returns them in another order. The versions of a key stay together.
    """
    entry = re.compile(rb"<(Contents|Version|DeleteMarker)>.*?<Key>(.*?)</Key>.*?</\1>", re.DOTALL)

    def tamper(path, body):
        found = list(entry.finditer(body)) if "encoding-type=url" in path else []
        if not found:
            return body
        by_key = {}
        for match in found:
            by_key.setdefault(urllib.parse.unquote_plus(match[2].decode()), []).append(match[0])
        entries = b"".join(b"".join(by_key[key]) for key in reorder(list(by_key)))
        return body[: found[0].start()] + entries + body[found[-1].end() :]

    return tamper


def by_folder(keys):
    """Orders keys as SeaweedFS does: `docs/index.html` comes before `docs.html`."""
    return sorted(keys, key=lambda key: key.split("/"))
