//! Buckets, and links to them. Buckets are grouped into volumes, and the S3 API exposes those of
//! the volume `s3v`.
//!
//! A *link* is an alias for another bucket. A call through a link acts on the target's keys, quota,
//! usage and configuration. Only deleting the bucket acts on the link itself. A link can also point
//! to a snapshot of a bucket. Such a link is read-only, and only [`resolve_reader`] and
//! [`check_reader`] accept it.
//!
//! Gateways authorize requests from cached bucket configuration and credentials. If a policy is
//! revoked, a gateway with a stale cache would still allow the request. A gateway's call on a
//! bucket therefore carries the versions of the configuration and credentials that the gateway
//! used. [`check`] rejects outdated ones, and the gateway refreshes its cache and authorizes again.
//!
//! Invariants:
//! * A deleted bucket has no keys. Its uploads are gone or queued for deletion.
//! * Links never form a cycle. A link whose target was deleted resolves to `NoSuchBucket`.

use std::ops::ControlFlow;
use std::sync::LazyLock;

use serde::{Deserialize, Serialize};
use store::{Rows, StoreError};
use wire::cluster::upgrade::FeatureLevel;
use wire::ids::BucketId;
use wire::limits::BUCKETS_PER_OWNER_MAX;
use wire::names::{BucketName, S3_VOLUME, VolumeName};
use wire::object::version_id::VersionIdKey;
use wire::om::{
    BucketInfo, BucketPage, BucketRef, BucketSettings, CLONE_OF, CreateBucket, GetBucket,
    HAS_SNAPSHOTS, LIFECYCLE, ListBuckets, NOTIFICATION, NewBucketOptions, ObjectLock, QuotaUnit,
    REPLICATION, Rejection, SNAPSHOT_LINK, SetBucketVersioning, SetDefaultReplication,
    SetObjectLock, UserId, UserInfo, Versioning, WATCHED, WriteContext,
};
use wire::storage::block::Replication;

use crate::state::apply::{Apply, DirectCall};
use crate::state::buckets::metadata_usage::{self, Purpose, Resource};
use crate::state::buckets::schema::{
    BUCKET, BUCKET_ID, BucketRow, OWNER, SCHEDULE, bucket_of_row_key, bucket_row_key, owner_row_key,
};
use crate::state::buckets::{bucket_config, cross_group, snapshot, usage, volume};
use crate::state::cluster::schema::{
    DefaultsRow, META, META_DEFAULT_CHOSEN, META_DEFAULTS, META_VERSION_ID_KEY,
};
use crate::state::credentials::access;
use crate::state::encoding::{corrupt, decode, encode};
use crate::state::{Bucket, ClusterSettings, RowsExt, StateError, Txn, after, end_of};

/// Maximum number of links that are followed one after the other.
const LINKS_MAX: usize = 8;

/// The volume of S3's buckets.
pub(crate) fn s3_volume() -> VolumeName {
    static NAME: LazyLock<VolumeName> =
        LazyLock::new(|| VolumeName::new(S3_VOLUME).expect("it is a legal name"));
    NAME.clone()
}

/// Returns the row of a bucket or link. Links are not followed.
pub(crate) fn row(
    rows: &impl Rows,
    volume: &VolumeName,
    name: &BucketName,
) -> Result<Option<BucketRow>, StoreError> {
    rows.row(BUCKET, &bucket_row_key(volume.as_str(), name.as_str()))
}

/// Follows links, and returns the bucket that they lead to. Rejects a link to a snapshot.
pub(crate) fn resolve(
    rows: &impl Rows,
    volume: VolumeName,
    name: BucketName,
) -> Result<(Bucket, BucketRow), StateError> {
    resolve_reader(rows, volume, name).and_then(unless_snapshot)
}

fn unless_snapshot(found: (Bucket, BucketRow)) -> Result<(Bucket, BucketRow), StateError> {
    if found.0.snapshots.shown.is_some() { Err(Rejection::ReadOnly.into()) } else { Ok(found) }
}

