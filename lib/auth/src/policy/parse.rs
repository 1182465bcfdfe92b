//! Parses and checks the document of a policy.
//!
//! A policy is rejected if any part of it is unknown or could never apply, so that its author
//! learns of a mistake immediately instead of through a data leak. Error messages match S3's where
//! it has one. The exceptions are:
//! * A bucket policy may list actions that are not about a bucket, such as `s3:ListAllMyBuckets`.
//!   They are often copied from identity policies, and have no effect.
//! * An identity policy may refer to any service and any resource, as on AWS.
//! * An identity policy may contain unknown names where they can only reduce access: an S3 action
//!   in the `Action` of an `Allow`, and a condition key anywhere except in a `Deny` of S3 actions.
//!   `warning` reports them.
//!
//! # Principals
//!
//! IAM users, roles and sessions are named by their ARNs. An account is named by its twelve-digit
//! id or by its canonical id, in any of these forms:
//!
//! ```text
//!   {"CanonicalUser": "reports"}               {"AWS": "reports"}
//!   {"AWS": "arn:aws:iam::reports:root"}       {"AWS": "arn:aws:iam::reports:user/reports"}
//!   {"AWS": "arn:aws:iam:::user/reports"}, as Ceph and MinIO write it
//! ```
//!
//! Display names and access keys are not accepted as principals, because display names are not
//! unique and keys change. The parser does not check that principals exist (see
//! [`Policy::accounts`](super::Policy::accounts) and `principals`).

use std::sync::LazyLock;

use wire::om::{EntityKind, PrincipalBinding, is_account_id};

use super::condition::Condition;
use super::error::PolicyError;
use super::json::Json;
use super::key::ConditionKey;
use super::pattern::{MatchStyle, Pattern, like};
use super::statement::{Effect, NamedPrincipal, PolicyElement, Resource, S3_ARN as ARN, Statement};
use crate::error::clip;
use crate::request::action::{Action, ActionScope, ActionSet, CONTROL_ACTIONS};
use crate::request::query::ServiceCall;

/// Maximum size of a policy in bytes, as on AWS.
const POLICY_BYTES_MAX: usize = 20 * 1024;
/// Maximum size in bytes of a user's policy in any dialect. Whoever stores one may allow less.
pub(crate) const IDENTITY_POLICY_BYTES_MAX: usize = 64 << 10;
/// Maximum [`Pattern::passes`] of all patterns of a policy together. It bounds the time of a
/// decision.
const PASSES_MAX: usize = 256;
/// Length of the unique id of a user or role.
const UNIQUE_ID_BYTES: usize = 21;

const INVALID_SYNTAX: &str = "Invalid policy syntax.";
const FIELDS: [&str; 9] = [
    "Sid",
    "Effect",
    "Principal",
    "NotPrincipal",
    "Action",
    "NotAction",
    "Resource",
    "NotResource",
    "Condition",
];

/// The actions on buckets and objects, with their names in lower case.
static ACTIONS: LazyLock<Vec<(Action, String)>> = LazyLock::new(|| {
    let actions = Action::ALL.iter().filter(|action| action.scope() != ActionScope::Service);
    actions.map(|action| (*action, action.name().to_ascii_lowercase())).collect()
});

/// The names of all other actions, in lower case.
static OTHER_ACTIONS: LazyLock<Vec<String>> = LazyLock::new(|| {
    let of_service = Action::ALL.iter().filter(|action| action.scope() == ActionScope::Service);
    let of_control =
        CONTROL_ACTIONS.split(' ').map(|name| format!("s3:{}", name.to_ascii_lowercase()));
    of_service.map(|action| action.name().to_ascii_lowercase()).chain(of_control).collect()
});

/// What a policy belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PolicyKind<'a> {
    /// The bucket with this name.
    Bucket(&'a str),
    /// A user, group, role or session. Its statements name no principal.
    Identity,
    /// The trust policy of a role. Its statements name no resource.
    Trust,
}

