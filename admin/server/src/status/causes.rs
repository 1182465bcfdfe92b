//! Groups problems by their root cause.
//!
//! The checks in the other modules each look at one component. One dead node with four disks makes
//! them report four unresponsive datanodes, an unresponsive voter in each Raft group, and
//! containers with too few replicas. None of these says that the node is down, which is all that
//! the operator needs to know.
//!
//! So this module finds the causes: a lost quorum, a node, a network link, a disk, a lack of space,
//! corruption, or a failing destination of events or bucket replication. Each cause becomes one
//! problem, and the reports that it explains become its `consequences`.
//!
//! Invariants:
//! * No report is dropped. One that no cause explains remains a problem of its own.
//! * A problem is as severe as its worst consequence.
//! * Permanent data loss is always a top-level problem, so that it cannot be overlooked.

use std::collections::{BTreeMap, BTreeSet};

use admin_api::ProblemCode::*;
use admin_api::{ClusterStatus, Problem, ProblemCode, Severity, node_of};
use wire::cluster::group::{GroupInfo, MemberInfo, MemberRole, ProtectionState};
use wire::cluster::node::{LivenessInfo, NodeInfo, NodeState};
use wire::host::HostPort;
use wire::scm::operator::DatanodeInfo;

use super::disks::{full_disk, name_of};
use super::outlook;
use super::probes::Probes;
use crate::status::wording::{critical, duration, list, plural, warning};

/// A node whose last heartbeat is younger than this is still sending them.
const HEARTBEAT_RECENT_MS: u64 = 3000;

/// Problems that follow from any unavailable disk, and do not say which one.
const MISSING_REPLICAS: [ProblemCode; 7] = [
    ContainersMissing,
    ContainersUnderReplicated,
    ContainersUnconfirmed,
    ContainersMisplaced,
    KeysUnreachable,
    TooFewDatanodes,
    TwoVoters,
];

/// Problems that persist while repair has no space. A write that fills a disk leaves its replica
/// incomplete, which SCM counts as damage.
const WAITING_FOR_SPACE: [ProblemCode; 2] = [ContainersDamaged, ContainersUnderReplicated];

/// Problems that mean that SCM gets no heartbeats from a disk.
const SILENT_DISK: [ProblemCode; 4] =
    [DatanodeSilent, DatanodeStale, DatanodeDead, DatanodeUnknown];

/// Problems that have their own cause, even on a disk that is failing.
const OF_ANY_DISK: [ProblemCode; 2] = [DiskNearlyFull, ScrubOverdue];

/// Problems that both OM and SCM report, in the same words, if they have the same members.
const OF_EACH_GROUP: [ProblemCode; 7] = [
    VoterSilent,
    LearnerSilent,
    VoterBehind,
    VoterFull,
    TwoVoters,
    VotersShareNode,
    StateUnprotected,
];

/// Replaces the problems of a status by their root causes, the most severe first.
pub(super) fn group(status: &mut ClusterStatus, probes: &Probes, paused: &BTreeSet<String>) {
    let reports = std::mem::take(&mut status.problems);
    let mut grouping = Grouping {
        status,
        probes,
        paused,
        reports,
        causes: Vec::new(),
        explained_nodes: BTreeSet::new(),
    };

    grouping.lost_quorum();
    grouping.nodes();
    grouping.links();
    grouping.disks();
    grouping.attach_shared_consequences();
    grouping.corruption();
    grouping.space();
    grouping.targets();

    let Grouping { causes, reports, .. } = grouping;
    let mut problems = Vec::from_iter(causes.into_iter().map(|cause| cause.problem));
    problems.extend(merge_duplicates(reports));
    for problem in &mut problems {
        let worst = problem.consequences.iter().map(|it| it.severity);
        problem.severity = worst.fold(problem.severity, Severity::min);
    }

    // The sort is stable, so hardware failures come first within each severity.
    problems.sort_by_key(|problem| problem.severity);
    status.problems = problems;
}

