//! Replaces meta nodes that lose their disks, while clients work and other faults happen.
//!
//! ```text
//!   in order     removed from both groups -> disks wiped -> waits under a new raft id -> learner
//!                -> voter
//!   after loss   disks wiped -> removed -> waits -> learner -> voter
//!   successor    disks wiped -> waits -> learner -> voter -> the lost one is removed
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

use admin_api::{AddMember, Endpoint, PromoteMember, RemoveMember, Service};
use rand_chacha::ChaCha8Rng;
use tokio::time::sleep;
use wire::group::MemberRole;

use crate::run::Run;
use crate::seed::{millis, pick};
use crate::shape::NodeIndex;

/// The groups of a meta node, in the order in which operators change them.
const GROUPS: [Service; 2] = [Service::Scm, Service::OM];
/// Minimum number of meta nodes for a replacement.
const METAS_MIN: usize = 3;
/// Pause between two attempts of the operator.
const TRY_INTERVAL: Duration = Duration::from_millis(700);

/// The order of the steps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReplacementOrder {
    InOrder,
    AfterLoss,
    SuccessorFirst,
}

/// Begins to replace a meta node, unless one is being replaced. Other faults continue meanwhile.
pub(super) fn replace(run: &Rc<Run>, rng: &mut ChaCha8Rng) {
    use ReplacementOrder::{AfterLoss, InOrder, SuccessorFirst};
    let metas = run.cluster.metas();
    let (node, order) = (pick(rng, &metas), pick(rng, [InOrder, AfterLoss, SuccessorFirst]));
    let away = millis(rng, 0..8000);
    if metas.len() < METAS_MIN || run.is_replacing.replace(true) {
        return;
    }

    let run = run.clone();
    tokio::task::spawn_local(async move {
        run.trace.line(format!("node {node} is being replaced, {order:?}"));
        replace_member(&run, node, order, away).await;
        run.trace.line(format!("node {node} is replaced"));
        run.is_replacing.set(false);
    });
}

async fn replace_member(run: &Run, node: NodeIndex, order: ReplacementOrder, away: Duration) {
    let lost = run.cluster.meta_node(node).raft_id;
    let remove_if = async |now: ReplacementOrder| {
        for group in GROUPS.into_iter().filter(|_| order == now) {
            // Without a successor, the group survives fewer failures afterwards.
            let force = order != ReplacementOrder::SuccessorFirst;
            let request = || RemoveMember { group, raft_id: lost, force };
            change_until(run, group, request, lost, |role| role.is_none()).await;
        }
    };

    remove_if(ReplacementOrder::InOrder).await;
    run.cluster.wipe_meta(node);
    sleep(away).await;
    remove_if(ReplacementOrder::AfterLoss).await;
    run.cluster.start(node);

    let member = run.cluster.meta_node(node).member();
    let raft_id = member.raft_id;
    for group in GROUPS {
        let add = || AddMember { group, member: member.clone() };
        change_until(run, group, add, raft_id, |role| role.is_some()).await;
        let promote = || PromoteMember { group, raft_id };
        change_until(run, group, promote, raft_id, |role| role == Some(MemberRole::Voter)).await;
    }
    remove_if(ReplacementOrder::SuccessorFirst).await;
}

/// Repeats a request until the group's leader reports that a member has the wanted role.
async fn change_until<E: Endpoint>(
    run: &Run,
    group: Service,
    request: impl Fn() -> E,
    raft_id: u64,
    is_wanted: impl Fn(Option<MemberRole>) -> bool,
) {
    let (what, mut last_error) = (format!("{}: {} of {raft_id}", group.name(), E::ROUTE.1), None);
    loop {
        // Ask the leader itself, because a follower may not know of the last change yet.
        if let Some((_, info)) = run.cluster.registry().leader(group).await {
            let member = info.members.iter().find(|known| known.member.raft_id == raft_id);
            if is_wanted(member.map(|member| member.role)) {
                return run.trace.line(format!("{what} is done"));
            }
            if let Err(why) = run.cluster.admin(request()).await
                && last_error.replace(why.clone()).as_ref() != Some(&why)
            {
                run.trace.line(format!("{what} is not done yet: {why}"));
            }
        }
        sleep(TRY_INTERVAL).await;
    }
}
