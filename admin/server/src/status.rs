//! The cluster at a glance. Problems come first, in words that an operator can act on.
//!
//! All calls run at once and end after a few seconds, because a page about a broken cluster must
//! always come.
//!
//! Invariants:
//! * The same answers give the same problems in the same order.
//! * There is no problem only if reports confirm all replicas of every container.
//! * No advice promises a repair that cannot happen, or deletes a key that may be read.

use std::collections::BTreeSet;

use admin_api::{
    ClusterStatus, Damage, GetStatus, KeyList, KeyRef, OmGroupStatus, Problem, ProblemCode, Service,
};
use client::router::Merge;
use futures_util::future::{join, join_all};
use futures_util::join;
use wire::block::Replication;
use wire::clock::{self, UnixMs};
use wire::erasure::GetCoding;
use wire::group::{GroupInfo, MemberRole};
use wire::health::Health;
use wire::ids::OmGroupId;
use wire::limits::DELETE_GRACE_DEFAULT_MS;
use wire::node::ListNodes;
use wire::om::{ListTargets, OmGroupInfo, TargetInfo};
use wire::operator::{
    DamagedRow, DatanodeInfo, GetLifecyclePaused, GetOmOverview, GetRepair, GetScmOverview,
    ListDatanodes, LivenessInfo, OmOverview, OperationalInfo, Redundancy, RepairInfo,
};
use wire::reconcile::GetReconciliation;
use wire::scm::DiskReport;
use wire::scrub::{REWRITE_WORKER, SCRUB_WORKER};
use wire::upgrade::ListProcesses;
use wire::worker::{LIFECYCLE_WORKER, ListPausedWorkers, ListWorkers};

use crate::api::{AdminContext, with_timeout};
use crate::damage;
use crate::error::{ApiError, ApiResult};
use crate::group;
use crate::om_group;
use crate::protection;
use crate::restore;
use crate::routes::Route;
use crate::target;
use crate::tolerance;
use crate::upgrade;
use crate::wording::{critical, size, warning};

/// Freed blocks are reported if they wait this much longer than their grace.
const DELETION_LATE_MS: u64 = 2 * 3600 * 1000;
/// Maximum number of keys that a problem names.
const KEYS_NAMED_MAX: usize = 10;
/// Name of OM's table of keys.
const KEY_TABLE: &str = "key";
/// Where writes are refused, disks that are fuller than this are named as the reason.
const DISK_FULL_PERCENT: u64 = 90;

pub(crate) fn routes() -> Vec<Route> {
    vec![Route::new(get)]
}

impl AdminContext {
    /// Returns what may fail and how much space is usable. Empty if that is not known.
    pub async fn summary(&self) -> String {
        let status = get(self, GetStatus {}).await;
        status.map(|status| status.summary).unwrap_or_default()
    }

    /// Returns the problems of the store, the worst first.
    pub async fn problems(&self) -> Result<Vec<Problem>, ApiError> {
        Ok(get(self, GetStatus {}).await?.problems)
    }
}

pub(crate) async fn get(context: &AdminContext, _: GetStatus) -> ApiResult<ClusterStatus> {
    let om_group = with_timeout(group::info(context, Service::OM));
    let om_group = join(om_group, ask_further_groups(context));
    let scm_group = with_timeout(group::info(context, Service::Scm));
    let scm_group = join(scm_group, with_timeout(context.scm(ListWorkers {})));
    let om = with_timeout(context.om_of(OmGroupId::FIRST, GetOmOverview {}));
    let om = join(with_timeout(context.om_of(OmGroupId::FIRST, ListTargets {})), om);
    let scm = with_timeout(context.scm(GetScmOverview {}));
    let scm = join(with_timeout(context.scm(GetCoding {})), scm);
    let datanodes = with_timeout(context.scm(ListDatanodes {}));
    let datanodes = join(datanodes, with_timeout(context.scm(ListProcesses {})));
    let repair = with_timeout(crate::scm::get_repair(context, GetRepair {}));
    let repair = join(repair, with_timeout(context.scm(ListNodes {})));
    let damage = with_timeout(damage::find(context, KEYS_NAMED_MAX));
    let paused = with_timeout(context.scm(ListPausedWorkers {}));
    let lifecycle = with_timeout(context.om(GetLifecyclePaused {}));
    let lifecycle = join(lifecycle, with_timeout(restore::problems(context)));
    let paused = join(paused, with_timeout(upgrade::problem(context)));
    let ((om_group, (scm_group, workers)), om, scm, datanodes, repair, paused, lifecycle, damage) =
        join!(join(om_group, scm_group), om, scm, datanodes, repair, paused, lifecycle, damage);
    let ((lifecycle, restore), (paused, upgrade), (coding, scm)) = (lifecycle, paused, scm);
    let ((targets, om), (datanodes, processes), (om_group, further)) = (om, datanodes, om_group);
    let (repair, nodes) = repair;

    let mut problems = unresponsive_services(&[
        ("om", om_group.as_ref().err()),
        ("om", om.as_ref().err()),
        ("om", targets.as_ref().err()),
        ("om", further.as_ref().err()),
        ("scm", scm_group.as_ref().err()),
        ("scm", scm.as_ref().err()),
        ("scm", datanodes.as_ref().err()),
        ("scm", processes.as_ref().err()),
        ("scm", repair.as_ref().err()),
        ("scm", workers.as_ref().err()),
        ("scm", nodes.as_ref().err()),
    ]);

    let services_answer = problems.is_empty();
    if let Err(error) = &damage
        && services_answer
    {
        let what = format!("the search for damage failed: {error}");
        problems.push(warning(
            ProblemCode::CheckFailed,
            what,
            "ask again; if it fails again, look at the log of the leaders of om and scm",
        ));
    }

    if services_answer {
        problems.extend(
            paused
                .as_ref()
                .err()
                .map(|error| unreadable_pause("pausable workers cannot start", error)),
        );
        problems.extend(
            lifecycle
                .as_ref()
                .err()
                .map(|error| unreadable_pause("lifecycle rules may not run", error)),
        );
    }

    match restore {
        Ok(found) => problems.extend(found),
        Err(error) if services_answer => problems.push(warning(
            ProblemCode::CheckFailed,
            format!("the state of restores and backups is unknown: {error}"),
            "ask again; if it fails again, look at the log of the leaders of om and scm",
        )),
        Err(_) => {}
    }
    // If that is unknown, a service does not answer, which is a problem already.
    problems.extend(upgrade.unwrap_or_default());

    problems.extend(crate::node::problems(&nodes.unwrap_or_default()));

    let processes = processes.unwrap_or_default();
    problems.extend(crate::key_rotation::problem(&processes));
    let on_hard_disks = Vec::from_iter(processes.iter().filter_map(protection::needs_ssd));
    let in_racks = processes.iter().filter(|process| !process.hardware.rack.is_empty());
    let racks = in_racks.filter_map(|process| {
        Some((process.address.as_ref()?.to_string(), process.hardware.rack.clone()))
    });

    let mut status = ClusterStatus {
        problems,
        om_group: om_group.ok(),
        scm_group: scm_group.ok(),
        om: om.ok().filter(|_| further.is_ok()),
        scm: scm.ok(),
        datanodes: datanodes.unwrap_or_default(),
        repair: repair.ok(),
        damage: damage.ok(),
        summary: String::new(),
        tolerance: None,
        disks: Default::default(),
        racks: racks.collect(),
        drives: processes.iter().flat_map(|process| process.hardware.drives.clone()).collect(),
        disk_set: context.all_disk_sets(processes),
        coding: coding.ok(),
        targets: targets.unwrap_or_default(),
        om_groups: Vec::new(),
    };
    let mut pinned = Vec::new();
    if let Ok((first, further)) = further {
        pinned.extend((!first.record.nodes.is_empty()).then_some(first.id));
        pinned.extend(further.iter().map(|group| group.status.id));
        add_further_groups(&mut status, first, further);
    }

    let workers = workers.unwrap_or_default();
    let mut problems = protection::problems(status.raft_groups(), &workers);
    problems.extend(crate::activity::access_log_problems(&workers));
    problems.extend(target::problems(&status.targets));
    problems.extend(target::alert_problem(&workers));

    let paused = paused.unwrap_or_default();
    problems.extend(paused.iter().map(|name| paused_worker(name)));
    if lifecycle == Ok(true) {
        problems.push(paused_worker(LIFECYCLE_WORKER));
    }
    status.problems.extend(problems.into_iter().chain(on_hard_disks));

    let mut status = diagnose(status, &paused, clock::now_ms(), context.disk_full_percent);
    if context.token_issuer.get().is_some() {
        status.problems.iter_mut().for_each(advise_joining);
    }
    for id in pinned {
        let own = status.problems.iter_mut().filter(|problem| problem.subject == id.name());
        own.for_each(|problem| advise_moving(problem, id));
    }
    Ok(status)
}

