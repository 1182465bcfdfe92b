"""What a replica keeps between two Ferrozones, and what a stolen first site can do with its key."""

import contextlib
import datetime
import http.client
import http.server
import json
import subprocess
import threading

import pytest

from harness import server as servers
from harness.admin import admin
from harness.clients import (
    body_of,
    client_of,
    fresh_name,
    keys_of,
    pattern,
    put,
    put_by_upload,
    refusal,
)
from harness.iam import DENIED, OK, Caller, deny, document, outcome, s3_arn
from harness.replicas import listing, versioned_bucket
from harness.targets import Target
from harness.waiting import wait_until
from s3.test_replication import CUSTOMER_KEY, rule, run_site, set_rules, status_of

NOW = datetime.datetime.now(datetime.UTC).replace(microsecond=0)
DAY = datetime.timedelta(days=1)
ORIGIN = {"ferrozone-replica-of": "1 x"}


@pytest.fixture(scope="module")
def first(tmp_path_factory):
    yield from run_site(servers.Server(tmp_path_factory.mktemp("first")))


@pytest.fixture(scope="module")
def second(tmp_path_factory):
    config = {"om": {"lifecycle_day": "1s"}}
    yield from run_site(servers.Server(tmp_path_factory.mktemp("second"), config))


class Sites:
    """A bucket at both sites, and the key that the manual gives the first site."""

    def __init__(self, first, second):
        self.first, self.second = first, second
        self.s3, self.remote = client_of(first), client_of(second)
        self.bucket = versioned_bucket(first, ObjectLockEnabledForBucket=True)
        self.remote.create_bucket(Bucket=self.bucket, ObjectLockEnabledForBucket=True)
        words = ["--user", fresh_name(), "--allow", "replicate", "--bucket", self.bucket]
        key = json.loads(admin(second, "key", "create", "--json", *words))
        self.key = key["access_key"], key["secret_key"]

    def replicate(self, endpoint=None, destination=None, **fields):
        url = f"{endpoint or self.second.endpoint}/{self.bucket}"
        words = ["--user", self.key[0], "--bucket", f"s3://{self.bucket}"]
        target = Target(self.first, url, *words, secret=self.key[1])
        destination = {"Bucket": target.arn} | (destination or {})
        set_rules(self.s3, self.bucket, rule(target, Destination=destination, **fields))
        return target

    def thief(self, **headers):
        return sending(client_of(self.second, *self.key), **headers)

    def restore(self, *words):
        words = [servers.binary(), "restore", f"s3://{self.bucket}/", "--json", *words]
        return json.loads(subprocess.check_output([*words, *self.second.served_by()], timeout=60))

    def expire_at_second(self, **actions):
        rules = {"Rules": [{"Status": "Enabled", "Filter": {}, **actions}]}
        self.remote.put_bucket_lifecycle_configuration(
            Bucket=self.bucket, LifecycleConfiguration=rules
        )


@pytest.fixture
def sites(first, second):
    return Sites(first, second)


def sending(client, year=None, replica=False):
    """Makes a client date its writes, or call them replicas."""

    def add(request, **_):
        if year:
            request.headers["x-amz-ferrozone-last-modified"] = f"{year}-01-01T00:00:00Z"
        if replica:
            request.headers["x-amz-ferrozone-replica"] = "true"

    client.meta.events.register("before-sign.s3", add)
    return client


