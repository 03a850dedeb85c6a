//! The `status` command.

mod fetch;
mod plugin;
mod unmanaged;
mod verdict;
mod wait;
mod watch;

#[cfg(test)]
mod tests;

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use agent::StatusReport;
use clap::Args;
use host::{
    MemberReport,
    problem::{AdvisedCommand, capitalised},
};
use ops::{
    certificates::register_and_update,
    connect,
    environment::Environment,
    offboarding,
    outcome::{Failure, Outcome, USAGE},
    reporter::{Output, Reporter},
};

pub(crate) use self::plugin::PluginOutput;
use crate::{
    options::{
        AgentArgs, TIMEOUT_DEFAULT,
        endpoints::{ENDPOINTS, EndpointArgs, MetricsArgs},
        output_format,
        parsed::Parsed,
    },
    overview::Collector,
    ui::{
        Session,
        status_table::{StatusView, status_table},
        text::view_for,
    },
};

const CHECK_TIMEOUT_DEFAULT: Duration = Duration::from_secs(20);

#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "command-line flags")]
pub(crate) struct Status {
    /// A node or host to show in detail, or the spec file
    #[arg(value_name = "NODE|FILE", conflicts_with = ENDPOINTS)]
    argument: Option<PathBuf>,
    /// Spec file [default: cluster.toml]
    #[arg(short = 'f', long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Show all columns and notes, and do not wrap lines
    #[arg(long, conflicts_with = ENDPOINTS)]
    wide: bool,
    /// Keep running, and print changes and events as plain text (docs/monitoring/top.md)
    #[arg(long, conflicts_with = ENDPOINTS)]
    watch: bool,
    /// Act as a monitoring plugin: print one line, and exit with 0 (OK), 1 (WARNING), 2 (CRITICAL)
    /// or 3 (UNKNOWN) (docs/monitoring/checks.md)
    #[arg(long, group = "limited", conflicts_with_all = ["watch", "wide", "output"])]
    pub(crate) check: bool,
    /// Wait until all members and agents are healthy and no change is in progress
    #[arg(long, group = "limited", conflicts_with_all = ["watch", ENDPOINTS])]
    wait: bool,
    /// Time limit [default: 20s for --check, 5m for --wait]
    #[arg(long, value_name = "TIME", value_parser = time_limit)]
    #[arg(requires = "limited", conflicts_with = "watch")]
    timeout: Option<Duration>,
    #[command(flatten)]
    pub(crate) agent_options: Parsed<AgentArgs>,
    /// Output format; docs/monitoring/status-json.md describes the JSON
    #[arg(long, value_parser = output_format(), default_value = "text")]
    pub(crate) output: Output,
    #[command(flatten)]
    endpoints: EndpointArgs,
    #[command(flatten)]
    metrics: MetricsArgs,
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

    /// The spec file, for an option that accepts no node.
    fn file_for(&self, option: &str) -> Result<&Path, Failure> {
        match self.file_and_node() {
            (file, None) => Ok(file.unwrap_or_else(|| Path::new(connect::DEFAULT))),
            (_, Some(node)) => {
                let text =
                    format!("{option} covers the whole cluster and takes no node; remove {node:?}");
                Err(Failure::new(USAGE, text))
            }
        }
    }
}

/// Parses `--timeout`. Monitoring systems pass a number of seconds without a unit.
fn time_limit(text: &str) -> Result<Duration, &'static str> {
    let seconds = text.parse().ok().map(Duration::from_secs);
    let limit = seconds.or_else(|| humantime::parse_duration(text).ok());
    limit.filter(|it| !it.is_zero()).ok_or("expected a positive duration, such as 30s or 5m")
}

/// Runs `status --check`.
pub(crate) fn check(status: &Status, environment: &Environment) -> Result<PluginOutput, Failure> {
    let limit = status.timeout.unwrap_or(CHECK_TIMEOUT_DEFAULT);
    if let Some(options) = status.endpoints.options(&status.agent_options.tls)? {
        return unmanaged::check(
            &options,
            &status.metrics.metrics_urls,
            limit,
            environment.clock.wall(),
        );
    }
    let file = status.file_for("--check")?;
    let poll = |limit| fetch::status_within(limit, file, &status.agent_options);
    let report = wait::past_election(limit, &*environment.clock, poll)?;
    let mut report = report.ok_or_else(|| {
        let limit = humantime::format_duration(limit);
        Failure::failed(format!("no status within {limit}; check the agents, or raise --timeout"))
    })?;
    offboarding::problem(file, &*environment.disk)
        .into_iter()
        .for_each(|it| report.add_problem(it));
    Ok(PluginOutput::of(&report, base::unix_ms(environment.clock.wall())))
}

pub(crate) async fn run(status: &Status, session: &mut Session) -> Result<Outcome, Failure> {
    let environment = &*session.environment();
    if let Some(options) = status.endpoints.options(&status.agent_options.tls)? {
        let (urls, now) = (&status.metrics.metrics_urls, environment.clock.wall());
        let report =
            Box::pin(ops::unmanaged::health::status(&options, urls, Duration::MAX, now)).await?;
        match status.output {
            Output::Json => session.json(&report)?,
            Output::Text => session.reporter.print(&unmanaged::text(&report, session.has_colour())),
        }
        return Ok(Outcome::Done);
    }
    let (file, node) = status.file_and_node();
    let file = file.unwrap_or_else(|| Path::new(connect::DEFAULT));
    let mut report = if status.wait {
        let (file, timeout) =
            (status.file_for("--wait")?, status.timeout.unwrap_or(TIMEOUT_DEFAULT));
        let poll = |limit| fetch::status_within(limit, file, &status.agent_options);
        wait::until_healthy(timeout, file, &*environment.clock, &mut session.reporter, poll)?
    } else {
        let mut agent = connect::agent_for(file, &status.agent_options).await?;
        let mut report = connect::status(&mut agent).await?;
        connect::cross_check(&mut report, file, &status.agent_options).await;
        connect::prefer_majority(&mut report, file, &status.agent_options, Duration::MAX).await;
        register_and_update(&mut agent, &mut report, file, session).await;
        report
    };
    locate_spec_file(&mut report);
    offboarding::problem(file, &*environment.disk)
        .into_iter()
        .for_each(|it| report.add_problem(it));
    let members = node.map(|name| members_named(&report, name)).transpose()?.unwrap_or_default();
    let view = StatusView {
        is_wide: status.wide,
        has_colour: session.has_colour(),
        members,
        ..view_for(file, &status.agent_options)
    };
    if status.watch {
        let collector = Collector::start(file, &status.agent_options, environment).await?;
        return watch::watch(collector, &view, status.output, session).await;
    }
    if status.output == Output::Json {
        report.members.retain(|it| view.members.is_empty() || view.members.contains(&it.name));
        session.json(&report)?;
        return Ok(Outcome::Done);
    }
    session.print(&status_table(&report, &view));
    for text in ops::provision::digests::warnings(&report, file, &*environment.disk) {
        session.warning(&text);
    }
    Ok(Outcome::Done)
}

/// Says where to follow advice that names a spec file of another machine.
fn locate_spec_file(report: &mut StatusReport) {
    let Some(file) = report.spec_source.clone().filter(|it| !Path::new(it).exists()) else {
        return;
    };
    let apply = Some(AdvisedCommand::Apply { file: Some(file) });
    if let Some(mut next) = report.next.clone().filter(|it| it.command == apply) {
        let place = "use the workstation, because this machine lacks the spec file";
        next.text = format!("{place}. {}", capitalised(&next.text));
        report.set_next(next);
    }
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
