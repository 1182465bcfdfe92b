//! SigV4 signatures, in the `Authorization` header or in the query.
//!
//! Parsing checks the syntax, the dates and the scope. It also requires that `host` and every
//! `x-amz-*` header are signed, as AWS does. Otherwise the holder of a presigned URL could add
//! `x-amz-acl`. `content-type` and `content-md5` may be unsigned, because AWS allows it and several
//! SDKs do not sign them.
//!
//! Invariants:
//! * The value that decides how the body is read (`x-amz-content-sha256`) is always signed.
//! * Verification uses only the request head that was parsed.
//!
//! `canonical` builds the canonical request, and `chunk` verifies the signatures of chunks.

use std::borrow::Cow;
use std::ops::Range;

use http::header::{CONTENT_LENGTH, DATE, EXPECT, HeaderName, HeaderValue, TRANSFER_ENCODING};
use http::request::Parts;
use smallvec::SmallVec;

use crate::error::{AuthError, SignatureMismatch, clip};
use crate::redact::{self, REDACTED};
use crate::sha256::{Sha256, hex_digits};
use crate::signature::canonical::{UriForm, canonical_request, hoisted_value};
use crate::signature::chunk::ChunkSigner;
use crate::signature::key::{SigningKey, same_signature};
use crate::signature::misdirected;
use crate::signature::parse::{self, X_AMZ_CONTENT_SHA256, split_ascii, split_once_ascii};
use crate::signature::payload::{EMPTY_SHA256, PayloadMode};
use crate::signature::settings::{PRESIGN_EXPIRES_S_MAX, SignatureSettings};
use crate::signature::verified::{SignatureInfo, SignatureScheme, VerifiedRequest};
use crate::{date, uri};

/// Maximum length of an access key id in bytes. AWS allows 128. Operators may choose longer ones.
pub const ACCESS_KEY_BYTES_MAX: usize = 256;
/// Maximum length of a region name in bytes.
pub const REGION_BYTES_MAX: usize = 64;

/// Maximum number of signed headers, and so of the headers of a request. S3 only limits their size.
/// 2 KiB of user metadata can be 512 headers of four bytes each, such as `ab: cd`. The rest is for
/// other headers.
pub const SIGNED_HEADERS_MAX: usize = 576;

const ALGORITHM: &str = "AWS4-HMAC-SHA256";
const X_AMZ_DATE: HeaderName = HeaderName::from_static("x-amz-date");
const TERMINATOR: &str = "aws4_request";
const DATE_FORM: &str = "X-Amz-Date must be in the ISO8601 Long Format \"yyyyMMdd'T'HHmmss'Z'\"";

/// Headers that proxies add. They need no signature, because we ignore them.
pub(crate) const PROXY_HEADERS: [&str; 1] = ["x-amz-cf-id"];

/// How clients spell the only value of `Expect`. A proxy handles it itself and does not pass it on.
const EXPECTATIONS: [&str; 2] = ["100-continue", "100-Continue"];

/// The parameters of a presigned URL, in the order of AWS's documentation.
const QUERY_NAMES: [&str; 7] = [
    "X-Amz-Algorithm",
    "X-Amz-Credential",
    "X-Amz-Date",
    "X-Amz-Expires",
    "X-Amz-SignedHeaders",
    "X-Amz-Signature",
    "X-Amz-Content-Sha256",
];

/// A SigV4 signature that has passed all checks that need no key.
#[derive(Debug, Clone)]
pub struct SignatureV4 {
    scheme: SignatureScheme,
    /// Holds the following ranges. It begins with the string to sign, up to its digest.
    text: String,
    /// ISO 8601 basic form, as signed.
    timestamp: Range<usize>,
    /// `YYYYMMDD/region/service/aws4_request`.
    scope: Range<usize>,
    access_key: Range<usize>,
    signed_headers: Range<usize>,
    signature: Range<usize>,
    /// Length of the region within `scope`.
    region_len: usize,
    service: &'static str,
    /// The timestamp in milliseconds since the epoch.
    signed_ms: i64,
    payload: PayloadMode,
}

