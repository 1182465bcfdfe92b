//! Stores the body of an object or part as blocks, and verifies it against the length and digests
//! that the client declared.
//!
//! ```text
//!   RequestBody ---> BodySink (MD5, encryption, blocks on datanodes)
//!              `---> BodyHasher (all other digests)
//!   at the end: check Content-MD5, payload hash, checksum and length,
//!               and only then write the last block
//! ```
//!
//! A small body is hashed inline and written in one step.
//!
//! Invariants:
//! * A returned body is durable, and matches all declared values.
//! * After an error the blocks written so far are released.
//! * A request uses only as much memory as it has reserved.

use auth::PayloadMode;
use bytes::{BufMut, Bytes, BytesMut};
use client::key_reader::READ_AHEAD_BYTES;
use client::key_writer::{BodyTarget, WrittenBlocks};
use futures_util::future::try_join;
use http::header::EXPECT;
use md5_lanes::Md5;
use wire::ids::WriteId;
use wire::names::KeyName;
use wire::object::checksum::{Checksum, ChecksumAlgorithm};
use wire::om::{CheckQuota, DataKey};
use wire::storage::block::Replication;
use wire::storage::chunk::ChunkRun;

use crate::access::permission::AuthorizedBucket;
use crate::access::request::RequestContext;
use crate::body::digest::{BodyHasher, DigestPlan, DigestValues};
use crate::body::encryption::Encryptor;
use crate::body::object_reader::ObjectReader;
use crate::body::request_body::{BodySource, RequestBody, signed_hash};
use crate::body::sink::{BodySink, SinkOptions};
use crate::drop_in::put_bytes_max;
use crate::limits::memory::memory_exhausted;
use crate::protocol::error::S3Error;
use crate::protocol::object::checksum::{DeclaredDigests, check_checksum};

/// Minimum size in bytes of a body whose quota is checked before its end. For a smaller one the
/// additional call to OM takes as long as sending the body, and the commit checks the quota anyway.
const QUOTA_CHECK_BYTES_MIN: u64 = 1 << 20;
/// Maximum size in bytes of a body that is digested and written in one step. Its MD5 takes 0.1 ms.
const SMALL_BODY_BYTES: u64 = 64 << 10;

pub(crate) struct StoredBody {
    /// Its durable blocks. They are released if this is dropped.
    pub(crate) blocks: WrittenBlocks,
    /// Its size in bytes.
    pub(crate) size: u64,
    pub(crate) md5: [u8; 16],
    /// CRC64NVME, and the checksum of `algorithm`.
    pub(crate) checksums: Vec<Checksum>,
    /// The algorithm that the request or its upload named.
    pub(crate) algorithm: Option<ChecksumAlgorithm>,
}

/// Rejects a request without a length, or with one above the limit, before its body is read.
pub(crate) fn check_length(context: &RequestContext) -> Result<(), S3Error> {
    let headers = context.headers();
    let is_chunked = headers.contains_key("transfer-encoding");
    let length = context.header("content-length").map(|text| text.trim().parse::<u64>());
    match length {
        None if context.user().is_ok_and(|user| user.verified.has_lost_empty_length()) => Ok(()),
        None if !is_chunked => Err(S3Error::missing_content_length()),
        Some(Ok(length)) if length > body_limit(context) => {
            Err(S3Error::entity_too_large(length, put_bytes_max(&context.gateway.config)))
        }
        Some(Err(_)) => {
            Err(S3Error::bad_request("InvalidRequest", "The Content-Length is not a number."))
        }
        Some(Ok(_)) | None => Ok(()),
    }
}

/// Returns the maximum size of a body as it is sent. Chunk framing adds much less than a sixteenth.
fn body_limit(context: &RequestContext) -> u64 {
    let bytes_max = put_bytes_max(&context.gateway.config);
    if context.caller.payload().is_chunked() { bytes_max + bytes_max / 16 } else { bytes_max }
}

/// The key or part that a body overwrites, if it exists.
#[derive(Clone, Copy)]
pub(crate) enum OverwriteTarget<'a> {
    Key(&'a KeyName),
    /// A part of an upload, by its number.
    Part(WriteId, u32),
}

