//! The versions of a key, and the only functions that add or remove them.
//!
//! A versioned key can have any number of old versions and delete markers. If they were stored with
//! the current objects, every listing would have to skip them. So the table `key` holds only the
//! visible object of each key, and the table `version` holds all other versions, newest first. Rows
//! move between the two tables as in this example:
//!
//! ```text
//!   command              key    version
//!   put (unversioned)    null   -              replaces any previous object
//!   enable versioning    null   -
//!   put                  v1     null           the previous object becomes noncurrent
//!   put                  v2     v1 null
//!   delete               -      M v2 v1 null   the delete marker M hides the key
//!   delete version M     v2     v1 null        the newest object is visible again
//!   suspend versioning   v2     v1 null
//!   put                  null   v2 v1          replaces the old version `null`
//! ```
//!
//! A version id encodes the version's sort position, so a lookup by id needs no scan. S3's id
//! `null`, which objects get while versioning is not enabled, encodes nothing. So the table
//! `null_version` stores the position of that version while it is in `version`.
//!
//! Each change must also respect object lock, update the usage counters, append to the journal,
//! save the old row (the *preimage*) for snapshots, and release data. All of that happens here, so
//! that no command can miss a step. The commands only build the new row.
//!
//! Invariants:
//! * The version in `key` is newer than all in `version`. If there is none in `key`, the newest in
//!   `version` is a delete marker.
//! * At most one version of a key has the id `null`.
//! * Unless its row is corrupt, an object version is destroyed only through [`RemovableVersion`],
//!   which checks the object lock.
//! * Only [`write_current`] changes an intact row of `key`, and it saves the preimage first.
//! * Every change of an intact version is appended to the bucket's journal, if it has one.
//! * Data is released only when no version or preimage refers to it (see `refcount`).

use std::ops::ControlFlow;

use store::{Rows, StoreError};
use wire::clock::UnixMs;
use wire::cluster::upgrade::FeatureLevel;
use wire::ids::{BlockId, BucketId, VersionId, VersionOrder};
use wire::names::KeyName;
use wire::om::{
    CHANGE_DETAILS_BYTES_MAX, ChangeSource, DeleteMarker, DeletedVersion, EventType, GivenTime,
    ObjectDetails, Rejection, ReplicationStatus, UserId, VersionName, Versioning, WriteCondition,
};

use crate::state::blocks::deletion;
use crate::state::blocks::schema::Data;
use crate::state::buckets::schema::{UsageRow, VersionUsage};
use crate::state::buckets::usage;
use crate::state::cluster::deletion_guard;
use crate::state::encoding::{corrupt, encode};
use crate::state::journal::changes;
use crate::state::objects::replication::{self, StatusUse};
use crate::state::objects::schema::{
    KEY, KeyRow, NULL_VERSION, VERSION, VersionRow, key_row_key, version_order_of, version_row_key,
    versions_prefix,
};
use crate::state::objects::{condition, last_tags, lock, preimage, refcount};
use crate::state::{Bucket, RowsExt, StateError, Txn, end_of};

/// Why the current version of a key changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ChangeCause {
    Put,
    Copy,
    /// A multipart upload was completed.
    Complete,
    /// A client deleted the key.
    Delete {
        /// The owner of the delete marker.
        by: UserId,
    },
}

/// Returns the visible object of a key.
pub(crate) fn current(
    rows: &impl Rows,
    bucket: BucketId,
    key: &KeyName,
) -> Result<Option<KeyRow>, StoreError> {
    let row_key = key_row_key(bucket, key.as_bytes());
    match rows.value(KEY, &row_key)? {
        Some(value) => KeyRow::decode(&row_key, &value).map(Some),
        None => Ok(None),
    }
}

/// Returns the visible object of a key if a write would destroy it. Versions with an id are kept.
pub(crate) fn replaced(
    rows: &impl Rows,
    bucket: &Bucket,
    key: &KeyName,
) -> Result<Option<KeyRow>, StoreError> {
    let old = current(rows, bucket.id, key)?;
    Ok(old.filter(|old| !bucket.is_versioning_enabled() && old.head.version.is_none()))
}

/// Where the row of a version is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum VersionLocation {
    /// In `key`.
    Current,
    /// In `version`.
    Noncurrent(VersionOrder),
}

