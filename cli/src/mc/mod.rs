//! This program under the name `mc`: the commands of MinIO's client that health checks and init
//! scripts run inside the server's container.
//!
//! They speak only S3, so they work with any server. Scripts read their output and exit codes,
//! which therefore follow the real `mc`. Every failure ends with code 1.
//!
//! Not here: `mc admin` and copies, for which the real `mc` runs in a container of its own.

mod alias;
mod anonymous;
mod bucket;

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::bail;
use clap::{Args, Parser, Subcommand};
use node::config::parse_switch_variable;
use serde_json::Value;

pub use self::alias::has_mc_alias;
use crate::output::print_result;

/// This is Ferrozone, which has only these commands of MinIO's client. See
/// docs/guides/minio-drop-in.md.
#[derive(Debug, Parser)]
#[command(name = "mc", version)]
struct Arguments {
    #[command(flatten)]
    options: Options,
    #[command(subcommand)]
    command: Command,
}

/// The options of all commands.
#[derive(Debug, Args)]
struct Options {
    /// Configuration directory, with CA certificates in certs/CAs [default: ~/.mc].
    #[arg(long, short = 'C', global = true, env = "MC_CONFIG_DIR", value_name = "DIR")]
    config_dir: Option<PathBuf>,
    /// Accept any certificate.
    #[arg(long, global = true, env = "MC_INSECURE", value_parser = parse_switch_variable)]
    insecure: bool,
    /// Print results as JSON, one value per line.
    #[arg(long, global = true, env = "MC_JSON", value_parser = parse_switch_variable)]
    json: bool,

    // These concern progress bars, colours and traces, which are never shown.
    #[arg(long, short, global = true, hide = true)]
    quiet: bool,
    #[arg(long, global = true, hide = true)]
    no_color: bool,
    #[arg(long, alias = "dp", global = true, hide = true)]
    disable_pager: bool,
    #[arg(long, global = true, hide = true)]
    debug: bool,
}

impl Options {
    /// Prints a result: its fields as JSON, or else a line of text.
    fn report(&self, mut fields: Value, line: &str) -> anyhow::Result<()> {
        fields["status"] = "success".into();
        print_result(self.json, &fields, &format!("{line}\n"))
    }
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Manage aliases for servers and their credentials.
    #[command(subcommand)]
    Alias(alias::AliasCommand),
    /// The former name of `alias`.
    #[command(subcommand, hide = true)]
    Config(ConfigCommand),
    /// Wait until a server is ready.
    Ready(alias::ReadyArgs),
    /// Create buckets or folders.
    Mb(bucket::MbArgs),
    /// List buckets, or the objects and folders in one.
    Ls(bucket::LsArgs),
    /// Check that a bucket, a folder or an object exists.
    Stat {
        /// ALIAS/BUCKET[/KEY]
        target: String,
    },
    /// Enable, suspend or show the versioning of a bucket.
    #[command(subcommand)]
    Version(bucket::VersionCommand),
    /// Manage anonymous access.
    #[command(subcommand)]
    Anonymous(anonymous::AnonymousCommand),
    /// The former name of `anonymous`. As in the real `mc`, it does nothing.
    #[command(hide = true)]
    Policy {
        #[arg(allow_hyphen_values = true)]
        words: Vec<String>,
    },
    #[command(external_subcommand)]
    Other(Vec<String>),
}

#[derive(Debug, Subcommand)]
enum ConfigCommand {
    #[command(subcommand)]
    Host(alias::AliasCommand),
}

/// Runs the command in this program's arguments.
pub(crate) fn main() -> ExitCode {
    let outcome = match Arguments::try_parse() {
        Ok(Arguments { options, command }) => {
            crate::run_async(async { run(&options, command).await.map(|()| ExitCode::SUCCESS) })
        }
        Err(help) if !help.use_stderr() => help.exit(),
        Err(error) => Err(anyhow::anyhow!("{}", error.to_string().trim_start_matches("error: "))),
    };

    outcome.unwrap_or_else(|error| {
        eprintln!("mc: <ERROR> {}", crate::output::describe(&error));
        ExitCode::FAILURE
    })
}

async fn run(options: &Options, command: Command) -> anyhow::Result<()> {
    match command {
        Command::Alias(command) | Command::Config(ConfigCommand::Host(command)) => {
            alias::run(options, command).await
        }
        Command::Ready(args) => alias::ready(options, &args).await,
        Command::Mb(args) => bucket::mb(options, &args).await,
        Command::Ls(args) => bucket::ls(options, &args).await,
        Command::Stat { target } => bucket::stat(options, &target).await,
        Command::Version(command) => bucket::version(options, &command).await,
        Command::Anonymous(command) => anonymous::run(options, &command).await,
        Command::Policy { .. } => {
            eprintln!("mc: Please use 'mc anonymous'. Nothing was changed.");
            Ok(())
        }
        Command::Other(words) => bail!(
            "this `mc` is Ferrozone, and it has no `mc {}`. Run that with the real `mc` in a \
             container of its own, or use `ferrozone` (docs/guides/minio-drop-in.md)",
            words.first().map_or("", String::as_str)
        ),
    }
}
