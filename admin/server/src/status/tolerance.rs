//! Computes how many disk, node or rack failures the cluster tolerates. `ferrozone status`,
//! `coding status`, the startup message, the metrics and the console all show the result of
//! [`assess`]. Also reports offline disks, and data directories that share a device.
//!
//! The failure of a disk, node or rack counts as tolerated only if both of these hold:
//! * Every Raft group keeps a majority of up-to-date voters without it.
//! * Every container has all its replicas, each on a different disk, node or rack.
//!
//! Nodes that share a machine or a disk fail together (`hardware`). Its failure counts as tolerated
//! only if that of all these nodes does.
//!
//! A server with two disks loses its quorum with either disk. It is reported as surviving one
//! failure without data loss, but with downtime.

use std::collections::{BTreeMap, BTreeSet};

use admin_api::{ClusterStatus, Problem, ProblemCode, Tolerance, node_of};
use wire::cluster::group::{GroupInfo, MemberInfo, MemberRole};
use wire::host::HostPort;
use wire::scm::operator::{DatanodeInfo, OperationalInfo, RepairInfo, StoredData};
use wire::storage::block::Replication;
use wire::storage::domain::FailureDomain;

use crate::endpoints::metadata::group::keeps_up;
use crate::endpoints::storage::two_disks::has_two_disks;
use crate::status::hardware;
use crate::status::space::{self, MeasuredRatio, UsableSpace, active_code, domain_sizes};
use crate::status::wording::{count, list, metadata_of, replace_disk, size, warning};

/// Minimum number of failure domains to tolerate two failures, because a write needs two.
const DOMAINS_FOR_TWO_LOSSES: usize = 4;

const ADD_NODES: &str = "The metadata is spread automatically when three nodes are running. If there \
                         are fewer, add a node with: ferrozone cluster token";

/// What a single server does about a failed metadata replica.
pub(crate) const METADATA_MOVES: &str =
    "The server moves it to a working disk that has none. If there is no such disk, add one";

/// Fills in the fields that are derived from the responses of both OM and SCM.
pub(crate) fn conclude(status: &mut ClusterStatus) {
    if let (Some(coding), Some(om)) = (&mut status.coding, &status.om) {
        space::subtract_padding(&mut coding.stored, om);
    }
    status.disks = space::disk_totals(status);

    if let Some(om) = &status.om {
        let replicas = if om.default_replication == Replication::Three { 3 } else { 1 };
        let usable = space::usable(status, failure_domain(status), replicas);
        status.tolerance = assess(status, replicas, &usable);
        status.summary = summary(status, &usable).unwrap_or_default();
    }

    // Data cannot be read without its metadata, however many shards are left.
    let (disks, nodes) = status.tolerance.as_ref().map_or((0, 0), |it| (it.disks, it.nodes));
    for stored in status.coding.iter_mut().flat_map(|coding| &mut coding.stored) {
        stored.disk_losses = stored.disk_losses.min(disks);
        stored.node_losses = stored.node_losses.min(nodes);
    }
}

/// Summarizes fault tolerance and usable space. With several disks, it also says how many can fail
/// without data loss.
fn summary(status: &ClusterStatus, usable: &UsableSpace) -> Option<String> {
    let Tolerance { sentence, disks, disks_without_loss, .. } = status.tolerance.as_ref()?;
    let (free, capacity) = (size(usable.free_bytes), size(usable.capacity_bytes));
    let mut text = format!("{sentence}; {free} of {capacity} usable space is free.");

    let code = active_code(status)
        .map(|code| format!("{code} on {} of raw space", size(status.disks.raw_bytes)));
    let ratio = usable.measured.map(|MeasuredRatio { ratio, raw_bytes }| {
        let is_partial = raw_bytes < status.disks.raw_bytes;
        let part = if is_partial { format!(" on {}", size(raw_bytes)) } else { String::new() };
        format!("the measured {ratio:.2} bytes for each byte{part}")
    });
    let assumptions: Vec<String> = code.into_iter().chain(ratio).collect();
    if !assumptions.is_empty() {
        text += &format!(" That assumes {}.", assumptions.join(", and "));
    }

    if *disks_without_loss > 0 {
        text += &format!(
            " Concurrent disk failures tolerated: {disks} without downtime, {disks_without_loss} \
             without data loss."
        );
    }
    text.extend(status.disks.failures().map(|failures| format!(" {failures}.")));
    Some(text)
}

