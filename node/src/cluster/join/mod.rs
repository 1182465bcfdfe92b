//! Decides at startup whether this machine resumes as an existing node, creates (*founds*) a new
//! cluster, or joins one.
//!
//! Nodes authenticate each other with the cluster key and certificates from the cluster's CA. A new
//! machine has neither, so it must obtain them over a connection that it cannot trust yet. It must
//! also not found a cluster by mistake: if a node with wiped disks did, a load balancer would send
//! some writes to a second, empty store.
//!
//! The action depends on the command line, and on whether the disks have a *node record*, the file
//! with the identity of a node that has founded or joined a cluster before:
//!
//! ```text
//! the disks have a node record   resume as that node. A token or secret renews its keys if it
//!                                missed a key rotation. --peers locates nodes that have moved
//! no option                      run as a single server, which has no address
//! --advertise                    found a cluster from the existing store. With empty disks,
//!                                first check that this machine was not in a cluster before
//! --join TOKEN                   apply to the nodes that the token lists
//! --join SECRET --peers A,B,C    apply to these nodes. A founds if all the others are empty
//! ```
//!
//! # Joining
//!
//! 1. The new node, the *applicant*, connects to any existing node, its *sponsor*. Both prove that
//!    they know the join secret, without sending it (`protocol`). That secret is either part of the
//!    join token or the shared `--join SECRET`.
//! 2. The sponsor checks the token, the clock, the version, the settings that all nodes must share
//!    and the node name, and connects back to verify the applicant's address.
//! 3. The sponsor registers the node in SCM, so that any later rotation of the cluster key includes
//!    it.
//! 4. The sponsor sends the cluster key, the CA, the root credentials and the voters' addresses.
//!
//! A join only transfers keys. The node then starts normally and registers its datanodes, which
//! makes it eligible for voters and container replicas (docs/design/cluster.md#joining).
//!
//! For example, A, B and C start with empty disks and the same `--peers A,B,C`. Each polls the
//! others and gets the reply `Empty`. Only A, the first in the list, may act on that, and only if
//! both B and C reply: an unreachable peer might hold the store. A founds the cluster, and admits B
//! and C when they retry. If A later loses its disks, B or C admits it like any new node.
//!
//! Invariants:
//! * Until it is granted, a join changes nothing on the applicant's disks. In the cluster it
//!   changes only SCM's record of the node, which the next attempt replaces. A join can therefore
//!   be repeated after a crash or a rejection.
//! * No message contains the token's secret or the shared secret.
//!
//! Code map: `settings` finds the node record and derives the name and ports, `protocol` defines
//! the messages, and `applicant` and `sponsor` are the two sides.

mod applicant;
mod protocol;
mod settings;
mod sponsor;

use std::net::Ipv6Addr;
use std::path::PathBuf;

use anyhow::{Context, anyhow, bail, ensure};
use platform::fs;
use platform::user_file;
use wire::cluster::join::{Fingerprint, JoinToken};
use wire::host::HostPort;

pub use self::protocol::is_message;
pub(crate) use self::settings::common_settings;
use self::settings::{Found, INTERNAL_PORT, configure};
pub(crate) use self::sponsor::Sponsor;
use crate::config::{Config, Secret};
use crate::error::SetupError;
use crate::identity::marker::PeersMarker;
use crate::identity::record::{NewKeys, NodeRecord, reject_keys_of_cluster};
use crate::identity::{ClusterIdentity, NodeIdentity};

/// Minimum length of a shared secret. An attacker who poses as a peer can brute-force it offline.
const SECRET_LENGTH_MIN: usize = 32;

/// The error for disks that hold a different store than the one being joined.
const FOREIGN_STORE: &str = "belongs to another store, and nothing was changed. Only empty disks \
                             can join. To keep its objects, copy them first: ferrozone mirror";

/// Why a disk that was released for adoption cannot found a store.
const ONLY_RELEASED: &str = "a disk was prepared by `ferrozone disk adopt`, and nothing was \
    changed. Start it together with the disks of a node of its cluster, or with --join";

/// The command-line options that determine the node's cluster.
#[derive(Debug, Clone, Default)]
pub struct JoinOptions {
    /// The address at which other nodes reach this one (`--advertise`).
    pub advertise: Option<HostPort>,
    /// A join token or, with `peers`, a shared secret of at least 32 characters (`--join`).
    pub secret: Option<Secret>,
    /// A file that contains the token or secret (`--join-file`). It takes precedence over `secret`.
    pub secret_file: Option<PathBuf>,
    /// The nodes that start together. For a node that has joined, addresses of other nodes.
    pub peers: Vec<HostPort>,
    /// Whether to create a store on empty disks even if the machine appears to belong to a cluster
    /// (`--new-cluster`).
    pub is_new_cluster: bool,
}

