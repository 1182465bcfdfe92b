//! Mirrors one bucket, or a folder in it.
//!
//! ```text
//!   prepare   create the bucket, enable versioning and the object lock
//!   copy      list both sides, and copy the versions that the target lacks
//!   delete    with --delete: list again, and remove what the source no longer has
//!   verify    list again, update tags and locks, and name all that differs
//!   settings  copy the policy, the lifecycle rules and the rest
//! ```
//!
//! Several keys are handled at once, but the versions of one key in their order. The settings come
//! last, because a rule could delete from a history that is still incomplete, a policy could refuse
//! the copies, and defaults would encrypt and lock what is plain and free in the source.

use std::cell::{Cell, RefCell};
use std::collections::{HashMap, HashSet};
use std::io;
use std::sync::atomic::AtomicBool;

use anyhow::{Context, anyhow, bail, ensure};
use futures_util::stream::{self, Stream, StreamExt, TryStreamExt};
use http::HeaderMap;
use s3_client::{Error, S3Client, VersionEntry, Versioning};
use wire::status::DISKS_FULL_REASON;

use super::cleanup::Cleanup;
use super::delete::{is_clients_marker, remaining};
use super::options::{MirrorOptions, MirrorTarget, Property};
use super::record::CopyRecord;
use super::report::MirrorReport;
use super::settings::{BucketSettings, expiring_prefixes};
use super::source::{MirrorSource, SourceFacts, ferrozone_created, versioning};
use crate::address::S3Address;
use crate::s3::sort::{KEY_SEARCH_MAX, sorted};
use crate::s3::steps::{UNCONDITIONAL, is_fatal, run_concurrently};
use crate::show::count;
use mirror::bandwidth::Transfer;
use mirror::copy::{CopyProvenance, VersionCopier, is_digest_mismatch};
use mirror::listing::{self, Histories, HistoryPairs, KeyHistory, id_of, time_of};
use mirror::lock::{COMPLIANCE, VersionLock};
use mirror::origin::{SourceBucket, TargetVersion, plan_mirror};
use mirror::plan::Step;
use mirror::remote::RemoteBucket;
use mirror::source::{Archived, NeedsCustomerKey, Source, Unreadable};

/// Maximum number of times that a key is looked at again because a copy failed.
const RETRIES_MAX: u32 = 3;
/// Number of digest mismatches after which a version on MinIO's drives counts as corrupt.
const DIGEST_MISMATCHES_MAX: u32 = 2;
/// Maximum number of errors that are kept for the report. Others are printed at once.
const ERRORS_MAX: usize = 1000;

/// What all buckets of a run share.
pub(super) struct MirrorRun<'a> {
    pub(super) args: &'a MirrorOptions,
    pub(super) source: MirrorSource<'a>,
    pub(super) target: &'a MirrorTarget<'a>,
    /// Whether the user has said that the source is a MinIO, by importing its users.
    pub(super) is_from_minio: bool,
    /// The name of a key for SSE-KMS that this run has made sure of in the target.
    pub(super) provided_key: RefCell<Option<String>>,
    pub(super) report: &'a MirrorReport,
    pub(super) cleanup: &'a Cleanup,
}

