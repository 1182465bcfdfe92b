//! Translates a MinIO policy into an AWS-style policy that allows and denies the same requests.
//!
//! The syntax is the same, but MinIO matches resources differently. In a user's policy, for
//! example, `BUCKET/*` also matches the bucket itself. So each statement becomes up to three: one
//! each for actions on the service, on buckets and on objects.
//!
//! Invariant: the result never allows more than the original. A part that cannot be translated is
//! dropped from an `Allow`, and widens a `Deny`. Each such difference is reported to the caller as
//! a *loss*.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde_json::{Value, json};

use crate::policy::minio::actions::{ActionPatterns, is_of_minio};
use crate::policy::minio::only::calls_denied_by;
use crate::policy::parse::IDENTITY_POLICY_BYTES_MAX;
use crate::{Action, ActionScope, Policy};

const ARN: &str = "arn:aws:s3:::";
const USER_NAME: &str = "${aws:username}";

/// The condition keys that mean the same in both stores, and the prefixes of such keys.
const KEYS: &str = "aws:CurrentTime aws:EpochTime aws:Referer aws:SecureTransport aws:SourceIp \
    aws:UserAgent s3:authType s3:delimiter s3:max-keys s3:prefix s3:signatureversion \
    s3:x-amz-content-sha256 s3:x-amz-metadata-directive s3:x-amz-storage-class \
    s3:x-amz-server-side-encryption s3:x-amz-server-side-encryption-customer-algorithm \
    s3:object-lock-legal-hold s3:object-lock-mode s3:object-lock-retain-until-date \
    s3:RequestObjectTagKeys s3:RequestObjectTag/ s3:ExistingObjectTag/";

/// Why a policy has no translation.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct TranslationError(String);

fn require(condition: bool, fault: &str) -> Result<(), TranslationError> {
    condition.then_some(()).ok_or_else(|| TranslationError(fault.to_owned()))
}

/// The values of conditions, by their operators and keys. All must hold.
pub type Conditions = BTreeMap<(String, String), BTreeSet<String>>;

/// A statement in Ferrozone's meaning.
#[derive(Debug, Clone, PartialEq)]
pub struct Statement {
    /// Whether its effect is `Deny`.
    pub is_denial: bool,
    /// The actions that it allows or denies.
    pub actions: BTreeSet<Action>,
    /// Patterns of names, without the prefix of their ARNs. `*` alone is any resource.
    pub resources: BTreeSet<String>,
    /// Whether it applies to all other resources instead.
    pub has_not_resource: bool,
    /// What must hold for it to apply.
    pub conditions: Conditions,
}

