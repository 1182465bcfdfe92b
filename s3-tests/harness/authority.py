"""A certificate authority and its certificate for 127.0.0.1."""

from harness.cluster import cluster_files


class Authority:
    def __init__(self, directory):
        out = directory / "cluster"
        cluster_files("init", out, "--hosts", "127.0.0.1")
        self.ca, self.certificate, self.key = (
            out / "127.0.0.1" / name for name in ("ca.pem", "node.pem", "node.key")
        )
