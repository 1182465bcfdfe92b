//! `ferrozone admin`: internals and rare operations, one module for each subcommand. The top-level
//! commands `status`, `node` and `disk` are here too, because they share formatting with these.
//!
//! A command calls the API, then shows a table for people, or with `--json` the API's own answer.
//! The functions that make the text depend only on the answer and the current time, so that tests
//! can compare their output.
//!
//! Invariants:
//! * Commands show only what the admin API returns.
//! * A request that would remove redundancy or data is first made without force. The refusal says
//!   what would be lost.
//!
//! Not here: reaching the API (`connection`), exit codes (`output`).

mod backup;
mod coding;
mod container;
mod damage;
pub(crate) mod disk;
mod encryption_key;
mod failure_domain;
mod group;
mod lifecycle;
mod limit;
mod locate;
pub(crate) mod node;
mod om_group;
pub(crate) mod reconcile;
mod repair;
mod scrub;
pub(crate) mod status;
mod status_details;
pub(crate) mod target;
mod upgrade;
mod waiting;
mod workers;

use std::path::PathBuf;
use std::process::ExitCode;

use admin_api::{ClusterStatus, Service};
use clap::{Args, Subcommand};
use serde::Serialize;
use serde_json::Value;
use wire::names::{BucketName, KeyName};

pub(crate) use self::waiting::is_transient;
use crate::address::parse_object;
use crate::api::CliContext;
use crate::connection::ConnectionArgs;

/// Arguments of `ferrozone admin`.
#[derive(Debug, Args)]
pub(crate) struct AdminArgs {
    #[command(flatten)]
    connection: ConnectionArgs,
    #[command(subcommand)]
    command: AdminCommand,
}

#[derive(Debug, Subcommand)]
enum AdminCommand {
    /// Show or set per-gateway rate limits for accounts and users.
    Limit(limit::LimitArgs),
    /// Inspect and manage the Ozone Manager (OM), which stores object metadata.
    Om(group::OmArgs),
    /// Manage the OM groups that partition the buckets of a large cluster.
    #[command(subcommand)]
    OmGroup(om_group::OmGroupCommand),
    /// Inspect and manage the Storage Container Manager (SCM), which places data.
    #[command(subcommand)]
    Scm(group::GroupCommand),
    /// Inspect and close storage containers.
    #[command(subcommand)]
    Container(container::ContainerCommand),
    /// Inspect write pipelines.
    #[command(subcommand)]
    Pipeline(repair::PipelineCommand),
    /// Show running and queued repairs.
    Repair,
    /// Show or set the failure domain: disk, node or rack.
    FailureDomain {
        /// The new failure domain. Setting it disables the automatic choice.
        domain: Option<failure_domain::DomainArg>,
    },
    /// Show or set the erasure code.
    #[command(subcommand)]
    Coding(coding::CodingCommand),
    /// Verify the checksums of all stored data.
    #[command(subcommand)]
    Scrub(scrub::ScrubCommand),
    /// Show which disks hold an object, and the health of each replica.
    Where {
        /// s3://BUCKET/KEY
        #[arg(value_parser = parse_object)]
        object: (BucketName, KeyName),
        /// A version of the object [default: the current one].
        #[arg(long, value_name = "ID")]
        version_id: Option<String>,
    },
    /// Monitor, preview and pause lifecycle rules.
    #[command(subcommand)]
    Lifecycle(lifecycle::LifecycleCommand),
    /// Manage the targets of alerts, event notifications and replication.
    #[command(subcommand)]
    Target(target::TargetCommand),
    /// List, pause and resume background jobs, such as deletion and repair.
    #[command(subcommand)]
    Workers(workers::WorkersCommand),
    /// Show each node's version, and finalize an upgrade.
    #[command(subcommand)]
    Upgrade(upgrade::UpgradeCommand),
    /// Manage SSE-KMS encryption keys.
    #[command(subcommand)]
    EncryptionKey(encryption_key::EncryptionKeyCommand),
    /// List lost, unavailable and at-risk objects, and corrupt metadata.
    Damage,
    /// Back up all metadata to a file, for `ferrozone recover`.
    Backup {
        /// File to create. It must not exist.
        file: PathBuf,
    },
    /// Compare metadata with stored data, to find missing and orphaned blocks.
    #[command(subcommand)]
    Reconcile(reconcile::ReconcileCommand),
    /// Delete an object whose metadata is corrupt.
    ///
    /// Only the corrupt versions are deleted. The command fails if the object can be deleted
    /// normally.
    DeleteDamaged {
        /// s3://BUCKET/KEY
        #[arg(value_parser = parse_object)]
        object: (BucketName, KeyName),
    },
    /// Send a GET request to the admin API and print the JSON response.
    Get {
        /// The path and query, such as /api/v1/status.
        path: String,
    },
}

/// Runs a command.
pub(crate) async fn run(args: AdminArgs) -> anyhow::Result<ExitCode> {
    let context = CliContext::connect(&args.connection)?;

    match args.command {
        AdminCommand::Limit(args) => limit::run(&context, args).await?,
        AdminCommand::Om(command) => group::run_om(&context, command).await?,
        AdminCommand::OmGroup(command) => om_group::run(&context, command).await?,
        AdminCommand::Scm(command) => group::run(&context, Service::Scm, command).await?,
        AdminCommand::Container(command) => container::run(&context, command).await?,
        AdminCommand::Pipeline(command) => repair::run_pipeline(&context, command).await?,
        AdminCommand::Repair => repair::run(&context).await?,
        AdminCommand::FailureDomain { domain } => failure_domain::run(&context, domain).await?,
        AdminCommand::Coding(command) => coding::run(&context, command).await?,
        AdminCommand::Scrub(command) => return scrub::run(&context, command).await,
        AdminCommand::Where { object, version_id } => {
            locate::run(&context, object, version_id).await?;
        }
        AdminCommand::Lifecycle(command) => lifecycle::run(&context, command).await?,
        AdminCommand::Target(command) => target::run(&context, command).await?,
        AdminCommand::Upgrade(command) => upgrade::run(&context, command).await?,
        AdminCommand::Workers(command) => workers::run(&context, command).await?,
        AdminCommand::EncryptionKey(command) => encryption_key::run(&context, command).await?,
        AdminCommand::Damage => damage::run(&context).await?,
        AdminCommand::Backup { file } => backup::save_both(&context, &file).await?,
        AdminCommand::Reconcile(command) => reconcile::run(&context, command).await?,
        AdminCommand::DeleteDamaged { object } => damage::delete(&context, object).await?,
        AdminCommand::Get { path } => {
            let response = context.api.get_json(path).await?;
            context.done(&response, &format!("{response:#}"))?;
        }
    }

    Ok(ExitCode::SUCCESS)
}

/// Describes the cluster for `top`: its status, then `news`, and each disk.
pub(crate) fn overview_text(status: &ClusterStatus, news: &str) -> String {
    let status_text = status::text(status, status::Layout::PLAIN);
    format!("{status_text}\n{news}\n{}", disk::list_text(&status.datanodes))
}

/// Returns a value's JSON name as words in lower case: `in service` for `in_service`, and `closed`
/// for `Closed`.
pub(crate) fn word(value: &impl Serialize) -> String {
    let word = serde_json::to_value(value).ok();
    let word = word.as_ref().and_then(Value::as_str).unwrap_or("?");
    word.replace('_', " ").to_lowercase()
}
