"""`ferrozone mirror --iam` never gives a key more than it had in MinIO, whatever the file holds.

deploy/test_moving.py compares the rights with those in a real MinIO.
"""

import http.server
import json
import re
import subprocess
import threading
import types
import urllib.parse
import zipfile

import pytest
from botocore.exceptions import ClientError

from harness import server as servers
from harness.clients import client_of, fresh_name
from harness.iam import Caller
from harness.minio import Mc, RealMinio
from harness.proxy import proxy

ENTRIES = ["policies", "users", "groups", "svcaccts", "user_mappings", "group_mappings"]
SECRET = "a-secret-of-minio"
USER = {"secretKey": SECRET, "status": "enabled"}


def statement(effect, action, path="*", **more):
    return {"Effect": effect, "Action": [action], "Resource": [f"arn:aws:s3:::{path}"], **more}


def policy(*statements):
    return {"Version": "2012-10-17", "Statement": statements}


ALL = policy(statement("Allow", "s3:*"))


def account(parent, own=None, **more):
    claims = {"sa-policy": "embedded-policy" if own else "inherited-policy"}
    fields = {"parent": parent, "secretKey": SECRET, "status": "on", "claims": claims}
    return fields | {"sessionPolicy": own, "expiration": "1970-01-01T00:00:00Z"} | more


def mappings(**names):
    return {name: {"policy": policies} for name, policies in names.items()}


@pytest.fixture
def target(make_server):
    server = make_server().start()
    client_of(server).create_bucket(Bucket="data")
    for key in ("a/k", "b/k"):
        client_of(server).put_object(Bucket="data", Key=key)
    return server


@pytest.fixture
def write_export(tmp_path):
    def write_export(**entries):
        path = tmp_path / f"{fresh_name()}.zip"
        with zipfile.ZipFile(path, "w", zipfile.ZIP_DEFLATED, compresslevel=1) as file:
            for name, content in ({name: {} for name in ENTRIES} | entries).items():
                if content is not None:
                    text = content if isinstance(content, bytes) else json.dumps(content)
                    file.writestr(f"iam-assets/{name}.json", text)
        return str(path)

    return write_export


@pytest.fixture
def imported(target, write_export):
    def imported(*words, **entries):
        """Returns the report, and the reason of each difference by its subject."""
        words = ["mirror", "--json", "--iam", write_export(**entries), *words]
        done = subprocess.run(
            [servers.binary(), *words, *target.served_by()], env={}, capture_output=True
        )
        assert done.stdout and SECRET.encode() not in done.stdout + done.stderr, done.stderr
        report = json.loads(done.stdout)
        assert done.returncode == bool(report["differences"])
        return report, {found["source"]: found["reason"] for found in report["differences"]}

    return imported


def readable(server, key, secret=SECRET):
    """Returns the folders in which a key may read."""
    s3, folders = client_of(server, key, secret), ""
    for folder in "ab":
        try:
            s3.get_object(Bucket="data", Key=f"{folder}/k")
            folders += folder
        except ClientError as error:
            assert error.response["ResponseMetadata"]["HTTPStatusCode"] == 403
    return folders


