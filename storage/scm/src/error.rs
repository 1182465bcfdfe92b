//! The crate's errors. `ScmError` is for the operator who starts SCM. Callers get a
//! `wire::status::Failure`.

use consensus::{ProposeError, ReadError};
use store::StoreError;
use wire::status::{Failure, Status};

/// SCM could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum ScmError {
    /// The replicated group could not be opened. Says what the operator can do.
    #[error("cannot open the container manager")]
    Open(#[from] consensus::OpenError),
    /// The settings contradict one another.
    #[error("scm settings: {0}")]
    Config(&'static str),
    /// Opening panicked. The log has the panic.
    #[error("opening the container manager panicked")]
    Died,
}

/// Converts the error of a proposal for its caller.
pub(crate) fn propose_failure(error: ProposeError) -> Failure {
    let status = match &error {
        ProposeError::NotLeader { .. } => Status::NotLeader,
        ProposeError::Overloaded
        | ProposeError::Yielding
        | ProposeError::LogFaulted
        | ProposeError::Conflict => Status::Retry,
        ProposeError::TooLarge { .. } | ProposeError::UnknownLevel(_) => Status::Invalid,
        ProposeError::Unknown => Status::Unknown,
        ProposeError::Corrupt { .. } => Status::Corrupt,
        ProposeError::Full => Status::DiskFull,
    };
    Failure::new(status, format!("scm: {error}"))
}

/// Converts the error of a read for its caller.
pub(crate) fn read_failure(error: ReadError) -> Failure {
    match error {
        ReadError::NotLeader { .. } => Failure::new(Status::NotLeader, format!("scm: {error}")),
        ReadError::TimedOut | ReadError::Conflict => {
            Failure::new(Status::Retry, format!("scm: {error}"))
        }
        ReadError::Stopped => Failure::new(Status::Retry, "scm is stopping"),
        ReadError::Store(error) => store_failure(error),
    }
}

/// Converts the error of a row for the caller.
#[allow(clippy::needless_pass_by_value, reason = "it is passed to `map_err`")]
pub(crate) fn store_failure(error: StoreError) -> Failure {
    Failure::new(error.status(), format!("scm: {error}"))
}
