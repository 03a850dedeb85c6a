//! Compacts and defragments members, and clears the NOSPACE alarm.

use std::sync::Arc;

use base::{Revision, shown_bytes};
use client::{AlarmKind, Client, ClientError, ClientOptions};
use control::Entry;
use host::MOVE_LEADER_MAX;
use spec::{ClusterSpec, Launch};
use tokio::time::{Duration, Instant};

use super::{
    error::{QuotaFull, SpaceError},
    members::{self, Member},
    record,
};
use crate::{
    admission::Operation,
    cluster::{AgentContext, lane::LaneWork},
    maintenance::has_corrupt_alarm,
    progress::ProgressSender,
};

/// The timeout of a call that does not depend on the database size.
pub(super) const CALL_MAX: Duration = Duration::from_secs(10);
/// The timeout of a call that does, plus one second for every `BYTES_A_SECOND`.
const LONG_CALL_MAX: Duration = Duration::from_secs(2 * 60);
const BYTES_A_SECOND: u64 = 4 << 20;
/// The polling interval.
const PAUSE: Duration = Duration::from_millis(250);
/// The longest wait for members to finish a compaction in the background. It has finished when no
/// space is freed between two polls.
const COMPACTED_MAX: Duration = Duration::from_secs(10 * 60);
const COMPACTED_PAUSE: Duration = Duration::from_secs(1);
/// The delay before a compaction, so that every host can record the revisions in deltas first.
const RECORDED: Duration = Duration::from_secs(3);
/// The disk space that defragmentation must leave free for the WAL.
const SPARE: u64 = 64 << 20;

/// The context of one maintenance run.
pub(super) struct Work<'a> {
    pub(super) cluster: &'a Arc<AgentContext>,
    pub(super) spec: &'a ClusterSpec,
    pub(super) progress: &'a ProgressSender,
    /// The leader term in which the run started. The run stops if it changes.
    pub(super) term: Option<u64>,
}

/// Prevents other members from being stopped until it is dropped.
struct Hold<'a>(&'a AgentContext);

impl Drop for Hold<'_> {
    fn drop(&mut self) {
        *self.0.space.defragmenting.lock() = None;
        self.0.host.touch();
    }
}

