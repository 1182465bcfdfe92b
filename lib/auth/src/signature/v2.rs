//! SigV2: an HMAC-SHA1 of a string with method, date or expiry, `x-amz-*` headers and resource.
//!
//! Old clients send it in the `Authorization` header (git-annex, NAS boxes) or make URLs with it
//! (`aws s3 presign`, boto3 in us-east-1). Of the query, SigV2 signs only a fixed list of
//! sub-resources. Other sub-resources are rejected, because anybody who has seen the request could
//! have added them.
//!
//! When clients presign a request, they move its `x-amz-*` headers into the query, and sign them
//! like headers. If the signature is in the `Authorization` header, no client signs such query
//! parameters, so they are rejected.
//!
//! The secret key never leaves OM, so the caller sends [`SignatureV2::strings_to_sign`] there to be
//! signed.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::header::{CONTENT_TYPE, HeaderName};
use http::request::Parts;

use crate::error::{AuthError, SignatureMismatch, clip};
use crate::redact::{self, REDACTED};
use crate::signature::key::{SecretKey, same_signature, sign_v2};
use crate::signature::parse;
use crate::signature::payload::PayloadMode;
use crate::signature::settings::SignatureSettings;
use crate::signature::v4::{ACCESS_KEY_BYTES_MAX, header_date};
use crate::signature::verified::{SignatureInfo, SignatureScheme, VerifiedRequest};
use crate::uri;

/// Query parameters that are part of the signed resource (S3 developer guide, "Signing and
/// authenticating REST requests", and what botocore and boto sign beyond it).
const SIGNED_SUBRESOURCES: [&str; 35] = [
    "accelerate",
    "acl",
    "analytics",
    "cors",
    "defaultObjectAcl",
    "delete",
    "inventory",
    "lifecycle",
    "location",
    "logging",
    "metrics",
    "notification",
    "object-lock",
    "partNumber",
    "policy",
    "replication",
    "requestPayment",
    "response-cache-control",
    "response-content-disposition",
    "response-content-encoding",
    "response-content-language",
    "response-content-type",
    "response-expires",
    "restore",
    "select",
    "select-type",
    "storageClass",
    "tagging",
    "torrent",
    "uploadId",
    "uploads",
    "versionId",
    "versioning",
    "versions",
    "website",
];

/// Sub-resources that are newer than SigV2, so no client signs them with it.
const UNCOVERED_SUBRESOURCES: [&str; 24] = [
    "attributes",
    "changes",
    "default-storage-class",
    "encryption",
    "intelligent-tiering",
    "legal-hold",
    "metadataConfiguration",
    "metadataTable",
    "mirrorRecord",
    "ownershipControls",
    "policyStatus",
    "publicAccessBlock",
    "renameObject",
    "retention",
    "session",
    "snapshotName",
    "snapshots",
    "abac",
    "annotation",
    "append",
    "metadataAnnotationTable",
    "metadataInventoryTable",
    "metadataJournalTable",
    "Action",
];

/// A SigV2 signature, after all checks that need no secret.
#[derive(Debug, Clone)]
pub struct SignatureV2 {
    access_key: String,
    /// The expiry or the date as sent, because the signature covers it.
    time: String,
    /// When the request was signed. Only a signature in the header tells it.
    signed_ms: Option<u64>,
    /// Base64.
    signature: String,
    payload: PayloadMode,
    scheme: SignatureScheme,
}

impl SignatureV2 {
    /// Parses what follows `AWS ` in the header: `access key:signature`.
    pub(crate) fn from_header(
        parts: &Parts,
        credential: &str,
        now_ms: i64,
        settings: &SignatureSettings,
    ) -> Result<Self, AuthError> {
        if !settings.sigv2_header || !settings.sigv2_presign {
            return Err(AuthError::SigV2Refused);
        }
        let (access_key, signature) = credential.trim().rsplit_once(':').unwrap_or_default();
        if access_key.is_empty() || access_key.len() > ACCESS_KEY_BYTES_MAX {
            return Err(AuthError::InvalidAccessKeyId { access_key: clip(access_key) });
        }
        let (date, signed_ms) = header_date(parts, now_ms, settings)?;

        let query = parts.uri.query().unwrap_or("");
        if let Some((name, _)) = uri::pairs(query).find(|(name, _)| stands_for_header(name)) {
            return Err(AuthError::QueryV2Uncovered { name: clip(name) });
        }
        let payload = check_coverage(parts, query)?;

        Ok(SignatureV2 {
            access_key: access_key.to_owned(),
            // `x-amz-date` is signed among the other headers, and `Date` does not count then.
            time: if parts.headers.contains_key("x-amz-date") {
                String::new()
            } else {
                date.to_owned()
            },
            signed_ms: u64::try_from(signed_ms).ok(),
            signature: signature.to_owned(),
            payload,
            scheme: SignatureScheme::HeaderV2,
        })
    }

