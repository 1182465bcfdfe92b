//! The access logs that users have written into a bucket (PutBucketLogging).
//!
//! ```text
//!   dispatch --(records)--> the answer's body is sent --(a line each)--> BucketLogs --(deliver)--> an object of the target
//! ```
//!
//! As on AWS, logs are delivered as far as possible: a gateway that dies loses the lines that still
//! wait, and so does a target that does not permit the delivery any more. Where a log goes is
//! decided when it is delivered, so a change concerns lines that wait already.
//!
//! Invariants:
//! * A bucket without an access log costs a request one look into the cache of buckets.
//! * A delivery is not a request of a client, so it is never logged itself. Otherwise a bucket that
//!   logs into itself would grow forever.
//!
//! Not here: the operators' log of all requests (see `access_log`).

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use auth::Signature;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use http::header::{HOST, REFERER, USER_AGENT};
use tokio_util::sync::CancellationToken;
use wire::om::{BucketInfo, Permission, UserName};

use crate::access::documents::LOGGING;
use crate::access::gateway::Gateway;
use crate::access::request::RequestContext;
use crate::body::request_body::Source;
use crate::bucket::config::logging::{open_target, present};
use crate::limits::budget::{Budget, Grant};
use crate::limits::payer::Payer;
use crate::logs::bucket_log::{LARGE_BYTES, Lines, LogName};
use crate::object::put::store_object;
use crate::protocol::acl::{Draft, Named};
use crate::protocol::error::S3Error;
use crate::protocol::log_record::{Head, Record};
use crate::protocol::response::{Outcome, RequestId, Response, ResponseBody};

/// Lines that cannot be delivered for so long are dropped.
const AGE_MAX: Duration = Duration::from_secs(3600);

/// Maximum number of logs that are delivered at once. Each owner has a share, because a user's
/// uploads can wait long for memory that their others hold.
const DELIVERIES_MAX: usize = 32;

/// How long lines wait at least after their delivery has failed.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The records of a request, with the buckets whose logs they belong to.
pub(crate) struct Records {
    of_request: Vec<(Arc<BucketInfo>, Record)>,
    /// Those about the keys of DeleteObjects, and the memory for their lines.
    of_keys: Option<(Arc<BucketInfo>, Vec<Record>, Grant)>,
}

impl Records {
    pub(crate) fn new() -> Self {
        Self { of_request: Vec::new(), of_keys: None }
    }
}

/// Returns what the access logs tell of a request, which is nothing for most buckets. `operation`
/// returns its name there.
pub(crate) fn records(
    context: &RequestContext,
    operation: impl FnOnce() -> String,
    outcome: &Outcome,
) -> Records {
    let buckets = &context.gateway.buckets;
    let is_logged = |info: &Arc<BucketInfo>| info.settings.documents.contains(&LOGGING);
    let target =
        context.bucket_name.as_ref().and_then(|name| buckets.known(name)).filter(is_logged);
    let copied = context.arguments.copy_source.as_ref();
    let copied =
        copied.and_then(|copied| Some((buckets.known(&copied.bucket).filter(is_logged)?, copied)));
    if target.is_none() && copied.is_none() {
        return Records::new();
    }
    let (status, error) = match outcome {
        Ok(answer) => (answer.status(), None),
        Err(refusal) => (refusal.status, Some(refusal.code)),
    };
    let mut findings = context.findings.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
    let reserved = findings.reserved.take();
    let (identity, signature) = findings.form_user.take().unzip();
    let requester =
        identity.as_ref().or(context.caller.identity()).map(|user| user.user_id.clone());
    let scheme =
        signature.or(context.caller.signature()).map(|signature: Signature| signature.scheme);
    let header = |name| context.parts.headers.get(name).cloned();
    let uri = context.parts.uri.path_and_query().map_or("/", |path| path.as_str());
    let key = findings
        .form_key
        .as_ref()
        .or(context.target.key.as_ref())
        .map(|key| key.as_str().to_owned());
    let of_bucket = |info: &BucketInfo| Record {
        owner: info.owner.id.0.clone(),
        bucket: info.name.as_str().to_owned(),
        received_ms: context.received_ms,
        address: context.connection.address,
        requester: requester.clone(),
        id: RequestId::of(0),
        operation: String::new(),
        key: None,
        head: None,
        status,
        error,
        size: findings.size,
        version_id: None,
        scheme,
        tls: context.connection.tls,
        host: header(HOST),
        needed_acl: findings.needed_acl,
    };
    let operation = operation();
    let mut records = Records::new();
    if let Some((info, copied)) = copied {
        let record = Record {
            operation: format!("{operation}_GET"),
            key: Some(copied.key.as_str().to_owned()),
            version_id: copied.version().map(str::to_owned),
            ..of_bucket(&info)
        };
        records.of_request.push((info, record));
    }
    let Some(info) = target else { return records };
    let of_keys = findings.deleted.iter().map(|deleted| {
        let (status, error) = deleted.outcome.unwrap_or((status, error));
        Record {
            operation: "BATCH.DELETE.OBJECT".to_owned(),
            key: Some(deleted.key.clone()),
            version_id: deleted.version_id.clone(),
            status,
            error,
            ..of_bucket(&info)
        }
    });
    records.of_keys = reserved.map(|reserved| (info.clone(), of_keys.collect(), reserved));
    let head = Head {
        line: format!("{} {uri} {:?}", context.parts.method, context.parts.version),
        referer: header(REFERER),
        user_agent: header(USER_AGENT),
        sent: 0,
        total_ms: 0,
        turn_around_ms: None,
    };
    let version_id = context.query.get("versionId").map(str::to_owned);
    let record = Record { operation, key, head: Some(head), version_id, ..of_bucket(&info) };
    records.of_request.push((info, record));
    records
}

/// Has the records written down when the answer has been sent. `had_body` says whether the request
/// had a body.
pub(crate) fn log(
    gateway: &Arc<Gateway>,
    response: &mut Response,
    records: Records,
    id: RequestId,
    (started_ns, had_body): (u64, bool),
) {
    let Records { of_request: mut records, of_keys } = records;
    let Some((_, Record { received_ms, .. })) = records.first() else { return };

    // These do not wait for the answer to be sent, or a client that does not read it could hold
    // them back.
    if let Some((bucket, of_keys, reserved)) = of_keys {
        let text = of_keys.into_iter().map(|record| Record { id, ..record }.line()).collect();
        gateway.bucket_logs.add_reserved(&bucket, *received_ms, text, reserved);
    }

    let elapsed_ms = move || (wire::clock::steady_ns() - started_ns) / 1_000_000;
    let answered_ms = elapsed_ms();
    let gateway = gateway.clone();
    let body = std::mem::replace(response.body_mut(), ResponseBody::empty());
    *response.body_mut() = body.counted(move |sent| {
        for (bucket, record) in &mut records {
            record.id = id;
            if let Some(head) = &mut record.head {
                (head.sent, head.total_ms) = (sent, elapsed_ms());
                // It is not known when the last byte of a body arrived.
                head.turn_around_ms = (!had_body).then_some(answered_ms);
            }
            gateway.bucket_logs.add(bucket, record.received_ms, &record.line());
        }
    });
}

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
