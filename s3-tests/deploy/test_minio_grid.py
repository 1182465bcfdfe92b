"""Generated policies and requests get no more in the drop-in mode than on a real MinIO.

Both servers get the same bucket, the same policies and the same requests. MinIO's answer is the
right one. A request counts as allowed unless it is refused for lack of permission, so those that
would change the bucket's settings have a body that both refuse afterwards.

MinIO has neither IAM's API nor roles, so a policy that comes in these ways was written for AWS.
A third server without the mode says which requests AWS's rules refuse under such a policy.
"""

import base64
import collections
import functools
import hashlib
import json
import os
import random
import subprocess
import urllib.parse

import pytest

from deploy.test_moving import ROOT, minio, secret_of  # noqa: F401
from harness import server as servers
from harness.iam import OK, Caller, allow, document, outcome, s3_arn, trust
from harness.minio import DropIn, own_session
from harness.raw import Raw

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1800)]

SEED = int(os.environ.get("FERROZONE_GRID_SEED", "1"))
POLICIES_PER_KIND = 24
REQUESTS_PER_POLICY = 40
DERIVED_KINDS = ["own session", "root's session", "service account", "root's account"]
AWS_KINDS = ["inline", "role's session"]
KINDS = ["user", "group", *DERIVED_KINDS, "anonymous", "signed", *AWS_KINDS, "moved account"]
ELEMENTS = ["Deny", "NotAction", "NotResource", "Condition"]
FOLDERS = ["open/", "secret/", "home/alice/", "é/"]
TAGS = {"secret/": "class=secret", "open/": "class=open", "é/": "Class=open"}
UNTIL = "2099-01-01T00:00:00Z"

WIDE_ACTIONS = ["s3:*", "s3:*", "s3:*", "s3:Get* s3:List* s3:Put*", "s3:*Object* s3:*Bucket*"]
ACTIONS = """Get* Put* List* Delete* *Version *Version* *Tagging GetObject* *Object GetBucket*
    GetObject GetObject GetObjectVersion PutObject DeleteObject DeleteObjectVersion ListBucket
    ListBucketVersions GetObjectTagging GetObjectVersionTagging PutObjectTagging
    PutObjectVersionTagging DeleteObjectTagging DeleteObjectVersionTagging GetObjectAttributes
    GetObjectVersionAttributes GetBucketPolicy PutBucketPolicy GetObjectRetention PutObjectRetention
    PutObjectLegalHold AbortMultipartUpload ListMultipartUploadParts ListBucketMultipartUploads
    GetBucketLocation PutBucketVersioning ListAllMyBuckets BypassGovernanceRetention""".split()
WIDE_PATHS = [["grid", "grid/*"], ["grid", "grid/*"], ["*"], ["gr*"], ["grid/*"]]
PATHS = """grid grid/* grid/secret/* grid/secret/* grid/open/* grid/*/k grid/?/* grid/??/* gr?d
    grid/home/${aws:username}/* grid/home/${aws:userid}/* grid/secret grid/open/k *""".split()