def test_what_has_no_translation_allows_less(imported, target):
    by_group = {"Condition": {"StringEquals": {"jwt:groups": ["staff"]}}}
    by_size = {"Condition": {"NumericLessThan": {"aws:EpochTime": [1 << 40]}}}
    policies = {
        "all": ALL,
        "allows": policy(
            statement("Allow", "s3:GetObject", "data/a/*"), statement("Allow", "s3:*", **by_group)
        ),
        "denies": policy(statement("Deny", "s3:Get*", "data/b/*", **by_group)),
        "variable": policy(statement("Deny", "s3:*", "data/${ldap:user}/*")),
        "bad name": policy(statement("Deny", "s3:*")),
        "strange": policy(statement("Allow", "s3:*", NotPrincipal="x")),
        "admin": policy({"Effect": "Allow", "Action": ["admin:ServerInfo"]}),
    }
    users = mappings(
        ann="allows,gone", ben="all,denies", cem="all,variable", dan="all,bad name", eva="all"
    ) | mappings(fay="strange", gil="admin", hal="all")
    accounts = {
        "narrowed": account("hal", policy(statement("Allow", "s3:*", **by_size))),
        "empty": account("hal", policy()),
        "lost": account("hal", claims={"sa-policy": "embedded-policy"}),
        "expired": account("hal", expiration="2001-01-01T00:00:00Z"),
        "of-dan": account("dan"),
        "of-root": account("minioadmin"),
        "of-ldap": account("hal", groups=["cn=staff"]),
    }
    plenty = {f"hal-{number}": account("hal") for number in range(11)}
    _, left = imported(
        policies=policies,
        users={name: USER for name in users},
        user_mappings=users,
        groups={"team": {"status": "enabled", "members": ["eva"]}},
        group_mappings=mappings(team="bad name"),
        svcaccts=accounts | plenty,
        stsuser_mappings={"uid=x": {"policy": "all"}},
        future={},
    )

    found = {key: readable(target, key) for key in [*users, *accounts, *plenty]}
    expected = {"ann": "a", "ben": "a", "hal": "ab", "narrowed": "ab"} | dict.fromkeys(plenty, "ab")
    assert {key: folders for key, folders in found.items() if folders} == expected
    assert set(left) == {
        *[f"policy {name}" for name in policies if name not in ("all", "admin")],
        *[f"user {name}" for name in ("dan", "eva", "fay", "gil", "uid=x")],
        *[f"service account {key}" for key in accounts if key not in ("narrowed", "expired")],
        "group team",
        "entry iam-assets/future.json",
    }


def test_a_policy_that_is_understood_stays_as_it_is_written(imported, target):
    actions = ["s3:GetObject", "s3:PutBucketNotification"]
    own = policy(*(statement("Allow", action, "data/*") for action in actions))
    export = dict(policies={"own": own}, users={"ann": USER}, user_mappings=mappings(ann="own"))
    assert imported(**export)[1] == {}

    root, s3 = Caller(target), client_of(target, "ann", SECRET)
    arn = f"arn:aws:iam::{root.account}:policy/minio/own"
    stored = root.iam.get_policy_version(PolicyArn=arn, VersionId="v1")["PolicyVersion"]
    assert stored["Document"] == json.loads(json.dumps(own))
    s3.get_object(Bucket="data", Key="a/k", VersionId="null")
    s3.put_bucket_notification_configuration(Bucket="data", NotificationConfiguration={})


def test_what_the_target_has_is_never_used(imported, target, run):
    run(*target.operated_by(), "key", "create", "--user", "Ann", "--policy", "AdministratorAccess")
    run(*target.operated_by(), "group", "create", "team", "--policy", "readwrite")
    _, left = imported(
        users={name: USER for name in ("ann", "ben", servers.ROOT_ACCESS_KEY)},
        groups={"team": {"status": "enabled", "members": ["ben"]}},
    )

    assert set(left) == {"user ann", "group team", "user ben", f"key {servers.ROOT_ACCESS_KEY}"}
    assert [readable(target, key) for key in ("ann", "ben", servers.ROOT_ACCESS_KEY)] == [""] * 3
    assert readable(target, servers.ROOT_ACCESS_KEY, servers.ROOT_SECRET_KEY) == "ab"


def test_later_changes_arrive(imported, target):
    names = ["ann", "ben", "cem", "dan"]
    export = dict(
        policies={"all": ALL},
        users=dict.fromkeys(names, USER),
        user_mappings=mappings(**dict.fromkeys(names, "all")),
        svcaccts={"app": account("ann"), "old": account("ann")},
    )
    planned, _ = imported("--dry-run", **export)
    assert readable(target, "ann") == ""
    assert imported(**export)[0]["updated"] == planned["updated"]
    assert [readable(target, key) for key in [*names, "app", "old"]] == ["ab"] * 6

    export["users"] |= {"ben": USER | {"status": "disabled"}}
    export["users"] |= {"cem": USER | {"secretKey": "another-secret"}}
    del export["user_mappings"]["dan"]
    export["svcaccts"] = {"app": account("ann", policy(statement("Allow", "s3:*", "data/b/*")))}
    assert list(imported(**export)[1]) == ["key old"]
    assert [readable(target, key) for key in [*names, "app"]] == ["ab", "", "", "", "b"]
    assert readable(target, "cem", "another-secret") == readable(target, "old") == "ab"

    assert imported("--delete", **export)[1] == {} and readable(target, "old") == ""
    assert imported(**export)[0]["updated"] == 0


