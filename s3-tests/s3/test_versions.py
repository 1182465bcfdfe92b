"""Versions and delete markers. The expected answers are those that LocalStack recorded of
Amazon.
"""

import concurrent.futures
import urllib.parse

import pytest

from harness.clients import (
    WAYS_TO_PUT,
    body_of,
    client_of,
    error_of,
    fresh_name,
    keys_of,
    pattern,
    put,
    put_by_copy,
    refusal,
    set_versioning,
)
from harness.damage import find_on_disk
from harness.server import SMALL_SIZES
from harness.waiting import wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.coded]

# Operations on an object with their arguments, and their answer if the object is deleted.
OPERATIONS = {
    "get_object": ({}, (404, "NoSuchKey")),
    "head_object": ({}, (404, "404")),
    "get_object_attributes": ({"ObjectAttributes": ["ETag"]}, (404, "NoSuchKey")),
    "get_object_acl": ({}, (404, "NoSuchKey")),
    "put_object_acl": ({"ACL": "bucket-owner-full-control"}, (405, "MethodNotAllowed")),
    "get_object_tagging": ({}, (405, "MethodNotAllowed")),
    "put_object_tagging": ({"Tagging": {"TagSet": []}}, (405, "MethodNotAllowed")),
    "delete_object_tagging": ({}, (405, "MethodNotAllowed")),
}


def put_all(s3, bucket, *bodies, key="k"):
    """Writes one version of a key after the other and returns their ids."""
    return [put(s3, bucket, key, body)["VersionId"] for body in bodies]


def ids_of(s3, bucket, kind="Versions"):
    return [entry["VersionId"] for entry in s3.list_object_versions(Bucket=bucket).get(kind, [])]


@pytest.mark.parametrize("name", OPERATIONS)
def test_each_operation_takes_a_version(s3, versioned, name):
    more, if_deleted = OPERATIONS[name]

    def call(**version):
        return getattr(s3, name)(Bucket=versioned, Key="k", **more, **version)

    def refused(status, code):
        """HEAD has no error document, so boto3 shows the status as the code."""
        return status, str(status) if name == "head_object" else code

    older, newer = put_all(s3, versioned, b"1", b"2")
    for words, version in (
        ({"VersionId": older}, older),
        ({"VersionId": newer}, newer),
        ({}, newer),
    ):
        # Answers about ACLs do not tell the version.
        assert call(**words).get("VersionId") == (None if "acl" in name else version)
    marker = s3.delete_object(Bucket=versioned, Key="k")["VersionId"]
    assert refusal(call) == if_deleted
    assert refusal(call, VersionId=marker) == refused(405, "MethodNotAllowed")
    s3.delete_object(Bucket=versioned, Key="k", VersionId=older)
    assert refusal(call, VersionId=older) == refused(404, "NoSuchVersion")
    for invalid in ("nonsense", f"{newer[:-4]}ABCD", ""):
        assert refusal(call, VersionId=invalid) == refused(400, "InvalidArgument"), invalid


def test_the_answer_about_a_delete_marker_names_it(s3, versioned):
    (version,) = put_all(s3, versioned, b"x")
    marker = s3.delete_object(Bucket=versioned, Key="k")["VersionId"]
    for call in (s3.get_object, s3.head_object):
        for named in ({}, {"VersionId": marker}):
            headers = error_of(call, Bucket=versioned, Key="k", **named)["ResponseMetadata"][
                "HTTPHeaders"
            ]
            assert (headers["x-amz-delete-marker"], headers["x-amz-version-id"]) == ("true", marker)
        assert headers["allow"] == "DELETE" and "last-modified" in headers

    error = error_of(s3.get_object, Bucket=versioned, Key="k", VersionId=marker)["Error"]
    assert (error["Method"], error["ResourceType"]) == ("GET", "DeleteMarker")

    s3.delete_object(Bucket=versioned, Key="k", VersionId=version)
    gone = error_of(s3.get_object, Bucket=versioned, Key="k", VersionId=version)
    assert (gone["Error"]["Key"], gone["Error"]["VersionId"]) == ("k", version)
    assert (
        not {"x-amz-delete-marker", "x-amz-version-id"}
        & gone["ResponseMetadata"]["HTTPHeaders"].keys()
    )