/// A translated policy.
#[derive(Debug, Default)]
pub struct Translation {
    /// Its statements.
    pub statements: Vec<Statement>,
    /// The patterns of the actions outside S3 that it denies.
    pub denied_calls: BTreeSet<&'static str>,
    /// Descriptions of the ways in which it allows less than it did in MinIO.
    pub losses: BTreeSet<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
struct MinioStatement {
    #[serde(default, rename = "Sid")]
    _sid: Value,
    effect: MinioEffect,
    #[serde(default)]
    principal: Value,
    #[serde(default)]
    action: Value,
    #[serde(default)]
    not_action: Value,
    #[serde(default)]
    resource: Value,
    #[serde(default)]
    not_resource: Value,
    condition: Option<BTreeMap<String, BTreeMap<String, Value>>>,
}

#[derive(Deserialize, PartialEq)]
enum MinioEffect {
    Allow,
    Deny,
}

/// Returns the items of a list, or else the one value.
fn items(value: &Value) -> &[Value] {
    match value {
        Value::Array(items) => items,
        Value::Null => &[],
        one => std::slice::from_ref(one),
    }
}

fn texts(value: &Value) -> Vec<String> {
    let text = |item: &Value| item.as_str().map_or_else(|| item.to_string(), str::to_owned);
    items(value).iter().map(text).collect()
}

fn statements_of(policy: &Value) -> Result<Vec<MinioStatement>, TranslationError> {
    require(policy.is_object(), "it is not a policy")?;
    require(policy.to_string().len() <= IDENTITY_POLICY_BYTES_MAX, "it is too large")?;
    let statements = items(&policy["Statement"]).iter().map(MinioStatement::deserialize);
    let statements: Result<_, _> = statements.collect();
    statements.map_err(|error| TranslationError(format!("a statement cannot be parsed: {error}")))
}

/// Translates the policy of a user, a group or a service account.
pub fn translate(policy: &Value) -> Result<Translation, TranslationError> {
    let denied_calls = items(&policy["Statement"]).iter().flat_map(calls_denied_by).collect();
    let mut translation = Translation { denied_calls, ..Translation::default() };
    statements_of(policy)?.iter().try_for_each(|statement| translation.add(statement, false))?;
    Ok(translation)
}

/// Translates the policy of a bucket. Returns it, unless nothing is left, and its losses.
///
/// MinIO applies such a policy only to requests without a signature. A policy that only allows
/// single actions is kept as it is, because a user could do the same by leaving out the signature.
pub fn bucket_policy(
    text: &str,
    bucket: &str,
) -> Result<(Option<String>, Vec<String>), TranslationError> {
    let policy = serde_json::from_str(text).map_err(|error| TranslationError(error.to_string()))?;
    let statements = statements_of(&policy)?;
    let is_for_all = |statement: &MinioStatement| {
        let names = statement.principal.get("AWS").unwrap_or(&statement.principal);
        texts(names).iter().any(|name| name == "*")
    };
    // These allow less in MinIO.
    let is_of_version =
        |action: &str| action.contains("ObjectVersion") && action != "s3:GetObjectVersion";
    let is_plain = |statement: &MinioStatement| {
        let keys = statement.condition.iter().flat_map(|all| all.values().flat_map(BTreeMap::keys));
        let resources = texts(&statement.resource);
        let has_bucket = resources.iter().any(|resource| !resource.contains('/'));
        is_for_all(statement)
            && statement.effect == MinioEffect::Allow
            && statement.not_action.is_null()
            && !texts(&statement.action)
                .iter()
                .any(|it| it.contains(['*', '?']) || is_of_version(it))
            && keys.into_iter().all(|key| key == "s3:prefix" && has_bucket)
            && !resources.iter().any(|resource| resource.contains('$'))
    };
    if statements.iter().all(is_plain) && Policy::parse(text.trim().as_bytes(), bucket).is_ok() {
        return Ok((Some(text.to_owned()), Vec::new()));
    }

    // MinIO ignores statements for specific principals.
    let mut translation = Translation::default();
    statements.iter().filter(|it| is_for_all(it)).try_for_each(|it| translation.add(it, true))?;
    let Translation { statements, mut losses, .. } = translation;

    let mut accepted = Vec::new();
    for mut statement in statements {
        let anonymous = ("StringEquals".to_owned(), "aws:PrincipalType".to_owned());
        statement.conditions.insert(anonymous, ["Anonymous".to_owned()].into());
        statement.actions.retain(|it| it.scope() != ActionScope::Service && is_of_minio(*it));
        let public = |statement: &Statement| {
            let mut json = statement.to_json(&format!("{ARN}*"));
            json["Principal"] = "*".into();
            json
        };

        // A bucket's policy is rejected if an action never has the key of a condition.
        let is_valid = |action: &Action| {
            let alone = public(&Statement { actions: [*action].into(), ..statement.clone() });
            Policy::parse(document([alone]).as_bytes(), bucket).is_ok()
        };
        let (valid, invalid): (BTreeSet<_>, BTreeSet<_>) =
            statement.actions.iter().copied().partition(is_valid);
        if !invalid.is_empty() {
            require(
                !statement.is_denial,
                "a Deny statement has a condition that does not apply to its actions",
            )?;
            losses
                .insert("omitted an action with a condition that does not apply to it".to_owned());
        }
        if !valid.is_empty() {
            accepted.push(public(&Statement { actions: valid, ..statement }));
        }
    }
    Ok(((!accepted.is_empty()).then(|| document(accepted)), losses.into_iter().collect()))
}

impl Translation {
    fn add(&mut self, given: &MinioStatement, is_of_bucket: bool) -> Result<(), TranslationError> {
        let is_denial = given.effect == MinioEffect::Deny;
        let patterns =
            ActionPatterns { included: texts(&given.action), excluded: texts(&given.not_action) };
        require(
            patterns.included.len() + patterns.excluded.len() > 0,
            "a statement has no action",
        )?;

        let actions = patterns.translate(is_denial);
        if !is_denial {
            let unknown = patterns.unknown().cloned().collect::<BTreeSet<_>>();
            if !unknown.is_empty() {
                let names = Vec::from_iter(unknown).join(", ");
                self.losses.insert(format!("there is no equivalent of {names}"));
            }
        } else if patterns.matches("s3:ListBucket") != patterns.matches("s3:ListBucketVersions") {
            self.losses
                .insert("a denial of one kind of listing denies that of versions".to_owned());
        }
        if actions.is_empty() {
            return Ok(());
        }

        let Some(conditions) = self.conditions(given, is_denial) else { return Ok(()) };
        let (included, excluded) = (texts(&given.resource), texts(&given.not_resource));
        require(included.is_empty() != excluded.is_empty(), "a statement has no clear resource")?;
        let has_not_resource = included.is_empty();
        let paths = self.paths([included, excluded].concat(), is_denial != has_not_resource);

        for scope in [ActionScope::Service, ActionScope::Bucket, ActionScope::Object] {
            // A bucket's own policy is compared with the bucket's name without a slash.
            let allows_slash = !is_of_bucket || scope == ActionScope::Object;
            let paths = paths.iter().filter(|path| allows_slash || !path.contains('/'));
            let mut statement = Statement {
                is_denial,
                actions: actions.iter().copied().filter(|it| scope_of(*it) == scope).collect(),
                resources: paths.filter_map(|path| resource_in(scope, path)).collect(),
                has_not_resource,
                conditions: conditions.clone(),
            };
            if has_not_resource && statement.resources.is_empty() {
                (statement.resources, statement.has_not_resource) =
                    (["*".to_owned()].into(), false);
            }
            if !statement.actions.is_empty() && !statement.resources.is_empty() {
                push(&mut self.statements, statement);
            }
        }
        Ok(())
    }

