//! SCM's durable records of the nodes of a cluster.
//!
//! Reports of processes live only in the memory of SCM's leader, and a node without disks has no
//! datanode. Without a record, a gateway that is down for a while would be unknown, and a key
//! rotation would lock it out unnoticed. So a node is recorded before it gets the cluster key.

use serde::{Deserialize, Serialize};

use crate::host::HostPort;
use crate::ids::NodeId;

/// Creates or updates the record of a node. It replaces any record with the same name and address,
/// which is of an earlier installation on that machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegisterNode {
    /// The node's permanent id.
    pub id: NodeId,
    /// Its name.
    pub name: String,
    /// The address of its internal port.
    pub address: HostPort,
}

/// Deletes the record of a node, if it exists. A node that still runs registers again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveNode {
    /// The node.
    pub id: NodeId,
}

/// Lists the records of all nodes, whether they run or not.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListNodes {}

/// The record of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeInfo {
    /// Its permanent id.
    pub id: NodeId,
    /// Its name.
    pub name: String,
    /// The address of its internal port.
    pub address: HostPort,
}
