//! Connects the gateway and the console to the OpenID Connect issuers of the configuration.
//!
//! The crate `oidc` verifies the tokens.

use std::sync::Arc;

use anyhow::{Context, anyhow};
use futures_util::future::BoxFuture;
use gateway::{WebToken, WebTokenError, WebTokenVerifier};
use oidc::{ClientSettings, IssuerSettings, RelyingParty, Token, Verifier};
use platform::user_file;
use web_console::SingleSignOn;

use crate::config::{Config, Console};

/// The verifier of this process. The gateway and the console share its cache of keys.
#[derive(Debug)]
pub(crate) struct WebIdentity(Verifier);

impl WebIdentity {
    /// Reads the files of the listed issuers. No issuer is called yet.
    pub(crate) fn open(config: &Config) -> anyhow::Result<Arc<Self>> {
        let issuers = config.oidc_issuers.iter().map(|issuer| IssuerSettings {
            url: issuer.url.clone(),
            ca: issuer.ca.clone(),
            keys_file: issuer.keys_file.clone(),
            is_for_all_accounts: issuer.all_accounts,
        });
        let verifier =
            Verifier::new(issuers.collect()).map_err(|why| anyhow!("[[oidc_issuers]]: {why}"))?;
        Ok(Arc::new(Self(verifier)))
    }

    /// Returns the console's sign-in through an issuer, if it has one.
    pub(crate) fn single_sign_on(&self, console: &Console) -> anyhow::Result<Option<SingleSignOn>> {
        let (Some(issuer), Some(client_id), Some(redirect_url)) =
            (&console.oidc_issuer, &console.oidc_client_id, &console.oidc_redirect_url)
        else {
            return Ok(None);
        };
        if let Some(file) = &console.oidc_client_secret_file {
            user_file::read(file)
                .with_context(|| format!("console.oidc_client_secret_file: {}", file.display()))?;
        }

        let settings = ClientSettings {
            issuer: issuer.clone(),
            client_id: client_id.clone(),
            secret_file: console.oidc_client_secret_file.clone(),
            redirect_url: redirect_url.clone(),
            scopes: console.oidc_scopes.clone(),
        };
        Ok(Some(SingleSignOn {
            party: Arc::new(RelyingParty::new(&self.0, settings)),
            roles: console.oidc_roles.clone(),
            duration: console.oidc_session_duration.0,
        }))
    }
}

impl WebTokenVerifier for WebIdentity {
    fn issuer_of(&self, token: &str) -> Result<String, WebTokenError> {
        oidc::issuer_of(token).map_err(refusal)
    }

    fn verify<'a>(
        &'a self,
        token: &'a str,
        issuer: &'a str,
        client_ids: &'a [String],
        account: &'a str,
        is_of_first_account: bool,
    ) -> BoxFuture<'a, Result<WebToken, WebTokenError>> {
        Box::pin(async move {
            let verified =
                self.0.verify(token, issuer, client_ids, account, is_of_first_account).await;
            let Token { subject, audience, claims, tags, transitive_tag_keys } =
                verified.map_err(refusal)?;
            Ok(WebToken { subject, audience, claims, tags, transitive_tag_keys })
        })
    }
}

fn refusal(error: oidc::Error) -> WebTokenError {
    match error {
        oidc::Error::Invalid(message) => WebTokenError::Invalid(message),
        oidc::Error::Expired => WebTokenError::Expired,
        oidc::Error::Unavailable(message) => WebTokenError::IssuerUnavailable(message),
    }
}
