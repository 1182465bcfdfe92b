//! Temporary credentials.
//!
//! OM stores nothing about them. Their session token holds the secret and all else, encrypted under
//! the cluster key.
//!
//! Not here: who may get them (gateway), what a token contains (meta).

use serde::{Deserialize, Serialize};

use super::iam::PolicyRef;
use super::policy::PolicyDialect;
use super::user::{Authority, SessionTag, WebIdentity};
use crate::clock::UnixMs;
use crate::secret::Secret;

/// Maximum length of a session token in bytes.
pub const SESSION_TOKEN_BYTES_MAX: usize = 8 << 10;
/// Maximum number of roles that were assumed one after the other for one session. Without it, roles
/// that trust each other could renew a session forever.
pub const ROLE_CHAIN_MAX: usize = 5;

/// How the caller of STS has proven who it is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TokenSource {
    /// By a signature.
    Credentials {
        /// The access key id.
        access_key: String,
        /// The session token, if the credentials are temporary.
        token: Option<Secret>,
        /// The state of the credentials by which permission was decided.
        authority: Authority,
    },
    /// By the token of an OpenID Connect provider.
    Web {
        /// The provider's unique id.
        provider_id: String,
        /// What its token said.
        identity: WebIdentity,
    },
}

/// Makes temporary credentials. This changes no row.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IssueToken {
    /// Who gets them.
    pub source: TokenSource,
    /// The unique id of the role. None: they stand for the caller itself.
    pub role_id: Option<String>,
    /// The name of the session.
    pub session_name: String,
    /// The present time.
    pub issued_ms: UnixMs,
    /// When they expire, unless the caller's access key expires earlier.
    pub expires_ms: UnixMs,
    /// The inline session policy.
    pub policy: Option<String>,
    /// The managed session policies, from the role's account.
    pub managed_policies: Vec<PolicyRef>,
    /// The dialect of the session policies. `MinioOnly` asks for a session of MinIO's AssumeRole,
    /// which has no role and is valid for S3 only.
    #[serde(default)]
    pub dialect: PolicyDialect,
    /// The session tags, including those that are inherited.
    #[serde(default)]
    pub tags: Vec<SessionTag>,
}

/// The answer to [`IssueToken`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TemporaryCredentials {
    /// The access key id.
    pub access_key: String,
    /// The secret.
    pub secret: Secret,
    /// The session token.
    pub token: Secret,
    /// When they expire.
    pub expires_ms: UnixMs,
}
