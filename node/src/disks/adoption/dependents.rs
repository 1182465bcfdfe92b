//! Decides whether the cluster can do without the metadata and keys on a disk.
//!
//! The disk alone cannot tell. It may say that its group has three voters, although the other two
//! were taken away a minute ago, or that it is the only voter of a cluster that was recovered
//! without it. So the other copies must be *seen*: on a running node, or on a disk of this machine.
//!
//! * A voter may go if a majority of its group's voters is seen without it. The leader's list of
//!   voters counts if there is one, and otherwise the list on the disk.
//! * Any other replica, an automatic backup, and the keys of a cluster's only node may go if one
//!   other replica is seen.
//!
//! A node that accepts connections but cannot be queried counts as having its voters. A removed
//! node finds its former peers like that after a key rotation.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use consensus::RecoveryPlan;
use futures_util::future::join_all;
use platform::fs;
use rpc::service::call_node;
use tokio::time::timeout;
use wire::cluster::group::{GroupInfo, Member, MemberRole};
use wire::cluster::recovery::{NodeSurvey, SurveyNode};
use wire::host::HostPort;
use wire::ids::ClusterId;

use super::{Belongings, Obstacle};
use crate::cluster::peers::OtherNodes;
use crate::config::{Config, Group};
use crate::disks::discovery::DirectoryInfo;
use crate::disks::list::replica_dir;
use crate::disks::mount_record::known_stores;
use crate::disks::nearby::{NearbyDisk, disks_among, neighbors_of};
use crate::files::{NODE_NAME, read_json};
use crate::identity::record::NodeRecord;
use crate::identity::{ClusterIdentity, NodeIdentity};

/// How long another node may take to respond.
const PEER_TIMEOUT: Duration = Duration::from_secs(5);

/// What can be seen of the cluster without the disk.
struct Surroundings {
    disks: Vec<NearbyDisk>,
    /// The nodes that accept connections, each with its reply if it gave one.
    nodes: BTreeMap<HostPort, Option<NodeSurvey>>,
    /// The address of the disk's node.
    own: Option<HostPort>,
}

/// Returns why the belongings must stay on the disk, if they must. `config` names further disks of
/// this machine, and the cluster key if that is kept outside the disks.
pub(super) async fn find_obstacle(
    config: &Config,
    found: &DirectoryInfo,
    cluster: ClusterId,
    belongings: &Belongings,
) -> anyhow::Result<Option<Obstacle>> {
    let record = read_json::<NodeRecord>(&found.path.join(NODE_NAME)).unwrap_or_default();
    let identity = record.clone().and_then(|record| NodeIdentity::new(record, None).ok());
    let is_alone = identity.as_ref().is_some_and(NodeIdentity::is_alone);

    let (mut voters, mut copies) = (Vec::new(), BTreeSet::from_iter(belongings.backups.clone()));
    for (group, raft_id) in belongings.replicas.iter().copied() {
        let plan = read_replica(&replica_dir(&found.path, group, raft_id), group, cluster)?;
        match plan.filter(|plan| plan.voters().any(|voter| voter.raft_id == raft_id)) {
            Some(plan) => voters.push((group, plan)),
            None => drop(copies.insert(group)),
        }
    }
    copies.extend((is_alone && found.has_key_file).then_some(Group::OM));
    if voters.is_empty() && copies.is_empty() && !is_alone {
        return Ok(None);
    }

    let mut addresses = identity.map(|it| it.known_addresses()).unwrap_or_default();
    addresses.extend(voters.iter().flat_map(|it| it.1.voters()).map(|it| it.address.clone()));
    let own = record.as_ref().map(|record| record.address.clone());
    let nodes = record.and_then(|record| client_of(config, &found.path, record));
    let seen = Surroundings {
        disks: other_disks(config, found, cluster).await?,
        nodes: survey(nodes.as_deref(), addresses).await,
        own,
    };

    let of_voters = voters.iter().map(|(group, plan)| seen.check_voter(*group, plan, belongings));
    let of_copies = copies.iter().map(|group| seen.check_copy(*group));
    let data_disks = found
        .list
        .as_ref()
        .map(|it| it.list.paths.len().saturating_sub(it.list.for_metadata.len()));
    let has_all_objects = is_alone && data_disks <= Some(1) && seen.others().next().is_none();
    let of_objects = has_all_objects
        .then(|| Obstacle::Needed("it has the only copy of the cluster's objects".to_owned()));

    let obstacles = of_voters.chain(of_copies).chain([of_objects]).flatten();
    Ok(obstacles.min_by_key(|it| matches!(it, Obstacle::Unverified(_))))
}

/// Reads a replica with its log, because the last checkpoint may predate a change of the voters.
/// Returns `None` if it is incomplete or damaged. Blocking.
fn read_replica(
    dir: &Path,
    group: Group,
    cluster: ClusterId,
) -> anyhow::Result<Option<RecoveryPlan>> {
    let mut planner = match group {
        Group::Om(id) => meta::recovery_planner(cluster, id),
        Group::Scm => scm::recovery_planner(cluster),
    };
    planner.add_dir(&fs::open_dir_to_read(dir)?)?;
    Ok(planner.plans().into_iter().next())
}

/// Returns a client that calls other nodes as the disk's node, if its keys can be found.
fn client_of(config: &Config, dir: &Path, mut record: NodeRecord) -> Option<Arc<OtherNodes>> {
    let files = [dir.join("cluster.json")].into_iter().chain(config.cluster.key_file.clone());
    let mut all = files.filter_map(|file| ClusterIdentity::load(&file).ok());
    let keys = all.find(|keys| keys.id == record.cluster)?;
    record.follow(&keys).ok()?;

    let mut config = Config::default();
    config.node.name.clone_from(&record.name);
    let identity = Arc::new(NodeIdentity::new(record, None).ok()?);
    identity.follow(&keys).ok()?;
    OtherNodes::of(&config, &identity, &keys.key().ok()?, identity.internal_tls().ok()?)
}

