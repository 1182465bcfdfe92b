"""Erasure-coded data takes half the space of replicas, and survives the loss of any two disks."""

import collections
import concurrent.futures
import contextlib
import ctypes
import ctypes.util
import http.client
import io
import itertools
import json
import pathlib
import random
import shutil
import signal
import struct
import urllib.parse

import pytest

from harness.admin import admin, problems, run
from harness.clients import body_of, client_of
from harness.damage import flip, read_outcome
from harness.disk_set import (
    CLIENT_ERRORS,
    DEADLINE_S,
    QUICK_REPAIR,
    DiskServer,
    Writers,
    check,
    ferrozone,
    lose,
    unmounted,
)
from harness.disks import cut_power, mounted_disks, remount
from harness.server import merged, repetitions
from harness.waiting import wait_until

KIB, MIB, GIB = 1 << 10, 1 << 20, 1 << 30
CHUNK = 64 * KIB
AT_ONCE = merged(QUICK_REPAIR, {"scm": {"coding_delay": "0s"}})
# Bodies below 1 MiB are coded later, the others as they are written.
SIZES = [1, 4000, CHUNK, CHUNK + 1, 5 * CHUNK - 7, 700_000, 900_000, MIB - 1, MIB, 2 * MIB + 5]


def noise(length, seed):
    return random.Random(seed).randbytes(length)


def put(server, sizes, prefix="key", **options):
    s3 = client_of(server)
    s3.create_bucket(Bucket="box")
    bodies = {f"{prefix}{at}": noise(size, f"{prefix}{at}") for at, size in enumerate(sizes)}
    for key, body in bodies.items():
        s3.put_object(Bucket="box", Key=key, Body=body, **options)
    return bodies


def put_all_kinds(server):
    """Stores plain, encrypted, multipart and copied objects."""
    s3 = client_of(server)
    bodies = put(server, SIZES) | put(server, SIZES[4:], "secret", ServerSideEncryption="AES256")

    target = {"Bucket": "box", "Key": "multipart"}
    target["UploadId"] = s3.create_multipart_upload(**target)["UploadId"]
    whole = noise(10 * MIB + 3, "multipart")
    first = s3.upload_part(**target, PartNumber=1, Body=whole)
    source = {"CopySource": "box/key9", "CopySourceRange": "bytes=70000-1700000"}
    second = s3.upload_part_copy(**target, PartNumber=2, **source)["CopyPartResult"]
    parts = [{"PartNumber": 1, "ETag": first["ETag"]}, {"PartNumber": 2, "ETag": second["ETag"]}]
    s3.complete_multipart_upload(**target, MultipartUpload={"Parts": parts})
    bodies["multipart"] = whole + bodies["key9"][70000:1700001]

    s3.copy_object(Bucket="box", Key="copy", CopySource="box/key6")
    return bodies | {"copy": bodies["key6"]}


def check_with_ranges(server, bodies):
    check(server, bodies)
    s3, chance = client_of(server), random.Random(len(bodies))
    for key, body in bodies.items():
        first = chance.randrange(len(body))
        last = chance.randrange(first, len(body))
        assert body_of(s3, "box", key, Range=f"bytes={first}-{last}") == body[first : last + 1], key


def ask(server, *words):
    return json.loads(admin(server, *words, "--json"))


def containers(server):
    """Returns the containers that have blocks."""
    listed = ask(server, "container", "list")["items"]
    return [found for found in listed if any(it["block_count"] for it in found["replicas"])]


def close_all(server):
    for found in containers(server):
        if found["state"] == "Open":
            admin(server, "container", "close", str(found["container"]))


