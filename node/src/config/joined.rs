//! What a node that has founded or joined a cluster keeps on each of its disks, in place of a
//! configuration file.
//!
//! Not here: joining (`join`).

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::Path;
use std::sync::Arc;

use client::http::tls::{ClusterCertificates, Tls};
use parking_lot::Mutex;
use platform::fs;
use serde::{Deserialize, Serialize};
use wire::host::HostPort;
use wire::ids::ClusterId;
use wire::join::Fingerprint;

use crate::certificates::{CertificateAuthority, fingerprint_of};
use crate::cluster_identity::ClusterIdentity;
use crate::files::{NODE_NAME, credentials_file, read_json, write_json};

/// A certificate and its key, both in PEM.
pub(crate) type KeyedCertificate = (String, String);

/// The contents of the node's file.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct NodeRecord {
    /// Rises with each change. The highest one on any disk counts.
    pub(crate) revision: u64,
    pub(crate) cluster: ClusterId,
    pub(crate) name: String,
    pub(crate) address: HostPort,
    /// Whether the store began here. Its first replicas have the raft id 1.
    pub(crate) is_founder: bool,
    /// Every node has the authority's key, so that any of them can admit another.
    pub(crate) authority: KeyedCertificate,
    own: KeyedCertificate,
    /// The fingerprints from before rotations. The token with which the node joined has one of them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    former_fingerprints: Vec<Fingerprint>,
    /// The names of the nodes with voters, and some nodes with datanodes, as they were last seen.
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

    /// Makes a record with a new authority.
    pub(crate) fn of_founder(
        cluster: ClusterId,
        name: String,
        address: HostPort,
    ) -> anyhow::Result<Self> {
        let authority = CertificateAuthority::random(&cluster.to_string())?;
        let authority = (authority.certificate().to_owned(), authority.key());
        Ok(Self { is_founder: true, ..Self::new(cluster, authority, name, address)? })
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

    /// Returns the node's certificate, with a second authority that it accepts.
    pub(crate) fn certificates(&self, other_authority: Option<String>) -> ClusterCertificates {
        let ((certificate, key), authority) = (self.own.clone(), self.authority.0.clone());
        ClusterCertificates { certificate, key, authority, other_authority }
    }
}

/// The contents of `cluster.json` and `credentials.json` for a node whose disks are still empty.
pub(crate) struct NewKeys {
    pub(crate) cluster: serde_json::Value,
    pub(crate) root: Option<serde_json::Value>,
}

/// A node that needs no configuration file to find its cluster.
pub struct JoinedNode {
    pub(crate) record: Mutex<NodeRecord>,
    /// The certificate of the second authority that is accepted during a rotation.
    other_authority: Mutex<Option<String>>,
    /// The keys that the cluster gave to this node because it had missed a rotation.
    pub(crate) renewed: Option<ClusterIdentity>,
    /// The digest of the secret of `--peers`.
    pub(crate) shared_secret: Option<[u8; 32]>,
    /// The number of nodes that this one starts with for the first time, or 0.
    pub(crate) new_peers: usize,
    new_keys: Option<NewKeys>,
}

impl JoinedNode {
    pub(crate) fn new(
        record: NodeRecord,
        new_keys: Option<NewKeys>,
        shared_secret: Option<[u8; 32]>,
    ) -> anyhow::Result<Self> {
        fingerprint_of(&record.authority.0)?;
        Ok(Self {
            other_authority: Mutex::default(),
            renewed: None,
            record: record.into(),
            shared_secret,
            new_keys,
            new_peers: 0,
        })
    }

    /// Returns the addresses and names of the nodes with voters, as they were last seen.
    pub fn voters(&self) -> BTreeMap<HostPort, String> {
        self.record.lock().voters.clone()
    }

    /// Returns the certificate with which the node calls others.
    ///
    /// # Errors
    /// If it is damaged.
    pub fn internal_tls(&self) -> anyhow::Result<Arc<Tls>> {
        Ok(Tls::of_cluster(&self.certificates(), true)?)
    }

    pub(crate) fn certificates(&self) -> ClusterCertificates {
        self.record.lock().certificates(self.other_authority.lock().clone())
    }

    pub(crate) fn fingerprint(&self) -> anyhow::Result<Fingerprint> {
        fingerprint_of(&self.record.lock().authority.0)
    }

    /// Takes the authorities that rotations have left in `cluster.json`, and makes a certificate if
    /// the authority is new. That file counts, because the record is written later.
    pub(crate) fn follow(&self, cluster: &ClusterIdentity) -> anyhow::Result<()> {
        let mut record = self.record.lock();
        let newer = cluster.authority.clone().filter(|new| new.0 != record.authority.0);
        if let Some((certificate, key)) = newer {
            let mut renewed = NodeRecord { authority: (certificate, key.0), ..record.clone() };
            renewed.former_fingerprints.push(fingerprint_of(&record.authority.0)?);
            renewed.move_to(record.address.clone())?;
            *record = renewed;
        }

        let next = cluster.next.as_ref().and_then(|next| Some(next.authority.clone()?.0));
        *self.other_authority.lock() = next.or_else(|| cluster.previous.clone()?.1);
        Ok(())
    }

    /// Changes the record in memory. A worker writes it to the disks.
    pub(crate) fn update(&self, change: impl FnOnce(&mut NodeRecord)) {
        let mut record = self.record.lock();
        let before = record.clone();
        change(&mut record);
        record.revision += u64::from(*record != before);
    }

    /// Returns whether the store may be founded here. No other node is known then.
    pub(crate) fn may_found(&self) -> bool {
        let record = self.record.lock();
        record.is_founder
            && record.voters.values().all(|name| *name == record.name)
            && record.datanodes.iter().all(|address| *address == record.address)
    }

    /// Writes what a new node lacks into its first directory. The cluster key comes last, so that
    /// the directory counts as empty until it has everything.
    pub(crate) fn store(&self, dir: &Path, key_file: &Path) -> anyhow::Result<()> {
        let (record, file) = (self.record.lock().clone(), dir.join(NODE_NAME));
        let keys = self.new_keys.as_ref().filter(|_| !fs::exists(key_file));
        let found = read_json::<serde_json::Value>(key_file)?;
        anyhow::ensure!(
            found.is_none_or(|it| it["id"] == serde_json::json!(record.cluster)),
            "{} belongs to another store, and nothing was changed",
            dir.display()
        );

        // A store that exists gets the record when its start has come far enough.
        if let Some(NewKeys { cluster, root }) = keys {
            write_json(&file, &record)?;
            root.iter().try_for_each(|root| write_json(&credentials_file(dir), root))?;
            write_json(key_file, cluster)?;
        }
        Ok(())
    }
}

impl PartialEq for JoinedNode {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self, other)
    }
}

impl fmt::Debug for JoinedNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JoinedNode")
    }
}