/// Where the signature is. The error for a mistake depends on it.
#[derive(Clone, Copy)]
enum SignatureLocation {
    Header,
    Query,
}

impl SignatureLocation {
    fn malformed(self, reason: String, region: Option<String>) -> AuthError {
        match self {
            SignatureLocation::Header => AuthError::HeaderMalformed { reason, region },
            SignatureLocation::Query => AuthError::QueryMalformed { reason, region },
        }
    }

    fn credential(self, reason: String, region: Option<String>) -> AuthError {
        match self {
            SignatureLocation::Header => self.malformed(reason, region),
            SignatureLocation::Query => self.malformed(
                format!("Error parsing the X-Amz-Credential parameter; {reason}"),
                region,
            ),
        }
    }
}

impl SignatureV4 {
    /// Parses what follows `AWS4-HMAC-SHA256 ` in the header.
    pub(crate) fn from_header(
        parts: &Parts,
        components: &str,
        now_ms: i64,
        settings: &SignatureSettings,
    ) -> Result<Self, AuthError> {
        let [credential, signed_headers, signature] = header_components(components)?;
        let credential = Credential::parse(credential, SignatureLocation::Header, settings)?;
        let payload = match parse::payload_header(&parts.headers)? {
            Some(payload) => payload,
            None if settings.implies_empty_payload && !has_body(parts) => {
                PayloadMode::parse(EMPTY_SHA256)?
            }
            None => return Err(AuthError::MissingContentSha256),
        };

        let (request_time, request_ms) = header_date(parts, now_ms, settings)?;
        let is_as_signed = date::is_iso_basic(request_time);
        let timestamp: Cow<'_, str> =
            if is_as_signed { request_time.into() } else { date::iso_basic(request_ms).into() };
        credential.check_day(&timestamp, SignatureLocation::Header)?;

        reject_unsigned_headers(parts, &signed_names(signed_headers, SignatureLocation::Header)?)?;
        Ok(SignatureV4::new(
            SignatureScheme::HeaderV4,
            &credential,
            (&timestamp, request_ms),
            signed_headers,
            signature,
            payload,
        ))
    }

    /// Parses the parameters of a presigned URL.
    pub(crate) fn from_query(
        parts: &Parts,
        query: &str,
        now_ms: i64,
        settings: &SignatureSettings,
    ) -> Result<Self, AuthError> {
        let [algorithm, credential, day_time, expires, signed_headers, signature, content_sha256] =
            query_parameters(query)?;
        let (
            Some(algorithm),
            Some(credential),
            Some(timestamp),
            Some(expires),
            Some(signed_headers),
            Some(signature),
        ) = (algorithm, credential, day_time, expires, signed_headers, signature)
        else {
            let reason = "Query-string authentication version 4 requires the X-Amz-Algorithm, \
                          X-Amz-Credential, X-Amz-Signature, X-Amz-Date, X-Amz-SignedHeaders, \
                          and X-Amz-Expires parameters.";
            return Err(SignatureLocation::Query.malformed(reason.to_owned(), None));
        };

        check_algorithm(&algorithm)?;
        let credential = Credential::parse(&credential, SignatureLocation::Query, settings)?;
        let lifetime_s = parse_expires(&expires)?;
        let request_ms = date::parse_iso_basic(&timestamp)
            .ok_or_else(|| SignatureLocation::Query.malformed(DATE_FORM.to_owned(), None))?;
        credential.check_day(&timestamp, SignatureLocation::Query)?;
        check_lifetime(request_ms, lifetime_s, now_ms, settings)?;

        // Only S3 knows unsigned bodies. For other services the caller puts the digest in the header.
        let payload = match settings.service {
            "s3" => query_payload(parts, &signed_headers, content_sha256.as_deref())?,
            _ => parse::payload_header(&parts.headers)?.ok_or(AuthError::MissingContentSha256)?,
        };
        reject_unsigned_headers(parts, &signed_names(&signed_headers, SignatureLocation::Query)?)?;
        Ok(SignatureV4::new(
            SignatureScheme::QueryV4,
            &credential,
            (&timestamp, request_ms),
            &signed_headers,
            &signature,
            payload,
        ))
    }

