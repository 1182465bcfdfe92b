"""Event notifications and `ferrozone watch`: rules, records, and targets that misbehave.

The members of the records are those that LocalStack recorded of Amazon.
"""

import base64
import contextlib
import datetime
import hashlib
import hmac
import json
import pathlib
import signal
import socket
import ssl
import subprocess
import threading
import urllib.request

import pytest

from harness import server as servers
from harness.admin import admin, problems
from harness.admin import run as run_admin
from harness.authority import Authority
from harness.clients import fresh_name, put, put_by_upload, refusal, set_versioning
from harness.iam import DENIED, OK, Caller, allow, outcome, s3_arn
from harness.metrics import scrape, values
from harness.ports import free_ports
from harness.raw import Raw
from harness.targets import Target, key_of, notify
from harness.tenant_attacks import fill_journal
from harness.waiting import wait_until

pytestmark = pytest.mark.cluster

CHANGES_MAX = 1000
CONFIG = {"om": {"lifecycle_day": "1s", "journal_changes_max": CHANGES_MAX}}
INVALID = (400, "InvalidArgument")


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    """A server of its own, because targets that fail show in its status."""
    server = servers.make(tmp_path_factory.mktemp("events"), CONFIG).start()
    yield server
    try:
        server.stop()
        server.check_log([r"lifecycle_day is shorter than 24h"])
    finally:
        server.end()


@pytest.fixture(scope="module")
def owner(site):
    return Caller(site)


@pytest.fixture(scope="module")
def s3(owner):
    return owner.s3


@pytest.fixture
def subscribe(site, s3, bucket, make_webhook):
    """Sends events of the test's bucket to a new webhook. Returns it and its target."""

    def subscribe(*answer, **rule):
        webhook = make_webhook(*answer)
        target = Target(site, webhook.url)
        notify(s3, bucket, target.rule(**rule))
        return webhook, target

    return subscribe


def unreachable_url():
    return f"http://127.0.0.1:{free_ports(1)[0]}/"


def events_of(records):
    """Returns the names of the events of each key, in the order of their arrival."""
    events = {}
    for record in records:
        events.setdefault(key_of(record), []).append(record["eventName"])
    return events


def many_changes(s3, bucket, count):
    """Makes delete markers, which is the quickest way."""
    set_versioning(s3, bucket, "Enabled")
    for first in range(0, count, 1000):
        keys = [{"Key": f"k{number}"} for number in range(first, min(count, first + 1000))]
        assert "Errors" not in s3.delete_objects(Bucket=bucket, Delete={"Objects": keys})


def test_a_record_is_that_of_aws_and_is_signed(s3, owner, bucket, subscribe):
    webhook, target = subscribe()
    answer = put(s3, bucket, "a b/ü+c", b"hello")
    (record,) = webhook.wait_for(1)

    time = datetime.datetime.strptime(record.pop("eventTime"), "%Y-%m-%dT%H:%M:%S.%f%z")
    assert abs(time.timestamp() - datetime.datetime.now().timestamp()) < 120
    assert int(record["s3"]["object"].pop("sequencer"), 16) > 0
    assert record.pop("userIdentity")["principalId"]
    metadata = answer["ResponseMetadata"]
    assert record == {
        "eventVersion": "2.1",
        "eventSource": "aws:s3",
        "awsRegion": servers.REGION,
        "eventName": "ObjectCreated:Put",
        "requestParameters": {"sourceIPAddress": "127.0.0.1"},
        "responseElements": {
            "x-amz-request-id": metadata["RequestId"],
            "x-amz-id-2": metadata["HostId"],
        },
        "s3": {
            "s3SchemaVersion": "1.0",
            "configurationId": "rule-1",
            "bucket": {
                "name": bucket,
                "ownerIdentity": {"principalId": owner.account},
                "arn": s3_arn(bucket),
            },
            "object": {"key": "a+b/%C3%BC%2Bc", "size": 5, "eTag": answer["ETag"].strip('"')},
        },
    }

    headers, body = webhook.requests[0]
    signed = f"{headers['webhook-id']}.{headers['webhook-timestamp']}.".encode() + body
    digest = hmac.digest(base64.b64decode(target.secret[6:]), signed, hashlib.sha256)
    assert headers["webhook-signature"] == f"v1,{base64.b64encode(digest).decode()}"
    assert target.secret not in admin(owner.server, "target", "list", "--json")


