//! Builds the canonical request of SigV4 from the request head as it was received.
//!
//! ```text
//!   PUT                             method
//!   /bucket/some%20key              path, encoded once, not normalised
//!   partNumber=1&uploadId=x         query, sorted by encoded name, then value; no X-Amz-Signature
//!   host:localhost:9000             each signed header, in the order of the list
//!   x-amz-date:20130524T000000Z
//!
//!   host;x-amz-date                 the list
//!   UNSIGNED-PAYLOAD                how the body is protected
//! ```
//!
//! Two forms are tried. [`UriForm::Recoded`] is what AWS computes: each part is decoded once and
//! encoded again. Some clients instead sign the URI exactly as they send it, even if AWS would
//! encode it differently (`%2F` in a path, lower-case `%c3`). [`UriForm::Raw`] is for them. This is
//! safe: if a raw URI equals a signed canonical URI, both decode to the same bytes and so refer to
//! the same resource and parameters. The only exception is a raw `+` in a query, which is not
//! tried: its signer may mean a plus, but S3 reads a space.
//!
//! Invariants: no input causes a panic; the output is at most four times as long as the head.

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::ops::Range;

use http::HeaderMap;
use http::request::Parts;

use crate::signature::parse::split_ascii;
use crate::uri::{self, PercentDecoder, UriPart};

/// How path and query are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum UriForm {
    /// Decoded once and encoded again, as AWS does.
    Recoded,
    /// As received.
    Raw,
}

/// Builds the canonical request. `signed_headers` is the list as sent: lower-case names, separated
/// by `;`.
pub(crate) fn canonical_request(
    parts: &Parts,
    signed_headers: &str,
    payload: &str,
    form: UriForm,
) -> Vec<u8> {
    let mut out = Vec::with_capacity(1024);
    out.extend_from_slice(parts.method.as_str().as_bytes());
    out.push(b'\n');
    write_text(parts.uri.path(), UriPart::Path, form, &mut out);
    out.push(b'\n');
    let query = parts.uri.query().unwrap_or("");
    write_query(query, form, &mut out);
    out.push(b'\n');

    // An unauthenticated client can list hundreds of headers, so the query is parsed only once.
    let parameters = LazyCell::new(|| values_by_name(query));
    for name in split_ascii(signed_headers, b';') {
        out.extend_from_slice(name.as_bytes());
        out.push(b':');
        if query.is_empty() || !may_be_hoisted(parts, name) {
            write_values(&parts.headers, name, &mut out);
        } else if let Some(value) = parameters.get(name.to_ascii_lowercase().as_bytes()) {
            write_folded(&uri::decoded_value(value).collect::<Vec<u8>>(), &mut out);
        }
        out.push(b'\n');
    }
    out.push(b'\n');

    out.extend_from_slice(signed_headers.as_bytes());
    out.push(b'\n');
    out.extend_from_slice(payload.as_bytes());
    out
}

/// Returns the value of an `x-amz-*` header that is only in the query. The JavaScript SDK 2 moves
/// such headers into a presigned URL and still lists them as signed. The gateway applies them like
/// headers, and the signature covers the query, so omitting the header changes nothing.
pub(crate) fn hoisted_value(parts: &Parts, name: &str) -> Option<Vec<u8>> {
    let query = parts.uri.query().filter(|_| may_be_hoisted(parts, name))?;
    let (_, value) = uri::pairs(query).find(|(other, _)| uri::is_ignoring_case(other, name))?;
    Some(uri::decoded_value(value).collect())
}

fn may_be_hoisted(parts: &Parts, name: &str) -> bool {
    name.starts_with("x-amz-") && !parts.headers.contains_key(name)
}

/// Returns the first raw value of each parameter, by its decoded name in lower case.
fn values_by_name(query: &str) -> BTreeMap<Vec<u8>, &str> {
    let mut values = BTreeMap::new();
    for (name, value) in uri::pairs(query) {
        let name: Vec<u8> = PercentDecoder::new(name).collect();
        values.entry(name.to_ascii_lowercase()).or_insert(value);
    }
    values
}

fn write_text(raw: &str, part: UriPart, form: UriForm, out: &mut Vec<u8>) {
    match form {
        UriForm::Recoded => uri::recode(raw, part, out),
        UriForm::Raw => out.extend_from_slice(raw.as_bytes()),
    }
}

fn write_query(query: &str, form: UriForm, out: &mut Vec<u8>) {
    if query.is_empty() {
        return;
    }

    // All parts are written into one scratch buffer and sorted as ranges of it.
    let mut scratch = Vec::with_capacity(query.len() + 64);
    let mut parts: Vec<(Range<usize>, Range<usize>)> = Vec::with_capacity(8);
    for (name, value) in uri::pairs(query) {
        if uri::is(name, "X-Amz-Signature") {
            continue;
        }
        let start = scratch.len();
        write_text(name, UriPart::Query, form, &mut scratch);
        let middle = scratch.len();
        write_text(value, UriPart::Query, form, &mut scratch);
        parts.push((start..middle, middle..scratch.len()));
    }

    let text = |range: &Range<usize>| &scratch[range.clone()];
    match form {
        UriForm::Recoded => parts.sort_unstable_by_key(|(name, value)| (text(name), text(value))),
        // MinIO's client for Go leaves the values of one name in the order in which it sends them.
        UriForm::Raw => parts.sort_by_key(|(name, _)| text(name)),
    }
    for (position, (name, value)) in parts.iter().enumerate() {
        if position > 0 {
            out.push(b'&');
        }
        out.extend_from_slice(text(name));
        out.push(b'=');
        out.extend_from_slice(text(value));
    }
}

