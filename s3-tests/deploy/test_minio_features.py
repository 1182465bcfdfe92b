"""Volumes of a real MinIO, each with one feature that `mc` can configure.

The drop-in mode must start, unless that would lose data or a restriction. It then serves the same
objects and settings, and lets the user `app` do the same.
"""

import dataclasses
import json
import os

import pytest

from harness.clients import client_of, put, refusal
from harness.iam import DENIED, OK, Caller, allow, deny, document, outcome, s3_arn
from harness.minio import Mc
from harness.minio_stores import KMS, MIB, MinioStore, differences, minio_client, noise, served
from harness.server import ROOT_ACCESS_KEY, ROOT_SECRET_KEY
from harness.targets import Webhook, key_of
from harness.waiting import wait_until

pytestmark = pytest.mark.slow

SECRET = "a-password"
READ = allow(["s3:GetObject"], [s3_arn("box/*")])
VERSIONED = "version enable m/box"
RULE = "ilm rule add m/box"
KEYS = f"--access-key {ROOT_ACCESS_KEY} --secret-key {ROOT_SECRET_KEY}"


def policy(name, *statements, to="--user app"):
    return [
        (["admin", "policy", "create", "m", name, "policy.json"], document(*statements)),
        ["admin", "policy", "attach", "m", name, *to.split(" ", 1)],
    ]


def user(name):
    return [
        ["admin", "user", "add", "m", name, SECRET],
        ["admin", "policy", "attach", "m", "readwrite", "--user", name],
    ]


def large_policy(name, **more):
    folders = [s3_arn(f"box/{name}/{number:0150}") for number in range(100)]
    return policy(name, READ, allow(["s3:PutObject"], folders), **more)


def lifecycle(**rule):
    rules = {"Rules": [{"ID": "r", "Status": "Enabled", **rule}]}
    return lambda minio: minio_client(minio).put_bucket_lifecycle_configuration(
        Bucket="box", LifecycleConfiguration=rules
    )


def wait_for_tier(minio):
    s3 = minio_client(minio)
    put(s3, "box", "moved", noise(MIB))
    is_moved = lambda: s3.head_object(Bucket="box", Key="moved").get("StorageClass") == "COLD"
    wait_until("the transition", is_moved, 120)


@dataclasses.dataclass
class Feature:
    """A step is a command of `mc`, a command with a document, or a function of the server.
    `{other}` is the URL of a second MinIO with the bucket `far`, and `{hook}` that of a webhook.
    """

    steps: list
    # What the log of the start says. Either it reports something, or the start must not succeed.
    reports: str = ""
    stops: str = ""
    key: str = "app"
    # The variables of both servers.
    variables: dict = dataclasses.field(default_factory=dict)
    keeps_settings: bool = True


TIER = f"ilm tier add minio m COLD --endpoint {{other}} --bucket far {KEYS}"
EVENTS = "event add m/box arn:minio:sqs::hook:webhook --event put"
WEBHOOK = {"MINIO_NOTIFY_WEBHOOK_ENABLE_hook": "on", "MINIO_NOTIFY_WEBHOOK_ENDPOINT_hook": "{hook}"}
DROPPED = "a right was not imported"

