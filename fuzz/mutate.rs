//! A simple random mutator for runs in the test suite. libFuzzer uses its own.

use rand::{RngExt, rngs::SmallRng, seq::IndexedRandom};

use crate::INPUT_BYTES_MAX;

/// Boundary values for lengths and varints.
const EDGES: [u8; 5] = [0, 1, 0x7f, 0x80, 0xff];

/// Returns a random seed with one to four changes.
pub(crate) fn mutated(seeds: &[Vec<u8>], random: &mut SmallRng) -> Vec<u8> {
    let mut input = seeds.choose(random).expect("each target has a seed").clone();
    for _ in 0..random.random_range(1..=4) {
        let other = seeds.choose(random).expect("each target has a seed");
        change(&mut input, other, random);
    }
    input.truncate(INPUT_BYTES_MAX);
    input
}

/// Applies one change. Most keep the length, because an insertion misaligns the rest of a binary
/// format.
fn change(input: &mut Vec<u8>, other: &[u8], random: &mut SmallRng) {
    let Some(at) = position(input, random) else { return };
    let end = input.len().min(at + random.random_range(1..=8));
    match random.random_range(0..16) {
        0..=3 => input[at] ^= 1 << random.random_range(0..8),
        4..=6 => input[at] = random.random(),
        7..=9 => input[at] = input[at].wrapping_add_signed(random.random_range(-4..=4)),
        10..=11 => input[at..end].fill(EDGES[random.random_range(0..EDGES.len())]),
        12 => drop(input.drain(at..end)),
        13..=14 => {
            let from = position(other, random).unwrap_or(0);
            let taken = other[from..].iter().take(random.random_range(1..=64));
            input.splice(at..at, taken.copied());
        }
        _ => input.truncate(at),
    }
}

/// Picks a position, usually of a non-zero byte, because pages are mostly padding.
fn position(bytes: &[u8], random: &mut SmallRng) -> Option<usize> {
    let last = bytes.len().checked_sub(1)?;
    let at = random.random_range(0..=last);
    if random.random_ratio(1, 4) {
        return Some(at);
    }
    let tries = std::iter::repeat_with(|| random.random_range(0..=last));
    Some(tries.take(64).find(|at| bytes[*at] != 0).unwrap_or(at))
}
