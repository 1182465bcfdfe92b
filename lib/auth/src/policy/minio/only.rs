//! Parses a policy that came through one of MinIO's own APIs, and so has MinIO's meaning.
//!
//! AWS's parser gets only the effects and the conditions. The actions and the resources are read by
//! MinIO's rules alone.
//!
//! Invariants:
//! * Such a policy allows no call of IAM, STS or the admin API.
//! * A denial or a `NotAction` that is not understood is refused.

use serde_json::{Map, Value, json};

use super::{MinioStatement, actions, has_unverified_variable};
use crate::action::ActionSet;
use crate::error::clip;
use crate::policy::error::PolicyError;
use crate::policy::json::Json;
use crate::policy::statement::S3_ARN;

/// Maximum size of a policy in bytes, as on MinIO.
const POLICY_BYTES_MAX: usize = 20 << 10;
/// The elements of a statement. MinIO ignores the principal in the policy of a user.
const FIELDS: &str = "Sid Effect Principal Action NotAction Resource NotResource Condition";

/// Returns the document for AWS's parser, and MinIO's reading of the same statements. The document
/// ends with one more statement if the policy denies an admin action.
pub(in crate::policy) fn parse(text: &str) -> Result<(String, Vec<MinioStatement>), PolicyError> {
    if text.len() > POLICY_BYTES_MAX {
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

    let mut statements = super::parse(text.as_bytes()).unwrap_or_default();
    let (mut for_aws, mut denies_admin) = (Vec::new(), false);
    for (json, statement) in given.iter().zip(&mut statements) {
        let mut kept = fields(json, FIELDS)?.clone();
        check(json, statement)?;
        if json["Effect"] == "Deny" {
            denies_admin |= texts(json, "Action")?.iter().any(|it| it.starts_with("admin:"));
        } else {
            statement.drop_unverified_variables();
        }

        kept.retain(|name, value| {
            matches!(name.as_str(), "Sid" | "Effect" | "Condition") && !value.is_null()
        });
        kept.extend([("Action".into(), "s3:*".into()), ("Resource".into(), "*".into())]);
        for_aws.push(Value::Object(kept));
    }

    // MinIO's admin actions have no equivalents here, so a denial of one denies all of ours.
    for_aws.extend(denies_admin.then(|| json!({"Effect": "Deny", "Action": "admin:*"})));
    Ok((json!({"Version": "2012-10-17", "Statement": for_aws}).to_string(), statements))
}

/// Returns the fields of an object. `names` has the allowed ones, with blanks between them.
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

/// Refuses a statement whose actions or resources are not clear.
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
    /// Makes the resources allow nothing whose variables a caller could choose. MinIO would take a
    /// `*` in their values for a wildcard.
    fn drop_unverified_variables(&mut self) {
        let count = self.paths.len();
        self.paths.retain(|path| !has_unverified_variable(path));
        if self.has_not_resource && self.paths.len() < count {
            self.actions = ActionSet::default();
        }
    }
}
