//! Stores the access logs of buckets as objects in their target buckets (PutBucketLogging).
//!
//! As on AWS, logs are delivered as far as possible: a gateway that dies loses the lines that still
//! wait, and so does a target that does not permit the delivery any more. Where a log goes is
//! decided when it is delivered, so a change concerns lines that wait already.
//!
//! Invariant: a delivery is not a request of a client, so it is never logged itself. Otherwise a
//! bucket that logs into itself would grow forever.
//!
//! Not here: making the lines (`service::bucket_records`), keeping them (`logs::bucket_log`).

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio_util::sync::CancellationToken;
use wire::om::{Permission, UserName};

use crate::access::gateway::Gateway;
use crate::body::request_body::Source;
use crate::bucket::config::logging::{open_target, present};
use crate::limits::budget::Budget;
use crate::limits::payer::Payer;
use crate::logs::bucket_log::{LARGE_BYTES, Lines, LogName};
use crate::object::put::store_object;
use crate::protocol::acl::{Draft, Named};
use crate::protocol::error::S3Error;

/// Lines that cannot be delivered for so long are dropped.
const AGE_MAX: Duration = Duration::from_secs(3600);

/// Maximum number of logs that are delivered at once. Each owner has a share, because a user's
/// uploads can wait long for memory that their others hold.
const DELIVERIES_MAX: usize = 32;

/// How long lines wait at least after their delivery has failed.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Delivers logs every few minutes, and large ones at once, until `stop` is cancelled. Then
/// delivers all that wait.
pub(crate) async fn deliver(gateway: Arc<Gateway>, stop: CancellationToken) {
    let logs = &gateway.bucket_logs;
    let places = Budget::new(DELIVERIES_MAX);
    // They go on while others begin, so a slow one holds up nobody else.
    let mut running = FuturesUnordered::new();
    let mut begun = HashSet::new();
    let mut due = tokio::time::Instant::now() + gateway.config.bucket_log_interval;
    loop {
        let least = tokio::select! {
            () = stop.cancelled() => break,
            () = tokio::time::sleep_until(due) => {
                due = tokio::time::Instant::now() + gateway.config.bucket_log_interval;
                0
            }
            () = logs.large.notified() => LARGE_BYTES,
            Some(name) = running.next() => {
                begun.remove(&name);
                // The next lines may have become large during the delivery.
                if !logs.is_large(name) {
                    continue;
                }
                LARGE_BYTES
            }
        };
        let new = logs.names(least).into_iter().filter(|(name, _)| begun.insert(*name));
        running.extend(new.map(|log| deliver_one(&gateway, &places, log, false)));
    }
    while running.next().await.is_some() {}
    running.extend(logs.names(0).into_iter().map(|log| deliver_one(&gateway, &places, log, true)));
    while running.next().await.is_some() {}
}

/// Delivers the lines of one bucket and day. If that fails, they wait for the next time, except for
/// the `is_last` one.
async fn deliver_one(
    gateway: &Arc<Gateway>,
    places: &Arc<Budget>,
    (name, owner): (LogName, String),
    is_last: bool,
) -> LogName {
    let _place = loop {
        // It gives up after a while.
        if let Ok(place) = places.reserve(&Payer::user(&owner), 1, 1).await {
            break place;
        }
    };
    let Some(lines) = gateway.bucket_logs.take(name) else { return name };
    match write(gateway, name, &lines).await {
        Ok(()) => {}
        Err(error) if !error.status.is_server_error() => {
            tracing::info!(bucket = %lines.bucket, reason = %error, "an access log was not delivered");
            lines.lose("refused");
        }
        Err(error) if is_last || lines.since.elapsed() > AGE_MAX => {
            tracing::warn!(bucket = %lines.bucket, %error, "an access log was lost");
            lines.lose("failed");
        }
        Err(error) => {
            tracing::debug!(bucket = %lines.bucket, %error, "an access log is delivered later");
            gateway.bucket_logs.give_back(name, lines);
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
    name
}

/// Writes the lines as an object, unless the access log was turned off since.
async fn write(
    gateway: &Arc<Gateway>,
    (id, day_ms): LogName,
    lines: &Lines,
) -> Result<(), S3Error> {
    let source = gateway.present_bucket(&lines.bucket).await?;
    if source.id != id {
        return Err(S3Error::no_such_bucket(source.name.as_str()));
    }
    let Some(logging) = present(gateway, &source).await? else { return Ok(()) };
    let (now_ms, unique) = (wire::clock::now_ms(), wire::random::u64());
    let key = logging.key(&source, &gateway.config.region, day_ms, now_ms, unique)?;
    let (request, target) = open_target(gateway, &source, &logging, key).await?;
    let mut acl = None;
    if !logging.grants.is_empty() && target.rules.has_acls() {
        let owner = Named::User(UserName::Id(source.owner.id.clone()), "ID");
        let grants = [(owner, Permission::FullControl)].into_iter().chain(logging.grants);
        // A user who was removed since must not stop the log.
        acl = gateway.complete(Draft::Grants(grants.collect())).await.ok();
    }
    store_object(&request, Source::memory(lines.text.clone()), acl).await?;
    Ok(())
}
