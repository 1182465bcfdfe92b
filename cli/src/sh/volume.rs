//! `ferrozone sh volume`: creates, lists, changes and deletes volumes.

use admin_api::{CreateVolume, DeleteVolume, GetVolume, ListVolumes, SetVolume};
use clap::Subcommand;
use wire::clock::{self, UnixMs};
use wire::om::UserId;
use wire::operator::{Quota, VolumeInfo};

use super::{ClearQuotaArgs, QuotaArgs, parse_volume, used};
use crate::admin::CliContext;
use crate::admin::container::{PageArgs, more};
use crate::output::usage;
use crate::show::{ago, fields, or_dash, size, table, time};

#[derive(Debug, Subcommand)]
pub(super) enum VolumeCommand {
    /// Create a volume.
    Create {
        /// /VOLUME
        volume: String,
        /// Id of its owner [default: the root user].
        #[arg(long)]
        user: Option<String>,
        #[command(flatten)]
        quota: QuotaArgs,
    },
    /// List the volumes of one user, or all.
    #[command(visible_alias = "ls")]
    List {
        /// Only volumes of this user.
        #[arg(long)]
        user: Option<String>,
        #[command(flatten)]
        page: PageArgs,
    },
    /// Show a volume.
    Info {
        /// /VOLUME
        volume: String,
    },
    /// Give it to another owner.
    Update {
        /// /VOLUME
        volume: String,
        /// Id of the new owner.
        #[arg(long)]
        user: String,
    },
    /// Set its quota. If it is below the current use, only writes that need more are refused.
    Setquota {
        /// /VOLUME
        volume: String,
        #[command(flatten)]
        quota: QuotaArgs,
    },
    /// Remove its quota: the named parts, or all.
    Clrquota {
        /// /VOLUME
        volume: String,
        #[command(flatten)]
        which: ClearQuotaArgs,
    },
    /// Delete an empty volume.
    Delete {
        /// /VOLUME
        volume: String,
    },
}

pub(super) async fn run(context: &CliContext, command: VolumeCommand) -> anyhow::Result<()> {
    match command {
        VolumeCommand::Create { volume, user, quota } => {
            let (owner, quota) = (user.map(UserId), quota.apply_to(Quota::default()));
            context.api.call(CreateVolume { name: parse_volume(&volume)?, owner, quota }).await?;
            info(context, &volume).await
        }
        VolumeCommand::List { user, page: PageArgs { after, max } } => {
            let request = ListVolumes { owner: user.map(UserId), after, max };
            context
                .show(request, |page| list_text(&page.items, clock::now_ms()) + &more(&page.next))
                .await
        }
        VolumeCommand::Info { volume } => info(context, &volume).await,
        VolumeCommand::Update { volume: address, user } => {
            let volume = parse_volume(&address)?;
            context.api.call(SetVolume { volume, owner: Some(UserId(user)), quota: None }).await?;
            info(context, &address).await
        }
        VolumeCommand::Setquota { volume, quota } => {
            if quota.is_empty() {
                return Err(usage("name a quota: --space-quota 10GiB, --namespace-quota 1000"));
            }
            change_quota(context, &volume, |current| quota.apply_to(current)).await
        }
        VolumeCommand::Clrquota { volume, which } => {
            change_quota(context, &volume, |current| which.from(current)).await
        }
        VolumeCommand::Delete { volume } => {
            let name = parse_volume(&volume)?;
            context.api.call(DeleteVolume { volume: name.clone() }).await?;
            context.done(&(), &format!("Volume {name} is deleted."))
        }
    }
}

async fn info(context: &CliContext, address: &str) -> anyhow::Result<()> {
    context.show(GetVolume { volume: parse_volume(address)? }, info_text).await
}

async fn change_quota(
    context: &CliContext,
    address: &str,
    change: impl FnOnce(Quota) -> Quota,
) -> anyhow::Result<()> {
    let volume = parse_volume(address)?;
    let current = context.api.call(GetVolume { volume: volume.clone() }).await?;
    context.api.call(SetVolume { volume, owner: None, quota: Some(change(current.quota)) }).await?;
    info(context, address).await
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
pub(super) fn short_owner(owner: &str) -> String {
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
