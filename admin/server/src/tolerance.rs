//! Says in one sentence what may fail and how much space is usable, and names the problems of a
//! server's several disks. For such a server, a second sentence says what its metadata survives.
//!
//! Invariant: the sentence promises that something may fail only if a majority of each group's
//! voters answers from outside it, and every container has all its replicas in different ones. A
//! server with two disks has no such majority, so its sentence says that it stops.

use std::collections::BTreeMap;

use admin_api::{ClusterStatus, DiskSetStatus, Problem, ProblemCode};
use wire::block::Replication;
use wire::domain::{DomainId, FailureDomain};
use wire::erasure::ErasureCode;
use wire::group::{GroupInfo, MemberInfo, MemberRole};
use wire::operator::{DatanodeInfo, LivenessInfo, OperationalInfo, RepairInfo};
use wire::scm::DiskReport;

use crate::wording::{size, warning};

/// How the sentence begins if data and metadata survive the loss of two disks.
const TWO_DISKS: &str = "Any two disks may fail";

/// What may fail, and how much space is usable.
pub(crate) struct Tolerance {
    /// What may fail, for people.
    sentence: String,
    /// Whether replicas or voters are missing from a store that has several.
    pub(crate) is_reduced: bool,
    /// The widest kind of domain of which any one may fail while the store keeps serving.
    pub(crate) survives: Option<FailureDomain>,
    /// The size of the objects that still fit.
    pub(crate) free_bytes: u64,
    /// The size of the objects that fit on the empty disks.
    pub(crate) capacity_bytes: u64,
}

/// Returns the sentence, or nothing if a service has not answered.
pub(crate) fn summary(status: &ClusterStatus) -> String {
    let Some(Tolerance { sentence, free_bytes, capacity_bytes, .. }) = assess(status) else {
        return String::new();
    };
    let (free, capacity) = (size(free_bytes), size(capacity_bytes));
    let metadata = match metadata_losses(status) {
        None | Some(0) => "",
        Some(1) => " The metadata survives the loss of one disk at a time.",
        Some(_) if sentence.starts_with(TWO_DISKS) => "",
        Some(_) => " The metadata survives the loss of any two disks.",
    };
    let coding = status.coding.as_ref().zip(active_code(status)).map(|(coding, code)| {
        format!(" That assumes {code} on {} of raw space.", size(coding.raw_bytes))
    });
    let coding = coding.unwrap_or_default();
    format!("{sentence}; {free} of {capacity} usable space is free.{coding}{metadata}")
}

/// Returns the code that new data gets.
fn active_code(status: &ClusterStatus) -> Option<ErasureCode> {
    let has_replicas = status.om.as_ref()?.default_replication == Replication::Three;
    status.coding.as_ref().filter(|coding| has_replicas && coding.hold.is_none())?.code
}

/// Whether all data with several replicas survives the loss of two disks, and new data will.
fn data_survives_two(status: &ClusterStatus) -> bool {
    status.coding.as_ref().is_some_and(|coding| {
        let mut redundant = coding.stored.iter().filter(|it| it.replication != Replication::One);
        coding.code.is_none_or(|code| code.parity() >= 2) && redundant.all(|it| it.disk_losses >= 2)
    })
}

/// Returns how many disks of a server may fail at once before OM or SCM loses its majority. Returns
/// `None` for other clusters, and if directories share a device.
fn metadata_losses(status: &ClusterStatus) -> Option<usize> {
    let spare_voters = |group: &GroupInfo| {
        let majority = voters(group).count() / 2 + 1;
        voters(group).filter(|voter| is_active(voter)).count().saturating_sub(majority)
    };
    let (om, scm) = (status.om_group.as_ref()?, status.scm_group.as_ref()?);
    let has_own_devices = status.disk_set.as_ref()?.on_one_device.is_empty();
    (is_lone_server(status) && has_own_devices).then(|| spare_voters(om).min(spare_voters(scm)))
}

