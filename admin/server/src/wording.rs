//! Helpers for the texts that `status` shows.

use admin_api::{Problem, ProblemCode, Severity};

/// Returns a problem that needs no immediate action.
pub(crate) fn warning(
    code: ProblemCode,
    what: impl Into<String>,
    action: impl Into<String>,
) -> Problem {
    let (what, action, subject) = (what.into(), action.into(), String::new());
    Problem { code, severity: Severity::Warning, what, action, subject }
}

/// Returns a problem because of which data cannot be read or written now.
pub(crate) fn critical(
    code: ProblemCode,
    what: impl Into<String>,
    action: impl Into<String>,
) -> Problem {
    Problem { severity: Severity::Critical, ..warning(code, what, action) }
}

/// Formats a size as `1.5 GiB` or `20 MiB`.
pub(crate) fn size(bytes: u64) -> String {
    const MIB: u64 = 1 << 20;
    match bytes / MIB {
        mib @ 0..1024 => format!("{mib} MiB"),
        mib => format!("{}.{} GiB", mib / 1024, mib % 1024 * 10 / 1024),
    }
}
