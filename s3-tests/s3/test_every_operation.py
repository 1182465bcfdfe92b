"""Nobody can do what it was not given, by any operation of S3, IAM, STS or the admin API.

The operations come from botocore's models, which are held against the gateway's tables, and from
the server's own OpenAPI document. So a new operation is tried without a change here. The root sends
each request too, which proves that it is valid. If that fails for a new operation, add its
arguments to the examples.
"""

import pathlib
import re
import types
import uuid

import botocore.exceptions
import pytest
from botocore import xform_name

from harness import server as servers
from harness.clients import fresh_name, open_to_all
from harness.forms import form, post
from harness.iam import DENIED, OK, Caller, allow, built_in, deny, document, outcome, s3_arn, trust
from harness.model import requests_of, s3_requests
from harness.raw import Raw
from harness.snapshots import Snapshots

pytestmark = pytest.mark.slow

SOURCES = pathlib.Path(__file__).resolve().parents[2]
IAM_TABLE = SOURCES / "gateway/src/identity/operations.rs"
NOT_BUILT = (501, "NotImplemented")
# Rows of the gateway's table that boto3 does not send as S3's operations. A preflight request needs
# no permission, a watch is in test_events.py, and the other two have their own tests below.
NOT_IN_MODEL = {"IdentityServices", "PostObject", "PreflightRequest", "WatchChanges"}
# These are in test_minio_events.py.
NOT_IN_MODEL |= {"ListenBucketNotification", "ListenNotification"}
# The operations on snapshots in an order in which all succeed, each with the action that it needs,
# its bucket and its parameters. `source` has the snapshots `a` and `b`, and `k` was renamed to
# `moved` between them.
SNAPSHOT_OPERATIONS = {
    "ListSnapshots": ("snapshot:List", "source"),
    "DiffSnapshot": ("s3:ListBucketVersions", "source action=diff name=a"),
    "CreateSnapshot": ("snapshot:Create", "source action=create name=c"),
    "LinkSnapshot": ("snapshot:Link", "source action=link name=a bucket=link"),
    "PutSnapshotSchedule": ("snapshot:Schedule", "source action=schedule every=3600 keep=1"),
    "DeleteSnapshotSchedule": ("snapshot:Schedule", "source action=unschedule"),
    "BeginRollback": ("snapshot:Rollback", "source action=rollback name=a"),
    "RestoreFromSnapshot": ("snapshot:Rollback", "source action=restore name=a key=k undo=b"),
    "RemoveForRollback": ("snapshot:Rollback", "source action=remove name=a key=moved undo=b"),
    "BeginClone": ("snapshot:Clone", "source action=clone name=a bucket=clone"),
    "CloneObject": ("snapshot:Clone", "clone action=clone name=a key=k source=source"),
    "FinishClone": ("snapshot:Clone", "source action=finish-clone name=a bucket=clone"),
    "DeleteSnapshot": ("snapshot:Delete", "source action=delete name=a"),
}
# The actions whose operations need `snapshot:Read` too.
READING_ACTIONS = {"s3:ListBucketVersions", "snapshot:Link", "snapshot:Rollback", "snapshot:Clone"}


@pytest.fixture(scope="module")
def root(tmp_path_factory):
    """The root of a server for this file, because some of the calls disturb other tests."""
    server = servers.make(tmp_path_factory.mktemp("server"))
    try:
        yield Caller(server.start())
        assert server.is_alive() and "panicked" not in server.log()
    finally:
        server.end()


@pytest.fixture(scope="module")
def limited(root):
    """Callers of the first account that were given nothing that the tests ask for."""
    role = root.new_role(trust(root.arn), allow("*"), allow("admin:*"))
    user = root.new_user()
    return {
        "a user without policies": user,
        "its session": user.session(),
        "a limited session": root.assume(role, allow("s3:GetObject", s3_arn("elsewhere/*"))),
    }


@pytest.fixture(scope="module")
def strangers(root):
    return new_strangers(root)


