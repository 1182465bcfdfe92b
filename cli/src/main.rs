//! The `ferrozone` program: `server` runs the roles, `cluster` makes the files of nodes, `env`
//! prints client settings, `mb`, `ls`, `du`, `cp`, `mv`, `sync`, `mirror`, `cat`, `rm`, `rb` and
//! `share` use S3, `admin` and `sh` manage a cluster, `top` shows it live, `doctor` looks for
//! faults, `bench` measures, `completions` and `man` print what shells and `man` need.
//!
//! Exit codes: 0 success; 1 failure, explained on standard error; 2 wrong arguments; 78 (EX_CONFIG)
//! a configuration or data directory that cannot be used. `admin`, `sh` and `bench` have more,
//! which their help lists.

mod admin_cli;
mod backup;
mod bench;
mod certificates;
mod cluster_init;
mod data_dir;
mod doctor;
mod env;
mod fresh_file;
mod manual;
mod reach;
mod s3_cli;
mod salvage;
mod server;
mod sh_cli;
mod show;
mod top;

use std::process::ExitCode;

use clap::{CommandFactory, Parser, Subcommand};

/// Exit code of sysexits.h for something in an unconfigured or misconfigured state.
const EXIT_CONFIG: u8 = 78;

#[derive(Debug, Parser)]
#[command(name = "ferrozone", version, about = "An S3-compatible object service in one program")]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run the service: all roles in one process, or a node of a cluster.
    Server(server::ServerArgs),
    /// Print client settings for a server's data directory.
    Env(env::EnvArgs),
    /// Make a bucket.
    Mb(s3_cli::MbArgs),
    /// List buckets, or the objects and folders in one.
    Ls(s3_cli::LsArgs),
    /// Say how much the objects in buckets and folders take.
    Du(s3_cli::DuArgs),
    /// Copy files to S3, from S3, or within S3.
    Cp(s3_cli::CpArgs),
    /// Move files to S3, from S3, or within S3.
    Mv(s3_cli::MvArgs),
    /// Make a folder or bucket like another one, by copying what differs.
    Sync(s3_cli::SyncArgs),
    /// Bring buckets over from another S3 server, with all versions.
    Mirror(s3_cli::MirrorArgs),
    /// Print an object.
    Cat(s3_cli::CatArgs),
    /// Delete an object, or a folder with all objects in it.
    Rm(s3_cli::RmArgs),
    /// Make a link with which anyone can fetch or store an object for some time.
    Share(s3_cli::ShareArgs),
    /// Remove an empty bucket.
    Rb(s3_cli::RbArgs),
    /// Make the files of a cluster's nodes.
    Cluster(cluster_init::ClusterArgs),
    /// Manage a cluster: status, datanodes, containers, repair, where a key is.
    Admin(admin_cli::AdminArgs),
    /// Look for what makes a server slow, unreachable or unsafe, and say what to do.
    Doctor(doctor::DoctorArgs),
    /// Show the cluster live in a terminal.
    Top(top::TopArgs),
    /// Manage Ozone's namespace: volumes, buckets, links, quotas, keys.
    Sh(sh_cli::ShArgs),
    /// Measure an S3 endpoint.
    Bench(Box<bench::BenchArgs>),
    /// Print a script that completes commands in a shell.
    Completions(manual::CompletionsArgs),
    /// Print a page for man.
    Man(manual::ManArgs),
}

fn main() -> ExitCode {
    let outcome = match Arguments::parse().command {
        Command::Server(args) => server::run(args),
        Command::Env(args) => env::run(&args).map(|()| ExitCode::SUCCESS),
        Command::Mb(args) => run_async(s3_cli::mb(args)),
        Command::Ls(args) => run_async(s3_cli::ls(args)),
        Command::Du(args) => run_async(s3_cli::du(args)),
        Command::Cp(args) => run_async(s3_cli::cp(args)),
        Command::Mv(args) => run_async(s3_cli::mv(args)),
        Command::Sync(args) => run_async(s3_cli::sync(args)),
        Command::Mirror(args) => run_async(s3_cli::mirror(args)),
        Command::Cat(args) => run_async(s3_cli::cat(args)),
        Command::Rm(args) => run_async(s3_cli::rm(args)),
        Command::Share(args) => run_async(s3_cli::share(args)),
        Command::Rb(args) => run_async(s3_cli::rb(args)),
        Command::Cluster(args) => cluster_init::run(&args).map(|()| ExitCode::SUCCESS),
        Command::Admin(args) => run_async(admin_cli::run(args)),
        Command::Doctor(args) => run_async(doctor::run(args)),
        Command::Top(args) => run_async(top::run(args)),
        Command::Sh(args) => run_async(sh_cli::run(args)),
        Command::Bench(args) => run_async(bench::run(*args)),
        Command::Completions(args) => manual::completions(&args, Arguments::command()),
        Command::Man(args) => manual::man(&args, Arguments::command()),
    };
    outcome.unwrap_or_else(|error| {
        eprintln!("ferrozone: {error:#}");
        match (error.downcast_ref::<node::Unusable>(), error.downcast_ref::<admin_api::Refusal>()) {
            (Some(_), _) => ExitCode::from(EXIT_CONFIG),
            (_, Some(refusal)) => ExitCode::from(reach::exit_code(refusal)),
            _ => ExitCode::FAILURE,
        }
    })
}

fn run_async(work: impl Future<Output = anyhow::Result<ExitCode>>) -> anyhow::Result<ExitCode> {
    tokio::runtime::Builder::new_multi_thread().enable_all().build()?.block_on(work)
}
