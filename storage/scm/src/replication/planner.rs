//! The planner: says what one container needs. It does no I/O and changes nothing.
//!
//! ```text
//!   under-replicated --BeginCopy, RebuildShard--> COPYING
//!   COPYING --verified: EndCopy; given up: KeepReplica or DeleteReplicas-->
//!   enough are healthy --read-back--> DeleteReplicas of the surplus
//! ```
//!
//! Invariants:
//! * A replica is dropped only while enough *others* of its shard were reported healthy in this
//!   leader's term, by nodes that still send heartbeats.
//! * A sealed replica that can be read is invalidated or dropped only if those that stay have read
//!   back every live chunk that it can read (`ReadBacks::may_give_up`). A copy that is given up
//!   deletes only itself.
//! * A container that has one replica only because of the store's default is raised to three
//!   whenever that default is three. This is a standing rule and not an event, so it also covers
//!   late writes and restored metadata.
//! * No replica is invalidated because its datanode is away. It cannot have missed a committed block,
//!   so it serves again as soon as the datanode is back, unless another has replaced it by then.
//!
//! Not here: when a task begins (`manager`), on which datanodes (`copies`, `conversion`).

use wire::ids::{DatanodeId, Generation};
use wire::scm::{ContainerState, ReplicaCondition};
use wire::storage::block::Replication;

use super::activity::Activity;
use super::block_repair::is_repair_due;
use super::conversion::{obstacle, standby_command};
use super::copies::{can_spread, has_failed, has_target, lacking_shards};
use super::queue::{Task, TaskKind};
use crate::command::{self, Command};
use crate::containers::closing::{must_close, seal};
use crate::containers::coding::CodingGoal;
use crate::containers::spread::{contribution, is_improved_by};
use crate::containers::{ContainerView, RedundancyStatus, Replica, ReplicaHealth};
use crate::deletion::transactions::pass_deletions;
use crate::nodes::Liveness;
use crate::schema::ReplicaState;

/// What a container needs.
#[derive(Debug, Default)]
pub(crate) struct Plan {
    /// Whether it must be closed. One command closes many containers.
    pub(crate) must_close: bool,
    /// Commands that take no slot on a disk, and are proposed at once.
    pub(crate) commands: Vec<Command>,
    /// Work that waits in the queue.
    pub(crate) tasks: Vec<Task>,
}

/// Returns what a container needs. If it is on STANDBY and has replicas to keep, `serving` is the
/// container that serves its blocks.
pub(super) fn plan(
    container: &ContainerView<'_>,
    serving: Option<&ContainerView<'_>>,
    goal: Option<CodingGoal>,
    activity: &Activity,
) -> Plan {
    // Everything else depends on the number of replicas, so it waits for the next plan.
    if let Some(raise) = raise_to_default(container) {
        return Plan { commands: vec![raise], ..Plan::default() };
    }

    let mut commands = Vec::new();
    match container.row.state {
        ContainerState::Open | ContainerState::Closing => {
            commands.extend(invalidate_lost(container))
        }
        ContainerState::Closed => {
            commands = end_copies(container, activity);
            // One step at a time. The next plan decides what follows from it.
            if commands.is_empty() {
                let step = reinstate(container, activity)
                    .or_else(|| invalidate_broken(container, activity))
                    .or_else(|| drop_surplus(container, activity));
                commands.extend(step);
            }
        }
        ContainerState::Standby => {
            commands.extend(serving.and_then(|serving| standby_command(container, serving)));
        }
        ContainerState::Deleting | ContainerState::Deleted => {}
    }
    commands.extend(forget_dropped(container));
    commands.extend(seal(container));
    commands.extend(pass_deletions(container));

    // A new replica must not replace one that is about to be reinstated.
    let mut tasks = tasks(container, goal, activity);
    if commands.iter().any(|command| matches!(command, Command::ReinstateReplica(_))) {
        tasks.retain(|task| task.kind != TaskKind::Replicate);
    }
    Plan { must_close: must_close(container), commands, tasks }
}

