//! Checks the stream of a snapshot as a receiver does, but writes no state.

use std::io::{self, Read};

use super::{END_SIZE, KIND_END, KIND_ROW, ROW_BYTES_MAX, ROW_HEADER, SnapshotHead, damaged};
use crate::error::RestoreError;
use crate::store::{row_hash, unseal_row};

/// Reads a stream to its end. Checks each row by its checksum, and all by their number and hash.
pub(crate) fn check_stream(head: &SnapshotHead, stream: &mut dyn Read) -> Result<(), RestoreError> {
    let (mut rows, mut state_hash) = (0u64, 0u128);
    let mut record = [0; END_SIZE];
    let mut row = Vec::new();
    loop {
        fill(stream, &mut record[..1])?;
        match record[0] {
            KIND_ROW => fill(stream, &mut record[1..ROW_HEADER])?,
            KIND_END => break,
            _ => return Err(damaged("a record is of no known kind").into()),
        }

        let word = |at: usize| {
            u32::from_le_bytes(record[at..at + 4].try_into().expect("four bytes")) as usize
        };
        let (key_size, stored_size) = (word(3), word(7));
        let index = usize::from(u16::from_le_bytes([record[1], record[2]]));
        let table = head.tables.get(index).ok_or_else(|| damaged("a row is of no table"))?;
        if key_size + stored_size > ROW_BYTES_MAX {
            return Err(damaged("a row is too long").into());
        }

        row.resize(key_size + stored_size, 0);
        fill(stream, &mut row)?;
        let (row_key, stored) = row.split_at(key_size);
        let value = unseal_row(table, row_key, stored)
            .ok_or_else(|| damaged("a row does not fit its checksum"))?;
        rows += 1;
        state_hash = state_hash.wrapping_add(row_hash(table, row_key, value));
    }

    fill(stream, &mut record[1..])?;
    let mut end = [&[KIND_END][..], &rows.to_le_bytes(), &state_hash.to_le_bytes()].concat();
    end.extend(crc_fast::crc32_iscsi(&end).to_le_bytes());
    if end != record || state_hash != head.state_hash {
        return Err(damaged("its rows are not those that were sent").into());
    }
    if stream.read(&mut [0])? > 0 {
        return Err(damaged("bytes follow its end").into());
    }
    Ok(())
}

fn fill(stream: &mut dyn Read, bytes: &mut [u8]) -> Result<(), RestoreError> {
    stream.read_exact(bytes).map_err(|error| match error.kind() {
        io::ErrorKind::UnexpectedEof => damaged("it ends early").into(),
        _ => error.into(),
    })
}
