//! The first phase of authentication: determines how a request is signed, before any secret key is
//! fetched.
//!
//! A request has a SigV4 or SigV2 signature, in the `Authorization` header or in the query string,
//! or it is anonymous. A request with two signatures is rejected, as are the mechanisms that are
//! not implemented: SigV4A and the session tokens of directory buckets. `form` handles POST forms.
//!
//! Invariants:
//! * A request with anything that looks like a credential is never treated as anonymous.
//! * The mechanism is chosen from the headers and query alone. There is no fallback to another one
//!   if verification fails.

use http::HeaderMap;
use http::header::{AUTHORIZATION, HOST, HeaderName, HeaderValue};
use http::request::Parts;
use wire::clock::UnixMs;

use crate::error::{AuthError, clip};
use crate::signature::payload::PayloadMode;
use crate::signature::settings::SignatureSettings;
use crate::signature::v2::SignatureV2;
use crate::signature::v4::{PROXY_HEADERS, SignatureV4};
use crate::uri;

pub(crate) const X_AMZ_CONTENT_SHA256: &str = "x-amz-content-sha256";
const PAYLOAD_HEADER: HeaderName = HeaderName::from_static(X_AMZ_CONTENT_SHA256);

/// Standard headers that must not be repeated. [`is_single`] adds others by their prefix.
const SINGLE_HEADERS: [&str; 12] = [
    "authorization",
    "content-disposition",
    "content-md5",
    "content-type",
    "date",
    "expires",
    "host",
    "if-match",
    "if-modified-since",
    "if-none-match",
    "if-unmodified-since",
    "range",
];

/// `x-amz-*` headers that are lists and may be repeated.
const LIST_HEADERS: [&str; 2] = ["x-amz-object-attributes", "x-amz-optional-object-attributes"];

/// The header and query parameter with the session token of temporary credentials.
static TOKEN_HEADER: HeaderName = HeaderName::from_static("x-amz-security-token");
/// The same for the sessions of directory buckets, which do not exist here.
static EXPRESS_TOKEN_HEADER: HeaderName = HeaderName::from_static("x-amz-s3session-token");

/// The signature of a request, not verified yet.
#[derive(Debug, Clone)]
pub enum UnverifiedSignature {
    /// No signature. The body may still be framed.
    Anonymous(PayloadMode),
    /// A SigV4 signature, in the header or the query.
    V4(SignatureV4),
    /// A SigV2 signature, in the header or the query.
    V2(SignatureV2),
}

/// Finds the request's signature, and makes all checks that need no key.
pub fn parse(
    parts: &Parts,
    now_ms: UnixMs,
    settings: &SignatureSettings,
) -> Result<UnverifiedSignature, AuthError> {
    reject_repeated_headers(&parts.headers)?;
    let query = parts.uri.query().unwrap_or("");
    if tokens(parts, &EXPRESS_TOKEN_HEADER).next().is_some() {
        let what = "the session token of a directory bucket".to_owned();
        return Err(AuthError::NotImplemented { what });
    }
    let authorization = parts.headers.get(AUTHORIZATION);
    let in_query = QueryCredentials::find(query);
    // Only a time after the year 292 million does not fit.
    let now_ms = i64::try_from(now_ms).unwrap_or(i64::MAX);

    match (authorization, in_query.v4, in_query.v2) {
        (Some(_), true, _) | (Some(_), _, true) => {
            Err(AuthError::SeveralMechanisms { has_header: true })
        }
        (None, true, true) => Err(AuthError::SeveralMechanisms { has_header: false }),
        (Some(value), false, false) => {
            // The name of a user from MinIO is its access key, and need not be ASCII.
            let value = str::from_utf8(value.as_bytes());
            let value = value.map_err(|_| AuthError::UnsupportedAuthorization)?;
            authorization_header(parts, value.trim_ascii(), now_ms, settings)
        }
        (None, true, false) => {
            SignatureV4::from_query(parts, query, now_ms, settings).map(UnverifiedSignature::V4)
        }
        (None, false, true) => {
            SignatureV2::from_query(parts, query, now_ms, settings).map(UnverifiedSignature::V2)
        }
        (None, false, false) => anonymous(parts),
    }
}

/// The kinds of credentials in the query. The case of names does not matter, so that a credential
/// with a wrong case is rejected and not ignored.
struct QueryCredentials {
    v4: bool,
    v2: bool,
}

impl QueryCredentials {
    fn find(query: &str) -> Self {
        let mut found = QueryCredentials { v4: false, v2: false };
        for (name, _) in uri::pairs(query) {
            found.v4 |= ["X-Amz-Algorithm", "X-Amz-Credential", "X-Amz-Signature"]
                .iter()
                .any(|wanted| uri::is_ignoring_case(name, wanted));
            found.v2 |= ["AWSAccessKeyId", "Signature"]
                .iter()
                .any(|wanted| uri::is_ignoring_case(name, wanted));
        }
        found
    }
}