impl JoinOptions {
    fn read_secret(&self) -> anyhow::Result<Option<String>> {
        // The name is not shown, because it may be a token that was given to the wrong flag.
        let read = |file| user_file::read(file).context("read the file of --join-file");
        let of_file = self.secret_file.as_deref().map(read).transpose()?;
        Ok(of_file
            .or(self.secret.clone().map(|it| it.0))
            .map(|it| user_file::trim_secret(&it).to_owned()))
    }

    fn token(&self) -> Option<JoinToken> {
        JoinToken::decode(&self.read_secret().ok()??)
    }

    fn shared_secret(&self, is_node: bool) -> anyhow::Result<Option<[u8; 32]>> {
        if self.peers.is_empty() {
            return Ok(None);
        }
        let text = self.read_secret()?.unwrap_or_default();
        if is_node && (text.is_empty() || JoinToken::decode(&text).is_some()) {
            return Ok(None);
        }
        ensure!(
            text.len() >= SECRET_LENGTH_MIN && self.advertise.is_some(),
            "--peers needs --advertise, and in --join or --join-file a secret of at least \
             {SECRET_LENGTH_MIN} characters that all nodes share. Make one with `openssl rand -hex \
             32`"
        );
        ensure!(
            JoinToken::decode(&text).is_none(),
            "a token already lists its nodes: omit --peers"
        );
        Ok(Some(wire::cluster_key::body_digest(text.as_bytes())))
    }
}

/// Parses `HOST` or `HOST:PORT` as the address of a node's internal port, which defaults to 9002.
///
/// # Errors
/// If the text is malformed, the port is outside 1026 to 65534, or the host is a wildcard address
/// such as `0.0.0.0`.
pub fn parse_address(text: &str) -> Result<HostPort, String> {
    // An IPv6 address alone reads better without brackets.
    let host = text.parse::<Ipv6Addr>().map_or(text.to_owned(), |ip| format!("[{ip}]"));
    let address =
        HostPort::new(&host).or_else(|_| HostPort::new(&format!("{host}:{INTERNAL_PORT}")));
    let address =
        address.map_err(|_| format!("{text:?} is not a host; expected HOST or HOST:PORT"))?;

    // S3, the admin API and the console use the two ports below and the one above. Ports under 1024
    // are privileged.
    if !(1026..u16::MAX).contains(&address.port()) {
        return Err(format!("{text:?}: the port must be 1026 or more, and below 65535"));
    }
    if address.host().parse().is_ok_and(|ip: std::net::IpAddr| ip.is_unspecified()) {
        return Err(format!(
            "other nodes cannot connect to {text}: specify this machine's name or address"
        ));
    }
    Ok(address)
}

/// Returns the node's identity, and sets its name, address and ports in `config`. A new node first
/// creates or joins a cluster, as `options` specify. If `options.peers` is set, it waits
/// indefinitely for those nodes. Nothing is written to disk.
///
/// # Errors
/// If the node cannot create or join a cluster. The message tells the operator what to do.
pub async fn prepare(config: &mut Config, options: &JoinOptions) -> anyhow::Result<NodeIdentity> {
    let wants_to_join = options.secret.is_some() || options.secret_file.is_some();
    let is_asked = wants_to_join || options.advertise.is_some();

    let found = Found::on_disks(config).await;
    let former_address = found.record.as_ref().map(|record| record.address.clone());
    let is_node = former_address.is_some();
    let shared_secret = options.shared_secret(is_node).context(SetupError)?;
    if found.released.is_some() && found.used_dir.is_none() && !wants_to_join {
        return Err(anyhow!(ONLY_RELEASED).context(SetupError));
    }
    if !is_node && !is_asked {
        return Ok(NodeIdentity::default());
    }
    let (record, new_keys) =
        decide(config, options, found, shared_secret).await.context(SetupError)?;
    let new_peers = if new_keys.is_some() { options.peers.len() } else { 0 };
    let renewed = match (is_node, shared_secret, options.token()) {
        (true, Some(secret), _) => {
            applicant::renew_by_peers(config, &record, &options.peers, secret).await
        }
        (true, None, Some(token)) if !record.knows(Fingerprint(token.fingerprint)) => {
            applicant::renew_by_token(config, &record, token).await
        }
        _ => Ok(None),
    };

    configure(config, &record);
    let mut node = NodeIdentity::new(record, new_keys).context(SetupError)?;
    (node.new_peers, node.shared_secret) = (new_peers, shared_secret);
    node.renewed = renewed.context(SetupError)?;
    // If these disks are a copy, the original may still run at the former address.
    for lead in options.peers.iter().cloned().chain(former_address).filter(|_| is_node) {
        node.addresses.get_mut().add_lead(lead);
    }
    Ok(node)
}

