//! A note outside a group's directory that its replica has run before, and so may have voted.
//!
//! A replica that lost its directory has forgotten its votes and what it acknowledged. Under its
//! old raft id it could vote a second time in one term, or be counted for entries that it does not
//! hold. The result would be two leaders or a lost write. Nothing inside the directory can tell
//! such a replica from a new one. So the note is kept elsewhere, beside the node's configuration
//! and keys, which survive an emptied or replaced data disk.
//!
//! ```text
//!  directory made, durable --> note durable --> the replica votes for the first time
//!  at the next start: note and no directory --> refused
//! ```
//!
//! The note's name contains group, raft id and incarnation. So a node that joins again under a new
//! id has no note.
//!
//! Invariants:
//! * A replica sends nothing before its note is durable, unless it has no place for one (a cluster
//!   of one process).
//!
//! Not here: where notes are kept (the configuration's part).

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use platform::disk::{DiskIo, OpenMode};
use uuid::Uuid;
use wire::group::Member;

use crate::error::OpenError;

/// The text for a person who finds the note.
const TEXT: &str = "A replica of this cluster's metadata has lived on this node, in the \
                    directory that the configuration names. Should that be lost, it must not \
                    begin anew under its old raft id. Leave this file.\n";

/// Where the notes of a node's replicas are kept, apart from their directories.
#[derive(Debug, Clone)]
pub struct ReplicaMarkers {
    disk: Arc<dyn DiskIo>,
}

impl ReplicaMarkers {
    /// Keeps notes in a directory that is not lost together with a group's, or before it.
    pub fn new(disk: Arc<dyn DiskIo>) -> Self {
        ReplicaMarkers { disk }
    }

    /// Returns whether this member of a group has run on this node. Blocking.
    ///
    /// # Errors
    /// If the directory cannot be read.
    pub fn has_run(&self, group: &str, member: &Member) -> Result<bool, OpenError> {
        self.is_set(&note_name(group, member.raft_id, member.incarnation))
    }

    fn path(&self, name: &str) -> PathBuf {
        PathBuf::from(self.disk.name()).join(name)
    }

    /// Returns whether the note of this name exists.
    pub(crate) fn is_set(&self, name: &str) -> Result<bool, OpenError> {
        let names = self.disk.list().map_err(|source| self.failed("look for", name, source))?;
        Ok(names.iter().any(|found| found == name))
    }

    /// Returns the error for a fresh directory whose replica has run before.
    pub(crate) fn wiped(&self, name: &str, dir: PathBuf, raft_id: u64) -> OpenError {
        OpenError::Wiped { dir, note: self.path(name), raft_id }
    }

    /// Records durably that the replica has run.
    pub(crate) fn set(&self, name: &str) -> Result<(), OpenError> {
        if self.is_set(name)? {
            return Ok(());
        }
        let disk = &*self.disk;
        let written = disk
            .open(name, OpenMode::Either)
            .and_then(|file| file.write_at(0, &[TEXT.as_bytes()]).and_then(|()| file.sync_all()))
            .and_then(|()| disk.sync_names());
        written.map_err(|source| self.failed("write", name, source))
    }

    fn failed(&self, action: &'static str, name: &str, source: io::Error) -> OpenError {
        OpenError::MarkerFile { action, path: self.path(name), source }
    }
}

/// Returns the note's name.
pub(crate) fn note_name(group: &str, raft_id: u64, incarnation: Uuid) -> String {
    format!("{group}-{raft_id}-{incarnation}.lived")
}
