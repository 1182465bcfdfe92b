//! UploadPart and UploadPartCopy. They work like PutObject, but add a part to an upload.

use std::ops::Range;
use std::sync::Arc;

use http::StatusCode;
use wire::ids::WriteId;
use wire::object::checksum::{Checksum, ChecksumAlgorithm, ChecksumKind, Etag};
use wire::om::{CommitPart, GetUpload, UploadInfo};

use crate::access::permission::AuthorizedBucket;
use crate::access::request::{RequestContext, detached};
use crate::body::object_reader::ObjectReader;
use crate::body::request_body::{BodySource, reject_body};
use crate::body::store::{self, StoredBody};
use crate::drop_in::put_bytes_max;
use crate::object::copy::{open_source, read_source, set_source_version};
use crate::object::encryption::open_upload;
use crate::protocol::error::S3Error;
use crate::protocol::object::checksum::{self, DeclaredChecksum, DeclaredDigests};
use crate::protocol::object::encryption::show as show_encryption;
use crate::protocol::object::ids::part_number;
use crate::protocol::request::copy_source::CopySource;
use crate::protocol::request::range::ByteRange;
use crate::protocol::response::{self, HandlerResult, xml};
use crate::protocol::xml::XmlWriter;

pub(crate) async fn upload_part(
    context: &Arc<RequestContext>,
    source: BodySource,
) -> HandlerResult {
    let (upload_id, part) = part_of(context)?;
    store::check_length(context)?;
    let declared = DeclaredDigests::of(context.headers())?.with_query(&context.query)?;
    let upload = get_upload(context, upload_id).await?;
    let requested_algorithm = upload.checksum.map(|(algorithm, _)| algorithm);
    check_algorithm(context, &declared, &upload)?;
    let data_key = open_upload(context, upload.encryption.as_ref()).await?;

    let replaced = store::OverwriteTarget::Part(upload_id, part);
    let body = store::store(
        context,
        source,
        &declared,
        requested_algorithm,
        upload.replication,
        data_key.as_ref(),
        replaced,
    )
    .await?;
    let etag = Etag::whole(body.md5);
    let (checksums, algorithm) = commit_part(context.clone(), upload_id, part, body).await?;

    let mut response = response::empty(StatusCode::OK);
    response::set_etag(response.headers_mut(), etag);
    if let Some(checksum) =
        checksum::response_checksum(checksums, algorithm.or(requested_algorithm))
    {
        checksum::set_headers(response.headers_mut(), &checksum, 0);
    }
    show_encryption(upload.encryption.as_ref(), context.headers(), response.headers_mut());
    Ok(response)
}

/// UploadPartCopy: makes a part from a range of an object. The bytes are copied, because a part
/// needs its own MD5.
pub(crate) async fn upload_part_copy(
    context: &Arc<RequestContext>,
    body: BodySource,
) -> HandlerResult {
    let (upload_id, part) = part_of(context)?;
    let source = CopySource::of(context)?;
    let range = context.header(SOURCE_RANGE).map(source_range).transpose()?;
    let upload = get_upload(context, upload_id).await?;
    let data_key = open_upload(context, upload.encryption.as_ref()).await?;
    reject_body(context, body).await?;
    let requested_algorithm = upload.checksum.map(|(algorithm, _)| algorithm);

    let from = range.as_ref().map_or(0, |range| range.start);
    let (bucket, found) = read_source(context, &source, Some(from)).await?;
    let size = found.info.head.size;
    let bytes = match range {
        None => 0..size,
        Some(range) if range.end <= size => range,
        Some(range) if range.start < size => {
            let message = format!("Range specified is not valid for source object of size: {size}");
            let text = context.header(SOURCE_RANGE).unwrap_or("");
            return Err(S3Error::invalid_argument(message, SOURCE_RANGE, text));
        }
        Some(_) => {
            let message = "The specified copy range is invalid for the source object size";
            return Err(S3Error::invalid_request(message));
        }
    };
    let bytes_max = put_bytes_max(&context.gateway.config);
    if bytes.end - bytes.start > bytes_max {
        return Err(S3Error::entity_too_large(bytes.end - bytes.start, bytes_max));
    }
    let length = bytes.end - bytes.start;
    store::check_quota(context, store::OverwriteTarget::Part(upload_id, part), length).await?;

    let info = found.info.clone();
    let source_key = open_source(context, &info).await?;
    let stream =
        ObjectReader::open(context, bucket.reference.clone(), found, bytes, source_key.as_ref());
    let body = store::store_copy(
        context,
        stream,
        length,
        requested_algorithm,
        store::StorageOptions {
            replication: upload.replication,
            data_key: data_key.as_ref(),
            upload: Some(upload_id),
        },
    )
    .await?;
    let etag = Etag::whole(body.md5);
    let (checksums, _) = commit_part(context.clone(), upload_id, part, body).await?;

    let mut writer = XmlWriter::of("CopyPartResult");
    writer.text("LastModified", &response::iso_date(wire::clock::now_ms()));
    writer.text("ETag", &format!("\"{etag}\""));
    if let Some(checksum) =
        checksums.iter().find(|checksum| Some(checksum.algorithm) == requested_algorithm)
    {
        writer.text(checksum::element(checksum.algorithm), &checksum::encode(checksum));
    }
    writer.close("CopyPartResult");
    let mut response = xml(writer);
    set_source_version(response.headers_mut(), &bucket, &info);
    show_encryption(upload.encryption.as_ref(), context.headers(), response.headers_mut());
    Ok(response)
}

