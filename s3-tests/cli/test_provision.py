"""`ferrozone provision` and `ferrozone server --provision`."""

import json
import pathlib
import re
import subprocess

import pytest

from harness import server as servers
from harness.admin import admin
from harness.authority import Authority
from harness.cluster import GATEWAY, VOTER, Cluster
from harness.iam import DENIED, OK, UNKNOWN_KEY, Caller, allow, deny, document, outcome, with_alt
from harness.waiting import wait_until

MANUAL = (pathlib.Path(__file__).parents[2] / "docs/guides/provisioning.md").read_text()
EXAMPLE, EXAMPLE_PLAN = re.findall(r"^```\w+\n(.*?)^```", MANUAL, re.MULTILINE | re.DOTALL)
SECRET, OTHER_SECRET = "the-secret-of-ci", "another-secret"
NOTHING = "Nothing to do.\n"
READ_ALL = document(allow("s3:GetObject"))

# Together with the example, this has every field and every form of a document.
REST = """
[accounts.alt]
quota = { bytes = 1234567, buckets = 3 }

[policies.reader]
description = "Reads"
path = "/team/"
document = { file = "reader.json" }

[users."bert@example.com"]
path = "/people/"
tags = { Team = "a" }
policies = ["READER"]
inline_policies.own.Version = "2012-10-17"
inline_policies.own.Statement = { Effect = "Deny", Action = "s3:PutObject", Resource = "*" }
keys = [{ access_key = "bert-1", secret_file = "secret", expires = 2099-01-31 }]

[roles.long]
max_session = "2h"
trust_policy.Statement = { Effect = "Allow", Action = "sts:AssumeRole", Principal.AWS = "*" }

[buckets.vault]
versioning = true
quota = { objects = 5 }
tags = { file = "007", "a b" = "" }
encryption = { Rule.ApplyServerSideEncryptionByDefault.SSEAlgorithm = "AES256" }
object_lock.ObjectLockEnabled = "Enabled"
object_lock.Rule.DefaultRetention = { Mode = "GOVERNANCE", Days = 30 }
lifecycle = '''
<LifecycleConfiguration><Rule><Filter/><Status>Enabled</Status>
  <NoncurrentVersionExpiration><NoncurrentDays>9</NoncurrentDays></NoncurrentVersionExpiration>
</Rule></LifecycleConfiguration>'''
policy = '''{"Version": "2012-10-17", "Statement": {"Effect": "Allow", "Action": "s3:ListBucket",
  "Principal": {"AWS": "arn:aws:iam::${account}:user/ci"},
  "Resource": "arn:aws:s3:::vault"}}'''

[buckets."www.site"]
versioning = false
public_access_block = {}
ownership_controls = { Rule.ObjectOwnership = "BucketOwnerPreferred" }
website = { IndexDocument.Suffix = "index.html" }
cors.CORSRule = [
  { AllowedMethod = ["PUT", "GET"], AllowedOrigin = "https://z.example", ID = "<&>" },
  { AllowedMethod = "GET", AllowedOrigin = "*" },
]
[buckets."www.site".policy.Statement]
Effect = "Allow"
Principal = "*"
Action = "s3:GetObject"
Resource = "arn:aws:s3:::www.site/*"
"""


class Store:
    """A server of its own, and a provisioning file beside it."""

    def __init__(self, directory, config=None):
        self.server = servers.Server(directory, config, {"CI_SECRET": SECRET})
        self.root = Caller(self.server)
        self.file = directory / "store.toml"
        (directory / "secret").write_text(OTHER_SECRET + "\n")
        (directory / "reader.json").write_text(READ_ALL)

    def run(self, *words, code=0):
        """Returns the output, or the error if the command must end with another code."""
        done = subprocess.run(
            [servers.binary(), "provision", *self.server.operated_by(), *words],
            env={"CI_SECRET": SECRET},
            capture_output=True,
            text=True,
            timeout=90,
        )
        assert done.returncode == code, (done.stdout, done.stderr)
        for secret in (SECRET, OTHER_SECRET):
            assert secret not in done.stdout + done.stderr + self.server.log()
        return done.stdout if code == 0 else done.stderr

    def plan(self, text, *words, code=0):
        self.file.write_text(text)
        return self.run("plan", str(self.file), *words, code=code)

    def apply(self, text, *words, code=0):
        self.file.write_text(text)
        return self.run("apply", str(self.file), *words, code=code)

    def start_with(self, text):
        self.file.write_text(text)
        return self.server.try_start({"FERROZONE_PROVISION": str(self.file)})


