//! Operations on single objects, and DeleteObjects.

use bytes::Bytes;
use futures_util::future::try_join_all;
use http::header::{CONTENT_LENGTH, ETAG, RANGE};
use http::{HeaderMap, HeaderName, HeaderValue, Method};
use http_client::Response;

use crate::body::Payload;
use crate::client::{S3Call, S3Client};
use crate::content::ContentCheck;
use crate::encode;
use crate::error::Error;
use crate::xml;

/// Maximum length of an unneeded response body that is read, such as a web server's reply to a PUT.
const DISCARD_BYTES_MAX: usize = 64 << 10;

/// Maximum number of keys in a DeleteObjects request.
const DELETE_KEYS_MAX: usize = 1000;

const COPY_SOURCE: HeaderName = HeaderName::from_static("x-amz-copy-source");
const CHECKSUM_MODE: HeaderName = HeaderName::from_static("x-amz-checksum-mode");

/// The server's response about an object it stored.
#[derive(Debug, Clone)]
pub struct PutOutcome {
    /// All response headers.
    pub headers: HeaderMap,
}

/// The server's response about an object it copied.
#[derive(Debug, Clone)]
pub struct CopyOutcome {
    /// All response headers.
    pub headers: HeaderMap,
    /// The copy's entity tag, including its quotes.
    pub etag: String,
}

/// The server's response headers for an object.
#[derive(Debug, Clone)]
pub struct ObjectHead {
    /// All response headers.
    pub headers: HeaderMap,
}

/// Which state of an object is read.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Revision {
    /// The current version.
    #[default]
    Current,
    /// The version with this id.
    Version(String),
    /// The object in the bucket's snapshot with this name. Servers other than Ferrozone may ignore this.
    Snapshot(String),
}

/// An object whose body is still to be read.
pub struct GetObject {
    /// The headers that precede the body.
    pub head: ObjectHead,
    response: Response,
}

/// A key or version that DeleteObjects did not delete.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeleteFailure {
    /// The key.
    pub key: String,
    /// The version, if one was named.
    pub version_id: Option<String>,
    /// The S3 error code.
    pub code: String,
    /// The server's explanation.
    pub message: String,
}

impl PutOutcome {
    /// Returns the entity tag, including its quotes.
    pub fn etag(&self) -> Option<&str> {
        text(&self.headers, ETAG)
    }
}

impl ObjectHead {
    /// Returns the entity tag, including its quotes.
    pub fn etag(&self) -> Option<&str> {
        text(&self.headers, ETAG)
    }

    /// Returns a check of the object's content, or `None` if the server has no CRC of the whole.
    pub fn content_check(&self) -> Option<ContentCheck> {
        ContentCheck::of(&self.headers)
    }

    /// Returns the length of the body, or of the requested range.
    pub fn length(&self) -> Option<u64> {
        text(&self.headers, CONTENT_LENGTH).and_then(|value| value.parse().ok())
    }
}

impl GetObject {
    /// Returns the next piece of the body, or `None` at its end. A truncated body is an error.
    pub async fn chunk(&mut self) -> Result<Option<Bytes>, Error> {
        Ok(self.response.chunk().await?)
    }

    /// Returns the whole body, or an error if it is longer than `limit` bytes.
    pub async fn bytes(self, limit: usize) -> Result<Bytes, Error> {
        Ok(self.response.collect(limit).await?)
    }

    /// Reads the whole body without keeping it and returns its length.
    pub async fn drain(mut self) -> Result<u64, Error> {
        let mut length = 0;
        while let Some(chunk) = self.chunk().await? {
            length += chunk.len() as u64;
        }
        Ok(length)
    }
}

impl S3Client {
    /// Stores an object.
    pub async fn put_object(
        &self,
        bucket: &str,
        key: &str,
        payload: Payload,
    ) -> Result<PutOutcome, Error> {
        self.put_object_with(bucket, key, payload, HeaderMap::new()).await
    }

    /// Stores an object with further request headers: content type, `x-amz-meta-*`, preconditions.
    pub async fn put_object_with(
        &self,
        bucket: &str,
        key: &str,
        payload: Payload,
        headers: HeaderMap,
    ) -> Result<PutOutcome, Error> {
        let call = S3Call { headers, ..S3Call::object(Method::PUT, bucket, key)?.payload(payload) };
        let mut response = self.send(call).await?;
        let headers = std::mem::take(&mut response.head.headers);
        response.discard(DISCARD_BYTES_MAX).await?;
        Ok(PutOutcome { headers })
    }

