"""Lifecycle rules: their documents, what they remove and move, and what they must leave alone.

The expected answers are those that LocalStack recorded of Amazon. Where something has to expire, a
day lasts a second.
"""

import datetime
import hashlib
import json
import re
import subprocess
import time

import pytest

from harness import server as servers
from harness.clients import client_of, fresh_name, keys_of, put, refusal, set_versioning
from harness.iam import Caller
from harness.waiting import wait_until

DAY_S = 1
SHORT_DAYS = {"om": {"lifecycle_day": f"{DAY_S}s", "deletion_interval": "100ms"}}
DAYS_WARNING = r"lifecycle_day is shorter than 24h"


def rule(**fields):
    return {"ID": "r", "Status": "Enabled", "Filter": {}, **fields}


def expire(days, **fields):
    return rule(Expiration={"Days": days}, **fields)


def set_rules(s3, bucket, *rules, **more):
    return s3.put_bucket_lifecycle_configuration(
        Bucket=bucket, LifecycleConfiguration={"Rules": list(rules)}, **more
    )


def get_rules(s3, bucket):
    return s3.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"]


@pytest.fixture(scope="module")
def short_day_server(tmp_path_factory):
    """A server on which a day lasts a second."""
    server = servers.make(tmp_path_factory.mktemp("short-day"), SHORT_DAYS).start()
    yield server
    try:
        server.stop()
        server.check_log([DAYS_WARNING])
        assert re.search(DAYS_WARNING, server.log()), "a short day is loud"
    finally:
        server.end()


def make_bucket(server, versioning=None, **more):
    s3, bucket = client_of(server), fresh_name()
    s3.create_bucket(Bucket=bucket, **more)
    if versioning:
        set_versioning(s3, bucket, versioning)
    return s3, bucket


def versions_of(s3, bucket):
    """Returns the ETags of all versions, and how many delete markers there are."""
    page = s3.list_object_versions(Bucket=bucket)
    return [entry["ETag"].strip('"') for entry in page.get("Versions", [])], len(
        page.get("DeleteMarkers", [])
    )


def etags(*bodies):
    return [hashlib.md5(body).hexdigest() for body in bodies]


# Documents


def test_rules_come_back_as_they_were_written(s3, bucket):
    assert refusal(s3.get_bucket_lifecycle_configuration, Bucket=bucket) == (
        404,
        "NoSuchLifecycleConfiguration",
    )
    s3.delete_bucket_lifecycle(Bucket=bucket)

    midnight = datetime.datetime(2031, 1, 1, tzinfo=datetime.timezone.utc)
    tags = [{"Key": "a", "Value": "1"}, {"Key": "b", "Value": ""}]
    rules = [
        {"ID": "old", "Prefix": "a/", "Status": "Disabled", "Expiration": {"Days": 31}},
        rule(ID="date", Expiration={"Date": midnight}),
        rule(
            ID="tag",
            Filter={"Tag": tags[0]},
            NoncurrentVersionExpiration={"NoncurrentDays": 2, "NewerNoncurrentVersions": 3},
        ),
        expire(
            1,
            ID="and",
            Filter={
                "And": {
                    "Prefix": "p",
                    "Tags": tags,
                    "ObjectSizeGreaterThan": 5,
                    "ObjectSizeLessThan": 9,
                }
            },
        ),
        rule(
            ID="rest",
            Filter={"Prefix": "ü&<"},
            Expiration={"ExpiredObjectDeleteMarker": True},
            AbortIncompleteMultipartUpload={"DaysAfterInitiation": 7},
        ),
        expire(
            90,
            ID="moves",
            Transitions=[
                {"Days": 0, "StorageClass": "STANDARD_IA"},
                {"Days": 30, "StorageClass": "GLACIER_IR"},
            ],
            NoncurrentVersionTransitions=[
                {"NoncurrentDays": 3, "NewerNoncurrentVersions": 2, "StorageClass": "ONEZONE_IA"}
            ],
        ),
    ]

    set_rules(s3, bucket, *rules)
    assert get_rules(s3, bucket) == rules
    set_rules(s3, bucket, {"Prefix": "", "Status": "Enabled", "Expiration": {"Days": 1}})
    assert len(get_rules(s3, bucket)) == 1 and get_rules(s3, bucket)[0]["ID"], (
        "a rule without an id gets one"
    )

    s3.delete_bucket_lifecycle(Bucket=bucket)
    assert refusal(s3.get_bucket_lifecycle_configuration, Bucket=bucket) == (
        404,
        "NoSuchLifecycleConfiguration",
    )


