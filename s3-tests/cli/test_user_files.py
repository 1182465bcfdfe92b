"""Files give the same result however they were saved, and whichever tool has printed them."""

import json
import subprocess
import sys

import pytest

from harness import server as servers
from harness.admin import admin
from harness.authority import Authority
from harness.clients import client_of, fresh_name
from harness.hosts import Host
from harness.iam import OK, Caller, allow, document, outcome
from harness.saving import SAVINGS

each_saving = pytest.mark.parametrize("save", SAVINGS.values(), ids=SAVINGS)
PORTS = "--s3-addr 127.0.0.1:0 --admin-addr 127.0.0.1:0 --console-addr 127.0.0.1:0"
SECRET = "a secret of 25 characters"
RULE = {"ID": "a", "Status": "Enabled", "Filter": {"Prefix": "tmp/"}, "Expiration": {"Days": 30}}


@pytest.fixture
def host(tmp_path):
    host = Host(tmp_path / "home")
    yield host
    host.kill()


@each_saving
def test_documents(run, server, s3, bucket, tmp_path, save):
    file, place = tmp_path / "file", f"s3://{bucket}"
    statement = allow("s3:GetObject", f"arn:aws:s3:::{bucket}/*")
    file.write_bytes(save(document(statement | {"Effect": "Deny", "Principal": "*"})))
    run("bucket", "policy", place, "--file", file)
    assert json.loads(s3.get_bucket_policy(Bucket=bucket)["Policy"])["Statement"]

    file.write_bytes(save(json.dumps({"Rules": [RULE]}, indent=2)))
    run("bucket", "lifecycle", place, "--file", "-", stdin=file.read_bytes())
    assert s3.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"] == [RULE]
    preview = json.loads(
        admin(server, "lifecycle", "preview", place, "--rules", str(file), "--json")
    )
    assert [rule["id"] for rule in preview["rules"]] == ["a"]

    file.write_bytes(save(document(statement)))
    run("policy", "create", fresh_name(), file, *server.operated_by())


@each_saving
def test_secrets(run, server, client_environment, tmp_path, save):
    file, key = tmp_path / "secret", fresh_name()
    file.write_bytes(save(SECRET + "\n"))
    run("key", "import", key, "--user", key, "--secret-file", file, *server.operated_by())
    assert outcome(Caller(server, key, SECRET).sts.get_caller_identity) == OK

    client_environment["AWS_SECRET_ACCESS_KEY"] = f"\ufeff{servers.ROOT_SECRET_KEY}\r"
    run("ls")


@each_saving
def test_aws_profiles(run, client_environment, tmp_path, save):
    text = "[profile home]\nAWS_ACCESS_KEY_ID = HOMEKEY\nAws_Secret_Access_Key: homesecret\n"
    (tmp_path / "no-config").write_bytes(save(text + "ENDPOINT_URL=http://127.0.0.1:1\n"))
    del client_environment["AWS_ENDPOINT_URL"]
    assert b"AWS_SECRET_ACCESS_KEY=homesecret\n" in run("env", "--profile", "home")


@each_saving
def test_the_files_of_a_server(host, tmp_path, save):
    files = Authority(tmp_path)
    for name, text in {
        "node.toml": '[s3]\ncertificate = "public.pem"\nkey = "private.pem"\n',
        "public.pem": files.certificate.read_text(),
        "private.pem": files.key.read_text(),
        "password": SECRET + "\n",
        "store.toml": '[users.app]\nkeys = [{ access_key = "app-1", secret_file = "password" }]\n'
        'inline_policies.own = { file = "own.json" }\n',
        "own.json": document(allow("s3:*")),
        "ca.pem": files.ca.read_text(),
    }.items():
        (host.home / name).write_bytes(save(text))
        (host.home / name).chmod(0o600)

    variables = "FERROZONE_ROOT_USER=operator FERROZONE_ROOT_PASSWORD_FILE=password"
    line = f"{variables} ferrozone server data {PORTS} --config node.toml --provision store.toml"
    host.launch(line).banner()
    url = json.loads((host.home / "data/endpoints.json").read_text())["s3"]
    for key in ("operator", "app-1"):
        variables = f"AWS_ACCESS_KEY_ID={key} AWS_SECRET_ACCESS_KEY='{SECRET}' AWS_CA_BUNDLE=ca.pem"
        host(f"{variables} ferrozone mb s3://of-{key} --endpoint {url}")


