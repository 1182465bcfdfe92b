"""The console's zip files and the usage of a bucket, without a browser."""

import http.client
import io
import json
import zipfile
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness.clients import client_of, pattern, put, refusal
from harness.console import WAIT_S, address_of, send, session_of, sign_in
from harness.iam import Caller, allow
from harness.server import ALT_ACCESS_KEY, ALT_ID, ALT_SECRET_KEY
from harness.tenant_attacks import keep_selections
from harness.waiting import wait_until


class Downloads:
    """Downloads zip files as the console's page does."""

    def __init__(self, server, *keys):
        self.address = address_of(server, "console")
        self.session = session_of(sign_in(self.address, *keys))

    def prepare(self, bucket, prefix="", objects=(), folders=("",)):
        selection = {"bucket": bucket, "prefix": prefix, "objects": objects, "folders": folders}
        body = json.dumps(selection).encode()
        answer = send(self.address, "POST", "/api/archive", self.session, body)
        return answer.status, json.loads(answer.body)

    def begin(self, *selection, **more):
        status, prepared = self.prepare(*selection, **more)
        assert status == 200, prepared
        connection = http.client.HTTPConnection(*self.address, timeout=WAIT_S)
        target = "/api/zip?to={to}&ticket={ticket}".format(**prepared)
        connection.request("GET", target, headers=dict(self.session[:1]))
        return connection.getresponse()

    def read(self, *selection, **more):
        archive = zipfile.ZipFile(io.BytesIO(self.begin(*selection, **more).read()))
        return {name: archive.read(name) for name in archive.namelist()}


def allow_alt(s3, bucket, *grants):
    statements = [
        {
            "Effect": "Allow",
            "Principal": {"AWS": ALT_ID},
            "Action": action,
            "Resource": f"arn:aws:s3:::{bucket}{path}",
        }
        for action, path in grants
    ]
    s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps({"Statement": statements}))


def test_a_folder_has_its_objects_and_no_name_leaves_it(server, s3, bucket):
    names = {
        "../../up": "__/__/up",
        "..\\up": ".._up",
        "/root": "_/root",
        "a": "a",
        "a/b": "a_/b",
        "ü +%2F&\n": "ü +%2F&_",
    }
    for key in names:
        put(s3, bucket, f"in/box/{key}", key.encode())
    put(s3, bucket, "in/box/empty/", b"")
    put(s3, bucket, "in/box/large", pattern(3 << 20))
    put(s3, bucket, "in/boxer", b"")

    downloads = Downloads(server)
    expected = {f"box/{name}": key.encode() for key, name in names.items()}
    expected |= {"box/empty/": b"", "box/large": pattern(3 << 20)}
    assert downloads.read(bucket, "in/box/") == expected

    twice = {"objects": ["a/b", "large", "large"], "folders": ["a/"]}
    assert list(downloads.read(bucket, "in/box/", **twice)) == ["box/a/b", "box/large"]
    for wrong in [("../x",), (bucket, "in"), (bucket, "none/"), (bucket, "", ["k" * 2000])]:
        assert downloads.prepare(*wrong)[0] == 400, wrong


def test_a_failure_midway_leaves_no_file_that_opens(server, s3, bucket):
    # The last object that gets through is a zip file itself.
    inner = io.BytesIO()
    with zipfile.ZipFile(inner, "w") as archive:
        archive.writestr("inner", "text")
    put(s3, bucket, "a.zip", inner.getvalue())
    put(s3, bucket, "b", b"the secret")
    downloads = Downloads(server, ALT_ACCESS_KEY, ALT_SECRET_KEY)
    assert downloads.prepare(bucket)[0] == 403

    allow_alt(s3, bucket, ("s3:ListBucket", ""))
    status, refused = downloads.prepare(bucket)
    assert status == 403 and refused["message"].startswith(f"{bucket}/a.zip cannot be read")

    allow_alt(s3, bucket, ("s3:ListBucket", ""), ("s3:GetObject", "/a.zip"))
    with pytest.raises(http.client.IncompleteRead) as broken:
        downloads.begin(bucket).read()
    received = broken.value.partial
    assert b"the secret" not in received and not zipfile.is_zipfile(io.BytesIO(received))


def test_a_user_has_a_limited_number_of_downloads(server, s3, bucket):
    # It does not fit into the buffers of a connection.
    put(s3, bucket, "large", bytes(32 << 20))
    downloads = Downloads(server)
    stalled = [downloads.begin(bucket) for _ in range(3)]
    assert downloads.prepare(bucket)[0] == 429
    for response in stalled:
        response.close()
    wait_until("a free place", lambda: downloads.prepare(bucket)[0] == 200, WAIT_S)


