//! Multipart uploads. Each part has its own row, and `CompleteUpload` assembles them into a
//! version.
//!
//! ```text
//!   CreateUpload --> in progress --CompleteUpload--> completed --ExpireUploads--> gone
//!                      |  `--CommitPart: adds a part, or replaces the one with its number
//!                      `--AbortUpload--> gone; the work queue releases the parts
//! ```
//!
//! An upload can have 10,000 parts, and must still complete in one bounded command. A part's blocks
//! therefore get their final owner, the upload's id, as soon as the part is stored, and the
//! completed object keeps that id. Completion thus updates no row per block. It writes only the
//! object's block list and version. Later commands from the work queue (see `state::work`) delete
//! the part rows, and free the blocks of parts that the object does not use.
//!
//! A completed upload keeps its row until the leader expires it, so that a client that retries the
//! completion gets the same reply.
//!
//! Invariant: a completed or aborted upload accepts no parts, so a late part never changes the
//! object. The order of the log decides all races between these commands.

use std::iter::Peekable;
use std::ops::ControlFlow;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use consensus::Priority;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use store::{Rows, StoreError};
use wire::clock::UnixMs;
use wire::ids::{BucketId, WriteId};
use wire::limits::{PART_BYTES_MIN, PART_CHECKSUM_BYTES_MAX, PARTS_MAX};
use wire::names::KeyName;
use wire::object::checksum::{Checksum, ChecksumAlgorithm, ChecksumKind, Etag};
use wire::om::{
    AbortUpload, CommitPart, CompleteUpload, CompletedPart, CreateUpload, KeyCommitted, KeyHead,
    ListParts, PartPage, PartRun, Rejection, UploadCompleted, VersionName, WriteContext,
};

use crate::state::apply::{Apply, DirectCall};
use crate::state::blocks::deletion::{release_blocks, release_layout};
use crate::state::blocks::layout;
use crate::state::blocks::schema::PartLayout;
use crate::state::buckets::metadata_usage::{self, OVERHEAD_BYTES, Purpose, Resource};
use crate::state::buckets::{bucket, upload_usage};
use crate::state::cluster::schema::Work;
use crate::state::cluster::work_queue;
use crate::state::encoding::{decode, encode};
use crate::state::objects::checksum::{PartChecksums, combine, etag_of, value_of};
use crate::state::objects::key::{self, BlockTransfer, BodyBlocks};
use crate::state::objects::lock;
use crate::state::objects::schema::{
    KeyRest, KeyRow, KeyState, PART, PartRow, UPLOAD, UPLOAD_DONE, UPLOAD_ORDER, UploadDoneRow,
    UploadRow, part_row_key, upload_order_row_key, upload_row_key,
};
use crate::state::objects::version::{self, ChangeCause};
use crate::state::{Bucket, RowsExt, StateError, Txn, end_of};

/// Maximum number of completed uploads that one command expires. Each takes four rows.
pub(crate) const UPLOADS_EXPIRED_MAX: usize = 100;
/// Maximum number of block entries in the row of a part. A longer list has `layout` rows to which
/// `CompleteUpload` refers, so that 10,000 parts of any size fit one command.
const PART_BLOCKS_MAX: usize = 8;
/// Maximum number of a key's uploads among which an earlier attempt at a copy is searched.
const ATTEMPTS_SEARCHED_MAX: usize = 64;

/// Returns an upload, in progress or completed.
fn any(
    rows: &impl Rows,
    bucket: BucketId,
    key: &KeyName,
    upload: WriteId,
) -> Result<UploadRow, StateError> {
    let row = rows.row::<UploadRow>(UPLOAD, &upload_row_key(bucket, upload))?;
    Ok(row.filter(|row| row.key == *key).ok_or(Rejection::NoSuchUpload)?)
}

/// Returns an upload in progress.
pub(crate) fn get(
    rows: &impl Rows,
    bucket: BucketId,
    key: &KeyName,
    upload: WriteId,
) -> Result<UploadRow, StateError> {
    let row = any(rows, bucket, key, upload)?;
    if row.completed.is_some() { Err(Rejection::NoSuchUpload.into()) } else { Ok(row) }
}

