"""MalformedXML says which element is wrong."""

import pytest

from harness.checksums import md5

ACTION = "<Status>Enabled</Status><Expiration><Days>1</Days></Expiration>"
RULE = f"<Rule><Filter/>{ACTION}</Rule>"


@pytest.mark.parametrize(
    "subresource, root, inner, words",
    [
        (
            "lifecycle",
            "LifecycleConfiguration",
            f"{RULE}<Rule><ID>logs</ID>{ACTION}</Rule>",
            ["rule 2", "logs", "Filter"],
        ),
        ("lifecycle", "LifecycleConfiguration", RULE.replace(">1<", ">one<"), ["rule 1", "Days"]),
        (
            "lifecycle",
            "LifecycleConfiguration",
            f"<Rule><Filter>a/</Filter>{ACTION}</Rule>",
            ["rule 1", "Filter"],
        ),
        ("lifecycle", "Lifecycle", RULE, ["LifecycleConfiguration"]),
        ("cors", "CORSConfiguration", "<CORSRule><AllowedOrigins/></CORSRule>", ["AllowedOrigins"]),
        ("versioning", "VersioningConfiguration", "<Status>On</Status>", ["Status", "Suspended"]),
        ("website", "WebsiteConfiguration", "<Index/>", ["Index"]),
    ],
)
def test_the_message_names_the_element(raw, bucket, subresource, root, inner, words):
    body = f"<{root}>{inner}</{root}>".encode()
    answer = raw.request("PUT", f"/{bucket}?{subresource}", [("Content-MD5", md5(body))], body)
    assert answer.code == "MalformedXML" and all(word in answer.message for word in words), answer
