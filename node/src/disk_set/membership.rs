//! Keeps the voters of a server on working disks.
//!
//! One rule founds a set, grows a plain server into one, and replaces a lost voter: while too few
//! voters work, add a learner on another disk and promote it. Then remove the voters that do not
//! work or are not needed. Each step follows from what the leader says and from what runs here, so a
//! crash between two steps needs no recovery.
//!
//! A server that has all voters wants three, or five if it has five disks for them. With one data
//! disk and one directory for metadata it wants one. Once another
//! node of a cluster has a voter, the server keeps only as many as the group needs to have three,
//! but at least one. It changes only its own members, and operators add and remove nodes. If nodes
//! join by a token, `growth` says which of them have members. For an OM group whose nodes an
//! operator has named, `om_groups` does.
//!
//! In a cluster the same rule replaces the replica of a node that was wiped, on that node. A node with
//! one directory uses it for nothing else. After a recovery, the meta nodes add themselves again.
//!
//! Invariants:
//! * An empty node takes its configured raft id only if nothing shows that the id has ever voted.
//! * A new replica has a raft id that its group has never had. A directory is never used again.
//! * A replica's directory is deleted only if the leader does not count it as a member, and a
//!   majority of the voters answers. If it may hold what the group lacks, it is set aside instead.
//!
//! Not here: running the replicas (`voters`), the checks of each change (`consensus`).

mod om_groups;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use client::service::{call_om, call_scm};
use platform::disk::OpenMode;
use platform::fs;
use platform::worker::{Progress, Spec, Worker};
use tokio::time::{Instant, timeout};
use uuid::Uuid;
use wire::failpoint;
use wire::group::{GroupInfo, Member, MemberInfo, MemberRole, MembershipChange};
use wire::om::ChangeOmGroups;
use wire::operator::{GetGroup, TransferLeadership};
use wire::recovery::Stamp;
use wire::status::{Failure, Status};

use super::DiskSet;
use super::disk::Disk;
use super::growth::{ServingNodes, VOTERS, VOTERS_MAX};
use super::holdings;
use super::stamps::groups_in;
use super::survey::on_disk;
use super::voters::{RETIRED, Replica, Voters};
use crate::config::{Config, Group};
use crate::contacts::{self, leader_info};

/// Time between two looks at a group.
const LOOK_INTERVAL: Duration = Duration::from_millis(250);
/// The same in a cluster, where the leader may be on another node.
const CLUSTER_LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// Time between two looks at the nodes of a cluster that grows by joining.
const GROWTH_LOOK_INTERVAL: Duration = Duration::from_secs(3);
/// In a cluster, new replicas get raft ids above this. Nodes' files name the lower ones.
const CLUSTER_RAFT_ID_BASE: u64 = 1_000_000;
/// How long the leader may take for a call.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// A disk gets at most one new replica in this time, in case they keep failing there.
const DISK_PAUSE: Duration = Duration::from_secs(10);

/// A disk with less free space in bytes gets a new replica only if no other disk can take it.
const SPARE_BYTES: u64 = 128 << 20;

/// The name of the keeper of OM's group 0, which runs on the nodes with the role OM.
const OM_KEEPER: &str = wire::worker::OM_VOTERS_WORKER;

/// An empty node warns after it has waited this long for the others.
const EMPTY_WARNING: Duration = Duration::from_secs(30);

/// The next thing to do for a group.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    /// Close and delete the replica with this raft id, which is no member.
    Discard(u64),
    Change(MembershipChange),
    /// Start a learner on a disk that has no replica of the group.
    AddLearner,
    /// The same, but only in one of `metadata_dirs`.
    MoveToMetadataDir,
    /// The same, but only on a disk with room for the replica with this raft id.
    MoveFromFullDisk(u64),
    /// Have group 0 name another node.
    Reassign(ChangeOmGroups),
}

/// What a replica in this process does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReplicaState {
    Opening,
    Running,
    /// It runs on a data disk, although the server has `metadata_dirs`.
    RunningBesideData,
    /// It runs again, on a disk that has got a newer replica while it was stopped.
    SharingDisk,
    Stopped,
}

/// How many disks a server has for its voters.
#[derive(Debug, Clone, Copy)]
pub(super) struct DiskCounts {
    /// The number of `metadata_dirs`, or of `disks` if there are none. It includes failed ones.
    named: usize,
    /// The number of disks of both kinds that are in service.
    working: usize,
    /// Whether the server keeps only one voter, see [`Config::has_one_voter`].
    has_one_voter: bool,
}

impl DiskCounts {
    /// Returns how many voters a group should have if all are on this server, and it has `current`.
    ///
    /// A group of five stays so while four disks work, because the fifth may come back. With three
    /// disks it shrinks, because three voters survive another loss and three of five do not.
    pub(super) fn voters_wanted(self, current: usize) -> usize {
        if self.has_one_voter {
            return 1;
        }
        let needed = if current >= VOTERS_MAX { VOTERS_MAX - 1 } else { VOTERS_MAX };
        if self.named >= VOTERS_MAX && self.working >= needed { VOTERS_MAX } else { VOTERS }
    }
}

/// Returns whether this is the view of a leader that is not about to lose its majority. Any other
/// may be out of date.
fn is_reliable(group: &GroupInfo) -> bool {
    let voters = || group.members.iter().filter(|info| info.role == MemberRole::Voter);
    group.leader == Some(group.raft_id)
        && group.recovery.conflicts.is_empty()
        && 2 * voters().filter(|info| info.is_active == Some(true)).count() > voters().count()
}

