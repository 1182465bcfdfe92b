//! OpenID Connect: verifies the tokens of issuers, and signs people in with them.
//!
//! ```text
//!   token -> its issuer's keys (cache, file, or discovery and JWKS) -> signature -> claims
//! ```
//!
//! * `verifier`: the issuers that the operator has listed, and a bounded cache of all others.
//! * `issuer`: the keys of one issuer, and when they are fetched again.
//! * `fetch`, `address`: calls to issuers, and which addresses may be called.
//! * `token`, `signature`: JWTs and key sets, with `jsonwebtoken` on `ring`.
//! * `sign_in`: the authorization code flow of the console.
//!
//! Invariants (docs/design/access-control.md#openid-connect):
//! * The only internal address that is called for an issuer is the origin that the operator has
//!   listed for it. No redirect is followed, and no URL in a token is used.
//! * A listed issuer shares no cache with the accounts for which it is not listed.
//! * Only asymmetric signatures are accepted.
//!
//! Not here: which issuers an account trusts (OM), and what a token allows (the gateway).

mod address;
mod fetch;
mod issuer;
mod sign_in;
mod signature;
mod token;
mod verifier;

pub use sign_in::{Authorization, ClientSettings, Identity, RelyingParty};
pub use token::{Token, issuer_of};
pub use verifier::{IssuerSettings, Verifier};

/// Why a token or a sign-in is refused. The texts are for callers, and name no address.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// It is malformed, its signature is wrong, or it is for somebody else.
    #[error("{0}")]
    Invalid(String),
    /// The token has expired.
    #[error("The web identity token has expired.")]
    Expired,
    /// The issuer cannot be called, or its answer cannot be used.
    #[error("{0}")]
    Unavailable(String),
}

impl Error {
    fn invalid(message: &str) -> Self {
        Self::Invalid(message.to_owned())
    }
}