/// Writes all values of a header, joined by commas. Each value is trimmed, and several spaces
/// become one. A listed header that is missing counts as empty. If a proxy has removed it, the
/// signature does not match.
pub(crate) fn write_values(headers: &HeaderMap, name: &str, out: &mut Vec<u8>) {
    for (position, value) in headers.get_all(name).iter().enumerate() {
        if position > 0 {
            out.push(b',');
        }
        write_folded(value.as_bytes(), out);
    }
}

fn write_folded(value: &[u8], out: &mut Vec<u8>) {
    if memchr::memchr2(b' ', b'\t', value).is_none() {
        return out.extend_from_slice(value);
    }
    let words = value.split(|byte| matches!(byte, b' ' | b'\t')).filter(|word| !word.is_empty());
    for (position, word) in words.enumerate() {
        if position > 0 {
            out.push(b' ');
        }
        out.extend_from_slice(word);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::Request;

    fn canonical(uri: &str, headers: &[(&str, &str)], signed: &str, form: UriForm) -> String {
        let mut request = Request::builder().uri(uri);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let (parts, ()) = request.body(()).unwrap().into_parts();
        String::from_utf8(canonical_request(&parts, signed, "UNSIGNED-PAYLOAD", form)).unwrap()
    }

    #[test]
    fn query_is_sorted_by_encoded_name_then_value() {
        let text = canonical(
            "/b?z&a-b=1&a=2&a=1&X-Amz-Signature=s&prefix=d/e",
            &[("host", "h")],
            "host",
            UriForm::Recoded,
        );
        assert_eq!(
            text,
            "GET\n/b\na=1&a=2&a-b=1&prefix=d%2Fe&z=\nhost:h\n\nhost\nUNSIGNED-PAYLOAD"
        );
    }

    #[test]
    fn path_is_neither_normalised_nor_decoded_twice() {
        let text = canonical("/b//a/../%2541/./x%20y", &[("host", "h")], "host", UriForm::Recoded);
        assert!(text.starts_with("GET\n/b//a/../%2541/./x%20y\n\n"), "{text}");
    }

    #[test]
    fn raw_form_keeps_what_was_sent() {
        let text =
            canonical("/b/a%2fb+c?prefix=d/e+%c3%a9", &[("host", "h")], "host", UriForm::Raw);
        assert!(text.starts_with("GET\n/b/a%2fb+c\nprefix=d/e+%c3%a9\n"), "{text}");
        let text = canonical("/b?z=1&a=2&a=1", &[("host", "h")], "host", UriForm::Raw);
        assert!(text.starts_with("GET\n/b\na=2&a=1&z=1\n"), "{text}");
    }

    #[test]
    fn values_are_trimmed_folded_and_joined() {
        let headers = [
            ("host", "h"),
            ("x-amz-meta-a", "  one   two\tthree "),
            ("x-amz-meta-a", "four"),
            ("empty", ""),
        ];
        let text = canonical("/", &headers, "absent;empty;host;x-amz-meta-a", UriForm::Recoded);
        assert!(
            text.contains("\nabsent:\nempty:\nhost:h\nx-amz-meta-a:one two three,four\n\n"),
            "{text}"
        );
    }

    #[test]
    fn missing_amz_headers_come_from_the_query() {
        let uri = "/?X-Amz-Meta-%41=one++two&x-amz-meta-a=late&x-amz-meta-b=query&range=1";
        let signed = "range;x-amz-meta-a;x-amz-meta-b;x-amz-meta-c";
        let text = canonical(uri, &[("x-amz-meta-b", "header")], signed, UriForm::Recoded);
        assert!(
            text.contains("\nrange:\nx-amz-meta-a:one two\nx-amz-meta-b:header\nx-amz-meta-c:\n"),
            "{text}"
        );
    }

    #[test]
    fn the_query_is_not_searched_for_each_signed_header() {
        let uri = format!("/?{}", "&".repeat(60_000));
        let fastest_ns = |count: usize| {
            let names: Vec<_> = (0..count).map(|number| format!("x-amz-{number}")).collect();
            let signed = names.join(";");
            let times = (0..5).map(|_| {
                let started_ns = wire::clock::steady_ns();
                canonical(&uri, &[], &signed, UriForm::Recoded);
                wire::clock::steady_ns() - started_ns
            });
            times.min().unwrap()
        };
        assert!(fastest_ns(500) < 30 * fastest_ns(1));
    }

    #[test]
    fn host_is_the_header_alone() {
        // The caller takes the bucket's name from the Host header, so no other
        // text may be signed in its place.
        let text = canonical("http://example.com:9000/k", &[], "host", UriForm::Recoded);
        assert!(text.contains("\nhost:\n"), "{text}");
    }
}