MALFORMED, ARGUMENT, REQUEST = (
    (400, "MalformedXML"),
    (400, "InvalidArgument"),
    (400, "InvalidRequest"),
)
REFUSED = {
    "no filter": ([{"ID": "x", "Status": "Enabled", "Expiration": {"Days": 7}}], MALFORMED),
    "no days": ([expire(7, NoncurrentVersionExpiration={})], MALFORMED),
    "two conditions without And": (
        [expire(7, Filter={"Prefix": "", "ObjectSizeGreaterThan": 500})],
        MALFORMED,
    ),
    "And and a prefix": ([expire(7, Filter={"And": {"Prefix": "test"}, "Prefix": ""})], MALFORMED),
    "days and a marker": (
        [rule(Expiration={"Days": 1, "ExpiredObjectDeleteMarker": True})],
        MALFORMED,
    ),
    "not at midnight": ([rule(Expiration={"Date": datetime.datetime(2023, 1, 1, 2, 2)})], ARGUMENT),
    "a tag twice": (
        [
            expire(
                1,
                Filter={"And": {"Tags": [{"Key": "k", "Value": "1"}, {"Key": "k", "Value": "2"}]}},
            )
        ],
        REQUEST,
    ),
    "no day": ([expire(0)], ARGUMENT),
    "a long id": ([expire(1, ID="i" * 256)], ARGUMENT),
    "an id twice": ([expire(1), expire(2)], ARGUMENT),
    "a wrong status": ([expire(1, Status="enabled")], MALFORMED),
    "no action": ([rule()], REQUEST),
    "uploads by tag": (
        [
            rule(
                Filter={"Tag": {"Key": "k", "Value": "v"}},
                AbortIncompleteMultipartUpload={"DaysAfterInitiation": 1},
            )
        ],
        REQUEST,
    ),
    "a class that needs a restore": (
        [expire(9, Transitions=[{"Days": 1, "StorageClass": "GLACIER"}])],
        (501, "NotImplemented"),
    ),
    "back to the usual class": (
        [expire(9, Transitions=[{"Days": 1, "StorageClass": "STANDARD"}])],
        MALFORMED,
    ),
    "moved when it has expired": (
        [expire(9, Transitions=[{"Days": 9, "StorageClass": "GLACIER_IR"}])],
        ARGUMENT,
    ),
    "days and a date": (
        [
            expire(
                9,
                Transitions=[{"Date": datetime.datetime(2023, 1, 1), "StorageClass": "GLACIER_IR"}],
            )
        ],
        REQUEST,
    ),
}


@pytest.mark.parametrize("name", REFUSED)
def test_what_is_not_understood_is_refused_and_changes_nothing(s3, bucket, name):
    set_rules(s3, bucket, expire(3))
    rules, expected = REFUSED[name]
    assert refusal(set_rules, s3, bucket, *rules) == expected
    assert get_rules(s3, bucket) == [expire(3)]


def test_the_minimum_size_for_transitions_is_told(s3, bucket):
    for given, told in (
        ({}, "all_storage_classes_128K"),
        *(
            ({"TransitionDefaultMinimumObjectSize": value}, value)
            for value in ("varies_by_storage_class", "all_storage_classes_128K")
        ),
    ):
        assert (
            set_rules(s3, bucket, expire(3), **given)["TransitionDefaultMinimumObjectSize"] == told
        )
        assert (
            s3.get_bucket_lifecycle_configuration(Bucket=bucket)[
                "TransitionDefaultMinimumObjectSize"
            ]
            == told
        )
    assert (
        refusal(set_rules, s3, bucket, expire(3), TransitionDefaultMinimumObjectSize="value")
        == REQUEST
    )


