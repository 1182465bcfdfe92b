//! Replicates one key: compares its versions on both servers, and sends what the target lacks.
//!
//! A replica names its origin in its metadata. So the target itself says what it has, and a gateway
//! that dies after a copy leaves nothing for the next one to repeat.
//!
//! Invariants:
//! * A key counts as replicated only after a listing of the target has shown it.
//! * A lock at the target never gets weaker.
//! * No request to either server can take forever, and no listing can fill the memory.
//!
//! Not here: which steps are needed (`replica_plan`), when keys are compared (the crate
//! `delivery`).

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use http::{HeaderMap, HeaderValue, StatusCode};
use quick_cache::sync::Cache;
use s3_client::VersionEntry;
use wire::om::{Change, EventType, REPLICA_HEADER, ReplicationRule};

use crate::Location;
use crate::bandwidth::{Bandwidth, Transfer};
use crate::copy::{ENCRYPTION, KMS_KEY, NeedsCustomerKey, REPLICA_OF, VersionCopier};
use crate::history::{id_of, time_of};
use crate::lock::VersionLock;
use crate::remote::RemoteBucket;
use crate::replica_plan::{Deletions, Origin, PlannedObject, Step, plan};

/// How far a replica's rank may be ahead of its own time. Clocks differ, but the rank is metadata
/// that a writer can forge, and a greater one would cover all later writes.
const RANK_AHEAD_MAX_MS: i64 = 3_600_000;
/// How long a request may take, and how long a copy may make no progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of versions of one key on one server.
const VERSIONS_MAX: usize = 100_000;
/// Maximum length of the texts of a listed version in bytes.
const ENTRY_BYTES_MAX: usize = 1024;
/// Maximum number of times that a key is changed in the target before it is compared a last time.
const PASSES_MAX: usize = 3;
/// Maximum number of versions whose origin is remembered for each target.
const ORIGINS_MAX: usize = 2 * VERSIONS_MAX;

/// What the headers of a version say about its origin. This never changes.
#[derive(Debug, Clone)]
enum Provenance {
    Original,
    /// An original with SSE-C.
    Unreadable,
    Replica(Origin),
}

/// What all copies to one target share.
pub struct ReplicaTarget {
    bandwidth: Option<Arc<Bandwidth>>,
    /// By the side (true for the source), the key's hash and the version id. It saves a request for
    /// each older version of a key.
    provenances: Cache<(bool, u64, String), Provenance>,
    copies_times: AtomicBool,
}

impl ReplicaTarget {
    /// Creates it with a limit in bytes per second.
    pub fn new(bandwidth: Option<u64>) -> Self {
        Self {
            bandwidth: bandwidth.map(|limit| Arc::new(Bandwidth::new(limit))),
            provenances: Cache::new(ORIGINS_MAX),
            copies_times: AtomicBool::new(true),
        }
    }
}

/// The replication of one key.
pub struct KeyReplication<'a> {
    /// The bucket that has the originals.
    pub source: RemoteBucket<'a>,
    /// The bucket that gets the replicas. Its versioning must be enabled.
    pub target: RemoteBucket<'a>,
    /// What is shared with other keys.
    pub shared: &'a ReplicaTarget,
    /// The rules for this target, the one with the highest priority first.
    pub rules: &'a [ReplicationRule],
    /// The key.
    pub key: &'a str,
    /// What has happened to the key. None if that is not known, so that all is compared.
    pub changes: Option<Vec<&'a Change>>,
    /// Whether one of its changes has added a delete marker. That can be known without the others.
    pub has_new_marker: bool,
    /// Whether the source has an object lock.
    pub has_locks: bool,
}

/// The versions of the key on one server, the oldest first.
struct Side {
    entries: Vec<VersionEntry>,
    objects: Vec<Option<PlannedObject>>,
    has_unreadable: bool,
}

/// Fails if a request takes too long.
pub async fn within_timeout<T, E: Into<anyhow::Error>>(
    request: impl Future<Output = Result<T, E>>,
) -> anyhow::Result<T> {
    let outcome = tokio::time::timeout(STALL_TIMEOUT, request).await;
    outcome.map_err(|_| anyhow!("no answer within {STALL_TIMEOUT:?}"))?.map_err(Into::into)
}

