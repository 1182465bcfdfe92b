//! CopyObject: shares the source's blocks if it can, and copies their bytes otherwise.
//!
//! Blocks can be shared if the copy has the same replication setting as the source, its checksum
//! can be derived without reading the data, and either both objects are encrypted or neither is. An
//! encrypted copy then uses the source's data key. Copying an object onto itself in this way
//! changes only its metadata.
//!
//! Invariant: the version that is copied is the one for which the `x-amz-copy-source-if-*`
//! conditions were checked, even if the source is overwritten concurrently.

use std::sync::Arc;

use auth::Action;
use http::{HeaderMap, HeaderName};
use rpc::service::CallError;
use wire::object::checksum::{Checksum, ChecksumAlgorithm, ChecksumKind};
use wire::om::{
    BucketRef, CopyKey, CopyOptions, DataKey, Encryption, KeyAttributes, KeyFound, KeyInfo,
    KeySettings, LookupKey, Rejection, Retention, StorageClass, VersionName,
};
use wire::storage::block::Replication;

use crate::access::permission::{AccessResource, Attempt, AttemptError, AuthorizedBucket};
use crate::access::request::{RequestContext, detached};
use crate::body::object_reader::ObjectReader;
use crate::body::request_body::{BodySource, reject_body};
use crate::body::store;
use crate::drop_in;
use crate::drop_in::put_bytes_max;
use crate::object::commit::{CommittedObject, NewKey, commit_object, new_version_id};
use crate::object::encryption;
use crate::object::expiration::{EXPIRATION, of_object};
use crate::object::get::{full_object_checksum, shown_checksum};
use crate::object::put::{check_before_body, reject_parameters};
use crate::object::version::VERSION_ID;
use crate::protocol::error::S3Error;
use crate::protocol::object::acl::NewAcl;
use crate::protocol::object::checksum::{self, parse_algorithm};
use crate::protocol::object::encryption::{
    CustomerKeyRole, RequestedEncryption, show as show_encryption,
};
use crate::protocol::object::headers;
use crate::protocol::object::ids::{check_version_id, version_id, version_name};
use crate::protocol::object::tags::Tag;
use crate::protocol::request::copy_source::{COPY_SOURCE_HEADER, CopySource};
use crate::protocol::request::read_conditions::{COPY_SOURCE, PreconditionResult};
use crate::protocol::response::{self, HandlerResult};
use crate::protocol::xml::XmlWriter;

/// Maximum number of attempts. A copy starts again if its source was overwritten meanwhile.
const ATTEMPTS_MAX: usize = 5;

