"""Chromium: changes every setting of a bucket by its form, writes policies, and asks who may do
what.
"""

import json
import os
import shutil
import urllib.error
import urllib.request

import pytest

from harness.clients import fresh_name, refusal
from harness.console import WAIT_S
from harness.running import run
from harness.server import ALT_ACCESS_KEY, ALT_ID, ALT_SECRET_KEY, ROOT_SECRET_KEY
from harness.waiting import wait_until

pytestmark = pytest.mark.clients


class Settings:
    """The forms of a bucket, as a person uses them."""

    def __init__(self, page, bucket, kind="bucket"):
        self.page, self.bucket, self.kind = page, bucket, kind
        page.sign_in()
        page.open(f"{kind}?bucket={bucket}")

    def open(self, setting):
        self.page.press(f"#open-{setting}")
        self.page.find(f"#open-{setting} ~ .form form")

    def fill(self, name, *values):
        """Fills fields with this name, one after another."""
        for index, value in enumerate(values):

            def field(index=index):
                return (
                    self.page.browser.find_elements("css selector", f".setting [name={name}]")[
                        index:
                    ]
                    or [None]
                )[0]

            field = wait_until(f"field {index} with the name {name}", field, WAIT_S)
            if field.tag_name == "select":
                field.find_element("css selector", f"option[value='{value}']").click()
            else:
                field.clear()
                field.send_keys(value)

    def tick(self, name, *wanted):
        """Leaves only the boxes of these values ticked."""
        for box in self.page.browser.find_elements("css selector", f".setting [name={name}]"):
            if box.is_selected() != (box.get_property("value") in wanted):
                box.click()

    def save(self):
        """Saves. The form closes once the setting is stored."""
        self.page.click("Save")
        wait_until(
            "the form to close",
            lambda: not self.page.browser.find_elements("css selector", ".setting form"),
            WAIT_S,
        )


def can_read(url):
    """Whether anybody may read this."""
    try:
        with urllib.request.urlopen(url, timeout=WAIT_S) as answer:
            return answer.status == 200
    except urllib.error.HTTPError as error:
        assert error.code == 403
        return False


def test_each_setting_has_a_form(page, s3, bucket):
    forms = Settings(page, bucket)
    page.sees("Holds nothing yet.")
    forms.open("tags")
    forms.fill("key", "team", "cost")
    forms.fill("value", "web", "42")
    forms.save()
    page.sees("team = web, cost = 42")
    assert s3.get_bucket_tagging(Bucket=bucket)["TagSet"] == [
        {"Key": "team", "Value": "web"},
        {"Key": "cost", "Value": "42"},
    ]

    forms.open("website")
    forms.fill("index", "start.html")
    forms.fill("error", "lost.html")
    forms.save()
    website = s3.get_bucket_website(Bucket=bucket)
    assert (website["IndexDocument"], website["ErrorDocument"]) == (
        {"Suffix": "start.html"},
        {"Key": "lost.html"},
    )

    forms.open("cors")
    forms.fill("origins0", "https://a.example.org, https://*.example.com")
    forms.tick("methods0", "GET", "PUT")
    forms.save()
    page.sees(
        "Pages of https://a.example.org and https://*.example.com may read and store objects."
    )
    [rule] = s3.get_bucket_cors(Bucket=bucket)["CORSRules"]
    assert rule["AllowedOrigins"] == ["https://a.example.org", "https://*.example.com"]
    assert rule["AllowedMethods"] == ["GET", "PUT"]

    page.click("Enable versioning")
    page.sees("can be restored")
    forms.open("lock")
    forms.page.press(".setting select option[value=GOVERNANCE]")
    forms.fill("length", "7")
    forms.save()
    page.sees("New objects cannot be deleted or overwritten for 7 days.")
    lock = s3.get_object_lock_configuration(Bucket=bucket)["ObjectLockConfiguration"]
    assert lock["Rule"]["DefaultRetention"] == {"Mode": "GOVERNANCE", "Days": 7}
    # A locked bucket always keeps versions, and the refusal stands beside the setting.
    page.click("Suspend versioning")
    page.press("dialog .danger")
    page.find("[aria-label='Versioning'] [role=alert]")
    assert s3.get_bucket_versioning(Bucket=bucket)["Status"] == "Enabled"
    assert page.errors() == []


