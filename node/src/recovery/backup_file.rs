//! The file that holds the backups of both OM and SCM (docs/formats/state.md).
//!
//! ```text
//!   OM's backup | SCM's backup | length of OM's u64 | version u32 | "FZBKBOTH"
//! ```
//!
//! OM's backup is taken first, because its rows name containers of SCM. The trailer needs no
//! checksum: with a wrong length, neither part would verify.
//!
//! Not here: the format of the two parts (`consensus`), naming the file (its writers).

use std::ops::Range;
use std::sync::Arc;

use anyhow::{Context, bail};
use consensus::BackupInfo;
use platform::disk::BlockFile;

use crate::config::Group;

const MAGIC: &[u8; 8] = b"FZBKBOTH";
/// The version of the file.
const FORMAT: u32 = 1;
/// Length of the trailer in bytes.
const TRAILER_BYTES: usize = 20;

/// Returns the bytes that end a file whose first `om_bytes` bytes are OM's backup.
pub fn trailer(om_bytes: u64) -> Vec<u8> {
    [&om_bytes.to_le_bytes()[..], &FORMAT.to_le_bytes(), MAGIC].concat()
}

/// Returns the bytes of a file that hold the backup of a group. Without a trailer that is all of it.
pub(crate) fn part(file: &dyn BlockFile, group: Group) -> anyhow::Result<Range<u64>> {
    let length = file.length()?;
    let end = length.saturating_sub(TRAILER_BYTES as u64);
    let found = file.read_at(end, TRAILER_BYTES)?;
    let Some(om_bytes) = found.first_chunk().filter(|_| found.ends_with(MAGIC)) else {
        return Ok(0..length);
    };

    let om_bytes = u64::from_le_bytes(*om_bytes);
    if found != trailer(om_bytes) || om_bytes > end {
        bail!("its end is damaged, or a newer version of Ferrozone wrote it");
    }
    Ok(if group == Group::OM { 0..om_bytes } else { om_bytes..end })
}

/// Makes a new file durable, then reads the backup of each group back from the disk and checks it.
/// Returns what the first one holds. Blocking.
pub fn sync_and_verify(file: &Arc<dyn BlockFile>, groups: &[Group]) -> anyhow::Result<BackupInfo> {
    file.sync_all().context("sync the backup")?;
    let verify = |group: &Group| {
        let verified = consensus::verify_backup(group.name(), file.clone(), part(&**file, *group)?);
        verified.with_context(|| format!("verify the backup of {}", group.name()))
    };
    let mut all = groups.iter().map(verify).collect::<anyhow::Result<Vec<_>>>()?.into_iter();
    all.next().context("a backup has a group")
}
