//! CreateMultipartUpload, CompleteMultipartUpload, AbortMultipartUpload.

use std::sync::Arc;

use http::{HeaderMap, HeaderName, StatusCode};
use rpc::service::CallError;
use wire::ids::VersionId;
use wire::limits::{PARTS_MAX, PUT_BYTES_MAX};
use wire::names::KeyName;
use wire::object::checksum::{Checksum, ChecksumAlgorithm, ChecksumKind, Etag};
use wire::om::{
    AbortUpload, COPY_HEADER, CompleteUpload, CompletedPart, CreateUpload, KeySettings, LIFECYCLE,
    LookupKey, Rejection, UploadOptions,
};

use crate::access::acl::NewObjectAccess;
use crate::access::permission::{AttemptError, AuthorizedBucket};
use crate::access::request::{RequestContext, detached};
use crate::body::request_body::{BodySource, read_without_checksum};
use crate::drop_in;
use crate::object::encryption;
use crate::object::expiration::{EXPIRATION, of_object};
use crate::object::parts::get_upload;
use crate::object::put::new_object_settings;
use crate::object::version::VERSION_ID;
use crate::protocol::error::{S3Error, clip};
use crate::protocol::object::checksum::{self, parse_algorithm};
use crate::protocol::object::encryption::show as show_encryption;
use crate::protocol::object::headers::attributes;
use crate::protocol::object::ids::{part_number, version_id};
use crate::protocol::response::{self, HandlerResult};
use crate::protocol::xml::{self, ELEMENTS_PER_ENTRY_MAX, XmlElement, XmlWriter};

/// Maximum size of a CompleteMultipartUpload body in bytes. It is enough for 10,000 parts with
/// ETag, checksum and indentation.
const COMPLETE_XML_BYTES_MAX: usize = 4 << 20;
/// Maximum size of an object in bytes: S3 allows 10,000 parts of 5 GiB.
const OBJECT_BYTES_MAX: u64 = PARTS_MAX as u64 * PUT_BYTES_MAX;

/// CreateMultipartUpload: begins an upload.
pub(crate) async fn create_multipart_upload(
    context: &Arc<RequestContext>,
    _: BodySource,
) -> HandlerResult {
    let key = context.key()?.clone();
    if context.user().is_err() && context.gateway.config.minio.is_none() {
        let why = "Anonymous users cannot initiate multipart uploads. Please authenticate.";
        return Err(S3Error { message: why.to_owned(), ..S3Error::access_denied(why) });
    }
    let initiator = context.writer()?;
    let storage_class = context.arguments.storage_class.unwrap_or_default();
    let mut attributes = attributes(
        context.headers(),
        context.arguments.redirect.as_deref(),
        context.arguments.is_replica,
        drop_in::header_text(context),
    )?;
    let settings = new_object_settings(context).await?;
    let acl = context.acl_of_headers().await?;
    context.check_acl(acl.as_ref()).await?;
    let checksum = requested_checksum(context.headers())?;

    let requested = encryption::for_new_object(context, &context.current_bucket().await?).await?;
    attributes.encryption =
        encryption::new_key(context, requested.as_ref()).await?.map(|(_, encryption)| encryption);
    let encryption = attributes.encryption.clone();

    let task_context = context.clone();
    let shown = key.clone();
    let upload = detached(async move {
        let command = |bucket: AuthorizedBucket, attempt| {
            let (task_context, key, initiator, attributes, settings) =
                (&task_context, &key, &initiator, &attributes, &settings);
            let acl = acl.as_ref();
            async move {
                encryption::check_default(&bucket, attributes.encryption.is_some())?;
                let NewObjectAccess { owner, acl } =
                    task_context.new_object_access(&bucket, acl)?;
                let options = UploadOptions {
                    settings: KeySettings { acl, ..settings.clone() },
                    initiator: (owner.id != initiator.id).then(|| initiator.clone()),
                    has_default_encryption: attributes.encryption.is_some()
                        && task_context.arguments.encryption.is_none(),
                };
                let make = |context| CreateUpload {
                    context,
                    bucket: bucket.reference.clone(),
                    key: key.clone(),
                    owner: owner.clone(),
                    storage_class,
                    replication: task_context
                        .gateway
                        .config
                        .replication_of(storage_class, &bucket.info),
                    attributes: attributes.clone(),
                    checksum,
                    options: options.clone(),
                };
                Ok(task_context.om(attempt).command(make).await?)
            }
        };
        task_context.with_bucket::<_, AttemptError, _>(command).await
    })
    .await?;

    let mut xml = XmlWriter::of("InitiateMultipartUploadResult");
    xml.text("Bucket", context.bucket_text());
    xml.echo("Key", shown.as_str());
    xml.text("UploadId", &upload.to_string());
    xml.close("InitiateMultipartUploadResult");

    let mut response = response::xml(xml);
    if let Some((algorithm, kind)) = checksum {
        let headers = response.headers_mut();
        response::set(
            headers,
            HeaderName::from_static("x-amz-checksum-algorithm"),
            algorithm.name(),
        );
        response::set(headers, HeaderName::from_static("x-amz-checksum-type"), kind.name());
    }
    show_encryption(encryption.as_ref(), context.headers(), response.headers_mut());
    Ok(response)
}

