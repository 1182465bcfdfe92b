//! `ferrozone disk adopt`: shows what a disk loses when it leaves its node, and then releases it.
//!
//! Not here: the checks and the files (`node::disks::Adoption`).

use std::io::IsTerminal;
use std::path::PathBuf;

use admin_api::ErrorResponse;
use clap::Args;
use node::disks::{Adoption, Obstacle};
use serde_json::json;

use super::local_config;
use crate::connection::ConnectionArgs;
use crate::output::{is_agreed, print_result};
use crate::owner::{Owner, switch_to_owner};
use crate::show::{printable, quoted};

/// Arguments of `ferrozone disk adopt`.
#[derive(Debug, Args)]
pub(super) struct AdoptArgs {
    /// The mount point. No server may be using the disk.
    dir: PathBuf,
    /// Return the disk to the node that had it before, with its metadata and keys.
    #[arg(long)]
    undo: bool,
    /// Show the plan without changing anything.
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
    /// Skip the confirmation, which is asked only at a terminal.
    #[arg(long)]
    yes: bool,
    /// Continue although the other replicas of the metadata cannot be verified.
    #[arg(long)]
    force: bool,
}

pub(super) async fn run(connection: &ConnectionArgs, args: AdoptArgs) -> anyhow::Result<()> {
    switch_to_owner([&args.dir], Owner::of_directories)?;
    let adoption = Adoption::plan(&local_config(connection)?, &args.dir, args.undo).await?;
    let dir = quoted(&args.dir.to_string_lossy());
    let refusal = |text: String| Err(ErrorResponse::conflict(text).into());

    let plan = plan_text(&adoption, &dir);
    match &adoption.obstacle {
        Some(Obstacle::Needed(why)) => {
            return refusal(format!(
                "{dir} cannot leave its node, because {why}. Nothing was changed. To move the whole \
                 node, start it elsewhere with all its disks. Otherwise keep it running until more \
                 nodes have joined. If other nodes have taken over, start them and try again"
            ));
        }
        Some(Obstacle::Unverified(why)) if !args.force => {
            return refusal(format!(
                "the cluster may depend on {dir}: {why}. Nothing was changed. Start the other \
                 nodes and try again. If they are only stopped and have all their disks, add \
                 --force\n{plan}"
            ));
        }
        _ => {}
    }

    let text = if args.dry_run {
        format!("{plan}Nothing was changed.\n")
    } else {
        let is_asked = !args.yes && std::io::stdin().is_terminal();
        if is_asked && !is_agreed(&format!("{plan}Type yes to continue: "))? {
            return refusal("nothing was changed".to_owned());
        }
        adoption.run()?;
        format!("{}{}", if is_asked { "" } else { &plan }, result_text(&adoption, &dir))
    };

    let result = json!({
        "dir": args.dir,
        "former_node": adoption.former_node,
        "returned_to": adoption.returns_to,
        "set_aside": adoption.set_aside(),
        "is_changed": !args.dry_run,
    });
    print_result(connection.json, &result, &text)
}

fn plan_text(adoption: &Adoption, dir: &str) -> String {
    let mut text = String::new();
    if let Some(node) = adoption.former_node.as_deref().map(printable) {
        text += &format!(
            "{dir} keeps its objects. The metadata, keys and identity of node {node} move to {}:\n  \
             {}\n",
            adoption.destination().display(),
            adoption.set_aside().join(", ")
        );
        if adoption.is_only_disk {
            text += &format!("Node {node} has no other disk, so it cannot start again.\n");
        }
    }
    if let Some(node) = adoption.returns_to.as_deref().map(printable) {
        text += &format!("The metadata, keys and identity of node {node} are restored.\n");
    }
    text
}

fn result_text(adoption: &Adoption, dir: &str) -> String {
    if let Some(node) = adoption.returns_to.as_deref().map(printable) {
        return format!("{dir} belongs to node {node} again. Start that node with it.\n");
    }
    let former = adoption.former_node.as_deref().map(printable);
    format!(
        "{dir} no longer belongs to {}. Start a node of the same cluster with it, and its objects \
         are used there.\nTo undo this, keep replaced-* and run: ferrozone disk adopt --undo {dir}\n",
        former.map_or("a node".to_owned(), |name| format!("node {name}")),
    )
}