def new_strangers(root):
    """Returns callers that may do everything in another account."""
    tenant = root.new_account()
    user = tenant.new_user(allow("*"), allow("admin:*"))
    return {"another root": tenant, "its administrator": user}


def send(client, name, arguments):
    return outcome(getattr(client, xform_name(name)), **arguments)


def answer_of(client, name, arguments):
    """Returns the answer without what differs between requests. For an error, that is its code."""
    try:
        answer = getattr(client, xform_name(name))(**arguments)
    except botocore.exceptions.ClientError as error:
        return error.response["Error"]["Code"]
    body = {"Body": answer["Body"].read()} if "Body" in answer else {}
    return {**answer, **body, "ResponseMetadata": None}


def is_read(name):
    return name.startswith(("Get", "Head", "List"))


def in_harmless_order(requests):
    """Sorts the requests so that each still finds what it names."""
    late = ("Complete", "Abort", "Remove", "Detach", "DeleteObjectTagging", "Delete")

    def rank(name):
        return next((1 + number for number, verb in enumerate(late) if name.startswith(verb)), 0)

    return sorted(requests.items(), key=lambda request: rank(request[0]))


def test_every_operation_of_s3(root, limited, strangers):
    requests = s3_requests(root)
    table = (SOURCES / "docs/reference/s3-compatibility.md").read_text()
    rows = dict(re.findall(r"^\| ([A-Z]\w+) \| ([^|]+) \|", table, re.MULTILINE))
    assert {name for name in rows if rows[name] != "no"} - set(requests) == NOT_IN_MODEL

    def state():
        return {
            name: answer_of(root.s3, name, requests[name]) for name in filter(is_read, requests)
        }

    before, answers = state(), {}
    for who, caller in {**limited, **strangers}.items():
        for name, arguments in requests.items():
            if who in strangers and name in ("CreateBucket", "ListBuckets"):
                assert caller.s3.list_buckets()["Buckets"] == []
            elif name == "DeleteObjects":
                # Either the request is refused, or each of its keys.
                answer = answer_of(caller.s3, name, arguments)
                assert answer == "AccessDenied" or answer["Errors"][0]["Code"] == "AccessDenied"
            else:
                answers[who, name] = send(caller.s3, name, arguments)[0]
    assert state() == before

    of_root = {
        name: send(root.s3, name, arguments) for name, arguments in in_harmless_order(requests)
    }
    not_built = {name for name, answer in of_root.items() if answer == NOT_BUILT}
    assert not_built & set(rows) == {name for name in requests if rows.get(name) == "no"}
    assert {name: one for name, one in of_root.items() if one[0] not in (200, 404, 409, 501)} == {}
    assert {
        (who, name): status
        for (who, name), status in answers.items()
        if status != 403 and not (status == 501 and name in not_built)
    } == {}


def test_each_operation_on_snapshots_needs_its_own_action(root, limited, strangers):
    snapshots, user = Snapshots(root, "source"), root.new_user()
    root.s3.create_bucket(Bucket="source")
    root.s3.put_object(Bucket="source", Key="k")
    snapshots.call("create", "a")
    root.s3.rename_object(Bucket="source", Key="moved", RenameSource="k")
    snapshots.call("create", "b")

    def state():
        return snapshots.call(), snapshots.diff("b"), root.s3.list_buckets()["Buckets"]

    for name, (action, request) in SNAPSHOT_OPERATIONS.items():
        bucket, *pairs = request.split()
        query, before = dict(pair.split("=") for pair in pairs), state()
        actions = [action, "snapshot:Read"] if action in READING_ACTIONS else [action]
        for who, caller in {**limited, **strangers}.items():
            assert Snapshots(caller, bucket).outcome(**query) == DENIED, (who, name)
        for missing in actions:
            root.set_policy(user, {"Effect": "Allow", "NotAction": missing, "Resource": "*"})
            assert Snapshots(user, bucket).outcome(**query) == DENIED, (missing, name)
        assert state() == before, name

        of_s3 = allow(["s3:*Object*", "s3:ListBucket", "s3:CreateBucket"])
        root.set_policy(user, of_s3, allow(actions, s3_arn("source")))
        assert Snapshots(user, bucket).outcome(**query) == OK, name


