//! Answers that combine several calls of OM and SCM.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};
use wire::block::Replication;
use wire::clock::UnixMs;
use wire::gateway::AnsweredRequest;
use wire::group::GroupInfo;
use wire::ids::{ContainerId, LocalId};
use wire::operator::{
    ContainerHealth, DamagedRows, DatanodeInfo, OmOverview, RepairInfo, ReplicaInfo, ScmOverview,
};
use wire::scm::ContainerState;

pub use crate::error::ErrorBody;

/// How serious a problem is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// Data cannot be read or written now.
    Critical,
    /// Nothing is lost, but one more failure could do harm.
    Warning,
}

/// A problem of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    /// How serious it is.
    pub severity: Severity,
    /// What is wrong.
    pub what: String,
    /// What to do.
    pub action: String,
}

/// The cluster at a glance. A part that did not answer is missing here and listed among the
/// problems.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterStatus {
    /// Problems, the worst first. Empty if there are none.
    pub problems: Vec<Problem>,
    /// OM's Raft group.
    pub om_group: Option<GroupInfo>,
    /// SCM's Raft group.
    pub scm_group: Option<GroupInfo>,
    /// OM.
    pub om: Option<OmOverview>,
    /// SCM.
    pub scm: Option<ScmOverview>,
    /// Datanodes.
    pub datanodes: Vec<DatanodeInfo>,
    /// The replication manager.
    pub repair: Option<RepairInfo>,
    /// The first keys and rows that are damaged beyond repair. `/api/v1/damage` names all.
    #[serde(default)]
    pub damage: Option<Damage>,
}

/// What is known to be damaged.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Damage {
    /// Keys with data that no datanode can provide, in order.
    pub unreadable_keys: Vec<KeyRef>,
    /// Whether there are more such keys.
    pub has_more_keys: bool,
    /// Damaged rows of OM.
    pub rows: DamagedRows,
    /// Keys that can be read, but whose data is damaged or missing on some of their datanodes.
    #[serde(default)]
    pub at_risk: KeyList,
}

/// The first keys of a list.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyList {
    /// The keys, in order.
    pub keys: Vec<KeyRef>,
    /// Whether there are more.
    pub has_more: bool,
}

impl KeyList {
    /// Keeps at most `max` keys.
    pub(crate) fn truncate(&mut self, max: usize) {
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

/// A page of a list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page<T> {
    /// Its entries, in order.
    pub items: Vec<T>,
    /// The value of `after` for the next page. `None` at the end.
    pub next: Option<String>,
}

/// Shows where a key's bytes are.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyLocation {
    /// Its bucket.
    pub bucket: String,
    /// The key.
    pub key: String,
    /// Size in bytes.
    pub size: u64,
    /// ETag.
    pub etag: String,
    /// When it was written.
    pub modified_ms: UnixMs,
    /// Its replication.
    pub replication: Replication,
    /// Its blocks in order, starting at the requested byte.
    pub blocks: Vec<BlockLocation>,
    /// The value of `from` for further blocks. `None` at the end.
    pub next_from: Option<u64>,
}

/// Shows where a block is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockLocation {
    /// Offset in the object at which the block begins.
    pub start: u64,
    /// Number of the object's bytes in the block.
    pub length: u64,
    /// Its container.
    pub container: ContainerId,
    /// Its number in the container.
    pub local: LocalId,
    /// The container's state. `None` if SCM does not know the container.
    pub state: Option<ContainerState>,
    /// What is wrong with the container, the worst first.
    pub health: Vec<ContainerHealth>,
    /// Its replicas.
    pub replicas: Vec<ReplicaInfo>,
}

/// What would be lost if a datanode never returned: data without another readable copy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Loss {
    /// Number of containers.
    pub containers: u64,
    /// The first of these containers.
    pub named: Vec<ContainerId>,
    /// Some of the keys in them, as `bucket/key`.
    pub keys: Vec<String>,
    /// Whether there are more keys.
    pub more_keys: bool,
}

/// What all gateways have done lately.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Activity {
    /// The time of this answer.
    pub now_ms: UnixMs,
    /// When the first of the gateways started. Nothing is known of the time before.
    pub since_ms: UnixMs,
    /// The length of each period.
    pub period_ms: u64,
    /// The gateways that answered.
    pub gateways: Vec<GatewaySince>,
    /// The gateways that did not answer, with the reason.
    pub silent: Vec<String>,
    /// All periods together.
    pub total: ActivityPeriod,
    /// The periods that are over, the oldest first and without gaps.
    pub periods: Vec<ActivityPeriod>,
}

/// A gateway that answered.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GatewaySince {
    /// Its address, or `this server`.
    pub name: String,
    /// When it started.
    pub since_ms: UnixMs,
}

/// The requests that were answered in a period.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ActivityPeriod {
    /// When it began.
    pub start_ms: UnixMs,
    /// Number of requests.
    pub requests: u64,
    /// Number of those with a status of 400 to 499.
    pub client_errors: u64,
    /// Number of those with a status of 500 or more.
    pub server_errors: u64,
    /// Bytes of requests' bodies.
    pub bytes_in: u64,
    /// Bytes of answers' bodies.
    pub bytes_out: u64,
    /// Bytes in use on all disks. `None` if they were not measured in this period.
    pub used_bytes: Option<u64>,
    /// The size of all disks.
    pub capacity_bytes: Option<u64>,
    /// How long requests took, by kind: `all`, `read`, `write`, `delete`, `list`. Kinds without
    /// requests are missing.
    pub latency: BTreeMap<String, Latency>,
}

/// How long requests took from their head to the head of their answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Latency {
    /// Number of requests.
    pub requests: u64,
    /// Half of them took at most this many microseconds.
    pub p50_us: u64,
    /// 99 of 100 took at most this many microseconds.
    pub p99_us: u64,
}

/// The latest requests of all gateways.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Requests {
    /// The gateways that did not answer, with the reason.
    pub silent: Vec<String>,
    /// The requests, the newest first.
    pub requests: Vec<GatewayRequest>,
}

/// A request and the gateway that answered it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GatewayRequest {
    /// The gateway's address, or `this server`.
    pub gateway: String,
    /// The request.
    #[serde(flatten)]
    pub request: AnsweredRequest,
}
