"""MinIO's targets, records, streams of events, and listings with metadata.

The tests with the fixtures `either` and `make_either` pass on MinIO too.
"""

import collections
import contextlib
import datetime
import json
import re
import urllib.request
import uuid

import pytest

from harness.admin import admin
from harness.clients import fresh_name, put, put_by_upload, refusal, set_versioning
from harness.iam import Caller, allow, deny, document, s3_arn
from harness.minio import DropIn, Mc
from harness.raw import Raw
from harness.server import ROOT_ACCESS_KEY
from harness.targets import CHANGES, Stream, notify
from harness.waiting import wait_until

ARN = "arn:minio:sqs::Main:webhook"
LISTEN = "s3:ListenBucketNotification"
KEY = "a b/ü+c~*"
HEADERS = dict(ContentType="text/x", CacheControl="no-cache", Metadata={"my-key": "V"})
METADATA = {"content-type": "text/x", "cache-control": "no-cache", "X-Amz-Meta-My-Key": "V"}
NAMESPACE = "{http://s3.amazonaws.com/doc/2006-03-01/}"


def variables(webhook, end="_Main", **more):
    settings = {"ENABLE": "on", "ENDPOINT": webhook.url, **more}
    return {f"MINIO_NOTIFY_WEBHOOK_{name}{end}": value for name, value in settings.items()}


def rule(events=CHANGES, arn=ARN, **filters):
    rules = [{"Name": name, "Value": value} for name, value in filters.items()]
    return {"QueueArn": arn, "Events": events, "Filter": {"Key": {"FilterRules": rules}}}


def messages(webhook, count):
    wait_until(f"{count} messages", lambda: len(webhook.requests) >= count)
    return [json.loads(body) for _, body in webhook.requests]


def summary(record):
    return record["eventName"], record["s3"]["object"]["key"]


def check_record(record, server, bucket, answer, key, region=""):
    """Checks each field of the record of an upload of `hello` with `HEADERS` by the root user."""
    datetime.datetime.strptime(record["eventTime"], "%Y-%m-%dT%H:%M:%S.%fZ")
    assert re.fullmatch("[0-9A-F]{16}", record["s3"]["object"].pop("sequencer"))
    assert record["source"].pop("userAgent").startswith("Boto3/")
    uuid.UUID(record["responseElements"].pop("x-minio-deployment-id"))

    root = {"principalId": ROOT_ACCESS_KEY}
    assert record == {
        "eventVersion": "2.0",
        "eventSource": "minio:s3",
        "awsRegion": region,
        "eventTime": record["eventTime"],
        "eventName": "s3:ObjectCreated:Put",
        "userIdentity": root,
        "requestParameters": {**root, "region": region, "sourceIPAddress": "127.0.0.1"},
        "responseElements": {
            "x-amz-id-2": answer["ResponseMetadata"]["HostId"],
            "x-amz-request-id": answer["ResponseMetadata"]["RequestId"],
            "x-minio-origin-endpoint": server.endpoint,
        },
        "s3": {
            "s3SchemaVersion": "1.0",
            "configurationId": "Config",
            "bucket": {"name": bucket, "ownerIdentity": root, "arn": s3_arn(bucket)},
            "object": {
                "key": key,
                "size": 5,
                "eTag": answer["ETag"].strip('"'),
                "contentType": "text/x",
                "userMetadata": METADATA,
            },
        },
        "source": {"host": "127.0.0.1", "port": ""},
    }


@pytest.mark.parametrize("region", ["", "us-east-1"])
def test_variables_define_a_webhook_that_gets_minios_message(make_either, make_webhook, region):
    webhook, unnamed = make_webhook(), make_webhook()
    settings = variables(webhook, AUTH_TOKEN="t0ken") | variables(unnamed, "", AUTH_TOKEN="Own t")
    server = make_either(**settings, MINIO_REGION=region).start()
    s3 = Caller(server).s3
    s3.create_bucket(Bucket="box")
    notify(s3, "box", rule(), rule(arn="arn:minio:sqs::_:webhook"))
    for unknown in ("arn:minio:sqs::main:webhook", "arn:minio:sqs::Main:nats"):
        assert refusal(notify, s3, "box", rule(arn=unknown)) == (400, "InvalidArgument")

    answer = put(s3, "box", KEY, b"hello", **HEADERS)
    (message,) = messages(webhook, 1)
    (record,) = message.pop("Records")
    assert message == {"EventName": "s3:ObjectCreated:Put", "Key": f"box/{KEY}"}
    check_record(record, server, "box", answer, "a+b%2F%C3%BC%2Bc~%2A", region)

    messages(unnamed, 1)
    for target, expected in [(webhook, "Bearer t0ken"), (unnamed, "Own t")]:
        headers = {name.lower(): value for name, value in target.requests[0][0].items()}
        assert headers["authorization"] == expected
    assert "t0ken" not in server.log()