/// Replaces advice about voters by that for a cluster in which they follow the nodes.
fn advise_joining(problem: &mut Problem) {
    problem.action = String::from(match problem.code {
        ProblemCode::VoterSilent | ProblemCode::LearnerSilent => {
            "start that node. If it is lost: ferrozone node replace NODE NEW"
        }
        ProblemCode::TwoVoters | ProblemCode::VotersShareNode => {
            "voters spread by themselves once three nodes run: ferrozone cluster token"
        }
        _ => return,
    });
}

/// Replaces advice about voters by that for an OM group whose nodes an operator has chosen.
fn advise_moving(problem: &mut Problem, id: OmGroupId) {
    let advice = match problem.code {
        ProblemCode::VoterSilent | ProblemCode::LearnerSilent => {
            "start that node. If it is lost, name the group's nodes with another in its place"
        }
        ProblemCode::TwoVoters | ProblemCode::VotersShareNode => "give the group three nodes",
        _ => return,
    };
    problem.action = format!("{advice}: ferrozone admin om-group move {id} --nodes A,B,C");
}

/// The answers of an OM group other than group 0.
struct FurtherGroup {
    status: OmGroupStatus,
    targets: Vec<TargetInfo>,
    problems: Vec<Problem>,
}

/// Returns the record of group 0, and the answers of the other OM groups.
async fn ask_further_groups(
    context: &AdminContext,
) -> Result<(OmGroupInfo, Vec<FurtherGroup>), String> {
    let mut groups = with_timeout(context.om_groups()).await?.into_iter();
    let first = groups.next().ok_or("it names no group")?;
    Ok((first, join_all(groups.map(|info| ask_further_group(context, info))).await))
}

async fn ask_further_group(context: &AdminContext, info: OmGroupInfo) -> FurtherGroup {
    let (id, is_founded) = (info.id, info.record.is_founded);
    let details = with_timeout(async {
        if !is_founded {
            return Ok(Default::default());
        }
        let era = context.om_of(id, GetReconciliation {}).await?;
        Ok((context.om_of(id, ListTargets {}).await?, restore::era_problems(id, era, false)))
    });

    let (mut status, details) = join(om_group::ask(context, info), details).await;
    status.error = status.error.or_else(|| details.as_ref().err().cloned());
    let (targets, problems) = details.unwrap_or_default();
    FurtherGroup { status, targets, problems }
}

/// Adds the other OM groups to a status of group 0.
fn add_further_groups(status: &mut ClusterStatus, first: OmGroupInfo, further: Vec<FurtherGroup>) {
    if !further.is_empty() {
        status.om_groups.push(om_group::describe(
            first,
            status.om_group.clone(),
            status.om.clone(),
        ));
    }

    // The other groups take over the state of a recovered group 0, which is said only once.
    // But each has its own doubts and affected buckets.
    let codes = status.problems.iter().map(|problem| problem.code);
    let of_first = Vec::from_iter(codes.filter(|code| *code != ProblemCode::MetadataLost));
    for FurtherGroup { status: group, targets, problems } in further {
        let name = group.id.name();
        let own = problems.into_iter().filter(|problem| !of_first.contains(&problem.code));
        status.problems.extend(own.map(|problem| problem.about(name)));
        status.targets.merge(targets);
        match (&mut status.om, &group.overview) {
            (Some(total), Some(overview)) => total.merge(overview.clone()),
            _ if group.is_founded => status.om = None,
            _ => {}
        }

        let mut unsearched = status.damage.iter().flat_map(|damage| &damage.silent_om_groups);
        if group.error.is_none() && unsearched.any(|id| *id == group.id) {
            let what = format!("the search for damage failed in {name}");
            let action = "ask again; if it fails again, look at the log of its leader";
            status.problems.push(warning(ProblemCode::CheckFailed, what, action).about(name));
        }
        status.om_groups.push(group);
    }
}

