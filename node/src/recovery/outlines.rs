//! Compares the histories of a group's replicas, to decide whether the group has stopped and which
//! node can continue it without losing a change (`divergence`). All nodes reach the same decision
//! from the same responses.

use futures_util::future::join_all;
use rpc::service::call_node;
use tokio::time::timeout;
use wire::cluster::group::{GroupInfo, MemberRole};
use wire::cluster::recovery::{LogOutline, LogPosition, OutlineLogs};
use wire::host::HostPort;

use crate::cluster::peers::{NodeSurveys, OtherNodes};
use crate::config::Group;
use crate::replicas::group::CALL_TIMEOUT;

/// The outlines of a group's replicas, each with the name of its node.
pub(super) type Outlines = Vec<(String, LogOutline)>;

/// Returns the outlines of a group's replicas on the surveyed nodes that respond.
pub(super) async fn fetch_outlines(
    nodes: &OtherNodes,
    surveys: &NodeSurveys,
    group: Group,
) -> Outlines {
    let ask = async |address: HostPort, node: String| {
        let (stub, request) =
            (nodes.stub(&address), OutlineLogs { group: group.name().to_owned() });
        let reply = timeout(CALL_TIMEOUT, call_node(&stub, request));
        let outlines = reply.await.ok().and_then(Result::ok).unwrap_or_default();
        Vec::from_iter(outlines.into_iter().map(|outline| (node.clone(), outline)))
    };
    let mut calls = Vec::new();
    for (address, survey) in surveys {
        if !survey.of(group.name()).replicas.is_empty() {
            calls.push(ask(address.clone(), survey.node.clone()));
        }
    }
    join_all(calls).await.concat()
}

/// Returns the key by which an election compares logs.
fn last_entry(info: &GroupInfo) -> (u64, u64) {
    (info.recovery.log_last_term, info.log_last_index)
}

fn voters(info: &GroupInfo) -> impl Iterator<Item = u64> {
    info.members.iter().filter(|it| it.role == MemberRole::Voter).map(|it| it.member.raft_id)
}

/// Returns whether an outline is that of this replica, and its log has not changed since.
pub(super) fn describes(outline: &LogOutline, info: &GroupInfo) -> bool {
    outline.raft_id == info.raft_id && outline.last_entry == last_entry(info)
}

/// Returns whether all replicas follow the same leader.
pub(super) fn is_settled(infos: &[GroupInfo]) -> bool {
    let leader = infos.first().and_then(|it| it.leader);
    leader.is_some() && infos.iter().all(|it| it.leader == leader)
}

/// Returns whether a replica lacks a committed entry, and no election among these can succeed.
pub(super) fn is_stopped(infos: &[GroupInfo]) -> bool {
    let can_win = |info: &GroupInfo| {
        let votes_for_it = |id: &u64| {
            infos.iter().any(|it| it.raft_id == *id && last_entry(it) <= last_entry(info))
        };
        info.recovery.conflicts.is_empty()
            && voters(info).any(|id| id == info.raft_id)
            && 2 * voters(info).filter(votes_for_it).count() > voters(info).count()
    };

    // In Raft, the newest log of a majority has every committed entry.
    let newest = infos.iter().max_by_key(|info| last_entry(info));
    newest.is_some_and(|it| !it.recovery.conflicts.is_empty())
        && infos.iter().all(|it| it.leader != Some(it.raft_id) && !can_win(it))
}

/// Returns whether every voter that one of these replicas knows is among them.
pub(super) fn has_all_voters(infos: &[GroupInfo]) -> bool {
    infos.iter().flat_map(voters).all(|id| infos.iter().any(|it| it.raft_id == id))
}

/// Returns whether a history that `contains` some entries has every change up to a position. If it
/// lacks the position, one of the outlines must show that only routine entries are missing.
pub(super) fn has_changes_up_to(
    contains: impl Fn(LogPosition) -> bool,
    outlines: &Outlines,
    position: LogPosition,
) -> bool {
    contains(position)
        || outlines.iter().any(|(_, it)| it.contains(position) && contains(it.last_change))
}

/// Returns the positions that a history must cover to have every change of these replicas.
pub(super) fn extents(outlines: &Outlines) -> impl Iterator<Item = LogPosition> {
    outlines.iter().flat_map(|(_, it)| [it.end, it.last_change])
}

