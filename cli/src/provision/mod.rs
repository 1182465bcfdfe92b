//! `ferrozone provision` and `ferrozone server --provision`: make a server match a file that
//! declares its accounts, buckets, users, groups, roles, policies, providers and quotas.
//!
//! ```text
//!   file (read, check) --+
//!                        +--> plan (compare, find conflicts) --> apply (one call for each step)
//!   store (read) --------+--> export
//! ```
//!
//! `entity` compares one user, group, role or policy. `record` says what the file has declared
//! before, and `startup` applies it when a server starts.
//!
//! Invariant: nothing changes before the whole file is checked. The steps are not one transaction,
//! but each plan starts from what the server has, so a second run completes an interrupted one.

mod apply;
pub(crate) mod entity;
mod export;
mod file;
mod plan;
mod record;
mod startup;
mod store;

use std::path::PathBuf;
use std::process::ExitCode;

use admin_api::{Client, ClientKey, ErrorResponse};
use clap::{Args, Subcommand};
use http_client::CertificatePin;
use node::Node;
use node::identity::ClusterIdentity;
use s3_client::{Credentials, S3Client};

pub(crate) use self::startup::{apply_at_start, check, finish};
use self::store::Store;
use crate::api::CliContext;
use crate::connection::ConnectionArgs;
use crate::connection::tls::OwnCertificate;
use crate::output::Exit;
use crate::show::printable;

/// Arguments of `ferrozone provision`.
#[derive(Debug, Args)]
pub(crate) struct ProvisionArgs {
    #[command(flatten)]
    connection: ConnectionArgs,
    #[command(subcommand)]
    command: ProvisionCommand,
}

#[derive(Debug, Subcommand)]
enum ProvisionCommand {
    /// Show what apply would change.
    Plan {
        #[command(flatten)]
        file: FileArgs,
        /// Exit with code 10 if there are changes.
        #[arg(long)]
        check: bool,
    },
    /// Show the changes and apply them.
    Apply(FileArgs),
    /// Export the current configuration, without secrets.
    Export,
}

#[derive(Debug, Args)]
struct FileArgs {
    /// The TOML file (docs/guides/provisioning.md).
    file: PathBuf,
    /// Also delete the users, access keys, policies, settings and empty buckets that the file does
    /// not declare.
    #[arg(long)]
    prune: bool,
}

/// Runs a command.
pub(crate) async fn run(args: ProvisionArgs) -> anyhow::Result<ExitCode> {
    let server = args.connection.server()?;
    let context = CliContext { api: server.admin_client()?, is_json: args.connection.json };
    let store = Store::open(&context.api, server.s3_client()?).await?;
    let show_plan = async |FileArgs { file, prune }| {
        let declaration = file::load(&file, &store.account.id)?;
        let record = plan::record_of(&store, &declaration).await?;
        let plan = plan::make(&store, &declaration, &record, prune).await?;
        context.print(&plan, &plan.to_string())?;
        anyhow::Ok((record, plan))
    };

    match args.command {
        ProvisionCommand::Plan { file, check } => {
            let (_, plan) = show_plan(file).await?;
            reject_conflicts("the file conflicts with the server", &plan.conflicts)?;
            let is_equal = plan.changes.is_empty() && plan.rewrites.is_empty() && !plan.is_partial;
            if check && !is_equal {
                return Ok(Exit::Warning.into());
            }
        }
        ProvisionCommand::Apply(file) => {
            let (record, plan) = show_plan(file).await?;
            let (has_changes, is_partial) = (!plan.changes.is_empty(), plan.is_partial);
            let conflicts = plan.conflicts.clone();
            let outcome = apply::run(&store, &record, plan).await?;

            for rejection in &outcome.unwritten {
                eprintln!("ferrozone: {}", printable(rejection));
            }
            let conflicts = [conflicts, outcome.rejections].concat();
            reject_conflicts("the file was applied, except for these conflicts", &conflicts)?;
            if is_partial || !outcome.unwritten.is_empty() {
                return Ok(Exit::Warning.into());
            }
            if has_changes && !context.is_json {
                context.done(&(), "Done.")?;
            }
        }
        ProvisionCommand::Export => {
            let text = export::export(&store).await?;
            context.print(&toml::from_str::<toml::Table>(&text)?, &text)?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn reject_conflicts(heading: &str, conflicts: &[String]) -> anyhow::Result<()> {
    if conflicts.is_empty() {
        return Ok(());
    }
    let lines: String = conflicts.iter().map(|line| format!("\n  {line}")).collect();
    Err(ErrorResponse::conflict(format!("{heading}:{lines}")).into())
}

/// Returns clients of a node's admin port and its S3. They sign with the cluster key and as the root user.
pub(crate) fn own_clients(node: &Node) -> anyhow::Result<(Client, S3Client)> {
    let (config, endpoints) = (node.config(), node.endpoints());
    let cluster = ClusterIdentity::load(&config.cluster_file())?;
    let key = ClientKey::Cluster(cluster.key()?);
    let pinned = endpoints.fingerprint.filter(|_| endpoints.admin.starts_with("https:"));
    let pinned = pinned.map(|it| CertificatePin::Authority(it).into_tls(None, None));
    let own = config.admin.certificate.as_deref().map(OwnCertificate::read).transpose()?;
    let admin_tls = own.map(|it| it.pinned(None, None)).or(pinned);
    let api = Client::new(endpoints.admin.parse()?, admin_tls, key);

    let (root, _) = node.root_credentials();
    let s3 = S3Client::new(s3_client::Config {
        credentials: Some(Credentials::new(&root.access_key, &root.secret_key)),
        region: endpoints.region.clone(),
        dial: node.in_process_dial(),
        ..s3_client::Config::new("http://127.0.0.1".parse()?)
    });
    Ok((api, s3))
}
