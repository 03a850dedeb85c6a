//! The `status` command.

mod watch;

use std::path::{Path, PathBuf};

use agent::{StatusReport, StatusView};
use clap::Args;
use host::MemberReport;
use ops::{
    certificates::register_and_update,
    connect,
    environment::Environment,
    outcome::{Failure, Outcome, USAGE},
    reporter::Output,
};
use spec::NodeSpec;

use crate::{
    options::{AgentArgs, output_format, parsed::Parsed},
    overview::Collector,
    ui::{Ui, text::view_for},
};

#[derive(Debug, Args)]
pub(crate) struct Status {
    /// A node or host to show in detail, or the spec file
    #[arg(value_name = "NODE|FILE")]
    argument: Option<PathBuf>,
    /// Spec file [default: cluster.toml]
    #[arg(short = 'f', long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Show all columns and notes, and do not wrap lines
    #[arg(long)]
    wide: bool,
    /// Keep running, and print changes and events as plain text (docs/guides/monitor/top.md)
    #[arg(long)]
    watch: bool,
    #[command(flatten)]
    pub(crate) agent_options: Parsed<AgentArgs>,
    /// Output format; docs/reference/status-json.md describes the JSON
    #[arg(long, value_parser = output_format(), default_value = "text")]
    pub(crate) output: Output,
}

impl Status {
    /// The spec file and the node, if they were given.
    fn file_and_node(&self) -> (Option<&Path>, Option<&str>) {
        let Some(argument) = &self.argument else { return (self.file.as_deref(), None) };
        let name = argument.to_str().filter(|it| !it.contains('/') && !it.ends_with(".toml"));
        if self.file.is_some() || name.is_some() && !argument.is_file() {
            return (self.file.as_deref(), Some(argument.to_str().unwrap_or_default()));
        }
        (Some(argument), None)
    }
}

pub(crate) async fn run(
    status: &Status,
    environment: &Environment,
    ui: &mut Ui,
) -> Result<Outcome, Failure> {
    let (file, node) = status.file_and_node();
    let file = file.unwrap_or_else(|| Path::new(connect::DEFAULT));
    let found = connect::agent_for(file, &status.agent_options).await;
    let mut agent = found.map_err(|failure| with_missing_data(failure, file))?;
    let mut report = connect::status(&mut agent).await?;
    register_and_update(&mut agent, &mut report, file, environment, ui).await;
    let members = node.map(|name| members_named(&report, name)).transpose()?.unwrap_or_default();
    let view = StatusView {
        is_wide: status.wide,
        has_colour: ui.has_colour(),
        members,
        ..view_for(file, &status.agent_options)
    };
    if status.watch {
        let collector = Collector::start(file, &status.agent_options, environment).await?;
        return watch::watch(collector, &view, status.output, ui).await;
    }
    if status.output == Output::Json {
        report.members.retain(|it| view.members.is_empty() || view.members.contains(&it.name));
        ui.json(&report)?;
        return Ok(Outcome::Done);
    }
    ui.print(&agent::status_table(&report, &view));
    Ok(Outcome::Done)
}

/// Corrects the advice to run `start` if a node has no data to start with.
fn with_missing_data(failure: Failure, file: &Path) -> Failure {
    let Some((cause, _)) = failure.text.split_once("; run `etcd-manager start`") else {
        return failure;
    };
    let Ok(spec) = spec::load_despite_errors(file) else { return failure };
    let is_empty =
        |node: &&NodeSpec| matches!(node.data_dir.join("member").try_exists(), Ok(false));
    let Some(node) = spec.nodes.iter().find(is_empty) else { return failure };
    let text = format!(
        "{cause}, and {} has no data in {}. If a disk is only unmounted, mount it first. Then run `etcd-manager apply {}`, which starts an agent",
        node.name,
        node.data_dir.display(),
        base::shell::word(&file.to_string_lossy())
    );
    Failure::new(failure.code, text)
}

/// The member with this name, or the members on this host.
fn members_named(report: &StatusReport, name: &str) -> Result<Vec<String>, Failure> {
    let is_named = |it: &&MemberReport| it.name == name || it.host.as_deref() == Some(name);
    let named: Vec<String> =
        report.members.iter().filter(is_named).map(|member| member.name.clone()).collect();
    if !named.is_empty() {
        return Ok(named);
    }
    let all: Vec<&str> = report.members.iter().map(|member| member.name.as_str()).collect();
    let known = if all.is_empty() {
        "The agent manages no nodes; `etcd-manager status` shows why".to_owned()
    } else {
        format!("The nodes are {}", all.join(", "))
    };
    Err(Failure::new(USAGE, format!("{name:?} is not a node, a host or a spec file. {known}")))
}
