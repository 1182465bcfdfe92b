//! Rewrites a state into the legacy rows that upgraded stores still have, and that no command
//! writes any more.

use std::collections::BTreeMap;

use store::{Rows, WriteBatch};
use wire::ids::{BucketId, SessionId, WriteId};
use wire::names::KeyName;

use super::{TestState, invariants};
use crate::state::RowsExt;
use crate::state::blocks::schema::{
    BLOCK, BLOCK_REF, BlockRefRow, BlockRow, Data, LAYOUT, LayoutItem, block_ref_row_key,
};
use crate::state::cluster::schema::{WORK, Work, WorkRow};
use crate::state::encoding::encode;
use crate::state::objects::schema::{
    KEY, KeyRow, REFCOUNT, SHARED_WRITE, VERSION, VersionRow, key_row_key, refcount_of_row_key,
    version_row_key,
};

type Path = (BucketId, KeyName);

/// Converts a state without snapshots.
pub(super) fn convert(core: &mut TestState) {
    let view = core.view();
    let objects = invariants::objects(&view).into_iter();
    let data: BTreeMap<_, _> = objects.map(|(_, row)| (row.rest.write_id, row.rest.data)).collect();

    core.store.write(|batch| {
        // Each further key that shares a write gets a write of its own, with the same blocks.
        let mut own_writes: BTreeMap<(WriteId, Path), WriteId> = BTreeMap::new();
        let mut previous = None;
        let holders = view.rows::<u64>(REFCOUNT, &[], None, usize::MAX).unwrap();
        for (sequence, (row_key, count)) in (1..).zip(holders) {
            let (shared, bucket, key) = refcount_of_row_key(&row_key).unwrap();
            if matches!(data[&shared], Data::Layout { .. }) {
                continue;
            }
            let is_first = previous.replace(shared) != Some(shared);
            let own = if is_first { shared } else { WriteId { session: SessionId(0), sequence } };

            batch.delete(REFCOUNT, &row_key).unwrap();
            if count > 1 {
                batch.put(SHARED_WRITE, &own.to_row_key(), &encode(&count)).unwrap();
            }
            own_blocks(batch, &data[&shared], own, (bucket, key.clone()));
            own_writes.insert((shared, (bucket, key)), own);
        }

        // The versions name these writes, and their rows are not shortened.
        let rename = |path: &Path, row: &mut KeyRow| {
            let shared = row.rest.write_id;
            row.rest.write_id = *own_writes.get(&(shared, path.clone())).unwrap_or(&shared);
        };
        for (path, order, mut row) in invariants::versions(&view) {
            if let VersionRow::Object(object) = &mut row {
                rename(&path, object);
            }
            let row_key = version_row_key(path.0, path.1.as_bytes(), order);
            batch.put(VERSION, &row_key, &row.encode()).unwrap();
        }
        for (path, _) in invariants::objects(&view) {
            let row_key = key_row_key(path.0, path.1.as_bytes());
            let Some(value) = view.get(KEY, &row_key).unwrap() else { continue };
            let mut row = KeyRow::decode(&row_key, &value).unwrap();
            rename(&path, &mut row);
            batch.put(KEY, &row_key, &row.encode()).unwrap();
        }

        convert_work(batch);
    });
}

/// Makes a key's write an owner of each block.
fn own_blocks(batch: &mut WriteBatch<'_>, data: &Data, write_id: WriteId, (bucket, key): Path) {
    let Data::Blocks(entries) = data else { return };
    for entry in entries {
        let row_key = entry.block.to_row_key();
        let mut row: BlockRow = batch.row(BLOCK, &row_key).unwrap().unwrap();
        if row.owner == write_id {
            (row.bucket, row.key) = (bucket, Some(key.clone()));
        } else {
            row.references += 1;
            let owner = encode(&BlockRefRow { bucket, key: key.clone() });
            batch.put(BLOCK_REF, &block_ref_row_key(entry.block, write_id), &owner).unwrap();
        }
        batch.put(BLOCK, &row_key, &encode(&row)).unwrap();
    }
}

/// Converts the queued releases of plain block lists that have not started.
fn convert_work(batch: &mut WriteBatch<'_>) {
    for (row_key, row) in batch.rows::<WorkRow>(WORK, &[], None, usize::MAX).unwrap() {
        let Work::ReleaseLayout { write_id, from: 0 } = row.work else { continue };
        let prefix = write_id.to_row_key();
        let end = crate::state::end_of(&prefix);
        let layout =
            batch.rows::<Vec<LayoutItem>>(LAYOUT, &prefix, Some(&end), usize::MAX).unwrap();
        let is_owned = |item: &LayoutItem| {
            let LayoutItem::Block(entry) = item else { return false };
            let block = batch.row::<BlockRow>(BLOCK, &entry.block.to_row_key()).unwrap();
            block.is_some_and(|block| block.owner == write_id)
        };
        if layout.iter().flat_map(|(_, items)| items).all(is_owned) {
            let legacy = WorkRow { work: Work::Layout { write_id }, ..row };
            batch.put(WORK, &row_key, &encode(&legacy)).unwrap();
        }
    }
}
