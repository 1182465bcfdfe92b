//! Starts the roles that the configuration names, and connects them to each other and to other
//! nodes.
//!
//! ```text
//!   internal listener bound -> SCM, OM opened -> served to other nodes
//!       -> datanode opened, registers -> clients
//! ```
//!
//! A role in this process is called directly, one in another process through a stub. Both stand
//! behind the same clients, which find the leader. A server with all roles is a cluster of one.
//!
//! Invariants:
//! * The internal port answers before anything waits, because peers that start together need it to
//!   elect a leader.
//! * Callers stop before the services that they call.
//!
//! Not here: what the roles do; the gateway and the operators' port (`node`).

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use admin::{Gateways, Readiness};
use anyhow::Context;
use client::failover::{Connector, OmClient, Routing, ScmClient};
use client::http::tls::Tls;
use client::http::{
    self, DatanodeStub, GatewayStub, OmStub, ScmStub, Transport as Stubs, TransportConfig,
    Verifier, datanode_router, gateway_router, om_relay_router, om_router, scm_relay_router,
    scm_router,
};
use client::relay::Relay;
use client::service::{
    DatanodeService, Datanodes, GatewayService, OmService, ScmService, call_om, call_scm,
};
use consensus::{PeerEndpoint, PeerTransport, ReplicaConfig, ReplicaMarkers};
use datanode::DatanodeConfig;
use futures_util::future::join_all;
use meta::OmConfig;
use peers::{HttpPeers, peer_router};
use platform::disk::Directory;
use platform::worker::Workers;
use scm::ScmConfig;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use wire::block::DatanodeAddress;
use wire::cluster_key::ClusterKey;
use wire::group::GroupInfo;
use wire::host::HostPort;
use wire::operator::GetGroup;

use crate::backup::LocalBackups;
use crate::config::{Config, Group, Role, Transport};
use crate::contacts::{self, Contacts};
use crate::disk_set::{DiskSet, Survey};
use crate::error::SetupError;
use crate::identity::ClusterIdentity;
use crate::listeners::bind;
use crate::role_config::{datanode_config, om_config, scm_config, sole_voter};
use crate::worker_report::WorkerReport;