impl Apply for CreateUpload {
    type Output = WriteId;

    fn context(&self) -> Option<WriteContext> {
        Some(self.context)
    }

    fn apply(self, txn: &mut Txn) -> Result<WriteId, StateError> {
        let bucket = bucket::check(txn, txn.current, &self.bucket)?;
        // Reject early what `CompleteUpload` would reject. That command adds the default retention.
        lock::settings_of_new(&bucket, self.options.settings.clone(), txn.retention_ms)?;
        let upload = self.context.write_id();
        if self.attributes.copy_of().is_some() {
            abort_earlier_attempt(txn, &bucket, &self)?;
        }

        // A bucket at its key quota still allows overwrites, with one upload per object.
        let is_exempt = bucket.quota.count.is_none() || is_sole_overwrite(txn, &bucket, &self.key)?;
        upload_usage::begin(txn, &bucket, upload, is_exempt)?;

        let row = UploadRow {
            key: self.key,
            created_index: txn.index,
            initiated_ms: txn.now_ms,
            owner: self.owner,
            storage_class: self.storage_class,
            replication: self.replication,
            attributes: self.attributes,
            checksum: self.checksum,
            completed: None,
            options: self.options,
        };

        let (resource, sizes) = (Resource::Bucket(bucket.id), [0, stored_bytes(&row)]);
        metadata_usage::resize(txn, &bucket.owner, resource, sizes, Purpose::Ordinary)?;
        txn.put(UPLOAD, &upload_row_key(bucket.id, upload), &row)?;
        let order_key = upload_order_row_key(bucket.id, row.key.as_bytes(), txn.index);
        txn.put_bytes(UPLOAD_ORDER, &order_key, &upload.to_row_key())?;
        Ok(upload)
    }
}

impl DirectCall for CreateUpload {}

