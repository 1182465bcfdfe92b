//! Signs requests with Signature Version 4: in the `Authorization` header, or in the query of a
//! presigned URL.
//!
//! Invariant: secrets appear in no `Debug` output.

use std::fmt;
use std::time::{Duration, UNIX_EPOCH};

use aws_sigv4::http_request::{
    PayloadChecksumKind, PercentEncodingMode, SignableBody, SignableRequest, SignatureLocation,
    SigningInstructions, SigningSettings, UriPathNormalizationMode, sign,
};
use aws_sigv4::sign::v4::SigningParams;
use http::{HeaderMap, HeaderValue, Method};

use crate::encode;
use crate::error::Error;

/// The SHA-256 of an empty body in hexadecimal, sent with every request without a body.
pub(crate) const EMPTY_SHA256: &str =
    "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

/// Sent instead of the digest if the signature does not cover the body.
pub(crate) const UNSIGNED_PAYLOAD: &str = "UNSIGNED-PAYLOAD";

/// An access key and its secret.
#[derive(Clone)]
pub struct Credentials(aws_credential_types::Credentials);

impl Credentials {
    /// Makes long-lived credentials.
    pub fn new(access_key: impl Into<String>, secret_key: impl Into<String>) -> Self {
        Self(aws_credential_types::Credentials::from_keys(access_key, secret_key, None))
    }

    /// Adds the token of a temporary session.
    pub fn with_session_token(self, token: impl Into<String>) -> Self {
        let (id, secret) = (self.0.access_key_id(), self.0.secret_access_key());
        Self(aws_credential_types::Credentials::from_keys(id, secret, Some(token.into())))
    }

    /// Adds date, payload digest, token and signature to `headers`, which must already contain
    /// `host`.
    ///
    /// Only text can be signed. So a header of S3 that is not UTF-8 is escaped, and any other one
    /// stays unsigned, which S3 allows.
    pub(crate) fn sign(
        &self,
        region: &str,
        method: &Method,
        target: &str,
        payload_sha256: &str,
        headers: &mut HeaderMap,
    ) -> Result<(), Error> {
        for (_, value) in headers.iter_mut().filter(|(name, _)| name.as_str().starts_with("x-amz-"))
        {
            if let Some(escaped) = wire::text::escape_header(value.as_bytes()) {
                *value = HeaderValue::try_from(escaped).map_err(failed)?;
            }
        }

        let texts = headers.iter().filter_map(|(name, value)| {
            Some((name.as_str(), str::from_utf8(value.as_bytes()).ok()?))
        });
        let body = SignableBody::Precomputed(payload_sha256.to_owned());
        let request = SignableRequest::new(method.as_str(), target, texts, body).map_err(failed)?;
        let mut settings = settings();
        settings.payload_checksum_kind = PayloadChecksumKind::XAmzSha256;

        for header in self.instructions(region, request, settings)?.into_parts().0 {
            let mut value = HeaderValue::from_bytes(header.value().as_bytes()).map_err(failed)?;
            value.set_sensitive(header.sensitive());
            headers.insert(header.name(), value);
        }
        Ok(())
    }

    /// Returns a presigned URL. Its signature covers no header but `host`, and not the body.
    pub(crate) fn presign(
        &self,
        region: &str,
        method: &Method,
        url: &str,
        lifetime: Duration,
    ) -> Result<String, Error> {
        let (headers, body) = (std::iter::empty(), SignableBody::UnsignedPayload);
        let request = SignableRequest::new(method.as_str(), url, headers, body).map_err(failed)?;
        let mut settings = settings();
        settings.signature_location = SignatureLocation::QueryParams;
        settings.expires_in = Some(lifetime);

        let instructions = self.instructions(region, request, settings)?;
        let pairs = instructions.params().iter().map(|(name, value)| (*name, value.as_ref()));
        Ok(format!("{url}?{}", encode::query(&Vec::from_iter(pairs))))
    }

    fn instructions(
        &self,
        region: &str,
        request: SignableRequest<'_>,
        settings: SigningSettings,
    ) -> Result<SigningInstructions, Error> {
        let identity = self.0.clone().into();
        let time = UNIX_EPOCH + Duration::from_millis(wire::clock::now_ms());
        let params = SigningParams::builder().identity(&identity).region(region).name("s3");
        let params = params.time(time).settings(settings).build().map_err(failed)?;
        Ok(sign(request, &params.into()).map_err(failed)?.into_parts().0)
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials")
            .field("access_key", &self.0.access_key_id())
            .finish_non_exhaustive()
    }
}

/// Unlike other services, S3 signs a path exactly as it is sent.
fn settings() -> SigningSettings {
    let mut settings = SigningSettings::default();
    settings.percent_encoding_mode = PercentEncodingMode::Single;
    settings.uri_path_normalization_mode = UriPathNormalizationMode::Disabled;
    settings
}

fn failed(error: impl fmt::Display) -> Error {
    Error::Request(format!("it cannot be signed: {error}"))
}

#[cfg(test)]
mod tests {
    use http::header::{AUTHORIZATION, CONTENT_DISPOSITION, HOST};

    use super::*;

    #[test]
    fn bytes_that_are_not_text_arrive() {
        let latin = HeaderValue::from_bytes(b"caf\xe9").unwrap();
        let mut headers = HeaderMap::from_iter([(HOST, HeaderValue::from_static("h"))]);
        headers.insert(CONTENT_DISPOSITION, latin.clone());
        headers.insert("x-amz-meta-a", latin.clone());
        let credentials = Credentials::new("AKID", "secret");
        credentials.sign("r", &Method::PUT, "/b/k", EMPTY_SHA256, &mut headers).unwrap();

        let signed = "SignedHeaders=host;x-amz-content-sha256;x-amz-date;x-amz-meta-a,";
        assert!(headers[AUTHORIZATION].to_str().unwrap().contains(signed));
        assert_eq!(headers[CONTENT_DISPOSITION], latin);
        assert_eq!(*wire::text::unescape_header(headers["x-amz-meta-a"].as_bytes()), *b"caf\xe9");
    }

    #[test]
    fn secret_is_not_shown() {
        let text = format!("{:?}", Credentials::new("AKID", "hidden").with_session_token("hidden"));
        assert!(text.contains("AKID") && !text.contains("hidden"));
    }
}