/// How long to wait for an answer from a second replica with this node's raft id. The same network
/// needs less.
const DUPLICATE_PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// The roles that run in this process, and clients of all services.
pub(crate) struct Roles {
    scm_role: Option<Arc<scm::Scm>>,
    om_role: Option<Arc<meta::Om>>,
    datanode: Option<Arc<datanode::Datanode>>,
    /// Set on a server with several disks. It then holds all replicas and datanodes.
    pub(crate) disk_set: Option<Arc<DiskSet>>,
    /// Client of OM, wherever its leader runs.
    pub(crate) om: Arc<dyn OmService>,
    /// Client of SCM, wherever its leader runs.
    pub(crate) scm: Arc<dyn ScmService>,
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
    /// Opens the roles. When it returns, other nodes can reach them, but the groups may still have
    /// no leader.
    pub(crate) async fn start(
        config: &Config,
        cluster: &ClusterIdentity,
        tls: Option<Arc<Tls>>,
        workers: Arc<Workers>,
        gateway: Arc<dyn GatewayService>,
        readiness: &Readiness,
        stopping: &CancellationToken,
    ) -> anyhow::Result<Self> {
        let key = cluster.key()?;
        let cluster_key = ClusterKey::new(cluster.id, key);
        refuse_duplicate_replica(config, &cluster_key, tls.clone()).await?;

        let listener = match config.internal.transport {
            Transport::InProcess if !config.is_cluster() => None,
            _ => Some(bind("internal.address", config.internal.address).await?),
        };
        let bound = listener.as_ref().map(TcpListener::local_addr).transpose()?;
        let network = Network::new(config, cluster_key.clone(), tls, bound)?;

        readiness.wait_for("the storage container manager");
        let scm_role = match config.has_role(Role::Scm) {
            true => {
                let replica = network.replica_config(config, Group::Scm)?;
                let opened = scm::Scm::open(ScmConfig {
                    replica,
                    workers: workers.clone(),
                    ..scm_config(config, cluster)
                })
                .await;
                Some(opened.context("start SCM").context(SetupError)?)
            }
            false => None,
        };

        let contacts_file = contacts::file(&config.data_dir);
        let contacts =
            if config.is_cluster() { contacts::read(&contacts_file) } else { Vec::new() };
        let scm = network.scm(config, scm_role.clone(), &contacts);

        readiness.wait_for("the ozone manager");
        let om_role = match config.has_role(Role::Om) {
            true => {
                let replica = network.replica_config(config, Group::Om)?;
                let opened = meta::Om::open(
                    OmConfig {
                        replica,
                        workers: workers.clone(),
                        ..om_config(config, cluster, key)?
                    },
                    scm.clone(),
                )
                .await;
                Some(opened.context("start OM").context(SetupError)?)
            }
            false => None,
        };
        let om = network.om(config, om_role.clone(), &contacts);

        let report = WorkerReport {
            workers: workers.clone(),
            node: config.node.name.clone(),
            address: network.advertised.clone(),
        };
        let mut node_workers = vec![AbortOnDropHandle::new(workers.start(&scm, report))];
        if config.is_cluster() {
            let configured = config.meta.iter().map(|meta| meta.address.clone()).collect();
            let contacts = Contacts::new(om.clone(), configured, contacts_file);
            node_workers.push(AbortOnDropHandle::new(workers.start(&scm, contacts)));
        }

        readiness.wait_for("the datanode");
        let datanode = match config.has_role(Role::Datanode) {
            true => Some(
                open_datanode(DatanodeConfig {
                    workers: workers.clone(),
                    ..datanode_config(config, cluster, network.advertised.clone())
                })
                .await?,
            ),
            false => None,
        };
        let datanodes = Arc::new(network.datanodes(datanode.clone()));

        // Serve the roles of this process to other nodes.
        if let Some(listener) = listener {
            let verifier =
                Verifier::of_node(cluster_key, network.advertised.iter().cloned().collect());
            let mut router = axum::Router::new();
            let mut endpoints: Vec<Arc<dyn PeerEndpoint>> = Vec::new();
            endpoints.extend(scm_role.as_ref().map(|scm_role| scm_role.peer_endpoint()));
            endpoints.extend(om_role.as_ref().map(|om_role| om_role.peer_endpoint()));
            if config.is_cluster() && !endpoints.is_empty() {
                peers::metrics::describe();
                router = router.merge(peer_router(endpoints, verifier.clone()));
            }

            if let Some(om_role) = &om_role {
                let connect = network.om_connector(Some(om_role.clone()));
                let relay = Relay::<dyn OmService>::new(om_role.clone(), connect);
                router = router.merge(om_router(om_role.clone(), verifier.clone()));
                router = router.merge(om_relay_router(relay, verifier.clone()));
            }
            if let Some(scm_role) = &scm_role {
                let connect = network.scm_connector(Some(scm_role.clone()));
                let relay = Relay::<dyn ScmService>::new(scm_role.clone(), connect);
                router = router.merge(scm_router(scm_role.clone(), verifier.clone()));
                router = router.merge(scm_relay_router(relay, verifier.clone()));
            }

            if let Some(datanode) = &datanode {
                router = router.merge(datanode_router(datanode.clone(), verifier.clone()));
            }
            if config.has_role(Role::Gateway) {
                router = router.merge(gateway_router(gateway, verifier.clone()));
            }

            tokio::spawn(http::serve(
                listener,
                network.tls.clone(),
                router,
                stopping.clone().cancelled_owned(),
            ));
        }

        if let Some(datanode) = &datanode {
            datanode.start(scm.clone(), datanodes.clone());
        }

        let address = network.advertised.filter(|_| network.stubs.is_some());
        Ok(Self {
            scm_role,
            om_role,
            datanode,
            disk_set: None,
            om,
            scm,
            datanodes,
            address,
            stubs: network.stubs,
            workers,
            _node_workers: node_workers,
        })
    }

