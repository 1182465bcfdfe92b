//! `ferrozone access`: says why a request was refused, and whether a user may do something.
//!
//! Not here: the rules and the reasons (`auth`, `gateway`).

use std::net::IpAddr;

use anyhow::Context;
use clap::Subcommand;
use wire::clock::{self, UnixMs};
use wire::gateway::{AccessDecision, CheckAccess, ExplainRefusal, RefusedRequest};
use wire::names::{BucketName, KeyName};

use crate::address::S3Address;
use crate::api::CliContext;
use crate::show::{ago, fields, printable};

/// The name that stands for requests without a signature.
const ANONYMOUS: &str = "anonymous";

#[derive(Debug, Subcommand)]
pub(crate) enum AccessCommand {
    /// Explain why a request was denied with 403.
    ///
    /// Gateways keep only recent denials, and only until they restart.
    Explain {
        /// The request id from the error response or its x-amz-request-id header.
        request_id: String,
    },
    /// Check whether a user is allowed an action, and show the deciding rule.
    Check {
        /// Display name or canonical id of the user, or `anonymous` for requests without a
        /// signature.
        #[arg(long)]
        user: String,
        /// The IAM action, such as s3:GetObject.
        #[arg(long)]
        action: String,
        /// s3://bucket, s3://bucket/key, or s3://bucket/prefix for a listing.
        #[arg(long, value_name = "URL", value_parser = parse_resource)]
        resource: Option<Resource>,
        /// A version of the object [default: the current one].
        #[arg(long, value_name = "ID")]
        version_id: Option<String>,
        /// The source IP address of the request.
        #[arg(long, value_name = "IP")]
        address: Option<IpAddr>,
        /// A header of the request. Can be repeated.
        #[arg(long = "header", value_name = "NAME=VALUE", value_parser = parse_header)]
        headers: Vec<(String, String)>,
        /// Evaluate the request as if it did not use TLS.
        #[arg(long)]
        without_tls: bool,
    },
}

/// A bucket, and a key or prefix in it.
type Resource = (BucketName, Option<KeyName>);

fn parse_resource(text: &str) -> anyhow::Result<Resource> {
    text.parse::<S3Address>().map_err(anyhow::Error::msg)?.names()
}

fn parse_header(text: &str) -> anyhow::Result<(String, String)> {
    let (name, value) = text.split_once('=').context("write NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}

pub(super) async fn run(context: &CliContext, command: AccessCommand) -> anyhow::Result<()> {
    match command {
        AccessCommand::Explain { request_id } => {
            context
                .show(ExplainRefusal { request_id }, |refusal| {
                    refusal_text(refusal, clock::now_ms())
                })
                .await
        }
        AccessCommand::Check {
            user,
            action,
            resource,
            version_id,
            address,
            headers,
            without_tls,
        } => {
            let (bucket, key) = resource.map_or((None, None), |(bucket, key)| (Some(bucket), key));
            let request = CheckAccess {
                user: Some(user).filter(|user| user != ANONYMOUS),
                action,
                bucket,
                key,
                version_id,
                address,
                is_insecure: without_tls,
                headers,
            };
            context.show(request, decision_text).await
        }
    }
}

fn decision_text(decision: &AccessDecision) -> String {
    let word = if decision.is_allowed { "allowed" } else { "denied" };
    format!("{word}: {}\n", printable(&decision.why))
}

fn refusal_text(refusal: &RefusedRequest, now_ms: UnixMs) -> String {
    let user = match (&refusal.user, &refusal.user_id) {
        (Some(name), Some(id)) => format!("{name} ({id})"),
        _ => "no valid signature".to_owned(),
    };

    fields(&[
        ("why", refusal.why.clone()),
        ("operation", refusal.operation.clone().unwrap_or_else(|| "unknown".to_owned())),
        ("user", user),
        (
            "address",
            refusal.address.map_or_else(|| "unknown".to_owned(), |address| address.to_string()),
        ),
        ("refused", ago(refusal.refused_ms, now_ms)),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resources_are_buckets_or_keys() {
        let parsed = |text| {
            parse_resource(text)
                .map(|(bucket, key)| (bucket.to_string(), key.map(|key| key.to_string())))
        };

        assert_eq!(parsed("s3://abc").unwrap(), ("abc".to_owned(), None));
        assert_eq!(parsed("s3://abc/").unwrap(), ("abc".to_owned(), None));
        assert_eq!(parsed("s3://abc/a/b").unwrap(), ("abc".to_owned(), Some("a/b".to_owned())));

        for wrong in ["abc/a", "s3://", "s3:///a", "s3://A/b"] {
            assert!(parsed(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn the_reason_comes_first() {
        let mut refusal = RefusedRequest {
            request_id: "1A".to_owned(),
            why: "no rule allows s3:GetObject on b/\u{1b} to ci".to_owned(),
            operation: Some("GetObject".to_owned()),
            user: Some("ci".to_owned()),
            user_id: Some("ci-id".to_owned()),
            address: "192.0.2.1".parse().ok(),
            refused_ms: 1000,
        };

        assert_eq!(
            refusal_text(&refusal, 6000),
            "why        no rule allows s3:GetObject on b/\\u{1b} to ci\noperation  GetObject\n\
             user       ci (ci-id)\naddress    192.0.2.1\nrefused    5 s ago\n"
        );

        (refusal.user, refusal.operation) = (None, None);
        assert!(
            refusal_text(&refusal, 6000)
                .contains("operation  unknown\nuser       no valid signature\n")
        );
    }
}