/// Returns the fault tolerance if new objects have `replicas`. `None` if a service did not respond,
/// or the hardware of a node is unknown.
fn assess(status: &ClusterStatus, replicas: usize, usable: &UsableSpace) -> Option<Tolerance> {
    let shared = &status.shared_hardware;
    let repair = status.repair.as_ref().filter(|_| shared.unknown.is_empty())?;
    let further = status.further_om_groups().map(|group| &group.raft);
    let groups = [&status.om_group, &status.scm_group].into_iter().chain(further);
    let groups = &groups.map(Option::as_ref).collect::<Option<Vec<_>>>()?[..];

    // Find out whether all replicas and voters are there.
    let is_pair = has_two_disks(status.disk_set.as_ref(), &status.datanodes);
    let has_all_replicas = repair.missing + repair.under_replicated + repair.unhealthy == 0
        && !repair.redundancy.is_scan_incomplete
        && repair.redundancy.unconfirmed + repair.redundancy.below_two == 0
        && domain_sizes(status, failure_domain(status)).len() >= if is_pair { 2 } else { replicas };
    let spare_voters = metadata_losses(groups, |voter| voter.member.raft_id);
    let has_all_voters = match is_pair {
        true => groups.iter().copied().flat_map(voters).all(keeps_up),
        false => spare_voters > 0,
    };

    // If so, any one may fail. A second one may if the metadata and the data both allow it.
    let losses =
        |kind, of_metadata: u32| of_metadata.min(1 + u32::from(data_survives_two(status, kind)));
    let widest = widest_survived(status, repair, groups);
    let whole_nodes = match widest {
        FailureDomain::Disk => 0,
        _ => losses(FailureDomain::Node, metadata_losses(groups, |voter| &voter.member.address)),
    };
    let single_disks =
        if shares_device(status) { 0 } else { losses(FailureDomain::Disk, spare_voters) };

    // Shared hardware takes several nodes with it, but they are all in one rack.
    let of_shared = |sharing: &[Vec<HostPort>]| {
        let in_rack = u32::from(widest == FailureDomain::Rack);
        shared_losses(status, groups, sharing).max(in_rack).min(whole_nodes)
    };
    let machines =
        if shared.machines.is_empty() { whole_nodes } else { of_shared(&shared.machines) };
    let drives = if shared.disks.is_empty() {
        single_disks.max(whole_nodes)
    } else {
        of_shared(&shared.disks)
    };

    let except = match repair.redundancy.single {
        0 => "",
        _ => ", except for objects with one replica",
    };
    let any = |losses: u32, kind| {
        format!("Tolerates {}{except}", count(losses.into(), &format!("{kind} failure")))
    };
    let (mut is_reduced, mut survives, mut stopped_nodes) = (false, None, 0);
    let sentence = if replicas == 1 {
        "No redundancy: objects have one replica".to_owned()
    } else if let Some(group) = groups.iter().find(|group| voters(group).count() == 1) {
        format!("No redundancy: the {} is on a single disk", metadata_of(&group.group))
    } else if !has_all_replicas || !has_all_voters {
        is_reduced = true;
        format!(
            "Redundancy is reduced: another {} failure may cause an outage",
            failing_unit(status)
        )
    } else if widest > FailureDomain::Disk && machines > 0 {
        (survives, stopped_nodes) = (Some(widest), whole_nodes);
        any(if widest == FailureDomain::Node { machines } else { 1 }, widest)
    } else if widest > FailureDomain::Disk {
        (survives, stopped_nodes) = ((drives > 0).then_some(FailureDomain::Disk), whole_nodes);
        let stopped = count(whole_nodes.into(), "stopped node");
        match drives {
            0 => format!("Tolerates {stopped}{except}, but no disk or machine failure"),
            _ => {
                let failures = count(drives.into(), "disk failure");
                format!("Tolerates {stopped} or {failures}{except}, but no machine failure")
            }
        }
    } else if shares_device(status) {
        "No redundancy: several directories are on the same device".to_owned()
    } else if is_pair {
        format!("Mirrored: 1 disk failure causes downtime, but no data loss{except}")
    } else {
        survives = Some(widest);
        let but = if is_lone_server(status) { "" } else { ", but no node failure" };
        any(single_disks, widest) + but
    };

    let (disks, nodes) = survives.map_or((0, 0), |_| (drives, machines));
    Some(Tolerance {
        sentence,
        is_reduced,
        survives,
        disks,
        disks_without_loss: match replicas > 1 && has_all_replicas && !shares_device(status) {
            true => disks.max(losses_survived(status, groups)),
            false => disks,
        },
        nodes,
        stopped_nodes,
        shared_hardware: hardware::describe(status),
        voters: spare_voters,
        usable_bytes: usable.capacity_bytes,
        usable_free_bytes: usable.free_bytes,
    })
}

