//! Keeps an automatic backup current: a snapshot of a Raft group's rows, plus the log entries
//! committed since.
//!
//! Once per second, the task in this module fetches the newly applied entries from the group's
//! leader, which may be on another node. Despite its name, it is not a Raft follower. It fetches a
//! new snapshot when the entries outgrow both a log segment and a tenth of the snapshot, when the
//! leader cannot supply the next entries, or when its periodic scrub finds corruption. Snapshots
//! and scrubs advance in small steps, so that entries keep flowing in the meantime.
//!
//! Invariants:
//! * Entries are fetched only from a leader that has itself applied the backup's last entry.
//!   Otherwise metadata that was rolled back would overwrite the last good backup.
//! * If its disk is nearly full, the backup is deleted, but only after the leader has confirmed
//!   that it has everything that the backup holds. The backup of a sole voter is the only other
//!   copy of its state, so it is kept, and continues whenever there is space.
//!
//! See `files` for the layout, and `placement` for which disks keep a backup.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use platform::bulkhead::run_detached;
use platform::disk::{BlockFile, DiskIo};
use store::{Marker, SCRUB_DONE, is_full, remove_if_present, with_causes};
use tokio::time::{Instant, timeout};
use uuid::Uuid;
use wire::clock::{self, UnixMs};
use wire::cluster::group::ProtectionState;
use wire::cluster::recovery::{BackupStatus, GroupReply, GroupRequest, LogPosition};
use wire::status::{Failure, Status};

use super::files::{BackupDir, SNAPSHOT_NEW, SnapshotInfo};
use super::{SnapshotReader, read_preface};
use crate::error::RestoreError;
use crate::protocol::fencing::random_id;

/// Time between two requests for entries. With its sync, an entry is durable within two seconds.
pub const BACKUP_INTERVAL: Duration = Duration::from_secs(1);
/// A backup counts as current if it had all entries at most this long ago.
const CURRENT_FOR: Duration = Duration::from_secs(5);
/// The timeout for one blocking step.
const DISK_TIMEOUT: Duration = Duration::from_secs(60);
/// The minimum and maximum backoff after a failed snapshot. Each attempt may read the whole state.
const RETRY_INTERVALS: [Duration; 2] = [Duration::from_secs(2), Duration::from_secs(600)];
/// Bytes after which a snapshot that is being written is synced. With more unwritten bytes, a sync
/// of a block or of the log could have to wait for them.
const SYNC_BYTES: u64 = 2 << 20;
/// The maximum number of bytes per second that a scrub reads.
const SCRUB_BYTES_PER_STEP: u64 = 8 << 20;

/// The calls that nodes make to a group's leader, to check watermarks and to update backups.
pub trait GroupService: Send + Sync {
    /// Handles one request. Fails if this replica cannot serve it now, for example because it has
    /// stopped.
    fn serve(&self, request: GroupRequest) -> BoxFuture<'_, Result<GroupReply, Failure>>;
}

/// The settings of an automatic backup.
#[derive(Debug, Clone)]
pub struct BackupConfig {
    /// The name of its disk, which no other backup of the group has.
    pub name: String,
    /// The directory that holds the backup's files.
    pub disk: Arc<dyn DiskIo>,
    /// The cluster that the backup must belong to.
    pub cluster_id: Uuid,
    /// The segment size of the group's log. The snapshot is not renewed for fewer bytes of entries.
    pub segment_bytes: u64,
    /// Bytes of free space below which the group rejects commands.
    pub free_min_bytes: u64,
    /// The time from one scrub to the next.
    pub scrub_interval: Duration,
}

/// What the caller should do after a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BackupStep {
    /// Wait for [`BACKUP_INTERVAL`].
    Rest,
    /// Take the next step immediately.
    More,
    /// The backup is from before a recovery. The caller must move its directory out of the way.
    Superseded,
}

enum BackupJob {
    Fetching {
        transfer: u64,
        piece: u64,
        file: Option<(SnapshotInfo, Arc<dyn BlockFile>)>,
    },
    /// Verifies a snapshot: a newly fetched one if the info is set, otherwise the current one.
    Reading(Box<SnapshotReader>, Option<SnapshotInfo>),
    /// Reads the entries after this one.
    Scrubbing(u64),
}

