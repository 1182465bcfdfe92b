//! Endpoints for nodes: joining, draining and removing them, key rotation, upgrades, background
//! workers and diagnostics.

pub(crate) mod diagnostics;
pub(crate) mod join;
pub(crate) mod key_rotation;
pub(crate) mod node;
pub(crate) mod upgrade;
pub(crate) mod workers;
