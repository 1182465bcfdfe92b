//! Applies S3 lifecycle rules: expires objects, aborts old uploads and changes storage classes.
//!
//! ```text
//!   choose a bucket -> read a page (`state::objects::lifecycle`)
//!     -> DeleteKeys, AbortUpload, MoveVersions -> pause -> the next page
//! ```
//!
//! Rules become due only at midnight, so a bucket is scanned after each midnight, and after each
//! change of its configuration. The position is stored every ten seconds, so that the next leader
//! can resume there. Repeating a step is harmless. The worker is paused while a restore of OM
//! awaits an operator's confirmation.
//!
//! # Safety
//!
//! A client may overwrite or retag an object between the scan and the deletion. So the worker uses
//! the same commands as clients, with preconditions for everything that it evaluated: the bucket's
//! configuration, the version with its tags and lock, and the number of newer versions that a rule
//! keeps. If any has changed, the object version is left for the next scan.
//!
//! Ages are evaluated against a clock that ignores forward jumps of the system clock (see
//! `lock_clock`), so such a jump expires nothing early.
//!
//! # Throttling
//!
//! A rule can expire millions of objects on one day, and its commands share the Raft log with
//! clients. So the worker proposes them in batches (*rounds*), and pauses after each for three
//! times as long as the round took. While clients are writing, rounds are small and the factor is
//! up to eight, unless datanodes are nearly full and need the space.
//!
//! The worker must also expire objects at least as fast as clients create them. So a pause ends
//! early once clients have committed 64 commands, and the next round handles two object versions
//! for each of those commands, up to a limit.
//!
//! The rules themselves are in [`wire::object::lifecycle`].

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures_util::future::join_all;
use platform::database::scan::StepDeadline;
use platform::task;
use platform::worker::{Progress, Spec, Worker};
use rpc::service::CallError;
use store::{ReadView, StoreError};
use wire::clock::{self, UnixMs};
use wire::cluster::upgrade::FeatureLevel;
use wire::cluster::worker::LIFECYCLE_WORKER;
use wire::ids::BucketId;
use wire::names::{BucketName, S3_VOLUME};
use wire::object::lifecycle::Lifecycle;
use wire::om::operator::{
    LifecycleCounts, LifecycleExample, LifecyclePreview, LifecycleStatus, PreviewLifecycle,
    RulePreview,
};
use wire::om::{
    AbortUpload, AccessCheck, Authority, BucketInfo, BucketRef, ChangeSource, DeleteKeys,
    DeletedVersion, KeysDeleted, LIFECYCLE, Rejection, WriteContext,
};
use wire::status::{Failure, Status};

use super::reclaim::propose;
use super::{check_clock, spec};
use crate::config::OmConfig;
use crate::error::failure_of;
use crate::leader_memory::LeaderMemory;
use crate::server::Om;
use crate::state::buckets::schema::{BUCKET, bucket_of_row_key, bucket_row_key};
use crate::state::buckets::{bucket, bucket_config, usage};
use crate::state::cluster::schema::{META, META_LIFECYCLE, META_LIFECYCLE_PAUSED};
use crate::state::cluster::session::OpenSession;
use crate::state::objects::lifecycle::{
    LifecycleAction, LifecyclePage, LifecycleSearch, LifecycleTarget, MoveVersions, NoteLifecycle,
    VersionMove, key_at,
};
use crate::state::objects::schema::{LifecycleRow, SearchPlace};
use crate::state::{RowsExt, StateError, end_of};

/// Maximum number of rows in a page. Reading them from memory takes some ten milliseconds.
const ROWS_MAX: usize = 20_000;
/// Maximum number of removals and transitions in one iteration.
const ACTIONS_MAX: usize = 1024;
/// Milliseconds between iterations while no bucket waits. A shorter day shortens it.
const PAGE_INTERVAL_MS: u64 = 1000;
/// How often the worker checks for buckets that are due. A shorter day shortens it.
const SCAN_INTERVAL_MS: u64 = 60_000;
/// How often the progress is stored.
const SAVE_INTERVAL_MS: u64 = 10_000;
/// The pause after a command, as a multiple of its duration.
const IDLE_PAUSE_FACTOR: u32 = 3;
/// The same while there are other writes.
const BUSY_PAUSE_FACTOR: u32 = 8;
/// Minimum number of versions per round while clients are writing. It is small, because their
/// commands wait behind the round.
const BUSY_ROUND: usize = 16;
/// A pause ends when others have logged this many commands since the round began.
const ROUND_WRITES_MAX: usize = 64;
/// Maximum number of commands that a round proposes concurrently.
const ROUND_COMMANDS_MAX: usize = 16;
/// The longest pause. A command can take long because a disk or a peer hangs.
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// Maximum number of examples for each rule in a preview.
const EXAMPLES_MAX: usize = 3;

