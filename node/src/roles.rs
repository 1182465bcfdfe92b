//! Starts the roles that the configuration names, and connects them to each other and to other
//! nodes.
//!
//! A role in this process is called directly, one in another process through a stub. Both stand
//! behind the same clients, which find the leader. A server with all roles is a cluster of one.
//!
//! Invariant: the internal port answers before anything waits for a leader, because peers that start
//! together need it to elect one.
//!
//! Not here: what runs on each disk (`disk_set`); the clients and routes (`network`); the gateway
//! and the operators' port (`node`).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use admin::{Gateways, Readiness};
use anyhow::Context;
use client::failover::{OmClient, ScmClient};
use client::http::tls::Tls;
use client::http::{self, GatewayStub, OmStub, ScmStub, Transport as Stubs, TransportConfig};
use client::service::{Datanodes, GatewayService, call_om, call_scm};
use futures_util::future::join_all;
use platform::net::Listener;
use platform::worker::Workers;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use wire::cluster_key::ClusterKey;
use wire::domain::NodeHardware;
use wire::group::GroupInfo;
use wire::host::HostPort;
use wire::operator::GetGroup;

use crate::backup::LocalBackups;
use crate::config::{Config, Group, Role, Transport};
use crate::contacts::{self, Contacts};
use crate::disk_set::{DiskSet, DiskSetLinks, Survey, Voters, is_empty};
use crate::error::SetupError;
use crate::identity::ClusterIdentity;
use crate::listeners::bind;
use crate::network::{Network, ServedRoles};
use crate::quorum_check::QuorumCheck;
use crate::role_config::has_no_place_for_markers;
use crate::worker_report::WorkerReport;

/// How long to wait for an answer from a second replica with this node's raft id. The same network
/// needs less.
const DUPLICATE_PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// What all roles are started with.
pub(crate) struct RoleContext<'a> {
    pub(crate) config: &'a Config,
    pub(crate) cluster: &'a ClusterIdentity,
    /// Certificates, if the nodes use TLS.
    pub(crate) tls: Option<Arc<Tls>>,
    pub(crate) workers: Arc<Workers>,
    pub(crate) readiness: &'a Readiness,
}

/// The roles that run in this process, and clients of all services.
pub(crate) struct Roles {
    /// The disks, with all replicas and datanodes of this process.
    pub(crate) disk_set: Arc<DiskSet>,
    /// Client of OM, wherever its leader runs.
    pub(crate) om: Arc<OmClient>,
    /// Client of SCM, wherever its leader runs.
    pub(crate) scm: Arc<ScmClient>,
    /// Clients of the datanodes, wherever they run.
    pub(crate) datanodes: Arc<Datanodes>,
    /// The address at which other nodes reach this one. `None` if it does not listen for any.
    pub(crate) address: Option<HostPort>,
    stubs: Option<Arc<Stubs>>,
    /// The workers of all roles.
    pub(crate) workers: Arc<Workers>,
    /// The workers that belong to no role. They end with the node.
    _node_workers: Vec<AbortOnDropHandle<()>>,
}

