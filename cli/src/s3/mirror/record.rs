//! Remembers at the target what was copied, so that a later run does not undo what clients have
//! done there since.
//!
//! A version that the target lacks was either never copied, or deleted by a client. Copying it
//! again would revive it. Likewise, different tags were changed either in the source or in the
//! target. The two sides alone cannot tell these cases apart.
//!
//! The record is a document of the target bucket, so it has a fixed maximum size. It has a digest of
//! each of the newest copies and of their tags. The older ones are covered by a *watermark*: every
//! version before that time was copied, except those listed as missing. If a version later appears
//! in the source with an older time, it is reported as a conflict, and never skipped silently.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, HashMap};

use anyhow::{Context, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use mirror::listing::{current_since, id_of};
use mirror::origin::SourceBucket;
use mirror::remote::RemoteBucket;
use s3_client::{SettingChange, VersionEntry};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use wire::message_pack;

use crate::address::S3Address;

/// The name of the document in a request.
const DOCUMENT: &str = "mirrorRecord";
/// Maximum number of copies with a digest, in all scopes. Each takes 28 bytes of the document.
const COPIES_MAX: usize = 14_000;
/// Maximum number of versions that are listed as missing, in all scopes.
const MISSING_MAX: usize = 3000;
/// Maximum number of scopes. The one that was mirrored longest ago is dropped first.
const SCOPES_MAX: usize = 100;

/// A copy: the time of its source in seconds, the digest of that version, and that of the tags that
/// both had, or [`TAGS_UNKNOWN`].
type CopyEntry = (u32, u64, u32);
const TAGS_UNKNOWN: u32 = 0;

/// What was copied from one folder of a source. This is a stored format.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Scope {
    /// Identifies the source's bucket and folder (`SourceBucket::location_of`).
    location: String,
    from: String,
    to: String,
    watermark_s: u32,
    copies: BTreeSet<CopyEntry>,
    /// The times and digests of the versions without a copy.
    missing: BTreeSet<(u32, u64)>,
    /// The watermark may not pass this time, because the versions from then on are not all known.
    horizon_s: u32,
    /// The digests of the settings that the target had when they were last copied, by their names.
    settings: BTreeMap<String, u64>,
    /// Whether some copies have neither a digest nor lie below the watermark.
    #[serde(skip)]
    is_lossy: bool,
}

impl Scope {
    /// Replaces the oldest copies by the watermark, until it fits into its share of the document.
    fn shrink(&mut self, scopes: usize) {
        while self.missing.len() > MISSING_MAX / scopes
            && let Some((time_s, _)) = self.missing.pop_last()
        {
            self.horizon_s = self.horizon_s.min(time_s);
        }
        while self.copies.len() > COPIES_MAX / scopes
            && let Some((time_s, ..)) = self.copies.pop_first()
        {
            self.watermark_s = self.watermark_s.max(time_s.saturating_add(1));
        }
        self.is_lossy |= self.watermark_s > self.horizon_s;
        self.watermark_s = self.watermark_s.min(self.horizon_s);
    }
}

/// What earlier runs have recorded about a source, and what this run finds.
pub(super) struct CopyRecord {
    earlier: Vec<Scope>,
    /// The digests of the tags, by those of the versions.
    tags: HashMap<u64, u32>,
    current: RefCell<Scope>,
    /// The earlier state of that scope with the new copies, for a run that does not see every
    /// version.
    partial: RefCell<Scope>,
}

fn digest(value: &impl Serialize) -> u64 {
    let hash = Sha256::digest(message_pack::encode(value));
    u64::from_be_bytes(*hash.first_chunk().expect("a SHA-256 has 32 bytes"))
}

fn tags_digest(tags: &BTreeMap<String, String>) -> u32 {
    (digest(tags) as u32).max(TAGS_UNKNOWN + 1)
}

/// Returns the time and the digest of a version, with the key that its copy has.
fn identify(version: &VersionEntry, scope: &Scope) -> (u32, u64) {
    let time_s = current_since(version).and_then(|time| time.as_second().try_into().ok());
    let copy = format!("{}{}", scope.to, version.key.get(scope.from.len()..).unwrap_or_default());
    let VersionEntry { key, etag, last_modified, .. } = version;
    (time_s.unwrap_or(u32::MAX), digest(&(key, copy, id_of(version), etag, last_modified)))
}

fn decode(document: Option<&str>) -> anyhow::Result<Vec<Scope>> {
    let Some(document) = document else { return Ok(Vec::new()) };
    let scopes = STANDARD.decode(document).ok().and_then(|it| message_pack::decode(&it).ok());
    scopes.context("the target's record of earlier runs is invalid; --recopy replaces it")
}

impl CopyRecord {
    /// Reads the record of a target. Without a target, nothing counts as copied.
    pub(super) async fn read(
        target: Option<RemoteBucket<'_>>,
        source: &SourceBucket,
        from: &S3Address,
        to: &S3Address,
    ) -> anyhow::Result<Self> {
        let mut earlier = match target {
            Some(target) => decode(target.document(None, DOCUMENT).await?.as_deref())?,
            None => Vec::new(),
        };
        earlier.retain(|scope| source.has_location(&scope.from, &scope.location));

        let copies = earlier.iter().flat_map(|scope| &scope.copies);
        let tags = copies.map(|(_, version, tags)| (*version, *tags)).collect();
        let (location, from, to) =
            (source.location_of(&from.key), from.key.clone(), to.key.clone());
        let same = earlier.iter().find(|scope| (&scope.from, &scope.to) == (&from, &to));
        let settings = same.map(|scope| scope.settings.clone()).unwrap_or_default();
        let current =
            Scope { location, from, to, horizon_s: u32::MAX, settings, ..Scope::default() };
        let partial = RefCell::new(same.unwrap_or(&current).clone());
        Ok(Self { earlier, tags, current: RefCell::new(current), partial })
    }

