//! Versions of objects: whether a bucket keeps them, listing and reading them, making an older one
//! the current one, and deleting one.
//!
//! Not here: deleting many versions in one request (`object`).

use http::{HeaderMap, HeaderName, HeaderValue, Method};
use serde::{Deserialize, Serialize};

use crate::client::{S3Call, S3Client};
use crate::encode;
use crate::error::Error;
use crate::object::{CopyOutcome, GetObject, ObjectHead};
use crate::xml::{self, ListVersionsElement};

const STORAGE_CLASS: HeaderName = HeaderName::from_static("x-amz-storage-class");

/// Whether a bucket keeps the versions of its objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Versioning {
    /// It never did. Each key has one version, with the id `null`.
    Unversioned,
    /// Each write adds a version.
    Enabled,
    /// Existing versions are kept, but each write replaces the one with the id `null`.
    Suspended,
}

/// One version of an object, or a delete marker.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct VersionEntry {
    /// Its key.
    pub key: String,
    /// Its id. Empty if the server knows no versions.
    pub version_id: String,
    /// Whether it is the newest version of its key.
    pub is_latest: bool,
    /// Whether it is a delete marker, which has no size, entity tag and storage class.
    pub is_delete_marker: bool,
    /// When it was written, in the server's format.
    pub last_modified: String,
    /// Its length in bytes.
    pub size_bytes: u64,
    /// Its entity tag, including the quotes.
    pub etag: String,
    /// Its storage class.
    pub storage_class: String,
    /// When it arrived, if Ferrozone says so. It does for replicas and delete markers that have
    /// their times from another store.
    pub arrived: Option<String>,
    /// When a rename gave it this key, if Ferrozone says so. A rename keeps `last_modified`.
    pub renamed: Option<String>,
}

/// A listing of versions whose pages are fetched one by one.
pub struct VersionPages<'a> {
    client: &'a S3Client,
    bucket: &'a str,
    prefix: &'a str,
    /// Where the next page begins. `None` after the last one.
    after: Option<VersionMarker>,
    /// The `max-keys` of each request. `None` leaves it to the server.
    page_size: Option<String>,
    headers: HeaderMap,
}

/// The version at which a page ended. Empty before the first page.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct VersionMarker {
    key: String,
    version_id: String,
}

impl S3Client {
    /// Returns whether a bucket keeps versions.
    pub async fn bucket_versioning(&self, bucket: &str) -> Result<Versioning, Error> {
        Ok(self.bucket_versioning_with_headers(bucket).await?.0)
    }

    /// Like [`Self::bucket_versioning`], but also returns the headers of the response.
    pub async fn bucket_versioning_with_headers(
        &self,
        bucket: &str,
    ) -> Result<(Versioning, HeaderMap), Error> {
        let call = S3Call::bucket(Method::GET, bucket)?.query(&[("versioning", "")]);
        let mut response = self.send(call).await?;
        let headers = std::mem::take(&mut response.head.headers);
        let body = response.collect(xml::DOCUMENT_BYTES_MAX).await?;

        let document: xml::VersioningConfiguration = xml::read("VersioningConfiguration", &body)?;
        let versioning = match document.status.as_deref() {
            None => Versioning::Unversioned,
            Some("Enabled") => Versioning::Enabled,
            Some("Suspended") => Versioning::Suspended,
            Some(other) => {
                return Err(Error::Response(format!("the versioning of the bucket is {other:?}")));
            }
        };
        Ok((versioning, headers))
    }

    /// Enables or suspends the versioning of a bucket.
    pub async fn set_versioning(&self, bucket: &str, is_enabled: bool) -> Result<(), Error> {
        self.put_document(bucket, "", &[("versioning", "")], xml::versioning_request(is_enabled))
            .await
    }

    /// Writes an XML document about an object, or about the bucket if `key` is empty. `query` says
    /// which one, such as `lifecycle`.
    pub async fn put_document(
        &self,
        bucket: &str,
        key: &str,
        query: &[(&str, &str)],
        document: String,
    ) -> Result<(), Error> {
        let call = S3Call { key, ..S3Call::bucket(Method::PUT, bucket)? };
        self.call(call.query(query).document(document)).await.map(drop)
    }

