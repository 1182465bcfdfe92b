"""What MinIO accepts beyond the limits of AWS, and its settings. Most tests also run on it."""

import json
import time

import pytest

from harness import admin
from harness import server as servers
from harness.clients import client_of, fresh_name, keys_of, put, refusal, set_versioning
from harness.iam import OK, Caller, allow, document, outcome, s3_arn
from harness.minio import DropIn, Mc
from harness.minio_stores import MIB, listing, minio_client
from harness.raw import Connection, Raw, head_bytes
from harness.waiting import wait_until

pytestmark = pytest.mark.slow

SECRET = "a-password"
SHORT_DAYS = {"FERROZONE_OM__LIFECYCLE_DAY": "1s"}


@pytest.fixture
def make_ours(tmp_path):
    made = []

    def make(*flags, **environment):
        made.append(DropIn(tmp_path / f"ours-{len(made)}", *flags, **environment))
        return made[-1].start()

    yield make
    for server in made:
        server.end()


def versioned_bucket(server):
    s3, bucket = minio_client(server), fresh_name()
    s3.create_bucket(Bucket=bucket)
    set_versioning(s3, bucket, "Enabled")
    return s3, bucket


def set_rule(server, bucket, rule):
    mc = Mc(server)
    rules = json.dumps({"Rules": [{"ID": "r", "Status": "Enabled", **rule}]})
    with mc.popen(f"ilm rule import m/{bucket}", stdin=-1) as process:
        output = process.communicate(rules, timeout=60)[0]
    assert process.returncode == 0, output
    return json.loads(mc(f"ilm rule export m/{bucket}"))["Rules"][0]


