//! Finds the versions and uploads that a bucket's lifecycle rules expire or transition, and applies
//! transitions.
//!
//! A bucket can be arbitrarily large, so the search returns bounded pages and a cursor. It scans
//! three tables in this order:
//!
//! ```text
//!   key             current versions
//!   version         noncurrent versions and delete markers, by key and then newest first
//!   upload_order    unfinished multipart uploads
//! ```
//!
//! Only rows under the prefix of a relevant rule are read. The search runs outside `apply`, so a
//! version can change before the command that expires or transitions it is applied. Each such
//! command therefore carries a precondition, and fails if the version has changed.
//!
//! Corrupt rows are skipped, which can delay an expiration but never causes an early one. For
//! example, a rule that keeps the three newest noncurrent versions does not count a corrupt one,
//! and so keeps one more. A delete marker whose only older version is corrupt appears to be
//! obsolete, but the command that would remove it fails on the corrupt row.
//!
//! The rules are defined in [`wire::object::lifecycle`]. `workers::lifecycle` runs the search and
//! proposes the commands.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use consensus::Priority;
use platform::database::scan::StepDeadline;
use serde::{Deserialize, Serialize};
use store::{Rows, StoreError, Table};
use wire::clock::UnixMs;
use wire::ids::{BucketId, VersionOrder, WriteId};
use wire::names::KeyName;
use wire::object::lifecycle::{
    Day, Expiration, Lifecycle, LifecycleSubject, Rule, RuleDue, VersionAge,
};
use wire::om::{
    BucketRef, DeleteMarker, EventType, KeySettings, ObservedVersion, PauseLifecycle, StorageClass,
    VersionName, WriteCondition,
};

use crate::state::apply::{Apply, DirectCall};
use crate::state::buckets::{bucket, cross_group};
use crate::state::cluster::schema::{META, META_LIFECYCLE, META_LIFECYCLE_PAUSED};
use crate::state::encoding::{corrupt, escape};
use crate::state::objects::condition;
use crate::state::objects::listing::unescaped;
use crate::state::objects::schema::{
    KEY, KeyRow, LifecycleRow, SearchPlace, UPLOAD, UPLOAD_ORDER, UploadRow, VERSION, VersionRow,
    VersionsAbove, upload_row_key, version_order_of,
};
use crate::state::objects::version::{self, MARKERS_SKIPPED_MAX, VersionLocation};
use crate::state::{Bucket, RowsExt, StateError, Txn, after, end_of};

/// The tables in the order in which they are read.
const TABLES: [Table; 3] = [KEY, VERSION, UPLOAD_ORDER];

/// Returns the key at which a search continues, for operators.
pub(crate) fn key_at(cursor: &SearchPlace) -> Option<String> {
    let name = cursor.from.get(size_of::<u64>()..)?;
    let name = if cursor.table == 0 { name.to_vec() } else { unescaped(name)? };
    Some(String::from_utf8_lossy(&name).into_owned())
}

/// A removal or transition that a rule asks for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LifecycleAction {
    pub(crate) key: KeyName,
    pub(crate) target: LifecycleTarget,
    /// Size in bytes, or 0 for an upload, whose size is not known here.
    pub(crate) size: u64,
    pub(crate) due: RuleDue,
    /// The storage class to which the rule moves it. None if the rule removes it.
    pub(crate) class: Option<StorageClass>,
    /// See [`WriteCondition::IfNoncurrent`].
    pub(crate) below_markers: Vec<VersionOrder>,
}