/// The state that is passed to the blocking steps.
struct BackupState {
    dir: BackupDir,
    job: Option<BackupJob>,
    /// When the last scrub or read-back ended.
    scrubbed_ms: UnixMs,
}

/// An automatic backup of one group.
pub struct BackupFollower {
    config: BackupConfig,
    /// `None` before the first step, and after one that was cancelled or has hung.
    state: Option<BackupState>,
    /// Held by a blocking step, so that a second one never runs beside one that hangs.
    disk_lock: Arc<tokio::sync::Mutex<()>>,
    /// Why there is no usable backup, if there is none.
    reason: ProtectionState,
    /// When it last asked for entries, and when it was last up to date.
    asked_at: Option<Instant>,
    current_at: Option<Instant>,
    /// The earliest time for the next snapshot, and the backoff, which doubles with each failure.
    retry: Option<(Instant, Duration)>,
    is_only_copy: bool,
}

impl BackupFollower {
    /// Creates the follower of a directory, which may be empty.
    pub fn new(config: BackupConfig) -> Self {
        Self {
            config,
            state: None,
            disk_lock: Arc::default(),
            reason: ProtectionState::Copying,
            asked_at: None,
            current_at: None,
            retry: None,
            is_only_copy: false,
        }
    }

    /// Sets whether a sole voter depends on this backup, so that it is kept on a full disk.
    pub fn set_only_copy(&mut self, is_only_copy: bool) {
        self.is_only_copy = is_only_copy;
    }

    /// Returns what operators and the leader see of it.
    pub fn status(&self) -> BackupStatus {
        let dir = self.state.as_ref().map(|state| &state.dir);
        let is_whole = dir.is_some_and(BackupDir::is_whole);
        let snapshot = dir.and_then(|dir| dir.snapshot.as_ref());
        BackupStatus {
            disk: self.config.name.clone(),
            state: if is_whole { ProtectionState::On } else { self.reason },
            taken_ms: snapshot.map(|it| it.taken_ms),
            snapshot_index: snapshot.map_or(0, |it| it.file.index),
            is_current: is_whole && self.current_at.is_some_and(|at| at.elapsed() < CURRENT_FOR),
        }
    }

    /// Returns its last position and when that was written, if it is usable.
    pub fn end(&self) -> Option<(LogPosition, UnixMs)> {
        let dir = &self.state.as_ref().filter(|state| state.dir.is_whole())?.dir;
        Some((dir.end?.1.position, dir.time_ms))
    }

    /// Reads the directory, unless it has been read already.
    ///
    /// # Errors
    /// If the disk fails or hangs.
    pub async fn open(&mut self) -> Result<(), Failure> {
        if self.state.is_none() {
            self.on_disk(|_, _| Ok(())).await.map_err(|error| self.fail(&error))?;
        }
        Ok(())
    }

    /// Updates the backup: appends the leader's new log entries, then does one small step of the
    /// snapshot download or scrub that is in progress, if any.
    ///
    /// `space_bytes` is a pair: the size of the group's state, which estimates that of a new
    /// snapshot, and the bytes that must stay free on the disk in addition to the configured
    /// minimum.
    ///
    /// # Errors
    /// If the leader or the disk fails. The next step tries again.
    pub async fn step(
        &mut self,
        leader: &dyn GroupService,
        space_bytes: (u64, u64),
    ) -> Result<BackupStep, Failure> {
        self.open().await?;
        let is_busy = self.state.as_ref().is_some_and(|state| state.job.is_some());
        if !is_busy || self.asked_at.is_none_or(|at| at.elapsed() >= BACKUP_INTERVAL) {
            let followed = self.follow(leader).await;
            if followed.is_err() && self.reason == ProtectionState::NoSpace {
                self.check_space(space_bytes).await?;
            }
            match followed? {
                BackupStep::Rest => self.check_space(space_bytes).await?,
                step => return Ok(step),
            }
        }
        self.advance_job(leader).await
    }

