//! Restarts nodes one at a time, for `restart --all` and for the commands that withdraw access.

use std::{collections::BTreeSet, time::Duration};

use host::{MemberReport, MemberState};
use ops::{
    connect,
    outcome::{Failure, OK, Outcome},
    reporter::{Output, Reporter},
};
use spec::{Binary, ClusterSpec};
use tokio::time::{Instant, sleep};
use tonic::transport::Channel;
use wire::agentpb::{RestartRequest, agent_client::AgentClient};

use crate::{options::TIMEOUT_DEFAULT, ui::Ui};

const INTERRUPTED: &str = "interrupted; the agent finishes the current step and starts no other";
/// How long [`close_connections`] waits for a member that is not healthy.
const HEALTHY_MAX: Duration = Duration::from_secs(15);

/// Restarts the stock members after `holder` has lost its access. Stock etcd checks a certificate only
/// for a new connection, and a user's permissions only for a new watch.
pub(crate) async fn close_connections(
    agent: &mut AgentClient<Channel>,
    spec: &ClusterSpec,
    holder: &str,
    output: Output,
    ui: &mut Ui,
) -> Result<(), Failure> {
    let is_stock = |name: &str| spec.node(name).is_some_and(|it| it.binary != Binary::InTree);
    if !spec.nodes.iter().any(|node| is_stock(&node.name)) {
        return Ok(());
    }
    let restarts = async {
        let deadline = Instant::now() + HEALTHY_MAX;
        loop {
            let members = connect::status(agent).await?.members;
            let open = members.iter().filter(|it| it.state != MemberState::Stopped);
            let names = open.map(|it| it.name.clone()).filter(|it| is_stock(it));
            let left = BTreeSet::from_iter(names);
            if left.is_empty() {
                return Ok(Outcome::Done);
            }
            let Some(down) = members.iter().find(|it| !it.is_healthy()) else {
                ui.error(&format!("Restarting stock etcd to close the connections of {holder}."));
                let timeout_ms = base::millis(TIMEOUT_DEFAULT);
                return in_turn(agent, members, left, timeout_ms, output, ui).await;
            };
            if Instant::now() >= deadline {
                return Err(Failure::failed(format!("{} is not healthy", down.name)));
            }
            sleep(HEALTHY_MAX / 30).await;
        }
    };
    let cause = match Box::pin(restarts).await {
        Ok(outcome) if outcome.code() == OK => return Ok(()),
        Ok(_) => "a restart has not finished".to_owned(),
        Err(failure) => failure.text,
    };
    Err(Failure::failed(format!(
        "the access is withdrawn, but stock etcd has not closed the connections of {holder}: {cause}\n\
         Once `etcd-manager status` reports every member healthy, run `etcd-manager restart --all`"
    )))
}

/// Restarts the nodes in `left`, and stops at the first that fails.
pub(crate) async fn in_turn(
    agent: &mut AgentClient<Channel>,
    mut members: Vec<MemberReport>,
    mut left: BTreeSet<String>,
    timeout_ms: u64,
    output: Output,
    ui: &mut Ui,
) -> Result<Outcome, Failure> {
    while let Some(node) = next(&members, &left) {
        left.remove(&node);
        let request = RestartRequest { node, timeout_ms };
        let lines = agent.restart(request).await?.into_inner();
        let outcome = ui.follow_with_message(INTERRUPTED, lines, output).await;
        if left.is_empty() {
            return outcome;
        }
        if !outcome.as_ref().is_ok_and(|it| it.code() == OK) {
            ui.error(&format!("not restarted yet: {}", Vec::from_iter(left).join(", ")));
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
    let first = waiting.min_by_key(|member| (member.is_leader(), member.is_healthy()));
    first.map(|member| member.name.clone())
}
