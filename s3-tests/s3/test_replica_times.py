"""Only `replica:SetModificationTime` lets a replica keep the time that its sender specifies."""

import datetime
import json
import subprocess

import pytest

from harness import server as servers
from harness.clients import body_of, put, put_by_upload, set_versioning
from harness.iam import DENIED, Caller, allow, deny, document, outcome, s3_arn
from harness.replicas import contents, listing, versioned_bucket
from harness.targets import Target
from s3.test_replicas import ORIGIN, sending
from s3.test_replication import rule, run_site, set_rules

RIGHT = "replica:SetModificationTime"
PAST = 2020


@pytest.fixture(scope="module")
def first(tmp_path_factory):
    yield from run_site(servers.Server(tmp_path_factory.mktemp("first")))


@pytest.fixture(scope="module")
def second(tmp_path_factory):
    yield from run_site(servers.Server(tmp_path_factory.mktemp("second")))


@pytest.fixture(scope="module")
def tenant(second):
    return Caller(second).new_account()


@pytest.fixture
def box(tenant):
    name = tenant.new_bucket()
    set_versioning(tenant.s3, name, "Enabled")
    return name


def backdating(caller):
    return sending(caller.client("s3", signature_version="s3v4"), year=PAST, replica=True)


def is_backdated(owner, caller, bucket, key="new"):
    """Writes a replica, one in parts and a delete marker, which must all be treated alike."""
    s3 = backdating(caller)
    put(s3, bucket, key, b"whole", Metadata=ORIGIN)
    put_by_upload(s3, bucket, key, b"in parts", Metadata=ORIGIN)
    s3.delete_object(Bucket=bucket, Key=key)

    written = [it for kind in listing(owner.s3, bucket) for it in kind if it["Key"] == key]
    assert len(written) == 3
    (is_past,) = {it["LastModified"].year == PAST for it in written}
    return is_past


def command(server, *words):
    return subprocess.check_output([servers.binary(), *words, *server.served_by()], timeout=120)


def test_a_key_with_all_of_s3_cannot_mislead_a_restore(second):
    root, bucket = Caller(second), versioned_bucket(second)
    keys = ["whole", "in-parts", "copied", "deleted", "renamed"]
    for key in keys:
        put(sending(root.client("s3"), year=PAST - 1), bucket, key, b"good")

    thief = backdating(root.new_user(allow("s3:*")))
    put(thief, bucket, "whole", b"bad", Metadata=ORIGIN)
    put_by_upload(thief, bucket, "in-parts", b"bad", Metadata=ORIGIN)
    replaced = dict(Metadata=ORIGIN, MetadataDirective="REPLACE")
    thief.copy_object(Bucket=bucket, Key="copied", CopySource=f"{bucket}/whole", **replaced)
    thief.delete_object(Bucket=bucket, Key="deleted")
    thief.meta.events.register(
        "before-sign.s3",
        lambda request, **_: request.headers.add_header(
            "x-amz-ferrozone-renamed", f"{PAST}-06-01T00:00:00Z"
        ),
    )
    put(thief, bucket, "renamed", b"bad", Metadata=ORIGIN)

    command(second, "restore", f"s3://{bucket}/", "--at", f"{PAST + 1}-01-01T00:00Z")
    for key in keys:
        assert body_of(root.s3, bucket, key) == b"good", key


def test_any_account_can_grant_the_right(tenant, box):
    user = tenant.new_user(allow("s3:*"))
    assert not is_backdated(tenant, user, box, "before")

    # The gateway has cached the user's policies, and a change still applies to the next request.
    tenant.set_policy(user, allow("s3:*"), allow(RIGHT, s3_arn(f"{box}/in/*")))
    assert is_backdated(tenant, user, box, "in/granted")
    assert not is_backdated(tenant, user, box, "out/granted")
    tenant.set_policy(user, allow(["s3:*", RIGHT]), deny(RIGHT))
    assert not is_backdated(tenant, user, box, "in/revoked")

    assert is_backdated(tenant, tenant, box, "root")


def test_the_right_is_not_granted_by_accident_or_by_the_key_itself(tenant, box):
    all_but_iam = {"Effect": "Allow", "NotAction": "iam:*", "Resource": "*"}
    assert not is_backdated(tenant, tenant.new_user(all_but_iam), box, "not-action")

    user = tenant.new_user(allow("s3:*"))
    own = allow("*", s3_arn(f"{box}/*"), Principal={"AWS": user.arn})
    user.s3.put_bucket_policy(Bucket=box, Policy=document(own))
    assert not is_backdated(tenant, user, box, "bucket-policy")


