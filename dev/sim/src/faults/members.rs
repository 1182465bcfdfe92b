//! Replaces meta nodes that lose their disks, while clients work and other faults happen.
//!
//! ```text
//!   in order     removed from both groups -> disks wiped -> waits under a new raft id -> learner
//!                -> voter
//!   after loss   disks wiped -> removed -> waits -> learner -> voter
//!   successor    disks wiped -> waits -> learner -> voter -> the lost one is removed    (as `admin
//!                replace-node` does)
//! ```
//!
//! The operator repeats calls that got no answer, but first checks whether they took effect. The
//! node keeps its address, so messages to its former self reach another member.
//!
//! Invariants:
//! * Only one node is replaced at a time, and only of three or more, so that the others are a
//!   majority.
//!
//! Not here: the check that all are members in the end (`audit`).

use std::rc::Rc;
use std::time::Duration;

use client::service::{call_om, call_scm};
use platform::node::NodeIndex;
use rand::Rng;
use rand::seq::IndexedRandom;
use rand_chacha::ChaCha8Rng;
use wire::group::{GroupInfo, MemberRole, MembershipChange};

use super::OPERATOR_TIMEOUT;
use crate::run::Run;

/// Minimum number of meta nodes for a replacement.
const METAS_MIN: usize = 3;
/// Pause between two attempts of the operator.
const TRY_INTERVAL: Duration = Duration::from_millis(700);
/// SCM first, as the admin commands do.
const GROUPS: [&str; 2] = ["scm", "om"];

/// The order of the steps.
#[derive(Debug, Clone, Copy)]
enum ReplacementOrder {
    InOrder,
    AfterLoss,
    SuccessorFirst,
}

/// Begins to replace a meta node, unless one is being replaced. Other faults continue meanwhile.
pub(super) fn replace(run: &Rc<Run>, rng: &mut ChaCha8Rng) {
    let metas = run.cluster.metas();
    let Some(index) = metas.choose(rng).copied() else { return };
    let all_orders =
        [ReplacementOrder::InOrder, ReplacementOrder::AfterLoss, ReplacementOrder::SuccessorFirst];
    let order = all_orders.choose(rng).copied().unwrap_or(ReplacementOrder::InOrder);
    let (crash_seed, away) = (rng.random(), Duration::from_millis(rng.random_range(0..8000)));
    if metas.len() < METAS_MIN || run.is_replacing() {
        return;
    }

    begin(run, index, order, crash_seed, away);
}

/// Begins to replace a meta node whose disk is lost, in the order of a server with several disks.
pub(super) fn replace_lost(run: &Rc<Run>, index: NodeIndex, crash_seed: u64) {
    begin(run, index, ReplacementOrder::SuccessorFirst, crash_seed, Duration::ZERO);
}

fn begin(
    run: &Rc<Run>,
    index: NodeIndex,
    order: ReplacementOrder,
    crash_seed: u64,
    away: Duration,
) {
    run.trace.line(format!("node {index} is replaced, {order:?}"));
    run.set_replacing(true);
    let run = run.clone();
    tokio::task::spawn_local(async move {
        replace_member(&run, index, order, crash_seed, away).await;
        run.trace.line(format!("node {index} is replaced"));
        run.set_replacing(false);
    });
}

async fn replace_member(
    run: &Rc<Run>,
    index: NodeIndex,
    order: ReplacementOrder,
    crash_seed: u64,
    away: Duration,
) {
    let Some(lost) = run.cluster.member(index).map(|member| member.raft_id) else { return };
    if matches!(order, ReplacementOrder::InOrder) {
        remove(run, lost).await;
    }

    run.cluster.wipe_meta(run, index, crash_seed);
    tokio::time::sleep(away).await;
    if matches!(order, ReplacementOrder::AfterLoss) {
        remove(run, lost).await;
    }

    run.cluster.start(run, index).await;
    let Some(member) = run.cluster.member(index) else { return };
    let raft_id = member.raft_id;
    for group in GROUPS {
        change_until(run, group, MembershipChange::AddLearner(member.clone()), |info| {
            role_of(info, raft_id).is_some()
        })
        .await;
        let votes = |info: &GroupInfo| role_of(info, raft_id) == Some(MemberRole::Voter);
        change_until(run, group, MembershipChange::Promote { raft_id }, votes).await;
    }

    if matches!(order, ReplacementOrder::SuccessorFirst) {
        remove(run, lost).await;
    }
}

async fn remove(run: &Rc<Run>, raft_id: u64) {
    for group in GROUPS {
        let change = MembershipChange::Remove { raft_id, force: false };
        change_until(run, group, change, |info| role_of(info, raft_id).is_none()).await;
    }
}

fn role_of(info: &GroupInfo, raft_id: u64) -> Option<MemberRole> {
    info.members.iter().find(|known| known.member.raft_id == raft_id).map(|known| known.role)
}

/// Requests a change until the group's leader reports that it is done.
async fn change_until(
    run: &Rc<Run>,
    group: &str,
    change: MembershipChange,
    is_done: impl Fn(&GroupInfo) -> bool,
) {
    let (om, scm) = (run.cluster.om(), run.cluster.scm());
    let mut last_error = String::new();
    while !run.has_failed() {
        // Ask the leader itself, because a follower may not know of the last change yet.
        let info = match run.cluster.leader(group).await {
            Some(leader) => run.cluster.group_of(group, leader).await,
            None => None,
        };

        if let Some(info) = info {
            if is_done(&info) {
                run.trace.line(format!("{group}: done: {change:?}"));
                return;
            }

            let asked = async {
                match group {
                    "om" => call_om(&*om, change.clone()).await.map_err(|error| error.to_string()),
                    _ => call_scm(&*scm, change.clone()).await.map_err(|error| error.to_string()),
                }
            };
            if let Ok(Err(why)) = tokio::time::timeout(OPERATOR_TIMEOUT, asked).await
                && why != last_error
            {
                run.trace.line(format!("{group}: not yet {change:?}: {why}"));
                last_error = why;
            }
        }

        tokio::time::sleep(TRY_INTERVAL).await;
    }
}