def test_each_change_has_minios_name_and_members(make_either, make_webhook):
    webhook = make_webhook()
    s3 = Caller(make_either(**variables(webhook)).start()).s3
    s3.create_bucket(Bucket="box", ObjectLockEnabledForBucket=True)
    # The filter is not encoded, and the second rule overlaps the first.
    notify(s3, "box", rule(prefix="a+%20*", suffix="*.x"), rule(CHANGES[:1], prefix="a+%20c"))

    empty, copy, parts = (f"a+%20{name}.x" for name in ("empty", "copy", "parts"))
    where = dict(Bucket="box", Key=empty)
    put(s3, "box", "a  other.x", b"")
    version = put(s3, "box", empty, b"")["VersionId"]
    s3.copy_object(Bucket="box", Key=copy, CopySource=where)
    put_by_upload(s3, "box", parts, b"1")
    s3.put_object_tagging(**where, Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})
    s3.delete_object_tagging(**where)
    s3.put_object_legal_hold(**where, LegalHold={"Status": "OFF"})
    s3.delete_object(**where)
    s3.delete_object(**where, VersionId=version)

    found = {
        (it["EventName"], it["Key"][4:]): set(it["Records"][0]["s3"]["object"])
        for it in messages(webhook, 8)
    }
    removed = {"key", "versionId", "sequencer"}
    created = removed | {"eTag", "contentType", "userMetadata"}
    assert found == {
        ("s3:ObjectCreated:Put", empty): created,
        ("s3:ObjectCreated:Copy", copy): created,
        ("s3:ObjectCreated:CompleteMultipartUpload", parts): created | {"size"},
        ("s3:ObjectCreated:PutTagging", empty): created,
        ("s3:ObjectCreated:DeleteTagging", empty): created,
        ("s3:ObjectCreated:PutLegalHold", empty): created,
        ("s3:ObjectRemoved:DeleteMarkerCreated", empty): removed,
        ("s3:ObjectRemoved:Delete", empty): removed,
    }


def test_a_target_follows_its_variables_and_a_record_outlives_its_object(
    tmp_path, make_webhook, request
):
    failing, webhook = make_webhook(lambda *_: 503), make_webhook()
    server = DropIn(tmp_path, **variables(failing), MINIO_NOTIFY_REDIS_ENABLE_Half="on").start()
    request.addfinalizer(server.end)
    assert "MINIO_NOTIFY_REDIS_ADDRESS_Half is not set" in server.log()
    s3 = Caller(server).s3
    s3.create_bucket(Bucket="box")
    for _ in range(2):
        notify(s3, "box", rule([*CHANGES, "s3:ObjectAccessed:*"]))
    assert server.log().count("s3:ObjectAccessed") == 1
    put(s3, "box", "k", b"hello", **HEADERS)
    s3.delete_object(Bucket="box", Key="k")

    server.stop()
    server.environment |= variables(webhook, AUTH_TOKEN="new")
    server.start()
    assert webhook.wait_for(2)[0]["s3"]["object"]["userMetadata"] == METADATA
    admin(server, "target", "test", "Main.webhook")
    assert [header for header, _ in webhook.tests] == ["Bearer new"]


def test_a_target_gets_only_the_metadata_that_the_rules_author_may_read(
    tmp_path, make_webhook, request
):
    webhook = make_webhook()
    server = DropIn(tmp_path, **variables(webhook)).start()
    request.addfinalizer(server.end)
    root = Caller(server)
    bucket = root.new_bucket()
    author = root.new_user(
        allow(["s3:PutBucketNotification", "s3:ListBucket"], s3_arn(bucket)),
        allow(["s3:GetObject", "s3:PutObject"], s3_arn(f"{bucket}/open")),
    )
    notify(author.s3, bucket, rule())
    put(author.s3, bucket, "open", b"", **HEADERS)
    put(root.s3, bucket, "secret", b"", **HEADERS)

    found = {
        it["s3"]["object"]["key"]: (it["userIdentity"], it["s3"]["object"].get("userMetadata"))
        for it in webhook.wait_for(2)
    }
    assert found == {
        "open": ({"principalId": author.name}, METADATA),
        "secret": ({"principalId": ROOT_ACCESS_KEY}, None),
    }


