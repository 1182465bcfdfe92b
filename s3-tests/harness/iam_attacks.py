"""A tenant that tries to delay other accounts by calls of IAM and STS, or to make OM store more
than its quota.
"""

import collections
import contextlib
import itertools
import json
import sys
import threading
import urllib.parse

from harness.clients import fresh_name
from harness.flood import Flood
from harness.iam import OK, allow, deny, document, outcome, s3_arn, trust
from harness.raw import Connection, Raw, head_bytes
from harness.sigv4 import Signer

HEAVY_USER = "heavy"
TAGS = [{"Key": str(number).ljust(128, "k"), "Value": "\U0001f600" * 256} for number in range(15)]
# It takes milliseconds to parse.
WILDCARDS = document(allow(["s3:*e*t*"] * 1300))
TAG_USER = {
    "Action": "TagUser",
    "UserName": HEAVY_USER,
    "Tags.member.1.Key": "k",
    "Tags.member.1.Value": "v",
}
# The service and the form of each attack.
CALLS = {
    "tag_user": ("iam", TAG_USER),
    "list_users": ("iam", {"Action": "ListUsers"}),
    "get_session_token": ("sts", {"Action": "GetSessionToken"}),
    "put_wildcards": (
        "iam",
        {
            "Action": "PutUserPolicy",
            "UserName": HEAVY_USER,
            "PolicyName": "wildcards",
            "PolicyDocument": WILDCARDS,
        },
    ),
}


def large(statement):
    """Returns a statement of 15 KB."""
    return {**statement, "Sid": "x" * 15_000}


def heavy_account(root):
    """Creates an account, and returns its root and its user. The user may call IAM, and is in ten
    groups with ten large policies.
    """
    tenant = root.new_account()
    names = [f"n{number}" for number in range(10)]
    versions = [{"set_document": {"text": document(large(allow("iam:*")))}}] * 4
    for kind, name, edits in [
        *(("policy", name, versions) for name in names),
        *(("group", name, [{"attach": {"name": other}} for other in names]) for name in names),
        ("user", HEAVY_USER, [{"join_group": name} for name in names]),
    ]:
        change = {"kind": kind, "name": name, "edits": ["create_if_missing", *edits]}
        root.operate("POST", "iam/changes", {"account": tenant.name, "changes": [change]})
    return tenant, tenant.new_key(HEAVY_USER)


def request_bytes(address, access_key, secret_key, call):
    """Returns the signed request of one of `CALLS`."""
    service, form = CALLS[call]
    body, signer = urllib.parse.urlencode(form).encode(), Signer(access_key, secret_key)
    signer.service = service
    return (
        head_bytes("POST", "/", Raw(address).signed("POST", "/", body=body, signer=signer)) + body
    )


class CallFlood(Flood):
    """Repeats `CALLS` as a caller from `heavy_account`, each on a number of connections. Entering
    waits until each has sent one. `end` returns how often each "CALL: STATUS" has happened.
    """

    MODULE = "harness.iam_attacks"

    def __init__(self, caller, **connections):
        port = caller.server.address[1]
        super().__init__(port, caller.access_key, caller.secret_key, json.dumps(connections))


def flood(port, access_key, secret_key, connections):
    address, events = ("127.0.0.1", int(port)), collections.Counter()
    calls = [call for call, count in json.loads(connections).items() for _ in range(count)]
    has_sent = threading.Semaphore(0)

    def repeat(call):
        for attempt in itertools.count():
            with contextlib.suppress(OSError), Connection(address) as connection:
                for number in itertools.count():
                    connection.send(request_bytes(address, access_key, secret_key, call))
                    if attempt == number == 0:
                        has_sent.release()
                    if not (response := connection.read_response("POST")):
                        break
                    events[f"{call}: {response.status}"] += 1

    # One at a time, because an address may have only some connections without a signature.
    for call in calls:
        threading.Thread(target=repeat, args=[call], daemon=True).start()
        has_sent.acquire(timeout=5)
    print("ready", flush=True)
    sys.stdin.read()
    print(json.dumps(dict(events)), flush=True)


def add_tagged_user(tenant):
    tenant.iam.create_user(UserName=fresh_name(), Tags=TAGS)


def add_policy(tenant):
    tenant.new_policy(large(allow("s3:*")))


def add_denial(tenant):
    tenant.new_policy(large(deny("s3:*")))


def add_group(tenant):
    tenant.new_group(large(allow("s3:*")))


def add_role(tenant):
    tenant.new_role(large(trust(tenant.account)))


def add_provider(tenant):
    audiences = [str(number).ljust(255, "a") for number in range(100)]
    url = f"https://{fresh_name()}.example.org"
    tenant.iam.create_open_id_connect_provider(Url=url, ClientIDList=audiences)


def add_configured_bucket(tenant):
    bucket = fresh_name()
    tenant.s3.create_bucket(Bucket=bucket)
    rule = {"AllowedMethods": ["GET"], "AllowedOrigins": ["https://" + "a" * 240]}
    tenant.s3.put_bucket_cors(Bucket=bucket, CORSConfiguration={"CORSRules": [rule] * 100})


def add_bucket_denial(tenant):
    bucket = fresh_name()
    tenant.s3.create_bucket(Bucket=bucket)
    statement = large(deny("s3:GetObject", s3_arn(f"{bucket}/*"), Principal="*"))
    tenant.s3.put_bucket_policy(Bucket=bucket, Policy=document(statement))


def add_upload(tenant):
    bucket = f"uploads-{tenant.account}"
    outcome(tenant.s3.create_bucket, Bucket=bucket)
    tenant.s3.create_multipart_upload(
        Bucket=bucket, Key="k" * 1000, Metadata={"m": "m" * 2000}, CacheControl="c" * 4000
    )


# Each makes OM store at least this many bytes.
ADDITIONS = {
    add_tagged_user: 17_000,
    add_policy: 15_000,
    add_denial: 15_000,
    add_group: 15_000,
    add_role: 15_000,
    add_provider: 25_000,
    add_configured_bucket: 25_000,
    add_bucket_denial: 15_000,
    add_upload: 8000,
}


def fill_metadata(tenant, add=add_tagged_user, bytes_max=4_000_000):
    """Repeats one of `ADDITIONS` until it is refused, or has stored `bytes_max`. Returns the bytes
    that it has stored, and its last outcome.
    """
    stored = 0
    while (last := outcome(add, tenant)) == OK and stored < bytes_max:
        stored += ADDITIONS[add]
    return stored, last


if __name__ == "__main__":
    flood(*sys.argv[1:])
