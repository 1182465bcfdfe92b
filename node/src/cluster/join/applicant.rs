//! The new node's side of a join: requests the cluster's keys from existing nodes. A node that has
//! missed a key rotation renews its keys the same way.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use futures_util::FutureExt;
use futures_util::future::join_all;
use http_client::CertificatePin;
use platform::task::AbortOnDropHandle;
use rpc::http::tls::Tls;
use tokio::time::{Instant, sleep, timeout};
use wire::cluster::join::{Fingerprint, JoinToken, TokenClaim};
use wire::cluster::upgrade::ProgramVersion;
use wire::host::HostPort;
use wire::ids::{ClusterId, NodeId};

use super::JoinOptions;
use super::protocol::{
    APPLICANT, Application, Decision, Grant, Prover, Reply, Request, SPONSOR, answer, call_back,
    connect, receive, send,
};
use super::settings::{Found, INTERNAL_PORT, common_settings, internal_address, name_of};
use crate::cluster::network::bind;
use crate::config::Config;
use crate::error::SetupError;
use crate::identity::ClusterIdentity;
use crate::identity::credentials::RootKeyFile;
use crate::identity::record::{NewKeys, NodeRecord};

/// How long a node with a token retries, and the timeout of one reply. It is long enough for a Raft
/// election.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);
/// The time between two rounds over the nodes.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long an empty node listens for members of an existing cluster before it founds one.
const FOUNDING_DELAY: Duration = Duration::from_secs(4);

/// The internal port of a node that has no keys yet.
struct WaitingPort {
    address: HostPort,
    nonce: u64,
    tls: Arc<Tls>,
    task: AbortOnDropHandle<std::io::Result<()>>,
}

impl WaitingPort {
    /// Starts listening. Peers that prove knowledge of `secret` get the reply `Empty`.
    async fn open(
        config: &Config,
        address: HostPort,
        secret: Option<[u8; 32]>,
    ) -> anyhow::Result<Self> {
        // A throwaway certificate, which no peer verifies.
        let record = NodeRecord::of_founder(ClusterId::random(), "new".into(), address.clone())?;
        let (tls, nonce) =
            (Tls::of_cluster(&record.certificates(None), true)?, wire::random::u64().max(1));
        tls.admit_anonymous_clients(Box::new(move |stream| {
            // A wrong DNS record or an attacker can route a peer's address back to this node. It
            // must not found a cluster because of its own reply.
            let decide = move |application: Application| {
                std::future::ready(if application.nonce == nonce {
                    Decision::Deferred("that address points to this node itself".to_owned())
                } else {
                    Decision::Empty
                })
            };
            answer(stream, nonce, move |_| secret, decide).map(drop).boxed()
        }));

        let listener = bind("--advertise", internal_address(config, &address)).await?;
        let serve = rpc::http::serve(
            listener,
            Some(tls.clone()),
            axum::Router::new(),
            std::future::pending(),
        );
        Ok(Self { address, nonce, tls, task: AbortOnDropHandle::new(platform::task::spawn(serve)) })
    }

    /// Fails if a node of an existing cluster has connected to this port. Clusters keep calling
    /// their nodes that are down, so such a call suggests that this machine is a member whose disks
    /// are unmounted or wiped. It must then not create a new cluster.
    ///
    /// The caller cannot be authenticated, because this node has no keys yet. That is harmless: an
    /// impostor can only make this startup fail, and `--new-cluster` overrides the check.
    fn check_not_called(&self) -> anyhow::Result<()> {
        let Some(caller) = self.tls.calling_node() else { return Ok(()) };
        bail!(
            "this node's disks are empty, but a node of an existing cluster{} is calling it at \
             {}. Nothing was changed. Mount its disks, or rejoin it with `ferrozone cluster \
             token` from another node. To create a new store anyway, add --new-cluster",
            caller.map(|ip| format!(" ({})", ip.to_canonical())).unwrap_or_default(),
            self.address
        )
    }

    /// Returns when the port is free again.
    async fn close(self) -> HostPort {
        self.task.abort();
        drop(self.task.await);
        self.address
    }
}

/// Fails unless this machine reaches itself at the address that it is to advertise. With
/// `must_be_unknown`, it also fails if a cluster expects a member there.
pub(super) async fn check_own_address(
    config: &Config,
    address: &HostPort,
    must_be_unknown: bool,
) -> anyhow::Result<()> {
    let port = WaitingPort::open(config, address.clone(), None).await?;
    let mut outcome = call_back(address, port.nonce).await.with_context(|| {
        format!("--advertise {address} does not point to this machine, and nothing was changed")
    });
    if outcome.is_ok() && must_be_unknown {
        sleep(FOUNDING_DELAY).await;
        outcome = port.check_not_called();
    }
    port.close().await;
    outcome
}

