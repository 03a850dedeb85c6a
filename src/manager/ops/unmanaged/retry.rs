//! Repeats calls to an object store, so that a short outage does not cost a scheduled backup.

use std::{io, time::Duration};

use backup::Meter;
use bucket::StoreError;

/// The sum of all pauses in one run.
const PAUSES_MAX: Duration = Duration::from_secs(5 * 60);
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// `NotFound` makes an upload start over, for example with checksums. Waiting does not help.
const RESTARTS_MAX: u32 = 3;

/// The limits span all calls of a run, whereas a retry library starts afresh with each call.
#[derive(Default)]
pub(super) struct Retries {
    meter: Meter,
    paused: Duration,
    restarts: u32,
}

impl Retries {
    pub(super) fn new(meter: &Meter) -> Self {
        Self { meter: meter.clone(), ..Self::default() }
    }

    #[expect(clippy::disallowed_methods, reason = "this thread has no runtime")]
    pub(super) fn run<T>(&mut self, mut call: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        let mut pause = FIRST_PAUSE;
        loop {
            match call() {
                Err(error) if self.admits(&error, pause) => {
                    self.meter.set_notice(Some(format!("retrying the object store: {error}")));
                    std::thread::sleep(pause);
                    pause = PAUSE_MAX.min(pause * 2);
                }
                result => {
                    self.meter.set_notice(None);
                    return result;
                }
            }
        }
    }

    fn admits(&mut self, error: &io::Error, pause: Duration) -> bool {
        self.paused += pause;
        self.restarts += u32::from(error.kind() == io::ErrorKind::NotFound);
        StoreError::is_transient(error)
            && self.paused <= PAUSES_MAX
            && self.restarts <= RESTARTS_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_transient_errors_are_retried_and_not_forever() {
        for (error, expected) in [
            (StoreError::io(io::ErrorKind::Other, "SlowDown"), 10),
            (StoreError::io(io::ErrorKind::NotFound, "NoSuchUpload"), 3),
            (bucket::Refusal::Denied.io("AccessDenied"), 0),
            (io::ErrorKind::StorageFull.into(), 0),
        ] {
            let mut retries = Retries::default();
            assert_eq!((0..99).take_while(|_| retries.admits(&error, PAUSE_MAX)).count(), expected);
        }
    }
}
