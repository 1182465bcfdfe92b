//! DeleteObject and DeleteObjects.
//!
//! A bucket without versioning has one version of each key, with the id `null`. Deleting that
//! version deletes the key.

use std::sync::Arc;

use http::{HeaderValue, StatusCode};
use rpc::service::CallError;
use wire::limits::{DELETE_KEYS_MAX, KEY_NAME_BYTES_MAX};
use wire::names::KeyName;
use wire::om::{DeleteKeys, DeletedVersion, KeysDeleted, Rejection, WriteCondition};

use crate::access::documents::LOGGING;
use crate::access::permission::{
    Attempt, AttemptError, AuthorizedBucket, AuthorizedObject, authorize_keys,
};
use crate::access::request::{RequestContext, detached};
use crate::body::request_body::{BodySource, read_reserving_response};
use crate::drop_in;
use crate::logs::bucket_log::DeletedKey;
use crate::object::version::{self, VERSION_ID};
use crate::protocol::error::S3Error;
use crate::protocol::object::checksum::DeclaredDigests;
use crate::protocol::object::ids::{check_version_id, version_id, version_name};
use crate::protocol::request::conditions::{NEVER, if_match};
use crate::protocol::response::{self, HandlerResult};
use crate::protocol::xml::{
    self, DELETE_XML_BYTES_MAX, ELEMENTS_PER_ENTRY_MAX, XmlElement, XmlWriter,
};

/// DeleteObject: deletes a key, or permanently deletes a version. Also succeeds if it does not
/// exist.
pub(crate) async fn delete_object(context: &Arc<RequestContext>, _: BodySource) -> HandlerResult {
    let (task_context, key) = (context.clone(), context.key()?.clone());
    let (bucket, version, deleted) = detached(async move {
        let command = |bucket: AuthorizedBucket, attempt| {
            let (task_context, key) = (&task_context, &key);
            async move {
                let name = version::named(task_context, &bucket)?;
                let bypasses_governance = task_context.arguments.bypasses_governance;
                let version =
                    name.map(|name| DeletedVersion { name, bypasses_governance, judged_ms: None });
                let judged = bucket.judged.filter(|_| name.is_none());
                let keys =
                    vec![(key.clone(), unchanged(&task_context.arguments.condition, judged))];

                let deleted = delete(task_context, attempt, &bucket, keys, vec![version]).await?;
                if let [Err(changed @ Rejection::ObjectChanged)] = deleted.outcomes.as_slice() {
                    return Err(CallError::Rejected(changed.clone()).into());
                }
                Ok::<_, AttemptError>((bucket, name, deleted))
            }
        };
        task_context.with_bucket(command).await
    })
    .await?;

    context.set_raft_index(deleted.index);
    let marker = deleted.markers.first().copied().flatten();
    deleted.outcomes.into_iter().next().unwrap_or(Ok(()))?;
    check_version_id(context.arguments.version_id.as_deref(), &bucket.info.settings, "versionId")?;

    let mut response = response::empty(StatusCode::NO_CONTENT);
    let headers = response.headers_mut();
    if marker.is_some() {
        headers.insert("x-amz-delete-marker", HeaderValue::from_static("true"));
    }
    if let Some(name) = marker.or(version) {
        response::set(headers, VERSION_ID, &version_id(name, &bucket.info.settings));
    }
    Ok(response)
}

/// Returns the condition of a deletion that is permitted only for the object that the permission
/// check saw.
fn unchanged(condition: &WriteCondition, judged: Option<AuthorizedObject>) -> WriteCondition {
    match judged {
        None => condition.clone(),
        Some(object) if condition.decide(object.etag).is_ok() => {
            WriteCondition::IfUnchanged(object.version)
        }
        // The condition could hold for a newer object, which the permission check has not seen.
        Some(_) => NEVER,
    }
}

