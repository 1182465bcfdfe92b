"""A certificate authority and its certificate for 127.0.0.1. Needs the program `openssl`."""

import os
import subprocess
import uuid

AUTHORITY = ["basicConstraints=critical,CA:TRUE,pathlen:0", "keyUsage=keyCertSign,cRLSign"]
SERVER = [
    "subjectAltName=IP:127.0.0.1,IP:::1,DNS:localhost",
    "keyUsage=digitalSignature",
    "extendedKeyUsage=serverAuth,clientAuth",
    "authorityKeyIdentifier=keyid",
]


class Authority:
    def __init__(self, directory):
        out = directory / "authority"
        out.mkdir(parents=True)
        self.ca, ca_key = write_certificate(out / "ca", f"test CA {uuid.uuid4()}", AUTHORITY)
        issuer = ["-CA", self.ca, "-CAkey", ca_key]
        self.certificate, self.key = write_certificate(out / "server", "127.0.0.1", SERVER, issuer)


def write_certificate(stem, name, extensions, issuer=()):
    """Writes a certificate that is valid for ten years, and its key. Returns both files."""
    certificate, key = stem.with_suffix(".pem"), stem.with_suffix(".key")
    # The default configuration would make every certificate an authority.
    command = ["openssl", "req", "-config", os.devnull, "-x509", "-days", "3650", *issuer]
    command += ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-noenc"]
    command += ["-subj", f"/CN={name}", "-keyout", key, "-out", certificate]
    command += [f"-addext={it}" for it in ["subjectKeyIdentifier=hash", *extensions]]
    done = subprocess.run(command, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    return certificate, key