impl LifecycleAction {
    /// Returns the precondition for the command that performs this action.
    pub(crate) fn condition(&self) -> WriteCondition {
        match self.target {
            LifecycleTarget::Current(judged) => WriteCondition::IfUnchanged(judged),
            LifecycleTarget::Last(_, judged) => WriteCondition::IfReplicated(judged),
            LifecycleTarget::Noncurrent(_, judged, newer) => WriteCondition::IfNoncurrent {
                judged,
                newer,
                below_markers: self.below_markers.clone(),
            },
            // With versioning suspended, a new object may have taken the marker's id `null`.
            LifecycleTarget::LoneMarker(_) => WriteCondition::IfUnchanged(ObservedVersion::ABSENT),
            LifecycleTarget::Upload(_) => WriteCondition::None,
        }
    }

    /// Returns the entry for `MoveVersions`, or `None` if the action is an expiration.
    pub(crate) fn to_move(&self) -> Option<VersionMove> {
        let version = match self.target {
            LifecycleTarget::Noncurrent(name, ..) => Some(name),
            _ => None,
        };
        Some(VersionMove {
            key: self.key.clone(),
            version,
            condition: self.condition(),
            class: self.class?,
        })
    }
}

/// What a rule removes or moves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LifecycleTarget {
    /// The current version of the key.
    Current(ObservedVersion),
    /// The only version of the key, which is deleted permanently.
    Last(VersionName, ObservedVersion),
    /// A version that is not current, and how many newer ones the rule keeps.
    Noncurrent(VersionName, ObservedVersion, u32),
    /// A delete marker without other versions.
    LoneMarker(VersionName),
    /// An unfinished upload.
    Upload(WriteId),
}

/// A search for all expirations and transitions that are due by `until_ms`.
pub(crate) struct LifecycleSearch<'r> {
    pub(crate) bucket: BucketId,
    /// See `OmConfig::single_replica_classes`.
    pub(crate) single_replica_classes: &'r [StorageClass],
    pub(crate) rules: &'r Lifecycle,
    pub(crate) day: Day,
    pub(crate) now_ms: UnixMs,
    pub(crate) until_ms: UnixMs,
    /// Maximum number of rows in a page. At least 2.
    pub(crate) rows_max: usize,
    /// Maximum number of actions in a page.
    pub(crate) found_max: usize,
    /// When a page ends even if it is not full.
    pub(crate) deadline: StepDeadline,
}

/// The result of reading one page.
#[derive(Default)]
pub(crate) struct LifecyclePage {
    pub(crate) found: Vec<LifecycleAction>,
    pub(crate) rows: usize,
    pub(crate) damaged: Vec<(Table, Vec<u8>)>,
    /// Where the next page begins. None at the end of the bucket.
    pub(crate) next: Option<SearchPlace>,
}

