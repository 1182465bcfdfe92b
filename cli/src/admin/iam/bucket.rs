//! `ferrozone admin bucket`: lists, blocks and takes over the buckets of all accounts.
//!
//! Not here: settings and quotas (`bucket`), other volumes and links (`sh`).

use std::collections::BTreeMap;

use admin_api::{
    BlockBucket, Client, GetAccount, ListAccounts, ListBuckets, TakeOverBucket, silent_group_of,
};
use clap::Subcommand;
use wire::names::{BucketName, S3_VOLUME};
use wire::om::account_id;
use wire::operator::NamespaceBucket;

use crate::address::parse_bucket;
use crate::admin::CliContext;
use crate::show::{size, table};

#[derive(Debug, Subcommand)]
pub(crate) enum BucketCommand {
    /// List the buckets of all accounts.
    List {
        /// Only those of the account with this name or id.
        #[arg(long)]
        account: Option<String>,
    },
    /// Refuse all requests for a bucket, also those of its owner, and pause its lifecycle rules,
    /// events, replication, access log, website and CORS rules.
    Block {
        /// s3://BUCKET
        #[arg(value_parser = parse_bucket)]
        bucket: BucketName,
    },
    /// Accept requests for a blocked bucket again, and resume what its settings do.
    Unblock {
        /// s3://BUCKET
        #[arg(value_parser = parse_bucket)]
        bucket: BucketName,
    },
    /// Give a bucket and its objects to another account, and make it private. Of its settings,
    /// only object lock, versioning, encryption, tags and quota stay.
    TakeOver {
        /// s3://BUCKET
        #[arg(value_parser = parse_bucket)]
        bucket: BucketName,
        /// Name or id of the new owner [default: the first account].
        #[arg(long)]
        account: Option<String>,
    },
}

pub(crate) async fn run(context: &CliContext, command: BucketCommand) -> anyhow::Result<()> {
    let api = &context.api;
    let (bucket, done) = match command {
        BucketCommand::List { account } => return list(context, account).await,
        BucketCommand::Block { bucket } => {
            api.call(BlockBucket { bucket: bucket.clone(), is_blocked: true }).await?;
            (bucket, "is blocked. Its data stays, and its rules are paused".to_owned())
        }
        BucketCommand::Unblock { bucket } => {
            api.call(BlockBucket { bucket: bucket.clone(), is_blocked: false }).await?;
            (bucket, "is not blocked any more".to_owned())
        }
        BucketCommand::TakeOver { bucket, account } => {
            let owner = account.as_ref().map(|name| format!("the account {name}"));
            let owner = owner.unwrap_or_else(|| "the first account".to_owned());
            api.call(TakeOverBucket { bucket: bucket.clone(), account }).await?;
            (bucket, format!("belongs to {owner}. Its policy, ACLs, rules and website are removed"))
        }
    };
    context.done(&(), &format!("The bucket {bucket} {done}."))
}

/// Returns the volume whose buckets S3 sees.
pub(crate) fn s3_volume() -> BucketName {
    BucketName::new(S3_VOLUME).expect("it is a legal name")
}

/// Returns the buckets of all accounts.
pub(crate) async fn all_buckets(api: &Client) -> anyhow::Result<Vec<NamespaceBucket>> {
    Ok(api.call_all(|after, max| ListBuckets { volume: s3_volume(), after, max }).await?)
}

async fn list(context: &CliContext, account: Option<String>) -> anyhow::Result<()> {
    let api = &context.api;
    let mut buckets = all_buckets(api).await?;
    if account.is_some() {
        let owner = api.call(GetAccount { account }).await?.canonical_id;
        buckets.retain(|bucket| bucket.owner == owner);
    }

    let accounts = api.call_all(|after, max| ListAccounts { after, max }).await?;
    let names: BTreeMap<_, _> =
        accounts.into_iter().map(|account| (account.canonical_id, account.name)).collect();
    let row = |bucket: &NamespaceBucket| {
        let silent = silent_group_of(bucket);
        let known = |text| if silent.is_some() { "?".to_owned() } else { text };
        vec![
            bucket.name.to_string(),
            names.get(&bucket.owner).cloned().unwrap_or_else(|| account_id(&bucket.owner.0)),
            known(bucket.keys.to_string()),
            known(size(
                bucket.used_bytes + bucket.hidden.upload_bytes + bucket.hidden.snapshot_bytes,
            )),
            match silent {
                Some(id) => format!("OM group {id} is down"),
                None => if bucket.is_blocked { "blocked" } else { "" }.to_owned(),
            },
        ]
    };
    let text = table(&["bucket", "account", ">objects", ">used", "state"], buckets.iter().map(row));
    context.print(&buckets, &text)
}
