//! The authorization code flow with PKCE, by which a person signs in at an issuer.
//!
//! ```text
//!   begin -> the browser visits the issuer -> it returns with a code -> finish -> an ID token
//! ```
//!
//! Any unauthenticated client can start a sign-in, so the server stores nothing for it. Instead the
//! browser keeps a random value, called `flow`, that never appears in a URL. The OAuth `state`, the
//! nonce and the PKCE verifier are all HMACs of that value under a secret of this process. So a
//! stolen authorization code is useless in any other browser.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD};
use bytes::Bytes;
use form_urlencoded::{Serializer, byte_serialize};
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{Request, StatusCode};
use platform::user_file;
use ring::{digest, hmac};
use serde::Deserialize;
use tokio::sync::Semaphore;
use wire::clock;

use crate::issuer::{Discovery, Issuer};
use crate::{Error, Verifier};

/// How long a person may take to sign in at the issuer.
const FLOW_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// Maximum number of concurrent calls to the issuer's token endpoint.
const EXCHANGES_MAX: usize = 4;
/// Maximum number of characters of an issuer's error code that are shown.
const ERROR_CHARS_MAX: usize = 64;

/// How this server is registered at an issuer.
#[derive(Debug, Clone)]
pub struct ClientSettings {
    /// The issuer's URL.
    pub issuer: String,
    /// The OAuth client id that the issuer has assigned to this server.
    pub client_id: String,
    /// The file with the client's secret, which is read for each use. None for a public client.
    pub secret_file: Option<PathBuf>,
    /// Where the issuer sends the browser back.
    pub redirect_url: String,
    /// The scopes to ask for, besides `openid`.
    pub scopes: Vec<String>,
}

/// The beginning of a sign-in.
pub struct Authorization {
    /// The issuer's page, where the browser goes.
    pub url: String,
    /// What the browser keeps until it returns.
    pub flow: String,
}

/// A person who has signed in.
pub struct Identity {
    /// The verified ID token.
    pub id_token: String,
    /// The claim `sub`.
    pub subject: String,
    /// A name to show. People can often choose it, so it proves nothing.
    pub name: String,
}

/// Signs people in at one issuer.
pub struct RelyingParty {
    settings: ClientSettings,
    issuer: Arc<Issuer>,
    key: hmac::Key,
    exchanges: Semaphore,
}

#[derive(Default, Deserialize)]
struct TokenResponse {
    id_token: Option<String>,
    error: Option<String>,
}

impl fmt::Debug for RelyingParty {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RelyingParty({}, {})", self.settings.issuer, self.settings.client_id)
    }
}

impl RelyingParty {
    /// Creates the client. The operator chose its issuer, so the first account's issuer settings
    /// apply.
    pub fn new(verifier: &Verifier, settings: ClientSettings) -> Self {
        Self {
            issuer: verifier.issuer(&settings.issuer, true),
            settings,
            key: hmac::Key::new(hmac::HMAC_SHA256, &wire::random::array::<32>()),
            exchanges: Semaphore::new(EXCHANGES_MAX),
        }
    }

    /// Starts a sign-in.
    pub async fn begin(&self) -> Result<Authorization, Error> {
        let endpoint =
            self.endpoint("authorization_endpoint", |found| &found.authorization_endpoint).await?;
        let random = BASE64_URL_SAFE_NO_PAD.encode(wire::random::array::<32>());
        let flow = format!("{}.{random}", clock::steady_ns());

        let challenge = digest::digest(&digest::SHA256, self.derive("verifier", &flow).as_bytes());
        let mut scopes = vec!["openid"];
        scopes.extend(self.settings.scopes.iter().map(String::as_str).filter(|s| *s != "openid"));
        let query = Serializer::new(String::new())
            .append_pair("response_type", "code")
            .append_pair("client_id", &self.settings.client_id)
            .append_pair("redirect_uri", &self.settings.redirect_url)
            .append_pair("scope", &scopes.join(" "))
            .append_pair("state", &self.derive("state", &flow))
            .append_pair("nonce", &self.derive("nonce", &flow))
            .append_pair("code_challenge", &BASE64_URL_SAFE_NO_PAD.encode(challenge))
            .append_pair("code_challenge_method", "S256")
            .finish();

        let separator = if endpoint.contains('?') { '&' } else { '?' };
        Ok(Authorization { url: format!("{endpoint}{separator}{query}"), flow })
    }

    /// Finishes the sign-in `flow` with the state and the code that the browser has brought back.
    pub async fn finish(&self, flow: &str, state: &str, code: &str) -> Result<Identity, Error> {
        if !self.is_open(flow, state, clock::steady_ns()) {
            return Err(Error::invalid(
                "This sign-in was started in another browser, took too long, or the server has \
                 restarted. Sign in again.",
            ));
        }

        let id_token = self.exchange(flow, code).await?;
        let client_ids = std::slice::from_ref(&self.settings.client_id);
        let token = self.issuer.verify(&id_token, client_ids, None).await?;
        // OpenID Connect asks more of an ID token than STS does, for which `azp` is enough.
        if !token.is_addressed_to(&self.settings.client_id) {
            return Err(Error::invalid("The issuer's token is for another audience (aud)."));
        }
        if token.claim("nonce") != Some(&self.derive("nonce", flow)) {
            return Err(Error::invalid("The issuer's token belongs to another sign-in (nonce)."));
        }

        let name = token.claim("preferred_username").or(token.claim("email"));
        let name = name.unwrap_or(&token.subject).to_owned();
        Ok(Identity { id_token, subject: token.subject, name })
    }