impl LifecycleSearch<'_> {
    /// Reads the next page.
    pub(crate) fn page(
        &self,
        rows: &impl Rows,
        mut cursor: SearchPlace,
    ) -> Result<LifecyclePage, StoreError> {
        let mut page = LifecyclePage::default();
        while let Some(table) = TABLES.get(usize::from(cursor.table)) {
            for (first, end) in self.ranges(*table) {
                // A range lies wholly within an earlier one, or after it.
                if end <= *cursor.from {
                    continue;
                }
                cursor.from = first.max(cursor.from.to_vec()).into();
                let is_finished = match *table {
                    VERSION => self.read_versions(rows, &mut cursor, &end, &mut page)?,
                    table => self.read_table(rows, table, &mut cursor, &end, &mut page)?,
                };
                if !is_finished {
                    page.next = Some(cursor);
                    return Ok(page);
                }
                cursor.from = end.into();
            }
            cursor = SearchPlace { table: cursor.table + 1, ..SearchPlace::default() };
        }
        Ok(page)
    }

    /// Returns the ranges of a table's rows to which rules can apply, ascending.
    fn ranges(&self, table: Table) -> BTreeSet<(Vec<u8>, Vec<u8>)> {
        let is_concerned = |rule: &&Rule| match (table, rule.expiration) {
            (KEY | VERSION, _) if !rule.transitions.is_empty() => true,
            (KEY, Some(Expiration::LoneMarkers(_)) | None) => false,
            (KEY, _) => true,
            (VERSION, expiration) => {
                expiration.is_some() || rule.noncurrent.is_some() || rule.deleted_key_days.is_some()
            }
            _ => rule.abort_upload_days.is_some(),
        };
        let range = |rule: &Rule| {
            let prefix = rule.filter.prefix.as_deref().unwrap_or("").as_bytes();
            let mut first = self.bucket.to_be_bytes().to_vec();
            match table {
                KEY => first.extend_from_slice(prefix),
                _ => escape(prefix, &mut first),
            }
            let end = end_of(&first);
            (first, end)
        };
        let enabled = self.rules.rules.iter().filter(|rule| rule.is_enabled);
        enabled.filter(is_concerned).map(range).collect()
    }

    fn is_full(&self, page: &LifecyclePage) -> bool {
        page.rows >= self.rows_max
            || page.found.len() >= self.found_max
            || (page.rows >= 2 && self.deadline.has_passed())
    }

    fn add(
        &self,
        page: &mut LifecyclePage,
        name: &[u8],
        target: LifecycleTarget,
        size: u64,
        due: Option<RuleDue>,
    ) {
        if let Some(due) = due.filter(|due| due.at_ms <= self.until_ms)
            && let Ok(key) = KeyName::from_bytes(name)
        {
            let (class, below_markers) = (None, Vec::new());
            page.found.push(LifecycleAction { key, target, size, due, class, below_markers });
        }
    }

    /// Returns the version's next transition, unless it expires first.
    fn transition(
        &self,
        version: &LifecycleSubject<'_>,
        from: StorageClass,
        age: VersionAge,
        expiry: Option<RuleDue>,
    ) -> Option<(RuleDue, StorageClass)> {
        let is_single = |class| self.single_replica_classes.contains(&class);
        let may_get = |class| from.can_move_to(class) && (!is_single(from) || is_single(class));
        let (due, class) = self.rules.transition(version, may_get, age, self.now_ms, self.day)?;
        let at_ms = due.at_ms.max(self.now_ms);
        let is_next = at_ms <= self.until_ms && expiry.is_none_or(|expiry| at_ms < expiry.at_ms);
        is_next.then_some((due, class))
    }

    fn add_move(
        &self,
        page: &mut LifecyclePage,
        name: &[u8],
        target: LifecycleTarget,
        size: u64,
        transition: Option<(RuleDue, StorageClass)>,
    ) {
        if let Some((due, class)) = transition
            && let Ok(key) = KeyName::from_bytes(name)
        {
            let (class, below_markers) = (Some(class), Vec::new());
            page.found.push(LifecycleAction { key, target, size, due, class, below_markers });
        }
    }

    /// Scans current versions or uploads. Returns whether it reached the end of the range.
    fn read_table(
        &self,
        rows: &impl Rows,
        table: Table,
        cursor: &mut SearchPlace,
        end: &[u8],
        page: &mut LifecyclePage,
    ) -> Result<bool, StoreError> {
        let from = cursor.from.to_vec();
        let mut is_finished = true;

        let damaged = rows.scan_readable(table, &from, Some(end), &mut |row_key, value| {
            page.rows += 1;
            match table {
                KEY => self.evaluate_current(rows, row_key, value, page)?,
                _ => self.evaluate_upload(rows, row_key, value, page)?,
            }
            if self.is_full(page) {
                is_finished = false;
                cursor.from = after(row_key).into();
                return Ok(ControlFlow::Break(()));
            }
            Ok(ControlFlow::Continue(()))
        })?;

        page.damaged.extend(damaged.into_iter().map(|row_key| (table, row_key)));
        Ok(is_finished)
    }

    fn evaluate_current(
        &self,
        rows: &impl Rows,
        row_key: &[u8],
        value: &[u8],
        page: &mut LifecyclePage,
    ) -> Result<(), StoreError> {
        let name = &row_key[size_of::<u64>()..];
        let Ok(key) = std::str::from_utf8(name) else { return Ok(()) };
        let head = KeyRow::decode_head(row_key, value)?;

        let evaluate = |tags| {
            let object = LifecycleSubject { key, size: Some(head.size), tags };
            let expiry = self.rules.expiry(&object, head.aged_from_ms(), self.day);
            let age = VersionAge::Current(head.aged_from_ms());
            let transition = self.transition(&object, head.storage_class, age, expiry);
            (expiry.filter(|due| due.at_ms <= self.until_ms), transition)
        };

        // The tags are not in the head, so decode the whole row only if a rule may apply.
        if evaluate(None) != (None, None) {
            let row = KeyRow::decode(row_key, value)?;
            if let Some(due) = self.object_expires_key(key, &row)
                && let Ok(key) = KeyName::new(key)
            {
                // It goes last, or an older version would become visible. A preview looks past that.
                let is_last = version::latest_noncurrent(rows, self.bucket, &key)?.is_none();
                if is_last || self.until_ms > self.now_ms {
                    let target = LifecycleTarget::Last(head.name(), row.observed_version());
                    self.add(page, name, target, head.size, Some(due));
                }
                return Ok(());
            }
            let (expiry, transition) = evaluate(Some(&row.rest.state.settings.tags));
            let target = LifecycleTarget::Current(row.observed_version());
            self.add_move(page, name, target, head.size, transition);
            self.add(page, name, target, head.size, expiry);
        }
        Ok(())
    }

    /// Returns the rule that is due to delete a current object with all older versions.
    fn object_expires_key(&self, key: &str, row: &KeyRow) -> Option<RuleDue> {
        let tags = Some(row.rest.state.settings.tags.as_slice());
        let object = LifecycleSubject { key, size: Some(row.head.size), tags };
        let due = self.rules.key_expiry(&object, row.head.aged_from_ms(), self.day);
        due.filter(|due| due.at_ms <= self.until_ms)
    }

    /// Returns the rule that is due to delete all versions of a key. `prefix` is that of its rows in
    /// `version`.
    fn key_expiry(&self, rows: &impl Rows, prefix: &[u8]) -> Result<Option<RuleDue>, StoreError> {
        let key = name_of(prefix).and_then(|name| KeyName::from_bytes(&name).ok());
        let Some(key) = key else { return Ok(None) };
        let of_newest = || match version::current(rows, self.bucket, &key)? {
            Some(row) => Ok(self.object_expires_key(key.as_str(), &row)),
            None => Ok(match version::newest_noncurrent(rows, self.bucket, &key)? {
                Some((_, VersionRow::Marker(marker))) => {
                    let subject = LifecycleSubject::without_data(key.as_str());
                    self.rules.key_expiry(&subject, marker.aged_from_ms(), self.day)
                }
                _ => None,
            }),
        };
        match of_newest() {
            Err(StoreError::Corrupt { .. }) => Ok(None),
            due => due,
        }
    }

    fn evaluate_upload(
        &self,
        rows: &impl Rows,
        row_key: &[u8],
        value: &[u8],
        page: &mut LifecyclePage,
    ) -> Result<(), StoreError> {
        let id = value.first_chunk().ok_or_else(|| corrupt(UPLOAD_ORDER, row_key))?;
        let upload = WriteId::from_row_key(*id);
        let upload_key = upload_row_key(self.bucket, upload);
        let row = match rows.row::<UploadRow>(UPLOAD, &upload_key) {
            Err(StoreError::Corrupt { row_key, .. }) => {
                page.damaged.push((UPLOAD, row_key));
                return Ok(());
            }
            row => row?,
        };

        if let Some(row) = row.filter(|row| row.completed.is_none()) {
            let due = self.rules.upload_expiry(row.key.as_str(), row.initiated_ms, self.day);
            self.add(page, row.key.as_bytes(), LifecycleTarget::Upload(upload), 0, due);
        }
        Ok(())
    }

    /// Scans noncurrent versions. Returns whether it reached the end of the range.
    fn read_versions(
        &self,
        rows: &impl Rows,
        cursor: &mut SearchPlace,
        end: &[u8],
        page: &mut LifecyclePage,
    ) -> Result<bool, StoreError> {
        let from = cursor.from.to_vec();
        let mut above = cursor.above.take().unwrap_or_default();
        // The newest version of a key, if that is a delete marker and nothing older was read yet.
        let mut marker: Option<(Vec<u8>, DeleteMarker)> = None;
        let mut is_finished = true;
        // Each page looks at a key's newest version again, because a client may have changed it.
        let (expires_keys, mut key_expiry) = (self.rules.expires_keys(), None);

        let damaged = rows.scan_readable(VERSION, &from, Some(end), &mut |row_key, value| {
            page.rows += 1;
            let row = VersionRow::decode(row_key, value)?;
            let prefix = &row_key[..row_key.len().saturating_sub(VersionOrder::BYTES)];
            if expires_keys && (key_expiry.is_none() || above.prefix.as_slice() != prefix) {
                key_expiry = Some(self.key_expiry(rows, prefix)?);
            }
            if above.prefix.as_slice() != prefix {
                if let Some((row_key, marker)) = marker.take() {
                    self.evaluate_lone_marker(&row_key, &marker, page);
                }
                let modified_ms = current_since(rows, prefix)?;
                above = VersionsAbove {
                    prefix: prefix.to_vec().into(),
                    modified_ms,
                    ..VersionsAbove::default()
                };
            }

            marker = None;
            let is_newest = above.modified_ms.is_none();
            let modified_ms = match &row {
                VersionRow::Object(row) => row.head.aged_from_ms(),
                VersionRow::Marker(marker) => marker.aged_from_ms(),
            };
            let is_marker = matches!(row, VersionRow::Marker(_));
            match row {
                VersionRow::Marker(newest) if is_newest => {
                    marker = Some((row_key.to_vec(), newest))
                }
                row => {
                    self.evaluate_noncurrent(row_key, row, &mut above, key_expiry.flatten(), page)
                }
            }
            if is_marker {
                above.markers = above.markers.saturating_add(1);
            } else if above.markers >= MARKERS_SKIPPED_MAX && above.noncurrent <= self.keep_max() {
                above.below_markers.extend(version_order_of(row_key));
            }
            above.modified_ms = Some(modified_ms);

            if self.is_full(page) {
                is_finished = false;
                // The next page rereads a pending marker, to see whether older versions follow it.
                *cursor = match marker.take() {
                    Some((row_key, _)) => {
                        SearchPlace { from: row_key.into(), above: None, ..*cursor }
                    }
                    None => SearchPlace {
                        from: after(row_key).into(),
                        above: Some(above.clone()),
                        ..*cursor
                    },
                };
                return Ok(ControlFlow::Break(()));
            }
            Ok(ControlFlow::Continue(()))
        })?;

        if let Some((row_key, marker)) = marker {
            self.evaluate_lone_marker(&row_key, &marker, page);
        }
        page.damaged.extend(damaged.into_iter().map(|row_key| (VERSION, row_key)));
        Ok(is_finished)
    }

    /// Returns the largest number of noncurrent versions that a rule keeps.
    fn keep_max(&self) -> u32 {
        self.rules.rules.iter().filter_map(|rule| rule.noncurrent?.keep).max().unwrap_or(0)
    }

    fn evaluate_lone_marker(
        &self,
        row_key: &[u8],
        marker: &DeleteMarker,
        page: &mut LifecyclePage,
    ) {
        let Some(name) = name_of(row_key) else { return };
        let Ok(key) = std::str::from_utf8(&name) else { return };
        let due = self.rules.marker_expiry(key, marker.aged_from_ms(), self.day);
        self.add(page, &name, LifecycleTarget::LoneMarker(marker.name()), 0, due);
    }

    /// Whether a version that became noncurrent at `since_ms` is still within the days of every
    /// rule that keeps a number of this key's versions. False if there is no such rule.
    fn is_recent(&self, key: &str, since_ms: UnixMs) -> bool {
        let rules = self.rules.rules.iter().filter(|rule| {
            rule.is_enabled && key.starts_with(rule.filter.prefix.as_deref().unwrap_or(""))
        });
        rules
            .filter_map(|rule| rule.noncurrent.filter(|it| it.keep.is_some()))
            .min_by_key(|it| it.days)
            .is_some_and(|it| self.day.later(since_ms, it.days) > self.until_ms)
    }

    /// Evaluates the rules for a version that has a newer version above it.
    fn evaluate_noncurrent(
        &self,
        row_key: &[u8],
        row: VersionRow,
        above: &mut VersionsAbove,
        key_expiry: Option<RuleDue>,
        page: &mut LifecyclePage,
    ) {
        let Some(name) = name_of(row_key) else { return };
        let Ok(key) = std::str::from_utf8(&name) else { return };

        let mut newer = above.noncurrent;
        let version = row.name();
        let (subject, judged, since_ms, kept_until_ms) = match &row {
            VersionRow::Object(row) => {
                above.noncurrent = newer.saturating_add(1);
                // Recent versions do not count against a replica. Otherwise a compromised source
                // could get old replicas expired immediately by sending many new ones.
                if row.rest.attributes.is_replica() {
                    newer = newer.saturating_sub(above.recent);
                }
                if row.rest.state.noncurrent_ms.is_some_and(|ms| self.is_recent(key, ms)) {
                    above.recent = above.recent.saturating_add(1);
                }

                let settings = &row.rest.state.settings;
                let subject =
                    LifecycleSubject { key, size: Some(row.head.size), tags: Some(&settings.tags) };
                (
                    subject,
                    row.observed_version(),
                    row.rest.state.noncurrent_ms,
                    kept_until(settings),
                )
            }
            VersionRow::Marker(_) => {
                (LifecycleSubject::without_data(key), ObservedVersion::ABSENT, None, 0)
            }
        };

        let Some(since_ms) = since_ms.or(above.modified_ms) else { return };
        let due = self.rules.noncurrent_expiry(&subject, since_ms, newer, self.day);
        let key_expiry = key_expiry.filter(|all| due.is_none_or(|own| all.at_ms < own.at_ms));
        let due = key_expiry.or(due);
        let due = due.map(|due| RuleDue { at_ms: due.at_ms.max(kept_until_ms), ..due });

        if let VersionRow::Object(row) = &row {
            let age = VersionAge::Noncurrent { since_ms, newer };
            let transition = self.transition(&subject, row.head.storage_class, age, due);
            // Whether enough newer versions are left matters only for deletions.
            self.add_move(
                page,
                &name,
                LifecycleTarget::Noncurrent(version, judged, 0),
                row.head.size,
                transition,
            );
        }

        let noncurrent = due.and_then(|due| self.rules.rules[due.rule].noncurrent);
        let noncurrent = noncurrent.filter(|_| key_expiry.is_none());
        let keep = noncurrent.and_then(|noncurrent| noncurrent.keep).unwrap_or(0);
        let found_before = page.found.len();
        self.add(
            page,
            &name,
            LifecycleTarget::Noncurrent(version, judged, keep),
            subject.size.unwrap_or(0),
            due,
        );
        if let Some(action) = page.found.get_mut(found_before) {
            action.below_markers =
                above.below_markers.iter().take(keep as usize).copied().collect();
        }
    }
}

