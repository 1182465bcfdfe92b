//! Users and access keys.
//!
//! Secrets never leave OM. A gateway only gets keys that verify signatures of one day, region and
//! service.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A canonical user id, as in `<Owner><ID>`.
#[derive(
    Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
)]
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

/// A string that never appears in logs.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Secret(pub String);

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("***")
    }
}

/// The caller's access key, for calls that are not about a bucket. A
/// [`BucketRef`](super::BucketRef) has the same fields.
///
/// The default has no access key. It is used for anonymous requests and for what a server does by
/// itself.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct Authority {
    /// The access key that signed the request. It is empty for anonymous requests.
    pub access_key: String,
    /// The version of the users and keys with which the gateway checked the signature. OM refuses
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

/// Creates or replaces a user and its access key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutUser {
    /// The user.
    pub user: UserInfo,
    /// The access key id.
    pub access_key: String,
    /// The secret. OM stores it encrypted with the cluster key.
    pub secret: Secret,
    /// Who creates the access key.
    #[serde(default)]
    pub origin: KeyOrigin,
}

/// Deletes the access keys that came from the configuration and are no longer in it. Other keys
/// stay.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetainAccessKeys {
    /// The access keys in the configuration.
    pub access_keys: Vec<String>,
}

/// Asks for the SigV4 signing key of an access key, day, region and service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetSigningKey {
    /// The access key id.
    pub access_key: String,
    /// The day as `YYYYMMDD`.
    pub day: String,
    /// The region of the credential scope.
    pub region: String,
    /// The service of the credential scope, which is `s3`.
    pub service: String,
}

/// The answer to [`GetSigningKey`].
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SigningKey {
    /// The user of the access key.
    pub user: UserInfo,
    /// The signing key.
    pub key: [u8; 32],
    /// See [`Authority::access_version`].
    pub access_version: u64,
}

impl std::fmt::Debug for SigningKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "SigningKey({}, ***)", self.user.id.0)
    }
}

/// Asks for the HMAC-SHA1 of a SigV2 string to sign. Old clients use it for presigned URLs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignV2 {
    /// The access key id.
    pub access_key: String,
    /// The string to sign.
    pub string_to_sign: String,
}

/// The answer to [`SignV2`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignedV2 {
    /// The user of the access key.
    pub user: UserInfo,
    /// The signature.
    pub signature: [u8; 20],
    /// See [`Authority::access_version`].
    pub access_version: u64,
}

/// Names a user.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum UserName {
    /// By the canonical id.
    Id(UserId),
    /// By the e-mail address.
    Email(String),
    /// By the display name, if no other user has the same one.
    DisplayName(String),
}

/// Looks users up. The answer has one entry for each name, which is None if there is no such user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FindUsers {
    /// The names.
    pub names: Vec<UserName>,
}
