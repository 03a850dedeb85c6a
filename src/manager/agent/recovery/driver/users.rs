//! Applies the spec's users to restored data. Meanwhile the members serve clients only on loopback,
//! as during a first `apply`.

use base::ErrorChain;
use control::{ControlError, Entry, Task, recovery::Recovery};
use futures::future::join_all;
use plan::{AccountChange, Action, Fact, Observation, Plan};
use spec::ClusterSpec;

use crate::{
    accounts::{self, read::Purpose},
    progress::ProgressSender,
    recovery::driver::{Next, RecoveryDriver},
};

/// After this many turns of either step the recovery closes, and leaves the rest to `apply`.
const TURNS_MAX: u32 = 20;

impl RecoveryDriver {
    /// Takes one turn once a majority is healthy. `None` if nothing more can be done.
    pub(super) async fn admit_clients(
        &mut self,
        recovery: &Recovery,
        spec: &ClusterSpec,
        observation: &Observation,
    ) -> Result<Option<Next>, ControlError> {
        if self.cluster.control.state().accounts.awaits_auth {
            if self.failed("apply the users") > TURNS_MAX {
                return Ok(None);
            }
            return Box::pin(self.apply_users(recovery, spec, observation)).await.map(Some);
        }
        let confined = Vec::from_iter(observation.confined(spec));
        if confined.is_empty() || self.failed("open the client ports") > TURNS_MAX {
            return Ok(None);
        }
        // The next turn starts them again, or tries this again. No client is interrupted.
        let stop = |node| self.run_task(spec, node, Task::Stop { for_good: false });
        join_all(confined.into_iter().map(stop)).await;
        self.course.iter_mut().for_each(|it| it.unhealthy_since = None);
        Ok(Some(Next::Again))
    }

    async fn apply_users(
        &mut self,
        recovery: &Recovery,
        spec: &ClusterSpec,
        observation: &Observation,
    ) -> Result<Next, ControlError> {
        let (cluster, mut plan) = (self.cluster.clone(), Plan::default());
        let history = host::history(&cluster.control.state());
        let found =
            accounts::extend(&cluster, spec, observation, &history, Purpose::Change, &mut plan)
                .await;
        accounts::record(&cluster, spec, observation, found.as_ref()).await?;
        let progress = ProgressSender::to_log();
        for (at, step) in plan.steps.iter().enumerate() {
            let Action::Auth(change) = &step.action else { continue };
            // R20: authentication is enabled only as the first step of a plan.
            if at > 0 && *change == AccountChange::Enable {
                break;
            }
            if let Err(error) = self.step(spec, &progress).change_accounts(change).await {
                self.notify(recovery, format!("cannot {change}: {}", ErrorChain(&error))).await?;
                return Ok(Next::Wait);
            }
            if change.revokes() || *change == AccountChange::Enable {
                self.notify(recovery, format!("{change}: {}", step.reason)).await?;
            }
        }
        if !plan.steps.is_empty() {
            return Ok(Next::Again);
        }
        // Only a cluster with authentication refuses the manager.
        let is_enabled = found.is_some_and(|it| it.enabled)
            || matches!(observation.missing_rights, Some(Fact::Known(_)));
        if is_enabled && observation.bad_password_file().is_none()
            || spec.accounts.enabled != Some(true)
        {
            cluster.commit_as_leader(Entry::AuthAwaited { awaited: false }).await?;
            return Ok(Next::Again);
        }
        for note in plan.notes {
            self.notify(recovery, format!("clients are not admitted yet: {}", note.text)).await?;
        }
        Ok(Next::Wait)
    }
}