/// Returns the next step, given the leader's view, the replicas here by their raft id, the disks,
/// and which other members belong to this server.
fn next_step(
    group: &GroupInfo,
    here: &BTreeMap<u64, ReplicaState>,
    disks: DiskCounts,
    is_own: impl Fn(&Member) -> bool,
) -> Option<Step> {
    let raft_id = |info: &MemberInfo| info.member.raft_id;
    let state = |info: &MemberInfo| *here.get(&raft_id(info)).unwrap_or(&ReplicaState::Stopped);
    let is_lost = |info: &&MemberInfo| state(info) == ReplicaState::Stopped;
    let is_active = |info: &&MemberInfo| info.is_active == Some(true);
    let remove =
        |info| Step::Change(MembershipChange::Remove { raft_id: raft_id(info), force: false });

    let all_voters = || group.members.iter().filter(|info| info.role == MemberRole::Voter);
    let active = all_voters().filter(is_active).count();
    if !is_reliable(group) {
        return None;
    }

    // A node without members waits to be added, or an operator has removed it.
    let is_own = |info: &&MemberInfo| here.contains_key(&raft_id(info)) || is_own(&info.member);
    let (voters, learners): (Vec<_>, Vec<_>) =
        group.members.iter().filter(&is_own).partition(|info| info.role == MemberRole::Voter);
    if voters.is_empty() && learners.is_empty() {
        return None;
    }

    let is_member = |id: &&u64| group.members.iter().any(|info| raft_id(info) == **id);
    if let Some(id) = here.keys().find(|id| !is_member(id)) {
        return Some(Step::Discard(*id));
    }

    if let Some(learner) = learners.first() {
        if is_lost(learner) {
            return Some(remove(learner));
        }
        // A voter that still copies the state could not take part in a commit.
        let has_state = learner.match_index > Some(0) && is_active(learner);
        return has_state
            .then(|| Step::Change(MembershipChange::Promote { raft_id: raft_id(learner) }));
    }

    let share = match all_voters().count() - voters.len() {
        0 => disks.voters_wanted(voters.len()),
        _ if disks.has_one_voter => 1,
        elsewhere => VOTERS.saturating_sub(elsewhere).max(1),
    };

    // Two nodes must not fill the same gap, so only the one with the oldest voter does.
    let has_oldest =
        all_voters().min_by_key(|info| raft_id(info)).is_some_and(|info| is_own(&info));
    let wanted = if has_oldest { share } else { share.min(voters.len()) };
    let is_beside_data = |info: &MemberInfo| state(info) == ReplicaState::RunningBesideData;
    let shares_disk = |info: &MemberInfo| state(info) == ReplicaState::SharingDisk;

    // A lost voter stays until another has its place, because its disk may come back.
    let lost = voters.iter().copied().find(is_lost);
    match lost {
        Some(lost) if voters.len() > wanted => Some(remove(lost)),
        Some(_) => Some(Step::AddLearner),
        None if voters.len() < wanted => Some(Step::AddLearner),
        None if active < all_voters().count() => None,
        None if voters.len() > wanted => {
            let surplus = voters.iter().max_by_key(|info| {
                (shares_disk(info), info.is_full, is_beside_data(info), !info.is_leader)
            });
            surplus.copied().map(remove)
        }
        None if voters.iter().copied().any(shares_disk) => Some(Step::AddLearner),
        None => match voters.iter().find(|info| info.is_full && !disks.has_one_voter) {
            Some(full) => Some(Step::MoveFromFullDisk(raft_id(full))),
            None => voters.iter().copied().any(is_beside_data).then_some(Step::MoveToMetadataDir),
        },
    }
}

/// Returns whether a disk would still have [`SPARE_BYTES`] free after taking `bytes`.
fn has_room(disk: &Disk, bytes: u64) -> bool {
    disk.available_bytes.load(Ordering::Relaxed) >= bytes + SPARE_BYTES
}

/// Returns the total length of a replica's files in bytes.
async fn size_of_replica(replica: &Replica) -> anyhow::Result<u64> {
    let dir = replica.dir.clone();
    on_disk(move || {
        let io = fs::open_dir_to_read(&dir)?;
        // A log segment may be recycled meanwhile.
        let length = |name: &String| io.open(name, OpenMode::Existing).ok()?.length().ok();
        Ok(io.list()?.iter().filter_map(length).sum())
    })
    .await
}

/// The worker that looks after one group.
pub(super) struct VoterKeeper {
    voters: Arc<Voters>,
    /// Time between two looks.
    interval: Duration,
    /// The highest raft id that was seen or tried.
    last_raft_id: u64,
    /// Until when each disk gets no new replica.
    paused_until: BTreeMap<Uuid, Instant>,
    /// For how many consecutive checks each running replica has not answered the leader.
    silent_checks: BTreeMap<u64, u32>,
    /// For each stopped replica that was looked at, whether a majority had other rows.
    outvoted: BTreeMap<u64, bool>,
    /// When a node without a replica warns that it still waits. `None` while it has one.
    warn_at: Option<Instant>,
    /// When the datanodes are listed next, to see which nodes should have members.
    growth_at: Instant,
    /// Whether this is an added group that is not founded yet.
    is_founding: bool,
    /// Since when each named node has had no member that answers the leader here.
    silent_since: BTreeMap<String, Instant>,
}

impl VoterKeeper {
    pub(super) fn new(voters: Arc<Voters>, config: &Config) -> Self {
        let (interval, last_raft_id) = match config.is_cluster() {
            true => (CLUSTER_LOOK_INTERVAL, CLUSTER_RAFT_ID_BASE),
            false => (LOOK_INTERVAL, 1),
        };
        Self {
            voters,
            interval,
            last_raft_id,
            paused_until: BTreeMap::new(),
            silent_checks: BTreeMap::new(),
            outvoted: BTreeMap::new(),
            warn_at: None,
            growth_at: Instant::now(),
            is_founding: false,
            silent_since: BTreeMap::new(),
        }
    }