def test_lifecycle_rules_show_a_preview(page, s3, bucket):
    tagged = {
        "ID": "tagged",
        "Status": "Enabled",
        "Filter": {"Tag": {"Key": "team", "Value": "web"}},
        "Expiration": {"Days": 3},
    }
    s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration={"Rules": [tagged]})
    s3.put_object(Bucket=bucket, Key="tmp/<i>old</i>", Body=b"x" * 2048)

    forms = Settings(page, bucket)
    page.sees("Objects with the tag team = web are deleted after 3 days.")
    forms.open("lifecycle")
    page.sees("Another rule stays as it is")

    page.click("Add a rule")
    page.click("Save")
    page.sees("Rule 1 deletes nothing yet.")

    forms.fill("prefix0", "tmp/")
    forms.fill("days0", "7")
    forms.fill("uploadDays0", "2")
    page.click("What would they delete?")
    page.sees("now nothing, within 30 days 1 object (2.0 KiB). For example tmp/<i>old</i>.")
    forms.save()
    page.sees("Objects whose names start with tmp/ are deleted after 7 days.")

    [first, second] = s3.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"]
    assert (first["Filter"], first["Expiration"]) == ({"Prefix": "tmp/"}, {"Days": 7})
    assert first["AbortIncompleteMultipartUpload"] == {"DaysAfterInitiation": 2}
    assert second == tagged

    forms.open("lifecycle")
    page.click("Remove rule 1")
    forms.save()
    assert s3.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"] == [tagged]


def test_saving_a_form_changes_only_what_a_person_changed(page, s3, bucket):
    days = {"Status": "Enabled", "Expiration": {"Days": 3}}
    rules = [
        {"ID": "space", "Filter": {"Prefix": "tmp "}, **days},
        {"ID": "lines", "Filter": {"Prefix": "a\nb"}, **days},
    ]
    s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration={"Rules": rules})
    default = {
        "ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "aws:kms"},
        "BucketKeyEnabled": True,
    }
    s3.put_bucket_encryption(Bucket=bucket, ServerSideEncryptionConfiguration={"Rules": [default]})

    forms = Settings(page, bucket)
    forms.open("lifecycle")
    page.click("Remove rule 1")
    page.click("Cancel")
    forms.open("lifecycle")
    forms.save()
    assert s3.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"] == rules

    forms.open("encryption")
    forms.save()
    assert s3.get_bucket_encryption(Bucket=bucket)["ServerSideEncryptionConfiguration"][
        "Rules"
    ] == [default]


def test_saving_a_form_asks_if_others_changed_the_setting_meanwhile(page, s3, bucket):
    def rules():
        return [
            rule["Expiration"]["Days"]
            for rule in s3.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"]
        ]

    def change(days):
        rule = {"Status": "Enabled", "Filter": {"Prefix": ""}, "Expiration": {"Days": days}}
        s3.put_bucket_lifecycle_configuration(
            Bucket=bucket, LifecycleConfiguration={"Rules": [rule]}
        )

    change(1)
    forms = Settings(page, bucket)
    forms.open("lifecycle")
    page.click("Add a rule")
    forms.fill("days1", "9")
    change(2)
    page.click("Save")
    page.sees("This setting has changed since you opened it.")
    assert rules() == [2]

    page.click("Load the new state")
    wait_until(
        "one rule",
        lambda: len(page.browser.find_elements("css selector", ".setting fieldset")) == 1,
        WAIT_S,
    )
    assert page.find("[name=days0]").get_property("value") == "2"

    forms.fill("days0", "3")
    change(4)
    page.click("Save")
    page.sees("This setting has changed since you opened it.")

    # Whoever saves anyway knows of one change, not of the next.
    change(5)
    page.click("Save anyway")
    wait_until(
        "the form to ask again",
        lambda: page.browser.find_elements("xpath", "//button[.='Save anyway' and not(@disabled)]"),
        WAIT_S,
    )
    assert rules() == [5]
    page.click("Save anyway")
    page.sees("Objects are deleted after 3 days.")
    assert rules() == [3]


