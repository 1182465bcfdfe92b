"""One test server that imitates the documented habits of AWS, Ceph, B2, R2 and GCS.

It keeps its data in a Ferrozone, and hides all that would tell so. It is also the forward proxy
through which clients reach it, so that it can have host names for regions and buckets.
"""

import contextlib
import gzip
import hashlib
import http.client
import http.server
import re
import threading
import time
import types
import urllib.parse

from harness import server as servers
from harness.clients import client_of
from harness.other_servers import OtherServer
from harness.sigv4 import UNSIGNED, Signer, amz_date

DOMAIN = "cloud.test"
# The store would treat the metadata of replicas specially.
HIDDEN = ("x-amz-meta-ferrozone-", "x-amz-meta-hidden-")
REPLACED_IN_REQUESTS = ("authorization", "host", "x-amz-date", "x-amz-content-sha256", "expect")
REPLACED_IN_RESPONSES = ("content-length", "transfer-encoding", "server", "x-amz-bucket-region")


class Refusal(Exception):
    def __init__(self, status, code, message, headers=(), **elements):
        self.status, self.headers = status, dict(headers)
        fields = {"Code": code, "Message": message, **elements}
        inner = "".join(f"<{name}>{text}</{name}>" for name, text in fields.items())
        self.body = f"<Error>{inner}</Error>".encode()


def not_implemented(what):
    return Refusal(501, "NotImplemented", f"{what} not implemented")


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def respond(self):
        url = urllib.parse.urlsplit(self.path)
        headers = {name.lower(): value for name, value in self.headers.items()}
        in_host = re.fullmatch(r"(.+)\.s3\..*", headers["host"])
        bucket, _, key = url.path[1:].partition("/")
        if in_host:
            bucket, key = in_host[1], url.path[1:]
        request = types.SimpleNamespace(
            method=self.command,
            bucket=bucket,
            key=key,
            is_virtual_hosted=bool(in_host),
            query=dict(urllib.parse.parse_qsl(url.query, keep_blank_values=True)),
            headers=headers,
            body=self.rfile.read(int(headers.get("content-length", 0))),
        )

        try:
            status, headers, body = self.server.imitation.handle(request)
        except Refusal as refusal:
            status, headers, body = refusal.status, refusal.headers, refusal.body
        self.send_response_only(status)
        if self.command != "HEAD":
            headers["content-length"] = len(body)
        for header in headers.items():
            self.send_header(*header)
        self.end_headers()
        self.wfile.write(b"" if self.command == "HEAD" else body)

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = respond

    def log_message(self, *_):
        pass


class Imitation(OtherServer):
    """Has no habit but to hide its maker. `habit` may raise a `Refusal` for any request."""

    # Subresources that it does not know.
    unknown = ()

    def start(self):
        self.store = servers.Server(self.directory / "store").start()
        self.listener = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.listener.imitation, self.listener.handle_error = self, lambda *_: None
        threading.Thread(target=self.listener.serve_forever, args=(0.02,), daemon=True).start()
        self.endpoint = f"http://s3.{DOMAIN}"
        self.variables = {"HTTP_PROXY": f"http://127.0.0.1:{self.listener.server_port}"}
        self.habit = lambda request: None
        self.requests = []

    def client(self):
        return client_of(self.store)

    def end(self):
        self.listener.shutdown()
        self.listener.server_close()
        self.store.end()

    def handle(self, request):
        self.requests.append(request)
        self.habit(request)
        self.check(request)
        for name in request.query.keys() & {*self.unknown}:
            raise not_implemented(name)
        return self.forward(request)

    def check(self, request):
        """Raises the refusal with which the real server would respond."""

    def forward(self, request):
        path = f"/{request.bucket}/{request.key}" if request.key else f"/{request.bucket}"
        # Ferrozone's own parameters mean nothing to other servers.
        query = {name: it for name, it in request.query.items() if "ferrozone" not in name}
        target = f"{path}?{urllib.parse.urlencode(query, quote_via=urllib.parse.quote)}"
        headers = {
            name.replace(*HIDDEN): value
            for name, value in request.headers.items()
            if name not in REPLACED_IN_REQUESTS and "ferrozone" not in name.replace(*HIDDEN)
        }
        signer = Signer()
        signed = {"host": self.store.endpoint[7:], "x-amz-date": amz_date(signer.when)}
        headers |= signed | {"x-amz-content-sha256": UNSIGNED, "user-agent": "imitation"}
        names = sorted(name for name in headers if name == "host" or name.startswith("x-amz-"))
        signature = signer.signature(request.method, target, [*headers.items()], names, UNSIGNED)
        if "authorization" in request.headers:
            headers["authorization"] = (
                f"AWS4-HMAC-SHA256 Credential={signer.access_key}/{signer.scope},"
                f"SignedHeaders={';'.join(names)},Signature={signature}"
            )

        with contextlib.closing(http.client.HTTPConnection(*self.store.address)) as connection:
            connection.request(request.method, target.rstrip("?"), request.body, headers)
            response = connection.getresponse()
            body = response.read()
        headers = {
            name.lower().replace(*reversed(HIDDEN)): value
            for name, value in response.getheaders()
            if name.lower() not in REPLACED_IN_RESPONSES and "ferrozone" not in name.lower()
        }
        if request.method == "HEAD":
            headers["content-length"] = response.getheader("content-length", "0")
        return response.status, headers, body