    /// Checks the fields of a POST form.
    pub(crate) fn from_form(
        algorithm: &str,
        credential: &str,
        timestamp: &str,
        signature: &str,
        settings: &SignatureSettings,
    ) -> Result<Self, AuthError> {
        check_algorithm(algorithm)?;
        let credential = Credential::parse(credential, SignatureLocation::Query, settings)?;
        let request_ms = date::parse_iso_basic(timestamp)
            .ok_or_else(|| SignatureLocation::Query.malformed(DATE_FORM.to_owned(), None))?;
        credential.check_day(timestamp, SignatureLocation::Query)?;

        Ok(SignatureV4::new(
            SignatureScheme::FormV4,
            &credential,
            (timestamp, request_ms),
            "",
            signature,
            PayloadMode::Unsigned,
        ))
    }

    fn new(
        scheme: SignatureScheme,
        credential: &Credential<'_>,
        (timestamp, signed_ms): (&str, i64),
        signed_headers: &str,
        signature: &str,
        payload: PayloadMode,
    ) -> Self {
        let Credential { access_key, scope, .. } = credential;
        let fields = [ALGORITHM, timestamp, scope, access_key, signed_headers, signature];
        let mut text = String::with_capacity(fields.iter().map(|field| field.len() + 1).sum());
        let [_, timestamp, scope, access_key, signed_headers, signature] = fields.map(|field| {
            let start = text.len();
            text.push_str(field);
            text.push('\n');
            start..start + field.len()
        });

        SignatureV4 {
            scheme,
            text,
            timestamp,
            scope,
            access_key,
            signed_headers,
            signature,
            region_len: credential.region.len(),
            service: credential.service,
            signed_ms,
            payload,
        }
    }

    fn field(&self, range: &Range<usize>) -> &str {
        &self.text[range.clone()]
    }

    fn signed_headers(&self) -> &str {
        self.field(&self.signed_headers)
    }

    /// Returns the access key id that the request names.
    pub fn access_key(&self) -> &str {
        self.field(&self.access_key)
    }

    /// Returns the day of the credential scope as `YYYYMMDD`.
    pub fn day(&self) -> &str {
        &self.field(&self.scope)[..8]
    }

    /// Returns the region of the credential scope.
    pub fn region(&self) -> &str {
        &self.field(&self.scope)[9..9 + self.region_len]
    }

