//! The basic cluster commands and their options: `check`, `spec`, `start`, `stop`, `restart`,
//! `pause` and `resume`.

mod restart_all;

use std::{path::Path, time::Duration};

use clap::Args;
use host::remote_hosts;
use tonic::transport::Channel;
use wire::agentpb::{
    HelloRequest, PauseRequest, RestartRequest, ShutdownRequest, SpecResponse, StartRequest,
    StopRequest, agent_client::AgentClient,
};

use crate::{
    apply::load,
    confirm, connect, offline,
    options::{AgentOption, Asking, Environment, Output, SpecArgument, SpecOption, TlsOption},
    outcome::{Failure, Outcome, USAGE},
    screen::{self, Screen},
};

const NO_APPLIED_SPEC: &str = "no spec has been applied yet, or the agent is too old to report it";

#[derive(Debug, Args)]
pub(crate) struct Check {
    #[command(flatten)]
    pub(crate) spec: SpecArgument,
}

#[derive(Debug, Args)]
pub(crate) struct Spec {
    /// Print this revision instead. The agents keep the ten before the current one
    #[arg(long, value_name = "REVISION")]
    revision: Option<u64>,
    #[command(flatten)]
    pub(crate) spec: SpecArgument,
    #[command(flatten)]
    pub(crate) reach: AgentOption,
}

#[derive(Debug, Args)]
pub(crate) struct Restart {
    /// Node name
    #[arg(required_unless_present = "all")]
    node: Option<String>,
    /// Restart every node, one at a time and the leader last. The time limit applies to each node
    #[arg(long, conflicts_with = "node")]
    all: bool,
    #[command(flatten)]
    pub(crate) request: Asking,
}

#[derive(Debug, Args)]
pub(crate) struct Stop {
    /// Node names [default: all nodes]
    pub(crate) nodes: Vec<String>,
    /// Without a value: also stop this machine's agent after the nodes. With a value: send the
    /// request to that agent, and leave it running
    #[arg(long, value_name = "HOST:PORT", num_args = 0..=1, value_parser = address)]
    pub(crate) agent: Option<Option<String>>,
    #[command(flatten)]
    means: TlsOption,
    /// Time limit
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = humantime::parse_duration)]
    pub(crate) timeout: Duration,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    pub(crate) output: Output,
    #[command(flatten)]
    pub(crate) spec: SpecOption,
}

impl Stop {
    pub(crate) fn reach(&self) -> AgentOption {
        AgentOption { agent: self.agent.clone().flatten(), means: self.means.clone() }
    }

    /// Whether `--agent` was given without a value.
    pub(crate) fn ends_agent(&self) -> bool {
        self.agent == Some(None)
    }
}

#[derive(Debug, Args)]
pub(crate) struct Start {
    /// Node names [default: all nodes]
    pub(crate) nodes: Vec<String>,
    #[command(flatten)]
    pub(crate) request: Asking,
}

#[derive(Debug, Args)]
pub(crate) struct Pause {
    /// Reason for the pause, shown by `status`
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    pub(crate) reason: String,
    #[command(flatten)]
    pub(crate) request: Asking,
}

#[derive(Debug, Args)]
pub(crate) struct Resume {
    #[command(flatten)]
    pub(crate) request: Asking,
}

/// Rejects `stop --agent n1`, where a node name would be taken for an address.
fn address(text: &str) -> Result<String, String> {
    if text.contains(':') || text.starts_with('/') {
        return Ok(text.to_owned());
    }
    Err("expected HOST:PORT or a socket path; put node names before `--agent`".to_owned())
}

pub(crate) fn check(file: &Path, screen: &mut Screen) -> Result<Outcome, Failure> {
    let loaded = load(file, screen)?;
    let nodes = loaded.spec.nodes.len();
    let noun = if nodes == 1 { "node" } else { "nodes" };
    screen.line(&format!("{}: cluster {:?}, {nodes} {noun}", file.display(), loaded.spec.name));
    Ok(Outcome::Done)
}

/// Prints the applied spec or an earlier revision.
pub(crate) async fn spec(arguments: &Spec, screen: &mut Screen) -> Result<Outcome, Failure> {
    let mut agent = connect::agent_for(&arguments.spec.file(), &arguments.reach).await?;
    let applied = require_applied(&mut agent).await?;
    let earlier = applied.earlier.iter().map(|spec| (spec.revision, &spec.text));
    let known: Vec<_> = earlier.chain([(applied.revision, &applied.text)]).collect();
    let wanted = arguments.revision.unwrap_or(applied.revision);
    let Some((_, text)) = known.iter().find(|(revision, _)| *revision == wanted) else {
        let numbers: Vec<String> = known.iter().map(|(revision, _)| revision.to_string()).collect();
        let may_be_old = applied.earlier.is_empty() && wanted < applied.revision;
        let hint = if may_be_old { ". An older agent reports only the current one" } else { "" };
        let text = format!("unknown revision {wanted}; the agent has {}{hint}", numbers.join(", "));
        return Err(Failure::new(USAGE, text));
    };
    screen.print(text);
    Ok(Outcome::Done)
}

