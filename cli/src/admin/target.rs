//! `ferrozone admin target`: defines where events and replicas may be sent, and shows how far they
//! have come.

use std::path::{Path, PathBuf};

use admin_api::{ListTargetFailures, ListTargets, SetTarget, TargetFailure, TestTarget};
use anyhow::bail;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::{Args, Subcommand};
use node::config::Size;
use serde::Deserialize;
use serde_json::json;
use wire::names::BucketName;
use wire::om::{
    AlertDelivery, ChangeTarget, EventFormat, PutTarget, Secret, SubscriptionStatus, TargetAction,
    TargetInfo, TargetKind, TargetSettings,
};

use super::word;
use crate::api::CliContext;
use crate::input::{secret_of_file, secret_of_variable};
use crate::output::usage;
use crate::show::{count, printable, span, table, time};

const SET_EXAMPLES: &str = "\
Examples:
  ferrozone admin target set phone https://ntfy.sh/my-secret-topic --format ntfy
  ferrozone admin target set hook https://example.com/s3-events
  ferrozone admin target set hook https://example.com/s3-events --bearer-token-env TOKEN
  ferrozone admin target set jobs nats://nats:4222/s3.events
  ferrozone admin target set jobs redis://redis:6379/events --secret-env REDIS_PASSWORD
  ferrozone admin target set jobs kafka://kafka:9092/events --account '*'
  ferrozone admin target set b https://b/files --user KEY --secret-file secret --bucket s3://files

An http or https URL is a webhook, or with --user the bucket of an S3 server. The schemes with TLS
are https, tls (NATS), rediss and kafkas. A new webhook without a secret gets one, which is printed
once.";

#[derive(Debug, Subcommand)]
pub(crate) enum TargetCommand {
    /// List targets, with the lag and last error of each bucket.
    List,
    /// Create or replace a target.
    #[command(after_help = SET_EXAMPLES)]
    Set {
        /// The name that bucket configurations use to refer to it.
        name: String,
        #[command(flatten)]
        target: Box<TargetArgs>,
    },
    /// Send a test event or alert to a target.
    Test {
        /// The name.
        name: String,
    },
    /// List failed deliveries and their errors.
    Failures {
        /// The name.
        name: String,
    },
    /// Retry failed deliveries now.
    Retry {
        /// The name.
        name: String,
    },
    /// Compare all objects with an S3 target and replicate the missing ones.
    Resync {
        /// The name.
        name: String,
    },
    /// Discard failed and dropped events, and those queued for deleted rules.
    Discard {
        /// The name.
        name: String,
    },
    /// Delete a target that no bucket uses.
    Delete {
        /// The name.
        name: String,
    },
}

/// A target as the command line or a provisioning file gives it.
#[derive(Debug, Args, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct TargetArgs {
    /// The URL of a webhook, or of a server including its subject, stream, topic or bucket.
    url: String,
    /// The access key of an S3 server, or the user of a broker.
    #[arg(long)]
    user: Option<String>,
    /// A file containing the secret [default: the stored one, if the URL and user are unchanged].
    #[arg(long, value_name = "FILE")]
    secret_file: Option<PathBuf>,
    /// An environment variable with the secret.
    #[arg(long, value_name = "NAME", conflicts_with = "secret_file")]
    secret_env: Option<String>,
    /// A file containing a webhook's bearer token [default: the stored one, if the URL is
    /// unchanged].
    #[arg(long, value_name = "FILE", group = "authorization")]
    bearer_token_file: Option<PathBuf>,
    /// An environment variable with a webhook's bearer token.
    #[arg(long, value_name = "NAME", group = "authorization")]
    bearer_token_env: Option<String>,
    /// A file with USER:PASSWORD for a webhook's basic authentication.
    #[arg(long, value_name = "FILE", group = "authorization")]
    basic_auth_file: Option<PathBuf>,
    /// An environment variable with USER:PASSWORD for a webhook's basic authentication.
    #[arg(long, value_name = "NAME", group = "authorization")]
    basic_auth_env: Option<String>,
    /// Remove a webhook's stored bearer token or basic authentication.
    #[arg(long, group = "authorization")]
    #[serde(default)]
    no_authorization: bool,
    /// Message format. For health alerts: ntfy or slack. For MinIO-compatible events: minio,
    /// minio-plain-nats, minio-redis-hash or minio-redis-list.
    #[arg(long, value_parser = parse_format)]
    format: Option<EventFormat>,
    /// The region of an S3 server [default: us-east-1].
    #[arg(id = "target_region", long = "target-region", value_name = "REGION")]
    region: Option<String>,
    /// CA certificates for verifying the target [default: each gateway's system trust store].
    #[arg(id = "target_ca", long = "target-ca", value_name = "PEM")]
    ca: Option<PathBuf>,
    /// Replication bandwidth limit per second, such as 10MiB.
    #[arg(long, value_name = "SIZE")]
    bandwidth: Option<Size>,
    /// An account whose buckets may use it, or '*' [default: the root user's account].
    #[arg(long = "account", value_name = "NAME")]
    #[serde(default)]
    accounts: Vec<String>,
    /// Restrict the target to this bucket. Can be repeated. Required for an S3 target.
    #[arg(long = "bucket", value_name = "s3://BUCKET", value_parser = crate::address::parse_bucket)]
    #[serde(default)]
    buckets: Vec<BucketName>,
}

