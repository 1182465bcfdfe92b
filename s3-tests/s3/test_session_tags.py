"""Session tags of AssumeRole. Those in a provider's token are tested in test_web_identity.py."""

import pytest

from harness.clients import refusal
from harness.iam import DENIED, OK, allow, deny, document, outcome, s3_arn, trust
from harness.sigv4 import Signer

WITH_TAGS = ["sts:AssumeRole", "sts:TagSession"]
INVALID, INVALID_VALUE = (400, "ValidationError"), (400, "InvalidParameterValue")


def tags(**values):
    return [{"Key": key, "Value": value} for key, value in values.items()]


@pytest.fixture(scope="module")
def box(root):
    return root.new_bucket()


@pytest.fixture(scope="module")
def new_role(root, box):
    """Creates a role that writes to the folder of its tag `team`, and may assume other roles."""
    folder = allow("s3:PutObject", s3_arn(box + "/${aws:PrincipalTag/team}/*"))

    def new_role(trusted=None, **more):
        trusted = trusted or trust(root.account, Action=WITH_TAGS)
        return root.new_role(trusted, folder, allow(WITH_TAGS), **more)

    return new_role


def teams_of(session, box):
    return [team for team in ("web", "ops") if session.writes(box, f"{team}/k") == OK]


@pytest.mark.cluster
def test_a_session_tag_replaces_that_of_the_role(root, box, new_role):
    role = new_role(Tags=tags(team="ops"))
    assert teams_of(root.assume(role), box) == ["ops"]
    assert teams_of(root.assume(role, Tags=tags(other="web")), box) == ["ops"]
    assert teams_of(root.assume(role, Tags=tags(Team="web")), box) == ["web"]

    # Bucket policies see it too.
    bucket, condition = root.new_bucket(), {"StringEquals": {"aws:PrincipalTag/team": "web"}}
    statement = allow("s3:GetObject", s3_arn(f"{bucket}/*"), Principal={"AWS": role["Arn"]})
    root.s3.put_bucket_policy(Bucket=bucket, Policy=document({**statement, "Condition": condition}))
    assert root.assume(role, Tags=tags(team="web")).reads(bucket) == OK
    assert root.assume(role).reads(bucket) == DENIED


def test_tags_need_their_own_permission(root, new_role):
    web, role = {"Tags": tags(team="web")}, new_role()
    untagged = new_role(trust(root.account))
    assert (outcome(root.assume, untagged), outcome(root.assume, untagged, **web)) == (OK, DENIED)

    user = root.new_user(allow("sts:AssumeRole"))
    assert (outcome(user.assume, role), outcome(user.assume, role, **web)) == (OK, DENIED)
    named = new_role(trust(user.arn, Action=WITH_TAGS))
    assert outcome(user.assume, named, **web) == OK
    root.set_policy(user, allow("sts:*"))
    assert outcome(user.assume, role, **web) == OK
    root.set_policy(user, allow("sts:*"), deny("sts:TagSession"))
    assert outcome(user.assume, named, **web) == DENIED


def test_nobody_tags_itself_without_a_role(raw):
    body = b"Action=GetSessionToken&Tags.member.1.Key=team&Tags.member.1.Value=web"
    assert raw.request("POST", "/", body=body, signer=Signer(service="sts")).status == 501


def test_a_trust_policy_says_which_tags(root, new_role):
    condition = {
        "StringEquals": {"aws:RequestTag/team": "web"},
        "ForAllValues:StringEquals": {
            "aws:TagKeys": ["team", "job"],
            "sts:TransitiveTagKeys": "team",
        },
    }
    role = new_role(trust(root.account, Action=WITH_TAGS, Condition=condition))
    for given, transitive, expected in [
        (tags(team="web"), [], OK),
        (tags(team="web", job="a"), ["team"], OK),
        ([], [], DENIED),
        (tags(team="ops"), [], DENIED),
        (tags(team="web", admin=""), [], DENIED),
        (tags(team="web", job="a"), ["JOB"], DENIED),
    ]:
        found = outcome(root.assume, role, Tags=given, TransitiveTagKeys=transitive)
        assert found == expected, (given, transitive)


