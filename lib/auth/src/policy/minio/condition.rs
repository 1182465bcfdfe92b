//! Evaluates policy conditions and variables as MinIO does.
//!
//! MinIO differs from AWS in two ways. It takes the values of most condition keys directly from the
//! request's headers and query, even if the operation ignores them. And some condition keys are
//! empty in MinIO where they are absent on AWS, or the reverse. Condition keys and operators that
//! MinIO lacks are evaluated as on AWS.

use std::borrow::Cow;

use http::Method;
use http::request::Parts;
use wire::om::PrincipalKind;

use super::glob;
use crate::policy::condition::Condition;
use crate::policy::context::PolicyContext;
use crate::policy::key::{ConditionKey, KeyValues};
use crate::policy::value::ConditionValue;
use crate::policy::work::WorkBudget;
use crate::request::action::Action;
use crate::signature::verified::SignatureScheme;
use crate::uri;

/// Work budget steps needed to find a key.
const LOOKUP_STEPS: usize = 32;

/// The keys that every request has on MinIO. They are empty if they are missing here.
const ALWAYS: [&str; 8] = [
    "aws:currenttime",
    "aws:epochtime",
    "aws:referer",
    "aws:securetransport",
    "aws:sourceip",
    "aws:useragent",
    "s3:authtype",
    "s3:signatureversion",
];
/// The keys that say who asks, or how old the signature is.
const OF_IDENTITY: [&str; 4] =
    ["aws:principaltype", "aws:userid", "aws:username", "s3:signatureage"];
/// The keys that are the header or parameter with their name.
const HEADERS: [&str; 7] = [
    "s3:x-amz-content-sha256",
    "s3:x-amz-copy-source",
    "s3:x-amz-metadata-directive",
    "s3:x-amz-server-side-encryption",
    "s3:x-amz-server-side-encryption-aws-kms-key-id",
    "s3:x-amz-server-side-encryption-customer-algorithm",
    "s3:x-amz-storage-class",
];

/// What MinIO has for a key.
enum KeyState {
    Values(Vec<String>),
    /// It depends on what the query does not include yet.
    Unknown,
    /// The key is evaluated as on AWS.
    AsOnAws,
}

impl From<Option<String>> for KeyState {
    fn from(value: Option<String>) -> Self {
        Self::Values(value.into_iter().collect())
    }
}

/// A condition as it is written.
#[derive(Debug)]
pub(super) struct MinioCondition {
    pub(super) operator: String,
    pub(super) key: String,
    pub(super) wanted: Vec<String>,
}

impl MinioCondition {
    /// Returns whether the request satisfies it, or None if that is not known yet. `on_aws` is the
    /// same condition in AWS's reading.
    pub(super) fn holds(
        &self,
        on_aws: &Condition,
        context: &PolicyContext<'_>,
        work: &WorkBudget,
    ) -> Option<bool> {
        let as_on_aws = || (!on_aws.is_unknown(context)).then(|| on_aws.holds(context, work));
        let values = match state_of(&self.key, context, work) {
            KeyState::Values(values) => values,
            KeyState::Unknown => return None,
            KeyState::AsOnAws => return as_on_aws(),
        };

        let (set, name) = self.operator.split_once(':').unwrap_or(("", &self.operator));
        let first = values.first();
        Some(match name {
            "NumericGreaterThanIfExists" if first.is_none() => true,
            "Null" => {
                self.wanted.iter().any(|it| it.eq_ignore_ascii_case("true") == first.is_none())
            }
            "Bool" => first.is_some_and(|value| self.wanted.contains(value)),
            _ if name.ends_with("IfExists") => return as_on_aws(),
            _ if name.starts_with("Numeric") || name.starts_with("Date") => {
                let value = first.map(|value| ConditionValue::of_text(value));
                value.is_some_and(|value| on_aws.is_fulfilled_by(&value, context, work))
            }
            "BinaryEquals" => values.iter().any(|value| {
                on_aws.is_fulfilled_by(&ConditionValue::of_text(value), context, work)
            }),
            _ if name.starts_with("String") => {
                let is_wanted = |value: &String| self.is_wanted(name, value, context, work);
                let is_match = match set {
                    "ForAllValues" => values.iter().all(is_wanted),
                    _ => values.iter().any(is_wanted),
                };
                // MinIO negates the result for the whole set, and AWS that for each value.
                is_match != name.contains("Not")
            }
            _ => return as_on_aws(),
        })
    }

