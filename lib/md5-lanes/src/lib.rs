//! Computes the MD5 of several messages at once.
//!
//! Each step of MD5 needs the result of the one before, so one message cannot use more than a small
//! part of a core. Several messages can, because each is one lane of the core's vectors: eight with
//! AVX2, sixteen with AVX-512, four elsewhere. All of them together take one to two times as long
//! as one message alone.
//!
//! Not here: which messages are hashed together (`gateway::limits::shared_md5`).

mod rounds;
mod scalar;
mod vector;

use std::slice::Iter;

use scalar::compress;
use vector::{LANES_MAX, compress_together, lanes};

/// What MD5 compresses at once.
type Block = [u8; 64];

/// MD5 of a message that arrives in pieces.
#[derive(Debug, Clone)]
pub struct Md5 {
    state: [u32; 4],
    /// Number of bytes so far.
    length: u64,
    /// Begins with the bytes after the last whole block.
    rest: Block,
}

impl Default for Md5 {
    fn default() -> Self {
        Self { state: [0x67452301, 0xefcdab89, 0x98badcfe, 0x10325476], length: 0, rest: [0; 64] }
    }
}

impl Md5 {
    /// Returns the digest of a whole message.
    pub fn digest(message: &[u8]) -> [u8; 16] {
        let mut md5 = Self::default();
        md5.update(message);
        md5.finish()
    }

    /// Adds the next bytes of the message.
    pub fn update(&mut self, data: &[u8]) {
        let blocks = self.split(data);
        compress(&mut self.state, blocks);
    }

    /// Returns the digest of the message.
    pub fn finish(mut self) -> [u8; 16] {
        let bits = self.length.wrapping_mul(8);
        // A one bit, and zeros until only the length is missing.
        let zeros = (64 + 55 - self.length % 64) % 64;
        self.update(&[0x80]);
        self.update(&[0; 64][..zeros as usize]);
        self.update(&bits.to_le_bytes());

        let mut digest = [0; 16];
        for (bytes, word) in digest.as_chunks_mut().0.iter_mut().zip(self.state) {
            *bytes = word.to_le_bytes();
        }
        digest
    }

    /// Adds the next bytes, except for the whole blocks among them. The caller must compress the
    /// returned blocks before it adds more.
    fn split<'a>(&mut self, mut data: &'a [u8]) -> &'a [Block] {
        let held = (self.length % 64) as usize;
        self.length += data.len() as u64;
        if held > 0 {
            let missing = data.split_off(..data.len().min(64 - held)).unwrap_or_default();
            self.rest[held..held + missing.len()].copy_from_slice(missing);
            if held + missing.len() < 64 {
                return &[];
            }
            compress(&mut self.state, &[self.rest]);
        }

        let (blocks, rest) = data.as_chunks();
        self.rest[..rest.len()].copy_from_slice(rest);
        blocks
    }
}

/// Returns how many messages this machine hashes at once.
pub fn messages_at_once() -> usize {
    lanes()
}

/// Adds to each message its next pieces.
pub fn update_together<T: AsRef<[u8]>>(messages: &mut [(Md5, Vec<T>)]) {
    for group in messages.chunks_mut(lanes()) {
        let mut lanes: Vec<Lane<'_, T>> = group
            .iter_mut()
            .map(|(md5, pieces)| Lane { md5, blocks: &[], pieces: pieces.iter() })
            .collect();

        loop {
            lanes.retain_mut(Lane::fill);
            match &mut lanes[..] {
                [] => break,
                [lane] => compress(&mut lane.md5.state, std::mem::take(&mut lane.blocks)),
                lanes => step(lanes),
            }
        }
    }
}

/// A message that is being hashed beside others.
struct Lane<'a, T> {
    md5: &'a mut Md5,
    /// Blocks that have not been compressed yet.
    blocks: &'a [Block],
    /// The pieces after them.
    pieces: Iter<'a, T>,
}

impl<T: AsRef<[u8]>> Lane<'_, T> {
    /// Makes sure that there are blocks to compress. Returns false at the end of the pieces.
    fn fill(&mut self) -> bool {
        while self.blocks.is_empty() {
            let Some(piece) = self.pieces.next() else { return false };
            self.blocks = self.md5.split(piece.as_ref());
        }
        true
    }
}

/// Compresses as many blocks of each lane as all of them have.
fn step<T>(lanes: &mut [Lane<'_, T>]) {
    let count = lanes.iter().map(|lane| lane.blocks.len()).min().unwrap_or(0);
    // Lanes without a message repeat the first one.
    let mut states = [lanes[0].md5.state; LANES_MAX];
    let mut blocks = [&lanes[0].blocks[..count]; LANES_MAX];
    for (index, lane) in lanes.iter_mut().enumerate() {
        states[index] = lane.md5.state;
        (blocks[index], lane.blocks) = lane.blocks.split_at(count);
    }

    compress_together(&mut states, &blocks);
    for (lane, state) in lanes.iter_mut().zip(states) {
        lane.md5.state = state;
    }
}

#[cfg(test)]
mod tests {
    use md5::Digest;
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    /// A message, as the lengths of its pieces in several rounds.
    fn lengths() -> impl Strategy<Value = Vec<Vec<usize>>> {
        vec(vec(prop_oneof![0..4_usize, 55..70_usize, 0..2000_usize], 0..4), 3)
    }

    proptest! {
        #[test]
        fn digests_are_those_of_md5(messages in vec(lengths(), 1..20), seed: u8) {
            let mut expected = vec![md5::Md5::new(); messages.len()];
            let mut actual = vec![Md5::default(); messages.len()];
            let mut next = seed;

            for round in 0..3 {
                let mut together = Vec::new();
                for (index, message) in messages.iter().enumerate() {
                    let pieces: Vec<Vec<u8>> = message[round].iter().map(|length| {
                        (0..*length).map(|_| {
                            next = next.wrapping_mul(5).wrapping_add(17);
                            next ^ index as u8
                        }).collect()
                    }).collect();
                    pieces.iter().for_each(|piece| expected[index].update(piece));
                    together.push((actual[index].clone(), pieces));
                }
                update_together(&mut together);
                actual = together.into_iter().map(|(md5, _)| md5).collect();
            }

            for (actual, expected) in actual.into_iter().zip(expected) {
                prop_assert_eq!(actual.finish(), <[u8; 16]>::from(expected.finalize()));
            }
        }
    }
}