/// A run over one bucket, or over a folder in it.
pub(super) struct BucketMirror<'a> {
    pub(super) run: &'a MirrorRun<'a>,
    pub(super) args: &'a MirrorOptions,
    pub(super) report: &'a MirrorReport,
    pub(super) cleanup: &'a Cleanup,
    pub(super) from: &'a S3Address,
    pub(super) to: &'a S3Address,
    pub(super) source: RemoteBucket<'a, dyn Source>,
    pub(super) target: RemoteBucket<'a>,
    pub(super) copier: VersionCopier<'a>,
    /// What copies say about the source.
    origin: &'a SourceBucket,
    pub(super) record: CopyRecord,
    /// Whether the target has the source's default retention in governance mode. It is lifted from
    /// a new copy whose source has no retention.
    lifts_default: bool,
    /// Whether the source and the target keep versions.
    pub(super) lists_versions: (bool, bool),
    /// Whether the target's bucket does not exist, which happens only in a dry run.
    pub(super) is_absent: bool,
    pub(super) is_from_minio: bool,
    /// Whether locks are compared, which needs more requests.
    pub(super) may_have_locks: bool,
    /// The prefixes below which the target's lifecycle rules would delete backdated copies early.
    expiring_prefixes: Vec<String>,

    // What the passes find out.
    pub(super) has_source_keys: Cell<bool>,
    pub(super) has_target_keys: Cell<bool>,
    /// Whether `--delete` was given and is safe.
    pub(super) may_delete: Cell<bool>,
    /// Whether the target has objects that are not from the source.
    pub(super) has_foreign_objects: Cell<bool>,
    /// Whether a copy or a comparison of locks has failed that a later run may complete.
    pub(super) is_incomplete: Cell<bool>,
    /// The number of keys that were not copied because of `expiring_prefixes`.
    expiring_keys: Cell<u64>,
    /// The number of copies that are dated later than their sources.
    late_copies: Cell<u64>,
    /// Why keys could not be copied or deleted, by their names.
    errors: RefCell<HashMap<String, String>>,
}

