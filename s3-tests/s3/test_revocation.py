"""Three gateways with warm caches: a change of access counts at the very next request on each."""

import pytest

from harness.clients import keys_of
from harness.cluster import GATEWAY, VOTER, Cluster
from harness.iam import DENIED, OK, UNKNOWN_KEY, Caller, allow, deny, document, outcome, trust

pytestmark = pytest.mark.slow

# A gateway may answer each of these from other caches. Only the first request after a change finds
# them warm, so every case is run once for each.
REQUESTS = {
    "get": lambda caller, bucket: caller.reads(bucket),
    "put": lambda caller, bucket: caller.writes(bucket),
    "list": lambda caller, bucket: outcome(keys_of, caller.s3, bucket),
    "location": lambda caller, bucket: outcome(caller.s3.get_bucket_location, Bucket=bucket),
    "buckets": lambda caller, bucket: outcome(caller.s3.list_buckets),
}
S3 = allow("s3:*")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    roles = [VOTER] * 3 + [GATEWAY] * 3
    with Cluster(tmp_path_factory.mktemp("cluster"), roles=roles) as cluster:
        yield cluster
        cluster.check_log()


@pytest.fixture(scope="module")
def root(cluster):
    return Caller(cluster)


def everywhere(cluster, *callers):
    """Returns each caller for each gateway."""
    gateways = cluster.of_role("gateway")
    return [caller.at(gateway) for caller in callers for gateway in gateways]


@pytest.fixture(params=REQUESTS)
def check(request, cluster, root):
    """Checks that all gateways answer `before` to the callers, and `after` after `change`."""
    send = REQUESTS[request.param]

    def check(callers, change, before, after, owner=root):
        bucket, clients = owner.new_bucket(), everywhere(cluster, *callers)
        for _ in range(2):
            assert [send(client, bucket) for client in clients] == [before] * len(clients)
        change()
        assert [send(client, bucket) for client in clients] == [after] * len(clients)

    return check


@pytest.mark.parametrize("removal", ["deleted key", "disabled key", "deleted user"])
def test_a_removed_key_or_user(root, check, removal):
    user = root.new_user(S3)
    key = {"UserName": user.name, "AccessKeyId": user.access_key}
    purge = {"changes": [{"kind": "user", "name": user.name, "edits": ["purge"]}]}
    change = {
        "deleted key": lambda: root.iam.delete_access_key(**key),
        "disabled key": lambda: root.iam.update_access_key(**key, Status="Inactive"),
        "deleted user": lambda: root.operate("POST", "iam/changes", purge),
    }[removal]
    callers = [user, user.session(), user.assume(root.new_role(trust(user.arn), S3))]
    check(callers, change, OK, UNKNOWN_KEY)


def test_a_removed_role(root, check):
    role = root.new_role(trust(root.arn), allow("*"))
    session = root.assume(role)
    chained = session.assume(root.new_role(trust(role["Arn"]), S3))
    check([session, chained], lambda: root.remove_role(role), OK, UNKNOWN_KEY)


def test_a_removed_and_a_new_inline_policy(root, check):
    user = root.new_user(S3)
    callers, policy = [user, user.session()], {"UserName": user.name, "PolicyName": "own"}
    check(callers, lambda: root.iam.delete_user_policy(**policy), OK, DENIED)
    check(callers, lambda: root.set_policy(user, S3), DENIED, OK)


def test_a_changed_and_a_detached_managed_policy(root, check):
    iam, role, policy = root.iam, root.new_role(trust(root.arn)), {"PolicyArn": root.new_policy(S3)}
    attachment = {"RoleName": role["RoleName"], **policy}
    iam.attach_role_policy(**attachment)
    iam.create_policy_version(**policy, PolicyDocument=document(deny("*")))

    def use(version):
        return lambda: iam.set_default_policy_version(**policy, VersionId=version)

    limited = root.assume(
        root.new_role(trust(root.arn), S3), PolicyArns=[{"arn": policy["PolicyArn"]}]
    )
    session = root.assume(role)
    check([session, limited], use("v2"), OK, DENIED)
    check([session, limited], use("v1"), DENIED, OK)
    check([session], lambda: iam.detach_role_policy(**attachment), OK, DENIED)


def test_a_changed_group(root, check):
    iam, user, group = root.iam, root.new_user(), root.new_group(S3)
    callers, membership = [user, user.session()], {"GroupName": group, "UserName": user.name}
    check(callers, lambda: iam.add_user_to_group(**membership), DENIED, OK)
    check(callers, lambda: iam.remove_user_from_group(**membership), OK, DENIED)
    iam.add_user_to_group(**membership)
    check(callers, lambda: iam.delete_group_policy(GroupName=group, PolicyName="own"), OK, DENIED)


def test_a_suspended_account(root, check):
    tenant = root.new_account()
    user = tenant.new_user(S3)

    def suspend():
        root.operate("PUT", f"accounts/{tenant.name}", {"is_suspended": True})

    check([tenant, user, user.session()], suspend, OK, UNKNOWN_KEY, owner=tenant)


def test_iam_sts_and_the_admin_api_follow_too(cluster, root):
    user = root.new_user(allow(["iam:GetUser", "sts:AssumeRole", "admin:GetOmOverview"]))
    role, clients = root.new_role(trust(root.account)), everywhere(cluster, user)

    def answers():
        return {
            (outcome(one.iam.get_user), outcome(one.assume, role), one.admin("GET", "om").status)
            for one in clients
        }

    assert answers() == answers() == {(OK, OK, 200)}
    root.set_policy(user, S3)
    assert answers() == {(DENIED, DENIED, 403)}
    root.remove_user(user)
    assert answers() == {((403, "InvalidClientTokenId"), (403, "InvalidClientTokenId"), 401)}
