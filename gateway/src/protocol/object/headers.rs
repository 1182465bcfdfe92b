//! Request headers: rejects those that request unimplemented features, and parses those that are
//! stored with an object.
//!
//! Invariant: a request is rejected if one of its headers would change what is stored and we do not
//! support it. The response is 501 if S3 supports it, and 400 if S3 does not either.
//!
//! System headers such as Content-Disposition are returned byte for byte, and user metadata as text
//! in RFC 2047 encoded words. Both are stored as strings in which each character represents one
//! byte (ISO-8859-1).

use http::header::{
    CACHE_CONTROL, CONTENT_DISPOSITION, CONTENT_ENCODING, CONTENT_LANGUAGE, CONTENT_TYPE, EXPIRES,
};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use wire::limits::USER_METADATA_BYTES_MAX;
use wire::om::{
    COPY_HEADER, KeyAttributes, MIRROR_METADATA, REPLICA_METADATA, StorageClass,
    is_provenance_metadata,
};
use wire::text::unescape_header;

use crate::protocol::error::S3Error;
use crate::protocol::object::{encoded_word, encryption, lock};

const META_PREFIX: &str = "x-amz-meta-";
/// Maximum length in bytes of the replica marker, which does not count as user metadata.
const REPLICA_METADATA_BYTES_MAX: usize = 128;
/// Where a website sends visitors who ask for the object.
pub(crate) const WEBSITE_REDIRECT: HeaderName =
    HeaderName::from_static("x-amz-website-redirect-location");

/// Storage classes of AWS whose objects must be restored before they are read, or that belong to
/// other services.
const OTHER_CLASSES: [&str; 9] = [
    "GLACIER",
    "DEEP_ARCHIVE",
    "OUTPOSTS",
    "SNOW",
    "EXPRESS_ONEZONE",
    "FSX_OPENZFS",
    "FSX_ONTAP",
    "AWS_BACKUP_WARM",
    "AWS_BACKUP_LOW_COST_WARM",
];

/// Names or prefixes of headers that ask for features that are not implemented.
const UNIMPLEMENTED_PREFIXES: [&str; 4] = [
    "x-amz-mfa",
    "x-amz-write-offset-bytes",
    "x-amz-if-match-last-modified-time",
    "x-amz-if-match-size",
];

/// How text that is not ASCII appears in user metadata and in overridden response headers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HeaderText {
    /// As on AWS: metadata in RFC 2047 encoded words, and overrides in ISO-8859-1.
    Encoded,
    /// As the client sent it.
    Bytes,
}

/// Rejects headers that ask for features that are not implemented. Runs for every operation, before
/// its handler.
pub(crate) fn reject_unimplemented(headers: &HeaderMap) -> Result<(), S3Error> {
    for (name, value) in headers {
        let name = name.as_str();
        if !name.starts_with("x-amz-") {
            continue;
        }
        let text = || value.to_str().unwrap_or("").trim();
        let is_unimplemented = match name {
            "x-amz-storage-class" => parse_storage_class(text()).map(|_| false)?,
            "x-amz-bucket-namespace" => text() != "global",
            // An unknown header of these families asks for a protection that we would not give.
            _ if name.starts_with("x-amz-object-lock-") => !lock::is_known_header(name),
            _ if encryption::is_of_family(name) => !encryption::is_known_header(name),
            _ => UNIMPLEMENTED_PREFIXES.iter().any(|prefix| name.starts_with(prefix)),
        };
        if is_unimplemented {
            let error = S3Error::not_implemented(&format!("the header {name}"));
            return Err(error.with("Header", name));
        }
    }
    Ok(())
}

fn parse_storage_class(text: &str) -> Result<StorageClass, S3Error> {
    match StorageClass::from_name(text) {
        Some(class) => Ok(class),
        None if OTHER_CLASSES.contains(&text) => {
            Err(S3Error::not_implemented(&format!("the storage class {text}")))
        }
        None => Err(S3Error::bad_request(
            "InvalidStorageClass",
            "The storage class you specified is not valid",
        )
        .with("StorageClassRequested", crate::protocol::error::clip(text))),
    }
}

/// Returns the storage class of a new key, if the request names one.
pub(crate) fn storage_class(headers: &HeaderMap) -> Result<Option<StorageClass>, S3Error> {
    let text = headers.get("x-amz-storage-class").map(|value| value.to_str().unwrap_or("").trim());
    text.map(parse_storage_class).transpose()
}

