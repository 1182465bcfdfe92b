//! Checks what must hold for all rows after any command. The scripts and the model test use it.
//!
//! Versions, saved rows, parts and queued work tell who holds a block. `block` must say the same.
//! No id may be lent, owned or freed twice, and no id that was lent may be lost.

use std::collections::{BTreeMap, BTreeSet};

use serde::de::DeserializeOwned;
use store::{ReadView, Rows};
use wire::ids::{BlockId, BucketId, LocalId, SnapshotId, VersionOrder, WriteId};
use wire::names::KeyName;
use wire::om::{HAS_SNAPSHOTS, SnapshotKind, SnapshotSchedule, VersionName};

use crate::state::blocks::loan::first_of;
use crate::state::blocks::schema::{
    BLOCK, BLOCK_REF, BlockRefRow, BlockRow, BlockState, DELETED, Data, DeletedRow, LAYOUT, LOAN,
    LoanRow, STAGED, StagedRow,
};
use crate::state::blocks::{layout, lease};
use crate::state::buckets::schema::{
    BUCKET, BUCKET_CONFIG, BUCKET_ID, BucketRow, DocumentRow, FootprintRow, METADATA_USAGE,
    PREIMAGE, SCHEDULE, SNAPSHOT, SNAPSHOT_COUNT, SWEEP, SnapshotRow, SweepRow, USAGE, UsageRow,
    VOLUME, VolumeRow, bucket_of_row_key, document_row_key, snapshot_of_row_key,
};
use crate::state::buckets::upload_usage::upload_usage_key;
use crate::state::buckets::usage::{
    account_quota, account_usage_key, bucket_usage_key, volume_usage_key,
};
use crate::state::buckets::{bucket, snapshot};
use crate::state::cluster::schema::{SESSION, SESSION_NONCE, SessionRow, WORK, Work, WorkRow};
use crate::state::objects::multipart::runs_contain;
use crate::state::objects::schema::{
    FORMER_NAMES, KEY, KeyRow, LAST_TAGS, LastTagsRow, NULL_VERSION, PART, PartRow, REFCOUNT,
    SHARED_WRITE, UPLOAD, UploadRow, VERSION, VersionRow, refcount_of_row_key, version_order_of,
};
use crate::state::objects::{listing, preimage, refcount};
use crate::state::{RowsExt, end_of};

fn all<T: DeserializeOwned>(view: &ReadView, table: store::Table) -> Vec<(Vec<u8>, T)> {
    view.rows(table, &[], None, usize::MAX).unwrap()
}

/// Returns the blocks in a write's `layout` rows from a byte on.
fn layout_blocks(view: &ReadView, write_id: WriteId, from: u64) -> Vec<BlockId> {
    let page = layout::layout_page(view, write_id, from, usize::MAX).unwrap();
    page.unwrap_or_default().1.into_iter().map(|entry| entry.block).collect()
}

fn keys(view: &ReadView) -> Vec<(Vec<u8>, KeyRow)> {
    let mut rows = Vec::new();
    view.scan(KEY, &[], None, &mut |row_key, value| {
        rows.push((row_key.to_vec(), KeyRow::decode(row_key, value).unwrap()));
        std::ops::ControlFlow::Continue(())
    })
    .unwrap();
    rows
}

/// The rows of `version`, with bucket, key and place.
pub(super) fn versions(view: &ReadView) -> Vec<((BucketId, KeyName), VersionOrder, VersionRow)> {
    let mut rows = Vec::new();
    view.scan(VERSION, &[], None, &mut |row_key, value| {
        let (bucket, key) = row_key.split_first_chunk().unwrap();
        let key = KeyName::from_bytes(&listing::unescaped(key).unwrap()).unwrap();
        let order = version_order_of(row_key).unwrap();
        let name = (BucketId(u64::from_be_bytes(*bucket)), key);
        rows.push((name, order, VersionRow::decode(row_key, value).unwrap()));
        std::ops::ControlFlow::Continue(())
    })
    .unwrap();
    rows
}

