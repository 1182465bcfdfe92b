//! A node's identity, and the node record (`cluster-node.json`) that stores it on each disk.
//!
//! The record normally includes the private key of the cluster's CA, so that any node can admit a
//! new one. An operator who wants no secrets on the data disks sets `cluster.key_file`. The CA key
//! is then stored only in that file. The record holds no private key at all, so the node issues
//! itself a new certificate at each start.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{bail, ensure};
use parking_lot::Mutex;
use platform::{fs, watch};
use rpc::http::tls::{ClusterCertificates, Tls};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::Instant;
use wire::cluster::join::Fingerprint;
use wire::cluster::node::{ProcessIdentity, legacy_id};
use wire::host::HostPort;
use wire::ids::{ClusterId, NodeId};
use wire::om::Secret;

use super::addresses::AddressBook;
use super::authority::{CertificateAuthority, fingerprint_of};
use super::cluster_keys::ClusterIdentity;
use crate::config::{Config, Group};
use crate::error::Evicted;
use crate::files::{NODE_NAME, check_private, read_json, write_json};

/// How long a second process with this node's identity is reported after its last call.
const DUPLICATE_TTL: Duration = Duration::from_secs(600);

/// A certificate and its key, both in PEM.
pub(crate) type KeyedCertificate = (String, String);

/// The contents of `cluster-node.json`.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct NodeRecord {
    /// Increases with each change. The copy with the highest revision wins.
    pub(crate) revision: u64,
    pub(crate) cluster: ClusterId,
    /// Nil in a legacy record, until [`Self::upgrade`].
    #[serde(default)]
    pub(crate) id: NodeId,
    /// It is 0 in a legacy record.
    #[serde(default)]
    joined_ms: u64,
    pub(crate) name: String,
    pub(crate) address: HostPort,
    /// Whether the store was created on this node. Its first replicas have raft id 1.
    pub(crate) is_founder: bool,
    /// Every node has the CA key, so that any of them can admit another.
    pub(crate) authority: KeyedCertificate,
    own: KeyedCertificate,
    /// The fingerprints from before rotations. The token with which the node joined has one of
    /// them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    former_fingerprints: Vec<Fingerprint>,
    /// The last known addresses and names of the nodes with voters.
    pub(crate) voters: BTreeMap<HostPort, String>,
    pub(crate) datanodes: BTreeSet<HostPort>,
}

impl NodeRecord {
    pub(crate) fn new(
        cluster: ClusterId,
        authority: KeyedCertificate,
        name: String,
        address: HostPort,
    ) -> anyhow::Result<Self> {
        let mut record = Self {
            revision: 0,
            cluster,
            id: NodeId::random(),
            joined_ms: wire::clock::now_ms(),
            name,
            address: address.clone(),
            is_founder: false,
            authority,
            own: KeyedCertificate::default(),
            former_fingerprints: Vec::new(),
            voters: BTreeMap::new(),
            datanodes: BTreeSet::new(),
        };
        record.move_to(address)?;
        Ok(record)
    }

    /// Creates the record of a cluster's first node, with a new CA.
    pub(crate) fn of_founder(
        cluster: ClusterId,
        name: String,
        address: HostPort,
    ) -> anyhow::Result<Self> {
        let authority = CertificateAuthority::random(&cluster.to_string())?;
        let authority = (authority.certificate().to_owned(), authority.key());
        Ok(Self { is_founder: true, ..Self::new(cluster, authority, name, address)? })
    }

    /// Gives a legacy record an id, and replaces its certificate, which expires after ten years.
    ///
    /// The CA certificate is kept, so the cluster's fingerprint does not change. It expires too,
    /// but nodes use it as a trust anchor, whose validity is not checked (RFC 5280, section 6.1.1).
    pub(crate) fn upgrade(&mut self) -> anyhow::Result<()> {
        if !self.id.0.is_nil() {
            return Ok(());
        }
        // The id is derived, so that an interrupted start cannot leave different ids on the disks.
        self.id = legacy_id(self.cluster, &self.name, &self.address);
        self.move_to(self.address.clone())
    }

    /// Sets the address, and makes a certificate for it. The name stays.
    pub(crate) fn move_to(&mut self, address: HostPort) -> anyhow::Result<()> {
        let (certificate, key) = self.authority.clone();
        let authority = CertificateAuthority::load(certificate, &key, &self.cluster.to_string())?;
        self.own = authority.sign(&self.name, vec![address.host().to_owned()])?;
        self.datanodes.remove(&self.address);
        (self.address, self.revision) = (address, self.revision + 1);
        Ok(())
    }