def has_digest(request):
    names = ["content-md5", *(f"x-amz-checksum-{it}" for it in ("crc32", "crc64nvme", "sha256"))]
    return any(name in request.headers for name in names)


def is_write(request):
    return request.method in ("PUT", "POST", "DELETE") and request.key


class Aws(Imitation):
    """Its buckets are not in the region of its usual host name."""

    region = "eu-west-1"
    NEED_DIGEST = {"retention", "legal-hold", "tagging", "lifecycle", "object-lock", "delete"}

    def start(self):
        super().start()
        self.locked_keys = set()

    def check(self, request):
        headers, where = request.headers, {"x-amz-bucket-region": self.region}
        signed_for = re.search(r"Credential=[^/]+/\d+/([^/]+)", headers.get("authorization", ""))
        region_of_host = self.region if self.region in headers["host"] else "us-east-1"
        is_creation = request.method == "PUT" and not request.key and not request.query
        if request.bucket and region_of_host != self.region and not is_creation:
            raise Refusal(301, "PermanentRedirect", "Use the specified endpoint.", where)
        if signed_for and signed_for[1] != region_of_host:
            message = f"the region '{signed_for[1]}' is wrong; expecting '{region_of_host}'"
            raise Refusal(400, "AuthorizationHeaderMalformed", message, Region=region_of_host)

        if is_creation:
            if self.region.encode() not in request.body:
                message = "The unspecified location constraint is incompatible."
                raise Refusal(400, "IllegalLocationConstraintException", message)
            request.body, headers["content-length"] = b"", "0"
            headers.pop("content-md5", None)
            return
        if request.method not in ("PUT", "POST"):
            return
        metadata = [it for it in headers.items() if it[0].startswith("x-amz-meta-")]
        if sum(len(name) - len("x-amz-meta-") + len(value) for name, value in metadata) > 2048:
            raise Refusal(400, "MetadataTooLarge", "Your metadata headers exceed the maximum")
        is_locked = any(name.startswith("x-amz-object-lock") for name in headers)
        if is_locked and "uploads" in request.query:
            self.locked_keys.add((request.bucket, request.key))
        elif not has_digest(request):
            if request.query.keys() & self.NEED_DIGEST:
                message = "Missing required header for this request: Content-MD5"
                raise Refusal(400, "InvalidRequest", message)
            is_part = "partNumber" in request.query
            if is_locked or (is_part and (request.bucket, request.key) in self.locked_keys):
                message = "Content-MD5 OR x-amz-checksum- HTTP header is required for Put Part "
                raise Refusal(400, "InvalidRequest", f"{message}requests with Object Lock")


class Ceph(Imitation):
    """Since release 19, it responds to `partNumber` with the ETag of the part."""

    def forward(self, request):
        if "partNumber" not in request.query or request.method not in ("GET", "HEAD"):
            return super().forward(request)
        as_get = types.SimpleNamespace(**vars(request) | {"method": "GET"})
        status, headers, body = super().forward(as_get)
        if status < 300:
            headers["etag"] = f'"{hashlib.md5(body).hexdigest()}"'
        return status, headers | {"content-length": len(body)}, body


class OldCeph(Imitation):
    """It ignores `partNumber` in reads, as Storj does."""

    def check(self, request):
        if request.method in ("GET", "HEAD"):
            request.query.pop("partNumber", None)


class B2(Imitation):
    def check(self, request):
        if is_write(request) and request.headers.keys() & {"if-match", "if-none-match"}:
            raise not_implemented("A header you provided implies functionality that is")
        for name in request.headers:
            if name.startswith("x-amz-checksum-"):
                message = f"Unsupported header '{name}' received for this API call."
                raise Refusal(400, "InvalidArgument", message)


class R2(Imitation):
    """It accepts one write to a key in a second."""

    has_versions = False
    unknown = "versions tagging acl object-lock policy website notification replication".split()
    unknown += ["publicAccessBlock", "ownershipControls", "retention", "legal-hold"]

    def start(self):
        super().start()
        self.written = {}

    def check(self, request):
        if request.method == "PUT" and "versioning" in request.query:
            raise not_implemented("PutBucketVersioning")
        if request.method == "PUT" and request.key and not request.query:
            if time.monotonic() < self.written.get((request.bucket, request.key), 0) + 1:
                message = "Reduce your concurrent request rate for the same object."
                raise Refusal(429, "ServiceUnavailable", message)
            self.written[request.bucket, request.key] = time.monotonic()


class Gcs(Imitation):
    """It deletes only one object at a time, and decompresses unless the client accepts gzip."""

    def forward(self, request):
        status, headers, body = super().forward(request)
        if headers.get("content-encoding") == "gzip":
            headers["x-goog-stored-content-encoding"] = "gzip"
            if "gzip" not in request.headers.get("accept-encoding", ""):
                del headers["content-encoding"]
                body = gzip.decompress(body)
        return status, headers, body

    def check(self, request):
        if "delete" in request.query:
            message = "A header or query you provided requested a function that is not implemented."
            raise Refusal(400, "NotImplemented", message)


class OnlyVirtualHosted(Imitation):
    def check(self, request):
        if request.bucket and not request.is_virtual_hosted:
            raise Refusal(403, "SecondLevelDomainForbidden", "Use virtual hosted style to access.")
