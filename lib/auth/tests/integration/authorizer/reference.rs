//! Decides requests as AWS's documents describe it, for comparison with the authorizer.
//!
//! It follows the pages "How Amazon S3 authorizes a request", "Policy evaluation logic", "Condition
//! operators", "Conditions with multiple context keys or values", "Variables and tags", "Access
//! control list overview" and "Blocking public access". It reads a policy's JSON again for every
//! question, and everything is text. It is written for clarity alone and shares no code with the
//! authorizer.

use std::collections::BTreeMap;
use std::net::IpAddr;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

use super::{Bucket, Context, ReferenceDecision, Request};

const ALL_USERS: &str = "http://acs.amazonaws.com/groups/global/AllUsers";
const AUTHENTICATED_USERS: &str = "http://acs.amazonaws.com/groups/global/AuthenticatedUsers";

/// What each permission in an ACL allows, on a bucket and on an object.
const PERMISSIONS: [(&str, &str, &str); 4] = [
    (
        "READ",
        "ListBucket ListBucketVersions ListBucketMultipartUploads",
        "GetObject GetObjectVersion",
    ),
    ("WRITE", "PutObject DeleteObject", ""),
    ("READ_ACP", "GetBucketAcl", "GetObjectAcl GetObjectVersionAcl"),
    ("WRITE_ACP", "PutBucketAcl", "PutObjectAcl PutObjectVersionAcl"),
];

/// The actions for which the Service Authorization Reference lists a key. All others have every
/// action.
const KEYS: [(&str, &str); 10] = [
    ("s3:prefix", "ListBucket ListBucketVersions"),
    ("s3:max-keys", "ListBucket ListBucketVersions"),
    (
        "s3:existingobjecttag",
        "GetObject GetObjectVersion GetObjectAcl GetObjectVersionAcl PutObjectAcl \
         PutObjectVersionAcl GetObjectAttributes GetObjectVersionAttributes GetObjectTagging \
         PutObjectTagging DeleteObjectTagging GetObjectVersionTagging PutObjectVersionTagging \
         DeleteObjectVersionTagging",
    ),
    (
        "s3:requestobjecttag",
        "PutObject PutObjectTagging PutObjectVersionTagging BypassGovernanceRetention",
    ),
    (
        "s3:requestobjecttagkeys",
        "PutObject PutObjectTagging PutObjectVersionTagging BypassGovernanceRetention",
    ),
    (
        "s3:x-amz-acl",
        "PutObject PutBucketAcl PutObjectAcl PutObjectVersionAcl BypassGovernanceRetention",
    ),
    ("s3:x-amz-copy-source", "PutObject BypassGovernanceRetention"),
    ("s3:x-amz-server-side-encryption", "PutObject BypassGovernanceRetention"),
    ("s3:object-lock-remaining-retention-days", "PutObject PutObjectRetention"),
    (
        "s3:versionid",
        "GetObjectVersion GetObjectVersionForReplication GetObjectVersionAcl PutObjectVersionAcl \
         GetObjectVersionAttributes DeleteObjectVersion GetObjectVersionTorrent \
         GetObjectVersionAnnotation GetObjectVersionAnnotationForReplication \
         PutObjectVersionAnnotation DeleteObjectVersionAnnotation ListObjectVersionAnnotations \
         GetObjectVersionTagging PutObjectVersionTagging DeleteObjectVersionTagging",
    ),
];

fn lists(actions: &str, action: &str) -> bool {
    actions.split(' ').any(|listed| listed == action)
}