pub(crate) async fn copy_object(context: &Arc<RequestContext>, body: BodySource) -> HandlerResult {
    context.key()?;
    reject_parameters(context)?;
    let source = CopySource::of(context)?;
    let mut parameters = CopyParameters::of(context)?;
    parameters.acl = context.acl_of_headers().await?;
    let target = context.current_bucket().await?;
    parameters.encryption = encryption::for_new_object(context, &target).await?;
    parameters.check_self_copy(context, &source)?;
    context.check_acl(parameters.acl.as_ref()).await?;
    reject_body(context, body).await?;
    parameters.replication =
        context.gateway.config.replication_of(parameters.storage_class, &target.info);

    for _ in 0..ATTEMPTS_MAX {
        let (bucket, found) = read_source(context, &source, Some(0)).await?;
        authorize_tags(context, &source, &bucket, &found.info, &parameters)?;
        check_before_body(context).await?;

        let (size, bytes_max) = (found.info.head.size, put_bytes_max(&context.gateway.config));
        let too_large = || {
            S3Error::invalid_request(format!(
                "The specified copy source is larger than the maximum allowable size for a copy \
                 source: {bytes_max}"
            ))
        };
        // An older version can be restored at any size, because that copies no bytes.
        if size > bytes_max && !parameters.is_in_place {
            return Err(too_large());
        }

        // Share the source's blocks if possible, and copy the bytes otherwise.
        let shared = match parameters.checksum(&found.info) {
            CopiedChecksum::OfBytes => {
                Err(AttemptError::from(CallError::Rejected(Rejection::CannotShare)))
            }
            CopiedChecksum::Same => share(context, &source, &found.info, &parameters, None).await,
            CopiedChecksum::New(new) => {
                share(context, &source, &found.info, &parameters, Some(new)).await
            }
        };
        let copied = match shared {
            Ok(copied) => copied,
            Err(AttemptError::Call(CallError::Rejected(Rejection::SourceChanged))) => {
                continue;
            }
            Err(AttemptError::Call(CallError::Rejected(Rejection::CannotShare))) => {
                if size > bytes_max {
                    return Err(too_large());
                }
                copy_bytes(context, bucket.reference.clone(), found.clone(), &parameters).await?
            }
            Err(error) => return Err(error.into()),
        };

        let mut response = build_response(context, &copied);
        let headers = response.headers_mut();
        if let Some(version_id) = &copied.version_id {
            response::set(headers, VERSION_ID, version_id);
        }
        if let Some(expiration) = &copied.expiration {
            response::set(headers, EXPIRATION, expiration);
        }
        set_source_version(headers, &bucket, &found.info);
        show_encryption(copied.encryption.as_ref(), context.headers(), headers);
        return Ok(response);
    }
    Err(S3Error::conflict())
}

/// Checks whether the caller may read the source's tags if they are copied, and tells the
/// authorizer what the copy gets.
fn authorize_tags(
    context: &RequestContext,
    source: &CopySource,
    bucket: &AuthorizedBucket,
    info: &KeyInfo,
    parameters: &CopyParameters,
) -> Result<(), S3Error> {
    let (tags, are_copied) = match &parameters.tags {
        Some(tags) => (tags, false),
        None => (&info.settings.tags, !info.settings.tags.is_empty()),
    };

    let (retention, legal_hold) = (parameters.retention, parameters.legal_hold);
    context.resolved.set_settings(KeySettings {
        tags: tags.clone(),
        retention,
        legal_hold,
        acl: None,
    });
    if are_copied {
        context.authorizer().authorize_extra_action(
            Action::GetObjectTagging,
            source.subject(),
            bucket,
            Some(info),
        )?;
    }
    Ok(())
}

impl CopySource {
    /// Returns the source of a request whose route has one.
    pub(crate) fn of(context: &RequestContext) -> Result<Self, S3Error> {
        context
            .arguments
            .copy_source
            .clone()
            .ok_or_else(|| S3Error::invalid_request("The request has no copy source."))
    }

    /// Returns the version id that the request names.
    pub(crate) fn version(&self) -> Option<&str> {
        self.version.as_deref()
    }

