//! The worker that looks after a replica's state file. It makes a sole voter's copies, and scrubs.
//!
//! A scrub reads the state file past the page cache, then the copy, then the log since the copy. It
//! begins when its interval has passed, however often the replica has started since, and as soon as
//! a reader has met damage. It names the damaged rows.
//!
//! | damage in | sole voter with a copy | other replicas |
//! | --- | --- | --- |
//! | the state file | the process ends for a rebuild | the worker reports it to operators |
//! | the copy or the log | a new copy is made | |
//!
//! A replica with peers does not end for damage that only the scrub has met. It may be needed for
//! the quorum, and it still answers correctly from its caches. The members of a group divide the
//! scrub interval among them by the wall clock, so that they do not begin together.
//!
//! Invariant: nothing is written after [`StateKeeper::stop`], because another process may then
//! have the directory.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;
use platform::disk::is_process_error;
use platform::pages::{ReadFrom, Walk};
use platform::scan::ScanSpeed;
use platform::worker::{Progress, Spec, Worker};
use wire::clock::{self, UnixMs};
use wire::group::ProtectionState;
use wire::status::{Failure, Status};

use super::copying::{CopyJob, note_failure};
use crate::abort::{fatal, with_causes};
use crate::config::GroupConfig;
use crate::error::{LogError, SnapshotError, StoreError};
use crate::log::reader::EntryReader;
use crate::notes::{Note, SCRUB_DONE, remove_if_present};
use crate::protection::{COPY, COPY_NEW, CopyInfo};
use crate::shared::GroupShared;
use crate::state::PinnedCheckpoint;
use crate::state::copy::CopyReader;
use crate::store::Table;

/// The rest between two turns that find nothing to do.
const IDLE_REST: Duration = Duration::from_secs(1);

/// No scrub is due this soon after a start, while the caches fill, or after one that was
/// interrupted.
const SCRUB_DELAY: Duration = Duration::from_secs(600);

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
    /// When the last complete scrub began. `None` until its note was read.
    last_scrub_ms: Option<UnixMs>,
    /// When the present scrub began.
    scrub_begun_ms: UnixMs,
    /// The damaged row that the present scrub has found last, if any.
    damaged_row: Option<StoreError>,
    /// No scrub is due before this steady time.
    not_before_ns: u64,
    /// Why the last copy failed, until one succeeds.
    copy_failure: Option<String>,
    /// The damage that the last scrub found and that nothing repairs.
    damage: Option<String>,
}

/// What a scrub reads next, and for which copy.
enum ScrubStage {
    State(Box<(PinnedCheckpoint, Walk)>),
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

#[derive(Clone, Copy)]
enum KeeperJob {
    Copy,
    Scrub,
}

/// The outcome of a turn.
struct KeeperTurn {
    bytes: u64,
    /// The job that can begin as soon as it has a checkpoint.
    due: Option<KeeperJob>,
    /// The speed of the next turn. `None` if nothing is left to do.
    speed: Option<ScanSpeed>,
    /// What an operator should know.
    problem: Option<String>,
}

/// The worker of a [`StateKeeper`].
#[derive(Default)]
struct KeeperWorker {
    due: Option<KeeperJob>,
    speed: Option<ScanSpeed>,
}

impl Worker for KeeperWorker {
    type Owner = StateKeeper;

    fn spec(&self, keeper: &StateKeeper) -> Spec {
        // Failures are logged when they are found, and reported at every turn.
        let essential = Some("a copy that waits would make the state file grow without limit");
        let rest = if self.speed.is_some() { Duration::ZERO } else { IDLE_REST };
        Spec { essential, is_quiet: true, ..Spec::new(keeper.config.worker_name, "bytes", rest) }
    }

    async fn turn(&mut self, keeper: &Arc<StateKeeper>) -> Result<Progress, Failure> {
        let Self { due, speed } = std::mem::take(self);
        let pinned = match due {
            Some(job) => Some((job, keeper.shared.pin_checkpoint().await)),
            None => None,
        };

        // A turn that only looks for work does not wait for the other scans.
        let (own, speed) = (Arc::clone(keeper), speed.unwrap_or(ScanSpeed::Full));
        let turn = keeper.shared.scans.step(speed, move |_| own.turn(pinned)).await?;
        let Some(KeeperTurn { bytes, due, speed, problem }) = turn else {
            return Ok(Progress::done(0));
        };
        *self = Self { due, speed };
        match problem {
            Some(problem) => Err(Failure::new(Status::Corrupt, problem)),
            None => Ok(Progress::done(bytes)),
        }
    }
}

impl StateKeeper {
    /// Starts the worker. It ends when the keeper is dropped.
    pub(super) fn start(config: &GroupConfig, shared: &Arc<GroupShared>) -> Arc<StateKeeper> {
        let jobs = KeeperJobs {
            copy: None,
            scrub: None,
            last_scrub_ms: None,
            scrub_begun_ms: 0,
            damaged_row: None,
            not_before_ns: after_delay(config),
            copy_failure: None,
            damage: None,
        };

        let (shared, jobs) = (Arc::clone(shared), Mutex::new(Some(jobs)));
        let keeper = Arc::new(StateKeeper { config: config.clone(), shared, jobs });
        config.workers.start(&keeper, KeeperWorker::default());
        keeper
    }