/// Finds a version by its name.
pub(crate) fn find(
    rows: &impl Rows,
    bucket: BucketId,
    key: &KeyName,
    name: VersionName,
) -> Result<Option<(VersionLocation, VersionRow)>, StoreError> {
    if let Some(row) = current(rows, bucket, key)?
        && row.head.name() == name
    {
        return Ok(Some((VersionLocation::Current, VersionRow::Object(row))));
    }

    let order = match name {
        VersionName::Id(order) => Some(order),
        VersionName::Null => rows.row(NULL_VERSION, &key_row_key(bucket, key.as_bytes()))?,
    };
    let Some(order) = order else { return Ok(None) };

    let row_key = version_row_key(bucket, key.as_bytes(), order);
    let Some(value) = rows.get(VERSION, &row_key)? else { return Ok(None) };
    // An id can decode to the position of the version `null`, which must not match.
    let row = Some(VersionRow::decode(&row_key, &value)?).filter(|row| row.name() == name);
    Ok(row.map(|row| (VersionLocation::Noncurrent(order), row)))
}

/// Finds the object that a request addresses: the given version, or else the visible one.
///
/// # Errors
/// `NoSuchKey`, `NoSuchVersion`, or `IsDeleteMarker`.
pub(crate) fn object(
    rows: &impl Rows,
    bucket: &Bucket,
    key: &KeyName,
    name: Option<VersionName>,
) -> Result<(VersionLocation, KeyRow), StateError> {
    if let Some(snapshot) = bucket.snapshots.shown {
        let missing = name.map_or(Rejection::NoSuchKey, |_| Rejection::NoSuchVersion);
        let mut row = preimage::shown(rows, bucket.id, key, snapshot)?.ok_or(missing.clone())?;
        bucket.hide_version(&mut row.head);
        return match name {
            Some(name) if name != row.head.name() => Err(missing.into()),
            _ => Ok((VersionLocation::Current, row)),
        };
    }

    let found = match name {
        Some(name) => find(rows, bucket.id, key, name)?.ok_or(Rejection::NoSuchVersion)?,
        None => match current(rows, bucket.id, key)? {
            Some(row) => return Ok((VersionLocation::Current, row)),
            None if bucket.versioning.is_none() => return Err(Rejection::NoSuchKey.into()),
            None => newest_noncurrent(rows, bucket.id, key)?
                .map(|(order, row)| (VersionLocation::Noncurrent(order), row))
                .ok_or(Rejection::NoSuchKey)?,
        },
    };

    match found {
        (location, VersionRow::Object(row)) => Ok((location, row)),
        (_, VersionRow::Marker(marker)) => Err(Rejection::IsDeleteMarker(marker).into()),
    }
}

/// Returns the sort position of the newest version in `version`, even if its row is corrupt.
pub(crate) fn latest_noncurrent(
    rows: &impl Rows,
    bucket: BucketId,
    key: &KeyName,
) -> Result<Option<VersionOrder>, StoreError> {
    let prefix = versions_prefix(bucket, key.as_bytes());
    let row_key = rows.first_row_key(VERSION, &prefix, &end_of(&prefix))?;
    Ok(row_key.and_then(|row_key| version_order_of(&row_key)))
}

/// Returns the newest version in `version`. If there is no visible object, it is the latest of all.
pub(crate) fn newest_noncurrent(
    rows: &impl Rows,
    bucket: BucketId,
    key: &KeyName,
) -> Result<Option<(VersionOrder, VersionRow)>, StoreError> {
    let prefix = versions_prefix(bucket, key.as_bytes());
    let Some((row_key, value)) = rows.seek(VERSION, &prefix, Some(&end_of(&prefix)))? else {
        return Ok(None);
    };
    let order = version_order_of(&row_key).ok_or_else(|| corrupt(VERSION, &row_key))?;
    Ok(Some((order, VersionRow::decode(&row_key, &value)?)))
}

/// An object version that has passed the object lock check and may be deleted permanently.
struct RemovableVersion(KeyRow);

impl RemovableVersion {
    /// Fails if the object lock protects the version.
    fn check(row: KeyRow, now_ms: UnixMs, bypasses_governance: bool) -> Result<Self, Rejection> {
        lock::check_removal(&row.rest.state.settings, now_ms, bypasses_governance)?;
        Ok(Self(row))
    }

