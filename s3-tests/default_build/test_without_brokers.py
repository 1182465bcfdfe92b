"""A build without the cargo feature `brokers` keeps the events of broker targets, and says why."""

import pytest

from harness.admin import problems, run
from harness.clients import client_of, put
from harness.targets import Target, notify
from harness.waiting import wait_until

REMEDY = "--features brokers"


@pytest.mark.slow
def test_events_for_brokers_are_kept_and_status_names_the_missing_feature(make_server):
    server = make_server().start()
    s3 = client_of(server)
    targets = [Target(server, f"{scheme}://host/events") for scheme in ("nats", "redis", "kafka")]
    for target in targets:
        s3.create_bucket(Bucket=target.name)
        notify(s3, target.name, target.rule())
        put(s3, target.name, "first", b"")

    server.stop()
    s3 = client_of(server.start())
    for target in targets:
        put(s3, target.name, "second", b"")

    def are_all_reported():
        return sum(REMEDY in problem["what"] for problem in problems(server)) == len(targets)

    wait_until("a problem for each target", are_all_reported, 60, 0.5)
    for target in targets:
        (state,) = target.subscriptions()
        assert (state["pending"], state["failures"], state["dropped"]) == (2, 0, 0)
        tested = run(server, "target", "test", target.name)
        assert tested.returncode != 0 and REMEDY in tested.stdout + tested.stderr
