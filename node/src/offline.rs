//! Settings with which commands open OM and SCM of a stopped node, to restore or salvage them.

use consensus::ReplicaConfig;
use meta::OmConfig;
use scm::ScmConfig;

use crate::config::{Config, Group};
use crate::identity::Cluster;
use crate::roles;

/// Returns the settings of the node's OM, and opens its directory.
pub fn om_config(config: &Config, cluster: &Cluster) -> anyhow::Result<OmConfig> {
    let place = restored_place(config, Group::Om)?;
    Ok(OmConfig { place, ..roles::om_config(config, cluster, cluster.key()?)? })
}

/// Returns the settings of the node's SCM.
pub fn scm_config(config: &Config, cluster: &Cluster) -> anyhow::Result<ScmConfig> {
    let place = restored_place(config, Group::Scm)?;
    Ok(ScmConfig { place, ..roles::scm_config(config, cluster) })
}

/// Returns the place of a replica that is made from a backup. Meanwhile it votes alone and has no
/// contact with peers.
fn restored_place(config: &Config, group: Group) -> anyhow::Result<ReplicaConfig> {
    let Some(place) = config.place(group)? else { return Ok(ReplicaConfig::default()) };
    Ok(ReplicaConfig {
        member: Some(place.member),
        voters: place.voters,
        join: place.is_joining,
        ..ReplicaConfig::default()
    })
}