def test_the_right_applies_only_to_replicas(tenant, box):
    user = tenant.new_user(allow(["s3:*", RIGHT]))
    plain = sending(user.client("s3"), year=PAST)
    assert outcome(plain.put_object, Bucket=box, Key="k") == DENIED


@pytest.mark.parametrize("is_of_earlier_release", [False, True])
def test_a_replicate_grant_has_the_right(second, is_of_earlier_release):
    root, bucket = Caller(second), versioned_bucket(second)
    words = ["--user", bucket, "--allow", "replicate", "--bucket", bucket]
    key = json.loads(command(second, "key", "create", "--json", *words))
    where = dict(UserName=bucket, PolicyName=bucket)
    policy = json.dumps(root.iam.get_user_policy(**where)["PolicyDocument"])
    assert RIGHT in policy

    if is_of_earlier_release:
        older = policy.replace(f', "{RIGHT}"', "")
        assert RIGHT not in older
        root.iam.put_user_policy(**where, PolicyDocument=older)
    assert is_backdated(root, Caller(second, key["access_key"], key["secret_key"]), bucket)


def write_history(server):
    bucket = versioned_bucket(server)
    s3 = sending(Caller(server).client("s3"), year=PAST)
    for key in ("kept", "deleted", "back"):
        put(s3, bucket, key, b"one")
        put_by_upload(s3, bucket, key, b"two")
    for key in ("deleted", "back"):
        s3.delete_object(Bucket=bucket, Key=key)
    put(s3, bucket, "back", b"three")
    return bucket


def assert_is_copy_with_arrival_times(source, target, bucket):
    assert contents(target.s3, bucket) == contents(source.s3, bucket)
    copies, originals = listing(target.s3, bucket), listing(source.s3, bucket)
    assert [len(kind) for kind in copies] == [len(kind) for kind in originals]
    recently = datetime.datetime.now(datetime.UTC) - datetime.timedelta(days=1)
    assert all(it["LastModified"] > recently for kind in copies for it in kind)


def test_replication_works_without_the_right(first, second, tenant):
    source, bucket = Caller(first), write_history(first)
    tenant.s3.create_bucket(Bucket=bucket)
    set_versioning(tenant.s3, bucket, "Enabled")
    user = tenant.new_user(allow("s3:*"))
    words = ["--user", user.access_key, "--bucket", f"s3://{bucket}"]
    target = Target(first, f"{second.endpoint}/{bucket}", *words, secret=user.secret_key)
    set_rules(source.s3, bucket, rule(target))
    assert target.wait_until_idle()["failures"] == 0
    assert_is_copy_with_arrival_times(source, tenant, bucket)

    # A replica's arrival time does not hide a later write with an older date.
    put(sending(source.client("s3"), year=PAST + 1), bucket, "kept", b"four")
    assert target.wait_until_idle()["failures"] == 0
    assert_is_copy_with_arrival_times(source, tenant, bucket)
    assert tenant.s3.head_object(Bucket=bucket, Key="kept")["ReplicationStatus"] == "REPLICA"


@pytest.mark.parametrize("actions", [["s3:*"], ["s3:*", RIGHT]])
def test_mirror_works_with_and_without_the_right(first, second, tenant, actions):
    bucket, user = write_history(first), tenant.new_user(allow(actions))
    environment = {
        "SOURCE_ACCESS_KEY_ID": servers.ROOT_ACCESS_KEY,
        "SOURCE_SECRET_ACCESS_KEY": servers.ROOT_SECRET_KEY,
        "AWS_ACCESS_KEY_ID": user.access_key,
        "AWS_SECRET_ACCESS_KEY": user.secret_key,
        "AWS_ENDPOINT_URL": second.endpoint,
    }
    words = ["mirror", "--source-endpoint", first.endpoint, f"s3://{bucket}", f"s3://{bucket}"]

    # Lifecycle rules count from the times of its copies, so only an admin may set those.
    for _ in range(2):
        done = subprocess.run(
            [servers.binary(), *words], env=environment, capture_output=True, timeout=120
        )
        assert b"admin:SetModificationTime" in done.stdout or done.returncode == 0, done
        assert_is_copy_with_arrival_times(Caller(first), tenant, bucket)