    pub(crate) fn from_query(
        parts: &Parts,
        query: &str,
        now_ms: i64,
        settings: &SignatureSettings,
    ) -> Result<Self, AuthError> {
        if !settings.sigv2_presign {
            return Err(AuthError::SigV2Refused);
        }

        let [access_key, expires, signature] = query_parameters(query)?;
        if access_key.is_empty() || access_key.len() > ACCESS_KEY_BYTES_MAX {
            return Err(AuthError::InvalidAccessKeyId { access_key: clip(&access_key) });
        }

        let digits_only = !expires.is_empty() && expires.bytes().all(|byte| byte.is_ascii_digit());
        let seconds: i64 = match expires.parse() {
            Ok(seconds) if digits_only => seconds,
            _ => return Err(AuthError::QueryV2Date { value: clip(&expires) }),
        };
        let expires_ms = seconds.saturating_mul(1000);
        if now_ms >= expires_ms {
            return Err(AuthError::Expired { lifetime_s: None, expires_ms, now_ms });
        }

        let payload = check_coverage(parts, query)?;
        Ok(SignatureV2 {
            access_key,
            time: expires,
            signed_ms: None,
            signature,
            payload,
            scheme: SignatureScheme::QueryV2,
        })
    }

    /// Checks the fields of a POST form. Its signature covers only the form's policy.
    pub(crate) fn from_form(access_key: &str, signature: &str) -> Result<Self, AuthError> {
        if access_key.is_empty() || access_key.len() > ACCESS_KEY_BYTES_MAX {
            return Err(AuthError::InvalidAccessKeyId { access_key: clip(access_key) });
        }
        Ok(SignatureV2 {
            access_key: access_key.to_owned(),
            time: String::new(),
            signed_ms: None,
            signature: signature.to_owned(),
            payload: PayloadMode::Unsigned,
            scheme: SignatureScheme::FormV2,
        })
    }

    /// Returns the access key that the request names.
    pub fn access_key(&self) -> &str {
        &self.access_key
    }

    /// Returns how the body is protected.
    pub fn payload(&self) -> &PayloadMode {
        &self.payload
    }

    /// Returns the strings that a valid signature may cover. For a bucket there are two, because
    /// some clients sign a trailing slash that they do not send. `host_bucket` is the bucket that
    /// the host names, if any.
    pub fn strings_to_sign(&self, parts: &Parts, host_bucket: Option<&str>) -> Vec<String> {
        let path = parts.uri.path();
        let resource = match host_bucket {
            Some(bucket) => format!("/{bucket}{path}"),
            None => path.to_owned(),
        };
        let mut resources = vec![resource.clone()];
        let bare = resource.strip_prefix('/').unwrap_or(&resource);
        let bare = bare.strip_suffix('/').unwrap_or(bare);
        // `/bucket//` is not a bucket, but the key `/` in it.
        if !bare.is_empty() && !bare.contains('/') {
            resources.push(match resource.strip_suffix('/') {
                Some(bare) => bare.to_owned(),
                None => resource + "/",
            });
        }

        // Clients in Go send `?acl=` and sign `?acl`. Both mean the same.
        let query = parts.uri.query().unwrap_or("");
        let mut endings = vec![subresources(query, true), subresources(query, false)];
        endings.dedup();

        let pairs = endings
            .iter()
            .flat_map(|ending| resources.iter().map(move |resource| (resource, ending)));
        pairs.map(|(resource, ending)| self.string_to_sign(parts, resource, ending)).collect()
    }

    /// Returns whether the request has this signature.
    pub fn is_signature(&self, signature: &[u8; 20]) -> bool {
        same_signature(STANDARD.encode(signature).as_bytes(), self.signature.as_bytes())
    }

