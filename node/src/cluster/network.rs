//! Builds the clients for services on other nodes, and the routes of this node's internal port.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::Context;
use platform::net::Listener;
use rpc::failover::{Connector, OmClient, Routing, ScmClient};
use rpc::http::{
    DatanodeLookup, DatanodeStub, OmStub, ScmStub, Transport as Stubs, TransportConfig, Verifier,
    datanodes_router, gateway_router, node_router, om_group_router, scm_relay_router, scm_router,
};
use rpc::peers::{HttpPeers, peer_router};
use rpc::relay::Relay;
use rpc::router::GroupConnector;
use rpc::service::{
    DatanodeService, Datanodes, GatewayService, NodeService, OmService, ScmService,
};
use wire::cluster::peer::PeerEndpoint;
use wire::cluster::upgrade::FeatureLevel;
use wire::cluster_key::ClusterKey;
use wire::host::HostPort;
use wire::ids::OmGroupId;
use wire::storage::block::DatanodeAddress;

use crate::error::SetupError;

/// The OM groups of which this process may have replicas.
type LocalOms = BTreeMap<OmGroupId, Arc<dyn OmService>>;

/// What this process serves to other nodes, apart from its gateway.
pub(crate) struct ServedRoles {
    pub(crate) om: LocalOms,
    pub(crate) scm: Option<Arc<dyn ScmService>>,
    pub(crate) peers: Vec<Arc<dyn PeerEndpoint>>,
    pub(crate) datanodes: Option<Arc<DatanodeLookup>>,
}

/// How this node reaches others and is reached by them.
#[derive(Clone)]
pub(crate) struct Network {
    /// The address that others connect to.
    own: HostPort,
    pub(crate) stubs: Arc<Stubs>,
    /// Raft's connections to peers. They are separate, so that heartbeats never wait for other
    /// calls.
    pub(crate) peers: Arc<HttpPeers>,
    /// The nodes that had voters when this one last ran.
    voters: Vec<HostPort>,
}

impl Network {
    pub(crate) fn new(own: HostPort, transport: TransportConfig, voters: Vec<HostPort>) -> Self {
        let stubs = Stubs::of_node(transport.clone());
        Self { own, stubs, peers: HttpPeers::new(Stubs::of_node(transport)), voters }
    }

    /// Returns the routes of the internal port.
    pub(crate) fn router(
        &self,
        served: ServedRoles,
        gateway: Option<Arc<dyn GatewayService>>,
        node: Arc<dyn NodeService>,
        key: ClusterKey,
    ) -> axum::Router {
        let verifier = Verifier::of_node(key, vec![self.own.clone()]);
        let replicas = served.peers.clone();
        // Older versions cannot run alongside this one (see `recovery::upgrade`).
        verifier.require_level(move || {
            replicas.iter().map(|it| it.level()).fold(FeatureLevel::SERVED, Ord::max)
        });

        let mut router = node_router(node, verifier.clone());
        router = router.merge(peer_router(served.peers, verifier.clone()));

        for (group, om) in served.om {
            let relay = Relay::new(om.clone(), self.om_connector(group, Some(om.clone())));
            router = router.merge(om_group_router(group, om, relay, verifier.clone()));
        }
        if let Some(scm) = served.scm {
            let relay = Relay::new(scm.clone(), self.scm_connector(Some(scm.clone())));
            router = router.merge(scm_router(scm, verifier.clone()));
            router = router.merge(scm_relay_router(relay, verifier.clone()));
        }

        if let Some(datanodes) = served.datanodes {
            router = router.merge(datanodes_router(datanodes, verifier.clone()));
        }
        if let Some(gateway) = gateway {
            router = router.merge(gateway_router(gateway, verifier));
        }
        router
    }

    /// Returns where replicas of a group may be: on this node, and on the remembered ones.
    fn addresses(&self, has_replica: bool) -> impl Iterator<Item = HostPort> {
        let own = has_replica.then_some(&self.own);
        let others = self.voters.iter().filter(move |address| Some(*address) != own);
        own.into_iter().chain(others).cloned()
    }

    /// Returns a function that connects to an OM, which may be the one in this process.
    fn om_connector(
        &self,
        group: OmGroupId,
        local: Option<Arc<dyn OmService>>,
    ) -> Connector<dyn OmService> {
        let (own, stubs) = (self.own.clone(), self.stubs.clone());
        Box::new(move |peer, routing| match &local {
            Some(local) if own == *peer => local.clone(),
            _ => Arc::new(OmStub::of_group(stubs.clone(), peer.clone(), group, routing)),
        })
    }

    /// Returns a function that makes the client of an added OM group, which knows no peers yet.
    pub(crate) fn group_connector(&self, local: LocalOms) -> GroupConnector {
        let network = self.clone();
        Box::new(move |group| {
            let connect = network.om_connector(group, local.get(&group).cloned());
            OmClient::with_connector(Vec::new(), connect)
        })
    }

    /// Returns a client of OM group 0 that starts with the known addresses and follows leader
    /// hints.
    pub(crate) fn om(&self, local: Option<Arc<dyn OmService>>) -> Arc<OmClient> {
        let addresses = self.addresses(local.is_some());
        let connect = self.om_connector(OmGroupId::FIRST, local);
        let peers = addresses.map(|address| (address.clone(), connect(&address, Routing::Direct)));
        OmClient::with_connector(peers.collect(), connect)
    }

    /// Returns a function that connects to an SCM, which may be the one in this process.
    fn scm_connector(&self, local: Option<Arc<dyn ScmService>>) -> Connector<dyn ScmService> {
        let (own, stubs) = (self.own.clone(), self.stubs.clone());
        Box::new(move |peer, routing| match (&local, routing) {
            (Some(local), _) if own == *peer => local.clone(),
            (_, Routing::Direct) => Arc::new(ScmStub::new(stubs.clone(), peer.clone())),
            (_, Routing::Through) => Arc::new(ScmStub::through(stubs.clone(), peer.clone())),
        })
    }

    /// Returns a client of SCM, which works like that of OM.
    pub(crate) fn scm(&self, local: Option<Arc<dyn ScmService>>) -> Arc<ScmClient> {
        let addresses = self.addresses(local.is_some());
        let connect = self.scm_connector(local);
        let peers = addresses.map(|address| (address.clone(), connect(&address, Routing::Direct)));
        ScmClient::with_connector(peers.collect(), connect)
    }

    /// Returns clients of the datanodes on other nodes.
    pub(crate) fn datanodes(&self) -> Datanodes {
        let stubs = self.stubs.clone();
        Datanodes::new(Box::new(move |datanode: &DatanodeAddress| {
            let stub = DatanodeStub::connect(stubs.clone(), datanode)?;
            Ok(Arc::new(stub) as Arc<dyn DatanodeService>)
        }))
    }
}

/// Binds a port. `key` is the setting to mention in the error message.
pub(crate) async fn bind(key: &str, address: SocketAddr) -> anyhow::Result<Listener> {
    explain_bind(Listener::bind(address).await, key, address)
}

pub(crate) fn explain_bind(
    bound: io::Result<Listener>,
    key: &str,
    address: SocketAddr,
) -> anyhow::Result<Listener> {
    bound
        .with_context(|| format!("listen on {address} ({key}); is another server running there?"))
        .context(SetupError)
}
