"""The operators' log of requests."""

import json
import re
import shutil

from harness.admin import problems
from harness.clients import client_of, keys_of, refusal
from harness.iam import DENIED, Caller, allow, document, outcome, s3_arn, trust
from harness.issuer import SUBJECT, Site, assume, register, trust_web
from harness.raw import Connection, Raw, head_bytes
from harness.server import ROOT_ACCESS_KEY, strip_colours
from harness.snapshots import Snapshots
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


def test_the_logs_say_who_did_what(make_server, tmp_path):
    directory = tmp_path / "log"
    with Site() as site:
        issuer = site.new_issuer()
        config = {"s3": {"access_log": str(directory)}, "oidc_issuers": [{"url": issuer.url}]}
        server = make_server(config=config).start()
        root, token = Caller(server), issuer.token()
        job = assume(root, root.new_role(trust_web(register(root, issuer.url)), allow("*")), token)

    # A user and a job each hide behind two roles.
    user, victim, bucket = root.new_user(allow("sts:*")), root.new_user(), root.new_bucket()
    role = root.new_role(trust(root.arn), allow("*"))
    of_user, of_job = user.assume(role).assume(role), job.assume(role)
    made = of_user.new_key(victim.name)
    of_job.s3.copy_object(Bucket=bucket, Key="copy", CopySource=f"{bucket}/k")
    assert outcome(user.iam.delete_user, UserName=victim.name) == DENIED
    assert user.admin("PUT", f"buckets/{bucket}/block", {"is_blocked": True}).status == 403
    root.operate("PUT", f"buckets/{bucket}/block", {"is_blocked": True})
    user_arn, victim_arn, session_arn = user.arn, victim.arn, of_user.arn
    server.stop()

    text = "".join(file.read_text() for file in directory.iterdir())
    lines = [json.loads(line) for line in text.splitlines()]
    last = {line["operation"]: line for line in lines}
    assert "IdentityServices" not in last
    line = last["CreateAccessKey"]
    assert (line["principal"], line["resource"]) == (session_arn, victim_arn)
    assert line["obtained_by"] == f"{user_arn} with key {user.access_key}"
    assert made.access_key in line["details"]
    assert (last["DeleteUser"]["status"], last["DeleteUser"]["resource"]) == (403, victim_arn)
    assert last["CopyObject"]["obtained_by"] == f"subject {SUBJECT} of {issuer.name}"
    assert last["CopyObject"]["details"] == f"copy {bucket}/k"
    assert last["AssumeRole"]["resource"] == role["Arn"]
    assert job.access_key in last["AssumeRoleWithWebIdentity"]["details"]

    # The server's own log has what matters most, because the access log is off by default.
    log = strip_colours(server.log())
    for words in [
        ("issued temporary credentials", of_user.access_key, user_arn, "127.0.0.1"),
        ("issued temporary credentials", job.access_key, SUBJECT),
        ("changed access", made.access_key, user_arn),
        ("denied an admin request", "BlockBucket", user_arn),
        ("an admin request", "BlockBucket", "is_blocked=true", "127.0.0.1"),
    ]:
        assert any(all(word in line for word in words) for line in log.splitlines()), words
    secrets = [token, made.secret_key, job.secret_key, job.token, of_user.token]
    assert not [secret for secret in secrets if secret in text + log]


def test_the_server_log_says_who_opened_a_bucket_or_removed_a_protection(make_server, tmp_path):
    directory = tmp_path / "log"
    server = make_server(config={"s3": {"access_log": str(directory)}}).start()
    root = Caller(server)
    user, reader = root.new_user(allow("*")), root.new_user(allow("s3:Get*"))
    s3, bucket, arn = user.s3, "vault", user.arn
    root.s3.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=True)
    lock = {"ObjectLockMode": "GOVERNANCE", "ObjectLockRetainUntilDate": "2099-01-01T00:00:00Z"}
    version = s3.put_object(Bucket=bucket, Key="k", Body=b"", **lock)["VersionId"]
    other = s3.put_object(Bucket=bucket, Key="other", Body=b"", **lock)["VersionId"]
    snapshots = Snapshots(root, bucket)
    snapshots.call("create", "monday")

    s3.delete_public_access_block(Bucket=bucket)
    public = allow("s3:GetObject", s3_arn(f"{bucket}/*"), Principal="*")
    s3.put_bucket_policy(Bucket=bucket, Policy=document(public))
    snapshots.by(user).call("delete", "monday")
    s3.put_object_legal_hold(Bucket=bucket, Key="k", LegalHold={"Status": "OFF"})
    s3.delete_object(Bucket=bucket, Key="k", VersionId=version, BypassGovernanceRetention=True)
    listed = {"Objects": [{"Key": "other", "VersionId": other}]}
    s3.delete_objects(Bucket=bucket, Delete=listed, BypassGovernanceRetention=True)
    assert outcome(reader.s3.delete_bucket_policy, Bucket=bucket) == DENIED
    server.stop()

    lines = [it for it in strip_colours(server.log()).splitlines() if "or protection" in it]
    of_user = [line for line in lines if arn in line and user.access_key in line]
    operations = [re.search(r'operation="(\w+)"', line)[1] for line in of_user]
    assert operations == [
        "DeletePublicAccessBlock",
        "PutBucketPolicy",
        "DeleteSnapshot",
        "PutObjectLegalHold",
        "DeleteObject",
        "DeleteObjects",
    ]
    (bypassed,) = [line for line in server.log().splitlines() if "governance bypass" in line]
    assert arn in bypassed and '"other"' in bypassed and other in bypassed
    assert "snapshot monday" in of_user[2] and version in of_user[4]
    assert not [line for line in lines if reader.access_key in line]

    text = "".join(file.read_text() for file in directory.iterdir())
    last = {line["operation"]: line for line in map(json.loads, text.splitlines())}
    assert last["DeleteSnapshot"]["details"] == "snapshot monday"


def test_the_status_warns_while_the_log_cannot_be_written(make_server, tmp_path):
    directory = tmp_path / "log"
    server = make_server(config={"s3": {"access_log": str(directory)}}).start()
    s3 = client_of(server)

    def warns():
        s3.list_buckets()
        return any("access log" in problem["what"] for problem in problems(server))

    assert not warns()
    shutil.rmtree(directory)
    wait_until("the warning", warns)
    directory.mkdir()
    wait_until("the end of the warning", lambda: not warns())
    assert any("ListBuckets" in file.read_text() for file in directory.iterdir())
