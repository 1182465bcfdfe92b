//! `ferrozone admin`: shows and controls a cluster through the admin API. Each resource has its own
//! commands.
//!
//! * `backup`: saving the metadata in a file.
//! * `status`: problems, then the cluster at a glance. `group`: OM, SCM and their Raft groups.
//!   `container`, `repair`, `locate`
//!   (`where`), `damage`: one resource each. `access`: who may do what. `encryption_key`: keys of
//!   the built-in key service. `workers`: background jobs. `reconcile`: orphans.
//!   `upgrade`: versions and the feature level. `coding`: the erasure code. `target`: where events
//!   and replicas go.
//!   `scrub`: verifying disks. `failure_domain`: what holds at most one replica. `iam`: accounts,
//!   users, groups, policies and access keys. `om_group`: several OM groups.
//! * `node`, `disk`: the top-level commands of these names. `waiting`: their `--wait`.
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
//! Not here: reaching the API (`connection`), exit codes (`output`), the namespace (`sh`).

mod access;
mod backup;
mod coding;
pub(crate) mod container;
mod damage;
pub(crate) mod disk;
mod encryption_key;
mod failure_domain;
mod group;
pub(crate) mod iam;
mod lifecycle;
mod limit;
mod locate;
pub(crate) mod node;
mod om_group;
pub(crate) mod reconcile;
mod repair;
mod scrub;
mod status;
pub(crate) mod target;
mod upgrade;
mod waiting;
mod workers;

use std::path::PathBuf;
use std::process::ExitCode;

use admin_api::{Client, ClusterStatus, Endpoint, Service};
use clap::{Args, Subcommand};
use serde::Serialize;
use serde_json::Value;
use wire::names::{BucketName, KeyName};

pub(crate) use self::waiting::is_transient;
use crate::address::parse_object;
use crate::connection::ConnectionArgs;
use crate::output::print_result;

/// Arguments of `ferrozone admin`.
#[derive(Debug, Args)]
pub(crate) struct AdminArgs {
    #[command(flatten)]
    connection: ConnectionArgs,
    #[command(subcommand)]
    command: AdminCommand,
}

/// Arguments of `ferrozone status`.
#[derive(Debug, Args)]
pub(crate) struct StatusArgs {
    /// Exit with code 10 if there are warnings, and with 11 if something is critical.
    #[arg(long)]
    check: bool,
    #[command(flatten)]
    connection: ConnectionArgs,
}

/// Runs `ferrozone status`.
pub(crate) async fn run_status(
    StatusArgs { check, connection }: StatusArgs,
) -> anyhow::Result<ExitCode> {
    status::run(&CliContext::connect(&connection)?, check).await
}

