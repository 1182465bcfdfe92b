//! Where versions are copied from: an S3 server, or anything that can answer like one, such as the
//! data directories of a stopped MinIO.
//!
//! The planner and the copier need only a few reads from their source. [`Source`] has these reads,
//! and expresses their results in S3's headers and documents. So one piece of code decides what a
//! copy inherits, wherever the original is.

use std::fmt;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, StreamExt};
use http::HeaderMap;
use http::header::CONTENT_LENGTH;
use s3_client::{Error, S3Client, VersionEntry};

use crate::Location;
use crate::listing::{self, Histories};

/// The content of a version, or of one of its parts.
pub struct SourceObject {
    /// The headers of S3's response to GetObject.
    pub headers: HeaderMap,
    /// The content. It is valid only if the stream ends without an error.
    pub body: BoxStream<'static, anyhow::Result<Bytes>>,
}

impl SourceObject {
    /// Returns the length of the body in bytes, if the source has announced it.
    pub fn length(&self) -> Option<u64> {
        self.headers.get(CONTENT_LENGTH)?.to_str().ok()?.parse().ok()
    }
}

/// The error of a source that has a version, but cannot return it however often it is asked. The
/// text says why.
#[derive(Debug)]
pub struct Unreadable(pub String);

impl fmt::Display for Unreadable {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

impl std::error::Error for Unreadable {}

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

/// The context of an error that says that a version must be restored before it can be read.
#[derive(Debug)]
pub struct Archived;

impl fmt::Display for Archived {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("read an archived version, which must be restored in the source first")
    }
}

/// Read access to buckets and their versions. A failed read is an error, never an empty result.
pub trait Source: Sync {
    /// Returns its address, for messages.
    fn address(&self) -> String;

    /// Lists a location. Without `lists_versions`, only current objects are listed, without ids.
    fn histories<'a>(&'a self, location: Location<'a>, lists_versions: bool) -> Histories<'a>;

    /// Returns whether a version exists, without relying on a listing.
    fn has_version<'a>(
        &'a self,
        bucket: &'a str,
        version: &'a VersionEntry,
    ) -> BoxFuture<'a, anyhow::Result<bool>>;

    /// Returns the headers of a version.
    fn head<'a>(
        &'a self,
        bucket: &'a str,
        version: &'a VersionEntry,
    ) -> BoxFuture<'a, anyhow::Result<HeaderMap>>;

    /// Starts to read a version, or one of its parts, which are numbered from 1. A source that
    /// cannot return parts returns all, without the header `x-amz-mp-parts-count`.
    fn read<'a>(
        &'a self,
        bucket: &'a str,
        version: &'a VersionEntry,
        part: Option<u16>,
    ) -> BoxFuture<'a, anyhow::Result<SourceObject>>;

    /// Returns headers with the checksum of a multipart object, if Ferrozone would calculate the
    /// same one from its parts. `first_part` has the headers of its first part.
    fn multipart_checksum<'a>(
        &'a self,
        bucket: &'a str,
        version: &'a VersionEntry,
        first_part: &'a HeaderMap,
    ) -> BoxFuture<'a, anyhow::Result<HeaderMap>>;

    /// Returns the tags of a version: names and values.
    fn tags<'a>(
        &'a self,
        bucket: &'a str,
        version: &'a VersionEntry,
    ) -> BoxFuture<'a, anyhow::Result<Vec<(String, String)>>>;

    /// Returns a document about a version or the bucket, such as `retention` or `policy`. It is
    /// empty, or the error is S3's, if none is set.
    fn document<'a>(
        &'a self,
        bucket: &'a str,
        version: Option<&'a VersionEntry>,
        name: &'a str,
    ) -> BoxFuture<'a, anyhow::Result<String>>;
}

impl Source for S3Client {
    fn address(&self) -> String {
        self.endpoint().to_string()
    }

    fn histories<'a>(&'a self, location: Location<'a>, lists_versions: bool) -> Histories<'a> {
        listing::histories(listing::versions(self, location, lists_versions), location)
    }

    fn has_version<'a>(
        &'a self,
        bucket: &'a str,
        version: &'a VersionEntry,
    ) -> BoxFuture<'a, anyhow::Result<bool>> {
        Box::pin(async move {
            match self.head_version(bucket, version).await {
                Err(error) if error.is_not_found() => Ok(false),
                head => Ok(head.map(|_| true)?),
            }
        })
    }

    fn head<'a>(
        &'a self,
        bucket: &'a str,
        version: &'a VersionEntry,
    ) -> BoxFuture<'a, anyhow::Result<HeaderMap>> {
        Box::pin(
            async move { Ok(self.head_version(bucket, version).await.map_err(explained)?.headers) },
        )
    }

    fn read<'a>(
        &'a self,
        bucket: &'a str,
        version: &'a VersionEntry,
        part: Option<u16>,
    ) -> BoxFuture<'a, anyhow::Result<SourceObject>> {
        Box::pin(async move {
            let mut object = self.get_listed(bucket, version, part).await.map_err(explained)?;
            let headers = std::mem::take(&mut object.head.headers);
            let body = stream::try_unfold(object, |mut object| async {
                Ok(object.chunk().await?.map(|chunk| (chunk, object)))
            });
            Ok(SourceObject { headers, body: body.boxed() })
        })
    }

    fn multipart_checksum<'a>(
        &'a self,
        bucket: &'a str,
        version: &'a VersionEntry,
        first_part: &'a HeaderMap,
    ) -> BoxFuture<'a, anyhow::Result<HeaderMap>> {
        Box::pin(async move {
            if first_part.get("x-amz-id-2").is_none_or(|id| id != wire::HOST_ID) {
                return Ok(HeaderMap::new());
            }
            Ok(self.head_version_with_checksum(bucket, version).await.map_err(explained)?.headers)
        })
    }

    fn tags<'a>(
        &'a self,
        bucket: &'a str,
        version: &'a VersionEntry,
    ) -> BoxFuture<'a, anyhow::Result<Vec<(String, String)>>> {
        Box::pin(async move { Ok(self.version_tags(bucket, version).await?) })
    }

    fn document<'a>(
        &'a self,
        bucket: &'a str,
        version: Option<&'a VersionEntry>,
        name: &'a str,
    ) -> BoxFuture<'a, anyhow::Result<String>> {
        Box::pin(async move { Ok(self.get_document(bucket, version, name).await?) })
    }
}

/// Explains why a server did not return a version.
fn explained(error: Error) -> anyhow::Error {
    match error.kind().as_str() {
        "InvalidObjectState" => anyhow::Error::new(error).context(Archived),
        _ if error.needs_customer_key() => anyhow::Error::new(error).context(NeedsCustomerKey),
        _ => anyhow::Error::new(error).context("read the source"),
    }
}
