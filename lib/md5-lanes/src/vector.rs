//! MD5's compression function on vectors, each lane of which belongs to another message.
//!
//! `fearless_simd` compiles this for each kind of vector, and chooses one when the program runs.
//! Everything here must be inlined into its call, or the compiler does not know which instructions
//! it may use.

use fearless_simd::prelude::*;
use fearless_simd::{Level, Simd, dispatch};

use crate::Block;
use crate::rounds::{SINES, rotation, word_index};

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
    let mixed = match ROUND / 16 {
        0 => d ^ (b & (c ^ d)),
        1 => (d & b) + (c & !d),
        2 => b ^ c ^ d,
        _ => c ^ (b | !d),
    };

    let sum = a + mixed + (words[word_index(ROUND)] + V::splat(simd, SINES[ROUND]));
    let rotation = rotation(ROUND);
    [d, b + (sum << rotation | sum >> (32 - rotation)), b, c]
}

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
