//! Validation of the names, formats and limits of IAM entities. They match those of AWS, except
//! that policies may be larger and a user may have more access keys. [`IamLimits`] widens some.
//!
//! `apply` enforces these rules, so changing them would change the result of replaying an old log.
//! Different rules need a new feature level.

use wire::om::{
    Entity, EntityKind, IamErrorKind, KEYS_PER_USER_MAX, POLICY_VERSIONS_MAX, ROLE_SESSION_MAX_S,
    SESSION_DEFAULT_S, UserId, provider_name,
};

use super::rows::iam_error;
use crate::iam_limits::IamLimits;
use crate::state::StateError;
use crate::state::iam::rows::EntityRow;

const PATH_BYTES_MAX: usize = 512;
const DESCRIPTION_BYTES_MAX: usize = 1000;
pub(super) const TAGS_MAX: usize = 50;
const TAG_KEY_CHARACTERS_MAX: usize = 128;
const TAG_VALUE_CHARACTERS_MAX: usize = 256;
/// Maximum length of a provider's URL, and of each client id and thumbprint.
const PROVIDER_TEXT_BYTES_MAX: usize = 255;
const CLIENT_IDS_MAX: usize = 100;
const THUMBPRINTS_MAX: usize = 5;

/// Returns the rejection of a name or value.
pub(super) fn invalid(message: impl Into<String>) -> StateError {
    iam_error(IamErrorKind::ValidationError, message)
}

/// Rejects a count above `max`.
pub(super) fn at_most(count: usize, max: usize, what: &str) -> Result<(), StateError> {
    if count <= max {
        return Ok(());
    }
    let message = format!("Cannot exceed the limit of {max} {what}. This would make it {count}.");
    Err(iam_error(IamErrorKind::LimitExceeded, message))
}

/// Rejects a name that is too long or has characters that are not allowed. `aws_max` is its maximum
/// length on AWS.
pub(super) fn check_name(
    what: &str,
    name: &str,
    aws_max: usize,
    limits: IamLimits,
) -> Result<(), StateError> {
    let rule = limits.check_name(name, aws_max);
    rule.map_err(|rule| invalid(format!("The {what} name is invalid. It must have {rule}")))
}

/// Rejects an entity that lacks a part, or exceeds a limit.
pub(super) fn check(row: &EntityRow, limits: IamLimits) -> Result<(), StateError> {
    let entity = &row.entity;
    match entity.kind {
        // MinIO has no roles.
        EntityKind::Role => check_name("role", &entity.name, 64, IamLimits::Aws)?,
        EntityKind::User => check_name("user", &entity.name, 64, limits)?,
        EntityKind::Group | EntityKind::Policy => {
            check_name(entity.kind.name(), &entity.name, 128, limits)?
        }
        EntityKind::Provider => check_provider(entity)?,
    }

    let path = entity.path.as_bytes();
    let is_path = path.first() == Some(&b'/') && path.last() == Some(&b'/');
    if !is_path || path.len() > PATH_BYTES_MAX || !path.iter().all(u8::is_ascii_graphic) {
        return Err(invalid(
            "The path is invalid. It must begin and end with a slash, and have at most 512 \
             printable characters.",
        ));
    }
    let has_controls = |text: &str| text.chars().any(|c| c.is_control() && !c.is_whitespace());
    if entity.description.len() > DESCRIPTION_BYTES_MAX || has_controls(&entity.description) {
        return Err(invalid("A description has at most 1000 bytes, and no control characters."));
    }

    for (key, value) in &entity.tags {
        if !(1..=TAG_KEY_CHARACTERS_MAX).contains(&key.chars().count())
            || value.chars().count() > TAG_VALUE_CHARACTERS_MAX
            || key.chars().chain(value.chars()).any(char::is_control)
        {
            return Err(invalid("A tag's key has 1 to 128 characters, and its value at most 256."));
        }
    }

    check_documents(entity, limits)
}

