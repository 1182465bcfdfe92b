//! Copies one object version from a [`Source`] to an S3 server, with its metadata, tags, encryption
//! settings, object lock and modification time. If the target is Ferrozone, the storage class and
//! the checksum are preserved too.
//!
//! The data is streamed, so memory use does not depend on the object's size. A multipart object is
//! uploaded with the same part boundaries, so that the copy gets the same ETag, which proves that
//! the content is equal.
//!
//! Invariants:
//! * Writes are conditional (`If-Match` or `If-None-Match`) on the target object that the caller
//!   last saw. So a retry, or a delayed request from an interrupted `mirror` command, creates no
//!   duplicate version.
//! * Encryption and object lock are set by the same request that creates the copy. A target that
//!   cannot apply them rejects it, so a copy is never stored unencrypted or unlocked by accident.
//! * The last bytes of a body are sent only after the source has ended it without an error. A
//!   server stores an object as soon as it has the announced length, so a later error, such as a
//!   failed checksum, could not stop it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fmt, io};

use anyhow::{Context, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use http::header::{
    CACHE_CONTROL, CONTENT_DISPOSITION, CONTENT_ENCODING, CONTENT_LANGUAGE, CONTENT_TYPE, ETAG,
    EXPIRES, IF_MATCH, IF_NONE_MATCH,
};
use http::{HeaderMap, HeaderName, HeaderValue};
use parking_lot::Mutex;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use s3_client::{Error, Payload, S3Client, UploadedPart, VersionEntry, etag_of_parts};
use wire::om::{COPY_HEADER, REPLICA_HEADER, StorageClass, encryption_key_name};

use crate::Location;
use crate::bandwidth::Transfer;
use crate::listing::{id_of, time_of};
use crate::lock::VersionLock;
use crate::origin::{ORIGIN, SOURCE_ETAG, SOURCE_ID, SOURCE_LOCATION, SOURCE_TIME, SourceBucket};
use crate::source::{Source, SourceObject};
use crate::uploads::AbandonedUploads;

/// Objects up to this length in bytes are held in memory, so that a request can be sent again.
const SHORT_BYTES: u64 = 1 << 20;
/// Maximum number of parts of one object that are copied concurrently.
const CONCURRENT_PARTS_MAX: usize = 4;
/// Maximum length of an object's own metadata in S3, in bytes.
const METADATA_BYTES_MAX: usize = 2048;
const METADATA: &str = "x-amz-meta-";
/// The header of [`wire::om::REPLICA_METADATA`].
pub(crate) const REPLICA_OF: &str = "x-amz-meta-ferrozone-replica-of";
/// The header that selects the method of server-side encryption.
pub const ENCRYPTION: &str = "x-amz-server-side-encryption";
/// The header that names the key of SSE-KMS.
pub const KMS_KEY: &str = "x-amz-server-side-encryption-aws-kms-key-id";
const BUCKET_KEY: &str = "x-amz-server-side-encryption-bucket-key-enabled";
/// The header that names a storage class.
pub const STORAGE_CLASS: &str = "x-amz-storage-class";
/// The header that says whether a checksum is of the content, or of the checksums of its parts.
pub const CHECKSUM_TYPE: &str = "x-amz-checksum-type";
/// The header of a part with the number of parts of its object.
pub const PARTS_COUNT: &str = "x-amz-mp-parts-count";
/// The header of an object that has tags.
pub const TAG_COUNT: &str = "x-amz-tagging-count";
const TRUE: HeaderValue = HeaderValue::from_static("true");
/// The header by which Ferrozone lets a copy keep its time. Other servers ignore it.
const LAST_MODIFIED: &str = "x-amz-ferrozone-last-modified";
/// Accompanies [`LAST_MODIFIED`] with the time of the version's rename.
const RENAMED: &str = "x-amz-ferrozone-renamed";

/// The system metadata that a client can set on an object, and that a copy must preserve.
pub const SYSTEM_METADATA: [HeaderName; 7] = [
    CACHE_CONTROL,
    CONTENT_DISPOSITION,
    CONTENT_ENCODING,
    CONTENT_LANGUAGE,
    CONTENT_TYPE,
    EXPIRES,
    HeaderName::from_static("x-amz-website-redirect-location"),
];
/// Checksums of a whole object. The target compares one with what arrives, and keeps it.
const CHECKSUMS: [&str; 5] = [
    "x-amz-checksum-crc64nvme",
    "x-amz-checksum-crc32c",
    "x-amz-checksum-crc32",
    "x-amz-checksum-sha256",
    "x-amz-checksum-sha1",
];

/// Why a version without a retention is not copied.
pub const WOULD_BE_LOCKED: &str = "the target's default retention in compliance mode would lock objects that are unlocked in \
     the source: remove that default until the last run";

/// The error of a multipart copy whose parts do not have the source's ETag.
#[derive(Debug)]
struct PartsMismatch;

impl fmt::Display for PartsMismatch {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .write_str("the received parts do not match those that the source stored: try again")
    }
}

