//! Finds the buckets, and reads their settings from `.minio.sys/buckets/BUCKET/.metadata.bin`.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;

use crate::error::{Error, Result};
use crate::store::Store;
use crate::system;

/// For each setting: its S3 subresource, its field in `.metadata.bin`, and the file that held it
/// before May 2020.
const SETTINGS: [(&str, &str, Option<&str>); 10] = [
    ("versioning", "VersioningConfigXML", None),
    ("object-lock", "ObjectLockConfigXML", Some("object-lock.xml")),
    ("policy", "PolicyConfigJSON", Some("policy.json")),
    ("lifecycle", "LifecycleConfigXML", Some("lifecycle.xml")),
    ("tagging", "TaggingConfigXML", Some("tagging.xml")),
    ("encryption", "EncryptionConfigXML", Some("bucket-encryption.xml")),
    ("notification", "NotificationConfigXML", Some("notification.xml")),
    ("replication", "ReplicationConfigXML", None),
    // Only the fork Silo has this one.
    ("cors", "CorsConfigXML", None),
    ("quota", "QuotaConfigJSON", Some("quota.json")),
];
const LOCK_ENABLED: &str = "<ObjectLockConfiguration>\
    <ObjectLockEnabled>Enabled</ObjectLockEnabled></ObjectLockConfiguration>";
const VERSIONING_ENABLED: &str =
    "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";

/// A bucket of the deployment.
#[derive(Clone, Debug)]
pub struct Bucket {
    /// Its name. MinIO also serves directories whose names S3 forbids, such as `My_Files`.
    pub name: String,
    /// When it was created, or the time of its directory if that is not recorded or not readable.
    pub created: Timestamp,
}

/// The configuration of a bucket.
#[derive(Clone, Debug, Default)]
pub struct BucketSettings {
    /// The documents that are set, by S3 subresource: `versioning`, `object-lock`, `policy`,
    /// `lifecycle`, `tagging`, `encryption`, `notification`, `replication` and `cors`. `quota` is the JSON
    /// of MinIO's admin API.
    pub documents: BTreeMap<&'static str, String>,
}

/// Returns the names of the buckets. A bucket exists unless the drives prove that it does not.
pub(crate) fn names(store: &Store) -> Result<BTreeSet<String>> {
    let mut names = BTreeSet::new();
    for set in &store.layout.sets {
        // For each name: the drives that have it, and how many of those are healthy.
        let mut votes: BTreeMap<String, (usize, usize)> = BTreeMap::new();
        let mut healthy = 0;
        for (_, member) in set.members() {
            healthy += usize::from(!member.is_healing);
            for (name, _) in member.drive.bucket_entries()? {
                let (having, healthy_having) = votes.entry(name).or_default();
                *having += 1;
                *healthy_having += usize::from(!member.is_healing);
            }
        }

        let size = set.drives.len();
        let exists = |(having, healthy_having): (usize, usize)| {
            having >= size.div_ceil(2) || size - (healthy - healthy_having) > size / 2
        };
        names.extend(votes.into_iter().filter(|(_, votes)| exists(*votes)).map(|(name, _)| name));
    }
    Ok(names)
}

pub(crate) fn describe(store: &Store, name: String) -> Bucket {
    let recorded = || {
        let content = system::read(store, &metadata_path(&name)).ok()??;
        let created = system::versioned_body(&content).ok()?.fields()?.get("Created").time();
        created.filter(|time| time.as_second() > 0)
    };
    let of_directory = || {
        let members = store.layout.sets.iter().flat_map(|set| set.members());
        members.filter_map(|(_, member)| member.drive.directory_time(&name).ok()?).min()
    };
    Bucket { created: recorded().or_else(of_directory).unwrap_or_default(), name }
}

fn metadata_path(bucket: &str) -> String {
    format!("buckets/{bucket}/.metadata.bin")
}

pub(crate) fn settings(store: &Store, bucket: &str) -> Result<BucketSettings> {
    let path = metadata_path(bucket);
    if let Some(content) = system::read(store, &path)? {
        return parse(&content).map_err(|error| system::locate(&path, error));
    }

    let mut settings = BucketSettings::default();
    let old_file = |name: &str| system::read(store, &format!("buckets/{bucket}/{name}"));
    for (name, _, file) in SETTINGS {
        if let Some(document) = file.map(old_file).transpose()?.flatten() {
            settings.insert(name, &document)?;
        }
    }
    if old_file("object-lock-enabled.json")?.is_some() {
        settings.enable_lock();
    }
    Ok(settings)
}

fn parse(content: &[u8]) -> Result<BucketSettings> {
    let malformed = || Error::corrupt("the file is malformed");
    let fields = system::versioned_body(content)?.fields().ok_or_else(malformed)?;
    let mut settings = BucketSettings::default();
    for (name, field, _) in SETTINGS {
        settings.insert(name, fields.get(field).bytes().ok_or_else(malformed)?)?;
    }
    if fields.get("LockEnabled").integer() == Some(1u8) {
        settings.enable_lock();
    }
    Ok(settings)
}

impl BucketSettings {
    fn insert(&mut self, name: &'static str, document: &[u8]) -> Result<()> {
        let mut document = String::from_utf8(document.to_vec())
            .map_err(|_| Error::corrupt(format!("the {name} configuration is not UTF-8")))?;

        // MinIO stores this element for site replication, and does not serve it.
        if name == "lifecycle"
            && let Some((before, rest)) = document.split_once("<ExpiryUpdatedAt>")
            && let Some((_, after)) = rest.split_once("</ExpiryUpdatedAt>")
        {
            document = format!("{before}{after}");
        }
        // It is also why a lifecycle configuration that was deleted can remain without rules.
        let is_deleted = name == "lifecycle" && !document.contains("<Rule");
        if !document.is_empty() && !is_deleted {
            self.documents.insert(name, document);
        }
        Ok(())
    }

    /// Early releases stored only a flag for a bucket with object lock.
    fn enable_lock(&mut self) {
        self.documents.entry("object-lock").or_insert_with(|| LOCK_ENABLED.to_owned());
        self.documents.entry("versioning").or_insert_with(|| VERSIONING_ENABLED.to_owned());
    }
}
