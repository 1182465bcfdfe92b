//! Feature levels, which allow rolling upgrades.
//!
//! During an upgrade, old and new binaries run side by side. If a new one wrote a new format or
//! applied a command differently, the old ones would fail or diverge. So each Raft group records a
//! *feature level* in its log, which selects the formats and rules in use. A binary that runs at an
//! older level writes and sends exactly the same bytes as that level's release. The level is raised
//! only when every process supports the new one.
//!
//! See docs/design/consensus.md#feature-levels.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};

use serde::{Deserialize, Serialize};

use crate::cluster::node::{ProcessIdentity, Standing};
use crate::cluster::worker::ReportWorkers;
use crate::host::HostPort;
use crate::storage::domain::NodeHardware;

/// See [`FeatureLevel::add_test_level`].
static HAS_TEST_LEVEL: AtomicBool = AtomicBool::new(false);

/// Says which formats and which rules of `apply` are in use. A release that changes one of them
/// adds a level.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(transparent)]
pub struct FeatureLevel(pub u32);

impl FeatureLevel {
    /// The level of every replica's empty state, until its log raises it. No command is applied at
    /// this level.
    pub const INITIAL: Self = Self(4);
    /// The oldest level at which this binary applies commands.
    pub const BASELINE: Self = Self::V0_4;
    /// The level of 0.4.0, which was not published.
    pub const V0_4: Self = Self(5);
    /// The level of 0.5.0, the first published release. All changes after 0.4.0 share it.
    pub const V0_5: Self = Self(6);
    /// The level of 0.6.0. All changes after 0.5.0 share it.
    pub const V0_6: Self = Self(7);
    /// The lowest level at which this binary serves. An older store is backed up and raised to it
    /// at startup, and older binaries cannot run alongside this one.
    pub const SERVED: Self = Self::V0_6;

    /// Returns the highest level that this binary supports.
    pub fn newest() -> Self {
        Self(Self::V0_6.0 + u32::from(HAS_TEST_LEVEL.load(Ordering::Relaxed)))
    }

    /// Makes this binary support one more level, to imitate the next release. Only the binary for
    /// upgrade tests calls it, at the start of `main`.
    pub fn add_test_level() {
        HAS_TEST_LEVEL.store(true, Ordering::Relaxed);
    }

    /// Returns whether this binary can run at this level.
    pub fn is_supported(self) -> bool {
        (Self::BASELINE..=Self::newest()).contains(&self)
    }
}

impl Default for FeatureLevel {
    fn default() -> Self {
        Self::INITIAL
    }
}

impl fmt::Display for FeatureLevel {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(formatter)
    }
}

/// The version of the binary that a process runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProgramVersion {
    /// Its version, such as `0.5.0`.
    pub version: String,
    /// The highest level that it supports.
    pub level: FeatureLevel,
}

impl ProgramVersion {
    /// Returns the version of this process.
    pub fn own() -> Self {
        Self { version: env!("CARGO_PKG_VERSION").to_owned(), level: FeatureLevel::newest() }
    }
}

/// A process's periodic report to SCM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportProcess {
    /// Its name, its address and its workers.
    pub workers: ReportWorkers,
    /// The version of its binary.
    pub program: ProgramVersion,
    /// Its rack and its disks.
    pub hardware: NodeHardware,
    /// Whether it accepts two cluster keys, because a rotation has not ended.
    pub is_rotating_key: bool,
    /// Absent for a standalone server, and in the report of one disk. SCM updates the node's record
    /// from it.
    pub identity: Option<ProcessIdentity>,
    /// See [`crate::cluster::node::NodeInfo::duplicate_at`].
    pub duplicate_at: Option<HostPort>,
}

/// The response to [`ReportProcess`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportReply {
    /// The names of the paused workers.
    pub paused: BTreeSet<String>,
    /// Whether the process may continue.
    pub standing: Standing,
}

/// Asks SCM for the processes that have reported in the last seconds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListProcesses {}

/// A running process.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessInfo {
    /// The name of its node.
    pub node: String,
    /// Its internal address, if it has one.
    pub address: Option<HostPort>,
    /// The version of its binary.
    pub program: ProgramVersion,
    /// Its rack and its disks.
    pub hardware: NodeHardware,
    /// See [`ReportProcess::is_rotating_key`].
    pub is_rotating_key: bool,
}

/// Asks OM or SCM for the level of its group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetFeatureLevel {}

/// Raises the feature level of an OM or SCM group, unless it is already that high. The caller must
/// have checked that every process supports the level.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaiseFeatureLevel {
    /// The new level.
    pub level: FeatureLevel,
}
