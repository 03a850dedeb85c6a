//! `destroy`: describes the cluster, asks for its name, and has the agents stop and archive it.

use std::time::Duration;

use agent::StatusReport;
use clap::Args;
use ops::{
    connect, dry_run,
    outcome::{Failure, Outcome, REFUSED},
    reporter::{Output, Reporter},
};
use wire::agentpb::DestroyRequest;

use crate::{
    options::{AgentArgs, SpecArgument, output_format, parsed::Parsed},
    ui::Session,
};

#[derive(Debug, Args)]
pub(crate) struct Destroy {
    #[command(flatten)]
    pub(crate) spec: SpecArgument,
    /// Show which cluster would be destroyed, and change nothing
    #[arg(long, conflicts_with_all = ["confirm", "output"])]
    pub(crate) dry_run: bool,
    /// Confirm with the cluster's name instead of at a prompt
    #[arg(long, value_name = "NAME")]
    pub(crate) confirm: Option<String>,
    /// Time limit
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = humantime::parse_duration)]
    pub(crate) timeout: Duration,
    /// Output format
    #[arg(long, value_parser = output_format(), default_value = "text")]
    pub(crate) output: Output,
    #[command(flatten)]
    pub(crate) agent_options: Parsed<AgentArgs>,
}

pub(crate) async fn run(arguments: &Destroy, session: &mut Session) -> Result<Outcome, Failure> {
    let (file, agent_options) = (arguments.spec.file(), &arguments.agent_options);
    let current = connect::current_spec(&file, agent_options).await?;
    let spec = current.loaded.spec;
    // `--yes` names no cluster, so a script in the wrong directory could destroy this host's cluster
    // or that of the current context.
    let is_implied = current.revision.is_some() || current.is_from_context;
    let is_named = arguments.confirm.is_some() || agent_options.tls.context().is_some();
    if is_implied
        && !is_named
        && !arguments.dry_run
        && (session.assumes_yes() || !session.can_ask())
    {
        let text = format!(
            "nothing was changed: there is no spec file here; to destroy cluster {0:?}, pass \
             `--confirm {0}`",
            spec.name
        );
        return Err(Failure::new(REFUSED, text));
    }
    let mut agent = match current.agent {
        Some(agent) => agent,
        // A dry run must not start an agent, because that would start nodes.
        None if arguments.dry_run => connect::require_agent(&spec, agent_options).await?,
        None => session.find_or_start_agent(&spec, agent_options).await?,
    };
    let report = connect::status(&mut agent).await?;
    let Some(lineage) = &report.uuid else {
        session.line("there is no cluster to destroy");
        return Ok(Outcome::Done);
    };
    if arguments.dry_run {
        session.line(&announcement(&report, lineage, "would"));
        dry_run::check(&report, report.obstacle_to_destroy())?;
        session.line("Nothing was changed. The agents also check the data directories before they stop a node.");
        return Ok(Outcome::Done);
    }
    session.error(&announcement(&report, lineage, "will"));
    session.confirm_name(&spec.name, arguments.confirm.as_ref(), "destroy it")?;
    let request =
        DestroyRequest { cluster: spec.name, timeout_ms: base::millis(arguments.timeout) };
    let lines = agent.destroy(request).await?.into_inner();
    session.follow(lines, arguments.output).await
}

fn announcement(report: &StatusReport, lineage: &str, verb: &str) -> String {
    let nodes: Vec<&str> = report.members.iter().map(|member| member.name.as_str()).collect();
    let healthy = report.members.iter().filter(|member| member.is_healthy()).count();
    format!(
        "cluster {} (UUID {lineage}), {healthy} of {} members healthy: {}\n\
         All members {verb} be \
         stopped permanently and their data directories archived. Nothing is deleted.",
        report.cluster,
        nodes.len(),
        nodes.join(", ")
    )
}