    /// Compares the signature with the correct one for `string_to_sign`, which is
    /// one of [`Self::strings_to_sign`].
    pub fn check(
        &self,
        string_to_sign: &str,
        right_signature: &[u8; 20],
    ) -> Result<VerifiedRequest, AuthError> {
        if self.is_signature(right_signature) {
            let signature = SignatureInfo { scheme: self.scheme, signed_ms: self.signed_ms };
            return Ok(VerifiedRequest::new(signature, &self.payload, None));
        }

        Err(AuthError::SignatureDoesNotMatch(Box::new(SignatureMismatch {
            access_key: self.access_key.clone(),
            string_to_sign: match self.scheme {
                SignatureScheme::FormV2 => REDACTED.to_owned(),
                _ => redact::string_to_sign_v2(string_to_sign),
            },
            canonical_request: None,
            hint: "Check your secret access key and signing method.".to_owned(),
        })))
    }

    /// Like [`Self::check`] for all strings to sign, for a caller that has the secret.
    pub fn verify(
        &self,
        parts: &Parts,
        secret: &SecretKey,
        host_bucket: Option<&str>,
    ) -> Result<VerifiedRequest, AuthError> {
        let mut refusal = AuthError::AccessDenied;
        for (position, string) in self.strings_to_sign(parts, host_bucket).iter().enumerate() {
            match self.check(string, &sign_v2(secret, string)) {
                Ok(verified) => return Ok(verified),
                // The error shows the first string, which is the form that S3 documents.
                Err(error) if position == 0 => refusal = error,
                Err(_) => {}
            }
        }
        Err(refusal)
    }

    fn string_to_sign(&self, parts: &Parts, resource: &str, subresources: &[u8]) -> String {
        let query = parts.uri.query().unwrap_or("");
        let mut out = Vec::with_capacity(256);
        out.extend_from_slice(parts.method.as_str().as_bytes());
        for name in [HeaderName::from_static("content-md5"), CONTENT_TYPE] {
            out.push(b'\n');
            write_header_or_parameter(parts, query, &name, &mut out);
        }
        out.push(b'\n');
        out.extend_from_slice(self.time.as_bytes());
        out.push(b'\n');
        write_amz_headers(parts, query, &mut out);
        out.extend_from_slice(resource.as_bytes());
        out.extend_from_slice(subresources);
        String::from_utf8_lossy(&out).into_owned()
    }
}

/// Rejects sub-resources and payload modes that SigV2 cannot protect. Returns how the body is
/// protected.
fn check_coverage(parts: &Parts, query: &str) -> Result<PayloadMode, AuthError> {
    if let Some(name) = uri::pairs(query)
        .map(|(name, _)| name)
        .find(|name| UNCOVERED_SUBRESOURCES.iter().any(|uncovered| uri::is(name, uncovered)))
    {
        return Err(AuthError::QueryV2Uncovered { name: clip(name) });
    }
    if let Some((name, _)) = uri::pairs(query).find(|(name, value)| hides_subresource(name, value))
    {
        return Err(AuthError::QueryV2Uncovered { name: clip(name) });
    }

    // Every x-amz-* header is signed, including this one.
    let payload = parse::payload_header(&parts.headers)?.unwrap_or(PayloadMode::Unsigned);
    if payload.has_signed_chunks() {
        return Err(AuthError::StreamingUnsignedRequest);
    }
    Ok(payload)
}

/// Returns whether the gateway could take a query parameter with this raw name for a header.
fn stands_for_header(name: &str) -> bool {
    let name = uri::decode(name).to_ascii_lowercase();
    ["x-amz-", "content-", "if-"].iter().any(|prefix| name.starts_with(prefix))
        || ["cache-control", "expires", "range"].contains(&name.as_str())
}

/// Returns AWSAccessKeyId, Expires and Signature, decoded. Each must appear exactly once.
fn query_parameters(query: &str) -> Result<[String; 3], AuthError> {
    let mut found: [Option<String>; 3] = Default::default();
    for (name, value) in uri::pairs(query) {
        let Some(slot) = ["AWSAccessKeyId", "Expires", "Signature"]
            .iter()
            .position(|wanted| uri::is(name, wanted))
        else {
            continue;
        };
        if found[slot].replace(uri::decode(value)).is_some() {
            return Err(AuthError::QueryV2Incomplete);
        }
    }

    match found {
        [Some(access_key), Some(expires), Some(signature)] => Ok([access_key, expires, signature]),
        _ => Err(AuthError::QueryV2Incomplete),
    }
}

/// Writes the value of a header, or of the parameter with its name if there is no such header.
fn write_header_or_parameter(parts: &Parts, query: &str, name: &HeaderName, out: &mut Vec<u8>) {
    if let Some(value) = parts.headers.get(name) {
        out.extend_from_slice(value.as_bytes().trim_ascii());
    } else if let Some((_, value)) =
        uri::pairs(query).find(|(other, _)| uri::is_ignoring_case(other, name.as_str()))
    {
        out.extend(uri::decoded_value(value));
    }
}

