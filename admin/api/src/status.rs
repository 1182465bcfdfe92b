//! Endpoints for the cluster's problems and for damaged data.

use std::collections::BTreeMap;
use std::fmt;

use http::Method;
use serde::{Deserialize, Serialize};
use wire::cluster::group::GroupInfo;
use wire::cluster::node::NodeInfo;
use wire::host::HostPort;
use wire::ids::OmGroupId;
use wire::om::TargetInfo;
use wire::om::operator::{DamagedKeyDeleted, DamagedRows, DeleteDamagedKey, OmOverview};
use wire::scm::operator::{CodingInfo, DatanodeInfo, RepairInfo, ScmOverview};
use wire::storage::block::Replication;
use wire::storage::domain::{DiskSetStatus, Drive, FailureDomain};

use crate::{Endpoint, OmGroupStatus, ProblemCode};

/// Returns the cluster's problems and a summary of its state.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct GetStatus {}

impl Endpoint for GetStatus {
    const ROUTE: (Method, &str) = (Method::GET, "/api/v1/status");
    type Response = ClusterStatus;
}

/// Lists keys that cannot be read or are at risk, and damaged rows of OM.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct GetDamage {}

impl Endpoint for GetDamage {
    const ROUTE: (Method, &str) = (Method::GET, "/api/v1/damage");
    type Response = Damage;
}

impl Endpoint for DeleteDamagedKey {
    const ROUTE: (Method, &str) = (Method::POST, "/api/v1/damage/delete-key");
    type Response = DamagedKeyDeleted;
}

/// How serious a problem is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// Data cannot be read or written now.
    Critical,
    /// Nothing is lost, but one more failure could do harm.
    Warning,
}

/// A problem of the cluster. Those in a status are root causes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Problem {
    /// Its kind, for programs.
    #[serde(default)]
    pub code: ProblemCode,
    /// How serious it is.
    pub severity: Severity,
    /// What is wrong.
    pub what: String,
    /// What to do.
    pub action: String,
    /// The node, disk, Raft group, worker or target that it is about. Empty for the whole store.
    #[serde(default)]
    pub subject: String,
    /// What users cannot do because of it, in complete sentences. May be empty.
    #[serde(default)]
    pub impact: String,
    /// What the system is doing about it and when, in complete sentences. May be empty.
    #[serde(default)]
    pub response: String,
    /// The problems that it explains. They have no consequences of their own, and several causes may
    /// share one.
    #[serde(default)]
    pub consequences: Vec<Problem>,
}

impl Problem {
    /// Returns a problem without a subject or consequences. The texts have no final period.
    pub fn new(
        code: ProblemCode,
        severity: Severity,
        what: impl Into<String>,
        action: impl Into<String>,
    ) -> Self {
        Self {
            code,
            severity,
            what: what.into(),
            action: action.into(),
            subject: String::new(),
            impact: String::new(),
            response: String::new(),
            consequences: Vec::new(),
        }
    }

    /// Returns this problem, and then its consequences.
    pub fn with_consequences(&self) -> impl Iterator<Item = &Self> {
        std::iter::once(self).chain(&self.consequences)
    }

    /// Sets the node, disk or other component that the problem concerns.
    #[must_use]
    pub fn about(self, subject: impl Into<String>) -> Self {
        Self { subject: subject.into(), ..self }
    }
}

