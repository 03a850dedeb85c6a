//! Rate-limited logging of rejected connections, so that clients cannot flood the log.

use std::{fmt::Display, io::ErrorKind, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::server::HandshakeError;

/// Log lines allowed in each [`PERIOD`]. Further rejections are only counted.
const LINES_MAX: u32 = 10;
const PERIOD: Duration = Duration::from_secs(10);

/// The rate limiter of one listener. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Refusals(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    since: Option<Instant>,
    lines: u32,
    suppressed: u64,
}

impl Refusals {
    /// Logs a rejected connection with etcd's message, unless the rate limit is reached.
    pub fn log(&self, from: impl Display, error: &impl Display) {
        if let Some(suppressed) = self.may_log(Instant::now()) {
            tracing::warn!(remote_addr = %from, error = %error, not_logged = suppressed, "rejected connection");
        }
    }

    /// Logs a failed handshake. A client that only closes the connection, as a TCP health check
    /// does, is logged at debug level.
    pub fn log_handshake(&self, from: impl Display, error: &HandshakeError) {
        match error {
            HandshakeError::Handshake(cause) if cause.kind() == ErrorKind::UnexpectedEof => {
                tracing::debug!(remote_addr = %from, error = %error, "rejected connection");
            }
            _ => self.log(from, error),
        }
    }

    /// If a line may be logged now, returns the number of lines suppressed since the last one.
    fn may_log(&self, now: Instant) -> Option<u64> {
        let mut state = self.0.lock();
        if state.since.is_none_or(|since| now.duration_since(since) >= PERIOD) {
            state.since = Some(now);
            state.lines = 0;
        }
        if state.lines >= LINES_MAX {
            state.suppressed += 1;
            return None;
        }
        state.lines += 1;
        Some(std::mem::take(&mut state.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suppressed_rejections_are_counted_and_reported_later() {
        let refusals = Refusals::default();
        let start = Instant::now();
        for _ in 0..LINES_MAX {
            assert_eq!(refusals.may_log(start), Some(0));
        }
        assert_eq!(refusals.may_log(start), None);
        assert_eq!(refusals.may_log(start + PERIOD / 2), None);
        assert_eq!(refusals.may_log(start + PERIOD), Some(2));
        assert_eq!(refusals.may_log(start + PERIOD), Some(0));
    }
}
