//! Decides whether the author of notification rules may still list the keys that their events name.
//!
//! The question is that of a listing from the address at which the rules were set. It names the user
//! or role and no access key, so events go on when a key is replaced or a session ends.
//!
//! Not here: the check when rules are set (`bucket::config::subscriptions`).

use std::sync::Weak;

use auth::{
    AccessQuery, AccessRules, AccessVerdict, Action, ListingArguments, RequestProperties,
    Requester, SignatureInfo, SignatureScheme,
};
use client::service::CallError;
use delivery::{ListingAccess, ListingQuestion};
use futures_util::future::BoxFuture;
use wire::om::{GetPrincipal, IamErrorKind, Rejection, UserInfo};
use wire::status::{Failure, Status};

use crate::access::gateway::Gateway;

/// The gateway's authorizer, as delivery sees it.
pub(crate) struct RuleAuthorAccess(pub(crate) Weak<Gateway>);

impl ListingAccess for RuleAuthorAccess {
    fn may_list<'a>(
        &'a self,
        question: ListingQuestion<'a>,
    ) -> BoxFuture<'a, Result<bool, CallError>> {
        Box::pin(async move {
            let gone = || Failure::new(Status::NotReady, "the gateway is stopping");
            may_list(&*self.0.upgrade().ok_or_else(gone)?, question).await
        })
    }
}

async fn may_list(gateway: &Gateway, question: ListingQuestion<'_>) -> Result<bool, CallError> {
    let ListingQuestion { author, bucket: (name, id), owner, prefixes } = question;

    // Find the policies of the author.
    let mut credential = None;
    if let Some(id) = author.id.clone() {
        let mut found = match gateway.session.call(GetPrincipal { id }).await {
            Err(CallError::Rejected(Rejection::Iam(IamErrorKind::NoSuchEntity, _))) => {
                return Ok(false);
            }
            found => found?,
        };
        found.principal.session.clone_from(&author.session);
        credential = Some(found);
    }
    let account = UserInfo { id: author.account.clone(), display_name: String::new(), email: None };
    let signer = gateway.signers.of("", account, credential, 0).await;

    // The last events outlive their bucket and its owner. Then only the author's policies count.
    let info = match gateway.fetch_bucket_info(name).await {
        Err(CallError::Rejected(Rejection::NoSuchBucket)) => None,
        info => Some(info?).filter(|info| (info.id, &info.owner.id) == (id, owner)),
    };
    let of_bucket = match &info {
        Some(info) => Some(gateway.rules(info).await?),
        None => None,
    };
    let rules = of_bucket.as_ref().map(|rules| rules.of_owner(&owner.0)).unwrap_or_default();
    let rules =
        AccessRules { owner: Some(&owner.0), permissions: Some(&signer.permissions), ..rules };

    let now_ms = wire::clock::now_ms();
    let signature = SignatureInfo { scheme: SignatureScheme::HeaderV4, signed_ms: Some(now_ms) };
    for prefix in prefixes {
        let conditions = RequestProperties {
            address: author.address,
            time_ms: now_ms,
            is_secure: author.is_secure,
            signature: Some(signature),
            payload: None,
            referer: None,
            user_agent: None,
            region: Some(&gateway.config.region),
            head: None,
        };
        let query = AccessQuery {
            bucket: Some(name.as_str()),
            listing: ListingArguments { prefix: Some(prefix), ..ListingArguments::default() },
            ..AccessQuery::of_service(
                Requester::User(&signer.identity),
                Action::ListBucket,
                conditions,
            )
        };
        if !matches!(auth::authorize(&query, &rules), AccessVerdict::Allowed(_)) {
            return Ok(false);
        }
        tokio::task::yield_now().await;
    }
    Ok(true)
}
