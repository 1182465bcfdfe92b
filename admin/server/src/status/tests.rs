//! Tests of the checks and of their grouping, on made-up responses.

use admin_api::{KeyRef, Severity};
use wire::cluster::group::{Member, MemberInfo, MemberRole};
use wire::cluster::node::{LivenessInfo, NodeState};
use wire::scm::DiskReport;
use wire::scm::operator::{OperationalInfo, Redundancy};
use wire::storage::domain::{DiskSetStatus, FailureDomain, UnusedDisk};

use super::disks::free_space_advice;
use super::metadata::{DELETION_LATE_MS, full_voters, late_lifecycle, member_problems};
use super::*;
use crate::status::tolerance::tests::cluster;

#[test]
fn a_lifecycle_pass_of_over_a_day_is_a_problem() {
    let after = |hours: u64| {
        let lifecycle_pass_ms = Some(hours * 3_600_000);
        late_lifecycle(&OmOverview { lifecycle_pass_ms, ..overview(1, None) })
    };
    assert_eq!((late_lifecycle(&overview(1, None)), after(23)), (None, None));
    assert!(after(25).unwrap().what.contains("for 25 h"));
}

/// Returns the problems of a store whose groups have these overviews and are open or not.
fn problems_of(groups: [(OmOverview, bool); 2]) -> Vec<Problem> {
    let mut status = status_of(overview(0, None));
    for ((om, is_open), id) in groups.into_iter().zip([0, 1].map(OmGroupId)) {
        let group = OmGroupStatus { id, is_open, is_founded: true, ..Default::default() };
        status.om_groups.push(OmGroupStatus { overview: Some(om), ..group });
    }
    diagnose(status, &BTreeSet::new(), 0, 90).problems
}

#[test]
fn a_nearly_full_group_should_be_closed_once_another_is_open() {
    let (full, half) = (|| overview(800_000_000, None), || overview(500_000_000, None));
    let alone = om_groups::problems(&status_of(full()));
    assert!(alone[0].action.contains("om-group add") && alone[0].action.contains("close 0"));

    assert!(problems_of([(half(), true), (full(), true)])[0].action.starts_with("Close"));
    assert!(problems_of([(half(), false), (full(), true)])[0].action.starts_with("Add"));
    assert_eq!(problems_of([(half(), true), (full(), false)]), []);
    assert_eq!(problems_of([(half(), true), (half(), true)]), []);
}

#[test]
fn each_om_group_has_its_own_clock() {
    let held = OmOverview { is_clock_held: true, ..overview(1, None) };
    let [problem] = &problems_of([(overview(1, None), true), (held, true)])[..] else { panic!() };
    assert_eq!((problem.code, problem.subject.as_str()), (ProblemCode::ClockJumped, "om1"));
    assert!(problem.what.starts_with("Metadata group 1: The clock"), "{problem:?}");
}

pub(crate) fn overview(keys: u64, delete_grace_ms: Option<u64>) -> OmOverview {
    OmOverview {
        lifecycle_pass_ms: None,
        abandoned_uploads: Default::default(),
        volumes: 1,
        buckets: 1,
        keys,
        bytes: 1,
        sessions: 1,
        loans: 1,
        uploads: 0,
        deletion_backlog: 1,
        deletion_oldest_ms: Some(0),
        work_backlog: 0,
        default_replication: Replication::One,
        delete_grace_ms,
        deletion_bytes: 1600 << 20,
        deletion_newest_ms: Some(0),
        upload_bytes: 0,
        snapshot_bytes: 0,
        is_clock_held: false,
        clock: Default::default(),
        gateways: Vec::new(),
    }
}

pub(crate) fn status_of(om: OmOverview) -> ClusterStatus {
    ClusterStatus { om: Some(om), ..ClusterStatus::default() }
}