/// Returns one problem for each service that left any call unanswered, however many calls that
/// were.
fn unresponsive_services(calls: &[(&str, Option<&String>)]) -> Vec<Problem> {
    let mut problems: Vec<Problem> = Vec::new();
    let mut named: Vec<&str> = Vec::new();
    for (service, error) in calls {
        if let Some(error) = error
            && !named.contains(service)
        {
            named.push(service);
            problems.push(silent(service, error));
        }
    }
    problems
}

fn silent(service: &str, error: &str) -> Problem {
    let what = format!("{service} does not answer: {error}");
    let action = "start the meta nodes and look at their logs: a majority of them must run and \
                  reach one another. If that majority is lost: ferrozone recover (docs/recovery.md)";
    critical(ProblemCode::ServiceSilent, what, action).about(service)
}

fn paused_worker(name: &str) -> Problem {
    warning(
        ProblemCode::WorkerPaused,
        format!("the worker {name} is paused"),
        format!("its work waits until you resume it: ferrozone admin workers resume {name}"),
    )
    .about(name)
}

fn unreadable_pause(effect: &str, error: &str) -> Problem {
    warning(
        ProblemCode::PauseUnknown,
        format!("{effect}, because it is unknown whether they are paused: {error}"),
        "ask again; if a row is damaged, see docs/recovery.md",
    )
}

/// Returns the advice to resume a worker if it is paused, and `promise` if it is not.
fn unless_paused(paused: &BTreeSet<String>, name: &str, promise: &str) -> String {
    if paused.contains(name) {
        format!("{name} is paused: ferrozone admin workers resume {name}")
    } else {
        promise.to_owned()
    }
}

/// Returns `promise` as far as repair can keep it. It needs a second replica, and no pause.
fn repair_outlook(paused: &BTreeSet<String>, repair: Option<&RepairInfo>, promise: &str) -> String {
    let Redundancy { single, replicated, .. } =
        repair.map(|repair| repair.redundancy).unwrap_or_default();
    match (single, replicated) {
        (0, _) => unless_paused(paused, "repair", promise),
        (_, 0) => {
            unless_paused(paused, "repair", "there is no second replica to restore data from")
        }
        _ => format!(
            "{}; {single} {} with only one replica cannot be repaired",
            unless_paused(paused, "repair", promise),
            plural(single, "container")
        ),
    }
}

/// Adds the problems that the answers show. Disks that are fuller than `disk_full_percent` are one.
pub(crate) fn diagnose(
    mut status: ClusterStatus,
    paused: &BTreeSet<String>,
    now_ms: UnixMs,
    disk_full_percent: u64,
) -> ClusterStatus {
    // SCM learns of a new default a moment after OM.
    if status.default_replication() == Some(Replication::Three)
        && let Some(repair) = &mut status.repair
    {
        repair.under_replicated += repair.redundancy.single_by_default;
    }

    let mut problems = om_group::problems(&status);
    tolerance::conclude(&mut status);
    problems.extend(tolerance::disk_problems(&status));
    let space_advice = free_space_advice(status.om.as_ref(), paused, now_ms);
    for group in status.raft_groups() {
        let mut found = Vec::new();
        check_group(group, tolerance::is_lone_server(&status), &mut found);
        found.extend(tolerance::voter_problem(&status, group));
        found.extend(restore::group_problems(group));
        found.extend(full_voters(group, &space_advice));
        problems.extend(found.into_iter().map(|problem| problem.about(&group.group)));
    }

    // An unused disk is one problem, and not another as a datanode.
    let unused = status.disk_set.iter().flat_map(|set| &set.unused);
    let is_unused = |datanode: &DatanodeInfo| {
        let works = datanode.liveness == LivenessInfo::Live
            && datanode.disks.iter().any(|disk| !disk.is_failed);
        !works && unused.clone().any(|disk| disk.path == datanode.node)
    };
    for datanode in status.datanodes.iter().filter(|datanode| !is_unused(datanode)) {
        let (repair, mut found) = (status.repair.as_ref(), Vec::new());
        check_datanode(datanode, paused, repair, &mut found);
        check_disks(datanode, paused, repair, disk_full_percent, &space_advice, &mut found);
        problems.extend(found.into_iter().map(|problem| problem.about(name_of(datanode))));
    }
    problems.iter_mut().for_each(|problem| name_drive(problem, &status));

    if let Some(scm) = &status.scm {
        // Ignore replication that new keys do not use: a cluster of one datanode is healthy.
        let only_one = status.default_replication() == Some(Replication::One);
        let awaiting = scm.awaiting.iter().enumerate().filter(|(index, _)| {
            !(only_one && scm.awaiting_types.get(*index) != Some(&Replication::One))
        });
        match &scm.remedy {
            Some(remedy) => problems.push(critical(
                ProblemCode::TooFewDatanodes,
                "writes are rejected, because too few disks are available".to_owned(),
                remedy,
            )),
            None => problems.extend(awaiting.map(|(_, what)| {
                critical(
                    ProblemCode::TooFewDatanodes,
                    format!("writes wait: {what}"),
                    "start the datanodes that are missing: ferrozone disk list",
                )
            })),
        }

        if status.default_replication().is_some_and(|it| scm.without_room.contains(&it)) {
            let full: Vec<String> = status.datanodes.iter().filter_map(full_datanode).collect();
            let named =
                if full.is_empty() { String::new() } else { format!(" ({})", full.join(", ")) };
            problems.push(critical(
                ProblemCode::StoreFull,
                format!("too many datanodes are full{named}: objects that do not fit are refused"),
                space_advice,
            ));
        }
    }

    if let Some(repair) = &status.repair {
        let names_keys = status.damage.as_ref().is_some_and(Damage::names_keys);
        check_containers(repair, names_keys, paused, &mut problems);
    }

    if let Some(damage) = &status.damage {
        check_damage(damage, paused, status.repair.as_ref(), &mut problems);
    }

    for (id, om) in status.om_overviews() {
        let mut found = Vec::from_iter(late_deletion(om, paused, now_ms));
        check_clock(om, &mut found);
        found.extend(late_lifecycle(om).filter(|_| !paused.contains(LIFECYCLE_WORKER)));
        for problem in found.iter_mut().filter(|_| !id.is_first()) {
            problem.what = format!("{}: {}", id.name(), problem.what.replace("om's", "its"));
            problem.subject = id.name().to_owned();
        }
        problems.extend(found);
    }

    status.problems.extend(problems);
    // The sort is stable, so problems of the same severity stay in the order above.
    status.problems.sort_by_key(|problem| problem.severity);

    // The status names only the first damaged keys and rows.
    if let Some(damage) = &mut status.damage {
        damage.has_more_keys |= damage.unreadable_keys.len() > KEYS_NAMED_MAX;
        damage.unreadable_keys.truncate(KEYS_NAMED_MAX);
        damage.undecryptable.truncate(KEYS_NAMED_MAX);
        damage.rows.rows.truncate(KEYS_NAMED_MAX);
    }
    status
}