/// The cluster at a glance. A part that did not answer is missing here and listed among the
/// problems.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ClusterStatus {
    /// One problem for each root cause, the most severe first. Empty if there are none.
    pub problems: Vec<Problem>,
    /// OM's Raft group. If there are several, that of group 0.
    pub om_group: Option<GroupInfo>,
    /// SCM's Raft group.
    pub scm_group: Option<GroupInfo>,
    /// OM, as the sum of its groups. `None` unless all of them answer.
    pub om: Option<OmOverview>,
    /// SCM.
    pub scm: Option<ScmOverview>,
    /// All nodes, including those that are down or were removed.
    #[serde(default)]
    pub nodes: Vec<NodeInfo>,
    /// The fingerprint of the cluster's CA, for `ferrozone login --fingerprint`. A single server has
    /// none.
    #[serde(default)]
    pub fingerprint: Option<String>,
    /// Datanodes.
    pub datanodes: Vec<DatanodeInfo>,
    /// The replication manager.
    pub repair: Option<RepairInfo>,
    /// The first keys and rows that are damaged. `/api/v1/damage` names all.
    #[serde(default)]
    pub damage: Option<Damage>,
    /// What may fail and how much space is usable, for people. Empty if that is not known.
    #[serde(default)]
    pub summary: String,
    /// The same for programs. `None` if that is not known.
    #[serde(default)]
    pub tolerance: Option<Tolerance>,
    /// The disks of all datanodes.
    #[serde(default)]
    pub disks: DiskTotals,
    /// The disks of all nodes that have several directories. `None` if there is no such node.
    #[serde(default)]
    pub disk_set: Option<DiskSetStatus>,
    /// The rack of each running node that has one, by its internal address.
    #[serde(default)]
    pub racks: BTreeMap<String, String>,
    /// The machines and disks that several nodes depend on.
    #[serde(default)]
    pub shared_hardware: SharedHardware,
    /// The erasure code, and how data is stored.
    #[serde(default)]
    pub coding: Option<CodingInfo>,
    /// The targets of events and replication.
    #[serde(default)]
    pub targets: Vec<TargetInfo>,
    /// The hardware of each disk of the running nodes, by the name of its datanode.
    #[serde(default)]
    pub drives: BTreeMap<String, Drive>,
    /// All OM groups, if there are several and group 0 answers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub om_groups: Vec<OmGroupStatus>,
    /// The space in bytes that MinIO's files still take on this node's disks, after an import.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub minio_bytes: Option<u64>,
}

impl ClusterStatus {
    /// Returns the initialized OM groups other than group 0.
    pub fn further_om_groups(&self) -> impl Iterator<Item = &OmGroupStatus> {
        self.om_groups.iter().filter(|group| group.is_founded && !group.id.is_first())
    }

    /// Returns the Raft groups of OM and SCM that have responded.
    pub fn raft_groups(&self) -> impl Iterator<Item = &GroupInfo> {
        let further = self.further_om_groups().flat_map(|group| &group.raft);
        self.om_group.iter().chain(further).chain(&self.scm_group)
    }

    /// Returns the overview of each OM group that has responded.
    pub fn om_overviews(&self) -> impl Iterator<Item = (OmGroupId, &OmOverview)> {
        let only = self.om.iter().filter(|_| self.om_groups.is_empty());
        let several = self.om_groups.iter().filter_map(|it| Some((it.id, it.overview.as_ref()?)));
        only.map(|om| (OmGroupId::FIRST, om)).chain(several)
    }

    /// Returns the default replication of new objects, if any OM group has responded.
    pub fn default_replication(&self) -> Option<Replication> {
        self.om_overviews().next().map(|(_, om)| om.default_replication)
    }
}

/// The groups of running nodes that fail together, by their internal addresses. Nodes that store
/// nothing are left out.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct SharedHardware {
    /// The nodes of each machine that runs several.
    pub machines: Vec<Vec<HostPort>>,
    /// The nodes that have directories on the same disks.
    pub disks: Vec<Vec<HostPort>>,
    /// The nodes that serve data, but have not reported their hardware.
    pub unknown: Vec<HostPort>,
}

/// What may fail now without an outage, and how much space is usable. It is the lesser of what the
/// data and the metadata survive. Objects with only one replica are left out.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Tolerance {
    /// What may fail, for people.
    pub sentence: String,
    /// Whether replicas or voters are missing from a store that has several, so nothing may fail.
    pub is_reduced: bool,
    /// The widest kind of domain of which any one may fail.
    pub survives: Option<FailureDomain>,
    /// How many disks may fail at once without a stop, whichever they are.
    pub disks: u32,
    /// How many may fail at once without a loss of objects. The store may need `ferrozone recover`
    /// then.
    #[serde(default)]
    pub disks_without_loss: u32,
    /// The number of nodes that can fail, each with its whole machine, while the store keeps serving.
    pub nodes: u32,
    /// How many nodes may be stopped at once while their machines keep running. It exceeds `nodes`
    /// only if nodes share a machine.
    #[serde(default)]
    pub stopped_nodes: u32,
    /// Which nodes share a machine or a disk, for people. Empty if none do.
    #[serde(default)]
    pub shared_hardware: String,
    /// How many voters OM and SCM may each lose, whatever becomes of the data.
    pub voters: u32,
    /// The size of the objects that fit on the empty disks, in bytes.
    pub usable_bytes: u64,
    /// The size of the objects that still fit, in bytes.
    pub usable_free_bytes: u64,
}