    /// Appends the next entries. Returns [`BackupStep::Rest`] if the leader had no more.
    ///
    /// # Errors
    /// As [`Self::step`].
    pub async fn follow(&mut self, leader: &dyn GroupService) -> Result<BackupStep, Failure> {
        let Some(BackupState { dir, job, .. }) = &mut self.state else {
            return Ok(BackupStep::Rest);
        };
        // After a gap, the leader still checks the snapshot's position before it may be replaced.
        let of_snapshot = dir.snapshot.as_ref().map(|it| (it.file.run, it.cursor));
        let Some((_, after)) = dir.end.or(of_snapshot) else { return Ok(BackupStep::Rest) };
        let snapshot_index = match job {
            Some(
                BackupJob::Fetching { file: Some((new, _)), .. } | BackupJob::Reading(_, Some(new)),
            ) => new.file.index,
            _ => dir.snapshot.as_ref().map_or(0, |it| it.file.index),
        };

        let reader = self.config.name.clone();
        let asked_at = Instant::now();
        match leader.serve(GroupRequest::ReadLog { reader, after, snapshot_index }).await? {
            GroupReply::Superseded => return Ok(BackupStep::Superseded),
            GroupReply::Entries(entries) if dir.end.is_some() && !entries.is_empty() => {
                let bytes: usize = entries.iter().flat_map(|it| &it.data).map(|it| it.len()).sum();
                let appended = self.on_disk(|state, _| Ok(state.dir.append(entries)?)).await;
                appended.map_err(|error| self.fail(&error))?;
                if bytes >= 1 << 19 {
                    return Ok(BackupStep::More);
                }
            }
            GroupReply::Entries(_) => {}
            _ if dir.end.take().is_some() => *job = None,
            _ => {}
        }
        (self.asked_at, self.current_at) = (Some(asked_at), Some(asked_at));
        Ok(BackupStep::Rest)
    }

    /// Frees space if the disk is nearly full, and starts the job that is due.
    async fn check_space(&mut self, space_bytes: (u64, u64)) -> Result<(), Failure> {
        let may_begin = self.retry.is_none_or(|(at, _)| Instant::now() >= at);
        let is_only_copy = self.is_only_copy;
        let check = move |state: &mut BackupState, config: &BackupConfig| {
            let was_whole = state.dir.is_whole();
            let has_space = match is_only_copy && state.dir.snapshot.is_some() {
                true => state.make_space_for_renewal(config, space_bytes.0)?,
                false => state.clear_if_nearly_full(config, space_bytes)?,
            };

            // Entries that gave way to a snapshot must be replaced without delay.
            let may_begin = may_begin || (was_whole && !state.dir.is_whole());

            let BackupState { dir, job, scrubbed_ms } = state;
            let whole = dir.snapshot.as_ref().filter(|_| dir.is_whole());
            let is_due =
                whole.is_none_or(|it| dir.log_bytes > config.segment_bytes.max(it.bytes / 10));
            let scrub_age = Duration::from_millis(clock::now_ms().abs_diff(*scrubbed_ms));
            match whole {
                _ if job.is_some() => return Ok(true),
                _ if is_due && has_space && may_begin => {
                    *job =
                        Some(BackupJob::Fetching { transfer: random_id(), piece: 0, file: None });
                }
                Some(it) if scrub_age >= config.scrub_interval => {
                    let reader = SnapshotReader::in_dir(&*dir.disk, &it.file.name);
                    let reader = reader.inspect_err(|_| dir.end = None)?;
                    *job = Some(BackupJob::Reading(Box::new(reader), None));
                }
                _ => {}
            }
            Ok(has_space)
        };
        match self.on_disk(check).await.map_err(|error| self.fail(&error))? {
            false => self.reason = ProtectionState::NoSpace,
            true if may_begin => self.reason = ProtectionState::Copying,
            true => {}
        }
        Ok(())
    }