    /// Waits for the current turn, and discards what is unfinished.
    pub(super) fn stop(&self) {
        if self.jobs.lock().take().is_some_and(|jobs| jobs.copy.is_some()) {
            // If the file cannot be removed now, the next start removes it.
            let _ = remove_if_present(&*self.config.disk, COPY_NEW);
        }
    }

    /// Begins the job whose checkpoint was pinned, or takes one step of the job that is under way,
    /// or looks for one that is due. Returns `None` once the group has stopped.
    fn turn(
        &self,
        pinned: Option<(KeeperJob, Result<PinnedCheckpoint, SnapshotError>)>,
    ) -> Option<KeeperTurn> {
        let mut jobs = self.jobs.lock();
        let jobs = jobs.as_mut()?;
        let (mut bytes, mut due) = (0, None);
        let (config, protection) = (&self.config, &*self.shared.protection);

        match pinned {
            Some((KeeperJob::Copy, checkpoint)) => {
                let begun = checkpoint.and_then(|checkpoint| CopyJob::begin(config, checkpoint));
                let begun = begun.map(|job| jobs.copy = Some(job));
                self.note_copy_step(jobs, begun.map(|()| Some(0)));
            }
            Some((KeeperJob::Scrub, checkpoint)) => {
                (jobs.scrub_begun_ms, jobs.damaged_row) = (clock::now_ms(), None);
                self.note_scrub_step(jobs, begin_scrub(checkpoint).map_err(of_state));
            }
            None => {
                if let Some(job) = &mut jobs.copy {
                    let stepped = job.step(config, protection);
                    bytes = self.note_copy_step(jobs, stepped).unwrap_or(0);
                } else if let Some(stage) = jobs.scrub.take() {
                    let stepped = self.scrub_step(stage, &mut jobs.damaged_row);
                    bytes = self.note_scrub_step(jobs, stepped);
                } else {
                    due = self.find_due_job(jobs);
                }
            }
        }

        let speed = match (&jobs.copy, &jobs.scrub) {
            (Some(CopyJob::Writing(writer)), _) => {
                Some(writer.source.checkpoint().speed(ScanSpeed::Background))
            }
            (_, Some(ScrubStage::State(scan))) => Some(scan.0.speed(ScanSpeed::Background)),
            (None, None) => due.map(|_| ScanSpeed::Full),
            _ => Some(ScanSpeed::Background),
        };
        let problem = jobs.damage.clone().or_else(|| jobs.copy_failure.clone());
        Some(KeeperTurn { bytes, due, speed, problem })
    }

    fn find_due_job(&self, jobs: &mut KeeperJobs) -> Option<KeeperJob> {
        let db = self.shared.db.read().clone()?;
        if !self.shared.alone.load(Ordering::Acquire) {
            jobs.copy_failure = None;
        } else {
            match CopyJob::is_due(&self.config, &self.shared.protection, &db) {
                Ok(true) => return Some(KeeperJob::Copy),
                Ok(false) => {}
                Err(error) => drop(self.note_copy_step(jobs, Err(error))),
            }
        }

        // A scrub with a date in the future has an unknown age.
        let last_ms = *jobs.last_scrub_ms.get_or_insert_with(|| self.read_scrub_note());
        let age = Duration::from_millis(clock::now_ms().abs_diff(last_ms));
        let is_due = age >= self.config.scrub_interval
            && clock::steady_ns() >= jobs.not_before_ns
            && self.is_own_slot();
        (db.health().take_scrub_request() || is_due).then_some(KeeperJob::Scrub)
    }

    /// Returns when the last complete scrub began. The interval of a new replica begins now.
    fn read_scrub_note(&self) -> UnixMs {
        let note = Note::read(&*self.config.disk, SCRUB_DONE);
        let Some(Note { numbers: [begun_ms, ended_ms], .. }) = note.unwrap_or_default() else {
            self.write_scrub_note([clock::now_ms(), 0]);
            return clock::now_ms();
        };
        if ended_ms > 0 {
            self.shared.protection.set_scrubbed_ms(ended_ms);
        }
        begun_ms
    }

    fn write_scrub_note(&self, numbers: [UnixMs; 2]) {
        let note = Note { numbers, reason: "the last scrub began and ended".to_owned() };
        if let Err(error) = note.write(&*self.config.disk, SCRUB_DONE) {
            tracing::info!(group = %self.config.name, %error, "did not note the time of a scrub");
        }
    }