    /// Copies an object of at most 5 GiB within the server, with its metadata. Returns the copy's
    /// entity tag.
    pub async fn copy_object(
        &self,
        from_bucket: &str,
        from_key: &str,
        bucket: &str,
        key: &str,
    ) -> Result<String, Error> {
        let source = encode::path(from_bucket, from_key);
        Ok(self.copy(&source, S3Call::object(Method::PUT, bucket, key)?).await?.etag)
    }

    /// Sends a request that copies an object. `source` is the encoded path of the object, with its
    /// version if one is meant.
    pub(crate) async fn copy(
        &self,
        source: &str,
        mut call: S3Call<'_>,
    ) -> Result<CopyOutcome, Error> {
        let value = HeaderValue::from_str(source).expect("an encoded path fits a header");
        call.headers.insert(COPY_SOURCE, value);
        let (headers, document): (_, xml::CopyObjectResult) =
            self.send_slow(call, "CopyObjectResult").await?;
        Ok(CopyOutcome { headers, etag: document.etag })
    }

    /// Renames an object if it has this entity tag. A client token makes retries harmless.
    ///
    /// The caller must know that the server understands RenameObject. Another one may store an
    /// empty object instead.
    pub async fn rename_object(
        &self,
        bucket: &str,
        from_key: &str,
        key: &str,
        etag: &str,
    ) -> Result<(), Error> {
        let mut call = S3Call::object(Method::PUT, bucket, key)?.query(&[("renameObject", "")]);
        for (name, value) in [
            ("x-amz-rename-source", encode::path(bucket, from_key)),
            ("x-amz-rename-source-if-match", etag.to_owned()),
            ("x-amz-client-token", hex::encode(wire::random::array::<16>())),
        ] {
            let value = value.parse().map_err(|_| Error::Request(format!("{name} is invalid")))?;
            call.headers.insert(name, value);
        }
        self.call(call).await.map(drop)
    }

    /// Starts to read an object.
    pub async fn get_object(&self, bucket: &str, key: &str) -> Result<GetObject, Error> {
        self.get(self.with_checksum(S3Call::object(Method::GET, bucket, key)?)).await
    }

    /// Starts to read the bytes from `first` to `last` inclusive, or to the end if `last` is
    /// `None`.
    pub async fn get_object_range(
        &self,
        bucket: &str,
        key: &str,
        first: u64,
        last: Option<u64>,
    ) -> Result<GetObject, Error> {
        self.get_range(S3Call::object(Method::GET, bucket, key)?, first, last).await
    }

    /// Starts to read one state of an object: all of it with its checksum, or from the byte offset
    /// `first` to the end.
    pub async fn get_revision(
        &self,
        bucket: &str,
        key: &str,
        revision: &Revision,
        first: Option<u64>,
    ) -> Result<GetObject, Error> {
        let query: &[(&str, &str)] = match revision {
            Revision::Current => &[],
            Revision::Version(id) => &[("versionId", id)],
            Revision::Snapshot(name) => &[("snapshotName", name)],
        };
        let call = S3Call::object(Method::GET, bucket, key)?.query(query);
        match first {
            Some(first) => self.get_range(call, first, None).await,
            None => self.get(self.with_checksum(call)).await,
        }
    }

    async fn get_range(
        &self,
        mut call: S3Call<'_>,
        first: u64,
        last: Option<u64>,
    ) -> Result<GetObject, Error> {
        let range = match last {
            Some(last) => format!("bytes={first}-{last}"),
            None => format!("bytes={first}-"),
        };
        call.headers.insert(RANGE, HeaderValue::from_str(&range).expect("digits fit a header"));

        let object = self.get(call).await?;
        if object.response.head.status != http::StatusCode::PARTIAL_CONTENT {
            return Err(Error::Response("the server ignored the range".into()));
        }
        Ok(object)
    }

    /// Sends a request for an object, and leaves its body to be read.
    pub(crate) async fn get(&self, call: S3Call<'_>) -> Result<GetObject, Error> {
        let mut response = self.send(call).await?;
        let headers = std::mem::take(&mut response.head.headers);
        Ok(GetObject { head: ObjectHead { headers }, response })
    }

