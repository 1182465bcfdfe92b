//! Reads and writes a bucket's notification rules and its replication rules.
//!
//! Invariants:
//! * A rule can only use a target (a webhook, broker or remote S3 bucket) that the operator has
//!   registered and allowed for this bucket. Any other target is reported as nonexistent.
//! * The caller must be allowed to read what the rules send: object keys for notifications, and
//!   object versions with their tags and locks for replication. The `delivery` crate checks this
//!   again before it sends.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use auth::Action;
use bytes::Bytes;
use http::StatusCode;
use serde_bytes::ByteBuf;
use wire::om::{
    ConfigKind, GetTarget, NOTIFICATION, REPLICATION, RuleAuthor, SetBucketRules,
    SubscriptionRules, Target, TargetKind, UserId,
};

use crate::access::gateway::Gateway;
use crate::access::permission::{AttemptError, AuthorizedBucket};
use crate::access::request::{RequestContext, detached};
use crate::body::request_body::{BodySource, read_to_end};
use crate::bucket::config::{self, DOCUMENT_BYTES_MAX, conditions};
use crate::protocol::bucket_config::notification::{self, ParsedRule};
use crate::protocol::bucket_config::replication;
use crate::protocol::error::S3Error;
use crate::protocol::response::{self, HandlerResult};
use crate::protocol::xml::{self, XML_BYTES_MAX};

const NO_REPLICATION: (&str, &str) =
    ("ReplicationConfigurationNotFoundError", "The replication configuration was not found");
/// What replication does with the versions of a key.
const REPLICATION_ACTIONS: [Action; 5] = [
    Action::ListBucketVersions,
    Action::GetObjectVersion,
    Action::GetObjectVersionTagging,
    Action::GetObjectRetention,
    Action::GetObjectLegalHold,
];

/// GetBucketNotificationConfiguration. The document is empty if there are no rules.
pub(crate) async fn get_notification(
    context: &Arc<RequestContext>,
    body: BodySource,
) -> HandlerResult {
    match config::load(context, &NOTIFICATION, ("", "")).await {
        Err(error) if error.code.is_empty() => {
            config::default(context, body, notification::ROOT, "").await
        }
        document => document.map(config::stored_xml),
    }
}

/// PutBucketNotificationConfiguration. An empty document removes the rules.
pub(crate) async fn put_notification(
    context: &Arc<RequestContext>,
    body: BodySource,
) -> HandlerResult {
    let bucket = context.fresh_bucket().await?;
    let body = read_to_end(context, body, XML_BYTES_MAX).await?;
    let rules =
        notification::read(&xml::read(&body, notification::ROOT, notification::ELEMENTS_MAX)?)?;

    // Find the target of each rule. Most rules of a document have the same one.
    let (mut found, mut by_target) = (BTreeMap::new(), BTreeMap::<_, Vec<_>>::new());
    for parsed in &rules.rules {
        if !found.contains_key(&parsed.targets) {
            found.insert(&parsed.targets, event_target(context, &bucket, parsed).await?);
        }
        let (name, has_minio_format) = &found[&parsed.targets];
        let mut rule = parsed.rule.clone();
        if *has_minio_format {
            rule.events = parsed.minio_events();
        }
        by_target.entry(name.clone()).or_default().push(rule);
        check_size(&rules.document, by_target.len())?;
    }

    let (mut targets, mut needed) = (Vec::new(), Vec::new());
    for (name, mut rules) in by_target {
        if let Some(first) = rules.first_mut() {
            first.author = author_of(context, &bucket)?;
        }
        needed.extend(rules.iter().map(|rule| (Action::ListBucket, rule.prefix.clone())));
        targets.push((name, SubscriptionRules::Notification(rules)));
    }
    let document = (!targets.is_empty()).then_some(rules.document);
    store(context, &NOTIFICATION, document, targets, needed).await?;

    let mut names = rules.rules.iter().flat_map(|rule| &rule.event_names);
    if let Some(name) = names.find(|name| delivery::minio::is_unsent(name)) {
        warn_of_unsent(&context.gateway, name);
    }
    Ok(response::empty(StatusCode::OK))
}

/// Returns the name of a rule's target, and whether that has MinIO's format.
async fn event_target(
    context: &RequestContext,
    bucket: &AuthorizedBucket,
    rule: &ParsedRule,
) -> Result<(String, bool), S3Error> {
    for name in &rule.targets {
        if let Some(Target { settings, .. }) = usable_target(context, bucket, name).await?
            && settings.kind != TargetKind::S3
        {
            return Ok((name.clone(), settings.format.is_some()));
        }
    }
    let message = "Unable to validate the following destination configurations";
    let refusal = S3Error::bad_request("InvalidArgument", message);
    Err(refusal
        .with("ArgumentName1", rule.arn.clone())
        .with("ArgumentValue1", "The destination queue does not exist"))
}

/// Logs once that a client has asked for an event of MinIO that is never sent. `mc` asks for reads
/// by default, so they cannot be rejected.
pub(crate) fn warn_of_unsent(gateway: &Gateway, name: &str) {
    if !gateway.has_named_unsent_events.swap(true, Ordering::Relaxed) {
        tracing::warn!(
            "a client asked for {name}. This server sends events for changes, but none for reads, \
             replication or scans"
        );
    }
}