/// Reads which checksum the object should have, from `x-amz-checksum-algorithm` and
/// `x-amz-checksum-type`.
fn requested_checksum(
    headers: &HeaderMap,
) -> Result<Option<(ChecksumAlgorithm, ChecksumKind)>, S3Error> {
    let text = |name: &str| headers.get(name).map(|value| value.to_str().unwrap_or("").trim());
    let kind = text("x-amz-checksum-type").map(parse_kind).transpose()?;
    let Some(algorithm) = text("x-amz-checksum-algorithm").map(parse_algorithm).transpose()? else {
        return match kind {
            None => Ok(None),
            Some(_) => Err(S3Error::invalid_request(
                "The x-amz-checksum-type header can only be used with the \
                 x-amz-checksum-algorithm header.",
            )),
        };
    };

    let kind = match (algorithm, kind) {
        (ChecksumAlgorithm::Crc64Nvme, None) => ChecksumKind::FullObject,
        (_, None) => ChecksumKind::Composite,
        (_, Some(kind)) if !supports_kind(algorithm, kind) => {
            let kind = kind.name();
            return Err(S3Error::invalid_request(format!(
                "The {kind} checksum type cannot be used with the {} checksum algorithm.",
                algorithm.name().to_ascii_lowercase()
            )));
        }
        (_, Some(kind)) => kind,
    };
    Ok(Some((algorithm, kind)))
}

/// Whether an object that is uploaded in parts can have such a checksum. Only CRCs of parts can be
/// combined to that of all bytes.
const fn supports_kind(algorithm: ChecksumAlgorithm, kind: ChecksumKind) -> bool {
    match kind {
        ChecksumKind::Composite => !matches!(algorithm, ChecksumAlgorithm::Crc64Nvme),
        ChecksumKind::FullObject => algorithm.crc().is_some(),
    }
}

fn parse_kind(text: &str) -> Result<ChecksumKind, S3Error> {
    match text {
        "COMPOSITE" => Ok(ChecksumKind::Composite),
        "FULL_OBJECT" => Ok(ChecksumKind::FullObject),
        _ => Err(S3Error::invalid_request("Value for x-amz-checksum-type header is invalid.")),
    }
}