impl std::error::Error for PartsMismatch {}

/// Returns whether a copy failed because the data did not match the source's ETag or checksum.
pub fn is_digest_mismatch(error: &anyhow::Error) -> bool {
    let response = error.downcast_ref().and_then(Error::s3);
    error.is::<PartsMismatch>() || response.is_some_and(|response| response.code == "BadDigest")
}

/// How a copy records its source.
pub enum CopyProvenance<'a> {
    /// By the metadata of `mirror`.
    Mirrored(&'a SourceBucket),
    /// By these headers of a replica. They take the place of others with the same names.
    Replica(HeaderMap),
}

/// Copies versions from a bucket to another one.
pub struct VersionCopier<'a> {
    /// What has the versions.
    pub source: &'a dyn Source,
    /// Their bucket.
    pub bucket: &'a str,
    /// The server that gets the copies.
    pub target: &'a S3Client,
    /// Whether copies get the locks of their sources.
    pub copies_locks: bool,
    /// Whether the target retains a copy in compliance mode unless that has its own retention.
    pub locks_for_good: bool,
    /// Whether copies keep their sources' modification times. Cleared if the target rejects that.
    pub copies_times: &'a AtomicBool,
    /// Whether the target is a Ferrozone. Other servers may reject the kinds of checksums it has.
    pub is_to_ferrozone: bool,
    /// Whether copies get the storage classes of their sources, as far as Ferrozone has these.
    pub copies_classes: bool,
    /// How copies record their source.
    pub provenance: CopyProvenance<'a>,
    /// Collects the multipart uploads of interrupted copies, to be aborted later.
    pub abandoned: &'a AbandonedUploads,
    /// Applies the bandwidth limit and tracks progress.
    pub transfer: Arc<Transfer>,
}

