//! `ferrozone sh`: works with Ozone's namespace of volumes, buckets and keys, using the verbs of
//! Ozone's shell.
//!
//! Addresses are those of Ozone's shell: `/volume`, `/volume/bucket`, `/volume/bucket/key`. Volumes
//! and buckets go through the admin API. Keys go through S3 as the root user. S3 sees only the
//! buckets of volume `s3v`, so others must be linked there first, and the command says so.
//!
//! Not here: rename (S3 and OM have none), access control lists, snapshots.

mod bucket;
mod key;
mod volume;

use std::process::ExitCode;

use anyhow::bail;
use clap::{Args, Subcommand};
use node::config::Size;
use wire::names::BucketName;
use wire::operator::Quota;

use crate::admin::CliContext;
use crate::connection::{ConnectionArgs, EXIT_CODES};
use crate::show::used;

/// Arguments of `ferrozone sh`.
#[derive(Debug, Args)]
#[command(after_help = EXIT_CODES)]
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
    /// Manage keys of buckets that S3 sees.
    #[command(subcommand)]
    Key(key::KeyCommand),
}

/// Runs a command.
pub(crate) async fn run(args: ShArgs) -> anyhow::Result<ExitCode> {
    if let ShCommand::Key(command) = args.command {
        key::run(&args.connection, command).await?;
        return Ok(ExitCode::SUCCESS);
    }
    let context = CliContext { api: args.connection.client()?, is_json: args.connection.json };
    match args.command {
        ShCommand::Volume(command) => volume::run(&context, command).await?,
        ShCommand::Bucket(command) => bucket::run(&context, command).await?,
        ShCommand::Key(_) => {}
    }
    Ok(ExitCode::SUCCESS)
}

/// Splits an address into its parts. The last part takes the rest, including slashes.
fn parts<const N: usize>(address: &str) -> anyhow::Result<[String; N]> {
    const FORMS: [&str; 3] = ["/VOLUME", "/VOLUME/BUCKET", "/VOLUME/BUCKET/KEY"];
    let mut rest = address.strip_prefix('/').unwrap_or(address).splitn(N, '/');
    let parts = std::array::from_fn(|_| rest.next().unwrap_or_default().to_owned());
    let is_key = N == FORMS.len();
    if parts.iter().any(String::is_empty) || (!is_key && parts[N - 1].contains('/')) {
        bail!("{address:?} is no address here: write {}", FORMS[N - 1]);
    }
    Ok(parts)
}

/// Parses `/VOLUME`.
fn parse_volume(address: &str) -> anyhow::Result<BucketName> {
    let [volume] = parts(address)?;
    Ok(BucketName::new(&volume)?)
}

/// Parses `/VOLUME/BUCKET`.
fn parse_bucket(address: &str) -> anyhow::Result<(BucketName, BucketName)> {
    let [volume, bucket] = parts(address)?;
    Ok((BucketName::new(&volume)?, BucketName::new(&bucket)?))
}

/// Quotas on the command line, with Ozone's names.
#[derive(Debug, Clone, Copy, Args)]
struct QuotaArgs {
    /// Quota of bytes in keys and parts of uploads, before replication: 10GiB, 5TiB.
    #[arg(long, value_name = "SIZE", visible_alias = "quota")]
    space_quota: Option<Size>,
    /// Quota of keys and unfinished uploads in a bucket, or of buckets in a volume.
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
    /// Remove the quota of keys or buckets.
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
        assert_eq!(parts::<1>("/sales").unwrap(), ["sales"]);
        assert_eq!(parts::<2>("sales/q1").unwrap(), ["sales", "q1"]);
        assert_eq!(parts::<3>("/s3v/b/a/b/").unwrap(), ["s3v", "b", "a/b/"]);
        for error in [
            parts::<1>("/").err(),
            parts::<1>("/a/b").err(),
            parts::<2>("/a").err(),
            parts::<2>("/a/b/c").err(),
        ] {
            assert!(error.unwrap().to_string().contains("write /VOLUME"));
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
