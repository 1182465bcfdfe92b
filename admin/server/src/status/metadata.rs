//! Checks the Raft groups of OM and SCM, and OM's clock and background jobs.
//!
//! The messages call a voter a metadata replica. They are the same for OM and SCM, so that `causes`
//! can merge them. A problem's subject names the group.

use std::collections::BTreeSet;

use admin_api::time_text;
use admin_api::{ClusterStatus, Problem, ProblemCode, Service, node_of};
use wire::clock::UnixMs;
use wire::cluster::group::{GroupInfo, MemberInfo, MemberRole};
use wire::cluster::worker::LIFECYCLE_WORKER;
use wire::limits::DELETE_GRACE_DEFAULT_MS;
use wire::om::operator::{AbandonedUploads, OmOverview};

use super::outlook::unless_paused;
use crate::status::tolerance;
use crate::status::wording::{critical, list, metadata_of, size, warning};

/// Freed blocks are reported if they wait this much longer than their grace period.
pub(super) const DELETION_LATE_MS: u64 = 2 * 3600 * 1000;

/// Returns the problems of a group's members. `is_single_server` tells whether they are disks of one
/// server.
pub(super) fn member_problems(group: &GroupInfo, is_single_server: bool) -> Vec<Problem> {
    let metadata = metadata_of(&group.group);
    let names = |is_included: &dyn Fn(&MemberInfo) -> bool| {
        let members = group.members.iter().filter(|info| is_included(info));
        Vec::from_iter(members.map(|info| info.member.node.clone()))
    };

    let mut problems = Vec::new();
    if group.leader.is_none() {
        problems.push(critical(
            ProblemCode::NoLeader,
            format!("The {metadata} has no leader"),
            "An election takes two seconds. If this persists, check that a majority of its nodes \
             is running and that they can reach each other",
        ));
    }

    for (role, code, kind) in [
        (MemberRole::Voter, ProblemCode::VoterSilent, ""),
        (MemberRole::Learner, ProblemCode::LearnerSilent, "new "),
    ] {
        let silent = names(&|info| info.role == role && info.is_active == Some(false));
        let Some(node) = silent.first().map(|name| node_of(name)) else { continue };
        let action = match is_single_server {
            true => tolerance::METADATA_MOVES.to_owned(),
            false => format!(
                "If {node} has just started, wait a minute. Otherwise check that it is running and \
                 can reach the other nodes. If it is lost, join a new machine and run: ferrozone \
                 node replace {node} NEW_NODE"
            ),
        };
        let what =
            format!("The {kind}replica of the {metadata} on {} is not responding", list(&silent));
        problems.push(warning(code, what, action));
    }

    let behind = names(&|info| {
        info.role == MemberRole::Voter && info.is_active == Some(true) && info.is_behind
    });
    if !behind.is_empty() {
        problems.push(warning(
            ProblemCode::VoterBehind,
            format!("The replica of the {metadata} on {} is behind", list(&behind)),
            "After a restart or an outage it catches up automatically. Otherwise check that node's \
             log, and the speed and free space of its disk",
        ));
    }
    problems
}

/// Returns a problem if the disk of a voter is too full for new metadata.
pub(super) fn full_voters(group: &GroupInfo, space_advice: &str) -> Option<Problem> {
    let voters = group.members.iter().filter(|info| info.role == MemberRole::Voter);
    let (full, others): (Vec<_>, Vec<_>) = voters.partition(|info| info.is_full);
    if full.is_empty() {
        return None;
    }

    let names = Vec::from_iter(full.iter().map(|info| info.member.node.clone()));
    let mut what = format!("The disk that stores the {} is full", metadata_of(&group.group));
    // The voter of a single server has no name.
    if names != [""] {
        what += &format!(" on {}", list(&names));
    }
    let action = format!("Free space on that disk. If it also stores objects: {space_advice}");
    Some(match others.len() > full.len() {
        true => warning(ProblemCode::VoterFull, what, action),
        false => {
            critical(ProblemCode::VoterFull, format!("{what}, so writes are rejected"), action)
        }
    })
}

/// Replaces advice about voters for an OM group whose nodes an operator has chosen.
pub(super) fn advise_moving(problem: &mut Problem) {
    let Some(Service::Om(id)) = Service::named(&problem.subject) else { return };
    let advice = match problem.code {
        ProblemCode::VoterSilent | ProblemCode::LearnerSilent => {
            "Start that node. If it is lost, move the group to other nodes"
        }
        ProblemCode::TwoVoters | ProblemCode::VotersShareNode => "Give the group three nodes",
        _ => return,
    };
    problem.action = format!("{advice}: ferrozone admin om-group move {id} --nodes A,B,C");
}