/// Tells the operator which drive to pull.
fn name_drive(problem: &mut Problem, status: &ClusterStatus) {
    use ProblemCode::{DiskFailed, DiskFailing, DiskSlow, DiskUnused};
    if matches!(problem.code, DiskFailed | DiskFailing | DiskSlow | DiskUnused)
        && let Some(drive) = status.drives.get(&problem.subject).filter(|it| !it.device.is_empty())
    {
        problem.action = format!("the drive was last seen as {drive}; {}", problem.action);
    }
}

fn late_deletion(om: &OmOverview, paused: &BTreeSet<String>, now_ms: UnixMs) -> Option<Problem> {
    let age_ms = now_ms.saturating_sub(om.deletion_oldest_ms?);
    let grace_ms = om.delete_grace_ms.unwrap_or(DELETE_GRACE_DEFAULT_MS);
    let promise = "space comes back once SCM and the datanodes that hold them answer";
    (age_ms > grace_ms.saturating_add(DELETION_LATE_MS)).then(|| {
        warning(
            ProblemCode::DeletionLate,
            format!("freed blocks have waited {} h for their deletion", age_ms / 3_600_000),
            unless_paused(paused, "deletion", promise),
        )
    })
}

fn late_lifecycle(om: &OmOverview) -> Option<Problem> {
    let hours = om.lifecycle_pass_ms.map(|ms| ms / 3_600_000).filter(|hours| *hours >= 24)?;
    Some(warning(
        ProblemCode::LifecycleLate,
        format!("lifecycle rules have been at one pass for {hours} h, so objects expire late"),
        "see where they are: ferrozone admin lifecycle. They are faster with metadata that is in \
         memory or on SSDs (metadata_dirs), and if all rules of a bucket share a prefix",
    ))
}

fn check_containers(
    repair: &RepairInfo,
    names_keys: bool,
    paused: &BTreeSet<String>,
    problems: &mut Vec<Problem>,
) {
    let count =
        |number: u64, what: &str| format!("{number} {} {what}", plural(number, "container"));
    let outlook = |promise: &str| repair_outlook(paused, Some(repair), promise);
    if repair.missing > 0 {
        problems.push(critical(
            ProblemCode::ContainersMissing,
            count(
                repair.missing,
                "cannot be read: no whole replica is reachable, or too few shards",
            ),
            "bring back the datanodes or disks that hold them: ferrozone admin container list \
             --health missing",
        ));
    }

    let repairable = repair.unhealthy.saturating_sub(repair.beyond_repair);
    if repairable > 0 {
        let promise = "repair restores what another replica has intact: ferrozone admin container \
                       list --health unhealthy";
        problems.push(warning(
            ProblemCode::ContainersDamaged,
            count(repairable, "with a damaged replica"),
            outlook(promise),
        ));
    }
    if repair.beyond_repair > 0 && !names_keys {
        problems.push(warning(
            ProblemCode::ContainersBeyondRepair,
            count(repair.beyond_repair, "with a damaged replica that repair cannot restore"),
            "no object that is left is known to be affected. If this lasts, copy what must not be \
             lost. Do that before a restart, which loses a removed file that was not written \
             back: ferrozone admin container list --health unhealthy, then ferrozone admin \
             container keys ID",
        ));
    }

    // A missing container has too few replicas too, and so has one whose only replica is broken.
    let broken = if repair.redundancy.replicated == 0 { repair.beyond_repair } else { 0 };
    let copyable = repair.under_replicated.saturating_sub(repair.missing + broken);
    if copyable > 0 {
        let promise = "they are copied once an intact replica and a datanode with room answer: \
                       ferrozone admin repair. List their objects with: ferrozone admin damage";
        let action = unless_paused(paused, "repair", promise);
        problems.push(warning(
            ProblemCode::ContainersUnderReplicated,
            count(copyable, "with too few replicas"),
            action,
        ));
    }

    if repair.misplaced > 0 {
        let promise = "their replicas are moved apart once another node or rack answers and has \
                       room: ferrozone admin container list --health misplaced";
        let what = count(repair.misplaced, "misplaced, with replicas that share a node or rack");
        problems.push(warning(
            ProblemCode::ContainersMisplaced,
            what,
            unless_paused(paused, "repair", promise),
        ));
    }

    if repair.redundancy.is_scan_incomplete {
        problems.push(warning(
            ProblemCode::ContainersUnconfirmed,
            "the scan of all containers is incomplete, so missing replicas may not be reported yet"
                .to_owned(),
            "wait until it finishes before you stop a node or remove a disk",
        ));
    }

    let unconfirmed = repair.redundancy.unconfirmed;
    if unconfirmed > 0 {
        problems.push(warning(
            ProblemCode::ContainersUnconfirmed,
            count(unconfirmed, "with a replica on a datanode that does not report"),
            "nothing is known of these replicas until their datanodes are back: ferrozone admin \
             datanode list",
        ));
    }
}