#[test]
fn full_disks_are_critical_and_what_comes_free_is_told() {
    let scm = ScmOverview {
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
        without_room: vec![Replication::One, Replication::Three],
        failure_domain: Default::default(),
    };

    let disk = DiskReport {
        path: "d".to_owned(),
        capacity_bytes: 1 << 30,
        available_bytes: 20 << 20,
        ..DiskReport::default()
    };
    let failed = DiskReport { available_bytes: 1 << 30, is_failed: true, ..disk.clone() };
    let empty = DiskReport { available_bytes: 1 << 30, ..disk.clone() };
    let datanode = DatanodeInfo {
        owner: None,
        datanode: wire::storage::block::DatanodeAddress { id: Default::default(), address: None },
        node: "n".to_owned(),
        rack: String::new(),
        liveness: LivenessInfo::Live,
        silent_ms: None,
        health: Default::default(),
        unreachable_from: Vec::new(),
        operational: OperationalInfo::InService,
        maintenance_until_ms: None,
        disks: vec![disk, failed],
        containers: 1,
        containers_needing_it: 1,
    };
    let with_free_space =
        DatanodeInfo { node: "spacious".to_owned(), disks: vec![empty], ..datanode.clone() };

    for (keys, advice) in [(0, "Add disks or nodes"), (1, "Add disks or nodes, or delete objects")]
    {
        let action =
            format!("{advice}. 1.5 GiB of deleted data is freed automatically within 21 min");
        let om = overview(keys, Some(30 * 60_000));
        let mut status = status_of(om);
        (status.scm, status.datanodes) =
            (Some(scm.clone()), vec![datanode.clone(), with_free_space.clone()]);
        let problems = diagnose(status, &BTreeSet::new(), 10 * 60_000, 90).problems;
        let what = "Out of space: d has 20 MiB left";
        assert_eq!(problems[0], critical(ProblemCode::StoreFull, what, action));
    }
}

#[test]
fn a_status_names_a_few_damaged_keys_and_counts_all() {
    let key =
        |number: u32| KeyRef { bucket: Some("b".to_owned()), key: Some(format!("{number:04}")) };
    let rows = wire::om::operator::DamagedRows::default();
    let mut status = status_of(overview(1, None));
    status.damage = Some(Damage {
        silent_om_groups: Vec::new(),
        unreadable_keys: (0..1000).map(key).collect(),
        has_more_keys: false,
        rows,
        at_risk: Default::default(),
        unreachable: Default::default(),
        under_replicated: Default::default(),
        undecryptable: Default::default(),
        is_checking_encryption: false,
        is_scan_incomplete: false,
        silent_disks: Vec::new(),
    });

    let status = diagnose(status, &BTreeSet::new(), 0, 90);
    assert!(
        status.problems[0].what.starts_with("1000 objects cannot be read"),
        "{:?}",
        status.problems
    );
    let damage = status.damage.unwrap();
    assert_eq!((damage.unreadable_keys.len(), damage.has_more_keys), (KEYS_NAMED_MAX, true));
}

#[test]
fn silent_and_full_members_are_named() {
    let member = |raft_id: u64, role, is_active| MemberInfo {
        snapshot_failure: None,
        member: Member {
            raft_id,
            directory_id: uuid::Uuid::nil(),
            node: format!("m{raft_id}"),
            address: "a:1".parse().unwrap(),
        },
        role,
        is_leader: raft_id == 1,
        match_index: None,
        is_full: false,
        is_behind: false,
        is_active: Some(is_active),
    };

    let mut group = GroupInfo {
        group: "om".to_owned(),
        raft_id: 1,
        term: 1,
        leader: Some(1),
        commit_index: 1,
        applied_index: 1,
        log_first_index: 1,
        log_last_index: 1,
        state_hash: String::new(),
        members: vec![
            member(1, MemberRole::Voter, true),
            member(2, MemberRole::Voter, true),
            member(3, MemberRole::Voter, false),
            member(4, MemberRole::Learner, false),
        ],
        vote: 0,
        protection: wire::cluster::group::ProtectionInfo::default(),
        recovery: wire::cluster::group::RecoveryInfo::default(),
    };

    let problems = member_problems(&group, false);
    let whats: Vec<&str> = problems.iter().map(|problem| problem.what.as_str()).collect();
    assert_eq!(
        whats,
        [
            "The replica of the metadata on m3 is not responding",
            "The new replica of the metadata on m4 is not responding",
        ]
    );

    for (member, ending) in [(0, "is full on m1"), (1, "on m1 and m2, so writes are rejected")] {
        group.members[member].is_full = true;
        let what = full_voters(&group, "").unwrap().what;
        assert!(what.ends_with(ending), "{what}");
    }
}