/// Writes a `name:value` line for every `x-amz-*` header and every parameter
/// with such a name, sorted by name.
fn write_amz_headers(parts: &Parts, query: &str, out: &mut Vec<u8>) {
    let mut lines: BTreeMap<String, Vec<u8>> = BTreeMap::new();
    for (name, value) in uri::pairs(query) {
        let name = uri::decode(name).to_ascii_lowercase();
        if name.starts_with("x-amz-") {
            lines.entry(name).or_insert_with(|| uri::decoded_value(value).collect());
        }
    }

    for name in parts.headers.keys().filter(|name| name.as_str().starts_with("x-amz-")) {
        // Unlike SigV4, SigV2 keeps the spaces inside a value.
        let values: Vec<&[u8]> =
            parts.headers.get_all(name).iter().map(|value| value.as_bytes().trim_ascii()).collect();
        lines.insert(name.as_str().to_owned(), values.join(&b','));
    }

    for (name, value) in lines {
        out.extend_from_slice(name.as_bytes());
        out.push(b':');
        out.extend_from_slice(&value);
        out.push(b'\n');
    }
}

/// Returns whether the value of a signed sub-resource contains another one. Values are signed
/// decoded, so the holder of a URL could turn `uploadId=a&versionId=b` into
/// `uploadId=a%26versionId=b`, which has the same signature.
fn hides_subresource(name: &str, value: &str) -> bool {
    let is_signed = |name: &str| SIGNED_SUBRESOURCES.iter().any(|wanted| uri::is(name, wanted));
    let value: Vec<u8> = uri::decoded_value(value).collect();
    let mut pieces = value.split(|byte| *byte == b'&').skip(1);
    is_signed(name)
        && pieces.any(|piece| {
            let hidden = piece.split(|byte| *byte == b'=').next().unwrap_or_default();
            SIGNED_SUBRESOURCES.iter().any(|wanted| wanted.as_bytes() == hidden)
        })
}

