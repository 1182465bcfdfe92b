//! The `access` table, which stores accounts, access keys, encryption keys and IAM entities.
//!
//! The encoding is a stable format. See `state::schema` for the rules.

use crate::iam_limits::IamLimits;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use store::Table;
use wire::clock::UnixMs;
use wire::om::{AccountQuota, EntityCounts, KeyOrigin, UserId, UserInfo};

/// kind, 0, name -> [`UserRow`] | [`AccessKeyRow`] | [`EncryptionKeyRow`] | [`AccountRow`] |
/// `EntityRow` | [`IdRow`] | a time | nothing.
pub(crate) const ACCESS: Table = Table::new(20, "access");

/// Which access key is root's, and its history. The fields are those of [`wire::om::RootKey`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RootKeyRow {
    pub(crate) access_key: String,
    pub(crate) generation: u64,
    pub(crate) former: Vec<String>,
}

/// The names of an account: the fields of [`UserInfo`], then its own.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct UserRow {
    pub(crate) id: UserId,
    pub(crate) display_name: String,
    pub(crate) email: Option<String>,
    /// The access version of its last change.
    #[serde(default)]
    pub(crate) access_version: u64,
}

impl UserRow {
    pub(crate) fn new(user: UserInfo, access_version: u64) -> Self {
        Self { id: user.id, display_name: user.display_name, email: user.email, access_version }
    }

    pub(crate) fn into_info(self) -> UserInfo {
        UserInfo { id: self.id, display_name: self.display_name, email: self.email }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AccessKeyRow {
    pub(crate) user: UserId,
    /// Chosen at random before the command is logged.
    #[serde(with = "serde_bytes")]
    pub(crate) nonce: [u8; 12],
    /// The secret, encrypted under the cluster key.
    pub(crate) sealed: ByteBuf,
    #[serde(default)]
    pub(crate) origin: KeyOrigin,
    /// The access version of its last change.
    #[serde(default)]
    pub(crate) access_version: u64,
    /// `None` for a key from the configuration, whose encoding then matches that of older releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) details: Option<KeyDetails>,
}

/// See [`AccessKeyRow::details`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeyDetails {
    /// The unique id of its IAM user. None if it is a key of the account's root.
    pub(crate) user_id: Option<String>,
    pub(crate) is_active: bool,
    pub(crate) created_ms: UnixMs,
    pub(crate) expires_ms: Option<UnixMs>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) service_account: Option<wire::om::ServiceAccount>,
}

/// The settings of an account.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AccountRow {
    pub(crate) is_suspended: bool,
    pub(crate) quota: AccountQuota,
    /// The access keys of the account's root that were created through the API.
    pub(crate) root_keys: Vec<String>,
    pub(crate) entities: EntityCounts,
    /// The access version of the last change of its entities that the leader has checked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) edited_version: Option<u64>,
    /// Only a change that sets `edited_version` widens them, so no field before this is omitted.
    #[serde(default, skip_serializing_if = "IamLimits::is_aws")]
    pub(crate) limits: IamLimits,
}

/// The row of an entity's unique id, or of an account's twelve-digit id. Calls read it, so it is
/// small.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct IdRow {
    /// The access version of the last change that invalidates cached credentials.
    pub(crate) access_version: u64,
    /// The row key of the entity. None for an account.
    pub(crate) entity: Option<ByteBuf>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EncryptionKeyRow {
    pub(crate) is_enabled: bool,
    /// Its versions, the oldest first. There is at least one.
    pub(crate) versions: Vec<EncryptionKeyVersion>,
    /// The account in whose buckets it encrypts. Without one, all accounts share it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) owner: Option<UserId>,
}

/// See [`EncryptionKeyRow::versions`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EncryptionKeyVersion {
    pub(crate) created_ms: UnixMs,
    /// Its material, encrypted under the cluster key.
    pub(crate) sealed: ByteBuf,
}

/// Row key of a user or an access key.
pub(crate) fn access_row_key(kind: &str, name: &str) -> Vec<u8> {
    [kind.as_bytes(), &[0], name.as_bytes()].concat()
}

/// Kinds of rows in `access`.
pub(crate) const ACCESS_USER: &str = "user";
/// See [`ACCESS_USER`].
pub(crate) const ACCESS_KEY: &str = "key";
/// See [`ACCESS_USER`].
pub(crate) const ACCESS_ENCRYPTION_KEY: &str = "encryption";
/// See [`ACCESS_USER`].
pub(crate) const ACCESS_ACCOUNT: &str = "account";
/// See [`ACCESS_USER`].
pub(crate) const ACCESS_ENTITY: &str = "entity";
/// See [`ACCESS_USER`].
pub(crate) const ACCESS_ID: &str = "id";
/// See [`ACCESS_USER`].
pub(crate) const ACCESS_LINK: &str = "link";
/// See [`ACCESS_USER`].
pub(crate) const ACCESS_USED: &str = "used";
/// The user or role that had a name when the store reached feature level 5, and no longer has it.
pub(crate) const ACCESS_FORMER: &str = "former";
