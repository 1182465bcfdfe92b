"""Valid documents that clients write differently from boto3."""

import pytest

from harness.checksums import md5
from harness.clients import keys_of


def send(raw, method, target, text):
    body = text.encode()
    return raw.request(method, target, [("Content-MD5", md5(body))], body)


def test_a_root_element_may_have_the_name_of_its_type(s3, raw, locked):
    s3.put_object(Bucket=locked, Key="k")
    rule = "<ID>r</ID><Filter/><Status>Enabled</Status><Expiration><Days>9</Days></Expiration>"
    until = "<RetainUntilDate>2099-01-01T00:00:00Z</RetainUntilDate>"
    for target, root, content in [
        ("?lifecycle=", "BucketLifecycleConfiguration", f"<Rule>{rule}</Rule>"),
        ("/k?legal-hold=", "ObjectLockLegalHold", "<Status>ON</Status>"),
        ("/k?retention=", "ObjectLockRetention", f"<Mode>GOVERNANCE</Mode>{until}"),
    ]:
        assert send(raw, "PUT", f"/{locked}{target}", f"<{root}>{content}</{root}>").status == 200
        other = send(raw, "PUT", f"/{locked}{target}", f"<Other>{content}</Other>")
        assert other.code == "MalformedXML"

    assert s3.get_bucket_lifecycle_configuration(Bucket=locked)["Rules"][0]["ID"] == "r"
    head = s3.head_object(Bucket=locked, Key="k")
    assert (head["ObjectLockLegalHoldStatus"], head["ObjectLockMode"]) == ("ON", "GOVERNANCE")


@pytest.mark.cluster
def test_a_thousand_longest_keys_are_deleted_as_character_references(s3, raw, bucket):
    keys = [f"{number:04}".ljust(1024, "z") for number in range(1000)]
    for key in (keys[0], keys[-1], "kept"):
        s3.put_object(Bucket=bucket, Key=key)

    escaped = (key.translate({code: f"&#x{code:X};" for code in range(128)}) for key in keys)
    objects = "".join(f"<Object><Key>{key}</Key></Object>" for key in escaped)
    answer = send(raw, "POST", f"/{bucket}?delete=", f"<Delete>{objects}</Delete>")
    assert (answer.status, answer.body.count(b"<Deleted>")) == (200, 1000)
    assert keys_of(s3, bucket) == ["kept"]