def test_each_change_has_its_event_and_a_refused_request_has_none(s3, bucket, subscribe):
    events = ["ObjectCreated:*", "ObjectRemoved:*", "ObjectTagging:*"]
    webhook, target = subscribe(events=[f"s3:{event}" for event in events])
    where = dict(Bucket=bucket, Key="k")

    put(s3, bucket, "k", b"1")
    assert refusal(put, s3, bucket, "k", b"2", IfNoneMatch="*")[0] == 412
    s3.copy_object(Bucket=bucket, Key="copy", CopySource=where)
    put_by_upload(s3, bucket, "parts", b"3")
    s3.put_object_tagging(**where, Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})
    s3.delete_object_tagging(**where)
    s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": "copy"}, {"Key": "missing"}]})

    form = s3.generate_presigned_post(bucket, "form")
    parts = [(f'name="{name}"', value) for name, value in form["fields"].items()]
    parts.append(('name="file"; filename="f"', "4"))
    body = "".join(f"--b\r\nContent-Disposition: form-data; {a}\r\n\r\n{b}\r\n" for a, b in parts)
    kind = {"Content-Type": "multipart/form-data; boundary=b"}
    urllib.request.urlopen(urllib.request.Request(form["url"], f"{body}--b--\r\n".encode(), kind))

    set_versioning(s3, bucket, "Enabled")
    version = put(s3, bucket, "v", b"5")["VersionId"]
    marker = s3.delete_object(Bucket=bucket, Key="v")["VersionId"]
    s3.delete_object(Bucket=bucket, Key="v", VersionId=version)

    target.wait_until_idle()
    records = webhook.first_deliveries()
    assert events_of(records) == {
        "k": ["ObjectCreated:Put", "ObjectTagging:Put", "ObjectTagging:Delete"],
        "copy": ["ObjectCreated:Copy", "ObjectRemoved:Delete"],
        "parts": ["ObjectCreated:CompleteMultipartUpload"],
        "form": ["ObjectCreated:Post"],
        "v": ["ObjectCreated:Put", "ObjectRemoved:DeleteMarkerCreated", "ObjectRemoved:Delete"],
    }
    objects = [record["s3"]["object"] for record in records if key_of(record) == "v"]
    assert [it["versionId"] for it in objects] == [version, marker, version]
    assert objects[0]["sequencer"] < objects[1]["sequencer"] < objects[2]["sequencer"]


@pytest.mark.parametrize(
    "versioning, event", [(None, "Delete"), ("Enabled", "DeleteMarkerCreated")]
)
def test_lifecycle_has_its_own_events(s3, bucket, subscribe, versioning, event):
    if versioning:
        set_versioning(s3, bucket, versioning)
    webhook, _ = subscribe(events=["s3:LifecycleExpiration:*", "s3:ObjectRemoved:*"])
    put(s3, bucket, "k", b"x")
    rule = {"Status": "Enabled", "Filter": {}, "Expiration": {"Days": 1}}
    s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration={"Rules": [rule]})

    (record,) = webhook.wait_for(1)
    assert record["eventName"] == f"LifecycleExpiration:{event}"
    assert record["userIdentity"] == {"principalId": "s3.amazonaws.com"}


def test_rules_filter_and_are_returned_and_removed(site, s3, bucket, make_webhook):
    def stored():
        return s3.get_bucket_notification_configuration(Bucket=bucket).get("QueueConfigurations")

    webhook = make_webhook()
    target = Target(site, webhook.url)
    assert stored() is None
    rules = [
        target.rule(["s3:ObjectCreated:Put"], Prefix="in/", Suffix=".jpg") | {"Id": "photos"},
        target.rule(["s3:ObjectRemoved:*"]) | {"Id": "gone"},
    ]
    notify(s3, bucket, *rules)
    assert stored() == rules

    for key in ("in/a.jpg", "in/a.png", "out/a.jpg"):
        put(s3, bucket, key, b"")
    s3.delete_object(Bucket=bucket, Key="in/a.png")
    assert "uses the target" in run_admin(site, "target", "delete", target.name).stderr
    notify(s3, bucket)
    put(s3, bucket, "in/late.jpg", b"")

    wait_until("the end of the subscription", lambda: not target.subscriptions())
    found = {(key_of(it), it["s3"]["configurationId"]) for it in webhook.records}
    assert found == {("in/a.jpg", "photos"), ("in/a.png", "gone")}
    assert stored() is None
    target.command("delete")