impl Roles {
    /// Opens the roles, on the disks of `survey`. When it returns, other nodes can reach them,
    /// but the groups may still have no leader.
    pub(crate) async fn start(
        context: RoleContext<'_>,
        survey: Survey,
        gateway: Arc<dyn GatewayService>,
        stopping: &CancellationToken,
    ) -> anyhow::Result<Self> {
        let RoleContext { config, cluster, tls, workers, readiness } = &context;
        let cluster_key = ClusterKey::new(cluster.id, cluster.key()?);
        refuse_duplicate_replica(config, &cluster_key, tls.clone()).await?;

        let listener = match config.internal.transport {
            Transport::InProcess if !config.is_cluster() => None,
            _ => Some(bind("internal.address", config.internal.address).await?),
        };
        let bound = listener.as_ref().map(Listener::local_addr).transpose()?;
        let network = Network::new(config, cluster_key.clone(), tls.clone(), bound)?;
        let address = network.advertised.clone().filter(|_| network.stubs.is_some());
        if config.is_cluster() && config.groups().count() > 0 && has_no_place_for_markers(config) {
            tracing::warn!(
                "{} is read-only, so the record that this node has voted is kept with its data. \
                 If that disk is emptied, the node may start as if it were new, which can lose \
                 writes. Set cluster.marker_dir to a directory on another disk",
                config.marker_dir().display()
            );
        }

        let (links, served) = link(config, &network, address.clone());
        let (om, scm, datanodes) = (links.om.clone(), links.scm.clone(), links.datanodes.clone());
        let disk_set = DiskSet::start(config, cluster, survey, links, workers, readiness).await;
        let disk_set = disk_set.context(SetupError)?;

        let (set, rack, has_several) =
            (disk_set.clone(), config.node.rack.clone(), !config.has_one_directory());
        let hardware = move || NodeHardware {
            rack: rack.clone(),
            disk_set: has_several.then(|| set.status()),
            state_memory: platform::read_ahead::state_memory(),
        };
        let report = WorkerReport {
            workers: workers.clone(),
            node: config.node.name.clone(),
            address: address.clone(),
            hardware: Box::new(hardware),
        };
        let mut node_workers = vec![workers.start(&scm, report)];
        node_workers.push(workers.start(&om, QuorumCheck((*readiness).clone())));
        if config.is_cluster() {
            let configured = config.meta.iter().map(|meta| meta.address.clone()).collect();
            let contacts = Contacts::new(om.clone(), configured, contacts::file(config));
            node_workers.push(workers.start(&scm, contacts));
        }

        if let Some(listener) = listener {
            let gateway = config.has_role(Role::Gateway).then_some(gateway);
            let router = network.router(served, gateway, cluster_key);
            let stopped = stopping.clone().cancelled_owned();
            platform::task::spawn(http::serve(listener, network.tls.clone(), router, stopped));
        }
        Ok(Self {
            disk_set,
            om,
            scm,
            datanodes,
            address,
            stubs: network.stubs,
            workers: workers.clone(),
            _node_workers: node_workers.into_iter().map(AbortOnDropHandle::new).collect(),
        })
    }

    /// Returns the backups of the replicas in this process.
    pub(crate) fn backups(&self) -> LocalBackups {
        LocalBackups {
            disk_set: self.disk_set.clone(),
            om_client: self.om.clone(),
            scm_client: self.scm.clone(),
        }
    }

    /// Returns how gateways are reached. `own` is that of this process.
    pub(crate) fn gateways(&self, own: Arc<dyn GatewayService>) -> Gateways {
        match self.stubs.clone() {
            None => Gateways::Own(own),
            Some(stubs) => Gateways::Remote(Box::new(move |peer| {
                Arc::new(GatewayStub::new(stubs.clone(), peer))
            })),
        }
    }
}

/// Returns how the roles on the disks call services, and how other nodes call these roles.
fn link(
    config: &Config,
    network: &Network,
    address: Option<HostPort>,
) -> (DiskSetLinks, ServedRoles) {
    let [om_voters, scm_voters] =
        [Group::Om, Group::Scm].map(|group| Voters::new(group, network.peers.clone()));
    let voters_of = |group| if group == Group::Om { &om_voters } else { &scm_voters };

    // A node calls its own datanodes directly, unless a single server is told to use HTTP.
    let datanodes = Arc::new(network.datanodes());
    let local_datanodes = match network.stubs.is_some() && !config.is_cluster() {
        true => Arc::new(Datanodes::local_only()),
        false => datanodes.clone(),
    };

    let local = local_datanodes.clone();
    let served = ServedRoles {
        om: config.has_role(Role::Om).then(|| om_voters.clone() as _),
        scm: config.has_role(Role::Scm).then(|| scm_voters.clone() as _),
        peers: config.groups().map(|group| voters_of(group).clone() as _).collect(),
        datanodes: config
            .has_role(Role::Datanode)
            .then(|| Arc::new(move |id| local.local(id)) as _),
    };
    let om = network.om(config, served.om.clone());
    let scm = network.scm(config, served.scm.clone());
    (DiskSetLinks { om_voters, scm_voters, om, scm, datanodes, local_datanodes, address }, served)
}