    async fn advance_job(&mut self, leader: &dyn GroupService) -> Result<BackupStep, Failure> {
        let Some(BackupState { dir, job: Some(job), .. }) = &self.state else {
            return Ok(BackupStep::Rest);
        };
        let mut bytes = None;
        if let BackupJob::Fetching { transfer, piece, .. } = *job {
            let (reader, is_urgent) = (self.config.name.clone(), !dir.is_whole());
            let request = GroupRequest::ReadSnapshot { reader, transfer, piece, is_urgent };
            // Entries must not wait for a slow piece. After a timeout, the next step requests it
            // again.
            match timeout(BACKUP_INTERVAL, leader.serve(request)).await {
                Err(_) => return Ok(BackupStep::More),
                Ok(Ok(GroupReply::Piece(piece))) => bytes = piece,
                Ok(Ok(_)) => unreachable!("a leader answers the question that was asked"),
                Ok(Err(failure)) => {
                    let _ = self.on_disk(|state, _| Ok(state.abandon_job()?)).await;
                    self.delay_snapshot(ProtectionState::Failed);
                    return Err(failure);
                }
            }
        }

        let advance = |state: &mut BackupState, _: &BackupConfig| {
            state.advance_job(bytes.map(serde_bytes::ByteBuf::into_vec)).inspect_err(|_| {
                let _ = state.abandon_job();
            })
        };
        let step = self.on_disk(advance).await.map_err(|error| self.fail(&error))?;
        if self.state.as_ref().is_some_and(|state| state.job.is_none()) {
            self.retry = None;
        }
        Ok(step)
    }

    /// Records that the disk has failed or is damaged, and returns that as a failure.
    fn fail(&mut self, error: &RestoreError) -> Failure {
        let has_no_space = matches!(error, RestoreError::Read(cause) if is_full(cause));
        self.delay_snapshot(if has_no_space {
            ProtectionState::NoSpace
        } else {
            ProtectionState::Failed
        });
        if has_no_space
            && !self.is_only_copy
            && let Some(state) = &mut self.state
        {
            // The next step finds the disk full, and removes the files.
            state.dir.end = None;
        }
        let dir = self.config.disk.name();
        Failure::new(Status::Internal, format!("the backup in {dir}: {}", with_causes(error)))
    }

    fn delay_snapshot(&mut self, reason: ProtectionState) {
        let [shortest, longest] = RETRY_INTERVALS;
        let rest = self.retry.map_or(shortest, |(_, rest)| longest.min(2 * rest));
        (self.reason, self.retry) = (reason, Some((Instant::now() + rest, rest)));
    }

    /// Runs a blocking step. The directory is read first if that is needed.
    async fn on_disk<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(&mut BackupState, &BackupConfig) -> Result<T, RestoreError> + Send + 'static,
    ) -> Result<T, RestoreError> {
        let guard = Arc::clone(&self.disk_lock).lock_owned().await;
        let (state, config) = (self.state.take(), self.config.clone());
        let run = move || {
            let _guard = guard;
            let mut state = state.map_or_else(|| BackupState::read(&config), Ok)?;
            Ok::<_, std::io::Error>((work(&mut state, &config), state))
        };
        let (outcome, state) = run_detached(DISK_TIMEOUT, run).await??;
        self.state = Some(state);
        outcome
    }
}

impl BackupState {
    fn read(config: &BackupConfig) -> std::io::Result<Self> {
        remove_if_present(&*config.disk, SNAPSHOT_NEW)?;
        let dir = BackupDir::read(Arc::clone(&config.disk), config.cluster_id)?;
        let noted = Marker::read(&*config.disk, SCRUB_DONE)?.unwrap_or_default().numbers[0];
        let scrubbed_ms = dir.snapshot.as_ref().map_or(0, |it| it.taken_ms).max(noted);
        Ok(Self { dir, job: None, scrubbed_ms })
    }

    /// Deletes the backup if its disk is nearly full. Returns whether a new snapshot fits.
    fn clear_if_nearly_full(
        &mut self,
        config: &BackupConfig,
        (state_bytes, kept_bytes): (u64, u64),
    ) -> std::io::Result<bool> {
        let kept_bytes = config.free_min_bytes + config.segment_bytes + kept_bytes;
        let surplus_bytes = self.dir.disk.space()?.available.checked_sub(kept_bytes);
        if surplus_bytes.is_none() && (self.job.take().is_some() || self.dir.snapshot.is_some()) {
            tracing::warn!(
                dir = self.dir.disk.name(),
                "low on space: deleted the automatic backup until space is available again"
            );
            self.dir.clear()?;
        }
        // Require one extra segment, so that the new snapshot is not deleted immediately.
        Ok(surplus_bytes.is_some_and(|bytes| bytes >= state_bytes + config.segment_bytes))
    }

