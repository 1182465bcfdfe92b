"""What the operator does to accounts and their buckets, and what is recorded about access."""

import datetime

import pytest

from harness.clients import error_of, fresh_name, keys_of, open_to_all, put, put_by_upload, refusal
from harness.iam import DENIED, OK, UNKNOWN_KEY, Caller, allow, document, outcome, s3_arn, trust
from harness.server import strip_colours
from harness.waiting import wait_until

BLOCKED = (403, "AllAccessDisabled")
EXCEEDED = (403, "QuotaExceeded")


def is_public(raw, bucket):
    return raw.send("GET", f"/{bucket}/k", [("Host", raw.host)]).status == 200


def test_one_call_makes_a_key_that_writes_one_prefix(root):
    bucket = fresh_name()
    grant = {"allow": ["read", "write"], "bucket": bucket, "prefix": "nightly*/"}
    key = root.operate("POST", "access-keys", {"user": fresh_name(), "grant": grant})
    app = Caller(root.server, key["access_key"], key["secret_key"])
    put_by_upload(app.s3, bucket, "nightly*/k", b"x")
    assert keys_of(app.s3, bucket, Prefix="nightly*/") == ["nightly*/k"]

    assert app.writes(bucket) == app.writes(bucket, "nightly2/k") == DENIED
    assert refusal(keys_of, app.s3, bucket) == DENIED
    assert refusal(app.s3.delete_object, Bucket=bucket, Key="nightly*/k") == DENIED
    assert refusal(app.s3.create_bucket, Bucket=fresh_name()) == DENIED
    assert key["secret_key"] not in str(
        root.operate("GET", "access-keys", user=key["user"]["name"])
    )


def test_a_grant_does_not_follow_its_name_to_another_account(root):
    bucket, tenant = fresh_name(), root.new_account()
    grant = {"allow": ["read", "write", "delete", "replicate"], "bucket": bucket}
    key = root.operate("POST", "access-keys", {"user": fresh_name(), "grant": grant})
    app = Caller(root.server, key["access_key"], key["secret_key"])
    root.s3.delete_bucket(Bucket=bucket)

    tenant.s3.create_bucket(Bucket=bucket)
    put(tenant.s3, bucket, "k", b"planted")
    bait = allow("s3:*", [s3_arn(bucket), s3_arn(f"{bucket}/*")], Principal={"AWS": root.account})
    tenant.s3.put_bucket_policy(Bucket=bucket, Policy=document(bait))
    assert root.writes(bucket) == OK
    assert app.writes(bucket) == app.reads(bucket) == refusal(keys_of, app.s3, bucket) == DENIED

    root.operate("PUT", f"buckets/{bucket}/owner", {})
    assert app.writes(bucket) == app.reads(bucket) == OK


def test_a_quota_counts_all_buckets_of_an_account(root):
    tenant = root.new_account(bytes=1000, buckets=2)
    user = tenant.new_user(allow("*"))
    first, second = tenant.new_bucket(), user.new_bucket()
    assert refusal(user.new_bucket) == EXCEEDED

    put(user.s3, first, "k", b"x" * 600)
    assert refusal(put, tenant.s3, second, "k", b"x" * 401) == EXCEEDED
    assert refusal(put_by_upload, user.s3, second, "big", b"x" * 401) == EXCEEDED
    copy = {"Bucket": second, "Key": "copy", "CopySource": f"{first}/k"}
    assert refusal(user.s3.copy_object, **copy) == EXCEEDED
    put(user.s3, second, "k", b"x" * 400)
    assert root.operate("GET", "account", account=tenant.name)["used_bytes"] == 1000

    user.s3.delete_object(Bucket=first, Key="k")
    assert user.writes(second, "more") == OK


def test_a_later_quota_counts_what_is_there(root):
    tenant = root.new_account()
    bucket = tenant.new_bucket()
    root.operate("PUT", f"accounts/{tenant.name}", {"quota": {"bytes": len(b"kept")}})
    assert tenant.writes(bucket, "more") == EXCEEDED
    root.operate("PUT", f"accounts/{tenant.name}", {"quota": {}})
    assert tenant.writes(bucket, "more") == OK