/// Rejects a long body that would exceed a quota, so that it need not be sent and written in full.
/// The commit checks the quota again.
pub(crate) async fn check_quota(
    context: &RequestContext,
    replaced: OverwriteTarget<'_>,
    bytes: u64,
) -> Result<(), S3Error> {
    if bytes < QUOTA_CHECK_BYTES_MIN {
        return Ok(());
    }

    let (key, part) = match replaced {
        OverwriteTarget::Key(key) => (Some(key), None),
        OverwriteTarget::Part(upload, part) => (None, Some((upload, part))),
    };
    let ask = |bucket: AuthorizedBucket, attempt| async move {
        context
            .om(attempt)
            .call(CheckQuota { bucket: bucket.reference, key: key.cloned(), bytes, part })
            .await
    };
    context.with_bucket(ask).await
}

/// Stores the body, encrypted if there is a `data_key`. `upload_algorithm` is the checksum
/// algorithm of its upload, for a request that names none.
pub(crate) async fn store(
    context: &RequestContext,
    source: BodySource,
    declared: &DeclaredDigests,
    upload_algorithm: Option<ChecksumAlgorithm>,
    replication: Replication,
    data_key: Option<&DataKey>,
    replaced: OverwriteTarget<'_>,
) -> Result<StoredBody, S3Error> {
    let mut body = RequestBody::open(context, source)?;
    let bytes_max = put_bytes_max(&context.gateway.config);
    if let Some(length) = body.length().filter(|length| *length > bytes_max) {
        return Err(S3Error::entity_too_large(length, bytes_max));
    }

    // The quota check takes up to two round trips, so it runs beside the body unless the client
    // waits for `100 Continue`. Only one upload at a time may do that. Otherwise uploads to an OM
    // group that is down would hold all upload memory, and block the uploads to other groups.
    let declared_bytes = body.length().unwrap_or(0);
    let may_overlap =
        declared_bytes >= QUOTA_CHECK_BYTES_MIN && !context.headers().contains_key(EXPECT);
    let overlap =
        may_overlap.then(|| context.gateway.unchecked_upload.try_acquire().ok()).flatten();
    if overlap.is_none() {
        check_quota(context, replaced, declared_bytes).await?;
    }

    let payload = context.caller.payload();
    let plan = DigestPlan {
        sha256: signed_hash(payload).is_some(),
        algorithm: declared.checksum.as_ref().map(|(algorithm, _)| *algorithm).or(upload_algorithm),
    };
    let upload = match replaced {
        OverwriteTarget::Key(_) => None,
        OverwriteTarget::Part(upload, _) => Some(upload),
    };
    let options = StorageOptions { replication, data_key, upload };
    let (blocks, md5, values) = match body.length() {
        Some(length) if length <= SMALL_BODY_BYTES => {
            store_small(context, &mut body, length as usize, declared, plan, options).await?
        }
        length => {
            let checked = async {
                let Some(_permit) = overlap else { return Ok(()) };
                check_quota(context, replaced, declared_bytes).await
            };
            let stored = stream(context, &mut body, length, declared, plan, options);
            Box::pin(try_join(checked, stored)).await?.1
        }
    };

    let DigestValues { length: size, checksums, .. } = values;
    context.update_log_fields(|log| log.size = Some(size));
    Ok(StoredBody { blocks, size, md5, checksums, algorithm: plan.algorithm })
}

/// How bytes are stored.
#[derive(Clone, Copy)]
pub(crate) struct StorageOptions<'a> {
    pub(crate) replication: Replication,
    /// The data key, if the data is encrypted.
    pub(crate) data_key: Option<&'a DataKey>,
    /// The upload, if they are a part.
    pub(crate) upload: Option<WriteId>,
}

async fn store_small(
    context: &RequestContext,
    body: &mut RequestBody,
    length: usize,
    declared: &DeclaredDigests,
    plan: DigestPlan,
    options: StorageOptions<'_>,
) -> Result<(WrittenBlocks, [u8; 16], DigestValues), S3Error> {
    let memory = if options.data_key.is_some() { 2 * length } else { length };
    let budget = &context.gateway.upload_memory.short;
    let _memory = budget.reserve(&context.payer(), memory).await.map_err(memory_exhausted)?;
    let data = gather(body, length).await?;

    let mut digests = BodyHasher::new(plan);
    digests.update(&data);
    let md5 = Md5::digest(&data);
    let values = digests.finish(plan, Some(md5));
    verify_digests(context.caller.payload(), declared, &values, body)?;

    let data = options.data_key.map(|key| Encryptor::new(key).encrypt(&data)).unwrap_or(data);

    // This avoids a permission check. The commit performs one, and validates the blocks.
    let bucket = match context.gateway.buckets.cached(context.bucket_name()?) {
        Some(info) => info.id,
        None => Box::pin(context.bucket()).await?.info.id,
    };
    let blocks = context
        .gateway
        .writer
        .write_small(bucket, options.replication, ChunkRun::new(data))
        .await?;
    Ok((blocks, md5, values))
}

