//! Last phase of recovery. The hosts archive their old data directories, install the new ones and
//! start their nodes. The recovery closes once a majority of the new members is healthy. If that
//! does not happen, it fails, so that a corrected spec or another recovery can follow (R19).

use base::{ErrorChain, limits::scan_time};
use control::{
    ControlError, NodeRecord, Task,
    recovery::{Built, Recovery, RecoveryEntry},
};
use futures::future::join_all;
use plan::{DataDir, Fact, Health, Observation, Process};
use spec::{ClusterSpec, DataPaths, Lineage};
use tokio::time::{Duration, Instant};

use crate::{
    hosts,
    quorum_loss::lost_majority,
    recovery::{
        driver::{Next, RecoveryDriver},
        outcome::Outcome,
    },
};

/// How long to wait for a participating host that has since become unreachable.
const MISSING_MAX: Duration = Duration::from_secs(10 * 60);
/// The same while a majority serves. No backups are taken until the recovery is closed, and a host
/// that returns later joins as a new member.
const SERVING_MISSING_MAX: Duration = Duration::from_secs(30);
/// A staged directory counts as lost after this many turns without it. Its disk may be mounted late.
const NOT_STAGED_MAX: u32 = 10;
/// For this long, the first election is awaited at a short interval.
const STARTING: Duration = Duration::from_secs(10);

impl RecoveryDriver {
    pub(crate) async fn put_in_place(
        &mut self,
        recovery: &Recovery,
        spec: &ClusterSpec,
    ) -> Result<Next, ControlError> {
        let (attempt, Some(choice)) = (recovery.attempt, recovery.choice()) else {
            return Ok(Next::Again);
        };
        let state = self.cluster.control.state();
        let Some(lineage) = state.lineage().cloned() else { return Ok(Next::Wait) };
        let members: Vec<&str> = lineage.members().collect();
        let is_placed = |node: &str| matches!(recovery.built.get(node), Some(Built::Installed(_)));
        let answering = self.answering(spec).await;
        let answers = |node: &str| {
            let host = self.cluster.host.host_of(node, Some(spec));
            answering.get(&host).is_some_and(Result::is_ok)
        };
        let open = members.iter().copied().filter(|node| !is_placed(node) && answers(node));
        let label = |node: &str| {
            let member = recovery.member_of(node).unwrap_or_default();
            format!("{node}-{member}-e{}", recovery.request.replaces)
        };
        let tasks = open.map(|node| async {
            let task = Task::Install { choice: choice.clone(), label: label(node) };
            (node.to_owned(), self.run_task(spec, node, task).await)
        });
        let done = join_all(tasks).await;
        let mut next = Next::Wait;
        for (node, done) in done {
            match done {
                Ok(text) => {
                    next = Next::Again;
                    self.commit_recovery(RecoveryEntry::Installed { attempt, node, text }).await?;
                }
                Err(error) => {
                    let text = format!(
                        "cannot install the new data directory of {node}: {}",
                        ErrorChain(&error)
                    );
                    if text.contains(host::NOT_STAGED) {
                        self.failed(&not_staged(&node));
                    }
                    self.notify(recovery, text).await?;
                }
            }
        }
        if matches!(next, Next::Again) {
            return Ok(next);
        }
        let placed: Vec<&str> = members.iter().copied().filter(|node| is_placed(node)).collect();
        let remaining = members.len() - self.uninstallable(recovery, spec, &lineage).len();
        if placed.len() < remaining.min(members.len() / 2 + 1) {
            return Ok(Next::Wait);
        }
        self.serve(recovery, spec, &lineage, &placed).await
    }

