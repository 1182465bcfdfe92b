"""A single server rebuilds a damaged state file from its backup and its log. No test here starts a
server again that has ended, so neither an operator nor a supervisor helps.

The following command prints what the 200 random damages have hit and what followed:

    FERROZONE_LONG_RUNS=1 cargo xtask test --over inprocess -- faults/test_rebuild.py -m slow -s
"""

import collections
import contextlib
import hashlib
import json
import os
import random
import re
import shutil
import signal
import urllib.request

import pytest

from faults.test_disk import MIB, fill_up
from harness.admin import admin, is_healthy, problems
from harness.clients import pattern
from harness.cluster import ALL_ROLES, Cluster
from harness.damage import flip
from harness.disks import on_each_file_system, small_disk
from harness.metadata_files import PAGE, checkpoint_index, live_pages, records_before
from harness.raw import Raw
from harness.server import SMALL_SIZES, binary, merged, repetitions
from harness.waiting import wait_until

SEED = int(os.environ.get("FERROZONE_DAMAGE_SEED", "1"))
SCRUBBING = merged(SMALL_SIZES, {"om": {"state_scrub_interval": "500ms"}})
# OM reads its pages from the file again and again, as it does if its state is large.
NO_CACHE = {"om": {"cache": "16KiB"}}
UNUSABLE = 78
# The bytes of redb's header, and of a log segment's, that are in use.
STATE_HEADER, SEGMENT_HEADER = 320, 112


class Store:
    """A server, and the objects that it has acknowledged."""

    def __init__(self, server):
        self.server, self.bodies, self.writes = server.start(), {}, 0
        self.request("PUT", "/box")

    def request(self, method, target, headers=(), body=b""):
        """Repeats a request whose connection breaks, as every SDK does. The answer must be 200."""

        def attempt():
            assert self.server.is_alive(), f"the server ended:\n{self.server.log()[-3000:]}"
            with contextlib.suppress(OSError):
                if answer := Raw(self.server.address).request(method, target, headers, body):
                    return answer
            # A server that has executed itself again listens on other free ports.
            self.server._ready_or_dead()
            return None

        answer = wait_until(f"an answer to {method} {target}", attempt, 60)
        assert answer.status == 200, f"{method} {target}: {answer}\n{self.server.log()[-3000:]}"
        return answer

    def write(self, count):
        """Writes or overwrites keys. Their long metadata fills pages and log segments."""
        for _ in range(count):
            self.writes += 1
            key, body = f"key-{self.writes % 150:03}", pattern(200, seed=self.writes)
            self.request("PUT", f"/box/{key}", [("x-amz-meta-filler", "f" * 1200)], body)
            self.bodies[key] = body

    def check(self):
        """Reads and lists every acknowledged key."""
        for key, body in self.bodies.items():
            assert self.request("GET", f"/box/{key}").body == body, key
        listed = re.findall(r"<Key>([^<]*)</Key>", self.request("GET", "/box").body.decode())
        assert listed == sorted(self.bodies)

    def metric(self, name, group):
        """Returns a counter of a group, or 0 while the server does not answer."""
        self.server._ready_or_dead()
        with contextlib.suppress(OSError):
            with urllib.request.urlopen(self.server.admin + "/metrics", timeout=10) as answer:
                line = rf'ferrozone_consensus_state_{name}_total{{group="{group}"}} (\d+)'
                found = re.search(line, answer.read().decode())
            return int(found[1]) if found else 0
        return 0

    def wait_for_scrubs(self, group, count):
        """Waits until so many scrubs of the group's files have found nothing to repair."""

        def is_scrubbed():
            assert self.server.is_alive(), f"the server ended:\n{self.server.log()[-3000:]}"
            return self.metric("scrubs", group) >= count

        wait_until(f"a scrub of {group}", is_scrubbed, 60)

    def wait_for_backup_scrub(self, damaged):
        """Waits until a file of a backup is replaced, or a whole scrub has found nothing."""
        note, ends = damaged.parent / "scrub.done", set()

        def is_scrubbed():
            ends.add(note.read_text() if note.exists() else "")
            return not damaged.exists() or len(ends - {""}) > 2

        wait_until(f"a scrub of {damaged.parent.name}", is_scrubbed, 120)

        # The voter hears of a new backup with the next stamps.
        group = damaged.parent.name.removeprefix("backup-")
        members = lambda: json.loads(admin(self.server, group, "members", "--json"))
        wait_until("the protection", lambda: members()["protection"]["state"] == "on")


