//! Derives the settings of a replica's log, state file and space reserve from its `GroupConfig`.
//!
//! A normal start, a rebuild and a recovery all create these files, and must do so identically.

use std::sync::Arc;

use store::{AppliedProgress, RESERVE, SpaceReserve, StateConfig};

use super::io_error;
use crate::config::GroupConfig;
use crate::error::OpenError;
use crate::log::{LogConfig, SegmentedLog};
use crate::machine::StateMachine;

pub(crate) fn create_log(config: &GroupConfig) -> Result<(), OpenError> {
    SegmentedLog::create(log_config(config, &AppliedProgress::default()))?;
    Ok(())
}

pub(crate) fn open_reserve(config: &GroupConfig) -> Result<Arc<SpaceReserve>, OpenError> {
    let opened = SpaceReserve::open(&config.disk, config.reserve_bytes);
    Ok(Arc::new(opened.map_err(io_error("open", &*config.disk, RESERVE))?))
}

pub(crate) fn state_config<M: StateMachine>(
    config: &GroupConfig,
    reserve: &Arc<SpaceReserve>,
) -> StateConfig {
    StateConfig {
        group: config.name.clone(),
        disk: Arc::clone(&config.disk),
        identity: config.identity(),
        cache_bytes: config.cache_bytes,
        tables: M::TABLES,
        reserve: Arc::clone(reserve),
        // While rows arrive or are read, the log must still find space for whatever it needs.
        free_min_bytes: config.disk_free_min_bytes.saturating_add(config.log_segment_bytes),
        voters: config.first_voters(),
    }
}

pub(crate) fn log_config(config: &GroupConfig, progress: &AppliedProgress) -> LogConfig {
    LogConfig {
        disk: Arc::clone(&config.disk),
        identity: config.identity(),
        first_segment_bytes: config.first_segment_bytes(),
        segment_bytes: config.log_segment_bytes,
        name: config.name.clone(),
        // Rows that came from a snapshot are ahead of the log until it is reset.
        checkpoint: if progress.installed { 0 } else { progress.applied_index },
    }
}
