//! The error for opening OM, and the conversion of Raft and storage errors into replies.

use consensus::{OpenError, ProposeError};
use rpc::service::CallError;
use store::StoreError;
use wire::om::Rejection;
use wire::status::{Failure, Status};

/// OM could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum OmError {
    /// The log or the state could not be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The thread that opened OM panicked.
    #[error("the thread that opened OM has panicked")]
    Died,
}

/// Converts the error of a proposal into what the caller sees. The server adds the leader's
/// address.
pub(crate) fn of_propose(error: &ProposeError) -> CallError {
    let status = match error {
        ProposeError::NotLeader { .. } => Status::NotLeader,
        ProposeError::Overloaded
        | ProposeError::Yielding
        | ProposeError::LogFaulted
        | ProposeError::Conflict => Status::Retry,
        ProposeError::TooLarge { .. } | ProposeError::UnknownLevel(_) => Status::Invalid,
        ProposeError::Unknown => Status::Unknown,
        ProposeError::Full => Status::DiskFull,
        ProposeError::Corrupt { .. } => {
            tracing::error!(%error, "a command failed on a damaged row");
            return Rejection::DamagedRow.into();
        }
    };
    Failure::new(status, error.to_string()).into()
}

/// Converts an error from reading rows into what the caller sees.
pub(crate) fn of_store(error: &StoreError) -> CallError {
    match error {
        StoreError::Corrupt { .. } => {
            tracing::error!(%error, "a call failed on a damaged row");
            Rejection::DamagedRow.into()
        }
        StoreError::Closed => Failure::new(error.status(), "om is stopping").into(),
        // The message contains local file names, so it goes to the log and not to clients.
        error => {
            tracing::error!(?error, "a call could not read the state");
            Failure::new(error.status(), "om's state cannot be read").into()
        }
    }
}

/// Converts an error into a failure. Workers use it, because their commands are not expected to be
/// rejected.
pub(crate) fn failure_of(error: CallError) -> Failure {
    match error {
        CallError::Failed(failure) => failure,
        CallError::Rejected(rejection) => Failure::new(Status::Internal, rejection.to_string()),
    }
}