    /// The source, as a resource that the authorizer is asked about.
    pub(super) fn subject(&self) -> AccessResource<'_> {
        AccessResource::source(&self.bucket, self.key.as_str(), self.version.as_deref())
    }

    /// Looks the source up. Fails if the caller may not use it.
    async fn look_up(
        &self,
        context: &RequestContext,
        attempt: Attempt<'_>,
        bucket: &AuthorizedBucket,
        layout_from: Option<u64>,
    ) -> Result<KeyFound, AttemptError> {
        let version = version_name(self.version(), &bucket.info.settings)?;
        let (reference, key) = (bucket.reference.clone(), self.key.clone());
        let request = LookupKey { bucket: reference, key, layout_from, version };
        let found = context.om(attempt).call(request).await;
        let found = found.map_err(|error| self.to_attempt_error(bucket, error))?;
        context.authorizer().authorize_found_object(self.subject(), bucket, &found.info)?;
        Ok(found)
    }

    /// Looks up a source that is moved as it is stored, and tells the authorizer what the new
    /// object gets from it.
    pub(super) async fn look_up_stored(
        &self,
        context: &RequestContext,
        attempt: Attempt<'_>,
        bucket: &AuthorizedBucket,
    ) -> Result<KeyInfo, AttemptError> {
        let info = self.look_up(context, attempt, bucket, None).await?.info;
        context.update_log_fields(|log| log.size = Some(info.head.size));
        context.resolved.set_stored(&info)?;
        if !info.settings.tags.is_empty() {
            let action = Action::GetObjectTagging;
            context.authorizer().authorize_extra_action(
                action,
                self.subject(),
                bucket,
                Some(&info),
            )?;
        }
        Ok(*info)
    }

    /// Adds the key and version to an error from OM.
    fn to_attempt_error(&self, bucket: &AuthorizedBucket, error: CallError) -> AttemptError {
        let (key, id) = (self.key.as_str(), self.version.as_deref());
        let refusal = match error {
            CallError::Rejected(Rejection::IsDeleteMarker(_)) if id.is_some() => {
                S3Error::invalid_request(
                    "The source of a copy request may not specifically refer to a delete marker \
                     by version id.",
                )
            }
            CallError::Rejected(Rejection::IsDeleteMarker(_) | Rejection::NoSuchKey) => {
                S3Error::no_such_key(key)
            }
            CallError::Rejected(Rejection::NoSuchVersion) => {
                match check_version_id(id, &bucket.info.settings, COPY_SOURCE_HEADER) {
                    Ok(()) => S3Error::no_such_version(key, id.unwrap_or("")),
                    Err(refusal) => refusal,
                }
            }
            error => return error.into(),
        };
        refusal.into()
    }
}

/// Looks up the version to copy, with its bucket. Fails if the caller may not read it or its
/// conditions do not hold.
pub(crate) async fn read_source(
    context: &RequestContext,
    source: &CopySource,
    layout_from: Option<u64>,
) -> Result<(AuthorizedBucket, KeyFound), S3Error> {
    let look_up = |bucket: AuthorizedBucket, attempt| async move {
        source.look_up(context, attempt, &bucket, layout_from).await.map(|found| (bucket, found))
    };

    let found = context.with_object_of(source.subject(), look_up).await;
    let (bucket, found) = found?;
    context.resolved.set_source_bucket(&bucket.info);

    let head = &found.info.head;
    context.update_log_fields(|log| log.size = Some(head.size));
    match COPY_SOURCE.decide(context.headers(), head.etag, head.modified_ms, context.received_ms) {
        PreconditionResult::Holds => Ok((bucket, found)),
        PreconditionResult::NotModified | PreconditionResult::Failed => {
            Err(S3Error::precondition_failed("x-amz-copy-source-If"))
        }
    }
}

/// Opens the data key of the source. None if it is not encrypted.
pub(crate) async fn open_source(
    context: &RequestContext,
    info: &KeyInfo,
) -> Result<Option<DataKey>, S3Error> {
    let encryption = info.attributes.encryption.as_ref();
    let known = encryption::check_reader(context, encryption, CustomerKeyRole::Source)?;
    encryption::open(context, encryption, known).await
}

/// Reports the version id of the source, if it has one.
pub(crate) fn set_source_version(
    headers: &mut HeaderMap,
    bucket: &AuthorizedBucket,
    info: &KeyInfo,
) {
    if let name @ VersionName::Id(_) = info.head.name() {
        let id = version_id(name, &bucket.info.settings);
        response::set(headers, HeaderName::from_static("x-amz-copy-source-version-id"), &id);
    }
}

/// What the request asks the copy to be.
struct CopyParameters {
    /// None keeps the source's attributes, apart from the redirect.
    attributes: Option<KeyAttributes>,
    /// The redirect of a website. That of the source is not copied.
    redirect: Option<String>,
    storage_class: StorageClass,
    names_storage_class: bool,
    replication: Replication,
    algorithm: Option<ChecksumAlgorithm>,
    /// None keeps the source's tags.
    tags: Option<Vec<Tag>>,
    retention: Option<Retention>,
    legal_hold: Option<bool>,
    /// The ACL is never copied.
    acl: Option<NewAcl>,
    /// How the request or the bucket wants the copy to be encrypted.
    encryption: Option<RequestedEncryption>,
    /// Whether the object is copied onto itself.
    is_in_place: bool,
}