def large_policy(mc, bucket):
    """Creates a policy of 18 KB that allows reading the bucket."""
    folders = [s3_arn(f"{bucket}/*/{number:03}/${{aws:username}}/*") for number in range(400)]
    folders = folders[: 18_300 // (len(folders[0]) + 4)] + [s3_arn(fresh_name())]
    text = document(allow(["s3:GetObject"], [*folders, s3_arn(f"{bucket}/*")]))
    assert 18_000 < len(text) < 20_000
    name = fresh_name()
    mc(f"admin policy create m {name} policy.json", text)
    return name


def test_a_user_has_many_large_policies_and_groups(either):
    mc, name, bucket = Mc(either), fresh_name(), Caller(either).new_bucket()
    mc(f"admin user add m {name} {SECRET}")
    policies = " ".join(large_policy(mc, bucket) for _ in range(12))
    mc(f"admin policy attach m {policies} --user {name}")
    for number in range(11):
        mc(f"admin group add m {name}-{number} {name}")
    assert Caller(either, name, SECRET).reads(bucket) == OK
    mc(f"admin user rm m {name}")


def test_a_policy_that_would_lock_a_user_out_is_rejected(make_ours):
    server = make_ours()
    mc, bucket = Mc(server), Caller(server).new_bucket()
    policies = [large_policy(mc, bucket) for _ in range(60)]
    mc(f"admin user add m app {SECRET}")
    mc("admin group add m team app")
    mc(f"admin policy attach m {' '.join(policies[:50])} --user app")

    code, output = mc.attempt(f"admin policy attach m {' '.join(policies[50:])} --group team")
    assert code != 0 and "policies of the user app" in output
    assert Caller(server, "app", SECRET).reads(bucket) == OK


def test_the_limits_outlast_the_mode(make_server):
    server = make_server(environment={"FERROZONE_NODE__COMPAT": "minio"}).start()
    mc, bucket = Mc(server), Caller(server).new_bucket()
    mc(f"admin user add m app {SECRET}")
    mc("admin group add m team app")
    mc(f"admin policy attach m {' '.join(large_policy(mc, bucket) for _ in range(12))} --user app")

    server.stop()
    server.start({"FERROZONE_NODE__COMPAT": "none"})
    assert Caller(server, "app", SECRET).reads(bucket) == OK
    Caller(server).iam.update_access_key(UserName="app", AccessKeyId="app", Status="Inactive")


@pytest.mark.parametrize("name", ["my user", "jörg", "CORP\\app", "svc:backup", "host$", "n" * 200])
def test_names_of_users(either, name):
    mc, bucket = Mc(either), Caller(either).new_bucket()
    mc(["admin", "user", "add", "m", name, SECRET])
    home = document(allow(["s3:PutObject"], [s3_arn(f"{bucket}/${{aws:username}}/*")]))
    mc(["admin", "policy", "create", "m", f"home of {bucket}", "policy.json"], home)
    mc(["admin", "policy", "attach", "m", f"home of {bucket}", "--user", name])

    caller = Caller(either, name, SECRET)
    assert caller.writes(bucket, f"{name}/k") == OK
    assert Caller(either, name, SECRET).writes(bucket, "other/k") != OK


def test_no_name_can_match_another(make_ours):
    mc = Mc(make_ours())
    for name in "alice/private", "ali*", "alic?", "${aws:userid}":
        code, output = mc.attempt(["admin", "user", "add", "m", name, SECRET])
        assert code != 0 and "could match another name" in output


@pytest.mark.parametrize("form", ["xn--{}", "{}-s3alias", "sthree-{}"])
def test_names_that_aws_reserves_for_buckets(either, raw, form):
    name = form.format(fresh_name())
    assert Raw(either.address).request("PUT", f"/{name}").status == 200
    assert raw.request("PUT", f"/{name}").status == 400


def test_a_put_may_announce_more_than_5_gib(either):
    raw, bucket = Raw(either.address), Caller(either).new_bucket()
    length = [("Content-Length", str(6 << 30)), ("Expect", "100-continue")]
    headers = raw.signed("PUT", f"/{bucket}/large", length, b"", "UNSIGNED-PAYLOAD", length=False)
    with Connection(either.address) as connection:
        connection.send(head_bytes("PUT", f"/{bucket}/large", headers))
        assert connection.socket.recv(12) == b"HTTP/1.1 100"


@pytest.mark.skipif(not servers.has_long_runs(), reason="it writes 5 GiB")
@pytest.mark.timeout(1800)
def test_a_put_may_have_more_than_5_gib(make_either, tmp_path):
    server, size = make_either().start(), (5 << 30) + 3
    s3, bucket = minio_client(server, read_timeout=600), Caller(server).new_bucket()
    with open(tmp_path / "large", "w+b") as file:
        file.seek(size - 3)
        file.write(b"end")
        file.seek(0)
        put(s3, bucket, "large", file)
    assert s3.get_object(Bucket=bucket, Key="large", Range="bytes=-4")["Body"].read() == b"\0end"


def test_repeated_deletions_make_one_marker(either):
    s3, bucket = versioned_bucket(either)
    put(s3, bucket, "k", b"x")
    first, second = (s3.delete_object(Bucket=bucket, Key="k")["VersionId"] for _ in range(2))
    both = {"Objects": [{"Key": "k"}, {"Key": "never"}]}
    third = s3.delete_objects(Bucket=bucket, Delete=both)["Deleted"][0]["DeleteMarkerVersionId"]

    assert first == second == third
    history = {key: [it["is_marker"] for it in all] for key, all in listing(s3, bucket).items()}
    assert history == {"k": [True, False]}


@pytest.mark.parametrize(
    "rule",
    [
        {"NoncurrentVersionExpiration": {"NewerNoncurrentVersions": 3}},
        {"NoncurrentVersionExpiration": {"NoncurrentDays": 1, "NewerNoncurrentVersions": 500}},
        {"Expiration": {"Days": 9, "ExpiredObjectAllVersions": True}},
        {"DelMarkerExpiration": {"Days": 9}},
    ],
)
def test_forms_of_lifecycle_rules(either, rule):
    _, bucket = versioned_bucket(either)
    assert rule.items() <= set_rule(either, bucket, rule).items()


def history_of(s3, bucket):
    return {key: len(versions) for key, versions in listing(s3, bucket).items()}


@pytest.mark.parametrize(
    "rule, left",
    [
        (
            {"NoncurrentVersionExpiration": {"NewerNoncurrentVersions": 1}},
            {"a/live": 2, "a/gone": 2},
        ),
        ({"Expiration": {"Days": 1, "ExpiredObjectAllVersions": True}}, {"a/gone": 4}),
        ({"DelMarkerExpiration": {"Days": 1}}, {"a/live": 3}),
    ],
)
def test_such_rules_delete_what_they_do_on_minio(make_ours, rule, left):
    server = make_ours(**SHORT_DAYS)
    s3, bucket = versioned_bucket(server)
    for key in ["a/live", "a/gone", "other"] * 3:
        put(s3, bucket, key, b"x")
    s3.delete_object(Bucket=bucket, Key="a/gone")

    set_rule(server, bucket, rule | {"Filter": {"Prefix": "a/"}})
    wait_until("the deletions", lambda: history_of(s3, bucket) == left | {"other": 3}, 60)
    time.sleep(3)
    assert history_of(s3, bucket) == left | {"other": 3}


def begin_upload(s3, bucket, key):
    """Returns a function that adds a part."""
    upload = dict(Bucket=bucket, Key=key)
    upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
    return lambda body=b"x": s3.upload_part(**upload, PartNumber=1, Body=body)


def uploads_of(s3, bucket):
    return {it["Key"] for it in s3.list_multipart_uploads(Bucket=bucket).get("Uploads", [])}


def test_a_stale_upload_is_removed(make_either):
    quick = {f"MINIO_API_STALE_UPLOADS_{it}": "2s" for it in ("EXPIRY", "CLEANUP_INTERVAL")}
    server = make_either(**quick).start()
    s3, bucket = minio_client(server), Caller(server).new_bucket()
    upload = s3.create_multipart_upload(Bucket=bucket, Key="k")["UploadId"]
    parts = lambda: outcome(s3.list_parts, Bucket=bucket, Key="k", UploadId=upload)
    wait_until("its removal", lambda: parts() == (404, "NoSuchUpload"), 60, pause_s=0.3)


def test_a_new_part_or_a_rule_keeps_an_upload(make_ours):
    server = make_ours(MINIO_API_STALE_UPLOADS_EXPIRY="6s")
    s3, bucket = client_of(server), Caller(server).new_bucket()
    abort = {"AbortIncompleteMultipartUpload": {"DaysAfterInitiation": 7}}
    rules = {"Rules": [{"Status": "Enabled", "Filter": {"Prefix": "ruled"}, **abort}]}
    s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration=rules)
    add_part, *_ = (begin_upload(s3, bucket, key) for key in ("active", "ruled", "stale"))

    wait_until("the removal", lambda: add_part() and "stale" not in uploads_of(s3, bucket), 60, 0.3)
    assert uploads_of(s3, bucket) == {"active", "ruled"}


