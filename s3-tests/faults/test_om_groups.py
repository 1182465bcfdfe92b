"""Clients do not notice that a store has several OM groups, unless their bucket's group is down."""

import collections
import concurrent.futures
import contextlib
import itertools
import re
import signal
import time

import botocore.exceptions
import pytest

from harness.admin import admin, run
from harness.clients import (
    WAYS_TO_PUT,
    body_of,
    fresh_name,
    keys_of,
    pattern,
    put,
    refusal,
    set_versioning,
)
from harness.disk_set import DEADLINE_S, Writers, check, ferrozone
from harness.iam import DENIED, OK, UNKNOWN_KEY, Caller, allow, deny, document, outcome, s3_arn
from harness.metrics import scrape
from harness.om_groups import GroupedStore
from harness.raw import Connection, Raw, head_bytes
from harness.replicas import contents, replicate, versioned_bucket
from harness.server import SMALL_SIZES, merged
from harness.snapshots import Snapshots, bodies_of
from harness.targets import Stream, Target, key_of, notify
from harness.waiting import wait_until

GROUPS = range(3)
CONFIG = merged(SMALL_SIZES, {"om": {"log_segment": "4MiB", "lifecycle_day": "1s"}})
NO_BUCKET = (404, "NoSuchBucket")
TAKEN = (409, "BucketAlreadyExists")
EXCEEDED = (403, "QuotaExceeded")
MIB = 1 << 20

# Each of these may be answered from other caches of a gateway.
REQUESTS = {
    "get": lambda caller, bucket: caller.reads(bucket),
    "put": lambda caller, bucket: caller.writes(bucket),
    "list": lambda caller, bucket: outcome(keys_of, caller.s3, bucket),
    "delete": lambda caller, bucket: outcome(caller.s3.delete_object, Bucket=bucket, Key="other"),
    "setting": lambda caller, bucket: outcome(caller.s3.get_bucket_versioning, Bucket=bucket),
    "snapshots": lambda caller, bucket: Snapshots(caller, bucket).outcome(),
}


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    """Three groups of one node each, which no test stops."""
    with GroupedStore(tmp_path_factory.mktemp("store"), config=CONFIG) as store:
        yield store
        store.stop()
        store.check_log([r"lifecycle_day"])


@pytest.fixture(scope="module")
def faulty(tmp_path_factory):
    """Such a store for the tests that stop its nodes."""
    with GroupedStore(tmp_path_factory.mktemp("faulty"), config=CONFIG) as store:
        yield store
        assert "panicked at" not in store.log()


@pytest.fixture(scope="module")
def root(store):
    return Caller(store)


@pytest.fixture(scope="module")
def s3(store):
    return store.s3


def let_pass(seconds):
    """Waits where the time itself is the condition."""
    end = time.monotonic() + seconds
    wait_until(f"{seconds} s", lambda: time.monotonic() > end)


def names_in(listing):
    return [bucket["Name"] for bucket in listing["Buckets"]]


def filled_in(group, owner, name=None):
    """Creates a bucket with the object `k`, and returns its name."""
    bucket = owner.server.bucket_in(group, name, owner.s3)
    put(owner.s3, bucket, "k", b"kept")
    return bucket


def remove(s3, bucket):
    for key in keys_of(s3, bucket):
        s3.delete_object(Bucket=bucket, Key=key)
    s3.delete_bucket(Bucket=bucket)


def new_volume(root, **quota):
    volume = fresh_name()
    root.operate("POST", "volumes", {"name": volume, "quota": quota})
    return volume


def link_to(root, bucket, volume="s3v", name=None):
    link = name or fresh_name()
    root.operate("POST", "volumes/s3v/buckets", {"name": link, "source": [volume, bucket]})
    return link


def linked_in(group, root, volume):
    """Creates a bucket in a volume and a group, and returns its link, which has the same name."""
    bucket = fresh_name()
    admin(root.server, "om-group", "volume", volume, str(group))
    root.operate("POST", f"volumes/{volume}/buckets", {"name": bucket})
    assert root.server.group_of(bucket, volume) == group
    return link_to(root, bucket, volume, bucket)


def stored_bytes(store):
    """Returns the bytes of all blocks, as the datanodes report them."""
    containers = Caller(store).operate("GET", "containers", max=1000)["items"]
    return sum(replica["used_bytes"] for it in containers for replica in it["replicas"])


# Names


