//! Tests of postponing the deletion of blocks that are being read.

use serde_bytes::ByteBuf;
use wire::ids::BlockId;
use wire::om::{ReleaseBlocks, WriteContext};

use super::{TestState, block_id};
use crate::state::RowsExt;
use crate::state::blocks::deletion::BeginHandover;
use crate::state::blocks::loan::TakeLoan;
use crate::state::blocks::postponement::PostponeDeletion;
use crate::state::blocks::schema::{DELETED, DeletedRow};

/// Returns a state in which blocks 1 and 2 of container 1 are freed, and the command that postpones
/// the first.
fn with_freed_blocks() -> (TestState, PostponeDeletion) {
    let mut core = TestState::new();
    let session = core.open_session(1);
    let context = |sequence| WriteContext { session, sequence, acknowledged: sequence };
    core.add_lease_from(1, 1, 1, 10);
    core.apply(TakeLoan { context: context(1), lease: wire::ids::LeaseId(1), count: 4 });
    let blocks = vec![block_id(1, 1), block_id(1, 2)];
    core.apply(ReleaseBlocks { context: context(2), blocks, loan: None, staged: None });

    let first = core.view().rows::<DeletedRow>(DELETED, &[], None, 1).unwrap().remove(0).0;
    (core, PostponeDeletion { blocks: vec![ByteBuf::from(first)], work: None })
}

fn queue(core: &TestState) -> Vec<(BlockId, u64)> {
    let rows = core.view().rows::<DeletedRow>(DELETED, &[], None, usize::MAX).unwrap();
    rows.into_iter().map(|(_, row)| (row.block, row.freed_ms)).collect()
}

#[test]
fn a_postponed_block_waits_again_behind_the_others() {
    let (mut core, postpone) = with_freed_blocks();
    let freed_ms = core.now_ms;
    for _ in 0..2 {
        core.now_ms += 500;
        core.apply(postpone.clone());
        assert_eq!(queue(&core), [(block_id(1, 2), freed_ms), (block_id(1, 1), freed_ms + 500)]);
    }
}

#[test]
fn a_handover_in_progress_is_not_changed() {
    let (mut core, postpone) = with_freed_blocks();
    let before = queue(&core);
    let (freed_before_ms, skip) = (u64::MAX, Vec::new());
    core.apply(BeginHandover { freed_before_ms, count_max: 2, skip, freed_until_index: 0 });
    core.apply(postpone);
    assert_eq!(queue(&core), before);
}
