//! GetObject, HeadObject and GetObjectAttributes.
//!
//! Invariant: a response with status 200 or 206 delivers exactly Content-Length bytes. If a read
//! fails after the headers were sent, the connection is aborted.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use auth::Action;
use http::header::{
    ACCEPT_RANGES, CACHE_CONTROL, CONTENT_DISPOSITION, CONTENT_ENCODING, CONTENT_LANGUAGE,
    CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, EXPIRES, HeaderName, HeaderValue, IF_RANGE, RANGE,
};
use http::{HeaderMap, StatusCode};
use rpc::service::CallError;
use wire::limits::LIST_ENTRIES_MAX;
use wire::names::KeyName;
use wire::object::checksum::{Checksum, ChecksumAlgorithm};
use wire::om::{
    KeyFound, KeyInfo, KeySettings, ListItem, ListKeys, LookupKey, PartRun, Rejection,
    ReplicationStatus, StorageClass,
};

use crate::access::authentication::Caller;
use crate::access::permission::{Attempt, AuthorizedBucket};
use crate::access::request::RequestContext;
use crate::body::object_reader::ObjectReader;
use crate::body::request_body::BodySource;
use crate::drop_in;
use crate::object::download;
use crate::object::encryption::{self, check_reader};
use crate::object::expiration::{EXPIRATION, of_object};
use crate::object::version::{self, IfDeleted};
use crate::protocol::error::S3Error;
use crate::protocol::object::encryption::{CustomerKeyRole, show as show_encryption};
use crate::protocol::object::headers::{
    HeaderText, WEBSITE_REDIRECT, metadata_header, override_header, stored_header_value,
};
use crate::protocol::object::ids::part_number;
use crate::protocol::object::{checksum, lock};
use crate::protocol::request::range::ByteRange;
use crate::protocol::request::read_conditions::{PreconditionResult, READ, is_same_version};
use crate::protocol::response::{self, HandlerResult, Response, set};
use crate::protocol::xml::XmlWriter;

/// The content type of an object that was stored without one, as on S3.
const DEFAULT_CONTENT_TYPE: HeaderValue = HeaderValue::from_static("binary/octet-stream");
const CHECKSUM_MODE: HeaderName = HeaderName::from_static("x-amz-checksum-mode");
/// Maximum number of attempts to look up a key with `s3.witness`. There is another attempt if a key
/// that was absent exists a moment later.
const LOOK_UPS_MAX: usize = 5;
/// Query parameters that override headers of the response.
const OVERRIDES: [(&str, HeaderName); 6] = [
    ("response-content-type", CONTENT_TYPE),
    ("response-content-language", CONTENT_LANGUAGE),
    ("response-expires", EXPIRES),
    ("response-cache-control", CACHE_CONTROL),
    ("response-content-disposition", CONTENT_DISPOSITION),
    ("response-content-encoding", CONTENT_ENCODING),
];

pub(crate) async fn get_object(context: &Arc<RequestContext>, _: BodySource) -> HandlerResult {
    read(context, true, |_| None).await
}

pub(crate) async fn head_object(context: &Arc<RequestContext>, _: BodySource) -> HandlerResult {
    read(context, false, |_| None).await
}

/// Responds with an object or only its headers, unless `instead` provides another response.
pub(crate) async fn read(
    context: &RequestContext,
    has_body: bool,
    instead: fn(&KeyInfo) -> Option<Response>,
) -> HandlerResult {
    let cohort = context.gateway.object_reads.join();
    cohort.end_stage().await;

    let requested = RequestedRange::of(context)?;
    let (bucket, found) = look_up(context, has_body.then(|| requested.first_byte())).await?;
    let info = &found.info;
    if let Some(response) = instead(info) {
        return Ok(response);
    }

    let data_key =
        check_reader(context, info.attributes.encryption.as_ref(), CustomerKeyRole::Target)?;
    if let Some(response) = check_preconditions(context, info)? {
        return Ok(response);
    }

    let resolved = requested.resolve(context.headers(), info)?;
    let mut response = describe(context, &bucket, info, &resolved)?;
    let replica = info.attributes.is_replica().then_some("REPLICA");
    if let Some(status) = replica.or(found.replication_status.map(ReplicationStatus::name)) {
        response.headers_mut().insert("x-amz-replication-status", HeaderValue::from_static(status));
    }
    // As on AWS, only a response about the current version says when it expires.
    if context.arguments.version_id.is_none() {
        let (key, gateway) = (context.key()?, &context.gateway);
        let (head, tags) = (&info.head, &info.settings.tags);
        let expiration =
            of_object(gateway, &bucket.info, key, head.size, tags, head.aged_from_ms()).await;
        if let Some(expiration) = expiration {
            set(response.headers_mut(), EXPIRATION, &expiration);
        }
    }

    if has_body && !resolved.bytes.is_empty() {
        let data_key =
            encryption::open(context, info.attributes.encryption.as_ref(), data_key).await?;
        let size = info.head.size;
        let reader = ObjectReader::open(
            context,
            bucket.reference,
            found,
            resolved.bytes.clone(),
            data_key.as_ref(),
        );
        cohort.leave().await;
        *response.body_mut() = download::open(context, reader, resolved.bytes, size).await?;
    }
    Ok(response)
}

