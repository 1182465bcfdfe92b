//! The `ferrozone` program: `Command` lists what it does.
//!
//! All commands share three things (docs/reference/cli.md): `address` parses `s3://`, `connection`
//! finds the server, and `output` has `--json` and the exit codes.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests read their own files"))]

mod address;
mod admin;
mod api;
mod atomic_file;
mod bench;
mod bucket;
mod cluster;
mod connection;
mod doctor;
mod env;
mod help;
mod iam;
mod input;
mod json;
mod login;
mod manual;
mod mc;
mod minio;
mod minio_env;
mod minio_volume;
mod output;
mod owner;
mod point_in_time;
mod provision;
mod ready;
mod recover;
mod restart;
mod s3;
mod server;
mod setting;
mod show;
mod snapshot_client;
mod stat;
mod temporary;
mod top;
mod volume;

use std::ffi::OsString;
use std::process::ExitCode;

use clap::error::ErrorKind;
use clap::{CommandFactory, Parser, Subcommand};

pub use self::mc::has_mc_alias;

#[derive(Debug, Parser)]
#[command(name = "ferrozone", version, about = "An S3-compatible object store in a single binary")]
#[command(after_help = format!("{}\n\n{}", connection::SERVER_ORDER, output::EXIT_CODES))]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Start a server, standalone or as a cluster node.
    Server(Box<server::ServerArgs>),
    /// Save a server's URL and an access key as a profile, or manage profiles.
    Login(login::LoginArgs),
    /// Delete a saved profile.
    Logout(login::LogoutArgs),
    /// Show health, redundancy, capacity and problems.
    Status(admin::status::StatusArgs),
    /// Check whether the server is ready, for container health checks.
    Ready(ready::ReadyArgs),
    /// Print settings for S3 clients, such as the aws cli and rclone.
    Env(env::EnvArgs),
    /// Create a bucket.
    Mb(s3::MbArgs),
    /// List buckets, or the objects and folders in one.
    Ls(s3::LsArgs),
    /// Show the metadata of an object or the settings of a bucket.
    Stat(stat::StatArgs),
    /// Show the space used by buckets and folders.
    Du(s3::DuArgs),
    /// Copy files to S3, from S3, or within S3.
    Cp(s3::CpArgs),
    /// Move files to S3, from S3, or within S3.
    Mv(s3::MvArgs),
    /// Synchronize a directory or bucket with another.
    Sync(s3::SyncArgs),
    /// Migrate buckets from another S3 server or from MinIO's drives.
    Mirror(s3::MirrorArgs),
    /// Stream the changes to a bucket.
    Watch(s3::WatchArgs),
    /// Write an object to standard output.
    Cat(s3::CatArgs),
    /// Delete an object or a folder.
    Rm(s3::RmArgs),
    /// Restore a deleted object or folder.
    Undelete(s3::UndeleteArgs),
    /// Restore an object or folder to a point in time.
    Restore(s3::RestoreArgs),
    /// Create a presigned URL for downloading or uploading an object.
    Share(s3::ShareArgs),
    /// Delete an empty bucket.
    Rb(s3::RbArgs),
    /// Create, list and configure buckets.
    Bucket(bucket::BucketArgs),
    /// Create, compare, roll back, clone and schedule bucket snapshots.
    Snapshot(s3::snapshot::SnapshotArgs),
    /// List, drain, replace and remove nodes.
    Node(admin::node::NodeArgs),
    /// List, drain, replace and move disks.
    Disk(admin::disk::DiskArgs),
    /// Recover from lost, corrupt or rolled-back metadata.
    Recover(recover::RecoverArgs),
    /// Add nodes with a join token, or rotate the cluster key.
    Cluster(cluster::ClusterArgs),
    /// Alerts, scrubs, backups, upgrades and internals.
    Admin(admin::AdminArgs),
    /// Apply a file that declares buckets, users, access keys and policies.
    Provision(provision::ProvisionArgs),
    /// Diagnose performance, network and configuration problems.
    Doctor(doctor::DoctorArgs),
    /// Show live requests, bottlenecks and disks.
    Top(top::TopArgs),
    /// Manage volumes, which group buckets under one owner and quota.
    Volume(volume::VolumeArgs),
    #[command(flatten)]
    Iam(iam::IamCommand),
    /// Delete MinIO's files after the drop-in mode has imported them.
    PurgeMinio(minio_volume::cleanup::CleanupArgs),
    /// Benchmark an S3 endpoint.
    Bench(Box<bench::BenchArgs>),
    /// Print a shell completion script.
    Completions(manual::CompletionsArgs),
    /// Print a man page.
    Man(manual::ManArgs),
    /// Print the version.
    Version,
}

