//! Lists the buckets that are inconsistent with group 0 after an OM group was restored.
//!
//! Each OM group is restored from its own backup, so the groups can end up at different points in
//! time. Group 0 holds the accounts, the encryption keys and the directory of bucket names. So a
//! bucket in another group may refer to an account or an encryption key that no longer exists. It
//! may also have been renamed, because a newer bucket has taken its name (see `directory`).
//! Operators review this list before they confirm that the restored state is the one to keep.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use rpc::service::{CallError, call_om};
use store::ReadView;
use wire::om::{
    CLUSTER_ENCRYPTION_KEY, ENCRYPTION, FindUsers, ListEncryptionKeys, UserId, UserName,
};

use crate::server::Om;
use crate::state::buckets::bucket_config;
use crate::state::buckets::schema::{BUCKET, BucketRow, bucket_of_row_key};
use crate::state::encoding::decode;
use crate::state::{RowsExt, StateError};

/// Maximum number of buckets that a group describes.
const DESCRIBED_MAX: usize = 100;
/// Number of accounts that one call asks for.
const ACCOUNTS_PER_CALL: usize = 100;

/// The buckets of a group, as `volume/name`, by what they need from group 0.
#[derive(Default)]
struct BucketNeeds {
    renamed: Vec<String>,
    by_account: BTreeMap<String, Vec<String>>,
    by_key: BTreeMap<String, Vec<String>>,
}

/// Describes this group's buckets that were renamed, or lack their account or their default key.
pub(super) async fn describe(om: &Om) -> Result<Vec<String>, CallError> {
    let BucketNeeds { renamed, by_account, by_key } = om.read(|view| read(om, view)).await?;
    let mut lines = Vec::new();
    let mut add = |buckets: &[String], what: &str| {
        lines.extend(buckets.iter().map(|bucket| format!("{bucket} {what}")));
    };
    add(&renamed, "was renamed and blocked, because a newer bucket has its name");

    // The buckets of group 0 are rolled back together with the accounts and keys.
    if let Some(first) = &om.config().first_group {
        for accounts in Vec::from_iter(&by_account).chunks(ACCOUNTS_PER_CALL) {
            let names = accounts.iter().map(|it| UserName::Id(UserId(it.0.clone()))).collect();
            let found = call_om(&**first, FindUsers { names }).await?;
            for ((id, buckets), _) in accounts.iter().zip(found).filter(|it| it.1.is_none()) {
                add(buckets, &format!("belongs to the account {id}, which does not exist"));
            }
        }

        let keys = call_om(&**first, ListEncryptionKeys {}).await?;
        let keys = BTreeSet::from_iter(keys.into_iter().map(|info| info.key));
        for (key, buckets) in by_key.iter().filter(|it| !keys.contains(it.0)) {
            add(buckets, &format!("has the default encryption key {key}, which does not exist"));
        }
    }

    if lines.len() > DESCRIBED_MAX {
        let more = lines.drain(DESCRIBED_MAX..).count();
        lines.push(format!("and {more} more"));
    }
    Ok(lines)
}

fn read(om: &Om, view: &ReadView) -> Result<BucketNeeds, StateError> {
    let mut needs = BucketNeeds::default();
    view.scan_readable(BUCKET, &[], None, &mut |row_key, value| {
        let row: BucketRow = decode(BUCKET, row_key, value)?;
        let is_own = row.id.group() == om.config().group && row.source.is_none();
        if let Some((volume, name)) = bucket_of_row_key(row_key).filter(|_| is_own) {
            let path = format!("{volume}/{name}");
            if name.as_str().starts_with("recovered-") && row.settings.is_blocked() {
                needs.renamed.push(path.clone());
            }
            // Status reports a damaged document.
            let document = bucket_config::get(view, row.id, &ENCRYPTION).ok().flatten();
            if let Some(key) = document.as_ref().and_then(|it| default_key(it)) {
                needs.by_key.entry(key.to_owned()).or_default().push(path.clone());
            }
            needs.by_account.entry(row.owner.id.0).or_default().push(path);
        }
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(needs)
}

/// Returns the key in a bucket's encryption document, which gateways store in a canonical form.
fn default_key(document: &[u8]) -> Option<&str> {
    let document = str::from_utf8(document).ok().filter(|it| it.contains("<SSEAlgorithm>"))?;
    match document.split_once("<KMSMasterKeyID>") {
        Some((_, rest)) => rest.split('<').next().map(wire::om::encryption_key_name),
        None => Some(CLUSTER_ENCRYPTION_KEY),
    }
}
