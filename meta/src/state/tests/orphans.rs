//! Tests of what apply frees of the blocks that datanodes report as unlisted.

use consensus::StateMachine;
use store::{Rows, StoreError};
use wire::ids::{ContainerId, LeaseId, LocalId, SessionId};
use wire::om::{BucketRef, CreateBucket, WriteContext};
use wire::storage::reconcile::ConfirmRestore;

use super::{TestState, block_id, bucket_ref, commit_key, entry_of, user};
use crate::state::blocks::lease::{DropLeases, RetireContainer};
use crate::state::blocks::loan::{ExpireLoans, TakeLoan};
use crate::state::blocks::orphan::{self, FreeOrphans};
use crate::state::blocks::schema::{BLOCK, LOAN};
use crate::state::cluster::schema::{WORK, WORK_NOW, Work, WorkRow, work_row_key};
use crate::state::cluster::session::EndSession;
use crate::state::encoding::{encode, pair};
use crate::state::recovery::restored::NoteSalvage;
use crate::state::{OmState, Reply};

fn context(sequence: u64) -> WriteContext {
    WriteContext { session: SessionId(1), sequence, acknowledged: sequence }
}

/// Returns a state whose lease has the ids 11 to 30 of container 1, of which 11 and 12 are lent.
fn with_loan() -> (TestState, BucketRef) {
    let mut core = TestState::new();
    core.open_session(1);
    core.add_lease_from(1, 1, 11, 20);

    let bucket = bucket_ref("bucket", 3);
    core.apply(CreateBucket {
        context: context(1),
        name: bucket.name.clone(),
        owner: user("root"),
        location: String::new(),
        authority: Default::default(),
        options: Default::default(),
    });
    core.apply(TakeLoan { context: context(2), lease: LeaseId(1), count: 2 });
    (core, bucket)
}

fn candidates(locals: &[u64]) -> FreeOrphans {
    let blocks = locals.iter().copied().map(LocalId).collect();
    FreeOrphans { container: ContainerId(1), blocks, leases: Vec::new() }
}

#[test]
fn a_block_that_is_committed_after_the_list_was_made_is_kept() {
    let (mut core, bucket) = with_loan();
    assert_eq!(core.apply(candidates(&[11, 12, 13, 30])), Reply::Worked(0));

    // The commit uses up the loan, so only the rows in `block` protect these two.
    let blocks = vec![entry_of(block_id(1, 11), 5), entry_of(block_id(1, 12), 5)];
    assert!(matches!(core.apply(commit_key(context(3), bucket, "k", blocks)), Reply::Committed(_)));
    assert!(!core.view().contains(LOAN, &pair(1, 11)).unwrap());

    assert_eq!(core.apply(candidates(&[10, 10, 11, 12])), Reply::Worked(1));
    assert_eq!(core.apply(candidates(&[10])), Reply::Worked(0));
    assert_eq!(orphan::freed_count(&core.view()).unwrap(), 1);
    assert_eq!(core.hand_over(), 1);
}

#[test]
fn queued_work_and_a_lease_that_is_not_logged_yet_cover_their_ids() {
    let (mut core, _) = with_loan();
    let unlogged = FreeOrphans { leases: vec![LeaseId(1), LeaseId(2)], ..candidates(&[31]) };
    assert_eq!(core.apply(unlogged), Reply::Worked(0));

    let loans = vec![(ContainerId(1), LocalId(11))];
    core.apply(ExpireLoans { loans, taken_before_ms: u64::MAX });
    assert_eq!(core.apply(candidates(&[11, 12])), Reply::Worked(0));
    core.work_off(false);
    assert_eq!(core.hand_over(), 2);
}

