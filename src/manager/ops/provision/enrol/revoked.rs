//! Asks the agents which issuers are revoked, to recognise a removed host that is added again.

use std::time::Duration;

use futures::future::join_all;
use spec::ClusterSpec;
use tokio::time::timeout;
use wire::agentpb::CertificatesRequest;

use crate::connect::{self, options::AgentOptions};

const ANSWER_MAX: Duration = Duration::from_secs(2);
/// The agents revoke an issuer a few seconds after its host has left.
const ATTEMPTS: u32 = 10;
const POLL: Duration = Duration::from_millis(500);

/// The serial numbers that the agents on `hosts` report as revoked. Waits briefly for those in
/// `expected`. An agent that does not answer is ignored.
pub(super) async fn serials(
    spec: &ClusterSpec,
    agent_options: &AgentOptions,
    hosts: &[&str],
    expected: &[&String],
) -> Vec<String> {
    let ask = |host: &str| {
        let agent = Some(format!("{host}:{}", spec.agent.port));
        let agent_options = AgentOptions { agent, tls: agent_options.tls.clone() };
        let call = async move {
            let mut agent = Box::pin(connect::require_agent(spec, &agent_options)).await.ok()?;
            Some(
                agent.certificates(CertificatesRequest::default()).await.ok()?.into_inner().revoked,
            )
        };
        async move { timeout(ANSWER_MAX, call).await.ok().flatten().unwrap_or_default() }
    };
    let mut revoked = Vec::new();
    for _ in 0..ATTEMPTS {
        revoked.extend(join_all(hosts.iter().map(|host| ask(host))).await.concat());
        if expected.iter().all(|serial| revoked.contains(*serial)) {
            break;
        }
        tokio::time::sleep(POLL).await;
    }
    revoked
}
