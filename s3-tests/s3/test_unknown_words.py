"""A user's policy may have actions and condition keys that are not known here. They never widen
access, and the operator's tools point at them.
"""

import pytest

from harness import admin as operator
from harness.admin import admin
from harness.clients import error_of, fresh_name, refusal
from harness.iam import DENIED, OK, allow, deny, document, outcome, s3_arn, trust
from harness.raw import Raw
from harness.server import REGION
from harness.sigv4 import Signer

MALFORMED = (400, "MalformedPolicyDocument")
HEAD_OBJECT = (
    "s3:HeadObject in statement 1 is not an action of S3 and allows nothing "
    "(that operation needs s3:GetObject)"
)
# On AWS, a request without the key fulfils all but the first.
OPERATORS = [
    ("StringEquals", "x"),
    ("StringNotEquals", "x"),
    ("StringEqualsIfExists", "x"),
    ("ForAllValues:StringLike", "x"),
    ("NotIpAddress", "10.0.0.0/8"),
    ("Null", "true"),
]


@pytest.fixture(scope="module")
def box(root):
    return root.new_bucket()


def explained(server, call, **arguments):
    request_id = error_of(call, **arguments)["ResponseMetadata"]["RequestId"]
    return admin(server, "access", "explain", request_id)


def test_an_unknown_action_is_stored_and_allows_nothing(server, root, box):
    statement = allow(["s3:HeadObject", "s3:ListObjectsV2", "s3:Head*", "s3:PutObject"])
    user = root.new_user(statement)
    stored = root.iam.get_user_policy(UserName=user.name, PolicyName="own")["PolicyDocument"]
    assert stored["Statement"] == [statement]
    assert user.writes(box) == OK
    assert outcome(user.s3.head_object, Bucket=box, Key="k")[0] == 403
    assert outcome(user.s3.list_objects_v2, Bucket=box) == DENIED

    why = explained(server, user.s3.get_object, Bucket=box, Key="k")
    assert f"in the inline policy own of user {user.name}, {HEAD_OBJECT}" in why
    assert HEAD_OBJECT in admin(server, "user", "show", user.name)

    # Such a session policy still limits its session.
    session = root.assume(root.new_role(trust(root.account), allow("s3:*")), allow("s3:HeadObject"))
    why = explained(server, session.s3.get_object, Bucket=box, Key="k")
    assert f"in the inline session policy, {HEAD_OBJECT}" in why


def test_the_command_line_points_at_unknown_words(server, tmp_path):
    name, file = fresh_name(), tmp_path / "policy.json"
    of_kms = allow("kms:Decrypt", Condition={"StringEquals": {"kms:ViaService": "s3"}})
    misspelled = allow("s3:GetObject", Condition={"Bool": {"aws:SecureTransprot": "true"}})
    file.write_text(document(allow("s3:HeadObject"), of_kms, misspelled))

    done = operator.run(server, "policy", "create", name, str(file))
    assert done.returncode == 0, done.stderr
    for text in done.stderr, admin(server, "policy", "show", name):
        action, key = [line for line in text.splitlines() if line.startswith("Warning")]
        assert HEAD_OBJECT in action and "aws:SecureTransprot in statement 3" in key

    file.write_text(document(allow("s3:GetObject"), of_kms))
    done = operator.run(server, "policy", "update", name, str(file))
    assert (done.returncode, done.stderr) == (0, "")


def test_a_denial_and_a_bucket_policy_stay_strict(root, box):
    user, unknown = root.new_user(), {"StringEquals": {"aws:Nothing": "x"}}
    for statement in [
        deny(["s3:GetObject", "s3:HeadObject"]),
        {"Effect": "Allow", "NotAction": "s3:HeadObject", "Resource": "*"},
        {"Effect": "Deny", "NotAction": "s3:HeadObject", "Resource": "*"},
        deny("s3:GetObject", Condition=unknown),
        deny("*", s3_arn("${aws:Nothing}/*")),
        allow("s3:GetObject", Condition={"StringEquals": {"nothing": "x"}}),
    ]:
        assert refusal(root.set_policy, user, statement) == MALFORMED, statement

    public = allow("s3:GetObject", s3_arn(f"{box}/*"), Principal={"AWS": user.arn})
    for more in {"Action": "s3:HeadObject"}, {"Condition": unknown}:
        policy = document({**public, **more})
        assert refusal(root.s3.put_bucket_policy, Bucket=box, Policy=policy)[1] == "MalformedPolicy"