/// GetObjectAttributes: returns only what `x-amz-object-attributes` asks for.
pub(crate) async fn get_object_attributes(
    context: &Arc<RequestContext>,
    _: BodySource,
) -> HandlerResult {
    let asked = requested_attributes(context)?;
    let (bucket, found) = look_up(context, None).await?;
    let info = &found.info;
    check_reader(context, info.attributes.encryption.as_ref(), CustomerKeyRole::Target)?;
    if let Some(response) = check_preconditions(context, info)? {
        return Ok(response);
    }

    let asks = |name| asked.contains(&name);
    let mut xml = XmlWriter::of("GetObjectAttributesResponse");
    if asks("ETag") {
        xml.text("ETag", &info.head.etag.to_string());
    }
    if asks("Checksum")
        && let Some(checksum) = shown_checksum(info)
    {
        xml.open("Checksum");
        // A composite checksum has no suffix `-N` here, unlike everywhere else. AWS does the same.
        xml.text(checksum::element(checksum.algorithm), &checksum::encode(checksum));
        xml.text("ChecksumType", checksum.kind.name());
        xml.close("Checksum");
    }
    if asks("ObjectParts") && !info.parts.is_empty() {
        write_parts(context, info, &mut xml)?;
    }
    if asks("StorageClass") {
        xml.text("StorageClass", info.head.storage_class.name());
    }
    if asks("ObjectSize") {
        xml.number("ObjectSize", info.head.size);
    }
    xml.close("GetObjectAttributesResponse");

    let mut response = response::xml(xml);
    response::set_last_modified(response.headers_mut(), info.head.modified_ms);
    version::set_version_id(response.headers_mut(), &bucket.info, info.head.name());
    Ok(response)
}

/// Returns the names in `x-amz-object-attributes`, which may be repeated.
fn requested_attributes(context: &RequestContext) -> Result<Vec<&'static str>, S3Error> {
    const KNOWN: [&str; 5] = ["ETag", "Checksum", "ObjectParts", "StorageClass", "ObjectSize"];
    const HEADER: &str = "x-amz-object-attributes";

    let mut asked = Vec::new();
    for value in context.headers().get_all(HEADER) {
        for name in
            value.to_str().unwrap_or("").split(',').map(str::trim).filter(|name| !name.is_empty())
        {
            let known = KNOWN.into_iter().find(|known| *known == name);
            asked.push(known.ok_or_else(|| {
                S3Error::invalid_argument("Invalid attribute name specified.", HEADER, name)
            })?);
        }
    }

    if asked.is_empty() {
        return Err(S3Error::invalid_request(
            "The x-amz-object-attributes header must specify at least one attribute.",
        ));
    }
    Ok(asked)
}

