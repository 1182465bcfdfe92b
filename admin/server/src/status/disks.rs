//! Checks the disks: whether they respond, work, have space, and were scrubbed.

use std::collections::BTreeSet;

use admin_api::time_text;
use admin_api::{ClusterStatus, Problem, ProblemCode, node_of};
use wire::clock::UnixMs;
use wire::cluster::node::LivenessInfo;
use wire::limits::DELETE_GRACE_DEFAULT_MS;
use wire::om::operator::OmOverview;
use wire::scm::DiskReport;
use wire::scm::operator::{DatanodeInfo, OperationalInfo};
use wire::storage::block::Replication;
use wire::storage::health::Health;
use wire::storage::scrub::{COMPACTION_WORKER, SCRUB_WORKER};

use super::outlook::unless_paused;
use crate::status::wording::{critical, duration, list, replace_disk, size, warning};

/// If writes are rejected, disks that are fuller than this are listed as the reason.
const FULL_PERCENT: u64 = 90;

/// What the checks of one disk need besides its report.
pub(super) struct DiskChecks<'a> {
    pub(super) paused: &'a BTreeSet<String>,
    /// `admin.disk_full_percent`.
    pub(super) full_percent: u64,
    /// See [`free_space_advice`].
    pub(super) space_advice: &'a str,
}

impl DiskChecks<'_> {
    /// Returns the problems of all disks that their nodes have not taken out of use.
    pub(super) fn run(&self, status: &ClusterStatus) -> Vec<Problem> {
        let unused = status.disk_set.iter().flat_map(|set| &set.unused);
        let is_unused = |datanode: &DatanodeInfo| {
            let works = datanode.liveness == LivenessInfo::Live
                && datanode.disks.iter().any(|disk| !disk.is_failed);
            !works && unused.clone().any(|disk| disk.path == datanode.node)
        };

        let mut problems = Vec::new();
        for datanode in status.datanodes.iter().filter(|datanode| !is_unused(datanode)) {
            let mut found = Vec::from_iter(link(datanode).into_iter().chain(silence(datanode)));
            for disk in &datanode.disks {
                found.extend(condition(datanode, disk));
                if !disk.is_failed {
                    found.extend(self.space(datanode, disk));
                    found.extend(self.scrub(datanode, disk));
                }
            }
            problems.extend(found.into_iter().map(|problem| problem.about(name_of(datanode))));
        }
        problems
    }

    fn space(&self, datanode: &DatanodeInfo, disk: &DiskReport) -> Option<Problem> {
        if !is_fuller(disk, self.full_percent) {
            return None;
        }
        let (name, percent) = (label(datanode, disk), self.full_percent);
        let mut what = format!("Disk {name} is more than {percent}% full");
        let mut action = self.space_advice.to_owned();
        if let Some(bytes) = disk.unreclaimed_bytes {
            what += &format!(
                ". Its file system cannot punch holes, so deleted data still occupies {}",
                size(bytes)
            );
            let promise = "Space is reclaimed when half of a data file is deleted and the disk has \
                           room for a copy of the rest";
            action += &format!(". {}", unless_paused(self.paused, COMPACTION_WORKER, promise));
        }
        Some(warning(ProblemCode::DiskNearlyFull, what, action))
    }

    fn scrub(&self, datanode: &DatanodeInfo, disk: &DiskReport) -> Option<Problem> {
        let name = label(datanode, disk);
        if disk.scrub.is_overdue && datanode.liveness == LivenessInfo::Live {
            let what = match disk.scrub.completed {
                Some(pass) => {
                    format!("Disk {name} was last verified on {}", time_text(pass.started_ms))
                }
                None => format!("Disk {name} has never been verified"),
            };
            let action = "Corruption can go unnoticed until the scrub finishes. To see its \
                          progress, run: ferrozone admin scrub status";
            let action = unless_paused(self.paused, SCRUB_WORKER, action);
            return Some(warning(ProblemCode::ScrubOverdue, what, action));
        }

        disk.scrub.completed.filter(|pass| pass.is_incomplete).map(|_| {
            warning(
                ProblemCode::ScrubOverdue,
                format!("The last scrub of disk {name} could not verify the disk's index"),
                "If the disk is full, free some space. Otherwise check the log for read errors. \
                 Then run: ferrozone admin scrub start",
            )
        })
    }
}

