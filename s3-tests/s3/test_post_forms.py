"""Uploads by browsers: a form whose signature covers a policy."""

import base64
import hmac
import json

import pytest

from harness.checksums import md5
from harness.clients import body_of, client_of, keys_of
from harness.forms import BOUNDARY, form, post
from harness.server import ROOT_ACCESS_KEY, ROOT_SECRET_KEY


def signed(server, bucket, key, fields=(), conditions=(), version="s3v4"):
    client = client_of(server, signature_version=version)
    made = client.generate_presigned_post(
        bucket,
        key,
        Fields=dict(fields),
        Conditions=[*({name: value} for name, value in fields), *conditions],
    )
    return list(made["fields"].items())


@pytest.mark.parametrize("version", ["s3v4", "s3"])
def test_a_form_made_by_boto3_uploads_a_file(server, raw, s3, bucket, version):
    tagging = "<Tagging><TagSet><Tag><Key>a</Key><Value>b c</Value></Tag></TagSet></Tagging>"
    fields = [
        ("Content-Type", "text/plain"),
        ("x-amz-meta-who", "me"),
        ("tagging", tagging),
        ("acl", "private"),
    ]
    big = bytes(range(256)) * 4096 + b"\r\n--" + BOUNDARY[:-1].encode() + b"\r\n"
    for file in (b"", b"hello", big):
        answer = post(
            raw,
            bucket,
            form(signed(server, bucket, "dir/${filename}", fields, version=version), file),
        )
        assert (answer.status, answer.header("location")) == (
            204,
            f"http://{raw.host}/{bucket}/dir/a.txt",
        ), answer
        found = s3.get_object(Bucket=bucket, Key="dir/a.txt")
        assert found["Body"].read() == file
        assert (found["ContentType"], found["Metadata"], found["ETag"]) == (
            "text/plain",
            {"who": "me"},
            answer.header("etag"),
        )
    assert s3.get_object_tagging(Bucket=bucket, Key="dir/a.txt")["TagSet"] == [
        {"Key": "a", "Value": "b c"}
    ]


def test_the_name_of_the_file_is_put_into_every_field(server, raw, s3, bucket):
    disposition = ("Content-Disposition", 'attachment; filename="${filename}"')
    fields = signed(server, bucket, "k", [disposition], [["starts-with", "$x-amz-meta-name", "a."]])
    named = [*fields, ("x-amz-meta-name", "${filename}")]
    assert post(raw, bucket, form(named)).status == 204
    head = s3.head_object(Bucket=bucket, Key="k")
    assert (head["ContentDisposition"], head["Metadata"]) == (
        'attachment; filename="a.txt"',
        {"name": "a.txt"},
    )

    assert post(raw, bucket, form(named, file_name="b.txt")).code == "AccessDenied"
    repeated = [*named, ("x-ignore-me", "${filename}" * 500)]
    assert post(raw, bucket, form(repeated, file_name="a." * 500)).code == "InvalidArgument"


@pytest.mark.parametrize("year, comma", [(2999, ",\n"), (9999, "")])
def test_a_policy_written_by_hand(raw, bucket, year, comma):
    text = '{"expiration": "%d-12-31T23:59:59Z", "conditions": [{"bucket": "%s"}, {"key": "k"}%s]}'
    policy = base64.b64encode((text % (year, bucket, comma)).encode())
    signature = base64.b64encode(hmac.digest(ROOT_SECRET_KEY.encode(), policy, "sha1")).decode()
    fields = [
        ("key", "k"),
        ("AWSAccessKeyId", ROOT_ACCESS_KEY),
        ("policy", policy.decode()),
        ("signature", signature),
    ]
    assert post(raw, bucket, form(fields)).status == 204


