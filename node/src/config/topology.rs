//! A node's place in its cluster: its roles, the meta nodes, and whether these settings are
//! consistent.
//!
//! A mistake here can cost a cluster its data, because two replicas under one raft id vote twice.
//! So every contradiction is refused at start, with advice.
//!
//! Invariants:
//! * The first voters of both groups have the same `[[meta]]` entries, which name these voters.
//!   Later changes are kept in Raft. Any other node uses the entries only to find the groups at its
//!   first start.
//! * A node that joins later is in no entry of its own file, and its raft ids are in none either.
//!
//! Not here: reading the file (see `config`).

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context, bail};
use clap::ValueEnum;
use platform::fs;
use serde::{Deserialize, Serialize};
use uuid::Uuid;
use wire::group::Member;
use wire::host::HostPort;
use wire::ids::OmGroupId;

use super::sections::{Config, Replicas};
use crate::files::check_private;

/// A part of the service that a process can run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    /// The Ozone Manager.
    Om,
    /// The Storage Container Manager.
    Scm,
    /// Stores blocks.
    Datanode,
    /// Serves S3.
    Gateway,
    /// Serves the admin API.
    Admin,
}

impl Role {
    /// All roles, which is the default.
    pub const ALL: [Self; 5] = [Self::Om, Self::Scm, Self::Datanode, Self::Gateway, Self::Admin];

    /// Returns the name that the configuration uses.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Om => "om",
            Self::Scm => "scm",
            Self::Datanode => "datanode",
            Self::Gateway => "gateway",
            Self::Admin => "admin",
        }
    }
}

/// A node that had OM and SCM when the file was made. In a first voter's file: one of the first
/// voters of both groups.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MetaNode {
    /// The node's name.
    pub name: String,
    /// The id of its replicas in both groups.
    pub raft_id: u64,
    /// The address of its internal port.
    pub address: HostPort,
    /// Tells this replica from an earlier one with the same id.
    pub incarnation: Uuid,
}

impl MetaNode {
    /// Returns this node as a member of either group.
    pub fn member(&self) -> Member {
        Member {
            raft_id: self.raft_id,
            incarnation: self.incarnation,
            node: self.name.clone(),
            address: self.address.clone(),
        }
    }
}

/// A Raft group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Group {
    /// One of the Ozone Manager's.
    Om(OmGroupId),
    /// The Storage Container Manager's.
    Scm,
}

impl Group {
    /// OM's group 0.
    pub const OM: Self = Self::Om(OmGroupId::FIRST);

    /// The groups that every store has.
    pub const ALL: [Self; 2] = [Self::OM, Self::Scm];

    /// Returns every group that a store can have.
    pub fn possible() -> impl Iterator<Item = Self> {
        Self::ALL.into_iter().chain((1..OmGroupId::COUNT_MAX).map(|id| Self::Om(OmGroupId(id))))
    }

    /// Returns the group with this [`Self::name`].
    pub fn named(name: &str) -> Option<Self> {
        Self::possible().find(|group| group.name() == name)
    }

    /// Returns its id if it is an OM group that an operator has added.
    pub const fn added(self) -> Option<OmGroupId> {
        match self {
            Self::Om(id) if !id.is_first() => Some(id),
            _ => None,
        }
    }

    /// Returns the groups that share its eras, OM first. They are stamped and recovered together.
    pub fn of_same_era(self) -> Vec<Self> {
        self.added().map_or(Self::ALL.to_vec(), |_| vec![self])
    }

    /// Returns `scm`, `om`, `om1` and so on.
    pub fn name(self) -> &'static str {
        match self {
            Self::Om(id) => id.name(),
            Self::Scm => "scm",
        }
    }
}

/// This node's membership of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupMembership {
    /// This node's replica.
    pub member: Member,
    /// The first voters, with which a fresh directory starts. Empty for a replica that joins later.
    pub voters: Vec<Member>,
    /// Whether a fresh replica waits to be added to a running group.
    pub is_joining: bool,
}