struct Grouping<'a> {
    status: &'a ClusterStatus,
    probes: &'a Probes,
    paused: &'a BTreeSet<String>,
    /// The reports that no cause has explained yet.
    reports: Vec<Problem>,
    causes: Vec<Cause>,
    /// The nodes that the problem of a lost quorum lists.
    explained_nodes: BTreeSet<String>,
}

struct Cause {
    problem: Problem,
    /// The node or disk that is unavailable because of it, if any.
    outage: Option<String>,
}

impl Grouping<'_> {
    /// Removes and returns the reports that match.
    fn take(&mut self, matches: impl Fn(&Problem) -> bool) -> Vec<Problem> {
        self.reports.extract_if(.., |report| matches(report)).collect()
    }

    fn push(&mut self, problem: Problem, consequences: Vec<Problem>, outage: Option<&str>) {
        let problem = Problem { consequences, ..problem };
        self.causes.push(Cause { problem, outage: outage.map(str::to_owned) });
    }

    fn raft_group(&self, name: &str) -> Option<&GroupInfo> {
        self.status.raft_groups().find(|group| group.group == name)
    }

    fn is_unreachable(&self, address: Option<&HostPort>) -> bool {
        address.and_then(|address| self.probes.get(address)) == Some(&false)
    }

    /// Finds out why OM or SCM has no leader. Without them little else is known, so this one problem
    /// stands for all failed nodes and disks.
    fn lost_quorum(&mut self) {
        let is_core = |it: &Problem| matches!(it.subject.as_str(), "om" | "scm");
        let silent = self.take(|it| matches!(it.code, ServiceSilent | NoLeader) && is_core(it));
        let Some(code) = silent.first().map(|it| it.code) else { return };

        // A single slow call is no reason to blame a failure that the group tolerates.
        let is_unused =
            |name: &str| self.reports.iter().any(|it| it.code == DiskUnused && it.subject == name);
        let (mut down, mut disks) = (BTreeSet::new(), BTreeSet::new());
        for group in self.status.om_group.iter().chain(&self.status.scm_group) {
            let voters = group.members.iter().filter(|info| info.role == MemberRole::Voter);
            let (on_nodes, others): (Vec<_>, Vec<_>) = voters
                .map(|info| &info.member)
                .partition(|it| self.is_unreachable(Some(&it.address)));
            let on_disks = Vec::from_iter(others.iter().filter(|it| is_unused(&it.node)));
            if 2 * (on_nodes.len() + on_disks.len()) >= on_nodes.len() + others.len() {
                down.extend(on_nodes.iter().map(|it| node_of(&it.node).to_owned()));
                disks.extend(on_disks.iter().map(|it| it.node.clone()));
            }
        }

        const IF_LOST: &str =
            "If they are lost, follow docs/guides/recovery.md to run: ferrozone recover";
        let (what, action) = if !down.is_empty() {
            let verb = if down.len() == 1 { "is" } else { "are" };
            let names = list(&down);
            (
                format!("Quorum is lost: {names} {verb} down or unreachable"),
                format!("Start {names}, or restore the network. {IF_LOST}"),
            )
        } else if !disks.is_empty() {
            let names = format!("{} {}", plural(disks.len() as u64, "disk"), list(&disks));
            (
                format!("Quorum is lost: {names} failed"),
                format!("Reconnect and mount {names}. {IF_LOST}"),
            )
        } else {
            (
                "The metadata service is not responding".to_owned(),
                format!(
                    "Check the logs of the nodes that store metadata. A majority of them must be \
                     running and able to reach each other. {IF_LOST}"
                ),
            )
        };

        let problem = Problem {
            impact: "Reads and writes can fail.".to_owned(),
            response: "Service resumes automatically when a majority of the metadata replicas is \
                       available."
                .to_owned(),
            ..critical(code, what, action)
        };
        let mut consequences = silent;
        if !down.is_empty() || !disks.is_empty() {
            consequences.extend(self.take(|it| {
                (down.is_empty() && disks.contains(&it.subject))
                    || down.contains(node_of(&it.subject))
                    || matches!(it.code, VoterSilent | LearnerSilent)
                    || MISSING_REPLICAS.contains(&it.code)
            }));
        }
        self.explained_nodes = down;
        self.push(problem, consequences, None);
    }

    /// Finds the nodes that are down, or that run but do not report.
    fn nodes(&mut self) {
        let status = self.status;
        for node in status.nodes.iter().filter(|node| node.state != NodeState::Removed) {
            let disks = self.disks_of(node);
            let is_unreachable = self.is_unreachable(node.address.as_ref());
            let is_reported = |disk: &&DatanodeInfo| disk.liveness == LivenessInfo::Live;
            let has_stopped_reporting = !node.is_live() && !disks.iter().any(is_reported);
            // In the first seconds of an outage, only a Raft leader notices it. If the node's
            // heartbeats still arrive by another path, only a network link is down.
            let is_link = node.silent_ms.is_some_and(|ms| ms < HEARTBEAT_RECENT_MS)
                && disks.iter().any(|disk| !disk.unreachable_from.is_empty());
            let has_just_failed = is_unreachable && !is_link && self.has_silent_member(&node.name);
            let is_known = node.address.is_none() || self.explained_nodes.contains(&node.name);
            if is_known || !(has_stopped_reporting || has_just_failed) {
                continue;
            }

            // A successor may have the same name, and then the same names of disks.
            let has_successor = status.nodes.iter().any(|it| it.name == node.name && it.is_live());
            let consequences = self.take(|it| match has_successor && !node.is_live() {
                true => SILENT_DISK.contains(&it.code) && node_of(&it.subject) == node.name,
                false => it.code != NodeDuplicate && node_of(&it.subject) == node.name,
            });
            let is_running = !has_successor
                && node.address.as_ref().and_then(|it| self.probes.get(it)) == Some(&true);
            let is_missed = match node.datanodes.is_empty() {
                true => node.liveness == LivenessInfo::Dead,
                false => node.state == NodeState::InService,
            };
            if is_missed || !consequences.is_empty() || self.has_silent_member(&node.name) {
                let problem = match is_running {
                    true => self.cut_off_node(node),
                    false => down_node(node),
                };
                let response = outlook::rebuild(status, &disks, "nodes", self.paused);
                self.push(Problem { response, ..problem }, consequences, Some(&node.name));
            }
        }
    }

    fn disks_of<'a>(&self, node: &NodeInfo) -> Vec<&'a DatanodeInfo>
    where
        Self: 'a,
    {
        let all = self.status.datanodes.iter();
        all.filter(|disk| node.datanodes.contains(&disk.datanode.id)).collect()
    }

    fn has_silent_member(&self, node: &str) -> bool {
        let mut silent = self.status.raft_groups().flat_map(silent_members);
        silent.any(|info| node_of(&info.member.node) == node)
    }

    /// Describes a node that responds to this one, but not to the leader of SCM.
    fn cut_off_node(&self, node: &NodeInfo) -> Problem {
        let mut members = self.status.scm_group.iter().flat_map(|group| &group.members);
        let leader = members.find(|info| info.is_leader).map(|info| node_of(&info.member.node));
        let name = &node.name;
        // The only replica of a single server has no name.
        let leader = leader.filter(|it| !it.is_empty() && it != name).unwrap_or("the other nodes");
        warning(
            LinkDown,
            format!("{name} is running, but has no connection to {leader}{}", last_seen(node)),
            format!(
                "If {name} has just started, wait. Otherwise check the firewalls, routes and MTU \
                 between {name} and {leader}"
            ),
        )
        .about(name)
    }

    /// Turns the reports about the disks of an unreachable node into one about the node.
    fn links(&mut self) {
        let status = self.status;
        let mut callers: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
        for disk in status.datanodes.iter().filter(|disk| !disk.unreachable_from.is_empty()) {
            callers.entry(node_of(&disk.node)).or_default().extend(disk.unreachable_from.clone());
        }

        for (&node, from) in &callers {
            // A link that is cut in both directions is one problem.
            let is_only_caller =
                |of: &str, caller: &str| callers.get(of).is_some_and(|all| all.iter().eq([caller]));
            let other_end = from.first().map(String::as_str);
            let other_end =
                other_end.filter(|end| is_only_caller(node, end) && is_only_caller(end, node));
            let is_end = |name: &str| name == node || Some(name) == other_end;
            let reports = self.take(|it| it.code == LinkDown && is_end(node_of(&it.subject)));
            let Some(first) = reports.first() else { continue };

            let (what, response) = match other_end {
                Some(end) => (
                    format!("{node} and {end} cannot reach each other"),
                    "New data avoids this link until it works again.".to_owned(),
                ),
                None => (
                    format!("{node} cannot be reached from {}", list(from)),
                    format!("New data avoids {node} until the link works again."),
                ),
            };
            let problem = Problem { response, ..warning(LinkDown, what, &first.action) };
            // The side of the partition without the leaders is the one that Raft reports as down.
            let cut_off = other_end.filter(|end| self.has_silent_member(end)).unwrap_or(node);
            self.push(problem.about(node), reports, Some(cut_off));
        }
    }

    /// Finds the disks that have failed, hang or are slow on nodes that run.
    fn disks(&mut self) {
        let status = self.status;
        let most_telling_first =
            [DiskUnused, DiskFailed, DiskFailing].into_iter().chain(SILENT_DISK).chain([DiskSlow]);
        for code in most_telling_first {
            while let Some(at) = self.reports.iter().position(|it| it.code == code) {
                let mut problem = self.reports.remove(at);
                let name = problem.subject.clone();
                let mut consequences =
                    self.take(|it| it.subject == name && !OF_ANY_DISK.contains(&it.code));

                let disks = status.datanodes.iter().filter(|disk| name_of(disk) == name);
                let disks = Vec::from_iter(disks);
                if code == DiskFailed && is_replaced(&disks) {
                    consequences.push(problem.clone());
                    problem.what = format!("Disk {name} was replaced");
                    problem.response = "The rebuild starts when the old disk is removed from the \
                                        records, which is automatic."
                        .into();
                    problem.action = "None. If this persists, check the server's log".into();
                } else if code != DiskSlow {
                    problem.response = outlook::rebuild(status, &disks, "disks", self.paused);
                }
                self.push(problem, consequences, Some(&name));
            }
        }
    }

    /// Gives each outage the reports that name no node or disk, and states its impact.
    fn attach_shared_consequences(&mut self) {
        let mut unexplained = Vec::new();
        for report in std::mem::take(&mut self.reports) {
            let blamed = self.outages_behind(&report);
            if blamed.is_empty() {
                unexplained.push(report);
                continue;
            }
            for at in blamed {
                self.causes[at].problem.consequences.push(report.clone());
            }
        }
        self.reports = unexplained;

        let is_otherwise_fine = self.reports.iter().all(|it| it.severity == Severity::Warning)
            && self.causes.iter().all(|it| it.outage.is_some());
        for cause in self.causes.iter_mut().filter(|cause| cause.outage.is_some()) {
            let problem = &mut cause.problem;
            problem.impact = outlook::impact(self.status, problem, is_otherwise_fine);
        }
    }

    /// Returns the indexes of the causes that explain a report together.
    fn outages_behind(&self, report: &Problem) -> BTreeSet<usize> {
        let outages = self.causes.iter().enumerate();
        let outages = outages.filter_map(|(at, it)| Some((at, it.outage.as_deref()?, &it.problem)));
        if MISSING_REPLICAS.contains(&report.code) {
            // A slow disk still serves its data.
            let is_plausible = |cause: &Problem| {
                cause.code != DiskSlow || report.code == ContainersUnderReplicated
            };
            let has_data = |name: &str| {
                let mut disks = self.status.datanodes.iter().map(name_of);
                report.code == TwoVoters || disks.any(|it| it == name || node_of(&it) == name)
            };
            let blamed = outages.filter(|(_, name, cause)| is_plausible(cause) && has_data(name));
            return blamed.map(|(at, ..)| at).collect();
        }

        // Every member that the report is about must be on a failed node or disk.
        let behind = |member: &str| {
            let mut outages = outages.clone();
            outages.find(|(_, name, _)| *name == member || *name == node_of(member)).map(|it| it.0)
        };
        let group = self.raft_group(&report.subject);
        match report.code {
            VoterSilent | LearnerSilent => {
                let silent = group.into_iter().flat_map(silent_members);
                silent.map(|info| behind(&info.member.node)).collect::<Option<_>>()
            }
            ServiceSilent | NoLeader => {
                let group = self.status.om_groups.iter().find(|it| it.id.name() == report.subject);
                let members = Vec::from_iter(group.iter().flat_map(|group| &group.members));
                let down = BTreeSet::from_iter(members.iter().filter_map(|node| behind(node)));
                Some(down).filter(|down| 2 * down.len() >= members.len())
            }
            _ => None,
        }
        .unwrap_or_default()
    }

    /// Merges all reports about a lack of space. The problem has no subject, so that it remains the same
    /// one for alerts while the set of full disks changes.
    fn space(&mut self) {
        let status = self.status;
        let full_disks = self.take(|it| it.code == DiskNearlyFull);
        let names = BTreeSet::from_iter(full_disks.iter().map(|it| it.subject.clone()));
        let (problem, mut consequences) =
            match (self.take(|it| it.code == StoreFull).pop(), &full_disks[..]) {
                (Some(store), _) => (store, full_disks),
                (None, []) => return,
                (None, [only]) => (only.clone().about(""), full_disks),
                (None, [first, ..]) => {
                    let what = format!("{} disks are nearly full: {}", names.len(), list(&names));
                    (warning(DiskNearlyFull, what, &first.action), full_disks)
                }
            };

        // "Out of space" also names disks that are below `admin.disk_full_percent`.
        let is_named = |disk: &str| {
            problem.code == StoreFull
                && status.datanodes.iter().any(|it| it.node == disk && full_disk(it).is_some())
        };
        // Metadata on another disk is another problem. The only replica of a single server has no name.
        let is_explained = |disk: &str| disk.is_empty() || names.contains(disk) || is_named(disk);
        consequences.extend(self.take(|report| {
            let Some(group) = status.raft_groups().find(|it| it.group == report.subject) else {
                return false;
            };
            let mut full_members = group.members.iter().filter(|info| info.is_full);
            let mut backups = group.recovery.backups.iter();
            match report.code {
                VoterFull => full_members.all(|info| is_explained(&info.member.node)),
                StateUnprotected => group.protection.state == ProtectionState::NoSpace,
                BackupFailing => backups.any(|it| it.state == ProtectionState::NoSpace),
                _ => false,
            }
        }));

        let is_critical = |it: &Problem| it.severity == Severity::Critical;
        let mut impact = match is_critical(&problem) || consequences.iter().any(is_critical) {
            true => "New objects are rejected. Reads and deletions are unaffected.",
            false => "New objects will be rejected when too few disks have free space.",
        }
        .to_owned();

        // Damage that affects an object is already a problem of its own.
        let repairs =
            self.take(|it| problem.code == StoreFull && WAITING_FOR_SPACE.contains(&it.code));
        if !repairs.is_empty() {
            impact += " Some data has reduced redundancy, and its repair needs free space.";
        }
        consequences.extend(repairs);
        self.push(Problem { impact, ..problem }, consequences, None);
    }

    /// Puts the reports about corrupt containers below the one that names their objects.
    fn corruption(&mut self) {
        for (code, effects) in [
            (KeysUnreadable, &[ContainersMissing, ContainersBeyondRepair][..]),
            (KeysUnreachable, &[ContainersMissing]),
            (KeysAtRisk, &[ContainersDamaged, ContainersBeyondRepair, ContainersUnderReplicated]),
        ] {
            if let Some(at) = self.reports.iter().position(|it| it.code == code) {
                let problem = self.reports.remove(at);
                let consequences = self.take(|it| effects.contains(&it.code));
                self.push(problem, consequences, None);
            }
        }
    }

    /// Merges the reports about each target of events or replication. Dropped events are lost
    /// permanently, so they remain a problem of their own.
    fn targets(&mut self) {
        for target in &self.status.targets {
            let suffix = format!(" to {}", target.name);
            let mut reports = self.take(|it| {
                matches!(it.code, TargetFailing | TargetBehind | ChangesUndelivered)
                    && it.subject.ends_with(&suffix)
            });
            reports.sort_by_key(|it| it.code != TargetFailing);
            let Some(first) = reports.first().cloned() else { continue };

            let buckets = reports.iter().map(|it| it.subject.trim_end_matches(&suffix).to_owned());
            let buckets = BTreeSet::from_iter(buckets);
            let impact = match buckets.len() {
                1 => String::new(),
                count => {
                    format!("Deliveries from {count} buckets are affected: {}.", list(&buckets))
                }
            };
            let problem = Problem { impact, ..first }.about(&target.name);
            let others = reports.into_iter().skip(1).map(|it| it.about(&target.name));
            self.push(problem, others.collect(), None);
        }
    }
}