pub(crate) fn repair_of(redundancy: Redundancy) -> RepairInfo {
    RepairInfo {
        rebuild: None,
        missing: 0,
        under_replicated: 0,
        over_replicated: 0,
        unhealthy: 0,
        deleting: 0,
        copies: Vec::new(),
        bytes_per_second: 0,
        misplaced: 0,
        beyond_repair: 0,
        redundancy,
    }
}

#[test]
fn replicas_that_reports_do_not_confirm_are_a_problem() {
    let whats = |redundancy| -> Vec<String> {
        let mut status = status_of(overview(1, None));
        status.repair = Some(repair_of(redundancy));
        let problems = diagnose(status, &BTreeSet::new(), 0, 90).problems;
        problems.into_iter().map(|problem| problem.what).collect()
    };

    let well = Redundancy { replicated: 5, ..Redundancy::default() };
    assert_eq!(whats(well), [""; 0]);
    assert_eq!(
        whats(Redundancy { unconfirmed: 2, ..well }),
        ["Replicas of 2 data files are on a disk that does not report",]
    );
}

#[test]
fn repair_is_promised_only_as_far_as_it_can_happen() {
    let outlook = |paused: &[&str], single, replicated| {
        let paused = paused.iter().map(ToString::to_string).collect();
        let repair = repair_of(Redundancy { single, replicated, ..Redundancy::default() });
        outlook::repair(&paused, Some(&repair), "It heals")
    };

    assert_eq!(outlook(&[], 0, 3), "It heals");
    assert!(outlook(&["repair"], 0, 3).starts_with("The repair job is paused"));
    assert!(outlook(&[], 3, 0).starts_with("There is no second replica"));
    assert_eq!(outlook(&[], 1, 3), "Objects with one replica cannot be repaired. It heals");
}

#[test]
fn paused_deletion_is_not_promised() {
    let (om, paused) = (overview(1, None), BTreeSet::from(["deletion".to_owned()]));
    let advice = "The deletion job is paused. Run: ferrozone admin workers resume deletion";
    assert!(free_space_advice(Some(&om), &paused, 0).ends_with(advice));
    let late = diagnose(status_of(om), &paused, 2 * DELETION_LATE_MS, 90);
    assert_eq!(late.problems[0].action, advice);
}

#[test]
fn deletion_is_late_only_beyond_its_grace() {
    const HOUR_MS: u64 = 3_600_000;
    let is_late = |age_ms: u64, delete_grace_ms| {
        let status = status_of(overview(1, delete_grace_ms));
        !diagnose(status, &BTreeSet::new(), age_ms, 90).problems.is_empty()
    };
    assert!(!is_late(20 * HOUR_MS, Some(24 * HOUR_MS)), "a day's grace");
    assert!(is_late(27 * HOUR_MS, Some(24 * HOUR_MS)));
    assert!(is_late(2 * HOUR_MS + 60_001, Some(60_000)));
    assert!(!is_late(3 * HOUR_MS, None) && is_late(3 * HOUR_MS + 1, None));
}

/// A cluster with two disks on each node, whose failures are reported as SCM and the leaders would.
struct Scenario {
    status: ClusterStatus,
    probes: probes::Probes,
}

impl Scenario {
    /// Each letter is a node. The first three have the voters.
    fn of(names: &str) -> Self {
        let disks = String::from_iter(names.chars().flat_map(|name| [name, name]));
        let mut status = cluster(FailureDomain::Node, &disks, &names[..3]);
        for name in names.chars() {
            let disks = status.datanodes.iter().filter(|disk| disk.node.starts_with(name));
            status.nodes.push(NodeInfo {
                id: None,
                name: name.to_string(),
                address: format!("{name}:1").parse().ok(),
                roles: Vec::new(),
                version: String::new(),
                joined_ms: 0,
                state: NodeState::InService,
                liveness: LivenessInfo::Live,
                silent_ms: Some(0),
                datanodes: disks.map(|disk| disk.datanode.id).collect(),
                duplicate_at: None,
                started_ms: None,
                urls: None,
            });
        }
        Self { status, probes: probes::Probes::new() }
    }

