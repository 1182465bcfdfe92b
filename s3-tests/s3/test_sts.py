"""STS on the address of S3: clients learn who they are. Signatures for one of the two services are
none for the other.
"""

import json

import boto3
import botocore.client
import pytest

from harness.clients import error_of, refusal
from harness.server import ALT_ACCESS_KEY, ALT_ID, ALT_SECRET_KEY, REGION
from harness.sigv4 import UNSIGNED, Signer, sha256

FORM = b"Action=GetCallerIdentity&Version=2011-06-15"


@pytest.fixture
def sts(server):
    def sts(access_key=ALT_ACCESS_KEY, secret_key=ALT_SECRET_KEY):
        return boto3.client(
            "sts",
            endpoint_url=server.endpoint,
            region_name=REGION,
            aws_access_key_id=access_key,
            aws_secret_access_key=secret_key,
            config=botocore.client.Config(retries={"total_max_attempts": 1}),
        )

    return sts


def test_clients_learn_who_they_are(sts, s3, alt, bucket):
    identity = sts().get_caller_identity()
    assert (identity["Account"], identity["UserId"]) == (ALT_ID, ALT_ID)
    for name in (identity["Arn"], f"arn:aws:iam::{identity['Account']}:root"):
        assert refusal(alt.list_objects_v2, Bucket=bucket) == (403, "AccessDenied")
        statement = {
            "Effect": "Allow",
            "Principal": {"AWS": name},
            "Action": "s3:ListBucket",
            "Resource": f"arn:aws:s3:::{bucket}",
        }
        s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps({"Statement": statement}))
        alt.list_objects_v2(Bucket=bucket)
        s3.delete_bucket_policy(Bucket=bucket)


def test_wrong_signatures_are_refused_in_the_form_of_sts(sts):
    assert refusal(sts(secret_key="wrong").get_caller_identity) == (403, "SignatureDoesNotMatch")
    assert refusal(sts(access_key="NOBODY").get_caller_identity) == (403, "InvalidAccessKeyId")


def test_other_actions_are_refused_by_name(sts):
    error = error_of(sts().get_session_token)
    assert (error["ResponseMetadata"]["HTTPStatusCode"], error["Error"]["Code"]) == (
        501,
        "NotImplemented",
    )
    assert "GetSessionToken" in error["Error"]["Message"]


def test_a_signature_counts_only_for_its_service(raw, bucket):
    sts = Signer(service="sts")
    assert raw.request("POST", "/", body=FORM, signer=sts).status == 200
    answer = raw.request("POST", "/", body=FORM)
    assert (answer.status, b"belongs to &quot;sts&quot;" in answer.body) == (400, True), answer

    for method, target in [
        ("GET", "/"),
        ("PUT", f"/{bucket}/key"),
        ("POST", f"/{bucket}?delete"),
        ("POST", "/?Action=GetCallerIdentity"),
    ]:
        answer = raw.request(method, target, signer=sts)
        assert (answer.status, answer.code) == (400, "AuthorizationHeaderMalformed"), answer

    # Only the name of the service is changed, so the rest of the signature fits.
    for service, other, method, target in [("sts", "s3", "GET", "/"), ("s3", "sts", "POST", "/")]:
        headers = raw.signed(method, target, signer=Signer(service=service))
        renamed = [
            (name, value.replace(f"/{service}/aws4", f"/{other}/aws4")) for name, value in headers
        ]
        answer = raw.send(method, target, renamed)
        assert answer.status == 403 and b"SignatureDoesNotMatch" in answer.body, answer


def test_the_signature_covers_the_form(raw):
    sts = Signer(service="sts")
    headers = raw.signed("POST", "/", body=FORM, signer=sts)
    answer = raw.send("POST", "/", headers, FORM.replace(b"2011", b"2012"))
    assert (answer.status, b"SignatureDoesNotMatch" in answer.body) == (403, True), answer
    # This is how clients of S3 leave the body unsigned.
    answer = raw.request("POST", "/", body=FORM, signer=sts, payload_hash=UNSIGNED)
    assert (answer.status, b"SignatureDoesNotMatch" in answer.body) == (403, True), answer


def test_strange_forms_are_refused(raw):
    sts = Signer(service="sts")
    for form, status in [
        (b"", 501),
        (b"Action=" + b"x" * 20_000, 400),
        (b"Action=\xff", 400),
        (b"Action=a&Action=b", 400),
    ]:
        answer = raw.request("POST", "/", body=form, signer=sts, payload_hash=sha256(form))
        assert (answer.status, b"<ErrorResponse" in answer.body) == (status, True), answer
    answer = raw.send("POST", "/", [("Host", raw.host), ("Content-Length", str(len(FORM)))], FORM)
    assert (answer.status, b"AccessDenied" in answer.body) == (403, True), answer
