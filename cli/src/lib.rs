//! The `ferrozone` program: `Command` lists what it does.
//!
//! All commands share three things (docs/cli.md): `address` parses `s3://`, `connection` finds the
//! server, and `output` has `--json` and the exit codes.

mod address;
mod admin;
mod atomic_file;
mod bench;
mod bucket;
mod cluster;
mod connection;
mod doctor;
mod env;
mod help;
mod login;
mod manual;
mod mc;
mod minio;
mod output;
mod provision;
mod ready;
mod recover;
mod restart;
mod s3;
mod server;
mod sh;
mod show;
mod snapshot_client;
mod temporary;
mod top;

use std::ffi::OsString;
use std::process::ExitCode;

use clap::error::ErrorKind;
use clap::{CommandFactory, Parser, Subcommand};

pub use self::mc::has_mc_alias;

#[derive(Debug, Parser)]
#[command(name = "ferrozone", version, about = "An S3-compatible object service in one program")]
#[command(after_help = format!("{}\n\n{}", connection::SERVER_ORDER, output::EXIT_CODES))]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run the service: all roles in one process, or a node of a cluster.
    Server(Box<server::ServerArgs>),
    /// Save the URL of a server and an access key as a profile, which all commands then use.
    Login(login::LoginArgs),
    /// Delete a saved profile.
    Logout(login::LogoutArgs),
    /// Show what is wrong with the store, and the store at a glance.
    Status(admin::StatusArgs),
    /// Check that the server of this container is ready.
    Ready(ready::ReadyArgs),
    /// Print client settings for a server on this machine.
    Env(env::EnvArgs),
    /// Make a bucket.
    Mb(s3::MbArgs),
    /// List buckets, or the objects and folders in one.
    Ls(s3::LsArgs),
    /// Show all about an object or a bucket.
    Stat(s3::StatArgs),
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
    /// Print the changes of a bucket as they happen.
    Watch(s3::WatchArgs),
    /// Print an object.
    Cat(s3::CatArgs),
    /// Delete an object, or a folder with all objects in it.
    Rm(s3::RmArgs),
    /// Restore a deleted object, or all deleted objects in a folder.
    Undelete(s3::UndeleteArgs),
    /// Make an object or a folder what it was at a time.
    Restore(s3::RestoreArgs),
    /// Make a link with which anyone can fetch or store an object for some time.
    Share(s3::ShareArgs),
    /// Remove an empty bucket.
    Rb(s3::RbArgs),
    /// Show and change the settings of a bucket: versioning, lifecycle, public access, quota.
    Bucket(bucket::BucketArgs),
    /// Take snapshots of a bucket, and compare, roll back, clone or schedule them.
    Snapshot(s3::snapshot::SnapshotArgs),
    /// List, drain, replace and remove the machines of a cluster.
    Node(admin::node::NodeArgs),
    /// List, drain, replace and move disks.
    Disk(admin::disk::DiskArgs),
    /// Bring a store back whose metadata is lost, damaged, or older than it was.
    Recover(recover::RecoverArgs),
    /// Let more machines join a cluster, or replace its key.
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    /// Manage access keys, users, repair and internals.
    Admin(admin::AdminArgs),
    /// Declare buckets, users, access keys and policies in one file, and make a server match it.
    Provision(provision::ProvisionArgs),
    /// Look for what makes a server slow, unreachable or unsafe, and say what to do.
    Doctor(doctor::DoctorArgs),
    /// Show the cluster live in a terminal.
    Top(top::TopArgs),
    /// Manage Ozone's namespace: volumes, their buckets, and links.
    Sh(sh::ShArgs),
    /// Measure an S3 endpoint.
    Bench(Box<bench::BenchArgs>),
    /// Print a script that completes commands in a shell.
    Completions(manual::CompletionsArgs),
    /// Print a page for man.
    Man(manual::ManArgs),
    /// Print the version of this program.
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
        Err(error) => return output::refuse_arguments(&error),
    };

    let outcome = match arguments.command {
        Command::Server(args) => server::run(*args),
        Command::Login(args) => run_async(login::login(args)),
        Command::Logout(args) => login::logout(&args),
        Command::Status(args) => run_async(admin::run_status(args)),
        Command::Ready(args) => ready::run(&args),
        Command::Env(args) => env::run(&args).map(|()| ExitCode::SUCCESS),
        Command::Mb(args) => run_async(s3::mb(args)),
        Command::Ls(args) => run_async(s3::ls(args)),
        Command::Stat(args) => run_async(s3::stat(args)),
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
        Command::Cluster(command) => run_async(cluster::run(command)),
        Command::Admin(args) => run_async(admin::run(args)),
        Command::Provision(args) => run_async(provision::run(args)),
        Command::Doctor(args) => run_async(doctor::run(args)),
        Command::Top(args) => run_async(top::run(args)),
        Command::Sh(args) => run_async(sh::run(args)),
        Command::Bench(args) => run_async(bench::run(*args)),
        Command::Completions(args) => manual::completions(&args, Arguments::command()),
        Command::Man(args) => manual::man(&args, help::arranged(Arguments::command())),
        Command::Version => {
            output::print(&Arguments::command().render_version()).map(|()| ExitCode::SUCCESS)
        }
    };

    outcome.unwrap_or_else(|error| output::report(&error))
}

/// Parses the arguments. Only if they run no command is the help arranged, because that takes time.
fn parse(words: Vec<OsString>) -> Result<Arguments, clap::Error> {
    Arguments::try_parse_from(&words).map_err(|error| {
        help::arranged(Arguments::command()).try_get_matches_from(&words).err().unwrap_or(error)
    })
}

fn run_async(work: impl Future<Output = anyhow::Result<ExitCode>>) -> anyhow::Result<ExitCode> {
    tokio::runtime::Builder::new_multi_thread().enable_all().build()?.block_on(work)
}
