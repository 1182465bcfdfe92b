"""Machines join a cluster by a token or a shared secret, and bad joins leave nothing behind."""

import base64
import hashlib
import json
import shutil
import ssl
import time
import urllib.request

import pytest

from harness.iam import Caller
from harness.inbox import Inbox
from harness.joining import SAFE, joined
from harness.raw import Raw
from harness.waiting import wait_until

pytestmark = pytest.mark.timeout(600)


def roles(*names):
    return f"FERROZONE_NODE__ROLES='{json.dumps(names)}'"


def store_hello(host):
    host("ferrozone mb s3://box; echo hello | ferrozone cp - s3://box/a")


@pytest.mark.parametrize("disks", ["data", pytest.param("data d2 d3", marks=pytest.mark.slow)])
def test_a_server_becomes_a_cluster_and_is_not_needed_then(hosts, disks):
    first, second, third, *_ = hosts
    ports = f"--s3-addr {first.ip}:0 --admin-addr {first.ip}:0 --console-addr {first.ip}:0"
    first.launch(f"ferrozone server {disks} {ports}").banner()
    store_hello(first)
    assert "--advertise" in first("ferrozone cluster token", 3)
    first.line = first.line.replace("data", disks)
    first(first.line, 78)
    assert not (first.home / "data/cluster-node.json").exists(), "a failed start converts nothing"
    first.kill()

    token = first.start().token()
    for other in (second, third):
        other.start(f"--join {token}")
    first.sees("ferrozone status", "Tolerates 1 stopped node, but no")
    for name in ("cluster-node.json", "cluster.json", "credentials.json"):
        assert (second.home / "data" / name).stat().st_mode & 0o077 == 0

    # The same line restarts a node, although its token and the node that made it are gone.
    assert "Revoked 1 token" in third("ferrozone cluster token --revoke")
    first.kill()
    second.kill()
    assert second.start(f"--join {token}")("ferrozone cat s3://box/a") == "hello\n"


@pytest.mark.slow
def test_a_server_that_has_rotated_its_key_can_be_joined(hosts):
    first, second, *_ = hosts
    ports = f"--s3-addr {first.ip}:0 --admin-addr {first.ip}:0 --console-addr {first.ip}:0"
    first.launch(f"ferrozone server data {ports}").banner()
    store_hello(first)
    first("ferrozone cluster rotate-key")
    first.kill()

    second.start(f"--join {first.start().token()}")
    assert second("ferrozone cat s3://box/a") == "hello\n"


@pytest.mark.slow
def test_a_lone_node_with_two_disks_survives_the_loss_of_one(hosts):
    node = hosts[0]
    node.line = node.line.replace("data", "data d2")
    store_hello(node.start())
    node.wipe()
    node("mkdir data; ferrozone disk replace data")
    assert node.start()("ferrozone cat s3://box/a") == "hello\n"
    node.wait_for_voters(2)


def forged(token):
    content = bytearray(base64.urlsafe_b64decode(token[8:] + "==")[:-4])
    content[-1] ^= 1
    whole = content + hashlib.sha256(content).digest()[:4]
    return token[:8] + base64.urlsafe_b64encode(whole).decode().rstrip("=")