    /// Lets a node be silent for a minute. `responds` tells whether it accepts a direct call.
    fn silence(&mut self, name: &str, responds: bool) {
        let status = &mut self.status;
        let node = status.nodes.iter_mut().find(|node| node.name == name).unwrap();
        (node.liveness, node.silent_ms) = (LivenessInfo::Stale, Some(60_000));
        self.probes.insert(node.address.clone().unwrap(), responds);

        for disk in status.datanodes.iter_mut().filter(|disk| disk.node.starts_with(name)) {
            (disk.liveness, disk.silent_ms) = (LivenessInfo::Stale, Some(60_000));
        }
        let groups = status.om_group.iter_mut().chain(&mut status.scm_group);
        for info in groups.flat_map(|it| &mut it.members).filter(|it| it.member.node == name) {
            info.is_active = Some(false);
        }
        self.repair().redundancy =
            Redundancy { unconfirmed: 3, replicated: 5, ..Redundancy::default() };
    }

    fn repair(&mut self) -> &mut RepairInfo {
        self.status.repair.as_mut().unwrap()
    }

    fn diagnosed(&self) -> ClusterStatus {
        let paused = BTreeSet::new();
        let mut status = diagnose(self.status.clone(), &paused, 0, 90);
        let reports = status.problems.clone();
        causes::group(&mut status, &self.probes, &paused);

        let kept = Vec::from_iter(status.problems.iter().flat_map(Problem::with_consequences));
        for report in reports {
            assert!(kept.iter().any(|it| it.what == report.what), "{report:?} was dropped");
        }
        status
    }

    #[track_caller]
    fn only_problem(&self) -> Problem {
        let problems = self.diagnosed().problems;
        let [problem] = &problems[..] else { panic!("{problems:#?}") };
        problem.clone()
    }
}

#[test]
fn a_dead_node_is_one_problem_and_a_rebuild_is_promised_only_with_a_spare_node() {
    for (names, response) in [
        ("abcd", "If it is not back within 9 min, its data is rebuilt on other nodes."),
        ("abc", "Too few other nodes are available to restore full redundancy."),
    ] {
        let mut scenario = Scenario::of(names);
        scenario.silence("b", false);
        let problem = scenario.only_problem();
        assert_eq!((problem.code, problem.severity), (ProblemCode::NodeDown, Severity::Warning));
        assert_eq!(problem.what, "b is down (last seen 60 s ago)");
        assert_eq!(problem.response, response);
        assert!(problem.impact.starts_with("Reads and writes on other nodes are unaffected."));
        assert!(problem.action.ends_with("ferrozone node replace b NEW_NODE"));
        assert_eq!(problem.consequences.len(), 5, "two disks, two voters, and the replicas");
    }
}

#[test]
fn a_cause_is_as_severe_as_its_consequences() {
    let mut scenario = Scenario::of("abcde");
    scenario.silence("d", false);
    scenario.silence("e", false);
    scenario.repair().missing = 1;

    let problems = scenario.diagnosed().problems;
    assert_eq!(Vec::from_iter(problems.iter().map(|it| it.subject.as_str())), ["d", "e"]);
    for problem in problems {
        assert_eq!(problem.severity, Severity::Critical);
        assert!(problem.impact.starts_with("1 data file cannot be read"), "{problem:?}");
        assert!(problem.response.contains("too few readable copies"), "{problem:?}");
    }
}

#[test]
fn a_node_that_responds_is_not_called_down() {
    let mut scenario = Scenario::of("abc");
    scenario.silence("c", true);
    let problem = scenario.only_problem();
    assert_eq!(problem.code, ProblemCode::LinkDown);
    assert!(problem.what.starts_with("c is running, but has no connection to a"), "{problem:?}");

    let mut scenario = Scenario::of("abc");
    for disk in &mut scenario.status.datanodes[4..] {
        disk.unreachable_from = vec!["b".to_owned()];
    }
    assert_eq!(scenario.only_problem().what, "c cannot be reached from b");

    scenario.status.datanodes[2].unreachable_from = vec!["c".to_owned()];
    assert_eq!(scenario.only_problem().what, "b and c cannot reach each other");

    // The leaders are on b, which cannot probe c either.
    scenario.probes.insert("c:1".parse().unwrap(), false);
    scenario.status.om_group.as_mut().unwrap().members[2].is_active = Some(false);
    assert_eq!(scenario.only_problem().what, "b and c cannot reach each other");
}

