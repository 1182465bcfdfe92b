//! Turns a node's configuration into the settings of OM, SCM and the datanode.

use std::path::{Path, PathBuf};

use anyhow::Context;
use consensus::ReplicaConfig;
use datanode::DatanodeConfig;
use meta::OmConfig;
use platform::fs;
use platform::open_files::share;
use scm::ScmConfig;
use wire::cluster::upgrade::FeatureLevel;
use wire::cluster_key::ClusterKey;
use wire::limits::BLOCK_BYTES_MAX;
use wire::object::lifecycle::Day;
use wire::storage::block::Replication;

use crate::config::{Config, Group};
use crate::error::SetupError;
use crate::identity::NodeIdentity;

/// Maximum size of a segment of SCM's log.
const SCM_LOG_SEGMENT_BYTES: u64 = 16 << 20;
/// Minimum number of blocks that fit a container, even a very small one (in tests).
const BLOCKS_PER_CONTAINER_MIN: u64 = 4;

/// Returns the size up to which the segments of a group's log grow.
pub(crate) fn segment_bytes(config: &Config, group: Group) -> u64 {
    // SCM logs little, and a small log saves space on small disks.
    config.om.log_segment.0.min(if group == Group::Scm { SCM_LOG_SEGMENT_BYTES } else { u64::MAX })
}

/// Returns the settings of a replica, without its place in its group.
pub(crate) fn replica_config(config: &Config) -> ReplicaConfig {
    ReplicaConfig {
        first_level: FeatureLevel::newest(),
        scrub_interval: Some(config.om.state_scrub_interval.0),
        reserve_bytes: config.is_temporary.then_some(0),
        ..ReplicaConfig::default()
    }
}

pub(crate) fn scm_config(config: &Config, cluster: &ClusterKey, dir: PathBuf) -> ScmConfig {
    ScmConfig {
        container_bytes_max: config.scm.container_size.0,
        open_containers: config.scm.open_containers,
        heartbeat_interval_ms: config.datanode.heartbeat_interval.as_ms(),
        log_segment_bytes: segment_bytes(config, Group::Scm),
        stale_silence_ms: config.scm.stale_after.as_ms(),
        dead_silence_ms: config.scm.dead_after.as_ms(),
        repair_delay_ms: config.scm.repair_delay.as_ms(),
        repair_bandwidth: config.scm.repair_bandwidth.0,
        repair_copies_max: config.scm.copies_max,
        coding_delay_ms: config.scm.coding_delay.as_ms(),
        initial_nodes: config.scm.initial_nodes,
        ..ScmConfig::new(dir, cluster.id)
    }
}

pub(crate) fn datanode_config(
    config: &Config,
    node: &NodeIdentity,
    cluster: &ClusterKey,
) -> DatanodeConfig {
    let (defaults, address) = (DatanodeConfig::new(cluster.id), config.advertise.clone());
    DatanodeConfig {
        reserves_shard_space: address.is_some() || config.disks.len() > 2,
        address,
        owner: node.id(),
        node: config.node.name.clone(),
        rack: config.node.rack.clone(),
        container_bytes_max: config.scm.container_size.0,
        growth_step: config.datanode.growth_step.0,
        reserve_bytes: config.datanode.reserve.0,
        ballast_bytes: if config.is_temporary { 0 } else { defaults.ballast_bytes },
        scrub_period_ms: config.datanode.scrub_period.as_ms(),
        open_files_max: share(defaults.open_files_max, 8).div_ceil(config.disks.len().max(1)),
        ..defaults
    }
}

pub(crate) fn om_config(
    config: &Config,
    node: &NodeIdentity,
    cluster: &ClusterKey,
    dir: &Path,
) -> anyhow::Result<OmConfig> {
    let disk = fs::open_own_dir(dir)
        .with_context(|| format!("open {}", dir.display()))
        .context(SetupError)?;

    let lifecycle_day = Day::of_ms(config.om.lifecycle_day.as_ms());
    if lifecycle_day != Day::REAL {
        tracing::warn!(
            day = %String::from(config.om.lifecycle_day),
            "om.lifecycle_day is shorter than 24h: LIFECYCLE RULES DELETE OBJECTS THAT MUCH \
             EARLIER; meant for tests"
        );
    }

    // A founder with one disk starts with one replica, which OM raises when other nodes join.
    let has_several_disks =
        !node.is_founder() || node.new_peers > 1 || config.data_disk_count() > 1;
    Ok(OmConfig {
        cache_bytes: config.om.cache.0 as usize,
        log_segment_bytes: config.om.log_segment.0,
        delete_grace_ms: config.om.delete_grace.as_ms(),
        open_key_expire_after_ms: config.om.open_key_expire_after.as_ms(),
        stale_upload_expiry_ms: config.om.stale_upload_expiry.map(|expiry| expiry.as_ms()),
        iam_limits: if config.is_minio() { meta::IamLimits::Minio } else { meta::IamLimits::Aws },
        deletion_interval_ms: config.om.deletion_interval.as_ms(),
        journal_changes_max: config.om.journal_changes_max,
        lifecycle_day,
        new_bucket_snapshots: config.om.new_bucket_snapshots.0,
        single_replica_classes: config.single_replica_classes()?,
        block_bytes_max: block_bytes_max(config),
        default_replication: if has_several_disks { Replication::Three } else { Replication::One },
        grows_to_three_replicas: config.advertise.is_some(),
        ..OmConfig::new(disk, cluster.clone())
    })
}

/// Returns the maximum length of a block. Several blocks must fit a container.
fn block_bytes_max(config: &Config) -> u64 {
    BLOCK_BYTES_MAX.min(config.scm.container_size.0 / BLOCKS_PER_CONTAINER_MIN)
}
