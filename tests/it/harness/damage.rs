//! Damages a bbolt file as a disk does that acknowledges writes and then loses power.

use rand::{RngExt, SeedableRng, rngs::SmallRng};

pub(crate) const BLOCK: usize = 4096;

/// Returns `new`, with the old content in a third of its blocks. The meta pages stay new.
pub(crate) fn mixed(old: &[u8], new: &[u8], seed: u64) -> Vec<u8> {
    let (mut random, mut file) = (SmallRng::seed_from_u64(seed), new.to_vec());
    for (number, block) in file.as_chunks_mut::<BLOCK>().0.iter_mut().enumerate().skip(2) {
        if random.random_ratio(1, 3) {
            *block = *old.as_chunks().0.get(number).unwrap_or(&[0; BLOCK]);
        }
    }
    file
}
