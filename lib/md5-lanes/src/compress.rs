//! MD5's compression function on vectors, each lane of which belongs to another message.
//!
//! `fearless_simd` compiles this for each kind of vector, and chooses one when the program runs.
//! Everything here must be inlined into its call, or the compiler does not know which instructions
//! it may use.

use fearless_simd::prelude::*;
use fearless_simd::{Level, Simd, dispatch};

use crate::Block;

/// The largest number of lanes of any machine.
pub(crate) const LANES_MAX: usize = 16;

/// Returns the number of lanes of this machine's vectors. Returns 1 if it has none, because plain
/// code is fastest with one message after the other.
pub(crate) fn lanes() -> usize {
    #[inline(always)]
    fn lanes<S: Simd>(_: S) -> usize {
        S::u32s::LEN
    }
    let level = Level::new();
    if level.is_fallback() { 1 } else { dispatch!(level, simd => lanes(simd)).min(LANES_MAX) }
}

/// Compresses the blocks of each message into its state. All messages have the same number of
/// blocks. Those after [`lanes`] are ignored.
pub(crate) fn compress_together(
    states: &mut [[u32; 4]; LANES_MAX],
    blocks: &[&[Block]; LANES_MAX],
) {
    #[inline(always)]
    fn natively<S: Simd>(
        simd: S,
        states: &mut [[u32; 4]; LANES_MAX],
        blocks: &[&[Block]; LANES_MAX],
    ) {
        compress::<S, S::u32s>(simd, states, blocks);
    }
    dispatch!(Level::new(), simd => natively(simd, states, blocks));
}

/// Does the work of [`compress_together`] with vectors of the type `V`.
#[inline(always)]
fn compress<S: Simd, V: SimdInt<S, Element = u32>>(
    simd: S,
    states: &mut [[u32; 4]; LANES_MAX],
    blocks: &[&[Block]; LANES_MAX],
) {
    let mut state: [V; 4] = std::array::from_fn(|word| V::from_fn(simd, |lane| states[lane][word]));

    for index in 0..blocks[0].len() {
        let words = words(simd, blocks, index);
        let mut next = state;
        macro_rules! rounds {
            ($($round:literal)*) => { $( next = round::<S, V, $round>(simd, next, &words); )* }
        }
        // The compiler would not unroll a loop, which takes half as long again.
        rounds!(0 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15);
        rounds!(16 17 18 19 20 21 22 23 24 25 26 27 28 29 30 31);
        rounds!(32 33 34 35 36 37 38 39 40 41 42 43 44 45 46 47);
        rounds!(48 49 50 51 52 53 54 55 56 57 58 59 60 61 62 63);
        for (word, next) in state.iter_mut().zip(next) {
            *word += next;
        }
    }

    for (word, lanes) in state.iter().enumerate() {
        for (state, lane) in states.iter_mut().zip(lanes.as_slice()) {
            state[word] = *lane;
        }
    }
}

/// Returns the sixteen words of a block, each as a vector with that word of every message.
#[inline(always)]
fn words<S: Simd, V: SimdInt<S, Element = u32>>(
    simd: S,
    blocks: &[&[Block]; LANES_MAX],
    index: usize,
) -> [V; 16] {
    let mut vectors = [V::splat(simd, 0); 16];
    for (number, vector) in vectors.iter_mut().enumerate() {
        let first = number * V::LEN;
        let (words, _) = blocks[first / 16][index].as_chunks();
        *vector = V::from_fn(simd, |lane| u32::from_le_bytes(words[first % 16 + lane]));
    }

    // Now the number of the message is the upper part of an element's position, and that of the
    // word the lower part. Interleaving the two halves moves the highest bit of each position to
    // its end. After all bits of the message have moved, the parts are exchanged.
    for _ in 0..V::LEN.ilog2() {
        let old = vectors;
        for pair in 0..8 {
            (vectors[2 * pair], vectors[2 * pair + 1]) = old[pair].interleave(old[pair + 8]);
        }
    }
    vectors
}