    /// Starts the roles of a server with several disks.
    pub(crate) async fn start_on_disks(
        config: &Config,
        cluster: &ClusterIdentity,
        survey: Survey,
        workers: Arc<Workers>,
    ) -> anyhow::Result<Self> {
        let set = DiskSet::start(config, cluster, survey, &workers).await.context(SetupError)?;
        let node = config.node.name.clone();
        let report = WorkerReport { workers: workers.clone(), node, address: None };
        Ok(Self {
            scm_role: None,
            om_role: None,
            datanode: None,
            om: set.om.clone(),
            scm: set.scm.clone(),
            datanodes: set.datanodes.clone(),
            address: None,
            stubs: None,
            _node_workers: vec![AbortOnDropHandle::new(workers.start(&set.scm, report))],
            workers,
            disk_set: Some(set),
        })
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

    /// Waits until the datanodes of this process, if any, have registered with SCM.
    pub(crate) async fn wait_ready(&self, readiness: &Readiness) -> anyhow::Result<()> {
        if let Some(set) = &self.disk_set {
            set.wait_ready(readiness).await.context(SetupError)?;
        }
        if let Some(datanode) = &self.datanode {
            readiness.wait_for("the datanode's registration with SCM");
            datanode.wait_registered().await;
        }
        Ok(())
    }

    /// Stops callers before the services that they call, so that no call fails meanwhile.
    pub(crate) async fn stop(&self) {
        if let Some(set) = &self.disk_set {
            set.stop().await;
        }
        if let Some(om_role) = &self.om_role {
            om_role.shutdown().await;
        }
        if let Some(datanode) = &self.datanode {
            datanode.shutdown().await;
        }
        if let Some(scm_role) = &self.scm_role {
            scm_role.shutdown().await;
        }
    }
}

/// Refuses to start a replica if another process already runs under its raft id. Two such replicas,
/// one of them from a copied directory, would vote twice. Nothing may answer at this node's own
/// address before it listens there, and no other node under its raft id. It asks the configured and
/// remembered nodes, then those that they list under that id.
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

    let contacts = contacts::read(&contacts::file(&config.data_dir));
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
                let of_mine = group.members.iter().filter(|info| info.member.raft_id == mine);
                named.extend(of_mine.map(|info| info.member.address.clone()));
            }
        }

        round = named.into_iter().filter(|address| known.insert(address.clone())).collect();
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

/// How this node reaches others and is reached by them.
struct Network {
    /// Certificates, if the nodes use TLS.
    tls: Option<Arc<Tls>>,
    stubs: Option<Arc<Stubs>>,
    /// Raft's connections to peers. They are separate, so that heartbeats never wait for other
    /// calls.
    peers: Option<Arc<HttpPeers>>,
    /// The address that others connect to. `None` while everything is in this process.
    advertised: Option<HostPort>,
}

impl Network {
    fn new(
        config: &Config,
        key: ClusterKey,
        tls: Option<Arc<Tls>>,
        bound: Option<SocketAddr>,
    ) -> anyhow::Result<Self> {
        let advertised = config.advertised()?.or_else(|| bound.map(HostPort::from));
        let transport =
            TransportConfig { tls: tls.clone(), ..TransportConfig::new(key, &config.node.name) };
        let stubs = bound.map(|_| Stubs::of_node(transport.clone()));
        let peers = config.is_cluster().then(|| HttpPeers::new(Stubs::of_node(transport)));
        Ok(Self { tls, stubs, peers, advertised })
    }

    /// Returns the settings of this node's replica in a group.
    fn replica_config(&self, config: &Config, group: Group) -> anyhow::Result<ReplicaConfig> {
        let sole_voter = sole_voter(config);
        let Some(membership) = config.membership(group)? else { return Ok(sole_voter) };
        let transport = self.peers.clone().map(|peers| peers as Arc<dyn PeerTransport>);

        let dir = config.marker_dir();
        // Not `open_own`, because the directory also holds configuration that other users may have
        // to read.
        let opened = Directory::open(&dir).with_context(|| format!("open {}", dir.display()));
        let marker = ReplicaMarkers::new(Arc::new(opened.context(SetupError)?));

        Ok(ReplicaConfig {
            member: Some(membership.member),
            voters: membership.voters,
            join: membership.is_joining,
            transport,
            marker: Some(marker),
            ..sole_voter
        })
    }

    /// Returns where replicas of a group may be: the configured nodes, this one, and the remembered
    /// ones.
    fn addresses(
        &self,
        config: &Config,
        has_replica: bool,
        contacts: &[HostPort],
    ) -> Vec<HostPort> {
        let own = self.advertised.iter().filter(|_| has_replica);
        let mut addresses: Vec<HostPort> = Vec::new();
        for address in config.meta.iter().map(|meta| &meta.address).chain(own).chain(contacts) {
            if !addresses.contains(address) {
                addresses.push(address.clone());
            }
        }
        addresses
    }

    /// Returns a function that connects to an OM, which may be the one in this process.
    fn om_connector(&self, local: Option<Arc<meta::Om>>) -> Connector<dyn OmService> {
        let (own, stubs) = (self.advertised.clone(), self.stubs.clone());
        Box::new(move |peer, routing| match (&local, &stubs, routing) {
            (Some(local), _, _) if own.as_ref() == Some(peer) => local.clone(),
            (_, Some(stubs), Routing::Direct) => Arc::new(OmStub::new(stubs.clone(), peer.clone())),
            (_, Some(stubs), Routing::Through) => {
                Arc::new(OmStub::through(stubs.clone(), peer.clone()))
            }
            (Some(local), None, _) => local.clone(),
            (None, None, _) => {
                unreachable!("a process without OM has other nodes, and stubs for them")
            }
        })
    }

