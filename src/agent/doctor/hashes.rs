//! The leader agent compares the voters' hashes for `doctor`.

use std::{sync::atomic::Ordering, time::Duration};

use super::{Check, Finding};
use crate::{
    cluster::AgentContext,
    hosts,
    maintenance::comparison::poll::{Comparison, Scope, Voters},
};

/// Well within the time that `doctor` waits for an agent.
const LIMIT: Duration = Duration::from_secs(12);
/// A compaction can spoil a round, and a difference must show in two.
const ROUNDS_MAX: usize = 3;
const PAUSE: Duration = Duration::from_millis(500);

/// `None` if this agent is not the one that compares, or `status` already reports a difference.
pub(super) async fn check(cluster: &AgentContext) -> Option<Finding> {
    let last = cluster.comparison.report.lock().clone()?;
    if last.disputed || cluster.control.state().divergences().next().is_some() {
        return None;
    }
    if let Ok(Some(finding)) = tokio::time::timeout(LIMIT, Box::pin(compare(cluster))).await {
        return Some(finding);
    }
    let when = last.compared_ms.map_or_else(
        || "the leader agent has yet to compare them all".to_owned(),
        |at_ms| {
            let age = Duration::from_secs(cluster.now_ms().saturating_sub(at_ms) / 1000);
            format!("they were last compared {} ago", humantime::format_duration(age))
        },
    );
    Some(Finding::not_checked(
        Check::Cluster,
        format!("the voters' hashes could not all be compared within {LIMIT:?}; {when}"),
        "repair any unhealthy voter. The regular comparison allows more time, and `etcd-manager status` reports a difference",
    ))
}

async fn compare(cluster: &AgentContext) -> Option<Finding> {
    let spec = cluster.spec().ok()??;
    let observation = hosts::observe(cluster, &spec).await;
    let voters = Voters::of(&observation, &cluster.control.state());
    let mut suspicion = None;
    for _ in 0..ROUNDS_MAX {
        let comparison = voters.compare(cluster, Scope::All).await;
        let Comparison { verdict, revision, .. } = &comparison;
        if let Some(all) = verdict.majority().filter(|it| it.agreeing.len() == voters.count) {
            let text =
                format!("{} have the same hash at revision {revision}", all.agreeing.join(", "));
            return Some(Finding::passed(Check::Cluster, text));
        }
        if verdict.has_disagreement() {
            let outvoted = verdict.majority().map(|it| it.outvoted.join(", "));
            if suspicion.as_ref() == Some(&outvoted) {
                cluster.comparison.is_requested.store(true, Ordering::Relaxed);
                return Some(difference(outvoted.as_deref(), &comparison));
            }
            suspicion = Some(outvoted);
        } else if voters.nodes.iter().any(|it| it.status.known().is_none()) {
            break;
        }
        tokio::time::sleep(PAUSE).await;
    }
    None
}

fn difference(outvoted: Option<&str>, comparison: &Comparison) -> Finding {
    let what = outvoted.map_or_else(
        || "the members' data differs, and no hash has a majority".to_owned(),
        |nodes| format!("the data of {nodes} differs from the majority's"),
    );
    Finding::problem(
        Check::Cluster,
        format!("{what} (revision {}: {})", comparison.revision, comparison.lines().join("; ")),
        "`etcd-manager status` shows the next step once the agents have confirmed this (docs/operations/corruption.md)",
    )
}
