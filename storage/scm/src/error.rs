//! SCM's errors. `ScmError` reports startup failures to the operator. RPC callers receive a
//! `wire::status::Failure`.

use consensus::{ProposeError, ReadError};
use store::StoreError;
use wire::status::{Failure, Status};

/// SCM could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum ScmError {
    /// The Raft group could not be opened. The source error says what the operator can do.
    #[error("cannot open the container manager")]
    Open(#[from] consensus::OpenError),
    /// A setting is out of range or conflicts with another. The message identifies it.
    #[error("scm settings: {0}")]
    Config(&'static str),
    /// The thread that opens the Raft group panicked. The panic message is in the process log.
    #[error("opening the container manager panicked")]
    Died,
}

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

#[allow(clippy::needless_pass_by_value, reason = "it is passed to `map_err`")]
pub(crate) fn store_failure(error: StoreError) -> Failure {
    Failure::new(error.status(), format!("scm: {error}"))
}
