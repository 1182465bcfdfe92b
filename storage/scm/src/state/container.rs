//! The container lifecycle, and the lookup of a container's replicas.
//!
//! ```text
//!     | open()
//!   OPEN        leases are granted
//!     | close()
//!   CLOSING     no new leases; the replicas are told to seal (durably reject new blocks)
//!     | seal()
//!   CLOSED      no new block can be written; may be copied whole
//!     | retire(), which is also allowed in CLOSING
//!   DELETING    the datanodes delete the replicas
//!     | forget() of the last replica
//!   DELETED     the row stays, without replicas
//! ```
//!
//! Invariants:
//! * A container id is an OM group and a number. Numbers are allocated in ascending order and never
//!   reused.
//! * Every VALID replica (one that clients may read) has received every block of the container that
//!   is part of an object, because writers need the acknowledgement of every pipeline member.
//! * CLOSED means that enough VALID replicas to read the container have sealed. No client write
//!   can succeed, because it would need their acknowledgement. The other replicas are sealed when
//!   their datanodes return.
//! * The index table `ACTIVE` lists exactly the OPEN and CLOSING containers. The index table
//!   `REPLICATING` lists exactly those with a replica that is being copied or deleted.
//! * A container becomes DELETING only when OM retires it (declares it permanently empty), or when
//!   a conversion to erasure coding discards it. `coding` describes this, and the additional state
//!   STANDBY.
//!
//! `containers::closing` decides when a container is closed. `replica` has the states of replicas.

use store::{Rows, StoreError, WriteBatch};
use wire::clock::UnixMs;
use wire::ids::{ContainerId, DatanodeId, Generation, LocalId, OmGroupId};
use wire::scm::ContainerState;
use wire::storage::block::{ContainerLocation, DatanodeAddress, ReplicaLocation, Replication};
use wire::storage::erasure::CodedContainer;

use super::{Reply, advance_clock, coding, lease, next_number, pipeline};
use crate::command::{CloseContainers, RaiseContainers, RetireContainer, SealContainer};
use crate::schema::{
    ACTIVE, CONTAINER, CodingLinks, ContainerRow, DATANODE, DatanodeRow, REPLICATING, ReplicaRow,
    ReplicaState, active_containers, container, load, meta, save,
};

/// The generation of a new container's replicas. A copy made later has a higher one.
pub(super) const FIRST_GENERATION: Generation = Generation(1);

/// Returns the minimum number of members of a new container. THREE may start with two, and is then
/// under-replicated.
pub(crate) const fn replicas_min(replication: Replication) -> usize {
    match replication {
        Replication::One | Replication::PinnedOne => 1,
        Replication::Three => 2,
        Replication::Coded(code) => code.shards() as usize,
    }
}

/// Opens a container on `members`.
pub(super) fn open(
    batch: &mut WriteBatch<'_>,
    group: OmGroupId,
    replication: Replication,
    members: Vec<DatanodeId>,
    now_ms: UnixMs,
) -> Result<(ContainerId, ContainerRow), StoreError> {
    let row = new_row(batch, replication, members, FIRST_GENERATION, now_ms)?;
    let id = ContainerId(group.id(next_number(batch, meta::LAST_CONTAINER)?));
    save_container(batch, id, &row)?;
    Ok((id, row))
}

pub(super) fn new_row(
    batch: &mut WriteBatch<'_>,
    replication: Replication,
    members: Vec<DatanodeId>,
    generation: Generation,
    now_ms: UnixMs,
) -> Result<ContainerRow, StoreError> {
    // Shards are numbered in the order of their pipeline, which is sorted.
    let shard_of = |datanode| members.iter().filter(|other| *other < datanode).count() as u8;
    let replicas = members
        .iter()
        .map(|datanode| ReplicaRow {
            datanode: *datanode,
            generation,
            index: replication.code().map_or(0, |_| shard_of(datanode)),
            state: ReplicaState::Valid,
            source: None,
        })
        .collect();
    Ok(ContainerRow {
        state: ContainerState::Open,
        replication,
        pipeline: pipeline::create(batch, members)?,
        generation,
        created_ms: now_ms,
        next_local: LocalId(LocalId::LEVEL_5_BASE.0 + 1),
        last_deletion: 0,
        purged_deletion: 0,
        replicas,
        closing_ms: 0,
        last_generation: generation,
        coding: CodingLinks::default(),
    })
}

