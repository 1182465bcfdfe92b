"""OpenID Connect issuers that can misbehave, and the providers and roles that trust them."""

import base64
import hashlib
import hmac
import http.server
import json
import math
import secrets
import ssl
import threading
import time
import urllib.parse

from harness.iam import Caller

CLIENT_ID = "ferrozone"
SUBJECT = "system:serviceaccount:ci:builder"
DISCOVERY = ".well-known/openid-configuration"
RSA_EXPONENT = 65537
# What PKCS #1 puts before a SHA-256 digest.
SHA256_PREFIX = bytes.fromhex("3031300d060960864801650304020105000420")


def encoded(value):
    """Returns bytes, or else the JSON of a value, in the base64 of JWTs."""
    data = value if isinstance(value, bytes) else json.dumps(value).encode()
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


class Key:
    """An RSA key. Its modulus has many small primes, which are found quickly, so it is not safe."""

    def __init__(self):
        primes = []
        while math.prod(primes).bit_length() <= 2048:
            number = secrets.randbits(128) | 1
            if pow(2, number - 1, number) == 1 and number % RSA_EXPONENT != 1:
                primes.append(number)

        self.id = secrets.token_hex(8)
        self.modulus = math.prod(primes)
        self.size = (self.modulus.bit_length() + 7) // 8
        self.private = pow(RSA_EXPONENT, -1, math.prod(prime - 1 for prime in primes))

    def public(self):
        modulus = encoded(self.modulus.to_bytes(self.size, "big"))
        return {"kty": "RSA", "kid": self.id, "n": modulus, "e": "AQAB"}

    def sign(self, algorithm, message):
        """Signs with RS256, or as an attacker would: with nothing, or with the public key."""
        if algorithm == "none":
            return b""
        if algorithm == "HS256":
            return hmac.digest(self.modulus.to_bytes(self.size, "big"), message, "sha256")

        digest = b"\0" + SHA256_PREFIX + hashlib.sha256(message).digest()
        padded = int.from_bytes(b"\0\1" + digest.rjust(self.size - 2, b"\xff"), "big")
        return pow(padded, self.private, self.modulus).to_bytes(self.size, "big")


class Issuer:
    """An issuer. A test changes its `documents` to make it lie: each is JSON, or a function of the
    request that returns status, headers and JSON.
    """

    def __init__(self, url):
        self.url, self.key = url, Key()
        self.name = url.split("://")[1]
        # The paths that were requested.
        self.requests = []
        self.documents = {
            DISCOVERY: {
                "issuer": url,
                "jwks_uri": f"{url}/keys",
                "authorization_endpoint": f"{url}/authorize",
                "token_endpoint": f"{url}/token",
            },
            "keys": {"keys": [self.key.public()]},
        }

    def token(self, key=None, header=(), **claims):
        """Returns a valid token, except for what the arguments change. None removes a claim."""
        key = key or self.key
        header = {"alg": "RS256", "kid": key.id, **dict(header)}
        usual = {"iss": self.url, "sub": SUBJECT, "aud": CLIENT_ID, "exp": int(time.time()) + 3600}
        claims = {name: value for name, value in {**usual, **claims}.items() if value is not None}
        message = f"{encoded(header)}.{encoded(claims)}"
        return f"{message}.{encoded(key.sign(header['alg'], message.encode()))}"


class Site(http.server.ThreadingHTTPServer):
    """Serves issuers on loopback, each under a path, and counts connections."""

    def __init__(self, authority=None, host="127.0.0.1"):
        super().__init__((host, 0), Handler)
        self.issuers, self.connections = {}, 0
        self.url = f"{'https' if authority else 'http'}://{host}:{self.server_port}"
        if authority:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(authority.certificate, authority.key)
            self.socket = context.wrap_socket(self.socket, server_side=True)
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()

    def get_request(self):
        self.connections += 1
        return super().get_request()

    def new_issuer(self):
        path = f"issuer{len(self.issuers)}"
        self.issuers[path] = Issuer(f"{self.url}/{path}")
        return self.issuers[path]


class Handler(http.server.BaseHTTPRequestHandler):
    def respond(self):
        _, name, path = self.path.split("/", 2)
        form = self.rfile.read(int(self.headers.get("content-length", 0))).decode()
        self.form = dict(urllib.parse.parse_qsl(form))
        issuer = self.server.issuers[name]
        issuer.requests.append(path)

        document = issuer.documents[path]
        status, headers, document = document(self) if callable(document) else (200, {}, document)
        body = json.dumps(document).encode()
        self.send_response(status)
        for header in {**headers, "Content-Length": len(body)}.items():
            self.send_header(*header)
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_POST = respond

    def log_message(self, *_):
        pass


def register(root, url):
    """Creates the provider for an issuer in the account of `root`, and returns its ARN."""
    answer = root.iam.create_open_id_connect_provider(Url=url, ClientIDList=[CLIENT_ID])
    return answer["OpenIDConnectProviderArn"]


def trust_web(provider, claim="sub", value=SUBJECT):
    """Returns a statement that trusts the provider's tokens in which a claim has this value."""
    key = f"{provider.split(':oidc-provider/')[1]}:{claim}"
    return {
        "Effect": "Allow",
        "Action": "sts:AssumeRoleWithWebIdentity",
        "Principal": {"Federated": provider},
        "Condition": {"ForAnyValue:StringEquals": {key: value}},
    }


def assume(root, role, token):
    """Exchanges a token for a session of the role. boto3 does not sign this request."""
    keys = root.sts.assume_role_with_web_identity(
        RoleArn=role["Arn"], RoleSessionName="job", WebIdentityToken=token
    )["Credentials"]
    return Caller(root.server, keys["AccessKeyId"], keys["SecretAccessKey"], keys["SessionToken"])
