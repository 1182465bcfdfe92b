//! Tests of what operators learn about refused requests, and about what a user may do, with a real
//! OM.

use std::sync::Arc;

use auth::PublicAccessBlock;
use base64::Engine;
use md5::{Digest, Md5};
use wire::gateway::{CheckAccess, ListRequests, RefusedRequest};
use wire::message_pack;
use wire::names::{BucketName, KeyName};

use crate::access::gateway::Gateway;
use crate::access::rules::{POLICY, PUBLIC_ACCESS_BLOCK};
use crate::tests::harness::om::TestOm;
use crate::tests::harness::{ALT, Signing, TestRequest, TestResponse, gateway};

const RULES: &[u8] = br#"{"Statement": [
    {"Effect": "Allow", "Principal": {"AWS": "alt-id"}, "Action": "s3:*Object",
     "Resource": "arn:aws:s3:::bucket/*"},
    {"Effect": "Deny", "Principal": "*", "Action": "s3:*Object",
     "Resource": "arn:aws:s3:::bucket/secret/*", "Sid": "Secrets"},
    {"Effect": "Deny", "Principal": "*", "Action": "s3:GetObject",
     "Resource": "arn:aws:s3:::bucket/*",
     "Condition": {"StringEquals": {"s3:ExistingObjectTag/state": "draft"}}},
    {"Effect": "Allow", "Principal": "*", "Action": "s3:ListBucket",
     "Resource": "arn:aws:s3:::bucket",
     "Condition": {"StringEquals": {"s3:prefix": "public/"},
                   "IpAddress": {"aws:SourceIp": "192.0.2.0/24"}}}
]}"#;

async fn bucket() -> (Arc<Gateway>, Arc<TestOm>) {
    let (gateway, om) = gateway().await;
    assert_eq!(TestRequest::new("PUT", "/bucket").send(&gateway).await.verdict(), "200");
    om.put_document("bucket", &POLICY, RULES.to_vec()).await;
    let block = message_pack::encode(&Some(PublicAccessBlock::default()));
    om.put_document("bucket", &PUBLIC_ACCESS_BLOCK, block).await;
    om.put_key("bucket", "key").await;
    (gateway, om)
}

/// Asks by the request id that the client got.
fn explain(gateway: &Gateway, response: &TestResponse) -> Option<RefusedRequest> {
    gateway.activity_log.explain(response.headers["x-amz-request-id"].to_str().unwrap())
}

#[tokio::test]
async fn a_refusal_is_explained_to_operators_alone() {
    let (gateway, _om) = bucket().await;
    let get = |uri: &'static str| TestRequest::new("GET", uri).by(ALT);
    let owner = ("x-amz-expected-bucket-owner", "111122223333");

    for (call, expected) in [
        (
            get("/bucket/secret/a"),
            "statement 2 (\"Secrets\") of the bucket policy denies s3:GetObject on \
             bucket/secret/a to alt",
        ),
        (get("/bucket?acl"), "no rule allows s3:GetBucketAcl on bucket to alt"),
        (get("/bucket/absent"), "there is no bucket/absent, and alt may not list the bucket"),
        (
            get("/bucket/key").header(owner.0, owner.1),
            "bucket belongs to main-id, and the request allows only 111122223333 \
             (x-amz-expected-bucket-owner)",
        ),
        (
            get("/bucket/key").signing(Signing::None),
            "no rule allows s3:GetObject on bucket/key to anonymous requests",
        ),
        (
            get("/").signing(Signing::None),
            "no rule allows s3:ListAllMyBuckets to anonymous requests",
        ),
    ] {
        let response = call.send(&gateway).await;
        assert_eq!(response.verdict(), "403 AccessDenied", "{expected}");
        assert_eq!(response.element("Message"), Some("Access Denied"));
        assert!(
            !response.body.contains("Secrets") && !response.body.contains("main-id"),
            "{}",
            response.body
        );

        let refusal = explain(&gateway, &response).unwrap();
        assert_eq!(refusal.why, expected);
        let user = (call.signing != Signing::None).then_some("alt");
        assert_eq!(refusal.user.as_deref(), user, "{expected}");
    }

    let allowed = get("/bucket/key").send(&gateway).await;
    assert_eq!((allowed.verdict().as_str(), explain(&gateway, &allowed)), ("200", None));

    let mut forged = get("/bucket/key");
    forged.secret = "wrong".to_owned();
    let refusal = explain(&gateway, &forged.send(&gateway).await).unwrap();
    assert!(refusal.why.contains("signature") && refusal.user.is_none(), "{refusal:?}");
}

#[tokio::test]
async fn a_refused_object_of_a_list_is_explained() {
    let (gateway, _om) = bucket().await;
    let body =
        b"<Delete><Object><Key>key</Key></Object><Object><Key>secret/a</Key></Object></Delete>";
    let call = TestRequest::new("POST", "/bucket?delete").by(ALT).body(body);
    let digest = base64::engine::general_purpose::STANDARD.encode(Md5::digest(body));

    let response = call.header("content-md5", &digest).send(&gateway).await;
    assert_eq!((response.status.as_u16(), response.elements("Code")), (200, vec!["AccessDenied"]));
    let refusal = explain(&gateway, &response).unwrap();
    assert_eq!(
        (refusal.user_id.as_deref(), refusal.operation.as_deref()),
        (Some("alt-id"), Some("DeleteObjects"))
    );
    assert!(refusal.why.contains("denies s3:DeleteObject on bucket/secret/a"), "{refusal:?}");
}

