//! CreateBucket, HeadBucket, DeleteBucket, GetBucketLocation.

use std::sync::Arc;

use auth::{Action, Ownership, PublicAccessBlock};
use http::header::{CONTENT_TYPE, LOCATION};
use http::{HeaderName, StatusCode};
use rpc::service::CallError;
use serde_bytes::ByteBuf;
use tokio::time::Instant;
use wire::names::BucketName;
use wire::object::version_id::VersionIdKey;
use wire::om::{
    Authority, ConfigKind, CreateBucket, DeleteBucket, GetBucket, HAS_SNAPSHOTS, NewBucketOptions,
    Rejection, UserId,
};

use crate::access::permission::{AttemptError, AuthorizedBucket};
use crate::access::request::{RequestContext, detached};
use crate::access::rules::{ACL, OWNERSHIP, PUBLIC_ACCESS_BLOCK};
use crate::body::request_body::{BodySource, read_to_end};
use crate::bucket::acl;
use crate::bucket::config::tagging::TAGGING;
use crate::bucket::config::{ownership_controls, public_access_block};
use crate::config::GatewayConfig;
use crate::protocol::error::{S3Error, clip};
use crate::protocol::object::acl::acl_conflicts_with_ownership;
use crate::protocol::object::tags::about_system_tag;
use crate::protocol::response::{self, HandlerResult};
use crate::protocol::xml::{self, ELEMENTS_MAX, XML_BYTES_MAX, XmlElement, XmlWriter};

/// The header with which HeadBucket asks for the bucket's usage. It costs a second call to OM.
const ASKS_FOR_USAGE: &str = "x-ferrozone-usage";
const BUCKET_ARN: HeaderName = HeaderName::from_static("x-amz-bucket-arn");
/// The region whose buckets have no LocationConstraint. Here, an owner may also create an existing
/// bucket again.
const CLASSIC_REGION: &str = "us-east-1";
/// A region and its former name, which AWS still accepts and shows.
const FORMER_NAME: (&str, &str) = ("eu-west-1", "EU");

/// CreateBucket: creates a bucket that the caller owns.
pub(crate) async fn create_bucket(
    context: &Arc<RequestContext>,
    body: BodySource,
) -> HandlerResult {
    let name = context.bucket_name()?.clone();
    check_new_name(context, &name)?;

    let owner = context.owner()?;
    let body = read_to_end(context, body, XML_BYTES_MAX).await?;
    let configuration = read_configuration(&body)?;
    let location = location(context, &configuration)?;
    // AWS returns a path in us-east-1, and a URL in other regions.
    let shown_location = match location.as_str() {
        "" | CLASSIC_REGION => format!("/{name}"),
        _ => format!("{}/", context.url().trim_end_matches('/')),
    };

    let lock = wants_lock(context)?.then(VersionIdKey::random);
    let mut documents: Vec<_> = new_bucket_tags(&configuration)?.into_iter().collect();
    documents.extend(new_bucket_rules(context, &owner.id).await?);
    let is_plain = lock.is_none() && documents.is_empty();
    let actions = actions_of_new_bucket(lock.is_some(), &documents);
    for (kind, document) in default_documents(&context.gateway.config) {
        if documents.iter().all(|(given, _)| *given != kind) {
            documents.push((kind, document));
        }
    }
    let options = NewBucketOptions { lock, documents, schedule: None };

    let task_context = context.clone();
    let (bucket_name, id) = (name.clone(), owner.id.clone());
    let asked = Instant::now();
    let outcome = detached(async move {
        let create = |authority: Authority, attempt| {
            let (name, owner, location, options) = (&name, &owner, &location, &options);
            let (context, actions) = (&task_context, &actions);
            async move {
                // A denial is final only after OM has confirmed the caller's policies.
                if let Err(refusal) =
                    actions.iter().try_for_each(|one| context.authorizer().authorize_own(*one))
                {
                    return match context
                        .om(attempt)
                        .call(GetBucket { name: name.clone(), authority })
                        .await
                    {
                        Err(stale @ CallError::Rejected(Rejection::StaleAccess { .. })) => {
                            Err(stale)
                        }
                        _ => Ok(Err(refusal)),
                    };
                }

                if let Some(first) = context.gateway.config.reserver_of(name.as_str(), &owner.id) {
                    return Err(Rejection::BucketExists { owner: first.clone() }.into());
                }

                let make = |context| CreateBucket {
                    context,
                    name: name.clone(),
                    owner: owner.clone(),
                    location: location.clone(),
                    authority: authority.clone(),
                    options: options.clone(),
                };
                context.om(attempt).command(make).await.map(Ok)
            }
        };
        task_context.with_authority(create).await
    })
    .await?;

    match outcome {
        Ok(info) => context.gateway.buckets.insert(Arc::new(info?), asked),
        Err(CallError::Rejected(Rejection::BucketExists { owner })) if owner == id => {
            // MinIO rejects in every region.
            let config = &context.gateway.config;
            if config.region != CLASSIC_REGION || !is_plain || config.minio.is_some() {
                let message = "Your previous request to create the named bucket succeeded and \
                               you already own it.";
                return Err(S3Error::new("BucketAlreadyOwnedByYou", StatusCode::CONFLICT, message)
                    .with("BucketName", bucket_name.as_str()));
            }
        }
        Err(error) => return Err(S3Error::from(error).with("BucketName", bucket_name.as_str())),
    }

    let mut response = response::empty(StatusCode::OK);
    response::set(response.headers_mut(), LOCATION, &shown_location);
    response::set(response.headers_mut(), BUCKET_ARN, &bucket_arn(&bucket_name));
    Ok(response)
}