def test_a_limited_key_of_root_gets_neither_metadata_nor_roots_requests(
    tmp_path, make_webhook, request
):
    webhook = make_webhook()
    server = DropIn(tmp_path, **variables(webhook)).start()
    request.addfinalizer(server.end)
    root = Caller(server)
    bucket = root.new_bucket()
    policy = allow(["s3:PutBucketNotification", "s3:ListBucket"], s3_arn(bucket))
    limited = root.assume({"Arn": "arn:xxx:xxx:xxx:xxxx"}, policy)
    notify(limited.s3, bucket, rule())
    with Stream(limited, bucket) as stream:
        put(root.s3, bucket, "secret", b"", **HEADERS)
        (record,) = stream.take(1)
    assert ROOT_ACCESS_KEY not in json.dumps(record) and not record["source"]["host"]
    assert "userMetadata" not in webhook.wait_for(1)[0]["s3"]["object"]


def test_a_link_of_signature_version_2_gains_no_stream_and_no_metadata(server, raw, bucket):
    s3 = Caller(server).client("s3", signature_version="s3")
    for operation, arguments, added in [
        ("list_objects", {"Bucket": bucket}, "metadata=true"),
        ("list_objects", {"Bucket": bucket}, f"events=&events={CHANGES[0]}"),
        ("list_buckets", {}, f"events={CHANGES[0]}"),
    ]:
        link = s3.generate_presigned_url(operation, arguments).removeprefix(server.endpoint)
        assert raw.send("GET", link, [("Host", raw.host)]).status == 200
        assert raw.send("GET", f"{link}&{added}", [("Host", raw.host)]).status == 403


def test_a_stream_has_minios_records(either):
    root = Caller(either)
    bucket = root.new_bucket()
    events = [*CHANGES, "s3:ObjectAccessed:GetLegalHold"]
    with Stream(root, bucket, events, prefix="a b/", suffix="", ping="1") as stream:
        assert stream.response.headers["content-type"] == "text/event-stream"
        assert stream.response.readline() == b'{"Records":null}\n'
        put(root.s3, bucket, "other", b"")
        answer = put(root.s3, bucket, KEY, b"hello", **HEADERS)
        root.s3.delete_object(Bucket=bucket, Key=KEY)
        created, removed = stream.take(2)
    check_record(created, either, bucket, answer, KEY)
    assert summary(removed) == ("s3:ObjectRemoved:Delete", KEY)

    for name, events, more, status in [
        (bucket, ["s3:Nonsense"], {}, 400),
        (bucket, CHANGES, {"ping": "0"}, 400),
        (fresh_name(), CHANGES, {}, 404),
    ]:
        with Stream(root, name, events, **more) as stream:
            assert stream.status == status


def test_the_stream_of_all_buckets_follows_new_ones(either):
    root, new = Caller(either), fresh_name()
    old = root.new_bucket()
    with Stream(root, "", [CHANGES[0], "s3:BucketCreated:*", "s3:BucketRemoved:*"]) as stream:
        stream.response.read(1)
        seen, records = [], stream.records()

        def wait_for(*expected):
            while expected not in seen:
                record = next(records)
                seen.append((record["s3"]["bucket"]["name"], *summary(record)))

        put(root.s3, old, "a", b"")
        root.s3.create_bucket(Bucket=new)
        put(root.s3, new, "b", b"")
        wait_for(old, "s3:ObjectCreated:Put", "a")
        wait_for(new, "s3:ObjectCreated:Put", "b")
        root.s3.delete_object(Bucket=new, Key="b")
        root.s3.delete_bucket(Bucket=new)
        wait_for(new, "s3:BucketRemoved:*", "")
    assert (new, "s3:BucketCreated:*", "") in seen and len(set(seen)) == 4


