//! Routes for reconciliation and for opening and confirming a recovery, and the warnings about
//! recoveries and backups.

use admin_api::{ConfirmRestore, OpenStore, Problem, ProblemCode, Reason};
use client::router::Merge;
use futures_util::join;
use wire::clock::{self, UnixMs};
use wire::group::{GroupInfo, ProtectionState};
use wire::ids::OmGroupId;
use wire::om::{OmCall, OmGroupInfo};
use wire::reconcile::{
    self, GetReconciliation, GetRestoreUnconfirmed, OrphanHold, ReconciliationStatus,
    RestoreConfirmed, StartReconciliation,
};
use wire::worker::{BACKUP_WORKER, ListWorkers, NodeWorkers, WorkerStatus};

use crate::api::AdminContext;
use crate::error::{ApiError, ApiResult};
use crate::routes::Route;
use crate::wording::{critical, metadata_of, warning};

/// Milliseconds without a finished turn after which scheduled backups are overdue. A worker that is
/// well finishes one every minute, unless it is making a backup.
const BACKUP_SILENCE_MS: u64 = 3600 * 1000;

/// What to do about a group that missed the confirmation. It may wait for a reason of its own.
const CONFIRM_LATER: &str = "check in `ferrozone status` what it is waiting for. Then confirm it \
    with --confirm --om-group N";

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::new(reconciliation),
        Route::new(AdminContext::om::<StartReconciliation>),
        Route::new(open),
        Route::new(confirm),
    ]
}

/// Makes a call in each OM group. Returns the answers, and the added groups that gave none.
async fn ask_each<C: OmCall>(
    context: &AdminContext,
    call: C,
) -> ApiResult<(Vec<(OmGroupId, C::Reply)>, Vec<OmGroupId>)> {
    let (mut answers, mut silent) = (Vec::new(), Vec::new());
    for (id, outcome) in context.om.ask_all(call).await.map_err(ApiError::om)? {
        match outcome {
            Ok(answer) => answers.push((id, answer)),
            Err(error) if id.is_first() => return Err(ApiError::om(error)),
            Err(_) => silent.push(id),
        }
    }
    Ok((answers, silent))
}

async fn reconciliation(
    context: &AdminContext,
    request: GetReconciliation,
) -> ApiResult<ReconciliationStatus> {
    let (mut answers, silent_groups) = ask_each(context, request).await?;
    let mut whole = ReconciliationStatus { silent_groups, ..answers.remove(0).1 };
    answers.into_iter().for_each(|(_, status)| whole.merge(status));
    Ok(whole)
}

async fn open(context: &AdminContext, request: OpenStore) -> ApiResult<RestoreConfirmed> {
    if let Some(only) = request.om_group {
        context.check_om_group(only).await?;
        let was_awaited = context.om_of(only, reconcile::OpenStore {}).await?;
        return Ok(RestoreConfirmed { was_awaited });
    }
    let (answers, missed) = ask_each(context, reconcile::OpenStore {}).await?;
    let was_closed = answers.iter().any(|(_, was_closed)| *was_closed);
    unless_missed(was_closed, &missed, "open", "repeat this command")
}

/// Confirms SCM first, because it must accept the deletions that OM then hands over. If OM fails,
/// the status keeps warning, and a repeat completes the confirmation.
///
/// SCM is recovered with group 0, and so it is confirmed with it. That does not affect other groups,
/// because SCM gives up no replica of a group that is silent or unconfirmed.
async fn confirm(context: &AdminContext, request: ConfirmRestore) -> ApiResult<RestoreConfirmed> {
    let (mut groups, mut missed) = ask_each(context, GetReconciliation {}).await?;
    context.check_om_group(request.om_group.unwrap_or_default()).await?;
    let is_meant = |id: &OmGroupId| request.om_group.is_none_or(|only| only == *id);
    groups.retain(|(id, _)| is_meant(id));
    missed.retain(is_meant);
    if groups.is_empty() {
        return unless_missed(false, &missed, "unchanged", CONFIRM_LATER);
    }
    check_one_reason(&groups)?;
    if groups.iter().any(|(_, it)| it.hold == Some(OrphanHold::Restore) && it.last_pass.is_none()) {
        let message = "the metadata has not been compared with the disks yet: ferrozone admin \
            reconcile start --wait";
        return Err(ApiError::Conflict(Reason::Refused, message.to_owned()));
    }

    let request = reconcile::ConfirmRestore {};
    let mut was_awaited = is_meant(&OmGroupId::FIRST) && context.scm(request.clone()).await?;
    for (id, _) in groups {
        match context.om_of(id, request.clone()).await {
            Ok(by_om) => was_awaited |= by_om,
            Err(error) if id.is_first() => return Err(error),
            Err(_) => missed.push(id),
        }
    }
    unless_missed(was_awaited, &missed, "confirmed", CONFIRM_LATER)
}