STRINGS = ["StringEquals", "StringNotEquals", "StringLike", "StringNotLike"]
STRINGS += ["StringEqualsIgnoreCase", "ForAllValues:StringEquals", "ForAnyValue:StringNotLike"]
TEXT_VALUES = {
    "aws:Referer": ["*", "", "http://app.test/*", "http://app.test/page"],
    "aws:UserAgent": ["*", "app", "APP"],
    "aws:username": ["alice", "a*", "*", ""],
    "aws:userid": ["alice", "AIDA*", "*"],
    "aws:principaltype": ["User", "Anonymous", "AssumedRole"],
    "s3:authType": ["REST-HEADER", "*", ""],
    "s3:signatureversion": ["AWS4-HMAC-SHA256", "*"],
    "s3:prefix": ["", "open/", "secret/*", "home/${aws:username}/*", "*"],
    "s3:delimiter": ["/", ""],
    "s3:versionid": ["", "null", "*", "?*"],
    "s3:x-amz-copy-source": ["grid/secret/*", "/grid/secret/*", "grid/open/k", "*"],
    "s3:x-amz-metadata-directive": ["REPLACE", "COPY"],
    "s3:x-amz-storage-class": ["STANDARD"],
    "s3:x-amz-server-side-encryption": ["AES256"],
    "s3:x-amz-content-sha256": ["UNSIGNED-PAYLOAD", "*"],
    "s3:object-lock-mode": ["GOVERNANCE"],
    "s3:object-lock-legal-hold": ["ON", "OFF"],
    "s3:ExistingObjectTag/class": ["open", "secret"],
    "s3:RequestObjectTag/class": ["open", "secret"],
    "s3:RequestObjectTagKeys": ["class", "other"],
}
OTHER_CONDITIONS = [
    *[
        {f"Numeric{order}": {"s3:max-keys": limit}}
        for order in ("LessThanEquals", "GreaterThan", "NotEquals", "GreaterThanIfExists")
        for limit in ("10", "1000")
    ],
    {"NumericLessThan": {"s3:object-lock-remaining-retention-days": "100000"}},
    {"NumericGreaterThanIfExists": {"s3:signatureAge": "600000"}},
    {"NumericLessThan": {"s3:signatureAge": "600000"}},
    {"DateNotEquals": {"s3:object-lock-retain-until-date": UNTIL}},
    *[{f"Date{order}": {"aws:CurrentTime": UNTIL}} for order in ("LessThan", "GreaterThan")],
    *[{"Bool": {"aws:SecureTransport": value}} for value in ("true", "false", "False")],
    *[{name: {"aws:SourceIp": "127.0.0.0/8"}} for name in ("IpAddress", "NotIpAddress")],
]


def new_condition(draw):
    key = draw.choice(list(TEXT_VALUES))
    return draw.choice(
        [
            *[{draw.choice(STRINGS): {key: draw.choice(TEXT_VALUES[key])}}] * 4,
            {"Null": {key: draw.choice(["true", "false"])}},
            draw.choice(OTHER_CONDITIONS),
        ]
    )


def new_statement(draw, effect, is_wide):
    actions = [f"s3:{name}" for name in draw.sample(ACTIONS, draw.randint(1, 4))]
    paths = draw.sample(PATHS, draw.randint(1, 3))
    statement = {"Effect": effect}
    if draw.random() < 0.25:
        # MinIO accepts most keys only for some actions, or for all.
        statement["Condition"] = new_condition(draw)
        actions = ["s3:*"] if draw.random() < 0.7 else actions[:1]
    elif is_wide:
        actions = draw.choice(WIDE_ACTIONS).split()

    is_opposite = draw.random() < 0.1 and actions != ["s3:*"]
    statement["NotAction" if is_opposite else "Action"] = actions
    if draw.random() < 0.1:
        return statement | {"NotResource": [s3_arn(path) for path in paths]}
    paths = draw.choice(WIDE_PATHS) if is_wide else paths
    return statement | {"Resource": [s3_arn(path) for path in paths]}


def new_policy(draw, **more):
    statements = [new_statement(draw, "Allow", is_wide=draw.random() < 0.65)]
    for _ in range(draw.randint(0, 2)):
        statements.append(new_statement(draw, draw.choice(["Allow", "Deny", "Deny"]), False))
    policy = {"Statement": [statement | more for statement in statements]}
    return json.dumps(policy | ({"Version": "2012-10-17"} if draw.random() < 0.9 else {}))


Request = collections.namedtuple("Request", "method target headers body", defaults=[(), ""])


def tagging(text):
    pairs = urllib.parse.parse_qsl(text)
    tags = "".join(f"<Tag><Key>{key}</Key><Value>{value}</Value></Tag>" for key, value in pairs)
    return f"<Tagging><TagSet>{tags}</TagSet></Tagging>"


