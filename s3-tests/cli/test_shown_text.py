"""What commands print can be pasted into others, and cannot disguise a name."""

import re
import time

from harness.clients import body_of, set_versioning


def test_a_listed_time_restores_that_state_in_any_zone(run, client_environment, s3, bucket):
    client_environment["TZ"] = "JST-9"
    set_versioning(s3, bucket, "Enabled")
    s3.put_object(Bucket=bucket, Key="k", Body=b"first")
    shown = run("ls", f"s3://{bucket}").decode().split("  ")[0]
    # Times are in whole seconds.
    time.sleep(1.1)
    s3.put_object(Bucket=bucket, Key="k", Body=b"second")

    assert shown.endswith(" UTC")
    run("restore", f"s3://{bucket}/k", "--at", shown)
    assert body_of(s3, bucket, "k") == b"first"


def test_a_key_cannot_reverse_a_line(run, s3, bucket, tmp_path):
    watch = ("watch", f"s3://{bucket}", "--once", "--cursor-file", tmp_path / "cursor")
    run(*watch)
    s3.put_object(Bucket=bucket, Key="a\u202egpj.exe", Body=b"")
    for words in [("ls", f"s3://{bucket}"), ("ls", "--versions", f"s3://{bucket}"), watch]:
        assert run(*words).decode().endswith("a\\u{202e}gpj.exe\n")


def test_the_listed_time_of_a_snapshot_restores_that_snapshot(run, s3, bucket):
    for body in (b"first", b"second"):
        s3.put_object(Bucket=bucket, Key="k", Body=body)
        run("snapshot", "create", f"s3://{bucket}", body.decode())
        time.sleep(1.1)
    s3.put_object(Bucket=bucket, Key="k", Body=b"third")

    shown = re.search(r"second +(.*? UTC)", run("snapshot", "list", f"s3://{bucket}").decode())[1]
    run("restore", f"s3://{bucket}/k", "--at", shown)
    assert body_of(s3, bucket, "k") == b"second"
