//! STS: reports the caller's identity, and issues temporary credentials.
//!
//! Invariants:
//! * Temporary credentials never have more permissions than their user or role, and a session
//!   policy can only restrict them.
//! * A caller who may not assume a role cannot tell whether it exists.

use std::ops::RangeInclusive;

use auth::Policy;
use platform::fair_share::Payer;
use wire::om::{
    ATTACHMENTS_MAX, Entity, EntityKind, GetEntity, IssueToken, PrincipalKind, ROLE_SESSION_MAX_S,
    SESSION_DEFAULT_S, TemporaryCredentials, TokenSource, WebIdentity, account_id, provider_name,
};

use super::call::{CallTarget, ConditionValues, IdentityCall, parse_for};
use super::claims;
use super::form::{invalid, policy_of_arn};
use super::session_tags::SessionTags;
use crate::access::permission::AttemptError;
use crate::protocol::error::{S3Error, clip};
use crate::protocol::response::{Response, iso_date};
use crate::protocol::xml::XmlWriter;
use crate::web_token::{WebToken, WebTokenError};

/// Minimum duration of a session in seconds, as on AWS.
pub(super) const SESSION_MIN_S: u32 = 900;
/// Default and maximum duration of GetSessionToken for an IAM user in seconds, as on AWS.
const USER_SESSION_DEFAULT_S: u32 = 12 * 3600;
pub(super) const USER_SESSION_MAX_S: u32 = 36 * 3600;
/// Maximum size of an inline session policy in bytes, as on AWS.
pub(super) const SESSION_POLICY_BYTES_MAX: usize = 2048;
/// The lengths that the name of a session may have.
const SESSION_NAME_BYTES: RangeInclusive<usize> = 2..=64;
/// Maximum size of a provider's token in bytes, as on AWS.
const WEB_TOKEN_BYTES_MAX: usize = 20_000;
/// Parameters of features that do not exist here.
pub(super) const NOT_BUILT: &[&str] =
    &["ProvidedContexts", "ProviderId", "SerialNumber", "SourceIdentity", "TokenCode"];
/// The parameters of session tags. Only AssumeRole has them.
pub(super) const TAG_PARAMETERS: &[&str] = &["Tags", "TransitiveTagKeys"];

type Outcome<T = Response> = Result<T, AttemptError>;

pub(super) async fn perform(call: &IdentityCall<'_>) -> Outcome {
    call.form.reject_unsupported(NOT_BUILT)?;
    if call.action != "AssumeRole" {
        call.form.reject_unsupported(TAG_PARAMETERS)?;
    }

    // Clients do not sign these two.
    match call.action {
        "AssumeRoleWithWebIdentity" => return assume_role_with_web_identity(call).await,
        "AssumeRoleWithSAML" => return Err(S3Error::not_implemented(call.action).into()),
        _ => {}
    }

    let identity = call.signer()?.identity.clone();
    match call.action {
        "GetCallerIdentity" => Ok(call.respond(|xml| {
            xml.text("Arn", &identity.arn());
            xml.text("UserId", &identity.unique_id());
            xml.text("Account", &identity.account_id);
        })),
        "GetSessionToken" => get_session_token(call).await,
        "AssumeRole" => assume_role(call).await,
        other => Err(S3Error::not_implemented(other).into()),
    }
}

/// Returns the signed caller as the source of a token.
pub(super) fn source_of(call: &IdentityCall<'_>) -> Result<TokenSource, S3Error> {
    let signer = call.signer()?;
    Ok(TokenSource::Credentials {
        access_key: signer.identity.access_key.clone(),
        token: call.caller.session_token().cloned(),
        authority: signer.authority.clone(),
    })
}

