//! Routes for reconciliation and for opening and confirming a recovery, and the warnings about
//! recoveries and backups.

use admin_api::{Problem, ProblemCode, Reason};
use futures_util::join;
use wire::clock::{self, UnixMs};
use wire::group::{GroupInfo, ProtectionState};
use wire::reconcile::{
    ConfirmRestore, GetReconciliation, GetRestoreUnconfirmed, OpenStore, OrphanHold,
    RestoreConfirmed, StartReconciliation,
};
use wire::worker::{BACKUP_WORKER, ListWorkers, NodeWorkers, WorkerStatus};

use crate::api::AdminContext;
use crate::error::{ApiError, ApiResult};
use crate::routes::Route;
use crate::wording::{critical, warning};

/// Milliseconds without a finished turn after which scheduled backups are overdue. A worker that is
/// well finishes one every minute, unless it is making a backup.
const BACKUP_SILENCE_MS: u64 = 3600 * 1000;

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::new(AdminContext::om::<GetReconciliation>),
        Route::new(AdminContext::om::<StartReconciliation>),
        Route::new(open),
        Route::new(confirm),
    ]
}

async fn open(context: &AdminContext, request: OpenStore) -> ApiResult<RestoreConfirmed> {
    Ok(RestoreConfirmed { was_awaited: context.om(request).await? })
}

/// Confirms SCM first, because it must accept the deletions that OM then hands over. If OM fails,
/// the status keeps warning, and a repeat completes the confirmation.
async fn confirm(context: &AdminContext, request: ConfirmRestore) -> ApiResult<RestoreConfirmed> {
    let status = context.om(GetReconciliation {}).await?;
    if status.hold == Some(OrphanHold::Restore) && status.last_pass.is_none() {
        let message = "the metadata was not compared with the datanodes yet: ferrozone admin \
                       reconcile start --wait";
        return Err(ApiError::Conflict(Reason::Refused, message.to_owned()));
    }

    let by_scm = context.scm(request.clone()).await?;
    let by_om = context.om(request).await?;
    Ok(RestoreConfirmed { was_awaited: by_scm || by_om })
}

/// Returns the warnings about an unconfirmed restore and about scheduled backups.
pub(crate) async fn problems(context: &AdminContext) -> ApiResult<Vec<Problem>> {
    let (om, scm, nodes) = join!(
        context.om(GetReconciliation {}),
        context.scm(GetRestoreUnconfirmed {}),
        context.scm(ListWorkers {})
    );

    let mut problems = Vec::new();
    let om = om?;
    if om.is_closed {
        problems.push(critical(
            ProblemCode::StoreClosed,
            "the store is closed after a recovery. Only the root user can read, and change access \
             and locks",
            "repeat the revocations of access keys and the object locks that were lost. Then admit \
             clients: ferrozone recover DIR... --open",
        ));
    }
    let began_anew = "the metadata began anew beside older data".to_owned();
    if let Some(doubt) = om.doubt.or((om.hold == Some(OrphanHold::Salvage)).then_some(began_anew)) {
        problems.push(warning(
            ProblemCode::MetadataLost,
            format!("{doubt}. Until the present metadata is confirmed, data that it does not know is kept"),
            "if you have better metadata, stop the store and run ferrozone recover DIR... --only \
             PATH. Otherwise run ferrozone recover DIR... --confirm (docs/recovery.md)",
        ));
    }
    if om.hold == Some(OrphanHold::Restore) || scm? {
        problems.push(warning(
            ProblemCode::RestoreUnconfirmed,
            "the metadata was recovered, and that is not confirmed. Until it is, no space is freed, \
             no damaged replica is replaced in place, and neither lifecycle rules nor replication run",
            "start all datanodes, because containers may count as missing until then. See which \
             objects are lost: ferrozone admin damage. Then run ferrozone recover DIR... \
             --confirm, which deletes the data of the writes that were lost",
        ));
    }

    let now_ms = clock::now_ms();
    let nodes = nodes?;
    problems.extend(no_backup_node(&nodes));
    for NodeWorkers { node, workers, .. } in &nodes {
        let backups = workers.iter().filter(|worker| worker.name == BACKUP_WORKER);
        problems.extend(backups.filter_map(|worker| backup_problem(node, worker, now_ms)));
    }
    Ok(problems)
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
            "no scheduled backups are made, because no node with backup.dir has the metadata"
                .to_owned(),
            "set backup.dir on all nodes, because the metadata moves between them",
        )
    })
}

/// Returns the problems with the stamps and the automatic backups of a group. Those of a sole voter's
/// own backup are reported as its protection.
pub(crate) fn group_problems(group: &GroupInfo) -> Vec<Problem> {
    let (name, recovery) = (&group.group, &group.recovery);
    let mut problems = Vec::new();
    if !recovery.conflicts.is_empty() {
        problems.push(critical(
            ProblemCode::MetadataRolledBack,
            format!(
                "{name} lacks changes that {} knows of, so it has stopped",
                recovery.conflicts.join(", ")
            ),
            "start all meta nodes with their newest disks. Take out a disk that comes from a copy \
             of this store. If the newest metadata is lost, stop a meta node and run there: \
             ferrozone recover --config FILE (docs/recovery.md)",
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
            format!("the automatic backup of {name} on {} cannot be used: {why}", backup.disk),
            "free space on that disk, and look at the log of its node",
        ));
    }
    problems
}

fn backup_problem(node: &str, worker: &WorkerStatus, now_ms: UnixMs) -> Option<Problem> {
    if let Some(error) = &worker.last_error {
        return Some(warning(
            ProblemCode::BackupFailing,
            format!("scheduled backups of node {node} fail: {error}"),
            "check its backup.dir and the free space there; it tries again within minutes. To make \
             a backup now: ferrozone admin backup FILE",
        ));
    }

    let is_silent = worker.last_turn_ms.is_some_and(|then_ms| now_ms > then_ms + BACKUP_SILENCE_MS);
    (is_silent || worker.backlog > Some(0)).then(|| {
        warning(
            ProblemCode::BackupOverdue,
            format!("a scheduled backup of node {node} is overdue"),
            "they wait while they are paused and while backup.dir hangs: ferrozone admin workers \
             list. To make a backup now: ferrozone admin backup FILE",
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_is_overdue_if_it_is_held_back_or_its_worker_hangs() {
        let well = WorkerStatus { last_turn_ms: Some(5), backlog: Some(0), ..Default::default() };
        let what = |worker: &WorkerStatus, now_ms| {
            backup_problem("n1", worker, now_ms).map(|problem| problem.what)
        };
        let overdue = Some("a scheduled backup of node n1 is overdue".to_owned());

        assert_eq!(what(&well, BACKUP_SILENCE_MS), None);
        assert_eq!(what(&well, 2 * BACKUP_SILENCE_MS), overdue);
        assert_eq!(what(&WorkerStatus { backlog: Some(1), ..well }, 5), overdue);
    }
}
