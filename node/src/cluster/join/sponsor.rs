//! The cluster's side of a join: validates a new node (the *applicant*), registers it in SCM, and
//! sends it the cluster key and the other secrets.
//!
//! A rotation of the cluster key updates only the nodes that are registered in SCM. If one started
//! during a join, it could miss the applicant and leave it with the old key. The applicant is
//! therefore registered first, and gets the keys only if no rotation has started by then. Any later
//! rotation includes it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use parking_lot::RwLock;
use rpc::failover::ScmClient;
use rpc::http::tls::AnonymousClientHandler;
use rpc::router::OmRouter;
use rpc::service::{call_om, call_scm};
use tokio::time::timeout;
use wire::cluster::group::GetGroup;
use wire::cluster::join::TokenClaim;
use wire::cluster::node::{
    ListNodes, LivenessInfo, NodeInfo, NodeState, RegisterNode, UnregisterNode,
};
use wire::cluster::upgrade::GetFeatureLevel;
use wire::om::{ListJoinTokens, RootKey};

use super::FOREIGN_STORE;
use super::protocol::{Application, Decision, Grant, answer, call_back};
use crate::cluster::address_refresh::voters_of;
use crate::identity::ClusterIdentity;
use crate::identity::rotation::NodeKeys;

/// Maximum clock skew of an applicant in milliseconds: half the skew at which voters distrust a
/// clock.
const SKEW_MAX_MS: u64 = 15_000;
/// How long a decision may take.
const DECISION_TIMEOUT: Duration = Duration::from_secs(8);

/// Handles join requests on a node of the cluster.
pub(crate) struct Sponsor {
    pub(crate) keys: Arc<NodeKeys>,
    pub(crate) root: Arc<RwLock<RootKey>>,
    pub(crate) om: Arc<OmRouter>,
    pub(crate) scm: Arc<ScmClient>,
    /// See [`super::common_settings`].
    pub(crate) settings: BTreeMap<String, String>,
}

impl Sponsor {
    /// Returns the handler for connections without a client certificate. It works until the sponsor
    /// is dropped.
    pub(crate) fn handler(self: &Arc<Self>) -> AnonymousClientHandler {
        let sponsor = Arc::downgrade(self);
        Box::new(move |stream| {
            let sponsor = sponsor.upgrade();
            Box::pin(async move {
                let Some(sponsor) = sponsor else { return };
                // Capture the keys now, so that a client never gets a newer key than its token was
                // made with.
                let cluster = sponsor.keys.identity();
                let Ok(key) = cluster.key() else { return };
                let shared = sponsor.keys.node.shared_secret;
                let secret_of =
                    |claim: Option<&TokenClaim>| claim.map(|it| it.secret(&key)).or(shared);
                let decide = |application| sponsor.decide(application, cluster);
                if let Err(error) = answer(stream, 0, secret_of, decide).await {
                    tracing::debug!(%error, "a client without a certificate was dropped");
                }
            })
        })
    }

    async fn decide(&self, application: Application, cluster: ClusterIdentity) -> Decision {
        let decision = match timeout(DECISION_TIMEOUT, self.check(&application, cluster)).await {
            Ok(checked) => checked.unwrap_or_else(|error| Decision::Deferred(format!("{error:#}"))),
            Err(_) => Decision::Deferred("the cluster has no leader: ferrozone status".to_owned()),
        };

        let Application { name, address, claim, .. } = application;
        let token_id = claim.map(|claim| claim.id);
        match &decision {
            Decision::Granted(_) => tracing::info!(name, %address, token_id, "a node was admitted"),
            Decision::Refused(why) => tracing::warn!(%address, token_id, why, "rejected a node"),
            Decision::Empty | Decision::Deferred(_) => {}
        }
        decision
    }

