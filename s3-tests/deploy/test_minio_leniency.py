"""The drop-in mode accepts the requests that MinIO accepts and AWS does not."""

import json
import pathlib
import re
import urllib.parse
import urllib.request

import pytest

from harness.checksums import md5
from harness.clients import (
    WAYS_TO_PUT,
    body_of,
    fresh_name,
    keys_of,
    put,
    put_by_upload,
    set_versioning,
)
from harness.forms import form, post
from harness.iam import DENIED, OK, Caller, allow, deny, s3_arn
from harness.minio import DropIn
from harness.private_network import private_network
from harness.raw import Raw, exchange
from harness.sigv4 import EMPTY_SHA256, Signer, amz_date

VEEAM = ".system-d26a9498-cb7c-4a87-a44a-8ae204f5ba6c"


@pytest.fixture
def s3(either):
    return Caller(either).s3


@pytest.fixture
def raw(either):
    return Raw(either.address)


@pytest.fixture(scope="module")
def ours(tmp_path_factory):
    """The root user of the drop-in mode, for what cannot be tried on MinIO."""
    server = DropIn(tmp_path_factory.mktemp("ours"))
    try:
        yield Caller(server.start())
    finally:
        server.end()


def make_public(root, bucket):
    grants = allow("s3:GetObject", s3_arn(f"{bucket}/*")), allow("s3:ListBucket", s3_arn(bucket))
    policy = {"Version": "2012-10-17", "Statement": [it | {"Principal": "*"} for it in grants]}
    root.s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps(policy))


def delete_objects(raw, bucket, *entries):
    body = f"<Delete>{''.join(f'<Object>{it}</Object>' for it in entries)}</Delete>".encode()
    answer = raw.request("POST", f"/{bucket}?delete=", [("Content-MD5", md5(body))], body)
    assert answer.status == 200 and b"<Error>" not in answer.body, answer


@pytest.mark.parametrize("write", WAYS_TO_PUT)
@pytest.mark.parametrize("key", ["/a/k", "//a/k"])
def test_leading_slashes_are_dropped(s3, bucket, write, key):
    write(s3, bucket, key, b"x")
    assert "a/k" in keys_of(s3, bucket)
    assert keys_of(s3, bucket, Prefix="/") == []
    assert body_of(s3, bucket, key) == b"x"

    tags = [{"Key": "t", "Value": "1"}]
    s3.put_object_tagging(Bucket=bucket, Key=key, Tagging={"TagSet": tags})
    assert s3.get_object_tagging(Bucket=bucket, Key="a/k")["TagSet"] == tags
    s3.delete_object(Bucket=bucket, Key=key)
    assert "a/k" not in keys_of(s3, bucket)


def test_slashes_are_dropped_in_sources_forms_and_lists(raw, s3, bucket):
    fields = s3.generate_presigned_post(bucket, "/posted")["fields"]
    assert post(raw, bucket, form(fields.items())).status == 204
    s3.copy_object(Bucket=bucket, Key="copy", CopySource=f"{bucket}//posted")
    assert keys_of(s3, bucket) == ["copy", "posted"]

    delete_objects(raw, bucket, "<Key>/copy</Key>", "<Key>/posted</Key>")
    assert keys_of(s3, bucket) == []


def test_policies_judge_the_key_without_its_slash(ours):
    bucket = ours.new_bucket()
    user = ours.new_user(
        allow("s3:*", s3_arn(f"{bucket}/a/*")), deny("s3:*", s3_arn(f"{bucket}/a/secret"))
    )
    assert user.writes(bucket, "/a/k") == OK
    assert user.writes(bucket, "/a/secret") == user.writes(bucket, "/b") == DENIED

    ours.set_policy(user, allow("s3:*"), deny("s3:*", s3_arn(f"{bucket}/k")))
    assert user.reads(bucket, "/k") == DENIED
    answer = user.s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": "/k"}]})
    assert answer["Errors"][0]["Code"] == "AccessDenied"