/// All objects, visible or not, with their bucket and key.
pub(super) fn objects(view: &ReadView) -> Vec<((BucketId, KeyName), KeyRow)> {
    let visible = keys(view).into_iter().map(|(row_key, row)| {
        let (bucket, key) = row_key.split_first_chunk().unwrap();
        ((BucketId(u64::from_be_bytes(*bucket)), KeyName::from_bytes(key).unwrap()), row)
    });
    let others = versions(view).into_iter().filter_map(|(name, _, row)| match row {
        VersionRow::Object(row) => Some((name, row)),
        VersionRow::Marker(_) => None,
    });
    visible.chain(others).collect()
}

fn bucket_at(row_key: &[u8]) -> BucketId {
    BucketId(u64::from_be_bytes(*row_key.first_chunk().unwrap()))
}

/// The rows of `past`, with bucket, key and snapshot.
fn saved_rows(view: &ReadView) -> Vec<((BucketId, KeyName), SnapshotId, Option<KeyRow>)> {
    let mut rows = Vec::new();
    view.scan(PREIMAGE, &[], None, &mut |row_key, value| {
        let name = (bucket_at(row_key), preimage::key_of(row_key).unwrap());
        rows.push((name, snapshot_of_row_key(row_key), preimage::decode(row_key, value).unwrap()));
        std::ops::ControlFlow::Continue(())
    })
    .unwrap();
    rows
}

/// Like [`objects`], and the saved ones under the bucket id that they have in `holder`.
fn objects_and_saved(view: &ReadView) -> Vec<((BucketId, KeyName), KeyRow)> {
    let saved = saved_rows(view).into_iter();
    let saved = saved.filter_map(|((id, key), _, row)| Some(((refcount::saved(id), key), row?)));
    saved.chain(objects(view)).collect()
}

/// Returns who holds which block, according to versions, parts and queued work.
fn holders(view: &ReadView) -> BTreeMap<BlockId, BTreeSet<WriteId>> {
    let mut holders: BTreeMap<BlockId, BTreeSet<WriteId>> = BTreeMap::new();
    let mut hold = |block: BlockId, write_id: WriteId| {
        assert!(
            holders.entry(block).or_default().insert(write_id),
            "{block} is held twice by {write_id}"
        );
    };

    let mut sharers: BTreeMap<WriteId, u64> = BTreeMap::new();
    for (_, row) in objects_and_saved(view) {
        // Several versions can have the data of one write, which holds its blocks once.
        let sharers = sharers.entry(row.rest.write_id).or_default();
        *sharers += 1;
        if *sharers > 1 {
            continue;
        }
        match row.rest.data {
            Data::Empty | Data::Inline(_) => {}
            Data::Blocks(entries) => {
                entries.iter().for_each(|entry| hold(entry.block, row.rest.write_id))
            }
            Data::Layout { entries } => {
                let blocks = layout_blocks(view, row.rest.write_id, 0);
                assert_eq!(blocks.len() as u64, entries, "a layout has its entries");
                blocks.into_iter().for_each(|block| hold(block, row.rest.write_id));
            }
        }
    }

    check_counts(view);

    // The blocks of a part belong to its upload, also while they are staged or being released.
    let owner_of = |block: BlockId, write_id| {
        let row = view.row::<BlockRow>(BLOCK, &block.to_row_key()).unwrap().unwrap();
        if row.references == 1 { row.owner } else { write_id }
    };
    for (row_key, row) in all::<StagedRow>(view, STAGED) {
        let write_id = WriteId::from_row_key(*row_key.first_chunk().unwrap());
        let blocks = layout_blocks(view, write_id, 0);
        assert_eq!(blocks.len() as u64, row.entries, "staged blocks are counted");
        blocks.into_iter().for_each(|block| hold(block, owner_of(block, write_id)));
    }

    let mut used_parts: BTreeMap<WriteId, Vec<(u32, u32)>> = BTreeMap::new();
    for (_, row) in all::<WorkRow>(view, WORK) {
        match row.work {
            Work::Release { write_id, blocks } => {
                blocks.into_iter().for_each(|block| hold(block, write_id))
            }
            Work::Layout { write_id } => {
                layout_blocks(view, write_id, first_byte(view, write_id))
                    .into_iter()
                    .for_each(|block| hold(block, write_id));
            }
            Work::ReleaseLayout { write_id, from } => {
                let blocks = layout_blocks(view, write_id, from).into_iter();
                blocks.for_each(|block| hold(block, owner_of(block, write_id)));
            }
            Work::Parts { upload, used } => {
                used_parts.insert(upload, used);
            }
            Work::Free { .. }
            | Work::DropLayout { .. }
            | Work::Uploads { .. }
            | Work::Session { .. }
            | Work::Changes { .. }
            | Work::Failures { .. }
            | Work::Sweep { .. }
            | Work::Journal { .. } => {}
        }
    }

    for (row_key, row) in all::<PartRow>(view, PART) {
        let upload = WriteId::from_row_key(*row_key.first_chunk().unwrap());
        let part = u32::from_be_bytes(*row_key.last_chunk().unwrap());
        if !used_parts.get(&upload).is_some_and(|used| runs_contain(used, part)) {
            row.blocks.iter().for_each(|entry| hold(entry.block, upload));
            let staged = row.layout.map(|layout| layout_blocks(view, layout.write_id, 0));
            staged.into_iter().flatten().for_each(|block| hold(block, upload));
        }
    }
    holders
}

