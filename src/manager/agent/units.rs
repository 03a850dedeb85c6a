//! Reports the systemd units that start this host's nodes without the agent: one that a playbook has
//! written over the manager's, or those of an unfinished `eject`.

use std::{sync::Arc, time::Duration};

use host::{
    ejected,
    problem::{Problem, ProblemCode},
};

use crate::{
    background::{Periodic, Round},
    cluster::AgentContext,
};

#[derive(Debug, Default)]
pub(crate) struct Units;

impl Periodic for Units {
    const NAME: &'static str = "units";
    const PERIOD: Duration = Duration::from_secs(10);

    async fn activate(&mut self, cluster: &Arc<AgentContext>) -> Round {
        check_now(cluster).await;
        Round::Reported { is_failing: false }
    }
}

pub(crate) async fn check_now(cluster: &Arc<AgentContext>) {
    let own = cluster.clone();
    if let Ok(problem) = tokio::task::spawn_blocking(move || check(&own)).await {
        cluster.tasks.set_problem(Units::NAME, problem);
    }
}

fn check(cluster: &AgentContext) -> Option<Problem> {
    let spec = cluster.spec().ok()??;
    let nodes = spec.nodes.iter().filter(|it| cluster.host.name().is_none_or(|own| it.host == own));
    let nodes = Vec::from_iter(nodes);
    if !nodes.is_empty() && nodes.iter().all(|node| ejected::unit_of(&node.data_dir).is_some()) {
        let text = "an ejection is unfinished, so the agent no longer starts its nodes";
        let problem = Problem::of_own_host(ProblemCode::EjectUnfinished, text);
        return Some(problem.advising("run `etcd-manager eject --ssh USER` again"));
    }
    if let Some((file, copy)) = host::installed_unit::check(&cluster.host.settings) {
        let (file, copy) = (file.display(), copy.display().to_string());
        let text = format!("{file} was overwritten, and can start etcd without the agent");
        let remedy = format!(
            "stop the playbook from writing it, then run `cp {} {file} && systemctl daemon-reload && systemctl restart etcd` on that host, one host at a time",
            base::shell::word(&copy)
        );
        return Some(Problem::of_own_host(ProblemCode::UnitOverwritten, text).advising(remedy));
    }
    let state_dir = &cluster.host.settings.state_dir;
    let (node, file) = nodes
        .iter()
        .find_map(|node| Some((node, host::overwritten_units(state_dir, node).pop()?)))?;
    let text =
        format!("{} was overwritten, and competes with the agent for the node", file.display());
    let remedy = format!(
        "stop the playbook from writing it, then run `etcd-manager adopt --endpoints {}`",
        node.advertise_client_urls.first()?
    );
    Some(Problem::of_own_host(ProblemCode::UnitOverwritten, text).advising(remedy))
}
