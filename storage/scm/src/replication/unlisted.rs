//! Corrects container rows that disagree with where the datanodes report the replicas. This happens
//! after a restore, or when a removed datanode returns.

use store::{Rows, StoreError};
use wire::ids::DatanodeId;
use wire::scm::ContainerState;

use crate::command::{Command, InvalidateReplicas, KeepReplica};
use crate::nodes::{ClusterView, ReportedReplica};
use crate::schema::{ContainerRow, ReplicaRow, active_containers, container};
use crate::state::last_restore;

/// Returns the command that records a readable replica as INVALID, if its container's row has no
/// replica on that datanode. This happens when a removed datanode returns.
pub(crate) fn keep_unlisted(
    row: &ContainerRow,
    datanode: DatanodeId,
    report: &ReportedReplica,
) -> Option<Command> {
    (report.is_stored() && row.on(datanode).is_none()).then(|| {
        Command::KeepReplica(KeepReplica {
            container: report.container,
            replica: (datanode, report.generation),
            index: report.shard().map_or(0, |shard| shard.index),
        })
    })
}

/// Returns the commands that invalidate replicas which have moved away from containers that
/// were open at the backup. Such a container could otherwise not be sealed.
pub(crate) fn invalidate_moved(
    cluster: &ClusterView<'_>,
    rows: &impl Rows,
) -> Result<Vec<Command>, StoreError> {
    let mut commands = Vec::new();
    if last_restore(rows)?.is_none() {
        return Ok(commands);
    }

    for id in active_containers(rows)? {
        // Only an adopted replica can be a copy in a container that is not CLOSED.
        let Some(row) = container(rows, id)?.filter(|row| {
            row.state == ContainerState::Closing
                && !row.is_coded()
                && row.valid().any(|replica| replica.generation > row.generation)
        }) else {
            continue;
        };

        // Their datanodes have registered and do not report them.
        let moved = row.valid().filter(|replica| {
            cluster.fleet.node(replica.datanode).is_some()
                && cluster.fleet.report(replica.datanode, id, replica.generation).is_none()
        });
        let replicas: Vec<_> = moved.map(ReplicaRow::key).collect();
        if !replicas.is_empty() && replicas.len() < row.valid().count() {
            let command = InvalidateReplicas { container: id, replicas, now_ms: cluster.now_ms };
            commands.push(Command::InvalidateReplicas(command));
        }
    }
    Ok(commands)
}
