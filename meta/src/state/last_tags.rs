//! Remembers the last tags of objects that snapshots have saved.
//!
//! Policies can allow or deny a read by an object's tags. A snapshot shows the tags of its own
//! time, so tagging an object `class=secret` afterwards would not protect the snapshot's copy. A
//! read must therefore also pass with the object's last tags. These are gone from the other tables
//! once the object is deleted or overwritten, so `last_tags` keeps them.
//!
//! An object is identified by its key and its write. It stays the same object when it is copied
//! onto itself, rolled back or renamed. A copy under another key is another object, because its
//! tags must not open the original.
//!
//! Invariant: a row exists only while saved rows of its key hold its write.
//!
//! Not here: judging the tags (the crate `auth`).

use consensus::{Rows, StoreError};
use wire::ids::{BucketId, WriteId};
use wire::names::KeyName;
use wire::upgrade::FeatureLevel;

use crate::state::schema::{
    HOLDER, KeyRow, LAST_TAGS, LastTagsRow, VERSION, VersionRow, holder_row_key, version_row_key,
};
use crate::state::{Bucket, RowsExt, Txn, end_of, holder, version};

/// Maximum number of rows of one write that are searched for an object's former keys.
const FORMER_KEYS_MAX: usize = 16;

type Tags = Vec<(String, String)>;

fn row_key(write_id: WriteId, bucket: BucketId, key: &KeyName) -> Vec<u8> {
    holder_row_key(write_id, (holder::saved(bucket), key))
}

fn is_tracked(txn: &Txn<'_, '_>, bucket: &Bucket) -> bool {
    txn.level >= FeatureLevel::V0_5 && bucket.snapshots.newest.is_some()
}

/// Returns the last tags of an object that a snapshot shows, if they differ from its own.
pub(crate) fn of(
    rows: &impl Rows,
    bucket: BucketId,
    key: &KeyName,
    shown: &KeyRow,
) -> Result<Option<Tags>, StoreError> {
    let tags =
        match rows.row::<LastTagsRow>(LAST_TAGS, &row_key(shown.rest.write_id, bucket, key))? {
            Some(row) => Some(row.tags),
            // Changes before feature level 6 have left no row.
            None => live_version(rows, bucket, key, shown)?.map(|row| row.rest.state.settings.tags),
        };
    Ok(tags.filter(|tags| *tags != shown.rest.state.settings.tags))
}

fn live_version(
    rows: &impl Rows,
    bucket: BucketId,
    key: &KeyName,
    shown: &KeyRow,
) -> Result<Option<KeyRow>, StoreError> {
    let is_same = |row: &KeyRow| row.rest.write_id == shown.rest.write_id;
    if let Some(current) = version::current(rows, bucket, key)?.filter(is_same) {
        return Ok(Some(current));
    }

    let row_key = version_row_key(bucket, key.as_bytes(), shown.order());
    let Some(value) = rows.get(VERSION, &row_key)? else { return Ok(None) };
    Ok(match VersionRow::decode(&row_key, &value)? {
        VersionRow::Object(row) => Some(row).filter(is_same),
        VersionRow::Marker(_) => None,
    })
}

/// Records the tags of a version that has just been written, for the snapshots that have saved it.
pub(crate) fn record(
    txn: &mut Txn<'_, '_>,
    bucket: &Bucket,
    key: &KeyName,
    row: &KeyRow,
) -> Result<(), StoreError> {
    record_move(txn, bucket, (key, key), row)
}

/// Like [`record`], for an object that has moved from one key to another.
pub(crate) fn record_move(
    txn: &mut Txn<'_, '_>,
    bucket: &Bucket,
    (from, to): (&KeyName, &KeyName),
    row: &KeyRow,
) -> Result<(), StoreError> {
    let (write_id, saved) = (row.rest.write_id, holder::saved(bucket.id));
    if !is_tracked(txn, bucket) || holder::first_in(txn, write_id, saved)?.is_none() {
        return Ok(());
    }
    let last = LastTagsRow { key: to.clone(), tags: row.rest.state.settings.tags.clone() };

    // Snapshots may know the object by this key, and by those from which it was renamed.
    let own = row_key(write_id, bucket.id, from);
    if txn.contains(HOLDER, &own)? {
        txn.put(LAST_TAGS, &own, &last)?;
    }
    let prefix = [&write_id.to_row_key()[..], &saved.to_be_bytes()].concat();
    let others =
        txn.rows::<LastTagsRow>(LAST_TAGS, &prefix, Some(&end_of(&prefix)), FORMER_KEYS_MAX)?;
    for (row_key, _) in others.iter().filter(|(_, old)| old.key == *from && *old != last) {
        txn.put(LAST_TAGS, row_key, &last)?;
    }
    Ok(())
}

/// Records the tags of a key's current object before it is replaced, if they were changed before
/// feature level 6.
pub(crate) fn record_untracked(
    txn: &mut Txn<'_, '_>,
    bucket: &Bucket,
    key: &KeyName,
) -> Result<(), StoreError> {
    if !is_tracked(txn, bucket) {
        return Ok(());
    }
    let current = version::current(txn, bucket.id, key)?;
    let Some(old) = current.filter(|row| row.rest.state.changed_index > 0) else { return Ok(()) };

    let own = row_key(old.rest.write_id, bucket.id, key);
    if txn.contains(HOLDER, &own)? && !txn.contains(LAST_TAGS, &own)? {
        let tags = old.rest.state.settings.tags;
        txn.put(LAST_TAGS, &own, &LastTagsRow { key: key.clone(), tags })?;
    }
    Ok(())
}

/// Removes the row that belongs to a count in `holder`, because that count has become zero.
pub(crate) fn forget(txn: &mut Txn<'_, '_>, holder_row_key: &[u8]) -> Result<(), StoreError> {
    if txn.level >= FeatureLevel::V0_5 {
        txn.delete(LAST_TAGS, holder_row_key)?;
    }
    Ok(())
}
