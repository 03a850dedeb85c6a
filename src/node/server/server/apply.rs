//! The apply thread, which is the only writer of the state machine. It receives batches of
//! committed entries from the raft owner, applies them, publishes each batch atomically and then
//! completes the waiters.

use std::{
    slice,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use base::Index;
use bytes::Bytes;
use consensus::Apply;
use crossbeam_channel::{Receiver, Select};
use prost::Message;
use state::{Applied, AuthEvent, Response, StateError};
use wire::raftpb::{self, EntryType};

use super::{
    applier::{Applier, Input},
    snapshot,
    stop::StopReason,
    waiters::Outcome,
};

/// A batch ends with the entry that takes it past this time. Its responses would otherwise wait for
/// all later entries, while the TTL of a granted lease is already running.
const BATCH_TIME_MAX: Duration = Duration::from_millis(10);

/// Runs until it is stopped or an entry cannot be applied.
pub(super) fn run(mut applier: Applier, inputs: &Receiver<Input>) {
    applier.announce_version(applier.server.membership.cluster_version());
    // A selection sleeps at once. `recv` first spins and yields, which wastes CPU time.
    let mut select = Select::new();
    select.recv(inputs);
    while let Ok(input) = select.select().recv(inputs) {
        let result = match input {
            Input::Work(Apply::Entries(entries)) => applier.entries(&entries),
            Input::Work(Apply::Snapshot(snapshot)) => applier.take_snapshot(&snapshot),
            Input::Cut(reply) => {
                // If the requester is gone, raft requests another snapshot later.
                drop(reply.send(applier.cut()));
                Ok(())
            }
            Input::Stop(done) => {
                applier.server.save_tokens(&applier.machine);
                // The caller may have timed out.
                done.send(()).unwrap_or_default();
                return;
            }
        };
        if let Err(error) = result {
            let text = base::ErrorChain(&error).to_string();
            StopReason::failed(&applier.server.stop, format!("cannot apply the log: {text}"));
            return;
        }
    }
}

impl Applier {
    fn entries(&mut self, entries: &[raftpb::Entry]) -> Result<(), StateError> {
        let mut entries = entries.iter();
        while entries.len() > 0 {
            self.batch(&mut entries)?;
        }
        Ok(())
    }

    /// Applies and publishes the next entries.
    fn batch(&mut self, entries: &mut slice::Iter<'_, raftpb::Entry>) -> Result<(), StateError> {
        let started = self.server.now();
        let mut answers = Vec::with_capacity(entries.len());
        let (mut last, earlier_term) = (self.index, self.term);
        for entry in entries {
            // Skip queued entries that an installed snapshot already covers.
            if entry.index <= self.index {
                continue;
            }
            match EntryType::try_from(entry.r#type) {
                Ok(EntryType::EntryNormal) => self.normal(entry, &mut answers)?,
                Ok(EntryType::EntryConfChange) => {
                    // Earlier entries must be visible before the membership changes.
                    self.machine.finish_batch()?;
                    self.conf_change(entry)?;
                }
                _ => {
                    return Err(StateError::Entry {
                        index: Index::new(entry.index),
                        reason: format!("entry type {} is not used by etcd", entry.r#type),
                    });
                }
            }
            last = entry.index;
            let bytes = entry.data.as_ref().map_or(0, Bytes::len);
            self.replay_bytes += bytes;
            self.log.push(last, bytes);
            self.term = entry.term;
            if self.server.since(started) > BATCH_TIME_MAX {
                break;
            }
        }
        self.machine.finish_batch()?;
        self.index = last;
        self.follow_term();
        self.server.watches().applied();
        self.server.applied.send_replace(last);
        for (id, outcome) in answers {
            self.server.waiters.complete(id, outcome);
        }
        if self.term != earlier_term {
            self.server.fail_lost_proposals(self.term);
        }
        self.server.raft.applied(Index::new(last));
        self.housekeeping()
    }

    fn normal(
        &mut self,
        entry: &raftpb::Entry,
        answers: &mut Vec<(u64, Outcome)>,
    ) -> Result<(), StateError> {
        let waiters = &self.server.waiters;
        let started = self.server.clock.now();
        let applied = self.machine.apply(entry, &|id| waiters.is_waiting(id))?;
        let took = self.server.clock.now().saturating_duration_since(started);
        self.measure(&applied, took);
        self.server.accounts.log.applied(entry, &applied, started);
        for change in &applied.leases {
            self.server.follow_lease(*change);
        }
        if let Some(kind) = applied.raise_alarm {
            let server = Arc::clone(&self.server);
            self.server.runtime.spawn(async move { server.raise_alarm(kind).await });
        }
        match &applied.response {
            Ok(Response::Auth { event, .. }) => {
                if let Some(event) = event {
                    self.server.accounts.tokens.follow(event, self.server.clock.now());
                }
                if !matches!(event, Some(AuthEvent::Authenticated { .. })) {
                    self.server.watches().auth_changed();
                }
            }
            Ok(Response::Version(version)) => self.announce_version(Some(version.clone())),
            Ok(Response::Downgrade(_)) => self.server.versions_changed.notify_one(),
            _ => {}
        }
        if applied.request_id != 0 {
            answers.push((applied.request_id, Outcome::Applied(applied.response)));
        }
        Ok(())
    }

    /// Logs a new cluster version with etcd's message, because tools wait for this line.
    pub(super) fn announce_version(&mut self, version: Option<String>) {
        if version != self.announced_version {
            tracing::info!(cluster_version = version, "enabled capabilities for version");
            self.announced_version = version;
            self.server.versions_changed.notify_one();
        }
    }

    /// Replaces obsolete entries with a snapshot, on disk and for joining members, and then updates
    /// the storage version. A lowered storage version thus confirms that the log is safe too.
    pub(super) fn follow_cluster_version(&mut self) -> Result<(), StateError> {
        if self.index < self.machine.consistent_index().get() {
            return Ok(());
        }
        let obsolete = self.machine.obsolete_through().get();
        if obsolete > self.snapshot_index {
            snapshot::save(self)?;
        }
        // Keep the last entry, as `LogWindow` does.
        let through = obsolete.min(self.index.saturating_sub(1));
        if through > self.log.compacted() {
            self.discard_log(through);
        }
        if self.machine.needs_alignment() {
            self.machine.align_backend()?;
            if self.machine.withholds_v2_content() {
                tracing::warn!(
                    "etcd 3.6 has no API v2: this member's v2 keys and users are left out of the snapshots that it sends"
                );
            }
        }
        Ok(())
    }

    /// Once a leader applies the first entry of its term, it has applied everything that earlier
    /// leaders acknowledged.
    fn follow_term(&self) {
        if self.server.applied_term.swap(self.term, Ordering::AcqRel) != self.term {
            self.server.follow_leadership();
        }
    }

    /// Records the apply duration, and warns if it was slow.
    fn measure(&self, applied: &Applied, took: Duration) {
        let Some((format, op)) = applied.op else { return };
        let (metrics, expected) =
            (&self.server.metrics, self.server.settings.housekeeping.slow_apply);
        metrics.applied.observe(format, op, applied.response.is_ok(), took);
        if took > expected {
            metrics.slow_apply.add(1);
            tracing::warn!(?took, ?expected, op, "apply request took too long");
        }
    }

    /// Wakes the compaction worker, saves a .snap when one is due, and trims the in-memory log
    /// to the entries that slow followers may need.
    fn housekeeping(&mut self) -> Result<(), StateError> {
        let compacted = self.server.kv.compacted();
        if compacted != self.compacted_revision {
            self.compacted_revision = compacted;
            // A full channel means that a wake-up is already pending.
            self.server.compaction_desired.try_send(()).unwrap_or_default();
        }
        // Without the first entry, a new member gets a snapshot. Replaying history that the others
        // have compacted could take its database beyond the quota.
        if compacted > 0 && self.log.compacted() == 0 && self.index > 1 {
            self.discard_log(1);
        }
        self.follow_cluster_version()?;
        if self.is_snapshot_due() {
            snapshot::save(self)?;
        }
        let catch_ups = &self.server.catch_ups;
        if let Some(through) = self.log.excess(self.index)
            && (self.log.is_full(self.index)
                || catch_ups.permit_compaction(self.server.clock.now()))
        {
            self.discard_log(through);
        }
        Ok(())
    }

    fn discard_log(&mut self, through: u64) {
        self.log.discard(through);
        self.server.raft.compact_log(Index::new(through));
    }
}

/// Decodes an `EntryConfChange` entry. An empty one is the leader's replacement for a rejected
/// change.
pub(super) fn decode_change(entry: &raftpb::Entry) -> Result<raftpb::ConfChange, StateError> {
    let bytes = entry.data.clone().unwrap_or_default();
    raftpb::ConfChange::decode(bytes).map_err(|error| StateError::Entry {
        index: Index::new(entry.index),
        reason: format!("cannot decode the configuration change: {error}"),
    })
}
