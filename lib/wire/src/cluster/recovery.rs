//! Types and calls for rollback detection, automatic metadata backups and disaster recovery.
//!
//! If the metadata of OM or SCM is silently rolled back, for example by restoring a disk image, the
//! blocks of newer objects look like garbage and would be deleted. To detect this, every disk
//! stores a `CommitWatermark`: the latest committed log entry that it knows of in each Raft group.
//! Nodes regularly send their watermarks to the leaders (`VerifyWatermarks`). If a leader's history
//! lacks such an entry, committed entries were lost.
//!
//! Term and index cannot identify an entry here, because a rolled-back group reuses them. So each
//! leader logs a random id after its election, and a `LogPosition` includes that id.
//!
//! `GroupRequest` also copies a group's Raft snapshot and log into an automatic backup. A recovery
//! finds the surviving replicas and backups (`SurveyNode`), fetches a backup, and stops the old
//! replicas (`FenceNode`). It starts a new `Era`, an epoch number by which the recovered group is
//! distinguished from any old replicas that are still running.
//!
//! See docs/design/recovery.md for the reasons, and docs/formats/recovery.md for the files.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use crate::call::service_calls;
use crate::clock::UnixMs;
use crate::cluster::group::{GroupInfo, ProtectionState};
use crate::cluster::key_rotation::{AdvanceKey, GetKeyState, KeyState};
use crate::cluster::node::ProcessIdentity;
use crate::host::HostPort;
use crate::ids::{ClusterId, OmGroupId};
use crate::limits::CLOCK_SKEW_MS;
use crate::monitoring::diagnostics::{GetRecentLog, GetSettings, LogEntry, Setting};
use crate::monitoring::load::{MeasureNode, NodeLoad};
use crate::status::{Failure, Status};

/// An epoch of a Raft group. The first starts when the group is created, and each disaster recovery
/// starts another.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Era {
    /// A random number.
    pub id: u64,
    /// Ids allocated in this era are above this number, so they cannot collide with ids that the
    /// lost metadata had allocated. It is 0 in the first era, and higher in each later one.
    pub floor: u64,
}

/// The era (recovery epoch) of a calling OM group, used as a fencing token. SCM and group 0 reject
/// earlier eras, because voters from before a recovery may still be running.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OmEra {
    /// The group.
    pub group: OmGroupId,
    /// See [`Era::floor`].
    pub floor: u64,
}

impl OmEra {
    /// Returns the error for a call from this era after a later one has started.
    pub fn ended(self) -> Failure {
        let message = format!("OM group {} was recovered without this replica", self.group);
        Failure::new(Status::Refused, message)
    }
}

/// Identifies a log entry even across a rollback of the metadata, which reuses terms and indexes
/// but never a leader's random id. The default value means no entry.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the field names say it all")]
pub struct LogPosition {
    /// The era in which it was logged.
    pub era: Era,
    /// The random id that its leader logged after its election.
    pub leader: u64,
    pub term: u64,
    pub index: u64,
}

impl LogPosition {
    /// Returns whether it stands for no entry.
    pub const fn is_none(&self) -> bool {
        self.index == 0
    }

    /// Returns a key by which the later of two positions is the greater.
    pub const fn rank(&self) -> (u64, u64, u64) {
        (self.era.floor, self.term, self.index)
    }
}

/// A committed position, with the name of the directory that recorded it.
pub type NamedPosition = (String, LogPosition);

/// The latest committed log entry of one Raft group that a disk knows of.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupWatermark {
    /// A committed position.
    pub position: LogPosition,
    /// When the node learned of it.
    pub time_ms: UnixMs,
    /// For an OM group, the time against which object locks were evaluated at that point.
    pub lock_ms: UnixMs,
    /// A committed position that the metadata lacked: the evidence of a rollback, or the newest
    /// position that a recovery discarded. It is kept until a leader has accepted it.
    pub replaced: LogPosition,
}

impl GroupWatermark {
    /// The largest difference between `time_ms` and `lock_ms` that does not indicate a clock jump.
    /// They come from two nodes, so this allows for clock skew, and as much again for delays.
    const LOCK_LAG_TOLERANCE_MS: u64 = 2 * CLOCK_SKEW_MS;

    /// Returns how many milliseconds an OM group's lock clock was held behind the wall clock, or 0
    /// if it was not held. The result is meaningless for SCM, which has no lock clock.
    pub fn lock_lag_ms(&self) -> u64 {
        let lag_ms = self.time_ms.saturating_sub(self.lock_ms);
        if lag_ms > Self::LOCK_LAG_TOLERANCE_MS { lag_ms } else { 0 }
    }

    /// Returns whether both have the same [`Self::lock_lag_ms`], apart from clock skew and delays.
    pub fn has_lock_lag_of(&self, other: &Self) -> bool {
        self.lock_lag_ms().abs_diff(other.lock_lag_ms()) <= Self::LOCK_LAG_TOLERANCE_MS
    }
}

