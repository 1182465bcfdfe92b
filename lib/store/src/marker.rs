//! Small text files by which one start of a replica tells the next one about damage and scrubs.
//!
//! ```text
//!  DIR/rebuild.wanted   the state was found damaged while it was in use
//!  DIR/rebuild.done     how often the state was rebuilt, and when last
//!  DIR/replay.blocked   an entry of the replay needs a damaged row, and there is no backup
//!  DIR/scrub.done       when the last complete scrub began, and when it ended if it found no damage
//! ```
//!
//! Each has two numbers in its first line and a reason for people in its second. A marker that a
//! crash left empty, or that is damaged itself, reads as zeros.
//!
//! Not here: what is done about them (see `protection`, `consensus::group::prepare`).

use std::io;

use platform::disk::{DiskIo, OpenMode};

/// Asks the next start to rebuild the state. Its first number counts the rebuilds in a row that did
/// not help.
pub const REBUILD_WANTED: &str = "rebuild.wanted";

/// Holds the number of rebuilds and the time of the last one.
pub const REBUILD_DONE: &str = "rebuild.done";

/// Holds the index and the term of the entry that the replay cannot apply.
pub const REPLAY_BLOCKED: &str = "replay.blocked";

/// Holds when the last complete scrub began, and when it ended if it found no damage. Before the
/// first scrub it holds the time of the first start, and 0.
pub const SCRUB_DONE: &str = "scrub.done";

/// The maximum number of bytes of a marker that are read.
const MARKER_BYTES_MAX: usize = 4096;

/// The content of a marker.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Marker {
    /// Their meaning depends on the file. See the constants for the file names.
    pub numbers: [u64; 2],
    /// An explanation for the operator.
    pub reason: String,
}

impl Marker {
    /// Returns the marker of this name, if there is one.
    pub fn read(disk: &dyn DiskIo, name: &str) -> io::Result<Option<Marker>> {
        let file = match disk.open(name, OpenMode::Existing) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened?,
        };
        let bytes = file.read_at(0, MARKER_BYTES_MAX).unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes);

        let (numbers, reason) = text.split_once('\n').unwrap_or_default();
        let (first, second) = numbers.split_once(' ').unwrap_or_default();
        let numbers = [first, second].map(|number| number.parse().unwrap_or(0));
        Ok(Some(Marker { numbers, reason: reason.trim_end().to_owned() }))
    }

    /// Writes the marker durably.
    pub fn write(&self, disk: &dyn DiskIo, name: &str) -> io::Result<()> {
        let Marker { numbers: [first, second], reason } = self;
        let file = disk.open(name, OpenMode::Fresh)?;
        file.write_at(0, &[format!("{first} {second}\n{reason}\n").as_bytes()])?;
        file.sync_all()?;
        disk.sync_names()
    }
}
