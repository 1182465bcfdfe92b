"""A Debian machine that boots systemd, in a container without a network."""

import contextlib
import os
import shutil
import subprocess

import pytest

from harness.docker import ROOT, run
from harness.hosts import Host
from harness.waiting import wait_until

IMAGE = ROOT / "target" / "systemd-image"


def provide_image():
    """Installs a minimal Debian once."""
    if not IMAGE.exists():
        fresh = IMAGE.with_suffix(".new")
        shutil.rmtree(fresh, ignore_errors=True)
        run("debootstrap", "--variant=minbase", "--include=systemd,dbus,sudo", "bookworm", fresh)
        fresh.rename(IMAGE)


def init_of(supervisor):
    """Returns the id of the container's systemd, once it runs."""
    with open(f"/proc/{supervisor}/task/{supervisor}/children") as children:
        pids = children.read().split()
    return next(
        (pid for pid in pids if os.path.isdir(f"/proc/{pid}/root/run/systemd/system")), None
    )


@contextlib.contextmanager
def booted(directory, shared):
    """Yields root's shell on a fresh machine, and the path of its network namespace.

    The directory `shared` appears there as /shared.
    """
    if os.geteuid() != 0:
        pytest.skip("containers need root")
    provide_image()
    root = directory / "root"
    run("cp", "--archive", "--reflink=auto", IMAGE, root)

    words = ["systemd-nspawn", "--boot", "--quiet", "--register=no", "--keep-unit"]
    words += ["--private-network", "--console=read-only", "--link-journal=no", "--hostname=nas"]
    words += [f"--directory={root}", f"--bind-ro={shared}:/shared"]
    with open(directory / "console", "w") as console:
        process = subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=console, stderr=console)

    def find_init():
        assert process.poll() is None, (directory / "console").read_text()
        return init_of(process.pid)

    try:
        init = wait_until("systemd", find_init, 120, 0.2)
        shell = Host(directory / "home", ["nsenter", f"--target={init}", "--all", "--root", "--wd"])
        shell.where["env"] = {"HOME": "/root", "PATH": "/usr/sbin:/usr/bin:/sbin:/bin"}
        shell.sees("systemctl is-system-running --wait | sed s/degraded/running/", "running")
        yield shell, f"/proc/{init}/ns/net"
    finally:
        # This is an orderly shutdown.
        process.terminate()
        process.wait(120)
        shutil.rmtree(root)