/// Writes a page of the parts of a multipart object: their numbers, sizes and checksums.
fn write_parts(
    context: &RequestContext,
    info: &KeyInfo,
    xml: &mut XmlWriter,
) -> Result<(), S3Error> {
    let number = |name: &'static str, default: u32| match context.header(name) {
        None => Ok(default),
        Some(text) => {
            text.trim().parse().ok().filter(|number| *number <= i32::MAX as u32).ok_or_else(|| {
                S3Error::invalid_argument(
                    "Provided value is not a number from 0 to 2147483647.",
                    name,
                    text,
                )
            })
        }
    };
    let after = number("x-amz-part-number-marker", 0)?;
    let max = number("x-amz-max-parts", LIST_ENTRIES_MAX)?.min(LIST_ENTRIES_MAX);
    let count = parts_count(info);
    let last = if after < count { after.saturating_add(max).min(count) } else { 0 };

    xml.open("ObjectParts");
    xml.number("PartsCount", count.into());
    xml.number("PartNumberMarker", after.into());
    xml.number("NextPartNumberMarker", last.into());
    xml.number("MaxParts", max.into());
    xml.boolean("IsTruncated", after < count && last < count);

    for part in after + 1..=last {
        let bytes = part_bytes(&info.parts, part).unwrap_or_default();
        xml.open("Part");
        xml.number("PartNumber", part.into());
        xml.number("Size", bytes.end - bytes.start);
        if let Some(checksum) = part_checksum(info, part) {
            xml.text(checksum::element(checksum.algorithm), &checksum::encode(&checksum));
        }
        xml.close("Part");
    }
    xml.close("ObjectParts");
    Ok(())
}

/// Looks up the version that the request means. With `layout_from`, the response includes its
/// blocks from that byte on.
async fn look_up(
    context: &RequestContext,
    layout_from: Option<u64>,
) -> Result<(AuthorizedBucket, KeyFound), S3Error> {
    let (key, subject) = (context.key()?, context.target()?);
    let look_up = |bucket: AuthorizedBucket, attempt| async move {
        let version = version::named(context, &bucket)?;
        let request =
            LookupKey { bucket: bucket.reference.clone(), key: key.clone(), layout_from, version };
        match context.om(attempt).call(request).await {
            Ok(found) => {
                context.authorizer().authorize_found_object(subject, &bucket, &found.info)?;
                Ok(Some((bucket, found)))
            }
            Err(error)
                if version.is_none()
                    && is_no_such_key(&error)
                    && context.gateway.config.witness =>
            {
                Box::pin(confirm_absence(context, attempt, &bucket, key)).await?;
                Ok(None)
            }
            Err(error) => {
                Err(version::to_attempt_error(context, &bucket, error, IfDeleted::NotFound))
            }
        }
    };

    let _permit = context.lookup_permit().await?;
    for _ in 0..LOOK_UPS_MAX {
        let outcome = context.with_object_of(subject, look_up).await;
        if let Some((bucket, found)) =
            outcome.map_err(|error| no_such_key(error.into(), context))?
        {
            context.update_log_fields(|log| log.size = Some(found.info.head.size));
            context.set_raft_index(found.read_index);
            context.version_index.store(found.info.version.index, Ordering::Release);
            return Ok((bucket, found));
        }
    }
    Err(S3Error::slow_down("the object is changing too often"))
}

/// Confirms with `s3.witness` that a key is absent. A rejection carries no Raft index, but a
/// listing does, so this lists the keys that begin with the name. Succeeds if the key exists by
/// now.
async fn confirm_absence(
    context: &RequestContext,
    attempt: Attempt<'_>,
    bucket: &AuthorizedBucket,
    key: &KeyName,
) -> Result<(), CallError> {
    let (prefix, nothing) = (key.as_str().to_owned(), String::new);
    let bucket = bucket.reference.clone();
    let request = ListKeys { bucket, prefix, delimiter: nothing(), after: nothing(), max: 1 };
    let page = context.om(attempt).call(request).await?;

    match page.items.first() {
        Some(ListItem::Key(first, _)) if first == key => Ok(()),
        _ => {
            context.set_raft_index(page.read_index);
            Err(Rejection::NoSuchKey.into())
        }
    }
}

/// Adds the key to a `NoSuchKey` error.
fn no_such_key(error: S3Error, context: &RequestContext) -> S3Error {
    match (error.code, context.key()) {
        ("NoSuchKey", Ok(key)) if error.details.is_empty() => S3Error::no_such_key(key.as_str()),
        _ => error,
    }
}