#[test]
fn a_dead_disk_explains_its_voters_but_not_those_of_another_node() {
    let mut scenario = Scenario::of("abc");
    let unused = UnusedDisk { path: "b:/d3".to_owned(), why: "I/O error".to_owned() };
    scenario.status.disk_set = Some(DiskSetStatus { unused: vec![unused], ..Default::default() });
    scenario.status.datanodes[2].disks[0].is_failed = true;
    scenario.repair().under_replicated = 2;
    let voter = &mut scenario.status.om_group.as_mut().unwrap().members[1];
    (voter.member.node, voter.is_active) = ("b:/d3".to_owned(), Some(false));

    let problem = scenario.only_problem();
    assert_eq!((problem.code, problem.consequences.len()), (ProblemCode::DiskUnused, 2));
    assert!(problem.action.ends_with("run on b: ferrozone disk replace /d3"), "{problem:?}");

    scenario.status.scm_group.as_mut().unwrap().members[2].is_active = Some(false);
    let codes = Vec::from_iter(scenario.diagnosed().problems.iter().map(|it| it.code));
    assert_eq!(codes, [ProblemCode::DiskUnused, ProblemCode::VoterSilent]);
}

#[test]
fn a_replaced_disk_is_not_to_be_replaced_again() {
    let mut scenario = Scenario::of("abc");
    scenario.status.datanodes[2].disks[0].is_failed = true;
    assert!(scenario.only_problem().action.contains("ferrozone disk replace"));

    let name = scenario.status.datanodes[2].node.clone();
    scenario.status.datanodes[3].node.clone_from(&name);
    let problem = scenario.only_problem();
    assert_eq!(problem.what, format!("Disk {name} was replaced"));
    assert!(problem.action.starts_with("None."), "{problem:?}");
}

#[test]
fn a_lost_quorum_lists_the_nodes_that_do_not_respond() {
    let mut scenario = Scenario::of("abc");
    scenario.silence("b", false);
    scenario.silence("c", false);
    let ClusterStatus { om_group, scm_group, .. } = scenario.status;
    let problems = vec![silent("om", "timeout"), silent("scm", "timeout")];
    scenario.status = ClusterStatus { problems, om_group, scm_group, ..Default::default() };

    let problem = scenario.only_problem();
    assert_eq!((problem.code, problem.severity), (ProblemCode::ServiceSilent, Severity::Critical));
    assert_eq!(problem.what, "Quorum is lost: b and c are down or unreachable");
}

#[test]
fn a_slow_call_is_not_blamed_on_a_tolerated_failure() {
    let mut scenario = Scenario::of("abc");
    scenario.silence("c", false);
    scenario.status.problems.push(silent("scm", "timeout"));

    let problems = scenario.diagnosed().problems;
    assert_eq!(
        Vec::from_iter(problems.iter().map(|it| it.what.as_str())),
        ["The metadata service is not responding", "c is down (last seen 60 s ago)"]
    );
}

#[test]
fn full_disks_are_one_problem() {
    let mut scenario = Scenario::of("abc");
    scenario.status.datanodes[..2].iter_mut().for_each(|it| it.disks[0].available_bytes = 0);
    assert_eq!(scenario.only_problem().what, "2 disks are nearly full: a:/d1 and a:/d2");

    scenario.status.scm.as_mut().unwrap().without_room = vec![Replication::Three];
    let problem = scenario.only_problem();
    assert_eq!((problem.code, problem.consequences.len()), (ProblemCode::StoreFull, 2));

    let repair = scenario.status.repair.as_mut().unwrap();
    (repair.unhealthy, repair.under_replicated) = (1, 1);
    let problem = scenario.only_problem();
    assert!(problem.impact.ends_with("its repair needs free space."), "{problem:?}");

    // Free space does not help a replica without an intact source.
    scenario.status.repair.as_mut().unwrap().beyond_repair = 1;
    let problems = scenario.diagnosed().problems;
    assert!(problems.iter().any(|it| it.code == ProblemCode::ContainersBeyondRepair));
}

