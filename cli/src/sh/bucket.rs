//! `ferrozone sh bucket`: creates, lists, changes and deletes buckets of any volume.

use admin_api::{
    CreateBucket, DeleteBucket, GetBucket, ListBuckets, SetBucketQuota, silent_group_of,
};
use clap::Subcommand;
use wire::clock::{self, UnixMs};
use wire::om::UserId;
use wire::operator::{NamespaceBucket, Quota};

use super::volume::short_owner;
use super::{ClearQuotaArgs, QuotaArgs, parse_bucket, parse_volume, used};
use crate::admin::CliContext;
use crate::admin::container::{PageArgs, more};
use crate::output::usage;
use crate::show::{ago, fields, or_dash, replicas, size, table, time};

#[derive(Debug, Subcommand)]
pub(super) enum BucketCommand {
    /// Create a bucket.
    Create {
        /// /VOLUME/BUCKET, or s3://BUCKET for the volume s3v, whose buckets S3 sees.
        bucket: String,
        /// Id of its owner [default: the root user].
        #[arg(long)]
        user: Option<String>,
        #[command(flatten)]
        quota: QuotaArgs,
    },
    /// List the buckets of a volume.
    #[command(visible_alias = "ls")]
    List {
        /// /VOLUME
        volume: String,
        #[command(flatten)]
        page: PageArgs,
    },
    /// Show a bucket.
    Info {
        /// /VOLUME/BUCKET or s3://BUCKET
        bucket: String,
    },
    /// Make a bucket of another volume visible in S3 under a name.
    Link {
        /// /VOLUME/BUCKET or s3://BUCKET to make visible.
        source: String,
        /// s3://BUCKET, the name that it gets in S3.
        link: String,
    },
    /// Set its quota. If it is below the current use, only writes that need more are refused.
    Setquota {
        /// /VOLUME/BUCKET or s3://BUCKET
        bucket: String,
        #[command(flatten)]
        quota: QuotaArgs,
    },
    /// Remove its quota: the named parts, or all.
    Clrquota {
        /// /VOLUME/BUCKET or s3://BUCKET
        bucket: String,
        #[command(flatten)]
        which: ClearQuotaArgs,
    },
    /// Delete an empty bucket, or a link (never the bucket that it stands for).
    Delete {
        /// /VOLUME/BUCKET or s3://BUCKET
        bucket: String,
    },
}

pub(super) async fn run(context: &CliContext, command: BucketCommand) -> anyhow::Result<()> {
    match command {
        BucketCommand::Create { bucket, user, quota } => {
            let (volume, name) = parse_bucket(&bucket)?;
            let (owner, quota) = (user.map(UserId), quota.apply_to(Quota::default()));
            context.api.call(CreateBucket { volume, name, owner, quota, source: None }).await?;
            info(context, &bucket).await
        }
        BucketCommand::List { volume, page: PageArgs { after, max } } => {
            let request = ListBuckets { volume: parse_volume(&volume)?, after, max };
            context
                .show(request, |page| list_text(&page.items, clock::now_ms()) + &more(&page.next))
                .await
        }
        BucketCommand::Info { bucket } => info(context, &bucket).await,
        BucketCommand::Link { source, link } => {
            let (volume, name) = parse_bucket(&link)?;
            let (source, quota) = (Some(parse_bucket(&source)?), Quota::default());
            context.api.call(CreateBucket { volume, name, owner: None, quota, source }).await?;
            info(context, &link).await
        }
        BucketCommand::Setquota { bucket, quota } => {
            if quota.is_empty() {
                return Err(usage("name a quota: --space-quota 10GiB, --namespace-quota 1000"));
            }
            change_quota(context, &bucket, |current| quota.apply_to(current)).await
        }
        BucketCommand::Clrquota { bucket, which } => {
            change_quota(context, &bucket, |current| which.from(current)).await
        }
        BucketCommand::Delete { bucket } => {
            let (volume, bucket) = parse_bucket(&bucket)?;
            let text = format!("Bucket {volume}/{bucket} is deleted.");
            context.api.call(DeleteBucket { volume, bucket }).await?;
            context.done(&(), &text)
        }
    }
}

async fn info(context: &CliContext, address: &str) -> anyhow::Result<()> {
    let (volume, bucket) = parse_bucket(address)?;
    context.show(GetBucket { volume, bucket }, info_text).await
}