/// Turns a bucket's row into what callers see through a link to one of its snapshots. It gets the
/// link's id, so that gateway caches never confuse the two.
fn show_as_link(row: &mut BucketRow, link: &BucketRow) {
    (row.id, row.created_ms, row.snapshots) = (link.id, link.created_ms, link.snapshots);
    let acting = [&LIFECYCLE, &NOTIFICATION, &REPLICATION, &WATCHED, &HAS_SNAPSHOTS, &CLONE_OF];
    let mut documents = std::mem::take(&mut row.settings).documents;
    documents.retain(|kind| !acting.contains(&kind));
    documents.push(SNAPSHOT_LINK.clone());
    documents.sort();
    row.settings.documents = documents;
}

/// Rejects with `InGroup` if the row belongs to another OM group. Such a row is a directory entry
/// or the copy of a link.
pub(crate) fn check_group(current: ClusterSettings, row: &BucketRow) -> Result<(), Rejection> {
    let group = row.id.group();
    if group == current.defaults.group { Ok(()) } else { Err(Rejection::InGroup(group)) }
}

/// Like [`resolve`], but also follows a link to a snapshot.
pub(crate) fn resolve_reader(
    rows: &impl Rows,
    volume: VolumeName,
    name: BucketName,
) -> Result<(Bucket, BucketRow), StateError> {
    let (bucket, row) = follow_links(rows, volume, name)?;
    if !row.id.group().is_first() {
        check_group(rows.current()?, &row)?;
    }
    Ok((bucket, row))
}

/// Rejects a call as stale unless a name in volume `s3v` leads to this id.
pub(crate) fn check_name(
    rows: &impl Rows,
    name: &BucketName,
    id: BucketId,
) -> Result<(), StateError> {
    let (_, row) = follow_links(rows, s3_volume(), name.clone())?;
    if row.id == id { Ok(()) } else { Err(replaced(name, row).into()) }
}

/// Returns the id of the bucket that a name in volume `s3v` leads to, in whichever group it is.
pub(crate) fn id_of_name(rows: &impl Rows, name: &BucketName) -> Result<BucketId, StateError> {
    Ok(follow_links(rows, s3_volume(), name.clone())?.1.id)
}

/// Returns a rejection that makes the gateway look the bucket up again. It has an invalid id,
/// because the row may be a directory entry, which lacks the policy and must never be cached.
fn replaced(name: &BucketName, row: BucketRow) -> Rejection {
    let row = BucketRow { id: BucketId(0), ..row };
    let unset = ClusterSettings { is_before_pinning: true, ..ClusterSettings::default() };
    Rejection::StaleBucket(Box::new(row.info(name.clone(), unset)))
}

/// Like [`resolve_reader`], but may return an entry of the directory.
fn follow_links(
    rows: &impl Rows,
    volume: VolumeName,
    name: BucketName,
) -> Result<(Bucket, BucketRow), StateError> {
    let (mut volume, mut name, mut link) = (volume, name, None);
    for _ in 0..=LINKS_MAX {
        let mut row = row(rows, &volume, &name)?.ok_or(Rejection::NoSuchBucket)?;
        match row.source.take() {
            None => {
                let (id, owner, quota) = (row.id, row.owner.id.clone(), row.quota);
                if let Some(link) = &link {
                    show_as_link(&mut row, link);
                }
                let BucketSettings { versioning, lock, .. } = row.settings;
                let bucket = Bucket {
                    id,
                    volume,
                    name,
                    owner,
                    quota,
                    versioning,
                    lock,
                    has_journal: row.settings.has_journal(),
                    is_replicated: row.settings.documents.contains(&REPLICATION),
                    changed_by: None,
                    snapshots: row.snapshots,
                };
                return Ok((bucket, row));
            }
            Some(source) => {
                (volume, name) = source;
                link = row.snapshots.shown.is_some().then_some(row);
            }
        }
    }
    Err(Rejection::NoSuchBucket.into())
}