@pytest.mark.slow
def test_each_bad_join_is_named_and_leaves_nothing(hosts):
    first, new, foreign, *_ = hosts
    revoked, expired = first.start().token(), first.token("--for 1s")
    first("ferrozone cluster token --revoke")
    token, ends = first.token(), time.time() + 1
    wait_until("the token's end", lambda: time.time() > ends)

    join = f"{new.line} --join {token}"
    cases = [
        (join[:-3], "wrong or incomplete"),
        (f"{new.line} --join {forged(token)}", "token is wrong"),
        (f"{new.line} --join {expired}", "has expired"),
        (f"FERROZONE_JOIN={revoked} {new.line}", "was revoked"),
        (f"FERROZONE_INTERNAL__ADDRESS={new.ip}:9102 {join}", "cannot reach this node at"),
        (f"FERROZONE_NODE__NAME={first.ip} {join}", "set another node.name"),
        (f"FERROZONE_S3__REGION=mars {join}", "s3.region is us-east-1 in the cluster"),
        (f"FERROZONE_INTERNAL__ADDRESS={new.ip}:9102 {new.line}", "does not point to this machine"),
        (f"{roles('om', 'scm')} {join}", "needs om, scm and datanode"),
        (f"{roles('gateway')} {new.line}", "only for a node that joins"),
        (f"{roles('gateway')} ferrozone server data", "only for a node that joins"),
        (f"{new.line} --peers {first.ip} --join short", "at least 32 characters"),
    ]
    if shutil.which("faketime"):
        cases += [
            (f"faketime -m --exclude-monotonic -f {it} {join}", "clock") for it in ("+90s", "-400d")
        ]
    for line, words in cases:
        message = new(line, 78)
        assert words in message and "fzjoin1" not in message
        assert not (new.home / "data").exists()

    foreign.start().kill()
    assert "belongs to another store" in foreign(f"{foreign.line} --join {token}", 78)
    assert "Nodes:      1 of 1 online" in first("ferrozone status")
    first.wait_for_voters(1)

    # A client without a certificate reaches no call, and an administrator gets no token.
    with pytest.raises(OSError) as refusal:
        context = ssl._create_unverified_context()
        urllib.request.urlopen(f"https://{first.ip}:9002/", context=context, timeout=30)
    assert not isinstance(refusal.value, urllib.error.HTTPError)
    keys = first("ferrozone key create --user boss --policy admin-full")
    assert "own key" in new(f"{keys}\nferrozone cluster token --admin http://{first.ip}:9001", 5)


@pytest.mark.slow
def test_a_join_that_is_killed_at_any_step_is_repeated(hosts):
    first, second, third, *_ = hosts
    token = first.start().token()
    store_hello(first)
    steps = "data data/cluster-node.json data/cluster.json data/disk1 data/scm.* data/om.*"
    for host in (second, third):
        for step in steps.split():
            host.launch(f"{host.line} --join {token}")
            wait_until(step, lambda: any(host.home.glob(step)), 120, 0.001)  # noqa: B023
            host.kill()
        host.start(f"--join {token}")
    first.sees("ferrozone status", *SAFE)
    assert third("ferrozone cat s3://box/a") == "hello\n"


@pytest.mark.slow
def test_voters_follow_the_nodes(hosts):
    first, second, *_ = hosts
    joined(*hosts)
    store_hello(first)
    first.wait_for_voters(5)

    second(f"ferrozone node drain {first.ip} --wait")
    second.wait_for_voters(3)
    assert f"{first.ip}:" not in second("ferrozone admin om members")
    first.wipe()
    assert "was a node of a cluster" in first(first.line, 78)
    first.start(f"--join {second.token()}").wait_for_voters(5)
    assert first("ferrozone cat s3://box/a") == "hello\n"


@pytest.mark.slow
def test_peers_start_together_and_an_empty_first_one_founds_nothing(hosts):
    *peers, stranger, _ = hosts
    words = f"--peers {','.join(it.ip for it in peers)} --join {'s' * 32}"
    for host in [host.launch(f"{host.line} {words}") for host in reversed(peers)]:
        host.banner()
    first = peers[0]
    assert first("ferrozone status --verbose").count("3 voters") == 2, (
        "no write is taken before that"
    )
    first.sees("ferrozone status", *SAFE)
    store_hello(first)
    stranger.launch(f"{stranger.line} {words}x").sees("cat log", "secret differs")

    for host in peers:
        host.kill()
    first.wipe()
    first("rm log")
    first.launch(f"{first.line} {words}").sees("cat log", "has not joined yet")
    assert not (first.home / "data").exists()
    for host in peers[1:]:
        host.launch(f"{host.line} {words}")
    first.banner()
    assert first("ferrozone cat s3://box/a") == "hello\n"
    first.sees("ferrozone disk list", "DEAD")
    first(f"ferrozone node remove {first.ip}")
    first.sees("ferrozone status", *SAFE)


@pytest.mark.slow
def test_two_peers_with_metadata_and_a_gateway_become_ready(hosts):
    peers = first, _, gateway = hosts[:3]
    gateway.line = f"{roles('gateway', 'admin')} {gateway.line}"
    words = f"--peers {','.join(it.ip for it in peers)} --join {'s' * 32}"
    for host in [host.launch(f"{host.line} {words}") for host in peers]:
        host.banner()
    store_hello(gateway)
    assert first("ferrozone cat s3://box/a") == "hello\n"


