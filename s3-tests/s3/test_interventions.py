"""What `bucket block` pauses, and what `bucket take-over` removes."""

import pytest

from harness import server as servers
from harness.bucket_logs import allow_log_delivery, enable_logging
from harness.clients import keys_of, put, refusal, set_versioning
from harness.iam import DENIED, OK, Caller, outcome
from harness.raw import Raw
from harness.replicas import replicate
from harness.targets import Target, key_of, notify
from harness.waiting import wait_until

EXPIRE = {"Rules": [{"ID": "r", "Status": "Enabled", "Filter": {}, "Expiration": {"Days": 1}}]}
CORS = {"CORSRules": [{"AllowedMethods": ["GET"], "AllowedOrigins": ["*"]}]}
REDIRECT = {"RedirectAllRequestsTo": {"HostName": "elsewhere.example"}}
PREFLIGHT = [("Origin", "https://a.example"), ("Access-Control-Request-Method", "GET")]


@pytest.fixture(scope="module")
def root(tmp_path_factory):
    """The root user of a server on which a day lasts a second."""
    server = servers.make(tmp_path_factory.mktemp("server"), {"om": {"lifecycle_day": "1s"}})
    try:
        yield Caller(server.start())
    finally:
        server.end()


@pytest.fixture(scope="module")
def tenant(root):
    return root.new_account()


def block(root, bucket, is_blocked=True):
    root.operate("PUT", f"buckets/{bucket}/block", {"is_blocked": is_blocked})


def take_over(root, bucket):
    root.operate("PUT", f"buckets/{bucket}/owner", {})


def let_days_pass(root):
    """Returns when lifecycle rules have had time for all objects that exist now."""
    witness = root.new_bucket()
    root.s3.put_bucket_lifecycle_configuration(Bucket=witness, LifecycleConfiguration=EXPIRE)
    for _ in range(2):
        put(root.s3, witness, "k", b"x")
        wait_until("the expiry of another object", lambda: not keys_of(root.s3, witness))


def test_lifecycle_rules_wait_for_the_unblock_and_end_with_a_take_over(root, tenant):
    blocked, taken = tenant.new_bucket(), tenant.new_bucket()
    root.operate("PUT", "lifecycle/paused", {"is_paused": True})
    for bucket, intervene in (blocked, block), (taken, take_over):
        tenant.s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration=EXPIRE)
        intervene(root, bucket)
    root.operate("PUT", "lifecycle/paused", {"is_paused": False})

    let_days_pass(root)
    assert root.operate("GET", f"volumes/s3v/buckets/{blocked}")["keys"] == 1
    assert root.reads(taken) == OK

    block(root, blocked, False)
    wait_until("the expiry", lambda: not keys_of(tenant.s3, blocked))


def test_visitors_get_nothing_of_a_blocked_bucket(root, tenant):
    bucket, raw = tenant.new_bucket(), Raw(root.server.address)
    tenant.s3.put_bucket_cors(Bucket=bucket, CORSConfiguration=CORS)
    tenant.s3.put_bucket_website(Bucket=bucket, WebsiteConfiguration=REDIRECT)

    def answers():
        visit = raw.send("GET", "/", [("Host", f"{bucket}.s3-website.localhost")])
        preflight = raw.send("OPTIONS", f"/{bucket}/k", [("Host", raw.host), *PREFLIGHT])
        read = raw.send("GET", f"/{bucket}/k", [("Host", raw.host), PREFLIGHT[0]])
        return visit.status, preflight.status, read.header("access-control-allow-origin")

    assert answers() == (301, 200, "*")
    block(root, bucket)
    assert answers() == (403, 403, None)
    block(root, bucket, False)
    assert answers() == (301, 200, "*")
    take_over(root, bucket)
    assert answers() == (404, 403, None)


def test_events_wait_for_the_unblock(root, tenant, make_webhook):
    webhook = make_webhook(lambda *_: 503)
    target = Target(root.server, webhook.url, "--account", "*")
    blocked, other = tenant.new_bucket(), tenant.new_bucket()
    for bucket in blocked, other:
        notify(tenant.s3, bucket, target.rule())
    put(tenant.s3, blocked, "waits", b"x")
    wait_until("an attempt", lambda: webhook.attempts)

    block(root, blocked)
    let_days_pass(root)
    webhook.answer = lambda *_: 200
    target.command("retry")
    put(tenant.s3, other, "passes", b"x")
    webhook.wait_for(1)
    let_days_pass(root)
    assert [key_of(record) for record in webhook.first_deliveries()] == ["passes"]
    assert "blocked" in str([state["last_error"] for state in target.subscriptions()])

    block(root, blocked, False)
    assert key_of(webhook.wait_for(2)[1]) == "waits"