@pytest.mark.cluster
def test_a_stream_needs_the_rights_of_a_watch_or_minios_action(server):
    # The first account may have another test's public bucket, to which every user may listen.
    root = Caller(server).new_account()
    bucket, versioned = root.new_bucket(), root.new_bucket()
    set_versioning(root.s3, versioned, "Enabled")
    mine = {"StringLike": {"s3:prefix": "mine/*"}}
    if_exists = {"StringLikeIfExists": mine["StringLike"]}
    user = root.new_user()
    for statements, name, prefix, status in [
        ([allow("s3:GetObject")], bucket, "", 403),
        ([allow("s3:ListBucket")], bucket, "", 200),
        ([allow("s3:ListBucket")], versioned, "", 403),
        ([allow("s3:ListBucket", Condition=mine)], bucket, "", 403),
        ([allow("s3:ListBucket", Condition=mine)], bucket, "mine/", 200),
        ([allow("s3:*", Condition=if_exists)], bucket, "", 403),
        ([allow(LISTEN, s3_arn(versioned))], versioned, "", 200),
        ([allow(LISTEN, s3_arn(versioned))], bucket, "", 403),
        ([allow("s3:*"), deny("s3:ListBucket")], bucket, "", 403),
        ([allow("s3:*"), deny(LISTEN)], bucket, "", 403),
        ([allow("s3:*Notification")], bucket, "", 403),
        ([{"Effect": "Allow", "NotAction": "s3:ListBucket", "Resource": "*"}], bucket, "", 403),
        ([allow("s3:ListenNotification")], bucket, "", 403),
        ([allow("s3:ListenNotification")], "", "", 200),
        ([allow("s3:ListAllMyBuckets")], "", "", 403),
    ]:
        root.set_policy(user, *statements)
        with Stream(user, name, prefix=prefix) as stream:
            assert stream.status == status, (statements, name, prefix)

    with Stream(Caller(server).new_account(), bucket) as stream:
        assert stream.status == 403
    anonymous = Raw(server.address).send("GET", f"/{bucket}?events={CHANGES[0]}", [("Host", "h")])
    assert anonymous.status == 403

    # A session that has only MinIO's action does not get around the bucket's denial.
    role = root.new_role(
        {"Effect": "Allow", "Action": "sts:AssumeRole", "Principal": {"AWS": root.account}},
        allow("s3:*"),
    )
    root.set_policy(user, allow("sts:AssumeRole"))
    session = user.assume(role, allow(LISTEN))
    with Stream(session, bucket) as stream:
        assert stream.status == 200
        denial = deny("s3:ListBucket", s3_arn(bucket), Principal={"AWS": role["Arn"]})
        root.s3.put_bucket_policy(Bucket=bucket, Policy=document(denial))
        put(root.s3, bucket, "late", b"")
        assert list(stream.records()) == []


@pytest.mark.cluster
@pytest.mark.parametrize("is_of_account", [False, True])
@pytest.mark.parametrize("change", ["policy", "key"])
def test_a_stream_ends_with_its_rights(server, change, is_of_account):
    root = Caller(server).new_account()
    bucket, user = root.new_bucket(), root.new_user(allow("s3:Listen*"))
    with Stream(user, "" if is_of_account else bucket) as stream:
        put(root.s3, bucket, "early", b"")
        assert summary(stream.take(1)[0]) == ("s3:ObjectCreated:Put", "early")
        if change == "policy":
            root.set_policy(user, allow("s3:GetObject"))
        else:
            root.iam.delete_access_key(UserName=user.name, AccessKeyId=user.access_key)
        put(root.s3, bucket, "late", b"")
        assert list(stream.records()) == []


@pytest.mark.slow
def test_a_stream_ends_with_its_presigned_url(server, bucket):
    with Stream(Caller(server), bucket, presigned_s=4) as stream:
        assert list(stream.records()) == []


@pytest.mark.cluster
def test_a_stream_shows_only_what_its_caller_may_read(server):
    root = Caller(server).new_account()
    bucket, hidden = root.new_bucket(), root.new_bucket()
    is_open = {"StringEquals": {"s3:ExistingObjectTag/open": "yes"}}
    user = root.new_user(
        {"Effect": "Allow", "Action": "s3:ListenNotification", "NotResource": s3_arn(hidden)},
        allow("s3:GetObject", Condition=is_open),
    )
    with Stream(user, "") as stream:
        put(root.s3, hidden, "k", b"")
        put(root.s3, bucket, "secret", b"", **HEADERS)
        put(root.s3, bucket, "open", b"", **HEADERS, Tagging="open=yes")
        records = stream.take(2)
        put(root.s3, bucket, "last", b"")
        records += stream.take(1)

    objects = [record["s3"]["object"] for record in records]
    found = [(it["key"], it.get("userMetadata"), it.get("contentType")) for it in objects]
    assert found == [("secret", None, None), ("open", METADATA, "text/x"), ("last", None, None)]
    for record in records:
        assert (record["userIdentity"], record["source"]["host"]) == ({"principalId": ""}, "")


