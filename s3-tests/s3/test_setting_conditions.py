"""Each setting of a bucket has an ETag, so that concurrent changes do not undo each other."""

import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import server as servers
from harness.iam import allow, document
from harness.raw import Raw

FAILED = (412, "PreconditionFailed")


def xml(root, content, *values):
    return [f"<{root}>{content.format(value)}</{root}>" for value in values]


def documents(bucket):
    """Returns two documents of each kind."""
    denial = {"Effect": "Deny", "Principal": "*"}
    policies = [allow("s3:GetObject", f"arn:aws:s3:::{bucket}/{key}") | denial for key in "ab"]
    rule = "<Rule><Status>Enabled</Status><Filter/><Expiration><Days>{}</Days></Expiration></Rule>"
    owner = "<Rule><ObjectOwnership>{}</ObjectOwnership></Rule>"
    block = "<BlockPublicAcls>{}</BlockPublicAcls>"
    return {
        "tagging": xml("Tagging", "<TagSet><Tag><Key>{}</Key><Value/></Tag></TagSet>", "a", "b"),
        "lifecycle": xml("LifecycleConfiguration", rule, 1, 2),
        "versioning": xml("VersioningConfiguration", "<Status>{}</Status>", "Enabled", "Suspended"),
        "ownershipControls": xml(
            "OwnershipControls", owner, "ObjectWriter", "BucketOwnerPreferred"
        ),
        "publicAccessBlock": xml("PublicAccessBlockConfiguration", block, "true", "false"),
        "policy": [document(policy) for policy in policies],
        "mirrorRecord": ["a", "b"],
    }


@pytest.mark.parametrize("kind", documents("any"))
def test_a_write_succeeds_only_on_the_state_that_was_read(server, s3, bucket, kind):
    raw, target, (first, second) = Raw(server.address), f"/{bucket}?{kind}", documents(bucket)[kind]

    def put(body, *condition):
        response = raw.request("PUT", target, [condition], body.encode())
        return "stored" if response.status < 300 else (response.status, response.code)

    def condition():
        found = raw.request("GET", target)
        return (
            ("If-None-Match", "*") if found.status == 404 else ("If-Match", found.headers["etag"])
        )

    at_start = condition()
    assert put(first, *at_start) == "stored"
    of_first = condition()
    assert put(second, *at_start) == put(second, "If-None-Match", "*") == FAILED

    # Another setting has its own ETag.
    s3.put_bucket_website(Bucket=bucket, WebsiteConfiguration={"IndexDocument": {"Suffix": "i"}})
    assert condition() == of_first and put(second, *of_first) == "stored"
    assert put(first, *of_first) == FAILED
    if kind not in ("versioning", "mirrorRecord"):
        assert raw.request("DELETE", target, [of_first]).status == 412
        assert raw.request("DELETE", target, [condition()]).status == 204


def test_concurrent_commands_lose_no_change(client_environment, s3, bucket):
    def run(words):
        command = [servers.binary(), "bucket", *words]
        subprocess.run(command, env=client_environment, check=True, capture_output=True)

    place = f"s3://{bucket}"
    commands = [["tags", place, f"t{number}=x"] for number in range(39)]
    commands += [["lifecycle", place, "--expire-days=1", f"--prefix={it}/"] for it in range(10)]
    commands += [["public", f"{place}/{number}/", "on"] for number in range(10)]
    with ThreadPoolExecutor(10) as pool:
        list(pool.map(run, commands))

    assert len(s3.get_bucket_tagging(Bucket=bucket)["TagSet"]) == 39
    assert len(s3.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"]) == 10
    assert s3.get_bucket_policy(Bucket=bucket)["Policy"].count("arn:aws:s3:::") == 10
