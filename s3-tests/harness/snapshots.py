"""The requests about a bucket's snapshots, which no SDK knows."""

import json
import urllib.parse

from harness.clients import body_of, fresh_name, keys_of
from harness.disk_set import ferrozone
from harness.iam import OK
from harness.raw import Raw


class Snapshots:
    """The snapshots of a bucket, as a `Caller` sees them. Keywords are query parameters."""

    def __init__(self, caller, bucket):
        self.caller, self.bucket = caller, bucket

    def by(self, caller):
        return Snapshots(caller, self.bucket)

    def request(self, method, key=None, headers=(), body=b"", **query):
        """Sends any request about the bucket or one of its keys."""
        given = {name: value for name, value in query.items() if value is not None}
        path = urllib.parse.quote(f"/{self.bucket}/{key}" if key else f"/{self.bucket}")
        target = f"{path}?{urllib.parse.urlencode(given, quote_via=urllib.parse.quote)}"
        token = [("x-amz-security-token", self.caller.token)] if self.caller.token else []
        return Raw(self.caller.server.address).request(
            method, target.rstrip("?"), [*headers, *token], body, signer=self.caller.signer()
        )

    def send(self, action=None, name=None, **query):
        """Returns the response to an action. Without one, it asks for the list."""
        method = "GET" if action in (None, "diff") else "POST"
        return self.request(method, snapshots="", action=action, snapshotName=name, **query)

    def outcome(self, *words, **query):
        """Returns `OK`, or the (status, code) of the error."""
        answer = self.send(*words, **query)
        return OK if answer.status in (200, 204) else (answer.status, answer.code)

    def call(self, *words, **query):
        """Sends an action that must succeed, and returns its JSON."""
        answer = self.send(*words, **query)
        assert answer.status in (200, 204), answer
        return json.loads(answer.body or "null")

    def names(self, kind=None):
        return [it["name"] for it in self.call()["snapshots"] if kind in (None, it["kind"])]

    def held_bytes(self):
        return self.call()["held_bytes"]

    def link(self, name):
        """Returns a new link to a snapshot."""
        link = fresh_name()
        self.call("link", name, bucket=link)
        return link

    def take(self, name):
        """Takes a snapshot, and returns a link to it."""
        self.call("create", name)
        return self.link(name)

    def diff(self, name, **query):
        """Returns the kind of change of each key, from all pages."""
        changes = {}
        while True:
            page = self.call("diff", name, **query)
            assert not changes.keys() & {it["key"] for it in page["changes"]}
            changes |= {it["key"]: it["change"] for it in page["changes"]}
            if page["next"] is None:
                return changes
            query["start-after"] = page["next"]

    def roll_back(self, name):
        """Rolls the bucket back, and returns the name of the snapshot that undoes this."""
        undo = self.call("rollback", name)["name"]
        for key, change in self.diff(name, to=undo).items():
            self.call("remove" if change == "added" else "restore", name, key=key, undo=undo)
        return undo

    def clone(self, name, *keys):
        """Returns a new clone with these keys."""
        clone = Snapshots(self.caller, fresh_name())
        self.call("clone", name, bucket=clone.bucket)
        for key in keys:
            clone.call("clone", name, key=key, source=self.bucket)
        self.call("finish-clone", name, bucket=clone.bucket)
        return clone.bucket


def bodies_of(s3, bucket):
    """Returns the body of each key."""
    return {key: body_of(s3, bucket, key) for key in keys_of(s3, bucket)}


def set_quota(server, bucket, *words):
    done = ferrozone("bucket", *server.operated_by(), "quota", f"/s3v/{bucket}", *words)
    assert done.returncode == 0, done.stderr