def test_a_filter_is_url_encoded(s3, bucket, subscribe):
    webhook, target = subscribe(Prefix="day%3D2/a+b/", Suffix="%2B%C3%BC%")
    for key in ("day%3D2/a+b/%2B%C3%BC%", "day=2/a+b/+ü%", "day=2/a b/r ü%", "day=2/a b/r+ü%"):
        put(s3, bucket, key, b"")
    target.wait_until_idle()
    assert list(events_of(webhook.records)) == ["day=2/a b/r+ü%"]

    (rule,) = s3.get_bucket_notification_configuration(Bucket=bucket)["QueueConfigurations"]
    assert rule["Filter"]["Key"]["FilterRules"][0]["Value"] == "day%3D2/a+b/"
    assert refusal(notify, s3, bucket, target.rule(prefix="%ff")) == INVALID
    assert (
        refusal(notify, s3, bucket, target.rule(prefix="="), target.rule(prefix="%3D")) == INVALID
    )


def test_a_webhook_gets_a_token_that_stays_secret(site, s3, bucket, make_webhook, tmp_path):
    def secret(text):
        (tmp_path / "secret").write_text(f"{text}\n")
        return str(tmp_path / "secret")

    def tested_header():
        target.command("test")
        header, message = webhook.tests.pop()
        assert (message["Service"], message["Event"]) == ("Amazon S3", "s3:TestEvent")
        return header

    webhook, token = make_webhook(), "t0ken" * 1000
    target = Target(site, webhook.url, "--bearer-token-file", secret(token))
    notify(s3, bucket, target.rule())
    put(s3, bucket, "k", b"")
    webhook.wait_for(1)
    headers, _ = webhook.requests[0]
    assert headers["authorization"] == f"Bearer {token}" and headers["webhook-signature"]

    assert "t0ken" not in admin(site, "target", "list", "--json") + site.log()
    for file in filter(pathlib.Path.is_file, site.directory.rglob("*")):
        with contextlib.suppress(FileNotFoundError):
            assert file.stat().st_size > 64 << 20 or b"t0kent0ken" not in file.read_bytes(), file

    # It stays while the URL does, and never goes to another one.
    target.command("set", webhook.url)
    assert tested_header() == f"Bearer {token}"
    target.command("set", f"{webhook.url}c")
    assert tested_header() is None
    target.command("set", webhook.url, "--basic-auth-file", secret("me:pä:ss"))
    assert tested_header() == f"Basic {base64.b64encode('me:pä:ss'.encode()).decode()}"
    target.command("set", webhook.url, "--no-authorization")
    assert tested_header() is None

    for url, flag, text in [
        (webhook.url, "--basic-auth-file", "no-colon"),
        (webhook.url, "--bearer-token-file", "a\rb: c"),
        (webhook.url, "--bearer-token-file", "long" * 3000),
        ("nats://host/subject", "--bearer-token-file", "t0ken"),
    ]:
        done = run_admin(site, "target", "set", target.name, url, flag, secret(text))
        assert done.returncode == 2 and text not in done.stderr


def test_a_test_event_that_is_not_accepted_says_why(site, make_webhook):
    for name, reason in [
        (Target(site, make_webhook(lambda *_: 401).url).name, "401"),
        (Target(site, unreachable_url()).name, "refused"),
        ("unknown", "there is no target"),
    ]:
        done = run_admin(site, "target", "test", name)
        assert done.returncode != 0 and reason in done.stderr


