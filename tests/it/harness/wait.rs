//! Polls a condition with a timeout. Use this instead of sleeping.

use std::{
    fmt::Debug,
    time::{Duration, Instant},
};

use anyhow::{Result, bail};

const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(600);

/// Polling takes at most half of the time, and a fifth once the wait has become long.
fn pause(took: Duration, waited: Duration) -> Duration {
    (waited / 10).clamp(took, took * 4).clamp(PAUSE_MIN, PAUSE_MAX)
}

/// Polls `ask` until it returns `Ok`.
///
/// # Errors
/// After `limit`, with `what` and the last error.
#[expect(clippy::disallowed_methods, reason = "system tests use real time")]
pub(crate) async fn until<T, E, F, Fut>(limit: Duration, what: &str, mut ask: F) -> Result<T>
where
    F: FnMut() -> Fut,
    Fut: Future<Output = Result<T, E>>,
    E: Debug,
{
    let start = Instant::now();
    loop {
        let requested = Instant::now();
        let last = match ask().await {
            Ok(answer) => return Ok(answer),
            Err(error) => error,
        };
        if start.elapsed() > limit {
            bail!("timed out after {limit:?} waiting until {what}; last: {last:?}");
        }
        tokio::time::sleep(pause(requested.elapsed(), start.elapsed())).await;
    }
}

/// The blocking version of [`until`].
#[expect(clippy::disallowed_methods, reason = "system tests use real time")]
pub(crate) fn until_blocking<T, E: Debug>(
    limit: Duration,
    what: &str,
    mut ask: impl FnMut() -> Result<T, E>,
) -> Result<T> {
    let start = Instant::now();
    loop {
        let requested = Instant::now();
        let last = match ask() {
            Ok(answer) => return Ok(answer),
            Err(error) => error,
        };
        if start.elapsed() > limit {
            bail!("timed out after {limit:?} waiting until {what}; last: {last:?}");
        }
        std::thread::sleep(pause(requested.elapsed(), start.elapsed()));
    }
}
