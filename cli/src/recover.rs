//! `ferrozone recover`: brings a store back whose metadata is lost, damaged, or older than it was.
//!
//! It works on the files of a stopped node. Only `--open` and `--confirm` call a running one.
//!
//! Invariant: it reports and asks before it writes, and always names the next command.
//!
//! Not here: the recovery itself (`node::recovery`).

use std::fs::File;
use std::path::PathBuf;
use std::process::ExitCode;

use admin_api::{ConfirmRestore, ErrorResponse, OpenStore};
use anyhow::Context;
use clap::Args;
use node::config::Config;
use node::recovery::{Recovery, RecoveryOptions, RecoverySource, StoreInUse};
use node::{Endpoints, SetupError};
use platform::disk::block_file;
use wire::ids::OmGroupId;
use wire::storage::reconcile::{
    GetReconciliation, OrphanHold, ReconciliationStatus, StartReconciliation,
};

use crate::admin::reconcile;
use crate::api::CliContext;
use crate::connection::ConnectionArgs;
use crate::output::is_agreed;
use crate::owner::{Owner, switch_to_owner};
use crate::server::environment::Environment;

/// Arguments of `ferrozone recover`.
#[derive(Debug, Args)]
#[command(
    after_help = "Without --yes it reports what it found and asks. See docs/guides/recovery.md."
)]
pub(crate) struct RecoverArgs {
    /// The directories, as given to `ferrozone server` [default: ./ferrozone-data].
    #[arg(value_name = "DIR")]
    directories: Vec<PathBuf>,
    /// The node's configuration, if it has one.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Also use this backup, or the metadata in this directory. May be repeated.
    #[arg(long, value_name = "FILE")]
    from: Vec<PathBuf>,
    /// Roll back to this backup, or to the metadata on this disk, even if newer metadata exists.
    /// Can be repeated.
    #[arg(long, value_name = "FILE", conflicts_with = "from")]
    only: Vec<PathBuf>,
    /// The OM group to recover [default: that of the backup or of this node, or the one without a
    /// leader]. Group 0 is recovered together with SCM. On a running store, the only group to open
    /// or to confirm.
    #[arg(long, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u8).range(..i64::from(OmGroupId::COUNT_MAX)))]
    om_group: Option<u8>,
    /// Show the plan without changing anything.
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
    /// Declare that an absent disk or node will never run with its old metadata again. May be
    /// repeated.
    #[arg(long, value_name = "NAME")]
    lost: Vec<String>,
    /// Skip the confirmation. On a single server this also declares absent disks lost, unless there
    /// is evidence of later changes.
    #[arg(long)]
    yes: bool,
    /// Allow client requests, which a recovered store rejects at first.
    #[arg(long)]
    open: bool,
    /// Confirm that the recovered metadata is the one to keep. The data of lost writes is then
    /// deleted.
    #[arg(long, conflicts_with_all = ["from", "only", "dry_run", "lost", "yes", "open"])]
    confirm: bool,
}

/// Runs the command.
pub(crate) async fn run(mut args: RecoverArgs) -> anyhow::Result<ExitCode> {
    let environment = Environment::with([]);
    let mut config =
        environment.load(args.config.as_deref(), &args.directories).context(SetupError)?;
    args.config = environment.config_file(args.config.as_deref());
    crate::minio_volume::locate(&mut config);
    switch_to_owner(config.all_disks(), Owner::of_directories)?;
    if args.confirm {
        return confirm(&running_store(&args, &config)?, args.om_group.map(OmGroupId)).await;
    }

    let options = RecoveryOptions {
        sources: args.from.iter().chain(&args.only).map(open_source).collect::<Result<_, _>>()?,
        is_only: !args.only.is_empty(),
        lost: args.lost.clone(),
        om_group: args.om_group.map(OmGroupId),
    };
    let only_opens =
        args.open && !args.dry_run && options.sources.is_empty() && options.lost.is_empty();
    let mut recovery = match Recovery::assess(config.clone(), options).await {
        Err(error) if error.is::<StoreInUse>() && only_opens => {
            return open(&running_store(&args, &config)?, args.om_group.map(OmGroupId)).await;
        }
        Err(error) => return Err(ErrorResponse::conflict(format!("{error:#}")).into()),
        Ok(recovery) => recovery,
    };

    if !recovery.is_needed() {
        let start = recovery.start_command();
        if only_opens {
            return Err(ErrorResponse::conflict(format!(
                "start the server first, then repeat this command: {start}"
            ))
            .into());
        }
        println!(
            "There is nothing to recover, and nothing was changed. Start the server:\n  {start}"
        );
        if !args.from.is_empty() {
            println!("To roll back to a backup, specify it with --only.");
        }
        return Ok(ExitCode::SUCCESS);
    }

    loop {
        println!("{}", recovery.report());
        let command = recovery.command();
        if args.dry_run {
            println!("Nothing was changed. To recover:\n  {command}");
            return Ok(ExitCode::SUCCESS);
        }
        if !recovery.undeclared().is_empty() {
            let message = "nothing was changed. If the missing nodes or disks will never return, \
                declare them lost";
            return Err(ErrorResponse::conflict(format!("{message}:\n  {command}")).into());
        }
        if !args.yes && !is_agreed("Type yes to recover: ")? {
            return Err(ErrorResponse::conflict(format!(
                "nothing was changed. To recover:\n  {command}"
            ))
            .into());
        }

        if !recovery.needs_fetch() {
            print!("{}", recovery.run(args.open, false).await?);
            return Ok(ExitCode::SUCCESS);
        }
        println!("Fetching the backup, and checking again.\n");
        recovery = recovery.fetch().await?;
    }
}

