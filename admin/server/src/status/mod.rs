//! The status of the cluster: its problems, fault tolerance and capacity.
//!
//! All services are queried concurrently with a timeout, because the status is needed most when the
//! cluster is broken. `tolerance` and `space` compute how many failures the cluster survives and
//! its usable capacity. `disks`, `data`, `metadata`, `om_groups`, `protection`, `recovery`,
//! `nodes`, `hardware`, `certificates` and `delivery` check the responses, and `causes` groups their
//! reports by root cause. `maintenance` decides from the result whether a node may be stopped.
//!
//! Invariants:
//! * The same responses give the same problems in the same order.
//! * The cluster is reported as healthy only if datanodes have confirmed all replicas of every
//!   container.
//! * Messages about root causes use the operator's terms (nodes, disks, objects), and not OM, SCM
//!   or containers.

mod causes;
mod certificates;
mod data;
mod delivery;
mod disks;
mod hardware;
mod maintenance;
mod metadata;
mod nodes;
mod om_groups;
mod outlook;
mod probes;
mod protection;
mod provisioning;
mod recovery;
mod space;
mod tolerance;
mod wording;

use std::collections::BTreeSet;

use admin_api::{ClusterStatus, Damage, GetStatus, OmGroupStatus, Problem, ProblemCode, Service};
use futures_util::future::{join, join_all};
use futures_util::join;
use rpc::router::Merge;
use wire::clock::{self, UnixMs};
use wire::cluster::group::GroupInfo;
use wire::cluster::node::{ListNodes, NodeInfo};
use wire::cluster::upgrade::{ListProcesses, ProcessInfo};
use wire::cluster::worker::{LIFECYCLE_WORKER, ListPausedWorkers, ListWorkers, NodeWorkers};
use wire::ids::OmGroupId;
use wire::om::operator::{GetLifecyclePaused, GetOmOverview, OmOverview};
use wire::om::{ListTargets, OmGroupInfo, TargetInfo};
use wire::scm::operator::{
    CodingInfo, DatanodeInfo, GetRepair, GetScmOverview, ListDatanodes, RepairInfo, ScmOverview,
};
use wire::storage::block::Replication;
use wire::storage::erasure::GetCoding;
use wire::storage::reconcile::GetReconciliation;

use self::data::KEYS_NAMED_MAX;
pub(crate) use self::disks::{is_expected_offline, is_fuller, name_of};
pub use self::maintenance::StopCheck;
use crate::context::{AdminContext, with_timeout};
use crate::endpoints::buckets::target::add_last_alerts;
use crate::endpoints::metadata::{group, om_group};
use crate::endpoints::storage::{damage, scm};
use crate::error::{ApiError, ApiResult};
use crate::route::Route;
use crate::status::wording::{critical, metadata_of, warning};

const RETRY_ADVICE: &str = "Try again. If it fails again, check the logs of the nodes";

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::new(get),
        Route::new(get_coding),
        Route::new(maintenance::of_node),
        Route::new(maintenance::of_disk),
    ]
}

impl AdminContext {
    /// Returns a summary of fault tolerance and usable space, or an empty string if they are
    /// unknown.
    pub async fn summary(&self) -> String {
        let status = get(self, GetStatus {}).await;
        status.map(|status| status.summary).unwrap_or_default()
    }

    /// Returns the problems of the store, the worst first.
    pub async fn problems(&self) -> Result<Vec<Problem>, ApiError> {
        Ok(get(self, GetStatus {}).await?.problems)
    }
}

/// A response, or why there is none.
type Response<T> = Result<T, String>;

/// The responses of OM. Unless a field says otherwise, they are those of group 0.
struct OmResponses {
    group: Response<GroupInfo>,
    overview: Response<OmOverview>,
    targets: Response<Vec<TargetInfo>>,
    /// The record of group 0, and the responses of all other groups.
    further: Response<(OmGroupInfo, Vec<SecondaryGroup>)>,
    is_lifecycle_paused: Response<bool>,
}

impl OmResponses {
    async fn gather(context: &AdminContext) -> Self {
        let (group, overview, mut targets, further, is_lifecycle_paused) = join!(
            with_timeout(group::info(context, Service::OM)),
            with_timeout(context.om_of(OmGroupId::FIRST, GetOmOverview {})),
            with_timeout(context.om_of(OmGroupId::FIRST, ListTargets {})),
            query_secondary_groups(context),
            with_timeout(context.om(GetLifecyclePaused {})),
        );
        if let Ok(targets) = &mut targets {
            add_last_alerts(context, targets).await;
        }
        Self { group, overview, targets, further, is_lifecycle_paused }
    }

