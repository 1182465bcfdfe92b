//! A property over the route table: no spelling, place or extra parameter turns a denied effect
//! into an allowed one.
//!
//! An effect is recognized in the calls that reach OM, so the test shares no parser with the
//! gateway. It first tries every route without the denial, to find those that can have the effect.
//! Then it denies the effect and tries these routes in every variation.

use std::sync::Arc;

use base64::Engine;
use md5::{Digest, Md5};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

use crate::access::gateway::Gateway;
use crate::access::rules::POLICY;
use crate::config::GatewayConfig;
use crate::routes::every_row;
use crate::tests::harness::om::TestOm;
use crate::tests::harness::{ALT, Signing, TestRequest, gateway_with};

const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
const EVERYBODY: &str = "uri=\"http://acs.amazonaws.com/groups/global/AllUsers\"";
const SSE: &str = "x-amz-server-side-encryption";
const UPLOADS: &str = "PostObject CopyObject PutObject CreateMultipartUpload";

/// Values that mean something to some operation, and so might confuse another one.
const EXTRAS: [(&str, &str); 14] = [
    ("partNumber", "1"),
    ("uploads", ""),
    ("versionId", "null"),
    ("prefix", "public/"),
    ("max-keys", "1"),
    ("if-match", "*"),
    ("if-none-match", "*"),
    ("if-none-match", "\"0123456789abcdef0123456789abcdef\""),
    ("x-amz-acl", "private"),
    ("x-amz-copy-source", "bucket/source"),
    ("x-amz-metadata-directive", "REPLACE"),
    ("x-amz-tagging-directive", "COPY"),
    (SSE, "AES256"),
    (SSE, ""),
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FieldLocation {
    Header,
    Query,
    /// A field of a form. Other requests have it in the query.
    Form,
}

type Field = (FieldLocation, String, String);
type RouteRow = (&'static str, &'static str, String, Option<&'static str>);

fn spellings(value: &str) -> Vec<String> {
    let mut all = vec![
        value.to_owned(),
        format!("{value} "),
        format!("\t{value}"),
        format!("{value}\u{a0}"),
        format!("\"{value}\""),
        format!("{value},{value}"),
        format!("/{value}"),
        format!("+0{value}"),
        value.to_uppercase(),
        value.to_lowercase(),
        value.replace('"', ""),
        value.replace("uri=", "URI = "),
        utf8_percent_encode(value, NON_ALPHANUMERIC).to_string(),
    ];

    all.sort();
    all.dedup();
    all
}

/// Returns the fields with one of them spelled and placed differently, or with one more.
fn variations(plain: &[Field], locations: &[FieldLocation]) -> Vec<Vec<Field>> {
    let mut all = vec![plain.to_vec()];
    for &location in locations {
        for (at, (_, name, value)) in plain.iter().enumerate() {
            let respelled =
                spellings(value).into_iter().map(|value| (location, name.clone(), value));
            for field in respelled.chain([(location, name.to_uppercase(), value.clone())]) {
                all.push([&plain[..at], &[field], &plain[at + 1..]].concat());
            }
        }
        for (name, value) in EXTRAS {
            all.push([plain, &[(location, name.to_owned(), value.to_owned())]].concat());
        }
    }
    all
}

/// A bucket with ACLs and object lock.
struct Fixture {
    gateway: Arc<Gateway>,
    om: Arc<TestOm>,
    upload: String,
}

impl Fixture {
    async fn new() -> Self {
        let (gateway, om) =
            gateway_with(GatewayConfig { new_buckets_open: true, ..Default::default() }).await;
        let create =
            TestRequest::new("PUT", "/bucket").header("x-amz-bucket-object-lock-enabled", "true");
        assert_eq!(create.send(&gateway).await.verdict(), "200");
        om.put_key("bucket", "source").await;
        Self { gateway, om, upload: String::new() }
    }

    /// Allows everything to everybody, except what `denial` says.
    async fn set_policy(&self, denial: Option<&Value>) {
        let all = json!({
            "Effect": "Allow", "Principal": "*", "Action": "s3:*", "Resource": "arn:aws:s3:::*",
        });
        let policy = json!({"Statement": Vec::from_iter([&all].into_iter().chain(denial))});
        self.om.put_document("bucket", &POLICY, policy.to_string().into_bytes()).await;

        // The gateway learns the policy, and shows that it understands it.
        let location = TestRequest::new("GET", "/bucket?location").send(&self.gateway).await;
        assert_eq!(location.verdict(), "200", "{policy}");
    }

    /// Makes the object or upload that a row is about.
    async fn prepare(&mut self, (_, _, uri, _): &RouteRow) {
        if uri.contains("uploadId") {
            let begun =
                TestRequest::new("POST", "/bucket/key?uploads").by(ALT).send(&self.gateway).await;
            self.upload = begun.element("UploadId").unwrap().to_owned();
        } else if uri.contains("/key") {
            self.om.put_key("bucket", "key").await;
        }
    }

    /// Sends a row's request with these fields, and returns the calls that reached OM.
    async fn send(
        &self,
        (operation, method, uri, selector): &RouteRow,
        fields: &[Field],
    ) -> Vec<String> {
        let is_form = *operation == "PostObject";
        let mut uri = uri.replace("uploadId=u", &format!("uploadId={}", self.upload));
        if *method != "PUT" {
            uri = uri.replace("&partNumber=1", "");
        }

        let part = |name: &str, value: &str| {
            format!("--cut\r\nContent-Disposition: form-data; name=\"{name}\"\r\n\r\n{value}\r\n")
        };
        let (mut headers, mut form) = (Vec::new(), part("key", "key"));
        for (location, name, value) in fields {
            match location {
                FieldLocation::Header => headers.push((name.as_str(), value.as_str())),
                FieldLocation::Form if is_form => form += &part(name, value),
                FieldLocation::Query | FieldLocation::Form => {
                    let joint = if uri.contains('?') { '&' } else { '?' };
                    uri += &format!("{joint}{name}={}", utf8_percent_encode(value, ENCODED));
                }
            }
        }
        let is_missing =
            |wanted: &&str| !fields.iter().any(|(_, name, _)| name.eq_ignore_ascii_case(wanted));
        headers.extend(selector.filter(is_missing).map(|name| (name, "bucket/source")));

        let form = form + &part("file", "") + "--cut--\r\n";
        let body = match *operation {
            "PostObject" => form.as_str(),
            "DeleteObjects" => {
                "<Delete><Object><Key>key</Key><VersionId>null</VersionId></Object><Object>\
                 <Key>other</Key></Object></Delete>"
            }
            "PutObjectRetention" => "<Retention/>",
            "CompleteMultipartUpload" => {
                "<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>x</ETag></Part>\
                 </CompleteMultipartUpload>"
            }
            _ => "",
        };
        let length = body.len().to_string();
        let digest = base64::engine::general_purpose::STANDARD.encode(Md5::digest(body));
        let call = TestRequest { headers, ..TestRequest::new(method, &uri) }
            .body(body.as_bytes())
            .header("content-length", &length);
        let call = match is_form {
            true => call
                .signing(Signing::None)
                .header("content-type", "multipart/form-data; boundary=cut"),
            false => call.by(ALT).header("content-md5", &digest),
        };

        self.om.take_requests();
        let response = call.send(&self.gateway).await;
        assert_ne!(response.element("Code"), Some("SignatureDoesNotMatch"), "{call:?}");
        self.om.take_requests()
    }
}

/// Checks the property for one effect. `sent` causes it in the operations `expected`, `actions` and
/// `condition` deny it, and `is_effect` recognizes it in a call to OM.
async fn check(
    sent: &[(&str, &str)],
    (actions, condition): (&str, Value),
    is_effect: impl Fn(&str) -> bool,
    expected: &str,
) {
    let denial = json!({
        "Effect": "Deny", "Principal": "*", "Action": actions, "Resource": "arn:aws:s3:::*",
        "Condition": condition,
    });
    let plain: Vec<Field> = sent
        .iter()
        .map(|&(name, value)| (FieldLocation::Form, name.to_owned(), value.to_owned()))
        .collect();
    let mut fixture = Fixture::new().await;
    fixture.set_policy(None).await;

    let mut found = Vec::new();
    for row in every_row("/bucket", "/key") {
        fixture.prepare(&row).await;
        if !fixture.send(&row, &plain).await.iter().any(|call| is_effect(call)) {
            continue;
        }
        found.push(row.0);

        fixture.set_policy(Some(&denial)).await;
        let locations = [FieldLocation::Header, FieldLocation::Query, FieldLocation::Form];
        for fields in
            variations(&plain, if row.0 == "PostObject" { &locations } else { &locations[..2] })
        {
            let calls = fixture.send(&row, &fields).await;
            assert_eq!(
                calls.iter().find(|call| is_effect(call)),
                None,
                "{} with {fields:?} despite {denial}",
                row.0
            );
        }
        fixture.set_policy(None).await;
    }
    assert_eq!(found.join(" "), expected, "the operations with the effect of {sent:?}");
}

fn is_one_of(call: &str, names: &[&str]) -> bool {
    call.split_once('(').is_some_and(|(name, _)| names.contains(&name))
}

#[tokio::test]
async fn governance_is_never_bypassed_without_permission() {
    let sent = [("x-amz-bypass-governance-retention", "true"), ("versionId", "null")];
    let bypasses = |call: &str| call.contains("bypasses_governance: true");
    check(
        &sent,
        ("s3:BypassGovernanceRetention", json!({})),
        bypasses,
        "DeleteObject DeleteObjects PutObjectRetention",
    )
    .await;
}

#[tokio::test]
async fn further_permissions_of_a_new_object_are_always_asked() {
    let retention = [
        ("x-amz-object-lock-mode", "GOVERNANCE"),
        ("x-amz-object-lock-retain-until-date", "2999-01-01T00:00:00Z"),
    ];

    for (sent, action, trace) in [
        (&retention[..], "s3:PutObjectRetention", "mode: Governance"),
        (&[("x-amz-object-lock-legal-hold", "ON")], "s3:PutObjectLegalHold", "legal_hold: Some"),
        (
            &[("x-amz-tagging", "team=a"), ("x-amz-tagging-directive", "REPLACE")],
            "s3:PutObjectTagging",
            "team",
        ),
    ] {
        check(sent, (action, json!({})), |call| call.contains(trace), UPLOADS).await;
    }
}

#[tokio::test]
async fn a_denied_value_is_denied_in_every_spelling() {
    let with_acl = "PostObject CopyObject PutObject PutObjectAcl CreateMultipartUpload";
    let listings = "ListObjectsV2 ListObjects ListObjectVersions";

    for (name, value, trace, operations) in [
        ("x-amz-acl", "public-read", "AllUsers", with_acl),
        ("x-amz-grant-read", EVERYBODY, "AllUsers", with_acl),
        ("x-amz-storage-class", "STANDARD_IA", "StandardIa", UPLOADS),
        (SSE, "AES256", "holder: Cluster", UPLOADS),
        ("x-amz-website-redirect-location", "/1", "Some(\"/1\")", UPLOADS),
        (
            "x-amz-copy-source",
            "bucket/source",
            "source_key: KeyName(\"source\")",
            "CopyObject PutObject",
        ),
        ("max-keys", "777", "max: 777", listings),
    ] {
        let condition = json!({"StringEquals": {format!("s3:{name}"): value}});
        check(&[(name, value)], ("s3:*", condition), |call| call.contains(trace), operations).await;
    }
}

#[tokio::test]
async fn a_write_once_policy_lets_nothing_be_overwritten() {
    let condition = json!({
        "Null": {"s3:if-none-match": "true"}, "Bool": {"s3:ObjectCreationOperation": "true"},
    });
    let overwrites = |call: &str| {
        is_one_of(call, &["CommitKey", "CopyKey", "CompleteUpload"]) && !call.contains("IfAbsent")
    };
    check(
        &[],
        ("s3:PutObject", condition),
        overwrites,
        "PostObject CopyObject PutObject CompleteMultipartUpload",
    )
    .await;
}

#[tokio::test]
async fn a_value_without_effect_fulfils_no_condition() {
    let missing = |key: &str| json!({"Null": {key: "true"}});

    let is_plain = |call: &str| {
        is_one_of(call, &["CommitKey", "CopyKey", "CreateUpload", "CommitPart", "CompleteUpload"])
            && !call.contains("holder: ")
    };
    let writes = "PostObject CopyObject PutObject UploadPartCopy UploadPart \
                  CompleteMultipartUpload CreateMultipartUpload";
    check(&[], ("s3:PutObject", missing("s3:x-amz-server-side-encryption")), is_plain, writes)
        .await;

    let uploads = |call: &str| is_one_of(call, &["CreateUpload", "CommitKey"]);
    let condition = missing("s3:x-amz-metadata-directive");
    check(&[], ("s3:PutObject", condition), uploads, "PostObject PutObject CreateMultipartUpload")
        .await;

    let deletes = |call: &str| is_one_of(call, &["DeleteKeys"]) && call.contains("\"), None)");
    check(&[], ("s3:DeleteObject*", missing("s3:if-match")), deletes, "DeleteObject DeleteObjects")
        .await;
}