fn check_damage(
    damage: &Damage,
    paused: &BTreeSet<String>,
    repair: Option<&RepairInfo>,
    problems: &mut Vec<Problem>,
) {
    let KeyList { keys: undecryptable, has_more } = &damage.undecryptable;
    if !undecryptable.is_empty() || *has_more {
        let (more, number) =
            (if *has_more { "more than " } else { "" }, undecryptable.len() as u64);
        problems.push(critical(
            ProblemCode::KeysUnreadable,
            format!(
                "{more}{number} {} cannot be read, because a recovery has lost the encryption key: {}",
                plural(number, "object"),
                named(undecryptable)
            ),
            "keep all backups and the directories replaced-* on all nodes, which may still have \
             the key (docs/recovery.md#lost-encryption-keys). List the objects with: ferrozone \
             admin damage",
        ));
    } else if damage.is_checking_encryption {
        problems.push(warning(
            ProblemCode::CheckFailed,
            "the search for objects whose encryption key was lost in the recovery is not finished",
            "keep the directories replaced-* until it is: ferrozone admin reconcile status",
        ));
    }

    let mut keys = damage.unreadable_keys.clone();
    keys.retain(|key| undecryptable.binary_search(key).is_err());
    if !keys.is_empty() {
        let more = if damage.has_more_keys { "more than " } else { "" };
        let number = keys.len() as u64;
        problems.push(critical(
            ProblemCode::KeysUnreadable,
            format!(
                "{more}{number} {} cannot be read, because data is damaged or missing and no \
                 datanode has a whole copy: {}",
                plural(number, "object"),
                named(&keys)
            ),
            "put them again from a copy of yours. Without one, first download what can still be \
             read of them; all of them: ferrozone admin damage",
        ));
    }

    if !damage.unreachable.keys.is_empty() {
        problems.push(critical(
            ProblemCode::KeysUnreachable,
            format!(
                "objects cannot be read now, because a replica that may have their data is not in \
                 service: {}",
                damage.unreachable
            ),
            "keep them, and bring back the datanodes or disks that are away; all of them: \
             ferrozone admin damage",
        ));
    }

    if !damage.at_risk.keys.is_empty() {
        let promise = "repair restores what any replica has intact";
        problems.push(warning(
            ProblemCode::KeysAtRisk,
            format!(
                "objects are at risk, because a replica of their data is damaged or missing: {}",
                damage.at_risk
            ),
            format!(
                "{}. If this lasts, download them and put them again; all of them: ferrozone \
                 admin damage",
                repair_outlook(paused, repair, promise)
            ),
        ));
    }

    let is_key = |row: &&DamagedRow| row.table == KEY_TABLE;
    let of_keys: Vec<KeyRef> = damage.rows.rows.iter().filter(is_key).map(key_of).collect();
    if !of_keys.is_empty() {
        let number = of_keys.len() as u64;
        problems.push(critical(
            ProblemCode::KeyRowsDamaged,
            format!(
                "the metadata of {number} {} is damaged: {}. They cannot be read or deleted, nor \
                 their buckets listed",
                plural(number, "object"),
                named(&of_keys)
            ),
            "delete each by ferrozone admin delete-damaged s3://BUCKET/KEY, then put it again \
             from a copy of yours",
        ));
    }

    let others = damage.rows.count.saturating_sub(of_keys.len() as u64);
    if others > 0 {
        let (noun, verb) = if others == 1 { ("row", "is") } else { ("rows", "are") };
        problems.push(critical(
            ProblemCode::RowsDamaged,
            format!("besides objects, {others} {noun} of OM's metadata {verb} damaged"),
            "what needs them fails: see ferrozone admin damage. An object that cannot be deleted \
             for that goes by ferrozone admin delete-damaged s3://BUCKET/KEY",
        ));
    }
}

fn key_of(row: &DamagedRow) -> KeyRef {
    KeyRef { bucket: row.bucket.clone(), key: row.key.clone() }
}

/// Formats keys as `a/x, a/y ...`.
fn named(keys: &[KeyRef]) -> String {
    let names: Vec<String> = keys.iter().take(KEYS_NAMED_MAX).map(KeyRef::to_string).collect();
    let more = if keys.len() > KEYS_NAMED_MAX { " ..." } else { "" };
    format!("{}{more}", names.join(", "))
}

fn check_group(group: &GroupInfo, is_disk_set: bool, problems: &mut Vec<Problem>) {
    let name = &group.group;
    if group.leader.is_none() {
        problems.push(critical(
            ProblemCode::NoLeader,
            format!("{name} has no leader"),
            "a majority of its voters must run and reach one another; an election takes two \
             seconds",
        ));
    }

    let voters = group.members.iter().filter(|member| member.role == MemberRole::Voter).count();
    let silent = |role| -> Vec<&str> {
        let silent = group
            .members
            .iter()
            .filter(|member| member.role == role && member.is_active == Some(false));
        silent.map(|member| member.member.node.as_str()).collect()
    };
    let advice = |in_cluster| match is_disk_set {
        true => "the server moves the metadata to a working disk that has none, if there is one",
        false => in_cluster,
    };
    let silent_voters = silent(MemberRole::Voter);
    if !silent_voters.is_empty() {
        problems.push(warning(
            ProblemCode::VoterSilent,
            format!(
                "{name}: {} of {voters} voters does not answer its leader: {}",
                silent_voters.len(),
                silent_voters.join(", ")
            ),
            advice("start that node; if it is lost, see docs/cluster.md#replace-a-machine"),
        ));
    }

    let behind = group.members.iter().filter(|member| {
        member.role == MemberRole::Voter && member.is_active == Some(true) && member.is_behind
    });
    let behind: Vec<&str> = behind.map(|member| member.member.node.as_str()).collect();
    if !behind.is_empty() {
        let command = match Service::named(name) {
            Some(Service::Om(id)) if !id.is_first() => format!("om members --group {id}"),
            _ => format!("{name} members"),
        };
        problems.push(warning(
            ProblemCode::VoterBehind,
            format!(
                "{name}: {} of {voters} voters cannot keep up with the leader: {}",
                behind.len(),
                behind.join(", ")
            ),
            format!(
                "a voter that was away catches up by itself. Otherwise look at its log, and at the \
                 speed and the free space of its disk: ferrozone admin {command}"
            ),
        ));
    }

    let silent_learners = silent(MemberRole::Learner);
    if !silent_learners.is_empty() {
        problems.push(warning(
            ProblemCode::LearnerSilent,
            format!(
                "{name}: a replica that is to become a voter does not answer its leader: {}",
                silent_learners.join(", ")
            ),
            advice(
                "start that node, or remove its replica: ferrozone admin om remove-peer, or scm \
             remove-peer",
            ),
        ));
    }
}