/// Parses the document of a policy.
pub(super) fn parse(document: &[u8], kind: PolicyKind<'_>) -> Result<Vec<Statement>, PolicyError> {
    let is_identity = matches!(kind, PolicyKind::Identity);
    if document.len() > if is_identity { IDENTITY_POLICY_BYTES_MAX } else { POLICY_BYTES_MAX } {
        return Err(PolicyError::new(
            "Normalized policy document exceeds the maximum allowed size",
        ));
    }
    if document.first() != Some(&b'{') {
        return Err(PolicyError::new("Policies must be valid JSON and the first byte must be '{'"));
    }

    let json: Json = serde_json::from_slice(document)
        .map_err(|_| PolicyError::new("This policy contains invalid Json"))?;
    if let Some(name) = json.repeated_name() {
        return Err(repeated(name));
    }

    let policy = JsonObject::of(&json, &["Version", "Id", "Statement"])?;
    let has_variables = match policy.get("Version") {
        None => false,
        Some(Json::Text(version)) if version == "2008-10-17" => false,
        Some(Json::Text(version)) if version == "2012-10-17" => true,
        Some(_) => return Err(PolicyError::new("The policy must contain a valid version string")),
    };

    let statements = match policy.required("Statement")? {
        Json::List(statements) => statements.as_slice(),
        statement => std::slice::from_ref(statement),
    };
    if statements.is_empty() {
        return Err(PolicyError::new("Could not parse the policy: Statement is empty!"));
    }
    let parse = |statement| parse_statement(statement, kind, has_variables);
    let statements: Vec<Statement> = statements.iter().map(parse).collect::<Result<_, _>>()?;

    if statements.iter().map(Statement::passes).sum::<usize>() > PASSES_MAX {
        return Err(PolicyError::new(
            "The policy has too many variables, or patterns with text between two asterisks",
        ));
    }
    Ok(statements)
}

/// A JSON object whose names are known.
struct JsonObject<'a>(&'a [(String, Json)]);

impl<'a> JsonObject<'a> {
    fn of(json: &'a Json, names: &[&str]) -> Result<Self, PolicyError> {
        let Json::Object(elements) = json else { return Err(PolicyError::new(INVALID_SYNTAX)) };
        match elements.iter().find(|(name, _)| !names.contains(&name.as_str())) {
            Some((name, _)) => Err(PolicyError::new(format!("Unknown field {}", clip(name)))),
            None => Ok(Self(elements)),
        }
    }

    fn get(&self, name: &str) -> Option<&'a Json> {
        self.0.iter().find(|(other, _)| other == name).map(|(_, value)| value)
    }

    fn required(&self, name: &str) -> Result<&'a Json, PolicyError> {
        self.get(name).ok_or_else(|| PolicyError::new(format!("Missing required field {name}")))
    }

    fn reject_members(&self, names: [&str; 2]) -> Result<(), PolicyError> {
        match names.into_iter().find(|name| self.get(name).is_some()) {
            Some(name) => Err(PolicyError::new(format!("Has prohibited field {name}"))),
            None => Ok(()),
        }
    }

    /// Returns the element or its opposite, and whether it is the opposite.
    fn either(&self, name: &str, opposite: &str) -> Result<(&'a Json, bool), PolicyError> {
        match (self.get(name), self.get(opposite)) {
            (Some(_), Some(_)) => Err(repeated(name)),
            (None, Some(value)) => Ok((value, true)),
            (Some(value), None) => Ok((value, false)),
            (None, None) => self.required(name).map(|value| (value, false)),
        }
    }
}

fn repeated(name: &str) -> PolicyError {
    PolicyError::new(format!("Statement/policy already has instance of {}", clip(name)))
}