/// The number and the space of a cluster's disks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct DiskTotals {
    /// The number of disks.
    pub count: usize,
    /// How many of them have failed or were left out.
    pub failed: usize,
    /// The size of those that take writes, in bytes. Each file system counts once.
    pub raw_bytes: u64,
    /// Their free space in bytes.
    pub raw_free_bytes: u64,
}

impl DiskTotals {
    /// Returns `1 of 4 disks failed`, or `None` if none has.
    pub fn failures(&self) -> Option<String> {
        let noun = if self.count == 1 { "disk" } else { "disks" };
        (self.failed > 0).then(|| format!("{} of {} {noun} failed", self.failed, self.count))
    }
}

/// What is known to be damaged.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Damage {
    /// Keys with data that is damaged or missing on all of its replicas, in order.
    pub unreadable_keys: Vec<KeyRef>,
    /// Whether there are more such keys.
    pub has_more_keys: bool,
    /// Damaged rows of OM.
    pub rows: DamagedRows,
    /// Keys with data that is damaged or missing on a replica, but not known to be lost.
    #[serde(default)]
    pub at_risk: KeyList,
    /// Keys that cannot be read now, but whose data may be intact on a datanode or disk that is
    /// away.
    #[serde(default)]
    pub unreachable: KeyList,
    /// Those of `unreadable_keys` whose encryption key was lost in a recovery.
    #[serde(default)]
    pub undecryptable: KeyList,
    /// Whether the search for such keys is still in progress.
    #[serde(default)]
    pub is_checking_encryption: bool,
    /// Whether SCM has not checked all containers yet, so that keys may be missing from the lists.
    #[serde(default)]
    pub is_scan_incomplete: bool,
    /// The disks with data that do not report, but do not count as lost yet. Their keys may be
    /// missing from the lists.
    #[serde(default)]
    pub silent_disks: Vec<String>,
    /// Keys whose data is intact, but has fewer replicas or shards than it should. Status leaves
    /// this empty.
    #[serde(default)]
    pub under_replicated: KeyList,
    /// The OM groups that do not answer. Their keys and rows are missing here.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub silent_om_groups: Vec<OmGroupId>,
}

impl Damage {
    /// Returns whether the report lists any object because of damage to its data.
    pub fn names_keys(&self) -> bool {
        let lists = [&self.unreadable_keys, &self.at_risk.keys, &self.unreachable.keys];
        lists.iter().any(|keys| !keys.is_empty())
    }

    /// Returns whether everything was checked, so that an object that is not listed has no known
    /// damage.
    pub fn is_complete(&self) -> bool {
        !self.is_scan_incomplete
            && !self.is_checking_encryption
            && self.silent_disks.is_empty()
            && self.silent_om_groups.is_empty()
    }
}

/// The first keys of a list.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct KeyList {
    /// The keys, in order.
    pub keys: Vec<KeyRef>,
    /// Whether there are more.
    pub has_more: bool,
}

impl KeyList {
    /// Keeps at most `max` keys.
    pub fn truncate(&mut self, max: usize) {
        self.has_more |= self.keys.len() > max;
        self.keys.truncate(max);
    }
}

impl fmt::Display for KeyList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<String> = self.keys.iter().map(KeyRef::to_string).collect();
        write!(f, "{}{}", names.join(", "), if self.has_more { " ..." } else { "" })
    }
}

/// A key by its names, as far as they are known.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct KeyRef {
    /// `BUCKET`, or `VOLUME/BUCKET` outside volume `s3v`.
    pub bucket: Option<String>,
    /// The key.
    pub key: Option<String>,
}

impl fmt::Display for KeyRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [bucket, key] = [&self.bucket, &self.key].map(|name| name.as_deref().unwrap_or("?"));
        write!(f, "{bucket}/{key}")
    }
}