/// Returns where the rows that are left of a write's layout begin.
fn first_byte(view: &ReadView, write_id: WriteId) -> u64 {
    let prefix = write_id.to_row_key();
    let first = view.seek(LAYOUT, &prefix, Some(&end_of(&prefix))).unwrap();
    first.map_or(0, |(row_key, _)| layout::first_byte_of(&row_key))
}

/// The numbers of versions with the data of a write, by their bucket and key.
type RefCounts = BTreeMap<WriteId, BTreeMap<(BucketId, KeyName), u64>>;

fn holder_rows(view: &ReadView) -> RefCounts {
    let mut counts = RefCounts::new();
    for (row_key, count) in all::<u64>(view, REFCOUNT) {
        let (write_id, bucket, key) = refcount_of_row_key(&row_key).unwrap();
        counts.entry(write_id).or_default().insert((bucket, key), count);
    }
    counts
}

/// Checks that each write with several versions is counted, in exactly one table.
fn check_counts(view: &ReadView) {
    let mut actual = RefCounts::new();
    for (name, row) in objects_and_saved(view) {
        *actual.entry(row.rest.write_id).or_default().entry(name).or_default() += 1;
    }

    for (write_id, counts) in holder_rows(view) {
        assert_eq!(actual.remove(&write_id), Some(counts), "the holders of {write_id} are counted");
    }
    for (row_key, count) in all::<u64>(view, SHARED_WRITE) {
        let versions = actual.remove(&WriteId::from_row_key(*row_key.first_chunk().unwrap()));
        assert_eq!(versions.unwrap().into_values().collect::<Vec<_>>(), [count]);
    }
    for (write_id, counts) in actual {
        assert!(
            counts.keys().all(|(id, _)| !refcount::bucket_of(*id).1),
            "a saved row has a count"
        );
        assert_eq!(counts.into_values().sum::<u64>(), 1, "{write_id} is shared without a count");
    }
}

/// Returns the ids on loan, and those that have left their loan and are queued to be freed.
fn unowned(view: &ReadView) -> Vec<BlockId> {
    let mut ids = Vec::new();
    for (row_key, row) in all::<LoanRow>(view, LOAN) {
        let (container, first) = first_of(&row_key);
        for distance in 0..row.count {
            if row.left[usize::from(distance / 8)] & (1 << (distance % 8)) != 0 {
                ids.push(BlockId { container, local: LocalId(first.0 + u64::from(distance)) });
            }
        }
    }

    for (_, row) in all::<WorkRow>(view, WORK) {
        if let Work::Free { container, runs } = row.work {
            for (first, count) in runs {
                let locals = first.0..first.0 + u64::from(count);
                ids.extend(locals.map(|local| BlockId { container, local: LocalId(local) }));
            }
        }
    }
    ids
}

