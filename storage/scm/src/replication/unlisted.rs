//! Corrects rows that do not list a container's replicas where the datanodes have them.

use consensus::{Rows, StoreError};
use wire::scm::ContainerState;

use crate::command::{Command, InvalidateReplicas, KeepReplica};
use crate::nodes::ClusterView;
use crate::schema::{ReplicaRow, active_containers, container};
use crate::state::last_restore;

/// Returns the commands that list readable replicas without a row, such as those of a forgotten
/// node that is back.
pub(crate) fn keep_unlisted(
    cluster: &ClusterView<'_>,
    rows: &impl Rows,
) -> Result<Vec<Command>, StoreError> {
    let mut commands = Vec::new();
    for datanode in cluster.nodes.keys().copied() {
        let Some(node) = cluster.fleet.node(datanode) else { continue };
        for (id, generation) in node.suspects() {
            let Some(row) = container(rows, id)? else { continue };
            if let Some(report) = cluster.fleet.stored(datanode, id)
                && report.generation == generation
                && !row.is_retired()
                && generation <= row.last_generation()
                && row.replicas.iter().all(|replica| replica.datanode != datanode)
            {
                commands.push(Command::KeepReplica(KeepReplica {
                    container: id,
                    replica: (datanode, generation),
                    index: report.shard.map_or(0, |shard| shard.index),
                }));
            }
        }
    }
    Ok(commands)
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