fn steady_ms() -> u64 {
    clock::steady_ns() / 1_000_000
}

/// Returns the buckets of S3 with rules, in the order of their names. Blocked ones are left out.
/// Links are followed, so a bucket may be there twice.
fn buckets_with_rules(view: &ReadView) -> Result<Vec<BucketInfo>, StoreError> {
    let first = bucket_row_key(S3_VOLUME, "");
    let mut names = Vec::new();
    view.scan_readable(BUCKET, &first, Some(&end_of(&first)), &mut |row_key, _| {
        names.extend(bucket_of_row_key(row_key).map(|(_, name)| name));
        Ok(ControlFlow::Continue(()))
    })?;
    with_rules(view, names)
}

/// Returns those of the named buckets that have rules and are not blocked.
fn with_rules(view: &ReadView, names: Vec<BucketName>) -> Result<Vec<BucketInfo>, StoreError> {
    let current = view.current()?;
    let mut buckets_with_rules = Vec::new();
    for name in names {
        match bucket::resolve(view, bucket::s3_volume(), name.clone()) {
            Ok((_, row)) if row.settings.is_active(&LIFECYCLE) => {
                buckets_with_rules.push(row.info(name, current))
            }
            Ok(_) | Err(StateError::Reject(_) | StateError::Fault(StoreError::Corrupt { .. })) => {}
            Err(StateError::Fault(error)) => return Err(error),
        }
    }
    Ok(buckets_with_rules)
}

/// Returns the buckets that are due, in scan order, and the position at which to resume in the
/// first. `stored` is the progress that was last saved.
fn waiting(
    om: &Om,
    memory: &LeaderMemory,
    buckets_with_rules: Vec<BucketInfo>,
    stored: Option<LifecycleRow>,
) -> (Vec<BucketInfo>, SearchPlace) {
    let mut memory = memory.lifecycle.lock();
    let progress = memory.progress.take().or(stored).unwrap_or_default();
    let now_ms = om.lock_clock().now_ms();
    let mut waiting = buckets_with_rules;

    let ids: BTreeSet<BucketId> = waiting.iter().map(|bucket| bucket.id).collect();
    memory.finished.retain(|id, _| ids.contains(id));
    waiting.retain(|bucket| memory.is_due(bucket, now_ms, om.config().lifecycle_day));
    memory.waiting_since_ms.get_or_insert_with(steady_ms);
    if waiting.is_empty() {
        memory.waiting_since_ms = None;
        memory.next_scan_ms =
            steady_ms() + SCAN_INTERVAL_MS.min(om.config().lifecycle_day.ms() / 10);
    }

    // Continue after the last bucket that was scanned, and wrap around.
    let is_finished = progress.place.is_none();
    let is_done = |bucket: &BucketInfo| match &progress.bucket {
        Some(last) if is_finished => bucket.name <= *last,
        Some(last) => bucket.name < *last,
        None => false,
    };
    let done = waiting.partition_point(is_done);
    waiting.rotate_left(done);

    let id = waiting.first().map(|bucket| bucket.id);
    let place = progress.place.clone().filter(|(of, _)| Some(*of) == id).map(|(_, place)| place);
    memory.progress = Some(progress);
    (waiting, place.unwrap_or_default())
}

pub(super) fn is_paused(om: &Om) -> Result<bool, Failure> {
    let row = om.applied_view()?.row::<u64>(META, META_LIFECYCLE_PAUSED);
    row.map(|row| row.is_some()).map_err(|error| om.fault(&error))
}

fn read_died() -> Failure {
    Failure::new(Status::Internal, "a read has died")
}

