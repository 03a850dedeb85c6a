//! The basic cluster commands and their options: `apply`, `plan`, `check`, `spec`, `status`,
//! `start`, `stop`, `restart`, `pause` and `resume`.

use std::{path::Path, time::Duration};

use clap::Args;
use host::remote_hosts;
use plan::{NoteKind, render};
use spec::Loaded;
use tonic::transport::Channel;
use wire::agentpb::{
    ApplyRequest, HelloRequest, PauseRequest, PlanRequest, RestartRequest, ShutdownRequest,
    StartRequest, StopRequest, agent_client::AgentClient,
};

use crate::{
    connect, offline,
    options::{AgentOption, Asking, Environment, Output, SpecArgument, SpecOption, TlsOption},
    outcome::{Failure, Outcome},
    screen::{self, Screen},
};

const NO_APPLIED_SPEC: &str = "no spec has been applied yet, or the agent is too old to report it";
/// The default `--timeout` of `apply`.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(300);

#[derive(Debug, Args)]
pub(crate) struct Apply {
    #[command(flatten)]
    pub(crate) spec: SpecArgument,
    /// Show the plan, and change nothing
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Apply only if the current spec revision (see `status`) is this one. Guards against
    /// concurrent changes
    #[arg(long, value_name = "REVISION", conflicts_with = "dry_run")]
    pub(crate) expect: Option<u64>,
    /// Start no new steps after this duration; finish the current step and list the rest [default:
    /// from the spec, else none]
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    pub(crate) deadline: Option<Duration>,
    /// Do not wait for a maintenance window
    #[arg(long, conflicts_with = "dry_run")]
    pub(crate) now: bool,
    /// Time limit [default: 5m, or 5m past the deadline]
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    timeout: Option<Duration>,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    pub(crate) output: Output,
    #[command(flatten)]
    pub(crate) reach: AgentOption,
}

impl Apply {
    /// `--timeout`, or the default counted from the deadline.
    pub(crate) fn timeout(&self) -> Duration {
        let given = || self.deadline.unwrap_or_default().saturating_add(TIMEOUT_DEFAULT);
        self.timeout.unwrap_or_else(given)
    }
}

#[derive(Debug, Args)]
pub(crate) struct Plan {
    #[command(flatten)]
    pub(crate) spec: SpecArgument,
    #[command(flatten)]
    pub(crate) reach: AgentOption,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    pub(crate) output: Output,
}

#[derive(Debug, Args)]
pub(crate) struct Check {
    #[command(flatten)]
    pub(crate) spec: SpecArgument,
}

#[derive(Debug, Args)]
pub(crate) struct Spec {
    #[command(flatten)]
    pub(crate) spec: SpecArgument,
    #[command(flatten)]
    pub(crate) reach: AgentOption,
}

#[derive(Debug, Args)]
pub(crate) struct Status {
    #[command(flatten)]
    pub(crate) spec: SpecArgument,
    #[command(flatten)]
    pub(crate) reach: AgentOption,
    /// Output format; docs/status-json.md describes the JSON
    #[arg(long, value_enum, default_value_t)]
    pub(crate) output: Output,
}

#[derive(Debug, Args)]
pub(crate) struct Restart {
    /// Node name
    pub(crate) node: String,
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

/// Loads the spec and prints its warnings.
fn load(file: &Path, screen: &mut Screen) -> Result<Loaded, Failure> {
    let loaded = spec::load(file)?;
    screen.warnings(&loaded.warnings);
    Ok(loaded)
}

fn source(loaded: &Loaded) -> String {
    loaded.spec.source.to_string_lossy().into_owned()
}

pub(crate) async fn apply(
    apply: &Apply,
    environment: &Environment,
    screen: &mut Screen,
) -> Result<Outcome, Failure> {
    let loaded = load(&apply.spec.file(), screen)?;
    let how = HowToApply {
        timeout: apply.timeout(),
        output: apply.output,
        reach: &apply.reach,
        expect: apply.expect,
        deadline: apply.deadline,
        now: apply.now,
    };
    apply_loaded(loaded, how, environment, screen).await
}

#[derive(Debug)]
pub(crate) struct HowToApply<'a> {
    pub(crate) timeout: Duration,
    pub(crate) output: Output,
    pub(crate) reach: &'a AgentOption,
    /// The revision that the applied spec must have.
    pub(crate) expect: Option<u64>,
    /// No new step starts after this duration.
    pub(crate) deadline: Option<Duration>,
    /// Whether to ignore maintenance windows.
    pub(crate) now: bool,
}

pub(crate) async fn apply_loaded(
    loaded: Loaded,
    how: HowToApply<'_>,
    environment: &Environment,
    screen: &mut Screen,
) -> Result<Outcome, Failure> {
    let mut agent = connect::find_or_start_agent(&loaded.spec, how.reach, environment).await?;
    let hello = agent.hello(HelloRequest {}).await?.into_inner();
    if hello.version != control::BUILD {
        screen.error(&format!(
            "the agent (pid {}) is version {}, but this program is {}. To upgrade the agent, \
             send it SIGTERM (nodes keep running) and run `apply` again",
            hello.pid,
            hello.version,
            control::BUILD
        ));
    }
    let request = ApplyRequest {
        source: source(&loaded),
        text: loaded.text,
        timeout_ms: base::millis(how.timeout),
        expect: how.expect,
        deadline_ms: how.deadline.map_or(0, base::millis),
        now: how.now,
    };
    let lines = agent.apply(request).await?.into_inner();
    screen::follow(lines, how.output, screen).await
}