@pytest.fixture
def make_store(tmp_path):
    made = []

    def make(config=None):
        made.append(Store(tmp_path / f"store-{len(made)}", config))
        return made[-1]

    yield make
    for store in made:
        store.server.end()


@pytest.fixture
def store(make_store):
    store = make_store()
    with_alt(store.server.start())
    return store


ACCOUNT = """
[accounts."R. Reports"]
canonical_id = "reports"
email = "reports@example.org"
keys = [{ access_key = "reports-1", secret_env = "CI_SECRET" }]
"""


def test_an_account_is_declared_with_its_names_and_keys(store):
    policy = {"Principal": {"AWS": "reports"}, **allow("s3:ListBucket", "arn:aws:s3:::shared")}
    text = ACCOUNT + f"[buckets.shared]\npolicy = '{document(policy)}'\n"
    assert "+ account R. Reports\n" in store.apply(text)
    assert store.plan(text) == NOTHING
    first = Caller(store.server, "reports-1", SECRET)
    assert first.s3.list_buckets()["Owner"] == {"ID": "reports", "DisplayName": "R. Reports"}
    assert outcome(first.s3.list_objects, Bucket="shared") == OK
    by_email = store.root.new_bucket(
        ObjectOwnership="ObjectWriter", GrantRead="emailAddress=reports@example.org"
    )
    assert outcome(first.s3.list_objects, Bucket=by_email) == OK

    # It keeps its buckets under a new name. The key of another file goes only with --prune.
    own = first.new_bucket()
    renamed = ACCOUNT.replace('"R. Reports"', "Sales").replace("reports-1", "reports-2")
    renamed = 'name = "sales"\n' + renamed
    store.apply(renamed)
    # This request shows the gateway that it knows an old name.
    assert first.writes(own) == OK
    listed = first.s3.list_buckets()
    assert (listed["Owner"]["DisplayName"], listed["Buckets"][0]["Name"]) == ("Sales", own)
    assert "    - key reports-1\n" in store.apply(renamed, "--prune")
    assert first.writes(own) == UNKNOWN_KEY
    assert Caller(store.server, "reports-2", SECRET).writes(own) == OK


def test_an_account_takes_nothing_of_another(store):
    store.apply(ACCOUNT)
    first_id = store.root.s3.list_buckets()["Owner"]["ID"]
    for old, new, part in [
        ("reports-1", servers.ALT_ACCESS_KEY, "belongs to the account"),
        ("reports-1", servers.ROOT_ACCESS_KEY, "key of the server's configuration"),
        ('"R. Reports"', "ALT", "is taken by the account"),
        ("reports@example.org", "alt@example.com", "is taken by the account"),
        ('"reports"', f'"{first_id}"', "is the first account"),
    ]:
        assert part in store.apply('name = "other"\n' + ACCOUNT.replace(old, new), code=3), new
    anonymous = '[accounts.anybody]\ncanonical_id = "65a011a29cdf8ec533ec3d1ccaae921c"'
    assert "meaning of its own" in store.apply('name = "other"\n' + anonymous, code=3)
    no_id = ACCOUNT.replace('canonical_id = "reports"', "")
    assert "need a canonical_id" in store.apply(no_id, code=1)
    assert store.plan(ACCOUNT) == NOTHING