fn parse_statement(
    json: &Json,
    kind: PolicyKind<'_>,
    has_variables: bool,
) -> Result<Statement, PolicyError> {
    let object = JsonObject::of(json, &FIELDS)?;
    let sid = match object.get("Sid") {
        None => None,
        Some(Json::Text(sid)) => Some(sid.clone()),
        Some(_) => return Err(PolicyError::new(INVALID_SYNTAX)),
    };
    let effect = match object.required("Effect")? {
        Json::Text(effect) if effect == "Allow" => Effect::Allow,
        Json::Text(effect) if effect == "Deny" => Effect::Deny,
        Json::Text(effect) => {
            return Err(PolicyError::new(format!("Invalid effect: {}", clip(effect))));
        }
        _ => return Err(PolicyError::new(INVALID_SYNTAX)),
    };

    let principals = if kind == PolicyKind::Identity {
        object.reject_members(["Principal", "NotPrincipal"])?;
        PolicyElement { is_negated: false, list: vec![NamedPrincipal::Everybody] }
    } else {
        let (principals, is_negated) = object.either("Principal", "NotPrincipal")?;
        if is_negated && effect == Effect::Allow {
            return Err(PolicyError::new("Allow with NotPrincipal is not allowed."));
        }
        PolicyElement { is_negated, list: parse_principals(principals, kind)? }
    };

    let (actions, is_opposite) = object.either("Action", "NotAction")?;
    let actions = actions.texts().ok_or_else(|| PolicyError::new("Policy has invalid action"))?;

    let mut statement = Statement {
        sid,
        effect,
        principals,
        actions: ActionSet::default(),
        calls: PolicyElement { is_negated: false, list: Vec::new() },
        admin_calls: Vec::new(),
        unknown_actions: Vec::new(),
        resources: PolicyElement { is_negated: false, list: vec![Resource::Everything] },
        conditions: Vec::new(),
    };
    let outside_s3 = match effect == Effect::Deny && !is_opposite {
        true => ActionSet::denied_outside_s3(|name| {
            actions.iter().any(|text| like(&text.to_ascii_lowercase())(name))
        }),
        false => ActionSet::default(),
    };
    let actions = PolicyElement { is_negated: is_opposite, list: actions };
    match kind {
        PolicyKind::Bucket(bucket) => {
            complete_for_bucket(&mut statement, &object, actions, bucket, has_variables)?
        }
        _ => complete_for_iam(&mut statement, &object, actions, kind, has_variables)?,
    }

    if kind != PolicyKind::Trust {
        statement.actions = statement.actions.union(outside_s3);
    }

    // A denial with an unknown key always holds. For S3 that would lock its user out by surprise.
    let is_strict = matches!(kind, PolicyKind::Bucket(_))
        || (effect == Effect::Deny && !statement.actions.is_empty());
    if is_strict && let Some(name) = statement.unsupported_keys().next() {
        return Err(PolicyError::new("Policy has an invalid condition key").with_detail(name));
    }
    Ok(statement)
}

/// Adds the actions, resources and conditions to a statement of an identity or trust policy.
fn complete_for_iam(
    statement: &mut Statement,
    object: &JsonObject<'_>,
    actions: PolicyElement<&str>,
    kind: PolicyKind<'_>,
    has_variables: bool,
) -> Result<(), PolicyError> {
    for text in &actions.list {
        let invalid = || PolicyError::new("Policy has invalid action").with_detail(text);
        let wanted = text.to_ascii_lowercase();
        let service = wanted.split_once(':').map(|(service, _)| service);
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
        match service {
            None if wanted == "*" => {}
            Some(service) if kind == PolicyKind::Trust && service != "sts" => return Err(invalid()),
            Some(service) if !service.is_empty() && service.bytes().all(is_plain) => {}
            _ => return Err(invalid()),
        }

        if matches!(service, None | Some("s3")) {
            let is_named = like(&wanted);
            let of_service = ActionSet::of(|action| {
                action.scope() == ActionScope::Service
                    && is_named(&action.name().to_ascii_lowercase())
            });
            let only_grants = statement.effect == Effect::Allow && !actions.is_negated;
            match parse_action(text) {
                Some(named) => statement.actions = statement.actions.union(named).union(of_service),
                None if only_grants => statement.unknown_actions.push((*text).to_owned()),
                None => return Err(invalid()),
            }
        }
        if matches!(service, None | Some("snapshot" | "replica")) {
            let is_named = like(&wanted);
            for action in Action::OUTSIDE_S3 {
                if is_named(&action.name().to_ascii_lowercase()) {
                    statement.actions = statement.actions.union(ActionSet::only(*action));
                }
            }
        }
        if service != Some("s3") {
            let pattern =
                Pattern::parse(&wanted, MatchStyle::Wildcards, false).ok_or_else(invalid)?;
            if wanted.starts_with(ServiceCall::ADMIN_PREFIX) && !actions.is_negated {
                statement.admin_calls.push(pattern.clone());
            }
            statement.calls.list.push(pattern);
        }
    }
    if actions.is_negated {
        statement.actions = statement.actions.complement();
        statement.calls.is_negated = true;
        // An `Allow` with `NotAction` must not grant actions outside S3, which its author never
        // considered.
        if statement.effect == Effect::Allow {
            statement.actions = statement.actions.intersection(ActionSet::of(|_| true));
        }
    }
    limit_listening(statement, &actions.list, actions.is_negated);

    // Admin actions have no resource, so a statement with nothing else needs none.
    let has_resources = object.get("Resource").or(object.get("NotResource")).is_some();
    if kind == PolicyKind::Trust {
        object.reject_members(["Resource", "NotResource"])?;
    } else if has_resources || statement.admin_calls.len() < actions.list.len() {
        let (resources, is_negated) = object.either("Resource", "NotResource")?;
        let invalid = || PolicyError::new("Policy has invalid resource");
        let parse = |text: &str| {
            parse_any_resource(text, has_variables).ok_or_else(|| invalid().with_detail(text))
        };
        let list = resources.texts().ok_or_else(invalid)?.into_iter().map(parse);
        statement.resources = PolicyElement { is_negated, list: list.collect::<Result<_, _>>()? };
    }

    if let Some(conditions) = object.get("Condition") {
        statement.conditions = parse_conditions(conditions, has_variables)?;
    }
    Ok(())
}

