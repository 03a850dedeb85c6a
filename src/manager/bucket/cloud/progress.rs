//! Distinguishes a slow transfer from a stalled one.

use std::{
    sync::mpsc::{Receiver, RecvTimeoutError},
    time::Duration,
};

use bytes::Bytes;
use object_store::PutPayload;

/// The timeout of a call that transfers little.
pub(super) const ANSWER_MAX: Duration = Duration::from_secs(15);
/// A transfer fails after this long without progress.
pub(super) const STALL_MAX: Duration = Duration::from_secs(20);
/// The lowest rate at which data is assumed to leave buffers that this process cannot observe.
const BYTES_A_SECOND: usize = 32 << 10;
const CHUNK_BYTES: usize = 32 << 10;
const TICK: Duration = Duration::from_millis(250);

/// Waits for a result until `position` has not changed for `limit`. Also returns the longest time
/// without a change.
pub(super) fn wait<T>(
    result: &Receiver<T>,
    limit: Duration,
    position: impl Fn() -> Option<usize>,
) -> Result<(T, Duration), RecvTimeoutError> {
    let (mut last, mut idle, mut longest) = (position(), Duration::ZERO, Duration::ZERO);
    while idle < limit {
        match result.recv_timeout(TICK) {
            Err(RecvTimeoutError::Timeout) => {}
            result => return result.map(|it| (it, longest)),
        }
        let now = position();
        idle = if now == last { idle + TICK } else { Duration::ZERO };
        (last, longest) = (now, longest.max(idle));
    }
    Err(RecvTimeoutError::Timeout)
}

/// Copies a request body into separate allocations, for [`position`].
pub(super) fn chunked(content: &[u8]) -> PutPayload {
    content.chunks(CHUNK_BYTES).map(Bytes::copy_from_slice).collect()
}

/// The chunk that is being sent. `object_store` accepts neither a stream nor a callback, but its HTTP
/// client holds a reference to each chunk from queueing it until the socket has taken it.
pub(super) fn position(body: &PutPayload) -> Option<usize> {
    body.iter().position(|chunk| !chunk.is_unique())
}

/// The time for which a write may show no progress. The kernel or a proxy may buffer megabytes ahead of
/// a slow link, which looks like a stall. The limit therefore doubles until such a write succeeds.
#[derive(Debug, Default)]
pub(super) struct StallLimit {
    raised: Duration,
    /// The size of the write that raised the limit. A much smaller one is no reason to lower it.
    bytes: usize,
}

impl StallLimit {
    pub(super) fn of(&self, bytes: usize) -> Duration {
        let drained = ANSWER_MAX + Duration::from_secs((bytes / BYTES_A_SECOND) as u64);
        self.raised.max(STALL_MAX).min(drained)
    }

    pub(super) fn note_timeout(&mut self, bytes: usize) {
        let raised = 2 * self.of(bytes);
        if raised > self.raised {
            *self = Self { raised, bytes };
        }
    }

    pub(super) fn note_success(&mut self, bytes: usize, longest_idle: Duration) {
        if 2 * bytes >= self.bytes {
            *self = Self { raised: 2 * longest_idle, bytes };
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, sync::mpsc::sync_channel};

    use super::*;

    #[test]
    fn only_a_transfer_without_progress_times_out() {
        let ((sender, result), polls) = (sync_channel(1), Cell::new(0));
        let advancing = || {
            if polls.replace(polls.get() + 1) == 4 {
                sender.send(()).unwrap();
            }
            Some(polls.get())
        };
        assert_eq!(wait(&result, 2 * TICK, advancing), Ok(((), Duration::ZERO)));
        assert_eq!(wait(&result, 2 * TICK, || Some(1)), Err(RecvTimeoutError::Timeout));
    }

    #[test]
    fn the_limit_grows_until_a_buffered_write_succeeds() {
        let (mut limit, part) = (StallLimit::default(), 8 << 20);
        for seconds in [20, 40, 80, 160, 271, 271] {
            assert_eq!((limit.of(part).as_secs(), limit.of(100)), (seconds, ANSWER_MAX));
            limit.note_timeout(part);
            limit.note_success(100, Duration::ZERO);
        }
        limit.note_success(part, Duration::from_secs(50));
        assert_eq!(limit.of(part).as_secs(), 100);
        limit.note_success(part, TICK);
        assert_eq!(limit.of(part), STALL_MAX);
    }
}