/// Refuses if groups wait for different reasons. The operator may know of only one, and another
/// group may keep its blocks for better metadata.
fn check_one_reason(groups: &[(OmGroupId, ReconciliationStatus)]) -> ApiResult<()> {
    let waiting = Vec::from_iter(groups.iter().filter_map(|(id, it)| {
        let recovered = if it.is_recovered_alone { *id } else { OmGroupId::FIRST };
        let recovery = (it.hold == Some(OrphanHold::Restore))
            .then(|| format!("the recovery of group {recovered}"));
        let reasons = Vec::from_iter(recovery.as_deref().into_iter().chain(doubt_of(it)));
        (!reasons.is_empty()).then(|| (id, reasons.join(", and ")))
    }));
    if waiting.iter().all(|(_, reason)| *reason == waiting[0].1) {
        return Ok(());
    }
    let reasons = waiting.iter().map(|(id, reason)| format!("OM group {id}: {reason}. "));
    let message = format!(
        "nothing was confirmed, because the groups wait for different reasons. {}Confirm each \
         separately: ferrozone recover DIR... --confirm --om-group N",
        String::from_iter(reasons)
    );
    Err(ApiError::Conflict(Reason::Refused, message))
}

/// Returns why a group's metadata may lack something, apart from a recovery.
fn doubt_of(om: &ReconciliationStatus) -> Option<&str> {
    let began_anew = om.hold == Some(OrphanHold::Salvage);
    om.doubt
        .as_deref()
        .or(began_anew.then_some("the metadata was created empty, but older data exists"))
}

/// Fails if some groups were not reached. `state` is what the others are now, and `next` is what to
/// do when the groups are back.
fn unless_missed(
    was_awaited: bool,
    missed: &[OmGroupId],
    state: &str,
    next: &str,
) -> ApiResult<RestoreConfirmed> {
    if missed.is_empty() {
        return Ok(RestoreConfirmed { was_awaited });
    }
    let names = Vec::from_iter(missed.iter().map(|id| format!("OM group {id}"))).join(", ");
    let message = format!(
        "{names} did not respond. All other groups are {state}. Start or recover the nodes that \
         are down, and {next}"
    );
    Err(ApiError::Conflict(Reason::Refused, message))
}

/// Returns the warnings about an unconfirmed restore and about scheduled backups.
pub(crate) async fn problems(context: &AdminContext) -> ApiResult<Vec<Problem>> {
    let (om, scm, nodes) = join!(
        context.om_of(OmGroupId::FIRST, GetReconciliation {}),
        context.scm(GetRestoreUnconfirmed {}),
        context.scm(ListWorkers {})
    );

    let mut problems = era_problems(OmGroupId::FIRST, om?, scm?);
    let now_ms = clock::now_ms();
    let nodes = nodes?;
    problems.extend(no_backup_node(&nodes));
    problems.extend(groups_without_backups(&nodes, &context.om.known()));
    for NodeWorkers { node, workers, .. } in &nodes {
        let backups = workers.iter().filter(|worker| worker.name == BACKUP_WORKER);
        problems.extend(backups.filter_map(|worker| backup_problem(node, worker, now_ms)));
    }
    Ok(problems)
}