/// Returns until when the object lock keeps a version.
fn kept_until(settings: &KeySettings) -> UnixMs {
    match settings.legal_hold {
        Some(true) => UnixMs::MAX,
        _ => settings.retention.map_or(0, |retention| retention.until_ms),
    }
}

/// Returns the key in a row key of `version`.
fn name_of(row_key: &[u8]) -> Option<Vec<u8>> {
    unescaped(row_key.get(size_of::<u64>()..)?)
}

/// Returns when the visible object of a key was written. `prefix` is that of its rows in `version`.
fn current_since(rows: &impl Rows, prefix: &[u8]) -> Result<Option<UnixMs>, StoreError> {
    let Some(name) = name_of(prefix) else { return Ok(None) };
    let row_key = [&prefix[..size_of::<u64>()], &name].concat();
    match rows
        .get(KEY, &row_key)
        .and_then(|value| value.map(|value| KeyRow::decode_head(&row_key, &value)).transpose())
    {
        // A current version exists but is corrupt, so the versions below it must not appear old.
        Err(StoreError::Corrupt { .. }) => Ok(Some(UnixMs::MAX)),
        head => Ok(head?.map(|head| head.aged_from_ms())),
    }
}

/// Stores the lifecycle worker's progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NoteLifecycle {
    pub(crate) progress: LifecycleRow,
}

