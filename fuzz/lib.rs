//! Runs fuzz targets. A target is a unit test next to its parser. In the test suite it gets its
//! seeds and some mutations of them. When built by `fuzz/run`, the same test runs under libFuzzer.
//! See docs/internals/fuzzing.md.

mod allocations;
#[cfg(feature = "libfuzzer")]
mod libfuzzer;
mod mutate;

use std::{
    env, fs, panic,
    path::{Path, PathBuf},
};

use rand::{RngExt, SeedableRng, rngs::SmallRng};

/// The number of mutated inputs per target in the test suite.
const MUTATIONS: usize = 2000;
/// Maximum input length. `fuzz/run` passes the same limit to libFuzzer.
const INPUT_BYTES_MAX: usize = 16 * 1024;
/// The largest single allocation that a target may make. Fixed-size buffers take up to 8 MiB.
const ALLOCATION_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Parses an input, and panics if a property does not hold.
pub type Target = fn(&[u8]) -> Outcome;

/// The parser's verdict on an input. Each seed's name states the expected verdict, so a stale seed
/// fails the test.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The input was parsed completely.
    Accepted,
    /// Parsing failed. Expected for the seeds named `refused-*`.
    Refused,
}

impl Outcome {
    /// `Accepted` if the condition holds.
    #[must_use]
    pub const fn accepted_if(condition: bool) -> Self {
        if condition { Self::Accepted } else { Self::Refused }
    }
}

/// Runs the target whose seeds are in `fuzz/seeds/NAME`.
///
/// # Panics
/// If the target panics. The message names a file that holds the input.
pub fn run(name: &str, target: Target) {
    #[cfg(feature = "libfuzzer")]
    if let Some(arguments) = env::var_os("FUZZ_ARGUMENTS") {
        return libfuzzer::run(target, &arguments);
    }
    let seeds = replay_seeds(name, target);
    let number = env::var_os("PROPTEST_RNG_SEED").and_then(|text| text.to_str()?.parse().ok());
    let number = number.unwrap_or(0);
    let mut random = SmallRng::seed_from_u64(number);
    for _ in 0..MUTATIONS {
        let input = mutate::mutated(&seeds, &mut random);
        let passed = panic::catch_unwind(|| call(target, &input)).is_ok();
        assert!(passed, "PROPTEST_RNG_SEED={number}: see {}", save(name, &input).display());
    }
}

/// Splits `bytes` into pieces of 1 to 32 bytes, as reads might. The split depends only on the
/// length.
pub fn chunks(mut bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut random = SmallRng::seed_from_u64(bytes.len() as u64);
    std::iter::from_fn(move || {
        let longest = 1 << random.random_range(0..=5);
        let length = random.random_range(1..=longest).min(bytes.len());
        bytes.split_off(..length).filter(|chunk| !chunk.is_empty())
    })
}

/// Returns the first line, without its line feed, and the rest.
#[must_use]
pub fn split_line(bytes: &[u8]) -> (&[u8], &[u8]) {
    let mut parts = bytes.splitn(2, |byte| *byte == b'\n');
    (parts.next().unwrap_or_default(), parts.next().unwrap_or_default())
}

/// Runs the target on each seed, and returns the seeds sorted by name.
fn replay_seeds(name: &str, target: Target) -> Vec<Vec<u8>> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("seeds").join(name);
    let items = fs::read_dir(directory).expect("each target has a directory of seeds");
    let mut paths: Vec<PathBuf> = items.map(|item| item.expect("a seed's name").path()).collect();
    paths.sort();
    let replay = |path: &PathBuf| {
        let seed = fs::read(path).expect("a seed can be read");
        let is_refused =
            path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"refused-"));
        let outcome = panic::catch_unwind(|| call(target, &seed)).ok();
        assert_eq!(outcome, Some(Outcome::accepted_if(!is_refused)), "{}", path.display());
        seed
    };
    paths.iter().map(replay).collect()
}

/// Calls the target, and checks that it made no oversized allocation.
fn call(target: Target, input: &[u8]) -> Outcome {
    allocations::take_largest();
    let outcome = target(input);
    let largest = allocations::take_largest();
    assert!(largest <= ALLOCATION_BYTES_MAX, "{largest} bytes were allocated at once");
    outcome
}

#[expect(clippy::disallowed_methods, reason = "a failed input needs no sync")]
fn save(name: &str, input: &[u8]) -> PathBuf {
    let path = env::temp_dir().join(format!("fuzz-{name}-{}", std::process::id()));
    fs::write(&path, input).expect("the failed input can be saved");
    path
}
