//! Routes for reconciliation and for the confirmation of a restore, and the warnings about restores
//! and scheduled backups.

use admin_api::{Problem, ProblemCode};
use futures_util::join;
use wire::clock::{self, UnixMs};
use wire::reconcile::{
    ConfirmRestore, GetReconciliation, GetRestoreUnconfirmed, OrphanHold, RestoreConfirmed,
    StartReconciliation,
};
use wire::worker::{BACKUP_WORKER, ListWorkers, NodeWorkers, WorkerStatus};

use crate::api::AdminContext;
use crate::error::ApiResult;
use crate::routes::Route;
use crate::wording::warning;

/// Milliseconds without a finished turn after which scheduled backups are overdue. A worker that is
/// well finishes one every minute, unless it is making a backup.
const BACKUP_SILENCE_MS: u64 = 3600 * 1000;

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::new(AdminContext::om::<GetReconciliation>),
        Route::new(AdminContext::om::<StartReconciliation>),
        Route::new(confirm),
    ]
}

/// Confirms SCM first, because it must accept the deletions that OM then hands over. If OM fails,
/// the status keeps warning, and a repeat completes the confirmation.
async fn confirm(context: &AdminContext, request: ConfirmRestore) -> ApiResult<RestoreConfirmed> {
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
    let hold = om?.hold;
    if hold == Some(OrphanHold::Salvage) {
        problems.push(warning(
            ProblemCode::MetadataLost,
            "metadata was lost: it was salvaged, or it began anew beside older data. Until that is \
             confirmed, data that no key owns is kept, and no scheduled backups are made",
            "if you have the lost metadata or a backup of it, restore that. Otherwise run \
             ferrozone admin confirm-restore, which deletes the data that no key owns",
        ));
    }
    if hold == Some(OrphanHold::Restore) || scm? {
        problems.push(warning(
            ProblemCode::RestoreUnconfirmed,
            "the metadata was restored from a backup, and the restore is not confirmed. Until it \
             is, no space is freed, no replica is copied or dropped, and neither lifecycle rules \
             nor scheduled backups run",
            "start all datanodes, also those that were added after the backup, because containers \
             may count as missing until then. Check that this was the newest backup, and see which \
             keys are lost: ferrozone admin reconcile start --wait, then ferrozone admin damage. \
             Then run ferrozone admin confirm-restore, which deletes the data of all objects that \
             were written after the backup",
        ));
    }

    let now_ms = clock::now_ms();
    for NodeWorkers { node, workers, .. } in &nodes? {
        let backups = workers.iter().filter(|worker| worker.name == BACKUP_WORKER);
        problems.extend(backups.filter_map(|worker| backup_problem(node, worker, now_ms)));
    }
    Ok(problems)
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
            "they wait while they are paused, while a restore is unconfirmed and while backup.dir \
             hangs: ferrozone admin workers list. To make a backup now: ferrozone admin backup \
             FILE",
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
