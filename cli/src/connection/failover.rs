//! Keeps a login to a cluster working when the node that it was made with is down.
//!
//! A profile remembers the URLs of the cluster's nodes. If its own URL accepts no connection, the
//! command uses another node. The choice is made before the first request, so nothing is sent twice.
//!
//! Invariant: another node is used only with the same schemes, and a loopback address only in place
//! of another. So a login through a TLS proxy or an SSH tunnel never falls back to plain HTTP on the
//! network.

use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

use http_client::Endpoint;
use wire::cluster::node::{NodeInfo, NodeState};
use wire::storage::domain::NodeUrls;

use super::files::is_this_machine;
use super::profile::Profile;
use crate::output::note;

/// How long a node gets to accept a connection, including the lookup of its name.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of nodes that a profile remembers.
const NODES_MAX: usize = 16;

impl Profile {
    /// Replaces the remembered nodes by those in a status. Returns whether that changed them.
    pub(crate) fn remember_nodes(&mut self, nodes: &[NodeInfo]) -> bool {
        let kind = |url: &str| {
            url.parse().ok().map(|it: Endpoint| (it.is_https(), is_this_machine(it.host())))
        };
        let is_alike =
            |own: &Option<String>, other: &str| own.as_deref().and_then(kind) == kind(other);
        let members = nodes.iter().filter(|node| node.state != NodeState::Removed);
        let mut urls = Vec::from_iter(members.clone().filter_map(|node| node.urls.clone()));
        urls.retain(|it| is_alike(&self.endpoint, &it.s3) && is_alike(&self.admin, &it.admin));

        // A node that is down has no URLs in the status. Without a quorum, there are no nodes at all.
        if nodes.is_empty() || members.clone().any(|node| node.started_ms.is_none()) {
            urls.extend(self.nodes.clone());
        }
        let mut unique: Vec<NodeUrls> = Vec::new();
        for node in urls {
            if unique.len() < NODES_MAX && !unique.contains(&node) {
                unique.push(node);
            }
        }
        unique.sort_by(|a, b| a.s3.cmp(&b.s3));
        std::mem::replace(&mut self.nodes, unique) != self.nodes
    }

    /// Returns the profile with the URLs of another node, if its own is unreachable and that one is not.
    pub(super) fn with_reachable_node(self) -> Self {
        let Some(own) = self.endpoint.as_deref() else { return self };
        let others = Vec::from_iter(self.nodes.iter().filter(|node| node.s3 != own));
        if others.is_empty() || first_reachable([own]).is_some() {
            return self;
        }
        let Some(at) = first_reachable(others.iter().map(|node| node.s3.as_str())) else {
            return self;
        };

        let NodeUrls { s3, admin } = others[at].clone();
        note(&format!("{own} is unreachable, using {s3}"));
        Self { endpoint: Some(s3), admin: Some(admin), ..self }
    }
}

/// Connects to all URLs concurrently, and returns the index of the first that accepts.
fn first_reachable<'a>(urls: impl IntoIterator<Item = &'a str>) -> Option<usize> {
    let (found, first) = std::sync::mpsc::sync_channel(NODES_MAX);
    for (at, url) in urls.into_iter().enumerate() {
        let Ok(endpoint) = url.parse::<Endpoint>() else { continue };
        let found = found.clone();
        std::thread::spawn(move || {
            let addresses = (endpoint.host(), endpoint.port()).to_socket_addrs();
            let mut addresses = addresses.into_iter().flatten();
            addresses.any(|it| TcpStream::connect_timeout(&it, CONNECT_TIMEOUT).is_ok())
                && found.try_send(at).is_ok()
        });
    }
    drop(found);
    first.recv_timeout(CONNECT_TIMEOUT).ok()
}