def test_statements_for_other_services_are_accepted(root, box):
    user = root.new_user(
        allow("s3:GetObject"),
        allow("kms:Decrypt", Condition={"StringLike": {"kms:ViaService": "s3.*.amazonaws.com"}}),
        deny("ec2:RunInstances", Condition={"StringNotEquals": {"ec2:InstanceType": "t3.micro"}}),
        allow("sagemaker:*", "arn:aws:sagemaker:*:*:domain/${sagemaker:DomainId}"),
    )
    assert (user.reads(box), user.writes(box)) == (OK, DENIED)


@pytest.mark.parametrize("name, value", OPERATORS)
def test_an_unknown_key_never_widens_access(server, root, box, name, value):
    condition = {name: {"kms:ViaService": value}}
    user = root.new_user(
        allow("s3:GetObject", Condition=condition),
        allow("iam:GetUser"),
        deny("iam:GetUser", Condition=condition),
    )
    assert user.reads(box) == outcome(user.iam.get_user) == DENIED
    why = explained(server, user.s3.get_object, Bucket=box, Key="k")
    assert "kms:ViaService in statement 1 is an unknown condition key" in why
    assert outcome(user.assume, root.new_role(trust(user.arn, Condition=condition))) == DENIED


def test_an_unknown_variable_never_widens_access(root, box):
    user, variable = root.new_user(), "${glue:Team}"
    for statement in [
        allow("s3:GetObject", s3_arn(f"{box}/{variable}*")),
        allow("s3:GetObject", s3_arn(f"{box}/${{glue:Team, 'k'}}")),
        {"Effect": "Allow", "Action": "s3:GetObject", "NotResource": s3_arn(f"{box}/{variable}")},
        allow("s3:GetObject", Condition={"StringNotEquals": {"aws:username": variable}}),
        allow("s3:GetObject", Condition={"StringLike": {"aws:username": "${glue:Team, ''}*"}}),
    ]:
        root.set_policy(user, statement)
        assert user.reads(box) == DENIED, statement

    root.set_policy(user, allow("s3:GetObject", [s3_arn(variable), s3_arn(f"{box}/*")]))
    assert user.reads(box) == OK


def test_the_location_of_a_new_bucket_is_the_region_of_the_server(root):
    for region, expected in ((REGION, OK), ("eu-north-1", DENIED)):
        elsewhere = {"StringNotLike": {"s3:LocationConstraint": region}}
        user = root.new_user(allow("s3:*"), deny("s3:CreateBucket", Condition=elsewhere))
        assert outcome(user.s3.create_bucket, Bucket=fresh_name()) == expected


def test_the_requested_region_is_that_of_the_server(server, root, box):
    def within(region):
        elsewhere = {"StringNotEquals": {"aws:RequestedRegion": region}}
        return root.new_user(allow(["*", "admin:GetStatus"]), deny("*", Condition=elsewhere))

    here, there = within(REGION), within("eu-north-1")
    assert (here.reads(box), outcome(here.iam.get_user)) == (OK, OK)
    assert (there.reads(box), outcome(there.iam.get_user)) == (DENIED, DENIED)
    assert [user.admin("GET", "status").status for user in (here, there)] == [200, 403]
    check = ["--user", here.name, "--action", "s3:GetObject", "--resource", f"s3://{box}/k"]
    assert admin(server, "access", "check", *check).startswith("allowed")

    # A client cannot choose it by its signature.
    signer = Signer(there.access_key, there.secret_key, region="eu-north-1")
    assert Raw(server.address).request("GET", f"/{box}/k", signer=signer).code == "AccessDenied"
