//! Keeps one watch of all keys open and puts its events into a bounded buffer, from which the recorder stores them.
//!
//! A linearizable read once a second shows that the member still belongs to a quorum, and up to which time the buffer is complete. If
//! that read fails, the watch stays open until another member answers: a watch that is caught up survives a compaction, a new one may not.

use std::time::Duration;

use backup::{Backlog, BacklogError, Recording, RecordingError, RevisionTooLarge, leases_of};
use client::{Client, ClientError, STOCK_CATCH_UP_MAX, Watch};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep, timeout},
};

use wire::{etcdserverpb::WatchResponse, mvccpb::Event};

use super::{
    endpoints::{Connection, Endpoints},
    handover::{Handover, to_own_member},
    leases::LeaseTable,
    outvoted::until_outvoted,
};
use crate::{backups::POLL_INTERVAL, cluster::AgentContext};

/// A buffer of this size is stored before the next delta is due.
const FLUSH_BYTES: usize = 8 << 20;
/// While the buffer is larger, the watch is not read.
const BUFFER_BYTES_MAX: usize = 16 << 20;
/// A watch that is behind and delivers nothing for this long is replaced. The time doubles for each replacement that does not catch
/// up either, because etcd sends nothing until it has prepared a whole revision, however large.
const STALL_MIN: Duration = Duration::from_secs(10);
const STALL_MAX: Duration = Duration::from_secs(160);
/// The pause between attempts to connect, and the same after an error that needs an operator.
const RECONNECT: Duration = Duration::from_millis(200);
const RECONNECT_SLOWLY: Duration = Duration::from_secs(3);
/// After this many responses, the other futures of the task get a turn.
const RESPONSES_PER_TURN: usize = 256;

/// Why the next revision cannot be recorded.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Break {
    #[error("the history before revision {0} was compacted before it was recorded")]
    Compacted(i64),
    #[error("the recorder was {0} revisions behind, and catching up would have slowed etcd down")]
    FarBehind(i64),
    #[error(transparent)]
    TooLarge(RevisionTooLarge),
    #[error("the cluster went back to revision {0}")]
    WentBack(i64),
    #[error(transparent)]
    Mismatch(RecordingError),
}

impl Break {
    /// Whether the cluster's present state still derives from the recorded revisions.
    pub(super) const fn is_same_history(&self) -> bool {
        matches!(self, Self::Compacted(_) | Self::FarBehind(_) | Self::TooLarge(_))
    }
}

/// Events that are not stored yet.
pub(super) struct Buffer {
    pub(super) backlog: Backlog,
    pub(super) leases: LeaseTable,
    /// All writes before this time have been received. Cleared when the buffer is taken.
    pub(super) complete_ms: Option<u64>,
}

/// The receiving half of the recorder.
pub(super) struct Watcher<'a> {
    cluster: &'a AgentContext,
    endpoints: &'a Endpoints,
    /// `delta-every` in the spec.
    every: Duration,
    pub(super) buffer: Mutex<Buffer>,
    /// The client of the member that is being watched, or was last.
    pub(super) client: Mutex<Option<Client>>,
    /// Signals that the buffer should be stored.
    pub(super) flush: Notify,
    /// Signals that the buffer has leases to look up.
    pub(super) new_leases: Notify,
    /// Signalled by the recorder when it has taken the buffer.
    pub(super) drained: Notify,
    /// The last revision received.
    received: watch::Sender<i64>,
    stall: Mutex<Stall>,
}

/// Detects a watch that has stopped delivering.
struct Stall {
    /// When events last arrived, or were last not expected.
    since: Instant,
    limit: Duration,
}

/// Why a watch ended.
enum Interruption {
    Break(Break),
    /// Another member answers, and this one does not.
    Switch(Box<Connection>),
    /// A watch on a member of this host has caught up with this one.
    Handover(Box<(Connection, Handover)>),
    Lost(String),
}

/// The cluster's revision at a time.
#[derive(Clone, Copy)]
struct Checkpoint {
    at_ms: u64,
    revision: i64,
}

impl<'a> Watcher<'a> {
    pub(super) fn new(
        cluster: &'a AgentContext,
        endpoints: &'a Endpoints,
        every: Duration,
        recording: Recording,
    ) -> Self {
        let received = watch::Sender::new(recording.revision());
        let backlog = Backlog::new(recording);
        let buffer = Buffer { backlog, leases: LeaseTable::default(), complete_ms: None };
        Self {
            cluster,
            endpoints,
            every,
            buffer: Mutex::new(buffer),
            client: Mutex::default(),
            flush: Notify::new(),
            new_leases: Notify::new(),
            drained: Notify::new(),
            received,
            stall: Mutex::new(Stall { since: Instant::now(), limit: STALL_MIN }),
        }
    }

