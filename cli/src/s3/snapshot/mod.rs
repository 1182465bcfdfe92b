//! `ferrozone snapshot`: takes, compares and uses the snapshots of a bucket.
//!
//! Code map: `rollback` makes keys what they were; `obstacles` names the settings that hinder this;
//! `saved` finds keys for `undelete` and `restore`.
//!
//! Not here: the requests (`snapshot_client`).

mod obstacles;
pub(super) mod rollback;
pub(super) mod saved;

use std::process::ExitCode;

use admin_api::ErrorResponse;
use anyhow::Context;
use clap::{Args, Subcommand};
use futures_util::TryStreamExt;
use node::config::Span;
use s3_client::{Error, ObjectEntry, S3Client};
use serde_json::json;
use wire::names::BucketName;
use wire::om::{SnapshotKind, SnapshotSchedule};

use super::restore_report::{KeyOutcome, RestoreFailure, RestoreReport};
use super::selector::KeySelector;
use crate::address::{S3Address, parse_bucket};
use crate::connection::ConnectionArgs;
use crate::output::{self, not_found, print_result, usage, write_out};
use crate::show::{fields, printable, size, span, table};
use crate::snapshot_client::{SnapshotClient, SnapshotListing, checked_schedule, schedule_text};

/// Arguments of `ferrozone snapshot`.
#[derive(Debug, Args)]
pub(crate) struct SnapshotArgs {
    #[command(flatten)]
    server: ConnectionArgs,
    #[command(subcommand)]
    command: SnapshotVerb,
}

#[derive(Debug, Subcommand)]
enum SnapshotVerb {
    /// Create a snapshot of a bucket. No data is copied.
    Create(SnapshotNameArgs),
    /// List a bucket's snapshots, their schedule and the space that they use.
    List {
        /// s3://BUCKET
        #[arg(value_parser = parse_bucket)]
        bucket: BucketName,
    },
    /// List the objects that were added, deleted or modified since a snapshot.
    Diff {
        #[command(flatten)]
        keys: SnapshotKeysArgs,
        /// The snapshot to compare with [default: the current state].
        other: Option<String>,
    },
    /// Roll back a bucket, folder or object to a snapshot. This can be undone.
    Rollback {
        #[command(flatten)]
        keys: SnapshotKeysArgs,
        /// Show what would be done, without changing anything.
        #[arg(long)]
        dry_run: bool,
        /// Skip the confirmation.
        #[arg(long)]
        yes: bool,
    },
    /// Create an independent, private bucket from a snapshot. No data is copied.
    Clone {
        #[command(flatten)]
        snapshot: SnapshotNameArgs,
        /// s3://NEW
        #[arg(value_parser = parse_bucket)]
        target: BucketName,
    },
    /// Expose a snapshot as a read-only bucket. "ferrozone rb" removes the link.
    Link {
        #[command(flatten)]
        snapshot: SnapshotNameArgs,
        /// s3://READ-ONLY-NAME
        #[arg(value_parser = parse_bucket)]
        link: BucketName,
    },
    /// Permanently delete a snapshot and its links.
    Delete(SnapshotNameArgs),
    /// Show or set a bucket's snapshot schedule.
    Schedule {
        /// s3://BUCKET
        #[arg(value_parser = parse_bucket)]
        bucket: BucketName,
        /// The interval, such as 1h or 1d. No snapshot is taken if the bucket has not changed.
        #[arg(long, value_name = "INTERVAL", requires = "keep")]
        every: Option<Span>,
        /// Retention, as a number of intervals.
        #[arg(long, value_name = "COUNT", requires = "every")]
        keep: Option<u32>,
        /// Remove the schedule. Existing snapshots are kept.
        #[arg(long, conflicts_with_all = ["every", "keep"])]
        off: bool,
        /// Apply the schedule even if it expires existing snapshots.
        #[arg(long, requires = "every")]
        yes: bool,
    },
}

#[derive(Debug, Args)]
struct SnapshotNameArgs {
    /// s3://BUCKET
    #[arg(value_parser = parse_bucket)]
    bucket: BucketName,
    /// The name of the snapshot.
    name: String,
}

#[derive(Debug, Args)]
struct SnapshotKeysArgs {
    /// s3://BUCKET, s3://BUCKET/FOLDER or s3://BUCKET/KEY.
    place: S3Address,
    /// The name of the snapshot.
    name: String,
    /// Treat the address as a key prefix.
    #[arg(long)]
    prefix: bool,
}

impl SnapshotKeysArgs {
    fn selector(&self) -> KeySelector {
        let S3Address { bucket, key } = self.place.clone();
        KeySelector { bucket, key, is_prefix: self.prefix || self.place.is_folder() }
    }
}

