//! `ferrozone bucket block | unblock | take-over`: an operator's control over any account's bucket.

use admin_api::{BlockBucket, TakeOverBucket};
use clap::Subcommand;
use wire::names::BucketName;

use crate::address::parse_bucket;
use crate::api::CliContext;

#[derive(Debug, Subcommand)]
pub(super) enum OwnershipCommand {
    /// Deny all requests to a bucket, including its owner's.
    ///
    /// This also pauses its lifecycle rules, events, replication, access log, website and CORS rules.
    Block {
        /// s3://BUCKET
        #[arg(value_parser = parse_bucket)]
        bucket: BucketName,
    },
    /// Allow requests to a blocked bucket again.
    Unblock {
        /// s3://BUCKET
        #[arg(value_parser = parse_bucket)]
        bucket: BucketName,
    },
    /// Transfer a bucket to another account and make it private.
    ///
    /// Object Lock, versioning, encryption, tags and the quota are kept. All other settings are
    /// removed.
    TakeOver {
        /// s3://BUCKET
        #[arg(value_parser = parse_bucket)]
        bucket: BucketName,
        /// Name or id of the new owner [default: the root user's account].
        #[arg(long)]
        account: Option<String>,
    },
}

pub(super) async fn run(context: &CliContext, command: OwnershipCommand) -> anyhow::Result<()> {
    let api = &context.api;
    let (bucket, done) = match command {
        OwnershipCommand::Block { bucket } => {
            api.call(BlockBucket { bucket: bucket.clone(), is_blocked: true }).await?;
            (bucket, "is blocked. Its data is kept, and its rules are paused".to_owned())
        }
        OwnershipCommand::Unblock { bucket } => {
            api.call(BlockBucket { bucket: bucket.clone(), is_blocked: false }).await?;
            (bucket, "is not blocked".to_owned())
        }
        OwnershipCommand::TakeOver { bucket, account } => {
            let owner = account.as_ref().map(|name| format!("the account {name}"));
            let owner = owner.unwrap_or_else(|| "the first account".to_owned());
            api.call(TakeOverBucket { bucket: bucket.clone(), account }).await?;
            (bucket, format!("belongs to {owner}. Its policy, ACLs, rules and website are removed"))
        }
    };
    context.done(&(), &format!("The bucket {bucket} {done}."))
}