/// Returns the bucket with this id, unless it was deleted.
pub(crate) fn by_id(rows: &impl Rows, id: BucketId) -> Result<Option<Bucket>, StateError> {
    Ok(row_by_id(rows, id)?.map(|(bucket, _)| bucket))
}

/// Like [`by_id`], but also returns the bucket's row.
pub(crate) fn row_by_id(
    rows: &impl Rows,
    id: BucketId,
) -> Result<Option<(Bucket, BucketRow)>, StateError> {
    let Some(row_key) = rows.get(BUCKET_ID, &id.to_be_bytes())? else { return Ok(None) };
    let (volume, name) = bucket_of_row_key(&row_key)
        .and_then(|(volume, name)| Some((VolumeName::new(volume).ok()?, name)))
        .ok_or_else(|| corrupt(BUCKET_ID, &id.to_be_bytes()))?;
    resolve(rows, volume, name).map(Some)
}

/// Rejects a link from (volume, name) to `source` that would form a cycle or too long a chain.
pub(crate) fn check_link(
    rows: &impl Rows,
    volume: &VolumeName,
    name: &BucketName,
    source: &(VolumeName, BucketName),
) -> Result<(), StateError> {
    let mut next = source.clone();
    for _ in 0..LINKS_MAX {
        if (&next.0, &next.1) == (volume, name) {
            return Err(Rejection::Invalid("the link would lead to itself".to_owned()).into());
        }
        match row(rows, &next.0, &next.1)?.and_then(|row| row.source) {
            Some(source) => next = source,
            None => return Ok(()),
        }
    }
    Err(Rejection::Invalid(format!("the link would lead through more than {LINKS_MAX} others"))
        .into())
}

/// Resolves a bucket, and rejects the call if the caller's cached configuration or credentials are
/// stale.
pub(crate) fn check(
    rows: &impl Rows,
    current: ClusterSettings,
    bucket: &BucketRef,
) -> Result<Bucket, StateError> {
    check_row(rows, current, bucket).map(|(bucket, _)| bucket)
}

/// Like [`check`], but also returns the bucket's row.
pub(crate) fn check_row(
    rows: &impl Rows,
    current: ClusterSettings,
    bucket: &BucketRef,
) -> Result<(Bucket, BucketRow), StateError> {
    check_reader(rows, current, bucket).and_then(unless_snapshot)
}

/// Like [`check_row`], for a call that can also read a snapshot.
pub(crate) fn check_reader(
    rows: &impl Rows,
    current: ClusterSettings,
    bucket: &BucketRef,
) -> Result<(Bucket, BucketRow), StateError> {
    access::check_reader(rows, current, &bucket.access_key, bucket.access_version)?;
    let (mut found, row) = follow_links(rows, s3_volume(), bucket.name.clone())?;
    if check_group(current, &row).is_err() {
        return Err(replaced(&bucket.name, row).into());
    }

    let config_version = row.config_version + current.defaults.version;
    if row.id != bucket.id || config_version != bucket.config_version {
        return Err(Rejection::StaleBucket(Box::new(row.info(bucket.name.clone(), current))).into());
    }

    if let Some(name) = &bucket.snapshot {
        // A link has no snapshots of its own, so none is found under its id.
        found.snapshots.shown = Some(snapshot::find(rows, row.id, name)?.0);
    }
    Ok((Bucket { changed_by: bucket.changed_by.clone(), ..found }, row))
}

/// Returns a bucket of volume `s3v` by its name.
pub(crate) fn get(
    rows: &impl Rows,
    current: ClusterSettings,
    request: &GetBucket,
) -> Result<BucketInfo, StateError> {
    let GetBucket { name, authority } = request;
    access::check_reader(rows, current, &authority.access_key, authority.access_version)?;
    let (found, row) = resolve_reader(rows, s3_volume(), name.clone())?;
    let source = Some(found.name).filter(|source| source != name);
    Ok(BucketInfo { source, ..row.info(name.clone(), current) })
}

impl Apply for CreateBucket {
    type Output = BucketInfo;