def test_a_deletion_adds_a_marker_or_removes_a_version(s3, versioned):
    def delete(**version):
        answer = s3.delete_object(Bucket=versioned, Key="k", **version)
        return answer.get("DeleteMarker"), answer.get("VersionId")

    first, second = put_all(s3, versioned, b"1", b"2")
    markers = [delete(), delete()]
    assert all(is_marker for is_marker, _ in markers)
    assert ids_of(s3, versioned, "DeleteMarkers") == [markers[1][1], markers[0][1]]
    assert keys_of(s3, versioned) == []
    for marker in markers:
        assert delete(VersionId=marker[1]) == marker
    # What was hidden is visible again, with each removal an older version.
    assert body_of(s3, versioned, "k") == b"2"
    for version, visible in ((second, ["k"]), (second, ["k"]), (first, [])):
        assert delete(VersionId=version) == (None, version)
        assert keys_of(s3, versioned) == visible
    assert refusal(delete, VersionId=f"{first[:-4]}ABCD") == (400, "InvalidArgument")
    assert s3.delete_object(Bucket=versioned, Key="never written")["DeleteMarker"]


def test_many_deletions_at_once_tell_the_same(s3, versioned):
    def delete(*objects):
        objects = [
            {"Key": key, **({"VersionId": version} if version else {})} for key, version in objects
        ]
        answer = s3.delete_objects(Bucket=versioned, Delete={"Objects": objects})
        return [
            sorted(answer.get(kind, []), key=lambda entry: entry["Key"])
            for kind in ("Deleted", "Errors")
        ]

    (version,) = put_all(s3, versioned, b"x")
    (one, other), _ = delete(("k", None), ("never written", None))
    marker = one["DeleteMarkerVersionId"]
    assert one == {"Key": "k", "DeleteMarker": True, "DeleteMarkerVersionId": marker}
    assert other["DeleteMarker"] and other["DeleteMarkerVersionId"] != marker
    assert delete(("k", marker)) == [[{**one, "VersionId": marker}], []]
    message = "The specified version does not exist."
    wrong = {"VersionId": "nonsense", "Code": "NoSuchVersion", "Message": message}
    assert delete(("a", "nonsense"), ("k", "nonsense")) == [
        [],
        [{"Key": "a", **wrong}, {"Key": "k", **wrong}],
    ]
    for _ in range(2):
        assert delete(("k", version)) == [[{"Key": "k", "VersionId": version}], []]


def test_a_thousand_keys_are_deleted_right_after_a_change(s3, bucket):
    put(s3, bucket, "0", b"x")
    set_versioning(s3, bucket, "Enabled")
    answer = s3.delete_objects(
        Bucket=bucket, Delete={"Objects": [{"Key": f"{number}"} for number in range(1000)]}
    )
    assert "Errors" not in answer, answer["Errors"][0]
    # The page has one object too.
    assert len(ids_of(s3, bucket, "DeleteMarkers")) == 999


def test_a_null_version_is_replaced_and_others_are_kept(s3, bucket):
    where = dict(Bucket=bucket, Key="k")
    put(s3, bucket, "k", b"before")
    assert "VersionId" not in s3.get_object(**where)
    assert refusal(s3.get_object, **where, VersionId="0" * 32) == (400, "InvalidArgument")
    set_versioning(s3, bucket, "Enabled")
    assert s3.get_object(**where)["VersionId"] == "null"
    (version,) = put_all(s3, bucket, b"enabled")
    assert body_of(s3, bucket, "k", VersionId="null") == b"before"

    set_versioning(s3, bucket, "Suspended")
    assert s3.get_object(**where)["VersionId"] == version
    for body in (b"suspended", b"again"):
        put(s3, bucket, "k", body)
        assert body_of(s3, bucket, "k") == body_of(s3, bucket, "k", VersionId="null") == body
        assert ids_of(s3, bucket) == ["null", version]
    # A delete marker takes its place too.
    for _ in range(2):
        deleted = s3.delete_object(**where)
        assert (deleted["DeleteMarker"], deleted["VersionId"]) == (True, "null")
        assert (ids_of(s3, bucket), ids_of(s3, bucket, "DeleteMarkers")) == ([version], ["null"])
    s3.delete_object(**where, VersionId="null")
    assert body_of(s3, bucket, "k") == b"enabled"
    assert refusal(s3.get_object, **where, VersionId="null") == (404, "NoSuchVersion")


@pytest.mark.parametrize("write", WAYS_TO_PUT)
def test_each_write_tells_its_version(s3, bucket, write):
    assert "VersionId" not in write(s3, bucket, "k", b"x")
    set_versioning(s3, bucket, "Enabled")
    version = write(s3, bucket, "k", b"x")["VersionId"]
    assert s3.head_object(Bucket=bucket, Key="k")["VersionId"] == version != "null"
    set_versioning(s3, bucket, "Suspended")
    # Only a copy tells the version `null`.
    assert write(s3, bucket, "k", b"x").get("VersionId") == (
        "null" if write is put_by_copy else None
    )
    assert s3.head_object(Bucket=bucket, Key="k")["VersionId"] == "null"


