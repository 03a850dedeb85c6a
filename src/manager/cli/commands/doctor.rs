//! `doctor`: checks every host and prints the findings.

use std::path::PathBuf;

use agent::doctor::CheckStatus;
use base::layout::{Page, WIDTH};
use clap::{ArgGroup, Args};
use ops::{
    certificates::register_and_update,
    doctor::{
        Diagnosis, diagnose,
        survey::{Scope, Survey},
        text,
    },
    outcome::{Failure, Outcome},
    reporter::{Output, Reporter},
    unmanaged::{health, local, log},
};
use wire::agentpb::progress;

use crate::{
    options::{
        ScopeArgs,
        endpoints::{ENDPOINTS, EndpointArgs, MetricsArgs},
        output_format,
        parsed::Parsed,
    },
    ui::Session,
};

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("on_host").args(["local", "config"]).multiple(true).conflicts_with(ENDPOINTS)))]
pub(crate) struct Doctor {
    /// Spec file [default: cluster.toml]
    #[arg(value_name = "FILE", conflicts_with_all = ["file", ENDPOINTS])]
    argument: Option<PathBuf>,
    #[command(flatten)]
    scope: Parsed<ScopeArgs>,
    /// Name the cause in this log of any etcd, and contact nothing; `-` is standard input
    #[arg(long, value_name = "FILE", conflicts_with_all = ["argument", "on_host", ENDPOINTS])]
    log: Option<PathBuf>,
    /// Output format; docs/operations/doctor.md describes the JSON
    #[arg(long, value_parser = output_format(), default_value = "text")]
    output: Output,
    #[command(flatten)]
    endpoints: EndpointArgs,
    #[command(flatten)]
    metrics: MetricsArgs,
}

pub(crate) async fn run(arguments: &Doctor, session: &mut Session) -> Result<Outcome, Failure> {
    let endpoints = arguments.endpoints.options(&arguments.scope.agent_options.tls)?;
    let diagnosis = match (&arguments.log, &endpoints) {
        (Some(file), _) => log::diagnose(file, std::io::stdin().lock())?,
        (None, Some(options)) => {
            let (urls, now) = (&arguments.metrics.metrics_urls, session.environment.clock.wall());
            Box::pin(health::diagnose(options, urls, now)).await?
        }
        (None, None) => Box::pin(of_hosts(arguments, session)).await?,
    };
    match arguments.output {
        Output::Json => session.json(&diagnosis)?,
        Output::Text => {
            let page = Page::new(WIDTH, session.has_colour());
            session.reporter.print(&text(&diagnosis, session.is_verbose(), page));
        }
    }
    Ok(match diagnosis.result {
        CheckStatus::Problem => Outcome::Verdict(progress::Outcome::Failed),
        _ => Outcome::Done,
    })
}

/// Checks the managed cluster, or else the etcd on this host.
async fn of_hosts(arguments: &Doctor, session: &mut Session) -> Result<Diagnosis, Failure> {
    let environment = &*session.environment();
    let mut scope = Scope::clone(&arguments.scope);
    scope.spec_file = arguments.argument.clone().unwrap_or(scope.spec_file);
    let mut survey = Box::pin(Survey::start(&scope, environment)).await?;
    if let Some(found) = survey.is_unmanaged().then(local::Found::search).flatten() {
        let given = arguments.endpoints.credentials(&scope.agent_options.tls, false)?;
        return Ok(Box::pin(local::diagnose(found, &given, environment.clock.wall())).await);
    }
    if let (Ok((agent, _)), Ok(report)) = (&mut survey.entry, &mut survey.status) {
        register_and_update(agent, report, &scope.spec_file, session).await;
    }
    let mut diagnosis = Box::pin(diagnose(&survey)).await;
    if survey.is_unmanaged() {
        local::add_not_found(&mut diagnosis);
    }
    Ok(diagnosis)
}