#[derive(Debug, Subcommand)]
enum AdminCommand {
    /// Give an app an access key, and list, import, disable or delete access keys.
    Key(iam::InAccount<iam::key::KeyCommand>),
    /// Manage IAM users, and what they may do in buckets.
    User(iam::InAccount<iam::user::UserCommand>),
    /// Manage groups of users, and what their members may do in buckets.
    Group(iam::InAccount<iam::user::GroupCommand>),
    /// Manage policies, and attach them to users, groups and roles.
    Policy(iam::InAccount<iam::policy::PolicyCommand>),
    /// Create, suspend and delete accounts, and set their quotas.
    #[command(subcommand)]
    Account(iam::account::AccountCommand),
    /// Show or limit the requests and bytes per second of an account or a user, at each gateway.
    Limit(limit::LimitArgs),
    /// List, block and take over the buckets of all accounts.
    #[command(subcommand)]
    Bucket(iam::bucket::BucketCommand),
    /// Show and change the Ozone Manager: its state, its Raft group, its members.
    Om(group::OmArgs),
    /// Add, list, move and close the OM groups that share the buckets of a large cluster.
    #[command(subcommand)]
    OmGroup(om_group::OmGroupCommand),
    /// Show and change the Storage Container Manager: its state, its Raft group, its members.
    #[command(subcommand)]
    Scm(group::GroupCommand),
    /// List and show containers and their objects, close them, or raise them to three replicas.
    #[command(subcommand)]
    Container(container::ContainerCommand),
    /// Show pipelines: which datanodes are written to together.
    #[command(subcommand)]
    Pipeline(repair::PipelineCommand),
    /// Show what the replication manager is doing and what is waiting.
    Repair,
    /// Show or choose the failure domain, of which each gets at most one replica of a container.
    FailureDomain {
        /// The new failure domain. After this choice it no longer rises by itself.
        domain: Option<failure_domain::DomainArg>,
    },
    /// Show or choose the erasure code, by which data takes less space than as three replicas.
    #[command(subcommand)]
    Coding(coding::CodingCommand),
    /// Verify all data on all disks, and show when each disk was last verified.
    #[command(subcommand)]
    Scrub(scrub::ScrubCommand),
    /// Show where an object's bytes are: blocks, containers, datanodes and disks, with health.
    Where {
        /// s3://BUCKET/KEY
        #[arg(value_parser = parse_object)]
        object: (BucketName, KeyName),
        /// A version of the object. By default the current one.
        #[arg(long, value_name = "ID")]
        version_id: Option<String>,
    },
    /// Show what lifecycle rules removed, and try rules before they remove anything.
    #[command(subcommand)]
    Lifecycle(lifecycle::LifecycleCommand),
    /// Define where alerts, events and replicas are sent, and show how far they have come.
    #[command(subcommand)]
    Target(target::TargetCommand),
    /// List, pause and resume background jobs, such as deletion and repair.
    #[command(subcommand)]
    Workers(workers::WorkersCommand),
    /// Show the program of each node, and finish an upgrade.
    #[command(subcommand)]
    Upgrade(upgrade::UpgradeCommand),
    /// Show why a request was refused, and what a user may do.
    #[command(subcommand)]
    Access(access::AccessCommand),
    /// Manage the keys by which objects are encrypted.
    #[command(subcommand)]
    EncryptionKey(encryption_key::EncryptionKeyCommand),
    /// Show the objects that are lost, unreachable or at risk, and damaged rows of metadata.
    Damage,
    /// Save the metadata of OM and SCM in one file and verify it, for `ferrozone recover`.
    Backup {
        /// File to create. It must not exist.
        file: PathBuf,
    },
    /// Compare the metadata with the datanodes: find missing blocks, and free unused ones.
    #[command(subcommand)]
    Reconcile(reconcile::ReconcileCommand),
    /// Delete an object whose metadata is damaged, or its damaged versions. Refused if it can be
    /// deleted as usual.
    DeleteDamaged {
        /// s3://BUCKET/KEY
        #[arg(value_parser = parse_object)]
        object: (BucketName, KeyName),
    },
    /// Print the answer of any path of the API as JSON: /api/v1/status ...
    Get {
        /// The path, with its query.
        path: String,
    },
}

/// Runs a command.
pub(crate) async fn run(args: AdminArgs) -> anyhow::Result<ExitCode> {
    let server = args.connection.server()?;
    let context = CliContext { api: server.admin_client()?, is_json: args.connection.json };

    match args.command {
        AdminCommand::Key(command) => iam::key::run(&context, &server, command).await?,
        AdminCommand::User(command) => iam::user::run_user(&context, command).await?,
        AdminCommand::Group(command) => iam::user::run_group(&context, command).await?,
        AdminCommand::Policy(command) => iam::policy::run(&context, command).await?,
        AdminCommand::Account(command) => {
            iam::account::run(&context, &server, command).await?;
        }
        AdminCommand::Limit(args) => limit::run(&context, args).await?,
        AdminCommand::Bucket(command) => iam::bucket::run(&context, command).await?,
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
        AdminCommand::Access(command) => access::run(&context, command).await?,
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

/// Describes the cluster: problems, then `news`, the whole in a few lines, and each datanode.
pub(crate) fn overview_text(status: &ClusterStatus, news: &str) -> String {
    format!("{}\n{}", status::text(status, news), disk::list_text(&status.datanodes))
}

/// The API, and the format in which its answers are shown.
pub(crate) struct CliContext {
    pub(crate) api: Client,
    pub(crate) is_json: bool,
}

impl CliContext {
    fn connect(connection: &ConnectionArgs) -> anyhow::Result<Self> {
        Ok(Self { api: connection.admin_client()?, is_json: connection.json })
    }

    /// Calls an endpoint and prints its response.
    pub(crate) async fn show<E: Endpoint>(
        &self,
        request: E,
        text: impl FnOnce(&E::Response) -> String,
    ) -> anyhow::Result<()> {
        let response = self.api.call(request).await?;
        self.print(&response, &text(&response))
    }

    /// Prints `text`, or with `--json` the response.
    pub(crate) fn print(&self, response: &impl Serialize, text: &str) -> anyhow::Result<()> {
        print_result(self.is_json, response, text)
    }

    /// Reports in one line that something was done. With `--json` it prints the response instead.
    pub(crate) fn done(&self, response: &impl Serialize, text: &str) -> anyhow::Result<()> {
        self.print(response, &format!("{text}\n"))
    }
}

/// Returns a value's JSON name as words in lower case: `in service` for `in_service`, and `closed`
/// for `Closed`.
pub(crate) fn word(value: &impl Serialize) -> String {
    let word = serde_json::to_value(value).ok();
    let word = word.as_ref().and_then(Value::as_str).unwrap_or("?");
    word.replace('_', " ").to_lowercase()
}