def test_every_form_sees_changes_of_others(page, s3, bucket):
    s3.put_bucket_ownership_controls(
        Bucket=bucket, OwnershipControls={"Rules": [{"ObjectOwnership": "ObjectWriter"}]}
    )
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})

    arn = f"arn:aws:s3:::{bucket}"
    policy = {
        "Statement": {
            "Effect": "Allow",
            "Principal": {"AWS": ALT_ID},
            "Action": "s3:ListBucket",
            "Resource": arn,
        }
    }
    default = {"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}
    cors = {"AllowedOrigins": ["https://a.example.org"], "AllowedMethods": ["GET"]}
    block = {
        "BlockPublicAcls": True,
        "IgnorePublicAcls": False,
        "BlockPublicPolicy": True,
        "RestrictPublicBuckets": True,
    }

    changes = {
        "bucket": {
            "lock": lambda: s3.put_object_lock_configuration(
                Bucket=bucket, ObjectLockConfiguration={"ObjectLockEnabled": "Enabled"}
            ),
            "encryption": lambda: s3.put_bucket_encryption(
                Bucket=bucket, ServerSideEncryptionConfiguration={"Rules": [default]}
            ),
            "website": lambda: s3.put_bucket_website(
                Bucket=bucket, WebsiteConfiguration={"IndexDocument": {"Suffix": "a.html"}}
            ),
            "cors": lambda: s3.put_bucket_cors(
                Bucket=bucket, CORSConfiguration={"CORSRules": [cors]}
            ),
            "tags": lambda: s3.put_bucket_tagging(
                Bucket=bucket, Tagging={"TagSet": [{"Key": "a", "Value": "b"}]}
            ),
        },
        "access": {
            "policy": lambda: s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps(policy)),
            "public": lambda: s3.put_public_access_block(
                Bucket=bucket, PublicAccessBlockConfiguration=block
            ),
            "grants": lambda: s3.put_bucket_acl(Bucket=bucket, GrantRead=f"id={ALT_ID}"),
            "owners": lambda: s3.put_bucket_ownership_controls(
                Bucket=bucket,
                OwnershipControls={"Rules": [{"ObjectOwnership": "BucketOwnerPreferred"}]},
            ),
        },
    }

    forms = Settings(page, bucket)
    for kind, settings in changes.items():
        page.open(f"{kind}?bucket={bucket}")
        for setting, change in settings.items():
            forms.open(setting)
            if setting == "cors":
                forms.fill("origins0", "https://b.example.org")
            change()
            page.press(".setting form button:not([type=button])")
            page.sees("This setting has changed since you opened it.")
            page.click("Load the new state")
            wait_until(
                f"the new state of {setting}",
                lambda: "has changed since" not in page.text(),
                WAIT_S,
            )
            forms.save()
        page.sees({"bucket": "a = b", "access": "alt may see names of objects."}[kind])
    assert s3.get_bucket_acl(Bucket=bucket)["Grants"][-1]["Permission"] == "READ"
    assert page.errors() == []


def test_new_objects_are_encrypted(page, s3, bucket):
    forms = Settings(page, bucket)
    forms.open("encryption")
    forms.fill("cipher", "AES256")
    forms.save()
    page.sees("New objects are encrypted.")
    assert s3.put_object(Bucket=bucket, Key="a", Body=b"a")["ServerSideEncryption"] == "AES256"
    forms.open("encryption")
    forms.fill("cipher", "aws:kms")
    forms.fill("key", "reports")
    forms.save()
    page.sees("New objects are encrypted with the key reports.")
    forms.open("encryption")
    forms.fill("cipher", "")
    forms.save()
    assert "ServerSideEncryption" not in s3.put_object(Bucket=bucket, Key="a", Body=b"a")


