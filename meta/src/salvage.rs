//! A stopped OM whose log is damaged. Describes what would be lost, and cuts the log before the
//! damage.
//!
//! The datanodes may have blocks whose ids were lent by lost commands. So the command that follows
//! the cut ends all leases that the rest of the log knows, and none of their ids is lent again.
//! Leases that only the lost part knew are returned by the first comparison with SCM.
//! The blocks of the lost commits become orphans, which are kept until an operator confirms
//! the loss.
//!
//! Not here: the log (consensus), asking the operator (cli).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use consensus::{OfflineReplica, OpenError, StoreError};
use wire::clock;
use wire::ids::{ContainerId, LeaseId};
use wire::scm::Lease;

use crate::config::OmConfig;
use crate::server::group_config;
use crate::state::command::{AddLease, Command, NoteSalvage, Stamp};
use crate::state::schema::BLOCK;
use crate::state::{OmState, RowsExt, lease};

/// An OM that no process has open.
pub struct StoppedOm(OfflineReplica);

impl StoppedOm {
    /// Reads the directory as a start does. Blocking.
    ///
    /// # Errors
    /// The error says what the operator can do.
    pub fn open(config: &OmConfig) -> Result<Self, OpenError> {
        Ok(Self(OfflineReplica::open::<OmState>(&group_config(config))?))
    }

    /// Returns what is wrong with the log. None if OM can start as it is.
    pub fn damage(&self) -> Option<&str> {
        self.0.damage()
    }

    /// Returns how many log entries would be lost, if that is known, and a description of the
    /// readable ones that a client asked for.
    pub fn lost(&self) -> (Option<u64>, Vec<String>) {
        let lost = self.0.lost();
        (lost.count, lost.readable.into_iter().filter_map(describe).collect())
    }

    /// Returns the leases that OM will have after its start.
    ///
    /// # Errors
    /// If the rows cannot be read.
    pub fn leases(&self) -> Result<Vec<Lease>, StoreError> {
        let of_rows = lease::all(&self.0.view()?)?.into_iter().map(|(id, row)| {
            let (container, generation, first) = (row.container, row.generation, row.first);
            (
                id,
                Lease {
                    id,
                    container,
                    generation,
                    first,
                    count: row.count,
                    pipeline: row.pipeline,
                },
            )
        });
        let mut leases: BTreeMap<LeaseId, Lease> = of_rows.collect();

        for command in self.0.kept() {
            if let Some((_, Command::AddLease(AddLease { lease }))) = Command::decode(command) {
                leases.insert(lease.id, lease);
            }
        }
        Ok(leases.into_values().collect())
    }

    /// Returns the containers that have blocks of this OM. The leases do not tell this, because
    /// they end when a container is closed.
    ///
    /// # Errors
    /// If the rows cannot be read.
    pub fn containers(&self) -> Result<BTreeSet<ContainerId>, StoreError> {
        let view = self.0.view()?;
        let mut found = BTreeSet::new();
        let mut next = Some(0);

        // Read one row of each container, then skip to the next container.
        while let Some(from) = next.take() {
            view.scan_readable(BLOCK, &u64::to_be_bytes(from), None, &mut |row_key, _| {
                let container = row_key.first_chunk().map(|bytes| u64::from_be_bytes(*bytes));
                found.extend(container.map(ContainerId));
                next = container.and_then(|container| container.checked_add(1));
                Ok(ControlFlow::Break(()))
            })?;
        }
        Ok(found)
    }

    /// Cuts the log at the first missing entry. Returns the names of the damaged files, which stay
    /// in the directory.
    ///
    /// # Errors
    /// If the directory cannot be read or written.
    pub fn salvage(self) -> Result<Vec<String>, OpenError> {
        let leases = self.leases().map_err(|source| self.0.unreadable(source))?;
        let end = NoteSalvage { leases: leases.iter().map(|lease| lease.id).collect() };
        self.0.salvage(Command::from(end).encode(Stamp::at(clock::now_ms())).to_vec())
    }
}

/// Describes a client's write, deletion or creation. Returns None for all other commands.
fn describe(command: &[u8]) -> Option<String> {
    let (_, command) = Command::decode(command)?;
    Some(match command {
        Command::CommitKey(body) => format!("write of s3://{}/{}", body.bucket.name, body.key),
        Command::CopyKey(body) => format!("copy to s3://{}/{}", body.bucket.name, body.key),
        Command::CompleteUpload(body) => {
            format!("multipart upload of s3://{}/{}", body.bucket.name, body.key)
        }
        Command::DeleteKeys(body) => {
            let keys: Vec<String> = body
                .keys
                .iter()
                .map(|(key, _)| format!("s3://{}/{key}", body.bucket.name))
                .collect();
            format!("deletion of {}", keys.join(", "))
        }
        Command::CreateBucket(body) => format!("creation of bucket {}", body.name),
        Command::DeleteBucket(body) => format!("deletion of bucket {}", body.bucket.name),
        _ => return None,
    })
}
