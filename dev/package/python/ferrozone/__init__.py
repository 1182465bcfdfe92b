"""Runs a temporary Ferrozone server, an S3-compatible object store, for tests.

with ferrozone.Server(buckets=["photos"]) as server:
    server.client().put_object(Bucket="photos", Key="cat.jpg", Body=b"...")
"""

import importlib.metadata
import json
import os
import selectors
import shutil
import subprocess
import tempfile

__all__ = ["Server", "ServerError", "binary"]

# Open requests may take 25 s when the server stops.
_STOP_TIMEOUT_S = 60


class ServerError(RuntimeError):
    """The server did not start, or did not stop in order. The message ends with its log."""


def binary():
    """Returns the path of the program that was installed with this package, even if its folder is
    not in PATH.
    """
    for file in importlib.metadata.files("ferrozone") or []:
        if file.name == "ferrozone" and os.path.isfile(file.locate()):
            return os.path.abspath(file.locate())

    found = shutil.which("ferrozone")
    if found is None:
        raise ServerError("the program ferrozone is neither beside this package nor in PATH")
    return found


class Server:
    """A running server on free ports, with its own directory and keys.

    It stops and removes its data at `stop`, at the end of a `with` block, or when this process
    ends in any way.

    `buckets` are created at the start. `provision` names a file of buckets, users, keys and
    policies. `settings` are keys of the configuration, such as `{"s3.region": "eu-west-1"}`.
    `timeout` is the maximum number of seconds for the start.

    Attributes: `endpoint`, `access_key`, `secret_key`, `region`, the URLs `console` and `admin`,
    and `data_dir`.
    """

    def __init__(self, *, buckets=(), provision=None, settings=None, timeout=120):
        words = [binary(), "server", "--temporary", "--stop-with-stdin"]
        words += [f"--buckets={name}" for name in buckets]
        if provision is not None:
            words.append(f"--provision={os.fspath(provision)}")

        # Variables that are meant for a real server on this machine must not reach this one.
        environment = {
            name: value
            for name, value in os.environ.items()
            if name == "FERROZONE_LOG" or not name.startswith(("FERROZONE_", "MINIO_"))
        }
        for key, value in (settings or {}).items():
            if "." not in key:
                raise ValueError(f"a setting has a section and a name, such as s3.region: {key}")
            name = "FERROZONE_" + key.upper().replace(".", "__")
            environment[name] = value if isinstance(value, str) else json.dumps(value)

        # In a session of its own, it survives a signal to the tests' process group. Then it sees
        # its standard input end, and can still remove its directory.
        self._log = tempfile.TemporaryFile()
        self._process = subprocess.Popen(
            words,
            env=environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=self._log,
            start_new_session=True,
        )
        try:
            ready = self._wait_until_ready(timeout)
        except BaseException:
            self._end()
            raise

        self.endpoint, self.region = ready["endpoint"], ready["region"]
        self.access_key, self.secret_key = ready["access_key"], ready["secret_key"]
        self.console, self.admin = ready["console"], ready["admin"]
        self.data_dir = ready["data_dir"]

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.stop()

    def environment(self):
        """Returns the variables that point the AWS SDKs and the aws cli at this server."""
        return {
            "AWS_ENDPOINT_URL": self.endpoint,
            # These two would win over the first, if the machine had other values for them.
            "AWS_ENDPOINT_URL_S3": self.endpoint,
            "AWS_IGNORE_CONFIGURED_ENDPOINT_URLS": "false",
            "AWS_ACCESS_KEY_ID": self.access_key,
            "AWS_SECRET_ACCESS_KEY": self.secret_key,
            "AWS_REGION": self.region,
            "AWS_DEFAULT_REGION": self.region,
        }

    def client(self, service="s3", **options):
        """Returns a boto3 client of the root user for "s3", "iam" or "sts". Needs boto3."""
        import boto3

        defaults = {
            "endpoint_url": self.endpoint,
            "aws_access_key_id": self.access_key,
            "aws_secret_access_key": self.secret_key,
            "region_name": self.region,
        }
        return boto3.session.Session().client(service, **{**defaults, **options})

    def create_bucket(self, name):
        """Creates a bucket of the root user. Needs no S3 library."""
        words = [binary(), "mb", f"s3://{name}", "--data-dir", self.data_dir]
        done = subprocess.run(words, env={}, capture_output=True, text=True)
        if done.returncode != 0:
            raise ServerError(f"the bucket {name} was not created: {done.stderr}")

    def log(self):
        """Returns what the running server has logged so far."""
        # The server shares the file's position, so this must not move it.
        file = self._log.fileno()
        return os.pread(file, os.fstat(file).st_size, 0).decode(errors="replace")

    def stop(self):
        """Stops the server, which removes its data. A second call does nothing."""
        if self._log.closed:
            return
        log = self._end()
        if self._process.returncode != 0:
            # A server that was killed could not do this itself.
            shutil.rmtree(self.data_dir, ignore_errors=True)
            raise ServerError(f"the server ended with code {self._process.returncode}:\n{log}")

    def _wait_until_ready(self, timeout):
        with selectors.DefaultSelector() as selector:
            selector.register(self._process.stdout, selectors.EVENT_READ)
            if not selector.select(timeout):
                raise ServerError(f"the server was not ready after {timeout} s:\n{self.log()}")

        line = self._process.stdout.readline()
        if not line:
            raise ServerError(f"the server did not start:\n{self.log()}")
        return json.loads(line)

    def _end(self):
        """Ends the process and returns its log."""
        # To close its input is not enough, because a forked child may hold the pipe too.
        self._process.terminate()
        try:
            self._process.wait(_STOP_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()

        log = self.log()
        for file in (self._process.stdin, self._process.stdout, self._log):
            file.close()
        return log