    /// Returns the conditions of a statement, or `None` if the statement must be dropped.
    fn conditions(&mut self, given: &MinioStatement, is_denial: bool) -> Option<Conditions> {
        let mut conditions = Conditions::new();
        for (operator, keys) in given.condition.iter().flatten() {
            for (key, values) in keys {
                let values: Option<_> = texts(values).iter().map(|it| with_variables(it)).collect();
                let place = (operator.clone(), key.clone());
                match values.filter(|values| is_portable(&place, values)) {
                    Some(values) => drop(conditions.insert(place, values)),
                    None => {
                        let outcome = if is_denial { "always denies" } else { "allows nothing" };
                        self.losses.insert(format!("a statement with {operator} {key} {outcome}"));
                        if !is_denial {
                            return None;
                        }
                    }
                }
            }
        }
        Some(conditions)
    }

    /// Returns the patterns in the ARNs of buckets and objects. One with an unknown variable is
    /// dropped, or matches everything if `must_cover` is set.
    fn paths(&mut self, arns: Vec<String>, must_cover: bool) -> Vec<String> {
        let mut paths = Vec::new();
        for arn in &arns {
            let Some(path) = arn.strip_prefix(ARN).or((arn == "*").then_some("*")) else {
                continue;
            };
            let translated = with_variables(path);
            if translated.is_none() {
                self.losses.insert(format!("the variable in {arn} does not exist here"));
            }
            paths.extend(translated.or(must_cover.then(|| "*".to_owned())));
        }
        paths
    }
}

/// Adds a statement. Joins it with one that differs only in its resources, to save space.
pub fn push(statements: &mut Vec<Statement>, new: Statement) {
    let is_alike = |old: &&mut Statement| {
        (old.is_denial, &old.actions, &old.conditions)
            == (new.is_denial, &new.actions, &new.conditions)
            && !(old.has_not_resource || new.has_not_resource)
    };
    match statements.iter_mut().find(is_alike) {
        Some(old) => old.resources.extend(new.resources),
        None => statements.push(new),
    }
}

/// Returns the kind of resource by which an action is decided.
fn scope_of(action: Action) -> ActionScope {
    if action == Action::CreateBucket { ActionScope::Bucket } else { action.scope() }
}

/// Returns the pattern for those resources of one kind that MinIO matches with `path`. It compares
/// the pattern with `/` for the service, and with `BUCKET/` for a bucket.
fn resource_in(scope: ActionScope, path: &str) -> Option<String> {
    let is_stars = |text: &str| text.bytes().all(|byte| byte == b'*');
    let has_wildcard = path.contains(['*', '?']);
    let of_bucket = match path.split_once('/') {
        Some((bucket, key)) => is_stars(key).then_some(bucket),
        None => (!has_wildcard || path.ends_with('*')).then_some(path),
    };

    let resource = match scope {
        ActionScope::Service => of_bucket.filter(|bucket| is_stars(bucket)).map(|_| "*"),
        ActionScope::Bucket => of_bucket,
        ActionScope::Object => (has_wildcard || path.contains('/')).then_some(path),
    };
    resource.filter(|_| !path.is_empty()).map(str::to_owned)
}

/// Returns a text with our variables, or `None` if it has one that means something else here.
fn with_variables(text: &str) -> Option<String> {
    let text = text.replace("${aws:userid}", USER_NAME);
    (!text.replace(USER_NAME, "").contains("${")).then_some(text)
}

/// Returns whether a condition holds for the same requests in both stores.
fn is_portable(place: &(String, String), values: &BTreeSet<String>) -> bool {
    let (operator, key) = place;
    let is_key = |known: &str| key == known || (known.ends_with('/') && key.starts_with(known));
    // The stores differ in which keys can be missing, and in what these operators say then.
    let depends_on_absence = (operator == "Null" && !key.starts_with("s3:"))
        || matches!(operator.as_str(), "NumericNotEquals" | "DateNotEquals" | "BinaryEquals");

    let alone = Statement {
        is_denial: false,
        actions: [Action::GetObject].into(),
        resources: ["*".to_owned()].into(),
        has_not_resource: false,
        conditions: [(place.clone(), values.clone())].into(),
    };
    KEYS.split(' ').any(is_key) && !depends_on_absence && identity_policy(&[alone], []).is_ok()
}

impl Statement {
    /// Returns its JSON. `everything` is the spelling of any resource.
    fn to_json(&self, everything: &str) -> Value {
        let arn = |path: &String| match path.as_str() {
            "*" => everything.to_owned(),
            path => format!("{ARN}{path}"),
        };
        let mut json = json!({
            "Effect": if self.is_denial { "Deny" } else { "Allow" },
            "Action": self.actions.iter().map(|action| action.name()).collect::<Vec<_>>(),
        });
        let element = if self.has_not_resource { "NotResource" } else { "Resource" };
        json[element] = self.resources.iter().map(arn).collect();
        for ((operator, key), values) in &self.conditions {
            json["Condition"][operator][key] = json!(values);
        }
        json
    }
}

fn document(statements: impl IntoIterator<Item = Value>) -> String {
    json!({"Version": "2012-10-17", "Statement": Value::from_iter(statements)}).to_string()
}

/// Returns the document of a user's policy with these statements, and others that are JSON already.
pub fn identity_policy(
    statements: &[Statement],
    others: impl IntoIterator<Item = Value>,
) -> Result<String, TranslationError> {
    let text = document(statements.iter().map(|statement| statement.to_json("*")).chain(others));
    Policy::parse_identity(&text).map_err(|error| TranslationError(error.with_details()))?;
    Ok(text)
}
