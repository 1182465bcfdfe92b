//! Tests of how clients read and set a bucket's policy, ACL, ownership controls and block of public
//! access.
//!
//! Not here: what these allow to others (`access::permission`, auth).

use std::sync::Arc;

use crate::access::gateway::Gateway;
use crate::config::GatewayConfig;
use crate::tests::harness::om::TestOm;
use crate::tests::harness::{TestRequest, TestResponse, gateway, gateway_with};

const ALL_USERS: &str = r#"uri="http://acs.amazonaws.com/groups/global/AllUsers""#;
const OWNERSHIP: &str = "x-amz-object-ownership";

/// Returns a gateway whose new buckets have ACLs and no block of public access, with a bucket.
async fn open_gateway() -> (Arc<Gateway>, Arc<TestOm>) {
    let (gateway, om) =
        gateway_with(GatewayConfig { new_buckets_open: true, ..Default::default() }).await;
    assert_eq!(send(&gateway, "PUT", "/bucket", &[], "").await.verdict(), "200");
    (gateway, om)
}

async fn send(
    gateway: &Arc<Gateway>,
    method: &str,
    uri: &str,
    headers: &[(&str, &str)],
    body: &str,
) -> TestResponse {
    let length = body.len().to_string();
    let mut call = TestRequest::new(method, uri).body(body.as_bytes());
    call.headers = headers.to_vec();
    call.headers.push(("content-length", &length));
    call.send(gateway).await
}

async fn verdict(
    gateway: &Arc<Gateway>,
    method: &str,
    uri: &str,
    headers: &[(&str, &str)],
    body: &str,
) -> String {
    send(gateway, method, uri, headers, body).await.verdict()
}

/// Returns the permissions in a response with an ACL, each with its grantee.
fn grants(response: &TestResponse) -> Vec<(&str, &str)> {
    let grant = |grant: &'_ str| {
        let text = |name: &str| {
            let (_, rest) = grant.split_once(&format!("<{name}>"))?;
            let (text, _) = rest.split_once('<')?;
            Some(response.body.find(text).map(|at| &response.body[at..at + text.len()]).unwrap())
        };
        let grantee = text("ID").or_else(|| text("URI")?.rsplit('/').next()).unwrap();
        (grantee, text("Permission").unwrap())
    };
    response.elements("Grant").into_iter().map(grant).collect()
}

fn policy(principal: &str) -> String {
    format!(
        r#"{{"Statement": [{{"Effect":"Allow","Principal":{{"AWS":"{principal}"}},
            "Action":"s3:GetObject","Resource":"arn:aws:s3:::bucket/*"}}]}}"#
    )
}

#[tokio::test]
async fn a_policy_comes_back_as_it_was_written() {
    let (gateway, _) = gateway().await;
    verdict(&gateway, "PUT", "/bucket", &[], "").await;
    for uri in ["/bucket?policy", "/bucket?policyStatus"] {
        assert_eq!(verdict(&gateway, "GET", uri, &[], "").await, "404 NoSuchBucketPolicy");
    }
    let known = policy("alt-id");
    assert_eq!(verdict(&gateway, "PUT", "/bucket?policy", &[], &known).await, "204");
    let shown = send(&gateway, "GET", "/bucket?policy", &[], "").await;
    assert_eq!(
        (shown.body, &shown.headers["content-type"]),
        (known, &"application/json".parse().unwrap())
    );
    let status = send(&gateway, "GET", "/bucket?policyStatus", &[], "").await;
    assert_eq!(status.element("IsPublic"), Some("false"));

    let unknown = send(&gateway, "PUT", "/bucket?policy", &[], &policy("nobody")).await;
    assert_eq!(
        (unknown.verdict().as_str(), unknown.element("Detail")),
        ("400 MalformedPolicy", Some("nobody"))
    );
    for (body, expected) in [
        ("", "400 MalformedPolicy"),
        ("{}", "400 MalformedPolicy"),
        // A new bucket refuses public policies.
        (&policy("*"), "403 AccessDenied"),
        (&" ".repeat(21 << 10), "400 MalformedPolicy"),
        (&" ".repeat(65 << 10), "400 MaxMessageLengthExceeded"),
    ] {
        assert_eq!(
            verdict(&gateway, "PUT", "/bucket?policy", &[], body).await,
            expected,
            "{:.80}",
            body
        );
    }

    assert_eq!(verdict(&gateway, "DELETE", "/bucket?publicAccessBlock", &[], "").await, "204");
    assert_eq!(verdict(&gateway, "PUT", "/bucket?policy", &[], &policy("*")).await, "204");
    let status = send(&gateway, "GET", "/bucket?policyStatus", &[], "").await;
    assert_eq!(status.element("IsPublic"), Some("true"));
    for _ in 0..2 {
        assert_eq!(verdict(&gateway, "DELETE", "/bucket?policy", &[], "").await, "204");
    }
    assert_eq!(verdict(&gateway, "GET", "/bucket?policy", &[], "").await, "404 NoSuchBucketPolicy");
}

