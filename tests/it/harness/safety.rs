//! Safety properties that must hold in every run: no write is lost beyond what was reported,
//! linearizable reads are not stale, one generation serves, each term has one leader, all members
//! hold the same data, and access is granted only to those who are entitled to it.
//!
//! Failed process tests are retried, which could hide a violation. So a violation is written to a
//! file before the test fails, and `scripts/test` fails even if a retry passes. Only a definite
//! answer is a violation: return a timeout or a connection error with `?` first, and do not use
//! these checks in a poll that may still succeed.

use std::{
    fmt::Debug,
    fs::{self, File},
    io::Write as _,
    panic::Location,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, anyhow, ensure};

/// Like [`anyhow::ensure`], for a safety property.
macro_rules! ensure_safety {
    ($condition:expr, $($message:tt)+) => {
        if !$condition {
            return Err($crate::harness::safety::broken(&format!($($message)+)));
        }
    };
}
pub(crate) use ensure_safety;

/// Like [`ensure_safety`], for data that was read and the data that must be there.
macro_rules! ensure_safety_eq {
    ($found:expr, $expected:expr $(,)?) => {
        $crate::harness::safety::ensure_safety_eq!($found, $expected, "{}:{}", file!(), line!())
    };
    ($found:expr, $expected:expr, $($message:tt)+) => {
        match (&$found, &$expected) {
            (found, expected) => $crate::harness::safety::ensure_safety!(
                *found == *expected,
                "{}: found {found:?}, expected {expected:?}",
                format!($($message)+)
            ),
        }
    };
}
pub(crate) use ensure_safety_eq;

/// Returns the error of a call that must not succeed. Its success is a safety violation.
pub(crate) fn refused<T: Debug, E>(call: &str, result: Result<T, E>) -> Result<E> {
    match result {
        Ok(response) => Err(broken(&format!("{call} succeeded: {response:?}"))),
        Err(error) => Ok(error),
    }
}

/// Compares the refusal of a call with the expected one, where `None` stands for success. Access
/// that should have been refused is a safety violation; any other difference is an ordinary failure.
#[track_caller]
#[expect(clippy::needless_pass_by_value, reason = "callers pass temporaries")]
pub(crate) fn check_access<E: Debug + PartialEq>(
    refusal: Option<E>,
    expected: Option<E>,
) -> Result<()> {
    let call = Location::caller();
    ensure_safety!(
        refusal.is_some() || expected.is_none(),
        "{call}: granted, expected {expected:?}"
    );
    ensure!(refusal == expected, "{call}: {refusal:?}, expected {expected:?}");
    Ok(())
}

/// Records a safety violation below `target/broken`, and returns the error to fail with.
pub(crate) fn broken(what: &str) -> anyhow::Error {
    let error = anyhow!("safety violation: {what}");
    match write_down(what) {
        Ok(()) => error,
        Err(failed) => error.context(format!("cannot record the violation: {failed:#}")),
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "the test runner passes the test's name in the environment"
)]
fn write_down(what: &str) -> Result<()> {
    let default = || Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("broken");
    let dir = std::env::var_os("BROKEN_DIR").map_or_else(default, PathBuf::from);
    // Under `cargo test`, only the test's initial thread has its name.
    let test = std::env::var("NEXTEST_TEST_NAME")
        .ok()
        .or_else(|| std::thread::current().name().map(str::to_owned))
        .unwrap_or_else(|| "unnamed".to_owned());
    fs::create_dir_all(&dir).with_context(|| format!("create {}", dir.display()))?;
    let file = dir.join(test);
    let opened = File::options().create(true).append(true).open(&file);
    let written = opened.and_then(|mut record| writeln!(record, "{what}"));
    written.with_context(|| format!("write {}", file.display()))
}