/// Aborts the upload that an interrupted attempt at the same copy left behind. Its sender may have
/// crashed, and nothing else can distinguish it from a client's upload.
fn abort_earlier_attempt(
    txn: &mut Txn<'_, '_>,
    bucket: &Bucket,
    new: &CreateUpload,
) -> Result<(), StateError> {
    let [from, to] =
        [0, u64::MAX].map(|index| upload_order_row_key(bucket.id, new.key.as_bytes(), index));
    let mut uploads = Vec::new();
    txn.scan(UPLOAD_ORDER, &from, Some(&to), &mut |_, value| {
        uploads.extend(value.first_chunk().map(|id| WriteId::from_row_key(*id)));
        if uploads.len() < ATTEMPTS_SEARCHED_MAX {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    })?;

    for upload in uploads {
        if let Some(row) = txn.row::<UploadRow>(UPLOAD, &upload_row_key(bucket.id, upload))?
            && row.attributes.copy_of() == new.attributes.copy_of()
            && (&row.owner, &row.options.initiator) == (&new.owner, &new.options.initiator)
        {
            return abort(txn, bucket, upload, &row);
        }
    }
    Ok(())
}

/// Returns what an upload adds to its bucket's metadata usage. Its key is in two rows until it is
/// completed.
fn stored_bytes(row: &UploadRow) -> usize {
    let of_order = if row.completed.is_none() { row.key.as_bytes().len() } else { 0 };
    encode(row).len() + of_order + OVERHEAD_BYTES
}

/// Returns what a part of this size adds to its bucket's metadata usage. The row of a full part is
/// negligible beside its bytes, which the quota counts.
fn part_metadata_bytes(size: u64) -> usize {
    if size < PART_BYTES_MIN { OVERHEAD_BYTES } else { 0 }
}

/// Returns what an upload in progress adds to its bucket's metadata usage, with its parts.
fn metadata_bytes_with_parts(
    txn: &Txn<'_, '_>,
    upload: WriteId,
    row: &UploadRow,
) -> Result<usize, StoreError> {
    let prefix = upload.to_row_key();
    let parts = txn.rows::<PartRow>(PART, &prefix, Some(&end_of(&prefix)), usize::MAX)?;
    Ok(stored_bytes(row)
        + parts.iter().map(|(_, part)| part_metadata_bytes(part.size)).sum::<usize>())
}

/// Whether a new upload would replace an object for which no other upload is in progress.
fn is_sole_overwrite(rows: &impl Rows, bucket: &Bucket, key: &KeyName) -> Result<bool, StoreError> {
    let [from, to] =
        [0, u64::MAX].map(|index| upload_order_row_key(bucket.id, key.as_bytes(), index));
    Ok(version::replaced(rows, bucket, key)?.is_some()
        && rows.seek(UPLOAD_ORDER, &from, Some(&to))?.is_none())
}

/// From now on the part's blocks belong to the upload.
impl Apply for CommitPart {
    type Output = KeyCommitted;

    fn context(&self) -> Option<WriteContext> {
        Some(self.context)
    }

    fn apply(self, txn: &mut Txn) -> Result<KeyCommitted, StateError> {
        let bucket = bucket::check(txn, txn.current, &self.bucket)?;
        if !(1..=PARTS_MAX).contains(&self.part) {
            return Err(
                Rejection::Invalid(format!("part numbers run from 1 to {PARTS_MAX}")).into()
            );
        }

        let upload = get(txn, bucket.id, &self.key, self.upload)?;
        let (session, staged) = (self.context.session, self.staged);
        let blocks = BodyBlocks { session, owner: self.upload, staged, entries: &self.blocks };
        let size = key::stored_size(self.size, upload.attributes.encryption.as_ref());
        let taken = match blocks.take(txn, size)? {
            BlockTransfer::Pending(taken) => taken,
            BlockTransfer::AlreadyCommitted(reply) => return Ok(reply),
        };

        let row_key = part_row_key(self.upload, self.part);
        let old = txn.row::<PartRow>(PART, &row_key)?;
        let old_size = old.as_ref().map_or(0, |old| old.size);
        upload_usage::replace_part(txn, &bucket, self.upload, old_size, self.size)?;
        let sizes = [
            old.as_ref().map_or(0, |old| part_metadata_bytes(old.size)),
            part_metadata_bytes(self.size),
        ];
        metadata_usage::resize(
            txn,
            &bucket.owner,
            Resource::Bucket(bucket.id),
            sizes,
            Purpose::Ordinary,
        )?;

        let mut layout = blocks.own(txn, taken, &bucket, &self.key)?;
        let is_long = self.blocks.len() > PART_BLOCKS_MAX;
        if layout.is_none() && is_long {
            let write_id = self.context.write_id();
            layout::append(txn, write_id, 0, &self.blocks)?;
            layout = Some(PartLayout { write_id, bytes: size, entries: self.blocks.len() as u64 });
        }

        let row = PartRow {
            size: self.size,
            etag: self.etag,
            modified_ms: txn.now_ms,
            checksums: self.checksums,
            blocks: if layout.is_some() { Vec::new() } else { self.blocks },
            layout,
        };
        txn.put(PART, &row_key, &row)?;
        if let Some(old) = old {
            release_part(txn, self.upload, &old)?;
        }

        Ok(KeyCommitted { version: txn.key_version(&bucket), modified_ms: txn.now_ms })
    }
}

impl DirectCall for CommitPart {}

impl Apply for CompleteUpload {
    type Output = UploadCompleted;

    fn context(&self) -> Option<WriteContext> {
        Some(self.context)
    }

    fn apply(self, txn: &mut Txn) -> Result<UploadCompleted, StateError> {
        let bucket = bucket::check(txn, txn.current, &self.bucket)?;
        let upload = any(txn, bucket.id, &self.key, self.upload)?;
        if let Some(completed) = upload.completed {
            return if is_repeat(&self, &completed) {
                Ok(completed)
            } else {
                Err(Rejection::NoSuchUpload.into())
            };
        }

        let parts = chosen_parts(txn, &self)?;
        check_sizes(&parts)?;
        let sums: Vec<PartChecksums<'_>> = parts
            .iter()
            .map(|(_, row)| PartChecksums {
                size: row.size,
                etag: row.etag,
                checksums: &row.checksums,
            })
            .collect();
        let size = parts.iter().map(|(_, row)| row.size).sum();
        check_expected(&self, size, &sums)?;

        txn.backdate(&bucket, self.modified_ms, Some(&upload.attributes))?;
        let version = txn.key_version(&bucket);
        let checksums = object_checksums(upload.checksum, &sums);
        let wanted =
            upload.checksum.map_or(ChecksumAlgorithm::Crc64Nvme, |(algorithm, _)| algorithm);
        let completed = UploadCompleted {
            version,
            etag: etag_of(sums.iter().map(|part| part.etag)),
            checksum: checksums.iter().find(|checksum| checksum.algorithm == wanted).cloned(),
            size,
            version_name: bucket
                .is_versioning_enabled()
                .then(|| VersionName::Id(version.at(txn.modified_ms))),
        };

        let settings =
            lock::settings_of_new(&bucket, upload.options.settings.clone(), txn.retention_ms)?;
        upload_usage::end(txn, &bucket, self.upload)?;
        version::replace_current(
            txn,
            &bucket,
            &self.key,
            ChangeCause::Complete,
            self.condition.clone(),
            |txn| {
                let items = parts.iter().flat_map(|(_, row)| row.items());
                let data = layout::store(txn, self.upload, items)?;
                Ok(Some(KeyRow {
                    head: KeyHead {
                        size,
                        etag: completed.etag,
                        modified_ms: txn.modified_ms,
                        owner: upload.owner.id.clone(),
                        storage_class: upload.storage_class,
                        checksum: upload.checksum,
                        version: None,
                        arrived_ms: None,
                        renamed_ms: txn.renamed_ms,
                    },
                    rest: KeyRest {
                        version,
                        write_id: self.upload,
                        replication: upload.replication,
                        attributes: upload.attributes.clone(),
                        checksums,
                        parts: part_runs(parts.iter().map(|(_, row)| row.size)),
                        data,
                        part_checksums: part_checksums(upload.checksum, &sums),
                        state: KeyState { settings, ..KeyState::default() },
                    },
                }))
            },
        )?;

        let used = number_runs(parts.iter().map(|(part, _)| *part));
        work_queue::queue(txn, Work::Parts { upload: self.upload, used })?;
        finish(txn, bucket.id, self.upload, upload, completed.clone())?;
        Ok(completed)
    }
}

impl DirectCall for CompleteUpload {}

/// Whether a `CompleteUpload` is a retry of the one that has already completed this multipart
/// upload.
///
/// A retry gets the original reply, even if the object was overwritten or deleted since. If it got
/// `NoSuchUpload`, the client would upload everything again and overwrite newer data. A request
/// with a different list of parts must fail, because that object was never stored.
///
/// The part rows may be deleted by now. So this computes the ETag that the request's parts would
/// give, and compares it with the ETag in the stored reply.
fn is_repeat(command: &CompleteUpload, completed: &UploadCompleted) -> bool {
    let etags: Option<Vec<Etag>> = named_parts(&command.parts).map(|part| part.etag).collect();
    let denies = |known: &Checksum| {
        command.expected.as_ref().is_some_and(|expected| {
            (expected.algorithm, expected.kind) == (known.algorithm, known.kind)
                && expected.value != known.value
        })
    };

    etags.is_some_and(|etags| etag_of(etags.into_iter()) == completed.etag)
        && command.expected_size.is_none_or(|size| size == completed.size)
        && !completed.checksum.as_ref().is_some_and(denies)
}

/// Returns the requested parts without duplicates. A client that uploaded a part twice may list
/// both ETags, and the later entry is used.
fn named_parts(parts: &[CompletedPart]) -> impl Iterator<Item = &CompletedPart> {
    let next = parts.iter().skip(1).map(Some).chain([None]);
    parts
        .iter()
        .zip(next)
        .filter(|(part, next)| next.is_none_or(|next| next.part != part.part))
        .map(|(part, _)| part)
}

/// Marks the upload as completed. It is no longer listed and accepts no parts, but its row stays
/// until it expires, to serve retries.
fn finish(
    txn: &mut Txn<'_, '_>,
    bucket: BucketId,
    upload: WriteId,
    row: UploadRow,
    completed: UploadCompleted,
) -> Result<(), StoreError> {
    txn.delete(UPLOAD_ORDER, &upload_order_row_key(bucket, row.key.as_bytes(), row.created_index))?;
    let old_bytes = metadata_bytes_with_parts(txn, upload, &row)?;
    let row = UploadRow { completed: Some(completed), attributes: Default::default(), ..row };
    metadata_usage::adjust_bucket(txn, bucket, [old_bytes, stored_bytes(&row)])?;
    txn.put(UPLOAD, &upload_row_key(bucket, upload), &row)?;
    let done = UploadDoneRow { bucket, upload, completed_ms: txn.now_ms };
    txn.put(UPLOAD_DONE, &txn.index.to_be_bytes(), &done)
}

/// Returns the rows of the requested parts, in order.
fn chosen_parts(
    rows: &impl Rows,
    command: &CompleteUpload,
) -> Result<Vec<(u32, PartRow)>, StateError> {
    let (Some(first), Some(last)) = (command.parts.first(), command.parts.last()) else {
        return Err(Rejection::Invalid("no part is named".to_owned()).into());
    };
    if !command.parts.is_sorted_by(|a, b| a.part <= b.part) {
        return Err(Rejection::InvalidPartOrder.into());
    }

    let from = part_row_key(command.upload, first.part);
    let to = part_row_key(command.upload, last.part.saturating_add(1));
    let mut wanted = named_parts(&command.parts).peekable();
    let mut chosen = Vec::with_capacity(command.parts.len());
    let mut error = None;
    rows.scan(PART, &from, Some(&to), &mut |row_key, value| {
        match choose(&mut wanted, row_key, value) {
            Ok(None) => {}
            Ok(Some(part)) => chosen.push(part),
            Err(reason) => error = Some(reason),
        }
        if error.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })?;

    if let Some(error) = error {
        return Err(error);
    }
    match wanted.next() {
        Some(missing) => Err(Rejection::InvalidPart { part: missing.part, actual: None }.into()),
        None => Ok(chosen),
    }
}

fn choose<'a>(
    wanted: &mut Peekable<impl Iterator<Item = &'a CompletedPart>>,
    row_key: &[u8],
    value: &[u8],
) -> Result<Option<(u32, PartRow)>, StateError> {
    let part = row_key.last_chunk().map_or(0, |bytes| u32::from_be_bytes(*bytes));
    let Some(named) = wanted.peek() else { return Ok(None) };
    if named.part > part {
        return Ok(None);
    }
    if named.part < part {
        return Err(Rejection::InvalidPart { part: named.part, actual: None }.into());
    }

    let row: PartRow = decode(PART, row_key, value)?;
    if named.etag != Some(row.etag) {
        return Err(Rejection::InvalidPart { part, actual: Some(row.etag) }.into());
    }
    if let Some(checksum) = &named.checksum
        && value_of(&row.checksums, checksum.algorithm) != Some(checksum.value.as_slice())
    {
        return Err(Rejection::InvalidPart { part, actual: Some(row.etag) }.into());
    }

    wanted.next();
    Ok(Some((part, row)))
}

