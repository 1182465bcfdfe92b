//! Parses a policy that was created through one of MinIO's own APIs, such as with `mc admin`.
//!
//! Its actions and resources are interpreted by MinIO's rules alone. Only its effects and
//! conditions also go through the ordinary parser for AWS policies.
//!
//! Invariants:
//! * Such a policy allows no call of IAM, STS or the admin API.
//! * An unknown action in a `Deny` or a `NotAction` makes the policy invalid, because ignoring it
//!   could allow more than the author intended.

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};

use super::{MinioStatement, actions, has_unverified_variable};
use crate::error::clip;
use crate::policy::error::PolicyError;
use crate::policy::json::Json;
use crate::policy::parse::IDENTITY_POLICY_BYTES_MAX;
use crate::policy::statement::S3_ARN;
use crate::request::action::ActionSet;

/// The elements of a statement. MinIO ignores the principal in the policy of a user.
const FIELDS: &str = "Sid Effect Principal Action NotAction Resource NotResource Condition";

/// Returns the document for AWS's parser, and MinIO's reading of the same statements. The document
/// ends with one more statement if the policy denies an action outside S3.
pub(in crate::policy) fn parse(text: &str) -> Result<(String, Vec<MinioStatement>), PolicyError> {
    if text.len() > IDENTITY_POLICY_BYTES_MAX {
        return Err(PolicyError::new("The policy exceeds the maximum allowed size"));
    }
    let invalid = |_| PolicyError::new("This policy contains invalid Json");
    if let Some(name) = serde_json::from_str::<Json>(text).map_err(invalid)?.repeated_name() {
        return Err(PolicyError::new(format!("The policy has {} twice", clip(name))));
    }
    let policy: Value = serde_json::from_str(text).map_err(invalid)?;
    let given = match fields(&policy, "Version Id ID Statement")?.get("Statement") {
        Some(Value::Array(statements)) => statements.as_slice(),
        Some(statement) => std::slice::from_ref(statement),
        None => return Err(PolicyError::new("Missing required field Statement")),
    };

    // Both readings must have the conditions in the same order, which is that of `policy`.
    let mut statements = super::parse(policy.to_string().as_bytes(), false).unwrap_or_default();
    let (mut for_aws, mut denied_calls) = (Vec::new(), BTreeSet::<&str>::new());
    for (json, statement) in given.iter().zip(&mut statements) {
        let mut kept = fields(json, FIELDS)?.clone();
        check(json, statement)?;
        let (mut patterns, is_denial) = (texts(json, "Action")?, json["Effect"] == "Deny");
        statement.drop_unverified_variables(is_denial);
        denied_calls.extend(calls_denied_by(json));

        // AWS's parser makes the warnings about unknown actions.
        patterns.retain(|pattern| pattern.starts_with("s3:") && !actions::exists(pattern));
        patterns.push("s3:*");
        kept.retain(|name, value| {
            matches!(name.as_str(), "Sid" | "Effect" | "Condition") && !value.is_null()
        });
        kept.extend([("Action".into(), patterns.into()), ("Resource".into(), "*".into())]);
        for_aws.push(Value::Object(kept));
    }

    if !denied_calls.is_empty() {
        for_aws.push(json!({"Effect": "Deny", "Action": denied_calls, "Resource": "*"}));
    }
    Ok((json!({"Version": "2012-10-17", "Statement": for_aws}).to_string(), statements))
}

/// Returns the calls outside S3 that a statement denies.
pub(crate) fn calls_denied_by(statement: &Value) -> Vec<&'static str> {
    if statement["Effect"] != "Deny" {
        return Vec::new();
    }
    let list = |name| texts(statement, name).unwrap_or_default();
    let has_all = |name| list(name).iter().any(|arn| arn.trim_start_matches(S3_ARN) == "*");
    let is_everywhere =
        has_all("Resource") || (list("Resource").is_empty() && !has_all("NotResource"));

    let mut patterns = list("Action");
    if patterns.is_empty() && is_everywhere && !list("NotAction").contains(&"admin:*") {
        patterns.push("admin:*");
    }
    patterns.into_iter().flat_map(calls_of).copied().collect()
}

/// Returns the calls that a denial of a pattern denies, whatever its resources and conditions are.
/// MinIO's actions outside S3 have no equivalents here, so a denial of one denies its whole service.
/// Its admin actions also manage users, which IAM does here.
fn calls_of(pattern: &str) -> &'static [&'static str] {
    match pattern.split_once(':') {
        Some(("admin", _)) => &["admin:*", "iam:*"],
        Some(("sts", _)) => &["sts:*"],
        Some(("s3" | "kms", _)) => &[],
        _ => &["admin:*", "iam:*", "sts:*"],
    }
}

/// Returns the fields of an object. `names` has the allowed ones, with spaces between them.
fn fields<'a>(json: &'a Value, names: &str) -> Result<&'a Map<String, Value>, PolicyError> {
    let fields = json.as_object().ok_or_else(|| PolicyError::new("Invalid policy syntax."))?;
    match fields.keys().find(|name| !names.split(' ').any(|known| known == *name)) {
        Some(name) => Err(PolicyError::new(format!("Unknown field {}", clip(name)))),
        None => Ok(fields),
    }
}

/// Returns the texts of an element, which may be missing.
fn texts<'a>(statement: &'a Value, name: &str) -> Result<Vec<&'a str>, PolicyError> {
    let texts = match &statement[name] {
        Value::Null => Some(Vec::new()),
        Value::Array(items) => items.iter().map(Value::as_str).collect(),
        one => one.as_str().map(|text| vec![text]),
    };
    texts.ok_or_else(|| PolicyError::new(format!("Policy has invalid {name}")))
}

/// Rejects a statement whose actions or resources are not clear.
fn check(json: &Value, statement: &MinioStatement) -> Result<(), PolicyError> {
    let (included, excluded) = (texts(json, "Action")?, texts(json, "NotAction")?);
    if included.is_empty() && excluded.is_empty() {
        return Err(PolicyError::new("Missing required field Action"));
    }
    let restricting = included.iter().filter(|_| json["Effect"] == "Deny").chain(&excluded);
    if let Some(pattern) = restricting.into_iter().find(|pattern| !actions::exists(pattern)) {
        return Err(PolicyError::new("Policy has invalid action").with_detail(pattern));
    }

    // Actions of other services need no resource.
    let (included, excluded) = (texts(json, "Resource")?, texts(json, "NotResource")?);
    if statement.actions.is_empty() {
        return Ok(());
    }
    if included.is_empty() == excluded.is_empty() {
        return Err(PolicyError::new("A statement needs either Resource or NotResource"));
    }
    match included.iter().chain(&excluded).find(|arn| **arn != "*" && !arn.starts_with(S3_ARN)) {
        Some(arn) => Err(PolicyError::new("Policy has invalid resource").with_detail(arn)),
        None => Ok(()),
    }
}

impl MinioStatement {
    /// Keeps resources from opening anything if a caller could choose their variables. MinIO would
    /// take a `*` in their values for a wildcard.
    fn drop_unverified_variables(&mut self, is_denial: bool) {
        let is_unverified = |path: &String| has_unverified_variable(path);
        if is_denial == self.has_not_resource {
            self.paths.retain(|path| !is_unverified(path));
        } else if !is_denial && self.paths.iter().any(is_unverified) {
            self.actions = ActionSet::default();
        }
    }
}