    /// Drops its reference to its write, and releases the blocks if that was the last one.
    fn release(
        self,
        txn: &mut Txn<'_, '_>,
        bucket: &Bucket,
        key: &KeyName,
    ) -> Result<(), StoreError> {
        let Self(row) = self;
        if refcount::release(txn, &row, bucket, key)? {
            deletion::free_version_blocks(txn, row.rest.write_id, &row.rest.data)?;
        }
        Ok(())
    }
}

/// Replaces the current version of an object with the one that `build` returns, or deletes the
/// object if `build` returns `None`. Returns the delete marker that was added, if any.
///
/// `build` runs only if `condition` (such as S3's `If-Match`) holds. If a deletion is rejected,
/// this function has written nothing. The batch delete `DeleteKeys` relies on that: it continues
/// with its other keys, and does not roll back the failed one.
pub(crate) fn replace_current(
    txn: &mut Txn<'_, '_>,
    bucket: &Bucket,
    key: &KeyName,
    cause: ChangeCause,
    condition: WriteCondition,
    build: impl FnOnce(&mut Txn<'_, '_>) -> Result<Option<KeyRow>, StateError>,
) -> Result<Option<VersionName>, StateError> {
    let old = current(txn, bucket.id, key)?;
    condition::check(&condition, old.as_ref())?;

    let new = build(txn)?;
    let is_write = new.is_some();
    let head = new.as_ref().filter(|_| bucket.has_journal).map(|new| new.head.clone());
    let details = new.as_ref().and_then(|new| details(bucket, new));
    let (event, by) = match cause {
        ChangeCause::Put => (EventType::Put, None),
        ChangeCause::Copy => (EventType::Copy, None),
        ChangeCause::Complete => (EventType::CompleteUpload, None),
        ChangeCause::Delete { by } if bucket.versioning.is_none() => (EventType::Delete, Some(by)),
        ChangeCause::Delete { by } => (EventType::DeleteMarkerCreated, Some(by)),
    };

    let name = match (bucket.versioning, new) {
        (None, None) if old.is_none() => return Ok(None),
        (None, new) => replace_only(txn, bucket, key, old, new).map(|()| VersionName::Null)?,
        (Some(versioning), Some(new)) => {
            add_version(txn, bucket, key, versioning, old, NewVersion::Object(new))?
        }
        (Some(versioning), None) => {
            if old.is_none() {
                usage::check_extra_marker(txn, bucket)?;
            }
            let by = by.unwrap_or(UserId(String::new()));
            add_version(txn, bucket, key, versioning, old, NewVersion::Marker { by })?
        }
    };
    // Only now is it known whether the old version's bytes were freed or went to a snapshot.
    if is_write && bucket.snapshots.newest.is_some() {
        usage::check_quota(txn, bucket, UsageRow::default())?;
    }
    changes::record(txn, bucket, key, event, (name, head.as_ref()), details)?;
    Ok((event == EventType::DeleteMarkerCreated).then_some(name))
}

/// Deletes a key. Returns the delete marker that was added, if any.
pub(crate) fn delete(
    txn: &mut Txn<'_, '_>,
    bucket: &Bucket,
    key: &KeyName,
    condition: WriteCondition,
) -> Result<Option<VersionName>, StateError> {
    if condition == WriteCondition::OnlyVisible && current(txn, bucket.id, key)?.is_none() {
        return Ok(newest_noncurrent(txn, bucket.id, key)?.map(|(_, marker)| marker.name()));
    }
    let cause = ChangeCause::Delete { by: bucket.owner.clone() };
    replace_current(txn, bucket, key, cause, condition, |_| Ok(None))
}

/// Writes or deletes the row in `key`. The caller must release the old object only afterwards,
/// because a preimage may take a reference to it here.
fn write_current(
    txn: &mut Txn<'_, '_>,
    bucket: &Bucket,
    key: &KeyName,
    new: Option<&KeyRow>,
) -> Result<(), StoreError> {
    last_tags::record_untracked(txn, bucket, key)?;
    preimage::save(txn, bucket, key, new.is_none())?;
    if let Some(new) = new {
        last_tags::record(txn, bucket, key, new)?;
    }
    let row_key = key_row_key(bucket.id, key.as_bytes());
    match new {
        Some(new) => txn.put_bytes(KEY, &row_key, &new.encode()),
        None => txn.delete(KEY, &row_key).map(drop),
    }
}