    fn context(&self) -> Option<WriteContext> {
        Some(self.context)
    }

    fn apply(self, txn: &mut Txn) -> Result<BucketInfo, StateError> {
        access::check(txn, txn.current, &self.authority.access_key, self.authority.access_version)?;
        if let Some(row) = row(txn, &s3_volume(), &self.name)? {
            if row.owner.id == self.owner.id {
                check_group(txn.current, &row)?;
            }
            return Err(Rejection::BucketExists { owner: row.owner.id }.into());
        }

        let row = new_row(txn, self.owner, self.location)?;
        let mut settings = BucketSettings::default();
        let NewBucketOptions { lock, documents, schedule } = self.options;
        if let Some(id_key) = lock {
            settings.versioning =
                Some(Versioning { is_enabled: true, id_key: version_id_key(txn, id_key)? });
            settings.lock = Some(ObjectLock::default());
        }
        for (kind, document) in documents {
            bucket_config::add(txn, row.id, &mut settings, kind, document)?;
        }

        let row = BucketRow { settings, ..row };
        add(txn, &s3_volume(), &self.name, &row)?;
        if let Some(schedule) = schedule {
            txn.put(SCHEDULE, &row.id.to_be_bytes(), &schedule)?;
        }
        Ok(row.info(self.name, txn.current))
    }
}

/// Returns the cluster's key for encoding version ids. Stores the random key `drawn` if there is
/// none yet.
fn version_id_key(txn: &mut Txn<'_, '_>, drawn: VersionIdKey) -> Result<VersionIdKey, StoreError> {
    if let Some(known) = txn.row(META, META_VERSION_ID_KEY)? {
        return Ok(known);
    }
    txn.put(META, META_VERSION_ID_KEY, &drawn)?;
    Ok(drawn)
}

/// A bucket with an object lock or with replication rules stays versioned.
impl Apply for SetBucketVersioning {
    type Output = ();

    fn context(&self) -> Option<WriteContext> {
        Some(self.context)
    }

    fn apply(self, txn: &mut Txn) -> Result<(), StateError> {
        let (bucket, mut row) = check_row(txn, txn.current, &self.bucket)?;
        let Self { is_enabled, id_key, .. } = self;
        if !is_enabled && (bucket.lock.is_some() || bucket.is_replicated) {
            return Err(Rejection::WrongVersioning.into());
        }

        let versioning = Some(Versioning { is_enabled, id_key: version_id_key(txn, id_key)? });
        if row.settings.versioning != versioning {
            row.settings.versioning = versioning;
            put_changed(txn, &bucket, row)?;
        }
        Ok(())
    }
}

impl DirectCall for SetBucketVersioning {}

/// The bucket must be versioned.
impl Apply for SetObjectLock {
    type Output = ();

    fn context(&self) -> Option<WriteContext> {
        Some(self.context)
    }

    fn apply(self, txn: &mut Txn) -> Result<(), StateError> {
        let (bucket, mut row) = check_row(txn, txn.current, &self.bucket)?;
        if !row.settings.is_versioning_enabled() {
            return Err(Rejection::WrongVersioning.into());
        }
        row.settings.lock = Some(self.lock);
        put_changed(txn, &bucket, row)?;
        Ok(())
    }
}

impl DirectCall for SetObjectLock {}

/// Writes a bucket's row with a new configuration version, which invalidates gateway caches.
pub(crate) fn put_changed(
    txn: &mut Txn<'_, '_>,
    bucket: &Bucket,
    mut row: BucketRow,
) -> Result<(), StoreError> {
    row.config_version += 1;
    txn.put(BUCKET, &bucket_row_key(bucket.volume.as_str(), bucket.name.as_str()), &row)
}

/// Returns the row of the bucket that this command creates. A secondary group needs a reservation.
pub(crate) fn new_row(
    txn: &Txn,
    owner: UserInfo,
    location: String,
) -> Result<BucketRow, Rejection> {
    if txn.current.defaults.group.is_first() {
        return Ok(BucketRow::new(BucketId(txn.index), owner, txn.now_ms, location));
    }
    let entry = txn.reservation.as_ref().filter(|entry| entry.owner.id == owner.id);
    let entry = entry.ok_or(Rejection::ObjectChanged)?;
    Ok(BucketRow::new(entry.id, entry.owner.clone(), entry.created_ms, location))
}