/// Returns the name by which `ferrozone disk list` shows a datanode.
pub(crate) fn name_of(datanode: &DatanodeInfo) -> String {
    if datanode.node.is_empty() { datanode.datanode.id.to_string() } else { datanode.node.clone() }
}

/// Returns a name that includes the disk's path. That of a single server's only datanode does not.
fn label(datanode: &DatanodeInfo, disk: &DiskReport) -> String {
    if datanode.node.contains('/') { datanode.node.clone() } else { disk.path.clone() }
}

pub(crate) fn is_fuller(disk: &DiskReport, percent: u64) -> bool {
    let used = disk.capacity_bytes.saturating_sub(disk.available_bytes);
    disk.capacity_bytes > 0 && used / (disk.capacity_bytes / 100).max(1) >= percent
}

/// Returns whether an operator has declared that the datanode may be switched off.
pub(crate) fn is_expected_offline(datanode: &DatanodeInfo) -> bool {
    matches!(datanode.operational, OperationalInfo::Maintenance | OperationalInfo::Decommissioned)
}

fn link(datanode: &DatanodeInfo) -> Option<Problem> {
    datanode.unreachable_from.first()?;
    let (name, callers) = (name_of(datanode), list(&datanode.unreachable_from));
    let address = datanode.datanode.address.as_ref().map_or(node_of(&name), |it| it.as_str());
    Some(warning(
        ProblemCode::LinkDown,
        format!("Disk {name} cannot be reached from {callers}"),
        format!("Check the firewalls, routes and MTU between {callers} and {address}"),
    ))
}

fn silence(datanode: &DatanodeInfo) -> Option<Problem> {
    if is_expected_offline(datanode) || !datanode.unreachable_from.is_empty() {
        return None;
    }
    let name = name_of(datanode);
    let since = datanode.silent_ms.map(|ms| format!(" for {}", duration(ms))).unwrap_or_default();
    let code = match datanode.liveness {
        LivenessInfo::Live => return None,
        LivenessInfo::Silent | LivenessInfo::Stale if datanode.health == Health::Stalled => {
            let what = format!("Disk {name} hangs: it has completed no I/O{since}");
            return Some(warning(ProblemCode::DatanodeSilent, what, "Check the kernel log"));
        }
        LivenessInfo::Silent => ProblemCode::DatanodeSilent,
        LivenessInfo::Stale => ProblemCode::DatanodeStale,
        LivenessInfo::Dead => ProblemCode::DatanodeDead,
        LivenessInfo::Unknown => ProblemCode::DatanodeUnknown,
    };

    let mut action = "Check that it is mounted and that the server was started with it".to_owned();
    if code == ProblemCode::DatanodeDead {
        action += &format!(". If it is lost, run: ferrozone disk remove {name}");
    }
    Some(warning(code, format!("Disk {name} has not responded{since}"), action))
}

/// Returns a problem if a disk has failed, has read errors, or is slow.
fn condition(datanode: &DatanodeInfo, disk: &DiskReport) -> Option<Problem> {
    let name = label(datanode, disk);
    if disk.is_failed {
        let what = format!("Disk {name} has failed");
        Some(warning(ProblemCode::DiskFailed, what, replace_disk(&name)))
    } else if disk.figures.is_failing {
        let what = format!("Disk {name} has many read errors, and accepts no new data");
        Some(warning(ProblemCode::DiskFailing, what, replace_disk(&name)))
    } else if datanode.health == Health::Slow && datanode.liveness == LivenessInfo::Live {
        let what = format!("Disk {name} has slowed to {}/s", size(disk.figures.rate));
        Some(Problem {
            response: "New data avoids it until it recovers, with fewer replicas if necessary."
                .to_owned(),
            ..warning(ProblemCode::DiskSlow, what, "Check the kernel log and its SMART data")
        })
    } else {
        None
    }
}