#[tokio::test]
async fn new_buckets_have_the_defaults_of_aws_until_these_are_deleted() {
    let (gateway, _) = gateway().await;
    verdict(&gateway, "PUT", "/bucket", &[], "").await;
    let block = send(&gateway, "GET", "/bucket?publicAccessBlock", &[], "").await;
    assert_eq!(block.body.matches(">true<").count(), 4, "{}", block.body);
    let controls = send(&gateway, "GET", "/bucket?ownershipControls", &[], "").await;
    assert_eq!(controls.element("ObjectOwnership"), Some("BucketOwnerEnforced"));

    for (uri, code) in [
        ("/bucket?publicAccessBlock", "404 NoSuchPublicAccessBlockConfiguration"),
        ("/bucket?ownershipControls", "404 OwnershipControlsNotFoundError"),
    ] {
        for _ in 0..2 {
            assert_eq!(verdict(&gateway, "DELETE", uri, &[], "").await, "204");
            assert_eq!(verdict(&gateway, "GET", uri, &[], "").await, code);
        }
    }

    let partly = block.body.replacen("true", "false", 2);
    assert_eq!(verdict(&gateway, "PUT", "/bucket?publicAccessBlock", &[], &partly).await, "200");
    let shown = send(&gateway, "GET", "/bucket?publicAccessBlock", &[], "").await;
    assert_eq!(shown.body, partly);

    let writer = controls.body.replace("BucketOwnerEnforced", "ObjectWriter");
    assert_eq!(verdict(&gateway, "PUT", "/bucket?ownershipControls", &[], &writer).await, "200");
    assert_eq!(send(&gateway, "GET", "/bucket?ownershipControls", &[], "").await.body, writer);
    for uri in ["/bucket?ownershipControls", "/bucket?publicAccessBlock"] {
        assert_eq!(verdict(&gateway, "PUT", uri, &[], "<x/>").await, "400 MalformedXML");
    }
}