    /// Returns the first error of the calls without which the status is incomplete.
    fn error(&self) -> Option<&String> {
        (self.group.as_ref().err())
            .or(self.overview.as_ref().err())
            .or(self.targets.as_ref().err())
            .or(self.further.as_ref().err())
    }

    fn are_groups_up(&self) -> bool {
        self.further.iter().flat_map(|(_, further)| further).all(|it| it.status.error.is_none())
    }
}

struct ScmResponses {
    group: Response<GroupInfo>,
    overview: Response<ScmOverview>,
    nodes: Response<Vec<NodeInfo>>,
    datanodes: Response<Vec<DatanodeInfo>>,
    processes: Response<Vec<ProcessInfo>>,
    workers: Response<Vec<NodeWorkers>>,
    repair: Response<RepairInfo>,
    coding: Response<CodingInfo>,
    paused: Response<BTreeSet<String>>,
}

impl ScmResponses {
    async fn gather(context: &AdminContext) -> Self {
        let (group, overview, nodes, datanodes, processes, workers, repair, coding, paused) = join!(
            with_timeout(group::info(context, Service::Scm)),
            with_timeout(context.scm(GetScmOverview {})),
            with_timeout(context.scm(ListNodes {})),
            with_timeout(context.scm(ListDatanodes {})),
            with_timeout(context.scm(ListProcesses {})),
            with_timeout(context.scm(ListWorkers {})),
            with_timeout(scm::get_repair(context, GetRepair {})),
            with_timeout(context.scm(GetCoding {})),
            with_timeout(context.scm(ListPausedWorkers {})),
        );
        Self { group, overview, nodes, datanodes, processes, workers, repair, coding, paused }
    }

    /// Returns the first error of the calls without which the status is incomplete.
    fn error(&self) -> Option<&String> {
        (self.group.as_ref().err())
            .or(self.overview.as_ref().err())
            .or(self.nodes.as_ref().err())
            .or(self.datanodes.as_ref().err())
            .or(self.processes.as_ref().err())
            .or(self.workers.as_ref().err())
            .or(self.repair.as_ref().err())
    }
}

pub(crate) async fn get(context: &AdminContext, _: GetStatus) -> ApiResult<ClusterStatus> {
    let (om, scm, damage, restore, upgrade, provisioned, minio_bytes) = join!(
        OmResponses::gather(context),
        ScmResponses::gather(context),
        with_timeout(damage::find(context, KEYS_NAMED_MAX)),
        with_timeout(recovery::problems(context)),
        with_timeout(nodes::upgrade_problem(context)),
        with_timeout(provisioning::problems(context)),
        context.minio_bytes(),
    );

    // If a service is down, the other checks fail for that reason.
    let errors = [("om", om.error()), ("scm", scm.error())].into_iter();
    let mut problems = Vec::from_iter(errors.filter_map(|(name, it)| Some(silent(name, it?))));
    if problems.is_empty() {
        let failed = [
            (ProblemCode::CheckFailed, "The search for damage", damage.as_ref().err()),
            (ProblemCode::CheckFailed, "The check of restores and backups", restore.as_ref().err()),
            (
                ProblemCode::CheckFailed,
                "The check of the upgrade",
                upgrade.as_ref().err().filter(|_| om.are_groups_up()),
            ),
            (ProblemCode::CheckFailed, "The check of provisioning", provisioned.as_ref().err()),
            (ProblemCode::CheckFailed, "The check of erasure coding", scm.coding.as_ref().err()),
            (ProblemCode::PauseUnknown, "The check for paused jobs", scm.paused.as_ref().err()),
            (
                ProblemCode::PauseUnknown,
                "The check of lifecycle rules",
                om.is_lifecycle_paused.as_ref().err(),
            ),
        ];
        problems.extend(failed.into_iter().filter_map(|(code, check, error)| {
            Some(warning(code, format!("{check} failed: {}", error?), RETRY_ADVICE))
        }));
    }
    problems.extend(restore.unwrap_or_default());
    problems.extend(upgrade.unwrap_or_default());
    problems.extend(provisioned.unwrap_or_default());

    let paused = scm.paused.clone().unwrap_or_default();
    let (status, pinned) = assemble(context, om, scm, damage.ok(), problems);
    let mut status = diagnose(status, &paused, clock::now_ms(), context.disk_full_percent);
    status.minio_bytes = minio_bytes;
    let of_pinned = status.problems.iter_mut().filter(|it| pinned.contains(&it.subject.as_str()));
    of_pinned.for_each(metadata::advise_moving);

    let probes = probes::call_suspects(context, &status).await;
    causes::group(&mut status, &probes, &paused);
    Ok(status)
}

