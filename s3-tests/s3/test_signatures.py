"""Signatures of old clients, and of requests that a proxy has changed."""

import base64
import datetime
import email.utils
import hmac

import pytest

from harness.clients import WAYS_TO_PUT, body_of, client_of, fresh_name, refusal
from harness.server import ROOT_ACCESS_KEY, ROOT_SECRET_KEY
from harness.sigv4 import EMPTY_SHA256, UNSIGNED, Signer, amz_date, http_chunks, now


def signed_v2(host, method, resource, when=None, date_header="Date"):
    """Returns the headers of a request without a body that is signed with Signature Version 2."""
    date = email.utils.format_datetime(when or now())
    lines = [date] if date_header == "Date" else ["", f"x-amz-date:{date}"]
    text = "\n".join([method, "", "", *lines, resource])
    signature = base64.b64encode(
        hmac.digest(ROOT_SECRET_KEY.encode(), text.encode(), "sha1")
    ).decode()
    authorization = f"AWS {ROOT_ACCESS_KEY}:{signature}"
    return [
        ("Host", host),
        (date_header, date),
        ("Content-Length", "0"),
        ("Authorization", authorization),
    ]


def test_boto3_works_with_sigv2_in_the_header(server):
    old, bucket, key = client_of(server, signature_version="s3"), fresh_name(), "a b/ä+"
    old.create_bucket(Bucket=bucket)
    for put in WAYS_TO_PUT:
        put(old, bucket, key, b"hello", ContentType="text/plain", Metadata={"note": "two  blanks"})
        assert body_of(old, bucket, key, ResponseContentType="a/b; c=d") == b"hello"
    assert len(old.list_objects(Bucket=bucket, Prefix="a")["Contents"]) == 1
    assert len(old.list_objects_v2(Bucket=bucket, Prefix="a")["Contents"]) == 1
    assert old.get_bucket_acl(Bucket=bucket)["Grants"]
    assert old.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": key}]})["Deleted"]

    wrong = client_of(server, secret_key="wrong", signature_version="s3")
    assert refusal(wrong.list_buckets) == (403, "SignatureDoesNotMatch")


@pytest.mark.parametrize("date_header", ["Date", "x-amz-date"])
def test_sigv2_needs_a_recent_date_in_any_zone(raw, bucket, date_header):
    def get(when):
        return raw.send(
            "GET",
            "/?acl=",
            signed_v2(f"{bucket}.localhost", "GET", f"/{bucket}/?acl", when, date_header),
        )

    hour = datetime.timedelta(hours=1)
    assert get(now().astimezone(datetime.timezone(hour))).status == 200
    assert get(now() - hour).code == get(now() + hour).code == "RequestTimeTooSkewed"


def test_no_parameter_changes_what_sigv2_has_signed(raw, bucket):
    path = f"/{bucket}/k"
    headers = signed_v2(raw.host, "PUT", path)
    assert raw.send("PUT", path, headers).status == 200
    for query in (
        "legal-hold",
        "%72etention",
        "X-Amz-Tagging=a",
        "Content-Disposition=a",
        "if-match=a",
        "Expires=1",
    ):
        assert raw.send("PUT", f"{path}?{query}", headers).code == "AccessDenied", query
    assert raw.send("PUT", f"{path}?acl", headers).code == "SignatureDoesNotMatch"


@pytest.mark.slow
@pytest.mark.parametrize("setting", ["sigv2_header", "sigv2_presign"])
def test_a_setting_refuses_sigv2(make_server, setting):
    server = make_server({"s3": {setting: False}}).start()
    assert refusal(client_of(server, signature_version="s3").list_buckets) == (
        400,
        "InvalidRequest",
    )


@pytest.mark.parametrize("payload", [EMPTY_SHA256, UNSIGNED])
def test_a_proxy_may_drop_a_signed_length_of_zero(raw, bucket, payload):
    def status(method, added=(), body=b"", length="0"):
        signer, path = Signer(), f"/{bucket}/k"
        kept = [
            ("host", raw.host),
            ("x-amz-content-sha256", payload),
            ("x-amz-date", amz_date(signer.when)),
        ]
        signed = [("content-length", length), *kept]
        names = [name for name, _ in signed]
        authorization = (
            f"AWS4-HMAC-SHA256 Credential={signer.access_key}/{signer.scope}, "
            f"SignedHeaders={';'.join(names)}, "
            f"Signature={signer.signature(method, path, signed, names, payload)}"
        )
        return raw.send(
            method, path, [*kept, *added, ("Authorization", authorization)], body
        ).status

    assert [status(method) for method in ("PUT", "GET", "HEAD", "DELETE")] == [200, 200, 200, 204]
    assert status("PUT", length="5") == 403
    assert status("PUT", [("Transfer-Encoding", "chunked")], http_chunks(b"hello")) in (400, 403)
    assert status("GET") == 404