impl CopyParameters {
    fn of(context: &RequestContext) -> Result<Self, S3Error> {
        let arguments = &context.arguments;
        let given = headers::attributes(
            context.headers(),
            arguments.redirect.as_deref(),
            false,
            drop_in::header_text(context),
        )?;
        let redirect = given.website_redirect.clone();
        let attributes = (arguments.replaces_metadata == Some(true)).then_some(given);
        let tags = arguments.replaces_tags.then(|| arguments.settings.tags.clone());
        let KeySettings { retention, legal_hold, .. } = arguments.settings;
        let storage_class = arguments.storage_class.unwrap_or_default();
        let algorithm =
            context.header("x-amz-checksum-algorithm").map(parse_algorithm).transpose()?;

        Ok(Self {
            attributes,
            redirect,
            storage_class,
            names_storage_class: arguments.storage_class.is_some(),
            // Set once the bucket is known.
            replication: Replication::One,
            algorithm,
            tags,
            retention,
            legal_hold,
            // Set once its users are found.
            acl: None,
            // Set once the bucket is known.
            encryption: None,
            // Set by `check_self_copy`.
            is_in_place: false,
        })
    }

    /// Rejects a copy onto itself that changes nothing, as S3 does. A copy of a named version may
    /// restore it.
    fn check_self_copy(
        &mut self,
        context: &RequestContext,
        source: &CopySource,
    ) -> Result<(), S3Error> {
        self.is_in_place =
            context.bucket_name()? == &source.bucket && context.key()? == &source.key;
        let changes = self.attributes.is_some()
            || self.redirect.is_some()
            || self.names_storage_class
            || self.tags.is_some()
            || self.encryption.is_some()
            // The copy gets a key of the cluster.
            || context
                .header("x-amz-copy-source-server-side-encryption-customer-algorithm")
                .is_some()
            || source.version.is_some();

        if self.is_in_place && !changes {
            return Err(S3Error::invalid_request(
                "This copy request is illegal because it is trying to copy an object to itself \
                 without changing the object's metadata, storage class, website redirect \
                 location or encryption attributes.",
            ));
        }
        Ok(())
    }

    /// Returns the attributes of the copy. None: those of the source.
    fn changed_attributes(&self, source: &KeyInfo) -> Option<KeyAttributes> {
        let is_changed = source.attributes.website_redirect != self.redirect
            || source.attributes.copy_of().is_some();
        self.attributes.clone().or_else(|| {
            // A client's copy of a replica or of a mirrored object is an original.
            let kept = || {
                let mut kept = source.attributes.clone();
                kept.user_metadata
                    .retain(|(name, value)| !wire::om::is_provenance_metadata(name, value));
                kept
            };
            is_changed.then(|| KeyAttributes { website_redirect: self.redirect.clone(), ..kept() })
        })
    }

    /// Whether an older version is restored.
    fn is_restored(&self, source: &CopySource) -> bool {
        self.is_in_place && source.version.is_some()
    }

    /// Returns how the copy is to be encrypted. As on AWS, that of an encrypted object is always
    /// encrypted.
    fn encryption_of_copy(&self, source: &KeyInfo) -> Option<RequestedEncryption> {
        self.encryption
            .clone()
            .or_else(|| source.attributes.encryption.as_ref().map(|_| RequestedEncryption::Cluster))
    }