/// The latest committed log entries that a disk knows of, one for each Raft group.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommitWatermark {
    /// The store.
    pub cluster: ClusterId,
    /// The existing Raft groups by name: `scm`, `om`, `om1` and so on.
    #[serde(default)]
    pub groups: BTreeMap<String, GroupWatermark>,
    /// Whether it was written during a clean shutdown.
    pub is_final: bool,
}

impl CommitWatermark {
    /// Returns a group's watermark, or an empty one if the group is unknown.
    pub fn of(&self, group: &str) -> GroupWatermark {
        self.groups.get(group).copied().unwrap_or_default()
    }

    /// Returns whether `other` has a later position of any group.
    pub fn is_behind(&self, other: &Self) -> bool {
        other.groups.iter().any(|(name, it)| it.position.rank() > self.of(name).position.rank())
    }

    /// Returns whether both have the same positions.
    pub fn has_positions_of(&self, other: &Self) -> bool {
        self.groups.len() == other.groups.len()
            && other.groups.iter().all(|(name, it)| it.position == self.of(name).position)
    }

    /// Returns `new`, with the groups of this watermark that it lacks or has in an earlier era.
    pub fn updated(&self, new: &Self) -> Self {
        let mut watermark = new.clone();
        for (name, old) in &self.groups {
            let entry = watermark.groups.entry(name.clone()).or_insert(*old);
            if entry.position.era.floor < old.position.era.floor {
                *entry = *old;
            }
        }
        watermark
    }
}

/// A summary of a replica's history, including the entries that it does not know to be committed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogOutline {
    /// The replica.
    pub raft_id: u64,
    /// The term and the index of the last entry in its log.
    pub last_entry: (u64, u64),
    /// The last position in its log.
    pub end: LogPosition,
    /// The entries after this one change nothing that a client or an operator has asked for. Its
    /// term is not meaningful.
    pub last_change: LogPosition,
    /// The id of each leader, with the index of that leader's last entry.
    pub leaders: Vec<(u64, u64)>,
    /// The ids of the eras that a recovery has superseded.
    pub superseded: Vec<u64>,
}

impl LogOutline {
    /// Returns whether the replica has the entry, or a recovery has accepted its loss.
    pub fn contains(&self, position: LogPosition) -> bool {
        let is_in =
            |(leader, last): &(u64, u64)| *leader == position.leader && position.index <= *last;
        position.is_none()
            || self.leaders.iter().any(is_in)
            || self.superseded.contains(&position.era.id)
    }
}

/// A call about the Raft log, which OM and SCM handle identically.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum GroupRequest {
    /// The response is [`GroupReply::Verdict`].
    #[serde(rename = "ShowStamps")]
    VerifyWatermarks(VerifyWatermarks),
    /// Requests the committed entries that follow a backup. The leader retains them for this
    /// reader.
    ReadLog {
        /// A unique name for the backup.
        reader: String,
        /// The last entry that the backup has stored durably.
        after: LogCursor,
        /// The index of the backup's Raft snapshot.
        snapshot_index: u64,
    },
    /// Requests a piece of a Raft snapshot. The last request may be retried.
    ReadSnapshot {
        /// As in [`Self::ReadLog`].
        reader: String,
        /// A random number, the same for all pieces.
        transfer: u64,
        /// The number of the piece, from 0.
        piece: u64,
        /// Whether the reader has no usable snapshot yet.
        is_urgent: bool,
    },
}

/// The response to a [`GroupRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum GroupReply {
    /// The result of verifying watermarks.
    Verdict(WatermarkVerdict),
    /// The next entries. Empty if the backup is up to date.
    Entries(Vec<LoggedEntry>),
    /// The log does not continue the backup, so it needs a new snapshot.
    #[serde(rename = "Gap")]
    NeedsSnapshot,
    /// The backup is from before a recovery.
    Superseded,
    /// The bytes of a piece, or `None` after the last one.
    Piece(Option<ByteBuf>),
}

/// A node sends a leader the watermarks of its disks to be checked against the log, and offers the
/// disks for automatic backups.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VerifyWatermarks {
    /// The node's name. It is empty for a standalone server.
    pub node: String,
    /// The positions of this group that the node's disks, voters and backups have.
    pub watermarks: Vec<NamedPosition>,
    /// Its working disks.
    pub disks: Vec<DiskOffer>,
    /// The number of parity shards of the erasure code, as far as the node knows. SCM's own value
    /// takes precedence.
    pub parity: u32,
}

/// A disk that could keep an automatic backup of a group.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskOffer {
    /// The name under which operators see it.
    pub name: String,
    /// Whether it has a datanode.
    pub has_data: bool,
    /// Whether it has a replica of the group.
    pub has_replica: bool,
    /// Whether its node's replica would rebuild its state from a backup here, if it had no peers.
    pub is_for_state_rebuild: bool,
    /// Its backup, if it keeps one.
    pub backup: Option<BackupStatus>,
    /// The number of other OM groups with a replica or a backup on its node. It is 0 for SCM.
    pub other_om_groups: u32,
}

