//! How often a client may ping: grpc-go's rules. Each ping sooner than allowed after the one before is a strike, unless
//! something was sent to the client meanwhile; the third strike ends the connection with GOAWAY, ENHANCE_YOUR_CALM,
//! `too_many_pings`, by which clients know to ping less.

use std::time::Duration;

use tokio::time::Instant;

use super::{DATA, HEADERS, frames::Frame};

const RST_STREAM: u8 = 3;
const PING: u8 = 6;
const FLAG_ACK: u8 = 1;
const FLAG_END_STREAM: u8 = 1;

/// Without a call under way.
const IDLE_INTERVAL: Duration = Duration::from_secs(2 * 60 * 60);
/// Strikes that are forgiven.
const STRIKES_MAX: u32 = 2;

/// What is known of a connection's pings.
#[derive(Debug)]
pub(super) struct Pings {
    /// With a call under way.
    interval: Duration,
    last: Option<Instant>,
    strikes: u32,
    /// Something was sent since the last ping.
    sent: bool,
    /// Calls begun, and ended. Those that the client resets count as ended, even twice: the idle rule then holds sooner.
    begun: u64,
    ended: u64,
    newest_stream: u32,
}

impl Pings {
    pub(super) const fn new(interval: Duration) -> Self {
        Self { interval, last: None, strikes: 0, sent: false, begun: 0, ended: 0, newest_stream: 0 }
    }

    /// A frame of the client.
    pub(super) fn received(&mut self, frame: Frame, now: Instant) {
        match frame.kind {
            HEADERS if frame.stream > self.newest_stream => {
                self.newest_stream = frame.stream;
                self.begun += 1;
            }
            RST_STREAM => self.ended += 1,
            PING if frame.flags & FLAG_ACK == 0 => self.pinged(now),
            _ => {}
        }
    }

    fn pinged(&mut self, now: Instant) {
        let last = self.last.replace(now);
        if std::mem::take(&mut self.sent) {
            self.strikes = 0;
            return;
        }
        let interval = if self.begun > self.ended { self.interval } else { IDLE_INTERVAL };
        if last.is_some_and(|last| now.duration_since(last) < interval) {
            self.strikes += 1;
        }
    }

    /// A frame of ours.
    pub(super) fn sent(&mut self, frame: Frame) {
        if matches!(frame.kind, DATA | HEADERS) {
            self.sent = true;
            self.ended += u64::from(frame.flags & FLAG_END_STREAM);
        } else if frame.kind == RST_STREAM {
            self.ended += 1;
        }
    }

    /// Whether it is enough.
    pub(super) const fn are_too_many(&self) -> bool {
        self.strikes > STRIKES_MAX
    }

    /// The GOAWAY frame that says so.
    pub(super) fn goaway(&self) -> Vec<u8> {
        const TEXT: &[u8] = b"too_many_pings";
        const ENHANCE_YOUR_CALM: [u8; 4] = [0, 0, 0, 11];
        const LENGTH: u8 = 8 + 14;
        let mut frame = vec![0, 0, LENGTH, 7, 0, 0, 0, 0, 0];
        frame.extend(self.newest_stream.to_be_bytes());
        frame.extend(ENHANCE_YOUR_CALM);
        frame.extend(TEXT);
        frame
    }
}
