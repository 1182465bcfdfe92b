"""The drop-in mode for MinIO without Docker, and what stays as on AWS without it."""

import hashlib
import os
import socket
import ssl
import subprocess
import urllib.request

import botocore
import pytest

from harness.authority import Authority
from harness.clients import body_of, client_of, error_of, fresh_name, put_by_upload
from harness.console import address_of, send, session_of, sign_in
from harness.iam import OK, Caller, allow, deny, document, outcome, s3_arn, trust
from harness.minio import DropIn, own_session
from harness.programs import program
from harness.raw import Raw
from harness.server import ROOT_ACCESS_KEY, ROOT_SECRET_KEY
from harness.waiting import wait_until

DENIED = (403, "AccessDenied")
ORIGIN = ("Origin", "http://app.test")
PREFLIGHT = [ORIGIN, ("Access-Control-Request-Method", "PUT")]
HTML = [("Accept", "text/html,application/xhtml+xml,*/*;q=0.8")]
ADD_USER = "/minio/admin/v3/add-user?accessKey="


@pytest.fixture(scope="module")
def minio(tmp_path_factory):
    server = DropIn(
        tmp_path_factory.mktemp("minio"),
        *("--ftp", "address=:8021"),
        MINIO_REGION_NAME="eu-west-2",
        MINIO_UPDATE="a-value",
    )
    for directory in ("made", "filled/folder", "Not_A_Bucket", "minio"):
        (server.data / directory).mkdir(parents=True)
    try:
        yield server.start()
    finally:
        server.end()


@pytest.fixture
def make_minio(tmp_path):
    made = []

    def make(*flags, **environment):
        made.append(DropIn(tmp_path / f"minio-{len(made)}", *flags, **environment))
        return made[-1]

    yield make
    for server in made:
        server.end()


def unsigned(server, method, target, headers=(), host=None):
    raw = Raw(server.address)
    return raw.send(method, target, [("Host", host or raw.host), *headers])


def public_policy(bucket):
    return document(allow("s3:GetObject", s3_arn(f"{bucket}/*"), Principal="*"))


def test_settings_are_used_or_named(minio):
    assert minio.endpoints()["region"] == "eu-west-2"
    assert minio.endpoints()["console"].startswith("http://127.0.0.1:")
    named = [line.split("ignored ")[1] for line in minio.log().splitlines() if "ignored " in line]
    assert [text.split(",")[0] for text in named] == ["--quiet", "--ftp", "MINIO_UPDATE"]
    assert "a-value" not in minio.log()


def test_directories_are_buckets(minio):
    s3 = Caller(minio).s3
    names = {bucket["Name"] for bucket in s3.list_buckets()["Buckets"]}
    assert {"made", "filled"} <= names and not {"om", "scm", "disk1", "minio"} & names
    assert "are not objects of the bucket filled" in minio.log()
    s3.put_bucket_policy(Bucket="made", Policy=public_policy("made"))


def test_a_policy_makes_a_bucket_public_and_an_acl_does_not(minio):
    root = Caller(minio)
    bucket = root.new_bucket(ACL="public-read")
    assert root.writes(bucket, ACL="public-read") == OK
    assert unsigned(minio, "GET", f"/{bucket}/k").status == 403
    assert unsigned(minio, "GET", f"/{bucket}").status == 403

    root.s3.put_bucket_policy(Bucket=bucket, Policy=public_policy(bucket))
    assert unsigned(minio, "GET", f"/{bucket}/k").body == b"x"


def reads_all_but_secrets(bucket, **more):
    return [
        allow("s3:Get*", s3_arn(f"{bucket}/*"), **more),
        deny("s3:GetObject", s3_arn(f"{bucket}/secret/*"), **more),
    ]


def test_a_bucket_policy_allows_no_more_than_on_minio(minio):
    root = Caller(minio)
    bucket, reader, stranger = root.new_bucket(), root.new_user(allow("s3:*")), root.new_user()
    assert root.writes(bucket, "secret/k") == OK
    text = document(*reads_all_but_secrets(bucket, Principal="*")) + "\n"
    root.s3.put_bucket_policy(Bucket=bucket, Policy=text)
    assert root.s3.get_bucket_policy(Bucket=bucket)["Policy"] == text

    targets = {"k": 200, "k?versionId=null": 200, "secret/k": 403, "secret/k?versionId=null": 403}
    for target, status in (targets | {"k?acl": 403}).items():
        assert unsigned(minio, "GET", f"/{bucket}/{target}").status == status, target

    # For signed requests only the denial counts.
    assert (reader.reads(bucket), stranger.reads(bucket)) == (OK, DENIED)
    for version in ({}, {"VersionId": "null"}):
        assert outcome(reader.s3.get_object, Bucket=bucket, Key="secret/k", **version) == DENIED