@each_saving
def test_the_variables_of_minio(host, save):
    text = f'# Keys\nexport MINIO_ROOT_USER=operator\nMINIO_ROOT_PASSWORD="{SECRET}"\n'
    (host.home / "config.env").write_bytes(save(text))
    variables = "MINIO_CONFIG_ENV_FILE=config.env MINIO_ROOT_USER=overridden"
    host.launch(f"{variables} ferrozone server data --compat minio {PORTS}").banner()
    url = json.loads((host.home / "data/endpoints.json").read_text())["s3"]
    host(
        f"AWS_ACCESS_KEY_ID=operator AWS_SECRET_ACCESS_KEY='{SECRET}' ferrozone ls --endpoint {url}"
    )


@pytest.mark.parametrize(
    "filters, cause",
    [
        ('"Filter": {"Prefix": "tmp/"}, "Filter": {"ObjectSizeLessThan": 9}', "Filter is repeated"),
        ('"Filter": {"Prefix": []}', "Prefix must not be a list"),
        ('"Filter": {"Prefix": {}}', "Prefix must be a string"),
        ('"Filter": {"Prefix": null}', "Prefix must not be null"),
        ('"Filter": "tmp/"', "Filter must have fields"),
        ('"Filter": {"prefix": "tmp/"}', "prefix"),
        ('"Filter": {"Prefix": "größe"}', "encoding"),
    ],
)
def test_a_rule_never_loses_its_filter(run, s3, bucket, filters, cause):
    text = f'{{"Rules": [{{"Status": "Enabled", {filters}, "Expiration": {{"Days": 1}}}}]}}'
    words = ("bucket", "lifecycle", f"s3://{bucket}", "--file", "-")
    as_ours = f'{{"bucket": "b", "lifecycle": {text.replace("Rules", "Rule")}}}'
    for document_text in (text, as_ours):
        assert cause in run(*words, stdin=document_text.encode("cp1252"), code=1)
    assert outcome(s3.get_bucket_lifecycle_configuration, Bucket=bucket)[0] == 404


