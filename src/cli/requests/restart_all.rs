//! `restart --all`: sends one restart request per node. The agents check each as they would a single
//! restart, so a node is restarted only while the others are healthy (R11).

use std::collections::BTreeSet;

use host::MemberReport;
use tonic::transport::Channel;
use wire::agentpb::{RestartRequest, agent_client::AgentClient};

use crate::{
    connect,
    options::Asking,
    outcome::{Failure, OK, Outcome, REFUSED},
    screen::{self, Screen},
};

const INTERRUPTED: &str = "interrupted; the agent finishes the current step and then stops";

pub(super) async fn run(
    agent: &mut AgentClient<Channel>,
    asking: &Asking,
    screen: &mut Screen,
) -> Result<Outcome, Failure> {
    let mut members = connect::status(agent).await?.members;
    if members.is_empty() {
        let text = "there are no nodes to restart; run `etcd-manager apply` to create the cluster";
        return Err(Failure::new(REFUSED, text));
    }
    let stopped = members.iter().filter(|member| member.state == "stopped");
    let stopped: Vec<&str> = stopped.map(|member| member.name.as_str()).collect();
    if !stopped.is_empty() {
        let text = format!(
            "cannot restart all nodes while some are stopped: {}. Run `etcd-manager start` first",
            stopped.join(", ")
        );
        return Err(Failure::new(REFUSED, text));
    }
    let mut left: BTreeSet<String> = members.iter().map(|member| member.name.clone()).collect();
    while let Some(node) = next(&members, &left) {
        left.remove(&node);
        let request = RestartRequest { node, timeout_ms: asking.timeout_ms() };
        let lines = agent.restart(request).await?.into_inner();
        let outcome = screen::follow_with_message(INTERRUPTED, lines, asking.output, screen).await;
        if left.is_empty() {
            return outcome;
        }
        if !outcome.as_ref().is_ok_and(|it| it.code() == OK) {
            screen.error(&format!("not restarted yet: {}", Vec::from_iter(left).join(", ")));
            return outcome;
        }
        // The leader may have changed.
        members = connect::status(agent).await?.members;
    }
    Ok(Outcome::Done)
}

/// Unhealthy nodes come first, because the others wait for them. The leader comes last.
fn next(members: &[MemberReport], left: &BTreeSet<String>) -> Option<String> {
    let waiting = members.iter().filter(|member| left.contains(&member.name));
    let first = waiting.min_by_key(|member| {
        (member.role.as_deref() == Some("leader"), member.health == "healthy")
    });
    first.map(|member| member.name.clone())
}
