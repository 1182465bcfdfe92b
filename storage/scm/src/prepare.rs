//! The leader's decisions before anything is logged: which container a lease comes from, when
//! containers are closed and sealed, and when deletions are forgotten.
//!
//! They depend only on a view of the rows, the fleet's reports, settings, and the time and
//! randomness passed in. `apply` checks every proposal again. No report is ever a reason to delete
//! anything.
//!
//! Not here: what becomes of replicas (`replication`), orders to datanodes (`orders`), proposing
//! and answering (`server`).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use consensus::{Rows, StoreError};
use wire::block::Replication;
use wire::clock::UnixMs;
use wire::domain::FailureDomain;
use wire::ids::{ContainerId, DatanodeId, LeaseId, LocalId};
use wire::limits::{LEASE_IDS, container_share_bytes};
use wire::scm::{ContainerState, GrantLease, LogDeletions};

use crate::command::{self, Command, DeletionPart};
use crate::config::ScmConfig;
use crate::fleet::{Fleet, Liveness, RegisteredDatanode};
use crate::placement::{PlacementCandidate, place, replicas_target};
use crate::replication::ReplicaHealth;
use crate::schema::{
    CONTAINER, ContainerRow, DATANODE, DatanodeRow, LEASE, LeaseRow, META, OperationalState,
    ReplicaRow, ReplicaState, active_containers, container, corrupt, load, meta, parse_datanode,
    parse_number, scan,
};
use crate::state::replicas_min;

/// Maximum number of blocks in a deletion transaction, which a datanode makes durable in one step.
const DELETION_BLOCKS_MAX: usize = 1024;
/// Maximum number of transactions in a command. Each writes two rows, and the command stays far
/// below 1 MiB.
const COMMAND_DELETIONS_MAX: usize = 64;
/// Maximum number of leases returned in a command. Each is two rows.
const RETURNS_MAX: usize = 128;
/// Maximum number of commands proposed per pass over the reports. The rest wait for the next pass.
const RECONCILE_COMMANDS_MAX: usize = 64;
/// Milliseconds after which a container with fewer members than possible is replaced by a wider
/// one. Until then, one more failure among its members costs the long bodies that are being written
/// to it. This is less than nodes usually take to fail one after the other, and more than a
/// restart.
const NARROW_MS: u64 = 6_000;
/// The same if many containers were opened lately. Otherwise a single writer that cannot reach a
/// datanode, though all others can, would have containers opened and closed all the time.
const NARROW_BUSY_MS: u64 = 60_000;
/// If more containers than this were opened within `BUSY_MS`, `NARROW_BUSY_MS` applies.
const BUSY_CONTAINERS: u64 = 16;
/// The period for `BUSY_CONTAINERS`, in milliseconds.
const BUSY_MS: u64 = 10 * 60_000;

/// Milliseconds within which running datanodes register with a new leader.
const REGISTRATION_MS: u64 = 1_500;
/// Maximum number of open containers of one kind that load can call for. Every heartbeat visits
/// them.
const SPREAD_CONTAINERS_MAX: usize = 256;

/// The leader's view of the cluster at one moment.
pub(crate) struct ClusterView<'a, R: Rows> {
    pub(crate) rows: &'a R,
    pub(crate) fleet: &'a Fleet,
    pub(crate) config: &'a ScmConfig,
    /// All datanodes.
    pub(crate) nodes: BTreeMap<DatanodeId, DatanodeRow>,
    pub(crate) domain: FailureDomain,
    pub(crate) now_ms: UnixMs,
    pub(crate) now_ns: u64,
}

/// What a grant needs: containers to close first, and the command.
#[derive(Debug)]
pub(crate) struct GrantPlan {
    pub(crate) close: Vec<ContainerId>,
    pub(crate) command: command::GrantLease,
    /// What is missing, if there is neither a container nor enough datanodes for one.
    pub(crate) awaited: String,
    /// Whether disk space is what is missing.
    pub(crate) is_full: bool,
}

