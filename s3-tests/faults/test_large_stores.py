"""What a key and a request cost. `dev/bench/scale.py` measures the same at full size."""

import concurrent.futures
import hashlib
import json
import time

import pytest

from harness.admin import admin
from harness.clients import client_of, pattern
from harness.damage import flip
from harness.disk_set import DEADLINE_S, check
from harness.metadata_files import PAGE, live_pages
from harness.metrics import scrape, values
from harness.ports import free_ports
from harness.server import is_ready
from harness.waiting import wait_until


@pytest.mark.slow
def test_a_key_takes_under_450_bytes_in_both_tables(make_server):
    server = make_server().start()
    s3 = client_of(server)
    s3.create_bucket(Bucket="box")
    keys = [hashlib.sha256(b"%d" % number).hexdigest()[:44] for number in range(3000)]
    with concurrent.futures.ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda key: s3.put_object(Bucket="box", Key=key, Body=bytes(2048)), keys))
    server.stop()

    pages = live_pages(server.data / "om/state.redb")
    sizes = {
        table: sum(PAGE for page in pages if page.table == table) // len(keys)
        for table in ("key", "block")
    }
    print(f"bytes for each key, with the unused parts of pages: {sizes}")
    assert all(sizes.values()) and sum(sizes.values()) < 450, sizes


@pytest.mark.slow
def test_gets_that_are_repeated_after_a_minute_never_call_scm(make_disk_server):
    server = make_disk_server().start()
    s3 = client_of(server)
    s3.create_bucket(Bucket="box")
    bodies = {"replicated": pattern(2000), "coded": pattern(3 << 20)}
    s3.put_object(Bucket="box", Key="replicated", Body=bodies["replicated"])

    def is_coded():
        s3.put_object(Bucket="box", Key="coded", Body=bodies["coded"])
        where = admin(server, "where", "s3://box/coded", "--json")
        return json.loads(where)["blocks"][0].get("code")

    # A new server writes replicas until the gateway knows the code.
    wait_until("a coded upload", is_coded, DEADLINE_S, pause_s=1)

    def are_closed():
        listed = json.loads(admin(server, "container", "list", "--json"))["items"]
        for found in listed:
            if found["state"] == "Open":
                admin(server, "container", "close", str(found["container"]))
        return all(found["state"] == "Closed" for found in listed)

    wait_until("closed containers", are_closed, DEADLINE_S)
    server.stop()
    server.start()

    def locations_after_reading():
        check(server, bodies)
        # Scrapes are cached for a moment.
        time.sleep(6)
        return sum(values(scrape(server.admin), "ferrozone_scm_locations_total"))

    asked = locations_after_reading()
    assert asked >= len(bodies)
    time.sleep(60)
    assert locations_after_reading() == asked


@pytest.mark.slow
def test_the_scrub_finds_a_damaged_leaf_of_the_index_and_the_others_are_kept(make_server):
    server = make_server()
    server.s3_port, server.admin_port = free_ports(2)
    s3 = client_of(server.start())
    s3.create_bucket(Bucket="box")
    bodies = {f"key{number}": pattern(100, seed=number) for number in range(200)}
    for key, body in bodies.items():
        s3.put_object(Bucket="box", Key=key, Body=body)
    server.stop()

    # The process has the page in its cache, so only a read of the medium can find the damage.
    index = server.data / "disk1/index.redb"
    leaf = next(page for page in live_pages(index) if page.table == "block" and page.values)
    check(server.start(), bodies)
    flip(index, leaf.offset + 50)
    admin(server, "scrub", "start")

    wait_until("the salvage", lambda: "its intact rows are kept" in server.log(), DEADLINE_S)
    wait_until("the server", lambda: is_ready(server.admin))
    check(server, bodies)
