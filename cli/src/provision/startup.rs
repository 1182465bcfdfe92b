//! `ferrozone server --provision`: applies a file to the server in this process.
//!
//! Users can cause conflicts, so these never keep the server from starting. Status reports them.

use std::path::Path;
use std::time::Duration;

use admin_api::{Client, GetOmGroups, OmGroupStatus};
use anyhow::{Context, ensure};
use node::config::{Config, Role};
use node::{Node, SetupError};
use s3_client::S3Client;
use wire::names::BucketName;

use super::store::Store;
use super::{apply, file, own_clients, plan};

/// Stands for the account's id while a file is checked without a server.
const ANY_ACCOUNT: &str = "000000000000";

/// How often a server checks whether the OM groups that its provisioning file needs are back.
const GROUP_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Checks the file of a server that has not started yet.
pub(crate) fn check(file: &Path, config: &Config) -> anyhow::Result<()> {
    ensure!(
        config.has_role(Role::Gateway) && config.has_role(Role::Admin),
        "--provision needs a node with the roles gateway and admin"
    );
    file::load(file, ANY_ACCOUNT).map(drop)
}

/// What a start could not provision because an OM group was down.
#[derive(Default)]
pub(crate) enum Remainder {
    #[default]
    Nothing,
    Buckets(Vec<BucketName>),
    /// A call failed, so any part may be missing.
    Unknown,
}

/// Applies a file. Nothing is pruned.
pub(crate) async fn apply_at_start(file: &Path, node: &Node) -> anyhow::Result<Remainder> {
    let (api, s3) = own_clients(node)?;
    match apply_part(file, &api, &s3, &Remainder::Unknown).await {
        // An OM group that is down may need this very node.
        Err(error) if is_unavailable(&error) && has_several_om_groups(&api).await => {
            let error = format!("{error:#}");
            tracing::warn!(error, "the provisioning file was applied only in part");
            Ok(Remainder::Unknown)
        }
        outcome => outcome,
    }
}

/// Applies the remainder once all OM groups answer. What was applied before is not repeated, because
/// an operator may have revoked it since. The server is serving, so errors are only logged.
pub(crate) async fn finish(file: &Path, node: &Node, mut remainder: Remainder) {
    let attempts = async {
        let (api, s3) = own_clients(node)?;
        while !matches!(remainder, Remainder::Nothing) {
            tokio::time::sleep(GROUP_POLL_INTERVAL).await;
            let answers = |group: &OmGroupStatus| !group.is_founded || group.buckets.is_some();
            if !api.call(GetOmGroups::default()).await.is_ok_and(|all| all.iter().all(answers)) {
                continue;
            }
            match apply_part(file, &api, &s3, &remainder).await {
                Err(error) if is_unavailable(&error) => {}
                outcome => remainder = outcome?,
            }
        }
        anyhow::Ok(())
    };
    if let Err(error) = attempts.await {
        let error = format!("{error:#}");
        tracing::warn!(error, "the provisioning file was applied only in part");
    }
}

fn is_unavailable(error: &anyhow::Error) -> bool {
    let response = error.downcast_ref().and_then(s3_client::Error::s3);
    response.is_some_and(|response| response.status.is_server_error())
        || error.downcast_ref().is_some_and(crate::admin::is_transient)
}

async fn has_several_om_groups(api: &Client) -> bool {
    api.call(GetOmGroups::default()).await.is_ok_and(|groups| groups.len() > 1)
}

async fn apply_part(
    file: &Path,
    api: &Client,
    s3: &S3Client,
    part: &Remainder,
) -> anyhow::Result<Remainder> {
    let mut steps_before = usize::MAX;
    loop {
        let store = Store::open(api, s3.clone()).await?;
        let declaration = file::load(file, &store.account.id).context(SetupError)?;
        let record = plan::record_of(&store, &declaration).await?;
        let mut plan = plan::make(&store, &declaration, &record, false).await?;

        // Another node may have begun to apply a later version while the plan was made.
        if plan::record_of(&store, &declaration).await?.history.is_superseded {
            tracing::warn!(
                file = %file.display(),
                "skipped the provisioning file, because a later version has been applied. Update \
                 it, or roll back with `ferrozone provision apply`"
            );
            return Ok(Remainder::Nothing);
        }

        if let Remainder::Buckets(names) = part {
            plan.restrict_to(names);
        }
        let steps: usize = plan.changes.iter().map(|change| change.steps.len()).sum();
        let (notes, conflicts) = (plan.notes.clone(), plan.conflicts.clone());
        let skipped = plan.skipped_buckets.clone();

        // A step fails if another node with the same file has just made it. So this node tries
        // again as long as each plan is shorter than the last.
        let outcome = apply::run(&store, &record, plan).await;
        if steps < steps_before && !outcome.as_ref().is_ok_and(|it| it.rejections.is_empty()) {
            steps_before = steps;
            continue;
        }

        let outcome = outcome.with_context(|| format!("apply {}", file.display()))?;
        for conflict in [conflicts, outcome.rejections, outcome.unwritten].concat() {
            tracing::warn!(conflict, "the provisioning file was applied only in part");
        }
        for note in notes {
            tracing::warn!(note, "the server differs from its provisioning file");
        }
        return Ok(if skipped.is_empty() {
            Remainder::Nothing
        } else {
            Remainder::Buckets(skipped)
        });
    }
}
