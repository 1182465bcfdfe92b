//! The stored progress and findings of reconciliation, which are one row of the `meta` table.
//!
//! The encoding is a stable format. See `state::schema` for the rules.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use wire::ids::{ContainerId, VersionId};
use wire::storage::reconcile::ReconciliationPass;

/// The progress of reconciliation, so that it resumes after a restart or a change of leader.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReconciliationRow {
    /// The last container that the current scan has finished, and the scan's findings so far.
    pub(crate) running: Option<(ContainerId, ReconciliationPass)>,
    /// The last complete scan.
    pub(crate) last: Option<ReconciliationPass>,
    /// Whether another scan must follow the current one.
    #[serde(default)]
    pub(crate) is_requested: bool,
    /// Containers with live blocks that SCM does not have.
    #[serde(default)]
    pub(crate) gone: BTreeSet<ContainerId>,
    /// From feature level 6, in a secondary OM group after a recovery of group 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) encryption: Option<EncryptionFindings>,
}

/// The result of a search for objects whose encryption key is lost.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EncryptionFindings {
    /// The `floor` of group 0's era when the search started, which identifies its latest recovery.
    pub(crate) era_floor: u64,
    /// The table and the row key of each object, and its version.
    pub(crate) lost: Vec<(String, ByteBuf, VersionId)>,
    pub(crate) has_more: bool,
}