def overwrite(path, offset, data):
    with open(path, "r+b") as file:
        file.seek(offset)
        file.write(data)


def damage_rows(server, table):
    """Flips a bit of the last row in each leaf of one of OM's tables."""
    state = server.data / "om" / "state.redb"
    leaves = [page for page in live_pages(state) if page.table == table and page.values]
    assert leaves, f"the last checkpoint has no row of {table}"
    for page in leaves:
        flip(state, page.offset + page.length - 1)


def killed_before_a_checkpoint(server):
    """Returns a killed store whose last commits are only in the log, and whose loan is older."""
    store = Store(server)
    directory = server.data / "om"
    while True:
        store.write(1)
        # A full segment brings a checkpoint. Many more writes would take a second loan.
        for _ in range(2):
            segments = set(directory.glob("log.*"))
            while segments >= set(directory.glob("log.*")):
                store.write(1)

        before = json.loads(admin(server, "om", "members", "--json"))["applied_index"]
        store.write(5)
        server.kill()
        if checkpoint_index(directory) <= before:
            return store
        # The timer has made another checkpoint meanwhile.
        server.start()


@pytest.mark.parametrize("table", ["loan", pytest.param("volume", marks=pytest.mark.slow)])
def test_a_damaged_row_does_not_make_the_replay_refuse_commits(make_server, table):
    server = make_server(SMALL_SIZES)
    store = killed_before_a_checkpoint(server)
    damage_rows(server, table)

    server.start()
    store.check()
    store.write(1)
    wait_until("the rebuild", lambda: store.metric("rebuilds", "om") == 1)
    assert "rebuilt after damage 1 time" in admin(server, "status", "--verbose")
    assert is_healthy(server)


@pytest.mark.slow
def test_without_a_backup_a_damaged_row_stops_the_replay_and_recover_names_the_losses(make_server):
    server = make_server(SMALL_SIZES)
    store = killed_before_a_checkpoint(server)
    damage_rows(server, "loan")
    shutil.rmtree(server.data / "backup-om")

    assert not server.try_start(), "acknowledged keys would answer 404"
    assert server.process.returncode == UNUSABLE and "ferrozone recover" in server.log()
    said = server.recover("--yes", "--open").stdout
    lost = re.findall(r"write of s3://box/(\S+)", said)
    assert len(lost) >= 5 and "less is recovered" not in said, said

    # A lost write may have replaced an older one, so the named ones are repeated.
    server.start()
    for key in lost:
        assert Raw(server.address).request("GET", f"/box/{key}").body != store.bodies[key]
        store.request("PUT", f"/box/{key}", body=store.bodies[key])
    store.check()
    assert any("is not protected against corruption" in p["what"] for p in problems(server))


@pytest.mark.parametrize("group", [pytest.param("om", marks=pytest.mark.slow), "scm"])
def test_a_state_file_that_cannot_be_opened_is_rebuilt_at_the_start(make_server, group):
    server = make_server(SMALL_SIZES)
    store = Store(server)
    store.write(60)
    server.kill()
    overwrite(server.data / group / "state.redb", 0, bytes(PAGE))

    server.start()
    store.check()
    assert store.metric("rebuilds", group) == 1


def test_a_page_that_a_request_finds_damaged_is_rebuilt_in_the_same_process(make_server):
    server = make_server(merged(SMALL_SIZES, NO_CACHE))
    store = Store(server)
    store.write(20)
    # Only the request shall read the page.
    admin(server, "workers", "pause", "inspection")
    server.stop()
    server.start()

    state = server.data / "om" / "state.redb"
    etag = hashlib.md5(store.bodies["key-010"]).digest()
    (page,) = [page for page in live_pages(state) if etag in b"".join(page.values.values())]
    overwrite(state, page.offset, bytes(PAGE))
    assert store.metric("rebuilds", "om") == 0

    store.check()
    assert store.metric("rebuilds", "om") == 1
    with open(f"/proc/{server.process.pid}/comm") as name:
        assert os.path.basename(binary()).startswith(name.read().strip())
    server.stop()