@pytest.mark.slow
def test_alerts_outlive_the_leader_and_the_last_node_recovers(hosts):
    first, second, third, *_ = hosts
    joined(first, second, third)
    store_hello(first)
    with Inbox() as inbox:
        first(f"ferrozone admin target set chat {inbox.url} --format slack")
        first.kill()
        inbox.wait_for(f"{first.ip} is down")

        # Another leader does not repeat it. The next message shows that it has had the time.
        second("ferrozone admin om transfer-leader; ferrozone admin workers pause scrub")
        inbox.wait_for("scrub is paused")
        assert inbox.text().count(f"Warning: {first.ip} is down") == 1

        second.kill()
        third.kill()
        third.launch("ferrozone server data")
        inbox.wait_for("Quorum is lost")
        assert f"Resolved: {first.ip}" not in inbox.text()
        assert all(json.loads(body)["text"] for _, body in inbox.messages)

        third.kill()
        third(f"ferrozone recover data --yes --lost {first.ip} --lost {second.ip}")
        third.launch("ferrozone server data").banner()
        third.run("ferrozone recover data --open")
        assert third("ferrozone cat s3://box/a") == "hello\n"


@pytest.mark.slow
def test_the_metadata_outlives_all_nodes_with_a_voter(hosts):
    *lost, spare = hosts[:4]
    spare.start(f"--join {joined(*lost)}")
    store_hello(spare)

    def has_backup(group):
        shown = json.loads(spare(f"ferrozone admin get /api/v1/groups/{group}"))
        backups = shown["recovery"]["backups"]
        return any(it["disk"] == spare.ip and it["is_current"] for it in backups)

    wait_until("the backups", lambda: has_backup("om") and has_backup("scm"), 120, 0.5)
    # A clean stop gives the backup the last entries.
    spare.processes[-1].terminate()
    spare.processes[-1].wait(120)
    for node in lost:
        node.wipe()

    spare("ferrozone recover data --yes --open " + " ".join(f"--lost {it.ip}" for it in lost))
    spare.start().sees("ferrozone ls s3://box/", " a")


@pytest.mark.slow
def test_an_old_root_password_does_not_come_back(hosts):
    first, second, third, fourth, laptop = hosts
    old, new = (
        f"FERROZONE_ROOT_USER=boss FERROZONE_ROOT_PASSWORD={it}-password" for it in ("old", "new")
    )

    def only_the_new_one_works(*nodes):
        for node in nodes:
            node.sees("cat data/credentials.json", "new-password")
            wait_until("the change", lambda it=node: all(it.admits(laptop, "new-password")), 60, 2)
            assert node.admits(laptop, "old-password") == [False, False]

    first.restart(old)
    token = first.token()
    second.start(f"--join {token}")
    third.start(f"--join {token}")
    first.sees("ferrozone status", *SAFE)
    assert all(third.admits(laptop, "old-password"))
    third("ferrozone admin backup old.backup")

    # One node changes it, one runs meanwhile, one is away, and one joins later.
    first.kill()
    second.restart(new)
    only_the_new_one_works(second, third)
    first.restart(old)
    first.sees("cat log", "other root credentials")
    # A token from before the change would reveal the new password.
    assert "revoked" in fourth(f"{old} {fourth.line} --join {token}", 78)
    fourth.launch(f"{old} {fourth.line} --join {second.token()}").banner()
    third("rm data/credentials.json")
    third.restart()
    only_the_new_one_works(first, second, third, fourth)

    for host in hosts:
        host.kill()
    third(f"ferrozone recover data --yes --only old.backup --lost {first.ip} --lost {second.ip}")
    third.restart()
    only_the_new_one_works(third)


@pytest.mark.slow
def test_a_node_that_was_down_does_not_bring_back_a_root_password(hosts):
    first, second, away, *_, laptop = hosts
    setting = "FERROZONE_ROOT_USER=boss FERROZONE_ROOT_PASSWORD={}-password".format

    def only_the_third_works(*nodes):
        for node in nodes:
            node.sees("cat data/credentials.json", "third-password")
            assert node.admits(laptop, "third-password") == [True, True]
            for old in ("first", "second"):
                assert node.admits(laptop, f"{old}-password") == [False, False]

    first.restart(setting("first"))
    token = first.token()
    for node in (second, away):
        node.start(f"--join {token}")
    first.sees("ferrozone status", *SAFE)
    away("ferrozone admin backup old.backup")
    away.kill()
    shutil.copytree(away.home / "data", away.home / "old")
    for password in ("second", "third"):
        first.restart(setting(password))
        second.sees("cat data/credentials.json", f"{password}-password")

    # Its configuration was updated once while it was down.
    away.restart(setting("second"))
    only_the_third_works(away, second)

    # It is recovered from a backup and a disk that know only the first password, and starts first.
    for node in hosts:
        node.kill()
    away("rm -r data; mv old data")
    lost = f"--lost {first.ip} --lost {second.ip}"
    away(f"ferrozone recover data --yes --open --only old.backup {lost}")
    away.restart()
    second.restart()
    only_the_third_works(away, second)


