//! Limits how often a client may ping, by grpc-go's rules. A ping that comes too soon after the
//! previous one is a strike, unless data or headers were sent to the client in between. The third
//! strike ends the connection with a GOAWAY of ENHANCE_YOUR_CALM and `too_many_pings`, which tells
//! the client to ping less often.

use std::time::Duration;

use tokio::time::Instant;

use super::{DATA, HEADERS, frames::Frame};

const RST_STREAM: u8 = 3;
const PING: u8 = 6;
const FLAG_ACK: u8 = 1;
const FLAG_END_STREAM: u8 = 1;

/// Minimum time between pings while no call is active.
const IDLE_INTERVAL: Duration = Duration::from_secs(2 * 60 * 60);
/// The number of strikes that is tolerated.
const STRIKES_MAX: u32 = 2;

/// The ping history of one connection.
#[derive(Debug)]
pub(super) struct Pings {
    /// Minimum time between pings while a call is active.
    interval: Duration,
    last: Option<Instant>,
    strikes: u32,
    /// Whether data or headers were sent since the last ping.
    sent: bool,
    /// Calls started and finished. A reset stream may be counted as finished twice, which only
    /// makes the idle rule apply sooner.
    started: u64,
    ended: u64,
    newest_stream: u32,
}

impl Pings {
    pub(super) const fn new(interval: Duration) -> Self {
        Self {
            interval,
            last: None,
            strikes: 0,
            sent: false,
            started: 0,
            ended: 0,
            newest_stream: 0,
        }
    }

    /// Records a frame from the client.
    pub(super) fn received(&mut self, frame: Frame, now: Instant) {
        match frame.kind {
            HEADERS if frame.stream > self.newest_stream => {
                self.newest_stream = frame.stream;
                self.started += 1;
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
        let interval = if self.started > self.ended { self.interval } else { IDLE_INTERVAL };
        if last.is_some_and(|last| now.duration_since(last) < interval) {
            self.strikes += 1;
        }
    }

    /// Records a frame sent to the client.
    pub(super) fn sent(&mut self, frame: Frame) {
        if matches!(frame.kind, DATA | HEADERS) {
            self.sent = true;
            self.ended += u64::from(frame.flags & FLAG_END_STREAM);
        } else if frame.kind == RST_STREAM {
            self.ended += 1;
        }
    }

    pub(super) const fn are_too_many(&self) -> bool {
        self.strikes > STRIKES_MAX
    }

    /// Builds the `too_many_pings` GOAWAY frame.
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