def settings(bucket):
    """Returns, by our name for each setting, that of the aws cli and the arguments that set it."""
    tagged = {"And": {"Prefix": "a", "Tags": [{"Key": "k", "Value": "v"}]}}
    transition = {"Date": "2030-01-01T00:00:00Z", "StorageClass": "STANDARD_IA"}
    rules = [RULE, {"ID": "b", "Status": "Enabled", "Filter": tagged, "Transitions": [transition]}]
    routing = [{"Condition": {"KeyPrefixEquals": "a"}, "Redirect": {"ReplaceKeyWith": "b"}}]
    denial = allow("s3:GetObject", f"arn:aws:s3:::{bucket}/*", Principal="*") | {"Effect": "Deny"}
    default = {"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}
    retention = {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 2}}
    queue = {"Id": "q", "QueueArn": "arn:aws:sqs:::hook", "Events": ["s3:ObjectCreated:*"]}
    queue["Filter"] = {"Key": {"FilterRules": [{"Name": "Suffix", "Value": ".jpg"}]}}
    return {
        "versioning": ("bucket-versioning", {"VersioningConfiguration": {"Status": "Enabled"}}),
        "object-lock": (
            "object-lock-configuration",
            {"ObjectLockConfiguration": {"ObjectLockEnabled": "Enabled", "Rule": retention}},
        ),
        "tags": ("bucket-tagging", {"Tagging": {"TagSet": [{"Key": "bucket", "Value": "x"}]}}),
        "lifecycle": (
            "bucket-lifecycle-configuration",
            {
                "LifecycleConfiguration": {"Rules": rules},
                "TransitionDefaultMinimumObjectSize": "varies_by_storage_class",
            },
        ),
        "cors": (
            "bucket-cors",
            {
                "CORSConfiguration": {
                    "CORSRules": [{"AllowedMethods": ["GET"], "AllowedOrigins": ["*"]}]
                }
            },
        ),
        "website": (
            "bucket-website",
            {"WebsiteConfiguration": {"IndexDocument": {"Suffix": "i"}, "RoutingRules": routing}},
        ),
        "encryption": (
            "bucket-encryption",
            {"ServerSideEncryptionConfiguration": {"Rules": [default]}},
        ),
        "public-access-block": (
            "public-access-block",
            {"PublicAccessBlockConfiguration": {"BlockPublicAcls": True}},
        ),
        "ownership-controls": (
            "bucket-ownership-controls",
            {"OwnershipControls": {"Rules": [{"ObjectOwnership": "BucketOwnerPreferred"}]}},
        ),
        "notification": (
            "bucket-notification-configuration",
            {"NotificationConfiguration": {"QueueConfigurations": [queue]}},
        ),
        "replication": ("bucket-replication", None),
        "policy": ("bucket-policy", {"Policy": document(denial)}),
    }


def test_each_setting_is_read_as_it_is_printed(make_server, run, client_environment):
    server, remote = make_server().start(), make_server().start()
    s3, place = client_of(server), "s3://box"
    s3.create_bucket(Bucket="box")
    client_environment |= {
        "AWS_ENDPOINT_URL": server.endpoint,
        "TARGET_ACCESS_KEY_ID": servers.ROOT_ACCESS_KEY,
        "TARGET_SECRET_ACCESS_KEY": servers.ROOT_SECRET_KEY,
    }
    hook = ("hook", f"{remote.endpoint}/hook", "--secret-env", "TARGET_SECRET_ACCESS_KEY")
    run("admin", "target", "set", *hook, *server.operated_by())

    def aws(name):
        command = [sys.executable, "-m", "awscli", "s3api", f"get-{name}", "--bucket", "box"]
        return subprocess.run(command, env=client_environment, capture_output=True).stdout

    for ours, (theirs, arguments) in settings("box").items():
        if arguments:
            getattr(s3, "put_" + theirs.replace("-", "_"))(Bucket="box", **arguments)
        else:
            run("bucket", ours, place, "--to", f"{remote.endpoint}/box", *server.operated_by())
        of_aws, shown = aws(theirs), run("bucket", ours, place, "--json")

        for printed in (shown, of_aws):
            run("bucket", ours, place, *(["off"] if ours == "versioning" else ["--clear"]))
            assert run("bucket", ours, place, "--json") != shown
            assert run("bucket", ours, place, "--json", "--file", "-", stdin=printed) == shown
        assert json.loads(aws(theirs).replace(b"\\n", b"")).keys() == json.loads(of_aws).keys()
        assert ours == "policy" or aws(theirs) == of_aws


def test_settings_take_the_usual_durations_and_switches(host):
    variables = "FERROZONE_OM__DELETE_GRACE=1h30m FERROZONE_OM__STATE_SCRUB_INTERVAL=1W"
    switches = "FERROZONE_S3__STRICT_REGION=OFF FERROZONE_ONE_DEVICE=ON"
    host.launch(f"{variables} {switches} ferrozone server a b {PORTS}").banner()
    host("ferrozone mb s3://box")
    assert "is on" in host("ferrozone bucket versioning s3://box ON")
    assert "X-Amz-Expires=5400" in host(
        "echo | ferrozone cp - s3://box/k; ferrozone share s3://box/k --expires 1H30m"
    )