/// Returns the response 304, or the error 412, if a condition of the request demands it.
fn check_preconditions(
    context: &RequestContext,
    info: &KeyInfo,
) -> Result<Option<Response>, S3Error> {
    match READ.decide(context.headers(), info.head.etag, info.head.modified_ms, context.received_ms)
    {
        PreconditionResult::Holds => Ok(None),
        PreconditionResult::Failed => {
            Err(S3Error::precondition_failed("If-Match or If-Unmodified-Since"))
        }
        PreconditionResult::NotModified => {
            let mut response = response::empty(StatusCode::NOT_MODIFIED);
            let headers = response.headers_mut();
            response::set_etag(headers, info.head.etag);
            response::set_last_modified(headers, info.head.modified_ms);

            // A cache renews its copy by these, so they must be those of a 200 (RFC 9110 section
            // 15.4.5).
            let mut of_success = HeaderMap::new();
            set_attributes(&mut of_success, info, drop_in::header_text(context));
            override_headers(context, &mut of_success)?;
            for name in [CACHE_CONTROL, EXPIRES] {
                let value = of_success.remove(&name);
                set_stored_header(headers, name, value);
            }
            Ok(Some(response))
        }
    }
}

/// Which bytes a request asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RequestedRange {
    Whole,
    Range(ByteRange),
    /// This range if the object is the one that `If-Range` describes, and otherwise all of it.
    Resumed(ByteRange),
    Part(u32),
}

/// The bytes that the request gets.
#[derive(Debug, Clone, PartialEq, Eq)]
struct ResolvedRange {
    bytes: Range<u64>,
    /// Whether the response is 206 with Content-Range. An empty range is reported with 200, because
    /// Content-Range cannot express it.
    is_partial: bool,
    /// The value of `x-amz-mp-parts-count`, if the request asks for a part of a multipart object.
    parts_count: Option<u32>,
    /// The number of that part, counted from 1 in the order of the object.
    part: Option<u32>,
}

impl RequestedRange {
    fn of(context: &RequestContext) -> Result<Self, S3Error> {
        let range = context.header(RANGE).and_then(ByteRange::parse);
        let part = context.query.get("partNumber");
        match (part, range) {
            (None, None) => Ok(Self::Whole),
            (None, Some(range)) if context.headers().contains_key(IF_RANGE) => {
                Ok(Self::Resumed(range))
            }
            (None, Some(range)) => Ok(Self::Range(range)),
            (Some(_), Some(_)) => Err(S3Error::invalid_request(
                "Cannot specify both Range header and partNumber query parameter",
            )),
            (Some(text), None) => part_number(text).map(Self::Part),
        }
    }

    /// Returns the byte from which to look up blocks. The object is not known yet, so this is 0
    /// if the first byte depends on its size or its ETag.
    fn first_byte(self) -> u64 {
        match self {
            Self::Range(ByteRange::Span(first, _) | ByteRange::From(first)) => first,
            Self::Range(ByteRange::Last(_)) | Self::Resumed(_) | Self::Whole | Self::Part(_) => 0,
        }
    }

    fn resolve(self, headers: &HeaderMap, info: &KeyInfo) -> Result<ResolvedRange, S3Error> {
        let size = info.head.size;
        match self {
            Self::Resumed(range) => {
                let is_same = |value| is_same_version(value, info.head.etag);
                let is_unchanged = headers.get_all(IF_RANGE).iter().all(is_same);
                if is_unchanged { Self::Range(range) } else { Self::Whole }.resolve(headers, info)
            }
            Self::Whole => Ok(ResolvedRange {
                bytes: 0..size,
                is_partial: false,
                parts_count: None,
                part: None,
            }),
            Self::Range(range) => match range.resolve(size) {
                Ok(bytes) => {
                    let is_partial = !bytes.is_empty();
                    Ok(ResolvedRange { bytes, is_partial, parts_count: None, part: None })
                }
                Err(_) => Err(S3Error::new(
                    "InvalidRange",
                    StatusCode::RANGE_NOT_SATISFIABLE,
                    "The requested range is not satisfiable",
                )
                .with("ActualObjectSize", size.to_string())
                .with_header("content-range", format!("bytes */{size}"))),
            },
            // An object that was not uploaded in parts counts as one part.
            Self::Part(1) if info.parts.is_empty() => Ok(ResolvedRange {
                bytes: 0..size,
                is_partial: size > 0,
                parts_count: None,
                part: None,
            }),
            Self::Part(number) => {
                let bytes = part_bytes(&info.parts, number).ok_or_else(|| {
                    S3Error::new(
                        "InvalidPartNumber",
                        StatusCode::RANGE_NOT_SATISFIABLE,
                        "The requested partnumber is not satisfiable",
                    )
                    .with("PartNumberRequested", number.to_string())
                    .with("ActualPartCount", parts_count(info).max(1).to_string())
                })?;
                let is_partial = !bytes.is_empty();
                Ok(ResolvedRange {
                    bytes,
                    is_partial,
                    parts_count: Some(parts_count(info)),
                    part: Some(number),
                })
            }
        }
    }
}