impl Config {
    /// Returns whether the configuration names meta nodes, or the node has joined some. Otherwise
    /// the process is a single server.
    pub fn is_cluster(&self) -> bool {
        !self.meta.is_empty() || self.joined.is_some()
    }

    /// Returns whether this node ran without a cluster before it became its first node. Only its
    /// entry has no incarnation.
    pub fn was_made_from_server(&self) -> bool {
        self.meta.iter().any(|entry| entry.name == self.node.name && entry.incarnation.is_nil())
    }

    /// Returns the node's name, or that of its machine if nobody has named it.
    pub(crate) fn name_for_people(&self) -> String {
        let is_named = self.is_cluster() || self.node.name != super::sections::Node::default().name;
        let host = platform::machine::host_name();
        host.filter(|_| !is_named).unwrap_or_else(|| self.node.name.clone())
    }

    /// Returns whether no other node has a copy of anything.
    pub(crate) fn is_alone(&self) -> bool {
        !self.is_cluster() || self.joined.as_ref().is_some_and(|node| node.may_found())
    }

    /// Returns a file outside the disks that exists once the node at an address has had peers.
    pub(crate) fn peers_marker(&self, address: &HostPort) -> Option<std::path::PathBuf> {
        let dir = self.cluster.marker_dir.as_ref().or(self.state_dir.as_ref())?;
        Some(dir.join(format!("{address}.has-peers")))
    }

    /// Returns the groups that the roles of this process name. Added OM groups need no role.
    pub fn groups(&self) -> impl Iterator<Item = Group> {
        let all = [(Group::Scm, Role::Scm), (Group::OM, Role::Om)];
        all.into_iter().filter(|(_, role)| self.has_role(*role)).map(|(group, _)| group)
    }

    /// Returns the groups of which this process may have replicas.
    pub(crate) fn possible_groups(&self) -> impl Iterator<Item = Group> {
        self.groups()
            .chain(Group::possible().filter(|it| it.added().is_some() && self.is_cluster()))
    }

    /// Returns whether this process has the role.
    pub fn has_role(&self, role: Role) -> bool {
        self.node.roles.contains(&role)
    }

    /// Returns the address where other nodes reach this one. `None` outside a cluster: then it is
    /// the bound address.
    pub fn advertised(&self) -> anyhow::Result<Option<HostPort>> {
        if let Some(address) = &self.internal.advertise {
            return Ok(Some(address.clone()));
        }
        if !self.is_cluster() {
            return Ok(None);
        }
        if let Some(entry) = self.meta.iter().find(|entry| entry.name == self.node.name) {
            return Ok(Some(entry.address.clone()));
        }

        let address = self.internal.address;
        if address.ip().is_unspecified() || address.port() == 0 {
            bail!("set internal.advertise: other nodes cannot connect to {address}");
        }
        Ok(Some(address.into()))
    }

    /// Returns this node's membership of a group. `None` if it has no replica of it or is a single
    /// server.
    pub fn membership(&self, group: Group) -> anyhow::Result<Option<GroupMembership>> {
        let (name, role, raft_id, join, incarnation) = match group {
            Group::OM => ("om", Role::Om, self.om.raft_id, self.om.join, self.om.incarnation),
            Group::Om(_) => return Ok(None),
            Group::Scm => ("scm", Role::Scm, self.scm.raft_id, self.scm.join, self.scm.incarnation),
        };
        let node = &self.node.name;

        // A node that has joined by a token draws its raft ids when it needs them.
        if self.meta.is_empty() {
            if join {
                bail!("{name}.join is set, but no [[meta]] entry says whom to join");
            }
            return Ok(None);
        }

        let own = self.meta.iter().find(|entry| entry.name == *node);
        if !self.has_role(role) {
            if own.is_some() {
                bail!("{node} is one of the [[meta]] nodes, but node.roles leaves out {name}");
            }
            return Ok(None);
        }

        if join {
            let address = self.advertised()?.context("a node of a cluster has an address")?;
            return self.joining_membership(name, raft_id, incarnation, address).map(Some);
        }

        // A node that does not join is one of the first voters, and must match its entry.
        let Some(own) = own else {
            let known: Vec<&str> = self.meta.iter().map(|entry| entry.name.as_str()).collect();
            bail!(
                "node.roles has {name}, but {node} is not among the [[meta]] nodes ({}); correct \
                 node.name, or set {name}.join for a node that is to be added to a running \
                 cluster",
                known.join(", ")
            );
        };
        if raft_id.is_some_and(|raft_id| raft_id != own.raft_id) {
            bail!("{name}.raft_id is not {}, which the [[meta]] entry of {node} says", own.raft_id);
        }
        if let Some(address) =
            self.internal.advertise.as_ref().filter(|address| **address != own.address)
        {
            bail!(
                "internal.advertise is {address}, but the [[meta]] entry of {node} says {}",
                own.address
            );
        }

        let voters = self.meta.iter().map(MetaNode::member).collect();
        Ok(Some(GroupMembership { member: own.member(), voters, is_joining: false }))
    }