def test_only_transitive_tags_pass_through_a_chain(root, box, new_role):
    role, of_ops = new_role(), new_role(Tags=tags(team="ops"))
    plain = root.assume(role, Tags=tags(team="web"))
    assert teams_of(plain.assume(role), box) == []
    assert teams_of(plain.assume(role, Tags=tags(team="ops")), box) == ["ops"]

    first = root.assume(role, Tags=tags(team="web"), TransitiveTagKeys=["TEAM"])
    third = first.assume(role).assume(of_ops)
    assert teams_of(third, box) == ["web"]
    assert refusal(third.assume, role, Tags=tags(Team="ops")) == INVALID_VALUE

    # The next role must accept tags, and its trust policy sees those of the caller.
    assert outcome(first.assume, new_role(trust(root.account))) == DENIED
    condition = {"StringEquals": {"aws:PrincipalTag/team": "web"}}
    for_web = new_role(trust(root.account, Action=WITH_TAGS, Condition=condition))
    assert outcome(plain.assume, for_web) == OK
    assert outcome(root.assume(role).assume, for_web, Tags=tags(team="web")) == DENIED


def test_inherited_tags_do_not_escape_a_trust_policy(root, alt_root, new_role):
    own = alt_root.new_role(trust(alt_root.account, Action=WITH_TAGS), allow(WITH_TAGS))
    for condition in [
        {"ForAllValues:StringEquals": {"aws:TagKeys": "job"}},
        {"ForAllValues:StringEquals": {"sts:TransitiveTagKeys": "job"}},
        {"StringNotEquals": {"aws:RequestTag/team": "ops"}},
    ]:
        role = new_role(trust(alt_root.account, Action=WITH_TAGS, Condition=condition))
        for key, expected in ("job", OK), ("team", DENIED):
            session = alt_root.assume(own, Tags=tags(**{key: "ops"}), TransitiveTagKeys=[key])
            assert outcome(session.assume, role) == expected, condition


def test_the_limits_of_tags(root, box, new_role):
    role = new_role()
    fifty = tags(team="web", **{f"key{number}": "v" * 60 for number in range(49)})
    full = root.assume(role, Tags=fifty, TransitiveTagKeys=[tag["Key"] for tag in fifty])
    assert teams_of(full.assume(role), box) == ["web"]
    assert refusal(full.assume, role, Tags=tags(more="")) == INVALID

    longest = [{"Key": "ü" * 128, "Value": "a +=.:/@_-" + "é" * 246}]
    answer = root.sts.assume_role(RoleArn=role["Arn"], RoleSessionName="job", Tags=longest)
    assert 0 < answer["PackedPolicySize"] < 100

    for given, expected in [
        ({"Tags": fifty + tags(more="")}, INVALID),
        ({"Tags": tags(**{"k" * 129: ""})}, INVALID),
        ({"Tags": tags(**{"": "v"})}, INVALID),
        ({"Tags": tags(team="v" * 257)}, INVALID),
        ({"Tags": tags(team="*")}, INVALID),
        ({"Tags": tags(team="a\nb")}, INVALID),
        ({"Tags": [{"Key": "team"}]}, INVALID),
        ({"Tags": tags(team="a", TEAM="b")}, INVALID_VALUE),
        ({"Tags": tags(**{"AWS:team": "a"})}, INVALID_VALUE),
        ({"Tags": tags(team="a"), "TransitiveTagKeys": ["job"]}, INVALID_VALUE),
        ({"Tags": tags(**{f"k{n}": "v" * 256 for n in range(20)})}, (400, "PackedPolicyTooLarge")),
    ]:
        assert refusal(root.assume, role, **given) == expected, given