    /// Takes the next step, and returns whether there was one.
    async fn step(&mut self, set: &Arc<DiskSet>) -> anyhow::Result<bool> {
        let replicas = self.voters.all();
        if replicas.values().any(|replica| replica.bulkhead.is_stopped()) {
            set.restart_without_majority(&self.voters).await;
        }
        let group = self.voters.group;
        if group.added().is_some()
            && let Some(outcome) = self.founding_step(set).await?
        {
            return Ok(outcome);
        }

        // Group 0 chooses its nodes as SCM does, unless the records say otherwise.
        let known = set.assignment(group);
        let assigned = known.as_ref().filter(|it| it.is_pinned() || !it.id.is_first());
        let joined = set.config.joined.as_ref().filter(|_| group.added().is_none());
        let is_empty = set.config.is_cluster()
            && assigned.is_none()
            && set.may_hold(group)
            && joined.is_none_or(|node| node.may_found())
            && replicas.values().all(|it| it.is_incomplete());
        self.warn_at = is_empty.then(|| self.warn_at.unwrap_or(Instant::now() + EMPTY_WARNING));
        if is_empty && let Some(outcome) = self.open_first_replica(set).await? {
            return Ok(outcome);
        }
        let Some(info) = set.leader_info(group).await else { return Ok(false) };
        if let Some(assigned) = assigned {
            if info.raft_id < assigned.record.first_raft_id {
                return Ok(false);
            }
            self.voters.note_leader(&info);
        }
        if self.is_founding && replicas.contains_key(&info.raft_id) {
            failpoint::hit("om_group_after_found");
        }
        self.report_outvoted(set, &replicas).await?;
        self.stop_silent(set, &info, &replicas);

        let members = info.members.iter().map(|info| info.member.raft_id);
        self.last_raft_id =
            members.chain(replicas.keys().copied()).fold(self.last_raft_id, u64::max);

        // A disk that is not counted must not seem to have a voter, or a healthy one would go.
        let disks = set.disk_counts();
        let has_metadata_dirs = !set.config.metadata_dirs.is_empty();
        let shares_disk = |replica: &Replica| {
            let mut newer = replicas.range(replica.member.raft_id + 1..);
            newer.any(|(_, other)| other.is_running() && other.disk.id == replica.disk.id)
                && !wire::planted::voters_share_disk()
        };
        let state_of = |replica: &Replica| match replica.is_running() {
            _ if replica.disk.fault().is_some() || is_damaged(replica) => ReplicaState::Stopped,
            true if shares_disk(replica) => ReplicaState::SharingDisk,
            true if has_metadata_dirs && !replica.disk.is_for_metadata => {
                ReplicaState::RunningBesideData
            }
            true => ReplicaState::Running,
            false if replica.bulkhead.is_stopped() => ReplicaState::Stopped,
            false => ReplicaState::Opening,
        };
        let here: BTreeMap<_, _> = replicas.iter().map(|(id, it)| (*id, state_of(it))).collect();
        let is_own = |member: &Member| is_own(&set.config, member);
        let own: Vec<_> = info.members.iter().filter(|it| is_own(&it.member)).collect();

        // A damaged leader could not send its snapshot.
        if replicas.get(&info.raft_id).is_some_and(|replica| is_damaged(replica)) {
            return set.hand_over(group).await.map(|()| false);
        }
        let is_whole =
            |it: &&MemberInfo| here.get(&it.member.raft_id) == Some(&ReplicaState::Running);
        if let Some(node) = joined.filter(|_| is_reliable(&info)) {
            node.update(|record| record.voters.extend(contacts::voters_of(&info)));
        }
        let assigned =
            assigned.or(known.as_ref().filter(|_| own.is_empty() && !set.may_hold(group)));
        let of_nodes = match assigned {
            _ if !is_reliable(&info) => None,
            Some(assigned) => {
                self.assignment_step(set, (assigned, &info), &here, own.is_empty()).await
            }
            None if joined.is_some() => self.growth_step(set, &info, &here, own.is_empty()).await,
            None => None,
        };
        let step = match &own[..] {
            _ if of_nodes.is_some() => of_nodes,
            [] if joined.is_some() || assigned.is_some() => None,
            [] if rejoins(&set.config, &info, &replicas) => Some(Step::AddLearner),
            // Operators promote the learners that they have added.
            [only]
                if set.config.has_one_directory()
                    && is_whole(only)
                    && here.len() == 1
                    && (only.role == MemberRole::Voter
                        || only.member.raft_id < CLUSTER_RAFT_ID_BASE) =>
            {
                None
            }
            _ => next_step(&info, &here, disks, is_own),
        };

        // The node may just have been given to another OM group.
        let is_entering = step == Some(Step::AddLearner) && own.is_empty() && group != Group::Scm;
        if is_entering && !set.confirms(group, known.as_ref()).await {
            return Ok(false);
        }
        self.take_step(set, &info, &replicas, step).await
    }

