//! Objects with more blocks than one command can name: staged bodies, long parts, and their copies.

use wire::ids::{LeaseId, SessionId, WriteId};
use wire::limits::{COMMIT_BLOCKS_MAX, LOAN_IDS_MAX, PARTS_MAX};
use wire::names::KeyName;
use wire::om::{
    BucketRef, CommitKey, CommitPart, CompleteUpload, CompletedPart, CopyKey, CreateBucket,
    CreateUpload, DeleteKeys, NewBucketOptions, Rejection, SnapshotSchedule, StageBlocks,
    StorageClass, WriteCondition, WriteContext,
};
use wire::storage::block::{BlockEntry, Replication};

use super::{TestState, block_id, bucket_ref, commit_key, commit_part, entry_of, invariants, user};
use crate::state::blocks::layout;
use crate::state::blocks::loan::TakeLoan;
use crate::state::blocks::schema::{BLOCK, LAYOUT, STAGED};
use crate::state::buckets::schema::PREIMAGE;
use crate::state::cluster::session::EndSession;
use crate::state::objects::schema::{KeyRow, REFCOUNT};
use crate::state::objects::version;
use crate::state::{Reply, RowsExt};

const BLOCK_BYTES: u64 = 8 << 20;

/// OM's state with a bucket, and a gateway that writes blocks with ascending ids.
pub(super) struct Gateway {
    pub(super) core: TestState,
    pub(super) bucket: BucketRef,
    session: SessionId,
    sequence: u64,
    /// The ids that were lent, and those of them that were used and handed over.
    lent: u64,
    used: u64,
    gone: u64,
}

pub(super) fn key(name: &str) -> KeyName {
    KeyName::new(name).unwrap()
}

impl Gateway {
    pub(super) fn new() -> Self {
        Self::of(TestState::new(), "bucket")
    }

    pub(super) fn of(mut core: TestState, name: &str) -> Self {
        let (session, bucket) = (core.open_session(1), bucket_ref(name, 0));
        core.add_lease(1, 1, 1_000_000);
        let mut gateway = Self { core, bucket, session, sequence: 0, lent: 0, used: 0, gone: 0 };
        gateway.create_bucket(name, None);
        gateway
    }

    /// Creates the bucket that the following calls use.
    pub(super) fn create_bucket(&mut self, name: &str, schedule: Option<SnapshotSchedule>) {
        let create = CreateBucket {
            context: self.context(),
            name: bucket_ref(name, 0).name,
            owner: user("root"),
            location: String::new(),
            authority: Default::default(),
            options: NewBucketOptions { schedule, ..Default::default() },
        };
        self.run(create);
        self.bucket = self.reference(name);
    }

    pub(super) fn context(&mut self) -> WriteContext {
        self.sequence += 1;
        WriteContext { session: self.session, sequence: self.sequence, acknowledged: self.sequence }
    }

    pub(super) fn blocks(&mut self, count: usize) -> Vec<BlockEntry> {
        let first = self.used + 1;
        self.used += count as u64;
        while self.lent < self.used {
            let context = self.context();
            self.core.apply(TakeLoan { context, lease: LeaseId(1), count: LOAN_IDS_MAX });
            self.lent += u64::from(LOAN_IDS_MAX);
        }
        (first..=self.used).map(|local| entry_of(block_id(1, local), BLOCK_BYTES)).collect()
    }

    /// Stages all but the last of `count` blocks, as far as needed. Returns the rest.
    fn write(
        &mut self,
        count: usize,
        upload: Option<WriteId>,
    ) -> (Option<WriteId>, Vec<BlockEntry>) {
        let (mut rest, mut staged) = (self.blocks(count), None);
        while rest.len() > COMMIT_BLOCKS_MAX {
            let (context, blocks) = (self.context(), rest.drain(..COMMIT_BLOCKS_MAX).collect());
            let stage = StageBlocks {
                context,
                staged,
                bucket: self.bucket.id,
                key: key("a"),
                upload,
                blocks,
            };
            assert_eq!(self.core.apply(stage), Reply::Done);
            staged.get_or_insert(context.write_id());
        }
        (staged, rest)
    }

    fn commit(&mut self, count: usize) -> CommitKey {
        let (staged, rest) = self.write(count, None);
        let commit = commit_key(self.context(), self.bucket.clone(), "a", rest);
        CommitKey { staged, size: count as u64 * BLOCK_BYTES, ..commit }
    }

    /// Makes the key `a` of parts with these numbers of blocks.
    pub(super) fn upload(&mut self, counts: &[usize]) {
        let create = CreateUpload {
            context: self.context(),
            bucket: self.bucket.clone(),
            key: key("a"),
            owner: user("root"),
            storage_class: StorageClass::Standard,
            replication: Replication::One,
            attributes: Default::default(),
            checksum: None,
            options: Default::default(),
        };
        let Reply::Upload(upload) = self.core.apply(create) else { panic!("there is no upload") };

        let mut parts = Vec::new();
        for (part, count) in (1..).zip(counts) {
            let (staged, rest) = self.write(*count, Some(upload));
            let commit = commit_part(self.context(), self.bucket.clone(), "a", upload, part, rest);
            parts.push(CompletedPart { part, etag: Some(commit.etag), checksum: None });
            let commit = CommitPart { staged, size: *count as u64 * BLOCK_BYTES, ..commit };
            assert!(matches!(self.core.apply(commit), Reply::Committed(_)));
        }

        let complete = CompleteUpload {
            context: self.context(),
            bucket: self.bucket.clone(),
            key: key("a"),
            upload,
            parts,
            condition: WriteCondition::None,
            expected: None,
            expected_size: None,
            modified_ms: None,
        };
        assert!(matches!(self.core.apply(complete), Reply::Completed(_)));
    }