def test_a_copy_tells_its_version_right_after_a_change(s3, bucket):
    put(s3, bucket, "k", b"x")
    for status in ("Suspended", "Enabled"):
        set_versioning(s3, bucket, status)
        copied = s3.copy_object(Bucket=bucket, Key="copy", CopySource=f"{bucket}/k")
        assert copied.get("VersionId") == s3.head_object(Bucket=bucket, Key="copy")["VersionId"], (
            status
        )


@pytest.mark.parametrize("write", WAYS_TO_PUT)
def test_a_condition_takes_a_delete_marker_for_no_object(s3, versioned, write):
    write(s3, versioned, "k", b"old")
    etag = s3.head_object(Bucket=versioned, Key="k")["ETag"]
    for condition in ({"IfNoneMatch": "*"}, {"IfMatch": '"0"'}):
        assert refusal(write, s3, versioned, "k", b"new", **condition) == (
            412,
            "PreconditionFailed",
        )
    s3.delete_object(Bucket=versioned, Key="k")
    assert refusal(write, s3, versioned, "k", b"new", IfMatch=etag) == (404, "NoSuchKey")
    write(s3, versioned, "k", b"new", IfNoneMatch="*")
    assert body_of(s3, versioned, "k") == b"new"


def test_a_conditional_deletion_is_about_the_visible_object(s3, versioned):
    """As probes of Amazon answered in localstack#13894."""
    where = dict(Bucket=versioned, Key="k")
    written = put(s3, versioned, "k", b"x")
    assert refusal(s3.delete_object, **where, IfMatch='"0"') == (412, "PreconditionFailed")
    s3.delete_object(**where, IfMatch=written["ETag"])
    assert refusal(s3.delete_object, **where, IfMatch=written["ETag"]) == (404, "NoSuchKey")
    named = dict(VersionId=written["VersionId"], IfMatch=written["ETag"])
    # Amazon answers 501 to a condition about a named version.
    assert refusal(s3.delete_object, **where, **named | {"IfMatch": '"0"'}) == (
        412,
        "PreconditionFailed",
    )
    assert body_of(s3, versioned, "k", VersionId=written["VersionId"]) == b"x"
    s3.delete_object(**where, **named)


def test_a_copy_reads_any_version(s3, versioned):
    upload = s3.create_multipart_upload(Bucket=versioned, Key="copy")["UploadId"]
    part = dict(UploadId=upload, PartNumber=1)

    def source(**version):
        return dict(
            Bucket=versioned, Key="copy", CopySource={"Bucket": versioned, "Key": "k", **version}
        )

    old, new = put_all(s3, versioned, b"old", b"new")
    for named, version, body in (({"VersionId": old}, old, b"old"), ({}, new, b"new")):
        copied = s3.copy_object(**source(**named))
        assert copied["CopySourceVersionId"] == version
        assert body_of(s3, versioned, "copy", VersionId=copied["VersionId"]) == body
        assert s3.upload_part_copy(**source(**named), **part)["CopySourceVersionId"] == version

    marker = s3.delete_object(Bucket=versioned, Key="k")["VersionId"]
    s3.delete_object(Bucket=versioned, Key="k", VersionId=old)
    for call, more in ((s3.copy_object, {}), (s3.upload_part_copy, part)):
        assert refusal(call, **source(), **more) == (404, "NoSuchKey")
        for version, answer in (
            (marker, (400, "InvalidRequest")),
            (old, (404, "NoSuchVersion")),
            ("nonsense", (400, "InvalidArgument")),
        ):
            assert refusal(call, **source(VersionId=version), **more) == answer


