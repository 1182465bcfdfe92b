"""Tags of objects and buckets. The expected answers are those that LocalStack recorded of
Amazon.
"""

import pytest

from harness.checksums import md5
from harness.clients import WAYS_TO_PUT, fresh_name, keys_of, put, refusal

pytestmark = pytest.mark.cluster

INVALID = (400, "InvalidTag")
MALFORMED = (400, "MalformedXML")


def tags_of(s3, bucket, key="k", **version):
    tags = s3.get_object_tagging(Bucket=bucket, Key=key, **version)["TagSet"]
    return {tag["Key"]: tag["Value"] for tag in tags}


def set_tags(s3, bucket, tags, key="k", **version):
    tags = {"TagSet": [{"Key": name, "Value": value} for name, value in tags.items()]}
    return s3.put_object_tagging(Bucket=bucket, Key=key, Tagging=tags, **version)


@pytest.mark.parametrize("write", WAYS_TO_PUT)
def test_a_write_brings_tags_in_a_header(s3, bucket, write):
    for text, tags in (
        ("tag1=tag1&tag2=tag2&tag=", {"tag1": "tag1", "tag2": "tag2", "tag": ""}),
        ("wrongquery&wrongagain", {"wrongquery": "", "wrongagain": ""}),
        ("key1&&&key2", {"key1": "", "key2": ""}),
        ("a%20b+c=%C3%BC%2B%2F%3D%3A%40", {"a b c": "ü+/=:@"}),
        ("", {}),
    ):
        write(s3, bucket, "k", b"x", Tagging=text)
        assert tags_of(s3, bucket) == tags, text
        assert s3.head_object(Bucket=bucket, Key="k").get("TagCount", 0) == len(tags)
    write(s3, bucket, "k", b"x", Tagging="a=b")
    # An overwrite replaces the tags too.
    write(s3, bucket, "k", b"x")
    assert tags_of(s3, bucket) == {}


@pytest.mark.parametrize(
    ("text", "codes"),
    [
        ("a=1&a=2", ["InvalidArgument"]),
        ("key1=val1,key2=val2", ["InvalidArgument"]),
        # Of these it is only known that Amazon refuses them.
        ("aws:a=b", ["InvalidArgument", "InvalidTag"]),
        ("&".join(f"k{number}=" for number in range(11)), ["BadRequest", "InvalidTag"]),
    ],
)
def test_a_wrong_header_stores_nothing(raw, s3, bucket, text, codes):
    put(s3, bucket, "source", b"x")
    tags = ("x-amz-tagging", text)
    copy = [("x-amz-copy-source", f"{bucket}/source"), ("x-amz-tagging-directive", "REPLACE")]
    for request in (
        ("PUT", f"/{bucket}/k", [tags], b"x"),
        ("PUT", f"/{bucket}/k", [tags, *copy]),
        ("POST", f"/{bucket}/k?uploads=", [tags]),
    ):
        answer = raw.request(*request)
        assert answer.status == 400 and answer.code in codes, (request, answer)
    assert keys_of(s3, bucket) == ["source"]
    assert "Uploads" not in s3.list_multipart_uploads(Bucket=bucket)


def test_tags_are_replaced_as_a_whole(s3, bucket):
    put(s3, bucket, "k", b"x")
    assert tags_of(s3, bucket) == {}
    for tags in ({"tag1": "tag1", "tag2": ""}, {"tag3": "tag3"}, {}, {"tag4": "4"}):
        set_tags(s3, bucket, tags)
        assert tags_of(s3, bucket) == tags
        for call in (s3.head_object, s3.get_object):
            assert call(Bucket=bucket, Key="k").get("TagCount") == (len(tags) or None)
    s3.delete_object_tagging(Bucket=bucket, Key="k")
    assert tags_of(s3, bucket) == {}


def test_each_version_has_its_own_tags(s3, versioned):
    first = put(s3, versioned, "k", b"1", Tagging="a=1")["VersionId"]
    second = put(s3, versioned, "k", b"2")["VersionId"]
    assert set_tags(s3, versioned, {"b": "2"})["VersionId"] == second
    assert tags_of(s3, versioned, VersionId=first) == {"a": "1"}
    assert set_tags(s3, versioned, {"c": "3"}, VersionId=first)["VersionId"] == first
    assert tags_of(s3, versioned) == {"b": "2"}
    s3.delete_object_tagging(Bucket=versioned, Key="k")
    assert (tags_of(s3, versioned), tags_of(s3, versioned, VersionId=first)) == ({}, {"c": "3"})
    versions = s3.list_object_versions(Bucket=versioned)["Versions"]
    assert [entry["VersionId"] for entry in versions] == [second, first], "tags make no version"