/// Returns a problem if the disk of a voter is too full for new metadata.
fn full_voters(group: &GroupInfo, space_advice: &str) -> Option<Problem> {
    let voters = group.members.iter().filter(|info| info.role == MemberRole::Voter);
    let (full, others): (Vec<_>, Vec<_>) = voters.partition(|info| info.is_full);
    if full.is_empty() {
        return None;
    }

    let names: Vec<&str> = full.iter().map(|info| info.member.node.as_str()).collect();
    let mut what = format!("{}: the disk of its metadata is full", group.group);
    // The voter of a single server has no name.
    if names != [""] {
        what += &format!(" on {}", names.join(", "));
    }
    let action = format!("make room on that disk; if it holds objects too: {space_advice}");
    Some(match others.len() > full.len() {
        true => warning(ProblemCode::VoterFull, what, action),
        false => critical(ProblemCode::VoterFull, format!("{what}: writes are refused"), action),
    })
}

/// Says what to do about full disks, and how much space becomes free without any action.
fn free_space_advice(om: Option<&OmOverview>, paused: &BTreeSet<String>, now_ms: UnixMs) -> String {
    let advice = match om {
        Some(om) if om.keys == 0 => "add disks or datanodes",
        _ => "add disks or datanodes, or delete objects",
    };
    let advice = match om.map_or(0, |om| om.snapshot_bytes) {
        0 => advice.to_owned(),
        bytes => format!(
            "{advice}, or delete snapshots, which hold {} (`ferrozone du` shows where)",
            size(bytes)
        ),
    };
    let Some((om, newest_ms)) = om.and_then(|om| Some((om, om.deletion_newest_ms?))) else {
        return advice;
    };

    let grace_ms = om.delete_grace_ms.unwrap_or(DELETE_GRACE_DEFAULT_MS);
    let left_ms = newest_ms.saturating_add(grace_ms).saturating_sub(now_ms);
    let promise = format!(
        "{} of deleted data come free by themselves within {} min",
        size(om.deletion_bytes),
        left_ms / 60_000 + 1
    );
    format!("{}; or {advice}", unless_paused(paused, "deletion", &promise))
}

pub(crate) fn name_of(datanode: &DatanodeInfo) -> String {
    if datanode.node.is_empty() { datanode.datanode.id.to_string() } else { datanode.node.clone() }
}

pub(crate) fn is_fuller(disk: &DiskReport, percent: u64) -> bool {
    let used = disk.capacity_bytes.saturating_sub(disk.available_bytes);
    disk.capacity_bytes > 0 && used / (disk.capacity_bytes / 100).max(1) >= percent
}

/// Returns `n1: 20 MiB left` if all working disks of the datanode are nearly full.
fn full_datanode(datanode: &DatanodeInfo) -> Option<String> {
    let mut disks = datanode.disks.iter().filter(|disk| !disk.is_failed).peekable();
    disks.peek()?;
    let left = disks.try_fold(0u64, |left, disk| {
        is_fuller(disk, DISK_FULL_PERCENT).then_some(left.saturating_add(disk.available_bytes))
    })?;
    Some(format!("{}: {} left", name_of(datanode), size(left)))
}

/// Whether an operator has said that the datanode may be switched off.
pub(crate) fn is_expected_away(datanode: &DatanodeInfo) -> bool {
    matches!(datanode.operational, OperationalInfo::Maintenance | OperationalInfo::Decommissioned)
}

