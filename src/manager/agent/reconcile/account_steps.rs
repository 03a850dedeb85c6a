//! Runs the steps that change users and roles.

use control::{ControlError, GoalOutcome};
use plan::{AccountChange, Action, Observation, Plan};
use spec::{ClusterSpec, Goal};
use tokio::time::{Duration, Instant};

use crate::{
    accounts::{self, read::Purpose},
    hosts,
    reconcile::{Reconciler, StepOutcome, active::Active},
};

/// How long steps run from one plan.
const BATCH_MAX: Duration = Duration::from_secs(10);
/// How often one request makes the same change.
const ATTEMPTS_MAX: u32 = 3;

impl Reconciler {
    /// Plans the goal and, unless it is refused, records the users and roles that it declares.
    pub(super) async fn plan_and_record(
        &self,
        spec: &ClusterSpec,
        goal: &Goal,
    ) -> Result<(Plan, Observation), ControlError> {
        let cluster = &self.cluster;
        let observation = hosts::observe(cluster, spec).await;
        let history = host::history(&cluster.control.state());
        let (plan, state) =
            accounts::plan(cluster, goal, spec, &observation, &history, Purpose::Change).await;
        if !plan.is_refused() {
            accounts::record(cluster, spec, &observation, state.as_ref()).await?;
        }
        Ok((plan, observation))
    }

    /// Runs the plan's leading changes in one round, because each plan reads every user. R20:
    /// authentication is enabled only as the first step of a plan.
    pub(super) async fn run_account_steps(
        &mut self,
        active: &mut Active,
        goal: &Goal,
        spec: &ClusterSpec,
        plan: &Plan,
    ) -> Result<StepOutcome, ControlError> {
        let until = active.deadline.min(Instant::now() + BATCH_MAX);
        for (at, step) in plan.steps.iter().enumerate() {
            let Action::Auth(change) = &step.action else { break };
            let must_plan = *change == AccountChange::Enable
                || Instant::now() >= until
                || !self.requests.is_empty()
                || self.is_interrupted(active)
                || self.must_stop(&self.cluster.control.state(), goal).is_some();
            if at > 0 && must_plan {
                break;
            }
            let attempts = active.account_changes.entry(change.to_string()).or_default();
            *attempts += 1;
            if *attempts > ATTEMPTS_MAX {
                let reason = format!(
                    "{change}: this had no lasting effect. Check whether another program manages etcd's users"
                );
                return Ok(StepOutcome::Over(GoalOutcome::Failed, reason));
            }
            if change.revokes() {
                accounts::record_withdrawal(&self.cluster, spec).await?;
            }
            let outcome = self.run_step(active, goal, spec, &step.action, &step.reason).await?;
            if !matches!(outcome, StepOutcome::Again) {
                return Ok(outcome);
            }
        }
        Ok(StepOutcome::Again)
    }
}