    /// Returns the headers of an object.
    pub async fn head_object(&self, bucket: &str, key: &str) -> Result<ObjectHead, Error> {
        let response =
            self.send(self.with_checksum(S3Call::object(Method::HEAD, bucket, key)?)).await?;
        Ok(ObjectHead { headers: response.head.headers })
    }

    /// Asks for the checksum of the object. Anonymous requests have no `x-amz-` header.
    pub(crate) fn with_checksum<'a>(&self, mut call: S3Call<'a>) -> S3Call<'a> {
        if self.is_signed() {
            call.headers.insert(CHECKSUM_MODE, HeaderValue::from_static("ENABLED"));
        }
        call
    }

    /// Deletes an object and returns the response headers. S3 reports success even if the object
    /// does not exist.
    pub async fn delete_object(&self, bucket: &str, key: &str) -> Result<HeaderMap, Error> {
        self.delete_object_with(bucket, key, HeaderMap::new()).await
    }

    /// Deletes an object with further request headers, such as preconditions.
    pub async fn delete_object_with(
        &self,
        bucket: &str,
        key: &str,
        headers: HeaderMap,
    ) -> Result<HeaderMap, Error> {
        self.delete(S3Call { headers, ..S3Call::object(Method::DELETE, bucket, key)? }).await
    }

    /// Sends a request that deletes an object or a version. Returns the response headers.
    pub(crate) async fn delete(&self, call: S3Call<'_>) -> Result<HeaderMap, Error> {
        let mut response = self.send(call).await?;
        let headers = std::mem::take(&mut response.head.headers);
        response.discard(DISCARD_BYTES_MAX).await?;
        Ok(headers)
    }

    /// Deletes up to 1,000 objects in one request and returns the failures. An object is a key.
    /// With a version id, only this version is deleted, for good.
    pub async fn delete_objects(
        &self,
        bucket: &str,
        objects: &[(&str, Option<&str>)],
    ) -> Result<Vec<DeleteFailure>, Error> {
        if objects.is_empty() {
            return Ok(Vec::new());
        }
        if objects.len() > DELETE_KEYS_MAX {
            return Err(Error::Request(format!(
                "{} keys are more than {DELETE_KEYS_MAX}",
                objects.len()
            )));
        }

        let call = S3Call::bucket(Method::POST, bucket)?.query(&[("delete", "")]);
        let body = match self.call(call.document(xml::delete_request(objects))).await {
            // Google Cloud Storage has used both codes for an operation that it lacks.
            Err(Error::S3(error))
                if matches!(&*error.code, "NotImplemented" | "InvalidArgument") =>
            {
                return self.delete_singly(bucket, objects).await;
            }
            body => body?,
        };
        let result: xml::DeleteResult = xml::read("DeleteResult", &body)?;
        let errors = result.errors.into_iter();
        Ok(errors
            .map(|error| DeleteFailure {
                key: error.key,
                version_id: error.version_id,
                code: error.code,
                message: error.message,
            })
            .collect())
    }

    async fn delete_singly(
        &self,
        bucket: &str,
        objects: &[(&str, Option<&str>)],
    ) -> Result<Vec<DeleteFailure>, Error> {
        let deletions = objects.iter().map(|&(key, version_id)| async move {
            let deleted = match version_id {
                Some(id) => self.delete_version(bucket, key, id).await,
                None => self.delete_object(bucket, key).await,
            };
            match deleted {
                Err(Error::S3(error)) if error.code != "NoSuchKey" => {
                    let (key, version_id) = (key.to_owned(), version_id.map(str::to_owned));
                    Ok(Some(DeleteFailure {
                        key,
                        version_id,
                        code: error.code,
                        message: error.message,
                    }))
                }
                Ok(_) | Err(Error::S3(_)) => Ok(None),
                Err(error) => Err(error),
            }
        });
        // The client limits how many of them run at once.
        Ok(try_join_all(Vec::from_iter(deletions)).await?.into_iter().flatten().collect())
    }
}

fn text(headers: &HeaderMap, name: HeaderName) -> Option<&str> {
    headers.get(name).and_then(|value| value.to_str().ok())
}
