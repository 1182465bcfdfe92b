//! Condition keys that refer to the claims of an OpenID Connect token. They have the form
//! `PROVIDER:CLAIM`, such as `login.example.org/staff:groups`.
//!
//! Other condition keys are case-insensitive, but that is unsafe here. `/staff` and `/STAFF` can be
//! different issuers, and some issuers let users add their own claim `Groups` next to `groups`. So
//! these functions ignore case only where it cannot matter, such as in the host name.

use wire::om::{EntityKind, WebIdentity};

use super::context::PolicyContext;
use super::error::PolicyError;
use super::statement::{NamedPrincipal, Statement};
use crate::error::clip;

/// Returns whether a key has the form `PROVIDER:CLAIM`, such as `login.example.org/realm:sub`.
pub(super) fn is_claim(name: &str) -> bool {
    let Some((provider, claim)) = name.rsplit_once(':') else { return false };
    let host = provider.split([':', '/']).next().unwrap_or("");

    // A host without a dot needs a port or a path, or it could be a misspelled service.
    let mut rest = provider[host.len()..].chars();
    let has_port_or_path =
        matches!((rest.next(), rest.next()), (Some('/'), _) | (_, Some('0'..='9')));
    (host.contains('.') || host == "localhost" || has_port_or_path) && !claim.is_empty()
}

/// Returns a key without slashes at the end of its provider. Entra ID's issuers have one, which AWS
/// keeps in the names of providers and we do not.
pub(super) fn canonical(name: &str) -> String {
    match name.split_once("/:") {
        Some((provider, claim)) => format!("{}:{claim}", provider.trim_end_matches('/')),
        None => name.to_owned(),
    }
}

/// Rejects a trust policy with a statement that is only about some providers, and tests a claim of
/// another one. No token has that claim, so a denial would silently never apply.
pub(super) fn check_providers(statements: &[Statement]) -> Result<(), PolicyError> {
    // A statement for everybody is about those whom the others name.
    let is_everybody = |principal: &&NamedPrincipal| matches!(principal, NamedPrincipal::Everybody);
    let named = statements.iter().flat_map(|it| &it.principals.list).filter(|it| !is_everybody(it));
    statements.iter().try_for_each(|statement| {
        match statement.principals.list.iter().any(|it| is_everybody(&it)) {
            true => check_claims(statement, named.clone()),
            false => check_claims(statement, statement.principals.list.iter()),
        }
    })
}

fn check_claims<'a>(
    statement: &Statement,
    principals: impl Iterator<Item = &'a NamedPrincipal>,
) -> Result<(), PolicyError> {
    let providers = principals.map(|principal| match principal {
        NamedPrincipal::Provider(arn) => Some(EntityKind::Provider.split_arn(arn)?.1),
        _ => None,
    });
    let Some(providers) = providers.collect::<Option<Vec<&str>>>() else { return Ok(()) };
    let mut keys = statement.conditions.iter().filter_map(|condition| condition.key.claim());
    let is_foreign = |key: &&str| providers.iter().all(|it| claim_in(key, it).is_none());
    match (keys.find(is_foreign), providers.first()) {
        (Some(key), Some(provider)) => Err(PolicyError::new(format!(
            "The condition key {} can never match. The claims of this statement's provider are \
             written as {provider}:CLAIM.",
            clip(key)
        ))),
        _ => Ok(()),
    }
}

/// Returns the web identity of the requester's session and the claim in `PROVIDER:CLAIM`, if the
/// session began with a token of that provider.
pub(super) fn claim_of_session<'a, 'n>(
    context: &PolicyContext<'a>,
    name: &'n str,
) -> Option<(&'a WebIdentity, &'n str)> {
    let session = context.question.requester.user()?.principal.as_ref()?.session.as_ref()?;
    let web = session.web_identity.as_ref()?;
    Some((web, claim_in(name, &web.provider)?))
}

/// Returns the claim in `PROVIDER:CLAIM`, if that is about this provider.
fn claim_in<'n>(name: &'n str, provider: &str) -> Option<&'n str> {
    let (named, rest) = name.split_at_checked(provider.len())?;
    let claim = rest.strip_prefix(':')?;

    // In `HOST:PORT:CLAIM`, the provider is not `HOST`.
    let is_port = claim.starts_with(|first: char| first.is_ascii_digit()) && claim.contains(':');
    (is_same_provider(named, provider) && !is_port).then_some(claim)
}

/// Compares the names of two providers, `HOST/PATH`. As in every URL, only the host ignores case:
/// `/staff` and `/STAFF` can be different realms with different users.
fn is_same_provider(one: &str, other: &str) -> bool {
    let path_of = |name: &'_ str| name.find('/').unwrap_or(name.len());
    one.eq_ignore_ascii_case(other) && one[path_of(one)..] == other[path_of(other)..]
}

/// Returns whether a policy's key means a claim of the provider's token. Both are `PROVIDER:CLAIM`.
/// Unlike other keys, claims are case-sensitive, because users of some issuers can add a claim
/// `Groups` to their tokens. A token never has `sub` and `aud` in another case.
pub(super) fn is_same_claim(of_token: &str, of_policy: &str, provider: &str) -> bool {
    of_token.eq_ignore_ascii_case(of_policy)
        && of_policy.get(..provider.len()).is_some_and(|named| is_same_provider(named, provider))
        && of_token
            .get(provider.len()..)
            .is_some_and(|claim| matches!(claim, ":sub" | ":aud") || of_policy.ends_with(claim))
}
