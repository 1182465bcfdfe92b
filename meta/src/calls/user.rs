//! Users and access keys. Secrets stay in OM: a gateway gets only a key for one day's signatures.
//!
//! Not here: sealing (see `seal`), rows (see `state::access`).

use client::service::CallError;
use wire::om::{
    FindUsers, GetSigningKey, PutUser, RetainAccessKeys, SignV2, SignedV2, SigningKey, UserInfo,
};
use wire::status::{Failure, Status};
use zeroize::Zeroizing;

use super::Handle;
use crate::leader_memory::LeaderMemory;
use crate::seal;
use crate::server::Om;
use crate::state::command;
use crate::state::{ClusterSettings, RowsExt, StateError, access};

impl Handle for PutUser {
    async fn handle(self, om: &Om, _: &LeaderMemory) -> Result<(), CallError> {
        let view = om.view().await?;
        match access::get(view.as_ref(), &self.access_key) {
            Ok((row, user)) => {
                let secret = om.sealer().open(&self.access_key, &row);
                // The configured users are sent again at every start. If nothing has changed, the
                // version stays the same.
                let is_same_key =
                    secret.as_deref() == Some(&self.secret.0) && row.origin == self.origin;
                if user.into_info() == self.user && is_same_key {
                    return Ok(());
                }
            }
            Err(StateError::Reject(_)) => {}
            Err(error) => return Err(om.state_error(error)),
        }
        drop(view);

        let nonce = wire::random::array();
        let sealed = om.sealer().seal(&self.access_key, &self.secret.0, &nonce);
        let Self { user, access_key, origin, secret: _ } = self;
        let command = command::PutUser { user, access_key, nonce, sealed, origin };
        om.propose(command).await
    }
}

impl Handle for RetainAccessKeys {
    async fn handle(self, om: &Om, _: &LeaderMemory) -> Result<(), CallError> {
        while !om.read(|view| Ok(access::unlisted_keys(view, &self.access_keys)?)).await?.is_empty()
        {
            om.propose(command::RetainAccessKeys { access_keys: self.access_keys.clone() }).await?;
        }
        Ok(())
    }
}

impl Handle for FindUsers {
    async fn handle(self, om: &Om, _: &LeaderMemory) -> Result<Vec<Option<UserInfo>>, CallError> {
        om.read(|view| Ok(access::find_users(view, &self.names)?)).await
    }
}

impl Handle for GetSigningKey {
    async fn handle(self, om: &Om, _: &LeaderMemory) -> Result<SigningKey, CallError> {
        let (secret, user, access_version) = om.secret(&self.access_key).await?;
        let key = seal::signing_key(&secret, &self.day, &self.region, &self.service);
        Ok(SigningKey { user, key, access_version })
    }
}

impl Handle for SignV2 {
    async fn handle(self, om: &Om, _: &LeaderMemory) -> Result<SignedV2, CallError> {
        let (secret, user, access_version) = om.secret(&self.access_key).await?;
        Ok(SignedV2 {
            user,
            signature: seal::sign_v2(&secret, &self.string_to_sign),
            access_version,
        })
    }
}

impl Om {
    /// Returns the secret of an access key, its user, and the access version at which they were
    /// read.
    async fn secret(
        &self,
        access_key: &str,
    ) -> Result<(Zeroizing<String>, UserInfo, u64), CallError> {
        let ((row, user), ClusterSettings { access_version, .. }) =
            self.read(|view| Ok((access::get(view, access_key)?, view.current()?))).await?;
        let secret = self.sealer().open(access_key, &row).ok_or_else(|| {
            Failure::new(Status::Internal, "the access key is sealed under another cluster key")
        })?;
        Ok((secret, user.into_info(), access_version))
    }
}