def test_denied_deletions_cause_no_lookups(ours):
    bucket, raw = ours.new_bucket(), Raw(ours.server.address)
    make_public(ours, bucket)
    as_own_client = dict(headers=[("User-Agent", "ferrozone")], body=b"x")
    assert raw.request("PUT", f"/{bucket}//literal", **as_own_client).status == 200

    def lookups():
        text = urllib.request.urlopen(f"{ours.server.admin}/metrics").read().decode()
        return int(re.search(r'meta_requests_total\{call="LookupKey"\} (\d+)', text)[1])

    def errors(user, keys):
        objects = [{"Key": key} for key in keys]
        reply = user.s3.delete_objects(Bucket=bucket, Delete={"Objects": objects})
        return [(error["Key"], error["Code"]) for error in reply.get("Errors", [])]

    keys, user = [f"/{number}" for number in range(1000)], ours.new_user(allow("s3:GetObject"))
    before = lookups()
    assert errors(user, keys) == [(key, "AccessDenied") for key in keys]
    assert lookups() == before

    # Permission for the key that is really meant is enough.
    ours.set_policy(user, allow("s3:DeleteObject", s3_arn(f"{bucket}/k")))
    assert errors(user, ["/literal", "/k"]) == [("/literal", "AccessDenied")]
    assert keys_of(ours.s3, bucket) == ["/literal"] and lookups() > before


def test_a_literal_key_cannot_shadow_a_denied_one(ours):
    bucket, raw = ours.new_bucket(), Raw(ours.server.address)
    user = ours.new_user(allow("s3:*"), deny("s3:PutObject", s3_arn(f"{bucket}/k")))
    as_own_client = dict(headers=[("User-Agent", "ferrozone")], body=b"x", signer=user.signer())
    assert raw.request("PUT", f"/{bucket}//k", **as_own_client).code == "AccessDenied"
    assert raw.request("PUT", f"/{bucket}//other", **as_own_client).status == 200
    assert keys_of(ours.s3, bucket) == ["/other", "k"]

    # Its keys come from listings, so a repeated deletion must not reach another object.
    assert raw.request("DELETE", f"/{bucket}//k", **as_own_client | {"body": b""}).status == 204
    assert body_of(ours.s3, bucket, "/k") == b"kept"


@pytest.mark.parametrize("key", ["/k", "//k"])
def test_a_delete_marker_cannot_shadow_a_denied_key(ours, key):
    """The marker would redirect other clients to the literal key, which the user could read."""
    bucket, raw = ours.new_bucket(), Raw(ours.server.address)
    set_versioning(ours.s3, bucket, "Enabled")
    user = ours.new_user(allow("s3:*"), deny("s3:*", s3_arn(f"{bucket}/k")))
    as_own_client = dict(headers=[("User-Agent", "ferrozone")], signer=user.signer())
    assert raw.request("DELETE", f"/{bucket}/{key}", **as_own_client).code == "AccessDenied"
    assert body_of(ours.s3, bucket, key) == b"kept"


def test_an_existing_key_with_a_slash_stays_its_own_object(make_server):
    server = make_server().start()
    s3, plain, versioned = Caller(server).s3, fresh_name(), fresh_name()
    for bucket in plain, versioned:
        s3.create_bucket(Bucket=bucket)
    set_versioning(s3, versioned, "Enabled")
    for bucket in plain, versioned:
        for key in "/a", "a", "/b", "b", "/c", "c":
            put(s3, bucket, key, key.encode())
    upload = dict(Bucket=plain, Key="/d")
    upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
    server.stop()

    s3 = Caller(server.start({"FERROZONE_NODE__COMPAT": "minio"})).s3
    for bucket in plain, versioned:
        assert body_of(s3, bucket, "/a") == b"/a"
        put(s3, bucket, "/a", b"new")
        put_by_upload(s3, bucket, "/a", b"parts")
        assert body_of(s3, bucket, "/a") == b"parts"
        s3.delete_object(Bucket=bucket, Key="/b")
        s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": "/c"}, {"Key": "/c"}]})
        assert keys_of(s3, bucket) == ["/a", "a", "b", "c"]
        assert body_of(s3, bucket, "a") == b"a"

    # A delete marker and an upload in progress keep the key in use.
    s3.delete_object(Bucket=versioned, Key="/b")
    assert body_of(s3, versioned, "b") == b"b"
    parts = [{"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=b"d")["ETag"]}]
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})
    assert keys_of(s3, plain, Prefix="/") == ["/a", "/d"]