impl KeyReplication<'_> {
    /// Brings the target up to date.
    ///
    /// # Errors
    /// One with the context [`NeedsCustomerKey`] if all else was done.
    pub async fn run(&self) -> anyhow::Result<()> {
        let rule = self.rules.iter().find(|rule| rule.matches(self.key, &[]));
        let are_replicated = rule.is_some_and(|rule| rule.has_delete_markers);
        let changes = || self.changes.iter().flatten();
        let deletions = Deletions {
            are_replicated,
            was_made: self.has_new_marker,
            was_undone: changes().any(|it| it.event == EventType::Delete && it.content.is_none()),
            are_unknown: self.changes.is_none(),
        };

        let mut earlier = Vec::new();
        for pass in 0.. {
            let target = self.read_side(false).await.context("read the target")?;
            let mut source = self.read_side(true).await.context("read the source")?;
            let rules = self.choose(&mut source, &target).await?;
            let steps = plan(source.objects.clone(), target.objects.clone(), deletions);

            // A key that clients keep writing has later changes in the journal.
            if steps.is_empty() || (pass == PASSES_MAX && source.entries != earlier) {
                self.update_settings(&source, &target).await?;
                ensure!(!source.has_unreadable, NeedsCustomerKey);
                return Ok(());
            }
            if pass == PASSES_MAX {
                break;
            }
            self.take_steps(steps, &source, &target, &rules).await?;
            earlier = source.entries;
        }
        bail!("the target does not list the versions, or keep the metadata, that it has accepted")
    }

    async fn read_side(&self, is_source: bool) -> anyhow::Result<Side> {
        let bucket = if is_source { self.source } else { self.target };
        let entries = within_timeout(list_versions(bucket, self.key)).await?;

        let mut side = Side { entries: Vec::new(), objects: Vec::new(), has_unreadable: false };
        for entry in &entries {
            if entry.is_delete_marker {
                side.objects.push(None);
                continue;
            }
            let provenance = self.provenance(is_source, bucket, entry).await?;
            let is_wanted = is_source && matches!(provenance, Provenance::Original);
            if matches!(provenance, Provenance::Unreadable) && is_source {
                side.has_unreadable |= self.rule_for(entry).await?.is_some();
            }
            side.objects.push(Some(match provenance {
                Provenance::Replica(mut origin) => {
                    origin.rank = origin.rank.min(own_origin(entry).rank + RANK_AHEAD_MAX_MS);
                    PlannedObject { origin, is_replica: true, is_wanted }
                }
                _ => PlannedObject { origin: own_origin(entry), is_replica: false, is_wanted },
            }));
        }
        Ok(Side { entries, ..side })
    }

    async fn provenance(
        &self,
        is_source: bool,
        bucket: RemoteBucket<'_>,
        entry: &VersionEntry,
    ) -> anyhow::Result<Provenance> {
        let mut hasher = std::hash::DefaultHasher::new();
        std::hash::Hash::hash(
            &(bucket.name, self.key, &entry.last_modified, &entry.etag),
            &mut hasher,
        );
        let name = (is_source, std::hash::Hasher::finish(&hasher), entry.version_id.clone());
        if let Some(known) = self.shared.provenances.get(&name) {
            return Ok(known);
        }

        let head = async { anyhow::Ok(bucket.client.head_version(bucket.name, entry).await) };
        let provenance = match within_timeout(head).await? {
            Ok(head) => {
                let text = head.headers.get(REPLICA_OF).and_then(|value| value.to_str().ok());
                let origin =
                    text.filter(|text| text.len() <= ENTRY_BYTES_MAX).and_then(Origin::parse);
                origin.map_or(Provenance::Original, Provenance::Replica)
            }
            // An expired token has this status too, so it is not remembered.
            Err(error) if error.s3().is_some_and(|it| it.status == StatusCode::BAD_REQUEST) => {
                return Ok(Provenance::Unreadable);
            }
            Err(error) => return Err(error.into()),
        };
        self.shared.provenances.insert(name, provenance.clone());
        Ok(provenance)
    }

    /// Returns whether a version may have had an event of some kind.
    fn is_changed(&self, entry: &VersionEntry, is_kind: impl Fn(EventType) -> bool) -> bool {
        let is_about = |change: &&Change| {
            is_kind(change.event) && change.version_id.as_deref().unwrap_or("null") == id_of(entry)
        };
        self.changes.as_ref().is_none_or(|changes| changes.iter().any(is_about))
    }

    /// Returns the lock of a version in the source. Its headers would omit what may not be seen.
    async fn source_lock(&self, version: &VersionEntry) -> anyhow::Result<VersionLock> {
        if !self.has_locks {
            return Ok(VersionLock::default());
        }
        VersionLock::read(self.source, version).await
    }

    /// Returns the rule that asks for a version of the source.
    async fn rule_for(&self, entry: &VersionEntry) -> anyhow::Result<Option<&ReplicationRule>> {
        let mut tags = Vec::new();
        if self.rules.iter().any(|rule| !rule.tags.is_empty()) {
            tags.extend(within_timeout(self.source.tags(entry)).await?);
        }
        Ok(self.rules.iter().find(|rule| rule.matches(self.key, &tags)))
    }

    /// Applies the rules to the versions that the target lacks. Returns their rules by their
    /// indexes.
    async fn choose(
        &self,
        source: &mut Side,
        target: &Side,
    ) -> anyhow::Result<HashMap<usize, &ReplicationRule>> {
        let copies = copies_by_origin(target);
        let mut rules = HashMap::new();

        // What the target's own lifecycle rules have removed is not sent again at each change.
        let is_copied = |object: &Option<PlannedObject>| {
            object.as_ref().is_some_and(|it| copies.contains_key(it.origin.id.as_str()))
        };
        let last_copied = source.objects.iter().rposition(is_copied);
        for (at, entry) in source.entries.iter().enumerate() {
            let Some(object) = source.objects[at].as_mut().filter(|it| it.is_wanted) else {
                continue;
            };
            match copies.get(object.origin.id.as_str()) {
                Some((_, false)) if id_of(entry) != "null" => {
                    bail!("the target is the source bucket itself")
                }
                Some((copy, _)) => ensure!(
                    copy.size_bytes == entry.size_bytes,
                    "the target's copy of version {} has another size",
                    id_of(entry)
                ),
                None if Some(at) < last_copied && !self.is_changed(entry, |_| true) => {
                    object.is_wanted = false;
                }
                None => match self.rule_for(entry).await? {
                    Some(rule) => drop(rules.insert(at, rule)),
                    None => object.is_wanted = false,
                },
            }
        }
        Ok(rules)
    }

    async fn take_steps(
        &self,
        steps: Vec<Step>,
        source: &Side,
        target: &Side,
        rules: &HashMap<usize, &ReplicationRule>,
    ) -> anyhow::Result<()> {
        let marker = VersionEntry { is_delete_marker: true, ..VersionEntry::default() };
        let top = target.entries.last().filter(|entry| !entry.is_delete_marker);
        let mut current = top.map(|entry| entry.etag.clone());

        for step in steps {
            let (from, version, headers) = match step {
                Step::Copy(at, origin) => {
                    // A copy would silently lack the tags and the lock that may not be read.
                    let version = &source.entries[at];
                    within_timeout(self.source.tags(version)).await?;
                    within_timeout(self.source_lock(version)).await?;
                    (self.source, version, replica_headers(&origin, rules.get(&at).copied())?)
                }
                Step::Raise(at, origin) => {
                    (self.target, &target.entries[at], replica_headers(&origin, None)?)
                }
                Step::Delete => (self.source, &marker, HeaderMap::new()),
            };

            let limit = &self.shared.bandwidth;
            let _turn = match limit {
                Some(limit) => Some(limit.admit().await),
                None => None,
            };
            let transfer = Transfer::new(limit.clone());
            let copier = VersionCopier {
                source: from.client,
                bucket: from.name,
                target: self.target.client,
                copies_locks: true,
                locks_for_good: false,
                copies_times: &self.shared.copies_times,
                replica_headers: Some(headers),
                transfer: transfer.clone(),
            };
            let to = Location { bucket: self.target.name, key: self.key };
            current = tokio::select! {
                biased;
                added = copier.add(version, to, current.as_deref()) => added?,
                () = transfer.stalled(STALL_TIMEOUT) => {
                    bail!("a copy made no progress for {STALL_TIMEOUT:?}")
                }
            };
        }
        Ok(())
    }

    /// Gives the newest copy of each changed version the tags and the lock that it has now.
    async fn update_settings(&self, source: &Side, target: &Side) -> anyhow::Result<()> {
        use EventType::{DeleteTags, PutLegalHold, PutRetention, PutTags};
        let is_setting =
            |event| matches!(event, PutTags | DeleteTags | PutRetention | PutLegalHold);
        let copies = copies_by_origin(target);
        for (entry, object) in source.entries.iter().zip(&source.objects) {
            if let Some(object) = object
                && !object.is_replica
                && self.is_changed(entry, is_setting)
                && let Some((copy, true)) = copies.get(object.origin.id.as_str())
            {
                within_timeout(self.update_version(entry, copy)).await?;
            }
        }
        Ok(())
    }

    async fn update_version(
        &self,
        version: &VersionEntry,
        copy: &VersionEntry,
    ) -> anyhow::Result<()> {
        let (source, target) = (self.source, self.target);
        let wanted = self.source_lock(version).await?;
        let found = target.client.head_version(target.name, copy).await?.headers;

        // Not every server counts the tags in its headers.
        let (tags, copied) = (source.tags(version).await?, target.tags(copy).await?);
        if tags != copied {
            target.put_tags(copy, tags).await?;
        }
        let changes = wanted.changes_of(&VersionLock::of_headers(&found));
        for change in changes.collect::<Vec<_>>() {
            if !change.is_weakening {
                change.apply(target, copy).await?;
            }
        }
        Ok(())
    }
}

