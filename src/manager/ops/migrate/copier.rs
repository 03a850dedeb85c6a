//! Keeps the copy current: takes the snapshot, records the source's changes as deltas, merges them and verifies the result.

use std::{io, sync::Arc, time::Duration};

use agent::member_snapshot::SnapshotError;
use backup::{Backlog, BacklogError, Position, Recording, RecordingError};
use base::{Clock, ClusterId, shown_bytes};
use client::Client;
use serde_json::json;
use tokio::time::{Instant, MissedTickBehavior, interval};
use wire::{etcdserverpb::WatchResponse, leasepb::Lease};

use super::{
    activity::Access,
    compare::compare,
    error::MigrateError,
    source::{self, SourceCluster},
    workspace::{MigrationState, Opening, Workspace},
};
use crate::{endpoints::members::check_cluster, session::Session};

/// How often in a row a compaction or a damaged file may restart the work.
const ATTEMPTS_MAX: u32 = 5;
/// How often in a row the watch may fail without progress.
const WATCH_FAILURES_MAX: u32 = 20;
/// The longest wait for an event that is known to exist.
const STALL_MAX: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(250);
/// Buffered events are written after this time or at this size, and the lag is reported.
const FLUSH_INTERVAL: Duration = Duration::from_secs(1);
const FLUSH_BYTES: usize = 4 << 20;
/// Deltas are merged into the copy at this size, which bounds the disk space and the work left for the cut-over.
const UNMERGED_BYTES_MAX: usize = 256 << 20;
/// Added to the size of each delta, which bounds the number of files.
const DELTA_WEIGHT: usize = 64 << 10;
/// How often users and roles are checked while waiting, so that a new snapshot is not left to the cut-over.
const ACCESS_INTERVAL: Duration = Duration::from_secs(15);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Round {
    /// Clients still write.
    Early,
    CutOver,
}

/// The content of the copy after a verification.
#[derive(Debug, Clone)]
pub(super) struct Verified {
    pub(super) revision: i64,
    pub(super) keys: u64,
    pub(super) leases: Vec<Lease>,
    pub(super) access: Access,
    pub(super) bytes: u64,
}

pub(super) struct Copier {
    pub(super) source: SourceCluster,
    pub(super) workspace: Workspace,
    clock: Arc<dyn Clock>,
    state: MigrationState,
    /// The position of the snapshot file; `None` until it has been loaded or taken.
    base: Option<Position>,
    backlog: Backlog,
    unmerged_bytes: usize,
    /// Set while the snapshot file is unchanged since its verification.
    verified: Option<Verified>,
}

impl Copier {
    /// The work directory must be locked.
    pub(super) fn open(
        source: SourceCluster,
        workspace: Workspace,
        clock: Arc<dyn Clock>,
    ) -> Result<Self, MigrateError> {
        let mut state = workspace.state()?.unwrap_or_else(|| MigrationState::new(source.cluster()));
        state.opening = None;
        workspace.save(&state)?;
        let backlog = Backlog::new(Recording::unanchored(0, 0));
        let (base, unmerged_bytes, verified) = (None, 0, None);
        Ok(Self { source, workspace, clock, state, base, backlog, unmerged_bytes, verified })
    }

    pub(super) fn record_opening(&mut self, opening: Opening) -> io::Result<()> {
        self.state.opening = Some(opening);
        self.workspace.save(&self.state)
    }

    /// Brings the copy to the source's current state, and verifies it.
    pub(super) async fn synchronize(
        &mut self,
        round: Round,
        session: &mut Session,
    ) -> Result<Verified, MigrateError> {
        let mut attempts = 0;
        loop {
            attempts += 1;
            match Box::pin(self.try_synchronize(round, session)).await {
                Err(MigrateError::Stale(reason)) if attempts < ATTEMPTS_MAX => {
                    self.invalidate(&reason, session)?;
                }
                Err(error @ MigrateError::Compacted(_)) if attempts < ATTEMPTS_MAX => {
                    session.aside(&format!("{error}; comparing a later revision"));
                }
                Err(error @ MigrateError::Differs { .. }) => {
                    self.state.access = None;
                    self.workspace.save(&self.state)?;
                    return Err(error);
                }
                result => return result,
            }
        }
    }