/// Issues temporary credentials for the caller's own identity. As on AWS, this needs no permission.
async fn get_session_token(call: &IdentityCall<'_>) -> Outcome {
    let identity = call.signer()?.identity.clone();
    call.form.reject_unsupported(&["Policy", "PolicyArns"])?;
    if identity.is_temporary() {
        return Err(S3Error::access_denied_openly(
            "Cannot call GetSessionToken with session credentials.",
        )
        .into());
    }

    // AWS shortens the session of a root to an hour, and does not reject it.
    let asked_s = call.form.number("DurationSeconds", SESSION_MIN_S..=USER_SESSION_MAX_S)?;
    let max_s = if identity.iam().is_some() { USER_SESSION_MAX_S } else { SESSION_DEFAULT_S };
    let duration_s = asked_s.unwrap_or(USER_SESSION_DEFAULT_S).min(max_s);

    let issued_ms = call.context.received_ms;
    let request = IssueToken {
        source: source_of(call)?,
        role_id: None,
        session_name: String::new(),
        issued_ms,
        expires_ms: issued_ms + u64::from(duration_s) * 1000,
        policy: None,
        managed_policies: Vec::new(),
        dialect: Default::default(),
        tags: Vec::new(),
    };
    let credentials = issue(call, request, &identity.arn()).await?;
    Ok(call.respond(|xml| write_credentials(xml, &credentials)))
}

/// Makes temporary credentials for the session with this ARN, and logs who gets them.
pub(super) async fn issue(
    call: &IdentityCall<'_>,
    request: IssueToken,
    session: &str,
) -> Outcome<TemporaryCredentials> {
    let by = match &request.source {
        TokenSource::Web { identity, .. } => identity.to_string(),
        TokenSource::Credentials { .. } => call.signer()?.identity.actor(),
    };
    let credentials = call.om(request).await?;

    let access_key = &credentials.access_key;
    let address = call.context.connection.address.map(tracing::field::display);
    let expires = iso_date(credentials.expires_ms);
    tracing::info!(
        target: wire::AUDIT_TARGET,
        by, session, access_key, expires, address, "issued temporary credentials"
    );
    call.log_resource(session);
    call.log_details(format!("issue key {access_key} for {session} to {by}"));
    Ok(credentials)
}

async fn assume_role(call: &IdentityCall<'_>) -> Outcome {
    let session = RoleSession::parse(call)?;
    let mut values = ConditionValues::new();
    values.extend(call.form.get("ExternalId").map(|id| ("sts:ExternalId".into(), vec![id.into()])));
    let tags = SessionTags::of_call(call)?;
    let role = session.authorize(call, None, &tags, values).await?;

    // As on AWS, a role that is assumed by another role has at most an hour.
    let is_chained =
        call.signer()?.identity.iam().is_some_and(|own| own.kind == PrincipalKind::Role);
    let max_s = if is_chained { SESSION_DEFAULT_S } else { role.max_session_s };
    session.begin(call, &role, source_of(call)?, &tags, max_s, |_| {}).await
}

async fn assume_role_with_web_identity(call: &IdentityCall<'_>) -> Outcome {
    let session = RoleSession::parse(call)?;
    let (provider, token) = verify_web_token(call, session.account).await?;

    let WebToken { subject, audience, claims, tags, transitive_tag_keys } = token;
    let tags = SessionTags::new(tags, &transitive_tag_keys, Vec::new())?;
    let kept = claims::kept(&claims, tags.free_bytes(call.form.get("Policy")));

    // Trust policies can test each claim. The verified two come first, so that no other hides them.
    let verified = [("sub", &subject), ("aud", &audience)];
    let verified = verified.map(|(name, value)| (name.to_owned(), vec![value.clone()]));
    let claims = verified.into_iter().chain(claims);
    let values = claims.map(|(name, values)| (format!("{}:{name}", provider.name), values));
    let values = values.collect();

    let identity = WebIdentity { provider: provider.name.clone(), subject, audience, claims: kept };
    call.log_details(format!("asked by {identity}"));
    let role = session.authorize(call, Some(&provider.arn()), &tags, values).await?;

    let source = TokenSource::Web { provider_id: provider.id.clone(), identity: identity.clone() };
    let write_identity = |xml: &mut XmlWriter| {
        xml.text("SubjectFromWebIdentityToken", &identity.subject);
        xml.text("Audience", &identity.audience);
        xml.text("Provider", &provider.arn());
    };
    session.begin(call, &role, source, &tags, role.max_session_s, write_identity).await
}