def test_a_public_bucket_shows_its_versions_as_on_minio(either):
    root = Caller(either)
    bucket = root.new_bucket()
    listing = allow("s3:ListBucket", s3_arn(bucket), Principal="*")
    reading = allow("s3:GetObject", s3_arn(f"{bucket}/*"), Principal="*")
    root.s3.put_bucket_policy(Bucket=bucket, Policy=document(listing, reading))

    for target in ("?versions", "/k?versionId=null"):
        assert unsigned(either, "GET", f"/{bucket}{target}").status == 200
    assert unsigned(either, "DELETE", f"/{bucket}/k?versionId=null").status == 403


def test_a_public_bucket_takes_parts_and_copies_without_a_signature(either):
    root, anonymous = Caller(either), client_of(either, signature_version=botocore.UNSIGNED)
    bucket, private = root.new_bucket(), root.new_bucket()
    text = document(allow(["s3:GetObject", "s3:PutObject"], s3_arn(f"{bucket}/*"), Principal="*"))
    root.s3.put_bucket_policy(Bucket=bucket, Policy=text)

    anonymous.put_object(Bucket=bucket, Key="whole", Body=b"kept")
    put_by_upload(anonymous, bucket, "parts", b"kept")
    anonymous.copy_object(Bucket=bucket, Key="copy", CopySource=f"{bucket}/k")
    for key in ("whole", "parts", "copy"):
        assert body_of(root.s3, bucket, key) == body_of(anonymous, bucket, key) == b"kept"

    where = dict(Bucket=bucket, Key="other")
    assert outcome(anonymous.copy_object, **where, CopySource=f"{private}/k") == DENIED
    assert outcome(anonymous.create_multipart_upload, Bucket=private, Key="k") == DENIED
    where["UploadId"] = root.s3.create_multipart_upload(**where)["UploadId"]
    assert either.is_minio or outcome(anonymous.upload_part, **where, PartNumber=1) == DENIED


def test_a_public_link_can_name_its_download(either):
    bucket = Caller(either).new_bucket()
    Caller(either).s3.put_bucket_policy(Bucket=bucket, Policy=public_policy(bucket))
    link = f"/{bucket}/k?response-content-"
    response = unsigned(either, "GET", f"{link}disposition=attachment%3Bfilename%3Da")
    assert response.header("content-disposition") == "attachment;filename=a"
    for override in ("disposition=inline", "type=text/html"):
        assert either.is_minio or unsigned(either, "GET", link + override).status == 400


def test_listings_have_milliseconds(either):
    root = Caller(either)
    bucket = root.new_bucket()
    for key in "abcd":
        assert root.writes(bucket, key) == OK

    times = [it["LastModified"] for it in root.s3.list_objects_v2(Bucket=bucket)["Contents"]]
    versions = root.s3.list_object_versions(Bucket=bucket)["Versions"]
    assert any(time.microsecond for time in times)
    assert [version["LastModified"] for version in versions] == times


def test_our_own_tools_publish_no_old_versions(minio, run):
    by_command, by_console = Caller(minio).new_bucket(), Caller(minio).new_bucket()
    run("bucket", "public", f"s3://{by_command}", "on", "--data-dir", minio.data)
    address = address_of(minio, "console")
    session, body = session_of(sign_in(address)), public_policy(by_console).encode()
    assert send(address, "PUT", f"/api/s3?to=/{by_console}%3Fpolicy", session, body).status == 204

    for bucket in (by_command, by_console):
        assert unsigned(minio, "GET", f"/{bucket}/k").status == 200
        assert unsigned(minio, "GET", f"/{bucket}/k?versionId=null").status == 403


def test_a_policy_that_is_not_public_allows_nothing_without_a_signature(minio):
    root = Caller(minio)
    bucket = root.new_bucket()
    # MinIO gives a request without a signature this id.
    for_nobody = dict(Principal="*", Condition={"StringEquals": {"aws:userid": ""}})
    for more in (for_nobody, dict(Principal={"AWS": root.new_user().arn})):
        text = document(allow("s3:GetObject", s3_arn(f"{bucket}/*"), **more))
        root.s3.put_bucket_policy(Bucket=bucket, Policy=text)
        assert not root.s3.get_bucket_policy_status(Bucket=bucket)["PolicyStatus"]["IsPublic"]
        assert unsigned(minio, "GET", f"/{bucket}/k").status == 403


