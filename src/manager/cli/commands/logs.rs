//! `logs`: prints and follows a node's log. A node on this machine needs no agent.

use std::path::PathBuf;

use clap::Args;
use host::remote_hosts;
use ops::{
    connect,
    outcome::{Failure, Outcome},
};
use supervise::{LogReader, discover};
use tokio::signal::unix::{SignalKind, signal};
use tonic::transport::Channel;
use wire::agentpb::{ReadLogsRequest, agent_client::AgentClient};

use crate::{
    options::{AgentArgs, parsed::Parsed},
    ui::Ui,
    variables,
};

#[derive(Debug, Args)]
pub(crate) struct Logs {
    /// Node name
    pub(crate) node: String,
    /// Spec file
    #[arg(value_name = "FILE", default_value = "cluster.toml")]
    argument: PathBuf,
    /// Spec file, as an option
    #[arg(long = "file", value_name = "FILE", conflicts_with = "argument")]
    option: Option<PathBuf>,
    /// Keep printing new lines
    #[arg(short, long)]
    pub(crate) follow: bool,
    #[command(flatten)]
    pub(crate) agent_options: Parsed<AgentArgs>,
    /// Number of existing lines to print
    #[arg(short = 'n', long, default_value_t = 100)]
    pub(crate) lines: usize,
}

impl Logs {
    pub(crate) fn spec_file(&self) -> &PathBuf {
        self.option.as_ref().unwrap_or(&self.argument)
    }
}

pub(crate) async fn run(logs: &Logs, ui: &mut Ui) -> Result<Outcome, Failure> {
    let (spec, agent) = connect::spec_or_applied(logs.spec_file(), &logs.agent_options).await?;
    let node = variables::node(&spec, &logs.node)?;
    if agent.is_some()
        || logs.agent_options.agent.is_some()
        || remote_hosts(&spec).contains(&node.host)
    {
        let agent = match agent {
            Some(agent) => agent,
            None => connect::require_agent(&spec, &logs.agent_options).await?,
        };
        return logs_elsewhere(logs, agent, ui).await;
    }
    let path = discover::log_of(&spec, &logs.node);
    let to_failure = |error| Failure::failed(format!("{}: {error}", path.display()));
    let mut log = LogReader::open(&path, logs.lines, logs.follow).map_err(to_failure)?;
    let mut interrupts = signal(SignalKind::interrupt())?;
    loop {
        let chunk = tokio::select! {
            chunk = log.next() => chunk?,
            _ = interrupts.recv() => None,
        };
        match chunk {
            Some(chunk) if ui.copy(&chunk) => {}
            _ => return Ok(Outcome::Done),
        }
    }
}

/// Streams the log through the agent on the node's host.
async fn logs_elsewhere(
    logs: &Logs,
    mut agent: AgentClient<Channel>,
    ui: &mut Ui,
) -> Result<Outcome, Failure> {
    let request = ReadLogsRequest {
        node: logs.node.clone(),
        lines: u32::try_from(logs.lines).unwrap_or(u32::MAX),
        follow: logs.follow,
    };
    let mut chunks = agent.read_logs(request).await?.into_inner();
    let mut interrupts = signal(SignalKind::interrupt())?;
    loop {
        let chunk = tokio::select! {
            chunk = chunks.message() => chunk?,
            _ = interrupts.recv() => None,
        };
        match chunk {
            Some(chunk) if ui.copy(&chunk.text) => {}
            _ => return Ok(Outcome::Done),
        }
    }
}