#[tokio::test]
async fn a_new_bucket_takes_no_acl_that_shares_anything() {
    let (gateway, om) = gateway().await;
    for (headers, expected) in [
        (&[("x-amz-acl", "public-read")][..], "400 InvalidBucketAclWithObjectOwnership"),
        (
            &[("x-amz-acl", "public-read"), (OWNERSHIP, "ObjectWriter")],
            "400 InvalidBucketAclWithBlockPublicAccessError",
        ),
        (&[(OWNERSHIP, "Everybody")], "400 InvalidArgument"),
        (&[(OWNERSHIP, "")], "400 InvalidArgument"),
        (&[("x-amz-acl", "fake-acl")], "400 InvalidArgument"),
        (&[("x-amz-acl", "private")], "200"),
    ] {
        assert_eq!(verdict(&gateway, "PUT", "/bucket", headers, "").await, expected, "{headers:?}");
    }

    om.put_key("bucket", "key").await;
    for uri in ["/bucket?acl", "/bucket/key?acl"] {
        let shown = send(&gateway, "GET", uri, &[], "").await;
        assert_eq!(grants(&shown), [("main-id", "FULL_CONTROL")]);
        for (headers, body, expected) in [
            (&[("x-amz-acl", "private")][..], "", "400 AccessControlListNotSupported"),
            (&[("x-amz-acl", "bucket-owner-full-control")], "", "200"),
            (&[("x-amz-grant-full-control", "id=main-id")], "", "200"),
            (&[], &shown.body, "200"),
            (&[("x-amz-acl", "public-read")], "", "400 AccessControlListNotSupported"),
            (&[("x-amz-grant-read", "id=alt-id")], "", "400 AccessControlListNotSupported"),
            (&[], &shown.body.replace("FULL_CONTROL", "READ"), "400 AccessControlListNotSupported"),
        ] {
            assert_eq!(
                verdict(&gateway, "PUT", uri, headers, body).await,
                expected,
                "{uri} {headers:?}"
            );
        }
    }

    for (acl, expected) in
        [("public-read", "400 AccessControlListNotSupported"), ("private", "200")]
    {
        assert_eq!(
            verdict(&gateway, "PUT", "/bucket/new", &[("x-amz-acl", acl)], "").await,
            expected
        );
    }
}

#[tokio::test]
async fn acls_are_set_in_all_forms_and_shown() {
    let (gateway, om) = open_gateway().await;
    om.put_key("bucket", "key").await;
    for uri in ["/bucket?acl", "/bucket/key?acl"] {
        let private = send(&gateway, "GET", uri, &[], "").await.body;
        let owner = ("main-id", "FULL_CONTROL");
        let shared = private.replace(
            "</Grant>",
            "</Grant><Grant><Grantee xmlns:xsi=\"http://www.w3.org/2001/XMLSchema-instance\" \
             xsi:type=\"CanonicalUser\"><ID>alt-id</ID></Grantee>\
             <Permission>WRITE_ACP</Permission></Grant>",
        );
        let nothing = private.split_once("<Grant>").unwrap().0.to_owned()
            + "</AccessControlList></AccessControlPolicy>";
        let id_and_group = format!("id=alt-id, {ALL_USERS}");

        for (headers, body, expected) in [
            (&[("x-amz-acl", "public-read")][..], "", &[owner, ("AllUsers", "READ")][..]),
            (
                &[("x-amz-grant-write", &id_and_group)],
                "",
                &[("alt-id", "WRITE"), ("AllUsers", "WRITE")],
            ),
            (&[], &shared, &[owner, ("alt-id", "WRITE_ACP")]),
            (&[], &nothing, &[]),
            (&[("x-amz-acl", "private")], "", &[owner]),
        ] {
            assert_eq!(
                verdict(&gateway, "PUT", uri, headers, body).await,
                "200",
                "{uri} {headers:?}"
            );
            let shown = send(&gateway, "GET", uri, &[], "").await;
            assert_eq!(grants(&shown), expected, "{uri}");
            // What was shown can be written again.
            assert_eq!(verdict(&gateway, "PUT", uri, &[], &shown.body).await, "200");
            assert_eq!(send(&gateway, "GET", uri, &[], "").await.body, shown.body);
        }
        assert!(
            send(&gateway, "GET", uri, &[], "")
                .await
                .body
                .contains("<DisplayName>main</DisplayName>")
        );

        let of_alt = private.replace("main-id", "alt-id");
        let of_nobody = private.replace("main-id", "nobody");
        for (headers, body, expected) in [
            (&[][..], "", "400 MissingSecurityHeader"),
            (&[("x-amz-acl", "private")], private.as_str(), "400 UnexpectedContent"),
            (
                &[("x-amz-acl", "private"), ("x-amz-grant-read", "id=alt-id")],
                "",
                "400 InvalidRequest",
            ),
            (&[("x-amz-grant-read", "id=nobody")], "", "400 InvalidArgument"),
            (
                &[("x-amz-grant-read", "emailAddress=a@b")],
                "",
                "400 UnresolvableGrantByEmailAddress",
            ),
            (&[], &of_alt, "403 AccessDenied"),
            (&[], &of_nobody, "400 InvalidArgument"),
            (&[], "<x/>", "400 MalformedACLError"),
        ] {
            assert_eq!(
                verdict(&gateway, "PUT", uri, headers, body).await,
                expected,
                "{uri} {headers:?}"
            );
        }
    }
}