    pub(super) fn revision(&self) -> i64 {
        *self.received.borrow()
    }

    /// Watches the cluster, through any of its members, until the next revision is unavailable.
    pub(super) async fn follow(&self) -> Break {
        let (mut connection, mut handover) = (self.connect(None).await, None);
        loop {
            *self.client.lock() = Some(connection.client.clone());
            let (node, started) = (connection.endpoint.node.clone(), Instant::now());
            tracing::info!("recording deltas from {node}, after revision {}", self.revision());
            let interruption = tokio::select! {
                biased;
                () = until_outvoted(self.cluster, &node) => {
                    Interruption::Lost("its data differs from the majority's".to_owned())
                }
                interruption = self.watch(&connection, handover.take()) => interruption,
            };
            connection = match interruption {
                Interruption::Break(cause) => return cause,
                Interruption::Switch(next) => *next,
                Interruption::Handover(next) => {
                    let (next, watch) = *next;
                    handover = Some(watch);
                    next
                }
                Interruption::Lost(reason) => {
                    self.fail(format!("{node}: {reason}"));
                    // A member may answer reads and still reject every watch.
                    sleep(POLL_INTERVAL.saturating_sub(started.elapsed())).await;
                    self.connect(Some(&node)).await
                }
            };
        }
    }

    /// Waits for a member that answers. Prefers one on this host, unless that one has just failed.
    async fn connect(&self, failed: Option<&str>) -> Connection {
        loop {
            let mut nodes = self.endpoints.all().into_iter().map(|endpoint| endpoint.node);
            let own = nodes.find(|node| self.cluster.host.keeps(node) && Some(&**node) != failed);
            match self.endpoints.connect(own.as_deref()).await {
                Ok(connection) => return connection,
                Err(error) => {
                    self.fail(error.to_string());
                    sleep(if error.is_transient() { RECONNECT } else { RECONNECT_SLOWLY }).await;
                }
            }
        }
    }

    /// Notes an error, and has the buffer stored: the cluster may be gone permanently.
    fn fail(&self, reason: String) {
        self.cluster.backups.deltas.lock().fail(reason);
        self.flush.notify_one();
    }

    async fn watch(&self, connection: &Connection, handover: Option<Handover>) -> Interruption {
        let (watch, first) = if let Some(Handover { watch, first }) = handover {
            // This watch started earlier. The backlog skips the revisions before its last one.
            self.buffer.lock().backlog.resume();
            (watch, Some(first))
        } else {
            match self.open(connection).await {
                Ok(watch) => (watch, None),
                Err(interruption) => return interruption,
            }
        };
        let is_own = self.cluster.host.keeps(&connection.endpoint.node);
        tokio::select! {
            biased;
            interruption = self.receive(watch, first) => interruption,
            interruption = self.monitor(connection) => interruption,
            next = Box::pin(to_own_member(self.cluster, self.endpoints, || self.revision())), if !is_own => {
                Interruption::Handover(Box::new(next))
            }
        }
    }

    /// Opens a watch at the last recorded revision.
    async fn open(&self, connection: &Connection) -> Result<Watch, Interruption> {
        let lost = |error: ClientError| Interruption::Lost(error.to_string());
        self.checkpoint(connection).await.map_err(lost)?.map_err(Interruption::Break)?;
        let from = self.buffer.lock().backlog.resume();
        connection.client.watch_all_in_fragments(from.into()).await.map_err(lost)
    }

    /// Reads the cluster's revision, and checks that the recording can reach it.
    async fn checkpoint(
        &self,
        connection: &Connection,
    ) -> Result<Result<Checkpoint, Break>, ClientError> {
        let (at_ms, recorded) = (self.cluster.now_ms(), self.revision());
        let revision = connection.client.revision().await?.get();
        let is_stock = !connection.endpoint.launch.binary.ends_with("etcd-node");
        let behind = revision - self.revision();
        Ok(if revision < recorded {
            Err(Break::WentBack(revision))
        } else if is_stock && behind > STOCK_CATCH_UP_MAX {
            Err(Break::FarBehind(behind))
        } else {
            Ok(Checkpoint { at_ms, revision })
        })
    }

