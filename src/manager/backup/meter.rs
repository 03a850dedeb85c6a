//! Counts the bytes of a pass over backup data, so that another thread can show its progress.

use std::{
    io::{self, Read},
    sync::Arc,
    time::{Duration, Instant},
};

use base::{Clock as _, SystemClock, shown_transfer};
use parking_lot::Mutex;

/// The rate and the remaining time are not shown after this long without progress.
const FORECAST_AGE_MAX: Duration = Duration::from_secs(10);

/// The progress of the current pass. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct Meter {
    pass: Arc<Mutex<Option<Pass>>>,
    notice: Arc<Mutex<Option<String>>>,
}

#[derive(Debug, Clone, Copy)]
struct Pass {
    name: &'static str,
    bytes: u64,
    total: u64,
    started: Instant,
    /// The time until the last bytes arrived. The text therefore stops changing in a stall.
    elapsed: Duration,
}

impl Pass {
    fn describe(self, now: Instant) -> Option<String> {
        let Self { name, bytes, total, started, elapsed } = self;
        let has_stalled = now.saturating_duration_since(started) > elapsed + FORECAST_AGE_MAX;
        let elapsed = if has_stalled { Duration::ZERO } else { elapsed };
        (bytes < total).then(|| format!("{name}: {}", shown_transfer(bytes, total, elapsed)))
    }
}

impl Meter {
    pub fn start(&self, name: &'static str, total: u64) {
        let (started, elapsed) = (SystemClock.now(), Duration::ZERO);
        *self.pass.lock() = Some(Pass { name, bytes: 0, total, started, elapsed });
    }

    pub fn add(&self, bytes: u64) {
        if let Some(pass) = self.pass.lock().as_mut().filter(|_| bytes > 0) {
            pass.bytes += bytes;
            pass.elapsed = SystemClock.now().saturating_duration_since(pass.started);
        }
    }

    /// Sets the position, and starts a pass unless that continues the current one.
    pub fn set(&self, name: &'static str, bytes: u64, total: u64) {
        let current = *self.pass.lock();
        let current =
            current.filter(|it| (it.name, it.total) == (name, total) && it.bytes <= bytes);
        if current.is_none() {
            self.start(name, total);
        }
        self.add(bytes - current.map_or(0, |it| it.bytes));
    }

    /// Shows the cause of a delay in place of the progress.
    pub fn set_notice(&self, notice: Option<String>) {
        *self.notice.lock() = notice;
    }

    /// The name, bytes, rate and remaining time of an unfinished pass.
    #[must_use]
    pub fn describe(&self) -> Option<String> {
        if let Some(notice) = &*self.notice.lock() {
            return Some(notice.clone());
        }
        (*self.pass.lock())?.describe(SystemClock.now())
    }

    /// Starts a pass that counts the bytes of `from`.
    pub(crate) fn reading<R: Read>(&self, name: &'static str, total: u64, from: R) -> Metered<R> {
        self.start(name, total);
        Metered(from, self.clone())
    }
}

pub(crate) struct Metered<R>(R, Meter);

impl<R: Read> Read for Metered<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).inspect(|count| self.1.add(*count as u64))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stalled_pass_has_no_forecast() {
        let (started, elapsed) = (SystemClock.now(), Duration::from_secs(2));
        let pass = Pass { name: "reading", bytes: 200, total: 1000, started, elapsed };
        let at = |seconds| pass.describe(started + Duration::from_secs(seconds)).unwrap();
        assert_eq!(at(3), "reading: 200 B of 1000 B, 100 B/s, 8 s left");
        assert_eq!(at(13), "reading: 200 B of 1000 B");
    }
}