    /// Returns all versions and delete markers of the keys with this prefix: by key, then the
    /// newest first.
    pub fn version_pages<'a>(&'a self, bucket: &'a str, prefix: &'a str) -> VersionPages<'a> {
        let (after, headers) = (Some(VersionMarker::default()), HeaderMap::new());
        VersionPages { client: self, bucket, prefix, after, page_size: None, headers }
    }

    /// Starts to read a listed version, or only one of the parts in which it was sent.
    pub async fn get_listed(
        &self,
        bucket: &str,
        version: &VersionEntry,
        part: Option<u16>,
    ) -> Result<GetObject, Error> {
        let part = part.map(|part| part.to_string());
        let mut query = version.query();
        query.extend(part.as_deref().map(|part| ("partNumber", part)));
        self.get(
            self.with_checksum(S3Call::object(Method::GET, bucket, &version.key)?.query(&query)),
        )
        .await
    }

    /// Starts to read a version.
    pub async fn get_version(
        &self,
        bucket: &str,
        key: &str,
        version_id: &str,
    ) -> Result<GetObject, Error> {
        self.get(S3Call::object(Method::GET, bucket, key)?.query(&[("versionId", version_id)]))
            .await
    }

    /// Deletes a version for good and returns the response headers. S3 reports success even if it
    /// does not exist.
    pub async fn delete_version(
        &self,
        bucket: &str,
        key: &str,
        version_id: &str,
    ) -> Result<HeaderMap, Error> {
        self.delete(
            S3Call::object(Method::DELETE, bucket, key)?.query(&[("versionId", version_id)]),
        )
        .await
    }

    /// Returns the headers of a version.
    pub async fn head_version(
        &self,
        bucket: &str,
        version: &VersionEntry,
    ) -> Result<ObjectHead, Error> {
        let call = S3Call::object(Method::HEAD, bucket, &version.key)?;
        let response = self.send(call.query(&version.query())).await?;
        Ok(ObjectHead { headers: response.head.headers })
    }

    /// Returns the headers of a version, with its checksum.
    pub async fn head_version_with_checksum(
        &self,
        bucket: &str,
        version: &VersionEntry,
    ) -> Result<ObjectHead, Error> {
        let call = self.with_checksum(S3Call::object(Method::HEAD, bucket, &version.key)?);
        let response = self.send(call.query(&version.query())).await?;
        Ok(ObjectHead { headers: response.head.headers })
    }

    /// Returns the tags of a version: names and values.
    pub async fn version_tags(
        &self,
        bucket: &str,
        version: &VersionEntry,
    ) -> Result<Vec<(String, String)>, Error> {
        let mut query = version.query();
        query.push(("tagging", ""));
        let call = S3Call::object(Method::GET, bucket, &version.key)?.query(&query);
        let document: xml::Tagging = xml::read("Tagging", &self.call(call).await?)?;
        Ok(document.tag_set.tag.into_iter().map(|tag| (tag.key, tag.value)).collect())
    }

    /// Makes a version the current one by copying it onto its own key, with its metadata, tags and
    /// storage class. `headers` may hold preconditions.
    pub async fn restore_version(
        &self,
        bucket: &str,
        version: &VersionEntry,
        mut headers: HeaderMap,
    ) -> Result<CopyOutcome, Error> {
        if !version.storage_class.is_empty() {
            let class = HeaderValue::from_str(&version.storage_class).map_err(|_| {
                Error::Request(format!("storage class {:?}", version.storage_class))
            })?;
            headers.insert(STORAGE_CLASS, class);
        }
        self.copy_version(bucket, version, bucket, &version.key, headers).await
    }

    /// Copies a version of at most 5 GiB within the server, with further request headers. An empty
    /// version id means the current version.
    pub async fn copy_version(
        &self,
        from_bucket: &str,
        version: &VersionEntry,
        bucket: &str,
        key: &str,
        headers: HeaderMap,
    ) -> Result<CopyOutcome, Error> {
        let mut source = encode::path(from_bucket, &version.key);
        if !version.version_id.is_empty() {
            source += &format!("?{}", encode::query(&version.query()));
        }
        self.copy(&source, S3Call { headers, ..S3Call::object(Method::PUT, bucket, key)? }).await
    }
}

impl VersionEntry {
    /// Returns when it became the current version of its key, in the server's format.
    pub fn current_since(&self) -> &str {
        self.renamed.as_deref().unwrap_or(&self.last_modified)
    }

    /// Returns the query that names the version.
    pub(crate) fn query(&self) -> Vec<(&str, &str)> {
        let named =
            (!self.version_id.is_empty()).then_some(("versionId", self.version_id.as_str()));
        named.into_iter().collect()
    }
}

impl VersionPages<'_> {
    /// Asks for at most this many versions in each page.
    #[must_use]
    pub fn with_page_size(self, size: usize) -> Self {
        Self { page_size: Some(size.to_string()), ..self }
    }

    /// Returns the response headers of the last page that was fetched.
    pub fn headers(&self) -> &HeaderMap {
        &self.headers
    }

    /// Returns the next page, or `None` after the last one.
    pub async fn next(&mut self) -> Result<Option<Vec<VersionEntry>>, Error> {
        let Some(after) = self.after.take() else { return Ok(None) };
        let mut query = vec![("versions", ""), ("encoding-type", "url"), ("prefix", self.prefix)];
        let markers =
            [("key-marker", after.key.as_str()), ("version-id-marker", after.version_id.as_str())];
        query.extend(markers.into_iter().filter(|(_, value)| !value.is_empty()));
        query.extend(self.page_size.as_deref().map(|size| ("max-keys", size)));

        let mut response =
            self.client.send(S3Call::bucket(Method::GET, self.bucket)?.query(&query)).await?;
        self.headers = std::mem::take(&mut response.head.headers);
        let body = response.collect(xml::DOCUMENT_BYTES_MAX).await?;
        let (versions, next) = page(xml::read("ListVersionsResult", &body)?)?;

        if next.as_ref() == Some(&after) {
            return Err(Error::Response("the listing does not advance".into()));
        }
        self.after = next;
        Ok(Some(versions))
    }
}