/// Scans the buckets that are due, a bounded amount in each iteration.
pub(super) struct LifecycleWorker;

impl Worker for LifecycleWorker {
    type Owner = Om;

    fn spec(&self, om: &Om) -> Spec {
        let interval_ms = PAGE_INTERVAL_MS.min(om.config().lifecycle_day.ms() / 10);
        spec(LIFECYCLE_WORKER, "versions", interval_ms)
    }

    async fn run_once(&mut self, om: &Arc<Om>) -> Result<Progress, Failure> {
        check_clock(om)?;
        let memory = &*om.leading()?;

        if steady_ms() < memory.lifecycle.lock().next_scan_ms {
            return Ok(Progress::done(0));
        }
        // A secondary group learns of a pause or a recovery from group 0.
        om.check(memory, AccessCheck::default(), false).await.map_err(failure_of)?;
        if is_paused(om)? || super::is_restore_unconfirmed(om) {
            return Ok(Progress::done(0));
        }

        // Continue a bucket that is in progress without listing all the others.
        let view = om.applied_view()?;
        let progress = memory.lifecycle.lock().progress.clone();
        if let Some(LifecycleRow { bucket: Some(name), place: Some((id, place)), .. }) = progress
            && let Some(bucket) = with_rules(&view, vec![name]).map_err(|it| om.fault(&it))?.pop()
            && bucket.id == id
        {
            drop(view);
            let page = process_page(om, memory, &bucket, place).await?;
            return Ok(Progress { has_more: true, ..Progress::done(page.done) });
        }

        let load = move || {
            Ok::<_, StoreError>((buckets_with_rules(&view)?, view.row(META, META_LIFECYCLE)?))
        };
        let loaded = task::spawn_blocking(load).await.map_err(|_| read_died())?;
        let (buckets_with_rules, stored) = loaded.map_err(|error| om.fault(&error))?;
        let (waiting, mut place) = waiting(om, memory, buckets_with_rules, stored);

        let (mut rows, mut removed, mut has_more) = (0, 0, false);
        for bucket in waiting {
            let page = process_page(om, memory, &bucket, std::mem::take(&mut place)).await?;
            (rows, removed) = (rows + page.rows, removed + page.done);
            has_more = page.has_more || rows >= ROWS_MAX || removed >= ACTIONS_MAX as u64;
            if has_more {
                break;
            }
        }
        Ok(Progress { has_more, ..Progress::done(removed) })
    }

    fn is_paused_by(&self, om: &Om) -> bool {
        // If the row cannot be read, the iteration fails and reports that.
        om.group()
            .view()
            .is_ok_and(|view| matches!(view.row::<u64>(META, META_LIFECYCLE_PAUSED), Ok(Some(_))))
            || super::is_restore_unconfirmed(om)
    }
}

struct PageOutcome {
    rows: usize,
    /// Number of removals and transitions.
    done: u64,
    /// Whether the bucket has further pages.
    has_more: bool,
}

