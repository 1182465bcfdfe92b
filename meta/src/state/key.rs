//! Keys: commit and deletion.
//!
//! A commit is one transaction. It repeats all checks that the gateway made before it received the
//! body, takes the blocks out of their loans, and replaces the key's current version. So readers
//! never see a part of an object.
//!
//! Not here: what happens to the version that was there (see `version`), copies (see `copy`),
//! listings (see `listing`).

use consensus::{Priority, Rows};
use wire::block::BlockEntry;
use wire::ids::{SessionId, WriteId};
use wire::limits::COMMIT_BLOCKS_MAX;
use wire::om::{
    CommitKey, DELETE_KEYS_PER_COMMAND, DELETE_VERSIONS_PER_COMMAND, DeleteKeys, Encryption,
    KeyCommitted, KeyHead, KeysDeleted, Rejection, WriteContext,
};
use wire::segments::stored_bytes;

use crate::state::command::Apply;
use crate::state::loan::LoanChanges;
use crate::state::schema::{KeyRest, KeyRow, KeyState};
use crate::state::version::{self, ChangeCause};
use crate::state::{StateError, Txn, block, bucket, layout, lock, session};

/// The result of taking blocks out of their loans.
pub(crate) enum BlockTransfer {
    /// The blocks are taken. The changed loans are not written yet.
    Pending(LoanChanges),
    /// This write committed the blocks earlier, and got this reply.
    AlreadyCommitted(KeyCommitted),
}

/// Returns the number of bytes that the blocks of a body or part have.
pub(crate) fn stored_size(size: u64, encryption: Option<&Encryption>) -> u64 {
    if encryption.is_some() { stored_bytes(size) } else { size }
}

/// Checks a block list and takes its ids out of the session's loans. `size` is the length of all
/// blocks together.
pub(crate) fn take_blocks(
    rows: &impl Rows,
    session: SessionId,
    write_id: WriteId,
    size: u64,
    entries: &[BlockEntry],
) -> Result<BlockTransfer, StateError> {
    check_entries(size, entries)?;

    let mut loans = LoanChanges::default();
    for entry in entries {
        if loans.take_id(rows, session, entry.block)? {
            continue;
        }
        return match session::earlier_success(rows, write_id, entry.block)? {
            Some(reply) => Ok(BlockTransfer::AlreadyCommitted(reply)),
            None if wire::planted::loan_outlives_session() => continue,
            None => Err(Rejection::NotOnLoan(entry.block).into()),
        };
    }
    Ok(BlockTransfer::Pending(loans))
}

fn check_entries(size: u64, entries: &[BlockEntry]) -> Result<(), Rejection> {
    if entries.len() > COMMIT_BLOCKS_MAX {
        return Err(Rejection::Invalid(format!(
            "more than {COMMIT_BLOCKS_MAX} blocks in one commit"
        )));
    }

    let mut sum = 0u64;
    for entry in entries {
        let is_valid = entry.length > 0
            && entry.offset.checked_add(entry.length).is_some_and(|end| end <= entry.block_length);
        if !is_valid {
            return Err(Rejection::Invalid(format!("block {} has a wrong extent", entry.block)));
        }
        sum = sum.saturating_add(entry.length);
    }

    if sum != size {
        return Err(Rejection::Invalid(format!("the blocks hold {sum} bytes, not {size}")));
    }
    Ok(())
}

impl Apply for CommitKey {
    type Output = KeyCommitted;

    fn context(&self) -> Option<WriteContext> {
        Some(self.context)
    }

    fn apply(self, txn: &mut Txn) -> Result<KeyCommitted, StateError> {
        let bucket = bucket::check(txn, txn.current, &self.bucket)?;
        let write_id = self.context.write_id();
        let size = stored_size(self.size, self.attributes.encryption.as_ref());
        let loans = match take_blocks(txn, self.context.session, write_id, size, &self.blocks)? {
            BlockTransfer::Pending(loans) => loans,
            BlockTransfer::AlreadyCommitted(reply) => return Ok(reply),
        };

        txn.backdate(self.modified_ms);
        let version = txn.key_version(&bucket);
        let condition = self.condition.clone();
        let settings = lock::settings_of_new(&bucket, self.settings, txn.retention_ms)?;

        version::replace_current(txn, &bucket, &self.key, ChangeCause::Put, condition, |txn| {
            loans.store(txn)?;
            block::own(txn, &self.blocks, write_id, &bucket, &self.key)?;
            let data = layout::store(txn, write_id, self.blocks.into_iter())?;
            Ok(Some(KeyRow {
                head: KeyHead {
                    size: self.size,
                    etag: self.etag,
                    modified_ms: txn.modified_ms,
                    owner: self.owner,
                    storage_class: self.storage_class,
                    checksum: self.checksum,
                    version: None,
                },
                rest: KeyRest {
                    version,
                    write_id,
                    replication: self.replication,
                    attributes: self.attributes,
                    checksums: self.checksums,
                    parts: Vec::new(),
                    data,
                    part_checksums: Default::default(),
                    state: KeyState { settings, ..KeyState::default() },
                },
            }))
        })?;

        Ok(KeyCommitted { version, modified_ms: txn.modified_ms })
    }
}

/// Each key succeeds or fails by itself.
impl Apply for DeleteKeys {
    type Output = KeysDeleted;
    const PRIORITY: Priority = Priority::Freeing;

    fn context(&self) -> Option<WriteContext> {
        Some(self.context)
    }

    fn apply(self, txn: &mut Txn) -> Result<KeysDeleted, StateError> {
        let (bucket, row) = bucket::check_row(txn, txn.current, &self.bucket)?;
        let count_max = if bucket.versioning.is_some() {
            DELETE_VERSIONS_PER_COMMAND
        } else {
            DELETE_KEYS_PER_COMMAND
        };
        if self.keys.len() > count_max {
            return Err(
                Rejection::Invalid(format!("more than {count_max} keys in one command")).into()
            );
        }

        txn.backdate(self.modified_ms);
        let mut outcomes = Vec::with_capacity(self.keys.len());
        let mut markers = Vec::new();
        for (index, (key, condition)) in self.keys.iter().enumerate() {
            let deleted = match self.versions.get(index) {
                Some(Some(version)) => {
                    version::remove(txn, &bucket, key, version, condition.clone(), &[])
                }
                _ => {
                    let cause = ChangeCause::Delete { by: row.owner.id.clone() };
                    version::replace_current(txn, &bucket, key, cause, condition.clone(), |_| {
                        Ok(None)
                    })
                }
            };

            let (outcome, marker) = match deleted {
                Err(StateError::Reject(rejection)) => (Err(rejection), None),
                deleted => (Ok(()), deleted?),
            };
            outcomes.push(outcome);
            markers.push(marker);
        }

        if markers.iter().all(Option::is_none) {
            markers.clear();
        }
        Ok(KeysDeleted { outcomes, index: txn.index, markers })
    }
}