/// Returns `None` if a service has not answered.
pub(crate) fn assess(status: &ClusterStatus) -> Option<Tolerance> {
    let (Some(om), Some(repair), Some(om_group), Some(scm_group)) =
        (&status.om, &status.repair, &status.om_group, &status.scm_group)
    else {
        return None;
    };
    let replicas = if om.default_replication == Replication::Three { 3 } else { 1 };
    let sizes = |bytes| domain_sizes(status, failure_domain(status), bytes);
    let (capacities, available) =
        (sizes(|disk| disk.capacity_bytes), sizes(|disk| disk.available_bytes));

    // Find out whether all replicas and voters are there.
    let groups = [om_group, scm_group];
    let is_pair = has_two_disks(status.disk_set.as_ref(), &status.datanodes);
    let has_all_replicas = repair.missing + repair.under_replicated + repair.unhealthy == 0
        && repair.redundancy.unconfirmed + repair.redundancy.below_two == 0
        && capacities.len() >= if is_pair { 2 } else { replicas };
    let has_all_voters = groups.into_iter().all(|group| match is_pair {
        true => voters(group).all(is_active),
        false => survives_one(group, |voter| voter.member.raft_id),
    });

    let widest = widest_survived(status, repair, groups);
    let shares_device = status.disk_set.as_ref().is_some_and(|set| !set.on_one_device.is_empty());
    let except = match repair.redundancy.single {
        0 => "",
        _ => ", except for the objects that have only one replica",
    };
    let (mut is_reduced, mut survives) = (false, None);
    let sentence = if replicas == 1 {
        "No disk may fail, because objects have one replica".to_owned()
    } else if groups.iter().any(|group| voters(group).count() == 1) {
        "The metadata's disk must not fail, because it has the only copy".to_owned()
    } else if !has_all_replicas || !has_all_voters {
        is_reduced = true;
        format!("Redundancy is reduced, so no further {} should fail", failing_unit(status))
    } else if widest > FailureDomain::Disk {
        survives = Some(widest);
        format!("Any one {widest} may fail{except}")
    } else if shares_device {
        "Some directories share a device, and that device must not fail".to_owned()
    } else if is_pair {
        format!(
            "Either disk may fail without loss of data{except}; the server then waits for an \
             operator"
        )
    } else if metadata_losses(status) >= Some(2) && data_survives_two(status) {
        survives = Some(widest);
        format!("{TWO_DISKS}{except}")
    } else if is_lone_server(status) {
        survives = Some(widest);
        format!("Any one disk may fail{except}")
    } else {
        survives = Some(widest);
        format!("Any one disk may fail{except}, but a whole node must not")
    };

    let usable = |sizes, bytes| match active_code(status) {
        // Each disk takes one shard of a container, and each domain as many as may be lost.
        Some(code) => {
            let (shards, disks) =
                (code.shards().into(), domain_sizes(status, FailureDomain::Disk, bytes));
            let shard_bytes = usable_bytes(sizes, shards, code.parity().into());
            shard_bytes.min(usable_bytes(disks, shards, 1)) * u64::from(code.data())
        }
        None => usable_bytes(sizes, replicas, 1),
    };
    let free_bytes = usable(available, |disk| disk.available_bytes);
    let capacity_bytes = usable(capacities, |disk| disk.capacity_bytes);
    Some(Tolerance { sentence, is_reduced, survives, free_bytes, capacity_bytes })
}

fn failure_domain(status: &ClusterStatus) -> FailureDomain {
    status.scm.as_ref().map(|scm| scm.failure_domain).unwrap_or_default()
}

fn domain_of(kind: FailureDomain, info: &DatanodeInfo) -> DomainId<'_> {
    kind.of(info.datanode.id, info.datanode.address.as_ref(), &info.rack)
}

fn are_on_one_node(datanodes: &[DatanodeInfo]) -> bool {
    datanodes.windows(2).all(|pair| pair[0].datanode.address == pair[1].datanode.address)
}

/// Whether the cluster is one server with several disks.
pub(crate) fn is_lone_server(status: &ClusterStatus) -> bool {
    status.disk_set.is_some() && are_on_one_node(&status.datanodes)
}

/// Whether the cluster is one server with two disks, which is whole with two replicas and voters.
pub(crate) fn has_two_disks(set: Option<&DiskSetStatus>, datanodes: &[DatanodeInfo]) -> bool {
    let is_in_cluster = datanodes.iter().any(|info| info.datanode.address.is_some());
    set.is_some_and(|set| set.disks == 2) && !is_in_cluster
}

/// Returns the word for what fails by itself in this cluster.
fn failing_unit(status: &ClusterStatus) -> &'static str {
    let count = |kind| domain_sizes(status, kind, |_| 0).len();
    if is_lone_server(status) {
        "disk"
    } else if count(FailureDomain::Node) < count(FailureDomain::Disk) {
        "disk or node"
    } else {
        "node"
    }
}

/// Returns the sum of `bytes` over the working disks of each domain that takes writes.
fn domain_sizes(
    status: &ClusterStatus,
    kind: FailureDomain,
    bytes: fn(&DiskReport) -> u64,
) -> Vec<u64> {
    let in_service = status.datanodes.iter().filter(|datanode| {
        datanode.liveness == LivenessInfo::Live
            && datanode.operational == OperationalInfo::InService
    });
    let mut sizes: BTreeMap<DomainId<'_>, u64> = BTreeMap::new();
    for datanode in in_service {
        for disk in datanode.disks.iter().filter(|disk| !disk.is_failed) {
            *sizes.entry(domain_of(kind, datanode)).or_default() += bytes(disk);
        }
    }
    sizes.into_values().collect()
}

