//! Multipart uploads: create, parts, complete, abort, and finding unfinished ones.

use http::header::ETAG;
use http::{HeaderMap, Method};
use md5::{Digest, Md5};

use crate::body::Payload;
use crate::client::{S3Call, S3Client};
use crate::encode;
use crate::error::Error;
use crate::xml;

/// A part as it must be listed in the Complete request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UploadedPart {
    /// Its number, from 1.
    pub number: u16,
    /// Its entity tag, including the quotes.
    pub etag: String,
    /// Whether the response to its upload named SSE-KMS. Its entity tag is then no MD5.
    pub has_kms: bool,
}

/// A part that the server has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredPart {
    /// Its number and entity tag.
    pub part: UploadedPart,
    /// Its length in bytes.
    pub size_bytes: u64,
}

/// Returns the entity tag, without quotes, that an object gets if it is made of these parts. `None`
/// if a part's own tag is no MD5.
pub fn etag_of_parts(parts: &[UploadedPart]) -> Option<String> {
    let mut digest = Md5::new();
    for part in parts {
        digest.update(hex::decode(part.etag.trim_matches('"')).ok().filter(|md5| md5.len() == 16)?);
    }
    Some(format!("{}-{}", hex::encode(digest.finalize()), parts.len()))
}

impl StoredPart {
    /// Returns whether the part has this content, as far as its entity tag tells.
    pub fn is_equal(&self, content: &[u8]) -> bool {
        let digest = hex::encode(Md5::digest(content));
        content.len() as u64 == self.size_bytes && self.part.etag.trim_matches('"') == digest
    }
}

impl S3Client {
    /// Returns the ids of a key's uploads that were neither completed nor aborted.
    pub async fn unfinished_uploads(&self, bucket: &str, key: &str) -> Result<Vec<String>, Error> {
        // The first page is enough: longer keys with this prefix come after the key itself.
        let query = [("uploads", ""), ("encoding-type", "url"), ("prefix", key)];
        let body = self.call(S3Call::bucket(Method::GET, bucket)?.query(&query)).await?;
        let document: xml::ListMultipartUploadsResult =
            xml::read("ListMultipartUploadsResult", &body)?;

        let encoded = document.encoding_type.as_deref() == Some("url");
        let mut ids = Vec::new();
        for upload in document.upload {
            let found = if encoded { encode::decode_listed(&upload.key)? } else { upload.key };
            ids.extend((found == key).then_some(upload.upload_id));
        }
        Ok(ids)
    }

    /// Returns the parts that an upload has.
    pub async fn list_parts(
        &self,
        bucket: &str,
        key: &str,
        upload_id: &str,
    ) -> Result<Vec<StoredPart>, Error> {
        let mut parts = Vec::new();
        let mut after = 0;
        loop {
            let marker = after.to_string();
            let query = [("uploadId", upload_id), ("part-number-marker", marker.as_str())];
            let body = self.call(S3Call::object(Method::GET, bucket, key)?.query(&query)).await?;
            let document: xml::ListPartsResult = xml::read("ListPartsResult", &body)?;
            parts.extend(document.part.into_iter().map(|part| StoredPart {
                part: UploadedPart { number: part.part_number, etag: part.etag, has_kms: false },
                size_bytes: part.size,
            }));

            let last = parts.last().map_or(0, |stored| stored.part.number);
            match document.is_truncated {
                false => return Ok(parts),
                true if last <= after => {
                    return Err(Error::Response("the listing does not advance".into()));
                }
                true => after = last,
            }
        }
    }

    /// Starts an upload and returns its id. `headers` hold the content type and metadata of the
    /// future object.
    pub async fn create_multipart_upload(
        &self,
        bucket: &str,
        key: &str,
        headers: HeaderMap,
    ) -> Result<String, Error> {
        let call = S3Call {
            headers,
            ..S3Call::object(Method::POST, bucket, key)?.query(&[("uploads", "")])
        };
        let document: xml::InitiateMultipartUploadResult =
            xml::read("InitiateMultipartUploadResult", &self.call(call).await?)?;
        Ok(document.upload_id)
    }

    /// Stores one part.
    pub async fn upload_part(
        &self,
        bucket: &str,
        key: &str,
        upload_id: &str,
        number: u16,
        payload: Payload,
    ) -> Result<UploadedPart, Error> {
        self.upload_part_with(bucket, key, upload_id, number, payload, HeaderMap::new()).await
    }

    /// Stores one part with further request headers.
    pub async fn upload_part_with(
        &self,
        bucket: &str,
        key: &str,
        upload_id: &str,
        number: u16,
        payload: Payload,
        headers: HeaderMap,
    ) -> Result<UploadedPart, Error> {
        let number_text = number.to_string();
        let query = [("partNumber", number_text.as_str()), ("uploadId", upload_id)];
        let call = S3Call { headers, ..S3Call::object(Method::PUT, bucket, key)? };
        let response = self.send(call.query(&query).payload(payload)).await?;

        let etag = response
            .head
            .headers
            .get(ETAG)
            .and_then(|value| value.to_str().ok())
            .map(str::to_owned);
        let etag =
            etag.ok_or_else(|| Error::Response("a part was stored without an ETag".into()))?;
        let encryption = response.head.headers.get("x-amz-server-side-encryption");
        let has_kms = encryption.is_some_and(|it| it.as_bytes().starts_with(b"aws:kms"));
        response.collect(xml::DOCUMENT_BYTES_MAX).await?;
        Ok(UploadedPart { number, etag, has_kms })
    }

    /// Creates the object from its parts, which must be in order, and returns its entity tag.
    pub async fn complete_multipart_upload(
        &self,
        bucket: &str,
        key: &str,
        upload_id: &str,
        parts: &[UploadedPart],
    ) -> Result<String, Error> {
        self.complete_multipart_upload_with(bucket, key, upload_id, parts, HeaderMap::new()).await
    }

    /// Creates the object from its parts. `headers` may hold preconditions.
    pub async fn complete_multipart_upload_with(
        &self,
        bucket: &str,
        key: &str,
        upload_id: &str,
        parts: &[UploadedPart],
        headers: HeaderMap,
    ) -> Result<String, Error> {
        let query = [("uploadId", upload_id)];
        let payload = Payload::from(xml::complete_request(parts).into_bytes());
        let call = S3Call {
            headers,
            ..S3Call::object(Method::POST, bucket, key)?.query(&query).payload(payload)
        };

        let (_, document): (_, xml::CompleteMultipartUploadResult) =
            self.send_slow(call, "CompleteMultipartUploadResult").await?;
        Ok(document.etag)
    }

    /// Aborts an upload and frees its parts.
    pub async fn abort_multipart_upload(
        &self,
        bucket: &str,
        key: &str,
        upload_id: &str,
    ) -> Result<(), Error> {
        let query = [("uploadId", upload_id)];
        self.call(S3Call::object(Method::DELETE, bucket, key)?.query(&query)).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_known_by_their_content() {
        let etag = "\"900150983cd24fb0d6963f7d28e17f72\"".to_owned();
        let stored =
            StoredPart { part: UploadedPart { number: 1, etag, has_kms: false }, size_bytes: 3 };
        assert!(stored.is_equal(b"abc") && !stored.is_equal(b"abd"));
    }
}
