//! OM's part in a recovery: its survey, and the clock of locks.
//!
//! Not here: the rows of the new era (see `state::restored`), the recovery itself (consensus).

use std::io;

use consensus::RecoveryPlanner;
use platform::disk::DiskIo;
use wire::clock::UnixMs;
use wire::ids::{ClusterId, OmGroupId};

use crate::lock_clock;
use crate::state::OmState;

/// Begins the survey from which OM is recovered. Its notable rows are the buckets with object lock.
pub fn survey(cluster: ClusterId, group: OmGroupId) -> RecoveryPlanner {
    RecoveryPlanner::new::<OmState>(group.name(), cluster.0)
}

/// Tells a recovered replica the last time that is known to be right, so that a clock that has
/// jumped since ends no lock. Blocking.
///
/// # Errors
/// If its directory cannot be written.
pub fn continue_clock(disk: &dyn DiskIo, good_ms: UnixMs) -> io::Result<()> {
    lock_clock::write_good_time(disk, good_ms)
}