/// Returns how many queued ids are in retired containers. They are dropped without a row in
/// `block`.
pub(crate) fn queued_in_retired_containers(view: &ReadView) -> usize {
    let works = all::<WorkRow>(view, WORK).into_iter();
    let counts = works.map(|(_, row)| match row.work {
        Work::Free { container, runs } if lease::is_retired(view, container).unwrap() => {
            runs.iter().map(|(_, count)| usize::from(*count)).sum()
        }
        _ => 0,
    });
    counts.sum()
}

/// Checks everything. `lent` are all ids that were ever lent, `gone` is the number of those that
/// were deleted.
pub(crate) fn check(view: &ReadView, lent: &BTreeSet<BlockId>, gone: usize) {
    let holders = holders(view);
    let mut names: BTreeMap<WriteId, (BucketId, KeyName)> =
        objects(view).into_iter().map(|(name, row)| (row.rest.write_id, name)).collect();
    holder_rows(view).keys().for_each(|shared| drop(names.remove(shared)));
    check_names(view);

    let mut accounted = BTreeSet::new();
    for id in unowned(view) {
        assert!(accounted.insert(id), "{id} is on loan twice");
        assert!(
            !view.contains(BLOCK, &id.to_row_key()).unwrap(),
            "{id} is on loan and has a block row"
        );
    }

    let mut queued: BTreeMap<BlockId, usize> = BTreeMap::new();
    for (_, row) in all::<DeletedRow>(view, DELETED) {
        *queued.entry(row.block).or_default() += 1;
    }

    for (row_key, row) in all::<BlockRow>(view, BLOCK) {
        let (container, local) = first_of(&row_key);
        let block = BlockId { container, local };
        assert!(accounted.insert(block), "{block} is owned or freed and on loan");
        let refs = view
            .rows::<BlockRefRow>(BLOCK_REF, &row_key, Some(&end_of(&row_key)), usize::MAX)
            .unwrap();
        let held = holders.get(&block).cloned().unwrap_or_default();
        match row.state {
            BlockState::Owned => {
                let mut owners: BTreeSet<WriteId> = refs
                    .iter()
                    .map(|(key, _)| WriteId::from_row_key(*key.last_chunk().unwrap()))
                    .collect();
                assert!(
                    owners.insert(row.owner),
                    "{block}: the first owner stands in block_ref as well"
                );
                assert_eq!(owners, held, "{block}: owners are exactly the holders");
                assert_eq!(row.references as usize, owners.len(), "{block}: references are exact");
                assert!(!queued.contains_key(&block), "{block} is owned and queued");

                let named =
                    (row.owner, (row.bucket, row.key.clone().expect("an owner names its key")));
                let others = refs.into_iter().map(|(row_key, other)| {
                    (
                        WriteId::from_row_key(*row_key.last_chunk().unwrap()),
                        (other.bucket, other.key),
                    )
                });
                for (owner, name) in others.chain([named]) {
                    if let Some(live) = names.get(&owner) {
                        assert_eq!(name, *live, "{block}: its row names where {owner} is");
                    }
                }
            }
            BlockState::Freed => {
                assert!(
                    held.is_empty() && refs.is_empty(),
                    "{block} is freed and held by {held:?}"
                );
                assert_eq!(row.key, None, "{block} is freed and names a key");
                assert_eq!(queued.remove(&block), Some(1), "{block} is queued once");
            }
        }
    }

    assert!(queued.is_empty(), "queued without a freed row: {queued:?}");
    assert!(
        holders.keys().all(|block| accounted.contains(block)),
        "a version names a block without a row"
    );
    assert!(accounted.is_subset(lent), "a block lives that was never lent");
    assert_eq!(
        accounted.len() + gone,
        lent.len(),
        "every id lent is on loan, owned, freed or gone"
    );

    check_versions(view);
    check_usage(view);
    check_snapshots(view);
    check_sweeps(view);
}

