//! Code that the tests of this crate share: Amazon's published credentials, request heads, and a
//! signer for chunked bodies, which shares no code with the decoder under test.

use auth::{
    AuthError, SecretKey, SignatureSettings, SigningKey, UnverifiedSignature, VerifiedRequest,
    parse,
};
use hmac::{Hmac, KeyInit, Mac};
use http::Request;
use http::request::Parts;
use sha2::{Digest, Sha256};

/// The credentials in the examples of Amazon's S3 guide.
pub(crate) const ACCESS_KEY: &str = "AKIAIOSFODNN7EXAMPLE";
pub(crate) const SECRET: &str = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY";
/// The time of these examples, 2013-05-24T00:00:00Z.
pub(crate) const NOW_MS: u64 = 1_369_353_600_000;
pub(crate) const TIMESTAMP: &str = "20130524T000000Z";
pub(crate) const SCOPE: &str = "20130524/us-east-1/s3/aws4_request";
pub(crate) const EMPTY_SHA256: &str =
    "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

pub(crate) fn secret() -> SecretKey {
    SecretKey::new(SECRET.to_owned())
}

pub(crate) fn parts(method: &str, uri: &str, headers: &[(&str, &str)]) -> Parts {
    let mut request = Request::builder().method(method).uri(uri);
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    request.body(()).unwrap().into_parts().0
}

/// Parses and verifies a request at `now_ms`, with the key for the scope that it names.
pub(crate) fn authenticate_at(
    parts: &Parts,
    now_ms: u64,
    settings: &SignatureSettings,
) -> Result<VerifiedRequest, AuthError> {
    match parse(parts, now_ms, settings)? {
        UnverifiedSignature::V4(presented) => {
            let key = SigningKey::derive(
                &secret(),
                presented.day(),
                presented.region(),
                presented.service(),
            )
            .unwrap();
            presented.verify(parts, &key)
        }
        UnverifiedSignature::V2(presented) => presented.verify(parts, &secret(), None),
        UnverifiedSignature::Anonymous(_) => Err(AuthError::AccessDenied),
    }
}

/// Parses and verifies a request at the time of the examples.
pub(crate) fn authenticate(parts: &Parts) -> Result<VerifiedRequest, AuthError> {
    authenticate_at(parts, NOW_MS, &SignatureSettings::default())
}

pub(crate) fn authorization(signed_headers: &str, signature: &str) -> String {
    format!(
        "AWS4-HMAC-SHA256 \
         Credential={ACCESS_KEY}/{SCOPE},SignedHeaders={signed_headers},Signature={signature}"
    )
}

pub(crate) fn hmac(key: &[u8], message: &[u8]) -> Vec<u8> {
    let mut mac = Hmac::<Sha256>::new_from_slice(key).unwrap();
    mac.update(message);
    mac.finalize().into_bytes().to_vec()
}

pub(crate) fn sha256_hex(bytes: &[u8]) -> String {
    hex::encode(Sha256::digest(bytes))
}

/// Returns the signing key of the examples, computed by the formula in the guide.
pub(crate) fn signing_key() -> Vec<u8> {
    ["20130524", "us-east-1", "s3", "aws4_request"]
        .iter()
        .fold(format!("AWS4{SECRET}").into_bytes(), |key, part| hmac(&key, part.as_bytes()))
}

/// Signs a canonical request.
pub(crate) fn sign_canonical(canonical_request: &str) -> String {
    let string_to_sign = format!(
        "AWS4-HMAC-SHA256\n{TIMESTAMP}\n{SCOPE}\n{}",
        sha256_hex(canonical_request.as_bytes())
    );
    hex::encode(hmac(&signing_key(), string_to_sign.as_bytes()))
}