def test_replication_goes_on_after_the_unblock(root):
    source, backup = root.new_bucket(), root.new_bucket()
    for bucket in source, backup:
        set_versioning(root.s3, bucket, "Enabled")
    target = replicate(root.server, source, root.server, backup)
    target.wait_until_idle()

    block(root, backup)
    put(root.s3, source, "waits", b"x")
    block(root, source)
    block(root, backup, False)
    target.wait_for("the pause", lambda state: "is blocked" in (state["last_error"] or ""))
    assert root.reads(backup, "waits")[0] == 404

    block(root, source, False)
    wait_until("the replica", lambda: root.reads(backup, "waits") == OK, 60)


def test_a_blocked_bucket_writes_no_access_log(root, tenant):
    blocked, other, logs = tenant.new_bucket(), tenant.new_bucket(), tenant.new_bucket()
    allow_log_delivery(tenant.s3, logs)
    for bucket in blocked, other:
        enable_logging(tenant.s3, bucket, logs)

    def log_after(bucket, key):
        def read():
            keys = keys_of(tenant.s3, logs, Prefix="log/")
            bodies = [tenant.s3.get_object(Bucket=logs, Key=it)["Body"].read() for it in keys]
            return key.encode() in b"".join(bodies) and b"".join(bodies)

        tenant.reads(bucket, key)
        return wait_until(f"the line about {key}", read)

    block(root, blocked)
    tenant.reads(blocked, "during-the-block")
    log_after(other, "meanwhile")
    block(root, blocked, False)
    assert b"during-the-block" not in log_after(blocked, "after-the-block")


def test_a_take_over_keeps_only_what_protects_the_data(root, tenant):
    bucket, s3 = tenant.new_bucket(ObjectLockEnabledForBucket=True), tenant.s3
    default = {"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "aws:kms"}}
    s3.put_bucket_encryption(Bucket=bucket, ServerSideEncryptionConfiguration={"Rules": [default]})
    s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration=EXPIRE)
    enable_logging(s3, bucket, tenant.new_bucket())

    take_over(root, bucket)
    s3, where = root.s3, {"Bucket": bucket}
    assert refusal(s3.get_bucket_lifecycle_configuration, **where)[0] == 404
    assert "LoggingEnabled" not in s3.get_bucket_logging(**where)
    assert s3.get_bucket_versioning(**where)["Status"] == "Enabled"
    assert outcome(s3.get_object_lock_configuration, **where) == OK
    assert "aws:kms" in str(s3.get_bucket_encryption(**where))


def test_a_take_over_removes_the_rules_of_events_and_replication(root, make_webhook):
    tenant, target = root.new_account(), Target(root.server, make_webhook().url, "--account", "*")
    bucket, copy = tenant.new_bucket(), root.new_bucket()
    set_versioning(tenant.s3, bucket, "Enabled")
    set_versioning(root.s3, copy, "Enabled")
    notify(tenant.s3, bucket, target.rule())

    take_over(root, bucket)
    assert "QueueConfigurations" not in root.s3.get_bucket_notification_configuration(Bucket=bucket)
    assert target.subscriptions() == []

    replica = replicate(root.server, bucket, root.server, copy)
    root.operate("PUT", f"buckets/{bucket}/owner", {"account": tenant.name})
    assert refusal(tenant.s3.get_bucket_replication, Bucket=bucket)[0] == 404
    assert replica.subscriptions() == []


def test_the_former_owner_keeps_neither_uploads_nor_objects(root, tenant):
    bucket = tenant.new_bucket(ObjectOwnership="ObjectWriter")
    upload = {"Bucket": bucket, "Key": "big"}
    upload["UploadId"] = tenant.s3.create_multipart_upload(**upload)["UploadId"]

    take_over(root, bucket)
    assert outcome(tenant.s3.list_parts, **upload) == DENIED
    assert outcome(tenant.s3.abort_multipart_upload, **upload) == DENIED
    assert outcome(root.s3.abort_multipart_upload, **upload) == OK

    def set_ownership(name):
        controls = {"Rules": [{"ObjectOwnership": name}]}
        return outcome(
            root.s3.put_bucket_ownership_controls, Bucket=bucket, OwnershipControls=controls
        )

    refused = (409, "InvalidBucketState")
    assert set_ownership("BucketOwnerEnforced") == OK
    assert set_ownership("ObjectWriter") == set_ownership("BucketOwnerPreferred") == refused
    assert outcome(root.s3.delete_bucket_ownership_controls, Bucket=bucket) == refused
    assert (tenant.reads(bucket), root.reads(bucket)) == (DENIED, OK)
