"""Fixtures for pytest, which finds them when the package is installed.

No server starts until a test asks for one of them.
"""

import sys
import uuid

import pytest

import ferrozone

# With these, an SDK would use other keys than the server's, or send a token along with them.
_OTHER_CREDENTIALS = (
    "AWS_PROFILE",
    "AWS_DEFAULT_PROFILE",
    "AWS_SESSION_TOKEN",
    "AWS_SECURITY_TOKEN",
)


@pytest.fixture(scope="session")
def ferrozone_server():
    """A temporary `ferrozone.Server` that all tests share. Each worker of pytest-xdist has one."""
    with ferrozone.Server() as server:
        yield server


@pytest.fixture
def ferrozone_bucket(ferrozone_server):
    """The name of a new, empty bucket."""
    name = f"test-{uuid.uuid4().hex}"
    ferrozone_server.create_bucket(name)
    return name


@pytest.fixture(scope="session")
def ferrozone_s3(ferrozone_server):
    """A boto3 client for S3, with the keys of the root user."""
    return ferrozone_server.client()


@pytest.fixture
def ferrozone_env(ferrozone_server, monkeypatch):
    """Sets the AWS variables for this test, so that clients which it creates use the server."""
    for name in _OTHER_CREDENTIALS:
        monkeypatch.delenv(name, raising=False)
    for name, value in ferrozone_server.environment().items():
        monkeypatch.setenv(name, value)

    # `boto3.client` keeps the keys that it found first, which may be those of a real account.
    if boto3 := sys.modules.get("boto3"):
        monkeypatch.setattr(boto3, "DEFAULT_SESSION", None)
    return ferrozone_server