/// Rejects the names that AWS reserves or, in the drop-in mode, the one that MinIO does. Such a
/// bucket would hide the paths of health checks.
pub(super) fn check_new_name(context: &RequestContext, name: &BucketName) -> Result<(), S3Error> {
    match context.gateway.config.minio {
        Some(_) if name.as_str() == "minio" => Err(S3Error::invalid_bucket_name("minio")),
        Some(_) => Ok(()),
        None => Ok(name.check_unreserved()?),
    }
}

pub(super) fn bucket_arn(name: &BucketName) -> String {
    format!("arn:aws:s3:::{name}")
}

/// Returns the actions that an IAM user needs for a new bucket with these settings.
fn actions_of_new_bucket(has_lock: bool, documents: &[(ConfigKind, ByteBuf)]) -> Vec<Action> {
    let has = |kind: &ConfigKind| documents.iter().any(|(given, _)| given == kind);
    let actions = [
        (Action::CreateBucket, true),
        (Action::PutBucketObjectLockConfiguration, has_lock),
        (Action::PutBucketVersioning, has_lock),
        (Action::PutBucketAcl, has(&ACL)),
        (Action::PutBucketOwnershipControls, has(&OWNERSHIP)),
        (Action::TagResource, has(&TAGGING.name)),
    ];
    actions.into_iter().filter(|(_, is_needed)| *is_needed).map(|(action, _)| action).collect()
}

/// Whether the new bucket gets an object lock.
fn wants_lock(context: &RequestContext) -> Result<bool, S3Error> {
    const HEADER: &str = "x-amz-bucket-object-lock-enabled";
    match context.header(HEADER).map(str::to_ascii_lowercase).as_deref() {
        None | Some("false") => Ok(false),
        Some("true") => Ok(true),
        Some(other) => {
            Err(S3Error::invalid_argument("The value must be true or false.", HEADER, other))
        }
    }
}

/// Returns what GetBucketLocation shows for buckets of a region.
fn default_location(region: &str) -> &str {
    if region == CLASSIC_REGION { "" } else { region }
}

/// Whether a LocationConstraint names this region.
fn names_region(constraint: &str, region: &str) -> bool {
    constraint == region || (region, constraint) == FORMER_NAME
}

/// Parses a CreateBucketConfiguration, which may be missing.
fn read_configuration(body: &[u8]) -> Result<XmlElement, S3Error> {
    if body.trim_ascii().is_empty() {
        return Ok(XmlElement::default());
    }

    let root = xml::read(body, "CreateBucketConfiguration", ELEMENTS_MAX)?;
    for element in &root.children {
        match element.name.as_str() {
            "LocationConstraint" | "Tags" => {}
            "Bucket" | "Location" => {
                let what = format!("{} in CreateBucketConfiguration", element.name);
                return Err(S3Error::not_implemented(&what));
            }
            _ => return Err(element.unexpected()),
        }
    }
    Ok(root)
}

