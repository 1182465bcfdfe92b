//! Tests of apply with a store in memory: golden scripts, and comparisons with models.

mod damage;
mod format;
mod groups;
mod iam;
mod invariants;
mod journal;
mod legacy;
mod lifecycle;
mod listing;
mod locks;
mod model;
mod orphans;
mod postponement;
mod recorded;
mod script;
mod snapshot_model;
mod snapshots;
mod staging;
mod time;
mod versions;

use consensus::{Entry, LogRecorder, StateMachine};
use store::{MemoryStore, ReadView, StoreError};
use wire::cluster::upgrade::FeatureLevel;
use wire::ids::{
    BlockId, BucketId, ContainerId, DatanodeId, Generation, LeaseId, LocalId, PipelineId,
    SessionId, WriteId,
};
use wire::names::{BucketName, KeyName};
use wire::object::checksum::{Checksum, ChecksumAlgorithm, Etag, Hasher};
use wire::om::{
    BucketRef, CommitKey, CommitPart, KeyAttributes, StorageClass, UserId, UserInfo,
    WriteCondition, WriteContext,
};
use wire::scm::Lease;
use wire::storage::block::{BlockEntry, DatanodeAddress, Pipeline, Replication};
use wire::storage::chunk::BlockDigest;

use crate::state::blocks::deletion::{BeginHandover, FinishHandover};
use crate::state::blocks::lease::AddLease;
use crate::state::blocks::loan::TakeLoan;
use crate::state::blocks::schema::BLOCK;
use crate::state::cluster::schema::work_row_key;
use crate::state::cluster::session::OpenSession;
use crate::state::cluster::time::{CommandTime, Cutoff, Floors};
use crate::state::command::Command;
use crate::state::schema::TABLES;
use crate::state::work::{self, WorkOff};
use crate::state::{OmState, Reply};

/// Returns a command time that raises the floor to its time.
pub(crate) fn believed(wall_ms: u64) -> CommandTime {
    CommandTime { wall_ms, floors: Floors { time_ms: wall_ms, retention_ms: 0 } }
}

/// OM's state machine without Raft.
pub(crate) struct TestState {
    pub(crate) store: MemoryStore,
    state: OmState,
    pub(crate) index: u64,
    pub(crate) now_ms: u64,
    /// Makes the command time of a command from `now_ms`.
    pub(crate) command_time: fn(u64) -> CommandTime,
    /// All commands that were applied one by one, with their times and replies.
    pub(crate) history: Vec<(u64, Command, Reply)>,
    pub(crate) level: FeatureLevel,
    /// The number of rows that the last command wrote or deleted.
    pub(crate) written_rows: u64,
    recorder: LogRecorder,
}

impl TestState {
    pub(crate) fn new() -> Self {
        Self {
            store: MemoryStore::new(TABLES),
            state: OmState::default(),
            index: 0,
            now_ms: 1_000_000,
            command_time: believed,
            history: Vec::new(),
            level: FeatureLevel::newest(),
            written_rows: 0,
            recorder: LogRecorder::default(),
        }
    }

    pub(crate) fn view(&self) -> ReadView {
        self.store.view()
    }

    /// Applies a command in a batch of its own. It is encoded and decoded, as on a replica.
    pub(crate) fn apply(&mut self, command: impl Into<Command>) -> Reply {
        self.index += 1;
        let command = command.into();
        let bytes = command.encode((self.command_time)(self.now_ms));
        let entry = Entry { index: self.index, term: 1, level: self.level, command: &bytes };
        self.recorder.push(self.index, &bytes);

        let state = &mut self.state;
        let reply = self.store.write(|batch| {
            batch.begin_entry();
            let reply = state.apply(batch, entry).expect("memory does not fail");
            self.written_rows = batch.written();
            state.finish_batch(batch).expect("memory does not fail");
            reply
        });
        self.history.push((self.now_ms, command, reply.clone()));
        reply
    }

    /// Applies commands in one batch, as a replica does that has fallen behind.
    pub(crate) fn apply_batch(&mut self, commands: &[(u64, Command)]) -> Vec<Reply> {
        let (state, index, level) = (&mut self.state, &mut self.index, self.level);
        self.store.write(|batch| {
            let apply = |(now_ms, command): &(u64, Command)| {
                *index += 1;
                batch.begin_entry();
                let bytes = command.encode(believed(*now_ms));
                state
                    .apply(batch, Entry { index: *index, term: 1, level, command: &bytes })
                    .expect("memory does not fail")
            };
            let replies = commands.iter().map(apply).collect();
            state.finish_batch(batch).expect("memory does not fail");
            replies
        })
    }

    /// Does all queued work. Work that waits for the delete grace is included only if
    /// `after_grace`.
    pub(crate) fn work_off(&mut self, after_grace: bool) -> u64 {
        let mut steps = 0;
        let grace = Cutoff::before(if after_grace { u64::MAX } else { 0 });
        while let Some(row_key) = work::next_due(&self.view(), grace, &|_| false).unwrap() {
            self.apply(WorkOff { row_key: row_key.into() });
            steps += 1;
            assert!(steps < 10_000, "the queue comes to no end");
        }
        steps
    }

    /// Hands over all freed blocks.
    pub(crate) fn hand_over(&mut self) -> u32 {
        let mut count = 0;
        loop {
            let begin = BeginHandover {
                freed_before_ms: u64::MAX,
                count_max: 240,
                skip: Vec::new(),
                freed_until_index: 0,
            };
            let Reply::Handover(Some(handover)) = self.apply(begin) else { return count };
            let Reply::Worked(done) =
                self.apply(FinishHandover { batch: handover.batch, ..Default::default() })
            else {
                panic!("finishing answers a count")
            };
            count += done;
        }
    }