def test_a_rule_that_is_not_understood_is_refused(site, s3, bucket, subscribe):
    _, target = subscribe()
    before = s3.get_bucket_notification_configuration(Bucket=bucket)["QueueConfigurations"]
    for rules, expected in [
        ([target.rule(["s3:Nonsense"])], INVALID),
        ([target.rule(["s3:ObjectRestore:*"])], (501, "NotImplemented")),
        ([target.rule([])], (400, "MalformedXML")),
        ([target.rule(infix="a")], INVALID),
        ([target.rule(prefix="a"), target.rule(prefix="ab")], INVALID),
        ([target.rule() | {"QueueArn": "arn:aws:sqs:::unknown"}], INVALID),
        ([target.rule() | {"QueueArn": "http://127.0.0.1:1/"}], INVALID),
    ]:
        assert refusal(notify, s3, bucket, *rules) == expected, rules
    bridge = dict(Bucket=bucket, NotificationConfiguration={"EventBridgeConfiguration": {}})
    assert refusal(s3.put_bucket_notification_configuration, **bridge)[0] == 501
    assert s3.get_bucket_notification_configuration(Bucket=bucket)["QueueConfigurations"] == before


def test_only_those_whom_the_operator_names_may_use_a_target(site, owner, bucket, make_webhook):
    url, tenant = make_webhook().url, owner.new_account()
    theirs = tenant.new_bucket()
    assert refusal(notify, tenant.s3, theirs, Target(site, url).rule()) == INVALID
    assert outcome(notify, tenant.s3, theirs, Target(site, url, "--account", "*").rule()) == OK

    narrow = Target(site, url, "--bucket", f"s3://{bucket}")
    assert refusal(notify, owner.s3, owner.new_bucket(), narrow.rule()) == INVALID
    settings = {"name": "own", "settings": {"kind": "webhook", "url": url}, "secret": "s"}
    assert tenant.admin("PUT", "targets/own", settings).status == 401

    # Events tell the names of keys.
    below = {"StringLike": {"s3:prefix": "mine/*"}}
    user = owner.new_user(
        allow("s3:PutBucketNotification"), allow("s3:ListBucket", Condition=below)
    )
    assert outcome(notify, user.s3, bucket, narrow.rule()) == DENIED
    assert outcome(notify, user.s3, bucket, narrow.rule(prefix="mine/")) == OK


def test_an_outage_loses_nothing_and_keeps_the_order(s3, bucket, subscribe):
    webhook, target = subscribe(lambda *_: 503)
    for _ in range(3):
        put(s3, bucket, "k", b"")
        s3.delete_object(Bucket=bucket, Key="k")
    wait_until("more attempts than a refused event gets", lambda: webhook.attempts > 5)
    state = target.wait_for("the error", lambda state: state["last_error"])
    assert (state["pending"], state["failures"]) == (6, 0) and "503" in state["last_error"]

    # What waits outlives its bucket.
    s3.delete_bucket(Bucket=bucket)
    webhook.answer = lambda *_: 200
    assert events_of(webhook.wait_for(6)) == {
        "k": ["ObjectCreated:Put", "ObjectRemoved:Delete"] * 3
    }


def test_a_refused_event_is_listed_and_sent_again(site, s3, bucket, subscribe):
    webhook, target = subscribe(lambda _, record: 400 if key_of(record) == "bad" else 200)
    for key in ("bad", "good"):
        put(s3, bucket, key, b"")
    assert target.wait_until_idle()["failures"] == 1
    (failure,) = target.failures()
    assert (failure["key"], failure["event"]) == ("bad", "ObjectCreated:Put")
    assert any(f"1 events of {bucket}" in problem["what"] for problem in problems(site))
    assert f"{bucket} to {target.name}: 1 failed" in admin(site, "status", "--verbose")
    if not servers.is_cluster():
        assert values(scrape(site.admin), "ferrozone_target_errors_total", target=target.name)

    webhook.answer = lambda *_: 200
    target.command("retry")
    assert webhook.wait_for(2)[1]["s3"]["object"]["sequencer"] == failure["sequencer"]
    target.wait_for("no failures", lambda state: state["failures"] == 0)