#[test]
fn a_full_store_explains_the_metadata_on_its_full_disks_whatever_the_threshold() {
    let mut status = Scenario::of("abc").status;
    let disk = &mut status.datanodes[0].disks[0];
    disk.available_bytes = disk.capacity_bytes / 20;
    status.scm.as_mut().unwrap().without_room = vec![Replication::Three];

    let codes = |metadata_disk: &str| {
        let (mut status, paused) = (status.clone(), BTreeSet::new());
        let voter = &mut status.om_group.as_mut().unwrap().members[0];
        (voter.member.node, voter.is_full) = (metadata_disk.to_owned(), true);
        let mut status = diagnose(status, &paused, 0, 100);
        causes::group(&mut status, &probes::Probes::new(), &paused);
        Vec::from_iter(status.problems.iter().map(|it| it.code))
    };
    assert_eq!(codes("a:/d1"), [ProblemCode::StoreFull]);
    assert_eq!(codes("a:/d2"), [ProblemCode::StoreFull, ProblemCode::VoterFull]);
}

#[test]
fn usable_space_does_not_rise_when_a_node_fails() {
    let mut scenario = Scenario::of("abc");
    scenario.status.datanodes[4..].iter_mut().for_each(|it| it.disks[0].available_bytes = 1 << 30);
    let free = |scenario: &Scenario| scenario.diagnosed().tolerance.unwrap().usable_free_bytes;
    let before = free(&scenario);
    scenario.silence("c", false);
    assert_eq!(free(&scenario), before);
}

#[test]
fn reads_are_not_promised_while_all_replicas_may_be_on_silent_nodes() {
    let mut scenario = Scenario::of("abcdef");
    ["d", "e", "f"].into_iter().for_each(|name| scenario.silence(name, false));
    scenario.repair().redundancy.below_two = 1;
    for problem in scenario.diagnosed().problems {
        assert!(problem.impact.starts_with("Objects that have no replica"), "{problem:?}");
    }
}

#[test]
fn a_node_may_stop_only_if_the_rest_is_known_to_suffice() {
    fn enter_maintenance(scenario: &mut Scenario, name: &str, containers_needing_it: u64) {
        for disk in scenario.status.datanodes.iter_mut().filter(|it| it.node.starts_with(name)) {
            disk.operational = OperationalInfo::Maintenance;
            disk.containers_needing_it = containers_needing_it;
        }
    }
    let stoppable = |names: &str, unresponsive: &[&str], change: fn(&mut Scenario)| {
        let mut scenario = Scenario::of(names);
        change(&mut scenario);
        let unresponsive = unresponsive.iter().map(ToString::to_string).collect();
        let facts = maintenance::Facts { status: scenario.diagnosed(), unresponsive };
        let may_stop = |name: &char| facts.may_stop(&format!("{name}:1").parse().unwrap());
        String::from_iter(names.chars().filter(may_stop))
    };

    assert_eq!(stoppable("abcd", &[], |_| ()), "abcd");
    assert_eq!(stoppable("abc", &[], |it| it.silence("c", false)), "");
    assert_eq!(stoppable("abcd", &["d"], |_| ()), "d");
    assert_eq!(stoppable("abc", &[], |it| it.status.scm_group = None), "");
    assert_eq!(stoppable("abc", &[], |it| it.repair().redundancy.is_scan_incomplete = true), "");
    assert_eq!(stoppable("abc", &[], |it| it.repair().redundancy.single = 1), "");
    assert_eq!(stoppable("abc", &[], |it| enter_maintenance(it, "c", 0)), "c");
    assert_eq!(stoppable("abc", &[], |it| enter_maintenance(it, "c", 1)), "");
    assert_eq!(stoppable("abcd", &[], |it| enter_maintenance(it, "d", 0)), "d");

    let mut scenario = Scenario::of("abc");
    scenario.status.om_group.as_mut().unwrap().members[2].is_behind = true;
    let facts = maintenance::Facts { status: scenario.diagnosed(), unresponsive: BTreeSet::new() };
    assert!(facts.metadata_obstacle("a").unwrap().contains("only 1 of the 3 voters of om"));
    assert_eq!(facts.metadata_obstacle("c"), None);
}