/// One of the 64 rounds of RFC 1321.
#[inline(always)]
fn round<S: Simd, V: SimdInt<S, Element = u32>, const ROUND: usize>(
    simd: S,
    [a, b, c, d]: [V; 4],
    words: &[V; 16],
) -> [V; 4] {
    let (mixed, word) = match ROUND / 16 {
        0 => (d ^ (b & (c ^ d)), ROUND),
        1 => ((d & b) + (c & !d), 5 * ROUND + 1),
        2 => (b ^ c ^ d, 3 * ROUND + 5),
        _ => (c ^ (b | !d), 7 * ROUND),
    };

    let sum = a + mixed + (words[word % 16] + V::splat(simd, SINES[ROUND]));
    let rotation = ROTATIONS[ROUND / 16][ROUND % 4];
    [d, b + (sum << rotation | sum >> (32 - rotation)), b, c]
}

/// By how many bits each round rotates.
const ROTATIONS: [[u32; 4]; 4] =
    [[7, 12, 17, 22], [5, 9, 14, 20], [4, 11, 16, 23], [6, 10, 15, 21]];

/// The constant of each round: the first 32 binary digits of `|sin(round + 1)|`.
const SINES: [u32; 64] = [
    0xd76aa478, 0xe8c7b756, 0x242070db, 0xc1bdceee, 0xf57c0faf, 0x4787c62a, 0xa8304613, 0xfd469501,
    0x698098d8, 0x8b44f7af, 0xffff5bb1, 0x895cd7be, 0x6b901122, 0xfd987193, 0xa679438e, 0x49b40821,
    0xf61e2562, 0xc040b340, 0x265e5a51, 0xe9b6c7aa, 0xd62f105d, 0x02441453, 0xd8a1e681, 0xe7d3fbc8,
    0x21e1cde6, 0xc33707d6, 0xf4d50d87, 0x455a14ed, 0xa9e3e905, 0xfcefa3f8, 0x676f02d9, 0x8d2a4c8a,
    0xfffa3942, 0x8771f681, 0x6d9d6122, 0xfde5380c, 0xa4beea44, 0x4bdecfa9, 0xf6bb4b60, 0xbebfbc70,
    0x289b7ec6, 0xeaa127fa, 0xd4ef3085, 0x04881d05, 0xd9d4d039, 0xe6db99e5, 0x1fa27cf8, 0xc4ac5665,
    0xf4292244, 0x432aff97, 0xab9423a7, 0xfc93a039, 0x655b59c3, 0x8f0ccc92, 0xffeff47d, 0x85845dd1,
    0x6fa87e4f, 0xfe2ce6e0, 0xa3014314, 0x4e0811a1, 0xf7537e82, 0xbd3af235, 0x2ad7d2bb, 0xeb86d391,
];

#[cfg(test)]
mod tests {
    use fearless_simd::u32x16;

    use super::*;

    /// Few machines have vectors of sixteen lanes. Here they may consist of several shorter ones.
    #[test]
    fn sixteen_lanes_work() {
        #[inline(always)]
        fn sixteen<S: Simd>(
            simd: S,
            states: &mut [[u32; 4]; LANES_MAX],
            blocks: &[&[Block]; LANES_MAX],
        ) {
            compress::<S, u32x16<S>>(simd, states, blocks);
        }

        let bytes: Vec<u8> = (0..LANES_MAX * 192).map(|index| (index * index / 7) as u8).collect();
        let blocks = std::array::from_fn(|lane| &bytes.as_chunks().0[lane * 3..][..3]);
        let mut states = std::array::from_fn(|lane| [1, 2, 3, lane as u32]);
        let mut expected = states;

        dispatch!(Level::new(), simd => sixteen(simd, &mut states, &blocks));
        for (state, blocks) in expected.iter_mut().zip(blocks) {
            md5::block_api::compress(state, blocks);
        }
        assert_eq!(states, expected);
    }
}