/// Returns all datanodes by id.
pub(crate) fn datanodes(rows: &impl Rows) -> Result<BTreeMap<DatanodeId, DatanodeRow>, StoreError> {
    let mut nodes = BTreeMap::new();
    scan(rows, DATANODE, &[], None, |row_key, row: DatanodeRow| {
        nodes.insert(parse_datanode(row_key)?, row);
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(nodes)
}

impl<R: Rows> ClusterView<'_, R> {
    /// Chooses the container of a lease, or the datanodes of a new one.
    pub(crate) fn grant(&self, request: &GrantLease, seed: u64) -> Result<GrantPlan, StoreError> {
        let open = self.open_containers(request.replication)?;
        let avoid: BTreeSet<_> = request.avoid.iter().collect();

        // Find the writable nodes, and prefer those with free space.
        let writable_nodes = self.writable_nodes(request);
        let width = self.width_if_empty(request, &writable_nodes);
        let has_width =
            |nodes: &[PlacementCandidate]| self.slots(nodes, request.replication) >= width;
        let mut with_any_space = writable_nodes.clone();
        with_any_space.retain(|candidate| {
            candidate.available_bytes > 0 && !request.full_datanodes.contains(&candidate.id)
        });
        let is_held = request.replication == Replication::Three && self.is_coding_outrun();
        let is_full =
            is_held || (width >= replicas_min(request.replication) && !has_width(&with_any_space));
        let with_free_space = self.with_free_space(&with_any_space, request.replication);
        let candidates = match with_free_space.filter(|nodes| has_width(nodes)) {
            Some(nodes) => nodes,
            None if is_full => writable_nodes,
            None => with_any_space,
        };

        // Find the open containers that fit.
        let members: BTreeSet<_> = candidates.iter().map(|candidate| candidate.id).collect();
        let mut fitting: Vec<ContainerId> = open
            .iter()
            .filter(|(id, row)| {
                // Skip containers whose leases the next comparison would end. Old write failures do
                // not affect new ones.
                let is_usable =
                    self.takes_leases(*id, row, &members) && !self.has_failing_member(row);
                !avoid.contains(id) && !is_held && is_usable && row.valid().count() >= width
            })
            .map(|(id, _)| *id)
            .collect();

        // Place a new container.
        let disks: usize = candidates.iter().map(|candidate| self.disk_count(candidate.id)).sum();
        let candidates =
            with_open_containers(candidates, &open, &fitting, |id| self.disk_count(id));
        let is_extra = !request.held.is_empty();
        let placed = if request.replication.code().is_some_and(|code| self.code() != Some(code)) {
            Err("the cluster has another code".to_owned())
        } else if is_full {
            // A new container would take the remaining space and then refuse every block.
            Err("the disks of the datanodes are full".to_owned())
        } else if is_extra && !adds_disks(&candidates, request.replication, fitting.len(), disks) {
            Err("all disks are in use".to_owned())
        } else if width < replicas_target(request.replication) && self.awaits_datanode(request) {
            Err("a datanode is about to register".to_owned())
        } else {
            place(self.topology(), request.replication, candidates, seed)
        };
        let (members, awaited) = match placed {
            Ok(members) => (members, String::new()),
            Err(awaited) => (Vec::new(), awaited),
        };

        // Below the wanted number of open containers a new one is preferred, if datanodes can hold
        // it.
        let is_short = open.len() < self.config.open_containers && !members.is_empty();
        fitting.retain(|id| !request.held.contains(id));
        let choice = (!fitting.is_empty() && !is_short)
            .then(|| fitting[(seed % fitting.len() as u64) as usize]);
        let open_max = self.config.open_containers_max.max(2 * disks.min(SPREAD_CONTAINERS_MAX));
        let close = match choice {
            None if open.len() >= open_max && !(is_extra && members.is_empty()) => {
                self.fullest(&open).into_iter().collect()
            }
            _ => Vec::new(),
        };

        let command = command::GrantLease {
            request: request.request,
            replication: request.replication,
            container: choice,
            members,
            count: LEASE_IDS,
            now_ms: self.now_ms,
        };
        Ok(GrantPlan { close, command, awaited, is_full })
    }

    /// Returns how many members a new container could have if no datanode lacked space. Only
    /// failures may lower the redundancy of new objects, so a narrower one is never used.
    fn width_if_empty(&self, request: &GrantLease, writable_nodes: &[PlacementCandidate]) -> usize {
        let mut left_out = self.responsive_nodes();
        left_out.retain(|node| writable_nodes.iter().all(|writable| writable.id != node.id));
        let (mut full, failed): (Vec<_>, Vec<_>) = left_out.into_iter().partition(|node| {
            node.available_bytes == 0 || request.full_datanodes.contains(&node.id)
        });

        // A full disk beside a failed one is probably down too.
        let failed: Vec<DatanodeId> = failed.iter().map(|node| node.id).collect();
        full.retain(|node| self.topology().is_apart(&failed, node.id));

        let working = [writable_nodes, &full].concat();
        replicas_target(request.replication).min(self.slots(&working, request.replication))
    }

    /// Returns the number of working disks of a datanode, but at least 1.
    pub(crate) fn disk_count(&self, id: DatanodeId) -> usize {
        self.fleet.node(id).map_or(0, |node| node.working_disks().count()).max(1)
    }

    /// Whether this leader is so new that a known datanode may just not have registered yet. A
    /// container that is opened without it would have to be copied there.
    fn awaits_datanode(&self, request: &GrantLease) -> bool {
        let is_awaited = |(id, row): (&DatanodeId, &DatanodeRow)| {
            row.operational == OperationalState::InService
                && self.fleet.node(*id).is_none()
                && !request.avoid_datanodes.contains(id)
        };
        self.fleet.age_ms(self.now_ns) < REGISTRATION_MS && self.nodes.iter().any(is_awaited)
    }

    /// Returns the datanodes that this writer may use. Those that failed it are left out if enough
    /// others remain. Nearly full ones are then accepted, but not full ones. Those that failed
    /// another writer but still send heartbeats are accepted too, before the one that has just
    /// failed this writer. If several disks of a node failed it, the node is probably down, so its
    /// other disks are left out too if that is possible.
    fn writable_nodes(&self, request: &GrantLease) -> Vec<PlacementCandidate> {
        let min = replicas_min(request.replication);
        let writable = self.candidates();
        let is_avoided =
            |candidate: &PlacementCandidate| request.avoid_datanodes.contains(&candidate.id);
        let is_enough =
            |candidates: &[PlacementCandidate]| self.slots(candidates, request.replication) >= min;
        if is_enough(&writable) && !writable.iter().any(is_avoided) {
            return writable;
        }

        let node_of = |id| self.topology().domain_of(FailureDomain::Node, id);
        let mut on_working_nodes = writable.clone();
        on_working_nodes.retain(|candidate| {
            let node = node_of(candidate.id);
            let failed =
                request.avoid_datanodes.iter().filter(|id| !request.full_datanodes.contains(id));
            failed.filter(|id| node_of(**id) == node).count() < 2
        });

        let responsive_nodes = self.responsive_nodes();
        for mut others in [on_working_nodes, writable.clone(), responsive_nodes.clone()] {
            others.retain(|candidate| !is_avoided(candidate) && candidate.available_bytes > 0);
            if is_enough(&others) {
                return others;
            }
        }
        if is_enough(&writable) { writable } else { responsive_nodes }
    }

    /// Returns the commands that the reports of this term call for in these containers.
    pub(crate) fn reconcile_commands(
        &self,
        containers: impl IntoIterator<Item = ContainerId>,
    ) -> Result<Vec<Command>, StoreError> {
        let mut close = Vec::new();
        let mut commands = Vec::new();
        for id in containers {
            if commands.len() + close.len() >= RECONCILE_COMMANDS_MAX {
                break;
            }
            let Some(row) = container(self.rows, id)? else { continue };
            if row.state == ContainerState::Open && self.must_close(id, &row) {
                close.push(id);
            }
            commands.extend(self.replica_commands(id, &row));
            if row.state == ContainerState::Closing {
                commands.extend(self.sealed(id, &row));
            }
            commands.extend(self.passed(id, &row));
        }

        if !close.is_empty() {
            commands.push(self.close(close));
        }
        Ok(commands)
    }

    /// Returns the command that closes containers.
    pub(crate) fn close(&self, containers: Vec<ContainerId>) -> Command {
        Command::CloseContainers(command::CloseContainers { containers, now_ms: self.now_ms })
    }

    /// Whether a member of an open container is silent or has failed a writer, while others could
    /// hold a new container. Its leases then end, so that not every gateway finds out for itself.
    /// It stays open, so that bodies being written can still be degraded, and is granted again when
    /// the member is back. A write failure older than the container does not count: nothing better
    /// was available when it was opened (see [`Self::writable_nodes`]).
    fn has_failing_member(&self, row: &ContainerRow) -> bool {
        let min = replicas_min(row.replication);
        let age_ms = self.now_ms.saturating_sub(row.created_ms);
        let is_silent = |replica: &ReplicaRow| {
            // A new leader may not have heard from the member yet. It will report, or be given up.
            self.fleet.node(replica.datanode).is_some()
                && !self.fleet.is_responsive(self.config, replica.datanode, self.now_ns)
        };
        let has_failed = |replica: &ReplicaRow| {
            let write_failure_age_ms =
                self.fleet.write_failure_age_ms(self.config, replica.datanode, self.now_ns);
            write_failure_age_ms.is_some_and(|write_failure_age_ms| write_failure_age_ms < age_ms)
        };

        if row.is_coded() {
            // Every block needs every shard, and writers can use replicas meanwhile.
            return row.valid().any(is_silent);
        }
        (row.valid().any(is_silent) && self.slots(&self.responsive_nodes(), row.replication) >= min)
            || (row.valid().any(has_failed)
                && self.slots(&self.candidates(), row.replication) >= min)
    }

    /// Returns the leases of `held` that must end, and the leases that OM names neither as held nor
    /// as ended.
    pub(crate) fn compare_leases(
        &self,
        held: &[LeaseId],
        ended: &[LeaseId],
    ) -> Result<(Vec<LeaseId>, Vec<LeaseId>), StoreError> {
        let mut end = Vec::new();
        for id in held {
            let lease: Option<LeaseRow> = load(self.rows, LEASE, &id.to_be_bytes())?;
            let row = match &lease {
                Some(lease) => container(self.rows, lease.container)?,
                None => None,
            };
            if row.is_none_or(|row| {
                row.state != ContainerState::Open || self.has_failing_member(&row)
            }) {
                end.push(*id);
            }
        }

        let named: BTreeSet<_> = held.iter().chain(ended).copied().collect();
        let mut unknown = Vec::new();
        scan(self.rows, LEASE, &[], None, |row_key, _: LeaseRow| {
            let id = LeaseId(parse_number(LEASE, row_key)?);
            if !named.contains(&id) {
                unknown.push(id);
            }
            Ok(ControlFlow::Continue(()))
        })?;
        Ok((end, unknown))
    }

    /// Returns the datanodes that take writes, with their free bytes.
    pub(crate) fn candidates(&self) -> Vec<PlacementCandidate> {
        self.in_service(|id| self.fleet.is_writable(self.config, id, self.now_ns))
    }

    /// Returns the candidates, and datanodes that still send heartbeats although a writer has just
    /// failed there.
    fn responsive_nodes(&self) -> Vec<PlacementCandidate> {
        self.in_service(|id| self.fleet.is_responsive(self.config, id, self.now_ns))
    }

    fn in_service(&self, is_wanted: impl Fn(DatanodeId) -> bool) -> Vec<PlacementCandidate> {
        let nodes = self.nodes.iter();
        nodes
            .filter(|(id, row)| row.operational == OperationalState::InService && is_wanted(**id))
            .filter_map(|(id, _)| {
                let available_bytes = self.fleet.node(*id)?.available_bytes()?;
                Some(PlacementCandidate { id: *id, available_bytes, write_load: 0 })
            })
            .collect()
    }

    /// Returns the candidates with space for at least one block, if they allow as wide a
    /// container as all of them do. One with a full datanode would refuse one block after the other.
    fn with_free_space(
        &self,
        candidates: &[PlacementCandidate],
        replication: Replication,
    ) -> Option<Vec<PlacementCandidate>> {
        let has_space = |candidate: &&PlacementCandidate| {
            candidate.available_bytes >= self.config.free_bytes_min()
        };
        let with_free_space: Vec<PlacementCandidate> =
            candidates.iter().filter(has_space).cloned().collect();
        let width = self.slots(candidates, replication);
        let width = width.clamp(replicas_min(replication), replicas_target(replication));
        (self.slots(&with_free_space, replication) >= width).then_some(with_free_space)
    }

    /// Whether enough datanodes take writes for a container, but too few of them have room for a
    /// block.
    pub(crate) fn lacks_space(&self, replication: Replication) -> bool {
        let candidates = self.candidates();
        self.slots(&candidates, replication) >= replicas_min(replication)
            && self.with_free_space(&candidates, replication).is_none()
    }

    /// Whether a datanode in service has less than a tenth of its space left.
    pub(crate) fn is_space_short(&self) -> bool {
        self.responsive_nodes().iter().any(|candidate| {
            let capacity =
                self.fleet.node(candidate.id).map_or(0, RegisteredDatanode::capacity_bytes);
            candidate.available_bytes < capacity / 10
        })
    }

    /// Whether a container is old enough that the shortage in which it was opened may have passed.
    fn is_settled(&self, row: &ContainerRow) -> bool {
        let wait_ms = if self.is_busy() { NARROW_BUSY_MS } else { NARROW_MS };
        self.now_ms >= row.created_ms.saturating_add(wait_ms)
    }

    /// Whether a member is full while others could take the writes. New containers are exempt,
    /// because the others may have failed the writer for which it was opened.
    fn has_full_member(&self, row: &ContainerRow) -> bool {
        let is_full = |datanode| {
            let available = self.fleet.node(datanode).and_then(RegisteredDatanode::available_bytes);
            available.is_some_and(|bytes| bytes < self.config.free_bytes_min())
        };
        row.valid().any(|replica| is_full(replica.datanode))
            && self.with_free_space(&self.candidates(), row.replication).is_some()
            && self.is_settled(row)
    }

    /// Whether members of an open container share a failure domain, or all share a wider domain
    /// while a new container would not. In the second case new containers are exempt, because the
    /// other domain may have failed the writer for which it was opened.
    fn is_misplaced_for_writes(&self, id: ContainerId, row: &ContainerRow) -> bool {
        let members = row.valid().map(|replica| replica.datanode);
        if self.topology().slots(members, row.replication) < row.valid().count() {
            return true;
        }
        let has_better = |is_better: &dyn Fn(DatanodeId) -> bool| {
            let others = self.with_free_space(&self.candidates(), row.replication);
            self.is_settled(row) && others.iter().flatten().any(|other| is_better(other.id))
        };
        if !row.is_coded() {
            return self.spreads_to(id, row).is_some_and(|spreads_to| has_better(&spreads_to));
        }
        self.crowded_shard(id, row).is_some_and(|shard| {
            let crowding = |datanode| self.crowding_of(id, row, shard.index, datanode);
            let here = crowding(shard.datanode);
            has_better(&|other| row.kept_on(other).is_none() && crowding(other) < here)
        })
    }

    fn open_containers(
        &self,
        replication: Replication,
    ) -> Result<Vec<(ContainerId, ContainerRow)>, StoreError> {
        let mut open = Vec::new();
        for id in active_containers(self.rows)? {
            let row =
                container(self.rows, id)?.ok_or_else(|| corrupt(CONTAINER, &id.to_be_bytes()))?;
            if row.state == ContainerState::Open && row.replication == replication {
                open.push((id, row));
            }
        }
        Ok(open)
    }

    /// Whether a lease of this OPEN container is useful now: it has ids and space left, and all
    /// members are `writable_nodes`.
    fn takes_leases(
        &self,
        id: ContainerId,
        row: &ContainerRow,
        writable_nodes: &BTreeSet<DatanodeId>,
    ) -> bool {
        row.can_grant(LEASE_IDS)
            && row.valid().all(|replica| writable_nodes.contains(&replica.datanode))
            && !self.must_close(id, row)
    }

    fn must_close(&self, id: ContainerId, row: &ContainerRow) -> bool {
        let full_at = self.config.container_bytes_max - self.config.free_bytes_min();
        let wanted = replicas_target(row.replication);
        let is_narrow = row.valid().count() < wanted;
        let gives_way = is_narrow
            && self.is_settled(row)
            && self.slots(&self.candidates(), row.replication) >= wanted;

        gives_way
            || row.replication.code().is_some_and(|code| is_narrow || self.code() != Some(code))
            || self.is_misplaced_for_writes(id, row)
            || self.has_full_member(row)
            || self.must_close_for_coding(id, row)
            || !row.can_grant(LEASE_IDS)
            || row.valid().any(|replica| {
                let is_dead = self.fleet.liveness(self.config, replica.datanode, self.now_ns)
                    == Liveness::Dead;
                let node = self.fleet.node(replica.datanode);
                let is_diskless = node.is_some_and(|node| node.available_bytes().is_none());
                let is_leaving = self.operational(replica.datanode) != OperationalState::InService;
                let report = self.fleet.report(replica.datanode, id, replica.generation);
                is_dead
                    || is_diskless
                    || is_leaving
                    || report.is_some_and(|report| {
                        // Only a sealed container is repaired.
                        let is_damaged = report.is_unhealthy
                            || !report.unreadable.is_empty()
                            || (row.is_coded() && report.shard != row.shard_of(id, replica));
                        let capacity = node.and_then(|node| node.disk_bytes(report));
                        let share = container_share_bytes(capacity.unwrap_or(u64::MAX));
                        // The share counts only stored bytes, because clients can declare any length.
                        let is_full = report.written_bytes >= full_at || report.used_bytes >= share;
                        report.is_sealed || is_damaged || is_full
                    })
            })
    }

    /// Whether many containers were opened lately. Errors count as no, because they show up
    /// elsewhere.
    fn is_busy(&self) -> bool {
        let last = load::<u64>(self.rows, META, meta::LAST_CONTAINER).ok().flatten().unwrap_or(0);
        let Some(earlier) = last.checked_sub(BUSY_CONTAINERS).filter(|earlier| *earlier > 0) else {
            return false;
        };
        let row = container(self.rows, ContainerId(earlier)).ok().flatten();
        row.is_some_and(|row| self.now_ms.abs_diff(row.created_ms) < BUSY_MS)
    }

    fn fullest(&self, open: &[(ContainerId, ContainerRow)]) -> Option<ContainerId> {
        let written = |id: ContainerId, row: &ContainerRow| {
            let reports = row
                .valid()
                .filter_map(|replica| self.fleet.report(replica.datanode, id, replica.generation));
            reports.map(|report| report.written_bytes).max().unwrap_or(0)
        };
        open.iter()
            .max_by_key(|(id, row)| (written(*id, row), std::cmp::Reverse(*id)))
            .map(|(id, _)| *id)
    }

    fn sealed(&self, id: ContainerId, row: &ContainerRow) -> Option<Command> {
        let sealed: Vec<_> = row
            .valid()
            .filter(|replica| {
                let report = self.fleet.report(replica.datanode, id, replica.generation);
                report.is_some_and(|report| report.is_sealed)
            })
            .map(|replica| (replica.datanode, replica.generation))
            .collect();
        (row.is_sealed_by(&sealed) && (!row.is_coded() || self.awaits_no_seal(id, row)))
            .then_some(Command::SealContainer(command::SealContainer { container: id, sealed }))
    }

    fn passed(&self, id: ContainerId, row: &ContainerRow) -> Option<Command> {
        if row.purged_deletion == row.last_deletion {
            return None;
        }
        let done: Vec<_> = row
            .replicas
            .iter()
            .filter_map(|replica| {
                // A lost shard stays VALID until there is a disk to rebuild it on. If it turns up
                // again, reconciliation finds the blocks that it has missed to delete.
                if (row.is_coded() || row.is_standby())
                    && replica.state == ReplicaState::Valid
                    && self.replica_health(id, row, replica) == ReplicaHealth::Gone
                {
                    return Some((replica.datanode, replica.generation, row.last_deletion));
                }
                let report = self.fleet.report(replica.datanode, id, replica.generation)?;
                Some((replica.datanode, replica.generation, report.deletion_done))
            })
            .collect();
        (row.passed_by_all(&done) > row.purged_deletion)
            .then_some(Command::PassDeletions(command::PassDeletions { container: id, done }))
    }
}

/// Sets the candidates' write load from the `counted` ones of the open containers.
fn with_open_containers(
    mut candidates: Vec<PlacementCandidate>,
    open: &[(ContainerId, ContainerRow)],
    counted: &[ContainerId],
    disk_count: impl Fn(DatanodeId) -> usize,
) -> Vec<PlacementCandidate> {
    let mut replicas: BTreeMap<DatanodeId, usize> = BTreeMap::new();
    for (_, row) in open.iter().filter(|(id, _)| counted.contains(id)) {
        row.valid().for_each(|replica| *replicas.entry(replica.datanode).or_default() += 1);
    }
    for candidate in &mut candidates {
        candidate.write_load = replicas.get(&candidate.id).unwrap_or(&0) / disk_count(candidate.id);
    }
    candidates
}

/// Whether one more open container would spread writes more evenly over the disks. Four disks need
/// four containers of three replicas for that, and six disks need two.
fn adds_disks(
    candidates: &[PlacementCandidate],
    replication: Replication,
    open: usize,
    disks: usize,
) -> bool {
    let loads = candidates.iter().map(|candidate| candidate.write_load);
    let (least, most) = (loads.clone().min(), loads.max());
    let is_uneven = least == Some(0) || least < most;
    is_uneven
        && candidates.len() >= replicas_target(replication)
        && open < disks.min(SPREAD_CONTAINERS_MAX)
}

/// Splits OM's batch into commands of bounded size. The same batch is always split alike.
pub(crate) fn split_deletions(request: &LogDeletions) -> Vec<Command> {
    let mut by_container: BTreeMap<ContainerId, BTreeSet<LocalId>> = BTreeMap::new();
    for block in &request.blocks {
        by_container.entry(block.container).or_default().insert(block.local);
    }
    let fingerprint = fingerprint(&by_container);

    let mut parts = Vec::new();
    for (container, blocks) in by_container {
        let blocks: Vec<LocalId> = blocks.into_iter().collect();
        parts.extend(
            blocks
                .chunks(DELETION_BLOCKS_MAX)
                .map(|blocks| DeletionPart { container, blocks: blocks.to_vec() }),
        );
    }

    let commands = parts.chunks(COMMAND_DELETIONS_MAX).zip(0..);
    commands
        .map(|(deletions, part)| {
            let (batch, deletions) = (request.batch, deletions.to_vec());
            Command::LogDeletions(command::LogDeletions { batch, fingerprint, part, deletions })
        })
        .collect()
}

/// Splits the return of leases into commands of bounded size.
pub(crate) fn split_returns(ended: &[LeaseId]) -> Vec<Command> {
    let cut = ended.chunks(RETURNS_MAX);
    cut.map(|leases| Command::ReturnLeases(command::ReturnLeases { leases: leases.to_vec() }))
        .collect()
}

/// FNV-1a over the sorted blocks. It tells batches apart, but is no protection against tampering.
fn fingerprint(by_container: &BTreeMap<ContainerId, BTreeSet<LocalId>>) -> u64 {
    let numbers = by_container.iter().flat_map(|(container, blocks)| {
        std::iter::once(container.0).chain(blocks.iter().map(|block| block.0))
    });
    let bytes = numbers.flat_map(u64::to_be_bytes);
    bytes.fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3)
    })
}
