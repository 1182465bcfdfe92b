//! The built-in key management service (KMS).
//!
//! A gateway encrypts each object with a random *data key*. These handlers encrypt ("seal") and
//! decrypt ("open") data keys with named encryption keys, whose material never leaves OM. They also
//! create, rotate, disable and list those keys. The cryptography is in `seal`, and the rows are in
//! `state::credentials::encryption_key`.

use rpc::service::CallError;
use serde_bytes::ByteBuf;
use wire::om::{
    CLUSTER_ENCRYPTION_KEY, ChangeEncryptionKey, DataKey, EncryptionKeyChange, EncryptionKeyInfo,
    ListEncryptionKeys, OpenDataKey, Rejection, SealDataKey, account_id,
};
use wire::status::{Failure, Status};

use super::Handle;
use crate::leader_memory::LeaderMemory;
use crate::server::Om;
use crate::state::credentials::encryption_key::{self, SetEncryptionKey};
use crate::state::credentials::schema::{EncryptionKeyRow, EncryptionKeyVersion};

impl Handle for SealDataKey {
    async fn handle(self, om: &Om, memory: &LeaderMemory) -> Result<ByteBuf, CallError> {
        let Self { key, data_key, .. } = &self;
        let read = || om.read(|view| encryption_key::for_sealing(view, &self));
        let row = match read().await {
            Err(CallError::Rejected(Rejection::NoSuchEncryptionKey(_)))
                if key == CLUSTER_ENCRYPTION_KEY =>
            {
                create_default_key(om, memory).await?;
                read().await?
            }
            row => row?,
        };
        seal(om, key, &row, data_key)
    }
}

/// Creates the key `aws/s3`, unless it exists.
pub(super) async fn create_default_key(om: &Om, memory: &LeaderMemory) -> Result<(), CallError> {
    let key = CLUSTER_ENCRYPTION_KEY.to_owned();
    let create = ChangeEncryptionKey { key, change: EncryptionKeyChange::Create, owner: None };
    match create.handle(om, memory).await {
        Err(CallError::Rejected(Rejection::EncryptionKeyExists(_))) => Ok(()),
        outcome => outcome,
    }
}

/// Seals a data key with the current version of an encryption key.
pub(super) fn seal(
    om: &Om,
    key: &str,
    row: &EncryptionKeyRow,
    data_key: &DataKey,
) -> Result<ByteBuf, CallError> {
    let index = row.versions.len() - 1;
    let sealed =
        om.cipher().seal_data_key(key, &row.versions[index], data_key, wire::random::array());

    // The sealed key begins with the index of the version that sealed it.
    let mut response = (index as u32).to_be_bytes().to_vec();
    response.extend(sealed.ok_or_else(wrong_cluster_key)?);
    Ok(ByteBuf::from(response))
}

impl Handle for OpenDataKey {
    async fn handle(self, om: &Om, _: &LeaderMemory) -> Result<DataKey, CallError> {
        open(om, &self, &om.read(|view| encryption_key::get(view, &self.key)).await?)
    }
}

/// Opens a data key with the version of the encryption key that sealed it.
pub(super) fn open(
    om: &Om,
    call: &OpenDataKey,
    row: &EncryptionKeyRow,
) -> Result<DataKey, CallError> {
    let malformed = || Failure::new(Status::Internal, "a sealed data key is too short");
    let (index, sealed) = call.sealed.split_first_chunk().ok_or_else(malformed)?;

    // A recovery may have changed the version's index, so fall back to trying all. This is safe
    // because the encryption is authenticated.
    let named = row.versions.get(u32::from_be_bytes(*index) as usize);
    let mut versions = named.into_iter().chain(&row.versions);
    match versions.find_map(|version| om.cipher().open_data_key(&call.key, version, sealed)) {
        Some(data_key) => Ok(data_key),
        None if row.versions.iter().all(|version| om.cipher().opens(&call.key, version)) => {
            Err(Rejection::NoSuchEncryptionKey(call.key.clone()).into())
        }
        None => Err(wrong_cluster_key().into()),
    }
}

impl Handle for ChangeEncryptionKey {
    async fn handle(self, om: &Om, _: &LeaderMemory) -> Result<(), CallError> {
        let Self { key, change, owner } = self;
        let sealed = match change {
            EncryptionKeyChange::Create | EncryptionKeyChange::Rotate => {
                om.cipher().seal_material(&key, &wire::random::array(), wire::random::array())
            }
            EncryptionKeyChange::Disable | EncryptionKeyChange::Enable => ByteBuf::new(),
        };
        om.propose(SetEncryptionKey { key, change, sealed, owner }).await
    }
}

impl Handle for ListEncryptionKeys {
    async fn handle(self, om: &Om, _: &LeaderMemory) -> Result<Vec<EncryptionKeyInfo>, CallError> {
        let rows = om.read(|view| Ok(encryption_key::list(view)?)).await?;

        let created_ms = |version: Option<&EncryptionKeyVersion>| {
            version.map_or(0, |version| version.created_ms)
        };
        let info = |(key, row): (String, EncryptionKeyRow)| EncryptionKeyInfo {
            created_ms: created_ms(row.versions.first()),
            account: row.owner.as_ref().map(|owner| account_id(&owner.0)),
            is_enabled: row.is_enabled,
            versions: row.versions.len() as u32,
            rotated_ms: created_ms(row.versions.last()),
            is_readable: row.versions.iter().all(|version| om.cipher().opens(&key, version)),
            key,
        };
        Ok(rows.into_iter().map(info).collect())
    }
}

fn wrong_cluster_key() -> Failure {
    Failure::new(Status::Internal, "the encryption key is sealed under another cluster key")
}
