//! The task that runs the jobs that `agenda` chooses.

use std::{sync::Arc, time::Duration};

use backup::BackupId;
use control::BackupRecord;
use host::problem::ProblemCode;
use spec::BackupSpec;
use tokio::time::Instant;

use super::{
    POLL_INTERVAL,
    agenda::{Agenda, Job, RETRY_MIN, Rival, Situation},
    catalog,
    deltas::Triggers,
    dirs::BackupDirs,
    leftovers::Leftovers,
    note_failure, reverify,
    take::{self, BackupKind, Taken},
    verify::verify_and_log,
};
use crate::{
    admission::Operation,
    background::{BULK_LIMIT, Periodic, Round},
    cluster::AgentContext,
    hosts,
    progress::ProgressSender,
};

#[derive(Debug, Default)]
pub(crate) struct Schedule {
    agenda: Agenda,
    /// The gains of disk space that the agenda knows of.
    reliefs: u64,
    triggers: Triggers,
    /// Earlier backups that may still need a verification.
    reverify: reverify::Queue,
    leftovers: Leftovers,
}

impl Periodic for Schedule {
    const NAME: &'static str = "backups";
    const PROBLEM: ProblemCode = ProblemCode::BackupTaskFailing;
    const PERIOD: Duration = POLL_INTERVAL;
    const RETRY: Duration = RETRY_MIN;
    const LIMIT: Duration = BULK_LIMIT;
    const ADMISSION: Option<Operation> = Some(Operation::DataUpkeep);

    async fn activate(&mut self, cluster: &Arc<AgentContext>) -> Round {
        if !matches!(cluster.spec(), Ok(Some(spec)) if spec.backup.is_some()) {
            return Round::Done;
        }
        match BackupDirs::polled(cluster).await {
            Ok(dirs) => {
                // A round may take hours, so the warning comes first.
                let faults = Some(dirs.faults.join("; ")).filter(|it| !it.is_empty());
                cluster.tasks.set_warning(Self::NAME, Self::PROBLEM, faults);
                self.round(&dirs).await;
                Round::Skipped
            }
            Err(reason) => {
                if self.is_missed(cluster) {
                    note_failure(cluster, None, &reason).await;
                }
                Round::Failed(reason.to_string())
            }
        }
    }
}

impl Schedule {
    async fn round(&mut self, dirs: &BackupDirs) {
        let (cluster, record) = (&dirs.cluster, &latest(&dirs.cluster));
        let files = cluster.backups.files.view();
        if std::mem::replace(&mut self.reliefs, files.reliefs) != files.reliefs {
            self.agenda.retry();
        }
        Box::pin(self.leftovers.remove(dirs)).await;
        // The jobs and their reasons depend on this host's copy of the latest backup.
        if files.fetched != Some(record.taken.as_ref().and_then(|(taken, _)| taken.id.parse().ok()))
        {
            return;
        }
        self.agenda.has_other_keys = files.has_other_keys;
        let reasons = self.triggers.review(dirs, record).await;
        self.reverify.step(dirs, record).await;
        let at = situation(cluster, record, &dirs.spec, dirs.epoch);
        for (job, rival) in self.agenda.next(at, &reasons) {
            if is_busy(cluster, rival, record).await {
                continue;
            }
            return match job {
                Job::Verify(id) => Box::pin(self.verify(dirs, id, record)).await,
                Job::Take | Job::TakeFor(_) => Box::pin(self.take(dirs, job, at.leads)).await,
            };
        }
    }

    async fn take(&mut self, dirs: &BackupDirs, job: Job, leads: bool) {
        self.agenda.started(job, Instant::now());
        let taken =
            take::take(&dirs.cluster, BackupKind::Scheduled, &ProgressSender::to_log()).await;
        let id = taken.as_ref().ok().map(|it| it.id).filter(|_| dirs.spec.verify);
        self.reverify.last_taken = id.or(self.reverify.last_taken);
        if leads {
            let taken = taken.and_then(Taken::everywhere);
            self.agenda.ended(taken.is_ok(), Instant::now());
            if let Err(reason) = taken {
                note_failure(&dirs.cluster, None, &reason).await;
            }
            return;
        }
        if let Err(reason) = &taken {
            tracing::warn!("backups: {reason}");
        }
        // The leader agent could not take this backup, so it probably cannot verify it either.
        if job == Job::Take {
            self.agenda.ended(taken.is_ok(), Instant::now());
            if let Some(id) = id {
                self.verify(dirs, id, &latest(&dirs.cluster)).await;
            }
        }
    }

    /// Does nothing if `record` becomes outdated while other work ends.
    async fn verify(&mut self, dirs: &BackupDirs, id: BackupId, record: &BackupRecord) {
        let cluster = &dirs.cluster;
        cluster.backups.lane.drained().await;
        // The backup that a restore takes first would compete with it for time and disk space.
        let precedes_restore = (cluster.preparing.try_lock().is_err()
            || cluster.control.state().recovery.is_some())
            && self.reverify.last_taken != Some(id);
        if !precedes_restore && latest(cluster) == *record {
            self.agenda.started(Job::Verify(id), Instant::now());
            verify_and_log(cluster, id).await;
        }
    }

    /// Whether this agent should take a backup now. Used when it has no usable directory.
    fn is_missed(&self, cluster: &AgentContext) -> bool {
        let (state, spec) = (cluster.control.state(), cluster.spec().ok().flatten());
        let desired = spec.as_ref().and_then(|spec| spec.backup.as_ref());
        let Some((lineage, desired)) = state.serving_lineage().zip(desired) else { return false };
        let record = latest(cluster);
        let at = situation(cluster, &record, desired, lineage.epoch.get());
        at.leads && self.agenda.is_due(at)
    }
}

fn latest(cluster: &AgentContext) -> BackupRecord {
    cluster.control.state().backup.clone().unwrap_or_default()
}

fn situation<'a>(
    cluster: &'a AgentContext,
    record: &'a BackupRecord,
    spec: &'a BackupSpec,
    epoch: u64,
) -> Situation<'a> {
    let (host, leads) = (cluster.host.name(), cluster.leader_term().is_some());
    let hosts = cluster.spec().ok().flatten().map(|spec| cluster.hosts(&spec));
    let rank = hosts.and_then(|hosts| hosts.iter().position(|it| Some(it.as_str()) == host));
    let rank = rank.and_then(|rank| u32::try_from(rank).ok()).unwrap_or_default();
    let (now, wall) = (Instant::now(), cluster.host.settings.clock.wall());
    Situation { record, spec, epoch, host, leads, rank, now, wall }
}

/// Whether the rival is working on a backup, or has finished one since `record` was read.
async fn is_busy(cluster: &AgentContext, rival: Rival<'_>, record: &BackupRecord) -> bool {
    match (rival, cluster.spec()) {
        (Rival::Host(host), _) => catalog::is_busy(cluster, host).await,
        (Rival::Any, Ok(Some(spec))) => {
            let answers = Box::pin(hosts::ask_all_hosts(cluster, &spec, None)).await;
            answers.iter().flat_map(|answer| &answer.facts).any(|facts| facts.takes_backup)
                || latest(cluster).taken != record.taken
        }
        _ => false,
    }
}
