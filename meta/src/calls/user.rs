//! Users and access keys. Secrets stay in OM: a gateway gets only a key for one day's signatures.
//!
//! Not here: sealing (see `seal`), rows (see `state::access`).

use client::service::CallError;
use wire::om::{
    FindUsers, GetSigningKey, PutUser, RetainAccessKeys, SignV2, SignedV2, SigningKey, UserInfo,
};
use wire::status::{Failure, Status};
use zeroize::Zeroizing;

use crate::seal;
use crate::server::Om;
use crate::state::command;
use crate::state::{Current, RowsExt, Stop, access};

impl Om {
    pub(crate) async fn put_user(&self, request: PutUser) -> Result<(), CallError> {
        let view = self.view().await?;
        match access::get(view.as_ref(), &request.access_key) {
            Ok((row, user)) => {
                let secret = self.sealer().open(&request.access_key, &row);
                // The configured users are sent again at every start. If nothing has changed, the
                // version stays the same.
                let is_same_key =
                    secret.as_deref() == Some(&request.secret.0) && row.origin == request.origin;
                if user.into_info() == request.user && is_same_key {
                    return Ok(());
                }
            }
            Err(Stop::Reject(_)) => {}
            Err(stop) => return Err(self.stop_error(stop)),
        }
        drop(view);
        let nonce = wire::random::array();
        let sealed = self.sealer().seal(&request.access_key, &request.secret.0, &nonce);
        let PutUser { user, access_key, origin, secret: _ } = request;
        let command = command::PutUser { user, access_key, nonce, sealed, origin };
        // This must work on a full disk, so that users can still sign in and delete.
        self.propose_freeing(command).await.map(|_| ())
    }

    pub(crate) async fn retain_access_keys(
        &self,
        request: RetainAccessKeys,
    ) -> Result<(), CallError> {
        loop {
            let view = self.view().await?;
            let others = access::others(view.as_ref(), &request.access_keys);
            if others.map_err(|error| self.store_error(&error))?.is_empty() {
                return Ok(());
            }
            drop(view);
            let access_keys = request.access_keys.clone();
            self.propose_freeing(command::RetainAccessKeys { access_keys }).await?;
        }
    }

    /// Returns the secret of an access key, its user, and the access version at which they were
    /// read.
    async fn secret(
        &self,
        access_key: &str,
    ) -> Result<(Zeroizing<String>, UserInfo, u64), CallError> {
        let view = self.view().await?;
        let (row, user) =
            access::get(view.as_ref(), access_key).map_err(|stop| self.stop_error(stop))?;
        let Current { access_version, .. } =
            view.current().map_err(|error| self.store_error(&error))?;
        let secret = self.sealer().open(access_key, &row).ok_or_else(|| {
            Failure::new(Status::Internal, "the access key is sealed under another cluster key")
        })?;
        Ok((secret, user.into_info(), access_version))
    }

    pub(crate) async fn signing_key(
        &self,
        request: GetSigningKey,
    ) -> Result<SigningKey, CallError> {
        let (secret, user, access_version) = self.secret(&request.access_key).await?;
        let key = seal::signing_key(&secret, &request.day, &request.region, &request.service);
        Ok(SigningKey { user, key, access_version })
    }

    pub(crate) async fn find_users(
        &self,
        request: FindUsers,
    ) -> Result<Vec<Option<UserInfo>>, CallError> {
        let view = self.view().await?;
        access::find_users(view.as_ref(), &request.names).map_err(|error| self.store_error(&error))
    }

    pub(crate) async fn sign_v2(&self, request: SignV2) -> Result<SignedV2, CallError> {
        let (secret, user, access_version) = self.secret(&request.access_key).await?;
        Ok(SignedV2 {
            user,
            signature: seal::sign_v2(&secret, &request.string_to_sign),
            access_version,
        })
    }
}
