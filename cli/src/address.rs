//! Parses addresses on the command line: `s3://bucket/key`, paths of files, and `-` for standard
//! input or output.
//!
//! Invariant: a key becomes a path below the folder that it is downloaded to, or an error.

use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use anyhow::{anyhow, bail};
use wire::names::{BucketName, KeyName, S3_VOLUME};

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
                "{self} is an object. Specify a bucket, such as {SCHEME}{bucket}"
            )));
        }
        Ok(&self.bucket)
    }

    /// Refuses an address without a key.
    pub(crate) fn require_key(&self) -> anyhow::Result<()> {
        if self.key.is_empty() {
            return Err(usage(format!(
                "{self} is a bucket. Specify an object, such as {self}/KEY"
            )));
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
        let rest = text.strip_prefix(SCHEME).ok_or("it does not start with s3://")?;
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

/// Like [`parse_bucket`], but leaves it to the server to judge the name.
pub(crate) fn parse_bucket_address(text: &str) -> Result<S3Address, String> {
    match text.contains('/') {
        true => text.parse(),
        false => format!("{SCHEME}{text}").parse(),
    }
}

/// Returns the name of the volume that holds the buckets of S3.
pub(crate) fn s3_volume() -> BucketName {
    BucketName::new(S3_VOLUME).expect("it is a legal name")
}

/// Parses `/VOLUME`. The slash is optional.
pub(crate) fn parse_volume(text: &str) -> anyhow::Result<BucketName> {
    Ok(BucketName::new(text.strip_prefix('/').unwrap_or(text))?)
}

/// A bucket in any volume: `/VOLUME/BUCKET`, or `s3://BUCKET` or `BUCKET` for those of S3.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BucketPath {
    /// `None` if the address is an S3 address.
    pub(crate) volume: Option<BucketName>,
    pub(crate) name: BucketName,
}

impl BucketPath {
    /// Returns the volume and the bucket, as the admin API requires them.
    pub(crate) fn names(&self) -> (BucketName, BucketName) {
        (self.volume.clone().unwrap_or_else(s3_volume), self.name.clone())
    }

    /// Returns the S3 address, unless a volume was specified.
    pub(crate) fn s3_address(&self) -> Option<S3Address> {
        self.volume.is_none().then(|| S3Address::new(self.name.as_str(), ""))
    }
}

impl fmt::Display for BucketPath {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.volume {
            Some(volume) => write!(formatter, "/{volume}/{}", self.name),
            None => write!(formatter, "{SCHEME}{}", self.name),
        }
    }
}

impl FromStr for BucketPath {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let Some(path) = text.strip_prefix('/') else {
            return Ok(Self { volume: None, name: parse_bucket(text)? });
        };
        let Some((volume, name)) = path.split_once('/') else {
            bail!("expected s3://BUCKET or /VOLUME/BUCKET");
        };
        Ok(Self { volume: Some(BucketName::new(volume)?), name: BucketName::new(name)? })
    }
}

/// Parses `s3://BUCKET/KEY`.
pub(crate) fn parse_object(text: &str) -> anyhow::Result<(BucketName, KeyName)> {
    let (bucket, key) = text.parse::<S3Address>().map_err(anyhow::Error::msg)?.names()?;
    Ok((bucket, key.ok_or_else(|| anyhow!("it has no key: expected s3://BUCKET/KEY"))?))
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
        bail!("the object cannot be saved as a file: a part of its name is empty, \".\" or \"..\"");
    }
    Ok(folder.join(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bucket_path_has_an_optional_volume() {
        let shown = |text: &str| text.parse::<BucketPath>().map(|it| it.to_string()).ok();
        assert_eq!(shown("/sales/first").unwrap(), "/sales/first");
        for text in ["first", "s3://first", "s3://first/"] {
            assert_eq!(shown(text).unwrap(), "s3://first");
        }
        for text in ["/sales", "/sales/first/key", "s3://first/key", "s3://", "first/key"] {
            assert_eq!(shown(text), None, "{text}");
        }
        assert!(parse_volume("/").is_err() && parse_volume("/sales/first").is_err());
    }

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