FEATURES = {
    "prometheus": Feature(
        policy("p", READ, {"Effect": "Allow", "Action": ["admin:Prometheus"]}), DROPPED
    ),
    "diagnostics": Feature(["admin policy attach m diagnostics --user app"], DROPPED),
    "console-admin": Feature(["admin policy attach m consoleAdmin --user app"]),
    "kms-actions": Feature(
        policy("p", READ, {"Effect": "Allow", "Action": ["kms:Status"]}), DROPPED
    ),
    "minio-actions": Feature(policy("p", READ, allow(["s3:ReplicateDelete"], [s3_arn("*")]))),
    "claim-variable": Feature(
        policy("p", READ, allow(["s3:PutObject"], [s3_arn("box/${jwt:sub}/*")])), DROPPED
    ),
    "denial": Feature(
        ["admin policy attach m readwrite --user app"]
        + policy("p", deny(["s3:PutObject"], [s3_arn("box/*")]))
    ),
    "twelve-policies": Feature(
        [step for number in range(12) for step in large_policy(f"p{number}")]
    ),
    "twelve-groups": Feature(
        [f"admin group add m g{number} app" for number in range(12)]
        + large_policy("p", to="--group g11")
    ),
    "group-with-spaces": Feature(
        [["admin", "group", "add", "m", "Data Science", "app"]]
        + policy("read: all", READ, to="--group Data Science")
    ),
    "disabled-user": Feature([*policy("p", READ), "admin user disable m app"]),
    "disabled-group": Feature(
        [*policy("p", READ), "admin group add m g app", "admin group disable m g"]
    ),
    "user-with-symbols": Feature(user("CORP\\o'brien:1"), key="CORP\\o'brien:1"),
    "user-with-long-name": Feature(user("n" * 150), key="n" * 150),
    "service-account": Feature(
        [
            "admin policy attach m readwrite --user app",
            (
                f"admin user svcacct add m app --access-key job --secret-key {SECRET} "
                "--policy policy.json --name nightly",
                document(READ),
            ),
        ],
        key="job",
    ),
    "reduced-redundancy": Feature(
        [lambda it: put(minio_client(it), "box", "r", b"x", StorageClass="REDUCED_REDUNDANCY")]
    ),
    "reserved-bucket-name": Feature(["mb m/xn--bcher-kva m/logs-s3alias"]),
    "expiry": Feature([f"{RULE} --expire-days 9 --prefix tmp/ --tags a=b --size-gt 1KiB"]),
    "keep-three-versions": Feature([VERSIONED, f"{RULE} --noncurrent-expire-newer 3"]),
    "keep-500-versions": Feature(
        [VERSIONED, f"{RULE} --noncurrent-expire-newer 500 --noncurrent-expire-days 9"]
    ),
    "expire-markers": Feature([VERSIONED, f"{RULE} --expire-delete-marker"]),
    "expire-all-versions": Feature(
        [VERSIONED, f"{RULE} --expire-days 9 --expire-all-object-versions"]
    ),
    "rule-without-filter": Feature([lifecycle(Expiration={"Days": 9})]),
    "unused-tier": Feature(
        [TIER, f"{RULE} --transition-days 90 --transition-tier COLD --expire-days 900"],
        "will not move to a tier",
        keeps_settings=False,
    ),
    "versioning-exclusions": Feature(
        [f"{VERSIONED} --excluded-prefixes tmp/"], "keeps versions of all"
    ),
    "suspended-versioning": Feature([VERSIONED, "version suspend m/box"]),
    "retention": Feature(["mb --with-lock m/kept", "retention set --default compliance 9d m/kept"]),
    "encryption": Feature(["encrypt set sse-s3 m/box"], variables=KMS),
    "quota": Feature(["quota set m/box --size 1gi"]),
    "tags": Feature(["tag set m/box a=b", "tag set m/box/k c=d"]),
    "public-bucket": Feature(["anonymous set public m/box"]),
    "public-prefix": Feature(["anonymous set download m/box/k"]),
    "events": Feature([EVENTS], variables=WEBHOOK),
    "tuning": Feature(
        ["admin config set m scanner speed=slow", "admin config set m api requests_max=99"]
    ),
    # Its objects are on another server.
    "used-tier": Feature(
        [TIER, f"{RULE} --prefix moved --transition-days 0 --transition-tier COLD", wait_for_tier],
        stops="s3://box/moved",
    ),
    # The second copy would silently get no more changes.
    "replication": Feature(
        [VERSIONED, "replicate add m/box --remote-bucket {other_with_keys}/far"],
        stops="replication configuration",
    ),
    # So would the consumer of the events.
    "stored-event-target": Feature(
        [
            "admin config set m notify_webhook:hook endpoint={hook}",
            lambda it: (it.stop(), it.start()),
            EVENTS,
        ],
        stops="notification configuration",
    ),
    "stored-cors-origin": Feature(
        ["admin config set m api cors_allow_origin=https://app.example"],
        stops="Set MINIO_API_CORS_ALLOW_ORIGIN=https://app.example",
    ),
    "stored-root-access": Feature(
        ["admin config set m api root_access=off"], stops="Set MINIO_API_ROOT_ACCESS=off"
    ),
    # With `${aws:username}` it would reach into the folder of `app`.
    "user-with-slash": Feature(user("app/k"), stops="could match another name"),
    # In IAM they are one user.
    "users-that-differ-in-case": Feature(user("APP"), stops="another user is called"),
}


def rights_of(server, key):
    caller = Caller(server, key, SECRET)
    listed = outcome(caller.s3.list_objects_v2, Bucket="box")
    deleted = outcome(caller.s3.delete_object, Bucket="box", Key="absent")
    return [it == OK for it in (caller.reads("box"), listed, deleted, caller.writes("box", "new"))]


