//! A bucket's configuration: everything that clients read and write with sub-resources such as
//! `?cors` or `?policy`.
//!
//! Each kind of configuration has its own file here, and entries in the route table. OM stores its
//! document as opaque bytes (docs/design/namespace.md#bucket-configuration). Most documents are XML
//! that clients write and get back. Those are a [`XmlConfigKind`]. The others use [`load`] and
//! [`store`].
//!
//! Unimplemented kinds have only route entries. A PUT returns 501, and a GET returns what AWS does
//! for a bucket without that configuration. Tools such as Terraform read all kinds on every
//! refresh, and expect exactly AWS's error codes.

pub(crate) mod conditions;
pub(crate) mod cors;
pub(crate) mod encryption;
pub(crate) mod lifecycle;
pub(crate) mod logging;
pub(crate) mod mirror_record;
pub(crate) mod object_lock;
pub(crate) mod offline;
pub(crate) mod ownership_controls;
pub(crate) mod policy;
pub(crate) mod public_access_block;
pub(crate) mod subscriptions;
pub(crate) mod tagging;
pub(crate) mod versioning;
pub(crate) mod website;

use std::sync::Arc;

use bytes::Bytes;
use http::StatusCode;
use http::header::CONTENT_TYPE;
use rpc::service::CallError;
use serde_bytes::ByteBuf;
use wire::names::BucketName;
use wire::om::{ConfigKind, DeleteBucketConfig, GetBucketConfig, PutBucketConfig, Rejection};

use crate::access::gateway::Gateway;
use crate::access::permission::{AttemptError, AuthorizedBucket};
use crate::access::request::{RequestContext, detached};
use crate::body::request_body::{BodySource, read_to_end};
use crate::protocol::error::S3Error;
use crate::protocol::response::{self, APPLICATION_XML, HandlerResult, Response};
use crate::protocol::xml::{self, ELEMENTS_MAX, XML_BYTES_MAX, XmlElement, XmlWriter};

/// A kept document has fewer elements than this, since its body had at most `ELEMENTS_MAX`.
const DOCUMENT_ELEMENTS_MAX: usize = ELEMENTS_MAX + 1;
/// Maximum size of a new document in bytes. CORS rules and websites are read for each request of a
/// visitor, so their size bounds what that request costs.
const DOCUMENT_BYTES_MAX: usize = 128 << 10;

/// A kind of configuration that can be set.
pub(crate) struct XmlConfigKind {
    /// Its name in OM's table.
    pub(crate) name: ConfigKind,
    /// Code and message of the 404 response while it is not set.
    pub(crate) missing: (&'static str, &'static str),
    /// The root element of its document.
    pub(crate) root: &'static str,
    /// Checks a document from a client, and writes the form that is stored and later returned.
    /// Returns false if it sets nothing, so that the stored one is deleted.
    pub(crate) write: fn(&XmlElement, &mut XmlWriter) -> Result<bool, S3Error>,
    /// The status of the response to a successful write.
    pub(crate) written: StatusCode,
}

impl XmlConfigKind {
    /// Checks a document from a client. Returns the form that is stored, or None if it sets
    /// nothing.
    pub(crate) fn document(&self, given: &XmlElement) -> Result<Option<ByteBuf>, S3Error> {
        let mut document = XmlWriter::of(self.root);
        let sets_any = (self.write)(given, &mut document)?;
        document.close(self.root);

        let document = document.finish();
        if document.len() > DOCUMENT_BYTES_MAX {
            let refusal =
                S3Error::bad_request("MaxMessageLengthExceeded", "Your request was too big.");
            return Err(refusal.with("MaxMessageLengthBytes", DOCUMENT_BYTES_MAX.to_string()));
        }
        Ok(sets_any.then(|| ByteBuf::from(document.to_vec())))
    }

    /// Returns a bucket's current document without authorization, for configurations that the
    /// gateway itself applies. A blocked bucket has none.
    pub(crate) async fn fetch_current(
        &self,
        gateway: &Gateway,
        bucket: &BucketName,
    ) -> Result<Option<XmlElement>, CallError> {
        let read = async || {
            let info = gateway.fetch_bucket_info(bucket).await?;
            if !info.settings.is_active(&self.name) {
                return Ok(None);
            }
            gateway.document(&info, &self.name).await
        };
        let document = match read().await {
            // The configuration changed concurrently.
            Err(CallError::Rejected(Rejection::StaleBucket(_))) => read().await?,
            document => document?,
        };

        // The document was checked when it was written.
        Ok(document
            .and_then(|document| xml::read(&document, self.root, DOCUMENT_ELEMENTS_MAX).ok()))
    }
}