/// Returns how many disks can be lost without losing redundant data, or the last voter or backup of
/// any Raft group.
fn losses_survived(status: &ClusterStatus, groups: &[&GroupInfo]) -> u32 {
    let copies = |group: &GroupInfo| {
        let is_beside_voter = |disk: &str| voters(group).any(|voter| voter.member.node == disk);
        let backups = group.recovery.backups.iter();
        voters(group).filter(|voter| keeps_up(voter)).count()
            + backups.filter(|it| it.is_current && !is_beside_voter(&it.disk)).count()
    };
    let disks = domain_sizes(status, FailureDomain::Disk).len();
    let most =
        groups.iter().copied().map(copies).fold(disks.min(3), usize::min).saturating_sub(1) as u32;

    let Some(coding) = &status.coding else { return most.min(1) };
    let redundant = coding.stored.iter().filter(|it| it.replication.width() > 1);
    let of_new = coding.code.map(|code| code.parity().into());
    redundant.map(|it| it.data_disk_losses).chain(of_new).fold(most, u32::min)
}

/// Whether all data with several replicas survives the loss of two disks or nodes, and new data
/// will. No store promises more, because small objects have three replicas whatever the code is.
fn data_survives_two(status: &ClusterStatus, kind: FailureDomain) -> bool {
    let Some(coding) = &status.coding else { return false };
    let domains = domain_sizes(status, kind).len();
    let is_disk = kind == FailureDomain::Disk;
    let losses = |it: &StoredData| if is_disk { it.disk_losses } else { it.node_losses };

    // If there are fewer nodes than shards, some hold several.
    let mut redundant = coding.stored.iter().filter(|it| it.replication.width() > 1);
    domains >= DOMAINS_FOR_TWO_LOSSES
        && coding
            .code
            .is_none_or(|code| code.parity() >= 2 && (is_disk || domains >= code.shards().into()))
        && redundant.all(|it| losses(it) >= 2)
}

/// Returns how many failure domains can fail together before OM or SCM loses its quorum. Assumes
/// the worst case, in which those with the most voters fail.
fn metadata_losses<'a, P: Ord>(
    groups: &[&'a GroupInfo],
    place_of: impl Fn(&'a MemberInfo) -> P,
) -> u32 {
    let of_group = |group: &'a GroupInfo| {
        let mut places: Vec<P> =
            voters(group).filter(|voter| keeps_up(voter)).map(&place_of).collect();
        places.sort();
        let mut counts: Vec<usize> = places.chunk_by(P::eq).map(<[P]>::len).collect();
        counts.sort_unstable();

        let mut left = places.len();
        let is_survived = |count: &&usize| {
            left -= **count;
            2 * left > voters(group).count()
        };
        counts.iter().rev().take_while(is_survived).count() as u32
    };
    groups.iter().copied().map(of_group).min().unwrap_or(0)
}

/// Returns how many machines or disks can fail together, if each takes one of the groups of nodes in
/// `sharing` with it, or a node that is in none. Assumes the worst case.
fn shared_losses<'a>(
    status: &'a ClusterStatus,
    groups: &[&'a GroupInfo],
    sharing: &'a [Vec<HostPort>],
) -> u32 {
    let unit_of = |node: &'a HostPort| {
        let together = sharing.iter().find(|nodes| nodes.contains(node));
        together.and_then(|nodes| nodes.first()).unwrap_or(node)
    };

    let in_use =
        status.datanodes.iter().filter(|it| it.operational != OperationalInfo::Decommissioned);
    let nodes = BTreeSet::from_iter(in_use.filter_map(|it| it.datanode.address.as_ref()));
    let mut sizes: BTreeMap<&HostPort, usize> = BTreeMap::new();
    for node in nodes {
        *sizes.entry(unit_of(node)).or_default() += 1;
    }
    let mut sizes = Vec::from_iter(sizes.into_values());
    sizes.sort_unstable();

    let mut spare = Some(1 + usize::from(data_survives_two(status, FailureDomain::Node)));
    let is_survived = |size: &&usize| {
        spare = spare.and_then(|spare| spare.checked_sub(**size));
        spare.is_some()
    };
    let of_data = sizes.iter().rev().take_while(is_survived).count() as u32;
    of_data.min(metadata_losses(groups, |voter| unit_of(&voter.member.address)))
}

fn shares_device(status: &ClusterStatus) -> bool {
    // The file systems are known also of a node that has not reported to this leader of SCM yet.
    let mut users = BTreeMap::new();
    let mut has_other_user = |info: &DatanodeInfo| {
        let Some(address) = &info.datanode.address else { return false };
        let working = info.disks.iter().filter(|disk| !disk.is_failed);
        working.filter_map(|disk| disk.file_system.clone()).any(|name| {
            *users.entry((address.clone(), name)).or_insert(info.datanode.id) != info.datanode.id
        })
    };
    status.disk_set.as_ref().is_some_and(|set| !set.on_one_device.is_empty())
        || !status.shared_hardware.disks.is_empty()
        || (failure_domain(status) == FailureDomain::Disk
            && status.datanodes.iter().any(&mut has_other_user))
}

