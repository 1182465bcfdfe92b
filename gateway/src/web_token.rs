//! The interface through which STS verifies tokens from OpenID Connect providers.

use std::fmt;

use futures_util::future::BoxFuture;

/// Verifies the tokens of OpenID Connect providers.
pub trait WebTokenVerifier: fmt::Debug + Send + Sync {
    /// Returns the claim `iss` of a token. Nothing is verified, and nothing is called.
    fn issuer_of(&self, token: &str) -> Result<String, WebTokenError>;

    /// Checks that `issuer` has signed the token for one of `client_ids`, and that it is valid now.
    /// `account` has registered the issuer, and `is_of_first_account` says whether that is the
    /// operator's own.
    fn verify<'a>(
        &'a self,
        token: &'a str,
        issuer: &'a str,
        client_ids: &'a [String],
        account: &'a str,
        is_of_first_account: bool,
    ) -> BoxFuture<'a, Result<WebToken, WebTokenError>>;
}

/// What a verified token says.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WebToken {
    /// The claim `sub`.
    pub subject: String,
    /// The client id for which it was made.
    pub audience: String,
    /// Its other claims that are strings, numbers, booleans or lists of these, converted to
    /// strings.
    pub claims: Vec<(String, Vec<String>)>,
    /// The keys and values of its session tags.
    pub tags: Vec<(String, String)>,
    /// The keys of those that are transitive.
    pub transitive_tag_keys: Vec<String>,
}

/// Why a token is rejected. The messages are complete sentences for the caller, and contain no
/// addresses.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WebTokenError {
    /// It is malformed, its signature is wrong, or it has the wrong audience.
    #[error("{0}")]
    Invalid(String),
    /// It has expired.
    #[error("The web identity token has expired.")]
    Expired,
    /// The issuer's keys could not be fetched.
    #[error("{0}")]
    IssuerUnavailable(String),
}
