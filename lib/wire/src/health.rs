//! The health of disks and links.

use std::time::Duration;

/// A disk or link is stalled when its next progress is overdue by this long. Suspecting it costs
/// little, and a client hardly notices a second.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(1);
/// The time between two signs of life that a waiting caller asks for. Several fit into
/// [`STALL_TIMEOUT`], so one that is lost does no harm.
pub const PROBE_INTERVAL: Duration = Duration::from_millis(250);
/// A disk is slow if it has been that for this long. A shorter time could be a hiccup.
pub const SLOW_AFTER: Duration = Duration::from_secs(3);
/// A disk is slow if it is this many times slower than it should be. Load alone costs a hard disk up
/// to a factor of three.
pub const SLOWDOWN_FACTOR: u64 = 8;
