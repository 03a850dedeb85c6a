//! `clients`: lists the clients of all nodes by user and address.

use std::cmp::Reverse;

use agent::clients::Coverage;
use clap::{Args, ValueEnum};
use ops::{
    connect,
    outcome::{Failure, NO_AGENT, Outcome},
    reporter::{Output, Reporter},
};

use crate::{
    options::{AgentArgs, SpecArgument, output_format, parsed::Parsed},
    overview::clients::{ClientTable, fetch},
    ui::Ui,
};

const ROWS_MAX: usize = 20;
const OTHER_SOURCES: &str = "To find a busy client, run `etcd-manager backup usage` for the writes by prefix, or search `etcd-manager logs NODE` for `request stats`, which has the addresses of slow requests.";

#[derive(Debug, Args)]
pub(crate) struct Clients {
    #[command(flatten)]
    spec: SpecArgument,
    /// Sort by this count instead of the current load
    #[arg(long, value_enum, value_name = "COUNT")]
    sort: Option<Count>,
    /// Show all clients in the table, not only the first 20
    #[arg(long)]
    all: bool,
    /// Output format; the JSON always has all clients
    #[arg(long, value_parser = output_format(), default_value = "text")]
    output: Output,
    #[command(flatten)]
    agent_options: Parsed<AgentArgs>,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Count {
    Connections,
    Watches,
    Requests,
    Bytes,
    Grants,
}

pub(crate) async fn run(arguments: &Clients, ui: &mut Ui) -> Result<Outcome, Failure> {
    let agent = connect::agent_for(&arguments.spec.file(), &arguments.agent_options).await?;
    let mut list = fetch(agent).await?;
    if let Some(count) = arguments.sort {
        list.clients.sort_by_key(|client| {
            let load = client.load.unwrap_or_default();
            Reverse(match count {
                Count::Connections => client.connections,
                Count::Watches => load.watches,
                Count::Requests => load.requests,
                Count::Bytes => load.received_bytes + load.sent_bytes,
                Count::Grants => load.leases_granted,
            })
        });
    }
    if arguments.output == Output::Json {
        ui.json(&list)?;
    } else {
        let table = ClientTable::new(&list, if arguments.all { usize::MAX } else { ROWS_MAX });
        ui.print(&base::table(&table.rows));
        for note in &table.notes {
            ui.note(note);
        }
        if list.nodes.iter().any(|it| matches!(it.coverage, Coverage::Connections)) {
            ui.error(OTHER_SOURCES);
        }
    }
    if list.is_complete() {
        Ok(Outcome::Done)
    } else {
        Err(Failure::new(NO_AGENT, "the list of clients is incomplete"))
    }
}