def test_conditions_are_judged_as_on_minio_too(minio):
    root = Caller(minio)
    bucket = root.new_bucket()
    few = {"NumericLessThanEquals": {"s3:max-keys": 1000}}
    text = document(allow("s3:ListBucket", s3_arn(bucket), Principal="*", Condition=few))
    root.s3.put_bucket_policy(Bucket=bucket, Policy=text)
    statuses = [unsigned(minio, "GET", f"/{bucket}{query}").status for query in ("?max-keys=5", "")]
    assert statuses == [200, 403]


@pytest.mark.parametrize("modes", [["minio", None], [None, "minio"]], ids=["off", "on"])
def test_policies_are_read_as_on_minio_if_the_mode_is_on_or_was(make_server, modes):
    first, second = ({"FERROZONE_NODE__COMPAT": mode} if mode else {} for mode in modes)
    server = make_server({"console": {"address": "127.0.0.1:0"}}).start(first)
    root = Caller(server)
    bucket, public = root.new_bucket(), root.new_bucket()
    assert root.writes(bucket, "secret/k") == root.writes(public, "secret/k") == OK
    root.s3.delete_public_access_block(Bucket=public)
    text = document(*reads_all_but_secrets(public, Principal="*"))
    root.s3.put_bucket_policy(Bucket=public, Policy=text)

    statements = reads_all_but_secrets(bucket)
    user, member, by_admin = root.new_user(*statements), root.new_user(), root.new_user()
    root.iam.add_user_to_group(GroupName=root.new_group(*statements), UserName=member.name)
    edit = {"put_inline_policy": {"name": "own", "document": {"text": document(*statements)}}}
    change = {"kind": "user", "name": by_admin.name, "edits": [edit]}
    root.operate("POST", "iam/changes", {"changes": [change]})
    session = user.assume(root.new_role(trust(user.arn), allow("s3:*")), *statements)

    server.stop()
    server.start(second)
    assert Caller(server).s3.get_bucket_policy(Bucket=public)["Policy"] == text
    for key, expected in (("k", OK), ("secret/k", DENIED)):
        assert unsigned(server, "GET", f"/{public}/{key}?versionId=null").status == expected[0]
        for caller in (user, member, by_admin, session):
            get = caller.at(server).s3.get_object
            assert outcome(get, Bucket=bucket, Key=key, VersionId="null") == expected


def test_cors_is_allowed_unless_a_bucket_has_rules(minio):
    root = Caller(minio)
    bucket = root.new_bucket()
    for target in ("/", "/not-yet-made", f"/{bucket}/k"):
        for response in (
            unsigned(minio, "OPTIONS", target, PREFLIGHT),
            Raw(minio.address).request("GET", target, [ORIGIN]),
        ):
            assert response.header("access-control-allow-origin") == ORIGIN[1], target
            assert "ETag" in response.header("access-control-expose-headers")

    rule = {"AllowedMethods": ["PUT"], "AllowedOrigins": ["http://other.test"]}
    root.s3.put_bucket_cors(Bucket=bucket, CORSConfiguration={"CORSRules": [rule]})
    assert unsigned(minio, "OPTIONS", f"/{bucket}/k", PREFLIGHT).status == 403


def test_a_browser_is_led_to_the_console(minio):
    response = unsigned(minio, "GET", "/", HTML)
    assert (response.status, response.header("location")) == (
        307,
        minio.endpoints()["console"] + "/",
    )

    # Programs, signed requests and requests for a bucket get S3's answers.
    assert unsigned(minio, "GET", "/").code == "AccessDenied"
    assert b"ListAllMyBucketsResult" in Raw(minio.address).request("GET", "/", HTML).body
    assert unsigned(minio, "GET", "/", HTML, host="filled.localhost").code == "AccessDenied"
    # The console does not listen where this visitor would look for it.
    assert unsigned(minio, "GET", "/", HTML, host="s3.example.com").code == "AccessDenied"