/// Returns the erasure code and the stored data as the status has them, because SCM alone knows
/// neither the metadata's fault tolerance nor the size of the objects.
async fn get_coding(context: &AdminContext, request: GetCoding) -> ApiResult<CodingInfo> {
    let mut status = get(context, GetStatus {}).await?;
    if let Some(coding) = status.coding {
        return Ok(coding);
    }

    // The status does not wait long for SCM, and does not keep its error.
    status.coding = Some(context.scm(request).await?);
    tolerance::conclude(&mut status);
    Ok(status.coding.unwrap_or_default())
}

/// Builds a status from the responses, with the problems that the reports of processes and workers
/// show. Also returns the names of the OM groups whose nodes an operator has chosen.
fn assemble(
    context: &AdminContext,
    om: OmResponses,
    scm: ScmResponses,
    damage: Option<Damage>,
    mut problems: Vec<Problem>,
) -> (ClusterStatus, Vec<&'static str>) {
    let (nodes, processes) = (scm.nodes.unwrap_or_default(), scm.processes.unwrap_or_default());
    problems.extend(nodes::duplicates(&nodes));
    problems.extend(nodes::key_rotation_problem(&processes));
    problems.extend(processes.iter().filter_map(protection::needs_ssd));
    let now_ms = clock::now_ms();
    problems.extend(processes.iter().flat_map(|process| certificates::problems(process, now_ms)));

    let datanodes = scm.datanodes.unwrap_or_default();
    let shared_hardware = hardware::find(&nodes, &datanodes, &processes);

    let in_racks = processes.iter().filter(|process| !process.hardware.rack.is_empty());
    let racks = in_racks.filter_map(|process| {
        Some((process.address.as_ref()?.to_string(), process.hardware.rack.clone()))
    });
    let fingerprint = context.key_issuer.get().and_then(|issuer| issuer.fingerprint());
    let mut status = ClusterStatus {
        problems,
        om_group: om.group.ok(),
        scm_group: scm.group.ok(),
        om: om.overview.ok().filter(|_| om.further.is_ok()),
        scm: scm.overview.ok(),
        nodes,
        datanodes,
        shared_hardware,
        repair: scm.repair.ok(),
        damage,
        racks: racks.collect(),
        drives: processes.iter().flat_map(|process| process.hardware.drives.clone()).collect(),
        disk_set: context.all_disk_sets(processes),
        coding: scm.coding.ok(),
        targets: om.targets.unwrap_or_default(),
        fingerprint: fingerprint.map(|it| it.to_string()),
        ..ClusterStatus::default()
    };

    let mut pinned = Vec::new();
    if let Ok((first, further)) = om.further {
        pinned.extend((!first.record.nodes.is_empty()).then_some(first.id.name()));
        pinned.extend(further.iter().map(|group| group.status.id.name()));
        add_further_groups(&mut status, first, further);
    }

    let workers = scm.workers.unwrap_or_default();
    let mut problems = protection::problems(status.raft_groups(), &workers);
    problems.extend(delivery::access_log_problems(&workers));
    problems.extend(delivery::vault_problems(&workers));
    problems.extend(delivery::target_problems(&status.targets));
    problems.extend(status.targets.iter().filter_map(delivery::alert_problem));
    problems.extend(certificates::reload_problems(&workers));
    problems.extend(scm.paused.iter().flatten().map(|name| paused_worker(name)));
    if om.is_lifecycle_paused == Ok(true) {
        problems.push(paused_worker(LIFECYCLE_WORKER));
    }
    status.problems.extend(problems);
    (status, pinned)
}

/// The responses of an OM group other than group 0.
struct SecondaryGroup {
    status: OmGroupStatus,
    targets: Vec<TargetInfo>,
    problems: Vec<Problem>,
}

/// Returns the record of group 0, and the responses of the other OM groups.
async fn query_secondary_groups(
    context: &AdminContext,
) -> Result<(OmGroupInfo, Vec<SecondaryGroup>), String> {
    let mut groups = with_timeout(context.om_groups()).await?.into_iter();
    let first = groups.next().ok_or("it names no group")?;
    Ok((first, join_all(groups.map(|info| query_secondary_group(context, info))).await))
}

