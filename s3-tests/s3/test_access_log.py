"""The operators' log of requests."""

import json

from harness.clients import client_of, keys_of, refusal
from harness.raw import Connection, Raw, head_bytes
from harness.server import ROOT_ACCESS_KEY
from harness.waiting import wait_until


def test_each_request_is_a_line_without_secrets(make_server, tmp_path):
    directory = tmp_path / "log"
    server = make_server(config={"s3": {"access_log": str(directory)}}).start()
    s3 = client_of(server)
    s3.create_bucket(Bucket="box")
    s3.put_object(Bucket="box", Key="a\nb", Body=b"12345", Metadata={"note": "private"})
    url = s3.generate_presigned_url("get_object", Params={"Bucket": "box", "Key": "a\nb"})
    assert refusal(s3.get_object, Bucket="box", Key="none") == (404, "NoSuchKey")

    def lines():
        return [
            json.loads(line)
            for file in directory.iterdir()
            for line in file.read_text().splitlines()
        ]

    wait_until("the line of the last request", lambda: lines() and lines()[-1]["status"] == 404)
    put = next(line for line in lines() if line["operation"] == "PutObject")
    told = ("bucket", "key", "status", "bytes_in", "access_key", "address")
    assert [put[name] for name in told] == ["box", "a\nb", 200, 5, ROOT_ACCESS_KEY, "127.0.0.1"]
    server.stop()
    text = "".join(file.read_text() for file in directory.iterdir())
    assert (
        "private" not in text and "Signature" not in text and url.split("Signature=")[1] not in text
    )
    assert directory.stat().st_mode & 0o077 == 0, "keys may say much about their users"


def test_nobody_hides_a_write_by_not_waiting_for_the_answer(make_server, tmp_path):
    directory = tmp_path / "log"
    server = make_server(config={"s3": {"access_log": str(directory)}}).start()
    s3, raw = client_of(server), Raw(server.address)
    s3.create_bucket(Bucket="box")
    s3.put_object(Bucket="box", Key="key", Body=b"1")

    def is_gone():
        with Connection(server.address) as connection:
            connection.send(head_bytes("DELETE", "/box/key", raw.signed("DELETE", "/box/key")))
        return keys_of(s3, "box") == []

    wait_until("the object is gone", is_gone)
    wait_until(
        "its line",
        lambda: any('"DeleteObject"' in file.read_text() for file in directory.iterdir()),
    )
