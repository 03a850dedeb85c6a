//! The `apply` and `plan` commands.

use std::{path::Path, time::Duration};

use clap::Args;
use host::remote_hosts;
use plan::{NoteKind, render};
use spec::Loaded;
use wire::agentpb::{ApplyRequest, HelloRequest, PlanRequest};

use crate::{
    confirm,
    connect::{self, CurrentSpec},
    enrol, offline,
    options::{AgentOption, Environment, Output, SpecArgument, TIMEOUT_DEFAULT},
    outcome::{Failure, OK, Outcome, REFUSED},
    screen::{self, Screen},
    ssh::{self, Prepared, Setup, SshOption},
};

const DEPARTURE_MAX: Duration = Duration::from_secs(15);
/// Replaces the cluster's plan in a dry run with `--ssh`.
pub(crate) const NOT_PLANNED: &str =
    "then apply the spec; its steps can be listed only once these agents run";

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
    /// Time limit [default: 5m without progress, plus the deadline]
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    timeout: Option<Duration>,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    pub(crate) output: Output,
    #[command(flatten)]
    ssh: SshOption,
    #[command(flatten)]
    pub(crate) reach: AgentOption,
}

#[derive(Debug, Args)]
pub(crate) struct Plan {
    #[command(flatten)]
    pub(crate) spec: SpecArgument,
    #[command(flatten)]
    ssh: SshOption,
    #[command(flatten)]
    pub(crate) reach: AgentOption,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    pub(crate) output: Output,
}

/// Loads the spec and prints its warnings.
pub(crate) fn load(file: &Path, screen: &mut Screen) -> Result<Loaded, Failure> {
    let loaded = spec::load(file)?;
    screen.warnings(&loaded.warnings);
    Ok(loaded)
}

/// Loads the spec from its file, or else from the agents, and prints its warnings.
async fn current(
    file: &Path,
    reach: &AgentOption,
    screen: &mut Screen,
) -> Result<CurrentSpec, Failure> {
    let current = connect::current_spec(file, reach).await?;
    if let Some(revision) = current.revision {
        let (file, name) = (file.display(), &current.loaded.spec.name);
        screen
            .error(&format!("no {file} here; using revision {revision} of cluster {name}'s spec"));
    }
    screen.warnings(&current.loaded.warnings);
    Ok(current)
}

fn source(loaded: &Loaded) -> String {
    loaded.spec.source.to_string_lossy().into_owned()
}

pub(crate) async fn apply(
    apply: &Apply,
    environment: &Environment,
    screen: &mut Screen,
) -> Result<Outcome, Failure> {
    let CurrentSpec { loaded, revision, .. } =
        current(&apply.spec.file(), &apply.reach, screen).await?;
    let setup = Setup::new(&loaded.spec, &apply.ssh, &apply.reach, apply.output);
    if apply.dry_run {
        return Box::pin(preview(&loaded, setup, environment, screen)).await;
    }
    let expect = apply.expect.or(revision);
    if apply.ssh.ssh.is_some() {
        Box::pin(check_before_setup(&loaded, expect, &apply.reach, screen)).await?;
    }
    let prepared = Box::pin(ssh::prepare(setup, environment, screen)).await?;
    let how = HowToApply {
        timeout: apply.timeout,
        output: apply.output,
        reach: &apply.reach,
        expect,
        deadline: apply.deadline,
        now: apply.now,
    };
    let spec = loaded.spec.clone();
    let result = Box::pin(apply_loaded(loaded, how, environment, screen)).await;
    let is_done = result.as_ref().is_ok_and(|outcome| outcome.code() == OK);
    prepared.conclude(&spec, is_done, apply.output, screen);
    result
}

/// If the cluster answers, checks the expected revision and asks for confirmation before `--ssh`
/// changes any host. [`apply_loaded`] repeats both checks, but does not ask twice.
async fn check_before_setup(
    loaded: &Loaded,
    expect: Option<u64>,
    reach: &AgentOption,
    screen: &mut Screen,
) -> Result<(), Failure> {
    if expect.is_none() && !confirm::asks(screen) {
        return Ok(());
    }
    let Some(mut agent) = connect::find_agent(&loaded.spec, reach).await else { return Ok(()) };
    let Ok(Some(applied)) = connect::applied_spec(&mut agent, "").await else { return Ok(()) };
    // A repeated command finds its own spec recorded; the agent decides whether it may resume.
    let is_recorded = applied.text == loaded.text;
    let is_stale = |base: &u64| {
        *base != applied.revision && !(is_recorded && base.checked_add(1) == Some(applied.revision))
    };
    if let Some(base) = expect.filter(is_stale) {
        let text = format!(
            "the spec is at revision {}, not {base}; no host was changed. Compare your file with \
             the output of `etcd-manager spec`",
            applied.revision
        );
        return Err(Failure::new(REFUSED, text));
    }
    // An older agent may be able to plan this spec only after `--ssh` has upgraded it.
    let request = PlanRequest { source: source(loaded), text: loaded.text.clone() };
    if confirm::asks(screen) && agent.plan(request).await.is_ok() {
        confirm::before_apply(&mut agent, loaded, screen).await?;
    }
    Ok(())
}

