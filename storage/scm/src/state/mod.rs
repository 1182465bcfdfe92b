//! SCM's Raft state machine, which applies commands to rows.
//!
//! Every replica must compute the same rows, so this module uses no clock, randomness or
//! configuration. The leader makes its decisions on a view that may be outdated by the time a
//! command is applied, so `apply` checks the preconditions again. Applying a command twice is
//! harmless.
//!
//! Datanode liveness and reports are not replicated. They exist only in the leader's memory
//! (`nodes`).

mod changes;
mod coding;
mod container;
mod datanode;
mod deletion;
mod lease;
pub(crate) mod node;
pub(crate) mod om_era;
mod pipeline;
mod replica;
mod restore;
#[cfg(test)]
mod tests;
mod token_key;

use std::collections::BTreeSet;
use std::sync::Arc;

use consensus::{Entry, Restoration, StateMachine};
use store::{Rows, StoreError, Table, WriteBatch};
use wire::clock::UnixMs;
use wire::cluster::worker::PauseWorker;
use wire::scm::Lease;
use wire::storage::block::Replication;

pub(crate) use self::changes::RowChanges;
pub(crate) use self::coding::{find_serving, formation, lineage, policy, serving};
pub(crate) use self::container::{address, locate, location, replicas_min};
pub(crate) use self::datanode::logged_domain;
pub(crate) use self::deletion::{PASS_CONTAINERS_MAX, PURGE_MAX};
pub(crate) use self::lease::is_unused;
pub(crate) use self::restore::{is_unconfirmed, last_restore};
pub(crate) use self::token_key::live_keys;
use crate::command::Command;
use crate::schema::{META, TABLES, load, meta, save};

/// The result of a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Reply {
    /// The command took effect, now or earlier.
    Done,
    /// The lease that was granted, now or before.
    Lease(Box<Lease>),
    /// No open container is suitable, and the command specifies no datanodes for a new one.
    NoContainer,
    /// An earlier part of the batch is missing, because another batch with the same number came in
    /// between.
    OutOfOrder,
    /// The command was rejected for this reason and had no effect.
    Refused(&'static str),
}

/// SCM as a state machine. All of its state is in rows.
#[derive(Debug, Default)]
pub(crate) struct ScmState {
    /// Tells the leader which rows have changed. It has no effect on them.
    pub(crate) changes: Arc<RowChanges>,
}

impl StateMachine for ScmState {
    type Reply = Reply;
    const TABLES: &'static [Table] = TABLES;
    const HISTORY: Option<Table> = Some(crate::schema::HISTORY);

    fn apply(&mut self, batch: &mut WriteBatch<'_>, entry: Entry<'_>) -> Result<Reply, StoreError> {
        let unknown = |_| StoreError::UnknownEntry { index: entry.index };
        let reply = apply(batch, Command::decode(entry.command).map_err(unknown)?)?;
        self.changes.record(batch, entry);
        Ok(reply)
    }

    fn restored(batch: &mut WriteBatch<'_>, restoration: Restoration) -> Result<(), StoreError> {
        restore::begin(batch, restoration)
    }
}

