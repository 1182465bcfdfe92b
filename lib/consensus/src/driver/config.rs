//! The settings of the raft thread.

use std::sync::Arc;

use platform::task::Spawner;
use uuid::Uuid;
use wire::cluster::group::Member;
use wire::cluster::peer::PeerTransport;
use wire::cluster::upgrade::FeatureLevel;

use crate::stamps::KnownStamps;

/// The replica's identity, its transport, and its limits.
pub(crate) struct DriverConfig {
    pub(crate) me: Member,
    pub(crate) cluster_id: Uuid,
    pub(crate) transport: Option<Arc<dyn PeerTransport>>,
    /// Spawns async tasks. The raft thread is not part of the tokio runtime.
    pub(crate) spawner: Spawner,
    /// The minimum number of ticks before an election. The longest wait is less than twice as long.
    pub(crate) election_ticks: usize,
    /// As [`GroupConfig::log_keep_bytes`](crate::GroupConfig::log_keep_bytes).
    pub(crate) log_keep_bytes: Option<u64>,
    /// Ticks between two scrubs of the log.
    pub(crate) scrub_ticks: u64,
    pub(crate) stops_with_peers: bool,
    /// The feature level at which a new group begins.
    pub(crate) first_level: FeatureLevel,
    pub(crate) stamps: Arc<KnownStamps>,
}