/// Verifies the request's token against the provider that the role's account has for its issuer.
async fn verify_web_token(call: &IdentityCall<'_>, account: &str) -> Outcome<(Entity, WebToken)> {
    let config = &call.context.gateway.config;
    let verifier =
        config.web_tokens.as_ref().ok_or_else(|| S3Error::not_implemented(call.action))?;
    // A token that was read from a file often ends with a line break.
    let token = call.form.required("WebIdentityToken")?.trim();
    if token.len() > WEB_TOKEN_BYTES_MAX {
        return Err(invalid("WebIdentityToken has more than 20000 characters.").into());
    }

    let issuer = verifier.issuer_of(token).map_err(token_error)?;
    let name = provider_name(&issuer).unwrap_or("").to_owned();
    let request = GetEntity { account: account.to_owned(), kind: EntityKind::Provider, name };
    let is_issuer = |url: &str| url.trim_end_matches('/') == issuer.trim_end_matches('/');
    // Anonymous clients must not fill the queue of the account's reads.
    let turn = call.context.gateway.keys.permit_for(account).await.map_err(S3Error::from)?;
    let provider = call.om(request).await?.filter(|provider| is_issuer(&provider.url));
    drop(turn);
    let provider = provider.ok_or_else(|| {
        let message =
            format!("No OpenIDConnect provider found in your account for {}", clip(&issuer));
        token_error(WebTokenError::Invalid(message))
    })?;

    let is_first = config.first_account.as_ref().is_some_and(|id| account_id(&id.0) == account);
    let verified = verifier.verify(token, &issuer, &provider.client_ids, account, is_first).await;
    Ok((*provider, verified.map_err(token_error)?))
}

fn token_error(error: WebTokenError) -> S3Error {
    let message = error.to_string();
    match error {
        WebTokenError::Invalid(_) => S3Error::bad_request("InvalidIdentityToken", message),
        WebTokenError::Expired => S3Error::bad_request("ExpiredTokenException", message),
        WebTokenError::IssuerUnavailable(_) => {
            S3Error::bad_request("IDPCommunicationError", message)
        }
    }
}

/// The parameters that both ways to assume a role have.
struct RoleSession<'a> {
    arn: &'a str,
    /// The twelve-digit id in the role's ARN.
    account: &'a str,
    role_name: &'a str,
    name: &'a str,
}

impl<'a> RoleSession<'a> {
    fn parse(call: &'a IdentityCall<'a>) -> Result<Self, S3Error> {
        let arn = call.form.name("RoleArn")?;
        call.log_resource(arn);
        let (account, role_name) = EntityKind::Role
            .split_arn(arn)
            .ok_or_else(|| invalid(format!("{} is not the ARN of a role.", clip(arn))))?;

        let name = call.form.required("RoleSessionName")?;
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"+=,.@_-".contains(&byte);
        if !SESSION_NAME_BYTES.contains(&name.len()) || !name.bytes().all(is_allowed) {
            return Err(invalid(
                "RoleSessionName must have 2 to 64 letters, digits or characters of +=,.@_-",
            ));
        }
        Ok(Self { arn, account, role_name, name })
    }

    /// Returns who is charged for parsing policies. A web identity has no account, so the role's
    /// account is charged.
    fn payer(&self, call: &IdentityCall<'_>) -> Payer {
        match call.caller.identity() {
            Some(_) => call.context.connection.payer(call.caller, ""),
            None => Payer::account(self.account),
        }
    }