fn page(
    document: xml::ListVersionsResult,
) -> Result<(Vec<VersionEntry>, Option<VersionMarker>), Error> {
    let (mut is_truncated, mut is_encoded) = (false, false);
    let mut next = VersionMarker::default();
    let mut versions = Vec::new();
    for element in document.elements {
        match element {
            ListVersionsElement::IsTruncated(value) => is_truncated = value,
            ListVersionsElement::EncodingType(value) => is_encoded = value == "url",
            ListVersionsElement::NextKeyMarker(key) => next.key = key,
            ListVersionsElement::NextVersionIdMarker(id) => next.version_id = id,
            ListVersionsElement::Version(version) => versions.push(entry(version, false)),
            ListVersionsElement::DeleteMarker(marker) => versions.push(entry(marker, true)),
            ListVersionsElement::Other => {}
        }
    }

    if is_encoded {
        next.key = encode::decode_listed(&next.key)?;
        for version in &mut versions {
            version.key = encode::decode_listed(&version.key)?;
        }
    }

    if is_truncated && next.key.is_empty() {
        return Err(Error::Response(
            "the listing is truncated but has no continuation marker".into(),
        ));
    }
    Ok((versions, is_truncated.then_some(next)))
}

fn entry(version: xml::Version, is_delete_marker: bool) -> VersionEntry {
    VersionEntry {
        key: version.key,
        version_id: version.version_id,
        is_latest: version.is_latest,
        is_delete_marker,
        last_modified: version.last_modified,
        size_bytes: version.size,
        etag: version.etag,
        arrived: version.ferrozone_arrived,
        renamed: version.ferrozone_renamed,
        storage_class: version.storage_class,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page_of(text: &str) -> Result<(Vec<VersionEntry>, Option<VersionMarker>), Error> {
        page(xml::read("ListVersionsResult", &bytes::Bytes::from(text.to_owned())).unwrap())
    }

    #[test]
    fn versions_and_delete_markers_keep_their_order() {
        let (versions, next) = page_of(
            "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n            \
            <ListVersionsResult xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\">\n            \
            <Name>b</Name><Prefix></Prefix><KeyMarker/><VersionIdMarker></VersionIdMarker>\
            <MaxKeys>4</MaxKeys>\n            \
            <EncodingType>url</EncodingType><NextKeyMarker>a%20b</NextKeyMarker>\n            \
            <NextVersionIdMarker>v1</NextVersionIdMarker>\
            <IsTruncated>true</IsTruncated>\n            \
            <Version><Key>a</Key><VersionId>null</VersionId>\
            <IsLatest>true</IsLatest>\n            \
            <LastModified>2026-01-01T00:00:00.000Z</LastModified><ETag>&quot;e&quot;</ETag>\
            <Size>7</Size>\n            \
            <Owner><ID>o</ID></Owner>\
            <StorageClass>STANDARD</StorageClass></Version>\n            \
            <DeleteMarker><Key>a%20b</Key><VersionId>v2</VersionId>\
            <IsLatest>true</IsLatest></DeleteMarker>\n            \
            <Version><Key>a%20b</Key><VersionId>v1</VersionId><IsLatest>false</IsLatest>\
            <Size>0</Size></Version>\n            \
            <CommonPrefixes><Prefix>c/</Prefix></CommonPrefixes></ListVersionsResult>",
        )
        .unwrap();

        let ids: Vec<_> = versions
            .iter()
            .map(|version| {
                (version.key.as_str(), version.version_id.as_str(), version.is_delete_marker)
            })
            .collect();
        assert_eq!(ids, [("a", "null", false), ("a b", "v2", true), ("a b", "v1", false)]);
        assert_eq!((versions[0].size_bytes, versions[0].etag.as_str()), (7, "\"e\""));
        assert_eq!(next, Some(VersionMarker { key: "a b".into(), version_id: "v1".into() }));
    }

    #[test]
    fn a_truncated_listing_must_say_where_it_continues() {
        let text = "<ListVersionsResult><IsTruncated>true</IsTruncated></ListVersionsResult>";
        assert!(matches!(page_of(text), Err(Error::Response(_))));
        let text = "<ListVersionsResult><IsTruncated>false</IsTruncated></ListVersionsResult>";
        assert_eq!(page_of(text).unwrap(), (Vec::new(), None));
    }
}
