//! Metrics of key writers and readers and of calls between nodes. Users cannot choose the value of
//! any label.

use metrics::counter;
use wire::scm::DegradeDecision;

/// Replicas that failed while a block was written: they made no progress, or returned an error
/// other than a refusal.
pub const WRITE_REPLICA_FAILURES: &str = "client_write_replica_failures_total";
/// Blocks that were written again elsewhere. The label `why` is `refused` or `failed`.
pub const BLOCKS_REWRITTEN: &str = "client_blocks_rewritten_total";
/// Answers to `degrade`. The label `answer` is `accepted` or `refused`.
pub const DEGRADES: &str = "client_degrades_total";
/// Replicas that failed while a block was read, before or after the first byte.
pub const READ_REPLICA_FAILURES: &str = "client_read_replica_failures_total";
/// Reads that had to ask OM where a container is now.
pub const LOCATIONS_REFRESHED: &str = "client_locations_refreshed_total";
/// Calls from other nodes that were refused. The label `reason` says why.
pub const CALLS_REFUSED: &str = "client_calls_refused_total";
/// How many seconds another node's clock is ahead of this node's, judging by its last answer.
pub const PEER_CLOCK_OFF: &str = "client_peer_clock_off_seconds";

/// Registers the descriptions of the metrics.
pub fn describe() {
    metrics::describe_counter!(
        WRITE_REPLICA_FAILURES,
        "Replicas that failed a writer: no progress for a second, or an error that is no refusal."
    );
    metrics::describe_counter!(BLOCKS_REWRITTEN, "Blocks written again elsewhere, by why.");
    metrics::describe_counter!(DEGRADES, "Answers to degrade, by answer.");
    metrics::describe_counter!(
        READ_REPLICA_FAILURES,
        "Replicas that failed a reader, before or after its first byte."
    );
    metrics::describe_counter!(
        LOCATIONS_REFRESHED,
        "Reads for which OM was asked where a container is now."
    );
    metrics::describe_counter!(
        CALLS_REFUSED,
        "Calls from other nodes that were denied access, by reason."
    );
    metrics::describe_gauge!(
        PEER_CLOCK_OFF,
        metrics::Unit::Seconds,
        "By how many seconds another node's clock is ahead of this one's."
    );
}

pub(crate) fn write_replica_failed() {
    counter!(WRITE_REPLICA_FAILURES).increment(1);
}

pub(crate) fn block_rewritten(why: &'static str) {
    counter!(BLOCKS_REWRITTEN, "why" => why).increment(1);
}

pub(crate) fn degraded(answer: DegradeDecision) {
    let answer = match answer {
        DegradeDecision::Accepted => "accepted",
        DegradeDecision::Refused => "refused",
    };
    counter!(DEGRADES, "answer" => answer).increment(1);
}

pub(crate) fn read_replica_failed() {
    counter!(READ_REPLICA_FAILURES).increment(1);
}

pub(crate) fn locations_refreshed() {
    counter!(LOCATIONS_REFRESHED).increment(1);
}

pub(crate) fn call_refused(reason: &'static str) {
    counter!(CALLS_REFUSED, "reason" => reason).increment(1);
}

pub(crate) fn peer_clock_off(peer: &wire::host::HostPort) -> metrics::Gauge {
    metrics::gauge!(PEER_CLOCK_OFF, "peer" => peer.to_string())
}