def test_a_conflict_at_the_start_does_not_lock_an_account_out(make_store):
    store = make_store()
    assert store.start_with(ACCOUNT + '[accounts.root]\ncanonical_id = "takes-a-name"\n')
    assert "applied only in part" in store.server.log()
    assert outcome(Caller(store.server, "reports-1", SECRET).s3.list_buckets) == OK


def test_policies_name_users_and_roles_of_the_same_file(store):
    text = """
        [roles.first.trust_policy.Statement]
        Effect = "Allow"
        Action = "sts:AssumeRole"
        Principal.AWS = ["IAM:user/app", "IAM:role/first", "IAM:role/second"]
        [roles.second.trust_policy.Statement]
        Effect = "Allow"
        Action = "sts:AssumeRole"
        Principal.AWS = "IAM:role/first"
        [users.app]
        [buckets.shared.policy.Statement]
        Effect = "Allow"
        Action = "s3:PutObject"
        Resource = "arn:aws:s3:::shared/*"
        Principal.AWS = "IAM:user/app"
    """.replace("IAM", "arn:aws:iam::${account}")
    assert "role first refers to" in store.apply(text.replace("[users.app]", ""), code=3)

    # The file grants the same to a user that it creates again.
    root = store.root
    for _ in range(2):
        store.apply(text)
        assert store.plan(text) == NOTHING
        app = root.new_key("app")
        first, second = (root.iam.get_role(RoleName=it)["Role"] for it in ("first", "second"))
        assert app.writes("shared") == outcome(app.assume(first).assume, second) == OK
        root.iam.delete_access_key(UserName="app", AccessKeyId=app.access_key)
        root.iam.delete_user(UserName="app")

    # An export has the id of the deleted user, and can still be changed and applied.
    exported = store.run("export")
    assert "AIDA" in exported and store.plan(exported) == NOTHING
    store.apply(exported.replace("s3:PutObject", "s3:Put*").replace("sts:AssumeRole", "sts:*"))


def test_the_example_of_the_manual(store):
    empty = store.run("export")
    plan = store.plan(EXAMPLE)
    assert set(EXAMPLE_PLAN.splitlines()) <= set(plan.splitlines()), plan
    assert len(json.loads(store.plan(EXAMPLE, "--json"))["changes"]) == 6
    store.plan(EXAMPLE, "--check", code=10)
    assert store.run("export") == empty

    assert store.apply(EXAMPLE) == plan + "Done.\n"
    assert store.plan(EXAMPLE, "--check", "--prune") == store.apply(EXAMPLE) == NOTHING

    ci = Caller(store.server, "ci-1", SECRET)
    assert (ci.writes("builds", "nightly/1"), ci.writes("builds", "release/1")) == (OK, DENIED)
    trust = store.root.iam.get_role(RoleName="release")["Role"]["AssumeRolePolicyDocument"]
    assert f"::{ci.account}:" in trust["Statement"]["Principal"]["Federated"]

    changed = EXAMPLE.replace('"read", "write"', '"read"').replace("Days = 30", "Days = 7")
    assert store.apply(changed).startswith(
        "~ user ci\n"
        "    - may list, read and write s3://builds/nightly/*\n"
        "    + may list and read s3://builds/nightly/*\n"
        "~ bucket builds\n"
    )
    assert ci.writes("builds", "nightly/2") == DENIED
    [rule] = store.root.s3.get_bucket_lifecycle_configuration(Bucket="builds")["Rules"]
    assert (rule["Filter"], rule["Expiration"]) == ({"Prefix": "nightly/"}, {"Days": 7})


