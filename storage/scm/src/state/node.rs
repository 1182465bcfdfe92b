//! The records of the nodes ([`wire::node`]).
//!
//! Not here: their disks (`datanode`), whether they run (the leader's memory).

use consensus::{StoreError, WriteBatch};
use wire::host::HostPort;
use wire::ids::NodeId;
use wire::node::RegisterNode;

use super::Reply;
use crate::schema::{NODE, NodeRow, datanodes, nodes, save};

pub(super) fn register(
    batch: &mut WriteBatch<'_>,
    RegisterNode { id, name, address }: RegisterNode,
) -> Result<Reply, StoreError> {
    let row = NodeRow { name, address };
    for (other, known) in nodes(batch)? {
        if other != id && known == row {
            remove(batch, other)?;
        }
    }
    save(batch, NODE, id.0.as_bytes(), &row)?;
    Ok(Reply::Done)
}

pub(super) fn remove(batch: &mut WriteBatch<'_>, id: NodeId) -> Result<Reply, StoreError> {
    batch.delete(NODE, id.0.as_bytes())?;
    Ok(Reply::Done)
}

/// Removes the node at an address if the operator has forgotten its last datanode.
pub(super) fn remove_if_empty(
    batch: &mut WriteBatch<'_>,
    address: &HostPort,
) -> Result<(), StoreError> {
    if datanodes(batch)?.values().any(|row| row.address.as_ref() == Some(address)) {
        return Ok(());
    }
    for (id, row) in nodes(batch)? {
        if row.address == *address {
            remove(batch, id)?;
        }
    }
    Ok(())
}
