//! Counts the bytes of a pass over backup data, so that another thread can show its progress.

use std::{
    io::{self, Read},
    sync::Arc,
    time::{Duration, Instant},
};

use base::{Clock as _, SystemClock, shown_transfer};
use parking_lot::Mutex;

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
    /// The time until the last bytes arrived. The text therefore changes only with progress.
    elapsed: Duration,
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
        let Pass { name, bytes, total, elapsed, .. } = (*self.pass.lock())?;
        (bytes < total).then(|| format!("{name}: {}", shown_transfer(bytes, total, elapsed)))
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
