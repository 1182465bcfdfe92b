//! Compares what a listing does not show of a version: encryption, metadata, tags, locks and ACLs.
//! Updates the tags and locks of copies, but not those of equal objects that others have written.
//!
//! Most of these can change while a version's entity tag and time stay the same, so every run asks
//! for them again.

use anyhow::Context;
use http::HeaderMap;
use http::header::CONTENT_TYPE;
use s3_client::VersionEntry;
use wire::om::encryption_key_name;

use super::bucket::BucketMirror;
use super::options::Property;
use mirror::copy::{ENCRYPTION, KMS_KEY, STORAGE_CLASS, WOULD_BE_LOCKED, is_kept};
use mirror::lock::VersionLock;
use mirror::origin::{ORIGIN, TargetVersion};

const NOT_A_COPY: &str = "another client has written the target's object, so it is left unchanged";

impl BucketMirror<'_> {
    /// Updates a copy, and returns how it still differs from its source. Without a copy, returns
    /// what a new one would lack. Each difference is a phrase for the report.
    pub(super) async fn update_version(
        &self,
        version: &VersionEntry,
        copy: Option<&TargetVersion>,
    ) -> anyhow::Result<Vec<String>> {
        let headers = self.source.client.head(self.source.name, version).await?;
        let mut differences = Vec::new();

        // A copy gets these when it is made, but they may have changed since.
        if let Some(copy) = copy {
            if let Some(expected) = missing_encryption(&headers, &copy.headers) {
                differences.push(format!("the target lacks the encryption ({expected})"));
            }
            if self.args.wants(Property::Metadata) && !has_metadata(&headers, &copy.headers) {
                differences.push("the metadata differs".to_owned());
            }
            if self.args.wants(Property::Tags) {
                differences.extend(self.update_tags(version, copy).await?);
            }
            if self.may_have_locks {
                differences.extend(self.update_lock(version, copy, self.may_delete.get()).await?);
            }
        } else if let Some(key) = text(&headers, KMS_KEY).map(encryption_key_name)
            && self.run.provided_key.borrow().as_deref() != Some(key)
        {
            self.report.note_once(format!(
                "{} has objects with SSE-KMS, which are copied only if the target has the key \
                 {key}: ferrozone admin encryption-key create {key}",
                self.from
            ))?;
        }

        if copy.is_none() && self.copier.would_lock(&headers) {
            differences.push(WOULD_BE_LOCKED.to_owned());
        }

        // ACLs are never copied, but somebody may have set them in the target.
        if self.args.wants(Property::Acls) {
            let expected = self.source.grants(Some(version)).await?;
            let found = match copy.filter(|_| !expected.is_empty()) {
                Some(copy) => self.target.grants(Some(&copy.entry)).await?,
                None => Vec::new(),
            };
            differences.extend((expected != found).then(|| "the target lacks the ACL".to_owned()));
        }

        if self.args.wants(Property::StorageClass)
            && let Some(class) = storage_class(&headers)
            && match copy {
                Some(copy) => storage_class(&copy.headers) != Some(class),
                None => !self.copier.keeps_class(class),
            }
        {
            differences.push(format!("the target lacks the storage class {class}"));
        }
        Ok(differences)
    }

    async fn update_tags(
        &self,
        version: &VersionEntry,
        stored: &TargetVersion,
    ) -> anyhow::Result<Option<String>> {
        let copy = &stored.entry;
        let (tags, found) = tokio::try_join!(self.source.tags(version), self.target.tags(copy))?;
        if tags == found {
            self.record.note_tags(version, &tags);
            return Ok(None);
        }
        if stored.is_foreign() {
            self.has_foreign_objects.set(true);
            return Ok(Some(format!("the tags differ, but {NOT_A_COPY}")));
        }
        if self.record.may_be_retagged(version, &found) {
            let why = "they may have been changed in the target, and only --recopy overwrites that";
            return Ok(Some(format!("the tags differ: {why}")));
        }

        if !self.args.dry_run {
            self.target.put_tags(copy, tags.clone()).await.context("the tags differ")?;
            self.record.note_tags(version, &tags);
        }
        self.report.updated(format!("the tags of {}", self.shown(copy)))?;
        Ok(None)
    }

    /// Gives a copy the lock of its source, and returns how they still differ.
    pub(super) async fn update_lock(
        &self,
        version: &VersionEntry,
        stored: &TargetVersion,
        may_weaken: bool,
    ) -> anyhow::Result<Vec<String>> {
        let copy = &stored.entry;
        let (lock, found) = tokio::try_join!(
            VersionLock::read(self.source, version),
            VersionLock::read(self.target, copy)
        )?;

        let mut differences = Vec::new();
        for change in lock.changes_of(&found) {
            if stored.is_foreign() {
                self.has_foreign_objects.set(true);
                differences.push(format!("{}, but {NOT_A_COPY}", change.difference));
            } else if change.is_impossible {
                differences.push(change.difference);
            } else if change.is_weakening && !may_weaken {
                differences.push(format!("{}, which only --delete changes", change.difference));
            } else {
                if !self.args.dry_run {
                    change.apply(self.target, copy, false).await?;
                }
                self.report.updated(format!("the lock of {}", self.shown(copy)))?;
            }
        }
        Ok(differences)
    }
}

fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

fn storage_class(headers: &HeaderMap) -> Option<&str> {
    text(headers, STORAGE_CLASS).filter(|class| *class != "STANDARD")
}

/// Returns the encryption of the source if the copy has none, or not the same named key.
fn missing_encryption(source: &HeaderMap, copy: &HeaderMap) -> Option<String> {
    let method = text(source, ENCRYPTION)?;
    match text(source, KMS_KEY).map(encryption_key_name) {
        Some(key) => (text(copy, KMS_KEY).map(encryption_key_name) != Some(key))
            .then(|| format!("{method}, key {key}")),
        None => (!copy.contains_key(ENCRYPTION)).then(|| method.to_owned()),
    }
}

/// Returns whether a copy has the metadata of its source, apart from the entries that say where it
/// is from.
fn has_metadata(source: &HeaderMap, copy: &HeaderMap) -> bool {
    // A server chooses a content type for an object that has none.
    let names = source.keys().chain(copy.keys().filter(|name| **name != CONTENT_TYPE));
    names
        .filter(|name| is_kept(name) && !ORIGIN.contains(&name.as_str()))
        .all(|name| decoded(source, name).eq(decoded(copy, name)))
}

/// Returns the values of a header as text. MinIO returns metadata in UTF-8, and AWS in RFC 2047
/// encoded words.
fn decoded(headers: &HeaderMap, name: &http::HeaderName) -> impl Iterator<Item = String> {
    headers.get_all(name).into_iter().map(|value| {
        let bytes = wire::text::unescape_header(value.as_bytes());
        gateway::decode_encoded_words(&String::from_utf8_lossy(&bytes)).into_owned()
    })
}
