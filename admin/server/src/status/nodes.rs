//! Checks the nodes as a whole: duplicate identities, an unfinished key rotation, and an upgrade
//! that is required or not yet finalized.

use admin_api::{GetUpgrade, Problem, ProblemCode};
use wire::cluster::node::{NodeInfo, NodeState};
use wire::cluster::upgrade::{FeatureLevel, ProcessInfo};

use crate::context::AdminContext;
use crate::endpoints::nodes::upgrade::{self, awaits_backup, levels};
use crate::error::ApiResult;
use crate::status::wording::{critical, warning};

/// Returns a problem for each node whose identity a second process has claimed.
pub(super) fn duplicates(nodes: &[NodeInfo]) -> impl Iterator<Item = Problem> {
    nodes.iter().filter(|node| node.state != NodeState::Removed).filter_map(|node| {
        let (name, address) = (&node.name, node.duplicate_at.as_ref()?);
        let what = format!("A second process has claimed to be node {name}, from {address}");
        let action = "It was rejected. If that machine is a clone, stop it. To use it as another \
            node, join it with a token and empty directories";
        Some(warning(ProblemCode::NodeDuplicate, what, action).about(name))
    })
}

/// Returns a problem if a node accepts two keys.
pub(super) fn key_rotation_problem(processes: &[ProcessInfo]) -> Option<Problem> {
    processes.iter().any(|process| process.is_rotating_key).then(|| {
        warning(
            ProblemCode::KeyRotationUnfinished,
            "A rotation of the cluster key has not finished, so the old key is still accepted",
            "If this persists, run it again: ferrozone cluster rotate-key",
        )
    })
}

/// Returns a problem if the store waits for its upgrade, or if only the finalization is left.
pub(super) async fn upgrade_problem(context: &AdminContext) -> ApiResult<Option<Problem>> {
    let (om_level, scm_level, _) = levels(context).await?;
    if om_level.min(scm_level) >= FeatureLevel::newest() {
        return Ok(None);
    }

    if awaits_backup(context).await? {
        return Ok(Some(critical(
            ProblemCode::UpgradeRequired,
            "S3 is not served until the metadata is backed up and upgraded",
            "If this persists, check the log. All nodes need the new version, and backup.dir or \
             the data directory needs space for a backup",
        )));
    }

    let status = upgrade::get(context, GetUpgrade {}).await?;
    Ok((!status.is_finalized() && status.obstacles.is_empty()).then(|| {
        warning(
            ProblemCode::UpgradeNotFinalized,
            "Every node runs the new version, but the upgrade is not finalized",
            "When you no longer need to roll back, run: ferrozone admin upgrade finalize",
        )
    }))
}