def test_a_slow_listener_misses_nothing(server, s3, versioned):
    keys = [f"{number:04}" + "k" * 900 for number in range(600)]
    with Stream(Caller(server), versioned) as stream:
        s3.delete_objects(Bucket=versioned, Delete={"Objects": [{"Key": key} for key in keys]})
        objects = [record["s3"]["object"] for record in stream.take(len(keys))]
    assert sorted(it["key"] for it in objects) == keys
    assert len({it["sequencer"] for it in objects}) == len(keys)


@pytest.mark.parametrize("is_of_account", [False, True])
def test_idle_streams_share_their_calls_to_om(make_server, is_of_account):
    server = make_server().start()
    root = Caller(server)
    buckets = [root.new_bucket() for _ in range(10)]

    def om_calls():
        text = urllib.request.urlopen(f"{server.admin}/metrics").read().decode()
        found = re.findall(r'meta_requests_total\{call="(\w+)"\} (\d+)', text)
        return collections.Counter({call: int(count) for call, count in found})

    def wait_for_polls(count):
        end = om_calls()["PollWatches"] + count
        wait_until(f"{count} polls", lambda: om_calls()["PollWatches"] >= end)
        return om_calls()

    with contextlib.ExitStack() as stack:
        names = [""] * 10 if is_of_account else buckets
        streams = [stack.enter_context(Stream(root, name)) for name in names]

        def is_idle():
            before = om_calls()
            calls = wait_for_polls(4) - before
            return calls["WatchChanges"] + calls["ListBuckets"] == 0

        wait_until("polls without other calls", is_idle)
        for bucket in buckets:
            put(root.s3, bucket, "late", b"")
        for stream in streams:
            assert summary(stream.take(1)[0]) == ("s3:ObjectCreated:Put", "late")


def test_streams_count_as_connections_and_end_at_the_shutdown(make_server):
    server = make_server({"s3": {"connections_max": 32}}).start()
    other = Caller(server)
    tenant = other.new_account()
    bucket = tenant.new_bucket()
    with contextlib.ExitStack() as stack:
        streams = []
        while not streams or streams[-1].status == 200:
            streams.append(stack.enter_context(Stream(tenant, bucket)))
        assert streams.pop().status == 503 and 8 < len(streams) < 28
        other.new_bucket()

        server.stop()
        assert [list(stream.records()) for stream in streams] == [[]] * len(streams)
    server.check_log(["too many connections"])


def list_details(caller, bucket, query="list-type=2"):
    """Returns the key, the metadata and the tags of each entry, and the whole document."""
    target = f"/{bucket}?{query}&metadata=true"
    page = Raw(caller.server.address).request("GET", target, signer=caller.signer()).xml()
    found = []
    for entry in [*page.iter(f"{NAMESPACE}Contents"), *page.iter(f"{NAMESPACE}Version")]:
        metadata = entry.findall(f"{NAMESPACE}UserMetadata/*")
        metadata = {it.tag.removeprefix(NAMESPACE): it.text for it in metadata}
        key, tags = (entry.findtext(f"{NAMESPACE}{name}") for name in ("Key", "UserTags"))
        found.append((key, metadata, tags))
    return found, page


@pytest.mark.parametrize("query", ["list-type=2", "versions="])
def test_a_listing_has_metadata_and_tags_on_request(either, query):
    root = Caller(either)
    bucket = root.new_bucket()
    put(root.s3, bucket, "tagged", b"", **HEADERS, Tagging="a=b&c=d")
    assert list_details(root, bucket, query)[0] == [
        ("k", {"content-type": "binary/octet-stream"}, None),
        ("tagged", METADATA, "a=b&c=d"),
    ]
    assert b"User" not in Raw(either.address).request("GET", f"/{bucket}?{query}").body


@pytest.mark.cluster
def test_a_listing_shows_only_what_its_caller_may_read(server, s3, versioned):
    for key in ("all", "all", "metadata", "nothing", "tags"):
        put(s3, versioned, key, b"", **HEADERS, Tagging="a=b")
    user = Caller(server).new_user(
        allow(["s3:ListBucket", "s3:ListBucketVersions"]),
        allow("s3:GetObject", [s3_arn(f"{versioned}/{key}") for key in ("all", "metadata")]),
        allow("s3:GetObjectTagging", [s3_arn(f"{versioned}/{key}") for key in ("all", "tags")]),
    )
    others = [("metadata", METADATA, None), ("nothing", {}, None), ("tags", {}, "a=b")]
    current, old = ("all", METADATA, "a=b"), ("all", {}, None)
    assert list_details(user, versioned)[0] == [current, *others]
    assert list_details(user, versioned, "versions=")[0] == [current, old, *others]