/// Runs the command that the arguments of the process name.
pub fn main() -> ExitCode {
    if minio::is_started_as("mc") {
        return mc::main();
    }

    let words = minio::arguments()
        .map_err(|error| Arguments::command().error(ErrorKind::InvalidSubcommand, error));
    let arguments = match words.and_then(parse) {
        Ok(arguments) => arguments,
        Err(error) => return output::reject_arguments(&error),
    };

    let outcome = match arguments.command {
        Command::Server(args) => server::run(*args),
        Command::Login(args) => run_async(login::login(args)),
        Command::Logout(args) => login::logout(&args),
        Command::Status(args) => run_async(admin::status::run(args)),
        Command::Ready(args) => ready::run(&args),
        Command::Env(args) => env::run(&args).map(|()| ExitCode::SUCCESS),
        Command::Mb(args) => run_async(s3::mb(args)),
        Command::Ls(args) => run_async(s3::ls(args)),
        Command::Stat(args) => run_async(stat::run(args)),
        Command::Du(args) => run_async(s3::du(args)),
        Command::Cp(args) => run_async(s3::cp(args)),
        Command::Mv(args) => run_async(s3::mv(args)),
        Command::Sync(args) => run_async(s3::sync(args)),
        Command::Mirror(args) => run_async(s3::mirror(args)),
        Command::Watch(args) => run_async(s3::watch(args)),
        Command::Cat(args) => run_async(s3::cat(args)),
        Command::Rm(args) => run_async(s3::rm(args)),
        Command::Undelete(args) => run_async(s3::undelete(args)),
        Command::Restore(args) => run_async(s3::restore(args)),
        Command::Share(args) => run_async(s3::share(args)),
        Command::Rb(args) => run_async(s3::rb(args)),
        Command::Bucket(args) => run_async(bucket::run(args)),
        Command::Snapshot(args) => run_async(s3::snapshot::run(args)),
        Command::Node(args) => run_async(admin::node::run(args)),
        Command::Disk(args) => run_async(admin::disk::run(args)),
        Command::Recover(args) => run_async(recover::run(args)),
        Command::Cluster(args) => run_async(cluster::run(args)),
        Command::Admin(args) => run_async(admin::run(args)),
        Command::Provision(args) => run_async(provision::run(args)),
        Command::Doctor(args) => run_async(doctor::run(args)),
        Command::Top(args) => run_async(top::run(args)),
        Command::Volume(args) => run_async(volume::run(args)),
        Command::Iam(command) => run_async(iam::run(command)),
        Command::PurgeMinio(args) => run_async(minio_volume::cleanup::run(args)),
        Command::Bench(args) => run_async(bench::run(*args)),
        Command::Completions(args) => manual::completions(&args, Arguments::command()),
        Command::Man(args) => manual::man(&args, help::arranged(Arguments::command())),
        Command::Version => {
            output::print(&Arguments::command().render_version()).map(|()| ExitCode::SUCCESS)
        }
    };

    outcome.unwrap_or_else(|error| output::fail(&error))
}

/// Parses the arguments. Only if they run no command is the help arranged, because that takes time.
fn parse(words: Vec<OsString>) -> Result<Arguments, clap::Error> {
    let words = connection::move_leading_options(words);
    Arguments::try_parse_from(&words).map_err(|error| {
        let mut program = help::arranged(Arguments::command());
        let error = program.try_get_matches_from_mut(&words).err().unwrap_or(error);
        help::with_tip(error, &program, &words)
    })
}

fn run_async(work: impl Future<Output = anyhow::Result<ExitCode>>) -> anyhow::Result<ExitCode> {
    tokio::runtime::Builder::new_multi_thread().enable_all().build()?.block_on(work)
}