/// Runs the actions that are due in the next page of a bucket.
async fn process_page(
    om: &Om,
    memory: &LeaderMemory,
    info: &BucketInfo,
    place: SearchPlace,
) -> Result<PageOutcome, Failure> {
    let (day, until_ms) = (om.config().lifecycle_day, om.lock_clock().now_ms());
    {
        let mut memory = memory.lifecycle.lock();
        if memory.begun.is_none_or(|(id, _)| id != info.id) {
            // Rows that a former leader has scanned are scanned again later, because the rules
            // may have changed since.
            let version = if place == SearchPlace::default() { info.config_version } else { 0 };
            memory.begun = Some((info.id, (version, day.later(until_ms, 0))));
            memory.read = (0, steady_ms());
        }
    }

    let (from, has_lock) = (place.clone(), info.settings.lock.is_some());
    let (bucket, single_replica_classes) = (info.id, om.config().single_replica_classes.clone());
    let read = om.scan(move |view, deadline| {
        let document = bucket_config::get(view, bucket, &LIFECYCLE)?;
        let Some(mut rules) = document.and_then(|document| Lifecycle::decode(&document)) else {
            return Ok(None);
        };
        if has_lock {
            rules.keep_keys();
        }
        let (now_ms, rows_max, found_max) = (until_ms, ROWS_MAX, ACTIONS_MAX);
        let search = LifecycleSearch {
            bucket,
            single_replica_classes: &single_replica_classes,
            rules: &rules,
            day,
            now_ms,
            until_ms,
            rows_max,
            found_max,
            deadline,
        };
        search.page(view, place).map(Some)
    });

    let page = match read.await? {
        // The other buckets must not wait for this one.
        Err(error @ StoreError::Corrupt { .. }) => {
            drop(om.fault(&error));
            None
        }
        page => page.map_err(|error| om.fault(&error))?,
    };
    let LifecyclePage { found, rows, damaged, next } = page.unwrap_or_else(|| {
        tracing::error!(
            bucket = %info.name,
            "the lifecycle rules of a bucket cannot be read, so nothing is removed"
        );
        LifecyclePage::default()
    });
    for (table, row_key) in damaged {
        om.count_damaged(memory, table, &[row_key]);
    }

    let is_upgraded = om.group().status().level >= FeatureLevel::V0_6;
    if !is_upgraded && found.iter().any(|action| !action.below_markers.is_empty()) {
        return Err(Failure::new(Status::Retry, "the store has not been upgraded yet"));
    }

    let done = run_actions(om, memory, info, found).await?;
    memory.lifecycle.lock().read.0 += rows as u64;
    // If an operator paused the worker during this page, repeat the page later.
    let next = if is_paused(om)? { Some(from) } else { next };
    let has_more = next.is_some();
    advance(om, memory, info, next, &done).await?;
    Ok(PageOutcome { rows, done: done.total(), has_more })
}

/// Updates the progress in memory, and periodically saves it.
async fn advance(
    om: &Om,
    memory: &LeaderMemory,
    info: &BucketInfo,
    next: Option<SearchPlace>,
    done: &LifecycleCounts,
) -> Result<(), Failure> {
    let progress = {
        let mut memory = memory.lifecycle.lock();
        let mut progress = memory.progress.take().unwrap_or_default();
        let is_finished = next.is_none();
        progress.bucket = Some(info.name.clone());
        progress.place = next.map(|place| (info.id, place));
        progress.removed.add(done);
        memory.progress = Some(progress.clone());
        if is_finished && let Some((id, finished)) = memory.begun.take() {
            memory.finished.insert(id, finished);
        }

        memory.is_changed |= done.total() > 0;
        // A short scan that does nothing is not worth a command.
        let should_save = if is_finished {
            memory.is_changed
        } else {
            steady_ms() >= memory.saved_ms + SAVE_INTERVAL_MS
        };
        if !should_save {
            return Ok(());
        }

        memory.saved_ms = steady_ms();
        // A saved position inside a bucket must be overwritten when the bucket is finished.
        memory.is_changed = !is_finished;
        progress
    };
    propose(om, NoteLifecycle { progress }).await?;
    Ok(())
}

