//! The names of old segments, which a sole voter keeps beside the copy of its state.
//!
//! A segment that the state no longer needs is renamed to `old.<epoch>.<first>.<last>` instead of
//! being recycled. The name says which entries it holds, so a start need not read it.
//!
//! Not here: when they are made and released (see `segmented`), reading them (see `reader`).

use std::io;

use platform::disk::DiskIo;

const OLD_PREFIX: &str = "old.";

/// An old segment, with the indices of its first and its last entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct OldSegment {
    pub(crate) epoch: u64,
    pub(crate) first: u64,
    pub(crate) last: u64,
}

impl OldSegment {
    /// Returns the segment that has this name, if it is the name of one.
    pub(crate) fn parse(name: &str) -> Option<OldSegment> {
        let mut numbers = name.strip_prefix(OLD_PREFIX)?.split('.');
        let mut next = || u64::from_str_radix(numbers.next()?, 16).ok();
        let segment = OldSegment { epoch: next()?, first: next()?, last: next()? };
        (segment.name() == name).then_some(segment)
    }

    pub(crate) fn name(&self) -> String {
        let OldSegment { epoch, first, last } = self;
        format!("{OLD_PREFIX}{epoch:016x}.{first:016x}.{last:016x}")
    }

    /// Returns the old segments of a disk, the oldest first.
    pub(crate) fn list(disk: &dyn DiskIo) -> io::Result<Vec<OldSegment>> {
        let mut segments: Vec<_> =
            disk.list()?.iter().filter_map(|name| Self::parse(name)).collect();
        segments.sort_unstable();
        Ok(segments)
    }
}

/// Returns the last entry up to which `segments` hold every entry after `index`.
pub(crate) fn contiguous_end(segments: &[OldSegment], index: u64) -> u64 {
    segments.iter().fold(index, |end, segment| {
        if segment.first <= end.saturating_add(1) { end.max(segment.last) } else { end }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_tell_which_entries_are_kept() {
        let segment = |epoch, first, last| OldSegment { epoch, first, last };
        let name = "old.0000000000000002.000000000000000b.0000000000000014";
        assert_eq!(OldSegment::parse(name), Some(segment(2, 11, 20)));
        assert_eq!(OldSegment::parse(&format!("{name}.bak")), None);

        let segments = [segment(1, 1, 10), segment(2, 11, 20), segment(4, 31, 40)];
        let ends = [0, 15, 20, 29, 30, 50].map(|index| contiguous_end(&segments, index));
        assert_eq!(ends, [20, 20, 20, 29, 40, 50]);
    }
}