/// OPEN -> CLOSING. OM ends the leases of these containers at its next call.
pub(super) fn close(
    batch: &mut WriteBatch<'_>,
    command: &CloseContainers,
) -> Result<Reply, StoreError> {
    let mut open = Vec::new();
    for id in &command.containers {
        if let Some(row) = container(batch, *id)?.filter(|row| row.state == ContainerState::Open) {
            open.push((*id, row));
        }
    }

    let now_ms = advance_clock(batch, command.now_ms)?;
    for (id, mut row) in open {
        row.close(now_ms);
        save_container(batch, id, &row)?;
    }
    Ok(Reply::Done)
}

/// Sets the creation time of open containers to `now_ms` if it is in the future.
pub(super) fn clamp_creation_times(
    batch: &mut WriteBatch<'_>,
    now_ms: UnixMs,
) -> Result<(), StoreError> {
    for id in active_containers(batch)? {
        if let Some(row) = container(batch, id)?
            && row.state == ContainerState::Open
            && row.created_ms > now_ms
        {
            save_container(batch, id, &ContainerRow { created_ms: now_ms, ..row })?;
        }
    }
    Ok(())
}

/// CLOSING -> CLOSED if `sealed` names enough replicas.
pub(super) fn seal(
    batch: &mut WriteBatch<'_>,
    command: &SealContainer,
) -> Result<Reply, StoreError> {
    let Some(mut row) = container(batch, command.container)? else { return Ok(Reply::Done) };
    if row.state == ContainerState::Closing && row.is_sealed_by(&command.sealed) {
        row.state = ContainerState::Closed;
        save_container(batch, command.container, &row)?;
    }
    Ok(Reply::Done)
}

/// Deletes a container that OM has declared empty. OM rejects grants and commits for it from now
/// on.
pub(super) fn retire(
    batch: &mut WriteBatch<'_>,
    command: &RetireContainer,
) -> Result<Reply, StoreError> {
    let id = command.container;
    if id.group() != command.group && !wire::planted::other_group_retires() {
        return Ok(Reply::Refused("the container belongs to another OM group"));
    }
    let Some(row) = container(batch, id)? else {
        return Ok(Reply::Refused("this container was never opened"));
    };
    match row.state {
        ContainerState::Open => return Ok(Reply::Refused("the container is open")),
        ContainerState::Deleting | ContainerState::Deleted => return Ok(Reply::Done),
        // OM has no blocks under this id, whatever the container holds.
        _ if row.coding.origin.is_some() && !wire::planted::coded_container_retired() => {
            return Ok(Reply::Refused("the container holds the blocks of another one"));
        }
        _ if lease::is_leased(batch, id)? => {
            return Ok(Reply::Refused("a lease of the container stands"));
        }
        ContainerState::Closing | ContainerState::Closed | ContainerState::Standby => {}
    }

    for (id, mut row) in coding::lineage(batch, id, &row)? {
        row.state = ContainerState::Deleting;
        row.delete_replicas();
        save_container(batch, id, &row)?;
    }
    Ok(Reply::Done)
}

/// Raises the containers of the type `from` to three replicas. An open container is closed, because
/// its writers know only one member.
pub(super) fn raise(
    batch: &mut WriteBatch<'_>,
    command: &RaiseContainers,
    from: Replication,
) -> Result<Reply, StoreError> {
    let mut raised = Vec::new();
    for id in &command.containers {
        let found = container(batch, *id)?.filter(|row| row.replication == from);
        if let Some(row) = found {
            raised.push((*id, row));
        }
    }

    let now_ms = advance_clock(batch, command.now_ms)?;
    for (id, mut row) in raised {
        row.replication = Replication::Three;
        if row.state == ContainerState::Open {
            row.close(now_ms);
        }
        save_container(batch, id, &row)?;
    }
    Ok(Reply::Done)
}