def test_a_full_journal_stops_no_write_and_counts_what_it_drops(site, s3, bucket, make_webhook):
    webhook, target = make_webhook(), Target(site, unreachable_url())
    notify(s3, bucket, target.rule())
    many_changes(s3, bucket, CHANGES_MAX + 500)
    target.wait_for("the gap", lambda state: state["dropped"] == 500)
    assert any(f"500 events of {bucket}" in problem["what"] for problem in problems(site))

    target.command("set", webhook.url)
    dropped = target.wait_until_idle()["dropped"]
    keys = set(events_of(webhook.records))
    assert len(keys) + dropped >= CHANGES_MAX + 500 and len(keys) >= CHANGES_MAX
    target.command("discard")
    assert not any(bucket in problem["what"] for problem in problems(site))


def test_events_flow_again_although_writes_keep_the_journal_full(site, s3, bucket, make_webhook):
    webhook, target = make_webhook(), Target(site, unreachable_url())
    notify(s3, bucket, target.rule())
    many_changes(s3, bucket, CHANGES_MAX + 500)
    target.command("set", webhook.url)

    def has_new_event():
        put(s3, bucket, "new", b"")
        return any(key_of(record) == "new" for record in list(webhook.records))

    wait_until("an event from after the gap", has_new_event, 60)


def test_a_key_that_always_fails_holds_up_no_other(s3, bucket, subscribe):
    webhook, target = subscribe(
        lambda _, record: 500 if key_of(record) == "bad.jpg" else 200, suffix=".jpg"
    )
    put(s3, bucket, "bad.jpg", b"")
    many_changes(s3, bucket, 300)
    put(s3, bucket, "good.jpg", b"")
    assert [key_of(record) for record in webhook.wait_for(1)] == ["good.jpg"]
    assert target.wait_until_idle()["failures"] == 1


@pytest.mark.parametrize("status", [400, 500])
def test_no_number_of_bad_keys_stops_the_others(s3, bucket, subscribe, status):
    webhook, target = subscribe(lambda _, record: 200 if key_of(record) == "good" else status)
    many_changes(s3, bucket, 300)
    put(s3, bucket, "good", b"")
    assert [key_of(record) for record in webhook.wait_for(1)] == ["good"]
    state = target.wait_for("the failures", lambda state: state["failures"] == 300)
    assert (state["pending"], state["dropped"]) == (0, 0)

    # They are tried again without a command.
    webhook.answer = lambda *_: 200
    webhook.wait_for(301, 60)
    target.wait_for("no failures", lambda state: state["failures"] == 0)


def test_failures_that_do_not_fit_into_one_command_are_stored(make_server, make_webhook):
    # With such segments a command has at most 16 KiB, and these keys have 150 KB.
    server = make_server({"om": {"log_segment": "64KiB"}}).start()
    s3, webhook = Caller(server).s3, make_webhook(lambda *_: 400)
    s3.create_bucket(Bucket="long")
    target = Target(server, unreachable_url())
    notify(s3, "long", target.rule())
    for number in range(150):
        put(s3, "long", str(number).ljust(1000, "k"), b"")

    target.command("set", webhook.url)
    target.wait_for("the failures", lambda state: state["failures"] == 150)


def test_the_events_of_a_key_wait_behind_one_that_has_failed(s3, bucket, subscribe):
    def refuse_puts(_, record):
        return 400 if (key_of(record), record["eventName"]) == ("k", "ObjectCreated:Put") else 200

    webhook, target = subscribe(refuse_puts)
    set_versioning(s3, bucket, "Enabled")
    put(s3, bucket, "k", b"")
    target.wait_for("the failure", lambda state: state["failures"] == 1)
    # They fill more than a page of failures.
    s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": "k"}] * 140})
    put(s3, bucket, "other", b"")
    assert target.wait_until_idle()["failures"] == 141
    attempts = webhook.attempts
    wait_until("two more passes", lambda: webhook.attempts >= attempts + 2)
    assert [key_of(record) for record in webhook.records] == ["other"]

    webhook.answer = lambda *_: 200
    sequencers = [it["s3"]["object"]["sequencer"] for it in webhook.wait_for(142)[1:]]
    assert sequencers == sorted(sequencers)


def test_a_webhook_is_not_up_to_date_before_it_was_reached(site, s3, bucket, subscribe):
    _, target = subscribe()

    def state():
        (line,) = (it for it in admin(site, "target", "list").splitlines() if target.name in it)
        return line.split(bucket)[1].strip()

    assert state() == "not tried yet"
    put(s3, bucket, "k", b"")
    wait_until("the delivery", lambda: state() == "up to date")
    target.command("set", unreachable_url())
    assert state() == "not tried yet"