def test_the_form_chooses_the_answer(server, raw, bucket):
    def answer(*fields):
        return post(raw, bucket, form(signed(server, bucket, "k", fields)))

    created = answer(("success_action_status", "201")).xml()
    assert [child.tag for child in created] == ["Location", "Bucket", "Key", "ETag"]
    assert created.find("Key").text == "k"
    assert answer(("success_action_status", "200")).status == 200
    assert answer(("success_action_status", "404")).status == 204
    moved = answer(("success_action_redirect", "http://a.test/done"))
    etag = base64.b64decode(md5(b"hello")).hex()
    assert (moved.status, moved.header("location")) == (
        303,
        f"http://a.test/done?bucket={bucket}&key=k&etag=%22{etag}%22",
    )
    assert answer(("success_action_redirect", "nowhere")).status == 204


def test_what_the_signer_did_not_allow_is_refused(server, raw, s3, bucket):
    good = signed(server, bucket, "k", conditions=[["content-length-range", 2, 5]])
    without = lambda name: [field for field in good if field[0] != name]
    changed = lambda name, value: [
        (field, value if field == name else known) for field, known in good
    ]
    forged = base64.b64encode(
        json.dumps({"expiration": "2100-01-01T00:00:00Z", "conditions": []}).encode()
    ).decode()
    for fields, file, refusal in (
        ([*good, ("x-amz-meta-a", "b")], b"hello", (403, "AccessDenied")),
        ([*good, ("key", "other")], b"hello", (400, "InvalidArgument")),
        (changed("key", "other"), b"hello", (403, "AccessDenied")),
        (changed("policy", forged), b"hello", (403, "SignatureDoesNotMatch")),
        (
            changed("x-amz-credential", "nobody/20260101/us-east-1/s3/aws4_request"),
            b"hello",
            (400, None),
        ),
        (without("x-amz-signature"), b"hello", (400, "InvalidArgument")),
        (without("policy"), b"hello", (400, "InvalidArgument")),
        (without("key"), b"hello", (400, "InvalidArgument")),
        ([("key", "k")], b"hello", (403, "AccessDenied")),
        (good, b"h", (400, "EntityTooSmall")),
        (good, b"hello!", (400, "EntityTooLarge")),
        (good, b"x" * (1 << 20), (400, "EntityTooLarge")),
    ):
        answer = post(raw, bucket, form(fields, file))
        assert answer.status == refusal[0] and refusal[1] in (None, answer.code), (fields, answer)
    assert keys_of(s3, bucket) == []
    assert post(raw, "no-such-bucket-x", form([("key", "k")])).code == "NoSuchBucket"


def test_malformed_forms_store_nothing(server, raw, s3, bucket):
    good = signed(server, bucket, "k")
    whole = form(good)
    plain = post(raw, bucket, whole, "application/x-www-form-urlencoded")
    assert (plain.status, plain.code) == (412, "PreconditionFailed")
    for body, code in (
        (b"", "MalformedPOSTRequest"),
        (b"nonsense", "MalformedPOSTRequest"),
        (whole.replace(b"form-data", b"other-data", 1), "MalformedPOSTRequest"),
        (whole[: whole.rindex(b"\r\n--")], "MalformedPOSTRequest"),
        (
            whole.split(b'--%s\r\nContent-Disposition: form-data; name="file"' % BOUNDARY.encode())[
                0
            ],
            None,
        ),
        (form([*good, ("x-ignore-a", "b" * (21 << 10))]), "MaxPostPreDataLengthExceeded"),
        (form(good, more=b"x" * (21 << 10)), "MalformedPOSTRequest"),
        (form([("x-ignore-" + "a" * 100, "")] * 200), "InvalidArgument"),
    ):
        answer = post(raw, bucket, body)
        assert answer.status == 400 and code in (None, answer.code), (body[:200], answer)
    assert keys_of(s3, bucket) == []
    assert post(raw, bucket, whole).status == 204
    assert body_of(s3, bucket, "k") == b"hello"


def test_an_expired_policy_is_refused(server, raw, s3, bucket):
    client = client_of(server)
    old = client.generate_presigned_post(bucket, "k", ExpiresIn=-5)["fields"]
    answer = post(raw, bucket, form(old.items()))
    assert (answer.status, answer.message) == (403, "Invalid according to Policy: Policy expired.")
