"""A network namespace in which a test can use any address and port. Needs root."""

import contextlib
import ctypes
import os
import subprocess

CLONE_NEWNET = 0x40000000


@contextlib.contextmanager
def private_network():
    """Moves this thread into a new network namespace, which has only loopback. The threads and
    processes that it starts meanwhile are there too.
    """
    libc = ctypes.CDLL(None, use_errno=True)
    with open("/proc/thread-self/ns/net") as former:
        assert libc.unshare(CLONE_NEWNET) == 0, f"unshare: {os.strerror(ctypes.get_errno())}"
        try:
            ip("link set lo up")
            yield
        finally:
            assert libc.setns(former.fileno(), CLONE_NEWNET) == 0


def ip(*commands, process=None):
    """Runs commands of `ip`, in the network namespace of `process` if one is given."""
    enter = ["nsenter", "--net", "--target", str(process.pid)] if process else []
    subprocess.run([*enter, "ip", "-batch", "-"], input="\n".join(commands), text=True, check=True)
