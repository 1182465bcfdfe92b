//! `ferrozone admin limit`: shows and sets the rate limits of accounts and users.

use admin_api::SetRateLimit;
use clap::{ArgGroup, Args};
use node::config::Size;
use wire::om::{ListRateLimits, RateLimits};

use crate::api::CliContext;
use crate::show::{or_dash, size, table};

/// Arguments of `ferrozone admin limit`.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("who").multiple(true).requires("change")))]
#[command(group(ArgGroup::new("change").multiple(true).requires("who")))]
pub(super) struct LimitArgs {
    /// Limit this account as a whole, or select the account of --user [default: the root user's
    /// account].
    #[arg(long, value_name = "NAME", group = "who")]
    account: Option<String>,
    /// Limit this user, including all its access keys and presigned URLs.
    #[arg(long, value_name = "NAME", group = "who")]
    user: Option<String>,
    /// Requests per second [default: no limit].
    #[arg(long, value_name = "NUMBER", group = "change")]
    requests: Option<u64>,
    /// Bytes per second, of uploads and downloads together [default: no limit].
    #[arg(long, value_name = "SIZE", group = "change")]
    bytes: Option<Size>,
    /// Remove the limit.
    #[arg(long, group = "change", conflicts_with_all = ["requests", "bytes"])]
    clear: bool,
}

pub(super) async fn run(context: &CliContext, args: LimitArgs) -> anyhow::Result<()> {
    let LimitArgs { account, user, requests, bytes, clear } = args;
    if clear || requests.is_some() || bytes.is_some() {
        let bytes = bytes.map(|size| size.0);
        context.api.call(SetRateLimit { account, user, requests, bytes }).await?;
    }
    context.show(ListRateLimits {}, text).await
}

fn text(limits: &RateLimits) -> String {
    if limits.is_empty() {
        return "No rate limits are set.\n".to_owned();
    }
    let mut rows = Vec::from_iter(limits.values().map(|limit| {
        vec![
            limit.account.clone(),
            limit.user.clone().unwrap_or_else(|| "(all together)".to_owned()),
            or_dash(limit.requests, |number| number.to_string()),
            or_dash(limit.bytes, size),
        ]
    }));
    rows.sort();
    table(&["account", "user", ">requests/s", ">bytes/s"], rows)
}