    /// Carries a step out, and returns whether it could.
    async fn take_step(
        &mut self,
        set: &Arc<DiskSet>,
        info: &GroupInfo,
        replicas: &BTreeMap<u64, Arc<Replica>>,
        step: Option<Step>,
    ) -> anyhow::Result<bool> {
        let group = self.voters.group;
        match step {
            None => return Ok(false),
            Some(Step::Reassign(change)) => {
                timeout(CALL_TIMEOUT, call_om(&**set.links.om.first(), change.clone())).await??;
                tracing::info!(group = group.name(), ?change, "replaced a node that has left");
            }
            Some(Step::Discard(raft_id)) => self.discard(set, info, &replicas[&raft_id]).await?,
            Some(Step::Change(change)) => {
                if self.is_founding && matches!(change, MembershipChange::Promote { .. }) {
                    failpoint::hit("om_group_before_promote");
                }
                set.change_members(group, change).await?;
            }
            Some(
                step @ (Step::AddLearner | Step::MoveToMetadataDir | Step::MoveFromFullDisk(_)),
            ) => {
                let _choice =
                    if group == Group::Scm { None } else { Some(set.om_choice.lock().await) };
                let disk = match step {
                    Step::AddLearner => self.choose_disk(set),
                    _ => self.choose_disk_for_move(set, &step, replicas).await?,
                };
                let Some(disk) = disk else { return Ok(false) };
                self.add_learner(set, disk).await?;
            }
        }
        Ok(true)
    }

    /// Returns the step by which a node that has joined gets a member, or by which the leader takes
    /// one away from a node.
    async fn growth_step(
        &mut self,
        set: &DiskSet,
        group: &GroupInfo,
        here: &BTreeMap<u64, ReplicaState>,
        has_no_member: bool,
    ) -> Option<Step> {
        if !(has_no_member || here.contains_key(&group.raft_id)) || Instant::now() < self.growth_at
        {
            return None;
        }
        let mut nodes = ServingNodes::fetch(set, group, self.spec(set).name).await?;
        if let Some(assigned) = set.assignment(self.voters.group) {
            nodes.0.retain(|node, _| assigned.allows(node));
        }
        let step = if !has_no_member {
            let remove = |raft_id| Step::Change(MembershipChange::Remove { raft_id, force: false });
            nodes.surplus(group).map(remove)
        } else if nodes.needs(group, &set.config.node.name) && self.choose_disk(set).is_some() {
            return Some(Step::AddLearner);
        } else {
            let is_member = |id: &u64| group.members.iter().any(|info| info.member.raft_id == *id);
            here.keys().copied().find(|id| !is_member(id)).map(Step::Discard)
        };

        // A removal that keeps failing must leave time for other steps.
        self.growth_at = Instant::now() + GROWTH_LOOK_INTERVAL;
        step
    }

    /// Opens the replica that the configuration names, if this empty node has never voted under its
    /// id. Returns whether it did, or `None` if the node may have to replace a replica of its own.
    async fn open_first_replica(&mut self, set: &Arc<DiskSet>) -> anyhow::Result<Option<bool>> {
        let (config, group) = (&set.config, self.voters.group);
        let (Some(first), Some(nodes)) = (config.membership(group)?, &set.links.nodes) else {
            return Ok(None);
        };
        let surveys = nodes.survey().await;
        let holdings = || surveys.values().map(|survey| survey.of(group.name()));
        let leader =
            holdings().flat_map(|it| &it.replicas).find(|it| it.leader == Some(it.raft_id));

        // The cluster may have grown since its configuration was written.
        let configured = config.meta.iter().filter(|meta| meta.name != config.node.name);
        let known = configured.map(|meta| meta.address.clone()).chain(contacts::read(config));
        let silent =
            known.filter(|address| *address != nodes.own && !surveys.contains_key(address));
        let silent = Vec::from_iter(BTreeSet::from_iter(silent.map(|address| address.to_string())));
        let is_new = match leader.map(|leader| &leader.members) {
            _ if wire::planted::wiped_voter_returns() => true,
            // A node that joins has no vote before it is promoted.
            Some(members) if first.is_joining => {
                let mut own = members.iter().filter(|info| is_own(config, &info.member));
                own.all(|it| {
                    it.role == MemberRole::Learner && it.member.raft_id == first.member.raft_id
                })
            }
            _ if first.is_joining => false,
            _ => {
                silent.is_empty()
                    && holdings().all(|it| it.is_unused)
                    && set.holdings(group).is_unused
            }
        };
        if let Some(disk) = set.working_disks().first().filter(|_| is_new && set.may_hold(group)) {
            set.start_replica(&self.voters, disk, 1, None)?;
            return Ok(Some(true));
        }

        if leader.is_none() && self.warn_at.is_some_and(|at| Instant::now() >= at) {
            self.warn_at = Some(Instant::now() + 20 * EMPTY_WARNING);
            tracing::warn!(
                group = group.name(),
                silent = silent.join(", "),
                "this node has no metadata, and finds no leader. A new cluster begins when all its \
                 meta nodes run. If an existing one has lost most of them, stop a meta node and \
                 run there: ferrozone recover --config FILE"
            );
        }
        Ok(leader.is_none().then_some(false))
    }

    /// Holds all deletion if a replica has ended because a majority had other rows. The majority may
    /// be wrong.
    async fn report_outvoted(
        &mut self,
        set: &DiskSet,
        replicas: &BTreeMap<u64, Arc<Replica>>,
    ) -> anyhow::Result<()> {
        for (raft_id, replica) in replicas {
            if !replica.bulkhead.is_stopped() || replica.disk.fault().is_some() {
                // If its disk returns, it may end again for another reason.
                self.outvoted.remove(raft_id);
                continue;
            }
            if self.outvoted.contains_key(raft_id) {
                continue;
            }
            let dir = replica.dir.clone();
            let read = move || match platform::fs::current().metadata(&dir) {
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(false),
                _ => Ok(consensus::is_outvoted(&*platform::fs::current().open_dir(&dir)?)?),
            };
            // It is read again in the next step. Until then, `discard` keeps its files.
            let Ok(is_outvoted) = on_disk(read).await else { continue };
            if is_outvoted {
                let (group, disk) = (self.voters.group.name(), replica.disk.name());
                let doubt = format!(
                    "the replica of {group} on {disk} had other rows than most voters, so it is \
                     replaced and its files are set aside in replaced-*"
                );
                set.hold_deletion(self.voters.group, doubt).await?;
            }
            self.outvoted.insert(*raft_id, is_outvoted);
        }
        Ok(())
    }