def test_no_operation_of_s3_changes_anything_through_a_link(root, strangers):
    requests = s3_requests(root)
    link = Snapshots(root, requests["GetObject"]["Bucket"]).take("a")
    del requests["CreateBucket"], requests["ListBuckets"]

    for name, arguments in requests.items():
        callers = [*strangers.values()] + [root] * (not is_read(name) and name != "DeleteBucket")
        for caller in callers:
            assert send(caller.s3, name, arguments | {"Bucket": link})[0] in (403, 501), name


def test_uploads_by_forms(root, limited, strangers):
    bucket, raw = root.new_bucket(), Raw(root.server.address)
    open_to_all(root.s3, bucket)

    def upload(caller):
        fields = caller.s3.generate_presigned_post(bucket, "new")["fields"]
        return post(raw, bucket, form(fields.items())).status

    assert {upload(caller) for caller in [*limited.values(), *strangers.values()]} == {403}
    assert (root.reads(bucket, "new")[0], upload(root)) == (404, 204)


def make_entities(root):
    """Makes an entity of each kind, and returns the examples for calls of IAM about them."""
    user, readable = root.new_user(allow("s3:GetObject")), document(allow("s3:ListBucket"))
    group = root.new_group(allow("s3:GetObject"))
    role = root.new_role(trust(root.account), allow("s3:GetObject"))
    policy = root.new_policy(allow("s3:GetObject"))
    root.iam.create_policy_version(PolicyArn=policy, PolicyDocument=readable)
    root.iam.add_user_to_group(GroupName=group, UserName=user.name)
    names = {"UserName": user.name, "GroupName": group, "RoleName": role["RoleName"]}
    for key, name in names.items():
        attach = getattr(root.iam, f"attach_{key.removesuffix('Name').lower()}_policy")
        attach(**{key: name}, PolicyArn=policy)
    provider = root.iam.create_open_id_connect_provider(
        Url=f"https://{fresh_name()}.example", ClientIDList=["app"]
    )

    trusting = document(trust("*"))
    own_keys = (
        "GetUser",
        "CreateAccessKey",
        "ListAccessKeys",
        "UpdateAccessKey",
        "DeleteAccessKey",
        *re.findall(r'"(\w+)",\s+User,\s+Verb::\w+Absent', IAM_TABLE.read_text()),
    )
    return {
        **names,
        **{name: {"UserName": user.name} for name in own_keys},
        "AccessKeyId": user.access_key,
        "AssumeRolePolicyDocument": trusting,
        "OpenIDConnectProviderArn": provider["OpenIDConnectProviderArn"],
        "PolicyArn": policy,
        "PolicyDocument": readable,
        "PolicyName": "own",
        "RoleArn": role["Arn"],
        "Status": "Inactive",
        "Url": f"https://{fresh_name()}.example",
        "VersionId": "v2",
        **{f"Create{kind}": {f"{kind}Name": fresh_name()} for kind in ("User", "Group", "Role")},
        "CreatePolicy": {"PolicyName": fresh_name()},
        "ListPolicies": {"Scope": "Local"},
        "UpdateAssumeRolePolicy": {"PolicyDocument": trusting},
        "UpdateGroup": {"NewPath": "/moved/"},
        "UpdateRole": {"Description": "changed"},
        "UpdateUser": {"NewPath": "/moved/"},
    }


def entities_and_keys(root):
    """Returns all that IAM has in the first account."""
    kinds = ("user", "group", "role", "policy", "provider")
    entities = [root.operate("GET", "iam/entities", kind=kind, max=1000) for kind in kinds]
    keys = root.operate("GET", "access-keys", max=1000)["items"]
    return entities, [{**key, "last_used_ms": None} for key in keys]


def operations_of_iam():
    return set(re.findall(r'\(\s*"(\w+)",\s+\w+,\s+Verb::', IAM_TABLE.read_text()))


