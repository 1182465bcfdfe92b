"""A Docker engine, and the project's images built from a binary that was compiled outside.

    with docker.engine():
        docker.build_images(binary)

If no engine runs, `engine` starts one, which needs root, and stops it afterwards. That engine keeps
its images in `target/docker`, so only the first run has to make the base image.
"""

import contextlib
import fcntl
import os
import pathlib
import shutil
import subprocess
import tempfile
import time

ROOT = pathlib.Path(__file__).resolve().parents[2]
FOLDER = ROOT / "target" / "docker"
BASE_IMAGE = "debian:bookworm-slim"
IMAGE = "ferrozone"
MINIO_IMAGE = "ferrozone:minio"

ENGINE_TIMEOUT_S = 120
# Maximum time to pull the base image. If the registry cannot be reached, the image is made here.
PULL_TIMEOUT_S = 60


def run(*words, check=True, **options):
    """Runs a program. Without `check`, the caller must handle failures, including that the program
    does not exist.
    """
    words = [str(word) for word in words]
    try:
        done = subprocess.run(words, capture_output=True, text=True, **options)
    except (FileNotFoundError, subprocess.TimeoutExpired) as error:
        done = subprocess.CompletedProcess(words, 127, "", str(error))
    assert not check or done.returncode == 0, (
        f"{' '.join(words)}: exit {done.returncode}\n{done.stdout[-2000:]}\n{done.stderr[-4000:]}"
    )
    return done


def succeeds(*words, **options):
    return run(*words, check=False, **options).returncode == 0


def compose_command():
    """Returns the words that start Compose, in the version that is installed."""
    if succeeds("docker", "compose", "version"):
        return ["docker", "compose"]
    assert shutil.which("docker-compose"), "Compose is needed: apt-get install docker-compose"
    return ["docker-compose"]


@contextlib.contextmanager
def engine():
    """Provides a running engine that has the base image. Its users take turns, because they share
    the names of the images and the ports of the machine.
    """
    assert shutil.which("docker"), "docker is needed: apt-get install docker.io"
    FOLDER.mkdir(parents=True, exist_ok=True)

    with open(FOLDER / "lock", "w") as lock, contextlib.ExitStack() as stack:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not succeeds("docker", "info"):
            stack.enter_context(_own_engine())
        _provide_base_image()
        yield


@contextlib.contextmanager
def _own_engine():
    assert shutil.which("dockerd"), "no engine runs, and dockerd is not installed"
    assert os.geteuid() == 0, "no engine runs, and only root can start one"

    log = FOLDER / "dockerd.log"
    # The paths of its sockets must be short.
    with tempfile.TemporaryDirectory(dir="/run") as sockets, open(log, "w") as out:
        words = ["--data-root", FOLDER / "data", "--exec-root", sockets]
        words += ["--pidfile", f"{sockets}/dockerd.pid"]
        # Ports that a test publishes without an address stay on this machine.
        words += ["--ip", "127.0.0.1"]
        process = subprocess.Popen(["dockerd", *words], stdout=out, stderr=out)
        try:
            deadline = time.monotonic() + ENGINE_TIMEOUT_S
            while not succeeds("docker", "info"):
                assert process.poll() is None and time.monotonic() < deadline, (
                    f"dockerd did not start:\n{log.read_text()[-3000:]}"
                )
                time.sleep(0.25)
            # Each run leaves images with the binary of the run before.
            run("docker", "image", "prune", "--force")
            yield
        finally:
            process.terminate()
            try:
                process.wait(timeout=ENGINE_TIMEOUT_S)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()
            # The engine leaves its network namespace mounted.
            run("umount", f"{sockets}/netns/default", check=False)


def _provide_base_image():
    """Pulls the public base image, or makes one of the same name with debootstrap."""
    if succeeds("docker", "image", "inspect", BASE_IMAGE):
        return
    if succeeds("docker", "pull", BASE_IMAGE, timeout=PULL_TIMEOUT_S):
        return

    with tempfile.TemporaryDirectory(dir=FOLDER) as folder:
        root, archive = f"{folder}/root", f"{folder}/root.tar"
        run("debootstrap", "--variant=minbase", "bookworm", root)
        run("tar", "-C", root, "--exclude=./var/cache/apt/archives/*.deb", "-cf", archive, ".")
        run("docker", "import", archive, BASE_IMAGE)


def build(tag, context, *options):
    """Builds an image. The build uses the machine's network, where packages can be reached."""
    run("docker", "build", "--network", "host", "--tag", tag, *options, context)


def build_images(binary):
    """Builds `IMAGE` and `MINIO_IMAGE` with the project's Dockerfile."""
    with tempfile.TemporaryDirectory(dir=FOLDER) as context:
        # Symbols are most of a development build.
        if not succeeds("strip", "-o", f"{context}/ferrozone", binary):
            shutil.copy(binary, f"{context}/ferrozone")

        options = ["--file", ROOT / "Dockerfile", "--build-arg", f"BUILDER={BASE_IMAGE}"]
        build(MINIO_IMAGE, context, *options, "--target", "minio")
        build(IMAGE, context, *options)
    run("docker", "run", "--rm", IMAGE, "--version")