    /// Returns the service of the credential scope, which is that of the settings.
    pub fn service(&self) -> &'static str {
        self.service
    }

    /// Returns how the body is protected.
    pub fn payload(&self) -> &PayloadMode {
        &self.payload
    }

    /// Returns the signature from the request. Once it is verified, it identifies the request.
    pub fn signature(&self) -> &str {
        self.field(&self.signature)
    }

    /// Checks the signature. `parts` must be the same as for `parse`.
    pub fn verify(&self, parts: &Parts, key: &SigningKey) -> Result<VerifiedRequest, AuthError> {
        let mismatch = match self.verify_head(parts, key) {
            Ok(verified) => return Ok(verified),
            Err(mismatch) => mismatch,
        };

        // Restore the signed headers that proxies drop, and whose values are known.
        let has_lost_length = self.may_have_lost_empty_length(parts);
        let has_lost_expect = self.signed_headers().split(';').any(|name| name == "expect")
            && parts.headers.get(EXPECT).is_none_or(HeaderValue::is_empty);
        if !has_lost_length && !has_lost_expect {
            return Err(mismatch);
        }
        let mut restored = parts.clone();
        if has_lost_length {
            restored.headers.insert(CONTENT_LENGTH, 0.into());
        }

        let verified = match has_lost_expect {
            true => EXPECTATIONS.into_iter().find_map(|value| {
                restored.headers.insert(EXPECT, HeaderValue::from_static(value));
                self.verify_head(&restored, key).ok()
            }),
            false => self.verify_head(&restored, key).ok(),
        };
        let verified = verified.ok_or(mismatch)?;
        Ok(if has_lost_length { verified.with_lost_empty_length() } else { verified })
    }

    /// Returns whether a signature that [`Self::verify`] has rejected is right for the same request
    /// with another method or port. It is then no guess of the secret.
    pub fn is_misdirected(&self, parts: &Parts, key: &SigningKey) -> bool {
        let canonical =
            |form| canonical_request(parts, self.signed_headers(), self.payload.text(), form);
        let mut forms = vec![canonical(UriForm::Recoded), canonical(UriForm::Raw)];
        forms.dedup();

        let mut variants = forms.iter().flat_map(|form| misdirected::variants(parts, form));
        variants.any(|variant| self.is_signed(&variant, key))
    }

    /// Returns whether a proxy may have dropped a signed `Content-Length: 0`. The body must be
    /// empty: either the request has none, or the signed digest is that of no bytes.
    fn may_have_lost_empty_length(&self, parts: &Parts) -> bool {
        let is_empty = !parts.headers.contains_key(TRANSFER_ENCODING)
            || matches!(&self.payload, PayloadMode::Signed(hash)
                if hash.matches(&Sha256::digest(b"")));
        is_empty
            && !parts.headers.contains_key(CONTENT_LENGTH)
            && self.signed_headers().split(';').any(|name| name == "content-length")
    }

    fn verify_head(&self, parts: &Parts, key: &SigningKey) -> Result<VerifiedRequest, AuthError> {
        let recoded =
            canonical_request(parts, self.signed_headers(), self.payload.text(), UriForm::Recoded);
        if !self.is_signed(&recoded, key) {
            // Some clients sign the bytes that they send, not AWS's form of them. See `canonical`.
            let is_ambiguous = parts.uri.query().is_some_and(|query| query.contains('+'));
            let raw =
                canonical_request(parts, self.signed_headers(), self.payload.text(), UriForm::Raw);
            if is_ambiguous || raw == recoded || !self.is_signed(&raw, key) {
                return Err(self.mismatch(parts, recoded));
            }
        }

        let signer = self.payload.has_signed_chunks().then(|| {
            let (timestamp, scope) = (self.field(&self.timestamp), self.field(&self.scope));
            ChunkSigner::new(key.clone(), timestamp, scope, self.signature())
        });
        Ok(VerifiedRequest::new(self.signed(), &self.payload, signer))
    }

    /// Checks the signature of a POST form, which covers the form's policy as sent.
    pub fn verify_policy(
        &self,
        policy: &str,
        key: &SigningKey,
    ) -> Result<VerifiedRequest, AuthError> {
        if same_signature(&key.sign([policy.as_bytes()]), self.signature().as_bytes()) {
            return Ok(VerifiedRequest::new(self.signed(), &self.payload, None));
        }
        Err(AuthError::SignatureDoesNotMatch(Box::new(SignatureMismatch {
            access_key: self.access_key().to_owned(),
            string_to_sign: REDACTED.to_owned(),
            canonical_request: None,
            hint: "Check your secret access key and signing method.".to_owned(),
        })))
    }

    fn signed(&self) -> SignatureInfo {
        SignatureInfo { scheme: self.scheme, signed_ms: u64::try_from(self.signed_ms).ok() }
    }

    fn is_signed(&self, canonical_request: &[u8], key: &SigningKey) -> bool {
        let digest = hex_digits(&Sha256::digest(canonical_request));
        let computed = key.sign([self.before_digest().as_bytes(), &digest]);
        same_signature(&computed, self.signature().as_bytes())
    }

    /// Returns the lines of the string to sign that precede the digest of the canonical request.
    fn before_digest(&self) -> &str {
        &self.text[..=self.scope.end]
    }

    fn mismatch(&self, parts: &Parts, canonical_request: Vec<u8>) -> AuthError {
        let hint = match parse::rewritten_host(&parts.headers) {
            Some((host, forwarded)) => format!(
                "The signed Host header differs from the forwarded one: received '{host}', but \
                 the client requested '{forwarded}'. Configure the proxy to preserve Host."
            ),
            None => "Check your secret access key and signing method, and that no proxy rewrites \
                     Host, path or signed headers."
                .to_owned(),
        };

        // The digest is that of the redacted text too. With the real one, a weak password could be
        // guessed offline.
        let canonical_request = redact::canonical_request(&canonical_request);
        let digest = hex::encode(Sha256::digest(canonical_request.as_bytes()));
        AuthError::SignatureDoesNotMatch(Box::new(SignatureMismatch {
            access_key: self.access_key().to_owned(),
            string_to_sign: [self.before_digest(), &digest].concat(),
            canonical_request: Some(canonical_request),
            hint,
        }))
    }
}

