//! Opens and closes the OM and SCM replicas on a node's disks.
//!
//! Code map: `group` routes calls and Raft messages to the local replicas of one Raft group.
//! `quorum` checks whether a cluster's only node has enough working replicas to elect a leader.
//!
//! `crate::voters` decides on which nodes and disks the replicas belong.

pub(crate) mod group;
mod quorum;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use admin::Readiness;
use anyhow::Context;
use consensus::{OpenError, ReplicaConfig};
use meta::{OmConfig, SharedClock};
use parking_lot::Mutex;
use platform::task;
use scm::ScmConfig;
use store::StateFileError;
use tokio::sync::mpsc;
use tokio::time::timeout;
use wire::cluster::group::{GroupInfo, Member};
use wire::cluster::recovery::CommitWatermark;
use wire::cluster::upgrade::FeatureLevel;

use self::group::{CALL_TIMEOUT, INCOMPLETE, RETIRED, Replica, Service, Voters};
use crate::cluster::address_refresh::leader_info;
use crate::config::Group;
use crate::context::NodeContext;
use crate::disks::disk::Disk;
use crate::disks::inventory::{FoundBackup, FoundReplica, MetadataInventory};
use crate::disks::list::replica_dir;
use crate::disks::watermarks::groups_in;
use crate::role_config;

/// The replicas in this process of every group that a store can have.
pub(crate) type Groups = BTreeMap<Group, Arc<Voters>>;

/// All replicas of a node.
pub(crate) struct Replicas {
    node: Arc<NodeContext>,
    pub(crate) groups: Groups,
    clock: SharedClock,
    /// The backups from which sole voters rebuild their state, by group.
    pub(crate) for_rebuild: Mutex<BTreeMap<Group, FoundBackup>>,
    /// Carries errors that abort startup. The receiver is dropped when startup is complete.
    pub(crate) refusals:
        (mpsc::Sender<anyhow::Error>, Mutex<Option<mpsc::Receiver<anyhow::Error>>>),
}

impl Replicas {
    pub(crate) fn new(node: Arc<NodeContext>, groups: Groups) -> Arc<Self> {
        let (refuse, refusals) = mpsc::channel(1);
        Arc::new(Self {
            node,
            groups,
            clock: SharedClock::default(),
            for_rebuild: Mutex::default(),
            refusals: (refuse, Mutex::new(Some(refusals))),
        })
    }

    pub(crate) fn of(&self, group: Group) -> &Arc<Voters> {
        &self.groups[&group]
    }

    /// Returns the group as its leader sees it. Without a leader it may be another replica's view.
    pub(crate) async fn leader_info(&self, group: Group) -> Option<GroupInfo> {
        let (voters, links) = (self.of(group), &self.node.links);
        let own = voters.info().await.ok();
        let leads = own.as_ref().is_some_and(|own| own.leader == Some(own.raft_id));
        if leads || self.node.identity.is_alone() {
            return own;
        }
        timeout(CALL_TIMEOUT, leader_info(&links.om, &*links.scm, group)).await.ok()?
    }

    /// Opens the replicas in a node's only directory sequentially. An error aborts startup, unless
    /// the replica is corrupt and either has peers or belongs to an added group.
    pub(crate) async fn open_inline(
        self: &Arc<Self>,
        disk: &Arc<Disk>,
        (inventory, to_found): (&MetadataInventory, &[Group]),
        readiness: &Readiness,
    ) -> anyhow::Result<()> {
        self.of(Group::Scm).grants_leases.send_replace(true);
        for group in self.node.config.possible_groups() {
            let (title, step) = match group {
                Group::Om(_) => ("the ozone manager", "start OM"),
                Group::Scm => ("the storage container manager", "start SCM"),
            };
            readiness.wait_for(title);
            if to_found.contains(&group) {
                let opening = self.open(self.of(group), disk, 1, None)?;
                opening.await.map_err(|(_, error)| error).context(step)?;
                continue;
            }

            for found in inventory.replicas.iter().filter(|found| found.group == group) {
                if !self.may_open(disk, found)? {
                    continue;
                }
                let opening = self.open(self.of(group), disk, found.number, Some(found))?;
                let Err((replica, error)) = opening.await else { continue };

                // The node's other roles do not need an added group.
                let has_peers = found
                    .summary
                    .map_or(self.node.identity.has_other_voters(), |it| it.voters != 1);
                let is_corrupt = open_error(&error).is_some_and(OpenError::is_damage);
                if !(is_corrupt && (has_peers || group.added().is_some())) {
                    return Err(error.context(step));
                }
                self.abandon(group, &replica, &error);
            }
        }
        Ok(())
    }

