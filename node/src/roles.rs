//! Starts the configured roles (OM, SCM and the datanodes), and connects them to each other and to
//! other nodes.
//!
//! A role in this process is called directly, and one in another process through an RPC stub. Both
//! kinds are used through the same client, which finds the Raft leader, so a one-node cluster needs
//! no separate code path.
//!
//! Invariant: the port for calls between nodes is served before anything waits for a Raft leader.
//! Otherwise nodes that start together would wait for each other forever, because the election
//! needs that port.

use std::sync::Arc;

use admin::{AlertLog, Gateways, Readiness};
use anyhow::{Context, bail};
use platform::task::AbortOnDropHandle;
use platform::worker::Workers;
use rpc::failover::{OmClient, ScmClient};
use rpc::http::{self, GatewayStub, NodeStub, Transport as Stubs, TransportConfig};
use rpc::router::OmRouter;
use rpc::service::{Datanodes, GatewayService, NodeService};
use tokio_util::sync::CancellationToken;
use wire::host::HostPort;
use wire::ids::OmGroupId;
use wire::storage::domain::{NodeHardware, NodeUrls};

use crate::cluster::address_refresh::AddressRefresher;
use crate::cluster::link_check::LinkCheck;
use crate::cluster::network::{Network, ServedRoles, bind};
use crate::cluster::peers::{NodeSurveys, OtherNodes};
use crate::config::{Config, Group, Role};
use crate::context::Links;
use crate::disks::discovery::DiscoveredDisks;
use crate::error::SetupError;
use crate::identity::rotation::NodeKeys;
use crate::identity::tls::Certificates;
use crate::recovery::backup::LocalBackups;
use crate::replicas::Groups;
use crate::replicas::group::Voters;
use crate::supervisor::Supervisor;
use crate::supervisor::quorum_check::QuorumCheck;
use crate::supervisor::record::RecordWriter;
use crate::supervisor::service::NodeEndpoint;
use crate::worker_report::WorkerReport;

/// What all roles are started with.
pub(crate) struct RoleContext<'a> {
    pub(crate) config: &'a Config,
    pub(crate) keys: &'a Arc<NodeKeys>,
    pub(crate) certificates: &'a Certificates,
    pub(crate) alert_log: Arc<AlertLog>,
    pub(crate) workers: Arc<Workers>,
    pub(crate) readiness: &'a Readiness,
    pub(crate) urls: Option<NodeUrls>,
}

/// The roles that run in this process, and clients of all services.
pub(crate) struct Roles {
    /// The disks, with all replicas and datanodes of this process.
    pub(crate) supervisor: Arc<Supervisor>,
    pub(crate) om: Arc<OmRouter>,
    pub(crate) scm: Arc<ScmClient>,
    pub(crate) datanodes: Arc<Datanodes>,
    stubs: Option<Arc<Stubs>>,
    /// The workers of all roles.
    pub(crate) workers: Arc<Workers>,
    /// The workers that belong to no role. They end with the node.
    _node_workers: Vec<AbortOnDropHandle<()>>,
}

impl Roles {
    /// Opens the roles, on the disks of `discovered`. When it returns, other nodes can reach them,
    /// but the groups may still have no leader.
    pub(crate) async fn start(
        context: RoleContext<'_>,
        discovered: DiscoveredDisks,
        gateway: Arc<dyn GatewayService>,
        stopping: &CancellationToken,
    ) -> anyhow::Result<Self> {
        let RoleContext { config, keys, certificates, alert_log, workers, readiness, urls } =
            &context;
        let tls = &certificates.internal;
        let cluster_key = keys.key.clone();
        let nodes = OtherNodes::of(config, &keys.node, &cluster_key, tls.clone());
        let surveys = ask_other_nodes(nodes.as_deref()).await.context(SetupError)?;

        let mut internal = None;
        if let Some(OtherNodes { own, .. }) = nodes.as_deref() {
            let listener = bind("internal.address", config.internal.address).await?;
            let mut transport = TransportConfig::new(cluster_key.clone(), &config.node.name);
            transport.tls = tls.clone();
            let voters = keys.node.voters().into_keys().collect();
            internal = Some((Network::new(own.address.clone(), transport, voters), listener));
        }
        let network = internal.as_ref().map(|(network, _)| network);
        let (address, stubs) = (config.advertise.clone(), network.map(|it| it.stubs.clone()));

        let (links, groups, served, first_om) = link(config, network, nodes.clone());
        let Links { om, scm, datanodes, .. } = links.clone();
        let supervisor = Supervisor::start(
            config,
            keys,
            (discovered, &surveys),
            (links, groups),
            workers,
            readiness,
        );
        let supervisor = supervisor.await.context(SetupError)?;

        let (reported, rack) = (supervisor.clone(), config.node.rack.clone());
        let data_disks = Some(config.data_disk_count());
        let (started_ms, urls) = (Some(wire::clock::now_ms()), urls.clone());
        let machine = platform::drive::machine_id();
        let (certificates, alert_log) = (Certificates::clone(certificates), alert_log.clone());
        let hardware = move || NodeHardware {
            machine: machine.clone(),
            devices: reported.node.disks.devices(),
            certificates: certificates.validity(),
            alerts: alert_log.attempts(),
            data_disks,
            started_ms,
            urls: urls.clone(),
            rack: rack.clone(),
            drives: reported.node.disks.drives(),
            disk_set: reported.disk_status(),
            state_memory: platform::database::read_ahead::state_memory(),
        };
        let report = WorkerReport {
            workers: workers.clone(),
            node: config.node.name.clone(),
            address: address.clone(),
            hardware: Box::new(hardware),
            keys: Some((*keys).clone()),
            nodes: nodes.clone(),
        };
        let check = QuorumCheck {
            om: om.first().clone(),
            readiness: (*readiness).clone(),
            catching_up: None,
        };
        let mut node_workers = vec![workers.start(&scm, report)];
        node_workers.push(workers.start(&supervisor, check));

        if let Some(((network, listener), nodes)) = internal.zip(nodes) {
            supervisor.node.start_worker(&supervisor.node, RecordWriter::new(keys.node.clone()));
            let address_refresh = AddressRefresher::new(first_om, keys.node.clone(), nodes);
            node_workers.push(workers.start(&scm, address_refresh));
            let (health, node) = (datanodes.health().clone(), config.node.name.clone());
            node_workers.push(workers.start(&scm, LinkCheck { health, node, address }));

            let gateway = config.has_role(Role::Gateway).then_some(gateway);
            let router = network.router(
                served,
                gateway,
                Arc::new(NodeEndpoint(Arc::downgrade(&supervisor))),
                cluster_key,
            );
            let stopped = stopping.clone().cancelled_owned();
            platform::task::spawn(http::serve(listener, tls.clone(), router, stopped));
        }
        Ok(Self {
            supervisor,
            om,
            scm,
            datanodes,
            stubs,
            workers: workers.clone(),
            _node_workers: node_workers.into_iter().map(AbortOnDropHandle::new).collect(),
        })
    }