const SOURCE_RANGE: &str = "x-amz-copy-source-range";

/// Parses `bytes=first-last`. S3 allows no other form here.
fn source_range(text: &str) -> Result<Range<u64>, S3Error> {
    match ByteRange::parse(text) {
        Some(ByteRange::Span(first, last)) if text.starts_with("bytes=") && last < u64::MAX => {
            Ok(first..last + 1)
        }
        _ => {
            let message = "The x-amz-copy-source-range value must be of the form \
                           bytes=first-last where first and last are the zero-based offsets of \
                           the first and last bytes to copy";
            Err(S3Error::invalid_argument(message, SOURCE_RANGE, text))
        }
    }
}

/// Returns the upload id and the part number from the query.
fn part_of(context: &RequestContext) -> Result<(WriteId, u32), S3Error> {
    let part = part_number(context.query.get("partNumber").unwrap_or(""))?;
    Ok((context.arguments.upload, part))
}

/// Looks up an upload in progress to which the caller adds parts, or completes it. As on AWS, only
/// the user who began it may do so. Authorization uses the upload's encryption and storage class,
/// not the request's headers.
pub(crate) async fn get_upload(
    context: &RequestContext,
    upload: WriteId,
) -> Result<UploadInfo, S3Error> {
    let key = context.key()?;
    let work = |bucket: AuthorizedBucket, attempt| async move {
        Ok(context
            .om(attempt)
            .call(GetUpload { bucket: bucket.reference, key: key.clone(), upload })
            .await?)
    };
    let found = context.with_object_of(context.target()?, work).await.map_err(S3Error::from);
    if found.as_ref().is_err_and(|refusal| refusal.code == "NoSuchUpload") {
        context.resolved.set_upload(None);
    }
    let upload = found?;

    context.resolved.set_upload(Some(&upload));
    context.bucket().await?;
    // Upload ids can be guessed, so an anonymous caller cannot add to a user's upload, unlike on
    // MinIO.
    if upload.initiator().id != context.writer()?.id {
        return Err(S3Error::access_denied("another user initiated this multipart upload"));
    }
    Ok(upload)
}

/// Rejects a part whose checksum uses another algorithm than its upload was created with. If the
/// object's checksum is composite, also rejects a part without a checksum, as AWS does.
fn check_algorithm(
    context: &RequestContext,
    declared: &DeclaredDigests,
    upload: &UploadInfo,
) -> Result<(), S3Error> {
    let Some((requested_algorithm, kind)) = upload.checksum else { return Ok(()) };
    // The URL of a presigned part may have only a placeholder, which is not in `declared`.
    let is_in_query = || {
        context
            .query
            .iter()
            .any(|parameter| parameter.name.eq_ignore_ascii_case(requested_algorithm.header()))
    };
    let given = match &declared.checksum {
        Some((given, _)) if *given != requested_algorithm => given.name(),
        // The source of a copy may not have kept the checksums of its parts.
        None if context.headers().contains_key(wire::om::COPY_HEADER) => return Ok(()),
        None | Some((_, DeclaredChecksum::Named))
            if kind == ChecksumKind::Composite && !is_in_query() =>
        {
            "null"
        }
        _ => return Ok(()),
    };

    Err(S3Error::invalid_request(format!(
        "Checksum Type mismatch occurred, expected checksum Type: {}, actual checksum Type: {}",
        requested_algorithm.name().to_lowercase(),
        given.to_lowercase()
    )))
}

/// Adds the part to its upload, in a separate task. Returns the part's checksums and the algorithm
/// that the request or the upload named.
async fn commit_part(
    context: Arc<RequestContext>,
    upload: WriteId,
    part: u32,
    body: StoredBody,
) -> Result<(Vec<Checksum>, Option<ChecksumAlgorithm>), S3Error> {
    detached(async move {
        let (key, body_ref, context) = (context.key()?, &body, &context);
        let work = |bucket: AuthorizedBucket, attempt| async move {
            let make = |write| CommitPart {
                context: write,
                bucket: bucket.reference.clone(),
                key: key.clone(),
                upload,
                part,
                size: body_ref.size,
                etag: Etag::whole(body_ref.md5),
                checksums: body_ref.checksums.clone(),
                blocks: body_ref.blocks.entries().to_vec(),
                staged: body_ref.blocks.staged(),
            };
            context.om(attempt).command(make).await
        };
        let committed = context.with_bucket(work).await?;
        context.set_raft_index(committed.version.index);
        let StoredBody { blocks, checksums, algorithm, .. } = body;
        blocks.committed();
        Ok((checksums, algorithm))
    })
    .await
}