/// Returns the number of parts of a multipart object, or 0 for any other object.
pub(crate) fn parts_count(info: &KeyInfo) -> u32 {
    info.parts.iter().map(|run| run.count).sum()
}

/// Returns the bytes of part `number`, counted from 1 in the order of the object.
fn part_bytes(runs: &[PartRun], number: u32) -> Option<Range<u64>> {
    let mut before = number.checked_sub(1)?;
    let mut start = 0u64;
    for run in runs {
        if before < run.count {
            let start = start + u64::from(before) * run.size;
            return Some(start..start + run.size);
        }
        before -= run.count;
        start += u64::from(run.count) * run.size;
    }
    None
}

/// Builds the response's status and headers.
fn describe(
    context: &RequestContext,
    bucket: &AuthorizedBucket,
    info: &KeyInfo,
    resolved: &ResolvedRange,
) -> Result<Response, S3Error> {
    let status = if resolved.is_partial { StatusCode::PARTIAL_CONTENT } else { StatusCode::OK };
    let mut response = response::empty(status);
    let headers = response.headers_mut();
    headers.insert(CONTENT_LENGTH, HeaderValue::from(resolved.bytes.end - resolved.bytes.start));
    headers.insert(ACCEPT_RANGES, HeaderValue::from_static("bytes"));
    response::set_last_modified(headers, info.head.modified_ms);
    response::set_etag(headers, info.head.etag);

    if resolved.is_partial {
        let Range { start, end } = resolved.bytes;
        set(headers, CONTENT_RANGE, &format!("bytes {start}-{}/{}", end - 1, info.head.size));
    }
    if let Some(count) = resolved.parts_count {
        headers.insert("x-amz-mp-parts-count", HeaderValue::from(count));
    }

    set_attributes(headers, info, drop_in::header_text(context));
    show_encryption(info.attributes.encryption.as_ref(), context.headers(), headers);
    version::set_version_id(headers, &bucket.info, info.head.name());

    let KeySettings { tags, retention, legal_hold, .. } = &info.settings;
    let may_learn = |action| context.authorizer().may_learn(action, bucket, info);
    if !tags.is_empty() && may_learn(Action::GetObjectTagging) {
        headers.insert("x-amz-tagging-count", HeaderValue::from(tags.len()));
    }
    let retention = retention.filter(|_| may_learn(Action::GetObjectRetention));
    let legal_hold = legal_hold.filter(|_| may_learn(Action::GetObjectLegalHold));
    lock::set_headers(headers, retention, legal_hold);

    let is_whole = resolved.bytes == (0..info.head.size);
    if let Some((part, kind)) = resolved.part.and_then(|part| Some((part, info.head.checksum?.1))) {
        // S3 shows the checksum of a part even if the request does not ask for it.
        if let Some(checksum) = part_checksum(info, part) {
            set(
                headers,
                HeaderName::from_static(checksum.algorithm.header()),
                &checksum::encode(&checksum),
            );
            headers.insert("x-amz-checksum-type", HeaderValue::from_static(kind.name()));
        }
    } else if is_whole
        && context.header(CHECKSUM_MODE).is_some_and(|mode| mode.eq_ignore_ascii_case("ENABLED"))
        && let Some(checksum) = shown_checksum(info)
    {
        checksum::set_headers(headers, checksum, info.head.etag.parts);
    }

    override_headers(context, headers)?;
    Ok(response)
}

/// Sets the content headers, user metadata and storage class that were stored with the object.
fn set_attributes(headers: &mut HeaderMap, info: &KeyInfo, header_text: HeaderText) {
    let attributes = &info.attributes;
    let content_type = attributes.content_type.as_deref();
    let content_type = content_type.map_or(Some(DEFAULT_CONTENT_TYPE), stored_header_value);
    set_stored_header(headers, CONTENT_TYPE, content_type);
    for (name, value) in [
        (CACHE_CONTROL, &attributes.cache_control),
        (CONTENT_DISPOSITION, &attributes.content_disposition),
        (CONTENT_ENCODING, &attributes.content_encoding),
        (CONTENT_LANGUAGE, &attributes.content_language),
        (EXPIRES, &attributes.expires),
        (WEBSITE_REDIRECT, &attributes.website_redirect),
    ] {
        if let Some(value) = value {
            set_stored_header(headers, name, stored_header_value(value));
        }
    }

    for (name, value) in &attributes.user_metadata {
        if let Ok(name) = HeaderName::from_bytes(format!("x-amz-meta-{name}").as_bytes()) {
            set_stored_header(headers, name, metadata_header(value, header_text));
        }
    }

    // S3 omits the header for STANDARD.
    if info.head.storage_class != StorageClass::Standard {
        headers.insert(
            "x-amz-storage-class",
            HeaderValue::from_static(info.head.storage_class.name()),
        );
    }
}