fn failure_domain(status: &ClusterStatus) -> FailureDomain {
    status.scm.as_ref().map(|scm| scm.failure_domain).unwrap_or_default()
}

fn are_on_one_node(datanodes: &[DatanodeInfo]) -> bool {
    datanodes.windows(2).all(|pair| pair[0].datanode.address == pair[1].datanode.address)
}

/// Whether the cluster is one server with several disks.
pub(crate) fn is_lone_server(status: &ClusterStatus) -> bool {
    let node = status.datanodes.first().and_then(|info| info.datanode.address.as_ref());
    let is_there = |voter: &MemberInfo| {
        voter.member.has_no_address() || node.is_none_or(|node| *node == voter.member.address)
    };
    let mut all_voters = status.raft_groups().flat_map(voters);
    status.disk_set.is_some() && are_on_one_node(&status.datanodes) && all_voters.all(is_there)
}

/// Returns the name of the unit that can fail independently in this cluster.
fn failing_unit(status: &ClusterStatus) -> &'static str {
    let count = |kind| domain_sizes(status, kind).len();
    if is_lone_server(status) {
        "disk"
    } else if count(FailureDomain::Node) < count(FailureDomain::Disk) {
        "disk or node"
    } else {
        "node"
    }
}

/// Returns the largest kind of failure domain whose loss the cluster survives when it is healthy.
fn widest_survived(
    status: &ClusterStatus,
    repair: &RepairInfo,
    groups: &[&GroupInfo],
) -> FailureDomain {
    let survives_node = failure_domain(status) >= FailureDomain::Node
        && repair.redundancy.sharing_node == 0
        && metadata_losses(groups, |voter| &voter.member.address) > 0;

    // A voter whose rack is not known may be in any.
    let rack_of = |voter: &MemberInfo| {
        let mut datanodes = status.datanodes.iter();
        let beside =
            datanodes.find(|info| info.datanode.address.as_ref() == Some(&voter.member.address));
        let reported = status.racks.get(&voter.member.address.to_string());
        reported.or(beside.map(|info| &info.rack)).filter(|rack| !rack.is_empty())
    };
    let is_in_one_rack = |nodes: &Vec<HostPort>| {
        let racks = nodes.iter().map(|node| status.racks.get(&node.to_string()));
        BTreeSet::from_iter(racks).len() == 1
    };
    let survives_rack = failure_domain(status) == FailureDomain::Rack
        && status.shared_hardware.machines.iter().all(is_in_one_rack)
        && repair.misplaced == 0
        && status.datanodes.iter().all(|info| !info.rack.is_empty())
        && groups.iter().copied().flat_map(voters).all(|voter| rack_of(voter).is_some())
        && metadata_losses(groups, rack_of) > 0;

    match (survives_node, survives_rack) {
        (true, true) => FailureDomain::Rack,
        (true, false) => FailureDomain::Node,
        (false, _) => FailureDomain::Disk,
    }
}

fn voters(group: &GroupInfo) -> impl Iterator<Item = &MemberInfo> {
    group.members.iter().filter(|info| info.role == MemberRole::Voter)
}

/// Returns the problem of a group whose voters are too few, or too many of them on one node.
pub(crate) fn voter_problem(status: &ClusterStatus, group: &GroupInfo) -> Option<Problem> {
    let (name, count) = (metadata_of(&group.group), voters(group).count());
    if count == 2 && !has_two_disks(status.disk_set.as_ref(), &status.datanodes) {
        let action = match is_lone_server(status) {
            true => {
                "The server adds one on a working disk that has none. If there is no such disk, add one"
            }
            false => ADD_NODES,
        };
        let what = format!("The {name} has only two replicas, and has no quorum if either fails");
        return Some(warning(ProblemCode::TwoVoters, what, action));
    }

    // With fewer than three nodes, nothing better is possible.
    if count < 3 || failure_domain(status) == FailureDomain::Disk {
        return None;
    }
    voters(group).find_map(|voter| {
        let address = &voter.member.address;
        let there = voters(group).filter(|other| other.member.address == *address).count();
        (2 * there >= count).then(|| {
            warning(
                ProblemCode::VotersShareNode,
                format!(
                    "{there} of {count} replicas of the {name} are on {}, so it has no quorum if that \
                     node fails",
                    node_of(&voter.member.node)
                ),
                ADD_NODES,
            )
        })
    })
}

