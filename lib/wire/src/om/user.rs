//! Authentication calls: the owners of access keys, and what gateways learn about them.
//!
//! [`UserId`] and [`UserInfo`] describe an account, which the S3 documentation calls a canonical
//! user.
//!
//! Gateways do not get the secret of an access key, only a derived SigV4 signing key for one day,
//! region and service. The exception is the root user's secret, which every node already has.

use std::collections::BTreeMap;

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::policy::PolicyDialect;
use crate::clock::UnixMs;
use crate::cluster_key::ClusterKey;
use crate::secret::Secret;

/// A canonical user id, as in `<Owner><ID>`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(transparent)]
pub struct UserId(pub String);

/// A user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserInfo {
    /// The canonical id.
    pub id: UserId,
    /// The name in `<Owner><DisplayName>`.
    pub display_name: String,
    /// The e-mail address, for grants by e-mail.
    pub email: Option<String>,
}

/// The access key with which a gateway authorized a call, and the version of its cached
/// credentials. OM uses them to reject calls that were authorized with stale data. Calls about a
/// bucket carry the same fields in a [`BucketRef`](super::BucketRef) instead.
///
/// The default has no access key. It is used for anonymous requests and internal calls.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct Authority {
    /// The access key that signed the request, or [`Credential::dependencies`]. It is empty for
    /// anonymous requests.
    pub access_key: Arc<str>,
    /// The version of the users and keys with which the gateway checked the signature. OM rejects
    /// the call if the access key or its user has changed since then.
    pub access_version: u64,
}

/// Who created an access key. This decides who may delete it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum KeyOrigin {
    /// The configuration. The key is deleted if it is no longer in the configuration when the
    /// server starts.
    #[default]
    Configuration,
    /// An API call. The key stays until another call deletes it.
    Api,
}

/// The root user's credentials, with the history that tells which of two copies is newer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the field names say it all")]
pub struct RootKey {
    pub access_key: String,
    pub secret_key: Secret,
    /// Increases with each change, at least to the time in milliseconds. 0 if OM has not assigned
    /// one.
    #[serde(default)]
    pub generation: u64,
    /// The [digests](Self::digest) of up to 64 credentials that these have superseded, oldest first.
    #[serde(default)]
    pub former: Vec<String>,
}

impl RootKey {
    /// The number of characters in a [digest](Self::digest).
    pub const DIGEST_LENGTH: usize = 16;
    const DIGEST_PURPOSE: &str = "former root key";

    /// Returns credentials without a history.
    pub fn new(access_key: String, secret_key: Secret) -> Self {
        Self { access_key, secret_key, generation: 0, former: Vec::new() }
    }

    /// Returns [`Self::DIGEST_LENGTH`] hexadecimal digits that identify the access key and the
    /// secret. They are an HMAC, so that a backup of the metadata is not enough to guess a weak
    /// password offline.
    pub fn digest(&self, cluster_key: &ClusterKey) -> String {
        Self::shorten(&cluster_key.mac(Self::DIGEST_PURPOSE, &self.digest_input()))
    }

    /// Returns the digests that these credentials have had under all known cluster keys.
    pub fn all_digests(&self, cluster_key: &ClusterKey) -> Vec<String> {
        let macs = cluster_key.macs_with_all_secrets(Self::DIGEST_PURPOSE, &self.digest_input());
        macs.iter().map(|mac| Self::shorten(mac)).collect()
    }

    /// Returns whether these credentials have superseded `other`.
    pub fn supersedes(&self, other: &Self, cluster_key: &ClusterKey) -> bool {
        other.all_digests(cluster_key).iter().any(|digest| self.former.contains(digest))
    }

    fn digest_input(&self) -> [&[u8]; 2] {
        [self.access_key.as_bytes(), self.secret_key.0.as_bytes()]
    }

    fn shorten(mac: &[u8]) -> String {
        mac[..Self::DIGEST_LENGTH / 2].iter().map(|byte| format!("{byte:02x}")).collect()
    }
}

/// Why a node presents root credentials to OM.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RootKeyPurpose {
    /// They are the node's copy. It replaces OM's only if it is newer, as after a recovery.
    Copy,
    /// The operator has set them on a node of a cluster. They apply unless they were superseded before.
    Change,
    /// They are those of a standalone server, whose configuration always applies.
    Force,
}

/// Compares a node's root credentials with OM's, and keeps the newer ones. The response is what OM
/// has afterwards, or `None` if that is exactly what the node sent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SyncRootKey {
    /// The root user.
    pub user: UserInfo,
    /// The node's credentials.
    pub key: RootKey,
    /// Where they come from.
    pub purpose: RootKeyPurpose,
}

/// Requests the SigV4 signing key of an access key, day, region and service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetSigningKey {
    /// The access key id.
    pub access_key: String,
    /// The day as `YYYYMMDD`.
    pub day: String,
    /// The region of the credential scope.
    pub region: String,
    /// The service of the credential scope: `s3`, `iam` or `sts`.
    pub service: String,
    /// The session token, if the credentials are temporary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<Secret>,
}

/// The response to [`GetSigningKey`].
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SigningKey {
    /// The account of the access key.
    pub user: UserInfo,
    /// The signing key.
    pub key: [u8; 32],
    /// See [`Authority::access_version`].
    pub access_version: u64,
    /// The principal and policies of the key. `None` for a root key from the configuration.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub credential: Option<Box<Credential>>,
}

