//! Settings with which commands open OM and SCM of a stopped node, to restore or salvage them.

use std::path::PathBuf;

use consensus::ReplicaConfig;
use meta::OmConfig;
use scm::ScmConfig;

use crate::config::{Config, Group};
use crate::identity::ClusterIdentity;
use crate::{disk_set, role_config};

/// A replica of a stopped node. While a command works on it, it has no contact with peers.
pub struct StoppedReplica {
    /// Its directory.
    pub dir: PathBuf,
    config: ReplicaConfig,
}

impl StoppedReplica {
    /// Returns the node's first replica of a group, which a restore makes.
    pub fn first(config: &Config, group: Group) -> anyhow::Result<Self> {
        let replica = config.membership(group)?.map(|membership| ReplicaConfig {
            member: Some(membership.member),
            voters: membership.voters,
            join: membership.is_joining,
            ..ReplicaConfig::default()
        });
        Ok(Self { dir: config.replica_dir(group), config: replica.unwrap_or_default() })
    }

    /// Returns the only replica of a group that the node has.
    ///
    /// # Errors
    /// If the node keeps several, or if the replica is not in the data directory.
    pub fn only(config: &Config, group: Group) -> anyhow::Result<Self> {
        let Some((dir, member)) = disk_set::moved_replica(&config.data_dir, group)? else {
            return Self::first(config, group);
        };
        Ok(Self { dir, config: ReplicaConfig { member: Some(member), ..ReplicaConfig::default() } })
    }

    /// Returns its settings as a replica of OM, and opens its directory.
    pub fn om_config(
        &self,
        config: &Config,
        cluster: &ClusterIdentity,
    ) -> anyhow::Result<OmConfig> {
        let replica = self.config.clone();
        Ok(OmConfig { replica, ..role_config::om_config(config, cluster, &self.dir)? })
    }

    /// Returns its settings as a replica of SCM.
    pub fn scm_config(&self, config: &Config, cluster: &ClusterIdentity) -> ScmConfig {
        let replica = self.config.clone();
        ScmConfig { replica, ..role_config::scm_config(config, cluster, self.dir.clone()) }
    }
}