pub(crate) async fn plan(
    file: &Path,
    reach: &AgentOption,
    output: Output,
    environment: &Environment,
    screen: &mut Screen,
) -> Result<Outcome, Failure> {
    let loaded = load(file, screen)?;
    let plan = plan_of(&loaded, reach, environment).await?;
    let shown = if output == Output::Json { plan.json.clone() } else { plan.text_for(screen) };
    screen.line(shown.trim_end());
    Ok(plan.outcome())
}

/// A plan, rendered as text and as JSON.
#[derive(Debug)]
pub(crate) struct Shown {
    pub(crate) text: String,
    pub(crate) json: String,
    pub(crate) refused: bool,
}

impl Shown {
    /// The plan as text. With `--verbose`, it ends with the safety rules behind its notes.
    pub(crate) fn text_for(&self, screen: &Screen) -> String {
        let text = self.text.trim_end();
        if !screen.is_verbose {
            return text.to_owned();
        }
        let plan: serde_json::Value = serde_json::from_str(&self.json).unwrap_or_default();
        let line = |note: &serde_json::Value| {
            let node = note["node"].as_str().map(|node| format!("{node}: ")).unwrap_or_default();
            Some(format!("\n  - R{}: {node}{}", note["rule"].as_u64()?, note["text"].as_str()?))
        };
        let rules: String =
            plan["notes"].as_array().into_iter().flatten().filter_map(line).collect();
        if rules.is_empty() {
            return text.to_owned();
        }
        format!("{text}\n\nSafety rules (docs/invariants.md):{rules}")
    }

    pub(crate) fn outcome(&self) -> Outcome {
        let refusal = wire::agentpb::progress::Outcome::Refused;
        if self.refused { Outcome::Verdict(refusal) } else { Outcome::Done }
    }

    /// Whether this node is blocked and the plan has no step for it.
    pub(crate) fn is_stuck(&self, node: &str) -> bool {
        let plan: serde_json::Value = serde_json::from_str(&self.json).unwrap_or_default();
        let list = |key: &str| plan[key].as_array().cloned().unwrap_or_default();
        list("notes").iter().any(|note| note["kind"] == "blocked" && note["node"] == node)
            && !list("steps").iter().any(|step| step["action"]["node"] == node)
    }
}

/// Gets the plan from an agent, or computes it from the records on disk if none answers.
pub(crate) async fn plan_of(
    loaded: &Loaded,
    reach: &AgentOption,
    environment: &Environment,
) -> Result<Shown, Failure> {
    let found = connect::find_agent(&loaded.spec, reach).await;
    if found.is_none() && (reach.agent.is_some() || !remote_hosts(&loaded.spec).is_empty()) {
        connect::require_agent(&loaded.spec, reach).await?;
    }
    if let Some(mut agent) = found {
        let request = PlanRequest { source: source(loaded), text: loaded.text.clone() };
        let plan = agent.plan(request).await?.into_inner();
        return Ok(Shown { text: plan.text, json: plan.json, refused: !plan.refused.is_empty() });
    }
    let (plan, backup_notes) = offline::plan(&loaded.spec, environment).await?;
    Ok(Shown {
        text: render::text(&plan) + &backup_notes,
        json: render::json(&plan),
        refused: plan.has(NoteKind::Refused),
    })
}

pub(crate) fn check(file: &Path, screen: &mut Screen) -> Result<Outcome, Failure> {
    let loaded = load(file, screen)?;
    let nodes = loaded.spec.nodes.len();
    screen.line(&format!("{}: cluster {:?}, {nodes} nodes", file.display(), loaded.spec.name));
    Ok(Outcome::Done)
}

/// Prints the applied spec.
pub(crate) async fn spec(arguments: &Spec, screen: &mut Screen) -> Result<Outcome, Failure> {
    let mut agent = connect::agent_for(&arguments.spec.file(), &arguments.reach).await?;
    match connect::applied_spec(&mut agent, "").await? {
        Some(spec) => screen.print(&spec.text),
        None => return Err(Failure::failed(NO_APPLIED_SPEC)),
    }
    Ok(Outcome::Done)
}

pub(crate) async fn status(status: &Status, screen: &mut Screen) -> Result<Outcome, Failure> {
    let mut agent = connect::agent_for(&status.spec.file(), &status.reach).await?;
    let report = connect::status(&mut agent).await?;
    match status.output {
        Output::Text => screen.print(&agent::status_table(&report)),
        Output::Json => {
            let pretty = serde_json::to_string_pretty(&report);
            screen.line(&pretty.map_err(|error| Failure::failed(error.to_string()))?);
        }
    }
    Ok(Outcome::Done)
}

pub(crate) async fn restart(
    restart: &Restart,
    environment: &Environment,
    screen: &mut Screen,
) -> Result<Outcome, Failure> {
    let asking = &restart.request;
    let mut agent = agent_to_ask(&asking.spec.file, &asking.reach, environment, screen).await?;
    let request = RestartRequest {
        node: restart.node.clone(),
        timeout_ms: base::millis(restart.request.timeout),
    };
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
    let request = StartRequest {
        nodes: start.nodes.clone(),
        timeout_ms: base::millis(start.request.timeout),
    };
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
    let request = PauseRequest { timeout_ms: base::millis(asking.timeout), ..request };
    let lines = agent.pause(request).await?.into_inner();
    screen::follow(lines, asking.output, screen).await
}

/// Finds or starts the agent of the spec's cluster. If the spec file is missing, uses `--agent` or
/// this host's agent.
async fn agent_to_ask(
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
    // Stopping all nodes requires the spec file, as a guard against stopping the wrong cluster.
    let known = match stop.nodes[..] {
        [] => None,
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
