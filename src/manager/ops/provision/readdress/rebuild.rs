//! Waits for the agents at their new addresses, and runs the recovery that gives the members theirs.

use std::time::Duration;

use agent::{AddressChange, Conclusion};
use control::recovery::ANY_AMOUNT;
use spec::ClusterSpec;
use tokio::time::{Instant, sleep};
use tonic::transport::Channel;
use wire::agentpb::{EvidenceRequest, RecoverRequest, agent_client::AgentClient};

use crate::{
    connect::{self, HeldSpec, options::AgentOptions},
    outcome::{Failure, NO_AGENT, OK, Outcome, REFUSED},
    reporter::Output,
    session::Session,
};

/// The time limit for the agents to restart, elect a leader and commit the spec.
const AGENTS_MAX: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Agents reconnect after a change of certificates, so a host may briefly be unreachable.
const PREVIEWS_MAX: u32 = 6;

/// Returns an agent once every host holds the new spec.
pub(super) async fn await_agents(
    spec: &ClusterSpec,
    change: &AddressChange,
    options: &AgentOptions,
) -> Result<AgentClient<Channel>, Failure> {
    let deadline = Instant::now() + AGENTS_MAX;
    for address in HeldSpec::of(spec, 0).addresses() {
        let there = AgentOptions { agent: Some(address.clone()), tls: options.tls.clone() };
        let applied = async || {
            let mut agent = Box::pin(connect::require_agent(spec, &there)).await?;
            connect::applied_spec(&mut agent, "").await
        };
        loop {
            let cause = match applied().await {
                Ok(Some(it)) if it.revision > change.revision && it.text == change.text => break,
                Ok(_) => format!("the agent on {address} has not recorded the new addresses"),
                Err(failure) => failure.text,
            };
            if Instant::now() >= deadline {
                let text = format!(
                    "{cause}\nCheck that all agents run and reach each other's port, then run the same command again"
                );
                return Err(Failure::new(NO_AGENT, text));
            }
            sleep(POLL_INTERVAL).await;
        }
    }
    Box::pin(connect::require_agent(spec, options)).await
}

/// Starts or follows the recovery, unless it has finished.
pub(super) async fn recover(
    agent: &mut AgentClient<Channel>,
    change: &AddressChange,
    timeout: Duration,
    session: &mut Session,
) -> Result<Outcome, Failure> {
    let mut previews = 0;
    let follow = loop {
        let evidence = agent.evidence(EvidenceRequest::default()).await?.into_inner();
        let view: serde_json::Value = serde_json::from_str(&evidence.json).unwrap_or_default();
        if evidence.in_progress != 0 {
            break evidence.in_progress;
        }
        if view["replaces"].as_u64() > Some(change.epoch.get()) {
            return Ok(Outcome::Done);
        }
        // R18: if every log is intact, the newest holds all that a restart would keep.
        let is_intact =
            view["voters"].as_array().is_some_and(|all| all.iter().all(|it| it["class"] == "LIVE"));
        if is_intact && Conclusion::Choose.is(&evidence.verdict) {
            break 0;
        }
        previews += 1;
        if previews == PREVIEWS_MAX {
            let text = format!(
                "{}\nThe agents have moved, but the members need your decision. Run `etcd-manager recover`, then `etcd-manager apply`",
                evidence.text.trim_end()
            );
            return Err(Failure::new(REFUSED, text));
        }
        sleep(POLL_INTERVAL).await;
    };
    let (max_loss, timeout_ms) = (Some(ANY_AMOUNT), base::millis(timeout));
    let request = RecoverRequest { max_loss, timeout_ms, follow, ..RecoverRequest::default() };
    let lines = agent.recover(request).await?.into_inner();
    let interrupted = "interrupted; the recovery continues. Run the same command to follow it";
    let outcome = session.follow_with_message(interrupted, lines, Output::Text).await?;
    if outcome.code() != OK {
        session.error(
            "The agents have moved. To resume, fix the cause and run the same command again",
        );
    }
    Ok(outcome)
}