    /// Decides where the checksum of the copy comes from. It covers all bytes and uses the
    /// algorithm that the request names, or else the source's. The checksums of the source's parts
    /// are combined if the algorithm allows it. An object that is copied onto itself keeps its
    /// checksum unless the request names an algorithm.
    fn checksum(&self, info: &KeyInfo) -> CopiedChecksum {
        let source = info.head.checksum;
        let chosen = match (self.algorithm, source) {
            (None, Some((algorithm, _))) if !self.is_in_place => algorithm,
            (None, _) => return CopiedChecksum::Same,
            (Some(algorithm), _) => algorithm,
        };

        if source == Some((chosen, ChecksumKind::FullObject)) {
            return CopiedChecksum::Same;
        }
        let is_kept =
            |kept: &&Checksum| kept.algorithm == chosen && kept.kind == ChecksumKind::FullObject;
        let kept = info.checksums.iter().find(is_kept).cloned();
        kept.or_else(|| full_object_checksum(info, chosen))
            .map_or(CopiedChecksum::OfBytes, CopiedChecksum::New)
    }
}

/// Where the checksum of a copy comes from.
enum CopiedChecksum {
    /// The copy keeps the source's checksum.
    Same,
    /// The checksum was derived from what is known of the source.
    New(Checksum),
    /// The bytes must be read to compute it.
    OfBytes,
}

/// Returns how a copy is encrypted that shares the source's blocks, and so has its data key.
async fn shared_encryption(
    context: &RequestContext,
    source: &CopySource,
    info: &KeyInfo,
    parameters: &CopyParameters,
) -> Result<Option<Encryption>, AttemptError> {
    // An older version is restored as it was stored. This needs no key.
    if parameters.is_restored(source) && context.arguments.encryption.is_none() {
        return Ok(info.attributes.encryption.clone());
    }

    match (open_source(context, info).await?, parameters.encryption_of_copy(info)) {
        (Some(data_key), Some(requested)) => {
            Ok(Some(encryption::seal(context, &requested, &data_key).await?))
        }
        (None, None) => Ok(None),
        _ => Err(CallError::Rejected(Rejection::CannotShare).into()),
    }
}

/// Copies by reference: OM adds a reference to the source's blocks.
async fn share(
    context: &Arc<RequestContext>,
    source: &CopySource,
    info: &KeyInfo,
    parameters: &CopyParameters,
    checksum: Option<Checksum>,
) -> Result<CommittedObject, AttemptError> {
    let encryption = shared_encryption(context, source, info, parameters).await?;
    let is_settled = encryption.is_some() || parameters.is_restored(source);
    let new_checksum = checksum.clone();
    let (source, source_version) = (source.clone(), info.version);
    let (storage_class, replication) = (parameters.storage_class, parameters.replication);
    let mut attributes = parameters.changed_attributes(info);
    if encryption.is_some() {
        attributes.get_or_insert_with(|| info.attributes.clone()).encryption = encryption.clone();
    }

    // Use the tags that the permission check saw, because the source's tags may change meanwhile.
    let tags = Some(parameters.tags.as_ref().unwrap_or(&info.settings.tags).clone());
    let (retention, legal_hold) = (parameters.retention, parameters.legal_hold);
    let acl = parameters.acl.clone();

    let task_context = context.clone();
    let (committed, version_id, bucket) = detached(async move {
        let context = task_context;
        let key = context.key()?;
        let (source, attributes, new_checksum, context_ref, tags, acl) =
            (&source, &attributes, &new_checksum, &context, &tags, &acl);
        let from = |source_bucket: AuthorizedBucket, _| async move {
            let version = version_name(source.version.as_deref(), &source_bucket.info.settings)?;
            let source_ref = &source_bucket.reference;
            let to = |bucket: AuthorizedBucket, attempt| async move {
                encryption::check_default(&bucket, is_settled)?;
                let new_encryption = attributes.as_ref().and_then(|it| it.encryption.as_ref());
                encryption::check_not_blocked(context_ref, &bucket, new_encryption).await?;
                let access = context_ref.new_object_access(&bucket, acl.as_ref())?;
                let make = |write| CopyKey {
                    context: write,
                    source_bucket: source_ref.clone(),
                    source_key: source.key.clone(),
                    source_version,
                    bucket: bucket.reference.clone(),
                    key: key.clone(),
                    condition: context_ref.arguments.condition.clone(),
                    owner: access.owner.id.clone(),
                    storage_class,
                    replication,
                    attributes: attributes.clone(),
                    options: CopyOptions {
                        checksum: new_checksum.clone(),
                        version,
                        tags: tags.clone(),
                        retention,
                        legal_hold,
                        acl: access.acl.clone(),
                    },
                };

                let committed = context_ref.om(attempt).command(make).await?;
                let version_id = new_version_id(&bucket.info, &committed);
                Ok::<_, AttemptError>((committed, version_id, bucket.info))
            };
            context_ref.with_target(to).await
        };
        Ok(context_ref.with_bucket_of(source.subject(), from).await)
    })
    .await??;

    context.set_raft_index(committed.version.index);
    let checksum = checksum.or_else(|| shown_checksum(info).cloned());
    let (tags, modified_ms) =
        (parameters.tags.as_ref().unwrap_or(&info.settings.tags), committed.modified_ms);
    let (key, size) = (context.key()?, info.head.size);
    let expiration = of_object(&context.gateway, &bucket, key, size, tags, modified_ms).await;
    Ok(CommittedObject {
        etag: info.head.etag,
        modified_ms,
        version_id,
        checksum,
        expiration,
        encryption,
    })
}