/// Deletes keys or versions with one command.
async fn delete(
    context: &RequestContext,
    attempt: Attempt<'_>,
    bucket: &AuthorizedBucket,
    mut keys: Vec<(KeyName, WriteCondition)>,
    mut versions: Vec<Option<DeletedVersion>>,
) -> Result<KeysDeleted, CallError> {
    for ((_, condition), version) in keys.iter_mut().zip(&versions) {
        if *condition == WriteCondition::None && version.is_none() {
            *condition = drop_in::deletion_condition(context);
        }
    }
    if versions.iter().all(Option::is_none) {
        versions.clear();
    }
    let modified_ms = context.arguments.given_time();
    let make = |context| DeleteKeys {
        context,
        bucket: bucket.reference.clone(),
        keys: keys.clone(),
        versions: versions.clone(),
        modified_ms,
    };
    context.om(attempt).command(make).await
}

/// An object that the request lists.
struct DeleteEntry {
    key: String,
    version: Option<String>,
    /// The key to delete and its condition, or the reason why it cannot be deleted.
    target: Result<(KeyName, WriteCondition), S3Error>,
}

/// The result for one object: the id of the delete marker that was added or deleted, if any, or an
/// error.
type DeleteEntryResult = Result<Option<String>, S3Error>;

/// Returns how many bytes the response to DeleteObjects can have beyond the memory for its request,
/// given the length of the request's body.
fn response_bytes_max(body_bytes: usize) -> usize {
    /// An error message can name the caller's ARN and a policy.
    const RESULT_BYTES_MAX: usize = 1024;
    let entries_max = body_bytes / "<Object><Key>k</Key></Object>".len();
    // Escaping can make a key six times as long, of which the request's memory covers half.
    let escaped = 3 * body_bytes.min(DELETE_KEYS_MAX * KEY_NAME_BYTES_MAX);
    entries_max.min(DELETE_KEYS_MAX) * RESULT_BYTES_MAX + escaped
}

/// DeleteObjects: deletes up to a thousand keys. Each succeeds or fails on its own.
pub(crate) async fn delete_objects(
    context: &Arc<RequestContext>,
    body: BodySource,
) -> HandlerResult {
    if !DeclaredDigests::of(context.headers())?.has_digest() {
        return Err(S3Error::invalid_request(
            "Missing required header for this request: Content-MD5 OR x-amz-checksum-*",
        ));
    }

    // Permission is checked for each key later. Only policies and ACLs make a difference between
    // keys. Without them, a check with any name tells whether the body is worth reading.
    let bucket = context.bucket().await?;
    let has_own_policies = context.caller.identity().is_some_and(|user| user.iam().is_some());
    if !has_own_policies && bucket.rules.policy.is_none() && !bucket.rules.has_acls() {
        let (_, verdicts) =
            authorize_keys(context, bucket, &[("any", None, &WriteCondition::None)]).await?;
        verdicts.into_iter().collect::<Result<Vec<_>, S3Error>>()?;
    }

    let body =
        read_reserving_response(context, body, DELETE_XML_BYTES_MAX, response_bytes_max).await?;
    let root = xml::read(&body, "Delete", DELETE_KEYS_MAX * ELEMENTS_PER_ENTRY_MAX)?;
    root.allow_only(&["Object", "Quiet"])?;
    let quiet = match root.child_text("Quiet").map(str::trim) {
        None | Some("" | "false") => false,
        Some("true") => true,
        Some(_) => return Err(S3Error::malformed_xml("Quiet must be true or false")),
    };
    let mut entries =
        root.children_named("Object").map(parse_entry).collect::<Result<Vec<_>, S3Error>>()?;
    // A tree of many empty elements is far larger than the memory that was reserved for its text.
    drop(root);
    if entries.is_empty() || entries.len() > DELETE_KEYS_MAX {
        return Err(S3Error::malformed_xml(format!(
            "Delete must contain 1 to {DELETE_KEYS_MAX} Object elements"
        )));
    }

    for entry in &mut entries {
        entry.version = drop_in::version_id(&context.gateway.config, entry.version.take());
    }
    // The response repeats each key as it was sent, and so does not reveal which keys exist.
    let targets = entries.iter_mut().map(|entry| (&mut entry.target, entry.version.as_deref()));
    Box::pin(drop_in::keys::resolve_list(context, targets.collect())).await?;

    let bucket = context.fresh_bucket().await?;
    if bucket.info.settings.documents.contains(&LOGGING) {
        let logged_keys = entries.iter().map(|entry| DeletedKey {
            key: entry.target.as_ref().map_or(entry.key.as_str(), |(key, _)| key.as_str()).into(),
            version_id: entry.version.clone(),
            outcome: None,
        });
        let logged_keys: Vec<DeletedKey> = logged_keys.collect();
        let reserved = context.gateway.bucket_logs.reserve(&context.payer(), &logged_keys).await?;
        context
            .update_log_fields(|log| (log.deleted, log.reserved) = (logged_keys, Some(reserved)));
    }

    let mut outcomes: Vec<DeleteEntryResult> = Vec::with_capacity(entries.len());
    for chunk in entries.chunks(bucket.info.settings.keys_per_command()) {
        outcomes.extend(delete_chunk(context, chunk).await?);
    }

    let mut xml = XmlWriter::of("DeleteResult");
    for (entry, outcome) in entries.iter().zip(&outcomes) {
        if quiet && outcome.is_ok() {
            continue;
        }
        let element = if outcome.is_ok() { "Deleted" } else { "Error" };
        xml.open(element);
        xml.echo("Key", &entry.key);
        if let Some(version) = &entry.version {
            xml.echo("VersionId", version);
        }
        match outcome {
            Ok(None) => {}
            Ok(Some(marker)) => {
                xml.boolean("DeleteMarker", true);
                xml.text("DeleteMarkerVersionId", marker);
            }
            Err(refusal) => {
                xml.text("Code", refusal.code);
                xml.echo("Message", &refusal.message);
            }
        }
        xml.close(element);
    }
    xml.close("DeleteResult");

    context.update_log_fields(|log| {
        for (deleted, outcome) in log.deleted.iter_mut().zip(&outcomes) {
            deleted.outcome = Some(match outcome {
                Ok(_) => (StatusCode::NO_CONTENT, None),
                Err(refusal) => (refusal.status, Some(refusal.code)),
            });
        }
    });

    let mut response = response::xml(xml);
    // Operators can ask why the first of them was denied.
    let refused = outcomes
        .into_iter()
        .filter_map(Result::err)
        .find(|refusal| refusal.status == StatusCode::FORBIDDEN);
    if let Some(refusal) = refused {
        response
            .extensions_mut()
            .insert(refusal.with_denied_user(context.caller.identity()).take_denial());
    }
    Ok(response)
}

