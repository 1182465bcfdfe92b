//! GetBucketVersioning and PutBucketVersioning.

use std::sync::Arc;

use http::StatusCode;
use wire::object::version_id::VersionIdKey;
use wire::om::{BUCKET_CREATED_HEADER, REPLICATION, SetBucketVersioning};

use crate::access::permission::{AttemptError, AuthorizedBucket};
use crate::access::request::{RequestContext, detached};
use crate::body::request_body::{BodySource, read_to_end};
use crate::bucket::config::conditions;
use crate::protocol::error::S3Error;
use crate::protocol::minio_extensions;
use crate::protocol::response::{self, HandlerResult};
use crate::protocol::xml::{self, ELEMENTS_MAX, XML_BYTES_MAX, XmlWriter};

/// Returns whether versioning is enabled or suspended. The status is omitted if it was never set.
pub(crate) async fn get(context: &Arc<RequestContext>, _: BodySource) -> HandlerResult {
    let bucket = context.fresh_bucket().await?;
    let xml = write(bucket.info.settings.versioning.map(|versioning| versioning.is_enabled));
    let state = conditions::versioning_state(&bucket.info);
    let mut response = conditions::with_etag(response::xml(xml), state.as_deref());
    response.headers_mut().insert(BUCKET_CREATED_HEADER, bucket.info.created_ms.into());
    Ok(response)
}

pub(super) fn write(is_enabled: Option<bool>) -> XmlWriter {
    let mut xml = XmlWriter::of("VersioningConfiguration");
    if let Some(is_enabled) = is_enabled {
        xml.text("Status", if is_enabled { "Enabled" } else { "Suspended" });
    }
    xml.close("VersioningConfiguration");
    xml
}

/// Enables or suspends versioning.
pub(crate) async fn put(context: &Arc<RequestContext>, body: BodySource) -> HandlerResult {
    let is_replicated = context.bucket().await?.info.settings.documents.contains(&REPLICATION);
    let body = read_to_end(context, body, XML_BYTES_MAX).await?;
    let is_enabled = read_status(&body)?;

    let id_key = VersionIdKey::random();
    conditions::prepare(context).await?;
    let task_context = context.clone();
    detached(async move {
        let command = |bucket: AuthorizedBucket, attempt| {
            let task_context = &task_context;
            async move {
                conditions::check(
                    task_context,
                    conditions::versioning_state(&bucket.info).as_deref(),
                )?;
                let make = |context| SetBucketVersioning {
                    context,
                    bucket: bucket.reference.clone(),
                    is_enabled,
                    id_key,
                };
                Ok(task_context.om(attempt).command(make).await?)
            }
        };
        task_context.with_bucket::<_, AttemptError, _>(command).await
    })
    .await
    .map_err(|error| match error.code {
        "InvalidBucketState" => S3Error::new(
            error.code,
            error.status,
            if is_replicated {
                "A replication configuration is present on this bucket, so you cannot change the \
                 versioning state. To change the versioning state, first delete the replication \
                 configuration."
            } else {
                "An Object Lock configuration is present on this bucket, so the versioning state \
                 cannot be changed."
            },
        ),
        _ => error,
    })?;

    Ok(response::empty(StatusCode::OK))
}

pub(super) fn read_status(body: &[u8]) -> Result<bool, S3Error> {
    let root = xml::read(body, "VersioningConfiguration", ELEMENTS_MAX)?;
    minio_extensions::reject_in_versioning(&root)?;
    root.allow_only(&["Status", "MfaDelete", "MFADelete", "ExcludedPrefixes", "ExcludeFolders"])?;

    // MinIO's clients write the second name.
    match root.child_text("MfaDelete").or(root.child_text("MFADelete")) {
        None | Some("Disabled") => {}
        Some("Enabled") => return Err(S3Error::not_implemented("MFA delete")),
        Some(_) => return Err(S3Error::malformed_xml("MfaDelete must be Enabled or Disabled")),
    }

    match root.child_text("Status") {
        Some("Enabled") => Ok(true),
        Some("Suspended") => Ok(false),
        Some(_) => Err(S3Error::malformed_xml("Status must be Enabled or Suspended")),
        None => Err(S3Error::bad_request(
            "IllegalVersioningConfigurationException",
            "The Versioning element must be specified",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_two_states_are_taken() {
        let read = |inner: &str| {
            let body = format!("<VersioningConfiguration>{inner}</VersioningConfiguration>");
            read_status(body.as_bytes()).map_err(|error| error.code)
        };

        assert_eq!(read("<Status>Enabled</Status><MfaDelete>Disabled</MfaDelete>"), Ok(true));
        assert_eq!(read("<Status>Suspended</Status>"), Ok(false));
        for (inner, code) in [
            ("", "IllegalVersioningConfigurationException"),
            ("<Status>enabled</Status>", "MalformedXML"),
            ("<Status>Enabled</Status><MFADelete>Enabled</MFADelete>", "NotImplemented"),
            ("<Status>Disabled</Status>", "MalformedXML"),
            ("<Status>Enabled</Status><MfaDelete>Enabled</MfaDelete>", "NotImplemented"),
        ] {
            assert_eq!(read(inner), Err(code), "{inner}");
        }
    }
}
