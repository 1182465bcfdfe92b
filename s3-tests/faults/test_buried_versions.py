"""Lifecycle rules remove versions that lie below any number of delete markers."""

import pytest

from harness.clients import client_of, set_versioning
from harness.waiting import wait_until

pytestmark = pytest.mark.slow


def test_a_rule_keeps_only_the_newest_versions_below_many_markers(make_server):
    s3 = client_of(make_server({"om": {"lifecycle_day": "1s"}}).start())
    s3.create_bucket(Bucket="box")
    set_versioning(s3, "box", "Enabled")

    written = []
    for objects in (4, 1):
        written += [s3.put_object(Bucket="box", Key="k")["VersionId"] for _ in range(objects)]
        for _ in range(300):
            s3.delete_object(Bucket="box", Key="k")

    expiration = {"NoncurrentDays": 1, "NewerNoncurrentVersions": 2}
    rule = {"Status": "Enabled", "Filter": {}, "NoncurrentVersionExpiration": expiration}
    s3.put_bucket_lifecycle_configuration(Bucket="box", LifecycleConfiguration={"Rules": [rule]})

    left = lambda: {it["VersionId"] for it in s3.list_object_versions(Bucket="box")["Versions"]}
    wait_until("the removal of the older versions", lambda: left() == set(written[-2:]))