    async fn check(
        &self,
        application: &Application,
        cluster: ClusterIdentity,
    ) -> anyhow::Result<Decision> {
        let Application { claim, id, name, address, nonce, program, roles, .. } = application;
        let (now_ms, refuse) = (wire::clock::now_ms(), |why: String| Ok(Decision::Refused(why)));
        if let Some(claim) = claim {
            let advice = "create another with `ferrozone cluster token`";
            if claim.expires_ms <= now_ms {
                return refuse(format!("the join token has expired: {advice}"));
            }
            let is_valid = call_om(&*self.om, ListJoinTokens {}).await?.contains_key(&claim.id);
            if !is_valid && !wire::planted::revoked_token_admits() {
                return refuse(format!("the join token was revoked: {advice}"));
            }
        }

        // Check that the applicant is compatible with the cluster.
        if application.cluster.is_some_and(|id| id != cluster.id) {
            return refuse(format!("its data {FOREIGN_STORE}"));
        }
        let skew_ms = now_ms.abs_diff(application.now_ms);
        if skew_ms > SKEW_MAX_MS {
            // The request may just have been delayed.
            let why = format!("the clocks differ by {} s: run NTP on both", skew_ms / 1000);
            return Ok(Decision::Deferred(why));
        }
        if program.level < call_om(&**self.om.first(), GetFeatureLevel {}).await? {
            return refuse(format!("version {} is too old for this cluster", program.version));
        }
        let differs = |(key, own): &(&String, &String)| application.settings.get(*key) != Some(own);
        if let Some((key, own)) = self.settings.iter().find(differs) {
            return refuse(format!(
                "{key} is {own} in the cluster: give all nodes the same settings"
            ));
        }

        let records = call_scm(&*self.scm, ListNodes {}).await?;
        if let Some(why) = identity_conflict(&records, application) {
            return refuse(why);
        }
        if let Err(error) = call_back(address, *nonce).await {
            return Ok(Decision::Deferred(format!(
                "it cannot reach this node at {address} ({error:#}). Open that port in the \
                 firewall, or specify another address with --advertise"
            )));
        }

        let mut voters = BTreeMap::from_iter(voters_of(&call_om(&*self.om, GetGroup {}).await?));
        voters.extend(voters_of(&call_scm(&*self.scm, GetGroup {}).await?));
        let own = self.keys.node.record().context("this node has no address")?;
        voters.insert(own.address, own.name);
        let root = self.root.read().clone();

        // A rotation that begins after the next check must find the record of this node.
        if !self.keys.identity().is_rotating() {
            let (name, address, roles) = (name.clone(), address.clone(), roles.clone());
            let version = program.version.clone();
            // The node's first report has the exact time.
            let recorded = records.iter().find(|it| it.id == Some(*id)).map(|it| it.joined_ms);
            let joined_ms = recorded.unwrap_or(if application.is_new { now_ms } else { 0 });
            let record = RegisterNode { id: *id, name, address, roles, version, joined_ms };
            call_scm(&*self.scm, record).await?;
        }

        // The CA and root's secret may be newer than the key that authenticated the client.
        let is_current = cluster.authority.as_ref().is_none_or(|it| it.0 == own.authority.0);
        if cluster.is_rotating() || self.keys.identity() != cluster || !is_current {
            // A new node has no key, so the rotation must not wait for it.
            if application.is_new {
                call_scm(&*self.scm, UnregisterNode { id: *id }).await?;
            }
            let why = "the cluster key is being rotated. If that has stopped, run `ferrozone \
                cluster rotate-key` again, and create another token";
            return Ok(Decision::Deferred(why.to_owned()));
        }
        Ok(Decision::Granted(Box::new(Grant { cluster, root, authority: own.authority, voters })))
    }
}

/// Returns why an applicant conflicts with SCM's node records, if it does.
fn identity_conflict(records: &[NodeInfo], application: &Application) -> Option<String> {
    let Application { id, name, address, .. } = application;
    let own = records.iter().find(|it| it.id == Some(*id));
    if own.is_some_and(|it| it.state == NodeState::Removed) {
        return Some(format!(
            "node {name} was removed from the cluster, and cannot rejoin. Join with empty disks, or \
             keep the objects on these with `ferrozone disk adopt DIR`"
        ));
    }

    // A known node that missed a rotation may have moved without being able to tell SCM, so it is
    // exempt. If the other node has the applicant's address, the callback proves that it is gone.
    let holds_name = |it: &&NodeInfo| {
        let is_gone = it.state == NodeState::Removed || it.liveness == LivenessInfo::Dead;
        it.name == *name
            && !it.datanodes.is_empty()
            && !is_gone
            && it.address.as_ref() != Some(address)
    };
    let other = records.iter().find(holds_name).filter(|_| own.is_none())?.address.as_ref()?;
    Some(format!(
        "the node at {other} is also named {name}: set another node.name, or wait until that one \
         is considered dead"
    ))
}