async fn change_quota(
    context: &CliContext,
    address: &str,
    change: impl FnOnce(Quota) -> Quota,
) -> anyhow::Result<()> {
    let (volume, bucket) = parse_bucket(address)?;
    let current =
        context.api.call(GetBucket { volume: volume.clone(), bucket: bucket.clone() }).await?;
    let Quota { bytes, count } = change(current.quota);
    context.api.call(SetBucketQuota { volume, bucket, bytes, count }).await?;
    info(context, address).await
}

fn source(bucket: &NamespaceBucket) -> Option<String> {
    bucket.source.as_ref().map(|(volume, name)| format!("/{volume}/{name}"))
}

fn list_text(buckets: &[NamespaceBucket], now_ms: UnixMs) -> String {
    let rows = buckets.iter().map(|bucket| {
        let known = |text| if silent_group_of(bucket).is_some() { "?".to_owned() } else { text };
        vec![
            bucket.name.to_string(),
            short_owner(&bucket.owner.0),
            known(bucket.keys.to_string()),
            known(or_dash(bucket.quota.count, |count| count.to_string())),
            known(size(
                bucket.used_bytes + bucket.hidden.upload_bytes + bucket.hidden.snapshot_bytes,
            )),
            known(or_dash(bucket.quota.bytes, size)),
            ago(bucket.created_ms, now_ms),
            source(bucket).unwrap_or_default(),
        ]
    });

    table(&["bucket", "owner", ">objects", ">quota", ">used", ">quota", "created", "link to"], rows)
}

fn info_text(bucket: &NamespaceBucket) -> String {
    let hidden = &bucket.hidden;
    let objects = bucket.keys + hidden.noncurrent + hidden.uploads;
    let mut lines = vec![
        ("bucket", format!("/{}/{}", bucket.volume, bucket.name)),
        ("owner", bucket.owner.0.clone()),
        ("created", time(bucket.created_ms)),
        ("objects", used(objects.to_string(), bucket.quota.count.map(|count| count.to_string()))),
        (
            "space",
            used(
                size(bucket.used_bytes + bucket.hidden.upload_bytes + bucket.hidden.snapshot_bytes),
                bucket.quota.bytes.map(size),
            ),
        ),
        (
            "replication",
            bucket.replication.map_or_else(|| "the cluster's default".to_owned(), replicas),
        ),
    ];

    for (name, count, bytes) in [
        ("older versions", hidden.noncurrent, Some(hidden.noncurrent_bytes)),
        ("delete markers", hidden.delete_markers, None),
        ("unfinished uploads", hidden.uploads, Some(hidden.upload_bytes)),
    ] {
        if count > 0 {
            let bytes = bytes.map_or(String::new(), |bytes| format!(", {}", size(bytes)));
            lines.push((name, format!("{count}{bytes}")));
        }
    }
    if hidden.snapshot_bytes > 0 {
        lines.push(("only in snapshots", size(hidden.snapshot_bytes)));
    }
    if let Some(source) = source(bucket) {
        lines.push(("link to", source));
    }
    lines.extend(bucket.om_group.as_ref().map(|group| ("om group", group.id.to_string())));
    fields(&lines)
}

#[cfg(test)]
mod tests {
    use wire::names::BucketName;

    use super::*;

    #[test]
    fn buckets_and_links_are_shown() {
        let bucket = NamespaceBucket {
            om_group: None,
            is_blocked: false,
            volume: "s3v".to_owned(),
            name: BucketName::new("photos").unwrap(),
            owner: UserId("ann".to_owned()),
            created_ms: 0,
            quota: Quota { bytes: None, count: Some(1000) },
            keys: 3,
            used_bytes: 1 << 20,
            replication: None,
            source: Some(("sales".to_owned(), BucketName::new("q1-2026").unwrap())),
            hidden: Default::default(),
        };

        assert_eq!(
            list_text(std::slice::from_ref(&bucket), 5000),
            "BUCKET  OWNER  OBJECTS  QUOTA     USED  QUOTA  CREATED  LINK TO\n\
             photos  ann          3   1000  1.0 MiB      -  5 s ago  /sales/q1-2026\n"
        );
        assert!(
            info_text(&bucket)
                .ends_with("replication  the cluster's default\nlink to      /sales/q1-2026\n")
        );
    }
}