/// Refuses to start a replica if another process already runs under its raft id. Two such replicas,
/// one of them from a copied directory, would vote twice. Nothing may answer at this node's own
/// address before it listens there, and no other node under its raft id. It asks the configured and
/// remembered nodes, then those that they list under that id.
///
/// The same answers show a replica that has lost its directory ([`refuse_wiped_replica`]).
///
/// Nodes that do not answer in time are ignored. Peers then listen to only one of the two
/// (`consensus`).
async fn refuse_duplicate_replica(
    config: &Config,
    key: &ClusterKey,
    tls: Option<Arc<Tls>>,
) -> anyhow::Result<()> {
    let has_replica = config.has_role(Role::Om) || config.has_role(Role::Scm);
    let Some(own) = config.advertised()?.filter(|_| config.is_cluster() && has_replica) else {
        return Ok(());
    };

    let stubs = Stubs::of_node(TransportConfig {
        tls,
        ..TransportConfig::new(key.clone(), &config.node.name)
    });
    let raft_id = |group: Group| {
        anyhow::Ok(config.membership(group)?.map(|membership| membership.member.raft_id))
    };
    let (om_id, scm_id) = (raft_id(Group::Om)?, raft_id(Group::Scm)?);

    let contacts = contacts::read(&contacts::file(config));
    let configured = config.meta.iter().map(|meta| meta.address.clone());
    let mut known: BTreeSet<HostPort> = configured.chain(contacts).chain([own.clone()]).collect();
    let mut round: Vec<HostPort> = known.iter().cloned().collect();

    // The second round asks the nodes that the first one named.
    for _ in 0..2 {
        let mut named = Vec::new();
        let responses = round.iter().map(|address| groups_at(&stubs, address));
        for (address, groups) in round.iter().zip(join_all(responses).await) {
            for (group, mine) in groups.iter().zip([om_id, scm_id]) {
                let Some((group, mine)) = group.as_ref().zip(mine) else { continue };
                if *address == own || group.raft_id == mine {
                    return Err(
                        duplicate_replica_error(config, group, address, &own).context(SetupError)
                    );
                }
                refuse_wiped_replica(config, group, mine).context(SetupError)?;

                let of_mine = group.members.iter().filter(|info| info.member.raft_id == mine);
                named.extend(of_mine.map(|info| info.member.address.clone()));
            }
        }

        round = named.into_iter().filter(|address| known.insert(address.clone())).collect();
    }
    Ok(())
}

/// Refuses an empty directory if the leader knows that this replica has stored log entries. This
/// helps when the markers were lost with the data. It does not replace them, because a leader knows
/// only what happened since its election.
fn refuse_wiped_replica(config: &Config, group: &GroupInfo, raft_id: u64) -> anyhow::Result<()> {
    let dir =
        config.replica_dir(if group.group == Group::Om.name() { Group::Om } else { Group::Scm });
    let own = group.members.iter().find(|info| info.member.raft_id == raft_id);
    let stored = own.and_then(|info| info.match_index).unwrap_or(0);
    if stored > 0 && config.has_one_directory() && is_empty(&dir) {
        anyhow::bail!(
            "{} is empty, but replica {raft_id} has lived on this node: the leader of {} knows \
             that it stored {stored} log entries. It must not begin anew, because it has \
             forgotten its votes. Mount its disk. If that is lost, make a new node (`ferrozone \
             cluster add-node`) and run `ferrozone admin replace-node`",
            dir.display(),
            group.group
        );
    }
    Ok(())
}

/// Returns the groups of OM and SCM at an address, as far as they answer in time.
async fn groups_at(stubs: &Arc<Stubs>, address: &HostPort) -> [Option<GroupInfo>; 2] {
    let om = OmStub::new(stubs.clone(), address.clone());
    let scm = ScmStub::new(stubs.clone(), address.clone());
    let (om, scm) = tokio::join!(
        tokio::time::timeout(DUPLICATE_PROBE_TIMEOUT, call_om(&om, GetGroup {})),
        tokio::time::timeout(DUPLICATE_PROBE_TIMEOUT, call_scm(&scm, GetGroup {})),
    );
    [om.ok().and_then(Result::ok), scm.ok().and_then(Result::ok)]
}

fn duplicate_replica_error(
    config: &Config,
    duplicate: &GroupInfo,
    address: &HostPort,
    own: &HostPort,
) -> anyhow::Error {
    let GroupInfo { group, raft_id, .. } = duplicate;
    if address == own {
        return anyhow::anyhow!(
            "a replica with raft id {raft_id} answers at {own}, this node's own address, before \
             this node has started: is another server running from this directory or a copy of \
             it? Stop one of the two; a node of its own is made by `ferrozone cluster add-node`"
        );
    }

    let listed = duplicate.members.iter().find(|info| info.member.raft_id == *raft_id);
    let node = listed.map_or("a node", |info| info.member.node.as_str());
    anyhow::anyhow!(
        "{group} replica {raft_id} already runs: {node} answers under that raft id at {address}, \
         and {} has a copy of its data. Two of them would vote twice. If the copy is to take its \
         place, stop the one at {address} first and for good; else wipe this directory: a node \
         of its own is made by `ferrozone cluster add-node`",
        config.data_dir.display()
    )
}