pub(crate) fn decide(request: &Request, bucket: &Bucket) -> ReferenceDecision {
    let user = request.user.as_deref();
    let statements = || statements(bucket.policy.as_ref());
    let has_variables =
        bucket.policy.as_ref().is_some_and(|policy| policy["Version"] == "2012-10-17");
    let has_key = |key: &str| {
        let family = key.split('/').next();
        KEYS.iter().all(|(name, actions)| family != Some(name) || lists(actions, &request.action))
    };
    let context: Context =
        request.context.clone().into_iter().filter(|(key, _)| has_key(key)).collect();
    let expand = |text: &str| expand(text, has_variables.then_some(&context));
    let some = |effect: &str| {
        statements().any(|s| s["Effect"] == effect && applies(s, request, &context, &expand))
    };

    // The owner can always repair a policy that denies everything.
    let repairs_policy = user == Some(&bucket.owner) && request.action.ends_with("BucketPolicy");
    if some("Deny") && !repairs_policy {
        return ReferenceDecision::ExplicitlyDenied;
    }

    // While ACLs are enabled, an object belongs to who wrote it. Then its owner and its ACL give
    // access to its data and its ACL, and the policy of another bucket owner does not.
    let is_about_data = lists(
        "GetObject GetObjectVersion GetObjectAttributes GetObjectVersionAttributes \
         GetObjectTorrent GetObjectAcl PutObjectAcl GetObjectVersionAcl PutObjectVersionAcl",
        &request.action,
    );
    let has_owner = bucket.are_acls_enabled && is_about_data && !request.object_owner.is_empty();
    let owner = if has_owner { &request.object_owner } else { &bucket.owner };
    let is_restricted = bucket.restrict_public_buckets
        && statements().any(|statement| is_public(statement, has_variables));
    // To others these answer 405, whatever the policy says.
    let is_about_policy =
        lists("GetBucketPolicy PutBucketPolicy DeleteBucketPolicy", &request.action);
    let by_policy = *owner == bucket.owner && !is_restricted && !is_about_policy && some("Allow");

    // "By default, the bucket owner and the initiator of the multipart upload are allowed."
    let is_upload = lists("AbortMultipartUpload ListMultipartUploadParts", &request.action);
    let is_initiator = is_upload && user == Some(&request.object_owner);
    let is_allowed = user == Some(owner)
        || by_policy
        || is_initiator
        || is_granted(request, bucket, is_about_data);
    if is_allowed { ReferenceDecision::Allowed } else { ReferenceDecision::ImplicitlyDenied }
}

fn is_granted(request: &Request, bucket: &Bucket, is_about_data: bool) -> bool {
    let user = request.user.as_deref();
    let acl = if is_about_data { &request.object_acl } else { &bucket.acl };
    let is_public =
        acl.iter().any(|(grantee, _)| [ALL_USERS, AUTHENTICATED_USERS].contains(&&**grantee));
    // "For the bucket and object owners of existing objects, also allows deletions of those
    // objects."
    let deletes_others = request.action == "DeleteObject"
        && !request.object_owner.is_empty()
        && user != Some(&request.object_owner);

    let is_grantee = |grantee: &str| {
        grantee == ALL_USERS
            || (grantee == AUTHENTICATED_USERS && user.is_some())
            || user == Some(grantee)
    };
    let allows = |granted: &str| {
        PERMISSIONS.iter().any(|(permission, on_bucket, on_object)| {
            (granted == *permission || granted == "FULL_CONTROL")
                && lists(if is_about_data { on_object } else { on_bucket }, &request.action)
        })
    };

    bucket.are_acls_enabled
        && !(bucket.ignore_public_acls && is_public)
        && !deletes_others
        && acl.iter().any(|(grantee, permission)| is_grantee(grantee) && allows(permission))
}

fn statements(policy: Option<&Value>) -> impl Iterator<Item = &Value> {
    policy.into_iter().flat_map(|policy| policy["Statement"].as_array().unwrap())
}

/// Returns the texts of one value or a list of them.
fn texts(value: &Value) -> Vec<String> {
    match value {
        Value::Array(list) => list.iter().flat_map(texts).collect(),
        Value::String(text) => vec![text.clone()],
        other => vec![other.to_string()],
    }
}

