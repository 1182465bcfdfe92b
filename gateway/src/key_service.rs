//! The services that wrap and unwrap data keys. OM has a built-in one, and an external one can
//! manage the named keys (SSE-KMS).

use std::fmt;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use rpc::service::CallError;
use rpc::session::Session;
use serde_bytes::ByteBuf;
use wire::om::{CLUSTER_ENCRYPTION_KEY, DataKey, OpenDataKey, SealDataKey, UserId};

/// Seals and opens data keys by named encryption keys, whose material it never exposes.
/// # Errors
///
/// Methods return a rejection if the client can correct the problem, and an internal failure if
/// only an operator can.
pub trait KeyService: fmt::Debug + Send + Sync {
    /// Seals a data key.
    fn seal<'a>(
        &'a self,
        key: &'a str,
        data_key: &'a DataKey,
    ) -> BoxFuture<'a, Result<ByteBuf, CallError>>;

    /// Opens a data key that was sealed by the same encryption key.
    fn open<'a>(
        &'a self,
        key: &'a str,
        sealed: &'a ByteBuf,
    ) -> BoxFuture<'a, Result<DataKey, CallError>>;

    /// Whether this service has sealed a data key, and not OM.
    fn has_sealed(&self, sealed: &[u8]) -> bool;
}

/// All encryption keys: that of the cluster with OM, and those with names there or in another
/// service.
pub(crate) struct EncryptionKeys {
    om: Arc<Session>,
    named: Option<Arc<dyn KeyService>>,
}

impl EncryptionKeys {
    pub(crate) fn new(om: Arc<Session>, named: Option<Arc<dyn KeyService>>) -> Self {
        Self { om, named }
    }

    /// See [`SealDataKey`]. Another service knows no accounts.
    pub(crate) async fn seal(
        &self,
        key: &str,
        data_key: &DataKey,
        bucket_owner: Option<UserId>,
    ) -> Result<ByteBuf, CallError> {
        match &self.named {
            Some(service) if key != CLUSTER_ENCRYPTION_KEY => service.seal(key, data_key).await,
            _ => {
                self.om
                    .call(SealDataKey {
                        key: key.to_owned(),
                        data_key: data_key.clone(),
                        bucket_owner,
                    })
                    .await
            }
        }
    }

    pub(crate) async fn open(&self, key: &str, sealed: &ByteBuf) -> Result<DataKey, CallError> {
        match &self.named {
            Some(service) if service.has_sealed(sealed) => service.open(key, sealed).await,
            _ => self.om.call(OpenDataKey { key: key.to_owned(), sealed: sealed.clone() }).await,
        }
    }
}