def test_answers_tell_when_an_object_expires(s3, versioned):
    assert "Expiration" not in put(s3, versioned, "t1", b"x")
    set_rules(
        s3,
        versioned,
        expire(7, ID="a b", Filter={"Prefix": "t"}),
        expire(3, ID="tag", Filter={"Tag": {"Key": "k", "Value": "v"}}),
    )

    head = s3.head_object(Bucket=versioned, Key="t1")
    date, name = re.fullmatch(r'expiry-date="(.+)", rule-id="(.+)"', head["Expiration"]).groups()
    date = datetime.datetime.strptime(date, "%a, %d %b %Y %H:%M:%S GMT").replace(
        tzinfo=datetime.timezone.utc
    )
    assert name == "a%20b" and date.time() == datetime.time(0)
    assert datetime.timedelta(days=7) < date - head["LastModified"] <= datetime.timedelta(days=8)

    written = put(s3, versioned, "t2", b"x", Tagging="k=v")
    assert 'rule-id="tag"' in written["Expiration"], "the earlier rule counts"
    copied = s3.copy_object(
        Bucket=versioned, Key="t3", CopySource={"Bucket": versioned, "Key": "t2"}
    )
    assert 'rule-id="tag"' in copied["Expiration"]
    assert s3.get_object(Bucket=versioned, Key="t2")["Expiration"] == written["Expiration"]

    upload = {
        "Bucket": versioned,
        "Key": "t4",
        "UploadId": s3.create_multipart_upload(Bucket=versioned, Key="t4", Tagging="k=v")[
            "UploadId"
        ],
    }
    part = {"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=b"x")["ETag"]}
    completed = s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]})
    assert 'rule-id="tag"' in completed["Expiration"]
    assert "Expiration" not in s3.head_object(
        Bucket=versioned, Key="t2", VersionId=written["VersionId"]
    )
    assert "Expiration" not in put(s3, versioned, "other", b"x")


# Expiry


def test_only_what_a_rule_names_expires(short_day_server):
    s3, bucket = make_bucket(short_day_server)
    for key in ("tmp/a", "tmp/b", "keep", "tmp"):
        put(s3, bucket, key, b"12345")
    put(s3, bucket, "tagged", b"1", Tagging="k=v&l=w")
    put(s3, bucket, "tagged-otherwise", b"1", Tagging="k=w")
    put(s3, bucket, "large", bytes(2000))

    past = datetime.datetime(2015, 1, 1, tzinfo=datetime.timezone.utc)
    future = datetime.datetime(2100, 1, 1, tzinfo=datetime.timezone.utc)
    set_rules(
        s3,
        bucket,
        expire(1, ID="1", Filter={"Prefix": "tmp/"}),
        rule(ID="2", Filter={"Tag": {"Key": "k", "Value": "v"}}, Expiration={"Date": past}),
        expire(1, ID="3", Filter={"ObjectSizeGreaterThan": 1000}),
        rule(ID="4", Expiration={"Date": future}),
        expire(1, ID="5", Status="Disabled"),
    )

    kept = ["keep", "tagged-otherwise", "tmp"]
    wait_until("the objects to expire", lambda: keys_of(s3, bucket) == kept)
    # A later object proves that the worker has been here again.
    put(s3, bucket, "tmp/c", b"x")
    wait_until("another one to expire", lambda: keys_of(s3, bucket) == kept)


@pytest.mark.slow
def test_a_versioned_object_is_hidden_and_its_versions_are_kept_by_number(short_day_server):
    s3, bucket = make_bucket(short_day_server, "Enabled")
    for body in (b"1", b"2", b"3", b"4"):
        put(s3, bucket, "k", body)

    set_rules(
        s3,
        bucket,
        rule(NoncurrentVersionExpiration={"NoncurrentDays": 1, "NewerNoncurrentVersions": 2}),
    )
    wait_until(
        "the oldest version to go", lambda: versions_of(s3, bucket) == (etags(b"4", b"3", b"2"), 0)
    )

    set_rules(
        s3,
        bucket,
        expire(1, NoncurrentVersionExpiration={"NoncurrentDays": 1, "NewerNoncurrentVersions": 1}),
    )
    wait_until("the object to be hidden", lambda: versions_of(s3, bucket) == (etags(b"4"), 1))
    assert refusal(s3.get_object, Bucket=bucket, Key="k") == (404, "NoSuchKey")

    set_rules(
        s3,
        bucket,
        rule(
            Expiration={"ExpiredObjectDeleteMarker": True},
            NoncurrentVersionExpiration={"NoncurrentDays": 1},
        ),
    )
    wait_until("nothing to be left", lambda: versions_of(s3, bucket) == ([], 0))
    s3.delete_bucket(Bucket=bucket)


@pytest.mark.slow
def test_a_delete_marker_above_a_version_stays(short_day_server):
    s3, bucket = make_bucket(short_day_server, "Enabled")
    put(s3, bucket, "hidden", b"x")
    s3.delete_object(Bucket=bucket, Key="hidden")
    s3.delete_object(Bucket=bucket, Key="lone")
    set_rules(s3, bucket, rule(Expiration={"ExpiredObjectDeleteMarker": True}))
    wait_until("the lone marker to go", lambda: versions_of(s3, bucket) == (etags(b"x"), 1))
    assert keys_of(s3, bucket) == []