def test_only_the_root_user_may_call_the_admin_api(minio):
    root, raw = Caller(minio), Raw(minio.address)
    other_key = root.iam.create_access_key()["AccessKey"]
    others = [
        root.new_user(allow("*")),
        root.new_account(),
        root.session(),
        own_session(root),
        Caller(minio, other_key["AccessKeyId"], other_key["SecretAccessKey"]),
    ]
    for method, target in [
        ("PUT", ADD_USER + "planted"),
        ("PUT", "/minio/admin/v3/add-canned-policy?name=planted"),
        ("POST", "/minio/admin/v3/idp/builtin/policy/attach"),
        ("PUT", "/minio/admin/v3/add-service-account"),
        ("PUT", "/minio/admin/v3/set-bucket-quota?bucket=made"),
        ("PUT", "/minio/admin/v3/update-group-members"),
    ]:
        assert unsigned(minio, method, target, [("Content-Length", "0")]).status == 403
        for caller in others:
            token = [("x-amz-security-token", caller.token)] if caller.token else []
            body = document(allow("*")).encode()
            response = raw.request(method, target, token, body, signer=caller.signer())
            assert response.status == 403 and "Only the root user" in response.message

    logged = str(root.operate("GET", "requests", text=f"MinioAddUser {others[0].name}"))
    assert others[0].arn in logged


def test_bad_calls_of_the_admin_api_are_refused(minio):
    raw = Raw(minio.address)
    create = "/minio/admin/v3/add-canned-policy?name="
    valid = document(allow("s3:GetObject")).encode()
    for target, body, code in [
        (ADD_USER + "app", b"", "InvalidRequest"),
        (ADD_USER + "app", b"\2" * 100, "InvalidRequest"),
        (ADD_USER + "app", b"\7" * 100, "InvalidRequest"),
        (ADD_USER + "app", bytes(17_000), "MaxMessageLengthExceeded"),
        (ADD_USER, bytes(100), "ValidationError"),
        (create + "p", b"{", "MalformedPolicyDocument"),
        (create + "p", document(deny("s3:NoSuchAction")).encode(), "MalformedPolicyDocument"),
        (create + "p", document(deny("s3:*", "bucket/*")).encode(), "MalformedPolicyDocument"),
        (create + "p", b'{"Statement": []}', "MalformedPolicyDocument"),
        (create + "p", b'{"Statement": {"Effect": "Allow"}}', "MalformedPolicyDocument"),
        (create + "a%0Ab", valid, "ValidationError"),
        (create + "minio-readonly", valid, "ValidationError"),
        ("/minio/admin/v3/update-group-members", b"[", "ValidationError"),
        ("/minio/admin/v3/set-bucket-quota?bucket=made", b'{"size": -1}', "ValidationError"),
        ("/minio/admin/v3/set-bucket-quota?bucket=made", b'{"rate": 1}', "NotImplemented"),
    ]:
        assert raw.request("PUT", target, body=body).code == code, (target, body[:50])


def attach_as_mc(minio, user, *statements):
    """Creates a policy as `mc` does, and gives it to a user."""
    root, name = Caller(minio), fresh_name()
    target = f"/minio/admin/v3/add-canned-policy?name={name}"
    body = document(*statements).encode()
    assert Raw(minio.address).request("PUT", target, body=body).status == 200

    arn = root.iam.get_user(UserName=user.name)["User"]["Arn"].split(":user/")[0]
    root.iam.attach_user_policy(UserName=user.name, PolicyArn=f"{arn}:policy/{name}")


def test_a_denial_covers_versions_as_on_minio(minio):
    bucket, user = Caller(minio).new_bucket(), Caller(minio).new_user()
    denial = {**allow("s3:GetObject", s3_arn(f"{bucket}/k")), "Effect": "Deny"}
    attach_as_mc(minio, user, allow("s3:*"), denial)
    assert user.writes(bucket) == OK
    assert outcome(user.s3.get_object, Bucket=bucket, Key="k", VersionId="null") == DENIED


def test_a_denial_covers_what_minio_lacks(minio):
    bucket, user = Caller(minio).new_bucket(), Caller(minio).new_user(allow(["s3:*", "admin:*"]))
    assert user.admin("GET", "status").status == 200

    denials = [allow("s3:*", s3_arn(f"{bucket}/*")), allow("admin:*")]
    attach_as_mc(minio, user, *({**denial, "Effect": "Deny"} for denial in denials))
    assert outcome(user.s3.put_object_acl, Bucket=bucket, Key="k", ACL="private") == DENIED
    assert user.admin("GET", "status").status == 403