    /// Returns whether this is the cluster's fingerprint, or was before a rotation.
    pub(crate) fn knows(&self, fingerprint: Fingerprint) -> bool {
        fingerprint_of(&self.authority.0).is_ok_and(|own| own == fingerprint)
            || self.former_fingerprints.contains(&fingerprint)
    }

    /// Adopts the CA in `cluster.json`, and signs a new certificate if the record had another CA or
    /// lacked its key. That file takes precedence, because a rotation writes it first.
    pub(crate) fn follow(&mut self, cluster: &ClusterIdentity) -> anyhow::Result<()> {
        let authority = cluster.authority.clone().map(|(certificate, key)| (certificate, key.0));
        let Some(authority) = authority.filter(|it| *it != self.authority) else { return Ok(()) };

        let mut renewed = Self { authority, ..self.clone() };
        if renewed.authority.0 != self.authority.0 {
            renewed.former_fingerprints.push(fingerprint_of(&self.authority.0)?);
        }
        renewed.move_to(self.address.clone())?;
        *self = renewed;
        Ok(())
    }

    /// Returns whether it has its private keys, which the disks lack with `cluster.key_file`.
    pub(crate) fn has_keys(&self) -> bool {
        !self.authority.1.is_empty()
    }

    /// Returns the record to store on the disks, without private keys if `cluster.key_file` is set.
    pub(crate) fn for_disks(mut self, config: &Config) -> Self {
        if config.cluster.key_file.is_some() {
            (self.authority.1, self.own.1) = Default::default();
        }
        self
    }

    /// Returns the node's certificate, with a second CA that it accepts.
    pub(crate) fn certificates(&self, other_authority: Option<String>) -> ClusterCertificates {
        let ((certificate, key), authority) = (self.own.clone(), self.authority.0.clone());
        ClusterCertificates { certificate, key, authority, other_authority }
    }
}

/// The contents of `cluster.json` and `credentials.json` for a node whose disks are still empty.
pub(crate) struct NewKeys {
    pub(crate) cluster: ClusterIdentity,
    pub(crate) root: Option<serde_json::Value>,
}

/// A node's identity in its cluster, as returned by [`crate::join::prepare`]. The default is that
/// of a single server: the founder of a cluster of one, without an address.
#[derive(Default)]
pub struct NodeIdentity {
    /// `None` until the node has an address.
    record: Mutex<Option<NodeRecord>>,
    /// Wakes the worker that writes the record.
    pub(crate) changed: Notify,
    /// The certificate of the second CA that is accepted during a rotation.
    other_authority: Mutex<Option<String>>,
    /// The keys that the cluster gave to this node because it had missed a rotation.
    pub(crate) renewed: Option<ClusterIdentity>,
    /// The digest of the secret of `--peers`.
    pub(crate) shared_secret: Option<[u8; 32]>,
    /// The number of `--peers` if this is the node's first start, or else 0.
    pub(crate) new_peers: usize,
    new_keys: Option<NewKeys>,
    /// Distinguishes this process from others with the same record.
    run: u64,
    pub(crate) addresses: Mutex<AddressBook>,
    /// The address that a second process with this identity has claimed, and when it called.
    duplicate: Mutex<Option<(HostPort, Instant)>>,
    eviction: Eviction,
}

/// Carries the reason why the node must stop.
struct Eviction(watch::Sender<Option<Evicted>>);

impl Default for Eviction {
    fn default() -> Self {
        Self(watch::Sender::new(None))
    }
}

impl NodeIdentity {
    pub(crate) fn new(record: NodeRecord, new_keys: Option<NewKeys>) -> anyhow::Result<Self> {
        fingerprint_of(&record.authority.0)?;
        Ok(Self {
            record: Some(record).into(),
            new_keys,
            run: wire::random::u64(),
            ..Self::default()
        })
    }

    pub(crate) fn record(&self) -> Option<NodeRecord> {
        self.read(NodeRecord::clone)
    }

    fn read<T>(&self, field: impl FnOnce(&NodeRecord) -> T) -> Option<T> {
        self.record.lock().as_ref().map(field)
    }

