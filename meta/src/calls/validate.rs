//! Rejects invalid requests before they reach their handlers.
//!
//! These checks of lengths and counts do not depend on the state, and keep oversized commands out
//! of the Raft log. Checks that depend on the state are made when the command is applied, because
//! the state may change until then.

use wire::limits::{
    BUCKET_DOCUMENT_BYTES_MAX, COMMIT_BLOCKS_MAX, LIST_ENTRIES_MAX, LOAN_IDS_MAX, PARTS_MAX,
};
use wire::om::{
    BATCH_CALLS_MAX, CHANGES_PER_PAGE, DELETE_KEYS_PER_COMMAND, EncryptionKeyChange,
    KEY_USES_PER_COMMAND, LAYOUT_PAGE_ENTRIES_MAX, OmRequest, READ_LEASES_PER_CALL_MAX, Rejection,
    TARGETS_PER_BUCKET_MAX,
};

/// Maximum length of user ids, access keys, secrets and locations, in bytes.
const NAME_BYTES_MAX: usize = 1024;
/// Maximum length of the name of an encryption key, in bytes.
const ENCRYPTION_KEY_NAME_BYTES_MAX: usize = 64;
/// Maximum number of containers or datanodes in one request. A gateway remembers only a few that
/// failed.
const AVOID_MAX: usize = 256;
/// Maximum number of edits of entities in one call.
const EDITS_MAX: usize = 512;
/// Maximum number of edits of an account in one call.
const ACCOUNT_EDITS_MAX: usize = 16;

/// Rejects requests that are invalid in any state, and clamps page sizes.
pub(super) fn validate(request: &mut OmRequest) -> Result<(), Rejection> {
    match request {
        OmRequest::ListKeys(list) => list.max = list.max.min(LIST_ENTRIES_MAX),
        OmRequest::ListBuckets(list) => list.max = list.max.min(10 * LIST_ENTRIES_MAX),
        OmRequest::ListVersions(list) => list.max = list.max.min(LIST_ENTRIES_MAX),
        OmRequest::ListUploads(list) => list.max = list.max.min(LIST_ENTRIES_MAX),
        OmRequest::DiffSnapshot(diff) => diff.max = diff.max.clamp(1, LIST_ENTRIES_MAX),
        OmRequest::ListParts(list) => list.max = list.max.min(LIST_ENTRIES_MAX),
        OmRequest::TakeLoan(take) => {
            at_most(take.avoid.len(), AVOID_MAX, "containers to avoid")?;
            at_most(take.avoid_datanodes.len(), AVOID_MAX, "datanodes to avoid")?;
            at_most(take.full_datanodes.len(), AVOID_MAX, "full datanodes")?;
            at_most(take.held.len(), AVOID_MAX, "containers in use")?;
        }
        OmRequest::SetDefaultReplication(set)
            if set.replication.and_then(|it| it.code()).is_some() =>
        {
            return Err(Rejection::Invalid(
                "the erasure code is set for the whole cluster, with `ferrozone admin coding set`"
                    .into(),
            ));
        }
        OmRequest::SetDefaultReplication(set)
            if set.replication == Some(wire::storage::block::Replication::PinnedOne) =>
        {
            return Err(Rejection::Invalid("the replication must be One or Three".into()));
        }
        OmRequest::RefreshLocations(refresh) => {
            at_most(refresh.containers.len(), LAYOUT_PAGE_ENTRIES_MAX, "containers to locate")?;
        }
        OmRequest::RenewTokens(renew) => {
            at_most(renew.blocks.len(), LAYOUT_PAGE_ENTRIES_MAX, "tokens to renew")?;
        }
        OmRequest::RenewReadLeases(renew) => {
            at_most(renew.writes.len(), READ_LEASES_PER_CALL_MAX, "read leases to renew")?;
        }
        OmRequest::ReleaseBlocks(release) => {
            at_most(release.blocks.len(), usize::from(LOAN_IDS_MAX), "blocks in one release")?;
        }
        OmRequest::CommitKey(commit) => {
            at_most(commit.blocks.len(), COMMIT_BLOCKS_MAX, "blocks in one commit")?;
        }
        OmRequest::StageBlocks(stage) => {
            at_most(stage.blocks.len(), COMMIT_BLOCKS_MAX, "blocks to stage")?;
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
        OmRequest::SetBucketRules(set) => {
            let bytes = set.document.as_ref().map_or(0, |document| document.len());
            at_most(bytes, BUCKET_DOCUMENT_BYTES_MAX, "bytes in one document")?;
            at_most(set.targets.len(), TARGETS_PER_BUCKET_MAX, "targets of one bucket")?;
        }
        OmRequest::AdvanceCursor(advance) => {
            at_most(advance.outcomes.len(), CHANGES_PER_PAGE, "failures in one command")?;
        }
        OmRequest::CompleteUpload(complete) => {
            at_most(complete.parts.len(), PARTS_MAX as usize, "parts")?;
        }
        OmRequest::FindPrincipals(find) => {
            at_most(find.names.len(), wire::om::PRINCIPALS_PER_POLICY_MAX, "principals to find")?;
        }
        OmRequest::ListEntities(list) => list.max = list.max.min(LIST_ENTRIES_MAX),
        OmRequest::ListAccounts(list) => list.max = list.max.min(LIST_ENTRIES_MAX),
        OmRequest::ChangeEntities(change) => {
            let edits = change.changes.iter().map(|change| change.edits.len().max(1)).sum();
            at_most(edits, EDITS_MAX, "edits in one call")?;
        }
        OmRequest::ChangeAccount(change) => {
            at_most(change.edits.len(), ACCOUNT_EDITS_MAX, "edits in one call")?
        }
        OmRequest::BatchCalls(batch) => {
            at_most(batch.0.len(), BATCH_CALLS_MAX, "calls in one batch")?
        }
        OmRequest::NoteKeyUse(note) => {
            at_most(note.uses.len(), KEY_USES_PER_COMMAND, "keys in one command")?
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
                    "an encryption key name must have 1 to {ENCRYPTION_KEY_NAME_BYTES_MAX} \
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