    fn joining_membership(
        &self,
        name: &str,
        raft_id: Option<u64>,
        incarnation: Option<Uuid>,
        address: HostPort,
    ) -> anyhow::Result<GroupMembership> {
        let (Some(raft_id), Some(incarnation)) = (raft_id, incarnation) else {
            bail!("{name}.join needs {name}.raft_id and {name}.incarnation that were never used");
        };
        if raft_id == 0 {
            bail!("{name}.raft_id must be at least 1");
        }

        let duplicate = self
            .meta
            .iter()
            .find(|entry| entry.raft_id == raft_id || entry.incarnation == incarnation);
        if let Some(entry) = duplicate {
            bail!(
                "{name}.raft_id {raft_id} or its incarnation is that of {} in [[meta]]; a node \
                 that joins needs new ones",
                entry.name
            );
        }

        let member = Member { raft_id, incarnation, node: self.node.name.clone(), address };
        Ok(GroupMembership { member, voters: Vec::new(), is_joining: true })
    }

    /// Refuses roles with which the node cannot run. Only the disks and the command line show
    /// whether it joins a cluster, so this is not checked with the other settings.
    pub(crate) fn check_roles(&self) -> anyhow::Result<()> {
        let groups = self.groups().count();
        if groups < 2 && self.joined.as_ref().map_or(self.meta.is_empty(), |it| it.may_found()) {
            bail!("node.roles leaves out om or scm, which only a node that joins a cluster may do");
        }
        if self.joined.is_some() && groups > 0 && !(groups == 2 && self.has_role(Role::Datanode)) {
            bail!(
                "node.roles: a node with om or scm needs om, scm and datanode. To keep the \
                 metadata on a disk of its own, set metadata_dirs"
            );
        }
        Ok(())
    }

    /// Refuses cluster settings that contradict one another.
    pub fn check_cluster(&self) -> anyhow::Result<()> {
        let roles = &self.node.roles;
        if roles.iter().collect::<BTreeSet<_>>().len() != roles.len() || roles.is_empty() {
            bail!("node.roles must name each role once, and at least one");
        }
        if self.node.name.is_empty() {
            bail!("node.name must not be empty");
        }

        if !self.is_cluster()
            && matches!(self.om.replication, Replicas::Three)
            && self.disks.len() < 2
        {
            bail!(
                "om.replication is three, but a single server has one datanode and could \
                     store nothing; remove the setting, name three disks, or make a cluster with \
                     --advertise"
            );
        }

        self.check_meta_nodes()?;
        for group in [Group::OM, Group::Scm] {
            self.membership(group)?;
        }
        if self.is_cluster() {
            if self.internal.address.port() == 0 {
                bail!("internal.address needs a port that other nodes know, not 0");
            }
            self.advertised()?;
        }

        for (section, certificate, key) in [
            ("s3", &self.s3.certificate, &self.s3.key),
            ("admin", &self.admin.certificate, &self.admin.key),
            ("console", &self.console.certificate, &self.console.key),
            ("internal", &self.internal.certificate, &self.internal.key),
        ] {
            if certificate.is_some() != key.is_some() {
                bail!("set both {section}.certificate and {section}.key, or neither");
            }
        }
        if self.internal.tls && (self.internal.certificate.is_none() || self.internal.ca.is_none())
        {
            bail!("internal.tls needs internal.certificate, internal.key and internal.ca");
        }
        Ok(())
    }

