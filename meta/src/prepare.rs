//! What the leader does with a write before it is logged: it refuses invalid requests and chooses
//! the lease for a loan.
//!
//! The checks here (lengths, counts) do not depend on the state. They keep oversized commands out
//! of the log. Apply makes all checks that depend on the state, because the state may change before
//! the command is applied.
//!
//! Not here: rejections that depend on rows (see `state`).

use std::collections::BTreeSet;

use consensus::{ReadView, StoreError};
use wire::block::Replication;
use wire::ids::{ContainerId, DatanodeId, LeaseId};
use wire::limits::{
    BUCKET_DOCUMENT_BYTES_MAX, COMMIT_BLOCKS_MAX, LIST_ENTRIES_MAX, LOAN_IDS_MAX, PARTS_MAX,
};
use wire::om::{
    DELETE_KEYS_PER_COMMAND, EncryptionKeyChange, LAYOUT_PAGE_ENTRIES_MAX, OmRequest, Rejection,
};

use crate::state::RowsExt;
use crate::state::schema::{LEASE, LeaseRow};

/// Maximum length of user ids, access keys, secrets and locations, in bytes.
const NAME_BYTES_MAX: usize = 1024;
/// Maximum length of the name of an encryption key, in bytes.
const ENCRYPTION_KEY_NAME_BYTES_MAX: usize = 64;
/// Maximum number of containers or datanodes in one request. A gateway remembers only a few that
/// failed.
const AVOID_MAX: usize = 256;
/// Maximum number of leases that are read. OM holds only a few.
const LEASES_SEEN_MAX: usize = 4096;

/// Refuses requests that no state would accept, and limits page sizes.
pub(crate) fn validate(request: &mut OmRequest) -> Result<(), Rejection> {
    match request {
        OmRequest::ListKeys(list) => list.max = list.max.min(LIST_ENTRIES_MAX),
        OmRequest::ListBuckets(list) => list.max = list.max.min(10 * LIST_ENTRIES_MAX),
        OmRequest::ListVersions(list) => list.max = list.max.min(LIST_ENTRIES_MAX),
        OmRequest::ListUploads(list) => list.max = list.max.min(LIST_ENTRIES_MAX),
        OmRequest::ListParts(list) => list.max = list.max.min(LIST_ENTRIES_MAX),
        OmRequest::TakeLoan(take) => {
            at_most(take.avoid.len(), AVOID_MAX, "containers to avoid")?;
            at_most(take.avoid_datanodes.len(), AVOID_MAX, "datanodes to avoid")?;
        }
        OmRequest::DegradeBlocks(degrade) => {
            at_most(degrade.acknowledged.len(), AVOID_MAX, "datanodes that acknowledged")?;
            at_most(degrade.failed.len(), AVOID_MAX, "datanodes that failed")?;
        }
        OmRequest::RefreshLocations(refresh) => {
            at_most(refresh.containers.len(), LAYOUT_PAGE_ENTRIES_MAX, "containers to locate")?;
        }
        OmRequest::RenewTokens(renew) => {
            at_most(renew.blocks.len(), LAYOUT_PAGE_ENTRIES_MAX, "tokens to renew")?;
        }
        OmRequest::ReleaseBlocks(release) => {
            at_most(release.blocks.len(), usize::from(LOAN_IDS_MAX), "blocks in one release")?;
        }
        OmRequest::CommitKey(commit) => {
            at_most(commit.blocks.len(), COMMIT_BLOCKS_MAX, "blocks in one commit")?;
        }
        OmRequest::CommitPart(commit) => {
            at_most(commit.blocks.len(), COMMIT_BLOCKS_MAX, "blocks in one commit")?;
        }
        OmRequest::DeleteKeys(delete) => {
            at_most(delete.keys.len(), DELETE_KEYS_PER_COMMAND, "keys in one command")?;
        }
        OmRequest::PutBucketConfig(put) => {
            at_most(put.document.len(), BUCKET_DOCUMENT_BYTES_MAX, "bytes in one document")?;
        }
        OmRequest::CompleteUpload(complete) => {
            at_most(complete.parts.len(), PARTS_MAX as usize, "parts")?;
        }
        OmRequest::PutUser(put) => {
            at_most(put.user.id.0.len(), NAME_BYTES_MAX, "bytes in a user id")?;
            at_most(put.access_key.len(), NAME_BYTES_MAX, "bytes in an access key")?;
            at_most(put.secret.0.len(), NAME_BYTES_MAX, "bytes in a secret")?;
        }
        OmRequest::SealDataKey(seal) => {
            at_most(seal.key.len(), NAME_BYTES_MAX, "bytes in a key's name")?
        }
        OmRequest::OpenDataKey(open) => {
            at_most(open.key.len(), NAME_BYTES_MAX, "bytes in a key's name")?
        }
        OmRequest::ChangeEncryptionKey(request) => {
            let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
            let is_name = (1..=ENCRYPTION_KEY_NAME_BYTES_MAX).contains(&request.key.len())
                && request.key.bytes().all(is_plain);
            if request.change == EncryptionKeyChange::Create && !is_name {
                return Err(Rejection::Invalid(format!(
                    "the name of an encryption key has 1 to {ENCRYPTION_KEY_NAME_BYTES_MAX} \
                     letters, digits, hyphens, dots and underscores"
                )));
            }
            at_most(request.key.len(), NAME_BYTES_MAX, "bytes in a key's name")?;
        }
        OmRequest::CreateVolume(create) => {
            at_most(create.owner.0.len(), NAME_BYTES_MAX, "bytes in a user id")?
        }
        OmRequest::SetVolume(set) => {
            let bytes = set.owner.as_ref().map_or(0, |owner| owner.0.len());
            at_most(bytes, NAME_BYTES_MAX, "bytes in a user id")?;
        }
        OmRequest::CreateNamespaceBucket(create) => {
            at_most(create.owner.0.len(), NAME_BYTES_MAX, "bytes in a user id")?;
        }
        OmRequest::CreateBucket(create) => {
            at_most(create.owner.id.0.len(), NAME_BYTES_MAX, "bytes in a user id")?;
            at_most(create.location.len(), NAME_BYTES_MAX, "bytes in a location")?;
        }
        _ => {}
    }
    Ok(())
}

