"""Ordinary maintenance of a cluster: replacing machines, and running short of disks or space."""

import json

import pytest

from harness.clients import body_of, pattern
from harness.joining import SAFE, joined
from harness.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

LONG = pattern(2 << 20)


def coding(node):
    return json.loads(node("ferrozone admin coding status --json"))


def code_of(node, key):
    return json.loads(node(f"ferrozone admin where s3://box/{key} --json"))["blocks"][0].get("code")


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
