//! Reads the body of an object or part, computes its digests, stores it as blocks, and checks all
//! claims about it.
//!
//! ```text
//!   RequestBody ---> (Encryptor) ---> KeySink (blocks on datanodes)
//!             |`---> SharedMd5 (a thread of low priority, together with other bodies)
//!              `---> BodyHasher (all others)
//!   at the end: check Content-MD5, payload hash, checksum and length,
//!               and only then make the blocks durable
//! ```
//!
//! A small body is digested in place and written in one step.
//!
//! Invariants:
//! * A returned body is durable, and everything that the request claimed about it is true.
//! * After an error nothing is kept, because dropped blocks are released.
//! * A request uses only as much memory as it was granted.
//!
//! Not here: committing the blocks (PutObject, UploadPart), CRCs of chunks (client).

use std::time::Duration;

use auth::PayloadMode;
use bytes::{BufMut, Bytes, BytesMut};
use client::key_reader::READ_AHEAD_BYTES;
use client::key_writer::{
    BODY_MEMORY_MIN, KeySink, PART_CODED_BLOCKS_MAX, PUT_CODED_BLOCKS_MAX, WrittenBlocks,
    body_memory,
};
use md5::{Digest, Md5};
use tokio::time::{Instant, timeout_at};
use wire::block::Replication;
use wire::checksum::{Checksum, ChecksumAlgorithm};
use wire::ids::WriteId;
use wire::limits::{CHUNK_BYTES, PUT_BYTES_MAX};
use wire::names::KeyName;
use wire::om::{CheckQuota, DataKey};
use wire::segments::stored_bytes;
use wire::status::Failure;

use crate::access::permission::AuthorizedBucket;
use crate::access::request::RequestContext;
use crate::body::digest::{BodyHasher, DigestPlan, DigestValues};
use crate::body::encryption::Encryptor;
use crate::body::object_reader::ObjectReader;
use crate::body::request_body::{BodySource, RequestBody, signed_hash};
use crate::limits::budget::BudgetGrant;
use crate::limits::shared_md5::BodyMd5;
use crate::protocol::checksum::{DeclaredDigests, check_checksum};
use crate::protocol::error::S3Error;

/// Minimum size in bytes of a body whose quota is checked before it is read. For a smaller one the
/// additional call to OM takes as long as sending the body, and the commit checks the quota anyway.
const QUOTA_CHECK_BYTES_MIN: u64 = 1 << 20;
/// Maximum size in bytes of a body that is digested and written in one step. Its MD5 takes 0.1 ms.
const SMALL_BODY_BYTES: u64 = 64 << 10;
/// Number of bytes of a body whose MD5 a thread computes at once. This is enough to make the cost
/// of the hand-over small.
const MD5_BATCH_BYTES: usize = 256 << 10;
/// The size of a batch when memory is scarce.
const LOW_MEMORY_BATCH_BYTES: usize = CHUNK_BYTES;
/// A piece of a body with fewer bytes than this is copied before it waits for its MD5. It is a
/// slice that keeps a whole buffer of the connection in memory, and a client can fill the rest of
/// that buffer with padding.
const KEPT_SLICE_BYTES_MIN: usize = 32 << 10;
/// How long an upload waits for busy disks before it gets SlowDown. Most clients wait 30 seconds or
/// more for an answer.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(25);
/// How much longer it may wait for memory.
const MEMORY_GRACE: Duration = Duration::from_secs(5);

/// A body that was stored.
pub(crate) struct StoredBody {
    /// Its durable blocks. They are released if this is dropped.
    pub(crate) blocks: WrittenBlocks,
    /// Its size in bytes.
    pub(crate) size: u64,
    /// MD5.
    pub(crate) md5: [u8; 16],
    /// CRC64NVME, and the checksum of `algorithm`.
    pub(crate) checksums: Vec<Checksum>,
    /// The algorithm that the request or its upload named.
    pub(crate) algorithm: Option<ChecksumAlgorithm>,
}

/// Refuses a request without a length, or with one above the limit, before its body is read.
pub(crate) fn check_length(context: &RequestContext) -> Result<(), S3Error> {
    let headers = context.headers();
    let is_chunked = headers.contains_key("transfer-encoding");
    let length = context.header("content-length").map(|text| text.trim().parse::<u64>());
    match length {
        None if context.user().is_ok_and(|user| user.verified.has_lost_empty_length()) => Ok(()),
        None if !is_chunked => Err(S3Error::missing_content_length()),
        Some(Ok(length)) if length > body_limit(context) => {
            Err(S3Error::entity_too_large(length, PUT_BYTES_MAX))
        }
        Some(Err(_)) => {
            Err(S3Error::bad_request("InvalidRequest", "The Content-Length is not a number."))
        }
        Some(Ok(_)) | None => Ok(()),
    }
}