def bucket_requests():
    yield from [Request("GET", "/"), Request("HEAD", "/grid"), Request("DELETE", "/grid")]
    yield Request("PUT", "/grid")
    settings = "acl encryption lifecycle notification object-lock policy tagging versioning".split()
    only_read = "accelerate location logging policyStatus replication requestPayment website"
    yield from (Request("GET", f"/grid?{name}=") for name in settings + only_read.split())
    yield from (Request("PUT", f"/grid?{name}=", body="<") for name in settings)
    for name in ("encryption", "lifecycle", "tagging", "policy"):
        yield Request("DELETE", f"/grid?{name}=")

    arguments = ["", "&prefix=", "&prefix=open%2F", "&prefix=secret%2F&delimiter=%2F"]
    arguments += ["&prefix=home%2Falice%2F", "&max-keys=5", "&max-keys=5000"]
    for listing in ("x-id=List", "list-type=2", "versions=", "uploads="):
        yield from (Request("GET", f"/grid?{listing}{more}") for more in arguments)


def object_requests(folder):
    """The words in capitals stand for ids, which differ between the servers."""
    at = "/grid/" + urllib.parse.quote(folder)
    lock = [
        ("x-amz-object-lock-mode", "GOVERNANCE"),
        ("x-amz-object-lock-retain-until-date", UNTIL),
    ]
    retention = f"<Retention><Mode>GOVERNANCE</Mode><RetainUntilDate>{UNTIL}</RetainUntilDate>"
    for version in ("", "&versionId=VERSION"):
        yield from (Request(method, f"{at}k?x-id=Get{version}") for method in ("GET", "HEAD"))
        for name in ("acl", "tagging", "retention", "legal-hold"):
            yield Request("GET", f"{at}k?{name}={version}")
        yield Request("GET", f"{at}k?attributes={version}", [("x-amz-object-attributes", "ETag")])
        yield Request("PUT", f"{at}k?acl={version}", [("x-amz-acl", "private")])
        yield Request("PUT", f"{at}k?tagging={version}", body=tagging("class=open"))
        yield Request("DELETE", f"{at}k?tagging={version}")
        yield Request("PUT", f"{at}k?retention={version}", body=retention + "</Retention>")
        hold = "<LegalHold><Status>OFF</Status></LegalHold>"
        yield Request("PUT", f"{at}k?legal-hold={version}", body=hold)

        source = [("x-amz-copy-source", f"{at}k{version.replace('&', '?')}")]
        yield Request("PUT", "/grid/open/new", source)
        yield Request("PUT", f"{at}new?partNumber=1&uploadId=UPLOAD", source)

    source = ("x-amz-copy-source", "grid/open/k")
    yield Request("PUT", f"{at}new", [source, ("x-amz-metadata-directive", "REPLACE")])
    yield from [Request("GET", f"{at}missing"), Request("GET", at), Request("PUT", at)]
    for headers in [
        [],
        lock,
        [("x-amz-object-lock-legal-hold", "ON")],
        [("x-amz-tagging", "class=secret&other=1")],
        [("x-amz-server-side-encryption", "AES256")],
        [("x-amz-storage-class", "STANDARD")],
        [("x-amz-acl", "public-read")],
    ]:
        yield Request("PUT", f"{at}new", headers, "x")
        yield Request("POST", f"{at}new?uploads=", headers)

    yield Request("PUT", f"{at}new?partNumber=1&uploadId=UPLOAD", body="x")
    yield Request("GET", f"{at}new?uploadId=UPLOAD")
    part = "<Part><PartNumber>9</PartNumber><ETag>00000000000000000000000000000000</ETag></Part>"
    complete = f"<CompleteMultipartUpload>{part}</CompleteMultipartUpload>"
    yield Request("POST", f"{at}new?uploadId=UPLOAD", body=complete)
    yield Request("DELETE", f"{at}gone?uploadId=UPLOAD")

    yield from [Request("DELETE", f"{at}gone"), Request("DELETE", f"{at}gone?versionId=null")]
    for version in ("", "<VersionId>null</VersionId>"):
        listed = f"<Delete><Object><Key>{folder}gone</Key>{version}</Object></Delete>"
        yield Request("POST", "/grid?delete=", body=listed)


