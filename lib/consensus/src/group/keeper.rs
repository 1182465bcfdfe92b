//! The worker that looks after a replica's state file. It makes a sole voter's copies, and scrubs.
//!
//! A scrub reads the state file past the page cache, then the copy, then the log since the copy.
//!
//! | damage in | sole voter with a copy | other replicas |
//! | --- | --- | --- |
//! | the state file | the process ends for a rebuild | the worker reports it to operators |
//! | the copy or the log | a new copy is made | |
//!
//! A replica with peers does not end for damage that only the scrub has met. It may be needed for
//! the quorum, and it still answers correctly from its caches. The members of a group divide the
//! scrub interval among them by the wall clock, so that only one of them scrubs at a time.
//!
//! Invariant: nothing is written after [`StateKeeper::stop`], because another process may then
//! have the directory.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;
use platform::disk::{OpenMode, is_process_error};
use platform::pages::PageScrub;
use platform::task;
use platform::worker::{Progress, Spec, Worker};
use wire::clock;
use wire::group::ProtectionState;
use wire::status::{Failure, Status};

use super::copying::{CopyJob, note_failure};
use crate::abort::{fatal, with_causes};
use crate::config::GroupConfig;
use crate::error::{LogError, SnapshotError};
use crate::log::reader::EntryReader;
use crate::notes::remove_if_present;
use crate::protection::{COPY, COPY_NEW, CopyInfo};
use crate::shared::GroupShared;
use crate::state::STATE;
use crate::state::copy::CopyReader;

/// The rest between two turns that find nothing to do.
const IDLE_REST: Duration = Duration::from_secs(1);

/// The longest time from a start to its first scrub. A server that is restarted daily must scrub
/// too, but not while it fills its caches.
const FIRST_SCRUB_DELAY: Duration = Duration::from_secs(600);

/// Bytes of the state file that one turn scrubs.
const SCRUB_STEP_BYTES: u64 = 256 << 10;

/// A scrub rests this many times as long as it has read, so that a busy disk slows it down.
const SCRUB_REST_FACTOR: u32 = 9;

/// The last part in this many of a member's time for scrubs is not used, because clocks differ.
const SLOT_MARGIN_PARTS: u64 = 8;

/// Looks after the state file of one replica.
pub(super) struct StateKeeper {
    config: GroupConfig,
    shared: Arc<GroupShared>,
    /// `None` once the group has stopped.
    jobs: Mutex<Option<KeeperJobs>>,
}

/// What the keeper is doing.
struct KeeperJobs {
    copy: Option<CopyJob>,
    scrub: Option<ScrubStage>,
    /// The steady time at which the next scrub is due.
    next_scrub_ns: u64,
    /// Why the last copy failed, until one succeeds.
    copy_failure: Option<String>,
    /// The damage that the last scrub found and that nothing repairs.
    damage: Option<String>,
}

/// What a scrub reads next, and for which copy.
enum ScrubStage {
    State(PageScrub),
    Copy(Box<CopyReader>),
    Log(Box<EntryReader>, CopyInfo),
}

/// Why a step of a scrub has failed.
enum ScrubError {
    State(String),
    /// The copy, or the log since it, is damaged.
    Copy(CopyInfo, String),
    /// The error says nothing about the files, so the scrub begins again.
    Interrupted(String),
}

/// The outcome of a turn.
struct KeeperTurn {
    bytes: u64,
    rest: Duration,
    /// What an operator should know.
    problem: Option<String>,
}

/// The worker of a [`StateKeeper`].
struct KeeperWorker {
    rest: Duration,
}

impl Worker for KeeperWorker {
    type Owner = StateKeeper;

    fn spec(&self, keeper: &StateKeeper) -> Spec {
        // Failures are logged when they are found, and reported at every turn.
        let essential = Some("a copy that waits would make the state file grow without limit");
        Spec {
            essential,
            is_quiet: true,
            ..Spec::new(keeper.config.worker_name, "bytes", self.rest)
        }
    }

    async fn turn(&mut self, keeper: &Arc<StateKeeper>) -> Result<Progress, Failure> {
        let keeper = Arc::clone(keeper);
        self.rest = IDLE_REST;
        let turn = task::spawn_blocking(move || keeper.turn()).await;
        let turn = turn.map_err(|_| Failure::new(Status::Internal, "a turn has died"))?;

        let Some(KeeperTurn { bytes, rest, problem }) = turn else { return Ok(Progress::done(0)) };
        self.rest = rest;
        match problem {
            Some(problem) => Err(Failure::new(Status::Corrupt, problem)),
            None => Ok(Progress::done(bytes)),
        }
    }
}