    /// Returns whether an earlier run has left a copy of a version in the target.
    pub(super) fn was_copied(&self, version: &VersionEntry) -> bool {
        let (time_s, id) = identify(version, &self.current.borrow());
        self.tags.contains_key(&id)
            || self.earlier.iter().any(|scope| {
                version.key.starts_with(&scope.from)
                    && time_s < scope.watermark_s
                    && identify(version, scope).1 == id
                    && !scope.missing.contains(&(time_s, id))
            })
    }

    /// Returns whether a client may have changed the tags of a copy, which has these now.
    pub(super) fn may_be_retagged(
        &self,
        version: &VersionEntry,
        tags: &BTreeMap<String, String>,
    ) -> bool {
        let (_, id) = identify(version, &self.current.borrow());
        self.was_copied(version) && self.tags.get(&id) != Some(&tags_digest(tags))
    }

    /// Returns whether a client has changed a setting of the bucket, which is this document now.
    pub(super) fn is_setting_changed(&self, name: &str, document: Option<&str>) -> bool {
        self.current.borrow().settings.get(name).is_some_and(|it| *it != digest(&document))
    }

    /// Notes a setting of the target that is as a run wants it.
    pub(super) fn note_setting(&self, name: &str, document: Option<&str>) {
        self.current.borrow_mut().settings.insert(name.to_owned(), digest(&document));
    }

    /// Notes a copy as soon as it is made.
    pub(super) fn note_new_copy(&self, version: &VersionEntry) {
        let mut partial = self.partial.borrow_mut();
        let (time_s, id) = identify(version, &partial);
        if partial.copies.len() < COPIES_MAX {
            partial.copies.insert((time_s, id, TAGS_UNKNOWN));
        }
    }

    /// Notes whether a version has a copy now.
    pub(super) fn note(&self, version: &VersionEntry, has_copy: bool) {
        let is_copied = has_copy || self.was_copied(version);
        let mut current = self.current.borrow_mut();
        let (time_s, id) = identify(version, &current);
        if is_copied {
            current.copies.insert((
                time_s,
                id,
                self.tags.get(&id).copied().unwrap_or(TAGS_UNKNOWN),
            ));
        } else {
            current.missing.insert((time_s, id));
        }
        current.shrink(1);
    }

    /// Notes that a version and its copy have the same tags. Call it after [`Self::note`].
    pub(super) fn note_tags(&self, version: &VersionEntry, tags: &BTreeMap<String, String>) {
        let mut current = self.current.borrow_mut();
        let (time_s, id) = identify(version, &current);
        let before = self.tags.get(&id).copied().unwrap_or(TAGS_UNKNOWN);
        if current.copies.remove(&(time_s, id, before)) {
            current.copies.insert((time_s, id, tags_digest(tags)));
        }
    }

    /// Stores what was noted. `is_complete` says whether that is every version of the source.
    /// Fails also if some copies are left out.
    pub(super) async fn save(
        &self,
        target: RemoteBucket<'_>,
        source: &SourceBucket,
        is_complete: bool,
    ) -> anyhow::Result<()> {
        let mut own = if is_complete { self.current.take() } else { self.partial.take() };
        if !is_complete {
            own.horizon_s = own.watermark_s;
        }
        let mut is_lossy = false;
        let replace = async |document: Option<String>| {
            let mut scopes = decode(document.as_deref()).unwrap_or_default();
            scopes.retain(|it| {
                (&it.from, &it.to) != (&own.from, &own.to)
                    || !source.has_location(&it.from, &it.location)
            });
            scopes.push(own.clone());
            scopes.drain(..scopes.len().saturating_sub(SCOPES_MAX));

            let count = scopes.len();
            scopes.iter_mut().for_each(|scope| scope.shrink(count));
            is_lossy = scopes.last().is_some_and(|it| it.is_lossy);
            let new = STANDARD.encode(message_pack::encode(&scopes));
            anyhow::Ok(match document.as_ref() == Some(&new) {
                true => SettingChange::Keep,
                false => SettingChange::put(DOCUMENT, new),
            })
        };
        target.client.update_setting(target.name, DOCUMENT, replace).await?;
        ensure!(!is_lossy, "too many versions have no copy");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn version(second: i64) -> VersionEntry {
        let last_modified = jiff::Timestamp::from_second(second).unwrap().to_string();
        VersionEntry { key: format!("key-{second}"), last_modified, ..VersionEntry::default() }
    }

    #[test]
    fn a_large_bucket_fits_and_only_its_copies_count_as_copied() {
        let new = |earlier: Vec<Scope>| {
            let tags = earlier.iter().flat_map(|it| &it.copies).map(|it| (it.1, it.2)).collect();
            let current = RefCell::new(Scope { horizon_s: u32::MAX, ..Scope::default() });
            CopyRecord { earlier, tags, current, partial: RefCell::default() }
        };
        let seconds = 1_800_000_000..1_800_000_000 + 2 * COPIES_MAX as i64;
        let has_copy = |second: i64| second % 10 > 0;
        let first = new(Vec::new());
        for second in seconds.clone() {
            first.note(&version(second), has_copy(second));
            first.note_tags(&version(second), &BTreeMap::new());
        }

        let document = STANDARD.encode(message_pack::encode(&[first.current.take()]));
        assert!(document.len() < wire::limits::BUCKET_DOCUMENT_BYTES_MAX, "{}", document.len());
        let second = new(decode(Some(&document)).unwrap());
        assert!(seconds.clone().all(|it| second.was_copied(&version(it)) == has_copy(it)));
        assert!(!second.was_copied(&version(seconds.end)));
    }
}
