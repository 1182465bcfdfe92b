//! The traits that commands implement.
//!
//! Every replica must reach the same state from the same log. [`Apply`] therefore has no access to
//! clocks, random numbers or configuration: a command carries all the inputs of its decisions.
//!
//! A type that implements [`Apply`] is written to the log, so its encoding is a stable format. See
//! `command` for the rules and for the list of all commands.

use consensus::Priority;
use wire::om::{OmCall, WriteContext};

use crate::state::{Output, StateError, Txn};

/// The effect of a command on the state. Every replica runs it.
pub(crate) trait Apply {
    /// The result that is returned to the proposer.
    type Output: Output;
    /// Whether the command is still accepted when the metadata disk is nearly full.
    const PRIORITY: Priority = Priority::Ordinary;

    /// Returns the session and sequence number, if the command has them. Such a command takes
    /// effect once, however often it is logged.
    fn context(&self) -> Option<WriteContext> {
        None
    }

    /// Changes the rows. If it returns a rejection, the caller rolls the changes back.
    fn apply(self, txn: &mut Txn) -> Result<Self::Output, StateError>;
}

/// A call that is logged unchanged, and whose reply is the command's output. It needs no handler in
/// `calls`.
pub(crate) trait DirectCall: Apply + OmCall<Reply = <Self as Apply>::Output> {}
