//! `ferrozone volume`: manages Ozone volumes, which group buckets under one owner and quota.
//!
//! S3 exposes only the volume `s3v`. Buckets of other volumes are reached through links.

use std::process::ExitCode;

use admin_api::{CreateVolume, DeleteVolume, GetVolume, ListVolumes, SetVolume};
use clap::{Args, Subcommand};
use node::config::Size;
use wire::clock::{self, UnixMs};
use wire::names::BucketName;
use wire::om::UserId;
use wire::om::operator::{Quota, VolumeInfo};

use crate::address::parse_volume;
use crate::api::{CliContext, PageArgs, more};
use crate::connection::ConnectionArgs;
use crate::show::{ago, fields, or_dash, size, table, time, used};

/// Arguments of `ferrozone volume`.
#[derive(Debug, Args)]
pub(crate) struct VolumeArgs {
    #[command(flatten)]
    connection: ConnectionArgs,
    #[command(subcommand)]
    command: VolumeCommand,
}

#[derive(Debug, Subcommand)]
enum VolumeCommand {
    /// List volumes.
    List {
        /// List only the volumes of this owner.
        #[arg(long, value_name = "ID")]
        owner: Option<String>,
        #[command(flatten)]
        page: PageArgs,
    },
    /// Create a volume.
    Create {
        /// /VOLUME
        #[arg(value_parser = parse_volume)]
        volume: BucketName,
        /// Canonical id of the owner [default: the root user].
        #[arg(long, value_name = "ID")]
        owner: Option<String>,
        #[command(flatten)]
        quota: QuotaArgs,
    },
    /// Show a volume's owner, usage and quota.
    Show {
        /// /VOLUME
        #[arg(value_parser = parse_volume)]
        volume: BucketName,
    },
    /// Set or remove a volume's quota. Existing data that exceeds it is kept.
    Quota {
        /// /VOLUME
        #[arg(value_parser = parse_volume)]
        volume: BucketName,
        #[command(flatten)]
        quota: QuotaArgs,
        /// Remove the limits that this command does not set.
        #[arg(long)]
        clear: bool,
    },
    /// Change a volume's owner.
    SetOwner {
        /// /VOLUME
        #[arg(value_parser = parse_volume)]
        volume: BucketName,
        /// Canonical id of the new owner.
        owner: String,
    },
    /// Delete an empty volume.
    Delete {
        /// /VOLUME
        #[arg(value_parser = parse_volume)]
        volume: BucketName,
    },
}

#[derive(Debug, Clone, Copy, Args)]
struct QuotaArgs {
    /// Maximum total size of its buckets, before replication, such as 10GiB.
    #[arg(long, value_name = "SIZE")]
    bytes: Option<Size>,
    /// Maximum number of buckets.
    #[arg(long, value_name = "COUNT")]
    buckets: Option<u64>,
}

impl QuotaArgs {
    /// Returns `current` with the limits that were specified.
    fn apply_to(self, current: Quota) -> Quota {
        Quota {
            bytes: self.bytes.map(|size| size.0).or(current.bytes),
            count: self.buckets.or(current.count),
        }
    }
}

pub(crate) async fn run(args: VolumeArgs) -> anyhow::Result<ExitCode> {
    let context = CliContext::connect(&args.connection)?;
    let api = &context.api;
    let show = async |volume| context.show(GetVolume { volume }, info_text).await;

    match args.command {
        VolumeCommand::List { owner, page: PageArgs { after, max } } => {
            let request = ListVolumes { owner: owner.map(UserId), after, max };
            let now_ms = clock::now_ms();
            context
                .show(request, |page| list_text(&page.items, now_ms) + &more(&page.next))
                .await?;
        }
        VolumeCommand::Create { volume, owner, quota } => {
            let (owner, quota) = (owner.map(UserId), quota.apply_to(Quota::default()));
            api.call(CreateVolume { name: volume.clone(), owner, quota }).await?;
            show(volume).await?;
        }
        VolumeCommand::Show { volume } => show(volume).await?,
        VolumeCommand::Quota { volume, quota, clear } => {
            let current = api.call(GetVolume { volume: volume.clone() }).await?.quota;
            let quota = quota.apply_to(if clear { Quota::default() } else { current });
            if quota != current {
                let change = SetVolume { volume: volume.clone(), owner: None, quota: Some(quota) };
                api.call(change).await?;
            }
            show(volume).await?;
        }
        VolumeCommand::SetOwner { volume, owner } => {
            let owner = Some(UserId(owner));
            api.call(SetVolume { volume: volume.clone(), owner, quota: None }).await?;
            show(volume).await?;
        }
        VolumeCommand::Delete { volume } => {
            api.call(DeleteVolume { volume: volume.clone() }).await?;
            context.done(&(), &format!("Deleted volume /{volume}."))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn list_text(volumes: &[VolumeInfo], now_ms: UnixMs) -> String {
    let rows = volumes.iter().map(|volume| {
        vec![
            volume.name.clone(),
            short_owner(&volume.owner.0),
            volume.buckets.to_string(),
            or_dash(volume.quota.count, |count| count.to_string()),
            size(volume.used_bytes),
            or_dash(volume.quota.bytes, size),
            ago(volume.created_ms, now_ms),
        ]
    });

    table(&["volume", "owner", ">buckets", ">quota", ">used", ">quota", "created"], rows)
}

/// Shortens an owner's id. The root user's is as long as AWS's canonical ids.
fn short_owner(owner: &str) -> String {
    const WIDTH: usize = 16;
    match owner.chars().count() {
        0..=WIDTH => owner.to_owned(),
        _ => format!("{}...", owner.chars().take(WIDTH - 3).collect::<String>()),
    }
}

fn info_text(volume: &VolumeInfo) -> String {
    fields(&[
        ("volume", volume.name.clone()),
        ("owner", volume.owner.0.clone()),
        ("created", time(volume.created_ms)),
        (
            "buckets",
            used(volume.buckets.to_string(), volume.quota.count.map(|count| count.to_string())),
        ),
        ("space", used(size(volume.used_bytes), volume.quota.bytes.map(size))),
    ])
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn volumes_are_shown_with_bounds() {
        let volume = VolumeInfo {
            name: "sales".to_owned(),
            owner: UserId("0123456789abcdef0123456789abcdef".to_owned()),
            created_ms: 0,
            quota: Quota { bytes: Some(1 << 40), count: None },
            used_bytes: 1 << 30,
            buckets: 12,
        };

        assert_eq!(
            list_text(std::slice::from_ref(&volume), 5000),
            "VOLUME  OWNER             BUCKETS  QUOTA     USED    QUOTA  CREATED\n\
             sales   0123456789abc...       12      -  1.0 GiB  1.0 TiB  5 s ago\n"
        );
        assert_eq!(
            info_text(&volume),
            "volume   sales\nowner    0123456789abcdef0123456789abcdef\ncreated  1970-01-01 \
             00:00:00 UTC\nbuckets  12, no quota\nspace    1.0 GiB of 1.0 TiB\n"
        );
    }
}