    /// Returns the backups of the replicas in this process.
    pub(crate) fn backups(&self) -> LocalBackups {
        LocalBackups {
            automatic: self.supervisor.backups.clone(),
            om_client: self.om.clone(),
            scm_client: self.scm.clone(),
        }
    }

    /// Returns a function that reaches the node at an address, or this one.
    pub(crate) fn nodes(&self) -> impl Fn(Option<HostPort>) -> Arc<dyn NodeService> + use<> {
        let (stubs, own) = (self.stubs.clone(), Arc::downgrade(&self.supervisor));
        move |address| match stubs.clone().zip(address) {
            Some((stubs, address)) => Arc::new(NodeStub::new(stubs, address)),
            None => Arc::new(NodeEndpoint(own.clone())),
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

/// Returns the clients of all services, the replicas behind them, what other nodes can call, and
/// the client of OM group 0.
fn link(
    config: &Config,
    network: Option<&Network>,
    nodes: Option<Arc<OtherNodes>>,
) -> (Links, Groups, ServedRoles, Arc<OmClient>) {
    let peers = network.map(|network| network.peers.clone());
    let voters: Groups = Group::possible()
        .map(|it| {
            (it, Voters::new(it, peers.clone(), nodes.as_ref().map(|it| it.identity.clone())))
        })
        .collect();

    let datanodes = Arc::new(network.map_or_else(Datanodes::local_only, Network::datanodes));
    let local = datanodes.clone();
    let lookup = move |id: Option<_>| match id {
        Some(id) => Vec::from_iter(local.local(id)),
        None => local.all_local(),
    };

    let groups = Vec::from_iter(config.possible_groups());
    let om_of = |group: &Group| match group {
        Group::Om(id) => Some((*id, voters[group].clone() as _)),
        Group::Scm => None,
    };
    let served = ServedRoles {
        om: groups.iter().filter_map(om_of).collect(),
        scm: config.has_role(Role::Scm).then(|| voters[&Group::Scm].clone() as _),
        peers: groups.iter().map(|group| voters[group].clone() as _).collect(),
        datanodes: config.has_role(Role::Datanode).then(|| Arc::new(lookup) as _),
    };

    let (first, scm) = match network {
        Some(network) => {
            (network.om(served.om.get(&OmGroupId::FIRST).cloned()), network.scm(served.scm.clone()))
        }
        None => (
            OmClient::sole(voters[&Group::OM].clone()),
            ScmClient::sole(voters[&Group::Scm].clone()),
        ),
    };
    let om = OmRouter::new(first.clone(), network.map(|it| it.group_connector(served.om.clone())));
    (Links { om, scm, datanodes, nodes }, voters, served, first)
}

/// Checks that this node is not already running elsewhere, for example as a cloned VM, because its
/// Raft replicas would then vote twice. It queries the other nodes before the replicas open, and
/// returns their responses. Also fails if another node responds at this node's own address.
///
/// The check is best-effort, and ignores nodes that time out. If it misses a clone, Raft peers
/// still accept only one of the two processes, and SCM later notifies the second process of the
/// conflict.
async fn ask_other_nodes(nodes: Option<&OtherNodes>) -> anyhow::Result<NodeSurveys> {
    let Some(nodes) = nodes else { return Ok(NodeSurveys::new()) };
    let own = &nodes.own.address;
    let surveys = nodes.survey_with([own.clone()]).await;
    if let Some(why) = nodes.find_rival(&surveys) {
        bail!(why);
    }
    if let Some(other) = surveys.get(own) {
        bail!(
            "node {} is running at {own}, this node's own address. Correct --advertise",
            other.node
        );
    }
    Ok(surveys)
}