def test_buckets_go_to_the_groups_in_turn_and_are_listed_together(store, root):
    owner = root.new_account()
    buckets = sorted(owner.new_bucket() for _ in range(6))
    assert sorted(map(store.group_of, buckets)) == [0, 0, 1, 1, 2, 2]

    for node in store.nodes:
        pages = owner.at(node).s3.get_paginator("list_buckets").paginate(MaxBuckets=4)
        assert [names_in(page) for page in pages] == [buckets[:4], buckets[4:]]
    assert not set(buckets) & set(names_in(root.s3.list_buckets()))

    while buckets:
        bucket = buckets.pop()
        assert refusal(root.s3.create_bucket, Bucket=bucket) == TAKEN
        assert refusal(owner.s3.delete_bucket, Bucket=bucket) == (409, "BucketNotEmpty")
        remove(owner.s3, bucket)
        assert names_in(owner.s3.list_buckets()) == buckets
        assert owner.reads(bucket) == NO_BUCKET


def test_only_one_of_several_rivals_gets_a_name(store, root):
    rivals = [root.new_account().at(node).s3 for node in store.nodes]
    with concurrent.futures.ThreadPoolExecutor(len(rivals)) as pool:
        for name in [fresh_name() for _ in range(20)]:
            outcomes = list(pool.map(lambda s3: outcome(s3.create_bucket, Bucket=name), rivals))
            assert sorted(status for status, _ in outcomes) == [200, 409, 409]
            owns = [name in names_in(s3.list_buckets()) for s3 in rivals]
            assert owns == [it == OK for it in outcomes]


def test_an_owner_can_use_a_bucket_that_it_creates_several_times_at_once(store, root):
    clients = [root.at(node).s3 for node in store.nodes]

    def create_and_write(s3, name):
        assert outcome(s3.create_bucket, Bucket=name) in (OK, (409, "BucketAlreadyOwnedByYou"))
        put(s3, name, fresh_name(), b"x")

    with concurrent.futures.ThreadPoolExecutor(len(clients)) as pool:
        for name in [fresh_name() for _ in range(20)]:
            list(pool.map(create_and_write, clients, itertools.repeat(name)))
            assert len(keys_of(root.s3, name)) == len(clients)


@pytest.mark.slow
@pytest.mark.parametrize("request_kind", REQUESTS)
def test_another_gateway_follows_a_name_into_another_group(store, root, request_kind):
    send, elsewhere, name = REQUESTS[request_kind], root.at(store.nodes[1]), fresh_name()
    for group in (0, 1, 2, 2, 0, 2):
        filled_in(group, root, name)
        assert send(elsewhere, name) == OK
        assert body_of(root.s3, name, "k") == (b"x" if request_kind == "put" else b"kept")
        remove(root.s3, name)

    stranger, successor = root.new_account(), root.new_account()
    elsewhere = stranger.at(store.nodes[1])
    assert send(elsewhere, filled_in(1, stranger, name)) == OK
    remove(stranger.s3, name)
    assert send(elsewhere, filled_in(2, successor, name)) == DENIED
    remove(successor.s3, name)
    assert send(elsewhere, name) == NO_BUCKET


def test_another_gateway_can_write_at_once_to_a_name_that_is_created_again(store, root, s3):
    elsewhere, name = root.at(store.nodes[1]).s3, fresh_name()
    for length in [1, 100_000, 2 * MIB] * 3:
        s3.create_bucket(Bucket=name)
        put(elsewhere, name, "k", bytes(length))
        remove(s3, name)


def test_a_volume_gives_its_buckets_to_its_group_while_that_is_open(store, root, s3):
    volume = new_volume(root)
    links = [linked_in(2, root, volume) for _ in range(3)]

    admin(store, "om-group", "close", "2")
    try:
        root.operate("POST", f"volumes/{volume}/buckets", {"name": "later"})
        assert store.group_of("later", volume) != 2
        assert {store.group_of(root.new_bucket()) for _ in range(4)} == {0, 1}
        assert [root.writes(link) for link in links] == [OK] * 3
    finally:
        admin(store, "om-group", "open", "2")

    listed = root.operate("GET", f"volumes/{volume}/buckets")["items"]
    assert {it["name"]: it["keys"] for it in listed} == {"later": 0} | dict.fromkeys(links, 1)
    for name in links:
        s3.delete_object(Bucket=name, Key="k")
    for name in ["later", *links]:
        assert root.admin("DELETE", f"volumes/{volume}").status == 409
        root.operate("DELETE", f"volumes/{volume}/buckets/{name}")
    root.operate("DELETE", f"volumes/{volume}")