/// Replaces or removes the only version of a key.
fn replace_only(
    txn: &mut Txn<'_, '_>,
    bucket: &Bucket,
    key: &KeyName,
    old: Option<KeyRow>,
    new: Option<KeyRow>,
) -> Result<(), StateError> {
    let mut delta = new.as_ref().map(|new| current_usage(new, 1)).unwrap_or_default();
    if let Some(old) = &old {
        delta.add(&current_usage(old, -1));
    }
    if new.is_some() {
        count(txn, bucket, delta)?
    } else {
        count_deletion(txn, bucket, delta)?
    }

    // A copy with the same write inherits the old version's reference.
    let is_kept =
        |old: &KeyRow| new.as_ref().is_some_and(|new| new.rest.write_id == old.rest.write_id);
    let removable = match old.filter(|old| !is_kept(old)) {
        Some(old) => Some(RemovableVersion::check(old, txn.now_ms, false)?),
        None => None,
    };

    write_current(txn, bucket, key, new.as_ref())?;
    if let Some(removable) = removable {
        removable.release(txn, bucket, key)?;
    }
    Ok(())
}

#[expect(clippy::large_enum_variant, reason = "one at a time is in memory, and most are objects")]
enum NewVersion {
    Object(KeyRow),
    Marker { by: UserId },
}

/// Adds the latest version of a key. `old` is the visible object. Returns the name of the new
/// version.
fn add_version(
    txn: &mut Txn<'_, '_>,
    bucket: &Bucket,
    key: &KeyName,
    versioning: Versioning,
    old: Option<KeyRow>,
    new: NewVersion,
) -> Result<VersionName, StateError> {
    let was_visible = old.is_some();
    let mut delta = old.as_ref().map(|old| current_usage(old, -1)).unwrap_or_default();

    // While versioning is suspended, the new version gets the id `null` and replaces the version
    // that has it.
    let (old, null) = match old {
        _ if versioning.is_enabled => (old, None),
        Some(old) if old.head.version.is_none() => {
            (None, Some((VersionLocation::Current, VersionRow::Object(old))))
        }
        old => (old, find(txn, bucket.id, key, VersionName::Null)?),
    };
    let (location, null) = null.unzip();
    let removable = match null {
        Some(VersionRow::Object(row)) => Some(RemovableVersion::check(row, txn.now_ms, false)?),
        Some(VersionRow::Marker(_)) | None => None,
    };
    if let Some(VersionLocation::Noncurrent(order)) = location {
        delta.add(&match &removable {
            Some(RemovableVersion(row)) => noncurrent_usage(row, -1),
            None => marker_usage(-1),
        });
        remove_noncurrent(txn, bucket.id, key, order, VersionName::Null)?;
    }

    // Lifecycle rules count from the arrival of a replica, whatever time its sender has given it.
    let arrived_ms = txn.given_time.is_some_and(GivenTime::is_replica).then_some(txn.now_ms);
    if let Some(mut old) = old
        && (versioning.is_enabled || !wire::planted::suspended_drops_version())
    {
        // A backdated version must not make the old one noncurrent before that was written.
        let replaced_ms = arrived_ms.or(txn.renamed_ms).unwrap_or(txn.modified_ms);
        let since_ms = replaced_ms.max(old.head.aged_from_ms()).min(txn.now_ms);
        old.rest.state.noncurrent_ms = Some(since_ms);
        delta.add(&noncurrent_usage(&old, 1));
        put_noncurrent(txn, bucket.id, key, old.order(), VersionRow::Object(old))?;
    }

    let is_marker = matches!(new, NewVersion::Marker { .. });
    let name = match new {
        NewVersion::Object(mut new) => {
            new.head.version = versioning.is_enabled.then_some(new.rest.version);
            new.head.arrived_ms = arrived_ms;
            delta.add(&current_usage(&new, 1));
            write_current(txn, bucket, key, Some(&new))?;
            new.head.name()
        }
        NewVersion::Marker { by } => {
            if was_visible {
                write_current(txn, bucket, key, None)?;
            }
            // Several markers of one command differ in their ordinals.
            let version = VersionId { ordinal: txn.next_ordinal(), ..txn.key_version(bucket) };
            // The arrival time lets `mirror` distinguish its own marker from a client's.
            let has_arrived = txn.given_time.is_some();
            let marker = DeleteMarker {
                arrived_ms: has_arrived.then_some(txn.now_ms),
                owner: by,
                modified_ms: txn.modified_ms,
                version: versioning.is_enabled.then_some(version),
            };
            let name = marker.name();
            delta.add(&marker_usage(1));
            put_noncurrent(
                txn,
                bucket.id,
                key,
                version.at(txn.modified_ms),
                VersionRow::Marker(marker),
            )?;
            name
        }
    };

    if is_marker {
        count_deletion(txn, bucket, delta)?
    } else {
        count(txn, bucket, delta)?
    }
    if let Some(removable) = removable {
        removable.release(txn, bucket, key)?;
    }
    Ok(name)
}

