//! Request bodies: payloads in memory or streamed, always of known length.
//!
//! Chunks in memory are shared, not copied, and can be sent again. A stream can be sent only once.
//! If a stream yields fewer or more bytes than announced, the exchange fails, so that no server
//! stores an incomplete object.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::Stream;
use hyper::body::{Body, Frame, SizeHint};
use md5::Md5;
use sha2::{Digest, Sha256};

type ByteStream = Pin<Box<dyn Stream<Item = io::Result<Bytes>> + Send>>;

/// The body of a PUT.
pub struct Payload {
    length: u64,
    sha256: Option<String>,
    source: PayloadSource,
}

enum PayloadSource {
    Empty,
    One(Bytes),
    Chunks(Vec<Bytes>),
    Stream(ByteStream),
}

impl Payload {
    /// Makes an empty payload.
    pub fn empty() -> Self {
        Self { length: 0, sha256: None, source: PayloadSource::Empty }
    }

    /// Makes a payload of several chunks, which are sent one after the other without being joined.
    pub fn chunks(chunks: Vec<Bytes>) -> Self {
        let length = chunks.iter().map(|chunk| chunk.len() as u64).sum();
        Self { length, sha256: None, source: PayloadSource::Chunks(chunks) }
    }

    /// Makes a payload from a stream that must yield exactly `length` bytes. It is sent unsigned
    /// unless [`with_sha256`](Self::with_sha256) provides its digest, and it cannot be retried.
    pub fn stream(
        length: u64,
        stream: impl Stream<Item = io::Result<Bytes>> + Send + 'static,
    ) -> Self {
        Self { length, sha256: None, source: PayloadSource::Stream(Box::pin(stream)) }
    }

    /// Sets the payload's SHA-256, so that it is not computed again.
    pub fn with_sha256(mut self, digest: [u8; 32]) -> Self {
        self.sha256 = Some(hex::encode(digest));
        self
    }

    /// Returns the length in bytes.
    pub fn length(&self) -> u64 {
        self.length
    }

    /// Returns the digest in hexadecimal, computing it if needed. `None` for a stream without a
    /// given digest.
    pub(crate) fn sha256(&self) -> Option<String> {
        self.sha256.clone().or_else(|| self.hash::<Sha256>().map(hex::encode))
    }

    /// Returns the MD5, or `None` for a stream.
    pub(crate) fn md5(&self) -> Option<Vec<u8>> {
        self.hash::<Md5>()
    }

    fn hash<D: Digest>(&self) -> Option<Vec<u8>> {
        let mut hasher = D::new();
        match &self.source {
            PayloadSource::Empty => {}
            PayloadSource::One(bytes) => hasher.update(bytes),
            PayloadSource::Chunks(chunks) => chunks.iter().for_each(|chunk| hasher.update(chunk)),
            PayloadSource::Stream(_) => return None,
        }
        Some(hasher.finalize().to_vec())
    }

    /// Returns a copy of the payload for another attempt, or `None` if it can be sent only once.
    pub(crate) fn try_clone(&self) -> Option<Self> {
        let source = match &self.source {
            PayloadSource::Empty => PayloadSource::Empty,
            PayloadSource::One(bytes) => PayloadSource::One(bytes.clone()),
            PayloadSource::Chunks(chunks) => PayloadSource::Chunks(chunks.clone()),
            PayloadSource::Stream(_) => return None,
        };
        Some(Self { length: self.length, sha256: self.sha256.clone(), source })
    }

    pub(crate) fn into_body(self) -> RequestBody {
        let parts = match self.source {
            PayloadSource::Empty => BodyChunks::Chunks(Vec::new().into_iter()),
            PayloadSource::One(bytes) => BodyChunks::One(Some(bytes)),
            PayloadSource::Chunks(chunks) => BodyChunks::Chunks(chunks.into_iter()),
            PayloadSource::Stream(stream) => BodyChunks::Stream(stream),
        };
        RequestBody { left: self.length, parts }
    }
}

impl From<Bytes> for Payload {
    fn from(bytes: Bytes) -> Self {
        Self { length: bytes.len() as u64, sha256: None, source: PayloadSource::One(bytes) }
    }
}

impl From<Vec<u8>> for Payload {
    fn from(bytes: Vec<u8>) -> Self {
        Self::from(Bytes::from(bytes))
    }
}

impl From<&'static [u8]> for Payload {
    fn from(bytes: &'static [u8]) -> Self {
        Self::from(Bytes::from_static(bytes))
    }
}

/// A payload that is being sent.
pub(crate) struct RequestBody {
    left: u64,
    parts: BodyChunks,
}

enum BodyChunks {
    One(Option<Bytes>),
    Chunks(std::vec::IntoIter<Bytes>),
    Stream(ByteStream),
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, io::Error>>> {
        let next = match &mut self.parts {
            BodyChunks::One(bytes) => bytes.take().map(Ok),
            BodyChunks::Chunks(chunks) => chunks.next().map(Ok),
            BodyChunks::Stream(stream) => match stream.as_mut().poll_next(context) {
                Poll::Ready(next) => next,
                Poll::Pending => return Poll::Pending,
            },
        };

        Poll::Ready(match next {
            Some(Ok(bytes)) if bytes.len() as u64 > self.left => {
                Some(Err(io::Error::other("body is longer than announced")))
            }
            Some(Ok(bytes)) => {
                self.left -= bytes.len() as u64;
                Some(Ok(Frame::data(bytes)))
            }
            Some(Err(error)) => Some(Err(error)),
            None if self.left > 0 => {
                Some(Err(io::Error::other(format!("body ended {} bytes early", self.left))))
            }
            None => None,
        })
    }

    fn is_end_stream(&self) -> bool {
        // A stream is always polled to its end, to notice if it is too long.
        self.left == 0 && !matches!(self.parts, BodyChunks::Stream(_))
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.left)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::stream;
    use http_body_util::BodyExt;

    use super::*;
    use crate::sign::EMPTY_SHA256;

    async fn collect(payload: Payload) -> Result<Bytes, io::Error> {
        payload.into_body().collect().await.map(|collected| collected.to_bytes())
    }

    #[tokio::test]
    async fn chunks_are_sent_in_order_and_can_be_sent_again() {
        let payload = Payload::chunks(vec![
            Bytes::from_static(b"ab"),
            Bytes::new(),
            Bytes::from_static(b"c"),
        ]);
        assert_eq!(payload.length(), 3);
        assert_eq!(payload.sha256(), Payload::from(b"abc".as_slice()).sha256());
        assert_eq!(collect(payload.try_clone().unwrap()).await.unwrap(), "abc");
        assert_eq!(collect(payload).await.unwrap(), "abc");
        assert_eq!(Payload::empty().sha256().unwrap(), EMPTY_SHA256);
    }

    #[tokio::test]
    async fn stream_of_wrong_length_fails() {
        let chunk = || stream::iter([Ok(Bytes::from_static(b"abc"))]);
        assert_eq!(collect(Payload::stream(3, chunk())).await.unwrap(), "abc");
        assert!(
            collect(Payload::stream(4, chunk())).await.unwrap_err().to_string().contains("early")
        );
        assert!(
            collect(Payload::stream(2, chunk())).await.unwrap_err().to_string().contains("longer")
        );
        assert!(Payload::stream(3, chunk()).try_clone().is_none());
        assert!(Payload::stream(3, chunk()).sha256().is_none());
    }
}
