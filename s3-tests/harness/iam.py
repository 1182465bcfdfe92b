"""Callers of S3, IAM, STS and the admin API: roots of accounts, IAM users and sessions."""

import functools
import json
import urllib.parse
import urllib.request
import uuid

import boto3
import botocore.client
import botocore.exceptions

from harness.clients import fresh_name
from harness.raw import Raw
from harness.server import (
    ALT_ACCESS_KEY,
    ALT_ID,
    ALT_SECRET_KEY,
    REGION,
    ROOT_ACCESS_KEY,
    ROOT_SECRET_KEY,
)
from harness.sigv4 import Signer

OK = (200, None)
DENIED = (403, "AccessDenied")
UNKNOWN_KEY = (403, "InvalidAccessKeyId")


def allow(action, resource="*", **more):
    """Returns a statement. Keywords add elements such as `Condition`."""
    return {"Effect": "Allow", "Action": action, "Resource": resource, **more}


def deny(action, resource="*", **more):
    return {**allow(action, resource, **more), "Effect": "Deny"}


def trust(principal, **more):
    """Returns a statement of a trust policy."""
    return {"Effect": "Allow", "Action": "sts:AssumeRole", "Principal": {"AWS": principal}, **more}


def document(*statements):
    return json.dumps({"Version": "2012-10-17", "Statement": statements})


def s3_arn(path):
    return f"arn:aws:s3:::{path}"


def built_in(name):
    """Returns the ARN of a ready-made policy."""
    return f"arn:aws:iam::aws:policy/{name}"


def outcome(call, *words, **arguments):
    """Makes a call of boto3. Returns `OK`, or the (status, code) of its error."""
    try:
        answer = call(*words, **arguments)
    except botocore.exceptions.ClientError as error:
        return error.response["ResponseMetadata"]["HTTPStatusCode"], error.response["Error"]["Code"]
    if isinstance(answer, dict) and "Body" in answer:
        answer["Body"].read()
    return OK


