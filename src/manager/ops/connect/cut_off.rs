//! Distinguishes a host that is down from one that only the reporting agent cannot reach (R21).

use std::{path::Path, time::Duration};

use agent::StatusReport;
use futures::future::join_all;
use tokio::time::timeout;
use wire::agentpb::HelloRequest;

use super::{agent_for, ask::status, options::AgentOptions, probe::held_by};

/// The longest time that [`cross_check`] takes.
pub const CROSS_CHECK_MAX: Duration = Duration::from_secs(2);
const MAJORITY_MAX: Duration = Duration::from_secs(15);

/// Tries the report's unreachable agents from this machine, and records those that answer.
pub async fn cross_check(report: &mut StatusReport, file: &Path, agent_options: &AgentOptions) {
    // The others refuse a removed agent deliberately.
    if report.removed {
        return;
    }
    let mut attempts = Vec::new();
    for host in &report.hosts {
        if !host.answers && !host.address.is_empty() {
            let there =
                AgentOptions { agent: Some(host.address.clone()), tls: agent_options.tls.clone() };
            let attempt =
                Box::pin(member_at(file, there, host.host.clone(), report.cluster.clone()));
            attempts.push(timeout(CROSS_CHECK_MAX, attempt));
        }
    }
    let results = join_all(attempts).await;
    let hosts: Vec<String> = results.into_iter().flatten().flatten().collect();
    report.record_answering(&hosts);
}

/// After [`cross_check`]: replaces the report of an agent that is cut off from most hosts with one of
/// theirs. Small heartbeats can make such an agent believe in its quorum. `--agent` is respected.
pub async fn prefer_majority(
    report: &mut StatusReport,
    file: &Path,
    agent_options: &AgentOptions,
    limit: Duration,
) {
    let others = Vec::from_iter(report.hosts.iter().filter(|it| it.answers_client && !it.lost));
    if agent_options.agent.is_some() || others.len() * 2 <= report.hosts.len() {
        return;
    }
    let there =
        AgentOptions { agent: Some(others[0].address.clone()), tls: agent_options.tls.clone() };
    let fetch = Box::pin(async { status(&mut agent_for(file, &there).await.ok()?).await.ok() });
    if let Ok(Some(mut theirs)) = timeout(limit.min(MAJORITY_MAX), fetch).await
        && theirs.uuid == report.uuid
        && theirs.hosts.iter().filter(|it| it.answers).count() * 2 > theirs.hosts.len()
    {
        let answering = report.hosts.iter().filter(|it| it.answers || it.answers_client);
        let mut cut_off = Vec::from_iter(answering.map(|it| it.host.clone()));
        cut_off.retain(|host| theirs.hosts.iter().any(|it| it.host == *host && !it.answers));
        theirs.record_answering(&cut_off);
        *report = theirs;
    }
}

/// Returns `host` if its agent answers and still holds the cluster's spec. A reinstalled host does not.
async fn member_at(
    file: &Path,
    there: AgentOptions,
    host: String,
    cluster: String,
) -> Option<String> {
    let mut agent = Box::pin(agent_for(file, &there)).await.ok()?;
    let hello = agent.hello(HelloRequest {}).await.ok()?.into_inner();
    let held = held_by(&mut agent).await?;
    (hello.host == host && held.cluster == cluster).then_some(host)
}
