//! A damaged log: what a start repairs by itself, and what needs an operator's decision.
//!
//! * If the state and the readable log hold everything, the start makes a new log of the rest, and
//!   logs a warning.
//! * If entries may be lost and the replica has no peers, the start is refused.
//!   [`OfflineReplica::salvage`] then cuts the log.
//! * If entries may be lost and the replica has peers, the start is refused. The replica must be
//!   replaced.
//! * If the replay of a replica without peers needs a damaged row and its state has no copy, the
//!   start is refused too. [`OfflineReplica::salvage`] then cuts the log before that entry.
//!
//! A replica with peers is never cut back. Its peers count it for entries that it would no longer
//! hold, and it could vote twice in one term.
//!
//! Not here: reading the log (see `log::survey`), what the commands mean (the service).

use crate::config::GroupConfig;
use crate::error::{LogError, OpenError, StoreError};
use crate::group::open::{log_config, open_reserve, state_config};
use crate::log::{Log, LogConfig, LogSurvey, SegmentedLog};
use crate::machine::StateMachine;
use crate::members::Membership;
use crate::notes::{Note, REPLAY_BLOCKED, remove_if_present};
use crate::protection::COPY;
use crate::quarantine;
use crate::replica::{ReplicaDir, io_error};
use crate::state::{AppliedProgress, StateFile};
use crate::store::ReadView;

use raft::eraftpb::EntryType;

/// Returns the entries of a log, opened as by a sole voter that has applied nothing. For fuzzing.
#[doc(hidden)]
pub fn read_log(config: &GroupConfig) -> Result<Vec<raft::eraftpb::Entry>, OpenError> {
    let mut progress = AppliedProgress::default();
    progress.conf_state.voters.push(config.raft_id);

    let log = open_log(&log_config(config, &progress), config.raft_id, &progress)?;
    Ok(log.entries(log.first_index(), log.last_index() + 1, u64::MAX)?)
}

/// Opens the log. If it is damaged and nothing is lost, a new one takes its place.
pub(crate) fn open_log(
    config: &LogConfig,
    raft_id: u64,
    progress: &AppliedProgress,
) -> Result<SegmentedLog, OpenError> {
    let damage = match SegmentedLog::open(config.clone()) {
        Err(LogError::Damaged { what, .. }) => what,
        outcome => return Ok(outcome?),
    };

    let survey = LogSurvey::read(config, (progress.applied_index, progress.applied_term))?;
    let is_alone = is_alone(&survey, raft_id, progress);
    let dir = std::path::PathBuf::from(config.disk.name());
    if !survey.is_lossless(is_alone) {
        return Err(match is_alone {
            true => OpenError::NeedsSalvage { dir, what: damage },
            false => LogError::Damaged { dir, what: damage }.into(),
        });
    }

    tracing::warn!(
        group = %config.name,
        damage,
        "the log was damaged, and nothing is lost: the state holds what the damage hit. A new \
         log takes its place. Look after the disk"
    );

    // The old segments hold nothing that is still needed.
    for name in survey.rebuild(config, None)? {
        if let Err(error) = config.disk.remove(&name) {
            tracing::warn!(
                group = %config.name,
                name,
                %error,
                "a damaged log segment cannot be removed"
            );
        }
    }
    Ok(SegmentedLog::open(config.clone())?)
}

/// Returns whether the replica has no peers, neither in its state nor by a change that its log
/// still holds.
fn is_alone(survey: &LogSurvey, raft_id: u64, progress: &AppliedProgress) -> bool {
    let membership =
        Membership::new(progress.conf_state.clone(), &progress.members, &progress.former);
    let changes = survey
        .kept()
        .chain(survey.beyond())
        .any(|entry| entry.get_entry_type() != EntryType::EntryNormal);
    membership.is_alone(raft_id) && !changes
}

/// Returns whether the entry that a note of a stopped replay names would stop the next one too.
pub(crate) fn is_replay_blocked(
    note: &Note,
    state: &StateFile,
    progress: &AppliedProgress,
    log: &dyn Log,
) -> bool {
    let [index, term] = note.numbers;
    index > progress.applied_index
        && log.term(index) == Some(term)
        && state.database().health().has_damaged_rows()
}

