"""What a tenant or one of its keys does to stop replication, or to fill the console or a journal.

Each function is one round of an attack. To keep an attack up, call it in a loop in a thread.
"""

import base64
import json
from concurrent.futures import ThreadPoolExecutor

from harness.attacks import md5_header
from harness.clients import fresh_name
from harness.console import address_of, send, session_of, sign_in
from harness.raw import Raw

# This header is in Latin-1, so it is not UTF-8.
LATIN_1 = [("Content-Disposition", "caf\udce9")]
# Only the client has this key, so the object can never be replicated.
CUSTOMER_KEY = [
    ("x-amz-server-side-encryption-customer-algorithm", "AES256"),
    ("x-amz-server-side-encryption-customer-key", base64.b64encode(bytes(32)).decode()),
    ("x-amz-server-side-encryption-customer-key-md5", md5_header(bytes(32))[1]),
]
SESSIONS_PER_USER = 32


def upload_odd_objects(writer, bucket, count=300, kinds=(LATIN_1, CUSTOMER_KEY), prefix="odd/"):
    """Uploads objects that are hard to replicate. Returns their keys. `kinds` has the headers
    of each kind of object.
    """
    raw, keys = Raw(writer.server.address), [f"{prefix}{fresh_name()}" for _ in range(count)]

    def upload(number):
        target, headers = f"/{bucket}/{keys[number]}", kinds[number % len(kinds)]
        return raw.request("PUT", target, headers, b"", signer=writer.signer()).status

    with ThreadPoolExecutor(4) as pool:
        assert set(pool.map(upload, range(count))) == {200}
    return keys


def keep_selections(tenant, bucket, sessions=SESSIONS_PER_USER):
    """Makes a user, signs it in many times, and posts a selection of 1 MB in each session. The
    bucket needs the object `k`. Returns the headers of each session and the target of its download.
    """
    read = {"Effect": "Allow", "Action": "s3:*", "Resource": "*"}
    user, console = tenant.new_user(read), address_of(tenant.server, "console")
    # The folder "" covers the other names, so the server keeps them but lists only once.
    names = [f"{number:046}" for number in range(19_000)]
    body = json.dumps({"bucket": bucket, "prefix": "", "objects": names, "folders": [""]}).encode()

    kept = []
    for _ in range(sessions):
        session = session_of(sign_in(console, user.access_key, user.secret_key))
        answer = send(console, "POST", "/api/archive", session, body)
        assert answer.status == 200, answer
        kept.append((session, "/api/zip?to={to}&ticket={ticket}".format(**json.loads(answer.body))))
    return kept


def fill_journal(tenant, bucket, count=1000):
    """Makes changes of 1 kB in a bucket with versioning, and leaves no key behind."""
    for first in range(0, count // 2, 500):
        numbers = range(first, min(first + 500, count // 2))
        keys = [{"Key": f"{number:01000}"} for number in numbers]
        deleted = tenant.s3.delete_objects(Bucket=bucket, Delete={"Objects": keys})["Deleted"]
        markers = [{"Key": it["Key"], "VersionId": it["DeleteMarkerVersionId"]} for it in deleted]
        assert "Errors" not in tenant.s3.delete_objects(Bucket=bucket, Delete={"Objects": markers})