    pub(super) fn row(&self, name: &str) -> KeyRow {
        version::current(&self.core.view(), self.bucket.id, &key(name)).unwrap().unwrap()
    }

    pub(super) fn copy(&mut self, from: &str, to: &str) {
        self.copy_from(self.bucket.clone(), from, to);
    }

    pub(super) fn copy_from(&mut self, source: BucketRef, from: &str, to: &str) {
        let copy = CopyKey {
            context: self.context(),
            source_bucket: source.clone(),
            source_key: key(from),
            source_version: self.lookup(&source, from).unwrap().rest.version,
            bucket: self.bucket.clone(),
            key: key(to),
            condition: WriteCondition::None,
            owner: user("root").id,
            storage_class: StorageClass::Standard,
            replication: Replication::One,
            attributes: None,
            options: Default::default(),
        };
        assert!(matches!(self.core.apply(copy), Reply::Committed(_)));
    }

    pub(super) fn delete(&mut self, name: &str) {
        let (context, bucket) = (self.context(), self.bucket.clone());
        let keys = vec![(key(name), WriteCondition::None)];
        self.core.apply(DeleteKeys { context, bucket, keys, versions: vec![], modified_ms: None });
    }

    /// Checks that the pages of a version list all blocks that were written, from any byte on.
    pub(super) fn check_pages(&self, row: &KeyRow, step: usize) {
        assert_eq!(row.head.size, self.used * BLOCK_BYTES);
        for first in (0..self.used).step_by(step).chain([self.used - 1]) {
            let from = first * BLOCK_BYTES + first % 3;
            let page =
                layout::page(&self.core.view(), row.rest.write_id, &row.rest.data, from, 200);
            let (start, entries) = page.unwrap().unwrap();
            assert_eq!(start, first * BLOCK_BYTES);
            let locals = entries.iter().map(|entry| entry.block.local.0);
            assert!(locals.eq((first + 1..=self.used).take(200)), "from block {first}");
        }
    }

    /// Hands over the freed blocks, and checks the invariants.
    pub(super) fn check(&mut self) {
        self.gone += u64::from(self.core.hand_over());
        let lent = (1..=self.lent).map(|local| block_id(1, local)).collect();
        invariants::check(&self.core.view(), &lent, self.gone as usize);
    }

    pub(super) fn check_all_is_freed(&mut self) {
        self.core.apply(EndSession { session: self.session });
        self.core.work_off(true);
        self.check();
        assert_eq!(self.gone, self.lent);
        for table in [BLOCK, LAYOUT, REFCOUNT, STAGED, PREIMAGE] {
            assert_eq!(self.core.view().count_rows(table).unwrap(), 0, "{}", table.name());
        }
    }
}

#[test]
fn short_long_and_staged_parts_make_one_list_that_a_copy_keeps() {
    let mut gateway = Gateway::new();
    gateway.upload(&[1, 9, 8, 129, 300, 2, 128]);
    gateway.copy("a", "b");
    gateway.copy("a", "b");
    gateway.delete("a");
    gateway.core.work_off(true);
    assert_eq!(gateway.core.hand_over(), 0);

    // The blocks are freed at once, but a reader can page through them during the grace.
    let row = gateway.row("b");
    gateway.delete("b");
    gateway.core.work_off(false);
    gateway.check_pages(&row, 7);
    assert_eq!(u64::from(gateway.core.hand_over()), gateway.used);
    gateway.gone = gateway.used;
    gateway.check_all_is_freed();
}

#[test]
fn a_session_that_ends_before_its_commit_leaves_no_key_and_no_block() {
    let mut gateway = Gateway::new();
    let commit = gateway.commit(300);
    let first = entry_of(block_id(1, 1), BLOCK_BYTES);
    let of_staged_block = CommitKey { blocks: vec![first], ..commit.clone() };
    gateway.core.apply(EndSession { session: gateway.session });

    for commit in [commit, of_staged_block] {
        assert_eq!(gateway.core.apply(commit), Reply::Rejected(Rejection::SessionEnded));
    }
    gateway.check_all_is_freed();
}

#[test]
fn a_staged_commit_is_answered_again_after_its_session() {
    let mut gateway = Gateway::new();
    let commit = gateway.commit(300);
    let reply = gateway.core.apply(commit.clone());
    gateway.core.apply(EndSession { session: gateway.session });
    gateway.core.work_off(true);

    assert_eq!(gateway.core.apply(commit), reply);
    assert_eq!(u64::from(gateway.core.hand_over()), gateway.lent - gateway.used);
    gateway.check_pages(&gateway.row("a"), 11);
}

mod slow {
    use super::*;

    #[test]
    fn an_object_of_5_tib_is_completed_and_copied_in_a_few_rows() {
        let mut gateway = Gateway::new();
        gateway.upload(&[66; PARTS_MAX as usize]);
        let row = gateway.row("a");
        assert!(row.head.size > 5 << 40);
        gateway.check_pages(&row, 50_021);

        gateway.copy("a", "b");
        assert!((1..=12).contains(&gateway.core.written_rows));
    }
}