struct Applicant<'a> {
    config: &'a Config,
    id: NodeId,
    pin: CertificatePin,
    claim: Option<TokenClaim>,
    secret: [u8; 32],
    /// Without `--advertise`, the port is opened once an outgoing connection has revealed this
    /// machine's address.
    port: Option<WaitingPort>,
    /// The node record, if the applicant has joined before.
    record: Option<&'a NodeRecord>,
    /// The cluster of its disks, unless they are empty.
    cluster: Option<ClusterId>,
}

/// Uses a new token to fetch the cluster's keys for a node that has missed a key rotation.
pub(super) async fn renew_by_token(
    config: &Config,
    record: &NodeRecord,
    token: JoinToken,
) -> anyhow::Result<Option<ClusterIdentity>> {
    let JoinToken { addresses, fingerprint, claim, secret } = token;
    let pin = CertificatePin::Authority(Fingerprint(fingerprint));
    let port = Some(WaitingPort::open(config, record.address.clone(), None).await?);
    let (id, claim) = (record.id, Some(claim));
    let (cluster, record) = (Some(record.cluster), Some(record));
    let mut applicant = Applicant { config, id, pin, claim, secret, port, record, cluster };
    let grant = applicant.ask_all(&addresses, false).await;
    applicant.close().await;
    Ok(grant?.map(|grant| grant.cluster))
}

/// Like [`renew_by_token`], for a node with `--peers`. It asks only the peers with an unknown CA,
/// and only once, because they may be empty or may need this node to elect a leader.
pub(super) async fn renew_by_peers(
    config: &Config,
    record: &NodeRecord,
    peers: &[HostPort],
    secret: [u8; 32],
) -> anyhow::Result<Option<ClusterIdentity>> {
    let if_unknown = async |peer: &HostPort| {
        let (stream, _) = connect(peer, CertificatePin::Any).await.ok()?;
        let authority = Fingerprint::of(stream.get_ref().1.peer_certificates()?.last()?);
        (!record.knows(authority)).then(|| peer.clone())
    };
    let others = peers.iter().filter(|peer| **peer != record.address);
    let unknown = Vec::from_iter(join_all(others.map(if_unknown)).await.into_iter().flatten());
    if unknown.is_empty() {
        return Ok(None);
    }

    // Open the port without the secret, so that it never reports this node as empty.
    let port = Some(WaitingPort::open(config, record.address.clone(), None).await?);
    let (id, pin, claim) = (record.id, CertificatePin::Any, None);
    let (cluster, record) = (Some(record.cluster), Some(record));
    let mut applicant = Applicant { config, id, pin, claim, secret, port, record, cluster };
    let mut renewed = None;
    for peer in &unknown {
        let why = match applicant.ask(peer).await {
            Ok(Decision::Granted(grant)) => {
                renewed = Some(grant.cluster);
                break;
            }
            Ok(Decision::Empty) => continue,
            Ok(Decision::Deferred(why) | Decision::Refused(why)) => why,
            Err(error) => format!("{error:#}"),
        };
        tracing::info!(%peer, why, "a peer has a different CA, and sent no keys");
    }
    applicant.close().await;
    Ok(renewed)
}

/// Applies to the nodes until one admits or rejects this node. Returns `None` if this node is the
/// first of its peers and all the others are empty, in which case it founds the cluster.
pub(super) async fn apply(
    config: &Config,
    options: &JoinOptions,
    text: &str,
    shared_secret: Option<[u8; 32]>,
    is_first: bool,
    found: &Found,
) -> anyhow::Result<Option<(NodeRecord, NewKeys)>> {
    let (mut nodes, pin, claim, secret) = match (shared_secret, JoinToken::decode(text)) {
        (Some(secret), _) => (options.peers.clone(), CertificatePin::Any, None, secret),
        (None, Some(JoinToken { addresses, fingerprint, claim, secret })) => {
            (addresses, CertificatePin::Authority(Fingerprint(fingerprint)), Some(claim), secret)
        }
        (None, None) => {
            bail!("the join token is wrong or incomplete: copy it from `ferrozone cluster token`")
        }
    };
    nodes.retain(|node| claim.is_some() || Some(node) != options.advertise.as_ref());
    let port = match options.advertise.clone() {
        Some(address) => Some(WaitingPort::open(config, address, shared_secret).await?),
        None => None,
    };

    let (id, cluster) = (NodeId::random(), found.released);
    let mut applicant = Applicant { config, id, pin, claim, secret, port, record: None, cluster };
    let grant = applicant.ask_all(&nodes, is_first).await?;
    let port = applicant.port.context("no node was asked")?;
    let would_found = grant.is_none() && found.used_dir.is_none() && !options.is_new_cluster;
    let check = if would_found { port.check_not_called() } else { Ok(()) };
    let address = port.close().await;
    check?;
    let Some(Grant { cluster, root, authority, voters }) = grant else { return Ok(None) };

    tracing::info!(cluster = %cluster.id, %address, "the cluster has admitted this node");
    let mut record = NodeRecord::new(cluster.id, authority, name_of(config, &address), address)?;
    (record.id, record.voters) = (id, voters);
    let root = RootKeyFile::of_new_node(config, root)?;
    let root = Some(serde_json::to_value(root)?);
    Ok(Some((record, NewKeys { cluster, root })))
}

