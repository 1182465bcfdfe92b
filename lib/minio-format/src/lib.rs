//! Reads the data directories of a stopped MinIO, without ever writing to them.
//!
//! MinIO's files are not the objects. An object may be compressed and encrypted, and is then cut
//! into erasure-coded shards on several drives, each with its own copy of the metadata. Drives may
//! be missing, stale or corrupt. [`Deployment`] returns what MinIO would have served from them, and
//! an [`Error`] for whatever it cannot prove. docs/formats/minio.md describes the format.
//!
//! The files are not trusted: every size has a limit, and no symbolic link is followed. All calls
//! block, and all types can be shared between threads.
//!
//! Not here: copying the objects to a server (`mirror`).

mod bucket;
mod digest;
mod drive;
mod encryption;
mod erasure;
mod error;
mod iam;
mod layout;
mod listing;
mod message_pack;
mod object;
mod plain;
mod quorum;
mod record;
mod revocation;
mod s2;
mod store;
mod stream;
mod system;
mod xl_meta;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

pub use crate::bucket::{Bucket, BucketSettings};
pub use crate::drive::{is_drive, top_level_entries, used_bytes};
use crate::encryption::Keyring;
pub use crate::encryption::{Encryption, Secrets};
use crate::error::Result;
pub use crate::error::{Error, ErrorKind};
use crate::layout::{ErasureSet, Layout};
use crate::listing::Walk;
pub use crate::object::{Checksum, Content, Object, ObjectReader, Part, Retention, Version};
pub use crate::plain::PLACEHOLDER_ETAG;
use crate::record::StoredVersion;
use crate::store::Store;

/// The drives of one MinIO deployment. Clones share the open directories.
#[derive(Clone)]
pub struct Deployment(Arc<Store>);

/// A key of a bucket.
#[derive(Debug)]
pub struct Key {
    /// The full key. That of a directory object ends with a slash.
    pub name: String,
    /// At least one version, the newest first, or why they cannot be determined. The error of a
    /// name that ends with a slash may concern all keys with that prefix.
    pub versions: Result<Vec<Version>>,
}

/// The keys of a bucket in S3's byte order. An error ends the listing, which is then incomplete.
pub struct Keys {
    deployment: Deployment,
    bucket: String,
    walk: Walk,
}

impl Deployment {
    /// Opens the drives of all pools, in any order. A directory that is absent or has no valid
    /// `format.json` counts as a missing drive.
    ///
    /// # Errors
    /// If no directory is a drive, drives belong to different deployments, a drive is specified
    /// twice, the format is unknown, a whole erasure set or pool is missing, the list of pools is
    /// unreadable, or the KMS key is malformed.
    pub fn open(directories: &[PathBuf], secrets: &Secrets) -> Result<Self> {
        let mut store =
            Store { layout: Layout::open(directories)?, keyring: Keyring::new(secrets)? };

        if let Err(error) = system::ensure_all_pools(&store) {
            // Without a majority of the drives, every listing ends with an error anyway. Before
            // that, it reports the keys by name.
            if store.ensure_complete().is_ok() {
                return Err(error);
            }
            store.layout.warnings.push(error.to_string());
        }
        Ok(Self(Arc::new(store)))
    }

    /// Returns MinIO's id of the deployment. It is empty in stores from before 2018.
    pub fn id(&self) -> &str {
        &self.0.layout.id
    }

    /// Returns what the operator should know about the drives, such as which are missing.
    pub fn warnings(&self) -> &[String] {
        &self.0.layout.warnings
    }

    /// Returns whether it has the plain-file layout of single drives before October 2022.
    pub fn has_plain_files(&self) -> bool {
        self.0.layout.is_plain
    }

    /// Returns the number of the deployment's drives, including the missing ones.
    pub fn drive_count(&self) -> usize {
        self.0.layout.sets.iter().map(|set| set.drives.len()).sum()
    }

    /// Returns how many of the deployment's drives were not found.
    pub fn missing_drives(&self) -> usize {
        self.0.layout.sets.iter().map(|set| set.drives.len() - set.members().count()).sum()
    }

    /// Returns how many drive failures an erasure set tolerates with MinIO's default parity. The
    /// configured parity need not be on the drives, but a version records its [`Object::parity`].
    pub fn tolerated_failures(&self) -> usize {
        self.0.layout.sets.iter().map(ErasureSet::default_parity).max().unwrap_or_default()
    }

    /// Returns the buckets, sorted by name. Fails if a drive's root directory cannot be read.
    pub fn buckets(&self) -> Result<Vec<Bucket>> {
        let names = bucket::names(&self.0)?;
        Ok(names.into_iter().map(|name| bucket::describe(&self.0, name)).collect())
    }

    /// Returns the settings of a bucket. Unreadable settings are an error, never "not set".
    pub fn bucket_settings(&self, bucket: &str) -> Result<BucketSettings> {
        bucket::settings(&self.0, bucket)
    }

    /// Lists the keys that start with `prefix`, lazily and with bounded memory.
    pub fn keys(&self, bucket: &str, prefix: &str) -> Keys {
        let walk = Walk::new(self.0.clone(), bucket, prefix);
        Keys { deployment: self.clone(), bucket: bucket.to_owned(), walk }
    }

    /// Returns the versions of a key, the newest first. It has none if it does not exist.
    pub fn versions(&self, bucket: &str, key: &str) -> Result<Vec<Version>> {
        Ok(self.describe(self.0.look_up(bucket, key)?, bucket, key))
    }

    /// Returns the seven files of `mc admin cluster iam export`, by their names without the folder.
    /// They contain secret keys. Fails if any user, group, policy or mapping cannot be read.
    ///
    /// An enabled service account whose token cannot be verified has the status `off`, and the
    /// additional field `isUnverified`. The caller must report it.
    pub fn iam(&self) -> Result<BTreeMap<&'static str, serde_json::Value>> {
        iam::export(&self.0)
    }

    /// Returns the server's settings that `mc admin config set` has stored. Each has the name of the
    /// variable that overrides it, such as `MINIO_API_ROOT_ACCESS`.
    ///
    /// # Errors
    /// If their file cannot be read or decrypted.
    pub fn settings(&self) -> Result<BTreeMap<String, String>> {
        system::settings(&self.0)
    }

    /// Returns a SHA-256 in hexadecimal of the buckets, settings, versions and users. Restarts,
    /// healing and the secrets do not affect it. It reads all metadata, but no object's content.
    pub fn digest(&self) -> Result<String> {
        digest::digest(&self.0)
    }

    fn describe(&self, stored: Vec<StoredVersion>, bucket: &str, key: &str) -> Vec<Version> {
        stored.into_iter().map(|it| Version::new(it, &self.0.keyring, bucket, key)).collect()
    }
}

impl Iterator for Keys {
    type Item = Result<Key>;

    fn next(&mut self) -> Option<Result<Key>> {
        Some(self.walk.next()?.map(|(name, stored)| {
            let versions = stored.map(|it| self.deployment.describe(it, &self.bucket, &name));
            Key { name, versions }
        }))
    }
}
