//! Acts on the health verdict: each agent restarts its own hung nodes, and the leader agent records
//! unstable links as an event.

use std::sync::Arc;

use control::Entry;
use host::problem::ProblemCode;
use nix::sys::signal::Signal;
use spec::ClusterSpec;
use tokio::time::{Duration, Instant};

use crate::{
    admission::Operation,
    background::{Periodic, Round},
    cluster::AgentContext,
    health::{Verdict, evidence::Evidence, hung},
    hosts,
};

/// Instability after this long without any is a new event.
const EPISODE_GAP: Duration = Duration::from_secs(10 * 60);

#[derive(Debug, Default)]
pub(crate) struct HealthWatch {
    unstable_at: Option<Instant>,
}

impl Periodic for HealthWatch {
    const NAME: &'static str = "health";
    const PERIOD: Duration = Duration::from_secs(2);

    async fn activate(&mut self, cluster: &Arc<AgentContext>) -> Round {
        let Ok(Some(spec)) = cluster.spec() else { return Round::Done };
        // While the reconcile loop is idle, it shares its poll.
        if cluster.leader_term().is_some() && cluster.control.state().goal.is_none() {
            Box::pin(self.record_unstable_links(cluster, &spec)).await;
        }
        let Some(after) = spec.supervise.restart_hung_after else { return Round::Done };
        Box::pin(restart_hung(cluster, &spec, after)).await
    }
}

impl HealthWatch {
    async fn record_unstable_links(&mut self, cluster: &AgentContext, spec: &ClusterSpec) {
        let answers = hosts::routine_poll(cluster, spec).await;
        let observation = hosts::merge_answers(&answers, &cluster.host.settings.manager, spec);
        let verdict = Verdict::of(&cluster.control.state(), spec, &answers, &observation);
        let unstable = verdict.problems.into_iter().find(|it| it.code == ProblemCode::LinkUnstable);
        let Some(problem) = unstable else { return };
        let is_recorded = self.unstable_at.is_some_and(|at| at.elapsed() < EPISODE_GAP);
        if is_recorded || cluster.commit_as_leader(Entry::event(problem.text)).await.is_ok() {
            self.unstable_at = Some(Instant::now());
        }
    }
}

async fn restart_hung(cluster: &AgentContext, spec: &ClusterSpec, after: Duration) -> Round {
    for (name, node) in cluster.host.nodes() {
        let state = cluster.control.state();
        if node.probe.borrow().silent_for() < after
            || !state.is_desired(&name)
            || !hung::is_within_limits(&state, cluster.now_ms())
            || cluster.admit(Operation::HungRestart).is_err()
        {
            continue;
        }
        let Some(run) = node.state.borrow().phase.running().cloned() else { continue };
        let answers = Box::pin(hosts::ask_all_hosts(cluster, spec, None)).await;
        let observation = hosts::merge_answers(&answers, &cluster.host.settings.manager, spec);
        let evidence = Evidence { answers: &answers, observation: &observation };
        if !hung::needs_restart(&evidence, &state, &name, after) {
            continue;
        }
        let entry = Entry::HungRestart { node: name.clone(), checked_at: state.event_number };
        if cluster.control.commit(entry).await.is_err() {
            continue;
        }
        tracing::warn!("restarting {name}, which has not answered any host for {after:?}");
        // The shim stops the node within `stop-timeout`. The supervisor then starts it with the same
        // settings, even if this agent restarts meanwhile.
        if let Err(error) = run.shim.signal(Signal::SIGTERM) {
            return Round::Warning(format!("cannot stop the hung process of {name}: {error}"));
        }
    }
    Round::Done
}