impl Apply for NoteLifecycle {
    type Output = ();
    const PRIORITY: Priority = Priority::Freeing;

    fn apply(self, txn: &mut Txn) -> Result<(), StateError> {
        txn.put(META, META_LIFECYCLE, &self.progress)?;
        Ok(())
    }
}

impl Apply for PauseLifecycle {
    type Output = ();
    const PRIORITY: Priority = Priority::Freeing;

    fn apply(self, txn: &mut Txn) -> Result<(), StateError> {
        cross_group::record_settings_changed(txn)?;
        if self.is_paused {
            txn.put(META, META_LIFECYCLE_PAUSED, &1u64)?;
        } else {
            txn.delete(META, META_LIFECYCLE_PAUSED)?;
        }
        Ok(())
    }
}

impl DirectCall for PauseLifecycle {}

/// Transitions versions to other storage classes. Only their metadata changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MoveVersions {
    pub(crate) bucket: BucketRef,
    pub(crate) moves: Vec<VersionMove>,
}

/// See [`MoveVersions`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct VersionMove {
    pub(crate) key: KeyName,
    /// None: the visible version.
    pub(crate) version: Option<VersionName>,
    /// Fails if the version has changed since the rule was evaluated.
    pub(crate) condition: WriteCondition,
    pub(crate) class: StorageClass,
}