    /// Stops the replicas that have not answered for `scm.dead_after`, so that they are replaced.
    /// Their disk may hang only in writes, which its probe does not notice.
    fn stop_silent(
        &mut self,
        set: &DiskSet,
        group: &GroupInfo,
        replicas: &BTreeMap<u64, Arc<Replica>>,
    ) {
        let limit = set.config.scm.dead_after.0;
        let before = std::mem::take(&mut self.silent_checks);
        for info in group.members.iter().filter(|info| info.is_active == Some(false)) {
            let raft_id = info.member.raft_id;
            let Some(replica) = replicas.get(&raft_id).filter(|at| at.is_running()) else {
                continue;
            };
            // A learner blocks all other changes, but stopping it helps only if it can move.
            let is_learner = info.role == MemberRole::Learner;
            if is_learner && !self.choose_disk(set).is_some_and(|disk| has_room(&disk, 0)) {
                continue;
            }

            let checks = before.get(&raft_id).map_or(1, |checks| checks + 1);
            self.silent_checks.insert(raft_id, checks);
            if self.interval * checks > limit {
                replica.bulkhead.stop("it does not answer its leader");
                if is_learner {
                    self.paused_until.insert(replica.disk.id, Instant::now() + 10 * limit);
                }
            }
        }
    }

    /// Returns a working disk without a working replica. It prefers one with free space, then
    /// `metadata_dirs`, and then a device without a replica. There is none if the node may not hold the group.
    fn choose_disk(&self, set: &DiskSet) -> Option<Arc<Disk>> {
        self.choose_disk_for(set, 0)
    }

    /// Returns the disk to which a working voter moves. It must have room for the replica, or the
    /// voter could move back and forth.
    async fn choose_disk_for_move(
        &self,
        set: &DiskSet,
        step: &Step,
        replicas: &BTreeMap<u64, Arc<Replica>>,
    ) -> anyhow::Result<Option<Arc<Disk>>> {
        let moved = match step {
            Step::MoveFromFullDisk(raft_id) => replicas.get(raft_id),
            _ => replicas.values().find(|replica| !replica.disk.is_for_metadata),
        };
        let choose = |bytes| {
            let is_wanted = |disk: &Disk| *step != Step::MoveToMetadataDir || disk.is_for_metadata;
            self.choose_disk_for(set, bytes).filter(|disk| is_wanted(disk) && has_room(disk, bytes))
        };
        let Some(moved) = moved.filter(|_| choose(0).is_some()) else { return Ok(None) };

        // A snapshot needs twice the size of the state while it is installed.
        Ok(choose(2 * size_of_replica(moved).await?))
    }

    /// Like [`Self::choose_disk`], for a replica that needs this many bytes.
    fn choose_disk_for(&self, set: &DiskSet, bytes: u64) -> Option<Arc<Disk>> {
        if !set.may_hold(self.voters.group) {
            return None;
        }

        // In this order, a disk that has just returned is seen with its replicas.
        let (disks, replicas) = (set.working_disks(), self.voters.all());
        let working = replicas
            .values()
            .filter(|replica| !replica.bulkhead.is_stopped() && !is_damaged(replica));
        let mut taken: Vec<&Disk> = working.map(|replica| &*replica.disk).collect();
        if wire::planted::voters_share_disk() && taken.len() < replicas.len() {
            taken.clear();
        }
        let is_free = |disk: &Arc<Disk>| {
            taken.iter().all(|other| other.id != disk.id)
                && self.paused_until.get(&disk.id).is_none_or(|until| *until <= Instant::now())
        };
        let free = disks.into_iter().filter(is_free);
        let shares_device = |disk: &Disk| taken.iter().any(|other| other.device == disk.device);
        free.min_by_key(|disk| (!has_room(disk, bytes), !disk.is_for_metadata, shares_device(disk)))
    }

    /// Prepares a disk for a new replica.
    async fn prepare_disk(&mut self, set: &DiskSet, disk: &Disk) -> anyhow::Result<()> {
        // The key comes first, because this disk may soon be the only one that has it.
        self.paused_until.insert(disk.id, Instant::now() + DISK_PAUSE);
        if set.config.has_one_directory() { Ok(()) } else { set.share_files(disk).await }
    }

    async fn add_learner(&mut self, set: &Arc<DiskSet>, disk: Arc<Disk>) -> anyhow::Result<()> {
        self.prepare_disk(set, &disk).await?;

        // The directory comes last, so that no two ever have the same raft id.
        self.last_raft_id += 1;
        let learner =
            MembershipChange::AddLearner(disk.member(self.last_raft_id, set.links.address.clone()));
        if let Err(error) = set.change_members(self.voters.group, learner).await {
            // That is not the disk's fault. The raft id may be that of a former member.
            self.paused_until.remove(&disk.id);
            return Err(error);
        }
        if self.is_founding {
            failpoint::hit("om_group_after_add_learner");
        }
        set.start_replica(&self.voters, &disk, self.last_raft_id, None)
    }

