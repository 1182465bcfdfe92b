//! The life of a container.
//!
//! ```text
//!     | open()
//!   OPEN        leases are granted
//!     | close(), degrade()
//!   CLOSING     no new leases; every VALID replica is told to seal
//!     | seal()
//!   CLOSED      never written again; may be copied whole
//!     | retire()
//!   DELETING    replicas are dropped
//!     | forget() of the last replica
//!   DELETED     the row stays
//! ```
//!
//! Invariants:
//! * Ids are given once, in ascending order, also across restarts.
//! * Every VALID replica holds every acknowledged block. So `degrade` answers `Accepted` only if
//!   every replica that is VALID afterwards has acknowledged, and if these are in enough failure
//!   domains.
//! * CLOSED means that every VALID replica has durably sealed, and that there is at least one.
//! * A container is in `active` exactly while it is OPEN or CLOSING. It is in `tended` exactly
//!   while one of its replicas is COPYING or DELETING.
//! * Only OM makes a container DELETING.
//!
//! Not here: why a container is closed (`prepare`), what becomes of its replicas (`replica`).

use consensus::{Rows, StoreError, WriteBatch};
use wire::block::{ContainerLocation, DatanodeAddress, ReplicaLocation, Replication};
use wire::clock::UnixMs;
use wire::ids::{ContainerId, DatanodeId, Generation, LocalId};
use wire::scm::{ContainerState, DegradeDecision};

use super::{Reply, advance_clock, datanode, last_number, lease, next_number, pipeline};
use crate::command::{
    CloseContainers, DegradeContainer, MakeUpForLoss, RaiseContainers, SealContainer,
};
use crate::schema::{
    ACTIVE, CONTAINER, ContainerRow, DATANODE, DatanodeRow, META, ReplicaRow, ReplicaState, TENDED,
    active_containers, container, load, meta, save,
};

/// The generation of a new container's replicas. A copy made later has a higher one.
pub(crate) const FIRST_GENERATION: Generation = Generation(1);

/// Returns the minimum number of members of a new container. Two are enough for THREE,
/// under-replicated at first.
pub(crate) const fn replicas_min(replication: Replication) -> usize {
    match replication {
        Replication::One => 1,
        Replication::Three => 2,
    }
}