/// Returns the document with the tags in a CreateBucketConfiguration, if it has any.
fn new_bucket_tags(configuration: &XmlElement) -> Result<Option<(ConfigKind, ByteBuf)>, S3Error> {
    let Some(tags) = configuration.child("Tags") else { return Ok(None) };
    let set = XmlElement { name: "TagSet".to_owned(), ..tags.clone() };
    let reserved = "User-defined tag keys can't start with \"aws:\". This prefix is reserved for \
                    system tags. Remove \"aws:\" from your tag keys and try again.";
    let document = TAGGING
        .document(&XmlElement { children: vec![set], ..XmlElement::default() })
        .map_err(|error| about_system_tag(error, reserved))?;
    Ok(document.map(|document| (TAGGING.name.clone(), document)))
}

/// Returns the documents by which the server's new buckets differ from those of AWS.
fn default_documents(config: &GatewayConfig) -> Vec<(ConfigKind, ByteBuf)> {
    match (config.new_buckets_open, &config.minio) {
        (true, _) => open_bucket_documents(None),
        (false, Some(_)) => minio_bucket_documents(),
        (false, None) => Vec::new(),
    }
}

/// Returns the documents of a new bucket that behaves like one of MinIO. A policy can make it
/// public. A public ACL is accepted but has no effect, so what was private on MinIO stays private.
pub fn minio_bucket_documents() -> Vec<(ConfigKind, ByteBuf)> {
    open_bucket_documents(Some(PublicAccessBlock {
        block_public_acls: false,
        ignore_public_acls: true,
        block_public_policy: false,
        restrict_public_buckets: false,
    }))
}

fn open_bucket_documents(block: Option<PublicAccessBlock>) -> Vec<(ConfigKind, ByteBuf)> {
    vec![
        (OWNERSHIP.clone(), ownership_controls::document(None)),
        (PUBLIC_ACCESS_BLOCK.clone(), public_access_block::document(block)),
    ]
}

/// Returns the documents with the ownership controls and the ACL that the request's headers ask
/// for.
async fn new_bucket_rules(
    context: &RequestContext,
    owner: &UserId,
) -> Result<Vec<(ConfigKind, ByteBuf)>, S3Error> {
    let config = &context.gateway.config;
    let is_open = config.new_buckets_open || config.minio.is_some();
    let mut ownership =
        if is_open { Ownership::ObjectWriter } else { Ownership::BucketOwnerEnforced };
    let mut documents = Vec::new();

    if let Some(given) = context.arguments.ownership {
        ownership = given;
        documents.push((OWNERSHIP.clone(), ownership_controls::document(Some(ownership))));
    }

    let acl = context.acl_of_headers().await?.and_then(|acl| acl.of_bucket(owner));
    let Some(acl) = acl else { return Ok(documents) };
    if ownership == Ownership::BucketOwnerEnforced {
        return Err(acl_conflicts_with_ownership());
    }
    if acl.is_public() && !is_open {
        return Err(S3Error::bad_request(
            "InvalidBucketAclWithBlockPublicAccessError",
            "Bucket cannot have public ACLs set with BlockPublicAccess enabled",
        ));
    }

    documents.push((ACL.clone(), acl::document(&acl)));
    Ok(documents)
}

/// Returns the LocationConstraint of a CreateBucketConfiguration, or that of the server's region if
/// none is given.
///
/// All buckets are in the server's region, so other regions are rejected. The exception: unless
/// `strict_region` is set, the server accepts signatures for any region, and then also accepts the
/// signed region as the LocationConstraint. The bucket is still created in the server's region.
fn location(context: &RequestContext, configuration: &XmlElement) -> Result<String, S3Error> {
    let region = context.gateway.config.region.as_str();
    let default = || default_location(region).to_owned();
    let Some(constraint) = configuration
        .child_text("LocationConstraint")
        .map(str::trim)
        .filter(|text| !text.is_empty())
    else {
        return Ok(default());
    };

    if names_region(constraint, region) {
        return Ok(constraint.to_owned());
    }
    if context.caller.signed_region() == Some(constraint) {
        return Ok(default());
    }

    let shown = clip(constraint);
    Err(match region {
        CLASSIC_REGION => S3Error::bad_request(
            "InvalidLocationConstraint",
            format!(
                "The specified location-constraint is not valid: buckets of this server are in \
                 {region}."
            ),
        )
        .with("LocationConstraint", shown),
        _ => S3Error::bad_request(
            "IllegalLocationConstraintException",
            format!(
                "The {shown} location constraint is incompatible for the region specific \
                 endpoint this request was sent to. Buckets of this server are in {region}."
            ),
        ),
    })
}