    /// Returns the role if the caller may assume it.
    async fn authorize(
        &self,
        call: &IdentityCall<'_>,
        provider: Option<&str>,
        tags: &SessionTags,
        mut values: ConditionValues,
    ) -> Outcome<Entity> {
        let (account, name) = (self.account.to_owned(), self.role_name.to_owned());
        let role = call.om(GetEntity { account, kind: EntityKind::Role, name }).await?;
        let role = role.filter(|role| role.arn() == self.arn).unwrap_or_default();

        values.push(("sts:RoleSessionName".to_owned(), vec![self.name.to_owned()]));
        values.extend(tags.condition_values());
        for (key, value) in &role.tags {
            let names = ["aws", "iam"].map(|service| format!("{service}:ResourceTag/{key}"));
            values.extend(names.map(|name| (name, vec![value.clone()])));
        }

        // Without a role, or with a trust policy that is not understood, nobody is trusted.
        let document = role.trust_policy.clone().unwrap_or_else(|| String::new().into());
        let bindings = auth::principals::bindings_of(&document, |find| call.om(find)).await?;
        let parse =
            move || Ok(Policy::parse_trust(&document.text).ok().map(|it| it.bound_to(&bindings)));
        let trust = parse_for(call.context, &self.payer(call), parse).await?;
        let target = CallTarget {
            action: call.action,
            resource: self.arn,
            shown_resource: self.arn,
            values: &values,
        };
        call.authorize_assumption(target, provider, trust.as_ref(), self.account)?;
        if tags.all().next().is_some() {
            let target = CallTarget { action: "TagSession", ..target };
            call.authorize_assumption(target, provider, trust.as_ref(), self.account)?;
        }
        Ok(*role)
    }

    /// Responds with credentials for the role. `write` adds to the response.
    async fn begin(
        &self,
        call: &IdentityCall<'_>,
        role: &Entity,
        source: TokenSource,
        tags: &SessionTags,
        max_s: u32,
        write: impl FnOnce(&mut XmlWriter),
    ) -> Outcome {
        let form = call.form;
        let asked_s = form.number("DurationSeconds", SESSION_MIN_S..=ROLE_SESSION_MAX_S)?;
        let duration_s = asked_s.unwrap_or(SESSION_DEFAULT_S);
        if duration_s > max_s {
            return Err(invalid(format!(
                "The requested DurationSeconds exceeds the {max_s} seconds that this role allows, \
                 or that a role has if another role assumes it."
            ))
            .into());
        }

        // Check the session policies. An empty one is rejected, and not treated as absent.
        let policy = form.get("Policy").map(str::to_owned);
        if let Some(text) = policy.clone() {
            if text.len() > SESSION_POLICY_BYTES_MAX {
                return Err(invalid("Policy must have at most 2048 characters.").into());
            }
            parse_for(call.context, &self.payer(call), move || Policy::parse_identity(&text))
                .await?;
        }
        let packed_percent = tags.packed_percent(policy.as_deref())?;
        let arns = form.list("PolicyArns", ".arn")?;
        if arns.len() > ATTACHMENTS_MAX {
            return Err(invalid("PolicyArns must have at most 10 members.").into());
        }
        let managed = arns.iter().map(|arn| policy_of_arn(arn, self.account));

        let issued_ms = call.context.received_ms;
        let request = IssueToken {
            source,
            role_id: Some(role.id.clone()),
            session_name: self.name.to_owned(),
            issued_ms,
            expires_ms: issued_ms + u64::from(duration_s) * 1000,
            policy,
            managed_policies: managed.collect::<Result<_, _>>()?,
            dialect: call.context.gateway.config.policy_dialect(),
            tags: tags.all().cloned().collect(),
        };
        let (account, name) = (self.account, self.name);
        let arn = format!("arn:aws:sts::{account}:assumed-role/{}/{name}", role.name);
        let credentials = issue(call, request, &arn).await?;

        Ok(call.respond(|xml| {
            write_credentials(xml, &credentials);
            xml.open("AssumedRoleUser");
            xml.text("Arn", &arn);
            xml.text("AssumedRoleId", &format!("{}:{name}", role.id));
            xml.close("AssumedRoleUser");
            if packed_percent > 0 {
                xml.number("PackedPolicySize", packed_percent as u64);
            }
            write(xml);
        }))
    }
}

pub(super) fn write_credentials(xml: &mut XmlWriter, credentials: &TemporaryCredentials) {
    xml.open("Credentials");
    xml.text("AccessKeyId", &credentials.access_key);
    xml.text("SecretAccessKey", &credentials.secret.0);
    xml.text("SessionToken", &credentials.token.0);
    xml.text("Expiration", &iso_date(credentials.expires_ms));
    xml.close("Credentials");
}
