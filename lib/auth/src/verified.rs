//! A request whose signature was verified, and the decoder of its body.

use http::HeaderMap;
use wire::clock::UnixMs;

use crate::chunk::{ChunkDecoder, ChunkSigner};
use crate::error::AuthError;
use crate::payload::Payload;

/// How a request was signed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Scheme {
    /// SigV4 in the `Authorization` header.
    HeaderV4,
    /// SigV4 in the query: a presigned URL.
    QueryV4,
    /// SigV2 in the `Authorization` header.
    HeaderV2,
    /// SigV2 in the query: a presigned URL of an old client.
    QueryV2,
    /// SigV4 in the fields of a POST form.
    FormV4,
    /// SigV2 in the fields of a POST form.
    FormV2,
}

/// How and when a request was signed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Signature {
    /// How it was signed.
    pub scheme: Scheme,
    /// When it was signed. None if the scheme does not say.
    pub signed_ms: Option<UnixMs>,
}

/// A request with a valid signature.
#[derive(Debug, Clone)]
pub struct Verified {
    access_key: String,
    signature: Signature,
    payload: Payload,
    /// Checks the signatures of chunks. `None` if they are not signed.
    signer: Option<ChunkSigner>,
    has_lost_empty_length: bool,
}

impl Verified {
    pub(crate) fn new(
        access_key: &str,
        signature: Signature,
        payload: &Payload,
        signer: Option<ChunkSigner>,
    ) -> Self {
        Verified {
            access_key: access_key.to_owned(),
            signature,
            payload: payload.clone(),
            signer,
            has_lost_empty_length: false,
        }
    }

    pub(crate) fn with_lost_empty_length(self) -> Self {
        Self { has_lost_empty_length: true, ..self }
    }

    /// Returns whether the client signed `Content-Length: 0` and the header did not arrive.
    pub fn has_lost_empty_length(&self) -> bool {
        self.has_lost_empty_length
    }

    /// Returns the access key whose secret signed the request.
    pub fn access_key(&self) -> &str {
        &self.access_key
    }

    /// Returns how the request was signed.
    pub fn scheme(&self) -> Scheme {
        self.signature.scheme
    }

    /// Returns how and when the request was signed.
    pub fn signature(&self) -> Signature {
        self.signature
    }

    /// Returns whether the request is a presigned URL.
    pub fn is_presigned(&self) -> bool {
        match self.signature.scheme {
            Scheme::HeaderV4 | Scheme::HeaderV2 | Scheme::FormV4 | Scheme::FormV2 => false,
            Scheme::QueryV4 | Scheme::QueryV2 => true,
        }
    }

    /// Returns how the body is protected.
    pub fn payload(&self) -> &Payload {
        &self.payload
    }

    /// Returns the decoder of an `aws-chunked` body, or `None` if the body is plain. Refuses
    /// headers without the length of the decoded body.
    pub fn chunk_decoder(&self, headers: &HeaderMap) -> Result<Option<ChunkDecoder>, AuthError> {
        ChunkDecoder::for_payload(&self.payload, self.signer.clone(), headers)
    }
}

/// Like [`Verified::chunk_decoder`], for a request without a signature.
pub fn anonymous_chunk_decoder(
    payload: &Payload,
    headers: &HeaderMap,
) -> Result<Option<ChunkDecoder>, AuthError> {
    ChunkDecoder::for_payload(payload, None, headers)
}
