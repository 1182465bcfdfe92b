//! Measurements and diagnostics that nodes report to operators.

pub mod diagnostics;
pub mod latency;
pub mod load;
