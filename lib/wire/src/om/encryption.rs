//! Server-side encryption: the metadata of an encrypted object, and OM's key management calls.
//!
//! This is envelope encryption. The gateway encrypts each object with a random *data key*. The data
//! key is stored *sealed*, that is, encrypted with a second key: either the client's own (SSE-C) or
//! an *encryption key* that OM manages (SSE-S3, SSE-KMS). Encryption keys never leave OM, so
//! gateways call OM to seal and open data keys.
//!
//! [`crate::om::segments`] describes the layout of the encrypted bytes.

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::UserId;
use crate::clock::UnixMs;

/// The name of the encryption key for SSE-S3, which is created on first use. Names that operators
/// choose have no slash, so they cannot collide with it.
pub const CLUSTER_ENCRYPTION_KEY: &str = "aws/s3";

/// Returns the name of the encryption key that a client's key id means. Besides the name itself,
/// that can be `alias/NAME`, AWS's `arn:aws:kms:REGION:ACCOUNT:key/NAME` or `...:alias/NAME`, or
/// MinIO's `arn:aws:kms:NAME`. Names are unique in a store, so region and account are ignored.
pub fn encryption_key_name(id: &str) -> &str {
    let mut parts = id.splitn(6, ':');
    let resource = match std::array::from_fn(|_| parts.next()) {
        [Some("arn"), _, Some("kms"), Some(name), None, None] => name,
        [Some("arn"), _, Some("kms"), _, _, Some(resource)] => {
            resource.strip_prefix("key/").unwrap_or(resource)
        }
        _ => id,
    };
    resource.strip_prefix("alias/").unwrap_or(resource)
}

/// The AES-256 key that encrypts an object's data.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct DataKey(#[serde(with = "serde_bytes")] pub [u8; 32]);

impl std::fmt::Debug for DataKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("***")
    }
}

/// Who can decrypt the data key of an object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DataKeyCustodian {
    /// Whoever has the key that the client sent (SSE-C). That key is not stored.
    #[serde(rename = "c")]
    Customer,
    /// The cluster (SSE-S3), by the key [`CLUSTER_ENCRYPTION_KEY`].
    #[serde(rename = "s")]
    Cluster,
    /// The cluster, by an encryption key that the client or the bucket named (SSE-KMS).
    #[serde(rename = "k")]
    Named {
        /// The name of the key.
        key: String,
        /// Whether an S3 Bucket Key was requested. It has no effect, but is reported back to
        /// clients.
        has_bucket_key: bool,
    },
}

/// How an object is encrypted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Encryption {
    /// Who can open the data key.
    pub holder: DataKeyCustodian,
    /// The sealed data key.
    pub sealed: ByteBuf,
}

/// Seals a data key by the current version of an encryption key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealDataKey {
    /// The name of the encryption key.
    pub key: String,
    /// The data key.
    pub data_key: DataKey,
    /// The owner of the object's bucket. Keys of other accounts are treated as nonexistent. `None`
    /// for [`CLUSTER_ENCRYPTION_KEY`].
    pub bucket_owner: Option<UserId>,
}

/// Opens a data key that [`SealDataKey`] has sealed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenDataKey {
    /// The name of the encryption key.
    pub key: String,
    /// The sealed data key.
    pub sealed: ByteBuf,
}

/// Creates or changes an encryption key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the field names say it all")]
pub struct ChangeEncryptionKey {
    pub key: String,
    pub change: EncryptionKeyChange,
    /// The account that a new key belongs to. Without one, all accounts share it.
    pub owner: Option<UserId>,
}

/// See [`ChangeEncryptionKey`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum EncryptionKeyChange {
    /// Creates it.
    Create,
    /// Adds a version, which seals new data keys. Earlier versions still open theirs.
    Rotate,
    /// Refuses to use it, also for reading.
    Disable,
    /// Allows its use again.
    Enable,
}

/// Lists all encryption keys by name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ListEncryptionKeys {}

/// An encryption key, without its material.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct EncryptionKeyInfo {
    /// Its name.
    pub key: String,
    /// The twelve-digit id of the account in whose buckets it encrypts. `aws/s3` and legacy
    /// keys have none, and encrypt in all buckets.
    pub account: Option<String>,
    /// When it was created.
    pub created_ms: UnixMs,
    /// Whether it can be used.
    pub is_enabled: bool,
    /// The number of its versions.
    pub versions: u32,
    /// When the latest version was added.
    pub rotated_ms: UnixMs,
    /// Whether it is sealed under this cluster's key. Otherwise the objects that it encrypts cannot
    /// be read.
    pub is_readable: bool,
}
