//! Runs the parts of a backup's upload in the background. They have their own pace and back-off, so that
//! deltas never wait for them.

use std::{io, time::Duration};

use backup::{PartJob, PartOutcome};
use tokio::{
    sync::oneshot,
    time::{Instant, sleep, timeout},
};

use crate::backups::{POLL_INTERVAL, error::BackupError, remote};

/// The pause after a failure doubles up to this.
pub(super) const PAUSE_MAX: Duration = Duration::from_secs(60);
/// This many timeouts in a row are only a warning, because the link may just be slow.
const TIMEOUTS_TOLERATED: u32 = 2;

#[derive(Default)]
pub(super) struct Parts {
    running: Option<oneshot::Receiver<Result<PartOutcome, BackupError>>>,
    /// A result that the uploader has not received yet.
    outcome: Option<PartOutcome>,
    started: Option<Instant>,
    /// The earliest start of the next part.
    due: Option<Instant>,
    pause: Option<Duration>,
    /// The bytes of deltas since the last part. They count against the same rate limit.
    delta_bytes: u64,
    timeouts: u32,
    error: Option<String>,
}

impl Parts {
    pub(super) fn is_due(&self) -> bool {
        self.due <= Some(Instant::now())
    }

    pub(super) fn start(&mut self, job: PartJob, now_s: u64) {
        self.started = Some(Instant::now());
        self.running = Some(host::spawn_owned(remote::blocking(move || Ok(job.run(now_s)))));
    }

    /// Waits for at most `limit`. Returns whether a part has finished or become due.
    pub(super) async fn wait(&mut self, limit: Duration) -> Result<bool, BackupError> {
        let Some(running) = &mut self.running else {
            sleep(self.due.map_or(limit, |due| limit.min(due - Instant::now()))).await;
            return Ok(self.due.take_if(|due| *due <= Instant::now()).is_some());
        };
        let Ok(outcome) = timeout(limit, running).await else { return Ok(false) };
        (self.running, self.outcome) = (None, Some(outcome.map_err(io::Error::other)??));
        Ok(true)
    }

    pub(super) async fn take_outcome(&mut self) -> Result<Option<PartOutcome>, BackupError> {
        if self.running.as_ref().is_some_and(|it| !it.is_empty()) {
            self.wait(Duration::ZERO).await?;
        }
        Ok(self.outcome.take())
    }

    /// Schedules the next part after this result.
    pub(super) fn note_part(&mut self, sent: io::Result<u64>, rate: Option<u64>) {
        match sent {
            Ok(bytes) => {
                let due = self.started.map(|at| at + time_for(bytes + self.delta_bytes, rate));
                *self = Self { due, ..Self::default() };
            }
            Err(error) => {
                let pause = base::Backoff::new(POLL_INTERVAL, PAUSE_MAX).after(self.pause);
                (self.pause, self.due) = (Some(pause), Some(Instant::now() + pause));
                let is_timeout = error.kind() == io::ErrorKind::TimedOut;
                self.timeouts = if is_timeout { self.timeouts + 1 } else { 0 };
                self.error = Some(error.to_string());
            }
        }
    }

    pub(super) fn note_deltas(&mut self, bytes: u64, has_backup_to_send: bool) {
        self.delta_bytes += bytes;
        if !has_backup_to_send {
            *self = Self { due: self.due, ..Self::default() };
        }
    }

    /// Ends the pause after a failure.
    pub(super) fn retry_now(&mut self) {
        self.due.take_if(|_| self.pause.is_some());
    }

    pub(super) fn failure(&self) -> Option<String> {
        self.error.clone().filter(|_| self.warning().is_none())
    }

    pub(super) fn warning(&self) -> Option<String> {
        let why =
            self.error.as_ref().filter(|_| (1..=TIMEOUTS_TOLERATED).contains(&self.timeouts))?;
        Some(format!("the upload of a backup has stalled and is being retried: {why}"))
    }
}

/// The time that the rate limit allots to a transfer.
pub(super) fn time_for(bytes: u64, rate: Option<u64>) -> Duration {
    rate.map_or(Duration::ZERO, |rate| Duration::from_millis(bytes * 1000 / rate))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_stalls_become_a_failure_that_ends_with_the_upload() {
        let mut parts = Parts::default();
        for fails in [false, false, true] {
            parts.note_part(Err(io::ErrorKind::TimedOut.into()), None);
            parts.note_deltas(1, true);
            assert_eq!((parts.failure().is_some(), parts.warning().is_some()), (fails, !fails));
        }
        parts.note_deltas(0, false);
        assert_eq!(parts.failure(), None);
    }

    #[test]
    fn deltas_take_their_share_of_the_rate_from_the_backup() {
        let started = Instant::now();
        let mut parts = Parts { started: Some(started), ..Parts::default() };
        parts.note_deltas(1000, true);
        parts.note_part(Ok(4000), Some(1000));
        assert_eq!(parts.due, Some(started + Duration::from_secs(5)));
    }
}
