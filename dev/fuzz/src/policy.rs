//! Bucket policies: parsing, evaluation, and the explanation of a verdict.
//!
//! An input has two sections: a policy, and a text that is the key and other values of a request.
//! The text's length selects the dialect.
//!
//! Property: a request that is decided without its object is decided the same way with it.

use std::mem::discriminant;
use std::net::Ipv4Addr;

use anyhow::{Context, Result};
use auth::{
    AccessQuery, AccessRules, AccessVerdict, Action, ListingArguments, ObjectAccessInfo, Policy,
    RequestProperties, Requester, UserIdentity, VerdictReason, WriteArguments, authorize, explain,
};
use http::header::{HeaderMap, HeaderValue, REFERER, USER_AGENT};
use wire::om::{KeySettings, PolicyDialect};

use crate::input::{SEPARATOR, split};
use crate::signature::NOW_MS;

const DIALECTS: [PolicyDialect; 3] =
    [PolicyDialect::Minio, PolicyDialect::MinioOnly, PolicyDialect::Aws];

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let conditions = [
        r#""StringLike":{"aws:Referer":["h*/?ser/*","${aws:userid}"]}"#,
        r#""StringNotEqualsIfExists":{"s3:ExistingObjectTag/team":"red"}"#,
        r#""ForAnyValue:StringEquals":{"s3:RequestObjectTagKeys":["team"]}"#,
        r#""NotIpAddress":{"aws:SourceIp":["192.0.2.0/24","2001:db8::/32"]}"#,
        r#""DateLessThan":{"aws:CurrentTime":"2030-01-01T00:00:00Z"}"#,
        r#""NumericGreaterThan":{"s3:max-keys":"10"}"#,
        r#""Bool":{"aws:SecureTransport":"true"},"Null":{"s3:x-amz-acl":"false"}"#,
    ];
    let policy = r#"{"Version":"2012-10-17","Statement":[
        {"Sid":"a","Effect":"Allow","Principal":{"AWS":["*"]},"NotAction":["s3:Delete*"],
         "Resource":"arn:aws:s3:::bucket/home/${aws:userid}/*"},
        {"Effect":"Deny","Principal":"*","Action":"s3:*","Condition":{CONDITION},
         "Resource":["arn:aws:s3:::bucket","arn:aws:s3:::bucket/*"]}]}"#;
    let policies = conditions.map(|condition| policy.replace("CONDITION", condition));
    let of_minio = [policies[0].as_bytes(), b"home/user/ab"].join(SEPARATOR);
    let of_aws = policies.map(|policy| [policy.as_bytes(), b"home/user/a"].join(SEPARATOR));
    of_aws.into_iter().chain([of_minio]).collect()
}

pub(crate) fn run(input: &[u8]) -> Result<()> {
    let [document, value] = split(input);
    let dialect = DIALECTS[value.len() % DIALECTS.len()];
    if let Ok(text) = std::str::from_utf8(document) {
        drop((Policy::parse_stored(text, dialect), Policy::parse_new_trust(text)));
    }
    let policy = Policy::parse(document, "bucket")?.in_dialect(dialect, str::from_utf8(document)?);
    let policy = policy.context("MinIO's dialect refuses it")?;
    let rules =
        AccessRules { owner: Some("owner"), policy: Some(&policy), ..AccessRules::default() };

    let text = &*String::from_utf8_lossy(value);
    let settings =
        KeySettings { tags: vec![("team".into(), text.into())], ..KeySettings::default() };
    let object =
        ObjectAccessInfo { owner: "owner", acl: None, tags: &settings.tags, last_tags: None };
    let user = UserIdentity {
        access_key: "key".into(),
        user_id: "user".into(),
        display_name: text.into(),
        email: None,
        account_id: "111122223333".to_owned(),
        principal: None,
    };
    let acl = auth::AclArguments { canned: Some("private"), ..Default::default() };
    let headers: HeaderMap = [REFERER, USER_AGENT]
        .into_iter()
        .filter_map(|name| Some((name, HeaderValue::from_bytes(value).ok()?)))
        .collect();
    let base = AccessQuery {
        requester: Requester::Anonymous,
        action: Action::GetObject,
        bucket: Some("bucket"),
        key: Some(text),
        version_id: None,
        object: None,
        settings: Some(&settings),
        listing: ListingArguments { prefix: Some(text), delimiter: Some("/"), max_keys: Some(100) },
        writing: WriteArguments { acl: Some(&acl), ..WriteArguments::default() },
        conditions: RequestProperties {
            address: Some(Ipv4Addr::new(192, 0, 2, 1).into()),
            time_ms: NOW_MS,
            headers: Some(&headers),
            ..RequestProperties::default()
        },
    };

    let other_action = Action::ALL[input.len() % Action::ALL.len()];
    for action in [Action::GetObject, Action::PutObject, Action::ListBucket, other_action] {
        for requester in [Requester::Anonymous, Requester::User(&user)] {
            let question = AccessQuery { requester, action, ..base };
            let early = authorize(&question, &rules);
            explain(&question, &rules, early);

            let late = authorize(&AccessQuery { object: Some(object), ..question }, &rules);
            let is_too_costly =
                [early, late].contains(&AccessVerdict::Denied(VerdictReason::TooCostly));
            if early != AccessVerdict::NeedsObject && !is_too_costly {
                assert_eq!(discriminant(&early), discriminant(&late), "{question:?}");
            }
        }
    }
    Ok(())
}
