//! The `ferrozone` program: `server` runs the roles, `disk` replaces a disk, `cluster` makes the
//! files of nodes, `env` prints client settings,
//! `mb`, `ls`, `du`, `cp`, `mv`, `sync`, `mirror`, `cat`, `rm`, `rb` and
//! `share` use S3, `admin` and `sh` manage a cluster, `provision` makes it match a file, `top`
//! shows it live, `doctor` looks for faults, `bench` measures, `completions` and `man` print what
//! shells and `man` need.
//!
//! Exit codes: 0 success; 1 failure, explained on standard error; 2 wrong arguments; 78 (EX_CONFIG)
//! a configuration or data directory that cannot be used. `admin`, `sh` and `bench` have more,
//! which their help lists.

mod admin;
mod atomic_file;
mod backup;
mod bench;
mod certificates;
mod cluster_init;
mod connection;
mod data_dir;
mod disk;
mod doctor;
mod env;
mod manual;
mod provision;
mod restart;
mod s3;
mod salvage;
mod server;
mod sh;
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
    Mb(s3::MbArgs),
    /// List buckets, or the objects and folders in one.
    Ls(s3::LsArgs),
    /// Say how much the objects in buckets and folders take.
    Du(s3::DuArgs),
    /// Copy files to S3, from S3, or within S3.
    Cp(s3::CpArgs),
    /// Move files to S3, from S3, or within S3.
    Mv(s3::MvArgs),
    /// Make a folder or bucket like another one, by copying what differs.
    Sync(s3::SyncArgs),
    /// Bring buckets over from another S3 server, with all versions.
    Mirror(s3::MirrorArgs),
    /// Print an object.
    Cat(s3::CatArgs),
    /// Delete an object, or a folder with all objects in it.
    Rm(s3::RmArgs),
    /// Make a link with which anyone can fetch or store an object for some time.
    Share(s3::ShareArgs),
    /// Remove an empty bucket.
    Rb(s3::RbArgs),
    /// Replace a disk of a server that has several.
    Disk(disk::DiskArgs),
    /// Make the files of a cluster's nodes.
    Cluster(cluster_init::ClusterArgs),
    /// Manage a cluster: status, access keys, users, datanodes, containers, repair.
    Admin(admin::AdminArgs),
    /// Declare buckets, users, keys and policies in one file, and make a server match it.
    Provision(provision::ProvisionArgs),
    /// Look for what makes a server slow, unreachable or unsafe, and say what to do.
    Doctor(doctor::DoctorArgs),
    /// Show the cluster live in a terminal.
    Top(top::TopArgs),
    /// Manage Ozone's namespace: volumes, buckets, links, quotas, keys.
    Sh(sh::ShArgs),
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
        Command::Mb(args) => run_async(s3::mb(args)),
        Command::Ls(args) => run_async(s3::ls(args)),
        Command::Du(args) => run_async(s3::du(args)),
        Command::Cp(args) => run_async(s3::cp(args)),
        Command::Mv(args) => run_async(s3::mv(args)),
        Command::Sync(args) => run_async(s3::sync(args)),
        Command::Mirror(args) => run_async(s3::mirror(args)),
        Command::Cat(args) => run_async(s3::cat(args)),
        Command::Rm(args) => run_async(s3::rm(args)),
        Command::Share(args) => run_async(s3::share(args)),
        Command::Rb(args) => run_async(s3::rb(args)),
        Command::Disk(args) => disk::run(&args).map(|()| ExitCode::SUCCESS),
        Command::Cluster(args) => cluster_init::run(&args).map(|()| ExitCode::SUCCESS),
        Command::Admin(args) => run_async(admin::run(args)),
        Command::Provision(args) => run_async(provision::run(args)),
        Command::Doctor(args) => run_async(doctor::run(args)),
        Command::Top(args) => run_async(top::run(args)),
        Command::Sh(args) => run_async(sh::run(args)),
        Command::Bench(args) => run_async(bench::run(*args)),
        Command::Completions(args) => manual::completions(&args, Arguments::command()),
        Command::Man(args) => manual::man(&args, Arguments::command()),
    };

    outcome.unwrap_or_else(|error| {
        eprintln!("ferrozone: {error:#}");
        match (error.downcast_ref::<node::SetupError>(), error.downcast_ref::<admin_api::Refusal>())
        {
            (Some(_), _) => ExitCode::from(EXIT_CONFIG),
            (_, Some(refusal)) => ExitCode::from(connection::exit_code(refusal)),
            _ => ExitCode::FAILURE,
        }
    })
}

fn run_async(work: impl Future<Output = anyhow::Result<ExitCode>>) -> anyhow::Result<ExitCode> {
    tokio::runtime::Builder::new_multi_thread().enable_all().build()?.block_on(work)
}
