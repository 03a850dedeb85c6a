//! Charges a connection for DATA frames that the HTTP/2 server has buffered but no call has read.
//! They accumulate, up to the flow-control window, when a call stops reading. A stream does that
//! while the client does not read its responses.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::admission::{Account, Charge};

/// Flow-control window of a stream. A value of 1 MiB arrives in one round trip, and the largest
/// request that etcd accepts by default in two.
pub(super) const STREAM_WINDOW_BYTES: u32 = (1024 + 64) * 1024;
/// Flow-control window of a connection. h2 closes a connection once its buffered small frames, at
/// [`FRAME_BYTES_MIN`] each, fill half of this. A stream full of lease renewals must stay below that.
pub(super) const CONNECTION_WINDOW_BYTES: u32 = 64 * STREAM_WINDOW_BYTES;
/// The memory that h2 uses for a frame, however small.
const FRAME_BYTES_MIN: usize = 256;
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
    frames: Frames,
    readers: usize,
    charge: Charge,
}

/// The memory of some frames.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Frames {
    payload: usize,
    /// What small frames use beyond their payload.
    overhead: usize,
}

impl Frames {
    /// Adds a frame with a payload of `length` bytes.
    pub(super) fn add(&mut self, length: usize) {
        self.payload += length;
        self.overhead += overhead(length);
    }

    /// Limits an estimate to what the windows of this many calls can hold.
    fn within_windows(self, calls: usize) -> Self {
        let (stream, all) = (STREAM_WINDOW_BYTES as usize, CONNECTION_WINDOW_BYTES as usize);
        let payload = self.payload.min(calls.saturating_mul(stream)).min(all);
        Self { payload, overhead: if calls == 0 { 0 } else { self.overhead.min(all / 2) } }
    }
}

fn overhead(length: usize) -> usize {
    if length == 0 { 0 } else { FRAME_BYTES_MIN.saturating_sub(length) }
}

impl Unread {
    pub(super) fn new(account: &Account) -> Self {
        let charge = Charge::new(Some(account));
        Self(Arc::new(Mutex::new(Waiting { charge, ..Waiting::default() })))
    }

    /// Records frames read from the socket. Their calls may not have started yet.
    pub(super) fn arrived(&self, arrived: Frames) {
        if arrived.payload > 0 {
            self.change(|Waiting { frames, .. }| {
                frames.payload += arrived.payload;
                frames.overhead += arrived.overhead;
                *frames = frames.within_windows(usize::MAX);
            });
        }
    }

    pub(super) fn reader(&self) -> Reader {
        self.change(|waiting| waiting.readers += 1);
        Reader(self.clone())
    }

    fn change(&self, change: impl FnOnce(&mut Waiting)) {
        let mut waiting = self.0.lock();
        change(&mut waiting);
        let Frames { payload, overhead } = waiting.frames.within_windows(waiting.readers);
        let bytes = payload + overhead;
        waiting.charge.set(bytes - bytes % STEP_BYTES);
    }
}

impl Reader {
    /// Records that the call has read a frame with a payload of `length` bytes.
    pub(super) fn has_read(&self, length: usize) {
        self.0.change(|Waiting { frames, .. }| {
            frames.payload = frames.payload.saturating_sub(length);
            frames.overhead = frames.overhead.saturating_sub(overhead(length));
        });
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.0.change(|waiting| {
            waiting.readers -= 1;
            if waiting.readers == 0 {
                waiting.frames = Frames::default();
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frames(count: usize, length: usize) -> Frames {
        let mut frames = Frames::default();
        (0..count).for_each(|_| frames.add(length));
        frames
    }

    fn charged(unread: &Unread) -> usize {
        unread.0.lock().charge.bytes()
    }

    #[test]
    fn frames_count_from_the_start_of_their_call_until_they_are_read() {
        let unread = Unread::default();
        unread.arrived(frames(1024, 15));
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
        unread.arrived(frames(10_000, 16_384));
        assert_eq!(charged(&unread), STREAM_WINDOW_BYTES as usize);
        drop(reader);
        let _next = unread.reader();
        assert_eq!(charged(&unread), 0);
    }
}