def test_a_suspended_account_can_do_nothing(root):
    tenant = root.new_account()
    bucket, user = tenant.new_bucket(), tenant.new_user(allow("*"))
    role = tenant.new_role(trust(root.arn), allow("*"))
    callers = [tenant, tenant.session(), user, root.assume(role)]
    assert [caller.reads(bucket) for caller in callers] == [OK] * 4

    root.operate("PUT", f"accounts/{tenant.name}", {"is_suspended": True})
    assert [caller.reads(bucket) for caller in callers] == [UNKNOWN_KEY] * 4
    assert refusal(tenant.new_user) == (403, "InvalidClientTokenId")
    assert refusal(root.assume, role)[0] == 403

    root.operate("PUT", f"accounts/{tenant.name}", {"is_suspended": False})
    assert [caller.reads(bucket) for caller in callers] == [OK] * 4


def test_the_first_account_stays(root):
    assert root.admin("PUT", f"accounts/{root.account}", {"is_suspended": True}).status == 409
    assert root.admin("DELETE", f"accounts/{root.account}").status == 409
    first = {"canonical_id": root.s3.list_buckets()["Owner"]["ID"], "name": "other"}
    assert root.admin("POST", "imported-accounts", first).status == 409
    assert outcome(root.s3.list_buckets) == OK


def test_an_imported_account_takes_no_name_of_another(root, alt_root):
    def status(**given):
        account = {"canonical_id": fresh_name(), "name": fresh_name(), **given}
        return root.admin("POST", "imported-accounts", account).status

    for taken in ("ALT", "ALT-USER-ID", alt_root.account, "alt@example.com"):
        for field in ("canonical_id", "name", "email"):
            assert status(**{field: taken}) == 409, (field, taken)
    for wrong in ("", "a b", "arn:aws:iam::1:root", "x" * 257):
        assert status(canonical_id=wrong) == 400, wrong
    assert status(name="a\nb") == 400

    # A key that is refused leaves no account.
    key, name = {"access_key": alt_root.access_key, "secret_key": "long enough"}, fresh_name()
    assert status(name=name, keys=[key]) == 409
    assert status(name=name) in (200, 204)


def test_only_an_empty_account_is_deleted(root):
    tenant = root.new_account()
    bucket, user, session = tenant.new_bucket(), tenant.new_user(allow("*")), tenant.session()
    path, old_id = f"accounts/{tenant.name}", tenant.account
    assert root.admin("POST", "accounts", {"name": tenant.name.upper()}).status == 409

    assert b"Remove its buckets" in root.admin("DELETE", path).body
    root.operate("PUT", f"buckets/{bucket}/owner", {})
    assert b"Remove its users" in root.admin("DELETE", path).body
    tenant.remove_user(user)
    assert outcome(session.s3.list_buckets) == OK
    root.operate("DELETE", path)

    assert root.operate("POST", "accounts", {"name": tenant.name})["account"] != old_id
    assert outcome(tenant.s3.list_buckets) == outcome(session.s3.list_buckets) == UNKNOWN_KEY


def test_a_blocked_bucket_refuses_everybody(root, raw):
    tenant = root.new_account()
    bucket, other = tenant.new_bucket(), tenant.new_bucket()
    open_to_all(tenant.s3, bucket)
    website = {"IndexDocument": {"Suffix": "k"}}
    tenant.s3.put_bucket_website(Bucket=bucket, WebsiteConfiguration=website)
    host = [("Host", f"{bucket}.s3-website.localhost")]
    assert is_public(raw, bucket) and raw.send("GET", "/", host).status == 200

    root.operate("PUT", f"buckets/{bucket}/block", {"is_blocked": True})
    assert not is_public(raw, bucket) and raw.send("GET", "/", host).status == 403
    assert tenant.reads(bucket) == tenant.writes(bucket) == BLOCKED
    assert (
        refusal(tenant.s3.copy_object, Bucket=other, Key="k", CopySource=f"{bucket}/k") == BLOCKED
    )
    assert refusal(tenant.s3.delete_bucket_policy, Bucket=bucket) == BLOCKED
    assert refusal(tenant.s3.delete_bucket, Bucket=bucket) == BLOCKED
    # For its owner, creating a bucket again succeeds and changes nothing.
    outcome(tenant.s3.create_bucket, Bucket=bucket)
    assert not is_public(raw, bucket)

    root.operate("PUT", f"buckets/{bucket}/block", {"is_blocked": False})
    assert is_public(raw, bucket)