/// Returns the content headers and user metadata of a new key. Only a replica or a copy of
/// `mirror` keeps the metadata that marks it as one.
pub(crate) fn attributes(
    headers: &HeaderMap,
    redirect: Option<&[u8]>,
    is_replica: bool,
    header_text: HeaderText,
) -> Result<KeyAttributes, S3Error> {
    let text = |name: HeaderName| Some(joined(headers, &name)).filter(|text| !text.is_empty());

    let mut user_metadata = Vec::new();
    let mut bytes = 0;
    for name in headers.keys() {
        let Some(short) = name.as_str().strip_prefix(META_PREFIX) else { continue };
        let value = match header_text {
            HeaderText::Encoded => decode_metadata(joined(headers, name)),
            HeaderText::Bytes => joined(headers, name),
        };
        match short {
            REPLICA_METADATA if !is_replica => continue,
            // An object with the largest metadata must still fit as a replica.
            REPLICA_METADATA if value.len() <= REPLICA_METADATA_BYTES_MAX => {}
            MIRROR_METADATA
                if is_provenance_metadata(short, &value) && !headers.contains_key(COPY_HEADER) =>
            {
                continue;
            }
            // The stored text has one character for each byte.
            _ => bytes += short.len() + value.chars().count(),
        }
        user_metadata.push((short.to_owned(), value));
    }
    if bytes > USER_METADATA_BYTES_MAX {
        return Err(S3Error::bad_request(
            "MetadataTooLarge",
            "Your metadata headers exceed the maximum allowed metadata size",
        )
        .with("Size", bytes.to_string())
        .with("MaxSizeAllowed", USER_METADATA_BYTES_MAX.to_string()));
    }

    Ok(KeyAttributes {
        content_type: text(CONTENT_TYPE),
        cache_control: text(CACHE_CONTROL),
        content_disposition: text(CONTENT_DISPOSITION),
        content_encoding: content_encoding(headers),
        content_language: text(CONTENT_LANGUAGE),
        expires: text(EXPIRES),
        website_redirect: redirect.map(text_of_bytes),
        user_metadata,
        // Set once the data key is known.
        encryption: None,
    })
}

/// Returns where a website sends the visitors of a new key.
pub(crate) fn redirect(headers: &HeaderMap) -> Result<Option<Vec<u8>>, S3Error> {
    let location =
        headers.get(WEBSITE_REDIRECT).map(|it| unescape_header(it.as_bytes().trim_ascii()));
    let Some(location) = location.filter(|location| !location.is_empty()) else { return Ok(None) };
    if ["/", "http://", "https://"].iter().any(|begin| location.starts_with(begin.as_bytes())) {
        return Ok(Some(location.to_vec()));
    }
    Err(S3Error::bad_request(
        "InvalidRedirectLocation",
        "The website redirect location must have a prefix of 'http://' or 'https://' or '/'.",
    ))
}

/// Joins all values of a header into one, as HTTP and the signature do.
fn joined(headers: &HeaderMap, name: &HeaderName) -> String {
    let values = headers.get_all(name).into_iter().map(kept);
    values.reduce(|first, next| first + "," + &next).unwrap_or_default()
}

/// Returns a header's value in the form in which it is stored.
fn kept(value: &HeaderValue) -> String {
    text_of_bytes(&unescape_header(value.as_bytes()))
}

/// Returns a stored system header, byte for byte as it was sent. Returns None if the text is not a
/// valid header value.
pub(crate) fn stored_header_value(text: &str) -> Option<HeaderValue> {
    if text.is_ascii() {
        return HeaderValue::from_str(text).ok();
    }
    HeaderValue::from_bytes(&bytes_of_text(text)?).ok()
}

/// Decodes the encoded words of user metadata. Invalid UTF-8 is replaced, as on AWS.
fn decode_metadata(value: String) -> String {
    if value.is_ascii() && !value.contains("=?") {
        return value;
    }
    let Some(bytes) = bytes_of_text(&value) else { return value };
    text_of_bytes(encoded_word::decode(&String::from_utf8_lossy(&bytes)).as_bytes())
}

/// Returns the header for stored user metadata. Bytes that a header cannot have are always encoded.
pub(crate) fn metadata_header(text: &str, header_text: HeaderText) -> Option<HeaderValue> {
    match header_text {
        HeaderText::Encoded => encoded_metadata(text),
        HeaderText::Bytes => stored_header_value(text).or_else(|| encoded_metadata(text)),
    }
}

/// Returns the header for the value of a `response-*` parameter, if a header can have it.
pub(crate) fn override_header(value: &str, header_text: HeaderText) -> Option<HeaderValue> {
    match header_text {
        HeaderText::Encoded => stored_header_value(value),
        HeaderText::Bytes => HeaderValue::from_bytes(value.as_bytes()).ok(),
    }
}

/// Returns stored user metadata in ASCII. Bytes that are not UTF-8 are interpreted as ISO-8859-1.
fn encoded_metadata(text: &str) -> Option<HeaderValue> {
    let decoded = String::from_utf8(bytes_of_text(text)?);
    HeaderValue::from_str(&encoded_word::encode(decoded.as_deref().unwrap_or(text))).ok()
}

/// Turns each byte into one character, as ISO-8859-1 does.
fn text_of_bytes(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| char::from(*byte)).collect()
}

/// The inverse of [`text_of_bytes`]. Returns None if a character does not fit into a byte.
fn bytes_of_text(text: &str) -> Option<Vec<u8>> {
    text.chars().map(|character| u8::try_from(u32::from(character)).ok()).collect()
}