/// CompleteMultipartUpload: makes an object from the parts that the body lists.
pub(crate) async fn complete_multipart_upload(
    context: &Arc<RequestContext>,
    body: BodySource,
) -> HandlerResult {
    let key = context.key()?.clone();
    // Check the bucket and the permission first, so that a denial comes before the body is read.
    context.bucket().await?;
    let kind = stated_kind(context.headers())?;
    let mut expected = expected_checksum(context.headers(), kind)?;
    let expected_size = expected_size(context.headers())?;

    let body = read_without_checksum(context, body, COMPLETE_XML_BYTES_MAX).await?;
    let parts = completed_parts(&body)?;

    let upload = context.arguments.upload;
    let mut wants_checksum = expected.is_some() || parts.iter().any(|it| it.checksum.is_some());
    let (encryption, has_public_acl) = match get_upload(context, upload).await {
        Ok(upload) => {
            // A copy proves its parts by the checksum of the whole object.
            let is_proven = expected.is_some() && context.headers().contains_key(COPY_HEADER);
            check_checksums(upload.checksum, kind, if is_proven { &[] } else { &parts })?;
            encryption::check_completion(context, &upload)?;
            // Some clients leave out the suffix of a composite checksum, minio-go for one.
            if let (None, Some(expected), Some((_, of_upload))) =
                (kind, &mut expected, upload.checksum)
                && expected.kind == ChecksumKind::FullObject
            {
                expected.kind = of_upload;
            }
            wants_checksum |= upload.checksum.is_some();
            (upload.encryption, upload.has_public_acl)
        }
        // The upload may be complete already. OM knows whether this request repeats an earlier one.
        Err(refusal) if refusal.code == "NoSuchUpload" => (None, false),
        Err(refusal) => return Err(refusal),
    };

    let task_context = context.clone();
    let (shown, task_encryption) = (key.clone(), encryption.clone());
    let (bucket, completed) = detached(async move {
        let command = |bucket: AuthorizedBucket, attempt| {
            let (task_context, key, parts, expected) = (&task_context, &key, &parts, &expected);
            let encryption = task_encryption.as_ref();
            async move {
                encryption::check_not_blocked(task_context, &bucket, encryption).await?;
                // Public ACLs may have been blocked since the upload began.
                bucket.rules.check_public_acl(has_public_acl)?;
                let make = |context| CompleteUpload {
                    context,
                    bucket: bucket.reference.clone(),
                    key: key.clone(),
                    upload,
                    parts: parts.clone(),
                    condition: task_context.arguments.condition.clone(),
                    expected: expected.clone(),
                    expected_size,
                    modified_ms: task_context.arguments.given_time(),
                };
                let completed = task_context.om(attempt).command(make).await?;
                Ok((bucket, completed))
            }
        };
        task_context.with_bucket::<_, AttemptError, _>(command).await
    })
    .await
    .map_err(|refusal| with_given_etag(refusal, &body))?;
    context.set_raft_index(completed.version.index);

    let mut xml = XmlWriter::of("CompleteMultipartUploadResult");
    xml.text("Location", &context.url());
    xml.text("Bucket", context.bucket_text());
    xml.echo("Key", shown.as_str());
    xml.text("ETag", &format!("\"{}\"", completed.etag));
    if let Some(checksum) = &completed.checksum
        && drop_in::shows_checksum(&context.gateway.config, checksum, wants_checksum)
    {
        let text = checksum::printed(checksum, completed.etag.parts);
        xml.text(checksum::element(checksum.algorithm), &text);
        xml.text("ChecksumType", checksum.kind.name());
    }
    xml.close("CompleteMultipartUploadResult");

    let mut response = response::xml(xml);
    if let Some(name) = completed.version_name {
        response::set(response.headers_mut(), VERSION_ID, &version_id(name, &bucket.info.settings));
    }
    if let Some(expiration) = expiration(context, &bucket, &shown, completed.version).await {
        response::set(response.headers_mut(), EXPIRATION, &expiration);
    }
    show_encryption(encryption.as_ref(), context.headers(), response.headers_mut());
    Ok(response)
}

/// Returns when a lifecycle rule removes the new object. Its tags came with the upload, so OM is
/// asked for them.
async fn expiration(
    context: &RequestContext,
    bucket: &AuthorizedBucket,
    key: &KeyName,
    version: VersionId,
) -> Option<String> {
    let AuthorizedBucket { info, reference, .. } = bucket;
    if !info.settings.documents.contains(&LIFECYCLE) {
        return None;
    }

    let request =
        LookupKey { bucket: reference.clone(), key: key.clone(), layout_from: None, version: None };
    let found = context.gateway.om_outside_retry_loop().call(request).await.ok()?.info;
    let (head, tags) = (&found.head, &found.settings.tags);
    if found.version != version {
        return None;
    }
    of_object(&context.gateway, info, key, head.size, tags, head.aged_from_ms()).await
}