/// Returns the caller as the author of notification rules. None for the root of the bucket's owner.
fn author_of(
    context: &RequestContext,
    bucket: &AuthorizedBucket,
) -> Result<Option<RuleAuthor>, S3Error> {
    let identity = &context.user()?.identity;
    let member = identity.iam().filter(|it| it.kind != wire::om::PrincipalKind::LimitedRoot);
    let is_limited = context.caller.signer().is_some_and(|it| it.permissions.has_session_policy());
    let is_owner = identity.iam().is_none() && identity.user_id == bucket.info.owner.id.0;
    Ok((!is_owner).then(|| RuleAuthor {
        account: UserId(identity.user_id.clone()),
        id: member.map(|principal| principal.id.clone()),
        session: member.and_then(|principal| principal.session.clone()),
        address: context.connection.address,
        is_secure: context.connection.is_secure,
        is_limited,
    }))
}

pub(crate) async fn get_replication(context: &Arc<RequestContext>, _: BodySource) -> HandlerResult {
    config::load(context, &REPLICATION, NO_REPLICATION).await.map(config::stored_xml)
}

pub(crate) async fn put_replication(
    context: &Arc<RequestContext>,
    body: BodySource,
) -> HandlerResult {
    let bucket = context.fresh_bucket().await?;
    let body = read_to_end(context, body, XML_BYTES_MAX).await?;
    let rules =
        replication::read(&xml::read(&body, replication::ROOT, replication::ELEMENTS_MAX)?)?;
    check_size(&rules.document, rules.targets.len())?;
    if !bucket.info.settings.is_versioning_enabled() {
        let message =
            "Versioning must be 'Enabled' on the bucket to apply a replication configuration";
        return Err(S3Error::invalid_request(message));
    }
    let identity = &context.user()?.identity;
    if identity.is_temporary() {
        return Err(S3Error::invalid_request(
            "Replication reads with the access key that sets its rules, so temporary credentials \
             cannot set them.",
        ));
    }

    let (mut targets, mut needed) = (Vec::new(), Vec::new());
    for (name, rules) in rules.targets {
        let target = usable_target(context, &bucket, &name).await?;
        let Some(target) = target.filter(|target| target.settings.kind == TargetKind::S3) else {
            return Err(S3Error::invalid_request(format!(
                "The destination {name:.80} is not an S3 target that the operator has allowed for \
                 this bucket."
            )));
        };
        if delivery::is_unfit_for_replicas(&target).await {
            return Err(S3Error::invalid_request(
                "Destination bucket must have versioning enabled.",
            ));
        }
        for rule in &rules {
            needed.extend(REPLICATION_ACTIONS.map(|action| (action, rule.prefix.clone())));
        }
        let access_key = identity.access_key.clone();
        targets.push((name, SubscriptionRules::Replication { rules, access_key }));
    }

    store(context, &REPLICATION, Some(rules.document), targets, needed).await?;
    Ok(response::empty(StatusCode::OK))
}

/// DeleteBucketReplication. Also succeeds if there are no rules.
pub(crate) async fn delete_replication(
    context: &Arc<RequestContext>,
    _: BodySource,
) -> HandlerResult {
    store(context, &REPLICATION, None, Vec::new(), Vec::new()).await?;
    Ok(response::empty(StatusCode::NO_CONTENT))
}

fn check_size(document: &[u8], targets: usize) -> Result<(), S3Error> {
    if document.len() <= DOCUMENT_BYTES_MAX && targets <= wire::om::TARGETS_PER_BUCKET_MAX {
        return Ok(());
    }
    Err(S3Error::invalid_request(format!(
        "The rules may have at most {} KiB and {} destinations.",
        DOCUMENT_BYTES_MAX >> 10,
        wire::om::TARGETS_PER_BUCKET_MAX
    )))
}

/// Returns a target if it exists and the bucket may use it.
async fn usable_target(
    context: &RequestContext,
    bucket: &AuthorizedBucket,
    name: &str,
) -> Result<Option<Target>, S3Error> {
    let target =
        context.gateway.om_outside_retry_loop().call(GetTarget { name: name.to_owned() }).await?;
    Ok(target.filter(|target| target.settings.allows(&bucket.info.owner.id, &bucket.info.name)))
}

/// Stores rules, or removes them, if the caller may do each of `needed` below its prefix.
async fn store(
    context: &Arc<RequestContext>,
    kind: &'static ConfigKind,
    document: Option<Bytes>,
    targets: Vec<(String, SubscriptionRules)>,
    mut needed: Vec<(Action, String)>,
) -> Result<(), S3Error> {
    needed.sort();
    needed.dedup();
    context.fresh_bucket().await?;
    let context = context.clone();
    detached(async move {
        let (context, document, targets, needed) = (&context, &document, &targets, &needed);
        let command = |bucket: AuthorizedBucket, attempt| async move {
            for (action, prefix) in needed {
                context.authorizer().authorize_prefix(*action, prefix, &bucket)?;
                tokio::task::yield_now().await;
            }
            conditions::check_document(context, &bucket, kind).await?;
            // This also works before an upgrade is finalized.
            if document.is_none() && !bucket.info.settings.documents.contains(kind) {
                return Ok(());
            }
            let make = |context| SetBucketRules {
                context,
                bucket: bucket.reference.clone(),
                kind: kind.clone(),
                document: document.as_ref().map(|document| ByteBuf::from(document.to_vec())),
                targets: targets.clone(),
                changes_max: 0,
            };
            Ok::<_, AttemptError>(context.om(attempt).command(make).await?)
        };
        let stored = context.with_bucket(command).await;
        context.gateway.buckets.forget(context.bucket_name()?);
        context.gateway.rules_changed.notify_one();
        stored
    })
    .await
}