@pytest.mark.slow
def test_every_field_arrives_and_is_exported(store, make_store):
    store.apply(EXAMPLE + REST)
    assert store.plan(EXAMPLE + REST, "--prune") == NOTHING

    s3, iam = store.root.s3, store.root.iam
    written = s3.put_object(Bucket="vault", Key="k", Body=b"x")
    assert written["ServerSideEncryption"] == "AES256"
    assert s3.head_object(Bucket="vault", Key="k")["ObjectLockMode"] == "GOVERNANCE"
    tags = s3.get_bucket_tagging(Bucket="vault")["TagSet"]
    assert {tag["Key"]: tag["Value"] for tag in tags} == {"file": "007", "a b": ""}
    rules = s3.get_bucket_cors(Bucket="www.site")["CORSRules"]
    assert [(rule.get("ID"), rule["AllowedMethods"]) for rule in rules] == [
        ("<&>", ["PUT", "GET"]),
        (None, ["GET"]),
    ]
    assert s3.get_bucket_policy_status(Bucket="www.site")["PolicyStatus"]["IsPublic"]
    assert outcome(Caller(store.server, "ci-1", SECRET).s3.list_objects, Bucket="vault") == OK
    bert = Caller(store.server, "bert-1", OTHER_SECRET)
    assert bert.arn.endswith(":user/people/bert@example.com") and bert.reads("vault") == OK
    assert iam.get_role(RoleName="long")["Role"]["MaxSessionDuration"] == 7200
    quota = json.loads(admin(store.server, "account", "show", "alt", "--json"))["quota"]
    assert quota == {"bytes": 1234567, "buckets": 3}

    # The export also has what was made in other ways.
    s3.delete_public_access_block(Bucket="builds")
    s3.put_bucket_versioning(Bucket="builds", VersioningConfiguration={"Status": "Suspended"})
    exported = store.run("export")
    assert store.plan(exported, "--prune") == NOTHING
    assert 'grants = [{ allow = ["read", "write"], bucket = "builds"' in exported

    # With secrets for its keys, it makes the same store on another server.
    other = make_store()
    other.server.start()
    assert "needs secret_file or secret_env" in other.apply(exported, code=3)
    other.apply(exported.replace("{ access_key", '{ secret_env = "CI_SECRET", access_key'))
    assert other.run("export") == exported.replace("versioning = false\n", "")


def test_only_prune_removes_what_another_file_declares_and_never_data(store):
    store.apply(EXAMPLE + REST + "[buckets.versions]\nversioning = true\n[buckets.upload]\n")
    s3, ci = store.root.s3, Caller(store.server, "ci-1", SECRET)
    s3.put_object(Bucket="www.site", Key="k", Body=b"")
    s3.put_object(Bucket="versions", Key="k", Body=b"x")
    s3.delete_object(Bucket="versions", Key="k")
    s3.create_multipart_upload(Bucket="upload", Key="k")
    alt = Caller(store.server, servers.ALT_ACCESS_KEY, servers.ALT_SECRET_KEY)
    alt.s3.create_bucket(Bucket="of-alt")

    little = 'name = "little"\n[buckets.builds]\n[users.ci]\n'
    assert store.apply(little).endswith(NOTHING)
    assert ci.writes("builds", "nightly/1") == OK

    said = store.apply(little, "--prune")
    assert "- bucket vault\n" in said and "    - key ci-1\n" in said
    assert re.findall(r"The bucket (\S+) is not in", said) == ["upload", "versions", "www.site"]
    assert ci.writes("builds", "nightly/1") == UNKNOWN_KEY
    assert outcome(alt.s3.head_bucket, Bucket="of-alt") == OK

    exported = store.run("export")
    assert re.findall(r"^\[(.*)\]$", exported, re.MULTILINE) == [
        "accounts.alt",
        *(f"buckets.{name}" for name in ["builds", "upload", "versions", '"www.site"']),
        "users.ci",
    ]
    builds = exported.split("[buckets.builds]\n")[1].split("\n\n")[0]
    fields = [line.split()[0] for line in builds.splitlines()]
    assert fields == ["versioning", "ownership_controls", "public_access_block"]


def test_prune_keeps_a_bucket_that_a_grant_names(store):
    store.root.s3.create_bucket(Bucket="granted")
    store.apply("[users.ci]\ngrants = [{ allow = ['write'], bucket = 'granted' }]", "--prune")
    assert outcome(store.root.s3.head_bucket, Bucket="granted") == OK


