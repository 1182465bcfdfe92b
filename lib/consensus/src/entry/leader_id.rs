//! The entry with a random ID that each leader logs after its election, for rollback detection (see
//! `history`).

/// The beginning of the entry with a leader's id. No command of OM or SCM begins with a zero.
const PREFIX: &[u8] = b"\0leader";

/// Returns the data of the entry with a leader's id.
pub(crate) fn encode(leader: u64) -> Vec<u8> {
    [PREFIX, &leader.to_le_bytes()].concat()
}

/// Returns the id that an entry with this data logs, or `None` if it is another entry.
pub(crate) fn leader_of(data: &[u8]) -> Option<u64> {
    Some(u64::from_le_bytes(data.strip_prefix(PREFIX)?.try_into().ok()?))
}