    /// Returns whether MinIO's reading of it cannot be faked. MinIO takes most keys from any header
    /// or parameter, even one without an effect, and misses those that are sent in another way. So the
    /// key must come from the server, or have no value in both readings.
    pub(super) fn is_verified(
        &self,
        on_aws: &Condition,
        context: &PolicyContext<'_>,
        work: &WorkBudget,
    ) -> bool {
        let key = self.key.to_ascii_lowercase();
        let is_absent = || {
            // A caller can send an empty value. Only that of the version's id comes from the
            // server.
            let is_empty =
                |values: &[String]| values.is_empty() || (key == "s3:versionid" && values == [""]);
            matches!(state_of(&self.key, context, work), KeyState::Values(it) if is_empty(&it))
                && !on_aws.is_unknown(context)
                && matches!(on_aws.key.values(context), KeyValues::Missing)
        };
        !self.wanted.iter().any(|text| super::has_unverified_variable(text))
            && (ALWAYS.contains(&key.as_str())
                || OF_IDENTITY.contains(&key.as_str())
                || is_absent())
    }

    fn is_wanted(
        &self,
        operator: &str,
        value: &str,
        context: &PolicyContext<'_>,
        work: &WorkBudget,
    ) -> bool {
        self.wanted.iter().take_while(|_| !work.is_exceeded()).any(|wanted| {
            let wanted = substitute(wanted, context, work);
            if operator.ends_with("Like") {
                return glob::matches(&wanted, value, work);
            }
            work.add(1 + wanted.len());
            if operator.ends_with("IgnoreCase") {
                let lower = |text: &str| text.to_lowercase();
                work.add(value.len());
                return lower(&wanted) == lower(value);
            }
            wanted == value
        })
    }
}

/// Replaces the variables in a text, whatever the policy's `Version` is. One without a value stays
/// as it is written.
pub(super) fn substitute<'a>(
    text: &'a str,
    context: &PolicyContext<'_>,
    work: &WorkBudget,
) -> Cow<'a, str> {
    if !text.contains("${") {
        return Cow::Borrowed(text);
    }

    work.add(text.len());
    let (mut result, mut rest) = (String::new(), text);
    while let Some((before, variable)) = rest.split_once("${")
        && let Some((name, after)) = variable.split_once('}')
        && !work.is_exceeded()
    {
        result.push_str(before);
        let value = match state_of(name, context, work) {
            KeyState::Values(values) => values.into_iter().next(),
            KeyState::Unknown => None,
            KeyState::AsOnAws => value_on_aws(name, context),
        };
        match value.filter(|value| !value.is_empty()) {
            Some(value) => result.push_str(&value),
            None => result.extend(["${", name, "}"]),
        }
        rest = after;
    }
    Cow::Owned(result + rest)
}

fn value_on_aws(name: &str, context: &PolicyContext<'_>) -> Option<String> {
    match ConditionKey::parse(name)?.values(context) {
        KeyValues::One(value) | KeyValues::Either([value, _]) => Some(value.text().into_owned()),
        KeyValues::Spellings(texts) => texts.first().cloned(),
        KeyValues::Missing | KeyValues::TagKeys(_) | KeyValues::Many(_) => None,
    }
}

fn state_of(name: &str, context: &PolicyContext<'_>, work: &WorkBudget) -> KeyState {
    work.add(LOOKUP_STEPS);
    let question = context.question;
    let user = question.requester.user();
    let key = name.to_ascii_lowercase();

    let state = match (key.as_str(), question.conditions.head) {
        ("aws:userid" | "aws:username", _) => {
            Some(user.map_or("", |user| user.name()).to_owned()).into()
        }
        ("aws:principaltype", _) => {
            let kind = match user {
                None => "Anonymous",
                Some(user) if user.iam().is_none_or(|it| it.kind == PrincipalKind::LimitedRoot) => {
                    "Account"
                }
                // MinIO treats a service account as a session that never expires.
                Some(user) if user.is_temporary() || user.is_s3_only() => "AssumedRole",
                Some(_) => "User",
            };
            Some(kind.to_owned()).into()
        }
        // MinIO does not know how a body with a trailer was signed.
        ("s3:authtype" | "s3:signatureversion", _)
            if question.conditions.payload.is_some_and(|mode| mode.ends_with("-TRAILER")) =>
        {
            Some(String::new()).into()
        }
        ("s3:signatureage", _) => match question.conditions.signature.map(|it| it.scheme) {
            Some(SignatureScheme::QueryV4) => KeyState::AsOnAws,
            _ => None.into(),
        },
        (key, _) if ALWAYS.contains(&key) => {
            Some(value_on_aws(key, context).unwrap_or_default()).into()
        }
        (_, Some(head)) => {
            work.add(head.uri.query().map_or(0, str::len));
            state_in_head(name, &key, head, context, work)
        }
        (_, None) => KeyState::AsOnAws,
    };

    if let KeyState::Values(values) = &state {
        work.add(values.iter().map(String::len).sum());
        // Another spelling of an encryption key must not evade a denial.
        let is_alias = |id: &String| wire::om::encryption_key_name(id) != id;
        if key.ends_with("-kms-key-id") && values.iter().any(is_alias) {
            return KeyState::AsOnAws;
        }
    }
    state
}

