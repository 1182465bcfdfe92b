//! Parses addresses on the command line: `s3://bucket/key`, paths of files, and `-` for standard
//! input or output.
//!
//! Invariant: a key becomes a path below the folder that it is downloaded to, or an error.

use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use anyhow::{anyhow, bail};
use wire::names::{BucketName, KeyName};

use crate::output::usage;
use crate::show::printable;

const SCHEME: &str = "s3://";

/// A bucket with a key or a prefix of keys, which may be empty.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct S3Address {
    pub(crate) bucket: String,
    pub(crate) key: String,
}

impl S3Address {
    pub(crate) fn new(bucket: &str, key: &str) -> Self {
        Self { bucket: bucket.to_owned(), key: key.to_owned() }
    }

    /// Returns it as the crate `mirror` takes it.
    pub(crate) fn location(&self) -> mirror::Location<'_> {
        mirror::Location { bucket: &self.bucket, key: &self.key }
    }

    /// Returns the bucket, or an error if a key is named.
    pub(crate) fn require_bucket(&self) -> anyhow::Result<&str> {
        if !self.key.is_empty() {
            let bucket = &self.bucket;
            return Err(usage(format!(
                "{self} names an object: name a bucket, as {SCHEME}{bucket}"
            )));
        }
        Ok(&self.bucket)
    }

    /// Refuses an address without a key.
    pub(crate) fn require_key(&self) -> anyhow::Result<()> {
        if self.key.is_empty() {
            return Err(usage(format!("{self} names a bucket: name an object, as {self}/KEY")));
        }
        Ok(())
    }

    /// Returns whether a name can be appended, because it is a bucket or ends with a slash.
    pub(crate) fn is_folder(&self) -> bool {
        self.key.is_empty() || self.key.ends_with('/')
    }

    /// Returns the prefix of all keys below it.
    pub(crate) fn folder(&self) -> String {
        if self.is_folder() { self.key.clone() } else { format!("{}/", self.key) }
    }

    /// Returns the bucket and the key, if there is one, as the admin API takes them.
    pub(crate) fn names(&self) -> anyhow::Result<(BucketName, Option<KeyName>)> {
        let key = (!self.key.is_empty()).then(|| KeyName::new(&self.key)).transpose()?;
        Ok((BucketName::new(&self.bucket)?, key))
    }
}

impl fmt::Display for S3Address {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let slash = if self.key.is_empty() { "" } else { "/" };
        write!(formatter, "{SCHEME}{}{slash}{}", printable(&self.bucket), printable(&self.key))
    }
}

impl FromStr for S3Address {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let rest = text.strip_prefix(SCHEME).ok_or("it does not begin with s3://")?;
        let (bucket, key) = rest.split_once('/').unwrap_or((rest, ""));
        if bucket.is_empty() {
            return Err("it names no bucket".to_owned());
        }
        Ok(Self::new(bucket, key))
    }
}

/// Parses `s3://BUCKET`. The name alone is enough where only a bucket can be meant.
pub(crate) fn parse_bucket(text: &str) -> anyhow::Result<BucketName> {
    if !text.starts_with(SCHEME) {
        return Ok(BucketName::new(text)?);
    }
    let address: S3Address = text.parse().map_err(anyhow::Error::msg)?;
    Ok(BucketName::new(address.require_bucket()?)?)
}

/// Parses `s3://BUCKET/KEY`.
pub(crate) fn parse_object(text: &str) -> anyhow::Result<(BucketName, KeyName)> {
    let (bucket, key) = text.parse::<S3Address>().map_err(anyhow::Error::msg)?.names()?;
    Ok((bucket, key.ok_or_else(|| anyhow!("it names no key: write s3://BUCKET/KEY"))?))
}

/// The source or the target of a copy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Address {
    /// An object, or objects.
    S3(S3Address),
    /// A file or folder.
    Path(PathBuf),
    /// Standard input or output.
    Standard,
}

impl FromStr for Address {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "" => Err("it is empty".to_owned()),
            "-" => Ok(Self::Standard),
            _ if text.starts_with(SCHEME) => text.parse().map(Self::S3),
            _ => Ok(Self::Path(text.into())),
        }
    }
}

/// Returns the path below `folder` for an object with this relative name.
pub(crate) fn path_below(folder: &Path, name: &str) -> anyhow::Result<PathBuf> {
    let is_plain = |part: &str| !matches!(part, "" | "." | "..");
    if !name.split('/').all(is_plain) {
        bail!("the object cannot become a file: a part of its name is empty, \".\" or \"..\"");
    }
    Ok(folder.join(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_told_apart() {
        for (text, bucket, key) in
            [("s3://b", "b", ""), ("s3://b/", "b", ""), ("s3://b//a/", "b", "/a/")]
        {
            assert_eq!(text.parse(), Ok(Address::S3(S3Address::new(bucket, key))), "{text}");
        }
        assert_eq!("-".parse(), Ok(Address::Standard));
        assert_eq!("a/b".parse(), Ok(Address::Path("a/b".into())));
        assert!("s3://".parse::<Address>().is_err() && "".parse::<Address>().is_err());
        assert!("b/k".parse::<S3Address>().is_err());
        assert_eq!(S3Address::new("b", "a\u{1b}[2J").to_string(), "s3://b/a\\u{1b}[2J");
    }

    #[test]
    fn keys_do_not_leave_their_folder() {
        assert_eq!(path_below(Path::new("d"), "a/b").unwrap(), Path::new("d/a/b"));
        for name in ["../a", "a/../../b", "/etc/passwd", "a//b", "a/", "", "./a"] {
            assert!(path_below(Path::new("d"), name).is_err(), "{name:?}");
        }
    }
}
