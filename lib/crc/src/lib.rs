//! The CRCs of our formats and of S3, computed by `crc-fast`.
//!
//! That library marks its SIMD kernels `#[inline]`, so every crate that calls it compiles its own
//! copy, at its own optimization level. An unoptimized copy is dozens of times slower. This crate is
//! optimized in every profile and its functions are never inlined, so there is a single, fast copy.

pub use crc_fast::CrcAlgorithm;

/// Returns the CRC-32C of `data`.
#[inline(never)]
pub fn crc32c(data: &[u8]) -> u32 {
    crc_fast::crc32_iscsi(data)
}

/// Returns the CRC-32C of the concatenation of `parts`.
#[inline(never)]
pub fn crc32c_of_parts(parts: &[&[u8]]) -> u32 {
    // For a short message, a copy is much cheaper than setting up a `Digest`.
    let (mut joined, mut length) = ([0; 512], 0);
    for part in parts {
        let Some(space) = joined.get_mut(length..length + part.len()) else {
            let mut digest = Digest::new(CrcAlgorithm::Crc32Iscsi);
            parts.iter().for_each(|part| digest.update(part));
            return digest.finalize() as u32;
        };
        space.copy_from_slice(part);
        length += part.len();
    }
    crc32c(&joined[..length])
}

/// Returns the CRC-64/NVME of `data`.
#[inline(never)]
pub fn crc64_nvme(data: &[u8]) -> u64 {
    crc_fast::checksum(CrcAlgorithm::Crc64Nvme, data)
}

/// Returns the CRC of two concatenated messages, given their CRCs and the length of the second in
/// bytes.
#[inline(never)]
pub fn combine(algorithm: CrcAlgorithm, first: u64, second: u64, second_length: u64) -> u64 {
    crc_fast::checksum_combine(algorithm, first, second, second_length)
}

/// A CRC that is computed incrementally.
#[derive(Debug, Clone)]
pub struct Digest(crc_fast::Digest);

impl Digest {
    /// Starts the CRC of an empty message.
    #[inline(never)]
    pub fn new(algorithm: CrcAlgorithm) -> Self {
        Self(crc_fast::Digest::new(algorithm))
    }

    /// Appends bytes to the message.
    #[inline(never)]
    pub fn update(&mut self, data: &[u8]) {
        self.0.update(data);
    }

    /// Returns the CRC of the message so far. A 32-bit CRC is in the low bits.
    pub fn finalize(&self) -> u64 {
        self.0.finalize()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_have_the_crc_of_their_concatenation() {
        let bytes: Vec<u8> = (0..2000_u32).map(|number| (number * 7) as u8).collect();
        for length in [9, 511, 512, 513, 2000] {
            let parts = [&bytes[..3], &[], &bytes[3..9], &bytes[9..length]];
            assert_eq!(crc32c_of_parts(&parts), crc32c(&bytes[..length]));
        }
    }
}