async fn query_secondary_group(context: &AdminContext, info: OmGroupInfo) -> SecondaryGroup {
    let (id, is_founded) = (info.id, info.record.is_founded);
    let details = with_timeout(async {
        if !is_founded {
            return Ok(Default::default());
        }
        let era = context.om_of(id, GetReconciliation {}).await?;
        Ok((context.om_of(id, ListTargets {}).await?, recovery::era_problems(id, era, false)))
    });

    let (mut status, details) = join(om_group::query_group(context, info), details).await;
    status.error = status.error.or_else(|| details.as_ref().err().cloned());
    let (targets, problems) = details.unwrap_or_default();
    SecondaryGroup { status, targets, problems }
}

/// Adds the other OM groups to a status of group 0.
fn add_further_groups(
    status: &mut ClusterStatus,
    first: OmGroupInfo,
    further: Vec<SecondaryGroup>,
) {
    if !further.is_empty() {
        status.om_groups.push(om_group::describe(
            first,
            status.om_group.clone(),
            status.om.clone(),
        ));
    }

    // The other groups inherit the recovery state of group 0, which is reported only once. But each
    // reports its own signs of stale metadata and its own affected buckets.
    let codes = status.problems.iter().map(|problem| problem.code);
    let of_first = Vec::from_iter(codes.filter(|code| *code != ProblemCode::MetadataLost));
    for SecondaryGroup { status: group, targets, problems } in further {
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
            let what = format!("The search for damage failed in the {}", metadata_of(name));
            status.problems.push(warning(ProblemCode::CheckFailed, what, RETRY_ADVICE).about(name));
        }
        status.om_groups.push(group);
    }
}

/// Reports that OM or SCM does not respond. It appears only as a consequence of a lost quorum.
fn silent(service: &str, error: &str) -> Problem {
    let what = format!("{service} is not responding: {error}");
    critical(ProblemCode::ServiceSilent, what, "Check the logs of its nodes").about(service)
}

fn paused_worker(name: &str) -> Problem {
    warning(
        ProblemCode::WorkerPaused,
        format!("The background job {name} is paused"),
        format!("To resume it, run: ferrozone admin workers resume {name}"),
    )
    .about(name)
}

/// Adds the fault tolerance, and the problems that the responses show. They are not grouped yet.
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
    if let (Some(found), Some(repair)) = (&mut status.damage, &status.repair) {
        damage::add_unchecked(found, repair, &status.datanodes);
    }
    tolerance::conclude(&mut status);

    let space_advice = &disks::free_space_advice(status.om.as_ref(), paused, now_ms);
    let mut problems = om_groups::problems(&status);
    for group in status.raft_groups() {
        let mut found = metadata::member_problems(group, tolerance::is_lone_server(&status));
        found.extend(tolerance::voter_problem(&status, group));
        found.extend(recovery::group_problems(group));
        found.extend(metadata::full_voters(group, space_advice));
        problems.extend(found.into_iter().map(|problem| problem.about(&group.group)));
    }

    let checks = disks::DiskChecks { paused, full_percent: disk_full_percent, space_advice };
    problems.extend(tolerance::disk_problems(&status));
    problems.extend(hardware::problems(&status));
    problems.extend(checks.run(&status));
    problems.iter_mut().for_each(|problem| disks::name_drive(problem, &status));
    problems.extend(disks::write_problems(&status, space_advice));

    if let Some(repair) = &status.repair {
        let names_keys = status.damage.as_ref().is_some_and(Damage::names_keys);
        problems.extend(data::container_problems(repair, names_keys, paused));
    }
    if let Some(damage) = &status.damage {
        problems.extend(data::object_problems(damage, paused, status.repair.as_ref()));
        problems.extend(data::row_problems(damage));
    }
    problems.extend(metadata::job_problems(&status, paused, now_ms));

    // The sort is stable, so problems of the same severity stay in the order above.
    status.problems.extend(problems);
    status.problems.sort_by_key(|problem| problem.severity);

    // The status lists only the first damaged keys and rows.
    if let Some(damage) = &mut status.damage {
        damage.has_more_keys |= damage.unreadable_keys.len() > KEYS_NAMED_MAX;
        damage.unreadable_keys.truncate(KEYS_NAMED_MAX);
        damage.undecryptable.truncate(KEYS_NAMED_MAX);
        damage.rows.rows.truncate(KEYS_NAMED_MAX);
    }
    status
}

#[cfg(test)]
pub(crate) mod tests;
