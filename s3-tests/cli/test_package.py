"""What packages need from the program: man pages, completions, and a server that tells when it is
ready. The packages themselves are tested in deploy/test_packages.py.
"""

import os
import pathlib
import shutil
import socket
import subprocess
import tempfile

import pytest

from harness import server as servers
from harness.waiting import wait_until

pytestmark = pytest.mark.skipif(
    servers.is_cluster(), reason="it does not depend on the cluster under test"
)


def test_completions_and_pages_of_the_manual(run, tmp_path):
    for shell in ("bash", "zsh", "fish"):
        assert b"mirror" in run("completions", shell)
    if shutil.which("bash"):
        (tmp_path / "script").write_bytes(run("completions", "bash"))
        typed = (
            "source ./script; COMP_WORDS=(ferrozone mir); COMP_CWORD=1; "
            '_ferrozone ferrozone mir ferrozone; echo "${COMPREPLY[*]}"'
        )
        done = subprocess.run(["bash", "-c", typed], cwd=tmp_path, capture_output=True, check=True)
        assert done.stdout == b"mirror\n"
    page = run("man", "sync").decode()
    assert ".TH ferrozone-sync" in page and "\n  ferrozone sync photos s3://backup/photos" in page
    run("man", "--dir", str(tmp_path))
    assert (tmp_path / "ferrozone-status.1").exists() and (tmp_path / "ferrozone.1").exists()
    assert "no command" in run("man", "nothing", code=1)


def test_the_service_manager_hears_when_s3_is_served(make_server, tmp_path):
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(str(tmp_path / "notify"))
        manager.settimeout(60)
        server = make_server(environment={"NOTIFY_SOCKET": str(tmp_path / "notify")}).start()
        assert manager.recv(100) == b"READY=1"
        server.stop()
        assert manager.recv(100) == b"STOPPING=1"


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can be another user")
def test_a_server_runs_as_any_user():
    """As in a container that is started with `--user`: the directory belongs to somebody else, and
    the user has no name.
    """
    with tempfile.TemporaryDirectory() as folder:
        data = pathlib.Path(folder)
        data.chmod(0o1777)
        binary = shutil.copy(servers.binary(), data / "ferrozone")
        words = [binary, "server", data, "--s3-addr", "127.0.0.1:0", "--admin-addr", "127.0.0.1:0"]
        user = dict(user=54321, group=54321, extra_groups=[], cwd="/", env={})

        with subprocess.Popen(
            words, **user, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE
        ) as process:
            wait_until(
                "the server to run",
                lambda: (data / "endpoints.json").exists() or process.poll() is not None,
            )
            process.terminate()
            error = process.stderr.read()
            assert process.wait(60) == 0, error[-2000:]


def test_an_upgrade_does_not_wait_for_a_node_without_a_quorum(tmp_path):
    """`systemctl` waits until the unit is ready, unless it is told not to."""
    script = (pathlib.Path(__file__).parents[2] / "dev/package/postinst").read_text()
    for path in "/var/lib/ferrozone-state", "/run/systemd/system":
        script = script.replace(path, str(tmp_path))
    programs = """
        systemd_sysusers() { :; }
        systemctl() { case "$*" in *--no-block*) echo "$*";; *restart*) exec sleep 60;; esac; }
    """
    script = programs + script.replace("systemd-sysusers", "systemd_sysusers")
    output = subprocess.check_output(["sh", "-c", script, "postinst", "configure"], timeout=20)
    assert b"restart" in output
