//! `control recover`: re-forms the control group after most agents are lost, or resolves a split
//! group. Shows the situation, asks for confirmation and waits for the new group.

use std::{collections::BTreeSet, time::Duration};

use clap::{Args, Subcommand};
use serde_json::Value;
use spec::ClusterSpec;
use tonic::transport::Channel;
use wire::agentpb::{MajorityRequest, MajorityResponse, agent_client::AgentClient};

use crate::{
    connect,
    options::{AgentOption, Output, SpecArgument},
    outcome::{Failure, HELD, Outcome, REFUSED},
    recover::names,
    screen::Screen,
};

const POLL_INTERVAL: Duration = Duration::from_millis(300);
const JOINS: &str = "This host's control group will be dissolved. Its agents will join the newer \
                     group and use that group's spec. Data written only on this side of the \
                     split will remain only in the archives.";

#[derive(Debug, Args)]
pub(crate) struct Control {
    #[command(subcommand)]
    pub(crate) command: ControlCommand,
}

#[derive(Debug, Subcommand)]
pub(crate) enum ControlCommand {
    /// Re-form the control group after most agents are permanently lost
    ///
    /// The agents need a majority to make decisions. If most have lost their state directories or
    /// hosts, the agent with the newest records starts a new group and the other reachable agents
    /// join it. Nodes keep running.
    ///
    /// If `status` reports a split control group, this command makes the local group join the newer
    /// one.
    ///
    /// Asks you to type the cluster's name. See docs/recovery.md.
    Recover(Recover),
}

#[derive(Debug, Args)]
pub(crate) struct Recover {
    #[command(flatten)]
    pub(crate) spec: SpecArgument,
    /// Show which agents answer and what would happen, and change nothing
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Confirm that this host is permanently off and will be wiped before it boots again.
    /// Repeatable. Refused if the host answers
    #[arg(long, value_name = "HOST", num_args = 1..)]
    pub(crate) confirm_lost: Vec<String>,
    /// Do not ask for confirmation
    #[arg(long, conflicts_with = "dry_run")]
    pub(crate) yes: bool,
    /// How long to wait for the reachable agents to join; they keep joining afterwards
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = humantime::parse_duration)]
    pub(crate) timeout: Duration,
    /// Output format; docs/recovery.md describes the JSON
    #[arg(long, value_enum, default_value_t)]
    pub(crate) output: Output,
    #[command(flatten)]
    pub(crate) reach: AgentOption,
}

pub(crate) async fn control(arguments: &Control, screen: &mut Screen) -> Result<Outcome, Failure> {
    match &arguments.command {
        ControlCommand::Recover(arguments) => recover(arguments, screen).await,
    }
}

async fn recover(arguments: &Recover, screen: &mut Screen) -> Result<Outcome, Failure> {
    let mut file = arguments.spec.file();
    let lost = names::split(&arguments.confirm_lost, &mut file);
    let spec = Box::pin(connect::current_spec_despite_mistakes(&file, &arguments.reach)).await?;
    let group = Group::inspect(&spec, &lost, &arguments.reach).await?;
    let found = &group.found;
    match arguments.output {
        Output::Json => screen.line(&found.json),
        Output::Text => screen.line(found.text.trim_end()),
    }
    if found.verdict == "majority" {
        return Ok(Outcome::Done);
    }
    if !found.refused.is_empty() {
        return Err(Failure::new(REFUSED, found.refused.clone()));
    }
    let joins = found.verdict == "join";
    if found.verdict != "successor" && !joins {
        return Err(Failure::new(
            REFUSED,
            "the control group cannot be recovered now; nothing was changed",
        ));
    }
    if arguments.dry_run {
        return Ok(Outcome::Done);
    }
    if !arguments.yes {
        if joins {
            screen.error(JOINS);
        } else {
            announce(&lost, screen);
        }
        if !screen.can_ask() {
            let text = "nothing was changed: cannot ask for confirmation without a terminal; pass `--yes` to continue";
            return Err(Failure::new(REFUSED, text));
        }
        let what =
            if joins { "dissolve the local control group" } else { "recover the control group" };
        screen.confirm_name(&spec.name, None, what)?;
    }
    let number = group.begin().await?;
    if joins {
        screen.error("this agent is joining the newer group; run `etcd-manager status` to follow its progress");
        return Ok(Outcome::Done);
    }
    screen.error(&format!(
        "the agent on {} is starting control group {number:x}",
        found.successor_host
    ));
    group.await_agents(number, arguments.timeout).await?;
    screen.error(
        "the control group is recovered; if the etcd cluster itself has no quorum, run `etcd-manager recover`",
    );
    Ok(Outcome::Done)
}

fn request(lost: &[String], spec: &ClusterSpec) -> MajorityRequest {
    let hosts: BTreeSet<&str> = spec.nodes.iter().map(|node| node.host.as_str()).collect();
    let agents = hosts.into_iter().map(|host| format!("{host}:{}", spec.agent.port));
    MajorityRequest { confirm_lost: lost.to_vec(), agents: agents.collect() }
}