/// Waits for memory, and begins to store a body that is streamed. `source_bytes` is the memory that
/// the caller needs in addition.
async fn begin<'a>(
    context: &'a RequestContext,
    length: Option<u64>,
    source_bytes: usize,
    StorageOptions { replication, data_key, upload }: StorageOptions<'_>,
) -> Result<BodySink<'a>, S3Error> {
    let bucket = context.bucket().await?.reference.id;
    let target = BodyTarget { bucket, key: context.key()?.clone(), upload };
    let options = SinkOptions { replication, data_key, target, length, source_bytes };
    BodySink::begin(&context.gateway, context.payer(), options).await
}

/// Reads a whole small body. It is copied only if it arrives in several pieces.
async fn gather(body: &mut RequestBody, length: usize) -> Result<Bytes, S3Error> {
    let Some(first) = body.next().await? else { return Ok(Bytes::new()) };
    if first.len() == length {
        // Only framing can follow, which must be verified.
        while body.next().await?.is_some() {}
        return Ok(first);
    }

    let mut whole = BytesMut::with_capacity(length);
    whole.put(first);
    while let Some(data) = body.next().await? {
        whole.extend_from_slice(&data);
    }
    Ok(whole.freeze())
}

async fn stream(
    context: &RequestContext,
    body: &mut RequestBody,
    length: Option<u64>,
    declared: &DeclaredDigests,
    plan: DigestPlan,
    options: StorageOptions<'_>,
) -> Result<(WrittenBlocks, [u8; 16], DigestValues), S3Error> {
    let mut sink = begin(context, length, 0, options).await?;
    let (mut digests, mut received) = (BodyHasher::new(plan), 0);
    let bytes_max = put_bytes_max(&context.gateway.config);
    while let Some(data) = sink.receive(body.next()).await? {
        received += data.len() as u64;
        if received > bytes_max {
            return Err(S3Error::entity_too_large(received, bytes_max));
        }
        digests.update(&data);
        sink.push(data).await?;
    }

    // Unless the request declares the MD5, it is completed while the last block is written.
    let declares_md5 = declared.md5.is_some() || plan.algorithm == Some(ChecksumAlgorithm::Md5);
    let early_md5 = if declares_md5 { Some(sink.md5().await?) } else { None };
    let values = digests.finish(plan, early_md5);
    verify_digests(context.caller.payload(), declared, &values, body)?;

    let (blocks, md5) = sink.finish().await?;
    Ok((blocks, md5, values))
}

/// Stores bytes of another object. Computes new digests, because the copy has its own ETag and
/// checksums.
pub(crate) async fn store_copy(
    context: &RequestContext,
    mut bytes: Box<ObjectReader>,
    length: u64,
    algorithm: Option<ChecksumAlgorithm>,
    options: StorageOptions<'_>,
) -> Result<StoredBody, S3Error> {
    let mut sink = begin(context, Some(length), READ_AHEAD_BYTES, options).await?;
    bytes.read_ahead(&context.gateway.read_ahead_memory, &context.payer());
    let plan = DigestPlan { sha256: false, algorithm };
    let mut digests = BodyHasher::new(plan);

    while let Some(data) = sink.receive(bytes.next()).await? {
        digests.update(&data);
        sink.push(data).await?;
    }
    drop(bytes);

    let (blocks, md5) = sink.finish().await?;
    let DigestValues { length: size, checksums, .. } = digests.finish(plan, Some(md5));
    Ok(StoredBody { blocks, size, md5, checksums, algorithm })
}

/// Compares the declared length and digests with the body, which must have been read to its end.
fn verify_digests(
    payload: &PayloadMode,
    declared: &DeclaredDigests,
    values: &DigestValues,
    body: &RequestBody,
) -> Result<(), S3Error> {
    if let Some(claimed) = &declared.md5 {
        declared.check_md5(claimed, &values.md5.expect("a declared MD5 is awaited"))?;
    }

    if let (Some(hash), Some(sha256)) = (signed_hash(payload), &values.sha256) {
        hash.check(sha256)?;
    }

    if let Some((algorithm, claimed)) = &declared.checksum {
        let computed = values
            .checksum(*algorithm)
            .map(|checksum| checksum.value.as_slice())
            .unwrap_or_default();
        check_checksum(*algorithm, claimed, computed, body.trailers())?;
    }
    Ok(())
}