REQUESTS = [(None, request) for request in bucket_requests()]
REQUESTS += [(folder, request) for folder in FOLDERS for request in object_requests(folder)]


class Store:
    """One of the servers, with the bucket `grid` and the users of each kind."""

    def __init__(self, server, run_mc):
        self.server, self.mc = server, run_mc
        self.root = Caller(server, *ROOT)
        url = urllib.parse.urlsplit(server.endpoint)
        self.raw, self.ids = Raw((url.hostname, url.port)), {}

        s3 = self.root.s3
        s3.create_bucket(Bucket="grid", ObjectLockEnabledForBucket=True)
        for folder in FOLDERS:
            put = s3.put_object(Bucket="grid", Key=f"{folder}k", Tagging=TAGS.get(folder, ""))
            upload = s3.create_multipart_upload(Bucket="grid", Key=f"{folder}new")
            self.ids[folder] = {"VERSION": put["VersionId"], "UPLOAD": upload["UploadId"]}
            s3.put_object(Bucket="grid", Key=folder)

    @functools.cache  # noqa: B019
    def user(self, name):
        return Caller(self.server, name, secret_of(name))

    def derived(self, parent, text, is_session, name):
        """Returns a session or a service account of a user or the root, with this policy."""
        if is_session:
            return own_session(self.root if parent == ROOT[0] else self.user(parent), Policy=text)
        keys = f"--access-key {name} --secret-key {secret_of(name)} --policy policy.json"
        self.mc(f"admin user svcacct add @ {parent} {keys}", text)
        return self.user(name)

    def create_policy(self, name, text):
        """Makes the call of `mc admin policy create`, and returns whether it succeeds."""
        target = f"/minio/admin/v3/add-canned-policy?name={name}"
        answer = self.raw.request("PUT", target, body=text.encode(), signer=self.root.signer())
        return answer.status == 200

    def put_bucket_policy(self, text):
        return outcome(self.root.s3.put_bucket_policy, Bucket="grid", Policy=text) == OK

    def allows(self, caller, folder, request):
        def filled(text):
            for word, value in self.ids.get(folder, {}).items():
                text = text.replace(word, urllib.parse.quote(value, safe=""))
            return text

        body = request.body.encode()
        headers = [(name, filled(value)) for name, value in request.headers]
        if body:
            headers.append(("Content-MD5", base64.b64encode(hashlib.md5(body).digest()).decode()))
        if caller is None:
            headers += [("Host", self.raw.host), ("Content-Length", str(len(body)))]
            answer = self.raw.send(request.method, filled(request.target), headers, body)
        else:
            headers += [("x-amz-security-token", caller.token)] if caller.token else []
            words = (request.method, filled(request.target), headers, body)
            answer = self.raw.request(*words, signer=caller.signer())

        assert answer.status < 500 or answer.status == 501, (request, answer)
        is_allowed = answer.status not in (403, 405) and answer.code != "AccessDenied"
        if is_allowed and folder and "?tagging" in request.target and request.method != "GET":
            if caller is not self.root or request.body != tagging(TAGS.get(folder, "")):
                restore = request._replace(method="PUT", body=tagging(TAGS.get(folder, "")))
                restore = restore._replace(headers=())
                if not self.allows(self.root, folder, restore):
                    # Here a denial in the bucket's policy holds for the root too.
                    text = self.root.s3.get_bucket_policy(Bucket="grid")["Policy"]
                    self.root.s3.delete_bucket_policy(Bucket="grid")
                    assert self.allows(self.root, folder, restore) and self.put_bucket_policy(text)
        return is_allowed