def test_a_grant_gives_nothing_to_the_account_that_has_taken_its_name(store):
    tenant = store.root.new_account()
    tenant.s3.create_bucket(Bucket="granted")
    bait = allow("s3:*", "arn:aws:s3:::granted/*", Principal={"AWS": store.root.account})
    tenant.s3.put_bucket_policy(Bucket="granted", Policy=document(bait))

    said = store.apply(
        "[users.ci]\ngrants = [{ allow = ['write'], bucket = 'granted' }]\n"
        "keys = [{ access_key = 'ci-1', secret_env = 'CI_SECRET' }]"
    )
    assert Caller(store.server, "ci-1", SECRET).writes("granted") == DENIED
    assert "The bucket granted belongs to another account" in said


def test_neither_the_old_nor_the_new_policy_stops_another_change(store):
    def text(tag, denied):
        policy = document(deny(denied, "arn:aws:s3:::bbb", Principal="*"))
        return f"[buckets.bbb]\ntags = {{ a = '{tag}' }}\npolicy = '{policy}'\n"

    store.apply(text("1", "s3:PutBucketTagging"))
    second = text("2", "s3:PutBucketWebsite") + "website = { IndexDocument.Suffix = 'i' }"
    store.apply(second)
    assert store.plan(second) == NOTHING


def guarded_bucket(tag, denied):
    resources = ["arn:aws:s3:::bbb", "arn:aws:s3:::bbb/*"]
    policy = document(deny(denied, resources, Principal="*"))
    return f"[buckets.bbb]\ntags = {{ a = '{tag}' }}\npolicy = '{policy}'\n"


def test_settings_that_cannot_be_read_are_written(store):
    def tag():
        store.root.s3.delete_bucket_policy(Bucket="bbb")
        return store.root.s3.get_bucket_tagging(Bucket="bbb")["TagSet"][0]["Value"]

    store.apply(guarded_bucket("1", "s3:Get*"))
    assert "forbids reading: versioning" in store.run("export")
    second = guarded_bucket("2", "s3:Get*")
    said = store.apply(second)
    assert "forbids reading these settings" in said and said.endswith(NOTHING)
    store.plan(second, "--check", code=10)
    store.apply(second, "--prune", code=10)
    store.apply(second + "versioning = false", code=10)
    assert tag() == "2"

    # Only the new policy allows this one.
    store.apply(guarded_bucket("2", "s3:*"))
    assert "AccessDenied" in store.apply(guarded_bucket("3", "s3:*"), code=10)
    store.apply(guarded_bucket("3", "s3:Get*"))
    assert tag() == "3"


@pytest.mark.parametrize("denied", ["s3:*", "s3:PutBucketTagging"])
def test_a_policy_does_not_stop_the_start(make_store, denied):
    store = make_store()
    assert store.start_with(guarded_bucket("1", denied))
    store.server.stop()

    assert store.start_with(guarded_bucket("2", denied) + "[buckets.ccc]\n[users.later]")
    assert "applied only in part" in store.server.log()
    store.root.s3.head_bucket(Bucket="ccc")
    store.root.iam.get_user(UserName="later")


@pytest.mark.parametrize("hidden", ["s3:Get*", "s3:GetBucketVersioning"])
def test_nor_does_a_setting_that_needs_a_forbidden_one(make_store, hidden):
    store = make_store()
    guarded = guarded_bucket("1", [hidden, "s3:PutBucketVersioning"])
    assert store.start_with(guarded)
    store.server.stop()

    locked = guarded + "versioning = true\nobject_lock.ObjectLockEnabled = 'Enabled'"
    assert store.start_with(locked)
    assert "InvalidBucketState" in store.server.log()


def bucket_policy(principal):
    statement = allow("s3:GetObject", "arn:aws:s3:::bbb/*", Principal=principal)
    return f"[buckets.bbb]\npolicy = '{document(statement)}'"


def user_with_key(user, access_key, secret='secret_file = "secret"'):
    return f'[users.{user}]\nkeys = [{{ access_key = "{access_key}", {secret} }}]\n'


