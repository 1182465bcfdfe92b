//! The command lines with which the nodes of a cluster found or join it.
//!
//! A node is restarted with the line that it first had, as by a service manager. Only after a failed
//! join, a wipe or a missed key rotation does the operator give it a new token.
//!
//! Not here: the protocol (`node::join`), when nodes are replaced (`faults::nodes`).

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use admin_api::CreateJoinToken;
use node::config::{Config, Secret};
use node::join::JoinOptions;
use tokio::time::sleep;
use wire::host::HostPort;

use super::Cluster;
use crate::network::INTERNAL_PORT;
use crate::shape::{Formation, NodeIndex};

const FOUNDER: NodeIndex = 1;
/// A machine without disks that never belongs to the cluster.
const INTRUDER: NodeIndex = 99;
const SHARED_SECRET: &str = "the secret that all simulated peers share";
/// Pause between two attempts to create a token.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// What differs between the command lines of the nodes.
pub(super) struct JoinState {
    tokens: RefCell<BTreeMap<NodeIndex, Option<Secret>>>,
    /// The peer whose new address each node was given in the last move.
    pub(super) hints: RefCell<BTreeMap<NodeIndex, NodeIndex>>,
}

impl Default for JoinState {
    fn default() -> Self {
        Self { tokens: RefCell::new([(FOUNDER, None)].into()), hints: RefCell::default() }
    }
}

/// Returns whether a join has failed for a reason that faults or the operator can cause: a timeout,
/// or a token that was revoked or was made before a key rotation.
pub(super) fn may_be_repeated(error: &anyhow::Error) -> bool {
    const REASONS: [&str; 4] = [
        "could not join",
        "nothing was changed: no response",
        "the join token is wrong",
        "the join token was revoked",
    ];
    let text = format!("{error:#}");
    REASONS.iter().any(|reason| text.contains(reason))
}

impl Cluster {
    fn internal_address(&self, node: NodeIndex) -> HostPort {
        SocketAddr::new(self.network.internal_ip(node), INTERNAL_PORT).into()
    }

    /// Switches machines off and gives them new addresses. From their next start on, all nodes are told
    /// the address of `hint`.
    pub(crate) fn move_machines(&self, moves: &[(NodeIndex, IpAddr)], hint: NodeIndex) {
        for (node, ip) in moves {
            self.hold(*node);
            self.network.move_machine(*node, *ip);
        }
        let members = self.established.borrow();
        self.joins.hints.replace(members.iter().map(|node| (*node, hint)).collect());
    }

    /// Makes a node's next start use the founder's command line.
    pub(crate) fn use_founding_line(&self, node: NodeIndex) {
        self.joins.tokens.borrow_mut().insert(node, None);
    }

    /// Returns a node's options. If it needs a token, this waits until the cluster creates one.
    pub(super) async fn join_options(&self, node: NodeIndex) -> JoinOptions {
        let mut options = JoinOptions::default();
        if !self.shape.is_cluster() {
            return options;
        }

        options.advertise = Some(self.internal_address(node));
        if self.shape.formation == Formation::Peers {
            let first = self.nodes().into_iter().filter(|it| !self.shape.late_nodes.contains(it));
            options.peers = first.map(|it| self.internal_address(it)).collect();
            options.secret = Some(Secret(SHARED_SECRET.to_owned()));
            return options;
        }

        while !self.joins.tokens.borrow().contains_key(&node) {
            match self.create_token().await {
                Some(token) => drop(self.joins.tokens.borrow_mut().insert(node, Some(token))),
                None => sleep(RETRY_INTERVAL).await,
            }
        }
        options.secret.clone_from(&self.joins.tokens.borrow()[&node]);
        // The other nodes find their address when they connect to a sponsor.
        let hint = self.joins.hints.borrow().get(&node).copied();
        options.advertise.take_if(|_| node.is_multiple_of(2) && hint.is_none());
        options.peers.extend(hint.map(|peer| self.internal_address(peer)));
        options
    }

    /// Makes a node's next start use a new token.
    pub(crate) fn discard_token(&self, node: NodeIndex) {
        self.joins.tokens.borrow_mut().remove(&node);
    }

    /// Records that a key rotation excludes a node, which must then join again.
    pub(crate) fn lock_out(&self, node: NodeIndex) {
        self.locked_out.borrow_mut().insert(node);
        self.discard_token(node);
    }

    /// Like [`Self::discard_token`], but a founder without a token keeps its line.
    pub(super) fn discard_used_token(&self, node: NodeIndex) {
        self.joins.tokens.borrow_mut().retain(|other, token| *other != node || token.is_none());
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