def test_requests_are_written_into_a_bucket(page, s3, bucket):
    def logs():
        return s3.list_objects_v2(Bucket=target, Prefix="all/").get("Contents", [])

    target = fresh_name()
    forms = Settings(page, bucket)
    forms.open("log")
    forms.fill("target", target)
    forms.fill("prefix", "all/")
    page.click("Save")
    page.sees("The target bucket for logging does not exist")

    s3.create_bucket(Bucket=target)
    reading = {
        "Effect": "Allow",
        "Principal": {"AWS": ALT_ID},
        "Action": "s3:GetObject",
        "Resource": f"arn:aws:s3:::{target}/*",
    }
    s3.put_bucket_policy(Bucket=target, Policy=json.dumps({"Statement": reading}))
    forms.save()
    page.sees(f"Requests to this bucket are written into {target}/all/ every few minutes.")
    assert [
        statement["Effect"]
        for statement in json.loads(s3.get_bucket_policy(Bucket=target)["Policy"])["Statement"]
    ] == ["Allow"] * 2

    s3.list_objects_v2(Bucket=bucket)
    wait_until("a log", logs, WAIT_S)
    page.click(f"{target}/all/")
    page.sees(logs()[0]["Key"].removeprefix("all/"))

    # What the form does not show stays, and so does a permission that is there.
    grants = [{"Grantee": {"Type": "CanonicalUser", "ID": ALT_ID}, "Permission": "READ"}]
    s3.put_bucket_ownership_controls(
        Bucket=target, OwnershipControls={"Rules": [{"ObjectOwnership": "ObjectWriter"}]}
    )
    logging = {
        "TargetBucket": target,
        "TargetPrefix": "all/",
        "TargetGrants": grants,
        "TargetObjectKeyFormat": {"PartitionedPrefix": {"PartitionDateSource": "DeliveryTime"}},
    }
    s3.put_bucket_logging(Bucket=bucket, BucketLoggingStatus={"LoggingEnabled": logging})
    page.open(f"bucket?bucket={bucket}")
    forms.open("log")
    forms.save()
    assert s3.get_bucket_logging(Bucket=bucket)["LoggingEnabled"] == logging
    assert len(json.loads(s3.get_bucket_policy(Bucket=target)["Policy"])["Statement"]) == 2

    policy = json.loads(s3.get_bucket_policy(Bucket=target)["Policy"])
    denial = {"Action": "s3:PutObject", "Resource": f"arn:aws:s3:::{target}/*"}
    policy["Statement"].append({"Effect": "Deny", "Principal": "*", **denial})
    s3.put_bucket_policy(Bucket=target, Policy=json.dumps(policy))
    page.browser.refresh()
    page.sees("has a Deny statement")

    s3.delete_bucket_policy(Bucket=target)
    page.browser.refresh()
    page.sees("On, but lost")
    forms.open("log")
    page.press(".setting option[value=false]")
    forms.save()
    page.sees("Off. Requests to this bucket are not logged.")
    assert "LoggingEnabled" not in s3.get_bucket_logging(Bucket=bucket)
    assert page.errors() == []


def test_rules_that_the_form_does_not_show_stay(page, s3, bucket):
    rules = [{"Condition": {"KeyPrefixEquals": "a&b/"}, "Redirect": {"ReplaceKeyPrefixWith": "c/"}}]
    s3.put_bucket_website(
        Bucket=bucket,
        WebsiteConfiguration={"IndexDocument": {"Suffix": "index.html"}, "RoutingRules": rules},
    )
    forms = Settings(page, bucket)
    forms.open("website")
    forms.fill("index", "start.html")
    forms.save()
    website = s3.get_bucket_website(Bucket=bucket)
    assert website["IndexDocument"] == {"Suffix": "start.html"} and website["RoutingRules"] == rules


def test_a_refused_setting_keeps_its_form_and_says_why(page, s3, bucket):
    forms = Settings(page, bucket)
    forms.open("tags")
    forms.fill("key", "aws:mine")
    page.click("Save")
    page.sees("System tags cannot be added")
    assert page.find(".setting [name=key]").get_property("value") == "aws:mine"
    assert refusal(s3.get_bucket_tagging, Bucket=bucket)[1] == "NoSuchTagSet"