/// The state of an automatic backup.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct BackupStatus {
    /// The disk that keeps it.
    pub disk: String,
    /// Whether it is usable, or why it is not.
    pub state: ProtectionState,
    /// When its snapshot was begun, if it has one.
    pub taken_ms: Option<UnixMs>,
    /// The index of that snapshot.
    pub snapshot_index: u64,
    /// Whether it is usable, and had all entries a few seconds ago.
    pub is_current: bool,
}

/// The response to [`VerifyWatermarks`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatermarkVerdict {
    /// The newest committed position.
    pub position: LogPosition,
    /// The names of the watermarks that the leader's history lacks. If there are any, the metadata
    /// was rolled back and the group has stopped serving.
    pub foreign: Vec<String>,
    /// The names of the watermarks that prove that a recovery lost more entries than it reported.
    pub late: Vec<String>,
    /// The names of the node's disks that should keep a backup.
    pub backup_disks: Vec<String>,
    /// The size of the state file in bytes.
    pub state_bytes: u64,
    /// From OM: the time against which object locks are evaluated.
    pub lock_ms: UnixMs,
    /// As [`VerifyWatermarks::parity`].
    pub parity: u32,
}

/// The last entry of a backup.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the field names say it all")]
pub struct LogCursor {
    pub index: u64,
    pub term: u64,
    /// Its position, or an earlier one if its leader has not logged an id before it.
    pub position: LogPosition,
}

/// A committed entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoggedEntry {
    /// Its term.
    pub term: u64,
    /// Its bytes. `None` for a change of membership.
    pub data: Option<ByteBuf>,
}

service_calls! {
    /// A request to a node and the type of its response. It needs no leader.
    trait NodeCall;
    /// All requests to a node.
    enum NodeRequest;
    /// All responses of a node.
    enum NodeReply;
    read SurveyNode => NodeSurvey,
    once FenceNode => (),
    read ListBackupFiles => Vec<String>,
    read ReadBackupFile => ByteBuf,
    read MeasureNode => NodeLoad,
    read GetKeyState => KeyState,
    once AdvanceKey => (),
    read GetRecentLog => Vec<LogEntry>,
    read GetSettings => Vec<Setting>,
    read OutlineLogs => Vec<LogOutline>,
}

/// Asks a node which replicas, backups and watermarks of the metadata it has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SurveyNode {
    /// The calling node, if any. This lets nodes discover one that has moved or has no voter.
    pub caller: Option<ProcessIdentity>,
}

/// The response to [`SurveyNode`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeSurvey {
    /// The node's name.
    pub node: String,
    /// The process that answers. A standalone server has no identity.
    pub identity: Option<ProcessIdentity>,
    /// Addresses at which other nodes may be found.
    pub leads: Vec<HostPort>,
    /// The newest watermark of its disks.
    pub watermark: CommitWatermark,
    /// What it holds of each group that it knows, by the group's name.
    pub groups: BTreeMap<String, GroupHoldings>,
}

impl NodeSurvey {
    /// Returns what the node holds of a group.
    pub fn of(&self, group: &str) -> &GroupHoldings {
        static NOTHING: GroupHoldings = GroupHoldings {
            watermarks: Vec::new(),
            replicas: Vec::new(),
            backups: Vec::new(),
            is_unused: true,
        };
        self.groups.get(group).unwrap_or(&NOTHING)
    }
}

/// What a node holds of one group.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupHoldings {
    /// As [`VerifyWatermarks::watermarks`].
    pub watermarks: Vec<NamedPosition>,
    /// Its running replicas.
    pub replicas: Vec<GroupInfo>,
    /// The disks with a usable automatic backup, each with the backup's last position and its time.
    pub backups: Vec<(String, LogPosition, UnixMs)>,
    /// Whether nothing on the node shows that the group has ever had an election.
    pub is_unused: bool,
}

/// Requests the outline of each running replica that a node has of a group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutlineLogs {
    /// The group's name.
    pub group: String,
}

/// Makes a node write a recovery's watermark to its disks, and stop its Raft replicas from before
/// that recovery.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FenceNode {
    /// The watermark, which has only the groups that are recovered.
    pub watermark: CommitWatermark,
}

/// Requests the names of the files of an automatic backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListBackupFiles {
    /// The disk, as in [`GroupHoldings::backups`].
    pub disk: String,
    /// The group's name.
    pub group: String,
}

/// Reads the next bytes of a file of an automatic backup. The response is empty at end of file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the field names say it all")]
pub struct ReadBackupFile {
    pub backup: ListBackupFiles,
    pub name: String,
    /// The first byte.
    pub offset: u64,
}
