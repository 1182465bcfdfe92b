//! The built-in key service: seals and opens data keys for gateways, and manages the encryption
//! keys.
//!
//! Not here: encryption of objects (gateway), sealing itself (see `seal`), rows (see
//! `state::encryption_key`).

use client::service::CallError;
use serde_bytes::ByteBuf;
use wire::om::{
    CLUSTER_ENCRYPTION_KEY, ChangeEncryptionKey, DataKey, EncryptionKeyChange, EncryptionKeyInfo,
    OpenDataKey, Rejection, SealDataKey,
};
use wire::status::{Failure, Status};

use crate::server::Om;
use crate::state::command::SetEncryptionKey;
use crate::state::encryption_key;
use crate::state::schema::{EncryptionKeyRow, EncryptionKeyVersion};

impl Om {
    pub(crate) async fn seal_data_key(&self, request: SealDataKey) -> Result<ByteBuf, CallError> {
        let SealDataKey { key, data_key } = request;
        let row = match self.encryption_key(&key).await {
            Err(CallError::Rejected(Rejection::NoSuchEncryptionKey(_)))
                if key == CLUSTER_ENCRYPTION_KEY =>
            {
                let create =
                    ChangeEncryptionKey { key: key.clone(), change: EncryptionKeyChange::Create };
                match self.change_encryption_key(create).await {
                    // Another request may have been faster.
                    Ok(()) | Err(CallError::Rejected(Rejection::EncryptionKeyExists(_))) => {}
                    Err(error) => return Err(error),
                }
                self.encryption_key(&key).await?
            }
            row => row?,
        };
        let place = row.versions.len() - 1;
        let sealed = self.sealer().seal_data_key(
            &key,
            &row.versions[place],
            &data_key,
            wire::random::array(),
        );
        let mut answer = (place as u32).to_be_bytes().to_vec();
        answer.extend(sealed.ok_or_else(foreign)?);
        Ok(ByteBuf::from(answer))
    }

    pub(crate) async fn open_data_key(&self, request: OpenDataKey) -> Result<DataKey, CallError> {
        let row = self.encryption_key(&request.key).await?;
        let version = request.sealed.split_first_chunk().and_then(|(place, sealed)| {
            Some((row.versions.get(u32::from_be_bytes(*place) as usize)?, sealed))
        });
        let unknown =
            || Failure::new(Status::Internal, "a data key was not sealed by its encryption key");
        let (version, sealed) = version.ok_or_else(unknown)?;
        Ok(self.sealer().open_data_key(&request.key, version, sealed).ok_or_else(foreign)?)
    }

    pub(crate) async fn change_encryption_key(
        &self,
        request: ChangeEncryptionKey,
    ) -> Result<(), CallError> {
        let ChangeEncryptionKey { key, change } = request;
        let sealed = match change {
            EncryptionKeyChange::Create | EncryptionKeyChange::Rotate => {
                self.sealer().seal_material(&key, &wire::random::array(), wire::random::array())
            }
            EncryptionKeyChange::Disable | EncryptionKeyChange::Enable => ByteBuf::new(),
        };
        self.propose(SetEncryptionKey { key, change, sealed }).await.map(|_| ())
    }

    pub(crate) async fn list_encryption_keys(&self) -> Result<Vec<EncryptionKeyInfo>, CallError> {
        let view = self.view().await?;
        let rows = encryption_key::list(view.as_ref()).map_err(|error| self.store_error(&error))?;
        let created_ms = |version: Option<&EncryptionKeyVersion>| {
            version.map_or(0, |version| version.created_ms)
        };
        let info = |(key, row): (String, EncryptionKeyRow)| EncryptionKeyInfo {
            created_ms: created_ms(row.versions.first()),
            is_enabled: row.is_enabled,
            versions: row.versions.len() as u32,
            rotated_ms: created_ms(row.versions.last()),
            is_readable: row.versions.iter().all(|version| self.sealer().opens(&key, version)),
            key,
        };
        Ok(rows.into_iter().map(info).collect())
    }

    async fn encryption_key(&self, name: &str) -> Result<EncryptionKeyRow, CallError> {
        let view = self.view().await?;
        encryption_key::get(view.as_ref(), name).map_err(|stop| self.stop_error(stop))
    }
}

fn foreign() -> Failure {
    Failure::new(Status::Internal, "the encryption key is sealed under another cluster key")
}