/// Sets a header that was stored with the key. Does nothing if the stored text is not a valid
/// header value.
fn set_stored_header(headers: &mut HeaderMap, name: HeaderName, value: Option<HeaderValue>) {
    if let Some(value) = value {
        headers.insert(name, value);
    }
}

/// Returns the checksum to show in responses: the one that the client chose, or else CRC64NVME.
pub(crate) fn shown_checksum(info: &KeyInfo) -> Option<&Checksum> {
    let algorithm =
        info.head.checksum.map_or(ChecksumAlgorithm::Crc64Nvme, |(algorithm, _)| algorithm);
    info.checksums.iter().find(|checksum| checksum.algorithm == algorithm)
}

/// Returns the checksum of part `number`, if it was stored.
fn part_checksum(info: &KeyInfo, number: u32) -> Option<Checksum> {
    let (algorithm, _) = info.head.checksum?;
    let from = (number as usize).checked_sub(1)? * algorithm.value_bytes();
    let value = info.part_checksums.get(from..from + algorithm.value_bytes())?;
    Some(Checksum::full(algorithm, value))
}

/// Combines the checksums of an object's parts into one over all its bytes. Returns None if the
/// algorithm does not allow that or the parts' checksums were not stored.
pub(crate) fn full_object_checksum(
    info: &KeyInfo,
    algorithm: ChecksumAlgorithm,
) -> Option<Checksum> {
    let numbers = 1..=parts_count(info);
    let parts: Option<Vec<(u64, Checksum)>> = numbers
        .map(|number| {
            let bytes = part_bytes(&info.parts, number)?;
            let checksum =
                part_checksum(info, number).filter(|checksum| checksum.algorithm == algorithm)?;
            Some((bytes.end - bytes.start, checksum))
        })
        .collect();

    let parts = parts?;
    Checksum::joined(
        algorithm,
        parts.iter().map(|(size, checksum)| (*size, checksum.value.as_slice())),
    )
}

/// Applies the `response-*` parameters, which only a signed request may use.
fn override_headers(context: &RequestContext, headers: &mut HeaderMap) -> Result<(), S3Error> {
    for (parameter, name) in OVERRIDES {
        let Some(value) = context.query.get(parameter) else { continue };
        // On MinIO, links to public objects can set the download's file name. Other overrides could
        // turn an object into a page with scripts.
        let is_minio_download = context.gateway.config.minio.is_some()
            && parameter == "response-content-disposition"
            && value.split(';').next() == Some("attachment");
        if matches!(context.caller, Caller::Anonymous(_)) && !is_minio_download {
            return Err(S3Error::invalid_request(
                "Request specific response headers cannot be used for anonymous GET requests.",
            ));
        }

        let value = override_header(value, drop_in::header_text(context)).ok_or_else(|| {
            let message = "Header value cannot be represented using ISO-8859-1.";
            S3Error::invalid_argument(message, parameter, value)
        })?;
        headers.insert(name, value);
    }
    Ok(())
}

/// Whether a lookup failed because the key does not exist.
pub(crate) fn is_no_such_key(error: &CallError) -> bool {
    matches!(error, CallError::Rejected(Rejection::NoSuchKey | Rejection::IsDeleteMarker(_)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_found_in_runs() {
        let runs = [PartRun { count: 3, size: 10 }, PartRun { count: 1, size: 4 }];
        assert_eq!(part_bytes(&runs, 1), Some(0..10));
        assert_eq!(part_bytes(&runs, 3), Some(20..30));
        assert_eq!(part_bytes(&runs, 4), Some(30..34));
        assert_eq!(part_bytes(&runs, 5), None);
        assert_eq!(part_bytes(&runs, 0), None);
    }
}