/// Returns the widest kind of domain of which a whole cluster can lose any one.
fn widest_survived(
    status: &ClusterStatus,
    repair: &RepairInfo,
    groups: [&GroupInfo; 2],
) -> FailureDomain {
    let survives_node = failure_domain(status) >= FailureDomain::Node
        && repair.redundancy.sharing_node == 0
        && groups.into_iter().all(survives_node);

    // Only datanodes tell their rack, so a voter without one may be in any rack.
    let rack_of = |voter: &MemberInfo| {
        let mut datanodes = status.datanodes.iter();
        let beside =
            datanodes.find(|info| info.datanode.address.as_ref() == Some(&voter.member.address));
        beside.map(|info| info.rack.as_str()).filter(|rack| !rack.is_empty())
    };
    let survives_rack = failure_domain(status) == FailureDomain::Rack
        && repair.misplaced == 0
        && status.datanodes.iter().all(|info| !info.rack.is_empty())
        && groups.into_iter().all(|group| {
            voters(group).all(|voter| rack_of(voter).is_some()) && survives_one(group, rack_of)
        });

    match (survives_node, survives_rack) {
        (true, true) => FailureDomain::Rack,
        (true, false) => FailureDomain::Node,
        (false, _) => FailureDomain::Disk,
    }
}

fn voters(group: &GroupInfo) -> impl Iterator<Item = &MemberInfo> {
    group.members.iter().filter(|info| info.role == MemberRole::Voter)
}

/// Whether a voter answers its leader.
fn is_active(voter: &MemberInfo) -> bool {
    voter.is_active == Some(true)
}

/// Whether a majority is left if all voters in any one place fail.
fn survives_one<'a, P: PartialEq>(
    group: &'a GroupInfo,
    place_of: impl Fn(&'a MemberInfo) -> P,
) -> bool {
    voters(group).all(|lost| {
        let left = voters(group).filter(|voter| place_of(voter) != place_of(lost));
        2 * left.filter(|voter| is_active(voter)).count() > voters(group).count()
    })
}

/// Whether a majority is left if any one node fails. Voters with one address are on one node.
fn survives_node(group: &GroupInfo) -> bool {
    survives_one(group, |voter| &voter.member.address)
}

/// Returns the problem of a group whose voters are too few, or too many of them on one node.
pub(crate) fn voter_problem(status: &ClusterStatus, group: &GroupInfo) -> Option<Problem> {
    let (name, count) = (&group.group, voters(group).count());
    if count == 2 && !has_two_disks(status.disk_set.as_ref(), &status.datanodes) {
        let action = match is_lone_server(status) {
            true => {
                "the server moves the metadata to a working disk that has none, if there is one"
            }
            false => "add a third: ferrozone cluster add-node, then ferrozone admin add-node",
        };
        let what = format!("{name} has two voters: it stops when either of them does");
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
                    "{name} has {there} of {count} voters at {address}: it stops when that node \
                     does"
                ),
                "give other nodes a voter: ferrozone cluster add-node, then ferrozone admin \
                 add-node",
            )
        })
    })
}

/// Returns how many bytes fit if each has `replicas`, of which one domain holds at most `per_domain`.
/// With too few domains there are fewer replicas. The others may be too small to match all of a
/// large domain.
fn usable_bytes(mut sizes: Vec<u64>, replicas: usize, per_domain: usize) -> u64 {
    sizes.sort_unstable_by(|a, b| b.cmp(a));
    let replicas = replicas.min(sizes.len() * per_domain);
    let without_largest =
        |count: usize| sizes[count..].iter().sum::<u64>() / (replicas - count * per_domain) as u64;
    (0..replicas.div_ceil(per_domain)).map(without_largest).min().unwrap_or(0)
}