    /// Acts on the outcome of a step of a copy. Returns its bytes if the copy goes on.
    fn note_copy_step(
        &self,
        jobs: &mut KeeperJobs,
        stepped: Result<Option<u64>, SnapshotError>,
    ) -> Option<u64> {
        let (config, protection) = (&self.config, &*self.shared.protection);
        // If the state was closed during the step, `stop` cleans up.
        let db = self.shared.db.read().clone()?;
        match stepped {
            Ok(Some(bytes)) => return Some(bytes),
            Ok(None) => jobs.copy_failure = None,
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

    /// Acts on the outcome of a step of a scrub, and returns its bytes.
    fn note_scrub_step(
        &self,
        jobs: &mut KeeperJobs,
        stepped: Result<(u64, Option<ScrubStage>), ScrubError>,
    ) -> u64 {
        let (group, protection) = (&self.config.name, &self.shared.protection);
        match stepped {
            Ok((bytes, Some(next))) => {
                jobs.scrub = Some(next);
                return bytes;
            }
            Ok((_, None)) => match jobs.damaged_row.take() {
                // The service of a sole voter names the rows, and an operator can delete them.
                Some(_) if self.shared.alone.load(Ordering::Acquire) => {
                    jobs.last_scrub_ms = Some(jobs.scrub_begun_ms);
                }
                Some(row) => self.report_damage(jobs, &row.to_string()),
                None => {
                    (jobs.damage, jobs.last_scrub_ms) = (None, Some(jobs.scrub_begun_ms));
                    self.write_scrub_note([jobs.scrub_begun_ms, clock::now_ms()]);
                    protection.note_scrubbed();
                }
            },
            Err(ScrubError::State(what)) => self.report_damage(jobs, &what),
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
            }
            Err(ScrubError::Interrupted(cause)) => {
                tracing::info!(group, cause, "the scrub of the state was interrupted");
                // It may have been begun by a request, so the next one is due whatever its date.
                jobs.last_scrub_ms = Some(0);
                jobs.not_before_ns = after_delay(&self.config);
            }
        }
        0
    }

    /// Reports damage of the state file. Its note makes the next start scrub again.
    fn report_damage(&self, jobs: &mut KeeperJobs, what: &str) {
        if self.shared.protection.copy().is_some() {
            self.shared.protection.found_damage(&what);
        }
        let damage = format!("the state file in {} is damaged: {what}", self.config.disk.name());
        if jobs.damage.is_none() {
            let group = &self.config.name;
            tracing::error!(group, "{damage}. `ferrozone admin status` says what to do");
        }
        (jobs.damage, jobs.last_scrub_ms) = (Some(damage), Some(jobs.scrub_begun_ms));
        self.write_scrub_note([0, 0]);
    }

    /// Reads on. Returns the bytes, and what is read next unless the scrub has ended.
    fn scrub_step(
        &self,
        stage: ScrubStage,
        damaged_row: &mut Option<StoreError>,
    ) -> Result<(u64, Option<ScrubStage>), ScrubError> {
        let disk = &self.config.disk;
        match stage {
            ScrubStage::State(mut scan) => {
                let (checkpoint, walk) = &mut *scan;
                let mut damaged = Vec::new();
                let stepped = checkpoint.step(walk, &mut |name, row_key, _, value| {
                    if value.is_none() {
                        let table = self.shared.tables.iter().find(|table| table.name() == name);
                        damaged.push((table.map_or("consensus", Table::name), row_key.to_vec()));
                    }
                });
                let stepped = stepped.map_err(of_state)?;

                for (table, row_key) in damaged {
                    checkpoint.health().name_row(table, &row_key);
                    let row = damaged_row.insert(StoreError::Corrupt { table, row_key });
                    checkpoint.health().found_damaged_rows(row);
                    // This scrub is the one that the damage asks for.
                    checkpoint.health().take_scrub_request();
                }
                if let Some(bytes) = stepped {
                    return Ok((bytes, Some(ScrubStage::State(scan))));
                }

                let Some(copy) = self.shared.protection.copy() else { return Ok((0, None)) };
                let reader = CopyReader::open(disk, COPY).map_err(|error| of_copy(copy, error))?;
                Ok((0, Some(ScrubStage::Copy(Box::new(reader)))))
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

    /// Returns whether this replica may begin a scrub now.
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

/// Returns the steady time at which a scrub may begin, if it must wait from now on.
fn after_delay(config: &GroupConfig) -> u64 {
    clock::steady_ns() + config.scrub_interval.min(SCRUB_DELAY).as_nanos() as u64
}

fn begin_scrub(
    checkpoint: Result<PinnedCheckpoint, SnapshotError>,
) -> Result<(u64, Option<ScrubStage>), SnapshotError> {
    let checkpoint = checkpoint?;
    checkpoint.check_internal_tables()?;
    let walk = checkpoint.walk(ReadFrom::Medium)?;
    Ok((0, Some(ScrubStage::State(Box::new((checkpoint, walk))))))
}

fn of_state(error: SnapshotError) -> ScrubError {
    match error {
        SnapshotError::DamagedPage { what, .. } => ScrubError::State(what),
        error => ScrubError::Interrupted(with_causes(&error)),
    }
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
