"""Further OM groups are founded, moved and repaired on the nodes that are named for them."""

import json
import shutil
import subprocess

import pytest

from harness.admin import admin, run
from harness.clients import client_of
from harness.cluster import ALL_ROLES, GATEWAY, names_of, start_together
from harness.disk_set import DEADLINE_S, ferrozone
from harness.om_groups import GroupedStore
from harness.server import SMALL_SIZES, binary, merged
from harness.waiting import wait_until

pytestmark = pytest.mark.slow

CONFIG = merged(SMALL_SIZES, {"scm": {"stale_after": "6s", "dead_after": "8s"}})


@pytest.fixture
def store(tmp_path):
    with GroupedStore(tmp_path, (1,), CONFIG) as store:
        yield store
        assert "panicked" not in store.log()


def replicas(node, name="om1"):
    return [path for path in node.directory.glob("data*/*") if path.stem == name]


def wait_for_voters(store, group, nodes):
    def are_there():
        founded = [it for it in store.listed() if it["id"] == group and it["is_founded"]]
        members = [set(it["members"]) for it in founded if it["buckets"] is not None]
        return members == [{node.name for node in nodes}]

    wait_until(f"voters of group {group} on {names_of(nodes)}", are_there, DEADLINE_S, 0.5)


def wait_for_replacement(store, raft_id):
    def is_replaced():
        done = run(store, "get", "/api/v1/groups/om1")
        members = json.loads(done.stdout)["members"] if done.returncode == 0 else []
        voters = [it["member"]["raft_id"] for it in members if it["role"] == "voter"]
        return len(voters) == 3 and raft_id not in voters

    wait_until(f"a voter in the place of {raft_id}", is_replaced, DEADLINE_S, 0.5)


def move(store, group, nodes):
    admin(store, "om-group", "move", str(group), "--nodes", names_of(nodes))
    wait_for_voters(store, group, nodes)


def fill(store):
    bucket = store.bucket_in(1)
    store.s3.put_object(Bucket=bucket, Key="old", Body=b"kept")
    return bucket


def check(s3, bucket):
    assert s3.get_object(Bucket=bucket, Key="old")["Body"].read() == b"kept"
    s3.put_object(Bucket=bucket, Key="new", Body=b"written")


def start_wiped(store, node):
    node.end()
    shutil.rmtree(node.data)
    token = json.loads(ferrozone("cluster", "token", "--json", *store.operated_by()).stdout)
    start_together([node], {"FERROZONE_JOIN": token["token"]})


def add_until_crash(store, nodes, victim, step):
    """Adds a group until a node ends at a failpoint, and then kills the command."""
    victim.stop()
    victim.start({"FERROZONE_FAILPOINT": f"om_group_{step}"})
    words = ["admin", *store.operated_by(), "om-group", "add", "--nodes", names_of(nodes)]
    with subprocess.Popen([binary(), *words]) as command:
        try:
            wait_until(f"a crash at {step}", lambda: not victim.is_alive(), DEADLINE_S)
        finally:
            command.kill()


@pytest.mark.parametrize(
    ("step", "victim"),
    [
        ("before_found", 0),
        ("after_permit", 0),
        ("after_found", 0),
        ("after_add_learner", 1),
        ("before_promote", 1),
    ],
)
def test_adding_resumes_after_a_kill(store, step, victim):
    nodes = store.join(2)
    add_until_crash(store, nodes, nodes[victim], step)
    store.s3.create_bucket(Bucket="meanwhile")
    assert store.group_of("meanwhile") == 0

    store.first.kill()
    start_together([store.first, nodes[victim]])
    wait_for_voters(store, 1, nodes)
    check(store.s3, fill(store))
    assert len(store.listed()) == 2


def test_a_founder_that_is_wiped_early_begins_again(store):
    founder, second = nodes = store.join(2)
    add_until_crash(store, nodes, second, "before_promote")
    start_wiped(store, founder)
    second.start()

    wait_for_voters(store, 1, nodes)
    check(store.s3, fill(store))
    assert len(replicas(second)) == 1


def test_a_founder_that_was_given_up_brings_no_second_history(store):
    founder, second = nodes = store.join(2)
    add_until_crash(store, nodes, founder, "after_found")
    move(store, 1, [second])
    bucket = fill(store)

    check(client_of(founder.start()), bucket)
    wait_until("the end of the abandoned replica", lambda: not replicas(founder))
    wait_for_voters(store, 1, [second])
    move(store, 1, nodes)
    check(store.s3, bucket)