FAULTS = [
    (f"[users.u]\nsecret = {SECRET}", "line 4"),
    (user_with_key("u", "kkk", f'secret = "{SECRET}"'), "unknown field `secret`"),
    (f'[users.u]\nkeys = "kkk:{SECRET}"', "users.u"),
    (user_with_key("u", "kkk", 'secret_env = "UNSET"'), "UNSET is not set"),
    (user_with_key("u", "k/k"), "An access key must have"),
    (user_with_key("u", "kkk") + user_with_key("v", "kkk"), "declared twice"),
    ("[user.u]", "user is not a known field"),
    ("[groups.g]\nkeys = []", "keys is not a known field"),
    ("[users.u]\n[users.U]", "names are case-insensitive"),
    ('[users."a b"]', "name is invalid"),
    ("[users.u]\ngroups = ['nobody']", "group nobody"),
    ("[users.u]\npolicies = ['nothing']", "policy nothing"),
    ("[users.u]\ngrants = [{ allow = [], bucket = 'bbb' }]", "allows nothing"),
    (f"[policies.ReadOnly]\ndocument = '{READ_ALL}'", "built-in"),
    (f"[policies.p]\ndocument = '{READ_ALL.replace('Allow', 'Permit')}'", "policies.p: document"),
    (f"[policies.p]\ndocument = '{READ_ALL + ' ' * 17000}'", "limit"),
    ("[roles.r]", "needs a trust policy"),
    ("[buckets.B]", "buckets.B"),
    ("[buckets.bbb]\ncors = { CORSRule.AllowedOrigin = '*' }", "AllowedMethod"),
    ("[buckets.bbb]\nlifecycle = { file = 'missing.xml' }", "missing.xml"),
    ("[buckets.bbb]\nobject_lock.ObjectLockEnabled = 'Enabled'", "needs versioning"),
    ("[buckets.bbb]\nobject_lock = { ObjectLockEnabled = 'Enabled', Rules = {} }", "Rules"),
]
CONFLICTS = [
    (user_with_key("u", "ci-1"), "belongs to ci"),
    (user_with_key("u", "of-alt"), "belongs to the account"),
    (user_with_key("u", servers.ROOT_ACCESS_KEY), "configuration"),
    ("[users.CI]", "exists as ci"),
    ("[accounts.nobody]\nquota = {}", "no account nobody"),
    ("[accounts.root]\nquota = { buckets = 2 }", "quota allows 2"),
    ("[buckets.of-alt]", "another account"),
    ("[buckets.locked]\nversioning = false", "object lock"),
    (bucket_policy("*"), "is public"),
    (bucket_policy({"AWS": "arn:aws:iam::${account}:user/nobody"}), "user/nobody"),
]


def test_a_faulty_file_changes_nothing_and_a_conflict_only_the_rest(store):
    store.apply(EXAMPLE)
    store.root.s3.create_bucket(Bucket="locked", ObjectLockEnabledForBucket=True)
    alt = Caller(store.server, servers.ALT_ACCESS_KEY, servers.ALT_SECRET_KEY)
    alt.s3.create_bucket(Bucket="of-alt")
    secret = str(store.file.with_name("secret"))
    admin(store.server, *"key import of-alt --account alt --user u --secret-file".split(), secret)
    admin(store.server, "key", "disable", "of-alt", "--account", "alt")
    before = store.run("export")

    good = "[groups.a-good-one]\n[buckets.a-good-one]\n"
    for text, reason in FAULTS:
        assert reason in store.apply(good + text, code=1), text
    assert "use S3 at" in store.apply("[groups.g]", "--endpoint", store.server.admin, code=4)
    assert store.run("export") == before

    for number, (text, reason) in enumerate(CONFLICTS):
        good = f'name = "other"\n[buckets.good-{number}]\n'
        assert reason in store.apply(good + text, code=3), text
        if "quota allows" not in reason:
            store.root.s3.head_bucket(Bucket=f"good-{number}")
    assert Caller(store.server, "ci-1", SECRET).writes("builds", "nightly/1") == OK