/// Reads `x-amz-checksum-type`.
fn stated_kind(headers: &HeaderMap) -> Result<Option<ChecksumKind>, S3Error> {
    let kind = headers.get("x-amz-checksum-type");
    kind.map(|value| parse_kind(value.to_str().unwrap_or("").trim())).transpose()
}

/// Rejects a Complete request whose checksums do not fit `upload_checksum`, the algorithm and kind
/// that its upload was created with. If the object's checksum is composite, the request must
/// include the checksum of every part.
fn check_checksums(
    upload_checksum: Option<(ChecksumAlgorithm, ChecksumKind)>,
    stated: Option<ChecksumKind>,
    parts: &[CompletedPart],
) -> Result<(), S3Error> {
    let kind = upload_checksum.map(|(_, kind)| kind);
    if stated.is_some() && stated != kind {
        return Err(S3Error::invalid_request(format!(
            "The upload was created using the {} checksum mode. The complete request must use \
             the same checksum mode.",
            kind.map_or("null", ChecksumKind::name)
        )));
    }

    let Some((algorithm, kind)) = upload_checksum else { return Ok(()) };
    for part in parts {
        match &part.checksum {
            None if kind == ChecksumKind::Composite => {
                return Err(S3Error::invalid_request(format!(
                    "The upload was created using a {} checksum. The complete request must \
                     include the checksum for each part. It was missing for part {} in the \
                     request.",
                    algorithm.name().to_ascii_lowercase(),
                    part.part
                )));
            }
            Some(given) if given.algorithm != algorithm => {
                let given = given.algorithm.name().to_ascii_lowercase();
                let message = format!(
                    "The {given} you specified for part {} did not match what we received.",
                    part.part
                );
                return Err(S3Error::bad_request("BadDigest", message));
            }
            None | Some(_) => {}
        }
    }
    Ok(())
}

/// Adds the ETag that the client gave for the part to an InvalidPart error.
fn with_given_etag(refusal: S3Error, body: &[u8]) -> S3Error {
    let number =
        refusal.details.iter().find(|(name, _)| *name == "PartNumber").map(|(_, number)| number);
    let (Some(number), "InvalidPart", Ok(root)) = (number, refusal.code, read_parts(body)) else {
        return refusal;
    };
    let is_meant =
        |part: &&XmlElement| part.child_text("PartNumber").map(str::trim) == Some(number);
    let etag = root.children_named("Part").find(is_meant).and_then(|part| part.child_text("ETag"));
    let etag = etag.map(|etag| clip(etag.trim().trim_matches('"')));
    match etag {
        Some(etag) => refusal.with("ETag", etag),
        None => refusal,
    }
}

/// Returns the checksum that the client expects of the object. Complete requests send it in the
/// headers that hold the body's checksum in other requests.
fn expected_checksum(
    headers: &HeaderMap,
    stated: Option<ChecksumKind>,
) -> Result<Option<Checksum>, S3Error> {
    let mut found = None;
    for algorithm in ChecksumAlgorithm::ALL {
        let Some(value) = headers.get(algorithm.header()) else { continue };
        let checksum = parse_checksum(algorithm, value.to_str().unwrap_or(""), stated)
            .ok_or_else(|| checksum::invalid_value(algorithm.header()))?;
        if found.replace(checksum).is_some() {
            return Err(S3Error::invalid_request(
                "Expecting a single x-amz-checksum- header. Multiple checksum Types are not \
                 allowed.",
            ));
        }
    }
    Ok(found)
}

/// Parses `base64` or `base64-N`. If the request does not state the kind, the suffix `-N` marks a
/// composite checksum.
fn parse_checksum(
    algorithm: ChecksumAlgorithm,
    text: &str,
    stated: Option<ChecksumKind>,
) -> Option<Checksum> {
    let text = text.trim();
    let (digits, form) = match text.split_once('-') {
        Some((digits, count)) => {
            count.parse::<u32>().ok()?;
            (digits, ChecksumKind::Composite)
        }
        None => (text, ChecksumKind::FullObject),
    };

    let mut checksum = Checksum::full(algorithm, checksum::decode(algorithm, digits)?);
    checksum.kind = stated.unwrap_or(form);
    Some(checksum)
}