/// Parses `*` or an ARN of any service.
fn parse_any_resource(text: &str, has_variables: bool) -> Option<Resource> {
    if text == "*" {
        return Some(Resource::Everything);
    }
    let pattern = |text| resource_pattern(text, has_variables);
    let Some(path) = text.strip_prefix(ARN) else {
        let is_arn =
            text.starts_with("arn:") && (text.split(':').count() >= 6 || text.ends_with('*'));
        return pattern(text).filter(|_| is_arn).map(Resource::Arn);
    };

    let (name, key) = path.split_once('/').map_or((path, None), |(name, key)| (name, Some(key)));
    match key {
        _ if name.contains(['*', '?', '$']) => pattern(path).map(Resource::Path),
        Some(key) => Some(Resource::InBucket(name.to_owned(), Some(pattern(key)?))),
        None => Some(Resource::InBucket(name.to_owned(), None)),
    }
}

/// Parses a part of a resource. Its variables must not depend on the object.
fn resource_pattern(text: &str, has_variables: bool) -> Option<Pattern> {
    let pattern = Pattern::parse(text, MatchStyle::Wildcards, has_variables)?;
    if pattern.variables().any(ConditionKey::reads_object) { None } else { Some(pattern) }
}

/// Adds the actions, resources and conditions to a statement of a bucket policy.
fn complete_for_bucket(
    statement: &mut Statement,
    object: &JsonObject<'_>,
    PolicyElement { is_negated: is_opposite, list: actions }: PolicyElement<&str>,
    bucket: &str,
    has_variables: bool,
) -> Result<(), PolicyError> {
    let (resources, is_negated) = object.either("Resource", "NotResource")?;
    let paths = resources.texts().ok_or_else(|| PolicyError::new("Policy has invalid resource"))?;
    let parse = |text: &&str| {
        parse_resource(text, bucket, has_variables)
            .ok_or_else(|| PolicyError::new("Policy has invalid resource").with_detail(text))
    };
    let resources =
        PolicyElement { is_negated, list: paths.iter().map(parse).collect::<Result<_, _>>()? };

    let conditions = match object.get("Condition") {
        Some(conditions) => parse_conditions(conditions, has_variables)?,
        None => Vec::new(),
    };

    // The actions on resources of these kinds.
    let mut paths = paths.iter().map(|arn| &arn[ARN.len()..]);
    let has_bucket = is_negated || paths.clone().any(|path| !path.contains('/'));
    let has_objects = is_negated || paths.any(|path| path.contains(['/', '*']));
    let with_resource = ActionSet::of(|action| match action.scope() {
        ActionScope::Service => false,
        ActionScope::Bucket => has_bucket,
        ActionScope::Object => has_objects,
    });

    let mut set = ActionSet::default();
    for &text in &actions {
        let named = parse_action(text)
            .ok_or_else(|| PolicyError::new("Policy has invalid action").with_detail(text))?;
        set = set.union(named);
        if is_opposite || named.is_empty() {
            continue;
        }
        let usable = named.intersection(with_resource);
        if usable.is_empty() {
            let message = "Action does not apply to any resource(s) in statement";
            return Err(PolicyError::new(message).with_detail(text));
        }

        // On AWS, a pattern such as `s3:*` on a bucket also has the keys of CreateBucket.
        let create = Action::CreateBucket;
        let creates =
            has_bucket && like(&text.to_ascii_lowercase())(&create.name().to_ascii_lowercase());
        let usable = if creates { usable.union(ActionSet::only(create)) } else { usable };
        if !conditions.iter().all(|condition| condition.key.exists_for(usable)) {
            let message =
                "Conditions do not apply to combination of actions and resources in statement";
            return Err(PolicyError::new(message).with_detail(text));
        }
    }

    statement.actions = if is_opposite { set.complement() } else { set };
    limit_listening(statement, &actions, is_opposite);
    (statement.resources, statement.conditions) = (resources, conditions);
    Ok(())
}

