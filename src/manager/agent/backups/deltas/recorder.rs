//! One unbroken run of deltas. The watch, the lease lookups and the writes to the backup directories run concurrently, so a slow disk
//! does not make the watch fall behind until the buffer is full.

use std::{convert::Infallible, time::Duration};

use backup::{PackedDelta, PendingDelta, Recording};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::{
    directories,
    endpoints::Endpoints,
    leases::{LeaseTable, look_up},
    watcher::{Break, Watcher},
};
use crate::{
    admission::Operation,
    backups::{
        POLL_INTERVAL,
        dirs::BackupDirs,
        error::{BackupError, Failure},
        remote::blocking,
    },
    cluster::backup_files::Request,
};

/// A delta is stored with unknown TTLs after no lookup has succeeded for this long. An election takes less.
const LEASES_MAX: Duration = Duration::from_secs(4);
/// The pause after a failed lookup.
const LEASES_RETRY: Duration = Duration::from_millis(100);
/// The pause after a delta could not be stored in any directory.
const STORE_RETRY: Duration = Duration::from_secs(3);
/// The interval at which failed directories and the key file are checked again.
const RECHECK: Duration = Duration::from_secs(5);

pub(super) struct Recorder<'a> {
    dirs: &'a BackupDirs,
    epoch: u64,
    every: Duration,
    watcher: Watcher<'a>,
    /// Cancelled when nothing more will be received.
    stopped: CancellationToken,
}

impl<'a> Recorder<'a> {
    pub(super) fn new(
        dirs: &'a BackupDirs,
        endpoints: &'a Endpoints,
        epoch: u64,
        recording: Recording,
    ) -> Self {
        let every = dirs.spec.deltas.unwrap_or(POLL_INTERVAL);
        let watcher = Watcher::new(&dirs.cluster, endpoints, every, recording);
        Self { dirs, epoch, every, watcher, stopped: CancellationToken::new() }
    }

    /// The last revision received.
    pub(super) fn revision(&self) -> i64 {
        self.watcher.revision()
    }

    /// Records until the next revision is unavailable, or the settings change (`None`). Everything
    /// received is stored before it returns.
    ///
    /// # Errors
    /// A delta could not be compressed, or the last one could not be stored in any directory.
    pub(super) async fn run(&self) -> Result<Option<Break>, BackupError> {
        let receive = async {
            let cause = tokio::select! {
                biased;
                () = self.until_outdated() => None,
                cause = Box::pin(self.watcher.follow()) => Some(cause),
            };
            self.stopped.cancel();
            Ok(cause)
        };
        tokio::select! {
            biased;
            ended = futures::future::try_join(receive, self.store()) => ended.map(|(cause, ())| cause),
            never = self.look_up_leases() => match never {},
        }
    }

    /// Returns when the spec, the cluster generation, the keys or the set of usable directories has changed.
    async fn until_outdated(&self) {
        let (dirs, mut checked) = (self.dirs, Instant::now());
        while !is_outdated(dirs) {
            let has_failed = dirs.cluster.backups.deltas.lock().partial_failure.is_some();
            let may_change = has_failed || !dirs.faults.is_empty() || dirs.spec.key_file.is_some();
            if may_change && checked.elapsed() > RECHECK {
                let differs =
                    |now: BackupDirs| now.faults != dirs.faults || now.keyring != dirs.keyring;
                if BackupDirs::of(&dirs.cluster).await.is_ok_and(differs) {
                    return;
                }
                checked = Instant::now();
            }
            // A recovery waits for the buffer.
            let mut states = dirs.cluster.control.watch();
            let pause = dirs.cluster.cadence.pause(POLL_INTERVAL);
            drop(timeout(pause, states.wait_for(|state| state.recovery.is_some())).await);
        }
    }