/// Returns the problems of an OM group that is closed or unconfirmed.
pub(crate) fn era_problems(
    id: OmGroupId,
    om: ReconciliationStatus,
    is_scm_unconfirmed: bool,
) -> Vec<Problem> {
    let mut problems = Vec::new();
    if om.is_closed {
        let is_alone = om.is_recovered_alone && !id.is_first();
        let only = if is_alone { format!(" --om-group {id}") } else { String::new() };
        problems.push(critical(
            ProblemCode::StoreClosed,
            "The store is closed after a recovery. Only the root user can read objects and change \
             permissions and locks",
            format!(
                "Repeat any revocations of access keys and any object locks that were lost. Then \
                 admit clients: ferrozone recover DIR... --open{only}"
            ),
        ));
    }
    if let Some(doubt) = doubt_of(&om) {
        problems.push(warning(
            ProblemCode::MetadataLost,
            format!("The metadata may be incomplete: {doubt}. Unreferenced data is kept until you confirm it"),
            "If you have newer metadata, stop the store and run: ferrozone recover DIR... --only \
             PATH. Otherwise run: ferrozone recover DIR... --confirm (docs/recovery.md)",
        ));
    }
    if om.hold == Some(OrphanHold::Restore) || is_scm_unconfirmed {
        problems.push(warning(
            ProblemCode::RestoreUnconfirmed,
            "The metadata was recovered, and that is not confirmed. Until it is, no space is \
             freed, no damaged replica is replaced in place, and neither lifecycle rules nor \
             replication run",
            "Start all nodes, because data may count as missing until then. To list the lost \
             objects, run: ferrozone admin damage. Then run: ferrozone recover DIR... \
             --confirm, which deletes the data of the writes that were lost",
        ));
    }

    if !om.affected_buckets.is_empty() {
        problems.push(warning(
            ProblemCode::MetadataLost,
            format!("The recovery has affected buckets: {}", om.affected_buckets.join("; ")),
            "They keep their objects, even after the confirmation. If you have newer metadata, \
             recover from that instead (docs/recovery.md)",
        ));
    }

    for problem in problems.iter_mut().filter(|_| !id.is_first()) {
        problem.what =
            format!("Metadata group {id}: {}", problem.what.replace("The store", "The group"));
    }
    problems
}

/// Returns a problem if only nodes without voters are set up to make scheduled backups.
fn no_backup_node(nodes: &[NodeWorkers]) -> Option<Problem> {
    let workers = nodes.iter().flat_map(|node| &node.workers);
    let mut workers = workers.filter(|worker| worker.name == BACKUP_WORKER).peekable();
    workers.peek()?;
    let has_no_voter = |worker: &WorkerStatus| {
        worker.last_turn_ms.is_some() && worker.backlog.is_none() && worker.last_error.is_none()
    };
    workers.all(has_no_voter).then(|| {
        warning(
            ProblemCode::BackupFailing,
            "No scheduled backups are made, because no node with backup.dir stores metadata"
                .to_owned(),
            "Set backup.dir on all nodes, because the metadata moves between them",
        )
    })
}

/// Returns a problem for each of several OM groups that the scheduled backups leave out.
fn groups_without_backups(nodes: &[NodeWorkers], groups: &[OmGroupInfo]) -> Vec<Problem> {
    let group_of = |node: &NodeWorkers| {
        let added = groups.iter().find(|it| it.record.members.contains_key(&node.node));
        added.map_or(OmGroupId::FIRST, |it| it.id)
    };
    // A worker learns of a group that its node has just got only at its next turn.
    let is_saving = |node: &&NodeWorkers| {
        let mut workers = node.workers.iter().filter(|it| it.name == BACKUP_WORKER);
        workers.any(|it| it.backlog.is_some() || !group_of(node).is_first())
    };
    let saved = Vec::from_iter(nodes.iter().filter(is_saving).map(group_of));

    let left_out = groups.iter().filter(|it| it.record.is_founded && !saved.contains(&it.id));
    let problem = |group: &OmGroupInfo| {
        warning(
            ProblemCode::BackupFailing,
            format!("No scheduled backups of metadata group {} are made", group.id),
            "Set backup.dir on all nodes, because each saves only the group that it holds",
        )
        .about(group.id.name())
    };
    left_out.filter(|_| !saved.is_empty()).map(problem).collect()
}