def test_text_keeps_its_bytes(raw, s3, bucket):
    def received(answer, name):
        return answer.header(name).encode("latin-1").decode()

    path = f"/{bucket}/{urllib.parse.quote('报告')}"
    metadata = {"x-amz-meta-plain": "报告", "x-amz-meta-encoded": "=?UTF-8?B?w6k=?="}
    assert raw.request("PUT", path, metadata.items(), b"x").status == 200
    assert (
        raw.request("PUT", f"/{bucket}/k", [("x-amz-copy-source", f"{bucket}/报告")]).status == 200
    )

    disposition = 'attachment; filename="报告é.pdf"'
    query = f"response-content-disposition={urllib.parse.quote(disposition, safe='')}"
    answer = raw.request("GET", f"/{bucket}/k?{query}")
    assert received(answer, "content-disposition") == disposition
    assert {name: received(answer, name) for name in metadata} == metadata


def test_an_override_cannot_add_a_header(ours):
    bucket, raw = ours.new_bucket(), Raw(ours.server.address)
    assert raw.request("GET", f"/{bucket}/k?response-content-type=a%0D%0Ab%3A%20c").status == 400


def test_empty_values_are_absent(raw, s3, bucket):
    assert raw.request("PUT", f"/{bucket}/k", [("x-amz-storage-class", "")], b"x").status == 200
    assert raw.request("GET", f"/{bucket}/k?versionId=").body == b"x"
    delete_objects(raw, bucket, "<Key>k</Key><VersionId></VersionId>")
    assert keys_of(s3, bucket) == []


def test_an_empty_put_needs_no_length(raw, s3, bucket):
    assert raw.request("PUT", f"/{bucket}/k", length=False).status == 200
    assert body_of(s3, bucket, "k") == b""


def without_payload_header(raw, method, target, body=b""):
    """Sends a request as curl 7.88 signs one without a body."""
    signer = Signer()
    headers = [("Host", raw.host), ("x-amz-date", amz_date(signer.when))]
    names = ["host", "x-amz-date"]
    signature = signer.signature(method, target, headers, names, EMPTY_SHA256)
    credential = f"{signer.access_key}/{signer.scope}"
    fields = f"Credential={credential}, SignedHeaders={';'.join(names)}, Signature={signature}"
    headers += [("Authorization", f"AWS4-HMAC-SHA256 {fields}")]
    return raw.send(method, target, [*headers, ("Content-Length", str(len(body)))], body)


def test_a_request_without_a_body_needs_no_digest(raw, s3, bucket):
    put(s3, bucket, "k", b"x")
    assert without_payload_header(raw, "GET", f"/{bucket}/k").body == b"x"


def test_a_body_cannot_be_added_to_such_a_request(ours):
    bucket, raw = ours.new_bucket(), Raw(ours.server.address)
    assert without_payload_header(raw, "PUT", f"/{bucket}/k", b"forged").status == 400
    assert body_of(ours.s3, bucket, "k") == b"kept"


@pytest.mark.parametrize("target", ["/", "*", "/bucket/k"])
def test_the_health_check_of_haproxy(either, target):
    assert exchange(either.address, f"OPTIONS {target} HTTP/1.0\r\n\r\n".encode()).status == 200


