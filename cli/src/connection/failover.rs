//! Keeps a login to a cluster working when the node that it was made with is down.
//!
//! A profile remembers the URLs of the cluster's nodes. If its own URL accepts no connection, the
//! command uses another node. The choice is made before the first request, so nothing is sent twice.
//!
//! Invariants:
//! * Another node is used only with the same schemes, and a loopback address only in place of
//!   another. So a login through a TLS proxy or an SSH tunnel never falls back to plain HTTP on the
//!   network.
//! * A remembered address may belong to another machine by now. If S3 uses plain HTTP, the node is
//!   therefore used only if its admin port has a certificate that the profile trusts. This does not
//!   stop an attacker who can relay that connection to a real node; only TLS for S3 does.

use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

use http_client::Endpoint;
use tokio_rustls::rustls::ClientConnection;
use tokio_rustls::rustls::pki_types::ServerName;
use wire::cluster::node::{NodeInfo, NodeState};
use wire::storage::domain::NodeUrls;

use super::Server;
use super::files::is_this_machine;
use super::profile::Profile;
use crate::output::note;

/// How long a node gets to accept a connection, including the lookup of its name.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long another node gets to accept connections and complete a TLS handshake.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of nodes that a profile remembers.
const NODES_MAX: usize = 16;

impl Profile {
    /// Replaces the remembered nodes by those in a status. Returns whether that changed them.
    pub(crate) fn remember_nodes(&mut self, nodes: &[NodeInfo]) -> bool {
        let kind = |url: &str| {
            url.parse().ok().map(|it: Endpoint| (it.is_https(), is_this_machine(it.host())))
        };
        // The parser ignores a fragment, whose line breaks would add settings to `env`'s output.
        let is_alike = |own: &Option<String>, other: &str| {
            other.bytes().all(|byte| byte.is_ascii_graphic())
                && own.as_deref().and_then(kind) == kind(other)
        };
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

    /// Returns whether the status that `used` has received may replace this profile's nodes.
    ///
    /// Equal nodes prove nothing, because any server can report the nodes of another cluster.
    pub(super) fn shares_nodes_with(&self, used: &Self) -> bool {
        (&self.nodes, self.fingerprint) == (&used.nodes, used.fingerprint)
            && (self.fingerprint.is_some() || self.secret_key == used.secret_key)
    }

    /// Returns the profile with the URLs of another node, if its own is unreachable and that one is
    /// usable.
    pub(super) fn with_reachable_node(self) -> Self {
        let Some(own) = self.endpoint.clone() else { return self };
        let with_urls = |NodeUrls { s3, admin }: NodeUrls| Self {
            endpoint: Some(s3),
            admin: Some(admin),
            ..self.clone()
        };
        let others = self.nodes.iter().filter(|node| node.s3 != own).cloned();
        let others = Vec::from_iter(others.map(with_urls));
        if others.is_empty()
            || first_passing(vec![self.clone()], Self::is_reachable, CONNECT_TIMEOUT).is_some()
        {
            return self;
        }
        let Some(other) = first_passing(others, Self::is_usable, VERIFY_TIMEOUT) else {
            return self;
        };

        let url = other.endpoint.as_deref().unwrap_or_default();
        note(&format!("{own} is unreachable, using {url}"));
        other
    }

    fn s3_endpoint(&self) -> Option<Endpoint> {
        self.endpoint.as_deref()?.parse().ok()
    }

    fn is_reachable(&self) -> bool {
        self.s3_endpoint().as_ref().and_then(connect).is_some()
    }

    /// Returns whether the node is reachable and can be authenticated. With HTTPS, each connection
    /// to S3 verifies it.
    fn is_usable(&self) -> bool {
        let is_https = self.s3_endpoint().is_some_and(|s3| s3.is_https());
        self.is_reachable() && (is_https || self.verify_admin_port().is_some())
    }

    /// Completes a TLS handshake with the admin port, and sends no request.
    fn verify_admin_port(&self) -> Option<()> {
        let url = self.admin.as_deref()?;
        let admin: Endpoint = url.parse().ok()?;
        let tls = Server::of_profile(self.clone()).tls(url).ok()??;
        let name = ServerName::try_from(admin.host().to_owned()).ok()?;
        let mut session = ClientConnection::new(tls.config().ok()?, name).ok()?;

        let mut socket = connect(&admin)?;
        socket.set_read_timeout(Some(VERIFY_TIMEOUT)).ok()?;
        session.complete_io(&mut socket).ok()?;
        (!session.is_handshaking()).then_some(())
    }
}

fn connect(endpoint: &Endpoint) -> Option<TcpStream> {
    let mut addresses = (endpoint.host(), endpoint.port()).to_socket_addrs().ok()?;
    addresses.find_map(|it| TcpStream::connect_timeout(&it, CONNECT_TIMEOUT).ok())
}

/// Checks all candidates concurrently, and returns the first that passes within `timeout`.
fn first_passing(
    candidates: Vec<Profile>,
    check: fn(&Profile) -> bool,
    timeout: Duration,
) -> Option<Profile> {
    let (found, first) = std::sync::mpsc::sync_channel(NODES_MAX);
    for candidate in candidates {
        let found = found.clone();
        std::thread::spawn(move || check(&candidate) && found.try_send(candidate).is_ok());
    }
    drop(found);
    first.recv_timeout(timeout).ok()
}

#[cfg(test)]
mod tests {
    use wire::cluster::node::LivenessInfo;
    use wire::om::Secret;

    use super::*;

    fn urls(s3: &str) -> NodeUrls {
        NodeUrls { s3: s3.to_owned(), admin: "https://node1:9001".to_owned() }
    }

    fn profile(secret: &str) -> Profile {
        let own = urls("https://node1:9000");
        Profile {
            endpoint: Some(own.s3.clone()),
            admin: Some(own.admin.clone()),
            region: None,
            is_virtual_hosted: false,
            ca: None,
            fingerprint: None,
            access_key: "key".to_owned(),
            secret_key: Secret(secret.to_owned()),
            session_token: None,
            nodes: vec![own],
        }
    }

    #[test]
    fn a_url_with_a_line_break_is_not_remembered() {
        let node = |s3: &str| NodeInfo {
            id: None,
            name: String::new(),
            address: None,
            roles: Vec::new(),
            version: String::new(),
            joined_ms: 0,
            state: NodeState::Draining,
            liveness: LivenessInfo::Live,
            silent_ms: None,
            datanodes: Vec::new(),
            duplicate_at: None,
            started_ms: Some(1),
            urls: Some(urls(s3)),
        };
        let (valid, forged) = ("https://node2:9000", "https://node3:9000/#\ncredential_process=x");

        let mut saved = profile("secret");
        assert!(saved.remember_nodes(&[node(valid), node(forged)]));
        assert_eq!(saved.nodes, [urls(valid)]);
    }

    #[test]
    fn a_server_cannot_replace_the_nodes_of_another_cluster() {
        assert!(profile("own").shares_nodes_with(&profile("own")));
        assert!(!profile("own").shares_nodes_with(&profile("hostile")));

        let fingerprint = Some("0".repeat(64).parse().unwrap());
        let pinned = |secret: &str| Profile { fingerprint, ..profile(secret) };
        assert!(pinned("own").shares_nodes_with(&pinned("colleague")));
    }
}
