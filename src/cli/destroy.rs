//! `destroy`: describes the cluster, asks for its name, and has the agents stop and archive it.

use std::time::Duration;

use agent::StatusReport;
use clap::Args;
use wire::agentpb::DestroyRequest;

use crate::{
    connect,
    options::{AgentOption, Environment, Output, SpecArgument},
    outcome::{Failure, Outcome, REFUSED},
    screen::{self, Screen},
};

#[derive(Debug, Args)]
pub(crate) struct Destroy {
    #[command(flatten)]
    pub(crate) spec: SpecArgument,
    /// Confirm with the cluster's name instead of at a prompt
    #[arg(long, value_name = "NAME")]
    pub(crate) confirm: Option<String>,
    /// Time limit
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = humantime::parse_duration)]
    pub(crate) timeout: Duration,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    pub(crate) output: Output,
    #[command(flatten)]
    pub(crate) reach: AgentOption,
}

pub(crate) async fn destroy(
    arguments: &Destroy,
    environment: &Environment,
    screen: &mut Screen,
) -> Result<Outcome, Failure> {
    let (file, reach) = (arguments.spec.file(), &arguments.reach);
    let current = connect::current_spec(&file, reach).await?;
    let spec = current.loaded.spec;
    // `--yes` names no cluster, so a script in the wrong directory could destroy this host's cluster
    // or that of the current context.
    let is_implied = current.revision.is_some() || current.is_from_context;
    let is_named = arguments.confirm.is_some() || reach.means.context().is_some();
    if is_implied && !is_named && (screen.assumes_yes || !screen.can_ask()) {
        let text = format!(
            "nothing was changed: there is no spec file here; to destroy cluster {0:?}, pass \
             `--confirm {0}`",
            spec.name
        );
        return Err(Failure::new(REFUSED, text));
    }
    let mut agent = match current.agent {
        Some(agent) => agent,
        None => connect::find_or_start_agent(&spec, reach, environment).await?,
    };
    let report = connect::status(&mut agent).await?;
    let Some(lineage) = &report.uuid else {
        screen.line("there is no cluster to destroy");
        return Ok(Outcome::Done);
    };
    announce(&report, lineage, screen);
    screen.confirm_name(&spec.name, arguments.confirm.as_ref(), "destroy it")?;
    let request =
        DestroyRequest { cluster: spec.name, timeout_ms: base::millis(arguments.timeout) };
    let lines = agent.destroy(request).await?.into_inner();
    screen::follow(lines, arguments.output, screen).await
}

fn announce(report: &StatusReport, lineage: &str, screen: &mut Screen) {
    let nodes: Vec<&str> = report.members.iter().map(|member| member.name.as_str()).collect();
    let healthy = report.members.iter().filter(|member| member.health == "healthy").count();
    screen.error(&format!(
        "cluster {} (UUID {lineage}), {healthy} of {} members healthy: {}\n\
         All members will be \
         stopped permanently and their data directories archived. Nothing is deleted.",
        report.cluster,
        nodes.len(),
        nodes.join(", ")
    ));
}