/// Takes MinIO's actions for listeners out of a permission that only happens to match them, such as
/// `s3:*Notification` or a `NotAction`. AWS does not have them, and they tell the names of keys.
fn limit_listening(statement: &mut Statement, texts: &[&str], is_negated: bool) {
    let is_meant = |text: &&str| {
        let text = text.to_ascii_lowercase();
        text.starts_with("s3:listen") || text == "s3:*" || text == "*"
    };
    if statement.effect == Effect::Allow && (is_negated || !texts.iter().any(is_meant)) {
        let listening = ActionSet::of(|action| {
            matches!(action, Action::ListenBucketNotification | Action::ListenNotification)
        });
        statement.actions = statement.actions.intersection(listening.complement());
    }
}

/// Returns the bucket and object actions that match a pattern such as `s3:Get*`, ignoring case.
/// Returns `None` if it matches no S3 action at all.
fn parse_action(text: &str) -> Option<ActionSet> {
    let wanted = text.to_ascii_lowercase();
    if wanted != "*" && !wanted.starts_with("s3:") {
        return None;
    }
    let is_named = like(&wanted);
    let names = ACTIONS.iter().filter(|(_, name)| is_named(name));
    let named =
        names.fold(ActionSet::default(), |set, (action, _)| set.union(ActionSet::only(*action)));
    (!named.is_empty() || OTHER_ACTIONS.iter().any(|name| is_named(name))).then_some(named)
}

/// Parses an ARN with wildcards. Returns None if it cannot name this bucket or an object in it.
fn parse_resource(text: &str, bucket: &str, has_variables: bool) -> Option<Resource> {
    let path = text.strip_prefix(ARN)?;
    let pattern = |text| resource_pattern(text, has_variables);
    match path.split_once('/') {
        None if path == bucket => Some(Resource::Bucket),
        Some((name, key)) if name == bucket => pattern(key).map(Resource::Objects),
        other => {
            let name = other.map_or(path, |(name, _)| name);
            if like(name)(bucket) { pattern(path).map(Resource::Path) } else { None }
        }
    }
}

fn parse_principals(
    json: &Json,
    policy: PolicyKind<'_>,
) -> Result<Vec<NamedPrincipal>, PolicyError> {
    let kinds = match json {
        Json::Text(text) if text == "*" => return Ok(vec![NamedPrincipal::Everybody]),
        Json::Text(text) => return Err(PolicyError::no_such_principal(text)),
        Json::Object(kinds) if !kinds.is_empty() => kinds,
        _ => return Err(PolicyError::new("Missing required field Principal cannot be empty!")),
    };

    let mut principals = Vec::new();
    for (kind, names) in kinds {
        let names = names.texts().ok_or_else(|| PolicyError::no_such_principal(kind))?;
        for name in names {
            let principal = match kind.as_str() {
                "AWS" if name == "*" => Some(NamedPrincipal::Everybody),
                "AWS" if is_member_name(name) => Some(NamedPrincipal::Member(PrincipalBinding {
                    name: name.to_owned(),
                    id: String::new(),
                    former_arn: None,
                })),
                "AWS" => user_of_arn(name).map(NamedPrincipal::Account),
                "Federated" if policy == PolicyKind::Trust => EntityKind::Provider
                    .split_arn(name)
                    .filter(|(account, _)| is_account_id(account))
                    .map(|_| NamedPrincipal::Provider(name.trim_end_matches('/').to_owned())),
                "CanonicalUser" => user(name).map(NamedPrincipal::Account),
                "Service" => Some(NamedPrincipal::Service(name.to_owned())),
                _ => None,
            };
            principals.push(principal.ok_or_else(|| PolicyError::no_such_principal(name))?);
        }
    }
    Ok(principals)
}