async fn decide(
    config: &Config,
    options: &JoinOptions,
    mut found: Found,
    shared_secret: Option<[u8; 32]>,
) -> anyhow::Result<(NodeRecord, Option<NewKeys>)> {
    let foreign = |dir: &PathBuf| format!("{} {FOREIGN_STORE}", dir.display());

    if let Some(mut record) = found.record.take() {
        record.upgrade()?;

        // A corrupt copy of the keys must not stop the start. Disk discovery chooses among the
        // copies.
        let keys = found.cluster.filter(|keys| keys.id == record.cluster);
        let _ = keys.map(|keys| record.follow(&keys));
        if !record.has_keys() {
            let cause = config.cluster.key_file.as_deref().map(ClusterIdentity::load);
            let cause = cause.and_then(Result::err).map(|it| format!(" ({it:#})"));
            bail!(
                "this node keeps its keys outside its disks, and they were not found{}. Nothing \
                 was changed. Set cluster.key_file to the file that has them, and check that it \
                 is mounted. If it is lost, copy the key file of another node",
                cause.unwrap_or_default()
            );
        }

        if !found.is_mixed {
            PeersMarker::check(config, &record, options.advertise.as_ref())?;
        }

        // Add the token's addresses, because all known nodes may have been replaced in the
        // meantime.
        for address in options.token().into_iter().flat_map(|token| token.addresses) {
            record.voters.entry(address).or_default();
        }
        if let Some(address) = options.advertise.clone().filter(|it| *it != record.address) {
            applicant::check_own_address(config, &address, false).await?;
            record.move_to(address)?;
        }
        return Ok((record, None));
    }

    // A node with a corrupt record must not found a second cluster with the same key.
    found.damaged.take().map_or(Ok(()), Err)?;
    if let Some(error) = found.unreadable.take().filter(|_| found.used_dir.is_none()) {
        return Err(
            error.context("a node creates or joins a cluster only if all its disks can be read")
        );
    }
    let is_first = options.peers.first().is_some_and(|it| Some(it) == options.advertise.as_ref());
    let text = options.read_secret()?;
    if let Some(dir) = found.used_dir.as_ref().filter(|_| text.is_some() && !is_first) {
        bail!(foreign(dir));
    }
    if let Some(text) = text
        && let Some(joined) =
            applicant::apply(config, options, &text, shared_secret, is_first, &found).await?
    {
        return match &found.used_dir {
            Some(dir) => bail!(foreign(dir)),
            None => Ok((joined.0, Some(joined.1))),
        };
    }

    let address = options.advertise.clone().context("the first node needs --advertise")?;
    ensure!(found.used_dir.is_some() || found.released.is_none(), ONLY_RELEASED);
    if options.peers.is_empty() {
        // A load balancer would send a share of the writes to a second, empty store.
        let is_unconfirmed = found.used_dir.is_none() && !options.is_new_cluster;
        let has_marker = PeersMarker::file(config, &address).is_some_and(|file| fs::exists(&file));
        ensure!(
            !(is_unconfirmed && has_marker && found.cluster.is_none()),
            "this machine was a node of a cluster, and its disks are empty. Mount them, or rejoin \
             it with `ferrozone cluster token` from another node. To create a new store instead, \
             add --new-cluster"
        );
        let is_plain = found.cluster.as_ref().is_none_or(|keys| keys.authority.is_none());
        applicant::check_own_address(config, &address, is_unconfirmed && is_plain).await?;
    }
    let (id, new_keys) = match (found.cluster, found.used_dir) {
        (Some(keys), None) => (reject_keys_of_cluster(&keys, config).map(|()| keys.id)?, None),
        (Some(keys), _) => (keys.id, None),
        (None, Some(dir)) => {
            bail!("{} has data, but no disk has its cluster.json: mount all disks", dir.display())
        }
        (None, None) => {
            let cluster = ClusterIdentity::random();
            (cluster.id, Some(NewKeys { cluster, root: None }))
        }
    };
    Ok((NodeRecord::of_founder(id, settings::name_of(config, &address), address)?, new_keys))
}