/// Returns the problems of a server with several disks.
pub(crate) fn disk_problems(status: &ClusterStatus) -> Vec<Problem> {
    let Some(set) = &status.disk_set else { return Vec::new() };
    let unused = set.unused.iter().map(|disk| {
        warning(
            ProblemCode::DiskUnused,
            format!("Disk {} is offline: {}", disk.path, disk.why),
            format!(
                "If it still works, reconnect and mount it, and it returns to service. Otherwise \
                 replace it. {}",
                replace_disk(&disk.path)
            ),
        )
        .about(&disk.path)
    });
    let shared = set.on_one_device.iter().map(|paths| {
        warning(
            ProblemCode::SharedDevice,
            format!("{} are on the same device, so its failure could lose data", list(paths)),
            "Give each directory its own disk",
        )
    });
    unused.chain(shared).collect()
}

#[cfg(test)]
pub(crate) mod tests {
    use uuid::Uuid;
    use wire::cluster::group::Member;
    use wire::cluster::node::LivenessInfo;
    use wire::ids::DatanodeId;
    use wire::scm::DiskReport;
    use wire::scm::operator::{CodingInfo, Redundancy, ScmOverview};
    use wire::storage::block::DatanodeAddress;
    use wire::storage::domain::DiskSetStatus;

    use super::*;
    use crate::status::diagnose;
    use crate::status::tests::{overview, repair_of, status_of};

    /// Returns a healthy cluster. Each letter of `disks` is a disk of 12 GiB on the node and in the
    /// rack of that name, and each letter of `voters` is a voter there.
    pub(crate) fn cluster(
        failure_domain: FailureDomain,
        disks: &str,
        voters: &str,
    ) -> ClusterStatus {
        let address = |node: char| format!("{node}:1").parse().unwrap();
        let is_lone = disks.chars().all(|node| node == 'a');
        let datanode = |(node, number): (char, u128)| DatanodeInfo {
            owner: None,
            datanode: DatanodeAddress {
                id: DatanodeId(Uuid::from_u128(number)),
                address: (!is_lone).then(|| address(node)),
            },
            node: format!("{node}:/d{number}"),
            rack: node.to_string(),
            liveness: LivenessInfo::Live,
            silent_ms: None,
            health: Default::default(),
            unreachable_from: Vec::new(),
            operational: OperationalInfo::InService,
            maintenance_until_ms: None,
            disks: vec![DiskReport {
                capacity_bytes: 12 << 30,
                available_bytes: 12 << 30,
                ..DiskReport::default()
            }],
            containers: 1,
            containers_needing_it: 1,
        };
        let voter = |(node, raft_id): (char, u64)| MemberInfo {
            snapshot_failure: None,
            member: Member {
                raft_id,
                directory_id: Uuid::nil(),
                node: node.to_string(),
                address: address(node),
            },
            role: MemberRole::Voter,
            is_leader: raft_id == 1,
            match_index: None,
            is_full: false,
            is_behind: false,
            is_active: Some(true),
        };
        let group = |name: &str| GroupInfo {
            group: name.to_owned(),
            raft_id: 1,
            term: 1,
            leader: Some(1),
            commit_index: 1,
            applied_index: 1,
            log_first_index: 1,
            log_last_index: 1,
            state_hash: String::new(),
            members: voters.chars().zip(1..).map(voter).collect(),
            vote: 0,
            protection: Default::default(),
            recovery: Default::default(),
        };

        let mut om = overview(1, None);
        om.default_replication = Replication::Three;
        ClusterStatus {
            om_group: Some(group("om")),
            scm_group: Some(group("scm")),
            scm: Some(ScmOverview {
                open: 1,
                closing: 0,
                closed: 0,
                deleting: 0,
                leases: 1,
                deletions_pending: 0,
                awaiting: Vec::new(),
                awaiting_types: Vec::new(),
                remedy: None,
                rebuild_after_ms: 600_000,
                without_room: Vec::new(),
                failure_domain,
            }),
            datanodes: disks.chars().zip(1..).map(datanode).collect(),
            repair: Some(repair_of(Redundancy::default())),
            disk_set: Some(DiskSetStatus {
                disks: disks.matches('a').count(),
                ..DiskSetStatus::default()
            }),
            ..status_of(om)
        }
    }

    pub(crate) fn stored(replication: Replication) -> StoredData {
        let losses = replication.code().map_or(2, |code| code.parity().into());
        StoredData {
            replication,
            containers: 1,
            data_bytes: 0,
            raw_bytes: 0,
            disk_losses: losses,
            node_losses: losses,
            data_disk_losses: losses,
            blocks: 0,
        }
    }

    /// Lets a cluster store one container of this type, and new data likewise.
    fn storing(status: ClusterStatus, replication: Replication) -> ClusterStatus {
        let (code, stored) = (replication.code(), vec![stored(replication)]);
        ClusterStatus { coding: Some(CodingInfo { code, stored, ..Default::default() }), ..status }
    }