/// Returns the state of a key that comes from the headers or the query. `key` is in lower case.
fn state_in_head(
    name: &str,
    key: &str,
    head: &Parts,
    context: &PolicyContext<'_>,
    work: &WorkBudget,
) -> KeyState {
    let listing = context.question.listing;
    let query = |name: &str| parameter(head.uri.query().unwrap_or(""), name);
    let sent = |name: &str| header(head, name).or_else(|| query(name));
    let bare = key.strip_prefix("s3:").unwrap_or(key);

    match key {
        "s3:prefix" => listing.prefix.map(str::to_owned).or_else(|| query(bare)).into(),
        "s3:delimiter" | "s3:max-keys" => query(bare).into(),
        "s3:versionid" => {
            let of_source = || {
                let source = header(head, "x-amz-copy-source")?;
                parameter(source.split_once('?')?.1, "versionId")
            };
            Some(query("versionId").or_else(of_source).unwrap_or_default()).into()
        }
        _ if HEADERS.contains(&key) => sent(bare).into(),
        _ if bare.starts_with("object-lock-") => match query("retention") {
            Some(_) if head.method == Method::PUT => KeyState::AsOnAws,
            _ => sent(&format!("x-amz-{bare}")).into(),
        },
        "s3:requestobjecttagkeys" => match tags(head, context, work) {
            Some(tags) => KeyState::Values(tags.into_iter().map(|(key, _)| key).collect()),
            None => KeyState::Unknown,
        },
        _ if bare.starts_with("existingobjecttag/") || bare.starts_with("requestobjecttag/") => {
            let wanted = name.split_once('/').map_or("", |(_, tag)| tag);
            match tags(head, context, work) {
                Some(tags) => tags.into_iter().find(|(key, _)| key == wanted).map(|it| it.1).into(),
                None => KeyState::Unknown,
            }
        }
        _ => KeyState::AsOnAws,
    }
}

/// Returns the one set of tags that MinIO takes both for the existing and for the requested ones.
/// None if it is not known yet.
fn tags(
    head: &Parts,
    context: &PolicyContext<'_>,
    work: &WorkBudget,
) -> Option<Vec<(String, String)>> {
    let question = context.question;
    let has = |name| parameter(head.uri.query().unwrap_or(""), name).is_some();
    let is_read = matches!(question.action, Action::GetObject | Action::GetObjectVersion)
        && head.method.is_safe()
        && !has("attributes");
    let is_tagging = question.key.is_some() && has("tagging");

    let tags = if is_tagging && head.method == Method::PUT {
        question.settings?.tags.clone()
    } else if is_tagging || is_read {
        question.object?.tags.to_vec()
    } else {
        let text = header(head, "x-amz-tagging").unwrap_or_default();
        uri::pairs(&text).map(|(key, value)| (decoded(key), decoded(value))).collect()
    };
    work.add(tags.iter().map(|(key, value)| LOOKUP_STEPS + key.len() + value.len()).sum());
    Some(tags)
}

/// Returns the value that the gateway applies, which may be in the query under any spelling.
fn header(head: &Parts, name: &str) -> Option<String> {
    let sent = head.headers.get(name).map(|value| value.as_bytes().to_vec());
    let value = sent.or_else(|| crate::signature::canonical::hoisted_value(head, name))?;
    Some(String::from_utf8_lossy(&value).into_owned())
}

pub(super) fn parameter(query: &str, name: &str) -> Option<String> {
    let found = uri::pairs(query).find(|(other, _)| uri::is(other, name));
    found.map(|(_, value)| decoded(value))
}

fn decoded(raw: &str) -> String {
    String::from_utf8_lossy(&uri::decoded_value(raw).collect::<Vec<u8>>()).into_owned()
}
