"""Real S3 servers of other makers, each with the keys of the tests' root user or its own."""

import json
import os
import subprocess

from harness.clients import client_of
from harness.minio import RealMinio
from harness.ports import free_ports
from harness.programs import program
from harness.server import REGION, ROOT_ACCESS_KEY, ROOT_SECRET_KEY
from harness.waiting import wait_until


class OtherServer:
    """What the tests need to know about a real or an imitated server."""

    access_key, secret_key, region = ROOT_ACCESS_KEY, ROOT_SECRET_KEY, REGION
    has_versions = True
    # The variables that our programs need to reach it.
    variables = {}

    def __init__(self, directory):
        self.directory, self.process, self.endpoint = directory, None, None

    def client(self):
        """Returns a client with which a test prepares and inspects its buckets."""
        checksums = dict(request_checksum_calculation="when_required")
        return client_of(self, self.access_key, self.secret_key, self.region, **checksums)

    def launch(self, *words, **environment):
        with open(self.directory / "other.log", "ab") as log:
            environment |= {"PATH": os.environ["PATH"], "HOME": str(self.directory)}
            self.process = subprocess.Popen(
                words, stdout=log, stderr=log, env=environment, cwd=self.directory
            )

    def wait_for(self, step):
        """Repeats a step until it raises no error."""

        def works():
            assert self.process.poll() is None, (self.directory / "other.log").read_text()[-3000:]
            try:
                return step() or True
            except Exception:
                return False

        wait_until(type(self).__name__, works, 120, pause_s=0.3)

    def end(self):
        if self.process:
            self.process.kill()
            self.process.wait(30)


class Minio(OtherServer):
    def start(self):
        minio = RealMinio(self.directory, MINIO_KMS_SECRET_KEY="key:" + "A" * 43 + "=").start()
        self.process, self.endpoint = minio.process, minio.endpoint


class Garage(OtherServer):
    access_key, secret_key, region = "GK" + "1" * 24, "2" * 64, "garage"
    has_versions = False

    def start(self):
        s3_port, rpc_port = free_ports(2)
        self.endpoint, config = f"http://127.0.0.1:{s3_port}", self.directory / "garage.toml"
        config.write_text(f"""
            metadata_dir = "{self.directory}/meta"
            data_dir = "{self.directory}/data"
            db_engine = "sqlite"
            replication_factor = 1
            rpc_bind_addr = "127.0.0.1:{rpc_port}"
            rpc_public_addr = "127.0.0.1:{rpc_port}"
            rpc_secret = "{"3" * 64}"
            [s3_api]
            s3_region = "{self.region}"
            api_bind_addr = "127.0.0.1:{s3_port}"
        """)
        command = [program("garage"), "-c", config]
        self.launch(*command, "server")

        def garage(line):
            words = [*command, *line.split()]
            return subprocess.run(words, capture_output=True, text=True, check=True).stdout

        self.wait_for(lambda: garage("status"))
        garage(f"layout assign -z one -c 1G {garage('node id -q').partition('@')[0]}")
        garage("layout apply --version 1")
        garage(f"key import --yes -n tests {self.access_key} {self.secret_key}")
        garage("key allow --create-bucket tests")
        self.wait_for(self.client().list_buckets)


class SeaweedFs(OtherServer):
    def start(self):
        services = ["master", "volume", "filer", "s3"]
        names = [f"{service}.{port}" for service in services for port in ("port", "port.grpc")]
        ports = dict(zip(names, free_ports(len(names))))
        self.endpoint, config = f"http://127.0.0.1:{ports['s3.port']}", self.directory / "s3.json"
        keys = {"accessKey": self.access_key, "secretKey": self.secret_key}
        user = {"name": "tests", "credentials": [keys], "actions": ["Admin"]}
        config.write_text(json.dumps({"identities": [user]}))

        flags = [f"-{name}={port}" for name, port in ports.items()]
        flags += ["-ip=127.0.0.1", "-ip.bind=127.0.0.1", f"-dir={self.directory}"]
        flags += ["-s3", f"-s3.config={config}", "-s3.port.iceberg=0", "-master.raftHashicorp"]
        flags += ["-master.volumeSizeLimitMB=64", "-volume.max=200", "-master.telemetry=false"]
        self.launch(program("weed"), "server", *flags)

        s3 = self.client()
        self.wait_for(lambda: s3.create_bucket(Bucket="started"))
        self.wait_for(lambda: s3.put_object(Bucket="started", Key="k", Body=b"x" * 5000))