@contextlib.contextmanager
def proxy(server, passes):
    """Passes each request on to a server if `passes` says so, and else answers with 503."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            body = self.rfile.read(int(self.headers.get("content-length", 0)))
            if not passes(self.command, self.path):
                return self.send_error(503)
            with contextlib.closing(http.client.HTTPConnection(*server.address)) as connection:
                connection.request(self.command, self.path, body, dict(self.headers))
                response = connection.getresponse()
                body = response.read()
            self.send_response_only(response.status)
            for name, value in response.getheaders():
                if name.lower() not in ("transfer-encoding", "connection"):
                    self.send_header(name, value)
            self.send_header("Connection", "close")
            self.end_headers()
            self.wfile.write(body)

        do_HEAD = do_PUT = do_POST = do_DELETE = do_GET

        def log_message(self, *_):
            pass

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as listener:
        threading.Thread(target=listener.serve_forever, args=(0.01,)).start()
        try:
            yield f"http://127.0.0.1:{listener.server_port}"
        finally:
            listener.shutdown()


def put_in_parts(s3, bucket, key, **more):
    where = dict(Bucket=bucket, Key=key)
    where["UploadId"] = s3.create_multipart_upload(**where, **more)["UploadId"]
    algorithm = {name: more[name] for name in more.keys() & {"ChecksumAlgorithm"}}
    names = ["ETag", *[f"Checksum{name}" for name in algorithm.values()]]

    parts = []
    for number, body in enumerate([pattern(5 << 20), b"end"], 1):
        part = s3.upload_part(**where, PartNumber=number, Body=body, **algorithm)
        parts.append({"PartNumber": number} | {name: part[name] for name in names})
    s3.complete_multipart_upload(**where, MultipartUpload={"Parts": parts})


def head(s3, bucket, key, **more):
    """Returns the headers of HEAD, without those that name the request or the copy."""
    answer = s3.head_object(Bucket=bucket, Key=key, ChecksumMode="ENABLED", **more)
    own = "date x-amz-request-id x-amz-version-id x-amz-replication-status"
    own = [*own.split(), "x-amz-meta-ferrozone-replica-of"]
    headers = answer["ResponseMetadata"]["HTTPHeaders"]
    return {name: value for name, value in headers.items() if name not in own}


def test_a_replica_keeps_all_that_head_says(sites):
    s3, bucket, name = sending(client_of(sites.first), year=2020), sites.bucket, fresh_name()
    for server in (sites.first, sites.second):
        admin(server, "encryption-key", "create", name)
    described = dict(
        CacheControl="no-cache",
        ContentDisposition="inline",
        ContentEncoding="gzip",
        ContentLanguage="de",
        ContentType="text/x",
        Expires=NOW,
        Metadata={"a": "b  c", "empty": ""},
        Tagging="a=1",
        WebsiteRedirectLocation="/other",
        StorageClass="STANDARD_IA",
    )
    kms = dict(ServerSideEncryption="aws:kms", SSEKMSKeyId=name, BucketKeyEnabled=True)
    put(s3, bucket, "whole", b"x", **described, **kms)
    put(s3, bucket, "sha1", b"x", ChecksumAlgorithm="SHA1", StorageClass="GLACIER_IR")
    in_parts = {
        "plain": described,
        "composite": dict(ChecksumAlgorithm="SHA256", **kms),
        "full": dict(ChecksumAlgorithm="CRC32", ChecksumType="FULL_OBJECT"),
    }
    for key, more in in_parts.items():
        put_in_parts(s3, bucket, key, **more)

    assert sites.replicate().wait_until_idle()["failures"] == 0
    assert "2020" in head(sites.remote, bucket, "plain")["last-modified"]
    for key in keys_of(sites.s3, bucket):
        for part in ({}, {"PartNumber": 1}):
            assert head(sites.remote, bucket, key, **part) == head(sites.s3, bucket, key, **part)


def test_a_rule_can_name_another_class(sites):
    put(sites.s3, sites.bucket, "k", b"x", StorageClass="STANDARD_IA")
    sites.replicate(destination={"StorageClass": "ONEZONE_IA"}).wait_until_idle()
    assert head(sites.remote, sites.bucket, "k")["x-amz-storage-class"] == "ONEZONE_IA"


def test_the_second_site_restores_to_a_time_of_the_first(sites):
    bucket, keys = sites.bucket, [f"k{number:02}" for number in range(14)]
    dated = {year: sending(client_of(sites.first), year=year) for year in (2020, 2021, 2023)}
    for key in [*keys, "gone", "back"]:
        put(dated[2020], bucket, key, b"old")
    for key in ("gone", "back"):
        dated[2021].delete_object(Bucket=bucket, Key=key)
    for key in ("k00", "back"):
        put(dated[2023], bucket, key, b"new")
    sites.replicate().wait_until_idle()

    report = sites.restore("--at", "2022-01-01T00:00Z")
    assert (report["restored"], report["deleted"]) == (1, 1)
    assert keys_of(sites.remote, bucket) == keys and body_of(sites.remote, bucket, "k00") == b"old"
    assert sites.restore("--at", "2022-01-01T00:00Z")["restored"] == 0


def test_an_old_version_that_is_wanted_late_arrives_and_misleads_no_restore(sites):
    bucket, wanted = sites.bucket, {"Key": "a", "Value": "b"}
    ids = [
        put(sending(client_of(sites.first), year=year), bucket, "k", b"%d" % year, Tagging=tags)
        for year, tags in ((2020, "a=c"), (2021, "a=b"), (2023, "a=b"))
    ]
    sites.expire_at_second(NoncurrentVersionExpiration={"NoncurrentDays": 36_000})
    target = sites.replicate(Filter={"Tag": wanted}, DeleteMarkerReplication={"Status": "Disabled"})
    target.wait_until_idle()

    # Only the retry can send it, and must not take it for expired.
    refuse = deny("s3:PutObject", s3_arn(f"{bucket}/*"), Principal="*")
    sites.remote.put_bucket_policy(Bucket=bucket, Policy=document(refuse))
    sites.s3.put_object_tagging(
        Bucket=bucket, Key="k", VersionId=ids[0]["VersionId"], Tagging={"TagSet": [wanted]}
    )
    target.wait_for("the failure", lambda state: state["failures"] == 1)
    sites.remote.delete_bucket_policy(Bucket=bucket)
    target.wait_for("the retry", lambda state: state["failures"] == 0)
    years = [version["LastModified"].year for version in listing(sites.remote, bucket)[0]]
    assert years == [2023, 2020, 2023, 2021]

    sites.restore("--at", "2022-01-01T00:00Z")
    assert body_of(sites.remote, bucket, "k") == b"2021"


def test_a_restore_by_arrival_ignores_forged_times(sites, capfd):
    for key in "ab":
        put(sending(client_of(sites.second), year=2020), sites.bucket, key, b"good")
    thief = sites.thief(year=2019, replica=True)
    put(thief, sites.bucket, "a", b"bad", Metadata=ORIGIN)
    thief.delete_object(Bucket=sites.bucket, Key="b")

    # A time just before the chosen point wins, so the command says that it is the sender's.
    put(sites.thief(year=2021, replica=True), sites.bucket, "a", b"bad", Metadata=ORIGIN)
    sites.restore("--at", "2021-01-01T00:00Z", "--dry-run")
    assert "for 1 object" in capfd.readouterr().err

    assert sites.restore("--at", "2021-01-01T00:00Z", "--by-arrival")["restored"] == 2
    assert [body_of(sites.remote, sites.bucket, key) for key in "ab"] == [b"good"] * 2


def test_the_key_sets_times_only_on_replicas(sites):
    bucket, where = sites.bucket, dict(Bucket=sites.bucket, Key="k")
    plain, claiming = sites.thief(year=2020), sites.thief(year=2020, replica=True)
    assert outcome(plain.put_object, **where, Metadata=ORIGIN) == DENIED
    assert outcome(plain.delete_object, **where) == DENIED
    for write in (put, put_by_upload):
        assert refusal(write, claiming, bucket, "k", b"") == (400, "InvalidRequest")
    assert listing(sites.remote, bucket) == [[], []]

    # The claim itself needs the right to replicate.
    words = ["--user", fresh_name(), "--allow", "write,delete", "--bucket", bucket]
    key = json.loads(admin(sites.second, "key", "create", "--json", *words))
    writer = client_of(sites.second, key["access_key"], key["secret_key"])
    sending(writer, year=2020, replica=True)
    assert outcome(writer.put_object, **where, Metadata=ORIGIN) == DENIED
    assert outcome(writer.delete_object, **where) == DENIED


def test_lifecycle_rules_count_from_the_arrival(sites):
    bucket, thief = sites.bucket, sites.thief(year=2020, replica=True)
    moved = sending(client_of(sites.second), year=2020)
    for key in ("covered", "deleted", "in-parts"):
        put(moved, bucket, key, b"good")
    put(thief, bucket, "covered", b"bad", Metadata=ORIGIN)
    put_by_upload(thief, bucket, "in-parts", b"bad", Metadata=ORIGIN)
    thief.delete_object(Bucket=bucket, Key="deleted")
    put(thief, bucket, "deleted", b"bad", Metadata=ORIGIN)
    before = listing(sites.remote, bucket)

    # An object that an admin has moved here shows when the rules have run.
    days = 36_000
    put(moved, bucket, "witness", b"")
    put(moved, bucket, "witness", b"")
    sites.expire_at_second(
        Expiration={"Days": days}, NoncurrentVersionExpiration={"NoncurrentDays": days}
    )

    def witnesses():
        return [it for it in listing(sites.remote, bucket)[0] if it["Key"] == "witness"]

    wait_until("lifecycle", lambda: [it["IsLatest"] for it in witnesses()] == [False])
    after = [
        [it for it in kind if it["Key"] != "witness"] for kind in listing(sites.remote, bucket)
    ]
    assert after == before
    expiration = sites.remote.head_object(Bucket=bucket, Key="covered")["Expiration"]
    assert int(expiration.split()[3]) >= (NOW + days * DAY).year


def test_the_key_makes_a_lock_stricter_but_bypasses_none(sites):
    bucket, until = sites.bucket, NOW + 2 * DAY
    lock = dict(ObjectLockMode="GOVERNANCE", ObjectLockRetainUntilDate=until)
    for client, key in ((sites.s3, "raised"), (sites.s3, "kept"), (sites.remote, "own")):
        put(client, bucket, key, b"x", **lock)
    target = sites.replicate()
    target.wait_until_idle()

    def retain(client, key, mode, until, **more):
        retention = {"Mode": mode, "RetainUntilDate": until} if mode else {}
        where = dict(Bucket=bucket, Key=key)
        return outcome(client.put_object_retention, **where, Retention=retention, **more)

    assert retain(sites.s3, "raised", "COMPLIANCE", until, BypassGovernanceRetention=True) == OK
    assert target.wait_until_idle()["failures"] == 0
    assert head(sites.remote, bucket, "raised")["x-amz-object-lock-mode"] == "COMPLIANCE"

    for bypasses in (False, True):
        for attempt in [
            ("kept", None, None),
            ("kept", "GOVERNANCE", until - DAY),
            ("kept", "COMPLIANCE", until - DAY),
            ("raised", "GOVERNANCE", until + DAY),
            ("raised", "COMPLIANCE", until - DAY),
            ("own", "COMPLIANCE", until),
        ]:
            thief = sites.thief(replica=True)
            assert retain(thief, *attempt, BypassGovernanceRetention=bypasses) == DENIED, attempt


@pytest.mark.parametrize("longer", [{"NoncurrentDays": 36_000}, {"NewerNoncurrentVersions": 5}])
def test_a_comparison_leaves_out_only_what_the_targets_rules_remove(sites, longer):
    bucket, target = sites.bucket, sites.replicate()
    for body in (b"1", b"2", b"3"):
        put(sending(client_of(sites.first), year=2020), bucket, "k", body)
    target.wait_until_idle()
    sites.expire_at_second(NoncurrentVersionExpiration={"NoncurrentDays": 1})
    wait_until("lifecycle", lambda: len(listing(sites.remote, bucket)[0]) == 1)

    sites.expire_at_second(NoncurrentVersionExpiration={"NoncurrentDays": 1000})
    before = listing(sites.remote, bucket)
    target.command("resync")
    target.wait_until_idle()
    assert listing(sites.remote, bucket) == before

    sites.expire_at_second(NoncurrentVersionExpiration={"NoncurrentDays": 1000} | longer)
    target.command("resync")
    target.wait_until_idle()
    assert len({version["ETag"] for version in listing(sites.remote, bucket)[0]}) == 3


def test_the_right_to_replicate_of_an_earlier_version_reads_the_rules_too(sites):
    iam = Caller(sites.second).iam
    user = iam.get_access_key_last_used(AccessKeyId=sites.key[0])["UserName"]
    where = dict(UserName=user, PolicyName=sites.bucket)
    policy = iam.get_user_policy(**where)["PolicyDocument"]
    policy["Statement"][0]["Action"].remove("s3:GetLifecycleConfiguration")
    iam.put_user_policy(**where, PolicyDocument=json.dumps(policy))

    read_rules = sites.thief().get_bucket_lifecycle_configuration
    assert refusal(read_rules, Bucket=sites.bucket) == (404, "NoSuchLifecycleConfiguration")


def test_an_interrupted_copy_leaves_no_upload(sites):
    bucket, is_down = sites.bucket, threading.Event()

    def uploads():
        return sites.remote.list_multipart_uploads(Bucket=bucket).get("Uploads", [])

    def passes(method, path):
        if "partNumber=2" in path and not has_failed:
            has_failed.append(is_down.set())
        return not is_down.is_set()

    # The target goes away during a copy, whose version is removed before it is back.
    has_failed = []
    put_in_parts(sites.s3, bucket, "k")
    with proxy(sites.second, passes) as endpoint:
        target = sites.replicate(endpoint)
        target.wait_for("the outage", lambda state: state["last_error"])
        assert len(uploads()) == 1
        version = listing(sites.s3, bucket)[0][0]["VersionId"]
        sites.s3.delete_object(Bucket=bucket, Key="k", VersionId=version)
        is_down.clear()
        wait_until("the abort", lambda: uploads() == [])
        sites.s3.delete_bucket_replication(Bucket=bucket)

    # A gateway that was killed remembers nothing, so the next attempt ends its upload.
    where, sender = dict(Bucket=bucket, Key="k"), sites.thief(replica=True)
    others = [
        sender.create_multipart_upload(**where, Metadata=metadata)["UploadId"]
        for metadata in ({}, {"ferrozone-replica-of": "2 y"})
    ]
    for _ in range(3):
        last = sender.create_multipart_upload(**where, Metadata=ORIGIN)["UploadId"]
    assert {upload["UploadId"] for upload in uploads()} == {*others, last}


def test_a_slow_copy_holds_up_no_other_key(sites):
    bucket, has_begun, may_end = sites.bucket, threading.Event(), threading.Event()

    def passes(method, path):
        if (method, path) == ("PUT", f"/{bucket}/slow"):
            has_begun.set()
            may_end.wait(50)
        return True

    with proxy(sites.second, passes) as endpoint:
        target = sites.replicate(endpoint)
        target.wait_until_idle()
        put(sites.s3, bucket, "slow", b"1")
        assert has_begun.wait(30)
        put(sites.s3, bucket, "slow", b"2")
        put(sites.s3, bucket, "quick", b"")
        wait_until("the other key", lambda: keys_of(sites.remote, bucket) == ["quick"])
        assert status_of(sites.s3, bucket, "slow") == "PENDING"

        may_end.set()
        assert target.wait_until_idle()["failures"] == 0
        assert body_of(sites.remote, bucket, "slow") == b"2"
        assert len(listing(sites.remote, bucket)[0]) == 3
        sites.s3.delete_bucket_replication(Bucket=bucket)


def test_a_change_lists_only_the_newest_versions(sites):
    bucket, listings = sites.bucket, []

    def passes(method, path):
        listings.extend([path] * ("versions" in path))
        return True

    ids = [put(sites.s3, bucket, "k", b"%d" % number)["VersionId"] for number in range(70)]
    with proxy(sites.second, passes) as endpoint:
        target = sites.replicate(endpoint)
        target.wait_until_idle()
        listings.clear()
        put(sites.s3, bucket, "k", b"last")
        target.wait_until_idle()
        assert listings and all("max-keys=65" in path for path in listings)

        # The listing grows until it has the version that was changed.
        tags = [{"Key": "a", "Value": "b"}]
        where = dict(Bucket=bucket, Key="k")
        sites.s3.put_object_tagging(**where, VersionId=ids[0], Tagging={"TagSet": tags})
        target.wait_until_idle()
        sites.s3.delete_bucket_replication(Bucket=bucket)

    copies = listing(sites.remote, bucket)[0]
    assert len(copies) == 71 and body_of(sites.remote, bucket, "k") == b"last"
    oldest = sites.remote.get_object_tagging(**where, VersionId=copies[-1]["VersionId"])
    assert oldest["TagSet"] == tags


def test_only_the_versions_that_are_missing_have_failed(sites):
    s3, bucket, target = sites.s3, sites.bucket, sites.replicate()
    arrived = put(s3, bucket, "k", b"1")["VersionId"]
    target.wait_until_idle()
    refuse = deny("s3:PutObject", s3_arn(f"{bucket}/k"), Principal="*")
    sites.remote.put_bucket_policy(Bucket=bucket, Policy=document(refuse))

    refused = []
    for body in (b"2", b"3"):
        refused.append(put(s3, bucket, "k", body)["VersionId"])
        target.wait_until_idle()
    secret = put(s3, bucket, "mixed", b"1", **CUSTOMER_KEY)["VersionId"]
    put(s3, bucket, "mixed", b"2")
    assert target.wait_until_idle()["failures"] == 2

    found = [status_of(s3, bucket, "k", VersionId=version) for version in (arrived, *refused)]
    assert found == ["COMPLETED", "FAILED", "FAILED"]
    assert status_of(s3, bucket, "mixed", VersionId=secret, **CUSTOMER_KEY) == "FAILED"
    assert status_of(s3, bucket, "mixed") == "COMPLETED"
    s3.delete_bucket_replication(Bucket=bucket)