/// Checks that buckets, links and accounts agree with the rows of snapshots.
fn check_snapshots(view: &ReadView) {
    let (mut newest, mut links, mut counts) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
    for (row_key, row) in all::<SnapshotRow>(view, SNAPSHOT) {
        let (bucket, id) = (bucket_at(&row_key), snapshot_of_row_key(&row_key));
        newest.insert(bucket, id);
        for link in row.info.links {
            assert_eq!(links.insert(link, (bucket, id)), None, "a link is listed once");
        }
        assert_eq!(row.counted_for.is_some(), row.info.kind == SnapshotKind::Manual);
        if let Some(account) = row.counted_for {
            *counts.entry(account.0.into_bytes()).or_default() += 1;
        }
    }
    let mut former_names = BTreeSet::new();
    for (row_key, row) in all::<LastTagsRow>(view, LAST_TAGS) {
        assert!(view.contains(REFCOUNT, &row_key).unwrap(), "last tags go with their saved rows");
        if row.present != row_key {
            former_names.insert((row.present.into_vec(), row_key));
        }
    }
    let indexed = all::<Vec<serde_bytes::ByteBuf>>(view, FORMER_NAMES).into_iter();
    let indexed = indexed.flat_map(|(present, names)| {
        names.into_iter().map(move |name| (present.clone(), name.into_vec()))
    });
    assert_eq!(BTreeSet::from_iter(indexed), former_names, "former names index the last tags");
    assert_eq!(all::<u64>(view, SNAPSHOT_COUNT), Vec::from_iter(counts), "accounts count them");

    for (row_key, row) in all::<BucketRow>(view, BUCKET) {
        assert_eq!(row.snapshots.newest, newest.remove(&row.id), "a bucket names its newest");
        assert_eq!(row.snapshots.newest.is_some(), row.settings.documents.contains(&HAS_SNAPSHOTS));
        assert!(row.snapshots.newest.is_some() || !row.snapshots.is_unchanged);
        if let Some(id) = row.snapshots.shown {
            let (volume, name) = row.source.unwrap();
            let source = bucket::row(view, &volume, &name).unwrap().unwrap();
            let listed = links.remove(&bucket_of_row_key(&row_key).unwrap().1);
            assert_eq!(listed, Some((source.id, id)), "a snapshot lists its links");
        }
    }
    assert!(newest.is_empty() && links.is_empty(), "without a bucket: {newest:?}, {links:?}");
    for (row_key, _) in all::<SnapshotSchedule>(view, SCHEDULE) {
        assert!(view.contains(BUCKET_ID, &row_key).unwrap(), "a schedule has a bucket");
    }
}

/// Checks that a snapshot reads each saved row, unless a sweep of its bucket is queued.
fn check_sweeps(view: &ReadView) {
    let queued = all::<WorkRow>(view, WORK).into_iter().filter_map(|(_, row)| match row.work {
        Work::Sweep { bucket } => Some(bucket),
        _ => None,
    });
    let mut queued: Vec<_> = queued.collect();
    queued.sort();
    let sweeps = all::<SweepRow>(view, SWEEP).into_iter().map(|(row_key, _)| bucket_at(&row_key));
    assert_eq!(queued, sweeps.collect::<Vec<_>>(), "each sweep is queued once");

    for rows in saved_rows(view).chunk_by(|one, next| one.0 == next.0) {
        let (bucket, key) = &rows[0].0;
        let snapshots = snapshot::list(view, *bucket).unwrap().into_iter();
        let read = snapshots.filter_map(|(id, _)| rows.iter().position(|row| row.1 >= id));
        let unread = rows.len() - read.collect::<BTreeSet<_>>().len();
        assert!(unread == 0 || queued.contains(bucket), "{key:?} has a saved row without reader");
    }
}