/// HeadBucket: checks that a bucket exists and that the caller may use it. On request it also
/// reports the totals of what the caller could list.
pub(crate) async fn head_bucket(context: &Arc<RequestContext>, _: BodySource) -> HandlerResult {
    let bucket = context.fresh_bucket().await?;
    let mut response = response::empty(StatusCode::OK);
    let headers = response.headers_mut();
    response::set(headers, CONTENT_TYPE, "application/xml");
    response::set(headers, BUCKET_ARN, &bucket_arn(context.bucket_name()?));
    response::set(headers, HeaderName::from_static("x-amz-access-point-alias"), "false");
    if bucket.info.settings.is_snapshot_link() {
        let name = HeaderName::from_static("x-ferrozone-snapshot-of");
        response::set(headers, name, bucket.info.source_name().as_str());
        return Ok(response);
    }
    if bucket.info.settings.documents.contains(&HAS_SNAPSHOTS) {
        response::set(headers, HeaderName::from_static("x-ferrozone-has-snapshots"), "true");
    }
    if !context.headers().contains_key(ASKS_FOR_USAGE) {
        return Ok(response);
    }

    let usage = context.gateway.bucket_usage(context.bucket_name()?).await?;
    let mut set = |name, number: u64| {
        response.headers_mut().insert(HeaderName::from_static(name), number.into());
    };
    set("x-ferrozone-objects", usage.keys);
    set("x-ferrozone-bytes", usage.used_bytes.saturating_sub(usage.hidden.noncurrent_bytes));

    let target = context.target()?;
    if context
        .authorizer()
        .authorize_extra_action(Action::ListBucketVersions, target, &bucket, None)
        .is_ok()
    {
        set("x-ferrozone-noncurrent-bytes", usage.hidden.noncurrent_bytes);
        set("x-ferrozone-snapshot-bytes", usage.hidden.snapshot_bytes);
    }
    Ok(response)
}

/// DeleteBucket: deletes an empty bucket, together with its unfinished uploads.
pub(crate) async fn delete_bucket(context: &Arc<RequestContext>, _: BodySource) -> HandlerResult {
    let task_context = context.clone();
    detached(async move {
        let delete = |bucket: AuthorizedBucket, attempt| {
            let task_context = task_context.clone();
            async move {
                let (action, target) = (Action::DeleteSnapshot, task_context.target()?);
                let may_delete_snapshots = task_context
                    .authorizer()
                    .authorize_extra_action(action, target, &bucket, None)
                    .is_ok();
                let make = |context| DeleteBucket {
                    context,
                    bucket: bucket.reference.clone(),
                    may_delete_snapshots,
                };
                match task_context.om(attempt).command(make).await {
                    Err(CallError::Rejected(Rejection::BucketNotEmpty)) => {
                        Err(not_empty(&bucket).into())
                    }
                    outcome => outcome.map_err(AttemptError::Call),
                }
            }
        };
        task_context.with_bucket(delete).await?;
        task_context.gateway.buckets.forget(task_context.bucket_name()?);
        Ok(())
    })
    .await?;

    Ok(response::empty(StatusCode::NO_CONTENT))
}

/// Returns the error about a bucket that is not empty.
fn not_empty(bucket: &AuthorizedBucket) -> S3Error {
    let mut error = S3Error::from(Rejection::BucketNotEmpty);
    if bucket.info.settings.versioning.is_some() {
        error.message += ". You must delete all versions in the bucket.";
    }
    error.with("BucketName", bucket.info.name.as_str())
}

/// GetBucketLocation: returns the server's region, whatever the client asked for when it created
/// the bucket.
pub(crate) async fn get_bucket_location(
    context: &Arc<RequestContext>,
    _: BodySource,
) -> HandlerResult {
    let bucket = context.fresh_bucket().await?;
    let region = context.gateway.config.region.as_str();
    let asked = bucket.info.location.as_str();
    let mut xml = XmlWriter::new();
    xml.root("LocationConstraint");
    xml.escaped(if names_region(asked, region) { asked } else { default_location(region) });
    xml.close("LocationConstraint");
    Ok(response::xml(xml))
}