#[test]
fn a_long_work_queue_defers_the_decision() {
    let (mut core, _) = with_loan();
    let decide = |core: &TestState| orphan::orphans(&core.view(), &candidates(&[5])).unwrap();
    assert_eq!(decide(&core), Some(vec![LocalId(5)]));

    let row = encode(&WorkRow { queued_ms: 1, work: Work::Session { session: SessionId(9) } });
    core.store.write(|batch| {
        for index in 0..orphan::ROWS_SEEN_MAX as u64 {
            batch.put(WORK, &work_row_key(WORK_NOW, index, 0), &row).unwrap();
        }
    });
    assert_eq!(decide(&core), None);
}

#[test]
fn a_damaged_row_that_could_name_the_owner_frees_nothing() {
    let (mut core, bucket) = with_loan();
    core.apply(commit_key(context(3), bucket, "k", vec![entry_of(block_id(1, 11), 5)]));
    core.store.corrupt_row(LOAN, &pair(1, 11));
    let found = orphan::orphans(&core.view(), &candidates(&[12]));
    assert!(matches!(found, Err(StoreError::Corrupt { table: "loan", .. })));

    let (mut core, _) = with_loan();
    core.apply(candidates(&[5]));
    core.store.corrupt_row(BLOCK, &block_id(1, 5).to_row_key());
    let found = orphan::orphans(&core.view(), &candidates(&[5]));
    assert!(matches!(found, Err(StoreError::Corrupt { table: "block", .. })));
}

#[test]
fn a_salvage_keeps_orphans_until_it_is_confirmed() {
    let (mut core, _) = with_loan();
    core.apply(NoteSalvage { leases: vec![LeaseId(1)] });
    assert_eq!(core.apply(candidates(&[5])), Reply::Worked(0));

    assert_eq!(core.apply(ConfirmRestore {}), Reply::Worked(1));
    assert_eq!(core.apply(candidates(&[5])), Reply::Worked(1));
}

#[test]
fn a_doubt_holds_all_deletion_until_it_is_confirmed() {
    let (mut core, _) = with_loan();
    core.apply(wire::storage::reconcile::HoldDeletion { doubt: "a voter has differed".to_owned() });
    core.apply(DropLeases { leases: vec![LeaseId(1)] });
    core.apply(EndSession { session: SessionId(1) });
    core.work_off(false);
    assert_eq!((core.apply(candidates(&[5])), core.hand_over()), (Reply::Worked(0), 0));

    assert_eq!(core.apply(ConfirmRestore {}), Reply::Worked(1));
    assert!(core.hand_over() > 0);
}

#[test]
fn a_restore_lends_no_old_id_and_deletes_nothing_until_it_is_confirmed() {
    let (mut core, _) = with_loan();
    core.store
        .write(|batch| {
            OmState::restored(
                batch,
                consensus::Restoration {
                    now_ms: 2_000_000,
                    floor: 2_000_000,
                    is_open: true,
                    ..Default::default()
                },
            )
        })
        .unwrap();
    let session = core.open_session(2);
    let context = WriteContext { session, sequence: 1, acknowledged: 1 };
    assert_eq!(
        core.apply(TakeLoan { context, lease: LeaseId(1), count: 1 }),
        Reply::LeaseExhausted
    );

    // The ids of the old loan are freed, but they are not handed to SCM.
    core.apply(DropLeases { leases: vec![LeaseId(1)] });
    core.work_off(false);
    assert_eq!(core.apply(candidates(&[13])), Reply::Worked(0));
    assert_eq!(core.apply(RetireContainer { container: ContainerId(2) }), Reply::Worked(0));
    assert_eq!(core.hand_over(), 0);

    assert_eq!(core.apply(ConfirmRestore {}), Reply::Worked(1));
    assert_eq!(core.apply(ConfirmRestore {}), Reply::Worked(0));
    assert_eq!(core.apply(candidates(&[13])), Reply::Worked(1));
    assert_eq!(core.apply(RetireContainer { container: ContainerId(2) }), Reply::Worked(1));
    assert_eq!(core.hand_over(), 3);
}