    fn check_meta_nodes(&self) -> anyhow::Result<()> {
        let mut seen: Vec<&MetaNode> = Vec::new();
        for entry in &self.meta {
            if entry.raft_id == 0 {
                bail!("[[meta]] {}: raft_id must be at least 1", entry.name);
            }

            for other in &seen {
                let twice = [
                    ("name", entry.name == other.name),
                    ("raft_id", entry.raft_id == other.raft_id),
                    ("address", entry.address == other.address),
                    ("incarnation", entry.incarnation == other.incarnation),
                ];
                if let Some((what, _)) = twice.into_iter().find(|(_, is_same)| *is_same) {
                    let (a, b) = (&other.name, &entry.name);
                    bail!(
                        "two [[meta]] entries ({a} and {b}) have one {what}; each node needs its \
                         own"
                    );
                }
            }

            seen.push(entry);
        }
        Ok(())
    }

    /// Refuses missing files, and secrets that others can read. It runs before the server starts.
    pub fn check_files(&self) -> anyhow::Result<()> {
        let public = [
            ("s3.certificate", &self.s3.certificate),
            ("admin.certificate", &self.admin.certificate),
            ("console.certificate", &self.console.certificate),
            ("internal.certificate", &self.internal.certificate),
            ("internal.ca", &self.internal.ca),
        ];
        let private = [
            ("s3.key", &self.s3.key),
            ("admin.key", &self.admin.key),
            ("console.key", &self.console.key),
            ("internal.key", &self.internal.key),
            ("cluster.key_file", &self.cluster.key_file),
            ("cluster.credentials_file", &self.cluster.credentials_file),
        ];

        let given = |(key, file): (&'static str, &'_ Option<std::path::PathBuf>)| {
            file.clone().map(|file| (key, file))
        };
        for (key, file) in public.into_iter().filter_map(given) {
            exists(key, &file)?;
        }
        for (key, file) in private.into_iter().filter_map(given) {
            exists(key, &file)?;
            check_private(&file).with_context(|| key)?;
        }
        Ok(())
    }
}

