//! Errors that only an operator can resolve.

/// A configuration or data directory that cannot be used. The process exits with code 78.
#[derive(Debug, thiserror::Error)]
#[error("cannot start")]
pub struct SetupError;

/// Why a running node must stop: it was removed from its cluster, or another process has its
/// identity.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{0}")]
pub struct Evicted(pub(crate) String);
