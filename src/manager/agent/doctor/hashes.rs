//! The leader agent compares the voters' hashes for `doctor`.

use std::{sync::atomic::Ordering, time::Duration};

use verdict::{Agreement, Comparison};

use super::{Check, Finding};
use crate::{cluster::AgentContext, hosts, maintenance::comparison::poll::Voters};

/// Well within the time that `doctor` waits for an agent.
const LIMIT: Duration = Duration::from_secs(12);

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
        format!("the voters' hashes could not all be compared now; {when}"),
        "repair any unhealthy voter. The regular comparison allows more time, and `etcd-manager status` reports a difference",
    ))
}

async fn compare(cluster: &AgentContext) -> Option<Finding> {
    let spec = cluster.spec().ok()??;
    let observation = hosts::observe(cluster, &spec).await;
    let poll = Voters::of(&observation, &cluster.control.state()).poll(cluster);
    match poll.agreement().await? {
        (Agreement::All(names), Comparison { revision, .. }) => {
            let text = format!("{} have the same hash at revision {revision}", names.join(", "));
            Some(Finding::passed(Check::Cluster, text))
        }
        (Agreement::Reachable(_), _) => None,
        (Agreement::Differs(outvoted), comparison) => {
            cluster.comparison.is_requested.store(true, Ordering::Relaxed);
            Some(difference(outvoted.as_deref(), &comparison))
        }
    }
}

fn difference(outvoted: Option<&[String]>, comparison: &Comparison) -> Finding {
    let what = outvoted.map_or_else(
        || "the members' data differs, and no hash has a majority".to_owned(),
        |nodes| format!("the data of {} differs from the majority's", nodes.join(", ")),
    );
    Finding::problem(
        Check::Cluster,
        format!("{what} (revision {}: {})", comparison.revision, comparison.lines().join("; ")),
        "`etcd-manager status` shows the next step once the agents have confirmed this (docs/operations/corruption.md)",
    )
}
