//! Percent-encodes names for URIs as Signature Version 4 requires.
//!
//! The same text is sent to the server and used in the canonical request, so both sides sign the
//! same text. Dot segments and repeated slashes are legal in keys. They are kept, and nothing here
//! normalises them.

use std::fmt::Write;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

use crate::error::Error;

/// Characters to encode in a query: all but the unreserved ones of RFC 3986.
const QUERY: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Characters to encode in a path, where slashes are kept.
const PATH: &AsciiSet = &QUERY.remove(b'/');

/// Returns `/bucket/key`, encoded.
pub(crate) fn path(bucket: &str, key: &str) -> String {
    let mut text = String::with_capacity(bucket.len() + key.len() + 16);
    text.push('/');
    if !bucket.is_empty() {
        text.extend(utf8_percent_encode(bucket, QUERY));
        if !key.is_empty() {
            text.push('/');
            text.extend(utf8_percent_encode(key, PATH));
        }
    }
    text
}

/// Returns `a=1&b=`, encoded and in canonical order.
pub(crate) fn query(pairs: &[(&str, &str)]) -> String {
    let mut encoded: Vec<(String, String)> = pairs
        .iter()
        .map(|(name, value)| {
            (
                utf8_percent_encode(name, QUERY).to_string(),
                utf8_percent_encode(value, QUERY).to_string(),
            )
        })
        .collect();
    encoded.sort();

    let mut text = String::new();
    for (name, value) in &encoded {
        if !text.is_empty() {
            text.push('&');
        }
        write!(text, "{name}={value}").expect("a String takes every write");
    }
    text
}

/// Decodes a name from a listing with `encoding-type=url`. Amazon writes a space as `+`, others
/// write `%20`.
pub(crate) fn decode_listed(text: &str) -> Result<String, Error> {
    let spaced = text.replace('+', " ");
    percent_decode_str(&spaced)
        .decode_utf8()
        .map(|decoded| decoded.into_owned())
        .map_err(|_| Error::Response(format!("listed name {text:?} is not UTF-8")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_keeps_slashes_and_dots_and_encodes_the_rest() {
        assert_eq!(path("b", "a b+c/é~\u{1}"), "/b/a%20b%2Bc/%C3%A9~%01");
        assert_eq!(path("b", "/x//../y/"), "/b//x//../y/");
        assert_eq!(path("b", ""), "/b");
        assert_eq!(path("", ""), "/");
        assert_eq!(path("b", "?#%&="), "/b/%3F%23%25%26%3D");
    }

    #[test]
    fn query_is_sorted_after_encoding() {
        assert_eq!(
            query(&[("prefix", "a/b"), ("list-type", "2"), ("delete", "")]),
            "delete=&list-type=2&prefix=a%2Fb"
        );
    }

    #[test]
    fn listed_names_round_trip() {
        for key in ["a b", "a+b", "é/%", "\u{1}x", "&<>"] {
            let amazon = utf8_percent_encode(key, PATH).to_string().replace("%20", "+");
            assert_eq!(decode_listed(&amazon).unwrap(), key);
            assert_eq!(decode_listed(&utf8_percent_encode(key, PATH).to_string()).unwrap(), key);
        }
        assert!(decode_listed("%ff").is_err());
    }
}
