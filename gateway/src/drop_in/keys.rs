//! Strips leading slashes from object keys in the MinIO drop-in mode, as MinIO does.
//!
//! An application that writes `/a/k` to MinIO creates the object `a/k`. After its data was copied
//! here, it would find nothing under the literal key, and its deletions would delete nothing.
//!
//! But a bucket may contain both `/a/k` and `a/k`, if they were written while the mode was off.
//! Then dropping the slash would hide `/a/k`, and deleting it would delete `a/k`. So the slashes
//! are dropped only if the literal key has no object, version or delete marker, and is not the key
//! of the multipart upload that the request refers to. The key is resolved once, after the
//! signature was verified and before authorization, so policies are evaluated for the key that is
//! actually accessed.

use http::Method;
use rpc::service::CallError;
use wire::ids::WriteId;
use wire::names::{BucketName, KeyName};
use wire::om::{
    BucketInfo, BucketRef, GetUpload, ListVersions, LookupKey, Rejection, VersionItem,
    WriteCondition,
};

use crate::access::permission::{Attempt, AuthorizedBucket, denials_of_keys};
use crate::access::request::RequestContext;
use crate::drop_in::is_own_client;
use crate::protocol::error::S3Error;
use crate::protocol::request::arguments::{Argument, SNAPSHOT_NAME};

/// Maximum number of attempts if the bucket's configuration keeps changing.
const ATTEMPTS_MAX: usize = 4;

/// Returns whether [`resolve_head`] has anything to do.
pub(crate) fn may_change(context: &RequestContext) -> bool {
    let source = context.arguments.copy_source.as_ref().map(|source| &source.key);
    context.target.key.iter().chain(source).any(|key| trimmed(context, key).is_some())
}

/// Resolves the key of a request and that of its source.
pub(crate) async fn resolve_head(context: &mut RequestContext) -> Result<(), S3Error> {
    let is_literal = means_literal_keys(context);
    if !is_literal
        && let Some(source) = &context.arguments.copy_source
        && let Some(resolved) = find_trimmed(context, &source.bucket, &source.key, None).await?
        && let Some(source) = &mut context.arguments.copy_source
    {
        source.key = resolved;
    }

    let (Some(bucket), Some(key)) = (&context.bucket_name, &context.target.key) else {
        return Ok(());
    };
    if is_literal && !matches!(context.parts.method, Method::PUT | Method::POST) {
        return Ok(());
    }
    let upload = context.operation.has(Argument::Upload).then_some(context.arguments.upload);
    let Some(resolved) = find_trimmed(context, bucket, key, upload).await? else { return Ok(()) };
    let literal = context.target.key.replace(resolved);

    // A new object `/a/k` replaces `a/k` for other clients, so it needs that permission.
    if is_literal {
        context.authorize_early().await?;
        context.target.key = literal;
    }
    Ok(())
}

/// Resolves the key of a form.
pub(crate) async fn resolve_form(
    context: &RequestContext,
    key: KeyName,
) -> Result<KeyName, S3Error> {
    Ok(find_trimmed(context, context.bucket_name()?, &key, None).await?.unwrap_or(key))
}

/// An entry of DeleteObjects: its key and condition or the reason why it fails, and its version id.
pub(crate) type ListEntry<'a> =
    (&'a mut Result<(KeyName, WriteCondition), S3Error>, Option<&'a str>);

/// Resolves the keys of DeleteObjects. Usually one call to OM shows that no literal key is in use.
///
/// Otherwise each key needs a lookup. An entry that is denied both with and without its slashes
/// fails immediately, so that a caller without permission cannot cause a thousand lookups.
pub(crate) async fn resolve_list(
    context: &RequestContext,
    mut entries: Vec<ListEntry<'_>>,
) -> Result<(), S3Error> {
    entries.retain(|(target, _)| matches!(target, Ok((key, _)) if trimmed(context, key).is_some()));
    if entries.is_empty() || is_own_client(context) {
        return Ok(());
    }

    let list = |bucket: AuthorizedBucket, attempt| async move {
        Ok(first_version(context, attempt, bucket.reference, "/").await?)
    };
    let has_literal_keys = context.with_early_permission(list).await?.is_some();
    if has_literal_keys {
        fail_denied(context, &mut entries).await?;
    }

    for (key, _) in entries.into_iter().filter_map(|(target, _)| target.as_mut().ok()) {
        let resolved = match has_literal_keys {
            true => find_trimmed(context, context.bucket_name()?, key, None).await?,
            false => trimmed(context, key),
        };
        if let Some(resolved) = resolved {
            *key = resolved;
        }
    }
    Ok(())
}

