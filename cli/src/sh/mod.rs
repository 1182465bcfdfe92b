//! `ferrozone sh`: works with what only Ozone's namespace has: volumes, their buckets, and links.
//!
//! Verbs and addresses are those of Ozone's shell: `/volume` and `/volume/bucket`. S3 sees only the
//! volume `s3v`, so `s3://bucket` means `/s3v/bucket`.
//!
//! Not here: objects (`s3`), the settings of buckets (`bucket`).

mod bucket;
mod volume;

use std::process::ExitCode;

use clap::{Args, Subcommand};
use node::config::Size;
use wire::names::BucketName;
use wire::operator::Quota;

use crate::admin::CliContext;
use crate::admin::iam::bucket::s3_volume;
use crate::connection::ConnectionArgs;
use crate::output::usage;
use crate::show::used;

/// Arguments of `ferrozone sh`.
#[derive(Debug, Args)]
pub(crate) struct ShArgs {
    #[command(flatten)]
    connection: ConnectionArgs,
    #[command(subcommand)]
    command: ShCommand,
}

#[derive(Debug, Subcommand)]
enum ShCommand {
    /// Manage volumes: the buckets of an account or tenant, with an owner and quotas.
    #[command(subcommand)]
    Volume(volume::VolumeCommand),
    /// Manage buckets of any volume, and links to them.
    #[command(subcommand)]
    Bucket(bucket::BucketCommand),
    /// Says where its former commands went.
    #[command(hide = true, disable_help_flag = true)]
    Key {
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        words: Vec<String>,
    },
}

/// The former commands of `sh key`, each with what replaces it.
const MOVED: [(&str, &str); 10] = [
    ("list", "ls -r s3://BUCKET/PREFIX"),
    ("ls", "ls -r s3://BUCKET/PREFIX"),
    ("info", "stat s3://BUCKET/KEY"),
    ("put", "cp FILE s3://BUCKET/KEY"),
    ("get", "cp s3://BUCKET/KEY FILE"),
    ("cat", "cat s3://BUCKET/KEY"),
    ("delete", "rm s3://BUCKET/KEY"),
    ("versions", "ls --versions s3://BUCKET/KEY"),
    ("undelete", "undelete s3://BUCKET/KEY"),
    ("restore", "restore s3://BUCKET/KEY --at TIME"),
];

/// Runs a command.
pub(crate) async fn run(args: ShArgs) -> anyhow::Result<ExitCode> {
    let ShArgs { connection, command } = args;
    let context =
        || anyhow::Ok(CliContext { api: connection.admin_client()?, is_json: connection.json });
    match command {
        ShCommand::Volume(command) => volume::run(&context()?, command).await?,
        ShCommand::Bucket(command) => bucket::run(&context()?, command).await?,
        ShCommand::Key { words } => {
            let moved = words.iter().find_map(|word| MOVED.iter().find(|(old, _)| old == word));
            return Err(usage(match moved {
                Some((old, new)) => format!("\"sh key {old}\" is now \"ferrozone {new}\""),
                None => "\"sh key\" is now ls, stat, cp, cat, rm, undelete and restore".to_owned(),
            }));
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Splits an address into its names.
fn parts<const N: usize>(address: &str) -> anyhow::Result<[BucketName; N]> {
    const FORMS: [&str; 2] = ["/VOLUME", "/VOLUME/BUCKET or s3://BUCKET"];
    let parts = address.strip_prefix('/').unwrap_or(address).split('/').map(BucketName::new);
    let names: Vec<_> =
        parts.collect::<Result<_, _>>().map_err(|error| usage(error.to_string()))?;
    let wrong = |_| usage(format!("{address:?} is no address here: write {}", FORMS[N - 1]));
    names.try_into().map_err(wrong)
}

/// Parses `/VOLUME`.
fn parse_volume(address: &str) -> anyhow::Result<BucketName> {
    let [volume] = parts(address)?;
    Ok(volume)
}

/// Parses `/VOLUME/BUCKET` or `s3://BUCKET`.
fn parse_bucket(address: &str) -> anyhow::Result<(BucketName, BucketName)> {
    if address.starts_with("s3://") {
        let bucket = crate::address::parse_bucket(address);
        return Ok((s3_volume(), bucket.map_err(|error| usage(error.to_string()))?));
    }
    Ok(parts(address)?.into())
}

/// Quotas on the command line, with Ozone's names.
#[derive(Debug, Clone, Copy, Args)]
struct QuotaArgs {
    /// Quota of bytes in objects and parts of uploads, before replication: 10GiB, 5TiB.
    #[arg(long, value_name = "SIZE", visible_alias = "quota")]
    space_quota: Option<Size>,
    /// Quota of objects and unfinished uploads in a bucket, or of buckets in a volume.
    #[arg(long, value_name = "COUNT")]
    namespace_quota: Option<u64>,
}

impl QuotaArgs {
    /// Returns `current`, changed by the quotas that are given.
    fn apply_to(self, current: Quota) -> Quota {
        Quota {
            bytes: self.space_quota.map(|size| size.0).or(current.bytes),
            count: self.namespace_quota.or(current.count),
        }
    }

    fn is_empty(self) -> bool {
        self.space_quota.is_none() && self.namespace_quota.is_none()
    }
}

/// The quotas to remove.
#[derive(Debug, Clone, Copy, Args)]
struct ClearQuotaArgs {
    /// Remove the quota of bytes.
    #[arg(long)]
    space_quota: bool,
    /// Remove the quota of objects or buckets.
    #[arg(long)]
    namespace_quota: bool,
}

impl ClearQuotaArgs {
    /// Returns `current` without the named quotas, or without any if none is named.
    fn from(self, current: Quota) -> Quota {
        if !self.space_quota && !self.namespace_quota {
            return Quota::default();
        }
        Quota {
            bytes: current.bytes.filter(|_| !self.space_quota),
            count: current.count.filter(|_| !self.namespace_quota),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_have_as_many_parts_as_their_noun() {
        let name = |text| BucketName::new(text).unwrap();
        assert_eq!(parse_volume("/sales").unwrap(), name("sales"));
        assert_eq!(parse_bucket("sales/first").unwrap(), (name("sales"), name("first")));
        assert_eq!(parse_bucket("s3://first/").unwrap(), (name("s3v"), name("first")));

        assert!(parse_volume("/").is_err() && parse_volume("/sales/first").is_err());
        for address in ["/sales", "/sales/first/key", "s3://first/key", "s3://"] {
            assert!(parse_bucket(address).is_err(), "{address}");
        }
    }

    #[test]
    fn quota_changes_what_is_named_alone() {
        let current = Quota { bytes: Some(5), count: Some(7) };
        let given = QuotaArgs { space_quota: Some(Size(9)), namespace_quota: None };
        assert_eq!(given.apply_to(current), Quota { bytes: Some(9), count: Some(7) });
        let clear = |space_quota, namespace_quota| {
            ClearQuotaArgs { space_quota, namespace_quota }.from(current)
        };
        assert_eq!(clear(false, false), Quota::default());
        assert_eq!(clear(true, false), Quota { bytes: None, count: Some(7) });
    }
}
