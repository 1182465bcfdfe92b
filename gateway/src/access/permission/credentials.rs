//! Rechecks the caller's credentials during a request.
//!
//! Access keys and their policies are cached, and a key can be deleted and recreated for another
//! account. A request that was authenticated for one account must never continue as another, so
//! both checks here compare the key's current owner with the original one.

use crate::access::authentication::{
    Caller, SignedContent, VerifiedUser, authenticate, fetch_signing_key,
};
use crate::access::gateway::Gateway;
use crate::access::request::RequestContext;
use crate::protocol::error::S3Error;

/// Whether the access key still belongs to the account for which the request was authorized.
pub(super) async fn is_same_user(gateway: &Gateway, caller: &Caller) -> Result<bool, S3Error> {
    let Caller::User(VerifiedUser { key_scope: Some(scope), identity, .. }) = caller else {
        return Ok(true);
    };
    let cached = fetch_signing_key(gateway, scope).await?;
    Ok(cached.is_none_or(|cached| cached.signer.identity.user_id == identity.user_id))
}

/// Verifies the signature again after the access key or its policies have changed. Fails if the
/// key now belongs to another account.
pub(super) async fn authenticate_again(context: &RequestContext) -> Result<(), S3Error> {
    let Caller::User(user) = &context.caller else { return Ok(()) };
    if let Some(scope) = &user.key_scope {
        context.gateway.keys.forget(scope, context.caller.authority().access_version);
    }

    let signed = match &user.policy {
        Some(policy) => SignedContent::Policy(policy),
        None => SignedContent::Head(&context.parts, &context.target),
    };
    match authenticate(&context.gateway, &context.connection, signed, context.received_ms).await? {
        Caller::User(now) if now.identity.user_id == user.identity.user_id => {
            *user.signer.lock() = now.signer.into_inner();
            Ok(())
        }
        // A retry by the client is authorized as the new user.
        Caller::User(_) | Caller::Anonymous(_) | Caller::LogDelivery(_) => {
            Err(S3Error::access_key_moved())
        }
    }
}