    /// Changes the record in memory, if there is one. A worker writes it to the disks.
    pub(crate) fn update(&self, change: impl FnOnce(&mut NodeRecord)) {
        if let Some(record) = &mut *self.record.lock() {
            let before = record.clone();
            change(record);
            if *record != before {
                record.revision += 1;
                self.changed.notify_one();
            }
        }
    }

    /// Returns the node's id, if it has an address.
    pub(crate) fn id(&self) -> Option<NodeId> {
        self.read(|record| record.id)
    }

    /// Describes this process to SCM and to other nodes, if it has an address.
    pub(crate) fn process(&self, config: &Config) -> Option<ProcessIdentity> {
        self.read(|record| ProcessIdentity {
            id: record.id,
            joined_ms: record.joined_ms,
            run: self.run,
            name: record.name.clone(),
            address: record.address.clone(),
            roles: config.node.roles.clone(),
        })
    }

    /// Records a call from another process with this node's identity. Returns whether it was not
    /// already known.
    pub(crate) fn record_duplicate(&self, address: HostPort) -> bool {
        let is_new = self.duplicate_at().as_ref() != Some(&address);
        *self.duplicate.lock() = Some((address, Instant::now()));
        is_new
    }

    pub(crate) fn duplicate_at(&self) -> Option<HostPort> {
        let recent = self.duplicate.lock().clone().filter(|(_, at)| at.elapsed() < DUPLICATE_TTL);
        recent.map(|(address, _)| address)
    }

    /// Asks the node to stop.
    pub(crate) fn evict(&self, why: String) {
        self.eviction.0.send_replace(Some(Evicted(why)));
    }

    /// Resolves when the node must stop.
    pub(crate) async fn evicted(&self) -> Evicted {
        let mut eviction = self.eviction.0.subscribe();
        let why = eviction.wait_for(Option::is_some).await.ok().and_then(|why| why.clone());
        why.expect("`self` holds the sender")
    }

    /// Records that another node has responded at an address.
    pub(crate) fn confirm_address(&self, node: &str, address: &HostPort, has_voter: bool) {
        self.addresses.lock().confirm(node, address);
        self.update(|record| {
            if has_voter || record.voters.values().any(|name| name == node) {
                record.voters.retain(|_, name| name != node);
                record.voters.insert(address.clone(), node.to_owned());
            }
        });
    }

    /// Returns where another node was last seen.
    pub(crate) fn address_of(&self, node: &str) -> Option<HostPort> {
        let confirmed = self.addresses.lock().confirmed(node).cloned();
        confirmed.or_else(|| {
            self.read(|record| {
                let mut remembered = record.voters.iter().filter(|(_, name)| *name == node);
                remembered.next().filter(|_| remembered.next().is_none()).map(|it| it.0.clone())
            })?
        })
    }

    /// Returns whether the store was created on this node.
    pub(crate) fn is_founder(&self) -> bool {
        self.read(|record| record.is_founder).unwrap_or(true)
    }

    /// Returns whether this node is the founder and knows of no other node. In that case no data
    /// has a copy elsewhere, and startup cannot rely on peers.
    pub(crate) fn is_alone(&self) -> bool {
        let knows_no_other = |record: &NodeRecord| {
            record.is_founder && record.datanodes.iter().all(|address| *address == record.address)
        };
        self.read(knows_no_other).unwrap_or(true) && !self.has_other_voters()
    }

    /// Returns whether another node had a voter when they were last seen.
    pub(crate) fn has_other_voters(&self) -> bool {
        self.read(|it| it.voters.values().any(|name| *name != it.name)).unwrap_or(false)
    }

    /// Returns the addresses and names of the nodes with voters, as they were last seen.
    pub fn voters(&self) -> BTreeMap<HostPort, String> {
        self.read(|record| record.voters.clone()).unwrap_or_default()
    }

    /// Returns the addresses of all nodes that this one remembers or has a lead to, which may
    /// include its own.
    pub(crate) fn known_addresses(&self) -> BTreeSet<HostPort> {
        let all = |it: &NodeRecord| it.voters.keys().chain(&it.datanodes).cloned().collect();
        let mut addresses: BTreeSet<_> = self.read(all).unwrap_or_default();
        addresses.extend(self.addresses.lock().leads().cloned());
        addresses
    }

    /// Returns the TLS configuration for calls to other nodes, or `None` for a single server.
    ///
    /// # Errors
    /// If the node's certificate or key is corrupt.
    pub fn internal_tls(&self) -> anyhow::Result<Option<Arc<Tls>>> {
        Ok(self.certificates().map(|own| Tls::of_cluster(&own, true)).transpose()?)
    }

