//! `ferrozone share`: makes presigned URLs, with which anyone can fetch or store one object without
//! credentials.
//!
//! The server is asked first whether the object or bucket exists. Otherwise the recipient would
//! notice a wrong name.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use clap::Args;
use http::Method;
use node::config::Span;
use s3_client::Endpoint;
use serde_json::json;

use super::ConnectionArgs;
use crate::address::S3Address;
use crate::connection::is_this_machine;
use crate::output::{not_found, print_result};
use crate::show::time;

/// Maximum lifetime of a presigned URL in S3, in seconds: 7 days.
const LIFETIME_S_MAX: u64 = 7 * 24 * 3600;

const EXAMPLES: &str = "\
Examples:
  ferrozone share s3://photos/cat.jpg --expires 7d
  ferrozone share s3://inbox/report.pdf --upload     # then: curl --upload-file report.pdf 'URL'
  ferrozone share s3://photos/cat.jpg --public-url https://s3.example.com

Whoever has the link can use it until it expires. It stops working earlier if your access key is \
removed.";

/// Arguments of `ferrozone share`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct ShareArgs {
    /// s3://BUCKET/KEY
    object: S3Address,
    /// Lifetime of the URL, such as 30m or 12h. The maximum is 7d.
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = parse_lifetime)]
    expires: Duration,
    /// Create an upload URL instead of a download URL.
    #[arg(long)]
    upload: bool,
    /// The S3 endpoint to put in the URL, if recipients use another one than this command.
    #[arg(long, value_name = "URL")]
    public_url: Option<Endpoint>,
    #[command(flatten)]
    server: ConnectionArgs,
}

pub(super) async fn run(args: ShareArgs) -> anyhow::Result<ExitCode> {
    args.object.require_key()?;
    let server = args.server.server()?;
    let client = server.s3_client()?;
    let S3Address { bucket, key } = &args.object;

    let (method, found) = match args.upload {
        true => (Method::PUT, client.head_bucket(bucket).await),
        false => (Method::GET, client.head_object(bucket, key).await.map(drop)),
    };
    match found {
        Err(error) if error.is_not_found() && args.upload => {
            return Err(not_found(format!("bucket {bucket} does not exist")));
        }
        Err(error) if error.is_not_found() => {
            return Err(not_found(format!("{} does not exist", args.object)));
        }
        // A user who may store objects is not always permitted to look at the bucket.
        Err(error) if args.upload && error.s3().is_some() => {}
        found => found.with_context(|| format!("look at {}", args.object))?,
    }

    let endpoint = &args.public_url.clone().map_or_else(|| server.endpoints().s3.parse(), Ok)?;
    let now_ms = wire::clock::now_ms();
    let url = client.presign(endpoint, &method, bucket, key, args.expires)?;
    let expires_at = time(now_ms + args.expires.as_secs() * 1000);
    let link = json!({"url": url, "method": method.as_str(), "expires_at": expires_at});
    print_result(args.server.json, &link, &format!("{url}\n"))?;

    if !args.server.json && args.public_url.is_none() && is_this_machine(endpoint.host()) {
        eprintln!(
            "ferrozone: this link works only on this machine; specify the server's public address \
             with --public-url"
        );
    }
    Ok(ExitCode::SUCCESS)
}

fn parse_lifetime(text: &str) -> Result<Duration, String> {
    match text.parse::<Span>()?.0.as_secs() {
        seconds @ 1..=LIFETIME_S_MAX => Ok(Duration::from_secs(seconds)),
        _ => Err("a link can work for 1 second to 7 days".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lifetimes_are_those_of_s3() {
        for (text, seconds) in
            [("30m", 1800), ("12h", 43_200), ("7d", LIFETIME_S_MAX), ("1w", LIFETIME_S_MAX)]
        {
            assert_eq!(parse_lifetime(text), Ok(Duration::from_secs(seconds)), "{text}");
        }
        for text in ["", "1", "0s", "-1h", "7d 1s", "1mo", "900y"] {
            assert!(parse_lifetime(text).is_err(), "{text}");
        }
    }
}