fn at_most(count: usize, max: usize, what: &str) -> Result<(), Rejection> {
    if count > max {
        Err(Rejection::Invalid(format!("{count} {what}, more than {max}")))
    } else {
        Ok(())
    }
}

/// What a lease must offer.
pub(crate) struct Wanted<'a> {
    pub(crate) replication: Replication,
    /// Containers to avoid.
    pub(crate) avoid: &'a BTreeSet<ContainerId>,
    /// Datanodes to avoid.
    pub(crate) avoid_datanodes: &'a BTreeSet<DatanodeId>,
}

/// Chooses a lease to lend from. `choice` is a random number, which spreads gateways over the open
/// containers.
pub(crate) fn choose_lease(
    leases: &[(LeaseId, LeaseRow)],
    wanted: &Wanted<'_>,
    choice: u64,
) -> Option<LeaseId> {
    let mut good: Vec<(usize, LeaseId)> = leases
        .iter()
        .filter(|(_, row)| {
            row.left() > 0
                && row.pipeline.replication == wanted.replication
                && !wanted.avoid.contains(&row.container)
                && row
                    .pipeline
                    .members
                    .iter()
                    .all(|member| !wanted.avoid_datanodes.contains(&member.id))
        })
        .map(|(id, row)| (row.pipeline.members.len(), *id))
        .collect();
    // Prefer the pipelines with the most members. A container that starts with fewer replicas
    // survives fewer failures.
    let most = good.iter().map(|(members, _)| *members).max()?;
    good.retain(|(members, _)| *members == most);
    Some(good[(choice % good.len() as u64) as usize].1)
}

/// Returns all leases in the state.
pub(crate) fn leases(view: &ReadView) -> Result<Vec<(LeaseId, LeaseRow)>, StoreError> {
    let rows = view.rows::<LeaseRow>(LEASE, &[], None, LEASES_SEEN_MAX)?;
    Ok(rows
        .into_iter()
        .map(|(row_key, row)| {
            (LeaseId(row_key.last_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes))), row)
        })
        .collect())
}