/// Returns the versions of one key, the oldest first.
async fn list_versions(bucket: RemoteBucket<'_>, key: &str) -> anyhow::Result<Vec<VersionEntry>> {
    let mut pages = bucket.client.version_pages(bucket.name, key);
    let mut versions = Vec::new();
    while let Some(page) = pages.next().await? {
        // Longer keys come after the key itself.
        let is_last = page.iter().any(|version| version.key != key);
        for version in page.into_iter().filter(|version| version.key == key) {
            let texts = [
                &version.version_id,
                &version.etag,
                &version.last_modified,
                &version.storage_class,
            ];
            let length: usize = texts.iter().map(|text| text.len()).sum();
            ensure!(length <= ENTRY_BYTES_MAX, "the listing has a version with too long an id");
            versions.push(version);
        }
        ensure!(versions.len() <= VERSIONS_MAX, "the key has more than {VERSIONS_MAX} versions");
        if is_last {
            break;
        }
    }
    versions.reverse();
    Ok(versions)
}

/// Returns the origin of a version that is no replica.
fn own_origin(entry: &VersionEntry) -> Origin {
    let rank = time_of(entry).map_or(0, |time| time.as_millisecond());
    // Many writes have the id `null`.
    let id = match id_of(entry) {
        "null" => format!("null-{}-{}", rank / 1000, entry.etag.trim_matches('"')),
        id => id.to_owned(),
    };
    Origin { rank, id }
}

/// Returns the newest object for each origin's id, and whether it is a replica.
fn copies_by_origin(side: &Side) -> HashMap<&str, (&VersionEntry, bool)> {
    let mut copies = HashMap::new();
    for (entry, object) in side.entries.iter().zip(&side.objects) {
        if let Some(object) = object {
            copies.insert(object.origin.id.as_str(), (entry, object.is_replica));
        }
    }
    copies
}

fn replica_headers(origin: &Origin, rule: Option<&ReplicationRule>) -> anyhow::Result<HeaderMap> {
    let mut headers = HeaderMap::new();
    headers.insert(REPLICA_OF, HeaderValue::from_str(&origin.text())?);
    headers.insert(REPLICA_HEADER, HeaderValue::from_static("true"));
    if let Some(class) = rule.and_then(|rule| rule.storage_class) {
        headers.insert("x-amz-storage-class", HeaderValue::from_static(class.name()));
    }
    if let Some(key) = rule.and_then(|rule| rule.kms_key.as_deref()) {
        headers.insert(ENCRYPTION, HeaderValue::from_static("aws:kms"));
        headers.insert(KMS_KEY, HeaderValue::from_str(key)?);
    }
    Ok(headers)
}