@on_each_file_system
def test_a_full_disk_keeps_the_only_backup(make_server, tmp_path, file_system):
    with small_disk(tmp_path / "disk", 256 * MIB, file_system) as disk:
        server = make_server(SMALL_SIZES, directory=disk / "server")
        server.log_path, server.out_path = tmp_path / "server.log", tmp_path / "server.out"
        store = Store(server)
        wait_until("a backup", lambda: list(server.data.glob("backup-om/snapshot.0*")))

        # The disk fills while the backup still lacks whole segments of the log.
        store.write(60)
        fill_up(disk)
        wait_until("the full disk", lambda: "only commands that free space" in server.log())
        for key in list(store.bodies)[:10]:
            assert Raw(server.address).request("DELETE", f"/box/{key}").status == 204
            del store.bodies[key]
        # The backup looks at the disk once a second.
        seen = backup_steps(server)
        wait_until("three steps of each backup", lambda: backup_steps(server) > seen + 6)
        server.kill()

        (server.data / "om" / "state.redb").unlink()
        (disk / "filler").unlink()
        server.start()
        store.check()
        server.kill()


def backup_steps(server):
    with urllib.request.urlopen(server.admin + "/metrics", timeout=10) as answer:
        line = r"ferrozone_worker_turns_total{[^}]*automatic-backups[^}]*} (\d+)"
        return sum(map(int, re.findall(line, answer.read().decode())))


def test_without_space_for_a_first_backup_status_says_so(make_server, tmp_path):
    def unprotected():
        return [p for p in problems(server) if "too little free space" in p["what"]]

    with small_disk(tmp_path / "disk", 256 * MIB) as disk:
        server = make_server(SMALL_SIZES, directory=disk / "server")
        store = Store(server)
        store.write(60)
        assert not unprotected()
        server.stop()

        # Writes are refused below 64 MiB, and a backup leaves more than that.
        for backup in server.data.glob("backup-*"):
            shutil.rmtree(backup)
        with open(disk / "filler", "wb") as filler:
            os.posix_fallocate(filler.fileno(), 0, shutil.disk_usage(disk).free - 60 * MIB)
        server.start()
        wait_until("a warning for OM and for SCM", lambda: len(unprotected()) == 2)
        assert all("is not protected against corruption" in it["what"] for it in unprotected())
        store.check()

        (disk / "filler").unlink()
        wait_until("new backups", lambda: "is not protected" not in str(problems(server)))
        store.write(5)
        server.kill()
        (server.data / "om" / "state.redb").unlink()
        server.start()
        store.check()
        server.kill()


@pytest.mark.slow
def test_a_replica_with_peers_whose_scrub_finds_damage_is_replaced(tmp_path):
    scrubbing = merged(SMALL_SIZES, {"om": {"state_scrub_interval": "6s"}})
    with Cluster(tmp_path, scrubbing, roles=[ALL_ROLES] * 3) as cluster:
        home = cluster.nodes[1].data
        [state] = home.glob("scm*/state.redb")

        # The replica has this page in its cache, so only a scrub reads it again.
        def is_replaced():
            with contextlib.suppress(IndexError, ValueError, FileNotFoundError):
                for page in live_pages(state):
                    if page.table == "datanode":
                        overwrite(state, page.offset + page.length - 4, b"rot!")
            return list(home.glob("scm.*/state.redb")) and not state.exists()

        wait_until("the new replica", is_replaced, 90)
        wait_until("all is well", lambda: is_healthy(cluster), 90)
        assert cluster.is_alive()