def test_status_reports_abandoned_uploads_in_every_mode(make_server):
    server = make_server({"om": {"lifecycle_day": "500ms"}}).start()
    s3, bucket = client_of(server), Caller(server).new_bucket()
    is_reported = lambda: "abandoned_uploads" in [it["code"] for it in admin.problems(server)]
    begin_upload(s3, bucket, "large")(bytes(65 * MIB))
    wait_until("the problem", is_reported, 60, pause_s=0.3)

    [upload] = s3.list_multipart_uploads(Bucket=bucket)["Uploads"]
    s3.abort_multipart_upload(Bucket=bucket, Key="large", UploadId=upload["UploadId"])
    wait_until("its end", lambda: not is_reported(), 60, pause_s=0.3)


@pytest.mark.parametrize("value", ["off", "false", "ON"])
def test_only_on_leaves_the_root_user_enabled(make_either, value):
    server = make_either(MINIO_API_ROOT_ACCESS="on").start()
    mc, bucket = Mc(server), Caller(server).new_bucket()
    mc(f"admin user add m app {SECRET}")
    mc("admin policy attach m readwrite --user app")
    mc(f"admin user svcacct add m {servers.ROOT_ACCESS_KEY} --access-key job --secret-key {SECRET}")
    server.stop()

    server.environment["MINIO_API_ROOT_ACCESS"] = value
    server.checked_by = ("app", SECRET)
    server.start()
    assert Caller(server, "app", SECRET).reads(bucket) == OK
    assert refusal(client_of(server).list_buckets) == (403, "InvalidAccessKeyId")
    assert Caller(server, "job", SECRET).reads(bucket)[0] == 403


def test_a_disabled_root_user_still_provisions_but_cannot_administer(make_ours, tmp_path):
    file = tmp_path / "store.toml"
    file.write_text("[buckets.declared]\nversioning = true\n")
    server = make_ours("--provision", file, MINIO_API_ROOT_ACCESS="off")

    assert Caller(server).admin("GET", "status").status == 403
    assert json.loads(admin.admin(server, "get", "/api/v1/status"))["om"]["buckets"] == 1
    assert outcome(keys_of, client_of(server), "declared")[0] == 403


def test_flags_for_timeouts_and_tuning(make_either):
    flags = "--idle-timeout 2s --read-header-timeout 1m --shutdown-timeout 5s --dns-cache-ttl 1m"
    server = make_either(*flags.split(), "--max-idle-conns-per-host", "99").start()
    with Connection(server.address) as connection:
        connection.send(head_bytes("GET", "/minio/health/live", [("Host", "localhost")]))
        assert connection.read_response().status == 200
        assert connection.is_closed_by_server()
