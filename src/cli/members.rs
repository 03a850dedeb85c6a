//! The `member` command: implements `member list`, and passes changes to `member`.

use clap::{Args, Subcommand};
use serde::Serialize;

use crate::{
    connect,
    member::{self, Member, MemberVerb},
    options::{AgentOption, Environment, Output, SpecOption},
    outcome::{Failure, Outcome},
    screen::Screen,
};

#[derive(Debug, Args)]
pub(crate) struct Members {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// List the members with their IDs, hosts, roles and URLs
    List(List),
    #[command(flatten)]
    Change(Box<MemberVerb>),
}

#[derive(Debug, Args)]
struct List {
    /// Output format; docs/operations/daily.md describes the JSON
    #[arg(long, value_enum, default_value_t)]
    output: Output,
    #[command(flatten)]
    reach: AgentOption,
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

pub(crate) async fn run(
    members: Members,
    environment: &Environment,
    screen: &mut Screen,
) -> Result<Outcome, Failure> {
    match members.verb {
        Verb::List(arguments) => list(&arguments, screen).await,
        Verb::Change(verb) => {
            Box::pin(member::member(&Member { verb: *verb }, environment, screen)).await
        }
    }
}

async fn list(arguments: &List, screen: &mut Screen) -> Result<Outcome, Failure> {
    let mut agent = connect::agent_for(&arguments.spec.file, &arguments.reach).await?;
    let report = connect::status(&mut agent).await?;
    let applied = connect::applied_spec(&mut agent, "").await?;
    let applied = applied.and_then(|it| spec::parse(it.source.as_ref(), &it.text).ok());
    let row = |member: host::MemberReport| Row {
        host: applied.as_ref().and_then(|it| Some(it.spec.node(&member.name)?.host.clone())),
        name: member.name,
        id: member.id,
        zone: member.zone,
        role: member.role,
        state: member.state,
        health: member.health,
        client_urls: member.client_urls,
        peer_urls: member.peer_urls,
    };
    let rows: Vec<Row> = report.members.into_iter().map(row).collect();
    match arguments.output {
        Output::Text => screen.print(&table(rows)),
        Output::Json => screen.line(&format!("{:#}", serde_json::json!(rows))),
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