class Caller:
    """Credentials, and clients that sign with them. `server` has the URLs `endpoint` and `admin`.

    The default is the root user. The clients neither retry nor check arguments.
    """

    def __init__(self, server, access_key=ROOT_ACCESS_KEY, secret_key=ROOT_SECRET_KEY, token=None):
        self.server = server
        self.access_key, self.secret_key, self.token = access_key, secret_key, token
        # The name of the IAM user or of the account, if a method here has created it.
        self.name = None

    def client(self, service, **config):
        return boto3.client(
            service,
            endpoint_url=self.server.endpoint,
            region_name=REGION,
            aws_access_key_id=self.access_key,
            aws_secret_access_key=self.secret_key,
            aws_session_token=self.token,
            config=botocore.client.Config(
                retries={"total_max_attempts": 1},
                parameter_validation=False,
                inject_host_prefix=False,
                s3={"addressing_style": "path"},
                **config,
            ),
        )

    @functools.cached_property
    def s3(self):
        s3 = self.client("s3", signature_version="s3v4")
        # MinIO drops a connection on which it has refused a body.
        if getattr(self.server, "is_minio", False):
            s3.meta.events.register(
                "before-send.s3", lambda request, **_: request.headers.update(Connection="close")
            )
        return s3

    @functools.cached_property
    def iam(self):
        return self.client("iam")

    @functools.cached_property
    def sts(self):
        return self.client("sts")

    @functools.cached_property
    def arn(self):
        return self.sts.get_caller_identity()["Arn"]

    @property
    def account(self):
        """The twelve-digit id of its account."""
        return self.arn.split(":")[4]

    def at(self, server):
        """Returns the same credentials for another gateway."""
        return Caller(server, self.access_key, self.secret_key, self.token)

    def signer(self, service="s3"):
        """Returns a signer for raw requests. It does not add the token."""
        return Signer(self.access_key, self.secret_key, service=service)

    def admin(self, method, path, body=None, **query):
        """Sends a call to the admin API, and returns the response."""
        with urllib.request.urlopen(f"{self.server.admin}/api/v1/challenge") as answer:
            query["challenge"] = answer.read().decode()
        url = urllib.parse.urlsplit(self.server.admin)
        # The admin API accepts each signature only once.
        headers = [("x-nonce", uuid.uuid4().hex)]
        if self.token:
            headers.append(("x-amz-security-token", self.token))

        return Raw((url.hostname, url.port)).request(
            method,
            f"/api/v1/{path}?{urllib.parse.urlencode(query, quote_via=urllib.parse.quote)}",
            headers,
            b"" if body is None else json.dumps(body).encode(),
            signer=self.signer(),
        )

    def operate(self, method, path, body=None, **query):
        """Makes a call of the admin API that must succeed, and returns its JSON."""
        answer = self.admin(method, path, body, **query)
        assert answer.status == 200, answer
        return json.loads(answer.body)

    def reads(self, bucket, key="k"):
        return outcome(self.s3.get_object, Bucket=bucket, Key=key)

    def writes(self, bucket, key="k", **more):
        return outcome(self.s3.put_object, Bucket=bucket, Key=key, Body=b"x", **more)

    def new_bucket(self, **more):
        """Creates a bucket with the object `k`, and returns its name."""
        name = fresh_name()
        self.s3.create_bucket(Bucket=name, **more)
        self.s3.put_object(Bucket=name, Key="k", Body=b"kept")
        return name

    def new_account(self, **quota):
        """Creates an account, and returns its root."""
        name = fresh_name()
        key = self.operate("POST", "accounts", {"name": name, "quota": quota})
        root = Caller(self.server, key["access_key"], key["secret_key"])
        root.name = name
        return root

    def new_user(self, *statements, name=None, **more):
        """Creates an IAM user with a key. The statements become its inline policy `own`."""
        name = name or fresh_name()
        self.iam.create_user(UserName=name, **more)
        user = self.new_key(name)
        if statements:
            self.set_policy(user, *statements)
        return user

    def new_key(self, name):
        key = self.iam.create_access_key(UserName=name)["AccessKey"]
        user = Caller(self.server, key["AccessKeyId"], key["SecretAccessKey"])
        user.name = name
        return user

    def set_policy(self, user, *statements):
        self.iam.put_user_policy(
            UserName=user.name, PolicyName="own", PolicyDocument=document(*statements)
        )

    def new_group(self, *statements, **more):
        """Creates a group, and returns its name. The statements become its inline policy `own`."""
        name = fresh_name()
        self.iam.create_group(GroupName=name, **more)
        if statements:
            self.iam.put_group_policy(
                GroupName=name, PolicyName="own", PolicyDocument=document(*statements)
            )
        return name

    def new_policy(self, *statements, **more):
        """Creates a managed policy, and returns its ARN."""
        answer = self.iam.create_policy(
            PolicyName=fresh_name(), PolicyDocument=document(*statements), **more
        )
        return answer["Policy"]["Arn"]

    def new_role(self, trusted, *statements, name=None, **more):
        """Creates a role with the trust statement `trusted`, and returns it as IAM describes it.
        The statements become its inline policy `own`.
        """
        name = name or fresh_name()
        answer = self.iam.create_role(
            RoleName=name, AssumeRolePolicyDocument=document(trusted), **more
        )
        if statements:
            self.iam.put_role_policy(
                RoleName=name, PolicyName="own", PolicyDocument=document(*statements)
            )
        return answer["Role"]

    def assume(self, role, *statements, **more):
        """Returns a session of the role. The statements become its session policy."""
        if statements:
            more["Policy"] = document(*statements)
        more = {"RoleArn": role["Arn"], "RoleSessionName": "session", **more}
        return self._session(self.sts.assume_role(**more))

    def session(self, **more):
        """Returns temporary credentials that stand for the caller itself."""
        return self._session(self.sts.get_session_token(**more))

    def _session(self, answer):
        keys = answer["Credentials"]
        return Caller(
            self.server, keys["AccessKeyId"], keys["SecretAccessKey"], keys["SessionToken"]
        )

    def remove_user(self, user):
        """Deletes a user that `new_user` has created with statements."""
        self.iam.delete_access_key(UserName=user.name, AccessKeyId=user.access_key)
        self.iam.delete_user_policy(UserName=user.name, PolicyName="own")
        self.iam.delete_user(UserName=user.name)

    def remove_role(self, role):
        """Deletes a role that `new_role` has created with statements."""
        self.iam.delete_role_policy(RoleName=role["RoleName"], PolicyName="own")
        self.iam.delete_role(RoleName=role["RoleName"])


def with_alt(server):
    """Gives a running server the second account, and returns the server."""
    key = {"access_key": ALT_ACCESS_KEY, "secret_key": ALT_SECRET_KEY}
    account = {"canonical_id": ALT_ID, "name": "alt", "email": "alt@example.com", "keys": [key]}
    Caller(server).operate("POST", "imported-accounts", account)
    return server
