//! Backups: a snapshot of a group in a file, and a directory made from one.
//!
//! ```text
//!  "FZBACKUP" | version u32 | length u32 | manifest | crc32c of all before it u32
//!  length u32 | the snapshot's head | the snapshot's rows and end
//! ```
//!
//! The manifest is a MessagePack array: group, time in ms. The rest is a snapshot stream
//! (`docs/formats/state.md`). So a backup is checked like any replica's rows: each by its checksum,
//! all by number and hash.
//!
//! A backup is restored when a group is lost. It becomes the directory of one voter, under a raft
//! id that the group never had (a group of one process keeps its id). All members that the backup
//! names become former members, so that packets of one that still runs are refused. More voters
//! join as usual.
//!
//! The group forgets what it did after the backup, but its callers may remember it. So neither
//! indexes nor the service's counts of changes ([`StateMachine::restored`]) may repeat.
//!
//! Invariants:
//! * A restore makes a complete directory or none.
//! * No raft id or incarnation of the backup's members is used again.
//!
//! Not here: which backups of two groups go together (their services' part).

use std::io::Read;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use futures_util::{StreamExt, stream};
use platform::scan::ScanSpeed;
use raft::eraftpb::ConfState;
use serde::{Deserialize, Serialize};
use uuid::Uuid;
use wire::group::Member;
use wire::message_pack;

use crate::config::GroupConfig;
use crate::error::{RestoreError, SnapshotError};
use crate::group::open::{create_log, open_reserve, state_config};
use crate::machine::StateMachine;
use crate::peer::SnapshotStream;
use crate::replica::ReplicaDir;
use crate::shared::GroupShared;
use crate::state::snapshot::{
    ReceiverSlot, SNAPSHOT_HEAD_BYTES_MAX, SNAPSHOT_PIECE_BYTES, SnapshotHead, SnapshotReceiver,
    SnapshotSource, StreamChecker,
};

/// The version of the file.
const BACKUP_FORMAT: u32 = 1;

const MAGIC: &[u8; 8] = b"FZBACKUP";

/// Magic, version and length of the manifest.
const PREFIX_SIZE: usize = 16;

/// Maximum number of entries that a group logs per millisecond, on average. Services name things by
/// the index of an entry, such as sessions. So a restored group continues above all indexes that
/// the lost one may have reached.
const ENTRIES_PER_MS: u64 = 32;

/// The maximum bytes of a manifest, which holds a name and numbers.
const MANIFEST_BYTES_MAX: usize = 4096;

/// The manifest as stored. Append fields with `#[serde(default)]`, never reorder.
#[derive(Debug, Serialize, Deserialize)]
struct Manifest {
    group: String,
    taken_ms: u64,
}

/// What a backup holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupInfo {
    /// `om` or `scm`.
    pub group: String,
    /// When it was begun, in ms since 1970.
    pub taken_ms: u64,
    /// The cluster.
    pub cluster_id: Uuid,
    /// It holds all commands up to this entry.
    pub applied_index: u64,
    /// The hash over its rows.
    pub state_hash: u128,
    /// The members of the group.
    pub members: Vec<Member>,
}

/// Returns the bytes of a backup of a checkpoint. Damage that it meets begins a scrub, which
/// reports or repairs it.
pub(crate) fn stream(
    shared: &Arc<GroupShared>,
    source: SnapshotSource,
    speed: ScanSpeed,
) -> SnapshotStream {
    let manifest = Manifest { group: shared.name.clone(), taken_ms: wire::clock::now_ms() };
    let preface = encode_preface(&manifest, &source.head().encode());

    let (share, shared) = (Arc::clone(&shared.scans), Arc::clone(shared));
    let rows = source.into_stream(share, speed, move |_| {
        shared.db.read().as_ref().inspect(|db| db.health().request_scrub());
    });
    Box::pin(stream::iter([Ok(preface)]).chain(rows))
}

/// Reads a backup of `group` to its end and checks all that a restore would. Blocking.
///
/// # Errors
/// Says what is wrong with the backup.
pub fn verify_backup(group: &str, file: &mut dyn Read) -> Result<BackupInfo, RestoreError> {
    let (manifest, head) = read_preface(file)?;
    if manifest.group != group {
        return Err(RestoreError::Group { found: manifest.group, expected: group.to_owned() });
    }
    let mut checker = StreamChecker::default();
    read_pieces(file, |piece| checker.push(&head, piece, &mut |_| Ok(())))?;
    checker.check_end()?;
    Ok(info_of(manifest, &head))
}

