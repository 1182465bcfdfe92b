//! Percent-encoding and decoding of the URI as it was received.
//!
//! To canonicalise a part, S3 decodes it once and encodes it again with the unreserved characters
//! of RFC 3986. So a client may send `/` or `~` unencoded and still sign the encoded form. A `+` is
//! a plus in a path, but a space in a query: object_store and everything built on it send `+` there
//! and sign `%20`. A `%` without two hex digits means itself.
//!
//! Invariants: no input causes a panic; encoding a canonical text again does not change it.

/// The part of the URI that a text is from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum UriPart {
    /// The path: a slash stays as it is.
    Path,
    /// A name or value of the query: a plus is a space.
    Query,
}

const HEX: &[u8; 16] = b"0123456789ABCDEF";

/// The bytes of a percent-encoded text, decoded once.
pub(crate) struct PercentDecoder<'a>(&'a [u8]);

impl<'a> PercentDecoder<'a> {
    pub(crate) fn new(raw: &'a str) -> Self {
        PercentDecoder(raw.as_bytes())
    }
}

impl Iterator for PercentDecoder<'_> {
    type Item = u8;

    fn next(&mut self) -> Option<u8> {
        let (&first, rest) = self.0.split_first()?;
        if let (b'%', [high, low, rest @ ..]) = (first, rest)
            && let (Some(high), Some(low)) = (nibble(*high), nibble(*low))
        {
            self.0 = rest;
            return Some(high << 4 | low);
        }
        self.0 = rest;
        Some(first)
    }
}

/// Returns the decoded bytes of a value in a query, where a plus is a space.
pub(crate) fn decoded_value(raw: &str) -> impl Iterator<Item = u8> {
    raw.split('+').enumerate().flat_map(|(position, piece)| {
        let space = (position > 0).then_some(b' ');
        space.into_iter().chain(PercentDecoder::new(piece))
    })
}

/// Decodes `raw`, encodes it again, and appends it to `out`.
pub(crate) fn recode(raw: &str, part: UriPart, out: &mut Vec<u8>) {
    let is_kept = |byte: u8| {
        byte.is_ascii_alphanumeric()
            || matches!(byte, b'-' | b'_' | b'.' | b'~')
            || (byte == b'/' && part == UriPart::Path)
    };
    if raw.bytes().all(is_kept) {
        return out.extend_from_slice(raw.as_bytes());
    }

    let mut push = |byte: u8| {
        if is_kept(byte) {
            out.push(byte);
        } else {
            out.extend_from_slice(&[
                b'%',
                HEX[usize::from(byte >> 4)],
                HEX[usize::from(byte & 15)],
            ]);
        }
    };

    match part {
        UriPart::Path => PercentDecoder::new(raw).for_each(&mut push),
        UriPart::Query => decoded_value(raw).for_each(&mut push),
    }
}

/// Decodes a parameter of a credential. A plus stays a plus, because it is a digit of Base64. Bytes
/// that are not UTF-8 become replacement characters, which no valid parameter has.
pub(crate) fn decode(raw: &str) -> String {
    match raw.contains('%') {
        false => raw.to_owned(),
        true => {
            String::from_utf8_lossy(&PercentDecoder::new(raw).collect::<Vec<u8>>()).into_owned()
        }
    }
}

/// Returns whether the decoded text is `plain`.
pub(crate) fn is(raw: &str, plain: &str) -> bool {
    PercentDecoder::new(raw).eq(plain.bytes())
}

/// Returns whether the decoded text is `plain`, ignoring case.
pub(crate) fn is_ignoring_case(raw: &str, plain: &str) -> bool {
    let mut wanted = plain.bytes();
    PercentDecoder::new(raw)
        .all(|byte| wanted.next().is_some_and(|other| other.eq_ignore_ascii_case(&byte)))
        && wanted.next().is_none()
}

/// Returns the `name=value` pairs of a raw query, not decoded, in the order sent. A pair without
/// `=` has an empty value. Empty pairs are skipped.
pub(crate) fn pairs(query: &str) -> impl Iterator<Item = (&str, &str)> {
    query
        .split('&')
        .filter(|pair| !pair.is_empty())
        .map(|pair| pair.split_once('=').unwrap_or((pair, "")))
}

fn nibble(digit: u8) -> Option<u8> {
    char::from(digit).to_digit(16).map(|value| value as u8)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn recoded(raw: &str, part: UriPart) -> String {
        let mut out = Vec::new();
        recode(raw, part, &mut out);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn raw_and_encoded_have_one_canonical_form() {
        for (raw, canonical) in [
            ("a/b c", "a%2Fb%20c"),
            ("a%2fb%20c", "a%2Fb%20c"),
            ("a+b", "a%20b"),
            ("+%2B+", "%20%2B%20"),
            ("%7e~", "~~"),
            ("100%", "100%25"),
            ("%zz%4", "%25zz%254"),
            ("%2541", "%2541"),
            ("é", "%C3%A9"),
        ] {
            assert_eq!(recoded(raw, UriPart::Query), canonical);
            assert_eq!(recoded(canonical, UriPart::Query), canonical);
        }
        assert_eq!(recoded("/a/../b//c%2Fd+e", UriPart::Path), "/a/../b//c/d%2Be");
    }

    #[test]
    fn names_are_compared_decoded() {
        assert!(is("X%2DAmz-Signature", "X-Amz-Signature"));
        assert!(!is("x-amz-signature", "X-Amz-Signature"));
        assert!(is_ignoring_case("x-amz-signature", "X-Amz-Signature"));
        assert!(!is_ignoring_case("x-amz-signatur", "X-Amz-Signature"));
        assert!(!is_ignoring_case("x-amz-signatures", "X-Amz-Signature"));
    }

    #[test]
    fn pairs_split_at_the_first_equals_sign() {
        let found: Vec<_> = pairs("a=b=c&&acl&d=").collect();
        assert_eq!(found, [("a", "b=c"), ("acl", ""), ("d", "")]);
    }
}