fn expected_size(headers: &HeaderMap) -> Result<Option<u64>, S3Error> {
    let Some(value) = headers.get("x-amz-mp-object-size") else { return Ok(None) };
    let text = value.to_str().unwrap_or("");
    match text.parse() {
        Ok(size) if size <= OBJECT_BYTES_MAX => Ok(Some(size)),
        _ => Err(S3Error::invalid_argument(
            "The x-amz-mp-object-size header is not valid.",
            "x-amz-mp-object-size",
            text,
        )),
    }
}

fn read_parts(body: &[u8]) -> Result<XmlElement, S3Error> {
    let elements_max = PARTS_MAX as usize * ELEMENTS_PER_ENTRY_MAX;
    xml::read(body, "CompleteMultipartUpload", elements_max)
}

/// Returns the parts that the body lists. They must be in ascending order without duplicates.
fn completed_parts(body: &[u8]) -> Result<Vec<CompletedPart>, S3Error> {
    let root = read_parts(body)?;
    let parts =
        root.children_named("Part").map(completed_part).collect::<Result<Vec<_>, S3Error>>()?;
    if parts.is_empty() || parts.len() > PARTS_MAX as usize || parts.len() != root.children.len() {
        return Err(root.needs(&format!("1 to {PARTS_MAX} Part elements and nothing else")));
    }
    if !parts.is_sorted_by(|before, after| before.part < after.part) {
        return Err(Rejection::InvalidPartOrder.into());
    }
    Ok(parts)
}

fn completed_part(element: &XmlElement) -> Result<CompletedPart, S3Error> {
    let part = part_number(
        element.child_text("PartNumber").ok_or_else(|| element.needs("PartNumber"))?.trim(),
    )?;
    let etag = element.child_text("ETag").ok_or_else(|| element.needs("ETag"))?;

    let mut checksum = None;
    for algorithm in ChecksumAlgorithm::ALL {
        let Some(text) = element.child_text(checksum::element(algorithm)) else { continue };
        let parsed =
            parse_checksum(algorithm, text, Some(ChecksumKind::FullObject)).ok_or_else(|| {
                S3Error::invalid_request(format!(
                    "Value for {} of part {part} is invalid.",
                    checksum::element(algorithm)
                ))
            })?;
        if checksum.replace(parsed).is_some() {
            return Err(element.needs("at most one checksum"));
        }
    }

    // Some clients add quotes to an ETag that already has them.
    Ok(CompletedPart { part, etag: Etag::parse(etag.trim().trim_matches('"')), checksum })
}