/// A group that no process has open, with what a start would find.
pub struct OfflineReplica {
    log_config: LogConfig,
    survey: LogSurvey,
    damage: Option<String>,
    // Dropped last, and the lock after it, so that the next process finds the files closed.
    state: StateFile,
    _replica: ReplicaDir,
}

/// What [`OfflineReplica::salvage`] gives up.
#[derive(Debug)]
pub struct LostEntries<'a> {
    /// The number of log entries. `None` if it is unknown, because the log's end is unreadable.
    pub count: Option<u64>,
    /// The commands among them that can still be read.
    pub readable: Vec<&'a [u8]>,
}

impl OfflineReplica {
    /// Examines a group's directory as a start does. Blocking.
    ///
    /// # Errors
    /// The errors of a start, except for lost entries of a log.
    pub fn open<M: StateMachine>(config: &GroupConfig) -> Result<Self, OpenError> {
        config.check()?;
        let replica = ReplicaDir::lock(&config.disk)?;
        quarantine::refuse(&*config.disk, config.raft_id)?;
        replica.check(config.identity())?;

        let reserve = open_reserve(config)?;
        let (state, progress) = StateFile::open(&state_config::<M>(config, &reserve))?;
        let log_config = log_config(config, &progress);
        let disk = &*config.disk;
        let note =
            Note::read(disk, REPLAY_BLOCKED).map_err(io_error("read", disk, REPLAY_BLOCKED))?;
        let (mut damage, blocked) = match open_log(&log_config, config.raft_id, &progress) {
            Ok(log) => (None, note.filter(|note| is_replay_blocked(note, &state, &progress, &log))),
            Err(OpenError::NeedsSalvage { what, .. }) => (Some(what), None),
            Err(error) => return Err(error),
        };

        let mut survey =
            LogSurvey::read(&log_config, (progress.applied_index, progress.applied_term))?;
        if let Some(Note { numbers: [index, _], reason }) = blocked {
            survey.cut_before(index);
            damage = Some(reason);
        }
        Ok(Self { log_config, survey, damage, state, _replica: replica })
    }

    /// Returns what is wrong with the log, or `None` if the group can start as it is.
    pub fn damage(&self) -> Option<&str> {
        self.damage.as_deref()
    }

    /// Returns a view of the rows as they are before the commands of [`Self::kept`].
    ///
    /// # Errors
    /// If the state file fails.
    pub fn view(&self) -> Result<ReadView, StoreError> {
        self.state.view()
    }

    /// Returns the commands that the next start applies.
    pub fn kept(&self) -> impl Iterator<Item = &[u8]> {
        self.survey.kept().map(|entry| &entry.data[..]).filter(|command| !command.is_empty())
    }

    /// Returns what is given up.
    pub fn lost(&self) -> LostEntries<'_> {
        let readable =
            self.survey.beyond().map(|entry| &entry.data[..]).filter(|command| !command.is_empty());
        LostEntries { count: self.survey.lost(), readable: readable.collect() }
    }

    /// Returns the error for rows that cannot be read.
    pub fn unreadable(&self, source: StoreError) -> OpenError {
        OpenError::of_recovery(std::path::PathBuf::from(self.log_config.disk.name()), source)
    }

    /// Cuts the log at the first missing entry and appends `command`, with which the service makes
    /// up for the loss. Returns the names under which the damaged files are kept in the directory.
    ///
    /// # Errors
    /// If the directory cannot be written. It is then as before, or cut.
    pub fn salvage(self, command: Vec<u8>) -> Result<Vec<String>, OpenError> {
        let kept = self.survey.rebuild(&self.log_config, Some(command))?;
        // The copy may hold entries that were cut. The next start makes a new one.
        let disk = &*self.log_config.disk;
        remove_if_present(disk, COPY).map_err(io_error("remove", disk, COPY))?;

        // Open the new log as a start does, so that a failure shows now.
        SegmentedLog::open(self.log_config.clone())?;
        Ok(kept)
    }
}