    async fn try_synchronize(
        &mut self,
        round: Round,
        session: &mut Session,
    ) -> Result<Verified, MigrateError> {
        if self.base.is_none() && self.state.access.is_some() {
            self.resume(session).await?;
        }
        let access = self.source.access().await?;
        if self.state.access.as_ref().is_some_and(|copied| *copied != access) {
            self.invalidate("the source's users or roles have changed", session)?;
        } else if self.base.is_some() && round == Round::CutOver && access.hides_passwords() {
            self.invalidate("the source does not report password changes", session)?;
        }
        if self.base.is_none() {
            self.download(access.clone(), session).await?;
        }
        let until = self.current().await?.0;
        session.step("catching up with the source".to_owned());
        loop {
            self.follow(&|revision| revision >= until, session).await?;
            if self.backlog.revision() >= until {
                break;
            }
            self.merge(Vec::new()).await?;
        }
        let (revision, leases) = (self.backlog.revision(), self.source.leases().await?);
        let is_current = |copy: &&Verified| copy.revision == revision && copy.leases == leases;
        let unchanged = self.verified.as_ref().filter(is_current).cloned();
        let is_merged = unchanged.is_some();
        // The cut-over always compares, because a restored source can reach the same revision again.
        if let Some(verified) = unchanged.filter(|_| round == Round::Early) {
            return Ok(verified);
        }
        session.step(format!("verifying the copy at revision {revision} against the source"));
        if !is_merged {
            self.merge(leases.clone()).await?;
        }
        let keys = self.workspace.run(Workspace::keys).await.map_err(stale_if_damaged)?;
        let keys = compare(keys, revision, &mut self.source, session).await?;
        let count = leases.len();
        let text = format!("verified at revision {revision}: {keys} keys and {count} leases");
        let fields = json!({ "revision": revision, "keys": keys, "leases": count });
        announce(session, "verified", fields, &text);
        let bytes = self.workspace.copy_bytes()?;
        Ok(self.verified.insert(Verified { revision, keys, leases, access, bytes }).clone())
    }

    /// Follows the source until `is_done` returns true.
    pub(super) async fn keep_up(
        &mut self,
        is_done: &dyn Fn() -> bool,
        session: &mut Session,
    ) -> Result<(), MigrateError> {
        let mut is_announced = false;
        while !is_done() {
            if !std::mem::replace(&mut is_announced, true) {
                session.step("following the source".to_owned());
            }
            let deadline = Instant::now() + ACCESS_INTERVAL;
            match self.follow(&|_| is_done() || Instant::now() > deadline, session).await {
                Err(MigrateError::Stale(reason)) => self.invalidate(&reason, session)?,
                followed => followed?,
            }
            if !is_done()
                && (self.unmerged_bytes > UNMERGED_BYTES_MAX
                    || self.state.access != Some(self.source.access().await?))
            {
                self.synchronize(Round::Early, session).await?;
                is_announced = false;
            }
        }
        Ok(())
    }

    /// Marks the copy as unusable. Its files stay until a new snapshot replaces them.
    fn invalidate(&mut self, reason: &str, session: &mut Session) -> io::Result<()> {
        session.aside(&format!("a new snapshot is needed: {reason}"));
        (self.state.access, self.base) = (None, None);
        self.workspace.save(&self.state)
    }

    async fn resume(&mut self, session: &mut Session) -> Result<(), MigrateError> {
        let (base, end) = self.workspace.run(Workspace::load).await.map_err(stale_if_damaged)?;
        (self.base, self.backlog) = (Some(base), Backlog::new(Recording::new(end, 0)));
        let text = format!("resuming with the copy at revision {}", end.revision);
        announce(session, "resumed", json!({ "revision": end.revision }), &text);
        self.current().await.map(drop)
    }

    /// Like [`SourceCluster::current`], but refuses a source that is behind the copy.
    async fn current(&mut self) -> Result<(i64, Client), MigrateError> {
        let copied = self.backlog.revision();
        let (current, member) = self.source.current().await?;
        if current >= copied {
            return Ok((current, member));
        }
        let text = format!("it is at revision {current}, and the copy is at revision {copied}");
        Err(MigrateError::OtherHistory(text))
    }

    /// `access` must have been read before this call, so that a later change is never missed.
    async fn download(
        &mut self,
        access: Access,
        session: &mut Session,
    ) -> Result<(), MigrateError> {
        session.step("copying a snapshot of the source".to_owned());
        let (workspace, cluster) = (&self.workspace, self.source.cluster());
        let received = self
            .source
            .members
            .read(async |member| receive(member, cluster, workspace, session).await);
        let bytes = received.await?;
        let base = self.workspace.run(Workspace::finish).await.map_err(stale_if_damaged)?;
        self.state.access = Some(access);
        self.workspace.save(&self.state)?;
        (self.base, self.backlog) = (Some(base), Backlog::new(Recording::new(base, 0)));
        (self.unmerged_bytes, self.verified) = (0, None);
        let text = format!("copied {} at revision {}", shown_bytes(bytes), base.revision);
        announce(session, "snapshot", json!({ "revision": base.revision, "bytes": bytes }), &text);
        Ok(())
    }

    /// Merges all recorded deltas into the snapshot file.
    async fn merge(&mut self, leases: Vec<Lease>) -> Result<(), MigrateError> {
        let base = self.base.ok_or_else(|| MigrateError::Stale("there is no copy".to_owned()))?;
        let until = self.backlog.revision();
        self.verified = None;
        let merged = self.workspace.run(move |it| it.merge(base, until, &leases)).await;
        (self.base, self.unmerged_bytes) = (Some(merged.map_err(stale_if_damaged)?), 0);
        Ok(())
    }