# Links


@pytest.mark.parametrize("group", GROUPS)
def test_a_link_obeys_its_source_and_is_deleted_alone(store, root, s3, group):
    source, elsewhere = store.bucket_in(group), root.at(store.nodes[2])
    link = link_to(root, source)
    chained = link_to(root, link)
    assert elsewhere.writes(chained) == OK
    assert bodies_of(s3, source) == bodies_of(elsewhere.s3, link) == {"k": b"x"}

    statement = deny("s3:GetObject", s3_arn(f"{source}/*"), Principal="*")
    s3.put_bucket_policy(Bucket=link, Policy=document(statement))
    assert [elsewhere.reads(name) for name in (source, link, chained)] == [DENIED] * 3

    s3.delete_object(Bucket=link, Key="k")
    s3.delete_bucket(Bucket=link)
    assert elsewhere.writes(link) == elsewhere.writes(chained) == NO_BUCKET
    assert {source, link} & set(names_in(s3.list_buckets())) == {source}
    assert keys_of(s3, source) == []


@pytest.mark.slow
def test_a_link_follows_its_source_into_another_group(store, root, s3):
    source, elsewhere = store.bucket_in(1), root.at(store.nodes[1])
    link = link_to(root, source)
    for group in (2, 0, 1):
        assert elsewhere.writes(link, "old") == OK
        remove(s3, source)
        filled_in(group, root, source)
        assert bodies_of(elsewhere.s3, link) == {"k": b"kept"}

    remove(s3, source)
    assert elsewhere.reads(link) == NO_BUCKET


@pytest.mark.slow
@pytest.mark.parametrize("request_kind", REQUESTS)
def test_a_replaced_link_no_longer_leads_to_its_old_source(store, root, request_kind):
    send = REQUESTS[request_kind]
    user = root.new_user(allow(["s3:*", "snapshot:List"])).at(store.nodes[1])
    link = link_to(root, filled_in(1, root))
    assert send(user, link) == OK
    root.operate("DELETE", f"volumes/s3v/buckets/{link}")
    filled_in(2, root.new_account(), link)
    assert send(user, link) == DENIED


def test_lifecycle_rules_act_through_links_unless_they_are_paused(store, root, s3):
    volume = new_volume(root)
    links = [linked_in(group, root, volume) for group in GROUPS]
    rule = {"Status": "Enabled", "Filter": {"Prefix": "old"}, "Expiration": {"Days": 1}}
    admin(store, "lifecycle", "pause")
    for link in links:
        assert root.writes(link, "old") == root.writes(link) == OK
        s3.put_bucket_lifecycle_configuration(Bucket=link, LifecycleConfiguration={"Rules": [rule]})

    # A day lasts one second.
    let_pass(4)
    assert [keys_of(s3, link) for link in links] == [["k", "old"]] * 3
    admin(store, "lifecycle", "resume")
    wait_until("the expiry", lambda: [keys_of(s3, link) for link in links] == [["k"]] * 3, 60, 0.2)


# Objects


@pytest.mark.parametrize("encryption", [{}, {"ServerSideEncryption": "AES256"}])
def test_copies_and_copied_parts_outlive_their_source(store, s3, encryption):
    buckets, body = [store.bucket_in(group) for group in GROUPS], pattern(5 * MIB)
    for bucket in buckets:
        put(s3, bucket, "source", body, **encryption)

    for source, target in itertools.pairwise([*buckets, buckets[0]]):
        copied = {"CopySource": f"{source}/source"}
        s3.copy_object(Bucket=target, Key="copy", **copied, **encryption)
        where = {"Bucket": target, "Key": "parts"}
        where["UploadId"] = s3.create_multipart_upload(**where, **encryption)["UploadId"]
        parts = []
        for number, more in enumerate([{}, {"CopySourceRange": "bytes=7-99"}], 1):
            answer = s3.upload_part_copy(**where, **copied, **more, PartNumber=number)
            parts.append({"PartNumber": number, "ETag": answer["CopyPartResult"]["ETag"]})
        s3.complete_multipart_upload(**where, MultipartUpload={"Parts": parts})

    for bucket in buckets:
        s3.delete_object(Bucket=bucket, Key="source")
    # This frees every block that the group of its container does not use.
    admin(store, "reconcile", "start", "--wait")
    is_freed = lambda: not any(it["overview"]["deletion_backlog"] for it in store.listed())
    wait_until("the deletion of the sources", is_freed, pause_s=0.2)
    for bucket in buckets:
        assert bodies_of(s3, bucket) == {"copy": body, "parts": body + body[7:100]}


