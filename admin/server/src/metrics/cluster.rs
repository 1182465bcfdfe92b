//! Turns the result of `ferrozone status` into metrics, so that the two cannot disagree.
//!
//! The texts of problems stay out, because they may name buckets and keys.

use admin_api::{ClusterStatus, GetStatus, OmGroupStatus, Severity};
use wire::cluster::group::{GroupInfo, MemberRole};
use wire::cluster::node::LivenessInfo;
use wire::om::TargetInfo;
use wire::scm::operator::DatanodeInfo;
use wire::storage::domain::FailureDomain;

use super::text::Samples;
use crate::context::AdminContext;
use crate::status::{self, is_expected_offline, is_fuller, name_of};

pub(super) async fn collect(context: &AdminContext) -> Samples {
    let mut samples = Samples::default();
    let Ok(status) = status::get(context, GetStatus {}).await else { return samples };

    add_health(&mut samples, &status);
    add_contents(&mut samples, &status);
    for group in status.raft_groups() {
        add_voters(&mut samples, group);
    }
    for group in &status.om_groups {
        add_om_group(&mut samples, group);
    }
    for datanode in &status.datanodes {
        add_datanode(&mut samples, datanode, context.disk_full_percent);
    }
    for target in &status.targets {
        add_target(&mut samples, target);
    }
    samples
}

/// Sums the buckets of a target, whose names stay out.
fn add_target(samples: &mut Samples, target: &TargetInfo) {
    let labels = [("target", target.name.as_str())];
    let all = || target.subscriptions.iter();
    let lag_ms = all().map(|it| it.lag_ms).max().unwrap_or(0);
    samples.set("target_lag_seconds", &labels, lag_ms as f64 / 1000.0);
    samples.set("target_pending_changes", &labels, all().map(|it| it.pending).sum::<u64>());
    let is_failing = all().any(|it| it.last_error.is_some())
        || target.last_alert.as_ref().is_some_and(|it| it.error.is_some());
    samples.set("target_failing", &labels, is_failing);
    samples.set("target_comparing", &labels, all().any(|it| it.is_comparing));
    samples.set("target_failures", &labels, all().map(|it| it.failures).sum::<u64>());
    samples.set("target_dropped_events", &labels, all().map(|it| it.dropped).sum::<u64>());
}

fn add_health(samples: &mut Samples, status: &ClusterStatus) {
    let level: u64 = match status.problems.iter().map(|problem| problem.severity).min() {
        None => 0,
        Some(Severity::Warning) => 1,
        Some(Severity::Critical) => 2,
    };
    samples.set("status", &[], level);
    for (severity, name) in [(Severity::Warning, "warning"), (Severity::Critical, "critical")] {
        let problems = status.problems.iter().filter(|problem| problem.severity == severity);
        samples.set("problems", &[("severity", name)], problems.count() as u64);
    }

    // Only a leader returns an overview.
    let is_first_up = status.om_overviews().any(|(id, _)| id.is_first());
    samples.set("leader_up", &[("group", "om")], is_first_up);
    for group in status.further_om_groups() {
        samples.set("leader_up", &[("group", group.id.name())], group.overview.is_some());
    }
    samples.set("leader_up", &[("group", "scm")], status.scm.is_some());
    if let (Some(replication), Some(scm)) = (status.default_replication(), &status.scm) {
        samples.set("out_of_space", &[], scm.without_room.contains(&replication));
    }

    if let Some(tolerance) = &status.tolerance {
        samples.set("usable_capacity_bytes", &[], tolerance.usable_bytes);
        samples.set("usable_free_bytes", &[], tolerance.usable_free_bytes);
        samples.set("redundancy_reduced", &[], tolerance.is_reduced);
        for domain in [FailureDomain::Disk, FailureDomain::Node, FailureDomain::Rack] {
            let is_tolerated = tolerance.survives >= Some(domain);
            samples.set("failure_tolerated", &[("domain", &domain.to_string())], is_tolerated);
        }
    }
}

