"""Sets up replication, and compares two buckets without the help of either server's own tools."""

import hashlib
import os
import subprocess

from harness.clients import fresh_name, set_versioning
from harness.iam import Caller
from harness.server import ROOT_ACCESS_KEY, ROOT_SECRET_KEY, binary
from harness.targets import Target


def versioned_bucket(server, **more):
    s3, name = Caller(server).s3, fresh_name()
    s3.create_bucket(Bucket=name, **more)
    set_versioning(s3, name, "Enabled")
    return name


def replicate(source, bucket, remote, remote_bucket, *words):
    """Runs the one command that sets replication up. Returns the target."""
    environment = os.environ | {
        "TARGET_ACCESS_KEY_ID": ROOT_ACCESS_KEY,
        "TARGET_SECRET_ACCESS_KEY": ROOT_SECRET_KEY,
    }
    words = [f"s3://{bucket}", "--to", f"{remote.endpoint}/{remote_bucket}", *words]
    done = subprocess.run(
        [binary(), "bucket", "replication", *words, *source.served_by()],
        env=environment,
        capture_output=True,
        text=True,
        timeout=60,
    )
    assert done.returncode == 0, done.stderr
    return Target.named(source, bucket)


def listing(s3, bucket):
    """Returns all versions and all delete markers."""
    pages = list(s3.get_paginator("list_object_versions").paginate(Bucket=bucket))
    return [
        [it for page in pages for it in page.get(kind, [])]
        for kind in ("Versions", "DeleteMarkers")
    ]


def contents(s3, bucket):
    """Reads every version. Returns the set of all (key, digest), and the current digest by key."""
    versions, current = set(), {}
    for version in listing(s3, bucket)[0]:
        key = version["Key"]
        answer = s3.get_object(Bucket=bucket, Key=key, VersionId=version["VersionId"])
        digest = hashlib.sha256(answer["Body"].read()).hexdigest()
        versions.add((key, digest))
        if version["IsLatest"]:
            current[key] = digest
    return versions, current
