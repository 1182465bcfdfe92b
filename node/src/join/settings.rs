//! Finds a node's file on its disks, and turns it into the settings that other clusters have in
//! their configuration.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use platform::bulkhead::run_detached;
use platform::fs;
use tokio::time::timeout;
use uuid::Uuid;
use wire::host::HostPort;
use wire::ids::ClusterId;

use crate::config::joined::{JoinedNode, NodeRecord};
use crate::config::{Config, MINIO_ADMIN_PORT, MetaNode, Node, Replicas, STORE_NAMES, Transport};
use crate::files::{NODE_NAME, read_json};
use crate::identity::ClusterIdentity;

/// The default port of the internal listener. S3 listens two ports below it, the admin API one
/// below, and the console one above.
pub(super) const INTERNAL_PORT: u16 = 9002;
/// How long the disks may take. A hard disk that was asleep needs up to ten seconds.
const DISK_TIMEOUT: Duration = Duration::from_secs(15);
/// How long the others are waited for once one has shown which store this is.
const STRAGGLER_TIMEOUT: Duration = Duration::from_secs(1);

/// What the disks say about the node.
#[derive(Default)]
pub(super) struct Found {
    /// The newest record, and its directory.
    pub(super) record: Option<(PathBuf, NodeRecord)>,
    pub(super) cluster: Option<ClusterId>,
    /// A directory that holds a part of a store.
    pub(super) used_dir: Option<PathBuf>,
    /// A node's file that cannot be read.
    pub(super) damaged: Option<anyhow::Error>,
}

impl Found {
    /// Ignores the disks that fail. The start reports them next.
    pub(super) async fn on_disks(config: &Config) -> Self {
        let read = |dir: PathBuf| run_detached(DISK_TIMEOUT, move || Self::in_dir(&dir));
        let mut reads = FuturesUnordered::from_iter(config.all_disks().cloned().map(read));
        let (mut all, mut limit) = (Self::default(), DISK_TIMEOUT);
        while let Ok(Some(one)) = timeout(limit, reads.next()).await {
            let one: Self = one.unwrap_or_default();
            all = Self {
                record: all.record.into_iter().chain(one.record).max_by_key(|it| it.1.revision),
                cluster: all.cluster.or(one.cluster),
                used_dir: all.used_dir.or(one.used_dir),
                damaged: all.damaged.or(one.damaged),
            };
            limit = if all.cluster.is_some() { STRAGGLER_TIMEOUT } else { limit };
        }
        all
    }

    fn in_dir(dir: &Path) -> Self {
        // The parts of a store can be empty mount points.
        let has_files = |name: &&str| {
            let names = fs::current().list_at_most(&dir.join(name), 2).unwrap_or_default();
            names.iter().any(|name| name != platform::disk::LOST_AND_FOUND)
        };
        let (key_file, file) = (dir.join("cluster.json"), dir.join(NODE_NAME));
        if !fs::exists(&key_file) && !STORE_NAMES.iter().any(has_files) {
            return Self::default();
        }

        let (record, damaged) = match read_json(&file) {
            Ok(record) => (record.map(|record| (dir.to_owned(), record)), None),
            Err(error) => (None, Some(error)),
        };
        let cluster = ClusterIdentity::load(&key_file).ok().map(|it| it.id);
        Self { record, cluster, used_dir: Some(dir.to_owned()), damaged }
    }
}

/// Returns the name of a new node. One that follows from the address is unique.
pub(super) fn name_of(config: &Config, address: &HostPort) -> String {
    let host = address.host().replace(':', "-");
    match address.port() {
        _ if config.node.name != Node::default().name => config.node.name.clone(),
        INTERNAL_PORT => host,
        port => format!("{host}-{port}"),
    }
}

/// Returns the address that others reach on this machine under `host`: all, unless it is loopback.
fn listen_ip(config: &Config, host: &str) -> IpAddr {
    config.node.listen.unwrap_or(match host.parse::<IpAddr>() {
        Ok(ip) if ip.is_loopback() => ip,
        Ok(IpAddr::V6(_)) => Ipv6Addr::UNSPECIFIED.into(),
        _ if host == "localhost" => Ipv4Addr::LOCALHOST.into(),
        _ => Ipv4Addr::UNSPECIFIED.into(),
    })
}

/// Returns where the internal port of the node with this address listens.
pub(super) fn internal_address(config: &Config, address: &HostPort) -> SocketAddr {
    match config.internal.address.port() {
        0 => SocketAddr::new(listen_ip(config, address.host()), address.port()),
        _ => config.internal.address,
    }
}

pub(super) fn configure(config: &mut Config, joined: JoinedNode) {
    let NodeRecord { name, address, is_founder, cluster, .. } = joined.record.lock().clone();

    // An address that the operator has chosen stays, because it may be closed on purpose.
    let (ip, port) = (listen_ip(config, address.host()), address.port());
    let [has_s3, has_admin] = config.has_chosen_addresses;
    if !has_s3 {
        config.s3.address = SocketAddr::new(ip, port.saturating_sub(2));
    }
    if !has_admin {
        config.admin.address = SocketAddr::new(ip, port.saturating_sub(1));
    } else if config.is_minio() && config.admin.address.port() == MINIO_ADMIN_PORT {
        config.admin.address.set_ip(ip);
    }
    config.console.address.get_or_insert(SocketAddr::new(ip, port.saturating_add(1)));
    config.internal.address = internal_address(config, &address);
    config.internal.advertise = Some(address.clone());
    config.internal.transport = Transport::Http;

    if !is_founder || joined.new_peers > 1 || config.data_disk_count() > 1 {
        config.om.replication = Replicas::Three;
    }
    if is_founder {
        // These are the replicas of a single server, which have no incarnation.
        let name = name.clone();
        config.meta = vec![MetaNode { name, raft_id: 1, address, incarnation: Uuid::nil() }];
    }
    (config.node.name, config.cluster.id) = (name, Some(cluster));
    config.joined = Some(Arc::new(joined));
}

/// Returns the settings without which a node would answer clients differently from the others.
pub(crate) fn common_settings(config: &Config) -> BTreeMap<String, String> {
    let is_set = |is_set| if is_set { "set" } else { "not set" };
    let settings = [
        ("node.compat", if config.is_minio() { "minio" } else { "none" }),
        ("s3.region", &config.s3.region),
        ("s3.certificate", is_set(config.s3.certificate.is_some())),
        ("vault.address", is_set(config.vault.address.is_some())),
    ];
    settings.map(|(key, value)| (key.to_owned(), value.to_owned())).into()
}