#[tokio::test]
async fn operators_see_each_request_without_its_signature() {
    let (gateway, _om) = bucket().await;
    let tagging = b"<Tagging><TagSet/></Tagging>";
    let forged = TestRequest {
        secret: "wrong".to_owned(),
        ..TestRequest::new("GET", "/bucket/a%20b").signing(Signing::Presigned)
    };

    for (call, operation, key, status, error, user, bytes_in) in [
        (
            TestRequest::new("PUT", "/bucket/key?tagging").body(tagging),
            Some("PutObjectTagging"),
            "key",
            200,
            None,
            Some("main"),
            28,
        ),
        (
            TestRequest::new("GET", "/bucket/c").signing(Signing::Presigned),
            Some("GetObject"),
            "c",
            404,
            Some("NoSuchKey"),
            Some("main"),
            0,
        ),
        (
            TestRequest::new("GET", "/bucket/c").signing(Signing::PresignedV2).by(ALT),
            Some("GetObject"),
            "c",
            403,
            Some("AccessDenied"),
            Some("alt"),
            0,
        ),
        (forged, None, "a b", 403, Some("SignatureDoesNotMatch"), None, 0),
    ] {
        let response = call.send(&gateway).await;
        let filter = ListRequests { max: 1, ..ListRequests::default() };
        let seen = gateway.activity_log.list(&filter).pop().unwrap();

        assert_eq!(response.headers["x-amz-request-id"], seen.request_id.as_str());
        let named = (seen.operation.as_deref(), seen.bucket.as_deref(), seen.key.as_deref());
        assert_eq!(named, (operation, Some("bucket"), Some(key)));
        assert_eq!(
            (seen.status, seen.error.as_deref(), seen.user.as_deref()),
            (status, error, user)
        );
        assert_eq!((seen.bytes_in, seen.bytes_out), (bytes_in, response.body.len() as u64));
        assert_eq!(seen.why.is_some(), status == 403);
        let text = format!("{seen:?}").to_lowercase();
        assert!(!text.contains("signature=") && !text.contains("expires"), "{text}");
    }
}

fn question(user: &str, action: &str, key: &str) -> CheckAccess {
    CheckAccess {
        user: Some(user.to_owned()).filter(|user| !user.is_empty()),
        action: action.to_owned(),
        bucket: Some(BucketName::new("bucket").unwrap()),
        key: KeyName::new(key).ok(),
        version_id: None,
        address: None,
        is_insecure: false,
        headers: Vec::new(),
    }
}

#[tokio::test]
async fn operators_ask_what_a_user_may_do() {
    let (gateway, om) = bucket().await;
    let tagging =
        b"<Tagging><TagSet><Tag><Key>state</Key><Value>draft</Value></Tag></TagSet></Tagging>";
    om.put_key("bucket", "draft").await;
    let tagged =
        TestRequest::new("PUT", "/bucket/draft?tagging").body(tagging).send(&gateway).await;
    assert_eq!(tagged.verdict(), "200");

    for (user, action, key, is_allowed, why) in [
        (
            "alt",
            "s3:PutObject",
            "a",
            true,
            "statement 1 of the bucket policy allows s3:PutObject on bucket/a to alt",
        ),
        (
            "alt-id",
            "s3:putobject",
            "secret/a",
            false,
            "statement 2 (\"Secrets\") of the bucket policy denies",
        ),
        ("alt", "s3:GetObject", "key", true, "statement 1 "),
        ("alt", "s3:GetObject", "draft", false, "statement 3 "),
        ("alt", "s3:GetObject", "absent", true, "; there is no such object now"),
        ("main", "s3:GetBucketPolicy", "", true, "main owns the bucket"),
        (
            "",
            "s3:GetObject",
            "key",
            false,
            "no rule allows s3:GetObject on bucket/key to anonymous requests",
        ),
        ("", "s3:ListBucket", "public/", false, "no rule allows"),
        ("alt", "s3:AbortMultipartUpload", "a", false, "the initiator of an upload"),
    ] {
        let decision = gateway.check_access(&question(user, action, key)).await.unwrap();
        assert_eq!(decision.is_allowed, is_allowed, "{user} {action} {key}: {}", decision.why);
        assert!(decision.why.contains(why), "{}", decision.why);
    }

    let from = CheckAccess {
        address: "192.0.2.7".parse().ok(),
        ..question("", "s3:ListBucket", "public/")
    };
    assert!(gateway.check_access(&from).await.unwrap().is_allowed);
    let service = CheckAccess { bucket: None, ..question("alt", "s3:ListAllMyBuckets", "") };
    assert!(gateway.check_access(&service).await.unwrap().is_allowed);
}

#[tokio::test]
async fn senseless_questions_are_refused() {
    let (gateway, _om) = bucket().await;
    let header = |name: &str| vec![(name.to_owned(), "x".to_owned())];

    for (question, why) in [
        (question("nobody", "s3:GetObject", "key"), "nobody is unknown"),
        (question("alt", "s3:Read", "key"), "is not a policy action"),
        (question("alt", "s3:GetObject", ""), "needs a bucket and a key"),
        (question("alt", "s3:GetBucketAcl", "key"), "needs a bucket and no key"),
        (question("alt", "s3:ListAllMyBuckets", ""), "does not apply to a bucket"),
        (
            CheckAccess { headers: header("a b"), ..question("alt", "s3:GetObject", "key") },
            "is not a valid header",
        ),
        (
            CheckAccess {
                headers: header("x-amz-object-lock-mode"),
                ..question("alt", "s3:PutObject", "key")
            },
            "wormMode",
        ),
        (
            CheckAccess {
                bucket: BucketName::new("absent").ok(),
                ..question("alt", "s3:GetObject", "key")
            },
            "the bucket does not exist",
        ),
    ] {
        let error = gateway.check_access(&question).await.unwrap_err().to_string();
        assert!(error.contains(why), "{error}");
    }
}