/// Deletes those of the objects that the caller may delete. Returns the outcomes
/// in the same order. If a command fails as a whole, each of its objects fails, so that the
/// client still learns which others are gone.
async fn delete_chunk(
    context: &Arc<RequestContext>,
    chunk: &[DeleteEntry],
) -> Result<Vec<DeleteEntryResult>, S3Error> {
    let mut outcomes: Vec<DeleteEntryResult> = chunk
        .iter()
        .map(|entry| entry.target.as_ref().map(|_| None).map_err(Clone::clone))
        .collect();
    let valid: Vec<usize> = (0..chunk.len()).filter(|&index| outcomes[index].is_ok()).collect();
    let objects: Vec<_> = chunk
        .iter()
        .filter_map(|entry| Some((entry.target.as_ref().ok()?.clone(), entry.version.clone())))
        .collect();

    let task_context = context.clone();
    let done = detached(async move {
        let mut done = Vec::with_capacity(objects.len());
        while done.len() < objects.len() {
            let rest = &objects[done.len()..];
            let command = |bucket: AuthorizedBucket, attempt| {
                delete_permitted(&task_context, attempt, bucket, rest)
            };
            match task_context.with_bucket(command).await {
                Ok(outcomes) => done.extend(outcomes),
                Err(refusal) if refusal.code == "NoSuchBucket" => return Err(refusal),
                Err(refusal) => done.resize(objects.len(), Err(refusal)),
            }
        }
        Ok(done)
    })
    .await?;

    valid.into_iter().zip(done).for_each(|(index, outcome)| outcomes[index] = outcome);
    Ok(outcomes)
}

