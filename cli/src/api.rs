//! Helpers for commands that call the admin API.

use admin_api::{Client, Endpoint, GetBucket, ListBuckets};
use clap::Args;
use serde::Serialize;
use wire::names::BucketName;
use wire::om::operator::NamespaceBucket;

use crate::address::s3_volume;
use crate::connection::ConnectionArgs;
use crate::output::print_result;
use crate::show::printable;

/// A client of the admin API, and the output format.
pub(crate) struct CliContext {
    pub(crate) api: Client,
    pub(crate) is_json: bool,
}

impl CliContext {
    pub(crate) fn connect(connection: &ConnectionArgs) -> anyhow::Result<Self> {
        Ok(Self { api: connection.admin_client()?, is_json: connection.json })
    }

    /// Calls an endpoint and prints its response.
    pub(crate) async fn show<E: Endpoint>(
        &self,
        request: E,
        text: impl FnOnce(&E::Response) -> String,
    ) -> anyhow::Result<()> {
        let response = self.api.call(request).await?;
        self.print(&response, &text(&response))
    }

    /// Prints `text`, or with `--json` the response.
    pub(crate) fn print(&self, response: &impl Serialize, text: &str) -> anyhow::Result<()> {
        print_result(self.is_json, response, text)
    }

    /// Prints a one-line confirmation, or with `--json` the response.
    pub(crate) fn done(&self, response: &impl Serialize, text: &str) -> anyhow::Result<()> {
        self.print(response, &format!("{text}\n"))
    }
}

/// Pagination options of a list command.
#[derive(Debug, Clone, Args)]
pub(crate) struct PageArgs {
    /// Continue after this entry, as printed at the end of the previous page.
    #[arg(long)]
    pub(crate) after: Option<String>,
    /// Maximum number of entries, up to 1000 [default: 100].
    #[arg(long)]
    pub(crate) max: Option<u32>,
}

/// Returns a line that says how to get the next page, or nothing after the last page.
pub(crate) fn more(next: &Option<String>) -> String {
    next.as_ref().map_or_else(String::new, |next| {
        format!("For the next page, add: --after {}\n", printable(next))
    })
}

/// Returns the buckets of all accounts in a volume.
pub(crate) async fn buckets_in(
    api: &Client,
    volume: &BucketName,
) -> anyhow::Result<Vec<NamespaceBucket>> {
    Ok(api.call_all(|after, max| ListBuckets { volume: volume.clone(), after, max }).await?)
}

/// Returns the bucket that has this name in S3. A link is resolved to its source.
pub(crate) async fn stored_bucket(
    api: &Client,
    name: &BucketName,
) -> anyhow::Result<NamespaceBucket> {
    resolve_bucket(api, GetBucket { volume: s3_volume(), bucket: name.clone() }).await
}

/// Returns a bucket of any volume. A link is resolved to its source.
pub(crate) async fn resolve_bucket(
    api: &Client,
    request: GetBucket,
) -> anyhow::Result<NamespaceBucket> {
    let bucket = api.call(request).await?;
    let Some((volume, source)) = bucket.source else { return Ok(bucket) };
    Ok(api.call(GetBucket { volume: BucketName::new(&volume)?, bucket: source }).await?)
}