impl MirrorRun<'_> {
    pub(super) async fn mirror(&self, from: &S3Address, to: &S3Address) -> anyhow::Result<()> {
        let Self { args, report, cleanup, .. } = *self;
        let source = RemoteBucket { client: self.source.reader(), name: &from.bucket };
        let target = RemoteBucket { client: self.target.s3, name: &to.bucket };

        let SourceFacts { versioning: state, is_minio, is_ferrozone, origin } =
            self.source.inspect(from).await?;
        let present = match versioning(target).await {
            Err(error) if error.is_not_found() => None,
            found => Some(found.with_context(|| format!("look at {to}"))?),
        };
        // If the lock cannot be read, the comparison says so.
        let has_lock = match args.wants(Property::Locks) {
            true => source.has_object_lock().await.ok(),
            false => Some(false),
        };

        // What the target has set already acts on the copies.
        let expiring_prefixes = match present.is_some() && args.wants(Property::Times) {
            true => expiring_prefixes(source, target, from.key == to.key).await.context(
                "read the target's lifecycle rules (--ignore times copies without that)",
            )?,
            false => Vec::new(),
        };
        let default = match present == Some(Versioning::Enabled) && args.wants(Property::Locks) {
            true => target.default_retention().await.context(
                "read the target's default retention (--ignore locks copies without that)",
            )?,
            false => None,
        };
        let mode = default.as_ref().and_then(|default| default.find(&["Mode"]));
        let locks_for_good = mode.is_some_and(|mode| mode.text == COMPLIANCE);
        let lifts_default = default.is_some()
            && !locks_for_good
            && source.default_retention().await.is_ok_and(|own| own == default);

        let is_versioned = state != Versioning::Unversioned;
        if is_versioned && present.is_some_and(|old| old != Versioning::Enabled && old != state) {
            report.note_once(format!("all of s3://{} gets versioning", to.bucket))?;
        }
        if has_lock == Some(true) && present.is_some() && !target.has_object_lock().await? {
            let note = format!("Object Lock is permanently enabled for all of s3://{}", to.bucket);
            report.note_once(note)?;
        }
        if !args.dry_run {
            if present.is_none() {
                let created =
                    target.client.create_bucket(target.name, Some(self.target.region)).await;
                created.with_context(|| format!("make {to}"))?;
            }
            if is_versioned && present != Some(Versioning::Enabled) {
                let suspension = (state == Versioning::Suspended).then(|| to.bucket.clone());
                cleanup.suspension.replace(suspension);
                target
                    .client
                    .set_versioning(target.name, true)
                    .await
                    .context("enable versioning")?;
            }
            if has_lock == Some(true) {
                let advice = "enable the object lock (--ignore locks copies without it)";
                target.enable_object_lock().await.context(advice)?;
            }
        }

        let is_absent = present.is_none() && args.dry_run;
        let is_to_ferrozone = is_absent || ferrozone_created(target).await.is_some();
        // The same class can mean more redundancy on another server, as on MinIO.
        let is_comparable = args.is_drop_in || (is_ferrozone && is_to_ferrozone);
        let copies_classes = is_comparable && args.wants(Property::StorageClass);
        let origin = &origin;
        // No client can write before the drop-in mode's import has ended.
        let keeps_record = is_to_ferrozone && !args.is_drop_in;
        let recorded = (keeps_record && present.is_some() && !args.recopy).then_some(target);
        let record = CopyRecord::read(recorded, origin, from, to).await?;

        let copies_times = AtomicBool::new(args.wants(Property::Times));
        let mirror = BucketMirror {
            run: self,
            args,
            report,
            cleanup,
            origin,
            record,
            lifts_default,
            from,
            to,
            source,
            target,
            copier: VersionCopier {
                source: source.client,
                bucket: source.name,
                target: target.client,
                copies_locks: args.wants(Property::Locks),
                locks_for_good,
                copies_times: &copies_times,
                is_to_ferrozone,
                has_large_puts: args.is_drop_in,
                copies_classes,
                provenance: CopyProvenance::Mirrored(origin),
                abandoned: &cleanup.uploads,
                transfer: Transfer::new(None),
            },
            lists_versions: (
                is_versioned,
                is_versioned || present.is_some_and(|state| state != Versioning::Unversioned),
            ),
            is_absent,
            is_from_minio: is_minio || self.is_from_minio,
            may_have_locks: has_lock != Some(false),
            expiring_prefixes,
            has_source_keys: Cell::default(),
            has_target_keys: Cell::default(),
            may_delete: Cell::default(),
            has_foreign_objects: Cell::default(),
            is_incomplete: Cell::default(),
            expiring_keys: Cell::default(),
            late_copies: Cell::default(),
            errors: RefCell::default(),
        };
        let has_quota = mirror.is_from_minio && mirror.is_entire_bucket();
        if has_quota && args.wants(Property::Quotas) && present.is_some() && !args.dry_run {
            mirror.lift_quota().await?;
        }
        let mut differences = match mirror.mirror_objects().await {
            Ok(differences) => differences,
            Err(error) => return mirror.save_record(false).await.and(Err(error)),
        };
        if args.is_final {
            mirror.is_incomplete.set(false);
            // A copy looks foreign if its metadata leaves no room for its origin.
            mirror.has_foreign_objects.set(false);
        }
        cleanup.run(self.target).await?;

        if state == Versioning::Suspended && present == Some(Versioning::Enabled) {
            differences.extend(mirror.suspend_versioning().await?);
        }
        // The settings of a bucket are no part of a folder in it.
        if mirror.is_entire_bucket() {
            differences.extend(mirror.update_settings().await);
        } else if args.wants(Property::Settings) {
            report.note_once("the settings of a bucket are not copied with a folder".to_owned())?;
        }
        mirror.save_record(true).await?;
        if target.client.lacks_conditions() {
            report.note_once(UNCONDITIONAL.to_owned())?;
        }
        report.totals.borrow_mut().buckets += 1;
        report.differs(from, to, &differences)
    }
}

