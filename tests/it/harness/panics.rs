//! Finds panics of this project's programs in their logs and output, and records each as a safety
//! violation unless the test declared it.
//!
//! The checks run in destructors, which must go on to stop processes. So they do not fail the test
//! itself: the record fails `scripts/test`.

use parking_lot::Mutex;

use super::{note, safety};

/// What Rust's runtime prints for a panic and for a stack overflow.
const SIGNS: [&str; 2] = [" panicked at ", " has overflowed its stack"];

/// Part of the location of any panic in redb, which a damaged store file can cause.
pub(crate) const IN_REDB: &str = "/redb-";

/// The parts of a panic in released agents that exit while they verify a backup. The agent under
/// test gives its threads other names.
const IN_RELEASED_AGENT: [&str; 2] = ["thread 'tokio-rt-worker'", "but it is being shutdown"];

/// nextest runs each test in its own process, so these belong to one test.
static DECLARED: Mutex<Vec<Vec<&str>>> = Mutex::new(Vec::new());

/// Allows panics whose location or message contains `text`, for the rest of this test.
pub(crate) fn declare(text: &'static str) {
    DECLARED.lock().push(vec![text]);
}

/// Allows the known panic of released agents, for the rest of this test.
pub(super) fn declare_for_release() {
    DECLARED.lock().push(IN_RELEASED_AGENT.to_vec());
}

/// Records the first undeclared panic in the output of `source`.
pub(crate) fn check_output(source: &str, output: &str) {
    let declared = DECLARED.lock().clone();
    let found = SIGNS.iter().flat_map(|sign| output.match_indices(sign));
    let mut panics = found.map(|(at, _)| {
        let start = output.split_at(at).0.rfind('\n').map_or(0, |newline| newline + 1);
        // The message follows on the next line.
        output.split_at(start).1.lines().take(2).collect::<Vec<_>>().join(" ")
    });
    let is_declared =
        |panic: &str| declared.iter().any(|parts| parts.iter().all(|part| panic.contains(part)));
    if let Some(panic) = panics.find(|panic| !is_declared(panic)) {
        let violation = safety::broken(&format!("undeclared panic in {source}: {panic}"));
        note(&format!("{violation:#}"));
    }
}
