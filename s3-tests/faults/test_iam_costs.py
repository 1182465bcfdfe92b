"""What one account can cost the others by its users, policies and settings."""

import contextlib
import select
import statistics
import time

import pytest

from harness import iam_attacks
from harness.clients import fresh_name, put, refusal
from harness.iam import DENIED, OK, Caller, allow, deny, document, outcome, s3_arn, trust
from harness.iam_attacks import CallFlood, fill_metadata, heavy_account, request_bytes
from harness.raw import Connection, head_bytes
from harness.server import is_benchmark

QUOTA = 100_000
TOO_MUCH = (409, "LimitExceeded")
EXCEEDED = (403, "QuotaExceeded")


def test_a_write_does_not_wait_behind_the_calls_of_another_account(root):
    (tenant, _), bucket, address = heavy_account(root), root.new_bucket(), root.server.address
    request = request_bytes(address, tenant.access_key, tenant.secret_key, "tag_user")
    with contextlib.ExitStack() as stack:
        connections = [stack.enter_context(Connection(address)) for _ in range(150)]
        waiting = select.poll()
        for connection in connections:
            connection.socket.settimeout(300)
            connection.send(request)
            waiting.register(connection.socket, select.POLLIN)

        before = len(waiting.poll())
        # Without turns, one write could still overtake half of the calls.
        for _ in range(2):
            put(root.s3, bucket, "empty", b"")
        assert len(waiting.poll()) - before < (len(connections) - before) / 2

        statuses = {connection.read_response("POST").status for connection in connections}
    assert statuses == {200}


@pytest.mark.benchmark
@pytest.mark.skipif(not is_benchmark(), reason="it only compares speeds")
@pytest.mark.parametrize("call", iam_attacks.CALLS)
def test_more_calls_of_one_account_delay_others_no_more(make_server, call):
    root = Caller(make_server().start())
    (tenant, user), bucket = heavy_account(root), root.new_bucket()
    caller = tenant if call == "tag_user" else user

    def usual_time(connections):
        times = []
        with CallFlood(caller, **{call: connections}) as running:
            for _ in range(20):
                begun = time.monotonic()
                put(root.s3, bucket, "k", bytes(300_000))
                root.new_user().sts.get_session_token()
                times.append(time.monotonic() - begun)
            assert f"{call}: 200" in running.end()
        return statistics.median(times)

    few, many = usual_time(4), usual_time(300)
    print(f"{call}: {few:.3f} s, {many:.3f} s")
    assert many < 4 * few


def test_the_keys_of_a_request_share_the_work_of_a_users_policies(root):
    bucket = root.new_bucket()
    costly = deny("s3:DeleteObject", [s3_arn(f"{bucket}/*ab*")] * 200)
    keys = {"Objects": [{"Key": str(number).ljust(1000, "a")} for number in range(100)]}
    plain, hostile = root.new_user(allow("s3:*")), root.new_user(allow("s3:*"), costly)

    assert len(plain.s3.delete_objects(Bucket=bucket, Delete=keys)["Deleted"]) == 100
    assert outcome(hostile.s3.delete_object, Bucket=bucket, **keys["Objects"][-1]) == OK
    errors = hostile.s3.delete_objects(Bucket=bucket, Delete=keys).get("Errors", [])
    assert len(errors) > 25 and {error["Code"] for error in errors} == {"AccessDenied"}


@pytest.mark.slow
@pytest.mark.parametrize("add", iam_attacks.ADDITIONS, ids=lambda add: add.__name__)
def test_a_quota_bounds_all_that_an_account_adds(root, add):
    stored, last = fill_metadata(root.new_account(bytes=QUOTA), add)
    assert last in (TOO_MUCH, EXCEEDED) and 1_000_000 < stored < QUOTA + (2 << 20)


@pytest.mark.parametrize("end", ["abort", "complete"])
def test_empty_parts_count_until_their_upload_ends(root, end):
    tenant = root.new_account(bytes=QUOTA)
    s3, upload = tenant.s3, {"Bucket": tenant.new_bucket(), "Key": "k"}
    upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
    other = upload | {"Key": "other"}
    other["UploadId"] = s3.create_multipart_upload(Bucket=other["Bucket"], Key="other")["UploadId"]
    first = s3.upload_part(**upload, PartNumber=1, Body=b"")["ETag"]
    for number in range(2, 20):
        s3.upload_part(**upload, PartNumber=number, Body=b"")
    assert fill_metadata(tenant, iam_attacks.add_provider)[1] == TOO_MUCH

    add_part = lambda number: outcome(s3.upload_part, **other, PartNumber=number, Body=b"")
    refused = next(number for number in range(1, 200) if add_part(number) == EXCEEDED)
    assert outcome(s3.upload_part, **upload, PartNumber=2, Body=b"") == OK

    if end == "abort":
        s3.abort_multipart_upload(**upload)
    else:
        parts = {"Parts": [{"PartNumber": 1, "ETag": first}]}
        s3.complete_multipart_upload(**upload, MultipartUpload=parts)
    assert {add_part(refused + number) for number in range(15)} == {OK}