def test_the_token_in_the_url_of_a_webhook_is_never_shown(site, s3, bucket, make_webhook):
    paths = []
    webhook = make_webhook(lambda handler, _: paths.append(handler.path) or 503)
    origin = webhook.url.split("/events")[0]
    target = Target(site, f"{origin}/hunter2?token=hunter2")
    notify(s3, bucket, target.rule())
    put(s3, bucket, "k", b"")
    target.wait_for("the error", lambda state: state["last_error"])

    for words in (["target", "list"], ["target", "list", "--json"], ["status", "--json"]):
        shown = run_admin(site, *words).stdout
        assert f"{origin}/***" in shown and "hunter2" not in shown

    # Its secret stays only while its whole URL does.
    def new_secret(path):
        return json.loads(target.command("set", f"{origin}/{path}", "--json"))["secret"]

    assert set(paths) == {"/hunter2?token=hunter2"}
    assert new_secret("hunter2?token=hunter2") is new_secret("***") is None
    assert new_secret("hunter3")
    refused = run_admin(site, "target", "set", fresh_name(), f"{origin}/***")
    assert "specify its full URL" in refused.stderr
    webhook.answer = lambda *_: 200


@pytest.mark.parametrize("kind", ["user", "session"])
def test_events_wait_while_their_author_may_not_list(site, owner, s3, bucket, make_webhook, kind):
    webhook, rights = make_webhook(), allow(["s3:PutBucketNotification", "s3:ListBucket"])
    target, user = Target(site, webhook.url), owner.new_user(rights)
    notify((user if kind == "user" else user.session()).s3, bucket, target.rule())
    owner.iam.delete_access_key(UserName=user.name, AccessKeyId=user.access_key)
    put(s3, bucket, "before", b"")
    webhook.wait_for(1)

    owner.set_policy(user, allow("s3:PutBucketNotification"))
    put(s3, bucket, "after", b"")
    state = target.wait_for("the refusal", lambda state: state["last_error"], 10)
    assert "may no longer list" in state["last_error"] and len(webhook.records) == 1

    notify(s3, bucket, target.rule())
    assert key_of(webhook.wait_for(2)[1]) == "after"


def test_hostile_targets_hold_up_no_write_and_no_other_target(site, s3, bucket, make_webhook):
    good, elsewhere = make_webhook(), make_webhook()

    def hang(handler, _):
        good.closed.wait()

    def lie(handler, _):
        handler.wfile.write(b"\x00\xffno HTTP\r\n\r\n")

    def redirect(handler, _):
        head = f"HTTP/1.1 307 \r\nlocation: {elsewhere.url}\r\ncontent-length: 0\r\n\r\n"
        handler.wfile.write(head.encode())

    def endless(start):
        def answer(handler, _):
            handler.wfile.write(start)
            while not good.closed.is_set():
                handler.wfile.write(b"x: " + b"y" * 60_000 + b"\r\n")

        return answer

    answers = [
        hang,
        lie,
        redirect,
        endless(b"HTTP/1.1 200 \r\n"),
        endless(b"HTTP/1.1 500 \r\n\r\n"),
    ]
    hostile = [make_webhook(answer) for answer in answers]
    targets = [Target(site, webhook.url) for webhook in [*hostile, good]]
    notify(s3, bucket, *(target.rule() for target in targets))
    for number in range(100):
        put(s3, bucket, f"k{number}", b"x")

    good.wait_for(100)
    wait_until("an attempt at each", lambda: all(webhook.attempts for webhook in hostile))
    for target in targets[1:-1]:
        state = target.wait_for("the error", lambda state: state["last_error"])
        assert (state["pending"], state["failures"]) == (100, 0)
    assert targets[0].subscriptions()[0]["pending"] == 100
    assert elsewhere.attempts == 0

    notify(s3, bucket)
    for target in targets:
        target.command("discard")
        target.command("delete")