fn authorization_header(
    parts: &Parts,
    value: &str,
    now_ms: i64,
    settings: &SignatureSettings,
) -> Result<UnverifiedSignature, AuthError> {
    let (scheme, rest) = split_once_ascii(value, b' ').unwrap_or((value, ""));
    match scheme {
        // As on AWS, a request with an empty header does not count as anonymous.
        "" => Err(AuthError::AccessDenied),
        "AWS4-HMAC-SHA256" => {
            SignatureV4::from_header(parts, rest, now_ms, settings).map(UnverifiedSignature::V4)
        }
        "AWS4-ECDSA-P256-SHA256" => {
            Err(AuthError::NotImplemented { what: "AWS4-ECDSA-P256-SHA256 (SigV4A)".to_owned() })
        }
        "AWS" if rest.contains(':') => {
            SignatureV2::from_header(parts, rest, now_ms, settings).map(UnverifiedSignature::V2)
        }
        _ => Err(AuthError::UnsupportedAuthorization),
    }
}

fn anonymous(parts: &Parts) -> Result<UnverifiedSignature, AuthError> {
    // A client that sends a session token does not intend to be anonymous.
    if session_token(parts)?.is_some() {
        return Err(AuthError::AccessDenied);
    }
    let payload = payload_header(&parts.headers)?.unwrap_or(PayloadMode::Unsigned);
    if payload.has_signed_chunks() {
        return Err(AuthError::StreamingUnsignedRequest);
    }
    Ok(UnverifiedSignature::Anonymous(payload))
}

/// Returns the mode in `x-amz-content-sha256`, if the header is sent.
pub(crate) fn payload_header(headers: &HeaderMap) -> Result<Option<PayloadMode>, AuthError> {
    let Some(value) = headers.get(PAYLOAD_HEADER) else { return Ok(None) };
    let value =
        value.to_str().map_err(|_| AuthError::InvalidContentSha256 { value: String::new() })?;
    PayloadMode::parse(value.trim_ascii()).map(Some)
}

fn reject_repeated_headers(headers: &HeaderMap) -> Result<(), AuthError> {
    if headers.len() == headers.keys_len() {
        return Ok(());
    }
    let repeated = |name: &&HeaderName| headers.get_all(*name).iter().nth(1).is_some();
    match headers.keys().filter(repeated).find(|name| is_single(name.as_str())) {
        Some(name) => Err(AuthError::DuplicateHeader { name: name.as_str().to_owned() }),
        None => Ok(()),
    }
}

/// Returns whether a repeated header with this name is rejected. A signature covers the values
/// joined by commas, so the holder of a signed request could split one value into two lines. A
/// server that reads only the first line would then act on a part of what was signed.
fn is_single(name: &str) -> bool {
    match name.strip_prefix("x-amz-") {
        Some(rest) => {
            !rest.starts_with("meta-")
                && !LIST_HEADERS.contains(&name)
                && !PROXY_HEADERS.contains(&name)
        }
        None => SINGLE_HEADERS.contains(&name),
    }
}

/// Returns the session token of a request, from its header or its query. A request with two
/// different ones is rejected.
pub fn session_token(parts: &Parts) -> Result<Option<String>, AuthError> {
    let mut tokens = tokens(parts, &TOKEN_HEADER);
    let first = tokens.next();
    if tokens.any(|other| Some(&other) != first.as_ref()) {
        return Err(AuthError::DuplicateHeader { name: TOKEN_HEADER.to_string() });
    }
    Ok(first)
}

/// Returns the values of a header and of the parameter with its name. Some clients send an empty
/// token for "none", which is left out.
fn tokens<'a>(parts: &'a Parts, name: &'a HeaderName) -> impl Iterator<Item = String> + 'a {
    let in_header = parts.headers.get_all(name).into_iter();
    let in_header = in_header.map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned());
    let in_query = uri::pairs(parts.uri.query().unwrap_or(""))
        .filter(move |(given, _)| uri::is_ignoring_case(given, name.as_str()))
        .map(|(_, value)| uri::decode(value));
    in_header.chain(in_query).filter(|token| !token.is_empty())
}

/// Returns the hosts in `Host` and in `X-Forwarded-Host`, if they differ.
pub(crate) fn rewritten_host(headers: &HeaderMap) -> Option<(String, String)> {
    let text = |value: &HeaderValue| clip(&String::from_utf8_lossy(value.as_bytes()));
    let host = text(headers.get(HOST)?);
    let forwarded = text(headers.get("x-forwarded-host")?);
    (host != forwarded).then_some((host, forwarded))
}

/// Like `str::split_once` for an ASCII separator. For the short fields of a signature, it takes a
/// third of the instructions.
pub(crate) fn split_once_ascii(text: &str, separator: u8) -> Option<(&str, &str)> {
    let at = memchr::memchr(separator, text.as_bytes())?;
    Some((text.get(..at)?, text.get(at + 1..)?))
}

/// Like `str::split`. See [`split_once_ascii`].
pub(crate) fn split_ascii(text: &str, separator: u8) -> impl Iterator<Item = &str> {
    let mut rest = Some(text);
    std::iter::from_fn(move || {
        let text = rest.take()?;
        let Some((field, after)) = split_once_ascii(text, separator) else { return Some(text) };
        rest = Some(after);
        Some(field)
    })
}