def test_each_gateway_can_continue_an_upload(store, root):
    first, second, third = (root.at(node).s3 for node in store.nodes)
    bucket, bodies = store.bucket_in(1), [pattern(9 * MIB), b"end"]
    where = {"Bucket": bucket, "Key": "k"}
    upload, aborted = (first.create_multipart_upload(**where)["UploadId"] for _ in range(2))
    second.abort_multipart_upload(**where, UploadId=aborted)
    uploads = third.list_multipart_uploads(Bucket=bucket)["Uploads"]
    assert [it["UploadId"] for it in uploads] == [upload]

    where["UploadId"] = upload
    second.upload_part(**where, PartNumber=1, Body=bodies[0])
    third.upload_part(**where, PartNumber=2, Body=bodies[1])
    listed = first.list_parts(**where)["Parts"]
    parts = [{"PartNumber": it["PartNumber"], "ETag": it["ETag"]} for it in listed]
    third.complete_multipart_upload(**where, MultipartUpload={"Parts": parts})
    assert body_of(first, bucket, "k") == b"".join(bodies)


@pytest.mark.parametrize("write", WAYS_TO_PUT)
def test_an_encryption_key_is_rotated_and_disabled_for_all_groups(store, root, s3, write):
    key, bucket, elsewhere = fresh_name(), store.bucket_in(2), root.at(store.nodes[1])
    encryption = {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": key}
    admin(store, "encryption-key", "create", key)
    write(s3, bucket, "k", b"secret", **encryption)
    admin(store, "encryption-key", "rotate", key)
    assert body_of(elsewhere.s3, bucket, "k") == b"secret"

    admin(store, "encryption-key", "disable", key)
    disabled = (400, "KMS.DisabledException")
    assert elsewhere.reads(bucket) == disabled
    assert refusal(write, s3, bucket, "k", b"", **encryption) == disabled
    admin(store, "encryption-key", "enable", key)
    assert body_of(elsewhere.s3, bucket, "k") == b"secret"


# Access and quotas


@pytest.mark.parametrize("request_kind", REQUESTS)
def test_a_change_of_access_counts_at_the_next_request(store, root, request_kind):
    owner = root.new_account()
    granted = allow(["s3:*", "snapshot:List"])
    bucket, user = filled_in(1, owner), owner.new_user(granted)
    callers = [user.at(store.nodes[1]), user.session().at(store.nodes[2])]
    outcomes = lambda: {REQUESTS[request_kind](caller, bucket) for caller in callers}
    assert outcomes() == {OK}

    owner.set_policy(user, allow("sts:*"))
    assert outcomes() == {DENIED}
    owner.set_policy(user, granted)
    assert outcomes() == {OK}

    admin(store, "account", "suspend", owner.name)
    assert {status for status, _ in outcomes()} == {403}
    admin(store, "account", "resume", owner.name)
    assert outcomes() == {OK}

    owner.iam.delete_access_key(UserName=user.name, AccessKeyId=user.access_key)
    assert outcomes() == {UNKNOWN_KEY}


def test_an_upload_is_not_committed_after_its_key_was_revoked(store, root, s3):
    bucket, user = store.bucket_in(1), root.new_user(allow("s3:*"))
    raw, target = Raw(store.nodes[2].address), f"/{bucket}/k"
    headers = raw.signed("PUT", target, [("Expect", "100-continue")], b"late", signer=user.signer())
    with Connection(raw.address) as connection:
        connection.send(head_bytes("PUT", target, headers))
        assert connection.read_head()[0] == 100
        root.remove_user(user)
        connection.send(b"late")
        assert connection.read_response("PUT").status == 403
    assert keys_of(s3, bucket) == []


def check_shared_quota(s3, buckets):
    """Checks that these buckets share a quota of 1000 bytes, which may take a moment to count."""

    def wait_for(expected, bucket, length):
        def is_met():
            found = outcome(put, s3, bucket, "probe", bytes(length))
            s3.delete_object(Bucket=bucket, Key="probe")
            return found == expected

        wait_until(f"{expected} for {length} bytes", is_met, pause_s=0.2)

    for bucket in buckets:
        assert refusal(put, s3, bucket, "k", bytes(1001)) == EXCEEDED
        put(s3, bucket, "k", bytes(300))
    for bucket in buckets:
        wait_for(EXCEEDED, bucket, 101)
        wait_for(OK, bucket, 100)
    remove(s3, buckets[1])
    for bucket in buckets[::2]:
        wait_for(OK, bucket, 400)


def test_the_quota_of_an_account_spans_groups(store, root):
    owner = root.new_account()
    buckets = [store.bucket_in(group, s3=owner.s3) for group in GROUPS]
    admin(store, "account", "quota", owner.name, "--bytes", "1000", "--buckets", "3")
    refusals = {refusal(owner.s3.create_bucket, Bucket=fresh_name()) for _ in GROUPS}
    assert refusals == {EXCEEDED}

    check_shared_quota(owner.s3, buckets)
    store.bucket_in(2, s3=owner.s3)
    admin(store, "account", "quota", owner.name, "--clear")
    put(owner.s3, buckets[2], "k", bytes(2000))


def test_the_quota_of_a_volume_spans_groups(root, s3):
    volume = new_volume(root, bytes=1000, count=3)
    links = [linked_in(group, root, volume) for group in GROUPS]
    assert root.admin("POST", f"volumes/{volume}/buckets", {"name": "fourth"}).status == 409

    check_shared_quota(s3, links)
    used = lambda: root.operate("GET", f"volumes/{volume}")["used_bytes"]
    wait_until("the volume's usage", lambda: used() == 600, pause_s=0.2)


def test_a_bucket_is_blocked_and_taken_over(store, root):
    former, heir = root.new_account(), root.new_account(bytes=5)
    bucket, elsewhere = filled_in(1, former), former.at(store.nodes[2])
    assert run(store, "account", "delete", former.name).returncode == 3
    assert elsewhere.reads(bucket) == OK
    admin(store, "bucket", "block", f"s3://{bucket}")
    assert elsewhere.reads(bucket)[0] == 403
    admin(store, "bucket", "unblock", f"s3://{bucket}")
    assert elsewhere.reads(bucket) == OK

    admin(store, "bucket", "take-over", f"s3://{bucket}", "--account", heir.name)
    assert (elsewhere.reads(bucket), heir.reads(bucket)) == (DENIED, OK)
    assert [names_in(it.s3.list_buckets()) for it in (former, heir)] == [[], [bucket]]
    assert refusal(put, heir.s3, bucket, "more", b"xx") == EXCEEDED
    admin(store, "account", "delete", former.name)


# Events, replication and snapshots


def test_one_target_gets_the_events_of_all_groups(store, s3, make_webhook):
    webhook, buckets = make_webhook(), [store.bucket_in(group) for group in GROUPS]
    target = Target(store, webhook.url)
    for bucket in buckets:
        notify(s3, bucket, target.rule())
        put(s3, bucket, bucket, b"x")
    wait_until("the events", lambda: set(map(key_of, list(webhook.records))) == set(buckets))
    assert len(target.subscriptions()) == 3

    webhook.answer, moved = lambda *_: 503, make_webhook()
    for bucket in buckets:
        s3.delete_object(Bucket=bucket, Key=bucket)
    target.command("set", moved.url)
    wait_until("the later events", lambda: set(map(key_of, list(moved.records))) == set(buckets))
    is_idle = lambda: not any(it["pending"] for it in target.subscriptions())
    wait_until("empty journals", is_idle, pause_s=0.2)


def test_a_watch_sees_one_bucket_or_those_of_all_groups(store, root):
    owner = root.new_account()
    buckets = [store.bucket_in(group, s3=owner.s3) for group in GROUPS]
    watcher = owner.at(store.nodes[1])
    with Stream(watcher, buckets[2]) as one, Stream(watcher, "") as every:
        for bucket in buckets:
            put(owner.s3, bucket, bucket, b"x")
        assert list(map(key_of, one.take(1))) == [buckets[2]]
        assert set(map(key_of, every.take(3))) == set(buckets)


def test_a_waiting_watch_gets_no_change_after_its_key_was_revoked(store, root, s3):
    bucket, user = store.bucket_in(1), root.new_user(allow("s3:*"))
    with Stream(user, bucket) as stream:
        put(s3, bucket, "before", b"x")
        assert list(map(key_of, stream.take(1))) == ["before"]
        root.iam.delete_access_key(UserName=user.name, AccessKeyId=user.access_key)
        put(s3, bucket, "after", b"x")
        assert next(stream.records(), None) is None


def test_a_bucket_is_replicated_from_and_into_a_group(store, s3, make_server):
    remote = make_server().start()
    outgoing, incoming = store.bucket_in(1), store.bucket_in(2)
    for bucket in (outgoing, incoming):
        set_versioning(s3, bucket, "Enabled")

    for source, bucket, destination, copy in [
        (store, outgoing, remote, versioned_bucket(remote)),
        (remote, versioned_bucket(remote), store, incoming),
    ]:
        writer = Caller(source).s3
        put(writer, bucket, "earlier", b"one")
        target = replicate(source, bucket, destination, copy)
        for seed, write in enumerate(WAYS_TO_PUT):
            write(writer, bucket, "k", pattern(5000, seed), ServerSideEncryption="AES256")
        target.wait_until_idle()
        assert contents(Caller(destination).s3, copy) == contents(writer, bucket)
        writer.delete_bucket_replication(Bucket=bucket)


@pytest.mark.parametrize("group", GROUPS)
def test_snapshots_have_links_and_clones_in_the_group_of_their_bucket(store, root, s3, group):
    bucket, elsewhere = filled_in(group, root), root.at(store.nodes[2])
    snapshots, taken = Snapshots(root, bucket), store.bucket_in((group + 1) % 3)
    with store.creating_in((group + 1) % 3):
        link, clone = snapshots.take("first"), snapshots.clone("first", "k")
    assert store.group_of(clone) == group
    assert {link, clone} <= set(names_in(s3.list_buckets()))
    assert refusal(root.new_account().s3.create_bucket, Bucket=link) == TAKEN
    for action in ("link", "clone"):
        assert snapshots.outcome(action, "first", bucket=taken)[0] == 409

    put(s3, bucket, "k", b"changed")
    assert bodies_of(elsewhere.s3, link) == {"k": b"kept"}
    s3.copy_object(Bucket=taken, Key="k", CopySource=f"{link}/k")
    undo = snapshots.roll_back("first")
    assert body_of(s3, bucket, "k") == b"kept"

    # A link ends by itself or with its snapshot, and its name is free at once.
    removed = snapshots.link(undo)
    s3.delete_bucket(Bucket=removed)
    snapshots.call("delete", "first")
    assert not {removed, link} & set(names_in(s3.list_buckets()))
    for name in (link, removed):
        assert elsewhere.reads(name) == NO_BUCKET
        store.bucket_in((group + 2) % 3, name)

    snapshots.call("delete", undo)
    remove(s3, bucket)
    assert bodies_of(elsewhere.s3, clone) == bodies_of(s3, taken) == {"k": b"kept"}


# Calls to OM


def calls_during(node, work):
    """Returns how many calls of each kind the OM of a node gets during the work."""

    def calls():
        series = r'^ferrozone_meta_requests_total\{.*call="(\w+)".*\} (\d+)$'
        found = re.findall(series, scrape(node.admin), re.MULTILINE)
        return collections.Counter({call: int(count) for call, count in found})

    before = calls()
    work()
    return calls() - before


def put_from_64_clients(gateway, bucket, requests):
    words = ["--sizes", "1KiB", "--objects", 100, "--connections", 64, "--requests", requests]
    words += ["--keep", "--bucket", f"s3://{bucket}", *gateway.served_by()]
    done = ferrozone("bench", "put", *words)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.slow
@pytest.mark.parametrize("algorithm", [None, "AES256"])
def test_group_0_gets_at_most_one_call_for_four_puts(store, s3, algorithm):
    bucket, puts = store.bucket_in(1), 3200
    if algorithm:
        rules = {"Rules": [{"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": algorithm}}]}
        s3.put_bucket_encryption(Bucket=bucket, ServerSideEncryptionConfiguration=rules)

    # The calls of workers depend on the time, and not on the requests.
    idle_rate = calls_during(store.first, lambda: let_pass(5)).total() / 5
    begun = time.monotonic()
    calls = calls_during(store.first, lambda: put_from_64_clients(store.nodes[2], bucket, puts))
    caused = max(calls["BatchCalls"], calls.total() - idle_rate * (time.monotonic() - begun))
    print(f"{puts / caused:.1f} PUTs for each call, {puts / calls.total():.1f} with the workers")
    assert calls["BatchCalls"] and caused <= puts / 4, calls