def test_a_quota_is_set_and_holds(page, s3, bucket):
    forms = Settings(page, bucket)
    forms.open("quota")
    forms.fill("count", "1")
    forms.save()
    page.sees("At most 1 object.")
    s3.put_object(Bucket=bucket, Key="a", Body=b"")
    assert refusal(s3.put_object, Bucket=bucket, Key="b", Body=b"")[1] == "QuotaExceeded"


def test_unfinished_uploads_are_deleted(page, s3, bucket):
    for key in ("a", "b & <b>c</b>/ü\x01"):
        s3.create_multipart_upload(Bucket=bucket, Key=key)
    page.sign_in()
    page.open(f"bucket?bucket={bucket}")
    page.sees("2 unfinished uploads")
    page.click("Delete them")
    page.click("Delete 2 uploads")

    def is_empty():
        # Without the encoding, boto3 cannot read names with control characters.
        return "Uploads" not in s3.list_multipart_uploads(Bucket=bucket, EncodingType="url")

    wait_until("the uploads to go", is_empty, WAIT_S)


def test_a_bucket_with_a_lock_is_made(page, s3):
    bucket = fresh_name()
    page.sign_in()
    page.open("objects")
    page.find("[name=name]").send_keys(bucket)
    page.press("[name=keeps] option[value=lock]")
    page.click("Create bucket")
    page.click(bucket)
    assert (
        s3.get_object_lock_configuration(Bucket=bucket)["ObjectLockConfiguration"][
            "ObjectLockEnabled"
        ]
        == "Enabled"
    )


def test_a_folder_is_opened_to_everybody(page, server, s3, bucket):
    for key in ("public/a", "b"):
        s3.put_object(Bucket=bucket, Key=key, Body=b"")
    forms = Settings(page, bucket, "access")
    page.sees("Only root may use it, and those of its IAM users whose policies allow it.")

    forms.open("policy")
    page.find("input[name=answer]").send_keys("public/")
    page.click("Add")
    page.sees("Anyone may read objects under public/.")
    page.click("Save")
    page.sees("Access Denied")

    page.click("Allow a public policy")
    page.sees("Blocked in part")
    forms.save()
    wait_until(
        "everybody to read", lambda: can_read(f"{server.endpoint}/{bucket}/public/a"), WAIT_S
    )
    assert not can_read(f"{server.endpoint}/{bucket}/b")

    page.open(f"access?bucket={bucket}")
    page.sees("Anyone may read objects under public/.")
    assert page.errors() == []


def test_mistakes_in_a_policy_are_shown_where_they_are(page, s3, bucket):
    forms = Settings(page, bucket, "access")
    forms.open("policy")
    editor = page.find("textarea")

    def write(text):
        editor.clear()
        editor.send_keys(text)

    write('{\n"Statement": [\n}')
    page.sees("Line 3")
    page.sees("This is not JSON")

    statement = {
        "Effect": "Allow",
        "Principal": {"AWS": "nobody-here"},
        "Resource": f"arn:aws:s3:::{bucket}/*",
    }
    write('{"Statement":\n' + json.dumps({**statement, "Action": "s3:GetObjekt"}) + "}")
    page.sees("Line 2")
    page.sees("There is no action s3:GetObjekt.")

    write('{"Statement":\n' + json.dumps({**statement, "Action": "s3:GetObject"}) + "}")
    page.sees("nobody-here may read objects.")
    # Only the server knows its users.
    page.click("Save")
    page.sees("Invalid principal in policy: nobody-here")
    assert refusal(s3.get_bucket_policy, Bucket=bucket)[1] == "NoSuchBucketPolicy"


def test_the_server_knows_all_actions_that_are_offered(page, s3, bucket):
    page.sign_in()
    page.open("access")
    page.find("datalist option")
    options = page.browser.find_elements("css selector", "datalist option")
    actions = [option.get_property("value") for option in options]
    assert len(actions) > 70

    arn = f"arn:aws:s3:::{bucket}"
    statement = {
        "Effect": "Allow",
        "Principal": {"AWS": ALT_ID},
        "Action": actions,
        "Resource": [arn, f"{arn}/*"],
    }
    s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps({"Statement": statement}))
    page.open(f"access?bucket={bucket}")
    page.sees(f"{ALT_ID} may do everything.")