/// Raises a container to three replicas if it follows the store's default, and that is three.
fn raise_to_default(container: &ContainerView<'_>) -> Option<Command> {
    let ContainerView { cluster, id, row, .. } = *container;
    let is_due = row.replication == Replication::One
        && cluster.fleet.default_replication == Some(Replication::Three)
        && !row.is_retired()
        && !(row.state == ContainerState::Open && wire::planted::open_container_not_raised());

    let raise = || command::RaiseContainers { containers: vec![id], now_ms: cluster.now_ms };
    is_due.then(|| Command::RaiseContainers(raise()))
}

/// Returns the work that needs slots on disks.
fn tasks(
    container: &ContainerView<'_>,
    goal: Option<CodingGoal>,
    activity: &Activity,
) -> Vec<Task> {
    let ContainerView { cluster, id, row, .. } = *container;
    let mut tasks = Vec::new();
    let is_sealed = row.state == ContainerState::Closed
        || (row.state == ContainerState::Closing && wire::planted::copy_from_unsealed());
    if !is_sealed {
        return tasks;
    }
    let mut add = |kind, margin| tasks.push(Task { kind, margin, container: id });

    if container.valid().any(Replica::is_reachable) {
        if !lacking_shards(container).is_empty() {
            add(TaskKind::Replicate, container.spare() as u64);
        } else if !container.is_copying() && can_spread(container) {
            add(TaskKind::Spread, container.spare() as u64);
        }
    }

    // Repairs take turns, so all have the same margin.
    if is_repair_due(container) {
        add(TaskKind::RepairBlocks, 0);
    }

    if awaits_read_back(container, activity)
        && let Some(margin) = activity.read_backs.margin(container)
    {
        add(TaskKind::ReadBack, margin);
    }

    // Containers on the fullest disks come first, because any other conversion uses up more of
    // their reserve.
    if goal.is_some_and(|goal| goal.is_due(container)) && obstacle(container, activity).is_none() {
        let free = row.valid().filter_map(|replica| cluster.available_bytes(replica.datanode));
        add(TaskKind::Convert, free.min().unwrap_or(0));
    }
    tasks
}

/// Whether a replica of a sealed container is to be dropped, invalidated or overwritten if a
/// read-back allows it.
pub(super) fn awaits_read_back(container: &ContainerView<'_>, activity: &Activity) -> bool {
    let row = &container.row;
    let is_replaceable = |replica: &Replica<'_>| {
        row.valid_of(replica.index).count() > 0
            && replica.stored.is_some()
            && replica.liveness != Liveness::Dead
    };

    row.state == ContainerState::Closed
        && (container.in_state(ReplicaState::Invalid).any(is_replaceable)
            || !surplus(container, activity).is_empty()
            || !broken_in_the_way(container).is_empty())
}

/// Invalidates plain replicas of a container that is written to or being sealed, if their nodes have
/// lost them. A replica on a node that still reports must remain.
fn invalidate_lost(container: &ContainerView<'_>) -> Option<Command> {
    if container.row.is_coded() {
        return None;
    }

    let is_planted = wire::planted::last_valid_marked_invalid();
    let is_lost =
        |it: &&Replica<'_>| it.health == ReplicaHealth::Gone || (is_planted && !it.is_reachable());
    let lost: Vec<_> = container.valid().filter(is_lost).collect();
    let is_one_left =
        container.valid().any(|it| it.is_reachable() && it.liveness != Liveness::Unknown);
    invalidate(container, &lost).filter(|_| is_one_left || is_planted)
}

/// Invalidates lost and broken plain replicas of a sealed container, so that their nodes can take
/// new ones.
fn invalidate_broken(container: &ContainerView<'_>, activity: &Activity) -> Option<Command> {
    let readable: Vec<_> = container.readable().map(|(replica, _)| replica).collect();
    if readable.is_empty() || container.row.is_coded() {
        return None;
    }

    let mut out = broken_in_the_way(container);
    out.retain(|replica| activity.read_backs.may_give_up(container, replica.datanode, &readable));
    // One at a time, so that the other still serves what it can read.
    out.truncate(1);
    out.extend(container.valid().filter(|replica| replica.health == ReplicaHealth::Gone));
    invalidate(container, &out)
}

