//! Says what an outage means for users, and what the system does about it.
//!
//! Invariant: a rebuild is promised only if there is a replica to read from and a disk to write to.

use std::collections::BTreeSet;

use admin_api::{ClusterStatus, Problem, ProblemCode, Severity};
use wire::cluster::node::LivenessInfo;
use wire::scm::operator::{DatanodeInfo, RebuildProgress, Redundancy, RepairInfo};
use wire::storage::block::Replication;
use wire::storage::domain::FailureDomain;

use super::disks::is_expected_offline;
use crate::status::space::domain_sizes;
use crate::status::wording::duration;

/// Returns advice to resume a worker if it is paused, and `promise` if it is not.
pub(super) fn unless_paused(paused: &BTreeSet<String>, name: &str, promise: &str) -> String {
    match paused.contains(name) {
        true => format!("The {name} job is paused. Run: ferrozone admin workers resume {name}"),
        false => promise.to_owned(),
    }
}

/// Returns `promise` only if repair can keep it: repair needs a second replica, and must not be
/// paused.
pub(super) fn repair(
    paused: &BTreeSet<String>,
    repair: Option<&RepairInfo>,
    promise: &str,
) -> String {
    let Redundancy { single, replicated, .. } = repair.map(|it| it.redundancy).unwrap_or_default();
    match (single, replicated) {
        (0, _) => unless_paused(paused, "repair", promise),
        (_, 0) => unless_paused(paused, "repair", "There is no second replica to repair from"),
        _ => format!(
            "Objects with one replica cannot be repaired. {}",
            unless_paused(paused, "repair", promise)
        ),
    }
}

/// Says whether and when the data of unavailable disks is rebuilt. `others` is "nodes" or "disks".
pub(super) fn rebuild(
    status: &ClusterStatus,
    disks: &[&DatanodeInfo],
    others: &str,
    paused: &BTreeSet<String>,
) -> String {
    let Some(info) = status.repair.as_ref().filter(|_| !disks.is_empty()) else {
        return String::new();
    };
    if disks.iter().all(|disk| is_expected_offline(disk)) {
        return "Its data is not rebuilt while it is out of service.".to_owned();
    }

    let after_ms = status.scm.as_ref().map_or(0, |scm| scm.rebuild_after_ms);
    let is_written_off = |disk: &&DatanodeInfo| {
        (disk.liveness == LivenessInfo::Dead && disk.silent_ms.is_none_or(|ms| ms >= after_ms))
            || disk.disks.iter().any(|it| it.is_failed || it.figures.is_failing)
    };
    let is_whole = info.missing + info.under_replicated + info.redundancy.unconfirmed == 0
        && !info.redundancy.is_scan_incomplete;
    let promise = match info.rebuild {
        _ if info.missing > 0 => {
            return "Some data has too few readable copies to be rebuilt, so keep all unavailable disks.".to_owned();
        }
        _ if disks.iter().all(is_written_off) && is_whole => {
            return format!("All its data is stored on other {others}.");
        }
        Some(RebuildProgress { done, total, left_ms }) if !info.copies.is_empty() => {
            let left = left_ms.map(|ms| format!(", about {} left", duration(ms)));
            let percent = 100 * done / total.max(1);
            format!("Rebuilding: {percent}% done{}", left.unwrap_or_default())
        }
        _ if !has_spare_domain(status, disks) => {
            format!("Too few other {others} are available to restore full redundancy")
        }
        _ if disks.iter().all(is_written_off) => {
            format!("Its data is being rebuilt on other {others} as far as they have space")
        }
        _ => {
            let silent_ms = disks.iter().filter_map(|disk| disk.silent_ms).min().unwrap_or(0);
            let left = duration(after_ms.saturating_sub(silent_ms));
            format!("If it is not back within {left}, its data is rebuilt on other {others}")
        }
    };
    format!("{}.", repair(paused, Some(info), &promise))
}

/// Returns whether the disks other than `away` can hold all replicas or shards of the stored data.
fn has_spare_domain(status: &ClusterStatus, away: &[&DatanodeInfo]) -> bool {
    // The disks of a node that has just failed still count as live.
    let mut status = status.clone();
    status.datanodes.retain(|disk| away.iter().all(|it| it.datanode.id != disk.datanode.id));
    let status = &status;

    let kind = status.scm.as_ref().map(|scm| scm.failure_domain).unwrap_or_default();
    let [domains, disks] = [kind, FailureDomain::Disk].map(|it| domain_sizes(status, it).len());
    let fits = |replication: Replication| {
        let per_domain = replication.code().map_or(1, |code| usize::from(code.parity()));
        disks >= replication.width() && domains * per_domain >= replication.width()
    };

    let stored = status.coding.iter().flat_map(|coding| &coding.stored).map(|it| it.replication);
    stored.chain(status.default_replication()).all(fits)
}

/// Returns whether all replicas of some data may be on disks that do not report. SCM counts it as
/// missing only when they are dead.
fn may_hide_missing_data(status: &ClusterStatus) -> bool {
    let kind = status.scm.as_ref().map(|scm| scm.failure_domain).unwrap_or_default();
    let away = status.datanodes.iter().filter(|it| it.liveness != LivenessInfo::Live);
    let domains = away
        .clone()
        .map(|it| kind.of(it.datanode.id, it.owner, it.datanode.address.as_ref(), &it.rack));
    BTreeSet::from_iter(domains).len() > 1
        && away.clone().any(|it| it.liveness != LivenessInfo::Dead)
}

/// Says what users cannot do because of an outage. `is_otherwise_fine` is false if an unrelated
/// problem is critical.
pub(super) fn impact(status: &ClusterStatus, outage: &Problem, is_otherwise_fine: bool) -> String {
    let find = |code| outage.consequences.iter().find(|it| it.code == code);
    let mut sentences = Vec::new();

    let unreadable = find(ProblemCode::KeysUnreachable).or(find(ProblemCode::ContainersMissing));
    sentences.extend(unreadable.iter().flat_map(|it| [it.what.clone(), it.action.clone()]));
    sentences.extend(find(ProblemCode::ServiceSilent).map(|it| it.what.clone()));
    if let Some(writes) = find(ProblemCode::TooFewDatanodes) {
        sentences.push(writes.what.clone());
        sentences.push(writes.action.trim_end_matches('.').to_owned());
    }

    if outage.consequences.iter().all(|it| it.severity == Severity::Warning) {
        let redundancy = status.repair.as_ref().map(|repair| repair.redundancy);
        let is_readable = matches!(outage.code, ProblemCode::DiskSlow | ProblemCode::DiskFailing);
        let has_other_replicas = |it: Redundancy| {
            it.single == 0
                && !it.is_scan_incomplete
                && (it.below_two == 0 || !may_hide_missing_data(status))
        };
        let is_certain = is_readable || redundancy.is_some_and(has_other_replicas);
        let is_node = matches!(outage.code, ProblemCode::NodeDown | ProblemCode::LinkDown);
        sentences.extend(match (is_certain, is_otherwise_fine, is_node) {
            (false, ..) => Some("Objects that have no replica elsewhere cannot be read".to_owned()),
            (true, false, _) => None,
            (true, true, true) => Some("Reads and writes on other nodes are unaffected".to_owned()),
            (true, true, false) => Some("Reads and writes are unaffected".to_owned()),
        });
        if status.tolerance.as_ref().is_some_and(|it| it.is_reduced) {
            sentences.push("Another failure could make data unavailable".to_owned());
        }
    }

    Vec::from_iter(sentences.iter().map(|sentence| format!("{sentence}."))).join(" ")
}
