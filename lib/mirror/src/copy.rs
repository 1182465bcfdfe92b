//! Copies one version from server to server, with its metadata, tags, encryption, lock and time.
//!
//! The bytes pass through this machine in a stream, so memory does not grow with the size of
//! objects. An object that was sent in parts is sent in the same parts. So the copy gets the same
//! entity tag, which proves that the content is the same.
//!
//! Invariants:
//! * A write succeeds only if the key is still as it was seen. So a request that is repeated, or
//!   that an earlier run left on its way, adds no second copy.
//! * The request that creates a copy also names its encryption and its lock. A target that cannot
//!   give it these refuses the copy, so nothing is ever stored plain or unlocked.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fmt, io};

use anyhow::{Context, anyhow, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use http::header::{
    CACHE_CONTROL, CONTENT_DISPOSITION, CONTENT_ENCODING, CONTENT_LANGUAGE, CONTENT_TYPE, EXPIRES,
    IF_MATCH, IF_NONE_MATCH,
};
use http::{HeaderMap, HeaderName, HeaderValue};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use s3_client::{Error, GetObject, Payload, S3Client, UploadedPart, VersionEntry, etag_of_parts};

use crate::Location;
use crate::bandwidth::Transfer;
use crate::history::{
    ORIGIN, SOURCE_ETAG, SOURCE_ID, SOURCE_LOCATION, SOURCE_TIME, id_of, location_digest, time_of,
};
use crate::lock::VersionLock;

/// Objects up to this length in bytes are held in memory, so that a request can be sent again.
const SHORT_BYTES: u64 = 1 << 20;
/// Maximum number of parts of one object that are copied at once.
const PARTS_AT_ONCE: usize = 4;
/// Maximum length of an object's own metadata in S3, in bytes.
const METADATA_BYTES_MAX: usize = 2048;
const METADATA: &str = "x-amz-meta-";
/// The header of [`wire::om::REPLICA_METADATA`].
pub(crate) const REPLICA_OF: &str = "x-amz-meta-ferrozone-replica-of";
/// The headers that name the method of encryption and its key.
pub const ENCRYPTION: &str = "x-amz-server-side-encryption";
/// The header that names the key of SSE-KMS.
pub const KMS_KEY: &str = "x-amz-server-side-encryption-aws-kms-key-id";
/// The header by which Ferrozone lets an admin set the time of a version. Other servers ignore it.
const LAST_MODIFIED: &str = "x-amz-ferrozone-last-modified";

/// Headers of an object that its copy gets too, besides the metadata.
const COPIED_HEADERS: [HeaderName; 7] = [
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
pub const WOULD_BE_LOCKED: &str = "the target's default retention in compliance mode would \
    lock what is free in the source: remove that default until the last run";

/// The context of an error that says that an object has SSE-C encryption.
#[derive(Debug)]
pub struct NeedsCustomerKey;

impl fmt::Display for NeedsCustomerKey {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(
            "read the source (objects with SSE-C encryption cannot be mirrored, because only their \
             client has the key)",
        )
    }
}

/// Copies versions from a bucket to another one.
pub struct VersionCopier<'a> {
    /// The server that has the versions.
    pub source: &'a S3Client,
    /// Their bucket.
    pub bucket: &'a str,
    /// The server that gets the copies.
    pub target: &'a S3Client,
    /// Whether copies get the locks of their sources.
    pub copies_locks: bool,
    /// Whether the target retains a copy in compliance mode unless that has its own retention.
    pub locks_for_good: bool,
    /// Whether copies get the times of their sources. It ends when the target refuses that.
    pub copies_times: &'a AtomicBool,
    /// The headers of a replica. They take the place of the metadata by which `mirror` knows its
    /// copies.
    pub replica_headers: Option<HeaderMap>,
    /// Limits the speed, and sees the progress.
    pub transfer: Arc<Transfer>,
}