fn open_source(path: &PathBuf) -> anyhow::Result<RecoverySource> {
    let file = path.is_file().then(|| File::open(path).map(block_file)).transpose();
    Ok(RecoverySource {
        path: path.clone(),
        file: file.with_context(|| format!("open {}", path.display()))?,
    })
}

/// Returns the admin API of the node. Of several disks, the newest file says where it listens.
fn running_store(args: &RecoverArgs, config: &Config) -> anyhow::Result<CliContext> {
    let written =
        |disk: &&PathBuf| Endpoints::file(disk).metadata().and_then(|it| it.modified()).ok();
    let newest = config.all_disks().max_by_key(written).cloned();
    let files = match config.cluster.key_file {
        Some(_) => ConnectionArgs::of_files(args.config.clone(), newest),
        None => ConnectionArgs::of_files(None, newest),
    };
    let api = files.admin_client()?;
    Ok(CliContext { api, is_json: false })
}

/// Returns the status of the groups that answer, and prints the buckets that the recovery affected.
async fn report_buckets(context: &CliContext) -> anyhow::Result<ReconciliationStatus> {
    let status = context.api.call(GetReconciliation {}).await?;
    if !status.affected_buckets.is_empty() {
        println!("The recovery has affected these buckets. They keep their objects:");
        status.affected_buckets.iter().for_each(|line| println!("  {line}"));
    }
    Ok(status)
}

async fn open(context: &CliContext, om_group: Option<OmGroupId>) -> anyhow::Result<ExitCode> {
    report_buckets(context).await?;
    let what = om_group.map_or("The store".to_owned(), |id| format!("OM group {id}"));
    match context.api.call(OpenStore { om_group }).await?.was_awaited {
        true => println!(
            "{what} is open. If no newer metadata can be found, repeat this command with \
             --confirm in place of --open."
        ),
        false => println!("{what} was open already."),
    }
    Ok(ExitCode::SUCCESS)
}

async fn confirm(context: &CliContext, om_group: Option<OmGroupId>) -> anyhow::Result<ExitCode> {
    let status = report_buckets(context).await?;
    if status.hold == Some(OrphanHold::Restore) && status.last_pass.is_none() {
        println!("Comparing the metadata with the datanodes first.");
        // It begins in all groups that answer. The confirmation names the others.
        let started = context.api.call(StartReconciliation {}).await;
        if status.silent_groups.is_empty() {
            started?;
        }
        // Datanodes that are lost never answer, and one that returns later is adopted all the same.
        let pass = reconcile::follow_pass(context, true).await?.last_pass;
        if pass.is_some_and(|pass| pass.unanswered > 0) {
            println!(
                "The replicas on absent disks were left out. They are used again if they return."
            );
        }
    }

    println!(
        "{}",
        match context.api.call(ConfirmRestore { om_group }).await?.was_awaited {
            true =>
                "Confirmed. The data of lost writes is deleted after om.delete_grace, which is an hour by default.",
            false => "Nothing was waiting for a confirmation.",
        }
    );
    if status.is_closed && om_group.is_some() {
        println!("An OM group is still closed. `ferrozone status` says how to open it.");
    } else if status.is_closed {
        println!(
            "The store is still closed. To admit clients, repeat this command with --open in place of --confirm."
        );
    }
    Ok(ExitCode::SUCCESS)
}