def mirror_through_proxy(target, tamper, *words):
    """Runs `mirror` with a proxy in front of the target's admin API."""
    admin = urllib.parse.urlsplit(target.admin)
    with proxy(types.SimpleNamespace(address=(admin.hostname, admin.port)), tamper) as url:
        words = [servers.binary(), "mirror", *words, *target.served_by(), "--admin", url]
        return subprocess.run(words, env={}, capture_output=True, text=True)


def test_a_disabled_key_is_never_accepted_during_the_import(target, write_export):
    export = write_export(
        policies={"all": ALL},
        users={"ann": USER, "ben": USER | {"status": "disabled"}},
        user_mappings=mappings(ann="all", ben="all"),
        svcaccts={"app": account("ann", status="off")},
    )
    accepted = set()

    def try_keys(path, body):
        accepted.update(key for key in ("ann", "ben", "app") if readable(target, key))
        return body

    done = mirror_through_proxy(target, try_keys, "--iam", export)
    assert (done.returncode, accepted) == (0, {"ann"}), done.stderr

    Caller(target).iam.update_access_key(UserName="ben", AccessKeyId="ben", Status="Active")
    assert readable(target, "ben") == "ab"


def test_a_dry_run_prints_its_notes_last_even_if_it_fails(target, write_export):
    words = ["--dry-run", "--iam", write_export(users={"ann": USER})]
    done = mirror_through_proxy(target, lambda path, body: body, *words)
    starts = [line.split()[0] for line in done.stdout.splitlines()]
    assert starts == ["would", "would", "NOTE", "Nothing"], done.stdout

    def break_key_listing(path, body):
        return None if "/access-keys" in path else body

    done = mirror_through_proxy(target, break_key_listing, *words)
    assert done.returncode != 0 and done.stdout.startswith("NOTE the exported keys"), done


def test_a_service_account_follows_its_parent_and_ends_with_it(imported, target):
    both = policy(statement("Allow", "s3:GetObject", "data/*"))
    export = dict(
        policies={"all": ALL},
        users={"ann": USER},
        user_mappings=mappings(ann="all"),
        svcaccts={"own": account("ann", both), "inherits": account("ann")},
    )
    assert imported(**export)[1] == {} and imported(**export)[0]["updated"] == 0
    assert [readable(target, key) for key in export["svcaccts"]] == ["ab"] * 2

    iam, denial = Caller(target).iam, policy(statement("Deny", "s3:*", "data/a/*"))
    iam.put_user_policy(UserName="ann", PolicyName="less", PolicyDocument=json.dumps(denial))
    assert [readable(target, key) for key in export["svcaccts"]] == ["b"] * 2
    iam.update_access_key(UserName="ann", AccessKeyId="ann", Status="Inactive")
    assert [readable(target, key) for key in export["svcaccts"]] == [""] * 2


def is_admin(server, key):
    keys = {"AWS_ACCESS_KEY_ID": key, "AWS_SECRET_ACCESS_KEY": SECRET}
    words = [servers.binary(), "user", "list", "--admin", server.admin]
    return subprocess.run(words, env=keys, capture_output=True).returncode == 0


def test_administrators_are_carried_over_and_no_others(imported, target):
    everything = {"Effect": "Allow", "Action": ["admin:*"]}
    policies = {
        "consoleAdmin": policy(everything, everything | {"Action": "kms:*"}, *ALL["Statement"]),
        "local": policy(everything | {"Condition": {"IpAddress": {"aws:SourceIp": "10.0.0.0/8"}}}),
        "no-users": policy({"Effect": "Deny", "Action": ["admin:CreateUser"]}),
    }
    names = ["ann", "ben", "cem", "dan"]
    export = dict(
        policies=policies,
        users=dict.fromkeys(names, USER),
        user_mappings=mappings(ann="consoleAdmin", cem="consoleAdmin,no-users", dan="local"),
        groups={"ops": {"status": "enabled", "members": ["ben"]}},
        group_mappings=mappings(ops="consoleAdmin"),
        svcaccts={"app": account("ann", ALL)},
    )
    assert set(imported(**export)[1]) == {"user cem", "user dan"}
    assert [name for name in [*names, "app"] if is_admin(target, name)] == ["ann", "ben"]
    report, left = imported("--delete", "--ignore", "admin-actions", **export)
    assert (report["updated"], left) == (0, {})

    export["groups"]["ops"]["members"] = []
    imported(**export)
    assert [name for name in names if is_admin(target, name)] == ["ann"]


