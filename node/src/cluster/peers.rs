//! Queries other nodes directly for their identity and for the metadata that they hold.
//!
//! Such a query is called a *survey*. It works while the Raft groups have no leader, and is used to
//! detect a clone of this node at startup, to learn which log entries other nodes know to be
//! committed (`recovery::rollback`), to find metadata from which to recover, and to find nodes
//! whose address has changed (`identity::addresses`).
//!
//! `supervisor::service` responds to surveys.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use rpc::http::tls::Tls;
use rpc::http::{NodeStub, Transport, TransportConfig};
use rpc::service::call_node;
use tokio::time::timeout;
use wire::cluster::node::ProcessIdentity;
use wire::cluster::recovery::{NodeSurvey, SurveyNode};
use wire::cluster_key::ClusterKey;
use wire::host::HostPort;

use crate::config::{Config, Group};
use crate::identity::NodeIdentity;

/// The timeout of one node's reply. A survey has two rounds.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the name under which a node's running replica is read as an automatic backup.
pub(crate) fn replica_as_backup(node: &str) -> String {
    format!("{node} (from its voter)")
}

/// The responses to a survey, by node address.
pub(crate) type NodeSurveys = BTreeMap<HostPort, NodeSurvey>;

pub(crate) struct OtherNodes {
    pub(crate) identity: Arc<NodeIdentity>,
    pub(crate) own: ProcessIdentity,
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
        let own = identity.process(config)?;
        let transport =
            TransportConfig { tls, ..TransportConfig::new(key.clone(), &config.node.name) };
        let transport = Transport::of_node(transport);
        Some(Arc::new(Self { identity: identity.clone(), own, transport }))
    }

    pub(crate) fn stub(&self, address: &HostPort) -> NodeStub {
        NodeStub::new(self.transport.clone(), address.clone())
    }

    /// Queries the known nodes, and then the Raft members and unverified addresses (leads) in their
    /// replies.
    pub(crate) async fn survey(&self) -> NodeSurveys {
        self.survey_with([]).await
    }

    /// Like [`Self::survey`], but also queries these addresses.
    pub(crate) async fn survey_with(
        &self,
        more: impl IntoIterator<Item = HostPort>,
    ) -> NodeSurveys {
        let others =
            self.identity.known_addresses().into_iter().filter(|it| *it != self.own.address);
        let mut round: BTreeSet<HostPort> = others.chain(more).collect();
        let (mut asked, mut surveys) =
            (BTreeSet::from([self.own.address.clone()]), NodeSurveys::new());

        for _ in 0..2 {
            asked.extend(round.clone());
            surveys.extend(self.ask(round).await);

            let replicas =
                surveys.values().flat_map(|it| it.groups.values()).flat_map(|it| &it.replicas);
            let members = replicas.flat_map(|info| &info.members).map(|info| &info.member);
            let named = members.filter(|it| !it.has_no_address()).map(|it| it.address.clone());
            let leads = surveys.values().flat_map(|survey| survey.leads.clone());
            round = named.chain(leads).filter(|address| !asked.contains(address)).collect();
        }
        surveys
    }

    /// Queries these addresses concurrently, and records which node responds at each.
    pub(crate) async fn ask(&self, addresses: impl IntoIterator<Item = HostPort>) -> NodeSurveys {
        let ask = async |address: HostPort| {
            let (stub, request) =
                (self.stub(&address), SurveyNode { caller: Some(self.own.clone()) });
            let survey = timeout(SURVEY_TIMEOUT, call_node(&stub, request)).await.ok()?.ok()?;
            // A gateway may share its name with a node that has voters.
            let stores = |it: &ProcessIdentity| it.roles.iter().any(|role| role.stores());
            let has_replica = survey.groups.values().any(|group| !group.replicas.is_empty());
            let is_wanted = has_replica || survey.identity.as_ref().is_none_or(stores);
            if survey.node != self.own.name && is_wanted {
                let replicas = Group::ALL.iter().flat_map(|it| &survey.of(it.name()).replicas);
                let has_voter = replicas.into_iter().any(|replica| replica.is_member());
                self.identity.confirm_address(&survey.node, &address, has_voter);
            }
            Some((address, survey))
        };
        join_all(addresses.into_iter().map(ask)).await.into_iter().flatten().collect()
    }

    /// Returns why this process must not run, if another one with its identity has responded.
    pub(crate) fn find_rival(&self, surveys: &NodeSurveys) -> Option<String> {
        let mut others = surveys.values().filter_map(|survey| survey.identity.as_ref());
        others.find(|it| self.own.yields_to(it)).map(|rival| self.explain_rival(rival))
    }

    /// Returns the error message with which this process stops in favor of another.
    pub(crate) fn explain_rival(&self, rival: &ProcessIdentity) -> String {
        let ProcessIdentity { id, name, address, .. } = rival;
        match *id == self.own.id {
            true => format!(
                "node {name} is already running at {address}, and this process has a copy of its \
                 disks, as in a cloned virtual machine. To add this machine, join with empty disks \
                 and a token. To move the node here, stop it at {address} first"
            ),
            false => format!(
                "another node named {name} is running at {address}, and has replaced this one. These \
                 disks may have the only copy of some objects. To use them in the cluster again, \
                 run `ferrozone disk adopt DIR`"
            ),
        }
    }
}
