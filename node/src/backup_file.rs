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

use std::io::{self, BufReader, Read};

use anyhow::{Context, bail};
use consensus::BackupInfo;
use platform::disk::{BlockFile, LOST_AND_FOUND};

const MAGIC: &[u8; 8] = b"FZBKBOTH";
/// The version of the file.
const FORMAT: u32 = 1;
/// Length of the trailer in bytes.
const TRAILER_BYTES: usize = 20;

/// What the directories begin with into which a restore moves the metadata that it replaces.
pub const REPLACED_PREFIX: &str = "replaced-";

/// Whether an entry with this name can be in a directory of OM or SCM that holds no metadata.
pub fn is_beside_metadata(name: &str) -> bool {
    name == "lock" || name == LOST_AND_FOUND || name.starts_with(REPLACED_PREFIX)
}

/// Returns the bytes that end a file whose first `om_bytes` bytes are OM's backup.
pub fn trailer(om_bytes: u64) -> Vec<u8> {
    [&om_bytes.to_le_bytes()[..], &FORMAT.to_le_bytes(), MAGIC].concat()
}

/// A range of a file that holds the backup of one group.
#[derive(Debug, Clone, Copy)]
struct Part<'a> {
    file: &'a dyn BlockFile,
    offset: u64,
    end: u64,
}

impl<'a> Part<'a> {
    fn whole(file: &'a dyn BlockFile) -> io::Result<Self> {
        Ok(Self { file, offset: 0, end: file.length()? })
    }
}

impl Read for Part<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let wanted = (self.end - self.offset).min(buffer.len() as u64) as usize;
        self.file.read_into(self.offset, &mut buffer[..wanted])?;
        self.offset += wanted as u64;
        Ok(wanted)
    }
}

/// The backups of OM and SCM that belong together.
#[derive(Debug, Clone, Copy)]
pub struct BackupPair<'a> {
    om: Part<'a>,
    scm: Part<'a>,
}

impl<'a> BackupPair<'a> {
    /// Finds both backups in one file.
    pub fn in_file(file: &'a dyn BlockFile) -> anyhow::Result<Self> {
        let length = file.length()?;
        let end = length.saturating_sub(TRAILER_BYTES as u64);
        let mut found = [0; TRAILER_BYTES];
        if end > 0 {
            file.read_into(end, &mut found)?;
        }
        if !found.ends_with(MAGIC) {
            bail!(
                "it is not a backup of `ferrozone admin backup`, or it is cut short. Separate \
                 backups of OM and SCM are restored with --om and --scm"
            );
        }

        let om_bytes = u64::from_le_bytes(*found.first_chunk().expect("the trailer is longer"));
        if found[..] != trailer(om_bytes) || om_bytes > end {
            bail!("its end is damaged, or a newer version of Ferrozone wrote it");
        }
        Ok(Self {
            om: Part { file, offset: 0, end: om_bytes },
            scm: Part { file, offset: om_bytes, end },
        })
    }

    /// Takes two files that each hold the backup of one group.
    pub fn in_files(om: &'a dyn BlockFile, scm: &'a dyn BlockFile) -> anyhow::Result<Self> {
        Ok(Self { om: Part::whole(om)?, scm: Part::whole(scm)? })
    }

    /// Returns a reader of OM's backup.
    pub fn om(&self) -> impl Read + use<'a> {
        BufReader::new(self.om)
    }

    /// Returns a reader of SCM's backup.
    pub fn scm(&self) -> impl Read + use<'a> {
        BufReader::new(self.scm)
    }

    /// Reads and checks every row. Returns what OM's and SCM's backup hold. Blocking.
    pub fn verify(&self) -> anyhow::Result<[BackupInfo; 2]> {
        let om = consensus::verify_backup("om", &mut self.om()).context("OM's backup")?;
        let scm = consensus::verify_backup("scm", &mut self.scm()).context("SCM's backup")?;
        if om.cluster_id != scm.cluster_id {
            bail!("the backups of OM and SCM are of different clusters");
        }
        Ok([om, scm])
    }
}

/// Makes a new file durable, then reads it back from the disk and checks it. Blocking.
pub fn sync_and_verify(file: &dyn BlockFile) -> anyhow::Result<[BackupInfo; 2]> {
    file.sync_all().context("sync the backup")?;
    file.drop_cached(u64::MAX).context("drop the backup from the page cache")?;
    BackupPair::in_file(file).and_then(|pair| pair.verify()).context("verify the backup")
}

/// Makes a new file with the backup of one group durable, and checks it. Blocking.
pub(crate) fn sync_and_verify_group(group: &str, file: &dyn BlockFile) -> anyhow::Result<()> {
    file.sync_all()?;
    consensus::verify_backup(group, &mut BufReader::new(Part::whole(file)?))?;
    Ok(())
}