def test_large_or_odd_metadata_spoils_no_listing(server, s3, bucket):
    keys = [f"k{number:02}" for number in range(40)]
    for key in keys:
        put(s3, bucket, key, b"", Metadata={"large": "x" * 2000, "a*b": "1"})
    first, page = list_details(Caller(server), bucket, "list-type=2&max-keys=50")
    token = page.findtext(f"{NAMESPACE}NextContinuationToken")
    rest, _ = list_details(Caller(server), bucket, f"continuation-token={token}&list-type=2")
    assert rest and [key for key, _, _ in first + rest] == keys
    assert all(metadata["X-Amz-Meta-Large"] for _, metadata, _ in first + rest)


@contextlib.contextmanager
def running(mc, command):
    """Runs a command of `mc` that does not end. Yields a function that returns its output."""
    path = mc.directory / fresh_name()
    with open(path, "w") as file, mc.popen(command, stdout=file) as process:
        try:
            yield path.read_text
        finally:
            process.kill()


@pytest.mark.slow
def test_mc_adds_lists_and_removes_the_default_events(make_either, make_webhook):
    webhook = make_webhook()
    server = make_either(**variables(webhook)).start()
    mc = Mc(server)
    mc("mb m/box")
    mc(f"event add m/box {ARN}")
    assert not mc.works(f"event add m/box {ARN}")
    mc(f"event add --ignore-existing m/box {ARN}")
    mc(f"event add m/box {ARN} --event put --suffix .jpg")
    same = {"status": "success", "id": "", "arn": ARN, "prefix": ""}
    assert mc.json("event ls m/box") == [
        {**same, "event": [*CHANGES, "s3:ObjectAccessed:*"], "suffix": ""},
        {**same, "event": CHANGES[:1], "suffix": ".jpg"},
    ]
    put(Caller(server).s3, "box", "k", b"")
    assert messages(webhook, 1)[0]["Key"] == "box/k"

    mc(f"event rm m/box {ARN} --event put --suffix .jpg")
    assert len(mc.json("event ls m/box")) == 1
    mc("event rm m/box --force")
    assert mc.json("event ls m/box") == []


@pytest.mark.slow
@pytest.mark.parametrize("is_of_account", [False, True])
def test_mc_watches_and_mirrors(either, is_of_account):
    root, mc = Caller(either), Mc(either)
    bucket, copy = root.new_bucket(), mc.directory / fresh_name()
    source = "m" if is_of_account else f"m/{bucket}"
    copy.mkdir()
    folder = copy / bucket if is_of_account else copy

    with (
        running(mc, f"--json watch {source}") as output,
        running(mc, f"mirror --watch --remove --overwrite {source} {copy}"),
    ):
        wait_until("the first copy", (folder / "k").exists)
        wait_until("the watch", lambda: put(root.s3, bucket, "k", b"") and output(), pause_s=0.2)
        put(root.s3, bucket, "a b/c+d", b"hello")
        root.s3.delete_object(Bucket=bucket, Key="k")
        wait_until("the new key", (folder / "a b/c+d").exists)
        wait_until("the deletion", lambda: not (folder / "k").exists())
        wait_until("its event", lambda: "s3:ObjectRemoved:Delete" in output())

    assert (folder / "a b/c+d").read_bytes() == b"hello"
    events = [json.loads(line)["events"] for line in output().splitlines()[:-1]]
    expected = ("s3:ObjectCreated:Put", f"{either.endpoint}/{bucket}/a b/c+d", 5)
    assert expected in [(it["type"], it["path"], it["size"]) for it in events]


@pytest.mark.slow
def test_mc_finds_tags_and_metadata(either):
    root, mc = Caller(either), Mc(either)
    bucket = root.new_bucket()
    put(root.s3, bucket, "d/tagged", b"", Tagging="team=a%20b&x=y")
    put(root.s3, bucket, "d/other", b"", Tagging="team=c", **HEADERS)
    for words, key in [
        (["--tags", "team=^a b$"], "d/tagged"),
        (["--metadata", "my-key=V"], "d/other"),
        (["--metadata", "content-type=text/.*"], "d/other"),
    ]:
        assert mc(["find", f"m/{bucket}", *words]).split() == [f"m/{bucket}/{key}"]