def test_every_operation_of_iam(root, limited, strangers):
    requests, built = requests_of(root.iam, make_entities(root)), operations_of_iam()
    before = entities_and_keys(root)
    for who, caller in limited.items():
        for name, arguments in requests.items():
            expected = DENIED if name in built else NOT_BUILT
            assert send(caller.iam, name, arguments) == expected, (who, name)

    # Names mean the caller's own account, so others must find nothing of ours.
    for who, caller in strangers.items():
        for name in built:
            answer = answer_of(caller.iam, name, requests[name])
            assert root.account not in str(answer), (who, name)
            if not re.fullmatch(r"Create(User|Group|Role|Policy|Open.*)|List[A-Z][a-z]+s", name):
                own = ("GetAccountSummary", "ListOpenIDConnectProviders", "ListVirtualMFADevices")
                assert name in own or answer == "NoSuchEntity", (who, name)
    assert entities_and_keys(root) == before

    # These are about things that no user or role has here.
    absent = re.findall(r'"(\w+)",\s+\w+,\s+Verb::UseAbsent', IAM_TABLE.read_text())
    for name, arguments in in_harmless_order(requests):
        expected = (404,) if name in absent else (200, 409) if name in built else (501,)
        assert send(root.iam, name, arguments)[0] in expected, name


def test_each_operation_of_iam_needs_exactly_its_own_action(root):
    requests, user = requests_of(root.iam, make_entities(root)), root.new_user()
    for name, arguments in in_harmless_order(
        {name: requests[name] for name in operations_of_iam()}
    ):
        root.set_policy(user, {"Effect": "Allow", "NotAction": f"iam:{name}", "Resource": "*"})
        assert send(user.iam, name, arguments) == DENIED, name
        root.set_policy(user, allow(f"iam:{name}"))
        assert send(user.iam, name, arguments)[0] in (200, 404, 409), name


def test_every_operation_of_sts(root, limited, strangers):
    requests = requests_of(root.sts, make_entities(root))
    requests["AssumeRoleWithWebIdentity"]["RoleSessionName"] = "session"
    for name, arguments in requests.items():
        of_root = send(root.sts, name, arguments)
        for who, caller in {**limited, **strangers}.items():
            # These give nobody more than it has. Only a provider's token counts for the last one.
            if name == "GetCallerIdentity" or (name == "GetSessionToken" and not caller.token):
                expected = OK
            elif name == "AssumeRoleWithWebIdentity":
                expected = (400, "InvalidIdentityToken")
            else:
                assert of_root in (OK, NOT_BUILT), name
                expected = DENIED if of_root == OK else NOT_BUILT
            assert send(caller.sts, name, arguments) == expected, (who, name)


def example_of(schema):
    """Returns the simplest value that has a JSON schema."""
    schema = schema.get("oneOf", [schema])[0]
    if "const" in schema:
        return schema["const"]
    if schema.get("format") == "uuid":
        return str(uuid.uuid4())
    simple = {"integer": 1, "boolean": True, "array": [], "object": {}, "string": "placeholder"}
    return simple[schema["type"]]


