"""boto3 and the aws command assume a role by themselves if their profile names one."""

import json
import sys

import pytest

from harness.iam import allow, s3_arn, trust
from harness.running import run

pytestmark = pytest.mark.clients

PROGRAM = """
import sys, boto3
print(boto3.client("sts").get_caller_identity()["Arn"])
print(boto3.client("s3").get_object(Bucket=sys.argv[1], Key="k")["Body"].read().decode())
"""


@pytest.fixture
def profile(root, client_environment, tmp_path):
    """Returns variables that select the profile of a role, and the bucket that the role reads."""
    bucket, user = root.new_bucket(), root.new_user()
    role = root.new_role(trust(user.arn), allow("s3:GetObject", s3_arn(f"{bucket}/*")))
    (tmp_path / "config").write_text(
        f"[profile app]\naws_access_key_id = {user.access_key}\n"
        f"aws_secret_access_key = {user.secret_key}\n"
        f"[profile reader]\nsource_profile = app\nrole_arn = {role['Arn']}\n"
        "role_session_name = nightly\n"
    )
    kept = {name: value for name, value in client_environment.items() if "ACCESS_KEY" not in name}
    return {**kept, "AWS_CONFIG_FILE": str(tmp_path / "config"), "AWS_PROFILE": "reader"}, bucket


def test_boto3_with_the_profile_of_a_role(profile):
    environment, bucket = profile
    arn, body = run(environment, sys.executable, "-c", PROGRAM, bucket).splitlines()
    assert ":assumed-role/" in arn and arn.endswith("/nightly")
    assert body == "kept"


def test_the_aws_command_with_the_profile_of_a_role(profile):
    environment, bucket = profile
    identity = json.loads(run(environment, "aws", "sts", "get-caller-identity"))
    assert identity["Arn"].endswith("/nightly")
    fetch = ["aws", "s3", "cp", f"s3://{bucket}/k", "-"]
    assert run(environment, *fetch) == "kept"
    run(environment, *fetch, "--profile", "app", expect=1)
    run(environment, "aws", "s3", "rm", f"s3://{bucket}/k", expect=1)