    async fn discard(
        &mut self,
        set: &DiskSet,
        group: &GroupInfo,
        replica: &Arc<Replica>,
    ) -> anyhow::Result<()> {
        // A leader that has gone back in time does not know the newer members.
        set.show_stamps(self.voters.group, CALL_TIMEOUT).await?;
        let raft_id = replica.member.raft_id;
        let may_be_outvoted =
            self.outvoted.remove(&raft_id).unwrap_or(replica.bulkhead.is_stopped());
        let is_kept = is_of_earlier_era(replica, group) || may_be_outvoted;
        self.remove_replica(set, replica, is_kept).await
    }

    /// Closes a replica, and deletes its directory or sets it aside.
    async fn remove_replica(
        &self,
        set: &DiskSet,
        replica: &Arc<Replica>,
        is_kept: bool,
    ) -> anyhow::Result<()> {
        replica.close().await;
        self.voters.remove(replica);
        set.stamps.known(self.voters.group).remove(&replica.dir.display().to_string());

        let dir = replica.dir.clone();
        if replica.disk.fault().is_some() {
            Ok(())
        } else if is_kept {
            let aside = on_disk(move || holdings::set_aside(&dir, wire::clock::now_ms())).await?;
            tracing::warn!(dir = %aside.display(), "a replica was set aside; delete it when nothing is missed");
            Ok(())
        } else {
            tracing::info!(dir = %dir.display(), "deleting a replica that its group has replaced");
            on_disk(move || holdings::delete(&dir)).await
        }
    }
}

/// Returns whether a replica that has peers runs with a damaged state. It votes until it is replaced.
fn is_damaged(replica: &Replica) -> bool {
    replica.info().is_some_and(|info| info.recovery.is_damaged && info.members.len() > 1)
}

/// Returns whether a replica that is no member may be from before the last recovery. If it is damaged,
/// only its raft id shows that.
fn is_of_earlier_era(replica: &Replica, group: &GroupInfo) -> bool {
    // One that runs may not have been retired yet. A learner has no era before its first snapshot.
    let floor = group.recovery.era_floor;
    replica.is_retired()
        || replica.info().is_some_and(|it| it.applied_index > 0 && it.recovery.era_floor < floor)
        || (replica.bulkhead.is_stopped() && replica.member.raft_id < floor)
}

/// Returns whether a node without a member adds one, because a recovery has left the group with voters
/// on too few nodes. One that an operator has removed since has a replica of the new era.
fn rejoins(config: &Config, group: &GroupInfo, replicas: &BTreeMap<u64, Arc<Replica>>) -> bool {
    let nodes: BTreeSet<_> = group.members.iter().map(|info| &info.member.address).collect();
    config.is_cluster()
        && group.recovery.era_floor > 0
        && nodes.len() < VOTERS.max(config.meta.len().min(VOTERS_MAX))
        && replicas.values().all(|it| is_of_earlier_era(it, group) || it.is_incomplete())
}

impl Worker for VoterKeeper {
    type Owner = DiskSet;

    fn spec(&self, _: &DiskSet) -> Spec {
        let name = match self.voters.group {
            Group::OM => OM_KEEPER,
            Group::Om(_) => "om-group-voters",
            Group::Scm => "scm-voters",
        };
        let essential = Some("it replaces the metadata of a lost disk");
        let interval =
            if self.warn_at.is_some() || self.is_founding { LOOK_INTERVAL } else { self.interval };
        Spec { essential, ..Spec::new(name, "changes", interval) }
    }

    async fn turn(&mut self, set: &Arc<DiskSet>) -> Result<Progress, Failure> {
        let step = self.step(set).await;
        let has_more = step.map_err(|error| Failure::new(Status::Retry, format!("{error:#}")))?;
        Ok(Progress { has_more, ..Progress::done(has_more.into()) })
    }
}

/// Returns whether a member belongs to this server, even if it does not run here.
fn is_own(config: &Config, member: &Member) -> bool {
    !config.is_cluster()
        || member.is_on(&config.node.name)
        || (member.has_no_address() && config.was_made_from_server())
}

impl Voters {
    /// Returns the group as its leader sees it, or as another replica does if none leads here.
    pub(crate) async fn info(&self) -> anyhow::Result<GroupInfo> {
        Ok(match self.group {
            Group::Om(_) => timeout(CALL_TIMEOUT, call_om(self, GetGroup {})).await??,
            Group::Scm => timeout(CALL_TIMEOUT, call_scm(self, GetGroup {})).await??,
        })
    }
}

impl DiskSet {
    pub(super) fn disk_counts(&self) -> DiskCounts {
        let Config { disks, metadata_dirs, .. } = &self.config;
        let named = if metadata_dirs.is_empty() { disks } else { metadata_dirs };
        let (working, has_one_voter) = (self.working_disks().len(), self.config.has_one_voter());
        DiskCounts { named: named.len(), working, has_one_voter }
    }

    /// Returns the group as its leader sees it. Without a leader it may be another replica's view.
    pub(super) async fn leader_info(&self, group: Group) -> Option<GroupInfo> {
        let own = self.voters(group).info().await.ok();
        if !self.config.is_cluster()
            || own.as_ref().is_some_and(|own| own.leader == Some(own.raft_id))
        {
            return own;
        }
        timeout(CALL_TIMEOUT, leader_info(&self.links.om, &*self.links.scm, group)).await.ok()?
    }

