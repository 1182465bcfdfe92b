//! Settings with which commands open OM and SCM of a stopped node, to restore or salvage them.

use consensus::ReplicaConfig;
use meta::OmConfig;
use scm::ScmConfig;

use crate::config::{Config, Group};
use crate::identity::ClusterIdentity;
use crate::role_config;

/// Returns the settings of the node's OM, and opens its directory.
pub fn om_config(config: &Config, cluster: &ClusterIdentity) -> anyhow::Result<OmConfig> {
    let replica = restored_replica_config(config, Group::Om)?;
    Ok(OmConfig { replica, ..role_config::om_config(config, cluster, cluster.key()?)? })
}

/// Returns the settings of the node's SCM.
pub fn scm_config(config: &Config, cluster: &ClusterIdentity) -> anyhow::Result<ScmConfig> {
    let replica = restored_replica_config(config, Group::Scm)?;
    Ok(ScmConfig { replica, ..role_config::scm_config(config, cluster) })
}

/// Returns the settings of a replica that is made from a backup. Meanwhile it votes alone and has
/// no contact with peers.
fn restored_replica_config(config: &Config, group: Group) -> anyhow::Result<ReplicaConfig> {
    let Some(membership) = config.membership(group)? else { return Ok(ReplicaConfig::default()) };
    Ok(ReplicaConfig {
        member: Some(membership.member),
        voters: membership.voters,
        join: membership.is_joining,
        ..ReplicaConfig::default()
    })
}
