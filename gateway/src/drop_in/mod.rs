//! How the MinIO drop-in mode handles S3 requests differently from AWS.
//!
//! Applications that were developed against MinIO rely on its leniency. Each function here
//! implements one difference, and keeps AWS's behaviour outside the mode:
//!
//! | on MinIO | here |
//! | --- | --- |
//! | A key's leading slashes are dropped | [`keys`] |
//! | An empty storage class or version id is absent | [`adapt_headers`], [`version_id`] |
//! | A copy source may be raw UTF-8, and an empty PUT needs no length | [`adapt_headers`] |
//! | Metadata and `response-*` parameters keep their bytes | [`header_text`] |
//! | A result names only a checksum that the client asked for | [`shows_checksum`] |
//! | `OPTIONS` without an origin succeeds | [`answers_plain_options`] |
//! | A PUT, a part and a copy may have 5 TiB | [`put_bytes_max`] |
//! | Deleting a key that has no object adds no marker | [`deletion_condition`] |
//! | Every bucket has Veeam's two files | [`veeam`] |

pub(crate) mod keys;
pub(crate) mod veeam;

use auth::SignatureScheme;
use http::header::{CONTENT_LENGTH, TRANSFER_ENCODING};
use http::{HeaderMap, HeaderValue, Method};
use percent_encoding::{AsciiSet, percent_encode};
use wire::limits::PUT_BYTES_MAX;
use wire::object::checksum::{Checksum, ChecksumAlgorithm};
use wire::om::WriteCondition;

use crate::access::request::RequestContext;
use crate::config::GatewayConfig;
use crate::protocol::object::headers::HeaderText;
use crate::protocol::request::copy_source::COPY_SOURCE_HEADER;

const STORAGE_CLASS: &str = "x-amz-storage-class";
/// Maximum size of a PUT in bytes, as on MinIO.
const MINIO_PUT_BYTES_MAX: u64 = 5 << 40;

/// Returns the headers that an AWS client would have sent for the same request, or `None` if they
/// are the same. The signature covers the original ones.
pub(crate) fn adapt_headers(
    config: &GatewayConfig,
    method: &Method,
    headers: &HeaderMap,
) -> Option<HeaderMap> {
    config.minio.as_ref()?;
    let has_empty_class = headers.get(STORAGE_CLASS).is_some_and(HeaderValue::is_empty);
    let raw_source = headers.get(COPY_SOURCE_HEADER).filter(|value| !value.as_bytes().is_ascii());
    let lacks_length = method == Method::PUT
        && !headers.contains_key(CONTENT_LENGTH)
        && !headers.contains_key(TRANSFER_ENCODING);
    if !has_empty_class && raw_source.is_none() && !lacks_length {
        return None;
    }

    let mut adapted = headers.clone();
    if has_empty_class {
        adapted.remove(STORAGE_CLASS);
    }
    if let Some(source) = raw_source {
        let encoded = percent_encode(source.as_bytes(), &AsciiSet::EMPTY).to_string();
        let encoded = HeaderValue::try_from(encoded).expect("only ASCII digits were added");
        adapted.insert(COPY_SOURCE_HEADER, encoded);
    }
    if lacks_length {
        adapted.insert(CONTENT_LENGTH, HeaderValue::from(0));
    }
    Some(adapted)
}

/// Returns the version id that a request means by `given`.
pub(crate) fn version_id(config: &GatewayConfig, given: Option<String>) -> Option<String> {
    given.filter(|id| !id.is_empty() || config.minio.is_none())
}

/// Returns whether a request is from the console, the command line or replication. These take keys
/// from listings and copy metadata between servers, so both must mean the same on every server.
/// Anyone who holds a presigned URL can choose the `User-Agent`, so it is ignored in such requests.
fn is_own_client(context: &RequestContext) -> bool {
    let scheme = context.caller.signature().map(|signature| signature.scheme);
    context.connection.is_console
        || context.connection.is_replication
        || (scheme == Some(SignatureScheme::HeaderV4)
            && context.header("user-agent") == Some(wire::USER_AGENT))
}

/// Returns how this request and its response carry text in headers.
pub(crate) fn header_text(context: &RequestContext) -> HeaderText {
    match context.gateway.config.minio {
        Some(_) if !is_own_client(context) => HeaderText::Bytes,
        _ => HeaderText::Encoded,
    }
}

/// Returns whether the XML result of a write names the object's checksum. AWS gives every object a
/// CRC64NVME and names it, but minio-java 8.5 discards a result with that unknown element.
pub(crate) fn shows_checksum(
    config: &GatewayConfig,
    checksum: &Checksum,
    is_requested: bool,
) -> bool {
    config.minio.is_none() || is_requested || checksum.algorithm != ChecksumAlgorithm::Crc64Nvme
}

/// Returns whether `OPTIONS` succeeds without the headers of a CORS preflight. That is HAProxy's
/// default health check.
pub(crate) fn answers_plain_options(config: &GatewayConfig) -> bool {
    config.minio.is_some()
}

/// Returns the maximum size in bytes of what one request writes or copies.
pub(crate) fn put_bytes_max(config: &GatewayConfig) -> u64 {
    if config.minio.is_some() { MINIO_PUT_BYTES_MAX } else { PUT_BYTES_MAX }
}

/// Returns the condition for the deletion of a key that the request does not make conditional. Our
/// own clients copy histories, which can have two markers in a row.
pub(crate) fn deletion_condition(context: &RequestContext) -> WriteCondition {
    match context.gateway.config.minio {
        Some(_) if !is_own_client(context) => WriteCondition::OnlyVisible,
        _ => WriteCondition::None,
    }
}
