//! Single sign-on to the console through an OpenID Connect issuer.
//!
//! `begin` sends the browser to the issuer. The issuer redirects it back to the console's web page
//! rather than to an API route, and the page then calls `finish`. So no API route has to accept a
//! cross-site request.
//!
//! `finish` obtains the ID token and exchanges it for a role's temporary credentials with STS's
//! AssumeRoleWithWebIdentity, like any other client. The roles' trust policies therefore decide who
//! may sign in (docs/design/administration.md#single-sign-on). The crate `oidc` implements the
//! protocol.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::body::{Body, to_bytes};
use axum::extract::Request;
use axum::response::IntoResponse;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, HOST};
use http::{HeaderMap, StatusCode};
use oidc::{Authorization, Identity, RelyingParty};
use serde::Deserialize;

use crate::error::ConsoleError;
use crate::keys::{INTERNAL_HOST, UserKeys};
use crate::proxy;
use crate::routes::{Console, HandlerResult, RESPONSE_BYTES_MAX, begin_session, json};
use crate::session::SignedIn;

/// Maximum length of the name of a role's session, as on AWS.
const SESSION_NAME_CHARS_MAX: usize = 64;

/// The settings of the sign-in through OpenID Connect.
#[derive(Debug, Clone)]
pub struct SingleSignOn {
    /// The client of the issuer.
    pub party: Arc<RelyingParty>,
    /// The ARNs of roles. A person gets the first one whose trust policy allows it.
    pub roles: Vec<String>,
    /// How long a session lasts.
    pub duration: Duration,
}

/// Says whether people can sign in through an issuer.
pub(crate) fn describe(console: &Console) -> HandlerResult {
    let is_enabled = console.settings.single_sign_on.is_some();
    Ok(Json(serde_json::json!({ "is_enabled": is_enabled })).into_response())
}

/// Returns the URL of the issuer's page, and the value that the browser keeps until it returns.
pub(crate) async fn begin(console: &Console) -> HandlerResult {
    let settings = console.settings.single_sign_on.as_ref().ok_or(ConsoleError::NoRoute)?;
    let Authorization { url, flow } = settings.party.begin().await?;
    Ok(Json(serde_json::json!({ "url": url, "flow": flow })).into_response())
}

#[derive(Deserialize)]
struct FinishRequest {
    flow: String,
    state: String,
    code: String,
}

/// Starts a session if the issuer accepts the code and a role accepts the person.
pub(crate) async fn finish(console: &Console, peer: IpAddr, request: Request) -> HandlerResult {
    let settings = console.settings.single_sign_on.as_ref().ok_or(ConsoleError::NoRoute)?;
    let (head, body) = request.into_parts();
    let FinishRequest { flow, state, code } = json(body).await?;
    let identity = settings.party.finish(&flow, &state, &code).await?;

    for role in &settings.roles {
        let request = sts_request(role, &identity, settings.duration, &head.headers);
        let Some(keys) = assume_role(console, request, peer).await? else { continue };

        let (subject, access_key) = (&identity.subject, keys.access_key());
        tracing::info!(
            target: wire::AUDIT_TARGET,
            subject, role, access_key, %peer, "signed in to the console"
        );
        let user = SignedIn::by_issuer(keys, role, &identity, settings.duration);
        return Ok(begin_session(console, &head.headers, user));
    }

    tracing::info!(
        target: wire::AUDIT_TARGET,
        subject = identity.subject, %peer, "no console role trusts this identity"
    );
    Err(ConsoleError::NoRole(identity.subject))
}

/// Returns an AssumeRoleWithWebIdentity request, which needs no signature.
fn sts_request(role: &str, identity: &Identity, duration: Duration, given: &HeaderMap) -> Request {
    let form = form_urlencoded::Serializer::new(String::new())
        .append_pair("Action", "AssumeRoleWithWebIdentity")
        .append_pair("Version", "2011-06-15")
        .append_pair("RoleArn", role)
        .append_pair("RoleSessionName", &session_name(&identity.name))
        .append_pair("DurationSeconds", &duration.as_secs().to_string())
        .append_pair("WebIdentityToken", &identity.id_token)
        .finish();

    let mut request = Request::post("/")
        .header(HOST, INTERNAL_HOST)
        .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
        .header(CONTENT_LENGTH, form.len())
        .body(Body::from(form))
        .expect("its path and headers are valid");
    proxy::copy_forwarded(given, request.headers_mut());
    request
}

/// Returns a person's name with only the characters that STS allows, and at least two of them.
fn session_name(name: &str) -> String {
    let allowed = |c: char| if c.is_ascii_alphanumeric() || "+=,.@-".contains(c) { c } else { '_' };
    let name: String = name.chars().take(SESSION_NAME_CHARS_MAX).map(allowed).collect();
    format!("{name:_<2}")
}

/// The fields that the console reads from STS responses, including errors.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct StsResponse {
    assume_role_with_web_identity_result: Option<StsResult>,
    error: Option<StsError>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct StsResult {
    credentials: StsCredentials,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct StsCredentials {
    access_key_id: String,
    secret_access_key: String,
    session_token: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct StsError {
    code: String,
    message: String,
}

/// Returns the credentials of a role, or None if the role does not trust this person.
async fn assume_role(
    console: &Console,
    request: Request,
    peer: IpAddr,
) -> Result<Option<UserKeys>, ConsoleError> {
    let response = console.backend.s3(request, peer).await;
    if response.status() == StatusCode::TOO_MANY_REQUESTS {
        return Err(ConsoleError::TooManyAttempts);
    }
    let document = to_bytes(response.into_body(), RESPONSE_BYTES_MAX).await.unwrap_or_default();
    let response: StsResponse = quick_xml::de::from_reader(&*document).unwrap_or_default();

    match (response.assume_role_with_web_identity_result, response.error) {
        (Some(StsResult { credentials }), _) => Ok(Some(UserKeys::new(
            credentials.access_key_id,
            credentials.secret_access_key,
            Some(credentials.session_token),
            console.settings.region.clone(),
        ))),
        (_, Some(error)) if error.code == "AccessDenied" => Ok(None),
        (_, Some(error)) => Err(ConsoleError::SignInRefused(error.message)),
        (None, None) => Err(ConsoleError::Unavailable),
    }
}