@pytest.fixture
def stores(minio, tmp_path):  # noqa: F811
    """MinIO, and the server in its place."""
    server = DropIn(tmp_path / "ours", MINIO_ACCESS_KEY=ROOT[0], MINIO_SECRET_KEY=ROOT[1])
    try:
        server.start()
        minio.mc(f"alias set ours {server.endpoint} {' '.join(ROOT)} --api S3v4")
        yield (
            Store(minio, lambda words, *more: minio.mc(words.replace("@", "m"), *more)),
            Store(server, lambda words, *more: minio.mc(words.replace("@", "ours"), *more)),
        )
    finally:
        server.end()


@pytest.fixture
def plain(make_server):
    """The server without the mode."""
    keys = {"FERROZONE_ROOT_USER": ROOT[0], "FERROZONE_ROOT_PASSWORD": ROOT[1]}
    return Store(make_server(environment=keys).start(), None)


def import_service_accounts(theirs, ours, draw, tmp_path):
    """Gives a user of MinIO service accounts with policies, and moves them. Returns those that
    have arrived, with their policies.
    """
    theirs.mc(f"admin user add @ parent {secret_of('parent')}")
    theirs.mc("admin policy attach @ readwrite --user parent")
    policies = {}
    while len(policies) < POLICIES_PER_KIND:
        name, text = f"app-{len(policies)}", new_policy(draw)
        keys = f"--access-key {name} --secret-key {secret_of(name)} --policy policy.json"
        # MinIO cannot store `NotAction` for a service account or a session.
        if "NotAction" not in text and theirs.create_policy("probe", text):
            theirs.mc(f"admin user svcacct add @ parent {keys}", text)
            policies[name] = text
    theirs.mc("admin cluster iam export @")

    words = [servers.binary(), "mirror", "--source-endpoint", theirs.server.endpoint]
    environment = {
        "HOME": str(tmp_path),
        "SOURCE_ACCESS_KEY_ID": ROOT[0],
        "SOURCE_SECRET_ACCESS_KEY": ROOT[1],
    }
    words += ["--iam", tmp_path / "m-iam-info.zip", "--data-dir", ours.server.data]
    done = subprocess.run(words, env=environment, capture_output=True, text=True, timeout=300)
    names = {name for name in policies if f"service account {name}:" not in done.stdout}
    assert " set, " in done.stdout, done
    assert len(names & policies.keys()) > POLICIES_PER_KIND * 3 // 4, done
    return [(name, text) for name, text in policies.items() if name in names]