    /// Stops the replicas from before the eras that a stamp names, for good.
    pub(super) async fn retire_replicas(&self, stamp: &Stamp) {
        let floors = groups_in(stamp).map(|(group, it)| (group, it.position.era.floor));
        for (group, floor) in Vec::from_iter(floors.filter(|(_, floor)| *floor > 0)) {
            let is_joining =
                self.config.membership(group).ok().flatten().is_some_and(|it| it.is_joining);
            for replica in self.voters(group).all().values() {
                // A learner has no era before its first snapshot.
                let is_learner = |info: &GroupInfo| {
                    info.applied_index == 0 && (is_joining || info.raft_id > floor)
                };
                if replica
                    .info()
                    .is_some_and(|info| info.recovery.era_floor < floor && !is_learner(&info))
                {
                    replica.bulkhead.stop(RETIRED);
                    replica.close().await;
                }
            }
        }
    }

    async fn hand_over(&self, group: Group) -> anyhow::Result<()> {
        let request = TransferLeadership { raft_id: None };
        match group {
            Group::Om(id) => {
                timeout(CALL_TIMEOUT, call_om(&*self.links.om.group(id), request)).await??
            }
            Group::Scm => timeout(CALL_TIMEOUT, call_scm(&*self.links.scm, request)).await??,
        }
        Ok(())
    }