    /// Looks up the leases in the buffer as they arrive.
    async fn look_up_leases(&self) -> Infallible {
        loop {
            let batch = self.watcher.buffer.lock().leases.next_batch();
            if batch.is_empty() {
                self.watcher.new_leases.notified().await;
                continue;
            }
            let client = self.watcher.client.lock().clone();
            let answers = look_up(client, &batch).await;
            self.watcher.buffer.lock().leases.resolve(&answers);
            if answers.len() < batch.len() {
                sleep(LEASES_RETRY).await;
            }
        }
    }

    async fn store(&self) -> Result<(), BackupError> {
        loop {
            // The timeout covers a watch that is too far behind to signal that a delta is due.
            let due = timeout(self.every + 2 * POLL_INTERVAL, self.watcher.flush.notified());
            self.stopped.run_until_cancelled(due).await;
            let is_last = self.stopped.is_cancelled();
            self.store_buffer().await?;
            if is_last {
                return Ok(());
            }
        }
    }

    async fn store_buffer(&self) -> Result<(), BackupError> {
        let (deltas, mut leases, complete_ms) = {
            let mut buffer = self.watcher.buffer.lock();
            (buffer.backlog.take(), std::mem::take(&mut buffer.leases), buffer.complete_ms.take())
        };
        let revision = self.revision();
        self.watcher.drained.notify_one();
        if !deltas.is_empty() {
            // A revision that was incomplete last time had its first leases in the previous table.
            leases.note(deltas.iter().flat_map(PendingDelta::leases));
            let (leases, epoch) = (self.complete(leases).await, self.epoch);
            let packed = blocking(move || {
                let packed = deltas.into_iter().map(|it| it.pack(epoch, |id| leases.ttl(id)));
                Ok(packed.collect::<Result<Vec<_>, _>>()?)
            });
            for delta in packed.await? {
                self.store_delta(&delta).await?;
            }
        }
        let mut state = self.dirs.cluster.backups.deltas.lock();
        (state.revision, state.epoch) = (revision, Some(self.epoch));
        if let Some(complete_ms) = complete_ms {
            state.advance(complete_ms);
        }
        self.dirs.cluster.backups.files.request(Request::Poll);
        Ok(())
    }

    /// Looks up the remaining leases of a delta, for as long as lookups succeed.
    async fn complete(&self, mut leases: LeaseTable) -> LeaseTable {
        let mut answered = Instant::now();
        loop {
            let batch = leases.next_batch();
            if batch.is_empty() || answered.elapsed() > LEASES_MAX {
                return leases;
            }
            let client = self.watcher.client.lock().clone();
            let answers = look_up(client, &batch).await;
            leases.resolve(&answers);
            if answers.is_empty() {
                sleep(LEASES_RETRY).await;
            } else {
                answered = Instant::now();
            }
        }
    }

    /// Tries until at least one directory has the delta, or the recorder stops.
    async fn store_delta(&self, delta: &PackedDelta) -> Result<(), BackupError> {
        let state = &self.dirs.cluster.backups.deltas;
        loop {
            let errors = directories::add_to_all(self.dirs, delta).await;
            let reason = errors.join("; ");
            let is_stored = errors.len() < self.dirs.stores.len();
            state.lock().unstored = (!is_stored).then(|| reason.clone());
            if is_stored {
                state.lock().partial_failure = (!errors.is_empty()).then_some(reason);
                return Ok(());
            }
            if self.stopped.is_cancelled() {
                return Err(Failure::Directories(errors).into());
            }
            state.lock().fail(reason);
            self.stopped.run_until_cancelled(sleep(STORE_RETRY)).await;
        }
    }
}

/// Whether the spec or the generation has changed since `dirs` was determined, a recovery has started,
/// or this host has left the cluster.
pub(super) fn is_outdated(dirs: &BackupDirs) -> bool {
    let cluster = &dirs.cluster;
    let state = cluster.control.state();
    let is_same = state.formed_lineage().is_some_and(|lineage| lineage.epoch.get() == dirs.epoch);
    let spec = cluster.spec().ok().flatten();
    !is_same
        || cluster.is_retired()
        || cluster.admit(Operation::DataUpkeep).is_err()
        || spec.is_none_or(|spec| spec.backup.as_ref() != Some(&dirs.spec))
}