impl std::fmt::Debug for SigningKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "SigningKey({}, ***)", self.user.id.0)
    }
}

/// The HTTP methods for which clients sign requests.
pub const SIGNED_METHODS: [&str; 5] = ["GET", "HEAD", "PUT", "POST", "DELETE"];

/// Requests the HMAC-SHA1 of a SigV2 string to sign. Old clients use it for presigned URLs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignV2 {
    /// The access key id.
    pub access_key: String,
    /// The string to sign.
    pub string_to_sign: String,
    /// See [`GetSigningKey::token`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<Secret>,
}

/// The response to [`SignV2`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignedV2 {
    /// The account of the access key.
    pub user: UserInfo,
    /// The signature.
    pub signature: [u8; 20],
    /// The signatures with each of the other [`SIGNED_METHODS`] in the string's first line. They
    /// tell a link that is used with the wrong method from a guessed secret.
    pub for_other_methods: Vec<[u8; 20]>,
    /// See [`Authority::access_version`].
    pub access_version: u64,
    /// See [`SigningKey::credential`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub credential: Option<Box<Credential>>,
}

/// Identifies a user.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum UserName {
    /// By the canonical id.
    Id(UserId),
    /// By the e-mail address.
    Email(String),
    /// By the display name, if no other user has the same one.
    DisplayName(String),
    /// As a policy does: by the canonical id, the twelve-digit id, or the ARN of one of the
    /// account's users or roles.
    Principal(String),
}

/// Looks users up. The response has one entry for each name, which is None if there is no such
/// user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FindUsers {
    /// The names.
    pub names: Vec<UserName>,
}

/// What kind of principal signs a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum PrincipalKind {
    /// The root of an account. It needs no policy.
    Root,
    /// An IAM user.
    User,
    /// The session of a role.
    Role,
    /// A service account of the root, or its session of MinIO's AssumeRole. It has the root's id
    /// and ARN, but is authorized like a user with the policy `AmazonS3FullAccess`.
    LimitedRoot,
}

/// Who in an account signs a request.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Principal {
    /// Its kind.
    pub kind: PrincipalKind,
    /// The unique id of the user or role, or the twelve-digit id for a root.
    pub id: String,
    /// The name of the user or role. It is empty for a root.
    pub name: String,
    /// The ARN of the user, role or root.
    pub arn: String,
    /// The tags of the user or role.
    pub tags: BTreeMap<String, String>,
    /// The session, if the credentials are temporary.
    pub session: Option<TokenSession>,
    /// Whether admin actions in its policies apply. They do not in a session that an IAM user or
    /// another role started, because anyone who may create access keys could start one too.
    pub may_administer: bool,
    /// Whether it may make no call of IAM, STS or the admin API, whatever its policies say. This is
    /// set for service accounts and for sessions of MinIO's AssumeRole.
    #[serde(default)]
    pub is_s3_only: bool,
}

/// What a session token says about its session.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TokenSession {
    /// The name that its caller gave a role's session.
    pub name: String,
    /// When it began.
    pub issued_ms: UnixMs,
    /// The user, if the session was started with an OpenID Connect token.
    pub web_identity: Option<WebIdentity>,
    /// Who began the first session of its chain, for logs: an ARN with its access key, or the
    /// subject of a provider's token. It is empty in legacy tokens.
    #[serde(default)]
    pub obtained_by: String,
    /// Its session tags. They take the place of the role's tags with the same keys.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tags: Vec<SessionTag>,
}

/// A tag that the session of a role got when it began. The case of its key does not matter.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the field names say it all")]
pub struct SessionTag {
    pub key: String,
    pub value: String,
    /// Whether chained role sessions inherit it.
    pub is_transitive: bool,
}

/// A user of an OpenID Connect provider.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct WebIdentity {
    /// The provider's URL without the scheme.
    pub provider: String,
    /// The claim `sub`.
    pub subject: String,
    /// The client id for which the token was made.
    pub audience: String,
    /// The token's other claims. One without values was too large to keep.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub claims: BTreeMap<String, Vec<String>>,
}

/// Formats the identity for logs.
impl std::fmt::Display for WebIdentity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "subject {} of {}", self.subject, self.provider)
    }
}

/// A policy that applies to a principal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EffectivePolicy {
    /// Where it comes from, such as `policy readonly of group staff`.
    pub origin: String,
    /// Its JSON document.
    pub document: String,
    /// The dialect in which it was stored.
    #[serde(default, skip_serializing_if = "PolicyDialect::is_aws")]
    pub dialect: PolicyDialect,
}

/// The principal behind an access key or session, and the policies that apply to it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Credential {
    /// Who has it.
    pub principal: Principal,
    /// The policies of the user and its groups, or of the role.
    pub policies: Vec<EffectivePolicy>,
    /// The session policies. If there are any, one of them must allow a request too.
    pub session_policies: Vec<EffectivePolicy>,
    /// When it expires, if it does. OM does not check that.
    pub expires_ms: Option<UnixMs>,
    /// When an access key was last recorded as used.
    pub last_used_ms: Option<UnixMs>,
    /// Identifies the rows that this was read from. Calls pass it as [`Authority::access_key`], and
    /// OM rejects them once one of the rows has changed.
    pub dependencies: String,
}

/// Reads the policies that apply to a user or role, independently of any key or session.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetPrincipal {
    /// The unique id of the user or role.
    pub id: String,
}