    /// Returns a client of OM that knows the addresses of peers and follows the leader that they
    /// name.
    fn om(
        &self,
        config: &Config,
        local: Option<Arc<meta::Om>>,
        contacts: &[HostPort],
    ) -> Arc<OmClient> {
        let connect = self.om_connector(local.clone());

        match (config.is_cluster(), local.clone()) {
            (false, Some(local)) => match (&self.stubs, &self.advertised) {
                (Some(stubs), Some(own)) => {
                    OmClient::sole(Arc::new(OmStub::new(stubs.clone(), own.clone())))
                }
                _ => OmClient::sole(local),
            },
            _ => {
                let addresses = self.addresses(config, local.is_some(), contacts);
                let peers = addresses.into_iter().map(|address| {
                    let service = connect(&address, Routing::Direct);
                    (address, service)
                });
                OmClient::with_connector(peers.collect(), connect)
            }
        }
    }

    /// Returns a function that connects to an SCM, which may be the one in this process.
    fn scm_connector(&self, local: Option<Arc<scm::Scm>>) -> Connector<dyn ScmService> {
        let (own, stubs) = (self.advertised.clone(), self.stubs.clone());
        Box::new(move |peer, routing| match (&local, &stubs, routing) {
            (Some(local), _, _) if own.as_ref() == Some(peer) => local.clone(),
            (_, Some(stubs), Routing::Direct) => {
                Arc::new(ScmStub::new(stubs.clone(), peer.clone()))
            }
            (_, Some(stubs), Routing::Through) => {
                Arc::new(ScmStub::through(stubs.clone(), peer.clone()))
            }
            (Some(local), None, _) => local.clone(),
            (None, None, _) => {
                unreachable!("a process without SCM has other nodes, and stubs for them")
            }
        })
    }

    /// Returns a client of SCM, which works like that of OM.
    fn scm(
        &self,
        config: &Config,
        local: Option<Arc<scm::Scm>>,
        contacts: &[HostPort],
    ) -> Arc<ScmClient> {
        let connect = self.scm_connector(local.clone());

        match (config.is_cluster(), local.clone()) {
            (false, Some(local)) => match (&self.stubs, &self.advertised) {
                (Some(stubs), Some(own)) => {
                    ScmClient::sole(Arc::new(ScmStub::new(stubs.clone(), own.clone())))
                }
                _ => ScmClient::sole(local),
            },
            _ => {
                let addresses = self.addresses(config, local.is_some(), contacts);
                let peers = addresses.into_iter().map(|address| {
                    let service = connect(&address, Routing::Direct);
                    (address, service)
                });
                ScmClient::with_connector(peers.collect(), connect)
            }
        }
    }

    /// Returns clients of the datanodes. The local one is called directly, unless all calls go over
    /// HTTP.
    fn datanodes(&self, local: Option<Arc<datanode::Datanode>>) -> Datanodes {
        let datanodes = match self.stubs.clone() {
            None => Datanodes::local_only(),
            Some(stubs) => Datanodes::new(Box::new(move |datanode: &DatanodeAddress| {
                let stub = DatanodeStub::connect(stubs.clone(), datanode)?;
                Ok(Arc::new(stub) as Arc<dyn DatanodeService>)
            })),
        };

        if let (Some(local), None) = (local, &self.stubs) {
            datanodes.insert(local.id(), local);
        }
        datanodes
    }
}

impl Roles {
    /// Returns the backups of the replicas in this process.
    pub(crate) fn backups(&self) -> LocalBackups {
        LocalBackups {
            om: self.om_role.clone(),
            scm: self.scm_role.clone(),
            disk_set: self.disk_set.clone(),
            om_client: self.om.clone(),
            scm_client: self.scm.clone(),
        }
    }
}

/// Opens the datanode on a thread for blocking work, because recovery reads disks and may take
/// long.
async fn open_datanode(config: DatanodeConfig) -> anyhow::Result<Arc<datanode::Datanode>> {
    let opened = platform::task::spawn_blocking(move || datanode::Datanode::open(config)).await;
    Ok(Arc::new(
        opened.context("start the datanode")?.context("start the datanode").context(SetupError)?,
    ))
}