impl BucketMirror<'_> {
    fn is_entire_bucket(&self) -> bool {
        self.from.key.is_empty() && self.to.key.is_empty()
    }

    /// Leaves the record for later runs in the target. A failure is only a note, because the copies
    /// are complete without it.
    async fn save_record(&self, is_complete: bool) -> anyhow::Result<()> {
        let saved = match self.copier.is_to_ferrozone {
            _ if self.args.dry_run || self.args.is_drop_in => Ok(()),
            true => self.record.save(self.target, self.origin, is_complete).await,
            false => Err(anyhow!("the target is not recognized as Ferrozone")),
        };
        saved.or_else(|error| {
            self.report.note_once(format!(
                "a later run could revive copies that are deleted in {}, because they were not \
                 recorded: {error:#}",
                self.to
            ))
        })
    }

    /// Suspends versioning that was enabled before this run, as in the source, unless other objects
    /// in the target rely on it. Returns what differs.
    async fn suspend_versioning(&self) -> anyhow::Result<Option<String>> {
        if !self.is_entire_bucket() {
            return Ok(None);
        }
        if self.has_foreign_objects.get() {
            let difference = "versioning: it is suspended in the source, and stays enabled because \
                              the target has objects from others";
            return Ok(self.args.wants(Property::Settings).then(|| difference.to_owned()));
        }
        let note = format!("{} gets its versioning suspended, as in the source", self.to);
        self.report.note_once(note)?;

        if !self.args.dry_run {
            let RemoteBucket { client, name } = self.target;
            client.set_versioning(name, false).await.context("suspend versioning")?;
        }
        Ok(None)
    }

    /// Records that a key is not complete. No later run could copy an object with SSE-C, or one
    /// that is permanently unreadable in MinIO's directories, so these do not count.
    fn note_failure(&self, error: &anyhow::Error) {
        if !error.is::<NeedsCustomerKey>() && !error.is::<Unreadable>() {
            self.is_incomplete.set(true);
        }
    }

    /// Copies, deletes and verifies the objects. Returns what differs of the bucket as a whole.
    async fn mirror_objects(&self) -> anyhow::Result<Vec<String>> {
        let mut differences = Vec::new();
        let failed = self.for_each_key(async |pair| self.copy_key(pair).await).await?;
        ensure!(
            self.expiring_keys.get() == 0,
            "{} not copied, because the target has lifecycle rules that the source lacks. They \
             would count from the times in the source, and could delete the copies immediately. \
             Remove these rules, or add --ignore times",
            count(self.expiring_keys.get(), "object")
        );

        if self.args.delete {
            match self.check_deletion(failed) {
                Ok(()) => {
                    self.may_delete.set(true);
                    self.for_each_key(async |pair| self.delete_surplus(pair).await).await?;
                }
                Err(error) => differences.push(format!("nothing was deleted, because {error}")),
            }
        }

        if self.for_each_key(async |pair| self.verify(pair).await).await? > 0 {
            bail!("the comparison was not completed");
        }
        if let MirrorSource::Directories(directories) = self.run.source
            && directories.has_retryable_keys(&self.from.bucket)
        {
            self.is_incomplete.set(true);
        }
        if self.late_copies.get() > 0 && self.args.wants(Property::Times) {
            differences.push(format!(
                "modification times: {} dated by the time of copying. Only Ferrozone can keep \
                 times, and only for the root user or with admin:SetModificationTime",
                count(self.late_copies.get(), "version")
            ));
        }
        Ok(differences)
    }

    /// Does something with each key of either side, and returns for how many that failed. Fails if
    /// a listing does not reach its end.
    async fn for_each_key(
        &self,
        act: impl AsyncFn((KeyHistory, KeyHistory)) -> anyhow::Result<()>,
    ) -> anyhow::Result<u64> {
        let (failed, listing_error) = (Cell::new(0), RefCell::new(None));
        let pairs = self.pairs().filter_map(async |pair| {
            pair.map_err(|error| listing_error.replace(Some(error))).ok().map(Ok)
        });

        let act = async |pair: (KeyHistory, KeyHistory)| {
            let name = pair.0.name.clone();
            // The marker of the source's folder has no key at the top of a bucket.
            let is_empty = |version: &VersionEntry| version.size_bytes == 0;
            let is_marker = pair.0.unreadable.is_none() && pair.0.versions.iter().all(is_empty);
            if name.is_empty() && self.to.key.is_empty() && is_marker {
                return Ok(String::new());
            }

            let error = match act(pair).await {
                Ok(()) => return Ok(String::new()),
                Err(error) if is_fatal(&error) => return Err(error),
                Err(error) => error,
            };
            failed.set(failed.get() + 1);
            let mut errors = self.errors.borrow_mut();
            if errors.len() == ERRORS_MAX {
                return Err(error.context(self.locations(&name).0));
            }
            errors.insert(name, format!("{error:#}"));
            Ok(String::new())
        };
        run_concurrently(pairs, &self.report.bar, act).await?;
        listing_error.take().map_or(Ok(failed.get()), Err)
    }

    /// Lists both locations and matches their keys. Ends after an error.
    fn pairs(&self) -> impl Stream<Item = anyhow::Result<(KeyHistory, KeyHistory)>> {
        let source = match self.run.source {
            MirrorSource::Server(server) => {
                in_order(&server.client, self.from, self.lists_versions.0)
            }
            MirrorSource::Directories(_) => {
                self.source.client.histories(self.from.location(), self.lists_versions.0)
            }
        };
        let target = match self.is_absent {
            true => stream::empty().boxed(),
            // The drop-in mode lists its own server, and may have no space for temporary files.
            false if self.args.is_drop_in => {
                self.target.client.histories(self.to.location(), self.lists_versions.1)
            }
            false => in_order(self.target.client, self.to, self.lists_versions.1),
        };
        stream::unfold(Some(HistoryPairs::new(source, target)), async |pairs| {
            let mut pairs = pairs?;
            match pairs.next().await {
                Ok(pair) => pair.map(|pair| (Ok(pair), Some(pairs))),
                Err(error) => Some((Err(error.context("the listing is incomplete")), None)),
            }
        })
    }

    /// Returns the addresses of a key in the source and in the target.
    pub(super) fn locations(&self, name: &str) -> (S3Address, S3Address) {
        let below = |location: &S3Address| {
            S3Address::new(&location.bucket, &format!("{}{name}", location.key))
        };
        (below(self.from), below(self.to))
    }

    /// Names a version of the target.
    pub(super) fn shown(&self, version: &VersionEntry) -> String {
        let address = S3Address::new(&self.to.bucket, &version.key);
        match self.lists_versions.1 {
            true => format!("{address} (version {})", id_of(version)),
            false => address.to_string(),
        }
    }

    async fn copy_key(&self, (source, target): (KeyHistory, KeyHistory)) -> anyhow::Result<()> {
        if !target.versions.is_empty() {
            self.has_target_keys.set(true);
        }
        if let Some(reason) = source.unreadable {
            return Err(Unreadable(reason).into());
        }
        if !source.versions.is_empty() {
            self.has_source_keys.set(true);
            let copied = self.copy_missing(&source, target.versions).await;
            let copied = copied.inspect_err(|error| self.note_failure(error))?;
            self.report.totals.borrow_mut().unchanged += u64::from(copied == 0);
        }
        Ok(())
    }

    /// Copies the versions of a key that the target lacks, and returns their number. If one is
    /// [`Unreadable`] or [`Archived`], the others are copied before that error is returned.
    pub(super) async fn copy_missing(
        &self,
        source: &KeyHistory,
        mut present: Vec<VersionEntry>,
    ) -> anyhow::Result<u64> {
        let (from, to) = self.locations(&source.name);
        let earlier: Option<HashSet<_>> = (self.lifts_default && !self.args.dry_run)
            .then(|| present.iter().map(|version| version.version_id.clone()).collect());

        let (mut copied, mut skipped) = (0, None);
        for attempt in 0.. {
            let current = present.last().filter(|version| !version.is_delete_marker);
            let current = current.map(|version| version.etag.clone());
            let plan = plan_mirror(&source.versions, &self.with_headers(present).await?);

            let missing = self.missing(&source.versions, &plan.steps);
            match self.add(&missing, &to, current, &mut copied).await {
                Ok(()) => break,
                Err(error) if error.is::<Unreadable>() || error.is::<Archived>() => {
                    skipped = Some(error);
                    break;
                }
                // This kind of error ends the run.
                Err(error) if is_target_full(&error) => {
                    let full = io::Error::new(io::ErrorKind::StorageFull, format!("{error:#}"));
                    return Err(full.into());
                }
                Err(error)
                    if attempt < RETRIES_MAX && may_have_changed(&error) && !is_fatal(&error) =>
                {
                    present = self.versions_of(&to).await?
                }
                Err(error) => return Err(error),
            }
        }

        if let Some(earlier) = earlier.filter(|_| copied > 0) {
            self.lift_default_retention(source, &earlier).await?;
        }
        if copied > 0 {
            let what = format!("{from} -> {to} ({})", count(copied, "version"));
            self.report.change(["", "would copy "], &what)?;
        }
        skipped.map_or(Ok(copied), Err)
    }

    /// Gives the copies that were just made the locks of their sources, in place of the target's
    /// default. `earlier` has the ids of the versions that the target had before.
    async fn lift_default_retention(
        &self,
        source: &KeyHistory,
        earlier: &HashSet<String>,
    ) -> anyhow::Result<()> {
        let stored = self.versions_of(&self.locations(&source.name).1).await?;
        let stored = self.with_headers(stored).await?;
        for (version, copy) in
            source.versions.iter().zip(plan_mirror(&source.versions, &stored).copies)
        {
            if let Some(copy) = copy.map(|at| &stored[at])
                && copy.is_from_mirror()
                && !earlier.contains(&copy.entry.version_id)
            {
                // The comparison names what stays different.
                self.update_lock(version, copy, true).await?;
            }
        }
        Ok(())
    }

    async fn add(
        &self,
        missing: &[&VersionEntry],
        to: &S3Address,
        mut current: Option<String>,
        copied: &mut u64,
    ) -> anyhow::Result<()> {
        let expires = self.expiring_prefixes.iter().any(|prefix| to.key.starts_with(prefix));
        if expires && !missing.is_empty() {
            self.expiring_keys.set(self.expiring_keys.get() + 1);
            bail!("a lifecycle rule of the target could delete the copy immediately");
        }

        let is_skipped = |error: &anyhow::Error| {
            error.is::<Unreadable>()
                || error.is::<Archived>()
                || (self.args.is_final && !may_have_changed(error) && !is_fatal(error))
        };
        let mut skipped = None;
        for version in missing {
            if !self.args.dry_run {
                self.report.bar.inc_length(version.size_bytes);
                let added = self.add_version(version, to, current.as_deref()).await;
                self.report.bar.inc(version.size_bytes);
                match added {
                    // Otherwise one lost old version would keep the current one out.
                    Err(error) if is_skipped(&error) => {
                        skipped.get_or_insert(error);
                        continue;
                    }
                    added => current = added?,
                }
                self.record.note_new_copy(version);
            }

            let mut totals = self.report.totals.borrow_mut();
            totals.copied += 1;
            totals.copied_bytes += version.size_bytes;
            *copied += 1;
        }
        skipped.map_or(Ok(()), Err)
    }

    /// Copies one version on top of the one with the ETag `current`, and returns the new ETag.
    ///
    /// Fails with [`Unreadable`] if a version on MinIO's drives does not match its digest. Any
    /// writer can make MinIO store an arbitrary ETag, so such a copy can never succeed. Corruption
    /// in transit to the target causes the same error, so only a second mismatch counts.
    async fn add_version(
        &self,
        version: &VersionEntry,
        to: &S3Address,
        current: Option<&str>,
    ) -> anyhow::Result<Option<String>> {
        let is_from_drives = matches!(self.run.source, MirrorSource::Directories(_));
        for _ in 0..DIGEST_MISMATCHES_MAX {
            match self.copier.add(version, to.location(), current).await {
                Err(error) if is_from_drives && is_digest_mismatch(&error) => {}
                added => return added,
            }
        }
        let id = id_of(version);
        Err(Unreadable(format!("version {id} does not match its ETag or checksum")).into())
    }

    /// Updates the copies of a key, and reports it if it still differs.
    async fn verify(&self, (source, target): (KeyHistory, KeyHistory)) -> anyhow::Result<()> {
        let mut reasons = Vec::new();
        let compared = match source.unreadable {
            Some(reason) => Err(Unreadable(reason).into()),
            None => self.compare(&source.versions, target.versions, &mut reasons).await,
        };
        let is_complete = match compared {
            Ok(is_complete) => is_complete,
            Err(error) if is_fatal(&error) => return Err(error),
            Err(error) => {
                if self.may_have_locks {
                    self.note_failure(&error);
                }
                reasons.push(format!("could not be compared: {error:#}"));
                false
            }
        };
        self.report.totals.borrow_mut().incomplete += u64::from(!is_complete);

        let error = self.errors.borrow_mut().remove(&source.name);
        if !reasons.is_empty() {
            let is_said = |error: &String| reasons.iter().any(|reason| reason.contains(error));
            reasons.extend(error.filter(|error| !is_said(error)));
        }
        let (from, to) = self.locations(&source.name);
        self.report.differs(&from, &to, &reasons)
    }

    /// Adds every way in which a key differs to `reasons`. In a dry run, adds what a real run would
    /// leave. Returns whether every version has a copy.
    async fn compare(
        &self,
        source: &[VersionEntry],
        target: Vec<VersionEntry>,
        reasons: &mut Vec<String>,
    ) -> anyhow::Result<bool> {
        // An object that cannot be read, such as one with SSE-C, may be from others.
        let mut target = self.with_headers(target).await.inspect_err(|_| {
            self.has_foreign_objects.set(true);
            source.iter().for_each(|version| self.record.note(version, false));
        })?;
        if self.args.dry_run && self.may_delete.get() {
            target = remaining(source, &target);
        }

        let plan = plan_mirror(source, &target);
        let missing = self.missing(source, &plan.steps);
        let copies = plan.copies.iter().map(|copy| copy.map(|at| &target[at]));
        let pairs: Vec<_> = source.iter().zip(copies).collect();
        pairs.iter().for_each(|(version, copy)| self.record.note(version, copy.is_some()));
        reasons.extend(plan.obstacle.filter(|_| !source.is_empty()).map(|it| it.to_string()));
        let is_replaced = !self.lists_versions.1 && !missing.is_empty();
        if !is_replaced {
            reasons.extend(self.record_surplus(&plan.surplus(&target), &target));
        }

        let to_come = if self.args.dry_run { missing.len() } else { 0 };
        let absent = pairs.iter().filter(|(_, copy)| copy.is_none()).count() - to_come;
        if absent > 0 {
            reasons.push(format!("{} missing in the target", count(absent as u64, "version")));
        }
        if plan.steps.len() > missing.len() {
            let why =
                "it was deleted in the target after it was copied, and only --recopy revives it";
            reasons.push(why.to_owned());
        }

        // A copy is dated earlier if the source's clock is ahead. That cannot be helped.
        let second = |version| time_of(version).map(|time| time.as_second());
        let late = pairs.iter().filter(|(version, copy)| {
            copy.is_some_and(|copy| !copy.is_foreign() && second(&copy.entry) > second(version))
        });
        self.late_copies.set(self.late_copies.get() + late.count() as u64);

        for (version, copy) in pairs.into_iter().filter(|(version, _)| !version.is_delete_marker) {
            let found = self.update_version(version, copy).await?;
            reasons.extend(found.into_iter().map(|reason| match source.len() {
                1 => reason,
                _ => format!("version {}: {reason}", id_of(version)),
            }));
        }
        Ok(absent == 0)
    }

    /// Counts a key with versions that only the target has. Returns why `--delete` has left them.
    fn record_surplus(&self, surplus: &[&TargetVersion], all: &[TargetVersion]) -> Option<String> {
        if surplus.is_empty() {
            return None;
        }
        self.report.totals.borrow_mut().only_in_target += 1;

        let is_foreign = surplus.iter().any(|stored| stored.is_foreign());
        if is_foreign {
            self.has_foreign_objects.set(true);
        }
        let is_locked =
            |stored: &&TargetVersion| VersionLock::of_headers(&stored.headers).is_locked();
        let why = match () {
            () if is_foreign => ", because another client has written to the object",
            () if surplus.iter().any(|stored| is_clients_marker(stored, all)) => {
                ", because a delete marker may be from another client"
            }
            () if surplus.iter().any(is_locked) => ", because of an object lock",
            () => "",
        };
        let versions = count(surplus.len() as u64, "version");
        self.may_delete.get().then(|| format!("{versions} only in the target and not deleted{why}"))
    }

    /// Reads the headers of the target's versions, which say where these are from.
    pub(super) async fn with_headers(
        &self,
        versions: Vec<VersionEntry>,
    ) -> anyhow::Result<Vec<TargetVersion>> {
        let mut stored = Vec::with_capacity(versions.len());
        for entry in versions {
            let mut headers = HeaderMap::new();
            if !entry.is_delete_marker {
                let head = self.target.client.head_version(self.target.name, &entry).await;
                headers = head.context("read the target")?.headers;
            }

            let name = entry.key.get(self.to.key.len()..).unwrap_or_default();
            let key = self.locations(name).0.key;
            stored.push(TargetVersion::new(entry, headers, self.origin, &key));
        }
        Ok(stored)
    }

    /// Returns the versions that the target has of one key now.
    pub(super) async fn versions_of(&self, to: &S3Address) -> anyhow::Result<Vec<VersionEntry>> {
        let mut listed =
            listing::versions(self.target.client, to.location(), self.lists_versions.1);
        let (mut versions, mut others) = (Vec::new(), 0);

        while let Some(version) = listed.try_next().await? {
            if version.key == to.key {
                versions.push(version);
            } else if !versions.is_empty() || others == KEY_SEARCH_MAX {
                break;
            } else {
                others += 1;
            }
        }
        versions.reverse();
        Ok(versions)
    }

    /// Returns the versions of the source that the steps of a plan copy, except those that a client
    /// has deleted in the target.
    fn missing<'v>(&self, source: &'v [VersionEntry], steps: &[Step]) -> Vec<&'v VersionEntry> {
        let copied = steps.iter().filter_map(|step| match step {
            Step::Copy(at, _) | Step::CopyMarker(at) => Some(&source[*at]),
            Step::Raise(..) | Step::RaiseMarker(_) => None,
        });
        copied.filter(|version| !self.record.was_copied(version)).collect()
    }
}