#[tokio::test]
async fn new_objects_get_the_acl_of_their_request() {
    let (gateway, _) = open_gateway().await;
    let all = ("AllUsers", "READ");
    let public: &[_] = &[("x-amz-acl", "public-read")];
    let copied: &[_] = &[("x-amz-copy-source", "bucket/put"), ("x-amz-grant-read", ALL_USERS)];
    assert_eq!(verdict(&gateway, "PUT", "/bucket/put", public, "").await, "200");
    assert_eq!(verdict(&gateway, "PUT", "/bucket/copied", copied, "").await, "200");
    assert_eq!(verdict(&gateway, "PUT", "/bucket/private", &copied[..1], "").await, "200");

    for (key, expected) in [
        ("put", &[("main-id", "FULL_CONTROL"), all][..]),
        ("copied", &[all]),
        ("private", &[("main-id", "FULL_CONTROL")]),
    ] {
        let shown = send(&gateway, "GET", &format!("/bucket/{key}?acl"), &[], "").await;
        assert_eq!(grants(&shown), expected, "{key}");
    }

    let block = "<PublicAccessBlockConfiguration><BlockPublicAcls>true</BlockPublicAcls>\
                 </PublicAccessBlockConfiguration>";
    assert_eq!(verdict(&gateway, "PUT", "/bucket?publicAccessBlock", &[], block).await, "200");
    for (method, uri, headers) in [
        ("PUT", "/bucket/put", public),
        ("PUT", "/bucket/copied", copied),
        ("POST", "/bucket/upload?uploads", public),
        ("PUT", "/bucket/put?acl", public),
        ("PUT", "/bucket?acl", public),
    ] {
        assert_eq!(
            verdict(&gateway, method, uri, headers, "").await,
            "403 AccessDenied",
            "{method} {uri}"
        );
    }
}

#[tokio::test]
async fn a_shared_bucket_keeps_its_acl() {
    let (gateway, _) = open_gateway().await;
    assert_eq!(
        verdict(&gateway, "GET", "/bucket?ownershipControls", &[], "").await,
        "404 OwnershipControlsNotFoundError"
    );
    assert_eq!(
        verdict(&gateway, "GET", "/bucket?publicAccessBlock", &[], "").await,
        "404 NoSuchPublicAccessBlockConfiguration"
    );

    // Creating an own bucket again succeeds in this region.
    assert_eq!(verdict(&gateway, "PUT", "/bucket", &[], "").await, "200");
    let shared = &[("x-amz-acl", "public-read"), (OWNERSHIP, "BucketOwnerPreferred")];
    assert_eq!(verdict(&gateway, "PUT", "/shared", shared, "").await, "200");
    let controls = send(&gateway, "GET", "/shared?ownershipControls", &[], "").await;
    assert_eq!(controls.element("ObjectOwnership"), Some("BucketOwnerPreferred"));

    let enforced = controls.body.replace("BucketOwnerPreferred", "BucketOwnerEnforced");
    for (acl, expected) in
        [(None, "400 InvalidBucketAclWithObjectOwnership"), (Some("private"), "200")]
    {
        if let Some(acl) = acl {
            assert_eq!(
                verdict(&gateway, "PUT", "/shared?acl", &[("x-amz-acl", acl)], "").await,
                "200"
            );
        }
        assert_eq!(
            verdict(&gateway, "PUT", "/shared?ownershipControls", &[], &enforced).await,
            expected
        );
    }
}