def wait_for_code(server, code="rs-4-2", closes=False):
    """Waits until all data is whole under this code, and no other replica is left. With `closes` it
    closes the containers whose first blocks are reported meanwhile.
    """

    def is_coded():
        if closes:
            close_all(server)
        found = containers(server)
        is_whole = lambda it: (
            (it["replication"], it["state"], it["health"]) == (code, "Closed", ["healthy"])
            and [shard["shard"] for shard in it["replicas"] if shard["state"] == "valid"]
            == list(range(len(it["replicas"])))
        )
        return found and all(map(is_whole, found)) and not ask(server, "repair")["deleting"]

    wait_until(f"all data under {code}", is_coded, DEADLINE_S)


def code_all(server, code="rs-4-2"):
    close_all(server)
    admin(server, "coding", "set", code)
    wait_for_code(server, code, closes=True)


def shard_files(server, key):
    """Returns the id of a key's first block, and the files of its container by shard."""
    block = ask(server, "where", f"s3://box/{key}")["blocks"][0]
    stored_as = ask(server, "container", "show", str(block["container"])).get("stored_as")
    name = f"{stored_as or block['container']:016x}.container"
    return block["local"], [pathlib.Path(shard["disk"]) / name for shard in block["replicas"]]


def stored_bytes(server):
    files = [path for disk in server.disks for path in disk.rglob("*.container")]
    return sum(path.stat().st_blocks * 512 for path in files)


def read_without(server, pairs, bodies):
    server.stop()
    for pair in pairs:
        with unmounted(pair):
            check_with_ranges(server.start(), bodies)
            server.kill()
    return server.start()


def test_six_disks_code_long_bodies_at_once_and_the_rest_later(make_disk_server):
    server = make_disk_server(6).start()
    code_of = lambda key: ask(server, "where", f"s3://box/{key}")["blocks"][0].get("code")
    # Uploads get replicas until all disks have registered.
    is_coding = lambda: put(server, [MIB], "first") and code_of("first0") == "rs-4-2"
    wait_until("a coded upload", is_coding, DEADLINE_S)
    bodies = put_all_kinds(server) | {"first0": noise(MIB, "first0")}
    assert [code_of(key) for key in ("key7", "key8", "multipart")] == [None, "rs-4-2", "rs-4-2"]
    check_with_ranges(server, bodies)

    code_all(server)
    check_with_ranges(server, bodies)
    assert stored_bytes(server) < 1.6 * sum(map(len, bodies.values()))
    assert "(shard 5)" in admin(server, "where", "s3://box/key7")
    assert "That assumes rs-4-2" in server.status()["summary"]
    [stored] = ask(server, "coding", "status")["stored"]
    assert (stored["replication"], stored["data_disk_losses"]) == ("rs-4-2", 2)
    server.check_log()
    read_without(server, [server.disks[:2]], bodies)

    # Space comes back, and empty containers go.
    for key in bodies:
        client_of(server).delete_object(Bucket="box", Key=key)
    wait_until("the space", lambda: stored_bytes(server) < MIB, DEADLINE_S)


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_all_reads_without_each_pair_of_six_disks(make_disk_server):
    server = make_disk_server(6, config={}).start()
    bodies = put_all_kinds(server)
    close_all(server)
    admin(server, "coding", "set", "auto", "--wait")
    wait_for_code(server, closes=True)

    pairs = list(itertools.combinations(server.disks, 2))
    read_without(server, pairs, bodies)
    print(f"{len(bodies)} objects read without each of {len(pairs)} pairs of disks")


def pieces_in(path):
    """Returns what a shard's file stores for each block, by docs/formats/container.md."""
    data, offset, found = path.read_bytes(), 8192, {}
    while offset < len(data):
        if data[offset : offset + 8] == b"FzBlock1":
            local, _, length = struct.unpack_from("<3Q", data, offset + 24)
            found[local] = (offset + 64, data[offset + 64 : offset + 64 + length])
        offset += 4096
    return found