impl StateKeeper {
    /// Starts the worker. It ends when the keeper is dropped.
    pub(super) fn start(config: &GroupConfig, shared: &Arc<GroupShared>) -> Arc<StateKeeper> {
        let delay = config.scrub_interval.min(FIRST_SCRUB_DELAY);
        let jobs = KeeperJobs {
            copy: None,
            scrub: None,
            next_scrub_ns: clock::steady_ns() + delay.as_nanos() as u64,
            copy_failure: None,
            damage: None,
        };

        let (shared, jobs) = (Arc::clone(shared), Mutex::new(Some(jobs)));
        let keeper = Arc::new(StateKeeper { config: config.clone(), shared, jobs });
        config.workers.start(&keeper, KeeperWorker { rest: IDLE_REST });
        keeper
    }

    /// Waits for the current turn, and discards what is unfinished.
    pub(super) fn stop(&self) {
        if self.jobs.lock().take().is_some_and(|jobs| jobs.copy.is_some()) {
            // If the file cannot be removed now, the next start removes it.
            let _ = remove_if_present(&*self.config.disk, COPY_NEW);
        }
    }

    /// Takes one step of a copy, or else of a scrub. Returns `None` once the group has stopped.
    fn turn(&self) -> Option<KeeperTurn> {
        let mut jobs = self.jobs.lock();
        let jobs = jobs.as_mut()?;
        let started_ns = clock::steady_ns();

        // A copy does not rest, because its view keeps pages of the state file from being reused.
        let (bytes, rest) = if let Some(bytes) = self.continue_copy(jobs) {
            (bytes, Duration::ZERO)
        } else if let Some(bytes) = self.continue_scrub(jobs) {
            (bytes, Duration::from_nanos(clock::steady_ns() - started_ns) * SCRUB_REST_FACTOR)
        } else {
            (0, IDLE_REST)
        };

        let problem = jobs.damage.clone().or_else(|| jobs.copy_failure.clone());
        Some(KeeperTurn { bytes, rest, problem })
    }

    /// Takes a step of a copy and returns its bytes, if a copy is under way or due.
    fn continue_copy(&self, jobs: &mut KeeperJobs) -> Option<u64> {
        let (config, protection) = (&self.config, &*self.shared.protection);
        let db = self.shared.db.read().clone()?;
        let stepped = match &mut jobs.copy {
            Some(job) => job.step(config, protection),
            None if self.shared.alone.load(Ordering::Acquire) => {
                CopyJob::begin_if_due(config, protection, &db, self.shared.tables).map(|job| {
                    jobs.copy = job;
                    jobs.copy.as_ref().map(|_| 0)
                })
            }
            None => {
                jobs.copy_failure = None;
                return None;
            }
        };

        match stepped {
            Ok(Some(bytes)) => return Some(bytes),
            Ok(None) if jobs.copy.is_some() => jobs.copy_failure = None,
            Ok(None) => {}
            // The state was closed during the step. `stop` cleans up.
            Err(_) if self.shared.db.read().is_none() => return None,
            Err(error) => {
                let cause = with_causes(&error);
                if note_failure(config, protection, &error) {
                    db.health().found_damaged_rows(&cause);
                } else {
                    tracing::warn!(group = %config.name, cause, "could not copy the state");
                    jobs.copy_failure = Some(format!("the state could not be copied: {cause}"));
                }
            }
        }
        jobs.copy = None;
        None
    }

    /// Takes a step of a scrub and returns its bytes, if a scrub is under way or due.
    fn continue_scrub(&self, jobs: &mut KeeperJobs) -> Option<u64> {
        let (group, protection) = (&self.config.name, &self.shared.protection);
        let now_ns = clock::steady_ns();
        if (jobs.scrub.is_none() && now_ns < jobs.next_scrub_ns) || !self.is_own_slot() {
            return None;
        }
        let stage = jobs.scrub.take().unwrap_or_else(|| {
            let interval_ns = u64::try_from(self.config.scrub_interval.as_nanos());
            jobs.next_scrub_ns = now_ns.saturating_add(interval_ns.unwrap_or(u64::MAX));
            ScrubStage::State(PageScrub::default())
        });

        match self.scrub_step(stage) {
            Ok((bytes, next)) => {
                if next.is_none() {
                    jobs.damage = None;
                    protection.note_scrubbed();
                }
                jobs.scrub = next;
                return Some(bytes);
            }
            Err(ScrubError::State(what)) => {
                if protection.copy().is_some() {
                    protection.found_damage(&what);
                }
                let damage =
                    format!("the state file in {} is damaged: {what}", self.config.disk.name());
                if jobs.damage.is_none() {
                    tracing::error!(group, "{damage}. `ferrozone admin status` says what to do");
                }
                jobs.damage = Some(damage);
            }
            // Files that were given up meanwhile may have been reused.
            Err(ScrubError::Copy(copy, _)) if protection.copy().as_ref() != Some(&copy) => {}
            Err(ScrubError::Copy(_, what)) => {
                tracing::warn!(
                    group,
                    "the copy of the state or its log was damaged: {what}. Nothing is lost, and a \
                     new copy is made. Look after the disk"
                );
                if let Err(error) = protection.give_up(ProtectionState::Copying) {
                    fatal(group, "cannot remove the copy of the state", &error);
                }
                return Some(0);
            }
            Err(ScrubError::Interrupted(cause)) => {
                tracing::info!(group, cause, "the scrub of the state was interrupted");
                let retry_ns = now_ns + FIRST_SCRUB_DELAY.as_nanos() as u64;
                jobs.next_scrub_ns = jobs.next_scrub_ns.min(retry_ns);
            }
        }
        None
    }