@pytest.mark.slow
def test_locked_versions_stay_until_they_are_free(short_day_server):
    s3, bucket = make_bucket(short_day_server, ObjectLockEnabledForBucket=True)
    held = put(s3, bucket, "k", b"held", ObjectLockLegalHoldStatus="ON")["VersionId"]
    put(s3, bucket, "k", b"free")
    put(s3, bucket, "k", b"current")
    set_rules(s3, bucket, rule(NoncurrentVersionExpiration={"NoncurrentDays": 1}))
    wait_until(
        "the free version to go", lambda: versions_of(s3, bucket) == (etags(b"current", b"held"), 0)
    )
    s3.put_object_legal_hold(Bucket=bucket, Key="k", VersionId=held, LegalHold={"Status": "OFF"})
    wait_until("the other one to go", lambda: versions_of(s3, bucket) == (etags(b"current"), 0))


@pytest.mark.slow
def test_unfinished_uploads_are_aborted(short_day_server):
    s3, bucket = make_bucket(short_day_server)
    uploads = {
        key: s3.create_multipart_upload(Bucket=bucket, Key=key)["UploadId"]
        for key in ("a/1", "b/1")
    }
    s3.upload_part(Bucket=bucket, Key="a/1", UploadId=uploads["a/1"], PartNumber=1, Body=b"x")
    set_rules(
        s3,
        bucket,
        rule(Filter={"Prefix": "a/"}, AbortIncompleteMultipartUpload={"DaysAfterInitiation": 1}),
    )
    left = lambda: [
        upload["Key"] for upload in s3.list_multipart_uploads(Bucket=bucket).get("Uploads", [])
    ]
    wait_until("the upload to go", lambda: left() == ["b/1"])
    assert refusal(s3.list_parts, Bucket=bucket, Key="a/1", UploadId=uploads["a/1"]) == (
        404,
        "NoSuchUpload",
    )


@pytest.mark.slow
def test_versions_move_to_other_storage_classes_and_stay_the_same(short_day_server):
    s3, bucket = make_bucket(short_day_server, "Enabled")
    body = bytes(128 << 10)
    for key, data in (("k", b"1" + body), ("k", body), ("small", body[1:])):
        put(s3, bucket, key, data, Metadata={"colour": "blue"})
    before = s3.head_object(Bucket=bucket, Key="k")
    counts = lambda: json.loads(operate(short_day_server, "--json", "lifecycle", "status"))[
        "removed"
    ]
    moved = lambda: (counts().get("moved", 0), counts().get("moved_bytes", 0))
    number, size = moved()

    set_rules(
        s3,
        bucket,
        rule(
            Transitions=[{"Days": 1, "StorageClass": "GLACIER_IR"}],
            NoncurrentVersionTransitions=[{"NoncurrentDays": 1, "StorageClass": "ONEZONE_IA"}],
        ),
    )
    classes = lambda: [
        (entry["Key"], entry["StorageClass"])
        for entry in s3.list_object_versions(Bucket=bucket)["Versions"]
    ]
    wait_until(
        "the versions to move",
        lambda: classes() == [("k", "GLACIER_IR"), ("k", "ONEZONE_IA"), ("small", "STANDARD")],
    )
    assert [entry["StorageClass"] for entry in s3.list_objects_v2(Bucket=bucket)["Contents"]] == [
        "GLACIER_IR",
        "STANDARD",
    ]

    after = s3.get_object(Bucket=bucket, Key="k")
    assert after["StorageClass"] == "GLACIER_IR" and after["Body"].read() == body
    for field in ("ETag", "LastModified", "VersionId", "Metadata"):
        assert after[field] == before[field]
    # A step is counted when it has ended.
    wait_until("the status to tell it", lambda: moved() == (number + 2, size + 2 * len(body) + 1))