@pytest.fixture
def places(feature, tmp_path):
    """The values of the placeholders, and the webhook."""
    webhook, other = Webhook(), MinioStore(tmp_path / "other", 1)
    try:
        if "{other" in str(feature.steps):
            Mc(other.start())("mb --with-versioning m/far")
        with_keys = other.endpoint.replace("//", f"//{ROOT_ACCESS_KEY}:{ROOT_SECRET_KEY}@")
        yield dict(other=other.endpoint, other_with_keys=with_keys, hook=webhook.url), webhook
    finally:
        webhook.close()
        other.end()


@pytest.mark.parametrize("feature", FEATURES.values(), ids=FEATURES)
def test_a_volume_with_one_feature(volume, feature, places):
    (names, webhook), before = places, {}
    variables = {name: value.format(**names) for name, value in feature.variables.items()}

    def write(minio):
        mc = Mc(minio)
        mc("mb m/box")
        put(minio_client(minio), "box", "k", b"content")
        mc(f"admin user add m app {SECRET}")
        for step in feature.steps:
            if callable(step):
                step(minio)
            elif isinstance(step, tuple):
                mc(*step)
            else:
                mc(step.format(**names) if isinstance(step, str) else step)
        if not feature.stops:
            before.update(rights=rights_of(minio, feature.key), served=served(minio))

    _, ours = volume(write=write, **variables)
    if feature.stops:
        assert feature.stops in ours.failed_start(variables)
        return

    ours.start(variables)
    assert feature.reports in ours.log()
    changed = differences(before["served"], served(ours))
    assert changed.keys() == (set() if feature.keeps_settings else {"s3://box"}), changed
    assert rights_of(ours, feature.key) == before["rights"]
    if feature.variables is WEBHOOK:
        put(client_of(ours), "box", "later", b"")
        wait_until("the event", lambda: "later" in map(key_of, list(webhook.records)))


def test_a_variable_takes_the_place_of_a_stored_restriction(volume):
    def write(minio):
        mc = Mc(minio)
        for step in ["mb m/box", *user("app"), "admin config set m api root_access=off"]:
            mc(step)

    _, ours = volume(write=write)
    ours.start({"MINIO_API_ROOT_ACCESS": "off"})
    assert refusal(client_of(ours).list_buckets) == (403, "InvalidAccessKeyId")
    assert Caller(ours, "app", SECRET).writes("box") == OK


def write_system_file(minio, path, content):
    """Replaces a file in `.minio.sys` with an object of the bucket `staging`."""
    source, target = minio.drives[0] / "staging" / content, minio.drives[0] / ".minio.sys" / path
    target.mkdir(parents=True, exist_ok=True)
    os.replace(source / "xl.meta", target / "xl.meta")
    source.rmdir()


def test_what_the_fork_silo_has_deleted_stays_deleted(volume):
    """No build of Silo can be installed, so its records are written here."""
    future = "2099-01-01T00:00:00Z"
    again = {"accessKey": "again", "secretKey": SECRET, "status": "on"}
    records = {
        "users/gone/identity.json": {"version": 1, "credentials": {}, "deleted": True},
        "users/again/identity.json": {"version": 1, "credentials": again, "revokedBefore": future},
        "policies/old/policy.json": {"Version": 1, "Policy": {}, "Deleted": True},
        "groups/former/members.json": {"version": 1, "deleted": True},
    }

    def write(minio):
        mc, s3 = Mc(minio), minio_client(minio)
        steps = ["mb m/box m/staging", *user("gone"), *user("again"), *user("app")]
        for parent in "gone", "again":
            steps.append(
                f"admin user svcacct add m {parent} --access-key of-{parent} --secret-key {SECRET}"
            )
        for step in steps:
            mc(step)
        put(s3, "box", "k", b"content")
        for number, record in enumerate(records.values()):
            put(s3, "staging", str(number), json.dumps(record).encode())

    minio, ours = volume(write=write)
    for number, path in enumerate(records):
        write_system_file(minio, f"config/iam/{path}", str(number))
    ours.start()

    unknown = (403, "InvalidAccessKeyId")
    expected = {
        "app": OK,
        "again": DENIED,
        "gone": unknown,
        "of-gone": unknown,
        "of-again": unknown,
    }
    assert {key: Caller(ours, key, SECRET).reads("box") for key in expected} == expected
