//! Safety properties that must hold in every run: acknowledged writes survive, linearizable reads
//! are not stale, each term has one leader, and all members hold the same data.
//!
//! Failed process tests are retried, which could hide a violation. So a violation is written to a
//! file before the test fails, and `scripts/test` fails even if a retry passes.

use std::{fs, path::Path};

use anyhow::{Context, Result, anyhow};

/// Like [`anyhow::ensure`], for a safety property.
macro_rules! ensure_kept {
    ($condition:expr, $($message:tt)+) => {
        if !$condition {
            return Err($crate::harness::promise::broken(&format!($($message)+)));
        }
    };
}
pub(crate) use ensure_kept;

/// Records a safety violation in `target/broken/TEST`, and returns the error to fail with.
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
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("broken");
    // Under `cargo test`, only the test's initial thread has its name.
    let test = std::env::var("NEXTEST_TEST_NAME")
        .ok()
        .or_else(|| std::thread::current().name().map(str::to_owned))
        .unwrap_or_else(|| "unnamed".to_owned());
    fs::create_dir_all(&dir).with_context(|| format!("create {}", dir.display()))?;
    let file = dir.join(test);
    fs::write(&file, format!("{what}\n")).with_context(|| format!("write {}", file.display()))
}