fn check_datanode(
    datanode: &DatanodeInfo,
    paused: &BTreeSet<String>,
    repair: Option<&RepairInfo>,
    problems: &mut Vec<Problem>,
) {
    let name = name_of(datanode);
    let since = datanode.silent_ms.map_or_else(String::new, |ms| format!(" for {} s", ms / 1000));

    // It sends heartbeats, so nobody has to start it.
    let effect = match datanode.liveness {
        LivenessInfo::Live => "they store new blocks without it, with fewer replicas if need be",
        LivenessInfo::Dead => "it counts as dead",
        _ => "no new writes go there",
    };
    if !datanode.unreachable_from.is_empty() {
        let callers = datanode.unreachable_from.join(", ");
        let address = datanode.datanode.address.as_ref().map_or("it", |it| it.as_str());
        problems.push(warning(
            ProblemCode::LinkDown,
            format!("datanode {name} cannot be reached from {callers}: {effect}"),
            format!("check the firewalls, routes and MTU on the way to {address}"),
        ));
    }

    match datanode.liveness {
        LivenessInfo::Live => {}
        _ if is_expected_away(datanode) || !datanode.unreachable_from.is_empty() => {}
        LivenessInfo::Silent | LivenessInfo::Stale if datanode.health == Health::Stalled => {
            problems.push(warning(
                ProblemCode::DatanodeSilent,
                format!("the disk of datanode {name} has completed nothing{since}: {effect}"),
                "look at the kernel's log on its machine",
            ));
        }
        LivenessInfo::Silent => {
            problems.push(warning(
                ProblemCode::DatanodeSilent,
                format!("datanode {name} is silent{since}: no new writes go there"),
                "look at its log",
            ));
        }
        LivenessInfo::Stale | LivenessInfo::Dead => {
            let is_dead = datanode.liveness == LivenessInfo::Dead;
            let (code, word) = match is_dead {
                true => (ProblemCode::DatanodeDead, "dead"),
                false => (ProblemCode::DatanodeStale, "stale"),
            };
            let action = if is_dead {
                let disk = format!("ferrozone disk remove {name}");
                match datanode.owner.map(|_| admin_api::node_of(&datanode.node)) {
                    Some(node) if node == name => {
                        format!("start it; if it is lost: ferrozone node replace {node} [NEW]")
                    }
                    Some(node) => format!(
                        "start it; if its node is lost: ferrozone node replace {node} [NEW]; if only \
                         this disk is: {disk}"
                    ),
                    None => format!("start it; if its data is lost: {disk}"),
                }
            } else {
                let promise = "if it stays away, its replicas are replaced on datanodes that have \
                               none of the same container";
                format!("start it; {}", repair_outlook(paused, repair, promise))
            };
            let held = datanode.containers;
            problems.push(warning(
                code,
                format!(
                    "datanode {name} is {word}: silent{since}, {held} {}",
                    plural(held, "container")
                ),
                action,
            ));
        }
        LivenessInfo::Unknown => {
            problems.push(warning(
                ProblemCode::DatanodeUnknown,
                format!("datanode {name} has not spoken to the present leader of scm"),
                "start it, or look at its log",
            ));
        }
    }
}

fn check_disks(
    datanode: &DatanodeInfo,
    paused: &BTreeSet<String>,
    repair: Option<&RepairInfo>,
    disk_full_percent: u64,
    space_advice: &str,
    problems: &mut Vec<Problem>,
) {
    for disk in &datanode.disks {
        let name = format!("disk {} of datanode {}", disk.path, name_of(datanode));
        if disk.is_failed {
            let promise = "its replicas are replaced meanwhile where there is room";
            problems.push(warning(
                ProblemCode::DiskFailed,
                format!("{name} has failed"),
                format!(
                    "replace it and restart the datanode, but keep the old disk while objects \
                     cannot be read; {}",
                    repair_outlook(paused, repair, promise)
                ),
            ));
            continue;
        }

        if disk.figures.is_failing {
            let promise = "its replicas are replaced meanwhile where there is room";
            problems.push(warning(
                ProblemCode::DiskFailing,
                format!("{name} has many read errors: it is still read, but takes no new blocks"),
                format!("replace it; {}", repair_outlook(paused, repair, promise)),
            ));
        } else if datanode.health == Health::Slow && datanode.liveness == LivenessInfo::Live {
            problems.push(warning(
                ProblemCode::DiskSlow,
                format!(
                    "{name} has slowed to {}/s: new blocks avoid it, with fewer replicas if need be",
                    size(disk.figures.rate)
                ),
                "look at the kernel's log and its SMART data; it is used again once it is faster",
            ));
        }

        if is_fuller(disk, disk_full_percent) {
            let mut what = format!("{name} is more than {disk_full_percent}% full");
            let mut action = space_advice.to_owned();
            if let Some(bytes) = disk.unreclaimed_bytes {
                let promise = "there, space comes back only when half of a container is deleted \
                               and the rest fits on the disk once more";
                what += &format!(
                    ". Its file system cannot punch holes, so deleted data still takes {}",
                    size(bytes)
                );
                action += &format!("; {}", unless_paused(paused, REWRITE_WORKER, promise));
            }
            problems.push(warning(ProblemCode::DiskNearlyFull, what, action));
        }

        if disk.scrub.is_overdue && datanode.liveness == LivenessInfo::Live {
            let what = match disk.scrub.completed {
                Some(pass) => format!("{name} was last verified on {}", date(pass.started_ms)),
                None => format!("{name} has never been verified"),
            };
            let action =
                "damage may be unnoticed until its scrub ends: ferrozone admin scrub status";
            problems.push(warning(
                ProblemCode::ScrubOverdue,
                what,
                unless_paused(paused, SCRUB_WORKER, action),
            ));
        } else if disk.scrub.completed.is_some_and(|pass| pass.is_incomplete) {
            problems.push(warning(
                ProblemCode::ScrubOverdue,
                format!("the last scrub of {name} could not verify the disk's index"),
                "free some space if the disk is full, or else check its log for read errors; then \
                 run: ferrozone admin scrub start",
            ));
        }
    }
}

fn check_clock(om: &OmOverview, problems: &mut Vec<Problem>) {
    let action = "set the clock if it is wrong; once it is right: ferrozone admin om confirm-time";
    let clock = om.clock;
    let says = format!("the clock of om's leader says {}", date(clock.now_ms));

    if om.is_clock_held {
        let what = format!(
            "{says}, but the last time known to be right is {}. It has jumped forward, or that \
             node was off for more than an hour: versions whose object lock ended in between \
             cannot be deleted yet, snapshots expire later, and lifecycle rules act later",
            date(clock.judged_ms.unwrap_or(clock.now_ms))
        );
        problems.push(warning(ProblemCode::ClockJumped, what, action));
    }

    // Check whether the clock is behind a time that OM has already seen.
    let (later_ms, effect) = match (clock.floor_ms, clock.retention_ms, clock.seen_ms) {
        (Some(floor_ms), ..) => {
            (floor_ms, "New objects get that date, and default retentions do not begin before it")
        }
        (_, Some(retention_ms), _) => (retention_ms, "Default retentions count from that date"),
        (.., Some(seen_ms)) => (
            seen_ms,
            "New objects are dated by the clock. Those written while it was ahead keep their \
             dates and retentions, so a sync by date may skip them",
        ),
        _ => return,
    };

    let what = format!(
        "{says}, but the time had already reached {}: it was ahead, or is behind now. {effect}",
        date(later_ms)
    );
    problems.push(warning(ProblemCode::ClockBehind, what, action));
}

