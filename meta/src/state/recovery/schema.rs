//! The stored progress and findings of reconciliation, which are one row of the `meta` table.
//!
//! The encoding is a stable format. See `state::schema` for the rules.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use wire::ids::{ContainerId, VersionId};
use wire::storage::reconcile::ReconciliationPass;

/// How far reconciliation has come, so that it continues there after a start or under a new leader.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReconciliationRow {
    /// The last container that the pass under way has finished, and what that pass has found.
    pub(crate) running: Option<(ContainerId, ReconciliationPass)>,
    /// The last complete pass.
    pub(crate) last: Option<ReconciliationPass>,
    /// Whether another pass must follow the one under way.
    #[serde(default)]
    pub(crate) is_requested: bool,
    /// Containers with live blocks that SCM does not have.
    #[serde(default)]
    pub(crate) gone: BTreeSet<ContainerId>,
    /// From feature level 6, in a further OM group after a recovery of group 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) encryption: Option<EncryptionFindings>,
}

/// The result of a search for objects whose encryption key is lost.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EncryptionFindings {
    /// The floor of group 0's era when the search began.
    pub(crate) era_floor: u64,
    /// The table and the row key of each object, and its version.
    pub(crate) lost: Vec<(String, ByteBuf, VersionId)>,
    pub(crate) has_more: bool,
}