@pytest.mark.parametrize("actions", [{"Action": "admin:*"}, {"NotAction": "s3:GetObject"}])
def test_a_denial_of_admin_actions_covers_iam(minio, actions):
    user = Caller(minio).new_user(allow("*"))
    attach_as_mc(minio, user, {"Effect": "Deny", "Resource": s3_arn("*"), **actions})
    assert outcome(user.iam.create_user, UserName=fresh_name()) == DENIED


def test_a_member_cannot_keep_its_group_from_being_disabled(minio):
    root = Caller(minio)
    bucket, user, group = root.new_bucket(), root.new_user(allow("*")), root.new_group()
    root.iam.add_user_to_group(GroupName=group, UserName=user.name)
    user.iam.create_access_key()

    target = f"/minio/admin/v3/set-group-status?group={group}&status=disabled"
    assert Raw(minio.address).request("PUT", target).status == 200
    assert user.reads(bucket) == DENIED


def test_the_exact_key_counts_where_it_restricts(minio):
    root = Caller(minio)
    bucket, narrow, wide = root.new_bucket(), root.new_user(), root.new_user()
    attach_as_mc(minio, narrow, allow("s3:*", [s3_arn(bucket), s3_arn(f"{bucket}/a/*")]))
    # Our own client keeps the slash, so `/a/k` becomes a separate object.
    literal = Raw(minio.address).request("PUT", f"/{bucket}//a/k", [("User-Agent", "ferrozone")])
    assert literal.status == 200
    assert [narrow.writes(bucket, key) for key in ("a/k", "/a/k", "/")] == [OK, DENIED, DENIED]

    attach_as_mc(minio, wide, allow("s3:*"), deny("s3:*", s3_arn(f"{bucket}/a/*")))
    for key, expected in (("k", OK), ("a/k", DENIED)):
        assert outcome(wide.s3.put_object_acl, Bucket=bucket, Key=key, ACL="private") == expected


def test_an_empty_header_fakes_no_tag(minio):
    bucket, user = Caller(minio).new_bucket(), Caller(minio).new_user()
    approved = {"Null": {"s3:ExistingObjectTag/approved": "false"}}
    attach_as_mc(minio, user, allow("s3:GetObject", Condition=approved), allow("s3:PutObject"))
    faked = dict(CopySource=f"{bucket}/k", TaggingDirective="REPLACE", Tagging="approved=")
    assert outcome(user.s3.copy_object, Bucket=bucket, Key="copy", **faked) == DENIED


def test_an_upload_needs_no_permission_for_an_acl_that_grants_nothing(minio):
    root = Caller(minio)
    bucket, user = root.new_bucket(), root.new_user()
    attach_as_mc(minio, user, allow("s3:PutObject"))
    for acl in ("private", "bucket-owner-full-control", "public-read"):
        assert user.writes(bucket, ACL=acl) == OK

    root.s3.delete_public_access_block(Bucket=bucket)
    assert user.writes(bucket, ACL="public-read") == DENIED


def test_no_bucket_hides_the_health_checks(minio):
    assert Raw(minio.address).request("PUT", "/minio").code == "InvalidBucketName"
    assert unsigned(minio, "GET", "/minio/health/live").status == 200


@pytest.mark.parametrize(
    "variable",
    [
        "MINIO_VOLUMES=/elsewhere",
        "MINIO_CONFIG_ENV_FILE=/etc/config.env",
        "MINIO_KMS_AUTO_ENCRYPTION=on",
        "MINIO_POLICY_PLUGIN_URL=http://127.0.0.1:1/allow",
        "MINIO_POLICY_OPA_URL=http://127.0.0.1:1/allow",
        "MINIO_INTERFACE=lo",
        "MINIO_WORM=on",
        "MINIO_STS_DURATION=15m",
        "MINIO_ETCD_ENDPOINTS=http://127.0.0.1:1",
    ],
)
def test_variables_that_protect_data_are_not_ignored(run, client_environment, tmp_path, variable):
    name, value = variable.split("=")
    client_environment[name] = value
    assert name in run("server", "--compat", "minio", tmp_path / "data", code=78)
    assert not (tmp_path / "data").exists()


def test_the_mode_has_no_default_directory(run):
    assert "specify the data directory" in run("server", "--compat", "minio", code=78)