#[derive(Debug)]
pub(crate) struct HowToApply<'a> {
    /// `None` allows the default for each step.
    pub(crate) timeout: Option<Duration>,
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
    Box::pin(enrol::complete(&loaded.spec, how.reach, environment, screen)).await?;
    let mut agent = connect::find_or_start_agent(&loaded.spec, how.reach, environment).await?;
    let hello = agent.hello(HelloRequest {}).await?.into_inner();
    if hello.version != control::BUILD {
        let advice = if hello.host.is_empty() {
            "To upgrade the agent, send it SIGTERM (nodes keep running) and run `apply` again"
        } else {
            "Upgrade the older one (docs/install.md)"
        };
        screen.error(&format!(
            "the agent (pid {}) is version {}, but this program is {}. {advice}",
            hello.pid,
            hello.version,
            control::BUILD
        ));
    }
    let reviewed = confirm::before_apply(&mut agent, &loaded, screen).await?;
    let default = how.deadline.unwrap_or_default().saturating_add(TIMEOUT_DEFAULT);
    let request = ApplyRequest {
        source: source(&loaded),
        text: loaded.text,
        timeout_ms: base::millis(how.timeout.unwrap_or(default)),
        timeout_per_step: how.timeout.is_none(),
        expect: how.expect.or(reviewed),
        deadline_ms: how.deadline.map_or(0, base::millis),
        now: how.now,
    };
    let lines = agent.apply(request).await?.into_inner();
    let outcome = screen::follow(lines, how.output, screen).await?;
    if outcome.code() == OK {
        connect::refresh_context(&mut agent).await;
    }
    crate::old_agent::check(&mut agent, &loaded.spec, outcome).await
}

/// Waits until the agents of removed hosts have left the control group, which they do only after the
/// request. Until then, one more failure could cost the agents their quorum.
pub(crate) async fn await_departures(
    spec: &spec::ClusterSpec,
    reach: &AgentOption,
    screen: &mut Screen,
) {
    let Some(mut agent) = connect::find_agent(spec, reach).await else { return };
    let deadline = tokio::time::Instant::now() + DEPARTURE_MAX;
    while let Ok(status) = connect::status(&mut agent).await
        && !status.removed
        && let Some(note) = status.notes.iter().find(|it| it.ends_with(agent::HOST_IS_LEAVING))
    {
        if tokio::time::Instant::now() >= deadline {
            return screen.error(&format!("warning: {note}"));
        }
        tokio::time::sleep(DEPARTURE_MAX / 30).await;
    }
}

pub(crate) async fn plan(
    plan: &Plan,
    environment: &Environment,
    screen: &mut Screen,
) -> Result<Outcome, Failure> {
    let loaded = current(&plan.spec.file(), &plan.reach, screen).await?.loaded;
    let setup = Setup::new(&loaded.spec, &plan.ssh, &plan.reach, plan.output);
    Box::pin(preview(&loaded, setup, environment, screen)).await
}

async fn preview(
    loaded: &Loaded,
    setup: Setup<'_>,
    environment: &Environment,
    screen: &mut Screen,
) -> Result<Outcome, Failure> {
    let (prepared, plan) = plan_with_hosts(loaded, setup, environment, screen).await?;
    let shown = match (setup.output, &plan) {
        (Output::Text, Some(plan)) => plan.text_for(screen),
        (Output::Text, None) => NOT_PLANNED.to_owned(),
        (Output::Json, Some(plan)) if prepared.hosts.is_empty() => plan.json.clone(),
        (Output::Json, _) => {
            let plan = plan.as_ref().map(Shown::value).transpose()?;
            serde_json::json!({ "hosts": prepared.hosts, "plan": plan }).to_string()
        }
    };
    screen.line(shown.trim_end());
    Ok(plan.map_or(Outcome::Done, |plan| plan.outcome()))
}

/// Plans the work of `--ssh`, and the cluster's changes unless an agent has yet to be started.
pub(crate) async fn plan_with_hosts(
    loaded: &Loaded,
    setup: Setup<'_>,
    environment: &Environment,
    screen: &mut Screen,
) -> Result<(Prepared, Option<Shown>), Failure> {
    let setup = Setup { is_dry_run: true, ..setup };
    let prepared = Box::pin(ssh::prepare(setup, environment, screen)).await?;
    if prepared.lacks_agents() {
        return Ok((prepared, None));
    }
    Ok((prepared, Some(plan_of(loaded, setup.reach, environment).await?)))
}

/// A plan, rendered as text and as JSON.
#[derive(Debug)]
pub(crate) struct Shown {
    pub(crate) text: String,
    pub(crate) json: String,
    pub(crate) refused: bool,
    pub(crate) refusal_of_v2_keys: Option<String>,
}

impl Shown {
    pub(crate) fn value(&self) -> Result<serde_json::Value, Failure> {
        serde_json::from_str(&self.json)
            .map_err(|error| Failure::failed(format!("cannot parse the plan: {error}")))
    }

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
        return Ok(Shown {
            text: plan.text,
            json: plan.json,
            refused: !plan.refused.is_empty(),
            refusal_of_v2_keys: plan.refusal_of_v2_keys,
        });
    }
    let (plan, observation, backup_notes) = offline::plan(&loaded.spec, environment).await?;
    Ok(Shown {
        text: render::text(&plan) + &backup_notes,
        json: render::json(&plan),
        refused: plan.has(NoteKind::Refused),
        refusal_of_v2_keys: observation.refusal_of_v2_keys(&loaded.spec),
    })
}