    /// Buffers `first`, and then the responses of the watch.
    async fn receive(&self, mut watch: Watch, mut first: Option<WatchResponse>) -> Interruption {
        loop {
            for _ in 0..RESPONSES_PER_TURN {
                while self.is_full() {
                    self.drained.notified().await;
                }
                let next = match first.take() {
                    Some(response) => Ok(response),
                    None => watch.next().await,
                };
                let response = match next {
                    Ok(response) => response,
                    Err(status) => return Interruption::Lost(status.message().to_owned()),
                };
                if response.compact_revision != 0 {
                    return Interruption::Break(Break::Compacted(response.compact_revision));
                }
                if response.canceled {
                    let reason = format!("the watch was canceled: {}", response.cancel_reason);
                    return Interruption::Lost(reason);
                }
                match self.add(response.events, response.fragment) {
                    // A fragment is as much work as many ordinary responses.
                    Ok(()) if response.fragment => break,
                    Ok(()) => {}
                    Err(BacklogError::Mismatch(cause)) => {
                        return Interruption::Break(Break::Mismatch(cause));
                    }
                    Err(BacklogError::TooLarge(cause)) => {
                        return Interruption::Break(Break::TooLarge(cause));
                    }
                    Err(error @ BacklogError::Compress(_)) => {
                        return Interruption::Lost(error.to_string());
                    }
                }
            }
            tokio::task::yield_now().await;
        }
    }

    fn is_full(&self) -> bool {
        self.buffer.lock().backlog.bytes() > BUFFER_BYTES_MAX
    }

    fn add(&self, events: Vec<Event>, more: bool) -> Result<(), BacklogError> {
        if !events.is_empty() {
            self.stall.lock().since = Instant::now();
        }
        let mut buffer = self.buffer.lock();
        if buffer.leases.note(leases_of(&events)) {
            self.new_leases.notify_one();
        }
        let was_small = buffer.backlog.bytes() <= FLUSH_BYTES;
        let added = buffer.backlog.add(events, more, self.cluster.now_ms());
        if was_small && buffer.backlog.bytes() > FLUSH_BYTES {
            self.flush.notify_one();
        }
        self.received.send_replace(buffer.backlog.revision());
        added
    }

    /// Checks the member and the watch, and has the buffer stored when a delta is due.
    async fn monitor(&self, connection: &Connection) -> Interruption {
        let (mut due, mut awaited) = (Instant::now(), None);
        self.stall.lock().since = Instant::now();
        loop {
            match self.checkpoint(connection).await {
                Ok(Ok(latest)) => awaited = awaited.or(Some(latest)),
                Ok(Err(cause)) => return Interruption::Break(cause),
                // Close the watch at once: a stock etcd that is shutting down waits for it.
                Err(error @ (ClientError::Unreachable { .. } | ClientError::Lost { .. })) => {
                    return Interruption::Lost(error.to_string());
                }
                Err(error) => {
                    let node = &connection.endpoint.node;
                    self.fail(format!("{node}: {error}"));
                    match self.endpoints.connect(Some(node)).await {
                        Ok(next) if next.endpoint.node != *node => {
                            return Interruption::Switch(Box::new(next));
                        }
                        _ => {}
                    }
                }
            }
            if let Some(checkpoint) = awaited
                && self.reaches(checkpoint).await
            {
                awaited = None;
                if Instant::now() >= due {
                    due = Instant::now() + self.every;
                    self.flush.notify_one();
                }
            }
            if self.is_stalled(awaited.is_some()) {
                let revision = self.revision();
                return Interruption::Lost(format!("the watch is stuck at revision {revision}"));
            }
            let requested = self.cluster.backups.next_delta.notified();
            if timeout(POLL_INTERVAL.min(self.every), requested).await.is_ok() {
                due = Instant::now();
            }
        }
    }

    /// Whether the watch must be replaced.
    fn is_stalled(&self, is_behind: bool) -> bool {
        let is_waiting = is_behind && !self.is_full();
        let mut stall = self.stall.lock();
        if !is_waiting {
            stall.since = Instant::now();
        }
        let is_stalled = stall.since.elapsed() > stall.limit;
        if is_stalled {
            stall.limit = STALL_MAX.min(2 * stall.limit);
        }
        is_stalled
    }

    /// Waits briefly for the watch to reach a checkpoint. If it does, the buffer is complete up to that time.
    async fn reaches(&self, checkpoint: Checkpoint) -> bool {
        let mut received = self.received.subscribe();
        let reached = received.wait_for(|revision| *revision >= checkpoint.revision);
        let is_reached = timeout(POLL_INTERVAL, reached).await.is_ok();
        if is_reached {
            self.stall.lock().limit = STALL_MIN;
            let mut buffer = self.buffer.lock();
            buffer.backlog.complete_until(checkpoint.at_ms);
            buffer.complete_ms = Some(checkpoint.at_ms);
        }
        is_reached
    }
}