    /// Returns whether a new snapshot fits beside the current one, which is always kept.
    fn make_space_for_renewal(
        &mut self,
        config: &BackupConfig,
        state_bytes: u64,
    ) -> std::io::Result<bool> {
        let available = self.dir.disk.space()?.available;
        let is_renewing =
            matches!(self.job, Some(BackupJob::Fetching { .. } | BackupJob::Reading(_, Some(_))));
        if is_renewing && available < config.free_min_bytes {
            self.abandon_job()?;
        }

        // Without a renewal, the entries would grow until they fill the disk. Once they are larger
        // than a snapshot, they give way to one.
        let (needed, log_bytes) = (config.free_min_bytes + state_bytes, self.dir.log_bytes);
        if self.job.is_none()
            && log_bytes > state_bytes.max(config.segment_bytes)
            && (available..=available + log_bytes).contains(&needed)
        {
            self.dir.clear_entries()?;
            self.dir.disk.commit_frees();
        }
        Ok(self.dir.disk.space()?.available >= needed)
    }

    fn abandon_job(&mut self) -> std::io::Result<()> {
        self.job = None;
        if !self.dir.is_whole() {
            self.dir.end = None;
        }
        remove_if_present(&*self.dir.disk, SNAPSHOT_NEW)
    }

    /// Advances the job by one step. `bytes` are the next piece of a snapshot that is being
    /// fetched.
    fn advance_job(&mut self, bytes: Option<Vec<u8>>) -> Result<BackupStep, RestoreError> {
        let Self { dir, job, scrubbed_ms } = self;
        *job = match job.take() {
            Some(BackupJob::Fetching { transfer, piece, file }) => {
                let (mut info, file) = match file {
                    Some(begun) => begun,
                    None => {
                        let (manifest, head) = read_preface(&mut bytes.as_deref().unwrap_or(&[]))?;
                        dir.begin_snapshot(head.cursor(), manifest.taken_ms)?
                    }
                };
                let (start, bytes) = (info.bytes, bytes.unwrap_or_default());
                file.write_at(start, &[&bytes])?;
                info.bytes += bytes.len() as u64;
                if bytes.is_empty() || info.bytes / SYNC_BYTES > start / SYNC_BYTES {
                    file.sync_all()?;
                    let _ = file.drop_cached(u64::MAX);
                }
                Some(match bytes.is_empty() {
                    true => {
                        let reader = SnapshotReader::in_dir(&*dir.disk, SNAPSHOT_NEW)?;
                        BackupJob::Reading(Box::new(reader), Some(info))
                    }
                    false => {
                        BackupJob::Fetching { transfer, piece: piece + 1, file: Some((info, file)) }
                    }
                })
            }
            Some(BackupJob::Reading(mut reader, Some(info))) => {
                if reader.check(SYNC_BYTES, &mut |_, _, _| {})? {
                    Some(BackupJob::Reading(reader, Some(info)))
                } else {
                    tracing::info!(dir = dir.disk.name(), "renewed the snapshot of a backup");
                    *scrubbed_ms = clock::now_ms();
                    dir.finish_snapshot(info)?;
                    None
                }
            }
            // The backup cannot be continued after corruption, so a new snapshot is due.
            Some(BackupJob::Reading(mut reader, None)) => {
                let checked = reader.check(SCRUB_BYTES_PER_STEP, &mut |_, _, _| {});
                *job = Some(match checked.inspect_err(|_| dir.end = None)? {
                    true => BackupJob::Reading(reader, None),
                    false => BackupJob::Scrubbing(reader.head.applied_index),
                });
                return Ok(BackupStep::Rest);
            }
            Some(BackupJob::Scrubbing(after)) => {
                *job = dir
                    .check_entries(after)
                    .inspect_err(|_| dir.end = None)?
                    .map(BackupJob::Scrubbing);
                if job.is_none() {
                    *scrubbed_ms = clock::now_ms();
                    let reason = "the last scrub ended".to_owned();
                    Marker { numbers: [*scrubbed_ms, 0], reason }.write(&*dir.disk, SCRUB_DONE)?;
                }
                return Ok(BackupStep::Rest);
            }
            None => None,
        };
        Ok(BackupStep::More)
    }
}