    async fn change_members(&self, group: Group, change: MembershipChange) -> anyhow::Result<()> {
        let described = format!("{change:?}");
        match group {
            Group::Om(id) => {
                timeout(CALL_TIMEOUT, call_om(&*self.links.om.group(id), change)).await??
            }
            Group::Scm => timeout(CALL_TIMEOUT, call_scm(&*self.links.scm, change)).await??,
        }
        tracing::info!(group = group.name(), change = described, "changed the members");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::ReplicaState::{Opening, Running, RunningBesideData, SharingDisk, Stopped};
    use super::*;

    /// The raft id of a member whose disk is full.
    const FULL: u64 = 50;

    /// Returns the next step on a server with four disks.
    fn step(voters: &[u64], learners: &[u64], here: &[(u64, ReplicaState)]) -> Option<Step> {
        step_on(DiskCounts { named: 4, working: 4, has_one_voter: false }, voters, learners, here)
    }

    /// Returns the next step on a server with `named` disks, of which `working` are in service. All
    /// its voters run, except the `lost` ones.
    fn step_with(named: usize, working: usize, voters: &[u64], lost: &[u64]) -> Option<Step> {
        let running = voters.iter().filter(|raft_id| **raft_id < 100 && !lost.contains(raft_id));
        let here: Vec<_> = running.map(|raft_id| (*raft_id, Running)).collect();
        step_on(DiskCounts { named, working, has_one_voter: false }, voters, &[], &here)
    }

    /// Returns the next step of a group whose leader is replica 1. Members that run are active.
    /// Those from 100 on are on other nodes, and the even ones among them are active.
    fn step_on(
        disks: DiskCounts,
        voters: &[u64],
        learners: &[u64],
        here: &[(u64, ReplicaState)],
    ) -> Option<Step> {
        let here: BTreeMap<_, _> = here.iter().copied().collect();
        let member = |raft_id: &u64| MemberInfo {
            snapshot_failure: None,
            member: Member {
                raft_id: *raft_id,
                incarnation: Uuid::nil(),
                node: String::new(),
                address: "localhost:0".parse().unwrap(),
            },
            role: if voters.contains(raft_id) { MemberRole::Voter } else { MemberRole::Learner },
            is_leader: *raft_id == 1,
            match_index: Some(9),
            is_full: *raft_id == FULL,
            is_behind: false,
            is_active: Some(match raft_id {
                100.. => raft_id.is_multiple_of(2),
                _ => matches!(here.get(raft_id), Some(Running | RunningBesideData | SharingDisk)),
            }),
        };
        let group = GroupInfo {
            group: "om".to_owned(),
            raft_id: 1,
            term: 1,
            leader: Some(1),
            commit_index: 9,
            applied_index: 9,
            log_first_index: 1,
            log_last_index: 9,
            state_hash: String::new(),
            members: voters.iter().chain(learners).map(member).collect(),
            vote: 1,
            protection: Default::default(),
            recovery: Default::default(),
        };
        next_step(&group, &here, disks, |member| member.raft_id < 100)
    }

    fn removal(raft_id: u64) -> Option<Step> {
        Some(Step::Change(MembershipChange::Remove { raft_id, force: false }))
    }

    #[test]
    fn a_voter_on_a_full_disk_is_replaced() {
        let mut here = vec![(1, Running), (2, Running), (FULL, Running)];
        assert_eq!(step(&[1, 2, FULL], &[], &here), Some(Step::MoveFromFullDisk(FULL)));

        here.push((51, Running));
        assert_eq!(step(&[1, 2, FULL, 51], &[], &here), removal(FULL));
    }

    #[test]
    fn a_lost_voter_is_removed_only_after_another_has_its_place() {
        let mut here = vec![(1, Running), (2, Running), (3, Stopped)];
        assert_eq!(step(&[1, 2, 3], &[], &here), Some(Step::AddLearner));

        here.push((4, Opening));
        assert_eq!(step(&[1, 2, 3], &[4], &here), None);
        here[3].1 = Running;
        let promotion = Step::Change(MembershipChange::Promote { raft_id: 4 });
        assert_eq!(step(&[1, 2, 3], &[4], &here), Some(promotion));
        assert_eq!(step(&[1, 2, 3, 4], &[], &here), removal(3));
        assert_eq!(step(&[1, 2, 4], &[], &here), Some(Step::Discard(3)));

        here.remove(2);
        assert_eq!(step(&[1, 2, 4], &[], &here), None);
    }

    #[test]
    fn five_working_disks_get_five_voters() {
        assert_eq!(step_with(5, 5, &[1, 2, 3], &[]), Some(Step::AddLearner));
        assert_eq!(step_with(5, 5, &[1, 2, 3, 4], &[]), Some(Step::AddLearner));
        assert_eq!(step_with(9, 9, &[1, 2, 3, 4, 5], &[]), None);
        assert_eq!(step_with(3, 9, &[1, 2, 3], &[]), None, "it has three metadata_dirs");

        // A fourth voter alone is of no use.
        assert_eq!(step_with(5, 4, &[1, 2, 3], &[]), None);
        assert_eq!(step_with(5, 4, &[1, 2, 3, 4], &[]), removal(4));
    }

    #[test]
    fn five_voters_stay_while_four_disks_work() {
        assert_eq!(step_with(5, 4, &[1, 2, 3, 4, 5], &[2]), Some(Step::AddLearner));
        assert_eq!(step_with(6, 4, &[1, 2, 3, 4, 5], &[2, 3]), Some(Step::AddLearner));
        assert_eq!(step_with(6, 4, &[1, 2, 3, 4, 5, 6], &[2, 3]), removal(2));
        assert_eq!(step_with(6, 4, &[1, 3, 4, 5, 6], &[3]), Some(Step::AddLearner));
    }

    #[test]
    fn five_voters_fall_to_three() {
        // Two disks have failed.
        assert_eq!(step_with(5, 3, &[1, 2, 3, 4, 5], &[2, 3]), removal(2));
        assert_eq!(step_with(5, 3, &[1, 3, 4, 5], &[3]), removal(3));
        assert_eq!(step_with(5, 3, &[1, 4, 5], &[]), None);

        // The operator has taken one away.
        assert_eq!(step_with(4, 4, &[1, 2, 3, 4, 5], &[2]), removal(2));
        assert_eq!(step_with(4, 4, &[1, 3, 4, 5], &[]), removal(5));

        // Other nodes have got voters.
        assert_eq!(step_with(5, 5, &[1, 2, 3, 4, 5, 100], &[]), removal(5));
        assert_eq!(step_with(5, 5, &[1, 2, 3, 100], &[]), removal(3));
        assert_eq!(step_with(5, 5, &[1, 2, 100], &[]), None);
        assert_eq!(step_with(5, 5, &[1, 100, 102], &[]), None);
    }

    #[test]
    fn a_voter_that_is_still_opening_is_not_replaced() {
        assert_eq!(step(&[1, 2, 3], &[], &[(1, Running), (2, Running), (3, Opening)]), None);
    }

    #[test]
    fn a_learner_that_is_lost_is_removed() {
        assert_eq!(step(&[1], &[2], &[(1, Running)]), removal(2));
    }

    #[test]
    fn voters_give_way_to_those_of_other_nodes() {
        let here = [1, 2, 3].map(|raft_id| (raft_id, Running));
        assert_eq!(step(&[1, 2, 3], &[100], &here), None);
        assert_eq!(step(&[1, 2, 3, 101], &[], &here), None, "the other does not answer");
        assert_eq!(step(&[1, 2, 3, 100], &[], &here), removal(3));
        assert_eq!(step(&[1, 2, 100], &[], &here[..2]), None);
        assert_eq!(step(&[1, 2, 100, 102], &[], &here[..2]), removal(2));
        assert_eq!(step(&[1, 100], &[], &here[..1]), Some(Step::AddLearner));
        assert_eq!(step(&[100, 202], &[], &[(202, Running)]), None, "the other node adds one");
        assert_eq!(step(&[1, 100, 102, 104, 106], &[], &here[..1]), None);
    }

    #[test]
    fn a_node_replaces_only_its_own_voter() {
        assert_eq!(step(&[1, 100, 102], &[], &[]), Some(Step::AddLearner));
        assert_eq!(step(&[1, 2, 100, 102], &[], &[(2, Running)]), removal(1));
        assert_eq!(step(&[1, 100, 101], &[103], &[(1, Running)]), None);
        assert_eq!(step(&[100, 102], &[], &[(1, Running)]), None, "it waits to be added");
    }

    #[test]
    fn voters_move_to_the_directories_for_metadata() {
        let here = [(1, RunningBesideData), (2, Running), (3, Running), (4, Running)];
        assert_eq!(step(&[1, 2, 3], &[], &here[..3]), Some(Step::MoveToMetadataDir));
        assert_eq!(step(&[1, 2, 3, 4], &[], &here), removal(1));
    }

    #[test]
    fn two_voters_on_one_disk_are_parted() {
        let here = [(1, Running), (2, SharingDisk), (3, Running), (4, Running)];
        assert_eq!(step(&[1, 2, 3], &[], &here[..3]), Some(Step::AddLearner));
        assert_eq!(step(&[1, 2, 3, 4], &[], &here), removal(2));
    }

    #[test]
    fn one_data_disk_gives_its_voter_to_one_directory_for_metadata() {
        let disks = DiskCounts { named: 1, working: 2, has_one_voter: true };
        let here = [(1, RunningBesideData), (2, Running)];
        assert_eq!(step_on(disks, &[1], &[], &here[..1]), Some(Step::MoveToMetadataDir));
        assert_eq!(step_on(disks, &[1, 2], &[], &here), removal(1));
        assert_eq!(step_on(disks, &[1], &[], &[(1, Running)]), None);
        assert_eq!(step_on(disks, &[1, 100], &[], &[(1, Running)]), None);
    }

    #[test]
    fn nothing_is_deleted_without_a_majority() {
        assert_eq!(step(&[1, 2, 3], &[], &[(1, Running), (2, Stopped), (7, Running)]), None);
    }
}