fn exists(key: &str, file: &Path) -> anyhow::Result<()> {
    if !fs::is_file(file) {
        bail!(
            "{key} names {}, which does not exist; copy the node's whole directory",
            file.display()
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTER: &str = r#"
[node]
name = "m1"
[internal]
address = "0.0.0.0:9002"
[[meta]]
name = "m1"
raft_id = 1
address = "m1:9002"
incarnation = "00000000-0000-0000-0000-000000000001"
[[meta]]
name = "m2"
raft_id = 2
address = "m2:9002"
incarnation = "00000000-0000-0000-0000-000000000002"
"#;

    fn load(text: &str) -> anyhow::Result<Config> {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("node.toml");
        std::fs::write(&file, text).unwrap();
        Config::load(Some(&file), std::iter::empty())
    }

    #[test]
    fn first_voter_takes_its_place_from_its_entry() {
        let config = load(CLUSTER).unwrap();
        let membership = config.membership(Group::OM).unwrap().unwrap();
        assert_eq!(
            (membership.member.raft_id, membership.voters.len(), membership.is_joining),
            (1, 2, false)
        );
        assert_eq!(membership.member.address.as_str(), "m1:9002");
        assert_eq!(load("").unwrap().membership(Group::OM).unwrap(), None);
    }

    #[test]
    fn joining_node_brings_its_own_place() {
        let text =
            CLUSTER.replace("name = \"m1\"\n[internal]\naddress = \"0.0.0.0:9002\"", JOINING);
        let membership = load(&text).unwrap().membership(Group::Scm).unwrap().unwrap();
        assert_eq!(
            (membership.member.raft_id, membership.voters.len(), membership.is_joining),
            (4, 0, true)
        );
    }

    const JOINING: &str = r#"name = "m4"
[internal]
address = "10.0.0.4:9002"
[om]
join = true
raft_id = 4
incarnation = "00000000-0000-0000-0000-000000000004"
[scm]
join = true
raft_id = 4
incarnation = "00000000-0000-0000-0000-000000000004""#;

    #[test]
    fn contradictions_are_refused_with_what_to_do() {
        let without_entry = CLUSTER.replacen("\"m1\"", "\"m7\"", 1);
        let joining =
            CLUSTER.replace("name = \"m1\"\n[internal]\naddress = \"0.0.0.0:9002\"", JOINING);

        for (text, part) in [
            (CLUSTER.replace("raft_id = 2", "raft_id = 1"), "(m1 and m2) have one raft_id"),
            (CLUSTER.replace("\"m2\"", "\"m1\""), "have one name"),
            (CLUSTER.replace("m2:9002", "m1:9002"), "have one address"),
            (CLUSTER.replace("000002\"", "000001\""), "have one incarnation"),
            (CLUSTER.replace("raft_id = 2", "raft_id = 0"), "must be at least 1"),
            (CLUSTER.replace("m2:9002", "m2"), "is no host:port"),
            (without_entry, "m7 is not among the [[meta]] nodes (m1, m2)"),
            (
                CLUSTER
                    .replace("name = \"m1\"\n[int", "name = \"m1\"\nroles = [\"gateway\"]\n[int"),
                "node.roles leaves out om",
            ),
            (CLUSTER.replace("[internal]", "[om]\nraft_id = 9\n[internal]"), "om.raft_id is not 1"),
            (
                CLUSTER.replace("[internal]", "[internal]\nadvertise = \"x:1\""),
                "advertise is x:1, but",
            ),
            (CLUSTER.replace("0.0.0.0:9002", "0.0.0.0:0"), "not 0"),
            (CLUSTER.replace("[internal]", "[internal]\ntls = true"), "internal.tls needs"),
            (joining.replace("raft_id = 4", "raft_id = 2"), "needs new ones"),
            (joining.replace("raft_id = 4\n", ""), "that were never used"),
            (joining.replace("10.0.0.4", "0.0.0.0"), "set internal.advertise"),
            ("[node]\nroles = [\"gateway\", \"gateway\"]".to_owned(), "name each role once"),
            ("[node]\nroles = [\"recon\"]".to_owned(), "unknown variant `recon`"),
            ("[om]\njoin = true".to_owned(), "no [[meta]] entry says whom to join"),
            ("[s3]\ncertificate = \"c\"".to_owned(), "both s3.certificate and s3.key"),
            ("[scm]\ndead_after = \"1s\"".to_owned(), "longer than scm.stale_after"),
            ("[node]\nname = \"\"".to_owned(), "must not be empty"),
        ] {
            let error = format!("{:#}", load(&text).map(|_| ()).unwrap_err());
            assert!(error.contains(part), "{part:?} not in {error:?}");
        }
    }

    #[test]
    fn missing_and_readable_files_are_refused() {
        use std::os::unix::fs::PermissionsExt;
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("node.toml");
        std::fs::write(&file, "[s3]\ncertificate = \"c.pem\"\nkey = \"k.pem\"").unwrap();
        let config = Config::load(Some(&file), std::iter::empty()).unwrap();
        assert_eq!(config.s3.certificate.as_deref(), Some(&*dir.path().join("c.pem")));
        let refused = |part: &str| {
            let error = format!("{:#}", config.check_files().unwrap_err());
            assert!(error.contains(part), "{error}");
        };

        refused("c.pem, which does not exist");

        std::fs::write(dir.path().join("c.pem"), "").unwrap();
        let key = dir.path().join("k.pem");
        std::fs::write(&key, "").unwrap();
        std::fs::set_permissions(&key, std::fs::Permissions::from_mode(0o644)).unwrap();
        refused("chmod 600");

        std::fs::set_permissions(&key, std::fs::Permissions::from_mode(0o600)).unwrap();
        config.check_files().unwrap();
    }
}
