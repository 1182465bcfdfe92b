"""Tenants attack replication, events, IAM, the console and their quota at once, for a minute."""

import itertools
import pathlib
import re
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import iam_attacks, tenant_attacks
from harness.clients import body_of, keys_of, put, set_versioning
from harness.console import address_of, send, session_of, sign_in
from harness.iam import Caller, allow, deny, document, s3_arn
from harness.replicas import contents, replicate, versioned_bucket
from harness.targets import Target, Webhook, key_of, notify

pytestmark = pytest.mark.slow

ATTACK_S = 60
# On a slow machine, the attacks continue until the victim has completed this many rounds.
ROUNDS_MIN = 20
# How many times longer the victim's rounds may take in total than on a server that is not attacked.
# With two cores, they take about seven times longer.
SLOWDOWN_MAX = 30
RESIDENT_BYTES_MAX = 512 << 20


def peak_resident_bytes(server):
    status = pathlib.Path(f"/proc/{server.process.pid}/status").read_text()
    return int(re.search(r"VmHWM:\s+(\d+) kB", status)[1]) * 1024


def replicated_bucket(server, remote):
    """Returns a bucket of the first account, the one that it is replicated to, and the target."""
    bucket, copy = versioned_bucket(server), versioned_bucket(remote)
    return bucket, copy, replicate(server, bucket, remote, copy)


def attacks_on(server, remote, webhook):
    """Sets up the attacks. Returns the target of the webhook, and a round of each by its name."""
    root = Caller(server)

    # Neither the replica's bucket nor the webhook ever accepts these objects.
    odd, copy, _ = replicated_bucket(server, remote)
    refuse = deny("s3:PutObject", s3_arn(f"{copy}/odd/*"), Principal="*")
    Caller(remote).s3.put_bucket_policy(Bucket=copy, Policy=document(refuse))
    writer = root.new_user(allow("s3:PutObject", s3_arn(f"{odd}/*")))
    hook = Target(server, webhook.url, "--account", "*")
    notify(root.s3, odd, hook.rule())

    browsing = root.new_account()
    browsed = browsing.new_bucket()

    limited = root.new_account(bytes=100_000)
    journal = limited.new_bucket()
    notify(limited.s3, journal, hook.rule())
    set_versioning(limited.s3, journal, "Enabled")
    additions = itertools.cycle(iam_attacks.ADDITIONS)

    return hook, {
        "odd objects": lambda: tenant_attacks.upload_odd_objects(writer, odd),
        "selections": lambda: tenant_attacks.keep_selections(browsing, browsed),
        "journal": lambda: tenant_attacks.fill_journal(limited, journal),
        "metadata": lambda: iam_attacks.fill_metadata(limited, next(additions)),
    }


class OrdinaryTenant:
    """An account that uses S3, STS and the console. It does not retry, so any error fails it.

    Each of its rounds also stores an object in `root_bucket`, as the root user.
    """

    def __init__(self, server, root_bucket):
        self.root, self.root_bucket = Caller(server), root_bucket
        self.caller, self.console = self.root.new_account(), address_of(server, "console")
        self.bucket = self.caller.new_bucket()
        self.seconds = []

    def run_round(self, key):
        """Uses each service once, and records how long that took."""
        caller, begun = self.caller, time.monotonic()
        put(caller.s3, self.bucket, key, key.encode())
        assert body_of(caller.s3, self.bucket, key) == key.encode()
        put(self.root.s3, self.root_bucket, key, key.encode())
        caller.session()
        session = session_of(sign_in(self.console, caller.access_key, caller.secret_key))
        assert send(self.console, "GET", "/api/session", session).status == 200
        self.seconds.append(time.monotonic() - begun)


@pytest.mark.timeout(600)
def test_another_account_is_served_during_all_attacks(make_server):
    server, remote = make_server().start(), make_server().start()
    root = Caller(server)
    webhook = Webhook(lambda _, record: 200 if key_of(record).startswith("good") else 500)
    hook, attacks = attacks_on(server, remote, webhook)
    heavy, _ = iam_attacks.heavy_account(root)

    bucket, copy, target = replicated_bucket(server, remote)
    notify(root.s3, bucket, hook.rule())
    victim, copies = OrdinaryTenant(server, bucket), Caller(remote).s3
    control = OrdinaryTenant(remote, versioned_bucket(remote))
    has_ended = threading.Event()

    def repeat(attack):
        for rounds in itertools.count(1):
            attack()
            if has_ended.is_set():
                return rounds

    # The control alternates with the victim, so the machine's load slows both alike.
    times, backlog, end = victim.seconds, 0, time.monotonic() + ATTACK_S
    with iam_attacks.CallFlood(heavy, tag_user=300) as flood, ThreadPoolExecutor(4) as pool:
        running = {name: pool.submit(repeat, attack) for name, attack in attacks.items()}
        try:
            while time.monotonic() < end or len(times) < ROUNDS_MIN:
                key = f"good{len(times)}"
                victim.run_round(key)
                control.run_round(key)
                if len(times) % 10 == 0:
                    backlog = max(backlog, len(times) - len(keys_of(copies, copy)))
        finally:
            has_ended.set()
        rounds = {name: attack.result() for name, attack in running.items()}
        calls = flood.end()

    peak = peak_resident_bytes(server)
    slowdown = sum(times) / sum(control.seconds)
    print(f"attacks: {rounds}, {calls}")
    print(f"victim: {len(times)} rounds, the slowest {max(times):.2f} s, {backlog} replicas behind")
    print(f"victim: {slowdown:.1f} times as slow as the control")
    print(f"server: at most {peak >> 20} MiB")
    assert calls["tag_user: 200"] > 300
    assert slowdown <= SLOWDOWN_MAX and backlog <= max(5, len(times) / 10)
    assert peak < RESIDENT_BYTES_MAX

    assert target.wait_until_idle()["failures"] == 0
    assert contents(copies, copy) == contents(root.s3, bucket)
    assert len(webhook.wait_for(len(times))) == len(times)
    webhook.close()
