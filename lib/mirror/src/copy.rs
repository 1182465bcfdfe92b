//! Copies one object version from a [`Source`] to an S3 server, with its metadata, tags, encryption
//! settings, object lock and modification time. If the target is Ferrozone, the storage class and
//! the checksum are preserved too.
//!
//! The data is streamed, so memory use does not depend on the object's size. `content` sends it, and
//! `parts` copies what needs a multipart upload.
//!
//! Invariants:
//! * Writes are conditional (`If-Match` or `If-None-Match`) on the target object that the caller
//!   last saw. So a retry, or a delayed request from an interrupted `mirror` command, creates no
//!   duplicate version.
//! * Encryption and object lock are set by the same request that creates the copy. A target that
//!   cannot apply them rejects it, so a copy is never stored unencrypted or unlocked by accident.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, ensure};
use http::header::{
    CACHE_CONTROL, CONTENT_DISPOSITION, CONTENT_ENCODING, CONTENT_LANGUAGE, CONTENT_LENGTH,
    CONTENT_TYPE, ETAG, EXPIRES, IF_MATCH, IF_NONE_MATCH,
};
use http::{HeaderMap, HeaderName, HeaderValue};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use s3_client::{CONTENT_MD5, Error, S3Client, VersionEntry, md5_header};
use wire::limits::{PUT_BYTES_MAX, USER_METADATA_BYTES_MAX};
use wire::om::{COPY_HEADER, REPLICA_HEADER, StorageClass, encryption_key_name};

use crate::Location;
use crate::bandwidth::Transfer;
use crate::content::Content;
use crate::listing::{id_of, time_of};
use crate::lock::VersionLock;
use crate::origin::{ORIGIN, SOURCE_ETAG, SOURCE_ID, SOURCE_LOCATION, SOURCE_TIME, SourceBucket};
use crate::source::{Source, SourceObject};
use crate::unmarked::Crowded;
use crate::uploads::AbandonedUploads;

pub(crate) const METADATA: &str = "x-amz-meta-";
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
pub(crate) const TRUE: HeaderValue = HeaderValue::from_static("true");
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
pub(crate) const CHECKSUMS: [&str; 5] = [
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
pub(crate) struct PartsMismatch;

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
    /// Whether the target is known to accept a PUT above 5 GiB, as the drop-in mode does.
    pub has_large_puts: bool,
    /// Whether copies get the storage classes of their sources, as far as Ferrozone has these.
    pub copies_classes: bool,
    /// How copies record their source.
    pub provenance: CopyProvenance<'a>,
    /// Collects the multipart uploads of interrupted copies, to be aborted later.
    pub abandoned: &'a AbandonedUploads,
    /// Applies the bandwidth limit and tracks progress.
    pub transfer: Arc<Transfer>,
}

/// How one attempt makes a copy. It changes if the target rejects that.
#[derive(Clone, Copy)]
struct CopyForm {
    copies_time: bool,
    /// Whether the copy has our metadata about its source.
    has_origin: bool,
    /// Whether a multipart object is read part by part.
    keeps_parts: bool,
    /// Whether it may be sent in one request.
    fits_put: bool,
}

/// A copy that is about to be written.
pub(crate) struct CopyRequest<'a> {
    pub(crate) version: &'a VersionEntry,
    pub(crate) to: Location<'a>,
    /// The headers that describe the copy.
    pub(crate) headers: HeaderMap,
    /// The headers of the request that makes it visible.
    pub(crate) condition: HeaderMap,
}

/// Returns whether the response for a part has that part's ETag, as Ceph's does, and not the object's.
pub(crate) fn has_part_etag(headers: &HeaderMap) -> bool {
    headers.get(ETAG).is_some_and(|etag| !etag.as_bytes().contains(&b'-'))
}