    #[test]
    fn the_weakest_om_group_decides_what_may_fail() {
        let nodes_that_may_fail = |voters: Option<&str>, is_founded| {
            let mut status = cluster(FailureDomain::Node, "abcdef", "abc");
            let raft = voters.and_then(|it| cluster(FailureDomain::Node, "a", it).om_group);
            let id = wire::ids::OmGroupId(1);
            status.om_groups.push(admin_api::OmGroupStatus {
                id,
                is_founded,
                raft,
                ..Default::default()
            });
            concluded(&status).tolerance.map(|it| it.nodes)
        };
        assert_eq!(nodes_that_may_fail(Some("def"), true), Some(1));
        for voters in ["d", "de", "dde"] {
            assert_eq!(nodes_that_may_fail(Some(voters), true), Some(0), "{voters}");
        }
        assert_eq!(nodes_that_may_fail(None, true), None);
        assert_eq!(nodes_that_may_fail(None, false), Some(1));
    }

    fn concluded(status: &ClusterStatus) -> ClusterStatus {
        let mut status = status.clone();
        conclude(&mut status);
        status
    }

    fn summary(status: &ClusterStatus) -> String {
        concluded(status).summary
    }

    /// Returns how many disks and nodes may fail, and checks that the table of data agrees.
    fn losses(status: &ClusterStatus) -> (u32, u32) {
        let status = concluded(status);
        let (tolerance, stored) = (status.tolerance.unwrap(), &status.coding.unwrap().stored[0]);
        assert_eq!((stored.disk_losses, stored.node_losses), (tolerance.disks, tolerance.nodes));
        (tolerance.disks, tolerance.nodes)
    }

    fn problems(status: &ClusterStatus) -> Vec<String> {
        let problems = diagnose(status.clone(), &BTreeSet::new(), 0, 90).problems;
        problems.into_iter().map(|problem| problem.what).collect()
    }

    #[test]
    fn the_sentence_follows_the_disks_and_the_voters() {
        use FailureDomain::{Disk, Node, Rack};
        let pair = "Mirrored: 1 disk failure causes downtime, but no data loss";
        let only_disk = "Tolerates 1 disk failure, but no node failure";

        for (domain, disks, voters, tolerance, usable_gib, problem_count) in [
            (Disk, "aa", "aa", pair, 12, 0),
            (Disk, "aaaa", "aaa", "Tolerates 1 disk failure", 16, 0),
            (Disk, "aabb", "aab", only_disk, 16, 0),
            (Disk, "aabbcc", "abc", only_disk, 24, 0),
            (Node, "aaaabc", "abc", "Tolerates 1 node failure", 12, 0),
            (Node, "aabbcc", "aab", only_disk, 24, 2),
            (Node, "aabbcc", "aabbc", "Tolerates 1 node failure", 24, 0),
            (Rack, "abc", "abc", "Tolerates 1 rack failure", 12, 0),
            (Rack, "abc", "abm", "Tolerates 1 node failure", 12, 0),
        ] {
            let status = cluster(domain, disks, voters);
            let space = format!("{usable_gib}.0 GiB of {usable_gib}.0 GiB usable space is free");
            let summary = summary(&status);
            assert!(summary.starts_with(&format!("{tolerance}; {space}.")), "{disks}: {summary}");
            assert_eq!(problems(&status).len(), problem_count, "{disks} {voters}");
        }
    }

    #[test]
    fn the_metadata_survives_what_its_weaker_group_does() {
        let (one, two) = (
            "1 without downtime, 2 without data loss.",
            "2 without downtime, 2 without data loss.",
        );
        assert!(
            summary(&cluster(FailureDomain::Disk, "aa", "aa")).ends_with(" 1 without data loss.")
        );
        let five =
            |voters| storing(cluster(FailureDomain::Disk, "aaaaa", voters), Replication::Three);
        assert!(summary(&five("aaa")).ends_with(one));
        assert!(summary(&five("aaaa")).ends_with(one));

        let mut status = five("aaaaa");
        for (voter, ending) in
            [two, one, "0 without downtime, 2 without data loss."].into_iter().enumerate()
        {
            assert!(summary(&status).ends_with(ending), "{}", summary(&status));
            status.scm_group.as_mut().unwrap().members[voter].is_active = Some(false);
        }

        let mut status = cluster(FailureDomain::Disk, "aaaaa", "aaaaa");
        status.disk_set.as_mut().unwrap().on_one_device = vec![vec!["/d1".into(), "/d2".into()]];
        assert!(summary(&status).ends_with("is free."));
    }