def test_a_wiped_founder_never_founds_a_founded_group(store):
    store.add_group(store.join())
    [founder], bucket = store.groups[1], fill(store)
    start_wiped(store, founder)

    with pytest.raises(store.s3.exceptions.ClientError) as refusal:
        client_of(founder).get_object(Bucket=bucket, Key="old")
    assert refusal.value.response["ResponseMetadata"]["HTTPStatusCode"] == 503
    assert not replicas(founder)


def test_a_wiped_node_gets_a_new_voter(store):
    store.add_group(store.join(3))
    (founder, second, _), bucket = store.groups[1], fill(store)
    [old] = replicas(founder)
    start_wiped(store, founder)

    wait_for_replacement(store, int(old.suffix[1:]))
    second.kill()
    store.wait_for_groups()
    check(store.s3, bucket)


def test_a_node_with_several_disks_replaces_the_voter_of_a_lost_one(store):
    [node] = store.join(1, ("datanode", *GATEWAY))
    node.stop()
    node.directories = lambda: [f"{node.data}{suffix}" for suffix in ("", "2", "3", "4")]
    store.add_group([node.start()])
    bucket = fill(store)
    wait_for_replacement(store, None)

    lost = max(replicas(node))
    shutil.rmtree(lost.parent.rename(node.directory / "gone"))
    wait_for_replacement(store, int(lost.suffix[1:]))
    node.kill()
    node.start()
    store.wait_for_groups()
    check(store.s3, bucket)


def test_groups_move_and_a_node_holds_only_one(store):
    a, (b, c) = store.first, store.join(2, ALL_ROLES)
    wait_for_voters(store, 0, [a, b, c])
    assert run(store, "om-group", "add", "--nodes", b.name).returncode != 0
    move(store, 0, [a])
    store.add_group([b])
    bucket = fill(store)

    for words in (["add"], ["move", "0"]):
        refused = run(store, "om-group", *words, "--nodes", b.name)
        assert refused.returncode != 0 and b.name in refused.stderr

    # The two groups change places.
    for group, node in [(0, c), (1, a), (0, b)]:
        move(store, group, [node])
        check(store.s3, bucket)
    held = lambda: [(len(replicas(it, "om")), len(replicas(it))) for it in (a, b, c)]
    wait_until("the end of the old replicas", lambda: held() == [(0, 1), (1, 0), (0, 0)])

    store.kill()
    check(store.start().s3, bucket)
    assert held() == [(0, 1), (1, 0), (0, 0)]


def test_free_nodes_take_the_places_of_those_that_leave(store):
    a, b, c, d, e = store.join(5, ("datanode", "admin", "gateway"))
    store.add_group([a, b, c])
    bucket = fill(store)

    admin(store, "node", "drain", a.name)
    wait_for_voters(store, 1, [b, c, d])
    wait_until("the end of its replica", lambda: not replicas(a))

    b.kill()
    forget = lambda: run(store, "node", "remove", b.name, "--force").returncode == 0
    wait_until("a forgotten datanode", forget, DEADLINE_S, 1)
    wait_for_voters(store, 1, [c, d, e])
    check(store.s3, bucket)


def test_a_start_waits_for_no_other_group(store):
    store.add_group(store.join())
    [node], bucket = store.groups[1], fill(store)
    store.kill()

    # Group 0 serves alone, although a configured bucket is in the other group.
    config = store.first.config_path
    config.write_text(f'buckets = ["{bucket}", "fresh"]\n{config.read_text()}')
    store.first.start()
    store.s3.put_object(Bucket="fresh", Key="key", Body=b"written")
    store.first.kill()

    # Group 1 elects its leader alone.
    before = len(node.log())
    node.launch()
    leads = lambda: any("lead" in it and "om1" in it for it in node.log()[before:].splitlines())
    wait_until("a leader of group 1", leads)
    store.first.start()
    node.wait_until_ready()
    store.wait_for_groups()
    check(store.s3, bucket)


def test_a_recovered_group_0_replaces_a_named_node_that_is_lost(store):
    a, (b, c) = store.first, store.join(2, ALL_ROLES)
    wait_for_voters(store, 0, [a, b, c])
    move(store, 0, [a, b])
    store.kill()

    done = a.recover("--lost", b.name, "--lost", c.name, "--yes", "--open")
    assert done.returncode == 0, done
    start_together([a, c])
    wait_for_voters(store, 0, [a, c])