/// Validates an IAM entity (such as a user, role or policy) by OM's rules, without storing it.
/// `ferrozone provision`, which creates entities from a file, can thus reject an invalid file
/// before it changes anything.
///
/// # Errors
/// A message for the user if a name, path or tag is invalid, a policy document is missing, or a
/// limit is exceeded. The documents are not parsed.
pub fn check_entity(entity: &Entity, limits: IamLimits) -> Result<(), String> {
    let (owner, group_ids) = (UserId(String::new()), entity.groups.clone());
    let row = EntityRow {
        is_changed_by_member: false,
        has_new_arn: false,
        owner,
        entity: entity.clone(),
        group_ids,
        last_version: 0,
    };
    let checked = check(&row, limits).and_then(|()| check_counts(&row, limits));
    let checked = checked.and_then(|()| at_most(entity.tags.len(), TAGS_MAX, "tags"));
    let keys = entity.access_keys.len();
    let checked = checked.and_then(|()| at_most(keys, KEYS_PER_USER_MAX, "access keys for a user"));
    checked.map_err(|error| match error {
        StateError::Reject(rejection) => rejection.to_string(),
        StateError::Fault(error) => error.to_string(),
    })
}

/// Rejects an entity with too many references to other rows. This is checked after each edit, so
/// that the next one has a bounded amount of work.
pub(super) fn check_counts(row: &EntityRow, limits: IamLimits) -> Result<(), StateError> {
    at_most(row.entity.attached_policies.len(), limits.attachments_max(), "attached policies")?;
    at_most(row.group_ids.len(), limits.attachments_max(), "groups for a user")
}

fn check_documents(entity: &Entity, limits: IamLimits) -> Result<(), StateError> {
    entity.inline_policies.keys().try_for_each(|name| check_name("policy", name, 128, limits))?;
    let inline_bytes = entity.inline_policies.values().map(|document| document.text.len()).sum();
    at_most(inline_bytes, limits.policy_bytes_max(), "bytes in the inline policies together")?;

    at_most(entity.versions.len(), POLICY_VERSIONS_MAX, "versions of a policy")?;
    let versions = entity.versions.iter().map(|version| &version.document);
    for document in versions.chain(&entity.trust_policy) {
        at_most(document.text.len(), limits.policy_bytes_max(), "bytes in a policy")?;
    }

    match entity.kind {
        EntityKind::Policy if entity.document().is_none() => {
            Err(invalid("A policy needs a document."))
        }
        EntityKind::Role if entity.trust_policy.is_none() => {
            Err(invalid("A role needs a trust policy."))
        }
        EntityKind::Role
            if !(SESSION_DEFAULT_S..=ROLE_SESSION_MAX_S).contains(&entity.max_session_s) =>
        {
            Err(invalid("The maximum duration of a session must be 3600 to 43200 seconds."))
        }
        _ => Ok(()),
    }
}

fn check_provider(provider: &Entity) -> Result<(), StateError> {
    let is_text = |text: &String| {
        (1..=PROVIDER_TEXT_BYTES_MAX).contains(&text.len())
            && text.bytes().all(|byte| byte.is_ascii_graphic())
    };
    if !is_text(&provider.url)
        || provider.name.is_empty()
        || provider.url.contains(['?', '#', '@', '*', '\\'])
        || provider_name(&provider.url) != Some(&provider.name)
    {
        return Err(invalid(
            "The URL of a provider must begin with https://, have at most 255 characters, and \
             have neither a query nor a user name.",
        ));
    }

    at_most(provider.client_ids.len(), CLIENT_IDS_MAX, "client ids")?;
    at_most(provider.thumbprints.len(), THUMBPRINTS_MAX, "thumbprints")?;
    if provider.client_ids.iter().chain(&provider.thumbprints).all(is_text) {
        Ok(())
    } else {
        Err(invalid("A client id or thumbprint has 1 to 255 printable characters."))
    }
}