impl VersionCopier<'_> {
    /// Returns whether the copy of an object with these headers would get a retention that its
    /// source lacks and that cannot be removed.
    pub fn would_lock(&self, headers: &HeaderMap) -> bool {
        self.locks_for_good && !VersionLock::of_headers(headers).is_retained()
    }

    /// Returns whether copies keep this storage class.
    pub fn keeps_class(&self, name: &str) -> bool {
        self.copies_classes && StorageClass::from_name(name).is_some()
    }

    /// Adds a version or a delete marker to a key whose current object has the ETag `current`.
    /// Returns the new one.
    pub async fn add(
        &self,
        version: &VersionEntry,
        to: Location<'_>,
        current: Option<&str>,
    ) -> anyhow::Result<Option<String>> {
        let refuses_time = |error: &Error| {
            error.s3().is_some_and(|error| {
                error.code == "AccessDenied" && error.message.contains(LAST_MODIFIED)
            })
        };
        match self.add_once(version, to, current, self.copies_times.load(Ordering::Relaxed)).await {
            Err(error) if error.downcast_ref().is_some_and(refuses_time) => {
                self.copies_times.store(false, Ordering::Relaxed);
                self.add_once(version, to, current, false).await
            }
            added => added,
        }
    }

    async fn add_once(
        &self,
        version: &VersionEntry,
        to: Location<'_>,
        current: Option<&str>,
        copies_time: bool,
    ) -> anyhow::Result<Option<String>> {
        // These headers go with the request that makes the version visible.
        let mut condition = HeaderMap::new();
        condition.insert(COPY_HEADER, TRUE);
        if let CopyProvenance::Replica(_) = self.provenance {
            condition.insert(REPLICA_HEADER, TRUE);
        }
        if let Some(time) = time_of(version).filter(|time| time.as_second() >= 0)
            && copies_time
        {
            condition.insert(LAST_MODIFIED, HeaderValue::from_str(&time.to_string())?);
            if let Some(renamed) = &version.renamed {
                condition.insert(RENAMED, HeaderValue::from_str(renamed)?);
            }
        }
        match current {
            Some(etag) => condition.insert(IF_MATCH, HeaderValue::from_str(etag)?),
            None if version.is_delete_marker => None,
            None => condition.insert(IF_NONE_MATCH, HeaderValue::from_static("*")),
        };

        if version.is_delete_marker {
            self.target.delete_object_with(to.bucket, to.key, condition).await?;
            return Ok(None);
        }

        // The ETag of a multipart object ends with a hyphen and the number of parts.
        let parts = version
            .etag
            .trim_matches('"')
            .split_once('-')
            .and_then(|(_, parts)| parts.parse().ok());
        let whole = async |object: SourceObject| {
            let headers = self.headers(version, &object.headers).await?;
            self.add_whole(version, object, to, headers, condition.clone()).await
        };
        let Some(parts): Option<u16> = parts else {
            return whole(self.read(version, None).await?).await.map(Some);
        };

        let in_parts = async {
            let first = self.read(version, Some(1)).await?;
            // Some servers cannot return single parts, and send the whole object.
            let count = first.headers.get(PARTS_COUNT);
            if count.is_none_or(|count| *count != *parts.to_string()) {
                return whole(first).await;
            }
            let headers = self.headers(version, &first.headers).await?;
            self.add_parts(version, parts, first, to, headers, condition.clone()).await
        };

        // MinIO cannot return the parts of an object whose part numbers have gaps.
        let lacks_part = |error: &Error| error.s3().is_some_and(|e| e.code == "InvalidPartNumber");
        match in_parts.await {
            Err(error) if error.downcast_ref().is_some_and(lacks_part) => {
                whole(self.read(version, None).await?).await.map(Some)
            }
            added => added.map(Some),
        }
    }

    /// Starts to read a version, or a part of it. Fails if a client has replaced it.
    async fn read(
        &self,
        version: &VersionEntry,
        part: Option<u16>,
    ) -> anyhow::Result<SourceObject> {
        let object = self.source.read(self.bucket, version, part).await?;
        let etag = object.headers.get(ETAG).and_then(|etag| etag.to_str().ok());
        let is_listed = |etag: &str| etag.trim_matches('"') == version.etag.trim_matches('"');
        ensure!(
            id_of(version) != "null" || etag.is_none_or(is_listed),
            "it has changed since it was listed, and the next run will copy it"
        );
        Ok(object)
    }

    async fn add_whole(
        &self,
        version: &VersionEntry,
        object: SourceObject,
        to: Location<'_>,
        mut headers: HeaderMap,
        condition: HeaderMap,
    ) -> anyhow::Result<String> {
        let length = object.length();
        ensure!(
            length == Some(version.size_bytes),
            "the length that the source sent differs from its listing"
        );

        // Send a checksum of the whole object if there is one, so that the target verifies it.
        let found = &object.headers;
        let is_composite = found.get(CHECKSUM_TYPE).is_some_and(|kind| kind == "COMPOSITE");
        let checksum =
            CHECKSUMS.into_iter().find_map(|name| Some((name, found.get(name)?.clone())));
        let md5 = hex::decode(version.etag.trim_matches('"')).ok().filter(|md5| md5.len() == 16);
        if let Some((name, value)) =
            checksum.filter(|(_, value)| !is_composite && !value.as_bytes().contains(&b'-'))
        {
            headers.insert(name, value);
        } else if let Some(md5) = md5.filter(|_| !is_encrypted(found)) {
            headers.insert("content-md5", HeaderValue::from_str(&STANDARD.encode(md5))?);
        }

        headers.extend(condition);
        let (payload, failure) = self.payload(object).await?;
        let stored = self.target.put_object_with(to.bucket, to.key, payload, headers).await;
        let stored = stored.map_err(|error| failure.or(error))?;
        stored.etag().map(str::to_owned).context("the target stored an object without an ETag")
    }

    /// Copies an object in the parts in which it was sent, so that it gets the same ETag.
    async fn add_parts(
        &self,
        version: &VersionEntry,
        parts: u16,
        first: SourceObject,
        to: Location<'_>,
        mut headers: HeaderMap,
        mut condition: HeaderMap,
    ) -> anyhow::Result<String> {
        let (bucket, key) = (to.bucket, to.key);
        let is_encrypted = is_encrypted(&first.headers);
        self.add_checksum_of_parts(version, &first.headers, &mut headers, &mut condition).await?;

        // An upload that is there already may be another client's, with other metadata.
        let id = self.target.create_multipart_upload(bucket, key, headers).await?;
        let upload = self.abandoned.watch(to, &id);

        let mut first = Some(first);
        let parts: Vec<_> = (1..=parts)
            .map(|number| self.add_part(version, number, first.take(), to, &id))
            .collect();
        let sent = stream::iter(parts);
        let sent: anyhow::Result<Vec<UploadedPart>> =
            sent.buffered(CONCURRENT_PARTS_MAX).try_collect().await;

        let is_other = |sent: &Vec<UploadedPart>| {
            etag_of_parts(sent).is_some_and(|etag| etag != version.etag.trim_matches('"'))
        };
        let completed = async {
            let sent = sent?;
            ensure!(is_encrypted || !is_other(&sent), PartsMismatch);
            let target = self.target;
            Ok(target.complete_multipart_upload_with(bucket, key, &id, &sent, condition).await?)
        };

        let completed: anyhow::Result<String> = completed.await;
        if completed.is_ok() || self.target.abort_multipart_upload(bucket, key, &id).await.is_ok() {
            upload.finish();
        }
        completed
    }

    /// If the target is a Ferrozone, adds the headers that give an upload the checksum of its
    /// source: to `create` its kind, and to `complete` its value, which the target verifies.
    async fn add_checksum_of_parts(
        &self,
        version: &VersionEntry,
        of_part: &HeaderMap,
        create: &mut HeaderMap,
        complete: &mut HeaderMap,
    ) -> anyhow::Result<()> {
        if !self.is_to_ferrozone {
            return Ok(());
        }
        let found = self.source.multipart_checksum(self.bucket, version, of_part).await?;
        let checksum = CHECKSUMS.into_iter().find_map(|name| Some((name, found.get(name)?)));
        let (Some((name, value)), Some(kind)) = (checksum, found.get(CHECKSUM_TYPE)) else {
            return Ok(());
        };

        // Every object has the first of the checksums. Its parts show it only if it was asked for.
        complete.insert(name, value.clone());
        if name != CHECKSUMS[0] || of_part.contains_key(name) {
            let algorithm = name.trim_start_matches("x-amz-checksum-").to_ascii_uppercase();
            create.insert("x-amz-checksum-algorithm", algorithm.try_into()?);
            create.insert(CHECKSUM_TYPE, kind.clone());
        }
        Ok(())
    }

    /// Copies one part. `read` is its content if that was asked for already.
    async fn add_part(
        &self,
        version: &VersionEntry,
        number: u16,
        read: Option<SourceObject>,
        to: Location<'_>,
        upload: &str,
    ) -> anyhow::Result<UploadedPart> {
        let part = match read {
            Some(part) => part,
            None => self.read(version, Some(number)).await?,
        };
        let (payload, failure) = self.payload(part).await?;
        let headers = HeaderMap::from_iter([(HeaderName::from_static(COPY_HEADER), TRUE)]);
        let sent =
            self.target.upload_part_with(to.bucket, to.key, upload, number, payload, headers);
        sent.await.map_err(|error| failure.or(error))
    }

    /// Returns the body of an object as that of a request.
    async fn payload(&self, object: SourceObject) -> anyhow::Result<(Payload, ReadFailure)> {
        let length = object.length().context("the source did not send the object's length")?;
        let mut body = CheckedBody { chunks: object.body, left: length };
        let failure = ReadFailure::default();

        if length <= SHORT_BYTES {
            let mut chunks = Vec::new();
            while let Some(chunk) = body.next().await? {
                chunks.push(chunk);
            }
            self.transfer.pass(length as usize).await;
            return Ok((Payload::chunks(chunks), failure));
        }

        let state = (body, self.transfer.clone(), failure.clone());
        let chunks = stream::try_unfold(state, |(mut body, transfer, failure)| async {
            let Some(chunk) = body.next().await.map_err(|error| failure.record(error))? else {
                return Ok(None);
            };
            transfer.pass(chunk.len()).await;
            Ok(Some((chunk, (body, transfer, failure))))
        });
        Ok((Payload::stream(length, chunks), failure))
    }

    /// Returns the headers that describe the copy: those of the object, its encryption, lock and
    /// tags, and where it is from.
    async fn headers(
        &self,
        version: &VersionEntry,
        found: &HeaderMap,
    ) -> anyhow::Result<HeaderMap> {
        ensure!(!self.would_lock(found), WOULD_BE_LOCKED);

        let mut headers: HeaderMap = found
            .iter()
            .filter(|(name, _)| is_kept(name))
            .map(|(name, value)| (name.clone(), value.clone()))
            .collect();
        headers.insert(COPY_HEADER, TRUE);
        if let Some(class) = found.get(STORAGE_CLASS)
            && class.to_str().is_ok_and(|name| self.keeps_class(name))
        {
            headers.insert(STORAGE_CLASS, class.clone());
        }

        if self.copies_locks {
            VersionLock::of_headers(found).add_headers(&mut headers)?;
        }
        if let Some(method) = found.get(ENCRYPTION) {
            headers.insert(ENCRYPTION, method.clone());
        }
        if let Some(key) = found.get(KMS_KEY) {
            headers.insert(KMS_KEY, HeaderValue::from_str(encryption_key_name(key.to_str()?))?);
        }
        if let Some(value) = found.get(BUCKET_KEY).filter(|_| self.is_to_ferrozone) {
            headers.insert(BUCKET_KEY, value.clone());
        }

        if found.contains_key(TAG_COUNT) {
            let encoded = |text: &str| utf8_percent_encode(text, NON_ALPHANUMERIC).to_string();
            let tags = self.source.tags(self.bucket, version).await?;
            let tags: Vec<_> = tags
                .iter()
                .map(|(name, value)| format!("{}={}", encoded(name), encoded(value)))
                .collect();
            headers.insert("x-amz-tagging", HeaderValue::from_str(&tags.join("&"))?);
        }

        match &self.provenance {
            CopyProvenance::Mirrored(source) => Self::add_origin(source, version, &mut headers)?,
            CopyProvenance::Replica(own) => headers.extend(own.clone()),
        }
        Ok(headers)
    }

    /// Adds the metadata by which `mirror` knows its copies.
    fn add_origin(
        source: &SourceBucket,
        version: &VersionEntry,
        headers: &mut HeaderMap,
    ) -> anyhow::Result<()> {
        headers.insert(SOURCE_ID, HeaderValue::from_str(id_of(version))?);
        headers.insert(SOURCE_ETAG, HeaderValue::from_str(&version.etag)?);
        headers.insert(SOURCE_TIME, HeaderValue::from_str(&version.last_modified)?);
        headers.insert(SOURCE_LOCATION, source.location_of(&version.key).try_into()?);

        // Omit the origin if the metadata would exceed S3's limit with it.
        let length =
            |(name, value): (&HeaderName, &HeaderValue)| match name.as_str().strip_prefix(METADATA)
            {
                Some(name) => name.len() + value.len(),
                None => 0,
            };
        if headers.iter().map(length).sum::<usize>() > METADATA_BYTES_MAX {
            for name in ORIGIN {
                headers.remove(name);
            }
        }

        Ok(())
    }
}

