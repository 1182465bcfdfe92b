//! Says in one sentence what may fail and how much space is usable, and names the problems of a
//! server's several disks.
//!
//! Invariant: the sentence promises that something may fail only if the metadata has three voters
//! that answer, and every container that should have three replicas has them.

use admin_api::{ClusterStatus, Problem};
use wire::block::Replication;
use wire::group::{GroupInfo, MemberRole};
use wire::operator::{LivenessInfo, OperationalInfo};
use wire::scm::DiskReport;

use crate::status::{size, warning};

/// Returns the sentence, or nothing if a service has not answered.
pub(crate) fn summary(status: &ClusterStatus) -> String {
    let (Some(om), Some(repair), Some(om_group), Some(scm_group)) =
        (&status.om, &status.repair, &status.om_group, &status.scm_group)
    else {
        return String::new();
    };
    let replicas = if om.default_replication == Replication::Three { 3 } else { 1 };
    let unit = if status.disk_set.is_some() { "disk" } else { "node" };

    let sizes = |bytes: fn(&DiskReport) -> u64| -> Vec<u64> {
        let in_service = status.datanodes.iter().filter(|datanode| {
            datanode.liveness == LivenessInfo::Live
                && datanode.operational == OperationalInfo::InService
                && datanode.disks.iter().any(|disk| !disk.is_failed)
        });
        let working = in_service.map(|node| node.disks.iter().filter(|disk| !disk.is_failed));
        working.map(|disks| disks.map(bytes).sum()).collect()
    };
    let (capacities, available) =
        (sizes(|disk| disk.capacity_bytes), sizes(|disk| disk.available_bytes));

    let groups = [om_group, scm_group];
    let has_all_replicas = repair.missing + repair.under_replicated + repair.unhealthy == 0
        && repair.redundancy.unconfirmed == 0
        && capacities.len() >= replicas;
    let tolerance = if replicas == 1 {
        "No disk may fail, because objects have one replica".to_owned()
    } else if groups.iter().any(|group| voters(group).count() == 1) {
        "The metadata's disk must not fail, because it has the only copy".to_owned()
    } else if !has_all_replicas || !groups.into_iter().all(survives_one) {
        format!("Redundancy is reduced, so no further {unit} should fail")
    } else if status.disk_set.as_ref().is_some_and(|set| !set.on_one_device.is_empty()) {
        "Some directories share a device, and that device must not fail".to_owned()
    } else if repair.redundancy.single > 0 {
        format!("Any one {unit} may fail, except for the objects that have only one replica")
    } else {
        format!("Any one {unit} may fail")
    };

    let (free, all) = (usable_bytes(available, replicas), usable_bytes(capacities, replicas));
    format!("{tolerance}; {} of {} usable space is free.", size(free), size(all))
}

/// Returns for each voter whether it answers its leader.
fn voters(group: &GroupInfo) -> impl Iterator<Item = bool> {
    let voters = group.members.iter().filter(|info| info.role == MemberRole::Voter);
    voters.map(|info| info.is_active == Some(true))
}

/// Whether a majority is left if one more voter fails.
fn survives_one(group: &GroupInfo) -> bool {
    2 * voters(group).filter(|is_active| *is_active).count() > voters(group).count() + 2
}

/// Returns how many bytes of objects fit if each has `replicas` on different datanodes, or one on
/// each if there are fewer. The others may be too small to match all of a large datanode.
fn usable_bytes(mut sizes: Vec<u64>, replicas: usize) -> u64 {
    sizes.sort_unstable_by(|a, b| b.cmp(a));
    let replicas = replicas.min(sizes.len());
    let without_largest =
        |count: usize| sizes[count..].iter().sum::<u64>() / (replicas - count) as u64;
    (0..replicas).map(without_largest).min().unwrap_or(0)
}

/// Returns the problems of a server with several disks.
pub(crate) fn disk_problems(status: &ClusterStatus) -> Vec<Problem> {
    let Some(set) = &status.disk_set else { return Vec::new() };
    let unused = set.unused.iter().map(|disk| {
        warning(
            format!("disk {} is not in use: {}", disk.path, disk.why),
            format!(
                "if it can be mounted or mended, do that and restart the server. Otherwise mount \
                 an empty disk there, and keep the old one until repair is done: ferrozone disk \
                 replace {}",
                disk.path
            ),
        )
    });
    let shared = set.on_one_device.iter().map(|paths| {
        warning(
            format!("{} lie on one device, whose failure may lose data", paths.join(", ")),
            "give each directory a disk of its own",
        )
    });
    unused.chain(shared).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_disk_counts_only_as_far_as_the_others_match_it() {
        assert_eq!(usable_bytes(vec![90; 4], 3), 120);
        assert_eq!(usable_bytes(vec![10, 1000, 10], 3), 10);
        assert_eq!(usable_bytes(vec![10, 1000, 10, 10], 3), 15);
        assert_eq!(usable_bytes(vec![10, 1000], 3), 10);
        assert_eq!(usable_bytes(vec![10, 1000], 1), 1010);
        assert_eq!(usable_bytes(Vec::new(), 3), 0);
    }
}