/// Fails if a response is about an object that has replaced this version.
pub(crate) fn require_listed(version: &VersionEntry, headers: &HeaderMap) -> anyhow::Result<()> {
    let etag = headers.get(ETAG).and_then(|etag| etag.to_str().ok());
    let is_listed =
        etag.is_none_or(|etag| etag.trim_matches('"') == version.etag.trim_matches('"'));
    ensure!(
        id_of(version) != "null" || is_listed,
        "it has changed since it was listed, and the next run will copy it"
    );
    Ok(())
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
        let mut form = CopyForm {
            copies_time: self.copies_times.load(Ordering::Relaxed),
            has_origin: true,
            keeps_parts: true,
            fits_put: self.has_large_puts || version.size_bytes <= PUT_BYTES_MAX,
        };
        loop {
            let added = self.add_once(version, to, current, form).await;
            let response =
                added.as_ref().err().and_then(|error| error.downcast_ref::<Error>()?.s3());
            let Some(response) = response else { return added };

            let cause = match response.code.as_str() {
                "AccessDenied" if response.message.contains(LAST_MODIFIED) => {
                    self.copies_times.store(false, Ordering::Relaxed);
                    &mut form.copies_time
                }
                "MetadataTooLarge" => &mut form.has_origin,
                // MinIO cannot return the parts of an object whose part numbers have gaps, and R2
                // accepts only parts of equal length.
                "InvalidPartNumber" | "InvalidPart" | "EntityTooSmall" => &mut form.keeps_parts,
                "EntityTooLarge" => &mut form.fits_put,
                _ => return added,
            };
            if !std::mem::take(cause) {
                return added;
            }
        }
    }

    async fn add_once(
        &self,
        version: &VersionEntry,
        to: Location<'_>,
        current: Option<&str>,
        form: CopyForm,
    ) -> anyhow::Result<Option<String>> {
        let mut condition = HeaderMap::new();
        condition.insert(COPY_HEADER, TRUE);
        if let CopyProvenance::Replica(_) = self.provenance {
            condition.insert(REPLICA_HEADER, TRUE);
        }
        if let Some(time) = time_of(version).filter(|time| time.as_second() >= 0)
            && form.copies_time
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
        let parts = version.etag.trim_matches('"').split_once('-');
        let parts =
            parts.and_then(|(_, parts)| parts.parse::<u16>().ok()).filter(|_| form.keeps_parts);
        let mut object = self.read(version, parts.and(Some(1))).await?;
        if parts.is_some() && has_part_etag(&object.headers) {
            // An open response takes a connection, so it must not wait for another request.
            drop(object);
            let mut head = self.source.head(self.bucket, version).await?;
            require_listed(version, &head)?;
            head.remove(CONTENT_LENGTH);
            head.remove(ETAG);
            object = self.read(version, Some(1)).await?;
            object.headers.extend(head);
        }

        let mut headers = self.headers(version, &object.headers).await?;
        if !form.has_origin {
            let is_mirrored = matches!(self.provenance, CopyProvenance::Mirrored(_));
            ensure!(
                is_mirrored || Crowded::of(&object.headers).is_some(),
                "the target has no room in the metadata to record where the replica is from"
            );
            for name in ORIGIN.into_iter().chain([REPLICA_OF]) {
                headers.remove(name);
            }
        }
        let request = CopyRequest { version, to, headers, condition };

        // Some servers ignore the part number, and some count the parts in every response.
        let is_whole = object.length() == Some(version.size_bytes);
        let count = object.headers.get(PARTS_COUNT).and_then(|it| it.to_str().ok()?.parse().ok());
        if let Some(parts) =
            parts.filter(|parts| count == Some(*parts) && (*parts == 1 || !is_whole))
        {
            return self.add_parts(request, parts, object).await.map(Some);
        }

        // A server may also return a part without counting them.
        let object =
            if is_whole || parts.is_none() { object } else { self.read(version, None).await? };
        ensure!(
            object.length() == Some(version.size_bytes),
            "the length that the source sent differs from its listing"
        );
        match form.fits_put {
            true => self.add_whole(request, object).await.map(Some),
            false => self.add_cut(request, object).await.map(Some),
        }
    }

    /// Starts to read a version, or a part of it. Fails if the response shows that a client has
    /// replaced it.
    pub(crate) async fn read(
        &self,
        version: &VersionEntry,
        part: Option<u16>,
    ) -> anyhow::Result<SourceObject> {
        let object = self.source.read(self.bucket, version, part).await?;
        if part.is_none() || !has_part_etag(&object.headers) {
            require_listed(version, &object.headers)?;
        }
        Ok(object)
    }

    async fn add_whole(
        &self,
        CopyRequest { version, to, mut headers, condition }: CopyRequest<'_>,
        object: SourceObject,
    ) -> anyhow::Result<String> {
        // The target verifies a digest of the whole object. Every server knows MD5, but only some
        // know the checksums, which Ferrozone also keeps.
        let found = &object.headers;
        let is_composite = found.get(CHECKSUM_TYPE).is_some_and(|kind| kind == "COMPOSITE");
        let checksum = CHECKSUMS.into_iter().find_map(|name| Some((name, found.get(name)?)));
        let checksum = checksum.filter(|(_, it)| !is_composite && !it.as_bytes().contains(&b'-'));
        let md5 = hex::decode(version.etag.trim_matches('"')).ok();
        let md5 = md5.filter(|md5| md5.len() == 16 && !is_encrypted(found));
        match (checksum, md5) {
            (Some((name, value)), md5) if self.is_to_ferrozone || md5.is_none() => {
                headers.insert(name, value.clone());
            }
            (_, md5) => headers.extend(md5.map(|md5| (CONTENT_MD5, md5_header(&md5)))),
        }

        let expects_digest = !self.is_to_ferrozone && VersionLock::of_headers(&headers).is_locked();
        headers.extend(condition);
        let content =
            Content { version, part: None, opened: Some(object), headers, expects_digest };
        let stored = self.send_content(content, |payload, headers| {
            Box::pin(self.target.put_object_with(to.bucket, to.key, payload, headers))
        });
        let stored = stored.await?;
        stored.etag().map(str::to_owned).context("the target stored an object without an ETag")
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
        if headers.iter().map(length).sum::<usize>() > USER_METADATA_BYTES_MAX {
            for name in ORIGIN {
                headers.remove(name);
            }
        }

        Ok(())
    }
}

/// Returns whether a copy gets this header of its source unchanged.
pub fn is_kept(name: &HeaderName) -> bool {
    SYSTEM_METADATA.contains(name) || (name.as_str().starts_with(METADATA) && name != REPLICA_OF)
}

/// Returns whether the ETag depends on a key, and so says nothing about the content.
pub(crate) fn is_encrypted(headers: &HeaderMap) -> bool {
    let is_kms = |value: &HeaderValue| value.as_bytes().starts_with(b"aws:kms");
    headers.get(ENCRYPTION).is_some_and(is_kms)
        || headers.contains_key("x-amz-server-side-encryption-customer-algorithm")
}