/// Returns the problems of each OM group's clock, deletions and lifecycle rules.
pub(super) fn job_problems(
    status: &ClusterStatus,
    paused: &BTreeSet<String>,
    now_ms: UnixMs,
) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (id, om) in status.om_overviews() {
        let mut found = Vec::from_iter(late_deletion(om, paused, now_ms));
        found.extend(clock_problems(om));
        found.extend(abandoned_uploads(om));
        found.extend(late_lifecycle(om).filter(|_| !paused.contains(LIFECYCLE_WORKER)));
        for problem in found.iter_mut().filter(|_| !id.is_first()) {
            problem.what = format!("Metadata group {id}: {}", problem.what);
            problem.subject = id.name().to_owned();
        }
        problems.extend(found);
    }
    problems
}

fn late_deletion(om: &OmOverview, paused: &BTreeSet<String>, now_ms: UnixMs) -> Option<Problem> {
    let age_ms = now_ms.saturating_sub(om.deletion_oldest_ms?);
    let grace_ms = om.delete_grace_ms.unwrap_or(DELETE_GRACE_DEFAULT_MS);
    let promise = "The space is freed when the disks that hold the data respond";
    (age_ms > grace_ms.saturating_add(DELETION_LATE_MS)).then(|| {
        warning(
            ProblemCode::DeletionLate,
            format!("The space of deleted objects has not been freed for {} h", age_ms / 3_600_000),
            unless_paused(paused, "deletion", promise),
        )
    })
}

/// Returns a problem if abandoned uploads take 10 GiB, or 64 MiB and a twentieth of all data.
pub(super) fn abandoned_uploads(om: &OmOverview) -> Option<Problem> {
    let AbandonedUploads { count, bytes } = om.abandoned_uploads;
    let significant_bytes = ((om.bytes + om.upload_bytes) / 20).clamp(64 << 20, 10 << 30);
    (bytes >= significant_bytes).then(|| {
        warning(
            ProblemCode::AbandonedUploads,
            format!(
                "Unfinished multipart uploads without a new part for a week take {} ({count} in all)",
                size(bytes)
            ),
            "To abort them, set om.stale_upload_expiry, or give their buckets a lifecycle rule with \
             AbortIncompleteMultipartUpload",
        )
    })
}

pub(super) fn late_lifecycle(om: &OmOverview) -> Option<Problem> {
    let hours = om.lifecycle_pass_ms.map(|ms| ms / 3_600_000).filter(|hours| *hours >= 24)?;
    Some(warning(
        ProblemCode::LifecycleLate,
        format!("A lifecycle scan has been running for {hours} h, so objects expire late"),
        "Scans are faster if the metadata is in memory or on SSDs (metadata_dirs), and if all rules \
         of a bucket share a prefix. To see the progress, run: ferrozone admin lifecycle status",
    ))
}

fn clock_problems(om: &OmOverview) -> Vec<Problem> {
    const ACTION: &str =
        "Correct the clock if it is wrong. When it is right, run: ferrozone admin om confirm-time";
    let clock = om.clock;
    let says = format!("The clock of the metadata leader says {}", time_text(clock.now_ms));
    let mut problems = Vec::new();

    if om.is_clock_held {
        let what = format!(
            "{says}, but the last time known to be right is {}. It has jumped forward, or that \
             node was off for more than an hour",
            time_text(clock.lock_time_ms.unwrap_or(clock.now_ms))
        );
        let impact = "Versions whose retention ended in between cannot be deleted yet. Snapshots \
                      expire later, and lifecycle rules act later.";
        problems.push(Problem {
            impact: impact.to_owned(),
            ..warning(ProblemCode::ClockJumped, what, ACTION)
        });
    }

    // Check whether the clock is behind a time that OM has already seen.
    let (later_ms, impact) = match (clock.floor_ms, clock.retention_ms, clock.seen_ms) {
        (Some(floor_ms), ..) => {
            (floor_ms, "New objects get that date, and default retentions do not start before it.")
        }
        (_, Some(retention_ms), _) => (retention_ms, "Default retentions count from that date."),
        (.., Some(seen_ms)) => (
            seen_ms,
            "New objects are dated by the clock. Those written while it was ahead keep their \
             dates and retentions, so a sync by date may skip them.",
        ),
        _ => return problems,
    };

    let what = format!(
        "{says}, but the time had already reached {}. It was ahead, or is behind now",
        time_text(later_ms)
    );
    problems.push(Problem {
        impact: impact.to_owned(),
        ..warning(ProblemCode::ClockBehind, what, ACTION)
    });
    problems
}