pub(crate) async fn require_applied(
    agent: &mut AgentClient<Channel>,
) -> Result<SpecResponse, Failure> {
    connect::applied_spec(agent, "").await?.ok_or_else(|| Failure::failed(NO_APPLIED_SPEC))
}

pub(crate) async fn restart(
    restart: &Restart,
    environment: &Environment,
    screen: &mut Screen,
) -> Result<Outcome, Failure> {
    let asking = &restart.request;
    let mut agent = agent_to_ask(&asking.spec.file, &asking.reach, environment, screen).await?;
    let Some(node) = restart.node.clone().filter(|_| !restart.all) else {
        return restart_all::run(&mut agent, asking, screen).await;
    };
    let request = RestartRequest { node, timeout_ms: asking.timeout_ms() };
    let lines = agent.restart(request).await?.into_inner();
    screen::follow(lines, restart.request.output, screen).await
}

pub(crate) async fn start(
    start: &Start,
    environment: &Environment,
    screen: &mut Screen,
) -> Result<Outcome, Failure> {
    let asking = &start.request;
    let mut agent = agent_to_ask(&asking.spec.file, &asking.reach, environment, screen).await?;
    let request = StartRequest { nodes: start.nodes.clone(), timeout_ms: asking.timeout_ms() };
    let lines = agent.start(request).await?.into_inner();
    screen::follow(lines, start.request.output, screen).await
}

/// Pauses or resumes.
pub(crate) async fn pause(
    request: PauseRequest,
    asking: &Asking,
    environment: &Environment,
    screen: &mut Screen,
) -> Result<Outcome, Failure> {
    let mut agent = agent_to_ask(&asking.spec.file, &asking.reach, environment, screen).await?;
    let request = PauseRequest { timeout_ms: asking.timeout_ms(), ..request };
    let lines = agent.pause(request).await?.into_inner();
    screen::follow(lines, asking.output, screen).await
}

/// Finds or starts the agent of the spec's cluster. If the spec file is missing, uses `--agent` or
/// this host's agent.
pub(crate) async fn agent_to_ask(
    file: &Path,
    reach: &AgentOption,
    environment: &Environment,
    screen: &mut Screen,
) -> Result<AgentClient<Channel>, Failure> {
    if let Some(agent) = connect::known_agent(file, reach).await? {
        return Ok(agent);
    }
    let loaded = load(file, screen)?;
    connect::find_or_start_agent(&loaded.spec, reach, environment).await
}

/// Finds an agent, or starts one to stop the nodes that a killed agent left running. Returns `None`
/// if nothing is running.
async fn agent_to_stop(
    stop: &Stop,
    environment: &Environment,
    screen: &mut Screen,
) -> Result<Option<AgentClient<Channel>>, Failure> {
    let loaded = load(&stop.spec.file, screen)?;
    let (reach, state_dir) = (stop.reach(), &loaded.spec.agent.state_dir);
    if let Some(agent) = connect::find_agent(&loaded.spec, &reach).await {
        return Ok(Some(agent));
    }
    let is_local = reach.agent.is_none() && remote_hosts(&loaded.spec).is_empty();
    if is_local && offline::is_stopped(&environment.disk, state_dir)? {
        return Ok(None);
    }
    connect::find_or_start_agent(&loaded.spec, &reach, environment).await.map(Some)
}

/// Stops nodes. Succeeds without an agent if nothing is running.
pub(crate) async fn stop(
    stop: &Stop,
    environment: &Environment,
    screen: &mut Screen,
) -> Result<Outcome, Failure> {
    if stop.nodes.is_empty() {
        connect::refuse_on_removed_host(&stop.reach()).await?;
    }
    // As a guard against stopping the wrong cluster, stopping all nodes requires the spec file or a
    // confirmation.
    let known = match stop.nodes[..] {
        [] if !screen.assumes_yes && !screen.can_ask() => None,
        _ => connect::known_agent(&stop.spec.file, &stop.reach()).await?,
    };
    let agent = match known {
        Some(agent) => Some(agent),
        None => agent_to_stop(stop, environment, screen).await?,
    };
    let Some(mut agent) = agent else {
        screen.line("nothing is running");
        return Ok(Outcome::Done);
    };
    confirm::before_stop(&mut agent, &stop.nodes, screen).await?;
    let request = StopRequest { nodes: stop.nodes.clone(), timeout_ms: base::millis(stop.timeout) };
    let lines = agent.stop(request).await?.into_inner();
    let outcome = screen::follow(lines, stop.output, screen).await?;
    if stop.ends_agent() && outcome.code() == 0 {
        let pid = agent.hello(HelloRequest {}).await?.into_inner().pid;
        agent.shutdown(ShutdownRequest {}).await?;
        connect::await_gone(pid).await?;
    }
    Ok(outcome)
}
