"""`ferrozone doctor` finds what was broken on purpose, and says what to do about it."""

import http.server
import json
import pathlib
import resource
import shutil
import socket
import ssl
import subprocess
import tempfile
import threading
import urllib.error
import urllib.request

import pytest

from harness import server as servers
from harness.cluster import ALL_ROLES, Node

pytestmark = pytest.mark.skipif(
    servers.is_cluster(), reason="the checks do not depend on the cluster under test"
)


@pytest.fixture
def doctor(client_environment, tmp_path):
    def doctor(*words, config=None, limit=None, environment=None):
        """Returns the findings that are not ok, and checks that the exit code fits them."""
        if config is not None:
            (tmp_path / "node.toml").write_text(config)
            words = (*words, "--config", str(tmp_path / "node.toml"))
        lower = (
            (lambda: resource.setrlimit(resource.RLIMIT_NOFILE, (limit, limit))) if limit else None
        )

        command = [servers.binary(), "doctor", "--json", *map(str, words)]
        environment = client_environment | (environment or {})
        done = subprocess.run(
            command, env=environment, capture_output=True, timeout=60, preexec_fn=lower
        )

        assert done.stdout, done.stderr
        findings = json.loads(done.stdout)
        has_problem = any(finding["verdict"] == "problem" for finding in findings)
        assert done.returncode == (11 if has_problem else 0), done.stderr
        assert all((finding["verdict"] == "ok") == (not finding["remedy"]) for finding in findings)

        faults = {}
        for finding in findings:
            if finding["verdict"] != "ok":
                faults[finding["about"]] = (
                    faults.get(finding["about"], "") + finding["found"] + "\n"
                )
        return faults

    return doctor


@pytest.fixture
def preload(tmp_path):
    """Makes an environment in which a program calls this C code instead of the C library's function
    of the same name.
    """
    if not shutil.which("cc"):
        pytest.skip("there is no C compiler")

    def preload(code):
        (tmp_path / "instead.c").write_text(code)
        subprocess.run(
            ["cc", "-shared", "-fPIC", "-o", "instead.so", "instead.c"], cwd=tmp_path, check=True
        )
        return {"LD_PRELOAD": str(tmp_path / "instead.so")}

    return preload


class Proxy:
    """A reverse proxy with a fault: `change` gets the path and the headers of a request, and
    returns others.
    """

    def __init__(self, target, change):
        class Handler(http.server.BaseHTTPRequestHandler):
            def do_GET(self):
                path, headers = change(self.path, dict(self.headers))
                try:
                    answer = urllib.request.urlopen(
                        urllib.request.Request(target + path, headers=headers)
                    )
                except urllib.error.HTTPError as error:
                    answer = error
                body = answer.read()
                self.send_response(answer.status)
                self.send_header("Content-Length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)

            def log_message(self, *words):
                pass

        self.server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)

    def __enter__(self):
        threading.Thread(target=self.server.serve_forever, daemon=True).start()
        return f"http://127.0.0.1:{self.server.server_port}"

    def __exit__(self, *error):
        self.server.shutdown()
        self.server.server_close()


def test_a_running_server_is_well(doctor, server):
    found = doctor("--data-dir", server.data)
    assert not {"server", "S3", "admin.address"} & found.keys(), found


def test_a_stopped_server_is_a_problem(doctor, make_server):
    server = make_server().start()
    server.stop()
    assert "not running" in doctor("--data-dir", server.data)["server"]


def test_a_proxy_that_changes_requests(doctor, server):
    data = ("--data-dir", server.data)
    with Proxy(server.endpoint, lambda path, headers: (path, headers)) as url:
        assert "S3" not in doctor(*data, "--public-url", url)
    with Proxy(server.endpoint, lambda path, headers: (path.replace("//", "/"), headers)) as url:
        assert "rewrites paths" in doctor(*data, "--public-url", url)["S3"]
    with Proxy(server.endpoint, lambda path, headers: (path, headers | {"Host": "backend"})) as url:
        assert "changes requests" in doctor(*data, "--public-url", url)["S3"]
    assert "does not respond like an S3 server" in doctor(*data, "--public-url", server.admin)["S3"]