/// Removes or moves what was found in a bucket. Returns how much that was.
async fn run_actions(
    om: &Om,
    memory: &LeaderMemory,
    info: &BucketInfo,
    found: Vec<LifecycleAction>,
) -> Result<LifecycleCounts, Failure> {
    let mut counts = LifecycleCounts::default();
    let (moves, removals): (Vec<LifecycleAction>, Vec<LifecycleAction>) =
        found.into_iter().partition(|found| found.class.is_some());
    let (uploads, versions): (Vec<LifecycleAction>, Vec<LifecycleAction>) =
        removals.into_iter().partition(|found| matches!(found.target, LifecycleTarget::Upload(_)));

    let is_versioned = info.settings.versioning.is_some();
    let is_freeing = |found: &LifecycleAction| {
        found.class.is_none()
            && !(is_versioned && matches!(found.target, LifecycleTarget::Current(_)))
    };
    let step = info.settings.keys_per_command();
    let mut left = [(versions.as_slice(), step), (uploads.as_slice(), 1), (moves.as_slice(), step)];

    let mut round_size = BUSY_ROUND;
    'rounds: while let Some((actions, step_max)) = left.iter_mut().find(|it| !it.0.is_empty()) {
        if is_paused(om)? {
            break;
        }
        let size = round_size.min(*step_max * ROUND_COMMANDS_MAX).min(actions.len());
        let steps: Vec<_> =
            actions.split_off(..size).unwrap_or_default().chunks(*step_max).collect();

        let (begun_ns, index) = (clock::steady_ns(), om.group().status().applied_index);
        begin_round(om, memory).await.map_err(failure_of)?;
        let outcomes = join_all(steps.iter().map(|step| take_step(om, memory, info, step))).await;
        for (step, outcome) in steps.iter().zip(outcomes) {
            match outcome {
                Ok(done) => count(&mut counts, done),
                // The bucket has changed. The next scan evaluates its current rules.
                Err(CallError::Rejected(Rejection::StaleBucket(_) | Rejection::NoSuchBucket)) => {
                    break 'rounds;
                }
                Err(CallError::Rejected(Rejection::DamagedRow)) if step.len() > 1 => {
                    // One of them needs a damaged row. Retry them one by one.
                    for found in *step {
                        begin_round(om, memory).await.map_err(failure_of)?;
                        match take_step(om, memory, info, std::slice::from_ref(found)).await {
                            Ok(done) => count(&mut counts, done),
                            Err(CallError::Rejected(_)) => {}
                            Err(error) => return Err(failure_of(error)),
                        }
                    }
                }
                Err(CallError::Rejected(Rejection::DamagedRow | Rejection::NoSuchUpload)) => {}
                // A full disk must not block the later actions that free space.
                Err(CallError::Failed(failure))
                    if failure.status == Status::DiskFull && !step.iter().any(is_freeing) => {}
                Err(error) => return Err(failure_of(error)),
            }
        }

        let own_end = index + steps.len() as u64;
        let others = pause(om, memory, clock::steady_ns() - begun_ns, own_end).await;
        let is_unthrottled = others == 0 || memory.is_space_short();
        round_size = (2 * others).max(if is_unthrottled { *step_max } else { BUSY_ROUND });
    }

    om.metrics().count_lifecycle(&counts);
    if counts.total() > 0 {
        tracing::info!(
            bucket = %info.name,
            ?counts,
            "lifecycle rules expired or transitioned objects"
        );
    }
    Ok(counts)
}

/// Pauses in proportion to a round's duration, so that clients get most of the log's capacity.
/// Returns how many other commands were applied since the round began. Without those, the applied
/// index would be `own_end`.
async fn pause(om: &Om, memory: &LeaderMemory, took_ns: u64, own_end: u64) -> usize {
    let others = || om.group().status().applied_index.saturating_sub(own_end) as usize;
    for count in 0..BUSY_PAUSE_FACTOR {
        let is_unthrottled = others() == 0 || memory.is_space_short();
        if others() >= ROUND_WRITES_MAX || (is_unthrottled && count >= IDLE_PAUSE_FACTOR) {
            break;
        }
        tokio::time::sleep(Duration::from_nanos(took_ns).min(PAUSE_MAX / BUSY_PAUSE_FACTOR)).await;
    }
    others()
}

fn count<'f>(counts: &mut LifecycleCounts, found: impl IntoIterator<Item = &'f LifecycleAction>) {
    for LifecycleAction { target, size, class, .. } in found {
        match target {
            _ if class.is_some() => {
                counts.moved += 1;
                counts.moved_bytes += size;
            }
            LifecycleTarget::Current(_) | LifecycleTarget::Last(..) => {
                counts.objects += 1;
                counts.object_bytes += size;
            }
            LifecycleTarget::Noncurrent(..) => {
                counts.noncurrent += 1;
                counts.noncurrent_bytes += size;
            }
            LifecycleTarget::LoneMarker(_) => counts.lone_markers += 1,
            LifecycleTarget::Upload(_) => counts.uploads += 1,
        }
    }
}

