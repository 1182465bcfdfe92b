//! Takes inputs apart, and turns them into files.

use std::sync::Arc;

use memchr::memmem;
use platform::disk::{BlockFile, DiskIo, OpenMode};
use platform::simulated::SimulatedDisk;

/// Separates the sections of an input. Unlike a length, it stays right when bytes are inserted.
pub(crate) const SEPARATOR: &[u8] = b"\n~~\n";

/// Returns the sections of an input.
pub(crate) fn sections(input: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut start = 0;
    memmem::find_iter(input, SEPARATOR).chain([input.len()]).map(move |end| {
        let section = &input[start..end];
        start = end + SEPARATOR.len();
        section
    })
}

/// Returns the first sections of an input. Missing ones are empty.
pub(crate) fn split<const N: usize>(input: &[u8]) -> [&[u8]; N] {
    let mut sections = sections(input);
    std::array::from_fn(|_| sections.next().unwrap_or_default())
}

/// Returns a size of pieces in which to deliver an input. It varies with the input's length.
pub(crate) fn piece_size(input: &[u8]) -> usize {
    1 + input.len() % 61
}

/// Replaces the first occurrence of `placeholder`, if there is one.
pub(crate) fn replace(bytes: &[u8], placeholder: &[u8], value: &[u8]) -> Vec<u8> {
    match memmem::find(bytes, placeholder) {
        Some(at) => [&bytes[..at], value, &bytes[at + placeholder.len()..]].concat(),
        None => bytes.to_vec(),
    }
}

/// Overwrites the bytes at an offset.
pub(crate) fn put(bytes: &mut [u8], at: usize, value: &[u8]) {
    bytes[at..at + value.len()].copy_from_slice(value);
}

/// Returns `bytes`, cut or filled with zeros to `length`.
pub(crate) fn resized(bytes: &[u8], length: usize) -> Vec<u8> {
    let mut resized = vec![0; length];
    put(&mut resized, 0, &bytes[..bytes.len().min(length)]);
    resized
}

/// Reads a little-endian number.
pub(crate) fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_le_bytes(*bytes.get(at..)?.first_chunk()?))
}

/// Encodes numbers as little-endian.
pub(crate) fn words(numbers: &[u64]) -> Vec<u8> {
    numbers.iter().flat_map(|number| number.to_le_bytes()).collect()
}

/// Encodes the length of `bytes` as little-endian.
pub(crate) fn length(bytes: &[u8]) -> [u8; 4] {
    (bytes.len() as u32).to_le_bytes()
}

/// Joins the parts, and appends their CRC32C.
pub(crate) fn with_crc(parts: &[&[u8]]) -> Vec<u8> {
    let mut bytes = parts.concat();
    bytes.extend(crc::crc32c(&bytes).to_le_bytes());
    bytes
}

/// Damages a file whose checksums are filled in. Each edit has two bytes of offset and one of bits
/// to flip.
pub(crate) fn damage(file: &mut [u8], edits: &[u8]) {
    for &[low, high, bits] in edits.as_chunks().0 {
        if let Some(byte) = file.get_mut(usize::from(u16::from_le_bytes([low, high]))) {
            *byte ^= bits;
        }
    }
}

/// Returns an empty disk in memory.
pub(crate) fn disk() -> Arc<dyn DiskIo> {
    Arc::new(SimulatedDisk::new(1 << 30))
}

/// Creates a file on a disk in memory.
pub(crate) fn file(disk: &dyn DiskIo, name: &str, bytes: &[u8]) -> Arc<dyn BlockFile> {
    let file = disk.open(name, OpenMode::Fresh).expect("the disk has no faults");
    file.write_at(0, &[bytes]).expect("the disk has room");
    file
}