    /// Opens the replicas found on a disk in the background, except those of the groups in
    /// `to_found`.
    pub(crate) fn start_found(
        self: &Arc<Self>,
        disk: &Arc<Disk>,
        inventory: &MetadataInventory,
        to_found: &[Group],
    ) -> anyhow::Result<()> {
        let is_wanted = |group| {
            self.node.config.possible_groups().any(|it| it == group) && !to_found.contains(&group)
        };
        for found in inventory.replicas.iter().filter(|found| is_wanted(found.group)) {
            if self.may_open(disk, found)? {
                self.start(self.of(found.group), disk, found.number, Some(found))?;
            }
        }
        Ok(())
    }

    /// Returns the replicas of all groups on a disk.
    pub(crate) fn on_disk(&self, disk: &Arc<Disk>) -> Vec<Arc<Replica>> {
        let replicas = self.groups.values().flat_map(|it| it.all().into_values());
        replicas.filter(|replica| Arc::ptr_eq(&replica.disk, disk)).collect()
    }

    /// Returns whether a replica found on disk may run. If not, registers it as stopped.
    fn may_open(&self, disk: &Arc<Disk>, found: &FoundReplica) -> anyhow::Result<bool> {
        let applied = found.summary.map(|it| it.applied).filter(|applied| applied.index > 0);
        let why = match applied {
            // An incomplete replica has forgotten its votes, so it must not restart under the same
            // id.
            _ if !found.is_complete => INCOMPLETE,
            Some(applied)
                if applied.position.era.floor < self.node.watermarks.era_floor(found.group) =>
            {
                RETIRED
            }
            _ => return Ok(true),
        };
        let (group, number) = (found.group, found.number);
        let (member, dir) =
            (self.member(disk, number, Some(found)), replica_dir(&disk.path, group, number));
        self.of(group).add(member, disk, dir)?.bulkhead.stop(why);
        Ok(false)
    }

    /// Returns the identity of the replica whose directory has this number.
    fn member(&self, disk: &Disk, number: u64, found: Option<&FoundReplica>) -> Member {
        // Prefer the stored directory ID: a node's only directory may have been given a disk id
        // since.
        let member = disk.member(number, self.node.config.advertise.clone());
        let recorded = found.and_then(|found| found.summary?.directory_id).filter(|_| number > 1);
        Member { directory_id: recorded.unwrap_or(member.directory_id), ..member }
    }

    /// Opens a replica in the background. If that fails, only this replica stops.
    pub(crate) fn start(
        self: &Arc<Self>,
        voters: &Arc<Voters>,
        disk: &Arc<Disk>,
        number: u64,
        found: Option<&FoundReplica>,
    ) -> anyhow::Result<()> {
        let opening = self.open(voters, disk, number, found)?;
        let (group, replicas) = (voters.group, self.clone());
        task::spawn(async move {
            let Err((replica, error)) = opening.await else { return };
            // A version mismatch is not a disk failure, so it must not get the voter replaced.
            let why = format!("{error:#}");
            if !open_error(&error).is_some_and(needs_other_version) {
                replicas.abandon(group, &replica, &error);
            } else if let Err(mpsc::error::TrySendError::Closed(_)) =
                replicas.refusals.0.try_send(error)
            {
                tracing::error!(group = group.name(), why, "a replica did not open");
                platform::abort::abort(&why);
            }
        });
        Ok(())
    }

    /// Stops a replica that did not open, so that it is replaced.
    fn abandon(&self, group: Group, replica: &Replica, error: &anyhow::Error) {
        let why = format!("{error:#}");
        tracing::error!(group = group.name(), disk = %replica.disk.name(), why, "a replica did not open");
        replica.bulkhead.stop(&why);
        // Elections no longer wait for it.
        self.node
            .watermarks
            .known(group)
            .set(&replica.dir.display().to_string(), Default::default());
    }

    /// Adds a replica, and returns the future that opens or creates it.
    fn open(
        self: &Arc<Self>,
        voters: &Arc<Voters>,
        disk: &Arc<Disk>,
        number: u64,
        found: Option<&FoundReplica>,
    ) -> anyhow::Result<impl Future<Output = Result<(), (Arc<Replica>, anyhow::Error)>> + use<>>
    {
        let (group, member) = (voters.group, self.member(disk, number, found));
        let (known, dir) =
            (self.node.watermarks.known(group), replica_dir(&disk.path, group, number));
        if found.is_some() {
            known.expect(&dir.display().to_string());
        }
        let backup = self.for_rebuild.lock().get(&group).cloned().filter(|it| it.end.is_some());
        let config = ReplicaConfig {
            watermarks: Some(known.clone()),
            backup: backup.map(|backup| backup.io),
            ..self.replica_config(voters, &member)
        };
        disk.keeps_shared_files.store(true, Ordering::Relaxed);
        let replica = voters.add(member, disk, dir)?;

        let (voters, open) =
            (voters.clone(), self.clone().open_service(group, replica.clone(), config));
        Ok(async move {
            let opened = replica.bulkhead.run(open).await.context("it stopped while it opened");
            let service = opened.flatten().map_err(|error| (replica.clone(), error))?;
            voters.serve(replica, service);
            Ok(())
        })
    }

