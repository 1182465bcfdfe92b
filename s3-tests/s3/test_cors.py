"""CORS: which pages of other origins may use a bucket from a browser."""

import pytest

from harness.clients import refusal
from harness.raw import exchange, head_bytes

RULES = [
    {
        "AllowedMethods": ["PUT", "GET"],
        "AllowedOrigins": ["https://*.app.test"],
        "AllowedHeaders": ["x-amz-*"],
        "ExposeHeaders": ["ETag"],
        "MaxAgeSeconds": 60,
    }
]
ORIGIN = ("Origin", "https://a.app.test")


def ask(raw, target, *headers):
    return exchange(
        raw.address, head_bytes("OPTIONS", target, [("Host", raw.host), *headers]), "OPTIONS"
    )


def test_a_preflight_is_answered_by_the_rules(raw, s3, bucket):
    wanted = (ORIGIN, ("Access-Control-Request-Method", "PUT"))
    assert ask(raw, f"/{bucket}/k", *wanted).code == "AccessForbidden"
    s3.put_bucket_cors(Bucket=bucket, CORSConfiguration={"CORSRules": RULES})
    assert s3.get_bucket_cors(Bucket=bucket)["CORSRules"] == RULES

    answer = ask(raw, f"/{bucket}/k", *wanted, ("Access-Control-Request-Headers", "X-Amz-Date"))
    allowed = {
        name: value for name, value in answer.headers.items() if name.startswith("access-control-")
    }
    assert (answer.status, allowed) == (
        200,
        {
            "access-control-allow-origin": ORIGIN[1],
            "access-control-allow-methods": "PUT, GET",
            "access-control-allow-headers": "x-amz-date",
            "access-control-expose-headers": "ETag",
            "access-control-max-age": "60",
            "access-control-allow-credentials": "true",
        },
    )

    for query in (
        "uploads=",
        "partNumber=1&uploadId=u",
        "X-Amz-Signature=s&X-Amz-Algorithm=AWS4-HMAC-SHA256",
    ):
        assert ask(raw, f"/{bucket}/k?{query}", *wanted).status == 200, query
    for refused in (
        (("Origin", "https://app.test.evil"), wanted[1]),
        (ORIGIN, ("Access-Control-Request-Method", "DELETE")),
        (*wanted, ("Access-Control-Request-Headers", "x-other")),
    ):
        assert ask(raw, f"/{bucket}/k", *refused).code == "AccessForbidden"
    assert ask(raw, f"/{bucket}/k").code == "BadRequest"

    s3.delete_bucket_cors(Bucket=bucket)
    assert ask(raw, f"/{bucket}/k", *wanted).code == "AccessForbidden"


def test_answers_and_errors_carry_the_headers(raw, s3, bucket):
    s3.put_bucket_cors(Bucket=bucket, CORSConfiguration={"CORSRules": RULES})
    for path in (f"/{bucket}", f"/{bucket}/absent"):
        answer = raw.request("GET", path, [ORIGIN])
        assert answer.header("access-control-allow-origin") == ORIGIN[1], answer
        assert "Origin" in answer.header("vary")
        assert raw.request("GET", path).header("access-control-allow-origin") is None
        assert (
            raw.request("GET", path, [("Origin", "https://b.test")]).header(
                "access-control-allow-origin"
            )
            is None
        )


@pytest.mark.parametrize(
    ("change", "code"),
    [
        ({"AllowedMethods": ["PATCH"]}, "InvalidRequest"),
        ({"AllowedOrigins": ["https://*.*"]}, "InvalidRequest"),
        ({"AllowedOrigins": []}, "MalformedXML"),
    ],
)
def test_wrong_rules_are_refused(s3, bucket, change, code):
    rules = {"CORSRules": [{**RULES[0], **change}]}
    assert refusal(s3.put_bucket_cors, Bucket=bucket, CORSConfiguration=rules) == (400, code)
    assert refusal(s3.get_bucket_cors, Bucket=bucket) == (404, "NoSuchCORSConfiguration")


def test_rules_that_would_make_each_request_costly_are_refused(s3, bucket):
    rules = {
        "CORSRules": [
            {
                "AllowedMethods": ["GET"],
                "AllowedOrigins": ["*"],
                "AllowedHeaders": ["h" * 200] * 900,
            }
        ]
    }
    assert refusal(s3.put_bucket_cors, Bucket=bucket, CORSConfiguration=rules) == (
        400,
        "MaxMessageLengthExceeded",
    )