def admin_requests(root):
    """Returns a request for each route of the admin API, by the name of its action."""
    bucket, user, tenant = root.new_bucket(), root.new_user(), root.new_account()
    attach = {"attach": {"name": "readonly", "is_built_in": True}}
    examples = {
        "access_key": user.access_key,
        "account": tenant.name,
        "action": "s3:ListAllMyBuckets",
        "address": "127.0.0.1:1",
        "bucket": bucket,
        "changes": [{"kind": "user", "name": user.name, "edits": [attach]}],
        "is_active": False,
        "key": "k",
        "name": fresh_name(),
        "nodes": ["node2"],
        "user": user.name,
        "volume": "s3v",
        "ChangeEncryptionKey": {"key": fresh_name()},
        "CheckPolicy": {"document": document(allow("s3:GetObject"))},
        "CreateAccessKey": {"is_root": True},
        "DeleteDamagedKey": {"bucket": fresh_name()},
        "DeleteVolume": {"volume": fresh_name()},
        "ImportAccessKey": {"access_key": fresh_name()},
        "PreviewLifecycle": {"rules": {"rules": []}},
        "RemoveMember": {"raft_id": 99},
        "SetAccount": {"is_suspended": True},
        "SetBucketQuota": {"bytes": 1},
        "SetDefaultReplication": {"bucket": bucket, "replication": "One"},
        "SetFailureDomain": {"domain": "rack"},
        "SetCoding": {"choice": "auto"},
        "ChangeTarget": {"name": fresh_name(), "action": "retry"},
        "SetTarget": {"name": fresh_name(), "settings": {"kind": "nats", "url": "nats://host/s"}},
    }

    requests = {}
    for path, methods in root.operate("GET", "openapi")["paths"].items():
        for method, operation in methods.items():
            if path == "/api/v1/challenge":
                continue
            name, parameters = operation["operationId"], operation.get("parameters", [])
            content = operation.get("requestBody", {}).get("content", {})
            body = content.get("application/json", {}).get("schema", {})
            schemas = {one["name"]: one["schema"] for one in parameters if one.get("required")}
            schemas |= {key: body["properties"][key] for key in body.get("required", [])}

            fields = {key: examples.get(key, example_of(schema)) for key, schema in schemas.items()}
            if "/datanodes/" in path or "/nodes/" in path:
                fields["id"] = str(uuid.uuid4())
            fields |= examples.get(name, {})
            target = path.removeprefix("/api/v1/").format(**fields)
            rest = {key: value for key, value in fields.items() if f"{{{key}}}" not in path}
            request = {"body": rest} if body else rest
            requests[name] = types.SimpleNamespace(method=method.upper(), path=target, rest=request)
    return requests


def call(caller, request):
    return caller.admin(request.method, request.path, **request.rest)


@pytest.fixture
def other_root(tmp_path):
    """The root of another server, whose rotation ends no session of the other tests."""
    server = servers.make(tmp_path)
    try:
        yield Caller(server.start())
    finally:
        server.end()


def test_every_route_of_the_admin_api(root, other_root, limited):
    requests = admin_requests(root)
    assert {"GetStatus", "ImportAccessKey", "TakeOverBucket"} < set(requests)
    powerful = root.new_user()
    root.iam.attach_user_policy(UserName=powerful.name, PolicyArn=built_in("AdministratorAccess"))
    callers = {**limited, "a user with *": powerful, "root's session": root.session()}
    # Keys of other accounts count as wrong signatures, and a key is throttled after 100 of those.
    strangers = [new_strangers(root) for _ in range(2)]

    def state():
        paths = ("accounts", "volumes", "volumes/s3v/buckets", "encryption-keys")
        is_paused = root.operate("GET", "lifecycle")["is_paused"]
        return [root.operate("GET", path) for path in paths], is_paused, entities_and_keys(root)

    before = state()
    for number, (name, request) in enumerate(requests.items()):
        for who, caller in (callers | strangers[number % 2]).items():
            assert call(caller, request).status in (401, 403), (who, name)
    assert state() == before

    # A user with only this action gets as far as the root. One with all others does not.
    user, unexpected = root.new_user(), {}
    for name, request in in_harmless_order(requests):
        root.set_policy(user, allow("admin:*"), deny(f"admin:{name}"))
        assert call(user, request).status == 403, name
        root.set_policy(user, allow(f"admin:{name}"))
        owner = other_root if name == "RotateClusterKey" else root
        answers = [call(user, request), call(owner, request)]
        if name in ("CreateJoinToken", "RotateClusterKey"):
            # These are worth the cluster key, so no policy can allow them to a user.
            assert answers.pop(0).status == 403
        for answer in answers:
            if answer.status not in (200, 404, 409) or b'"no_route"' in answer.body[:100]:
                unexpected[name] = answer
    assert unexpected == {}