/// Returns the broken plain replicas whose own nodes must take the new ones, because no other node
/// can. Otherwise they stay VALID until they are replaced, because they can be read in part.
fn broken_in_the_way<'a>(container: &'a ContainerView<'a>) -> Vec<&'a Replica<'a>> {
    let broken = container.valid().filter(|replica| {
        replica.health == ReplicaHealth::Broken
            && !container.row.is_coded()
            && container.cluster.available_bytes(replica.datanode)
                > replica.stored.map(|it| it.used_bytes)
            && container.readable().count() > 1
            && !container.is_copying()
            && !has_target(container)
    });
    broken.collect()
}

fn invalidate(container: &ContainerView<'_>, out: &[&Replica<'_>]) -> Option<Command> {
    let replicas = out.iter().map(|replica| replica.key()).collect();
    let (container, now_ms) = (container.id, container.cluster.now_ms);
    let command = command::InvalidateReplicas { container, replicas, now_ms };
    (!out.is_empty()).then_some(Command::InvalidateReplicas(command))
}

/// Makes an INVALID replica VALID if it has the last copy of a block, because clients read only
/// VALID ones.
fn reinstate(container: &ContainerView<'_>, activity: &Activity) -> Option<Command> {
    let is_last_of_shard = |replica: &Replica<'_>| {
        let shard = container.row.shard_of(container.id, replica);
        shard.is_some()
            && replica.stored.is_some_and(|report| report.shard() == shard)
            && !container.shard(replica.index).any(Replica::is_reachable)
    };
    let last = container
        .in_state(ReplicaState::Invalid)
        .find(|it| is_last_of_shard(it) || activity.read_backs.has_last_copy(container, it))?;

    Some(Command::ReinstateReplica(command::ReinstateReplica {
        container: container.id,
        replica: last.key(),
        stored: last.stored?.generation,
    }))
}

/// Makes verified copies VALID. Gives up copies that failed, stalled, lost their source or are not
/// needed.
fn end_copies(container: &ContainerView<'_>, activity: &Activity) -> Vec<Command> {
    let ContainerView { cluster, id, row, .. } = *container;
    let (mut commands, mut given_up) = (Vec::new(), Vec::new());

    for copy in container.in_state(ReplicaState::Copying) {
        let (datanode, generation) = copy.key();
        let verified = copy.report.filter(|report| {
            let is_done = report.condition == ReplicaCondition::CopyVerified
                || (matches!(report.condition, ReplicaCondition::Copying { .. })
                    && wire::planted::copy_without_verify());
            is_done && !report.needs_replacement
        });
        let has_source = row.has_source(copy);

        if let Some(report) = verified.filter(|_| has_source) {
            // Nothing is purged while a copy is under way, so the copy has done every purged
            // deletion. The reported number may be lower, if the source lost it with its index.
            let deletion_done = report.deletion_done.max(row.purged_deletion);
            let end = command::EndCopy { container: id, datanode, generation, deletion_done };
            commands.push(Command::EndCopy(end));
        } else if has_failed(container, copy)
            || !has_source
            || !is_needed(container, copy, activity)
        {
            // A drop would also remove the replica that the copy was to replace, or the copy that
            // has replaced it.
            let has_nothing_else = cluster.fleet.node(datanode).is_some()
                && copy.stored.is_none()
                && !cluster.fleet.has_up_to(
                    datanode,
                    id,
                    Generation(generation.0.saturating_sub(1)),
                );
            if has_nothing_else && !activity.keeps_files(id, cluster.now_ns) {
                given_up.push(copy.key());
            } else {
                let keep =
                    command::KeepReplica { container: id, replica: copy.key(), index: copy.index };
                commands.push(Command::KeepReplica(keep));
            }
        }
    }

    commands.extend(delete(container, given_up));
    commands
}

/// Whether a shard has too few healthy replicas without a copy, or the copy improves the spread, or
/// the balancer wants it.
fn is_needed(container: &ContainerView<'_>, copy: &Replica<'_>, activity: &Activity) -> bool {
    let twins = || container.shard(copy.index);
    twins().filter(|twin| twin.is_healthy()).count() < container.row.replicas_per_shard()
        || twins().any(|twin| twin.redundancy == RedundancyStatus::InMaintenance)
        || is_improved_by(container, copy)
        || activity.moves.get(&container.id).is_some_and(|moved| moved.to == copy.datanode)
}