fn add_contents(samples: &mut Samples, status: &ClusterStatus) {
    if let Some(om) = &status.om {
        samples.set("buckets", &[], om.buckets);
        samples.set("objects", &[], om.keys);
        samples.set("used_bytes", &[], om.bytes);
        samples.set("multipart_uploads", &[], om.uploads);
    }

    if let Some(scm) = &status.scm {
        for (state, count) in [
            ("open", scm.open),
            ("closing", scm.closing),
            ("closed", scm.closed),
            ("deleting", scm.deleting),
        ] {
            samples.set("containers", &[("state", state)], count);
        }
    }

    if let Some(repair) = &status.repair {
        samples.set("replica_copies_running", &[], repair.copies.len() as u64);
        for (health, count) in [
            ("missing", repair.missing),
            ("under_replicated", repair.under_replicated),
            ("over_replicated", repair.over_replicated),
            ("misplaced", repair.misplaced),
            ("unhealthy", repair.unhealthy),
            ("unconfirmed", repair.redundancy.unconfirmed),
        ] {
            samples.set("problem_containers", &[("health", health)], count);
        }
    }

    if let Some(damage) = &status.damage {
        let names_keys = !damage.unreadable_keys.is_empty() || !damage.unreachable.keys.is_empty();
        let is_unreadable = names_keys || damage.rows.count > 0;
        if is_unreadable || damage.silent_om_groups.is_empty() {
            samples.set("data_unreadable", &[], is_unreadable);
        }
    }
}

fn add_om_group(samples: &mut Samples, group: &OmGroupStatus) {
    let labels = [("group", group.id.name())];
    samples.set("om_group_open", &labels, group.is_open && group.is_founded);
    if let Some(om) = &group.overview {
        samples.set("om_group_buckets", &labels, om.buckets);
        samples.set("om_group_objects", &labels, om.keys);
    }
}

fn add_voters(samples: &mut Samples, group: &GroupInfo) {
    for voter in group.members.iter().filter(|info| info.role == MemberRole::Voter) {
        // Only a leader knows the health of the other members.
        let Some(is_active) = voter.is_active else { continue };
        let raft_id = voter.member.raft_id.to_string();
        let labels = [("group", &*group.group), ("voter", &voter.member.node), ("id", &raft_id)];
        samples.set("voter_up", &labels, is_active);
        samples.set("voter_behind", &labels, voter.is_behind);
        samples.set("voter_leader", &labels, voter.is_leader);
        samples.set("voter_disk_full", &labels, voter.is_full);
    }
}

fn add_datanode(samples: &mut Samples, datanode: &DatanodeInfo, disk_full_percent: u64) {
    // A replacement may have the name of the datanode that it replaces, but never its id.
    let (name, id) = (name_of(datanode), datanode.datanode.id.to_string());
    let labels = [("datanode", name.as_str()), ("id", &id)];
    let is_live = datanode.liveness == LivenessInfo::Live;
    samples.set("datanode_up", &labels, is_live);
    samples.set("datanode_expected_away", &labels, is_expected_offline(datanode));
    samples.set("datanode_containers", &labels, datanode.containers);

    // The last report of an offline datanode says nothing about the current state of its disks.
    if !is_live && datanode.liveness != LivenessInfo::Silent {
        return;
    }
    for disk in &datanode.disks {
        let labels = [labels[0], labels[1], ("disk", &disk.path)];
        samples.set("disk_failed", &labels, disk.is_failed || disk.figures.is_failing);
        if disk.is_failed {
            continue;
        }

        samples.set("disk_capacity_bytes", &labels, disk.capacity_bytes);
        samples.set("disk_free_bytes", &labels, disk.available_bytes);
        samples.set("disk_full", &labels, is_fuller(disk, disk_full_percent));
        samples.set("disk_unreclaimed_bytes", &labels, disk.unreclaimed_bytes.unwrap_or(0));
        samples.set("disk_repaired_blocks_total", &labels, disk.scrub.repairs.blocks);
        samples.set("disk_repaired_bytes_total", &labels, disk.scrub.repairs.bytes);
        samples.set("disk_scrub_overdue", &labels, disk.scrub.is_overdue);
        if let Some(pass) = disk.scrub.completed.filter(|pass| !pass.is_incomplete) {
            samples.set("disk_scrub_timestamp_seconds", &labels, pass.started_ms / 1000);
        }
    }
}