def test_without_the_mode_refusals_name_the_setting(server, s3, raw, bucket):
    error = error_of(s3.put_bucket_policy, Bucket=bucket, Policy=public_policy(bucket))["Error"]
    assert "BlockPublicPolicy" in error["Message"] and "s3.new_buckets_open" in error["Message"]
    assert "s3.cors_origins" in unsigned(server, "OPTIONS", f"/{bucket}/k", PREFLIGHT).message
    assert raw.request("PUT", ADD_USER + "app", body=bytes(100)).code == "NoSuchBucket"


def test_without_the_mode_variables_are_named(make_server):
    variables = {"MINIO_DOMAIN": "a-value", "MINIO_NOTIFY_WEBHOOK_ENABLE_A": "on"}
    log = make_server(environment=variables).start().log()
    assert [log.count(f"ignored {name},") for name in variables] == [1, 1]
    assert "a-value" not in log


def test_the_flags_need_the_mode(run, tmp_path):
    assert "need --compat minio" in run("server", tmp_path, "--console-address", ":0", code=78)
    words = ["server", "--compat", "minio", tmp_path, "--address", "9000"]
    assert "write :9000 or HOST:9000" in run(*words, code=78)


@pytest.mark.slow
def test_certificates_origins_and_mc_ready(make_minio, tmp_path):
    authority = Authority(tmp_path)
    (tmp_path / "certs").mkdir()
    (tmp_path / "certs/public.crt").symlink_to(authority.certificate)
    (tmp_path / "certs/private.key").symlink_to(authority.key)
    server = make_minio(
        *("--certs-dir", tmp_path / "certs"),
        MINIO_API_CORS_ALLOW_ORIGIN="http://a.test, http://*.b.test",
        FERROZONE_READY_SOCKET=str(tmp_path / "ready"),
    )

    # A killed server has left its socket, and `mc ready` waits for the next one.
    with socket.socket(socket.AF_UNIX) as stale:
        stale.bind(str(tmp_path / "ready"))
    with subprocess.Popen(
        [server.directory / "mc", "ready", "local"], env=server.environment
    ) as mc:
        try:
            server.start()
            wait_until("the end of mc ready", lambda: mc.poll() == 0)
        finally:
            mc.kill()

    context = ssl.create_default_context(cafile=authority.ca)
    assert server.endpoints()["console"].startswith("https://")
    for origin, is_allowed in [("http://x.b.test", True), ("http://c.test", False)]:
        url = f"{server.endpoint}/minio/health/live"
        request = urllib.request.Request(url, headers={"Origin": origin})
        with urllib.request.urlopen(request, context=context) as response:
            assert ("access-control-allow-origin" in response.headers) == is_allowed


@pytest.fixture
def mc(minio, tmp_path):
    """Runs the real `mc`, for which the server is `local`. Returns what it prints."""
    host = minio.endpoint.replace("//", f"//{ROOT_ACCESS_KEY}:{ROOT_SECRET_KEY}@")

    def mc(words, code=0, **environment):
        environment |= {"HOME": str(tmp_path), "PATH": os.environ["PATH"], "MC_HOST_local": host}
        words = [program("mc"), *words.split()]
        done = subprocess.run(words, env=environment, capture_output=True, text=True, timeout=120)
        assert done.returncode == code, done
        return done.stdout + done.stderr

    return mc


@pytest.mark.slow
def test_mc_makes_a_bucket_public(minio, mc):
    bucket = Caller(minio).new_bucket()
    mc("ready local")
    mc(f"anonymous set download local/{bucket}")
    assert unsigned(minio, "GET", f"/{bucket}/k").body == b"kept"
    assert unsigned(minio, "DELETE", f"/{bucket}/k").status == 403
    mc(f"anonymous set none local/{bucket}")
    assert unsigned(minio, "GET", f"/{bucket}/k").status == 403