    pub(crate) fn open_session(&mut self, nonce: u8) -> SessionId {
        match self.apply(OpenSession { nonce: [nonce; 16], gateway: None }) {
            Reply::Session(session) => session,
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn add_lease(&mut self, id: u64, container: u64, count: u64) {
        self.add_lease_from(id, container, 1, count);
    }

    pub(crate) fn add_lease_from(&mut self, id: u64, container: u64, first: u64, count: u64) {
        let pipeline = Pipeline {
            id: PipelineId(container),
            replication: Replication::One,
            members: vec![DatanodeAddress { id: DatanodeId::default(), address: None }],
        };

        let lease = Lease {
            id: LeaseId(id),
            container: ContainerId(container),
            generation: Generation(1),
            first: LocalId(first),
            count,
            pipeline,
        };
        self.apply(AddLease { lease });
    }
}

#[test]
fn a_damaged_row_fails_its_command_and_leaves_nothing_half_done() {
    let mut core = TestState::new();
    let session = core.open_session(1);
    core.add_lease(1, 1, 10);
    let bucket = bucket_ref("bucket", 3);
    let mut sequence = 0;
    let mut context = || {
        sequence += 1;
        WriteContext { session, sequence, acknowledged: sequence }
    };

    core.apply(wire::om::CreateBucket {
        context: context(),
        name: bucket.name.clone(),
        owner: user("root"),
        location: String::new(),
        authority: Default::default(),
        options: Default::default(),
    });
    core.apply(TakeLoan { context: context(), lease: LeaseId(1), count: 4 });
    core.apply(commit_key(context(), bucket.clone(), "k", vec![entry_of(block_id(1, 1), 10)]));

    // The loan's row is changed before the damaged row, that of the old version's block, is read.
    core.store.corrupt_row(BLOCK, &block_id(1, 1).to_row_key());
    let before = core.store.state_hash();

    let commit = commit_key(context(), bucket.clone(), "k", vec![entry_of(block_id(1, 2), 20)]);
    let bytes = Command::from(commit).encode(believed(core.now_ms));
    let state = &mut core.state;
    core.store.write(|batch| {
        batch.begin_entry();
        let outcome =
            state.apply(batch, Entry { index: 100, term: 1, level: core.level, command: &bytes });
        assert!(matches!(outcome, Err(StoreError::Corrupt { table: "block", .. })));
        batch.rollback_entry();
        state.finish_batch(batch).unwrap();
    });
    assert_eq!(core.store.state_hash(), before);

    // Commands that do not need the damaged row still work.
    core.index = 100;
    let other = commit_key(context(), bucket, "other", vec![entry_of(block_id(1, 2), 20)]);
    assert!(matches!(core.apply(other), Reply::Committed(_)));
}

#[test]
fn work_keys_sort_by_queue_then_age() {
    assert!(work_row_key(0, u64::MAX, 0) < work_row_key(1, 0, 0));
    assert!(work_row_key(0, 1, 9) < work_row_key(0, 2, 0));
}

pub(crate) fn user(name: &str) -> UserInfo {
    UserInfo { id: UserId(name.to_owned()), display_name: name.to_owned(), email: None }
}

pub(crate) fn bucket_ref(name: &str, id: u64) -> BucketRef {
    BucketRef {
        name: BucketName::new(name).unwrap(),
        id: BucketId(id),
        config_version: 1,
        access_version: 0,
        access_key: Default::default(),
        changed_by: None,
        snapshot: None,
    }
}

pub(crate) fn block_id(container: u64, local: u64) -> BlockId {
    BlockId { container: ContainerId(container), local: LocalId(local) }
}

pub(crate) fn entry_of(block: BlockId, length: u64) -> BlockEntry {
    BlockEntry {
        block,
        offset: 0,
        length,
        block_length: length,
        digest: BlockDigest(block.local.0),
    }
}

pub(crate) fn etag_of_size(size: u64) -> Etag {
    Etag::whole((u128::from(size) + 1).to_be_bytes())
}

pub(crate) fn crc_of_zeros(size: u64) -> Checksum {
    let algorithm = ChecksumAlgorithm::Crc64Nvme;
    Checksum::full(algorithm, Hasher::hash(algorithm, &vec![0; size.min(4096) as usize]))
}

pub(crate) fn commit_key(
    context: WriteContext,
    bucket: BucketRef,
    key: &str,
    blocks: Vec<BlockEntry>,
) -> CommitKey {
    let size = blocks.iter().map(|block| block.length).sum();
    CommitKey {
        context,
        bucket,
        key: KeyName::new(key).unwrap(),
        condition: WriteCondition::None,
        owner: UserId("root".into()),
        size,
        etag: etag_of_size(size),
        storage_class: StorageClass::Standard,
        replication: Replication::One,
        attributes: KeyAttributes::default(),
        checksum: None,
        checksums: Vec::new(),
        blocks,
        settings: Default::default(),
        modified_ms: None,
        staged: None,
        rewrites: None,
    }
}

pub(crate) fn commit_part(
    context: WriteContext,
    bucket: BucketRef,
    key: &str,
    upload: WriteId,
    part: u32,
    blocks: Vec<BlockEntry>,
) -> CommitPart {
    let size = blocks.iter().map(|block| block.length).sum();
    CommitPart {
        context,
        bucket,
        key: KeyName::new(key).unwrap(),
        upload,
        part,
        size,
        etag: etag_of_size(size),
        checksums: vec![crc_of_zeros(size)],
        blocks,
        staged: None,
    }
}