@pytest.mark.brokers
@pytest.mark.parametrize(
    "scheme, start",
    [
        ("nats", b"INFO "),
        ("nats", b'INFO {"max_payload": 9999, "headers": true}\r\nPONG\r\n'),
        ("redis", b"$9999999999\r\n"),
    ],
)
def test_a_broker_that_answers_without_end_is_cut_off(site, s3, bucket, scheme, start):
    sent_mib = []

    def flood():
        connection, _ = listener.accept()
        with connection, contextlib.suppress(OSError):
            connection.sendall(start)
            while len(sent_mib) < 200:
                sent_mib.append(connection.sendall(bytes(1 << 20)))

    with socket.create_server(("127.0.0.1", 0)) as listener:
        broker = threading.Thread(target=flood, daemon=True)
        broker.start()
        target = Target(site, f"{scheme}://127.0.0.1:{listener.getsockname()[1]}/events")
        notify(s3, bucket, target.rule())
        put(s3, bucket, "k", b"")
        broker.join(60)
    assert target.wait_for("the error", lambda state: state["last_error"])["pending"] == 1
    assert 0 < len(sent_mib) < 100

    notify(s3, bucket)
    target.command("discard")
    target.command("delete")


def test_a_webhook_with_tls_must_have_a_trusted_certificate(
    site, s3, bucket, make_webhook, tmp_path
):
    authority, tls = Authority(tmp_path), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(authority.certificate, authority.key)
    webhook = make_webhook(tls=tls)
    target = Target(site, webhook.url)
    notify(s3, bucket, target.rule())
    put(s3, bucket, "k", b"")
    assert "certificate" in target.wait_for("the error", lambda it: it["last_error"])["last_error"]

    target.command("set", webhook.url, "--target-ca", str(authority.ca))
    webhook.wait_for(1)


def watch_words(site, place, *more):
    return [servers.binary(), "watch", f"s3://{place}", "--json", *site.served_by(), *more]


def test_watch_prints_changes_and_continues_from_its_cursor(make_server, tmp_path):
    # The changes are kept for a day, so it must have its usual length.
    site = make_server({"om": {"journal_changes_max": CHANGES_MAX}}).start()
    s3, bucket, file = Caller(site).s3, "box", tmp_path / "cursor"
    s3.create_bucket(Bucket=bucket)
    words = watch_words(site, f"{bucket}/in/", "--cursor-file", str(file))
    with subprocess.Popen(words, stdout=subprocess.PIPE, text=True) as watch:
        try:
            start = wait_until("the first cursor", lambda: file.exists() and file.read_text())
            put(s3, bucket, "other", b"")
            put(s3, bucket, "in/a", b"123")
            first = json.loads(watch.stdout.readline())
            wait_until("the cursor", lambda: file.read_text() != start)
        finally:
            watch.send_signal(signal.SIGKILL)
    assert (first["event"], first["key"], first["size_bytes"]) == ("ObjectCreated:Put", "in/a", 3)

    def once(words):
        lines = subprocess.check_output([*words, "--once"], text=True, timeout=60).splitlines()
        return [json.loads(line)["event"] for line in lines]

    s3.delete_object(Bucket=bucket, Key="in/a")
    assert once(words) == ["ObjectRemoved:Delete"]
    assert once(words) == []
    for cursor, count in [(start.strip(), 2), (first["cursor"], 1)]:
        assert len(once(watch_words(site, f"{bucket}/in/", "--cursor", cursor))) == count

    many_changes(s3, bucket, CHANGES_MAX + 1)
    late = subprocess.run([*words, "--once"], capture_output=True, text=True, timeout=60)
    assert late.returncode != 0 and "ExpiredCursor" in late.stderr


def test_a_watch_needs_the_right_to_list(site, owner, bucket):
    def status(caller, query):
        return Raw(site.address).request("GET", f"/{bucket}?{query}", signer=caller.signer()).status

    below = {"StringLike": {"s3:prefix": "mine/*"}}
    user = owner.new_user(allow("s3:ListBucket", s3_arn(bucket), Condition=below))
    assert status(user, "changes=&prefix=mine%2F") == 200
    assert status(user, "changes=") == 403
    assert status(owner.new_account(), "changes=") == 403
    assert status(owner, "changes=&cursor=nonsense") == 400

    # Changes of a bucket with versions tell their ids.
    set_versioning(owner.s3, bucket, "Enabled")
    assert status(user, "changes=&prefix=mine%2F") == 403