@pytest.mark.slow
def test_mc_makes_a_user_with_a_policy(minio, mc, tmp_path):
    root, name = Caller(minio), fresh_name()
    bucket, user = root.new_bucket(), Caller(minio, name, "first-password")
    mc(f"admin user add local {name} first-password")
    assert user.reads(bucket) == DENIED

    # Scripts run again at each start.
    for action, reads in [("s3:PutObject", DENIED), ("s3:GetObject", OK)]:
        (tmp_path / "policy.json").write_text(document(allow(action, s3_arn(f"{bucket}/*"))))
        mc(f"admin policy create local {name} {tmp_path}/policy.json")
        mc(f"admin policy attach local {name} --user {name}")
        assert user.reads(bucket) == reads

    # Without instructions for AES, mc encrypts with ChaCha20.
    mc(f"admin user add local {name} second-password", GODEBUG="cpu.aes=off")
    assert user.reads(bucket) == (403, "SignatureDoesNotMatch")
    assert Caller(minio, name, "second-password").reads(bucket) == OK
    assert "-password" not in minio.log()

    for words, message in [
        (f"user add local {name.upper()} other-password", "more than case"),
        (f"policy create local {name.upper()} {tmp_path}/policy.json", "more than case"),
        (f"user add local {ROOT_ACCESS_KEY} other-password", "already exists"),
        ("user add local short-secret short", "8 to 256 bytes"),
        (f"policy attach local missing --user {name}", "policy does not exist"),
        ("policy attach local readwrite --user missing", "user does not exist"),
        ("config get local api", "This server is Ferrozone"),
    ]:
        assert message in mc(f"admin {words}", code=1)


@pytest.mark.slow
@pytest.mark.parametrize(
    "policy, allowed",
    [
        ("readonly", {"read"}),
        ("writeonly", {"write"}),
        ("readwrite", {"read", "write", "list", "abort", "create"}),
        ("diagnostics", {"status"}),
        ("consoleAdmin", {"read", "write", "list", "abort", "create", "status"}),
    ],
)
def test_ready_made_policies_mean_what_they_do_on_minio(minio, mc, policy, allowed):
    bucket, name = Caller(minio).new_bucket(), fresh_name()
    mc(f"admin user add local {name} a-password")
    mc(f"admin policy attach local {policy} --user {name}")

    user = Caller(minio, name, "a-password")
    upload = {"Bucket": bucket, "Key": "k"}
    upload["UploadId"] = Caller(minio).s3.create_multipart_upload(**upload)["UploadId"]
    outcomes = {
        "read": user.reads(bucket),
        "write": user.writes(bucket),
        "list": outcome(user.s3.list_objects_v2, Bucket=bucket),
        "abort": outcome(user.s3.abort_multipart_upload, **upload),
        "create": outcome(user.s3.create_bucket, Bucket=fresh_name()),
        "status": OK if user.admin("GET", "status").status == 200 else DENIED,
    }
    assert {what for what, result in outcomes.items() if result == OK} == allowed


@pytest.mark.slow
def test_a_script_may_reuse_the_name_of_a_ready_made_policy(minio, mc, tmp_path):
    root, name = Caller(minio), fresh_name()
    own, other = root.new_bucket(), root.new_bucket()
    (tmp_path / "policy.json").write_text(document(allow("s3:*", s3_arn(f"{own}/*"))))
    mc(f"admin user add local {name} a-password")
    mc(f"admin policy create local AmazonS3FullAccess {tmp_path}/policy.json")
    mc(f"admin policy attach local AmazonS3FullAccess --user {name}")

    user = Caller(minio, name, "a-password")
    assert (user.reads(own), user.reads(other)) == (OK, DENIED)


@pytest.mark.slow
def test_a_planted_user_gets_no_admin_actions(minio, mc):
    planted = Caller(minio).new_user(allow("iam:*")).new_user()
    mc(f"admin user add local {planted.name} a-password")
    words = f"admin policy attach local consoleAdmin --user {planted.name}"
    assert "cannot get admin actions" in mc(words, code=1)


@pytest.mark.clients
def test_a_body_of_a_client_for_fips(minio):
    from Crypto.Cipher import AES

    salt, nonce = os.urandom(32), os.urandom(8)
    key = hashlib.pbkdf2_hmac("sha256", ROOT_SECRET_KEY.encode(), salt, 8192)
    first, cipher = (
        AES.new(key, AES.MODE_GCM, nonce=nonce + number.to_bytes(4, "little")) for number in (0, 1)
    )
    cipher.update(b"\x80" + first.digest())
    text, tag = cipher.encrypt_and_digest(b'{"secretKey": "a-password", "status": "disabled"}')

    name, body = fresh_name(), salt + b"\2" + nonce + text + tag
    assert Raw(minio.address).request("PUT", ADD_USER + name, body=body).status == 200
    keys = Caller(minio).iam.list_access_keys(UserName=name)["AccessKeyMetadata"]
    assert [(key["AccessKeyId"], key["Status"]) for key in keys] == [(name, "Inactive")]
