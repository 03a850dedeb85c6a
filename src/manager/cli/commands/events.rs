//! `events`: prints the event log from an agent, or from the state directory if no agent is
//! running.

mod audit;

use std::{path::PathBuf, time::Duration};

use clap::Args;
use control::Event;
use host::remote_hosts;
use ops::{
    connect::{self, offline},
    outcome::{Failure, Outcome},
    reporter::Output,
};
use spec::ClusterSpec;
use tonic::transport::Channel;
use wire::agentpb::{EventsRequest, agent_client::AgentClient};

use crate::{
    options::{AgentArgs, output_format, parsed::Parsed},
    ui::{Session, Ui, text::event_line},
};

/// The polling interval of `--follow`.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Args)]
pub(crate) struct Events {
    /// Spec file [default: cluster.toml]
    #[arg(value_name = "FILE")]
    argument: Option<PathBuf>,
    /// Spec file, as an option
    #[arg(long = "file", value_name = "FILE", conflicts_with = "argument")]
    option: Option<PathBuf>,
    /// Keep printing new events
    #[arg(short, long)]
    follow: bool,
    /// Print the audit log of all hosts instead: who changed the cluster or exported its data. See
    /// docs/access/audit.md
    #[arg(long, conflicts_with = "follow")]
    audit: bool,
    /// Only show events since this age or time, such as `10m` or `2026-11-23T10:00:00Z`
    #[arg(long, value_name = "TIME", value_parser = since)]
    pub(crate) since: Option<Since>,
    /// Output format; docs/monitoring/events-json.md describes the JSON
    #[arg(long, value_parser = output_format(), default_value = "text")]
    pub(crate) output: Output,
    #[command(flatten)]
    pub(crate) agent_options: Parsed<AgentArgs>,
}

impl Events {
    fn file(&self) -> PathBuf {
        let given = self.argument.clone().or_else(|| self.option.clone());
        given.unwrap_or_else(|| connect::DEFAULT.into())
    }
}

/// The value of `--since`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Since {
    Ago(Duration),
    Moment(std::time::SystemTime),
}

fn since(text: &str) -> Result<Since, String> {
    if let Ok(ago) = humantime::parse_duration(text.strip_suffix(" ago").unwrap_or(text)) {
        return Ok(Since::Ago(ago));
    }
    ops::catalog::restore_point::moment(text).map(Since::Moment).map_err(|it| it.to_string())
}

pub(crate) async fn run(arguments: &Events, session: &mut Session) -> Result<Outcome, Failure> {
    let from_ms = arguments.since.map_or(0, |since| match since {
        Since::Ago(ago) => {
            let back = base::millis(ago);
            base::unix_ms(session.environment.clock.wall()).saturating_sub(back)
        }
        Since::Moment(at) => base::unix_ms(at),
    });
    let is_selected = |event: &Event| event.at_ms >= from_ms;
    let file = arguments.file();
    let mut agent = match connect::agent_for(&file, &arguments.agent_options).await {
        Ok(agent) => agent,
        Err(unreachable) => {
            let is_alone = |spec: &ClusterSpec| remote_hosts(spec).is_empty();
            let spec = spec::load_despite_errors(&file).ok().filter(is_alone);
            let spec =
                spec.filter(|_| arguments.agent_options.agent.is_none() && !arguments.follow);
            let Some(spec) = spec else { return Err(unreachable) };
            if arguments.audit {
                let logs = [audit::read(&spec.agent.state_dir)];
                return audit::print(&logs, from_ms, arguments.output, session);
            }
            let state = offline::state(&session.environment.disk, &spec.agent.state_dir)?;
            for event in state.events.iter().filter(|event| is_selected(event)) {
                show(event, arguments.output, session)?;
            }
            return Ok(Outcome::Done);
        }
    };
    if arguments.audit {
        return audit::print(&audit::fetch(agent).await?, from_ms, arguments.output, session);
    }
    let mut after = 0;
    loop {
        for event in newer(&mut agent, after).await? {
            after = after.max(event.number);
            if is_selected(&event) && !show(&event, arguments.output, session)? {
                return Ok(Outcome::Done);
            }
        }
        if !arguments.follow {
            return Ok(Outcome::Done);
        }
        tokio::select! {
            () = tokio::time::sleep(POLL_INTERVAL) => {}
            _ = tokio::signal::ctrl_c() => return Ok(Outcome::Done),
        }
    }
}

async fn newer(agent: &mut AgentClient<Channel>, after: u64) -> Result<Vec<Event>, Failure> {
    let answer = agent.events(EventsRequest { after }).await?.into_inner();
    serde_json::from_str(&answer.json)
        .map_err(|error| Failure::failed(format!("cannot parse the agent's events: {error}")))
}

/// Prints one event. Returns `false` if standard output is closed.
fn show(event: &Event, output: Output, ui: &mut Ui) -> Result<bool, Failure> {
    let line = match output {
        Output::Json => {
            serde_json::to_string(event).map_err(|error| Failure::failed(error.to_string()))?
        }
        Output::Text => event_line(event),
    };
    Ok(ui.copy(format!("{line}\n").as_bytes()))
}