/// Removes or moves versions with one command, or aborts one upload. Returns the actions that took
/// effect.
async fn take_step<'f>(
    om: &Om,
    memory: &LeaderMemory,
    info: &BucketInfo,
    step: &'f [LifecycleAction],
) -> Result<Vec<&'f LifecycleAction>, CallError> {
    let changed_by = info.settings.has_journal().then(|| Box::new(ChangeSource::Lifecycle));
    let bucket = BucketRef { changed_by, ..info.reference(Authority::default()) };
    let moves: Vec<VersionMove> = step.iter().filter_map(LifecycleAction::to_move).collect();
    if !moves.is_empty() {
        let moved = om.propose(MoveVersions { bucket, moves }).await?;
        return Ok(step
            .iter()
            .zip(moved)
            .filter(|(_, is_moved)| *is_moved)
            .map(|(found, _)| found)
            .collect());
    }

    let context = next_context(memory)?;
    if let [LifecycleAction { key, target: LifecycleTarget::Upload(upload), .. }] = step {
        let abort = AbortUpload { context, bucket, key: key.clone(), upload: *upload };
        check_session(memory, om.propose(abort).await)?;
        return Ok(step.iter().collect());
    }

    let version = |found: &LifecycleAction| match found.target {
        LifecycleTarget::Noncurrent(name, ..)
        | LifecycleTarget::Last(name, _)
        | LifecycleTarget::LoneMarker(name) => {
            Some(DeletedVersion { name, bypasses_governance: false, judged_ms: None })
        }
        LifecycleTarget::Current(_) | LifecycleTarget::Upload(_) => None,
    };
    let keys = step.iter().map(|found| (found.key.clone(), found.condition())).collect();
    let mut versions: Vec<_> = step.iter().map(version).collect();
    if versions.iter().all(Option::is_none) {
        versions.clear();
    }

    let deletion = DeleteKeys { context, bucket, keys, versions, modified_ms: None };
    let KeysDeleted { outcomes, .. } =
        check_session(memory, om.call_internal(memory, deletion).await)?;
    // A version that has changed or is locked is evaluated again by the next scan.
    Ok(step
        .iter()
        .zip(outcomes)
        .filter(|(_, outcome)| outcome.is_ok())
        .map(|(found, _)| found)
        .collect())
}

/// Passes a result on, and forgets the worker's session if it has ended.
fn check_session<T>(memory: &LeaderMemory, result: Result<T, CallError>) -> Result<T, CallError> {
    if matches!(result, Err(CallError::Rejected(Rejection::SessionEnded))) {
        memory.lifecycle.lock().session = None;
        return Err(session_ended().into());
    }
    result
}

/// Prepares for commands that are proposed together. Opens a session for the first ones.
async fn begin_round(om: &Om, memory: &LeaderMemory) -> Result<(), CallError> {
    let known = memory.lifecycle.lock().session;
    let (session, sequence) = match known {
        Some(known) => known,
        None => (om.propose(OpenSession { nonce: wire::random::array(), gateway: None }).await?, 1),
    };
    memory.touch(session);
    let mut memory = memory.lifecycle.lock();
    (memory.session, memory.round_sequence) = (Some((session, sequence)), sequence);
    Ok(())
}

/// Returns the context of the worker's next command.
fn next_context(memory: &LeaderMemory) -> Result<WriteContext, Failure> {
    let mut memory = memory.lifecycle.lock();
    let (session, sequence) = memory.session.ok_or_else(session_ended)?;
    memory.session = Some((session, sequence + 1));
    Ok(WriteContext { session, sequence, acknowledged: memory.round_sequence })
}

fn session_ended() -> Failure {
    Failure::new(Status::Retry, "the lifecycle worker opens a new session")
}