def watch(caller, bucket, prefix="", cursor=None):
    """Returns the status and the JSON of one request of a watch."""
    target = f"/{bucket}?changes=&prefix={prefix}" + (f"&cursor={cursor}" if cursor else "")
    answer = Raw(caller.server.address).request("GET", target, signer=caller.signer())
    return answer.status, answer.status == 200 and json.loads(answer.body)


def test_a_cursor_cannot_be_forged_and_tells_nothing(server):
    owner = Caller(server)
    bucket, user = owner.new_bucket(), owner.new_user(allow("s3:ListBucket*"))
    of_owner = watch(owner, bucket, "mine")[1]["cursor"]
    put(owner.s3, bucket, "mine-earlier", b"")
    cursor = watch(user, bucket, "mine")[1]["cursor"]

    before = f"{int(cursor, 16) - 1:0{len(cursor)}x}"
    for forged in (before, of_owner, cursor[:16], cursor[:-2]):
        assert watch(user, bucket, "mine", forged)[0] == 400
    assert watch(user, bucket, "", cursor)[0] == 400
    assert watch(user, owner.new_bucket(), "mine", cursor)[0] == 400

    # Neither equal cursors nor empty pages count the changes of other keys.
    assert watch(user, bucket, "mine")[1]["cursor"] != cursor
    many_changes(owner.s3, bucket, 300)
    put(owner.s3, bucket, "mine-later", b"")
    _, page = watch(owner.new_key(user.name), bucket, "mine", cursor)
    assert [it["key"] for it in page["changes"]] == ["mine-later"] and not page["is_truncated"]


def test_a_quota_shortens_the_history_of_a_watch_before_events_that_wait(make_server):
    site = make_server().start()
    tenant = Caller(site).new_account(bytes=100_000)
    watched, notifying = tenant.new_bucket(), tenant.new_bucket()
    target = Target(site, unreachable_url(), "--account", "*")
    notify(tenant.s3, notifying, target.rule())
    cursor = watch(tenant, watched)[1]["cursor"]
    for bucket, count in [(notifying, 1200), (watched, 1000)]:
        set_versioning(tenant.s3, bucket, "Enabled")
        fill_journal(tenant, bucket, count)

    wait_until("a shorter history", lambda: watch(tenant, watched, "", cursor)[0] == 410, 15)
    (state,) = target.subscriptions()
    assert (state["pending"], state["dropped"]) == (1200, 0)

    fill_journal(tenant, notifying, 1000)
    state = target.wait_for("dropped events", lambda it: it["dropped"] and it["pending"] < 2000)
    assert state["pending"] > 1500 and state["pending"] + state["dropped"] == 2200


def test_a_target_and_its_rules_are_provisioned(site, s3, make_webhook, tmp_path):
    webhook, name = make_webhook(), fresh_name()
    (tmp_path / "secret").write_text("the-secret")
    (tmp_path / "store.toml").write_text(f"""
        [targets.{name}]
        url = "{webhook.url}"
        secret_file = "secret"

        [buckets.{name}.notification.QueueConfiguration]
        Queue = "arn:aws:sqs:::{name}"
        Event = "s3:ObjectCreated:*"
    """)

    def provision(*words):
        words = [servers.binary(), "provision", *words, *site.served_by()]
        return subprocess.check_output(words, text=True, cwd=tmp_path, timeout=60)

    assert f"target {name}" in provision("apply", "store.toml")
    assert provision("apply", "store.toml") == "Nothing to do.\n"
    put(s3, name, "k", b"")
    webhook.wait_for(1)
    exported = provision("export")
    assert f"{webhook.url.split('/events')[0]}/***" in exported
    assert "the-secret" not in exported and "a=b" not in exported

    # The hidden path stands for the stored one.
    section = exported.split(f"[targets.{name}]")[1].split("\n[")[0]
    (tmp_path / "exported.toml").write_text(f'name = "{name}"\n[targets.{name}]{section}')
    assert provision("apply", "exported.toml") == "Nothing to do.\n"