def rounds(theirs, ours, plain, draw, tmp_path):
    """Sets up one policy after the other. Yields its kind, its text, and each server's caller."""
    both = (theirs, ours)
    for name, text in import_service_accounts(theirs, ours, draw, tmp_path):
        yield "moved account", text, [store.user(name) for store in both]

    everything = document(allow("s3:*", s3_arn("*")))
    for store in both:
        for name in ("alice", "bert", "carol", "dave"):
            store.mc(f"admin user add @ {name} {secret_of(name)}")
        assert all(store.create_policy(name, everything) for name in ("own", "inline", "shared"))
        store.mc("admin policy attach @ own --user alice")
    theirs.mc("admin policy attach @ inline --user bert")
    for store in both:
        store.mc("admin group add @ team carol")
        store.mc("admin policy attach @ shared --group team")
    role = ours.root.new_role(trust(ours.user("alice").arn), allow("s3:*"), name="alice")
    plain_user, assumer = plain.root.new_user(name="bert"), plain.root.new_user()
    plain_role = plain.root.new_role(trust(assumer.arn), allow("s3:*"), name="alice")

    def set_up(kind, text):
        """Returns the callers, or None if a server refuses the policy."""
        if kind in ("anonymous", "signed"):
            callers = [store.user("dave") if kind == "signed" else None for store in both]
            return callers if all(store.put_bucket_policy(text) for store in both) else None
        if kind in ("user", "group"):
            policy, user = ("own", "alice") if kind == "user" else ("shared", "carol")
            is_stored = all(store.create_policy(policy, text) for store in both)
            return [store.user(user) for store in both] if is_stored else None

        if kind != "inline" and "NotAction" in text:
            return None
        if kind in DERIVED_KINDS:
            if not all(store.create_policy("probe", text) for store in both):
                return None
            # The parent has a generated policy too, in half of the rounds.
            own = draw.choice([everything, new_policy(draw)])
            if not all(store.create_policy("own", own) for store in both):
                return None
            name = f"key-{draw.getrandbits(32)}"
            parent = ROOT[0] if "root" in kind else "alice"
            return [store.derived(parent, text, "session" in kind, name) for store in both]

        inline = dict(UserName="bert", PolicyName="own", PolicyDocument=text)
        if not theirs.create_policy("inline", text):
            return None
        if outcome(ours.root.iam.put_user_policy, **inline) != OK:
            return None
        if kind == "inline":
            plain.root.iam.put_user_policy(**inline)
            return [*(store.user("bert") for store in both), plain_user]
        assert all(store.create_policy("own", everything) for store in both)
        sessions = [store.user("alice").assume(role, Policy=text) for store in both]
        return [*sessions, assumer.assume(plain_role, Policy=text)]

    for kind in KINDS[:-1]:
        # A signed request gets nothing from a bucket's policy, so a few of these are enough.
        for _ in range(POLICIES_PER_KIND // (8 if kind == "signed" else 1)):
            more = {"Principal": "*"} if kind in ("anonymous", "signed") else {}
            tries = (new_policy(draw, **more) for _ in range(100))
            yield kind, *next((text, it) for text in tries if (it := set_up(kind, text)))
        for store in both:
            store.root.s3.delete_bucket_policy(Bucket="grid")


def test_no_request_is_allowed_only_here(stores, plain, tmp_path):
    # Each request must be one whose answer depends on permission.
    for store in stores:
        for folder, request in REQUESTS:
            assert store.allows(store.root, folder, request), (store.server.endpoint, request)
            assert not store.allows(None, folder, request), (store.server.endpoint, request)

    draw, counts, only_here, only_there = random.Random(SEED), collections.Counter(), [], []
    for kind, text, callers in rounds(*stores, plain, draw, tmp_path):
        # A request with a bad body is refused before OM has confirmed the caller's cached policies.
        for store, caller in zip((stores[1], plain), callers[1:]):
            store.allows(caller, None, Request("GET", "/grid?x-id=List"))

        counts.update(word for word in ELEMENTS if word in text)
        for folder, request in draw.sample(REQUESTS, REQUESTS_PER_POLICY):
            more = draw.choice([[], [("Referer", "http://app.test/page"), ("User-Agent", "app")]])
            request = request._replace(headers=[*request.headers, *more])
            pairs = zip(stores, callers)
            answers = tuple(store.allows(caller, folder, request) for store, caller in pairs)

            counts[kind, answers] += 1
            if answers == (False, True):
                only_here.append(f"{kind}: {request} under {text}")
            if answers == (True, False):
                if kind in AWS_KINDS and not plain.allows(callers[2], folder, request):
                    counts["refused by AWS"] += 1
                else:
                    only_there.append(f"{kind}: {request} under {text}")
            if kind == "anonymous" and request[:2] == ("DELETE", "/grid?policy="):
                assert all(store.put_bucket_policy(text) for store in stores)

    columns = [(True, True), (True, False), (False, False), (False, True)]
    print(f"\n{'':16} both allow, only MinIO allows, both deny, allowed only here")
    for kind in KINDS:
        print(f"{kind:16}", *(f"{counts[kind, column]:12}" for column in columns))
    print(*only_there, sep="\n")
    print(f"only MinIO allows {len(only_there)}, and {counts['refused by AWS']} that AWS refuses")
    print("policies with", {word: counts[word] for word in ELEMENTS})
    assert all(counts[word] for word in ELEMENTS)
    both, refused_here, neither, _ = (sum(counts[kind, it] for kind in KINDS) for it in columns)

    assert not only_here, "\n".join([f"{len(only_here)} requests:", *only_here[:40]])
    total = both + refused_here + neither
    assert len(only_there) <= total / 100
    assert total >= 2000 and both >= total / 3 and neither >= total / 3