/// Finds a version by its name, and fails if the condition does not hold for it.
pub(crate) fn find_if(
    rows: &impl Rows,
    bucket: &Bucket,
    key: &KeyName,
    name: VersionName,
    condition: WriteCondition,
) -> Result<Option<(VersionLocation, VersionRow)>, StateError> {
    let Some((location, row)) = find(rows, bucket.id, key, name)? else { return Ok(None) };
    let object = match &row {
        VersionRow::Object(row) => Some(row),
        VersionRow::Marker(_) => None,
    };

    condition::check(&condition, object)?;
    if let WriteCondition::IfNoncurrent { newer, below_markers, .. } = condition
        && !is_surplus(rows, bucket, key, location, newer, &below_markers)?
    {
        return Err(Rejection::ObjectChanged.into());
    }
    Ok(Some((location, row)))
}

/// Permanently deletes a version, but does not release the blocks in `kept`. Returns its name if it
/// was a delete marker. A missing version is not an error.
pub(crate) fn remove(
    txn: &mut Txn<'_, '_>,
    bucket: &Bucket,
    key: &KeyName,
    version: &DeletedVersion,
    condition: WriteCondition,
    kept: &[BlockId],
) -> Result<Option<VersionName>, StateError> {
    let Some((location, row)) = find_if(txn, bucket, key, version.name, condition.clone())? else {
        return Ok(None);
    };

    // A lifecycle rule must not remove a version until both the version and the change that made it
    // noncurrent are replicated. The next scan finds it again.
    if let (
        WriteCondition::IfNoncurrent { .. } | WriteCondition::IfReplicated(_),
        VersionRow::Object(row),
    ) = (&condition, &row)
        && !row.rest.attributes.is_replica()
        && replication::replication_status(txn, bucket, key, row, StatusUse::Removal)?
            .is_some_and(|status| status != ReplicationStatus::Completed)
    {
        return Err(Rejection::ObjectChanged.into());
    }

    let (delta, removable, marker) = match row {
        VersionRow::Marker(marker) => (marker_usage(-1), None, Some(marker.name())),
        // The recovery may have lost the command that locked this version.
        VersionRow::Object(_)
            if bucket.lock.is_some() && deletion_guard::is_restore_unconfirmed(txn)? =>
        {
            return Err(Rejection::Unconfirmed.into());
        }
        VersionRow::Object(mut row) => {
            if let Data::Blocks(entries) = &mut row.rest.data {
                entries.retain(|entry| !kept.contains(&entry.block));
            }
            let delta = match location {
                VersionLocation::Current => current_usage(&row, -1),
                VersionLocation::Noncurrent(_) => noncurrent_usage(&row, -1),
            };
            let now_ms = lock::time(txn.now_ms, version.judged_ms);
            (delta, Some(RemovableVersion::check(row, now_ms, version.bypasses_governance)?), None)
        }
    };

    match location {
        VersionLocation::Current => write_current(txn, bucket, key, None)?,
        VersionLocation::Noncurrent(order) => {
            remove_noncurrent(txn, bucket.id, key, order, version.name)?
        }
    }

    count_deletion(txn, bucket, delta)?;
    let head = removable.as_ref().map(|RemovableVersion(row)| &row.head);
    changes::record(txn, bucket, key, EventType::Delete, (version.name, head), None)?;
    if let Some(removable) = removable {
        removable.release(txn, bucket, key)?;
    }
    if location == VersionLocation::Current || marker.is_some() {
        promote_newest(txn, bucket, key)?;
    }
    Ok(marker)
}

/// Maximum number of delete markers that are read to count newer objects, so that a command takes
/// little time. The command lists the objects below them.
pub(crate) const MARKERS_SKIPPED_MAX: u32 = 256;

