"""HTTPS on the S3 port: real clients check the certificate, and a new one is used without a
restart.
"""

import json
import os
import signal
import socket
import ssl
import types

import boto3
import botocore.client
import botocore.exceptions
import pytest

from harness import server as servers
from harness.authority import Authority
from harness.clients import pattern
from harness.waiting import wait_until


@pytest.fixture
def authorities(tmp_path):
    for name in ("one", "other"):
        (tmp_path / name).mkdir()
    return Authority(tmp_path / "one"), Authority(tmp_path / "other")


@pytest.fixture
def served(authorities, tmp_path, make_server):
    """A server with a certificate of the first authority, and the paths of the certificate and its
    key.
    """
    certificate, key = tmp_path / "s3.pem", tmp_path / "s3.key"
    certificate.write_bytes(authorities[0].certificate.read_bytes())
    key.touch(mode=0o600)
    key.write_bytes(authorities[0].key.read_bytes())
    server = make_server({"s3": {"certificate": str(certificate), "key": str(key)}}).start()
    assert server.endpoint.startswith("https://")
    return server, certificate, key


def client_of(server, ca):
    return boto3.client(
        "s3",
        endpoint_url=server.endpoint,
        region_name=servers.REGION,
        aws_access_key_id=servers.ROOT_ACCESS_KEY,
        aws_secret_access_key=servers.ROOT_SECRET_KEY,
        verify=str(ca),
        config=botocore.client.Config(
            s3={"addressing_style": "path"}, retries={"total_max_attempts": 1, "mode": "standard"}
        ),
    )


def is_trusted(server, ca):
    """Returns whether a new connection accepts the server's certificate."""
    host, port = server.endpoint.removeprefix("https://").rsplit(":", 1)
    context = ssl.create_default_context(cafile=str(ca))
    try:
        with socket.create_connection((host, int(port)), timeout=10) as raw:
            with context.wrap_socket(raw, server_hostname=host):
                return True
    except ssl.SSLCertVerificationError:
        return False


def test_objects_go_both_ways_and_another_authority_is_not_believed(served, authorities):
    server, _, _ = served
    s3 = client_of(server, authorities[0].ca)
    s3.create_bucket(Bucket="box")
    body = pattern(9 << 20)
    s3.put_object(Bucket="box", Key="long", Body=body)
    assert s3.get_object(Bucket="box", Key="long")["Body"].read() == body
    upload = dict(Bucket="box", Key="parts")
    upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
    parts = [{"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=b"x")["ETag"]}]
    done = s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})
    assert done["Location"] == f"{server.endpoint}/box/parts"
    with pytest.raises(botocore.exceptions.SSLError):
        client_of(server, authorities[1].ca).list_buckets()
    server.stop()
    server.check_log()


def test_a_client_that_calls_an_address_leaves_no_warning(served):
    """Some put the address where TLS has a host's name, and the library warns of each."""
    server, _, _ = served
    outgoing = ssl.MemoryBIO()
    hello = ssl.create_default_context().wrap_bio(
        ssl.MemoryBIO(), outgoing, server_hostname="box.local"
    )
    with pytest.raises(ssl.SSLWantReadError):
        hello.do_handshake()
    host, port = server.endpoint.removeprefix("https://").rsplit(":", 1)
    with socket.create_connection((host, int(port)), timeout=10) as raw:
        raw.sendall(outgoing.read().replace(b"box.local", b"127.0.0.1"))
        assert raw.recv(1) == b"\x16", "the server's part of the handshake"
    server.stop()
    server.check_log()


def test_plain_http_on_the_port_is_no_way_in_and_stops_nobody(served, authorities):
    server, _, _ = served
    host, port = server.endpoint.removeprefix("https://").rsplit(":", 1)
    with socket.create_connection((host, int(port)), timeout=10) as raw:
        raw.sendall(b"GET / HTTP/1.1\r\nHost: box\r\n\r\n")
        raw.settimeout(30)
        assert b"200" not in raw.recv(4096)
    assert client_of(server, authorities[0].ca).list_buckets()["Buckets"] == []
    server.stop()


def test_a_new_certificate_is_taken_without_a_restart_and_a_broken_one_is_not(served, authorities):
    server, certificate, key = served
    one, other = authorities
    # This client stays connected.
    before = client_of(server, one.ca)
    before.create_bucket(Bucket="box")

    key.write_bytes(other.key.read_bytes())
    certificate.write_bytes(other.certificate.read_bytes())
    wait_until("the new certificate", lambda: is_trusted(server, other.ca))
    assert not is_trusted(server, one.ca)
    client_of(server, other.ca).put_object(Bucket="box", Key="after", Body=b"x")

    # With an incomplete file the server keeps the old certificate and logs the problem.
    certificate.write_bytes(one.certificate.read_bytes()[:100])
    wait_until("a word in the log", lambda: "certificate" in server.log())
    assert is_trusted(server, other.ca)
    assert client_of(server, other.ca).head_object(Bucket="box", Key="after")["ContentLength"] == 1
    server.stop()


def test_sighup_reloads_the_certificates_of_all_ports(authorities, tmp_path, make_server):
    one, other = authorities
    certificate, key = tmp_path / "all.pem", tmp_path / "all.key"
    key.touch(mode=0o600)

    def install(new_certificate, new_key):
        """Keeps the size and time of the files, so that the server cannot notice the change by
        itself.
        """
        for file, new in [(certificate, new_certificate), (key, new_key)]:
            file.write_bytes(new.read_bytes().ljust(4096, b"\n"))
            os.utime(file, (1, 1))

    install(one.certificate, one.key)
    files = {"certificate": str(certificate), "key": str(key)}
    server = make_server({"s3": files, "admin": files, "console": files}).launch()
    wait_until("the server's addresses", (server.data / "endpoints.json").exists)
    endpoints = json.loads((server.data / "endpoints.json").read_text())
    ports = [types.SimpleNamespace(endpoint=endpoints[name]) for name in ("s3", "admin", "console")]

    install(other.certificate, other.key)
    server.process.send_signal(signal.SIGHUP)
    wait_until("the new certificate", lambda: all(is_trusted(port, other.ca) for port in ports))

    install(one.certificate, other.key)
    server.process.send_signal(signal.SIGHUP)
    wait_until(
        "a complaint for each port",
        lambda: server.log().count("cannot be used; keep") >= len(ports),
    )
    assert all(is_trusted(port, other.ca) for port in ports)
    server.stop()
