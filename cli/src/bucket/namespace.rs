//! `ferrozone bucket list | create | show | delete | link`.
//!
//! With an S3 address these use the S3 API, so they work for every user and on any S3 server. Other
//! volumes, other accounts' buckets and links need the admin API.

use std::collections::BTreeMap;
use std::process::ExitCode;

use admin_api::{CreateBucket, DeleteBucket, GetAccount, GetBucket, ListAccounts, silent_group_of};
use clap::{Args, Subcommand};
use wire::names::BucketName;
use wire::om::operator::{NamespaceBucket, Quota};
use wire::om::{UserId, account_id};

use crate::address::{BucketPath, parse_volume, s3_volume};
use crate::api::{CliContext, buckets_in};
use crate::connection::ConnectionArgs;
use crate::output::usage;
use crate::s3;
use crate::show::{fields, or_dash, replicas, size, table, time, used};

#[derive(Debug, Subcommand)]
pub(super) enum NamespaceCommand {
    /// List your buckets, or those of all accounts with their usage.
    List(ListArgs),
    /// Create a bucket.
    Create {
        /// s3://BUCKET or /VOLUME/BUCKET
        bucket: BucketPath,
        /// Canonical id of the owner [default: you, or the root user for /VOLUME/BUCKET].
        #[arg(long, value_name = "ID")]
        owner: Option<String>,
    },
    /// Show a bucket's usage and settings.
    Show {
        /// s3://BUCKET or /VOLUME/BUCKET
        bucket: BucketPath,
    },
    /// Delete an empty bucket or a link. Deleting a link keeps its source.
    Delete {
        /// s3://BUCKET or /VOLUME/BUCKET
        bucket: BucketPath,
        /// Permanently delete all objects, versions and scheduled snapshots first.
        #[arg(long)]
        force: bool,
    },
    /// Make a bucket of any volume available in S3 under another name.
    Link {
        /// The existing bucket: /VOLUME/BUCKET or s3://BUCKET.
        source: BucketPath,
        /// The new name: s3://BUCKET.
        link: BucketPath,
    },
}

#[derive(Debug, Args)]
pub(super) struct ListArgs {
    /// List the buckets of all accounts, with their usage.
    #[arg(long)]
    all: bool,
    /// List the buckets of the account with this name or id, with their usage.
    #[arg(long, conflicts_with = "all")]
    account: Option<String>,
    /// List the buckets of this volume, with their usage.
    #[arg(long, value_name = "/VOLUME", value_parser = parse_volume)]
    volume: Option<BucketName>,
}

pub(super) async fn run(
    connection: &ConnectionArgs,
    command: NamespaceCommand,
) -> anyhow::Result<ExitCode> {
    match command {
        NamespaceCommand::List(ListArgs { all: false, account: None, volume: None }) => {
            s3::list_buckets(connection).await?;
        }
        NamespaceCommand::List(args) => list(&CliContext::connect(connection)?, args).await?,
        NamespaceCommand::Create { bucket, owner } => match (bucket.s3_address(), owner) {
            (Some(address), None) => s3::create_bucket(connection, &address).await?,
            (_, owner) => create(connection, &bucket, owner.map(UserId), None).await?,
        },
        NamespaceCommand::Link { source, link } => {
            create(connection, &link, None, Some(source.names())).await?;
        }
        NamespaceCommand::Show { bucket } => match bucket.s3_address() {
            Some(address) => super::show_all(connection, &address).await?,
            None => show(&CliContext::connect(connection)?, &bucket).await?,
        },
        NamespaceCommand::Delete { bucket, force } => delete(connection, &bucket, force).await?,
    }
    Ok(ExitCode::SUCCESS)
}

async fn create(
    connection: &ConnectionArgs,
    bucket: &BucketPath,
    owner: Option<UserId>,
    source: Option<(BucketName, BucketName)>,
) -> anyhow::Result<()> {
    let (context, (volume, name)) = (CliContext::connect(connection)?, bucket.names());
    context.api.call(CreateBucket { volume, name, owner, quota: Quota::default(), source }).await?;
    show(&context, bucket).await
}

async fn show(context: &CliContext, path: &BucketPath) -> anyhow::Result<()> {
    let (volume, bucket) = path.names();
    context.show(GetBucket { volume, bucket }, info_text).await
}

async fn delete(connection: &ConnectionArgs, path: &BucketPath, force: bool) -> anyhow::Result<()> {
    match (path.s3_address(), force) {
        (Some(address), force) => s3::delete_bucket(connection, &address, force).await,
        (None, true) => Err(usage("--force requires an s3:// address")),
        (None, false) => {
            let (context, (volume, bucket)) = (CliContext::connect(connection)?, path.names());
            context.api.call(DeleteBucket { volume, bucket }).await?;
            context.done(&(), &format!("deleted bucket {path}"))
        }
    }
}

async fn list(context: &CliContext, args: ListArgs) -> anyhow::Result<()> {
    let api = &context.api;
    let mut buckets = buckets_in(api, &args.volume.unwrap_or_else(s3_volume)).await?;
    if args.account.is_some() {
        let owner = api.call(GetAccount { account: args.account }).await?.canonical_id;
        buckets.retain(|bucket| bucket.owner == owner);
    }

    let accounts = api.call_all(|after, max| ListAccounts { after, max }).await?;
    let names = accounts.into_iter().map(|account| (account.canonical_id, account.name)).collect();
    context.print(&buckets, &list_text(&buckets, &names))
}

fn source(bucket: &NamespaceBucket) -> Option<String> {
    bucket.source.as_ref().map(|(volume, name)| format!("/{volume}/{name}"))
}

fn list_text(buckets: &[NamespaceBucket], account_names: &BTreeMap<UserId, String>) -> String {
    let row = |bucket: &NamespaceBucket| {
        let silent = silent_group_of(bucket);
        let known = |text| if silent.is_some() { "?".to_owned() } else { text };
        let bytes = bucket.used_bytes + bucket.hidden.upload_bytes + bucket.hidden.snapshot_bytes;
        let note = match (silent, source(bucket)) {
            (Some(id), _) => format!("OM group {id} is down"),
            _ if bucket.is_blocked => "blocked".to_owned(),
            (None, source) => source.map(|it| format!("link to {it}")).unwrap_or_default(),
        };
        let account = account_names.get(&bucket.owner).cloned();
        vec![
            bucket.name.to_string(),
            account.unwrap_or_else(|| account_id(&bucket.owner.0)),
            known(bucket.keys.to_string()),
            known(size(bytes)),
            known(or_dash(bucket.quota.bytes, size)),
            note,
        ]
    };
    table(&["bucket", "account", ">objects", ">used", ">quota", "note"], buckets.iter().map(row))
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
            list_text(
                std::slice::from_ref(&bucket),
                &[(bucket.owner.clone(), "sales".into())].into()
            ),
            "BUCKET  ACCOUNT  OBJECTS     USED  QUOTA  NOTE\n\
             photos  sales          3  1.0 MiB      -  link to /sales/q1-2026\n"
        );
        assert!(
            info_text(&bucket)
                .ends_with("replication  the cluster's default\nlink to      /sales/q1-2026\n")
        );
    }
}