/// Returns Content-Encoding without `aws-chunked`, which describes the transfer and not the object.
fn content_encoding(headers: &HeaderMap) -> Option<String> {
    let values: Vec<String> = headers.get_all(CONTENT_ENCODING).iter().map(kept).collect();
    let codings: Vec<&str> = values
        .iter()
        .flat_map(|value| value.split(','))
        .map(str::trim)
        .filter(|coding| !coding.is_empty() && !coding.eq_ignore_ascii_case("aws-chunked"))
        .collect();
    if codings.is_empty() { None } else { Some(codings.join(", ")) }
}

/// Rejects a body that claims to be aws-chunked if no payload mode says how to decode it. Otherwise
/// the framing would be stored as data.
pub(crate) fn reject_undecodable(headers: &HeaderMap, is_chunked: bool) -> Result<(), S3Error> {
    let claims = headers.get_all(CONTENT_ENCODING).iter().any(|value| {
        value
            .as_bytes()
            .split(|byte| *byte == b',')
            .any(|coding| coding.trim_ascii().eq_ignore_ascii_case(b"aws-chunked"))
    });
    if claims && !is_chunked && headers.contains_key("x-amz-decoded-content-length") {
        return Err(S3Error::new(
            "NotImplemented",
            StatusCode::NOT_IMPLEMENTED,
            "The body is aws-chunked, but x-amz-content-sha256 specifies no streaming mode. \
             Nothing was stored.",
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map(headers: &[(&'static str, &str)]) -> HeaderMap {
        let mut map = HeaderMap::new();
        for (name, value) in headers {
            map.append(*name, HeaderValue::from_bytes(value.as_bytes()).unwrap());
        }
        map
    }

    #[test]
    fn unbuilt_headers_are_refused_by_name() {
        for (name, value, code) in [
            ("x-amz-storage-class", "GLACIER", "NotImplemented"),
            ("x-amz-storage-class", "FAST", "InvalidStorageClass"),
            ("x-amz-mfa", "a", "NotImplemented"),
        ] {
            assert_eq!(
                reject_unimplemented(&map(&[(name, value)])).unwrap_err().code,
                code,
                "{name}: {value}"
            );
        }

        let fine = [
            ("x-amz-storage-class", "REDUCED_REDUNDANCY"),
            ("x-amz-object-lock-mode", "GOVERNANCE"),
            ("x-amz-tagging-directive", "REPLACE"),
            ("x-amz-meta-x-amz-tagging", "a"),
            ("x-amz-date", "x"),
        ];
        assert_eq!(reject_unimplemented(&map(&fine)), Ok(()));
    }

    #[test]
    fn attributes_come_back_as_they_were_sent() {
        let headers = map(&[
            ("content-type", "text/plain"),
            ("content-encoding", "gzip, aws-chunked"),
            ("content-encoding", "br"),
            ("cache-control", ""),
            ("content-disposition", "caf\u{e9}"),
            ("x-amz-meta-a", "Hello World\u{e9}"),
            ("x-amz-meta-b", "1"),
            ("x-amz-meta-b", "2"),
        ]);

        let attributes = attributes(&headers, None, false, HeaderText::Encoded).unwrap();
        assert_eq!(attributes.content_type.as_deref(), Some("text/plain"));
        assert_eq!(attributes.content_encoding.as_deref(), Some("gzip, br"));
        assert_eq!(attributes.cache_control, None);
        let metadata = &attributes.user_metadata;
        assert_eq!(encoded_metadata(&metadata[0].1).unwrap(), "=?UTF-8?Q?Hello_World=C3=A9?=");
        assert_eq!(metadata[1], ("b".to_owned(), "1,2".to_owned()));
        let disposition = stored_header_value(&attributes.content_disposition.unwrap()).unwrap();
        assert_eq!(disposition.as_bytes(), "caf\u{e9}".as_bytes());

        assert_eq!((stored_header_value("\u{100}"), encoded_metadata("\u{100}")), (None, None));
        assert_eq!(
            encoded_metadata(&decode_metadata("\u{e9}".to_owned())).unwrap(),
            "=?UTF-8?B?77+9?="
        );
        assert_eq!(encoded_metadata("\u{e9}").unwrap(), "=?UTF-8?B?w6k=?=");
    }

    #[test]
    fn metadata_has_a_limit() {
        let at_limit = "x".repeat(USER_METADATA_BYTES_MAX - 1);
        assert!(
            attributes(&map(&[("x-amz-meta-a", &at_limit)]), None, false, HeaderText::Encoded)
                .is_ok()
        );
        let above = at_limit + "x";
        assert_eq!(
            attributes(&map(&[("x-amz-meta-a", &above)]), None, false, HeaderText::Encoded)
                .unwrap_err()
                .code,
            "MetadataTooLarge"
        );
    }

    #[test]
    fn a_redirect_is_a_url_or_a_path() {
        let redirect = |location| redirect(&map(&[("x-amz-website-redirect-location", location)]));
        for location in ["/a", "http://a.test", "https://a.test/b?c"] {
            assert_eq!(redirect(location).unwrap().as_deref(), Some(location.as_bytes()));
        }
        for location in ["a", "javascript:a", "httpx://a"] {
            assert_eq!(
                redirect(location).unwrap_err().code,
                "InvalidRedirectLocation",
                "{location}"
            );
        }
    }
}