/// Gets the state of the group from the agent that would start the new one, and returns how to
/// reach that agent.
async fn inspect_group(
    spec: &ClusterSpec,
    lost: &[String],
    reach: &AgentOption,
) -> Result<(MajorityResponse, AgentOption), Failure> {
    let AgentOption { agent, means } = reach;
    let at = |agent: Option<String>| AgentOption { agent, means: means.clone() };
    let request = request(lost, spec);
    let mut reach = at(agent.clone());
    let mut found = ask(spec, &reach, &request).await;
    if agent.is_none() {
        // This machine's agent may have lost its state. Another agent then knows the group.
        let is_lost = |address: &str| {
            address.rsplit_once(':').is_some_and(|(host, _)| lost.iter().any(|it| it == host))
        };
        for address in request.agents.iter().filter(|address| !is_lost(address)) {
            if !found.as_ref().is_err_and(|failure| failure.code == REFUSED) {
                break;
            }
            reach = at(Some(address.clone()));
            found = ask(spec, &reach, &request).await.or(found);
        }
    }
    let found = found?;
    if found.is_successor || found.successor_address.is_empty() {
        return Ok((found, reach));
    }
    let reach = at(Some(found.successor_address));
    Ok((ask(spec, &reach, &request).await?, reach))
}

async fn ask(
    spec: &ClusterSpec,
    reach: &AgentOption,
    request: &MajorityRequest,
) -> Result<MajorityResponse, Failure> {
    let mut agent = Box::pin(connect::require_agent(spec, reach)).await?;
    match agent.majority(request.clone()).await {
        Ok(found) => Ok(found.into_inner()),
        Err(status) if status.code() == tonic::Code::Unimplemented => {
            let text = "the agent is too old to recover the control group; upgrade it first";
            Err(Failure::new(REFUSED, text))
        }
        Err(status) => Err(status.into()),
    }
}

fn announce(lost: &[String], screen: &mut Screen) {
    screen.error(
        "The old control group will be abandoned permanently. Nodes keep running and no data is \
         changed. Never restore the lost agents' state directories: the old group could run \
         alongside the new one.",
    );
    if !lost.is_empty() {
        screen.error(&format!(
            "You confirm that {} is permanently off and will be wiped before it boots again. Otherwise two control groups may manage the same nodes.",
            lost.join(", ")
        ));
    }
}

/// The control group, as seen by the agent that would start the next one.
pub(crate) struct Group<'a> {
    spec: &'a ClusterSpec,
    /// The hosts that the operator confirms to be permanently off.
    lost: &'a [String],
    reach: AgentOption,
    pub(crate) found: MajorityResponse,
}

impl<'a> Group<'a> {
    /// Polls the agents. Changes nothing.
    pub(crate) async fn inspect(
        spec: &'a ClusterSpec,
        lost: &'a [String],
        reach: &AgentOption,
    ) -> Result<Self, Failure> {
        let answers = Box::pin(connect::answering(spec, lost, reach));
        let (found, answers) = tokio::join!(Box::pin(inspect_group(spec, lost, reach)), answers);
        let (mut found, reach) = found?;
        if found.refused.is_empty() {
            found.refused = answers.unwrap_or_default();
        }
        Ok(Self { spec, lost, reach, found })
    }

    pub(crate) async fn agent(&self) -> Result<AgentClient<Channel>, Failure> {
        Box::pin(connect::require_agent(self.spec, &self.reach)).await
    }

    /// Abandons the group. Returns the ID of the new one.
    pub(crate) async fn begin(&self) -> Result<u64, Failure> {
        let mut agent = self.agent().await?;
        Ok(agent.begin_successor(request(self.lost, self.spec)).await?.into_inner().group)
    }

    /// The reasons for the verdict `wait`.
    pub(crate) fn obstacles(&self) -> Vec<String> {
        let obstacles = self.listed("unblocked_by");
        obstacles.iter().filter_map(Value::as_str).map(str::to_owned).collect()
    }

    /// Whether an agent answers that has lost its control state.
    pub(crate) fn has_replaced_agents(&self) -> bool {
        self.listed("agents").iter().any(|agent| agent["state"] == "replaced")
    }

    /// Whether the agent of a remaining host has yet to join.
    pub(crate) fn awaits_agents(&self) -> bool {
        self.found.awaited.iter().any(|host| !self.lost.contains(host))
    }

    fn listed(&self, field: &str) -> Vec<Value> {
        let document: Value = serde_json::from_str(&self.found.json).unwrap_or_default();
        document[field].as_array().cloned().unwrap_or_default()
    }

    /// Waits until group `number` has a leader and includes the agents of all hosts that are not lost.
    pub(crate) async fn await_agents(&self, number: u64, limit: Duration) -> Result<(), Failure> {
        let mut awaited = None;
        let all_there = async {
            loop {
                if let Some(missing) = self.missing(number).await {
                    let is_over = missing.is_empty();
                    awaited = Some(missing);
                    if is_over {
                        return;
                    }
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        let is_in_time = tokio::time::timeout(limit, all_there).await.is_ok();
        match awaited {
            Some(_) if is_in_time => Ok(()),
            Some(missing) => {
                let text = format!(
                    "the control group is recovered, but is still waiting for {}",
                    missing.join(", ")
                );
                Err(Failure::new(HELD, text))
            }
            None => Err(Failure::failed(format!(
                "control group {number:x} has no leader after {limit:?}. Check the agent's log, then run the same command to resume"
            ))),
        }
    }

    /// The hosts whose agents have not joined yet, or `None` until the group has a leader.
    async fn missing(&self, number: u64) -> Option<Vec<String>> {
        let found = ask(self.spec, &self.reach, &MajorityRequest::default()).await.ok()?;
        let mut awaited = found.awaited;
        awaited.retain(|host| !self.lost.contains(host));
        (found.group == number && found.verdict == "majority").then_some(awaited)
    }
}
