//! The list of disks that a datanode has had. It is stored on each of them, so that a missing disk
//! is noticed.
//!
//! If a replica is not found, it was never created here, was lost with a disk, or is not loaded. An
//! empty replica may be created only in the first case. A datanode can be sure of it if it has all
//! its disks, or if the container was opened after the datanode registered, since such a container
//! cannot have been on a disk missing by then. So a disk that is gone for good may stay on the
//! list: it blocks only containers that already existed at the registration.
//!
//! ```text
//! "FzMember" | count u32 | 0 u32 | disk ids, 16 each | crc64 u64      (little-endian)
//! ```
//!
//! Invariant: a disk takes no container before it and all present disks list it.
//!
//! Not here: the identity of a disk (`identity`).

use std::collections::BTreeSet;
use std::io;

use crc_fast::CrcAlgorithm;
use platform::disk::{DiskIo, OpenMode};
use uuid::Uuid;

/// Name of the file with the list.
pub(crate) const MEMBERS_NAME: &str = "members";
const MAGIC: [u8; 8] = *b"FzMember";
const HEAD_BYTES: usize = 16;
/// Maximum number of disks a datanode can have had. A longer list is treated as damaged.
const MEMBERS_MAX: usize = 4096;

/// Encodes the content of the file.
pub fn encode(disks: &BTreeSet<Uuid>) -> Vec<u8> {
    let mut bytes = MAGIC.to_vec();
    bytes.extend_from_slice(&(disks.len() as u32).to_le_bytes());
    bytes.extend_from_slice(&[0; 4]);
    for disk in disks {
        bytes.extend_from_slice(disk.as_bytes());
    }
    let crc = crc_fast::checksum(CrcAlgorithm::Crc64Nvme, &bytes);
    bytes.extend_from_slice(&crc.to_le_bytes());
    bytes
}

/// Decodes the content of the file. Returns None if it is damaged.
pub fn decode(bytes: &[u8]) -> Option<BTreeSet<Uuid>> {
    let (fields, crc) = bytes.split_last_chunk::<8>()?;
    let is_valid = fields.len() >= HEAD_BYTES
        && fields[..8] == MAGIC
        && *crc == crc_fast::checksum(CrcAlgorithm::Crc64Nvme, fields).to_le_bytes();
    if !is_valid {
        return None;
    }

    let count =
        u32::from_le_bytes(fields[8..12].try_into().expect("four bytes were sliced")) as usize;
    let disks = fields[HEAD_BYTES..]
        .chunks_exact(16)
        .map(|id| Uuid::from_slice(id).expect("sixteen bytes"));
    (fields.len() == HEAD_BYTES + 16 * count).then(|| disks.collect())
}

/// Reads the list on a disk. It is empty if there is no file, and None if the file is damaged.
pub(crate) fn read(io: &dyn DiskIo) -> io::Result<Option<BTreeSet<Uuid>>> {
    if !io.list()?.iter().any(|name| name == MEMBERS_NAME) {
        return Ok(Some(BTreeSet::new()));
    }
    let file = io.open(MEMBERS_NAME, OpenMode::Existing)?;
    Ok(decode(&file.read_at(0, HEAD_BYTES + 16 * MEMBERS_MAX + 8)?))
}

/// Returns the id of a disk whose formatting, beside disks that are `named`, was interrupted.
/// Returns None if there was none, or if other files show that the disk was in use before and was
/// then emptied.
pub(crate) fn interrupted_format_id(io: &dyn DiskIo, named: &BTreeSet<Uuid>) -> Option<Uuid> {
    let names = io.list().ok()?;
    let is_bare =
        names.iter().all(|name| name == MEMBERS_NAME || name == "lock" || name.ends_with(".new"));
    let members = read(io).ok()??;
    let is_same_datanode = members.iter().any(|disk| named.contains(disk));
    if is_bare && is_same_datanode { members.difference(named).next().copied() } else { None }
}

/// Writes the list, atomically replacing the former one.
pub(crate) fn write(io: &dyn DiskIo, disks: &BTreeSet<Uuid>) -> io::Result<()> {
    let file = io.open("members.new", OpenMode::Fresh)?;
    file.write_at(0, &[&encode(disks)])?;
    file.sync_all()?;
    io.rename("members.new", MEMBERS_NAME)?;
    io.sync_names()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_list_is_none() {
        let disks: BTreeSet<Uuid> = [1, 2].map(|byte| Uuid::from_bytes([byte; 16])).into();
        let bytes = encode(&disks);
        assert_eq!(decode(&bytes), Some(disks));
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert_eq!(decode(&damaged), None, "byte {at}");
        }
        assert_eq!(decode(&bytes[..bytes.len() - 1]), None);
        assert_eq!(decode(b""), None);
    }
}