/// Returns the problems with the stamps and the automatic backups of a group. Those of a sole voter's
/// own backup are reported as its protection.
pub(crate) fn group_problems(group: &GroupInfo) -> Vec<Problem> {
    let (name, recovery) = (metadata_of(&group.group), &group.recovery);
    let mut problems = Vec::new();
    if !recovery.conflicts.is_empty() {
        problems.push(critical(
            ProblemCode::MetadataRolledBack,
            format!(
                "The {name} lacks changes that {} knows of, so the store has stopped",
                recovery.conflicts.join(", ")
            ),
            "Start all nodes with their newest disks. Remove any disk that comes from a copy of \
             this store. If the newest metadata is lost, stop a node that stores metadata and run \
             there: ferrozone recover --config FILE (docs/recovery.md)",
        ));
    }

    for backup in recovery.backups.iter().filter(|it| it.state != group.protection.state) {
        let why = match backup.state {
            ProtectionState::NoSpace => "its disk is nearly full",
            ProtectionState::Failed => "its last snapshot has failed",
            _ => continue,
        };
        problems.push(warning(
            ProblemCode::BackupFailing,
            format!("The automatic backup of the {name} on {} cannot be used: {why}", backup.disk),
            "Free space on that disk, and check the log of its node",
        ));
    }
    problems
}

fn backup_problem(node: &str, worker: &WorkerStatus, now_ms: UnixMs) -> Option<Problem> {
    if let Some(error) = &worker.last_error {
        return Some(warning(
            ProblemCode::BackupFailing,
            format!("Scheduled backups of node {node} are failing: {error}"),
            "Check its backup.dir and the free space there. It retries within minutes. To make \
             a backup now, run: ferrozone admin backup FILE",
        ));
    }

    let is_silent = worker.last_turn_ms.is_some_and(|then_ms| now_ms > then_ms + BACKUP_SILENCE_MS);
    (is_silent || worker.backlog > Some(0)).then(|| {
        warning(
            ProblemCode::BackupOverdue,
            format!("A scheduled backup of node {node} is overdue"),
            "Check that backups are not paused and that backup.dir does not hang. To make a backup \
             now, run: ferrozone admin backup FILE",
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_are_confirmed_together_only_for_the_same_reason() {
        let check = |holds: [Option<OrphanHold>; 2]| {
            let status = |hold| {
                let doubt = (hold == Some(OrphanHold::Doubt)).then(|| "a voter differed".into());
                ReconciliationStatus { hold, doubt, ..Default::default() }
            };
            check_one_reason(&Vec::from_iter((0..).map(OmGroupId).zip(holds.map(status))))
        };
        for hold in [OrphanHold::Restore, OrphanHold::Salvage, OrphanHold::Doubt].map(Some) {
            assert_eq!((check([hold, hold]), check([None, hold])), (Ok(()), Ok(())));
        }
        assert!(check([OrphanHold::Restore, OrphanHold::Salvage].map(Some)).is_err());
        let error = check([OrphanHold::Restore, OrphanHold::Doubt].map(Some)).unwrap_err();
        assert!(error.to_string().contains("OM group 1: a voter differed"), "{error}");
    }

    #[test]
    fn separate_recoveries_are_not_confirmed_together() {
        let status = |is_recovered_alone| ReconciliationStatus {
            hold: Some(OrphanHold::Restore),
            is_recovered_alone,
            ..Default::default()
        };
        let check = |groups: [(u8, bool); 2]| {
            check_one_reason(&groups.map(|(id, is_alone)| (OmGroupId(id), status(is_alone))))
        };
        assert_eq!(check([(1, false), (2, false)]), Ok(()));
        assert!(check([(0, false), (1, true)]).is_err());
        let error = check([(1, true), (2, true)]).unwrap_err().to_string();
        assert!(error.contains("OM group 2: the recovery of group 2"), "{error}");
    }

    #[test]
    fn a_backup_is_overdue_if_it_is_held_back_or_its_worker_hangs() {
        let well = WorkerStatus { last_turn_ms: Some(5), backlog: Some(0), ..Default::default() };
        let what = |worker: &WorkerStatus, now_ms| {
            backup_problem("n1", worker, now_ms).map(|problem| problem.what)
        };
        let overdue = Some("A scheduled backup of node n1 is overdue".to_owned());

        assert_eq!(what(&well, BACKUP_SILENCE_MS), None);
        assert_eq!(what(&well, 2 * BACKUP_SILENCE_MS), overdue);
        assert_eq!(what(&WorkerStatus { backlog: Some(1), ..well }, 5), overdue);
    }
}
