//! The log entry that raises a group's feature level.
//!
//! It is a normal entry that no state machine sees. Each later command is applied at the new level.
//! The state file and snapshots have the level as their format number, so a program that does not
//! support it refuses them.
//!
//! Not here: what the levels mean (`wire::upgrade`), when they are raised (docs/design/0041).

use bytes::Bytes;
use wire::upgrade::FeatureLevel;

use crate::error::StoreError;

/// The beginning of such an entry. No command of OM or SCM begins with a zero.
const PREFIX: &[u8] = b"\0level";

/// Returns the data of the entry that raises the level.
pub(crate) fn encode(level: FeatureLevel) -> Bytes {
    [PREFIX, &level.0.to_le_bytes()].concat().into()
}

/// Returns the level to which an entry with this data raises its group, or `None` for a command.
fn level_of_entry(data: &[u8]) -> Option<FeatureLevel> {
    Some(FeatureLevel(u32::from_le_bytes(data.strip_prefix(PREFIX)?.try_into().ok()?)))
}

/// Raises `level` if the entry at `index` says so. Returns false if the entry is a command.
pub(crate) fn apply(level: &mut FeatureLevel, index: u64, data: &[u8]) -> Result<bool, StoreError> {
    match level_of_entry(data) {
        None => return Ok(false),
        Some(new) if new.is_supported() => *level = new.max(*level),
        Some(_) => return Err(StoreError::UnknownEntry { index }),
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_entry_has_the_documented_bytes() {
        assert_eq!(encode(FeatureLevel(2)), b"\0level\x02\0\0\0"[..]);
    }

    #[test]
    fn a_level_only_rises_and_only_as_far_as_this_program_goes() {
        let mut level = FeatureLevel::BASELINE;
        assert!(!apply(&mut level, 1, b"\0level").unwrap());
        for new in [FeatureLevel::newest(), FeatureLevel::BASELINE] {
            assert!(apply(&mut level, 2, &encode(new)).unwrap());
            assert_eq!(level, FeatureLevel::newest());
        }

        let unknown = encode(FeatureLevel(FeatureLevel::newest().0 + 1));
        let error = apply(&mut level, 7, &unknown).unwrap_err();
        assert!(error.to_string().contains("entry 7 of the log needs a newer"), "{error}");
    }
}
