//! Failure domains: the disks, nodes or racks that can fail as a unit, over which SCM spreads the
//! replicas of a container.
//!
//! A datanode normally registers with the id of its node. It has no node id on a standalone server,
//! or if it has been down since before release 0.5.0. Such datanodes count as one node if they have
//! the same address.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::clock::UnixMs;
use crate::host::HostPort;
use crate::ids::{DatanodeId, NodeId};

/// The kind of failure domain of which each holds at most one replica of a container. Narrower
/// kinds sort first.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum FailureDomain {
    /// One datanode.
    #[default]
    Disk,
    /// All datanodes of one node.
    Node,
    /// All datanodes with the same `node.rack`.
    Rack,
}

/// Identifies one disk, node or rack.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DomainId<'a> {
    /// A datanode.
    Disk(DatanodeId),
    /// The node with this id.
    Node(NodeId),
    /// The node without an id that has this address.
    Host(Option<&'a HostPort>),
    /// The rack with this name.
    Rack(&'a str),
}

impl FailureDomain {
    /// All kinds, the narrowest first.
    pub const ALL: [Self; 3] = [Self::Disk, Self::Node, Self::Rack];

    /// Returns the domain of this kind that contains a datanode. A node without a rack counts as a
    /// rack of its own.
    pub fn of<'a>(
        self,
        datanode: DatanodeId,
        owner: Option<NodeId>,
        address: Option<&'a HostPort>,
        rack: &'a str,
    ) -> DomainId<'a> {
        match self {
            Self::Disk => DomainId::Disk(datanode),
            Self::Rack if !rack.is_empty() => DomainId::Rack(rack),
            Self::Node | Self::Rack => owner.map_or(DomainId::Host(address), DomainId::Node),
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
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct SetFailureDomain {
    /// The new failure domain.
    pub domain: FailureDomain,
}

/// What a node with several directories knows about them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct DiskSetStatus {
    /// The number of disks that it was given, including unused ones.
    #[serde(default)]
    pub disks: usize,
    /// The number of further directories that hold only metadata.
    #[serde(default)]
    pub metadata_dirs: usize,
    /// The directories that it was given and does not use.
    pub unused: Vec<UnusedDisk>,
    /// Groups of directories that lie on the same device, and so fail together.
    pub on_one_device: Vec<Vec<String>>,
}

/// A directory whose disk was left out at the start, or has failed since.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct UnusedDisk {
    /// The directory.
    pub path: String,
    /// The reason, for people.
    pub why: String,
}

/// The hardware of a process and the state of its ports, as reported to SCM.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeHardware {
    /// Its rack. Empty if it has none.
    pub rack: String,
    /// Its disks, if it has several directories.
    pub disk_set: Option<DiskSetStatus>,
    /// The memory that its OM and SCM replicas need, if any of them is on a hard disk.
    pub state_memory: Option<StateMemory>,
    /// The hardware of its disks, by their names. A failed one is shown as it last worked.
    pub drives: BTreeMap<String, Drive>,
    /// The number of data disks that it was started with. `None` in the report of a single disk.
    pub data_disks: Option<usize>,
    /// When the process started, by its own clock. `None` in the report of a single disk.
    pub started_ms: Option<UnixMs>,
    /// Where clients reach it, if it is a node of a cluster and serves S3.
    pub urls: Option<NodeUrls>,
    /// An id that all processes of its machine share. `None` if the system has none.
    pub machine: Option<String>,
    /// The devices below its working disks. The names are unique only within its machine.
    pub devices: BTreeSet<String>,
    /// The certificates of its ports that use TLS.
    pub certificates: Vec<PortCertificate>,
    /// Its last attempt to send an alert to each target, by the target's name.
    pub alerts: BTreeMap<String, AlertAttempt>,
}

/// Returns the groups of disks or nodes that fail together, given the hardware that each depends
/// on. Sharing is transitive. One that shares nothing is in no group.
pub fn failing_together<T: Ord, H: Ord>(
    users: impl IntoIterator<Item = (T, BTreeSet<H>)>,
) -> Vec<Vec<T>> {
    let mut groups: Vec<(BTreeSet<T>, BTreeSet<H>)> = Vec::new();
    for (user, mut hardware) in users {
        let mut members = BTreeSet::from([user]);
        let joined = Vec::from_iter(groups.extract_if(.., |(_, it)| !it.is_disjoint(&hardware)));
        for (others, theirs) in joined {
            members.extend(others);
            hardware.extend(theirs);
        }
        groups.push((members, hardware));
    }

    groups.retain(|(members, _)| members.len() > 1);
    groups.into_iter().map(|(members, _)| Vec::from_iter(members)).collect()
}

/// The period in which all certificates that a port presents are valid.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortCertificate {
    /// `s3`, `admin`, `console` or `internal`.
    pub port: String,
    /// The start of the period.
    pub not_before_ms: UnixMs,
    /// Its end.
    pub not_after_ms: UnixMs,
}

/// A node's attempt to send an alert or a test to a target.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlertAttempt {
    /// A digest of the target's URL and secrets. The attempt says nothing about other ones.
    pub target_digest: [u8; 32],
    /// When it ended.
    pub time_ms: UnixMs,
    /// Why it failed. `None` if the target accepted the message.
    pub error: Option<String>,
}

/// The URLs at which clients on other machines reach a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct NodeUrls {
    /// The S3 endpoint, such as `http://node1:9000`.
    pub s3: String,
    /// The admin port, such as `https://node1:9001`.
    pub admin: String,
}

/// The size of a process's state files on hard disks, and the memory that can cache them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateMemory {
    /// The sum of the files' lengths in bytes.
    pub rotating_bytes: u64,
    /// The memory of the machine in bytes, or the limit of the process if that is lower.
    pub memory_bytes: u64,
}

/// The hardware that holds a directory. What the system does not tell is empty. For an array, each
/// field lists its members, with commas between them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Drive {
    /// Where the file system is mounted.
    pub mount_point: String,
    /// The whole device, such as `/dev/sdb`. It can change when the machine starts.
    pub device: String,
    /// The model.
    pub model: String,
    /// The serial number.
    pub serial: String,
}

impl fmt::Display for Drive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = [
            ("", &self.device),
            ("model ", &self.model),
            ("serial number ", &self.serial),
            ("mounted at ", &self.mount_point),
        ];
        let known = parts.iter().filter(|(_, value)| !value.is_empty());
        f.write_str(&Vec::from_iter(known.map(|(label, it)| format!("{label}{it}"))).join(", "))
    }
}