    #[test]
    fn disks_of_another_node_on_one_file_system_count_as_one() {
        let mut status = cluster(FailureDomain::Disk, "aabb", "aab");
        assert!(!shares_device(&status));
        for datanode in &mut status.datanodes[2..] {
            datanode.disks[0].file_system = Some("shared".to_owned());
        }
        assert!(shares_device(&status));
    }

    #[test]
    fn nodes_that_share_hardware_fail_together() {
        use FailureDomain::{Node, Rack};
        let groups = |text: &str| {
            let address = |node: char| format!("{node}:1").parse().unwrap();
            text.split_whitespace().map(|nodes| nodes.chars().map(address).collect()).collect()
        };
        let nothing = "1 stopped node, but no disk or machine failure";
        let only_disk = "1 stopped node or 1 disk failure, but no machine failure";

        for (domain, nodes, voters, machines, disks, expected, sentence) in [
            (Node, "abc", "abc", "abc", "abc", (0, 0), nothing),
            (Node, "abc", "abc", "abc", "ab", (0, 0), nothing),
            (Node, "abc", "abc", "abc", "", (1, 0), only_disk),
            (Node, "abc", "abc", "bc", "", (1, 0), only_disk),
            (Rack, "abc", "abc", "bc", "", (1, 0), only_disk),
            (Node, "abcd", "abc", "cd", "cd", (1, 1), "1 node failure"),
            (Node, "abcd", "abc", "bc", "", (1, 0), only_disk),
            (Node, "abcde", "abcde", "ab cd", "", (2, 1), "1 node failure"),
            (Node, "abcdef", "abc", "def", "def", (0, 0), nothing),
        ] {
            let mut status = storing(cluster(domain, nodes, voters), Replication::Three);
            status.racks = nodes.chars().map(|it| (format!("{it}:1"), it.to_string())).collect();
            status.shared_hardware.machines = groups(machines);
            status.shared_hardware.disks = groups(disks);

            assert_eq!(losses(&status), expected, "{nodes} {machines} {disks}");
            let summary = summary(&status);
            assert!(summary.starts_with(&format!("Tolerates {sentence};")), "{summary}");
            assert_eq!(problems(&status), [""; 0]);
        }

        let mut status = cluster(Node, "abc", "abc");
        status.shared_hardware.unknown.push("c:1".parse().unwrap());
        assert_eq!(concluded(&status).tolerance, None);
    }

    #[test]
    fn a_few_objects_do_not_change_the_capacity_of_a_large_store() {
        let coded = Replication::Coded("rs-4-2".parse().unwrap());
        let mut status = storing(cluster(FailureDomain::Disk, "aaaaaa", "aaaaa"), coded);
        for datanode in &mut status.datanodes {
            datanode.disks[0].capacity_bytes = 36 << 40;
        }
        let stored = &mut status.coding.as_mut().unwrap().stored[0];
        (stored.data_bytes, stored.raw_bytes) = (40 << 20, 72 << 20);

        let lost_bytes = (144 << 40) - concluded(&status).tolerance.unwrap().usable_bytes;
        assert!((1..100 << 20).contains(&lost_bytes), "{lost_bytes}");
        assert!(summary(&status).contains("the measured 1.80 bytes for each byte on 720 MiB."));
    }

    #[test]
    fn no_node_may_fail_before_the_replicas_have_moved_apart() {
        let mut status = cluster(FailureDomain::Node, "aaaabc", "abc");
        let repair = status.repair.as_mut().unwrap();
        (repair.misplaced, repair.redundancy.sharing_node) = (2, 2);

        assert!(summary(&status).starts_with("Tolerates 1 disk failure, but no node failure"));
        assert_eq!(problems(&status), ["Replicas of 2 data files share a node or rack"]);
    }

    #[test]
    fn two_disks_promise_nothing_without_both_replicas_and_voters() {
        let reduced = "Redundancy is reduced: another disk failure may cause an outage";
        let mut status = cluster(FailureDomain::Disk, "aa", "aa");
        status.repair.as_mut().unwrap().redundancy.below_two = 1;
        assert!(summary(&status).starts_with(reduced));

        let mut status = cluster(FailureDomain::Disk, "aa", "aa");
        status.om_group.as_mut().unwrap().members[1].is_active = Some(false);
        assert!(summary(&status).starts_with(reduced));

        let two_of_three = cluster(FailureDomain::Disk, "aaa", "aa");
        assert!(summary(&two_of_three).starts_with(reduced));
        assert_eq!(problems(&two_of_three).len(), 2, "both groups have two voters");
    }

