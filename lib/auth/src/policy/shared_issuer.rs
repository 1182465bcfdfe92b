//! Rejects role trust policies that would admit other customers of a shared OpenID Connect issuer,
//! such as GitHub Actions.
//!
//! Such an issuer signs tokens for all its customers, so a trust policy must restrict the one claim
//! that identifies the customer. The issuers and claims come from AWS's "identity-provider
//! controls". AWS accepts almost any pattern for that claim. Here the pattern must spell out the
//! customer's name, as in `repo:acme/*`, because an attacker can register a name that matches
//! `repo:*` or `repo:acme*`.

use wire::om::EntityKind;

use super::error::PolicyError;
use super::pattern::Pattern;
use super::statement::{Effect, NamedPrincipal, Statement};

/// Stands for a claim that names the customer as a whole, so that it may have no wildcard.
const WHOLE: usize = usize::MAX;

/// Each issuer, its claim, and how many fields at the claim's beginning name the customer. A field
/// ends with a colon or a slash, so `repo:acme/` has two.
const SHARED_ISSUERS: &[(&str, &str, usize)] = &[
    ("agent.buildkite.com", "sub", 2),
    ("api.pulumi.com/oidc", "aud", WHOLE),
    ("app.terraform.io", "sub", 2),
    ("cognito-identity.amazonaws.com", "aud", WHOLE),
    ("gitlab.com", "sub", 2),
    ("oidc-configuration.audit-log.githubusercontent.com", "sub", WHOLE),
    ("oidc.codefresh.io", "sub", 2),
    ("oidc.op1.openshiftapps.com/2c51blsaqa9gkjt0o9rt11mle8mmropu", "sub", 3),
    ("oidc.op1.openshiftapps.com/2f785sojlpb85i7402pk3qogugim5nfb", "sub", 3),
    ("oidc.vercel.com", "aud", WHOLE),
    ("proidc.upbound.io", "sub", 2),
    ("rh-oidc.s3.us-east-1.amazonaws.com/22ejnvnnturfmt6km08idd0nt4hekbn7", "sub", 3),
    ("rh-oidc.s3.us-east-1.amazonaws.com/23e3sd27sju1hoou6ohfs68vbno607tr", "sub", 3),
    ("rh-oidc.s3.us-east-1.amazonaws.com/23ne21h005qjl3n33d8dui5dlrmv2tmg", "sub", 3),
    ("rh-oidc.s3.us-east-1.amazonaws.com/24jrf12m5dj7ljlfb4ta2frhrcoadm26", "sub", 3),
    ("sandboxes.cloud", "aud", WHOLE),
    ("scalr.io", "sub", 2),
    ("sts.windows.net/33e01921-4d64-4f8c-a055-5bdaffd5e33d", "sts:RoleSessionName", WHOLE),
    ("studio.datachain.ai/api", "sub", 2),
    ("token.actions.githubusercontent.com", "sub", 2),
    ("tokens.cloud.shisho.dev", "sub", 2),
    ("vstoken.actions.githubusercontent.com", "sub", 2),
];

/// Rejects a statement that trusts a shared issuer and does not say which of its customers.
pub(super) fn check(statement: &Statement) -> Result<(), PolicyError> {
    let trusted = statement.principals.list.iter().filter(|_| statement.effect == Effect::Allow);
    let shared = trusted.filter_map(|principal| {
        let NamedPrincipal::Provider(arn) = principal else { return None };
        let name = EntityKind::Provider.split_arn(arn)?.1;
        SHARED_ISSUERS.iter().find(|(issuer, ..)| issuer.eq_ignore_ascii_case(name))
    });

    for &(issuer, claim, fields) in shared {
        let key = if claim.contains(':') { claim.to_owned() } else { format!("{issuer}:{claim}") };
        let names_customer = |pattern: &Pattern| {
            pattern.is_fixed() || pattern.prefix().matches([':', '/']).count() >= fields
        };
        let mut conditions = statement.conditions.iter();
        if !conditions.any(|it| it.key.is_named(&key) && it.limits_text(names_customer)) {
            return Err(PolicyError::new(format!(
                "Anyone can get a token from {issuer}. Each statement that trusts it needs a \
                 condition StringEquals or StringLike on {key}, which names your organization in \
                 full before any wildcard."
            )));
        }
    }
    Ok(())
}
