"""The audit trail does not depend on the log level, and says what was changed."""

from harness.admin import admin
from harness.iam import Caller, allow
from harness.server import strip_colours


def test_the_trail_is_written_at_any_level_with_the_values(make_server):
    server = make_server(config={"log": "error"}).start()
    root = Caller(server)
    user = root.new_user(allow("s3:*"))
    user.session()
    user.s3.create_bucket(Bucket="audited")
    admin(server, "coding", "set", "off")
    admin(server, "failure-domain", "disk")
    admin(server, "account", "create", "team")

    lines = strip_colours(server.log()).splitlines()
    for words in [
        ("changed access", user.access_key),
        ("issued temporary credentials", user.arn),
        ("changed access or protection", "CreateBucket", "audited"),
        ("an admin request", "SetCoding", "choice=off"),
        ("an admin request", "SetFailureDomain", "domain=disk"),
        ("an admin request", "CreateAccount", "name=team"),
    ]:
        assert any(all(word in line for word in words) for line in lines), words
    assert all(" audit: " in line for line in lines if " INFO " in line)