/// Runs a command.
pub(crate) async fn run(args: SnapshotArgs) -> anyhow::Result<ExitCode> {
    let (s3, is_json) = (&args.server.s3_client()?, args.server.json);
    let of = |bucket| SnapshotClient { s3, bucket };

    match &args.command {
        SnapshotVerb::Create(SnapshotNameArgs { bucket, name }) => {
            let snapshot = of(bucket.as_str()).take("create", name).await?;
            print_result(is_json, &snapshot, &format!("took snapshot {name} of s3://{bucket}\n"))?;
        }
        SnapshotVerb::List { bucket } => {
            let listing = list(of(bucket.as_str())).await?;
            print_result(is_json, &listing, &list_text(&listing))?;
            warn_if_full(&listing);
        }
        SnapshotVerb::Diff { keys, other } => {
            let outcome = diff(s3, keys, other.as_deref(), is_json).await;
            let response = outcome.as_ref().err().and_then(|it| it.downcast_ref::<Error>()?.s3());
            if response.is_some_and(|response| response.status == 403) {
                let denials = obstacles::denials(s3, &keys.place.bucket).await;
                denials.iter().flatten().for_each(|denial| output::warn(denial));
            }
            outcome?;
        }
        SnapshotVerb::Rollback { keys, dry_run, yes } => {
            let SnapshotKeysArgs { place: S3Address { bucket, .. }, name, .. } = keys;
            if !list(of(bucket)).await?.snapshots.iter().any(|it| it.name == *name) {
                return Err(not_found(format!("s3://{bucket} has no snapshot {name}")));
            }
            let report = RestoreReport::new(*dry_run, is_json);
            return rollback::run(s3, keys.selector(), name, *yes, report).await;
        }
        SnapshotVerb::Clone { snapshot: SnapshotNameArgs { bucket, name }, target } => {
            return clone(of(bucket.as_str()), name, of(target.as_str()), is_json).await;
        }
        SnapshotVerb::Link { snapshot: SnapshotNameArgs { bucket, name }, link } => {
            of(bucket.as_str()).post("", "link", name, Some(("bucket", link.as_str()))).await?;
            let result = json!({"bucket": bucket, "snapshot": name, "link": link});
            let text = format!("s3://{link} shows snapshot {name} of s3://{bucket}, read-only\n");
            print_result(is_json, &result, &text)?;
        }
        SnapshotVerb::Delete(SnapshotNameArgs { bucket, name }) => {
            of(bucket.as_str()).post("", "delete", name, None).await?;
            let text = format!("deleted snapshot {name} of s3://{bucket}\n");
            print_result(is_json, &json!({"bucket": bucket, "snapshot": name}), &text)?;
        }
        SnapshotVerb::Schedule { bucket, every, keep, off, yes } => {
            let given = every.zip(*keep).map(|(every, keep)| checked_schedule(every, keep));
            let schedule = given.transpose().map_err(|error| usage(error.to_string()))?;
            let client = of(bucket.as_str());
            if let Some(schedule) = schedule.filter(|_| !yes) {
                reject_shorter(&client.visible().await?, schedule)?;
            }
            let listing = match *off || schedule.is_some() {
                true => {
                    client.set_schedule(schedule).await?;
                    SnapshotListing { schedule, ..client.visible().await? }
                }
                false => list(client).await?,
            };
            warn_if_full(&listing);

            let schedule = listing.schedule;
            let result = json!({"bucket": bucket, "schedule": schedule});
            print_result(is_json, &result, &(schedule_text(schedule) + "\n"))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

async fn list(client: SnapshotClient<'_>) -> anyhow::Result<SnapshotListing> {
    let listing = client.list().await?;
    listing
        .with_context(|| format!("the server does not support snapshots of s3://{}", client.bucket))
}

/// Refuses a schedule that may keep the present snapshots for a shorter time, such as `1m` for a
/// month.
fn reject_shorter(listing: &SnapshotListing, new: SnapshotSchedule) -> Result<(), ErrorResponse> {
    let period = |it: SnapshotSchedule| u64::from(it.every_seconds) * u64::from(it.keep);
    if listing.is_denied {
        return Err(ErrorResponse::conflict(
            "nothing was changed. Without the permission snapshot:List, it is unknown whether \
             this schedule would delete older snapshots. To confirm it, add --yes"
                .to_owned(),
        ));
    }
    if listing.schedule.is_none_or(|old| period(new) < period(old))
        && listing.snapshots.iter().any(|it| it.kind == "scheduled")
    {
        return Err(ErrorResponse::conflict(format!(
            "nothing was changed. This schedule keeps snapshots for only {}, so older scheduled \
             snapshots would be deleted permanently. To confirm it, add --yes",
            span(1000 * period(new))
        )));
    }
    Ok(())
}

/// Warns if the schedule has no place for another snapshot.
fn warn_if_full(listing: &SnapshotListing) {
    let scheduled = listing.snapshots.iter().filter(|it| it.kind == "scheduled").count();
    if listing.schedule.is_some() && scheduled >= SnapshotKind::Scheduled.count_max() {
        output::warn(&format!(
            "the bucket has {scheduled} scheduled snapshots, which is the maximum. The schedule \
             takes no more until one expires or is deleted"
        ));
    }
}

fn list_text(listing: &SnapshotListing) -> String {
    let rows = listing.snapshots.iter().map(|snapshot| {
        let links = snapshot.links.iter().map(|link| format!("s3://{link} ")).collect();
        vec![
            snapshot.name.clone(),
            crate::show::server_time(&snapshot.created),
            snapshot.kind.clone(),
            links,
        ]
    });
    let summary = [
        ("schedule", schedule_text(listing.schedule)),
        ("only in snapshots", size(listing.held_bytes)),
    ];
    table(&["name", "created (UTC)", "kind", "links"], rows) + "\n" + &fields(&summary)
}

async fn diff(
    s3: &S3Client,
    keys: &SnapshotKeysArgs,
    other: Option<&str>,
    is_json: bool,
) -> anyhow::Result<()> {
    let selector = keys.selector().existing(s3, [Some(&*keys.name), other]).await?;
    let client = SnapshotClient { s3, bucket: &selector.bucket };
    let mut differences = selector.diff(client, &keys.name, other);
    while let Some(difference) = differences.try_next().await? {
        let line = || format!("{:8}  {}\n", difference.change, printable(&difference.key));
        write_out(output::format(is_json, &difference, line)?.as_bytes())?;
    }
    Ok(())
}

/// Makes a bucket from a snapshot, or finishes one that an earlier run began.
async fn clone(
    source: SnapshotClient<'_>,
    name: &str,
    target: SnapshotClient<'_>,
    is_json: bool,
) -> anyhow::Result<ExitCode> {
    let (from, to) = (Some(("source", source.bucket)), Some(("bucket", target.bucket)));
    source.post("", "clone", name, to).await?;

    let act = async |ObjectEntry { key, .. }| {
        let outcome = match target.change_key(&key, "clone", name, from).await {
            Ok(true) => Ok(KeyOutcome::Cloned),
            Ok(false) => Ok(KeyOutcome::Unchanged),
            Err(Error::S3(error)) if error.status == 412 => Err(RestoreFailure::new(
                "key in use",
                "another object was stored there; move or delete it",
            )),
            Err(error) => Err(error.into()),
        };
        (S3Address::new(target.bucket, &key), outcome)
    };
    let all = KeySelector { bucket: source.bucket.to_owned(), key: String::new(), is_prefix: true };
    let mut report = RestoreReport::new(false, is_json);
    report.drive(all.objects(source.s3, Some(name)), "cloned", act).await?;

    let RestoreReport { restored, unchanged, failed, failures_by_reason, .. } = &report;
    let result = json!({
        "bucket": target.bucket, "snapshot": name, "cloned": restored, "unchanged": unchanged,
        "failed": failed, "failures_by_reason": failures_by_reason,
    });
    print_result(is_json, &result, &format!("{restored} cloned, {}", report.rest_text()))?;

    let finish = async {
        let code = report.outcome("cloned")?;
        source.post("", "finish-clone", name, to).await?;
        anyhow::Ok(code)
    };
    finish.await.context("the clone is not complete, and the same command finishes it")
}

/// Fails if snapshots would stop the removal of a bucket even after it was emptied.
pub(super) async fn require_removable(client: SnapshotClient<'_>) -> anyhow::Result<()> {
    let (listing, bucket) = (client.visible().await?, client.bucket);
    let refusal =
        |why| Err(ErrorResponse::conflict(format!("nothing was deleted, because {why}")).into());

    if listing.is_denied {
        return refusal(format!(
            "s3://{bucket} may have snapshots that prevent its removal, and checking that needs \
             the permission snapshot:List"
        ));
    }

    let kept = listing.snapshots.iter().filter(|it| it.kind != "scheduled" || !it.links.is_empty());
    let names = Vec::from_iter(kept.map(|snapshot| &*snapshot.name)).join(", ");
    if !names.is_empty() {
        return refusal(format!(
            "s3://{bucket} cannot be removed while it has these snapshots: {names}. Delete each \
             with \"ferrozone snapshot delete s3://{bucket} NAME\""
        ));
    }

    // Scheduled snapshots go with the bucket if the caller may delete them. The server checks that
    // right before it looks for the name, so deleting an unused name tests it.
    let unused = hex::encode(wire::random::array::<16>());
    if !listing.is_empty()
        && let Err(Error::S3(error)) = client.post("", "delete", &unused, None).await
        && error.status == 403
    {
        return refusal(format!(
            "s3://{bucket} has scheduled snapshots, so its removal needs the permission \
             snapshot:Delete"
        ));
    }
    Ok(())
}