    pub(crate) fn certificates(&self) -> Option<ClusterCertificates> {
        let other = self.other_authority.lock().clone();
        self.read(|record| record.certificates(other))
    }

    /// Returns the certificate of the cluster's CA in PEM.
    pub(crate) fn authority(&self) -> Option<String> {
        self.read(|record| record.authority.0.clone())
    }

    pub(crate) fn fingerprint(&self) -> Option<Fingerprint> {
        fingerprint_of(&self.authority()?).ok()
    }

    /// Adopts the CAs that rotations have left in `cluster.json`.
    pub(crate) fn follow(&self, cluster: &ClusterIdentity) -> anyhow::Result<()> {
        self.record.lock().iter_mut().try_for_each(|record| record.follow(cluster))?;
        let next = cluster.next.as_ref().and_then(|next| Some(next.authority.clone()?.0));
        *self.other_authority.lock() = next.or_else(|| cluster.previous.clone()?.1);
        Ok(())
    }

    /// Fails if a node with empty disks would found a second store with the keys of its cluster.
    pub(crate) fn check_may_found(&self, config: &Config) -> anyhow::Result<()> {
        let file = config.cluster.key_file.as_ref().filter(|_| self.record().is_none());
        let keys = file.and_then(|file| ClusterIdentity::load(file).ok());
        keys.map_or(Ok(()), |keys| reject_keys_of_cluster(&keys, config))
    }

    /// Returns the cluster's keys for a start. It stores those of a node that has just founded or
    /// joined a cluster, and generates them for a new single server.
    pub(crate) fn establish_keys(&self, config: &Config) -> anyhow::Result<ClusterIdentity> {
        let file = config.cluster_file();
        let Some(record) = self.record() else { return keys_of_single_server(config) };
        self.store_new_keys(config, &record)?;

        let stored = ClusterIdentity::load(&file)?;
        check_private(&file)?;
        let renewed = self.renewed.as_ref().and_then(|newer| stored.renewed_by(newer));
        let cluster = with_authority(renewed.unwrap_or_else(|| stored.clone()), &record, config);
        if cluster != stored {
            write_json(&file, &cluster)?;
        }
        self.follow(&cluster)?;
        Ok(cluster)
    }

    /// Writes the files of a new node. Its first directory counts as empty until both the record
    /// and the key exist, so one of these is written last.
    fn store_new_keys(&self, config: &Config, record: &NodeRecord) -> anyhow::Result<()> {
        let (key_file, record_file) = (config.cluster_file(), config.data_dir.join(NODE_NAME));
        let found: Option<ClusterIdentity> = read_json(&key_file)?;
        ensure!(
            found.as_ref().is_none_or(|it| it.id == record.cluster),
            "{} belongs to another store, and nothing was changed",
            key_file.display()
        );

        // An existing store gets its record later in startup, from `RecordWriter`.
        let is_stored = found.is_some() && fs::exists(&record_file);
        let Some(new) = self.new_keys.as_ref().filter(|_| !is_stored) else { return Ok(()) };
        let store_key = |keys| write_json(&key_file, &with_authority(keys, record, config));
        let store_record = || write_json(&record_file, &record.clone().for_disks(config));

        new.root.iter().try_for_each(|root| write_json(&config.credentials_file(), root))?;
        match found {
            // The key file has outlived the node's disks.
            Some(old) => {
                store_key(old.renewed_by(&new.cluster).unwrap_or(old)).and_then(|()| store_record())
            }
            None => store_record().and_then(|()| store_key(new.cluster.clone())),
        }
    }
}

/// Fails if these keys, which were found beside empty disks, belong to a cluster.
pub(crate) fn reject_keys_of_cluster(
    keys: &ClusterIdentity,
    config: &Config,
) -> anyhow::Result<()> {
    ensure!(
        keys.authority.is_none(),
        "{} has the keys of a cluster, but this node's disks are empty. Rejoin it with `ferrozone \
         cluster token` from another node. To create a new store, move that file away",
        config.cluster_file().display()
    );
    Ok(())
}

/// Adds the CA to the contents of `cluster.key_file`, because the disks must not hold its key.
fn with_authority(
    mut cluster: ClusterIdentity,
    record: &NodeRecord,
    config: &Config,
) -> ClusterIdentity {
    if config.cluster.key_file.is_some() {
        let (certificate, key) = record.authority.clone();
        cluster.authority.get_or_insert((certificate, Secret(key)));
    }
    cluster
}

