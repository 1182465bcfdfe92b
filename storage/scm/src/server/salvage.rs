//! Repairs a stopped SCM whose log is damaged: cuts the log there, and makes up for what is lost.
//!
//! SCM logs nothing on behalf of clients. But lost commands may have opened containers and granted
//! ids. So the command that follows the cut restores the containers that OM knows, and skips all
//! such numbers (`state::container`).
//!
//! Not here: the log (`consensus`), asking the operator (`cli`).

use std::collections::BTreeSet;

use consensus::{OfflineReplica, OpenError, StoreError};
use wire::block::Replication;
use wire::clock;
use wire::ids::{ContainerId, DatanodeId};
use wire::scm::Lease;

use super::open::group_config;
use crate::command::{Command, KnownContainer, MakeUpForLoss};
use crate::config::ScmConfig;
use crate::schema::{META, container, datanodes, load, meta};
use crate::state::{FIRST_GENERATION, ScmState};

/// How many numbers to skip. The state is written every few seconds, so far fewer can have been
/// given since.
const NUMBERS_SKIPPED: u64 = 1 << 20;

/// A stopped SCM, which no process has open.
pub struct StoppedScm(OfflineReplica);

impl StoppedScm {
    /// Reads SCM's directory as a start does. Blocking.
    ///
    /// # Errors
    /// Says what the operator can do.
    pub fn open(config: &ScmConfig) -> Result<Self, OpenError> {
        Ok(Self(OfflineReplica::open::<ScmState>(&group_config(config)?)?))
    }

    /// Returns what is wrong with the log. None if SCM can start as it is.
    pub fn damage(&self) -> Option<&str> {
        self.0.damage()
    }

    /// Returns how many log entries would be lost, if that is known.
    pub fn lost(&self) -> Option<u64> {
        self.0.lost().count
    }

    /// Cuts the log at the first missing entry. `leases` are OM's, and `containers` are those with
    /// OM's blocks. Returns the names of the damaged files, which stay in the directory.
    ///
    /// # Errors
    /// If the directory cannot be written.
    pub fn salvage(
        self,
        leases: Vec<Lease>,
        containers: BTreeSet<ContainerId>,
    ) -> Result<Vec<String>, OpenError> {
        let unreadable = |source| self.0.unreadable(source);
        let last_container = containers.last().map_or(0, |container| container.0);
        let last_number =
            self.last_number(&leases).map_err(unreadable)?.max(last_container + NUMBERS_SKIPPED);

        let closed = self.closed(&leases, containers).map_err(unreadable)?;
        let known = leases.iter().map(|lease| KnownContainer {
            container: lease.container,
            generation: lease.generation,
            replication: lease.pipeline.replication,
            members: lease.pipeline.members.iter().map(|member| member.id).collect(),
        });
        let containers = known.chain(closed).collect();

        let command = MakeUpForLoss { containers, last_number, now_ms: clock::now_ms() };
        self.0.salvage(Command::MakeUpForLoss(command).encode())
    }

    /// Returns those of OM's containers that the state does not know. Only leases say which
    /// datanodes a container is on. But if there is only one datanode, the container must be there.
    fn closed(
        &self,
        leases: &[Lease],
        containers: BTreeSet<ContainerId>,
    ) -> Result<Vec<KnownContainer>, StoreError> {
        let view = self.0.view()?;
        let mut known: BTreeSet<DatanodeId> = datanodes(&view)?.into_keys().collect();
        known.extend(
            leases.iter().flat_map(|lease| &lease.pipeline.members).map(|member| member.id),
        );
        for command in self.0.kept().chain(self.0.lost().readable) {
            if let Ok(Command::RegisterDatanode(command)) = Command::decode(command) {
                known.insert(command.datanode.id);
            }
        }

        let mut closed = Vec::new();
        if known.len() == 1 {
            for id in containers {
                if container(&view, id)?.is_none() {
                    closed.push(KnownContainer {
                        container: id,
                        generation: FIRST_GENERATION,
                        replication: Replication::One,
                        members: known.iter().copied().collect(),
                    });
                }
            }
        }
        Ok(closed)
    }

    /// Returns a number that no container and no lease has reached.
    fn last_number(&self, leases: &[Lease]) -> Result<u64, StoreError> {
        let view = self.0.view()?;
        let of_rows =
            [meta::LAST_CONTAINER, meta::LAST_LEASE].map(|name| load::<u64>(&view, META, name));
        let known = leases.iter().map(|lease| lease.container.0.max(lease.id.0)).max().unwrap_or(0);
        let mut last = known;
        for found in of_rows {
            last = last.max(found?.unwrap_or(0));
        }
        // Each command gives at most one number.
        Ok(last + self.0.kept().count() as u64 + NUMBERS_SKIPPED)
    }
}