/// `<access key>/<day>/<region>/<service>/aws4_request`.
struct Credential<'a> {
    access_key: &'a str,
    /// All that follows the access key and its slash.
    scope: &'a str,
    day: &'a str,
    region: &'a str,
    service: &'static str,
}

impl<'a> Credential<'a> {
    fn parse(
        text: &'a str,
        location: SignatureLocation,
        settings: &SignatureSettings,
    ) -> Result<Self, AuthError> {
        // Split from the right, because an operator may have chosen an access key with a slash.
        let mut fields = text.rsplitn(5, ['/']);
        let (Some(terminator), Some(service), Some(region), Some(day), Some(access_key)) =
            (fields.next(), fields.next(), fields.next(), fields.next(), fields.next())
        else {
            return Err(malformed_credential(location));
        };

        let is_plain =
            |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.');
        if access_key.is_empty()
            || access_key.len() > ACCESS_KEY_BYTES_MAX
            || region.len() > REGION_BYTES_MAX
            || !region.bytes().all(is_plain)
        {
            return Err(malformed_credential(location));
        }

        if day.len() != 8 || !day.bytes().all(|byte| byte.is_ascii_digit()) {
            let reason = format!(
                "incorrect date format \"{}\". This date in the credential must be in the format \
                 \"yyyyMMdd\".",
                clip(day)
            );
            return Err(location.credential(reason, None));
        }
        if terminator != TERMINATOR {
            let reason = format!(
                "incorrect terminal \"{}\". This endpoint uses \"{TERMINATOR}\".",
                clip(terminator)
            );
            return Err(location.credential(reason, None));
        }
        if service != settings.service {
            let reason = format!(
                "incorrect service \"{}\". This endpoint belongs to \"{}\".",
                clip(service),
                settings.service
            );
            return Err(location.credential(reason, None));
        }
        if settings.strict_region && region != settings.region {
            let reason = format!(
                "the region '{region}' is wrong; expecting '{}' (auth.strict_region is on)",
                settings.region
            );
            return Err(location.credential(reason, Some(settings.region.clone())));
        }

        let scope = &text[access_key.len() + 1..];
        Ok(Credential { access_key, scope, day, region, service: settings.service })
    }

    fn check_day(&self, timestamp: &str, location: SignatureLocation) -> Result<(), AuthError> {
        if timestamp.starts_with(self.day) {
            return Ok(());
        }
        let reason = format!(
            "Invalid credential date \"{}\". This date is not the same as X-Amz-Date: \"{}\".",
            self.day,
            timestamp.get(..8).unwrap_or(timestamp)
        );
        Err(location.credential(reason, None))
    }
}

fn has_body(parts: &Parts) -> bool {
    parts.headers.contains_key(TRANSFER_ENCODING)
        || parts.headers.get(CONTENT_LENGTH).is_some_and(|length| length != "0")
}

fn malformed_credential(location: SignatureLocation) -> AuthError {
    let reason = "the Credential is mal-formed; expecting \
                  \"<YOUR-AKID>/YYYYMMDD/REGION/SERVICE/aws4_request\".";
    location.credential(reason.to_owned(), None)
}