/// Each version succeeds or fails independently.
impl Apply for MoveVersions {
    type Output = Vec<bool>;

    fn apply(self, txn: &mut Txn) -> Result<Vec<bool>, StateError> {
        let bucket = bucket::check(txn, txn.current, &self.bucket)?;
        let mut moved = Vec::with_capacity(self.moves.len());
        for version in &self.moves {
            moved.push(match move_version(txn, &bucket, version) {
                Err(StateError::Reject(_)) => false,
                is_moved => is_moved?,
            });
        }
        Ok(moved)
    }
}

fn move_version(
    txn: &mut Txn<'_, '_>,
    bucket: &Bucket,
    command: &VersionMove,
) -> Result<bool, StateError> {
    let VersionMove { key, version, condition, class } = command;
    let found = match version {
        Some(name) => version::find_if(txn, bucket, key, *name, condition.clone())?,
        None => {
            let row = version::current(txn, bucket.id, key)?;
            condition::check(condition, row.as_ref())?;
            row.map(|row| (VersionLocation::Current, VersionRow::Object(row)))
        }
    };

    let Some((location, VersionRow::Object(mut row))) = found else { return Ok(false) };
    row.head.storage_class = *class;
    row.rest.state.changed_index = txn.index;
    version::write_back(txn, bucket, key, EventType::LifecycleTransition, location, row)?;
    Ok(true)
}