def test_with_one_group_a_small_request_makes_no_further_call(tmp_path):
    with GroupedStore(tmp_path, sizes=[1]) as store:
        [gateway] = store.join()
        root = Caller(gateway)
        bucket = root.new_bucket()
        encrypted = {"ServerSideEncryption": "AES256"}
        for request, expected in [
            (lambda: root.writes(bucket), ["CommitKey"]),
            (lambda: root.reads(bucket), ["LookupKey"]),
            (lambda: root.writes(bucket, **encrypted), ["SealDataKey", "CommitKey"]),
            (lambda: root.reads(bucket), ["LookupKey", "OpenDataKey"]),
        ]:
            assert request() == OK
            calls = calls_during(store.first, lambda: [request() for _ in range(200)])
            # Workers make a few calls each second.
            frequent = {call: count for call, count in calls.items() if count >= 150}
            assert frequent == dict.fromkeys(expected, 200)
            assert not calls["BatchCalls"]


# Faults


class BucketMakers(Writers):
    """Writers that also create and use a bucket each time, and delete some of them."""

    def write(self, seed):
        bucket = f"made{seed}"
        self.s3.create_bucket(Bucket=bucket)
        put(self.s3, bucket, "k", b"x")
        self.s3.copy_object(Bucket="box", Key=f"key{seed}", CopySource=f"{bucket}/k")
        if len(self.times) % 3 == 0:
            remove(self.s3, bucket)
        return b"x"