/// Makes the directory of a sole voter from a backup. `config` names the group, its fresh
/// directory, and a raft id and an incarnation that the group never had. Blocking.
///
/// # Errors
/// Says what the operator can do. The directory is then as fresh as before.
pub fn restore<M: StateMachine>(
    config: &GroupConfig,
    file: &mut dyn Read,
) -> Result<BackupInfo, RestoreError> {
    config.check()?;
    let (manifest, mut head) = read_preface(file)?;
    if manifest.group != config.name {
        return Err(RestoreError::Group { found: manifest.group, expected: config.name.clone() });
    }
    let info = info_of(manifest, &head);

    let me = config.me();
    // A group of one process has no peers, which could mistake its new life for the old one.
    let was_alone = head.conf_state.voters == [me.raft_id] && head.members.len() <= 1
        || !head.members.is_empty() && head.members.iter().all(|old| old.address == me.address);
    let is_alone = config.member.is_none() && config.voters.is_empty() && !config.join && was_alone;
    let is_reused = head.former.contains(&me.raft_id)
        || head
            .members
            .iter()
            .any(|old| old.raft_id == me.raft_id || old.incarnation == me.incarnation);
    if is_reused && !is_alone {
        return Err(RestoreError::IdReused { raft_id: me.raft_id });
    }

    // The new replica is the only voter, and its indexes continue above those of the lost group.
    head.conf_state = ConfState { voters: vec![me.raft_id], ..ConfState::default() };
    head.former.extend(head.members.iter().map(|old| old.raft_id));
    head.former.retain(|raft_id| *raft_id != me.raft_id);
    head.members = vec![me];
    head.applied_index =
        head.applied_index.max(wire::clock::now_ms().saturating_mul(ENTRIES_PER_MS));

    let replica = ReplicaDir::lock(&config.disk)?;
    if replica.exists()? {
        return Err(RestoreError::NotEmpty { dir: PathBuf::from(config.disk.name()) });
    }
    replica.create(config.identity(), || write_replica_files::<M>(config, head, file))?;
    Ok(info)
}

/// Writes the files of a restored replica. Its log is empty. The first start resets it, because the
/// state has the mark.
fn write_replica_files<M: StateMachine>(
    config: &GroupConfig,
    head: SnapshotHead,
    file: &mut dyn Read,
) -> Result<(), RestoreError> {
    let reserve = open_reserve(config)?;
    let state = state_config::<M>(config, &reserve);
    let mut receiver = SnapshotReceiver::begin(state, &ReceiverSlot::default(), head, 0)?;

    read_pieces(file, |piece| receiver.push(piece))?;

    let (state, mut progress) = receiver.finish()?.install()?;
    let amended = state.amend(&mut progress, |batch| M::restored(batch, wire::clock::now_ms()));
    amended.map_err(SnapshotError::from)?;
    drop(state);
    create_log(config)?;
    Ok(())
}

fn read_pieces(
    file: &mut dyn Read,
    mut take: impl FnMut(&[u8]) -> Result<(), SnapshotError>,
) -> Result<(), RestoreError> {
    let mut piece = vec![0; SNAPSHOT_PIECE_BYTES];
    loop {
        match file.read(&mut piece)? {
            0 => return Ok(()),
            count => take(&piece[..count])?,
        }
    }
}

fn encode_preface(manifest: &Manifest, head: &[u8]) -> Bytes {
    let manifest = message_pack::encode(manifest);
    let mut out = BytesMut::from(&MAGIC[..]);
    out.put_u32_le(BACKUP_FORMAT);
    out.put_u32_le(manifest.len() as u32);
    out.put_slice(&manifest);
    let crc = crc_fast::crc32_iscsi(&out);
    out.put_u32_le(crc);
    out.put_u32_le(head.len() as u32);
    out.put_slice(head);
    out.freeze()
}

fn read_preface(file: &mut dyn Read) -> Result<(Manifest, SnapshotHead), RestoreError> {
    let mut checked = read_exactly(file, PREFIX_SIZE)?;
    let word = |at: usize, bytes: &[u8]| {
        u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
    };
    if !checked.starts_with(MAGIC) {
        return Err(RestoreError::NoBackup);
    }
    let (format, length) = (word(8, &checked), word(12, &checked) as usize);
    if format != BACKUP_FORMAT {
        return Err(SnapshotError::Format { found: format, known: BACKUP_FORMAT }.into());
    }
    if length > MANIFEST_BYTES_MAX {
        return Err(RestoreError::NoBackup);
    }

    checked.extend(read_exactly(file, length)?);
    let crc = read_exactly(file, 4)?;
    if crc_fast::crc32_iscsi(&checked) != word(0, &crc) {
        return Err(RestoreError::NoBackup);
    }
    let manifest =
        message_pack::decode(&checked[PREFIX_SIZE..]).map_err(|_| RestoreError::NoBackup)?;

    let length = word(0, &read_exactly(file, 4)?) as usize;
    if length > SNAPSHOT_HEAD_BYTES_MAX {
        return Err(RestoreError::NoBackup);
    }
    let head = SnapshotHead::decode(&read_exactly(file, length)?)?;
    Ok((manifest, head))
}

fn read_exactly(file: &mut dyn Read, length: usize) -> Result<Vec<u8>, RestoreError> {
    let mut bytes = vec![0; length];
    match file.read_exact(&mut bytes) {
        Ok(()) => Ok(bytes),
        Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => {
            Err(RestoreError::NoBackup)
        }
        Err(error) => Err(error.into()),
    }
}

fn info_of(manifest: Manifest, head: &SnapshotHead) -> BackupInfo {
    BackupInfo {
        group: manifest.group,
        taken_ms: manifest.taken_ms,
        cluster_id: head.cluster_id,
        applied_index: head.applied_index,
        state_hash: head.state_hash,
        members: head.members.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The released format: a change here needs a new version.
    #[test]
    fn the_preface_has_the_documented_bytes() {
        let manifest = Manifest { group: "om".to_owned(), taken_ms: 300 };
        let preface = encode_preface(&manifest, b"head");
        let text: String = preface.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(text, "465a4241434b5550010000000700000092a26f6dcd012ceb8c5e840400000068656164");
    }
}
