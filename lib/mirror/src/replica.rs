//! Replicates one object key: compares its versions in the source and target buckets, and copies
//! those that the target lacks. `plan` chooses the steps, and the crate `delivery` decides when to
//! run this.
//!
//! Each copy records in its user metadata which original write it came from. So progress can be
//! read from the target itself: if a gateway crashes after a copy, the next one finds that copy and
//! does not repeat it.
//!
//! Invariants:
//! * A key counts as replicated only after a listing of the target shows its versions.
//! * An object lock at the target is never weakened.
//! * Every request has a timeout, and every listing a size limit.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use http::{HeaderMap, HeaderValue};
use jiff::Timestamp;
use quick_cache::sync::Cache;
use s3_client::{Element, VersionEntry};
use wire::object::lifecycle::{Day, NoncurrentExpiration};
use wire::om::{Change, EventType, REPLICA_HEADER, ReplicationRule};

use crate::Location;
use crate::bandwidth::{Bandwidth, Transfer};
use crate::copy::{CopyProvenance, ENCRYPTION, KMS_KEY, REPLICA_OF, STORAGE_CLASS, VersionCopier};
use crate::listing::{current_since, id_of};
use crate::lock::VersionLock;
use crate::plan::{Deletions, Mode, Origin, PlannedObject, Step, pair, plan};
use crate::remote::RemoteBucket;
use crate::source::NeedsCustomerKey;
use crate::unmarked::{self, Candidate, Crowded};
use crate::uploads::AbandonedUploads;

/// How far the timestamp in a copy's origin may be ahead of the copy's arrival. Clocks differ, but
/// a writer can forge that metadata, and a far-future value would hide all later writes.
const RANK_AHEAD_MAX_MS: i64 = 3_600_000;
/// How long a request may take, and how long a copy may make no progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Number of a key's newest versions that are listed for a change. More follow only if needed.
const VERSIONS_MIN: usize = 64;
/// Maximum number of versions of one key that are listed on one server.
const VERSIONS_MAX: usize = 100_000;
/// Maximum number of versions in one page of a listing, as in S3.
const PAGE_SIZE_MAX: usize = 1000;
/// Maximum length of the texts of a listed version in bytes.
const ENTRY_BYTES_MAX: usize = 1024;
/// Maximum number of times that a key is changed in the target before it is compared a last time.
const PASSES_MAX: usize = 3;
/// Maximum number of versions whose origin is remembered for each target.
const ORIGINS_MAX: usize = 2 * VERSIONS_MAX;

/// What the headers of a version say about its origin. This never changes.
#[derive(Debug, Clone)]
enum Provenance {
    /// It records no origin, though perhaps only for lack of room.
    Original(Option<Crowded>),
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
    /// The uploads that interrupted copies have left.
    pub abandoned: AbandonedUploads,
}

impl ReplicaTarget {
    /// Creates the shared state. `bandwidth` is a limit in bytes per second.
    pub fn new(bandwidth: Option<u64>) -> Self {
        Self {
            bandwidth: bandwidth.map(|limit| Arc::new(Bandwidth::new(limit))),
            provenances: Cache::new(ORIGINS_MAX),
            copies_times: AtomicBool::new(true),
            abandoned: AbandonedUploads::default(),
        }
    }

    /// Tries again to preserve modification times after the target has rejected that. It may have
    /// been upgraded since.
    pub fn offer_times_again(&self) {
        self.copies_times.store(true, Ordering::Relaxed);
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
    /// The object key, which is the same in both buckets.
    pub key: &'a str,
    /// What has happened to the key. None if that is not known, so that all is compared.
    pub changes: Option<Vec<&'a Change>>,
    /// Whether one of its changes has added a delete marker. That can be known without the others.
    pub has_new_marker: bool,
    /// Whether the source has an object lock.
    pub has_locks: bool,
    /// Whether the target is a Ferrozone.
    pub is_to_ferrozone: bool,
}

/// The newest versions of the key on one server, the oldest of them first.
#[derive(Default)]
struct Side {
    /// Whether there are no older ones.
    is_complete: bool,
    entries: Vec<VersionEntry>,
    objects: Vec<Option<PlannedObject>>,
    has_unreadable: bool,
    /// The versions whose metadata may leave no room for an origin, by their indexes.
    crowded: Vec<(usize, Crowded)>,
}

impl Side {
    /// Returns the crowded versions that `is_free` accepts.
    fn candidates(&self, is_free: impl Fn(usize) -> bool) -> Vec<Candidate<'_>> {
        let free = self.crowded.iter().filter(|(at, _)| is_free(*at));
        free.map(|(at, crowded)| (*at, &self.entries[*at], *crowded)).collect()
    }

