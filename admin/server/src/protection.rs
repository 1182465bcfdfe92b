//! The problems of `status` about the state files of OM and SCM: a sole voter that could not
//! rebuild its file, and damage that a scrub has found and that nothing repairs.
//!
//! Only the leader describes a group. So what other replicas find comes with their worker reports.

use admin_api::{Problem, ProblemCode};
use wire::group::{GroupInfo, ProtectionState};
use wire::worker::{NodeWorkers, OM_STATE_WORKER, REPORT_STALE_MS, SCM_STATE_WORKER};

use crate::wording::warning;

/// Returns the problems of the groups' state files.
pub(crate) fn problems<'a>(
    groups: impl Iterator<Item = &'a GroupInfo>,
    reports: &[NodeWorkers],
) -> Vec<Problem> {
    let mut problems = Vec::new();
    for group in groups {
        problems.extend(unprotected(group));
        problems.extend(worker_failures(group, reports));
    }
    problems
}

fn unprotected(group: &GroupInfo) -> Option<Problem> {
    let (reason, action) = match group.protection.state {
        ProtectionState::On | ProtectionState::HasPeers => return None,
        ProtectionState::Copying => (
            "its copy is not finished yet",
            "the copy is made by itself; see its progress with ferrozone admin workers",
        ),
        ProtectionState::NoSpace => (
            "its disk has too little free space for a copy",
            "free space on that disk, and a copy is made by itself. Until then, damage to that \
             file may need a backup (docs/backup.md)",
        ),
        ProtectionState::Damaged => (
            "the file is already damaged, so no copy can be made",
            "see ferrozone admin damage. A copy is made when the damaged rows are deleted. If \
             they cannot be deleted, see docs/limitations.md on metadata and backups",
        ),
        ProtectionState::Failed => (
            "the copy could not be made",
            "the server's log says why. It tries again every ten minutes",
        ),
    };

    let what =
        format!("{}: the protection of its state file is off, because {reason}", group.group);
    Some(warning(ProblemCode::StateUnprotected, what, action))
}

fn worker_failures(group: &GroupInfo, reports: &[NodeWorkers]) -> Vec<Problem> {
    let name = if group.group == "om" { OM_STATE_WORKER } else { SCM_STATE_WORKER };
    let action = match group.protection.state {
        ProtectionState::HasPeers => {
            "the other replicas have the same metadata. Replace this one before it fails: \
             ferrozone cluster add-node, then ferrozone admin replace-node"
        }
        _ => "look after that disk, and make a backup (docs/backup.md)",
    };

    let mut problems = Vec::new();
    for report in reports.iter().filter(|report| report.age_ms < REPORT_STALE_MS) {
        let workers = report.workers.iter().filter(|worker| worker.name == name);
        for error in workers.filter_map(|worker| worker.last_error.as_ref()) {
            let what = format!("{} on node {}: {error}", group.group, report.node);
            problems.push(warning(ProblemCode::StateCheckFailed, what, action));
        }
    }
    problems
}
