//! The limit on the files that this process may open, and how it is shared out.
//!
//! Sockets count towards this limit too. If clients could use up all file descriptors, the node
//! could not open a container, a Raft log or a database, or call another node. So each use that
//! remote peers can drive is capped at a share of the limit:
//!
//! | share of the limit | for |
//! | --- | --- |
//! | 1/2 | connections of the S3 port, including those that are being rejected |
//! | 1/8 | connections from other nodes |
//! | 1/8 | connections to the inter-node port that are not authenticated yet |
//! | 1/8 | container files |
//! | 1/16 | connections of the admin port |
//! | the rest | Raft logs, databases, outgoing calls to other nodes |
//!
//! With the usual hard limits (4,096 or far more), most of these uses need less than their share.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::machine::is_simulated;

/// An open-file limit that every Mac allows. macOS reports no maximum, although it has one.
const MACOS_OPEN_MAX: u64 = 10_240;

/// Raises the limit as far as the process itself may. Returns the limit before and after. The usual
/// soft limit of 1,024 is meant for programs that use `select`.
pub fn raise_limit() -> (usize, usize) {
    let before = getrlimit(Resource::Nofile);
    // If this fails, the old limit stays, and the shares are parts of that.
    let current = before.maximum.or(Some(MACOS_OPEN_MAX));
    let _ = setrlimit(Resource::Nofile, Rlimit { current, maximum: before.maximum });
    (number(before.current), limit())
}

/// Returns how many files the process may have open.
pub fn limit() -> usize {
    if is_simulated() { usize::MAX } else { number(getrlimit(Resource::Nofile).current) }
}

/// Returns `wanted`, but at most the limit divided by `parts`, and at least 1.
pub fn share(wanted: usize, parts: usize) -> usize {
    wanted.min(limit() / parts).max(1)
}

fn number(limit: Option<u64>) -> usize {
    limit.map_or(usize::MAX, |limit| usize::try_from(limit).unwrap_or(usize::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_are_taken_of_the_raised_limit() {
        let (before, now) = raise_limit();
        assert!(now >= before && now == limit());
        assert_eq!(share(1, 2), 1);
        assert_eq!(share(usize::MAX, 2), now / 2);
        assert_eq!(share(5, usize::MAX), 1, "nobody is left without any");
    }
}
