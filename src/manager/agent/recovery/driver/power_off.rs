//! Runs the operator's `[recovery] fence` program. If unreachable hosts could still form a quorum,
//! they must be powered off before an automatic recovery.

use std::collections::BTreeSet;

use base::ErrorChain;
use control::{ControlError, Entry, recovery::ANY_AMOUNT};
use futures::future::join_all;
use host::HOOK_PATH;
use lineage::VoterReport;
use spec::{ClusterSpec, HookSpec};
use supervise::hook::{self, Hook};
use tokio::time::{Duration, Instant};

use crate::{
    admission::Operation,
    hosts,
    quorum_loss::{self, Grounds},
    recovery::{
        driver::RecoveryDriver,
        error::RecoveryError,
        liveness::confirm,
        preview::Preview,
        view::{Conclusion, LossView, View},
    },
};

/// Delay after a failure of the program.
const PAUSE: Duration = Duration::from_secs(60);

/// Unreachable hosts were not confirmed to be powered off, so no recovery starts. The monitor tries
/// again at its next check.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PowerOffError {
    #[error("{0} is reachable again")]
    HostReturned(String),
    #[error("the cluster's state changed during the check; checking again")]
    StateChanged,
    #[error("`[recovery] fence` sets no program to power hosts off. {}", manual(hosts))]
    NoProgram { hosts: String },
    #[error("powering off {hosts} would not allow a recovery: {}", obstacles.join("; "))]
    Useless { hosts: String, obstacles: Vec<String> },
    #[error("the possible data loss ({loss}) exceeds `max-loss` ({allowed}). {}", manual(hosts))]
    LossTooLarge { hosts: String, loss: LossView, allowed: u64 },
    #[error("{cause}. {}", manual(hosts))]
    Program { hosts: String, cause: FenceError },
    #[error(transparent)]
    Unconfirmed(#[from] RecoveryError),
}

/// The fence program did not succeed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FenceError {
    #[error("{0}")]
    NotAllowed(String),
    #[error("cannot confirm that {host} is powered off: {reason}")]
    Failed { host: String, reason: Box<hook::HookError> },
    /// It failed less than [`PAUSE`] ago, with this text.
    #[error("{0}")]
    BackingOff(String),
    #[error("{}", ErrorChain(.0.as_ref()))]
    Commit(Box<ControlError>),
}

fn manual(hosts: &str) -> String {
    format!(
        "If {hosts} is permanently lost, power it off and run `etcd-manager recover \
         --lost HOST`"
    )
}

impl RecoveryDriver {
    /// Powers off the unreachable hosts, and returns the evidence with their voters counted as
    /// lost. No host is powered off unless the recovery would then be allowed.
    pub(crate) async fn switch_off(
        &mut self,
        spec: &ClusterSpec,
        grounds: &Grounds,
        preview: Preview,
    ) -> Result<Preview, PowerOffError> {
        let unreachable =
            preview.request.voters.iter().filter(|(_, it)| grounds.unreachable.contains(&it.node));
        let answers =
            |member| matches!(preview.reports.get(member), Some(VoterReport::Attested(_)));
        if let Some((_, location)) = unreachable.clone().find(|(member, _)| answers(*member)) {
            return Err(PowerOffError::HostReturned(location.host.clone()));
        }
        let hosts: BTreeSet<String> =
            unreachable.map(|(_, location)| location.host.clone()).collect();
        let named = Vec::from_iter(hosts.iter().map(String::as_str)).join(", ");

        let Some(fence) = &spec.recovery.fence else {
            return Err(PowerOffError::NoProgram { hosts: named });
        };
        let supposed = hosts.iter().fold(preview.clone(), |preview, host| preview.without(host));
        // Collecting the evidence can take a minute. Do not power off a host that is back, or any
        // host during a pause.
        let observation = hosts::observe(&self.cluster, spec).await;
        let voters: Vec<String> =
            preview.request.voters.values().map(|location| location.node.clone()).collect();
        let now = quorum_loss::grounds(&voters, &observation);
        if now.as_ref() != Some(grounds) || self.cluster.admit(Operation::AutoRecovery).is_err() {
            return Err(PowerOffError::StateChanged);
        }
        let view = View::of_preview(&supposed, &observation);
        if !matches!(view.verdict, Conclusion::Choose | Conclusion::Adopt) {
            return Err(PowerOffError::Useless { hosts: named, obstacles: view.missing });
        }
        let allowed = spec.recovery.loss_max;
        if let Some(loss) = view.loss.filter(|loss| loss.entries.unwrap_or(ANY_AMOUNT) > allowed) {
            return Err(PowerOffError::LossTooLarge { hosts: named, loss, allowed });
        }
        self.run_where_needed(spec, fence, &hosts)
            .await
            .map_err(|cause| PowerOffError::Program { hosts: named, cause })?;
        let list = Vec::from_iter(hosts);
        let confirmed = confirm(&self.cluster, spec, preview, &list).await;
        if confirmed.is_err() {
            self.monitor.off.clear();
        }
        Ok(confirmed?)
    }

    /// Runs the program for the hosts that it has not powered off yet.
    async fn run_where_needed(
        &mut self,
        spec: &ClusterSpec,
        fence: &HookSpec,
        hosts: &BTreeSet<String>,
    ) -> Result<(), FenceError> {
        let on: BTreeSet<String> = hosts.difference(&self.monitor.off).cloned().collect();
        if on.is_empty() {
            return Ok(());
        }
        if let Some((failed, why)) = &self.monitor.fence_failed
            && failed.elapsed() < PAUSE
        {
            return Err(FenceError::BackingOff(why.clone()));
        }
        if let Err(why) = self.run_fence(spec, fence, &on).await {
            self.monitor.fence_failed = Some((Instant::now(), why.to_string()));
            return Err(why);
        }
        let (node, restarts, ended_run) = (String::new(), 0, None);
        let named = Vec::from_iter(on.iter().map(String::as_str)).join(", ");
        let text = format!("{} reports that {named} is powered off", fence.program.display());
        let entry = Entry::Event { node, text, restarts, ended_run };
        self.monitor.off.extend(on);
        let reported = self.cluster.commit_as_leader(entry).await;
        reported.map(drop).map_err(|error| FenceError::Commit(Box::new(error)))
    }

    async fn run_fence(
        &self,
        spec: &ClusterSpec,
        HookSpec { program, timeout }: &HookSpec,
        hosts: &BTreeSet<String>,
    ) -> Result<(), FenceError> {
        let settings = &self.cluster.host.settings;
        if let Some(group) = &self.cluster.group {
            group
                .file
                .allow
                .permits_hook(program, &group.file.host)
                .map_err(FenceError::NotAllowed)?;
        }
        // The reconcile loop is blocked while the program runs.
        self.cluster.expect_round(*timeout);
        let runs = hosts.iter().map(|host| async move {
            tracing::warn!("powering off {host} with {}", program.display());
            let variables = [
                ("PATH", HOOK_PATH),
                ("ETCD_MANAGER_STEP", "fence"),
                ("ETCD_MANAGER_HOST", host),
                ("ETCD_MANAGER_CLUSTER", &spec.name),
            ];
            let hook = Hook {
                program: program.clone(),
                environment: variables
                    .map(|(name, value)| (name.to_owned(), value.to_owned()))
                    .into(),
                timeout: *timeout,
                output: settings.state_dir.join(format!("fence-{host}.log")),
            };
            hook::run(&hook)
                .await
                .map_err(|error| FenceError::Failed { host: host.clone(), reason: Box::new(error) })
        });
        join_all(runs).await.into_iter().collect()
    }
}