/// Reads the keys of a node without a record, or generates them.
fn keys_of_single_server(config: &Config) -> anyhow::Result<ClusterIdentity> {
    let (file, dir) = (config.cluster_file(), config.data_dir.display());
    ensure!(
        !fs::exists(&config.data_dir.join(NODE_NAME)),
        "{dir} belongs to a node of a cluster, but its {NODE_NAME} cannot be used. If its first \
         start was interrupted, repeat that command. If the file is corrupt, keep the directory, \
         which may have the only copy of some data, and join again with an empty one"
    );

    let data_cluster = cluster_of_data(config);
    let cluster = match read_json::<ClusterIdentity>(&file)? {
        Some(ClusterIdentity { id, .. }) if data_cluster.is_some_and(|other| other != id) => bail!(
            "{0} belongs to cluster {id}, but the data in {dir} does not: one of them was copied \
             from elsewhere. If the data is correct, move {0} away and start again, which creates \
             a new file for this data",
            file.display()
        ),
        Some(cluster) => cluster,
        None if config.cluster.key_file.is_some() => bail!("{} does not exist", file.display()),
        None => {
            let mut generated = ClusterIdentity::random();
            if let Some(id) = data_cluster {
                // Root's secret is written again at each start. Encrypted objects need the old key.
                generated.id = id;
                tracing::warn!(
                    file = %file.display(),
                    cluster = %id,
                    "the cluster file was missing and has been recreated: objects that the server \
                     encrypted cannot be read until the former file is restored"
                );
            }
            write_json(&file, &generated)?;
            generated
        }
    };
    check_private(&file)?;
    Ok(cluster)
}

/// Returns the cluster whose data this node holds, according to its own directories.
pub(crate) fn cluster_of_data(config: &Config) -> Option<ClusterId> {
    // Skip an empty directory, because it may be a mount point in which nothing must be created.
    let dirs = [Group::OM, Group::Scm]
        .map(|group| config.replica_dir(group))
        .into_iter()
        .filter(|dir| fs::is_file(&dir.join(consensus::IDENTITY)));
    dirs.filter_map(|dir| consensus::cluster_of(&*consensus::directory(&dir).ok()?))
        .map(ClusterId)
        .next()
}

#[cfg(test)]
mod tests {
    use std::fs::{Permissions, read_to_string, set_permissions, write};
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn rejection(config: &Config) -> String {
        format!("{:#}", NodeIdentity::default().establish_keys(config).map(drop).unwrap_err())
    }

    #[test]
    fn a_missing_readable_or_corrupt_key_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let mut config = Config { data_dir: dir.path().to_owned(), ..Config::default() };
        let id = || NodeIdentity::default().establish_keys(&config).unwrap().id;
        assert_eq!(id(), id());

        set_permissions(config.cluster_file(), Permissions::from_mode(0o644)).unwrap();
        assert!(rejection(&config).contains("chmod 600"));
        write(config.cluster_file(), "{").unwrap();
        assert!(rejection(&config).contains("cluster.json is damaged"));
        config.cluster.key_file = Some(dir.path().join("elsewhere.json"));
        assert!(rejection(&config).contains("elsewhere.json does not exist"));
    }

    #[test]
    fn with_a_key_file_the_record_has_no_private_key() {
        let dir = tempfile::tempdir().unwrap();
        let mut config = Config { data_dir: dir.path().to_owned(), ..Config::default() };
        config.cluster.key_file = Some(dir.path().join("elsewhere.json"));
        let cluster = ClusterIdentity::random();
        let record = NodeRecord::of_founder(cluster.id, "a".into(), "a:1".parse().unwrap());
        let node =
            NodeIdentity::new(record.unwrap(), Some(NewKeys { cluster, root: None })).unwrap();
        node.establish_keys(&config).unwrap();

        let text = read_to_string(dir.path().join(NODE_NAME)).unwrap();
        assert!(!text.contains("PRIVATE KEY"), "{text}");
        let mut stored: NodeRecord = serde_json::from_str(&text).unwrap();
        stored.follow(&ClusterIdentity::load(&config.cluster_file()).unwrap()).unwrap();
        let restarted = NodeIdentity::new(stored, None).unwrap();
        assert_eq!(restarted.fingerprint(), node.fingerprint());
        assert!(restarted.internal_tls().unwrap().is_some());
    }
}