/// Returns whether a new disk works in the place of a failed one. Both have the same name until SCM
/// has removed the old record, which takes a few seconds.
fn is_replaced(disks: &[&DatanodeInfo]) -> bool {
    let works = |disk: &&DatanodeInfo| {
        disk.liveness == LivenessInfo::Live
            && disk.disks.iter().all(|it| !it.is_failed && !it.figures.is_failing)
    };
    disks.len() > 1 && disks.iter().any(works)
}

fn silent_members(group: &GroupInfo) -> impl Iterator<Item = &MemberInfo> {
    group.members.iter().filter(|info| info.is_active == Some(false))
}

fn last_seen(node: &NodeInfo) -> String {
    node.silent_ms.map(|ms| format!(" (last seen {} ago)", duration(ms))).unwrap_or_default()
}

fn down_node(node: &NodeInfo) -> Problem {
    let name = &node.name;
    let replace = format!("ferrozone node replace {name} NEW_NODE");
    let remove = format!("ferrozone node remove {name}");
    let (reason, action) = match node.state {
        NodeState::Maintenance | NodeState::EnteringMaintenance => (
            " for maintenance",
            format!("Start {name}, then run: ferrozone node maintenance {name} --end"),
        ),
        NodeState::Drained => ("", format!("It is drained. To remove it, run: {remove}")),
        _ if node.datanodes.is_empty() => {
            ("", format!("Start {name}. If it is lost, run: {remove}"))
        }
        _ => ("", format!("Start {name}. If it is lost, join a new machine and run: {replace}")),
    };
    warning(NodeDown, format!("{name} is down{reason}{}", last_seen(node)), action).about(name)
}

/// Makes a report that another Raft group repeats a consequence of the first.
fn merge_duplicates(reports: Vec<Problem>) -> Vec<Problem> {
    let mut merged: Vec<Problem> = Vec::new();
    for report in reports {
        let is_same = |it: &&mut Problem| {
            OF_EACH_GROUP.contains(&it.code) && it.code == report.code && it.what == report.what
        };
        match merged.iter_mut().find(is_same) {
            Some(first) => first.consequences.push(report),
            None => merged.push(report),
        }
    }
    merged
}
