"""Loop-mounted disks with a set rate, which can be slowed, hang, fail, and lose their power."""

import contextlib
import os
import pathlib
import shutil
import subprocess

import pytest

TOOL = pathlib.Path(__file__).resolve().parents[2] / "dev/bench/slow-disks/disks"


# Runs a test on a file system that overwrites in place, and on a copy-on-write one.
on_each_file_system = pytest.mark.parametrize(
    "file_system", ["tmpfs", pytest.param("btrfs", marks=pytest.mark.slow)]
)

# The part of a small Btrfs image that holds its own metadata.
BTRFS_METADATA_BYTES = 81 << 20


@contextlib.contextmanager
def small_disk(directory, size, file_system="tmpfs"):
    """Mounts a file system with room for about `size` bytes. Skips the test without the right to
    do so.
    """
    directory.mkdir()
    image, source = directory.with_suffix(".img"), ["-o", f"size={size}", "tmpfs"]
    if file_system == "btrfs":
        if not shutil.which("mkfs.btrfs"):
            assert "CI" not in os.environ, "install the system's package btrfs-progs"
            pytest.skip("Btrfs comes from the system's package btrfs-progs")
        with open(image, "wb") as file:
            file.truncate(size + BTRFS_METADATA_BYTES)
        subprocess.run(["mkfs.btrfs", "--quiet", image], check=True, capture_output=True)
        source = ["-o", "loop", image]

    mount = subprocess.run(
        ["mount", "-t", file_system, *source, directory], capture_output=True, text=True
    )
    if mount.returncode != 0:
        pytest.skip(f"no right to mount a small disk: {mount.stderr.strip()}")
    try:
        yield directory
    finally:
        subprocess.run(["umount", "--lazy", str(directory)], check=True)
        image.unlink(missing_ok=True)


def free_bytes(directory):
    """Returns the free space, including what the file system has yet to commit."""
    subprocess.run(["sync", "--file-system", directory], check=True)
    return shutil.disk_usage(directory).free


@contextlib.contextmanager
def mounted_disks(directory, count, mib_per_second, size="40G"):
    """Mounts XFS on `count` disks below a directory, and yields their mount points."""
    if os.geteuid() != 0 or not shutil.which("mkfs.xfs") or not os.path.exists("/dev/fuse"):
        pytest.skip("these disks need root, FUSE, and the packages xfsprogs and libfuse3-dev")
    subprocess.run([TOOL, "up", directory, str(count), str(mib_per_second), "0", size], check=True)
    try:
        yield [directory / f"d{number + 1}" for number in range(count)]
    finally:
        subprocess.run([TOOL, "down", directory], check=True)


def _model(disk):
    return disk.parent / "model" / disk.name.removeprefix("d")


def signal_disk(disk, *signals):
    """Sends signals to the process behind a disk. slowdisk.c says what they do."""
    for number in signals:
        os.kill(int(_model(disk).with_suffix(".img.pid").read_text()), number)


def cut_power(disk):
    """Loses all that was not synced. From now on every access fails."""
    subprocess.run(["xfs_io", "-x", "-c", "shutdown", disk], check=True)


def remount(disk):
    """Brings a disk back after `cut_power`. No process may have files open there."""
    subprocess.run(["umount", disk], check=True)
    mount(disk)


def mount(disk):
    """Mounts a disk again. One without a rate has no process behind it."""
    image = _model(disk) / "disk"
    image = image if image.exists() else _model(disk).with_suffix(".img")
    subprocess.run(["mount", "-o", "loop", image, disk], check=True)
