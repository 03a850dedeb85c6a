//! `version`: prints the version of this program and, if an agent answers, those of all agents and
//! nodes.

use agent::StatusReport;
use clap::Args;
use ops::{
    connect,
    outcome::{Failure, Outcome},
    reporter::{Output, Reporter},
};
use serde::Serialize;

use crate::{
    options::{AgentArgs, SpecOption, output_format, parsed::Parsed},
    ui::Ui,
};

#[derive(Debug, Args)]
pub(crate) struct Version {
    /// Print only this program's version, without contacting an agent
    #[arg(long)]
    client: bool,
    /// Output format; docs/commands/confirmations.md describes the JSON
    #[arg(long, value_parser = output_format(), default_value = "text")]
    output: Output,
    #[command(flatten)]
    agent_options: Parsed<AgentArgs>,
    #[command(flatten)]
    spec: SpecOption,
}

/// An agent or a node.
#[derive(Debug, Serialize)]
struct Component {
    /// The agent's host, or the node's name.
    name: String,
    /// Absent while it does not answer.
    version: Option<String>,
}

pub(crate) async fn run(arguments: &Version, ui: &mut Ui) -> Result<Outcome, Failure> {
    let report = if arguments.client { None } else { Some(status(arguments).await) };
    let (report, error) = match report.transpose() {
        Ok(report) => (report, None),
        Err(failure) => (None, Some(failure.text)),
    };
    let (agents, nodes) = report.map_or_default(components);
    if arguments.output == Output::Json {
        let document = serde_json::json!({
            "version": control::build_name(), "agents": agents, "nodes": nodes, "error": error,
        });
        ui.line(&format!("{document:#}"));
        return Ok(Outcome::Done);
    }
    ui.line(&format!("etcd-manager {}", control::build_name()));
    let row = |kind: &str, Component { name, version }| {
        vec![kind.to_owned(), name, version.unwrap_or_else(|| "no answer".to_owned())]
    };
    let agents = agents.into_iter().map(|agent| row("agent", agent));
    let rows: Vec<_> = agents.chain(nodes.into_iter().map(|node| row("node", node))).collect();
    ui.print(&base::table(&rows));
    if error.is_some() {
        ui.error("no cluster was reached; `etcd-manager status` shows why");
    }
    Ok(Outcome::Done)
}

async fn status(arguments: &Version) -> Result<StatusReport, Failure> {
    connect::status(&mut connect::agent_for(&arguments.spec.file, &arguments.agent_options).await?)
        .await
}

/// The agents and the nodes.
fn components(report: StatusReport) -> (Vec<Component>, Vec<Component>) {
    let mut agents: Vec<Component> = report
        .hosts
        .into_iter()
        .map(|host| Component { name: host.host, version: host.answers.then_some(host.version) })
        .collect();
    if agents.is_empty() {
        let host = Some(report.agent.host).filter(|host| !host.is_empty());
        let name = host.unwrap_or_else(|| "localhost".to_owned());
        agents.push(Component { name, version: Some(report.agent.version) });
    }
    let nodes = report.members.into_iter();
    (agents, nodes.map(|node| Component { name: node.name, version: node.version }).collect())
}