/// Whether a version is noncurrent and has at least `newer_min` newer noncurrent objects.
fn is_surplus(
    rows: &impl Rows,
    bucket: &Bucket,
    key: &KeyName,
    location: VersionLocation,
    newer_min: u32,
    below_markers: &[VersionOrder],
) -> Result<bool, StoreError> {
    let VersionLocation::Noncurrent(order) = location else { return Ok(false) };
    let has_current = rows.contains(KEY, &key_row_key(bucket.id, key.as_bytes()))?;
    if !has_current && latest_noncurrent(rows, bucket.id, key)? == Some(order) {
        return Ok(false);
    }

    let (first, end) = (
        versions_prefix(bucket.id, key.as_bytes()),
        version_row_key(bucket.id, key.as_bytes(), order),
    );
    let (mut objects, mut markers, mut damage) = (0, 0, None);
    let mut counted_until = Vec::new();
    if newer_min > 0 {
        rows.scan(VERSION, &first, Some(&end), &mut |row_key, value| {
            match VersionRow::decode(row_key, value) {
                Ok(VersionRow::Object(_)) => objects += 1,
                Ok(VersionRow::Marker(_)) => markers += 1,
                Err(error) => damage = Some(error),
            }
            let is_finished =
                objects == newer_min || markers == MARKERS_SKIPPED_MAX || damage.is_some();
            if !is_finished {
                return ControlFlow::Continue(());
            }
            counted_until = row_key.to_vec();
            ControlFlow::Break(())
        })?;
    }
    if let Some(error) = damage {
        return Err(error);
    }

    // A listed object counts if it still exists, and has not been counted yet.
    for order in below_markers.iter().filter(|_| markers == MARKERS_SKIPPED_MAX) {
        let row_key = version_row_key(bucket.id, key.as_bytes(), *order);
        if counted_until < row_key
            && row_key < end
            && let Some(value) = rows.get(VERSION, &row_key)?
            && matches!(VersionRow::decode(&row_key, &value)?, VersionRow::Object(_))
        {
            objects += 1;
            counted_until = row_key;
        }
    }
    Ok(objects >= newer_min)
}

/// Makes the newest version of a key visible if it is an object and no other one is visible.
fn promote_newest(txn: &mut Txn<'_, '_>, bucket: &Bucket, key: &KeyName) -> Result<(), StateError> {
    let row_key = key_row_key(bucket.id, key.as_bytes());
    if bucket.versioning.is_none()
        || txn.contains(KEY, &row_key)?
        || wire::planted::marker_removal_hides()
    {
        return Ok(());
    }
    let Some((order, row)) = newest_noncurrent(txn, bucket.id, key)? else { return Ok(()) };
    let VersionRow::Object(mut row) = row else { return Ok(()) };

    let mut delta = noncurrent_usage(&row, -1);
    remove_noncurrent(txn, bucket.id, key, order, row.head.name())?;
    row.rest.state.noncurrent_ms = None;
    delta.add(&current_usage(&row, 1));
    write_current(txn, bucket, key, Some(&row))?;
    count_deletion(txn, bucket, delta)
}

/// Drops corrupt versions: the visible one if `has_current`, and those at the positions in
/// `noncurrent`. Adds `delta` to the usage counters. The caller releases their data.
pub(crate) fn drop_unreadable(
    txn: &mut Txn<'_, '_>,
    bucket: &Bucket,
    key: &KeyName,
    has_current: bool,
    noncurrent: &[VersionOrder],
    delta: UsageRow,
) -> Result<(), StateError> {
    count_deletion(txn, bucket, delta)?;
    if has_current {
        txn.discard(KEY, &key_row_key(bucket.id, key.as_bytes()))?;
        changes::record(txn, bucket, key, EventType::Delete, (VersionName::Null, None), None)?;
    }
    for order in noncurrent {
        txn.discard(VERSION, &version_row_key(bucket.id, key.as_bytes(), *order))?;
    }
    promote_newest(txn, bucket, key)
}

