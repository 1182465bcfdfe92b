//! Handlers for users and access keys.
//!
//! A gateway must verify signatures, but does not get users' secret keys. For SigV4 it gets a
//! signing key that is valid for one day, region and service. For SigV2, OM computes the signature.
//! Secrets are encrypted by `seal`, and the rows are in `state::credentials::access`.

use rpc::service::CallError;
use store::ReadView;
use wire::om::{
    FindUsers, GetSigningKey, KeyOrigin, Rejection, SIGNED_METHODS, Secret, SignV2, SignedV2,
    SigningKey, UserInfo, UserName, account_id,
};
use wire::status::{Failure, Status};
use zeroize::Zeroizing;

use super::Handle;
use crate::leader_memory::LeaderMemory;
use crate::seal;
use crate::server::Om;
use crate::state::RowsExt;
use crate::state::credentials::access;
use crate::state::iam::principal::{self, Signer, TokenOrigin};
use crate::state::iam::{account, rows};

impl Handle for FindUsers {
    async fn handle(self, om: &Om, _: &LeaderMemory) -> Result<Vec<Option<UserInfo>>, CallError> {
        om.read(|view| {
            let mut found = access::find_users(view, &self.names)?;
            for (name, found) in self.names.iter().zip(&mut found) {
                if let UserName::Principal(arn) = name
                    && let Some(member) = rows::by_arn(view, arn)?
                {
                    *found = Some(account::existing(view, &member.owner)?.into_info());
                }
            }
            Ok(found)
        })
        .await
    }
}

impl Handle for GetSigningKey {
    async fn handle(self, om: &Om, memory: &LeaderMemory) -> Result<SigningKey, CallError> {
        let (secret, signer, access_version) =
            om.secret(memory, &self.access_key, self.token).await?;
        Ok(SigningKey {
            user: signer.account.into_info(),
            key: seal::signing_key(&secret, &self.day, &self.region, &self.service),
            access_version,
            credential: signer.credential.map(Box::new),
        })
    }
}

impl Handle for SignV2 {
    async fn handle(self, om: &Om, memory: &LeaderMemory) -> Result<SignedV2, CallError> {
        let (secret, signer, access_version) =
            om.secret(memory, &self.access_key, self.token).await?;

        // The policy of a form has a single line, and no method.
        let mut for_other_methods = Vec::new();
        if let Some((method, rest)) = self.string_to_sign.split_once('\n') {
            let others = SIGNED_METHODS.into_iter().filter(|other| *other != method);
            let sign = |other| seal::sign_v2(&secret, &format!("{other}\n{rest}"));
            for_other_methods.extend(others.map(sign));
        }

        Ok(SignedV2 {
            for_other_methods,
            user: signer.account.into_info(),
            signature: seal::sign_v2(&secret, &self.string_to_sign),
            access_version,
            credential: signer.credential.map(Box::new),
        })
    }
}

impl Om {
    /// Returns the secret of an access key, who has it, and the access version at which they were
    /// read.
    async fn secret(
        &self,
        memory: &LeaderMemory,
        access_key: &str,
        token: Option<Secret>,
    ) -> Result<(Zeroizing<String>, Signer, u64), CallError> {
        let view = self.view().await?;
        let failed = |error| self.state_error(error);
        let current = view.current().map_err(|error| self.store_error(&error))?;
        // While the store is closed to clients after a recovery, only the configured root user is
        // admitted.
        let admit = |access_key: Option<&str>| {
            let is_root = |key| {
                access::get(&*view, key)
                    .is_ok_and(|(row, _)| row.origin == KeyOrigin::Configuration)
            };
            let is_admitted = !current.defaults.is_closed || access_key.is_some_and(is_root);
            is_admitted.then_some(()).ok_or(Rejection::Closed)
        };

        let (secret, signer) = if let Some(token) = token {
            let claims = self.cipher().open_token(&self.token_name(access_key), &token)?;
            admit(match &claims.origin {
                TokenOrigin::Key(access_key, _) if claims.role_ids.is_empty() => Some(access_key),
                _ => None,
            })?;
            let secret = Zeroizing::new(claims.secret.0.clone());
            let account = principal::account_of_origin(&*view, &claims.origin).map_err(failed)?;
            let read = move |view: &ReadView| principal::of_token(view, &claims);
            (Some(secret), self.read_serialized(memory, view, &account, read).await?)
        } else {
            let (row, account) = access::get(&*view, access_key).map_err(failed)?;
            admit(Some(access_key))?;
            let own_key = access_key.to_owned();
            let read = move |view: &ReadView| Ok(principal::of_key(view, &own_key)?.1);

            // An account's root user has no policies, so this read is cheap.
            let signer = match row.details.as_ref().and_then(|details| details.user_id.as_ref()) {
                Some(_) => {
                    self.read_serialized(memory, view, &account_id(&account.id.0), read).await?
                }
                None => read(&view).map_err(failed)?,
            };
            (self.cipher().open(access_key, &row), signer)
        };

        let secret = secret.ok_or_else(|| {
            Failure::new(Status::Internal, "the access key is sealed under another cluster key")
        })?;
        Ok((secret, signer, current.access_version))
    }
}