fn applies(statement: &Value, request: &Request, context: &Context, expand: &Expand<'_>) -> bool {
    // `NotX` applies to all that `X` does not apply to.
    let element = |name: &str, holds: &dyn Fn(&Value) -> bool| match statement.get(name) {
        Some(value) => holds(value),
        None => !holds(&statement[format!("Not{name}")]),
    };
    let is_like =
        |pattern: &str, text: &str| expand(pattern).is_some_and(|pattern| like(&pattern, text));
    let action = format!("s3:{}", request.action).to_lowercase();
    let resource =
        request.key.iter().fold("arn:aws:s3:::bucket".to_owned(), |arn, key| arn + "/" + key);

    element("Principal", &|principal| is_principal(principal, request.user.as_deref()))
        && element("Action", &|names| {
            texts(names).iter().any(|name| is_like(&name.to_lowercase(), &action))
        })
        && element("Resource", &|arns| texts(arns).iter().any(|arn| is_like(arn, &resource)))
        && statement["Condition"].as_object().into_iter().flatten().all(|(operator, keys)| {
            keys.as_object().unwrap().iter().all(|(key, wanted)| {
                holds(operator, context.get(&key.to_lowercase()), &texts(wanted), expand)
            })
        })
}

fn is_principal(principal: &Value, user: Option<&str>) -> bool {
    let is_named = |name: &String| {
        let name = name.trim_start_matches("arn:aws:iam::");
        let is_user = |user: &str| {
            name == user || name == format!("{user}:root") || name == format!("{user}:user/{user}")
        };
        name == "*" || user.is_some_and(is_user)
    };
    let kinds = principal.as_object().into_iter().flatten();
    *principal == "*" || kinds.flat_map(|(_, names)| texts(names)).any(|name| is_named(&name))
}

/// Whether one line of a `Condition` holds, such as `"StringLike": {"s3:prefix": ["a*", "b*"]}`.
fn holds(
    operator: &str,
    values: Option<&Vec<String>>,
    wanted: &[String],
    expand: &Expand<'_>,
) -> bool {
    if operator == "Null" {
        return wanted.iter().any(|wanted| (wanted == "true") == values.is_none());
    }

    let (set, operator) = operator.split_once(':').unwrap_or(("", operator));
    let (operator, if_exists) = match operator.strip_suffix("IfExists") {
        Some(operator) => (operator, true),
        None => (operator, false),
    };
    let (positive, is_negated) = (operator.replace("Not", ""), operator.contains("Not"));
    let fulfils = |value: &String| {
        wanted.iter().any(|wanted| compare(&positive, value, wanted, expand)) != is_negated
    };

    // A set operator sees no value "if the key values resolve to a null data set, such as an empty
    // string".
    let mut set_values = values.into_iter().flatten().filter(|value| !value.is_empty());
    match (set, values) {
        ("ForAllValues", _) => set_values.all(fulfils),
        ("ForAnyValue", None) => if_exists,
        ("ForAnyValue", Some(_)) => set_values.any(fulfils),
        (_, None) => if_exists || is_negated,
        (_, Some(values)) => fulfils(&values[0]),
    }
}

fn compare(operator: &str, value: &str, wanted: &str, expand: &Expand<'_>) -> bool {
    let number = |text: &str| {
        let time = || Some(text.parse::<jiff::Timestamp>().ok()?.as_second() as f64);
        text.parse::<f64>().ok().or_else(time)
    };

    if let Some(order) = operator.strip_prefix("Numeric").or(operator.strip_prefix("Date")) {
        let (Some(value), Some(wanted)) = (number(value), number(wanted)) else { return false };
        return match order {
            "Equals" => value == wanted,
            "LessThan" => value < wanted,
            "LessThanEquals" => value <= wanted,
            "GreaterThan" => value > wanted,
            "GreaterThanEquals" => value >= wanted,
            other => panic!("no such order: {other}"),
        };
    }

    let Some(pattern) = expand(wanted) else { return false };
    let plain: String = pattern.iter().map(|(character, _)| character).collect();
    match operator {
        "StringEquals" | "Bool" => plain == value,
        "StringEqualsIgnoreCase" => plain.to_lowercase() == value.to_lowercase(),
        "StringLike" => like(&pattern, value),
        "BinaryEquals" => STANDARD.decode(wanted).unwrap() == value.as_bytes(),
        "ArnEquals" | "ArnLike" => {
            let parts: Vec<&[Symbol]> =
                pattern.splitn(6, |(character, _)| *character == ':').collect();
            let values: Vec<&str> = value.splitn(6, ':').collect();
            parts.len() == values.len()
                && parts.iter().zip(values).all(|(part, value)| like(part, value))
        }
        "IpAddress" => {
            let (network, length) = wanted.split_once('/').unwrap_or((wanted, "32"));
            let bits = |text: &str| match text.parse().unwrap() {
                IpAddr::V4(address) => address.to_bits(),
                IpAddr::V6(_) => panic!("the comparison uses IPv4 alone"),
            };
            (bits(network) ^ bits(value)).leading_zeros() >= length.parse().unwrap()
        }
        other => panic!("no such operator: {other}"),
    }
}