    #[test]
    fn the_table_of_the_manual_says_what_status_does() {
        let manual = include_str!("../../../../docs/guides/erasure-coding.md");
        let table = manual.lines().skip_while(|line| !line.starts_with("| stored as | disks |"));
        let rows: Vec<&str> = table.skip(2).take_while(|line| line.starts_with('|')).collect();
        assert!(rows.len() >= 7);

        for row in rows {
            let cells: Vec<&str> = row.split('|').map(str::trim).collect();
            let code = cells[1].split('`').nth(1).map(|code| code.parse().unwrap());
            let disks: usize = cells[2].parse().unwrap();
            let status = match cells[1].ends_with("on three nodes") {
                true => cluster(FailureDomain::Node, &"abc".repeat(disks / 3), "abc"),
                false => {
                    let voters = if disks >= 5 { "aaaaa" } else { "aaa" };
                    cluster(FailureDomain::Disk, &"a".repeat(disks), voters)
                }
            };

            let status = storing(status, code.map_or(Replication::Three, Replication::Coded));
            let expected = match losses(&status) {
                (disks, 0) => disks.to_string(),
                (disks, nodes) => format!("{disks}, or {nodes} node"),
            };
            assert_eq!(cells[4], expected, "{row}");
        }
    }

    #[test]
    fn two_may_fail_only_if_metadata_data_and_writes_survive_that() {
        use FailureDomain::{Disk, Node};
        for (domain, disks, voters, expected, sentence) in [
            (Disk, "aa", "aa", (0, 0), "Mirrored"),
            (Disk, "aaa", "aaaaa", (1, 0), "Tolerates 1 disk failure;"),
            (Disk, "aaaaa", "aaaaa", (2, 0), "Tolerates 2 disk failures;"),
            (Node, "abcde", "abc", (1, 1), "Tolerates 1 node failure;"),
            (Node, "abc", "abcde", (1, 1), "Tolerates 1 node failure;"),
            (Node, "abcde", "aabbc", (2, 1), "Tolerates 1 node failure;"),
            (Node, "abcde", "abcde", (2, 2), "Tolerates 2 node failures;"),
        ] {
            let status = storing(cluster(domain, disks, voters), Replication::Three);
            assert_eq!(losses(&status), expected, "{disks} {voters}");
            assert!(summary(&status).starts_with(sentence), "{}", summary(&status));
        }
    }

    #[test]
    fn only_voters_that_keep_up_count() {
        let mut status =
            storing(cluster(FailureDomain::Disk, "aaaaa", "aaaaa"), Replication::Three);
        for (voter, sentence) in [(1, "Tolerates 1 disk failure"), (2, "Redundancy is reduced")] {
            status.om_group.as_mut().unwrap().members[voter].is_behind = true;
            assert!(summary(&status).starts_with(sentence), "{}", summary(&status));
            assert_eq!(losses(&status), (2 - voter as u32, 0));
        }
        assert_eq!(problems(&status), ["The replica of the metadata on a and a is behind"]);
    }

    #[test]
    fn a_failed_disk_counts_once() {
        let mut status = cluster(FailureDomain::Node, "aabc", "abc");
        let failures = |status: &ClusterStatus| concluded(status).disks.failures();
        assert_eq!(failures(&status), None);

        let disk =
            wire::storage::domain::UnusedDisk { path: "a:/d1".to_owned(), why: String::new() };
        status.disk_set.as_mut().unwrap().unused.push(disk);
        assert_eq!(failures(&status).unwrap(), "1 of 4 disks failed");
        status.datanodes[0].disks[0].is_failed = true;
        assert_eq!(failures(&status).unwrap(), "1 of 4 disks failed");
        status.datanodes[3].disks[0].is_failed = true;
        assert!(summary(&status).ends_with(" 2 of 4 disks failed."));
    }

    #[test]
    fn usable_space_counts_a_file_system_once_and_at_the_measured_ratio() {
        let coded = Replication::Coded("rs-4-2".parse().unwrap());
        let mut status = storing(cluster(FailureDomain::Disk, "aaaaaa", "aaaaa"), coded);
        let usable_gib =
            |status: &ClusterStatus| concluded(status).tolerance.unwrap().usable_bytes >> 30;
        assert_eq!(usable_gib(&status), 48);

        for datanode in &mut status.datanodes {
            datanode.disks[0].file_system = Some("one".to_owned());
        }
        assert_eq!(usable_gib(&status), 8);

        for (data_bytes, expected) in [(1 << 20, 8), (1 << 30, 6)] {
            let stored = &mut status.coding.as_mut().unwrap().stored[0];
            (stored.data_bytes, stored.raw_bytes) = (data_bytes, 2 * data_bytes);
            assert_eq!(usable_gib(&status), expected);
        }
        let assumed = "rs-4-2 on 12.0 GiB of raw space, and the measured 2.00 bytes for each byte.";
        assert!(summary(&status).contains(assumed), "{}", summary(&status));
    }
}