fn check_sizes(parts: &[(u32, PartRow)]) -> Result<(), Rejection> {
    let Some((_, but_last)) = parts.split_last() else { return Ok(()) };
    match but_last.iter().find(|(_, row)| row.size < PART_BYTES_MIN) {
        Some((part, row)) => {
            Err(Rejection::PartTooSmall { part: *part, size: row.size, minimum: PART_BYTES_MIN })
        }
        None => Ok(()),
    }
}

fn check_expected(
    command: &CompleteUpload,
    size: u64,
    sums: &[PartChecksums<'_>],
) -> Result<(), Rejection> {
    if let Some(declared) = command.expected_size.filter(|declared| *declared != size) {
        return Err(Rejection::SizeMismatch { declared, actual: size });
    }

    let Some(expected) = &command.expected else { return Ok(()) };
    let algorithm = expected.algorithm;
    let Some(computed) = combine(algorithm, expected.kind, sums) else {
        let message = format!("the parts have no {} checksums to compare with", algorithm.name());
        return Err(Rejection::Invalid(message));
    };
    if computed.value == expected.value {
        return Ok(());
    }
    Err(Rejection::ChecksumMismatch { algorithm, computed: printed(&computed, sums.len()) })
}

fn printed(checksum: &Checksum, parts: usize) -> String {
    let value = STANDARD.encode(&checksum.value);
    match checksum.kind {
        ChecksumKind::FullObject => value,
        ChecksumKind::Composite => format!("{value}-{parts}"),
    }
}

/// Returns the checksums that the object keeps: the requested one, and CRC64NVME of all bytes if
/// every part has one.
fn object_checksums(
    asked: Option<(ChecksumAlgorithm, ChecksumKind)>,
    sums: &[PartChecksums<'_>],
) -> Vec<Checksum> {
    let always = (ChecksumAlgorithm::Crc64Nvme, ChecksumKind::FullObject);
    let mut checksums: Vec<Checksum> =
        asked.and_then(|(algorithm, kind)| combine(algorithm, kind, sums)).into_iter().collect();
    if asked != Some(always) {
        checksums.extend(combine(always.0, always.1, sums));
    }
    checksums
}

/// Returns the parts' checksums of the requested algorithm, concatenated. Empty if one is missing
/// or they take too much space.
fn part_checksums(
    asked: Option<(ChecksumAlgorithm, ChecksumKind)>,
    sums: &[PartChecksums<'_>],
) -> ByteBuf {
    let values = asked.map(|(algorithm, _)| {
        let values: Option<Vec<&[u8]>> =
            sums.iter().map(|part| value_of(part.checksums, algorithm)).collect();
        values.unwrap_or_default().concat()
    });
    ByteBuf::from(
        values.filter(|values| values.len() <= PART_CHECKSUM_BYTES_MAX).unwrap_or_default(),
    )
}

/// Encodes part sizes as runs of equal sizes.
fn part_runs(sizes: impl Iterator<Item = u64>) -> Vec<PartRun> {
    let mut runs: Vec<PartRun> = Vec::new();
    for size in sizes {
        match runs.last_mut() {
            Some(run) if run.size == size => run.count += 1,
            _ => runs.push(PartRun { count: 1, size }),
        }
    }
    runs
}

/// Encodes ascending numbers as runs of (first, count).
fn number_runs(numbers: impl Iterator<Item = u32>) -> Vec<(u32, u32)> {
    let mut runs: Vec<(u32, u32)> = Vec::new();
    for number in numbers {
        match runs.last_mut() {
            Some((first, count)) if *first + *count == number => *count += 1,
            _ => runs.push((number, 1)),
        }
    }
    runs
}

/// Whether ascending runs of (first, count) contain a number.
pub(crate) fn runs_contain(runs: &[(u32, u32)], number: u32) -> bool {
    let behind = runs.partition_point(|(first, _)| *first <= number);
    behind > 0 && number - runs[behind - 1].0 < runs[behind - 1].1
}

impl Apply for AbortUpload {
    type Output = ();
    const PRIORITY: Priority = Priority::Freeing;

    fn context(&self) -> Option<WriteContext> {
        Some(self.context)
    }

    fn apply(self, txn: &mut Txn) -> Result<(), StateError> {
        let bucket = bucket::check(txn, txn.current, &self.bucket)?;
        let row = get(txn, bucket.id, &self.key, self.upload)?;
        abort(txn, &bucket, self.upload, &row)
    }
}

impl DirectCall for AbortUpload {}

/// Aborts an upload in progress, and subtracts it from the usage counters.
pub(super) fn abort(
    txn: &mut Txn<'_, '_>,
    bucket: &Bucket,
    upload: WriteId,
    row: &UploadRow,
) -> Result<(), StateError> {
    upload_usage::end(txn, bucket, upload)?;
    let bytes = metadata_bytes_with_parts(txn, upload, row)?;
    metadata_usage::adjust_bucket(txn, bucket.id, [bytes, 0])?;
    Ok(drop_upload(txn, bucket.id, upload, row)?)
}

/// Deletes an upload's rows and queues its parts for deletion. Writes three rows.
pub(crate) fn drop_upload(
    txn: &mut Txn<'_, '_>,
    bucket: BucketId,
    upload: WriteId,
    row: &UploadRow,
) -> Result<(), StoreError> {
    txn.delete(UPLOAD, &upload_row_key(bucket, upload))?;
    if row.completed.is_some() {
        // `CompleteUpload` has already queued its parts for deletion.
        return Ok(());
    }
    txn.delete(UPLOAD_ORDER, &upload_order_row_key(bucket, row.key.as_bytes(), row.created_index))?;
    work_queue::queue(txn, Work::Parts { upload, used: Vec::new() })
}

/// Deletes the rows of uploads that were completed before a cutoff.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ExpireUploads {
    /// Row keys in `upload_done`.
    pub(crate) rows: Vec<ByteBuf>,
    /// Only uploads that were completed before this time.
    pub(crate) completed_before_ms: UnixMs,
}

/// Returns how many uploads it expired.
impl Apply for ExpireUploads {
    type Output = u32;
    const PRIORITY: Priority = Priority::Freeing;

    fn apply(self, txn: &mut Txn) -> Result<u32, StateError> {
        let mut expired = 0;
        for row_key in self.rows.iter().take(UPLOADS_EXPIRED_MAX) {
            let done = txn.row::<UploadDoneRow>(UPLOAD_DONE, row_key)?;
            let Some(done) = done.filter(|done| done.completed_ms < self.completed_before_ms)
            else {
                continue;
            };

            let upload_key = upload_row_key(done.bucket, done.upload);
            if let Some(row) = txn.row::<UploadRow>(UPLOAD, &upload_key)? {
                metadata_usage::adjust_bucket(txn, done.bucket, [stored_bytes(&row), 0])?;
            }
            txn.delete(UPLOAD, &upload_key)?;
            txn.delete(UPLOAD_DONE, row_key)?;
            expired += 1;
        }
        Ok(expired)
    }
}

pub(crate) fn list_parts(
    rows: &impl Rows,
    bucket: BucketId,
    request: &ListParts,
) -> Result<PartPage, StateError> {
    let upload = get(rows, bucket, &request.key, request.upload)?;
    let from = part_row_key(request.upload, request.after.saturating_add(1));
    let end = end_of(&request.upload.to_row_key());
    let max = request.max as usize;
    let found = rows.rows::<PartRow>(PART, &from, Some(&end), max.saturating_add(1))?;

    let is_truncated = max > 0 && found.len() > max;
    let parts = found.into_iter().take(max).map(|(row_key, row)| {
        row.info(row_key.last_chunk().map_or(0, |bytes| u32::from_be_bytes(*bytes)))
    });
    Ok(PartPage { parts: parts.collect(), upload: upload.info(request.upload), is_truncated })
}

/// Releases the blocks of a part that no object uses.
pub(crate) fn release_part(
    txn: &mut Txn<'_, '_>,
    upload: WriteId,
    part: &PartRow,
) -> Result<(), StoreError> {
    match part.layout {
        Some(layout) => release_layout(txn, layout.write_id),
        None => release_blocks(txn, upload, &part.blocks),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_hold_what_went_in() {
        let runs = number_runs([1, 2, 3, 7, 9, 10].into_iter());
        assert_eq!(runs, [(1, 3), (7, 1), (9, 2)]);
        let held: Vec<u32> = (0..12).filter(|number| runs_contain(&runs, *number)).collect();
        assert_eq!(held, [1, 2, 3, 7, 9, 10]);
        assert!(!runs_contain(&[], 1));
    }

    #[test]
    fn equal_parts_are_one_run() {
        let runs = part_runs(std::iter::repeat_n(8, 9_999).chain([3]));
        assert_eq!(runs, [PartRun { count: 9_999, size: 8 }, PartRun { count: 1, size: 3 }]);
    }
}
