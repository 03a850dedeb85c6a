//! `member list`: prints the members with their IDs, hosts, roles and URLs.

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
pub(super) struct List {
    /// Output format; docs/commands/confirmations.md describes the JSON
    #[arg(long, value_parser = output_format(), default_value = "text")]
    output: Output,
    #[command(flatten)]
    agent_options: Parsed<AgentArgs>,
    #[command(flatten)]
    spec: SpecOption,
}

/// An element of the JSON output.
#[derive(Debug, Serialize)]
struct Row {
    name: String,
    id: Option<String>,
    host: Option<String>,
    zone: Option<String>,
    role: Option<String>,
    state: String,
    health: String,
    client_urls: Vec<String>,
    peer_urls: Vec<String>,
}

pub(super) async fn run(arguments: &List, ui: &mut Ui) -> Result<Outcome, Failure> {
    let mut agent = connect::agent_for(&arguments.spec.file, &arguments.agent_options).await?;
    let report = connect::status(&mut agent).await?;
    let applied = connect::applied_spec(&mut agent, "").await?;
    let applied = applied.and_then(|it| spec::parse(it.source.as_ref(), &it.text).ok());
    let row = |member: host::MemberReport| Row {
        host: applied.as_ref().and_then(|it| Some(it.spec.node(&member.name)?.host.clone())),
        name: member.name,
        id: member.id,
        zone: member.zone,
        role: member.role.map(String::from),
        state: member.state.into(),
        health: member.health.into(),
        client_urls: member.client_urls,
        peer_urls: member.peer_urls,
    };
    let rows: Vec<Row> = report.members.into_iter().map(row).collect();
    match arguments.output {
        Output::Text => ui.print(&table(rows)),
        Output::Json => ui.line(&format!("{:#}", serde_json::json!(rows))),
    }
    Ok(Outcome::Done)
}

fn table(rows: Vec<Row>) -> String {
    let heading = ["NAME", "ID", "HOST", "ROLE", "HEALTH", "CLIENT URLS", "PEER URLS"];
    let cells = |row: Row| {
        let [id, host, role] =
            [row.id, row.host, row.role].map(|cell| cell.unwrap_or_else(|| "-".to_owned()));
        [row.name, id, host, role, row.health, row.client_urls.join(","), row.peer_urls.join(",")]
    };
    let lines = std::iter::once(heading.map(str::to_owned)).chain(rows.into_iter().map(cells));
    base::table(&lines.map(Vec::from).collect::<Vec<_>>())
}