impl Work<'_> {
    /// Defragments all members one at a time, after a compaction if `compact` is set. Returns a
    /// summary.
    pub(super) async fn defragment_all(&self, compact: bool) -> Result<String, SpaceError> {
        self.check_may_continue()?;
        let members = members::observe(self.cluster, self.spec).await;
        if members.is_empty() {
            return Err(SpaceError::NoMembers);
        }
        check_not_corrupt(&members)?;
        let is_full = members.iter().any(Member::is_full);
        if is_full {
            check_quotas_known(&members)?;
        }
        // A compaction is irreversible. Disk space is checked after it, because it shrinks the copy.
        if compact || members.iter().all(|it| self.check_can_spare(it, &members).is_err()) {
            members.iter().try_for_each(|it| self.check_can_spare(it, &members))?;
        }
        if compact {
            self.compact(&members).await?;
        }
        let mut failed = Vec::new();
        for member in &members {
            if let Err(error) = self.defragment(&member.name).await {
                self.progress.note(error.to_string()).await;
                failed.push(error.to_string());
            }
            // Another request may have arrived.
            if let Err(error) = self.check_may_continue() {
                if failed.is_empty() {
                    return Err(error);
                }
                failed.push(error.to_string());
                return Err(SpaceError::Incomplete(failed));
            }
        }
        let left_out = |name| format!("{name} was skipped: it is not running or is a learner");
        failed.extend(self.missing(&members).map(left_out));
        match if is_full { self.disarm(compact).await } else { Ok(()) } {
            // The skipped members may be the reason why the quota is still full.
            Ok(()) | Err(SpaceError::QuotaFull(_)) if !failed.is_empty() => {
                Err(SpaceError::Incomplete(failed))
            }
            Err(error) => Err(error),
            Ok(()) if is_full => {
                Ok("all members are defragmented; the cluster accepts writes again".to_owned())
            }
            Ok(()) => Ok("all members are defragmented".to_owned()),
        }
    }

    /// Clears the NOSPACE alarm with the least invasive steps. A raised quota needs no work, and
    /// history is compacted only if defragmentation is not enough.
    pub(super) async fn clear_full_quota(&self, members: &[Member]) -> Result<(), SpaceError> {
        check_not_corrupt(members)?;
        check_quotas_known(members)?;
        let crowded: Vec<&Member> = members.iter().filter(|it| !it.fits(it.bytes)).collect();
        // Do not compact the history unless the defragmentation can follow.
        for member in &crowded {
            self.check_can_defragment(member, members)?;
        }
        let has_history = crowded.iter().any(|member| !member.fits(member.in_use));
        if has_history {
            self.compact(members).await?;
        }
        for member in &crowded {
            self.defragment(&member.name).await?;
        }
        match self.disarm(has_history).await {
            Err(SpaceError::QuotaFull(_)) if !has_history => {}
            done => return done,
        }
        // The bytes in use barely fit, but the defragmented file does not.
        self.compact(members).await?;
        for member in crowded {
            self.defragment(&member.name).await?;
        }
        self.disarm(true).await
    }

    /// The current revision and the number of keys.
    pub(super) async fn keys(&self, members: &[Member]) -> Result<(Revision, u64), SpaceError> {
        let client = self.client(members.iter(), CALL_MAX)?;

        let revision = client.revision().await?;
        Ok((revision, client.count_keys(revision).await?))
    }

    /// Compacts to the current revision, and waits for the members to finish.
    async fn compact(&self, members: &[Member]) -> Result<(), SpaceError> {
        self.progress.step("compacting old revisions".to_owned()).await;
        let (revision, _) = self.keys(members).await?;
        if self.spec.backup.as_ref().is_some_and(|backup| backup.deltas.is_some()) {
            tokio::time::sleep(RECORDED).await;
        }
        self.compact_to(members, revision).await?;
        self.report(None, format!("compacted to revision {revision}")).await;
        Ok(())
    }

    /// Compacts to each revision in turn, and records the `event` of the last that has succeeded.
    pub(super) async fn compact_early(
        &self,
        members: &[Member],
        steps: &[i64],
        event: impl Fn(i64) -> String,
    ) -> Result<(), SpaceError> {
        check_not_corrupt(members)?;
        self.check_admitted(Operation::EarlyCompaction)?;
        let client = self.client(members.iter().filter(|it| it.is_healthy), LONG_CALL_MAX)?;
        let (mut reached, mut result) = (None, Ok(()));
        for step in steps {
            // The next step needs the pages that this one frees.
            match client.compact(Revision::new(*step), Some(step) != steps.last()).await {
                Ok(()) => reached = Some(*step),
                Err(error) if is_already_compacted(&error) => {}
                Err(error) => {
                    result = Err(error);
                    break;
                }
            }
        }
        if let Some(revision) = reached {
            self.report(None, event(revision)).await;
        }
        result?;
        self.await_compacted().await;
        Ok(())
    }

    /// Defragments the members that are close to their quota and keep serving
    /// meanwhile. Does nothing during a drain, and does not wait for a backup.
    pub(super) async fn defragment_crowded(&self) -> Result<(), SpaceError> {
        if self.check_may_continue().is_err() {
            return Ok(());
        }
        for member in members::observe(self.cluster, self.spec).await {
            if member.defragments_online && member.is_crowded() && !self.is_backing_up().await {
                Box::pin(self.defragment(&member.name)).await?;
            }
        }
        Ok(())
    }

    /// Whether any host is taking, verifying or copying a backup.
    pub(super) async fn is_backing_up(&self) -> bool {
        self.cluster.backups.lane.is_backing_up()
            || Box::pin(members::reader(self.cluster, self.spec)).await.is_some()
    }

    async fn compact_to(&self, members: &[Member], revision: Revision) -> Result<(), SpaceError> {
        self.check_may_continue()?;
        let biggest = members.iter().map(|member| member.bytes).max().unwrap_or(0);
        let client = self.client(members.iter(), long_call(biggest))?;
        match client.compact(revision, true).await {
            Ok(()) => {}
            // There were no writes since the last compaction.
            Err(error) if is_already_compacted(&error) => {}
            Err(error) => return Err(SpaceError::Compact(error.into())),
        }
        self.await_compacted().await;
        Ok(())
    }

    async fn await_compacted(&self) {
        let started = Instant::now();
        let mut before = u64::MAX;
        while started.elapsed() < COMPACTED_MAX {
            tokio::time::sleep(COMPACTED_PAUSE).await;
            let members = members::observe(self.cluster, self.spec).await;
            let in_use = members.iter().map(|member| member.in_use).sum();
            if in_use >= before {
                break;
            }
            before = in_use;
        }
    }

    /// Defragments one member while no other is stopped and no backup is running. Stock etcd would
    /// block until the backup has finished.
    pub(super) async fn defragment(&self, name: &str) -> Result<(), SpaceError> {
        Box::pin(record::await_abandoned(self.cluster)).await;
        if self.cluster.backups.lane.is_backing_up() {
            self.progress.waiting("waiting for a backup to finish".to_owned());
        }
        let _no_backup = self.cluster.backups.lane.enter(LaneWork::Maintenance).await;
        *self.cluster.space.defragmenting.lock() = Some(name.to_owned());
        let _hold = Hold(self.cluster);
        // Any request that starts after this check sees the hold.
        self.check_may_continue()?;
        self.await_readers(name).await?;
        let members = members::observe(self.cluster, self.spec).await;
        let member = members.iter().find(|it| it.name == name);
        let member = member.ok_or_else(|| SpaceError::Unreachable(name.to_owned()))?;
        self.check_can_defragment(member, &members)?;
        self.progress.step(format!("defragmenting {name}")).await;
        if member.leads() && !member.defragments_online {
            self.hand_over(member, &members).await;
        }
        let started = Instant::now();
        let client = self.client([member].into_iter(), long_call(member.bytes))?;
        record::begin(self.cluster, name, long_call(member.bytes))
            .await
            .map_err(SpaceError::NotRecorded)?;
        let done = client.defragment().await;
        // A failed call is reported first, because it explains an unhealthy member.
        let after = self.await_healthy(name).await;
        if self.cluster.leader_term() == self.term {
            record::end(self.cluster).await;
        }
        done.map_err(|error| SpaceError::Defragment {
            member: name.to_owned(),
            cause: error.into(),
        })?;
        let (before, took) = (shown_bytes(member.bytes), started.elapsed().as_secs_f64());
        let now = shown_bytes(after?.bytes);
        let text = format!("defragmented in {took:.1} s: {before} before, {now} now");
        self.report(Some(member), text).await;
        Ok(())
    }

    /// Waits for backups on other hosts to finish.
    async fn await_readers(&self, name: &str) -> Result<(), SpaceError> {
        let deadline = Instant::now() + LONG_CALL_MAX;
        while let Some(host) = members::reader(self.cluster, self.spec).await {
            if Instant::now() >= deadline {
                return Err(SpaceError::BackupRunning { member: name.to_owned(), host });
            }
            self.progress.waiting(format!("waiting for a backup on {host} to finish"));
            tokio::time::sleep(PAUSE).await;
        }
        Ok(())
    }

    /// Checks that there is disk space for the copy, and that the cluster can spare the member
    /// meanwhile.
    fn check_can_defragment(&self, member: &Member, all: &[Member]) -> Result<(), SpaceError> {
        let (name, needed) = (&member.name, member.in_use + SPARE);
        if let Some(free) = member.disk_free.filter(|free| *free < needed) {
            return Err(SpaceError::DiskFull { member: name.clone(), needed, free });
        }
        self.check_can_spare(member, all)
    }

    /// Checks that the member keeps serving during defragmentation, or that all others are healthy.
    fn check_can_spare(&self, member: &Member, all: &[Member]) -> Result<(), SpaceError> {
        let name = &member.name;
        let is_up = |node: &str| all.iter().any(|it| it.name == node && it.is_healthy);
        let mut others = self.spec.nodes.iter().filter(|node| node.name != *name);
        match others.find(|node| !member.defragments_online && !is_up(&node.name)) {
            Some(down) => {
                Err(SpaceError::OtherUnhealthy { member: name.clone(), other: down.name.clone() })
            }
            None => Ok(()),
        }
    }

    /// Tries to transfer leadership, because a leader that stops serving blocks all writes.
    async fn hand_over(&self, leader: &Member, all: &[Member]) {
        let others = all.iter().rev().filter(|it| it.name != leader.name && it.is_healthy);
        let next = others.max_by_key(|it| self.spec.leader_preference(&it.name));
        let client = self.client([leader].into_iter(), MOVE_LEADER_MAX);
        let Some((next, client)) = next.zip(client.ok()) else { return };
        if let Err(error) = host::hand_over(&client, next.id).await {
            self.progress
                .note(format!("cannot move leadership away from {}: {error}", leader.name))
                .await;
        }
    }

    async fn await_healthy(&self, name: &str) -> Result<Member, SpaceError> {
        let deadline = Instant::now() + self.spec.supervise.ready_timeout;
        loop {
            let members = members::observe(self.cluster, self.spec).await;
            if let Some(member) = members.into_iter().find(|it| it.name == name && it.is_healthy) {
                return Ok(member);
            }
            if Instant::now() >= deadline {
                return Err(SpaceError::Unhealthy(name.to_owned()));
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Clears the NOSPACE alarms if every database fits its quota, and tests a write on each
    /// member. `compacted` means that the history has been compacted.
    async fn disarm(&self, compacted: bool) -> Result<(), SpaceError> {
        self.check_may_continue()?;
        let members = members::observe(self.cluster, self.spec).await;
        check_quotas_known(&members)?;
        if let Some(full) = members.iter().find(|member| !member.fits(member.bytes)) {
            return Err(SpaceError::QuotaFull(QuotaFull {
                member: full.name.clone(),
                bytes: full.bytes,
                quota: full.quota.unwrap_or(0),
                is_compacted: compacted,
            }));
        }
        let client = self.client(members.iter(), CALL_MAX)?;
        let alarms = client.alarms().await?;
        let full = alarms.into_iter().filter(|alarm| alarm.kind == AlarmKind::Nospace);
        for alarm in full {
            let is_seen = members.iter().any(|member| member.id == alarm.member);
            // If all nodes are reachable, an unknown ID belongs to a removed member.
            if let Some(unreachable) = self.missing(&members).next().filter(|_| !is_seen) {
                return Err(SpaceError::UsageUnknown(unreachable.to_owned()));
            }
            client.disarm(alarm).await?;
        }
        for member in &members {
            let tried = self.client([member].into_iter(), CALL_MAX)?.try_write().await;
            tried.map_err(|error| SpaceError::Write {
                member: member.name.clone(),
                cause: error.into(),
            })?;
        }
        // Otherwise the next `status` could still report the alarm.
        let deadline = Instant::now() + CALL_MAX;
        while members::is_reported_full(self.cluster, self.spec).await && Instant::now() < deadline
        {
            tokio::time::sleep(PAUSE).await;
        }
        let names: Vec<&str> = members.iter().map(|member| member.name.as_str()).collect();
        let text =
            format!("cleared the NOSPACE alarm; test writes succeeded on {}", names.join(", "));
        self.report(None, text).await;
        Ok(())
    }

    /// Nodes of the spec that are not among these members.
    fn missing<'a>(&'a self, members: &'a [Member]) -> impl Iterator<Item = &'a str> {
        let names = self.spec.nodes.iter().map(|node| node.name.as_str());
        names.filter(|name| !members.iter().any(|member| member.name == *name))
    }

    /// Checks that this agent is still the leader and that nothing else needs the members.
    fn check_may_continue(&self) -> Result<(), SpaceError> {
        self.check_admitted(Operation::Defragmentation)
    }

    fn check_admitted(&self, operation: Operation) -> Result<(), SpaceError> {
        if self.cluster.leader_term() != self.term || self.term.is_none() {
            return Err(SpaceError::NotLeader);
        }
        self.cluster.admit(operation).map_err(SpaceError::Busy)
    }

    pub(super) fn client<'a>(
        &self,
        members: impl Iterator<Item = &'a Member>,
        request_timeout: Duration,
    ) -> Result<Client, SpaceError> {
        let launches: Vec<Launch> = members.map(|member| member.launch.clone()).collect();
        let options = ClientOptions { request_timeout, ..ClientOptions::default() };
        Ok(host::client_of(&self.cluster.host, &launches, options)?)
    }

    /// Records an event and reports the step as done.
    async fn report(&self, member: Option<&Member>, text: String) {
        note(self.cluster, member, text.clone()).await;
        let whose = member.map_or_default(|member| format!("{}: ", member.name));
        self.progress.step_done(whose + &text).await;
    }
}

/// Records an event, or logs the failure to do so.
pub(super) async fn note(cluster: &AgentContext, member: Option<&Member>, text: String) {
    let node = member.map_or_default(|member| member.name.clone());
    let restarts = member.map_or(0, |member| member.restarts);
    let entry = Entry::Event { node, text: text.clone(), restarts, ended_run: None };
    if let Err(error) = cluster.commit_as_leader(entry).await {
        tracing::warn!("cannot record the event {text:?}: {}", base::ErrorChain(&error));
    }
}

/// Recognises etcd's "mvcc: required revision has been compacted".
pub(super) fn is_already_compacted(error: &ClientError) -> bool {
    matches!(error, ClientError::Refused { message, .. } if message.contains("been compacted"))
}

fn long_call(bytes: u64) -> Duration {
    LONG_CALL_MAX + Duration::from_secs(bytes / BYTES_A_SECOND)
}

/// Clearing NOSPACE on stock etcd also lifts the write block of a CORRUPT alarm.
fn check_not_corrupt(members: &[Member]) -> Result<(), SpaceError> {
    if !members.iter().any(|member| has_corrupt_alarm(&member.errors)) {
        return Ok(());
    }
    Err(SpaceError::Corrupt)
}

/// Without the quotas, it is unknown which databases are full.
fn check_quotas_known(members: &[Member]) -> Result<(), SpaceError> {
    let unknown = members.iter().find(|member| member.quota.is_none());
    unknown.map_or(Ok(()), |it| Err(SpaceError::QuotaUnknown(it.name.clone())))
}