    /// Records changes until `is_done` accepts the recorded revision, or a merge is due.
    async fn follow(
        &mut self,
        is_done: &dyn Fn(i64) -> bool,
        session: &mut Session,
    ) -> Result<(), MigrateError> {
        let mut failures = 0;
        while !self.should_stop(is_done) {
            let (current, member) = self.current().await?;
            let before = self.backlog.revision();
            let watched = Box::pin(self.watch(&member, current, is_done, session)).await;
            self.flush()?;
            let Err(error) = watched else { continue };
            failures = if self.backlog.revision() > before { 1 } else { failures + 1 };
            if !error.is_transient() || failures > WATCH_FAILURES_MAX {
                return Err(error);
            }
            session.aside(&format!("warning: {error}; reconnecting"));
            self.source.members.fail_over(error).await?;
        }
        Ok(())
    }

    fn should_stop(&self, is_done: &dyn Fn(i64) -> bool) -> bool {
        is_done(self.backlog.revision()) || self.unmerged_bytes > UNMERGED_BYTES_MAX
    }

    /// Runs one watch at one member, which is at revision `current`.
    async fn watch(
        &mut self,
        member: &Client,
        mut current: i64,
        is_done: &dyn Fn(i64) -> bool,
        session: &mut Session,
    ) -> Result<(), MigrateError> {
        let mut watch = member.watch_all_in_fragments(self.backlog.resume().into()).await?;
        let mut polls = interval(POLL);
        polls.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut flushed, mut progressed) = (Instant::now(), Instant::now());
        while !self.should_stop(is_done) {
            tokio::select! {
                response = watch.next() => {
                    let response = response.map_err(|it| broken("watch", member, it.message()))?;
                    self.record(member, response)?;
                    progressed = Instant::now();
                }
                _ = polls.tick() => {
                    if self.backlog.revision() >= current {
                        progressed = Instant::now();
                    } else if progressed.elapsed() > STALL_MAX {
                        return Err(broken("watch", member, "no events arrive"));
                    }
                    current = source::revision(member, self.source.cluster()).await?;
                }
            }
            if flushed.elapsed() > FLUSH_INTERVAL {
                self.flush()?;
                show_lag(self.backlog.revision(), current, session);
                flushed = Instant::now();
            } else if self.backlog.bytes() > FLUSH_BYTES {
                self.flush()?;
            }
        }
        Ok(())
    }

    fn record(&mut self, member: &Client, response: WatchResponse) -> Result<(), MigrateError> {
        if response.compact_revision > 0 {
            return Err(MigrateError::Stale(format!(
                "the source has compacted its history up to revision {}, and the copy is at revision {}",
                response.compact_revision,
                self.backlog.revision()
            )));
        }
        if response.canceled {
            return Err(broken("watch", member, &response.cancel_reason));
        }
        if let Some(header) = &response.header {
            check_cluster(member, header, self.source.cluster())?;
        }
        let at_ms = base::unix_ms(self.clock.wall());
        self.backlog.add(response.events, response.fragment, at_ms).map_err(|error| match error {
            BacklogError::Mismatch(RecordingError::DifferentHistory(revision)) => {
                MigrateError::OtherHistory(format!("its revision {revision} has other writes"))
            }
            error => MigrateError::Stale(error.to_string()),
        })
    }

    fn flush(&mut self) -> io::Result<()> {
        let bytes = self.backlog.bytes();
        let deltas = self.backlog.take();
        self.unmerged_bytes +=
            bytes.saturating_sub(self.backlog.bytes()) + deltas.len() * DELTA_WEIGHT;
        deltas.into_iter().try_for_each(|delta| self.workspace.add(delta))
    }
}

/// Writes a member's snapshot to the work directory, and returns its size.
async fn receive(
    member: &Client,
    cluster: ClusterId,
    workspace: &Workspace,
    session: &mut Session,
) -> Result<u64, MigrateError> {
    // This checks the ID of its cluster.
    source::revision(member, cluster).await?;
    let progress = |bytes: u64, total: u64| {
        session.update(&|| format!("{} of {}", shown_bytes(bytes), shown_bytes(total)));
    };
    workspace.reception().run(member, progress).await.map_err(|error| match error {
        SnapshotError::Client(error) => MigrateError::Client(error),
        SnapshotError::Stream(reason) => broken("snapshot", member, &reason),
        SnapshotError::Disk(error) => MigrateError::Disk(error),
    })
}

fn broken(call: &'static str, member: &Client, reason: &str) -> MigrateError {
    MigrateError::Stream { call, endpoint: source::url(member), reason: reason.to_owned() }
}

fn stale_if_damaged(error: io::Error) -> MigrateError {
    match error.kind() {
        io::ErrorKind::InvalidData | io::ErrorKind::NotFound => {
            MigrateError::Stale(format!("the copy is unusable: {error}"))
        }
        _ => MigrateError::Disk(error),
    }
}

fn announce(session: &mut Session, kind: &'static str, fields: serde_json::Value, text: &str) {
    if session.is_json() {
        session.json_line(kind, fields);
    } else {
        session.aside(text);
    }
}

fn show_lag(revision: i64, current: i64, session: &mut Session) {
    let current = current.max(revision);
    let lag = current - revision;
    if session.is_json() {
        session.json_line(
            "lag",
            json!({ "revision": revision, "source_revision": current, "lag": lag }),
        );
    } else {
        session.update(&|| format!("copied revision {revision}, lag {lag} revisions"));
    }
}