def results_of_writes(raw, bucket, headers=()):
    """Returns the XML results of a multipart upload and of a copy, both with these headers."""
    target = f"/{bucket}/k"
    upload = raw.request("POST", f"{target}?uploads=", headers).xml().findtext("{*}UploadId")
    etag = raw.request("PUT", f"{target}?partNumber=1&uploadId={upload}", [], b"x").header("etag")
    part = f"<Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part>"
    body = f"<CompleteMultipartUpload>{part}</CompleteMultipartUpload>".encode()
    completed = raw.request("POST", f"{target}?uploadId={upload}", [], body)

    copied = raw.request("PUT", f"/{bucket}/copy", [("x-amz-copy-source", target), *headers])
    assert (completed.status, copied.status) == (200, 200)
    return completed.body, copied.body


def test_results_name_no_checksum_by_default(raw, bucket):
    assert not any(b"Checksum" in result for result in results_of_writes(raw, bucket))


def test_a_checksum_that_was_asked_for_is_named(ours):
    asking = [("x-amz-checksum-algorithm", "CRC64NVME")]
    results = results_of_writes(Raw(ours.server.address), ours.new_bucket(), asking)
    assert all(b"<ChecksumCRC64NVME>" in result for result in results)


def test_the_only_server_may_not_be_stopped(raw):
    def status(check):
        return raw.send("GET", f"/minio/health/{check}", [("Host", raw.host)]).status

    assert status("cluster?maintenance=true") == status("cluster/read?maintenance=true") == 412
    assert status("cluster") == status("cluster?maintenance=false") == 200


def test_the_files_for_veeam(raw, s3, bucket):
    system = raw.request("GET", f"/{bucket}/{VEEAM}/system.xml").xml()
    assert system.findtext("ProtocolVersion") == '"1.0"'
    assert system.findtext("ProtocolCapabilities/CapacityInfo") == "true"

    path = f"/{bucket}/{VEEAM}/capacity.xml"
    capacity = {it.tag: int(it.text) for it in raw.request("GET", path).xml()}
    assert capacity["Capacity"] == capacity["Available"] + capacity["Used"] > 0
    assert raw.request("HEAD", path).status == 200
    assert raw.request("GET", path, [("Range", "bytes=0-4")]).body == b"<?xml"

    assert raw.send("GET", path, [("Host", raw.host)]).status == 403
    assert keys_of(s3, bucket) == []


def test_veeam_learns_the_quota_only_with_permission(ours):
    bucket, key = ours.new_bucket(), f"{VEEAM}/capacity.xml"
    ours.operate("PUT", f"volumes/s3v/buckets/{bucket}/quota", {"bytes": 1000})
    user = ours.new_user(allow("s3:GetObject", s3_arn(f"{bucket}/*")))
    expected = b"<Capacity>1000</Capacity><Available>996</Available><Used>4</Used>"
    assert expected in body_of(user.s3, bucket, key)

    ours.set_policy(user, allow("s3:PutObject"))
    assert user.reads(bucket, key) == DENIED


def test_a_public_bucket_does_not_publish_the_capacity(ours):
    bucket, raw = ours.new_bucket(), Raw(ours.server.address)
    make_public(ours, bucket)

    def status(key):
        return raw.send("GET", f"/{bucket}/{key}", [("Host", raw.host)]).status

    assert status(f"{VEEAM}/system.xml") == 200
    assert status(f"{VEEAM}/capacity.xml") == 404


@pytest.mark.slow
@pytest.mark.parametrize("has_ipv6", [True, False])
def test_an_address_without_a_host_includes_ipv6(make_either, has_ipv6):
    # The port is open on all interfaces, so the server gets a network of its own.
    with private_network():
        if not has_ipv6:
            pathlib.Path("/proc/sys/net/ipv6/conf/lo/disable_ipv6").write_text("1")
        server = make_either("--address", ":9000")
        if server.is_minio:
            server.endpoint = "http://127.0.0.1:9000"
        server.start()
        for host in ["127.0.0.1"] + ["::1"] * has_ipv6:
            assert exchange((host, 9000), b"OPTIONS / HTTP/1.0\r\n\r\n").status == 200