/// Copies the bytes into a new object, which gets its own ETag.
async fn copy_bytes(
    context: &Arc<RequestContext>,
    source_bucket: BucketRef,
    found: KeyFound,
    parameters: &CopyParameters,
) -> Result<CommittedObject, S3Error> {
    let info = found.info.clone();
    let size = info.head.size;
    store::check_quota(context, store::OverwriteTarget::Key(context.key()?), size).await?;
    let algorithm = parameters.algorithm.or(info.head.checksum.map(|(algorithm, _)| algorithm));

    let (data_key, encryption) =
        encryption::new_key(context, parameters.encryption_of_copy(&info).as_ref()).await?.unzip();
    let source_key = open_source(context, &info).await?;
    let stream = ObjectReader::open(context, source_bucket, found, 0..size, source_key.as_ref());
    let body = store::store_copy(
        context,
        stream,
        size,
        algorithm,
        store::StorageOptions {
            replication: parameters.replication,
            data_key: data_key.as_ref(),
            upload: None,
        },
    )
    .await?;

    let attributes = parameters.changed_attributes(&info).unwrap_or(info.attributes);
    let new = NewKey {
        storage_class: parameters.storage_class,
        replication: parameters.replication,
        attributes: KeyAttributes { encryption, ..attributes },
        settings: KeySettings {
            tags: parameters.tags.clone().unwrap_or(info.settings.tags),
            retention: parameters.retention,
            legal_hold: parameters.legal_hold,
            acl: None,
        },
        acl: parameters.acl.clone(),
        rewrites: parameters.is_in_place.then_some(info.write_id),
    };
    commit_object(context, body, new).await
}

fn build_response(context: &RequestContext, copied: &CommittedObject) -> response::Response {
    let wants_checksum = context.headers().contains_key("x-amz-checksum-algorithm");
    let mut xml = XmlWriter::of("CopyObjectResult");
    xml.text("LastModified", &response::iso_date(copied.modified_ms));
    xml.text("ETag", &format!("\"{}\"", copied.etag));
    if let Some(checksum) =
        copied.checksum.as_ref().filter(|checksum| checksum.kind == ChecksumKind::FullObject)
        && drop_in::shows_checksum(&context.gateway.config, checksum, wants_checksum)
    {
        xml.text(checksum::element(checksum.algorithm), &checksum::encode(checksum));
        xml.text("ChecksumType", checksum.kind.name());
    }
    xml.close("CopyObjectResult");
    response::xml(xml)
}
