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
//! A rename changes the key, and a copy onto itself may change the write. Snapshots still know the
//! object under its old identity, so `former_names` leads from the present one to those rows.
//!
//! Invariants:
//! * A row of `last_tags` exists only while saved rows of its key hold its write.
//! * `former_names` lists exactly the rows of `last_tags` whose object has another identity now.
//!
//! Not here: judging the tags (the crate `auth`).

use consensus::{Rows, StoreError};
use serde_bytes::ByteBuf;
use wire::ids::{BucketId, WriteId};
use wire::names::KeyName;
use wire::upgrade::FeatureLevel;

use crate::state::schema::{
    FORMER_NAMES, HOLDER, KeyRow, LAST_TAGS, LastTagsRow, VERSION, VersionRow, holder_row_key,
    version_row_key,
};
use crate::state::{Bucket, RowsExt, Txn, holder, version};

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
    record_move(txn, bucket, (row.rest.write_id, key), key, row)
}

/// Like [`record`], for an object that had another write or key before.
pub(crate) fn record_move(
    txn: &mut Txn<'_, '_>,
    bucket: &Bucket,
    (old_write, old_key): (WriteId, &KeyName),
    key: &KeyName,
    row: &KeyRow,
) -> Result<(), StoreError> {
    if !is_tracked(txn, bucket) {
        return Ok(());
    }
    let old = row_key(old_write, bucket.id, old_key);
    let mut saved_as = former_names(txn, &old)?;
    if txn.contains(HOLDER, &old)? {
        saved_as.push(old.into());
    }

    for name in saved_as {
        let present = row_key(row.rest.write_id, bucket.id, key).into();
        let tags = row.rest.state.settings.tags.clone();
        set(txn, &name, Some(LastTagsRow { present, tags }))?;
    }
    Ok(())
}

fn former_names(rows: &impl Rows, present: &[u8]) -> Result<Vec<ByteBuf>, StoreError> {
    Ok(rows.row(FORMER_NAMES, present)?.unwrap_or_default())
}

/// Writes or deletes a row of `last_tags`, and updates `former_names` to match.
fn set(txn: &mut Txn<'_, '_>, name: &[u8], new: Option<LastTagsRow>) -> Result<(), StoreError> {
    let old = txn.row::<LastTagsRow>(LAST_TAGS, name)?;
    let [from, to] = [&old, &new].map(|row| {
        row.as_ref().map(|row| row.present.as_slice()).filter(|present| *present != name)
    });

    if let Some(from) = from.filter(|_| from != to) {
        let mut names = former_names(txn, from)?;
        names.retain(|other| other != name);
        match names.is_empty() {
            true => drop(txn.delete(FORMER_NAMES, from)?),
            false => txn.put(FORMER_NAMES, from, &names)?,
        }
    }
    if let Some(to) = to.filter(|_| from != to) {
        let mut names = former_names(txn, to)?;
        names.push(ByteBuf::from(name));
        txn.put(FORMER_NAMES, to, &names)?;
    }

    match &new {
        _ if new == old => Ok(()),
        Some(row) => txn.put(LAST_TAGS, name, row),
        None => txn.delete(LAST_TAGS, name).map(drop),
    }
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
        txn.put(LAST_TAGS, &own, &LastTagsRow { present: own.clone().into(), tags })?;
    }
    Ok(())
}

/// Removes the row that belongs to a count in `holder`, because that count has become zero.
pub(crate) fn forget(txn: &mut Txn<'_, '_>, holder_row_key: &[u8]) -> Result<(), StoreError> {
    if txn.level >= FeatureLevel::V0_5 {
        set(txn, holder_row_key, None)?;
    }
    Ok(())
}
