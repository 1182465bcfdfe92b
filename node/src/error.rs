//! Marks the errors that only an operator can resolve.

/// A configuration or data directory that cannot be used. The process exits with code 78.
#[derive(Debug, thiserror::Error)]
#[error("cannot start")]
pub struct SetupError;