def isa_l_parity(pieces, parity):
    if not ctypes.util.find_library("isal"):
        pytest.skip("this needs the package libisal2")
    isal, count, length = ctypes.CDLL(ctypes.util.find_library("isal")), len(pieces), len(pieces[0])
    matrix = ctypes.create_string_buffer((count + parity) * count)
    tables = ctypes.create_string_buffer(32 * count * parity)
    isal.gf_gen_cauchy1_matrix(matrix, count + parity, count)
    isal.ec_init_tables(count, parity, ctypes.byref(matrix, count * count), tables)

    inputs = (ctypes.c_char_p * count)(*(piece.ljust(length, b"\0") for piece in pieces))
    outputs = [ctypes.create_string_buffer(length) for _ in range(parity)]
    pointers = (ctypes.c_void_p * parity)(*map(ctypes.addressof, outputs))
    isal.ec_encode_data(length, count, parity, tables, inputs, pointers)
    return [output.raw for output in outputs]


def test_parity_on_the_disks_is_that_of_isa_l(make_disk_server):
    server = make_disk_server(6).start()
    bodies = put(server, SIZES)

    for data, parity in [(4, 2), (3, 3)]:
        code_all(server, f"rs-{data}-{parity}")
        for key, body in bodies.items():
            chunks = -(-len(body) // CHUNK)
            step = 64 if len(body) < 4 * MIB else CHUNK
            span = -(-len(body) // (data * step)) * step
            pieces = [body[at * span : (at + 1) * span] for at in range(data)]
            local, files = shard_files(server, key)

            for number, piece in enumerate(pieces + isa_l_parity(pieces, parity)):
                _, stored = pieces_in(files[(number + local) % 6])[local]
                assert stored[: -(4 * chunks + 16)] == piece, (key, number)


def replace(server, disks):
    lose(server, disks)
    for disk in disks:
        assert ferrozone("disk", "replace", disk).returncode == 0
    wait_until("the new disks", lambda: not server.status()["disk_set"]["unused"], DEADLINE_S)
    wait_until("the old ones' end", lambda: len(server.status()["datanodes"]) == 6, DEADLINE_S)


def test_lost_disks_are_rebuilt_and_fail_no_upload(make_disk_server):
    server = make_disk_server(6).start()
    bodies = put_all_kinds(server)
    code_all(server)

    with Writers(server, clients=2, long_every=1) as writers:
        writers.wait_for_more(3)
        lose(server, server.disks[5:])
        writers.wait_for_more(3)
    assert writers.errors == []
    assert "needs 6 disks, but only 5" in ask(server, "coding", "status")["hold"]
    assert ferrozone("disk", "replace", server.disks[5]).returncode == 0
    server.wait_for_redundancy(server.disks, active=5)
    code_all(server)

    # Two at once. Afterwards only the three new disks and one old one are left to read from.
    replace(server, server.disks[:2])
    server.wait_for_redundancy(server.disks, active=5)
    wait_for_code(server)
    read_without(server, [server.disks[2:4]], bodies | writers.bodies)


@pytest.mark.slow
def test_a_shard_catches_up_with_deletions_that_its_disk_missed(make_disk_server):
    server = make_disk_server(6).start()
    bodies = put(server, [2 * MIB] * 6)
    code_all(server)
    # OM frees no leftovers among the block ids that a gateway still has on loan.
    server.stop()
    server.start()

    def block_counts():
        """Returns the number of blocks on each disk."""
        counts = collections.Counter()
        for shard in itertools.chain.from_iterable(it["replicas"] for it in containers(server)):
            counts[shard["disk"]] += shard["block_count"]
        return sorted(counts.values())

    with unmounted(server.disks[5:]):
        wait_until("the failure", lambda: server.status()["disk_set"]["unused"], DEADLINE_S)
        for key in ("key0", "key2", "key4"):
            client_of(server).delete_object(Bucket="box", Key=key)
            del bodies[key]
        wait_until("the deletions", lambda: block_counts().count(3) >= 5, DEADLINE_S)
        is_forgotten = lambda: not server.status()["scm"]["deletions_pending"]
        wait_until("SCM to drop the deletions", is_forgotten, DEADLINE_S)

    wait_until("the deletions on all disks", lambda: block_counts() == [3] * 6, DEADLINE_S, 1)
    check(server, bodies)


def damage(path, local, row=0):
    offset, _ = pieces_in(path)[local]
    flip(path, offset + row)


def test_too_many_losses_are_named_and_nothing_is_deleted(make_disk_server):
    server = make_disk_server(6).start()
    bodies = put(server, [2 * MIB, 2 * MIB])
    code_all(server)
    s3, (local, files) = client_of(server), shard_files(server, "key0")
    named = lambda: " ".join(it["what"] for it in problems(server) if it["severity"] == "critical")

    # The same row of three pieces is damaged.
    hit = [files[(piece + local) % 6] for piece in (0, 1, 4)]
    for path in hit:
        damage(path, local)
    assert read_outcome(s3, "key0") is None
    assert read_outcome(s3, "key0", Range="bytes=1048576-") == bodies["key0"][MIB:]
    wait_until("the key's name", lambda: "box/key0" in named(), DEADLINE_S)
    assert "box/key1" not in named() and read_outcome(s3, "key1") == bodies["key1"]
    for path in hit:
        damage(path, local)
    check(server, bodies)

    # Three disks are away, of which one has no metadata.
    voters = server.voters()[0]
    away = sorted(server.disks, key=lambda disk: str(disk) in voters)[:3]
    server.stop()
    with unmounted(away):
        s3 = client_of(server.start())
        wait_until("the keys' names", lambda: "box/key0, box/key1" in named(), DEADLINE_S)
        assert all(read_outcome(s3, key) in (None, body) for key, body in bodies.items())
        server.stop()
    check_with_ranges(server.start(), bodies)
    wait_for_code(server)


def test_a_code_is_refused_if_the_disks_cannot_hold_it(make_disk_server):
    server = make_disk_server(4).start()
    assert "rs-2-2 (auto)" in admin(server, "coding", "status")
    refused = run(server, "coding", "set", "rs-6-3")
    assert refused.returncode != 0 and "needs 9 disks, but only 4" in refused.stderr
    assert "like rs-4-2" in run(server, "coding", "set", "rs-1-1").stderr

    admin(server, "coding", "set", "off")
    is_replicated = lambda: (
        put(server, [MIB]) and "code" not in ask(server, "where", "s3://box/key0")["blocks"][0]
    )
    wait_until("replicas", is_replicated)


@pytest.mark.slow
def test_choosing_a_code_waits_for_open_containers_but_not_for_ever(make_disk_server):
    server = make_disk_server(6).start()
    admin(server, "coding", "set", "off")
    bodies = put(server, [900_000] * 4)
    wait_until("the reports", lambda: containers(server))
    assert all(found["state"] == "Open" for found in containers(server))

    admin(server, "workers", "pause", "erasure-coding")
    held = run(server, "coding", "set", "auto", "--wait")
    assert held.returncode != 0 and "erasure-coding is paused" in held.stderr

    admin(server, "workers", "resume", "erasure-coding")
    admin(server, "coding", "set", "auto", "--wait")
    assert {found["replication"] for found in containers(server)} == {"rs-4-2"}
    check(server, bodies)


@pytest.mark.slow
def test_the_code_can_be_changed_as_a_store_grows_and_shrinks(make_disk_server):
    server = make_disk_server(4).start()
    bodies = put(server, SIZES)
    code_all(server, "rs-2-2")
    server.stop()

    server.disks += [server.disks[0].with_name(f"d{number}") for number in (5, 6, 7)]
    server.start().wait_for_redundancy(server.disks, active=5)
    with Writers(server, clients=1, long_every=1) as writers:
        writers.wait_for_more(2)
        admin(server, "coding", "set", "auto", "--wait")
        writers.wait_for_more(2)
    bodies |= writers.bodies
    assert writers.errors == []
    code_all(server)

    # Seven disks can spare one. Six cannot, unless the code is narrower.
    admin(server, "disk", "drain", str(server.disks[0]), "--wait")
    refused = run(server, "disk", "drain", str(server.disks[1]))
    assert refused.returncode != 0 and "narrower code" in refused.stderr
    code_all(server, "rs-3-2")
    admin(server, "disk", "drain", str(server.disks[1]), "--wait")
    wait_for_code(server, "rs-3-2")
    check_with_ranges(server, bodies)
    assert not [path for disk in server.disks[:2] for path in disk.rglob("*.container")]


@pytest.mark.parametrize("backup_has_container", [True, False])
def test_a_restore_adopts_the_shards(make_disk_server, tmp_path, backup_has_container):
    server = make_disk_server(6).start()
    bodies = put(server, SIZES)
    if backup_has_container:
        close_all(server)
    admin(server, "backup", str(tmp_path / "backup"))
    put(server, SIZES[5:], "later")
    code_all(server)
    code_all(server, "rs-3-3")
    server.stop()

    assert server.recover("--only", tmp_path / "backup", "--yes", "--open").returncode == 0
    s3 = client_of(server.start())
    is_read = lambda: all(read_outcome(s3, key) == body for key, body in bodies.items())
    wait_until("the shards' adoption", is_read, DEADLINE_S)

    assert server.recover("--confirm").returncode == 0
    wait_for_code(server, "rs-3-3")
    is_reconciled = lambda: stored_bytes(server) < 2.3 * sum(map(len, bodies.values()))
    admin(server, "reconcile", "start")
    wait_until("the end of the later objects", is_reconciled, DEADLINE_S)
    check_with_ranges(server, bodies)


@pytest.mark.slow
def test_a_restore_without_a_disk_discards_only_the_empty_origin(make_disk_server, tmp_path):
    server = make_disk_server(6).start()
    bodies = put(server, SIZES[:7])
    close_all(server)
    replicas = ask(server, "where", "s3://box/key0")["blocks"][0]["replicas"]
    away = next(disk for disk in server.disks if str(disk) not in str(replicas))
    admin(server, "backup", str(tmp_path / "backup"))
    code_all(server)
    _, shards = shard_files(server, "key0")
    server.stop()

    with unmounted([away]):
        words = ["--only", tmp_path / "backup", "--lost", away, "--yes", "--open"]
        assert server.recover(*words).returncode == 0
        s3 = client_of(server.start())
        wait_until("the shards' adoption", lambda: read_outcome(s3, "key0"), DEADLINE_S)
        assert server.recover("--confirm").returncode == 0
        is_discarded = lambda: "discarded a container on standby" in server.log()
        wait_until("the origin's end", is_discarded, DEADLINE_S)
        check_with_ranges(server, bodies)
        server.stop()

    assert all(path.exists() for path in shards)
    wait_for_code(server.start())
    check_with_ranges(server, bodies)


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_three_nodes_survive_the_loss_of_a_node_and_a_disk(make_three_nodes):
    cluster = make_three_nodes(disks=4).start()
    _, b, c = cluster.nodes
    cluster.wait_for_redundancy()
    wait_until("the code", lambda: ask(cluster, "coding", "status")["code"] == "rs-5-4")

    bodies = put_all_kinds(cluster)
    code_all(cluster, "rs-5-4")
    # The containers that were opened while the nodes joined are replicated, and empty.
    [stored] = [it for it in ask(cluster, "coding", "status")["stored"] if it["blocks"]]
    assert (stored["data_disk_losses"], stored["disk_losses"], stored["node_losses"]) == (4, 0, 0)
    assert cluster.status()["tolerance"]["stopped_nodes"] == 1, "the nodes share a disk"
    admin(cluster, "workers", "pause", "repair")

    c.kill()
    spare = [disk for disk in b.disks if not list(disk.glob("om*"))]
    disk = max(spare, key=lambda disk: len(list(disk.rglob("*.container"))))
    b.kill()
    shutil.rmtree(disk)
    b.start()
    wait_until("a leader", lambda: read_outcome(client_of(cluster), "key0"), DEADLINE_S)
    check_with_ranges(cluster, bodies)


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_a_gibibyte_takes_one_and_a_half(make_disk_server):
    config = {"om": {"delete_grace": "0s", "deletion_interval": "1s"}}
    server = make_disk_server(6, config=config).start()
    s3, body = client_of(server), noise(8 * MIB, 1)
    s3.create_bucket(Bucket="box")
    for number in range(128):
        s3.put_object(Bucket="box", Key=str(number), Body=body)
    code_all(server)
    whole = stored_bytes(server) / GIB
    assert whole <= 1.55

    for number in range(0, 128, 2):
        s3.delete_object(Bucket="box", Key=str(number))
    wait_until("the space", lambda: stored_bytes(server) <= 0.76 * GIB, DEADLINE_S)
    print(f"1 GiB takes {whole:.3f} GiB, and half of it {stored_bytes(server) / GIB:.3f} GiB")


@contextlib.contextmanager
def server_on_small_disks(directory, count):
    """Yields a server with a bucket on disks of 1 GiB. Its metadata lies elsewhere."""
    with mounted_disks(directory / "disks", count, 1000, "1G") as disks:
        config = {"metadata_dirs": [str(directory / f"meta{number}") for number in range(3)]}
        server = DiskServer(directory / "server", disks, config)
        try:
            client_of(server.start()).create_bucket(Bucket="box")
            yield server
        finally:
            server.end()


def refusal_of(s3, number, body):
    """Uploads a body. Returns the error's code if the server has no room for it now."""
    try:
        s3.put_object(Bucket="box", Key=str(number), Body=io.BytesIO(body))
    except CLIENT_ERRORS as error:
        # The server may close the connection before it has read the body.
        response = getattr(error, "response", None)
        return response["Error"]["Code"] if response else type(error).__name__


def fill(server, body, total_bytes, stored=0):
    """Lets four clients that retry add to the `stored` objects, and reads some of all."""
    s3, count, retries = client_of(server), -(-total_bytes // len(body)), []

    def is_stored(number):
        if code := refusal_of(s3, number, body):
            retries.append(code)
        return not code

    store = lambda number: wait_until(f"room for {number}", lambda: is_stored(number), 120, 1)
    with concurrent.futures.ThreadPoolExecutor(4) as pool:
        list(pool.map(store, range(stored, count)))
    check(server, {str(number): body for number in range(0, count, 7)})
    assert set(retries) <= {"SlowDown", "ServiceUnavailable", "ConnectionClosedError"}
    print(f"{count} objects of {len(body)} bytes, retries: {dict(collections.Counter(retries))}")


@pytest.mark.slow
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("size", repetitions([8 * MIB], [900_000, MIB - 1, 8 * MIB]))
def test_six_disks_of_a_gibibyte_take_three(tmp_path, size):
    with server_on_small_disks(tmp_path, 6) as server:
        fill(server, noise(size, 1), 3 * GIB)


@pytest.mark.slow
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("disks, total_mib", repetitions([(4, 1400)], [(4, 1400), (6, 2200)]))
def test_disks_that_replicas_have_filled_are_coded(tmp_path, disks, total_mib):
    with server_on_small_disks(tmp_path, disks) as server:
        s3, body = client_of(server), noise(MIB - 1, 1)
        admin(server, "coding", "set", "off")
        stored = 0

        def is_filled():
            nonlocal stored
            while not refusal_of(s3, stored, body):
                stored += 1
            # A 16th is the reserve. Two disks may keep more, because an object needs three.
            usages = map(shutil.disk_usage, server.disks)
            return sum(it.free > it.total // 16 + 4 * MIB for it in usages) <= 2

        wait_until("full disks", is_filled, 600, 1)
        admin(server, "coding", "set", "auto")
        fill(server, body, total_mib * MIB, stored)


@pytest.mark.slow
@pytest.mark.timeout(2400)
def test_power_cuts_during_coding_lose_nothing(tmp_path):
    cuts, chance, bodies = repetitions(11, 50), random.Random(1), {}
    with mounted_disks(tmp_path / "disks", 6, 200, "4G") as disks:
        server = DiskServer(tmp_path / "server", disks, AT_ONCE)
        try:
            client_of(server.start()).create_bucket(Bucket="box")
            for cut in range(cuts):
                # Each start closes the containers, so that those with replicas are converted.
                bodies |= put(server, [chance.randrange(300_000, MIB)] * 3, f"cut{cut}-")
                with Writers(server, clients=2, long_every=1) as writers:
                    close_all(server)
                    writers.wait_for_more(chance.randrange(1, 8))
                    server.process.send_signal(signal.SIGSTOP)
                    for disk in disks:
                        cut_power(disk)
                    server.kill()
                for disk in disks:
                    remount(disk)
                bodies |= writers.bodies

                # Shards of the last disk are lost now and then, and must be rebuilt.
                if cut % 5 == 0:
                    for path in sorted(disks[5].rglob("*.container"))[-12:]:
                        path.unlink()
                check(server.start(), writers.bodies)

            close_all(server)
            wait_for_code(server)
            for disk in disks[:2]:
                cut_power(disk)
            check_with_ranges(server, bodies)
            done = [server.log().count(it) for it in ("coded a container", "started to rebuild")]
            assert all(done)
            print(f"{cuts} power cuts, {len(bodies)} objects, {done} conversions and rebuilds")
        finally:
            server.end()


@pytest.mark.slow
def test_slow_clients_do_not_keep_others_from_coding(make_disk_server):
    # This memory holds one block with its parity.
    config = merged(QUICK_REPAIR, {"s3": {"body_memory": "16MiB"}})
    server = make_disk_server(6, config=config).start()
    code_of = lambda key: ask(server, "where", f"s3://box/{key}")["blocks"][0].get("code")
    wait_until("the code", lambda: put(server, [MIB], "first") and code_of("first0"), DEADLINE_S)
    s3, body = client_of(server), noise(8 * MIB, 1)
    url = urllib.parse.urlsplit(
        s3.generate_presigned_url("put_object", {"Bucket": "box", "Key": "slow"})
    )
    slow = http.client.HTTPConnection(url.netloc)
    slow.putrequest("PUT", f"{url.path}?{url.query}")
    slow.putheader("Content-Length", len(body))
    slow.endheaders(body[: 2 * MIB])

    bodies = put(server, [8 * MIB], "next")
    slow.send(body[2 * MIB :])
    assert slow.getresponse().status == 200
    check(server, bodies | {"slow": body})
    assert code_of("slow") == code_of("next0") == "rs-4-2"


@pytest.mark.slow
def test_the_ratio_is_measured(make_disk_server):
    server = make_disk_server(6).start()
    s3, sizes = client_of(server), range(100_000, 500_000, 2001)
    s3.create_bucket(Bucket="box")
    for size in sizes:
        s3.put_object(Bucket="box", Key=str(size), Body=noise(size, str(size)))
    reported_bytes = lambda: sum(
        it["data_bytes"] for it in ask(server, "coding", "status")["stored"]
    )
    wait_until("the reports", lambda: reported_bytes() == sum(sizes), DEADLINE_S)
    code_all(server)

    [row] = ask(server, "coding", "status")["stored"]
    ratio = row["raw_bytes"] / row["data_bytes"]
    assert abs(ratio - stored_bytes(server) / sum(sizes)) < 0.03, row
    assert stored_bytes(server) / sum(sizes) < 1.57
    table = admin(server, "coding", "status")
    assert f" {ratio:.2f} " in table and "DISK FAULT TOLERANCE  NODE FAULT TOLERANCE" in table
    assert f"the measured {ratio:.2f} bytes for each byte" in server.status()["summary"]
