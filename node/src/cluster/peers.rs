//! Asks the other nodes of a cluster what they hold of the metadata. This needs no leader.
//!
//! Not here: their answers (`supervisor::service`), and what follows from those (`recovery`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use client::http::tls::Tls;
use client::http::{NodeStub, Transport, TransportConfig};
use client::service::call_node;
use futures_util::future::join_all;
use tokio::time::timeout;
use wire::cluster_key::ClusterKey;
use wire::host::HostPort;
use wire::recovery::{NodeSurvey, SurveyNode};

use crate::config::Config;
use crate::identity::NodeIdentity;

/// How long a node gets to answer. There are two rounds.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the name under which a node's running replica is read as an automatic backup.
pub(crate) fn replica_as_backup(node: &str) -> String {
    format!("{node} (from its voter)")
}

/// The answers of nodes, by their address.
pub(crate) type NodeSurveys = BTreeMap<HostPort, NodeSurvey>;

/// The other nodes of a cluster.
pub(crate) struct OtherNodes {
    identity: Arc<NodeIdentity>,
    pub(crate) own: HostPort,
    pub(crate) transport: Arc<Transport>,
}

impl OtherNodes {
    /// Returns the other nodes, or `None` for a single server.
    pub(crate) fn of(
        config: &Config,
        identity: &Arc<NodeIdentity>,
        key: &ClusterKey,
        tls: Option<Arc<Tls>>,
    ) -> Option<Arc<Self>> {
        let own = config.advertise.clone()?;
        let transport =
            TransportConfig { tls, ..TransportConfig::new(key.clone(), &config.node.name) };
        let transport = Transport::of_node(transport);
        Some(Arc::new(Self { identity: identity.clone(), own, transport }))
    }

    pub(crate) fn stub(&self, address: &HostPort) -> NodeStub {
        NodeStub::new(self.transport.clone(), address.clone())
    }

    /// Asks the remembered nodes, and then the members that they name.
    pub(crate) async fn survey(&self) -> NodeSurveys {
        self.survey_with([]).await
    }

    /// Like [`Self::survey`], but also asks at these addresses.
    pub(crate) async fn survey_with(
        &self,
        more: impl IntoIterator<Item = HostPort>,
    ) -> NodeSurveys {
        let others = self.identity.known_addresses().into_iter().filter(|it| *it != self.own);
        let mut round: BTreeSet<HostPort> = others.chain(more).collect();
        let (mut asked, mut surveys) = (BTreeSet::from([self.own.clone()]), NodeSurveys::new());

        for _ in 0..2 {
            asked.extend(round.clone());
            let ask = async |address: HostPort| {
                let (stub, request) =
                    (self.stub(&address), SurveyNode { caller: Some(self.own.clone()) });
                Some((
                    address,
                    timeout(SURVEY_TIMEOUT, call_node(&stub, request)).await.ok()?.ok()?,
                ))
            };
            surveys.extend(join_all(round.into_iter().map(ask)).await.into_iter().flatten());

            let replicas =
                surveys.values().flat_map(|it| it.groups.values()).flat_map(|it| &it.replicas);
            let members = replicas.flat_map(|info| &info.members).map(|info| &info.member);
            let named = members.filter(|it| !it.has_no_address()).map(|it| it.address.clone());
            round = named.filter(|address| !asked.contains(address)).collect();
        }
        surveys
    }
}
