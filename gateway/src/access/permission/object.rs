//! Completes permission checks that depend on an object's owner, ACL or tags.
//!
//! The object can be replaced between the check and the command. So the check looks the object up
//! and records its version. The command that is sent to OM includes that version, and OM rejects it
//! if the object has changed.

use auth::ObjectAccessInfo;
use rpc::service::CallError;
use wire::message_pack;
use wire::names::KeyName;
use wire::om::{GetUpload, LookupKey, ObservedVersion, Rejection, TAKEN_OVER};

use super::KEYS_PER_PAUSE;
use super::authorizer::permissions_of;
use super::credentials::is_same_user;
use super::error::AttemptError;
use super::resource::{AccessResource, AuthorizedBucket, AuthorizedObject, ListedKey, object_of};
use crate::access::operation::RequiredAction;
use crate::access::request::RequestContext;
use crate::protocol::error::S3Error;
use crate::protocol::object::ids::version_name;

/// Looks up the object or upload that the request is about, if permission depends on it, and
/// decides.
pub(super) async fn authorize_by_object(
    context: &RequestContext,
    subject: AccessResource<'_>,
    mut bucket: AuthorizedBucket,
) -> Result<AuthorizedBucket, AttemptError> {
    if !bucket.needs_object {
        return Ok(bucket);
    }

    let session = &context.gateway.session;
    let key = KeyName::new(subject.key.unwrap_or_default()).map_err(S3Error::from)?;
    let reference = bucket.reference.clone();
    if context.operation.required_actions.iter().any(RequiredAction::is_about_upload) {
        let taken_over = context.gateway.document(&bucket.info, &TAKEN_OVER).await?;
        let taken_over_ms = taken_over.map(|time| message_pack::decode(&time).unwrap_or(u64::MAX));
        let request = GetUpload { bucket: reference, key, upload: context.arguments.upload };
        let owner = match session.call(request).await {
            // An operator's takeover of the bucket revokes the rights of the upload's initiator.
            Ok(found) if Some(found.initiated_ms) > taken_over_ms => found.initiator().id.0.clone(),
            Ok(_) | Err(CallError::Rejected(Rejection::NoSuchUpload)) => String::new(),
            Err(error) => return Err(error.into()),
        };
        context.authorizer().authorize_object(
            subject,
            &bucket,
            ObjectAccessInfo { owner: &owner, ..ObjectAccessInfo::MISSING },
        )?;
    } else {
        let version = version_name(subject.version_id, &bucket.info.settings)?;
        let request = LookupKey { bucket: reference, key, layout_from: None, version };
        match session.call(request).await {
            Ok(found) => {
                context.authorizer().authorize_object(subject, &bucket, object_of(&found.info))?;
                bucket.judged = Some(AuthorizedObject {
                    version: found.info.observed_version(),
                    etag: Some(found.info.head.etag),
                });
            }
            Err(CallError::Rejected(
                Rejection::NoSuchKey | Rejection::NoSuchVersion | Rejection::IsDeleteMarker(_),
            )) => {
                context.authorizer().authorize_object(
                    subject,
                    &bucket,
                    ObjectAccessInfo::MISSING,
                )?;
                bucket.judged =
                    Some(AuthorizedObject { version: ObservedVersion::ABSENT, etag: None });
            }
            Err(error) => return Err(error.into()),
        }
    }

    bucket.needs_object = false;
    Ok(bucket)
}

/// Checks permission for each key of an operation on many keys. Returns the bucket that was used,
/// and for each key either a denial or the object that the decision was based on, if any.
pub(crate) async fn authorize_keys(
    context: &RequestContext,
    mut bucket: AuthorizedBucket,
    keys: &[ListedKey<'_>],
) -> Result<(AuthorizedBucket, Vec<Result<Option<AuthorizedObject>, S3Error>>), AttemptError> {
    let verdicts = evaluate_keys_with_refresh(context, &mut bucket, keys).await?;

    let mut permitted = Vec::with_capacity(keys.len());
    for (key, verdict) in keys.iter().zip(verdicts) {
        permitted.push(match verdict {
            Err(refusal) => Err(refusal),
            Ok(false) => Ok(None),
            Ok(true) => {
                let unsettled = AuthorizedBucket { needs_object: true, ..bucket.clone() };
                match authorize_by_object(
                    context,
                    AccessResource::of_list(&bucket.info.name, *key),
                    unsettled,
                )
                .await
                {
                    Ok(settled) => Ok(settled.judged),
                    Err(AttemptError::Refused(refusal)) => Err(refusal),
                    Err(failure) => return Err(failure),
                }
            }
        });
    }
    Ok((bucket, permitted))
}

/// Returns the denial of each key that is denied whatever its object is. It looks up no object.
pub(crate) async fn denials_of_keys(
    context: &RequestContext,
    keys: &[ListedKey<'_>],
) -> Result<Vec<Option<S3Error>>, S3Error> {
    // Each chunk gets its own limit of work, as in the check that precedes its command.
    let chunk_length = context.bucket().await?.info.settings.keys_per_command();
    let mut denials = Vec::with_capacity(keys.len());
    for chunk in keys.chunks(chunk_length) {
        let mut bucket = context.bucket().await?;
        let verdicts = evaluate_keys_with_refresh(context, &mut bucket, chunk).await?;
        denials.extend(verdicts.into_iter().map(Result::err));
    }
    Ok(denials)
}

/// Like [`evaluate_keys`], but confirms denials with the bucket's current configuration.
async fn evaluate_keys_with_refresh(
    context: &RequestContext,
    bucket: &mut AuthorizedBucket,
    keys: &[ListedKey<'_>],
) -> Result<Vec<Result<bool, S3Error>>, S3Error> {
    let mut verdicts = evaluate_keys(context, bucket, keys).await;
    if verdicts.iter().any(Result::is_err) {
        // The cached configuration may be outdated.
        *bucket = context.fresh_bucket().await?;
        verdicts = evaluate_keys(context, bucket, keys).await;
        if verdicts.iter().any(Result::is_err)
            && !is_same_user(&context.gateway, &context.caller).await?
        {
            return Err(S3Error::access_key_moved());
        }
    }
    Ok(verdicts)
}

/// Evaluates each key without its object. The bucket gets rules that bound the work for all
/// keys together.
async fn evaluate_keys(
    context: &RequestContext,
    bucket: &mut AuthorizedBucket,
    keys: &[ListedKey<'_>],
) -> Vec<Result<bool, S3Error>> {
    bucket.rules = bucket.rules.for_batch(keys.len(), permissions_of(&context.caller.signer()));
    let (name, rules) = (&bucket.info.name, bucket.rules.of_owner(&bucket.info.owner.id.0));

    let has_policies = context.caller.identity().is_some_and(|user| user.iam().is_some());
    let mut verdicts = Vec::with_capacity(keys.len());
    for key in keys {
        verdicts.push(context.authorizer().evaluate(
            AccessResource::of_list(name, *key),
            None,
            true,
            &rules,
        ));
        bucket.rules.pause().await;
        if has_policies && verdicts.len() % KEYS_PER_PAUSE == 0 {
            tokio::task::yield_now().await;
        }
    }
    verdicts
}
