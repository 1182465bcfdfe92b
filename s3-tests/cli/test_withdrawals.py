"""An apply takes back what its file has declared before, and nothing else."""

# The arguments of the tests name imported fixtures.
# ruff: noqa: F811

import json

from cli.test_provision import NOTHING, OTHER_SECRET, SECRET, make_store, store  # noqa: F401
from harness.admin import admin
from harness.iam import DENIED, OK, UNKNOWN_KEY, Caller, built_in, deny, document, outcome, s3_arn

KEY = '{ access_key = "ci-1", secret_env = "CI_SECRET" }'
KEY_OF_FILE = '{ access_key = "ci-1", secret_file = "secret" }'
PUBLIC = """
public_access_block = {}
policy.Statement.Effect = "Allow"
policy.Statement.Principal = "*"
policy.Statement.Action = "s3:GetObject"
policy.Statement.Resource = "arn:aws:s3:::box/*"
"""


def user(policy="readwrite", key=KEY):
    return f'[buckets.box]\n[users.ci]\npolicies = ["{policy}"]\nkeys = [{key}]\n'


def caller(store, secret=SECRET):
    return Caller(store.server, "ci-1", secret)


def attached(store):
    found = store.root.iam.list_attached_user_policies(UserName="ci")["AttachedPolicies"]
    return sorted(policy["PolicyName"] for policy in found)


def conflicts(store):
    problems = json.loads(admin(store.server, "status", "--json"))["problems"]
    return [it["what"] for it in problems if it["code"] == "provisioning_conflict"]


def test_a_replaced_policy_is_withdrawn(store):
    store.apply(user())
    assert caller(store).writes("box") == OK
    store.plan(user("readonly"), "--check", code=10)
    assert "- policy readwrite" in store.apply(user("readonly"))
    assert caller(store).writes("box") == DENIED
    assert store.plan(user("readonly"), "--check") == NOTHING


def test_a_removed_user_stays_without_access(store):
    store.apply(user() + 'grants = [{ allow = ["read"], bucket = "box" }]')
    store.apply("[buckets.box]")
    assert caller(store).reads("box") == UNKNOWN_KEY and attached(store) == []
    assert store.root.iam.list_user_policies(UserName="ci")["PolicyNames"] == []


def test_a_public_policy_goes_and_protections_stay(store):
    s3 = store.root.s3
    encryption = 'encryption.Rule.ApplyServerSideEncryptionByDefault.SSEAlgorithm = "AES256"'
    store.apply(f"[buckets.box]\nversioning = true\n{encryption}{PUBLIC}")
    s3.put_object(Bucket="box", Key="k", Body=b"x")
    s3.put_bucket_tagging(Bucket="box", Tagging={"TagSet": [{"Key": "by", "Value": "hand"}]})

    store.apply("[buckets.other]")
    assert outcome(s3.get_bucket_policy, Bucket="box") == (404, "NoSuchBucketPolicy")
    assert s3.get_bucket_versioning(Bucket="box")["Status"] == "Enabled"
    for read in (s3.get_bucket_encryption, s3.get_bucket_tagging):
        assert outcome(read, Bucket="box") == OK
    assert store.root.reads("box") == OK


def test_what_others_have_made_stays_and_is_listed(store):
    other = 'name = "other"\n[users.ci]\npolicies = ["readwrite", "writeonly"]'
    store.apply(user())
    store.apply(other)
    store.root.iam.attach_user_policy(UserName="ci", PolicyArn=built_in("AmazonS3ReadOnlyAccess"))

    assert "policy AmazonS3ReadOnlyAccess, policy readwrite" in store.apply(user("readonly"))
    assert attached(store) == ["AmazonS3ReadOnlyAccess", "readonly", "readwrite", "writeonly"]
    store.apply('name = "other"')
    assert attached(store) == ["AmazonS3ReadOnlyAccess", "readonly"]


def test_a_start_replaces_a_secret_and_an_outdated_one_does_not_bring_it_back(make_store):
    store = make_store()
    for key in (KEY, KEY_OF_FILE, KEY):
        assert store.start_with(user(key=key))
        is_first = not store.server.log().count("a later version has been applied")
        if key == KEY_OF_FILE or not is_first:
            assert caller(store, OTHER_SECRET).writes("box") == OK
            assert caller(store).writes("box") == (403, "SignatureDoesNotMatch")
        store.server.stop()
    assert not is_first

    store.server.start()
    store.apply(user())
    assert caller(store).writes("box") == OK


def test_a_disabled_key_stays_disabled_and_loses_its_old_secret(store):
    key = {"UserName": "ci", "AccessKeyId": "ci-1" + "0" * 12}
    first, second = (user(key=it.replace("ci-1", key["AccessKeyId"])) for it in (KEY, KEY_OF_FILE))
    old, new = (Caller(store.server, key["AccessKeyId"], it) for it in (SECRET, OTHER_SECRET))
    store.apply(first)
    store.root.iam.update_access_key(**key, Status="Inactive")
    store.apply(second)
    assert new.writes("box") == UNKNOWN_KEY

    store.root.iam.update_access_key(**key, Status="Active")
    assert new.writes("box") == OK and old.writes("box") != OK


def test_a_conflict_skips_only_its_item_and_stays_in_status(store):
    owner = store.root.new_account()
    owner.s3.create_bucket(Bucket="taken")
    store.apply(user())

    text = user("readonly") + "[buckets.taken]"
    assert "taken belongs to another account" in store.apply(text, code=3)
    assert caller(store).writes("box") == DENIED
    store.server.stop()
    store.server.start()
    assert "taken belongs to another account" in conflicts(store)[0]

    store.apply(user("readonly"))
    assert conflicts(store) == []


def test_an_empty_or_huge_file_changes_nothing(store):
    store.apply(user())
    for text in ("", "# Nothing yet.\n"):
        assert "it is empty" in store.apply(text, code=1)
    with store.file.open("w") as file:
        file.truncate(300 << 20)
    assert "larger than the limit of 16 MiB" in store.run("plan", str(store.file), code=1)
    assert caller(store).writes("box") == OK


def test_a_file_that_gets_a_name_still_withdraws(store):
    for text in (user(), 'name = "main"\n' + user(), 'name = "main"\n' + user("readonly")):
        store.apply(text)
    assert attached(store) == ["readonly"]


def test_a_skipped_policy_does_not_claim_the_one_made_by_hand(store):
    s3 = store.root.s3
    s3.create_bucket(Bucket="box")
    s3.put_bucket_policy(
        Bucket="box", Policy=document(deny("s3:PutObject", s3_arn("box/*"), Principal="*"))
    )
    assert "is public" in store.apply(
        "[buckets.box]" + PUBLIC.replace("public_access_block = {}", ""), code=3
    )
    store.apply("[buckets.box]")
    assert store.root.writes("box") == DENIED


def test_a_renamed_user_keeps_its_key(store):
    store.apply(user())
    store.apply(user().replace("users.ci", "users.builder"))
    assert caller(store).arn.endswith("user/builder") and attached(store) == []