/// Writes the rows of a new bucket or link.
pub(crate) fn add(
    txn: &mut Txn<'_, '_>,
    volume: &VolumeName,
    name: &BucketName,
    row: &BucketRow,
) -> Result<(), StateError> {
    if volume.as_str() == S3_VOLUME {
        let limit = usage::account_quota(txn, &row.owner.id)?.buckets;
        let wanted = owned_count(txn, &row.owner.id)? + 1;
        if let Some(limit) = limit.filter(|limit| wanted > *limit && !txn.ignores_quotas) {
            let (of, unit) = (usage::account_name(&row.owner.id), QuotaUnit::Buckets);
            return Err(Rejection::QuotaExceeded { of, unit, limit, wanted }.into());
        }
        add_to_owner(txn, &row.owner.id, name)?;
    }

    volume::add_bucket(txn, volume)?;
    let bytes = encode(row).len() + bucket_config::stored_bytes_of_all(txn, row)?;
    metadata_usage::create(txn, &row.owner.id, Resource::Bucket(row.id), bytes, Purpose::Ordinary)?;
    let row_key = bucket_row_key(volume.as_str(), name.as_str());
    cross_group::record_bucket(txn, &row_key, row)?;
    if row.source.is_none() && check_group(txn.current, row).is_ok() {
        txn.put_bytes(BUCKET_ID, &row.id.to_be_bytes(), &row_key)?;
    }
    Ok(txn.put(BUCKET, &row_key, row)?)
}

/// Applies to one bucket or to the cluster. A change raises the
/// configuration version of that bucket, or of all buckets.
impl Apply for SetDefaultReplication {
    type Output = ();

    fn apply(self, txn: &mut Txn) -> Result<(), StateError> {
        let Some(name) = self.bucket else {
            let Some(replication) = self.replication else {
                let message = "the cluster's default replication cannot be left open";
                return Err(Rejection::Invalid(message.to_owned()).into());
            };
            set_defaults(txn, replication)?;
            if txn.level >= FeatureLevel::V0_5 {
                txn.put(META, META_DEFAULT_CHOSEN, &true)?;
            }
            return Ok(());
        };

        let (bucket, mut row) = resolve(txn, s3_volume(), name)?;
        if row.replication != self.replication {
            row.replication = self.replication;
            put_changed(txn, &bucket, row)?;
        }
        Ok(())
    }
}

fn set_defaults(
    txn: &mut Txn<'_, '_>,
    replication: wire::storage::block::Replication,
) -> Result<(), StoreError> {
    let before = txn.row::<DefaultsRow>(META, META_DEFAULTS)?;
    let DefaultsRow { replication: now, version, .. } = before.unwrap_or_default();
    // Write the first setting even if it equals the built-in default, so that `InitDefaults` does
    // not replace it.
    if before.is_none() || now != replication {
        let version = if now == replication { version } else { version + 1 };
        let row = DefaultsRow { replication, version, ..before.unwrap_or_default() };
        cross_group::record_settings_changed(txn)?;
        txn.put(META, META_DEFAULTS, &row)?;
        txn.current.defaults = row;
    }
    Ok(())
}

/// Returns whether an operator has chosen the store's default replication.
pub(crate) fn is_default_chosen(rows: &impl Rows) -> Result<bool, StoreError> {
    // Before feature level 6, the only trace of a choice was that it incremented the version. A
    // recovery raises the version to a timestamp, which hides that trace. Assume no choice in that
    // case, because it errs towards more replicas.
    let version = rows.current()?.defaults.version;
    let was_counted = (1..1 << 32).contains(&version);
    Ok(rows.row(META, META_DEFAULT_CHOSEN)?.unwrap_or(was_counted))
}

