"""`ferrozone bucket` changes the settings of a bucket, as boto3 and other callers then see them."""

import json
import urllib.error
import urllib.request

import pytest

from harness.clients import fresh_name


@pytest.fixture
def setting(run, bucket):
    """Runs a verb of `ferrozone bucket`. Returns its JSON, or its error if it must fail."""

    def setting(verb, *words, folder="", stdin="", code=0):
        address = f"s3://{bucket}/{folder}"
        out = run("bucket", verb, address, *words, "--json", stdin=stdin.encode(), code=code)
        return json.loads(out) if code == 0 else json.loads(out)["error"]["message"]

    return setting


def statement(bucket, effect, action, keys):
    resource = f"arn:aws:s3:::{bucket}/{keys}"
    return {"Effect": effect, "Principal": "*", "Action": action, "Resource": resource}


def test_flags_set_the_common_values(run, setting, s3, bucket):
    assert "InvalidBucketState" in setting("object-lock", "--governance-days", "1", code=3)
    assert setting("versioning")["versioning"] is None
    setting("versioning", "on")
    assert s3.get_bucket_versioning(Bucket=bucket)["Status"] == "Enabled"

    setting("object-lock", "--governance-days", "2")
    lock = lambda: s3.get_object_lock_configuration(Bucket=bucket)["ObjectLockConfiguration"]
    assert lock()["Rule"] == {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 2}}
    setting("object-lock", "--clear")
    assert lock() == {"ObjectLockEnabled": "Enabled"}

    setting("encryption", "--sse-s3")
    assert s3.put_object(Bucket=bucket, Key="k")["ServerSideEncryption"] == "AES256"

    setting("tags", "a=1", "b=x=y")
    assert setting("tags", "a=007")["tags"] == {"a": "007", "b": "x=y"}
    setting("tags", "--clear", "c=")
    assert s3.get_bucket_tagging(Bucket=bucket)["TagSet"] == [{"Key": "c", "Value": ""}]

    found = json.loads(run("stat", f"s3://{bucket}", "--json"))
    assert (found["versioning"], found["tags"], found["cors"]) == (True, {"c": ""}, None)
    # Only S3 is named here, and the quota is a matter of the admin API.
    assert list(found["unknown"]) == ["quota"]


def test_a_rule_leaves_the_other_rules(setting, s3, bucket):
    own = {"ID": "own", "Status": "Enabled", "Filter": {"Tag": {"Key": "1", "Value": "true"}}}
    own["Expiration"] = {"Days": 9}
    s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration={"Rules": [own]})

    setting("lifecycle", "--expire-days", "1", "--prefix", "tmp/")
    setting("lifecycle", "--noncurrent-days", "5")
    setting("lifecycle", "--expire-days", "30", "--prefix", "tmp/")
    first, versions, temporary = s3.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"]
    assert first == own and versions["NoncurrentVersionExpiration"] == {"NoncurrentDays": 5}
    assert "Expiration" not in versions
    assert (temporary["Filter"], temporary["Expiration"]) == ({"Prefix": "tmp/"}, {"Days": 30})

    for origin in ("https://a.example", "https://b.example", "https://b.example"):
        setting("cors", "--origin", origin)
    origins = [rule["AllowedOrigins"] for rule in s3.get_bucket_cors(Bucket=bucket)["CORSRules"]]
    assert origins == [["https://a.example"], ["https://b.example"]]


def test_documents_are_read_in_three_forms(run, setting, s3, bucket):
    rules = [{"AllowedMethods": ["GET", "PUT"], "AllowedOrigins": ["*"], "MaxAgeSeconds": 5}]
    setting("cors", "--file", "-", stdin=json.dumps({"CORSRules": rules}))
    shown = run("bucket", "cors", f"s3://{bucket}").decode()
    assert setting("cors", "--clear")["cors"] is None
    setting("cors", "--file", "-", stdin=shown)
    assert s3.get_bucket_cors(Bucket=bucket)["CORSRules"] == rules

    xml = "<WebsiteConfiguration><IndexDocument><Suffix>i</Suffix></IndexDocument>"
    setting("website", "--file", "-", stdin=xml + "</WebsiteConfiguration>")
    assert s3.get_bucket_website(Bucket=bucket)["IndexDocument"] == {"Suffix": "i"}

    policy = {"Statement": [statement(bucket, "Deny", "s3:PutObject", "closed/*")]}
    assert setting("policy", "--file", "-", stdin=json.dumps(policy))["policy"] == policy


def test_a_faulty_change_changes_nothing(run, setting):
    before = setting("lifecycle", "--expire-days", "3")
    for document in ("", "null", "[]", "{}", '{"Rules": [{"Status": null}]}', "<Other/>"):
        setting("lifecycle", "--file", "-", stdin=document, code=1)
    setting("lifecycle", "--expire-days", "0", code=1)
    setting("lifecycle", "--expire-days", "1", "--clear", code=2)
    setting("lifecycle", "--prefix", "a", code=2)
    setting("lifecycle", "--expire-days", "1", folder="tmp/", code=2)
    assert setting("lifecycle") == before

    assert "NoSuchBucket" in run("bucket", "cors", f"s3://{fresh_name()}", code=4)


def test_a_folder_becomes_public_and_private_again(setting, server, s3, bucket):
    def readable():
        found = []
        for key in keys:
            try:
                urllib.request.urlopen(f"{server.endpoint}/{bucket}/{key}").close()
                found.append(key)
            except urllib.error.HTTPError as error:
                assert error.code == 403
        return found

    keys = ["a/1", "ab", "c/1"]
    for key in keys:
        s3.put_object(Bucket=bucket, Key=key)
    own = statement(bucket, "Deny", "s3:PutObject", "closed/*")
    s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps({"Statement": own}))
    statements = lambda: json.loads(s3.get_bucket_policy(Bucket=bucket)["Policy"])["Statement"]

    assert setting("public", "on", folder="a")["readable"] == [f"s3://{bucket}/a/*"]
    assert readable() == ["a/1"]
    setting("public", "on", folder="c/")
    assert readable() == ["a/1", "c/1"]
    setting("public", "off", folder="c/", code=2)
    setting("public", "on", folder="*", code=2)
    setting("public", "on")
    assert readable() == keys

    assert setting("public", "off")["readable"] == []
    assert readable() == [] and statements() == [own]

    # A public statement of the user's own is blocked by "off", and "on" does not wake it.
    setting("public", "on", folder="a/")
    policy = {"Statement": [*statements(), statement(bucket, "Allow", "s3:GetObject", "*")]}
    s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps(policy))
    assert setting("public")["has_other_public_statements"]
    setting("public", "off")
    assert "other public statements" in setting("public", "on", folder="a/", code=3)
    assert readable() == []


def test_a_quota_keeps_the_limit_that_is_not_named(run, setting, server, bucket):
    quota = lambda *words: setting("quota", *words, *server.operated_by())["quota"]
    assert quota("--bytes", "1KiB") == {"bytes": 1024, "objects": None}
    assert quota("--objects", "5") == quota() == {"bytes": 1024, "objects": 5}
    assert "QuotaExceeded" in run("cp", "-", f"s3://{bucket}/k", stdin=bytes(1025), code=3)
    assert quota("--clear", "--objects", "6") == {"bytes": None, "objects": 6}
