//! The leader's behavior after SCM's metadata was restored from a backup.
//!
//! The datanodes may hold replicas that were created after the backup. The leader *adopts* them: it
//! adds them to its rows (see `state::restore`). Until an operator confirms the restore, it
//! deletes, converts and rebalances nothing, but it still replaces missing replicas. This module
//! also handles the case in which only one OM group was recovered (see `state::om_era`).
//!
//! Invariant: a replica is adopted before the rest of SCM sees the datanode's report of it.
//! Otherwise it could be mistaken for a leftover and deleted.

use consensus::{GroupService, Priority};
use store::{Rows, StoreError};
use wire::cluster::recovery::{GroupReply, GroupRequest, LogOutline, OmEra};
use wire::ids::DatanodeId;
use wire::scm::{DatanodeAction, DatanodeCommand, ReplicaCondition, ReplicaReport};
use wire::status::Failure;

use super::Scm;
use super::leader::ScmLeader;
use crate::command::{AdoptReplicas, Command, FoundReplica};
use crate::error::store_failure;
use crate::schema::container;
use crate::state::{is_unconfirmed, last_restore, om_era, policy};

/// Maximum number of replicas in a command. Each takes a few rows.
const COMMAND_REPLICAS_MAX: usize = 64;

/// Returns whether a logged command is not an operator's. A recovery can discard the others,
/// because it rebuilds what they record from the datanodes.
fn is_routine(command: &[u8]) -> bool {
    Command::decode(command).is_ok_and(|command| {
        !matches!(
            command,
            Command::SetDatanode(_)
                | Command::ForgetDatanode(_)
                | Command::RemoveNode(_)
                | Command::PauseWorker(_)
                | Command::ConfirmRestore
                | Command::SetFailureDomain(_)
                | Command::SetCoding(_)
        )
    })
}

impl Scm {
    /// Summarizes this replica's history. See [`consensus::Group::outline`].
    pub async fn outline(&self) -> Option<LogOutline> {
        self.group.outline(is_routine).await
    }

    /// Serves a node's request about rollback detection watermarks or backups. The erasure code
    /// determines how many are needed.
    pub(crate) async fn serve_group(
        &self,
        mut request: GroupRequest,
    ) -> Result<GroupReply, Failure> {
        if let GroupRequest::VerifyWatermarks(shown) = &mut request {
            let code = policy(&self.view()?).ok().and_then(|it| it.code);
            shown.parity = code.map_or(0, |code| code.parity().into());
        }
        self.group.serve(request).await
    }

    /// Waits until calls of this era may be served. Fails if its OM group has started a later era.
    pub(crate) async fn enter_era(&self, leader: &ScmLeader, era: OmEra) -> Result<(), Failure> {
        if era.group.is_first() {
            return Ok(());
        }
        loop {
            let step = om_era::next_step(&*self.read().await?, era).map_err(store_failure)?;
            let Some(step) = step else { return self.check_era(era) };

            if leader.replication.lock().activity.read_backs.begin_era(era) {
                tracing::info!(group = %era.group, "cancelling a recovered OM group's deletions");
            }
            self.propose(Command::BeginOmEra(step), Priority::Freeing).await?;
        }
    }

    fn check_era(&self, era: OmEra) -> Result<(), Failure> {
        let latest = om_era::latest(&self.view()?, era.group).map_err(store_failure)?;
        if era.floor < latest.floor { Err(era.ended()) } else { Ok(()) }
    }

    /// Logs the reported replicas that are newer than the restored rows.
    pub(crate) async fn adopt(
        &self,
        datanode: DatanodeId,
        reports: &[ReplicaReport],
    ) -> Result<(), Failure> {
        if reports.is_empty() {
            return Ok(());
        }
        let found = to_adopt(&self.view()?, datanode, reports).map_err(store_failure)?;

        for replicas in found.chunks(COMMAND_REPLICAS_MAX) {
            let (replicas, now_ms) = (replicas.to_vec(), self.clock().now_ms());
            let command = Command::AdoptReplicas(AdoptReplicas { datanode, replicas, now_ms });
            self.propose(command, Priority::Freeing).await?;
        }
        if !found.is_empty() {
            tracing::info!(%datanode, replicas = found.len(), "adopted replicas after a restore");
        }
        Ok(())
    }

    /// Whether a restore waits for its confirmation, by this replica's newest rows.
    pub(crate) fn is_restore_unconfirmed(&self) -> Result<bool, Failure> {
        is_unconfirmed(&self.view()?).map_err(store_failure)
    }

    /// Like [`Self::is_restore_unconfirmed`], from a linearizable view.
    pub(crate) async fn get_restore_unconfirmed(&self) -> Result<bool, Failure> {
        is_unconfirmed(&*self.read().await?).map_err(store_failure)
    }

    /// Confirms a restore. Returns whether one was waiting.
    pub(crate) async fn confirm_restore(&self) -> Result<bool, Failure> {
        let was_awaited = self.get_restore_unconfirmed().await?;
        if was_awaited {
            self.propose(Command::ConfirmRestore, Priority::Freeing).await?;
            tracing::info!("an operator confirmed the restore");
        }
        Ok(was_awaited)
    }

    /// Adapts the commands for a datanode to a restore, if there was one.
    pub(crate) fn commands_after_restore(
        &self,
        leader: &ScmLeader,
        datanode: DatanodeId,
        mut commands: Vec<DatanodeCommand>,
    ) -> Result<Vec<DatanodeCommand>, Failure> {
        if commands.is_empty() {
            return Ok(commands);
        }
        let restore = last_restore(&self.view()?).map_err(store_failure)?;
        let Some(restore) = restore else { return Ok(commands) };

        // A datanode that kept running rejects terms below the last one that it saw before the
        // restore.
        for command in &mut commands {
            command.term += restore.floor;
        }
        if restore.is_confirmed {
            return Ok(commands);
        }

        // A datanode creates an empty replica if it is told to close one that it lacks. The
        // container may have moved instead, so the other datanodes get time to report it.
        let fleet = leader.fleet.lock();
        let is_early = fleet.age_ms(self.clock().steady_ns()) < self.config().dead_silence_ms;
        commands.retain(|command| match command.action {
            DatanodeAction::DeleteReplica => false,
            DatanodeAction::Close if is_early => {
                fleet.report(datanode, command.container, command.generation).is_some()
            }
            _ => true,
        });
        Ok(commands)
    }
}

/// Returns the reported replicas that would change a row.
fn to_adopt(
    rows: &impl Rows,
    datanode: DatanodeId,
    reports: &[ReplicaReport],
) -> Result<Vec<FoundReplica>, StoreError> {
    let mut adopted = Vec::new();
    let Some(restore) = last_restore(rows)? else { return Ok(adopted) };

    for report in reports {
        let is_readable = match report.condition {
            ReplicaCondition::Whole | ReplicaCondition::CopyVerified => true,
            ReplicaCondition::Lost => false,
            _ => continue,
        };
        let found = FoundReplica {
            container: report.container,
            generation: report.generation,
            replication: report.replication,
            is_readable,
            is_sealed: report.is_sealed,
            deletion_done: report.deletion_done,
            shard: report.shard,
        };

        if restore.predates(&found) {
            let row = container(rows, found.container)?;
            if restore.adoption(row.as_ref(), datanode, &found).is_some() {
                adopted.push(found);
            }
        }
    }
    Ok(adopted)
}
