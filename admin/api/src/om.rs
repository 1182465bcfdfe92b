//! Endpoints for OM: its settings, encryption keys, lifecycle rules, and the blocks of keys.

use http::Method;
use serde::{Deserialize, Serialize};
use wire::clock::UnixMs;
use wire::ids::{ContainerId, LocalId};
use wire::names::{BucketName, KeyName};
use wire::om::operator::{
    ContainerKey, GetLifecycle, GetOmOverview, LifecyclePreview, LifecycleStatus, OmOverview,
    PreviewLifecycle, TimeConfirmed,
};
use wire::om::{
    ConfirmTime, EncryptionKeyChange, EncryptionKeyInfo, ListEncryptionKeys, PauseLifecycle,
    SetDefaultReplication,
};
use wire::scm::ContainerState;
use wire::scm::operator::{ContainerHealth, ReplicaInfo};
use wire::storage::block::Replication;
use wire::storage::erasure::ErasureCode;

use crate::{Endpoint, Page};

impl Endpoint for GetOmOverview {
    const ROUTE: (Method, &str) = (Method::GET, "/api/v1/om");
    type Response = OmOverview;
}

impl Endpoint for ConfirmTime {
    const ROUTE: (Method, &str) = (Method::POST, "/api/v1/om/confirm-time");
    type Response = TimeConfirmed;
}

impl Endpoint for SetDefaultReplication {
    const ROUTE: (Method, &str) = (Method::PUT, "/api/v1/replication");
    type Response = ();
}

impl Endpoint for ListEncryptionKeys {
    const ROUTE: (Method, &str) = (Method::GET, "/api/v1/encryption-keys");
    type Response = Vec<EncryptionKeyInfo>;
}

/// Creates, rotates, disables or enables a key of the built-in key service.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct ChangeEncryptionKey {
    /// Its name.
    pub key: String,
    /// The change.
    pub change: EncryptionKeyChange,
    /// The name or id of the account in whose buckets a new key encrypts. The default is the first
    /// account.
    pub account: Option<String>,
}

impl Endpoint for ChangeEncryptionKey {
    const ROUTE: (Method, &str) = (Method::PUT, "/api/v1/encryption-keys/{key}");
    type Response = ();
}

impl Endpoint for GetLifecycle {
    const ROUTE: (Method, &str) = (Method::GET, "/api/v1/lifecycle");
    type Response = LifecycleStatus;
}

impl Endpoint for PauseLifecycle {
    const ROUTE: (Method, &str) = (Method::PUT, "/api/v1/lifecycle/paused");
    type Response = ();
}

impl Endpoint for PreviewLifecycle {
    const ROUTE: (Method, &str) = (Method::POST, "/api/v1/lifecycle/preview");
    type Response = LifecyclePreview;
}

/// Lists the blocks in a container and their keys.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ListContainerKeys {
    /// The container.
    pub id: ContainerId,
    /// Where to continue: `next` of the last page.
    pub after: Option<LocalId>,
    /// The maximum number of entries: 100 by default, at most 1000.
    pub max: Option<u32>,
}

impl Endpoint for ListContainerKeys {
    const ROUTE: (Method, &str) = (Method::GET, "/api/v1/containers/{id}/keys");
    type Response = Page<ContainerKey>;
}

/// Finds the containers, datanodes and disks that hold a key's bytes.
#[derive(Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct LocateKey {
    /// The bucket.
    pub bucket: BucketName,
    /// The key.
    pub key: KeyName,
    /// Begins with the block that contains this byte of the object.
    #[serde(default)]
    pub from: u64,
    /// The version. The default is the current one.
    pub version_id: Option<String>,
}

impl Endpoint for LocateKey {
    const ROUTE: (Method, &str) = (Method::GET, "/api/v1/where");
    type Response = KeyLocation;
}

/// Shows where a key's bytes are.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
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
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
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
    /// The container's erasure code, if its replicas are shards. Shard (j + `local`) mod n holds
    /// piece j of the block, and the pieces from the number of data shards on are parity.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code: Option<ErasureCode>,
}
