//! Failure domains: the parts of a cluster that may fail as a whole.
//!
//! Datanodes that register with the same address, or all with none, are the disks of one node.
//!
//! Not here: how replicas are placed in domains (`scm`).

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::host::HostPort;
use crate::ids::DatanodeId;

/// The kind of failure domain of which each holds at most one replica of a container. Narrower
/// kinds sort first.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum FailureDomain {
    /// One datanode.
    #[default]
    Disk,
    /// All datanodes with the same address.
    Node,
    /// All datanodes with the same `node.rack`.
    Rack,
}

/// Names one disk, node or rack.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DomainId<'a> {
    /// A datanode.
    Disk(DatanodeId),
    /// The node with this address.
    Node(Option<&'a HostPort>),
    /// The rack with this name.
    Rack(&'a str),
}

impl FailureDomain {
    /// All kinds, the narrowest first.
    pub const ALL: [Self; 3] = [Self::Disk, Self::Node, Self::Rack];

    /// Returns the domain of this kind that contains a datanode. A node without a rack shares its
    /// rack with no other node.
    pub fn of<'a>(
        self,
        datanode: DatanodeId,
        address: Option<&'a HostPort>,
        rack: &'a str,
    ) -> DomainId<'a> {
        match self {
            Self::Disk => DomainId::Disk(datanode),
            Self::Rack if !rack.is_empty() => DomainId::Rack(rack),
            Self::Node | Self::Rack => DomainId::Node(address),
        }
    }
}

impl fmt::Display for FailureDomain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Disk => "disk",
            Self::Node => "node",
            Self::Rack => "rack",
        })
    }
}

/// Chooses the failure domain, which then no longer rises by itself. Nodes or racks are refused if
/// fewer than three of them are in service. Replicas that share a domain are moved apart later.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SetFailureDomain {
    /// The new failure domain.
    pub domain: FailureDomain,
}
