//! Forwards the log of raft-rs, which uses slog, to tracing.

use slog::{Drain, Level, Logger, Never, OwnedKVList, Record, o};

/// Returns the logger for a raft node.
pub(crate) fn raft_logger() -> Logger {
    Logger::root(TracingDrain, o!())
}

struct TracingDrain;

impl Drain for TracingDrain {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, _values: &OwnedKVList) -> Result<(), Never> {
        // The message is formatted only if it is wanted, because raft logs every message it steps.
        match record.level() {
            Level::Critical | Level::Error => tracing::error!(target: "raft", "{}", record.msg()),
            Level::Warning => tracing::warn!(target: "raft", "{}", record.msg()),
            // Raft logs an election as INFO. An operator learns of it from the group's own line.
            Level::Info | Level::Debug => tracing::debug!(target: "raft", "{}", record.msg()),
            Level::Trace => tracing::trace!(target: "raft", "{}", record.msg()),
        }
        Ok(())
    }
}
