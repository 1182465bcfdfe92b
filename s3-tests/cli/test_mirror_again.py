"""A later `mirror` copies what has changed at the source, and undoes nothing at the target."""

# The arguments of the tests name imported fixtures.
# ruff: noqa: F811

import pytest

from cli.test_mirror import command, mirror, old, source  # noqa: F401
from harness.clients import fresh_name, keys_of, set_versioning
from harness.proxy import by_folder, proxy, reordering


def filled(source, keys, is_versioned=False):
    bucket = fresh_name()
    source.create_bucket(Bucket=bucket)
    if is_versioned:
        set_versioning(source, bucket, "Enabled")
    for key in keys:
        source.put_object(Bucket=bucket, Key=key, Body=b"first")
    return bucket


@pytest.mark.parametrize("is_versioned", [False, True])
def test_a_deleted_copy_is_a_conflict(mirror, source, s3, is_versioned):
    bucket = filled(source, ["deleted", "kept", "rewritten"], is_versioned)
    mirror(f"s3://{bucket}")
    for version in s3.list_object_versions(Bucket=bucket)["Versions"]:
        if version["Key"] != "kept":
            s3.delete_object(Bucket=bucket, Key=version["Key"], VersionId=version["VersionId"])
    for key in ("new", "rewritten"):
        source.put_object(Bucket=bucket, Key=key, Body=b"second")

    for _ in range(2):
        report = mirror(f"s3://{bucket}", code=1)
        assert keys_of(s3, bucket) == ["kept", "new", "rewritten"]
        (conflict,) = [it for it in report["differences"] if it["source"].endswith("/deleted")]
        assert "--recopy" in conflict["reason"]

    # S3 cannot insert the first version of the rewritten key below its second.
    mirror(f"s3://{bucket}", "--recopy", code=int(is_versioned))
    assert keys_of(s3, bucket) == ["deleted", "kept", "new", "rewritten"]


def test_tags_follow_the_source_unless_a_client_has_changed_them(mirror, source, s3):
    bucket = filled(source, ["at-source", "at-target"])

    def tag(client, key, value):
        tags = {"TagSet": [{"Key": "state", "Value": value}]}
        client.put_object_tagging(Bucket=bucket, Key=key, Tagging=tags)

    def values(key):
        return [it["Value"] for it in s3.get_object_tagging(Bucket=bucket, Key=key)["TagSet"]]

    mirror(f"s3://{bucket}")
    tag(s3, "at-target", "client")
    for value in ("one", "two"):
        tag(source, "at-source", value)
        assert mirror(f"s3://{bucket}", code=1)["different"] == 1
        assert (values("at-source"), values("at-target")) == ([value], ["client"])
    mirror(f"s3://{bucket}", "--recopy")
    assert values("at-target") == []


@pytest.mark.parametrize("is_versioned", [False, True])
def test_listings_by_folders_are_mirrored(mirror, old, source, server, s3, is_versioned):
    keys = ["docs.html", "docs/index.html", "e"]
    bucket = filled(source, keys * 2, is_versioned)
    with proxy(old, reordering(by_folder)) as one, proxy(server, reordering(by_folder)) as other:
        words = (f"s3://{bucket}", "--delete", "--source-endpoint", one, "--endpoint", other)
        assert mirror(*words)["copied"] == (6 if is_versioned else 3)
        report = mirror(*words)
    assert (report["copied"], report["deleted"], keys_of(s3, bucket)) == (0, 0, keys)


def test_a_bucket_that_was_made_private_stays_private(mirror, run, old, source, s3):
    place = f"s3://{(bucket := filled(source, ['k']))}"
    run("bucket", "public", place, "on", "--endpoint", old.endpoint)
    mirror(place)
    run("bucket", "public", place, "off")

    assert "changed in the target" in mirror(place, code=1)["differences"][0]["reason"]
    assert run("bucket", "public", place) == f"{place} is private.\n".encode()
    mirror(place, "--recopy")
    assert "PublicRead" in s3.get_bucket_policy(Bucket=bucket)["Policy"]