/// Returns the problems of a server with several disks.
pub(crate) fn disk_problems(status: &ClusterStatus) -> Vec<Problem> {
    let Some(set) = &status.disk_set else { return Vec::new() };
    let unused = set.unused.iter().map(|disk| {
        warning(
            ProblemCode::DiskUnused,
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
            ProblemCode::SharedDevice,
            format!("{} lie on one device, whose failure may lose data", paths.join(", ")),
            "give each directory a disk of its own",
        )
    });
    unused.chain(shared).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use uuid::Uuid;
    use wire::block::DatanodeAddress;
    use wire::group::Member;
    use wire::ids::DatanodeId;
    use wire::operator::{Redundancy, ScmOverview};

    use super::*;
    use crate::status::diagnose;
    use crate::status::tests::{overview, repair_of, status_of};

    /// Returns a healthy cluster. Each letter of `disks` is a disk of 12 GiB on the node and in the
    /// rack of that name, and each letter of `voters` is a voter there.
    fn cluster(failure_domain: FailureDomain, disks: &str, voters: &str) -> ClusterStatus {
        let address = |node: char| format!("{node}:1").parse().unwrap();
        let is_lone = disks.chars().all(|node| node == 'a');
        let datanode = |(node, number): (char, u128)| DatanodeInfo {
            datanode: DatanodeAddress {
                id: DatanodeId(Uuid::from_u128(number)),
                address: (!is_lone).then(|| address(node)),
            },
            node: format!("{node}:/d{number}"),
            rack: node.to_string(),
            liveness: LivenessInfo::Live,
            silent_ms: None,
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
            member: Member {
                raft_id,
                incarnation: Uuid::nil(),
                node: node.to_string(),
                address: address(node),
            },
            role: MemberRole::Voter,
            is_leader: raft_id == 1,
            match_index: None,
            is_full: false,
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

    fn problems(status: &ClusterStatus) -> Vec<String> {
        let problems = diagnose(status.clone(), &BTreeSet::new(), 0, 90).problems;
        problems.into_iter().map(|problem| problem.what).collect()
    }

    #[test]
    fn the_sentence_follows_the_disks_and_the_voters() {
        use FailureDomain::{Disk, Node, Rack};
        let pair =
            "Either disk may fail without loss of data; the server then waits for an operator";
        let only_disk = "Any one disk may fail, but a whole node must not";

        for (domain, disks, voters, tolerance, usable_gib, problem_count) in [
            (Disk, "aa", "aa", pair, 12, 0),
            (Disk, "aaaa", "aaa", "Any one disk may fail", 16, 0),
            (Disk, "aabb", "aab", only_disk, 16, 0),
            (Disk, "aabbcc", "abc", only_disk, 24, 0),
            (Node, "aaaabc", "abc", "Any one node may fail", 12, 0),
            (Node, "aabbcc", "aab", only_disk, 24, 2),
            (Node, "aabbcc", "aabbc", "Any one node may fail", 24, 0),
            (Rack, "abc", "abc", "Any one rack may fail", 12, 0),
            (Rack, "abc", "abm", "Any one node may fail", 12, 0),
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
        let (one, two) = ("the loss of one disk at a time.", "the loss of any two disks.");
        assert!(summary(&cluster(FailureDomain::Disk, "aa", "aa")).ends_with("is free."));
        assert!(summary(&cluster(FailureDomain::Disk, "aaaaa", "aaa")).ends_with(one));
        assert!(summary(&cluster(FailureDomain::Disk, "aaaaa", "aaaa")).ends_with(one));

        let mut status = cluster(FailureDomain::Disk, "aaaaa", "aaaaa");
        for (voter, ending) in [two, one, "is free."].into_iter().enumerate() {
            assert!(summary(&status).ends_with(ending), "{}", summary(&status));
            status.scm_group.as_mut().unwrap().members[voter].is_active = Some(false);
        }

        let mut status = cluster(FailureDomain::Disk, "aaaaa", "aaaaa");
        status.disk_set.as_mut().unwrap().on_one_device = vec![vec!["/d1".into(), "/d2".into()]];
        assert_eq!(metadata_losses(&status), None);
    }

    #[test]
    fn no_node_may_fail_before_the_replicas_have_moved_apart() {
        let mut status = cluster(FailureDomain::Node, "aaaabc", "abc");
        let repair = status.repair.as_mut().unwrap();
        (repair.misplaced, repair.redundancy.sharing_node) = (2, 2);

        assert!(summary(&status).starts_with("Any one disk may fail, but a whole node must not"));
        assert_eq!(
            problems(&status),
            ["2 containers misplaced, with replicas that share a node or rack"]
        );
    }

    #[test]
    fn two_disks_promise_nothing_without_both_replicas_and_voters() {
        let reduced = "Redundancy is reduced, so no further disk should fail";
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
    fn a_large_disk_counts_only_as_far_as_the_others_match_it() {
        assert_eq!(usable_bytes(vec![90; 4], 3, 1), 120);
        assert_eq!(usable_bytes(vec![10, 1000, 10], 3, 1), 10);
        assert_eq!(usable_bytes(vec![10, 1000, 10, 10], 3, 1), 15);
        assert_eq!(usable_bytes(vec![10, 1000], 3, 1), 10);
        assert_eq!(usable_bytes(vec![10, 1000], 1, 1), 1010);
        assert_eq!(usable_bytes(Vec::new(), 3, 1), 0);
    }
}