fn parse_format(text: &str) -> serde_json::Result<EventFormat> {
    serde_json::from_value(text.into())
}

/// Reads the secret that the options `OPTION_file` and `OPTION_env` give.
fn read_secret(
    option: &str,
    (file, variable): (&Option<PathBuf>, &Option<String>),
    directory: &Path,
) -> anyhow::Result<Option<Secret>> {
    match (file, variable) {
        (Some(file), None) => secret_of_file(&directory.join(file)).map(Some),
        (None, Some(variable)) => secret_of_variable(variable).map(Some),
        (None, None) => Ok(None),
        (Some(_), Some(_)) => Err(usage(format!("specify either {option}_file or {option}_env"))),
    }
}

impl TargetArgs {
    /// Returns the value of a webhook's header `Authorization`. An empty one removes it.
    fn authorization(&self, directory: &Path) -> anyhow::Result<Option<Secret>> {
        let token = (&self.bearer_token_file, &self.bearer_token_env);
        let token = read_secret("bearer_token", token, directory)?;
        let pair = (&self.basic_auth_file, &self.basic_auth_env);
        let pair = read_secret("basic_auth", pair, directory)?;

        Ok(Some(Secret(match (token, pair, self.no_authorization) {
            (None, None, false) => return Ok(None),
            (None, None, true) => String::new(),
            (Some(token), None, false) => format!("Bearer {}", token.0),
            (None, Some(pair), false) if pair.0.contains(':') => {
                format!("Basic {}", STANDARD.encode(&pair.0))
            }
            (None, Some(_), false) => return Err(usage("basic authentication is USER:PASSWORD")),
            _ => {
                return Err(usage(
                    "specify a bearer token or basic authentication, or remove both",
                ));
            }
        })))
    }

    /// Reads its files, whose relative paths begin in `directory`.
    pub(crate) fn request(self, name: &str, directory: &Path) -> anyhow::Result<SetTarget> {
        let secret = read_secret("secret", (&self.secret_file, &self.secret_env), directory)?;
        let authorization = self.authorization(directory)?;
        let Self { url, user, format, region, ca, bandwidth, accounts, buckets, .. } = self;
        let by_http = if user.is_some() { TargetKind::S3 } else { TargetKind::Webhook };
        let has_scheme = |kind: &TargetKind| {
            url.split_once("://").is_some_and(|(scheme, _)| kind.schemes().contains(&scheme))
        };
        let kind = [by_http, TargetKind::Nats, TargetKind::Redis, TargetKind::Kafka]
            .into_iter()
            .find(has_scheme);
        let schemes =
            "the URL must start with http, https, nats, tls, redis, rediss, kafka or kafkas";
        let kind = kind.ok_or_else(|| usage(schemes))?;

        let read = |file: PathBuf| crate::input::read_file(&directory.join(file));
        let (authorities, bandwidth) = (ca.map(read).transpose()?, bandwidth.map(|size| size.0));
        let settings = TargetSettings {
            kind,
            url,
            user,
            region,
            authorities,
            bandwidth,
            accounts,
            buckets,
            format,
        };

        // Whether it needs a secret depends on the one that is stored.
        let stand_in = Secret("stored".to_owned());
        let needs_secret = kind == TargetKind::Webhook || settings.user.is_some();
        let checked = PutTarget {
            name: name.to_owned(),
            settings,
            secret: secret.clone().or(needs_secret.then_some(stand_in)),
            authorization: authorization.clone().filter(|value| !value.0.is_empty()),
        };
        checked.check().map_err(usage)?;
        let PutTarget { name, settings, .. } = checked;
        Ok(SetTarget { name, settings, secret, authorization, dry_run: false })
    }
}

pub(super) async fn run(context: &CliContext, command: TargetCommand) -> anyhow::Result<()> {
    let (name, action, done) = match command {
        TargetCommand::List => {
            return context.show(ListTargets { allow_partial: false }, |all| list_text(all)).await;
        }
        TargetCommand::Set { name, target } => {
            return set(context, target.request(&name, "".as_ref())?).await;
        }
        TargetCommand::Test { name } => {
            let result = context.api.call(TestTarget { name: name.clone() }).await?;
            if let Some(error) = &result.error {
                bail!("{} did not accept the test event: {}", printable(&name), printable(error));
            }
            return context.done(&result, &format!("{} accepted the test event", printable(&name)));
        }
        TargetCommand::Failures { name } => {
            let all = context
                .api
                .call_all(|after, _| ListTargetFailures { name: name.clone(), after })
                .await?;
            return context.print(&all, &failures_text(&all));
        }
        TargetCommand::Retry { name } => (name, TargetAction::Retry, "gets its failures again"),
        TargetCommand::Resync { name } => (name, TargetAction::Resync, "is being compared"),
        TargetCommand::Discard { name } => {
            (name, TargetAction::Discard, "has no failures any more")
        }
        TargetCommand::Delete { name } => (name, TargetAction::Delete, "deleted"),
    };
    context.api.call(ChangeTarget { name: name.clone(), action }).await?;
    context.done(&(), &format!("{} {done}", printable(&name)))
}