@pytest.mark.slow
def test_a_group_is_added_and_loses_its_leader_without_a_failed_request(tmp_path):
    with GroupedStore(tmp_path, sizes=[1], config=CONFIG) as store:
        store.s3.create_bucket(Bucket="box")
        gateway, *nodes = store.join(4)
        with Writers(store, clients=2) as writers, BucketMakers(gateway, clients=2) as makers:
            makers.wait_for_more(10)
            store.add_group(nodes)
            makers.wait_for_more(30)
            store.leader_of(1).kill()
            makers.wait_for_more(30)

        assert writers.errors + makers.errors == []
        check(store, writers.bodies | makers.bodies)
        store.wait_for_groups()
        counts = [group["buckets"] for group in store.listed()]
        assert all(counts) and sum(counts) == len(names_in(store.s3.list_buckets()))


@pytest.mark.slow
@pytest.mark.parametrize("is_gateway_killed", [False, True])
@pytest.mark.parametrize(
    "operation, step",
    [
        ("create_bucket", "om_after_reserve_name"),
        ("create_bucket", "om_before_correct_directory"),
        ("create_bucket", "om_after_correct_directory"),
        ("delete_bucket", "om_before_correct_directory"),
        ("delete_bucket", "om_after_correct_directory"),
    ],
)
def test_a_kill_leaves_no_name_and_no_block(tmp_path, operation, step, is_gateway_killed):
    with GroupedStore(tmp_path, sizes=[1, 1], config=CONFIG) as store:
        owner, leader = Caller(store).new_account(buckets=1), store.leader_of(1)
        s3, is_deletion = owner.s3, operation == "delete_bucket"
        admin(store, "om-group", "volume", "s3v", "1")
        if is_deletion:
            # The bucket's deletion must free the parts of its unfinished uploads.
            where = {"Bucket": store.bucket_in(1, "box", s3), "Key": "k"}
            where["UploadId"] = s3.create_multipart_upload(**where)["UploadId"]
            s3.upload_part(**where, PartNumber=1, Body=pattern(MIB))
            wait_until("the part's block", lambda: stored_bytes(store) >= MIB, pause_s=0.2)
        leader.stop()
        leader.start({"FERROZONE_FAILPOINT": step})
        store.wait_for_groups()

        # A gateway that survives repeats its call.
        send = getattr(owner.at(leader if is_gateway_killed else store).s3, operation)
        with concurrent.futures.ThreadPoolExecutor(1) as pool:
            sent = pool.submit(outcome, send, Bucket="box")
            assert leader.process.wait(30) == -signal.SIGABRT
            leader.start()
        store.wait_for_groups()
        if is_gateway_killed:
            assert isinstance(sent.exception(), botocore.exceptions.BotoCoreError)
        else:
            assert sent.result()[0] in (200, 503)

        is_done = step != "om_after_reserve_name" or (not is_gateway_killed and sent.result() == OK)
        expected = ["box"] if is_done and not is_deletion else []
        wait_until("the directory", lambda: names_in(s3.list_buckets()) == expected, pause_s=0.2)
        assert owner.writes("box") == (OK if expected else NO_BUCKET)
        if expected:
            remove(s3, "box")

        # The account's quota allows only this one bucket.
        for group in (0, 1):
            remove(s3, filled_in(group, owner, "box"))
        wait_until("no blocks", lambda: stored_bytes(store) == 0, DEADLINE_S, 0.2)
        assert [group["buckets"] for group in store.listed()] == [0, 0]


