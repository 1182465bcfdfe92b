"""A webhook that keeps the alerts that it gets."""

import http.server
import threading

from harness.waiting import wait_until


class Inbox(http.server.ThreadingHTTPServer):
    def __init__(self, host="127.0.0.1"):
        super().__init__((host, 0), Handler)
        self.url = f"http://{host}:{self.server_port}/secret-topic"
        self.messages, self.status = [], 200
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()

    def text(self):
        return "\n\n".join(body for _, body in self.messages)

    def wait_for(self, words):
        """Returns the headers and the body of the first message that has these words."""
        find = lambda: next((it for it in self.messages if words in it[1]), None)
        return wait_until(f"a message with {words!r}", find, 120)


class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        body, status = self.rfile.read(int(self.headers["content-length"])), self.server.status
        if status == 200:
            self.server.messages.append((self.headers, body.decode()))
        self.send_response(status)
        self.end_headers()

    def log_message(self, *_):
        pass