/// Returns Credential, SignedHeaders and Signature. Each must appear exactly once. Order and spaces
/// do not matter.
fn header_components(text: &str) -> Result<[&str; 3], AuthError> {
    let mut found = [None; 3];
    for component in split_ascii(text, b',') {
        let (name, value) =
            split_once_ascii(component.trim_ascii(), b'=').unwrap_or((component, ""));
        let slot = match name {
            "Credential" => 0,
            "SignedHeaders" => 1,
            "Signature" => 2,
            _ => return Err(malformed_components()),
        };
        if value.is_empty() || found[slot].replace(value.trim_ascii()).is_some() {
            return Err(malformed_components());
        }
    }

    match found {
        [Some(credential), Some(signed_headers), Some(signature)] => {
            Ok([credential, signed_headers, signature])
        }
        _ => Err(malformed_components()),
    }
}

fn malformed_components() -> AuthError {
    let reason = "the authorization header requires three components: Credential, SignedHeaders, \
                  and Signature.";
    SignatureLocation::Header.malformed(reason.to_owned(), None)
}

/// Returns the date of a request that is signed in the header, as sent and in milliseconds.
/// `x-amz-date` has priority over `date`. Rejects a date that is too far from now.
pub(crate) fn header_date<'a>(
    parts: &'a Parts,
    now_ms: i64,
    settings: &SignatureSettings,
) -> Result<(&'a str, i64), AuthError> {
    let value = parts
        .headers
        .get(X_AMZ_DATE)
        .or_else(|| parts.headers.get(DATE))
        .ok_or(AuthError::MissingDate)?;
    let text = value.to_str().map_err(|_| AuthError::MissingDate)?.trim_ascii();
    let request_ms = date::parse_header(text).ok_or(AuthError::MissingDate)?;

    if request_ms.abs_diff(now_ms) > settings.max_skew_ms {
        return Err(AuthError::RequestTimeTooSkewed {
            request_time: text.to_owned(),
            request_ms,
            now_ms,
            max_skew_ms: settings.max_skew_ms,
        });
    }
    Ok((text, request_ms))
}

/// Returns the decoded parameters in [`QUERY_NAMES`]. Rejects repeated ones, because it is unclear
/// which one counts.
fn query_parameters(query: &str) -> Result<[Option<String>; 7], AuthError> {
    let mut found: [Option<String>; 7] = Default::default();
    for (name, value) in uri::pairs(query) {
        let Some(slot) = QUERY_NAMES.iter().position(|wanted| uri::is(name, wanted)) else {
            continue;
        };
        if found[slot].replace(uri::decode(value)).is_some() {
            return Err(SignatureLocation::Query
                .malformed(format!("{} may be given only once.", QUERY_NAMES[slot]), None));
        }
    }
    Ok(found)
}

fn check_algorithm(algorithm: &str) -> Result<(), AuthError> {
    match algorithm {
        ALGORITHM => Ok(()),
        "AWS4-ECDSA-P256-SHA256" => {
            Err(AuthError::NotImplemented { what: "AWS4-ECDSA-P256-SHA256 (SigV4A)".to_owned() })
        }
        _ => Err(SignatureLocation::Query
            .malformed(format!("X-Amz-Algorithm only supports \"{ALGORITHM}\""), None)),
    }
}

fn parse_expires(text: &str) -> Result<u64, AuthError> {
    const TOO_LONG: &str = "X-Amz-Expires must be less than a week (in seconds); that is, the \
                            given X-Amz-Expires must be less than 604800 seconds";
    let digits = text.strip_prefix('-').unwrap_or(text);
    if digits.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(
            SignatureLocation::Query.malformed("X-Amz-Expires should be a number".to_owned(), None)
        );
    }
    if digits.len() < text.len() {
        return Err(AuthError::ExpiresOutOfRange { reason: "X-Amz-Expires must be non-negative" });
    }
    match digits.parse() {
        Ok(seconds) if seconds <= PRESIGN_EXPIRES_S_MAX => Ok(seconds),
        // A number that overflows is also out of range.
        Ok(_) | Err(_) => Err(AuthError::ExpiresOutOfRange { reason: TOO_LONG }),
    }
}