def test_what_the_operator_has_given_stays(imported, target):
    diagnostics = policy({"Effect": "Allow", "Action": ["admin:ServerInfo"]})
    export = dict(
        policies={"diagnostics": diagnostics},
        users=dict.fromkeys(["ann", "ben", "cem"], USER),
        user_mappings=mappings(ann="diagnostics"),
    )
    assert "Attach admin-" in imported(**export)[1]["user ann"]

    iam, everything = Caller(target).iam, "arn:aws:iam::aws:policy/AmazonS3FullAccess"
    iam.attach_user_policy(UserName="ann", PolicyArn="arn:aws:iam::aws:policy/admin-full")
    iam.put_user_policy(UserName="ben", PolicyName="own", PolicyDocument=json.dumps(ALL))
    iam.create_group(GroupName="ours")
    iam.attach_group_policy(GroupName="ours", PolicyArn=everything)
    iam.add_user_to_group(GroupName="ours", UserName="cem")

    key = iam.create_access_key(UserName="ben")["AccessKey"]

    report, left = imported("--delete", **export)
    assert readable(target, key["AccessKeyId"], key["SecretAccessKey"]) == "ab"
    assert (report["updated"], left) == (0, {}) and is_admin(target, "ann")
    assert readable(target, "ben") == readable(target, "cem") == "ab"


def test_a_key_that_was_made_here_ends_with_its_user(imported, target):
    export = dict(policies={"all": ALL}, user_mappings=mappings(ann="all", ben="all"))
    imported(**export, users={"ann": USER, "ben": USER})
    keys = [Caller(target).new_key(name) for name in ("ann", "ben")]

    export |= dict(users={"ann": USER | {"status": "disabled"}}, user_mappings=mappings(ann="all"))
    assert set(imported(**export)[1]) == {"key ben", f"key {keys[1].access_key}"}
    assert imported("--delete", **export)[1] == {}
    assert [readable(target, key.access_key, key.secret_key) for key in keys] == ["", ""]


def test_a_bad_file_is_refused(run, write_export, tmp_path):
    (tmp_path / "text").write_text("no zip")
    whole = open(write_export(users={"ann": USER}), "rb").read()
    (tmp_path / "damaged").write_bytes(whole.replace(b"PK\3\4", b"PK\0\0"))
    for path, message in [
        (tmp_path / "none", "No such file"),
        (tmp_path / "text", "invalid Zip archive"),
        (tmp_path / "damaged", "invalid Zip archive"),
        (write_export(group_mappings=None), "has no iam-assets/group_mappings.json"),
        (write_export(users={"ann": SECRET}), "users.json is malformed"),
        (write_export(policies=b'{"p":' + b"[" * 100_000), "policies.json is malformed"),
        (write_export(policies=b" " * (33 << 20)), "policies.json is larger than"),
    ]:
        error = run("mirror", "--iam", str(path), code=1)
        assert message in error and SECRET not in error


class FlakyMinio(http.server.BaseHTTPRequestHandler):
    """Confirms every key. Admin calls with a key in `server.statuses` get that error instead."""

    def do_GET(self):
        key = re.search("Credential=([^/]*)", self.headers["Authorization"])[1]
        if self.path.startswith("/minio/admin/"):
            status, body = self.server.statuses.get(key, 200), json.dumps({"AccountName": key})
        else:
            status, body = 200, "<ListAllMyBucketsResult><Buckets/></ListAllMyBucketsResult>"
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body.encode())


@pytest.fixture
def flaky_minio():
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), FlakyMinio) as server:
        server.statuses = {}
        threading.Thread(target=server.serve_forever).start()
        yield server
        server.shutdown()


