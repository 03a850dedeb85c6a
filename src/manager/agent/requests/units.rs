//! The requests that depend on the hosts' systemd units: the release of an ejected cluster, a
//! repeated adoption, and rolling changes while a unit is overwritten.

use std::{sync::Arc, time::Duration};

use control::{ControlError, Entry};
use host::problem::{Problem, ProblemCode};
use tokio::time::Instant;
use tonic::Status;

use crate::{
    cluster::AgentContext,
    hosts::{self, HostAnswer},
    requests::pause::commit_soon,
    units::check_now,
};

/// Long enough for every agent to check its units twice.
const REPORT_MAX: Duration = Duration::from_secs(25);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The cluster is still managed.
#[derive(Debug, thiserror::Error)]
pub(super) enum EjectError {
    #[error("cannot release the cluster: its spec has changed. Run `etcd-manager eject` again")]
    SpecChanged,
    #[error(
        "cannot release the cluster: the agent on {0} does not report a plain unit for each of its nodes. Check that the units are installed, and that the agent is current and running"
    )]
    NoUnit(String),
    #[error(transparent)]
    Commit(#[from] ControlError),
}

fn reported<'a>(answer: &'a HostAnswer, code: &ProblemCode) -> Option<&'a Problem> {
    answer.facts.as_ref().ok()?.problems.iter().find(|problem| problem.code == *code)
}

/// Releases the cluster once every node has a plain unit. `text` is the spec of those units.
pub(super) async fn eject(cluster: &AgentContext, text: &str) -> Result<(), EjectError> {
    let deadline = Instant::now() + REPORT_MAX;
    loop {
        let state = cluster.control.state();
        if state.is_ejected() {
            return Ok(());
        }
        let is_same = state.spec.as_ref().is_some_and(|applied| applied.text == text);
        let spec =
            cluster.spec().ok().flatten().filter(|_| is_same).ok_or(EjectError::SpecChanged)?;
        let answers = hosts::ask_all_hosts(cluster, &spec, None).await;
        let is_ready = |host: &str| {
            let mut own = answers.iter().filter(|it| it.host.is_empty() || it.host == host);
            own.any(|it| reported(it, &ProblemCode::EjectUnfinished).is_some())
        };
        let Some(node) = spec.nodes.iter().find(|node| !is_ready(&node.host)) else {
            let entry = Entry::Ejected { cluster: spec.name.clone() };
            commit_soon(cluster, entry).await?;
            return Ok(());
        };
        if Instant::now() >= deadline {
            return Err(EjectError::NoUnit(node.host.clone()));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Replaces this host's overwritten units, if `text` repeats the adoption of the managed cluster.
pub(super) async fn reclaim(cluster: &Arc<AgentContext>, text: &str) -> Result<(), Status> {
    let is_repeated = cluster.control.state().spec.as_ref().is_some_and(|it| it.text == text);
    let Some(spec) = cluster.spec().ok().flatten().filter(|_| is_repeated) else { return Ok(()) };
    let reclaimed = host::reclaim_units(&cluster.host, &spec).await;
    check_now(cluster).await;
    reclaimed.map_err(|error| Status::internal(error.to_string()))
}

/// The reason to refuse a rolling change: an overwritten unit would start a node as soon as the agent
/// stops it. A degraded cluster is exempt, because it cannot be adopted again before its repair.
pub(super) async fn refusal(cluster: &AgentContext) -> Option<String> {
    cluster.control.state().lineage()?.adopted?;
    let spec = cluster.spec().ok()??;
    let answers = hosts::ask_all_hosts(cluster, &spec, None).await;
    let healthy = answers.iter().flat_map(HostAnswer::reports).filter(|it| it.is_healthy());
    if healthy.count() < spec.nodes.len() {
        return None;
    }
    answers.iter().find_map(|answer| {
        let host = if answer.host.is_empty() { "this machine" } else { answer.host.as_str() };
        Some(format!("{host}: {}", reported(answer, &ProblemCode::UnitOverwritten)?))
    })
}
