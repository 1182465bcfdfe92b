//! The command lines with which the nodes of a cluster found or join it.
//!
//! A node is restarted with the line that it first had, as by a service manager. Only after a failed
//! join, a wipe or a missed key rotation does the operator give it a new token.
//!
//! Not here: the protocol (`node::join`), when nodes are replaced (`faults::nodes`).

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use admin_api::CreateJoinToken;
use node::config::{Config, Secret};
use node::join::JoinOptions;
use tokio::time::sleep;
use wire::host::HostPort;

use super::Cluster;
use crate::network::address_of;
use crate::shape::{Formation, NodeIndex};

const INTERNAL_PORT: u16 = 9002;
const FOUNDER: NodeIndex = 1;
/// A machine without disks that never belongs to the cluster.
const INTRUDER: NodeIndex = 99;
const SHARED_SECRET: &str = "the secret that all simulated peers share";
/// Pause between two attempts to create a token.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The token in each node's command line.
pub(super) struct JoinState(RefCell<BTreeMap<NodeIndex, Option<Secret>>>);

impl Default for JoinState {
    fn default() -> Self {
        Self(RefCell::new([(FOUNDER, None)].into()))
    }
}

fn internal_address(node: NodeIndex) -> HostPort {
    address_of(node, INTERNAL_PORT).into()
}

/// Returns whether a join has failed for a reason that faults or the operator can cause: a timeout,
/// or a token that was revoked or was made before a key rotation.
pub(super) fn may_be_repeated(error: &anyhow::Error) -> bool {
    const REASONS: [&str; 4] = [
        "could not join",
        "nothing was changed: no answer",
        "the join token is wrong",
        "the join token was revoked",
    ];
    let text = format!("{error:#}");
    REASONS.iter().any(|reason| text.contains(reason))
}

impl Cluster {
    /// Returns a node's options. If it needs a token, this waits until the cluster creates one.
    pub(super) async fn join_options(&self, node: NodeIndex) -> JoinOptions {
        let mut options = JoinOptions::default();
        if !self.shape.is_cluster() {
            return options;
        }

        options.advertise = Some(internal_address(node));
        if self.shape.formation == Formation::Peers {
            let first = self.nodes().into_iter().filter(|it| !self.shape.late_nodes.contains(it));
            options.peers = first.map(internal_address).collect();
            options.secret = Some(Secret(SHARED_SECRET.to_owned()));
            return options;
        }

        while !self.joins.0.borrow().contains_key(&node) {
            match self.create_token().await {
                Some(token) => drop(self.joins.0.borrow_mut().insert(node, Some(token))),
                None => sleep(RETRY_INTERVAL).await,
            }
        }
        options.secret.clone_from(&self.joins.0.borrow()[&node]);
        // The other nodes find their address when they connect to a sponsor.
        options.advertise.take_if(|_| node.is_multiple_of(2));
        options
    }

    /// Makes a node's next start use a new token.
    pub(crate) fn discard_token(&self, node: NodeIndex) {
        self.joins.0.borrow_mut().remove(&node);
    }

    /// Like [`Self::discard_token`], but a founder without a token keeps its line.
    pub(super) fn discard_used_token(&self, node: NodeIndex) {
        self.joins.0.borrow_mut().retain(|other, token| *other != node || token.is_none());
    }

    /// Returns a new join token, or `None` if the cluster cannot create one now.
    pub(crate) async fn create_token(&self) -> Option<Secret> {
        let created = self.admin(CreateJoinToken { valid_s: 3600 }).await.ok()?;
        Some(Secret(created.token.0))
    }

    /// Returns whether a new machine gets the cluster's keys with this token. It never starts a node.
    pub(crate) async fn admits_intruder(&self, token: Secret) -> bool {
        let machine = self.disks.mounts.machine(INTRUDER, &self.network);
        let mut config = Config { data_dir: "/d1".into(), ..Config::default() };
        let options = JoinOptions { secret: Some(token), ..JoinOptions::default() };
        let outcome = machine.run(node::join::prepare(&mut config, &options)).await;
        machine.kill("the simulator");
        self.network.end_process(INTRUDER, false);
        outcome.is_ok()
    }
}