/// Checks that visible objects are the newest versions, that only delete markers hide a key, and
/// that the version `null` is found.
pub(super) fn check_versions(view: &ReadView) {
    let mut newest: BTreeMap<(BucketId, KeyName), VersionOrder> = BTreeMap::new();
    let mut null = BTreeMap::new();
    for (row_key, row) in keys(view) {
        let (bucket, key) = row_key.split_first_chunk().unwrap();
        let name = (BucketId(u64::from_be_bytes(*bucket)), KeyName::from_bytes(key).unwrap());
        if row.head.version.is_none() {
            null.insert(name.clone(), None);
        }
        assert_eq!(row.rest.state.noncurrent_ms, None);
        newest.insert(name, row.rest.version.at(row.head.modified_ms));
    }

    for (name, order, row) in versions(view) {
        let is_marker = matches!(row, VersionRow::Marker(_));
        if let Some(newer) = newest.get(&name) {
            assert!(
                *newer > order,
                "{name:?}: versions are sorted, and the visible one is the newest"
            );
        } else {
            assert!(is_marker, "{name:?}: an object is hidden without a delete marker");
        }
        if row.name() == VersionName::Null {
            assert_eq!(
                null.insert(name.clone(), Some(order)),
                None,
                "{name:?} has one version null"
            );
        }
        newest.insert(name, order);
    }

    let pointers = all::<VersionOrder>(view, NULL_VERSION).into_iter().map(|(row_key, order)| {
        let (bucket, key) = row_key.split_first_chunk().unwrap();
        ((BucketId(u64::from_be_bytes(*bucket)), KeyName::from_bytes(key).unwrap()), order)
    });
    let expected = null.into_iter().filter_map(|(name, order)| Some((name, order?)));
    assert_eq!(
        pointers.collect::<BTreeMap<_, _>>(),
        expected.collect(),
        "the version null is found"
    );
}

/// Checks that buckets are found by their ids, volumes count their buckets, and sessions are found
/// by their nonces.
fn check_names(view: &ReadView) {
    let mut buckets: BTreeMap<String, u64> = BTreeMap::new();
    let (mut ids, group) = (BTreeSet::new(), view.current().unwrap().defaults.group);
    let mut documents = BTreeSet::new();
    for (row_key, row) in all::<BucketRow>(view, BUCKET) {
        let (volume, _) = bucket_of_row_key(&row_key).unwrap();
        if group.is_first() {
            *buckets.entry(volume.to_owned()).or_default() += 1;
        }
        let is_here = row.source.is_none() && row.id.group() == group;
        let named = view.get(BUCKET_ID, &row.id.to_be_bytes()).unwrap();
        assert_eq!(named, is_here.then_some(row_key), "an id leads to its bucket");
        ids.insert(row.id);
        documents.extend(row.settings.documents.iter().map(|kind| document_row_key(row.id, kind)));
    }

    let stored = all::<DocumentRow>(view, BUCKET_CONFIG).into_iter().map(|(row_key, _)| row_key);
    assert_eq!(stored.collect::<BTreeSet<_>>(), documents, "buckets list their documents");
    view.scan(BUCKET_ID, &[], None, &mut |row_key, _| {
        assert!(ids.contains(&BucketId(u64::from_be_bytes(row_key.try_into().unwrap()))));
        std::ops::ControlFlow::Continue(())
    })
    .unwrap();

    for (row_key, row) in all::<VolumeRow>(view, VOLUME) {
        let name = String::from_utf8(row_key).unwrap();
        assert_eq!(
            row.buckets,
            buckets.remove(&name).unwrap_or_default(),
            "volume {name} counts its buckets"
        );
    }
    assert!(buckets.is_empty(), "a bucket without a volume: {buckets:?}");

    for (row_key, row) in
        all::<SessionRow>(view, SESSION).into_iter().filter(|(_, row)| !row.is_ended)
    {
        assert_eq!(
            view.get(SESSION_NONCE, &row.nonce).unwrap().map(|id| !id.is_empty()),
            Some(true),
            "{row_key:?}"
        );
    }
}

