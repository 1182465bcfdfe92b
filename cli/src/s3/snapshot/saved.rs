//! Finds the objects that snapshots can give to `undelete` and `restore`, in the order of keys.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use futures_util::stream::{self, LocalBoxStream, StreamExt, TryStreamExt};
use s3_client::ObjectEntry;

use crate::s3::selector::KeySelector;
use crate::snapshot_client::{ComparedObject, KeyDifference, SnapshotClient, SnapshotEntry};

/// A key that a snapshot has.
pub(in crate::s3) struct SavedKey<'a> {
    pub(in crate::s3) key: String,
    pub(in crate::s3) snapshot: &'a str,
    pub(in crate::s3) object: ComparedObject,
}

impl SavedKey<'_> {
    /// Returns whether its object has this ETag, which may be quoted.
    pub(in crate::s3) fn has_etag(&self, etag: &str) -> bool {
        self.object.etag.trim_matches('"') == etag.trim_matches('"')
    }
}

pub(in crate::s3) type SavedKeys<'a> = LocalBoxStream<'a, anyhow::Result<SavedKey<'a>>>;

/// Returns all selected keys of one snapshot.
pub(in crate::s3) fn all<'a>(
    client: SnapshotClient<'a>,
    selector: &'a KeySelector,
    snapshot: &'a str,
) -> SavedKeys<'a> {
    let objects = selector.objects(client.s3, Some(snapshot));
    let saved = move |ObjectEntry { key, size_bytes, etag, last_modified, renamed }| {
        let modified = renamed.unwrap_or(last_modified);
        SavedKey { key, snapshot, object: ComparedObject { size_bytes, etag, modified } }
    };
    objects.map_ok(saved).boxed_local()
}

/// Returns the selected keys that are absent now, each with the newest snapshot that has it.
///
/// It merges the diffs from each snapshot to the next, and holds one page of each. A key is absent
/// if its last change is a deletion.
pub(in crate::s3) fn deleted<'a>(
    client: SnapshotClient<'a>,
    selector: &'a KeySelector,
    snapshots: &'a [SnapshotEntry],
) -> SavedKeys<'a> {
    let diffs = snapshots.iter().enumerate().map(|(index, from)| {
        selector.diff(client, &from.name, snapshots.get(index + 1).map(|to| &*to.name))
    });
    let merge = DiffMerge {
        diffs: diffs.collect(),
        heads: BinaryHeap::new(),
        to_advance: (0..snapshots.len()).collect(),
    };
    stream::try_unfold(merge, move |mut merge| async move {
        let Some((key, index, object)) = merge.next_deleted().await? else { return Ok(None) };
        Ok(Some((SavedKey { key, snapshot: &snapshots[index].name, object }, merge)))
    })
    .boxed_local()
}

struct DiffMerge<'a> {
    /// The oldest comes first.
    diffs: Vec<LocalBoxStream<'a, anyhow::Result<KeyDifference>>>,
    /// The next key of each diff, the index of that diff, and the object if it is deleted.
    heads: BinaryHeap<Reverse<(String, usize, Option<ComparedObject>)>>,
    /// The diffs whose next key has not been read.
    to_advance: Vec<usize>,
}

impl DiffMerge<'_> {
    /// Returns the next key whose last change is a deletion, the index of that diff and the object.
    async fn next_deleted(&mut self) -> anyhow::Result<Option<(String, usize, ComparedObject)>> {
        loop {
            while let Some(index) = self.to_advance.pop() {
                let next = self.diffs[index].try_next().await?;
                self.heads.extend(
                    next.map(|it| Reverse((it.key, index, it.old.filter(|_| it.new.is_none())))),
                );
            }

            let Some(Reverse((key, index, deleted))) = self.heads.pop() else { return Ok(None) };
            self.to_advance.push(index);
            if let Some(object) = deleted
                && self.heads.peek().is_none_or(|Reverse((next, ..))| *next != key)
            {
                return Ok(Some((key, index, object)));
            }
        }
    }
}
