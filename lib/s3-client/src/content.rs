//! Checks content against the checksum that the server has stored for an object.
//!
//! CRCs are preferred. They cover the whole object even if it was sent in parts, and cost little.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use crc::Digest;
use http::HeaderMap;
use md5::{Digest as _, Md5};
use wire::object::checksum::ChecksumAlgorithm;

/// Takes bytes in order, and then says whether they are the content of an object.
pub struct ContentCheck {
    digest: Digest,
    algorithm: ChecksumAlgorithm,
    stored: u64,
}

impl ContentCheck {
    /// Returns the check for the object with these response headers, or `None` if they have no CRC
    /// of all its bytes.
    pub(crate) fn of(headers: &HeaderMap) -> Option<Self> {
        if headers.get("x-amz-checksum-type").is_some_and(|kind| kind == "COMPOSITE") {
            return None;
        }
        ChecksumAlgorithm::ALL.into_iter().find_map(|algorithm| {
            let crc = algorithm.crc()?;
            // The checksum of checksums of parts ends with their number, and so is not base64.
            let value = STANDARD.decode(headers.get(algorithm.header())?).ok()?;
            let is_whole = value.len() == algorithm.value_bytes();
            let stored = value.iter().fold(0, |number, byte| number << 8 | u64::from(*byte));
            is_whole.then(|| Self { digest: Digest::new(crc), algorithm, stored })
        })
    }

    /// Returns whether two objects have the same checksum, or `None` if their algorithms differ.
    pub fn matches(&self, other: &Self) -> Option<bool> {
        (self.algorithm == other.algorithm).then_some(self.stored == other.stored)
    }

    /// Takes the next bytes.
    pub fn update(&mut self, bytes: &[u8]) {
        self.digest.update(bytes);
    }

    /// Returns whether the bytes taken are the object's.
    pub fn is_equal(self) -> bool {
        self.digest.finalize() == self.stored
    }
}

/// Takes bytes in order, and then says whether an ETag is their MD5. If it is not, the content may
/// still be equal, because some kinds of encryption give an object another ETag.
pub struct EtagCheck {
    digest: Md5,
    stored: Vec<u8>,
}

impl EtagCheck {
    /// Returns the check for an ETag, or `None` if that cannot be an MD5.
    pub fn of(etag: &str) -> Option<Self> {
        let stored = hex::decode(etag.trim_matches('"')).ok().filter(|it| it.len() == 16)?;
        Some(Self { digest: Md5::new(), stored })
    }

    /// Takes the next bytes.
    pub fn update(&mut self, bytes: &[u8]) {
        self.digest.update(bytes);
    }

    /// Returns whether the bytes taken have this MD5.
    pub fn is_equal(self) -> bool {
        self.digest.finalize()[..] == self.stored
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_equal(headers: &[(&'static str, &'static str)], content: &[u8]) -> Option<bool> {
        let headers = headers.iter().map(|(name, value)| {
            (http::HeaderName::from_static(name), http::HeaderValue::from_static(value))
        });
        let mut check = ContentCheck::of(&headers.collect())?;
        content.chunks(4).for_each(|bytes| check.update(bytes));
        Some(check.is_equal())
    }

    #[test]
    fn only_the_stored_content_is_equal() {
        // The check values of the CRC catalogue.
        for header in [
            ("x-amz-checksum-crc32", "y/Q5Jg=="),
            ("x-amz-checksum-crc32c", "4waSgw=="),
            ("x-amz-checksum-crc64nvme", "rosUhgp5mIg="),
        ] {
            assert_eq!(is_equal(&[header], b"123456789"), Some(true), "{header:?}");
            assert_eq!(is_equal(&[header], b"123456780"), Some(false), "{header:?}");
        }
    }

    #[test]
    fn a_checksum_of_something_else_is_no_checksum() {
        for headers in [
            [("x-amz-checksum-crc32", "y/Q5Jg==-2"), ("a", "b")],
            [("x-amz-checksum-crc32", "y/Q5Jg=="), ("x-amz-checksum-type", "COMPOSITE")],
            [("x-amz-checksum-crc64nvme", "y/Q5Jg=="), ("a", "b")],
            [("x-amz-checksum-sha1", "98O8HYCOBHMqqWnkeVgjK4SSVV8="), ("a", "b")],
        ] {
            assert_eq!(is_equal(&headers, b"123456789"), None, "{headers:?}");
        }
    }
}