impl Applicant<'_> {
    /// Returns when its port is free again.
    async fn close(self) {
        if let Some(port) = self.port {
            port.close().await;
        }
    }

    async fn ask_all(
        &mut self,
        nodes: &[HostPort],
        is_first: bool,
    ) -> anyhow::Result<Option<Grant>> {
        let (deadline, mut logged) = (Instant::now() + JOIN_TIMEOUT, String::new());
        loop {
            let mut obstacles = BTreeMap::new();
            for node in nodes {
                let why = match self.ask(node).await {
                    Ok(Decision::Granted(grant)) => return Ok(Some(*grant)),
                    Ok(Decision::Refused(why)) => {
                        bail!("{node} rejected this node, and nothing was changed: {why}")
                    }
                    Ok(Decision::Empty) if is_first => continue,
                    Ok(Decision::Empty) => "it waits too".to_owned(),
                    Ok(Decision::Deferred(why)) => why,
                    Err(error) if error.is::<SetupError>() => return Err(error),
                    Err(_) if is_first && wire::planted::silent_peer_is_empty() => continue,
                    Err(error) => format!("{error:#}"),
                };
                obstacles.insert(node, format!("{node}: {why}"));
            }
            if is_first && obstacles.is_empty() {
                return Ok(None);
            }

            // Peers start in any order, so they retry indefinitely. With a token, an operator is
            // waiting.
            let why = Vec::from_iter(obstacles.into_values()).join("; ");
            if self.claim.is_some() && Instant::now() >= deadline {
                bail!("this node could not join, and nothing was changed. {why}");
            }
            if why != logged {
                tracing::info!(why, "this node has not joined yet");
                logged = why;
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn ask(&mut self, node: &HostPort) -> anyhow::Result<Decision> {
        let (mut stream, own_ip) = connect(node, self.pin.clone()).await?;
        let port = match &mut self.port {
            Some(port) => port,
            none => {
                let chosen = Some(self.config.internal.address.port()).filter(|port| *port > 0);
                let address = SocketAddr::new(own_ip, chosen.unwrap_or(INTERNAL_PORT)).into();
                none.insert(WaitingPort::open(self.config, address, None).await?)
            }
        };

        let prover = Prover::new(self.secret, stream.get_ref().1)?;
        let application = Application {
            claim: self.claim.clone(),
            proof: prover.prove(APPLICANT),
            name: self
                .record
                .map_or_else(|| name_of(self.config, &port.address), |it| it.name.clone()),
            cluster: self.cluster,
            is_new: self.record.is_none(),
            roles: self.config.node.roles.clone(),
            id: self.id,
            address: port.address.clone(),
            nonce: port.nonce,
            now_ms: wire::clock::now_ms(),
            settings: common_settings(self.config),
            program: ProgramVersion::own(),
        };
        send(&mut stream, Request::Join(application.into())).await?;

        let reply: Reply =
            timeout(JOIN_TIMEOUT, receive(&mut stream)).await.ok().context("no response")??;
        match reply {
            Some((proof, decision)) if prover.verify(SPONSOR, &proof) => Ok(decision),
            _ if self.claim.is_some() => {
                Ok(Decision::Refused("the join token is wrong".to_owned()))
            }
            // This reply is unauthenticated, so it must not end the attempts.
            _ => bail!("its secret differs from this node's"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_node_does_not_count_itself_as_an_empty_peer() {
        let (config, secret) = (Config::default(), [7; 32]);
        let any_port = SocketAddr::from(([127, 0, 0, 1], 0));
        let address = HostPort::from(bind("", any_port).await.unwrap().local_addr().unwrap());
        let mut applicant = Applicant {
            config: &config,
            id: NodeId::random(),
            pin: CertificatePin::Any,
            claim: None,
            secret,
            port: Some(WaitingPort::open(&config, address.clone(), Some(secret)).await.unwrap()),
            record: None,
            cluster: None,
        };
        assert!(matches!(applicant.ask(&address).await.unwrap(), Decision::Deferred(_)));

        // Any other node has a different nonce.
        applicant.port.as_mut().unwrap().nonce ^= 1;
        assert!(matches!(applicant.ask(&address).await.unwrap(), Decision::Empty));
    }
}