/// Writes a container's row, and its entries in `ACTIVE` and `REPLICATING`.
pub(super) fn save_container(
    batch: &mut WriteBatch<'_>,
    id: ContainerId,
    row: &ContainerRow,
) -> Result<(), StoreError> {
    let row_key = id.to_be_bytes();
    let is_active = matches!(row.state, ContainerState::Open | ContainerState::Closing);
    let is_replicating = row
        .replicas
        .iter()
        .any(|replica| matches!(replica.state, ReplicaState::Copying | ReplicaState::Deleting));

    for (table, is_in) in [(ACTIVE, is_active), (REPLICATING, is_replicating)] {
        let was_in = batch.get(table, &row_key)?.is_some();
        match (was_in, is_in) {
            (false, true) => save(batch, table, &row_key, &())?,
            (true, false) => {
                batch.delete(table, &row_key)?;
            }
            _ => {}
        }
    }
    save(batch, CONTAINER, &row_key, row)
}

impl ContainerRow {
    /// Returns the replicas that hold every acknowledged block.
    pub(crate) fn valid(&self) -> impl Iterator<Item = &ReplicaRow> + Clone {
        self.replicas.iter().filter(|replica| replica.state == ReplicaState::Valid)
    }

    /// OPEN -> CLOSING.
    pub(super) fn close(&mut self, now_ms: UnixMs) {
        self.state = ContainerState::Closing;
        self.closing_ms = now_ms;
    }

    /// Marks all replicas for deletion.
    pub(super) fn delete_replicas(&mut self) {
        for replica in &mut self.replicas {
            (replica.state, replica.source) = (ReplicaState::Deleting, None);
        }
        self.finish_deleting();
    }

    /// DELETING -> DELETED once no replica is left.
    pub(super) fn finish_deleting(&mut self) {
        if self.state == ContainerState::Deleting && self.replicas.is_empty() {
            self.state = ContainerState::Deleted;
        }
    }

    /// Returns the highest generation ever assigned to a replica.
    pub(crate) fn last_generation(&self) -> Generation {
        let of_replicas = self.replicas.iter().map(|replica| replica.generation).max();
        self.last_generation.max(self.generation).max(of_replicas.unwrap_or_default())
    }

    /// Whether enough VALID replicas to read the container are in the list.
    pub(crate) fn is_sealed_by(&self, sealed: &[(DatanodeId, Generation)]) -> bool {
        let is_sealed = |replica: &&ReplicaRow| sealed.contains(&replica.key());
        self.distinct(self.valid().filter(is_sealed)) >= self.replication.needed()
    }
}

/// Returns where the blocks of a container can be read. None if it does not exist or has been
/// deleted.
pub(crate) fn locate(
    rows: &impl Rows,
    id: ContainerId,
) -> Result<Option<ContainerLocation>, StoreError> {
    match coding::find_serving(rows, id)? {
        Some((id, row)) if row.state != ContainerState::Deleted => {
            let valid = row.valid().map(|replica| (replica, replica.generation));
            location(rows, id, &row, valid).map(Some)
        }
        _ => Ok(None),
    }
}

/// Returns where these replicas of a container are. Each comes with the generation of its file.
pub(crate) fn location<'a>(
    rows: &impl Rows,
    id: ContainerId,
    row: &ContainerRow,
    replicas: impl Iterator<Item = (&'a ReplicaRow, Generation)>,
) -> Result<ContainerLocation, StoreError> {
    let replicas = replicas.map(|(replica, generation)| {
        let datanode = address(rows, replica.datanode)?;
        Ok(ReplicaLocation { datanode, generation, index: replica.index })
    });
    Ok(ContainerLocation {
        container: row.origin(id),
        replicas: replicas.collect::<Result<_, StoreError>>()?,
        coded: row.replication.code().map(|code| CodedContainer { container: id, code }),
        is_settled: row.state == ContainerState::Closed
            && row.valid().count() == row.replication.width()
            && row.distinct(row.valid()) == row.replication.width(),
    })
}

/// Returns a datanode's current address.
pub(crate) fn address(rows: &impl Rows, id: DatanodeId) -> Result<DatanodeAddress, StoreError> {
    let row: Option<DatanodeRow> = load(rows, DATANODE, id.0.as_bytes())?;
    Ok(DatanodeAddress { id, address: row.and_then(|row| row.address) })
}
