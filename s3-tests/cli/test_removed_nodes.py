"""Commands stop calling a node once it is removed."""

import pytest

from harness.joining import joined

pytestmark = pytest.mark.slow


def test_doctor_does_not_call_a_removed_node(hosts):
    first, second, third, *_ = hosts
    joined(first, second, third)
    third.kill()
    assert f"{third.ip}:9002" in first.sees("ferrozone doctor", "not measured")

    first.sees(f"ferrozone node remove {third.ip}", "is removed")
    report = first.sees("ferrozone doctor", f"{second.ip}:9002 responds", "bottleneck")
    assert f"{third.ip}:9002" not in report and "not measured" not in report, report