def test_a_bucket_is_taken_over_with_its_locks(root, raw):
    tenant = root.new_account(bytes=1000)
    bucket = tenant.new_bucket(ObjectLockEnabledForBucket=True, ObjectOwnership="ObjectWriter")
    until = datetime.datetime.now(datetime.timezone.utc) + datetime.timedelta(days=1)
    lock = {"ObjectLockMode": "COMPLIANCE", "ObjectLockRetainUntilDate": until}
    version = {"Bucket": bucket, "Key": "k"}
    upload = {**version, "UploadId": tenant.s3.create_multipart_upload(**version)["UploadId"]}

    # The owner tries to keep its access by an ACL, a policy and an upload.
    tenant.s3.delete_public_access_block(Bucket=bucket)
    version["VersionId"] = put(tenant.s3, bucket, "k", b"x", ACL="public-read", **lock)["VersionId"]
    kept = allow("s3:*", s3_arn(f"{bucket}/*"), Principal={"AWS": tenant.arn})
    tenant.s3.put_bucket_policy(Bucket=bucket, Policy=document(kept))
    assert is_public(raw, bucket) and root.writes(bucket) == DENIED

    root.operate("PUT", f"buckets/{bucket}/owner", {})
    assert not is_public(raw, bucket)
    assert tenant.reads(bucket) == tenant.writes(bucket) == DENIED
    assert refusal(tenant.s3.upload_part, **upload, PartNumber=1, Body=b"x") == DENIED
    assert tenant.s3.list_buckets()["Buckets"] == []
    assert root.operate("GET", "account", account=tenant.name)["used_bytes"] == 0
    put(tenant.s3, tenant.new_bucket(), "k", b"x" * 1000)

    assert root.reads(bucket) == OK
    assert refusal(root.s3.delete_object, **version, BypassGovernanceRetention=True) == DENIED


def test_an_expired_key_is_refused(root):
    user = root.new_user(allow("s3:*"))
    key = {"user": user.name, "access_key": fresh_name(), "secret_key": "from another store"}
    root.operate("POST", "imported-access-keys", {**key, "expires_ms": 1})
    expired = Caller(root.server, key["access_key"], key["secret_key"])
    error = error_of(expired.s3.list_buckets)["Error"]
    assert (error["Code"], "has expired" in error["Message"]) == ("InvalidAccessKeyId", True)


@pytest.mark.slow
def test_the_last_use_of_a_key_is_recorded(root):
    used = root.new_user(allow("s3:*"))
    idle = root.new_key(used.name)

    def last_use(key):
        answer = root.iam.get_access_key_last_used(AccessKeyId=key.access_key)
        return answer["AccessKeyLastUsed"].get("LastUsedDate")

    # A wrong signature is no use.
    refusal(Caller(root.server, idle.access_key, "wrong").s3.list_buckets)
    used.s3.list_buckets()
    wait_until("the record of the use", lambda: last_use(used), 120)
    assert last_use(idle) is None


def test_the_log_says_who_changed_access_and_has_no_secret(server, root):
    manager = root.new_user(allow("iam:*"), allow("admin:ImportAccessKey"))
    user, secret = root.new_user(), "imported secret 4711"
    made = manager.new_key(user.name)
    imported = {"user": user.name, "access_key": fresh_name(), "secret_key": secret}
    manager.operate("POST", "imported-access-keys", imported)
    session = made.session()

    def line_about(access_key):
        lines = strip_colours(server.log()).splitlines()
        return next((line for line in lines if f"add key {access_key}" in line), None)

    for access_key in (made.access_key, imported["access_key"]):
        line = wait_until("the line in the log", lambda key=access_key: line_about(key))
        assert "changed access" in line and manager.arn in line and user.name in line, line
    secrets = [secret, made.secret_key, session.secret_key, session.token]
    assert not [text for text in secrets if text in server.log()]