/// Drops the surplus replicas whose live blocks the others have read back.
fn drop_surplus(container: &ContainerView<'_>, activity: &Activity) -> Option<Command> {
    let mut dropped = surplus(container, activity);
    let is_staying =
        |replica: &&Replica<'_>| replica.is_healthy() && !dropped.contains(&replica.key());
    let staying: Vec<_> = container.valid().filter(is_staying).collect();

    dropped.retain(|(datanode, _)| activity.read_backs.may_give_up(container, *datanode, &staying));
    delete(container, dropped)
}

/// Returns the replicas that are not needed, because enough others of their shard are healthy.
fn surplus(container: &ContainerView<'_>, activity: &Activity) -> Vec<(DatanodeId, Generation)> {
    let ContainerView { cluster, id, row, .. } = container;
    let wanted = row.replicas_per_shard();
    let mut surplus = Vec::new();

    // Restored metadata may have forgotten that the container was raised.
    if row.replication == Replication::One && cluster.fleet.default_replication.is_none() {
        return surplus;
    }

    for index in (0..row.shard_count()).filter(|index| container.shard(*index).count() > wanted) {
        let mut healthy: Vec<_> = container.shard(index).filter(|it| it.is_healthy()).collect();
        if healthy.len() < wanted {
            continue;
        }

        // None of these is in `healthy`.
        let replaced = container.shard(index).filter(|replica| match replica.health {
            ReplicaHealth::NotValid => replica.state == ReplicaState::Invalid,
            ReplicaHealth::Broken | ReplicaHealth::Gone => true,
            ReplicaHealth::Dead => replica.redundancy != RedundancyStatus::InMaintenance,
            ReplicaHealth::Healthy | ReplicaHealth::Present => cluster.is_leaving(replica.datanode),
        });
        surplus.extend(replaced.map(|replica| replica.key()));

        // Of too many healthy ones, first those go without which the others are spread best, then
        // the one that the balancer moves, then those on the fullest nodes.
        let moved_from = activity.moves.get(id).map(|moved| moved.from);
        let free_millionths = |datanode| {
            let available = u128::from(cluster.available_bytes(datanode)?);
            Some(available * 1_000_000 / u128::from(cluster.capacity_bytes(datanode).max(1)))
        };
        while healthy.len() > wanted {
            let victim = (0..healthy.len()).min_by_key(|at| {
                let (datanode, adds) =
                    (healthy[*at].datanode, contribution(container, healthy[*at], &healthy));
                (adds, moved_from != Some(datanode), free_millionths(datanode), datanode)
            });
            surplus.push(healthy.remove(victim.expect("there are more than wanted")).key());
        }
    }
    surplus
}

fn delete(
    container: &ContainerView<'_>,
    replicas: Vec<(DatanodeId, Generation)>,
) -> Option<Command> {
    let container = container.id;
    (!replicas.is_empty())
        .then_some(Command::DeleteReplicas(command::DeleteReplicas { container, replicas }))
}

/// Forgets DELETING replicas that their nodes no longer report, and those on forgotten nodes, which
/// never will. If such a node returns, its replica is listed again as INVALID. A copy that never
/// began stays listed while the node has the replica that the copy was to replace, because nothing
/// else has that one deleted.
fn forget_dropped(container: &ContainerView<'_>) -> Option<Command> {
    let ContainerView { cluster, id, .. } = *container;
    let gone = container.in_state(ReplicaState::Deleting).filter(|replica| {
        cluster.is_forgotten(replica.datanode)
            || (cluster.fleet.node(replica.datanode).is_some()
                && !cluster.fleet.has_up_to(replica.datanode, id, replica.generation))
    });

    let replicas: Vec<_> = gone.map(|replica| replica.key()).collect();
    (!replicas.is_empty())
        .then_some(Command::ForgetReplicas(command::ForgetReplicas { container: id, replicas }))
}