/// Sets the cluster's default replication from the configuration, unless it is already set.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct InitDefaults {
    pub(crate) replication: Replication,
}

impl Apply for InitDefaults {
    type Output = ();

    fn apply(self, txn: &mut Txn) -> Result<(), StateError> {
        if !txn.contains(META, META_DEFAULTS)? {
            set_defaults(txn, self.replication)?;
        }
        Ok(())
    }
}

/// Handles `ListBuckets` for one owner. A link shows the bucket that it leads to, or itself if that
/// is gone.
pub(crate) fn list(
    rows: &impl Rows,
    current: ClusterSettings,
    request: &ListBuckets,
) -> Result<BucketPage, StateError> {
    access::check(rows, current, &request.authority.access_key, request.authority.access_version)?;

    let base = owner_row_key(&request.owner, &request.prefix);
    let names_at = owner_row_key(&request.owner, "").len();
    let behind = after(&owner_row_key(&request.owner, &request.after));
    let from = if request.after.is_empty() { base.clone() } else { behind.max(base.clone()) };

    let mut names = Vec::new();
    let mut is_truncated = false;
    rows.scan(OWNER, &from, Some(&end_of(&base)), &mut |row_key, _| {
        let name = std::str::from_utf8(&row_key[names_at..])
            .ok()
            .and_then(|name| BucketName::new(name).ok());
        // The row without a name holds the count.
        let Some(name) = name else { return ControlFlow::Continue(()) };
        if names.len() as u64 >= u64::from(request.max) {
            is_truncated = request.max > 0;
            return ControlFlow::Break(());
        }
        names.push(name);
        ControlFlow::Continue(())
    })?;

    let mut buckets = Vec::with_capacity(names.len());
    for name in names {
        let own = match follow_links(rows, s3_volume(), name.clone()) {
            Ok((_, row)) => Some(row),
            Err(StateError::Reject(_)) => row(rows, &s3_volume(), &name)?,
            Err(fault) => return Err(fault),
        };
        buckets.extend(own.map(|row| row.info(name, current)));
    }
    Ok(BucketPage { buckets, is_truncated })
}

/// Returns the number of this group's buckets and links, up to `count_max`. For operators.
pub(crate) fn count(rows: &impl Rows, count_max: usize) -> Result<usize, StoreError> {
    let (mut count, current) = (0, rows.current()?);
    rows.scan_readable(BUCKET, &[], None, &mut |row_key, value| {
        count += usize::from(check_group(current, &decode(BUCKET, row_key, value)?).is_ok());
        Ok(if count == count_max { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    })?;
    Ok(count)
}

/// Adds a bucket of volume `s3v` to the list of its owner.
pub(crate) fn add_to_owner(
    txn: &mut Txn<'_, '_>,
    owner: &UserId,
    name: &BucketName,
) -> Result<(), StateError> {
    let count = owned_count(txn, owner)?;
    if count >= BUCKETS_PER_OWNER_MAX as u64 && !txn.ignores_quotas {
        return Err(Rejection::TooManyBuckets.into());
    }
    txn.put_bytes(OWNER, &owner_row_key(owner, name.as_str()), &[])?;
    Ok(txn.put(OWNER, &owner_row_key(owner, ""), &(count + 1))?)
}

/// Removes a bucket of volume `s3v` from the list of its owner.
pub(crate) fn remove_from_owner(
    txn: &mut Txn<'_, '_>,
    owner: &UserId,
    name: &BucketName,
) -> Result<(), StoreError> {
    let count = owned_count(txn, owner)?;
    txn.delete(OWNER, &owner_row_key(owner, name.as_str()))?;
    txn.put(OWNER, &owner_row_key(owner, ""), &count.saturating_sub(1))
}

/// Returns the number of an account's buckets and links in volume `s3v`.
pub(crate) fn owned_count(rows: &impl Rows, owner: &UserId) -> Result<u64, StoreError> {
    Ok(rows.row(OWNER, &owner_row_key(owner, ""))?.unwrap_or(0))
}