/// A character, and whether it is a wildcard.
type Symbol = (char, bool);
type Expand<'a> = dyn Fn(&str) -> Option<Vec<Symbol>> + 'a;

/// Replaces the variables of a text. None if one has no value.
fn expand(text: &str, context: Option<&BTreeMap<String, Vec<String>>>) -> Option<Vec<Symbol>> {
    let mut symbols = Vec::new();
    let mut rest = text;
    while let Some(first) = rest.chars().next() {
        let variable = rest.strip_prefix("${").and_then(|variable| variable.split_once('}'));
        let (Some(context), Some((variable, after))) = (context, variable) else {
            symbols.push((first, "*?".contains(first)));
            rest = &rest[first.len_utf8()..];
            continue;
        };

        let (key, default) = variable.split_once(", ").unwrap_or((variable, ""));
        let value = match context.get(&key.to_lowercase()) {
            _ if ["*", "?", "$"].contains(&key) => key,
            Some(values) => &values[0],
            None if default.is_empty() => return None,
            None => default.trim_matches('\''),
        };
        symbols.extend(value.chars().map(|character| (character, false)));
        rest = after;
    }
    Some(symbols)
}

fn like(pattern: &[Symbol], text: &str) -> bool {
    let mut characters = text.chars();
    let first = characters.next();
    match (pattern.split_first(), first) {
        (None, first) => first.is_none(),
        (Some((('*', true), rest)), None) => like(rest, text),
        (Some((('*', true), rest)), Some(_)) => {
            like(rest, text) || like(pattern, characters.as_str())
        }
        (Some(_), None) => false,
        (Some(((wanted, is_wildcard), rest)), Some(first)) => {
            (*is_wildcard || *wanted == first) && like(rest, characters.as_str())
        }
    }
}

/// Whether a statement gives access to more than fixed principals, addresses or networks.
fn is_public(statement: &Value, has_variables: bool) -> bool {
    let is_fixed = |operator: &str, text: &String| {
        let has_wildcards = operator.contains("Like") || operator.starts_with("Arn");
        !(has_wildcards && text.contains(['*', '?']) || has_variables && text.contains("${"))
    };
    let is_narrow = |range: &String| {
        range.split_once('/').is_none_or(|(_, length)| length.parse::<u8>().unwrap() >= 8)
    };

    let limits = |(operator, keys): (&String, &Value)| {
        let operator = operator.trim_start_matches("ForAnyValue:");
        keys.as_object().unwrap().iter().any(|(key, values)| match (operator, key.as_str()) {
            ("IpAddress", "aws:SourceIp") => texts(values).iter().all(is_narrow),
            (
                "StringEquals" | "StringLike" | "StringEqualsIgnoreCase",
                "aws:userid" | "aws:SourceVpc",
            )
            | ("ArnEquals" | "ArnLike", "aws:PrincipalArn") => {
                texts(values).iter().all(|text| is_fixed(operator, text))
            }
            _ => false,
        })
    };

    let mut conditions = statement["Condition"].as_object().into_iter().flatten();
    let principal = &statement["Principal"];
    let is_everybody = *principal == "*" || texts(&principal["AWS"]).iter().any(|name| name == "*");
    statement["Effect"] == "Allow" && is_everybody && !conditions.any(limits)
}
