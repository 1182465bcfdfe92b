"""Ordinary maintenance of a cluster: replacing machines, and running short of disks or space."""

import contextlib
import json

import botocore.exceptions
import pytest

from harness.clients import body_of, error_of, pattern
from harness.disks import small_disk
from harness.joining import SAFE, joined
from harness.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

LONG = pattern(2 << 20)


def coding(node):
    return json.loads(node("ferrozone admin coding status --json"))


def code_of(node, key):
    return json.loads(node(f"ferrozone admin where s3://box/{key} --json"))["blocks"][0].get("code")


def test_nodes_with_swapped_disks_do_not_start_and_change_nothing(hosts):
    first, *serviced = nodes = hosts[:3]
    for node in nodes:
        node.line = f"ferrozone server data second --one-device --advertise {node.ip}"
    token = first.start().token()
    for node in serviced:
        node.start(f"--join {token}")
    is_whole = ("6 of 6 live", "Any one node may fail")
    first.sees("ferrozone status", *is_whole)
    first.wait_for_voters(3)
    first("ferrozone mb s3://box; echo early | ferrozone cp - s3://box/early")

    def swap():
        one, other = (node.home / "second" for node in serviced)
        parked = one.rename(one.with_suffix(".parked"))
        other.rename(one)
        parked.rename(other)

    def files():
        paths = (path for node in serviced for path in node.home.glob("[ds]*/**/*"))
        return {path: path.stat().st_mtime_ns for path in paths}

    for node in serviced:
        node.kill()
    swap()
    before = files()
    for node in serviced:
        start = node.run(f"timeout 30 {node.line}")
        assert "belong to different nodes" in start.stderr, start
        assert all(other.ip in start.stderr for other in serviced), start
    assert files() == before

    swap()
    for node in serviced:
        node.launch(node.line)
    first.sees("ferrozone status", *is_whole)
    first.kill()
    serviced[0].sees("ferrozone cat s3://box/early", "early")


def test_a_working_machine_of_three_is_replaced_without_erasure_coding(hosts):
    first, second, old, new, _ = hosts
    token = joined(first, second, old)
    s3 = first.root().s3
    s3.create_bucket(Bucket="box")
    s3.put_object(Bucket="box", Key="before", Body=LONG)

    new.start(f"--join {token}")
    first.sees("ferrozone status", "4 of 4 live", "rs-2-2 would save space")
    s3.put_object(Bucket="box", Key="during", Body=LONG)
    first(f"ferrozone admin datanode decommission {old.ip} --wait")
    for group in ("om", "scm"):
        has_left = lambda group=group: f"{old.ip}:" not in first(f"ferrozone admin {group} members")
        wait_until(f"the move of the voter of {group}", has_left, 120, 0.5)
    old.kill()
    first(f"ferrozone admin datanode forget {old.ip}")

    assert "would save space" not in first.sees("ferrozone status", "3 of 3 live", *SAFE)
    assert coding(first)["code"] is None
    for key in ("before", "during"):
        assert (code_of(first, key), body_of(new.root().s3, "box", key)) == (None, LONG)


def test_the_code_follows_the_nodes_only_until_the_first_object(hosts):
    *initial, late = hosts
    first, token = initial[0], joined(*initial)
    assert (coding(first)["code"], coding(first)["is_forming"]) == ("rs-2-2", True)
    first("ferrozone mb s3://box; echo first | ferrozone cp - s3://box/first")

    late.start(f"--join {token}")
    first.sees("ferrozone status", "5 of 5 live", "rs-3-2 is recommended")
    assert coding(first)["code"] == "rs-2-2"
    first("ferrozone admin coding set auto")
    assert coding(first)["code"] == "rs-3-2"


def test_the_survivor_of_two_nodes_names_the_remedy_for_its_writes(hosts):
    first, lost, *_ = hosts
    lost.start(f"--join {first.start().token()}")
    first.wait_for_voters(2)
    s3 = first.root().s3
    s3.create_bucket(Bucket="box")
    s3.put_object(Bucket="box", Key="early", Body=b"early")

    for node in (lost, first):
        node.kill()
    first(f"ferrozone recover data --yes --lost {lost.ip}")
    first.restart()
    first("ferrozone recover data --open")
    forget = f"ferrozone admin datanode forget {lost.ip}"
    wait_until("the removal", lambda: first.run(forget).returncode == 0, 120, 0.5)

    # A write that times out gets SlowDown instead.
    error = error_of(s3.put_object, Bucket="box", Key="late", Body=b"late")["Error"]
    remedy = "ferrozone admin om set-replication one"
    assert error["Code"] == "ServiceUnavailable" and remedy in error["Message"], error
    first.sees("ferrozone status", "writes are rejected", remedy)

    first(remedy)
    first.sees("echo late | ferrozone cp - s3://box/late; ferrozone cat s3://box/late", "late")
    assert body_of(s3, "box", "early") == b"early"


def test_a_write_names_the_dead_nodes_and_works_when_one_returns(hosts):
    first, *others = hosts[:3]
    first.start()
    for node in others:
        node.line = f"""FERROZONE_NODE__ROLES='["datanode", "admin"]' {node.line}"""
        node.start(f"--join {first.token()}")
    first.sees("ferrozone status", "3 of 3 live")
    s3 = first.root().s3
    s3.create_bucket(Bucket="box")
    s3.put_object(Bucket="box", Key="early", Body=b"early")

    for node in others:
        node.kill()
    first.sees("ferrozone status", "writes are rejected")
    error = error_of(s3.put_object, Bucket="box", Key="late", Body=b"late")["Error"]
    assert error["Code"] == "ServiceUnavailable", error
    assert [node.ip in error["Message"] for node in hosts[:3]] == [False, True, True], error

    others[0].restart()
    first.sees("ferrozone status", "2 of 3 live")
    first.sees("echo late | ferrozone cp - s3://box/late; ferrozone cat s3://box/late", "late")


def test_a_write_names_the_node_that_is_full(hosts):
    first, second, full, *_ = hosts
    with contextlib.ExitStack() as stack:
        stack.enter_context(small_disk(full.home / "data", "256m"))
        stack.callback(full.kill)
        joined(first, second, full)
        s3 = first.root().s3
        s3.create_bucket(Bucket="box")

        with pytest.raises(botocore.exceptions.ClientError) as caught:
            for number in range(200):
                s3.put_object(Bucket="box", Key=str(number), Body=LONG)
        error = caught.value.response["Error"]
        assert error["Code"] == "ServiceUnavailable", error
        assert f"no space left on {full.ip}," in error["Message"], error
        assert str(full.home) not in error["Message"]
