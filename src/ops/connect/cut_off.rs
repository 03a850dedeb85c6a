//! Distinguishes a host that is down from one that only the reporting agent cannot reach (R21).

use std::{path::Path, time::Duration};

use agent::StatusReport;
use futures::future::join_all;
use tokio::time::timeout;
use wire::agentpb::HelloRequest;

use super::{agent_for, options::AgentOptions, probe::held_by};

/// The longest time that [`cross_check`] takes.
pub const CROSS_CHECK_MAX: Duration = Duration::from_secs(2);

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