/// Tells the operator which drive to pull.
pub(super) fn name_drive(problem: &mut Problem, status: &ClusterStatus) {
    use ProblemCode::{DiskFailed, DiskFailing, DiskSlow, DiskUnused};
    if matches!(problem.code, DiskFailed | DiskFailing | DiskSlow | DiskUnused)
        && let Some(drive) = status.drives.get(&problem.subject).filter(|it| !it.device.is_empty())
    {
        problem.action = format!("The drive was last seen as {drive}. {}", problem.action);
    }
}

/// Returns the reasons why new objects cannot be written.
pub(super) fn write_problems(status: &ClusterStatus, space_advice: &str) -> Vec<Problem> {
    let Some(scm) = &status.scm else { return Vec::new() };
    let replication = status.default_replication();
    let mut problems = Vec::new();

    // A single disk is healthy if new objects have one replica.
    let is_awaited =
        |it: &Replication| replication != Some(Replication::One) || *it == Replication::One;
    if let Some(remedy) = &scm.remedy {
        let what = "Writes are rejected, because too few disks are available";
        problems.push(critical(ProblemCode::TooFewDatanodes, what, remedy));
    } else if scm.awaiting_types.iter().any(is_awaited) {
        problems.push(critical(
            ProblemCode::TooFewDatanodes,
            "Writes are blocked, because too few disks are available",
            "Start the missing nodes. To find them, run: ferrozone node list",
        ));
    }

    if replication.is_some_and(|it| scm.without_room.contains(&it)) {
        let full = Vec::from_iter(status.datanodes.iter().filter_map(full_disk));
        let names = if full.is_empty() { String::new() } else { format!(": {}", list(&full)) };
        problems.push(critical(
            ProblemCode::StoreFull,
            format!("Out of space{names}"),
            space_advice,
        ));
    }
    problems
}

/// Returns `n1:/d1 has 20 MiB left` if the datanode's disk works and is nearly full.
pub(super) fn full_disk(datanode: &DatanodeInfo) -> Option<String> {
    let disk = datanode.disks.iter().find(|disk| !disk.is_failed)?;
    is_fuller(disk, FULL_PERCENT)
        .then(|| format!("{} has {} left", label(datanode, disk), size(disk.available_bytes)))
}

/// Says what to do about full disks, and how much space is freed without any action.
pub(super) fn free_space_advice(
    om: Option<&OmOverview>,
    paused: &BTreeSet<String>,
    now_ms: UnixMs,
) -> String {
    let mut advice = match om {
        Some(om) if om.keys == 0 => "Add disks or nodes",
        _ => "Add disks or nodes, or delete objects",
    }
    .to_owned();
    if let Some(bytes) = om.map(|om| om.snapshot_bytes).filter(|bytes| *bytes > 0) {
        advice += &format!(", or delete snapshots, which hold {} (see ferrozone du)", size(bytes));
    }
    let pending = om.filter(|om| om.deletion_bytes >= 1 << 20);
    let Some((om, newest_ms)) = pending.and_then(|om| Some((om, om.deletion_newest_ms?))) else {
        return advice;
    };

    let grace_ms = om.delete_grace_ms.unwrap_or(DELETE_GRACE_DEFAULT_MS);
    let left_ms = newest_ms.saturating_add(grace_ms).saturating_sub(now_ms);
    let promise = format!(
        "{} of deleted data is freed automatically within {} min",
        size(om.deletion_bytes),
        left_ms / 60_000 + 1
    );
    format!("{advice}. {}", unless_paused(paused, "deletion", &promise))
}