@pytest.mark.slow
def test_operators_pause_rules_over_a_restart(make_server):
    server = make_server(SHORT_DAYS).start()
    s3, bucket = make_bucket(server)
    operate(server, "lifecycle", "pause")
    put(s3, bucket, "k", b"x")
    set_rules(s3, bucket, expire(1))
    server.stop()
    server.start()
    s3 = client_of(server)
    later = time.monotonic() + 3 * DAY_S
    wait_until("some days to pass", lambda: time.monotonic() > later)
    assert keys_of(s3, bucket) == ["k"]
    assert "paused by an operator" in operate(server, "lifecycle", "status")
    operate(server, "lifecycle", "resume")
    wait_until("the object to expire", lambda: keys_of(s3, bucket) == [])


@pytest.mark.slow
def test_a_pause_stops_what_is_under_way(make_server):
    server = make_server(SHORT_DAYS).start()
    s3, bucket = make_bucket(server)
    for number in range(1000):
        put(s3, bucket, f"{number:03}", b"x")
    root = Caller(server)
    set_rules(s3, bucket, expire(1))

    # The whole scan takes less time than a full listing or the start of a command.
    first_key = lambda: s3.list_objects_v2(Bucket=bucket, MaxKeys=1)["Contents"][0]["Key"]
    wait_until("some to expire", lambda: first_key() != "000", pause_s=0)
    root.operate("PUT", "lifecycle/paused", {"is_paused": True})
    left = keys_of(s3, bucket)
    later = time.monotonic() + 2 * DAY_S
    wait_until("some days to pass", lambda: time.monotonic() > later)
    assert left and keys_of(s3, bucket) == left
    operate(server, "lifecycle", "resume")
    wait_until("the rest to expire", lambda: keys_of(s3, bucket) == [])


@pytest.mark.slow
def test_a_restart_in_the_middle_loses_nothing(make_server):
    server = make_server(SHORT_DAYS).start()
    s3, bucket = make_bucket(server, "Enabled")
    for number in range(300):
        put(s3, bucket, f"{'old' if number % 2 else 'new'}/{number:03}", b"x")
    set_rules(s3, bucket, expire(1, Filter={"Prefix": "old/"}))
    wait_until("some to expire", lambda: len(keys_of(s3, bucket)) < 300)
    server.kill()
    server.start()
    s3 = client_of(server)
    wait_until("the rest to expire", lambda: keys_of(s3, bucket, Prefix="old/") == [])
    assert len(keys_of(s3, bucket)) == 150
    versions, markers = versions_of(s3, bucket)
    assert (len(versions), markers) == (300, 150), "each expired object got one delete marker"


def operate(server, *words):
    done = subprocess.run(
        [servers.binary(), "admin", *server.operated_by(), *words],
        capture_output=True,
        text=True,
        timeout=120,
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.mark.slow
def test_operators_see_what_rules_would_remove_and_what_they_removed(short_day_server, tmp_path):
    s3, bucket = make_bucket(short_day_server)
    for number in range(5):
        put(s3, bucket, f"tmp/{number}", bytes(1000))
    put(s3, bucket, "keep", b"x")

    file = tmp_path / "rules.json"
    cold = rule(
        ID="cold",
        Filter={"ObjectSizeGreaterThan": 999},
        Transitions=[{"Days": 10, "StorageClass": "GLACIER_IR"}],
    )
    file.write_text(
        json.dumps(
            {
                "Rules": [
                    expire(20, ID="soon", Filter={"Prefix": "tmp/"}),
                    expire(40, ID="late"),
                    cold,
                ]
            }
        )
    )

    preview = json.loads(
        operate(short_day_server, "--json", "lifecycle", "preview", bucket, "--rules", str(file))
    )
    soon, late, cold = preview["rules"]
    assert (soon["in_30_days"]["objects"], soon["in_30_days"]["object_bytes"]) == (5, 5000)
    assert late["in_30_days"]["objects"] == 0
    assert (cold["in_30_days"]["moved"], cold["examples"][0]["class"]) == (5, "GLACIER_IR")
    assert {example["key"] for example in soon["examples"]} <= {
        f"tmp/{number}" for number in range(5)
    }
    assert len(keys_of(s3, bucket)) == 6, "a preview changes nothing"
    assert "soon" in operate(short_day_server, "lifecycle", "preview", bucket, "--rules", str(file))

    removed = lambda: json.loads(operate(short_day_server, "--json", "lifecycle", "status"))[
        "removed"
    ]["objects"]
    before = removed()
    set_rules(s3, bucket, expire(1, Filter={"Prefix": "tmp/"}))
    wait_until("the status to tell it", lambda: removed() >= before + 5)
    assert "OBJECTS ARE DELETED EARLY" in operate(short_day_server, "lifecycle", "status")
