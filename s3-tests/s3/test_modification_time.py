"""Only an admin can give a new version the time that it had in another store."""

import datetime
import json
import urllib.error
import urllib.request

import pytest

from harness import server as servers
from harness.clients import client_of, error_of, fresh_name, keys_of, put_by_upload

HEADER = "x-amz-ferrozone-last-modified"
PAST = datetime.datetime(2020, 2, 3, 4, 5, 6, tzinfo=datetime.timezone.utc)
DAY = datetime.timedelta(days=1)


def dating(client, time):
    """Makes a client send the header with each request."""
    text = time if isinstance(time, str) else time.isoformat()
    client.meta.events.register(
        "before-sign.s3", lambda request, **_: request.headers.add_header(HEADER, text)
    )
    return client


def test_versions_get_the_time_and_keep_their_order(server, s3, versioned):
    where = dict(Bucket=versioned, Key="k")
    s3.put_object(**where, Body=b"now")
    whole = dating(client_of(server), PAST).put_object(**where, Body=b"whole")["VersionId"]
    marker = dating(client_of(server), PAST - DAY).delete_object(**where)["VersionId"]
    put_by_upload(dating(client_of(server), PAST + DAY), versioned, "k", b"parts")

    listed = s3.list_object_versions(Bucket=versioned)
    assert [entry["Size"] for entry in listed["Versions"]] == [5, 5, 3]
    assert [entry["LastModified"] for entry in listed["Versions"][:2]] == [PAST + DAY, PAST]
    assert [(entry["VersionId"], entry["LastModified"]) for entry in listed["DeleteMarkers"]] == [
        (marker, PAST - DAY)
    ]
    assert s3.get_object(**where, VersionId=whole)["Body"].read() == b"whole"

    s3.delete_object(**where, VersionId=listed["Versions"][0]["VersionId"])
    assert keys_of(s3, versioned) == []


def test_a_default_retention_counts_from_the_write(server, s3, locked):
    rule = {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 1}}
    s3.put_object_lock_configuration(
        Bucket=locked, ObjectLockConfiguration={"ObjectLockEnabled": "Enabled", "Rule": rule}
    )
    added = dating(client_of(server), PAST).put_object(Bucket=locked, Key="k", Body=b"")
    version = dict(Bucket=locked, Key="k", VersionId=added["VersionId"])
    assert error_of(s3.delete_object, **version)["Error"]["Code"] == "AccessDenied"


def test_no_version_is_from_the_future(server, s3, bucket):
    dating(client_of(server), "2999-01-01T00:00:00Z").put_object(Bucket=bucket, Key="a", Body=b"")
    s3.put_object(Bucket=bucket, Key="b", Body=b"")
    first, second = s3.list_objects_v2(Bucket=bucket)["Contents"]
    assert first["LastModified"] <= second["LastModified"]


@pytest.mark.parametrize("text", ["yesterday", "1969-12-31T23:59:59Z", "2020-01-01"])
def test_a_wrong_time_is_refused(server, s3, bucket, text):
    error = error_of(dating(client_of(server), text).put_object, Bucket=bucket, Key="k", Body=b"")
    assert error["Error"]["Code"] == "InvalidArgument" and keys_of(s3, bucket) == []


def test_others_may_not_set_it(server, run, s3, bucket):
    def user(*policies):
        words = [word for policy in policies for word in ("--policy", policy)]
        create = ["key", "create", "--json", "--user", fresh_name(), *words]
        key = json.loads(run(*server.operated_by(), *create))
        return dating(client_of(server, key["access_key"], key["secret_key"]), PAST)

    alt, own = client_of(server, servers.ALT_ACCESS_KEY, servers.ALT_SECRET_KEY), fresh_name()
    alt.create_bucket(Bucket=own)
    for client, name in [(dating(alt, PAST), own), (user("AdministratorAccess"), bucket)]:
        for write in (client.put_object, client.delete_object):
            error = error_of(write, Bucket=name, Key="k")["Error"]
            assert error["Code"] == "AccessDenied" and HEADER in error["Message"]

    # Nor can the holder of the root user's link add the header.
    link = s3.generate_presigned_url("put_object", {"Bucket": bucket, "Key": "k"})
    with pytest.raises(urllib.error.HTTPError, match="403"):
        urllib.request.urlopen(
            urllib.request.Request(link, b"", {HEADER: PAST.isoformat()}, method="PUT")
        )
    assert keys_of(s3, bucket) == []

    user("readwrite", "admin-full").put_object(Bucket=bucket, Key="k")
    assert s3.list_objects_v2(Bucket=bucket)["Contents"][0]["LastModified"] == PAST