/// Writes back a version whose settings were changed.
pub(crate) fn write_back(
    txn: &mut Txn<'_, '_>,
    bucket: &Bucket,
    key: &KeyName,
    event: EventType,
    location: VersionLocation,
    row: KeyRow,
) -> Result<(), StoreError> {
    let details = details(bucket, &row);
    changes::record(txn, bucket, key, event, (row.head.name(), Some(&row.head)), details)?;
    match location {
        VersionLocation::Current => write_current(txn, bucket, key, Some(&row)),
        VersionLocation::Noncurrent(order) => {
            last_tags::record(txn, bucket, key, &row)?;
            let row_key = version_row_key(bucket.id, key.as_bytes(), order);
            txn.put_bytes(VERSION, &row_key, &VersionRow::Object(row).encode())
        }
    }
}

fn put_noncurrent(
    txn: &mut Txn<'_, '_>,
    bucket: BucketId,
    key: &KeyName,
    order: VersionOrder,
    row: VersionRow,
) -> Result<(), StoreError> {
    if row.name() == VersionName::Null {
        txn.put(NULL_VERSION, &key_row_key(bucket, key.as_bytes()), &order)?;
    }
    txn.put_bytes(VERSION, &version_row_key(bucket, key.as_bytes(), order), &row.encode())
}

fn remove_noncurrent(
    txn: &mut Txn<'_, '_>,
    bucket: BucketId,
    key: &KeyName,
    order: VersionOrder,
    name: VersionName,
) -> Result<(), StoreError> {
    if name == VersionName::Null {
        txn.delete(NULL_VERSION, &key_row_key(bucket, key.as_bytes()))?;
    }
    txn.delete(VERSION, &version_row_key(bucket, key.as_bytes(), order))?;
    Ok(())
}

/// Changes the counters. Fails if a quota does not allow it.
fn count(txn: &mut Txn<'_, '_>, bucket: &Bucket, delta: UsageRow) -> Result<(), StateError> {
    if delta != UsageRow::default() {
        usage::check_quota(txn, bucket, delta)?;
        txn.usage.add(bucket, delta);
    }
    Ok(())
}

/// Updates the usage counters for a deletion, without a quota check. A preimage may already have
/// been written, and after a rejection `DeleteKeys` would continue without undoing that.
fn count_deletion(
    txn: &mut Txn<'_, '_>,
    bucket: &Bucket,
    delta: UsageRow,
) -> Result<(), StateError> {
    if txn.level < FeatureLevel::V0_5 {
        return count(txn, bucket, delta);
    }
    if delta != UsageRow::default() {
        txn.usage.add(bucket, delta);
    }
    Ok(())
}

/// Recomputes the usage of a bucket from its readable versions.
pub(crate) fn count_readable(rows: &impl Rows, bucket: BucketId) -> Result<UsageRow, StoreError> {
    let (mut sum, from) = (UsageRow::default(), bucket.to_be_bytes());
    rows.scan_readable(KEY, &from, Some(&end_of(&from)), &mut |row_key, value| {
        sum.add(&current_usage(&KeyRow::decode(row_key, value)?, 1));
        Ok(ControlFlow::Continue(()))
    })?;

    rows.scan_readable(VERSION, &from, Some(&end_of(&from)), &mut |row_key, value| {
        sum.add(&match VersionRow::decode(row_key, value)? {
            VersionRow::Object(row) => noncurrent_usage(&row, 1),
            VersionRow::Marker(_) => marker_usage(1),
        });
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(sum)
}

fn current_usage(row: &KeyRow, times: i64) -> UsageRow {
    UsageRow { keys: times, bytes: times * row.head.size as i64, ..UsageRow::default() }
}

fn noncurrent_usage(row: &KeyRow, times: i64) -> UsageRow {
    let noncurrent_bytes = times * row.head.size as i64;
    let versions = VersionUsage { noncurrent: times, noncurrent_bytes, markers: 0 };
    UsageRow { versions, ..UsageRow::default() }
}

fn marker_usage(times: i64) -> UsageRow {
    UsageRow {
        versions: VersionUsage { markers: times, ..VersionUsage::default() },
        ..UsageRow::default()
    }
}

/// Returns the object details for a journal record, if the request needs them and they fit.
pub(crate) fn details(bucket: &Bucket, row: &KeyRow) -> Option<Box<ObjectDetails>> {
    let Some(ChangeSource::Request(request)) = bucket.changed_by.as_deref() else { return None };
    request.client.as_ref().filter(|_| bucket.has_journal)?;

    let details = ObjectDetails::new(&row.head, &row.rest.attributes, &row.rest.state.settings);
    (encode(&details).len() <= CHANGE_DETAILS_BYTES_MAX).then(|| Box::new(details))
}