def test_versions_share_bytes_until_the_last_is_removed(make_server):
    """A copy of an old version onto its key brings it back. Both have the same bytes, and either
    can go first.
    """
    server = make_server(SMALL_SIZES).start()
    s3 = client_of(server)
    s3.create_bucket(Bucket="box")
    set_versioning(s3, "box", "Enabled")
    shared, other = pattern(100_000, seed=1), pattern(100_000, seed=2)
    old, new = put_all(s3, "box", shared, other)
    source = {"Bucket": "box", "Key": "k", "VersionId": old}
    restored = s3.copy_object(Bucket="box", Key="k", CopySource=source)["VersionId"]

    def is_freed(body):
        return not list(find_on_disk(server, body[:64]))

    for version in (old, new):
        s3.delete_object(Bucket="box", Key="k", VersionId=version)
    wait_until("the bytes of the other version are freed", lambda: is_freed(other))
    server.kill()
    server.start()
    s3 = client_of(server)
    assert ids_of(s3, "box") == [restored], "an id is valid for ever"
    assert body_of(s3, "box", "k", VersionId=restored) == shared
    s3.delete_object(Bucket="box", Key="k", VersionId=restored)
    wait_until("the shared bytes are freed", lambda: is_freed(shared))
    server.stop()


def test_writers_at_once_add_a_version_each(s3, versioned):
    where = dict(Bucket=versioned, Key="k")
    with concurrent.futures.ThreadPoolExecutor(8) as pool:
        written = list(
            pool.map(lambda number: put_all(s3, versioned, f"{number}".encode())[0], range(24))
        )
        assert sorted(written) == sorted(ids_of(s3, versioned))
        # Whoever comes second to remove a version is told the same.
        removed = list(
            pool.map(
                lambda version: s3.delete_object(**where, VersionId=version)["VersionId"],
                written * 2,
            )
        )
    assert removed == written * 2
    assert ids_of(s3, versioned) == ids_of(s3, versioned, "DeleteMarkers") == []


def test_a_bucket_with_any_version_is_not_empty(s3, versioned):
    (version,) = put_all(s3, versioned, b"x")
    marker = s3.delete_object(Bucket=versioned, Key="k")["VersionId"]
    for left in (version, marker):
        assert refusal(s3.delete_bucket, Bucket=versioned) == (409, "BucketNotEmpty")
        s3.delete_object(Bucket=versioned, Key="k", VersionId=left)
    s3.delete_bucket(Bucket=versioned)


def test_versioning_is_unset_enabled_or_suspended(s3, bucket):
    assert "Status" not in s3.get_bucket_versioning(Bucket=bucket)
    for status in ("Suspended", "Enabled", "Suspended"):
        set_versioning(s3, bucket, status)
        assert s3.get_bucket_versioning(Bucket=bucket)["Status"] == status
    assert refusal(s3.get_bucket_versioning, Bucket="no-such-bucket-x") == (404, "NoSuchBucket")
    assert refusal(set_versioning, s3, "no-such-bucket-x", "Enabled") == (404, "NoSuchBucket")


@pytest.fixture(scope="module")
def tree(s3):
    """A bucket with versions, delete markers and `null` versions, and its entries in listing
    order.
    """
    bucket = fresh_name()
    s3.create_bucket(Bucket=bucket)

    history = {}
    for status, steps in (
        (None, "a a/1 b"),
        ("Enabled", "a -a a a a/1 a/2/x -a/2/x b ü+% -ü+% -never a/3"),
        ("Suspended", "a a -b a/2/y a/1 -a/1 a/1"),
        ("Enabled", "a a/2/x b -a/3"),
    ):
        if status:
            set_versioning(s3, bucket, status)
        for step in steps.split():
            key = step.removeprefix("-")
            write, kind = (
                (s3.put_object, "Version") if step == key else (s3.delete_object, "DeleteMarker")
            )
            version = write(Bucket=bucket, Key=key).get("VersionId", "null")
            # A new version `null` takes the place of the old one.
            older = [entry for entry in history.get(key, []) if entry[0] != version]
            history[key] = [(version, kind), *older]

    entries = []
    for key in sorted(history, key=str.encode):
        entries += [(key, *version, number == 0) for number, version in enumerate(history[key])]
    return bucket, entries


def folded(entries, prefix, delimiter):
    """Returns the entries with this prefix. Those with a common prefix up to the delimiter are
    one.
    """
    result = []
    for entry in entries:
        key = entry[0]
        at = key.find(delimiter, len(prefix)) if delimiter else -1
        entry = entry if at < 0 else (key[: at + len(delimiter)],)
        if key.startswith(prefix) and entry not in result:
            result.append(entry)
    return result