@pytest.fixture
def mirror(target, write_export, flaky_minio):
    def mirror(statuses, *names, user=USER):
        """Imports these users with `flaky_minio` as the source. Returns the code and output."""
        flaky_minio.statuses = statuses
        export = write_export(
            policies={"all": ALL},
            users=dict.fromkeys(names, user),
            user_mappings=mappings(**dict.fromkeys(names, "all")),
        )
        words = [servers.binary(), "mirror", "--iam", export, *target.served_by()]
        words += ["--source-endpoint", f"http://127.0.0.1:{flaky_minio.server_port}"]
        keys = {"SOURCE_ACCESS_KEY_ID": "root", "SOURCE_SECRET_ACCESS_KEY": SECRET}
        done = subprocess.run(words, env=keys, capture_output=True, text=True)
        return done.returncode, done.stdout + done.stderr

    return mirror


def test_a_disabled_users_key_is_a_difference_unless_the_target_has_it(target, mirror):
    disabled = USER | {"status": "disabled"}
    code, text = mirror({}, "ann", user=disabled)
    assert code == 1 and "DIFFERENT key ann: it was not imported" in text, text

    assert mirror({}, "ann")[0] == 0 and readable(target, "ann") == "ab"
    assert mirror({}, "ann", user=disabled)[0] == 0 and readable(target, "ann") == ""


def test_only_a_rejection_by_minio_decides_about_a_user(target, mirror):
    assert mirror({}, "ann")[0] == 0

    for statuses in {"root": 408}, {"root": 302}, {"ann": 507}, {"ann": 302}:
        code, text = mirror(statuses, "ann", "ben")
        assert code == 1 and "no users were imported" in text, text
        assert [readable(target, name) for name in ("ann", "ben")] == ["ab", ""]

    code, text = mirror({"ann": 403}, "ann", "ben")
    assert code == 1 and "MinIO did not accept its exported key" in text, text
    assert [readable(target, name) for name in ("ann", "ben")] == ["", "ab"]

    code, text = mirror({"root": 404}, "ann", "ben")
    assert code == 0 and "the exported keys were not checked" in text, text


@pytest.mark.slow
@pytest.mark.parametrize("is_disabled", [False, True])
def test_a_service_account_cannot_take_another_users_place(target, tmp_path, is_disabled):
    (tmp_path / "minio").mkdir()
    minio = RealMinio(tmp_path / "minio")
    try:
        root = Mc(minio.start())
        for name in "alice", "mallory", "idle", "off", "member":
            root(f"admin user add m {name} secret-of-{name}")
        root("admin policy attach m consoleAdmin --user alice")
        root("admin policy attach m readonly --user mallory")
        root("admin user disable m off")
        root("admin group add m former member")
        root("admin group disable m former")

        mallory, key = Mc(minio, "mallory", "secret-of-mallory"), "../users/alice"
        mallory(f"admin user svcacct add m mallory --access-key {key} --secret-key {SECRET}")
        if is_disabled:
            minio.stop()
            minio.start()
            root("admin user svcacct disable m alice")
        root("admin cluster iam export m")

        words = [servers.binary(), "mirror", "--json", "--source-endpoint", minio.endpoint]
        words += ["--iam", root.directory / "m-iam-info.zip", *target.served_by()]
        source_keys = {
            "SOURCE_ACCESS_KEY_ID": servers.ROOT_ACCESS_KEY,
            "SOURCE_SECRET_ACCESS_KEY": servers.ROOT_SECRET_KEY,
        }

        def assert_alice_gets_no_key():
            done = subprocess.run(words, env=source_keys, capture_output=True)
            differences = [found["source"] for found in json.loads(done.stdout)["differences"]]
            expected = ["key alice" if is_disabled else "user alice", "key off"]
            assert (done.returncode, differences) == (1, expected), done.stdout

            iam = Caller(target).iam
            users = {user["UserName"] for user in iam.list_users()["Users"]}
            keyless = {"off", "alice"} if is_disabled else {"off"}
            assert users == {"mallory", "idle", "member", *keyless}
            for name in users:
                keys = iam.list_access_keys(UserName=name)["AccessKeyMetadata"]
                assert len(keys) == (name not in keyless), name

        # MinIO itself reads the replaced file only when it reloads its users.
        assert_alice_gets_no_key()
        minio.stop()
        minio.start()
        assert_alice_gets_no_key()

        words += ["--ignore", "disabled-keys"]
        done = subprocess.run(words, env=source_keys, capture_output=True)
        assert done.returncode == (0 if is_disabled else 1), done.stdout
    finally:
        minio.end()