/// Returns a document as the client wrote it. Fails with the code and message in `missing` if it is
/// not set.
pub(crate) async fn load(
    context: &Arc<RequestContext>,
    name: &ConfigKind,
    missing: (&'static str, &'static str),
) -> Result<Bytes, S3Error> {
    let bucket = context.fresh_bucket().await?;
    if !bucket.info.settings.documents.contains(name) {
        return Err(not_set(&bucket, missing));
    }

    let read = |bucket: AuthorizedBucket, attempt| async move {
        let request =
            GetBucketConfig { bucket: bucket.reference, kind: name.clone(), is_for_gateway: false };
        context.om(attempt).call(request).await
    };
    let document = context.with_bucket::<_, CallError, _>(read).await?;
    document.map(|document| document.into_vec().into()).ok_or_else(|| not_set(&bucket, missing))
}

/// Stores the document that `decide` returns, or deletes the stored one if that is None. `decide`
/// sees the bucket as it is when the change takes effect.
pub(crate) async fn store(
    context: &Arc<RequestContext>,
    name: &'static ConfigKind,
    decide: impl Fn(&AuthorizedBucket) -> Result<Option<ByteBuf>, S3Error> + Send + Sync + 'static,
) -> Result<(), S3Error> {
    conditions::prepare(context).await?;
    let task_context = context.clone();
    detached(async move {
        let command = |bucket: AuthorizedBucket, attempt| {
            let (task_context, decide) = (&task_context, &decide);
            async move {
                conditions::check_document(task_context, &bucket, name).await?;
                let (session, reference) = (task_context.om(attempt), &bucket.reference);
                let Some(document) = decide(&bucket)? else {
                    let make = |context| DeleteBucketConfig {
                        context,
                        bucket: reference.clone(),
                        kind: name.clone(),
                    };
                    return Ok(session.command(make).await?);
                };

                let make = |context| PutBucketConfig {
                    context,
                    bucket: reference.clone(),
                    kind: name.clone(),
                    document: document.clone(),
                };
                Ok(session.command(make).await?)
            }
        };
        let stored = task_context.with_bucket::<_, AttemptError, _>(command).await;

        // The next request must already use the new configuration.
        let name = task_context.bucket_name()?;
        task_context.gateway.buckets.forget(name);
        // The access log has the change too, and for that the bucket must be known.
        let _ = task_context.gateway.fetch_bucket_info(name).await;
        stored
    })
    .await
}

/// The 404 response for a document that is not set, with this code and message.
pub(crate) fn not_set(bucket: &AuthorizedBucket, (code, message): (&'static str, &str)) -> S3Error {
    S3Error::not_found(code, message).with("BucketName", bucket.info.name.as_str())
}

/// Responds with the document of this kind.
pub(crate) async fn get(
    context: &Arc<RequestContext>,
    _: BodySource,
    kind: &XmlConfigKind,
) -> HandlerResult {
    load(context, &kind.name, kind.missing).await.map(stored_xml)
}

/// Returns the response with an XML document as it is stored.
pub(crate) fn stored_xml(document: Bytes) -> Response {
    let mut response = Response::new(document.clone().into());
    response.headers_mut().insert(CONTENT_TYPE, APPLICATION_XML);
    conditions::with_etag(response, Some(&document))
}

/// Checks and stores a document of this kind.
pub(crate) async fn put(
    context: &Arc<RequestContext>,
    body: BodySource,
    kind: &'static XmlConfigKind,
) -> HandlerResult {
    context.bucket().await?;
    let body = read_to_end(context, body, XML_BYTES_MAX).await?;
    let document = kind.document(&xml::read(&body, kind.root, ELEMENTS_MAX)?)?;
    store(context, &kind.name, move |_| Ok(document.clone())).await?;
    Ok(response::empty(kind.written))
}

/// Deletes the document of this kind. Also succeeds if there is none.
pub(crate) async fn delete(
    context: &Arc<RequestContext>,
    _: BodySource,
    kind: &'static XmlConfigKind,
) -> HandlerResult {
    store(context, &kind.name, |_| Ok(None)).await?;
    Ok(response::empty(StatusCode::NO_CONTENT))
}

/// Returns 404 with the error code and message of an unimplemented configuration.
pub(crate) async fn missing(
    context: &Arc<RequestContext>,
    _: BodySource,
    code: &'static str,
    message: &str,
) -> HandlerResult {
    Err(not_set(&context.fresh_bucket().await?, (code, message)))
}

/// Returns 200 with the default document of an unimplemented configuration.
pub(crate) async fn default(
    context: &Arc<RequestContext>,
    _: BodySource,
    root: &str,
    content: &str,
) -> HandlerResult {
    context.fresh_bucket().await?;
    let mut xml = XmlWriter::of(root);
    xml.raw(content);
    xml.close(root);
    Ok(conditions::with_etag(response::xml(xml), None))
}