    /// Returns whether this process has begun `flow` with this state, and not too long ago.
    fn is_open(&self, flow: &str, state: &str, now_ns: u64) -> bool {
        let state = BASE64_URL_SAFE_NO_PAD.decode(state).unwrap_or_default();
        let began_ns = flow.split('.').next().and_then(|time| time.parse().ok()).unwrap_or(0);
        hmac::verify(&self.key, format!("state {flow}").as_bytes(), &state).is_ok()
            && Duration::from_nanos(now_ns.saturating_sub(began_ns)) < FLOW_TIMEOUT
    }

    /// Exchanges a code for an ID token, which is not verified yet.
    async fn exchange(&self, flow: &str, code: &str) -> Result<String, Error> {
        let endpoint = self.endpoint("token_endpoint", |found| &found.token_endpoint).await?;
        let request = self.token_request(flow, code).await?;
        let response = self.issuer.fetcher.send(&endpoint, request, &self.exchanges).await;
        let (status, body) =
            response.map_err(|error| self.issuer.call_failure("token_endpoint", &error))?;

        match serde_json::from_slice(&body).unwrap_or_default() {
            TokenResponse { id_token: Some(token), .. } if status == StatusCode::OK => Ok(token),
            TokenResponse { error: Some(error), .. } => Err(Error::Invalid(format!(
                "The issuer rejected the sign-in with the error {error:.ERROR_CHARS_MAX$}."
            ))),
            _ => Err(Error::Unavailable(format!(
                "The issuer's token_endpoint returned status {} and no ID token.",
                status.as_u16()
            ))),
        }
    }

    async fn token_request(&self, flow: &str, code: &str) -> Result<Request<Bytes>, Error> {
        let ClientSettings { client_id, secret_file, redirect_url, .. } = &self.settings;
        let mut request =
            Request::post("/").header(CONTENT_TYPE, "application/x-www-form-urlencoded");

        if let Some(file) = secret_file {
            let path = file.clone();
            let secret =
                platform::task::spawn_blocking(move || user_file::read_secret(&path)).await;
            let secret = secret.unwrap_or_else(|error| Err(error.into())).map_err(|error| {
                tracing::warn!(file = %file.display(), %error, "could not read the client secret");
                Error::Unavailable("The server cannot read its client secret.".to_owned())
            })?;
            let pair = [client_id, &secret]
                .map(|text| byte_serialize(text.as_bytes()).collect::<String>());
            let credentials = BASE64_STANDARD.encode(pair.join(":"));
            request = request.header(AUTHORIZATION, format!("Basic {credentials}"));
        }

        let mut form = Serializer::new(String::new());
        form.append_pair("grant_type", "authorization_code")
            .append_pair("code", code)
            .append_pair("redirect_uri", redirect_url)
            .append_pair("code_verifier", &self.derive("verifier", flow));
        // Some issuers reject a client that names itself twice.
        if secret_file.is_none() {
            form.append_pair("client_id", client_id);
        }
        Ok(request.body(form.finish().into()).expect("base64 fits a header"))
    }

    /// Returns a URL of the discovery document. It is an HTTP URL, so it is safe to send a browser
    /// there.
    async fn endpoint(
        &self,
        name: &str,
        select: fn(&Discovery) -> &Option<String>,
    ) -> Result<String, Error> {
        let published = self.issuer.published(|_| true, None).await?;
        let url = published.discovery.as_ref().and_then(|found| select(found).clone());
        let url =
            url.ok_or_else(|| Error::Unavailable(format!("The issuer specifies no {name}.")))?;

        match self.issuer.fetcher.parse(&url) {
            Ok(_) => Ok(url),
            Err(error) => Err(Error::Unavailable(format!("The issuer's {name} {error}."))),
        }
    }

    /// Returns the value of a flow for one purpose.
    fn derive(&self, purpose: &str, flow: &str) -> String {
        BASE64_URL_SAFE_NO_PAD.encode(hmac::sign(&self.key, format!("{purpose} {flow}").as_bytes()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flow_is_open_for_a_time_that_the_browser_cannot_change() {
        let settings = ClientSettings {
            issuer: "https://issuer.test".to_owned(),
            client_id: "c".to_owned(),
            secret_file: None,
            redirect_url: "https://console.test/".to_owned(),
            scopes: Vec::new(),
        };
        let party = RelyingParty::new(&Verifier::new(Vec::new()).unwrap(), settings);
        let state = party.derive("state", "5.random");
        let end_ns = 5 + FLOW_TIMEOUT.as_nanos() as u64;

        assert!(party.is_open("5.random", &state, end_ns - 1));
        assert!(!party.is_open("5.random", &state, end_ns));
        assert!(!party.is_open("6.random", &state, end_ns));
    }
}
