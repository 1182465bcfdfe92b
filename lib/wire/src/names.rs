//! Validated names of volumes, buckets and object keys.
//!
//! Invariants:
//! * A [`BucketName`] follows S3's rules for general purpose buckets, but may be one that AWS reserves.
//! * A [`KeyName`] has 1 to 1,024 bytes of UTF-8. It is never used as a file path, so `..`, `//`
//!   and control characters are allowed.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::limits::KEY_NAME_BYTES_MAX;

/// Why a name was rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    /// It is not allowed as the name of a bucket or volume.
    #[error("{0:?} is not a valid bucket name: {1}")]
    Bucket(String, &'static str),
    /// The key is longer than S3 allows.
    #[error("the key has {0} bytes, more than {KEY_NAME_BYTES_MAX}")]
    KeyTooLong(usize),
    /// The key is empty.
    #[error("the key is empty")]
    KeyEmpty,
    /// The key is not UTF-8.
    #[error("the key is not valid UTF-8")]
    KeyNotUtf8,
}

/// The volume that contains the S3 buckets, as in Ozone.
pub const S3_VOLUME: &str = "s3v";

/// The name of a bucket or volume.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", serde(try_from = "String", into = "String"))]
pub struct BucketName(Arc<str>);

impl BucketName {
    /// Returns a string that sorts immediately before this name, so that a listing that starts
    /// after it begins with this name. This works because no name contains a tilde or a higher
    /// byte.
    pub fn just_before(&self) -> String {
        let mut bytes = self.as_str().as_bytes().to_vec();
        if let Some(last) = bytes.last_mut() {
            *last -= 1;
        }
        bytes.push(b'~');
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// Checks `name` against S3's rules for general purpose buckets. It has 3 to 63 characters of
    /// a-z, 0-9, `.` and `-`, and begins and ends with a letter or digit. It does not contain `..`,
    /// `.-` or `-.`, and is not an IPv4 address.
    pub fn new(name: &str) -> Result<Self, NameError> {
        let refuse = |why| Err(NameError::Bucket(name.chars().take(80).collect(), why));
        let bytes = name.as_bytes();
        if !(3..=63).contains(&bytes.len()) {
            return refuse("it must have 3 to 63 characters");
        }
        if !bytes
            .iter()
            .all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || matches!(b, b'.' | b'-'))
        {
            return refuse("it may contain only lowercase letters, digits, dots and hyphens");
        }

        let end_is_plain = |b: Option<&u8>| b.is_some_and(|b| b.is_ascii_alphanumeric());
        if !end_is_plain(bytes.first()) || !end_is_plain(bytes.last()) {
            return refuse("it must start and end with a letter or digit");
        }

        // All further rules are about dots and hyphens.
        if bytes.iter().all(u8::is_ascii_alphanumeric) {
            return Ok(Self(name.into()));
        }
        if bytes.windows(2).any(|pair| matches!(pair, b".." | b".-" | b"-.")) {
            return refuse("a dot must not be next to another dot or a hyphen");
        }

        if looks_like_ipv4(name) {
            return refuse("it must not look like an IP address");
        }

        Ok(Self(name.into()))
    }

    /// Rejects the prefixes and suffixes that AWS reserves for new buckets. MinIO allows them.
    pub fn check_unreserved(&self) -> Result<(), NameError> {
        let name = self.as_str();
        let reserved_prefix =
            ["xn--", "sthree-", "amzn-s3-demo-"].iter().any(|p| name.starts_with(p));
        let reserved_suffix = ["-s3alias", "--ol-s3", ".mrap", "--x-s3", "--table-s3"]
            .iter()
            .any(|s| name.ends_with(s));
        if reserved_prefix || reserved_suffix {
            return Err(NameError::Bucket(name.to_owned(), "it has a reserved prefix or suffix"));
        }
        Ok(())
    }

    /// Returns the name.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

fn looks_like_ipv4(name: &str) -> bool {
    name.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.')
        && name.split('.').count() == 4
        && !name.split('.').any(str::is_empty)
}

impl TryFrom<String> for BucketName {
    type Error = NameError;

    fn try_from(name: String) -> Result<Self, NameError> {
        Self::new(&name)
    }
}

impl From<BucketName> for String {
    fn from(name: BucketName) -> String {
        name.0.as_ref().to_owned()
    }
}

impl Serialize for BucketName {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for BucketName {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_str(NameVisitor(Self::new))
    }
}

impl fmt::Display for BucketName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The name of a volume. It follows the same rules as a bucket's name.
pub type VolumeName = BucketName;

/// The name of a key: 1 to 1,024 bytes of UTF-8.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", serde(try_from = "String", into = "String"))]
pub struct KeyName(Arc<str>);

impl KeyName {
    /// Checks the length. Any UTF-8 is allowed.
    pub fn new(name: &str) -> Result<Self, NameError> {
        match name.len() {
            0 => Err(NameError::KeyEmpty),
            1..=KEY_NAME_BYTES_MAX => Ok(Self(name.into())),
            length => Err(NameError::KeyTooLong(length)),
        }
    }

    /// Like [`Self::new`], but also checks that the bytes are UTF-8.
    pub fn from_bytes(name: &[u8]) -> Result<Self, NameError> {
        if name.len() > KEY_NAME_BYTES_MAX {
            return Err(NameError::KeyTooLong(name.len()));
        }
        Self::new(std::str::from_utf8(name).map_err(|_| NameError::KeyNotUtf8)?)
    }

    /// Returns the name.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the name as bytes. Listings are sorted by them.
    pub fn as_bytes(&self) -> &[u8] {
        self.0.as_bytes()
    }
}

impl TryFrom<String> for KeyName {
    type Error = NameError;

    fn try_from(name: String) -> Result<Self, NameError> {
        Self::new(&name)
    }
}

impl From<KeyName> for String {
    fn from(name: KeyName) -> String {
        name.0.as_ref().to_owned()
    }
}

impl Serialize for KeyName {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for KeyName {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_str(NameVisitor(Self::new))
    }
}

impl fmt::Display for KeyName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Decodes a name with its constructor, without copying it into a `String` first.
struct NameVisitor<T>(fn(&str) -> Result<T, NameError>);

impl<T> de::Visitor<'_> for NameVisitor<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string")
    }

    fn visit_str<E: de::Error>(self, name: &str) -> Result<T, E> {
        self.0(name).map_err(E::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bucket_names_follow_s3() {
        for good in ["abc", "a-b.c", "0123", "foo.bar", &"a".repeat(63)] {
            assert!(BucketName::new(good).is_ok(), "{good}");
        }

        for bad in [
            "",
            "ab",
            &"a".repeat(64),
            "A-b-c",
            "a_b",
            "-ab",
            "ab-",
            "a..b",
            "a.-b",
            "a-.b",
            "192.168.5.4",
            "$x$",
        ] {
            assert!(BucketName::new(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn keys_are_opaque_but_bounded() {
        for good in ["/", "..", "a//b", "\u{1}", "ü", &"k".repeat(1024)] {
            assert!(KeyName::new(good).is_ok(), "{good}");
        }
        assert_eq!(KeyName::new(""), Err(NameError::KeyEmpty));
        assert_eq!(KeyName::new(&"k".repeat(1025)), Err(NameError::KeyTooLong(1025)));
        assert_eq!(KeyName::from_bytes(b"\xff"), Err(NameError::KeyNotUtf8));
    }
}
