//! `restart`: restarts one node, or all in turn. `--all` sends one request per node. The agents check
//! each as they would a single restart, so a node is restarted only while the others are healthy (R11).

use std::collections::BTreeSet;

use clap::Args;
use host::{MemberHealth, MemberReport, MemberState};
use ops::{
    connect,
    outcome::{Failure, Outcome, REFUSED},
    reporter::Reporter,
};
use tonic::transport::Channel;
use wire::agentpb::{RestartRequest, agent_client::AgentClient};

use crate::{
    options::RequestArgs,
    requests::agent_to_ask,
    restarts::in_turn,
    ui::{Session, Ui},
};

#[derive(Debug, Args)]
pub(crate) struct Restart {
    /// Node name
    #[arg(required_unless_present = "all")]
    node: Option<String>,
    /// Restart every node, one at a time and the leader last. The time limit applies to each node
    #[arg(long, conflicts_with = "node")]
    all: bool,
    #[command(flatten)]
    pub(crate) request: RequestArgs,
}

pub(crate) async fn run(restart: &Restart, session: &mut Session) -> Result<Outcome, Failure> {
    let request_args = &restart.request;
    let mut agent =
        agent_to_ask(&request_args.spec.file, &request_args.agent_options, session).await?;
    let Some(node) = restart.node.clone().filter(|_| !restart.all) else {
        return restart_all(&mut agent, request_args, session).await;
    };
    let request = RestartRequest { node, timeout_ms: request_args.timeout_ms() };
    let lines = agent.restart(request).await?.into_inner();
    session.follow(lines, restart.request.output).await
}

async fn restart_all(
    agent: &mut AgentClient<Channel>,
    request_args: &RequestArgs,
    ui: &mut Ui,
) -> Result<Outcome, Failure> {
    let members = connect::status(agent).await?.members;
    if members.is_empty() {
        let text = "there are no nodes to restart; run `etcd-manager apply` to create the cluster";
        return Err(Failure::new(REFUSED, text));
    }
    let stopped = members.iter().filter(|member| member.state == MemberState::Stopped);
    let stopped: Vec<&str> = stopped.map(|member| member.name.as_str()).collect();
    if !stopped.is_empty() {
        let text = format!(
            "cannot restart all nodes while some are stopped: {}. Run `etcd-manager start` first",
            stopped.join(", ")
        );
        return Err(Failure::new(REFUSED, text));
    }
    // A node that a recovery or restore left out stays in the spec, and may still show its old ID.
    let lineage = connect::lineage(agent).await.ok().flatten();
    let is_outside = |member: &MemberReport| {
        member.id.is_none()
            || lineage.as_ref().is_some_and(|it| it.members().all(|name| name != member.name))
    };
    let (absent, present): (Vec<_>, Vec<_>) = members
        .iter()
        .partition(|member| is_outside(member) && member.health == MemberHealth::Unknown);
    let left: BTreeSet<String> = present.iter().map(|member| member.name.clone()).collect();
    if left.is_empty() {
        return Err(Failure::failed(
            "no member is reachable; run `etcd-manager status` for the cause",
        ));
    }
    for MemberReport { name, .. } in absent {
        ui.error(&format!("skipping {name}: it is not a member, and its host is unreachable"));
    }
    in_turn(agent, members, left, request_args.timeout_ms(), request_args.output, ui).await
}