/// Deletes as many of the first objects as one command may, and returns their outcomes.
async fn delete_permitted(
    context: &RequestContext,
    attempt: Attempt<'_>,
    bucket: AuthorizedBucket,
    objects: &[((KeyName, WriteCondition), Option<String>)],
) -> Result<Vec<DeleteEntryResult>, AttemptError> {
    let names: Vec<_> = objects
        .iter()
        .map(|((key, condition), version)| (key.as_str(), version.as_deref(), condition))
        .collect();
    let (bucket, verdicts) = authorize_keys(context, bucket, &names).await?;
    // The bucket may have got versioning or snapshots since the request began.
    let objects = &objects[..objects.len().min(bucket.info.settings.keys_per_command())];

    let bypasses_governance = context.arguments.bypasses_governance;
    let mut outcomes: Vec<DeleteEntryResult> = Vec::with_capacity(objects.len());
    let (mut keys, mut versions) = (Vec::new(), Vec::new());
    for (((key, condition), version), verdict) in objects.iter().zip(verdicts) {
        let named = verdict.and_then(|judged| {
            Ok((version_name(version.as_deref(), &bucket.info.settings)?, judged))
        });
        outcomes.push(named.map(|(name, judged)| {
            keys.push((key.clone(), unchanged(condition, judged.filter(|_| name.is_none()))));
            versions.push(name.map(|name| DeletedVersion {
                name,
                bypasses_governance,
                judged_ms: None,
            }));
            None
        }));
    }
    if keys.is_empty() {
        return Ok(outcomes);
    }

    // The request's own line in the server log is too short to list its keys. Log them first,
    // because the outcome may never be known.
    if bypasses_governance && bucket.info.settings.lock.is_some() {
        for (((key, _), version), outcome) in objects.iter().zip(&outcomes) {
            if version.is_some() && outcome.is_ok() {
                tracing::info!(
                    target: wire::AUDIT_TARGET,
                    by = context.caller.identity().map(|user| user.actor()),
                    bucket = bucket.info.name.as_str(),
                    key = key.as_str(),
                    version,
                    "deleting a version with the governance bypass"
                );
            }
        }
    }

    let deleted = delete(context, attempt, &bucket, keys, versions).await?;
    context.set_raft_index(deleted.index);

    // OM returns outcomes only for the entries that were sent, in the same order.
    let mut markers = deleted.markers.into_iter();
    let mut done = deleted.outcomes.into_iter();
    for (outcome, ((key, _), version)) in
        outcomes.iter_mut().zip(objects).filter(|(outcome, _)| outcome.is_ok())
    {
        let marker = markers.next().flatten().map(|name| version_id(name, &bucket.info.settings));
        *outcome = match done.next() {
            Some(deleted) => deleted.map(|()| marker).map_err(S3Error::from),
            None => Err(S3Error::internal("The outcome of this deletion is unknown.")),
        };
        // In DeleteObjects, AWS returns this error instead of reporting an invalid id.
        if check_version_id(version.as_deref(), &bucket.info.settings, "VersionId").is_err() {
            *outcome =
                Err(S3Error::no_such_version(key.as_str(), version.as_deref().unwrap_or("")));
        }
    }
    Ok(outcomes)
}

fn parse_entry(element: &XmlElement) -> Result<DeleteEntry, S3Error> {
    // An unknown element could be a condition.
    element.allow_only(&["Key", "VersionId", "ETag", "LastModifiedTime", "Size"])?;
    let key = element
        .child_text("Key")
        .filter(|key| !key.is_empty())
        .ok_or_else(|| element.needs("a Key that is not empty"))?
        .to_owned();
    let version = element.child_text("VersionId").map(str::to_owned);
    let condition = match element.child_text("ETag") {
        None => WriteCondition::None,
        Some(etag) => if_match(etag),
    };

    let unsupported =
        ["LastModifiedTime", "Size"].into_iter().find(|name| element.child(name).is_some());
    let target = match unsupported {
        Some(name) => {
            Err(S3Error::not_implemented(&format!("the condition {name} of DeleteObjects")))
        }
        None => KeyName::new(&key).map(|key| (key, condition)).map_err(S3Error::from),
    };
    Ok(DeleteEntry { key, version, target })
}