def test_an_operator_learns_who_may_and_why_not(page, s3, alt, bucket):
    s3.put_object(Bucket=bucket, Key="a", Body=b"")
    with pytest.raises(alt.exceptions.ClientError) as refused:
        alt.get_object(Bucket=bucket, Key="a")
    page.sign_in()
    page.open(f"access?bucket={bucket}")
    page.find("form [name=user]").send_keys("alt")
    page.find("form [name=key]").send_keys("a")
    page.click("Ask")
    page.sees(f"No. No rule allows s3:GetObject on {bucket}/a to alt.")
    page.find("[name=request]").send_keys(refused.value.response["ResponseMetadata"]["RequestId"])
    page.click("Explain")
    page.sees("Operation\nGetObject")


def test_others_see_neither_rules_nor_questions(page, s3, bucket):
    page.sign_in(ALT_ACCESS_KEY, ALT_SECRET_KEY)
    page.open(f"access?bucket={bucket}")
    page.sees("do not let you see who may use this bucket")
    page.open(f"bucket?bucket={bucket}")
    page.sees("do not let you see these settings")
    assert "Ask" not in page.text() and "Holds" not in page.text()


def test_rules_full_of_markup_are_shown_and_never_run(page, s3, bucket):
    markup = "<img src=x onerror=document.title='run'>\u202e"
    arn = f"arn:aws:s3:::{bucket}"
    statement = {
        "Sid": markup,
        "Effect": "Allow",
        "Principal": {"AWS": ALT_ID},
        "Action": "s3:GetObject",
        "Resource": f"{arn}/{markup}/*",
    }
    s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps({"Statement": statement}))
    cors = [{"ID": markup, "AllowedOrigins": [markup], "AllowedMethods": ["GET"]}]
    s3.put_bucket_cors(Bucket=bucket, CORSConfiguration={"CORSRules": cors})

    page.sign_in()
    for address in ("access?setting=policy&", "access?", "bucket?setting=cors&"):
        page.open(f"{address}bucket={bucket}")
        page.sees("<img src=x onerror=document.title='run'>\\u202e")
    assert page.browser.title != "run"
    assert page.errors() == []


# The programs that the tests have, and an object that the snippet stores.
@pytest.mark.parametrize(
    ("client", "program", "key"),
    [
        ("aws cli", "aws", None),
        ("rclone", "rclone", "folder/a.txt"),
        ("restic", "restic", "backup/config"),
        ("Python (boto3)", "python", "README.md"),
        ("Python (minio)", "python", "README.md"),
    ],
)
def test_a_snippet_works_as_it_stands(
    client, program, key, page, s3, bucket, tmp_path, client_environment
):
    if program != "python" and shutil.which(program) is None:
        assert "CI" not in os.environ, f"{program} is missing"
        pytest.skip(f"{program} is not installed")

    (tmp_path / "README.md").write_bytes(b"read me")
    (tmp_path / "folder").mkdir()
    (tmp_path / "folder/a.txt").write_bytes(b"a")
    s3.put_object(Bucket=bucket, Key="seen", Body=b"")

    page.sign_in()
    page.open(f"bucket?bucket={bucket}")
    page.find("[aria-label=Program]")
    page.browser.find_element("xpath", f"//option[.='{client}']").click()
    snippet = page.find(".copy textarea").get_property("value")
    assert ROOT_SECRET_KEY not in snippet and "..." in snippet
    snippet = snippet.replace("...", ROOT_SECRET_KEY)

    # Nothing of the tests' own settings may help.
    environment = {
        name: value for name, value in client_environment.items() if not name.startswith("AWS_")
    }
    words = ["python3", "-c"] if program == "python" else ["sh", "-ec"]
    output = run(environment, *words, snippet, cwd=tmp_path)
    if key is None:
        assert "seen" in output
    else:
        assert s3.head_object(Bucket=bucket, Key=key)["ContentLength"] > 0
