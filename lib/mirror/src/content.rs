//! Sends the content of a version, or of one of its parts, from the source to the target.
//!
//! Invariant: the last bytes of a body are sent only after the source has ended it without an error.
//! A server stores an object as soon as it has the announced length, so a later error, such as a
//! failed checksum, could not stop it.

use std::io;
use std::sync::Arc;

use anyhow::{Context, ensure};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use http::HeaderMap;
use md5::{Digest, Md5};
use parking_lot::Mutex;
use s3_client::{CONTENT_MD5, Error, Payload, VersionEntry, md5_header};

use crate::copy::VersionCopier;
use crate::source::SourceObject;

/// Objects up to this length in bytes are held in memory, so that a request can be sent again.
const SHORT_BYTES: u64 = 1 << 20;

/// What one request uploads.
pub(crate) struct Content<'a> {
    pub(crate) version: &'a VersionEntry,
    pub(crate) part: Option<u16>,
    /// The source's response, if it was asked already.
    pub(crate) opened: Option<SourceObject>,
    /// The headers of the request.
    pub(crate) headers: HeaderMap,
    /// Whether the target probably demands a digest, although it has not said so yet.
    pub(crate) expects_digest: bool,
}

impl VersionCopier<'_> {
    /// Uploads content with `send`. A stream is read again if the target asks for a repetition. If
    /// the target needs a digest that the source has not stored, it is first read to compute that.
    pub(crate) async fn send_content<'s, T>(
        &self,
        Content { version, part, mut opened, mut headers, expects_digest }: Content<'_>,
        send: impl Fn(Payload, HeaderMap) -> BoxFuture<'s, Result<T, Error>>,
    ) -> anyhow::Result<T> {
        let mut retries = self.target.retries();
        loop {
            let mut body = CheckedBody::of(match opened.take() {
                Some(object) => object,
                None => self.read(version, part).await?,
            })?;
            let is_streamed = body.left > SHORT_BYTES;
            let needs_digest = expects_digest || self.target.needs_digests();
            if is_streamed && needs_digest && !headers.contains_key(CONTENT_MD5) {
                let mut md5 = Md5::new();
                while let Some(chunk) = body.next().await? {
                    md5.update(&chunk);
                    self.transfer.pass(0).await;
                }
                headers.insert(CONTENT_MD5, md5_header(&md5.finalize()));
                continue;
            }

            let (payload, failure) = self.payload(body).await?;
            let error = match send(payload, headers.clone()).await {
                Ok(stored) => return Ok(stored),
                Err(error) => error,
            };
            let is_asked = error.is_throttling() || error.s3().is_some_and(|it| it.is_adapted_to);
            if !(is_streamed && is_asked && retries.wait_after(&error, true).await) {
                return Err(failure.or(error));
            }
        }
    }

    /// Returns the body of an object as that of a request.
    async fn payload(&self, mut body: CheckedBody) -> anyhow::Result<(Payload, ReadFailure)> {
        let (length, failure) = (body.left, ReadFailure::default());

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
}

/// A body that yields exactly its announced length, and its last chunk only after a clean end.
pub(crate) struct CheckedBody {
    chunks: BoxStream<'static, anyhow::Result<Bytes>>,
    /// The number of bytes that are still to come.
    left: u64,
}

impl CheckedBody {
    pub(crate) fn of(object: SourceObject) -> anyhow::Result<Self> {
        let left = object.length().context("the source did not send the object's length")?;
        Ok(Self { chunks: object.body, left })
    }

    pub(crate) async fn next(&mut self) -> anyhow::Result<Option<Bytes>> {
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
