"""Installs the clients below `target/` and gives them the test's server.

A client whose compiler or package manager is missing is skipped, and the reason says what to
install.
"""

import os
import pathlib
import shutil
import subprocess

import pytest

from clients.sdks import SOURCES
from harness.clients import fresh_name
from harness.running import run

INSTALL_S = 1800


@pytest.fixture(scope="session")
def installed(tmp_path_factory):
    """The folder for installed and built clients. It stays from run to run."""
    folder = os.environ.get("FERROZONE_CLIENTS")
    return pathlib.Path(folder) if folder else tmp_path_factory.mktemp("clients")


@pytest.fixture(scope="session")
def install(installed):
    """Runs a command that installs or builds a client from the folder `source`."""

    def install(source, *words, **environment):
        if shutil.which(words[0]) is None:
            pytest.skip(f"{words[0]} is not installed")
        done = subprocess.run(
            [str(word) for word in words],
            cwd=SOURCES / source,
            env={**os.environ, **environment},
            capture_output=True,
            text=True,
            timeout=INSTALL_S,
        )
        assert done.returncode == 0, f"{words}:\n{done.stdout[-3000:]}\n{done.stderr[-3000:]}"

    return install


@pytest.fixture(scope="session")
def from_conda(installed, install):
    """Installs the packages of an environment file from conda-forge. Returns their folder."""

    def from_conda(name):
        wanted = (SOURCES / f"{name}.yml").read_text()
        folder = installed / name
        marker = folder / "complete"
        if not marker.exists() or marker.read_text() != wanted:
            shutil.rmtree(folder, ignore_errors=True)
            install(
                ".",
                "micromamba",
                "create",
                "--yes",
                "--quiet",
                "--prefix",
                folder,
                "--file",
                f"{name}.yml",
            )
            marker.write_text(wanted)
        return folder

    return from_conda


@pytest.fixture(scope="session")
def conda(from_conda):
    return from_conda("programs")


@pytest.fixture
def environment(client_environment):
    """The variables that `ferrozone env` prints, and none of the machine's own settings."""
    return {
        **client_environment,
        "AWS_REGION": client_environment["AWS_DEFAULT_REGION"],
        "S3_ENDPOINT_URL": client_environment["AWS_ENDPOINT_URL"],
        "LC_ALL": "C.UTF-8",
    }


@pytest.fixture
def works(environment):
    """Runs a client's program with the name of a bucket that it makes and deletes again."""
    return lambda *words, **more: run(
        {**environment, **more}, *(str(word) for word in words), fresh_name()
    )