@pytest.mark.slow
def test_an_old_root_password_ends_for_mc_admin_too(hosts):
    first, second, *_ = hosts
    for node in (first, second):
        node.line += f" --s3-addr {node.ip}:9000 --admin-addr {node.ip}:9001"
    keys = "FERROZONE_NODE__COMPAT=minio FERROZONE_ROOT_USER=boss FERROZONE_ROOT_PASSWORD={}-secret"
    first.restart(keys.format("old"))
    second.launch(f"{keys.format('old')} {second.line} --join {first.token()}").banner()

    def status(password):
        signer = Caller(first, "boss", password).signer()
        return Raw((first.ip, 9000)).request("GET", "/minio/admin/v3/groups", signer=signer).status

    # The first node now has the signing key in its cache.
    assert status("old-secret") == 200
    second.restart(keys.format("new"))
    second.sees("cat data/credentials.json", "new-secret")
    assert (status("old-secret"), status("new-secret")) == (403, 200)


@pytest.mark.slow
def test_nodes_with_fewer_roles_join_and_get_no_voters(hosts):
    first, second, third, data, gateway = hosts
    token = joined(first, second, third)
    for host, role in ((data, "datanode"), (gateway, "gateway")):
        host.line = f"{roles(role, 'admin')} {host.line}"
        host.start(f"--join {token}")
        host.restart()
    store_hello(gateway)
    data.sees("ferrozone status --verbose", "4 of 4 live", *SAFE)

    # The voter of a node that leaves does not wait for a successor that cannot come.
    second(f"ferrozone node drain {first.ip} --wait")
    second.wait_for_voters(2)
    first.kill()
    assert gateway("ferrozone cat s3://box/a") == "hello\n"


@pytest.mark.slow
def test_a_node_without_voters_leaves_backups_to_others_and_its_doctor_sees_them(hosts):
    first, second, third, fourth, _ = hosts
    token, backups = joined(first, second, third), "FERROZONE_BACKUP__DIR=backups"
    fourth.launch(f"{backups} {fourth.line} --join {token}").banner()
    first.sees("ferrozone status", "Set backup.dir on all nodes")
    second.restart(backups)
    second.sees("ls backups", ".backup")
    first.sees("ferrozone status", *SAFE)

    third.kill()
    fourth.sees(
        "ferrozone doctor",
        f"{first.ip}:9002 responds, and its clock agrees",
        f"no response from {third.ip}",
    )


def test_a_login_survives_the_loss_of_its_node(hosts):
    first, second, third, laptop, _ = hosts
    joined(first, second, third)
    store_hello(first)
    fingerprint = json.loads(first("ferrozone status --json"))["fingerprint"]
    assert fingerprint in first("ferrozone cluster token")

    keys = first.file("credentials.json")
    login = f"ferrozone login {first.endpoint} --fingerprint {fingerprint}"
    laptop(login, stdin=f"{keys['access_key']}\n{keys['secret_key']}\n")
    first.kill()
    assert laptop("ferrozone cat s3://box/a") == "hello\n"
    laptop.sees("ferrozone status", f"{first.ip} is down")

    # With another fingerprint, the remembered addresses appear to belong to another cluster.
    profile = laptop.home / f".config/ferrozone/profiles/{first.ip}.json"
    profile.write_text(json.dumps(json.loads(profile.read_text()) | {"fingerprint": "0" * 64}))
    assert "using" not in laptop("ferrozone cat s3://box/a", 6)


@pytest.mark.slow
def test_doctor_does_not_call_a_removed_node(hosts):
    first, second, third, *_ = hosts
    joined(first, second, third)
    third.kill()
    assert f"node {third.ip}" in first.run("ferrozone doctor").stdout
    first.sees(f"ferrozone node show {third.ip}", "DEAD")
    first(f"ferrozone node remove {third.ip}")
    assert f"node {third.ip}:" not in first.run("ferrozone doctor").stdout