/// Returns the signed sub-resources, sorted and with decoded values: `?acl&versionId=x`.
fn subresources(query: &str, keeps_empty_values: bool) -> Vec<u8> {
    let mut found: Vec<(&str, Option<Vec<u8>>)> = query
        .split('&')
        .filter_map(|pair| {
            let (name, value) = match pair.split_once('=') {
                Some((name, "")) if !keeps_empty_values => (name, None),
                Some((name, value)) => (name, Some(uri::decoded_value(value).collect())),
                None => (pair, None),
            };
            SIGNED_SUBRESOURCES
                .iter()
                .find(|wanted| uri::is(name, wanted))
                .map(|wanted| (*wanted, value))
        })
        .collect();
    found.sort();

    let mut out = Vec::new();
    for (position, (name, value)) in found.iter().enumerate() {
        out.push(if position == 0 { b'?' } else { b'&' });
        out.extend_from_slice(name.as_bytes());
        if let Some(value) = value {
            out.push(b'=');
            out.extend_from_slice(value);
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::UnverifiedSignature;
    use crate::signature::parse::parse;
    use http::Request;

    const NOW_MS: u64 = 1_175_135_000_000;

    fn secret() -> SecretKey {
        SecretKey::new("wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY".to_owned())
    }

    fn parts(method: &str, uri: &str, headers: &[(&str, &str)]) -> Parts {
        let mut request = Request::builder().method(method).uri(uri);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        request.body(()).unwrap().into_parts().0
    }

    fn verify(parts: &Parts, host_bucket: Option<&str>) -> Result<VerifiedRequest, AuthError> {
        match parse(parts, NOW_MS, &SignatureSettings::default())? {
            UnverifiedSignature::V2(presented) => presented.verify(parts, &secret(), host_bucket),
            other => panic!("{other:?}"),
        }
    }

    /// A URL signed over the string given here, which the test writes out by hand.
    fn signed(uri: &str, string_to_sign: &str) -> String {
        let signature = STANDARD.encode(sign_v2(&secret(), string_to_sign));
        let signature = signature.replace('+', "%2B").replace('/', "%2F").replace('=', "%3D");
        let glue = if uri.contains('?') { '&' } else { '?' };
        format!(
            "{uri}{glue}AWSAccessKeyId=AKIAIOSFODNN7EXAMPLE&Expires=1175139620&\
             Signature={signature}"
        )
    }

    #[test]
    fn documented_presigned_url_verifies_on_a_bucket_host() {
        // S3 developer guide, "Query string request authentication alternative": bucket johnsmith
        // by host.
        let uri = "/photos/puppy.jpg?AWSAccessKeyId=AKIAIOSFODNN7EXAMPLE\
                   &Signature=NpgCjnDzrM%2BWFzoENXmpNDUsSn8%3D&Expires=1175139620";
        let parts = parts("GET", uri, &[("host", "johnsmith.s3.amazonaws.com")]);
        assert_eq!(verify(&parts, Some("johnsmith")).unwrap().scheme(), SignatureScheme::QueryV2);
        assert_eq!(verify(&parts, None).unwrap_err().s3_code(), "SignatureDoesNotMatch");
    }

    #[test]
    fn subresources_and_moved_headers_are_signed() {
        let string =
            "PUT\n\ntext/plain\n1175139620\nx-amz-acl:private\n/b/k%20e?partNumber=1&uploadId=a/b";
        let uri = signed(
            "/b/k%20e?uploadId=a%2Fb&\
             partNumber=1&x-amz-acl=private&content-type=text%2Fplain&x-id=1",
            string,
        );

        assert!(verify(&parts("PUT", &uri, &[]), None).is_ok());
        assert!(verify(&parts("PUT", &uri, &[("content-type", "text/plain")]), None).is_ok());
        for header in
            [("x-amz-acl", "public-read"), ("x-amz-meta-a", "1"), ("content-type", "text/html")]
        {
            let error = verify(&parts("PUT", &uri, &[header]), None).unwrap_err();
            assert_eq!(error.s3_code(), "SignatureDoesNotMatch", "{header:?}");
        }
        assert!(verify(&parts("GET", &uri, &[]), None).is_err());
        assert!(verify(&parts("PUT", &format!("{uri}&acl"), &[]), None).is_err());
    }

    #[test]
    fn bucket_may_be_signed_with_or_without_its_slash() {
        for (sent, signed_as) in [("/b", "/b/"), ("/b/", "/b"), ("/b", "/b"), ("/b/", "/b/")] {
            let uri = signed(sent, &format!("GET\n\n\n1175139620\n{signed_as}"));
            assert!(verify(&parts("GET", &uri, &[]), None).is_ok(), "{sent} {signed_as}");
        }
        for (sent, signed_as) in [("/b/k", "/b/k/"), ("/b//", "/b/"), ("/b//", "/b"), ("//", "/")] {
            let uri = signed(sent, &format!("GET\n\n\n1175139620\n{signed_as}"));
            assert!(verify(&parts("GET", &uri, &[]), None).is_err(), "{sent} {signed_as}");
        }
    }

    #[test]
    fn incomplete_expired_and_uncovered_urls_are_refused() {
        let base = "/b/k?AWSAccessKeyId=A&Signature=c2ln";
        for (uri, code, words) in [
            (base.to_owned(), "AccessDenied", "Query-string authentication requires"),
            (format!("{base}&Expires=x"), "AccessDenied", "seconds since epoch"),
            (format!("{base}&Expires=-1"), "AccessDenied", "seconds since epoch"),
            (format!("{base}&Expires="), "AccessDenied", "seconds since epoch"),
            (format!("{base}&Expires=1175134999"), "AccessDenied", "expired"),
            (format!("{base}&Expires=1175139620&Expires=1175139621"), "AccessDenied", "requires"),
            (format!("{base}&Expires=1175139620&retention"), "AccessDenied", "retention"),
            (
                format!("{base}&Expires=1175139620&partNumber=1%26versionId%3D2"),
                "AccessDenied",
                "partNumber",
            ),
            (format!("{base}&Expires=1175139620"), "SignatureDoesNotMatch", "does not match"),
            (
                format!("{base}&Expires=1175139620&X-Amz-Signature=00"),
                "InvalidArgument",
                "Only one",
            ),
        ] {
            let error = verify(&parts("GET", &uri, &[]), None).unwrap_err();
            assert_eq!(error.s3_code(), code, "{uri}");
            assert!(error.to_string().contains(words), "{uri}: {error}");
        }
    }

    #[test]
    fn switched_off_means_refused() {
        let uri = signed("/b/k", "GET\n\n\n1175139620\n/b/k");
        let settings = SignatureSettings { sigv2_presign: false, ..SignatureSettings::default() };
        let error = parse(&parts("GET", &uri, &[]), NOW_MS, &settings).unwrap_err();
        assert_eq!(error, AuthError::SigV2Refused);
    }
}