/// A body that yields exactly its announced length, and its last chunk only after a clean end.
struct CheckedBody {
    chunks: BoxStream<'static, anyhow::Result<Bytes>>,
    /// The number of bytes that are still to come.
    left: u64,
}

impl CheckedBody {
    async fn next(&mut self) -> anyhow::Result<Option<Bytes>> {
        const TOO_LONG: &str = "the source sent more bytes than it announced";
        let Some(chunk) = self.chunks.try_next().await? else {
            ensure!(self.left == 0, "the source sent fewer bytes than it announced");
            return Ok(None);
        };

        self.left = self.left.checked_sub(chunk.len() as u64).context(TOO_LONG)?;
        if self.left == 0 {
            let mut rest = std::mem::replace(&mut self.chunks, stream::empty().boxed());
            while let Some(extra) = rest.try_next().await? {
                ensure!(extra.is_empty(), TOO_LONG);
            }
        }
        Ok(Some(chunk))
    }
}

/// Keeps the error of a streamed body. The request that sends the body would report only a broken
/// connection to the target.
#[derive(Clone, Default)]
struct ReadFailure(Arc<Mutex<Option<anyhow::Error>>>);

impl ReadFailure {
    /// Keeps the error, and returns one that aborts the request.
    fn record(&self, error: anyhow::Error) -> io::Error {
        *self.0.lock() = Some(error);
        io::Error::other("the source failed")
    }