    /// Reads on. Returns the bytes, and what is read next unless the scrub has ended.
    fn scrub_step(&self, stage: ScrubStage) -> Result<(u64, Option<ScrubStage>), ScrubError> {
        let disk = &self.config.disk;
        match stage {
            ScrubStage::State(mut pages) => {
                let file = disk.open(STATE, OpenMode::Existing);
                let stepped = file.and_then(|file| pages.step(&*file, SCRUB_STEP_BYTES));
                let bytes = stepped.map_err(|error| match is_process_error(&error) {
                    true => ScrubError::Interrupted(error.to_string()),
                    false => ScrubError::State(error.to_string()),
                })?;
                if !pages.is_done() {
                    return Ok((bytes, Some(ScrubStage::State(pages))));
                }

                let Some(copy) = self.shared.protection.copy() else { return Ok((bytes, None)) };
                let reader = CopyReader::open(disk, COPY).map_err(|error| of_copy(copy, error))?;
                Ok((bytes, Some(ScrubStage::Copy(Box::new(reader)))))
            }
            ScrubStage::Copy(mut reader) => {
                let copy = reader.info.clone();
                if let Some(piece) =
                    reader.read_piece().map_err(|error| of_copy(copy.clone(), error))?
                {
                    return Ok((piece.len() as u64, Some(ScrubStage::Copy(reader))));
                }

                let applied = self.shared.applied_index.load(Ordering::Acquire);
                let reader =
                    EntryReader::new(disk, (copy.index, reader.head.applied_term), applied);
                Ok((0, Some(ScrubStage::Log(Box::new(reader), copy))))
            }
            ScrubStage::Log(mut reader, copy) => {
                let entries = reader.next_batch().map_err(|error| match error {
                    LogError::Io { source, .. } if is_process_error(&source) => {
                        ScrubError::Interrupted(source.to_string())
                    }
                    LogError::Damaged { what, .. } => ScrubError::Copy(copy.clone(), what),
                    error => ScrubError::Copy(copy.clone(), with_causes(&error)),
                })?;
                let bytes = entries.iter().map(|entry| entry.data.len() as u64).sum();
                Ok((bytes, (!entries.is_empty()).then_some(ScrubStage::Log(reader, copy))))
            }
        }
    }

    /// Returns whether this replica may scrub now.
    fn is_own_slot(&self) -> bool {
        let membership = Arc::clone(&self.shared.membership.lock());
        let members = &membership.members;
        let interval_ms = self.config.scrub_interval.as_millis() as u64;
        let position = members.keys().position(|raft_id| *raft_id == self.shared.raft_id);
        position.is_some_and(|position| {
            slot_owner(clock::now_ms(), interval_ms, members.len() as u64) == Some(position as u64)
        })
    }
}

/// Returns the position of the member that may scrub at this time, if any.
fn slot_owner(now_ms: u64, interval_ms: u64, members: u64) -> Option<u64> {
    let slot_ms = (interval_ms / members).max(1);
    let is_margin = now_ms % slot_ms >= slot_ms - slot_ms / SLOT_MARGIN_PARTS;
    (members == 1 || !is_margin).then_some(now_ms / slot_ms % members)
}

fn of_copy(copy: CopyInfo, error: SnapshotError) -> ScrubError {
    match error {
        SnapshotError::Damaged(what) => ScrubError::Copy(copy, what),
        error => ScrubError::Interrupted(with_causes(&error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_scrub_in_turn_with_a_pause_between_them() {
        let owners =
            [0, 699, 700, 799, 800, 1499, 1500, 1600, 2400].map(|ms| slot_owner(ms, 2400, 3));
        let expected = [Some(0), Some(0), None, None, Some(1), Some(1), None, Some(2), Some(0)];
        assert_eq!(owners, expected);
        assert!((0..5000).all(|ms| slot_owner(ms, 2400, 1) == Some(0)));
    }
}