@pytest.mark.parametrize(
    "directive", [{}, {"TaggingDirective": "COPY"}, {"TaggingDirective": "REPLACE"}]
)
def test_a_copy_has_the_tags_of_its_source_or_new_ones(s3, versioned, directive):
    old = put(s3, versioned, "k", b"1", Tagging="key1=old")["VersionId"]
    put(s3, versioned, "k", b"2", Tagging="key1=new")
    for version, kept in (({"VersionId": old}, {"key1": "old"}), ({}, {"key1": "new"})):
        for given, replaced in (({"Tagging": "key2=2"}, {"key2": "2"}), ({}, {})):
            source = {"Bucket": versioned, "Key": "k", **version}
            s3.copy_object(Bucket=versioned, Key="copy", CopySource=source, **given, **directive)
            expected = replaced if "REPLACE" in directive.values() else kept
            assert tags_of(s3, versioned, "copy") == expected, (version, given)


def test_tags_need_an_object(s3, bucket):
    for call, more in (
        (s3.get_object_tagging, {}),
        (s3.put_object_tagging, {"Tagging": {"TagSet": []}}),
        (s3.delete_object_tagging, {}),
    ):
        assert refusal(call, Bucket="no-such-bucket-x", Key="k", **more) == (404, "NoSuchBucket")
        assert refusal(call, Bucket=bucket, Key="absent", **more) == (404, "NoSuchKey")


def tag(key, value=""):
    return f"<Tag><Key>{key}</Key><Value>{value}</Value></Tag>"


def put_document(raw, path, text):
    body = f"<Tagging>{text}</Tagging>".encode()
    answer = raw.request("PUT", f"{path}?tagging=", [("Content-MD5", md5(body))], body)
    return answer.status, answer.code


@pytest.mark.parametrize(("target", "count_max"), [("/k", 10), ("", 50)])
def test_objects_and_buckets_differ_only_in_the_number_of_tags(raw, s3, bucket, target, count_max):
    put(s3, bucket, "k", b"x")
    path = f"/{bucket}{target}"
    # Lengths are counted in characters.
    largest = "".join(tag(f"{number:02}" + "ü" * 126, "é" * 256) for number in range(count_max))
    assert put_document(raw, path, f"<TagSet>{largest}</TagSet>")[0] in (200, 204)
    for tags, answer in (
        (tag("k" * 129), INVALID),
        (tag("k", "v" * 257), INVALID),
        (tag("Key1", "Val1") * 2, INVALID),
        (tag("Key1,Key2", "Val1"), INVALID),
        (tag("Key1", "Val1,Val2"), INVALID),
        (tag("aws:prefixed", "Val1"), INVALID),
        ("<Tag><Value>Val1</Value></Tag>", MALFORMED),
        ("<Tag><Key>Key1</Key></Tag>", MALFORMED),
        # boto3#1213 shows this code.
        ("".join(tag(f"k{number}") for number in range(count_max + 1)), (400, "BadRequest")),
    ):
        assert put_document(raw, path, f"<TagSet>{tags}</TagSet>") == answer, tags
    assert raw.request("GET", f"{path}?tagging=").body.count(b"<Tag>") == count_max


@pytest.mark.parametrize(("target", "answer"), [("/k", (200, None)), ("", (404, "NoSuchTagSet"))])
def test_an_empty_document_deletes_all_tags(raw, s3, bucket, target, answer):
    put(s3, bucket, "k", b"x")
    path = f"/{bucket}{target}"
    for empty in ("<TagSet/>", ""):
        for text in (f"<TagSet>{tag('a')}</TagSet>", empty):
            assert put_document(raw, path, text)[0] in (200, 204), text
        read = raw.request("GET", f"{path}?tagging=")
        assert (read.status, read.code) == answer, empty
        assert b"<Tag>" not in read.body


def test_a_bucket_can_be_created_with_tags(s3):
    """Terraform has done so since version 6.23 of its provider."""
    bucket = fresh_name()

    def create(*tags):
        tags = [{"Key": key, "Value": "1"} for key in tags]
        s3.create_bucket(Bucket=bucket, CreateBucketConfiguration={"Tags": tags} if tags else {})

    create("a")
    for other in ("a", "b"):
        assert refusal(create, other) == (409, "BucketAlreadyOwnedByYou")
    create()
    assert s3.get_bucket_tagging(Bucket=bucket)["TagSet"] == [{"Key": "a", "Value": "1"}]