    /// Returns the source's error if there was one, and otherwise that of the request.
    fn or(&self, of_request: Error) -> anyhow::Error {
        self.0.lock().take().unwrap_or_else(|| of_request.into())
    }
}

/// Returns whether a copy gets this header of its source unchanged.
pub fn is_kept(name: &HeaderName) -> bool {
    SYSTEM_METADATA.contains(name) || (name.as_str().starts_with(METADATA) && name != REPLICA_OF)
}

/// Returns whether the ETag depends on a key, and so says nothing about the content.
fn is_encrypted(headers: &HeaderMap) -> bool {
    let is_kms = |value: &HeaderValue| value.as_bytes().starts_with(b"aws:kms");
    headers.get(ENCRYPTION).is_some_and(is_kms)
        || headers.contains_key("x-amz-server-side-encryption-customer-algorithm")
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    /// Returns what a body of 4 bytes yields, and whether it ends well. `!` is an error.
    fn yielded(chunks: &[&'static str]) -> (String, bool) {
        let chunks = Vec::from_iter(chunks.iter().map(|chunk| match *chunk {
            "!" => Err(anyhow::anyhow!("corrupt")),
            text => Ok(Bytes::from(text)),
        }));
        let mut body = CheckedBody { chunks: stream::iter(chunks).boxed(), left: 4 };
        let mut text = String::new();
        loop {
            match body.next().now_or_never().unwrap() {
                Ok(Some(chunk)) => text += str::from_utf8(&chunk).unwrap(),
                end => return (text, end.is_ok()),
            }
        }
    }

    #[test]
    fn a_body_is_completed_only_after_its_clean_end() {
        assert_eq!(yielded(&["ab", "cd", ""]), ("abcd".to_owned(), true));
        for chunks in [&["ab", "cd", "!"][..], &["ab", "cd", "e"], &["ab", "cde"], &["ab"]] {
            assert_eq!(yielded(chunks), ("ab".to_owned(), false), "{chunks:?}");
        }
    }
}