/// Returns the canonical id in a principal. See the comment on this module.
fn user_of_arn(name: &str) -> Option<String> {
    if !name.starts_with("arn:") {
        return user(name);
    }
    let (account, resource) = name.strip_prefix("arn:aws:iam::")?.split_once(':')?;
    match resource.strip_prefix("user/") {
        Some(id) if account.is_empty() || account == id => user(id),
        None if resource == "root" => user(account),
        _ => None,
    }
}

/// Returns whether a principal is an IAM user, a role or a role's session, by its ARN or its id.
pub(crate) fn is_member_name(name: &str) -> bool {
    let of_session = || name.strip_prefix("arn:aws:sts::")?.split_once(":assumed-role/");
    let arn = EntityKind::User.split_arn(name).or_else(|| EntityKind::Role.split_arn(name));
    let is_arn = arn.or_else(of_session).is_some_and(|(account, _)| is_account_id(account));

    let id = name.split(':').next().unwrap_or("");
    let is_id = (id.starts_with("AIDA") || id.starts_with("AROA"))
        && id.len() == UNIQUE_ID_BYTES
        && id.bytes().all(|byte| byte.is_ascii_uppercase() || byte.is_ascii_digit());
    is_id || (is_arn && user(name).is_some() && user_of_arn(name).is_none())
}

/// Rejects an empty id, and one with a wildcard, which would match nobody.
fn user(id: &str) -> Option<String> {
    if id.is_empty() || id.contains(['*', '?']) { None } else { Some(id.to_owned()) }
}

