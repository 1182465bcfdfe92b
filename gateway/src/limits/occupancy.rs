//! Counts the requests that are currently in some state, for diagnostics and for scheduling.

use std::sync::Arc;

/// The number of requests in one state.
#[derive(Debug, Default)]
pub(crate) struct Occupancy(Arc<()>);

/// Counts as one request while it lives.
pub(crate) struct Occupant {
    _count: Arc<()>,
}

impl Occupancy {
    pub(crate) fn enter(&self) -> Occupant {
        Occupant { _count: self.0.clone() }
    }

    pub(crate) fn count(&self) -> u64 {
        Arc::strong_count(&self.0) as u64 - 1
    }
}
