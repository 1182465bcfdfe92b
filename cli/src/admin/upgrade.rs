//! `ferrozone admin upgrade status | finalize`: the programs of all nodes, and the feature level.

use admin_api::{FinalizeUpgrade, GetUpgrade, UpgradeStatus};
use clap::Subcommand;

use crate::api::CliContext;
use crate::show::{or_dash, printable, table};

#[derive(Debug, Subcommand)]
pub(super) enum UpgradeCommand {
    /// Show each node's version, and whether the upgrade can be finalized.
    Status,
    /// Enable the features of the new version. This prevents a rollback.
    Finalize,
}

pub(super) async fn run(context: &CliContext, command: UpgradeCommand) -> anyhow::Result<()> {
    match command {
        UpgradeCommand::Status => context.show(GetUpgrade {}, status_text).await,
        UpgradeCommand::Finalize => context.show(FinalizeUpgrade {}, conclusion).await,
    }
}

fn status_text(status: &UpgradeStatus) -> String {
    let rows = status.nodes.iter().map(|node| {
        vec![
            node.node.clone(),
            node.address.as_ref().map_or("-".to_owned(), ToString::to_string),
            node.version.clone().unwrap_or_else(|| "unknown".to_owned()),
            or_dash(node.level.map(|level| level.0.into()), |level| level.to_string()),
        ]
    });
    format!("{}\n{}", table(&["node", "address", "version", ">level"], rows), conclusion(status))
}

fn conclusion(status: &UpgradeStatus) -> String {
    let UpgradeStatus { om_level, scm_level, newest_level, obstacles, .. } = status;
    if status.is_finalized() {
        return format!("The cluster runs at feature level {newest_level}, which is the newest.\n");
    }

    if !status.silent_om_groups.is_empty() {
        let why = printable(&obstacles.join(", and "));
        return format!("The feature level of the cluster is unknown, because {why}.\n");
    }

    let state = match om_level == scm_level {
        true => {
            format!(
                "The cluster runs at feature level {om_level}, so nodes can still be rolled back."
            )
        }
        false => format!("OM runs at feature level {om_level} and SCM at {scm_level}."),
    };
    let next = match obstacles.is_empty() {
        true => format!("To raise it to {newest_level}: ferrozone admin upgrade finalize"),
        false => format!(
            "Level {newest_level} is not available yet, because {}.",
            obstacles.join(", and ")
        ),
    };
    format!("{state}\n{}\n", printable(&next))
}