/// Returns a head that is signed in the header. The caller supplies its canonical path and query.
pub(crate) fn signed_head(
    method: &str,
    uri: &str,
    canonical_path: &str,
    canonical_query: &str,
) -> Parts {
    let canonical = format!(
        "{method}\n{canonical_path}\n{canonical_query}\nhost:h\n\
         x-amz-content-sha256:UNSIGNED-PAYLOAD\nx-amz-date:{TIMESTAMP}\n\n\
         host;x-amz-content-sha256;x-amz-date\nUNSIGNED-PAYLOAD"
    );
    let authorization =
        authorization("host;x-amz-content-sha256;x-amz-date", &sign_canonical(&canonical));
    let headers = [
        ("host", "h"),
        ("x-amz-content-sha256", "UNSIGNED-PAYLOAD"),
        ("x-amz-date", TIMESTAMP),
        ("authorization", authorization.as_str()),
    ];
    parts(method, uri, &headers)
}

/// Returns a head whose body is chunked in `mode`, and its signature, with which the chain of
/// chunks begins.
pub(crate) fn chunked_head(mode: &str, decoded_len: u64, trailers: &[&str]) -> (Parts, String) {
    let len = decoded_len.to_string();
    let declared = trailers.join(",");
    let mut headers = vec![
        ("host", "h"),
        ("x-amz-content-sha256", mode),
        ("x-amz-date", TIMESTAMP),
        ("x-amz-decoded-content-length", len.as_str()),
    ];
    if !trailers.is_empty() {
        headers.push(("x-amz-trailer", declared.as_str()));
    }

    let names: Vec<&str> = headers.iter().map(|(name, _)| *name).collect();
    let lines: String = headers.iter().map(|(name, value)| format!("{name}:{value}\n")).collect();
    let names = names.join(";");
    let signature = sign_canonical(&format!("PUT\n/b/k\n\n{lines}\n{names}\n{mode}"));
    let authorization = authorization(&names, &signature);
    headers.push(("authorization", authorization.as_str()));
    (parts("PUT", "/b/k", &headers), signature)
}

/// Frames chunks as `aws-chunked`, with or without signatures.
pub(crate) struct Framer {
    previous: Option<String>,
    pub wire: Vec<u8>,
}

impl Framer {
    pub(crate) fn signed(seed: &str) -> Self {
        Framer { previous: Some(seed.to_owned()), wire: Vec::new() }
    }

    pub(crate) fn unsigned() -> Self {
        Framer { previous: None, wire: Vec::new() }
    }

    fn next_signature(&mut self, algorithm: &str, tail: &str) -> Option<String> {
        let previous = self.previous.as_ref()?;
        let string = format!("{algorithm}\n{TIMESTAMP}\n{SCOPE}\n{previous}\n{tail}");
        self.previous = Some(hex::encode(hmac(&signing_key(), string.as_bytes())));
        self.previous.clone()
    }

    /// Adds a chunk. An empty one is the final chunk. Its line end comes from the end of the
    /// trailers.
    pub(crate) fn chunk(&mut self, data: &[u8]) {
        let tail = format!("{EMPTY_SHA256}\n{}", sha256_hex(data));
        self.wire.extend_from_slice(format!("{:x}", data.len()).as_bytes());
        if let Some(signature) = self.next_signature("AWS4-HMAC-SHA256-PAYLOAD", &tail) {
            self.wire.extend_from_slice(format!(";chunk-signature={signature}").as_bytes());
        }
        self.wire.extend_from_slice(b"\r\n");
        self.wire.extend_from_slice(data);
        if !data.is_empty() {
            self.wire.extend_from_slice(b"\r\n");
        }
    }

    /// Adds all trailers and, if chunks are signed, their signature.
    pub(crate) fn trailers(&mut self, trailers: &[(&str, &str)]) {
        let mut canonical = String::new();
        for (name, value) in trailers {
            self.wire.extend_from_slice(format!("{name}:{value}\r\n").as_bytes());
            canonical += &format!("{name}:{value}\n");
        }
        if let Some(signature) =
            self.next_signature("AWS4-HMAC-SHA256-TRAILER", &sha256_hex(canonical.as_bytes()))
        {
            self.wire
                .extend_from_slice(format!("x-amz-trailer-signature:{signature}\r\n").as_bytes());
        }
    }

    pub(crate) fn end(mut self) -> Vec<u8> {
        self.wire.extend_from_slice(b"\r\n");
        self.wire
    }
}
