//! The records that wait for the disk. A request never fails because they cannot be written.

use std::{collections::BTreeMap, time::SystemTime};

use parking_lot::Mutex;
use tokio::{
    sync::{Notify, watch},
    time::{Duration, Instant, timeout},
};

use super::{Record, files::Log, shorten};

/// The size of the waiting lines of each log, above which new records are dropped.
const PENDING_BYTES_MAX: usize = 512 << 10;
/// How long a request waits for its record to become durable.
const FLUSH_MAX: Duration = Duration::from_millis(500);
/// A repeated call is recorded once in this time.
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);
const RECENT_MAX: usize = 1024;

#[derive(Debug, Default)]
pub(crate) struct AuditQueue {
    pending: Mutex<[Pending; 2]>,
    recent: Mutex<BTreeMap<[String; 4], Instant>>,
    /// Whether there are lines that the writer has not tried to write yet.
    is_busy: watch::Sender<bool>,
    /// Wakes the writer.
    pub(crate) added: Notify,
    /// Held during file access, so that a reader never sees half a rotation.
    pub(crate) files: tokio::sync::Mutex<()>,
}

#[derive(Debug, Default)]
struct Pending {
    lines: String,
    dropped: u64,
}

impl AuditQueue {
    pub(crate) fn push(&self, log: Log, record: Record, now: SystemTime) {
        let pending = &mut self.pending.lock()[log as usize];
        if pending.lines.len() < PENDING_BYTES_MAX {
            pending.lines += &record.into_line(now);
        } else {
            pending.dropped += 1;
        }
        self.is_busy.send_replace(true);
        self.added.notify_one();
    }

    /// Whether the same call with the same outcome was recorded recently. Otherwise remembers it.
    pub(crate) fn is_repeated(&self, record: &Record) -> bool {
        let Record { requester, operation, details, outcome, .. } = record;
        let key = [requester, operation, details, outcome].map(|field| {
            let mut field = field.clone();
            shorten(&mut field);
            field.shrink_to_fit();
            field
        });
        let mut recent = self.recent.lock();
        recent.retain(|_, at| at.elapsed() < REPEAT_INTERVAL);
        let is_repeated = recent.contains_key(&key);
        if !is_repeated && recent.len() < RECENT_MAX {
            recent.insert(key, Instant::now());
        }
        is_repeated
    }

    /// The lines that are not on disk yet.
    pub(crate) fn pending(&self, log: Log) -> String {
        self.pending.lock()[log as usize].lines.clone()
    }

    /// Removes lines that were written. Returns how many records were dropped since the last call.
    pub(crate) fn remove(&self, log: Log, bytes: usize) -> u64 {
        let pending = &mut self.pending.lock()[log as usize];
        pending.lines = pending.lines.split_off(bytes);
        std::mem::take(&mut pending.dropped)
    }

    /// Releases the callers of [`Self::flush`], unless another round can write more.
    pub(crate) fn end_round(&self, has_failed: bool) {
        let pending = self.pending.lock();
        self.is_busy.send_replace(!has_failed && pending.iter().any(|it| !it.lines.is_empty()));
    }

    /// Waits briefly until the writer has tried to write all records.
    pub(crate) async fn flush(&self) {
        let mut is_busy = self.is_busy.subscribe();
        drop(timeout(FLUSH_MAX, is_busy.wait_for(|is_busy| !is_busy)).await);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_stuck_writer_costs_bounded_time_and_memory() {
        let (queue, started) = (AuditQueue::default(), Instant::now());
        for _ in 0..2000 {
            queue.push(Log::Access, Record::started("x", "y".repeat(500)), SystemTime::UNIX_EPOCH);
        }
        queue.flush().await;
        assert!(started.elapsed() < 2 * FLUSH_MAX);
        let lines = queue.pending(Log::Access);
        assert!(lines.len() < PENDING_BYTES_MAX + 1000);
        assert_eq!(lines.lines().count() as u64 + queue.remove(Log::Access, lines.len()), 2000);
    }

    #[tokio::test(start_paused = true)]
    async fn a_repeated_call_is_recorded_once_in_each_interval() {
        let (queue, record) = (AuditQueue::default(), Record::default());
        assert!(!queue.is_repeated(&record) && queue.is_repeated(&record));
        assert!(!queue.is_repeated(&Record { requester: "bob".into(), ..record.clone() }));
        tokio::time::advance(REPEAT_INTERVAL).await;
        assert!(!queue.is_repeated(&record));
    }
}