def test_a_taken_port_and_an_address_of_another_machine(doctor, tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        config = (
            f'data_dir = "data"\n[s3]\naddress = "127.0.0.1:{port}"\n[admin]\n'
            'address = "192.0.2.1:9001"\n'
        )
        found = doctor(config=config)
    assert "another program" in found["s3.address"] and "does not have" in found["admin.address"]


def test_directories_that_cannot_hold_data(doctor, tmp_path):
    (tmp_path / "file").write_text("")
    found = doctor(
        config=(
            'data_dir = "file/data"\n[s3]\naddress = "127.0.0.1:0"\n[admin]\n'
            'address = "127.0.0.1:0"\n'
        )
    )
    assert "cannot write" in found["data disk"]
    shared_memory = pathlib.Path("/dev/shm")
    if shared_memory.is_dir():
        with tempfile.TemporaryDirectory(dir=shared_memory) as directory:
            assert "in memory" in doctor("--data-dir", directory)["data disk"]


def test_a_slow_disk(doctor, preload, tmp_path):
    slow = preload("#include <unistd.h>\nint fdatasync(int file) { return usleep(40000); }")
    assert (
        "every write waits for one"
        in doctor("--data-dir", tmp_path / "data", environment=slow)["data disk"]
    )


def test_one_disk_that_counts_as_two(doctor, tmp_path):
    found = doctor(config='disks = ["data/1", "data/2"]\n')
    assert "on the same disk" in found["data disk"]


def test_a_wrong_clock(doctor, server, preload):
    late = preload(
        "#define _GNU_SOURCE\n#include <sys/syscall.h>\n#include <time.h>\n#include <unistd.h>\n"
        "int clock_gettime(clockid_t clock, struct timespec *time) {\n"
        "  int code = syscall(SYS_clock_gettime, clock, time);\n"
        "  if (clock == CLOCK_REALTIME) time->tv_sec -= 3600;\n"
        "  return code;\n}\n"
    )
    assert "clocks" in doctor("--data-dir", server.data, environment=late)["S3"]


def test_a_secret_that_others_can_read(doctor, tmp_path):
    (tmp_path / "cluster.json").write_text("{}")
    (tmp_path / "cluster.json").chmod(0o644)
    found = doctor(config='data_dir = "data"\n[cluster]\nkey_file = "cluster.json"\n')
    assert "cluster.json" in found["files"]


def test_too_few_open_files(doctor, tmp_path):
    assert (
        "serves 128 connections" in doctor("--data-dir", tmp_path / "data", limit=256)["open files"]
    )


def test_nodes_that_are_silent_or_live_in_another_time(doctor, tmp_path):
    class Late(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(404)
            self.send_header("Content-Length", "0")
            self.end_headers()

        def date_time_string(self, timestamp=None):
            return "Thu, 01 Jan 2015 00:00:00 GMT"

        def log_message(self, *words):
            pass

    node = Node(tmp_path / "node", ALL_ROLES)
    node.start().kill()
    file = node.data / "cluster-node.json"
    record = json.loads(file.read_text())
    (tmp_path / "own.pem").write_text("".join(record["own"]))
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(tmp_path / "own.pem")

    with (
        http.server.ThreadingHTTPServer(("127.0.0.1", 0), Late) as late,
        socket.create_server(("127.0.0.1", 0)) as closed,
    ):
        late.socket = tls.wrap_socket(late.socket, server_side=True)
        threading.Thread(target=late.serve_forever, daemon=True).start()
        port = closed.getsockname()[1]
        closed.close()

        # The node remembers these two as the other voters.
        record["voters"] = {f"127.0.0.1:{late.server_port}": "m1", f"127.0.0.1:{port}": "m2"}
        file.write_text(json.dumps(record))
        found = doctor(*node.operated_by())
        late.shutdown()
    assert "s behind this machine's" in found["node m1"] and "no response" in found["node m2"]


def test_certificates_that_expire_or_do_not_fit(doctor, tmp_path):
    for name, days in [("soon", 5), ("fine", 400)]:
        words = (
            f"openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=localhost -days {days} -keyout "
            f"{name}.key -out {name}.pem"
        )
        subprocess.run(words.split(), cwd=tmp_path, check=True, capture_output=True)
    files = '[{}]\ncertificate = "{}.pem"\nkey = "{}.key"\n'.format
    found = doctor(config=files("s3", "soon", "soon") + files("admin", "fine", "soon"))
    assert (
        "expires in 4 d" in found["s3.certificate"] or "expires in 5 d" in found["s3.certificate"]
    )
    assert "cannot be used" in found["admin.certificate"]
    assert "s3.certificate" not in doctor(config=files("s3", "fine", "fine"))