pub(super) fn check_usage(view: &ReadView) {
    let (mut of_accounts, mut of_holders) = (0, 0);
    for (row_key, row) in all::<FootprintRow>(view, METADATA_USAGE) {
        *if row_key[0] == b'a' { &mut of_accounts } else { &mut of_holders } += row.bytes;
    }
    assert_eq!(of_accounts, of_holders, "the footprints of accounts are sums");

    let mut expected: BTreeMap<Vec<u8>, UsageRow> = BTreeMap::new();
    for (row_key, row) in keys(view) {
        let bucket = bucket_at(&row_key);
        let usage = expected.entry(bucket_usage_key(bucket)).or_default();
        usage.add(&UsageRow { keys: 1, bytes: row.head.size as i64, ..UsageRow::default() });
    }

    for ((bucket, _), _, row) in versions(view) {
        let versions = &mut expected.entry(bucket_usage_key(bucket)).or_default().versions;
        match row {
            VersionRow::Object(row) => {
                versions.noncurrent += 1;
                versions.noncurrent_bytes += row.head.size as i64;
            }
            VersionRow::Marker(_) => versions.markers += 1,
        }
    }

    let held = objects_and_saved(view).into_iter();
    let sizes: BTreeMap<_, _> =
        held.map(|((id, _), row)| ((id, row.rest.write_id), row.head.size)).collect();
    for (&(id, write_id), size) in &sizes {
        let (bucket, _) = refcount::bucket_of(id);
        if !sizes.contains_key(&(bucket, write_id))
            && view.contains(BUCKET_ID, &bucket.to_be_bytes()).unwrap()
        {
            expected.entry(bucket_usage_key(bucket)).or_default().snapshot_bytes += *size as i64;
        }
    }
    for ((bucket, _), snapshot, object) in saved_rows(view) {
        if object.is_some()
            && preimage::is_counted(view, snapshot).unwrap()
            && view.contains(BUCKET_ID, &bucket.to_be_bytes()).unwrap()
        {
            expected.entry(bucket_usage_key(bucket)).or_default().saved_objects += 1;
        }
    }

    for (row_key, _) in
        all::<UploadRow>(view, UPLOAD).into_iter().filter(|(_, row)| row.completed.is_none())
    {
        let bucket = bucket_at(&row_key);
        let upload = WriteId::from_row_key(*row_key.last_chunk().unwrap());
        let parts = all::<PartRow>(view, PART).into_iter();
        let own = parts.filter(|(row_key, _)| row_key.starts_with(&upload.to_row_key()));
        let share = UsageRow::of_uploads(1, own.map(|(_, part)| part.size as i64).sum());
        expected.insert(upload_usage_key(upload), share);
        if view.contains(BUCKET_ID, &bucket.to_be_bytes()).unwrap() {
            expected.entry(bucket_usage_key(bucket)).or_default().add(&share);
        }
    }

    for (row_key, row) in all::<BucketRow>(view, BUCKET) {
        if let Some(usage) = expected.get(&bucket_usage_key(row.id)).copied() {
            expected
                .entry(volume_usage_key(bucket_of_row_key(&row_key).unwrap().0))
                .or_default()
                .add(&usage);
            let has_quota = account_quota(view, &row.owner.id).unwrap().bytes.is_some();
            if has_quota || !row.id.group().is_first() {
                expected.entry(account_usage_key(&row.owner.id)).or_default().add(&usage);
            }
        }
    }

    for (row_key, row) in all::<UsageRow>(view, USAGE) {
        assert_eq!(row, expected.remove(&row_key).unwrap_or_default(), "counters are exact");
    }
    assert!(expected.is_empty(), "a bucket with keys has counters");
}