async fn set(context: &CliContext, mut request: SetTarget) -> anyhow::Result<()> {
    let SetTarget { name, settings, .. } = request.clone();
    let mut drawn = None;
    if settings.kind == TargetKind::Webhook && request.secret.is_none() {
        // Only the server can tell whether the URL stays, and with it the stored secret.
        let check = context.api.call(SetTarget { dry_run: true, ..request.clone() }).await;
        if check.is_err_and(|refusal| refusal.code == "bad_request") {
            drawn = Some(format!("whsec_{}", STANDARD.encode(wire::random::array::<32>())));
            request.secret = drawn.clone().map(Secret);
        }
    }
    context.api.call(request).await?;

    if settings.gets_alerts() {
        let text = format!(
            "{name} now receives alerts. To test it, run: ferrozone admin target test {name}"
        );
        return context.done(&json!({ "name": name }), &text);
    }

    let arn = arn_of(&name, settings.kind);
    let mut text = format!("Bucket rules refer to this target as {arn}");
    if let Some(secret) = &drawn {
        text += &format!(
            "\nIts requests are signed with this secret, which is not shown again: {secret}"
        );
    }
    context.done(&json!({"name": name, "arn": arn, "secret": drawn}), &text)
}

/// Returns an ARN by which rules can name a target.
pub(crate) fn arn_of(name: &str, kind: TargetKind) -> String {
    match kind {
        TargetKind::S3 => format!("arn:aws:s3:::{name}"),
        _ => format!("arn:aws:sqs:::{name}"),
    }
}

/// Returns how far a bucket has come, in a few words.
fn state_text(status: &SubscriptionStatus) -> String {
    let mut parts = Vec::new();
    if status.pending > 0 {
        parts.push(format!(
            "{} since {}",
            count(status.pending, "waiting change"),
            span(status.lag_ms)
        ));
    }
    parts.extend(status.is_comparing.then(|| "comparing all objects".to_owned()));
    parts.extend((status.failures > 0).then(|| format!("{} failed", status.failures)));
    parts.extend((status.dropped > 0).then(|| format!("{} dropped", status.dropped)));
    match (parts.is_empty(), status.was_reached) {
        (true, true) => "up to date".to_owned(),
        (true, false) => "not tried yet".to_owned(),
        (false, _) => parts.join(", "),
    }
}

/// Returns a line of `status` for each bucket and target.
pub(super) fn lines(targets: &[TargetInfo]) -> impl Iterator<Item = String> {
    targets.iter().flat_map(|target| {
        target.subscriptions.iter().map(|status| {
            let error = status
                .last_error
                .as_ref()
                .map(|it| format!("; {}", printable(it)))
                .unwrap_or_default();
            format!("{} to {}: {}{error}", status.bucket, target.name, state_text(status))
        })
    })
}

fn list_text(targets: &[TargetInfo]) -> String {
    let mut rows = Vec::new();
    for TargetInfo { name, settings, subscriptions, last_alert, .. } in targets {
        let row = |rest: [String; 3]| {
            [[name.clone(), word(&settings.kind), settings.url.clone()], rest].concat()
        };
        for status in subscriptions {
            let error = status.last_error.clone().unwrap_or_default();
            rows.push(row([status.bucket.to_string(), state_text(status), error]));
        }
        if subscriptions.is_empty() {
            let (state, error) = match last_alert {
                _ if !settings.gets_alerts() => ("not used".to_owned(), None),
                None => ("alerts not tried yet".to_owned(), None),
                Some(AlertDelivery { time_ms, error }) => {
                    let outcome = if error.is_some() { "failed" } else { "delivered" };
                    (format!("alert {outcome} at {}", time(*time_ms)), error.clone())
                }
            };
            rows.push(row(["-".to_owned(), state, error.unwrap_or_default()]));
        }
    }
    table(&["target", "kind", "url", "bucket", "state", "last error"], rows)
}

fn failures_text(failures: &[TargetFailure]) -> String {
    let row = |failure: &TargetFailure| {
        let TargetFailure { bucket, key, event, error, time_ms, .. } = failure.clone();
        vec![
            time(time_ms),
            format!("s3://{bucket}/{key}"),
            event.unwrap_or("replica".to_owned()),
            error,
        ]
    };
    table(&["failed at", "key", "what", "error"], failures.iter().map(row))
}
