//! Finds what is damaged, and names the keys that are affected.
//!
//! * Keys with data that no datanode can provide. SCM knows the blocks, and OM knows their keys.
//! * Keys with data that some of their datanodes cannot provide. They are at risk until repair has
//!   replaced it.
//! * Rows of OM that cannot be read. If no other replica has them, the only remedy is to delete the
//!   key.
//!
//! Not here: repair (`scm`).

use std::collections::BTreeSet;

use admin_api::{Damage, GetDamage, KeyList, KeyRef};
use wire::operator::{
    DamageScope, DeleteDamagedKey, ListDamagedRows, ListKeysOfBlocks, ListUnreadableBlocks,
    PAGE_MAX,
};

use crate::api::AdminContext;
use crate::error::ApiResult;
use crate::routes::Route;

/// Maximum number of keys that are named.
const KEYS_MAX: usize = 10_000;

pub(crate) fn routes() -> Vec<Route> {
    vec![Route::new(get), Route::new(AdminContext::om::<DeleteDamagedKey>)]
}

async fn get(context: &AdminContext, _: GetDamage) -> ApiResult<Damage> {
    find(context, KEYS_MAX).await
}

/// Returns what is known to be damaged. See [`keys`] for `enough`.
pub(crate) async fn find(context: &AdminContext, enough: usize) -> ApiResult<Damage> {
    let rows = context.om(ListDamagedRows { max: PAGE_MAX }).await?;
    let unreadable = keys(context, DamageScope::AllReplicas, enough).await?;
    let mut at_risk = keys(context, DamageScope::SomeReplicas, enough).await?;
    at_risk.keys.retain(|key| unreadable.keys.binary_search(key).is_err());
    at_risk.truncate(enough);
    Ok(Damage {
        unreadable_keys: unreadable.keys,
        has_more_keys: unreadable.has_more,
        rows,
        at_risk,
    })
}

/// Returns the keys of unreadable blocks. The search ends after the page that brings their number
/// to `enough`.
pub(crate) async fn keys(
    context: &AdminContext,
    scope: DamageScope,
    enough: usize,
) -> ApiResult<KeyList> {
    let mut keys = BTreeSet::new();
    let mut after = None;
    let mut has_more_keys = false;
    loop {
        let blocks = context.scm(ListUnreadableBlocks { after, max: PAGE_MAX, scope }).await?;
        let is_last = blocks.len() < PAGE_MAX as usize;
        after = blocks.last().copied();
        if !blocks.is_empty() {
            let named = context.om(ListKeysOfBlocks { blocks }).await?;
            keys.extend(
                named.into_iter().map(|named| KeyRef { bucket: named.bucket, key: named.key }),
            );
        }

        if is_last || keys.len() >= enough {
            has_more_keys |= !is_last;
            break;
        }
    }
    Ok(KeyList { keys: keys.into_iter().collect(), has_more: has_more_keys })
}
