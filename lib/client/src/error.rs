//! Converts OM's errors to `Failure`, the error type of everything below the S3 layer.

use rpc::service::CallError;
use wire::om::Rejection;
use wire::status::{Failure, Status};

/// Converts the error of a call that OM is not expected to reject. An ended session becomes
/// `Retry`.
pub(crate) fn failure_of(error: CallError) -> Failure {
    match error {
        CallError::Failed(failure) => failure,
        CallError::Rejected(Rejection::SessionEnded | Rejection::NotOnLoan(_)) => {
            Failure::new(Status::Retry, "the gateway's OM session has ended; try again")
        }
        CallError::Rejected(closed @ Rejection::Closed) => {
            Failure::new(Status::Refused, closed.to_string())
        }
        CallError::Rejected(rejection) => Failure::new(Status::Internal, rejection.to_string()),
    }
}