async fn other_disks(
    config: &Config,
    found: &DirectoryInfo,
    cluster: ClusterId,
) -> anyhow::Result<Vec<NearbyDisk>> {
    let mut dirs: Vec<PathBuf> = neighbors_of(&std::path::absolute(&found.path)?).await;
    dirs.extend(found.list.iter().flat_map(|file| file.list.paths.values().cloned()));
    dirs.extend(config.all_disks().cloned());
    dirs.extend(known_stores(config).into_iter().filter(|it| it.0 == cluster).flat_map(|it| it.1));

    let real = |dir: &Path| fs::current().canonicalize(dir).ok();
    let mut disks = disks_among(dirs).await;
    disks.retain(|disk| disk.cluster == cluster && real(&disk.path) != real(&found.path));
    Ok(disks)
}

/// Queries these addresses, and then the members that they name. The requests name no caller,
/// because the disk's node may be running, and would take one for a clone.
async fn survey(
    nodes: Option<&OtherNodes>,
    mut round: BTreeSet<HostPort>,
) -> BTreeMap<HostPort, Option<NodeSurvey>> {
    let ask = async |address: HostPort| {
        let connect = platform::net::connect(address.host(), address.port());
        drop(timeout(PEER_TIMEOUT, connect).await.ok()?.ok()?);
        let Some(stub) = nodes.map(|nodes| nodes.stub(&address)) else {
            return Some((address, None));
        };
        let reply = timeout(PEER_TIMEOUT, call_node(&stub, SurveyNode { caller: None })).await;
        Some((address, reply.ok().and_then(Result::ok)))
    };

    let mut asked = BTreeSet::from([Member::no_address()]);
    let mut found: BTreeMap<HostPort, Option<NodeSurvey>> = BTreeMap::new();
    for _ in 0..2 {
        round.retain(|address| asked.insert(address.clone()));
        found.extend(join_all(round.into_iter().map(&ask)).await.into_iter().flatten());
        let groups = found.values().flatten().flat_map(|survey| survey.groups.values());
        let members = groups.flat_map(|it| &it.replicas).flat_map(|info| &info.members);
        round = members.map(|info| info.member.address.clone()).collect();
    }
    found
}

impl Surroundings {
    fn others(&self) -> impl Iterator<Item = &Option<NodeSurvey>> {
        self.nodes.iter().filter(|it| Some(it.0) != self.own.as_ref()).map(|it| it.1)
    }

    fn running(&self, group: Group) -> impl Iterator<Item = &GroupInfo> {
        self.nodes.values().flatten().flat_map(move |survey| &survey.of(group.name()).replicas)
    }

    fn is_seen(&self, group: Group, voter: &Member) -> bool {
        self.running(group).any(|info| info.raft_id == voter.raft_id)
            || self.disks.iter().any(|disk| disk.replicas.contains(&(group, voter.raft_id)))
    }

    /// Returns whether a voter that was not seen is known to be out of service.
    fn is_gone(&self, group: Group, voter: &Member) -> bool {
        self.nodes.get(&voter.address).is_some_and(Option::is_some)
            || self.disks.iter().any(|disk| disk.quarantined.contains(&(group, voter.raft_id)))
    }

    fn check_voter(&self, group: Group, plan: &RecoveryPlan, own: &Belongings) -> Option<Obstacle> {
        let leaders = self.running(group).filter(|info| info.leader == Some(info.raft_id));
        let leader = leaders.max_by_key(|info| info.term);
        let voters: Vec<&Member> = match leader {
            Some(info) => {
                let voting = info.members.iter().filter(|it| it.role == MemberRole::Voter);
                voting.map(|it| &it.member).collect()
            }
            None => plan.voters().collect(),
        };
        let is_quorum = |present: &[&Member]| match leader {
            Some(_) => 2 * present.len() > voters.len(),
            None => plan.is_quorum(&present.iter().map(|voter| voter.raft_id).collect()),
        };

        let others = voters.iter().filter(|it| !own.replicas.contains(&(group, it.raft_id)));
        let (seen, mut unseen): (Vec<&Member>, Vec<&Member>) =
            others.copied().partition(|voter| self.is_seen(group, voter));
        if is_quorum(&seen) {
            return None;
        }

        unseen.retain(|voter| !self.is_gone(group, voter));
        let what = metadata_of(group);
        Some(if is_quorum(&[&seen[..], &unseen[..]].concat()) {
            let names = BTreeSet::from_iter(unseen.iter().map(|voter| voter.node.as_str()));
            let names = Vec::from_iter(names).join(", ");
            Obstacle::Unverified(format!("without it, {what} needs the replicas on {names}"))
        } else if self.others().any(Option::is_none) {
            Obstacle::Unverified(format!("{what} may have no quorum without it"))
        } else if voters.len() == 1 {
            Obstacle::Needed(format!("it has the only replica of {what}"))
        } else {
            Obstacle::Needed(format!("{what} would have no quorum without it"))
        })
    }

    fn check_copy(&self, group: Group) -> Option<Obstacle> {
        let is_seen = self.running(group).any(GroupInfo::is_member)
            || self.disks.iter().flat_map(|disk| &disk.replicas).any(|it| it.0 == group);
        let what = metadata_of(group);
        (!is_seen).then(|| Obstacle::Unverified(format!("it may have the last copy of {what}")))
    }
}

fn metadata_of(group: Group) -> String {
    let of_added = |id| format!("the metadata of OM group {id}");
    group.added().map_or_else(|| "the cluster's metadata".to_owned(), of_added)
}