def pages(raw, bucket, query):
    """Yields the entries of each page as they are in `tree`, and goes on at the markers that a page
    names.
    """
    markers = {}
    while True:
        words = urllib.parse.urlencode(
            {"versions": "", **query, **markers}, safe="", quote_via=urllib.parse.quote
        )
        root = raw.request("GET", f"/{bucket}?{words}").xml()

        entries = []
        for element in root:
            kind = element.tag.rpartition("}")[2]
            if kind in ("Version", "DeleteMarker"):
                key, version, latest = (
                    element.findtext(f"{{*}}{name}") for name in ("Key", "VersionId", "IsLatest")
                )
                entries.append((key, version, kind, latest == "true"))
            elif kind == "CommonPrefixes":
                entries.append((element.findtext("{*}Prefix"),))
        # Common prefixes come last in a page. The sort is stable, so the versions of a key keep
        # their order.
        entries.sort(key=lambda entry: entry[0].encode())
        yield entries

        if root.findtext("{*}IsTruncated") == "false":
            return
        names = {"key-marker": "NextKeyMarker", "version-id-marker": "NextVersionIdMarker"}
        markers = {name: root.findtext(f"{{*}}{element}") for name, element in names.items()}
        markers = {name: text for name, text in markers.items() if text is not None}
        assert tuple(markers.values()) == entries[-1][:2], "a page ends where the next one goes on"


@pytest.mark.parametrize(
    ("prefix", "delimiter"),
    [
        ("", ""),
        ("a", ""),
        ("a/", ""),
        ("", "/"),
        ("a/", "/"),
        ("a/2", "/"),
        ("", "a"),
        ("none", ""),
    ],
)
def test_pages_of_any_size_leave_nothing_out(raw, tree, prefix, delimiter):
    bucket, entries = tree
    wanted = folded(entries, prefix, delimiter)
    for size in range(1, len(wanted) + 2):
        listed = list(
            pages(raw, bucket, {"prefix": prefix, "delimiter": delimiter, "max-keys": size})
        )
        assert [entry for page in listed for entry in page] == wanted, size
        assert all(len(page) == size for page in listed[:-1]), size
        assert listed[-1] or not wanted, size


def test_a_key_marker_alone_passes_over_its_key(raw, s3, tree):
    bucket, entries = tree
    for marker in ("", "A", "a", "a/", "a/2/x", "b", "never", "~"):
        (page,) = pages(raw, bucket, {"key-marker": marker})
        assert page == [entry for entry in entries if entry[0].encode() > marker.encode()], marker
    # boto3 asks for encoded keys and decodes the markers too.
    listed = s3.get_paginator("list_object_versions").paginate(
        Bucket=bucket, PaginationConfig={"PageSize": 1}
    )
    keys = [
        entry["Key"]
        for page in listed
        for entry in page.get("Versions", []) + page.get("DeleteMarkers", [])
    ]
    assert keys == [entry[0] for entry in entries]


def test_a_listing_goes_on_after_a_version_that_was_removed(s3, versioned):
    newest, second, third, oldest = reversed(put_all(s3, versioned, b"1", b"2", b"3", b"4"))

    def rest():
        page = s3.list_object_versions(Bucket=versioned, KeyMarker="k", VersionIdMarker=second)
        return [(entry["VersionId"], entry["IsLatest"]) for entry in page["Versions"]]

    assert rest() == [(third, False), (oldest, False)]
    s3.delete_object(Bucket=versioned, Key="k", VersionId=second)
    assert rest() == [(third, False), (oldest, False)]
    s3.delete_object(Bucket=versioned, Key="k", VersionId=newest)
    assert rest() == [(third, True), (oldest, False)]


def test_an_entry_describes_its_version(s3, versioned):
    put_all(s3, versioned, b"1", b"22")
    s3.delete_object(Bucket=versioned, Key="k")
    page = s3.list_object_versions(Bucket=versioned)
    for entry in page["Versions"]:
        head = s3.head_object(Bucket=versioned, Key="k", VersionId=entry["VersionId"])
        assert (entry["Size"], entry["ETag"]) == (head["ContentLength"], head["ETag"])
        assert (entry["LastModified"], entry["StorageClass"]) == (head["LastModified"], "STANDARD")
    owner = s3.list_buckets()["Owner"]["ID"]
    assert [entry["Owner"]["ID"] for entry in page["Versions"] + page["DeleteMarkers"]] == [
        owner
    ] * 3
    assert page["DeleteMarkers"][0]["LastModified"] >= entry["LastModified"]


def test_a_version_marker_needs_a_key_marker_and_a_valid_id(s3, versioned):
    (version,) = put_all(s3, versioned, b"x")
    for markers in (
        {"VersionIdMarker": version},
        {"KeyMarker": "k", "VersionIdMarker": "nonsense"},
    ):
        assert refusal(s3.list_object_versions, Bucket=versioned, **markers) == (
            400,
            "InvalidArgument",
        )
