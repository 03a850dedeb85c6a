//! Charges a connection for DATA frames that the HTTP/2 server has buffered but no call has read.
//! They accumulate, up to the flow-control window, when a call stops reading. A stream does that
//! while the client does not read its responses.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::admission::{Account, Charge};

/// Flow-control window of a connection.
pub(super) const CONNECTION_WINDOW_BYTES: u32 = 8 * 1024 * 1024;
/// Flow-control window of a stream. h2 closes a connection once its buffered small frames, at
/// [`FRAME_BYTES_MIN`] each, fill half of the connection window. A stream full of lease renewals
/// must stay below that.
pub(super) const STREAM_WINDOW_BYTES: u32 = 128 * 1024;
/// The memory that h2 uses for a frame, however small.
const FRAME_BYTES_MIN: usize = 256;
/// The most that can be buffered: the connection window, plus half as much in small frames.
const WAITING_BYTES_MAX: usize = 12 * 1024 * 1024;
/// The charge is rounded down to this, so ordinary requests do not change it.
const STEP_BYTES: usize = 64 * 1024;

/// The unread frames of one connection. Cheap to clone. The default has no account.
#[derive(Debug, Clone, Default)]
pub(super) struct Unread(Arc<Mutex<Waiting>>);

/// A call that may still read its request.
#[derive(Debug)]
pub(super) struct Reader(Unread);

#[derive(Debug, Default)]
struct Waiting {
    /// Overestimates by the frames that arrived for finished calls. Reset when the last reader is
    /// dropped.
    bytes: usize,
    readers: usize,
    charge: Charge,
}

/// Returns the charge for a frame with a payload of `length` bytes.
pub(super) fn frame_bytes(length: usize) -> usize {
    if length == 0 { 0 } else { length.max(FRAME_BYTES_MIN) }
}

impl Unread {
    pub(super) fn new(account: &Account) -> Self {
        let charge = Charge::new(Some(account));
        Self(Arc::new(Mutex::new(Waiting { charge, ..Waiting::default() })))
    }

    /// Records frames read from the socket, measured by [`frame_bytes`]. Their calls may not have
    /// started yet.
    pub(super) fn arrived(&self, bytes: usize) {
        if bytes > 0 {
            self.change(|waiting| waiting.bytes = (waiting.bytes + bytes).min(WAITING_BYTES_MAX));
        }
    }

    pub(super) fn reader(&self) -> Reader {
        self.change(|waiting| waiting.readers += 1);
        Reader(self.clone())
    }

    fn change(&self, change: impl FnOnce(&mut Waiting)) {
        let mut waiting = self.0.lock();
        change(&mut waiting);
        let bytes = if waiting.readers == 0 { 0 } else { waiting.bytes };
        waiting.charge.set(bytes - bytes % STEP_BYTES);
    }
}

impl Reader {
    /// Records that the call has read a frame with a payload of `length` bytes.
    pub(super) fn has_read(&self, length: usize) {
        self.0.change(|waiting| waiting.bytes = waiting.bytes.saturating_sub(frame_bytes(length)));
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.0.change(|waiting| {
            waiting.readers -= 1;
            if waiting.readers == 0 {
                waiting.bytes = 0;
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn charged(unread: &Unread) -> usize {
        unread.0.lock().charge.bytes()
    }

    #[test]
    fn frames_count_from_the_start_of_their_call_until_they_are_read() {
        let unread = Unread::default();
        unread.arrived(1024 * frame_bytes(15));
        assert_eq!(charged(&unread), 0);
        let reader = unread.reader();
        assert_eq!(charged(&unread), 256 * 1024);
        (0..1024).for_each(|_| reader.has_read(15));
        assert_eq!(charged(&unread), 0);
    }

    #[test]
    fn discarded_frames_count_within_bounds_and_only_until_the_last_call_ends() {
        let unread = Unread::default();
        let reader = unread.reader();
        unread.arrived(10 * WAITING_BYTES_MAX);
        assert_eq!(charged(&unread), WAITING_BYTES_MAX);
        drop(reader);
        let _next = unread.reader();
        assert_eq!(charged(&unread), 0);
    }
}