impl VersionCopier<'_> {
    /// Returns whether the copy of an object with these headers would get a retention that its
    /// source lacks and that nobody can lift.
    pub fn would_lock(&self, headers: &HeaderMap) -> bool {
        self.locks_for_good && !VersionLock::of_headers(headers).is_retained()
    }

    /// Adds a version or a delete marker to a key whose current object has the entity tag
    /// `current`. Returns the new one.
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
        match self.add_once(version, to, current).await {
            Err(error) if error.downcast_ref().is_some_and(refuses_time) => {
                self.copies_times.store(false, Ordering::Relaxed);
                self.add_once(version, to, current).await
            }
            added => added,
        }
    }

    async fn add_once(
        &self,
        version: &VersionEntry,
        to: Location<'_>,
        current: Option<&str>,
    ) -> anyhow::Result<Option<String>> {
        // These headers go with the request that makes the version visible.
        let mut condition = HeaderMap::new();
        if let Some(time) = time_of(version).filter(|time| time.as_second() >= 0)
            && self.copies_times.load(Ordering::Relaxed)
        {
            condition.insert(LAST_MODIFIED, HeaderValue::from_str(&time.to_string())?);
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
        let whole = async |object: GetObject| {
            let headers = self.headers(version, &object).await?;
            self.add_whole(version, object, to, headers, condition.clone()).await
        };
        let Some(parts): Option<u16> = parts else {
            return whole(self.read(version, None).await?).await.map(Some);
        };

        let in_parts = async {
            let first = self.read(version, Some(1)).await?;
            // Some servers cannot return single parts, and send the whole object.
            let count = first.head.headers.get("x-amz-mp-parts-count");
            if count.is_none_or(|count| *count != *parts.to_string()) {
                return whole(first).await;
            }
            let headers = self.headers(version, &first).await?;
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
    async fn read(&self, version: &VersionEntry, part: Option<u16>) -> anyhow::Result<GetObject> {
        let object =
            self.source.get_listed(self.bucket, version, part).await.map_err(unreadable)?;
        let is_listed = |etag: &str| etag.trim_matches('"') == version.etag.trim_matches('"');
        ensure!(
            id_of(version) != "null" || object.head.etag().is_none_or(is_listed),
            "it has changed since it was listed, and the next run will copy it"
        );
        Ok(object)
    }

    async fn add_whole(
        &self,
        version: &VersionEntry,
        object: GetObject,
        to: Location<'_>,
        mut headers: HeaderMap,
        condition: HeaderMap,
    ) -> anyhow::Result<String> {
        let length = object.head.length();
        ensure!(
            length == Some(version.size_bytes),
            "the source sent another length than it listed"
        );

        // Send a checksum of the whole object if there is one, so that the target verifies it.
        let found = &object.head.headers;
        let is_composite = found.get("x-amz-checksum-type").is_some_and(|kind| kind == "COMPOSITE");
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
        let stored = self
            .target
            .put_object_with(to.bucket, to.key, self.payload(object).await?, headers)
            .await?;
        stored.etag().map(str::to_owned).context("the target stored an object without an ETag")
    }

    /// Copies an object in the parts in which it was sent, so that it gets the same ETag.
    async fn add_parts(
        &self,
        version: &VersionEntry,
        parts: u16,
        first: GetObject,
        to: Location<'_>,
        headers: HeaderMap,
        condition: HeaderMap,
    ) -> anyhow::Result<String> {
        let (bucket, key) = (to.bucket, to.key);
        let is_encrypted = is_encrypted(&first.head.headers);
        // An upload that is there already may be another client's, with other metadata.
        let id = self.target.create_multipart_upload(bucket, key, headers).await?;

        let mut first = Some(first);
        let parts: Vec<_> = (1..=parts)
            .map(|number| self.add_part(version, number, first.take(), to, &id))
            .collect();
        let sent = stream::iter(parts);
        let sent: anyhow::Result<Vec<UploadedPart>> =
            sent.buffered(PARTS_AT_ONCE).try_collect().await;

        let is_other = |sent: &Vec<UploadedPart>| {
            etag_of_parts(sent).is_some_and(|etag| etag != version.etag.trim_matches('"'))
        };
        let sent = match sent {
            Ok(sent) if !is_encrypted && is_other(&sent) => Err(anyhow!(
                "the parts that arrived are not those that the source has stored: try again"
            )),
            sent => sent,
        };
        let sent = match sent {
            Ok(sent) => sent,
            Err(error) => {
                // If this fails, too, the parts stay until somebody aborts the upload.
                let _ = self.target.abort_multipart_upload(bucket, key, &id).await;
                return Err(error);
            }
        };

        let completed =
            self.target.complete_multipart_upload_with(bucket, key, &id, &sent, condition).await;
        if completed.is_err() {
            let _ = self.target.abort_multipart_upload(bucket, key, &id).await;
        }
        Ok(completed?)
    }

    /// Copies one part. `read` is its content if that was asked for already.
    async fn add_part(
        &self,
        version: &VersionEntry,
        number: u16,
        read: Option<GetObject>,
        to: Location<'_>,
        upload: &str,
    ) -> anyhow::Result<UploadedPart> {
        let part = match read {
            Some(part) => part,
            None => self.read(version, Some(number)).await?,
        };
        let payload = self.payload(part).await?;
        Ok(self.target.upload_part(to.bucket, to.key, upload, number, payload).await?)
    }

    /// Returns the body of an object as that of a request.
    async fn payload(&self, object: GetObject) -> anyhow::Result<Payload> {
        let length =
            object.head.length().context("the source does not say how long the object is")?;
        if length <= SHORT_BYTES {
            let bytes = object.bytes(SHORT_BYTES as usize).await?;
            self.transfer.pass(bytes.len()).await;
            return Ok(Payload::from(bytes));
        }
        let pieces =
            stream::try_unfold((object, self.transfer.clone()), |(mut object, transfer)| async {
                let Some(piece) = object.chunk().await.map_err(io::Error::other)? else {
                    return Ok(None);
                };
                transfer.pass(piece.len()).await;
                Ok(Some((piece, (object, transfer))))
            });
        Ok(Payload::stream(length, pieces))
    }

    /// Returns the headers that describe the copy: those of the object, its encryption, lock and
    /// tags, and where it is from.
    async fn headers(
        &self,
        version: &VersionEntry,
        object: &GetObject,
    ) -> anyhow::Result<HeaderMap> {
        let found = &object.head.headers;
        ensure!(!self.would_lock(found), WOULD_BE_LOCKED);

        let mut headers: HeaderMap = found
            .iter()
            .filter(|(name, _)| is_kept(name))
            .map(|(name, value)| (name.clone(), value.clone()))
            .collect();
        if self.replica_headers.is_none() {
            self.add_origin(version, &mut headers)?;
        }

        if self.copies_locks {
            VersionLock::of_headers(found).add_headers(&mut headers)?;
        }
        if let Some(method) = found.get(ENCRYPTION) {
            headers.insert(ENCRYPTION, method.clone());
        }
        if let Some(key) = found.get(KMS_KEY) {
            headers.insert(KMS_KEY, HeaderValue::from_str(key_name(key.to_str()?))?);
        }

        if found.contains_key("x-amz-tagging-count") {
            let encoded = |text: &str| utf8_percent_encode(text, NON_ALPHANUMERIC).to_string();
            let tags = self.source.version_tags(self.bucket, version).await?;
            let tags: Vec<_> = tags
                .iter()
                .map(|(name, value)| format!("{}={}", encoded(name), encoded(value)))
                .collect();
            headers.insert("x-amz-tagging", HeaderValue::from_str(&tags.join("&"))?);
        }
        headers.extend(self.replica_headers.clone().unwrap_or_default());
        Ok(headers)
    }

    /// Adds the metadata by which `mirror` knows its copies.
    fn add_origin(&self, version: &VersionEntry, headers: &mut HeaderMap) -> anyhow::Result<()> {
        headers.insert(SOURCE_ID, HeaderValue::from_str(id_of(version))?);
        headers.insert(SOURCE_ETAG, HeaderValue::from_str(&version.etag)?);
        headers.insert(SOURCE_TIME, HeaderValue::from_str(&version.last_modified)?);
        headers.insert(SOURCE_LOCATION, location_digest(self.bucket, &version.key).try_into()?);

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

/// Returns whether a copy gets this header of its source unchanged.
pub fn is_kept(name: &HeaderName) -> bool {
    COPIED_HEADERS.contains(name) || (name.as_str().starts_with(METADATA) && name != REPLICA_OF)
}

/// Returns the name of a key for SSE-KMS. MinIO writes `arn:aws:kms:NAME`, and AWS
/// `arn:aws:kms:REGION:ACCOUNT:key/NAME`.
pub fn key_name(id: &str) -> &str {
    let Some(rest) = id.strip_prefix("arn:aws:kms:") else { return id };
    rest.split_once(":key/").map_or(rest, |(_, name)| name)
}

/// Explains why the source did not return a version.
pub fn unreadable(error: Error) -> anyhow::Error {
    match error.s3().is_some_and(|error| error.status == http::StatusCode::BAD_REQUEST) {
        true => anyhow::Error::new(error).context(NeedsCustomerKey),
        false => anyhow::Error::new(error).context("read the source"),
    }
}

/// Returns whether the entity tag depends on a key, and so says nothing about the content.
fn is_encrypted(headers: &HeaderMap) -> bool {
    let is_kms = |value: &HeaderValue| value.as_bytes().starts_with(b"aws:kms");
    headers.get(ENCRYPTION).is_some_and(is_kms)
        || headers.contains_key("x-amz-server-side-encryption-customer-algorithm")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_has_the_same_name_on_every_server() {
        for id in
            ["reports", "arn:aws:kms:reports", "arn:aws:kms:eu-west-1:123456789012:key/reports"]
        {
            assert_eq!(key_name(id), "reports");
        }
    }
}