/// Applies one command.
pub(crate) fn apply(batch: &mut WriteBatch<'_>, command: Command) -> Result<Reply, StoreError> {
    if command.awaits_confirmation() && is_unconfirmed(batch)? {
        return Ok(Reply::Refused("the restore is not confirmed"));
    }

    match command {
        Command::GrantLease(command) => lease::grant(batch, command),
        Command::ReturnLeases(command) => lease::return_leases(batch, &command),
        Command::CloseContainers(command) => container::close(batch, &command),
        Command::SealContainer(command) => container::seal(batch, &command),
        Command::LogDeletions(command) => deletion::log(batch, command),
        Command::PassDeletions(command) => deletion::pass(batch, &[command]),
        Command::PassManyDeletions(commands) => deletion::pass(batch, &commands),
        Command::RegisterDatanode(command) => datanode::register(batch, command),
        Command::AddTokenKey(command) => token_key::add(batch, &command),
        Command::RetireContainer(command) => container::retire(batch, &command),
        Command::RaiseContainers(command) => container::raise(batch, &command, Replication::One),
        Command::UnpinContainers(command) => {
            container::raise(batch, &command, Replication::PinnedOne)
        }
        Command::InvalidateReplicas(command) => replica::invalidate(batch, &command),
        Command::BeginCopy(command) => replica::begin_copy(batch, &command),
        Command::EndCopy(command) => replica::end_copy(batch, &command),
        Command::KeepReplica(command) => replica::keep(batch, &command),
        Command::ReinstateReplica(command) => replica::reinstate(batch, &command),
        Command::DeleteReplicas(command) => replica::delete(batch, &command),
        Command::ForgetReplicas(command) => replica::forget(batch, &command),
        Command::SetDatanode(command) => datanode::set(batch, &command),
        Command::ForgetDatanode(command) => datanode::forget(batch, &command),
        Command::StartScrub(now_ms) => start_scrub(batch, now_ms),
        Command::SetClockBack(now_ms) => set_clock_back(batch, now_ms),
        Command::PauseWorker(command) => pause_worker(batch, command),
        Command::AdoptReplicas(command) => restore::adopt(batch, &command),
        Command::BeginOmEra(command) => om_era::begin(batch, &command),
        Command::ConfirmRestore => restore::confirm(batch),
        Command::SetFailureDomain(command) => datanode::set_domain(batch, &command),
        Command::SetCoding(policy) => coding::set_policy(batch, &policy),
        Command::BeginCoding(command) => coding::begin(batch, &command),
        Command::EndCoding(command) => coding::end(batch, &command),
        Command::ActivateContainer(id) => coding::activate(batch, id),
        Command::DiscardStandby(id) => coding::discard(batch, id),
        Command::RebuildShard(command) => coding::rebuild(batch, &command),
        Command::RegisterNode(command) => node::register(batch, command),
        Command::RemoveNode(id) => node::remove(batch, id),
        Command::UnregisterNode(id) => node::unregister(batch, id).map(|()| Reply::Done),
        Command::AdvanceFormation(command) => coding::advance_formation(batch, command),
    }
}

/// Increments a counter in [`META`] and returns its new value. The first value is 1.
fn next_number(batch: &mut WriteBatch<'_>, name: &[u8]) -> Result<u64, StoreError> {
    let number = last_number(batch, name)? + 1;
    save(batch, META, name, &number)?;
    Ok(number)
}

/// Returns the last value of a counter, or 0 if it was never used.
fn last_number(rows: &impl Rows, name: &[u8]) -> Result<u64, StoreError> {
    Ok(load(rows, META, name)?.unwrap_or(0))
}

/// Sets the state machine's time back, along with the creation times of open containers and token
/// keys.
fn set_clock_back(batch: &mut WriteBatch<'_>, now_ms: UnixMs) -> Result<Reply, StoreError> {
    save(batch, META, meta::CLOCK, &now_ms)?;
    container::clamp_creation_times(batch, now_ms)?;
    token_key::clamp_creation_times(batch, now_ms)?;
    Ok(Reply::Done)
}

/// Returns the state's time: the latest of any command since [`set_clock_back`].
fn advance_clock(batch: &mut WriteBatch<'_>, now_ms: UnixMs) -> Result<UnixMs, StoreError> {
    let last_ms = last_number(batch, meta::CLOCK)?;
    if now_ms > last_ms {
        save(batch, META, meta::CLOCK, &now_ms)?;
    }
    Ok(now_ms.max(last_ms))
}

/// Returns the number of the latest request for a scrub, or 0 if there was none.
pub(crate) fn scrub_request(rows: &impl Rows) -> Result<u64, StoreError> {
    last_number(rows, meta::SCRUB_REQUEST)
}

/// Numbers a request for a scrub by its time, so that an SCM that was restored from a backup does
/// not repeat a number that disks have completed.
fn start_scrub(batch: &mut WriteBatch<'_>, now_ms: UnixMs) -> Result<Reply, StoreError> {
    let number = now_ms.max(scrub_request(batch)? + 1);
    save(batch, META, meta::SCRUB_REQUEST, &number)?;
    Ok(Reply::Done)
}

/// Returns the names of the paused workers.
pub(crate) fn paused_workers(rows: &impl Rows) -> Result<BTreeSet<String>, StoreError> {
    Ok(load(rows, META, meta::PAUSED_WORKERS)?.unwrap_or_default())
}

fn pause_worker(batch: &mut WriteBatch<'_>, command: PauseWorker) -> Result<Reply, StoreError> {
    let mut paused = paused_workers(batch)?;
    if command.is_paused {
        paused.insert(command.name);
    } else {
        paused.remove(&command.name);
    }

    if paused.is_empty() {
        batch.delete(META, meta::PAUSED_WORKERS)?;
    } else {
        save(batch, META, meta::PAUSED_WORKERS, &paused)?;
    }
    Ok(Reply::Done)
}