def test_many_downloads_by_one_link_of_signature_version_2_wait(root):
    (tenant, user), address = heavy_account(root), root.server.address
    where = {"Bucket": tenant.new_bucket(), "Key": "missing"}
    link = user.client("s3", signature_version="s3").generate_presigned_url("get_object", where)
    request = head_bytes("GET", "/" + link.split("/", 3)[3], [("Host", "localhost")])
    with contextlib.ExitStack() as stack:
        connections = [stack.enter_context(Connection(address)) for _ in range(300)]
        for connection in connections:
            connection.socket.settimeout(300)
            connection.send(request)
        codes = {connection.read_response("GET").code for connection in connections}
    assert codes in ({"NoSuchKey"}, {"AccessDenied"})


def test_metadata_and_objects_share_a_quota(root):
    tenant = root.new_account()
    bucket = tenant.new_bucket()
    assert fill_metadata(tenant, iam_attacks.add_provider, 2_000_000)[1] == OK

    # What was there before the quota counts, and only its first 1.5 MiB are free.
    root.operate("PUT", f"accounts/{tenant.name}", {"quota": {"bytes": 1_000_000}})
    assert refusal(put, tenant.s3, bucket, "large", bytes(700_000)) == EXCEEDED
    put(tenant.s3, bucket, "small", bytes(200_000))
    stored, last = fill_metadata(tenant, iam_attacks.add_provider)
    assert last == TOO_MUCH and 0 < stored < 300_000

    tenant.s3.delete_object(Bucket=bucket, Key="small")
    assert outcome(iam_attacks.add_provider, tenant) == OK


def test_a_full_account_can_still_revoke_and_delete(root):
    tenant = root.new_account(bytes=QUOTA)
    bucket, iam = tenant.new_bucket(), tenant.iam
    users = [tenant.new_user(allow("s3:*")) for _ in range(5)]
    names = [{"UserName": user.name} for user in users]
    role, banned = tenant.new_role(trust(tenant.account)), tenant.new_group(deny("*"))

    assert fill_metadata(tenant)[1] == TOO_MUCH
    while outcome(iam.create_user, UserName=fresh_name()) == OK:
        pass
    assert refusal(tenant.new_bucket) == EXCEEDED
    assert refusal(iam.tag_user, **names[0], Tags=iam_attacks.TAGS) == TOO_MUCH
    denial = tenant.new_policy(deny("s3:*"))

    # Not even those who fill the reserve with denials can prevent a revocation.
    stored, last = fill_metadata(tenant, iam_attacks.add_denial)
    assert last == TOO_MUCH and stored < 1 << 19
    while outcome(tenant.new_policy, deny("s3:*")) == OK:
        pass
    assert [user.reads(bucket) for user in users] == [OK] * 5

    iam.attach_user_policy(**names[0], PolicyArn=denial)
    iam.put_user_policy(**names[1], PolicyName="no", PolicyDocument=document(deny("s3:*")))
    iam.add_user_to_group(**names[2], GroupName=banned)
    iam.update_access_key(**names[3], AccessKeyId=users[3].access_key, Status="Inactive")
    statement = deny("s3:GetObject", s3_arn(f"{bucket}/*"), Principal={"AWS": users[4].arn})
    tenant.s3.put_bucket_policy(Bucket=bucket, Policy=document(statement))
    assert [user.reads(bucket)[0] for user in users] == [403] * 5

    narrower = document(trust(users[0].arn, Condition={"Bool": {"aws:SecureTransport": "true"}}))
    iam.update_assume_role_policy(RoleName=role["RoleName"], PolicyDocument=narrower)
    assert refusal(tenant.assume, role) == DENIED
    tenant.s3.delete_public_access_block(Bucket=bucket)
    tenant.s3.delete_bucket_policy(Bucket=bucket)
    tenant.remove_user(users[3])


def test_an_account_far_beyond_its_quota_can_still_revoke(root):
    tenant = root.new_account()
    user = tenant.new_user(allow("s3:*"))
    assert fill_metadata(tenant, iam_attacks.add_tagged_user, 2_500_000)[1] == OK
    root.operate("PUT", f"accounts/{tenant.name}", {"quota": {"bytes": QUOTA}})

    assert outcome(iam_attacks.add_policy, tenant) == TOO_MUCH
    denial = tenant.new_policy(iam_attacks.large(deny("s3:*")))
    tenant.iam.attach_user_policy(UserName=user.name, PolicyArn=denial)