/// Opens a container on `members`.
pub(super) fn open(
    batch: &mut WriteBatch<'_>,
    replication: Replication,
    members: Vec<DatanodeId>,
    now_ms: UnixMs,
) -> Result<(ContainerId, ContainerRow), StoreError> {
    let row = new_row(batch, replication, members, FIRST_GENERATION, now_ms)?;
    let id = ContainerId(next_number(batch, meta::LAST_CONTAINER)?);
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
    let replicas = members
        .iter()
        .map(|datanode| ReplicaRow {
            datanode: *datanode,
            generation,
            index: 0,
            state: ReplicaState::Valid,
            source: None,
        })
        .collect();

    Ok(ContainerRow {
        state: ContainerState::Open,
        replication,
        pipeline: pipeline::create(batch, replication, members)?,
        generation,
        created_ms: now_ms,
        next_local: LocalId(1),
        last_deletion: 0,
        purged_deletion: 0,
        replicas,
        closing_ms: 0,
        last_generation: generation,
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

/// Makes the open containers from the future count as opened now.
pub(super) fn date_back(batch: &mut WriteBatch<'_>, now_ms: UnixMs) -> Result<(), StoreError> {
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

/// CLOSING -> CLOSED if `sealed` names every VALID replica.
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

/// Decides on a writer whose blocks are only on `acknowledged`. If the container is OPEN, the other
/// replicas become INVALID and it takes no more writes. Later no replica is invalidated, because
/// another writer may rely on it. The writer is then accepted only if no VALID replica lacks its
/// blocks.
pub(super) fn degrade(
    batch: &mut WriteBatch<'_>,
    command: &DegradeContainer,
) -> Result<Reply, StoreError> {
    let refused = Ok(Reply::Degraded(DegradeDecision::Refused));
    let Some(mut row) = container(batch, command.container)? else { return refused };
    if row.generation != command.generation {
        return refused;
    }

    let has_it = |replica: &ReplicaRow| command.acknowledged.contains(&replica.datanode);
    let holders: Vec<DatanodeId> =
        row.valid().filter(|replica| has_it(replica)).map(|replica| replica.datanode).collect();
    if datanode::domains(batch, &holders)? < replicas_min(row.replication) {
        return refused;
    }

    match row.state {
        ContainerState::Open => {
            let now_ms = advance_clock(batch, command.now_ms)?;
            if !wire::planted::degraded_stays_valid() {
                for replica in &mut row.replicas {
                    if replica.state == ReplicaState::Valid && !has_it(replica) {
                        replica.state = ReplicaState::Invalid;
                    }
                }
            }
            row.close(now_ms);
            save_container(batch, command.container, &row)?;
        }
        ContainerState::Closing | ContainerState::Closed => {
            if !row.valid().all(has_it) {
                return refused;
            }
        }
        ContainerState::Deleting | ContainerState::Deleted => return refused,
    }
    Ok(Reply::Degraded(DegradeDecision::Accepted))
}

/// Deletes a container that OM has declared empty. OM refuses grants and commits for it from now
/// on.
pub(super) fn retire(batch: &mut WriteBatch<'_>, id: ContainerId) -> Result<Reply, StoreError> {
    let Some(mut row) = container(batch, id)? else {
        return Ok(Reply::Refused("this container was never opened"));
    };
    match row.state {
        ContainerState::Open => return Ok(Reply::Refused("the container is open")),
        ContainerState::Closing | ContainerState::Closed if lease::is_leased(batch, id)? => {
            return Ok(Reply::Refused("a lease of the container stands"));
        }
        ContainerState::Deleting | ContainerState::Deleted => return Ok(Reply::Done),
        ContainerState::Closing | ContainerState::Closed => {}
    }

    row.state = ContainerState::Deleting;
    for replica in &mut row.replicas {
        replica.state = ReplicaState::Deleting;
        replica.source = None;
    }
    row.finish_deleting();
    save_container(batch, id, &row)?;
    Ok(Reply::Done)
}

/// Raises containers of one replica to three. Writers of an open one know only one member, so it is
/// closed.
pub(super) fn raise(
    batch: &mut WriteBatch<'_>,
    command: &RaiseContainers,
) -> Result<Reply, StoreError> {
    let mut raised = Vec::new();
    for id in &command.containers {
        let found = container(batch, *id)?.filter(|row| row.replication == Replication::One);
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

/// Makes up for a lost end of the log, and with it lost ids. Closes all open containers, continues
/// numbers far beyond the last known ones, and restores containers that OM knows but the rest of
/// the log does not.
pub(super) fn make_up_for_loss(
    batch: &mut WriteBatch<'_>,
    command: MakeUpForLoss,
) -> Result<Reply, StoreError> {
    let now_ms = advance_clock(batch, command.now_ms)?;
    for id in active_containers(batch)? {
        if let Some(mut row) = container(batch, id)?.filter(|row| row.state == ContainerState::Open)
        {
            row.close(now_ms);
            save_container(batch, id, &row)?;
        }
    }

    for known in command.containers {
        if container(batch, known.container)?.is_some() {
            continue;
        }
        let mut row = new_row(batch, known.replication, known.members, known.generation, now_ms)?;
        row.close(now_ms);
        save_container(batch, known.container, &row)?;
    }

    for name in [meta::LAST_CONTAINER, meta::LAST_LEASE] {
        let last = last_number(batch, name)?.max(command.last_number);
        save(batch, META, name, &last)?;
    }
    Ok(Reply::Done)
}

/// Writes a container's row, and its entries in `active` and `tended`.
pub(super) fn save_container(
    batch: &mut WriteBatch<'_>,
    id: ContainerId,
    row: &ContainerRow,
) -> Result<(), StoreError> {
    let row_key = id.to_be_bytes();
    let is_active = matches!(row.state, ContainerState::Open | ContainerState::Closing);
    let is_tended = row
        .replicas
        .iter()
        .any(|replica| matches!(replica.state, ReplicaState::Copying | ReplicaState::Deleting));

    for (table, is_in) in [(ACTIVE, is_active), (TENDED, is_tended)] {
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

    /// DELETING -> DELETED once no replica is left.
    pub(super) fn finish_deleting(&mut self) {
        if self.state == ContainerState::Deleting && self.replicas.is_empty() {
            self.state = ContainerState::Deleted;
        }
    }

    /// Returns the highest generation ever given to a replica.
    pub(crate) fn last_generation(&self) -> Generation {
        let of_replicas = self.replicas.iter().map(|replica| replica.generation).max();
        self.last_generation.max(self.generation).max(of_replicas.unwrap_or_default())
    }

    /// Whether every VALID replica is in the list.
    pub(crate) fn is_sealed_by(&self, sealed: &[(DatanodeId, Generation)]) -> bool {
        self.valid().count() > 0
            && self.valid().all(|replica| sealed.contains(&(replica.datanode, replica.generation)))
    }
}

/// Returns where a container can be read. None if it does not exist or has been deleted.
pub(crate) fn locate(
    rows: &impl Rows,
    id: ContainerId,
) -> Result<Option<ContainerLocation>, StoreError> {
    let Some(row) = container(rows, id)?.filter(|row| row.state != ContainerState::Deleted) else {
        return Ok(None);
    };
    let mut replicas = Vec::new();
    for replica in row.valid() {
        let datanode = address(rows, replica.datanode)?;
        replicas.push(ReplicaLocation { datanode, generation: replica.generation });
    }
    Ok(Some(ContainerLocation { container: id, replicas }))
}

/// Returns a datanode's current address.
pub(crate) fn address(rows: &impl Rows, id: DatanodeId) -> Result<DatanodeAddress, StoreError> {
    let row: Option<DatanodeRow> = load(rows, DATANODE, id.0.as_bytes())?;
    Ok(DatanodeAddress { id, address: row.and_then(|row| row.address) })
}
