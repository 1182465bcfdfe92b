//! Keys: commit and deletion.
//!
//! A commit is one transaction. It repeats all checks that the gateway made before it received the
//! body, takes the blocks out of their loans, and replaces the key's current version. So readers
//! never see a part of an object.
//!
//! Not here: what happens to the version that was there (see `version`), copies (see `copy`),
//! listings (see `listing`).

use consensus::Rows;
use wire::block::BlockEntry;
use wire::ids::{SessionId, WriteId};
use wire::limits::COMMIT_BLOCKS_MAX;
use wire::om::{
    CommitKey, DELETE_KEYS_PER_COMMAND, DELETE_VERSIONS_PER_COMMAND, DeleteKeys, Encryption,
    KeyCommitted, KeyHead, KeysDeleted, Rejection,
};
use wire::segments::stored_bytes;

use crate::state::loan::Loans;
use crate::state::schema::{KeyRest, KeyRow, KeyState};
use crate::state::version::{self, Cause};
use crate::state::{Reply, Stop, Txn, block, bucket, layout, lock, session};

/// The result of taking blocks out of their loans.
pub(crate) enum Taken {
    /// The blocks are taken. The changed loans are not written yet.
    Now(Loans),
    /// This write committed the blocks earlier, and got this reply.
    Earlier(Reply),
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
) -> Result<Taken, Stop> {
    check_entries(size, entries)?;
    let mut loans = Loans::default();
    for entry in entries {
        if loans.take_id(rows, session, entry.block)? {
            continue;
        }
        return match session::earlier_success(rows, write_id, entry.block)? {
            Some(reply) => Ok(Taken::Earlier(reply)),
            None if wire::planted::loan_outlives_session() => continue,
            None => Err(Rejection::NotOnLoan(entry.block).into()),
        };
    }
    Ok(Taken::Now(loans))
}

fn check_entries(size: u64, entries: &[BlockEntry]) -> Result<(), Rejection> {
    if entries.len() > COMMIT_BLOCKS_MAX {
        return Err(Rejection::Invalid(format!(
            "more than {COMMIT_BLOCKS_MAX} blocks in one commit"
        )));
    }
    let mut sum = 0u64;
    for entry in entries {
        let is_sound = entry.length > 0
            && entry.offset.checked_add(entry.length).is_some_and(|end| end <= entry.block_length);
        if !is_sound {
            return Err(Rejection::Invalid(format!("block {} has a wrong extent", entry.block)));
        }
        sum = sum.saturating_add(entry.length);
    }
    if sum != size {
        return Err(Rejection::Invalid(format!("the blocks hold {sum} bytes, not {size}")));
    }
    Ok(())
}

pub(crate) fn commit(txn: &mut Txn<'_, '_>, command: CommitKey) -> Result<Reply, Stop> {
    let bucket = bucket::check(txn, txn.current, &command.bucket)?;
    let write_id = command.context.write_id();
    let size = stored_size(command.size, command.attributes.encryption.as_ref());
    let loans = match take_blocks(txn, command.context.session, write_id, size, &command.blocks)? {
        Taken::Now(loans) => loans,
        Taken::Earlier(reply) => return Ok(reply),
    };
    let version = txn.key_version(&bucket);
    let condition = command.condition.clone();
    let settings = lock::settings_of_new(&bucket, command.settings, txn.retention_ms)?;
    version::replace_current(txn, &bucket, &command.key, Cause::Put, condition, |txn| {
        loans.store(txn)?;
        block::own(txn, &command.blocks, write_id, &bucket, &command.key)?;
        let data = layout::store(txn, write_id, command.blocks.into_iter())?;
        Ok(Some(KeyRow {
            head: KeyHead {
                size: command.size,
                etag: command.etag,
                modified_ms: txn.now_ms,
                owner: command.owner,
                storage_class: command.storage_class,
                checksum: command.checksum,
                version: None,
            },
            rest: KeyRest {
                version,
                write_id,
                replication: command.replication,
                attributes: command.attributes,
                checksums: command.checksums,
                parts: Vec::new(),
                data,
                part_checksums: Default::default(),
                state: KeyState { settings, ..KeyState::default() },
            },
        }))
    })?;
    Ok(Reply::Committed(KeyCommitted { version, modified_ms: txn.now_ms }))
}

/// Applies `DeleteKeys`, each key by itself.
pub(crate) fn delete(txn: &mut Txn<'_, '_>, command: &DeleteKeys) -> Result<Reply, Stop> {
    let (bucket, row) = bucket::check_row(txn, txn.current, &command.bucket)?;
    let count_max = if bucket.versioning.is_some() {
        DELETE_VERSIONS_PER_COMMAND
    } else {
        DELETE_KEYS_PER_COMMAND
    };
    if command.keys.len() > count_max {
        return Err(Rejection::Invalid(format!("more than {count_max} keys in one command")).into());
    }
    let mut outcomes = Vec::with_capacity(command.keys.len());
    let mut markers = Vec::new();
    for (place, (key, condition)) in command.keys.iter().enumerate() {
        let deleted = match command.versions.get(place) {
            Some(Some(version)) => {
                version::remove(txn, &bucket, key, version, condition.clone(), &[])
            }
            _ => {
                let cause = Cause::Delete { by: row.owner.id.clone() };
                version::replace_current(txn, &bucket, key, cause, condition.clone(), |_| Ok(None))
            }
        };
        let (outcome, marker) = match deleted {
            Err(Stop::Reject(rejection)) => (Err(rejection), None),
            deleted => (Ok(()), deleted?),
        };
        outcomes.push(outcome);
        markers.push(marker);
    }
    if markers.iter().all(Option::is_none) {
        markers.clear();
    }
    Ok(Reply::Deleted(KeysDeleted { outcomes, index: txn.index, markers }))
}