/// AbortMultipartUpload: ends an upload and frees its parts.
pub(crate) async fn abort_multipart_upload(
    context: &Arc<RequestContext>,
    _: BodySource,
) -> HandlerResult {
    let key = context.key()?.clone();
    if context.headers().contains_key("x-amz-if-match-initiated-time") {
        return Err(S3Error::not_implemented("the header x-amz-if-match-initiated-time"));
    }
    context.bucket().await?;
    let upload = context.arguments.upload;

    let task_context = context.clone();
    detached(async move {
        let command = |bucket: AuthorizedBucket, attempt| {
            let (task_context, key) = (&task_context, &key);
            async move {
                let make = |context| AbortUpload {
                    context,
                    bucket: bucket.reference.clone(),
                    key: key.clone(),
                    upload,
                };
                task_context.om(attempt).command(make).await
            }
        };
        task_context.with_bucket::<_, CallError, _>(command).await
    })
    .await?;
    Ok(response::empty(StatusCode::NO_CONTENT))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
        pairs
            .iter()
            .map(|(name, value)| (HeaderName::from_static(name), value.parse().unwrap()))
            .collect()
    }

    #[test]
    fn checksum_kinds_follow_their_algorithm() {
        use ChecksumAlgorithm::{Crc32, Crc64Nvme, Sha256};
        use ChecksumKind::{Composite, FullObject};
        for (algorithm, kind, expected) in [
            (None, None, Ok(None)),
            (Some("CRC32"), None, Ok(Some((Crc32, Composite)))),
            (Some("CRC32"), Some("FULL_OBJECT"), Ok(Some((Crc32, FullObject)))),
            (Some("CRC64NVME"), None, Ok(Some((Crc64Nvme, FullObject)))),
            (Some("sha256"), Some("COMPOSITE"), Ok(Some((Sha256, Composite)))),
            (Some("SHA256"), Some("FULL_OBJECT"), Err("InvalidRequest")),
            (Some("CRC64NVME"), Some("COMPOSITE"), Err("InvalidRequest")),
            (Some("BLAKE3"), None, Err("InvalidRequest")),
            (Some("CRC32"), Some("HALF"), Err("InvalidRequest")),
            (None, Some("COMPOSITE"), Err("InvalidRequest")),
        ] {
            let pairs = [("x-amz-checksum-algorithm", algorithm), ("x-amz-checksum-type", kind)];
            let given: Vec<_> = pairs
                .iter()
                .filter_map(|(name, value)| value.map(|value| (*name, value)))
                .collect();
            assert_eq!(
                requested_checksum(&headers(&given)).map_err(|error| error.code),
                expected,
                "{given:?}"
            );
        }
    }

    fn parts(body: &str) -> Result<Vec<CompletedPart>, &'static str> {
        completed_parts(body.as_bytes()).map_err(|error| error.code)
    }

    #[test]
    fn complete_bodies() {
        let part = |number: &str| {
            format!(
                "<Part><PartNumber>{number}</PartNumber><ETag>\"{}\"</ETag></Part>",
                "ab".repeat(16)
            )
        };
        let body =
            |inner: &str| format!("<CompleteMultipartUpload>{inner}</CompleteMultipartUpload>");

        let read = parts(&body(&format!("{} {}", part("1"), part("10000")))).unwrap();
        assert_eq!((read.len(), read[1].part, read[0].etag.is_some()), (2, 10000, true));

        let odd = "<Part><ETag>x</ETag><PartNumber>1</PartNumber>\
                   <ChecksumCRC32>AAAAAA==</ChecksumCRC32></Part>";
        let read = parts(&body(odd)).unwrap();
        assert_eq!((read[0].etag, read[0].checksum.is_some()), (None, true));

        for (text, code) in [
            (String::new(), "MalformedXML"),
            (body(""), "MalformedXML"),
            (body("<Part><PartNumber>1</PartNumber></Part>"), "MalformedXML"),
            (body("<Part><ETag>x</ETag></Part>"), "MalformedXML"),
            (body(&format!("<Other/>{}", part("1"))), "MalformedXML"),
            (body(&part("0")), "InvalidArgument"),
            (body(&part("10001")), "InvalidArgument"),
            (body(&part("-1")), "InvalidArgument"),
            (body(&format!("{}{}", part("2"), part("1"))), "InvalidPartOrder"),
            (body(&format!("{}{}", part("1"), part("1"))), "InvalidPartOrder"),
            (
                body(
                    "<Part><PartNumber>1</PartNumber><ETag>x</ETag>\
                     <ChecksumSHA1>AA==</ChecksumSHA1></Part>",
                ),
                "InvalidRequest",
            ),
        ] {
            assert_eq!(parts(&text).unwrap_err(), code, "{text}");
        }
    }

    #[test]
    fn expected_checksums_tell_their_kind() {
        let of = |value| expected_checksum(&headers(&[("x-amz-checksum-crc32", value)]), None);
        assert_eq!(of("AAAAAA==").unwrap().unwrap().kind, ChecksumKind::FullObject);
        assert_eq!(of("AAAAAA==-3").unwrap().unwrap().kind, ChecksumKind::Composite);
        assert_eq!(of("AAAA").unwrap_err().code, "InvalidRequest");
        assert_eq!(of("AAAAAA==-x").unwrap_err().code, "InvalidRequest");
        assert_eq!(expected_checksum(&headers(&[]), None).unwrap(), None);
    }
}