def range_in_use(directory, target, draw):
    """Returns a file of the target, and the offset and length of a part of it that is in use.
    Returns None if there is no such file now.
    """
    if target == "state":
        path = directory / "state.redb"
        pages = [(page.offset, page.length) for page in live_pages(path)]
        return path, (0, STATE_HEADER) if draw.random() < 0.08 else draw.choice(pages)
    if target in ("snapshot", "entries"):
        files = directory.parent.glob(f"backup-{directory.name}/{target}.*.*")
        files = [(path, (0, path.stat().st_size)) for path in sorted(files) if path.stat().st_size]
        return draw.choice(files) if files else None

    checkpoint = checkpoint_index(directory)
    paths = sorted(directory.glob("log.*"))
    ends = [(path, records_before(path, checkpoint)) for path in paths]
    if not (ends := [(path, end) for path, end in ends if end > PAGE]):
        return None
    path, end = draw.choice(ends)
    return path, (0, SEGMENT_HEADER) if draw.random() < 0.1 else (PAGE, end - PAGE)


def damage_range(path, begin, length, draw):
    """Damages a bit, a sector or a page within a range. Returns a description for messages."""
    at = begin + draw.randrange(length)
    size = draw.choice([1, 512, PAGE])
    if size == 1:
        overwrite(path, at, bytes([path.read_bytes()[at] ^ 1 << draw.randrange(8)]))
    else:
        first, end = max(at // size * size, begin), min(at // size * size + size, begin + length)
        overwrite(path, first, draw.choice([bytes, draw.randbytes])(end - first))
    return f"{size} bytes at {at} of {path.parent.name}/{path.name}"


def what_followed(log):
    for words, outcome in (
        ("The process restarts and rebuilds", "rebuilt after a restart by itself"),
        ("was rebuilt from its backup", "rebuilt at the start"),
        ("the log was damaged and has been replaced", "new log"),
        ("the backup in ", "new backup"),
    ):
        if words in log:
            return outcome
    return "no repair needed"


@pytest.mark.timeout(3600)
@pytest.mark.parametrize("damages", [2, pytest.param(repetitions(24, 200), marks=pytest.mark.slow)])
def test_every_acknowledged_key_reads_after_each_random_damage(make_server, damages):
    """All damages hit the same directory, so each also tests the repair of the one before."""
    server = make_server(merged(SCRUBBING, NO_CACHE))
    store, draw = Store(server), random.Random(SEED)
    outcomes = collections.Counter()
    store.write(50)

    while outcomes.total() < damages:
        store.write(draw.randrange(1, 40))
        moment = draw.choice(["after SIGTERM", "after SIGKILL", "while running"])
        if moment == "while running":
            # A scrub that is under way may have passed the place already.
            scrubs = {group: store.metric("scrubs", group) + 2 for group in ("om", "scm")}
            server.process.send_signal(signal.SIGSTOP)
            os.waitpid(server.process.pid, os.WUNTRACED)
        else:
            scrubs = {"om": 1, "scm": 1}
            server.stop() if moment == "after SIGTERM" else server.kill()

        found = None
        while not found:
            group = draw.choice(["om", "om", "scm"])
            target = draw.choice(["state"] * 4 + ["snapshot", "live log", "entries", "entries"])
            found = range_in_use(server.data / group, target, draw)
        path, (begin, length) = found
        what = f"damage {outcomes.total()} {moment}: {damage_range(path, begin, length, draw)}"

        server.log_path.write_text("")
        try:
            if server.is_alive():
                server.process.send_signal(signal.SIGCONT)
            else:
                server.start()
            store.check()
            store.wait_for_scrubs(group, scrubs[group])
            if target in ("snapshot", "entries"):
                store.wait_for_backup_scrub(path)
        except AssertionError as error:
            raise AssertionError(f"{what}: {error}") from error
        assert "panicked" not in server.log(), f"{what}\n{server.log()[-3000:]}"
        outcomes[target, moment, what_followed(server.log())] += 1

    store.check()
    assert is_healthy(server)
    server.stop()
    rebuilds = sum(count for (*_, outcome), count in outcomes.items() if "rebuilt" in outcome)
    print(f"\n{damages} damages, {store.writes} writes, {rebuilds} rebuilds")
    for (target, moment, outcome), count in sorted(outcomes.items()):
        print(f"{count:4}  {target} {moment}: {outcome}")
    assert rebuilds >= damages // 4, "most damage to a state file must hit bytes that matter"
