"""A certificate authority, made by `ferrozone cluster init`, and its certificate for 127.0.0.1."""

import subprocess

from harness.server import binary


class Authority:
    def __init__(self, directory):
        out = directory / "cluster"
        words = ["cluster", "init", "--hosts", "127.0.0.1", "--tls", "true", "--out", str(out)]
        made = subprocess.run([binary(), *words], capture_output=True, text=True)
        assert made.returncode == 0, made.stderr
        self.ca, self.certificate, self.key = (
            out / "127.0.0.1" / name for name in ("ca.pem", "node.pem", "node.key")
        )