    /// Gives the replicas without an origin that of their version in `source`.
    fn adopt_unmarked(&mut self, source: &Self) {
        let marked = pair(&source.objects, &self.objects);
        let originals = source.candidates(|at| marked[at].is_none());
        for (original, copy) in unmarked::pairs(originals, self.candidates(|_| true)) {
            let origin = own_origin(&source.entries[original]);
            self.objects[copy] = Some(PlannedObject { origin, is_copy: true, is_wanted: false });
        }
    }

    /// Returns a version, and whether it is a replica.
    fn version(&self, at: usize) -> (&VersionEntry, bool) {
        (&self.entries[at], self.objects[at].as_ref().is_some_and(|object| object.is_copy))
    }
}

/// Fails if a request takes too long.
pub async fn within_timeout<T, E: Into<anyhow::Error>>(
    request: impl Future<Output = Result<T, E>>,
) -> anyhow::Result<T> {
    let outcome = tokio::time::timeout(STALL_TIMEOUT, request).await;
    outcome.map_err(|_| anyhow!("no response within {STALL_TIMEOUT:?}"))?.map_err(Into::into)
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
        let mut limit = if self.changes.is_some() { VERSIONS_MIN } else { VERSIONS_MAX };
        for pass in 0.. {
            let (mut source, target) = self.read_sides(&mut limit).await?;
            let rules = self.choose(&mut source, &target).await?;
            let plan = plan(source.objects.clone(), target.objects.clone(), Mode::Merge(deletions));

            // A key that clients keep writing has later changes in the journal.
            if plan.steps.is_empty() || (pass == PASSES_MAX && source.entries != earlier) {
                self.update_settings(&source, &target, &plan.copies).await?;
                ensure!(!source.has_unreadable, NeedsCustomerKey);
                return Ok(());
            }
            if pass == PASSES_MAX {
                break;
            }
            self.take_steps(plan.steps, &source, &target, &rules).await?;
            earlier = source.entries;
        }
        bail!("the target does not list the versions, or keep the metadata, that it has accepted")
    }

    /// Reads the newest `limit` versions of the source and the target. Raises the limit until they
    /// reach back to an object that both have and that is no newer than any changed version.
    async fn read_sides(&self, limit: &mut usize) -> anyhow::Result<(Side, Side)> {
        loop {
            let mut target = self.read_side(false, *limit).await.context("read the target")?;
            let mut source = self.read_side(true, *limit).await.context("read the source")?;
            let is_complete = source.is_complete && target.is_complete;
            if !self.is_to_ferrozone && !target.crowded.is_empty() {
                // Only their order tells equal versions apart.
                if !is_complete && *limit < VERSIONS_MAX {
                    *limit = VERSIONS_MAX;
                    continue;
                }
                target.adopt_unmarked(&source);
            }
            if is_complete {
                return Ok((source, target));
            }

            let common = pair(&source.objects, &target.objects).iter().position(Option::is_some);
            let is_enough = |common: &usize| {
                *limit == VERSIONS_MAX || self.has_changed_versions(&source.entries[*common..])
            };
            if let Some(common) = common.filter(is_enough) {
                // The target may have the older objects below what was listed.
                let older = source.objects[..common].iter_mut().flatten();
                older.for_each(|object| object.is_wanted &= target.is_complete);
                return Ok((source, target));
            }
            ensure!(
                *limit < VERSIONS_MAX,
                "the target has none of the newest {VERSIONS_MAX} versions of the key"
            );
            *limit = (*limit * 16).min(VERSIONS_MAX);
        }
    }

    /// Returns whether all changed versions are among these, unless they were removed.
    fn has_changed_versions(&self, entries: &[VersionEntry]) -> bool {
        let changes = || self.changes.iter().flatten();
        let removed = changes().filter(|change| change.event == EventType::Delete);
        let known: HashSet<_> =
            entries.iter().map(id_of).chain(removed.map(|change| changed_id(change))).collect();
        changes().all(|change| known.contains(changed_id(change)))
    }

    async fn read_side(&self, is_source: bool, limit: usize) -> anyhow::Result<Side> {
        let bucket = if is_source { self.source } else { self.target };
        let (entries, is_complete) = within_timeout(list_versions(bucket, self.key, limit)).await?;

        let mut side = Side { is_complete, ..Side::default() };
        for entry in &entries {
            if entry.is_delete_marker {
                side.objects.push(None);
                continue;
            }
            let provenance = self.provenance(is_source, bucket, entry).await?;
            let is_wanted = is_source && matches!(provenance, Provenance::Original(_));
            if let Provenance::Original(Some(crowded)) = provenance {
                side.crowded.push((side.objects.len(), crowded));
            }
            if matches!(provenance, Provenance::Unreadable)
                && is_source
                && self.is_changed(entry, |_| true)
            {
                side.has_unreadable |= self.rule_for(entry).await?.is_some();
            }
            side.objects.push(Some(match provenance {
                Provenance::Replica(mut origin) => {
                    let arrived = entry.arrived.as_ref().and_then(|time| time.parse().ok());
                    let own_ms = arrived.map_or(own_origin(entry).rank, Timestamp::as_millisecond);
                    origin.rank = origin.rank.min(own_ms + RANK_AHEAD_MAX_MS);
                    PlannedObject { origin, is_copy: true, is_wanted }
                }
                _ => PlannedObject { origin: own_origin(entry), is_copy: false, is_wanted },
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
                let original = || Provenance::Original(Crowded::of(&head.headers));
                origin.map_or_else(original, Provenance::Replica)
            }
            Err(error) if error.needs_customer_key() => Provenance::Unreadable,
            Err(error) => return Err(error.into()),
        };
        self.shared.provenances.insert(name, provenance.clone());
        Ok(provenance)
    }

    /// Returns whether a version may have had an event of some kind.
    fn is_changed(&self, entry: &VersionEntry, is_kind: impl Fn(EventType) -> bool) -> bool {
        let is_about =
            |change: &&Change| is_kind(change.event) && changed_id(change) == id_of(entry);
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
        let copies = pair(&source.objects, &target.objects);
        let mut rules = HashMap::new();

        // What the target's own lifecycle rules have removed is not sent again.
        let last_copied = copies.iter().rposition(Option::is_some);
        let expired = self.expired_at_target(source, &copies).await?;
        for (at, entry) in source.entries.iter().enumerate() {
            let Some(object) = source.objects[at].as_mut().filter(|it| it.is_wanted) else {
                continue;
            };
            match copies[at].map(|copy| target.version(copy)) {
                Some((_, false)) if id_of(entry) != "null" => {
                    bail!("the target is the source bucket itself")
                }
                Some((copy, _)) => ensure!(
                    copy.size_bytes == entry.size_bytes,
                    "the target's copy of version {} has a different size",
                    id_of(entry)
                ),
                None if Some(at) < last_copied && !self.is_changed(entry, |_| true) => {
                    object.is_wanted = false;
                }
                None if expired.contains(&at) => object.is_wanted = false,
                None => match self.rule_for(entry).await? {
                    Some(rule) => drop(rules.insert(at, rule)),
                    None => object.is_wanted = false,
                },
            }
        }
        Ok(rules)
    }

    /// Returns the indexes of the source versions that the target's own lifecycle rules have
    /// probably expired, so that a full comparison of the two buckets does not copy them again.
    ///
    /// Versions are replicated and expire oldest first. So a version counts as expired if it is
    /// older than the oldest one that the target has, and a lifecycle rule of the target is due for
    /// it. The exception is a version that a tag filter, in a current or former replication rule,
    /// may have excluded: it may never have been copied.
    async fn expired_at_target(
        &self,
        source: &Side,
        copies: &[Option<usize>],
    ) -> anyhow::Result<HashSet<usize>> {
        let mut expired = HashSet::new();
        let is_wanted = |at: &usize| source.objects[*at].as_ref().is_some_and(|it| it.is_wanted);
        let oldest = (0..copies.len()).filter(is_wanted).find(|at| copies[*at].is_some());
        let older: Vec<_> = (0..oldest.unwrap_or(0)).filter(is_wanted).collect();
        let filters_tags = self.rules.iter().any(|rule| !rule.tags.is_empty());
        let may_skip = self.changes.is_none() && !filters_tags && !older.is_empty();
        let Some(oldest) = oldest.filter(|_| may_skip) else { return Ok(expired) };

        // The credentials may not allow reading the lifecycle rules. In that case everything is
        // copied.
        let rules = within_timeout(self.target.xml(None, "lifecycle")).await.unwrap_or_default();
        let rules =
            Vec::from_iter(rules.children.iter().filter_map(|it| expiration_of(it, self.key)));
        if rules.is_empty() {
            return Ok(expired);
        }

        let sent_tags = within_timeout(self.source.tags(&source.entries[oldest])).await?;
        let now_ms = wire::clock::now_ms();
        let noncurrent_copies = copies.iter().rev().skip(1).flatten().count();
        for at in older {
            // A version that no rule can have removed yet was lost in another way.
            let replaced = current_since(&source.entries[at + 1]);
            let replaced_ms = replaced.and_then(|time| u64::try_from(time.as_millisecond()).ok());
            let is_due = |rule: &NoncurrentExpiration| {
                replaced_ms.is_some_and(|since_ms| Day::REAL.later(since_ms, rule.days) <= now_ms)
                    && noncurrent_copies >= rule.keep.unwrap_or(0) as usize
            };
            if !rules.iter().any(is_due) {
                continue;
            }

            if !sent_tags.is_empty() {
                let tags = within_timeout(self.source.tags(&source.entries[at])).await?;
                if sent_tags.iter().any(|(name, value)| tags.get(name) != Some(value)) {
                    continue;
                }
            }
            expired.insert(at);
        }
        Ok(expired)
    }

    async fn take_steps(
        &self,
        steps: Vec<Step>,
        source: &Side,
        target: &Side,
        rules: &HashMap<usize, &ReplicationRule>,
    ) -> anyhow::Result<()> {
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
                Step::CopyMarker(at) => (self.source, &source.entries[at], HeaderMap::new()),
                Step::RaiseMarker(at) => (self.target, &target.entries[at], HeaderMap::new()),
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
                is_to_ferrozone: self.is_to_ferrozone,
                has_large_puts: false,
                copies_classes: self.is_to_ferrozone,
                provenance: CopyProvenance::Replica(headers),
                abandoned: &self.shared.abandoned,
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
    async fn update_settings(
        &self,
        source: &Side,
        target: &Side,
        copies: &[Option<usize>],
    ) -> anyhow::Result<()> {
        use EventType::{DeleteTags, PutLegalHold, PutRetention, PutTags};
        let is_setting =
            |event| matches!(event, PutTags | DeleteTags | PutRetention | PutLegalHold);
        for (at, copy) in copies.iter().enumerate() {
            if let (entry, false) = source.version(at)
                && self.is_changed(entry, is_setting)
                && let Some((copy, true)) = copy.map(|copy| target.version(copy))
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
                change.apply(target, copy, self.is_to_ferrozone).await?;
            }
        }
        Ok(())
    }
}

/// Returns the id of the version that a change is about.
fn changed_id(change: &Change) -> &str {
    change.version_id.as_deref().unwrap_or("null")
}

/// Returns when a lifecycle rule removes the old versions of a key, whatever their tags and sizes.
fn expiration_of(rule: &Element, key: &str) -> Option<NoncurrentExpiration> {
    let filter = rule.find(&["Filter"]).map_or(&[][..], |filter| &filter.children);
    let mut conditions = filter.iter().chain(rule.find(&["Prefix"]));
    let applies = rule.find(&["Status"])?.text == "Enabled"
        && conditions.all(|it| it.name == "Prefix" && key.starts_with(&it.text));

    // MinIO accepts a rule without days.
    let expiration = rule.find(&["NoncurrentVersionExpiration"])?;
    let number = |name| expiration.find(&[name])?.text.parse().ok();
    let (days, keep) = (number("NoncurrentDays").unwrap_or(0), number("NewerNoncurrentVersions"));
    applies.then_some(NoncurrentExpiration { days, keep })
}

/// Returns the newest `limit` versions of one key, the oldest first, and whether these are all.
async fn list_versions(
    bucket: RemoteBucket<'_>,
    key: &str,
    limit: usize,
) -> anyhow::Result<(Vec<VersionEntry>, bool)> {
    let page_size = PAGE_SIZE_MAX.min(limit + 1);
    let mut pages = bucket.client.version_pages(bucket.name, key).with_page_size(page_size);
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
        if is_last || versions.len() > limit {
            break;
        }
    }

    let is_complete = versions.len() <= limit;
    versions.truncate(limit);
    versions.reverse();
    Ok((versions, is_complete))
}

/// Returns the origin of a version that is no replica.
fn own_origin(entry: &VersionEntry) -> Origin {
    let rank = current_since(entry).map_or(0, |time| time.as_millisecond());
    // Many writes have the id `null`.
    let id = match id_of(entry) {
        "null" => format!("null-{}-{}", rank / 1000, entry.etag.trim_matches('"')),
        id => id.to_owned(),
    };
    Origin { rank, id }
}

fn replica_headers(origin: &Origin, rule: Option<&ReplicationRule>) -> anyhow::Result<HeaderMap> {
    let mut headers = HeaderMap::new();
    headers.insert(REPLICA_OF, HeaderValue::from_str(&origin.text())?);
    headers.insert(REPLICA_HEADER, HeaderValue::from_static("true"));
    if let Some(class) = rule.and_then(|rule| rule.storage_class) {
        headers.insert(STORAGE_CLASS, HeaderValue::from_static(class.name()));
    }
    if let Some(key) = rule.and_then(|rule| rule.kms_key.as_deref()) {
        headers.insert(ENCRYPTION, HeaderValue::from_static("aws:kms"));
        headers.insert(KMS_KEY, HeaderValue::from_str(key)?);
    }
    Ok(headers)
}
