//! `control recover`: re-forms the control group after most agents are lost, or resolves a split
//! group. Shows the situation, asks for confirmation and waits for the new group.

use std::{collections::BTreeSet, time::Duration};

use clap::{Args, Subcommand};
use spec::ClusterSpec;
use wire::agentpb::{MajorityRequest, MajorityResponse};

use crate::{
    connect,
    options::{AgentOption, Output, SpecArgument},
    outcome::{Failure, HELD, Outcome, REFUSED},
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
    #[arg(long, value_name = "HOST")]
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
    let spec = spec::load_despite_mistakes(&arguments.spec.file())?;
    let answers = connect::answering(&spec, &arguments.confirm_lost, &arguments.reach);
    let (found, answers) = tokio::join!(inspect_group(arguments, &spec), answers);
    let (mut found, reach) = found?;
    if found.refused.is_empty() {
        found.refused = answers.unwrap_or_default();
    }
    match arguments.output {
        Output::Json => screen.line(&found.json),
        Output::Text => screen.line(found.text.trim_end()),
    }
    if found.verdict == "majority" {
        return Ok(Outcome::Done);
    }
    if !found.refused.is_empty() {
        return Err(Failure::new(REFUSED, found.refused));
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
            announce(arguments, screen);
        }
        if !screen.can_ask() {
            let text = "nothing was changed: cannot ask for confirmation without a terminal; pass `--yes` to continue";
            return Err(Failure::new(REFUSED, text));
        }
        let what =
            if joins { "dissolve the local control group" } else { "recover the control group" };
        screen.confirm_name(&spec.name, None, what)?;
    }
    let mut agent = connect::require_agent(&spec, &reach).await?;
    let group = agent.begin_successor(request(arguments, &spec)).await?.into_inner().group;
    if joins {
        screen.error("this agent is joining the newer group; run `etcd-manager status` to follow its progress");
        return Ok(Outcome::Done);
    }
    screen.error(&format!(
        "the agent on {} is starting control group {group:x}",
        found.successor_host
    ));
    follow(arguments, &spec, &reach, group, screen).await
}

fn request(arguments: &Recover, spec: &ClusterSpec) -> MajorityRequest {
    let hosts: BTreeSet<&str> = spec.nodes.iter().map(|node| node.host.as_str()).collect();
    let agents = hosts.into_iter().map(|host| format!("{host}:{}", spec.agent.port));
    MajorityRequest { confirm_lost: arguments.confirm_lost.clone(), agents: agents.collect() }
}

/// Gets the state of the group from the agent that would start the new one, and returns how to
/// reach that agent.
async fn inspect_group(
    arguments: &Recover,
    spec: &ClusterSpec,
) -> Result<(MajorityResponse, AgentOption), Failure> {
    let AgentOption { agent, means } = &arguments.reach;
    let at = |agent: Option<String>| AgentOption { agent, means: means.clone() };
    let request = request(arguments, spec);
    let mut reach = at(agent.clone());
    let mut found = ask(spec, &reach, &request).await;
    if agent.is_none() {
        // This machine's agent may have lost its state. Another agent then knows the group.
        for address in &request.agents {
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
    let mut agent = connect::require_agent(spec, reach).await?;
    match agent.majority(request.clone()).await {
        Ok(found) => Ok(found.into_inner()),
        Err(status) if status.code() == tonic::Code::Unimplemented => {
            let text = "the agent is too old to recover the control group; upgrade it first";
            Err(Failure::new(REFUSED, text))
        }
        Err(status) => Err(status.into()),
    }
}

fn announce(arguments: &Recover, screen: &mut Screen) {
    screen.error(
        "The old control group will be abandoned permanently. Nodes keep running and no data is \
         changed. Never restore the lost agents' state directories: the old group could run \
         alongside the new one.",
    );
    if !arguments.confirm_lost.is_empty() {
        screen.error(&format!(
            "You confirm that {} is permanently off and will be wiped before it boots again. Otherwise two control groups may manage the same nodes.",
            arguments.confirm_lost.join(", ")
        ));
    }
}

/// Waits until the new group has a leader and includes the agents of all hosts that are not lost.
async fn follow(
    arguments: &Recover,
    spec: &ClusterSpec,
    reach: &AgentOption,
    group: u64,
    screen: &mut Screen,
) -> Result<Outcome, Failure> {
    let mut awaited = None;
    let all_there = async {
        loop {
            if let Some(missing) = missing(arguments, spec, reach, group).await {
                let is_over = missing.is_empty();
                awaited = Some(missing);
                if is_over {
                    return;
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let is_in_time = tokio::time::timeout(arguments.timeout, all_there).await.is_ok();
    match awaited {
        Some(_) if is_in_time => {
            screen.error(
                "the control group is recovered; if the etcd cluster itself has no quorum, run `etcd-manager recover`",
            );
            Ok(Outcome::Done)
        }
        Some(missing) => {
            let text = format!(
                "the control group is recovered, but is still waiting for {}",
                missing.join(", ")
            );
            Err(Failure::new(HELD, text))
        }
        None => Err(Failure::failed(format!(
            "control group {group:x} has no leader after {:?}. Check the agent's log, then run the same command to resume",
            arguments.timeout
        ))),
    }
}

/// The hosts whose agents have not joined yet, or `None` until the group has a leader.
async fn missing(
    arguments: &Recover,
    spec: &ClusterSpec,
    reach: &AgentOption,
    group: u64,
) -> Option<Vec<String>> {
    let found = ask(spec, reach, &MajorityRequest::default()).await.ok()?;
    let mut awaited = found.awaited;
    awaited.retain(|host| !arguments.confirm_lost.contains(host));
    (found.group == group && found.verdict == "majority").then_some(awaited)
}
