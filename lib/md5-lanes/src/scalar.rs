//! MD5's compression function for a single message.
//!
//! Its speed is limited by one chain of dependent instructions: each round needs `b`, the result of
//! the round before. So a round first adds up everything that does not depend on `b`, which the CPU
//! can do ahead of time. That is a quarter faster than the `md-5` crate.

use std::hint::black_box;

use crate::Block;
use crate::rounds::{SINES, rotation, word_index};

/// Compresses the blocks into the state.
pub(crate) fn compress(state: &mut [u32; 4], blocks: &[Block]) {
    // The compiler moves known constants to the end of a sum, where they would lengthen the chain.
    let sines = black_box(&SINES);

    let mut current = *state;
    for block in blocks {
        let mut next = current;
        macro_rules! rounds {
            ($($round:literal)*) => { $( next = round::<$round>(next, block, sines); )* }
        }
        rounds!(0 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15);
        rounds!(16 17 18 19 20 21 22 23 24 25 26 27 28 29 30 31);
        rounds!(32 33 34 35 36 37 38 39 40 41 42 43 44 45 46 47);
        rounds!(48 49 50 51 52 53 54 55 56 57 58 59 60 61 62 63);
        for (word, next) in current.iter_mut().zip(next) {
            *word = word.wrapping_add(next);
        }
    }
    *state = current;
}

/// One of the 64 rounds of RFC 1321.
#[inline(always)]
fn round<const ROUND: usize>([a, b, c, d]: [u32; 4], block: &Block, sines: &[u32; 64]) -> [u32; 4] {
    let word = u32::from_le_bytes(block.as_chunks().0[word_index(ROUND)]);
    let early = a.wrapping_add(word.wrapping_add(sines[ROUND]));
    let sum = match ROUND / 16 {
        0 => early.wrapping_add(d ^ (b & (c ^ d))),
        1 => early.wrapping_add(c & !d).wrapping_add(d & b),
        2 => early.wrapping_add(b ^ (c ^ d)),
        _ => early.wrapping_add(c ^ (b | !d)),
    };
    [d, b.wrapping_add(sum.rotate_left(rotation(ROUND))), b, c]
}