/// Handles `GetLifecycle`, except for the fields that come from the worker's status.
pub(crate) fn status(
    om: &Om,
    memory: &LeaderMemory,
    view: &ReadView,
) -> Result<LifecycleStatus, StoreError> {
    let now_ms = om.lock_clock().now_ms();
    let buckets_with_rules = buckets_with_rules(view)?;
    let memory = memory.lifecycle.lock();
    let progress = memory.progress(view)?;

    let (mut waiting, mut versions) = (0, 0);
    for bucket in buckets_with_rules
        .iter()
        .filter(|bucket| memory.is_due(bucket, now_ms, om.config().lifecycle_day))
    {
        let usage = usage::read(view, &usage::bucket_usage_key(bucket.id))?;
        waiting += 1;
        versions += (usage.objects() + usage.versions.markers).max(0) as u64;
    }

    let (read, since_ms) = memory.read;
    let is_under_way = progress.place.is_some();
    let versions_left = versions.saturating_sub(if is_under_way { read } else { 0 });
    let elapsed_ms = steady_ms().saturating_sub(since_ms);
    let again = buckets_with_rules.iter().filter_map(|bucket| memory.finished.get(&bucket.id));

    Ok(LifecycleStatus {
        removed: progress.removed,
        buckets: buckets_with_rules.len() as u64,
        waiting,
        bucket: progress.bucket.filter(|_| is_under_way),
        key: progress.place.and_then(|(_, place)| key_at(&place)),
        versions_left,
        left_ms: (is_under_way && read > 0)
            .then(|| versions_left.saturating_mul(elapsed_ms) / read),
        next_ms: again.map(|(_, again_ms)| *again_ms).min().filter(|_| waiting == 0),
        day_ms: om.config().lifecycle_day.ms(),
        is_paused: view.row::<u64>(META, META_LIFECYCLE_PAUSED)?.is_some(),
        error: None,
        is_clock_held: om.lock_clock().is_held(),
    })
}

/// Handles `PreviewLifecycle`.
pub(crate) fn preview(
    view: &ReadView,
    request: PreviewLifecycle,
    config: &OmConfig,
    now_ms: UnixMs,
    deadline: StepDeadline,
) -> Result<LifecyclePreview, StateError> {
    let day = config.lifecycle_day;
    let (found, row) = bucket::resolve(view, bucket::s3_volume(), request.bucket)?;
    let invalid = |message: &str| StateError::from(Rejection::Invalid(message.to_owned()));
    let rules = match request.rules {
        Some(rules) => rules,
        None => match bucket_config::get(view, row.id, &LIFECYCLE)? {
            Some(document) => Lifecycle::decode(&document)
                .ok_or_else(|| invalid("a newer version of the server wrote the rules"))?,
            None => return Err(invalid("the bucket has no lifecycle rules")),
        },
    };

    let place = match request.from {
        None => SearchPlace::default(),
        Some(from) => STANDARD
            .decode(from)
            .ok()
            .and_then(|bytes| wire::message_pack::decode(&bytes).ok())
            .ok_or_else(|| invalid("the continuation marker is invalid"))?,
    };
    let search = LifecycleSearch {
        bucket: found.id,
        single_replica_classes: &config.single_replica_classes,
        rules: &rules,
        day,
        now_ms,
        until_ms: day.later(now_ms, 30),
        rows_max: ROWS_MAX,
        found_max: ROWS_MAX,
        deadline,
    };
    let page = search.page(view, place)?;

    let mut previews: Vec<RulePreview> = rules
        .rules
        .iter()
        .map(|rule| RulePreview { id: rule.id.clone(), ..RulePreview::default() })
        .collect();
    for found in &page.found {
        let preview = &mut previews[found.due.rule];
        let is_now = found.due.at_ms <= now_ms;
        count(&mut preview.in_30_days, [found]);
        if is_now {
            count(&mut preview.now, [found]);
        }

        let is_full = preview.examples.len() >= EXAMPLES_MAX;
        if is_full && (!is_now || preview.examples.iter().all(|example| example.due_ms <= now_ms)) {
            continue;
        }

        let kind = match found.target {
            LifecycleTarget::Current(_) | LifecycleTarget::Last(..) => "object",
            LifecycleTarget::Noncurrent(..) => "noncurrent version",
            LifecycleTarget::LoneMarker(_) => "delete marker",
            LifecycleTarget::Upload(_) => "upload",
        };
        let example = LifecycleExample {
            key: found.key.as_str().to_owned(),
            kind: kind.to_owned(),
            due_ms: found.due.at_ms,
            class: found.class.map(|class| class.name().to_owned()),
        };

        let at = preview.examples.partition_point(|other| other.due_ms <= now_ms || !is_now);
        preview.examples.insert(at, example);
        preview.examples.truncate(EXAMPLES_MAX);
    }

    Ok(LifecyclePreview {
        rules: previews,
        is_versioned: found.versioning.is_some_and(|versioning| versioning.is_enabled),
        looked_at: page.rows as u64,
        next: page.next.map(|place| STANDARD.encode(wire::message_pack::encode(&place))),
    })
}