fn date(time_ms: UnixMs) -> String {
    let time =
        i64::try_from(time_ms).ok().and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
    time.map_or_else(
        || time_ms.to_string(),
        |time| time.strftime("%Y-%m-%d %H:%M:%S UTC").to_string(),
    )
}

fn plural(number: u64, word: &str) -> String {
    if number == 1 { word.to_owned() } else { format!("{word}s") }
}

#[cfg(test)]
pub(crate) mod tests {
    use wire::group::{Member, MemberInfo};
    use wire::operator::ScmOverview;
    use wire::scm::DiskReport;

    use super::*;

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
        let alone = om_group::problems(&status_of(full()));
        assert!(alone[0].action.contains("om-group add") && alone[0].action.contains("close 0"));

        assert!(problems_of([(half(), true), (full(), true)])[0].action.starts_with("close"));
        assert!(problems_of([(half(), false), (full(), true)])[0].action.starts_with("add"));
        assert_eq!(problems_of([(half(), true), (full(), false)]), []);
        assert_eq!(problems_of([(half(), true), (half(), true)]), []);
    }

    #[test]
    fn each_om_group_has_its_own_clock() {
        let held = OmOverview { is_clock_held: true, ..overview(1, None) };
        let [problem] = &problems_of([(overview(1, None), true), (held, true)])[..] else {
            panic!()
        };
        assert_eq!((problem.code, problem.subject.as_str()), (ProblemCode::ClockJumped, "om1"));
        assert!(problem.what.starts_with("om1: the clock of its leader"), "{problem:?}");
    }

    pub(crate) fn overview(keys: u64, delete_grace_ms: Option<u64>) -> OmOverview {
        OmOverview {
            lifecycle_pass_ms: None,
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
        ClusterStatus {
            problems: Vec::new(),
            om_group: None,
            scm_group: None,
            om: Some(om),
            scm: None,
            datanodes: Vec::new(),
            repair: None,
            damage: None,
            summary: String::new(),
            tolerance: None,
            disks: Default::default(),
            disk_set: None,
            racks: Default::default(),
            drives: Default::default(),
            coding: Default::default(),
            targets: Vec::new(),
            om_groups: Vec::new(),
        }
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
            datanode: wire::block::DatanodeAddress { id: Default::default(), address: None },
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

        for (keys, action) in [
            (
                0,
                "1.5 GiB of deleted data come free by themselves within 21 min; or add disks or \
                 datanodes",
            ),
            (
                1,
                "1.5 GiB of deleted data come free by themselves within 21 min; or add disks or \
                 datanodes, or delete objects",
            ),
        ] {
            let om = overview(keys, Some(30 * 60_000));
            let mut status = status_of(om);
            (status.scm, status.datanodes) =
                (Some(scm.clone()), vec![datanode.clone(), with_free_space.clone()]);
            let problems = diagnose(status, &BTreeSet::new(), 10 * 60_000, 90).problems;
            let what =
                "too many datanodes are full (n: 20 MiB left): objects that do not fit are refused";
            assert_eq!(problems[0], critical(ProblemCode::StoreFull, what, action));
        }
    }

    #[test]
    fn a_status_names_a_few_damaged_keys_and_counts_all() {
        let key = |number: u32| KeyRef {
            bucket: Some("b".to_owned()),
            key: Some(format!("{number:04}")),
        };
        let rows = wire::operator::DamagedRows::default();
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
                incarnation: uuid::Uuid::nil(),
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
            protection: wire::group::ProtectionInfo::default(),
            recovery: wire::group::RecoveryInfo::default(),
        };

        let mut problems = Vec::new();
        check_group(&group, false, &mut problems);
        let whats: Vec<&str> = problems.iter().map(|problem| problem.what.as_str()).collect();
        assert_eq!(
            whats,
            [
                "om: 1 of 3 voters does not answer its leader: m3",
                "om: a replica that is to become a voter does not answer its leader: m4",
            ]
        );

        for (member, ending) in [(0, "is full on m1"), (1, "on m1, m2: writes are refused")] {
            group.members[member].is_full = true;
            let what = full_voters(&group, "").unwrap().what;
            assert!(what.ends_with(ending), "{what}");
        }
    }

    #[test]
    fn any_call_without_an_answer_is_a_problem_of_its_service() {
        let late = "no answer within 5 s".to_owned();
        let whats = |calls: &[(&str, Option<&String>)]| -> Vec<String> {
            unresponsive_services(calls).into_iter().map(|problem| problem.what).collect()
        };
        assert_eq!(whats(&[("om", None), ("scm", None), ("scm", None)]), [""; 0]);
        assert_eq!(
            whats(&[("om", None), ("scm", None), ("scm", Some(&late))]),
            ["scm does not answer: no answer within 5 s"]
        );
        let all = [("om", Some(&late)), ("scm", Some(&late)), ("scm", Some(&late))];
        assert_eq!(whats(&all).len(), 2, "one word for each service");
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
            ["2 containers with a replica on a datanode that does not report",]
        );
    }

    #[test]
    fn repair_is_promised_only_as_far_as_it_can_happen() {
        let outlook = |paused: &[&str], single, replicated| {
            let paused = paused.iter().map(ToString::to_string).collect();
            let repair = repair_of(Redundancy { single, replicated, ..Redundancy::default() });
            repair_outlook(&paused, Some(&repair), "it heals")
        };

        assert_eq!(outlook(&[], 0, 3), "it heals");
        assert!(outlook(&["repair"], 0, 3).starts_with("repair is paused"));
        assert!(outlook(&[], 3, 0).starts_with("there is no second replica"));
        assert_eq!(
            outlook(&[], 1, 3),
            "it heals; 1 container with only one replica cannot be repaired"
        );
    }

    #[test]
    fn paused_deletion_is_not_promised() {
        let (om, paused) = (overview(1, None), BTreeSet::from(["deletion".to_owned()]));
        let advice = "deletion is paused: ferrozone admin workers resume deletion";
        assert!(free_space_advice(Some(&om), &paused, 0).starts_with(advice));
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
}