/// Lists a location in the order of keys, whatever order its server has.
fn in_order<'a>(client: &'a S3Client, place: &'a S3Address, lists_versions: bool) -> Histories<'a> {
    let versions = listing::versions(client, place.location(), lists_versions);
    listing::histories(sorted(versions, |version| &version.key), place.location())
}

/// Returns whether a Ferrozone has rejected a copy for lack of space, or a run has stopped for that
/// reason. The rejection has no S3 error code of its own.
pub(crate) fn is_target_full(error: &anyhow::Error) -> bool {
    let response = error.downcast_ref().and_then(Error::s3);
    response.is_some_and(|it| it.reason == DISKS_FULL_REASON)
        || error
            .downcast_ref()
            .is_some_and(|it: &io::Error| it.kind() == io::ErrorKind::StorageFull)
}

/// Returns whether a failed copy may have changed the target, or failed because the target changed.
fn may_have_changed(error: &anyhow::Error) -> bool {
    error.chain().any(|cause| match cause.downcast_ref() {
        Some(Error::Transport(_) | Error::Timeout(_)) => true,
        Some(Error::S3(error)) => matches!(error.status.as_u16(), 409 | 412 | 500 | 503),
        _ => false,
    })
}

#[cfg(test)]
mod tests {
    use s3_client::S3Error;

    use super::*;

    #[test]
    fn a_full_target_is_recognized_by_the_reason_and_not_by_the_message() {
        let is_full = |message: &str, reason: &str| {
            let response = Error::S3(Box::new(S3Error {
                status: http::StatusCode::SERVICE_UNAVAILABLE,
                code: "ServiceUnavailable".to_owned(),
                message: message.to_owned(),
                reason: reason.to_owned(),
                ..S3Error::default()
            }));
            is_target_full(&anyhow::Error::new(response).context("copy"))
        };
        assert!(is_full("No space is left.", DISKS_FULL_REASON));
        assert!(!is_full("Too many disks are full.", ""));
    }
}