/// Returns the maximum size of a body as it is sent. Chunk framing adds much less than a sixteenth.
fn body_limit(context: &RequestContext) -> u64 {
    if context.caller.payload().is_chunked() {
        PUT_BYTES_MAX + PUT_BYTES_MAX / 16
    } else {
        PUT_BYTES_MAX
    }
}

/// The key or part that a body overwrites, if it exists.
#[derive(Clone, Copy)]
pub(crate) enum OverwriteTarget<'a> {
    Key(&'a KeyName),
    /// A part of an upload, by its number.
    Part(WriteId, u32),
}

/// Refuses a long body that would exceed a quota before any of it is read. So a client that waits
/// for `100 Continue` need not send it. The commit checks the quota again.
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
    let session = &context.gateway.session;
    let ask = |bucket: AuthorizedBucket| async move {
        session.call(CheckQuota { bucket: bucket.reference, key: key.cloned(), bytes, part }).await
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
    if let Some(length) = body.length().filter(|length| *length > PUT_BYTES_MAX) {
        return Err(S3Error::entity_too_large(length, PUT_BYTES_MAX));
    }
    if let Some(length) = body.length() {
        check_quota(context, replaced, length).await?;
    }

    let payload = context.caller.payload();
    let plan = DigestPlan {
        sha256: signed_hash(payload).is_some(),
        algorithm: declared.checksum.as_ref().map(|(algorithm, _)| *algorithm).or(upload_algorithm),
    };
    let is_part = matches!(replaced, OverwriteTarget::Part(..));
    let options = StorageOptions { replication, data_key, is_part };
    let (blocks, values) = match body.length() {
        Some(length) if length <= SMALL_BODY_BYTES => {
            store_small(context, &mut body, length as usize, declared, plan, options).await?
        }
        length => stream(context, &mut body, length, declared, plan, options).await?,
    };

    let DigestValues { length: size, md5, checksums, .. } = values;
    context.update_log_fields(|log| log.size = Some(size));
    Ok(StoredBody { blocks, size, md5, checksums, algorithm: plan.algorithm })
}

/// How bytes are stored.
#[derive(Clone, Copy)]
pub(crate) struct StorageOptions<'a> {
    pub(crate) replication: Replication,
    /// The key by which they are encrypted, if they are.
    pub(crate) data_key: Option<&'a DataKey>,
    /// Whether they are a part of an upload.
    pub(crate) is_part: bool,
}

async fn store_small(
    context: &RequestContext,
    body: &mut RequestBody,
    length: usize,
    declared: &DeclaredDigests,
    plan: DigestPlan,
    options: StorageOptions<'_>,
) -> Result<(WrittenBlocks, DigestValues), S3Error> {
    let memory = if options.data_key.is_some() { 2 * length } else { length };
    let _memory = context.gateway.upload_memory.reserve(&context.payer(), memory, memory).await?;
    let data = gather(body, length).await?;

    let mut digests = BodyHasher::new(plan);
    digests.update(&data);
    let values = digests.finish(plan, Md5::digest(&data).into());
    verify_digests(context.caller.payload(), declared, &values, body)?;

    let data = match options.data_key {
        Some(data_key) => {
            let mut encryptor = Encryptor::new(data_key);
            [encryptor.add(&data), encryptor.finish()].concat().into()
        }
        None => data,
    };
    let blocks = context.gateway.writer.write_small(options.replication, data).await?;
    Ok((blocks, values))
}

