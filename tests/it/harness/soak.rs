//! Randomized fault tests run a few rounds in the suite, and at full length with `scripts/test
//! --profile soak`.

use anyhow::{Context, Result};
use rand::{SeedableRng, rngs::StdRng};

use super::note;

/// The number of rounds for the current profile.
pub(crate) fn rounds(in_suite: usize, in_soak: usize) -> usize {
    if is_soak() { in_soak } else { in_suite }
}

/// Runs the current profile's number of rounds with one random generator.
///
/// # Errors
/// The first failure, with its seed and round.
pub(crate) fn walk(
    (in_suite, in_soak): (usize, usize),
    mut round: impl FnMut(&mut StdRng) -> Result<()>,
) -> Result<()> {
    let (seed, mut random) = random();
    for number in 0..rounds(in_suite, in_soak) {
        round(&mut random).with_context(|| format!("seed {seed}, round {number}"))?;
    }
    Ok(())
}

/// Whether the soak profile is active.
pub(crate) fn is_soak() -> bool {
    variable("NEXTEST_PROFILE").is_some_and(|profile| profile == "soak")
}

/// Prints the seed, and returns it with a random generator. Property tests use the same seed. It is
/// fixed for the suite and new for each soak (.cargo/config.toml, scripts/test).
pub(crate) fn random() -> (u64, StdRng) {
    let given = variable("PROPTEST_RNG_SEED").and_then(|seed| seed.parse().ok());
    let seed = given.unwrap_or_default();
    note(&format!("seed {seed}"));
    (seed, StdRng::seed_from_u64(seed))
}

#[expect(clippy::disallowed_methods, reason = "environment variables select the random walk")]
fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok()
}