@contextlib.contextmanager
def flood(gateway, bucket):
    """Has hundreds of requests for a bucket under way, all of which must end with 503."""
    raw = Raw(gateway.address)
    small = [("GET", "/k", b""), ("PUT", "/k", b"x"), ("GET", "?list-type=2", b"")]
    long = bytes(9 * MIB)
    with contextlib.ExitStack() as stack:
        pool = stack.enter_context(concurrent.futures.ThreadPoolExecutor(24))
        uploads = [pool.submit(raw.request, "PUT", f"/{bucket}/k", body=long) for _ in range(24)]
        connections = []
        for method, rest, body in small * 200:
            target = f"/{bucket}{rest}"
            connections.append(stack.enter_context(Connection(raw.address)))
            head = head_bytes(method, target, raw.signed(method, target, body=body))
            connections[-1].send(head + body)
        yield
        assert {it.read_response().status for it in connections} == {503}
        # The answer to a refused upload can be lost when its connection is reset.
        assert {it.result().status for it in uploads if it.result()} <= {503}


@pytest.mark.slow
@pytest.mark.timeout(400)
@pytest.mark.parametrize("outage", [GroupedStore.killed, GroupedStore.frozen])
class TestWhileGroup2IsDown:
    def test_its_buckets_answer_503_and_keep_their_names(self, faulty, outage):
        root = Caller(faulty)
        bucket, rival = filled_in(2, root), root.new_account()
        names = [bucket, link_to(root, bucket), Snapshots(root, bucket).take("first")]
        # Only the first gateway has the bucket in its cache.
        callers = [root, root.at(faulty.nodes[1])]
        assert [it.reads(fresh_name()) for it in callers] == [NO_BUCKET] * 2
        head = lambda caller, name: outcome(caller.s3.head_bucket, Bucket=name)
        cases = list(itertools.product([*REQUESTS.values(), head], callers, names))

        with outage(faulty, 2), concurrent.futures.ThreadPoolExecutor(len(cases)) as pool:
            sent = [pool.submit(*case) for case in cases]
            assert [it.result()[0] for it in sent] == [503] * len(cases)
            assert refusal(root.s3.delete_bucket, Bucket=bucket)[0] == 503
            for name in names:
                assert refusal(rival.s3.create_bucket, Bucket=name)[0] in (409, 503)
            assert set(names) <= set(names_in(root.s3.list_buckets()))
            assert root.reads(fresh_name()) == NO_BUCKET

        serves = lambda: {it.reads(name) for it in callers for name in names} == {OK}
        wait_until("the group's buckets", serves, pause_s=0.2)
        assert names_in(rival.s3.list_buckets()) == []

    def test_a_flood_for_it_does_not_delay_other_buckets(self, faulty, outage):
        root, bodies = Caller(faulty), [b"short", pattern(9 * MIB)]
        *others, bucket = (filled_in(group, root) for group in GROUPS)
        with outage(faulty, 2), flood(faulty, bucket):
            for other, body in itertools.product(others * 3, bodies):
                begun = time.monotonic()
                put(root.s3, other, "k", body, ServerSideEncryption="AES256")
                assert body_of(root.s3, other, "k") == body
                assert time.monotonic() - begun < 5

    def test_buckets_are_made_keys_are_revoked_and_nodes_start(self, faulty, outage, make_webhook):
        root, webhook = Caller(faulty), make_webhook()
        buckets, user = [filled_in(group, root) for group in GROUPS], root.new_user(allow("s3:*"))
        notify(root.s3, buckets[1], Target(faulty, webhook.url).rule())
        inside = user.at(faulty.nodes[2])
        assert {it.reads(bucket) for it in (user, inside) for bucket in buckets} == {OK}

        with outage(faulty, 2):
            root.remove_user(user)
            assert [user.reads(bucket) for bucket in buckets[:2]] == [UNKNOWN_KEY] * 2
            # A group gets new buckets for three seconds after its last report.
            let_pass(4)
            assert {faulty.group_of(root.new_bucket()) for _ in range(4)} == {0, 1}

            for node in faulty.nodes[:2]:
                node.stop()
                caller = root.at(node.start())
                assert [caller.writes(bucket, node.name) for bucket in buckets[:2]] == [OK] * 2
                assert faulty.group_of(caller.new_bucket()) != 2
                assert caller.reads(buckets[2])[0] == 503
            webhook.wait_for(2, DEADLINE_S)

        assert inside.reads(buckets[2]) == UNKNOWN_KEY