/// Waits for room on the disks and for memory, and begins to store a body that is streamed.
/// `extra_bytes` is the number of bytes that the caller needs in addition.
async fn begin(
    context: &RequestContext,
    length: Option<u64>,
    extra_bytes: usize,
    options: StorageOptions<'_>,
) -> Result<(BudgetGrant, BodySink), S3Error> {
    let (length, extra_bytes) = match options.data_key {
        // The encryptor has one chunk before and one after encryption.
        Some(_) => (length.map(stored_bytes), extra_bytes + 2 * CHUNK_BYTES),
        None => (length, extra_bytes),
    };

    // An upload that waits for the disks holds no memory.
    let payer = context.payer();
    let mut blocks = context.gateway.writer.begin(options.replication, length);
    let coded_max = if options.is_part { PART_CODED_BLOCKS_MAX } else { PUT_CODED_BLOCKS_MAX };
    blocks.code_blocks(coded_max).await;
    let deadline = Instant::now() + ADMISSION_TIMEOUT;
    timeout_at(deadline, blocks.wait_for_admission(&payer.account()))
        .await
        .map_err(|_| S3Error::slow_down("the disks are busy with other uploads"))?;

    // Beside what the writer has, two batches are in memory for MD5: one is being hashed, and one
    // is waiting.
    let preferred = extra_bytes + 2 * MD5_BATCH_BYTES + body_memory(length);
    let minimum =
        extra_bytes + 2 * LOW_MEMORY_BATCH_BYTES + BODY_MEMORY_MIN.min(body_memory(length));
    let memory = context.gateway.upload_memory.wait_for(&payer, preferred, minimum);
    let memory = timeout_at(deadline + MEMORY_GRACE, memory)
        .await
        .map_err(|_| S3Error::slow_down("the memory for request bodies and answers is used up"))?;
    if !memory.is_preferred {
        blocks.minimize_memory();
    }
    Ok((memory, BodySink { blocks, encryptor: options.data_key.map(Encryptor::new) }))
}

/// Writes bytes as blocks, and encrypts them before if the object is encrypted.
struct BodySink {
    blocks: KeySink,
    encryptor: Option<Encryptor>,
}

impl BodySink {
    async fn push(&mut self, data: Bytes) -> Result<(), Failure> {
        let data = match &mut self.encryptor {
            Some(encryptor) => encryptor.add(&data),
            None => data,
        };
        self.blocks.push(data).await
    }

    async fn finish(mut self) -> Result<WrittenBlocks, Failure> {
        if let Some(encryptor) = self.encryptor {
            self.blocks.push(encryptor.finish()).await?;
        }
        self.blocks.finish().await
    }
}

fn begin_md5(context: &RequestContext, memory: &BudgetGrant) -> BodyMd5 {
    context.gateway.md5.begin(if memory.is_preferred {
        MD5_BATCH_BYTES
    } else {
        LOW_MEMORY_BATCH_BYTES
    })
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
) -> Result<(WrittenBlocks, DigestValues), S3Error> {
    let (memory, mut sink) = begin(context, length, 0, options).await?;
    let mut md5 = begin_md5(context, &memory);
    let mut digests = BodyHasher::new(plan);
    let mut received = 0;
    let mut short_pieces = Vec::new();

    while let Some(data) = sink.blocks.receive(body.next()).await?? {
        received += data.len() as u64;
        if received > PUT_BYTES_MAX {
            return Err(S3Error::entity_too_large(received, PUT_BYTES_MAX));
        }
        digests.update(&data);

        let is_short = data.len() < KEPT_SLICE_BYTES_MIN;
        if is_short {
            short_pieces.extend_from_slice(&data);
        }
        if short_pieces.len() >= KEPT_SLICE_BYTES_MIN || (!is_short && !short_pieces.is_empty()) {
            md5.add(std::mem::take(&mut short_pieces).into()).await?;
        }
        if !is_short {
            md5.add(data.clone()).await?;
        }
        sink.push(data).await?;
    }
    if !short_pieces.is_empty() {
        md5.add(short_pieces.into()).await?;
    }

    let values = digests.finish(plan, md5.finish().await?);
    verify_digests(context.caller.payload(), declared, &values, body)?;
    Ok((sink.finish().await?, values))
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
    // Reserve memory for reading and writing together. Two requests that hold one reservation each
    // could wait for each other.
    let (memory, mut sink) = begin(context, Some(length), READ_AHEAD_BYTES, options).await?;
    bytes.read_ahead(&context.gateway.read_ahead_memory, &context.payer());
    let plan = DigestPlan { sha256: false, algorithm };
    let mut md5 = begin_md5(context, &memory);
    let mut digests = BodyHasher::new(plan);

    while let Some(data) = sink.blocks.receive(bytes.next()).await?? {
        digests.update(&data);
        md5.add(data.clone()).await?;
        sink.push(data).await?;
    }

    let DigestValues { length: size, md5, checksums, .. } =
        digests.finish(plan, md5.finish().await?);
    Ok(StoredBody { blocks: sink.finish().await?, size, md5, checksums, algorithm })
}

/// Compares everything that the request claims about its body with the body, which must have been
/// read to its end.
fn verify_digests(
    payload: &PayloadMode,
    declared: &DeclaredDigests,
    values: &DigestValues,
    body: &RequestBody,
) -> Result<(), S3Error> {
    if let Some(claimed) = &declared.md5 {
        declared.check_md5(claimed, &values.md5)?;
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