    /// Returns the settings of a replica. The replica waits to be added to its group, unless it has
    /// raft id 1 in SCM or group 0, or has a permit to found an added OM group.
    fn replica_config(&self, voters: &Arc<Voters>, member: &Member) -> ReplicaConfig {
        let config = &self.node.config;
        let mut replica = role_config::replica_config(config);
        if config.has_fixed_voter() {
            return replica;
        }

        match voters.permit.lock().take_if(|(raft_id, _)| *raft_id == member.raft_id) {
            Some((_, level)) => replica.first_level = level,
            None if voters.group.added().is_some() => {
                // A founder that was killed before it logged its feature level must not end up with
                // a higher level than the store.
                (replica.join, replica.first_level) = (true, FeatureLevel::SERVED);
            }
            None => replica.join = member.raft_id != 1,
        }
        ReplicaConfig {
            transport: Some(voters.transport(member.raft_id)),
            member: Some(member.clone()),
            stops_with_peers: voters.peers.is_none(),
            // A follower must accept the batches of a leader whose log has grown.
            log_first_segment_bytes: Some(config.om.log_segment.0),
            ..replica
        }
    }

    /// Opens OM or SCM. It blocks, so it must run in the replica's bulkhead.
    async fn open_service(
        self: Arc<Self>,
        group: Group,
        at: Arc<Replica>,
        replica: ReplicaConfig,
    ) -> anyhow::Result<Service> {
        let (config, cluster, workers) =
            (&self.node.config, &self.node.keys.key, at.disk.workers.clone());
        let hooks = &config.hooks.0;
        match group {
            Group::Om(group) => {
                let first_group = (!group.is_first()).then(|| self.node.links.om.first().clone());
                let shared_clock = Some(self.clock.clone());
                let config = role_config::om_config(config, &self.node.identity, cluster, &at.dir)?;
                let mut config =
                    OmConfig { group, first_group, replica, workers, shared_clock, ..config };
                config.last_watermark = self.node.watermarks.newest.lock().of(group.name());
                hooks.configure_om(&mut config);
                let om = meta::Om::open(config, self.node.links.scm.clone()).await?;
                if let Some(own) = self.node.config.advertise.as_ref().filter(|_| !group.is_first())
                {
                    self.node.links.om.learn(group, own);
                }
                hooks.opened_om(&at.dir, group, om.clone());
                Ok(Service::Om(om))
            }
            Group::Scm => {
                let config = role_config::scm_config(config, cluster, at.dir.clone());
                let mut config = ScmConfig { replica, workers, ..config };
                config.initial_nodes = config.initial_nodes.max(self.node.identity.new_peers);
                hooks.configure_scm(&mut config);
                let scm = scm::Scm::open(config).await?;
                hooks.opened_scm(&at.dir, scm.clone());
                Ok(Service::Scm(scm))
            }
        }
    }

    /// Permanently stops the replicas that predate the recoveries recorded in a watermark.
    pub(crate) async fn retire(&self, watermark: &CommitWatermark) {
        let floors = groups_in(watermark).map(|(group, it)| (group, it.position.era.floor));
        for (group, floor) in Vec::from_iter(floors.filter(|(_, floor)| *floor > 0)) {
            for replica in self.of(group).all().values() {
                // A learner has no era before its first snapshot.
                let is_learner = |info: &GroupInfo| info.applied_index == 0 && info.raft_id > floor;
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
}

/// Returns why a replica did not open, if its files are the reason.
fn open_error(error: &anyhow::Error) -> Option<&OpenError> {
    match (error.downcast_ref(), error.downcast_ref()) {
        (Some(meta::OmError::Open(cause)), _) | (_, Some(scm::ScmError::Open(cause))) => {
            Some(cause)
        }
        _ => None,
    }
}

/// Returns whether a replica's format is too new or too old for this version.
fn needs_other_version(cause: &OpenError) -> bool {
    match cause {
        OpenError::File(StateFileError::Format { found, known, .. }) => found > known,
        OpenError::File(StateFileError::TooOld { .. }) => true,
        _ => false,
    }
}