/// Returns the replicas that have every change of the others, and up to each `known` position.
pub(super) fn complete_replicas(outlines: &Outlines, known: &[LogPosition]) -> Outlines {
    let is_complete = |own: &LogOutline| {
        // Only the operator decides between eras.
        let is_same_era = |it: &LogOutline| it.end.is_none() || it.end.era == own.end.era;
        let mut positions = extents(outlines).chain(known.iter().copied());
        !own.end.is_none()
            && outlines.iter().all(|(_, it)| is_same_era(it))
            && positions.all(|at| has_changes_up_to(|it| own.contains(it), outlines, at))
    };
    outlines.iter().filter(|(_, it)| is_complete(it)).cloned().collect()
}

/// Returns the node that has a complete replica of each group. Among several, it is the one with
/// the longest logs.
pub(super) fn successor<'a>(complete: &[&'a Outlines]) -> Option<&'a str> {
    let lengths = |node: &str| -> Option<Vec<u64>> {
        let longest = |group: &&Outlines| {
            group.iter().filter(|(name, _)| name == node).map(|(_, it)| it.end.index).max()
        };
        complete.iter().map(longest).collect()
    };
    let nodes = complete.first()?.iter().map(|(node, _)| node.as_str());
    nodes.filter_map(|node| Some((lengths(node)?, node))).max().map(|(_, node)| node)
}

#[cfg(test)]
mod tests {
    use wire::cluster::recovery::Era;

    use super::*;

    /// The leader before the rollback, and the one that the old replicas have elected.
    const OLD: u64 = 5;
    const NEW: u64 = 6;

    fn at(leader: u64, index: u64) -> LogPosition {
        LogPosition { era: Era { id: OLD, floor: 0 }, leader, term: leader, index }
    }

    fn replica(
        node: &str,
        leaders: &[(u64, u64)],
        last_change: LogPosition,
    ) -> (String, LogOutline) {
        let (leader, index) = *leaders.last().unwrap();
        let (end, leaders) = (at(leader, index), leaders.to_vec());
        (node.to_owned(), LogOutline { end, last_change, leaders, ..LogOutline::default() })
    }

    /// Returns the successor if `a` and `b` have logged up to 1104 after a rollback to 1100.
    fn chosen(last_changes: [LogPosition; 3], known: &[LogPosition]) -> Option<String> {
        let branch = [(OLD, 1100), (NEW, 1104)];
        let outlines = vec![
            replica("a", &branch, last_changes[0]),
            replica("b", &branch, last_changes[1]),
            replica("c", &[(OLD, 1500)], last_changes[2]),
        ];
        successor(&[&complete_replicas(&outlines, known)]).map(str::to_owned)
    }

    #[test]
    fn the_history_with_every_change_continues() {
        let (shared, lost, new) = (at(OLD, 1090), at(OLD, 1500), at(NEW, 1103));
        assert_eq!(chosen([shared, shared, lost], &[new, lost]).as_deref(), Some("c"));
        assert_eq!(chosen([new, new, shared], &[new, lost]).as_deref(), Some("b"));
        assert_eq!(chosen([shared; 3], &[new, lost]).as_deref(), Some("c"));
    }

    #[test]
    fn changes_in_both_histories_need_the_operator() {
        assert_eq!(chosen([at(NEW, 1103), at(NEW, 1103), at(OLD, 1101)], &[]), None);
    }

    #[test]
    fn an_entry_that_no_replica_has_needs_the_operator() {
        let last_changes = [at(OLD, 1090), at(OLD, 1090), at(OLD, 1500)];
        assert_eq!(chosen(last_changes, &[at(OLD, 1501)]), None);
        assert_eq!(chosen(last_changes, &[at(NEW, 1105)]), None);
    }

    #[test]
    fn one_replica_vouches_for_another_that_has_recycled_its_log() {
        let last_changes = [at(NEW, 1102), at(OLD, 1090), at(OLD, 1500)];
        assert_eq!(chosen(last_changes, &[]).as_deref(), Some("c"));
    }

    #[test]
    fn the_successor_needs_a_complete_replica_of_both_groups() {
        let on = |node| vec![replica(node, &[(OLD, 1500)], at(OLD, 1500))];
        assert_eq!(successor(&[&on("a"), &on("c")]), None);
        assert_eq!(successor(&[&[on("a"), on("c")].concat(), &on("a")]), Some("a"));
    }
}
