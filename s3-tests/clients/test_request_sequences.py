"""The requests that Kopia, Velero and Terraform send about versions, locks and tags, as in their
source code.
"""

import datetime

import boto3.s3.transfer
import pytest

from harness.checksums import md5
from harness.clients import body_of, error_of, keys_of, put, refusal, set_versioning

pytestmark = pytest.mark.clients


def in_days(number):
    return datetime.datetime.now(datetime.timezone.utc).replace(microsecond=0) + datetime.timedelta(
        days=number
    )


def test_kopia_extends_the_lock_of_its_blobs(s3, locked):
    """Writes each blob with a retention, extends it, and reads old versions to see an earlier
    time.
    """
    assert refusal(s3.get_object, Bucket=locked, Key=".storageconfig") == (404, "NoSuchKey")
    blobs = {"p01": b"pack", "p02": b"another pack", "q01": b"index"}
    lock = {"ObjectLockMode": "COMPLIANCE", "ObjectLockRetainUntilDate": in_days(1)}
    for key, body in blobs.items():
        put(s3, locked, key, body, ContentMD5=md5(body), ContentType="application/x-kopia", **lock)
    later = in_days(2)
    for key in blobs:
        retention = {"Mode": "COMPLIANCE", "RetainUntilDate": later}
        s3.put_object_retention(Bucket=locked, Key=key, Retention=retention)
        assert s3.head_object(Bucket=locked, Key=key)["ObjectLockRetainUntilDate"] == later
    for key in blobs:
        s3.delete_object(Bucket=locked, Key=key)

    assert s3.get_bucket_versioning(Bucket=locked)["Status"] == "Enabled"
    page = s3.list_object_versions(Bucket=locked, Prefix="p", Delimiter="", MaxKeys=1000)
    assert [entry["Key"] for entry in page["DeleteMarkers"]] == [
        entry["Key"] for entry in page["Versions"]
    ]
    read = {}
    for entry in page["Versions"]:
        assert entry["LastModified"] <= page["DeleteMarkers"][0]["LastModified"]
        words = dict(VersionId=entry["VersionId"], Range=f"bytes=0-{entry['Size'] - 1}")
        read[entry["Key"]] = body_of(s3, locked, entry["Key"], **words)
    assert read == {key: body for key, body in blobs.items() if key.startswith("p")}


@pytest.mark.parametrize("tagging", ["", "team=storage&backup=daily"])
def test_velero_tags_its_backups(s3, versioned, tmp_path, tagging):
    """Looks whether a file exists, and writes it with its tags. It sends the header also without
    any tag.
    """
    transfer = boto3.s3.transfer.TransferConfig(
        multipart_threshold=5 << 20, multipart_chunksize=5 << 20
    )
    for name, size in (("velero-backup.json", 100), ("daily.tar.gz", 6 << 20)):
        key = f"backups/daily/{name}"
        assert refusal(s3.head_object, Bucket=versioned, Key=key)[0] == 404
        (tmp_path / name).write_bytes(bytes(size))
        more = {"Tagging": tagging, "ChecksumAlgorithm": "CRC32"}
        s3.upload_file(str(tmp_path / name), versioned, key, Config=transfer, ExtraArgs=more)
        assert s3.head_object(Bucket=versioned, Key=key).get("TagCount", 0) == tagging.count("=")

    page = s3.list_objects_v2(Bucket=versioned, Prefix="backups/", Delimiter="/")
    assert [entry["Prefix"] for entry in page["CommonPrefixes"]] == ["backups/daily/"]
    for key in sorted(keys_of(s3, versioned, Prefix="backups/daily/"), reverse=True):
        s3.delete_object(Bucket=versioned, Key=key)
    assert keys_of(s3, versioned) == []

    # The tags stay with the versions, so that rules for tags still apply to them.
    for entry in s3.list_object_versions(Bucket=versioned, Prefix="backups/")["Versions"]:
        where = dict(Bucket=versioned, Key=entry["Key"], VersionId=entry["VersionId"])
        assert len(s3.get_object_tagging(**where)["TagSet"]) == tagging.count("=")


def test_terraform_sets_versions_and_lock_and_destroys(s3, bucket):
    """Its resources for versioning and for object lock, and a bucket with `force_destroy`."""

    def is_read_as(status):
        """It waits until it has read a status three times in a row. A missing one means
        `Disabled`.
        """
        return [
            s3.get_bucket_versioning(Bucket=bucket).get("Status", "Disabled") for _ in range(3)
        ] == [status] * 3

    assert is_read_as("Disabled")
    for status in ("Enabled", "Suspended", "Enabled"):
        set_versioning(s3, bucket, status)
        assert is_read_as(status)

    rule = {"Rule": {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 5}}}
    missing = (404, "ObjectLockConfigurationNotFoundError")
    assert refusal(s3.get_object_lock_configuration, Bucket=bucket) == missing
    for more in (rule, {}, rule):
        lock = {"ObjectLockEnabled": "Enabled", **more}
        s3.put_object_lock_configuration(Bucket=bucket, ObjectLockConfiguration=lock)
        assert s3.get_object_lock_configuration(Bucket=bucket)["ObjectLockConfiguration"] == lock
    # To destroy the resource of a locked bucket it suspends the versions and looks for this
    # message.
    refused = error_of(set_versioning, s3, bucket, "Suspended")["Error"]
    message = (
        "An Object Lock configuration is present on this bucket, "
        "so the versioning state cannot be changed"
    )
    assert refused["Code"] == "InvalidBucketState" and message in refused["Message"]

    put(s3, bucket, "retained", b"x")
    put(s3, bucket, "held", b"x", ObjectLockLegalHoldStatus="ON")
    s3.delete_object(Bucket=bucket, Key="retained")

    def delete_all(kind, **more):
        """Deletes a page of versions or markers, and returns what is refused."""
        entries = s3.list_object_versions(Bucket=bucket)[kind]
        objects = [{"Key": entry["Key"], "VersionId": entry["VersionId"]} for entry in entries]
        answer = s3.delete_objects(
            Bucket=bucket, Delete={"Objects": objects, "Quiet": True}, **more
        )
        return answer.get("Errors", [])

    (held,) = delete_all("Versions", BypassGovernanceRetention=True)
    assert (held["Key"], held["Code"]) == ("held", "AccessDenied")
    where = dict(Bucket=bucket, Key=held["Key"], VersionId=held["VersionId"])
    s3.put_object_legal_hold(**where, LegalHold={"Status": "OFF"})
    # Terraform deletes it without a bypass, which works only if there is no retention.
    assert refusal(s3.delete_object, **where) == (403, "AccessDenied")
    s3.delete_object(**where, BypassGovernanceRetention=True)
    assert delete_all("DeleteMarkers") == []
    s3.delete_bucket(Bucket=bucket)