fn parse_conditions(json: &Json, has_variables: bool) -> Result<Vec<Condition>, PolicyError> {
    let syntax = || PolicyError::new(INVALID_SYNTAX);
    let Json::Object(operators) = json else { return Err(syntax()) };
    let mut conditions = Vec::new();
    for (operator, keys) in operators {
        let Json::Object(keys) = keys else { return Err(syntax()) };
        for (key, wanted) in keys {
            let wanted = wanted.texts().ok_or_else(syntax)?;
            conditions.push(Condition::parse(operator, key, &wanted, has_variables)?);
        }
    }
    Ok(conditions)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A policy whose only statement has these elements besides the usual ones.
    fn statement(elements: &str) -> String {
        let default = |name: &str, element: &str| {
            if elements.contains(&format!("{name}\":")) {
                String::new()
            } else {
                format!(",{element}")
            }
        };
        let effect = default("Effect", r#""Effect":"Allow""#);
        let principal = default("Principal", r#""Principal":"*""#);
        let action = default("Action", r#""Action":"s3:GetObject""#);
        let resource = default("Resource", r#""Resource":"arn:aws:s3:::bucket/*""#);
        let all = format!("{elements}{effect}{principal}{action}{resource}");
        format!(r#"{{"Version":"2012-10-17","Statement":[{{{}}}]}}"#, all.trim_start_matches(','))
    }

    fn refusal(document: &str) -> Option<String> {
        parse(document.as_bytes(), PolicyKind::Bucket("bucket"))
            .err()
            .map(|error| error.to_string())
    }

    #[test]
    fn documents_that_aws_accepts_are_accepted() {
        for document in [
            r#"{"Statement":{"Effect":"Deny","Principal":"*","Action":"*",
            "Resource":"arn:aws:s3:::bucket"}}"#,
            r#"{"Version":"2008-10-17","Id":"x","Statement":[{"Sid":"Any text, with blanks",
            "Effect":"Deny","NotPrincipal":{"AWS":"u"},"NotAction":"s3:Get*",
            "NotResource":["arn:aws:s3:::bucket"]}]}"#,
            &statement(""),
            &statement(
                r#""Principal":{"AWS":["*","a"],"CanonicalUser":"b",
                "Service":"logging.s3.amazonaws.com"}"#,
            ),
            &statement(r#""Action":["s3:getobject","s3:Put*"]"#),
            &statement(
                r#""Action":"s3:*","Resource":["arn:aws:s3:::bucket","arn:aws:s3:::bucket/*"]"#,
            ),
            &statement(
                r#""Action":"s3:ListBucket","Resource":["arn:aws:s3:::*","arn:aws:s3:::*/*"]"#,
            ),
            &statement(r#""Resource":"arn:aws:s3:::buck*""#),
            &statement(r#""Resource":"arn:aws:s3:::bucket/${aws:username}/*""#),
            &statement(
                r#""Condition":{"Bool":{"aws:SecureTransport":false},
                "NumericLessThan":{"aws:EpochTime":1e9}}"#,
            ),
        ] {
            assert_eq!(refusal(document), None, "{document}");
        }
    }

    #[test]
    fn what_is_not_understood_is_refused_with_the_messages_of_s3() {
        const NOT_JSON: &str = "Policies must be valid JSON and the first byte must be '{'";
        const NO_RESOURCE: &str = "Action does not apply to any resource(s) in statement";
        const NO_KEY: &str = "Policy has an invalid condition key";
        const NO_CONDITION: &str =
            "Conditions do not apply to combination of actions and resources in statement";

        for (document, message) in [
            ("", NOT_JSON),
            ("random", NOT_JSON),
            (" {}", NOT_JSON),
            ("{", "This policy contains invalid Json"),
            ("{} {}", "This policy contains invalid Json"),
            ("{}", "Missing required field Statement"),
            (r#"{"Statement":[]}"#, "Could not parse the policy: Statement is empty!"),
            (r#"{"Statement":"x"}"#, INVALID_SYNTAX),
            (r#"{"Statement":[{}]}"#, "Missing required field Effect"),
            (
                r#"{"Statement":[],"Statement":[]}"#,
                "Statement/policy already has instance of Statement",
            ),
            (
                r#"{"Version":"2012-10-18","Statement":[]}"#,
                "The policy must contain a valid version string",
            ),
            (r#"{"version":"2012-10-17","Statement":[]}"#, "Unknown field version"),
            (&statement(r#""Effect":"allow""#), "Invalid effect: allow"),
            (
                &statement(r#""Effect":"Deny","\u0045ffect":"Allow""#),
                "Statement/policy already has instance of Effect",
            ),
            // The first letter is Cyrillic.
            (&statement(r#""Аction":"s3:GetObject""#), "Unknown field Аction"),
            (&statement(r#""Principal":"user""#), "Invalid principal in policy"),
            (&statement(r#""Principal":{}"#), "Missing required field Principal cannot be empty!"),
            (&statement(r#""Principal":{"Federated":"x"}"#), "Invalid principal in policy"),
            (
                &statement(r#""Principal":{"AWS":"arn:aws:iam::*:root"}"#),
                "Invalid principal in policy",
            ),
            (
                &statement(r#""Principal":{"AWS":"arn:aws:iam::a:user/b"}"#),
                "Invalid principal in policy",
            ),
            (
                &statement(r#""Principal":{"AWS":"arn:aws:iam::a:role/a"}"#),
                "Invalid principal in policy",
            ),
            (&statement(r#""Principal":{"AWS":[]}"#), "Invalid principal in policy"),
            (
                &statement(r#""NotPrincipal":{"AWS":"a"}"#),
                "Allow with NotPrincipal is not allowed.",
            ),
            (&statement(r#""Action":"GetObject""#), "Policy has invalid action"),
            (&statement(r#""Action":"s3:Getobjects""#), "Policy has invalid action"),
            (&statement(r#""Action":"ec2:*""#), "Policy has invalid action"),
            (&statement(r#""Action":"s3:CreateBuckets""#), "Policy has invalid action"),
            (&statement(r#""Action":[]"#), "Policy has invalid action"),
            (
                &statement(r#""Action":"*","NotAction":"*""#),
                "Statement/policy already has instance of Action",
            ),
            (&statement(r#""Resource":"*""#), "Policy has invalid resource"),
            (&statement(r#""Resource":"arn:aws:s3:::bucket2/*""#), "Policy has invalid resource"),
            (&statement(r#""Resource":"arn:aws:s3:::Bucket/*""#), "Policy has invalid resource"),
            (&statement(r#""Resource":"arn:aws:s3:::b?cke/*""#), "Policy has invalid resource"),
            (
                &statement(r#""Resource":"arn:aws:s3:::bucket/${s3:ExistingObjectTag/a}""#),
                "Policy has invalid resource",
            ),
            (&statement(r#""Resource":"arn:aws:s3:::bucket""#), NO_RESOURCE),
            (&statement(r#""Action":["s3:GetObject","s3:ListBucket"]"#), NO_RESOURCE),
            (&statement(r#""Condition":{"StringEquals":{"s3:prefix":"a"}}"#), NO_CONDITION),
            (
                &statement(
                    r#""Action":["s3:PutObject","s3:GetObject"],
                    "Condition":{"Null":{"s3:x-amz-acl":true}}"#,
                ),
                NO_CONDITION,
            ),
            (
                &statement(r#""Action":"s3:*","Condition":{"Null":{"s3:prefix":"true"}}"#),
                NO_CONDITION,
            ),
            (&statement(r#""Condition":{"StringEquals":{"s3:Prefixes":"a"}}"#), NO_KEY),
            (&statement(r#""Condition":{"StringLike":{"aws:Referer":"${aws:x}"}}"#), NO_KEY),
            (&statement(r#""Resource":"arn:aws:s3:::bucket/${aws:x}""#), NO_KEY),
            (&statement(r#""Condition":{"StringEquals":"a"}"#), INVALID_SYNTAX),
            (&statement(r#""Condition":{"StringEquals":{"aws:Referer":[]}}"#), INVALID_SYNTAX),
            (&statement(r#""Condition":{"StringEquals":{"aws:Referer":null}}"#), INVALID_SYNTAX),
        ] {
            assert_eq!(refusal(document).as_deref(), Some(message), "{document}");
        }
    }

    #[test]
    fn a_user_can_be_named_in_five_ways() {
        for principal in [
            r#"{"CanonicalUser":"reports"}"#,
            r#"{"AWS":"reports"}"#,
            r#"{"AWS":"arn:aws:iam::reports:root"}"#,
            r#"{"AWS":"arn:aws:iam::reports:user/reports"}"#,
            r#"{"AWS":"arn:aws:iam:::user/reports"}"#,
        ] {
            let principals = parse_principals(
                &serde_json::from_str(principal).unwrap(),
                PolicyKind::Bucket("b"),
            )
            .unwrap();
            assert_eq!(principals, [NamedPrincipal::Account("reports".to_owned())], "{principal}");
        }
    }

    #[test]
    fn a_policy_has_a_limit_in_size_and_cost() {
        let fill = POLICY_BYTES_MAX - statement(r#""Sid":"""#).len();
        assert_eq!(refusal(&statement(&format!(r#""Sid":"{}""#, "x".repeat(fill)))), None);
        assert_eq!(
            refusal(&statement(&format!(r#""Sid":"{}""#, "x".repeat(fill + 1)))).unwrap(),
            "Normalized policy document exceeds the maximum allowed size"
        );

        let slow = |passes: usize| {
            statement(&format!(r#""Resource":"arn:aws:s3:::bucket/*?{}*""#, "a".repeat(passes - 2)))
        };
        assert_eq!(refusal(&slow(PASSES_MAX)), None);

        let variables = |count| {
            let values = vec![r#""${aws:username}""#; count].join(",");
            statement(&format!(r#""Condition":{{"StringEquals":{{"aws:referer":[{values}]}}}}"#))
        };
        assert_eq!(refusal(&variables(PASSES_MAX)), None);
        assert!(refusal(&variables(PASSES_MAX + 1)).is_some());
        assert_eq!(
            refusal(&slow(PASSES_MAX + 1)).unwrap(),
            "The policy has too many variables, or patterns with text between two asterisks"
        );
    }
}