/// Fails the entries that are denied however their keys are resolved. None may have failed before.
async fn fail_denied(
    context: &RequestContext,
    entries: &mut [ListEntry<'_>],
) -> Result<(), S3Error> {
    let listed = |spell: fn(&str) -> &str| {
        Vec::from_iter(entries.iter().filter_map(|(target, version)| {
            let (key, condition) = target.as_ref().ok()?;
            Some((spell(key.as_str()), *version, condition))
        }))
    };
    let (literal, without_slashes) = (listed(|key| key), listed(|key| key.trim_start_matches('/')));
    let literal = denials_of_keys(context, &literal).await?;
    let without_slashes = denials_of_keys(context, &without_slashes).await?;

    for ((target, _), denials) in entries.iter_mut().zip(literal.into_iter().zip(without_slashes)) {
        if let (Some(_), Some(denial)) = denials {
            **target = Err(denial);
        }
    }
    Ok(())
}

/// Returns whether a request's keys must be used unchanged: it comes from one of our own clients,
/// or specifies a snapshot.
fn means_literal_keys(context: &RequestContext) -> bool {
    is_own_client(context) || context.query.has(SNAPSHOT_NAME)
}

/// Returns the key that MinIO would use, if that is another one.
fn trimmed(context: &RequestContext, key: &KeyName) -> Option<KeyName> {
    context.gateway.config.minio.as_ref()?;
    KeyName::new(key.as_str().strip_prefix('/')?.trim_start_matches('/')).ok()
}

/// Returns the key without its leading slashes, unless the literal key is in use.
async fn find_trimmed(
    context: &RequestContext,
    bucket: &BucketName,
    key: &KeyName,
    upload: Option<WriteId>,
) -> Result<Option<KeyName>, S3Error> {
    let Some(trimmed) = trimmed(context, key) else { return Ok(None) };

    let _permit = context.lookup_permit().await?;
    let mut cached = context.gateway.buckets.cached(bucket);
    for _ in 0..ATTEMPTS_MAX {
        let info = match cached.take() {
            Some(info) => info,
            None => match context.fetch_bucket(bucket).await {
                Err(error) if error.code == "NoSuchBucket" => return Ok(Some(trimmed)),
                info => info?,
            },
        };
        let look_up = |authority, attempt| {
            is_in_use(context, attempt, &info, info.reference(authority), key, upload)
        };
        match context.with_authority(look_up).await? {
            Ok(is_in_use) => return Ok((!is_in_use).then_some(trimmed)),
            Err(CallError::Rejected(Rejection::StaleBucket(_) | Rejection::NoSuchBucket)) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Err(S3Error::slow_down("the bucket's configuration is changing too often"))
}

/// Returns whether a key has an object, a version, a delete marker or this upload.
async fn is_in_use(
    context: &RequestContext,
    attempt: Attempt<'_>,
    info: &BucketInfo,
    reference: BucketRef,
    key: &KeyName,
    upload: Option<WriteId>,
) -> Result<bool, CallError> {
    let (session, bucket) = (context.om(attempt), || reference.clone());

    if let Some(upload) = upload {
        match session.call(GetUpload { bucket: bucket(), key: key.clone(), upload }).await {
            Err(CallError::Rejected(Rejection::NoSuchUpload)) => {}
            found => return found.map(|_| true),
        }
    }

    let current =
        LookupKey { bucket: bucket(), key: key.clone(), layout_from: None, version: None };
    match session.call(current).await {
        Ok(_) | Err(CallError::Rejected(Rejection::IsDeleteMarker(_))) => return Ok(true),
        Err(CallError::Rejected(Rejection::NoSuchKey)) => {}
        Err(error) => return Err(error),
    }
    if info.settings.versioning.is_none() || info.source.is_some() {
        return Ok(false);
    }
    Ok(first_version(context, attempt, reference, key.as_str()).await?.as_ref() == Some(key))
}

/// Returns the first key with this prefix that has a version or a delete marker.
async fn first_version(
    context: &RequestContext,
    attempt: Attempt<'_>,
    bucket: BucketRef,
    prefix: &str,
) -> Result<Option<KeyName>, CallError> {
    let request = ListVersions {
        bucket,
        prefix: prefix.to_owned(),
        delimiter: String::new(),
        key_after: String::new(),
        version_after: None,
        max: 1,
    };
    Ok(match context.om(attempt).call(request).await?.items.pop() {
        Some(VersionItem::Object { key, .. } | VersionItem::Marker { key, .. }) => Some(key),
        Some(VersionItem::Prefix(_)) | None => None,
    })
}
