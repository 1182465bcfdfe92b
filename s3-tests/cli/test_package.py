"""What is packed: man pages, completions, the Debian package, the systemd unit, and a server that
tells when it is ready.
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
    assert (tmp_path / "ferrozone-admin-status.1").exists() and (tmp_path / "ferrozone.1").exists()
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


@pytest.mark.skipif(not shutil.which("dpkg-deb"), reason="dpkg-deb is missing")
@pytest.mark.slow
def test_a_debian_package_is_whole(tmp_path):
    root = tmp_path / "root"
    # Cargo would build xtask once more, with other features.
    built = pathlib.Path(servers.binary()).with_name("xtask")
    xtask = [built] if built.exists() else ["cargo", "xtask"]
    xtask += ["package", "--binary", servers.binary(), "--out", str(tmp_path)]
    quick = os.environ | {"DPKG_DEB_COMPRESSOR_TYPE": "none"}
    package = subprocess.run(
        xtask, env=quick, check=True, capture_output=True, text=True
    ).stdout.split()[-1]

    subprocess.run(["dpkg-deb", "-x", package, root], check=True)
    subprocess.run(
        ["sh", "-n"],
        input=subprocess.check_output(["dpkg-deb", "-I", package, "postinst"]),
        check=True,
    )

    program = root / "usr/bin/ferrozone"
    assert b"ferrozone" in subprocess.check_output([program, "--version"])
    for name in (
        "man/man1/ferrozone.1",
        "man/man1/ferrozone-mirror.1",
        "bash-completion/completions/ferrozone",
    ):
        assert (root / "usr/share" / name).stat().st_size > 1000

    # The configuration is one that the server understands.
    done = subprocess.run(
        [program, "doctor", "--json", "--config", root / "etc/ferrozone/node.toml"],
        capture_output=True,
    )
    assert done.stdout.startswith(b"["), done.stderr

    if shutil.which("systemd-analyze"):
        unit = root / "usr/lib/systemd/system/ferrozone.service"
        # It looks for the program at its place.
        unit.write_text(unit.read_text().replace("/usr/bin/ferrozone", str(program)))
        done = subprocess.run(
            ["systemd-analyze", "verify", "--man=no", unit], capture_output=True, text=True
        )
        assert (done.returncode, "ferrozone.service" in done.stderr) == (0, False), done.stderr