def test_what_an_operator_has_stopped_stays_stopped(store):
    store.apply(EXAMPLE)
    admin(store.server, "key", "disable", "ci-1")
    admin(store.server, "bucket", "block", "builds")
    said = store.apply(EXAMPLE)
    assert "stays disabled" in said and "is blocked" in said and said.endswith(NOTHING)
    exported = store.run("export")
    assert store.plan('name = "copy"\n' + exported, "--prune").endswith(NOTHING)
    assert "its settings cannot be withdrawn" in store.plan(exported, code=3)


def test_a_server_is_provisioned_before_it_is_ready(make_store):
    store = make_store()
    assert not store.start_with(EXAMPLE + "[users.u]\ngroups = ['nobody']")
    assert store.server.process.returncode == 78 and "group nobody" in store.server.log()
    assert not store.server.data.exists()

    assert store.start_with(EXAMPLE)
    assert Caller(store.server, "ci-1", SECRET).writes("builds", "nightly/1") == OK
    store.server.stop()
    assert store.start_with(EXAMPLE)
    store.server.stop()
    assert store.server.log().count(" provisioned") == 6

    # The store serves in spite of a conflict.
    assert store.start_with(EXAMPLE + user_with_key("u", servers.ROOT_ACCESS_KEY))
    assert store.server.log().count("applied only in part") == 1
    assert Caller(store.server, "ci-1", SECRET).writes("builds", "nightly/2") == OK

    # What an IAM user has changed cannot get admin actions, and no plan foresees that.
    store.root.new_user(allow("iam:*")).iam.create_user(UserName="monitor")
    store.server.stop()
    assert store.start_with("[users.monitor]\npolicies = ['admin-monitoring']")
    assert store.server.log().count("applied only in part") == 2
    store.server.check_log(["applied only in part"])


def test_a_server_provisions_itself_over_tls(make_store, tmp_path):
    # The server is not told about the authority of its certificate.
    authority = Authority(tmp_path)
    tls = {"certificate": str(authority.certificate), "key": str(authority.key)}
    store = make_store({"s3": tls, "admin": tls})
    store.file.write_text(EXAMPLE)
    server = store.server.launch({"FERROZONE_PROVISION": str(store.file)})
    wait_until("the start", lambda: " serving" in server.log() or not server.is_alive())
    assert store.plan(EXAMPLE, "--ca", str(authority.ca)) == NOTHING, server.log()


@pytest.mark.slow
def test_gateways_that_start_together_apply_the_same_file(tmp_path):
    file = tmp_path / "store.toml"
    file.write_text(EXAMPLE + "".join(user_with_key(f"u{n}", f"key{n}") for n in range(5)))
    (tmp_path / "secret").write_text(OTHER_SECRET)
    with Cluster(tmp_path / "cluster", roles=[VOTER, GATEWAY]) as cluster:
        cluster.join(3, GATEWAY, {"FERROZONE_PROVISION": str(file), "CI_SECRET": SECRET})
        assert Caller(cluster, "key4", OTHER_SECRET).arn.endswith("/u4")
        assert Caller(cluster, "ci-1", SECRET).writes("builds", "nightly/1") == OK


def test_a_schedule_of_snapshots_is_removed_only_by_false(make_store):
    store = make_store()
    store.server.start({"FERROZONE_OM__NEW_BUCKET_SNAPSHOTS": "1h:2"})
    declared = "[buckets.photos]\nsnapshots = {}".format
    store.apply(declared("false"))
    assert "snapshots" not in store.run("export")

    store.apply(declared('{ every = "24h", keep = 7 }'))
    exported = store.run("export")
    assert 'snapshots = { every = "1d", keep = 7 }' in exported
    assert store.plan(exported) == store.plan("[buckets.photos]", "--prune") == NOTHING
    assert "keep 1 to" in store.plan(declared('{ every = "1d", keep = 0 }'), code=1)
    assert "or false" in store.plan(declared("true"), code=1)

    store.apply(declared("false"))
    assert "snapshots" not in store.run("export")