def test_nobody_keeps_others_from_their_downloads(make_server):
    server = make_server().start()
    root = Caller(server)
    tenant, own = root.new_account(), root.new_bucket()
    bucket = tenant.new_bucket()
    put(tenant.s3, bucket, "large", bytes(16 << 20))

    def downloads_of(caller):
        return Downloads(server, caller.access_key, caller.secret_key)

    # More keys and more users win nothing beyond the account's share.
    users, stalled = [tenant.new_user(allow("s3:*")) for _ in range(4)], []
    for user in users[:3]:
        for downloads in downloads_of(user), downloads_of(tenant.new_key(user.name)):
            while len(stalled) < 8 and downloads.prepare(bucket)[0] == 200:
                stalled.append(downloads.begin(bucket))

    assert Downloads(server).read(own) == {f"{own}/k": b"kept"}
    for caller in tenant, users[3]:
        assert downloads_of(caller).read(bucket, objects=["k"], folders=[])
    for response in stalled:
        response.close()


@pytest.mark.parametrize("rounds", [1, pytest.param(6, marks=pytest.mark.slow)])
def test_a_tenant_cannot_fill_the_memory_with_selections(make_server, rounds):
    server = make_server().start()
    root, console = Caller(server), address_of(server, "console")
    tenant = root.new_account()
    bucket, others = tenant.new_bucket(), []
    for caller, name in [(root, root.new_bucket()), (tenant, bucket)]:
        downloads = Downloads(server, caller.access_key, caller.secret_key)
        target = "/api/zip?to={to}&ticket={ticket}".format(**downloads.prepare(name)[1])
        others.append((downloads.session, target))

    kept = keep_selections(tenant, bucket, 12)
    before = server.resident_bytes()
    for _ in range(rounds - 1):
        kept += keep_selections(tenant, bucket)
    assert server.resident_bytes() - before < 64 << 20

    def status(session, target):
        return send(console, "GET", target, session).status

    assert [status(*it) for it in (kept[0], kept[-1], *others)] == [400, 200, 200, 200]


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_more_than_4_gib_and_a_page_are_streamed_in_bounded_memory(make_server, tmp_path):
    server = make_server().start()
    s3, size = client_of(server), 64 << 20
    s3.create_bucket(Bucket="box")
    put(s3, "box", "large/0", bytes(size))
    for number in range(1, 66):
        s3.copy_object(Bucket="box", Key=f"large/{number}", CopySource="box/large/0")
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda number: put(s3, "box", f"small/{number}", b"end"), range(1000)))

    before = peak = server.resident_bytes()
    response, zeros = Downloads(server).begin("box"), bytes(1 << 20)
    with open(tmp_path / "box.zip", "wb") as file:
        while chunk := response.read(len(zeros)):
            file.seek(len(chunk), 1) if chunk == zeros else file.write(chunk)
            peak = max(peak, server.resident_bytes())
    assert peak - before < 128 << 20

    archive = zipfile.ZipFile(tmp_path / "box.zip")
    assert len(archive.namelist()) == 1066 and archive.read("box/small/999") == b"end"
    assert archive.read("box/large/9") == bytes(size)
    assert archive.getinfo("box/small/999").header_offset > 4 << 30


def test_head_bucket_tells_the_usage_to_those_who_may_list(server, s3, versioned):
    def usage(*keys):
        def ask(request, **_):
            request.headers["x-ferrozone-usage"] = "true"

        client = client_of(server, *keys)
        client.meta.events.register("before-sign.s3.HeadBucket", ask)
        headers = client.head_bucket(Bucket=versioned)["ResponseMetadata"]["HTTPHeaders"]
        return [headers.get(f"x-ferrozone-{n}") for n in ("objects", "bytes", "noncurrent-bytes")]

    for key, size in [("a", 100), ("a", 20), ("b", 3)]:
        put(s3, versioned, key, bytes(size))
    assert usage() == ["2", "23", "100"]
    assert refusal(usage, ALT_ACCESS_KEY, ALT_SECRET_KEY)[0] == 403
    allow_alt(s3, versioned, ("s3:ListBucket", ""))
    assert usage(ALT_ACCESS_KEY, ALT_SECRET_KEY) == ["2", "23", None]