fn check_lifetime(
    request_ms: i64,
    lifetime_s: u64,
    now_ms: i64,
    settings: &SignatureSettings,
) -> Result<(), AuthError> {
    let skew_ms = i64::try_from(settings.max_skew_ms).unwrap_or(i64::MAX);
    if request_ms > now_ms.saturating_add(skew_ms) {
        return Err(AuthError::NotYetValid { request_ms, now_ms });
    }

    let lifetime_ms = i64::try_from(lifetime_s.saturating_mul(1000)).unwrap_or(i64::MAX);
    let expires_ms = request_ms.saturating_add(lifetime_ms);
    if now_ms >= expires_ms {
        return Err(AuthError::Expired { lifetime_s: Some(lifetime_s), expires_ms, now_ms });
    }
    Ok(())
}

/// Returns how the body of a presigned request is protected. A signed header decides. Without one,
/// the parameter decides, and without both the body is unprotected. An unsigned header must agree
/// with this, because it must not change how the body is read.
fn query_payload(
    parts: &Parts,
    signed_headers: &str,
    parameter: Option<&str>,
) -> Result<PayloadMode, AuthError> {
    let header = parse::payload_header(&parts.headers)?;
    if signed_headers.split(';').any(|name| name == X_AMZ_CONTENT_SHA256) {
        return match hoisted_value(parts, X_AMZ_CONTENT_SHA256) {
            Some(value) => PayloadMode::parse(&String::from_utf8_lossy(&value)),
            None => Ok(header.unwrap_or(PayloadMode::Unsigned)),
        };
    }

    let payload = parameter.map(PayloadMode::parse).transpose()?.unwrap_or(PayloadMode::Unsigned);
    match header {
        Some(other) if other != payload => {
            Err(AuthError::HeadersNotSigned { names: vec![X_AMZ_CONTENT_SHA256.to_owned()] })
        }
        _ => Ok(payload),
    }
}

/// Returns the names in a list of signed headers, in lower case and sorted. Rejects lists that no
/// client sends. With repeated names, a small head could make a canonical request of hundreds of
/// megabytes.
fn signed_names(
    signed_headers: &str,
    location: SignatureLocation,
) -> Result<SmallVec<Cow<'_, str>, 8>, AuthError> {
    // Without an early exit, the compiler can vectorize the loop.
    let (mut is_printable, mut is_lower) = (true, true);
    for byte in signed_headers.bytes() {
        is_printable &= byte.is_ascii_graphic() & (byte != b':');
        is_lower &= !byte.is_ascii_uppercase();
    }

    let mut names = SmallVec::<_, 8>::new();
    for name in split_ascii(signed_headers, b';').take(SIGNED_HEADERS_MAX + 1) {
        names.push(if is_lower {
            Cow::Borrowed(name)
        } else {
            Cow::Owned(name.to_ascii_lowercase())
        });
    }
    names.sort_unstable();

    let is_repeated = names.windows(2).any(|pair| pair[0] == pair[1]);
    if names.len() > SIGNED_HEADERS_MAX || is_repeated || !is_printable {
        return Err(
            location.malformed("the list of signed headers is mal-formed.".to_owned(), None)
        );
    }
    Ok(names)
}

/// Rejects a request if `host` or an `x-amz-*` header is not signed. The header with the payload
/// mode need not be in the list, because the mode is always signed as the last line of the
/// canonical request.
fn reject_unsigned_headers(parts: &Parts, signed_names: &[Cow<'_, str>]) -> Result<(), AuthError> {
    let is_listed =
        |name: &str| signed_names.binary_search_by(|listed| listed.as_ref().cmp(name)).is_ok();
    let is_exempt = |name: &str| PROXY_HEADERS.contains(&name) || name == X_AMZ_CONTENT_SHA256;

    let mut names: Vec<String> = Vec::new();
    if !is_listed("host") {
        names.push("host".to_owned());
    }
    for name in parts.headers.keys().map(|name| name.as_str()) {
        if name.starts_with("x-amz-") && !is_exempt(name) && !is_listed(name) {
            names.push(name.to_owned());
        }
    }
    if names.is_empty() { Ok(()) } else { Err(AuthError::HeadersNotSigned { names }) }
}