    /// The members whose new data directory was lost before its installation, alone or with its host.
    fn uninstallable<'a>(
        &self,
        recovery: &Recovery,
        spec: &ClusterSpec,
        lineage: &'a Lineage,
    ) -> Vec<&'a str> {
        let state = self.cluster.control.state();
        let is_lost = |node: &&str| {
            let host = self.cluster.host.host_of(node, Some(spec));
            let has_left = !host.is_empty() && state.group.of_host(&host).is_none();
            !matches!(recovery.built.get(*node), Some(Built::Installed(_)))
                && (has_left || self.failures(&not_staged(node)) >= NOT_STAGED_MAX)
        };
        lineage.members().filter(is_lost).collect()
    }

    /// Starts the installed nodes, and closes the recovery once a majority is healthy.
    async fn serve(
        &mut self,
        recovery: &Recovery,
        spec: &ClusterSpec,
        lineage: &Lineage,
        placed: &[&str],
    ) -> Result<Next, ControlError> {
        let observation = hosts::observe(&self.cluster, spec).await;
        let rests = |node: &&&str| {
            let process = observation.node(node).map(|node| &node.process);
            matches!(process, Some(Fact::Known(Process::Stopped { .. } | Process::Removed)))
        };
        let starts = placed.iter().filter(rests).filter_map(|node| {
            let desired = spec.node(node).map(DataPaths::of);
            let state = self.cluster.control.state();
            let paths = state.node(node).and_then(NodeRecord::paths).or(desired)?;
            let task = Task::Start {
                data_dir: paths.data_dir.to_string_lossy().into_owned(),
                wal_dir: paths.wal_dir.map(|dir| dir.to_string_lossy().into_owned()),
                epoch: lineage.epoch.get(),
                launch: None,
            };
            Some((*node, task))
        });
        let starts: Vec<_> = starts.collect();
        let is_started = !starts.is_empty();
        let tasks = starts
            .into_iter()
            .map(async |(node, task)| (node.to_owned(), self.run_task(spec, node, task).await));
        for (node, done) in join_all(tasks).await {
            if let Err(error) = done {
                let text = format!("cannot start {node}: {}", ErrorChain(&error));
                self.notify(recovery, text).await?;
            }
        }
        let observation =
            if is_started { hosts::observe(&self.cluster, spec).await } else { observation };
        let serves = |node: &&&str| {
            let health = observation.node(node).map(|node| &node.health);
            health == Some(&Fact::Known(Health::Healthy))
        };
        let healthy = placed.iter().filter(serves).count();
        let members = lineage.members().count();
        if healthy < members / 2 + 1 {
            return self.wait_or_fail(recovery, spec, lineage, &observation).await;
        }
        if let Some(next) = self.admit_clients(recovery, spec, &observation).await? {
            return Ok(next);
        }
        let lost = self.uninstallable(recovery, spec, lineage).len();
        if placed.len() + lost < members && self.lasted() < SERVING_MISSING_MAX {
            return Ok(Next::Round);
        }
        let (attempt, epoch) = (recovery.attempt, lineage.epoch);
        let so_far = if healthy < members { " healthy so far" } else { "" };
        let only = if observation.is_confined(spec) { " only on loopback" } else { "" };
        let serves = format!(
            "the recovered cluster (epoch {epoch}) is serving{only}, with {healthy} of {members} members{so_far}"
        );
        let outcome = Outcome::of(recovery).into_iter().flat_map(|outcome| outcome.lines());
        let text = [serves].into_iter().chain(outcome).collect::<Vec<_>>().join("; ");
        self.commit_recovery(RecoveryEntry::Closed { attempt, text }).await?;
        Ok(Next::Again)
    }

    /// Ends the recovery if the new members cannot form a quorum. The new generation stays in force and
    /// the old one stays fenced, so a later recovery is an ordinary one of the new generation (R1).
    async fn wait_or_fail(
        &mut self,
        recovery: &Recovery,
        spec: &ClusterSpec,
        lineage: &Lineage,
        observation: &Observation,
    ) -> Result<Next, ControlError> {
        let since =
            self.course.as_mut().map(|it| *it.unhealthy_since.get_or_insert_with(Instant::now));
        let waited = since.map_or(Duration::ZERO, |since| since.elapsed());
        if waited < STARTING {
            return Ok(Next::Soon);
        }
        let state = self.cluster.control.state();
        let lost = self.uninstallable(recovery, spec, lineage);
        let is_installed = |node| {
            lost.contains(&node) || matches!(recovery.built.get(node), Some(Built::Installed(_)))
        };
        let start = spec.supervise.ready_timeout
            + scan_time(recovery.image.as_ref().map_or(0, |it| it.bytes));
        let limit = if lineage.members().all(is_installed) { start } else { start + MISSING_MAX };
        let late = || {
            (waited >= limit).then(|| {
                format!("no majority of its members became healthy within {} s", limit.as_secs())
            })
        };
        // These are still fenced, which hides their loss.
        let mut observation = observation.clone();
        for node in observation.nodes.iter_mut().filter(|node| lost.contains(&node.name.as_str())) {
            node.process = Fact::Known(Process::Stopped { ended: None });
            node.data_dir = Fact::Known(DataDir::Emptied);
        }
        let cause = lost_majority(&state, &observation).map(|it| it.to_string()).or_else(late);
        let Some(cause) = cause else { return Ok(Next::Wait) };
        let reason =
            format!("the old data has been replaced, but the cluster is not serving: {cause}");
        self.commit_recovery(RecoveryEntry::Failed { attempt: recovery.attempt, reason }).await?;
        Ok(Next::Again)
    }
}

fn not_staged(node: &str) -> String {
    format!("install {node}")
}
