//! Finds a node's record on its disks, and derives the node's name and ports from it.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, anyhow};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use platform::bulkhead::run_detached;
use platform::fs;
use tokio::time::timeout;
use wire::host::HostPort;
use wire::ids::ClusterId;

use crate::config::{Config, MINIO_ADMIN_PORT, Node, STORE_NAMES};
use crate::files::{NODE_NAME, read_json};
use crate::identity::ClusterIdentity;
use crate::identity::record::NodeRecord;

/// The default port of the internal listener. S3 listens two ports below it, the admin API one
/// below, and the console one above.
pub(super) const INTERNAL_PORT: u16 = 9002;
/// The timeout for reading a disk. A hard disk needs up to ten seconds to spin up.
const DISK_TIMEOUT: Duration = Duration::from_secs(15);
/// How long to wait for each remaining disk once one has identified the store.
const STRAGGLER_TIMEOUT: Duration = Duration::from_secs(1);

/// What the disks say about the node.
#[derive(Default)]
pub(super) struct Found {
    /// The newest record.
    pub(super) record: Option<NodeRecord>,
    /// Whether the records are of several nodes. Disk discovery then rejects the start.
    pub(super) is_mixed: bool,
    /// The newest keys, from the disks or from `cluster.key_file`.
    pub(super) cluster: Option<ClusterIdentity>,
    /// A directory that holds a part of a store.
    pub(super) used_dir: Option<PathBuf>,
    /// The cluster of a disk that its node has released. Such a disk counts as empty otherwise.
    pub(super) released: Option<ClusterId>,
    /// A record that cannot be read.
    pub(super) damaged: Option<anyhow::Error>,
    /// Why a directory could not be examined. It may hold a store.
    pub(super) unreadable: Option<anyhow::Error>,
}

impl Found {
    /// Examines all disks concurrently.
    pub(super) async fn on_disks(config: &Config) -> Self {
        let read = async |dir: &PathBuf| {
            let (path, key_file) = (dir.clone(), config.cluster.key_file.clone());
            let found = run_detached(DISK_TIMEOUT, move || Self::in_dir(&path, key_file)).await;
            let found = found.with_context(|| format!("read {}", dir.display()));
            found.unwrap_or_else(|error| Self { unreadable: Some(error), ..Self::default() })
        };
        let mut reads = FuturesUnordered::from_iter(config.all_disks().map(read));
        let (mut all, mut limit) = (Self::default(), DISK_TIMEOUT);
        while let Ok(Some(one)) = timeout(limit, reads.next()).await {
            let names = all.record.as_ref().zip(one.record.as_ref());
            all = Self {
                is_mixed: all.is_mixed || names.is_some_and(|(a, b)| a.name != b.name),
                record: all.record.into_iter().chain(one.record).max_by_key(|it| it.revision),
                cluster: all.cluster.into_iter().chain(one.cluster).max_by_key(|it| it.state()),
                used_dir: all.used_dir.or(one.used_dir),
                released: all.released.or(one.released),
                damaged: all.damaged.or(one.damaged),
                unreadable: all.unreadable.or(one.unreadable),
            };
            let is_known = all.used_dir.is_some() && all.cluster.is_some();
            limit = if is_known { STRAGGLER_TIMEOUT } else { limit };
        }

        if !reads.is_empty() {
            all.unreadable.get_or_insert_with(|| anyhow!("a disk does not respond"));
        }
        all
    }

    fn in_dir(dir: &Path, key_file: Option<PathBuf>) -> Self {
        let names_in = |dir: &Path| match fs::current().list_at_most(dir, 2) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
            names => names,
        };

        // The parts of a store can be empty mount points.
        let (mut has_data, mut unreadable) = (false, None);
        for part in STORE_NAMES.map(|name| dir.join(name)) {
            match names_in(&part).with_context(|| format!("read {}", part.display())) {
                Ok(names) => {
                    has_data |= names.iter().any(|it| it != platform::disk::LOST_AND_FOUND)
                }
                Err(error) => unreadable = Some(error),
            }
        }

        // An interrupted first start may have written only the record or only the key.
        let (record_file, own_key_file) = (dir.join(NODE_NAME), dir.join("cluster.json"));
        let has_keys = match &key_file {
            Some(key_file) => fs::exists(key_file) && fs::exists(&record_file),
            None => fs::exists(&own_key_file),
        };
        let cluster = ClusterIdentity::load(&key_file.unwrap_or(own_key_file)).ok();
        let released = crate::files::released_by(dir).filter(|_| !has_keys);
        if !has_keys && (!has_data || released.is_some()) {
            return Self { cluster, released, unreadable, ..Self::default() };
        }

        let (record, damaged) = match read_json(&record_file) {
            Ok(record) => (record, None),
            Err(error) => (None, Some(error)),
        };
        let used_dir = Some(dir.to_owned());
        Self { record, is_mixed: false, cluster, used_dir, released, damaged, unreadable }
    }
}

/// Returns the name of a new node: `node.name` if set, or else one derived from its unique address.
pub(super) fn name_of(config: &Config, address: &HostPort) -> String {
    let host = address.host().replace(':', "-");
    match address.port() {
        _ if config.node.name != Node::default().name => config.node.name.clone(),
        INTERNAL_PORT => host,
        port => format!("{host}-{port}"),
    }
}

/// Returns the IP to listen on for the advertised `host`: `node.listen` if set, loopback for a
/// loopback host, and otherwise all interfaces.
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

/// Sets the node's name, its address, and the ports that follow from that address.
pub(super) fn configure(config: &mut Config, record: &NodeRecord) {
    let NodeRecord { name, address, .. } = record.clone();

    // Keep explicitly configured addresses, which may restrict access on purpose.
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
    (config.node.name, config.advertise) = (name, Some(address));
}

/// Returns the settings that must be equal on all nodes, so that clients see consistent behavior.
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
